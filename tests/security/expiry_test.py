"""The metric and the warning for certificates that expire."""

import http.client
import re
import struct
import time

import pytest
from catch2 import BUILD
from nodes import HOST, Node, await_writer
from ports import free_port
from waiting import eventually

from .certificates import file_flags, issue, peer_tls


def days_left(folder, chain, authorities, use="peers", *flags):
    """Starts a node with these certificates, and returns what its metric says."""
    (folder / "node.crt").write_text(chain)
    (folder / "ca.crt").write_text(authorities)
    files = file_flags(folder, "peer_tls.") if use == "peers" else [f"--client.tls_port={free_port()}", *file_flags(folder, "client.tls_")]
    with Node(1, folder, *files, *flags) as node:
        await_writer([node])
        connection = http.client.HTTPConnection(HOST, node.http_port)
        connection.request("GET", "/metrics")
        expiry = re.search(rf'^seshat_certificate_expiry.*"{use}".* (\S+)$', connection.getresponse().read().decode(), re.MULTILINE)
    days = round((float(expiry[1]) - time.time()) / 86400)
    assert ("expires on" in node.log.read_text()) == (days < 14)
    return days


@pytest.mark.parametrize("use", ["peers", "clients"])
@pytest.mark.parametrize("days", [(3, 50, 60), (50, 3, 60), (50, 60, 3)], ids=["root", "intermediate", "own"])
def test_the_first_expiry_in_the_chain_counts(folder, use, days):
    root = issue(folder, "root", days=days[0])
    intermediate = issue(folder, "intermediate", "root", days[1], is_authority=True)
    assert days_left(folder, issue(folder, "node", "intermediate", days[2]) + intermediate, root, use) == 3


@pytest.mark.parametrize(("old", "days"), [("root", 90), ("other", 3)], ids=["renewed", "another"])
def test_each_authority_counts_unless_it_was_renewed(folder, old, days):
    authorities = issue(folder, old, days=3) + issue(folder, "root", days=90)
    assert days_left(folder, issue(folder, "node", "root"), authorities) == days


@pytest.mark.parametrize(("verifies", "days"), [("yes", 3), ("no", 365)])
def test_the_authority_of_clients_counts_if_they_are_verified(folder, verifies, days):
    issue(folder, "public")
    chain, authority = issue(folder, "node", "public"), issue(folder, "of-clients", days=3)
    assert days_left(folder, chain, authority, "clients", f"--client.tls_auth_clients={verifies}") == days


@pytest.mark.waits
def test_a_renewal_is_noticed_after_the_clock_was_set_back(folder):
    """The node reads a time that is an hour ahead of the kernel's, as if someone set the clock back during each wait."""
    (clock := folder / "clock").write_bytes(struct.pack("q", 3600))
    node = Node(1, folder, *peer_tls(folder))
    node.command[:0] = ["env", f"LD_PRELOAD={BUILD.resolve() / 'clock_skew_shim.so'}", f"SESHAT_CLOCK_FILE={clock}"]
    with node:
        await_writer([node])
        issue(folder, "node", by="ca")
        assert eventually(lambda: "use the new certificate" in node.log.read_text())
