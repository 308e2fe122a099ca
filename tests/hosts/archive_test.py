"""The archive of `make archive`, as an ordinary user on systems that lack its libraries."""

import os
import subprocess

import psycopg2
import pytest
import redis
from waiting import eventually

from .cluster import FOUNDERS, PASSWORD, SETTINGS, probe
from .hosts import Host
from .image import debian

pytestmark = pytest.mark.long
TLS = ["--client.tls_port=6380", "--client.tls_cert_file=/opt/tls.crt", "--client.tls_key_file=/opt/tls.key", "--client.tls_auth_clients=no", "--admin.tls=true"]
SQL = ["--sql.enabled=true", "--sql.addr=0.0.0.0:5432", f"--sql.admin_password={PASSWORD}"]


@pytest.mark.parametrize("system", ["empty", "bookworm", "trixie"])
def test_three_nodes_with_names_tls_scripts_and_sql(request, archive, folder, system):
    """The empty system has only /etc/resolv.conf and /dev/urandom, which gRPC needs."""
    has_sql = system != "empty"
    root = debian(system, "postgresql") if has_sql else folder / "empty"
    network = request.getfixturevalue("network")
    subprocess.run(f"mkdir -p opt empty/opt empty/etc empty/dev; touch empty/etc/resolv.conf empty/dev/urandom; cd opt; tar --strip-components=1 -xf {archive}; ln -s bin/seshat link\n"
                   "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kv -keyout tls.key -out tls.crt 2> /dev/null; chown nobody . tls.key",
                   shell=True, cwd=folder, check=True)  # fmt: skip
    mounts = {"/opt": folder / "opt"} | {path: path for path in ["/etc/resolv.conf", "/dev/urandom", *["/dev", "/proc"] * has_sql]}
    enter = "".join(f"mount --rbind {source} {root}{path}; " for path, source in mounts.items()) + f'exec env -i "$(command -v chroot)" --userspec=65534:65534 {root} "$@"'
    hosts = [Host(network, f"kv-{number}.test") for number in (1, 2, 3)]
    nodes = [host.start("sh", "-ec", enter, "sh", "/opt/link", f"--id={number}", f"--data-dir=/opt/data-{number}", *SETTINGS, FOUNDERS, *TLS, *SQL * has_sql)
             for number, host in enumerate(hosts, 1)]  # fmt: skip
    assert eventually(lambda: all(node.check() or probe(f"https://{host.ip}:9090/{'sql' if has_sql else 'ready'}") for node, host in zip(nodes, hosts)), 120, 0.2)
    for count, host in enumerate(hosts, 1):
        client = redis.Redis(host.ip, 6380, password=PASSWORD, ssl=True, ssl_ca_certs=folder / "opt/tls.crt", ssl_check_hostname=False)
        assert client.eval("pcall(error); return redis.call('INCR', KEYS[1])", 1, "count") == count
    assert hosts[0].run("sh", "-ec", enter, "sh", "/opt/link", "members", "--addr", f"redis://:{PASSWORD}@kv-2.test:6379").stdout.count(" active ") == 3
    if has_sql:
        with psycopg2.connect(host=hosts[1].ip, user="postgres", password=PASSWORD) as session:
            session.cursor().execute("CREATE TABLE committed AS SELECT 1")
    licences = " ".join(os.listdir(folder / "opt/share/seshat/licenses"))
    assert all(name in licences for name in ("rocksdb", "grpc", "libc6", "lua", "nanopb", "asio", "ssl"))
