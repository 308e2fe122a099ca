"""Monitors three nodes with a real Prometheus, and checks the dashboard and the alerts in scripts/deploy.

Prometheus scrapes the nodes every second while a client reads and writes. Then:
  - `promtool` accepts the metrics and the alerts;
  - every query of the dashboard has a result, and every metric of the alerts has series;
  - the alert for a lost leader fires when two of three nodes are stopped, and not before.

A fourth node serves its metrics by HTTPS, to clients with a certificate and the password.
A fifth node has SQL, if PostgreSQL is installed. It is the source for the panels and alerts about SQL, and must show
its primary in the metrics, the events and `seshat top`. `promtool` tests when these alerts fire.
"""

import base64
import contextlib
import itertools
import json
import re
import socket
import ssl
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
import yaml
from claims import claim
from nodes import SESHAT, Process, ask, tls_flags
from ports import free_port
from waiting import eventually

ROOT = Path(__file__).resolve().parent.parent.parent
DASHBOARD = ROOT / "scripts/deploy/grafana.json"
ALERTS = ROOT / "scripts/deploy/alerts.yaml"
CERTIFICATES = ROOT / "tests/clients/certificates.sh"
NODES = (1, 2, 3)
METRIC = re.compile(r"\b(?:up|(?:cluster|process|raft|requests?|seshat|storage)_\w+)\b")
# alert -> series with which it fires, and series with which it does not. "0+5" begins at 0 and grows by 5 a minute.
SQL_ALERTS = {
    "NoPrimary": ({"serving": "0"}, {"serving": "0", 'serving{instance="other"}': "1"}),
    "CommitsWait": ({"commits_wait": "1"}, {"commits_wait": "0"}),
    "NoCopy": ({"has_copy": "0"}, {"has_copy": "0 0 0 1"}),
    "ReplicaLags": ({"replay_lag_bytes": "100000000"}, {"replay_lag_bytes": "1000000"}),
    "OutboxBacklog": ({"outbox_waiting": "3", "outbox_executed_total": "7"},
                      {"outbox_waiting": "3", "outbox_executed_total": "0+5"}),
    "OutboxFailed": ({"outbox_failed_total": "0+1"}, {"outbox_failed_total": "7"}),
    "ArchiveFails": ({"archive_fails": "1"}, {"archive_fails": "0"}),
    "ArchiveGap": ({"archive_gaps_total": "0 0 1"}, {"archive_gaps_total": "1"}),
}
pytestmark = pytest.mark.waits


