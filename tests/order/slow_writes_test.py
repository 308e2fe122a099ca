"""A write first gets a small budget. If it needs more, it runs again with the whole limit: alone, and only while its client waits."""

import pytest
from measured import cpu_seconds

from ..shards.cluster import keys_of_shards
from .cluster import APPLICATIONS, STABLE_LEADER, ErrorReply, info, last_index, resume, suspend, wait_until
from .pipelines import LARGE_VALUE, SLOW_APPEND

FIRST_BUDGET_STEPS = 30_000_000


def loop(steps, key="counter"):
    return "EVAL", "local n = redis.call('INCR', KEYS[1]) for i = 1, ARGV[1] do end return n", 1, key, steps


def script_kill(client):
    """Returns the first word of the reply."""
    return client.call("SCRIPT", "KILL")[1].split()[0].decode()


def test_a_reading_script_has_the_same_steps_behind_a_write(start_cluster, connect):
    client = connect(start_cluster(1).leader())
    client("CONFIG", "SET", "max-steps-per-write", 400_000_000)
    script = client("SCRIPT", "LOAD", "for i = 1, 10 do redis.call('GET', KEYS[1]) for j = 1, 30000000 do end end return 1")
    assert client.pipeline([("SET", "k", 1), ("EVALSHA", script, 1, "k"), ("SET", "k", 2)])[1] == 1
    # Nothing can cancel a read, so a read-only script keeps its lower limit.
    assert client.call("EVALSHA_RO", script, 1, "k")[0] == "-"


def test_a_write_beyond_the_first_budget_runs_once_and_keeps_its_place(start_cluster, connect):
    client, slow = connect(start_cluster(1).leader()), ("EVAL", SLOW_APPEND, 2, "list", "large", "slow")
    client("SET", "large", LARGE_VALUE)
    replies = client.pipeline([("RPUSH", "list", "first"), slow, ("LLEN", "list"), ("RPUSH", "list", "last"), ("LRANGE", "list", 0, -1)])
    assert replies == [1, 1, 2, 3, [b"first", b"slow", b"last"]]
    client("CONFIG", "SET", "max-steps-per-write", FIRST_BUDGET_STEPS)
    with pytest.raises(ErrorReply, match="more steps"):
        client(*slow)


def test_the_second_run_of_a_slow_script_draws_the_same_numbers(start_cluster, connect):
    """So a script that has needed a second entry takes the slow branch there, too."""
    node = start_cluster(1).leader()
    client = connect(node)
    client("SET", "large", LARGE_VALUE)
    script = "redis.call('INCR', KEYS[1]) if math.random() < 0.5 then for i = 1, 35 do redis.call('GET', KEYS[2]) end return 1 end return 0"
    for _ in range(20):
        before = last_index(node)
        was_slow = client("EVAL", script, 2, "counter", "large")
        assert last_index(node) - before == 1 + was_slow


def test_a_slow_script_in_a_transaction_over_shards_draws_the_same_numbers(start_cluster, connect):
    """So exactly the transactions that have needed a second attempt take the slow branch."""
    node, keys = start_cluster(1, shards=2).leader(), keys_of_shards(2)
    client = connect(node)
    client("SET", keys[0], LARGE_VALUE)
    script = "local n = math.random(1000000000) if n % 2 == 0 then for i = 1, 35 do redis.call('GET', KEYS[1]) end end return n"
    draw = "EVAL", "return math.random(1000000000)", 1, keys[1]
    for _ in range(30):
        before = info(node)["applied_steps"]
        first, second = client.pipeline([("MULTI",), ("EVAL", script, 1, keys[0]), draw, ("EXEC",)])[-1]
        client("STRLEN", keys[0])  # It waits until that shard has finished the transaction.
        assert (info(node)["applied_steps"] - before > FIRST_BUDGET_STEPS / 2) == (first % 2 == 0)
        assert first != second  # each shard has its own numbers


def test_endless_scripts_get_the_whole_limit_only_while_their_clients_wait(start_cluster, connect):
    limit_steps = 5 * FIRST_BUDGET_STEPS
    endless = ("EVAL", "redis.call('INCR', KEYS[1]) while redis.call('GET', KEYS[2]) do end", 2, "counter", "lock")
    node = start_cluster(1, flags=(*APPLICATIONS, f"--limits.max_steps_per_write={limit_steps}")).leader()
    client, *workers = everyone = [connect(node) for _ in range(6)]
    client("SET", "lock", LARGE_VALUE)
    suspend(node)  # so that no script ends before its worker has hung up
    for worker in workers:
        worker.send(*endless)
        worker.send("PUBLISH", "done", 1)
        worker.close()
    resume(node)
    with pytest.raises(ErrorReply, match="more steps"):
        client(*endless)
    assert client("INCR", "counter") == 1
    assert 0.9 * limit_steps < info(node)["applied_steps"] < len(everyone) * FIRST_BUDGET_STEPS + 1.5 * limit_steps


