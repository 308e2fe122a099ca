"""A node that has missed a change of passwords lets nobody keep a login that the change forbids."""

import signal

from nodes import ask
from resp import CLOSED, OK, Connection
from waiting import eventually


def is_closed(client):
    return client.call("PING") == CLOSED


def log_in(port, *credentials):
    client = Connection(port)
    assert client.call("AUTH", *credentials) == OK
    return client


def test_a_restarted_node_closes_the_logins_that_it_should_not_have_accepted(start_cluster):
    cluster = start_cluster(3)
    leader = cluster.await_writer()
    late, other = (node for node in cluster.running() if node is not leader)
    for name in ("rotated", "extended"):
        assert ask(leader.port, "ACL", "SETUSER", name, "on", ">old", "~*", "+@all") == OK
    assert eventually(lambda: ask(late.port, "AUTH", "extended", "old") == OK)
    late.stop(signal.SIGTERM)  # its users are now on its disk
    admin = Connection(leader.port)
    assert admin.call("ACL", "SETUSER", "rotated", "<old", ">new") == OK
    assert admin.call("ACL", "SETUSER", "extended", ">new", "-keys") == OK
    assert admin.call("ACL", "SETUSER", "default", "resetpass", ">secret") == OK
    assert admin.call("SET", "k", "v") == OK  # as in Redis, a login from before the change stays
    leader.kill()
    other.kill()

    late.start()
    assert eventually(lambda: ask(late.port, "ACL", "WHOAMI") == ("$", b"default"))
    anonymous, rotated, extended = Connection(late.port), log_in(late.port, "rotated", "old"), log_in(late.port, "extended", "old")
    assert not is_closed(anonymous)
    leader.start()
    other.start()
    assert eventually(lambda: is_closed(anonymous) and is_closed(rotated))
    assert extended.call("PING") == ("+", b"PONG")
