"""The tokens of docs/recipes/lock.md survive the failover in which Redis repeats them."""

import re
import signal
import sqlite3
import sys
from pathlib import Path

import redis
from nodes import HOST

from .three_ports import leader_first, started

RECIPES = Path(__file__).resolve().parents[2] / "docs/recipes"
sys.path.append(str(RECIPES))

from leader import connect  # noqa: E402
from lock import Lock  # noqa: E402


def test_a_token_is_not_repeated_although_a_replica_has_missed_it():
    update = re.search(r"^UPDATE .*", (RECIPES / "lock.md").read_text(), re.MULTILINE)[0]
    reports = sqlite3.connect(":memory:")
    reports.executescript("CREATE TABLE reports (id, body, fence); INSERT INTO reports VALUES (1, '', 0)")
    with started(3, "--applications") as nodes:
        leader, _, behind = leader_first(nodes)
        behind.pause()
        old_token = Lock(redis.Redis(HOST, leader.port), "report", ttl_ms=100).acquire()
        leader.kill()
        behind.process.send_signal(signal.SIGCONT)
        leader_first(nodes)
        client = connect(",".join(f"{HOST}:{node.port}" for node in nodes))
        new_token = Lock(client, "report", ttl_ms=60_000).acquire_within(20)
    assert new_token > old_token
    assert reports.execute(update, {"body": "new", "token": new_token}).rowcount == 1
    assert reports.execute(update, {"body": "old", "token": old_token}).rowcount == 0