def fetch(port, path):
    """The body of a page; empty if it can't be read."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5) as answer:
            return answer.read().decode()
    except OSError:
        return ""


def use(cluster):
    """Sends a few requests to each node: reads, writes and mistakes. The leader answers them."""
    for node in cluster.running():
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", node.port), timeout=2) as client:
            client.sendall(b"SET key value\r\nGET key\r\nGET nothing\r\nNONSENSE\r\nQUIT\r\n")
            while client.recv(4096):
                pass


@contextlib.contextmanager
def running(command, log):
    with Process(command, log) as started:
        yield started.process


class Prometheus:
    def __init__(self, folder, targets, cleanup):
        self.port = free_port()
        settings = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(ALERTS)],
            "scrape_configs": [{"job_name": "seshat", "static_configs": [{"targets": targets}]}],
        }
        (folder / "prometheus.yml").write_text(yaml.safe_dump(settings))
        cleanup.enter_context(running(
            ["prometheus", f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/prometheus",
             f"--web.listen-address=127.0.0.1:{self.port}", "--log.level=warn"], folder / "prometheus.log"))

    def ask(self, path, **parameters):
        """The data of an answer; None after an error."""
        answer = fetch(self.port, f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        return json.loads(answer)["data"] if answer else None

    def query(self, expression):
        data = self.ask("query", query=expression)
        return data["result"] if data else []

    def state(self, alert):
        """inactive, pending (its condition holds, but not yet for long enough) or firing; None after an error."""
        data = self.ask("rules", type="alert") or {"groups": []}
        states = {rule["name"]: rule["state"] for group in data["groups"] for rule in group["rules"]}
        return states.get(alert)


def promtool(*arguments, text=None):
    done = subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True, check=False)
    # Lint of the metrics is printed, but does not change the exit code of all versions.
    return done.returncode == 0 and not (text and done.stderr.strip()), done.stdout + done.stderr


def with_variables(query):
    """Fills in what Grafana would."""
    for name, value in {"$__rate_interval": "10s", "$job": "seshat", "$instance": ".*"}.items():
        query = query.replace(name, value)
    return query


def queries_of_dashboard(sql):
    """(title of the panel, query)"""
    panels = json.loads(DASHBOARD.read_text())["panels"]
    if sql:
        panels = next(row["panels"] for row in panels if row["title"] == "SQL")  # a collapsed row contains its panels
    for panel in panels:
        for target in panel.get("targets", []):
            yield panel["title"], with_variables(target["expr"])


def check_metrics(cluster):
    for node in NODES:
        page = fetch(cluster.nodes[node].http_port, "/metrics")
        accepted, output = promtool("check", "metrics", text=page)
        claim(page and accepted, f"promtool accepts the metrics of node {node}", output)
    accepted, output = promtool("check", "rules", ALERTS)
    claim(accepted, "promtool accepts the alerts", output)


def check_queries(prometheus, use=lambda: None, sql=False):
    """Rates need two scrapes, and the requests of a client in between."""
    missing = dict.fromkeys(query for _, query in queries_of_dashboard(sql))

    def all_have_results():
        use()
        for query in list(missing):
            if prometheus.query(query):
                del missing[query]
        return not missing

    eventually(all_have_results, 20)
    for title, query in queries_of_dashboard(sql):
        claim(query not in missing, f"dashboard: {title}", f"no result: {query}")
    for group in yaml.safe_load(ALERTS.read_text())["groups"]:
        if (group["name"] == "seshat-sql") != sql:
            continue
        for rule in group["rules"]:
            if "FeedArchive" in rule["alert"]:  # tests/feed has their metrics
                continue
            unknown = [metric for metric in METRIC.findall(rule["expr"]) if not prometheus.query(metric)]
            claim(not unknown, f"alert {rule['alert']}: all metrics have series", f"none: {', '.join(unknown)}")


def check_backup(cluster, prometheus, file):
    claim(eventually(lambda: prometheus.state("SeshatBackupIsOld") == "pending", 20), "without a backup, its alert is pending")
    cluster.await_newest_version()
    cluster.nodes[1].seshat("backup", file).check_returncode()
    claim(eventually(lambda: prometheus.state("SeshatBackupIsOld") == "inactive", 20), "a backup ends that alert")


def check_lost_leader(cluster, prometheus):
    alert = "SeshatNoLeader"
    state = prometheus.state(alert)
    claim(state == "inactive", "with a leader, the condition of the alert for a lost leader does not hold", state)
    for node in NODES[1:]:
        cluster.nodes[node].kill()
    fires = eventually(lambda: prometheus.state(alert) == "firing", 40)
    claim(fires, "without two of three nodes, the alert for a lost leader fires", prometheus.ask("alerts"))
    states = {prometheus.state(f"SeshatSql{name}") for name in SQL_ALERTS}
    claim(states == {"inactive"}, "a cluster without SQL has no alerts about SQL", states)


def check_alert(folder, alert, bad, good, prefix=""):
    def case(series, alerts):
        return {"interval": "1m",
                "input_series": [{"series": prefix + name, "values": values + ("x20" if "+" in values else "+0x20")}
                                 for name, values in series.items()],
                "promql_expr_test": [{
                    "expr": 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[20m]))', "eval_time": "20m",
                    "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts]}]}

    file = folder / "alert-test.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "tests": [case(bad, [alert]), case(good, [])]}))
    passed, output = promtool("test", "rules", file)
    claim(passed, f"alert {alert} fires with its fault, and not without", output)


def test_sql_alerts(folder):
    for name, (bad, good) in SQL_ALERTS.items():
        check_alert(folder, f"SeshatSql{name}", bad, good, "seshat_sql_")


def test_alerts_for_the_archive_of_the_feed(folder):
    """In promtool, the time begins at 0."""
    check_alert(folder, "SeshatFeedArchiveIsBehind", {"archived_timestamp_seconds": "1"}, {"archived_timestamp_seconds": "0+60"}, "seshat_feed_")
    check_alert(folder, "SeshatFeedArchiveHasGap", {"gap_timestamp_seconds": "1"}, {"gap_timestamp_seconds": "0"}, "seshat_feed_archive_")


def test_alert_for_a_shard_without_a_leader(folder):
    bad = {"seshat_cluster_shards": "6", "cluster_shards_healthy": "5"}
    check_alert(folder, "SeshatShardWithoutLeader", bad, bad | {'cluster_shards_healthy{instance="other"}': "6"})


def seshat(*arguments):
    return subprocess.run([SESHAT, *arguments], capture_output=True, text=True, check=False).stdout


def next_figures(port):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/events", timeout=5) as stream:
        events = (json.loads(line[5:]) for line in itertools.islice(stream, 1000) if line.startswith(b"data:"))
        return next((event for event in events if event["kind"] == "figures"), {})


def test_sql(folder, cleanup):
    port, address = free_port(), f"127.0.0.1:{free_port()}"
    settings = ["--sql.enabled=true", f"--data-dir={folder}/node-5", "--id=5", f"--client-addr={address}",
                f"--internal-addr=127.0.0.1:{free_port()}", f"--http-addr=127.0.0.1:{port}",
                f"--sql.addr=127.0.0.1:{free_port()}", "--limits.min_free_disk_mb=0"]
    if not re.search(r"^checked +PostgreSQL ", seshat("doctor", *settings), re.MULTILINE):
        pytest.skip("PostgreSQL is not installed: run `make deps`")
    node = cleanup.enter_context(running([SESHAT, *settings], folder / "node-5.log"))
    cleanup.callback(node.wait, 60)
    cleanup.callback(node.terminate)  # so that PostgreSQL has ended before its files are deleted
    (folder / "sql").mkdir()
    prometheus = Prometheus(folder / "sql", [f"127.0.0.1:{port}"], cleanup)
    claim(eventually(lambda: fetch(port, "/sql"), 60), "SQL: the node is ready")
    page = fetch(port, "/metrics")
    accepted, output = promtool("check", "metrics", text=page)
    claim(accepted, "SQL: promtool accepts the metrics", output)
    claim("\nseshat_sql_primary_node 5\n" in page, "SQL: the metrics name the primary")
    figures = next_figures(port)
    claim((figures.get("sql"), figures.get("sql_primary")) == ("primary", 5), "SQL: the events name the primary", figures)
    top = seshat("top", "--addr", address)
    claim(" 5  primary " in top and "seshat.sql" not in top, "SQL: `seshat top` names the primary", top)
    check_queries(prometheus, sql=True)


class Https:
    """A node with admin.tls. The certificates are in `folder`."""

    def __init__(self, folder, cleanup):
        self.port, self.folder = free_port(), folder / "https"
        self.make_certificates()
        command = [SESHAT, f"--data-dir={folder}/node-4", f"--client-addr=127.0.0.1:{free_port()}",
                   f"--http-addr=127.0.0.1:{self.port}", "--admin.tls=true", "--client.requirepass=secret",
                   *(f"--client.tls_{name}={self.folder}/{file}" for name, file in
                     (("cert_file", "node.crt"), ("key_file", "node.key"), ("ca_file", "ca.crt")))]
        self.node = cleanup.enter_context(running(command, folder / "node-4.log"))

    def make_certificates(self):
        subprocess.run([CERTIFICATES, self.folder], check=True, capture_output=True)

    def status(self, path, certificate=False, password="secret", authority="ca.crt"):
        """0: no connection, or a certificate of another authority."""
        tls = ssl.create_default_context(cafile=self.folder / authority)
        if certificate:
            tls.load_cert_chain(self.folder / "client.crt", self.folder / "client.key")
        credentials = base64.b64encode(f"default:{password}".encode()).decode()
        request = urllib.request.Request(f"https://127.0.0.1:{self.port}{path}",
                                         headers={"Authorization": f"Basic {credentials}"})
        try:
            with urllib.request.urlopen(request, timeout=5, context=tls) as answer:
                return answer.status
        except urllib.error.HTTPError as refusal:
            return refusal.code
        except OSError:
            return 0


def test_https(folder, cleanup):
    https = Https(folder, cleanup)
    claim(eventually(lambda: https.status("/ready") == 200, 20), "HTTPS: probes need no certificate")
    claim(https.status("/metrics") == 403, "HTTPS: metrics need a certificate")
    claim(https.status("/metrics", certificate=True, password="wrong") == 401, "HTTPS: metrics need the password")
    claim(https.status("/metrics", certificate=True) == 200, "HTTPS: metrics for a client that has both")
    (https.folder / "old-ca.crt").write_text((https.folder / "ca.crt").read_text())
    https.make_certificates()
    claim(eventually(lambda: https.status("/metrics", certificate=True) == 200, 20),
          "HTTPS: without a signal, the node uses its new certificate")
    claim(https.status("/live", authority="old-ca.crt") == 0, "HTTPS: a client that trusts only the old authority refuses it")


def test_metrics_dashboard_and_alerts(start_cluster, folder, cleanup):
    """The nodes also listen for TLS, so that there are certificates to monitor."""
    cluster = start_cluster(len(NODES), *tls_flags(folder / "certificates"), own_flags=lambda: [f"--client.tls_port={free_port()}"])
    ports = [node.http_port for node in cluster.nodes.values()]
    prometheus = Prometheus(folder, [f"127.0.0.1:{port}" for port in ports], cleanup)
    assert eventually(lambda: all(fetch(port, "/ready") for port in ports), 20)
    for rule in ("SESHAT.BUDGET", "SET", 1, "1mb", "noeviction"), ("SESHAT.EVENTS", "SET", 1, "ended", "x", 100), ("SESHAT.FEED", "SET", "1mb"):
        assert eventually(lambda rule=rule: ask(cluster.await_writer().port, *rule) == ("+", b"OK"))
    check_metrics(cluster)
    check_queries(prometheus, lambda: use(cluster))
    check_backup(cluster, prometheus, folder / "backup")
    check_lost_leader(cluster, prometheus)
