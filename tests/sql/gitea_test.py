"""Follows docs/recipes/gitea.md, with scripts/deploy/haproxy.cfg."""

import contextlib
import http.server
import itertools
import json
import os
import re
import shutil
import threading
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
from backups import done, seshat
from nodes import Process
from ports import free_port
from programs import from_conda

from .basics_test import same
from .cluster import HOST, require
from .copies_test import CALM, restart
from .moving_test import run

ROOT = Path(__file__).resolve().parents[2]
_, PROXY, SETUP, WEB = re.findall(r"^```sh\n(.*?)^```", (ROOT / "docs/recipes/gitea.md").read_text(), re.M | re.S)
SETTINGS = {**CALM, "node.profile": "applications", "sql.admin_password": "change-me"}


class Visitor:
    """Logs in once. Each new issue needs that login and the tables, and its webhook passes through a queue."""

    def __init__(self, port):
        self.url, self.browser = f"http://{HOST}:{port}", urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        self.numbers, self.created, self.failures, self.token = itertools.count(), set(), [], ""
        require(self.is_up, "Gitea runs")
        self.open("/user/login", user_name="ann", password="change-me-too")

    def is_up(self):
        with contextlib.suppress(OSError):
            return self.open("/user/login")
        return False

    def open(self, path, **form):
        body = urllib.parse.urlencode({**form, "_csrf": self.token}).encode() if form else None
        with self.browser.open(self.url + path, body, 60) as answer:
            page = answer.read().decode()
        self.token = next(iter(re.findall(r"csrfToken: '(.+)'", page)), self.token)
        return page

    def create_issue(self):
        title = f"issue-{next(self.numbers)}"
        try:
            assert "/issues/" in json.loads(self.open("/ann/shop/issues/new", title=title))["redirect"]
            self.created.add(title)
        except (OSError, ValueError, AssertionError) as error:
            self.failures.append(error)

    @contextlib.contextmanager
    def busy(self):
        def work():
            while not stops.wait(0.05):
                self.create_issue()

        stops, threads = threading.Event(), [threading.Thread(target=work) for _ in range(3)]
        for thread in threads:
            thread.start()
        try:
            yield
            count = len(self.created)
            require(lambda: len(self.created) > count + 10, "issues are created")
        finally:
            stops.set()
            for thread in threads:
                thread.join()


class Webhooks(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.titles.add(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["issue"]["title"])
        self.send_response_only(204)
        self.end_headers()


@pytest.fixture
def webhooks():
    with http.server.ThreadingHTTPServer((HOST, 0), Webhooks) as server:
        server.titles = set()
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def site(start_cluster, folder, webhooks):
    gitea = shutil.which("gitea") or from_conda("gitea", "gitea") or pytest.skip("there is no Gitea: install micromamba")
    cluster, ports = start_cluster(3, SETTINGS), {port: free_port() for port in (3000, 5400, 6400)}
    for number, node in enumerate(cluster.nodes):
        ports |= {6379 + number: node.port, 5432 + number: node.sql_port, 9091 + number: node.http_port}
    with_ports = lambda text: re.sub(r"\b\d{4}\b", lambda port: str(ports[int(port[0])]), text)  # noqa: E731
    *proxy, settings = PROXY.split()
    (folder / "haproxy.cfg").write_text(with_ports((ROOT / settings).read_text()))
    shutil.copy(gitea, folder)
    how = {"cwd": folder, "user": "nobody" if os.geteuid() == 0 else None, "env": {"PATH": f"{folder}:/usr/bin:/bin", "HOME": str(folder)}}
    if how["user"]:
        shutil.chown(folder, "nobody")
    with Process([*proxy, folder / "haproxy.cfg"], folder / "haproxy.log"):
        cluster.await_healthy()
        run("bash", "-ec", with_ports(SETUP).replace("[cache]", "[webhook]\nALLOWED_HOST_LIST = loopback\n[cache]"), **how)
        with Process(["bash", "-c", f"exec {WEB}"], folder / "gitea.log", **how):
            visitor = Visitor(ports[3000])
            visitor.open("/repo/create", uid=1, repo_name="shop")
            visitor.open("/ann/shop/settings/hooks/gitea/new", payload_url=f"http://{HOST}:{webhooks.server_port}/", http_method="POST",
                         content_type=1, events="choose_events", issues="on", active="on")  # fmt: skip
            yield cluster, visitor


@pytest.mark.long
@pytest.mark.alone
def test_gitea(site, webhooks):
    cluster, visitor = site
    with visitor.busy():
        for node in cluster.replicas() * 2:
            restart(node)
    same(visitor.failures, [])
    require(lambda: webhooks.titles == visitor.created, "each issue has passed through the queue")
    with visitor.busy():
        restart(cluster.primary())
    print(f"a rolling restart: {len(visitor.created)} issues, {len(visitor.failures)} failed requests")
    with visitor.busy():
        (killed := cluster.await_healthy()).stop()
        cluster.primary()
        killed.start()
    first, backup = cluster.nodes[0], cluster.directory / "backup"
    done(cluster.await_healthy().seshat("backup", backup))
    for node in cluster.nodes:
        node.lose_disk()
    first.write_config()
    done(seshat("restore", backup, "--data-dir", first.data))
    first.start()
    cluster.primary()
    before = set(visitor.created)
    with visitor.busy():
        require(lambda: webhooks.titles & (visitor.created - before), "the login and the queue work after the restore")
    stored = first.sql("SELECT name FROM issue", user="gitea", dbname="gitea", password="also-change-me")
    same(visitor.created - {title for (title,) in stored}, set())
    print(f"with a kill and a restore: {len(visitor.created)} issues, {len(visitor.failures)} failed requests")
