"""The settings that the guides show work on separate hosts."""

import re
import shutil
import sys
import time

import pytest
from nodes import SESHAT
from waiting import eventually

from ..apps.packages import MODULES, install_all
from .cluster import FOUNDERS, Node, await_ready
from .hosts import Host
from .image import ROOT

# Each program adds jobs and processes them, and prints when they were added. CONNECTION comes from docs/guide.md.
QUEUES = {
    "Sidekiq 6": (["sidekiq", "-r"], "jobs.rb", """
Sidekiq.configure_server { |config| CONNECTION }
class Job
  include Sidekiq::Worker
  def perform(time) = warn("added at #{time}")
end
Thread.new { loop { (Job.perform_async(Time.now.to_i) rescue nil); sleep 0.5 } }
"""),
    "BullMQ": (["env", f"NODE_PATH={MODULES}/node_modules", "node"], "jobs.js", """
const { Queue, Worker } = require('bullmq');
new Worker('jobs', async (job) => console.log(`added at ${job.data}`), { CONNECTION }).on('error', console.log);
const queue = new Queue('jobs', { CONNECTION }).on('error', console.log);
setInterval(() => queue.add('job', Date.now() / 1000).catch(console.log), 500);
"""),
    "Celery": ([sys.executable], "jobs.py", """
import celery, contextlib, socket, threading, time
app = celery.Celery()
app.conf.update(CONNECTION)
@app.task
def job(time):
    print(f"added at {time}")
def add_jobs():
    while not time.sleep(0.5):
        with contextlib.suppress(Exception):
            job.delay(time.time())
threading.Thread(target=add_jobs).start()
app.worker_main(["worker", "--pool=solo"])
"""),
}  # fmt: skip


def first_block(page, language):
    return re.search(rf"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)[1]


@pytest.mark.long
def test_prometheus_scrapes_from_another_host(network, folder):
    password = "only-for-this-test"
    (folder / "seshat.toml").write_text(first_block("deploy.md", "toml").replace("...", password))
    (folder / "prometheus.yml").write_text(first_block("monitoring.md", "yaml").replace("PASSWORD", password) + "global: {scrape_interval: 1s}")
    shutil.copy(ROOT / "scripts/deploy/alerts.yaml", folder)
    for number in 1, 2, 3:
        Host(network, f"kv-{number}").start(SESHAT, f"--config={folder}/seshat.toml", f"--id={number}", f"--data-dir={folder}/data-{number}")
    monitor = Host(network, "monitor")
    add_user = f"redis-cli -c -h kv-1 -a {password} ACL SETUSER prometheus on >{password} +info"
    assert eventually(lambda: monitor.run(*add_user.split()).stdout == "OK\n", 60, 0.5)
    monitor.start("prometheus", f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/series")
    assert eventually(lambda: '"9"' in monitor.run("curl", "localhost:9090/api/v1/query?query=sum(cluster_nodes_healthy)").stdout, 60, 0.5)


def connection_of(client):
    cell = re.search(rf"^\| {client} \| (.*) \|$", (ROOT / "docs/guide.md").read_text(), re.MULTILINE)[1].replace("`", "")
    return cell.replace(";...", ";sentinel://kv-3:6379").replace("...", '{ host: "kv-2", port: 6379 }, { host: "kv-3", port: 6379 }')


@pytest.mark.long
@pytest.mark.parametrize("client", QUEUES)
def test_a_job_queue_survives_a_leader_that_closes_no_connection(request, folder, client):
    def await_new_job():
        began = time.time()
        assert eventually(lambda: any(int(added) > began for added in re.findall(r"added at (\d+)", program.log.read_text())), 90, 0.2)
        return time.time() - began

    install_all()
    network = request.getfixturevalue("network")  # from here on, nothing can be downloaded
    nodes = await_ready([Node(network, number, FOUNDERS, "--client.requirepass=", "--client.protected_mode=false").start() for number in (1, 2, 3)])
    nodes[0].host.run(SESHAT, "transfer-leader", 1).check_returncode()
    command, file, source = QUEUES[client]
    (folder / file).write_text(source.replace("CONNECTION", connection_of(client)))
    program = Host(network, "application", "search test").start(*command, folder / file)
    await_new_job()
    nodes[0].host.unplug()
    pause_s = await_new_job()
    print(f"  {client} works again after {pause_s:.0f} s")
    assert pause_s < 30, "docs/guide.md promises half a minute"
