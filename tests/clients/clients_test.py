"""Runs the tools and libraries that people use with Redis, unchanged, against three nodes.

Each script prints `ok <claim>` or `not ok <claim>: reason` for each thing that it tries. Anything on stderr is a failure, too.
npm installs the JavaScript clients in SESHAT_CLIENTS (build/clients).
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from nodes import HOST, ask, tls_flags
from ports import free_port
from programs import need_node
from waiting import eventually

HERE = Path(__file__).resolve().parent
PACKAGES = Path(os.environ.get("SESHAT_CLIENTS", HERE.parents[1] / "build/clients"))
VERSIONS = {"ioredis": "6.0.0", "@redis/client": "6.3.1"}
PASSWORD = "a password of the tests"
LIMIT_S = 45


def leader_of(nodes):
    """None, until all nodes are connected and name the same leader."""
    views = [(ask(node.port, "CLUSTER", "NODES") or ("", b""))[1].decode() for node in nodes]
    leaders = {" ".join(re.findall(r":(\d+)@\S+ \S*master", view)) for view in views}
    are_connected = all(view.count(" connected") == len(nodes) for view in views)
    return next((node for node in nodes if are_connected and leaders == {str(node.port)}), None)


@pytest.fixture
def environment(start_cluster, folder):
    """Tells a script where the cluster is, and a fourth node that has a password and a port for TLS."""
    nodes, tls_port, certificates = start_cluster(3).running(), free_port(), folder / "certificates"
    guarded = start_cluster(1, *tls_flags(certificates), f"--client.tls_port={tls_port}", f"--client.requirepass={PASSWORD}").nodes[1]
    tls_flags(folder / "others")
    shutil.copy(folder / "others/ca.crt", certificates / "other.crt")
    write = ["redis-cli", "-p", str(guarded.port), "-a", PASSWORD, "SET", "guarded", "yes"]
    assert eventually(lambda: subprocess.run(write, capture_output=True, check=False).stdout == b"OK\n", pause_s=0.05)
    assert (leader := eventually(lambda: leader_of(nodes), pause_s=0.05)), "the nodes do not agree on a leader"
    return os.environ | {
        "SESHAT_LEADER": f"{HOST}:{leader.port}",
        "SESHAT_FOLLOWERS": " ".join(f"{HOST}:{node.port}" for node in nodes if node is not leader),
        "SESHAT_PIDS": " ".join(f"{HOST}:{node.port}={node.process.pid}" for node in nodes),
        "SESHAT_GUARDED": f"{HOST}:{guarded.port}",
        "SESHAT_GUARDED_TLS": f"{HOST}:{tls_port}",
        "SESHAT_PASSWORD": PASSWORD,
        "SESHAT_CERTIFICATES": str(certificates),
        "NODE_PATH": str(PACKAGES / "node_modules"),
    }


@pytest.fixture(scope="module")
def javascript_clients():
    need_node()
    if not shutil.which("npm"):
        pytest.skip("there is no npm")
    for name, version in VERSIONS.items():
        about = PACKAGES / "node_modules" / name / "package.json"
        if not about.exists() or json.loads(about.read_text())["version"] != version:
            subprocess.run(["npm", "install", "--prefix", PACKAGES, "--save-exact", "--no-audit", "--no-fund", "--ignore-scripts",
                            f"{name}@{version}"], check=True, timeout=120)  # fmt: skip


def check(command, environment):
    done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    print(done.stdout)
    assert (re.findall(r"^not ok .*", done.stdout, re.MULTILINE), done.stderr, done.returncode) == ([], "", 0)
    assert re.search(r"^ok ", done.stdout, re.MULTILINE), "it has checked nothing"


@pytest.mark.parametrize("script", ["redis_cli.py", "redis_benchmark.py", "redis_py.py", "redis_py_cluster.py", "recipes.py"])
@pytest.mark.waits
def test_python(script, environment):
    check([sys.executable, "-B", HERE / script], environment)


@pytest.mark.xdist_group("npm")
@pytest.mark.parametrize("script", ["ioredis.js", "ioredis_cluster.js", "node_redis.js"])
@pytest.mark.waits
def test_javascript(script, javascript_clients, environment):
    check(["node", HERE / script], environment)


def test_hiredis(environment, folder):
    flags = subprocess.check_output(["pkg-config", "--cflags", "--libs", "hiredis"], text=True).split()
    subprocess.run([os.environ.get("CC", "cc"), "-std=c23", "-O1", "-Wall", "-Wextra", "-Werror", HERE / "hiredis.c", *flags,
                    "-o", folder / "hiredis"], check=True)  # fmt: skip
    check([folder / "hiredis"], environment)
