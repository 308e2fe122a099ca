"""Free ports of 127.0.0.1, for the servers that tests start."""

import random
import socket

_claims = []


def free_port(first=10000, last=29999):
    """Below the range from which systems take ports for outgoing connections: a server that is killed must get its port
    again. This process keeps the UDP port with the same number, so no test gets it a second time."""
    for port in random.SystemRandom().sample(range(first, last + 1), 2000):
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            claim.close()
            continue
        _claims.append(claim)
        return port
    raise OSError("found no free port")
