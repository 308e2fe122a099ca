"""prometheus-redis-exporter finds the same metrics in a Seshat as in a redis-server."""

import subprocess
import time
import urllib.request

from claims import claim
from ports import free_port
from resp import Connection

COMMAND = "prometheus-redis-exporter"
START_LIMIT_S = 20


def check_exporter(ports):
    redis, seshat = (metrics(port) for port in ports)
    claim(redis and redis <= seshat, f"{COMMAND} finds all {len(redis)} metrics of Redis", sorted(redis - seshat))


def metrics(port):
    """The names of all metrics, after a few requests."""
    client = Connection(port)
    for line in ("SET a 1 EX 1000", "GET a", "GET b", "NOSUCH"):
        client.call(*line.split())
    client.close()
    address = f"127.0.0.1:{free_port()}"
    command = [COMMAND, "-redis.addr", f"redis://127.0.0.1:{port}", "-web.listen-address", address,
               "-redis-only-metrics", "-include-system-metrics"]
    exporter = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                                stderr=subprocess.DEVNULL)
    try:
        page = fetch(f"http://{address}/metrics")
    finally:
        exporter.kill()
        exporter.wait()
    return {line.split("{")[0].split(" ")[0] for line in page.splitlines() if not line.startswith("#")}


def fetch(url):
    deadline = time.monotonic() + START_LIMIT_S
    while True:
        try:
            with urllib.request.urlopen(url, timeout=START_LIMIT_S) as answer:
                return answer.read().decode()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)
