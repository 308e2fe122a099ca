"""Bulk and small writes over long links, for --seconds (600). etcd gets the same load at the same time, on hosts of its own."""

import json
import subprocess

import pytest
from programs import from_conda
from waiting import eventually

from .cluster import Writer, await_ready, hosts_of, leader_first, start_three
from .hosts import RELAY, Host

LINKS = {
    "2ms": {"round_trip_ms": 2},
    "30ms": {"round_trip_ms": 30, "loss_percent": 1},
    "80ms": {"round_trip_ms": 80, "loss_percent": 2},
    "20mbit": {"round_trip_ms": 2, "mbit": 20},
}


@pytest.fixture(scope="module")
def etcd():
    return from_conda("etcd", "etcd") or pytest.skip("for etcd, install micromamba")


def start_etcd(network, program):
    """Returns its hosts, with the leader first. It needs compactions, or its database would be full."""
    hosts = [Host(network, f"etcd-{number}") for number in (1, 2, 3)]
    members = ",".join(f"{host.name}=http://{host.ip}:2380" for host in hosts)
    for host in hosts:
        host.start(program, f"--name={host.name}", f"--data-dir={host.folder}/data", f"--initial-cluster={members}",
                   *(f"--{flag}-client-urls=http://{host.ip}:2379" for flag in ("listen", "advertise")),
                   *(f"--{flag}-peer-urls=http://{host.ip}:2380" for flag in ("listen", "initial-advertise")),
                   "--auto-compaction-retention=1m", "--quota-backend-bytes=8000000000", "--log-level=error")  # fmt: skip

    def leads(host):
        return "etcd_server_is_leader 1" in host.run("curl", f"{host.ip}:2379/metrics").stdout

    assert eventually(lambda: any(map(leads, hosts)), 30, 0.2)
    return sorted(hosts, key=leads, reverse=True)


def start_load(cleanup, seconds, *flags):
    command = [RELAY.with_name("bench_load"), "--warm-up-ms", 0, "--duration-ms", seconds * 1000, *flags]
    load = cleanup.enter_context(subprocess.Popen([*map(str, command)], stdout=subprocess.PIPE))
    cleanup.callback(load.kill)
    return load


@pytest.mark.long
@pytest.mark.parametrize("link", LINKS)
def test_load(etcd, network, cleanup, options, link):
    """Each cluster has 500 writes of 1 kB in flight, and one small one."""
    leader, follower, _ = nodes = leader_first(await_ready(start_three(network, "--client.requirepass=", "--client.protected_mode=false")))
    others, seconds = start_etcd(network, etcd), options.seconds or 600
    terms = leader.of_groups("term")
    network.set_links(hosts_of(nodes) + others, **LINKS[link])
    ours, theirs = ["--addr", f"{leader.host.ip}:6379"], ["--peer", "etcd", "--addr", f"{others[0].ip}:2379"]
    loads = {f"{name} {kind}": start_load(cleanup, seconds, *target, "--clients", clients, "--value-size", size_bytes)
             for name, target in {"Seshat": ours, "etcd": theirs}.items()
             for kind, (clients, size_bytes) in {"bulk": (500, 1000), "small": (1, 16)}.items()}  # fmt: skip
    with Writer(lambda: [follower.host.ip], username="default") as forwarded:
        results = {name: json.load(load.stdout) for name, load in loads.items()}
    for name, result in results.items():
        print(f"\n  {link}, {name}: {result['operations']} writes, {result['errors']} failed, median {result['p50_us'] / 1000:.0f} ms", end="")
    rates = [(results[name]["operations"] - results[name]["errors"]) / seconds for name in ("Seshat bulk", "etcd bulk")]
    print(f"\n  {link}: {rates[0]:.0f} writes a second, {rates[0] / rates[1]:.2f} times as many as etcd")
    assert (results["Seshat bulk"]["errors"], results["Seshat small"]["errors"], forwarded.errors) == (0, 0, [])
    assert leader.of_groups("term") == terms
    assert rates[0] >= rates[1]