def test_reads_and_script_kill_are_answered_while_a_slow_write_runs(start_cluster, connect):
    """The running script outlasts the test, so no reply can have waited for it."""
    leader, follower, *others = nodes = start_cluster(4, flags=(*STABLE_LEADER, "--limits.max_steps_per_write=100000000000")).leader_and_others()
    clients, workers = [connect(node) for node in nodes[:3]], [connect(leader), connect(follower)]
    clients[0].pipeline([("SCRIPT", "LOAD", loop(0)[1]), ("SET", "key", "value")])
    assert [script_kill(client) for client in clients] == ["NOTBUSY"] * 3
    first_attempts = last_index(leader) + len(workers)
    suspend(*others)  # Without a majority, no script runs before both are in the log.
    for worker in workers:
        worker.send(*loop(10**12))
    wait_until(lambda: last_index(leader) == first_attempts, "both first attempts are in the log")
    resume(*others)
    wait_until(lambda: first_attempts <= (state := info(leader))["raft_group_1_applied_index"] < state["raft_group_1_commit_index"],
               "one script runs again, and the other waits")  # fmt: skip

    assert [client("GET", "key") for client in clients] == [b"value"] * 3
    # One call must drop the waiting script. If that script is between two attempts, the reply is about the running one.
    assert script_kill(clients[2]) in ("OK", "UNKILLABLE")
    (dropped,) = wait_until(lambda: [worker for worker in workers if worker.has_reply()], "its client has a reply")
    with pytest.raises(ErrorReply, match="killed"):
        dropped.result()
    assert [script_kill(client) for client in clients] == ["UNKILLABLE"] * 3
    assert dropped("GET", "key") == b"value"
    assert not any(worker.has_reply() for worker in workers)
    before = last_index(leader)
    dropped.send(*loop(10**12))
    wait_until(lambda: last_index(leader) > before, "another first attempt is in the log")
    assert script_kill(clients[0]) == "OK"


def test_a_transaction_over_shards_commits_although_one_part_takes_three_seconds(start_cluster, connect):
    node, (slow_key, *quick_keys) = start_cluster(1, shards=3).leader(), keys_of_shards(3)
    client, sample_steps, before_s = connect(node), 10_000_000, cpu_seconds(node.process.pid)
    client(*loop(sample_steps))
    steps = int(3 * sample_steps / (cpu_seconds(node.process.pid) - before_s))
    replies = client.pipeline([("MULTI",), loop(steps, slow_key), *(("INCR", key) for key in quick_keys), ("EXEC",)])
    assert replies[-1] == [1, 1, 1]
    assert client("MGET", slow_key, *quick_keys) == [b"1"] * 3


def test_a_client_that_hangs_up_leaves_no_gap_in_its_pipeline(start_cluster, connect):
    """A slow command still runs. A slow script does not, and then nothing after it does."""
    node = start_cluster(1).leader()
    client, producer = connect(node), connect(node)
    large = "MSET", *(word for number in range(40_000) for word in (number, 1))
    for command in large, ("SET", "first", 1), loop(2 * FIRST_BUDGET_STEPS), ("SET", "second", 1), ("PING",):
        producer.send(*command)
    assert producer.hang_up() == b"+OK\r\n+OK\r\n-ERR a slow script needs an open connection; nothing was done\r\n"
    assert client("MGET", 39_999, "first", "counter", "second") == [b"1", b"1", None, None]


def test_the_writes_of_a_client_that_closes_without_reading_still_run(start_cluster, connect):
    """The reply to PING causes a reset while the script waits to be tried as a read."""
    follower = start_cluster(3, flags=STABLE_LEADER).leader_and_others()[1]
    script = "EVAL", "return ARGV[1] and redis.call('INCR', KEYS[1])", 1, "counter"
    client, producer = connect(follower), connect(follower)
    client("SCRIPT", "LOAD", script[1])
    assert [producer(*script) for _ in range(20)] == [None] * 20
    suspend(follower)
    producer.send_all([("PING",), ("SET", "first", 1), (*script, "write"), ("SET", "last", 1)])
    producer.close()
    resume(follower)
    wait_until(lambda: client("MGET", "first", "counter", "last") == [b"1"] * 3, "all three writes have run")
    wait_until(lambda: len(client("CLIENT", "LIST").splitlines()) == 1, "the connection is closed")


def test_a_follower_answers_reads_while_it_is_one_slow_write_behind(start_cluster, connect):
    leader, follower, _ = start_cluster(3, flags=(*STABLE_LEADER, "--limits.max_steps_per_write=100000000000")).leader_and_others()
    worker, reader = connect(leader), connect(follower)
    reader("SET", "key", "value")
    suspend(follower)
    worker(*loop(5 * FIRST_BUDGET_STEPS))
    first_index = last_index(leader)
    worker.send(*loop(10**12))
    wait_until(lambda: info(leader)["raft_group_1_commit_index"] > first_index + 1, "the second script runs again")
    resume(follower)
    assert reader("GET", "counter") == b"1"
    assert info(follower)["raft_group_1_applied_index"] < first_index


def test_a_very_large_write_is_replicated_only_once(start_cluster, connect):
    node = start_cluster(1).leader()
    client = connect(node)
    client("SET", "first", 1)
    before = last_index(node)
    client("MSET", *(word for number in range(40_000) for word in (number, "x" * 250)))
    assert info(node)["applied_steps"] > FIRST_BUDGET_STEPS and last_index(node) == before + 1


def test_a_very_large_write_waits_outside_the_log_for_another_slow_write(start_cluster, connect):
    """SCRIPT KILL leaves it alone, because it is no script."""
    node = start_cluster(1, flags=(*APPLICATIONS, "--limits.max_steps_per_write=100000000000", "--limits.request_timeout_secs=3")).leader()
    client, worker, loader = (connect(node) for _ in range(3))
    client("SCRIPT", "LOAD", loop(0)[1])
    second_run = last_index(node) + 2
    worker.send(*loop(10**12))
    wait_until(lambda: last_index(node) == second_run, "the script runs again")
    loader.send("RPUSH", "list", *["x" * 250] * 40_000)
    wait_until(lambda: script_kill(client) and loader.has_reply(), "the write stops waiting")
    with pytest.raises(ErrorReply, match="other slow writes"):
        loader.result()
    assert last_index(node) == second_run
