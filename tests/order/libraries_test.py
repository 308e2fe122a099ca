"""redis-py, ioredis and Sidekiq do not notice that leaders die. --count sets the number of kills.

Each program of libraries/ increments the counter with its name until the file `stop` exists, and then prints its count.
It ends at its first error. Sidekiq's worker logs its errors instead.
"""

import os
import re
import sys
from pathlib import Path

import pytest
from nodes import Process

from ..apps import packages
from .cluster import TIMEOUT_S, wait_until

FOLDER = Path(__file__).with_name("libraries")
PROGRAMS = {"redis-py": [sys.executable, FOLDER / "counter.py"], "ioredis": ["node", FOLDER / "counter.js"],
            "sidekiq": ["ruby", FOLDER / "jobs.rb"]}  # fmt: skip


@pytest.fixture
def start_program(cleanup, folder):
    packages.install_all()
    if missing := packages.what_is_missing([each for name in ("redis-py-lock", "redlock", "sidekiq") for each in packages.PACKAGES[name]]):
        pytest.skip(missing)

    def start(name, command, node):
        environment = dict(os.environ, PORT=str(node.port), NODE_PATH=f"{packages.MODULES}/node_modules")
        return cleanup.enter_context(Process(command, folder / f"{name}.log", cwd=folder, env=environment))

    return start


def await_progress(client, programs):
    for name, program in programs.items():
        goal = client("INCRBY", name, 0) + 20
        wait_until(lambda: program.check() or int(client("GET", name)) >= goal, f"{name} makes progress")


@pytest.mark.long
def test_libraries_see_no_error_in_fifty_kills_of_the_leader(start_program, start_cluster, connect, folder, options):
    cluster = start_cluster(3)
    *victims, survivor = cluster.leader_and_others()
    client = connect(survivor)
    worker = start_program("worker", ["sidekiq", "-r", FOLDER / "jobs.rb", "-c", 8], survivor)
    programs = {name: start_program(name, command, survivor) for name, command in PROGRAMS.items()}
    await_progress(client, programs)

    for kill in range(50 if options.count is None else options.count):
        while (leader := cluster.leader()) is survivor:
            cluster.transfer_leadership(victims[kill % 2])
            await_progress(client, programs)
        leader.kill()
        await_progress(client, programs)
        cluster.await_service(leader.start())

    (folder / "stop").touch()
    assert [program.process.wait(TIMEOUT_S) for program in programs.values()] == [0, 0, 0]
    counts = {name: int(program.log.read_text().split()[-1]) for name, program in programs.items()}
    print(counts)
    wait_until(lambda: client("LLEN", "queue:default") == 0 and int(client("GET", "sidekiq")) >= counts["sidekiq"], "all jobs are done")
    assert {name: int(client("GET", name)) for name in programs} == counts
    assert sorted(map(int, client("LRANGE", "done", 0, -1))) == list(range(1, counts["sidekiq"] + 1))
    assert not re.findall(r".*(?:ERROR|Error).*", worker.log.read_text())
