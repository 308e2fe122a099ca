"""SQL in a container with a memory limit."""

import signal

import psycopg2
import pytest
from limits import can_limit_memory, memory_limit


def test_a_greedy_query_fails_alone(start_cluster, cleanup):
    if not can_limit_memory():
        pytest.skip("it needs root, and the right to create control groups")
    limited = cleanup.enter_context(memory_limit(1024))
    cluster = start_cluster(1, {"storage.memory_mb": 512}, starts=False)
    cluster.nodes[0].command[:0] = limited
    cleanup.callback(cluster.nodes[0].start().stop, signal.SIGTERM)
    node, query = cluster.primary(), "SELECT cardinality(array_agg(repeat('x', 5000) || n)) FROM generate_series(1, {}) AS n"
    other_session = node.connect()
    with pytest.raises(psycopg2.errors.OutOfMemory):
        node.sql(query.format(300_000))
    other_session.cursor().execute(query.format(4000))
