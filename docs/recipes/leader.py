"""A redis-py client that connects to the current leader of a cluster. Used by all recipes.

    connect("127.0.0.1:6379")                                     this server
    connect("127.0.0.1:6379,127.0.0.1:6380,127.0.0.1:6381")       the leader of this cluster

During an election, commands raise redis.ConnectionError, as for a broken connection. The next command goes
to the new leader. The caller decides whether to repeat a command, because it may have been executed.
(redis-py's RedisCluster also finds the leader, but supports transactions only since 6.0.)
"""

import contextlib

import redis
from redis.exceptions import ClusterDownError, MovedError

TIMEOUT_S = 5
LOST = ("NOQUORUM", "outcome unknown", "timeout")  # errors of a node that is no longer the leader


def connect(addresses):
    nodes = [(host, int(port)) for host, _, port in (one.rpartition(":") for one in addresses.split(","))]
    if len(nodes) == 1:
        return redis.Redis(*nodes[0], socket_timeout=TIMEOUT_S)
    pool = redis.ConnectionPool(
        connection_class=LeaderConnection, nodes=nodes, socket_timeout=TIMEOUT_S
    )
    return redis.Redis(connection_pool=pool)


@contextlib.contextmanager
def transaction(client):
    """Like client.pipeline(), but WatchError always means that a watched key has changed.

    redis-py also raises WatchError if the connection breaks while keys are watched, although EXEC may have
    been executed. Here, this raises redis.ConnectionError.
    """
    with client.pipeline() as pipeline:
        try:
            yield pipeline
        except redis.WatchError as error:
            if isinstance(error.__context__, (redis.ConnectionError, redis.TimeoutError)):
                raise redis.ConnectionError(f"while keys were watched: {error.__context__}") from error
            raise


class LeaderConnection(redis.Connection):
    """Finds the leader each time it connects."""

    def __init__(self, nodes, **options):
        super().__init__(**options)
        self._nodes = nodes

    def connect(self):
        if self._sock is None:
            self.host, self.port = leader(self._nodes)
        super().connect()

    def read_response(self, *args, **options):
        try:
            return super().read_response(*args, **options)
        except redis.ResponseError as error:
            if isinstance(error, (MovedError, ClusterDownError)) or str(error).startswith(LOST):
                self.disconnect()
                raise redis.ConnectionError(f"no longer the leader: {error}") from error
            raise


def leader(nodes):
    """(host, port) of the leader, from the first node that knows it."""
    for host, port in nodes:
        try:
            with redis.Redis(host, port, socket_timeout=1) as node:
                if address := node.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"):
                    return address[0].decode(), int(address[1])
        except redis.AuthenticationError:
            raise
        except (redis.ConnectionError, redis.TimeoutError):
            continue
    raise redis.ConnectionError("no node knows a leader")
