"""The chaos tests of tests/cluster, with each node on a host of its own. A cut link then loses real packets."""

import os
import subprocess

import pytest
from nodes import SESHAT

from .hosts import RELAY, Host


@pytest.mark.long
def test_chaos(network, options):
    (network.folder / "net").symlink_to(os.path.realpath("/proc/thread-self") + "/ns/net")
    for number in range(1, 10):
        Host(network, f"kv-{number}")
    variables = {"CHAOS_HOSTS": str(network.folder), "CHAOS_SECONDS": str(options.seconds or 60), "SESHAT_BIN": SESHAT}
    command = [RELAY.with_name("cluster_tests"), "--warn", "NoTests", options.catch or "[chaos]"]
    subprocess.run(command, env=os.environ | variables, check=True)
