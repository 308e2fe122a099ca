"""A user that is limited to one database, on a follower of a real cluster."""

from nodes import ask
from resp import OK, Connection
from waiting import eventually

DENIED = ("-", b"NOPERM No permissions to access database")


def log_in(port):
    client = Connection(port)
    assert eventually(lambda: client.call("AUTH", "shop", "secret") == OK)
    return client


def test_a_user_uses_and_sees_only_its_databases(start_cluster):
    cluster = start_cluster(3)
    leader = cluster.await_writer()
    cluster.await_newest_version()
    port = next(node.port for node in cluster.running() if node is not leader)
    assert ask(leader.port, "ACL", "SETUSER", "shop", "on", ">secret", "~*", "&*", "+@all", "db=1") == OK
    admin, shop, monitor, subscriber = Connection(port), log_in(port), log_in(port), log_in(port)
    assert all(client.call("SESHAT.FORWARD") == OK for client in (admin, shop, subscriber))
    assert admin.call("CONFIG", "SET", "notify-keyspace-events", "K$") == OK
    assert subscriber.call("PSUBSCRIBE", "__key*")[0] == "*"
    assert monitor.call("MONITOR") == OK

    assert admin.call("MSET", "other", "hidden", "foreign", "hidden") == OK
    assert shop.call("GET", "other") == DENIED
    assert shop.call("SELECT", 1) == OK
    assert shop.call("EVAL", "redis.pcall('select', 0) return redis.call('set', 'other', 'own')", 0) == OK
    assert shop.call("SYNC") == DENIED
    assert shop.call("CLUSTER", "GETKEYSINSLOT", shop.call("CLUSTER", "KEYSLOT", "foreign")[1], 9) == ("*", [])

    assert subscriber.read()[1][2] == ("$", b"__keyspace@1__:other")
    assert b" [1 " in (line := monitor.read()[1]) and b'"EVAL"' in line
    for node in cluster.running():  # every replica has refused the script's SELECT
        reader = Connection(node.port)
        assert reader.call("READONLY") == OK
        assert reader.call("GET", "other") == ("$", b"hidden")
