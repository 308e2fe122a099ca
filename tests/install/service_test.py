"""Checks what `make install` gives to administrators: unit for systemd, shell completion, manual pages.

Also checks the examples in scripts/deploy, without a container.
"""

import os
import pty
import re
import select
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest
import yaml
from nodes import Node
from ports import free_port

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "scripts" / "deploy"
PATIENCE_S = 60
# Two of the three members do not exist, so there is never a majority.
LONELY_MEMBER = """
[node]
client_addr = "127.0.0.1:{client}"
internal_addr = "127.0.0.1:{peer}"
data_dir = "data"
[cluster]
initial_members = [
  {{id = 1, addr = "127.0.0.1:{peer}"}}, {{id = 2, addr = "127.0.0.1:1"}}, {{id = 3, addr = "127.0.0.1:2"}}
]
"""
pytestmark = pytest.mark.xdist_group("make")  # tests that call make take turns


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")


def unit_of(prefix):
    return (prefix / "lib/systemd/system/seshat.service").read_text()


@pytest.mark.parametrize("is_journal", [True, False])
def test_only_the_journal_gets_priorities(folder, is_journal):
    node = Node(1, folder)
    with open(node.log, "wb") as log, socket.create_server(("127.0.0.1", node.port)):
        stream = (node.log if is_journal else folder).stat()
        subprocess.run(node.command, stderr=log, env={**os.environ, "JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"},
                       timeout=PATIENCE_S, check=False)  # fmt: skip
    assert re.search(rf"^{'<3>' * is_journal}\d\S+ ERROR could not start", node.log.read_text(), re.M)


def test_a_node_without_enough_threads_says_so(folder):
    node = Node(1, folder)
    # The limit does not hold for root. Root's right to use all files stays.
    as_user = ["setpriv", "--reuid=61234", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"] * (os.geteuid() == 0)
    ended = subprocess.run([*as_user, "prlimit", "--nproc=10", *node.command], capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert ended.returncode == 1 and "could not start a thread" in ended.stderr, ended.stderr


def test_unit_starts_a_node(prefix, folder):
    """Runs the command of the unit, and is systemd for it."""
    command = re.search(r"^ExecStart=(.*)$", unit_of(prefix), re.M).group(1)
    assert command == "/opt/seshat/bin/seshat --config /etc/seshat/seshat.toml", command
    client, peer = free_port(), free_port()
    (folder / "seshat.toml").write_text(LONELY_MEMBER.format(client=client, peer=peer))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(folder / "notify"))
        systemd.settimeout(PATIENCE_S)
        environment = os.environ | {"NOTIFY_SOCKET": str(folder / "notify")}
        command = [prefix / "bin/seshat", "--config", "seshat.toml"]
        with subprocess.Popen(command, cwd=folder, env=environment, stderr=subprocess.DEVNULL) as node:
            try:
                assert systemd.recv(1000) == b"READY=1"
                socket.create_connection(("127.0.0.1", client), timeout=PATIENCE_S).close()
                node.send_signal(signal.SIGHUP)
                reloading = systemd.recv(1000)
                assert re.fullmatch(rb"RELOADING=1\nMONOTONIC_USEC=\d+", reloading), reloading
                assert systemd.recv(1000) == b"READY=1"
                node.send_signal(signal.SIGTERM)
                assert systemd.recv(1000) == b"STOPPING=1"
                assert node.wait(PATIENCE_S) == 0, node.returncode
            finally:
                node.kill()


def test_unit_is_valid_and_hardened(prefix, folder):
    need("systemd-analyze")
    unit = folder / "seshat.service"
    unit.write_text(unit_of(prefix).replace("/opt/seshat", str(prefix)))
    # An exposure of 2.0 (of 10.0) is what the network costs.
    for command in (["verify", "--man=no"], ["security", "--offline=true", "--threshold=20"]):
        done = subprocess.run(["systemd-analyze", *command, unit], text=True, check=False, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT)
        assert done.returncode == 0 and (command[0] != "verify" or not done.stdout), done.stdout


def test_backup_units_are_valid(prefix, folder):
    need("systemd-analyze")
    for name in ("seshat-archive.service", "seshat-backup.service", "seshat-backup.timer"):
        (folder / name).write_text((prefix / "lib/systemd/system" / name).read_text().replace("/opt/seshat", str(prefix)))
    assert subprocess.check_output(["systemd-analyze", "verify", "--man=no", *folder.iterdir()], stderr=subprocess.STDOUT) == b""


# A shell function in place of the program prints what bash made of the line.
BASH_SETUP = """
PS1= ; bind 'set show-all-if-ambiguous on' 'set bell-style none' 'set enable-bracketed-paste off' 2> /dev/null
bind 'set page-completions off'; bind 'set completion-query-items 0'
seshat() {{ printf 'called:%s\\n' "$*"; }}
source {completion} && printf 'is %s\\n' ready
"""


def test_bash_completes(prefix):
    """Presses the tab key in an interactive bash."""
    terminal, other_end = pty.openpty()
    environment = os.environ | {"TERM": "dumb", "COLUMNS": "200", "HISTFILE": ""}
    with subprocess.Popen(["bash", "--noprofile", "--norc", "-i"], stdin=other_end, stdout=other_end,
                          stderr=other_end, env=environment, start_new_session=True) as bash:
        os.close(other_end)

        def type_until(keys, *expected):
            os.write(terminal, keys.encode())
            screen = ""
            while not all(text in screen for text in expected):
                ready, _, _ = select.select([terminal], [], [], PATIENCE_S)
                assert ready, f"no {expected!r} after {keys!r}, but:\n{screen}"
                screen += os.read(terminal, 10_000).decode()
            return screen

        try:
            completion = prefix / "share/bash-completion/completions/seshat.bash"
            type_until(BASH_SETUP.format(completion=completion), "is ready")
            screen = type_until("seshat \t", "members", "transfer-leader")
            assert "--" not in screen, screen
            type_until("lea\t--fo\t3\n", "called:leave --force 3")
            type_until("seshat --log.format j\t\n", "called:--log.format json")
        finally:
            bash.kill()
            os.close(terminal)


def test_manual_pages_are_valid(prefix):
    """groff warns about unknown requests and characters."""
    need("groff")
    for page in ("man1/seshat.1", "man5/seshat.toml.5"):
        path = prefix / "share/man" / page
        assert "Made by `seshat generate`" in path.read_text()
        done = subprocess.run(["groff", "-ww", "-man", "-Tutf8", path], capture_output=True, text=True, check=False)
        assert done.returncode == 0 and not done.stderr, done.stderr


def accepts(prefix, command, environment, folder):
    """Whether the settings of a container are valid. `command` starts with seshat or a shell."""
    environment = {"PATH": f"{prefix / 'bin'}:{os.environ['PATH']}"} | environment
    done = subprocess.run([*command, "--check-config"], env=environment, cwd=folder, text=True, check=False,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert done.stdout == "the configuration is valid\n", f"{command}: {done.stdout}"


def test_compose_file_is_valid(prefix, folder):
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    assert len(services) == 3
    members = "1=seshat-1:7379,2=seshat-2:7379,3=seshat-3:7379"
    for number, (name, service) in enumerate(services.items(), 1):
        environment = service["environment"]
        assert environment["SESHAT_CLUSTER_INITIAL_MEMBERS"] == members and service["hostname"] == name
        assert service["command"] == ["--id", str(number)]
        accepts(prefix, ["seshat", "--applications", "--client-addr=0.0.0.0:6379", *service["command"]], environment, folder)
