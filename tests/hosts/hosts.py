"""Separate hosts on this machine, with names, a name server, and links that delay and lose packets.

    host 10.77.0.1 ──┐
    host 10.77.0.2 ──┼── the test's own network namespace, 10.77.0.254: clients, DNS, and relay.cpp
    ...            ──┘

Packets from one host to another pass the relay. Those of the test and of DNS do not. It needs root.
"""

import contextlib
import ctypes
import fcntl
import itertools
import os
import socket
import socketserver
import struct
import subprocess
import threading
import time
from pathlib import Path

from nodes import Process

ROUTER = "10.77.0.254"
RELAY = Path(os.environ.get("SESHAT_BUILD", "build/release"), "relay").resolve()
CLONE_NEWNET, TUNSETIFF, IFF_TUN_WITHOUT_HEADER = 0x40000000, 0x400454CA, 0x1001
LINK = struct.Struct("3I")  # HostLink of links.hpp


def ip(*commands, inside=()):
    subprocess.run([*inside, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class NameServer(socketserver.ThreadingUDPServer):
    """`cached` has answers for single askers, by their address and the name."""

    daemon_threads = True

    def __init__(self):
        super().__init__((ROUTER, 53), None)
        self.names, self.cached, self.delay_s, self.is_dead = {}, {}, 0, False
        self.code_for_unknown_names = 3  # NXDOMAIN; 2 is SERVFAIL
        self.unknown_name_count = 0  # queries for such names

    def finish_request(self, request, client_address):
        query, labels, end = request[0], [], 12
        while size := query[end]:
            labels.append(query[end + 1 : end + 1 + size].decode().lower())
            end += 1 + size
        name = ".".join(labels)
        address = self.cached.get((client_address[0], name)) or self.names.get(name)
        wants_ipv4 = query[end + 1 : end + 3] == b"\0\1"
        record = struct.pack("!HHHIH4s", 0xC00C, 1, 1, 1, 4, socket.inet_aton(address)) if address and wants_ipv4 else b""
        self.unknown_name_count += not address
        header = struct.pack("!2sBBHHI", query, 0x85, 0x80 if address else 0x80 | self.code_for_unknown_names, 1, bool(record), 0)
        time.sleep(self.delay_s)
        if not self.is_dead:
            with contextlib.suppress(OSError):
                self.socket.sendto(header + query[12 : end + 5] + record, client_address)


class Network:
    """Moves this thread, and all that it starts, into a new network namespace until `cleanup` ends."""

    def __init__(self, folder, cleanup):
        self.folder, self.cleanup, self.numbers = folder, cleanup, itertools.count(1)
        libc, outside = ctypes.CDLL(None), cleanup.enter_context(open("/proc/thread-self/ns/net"))
        assert libc.unshare(CLONE_NEWNET) == 0
        cleanup.callback(libc.setns, outside.fileno(), CLONE_NEWNET)
        for name, value in {"ip_forward": "1", "conf/all/rp_filter": "0", "conf/default/rp_filter": "0"}.items():
            Path("/proc/sys/net/ipv4", name).write_text(value)
        self._links = cleanup.enter_context(open(folder / "links", "w+b"))
        self._links.truncate(LINK.size * 256 * 256)
        with open("/dev/net/tun", "r+b", buffering=0) as device:
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"relay", IFF_TUN_WITHOUT_HEADER))
            os.set_blocking(device.fileno(), False)
            relay = cleanup.enter_context(subprocess.Popen(["nice", "-n-10", RELAY, folder / "links"], stdin=device))
            cleanup.callback(relay.kill)
        ip("link set lo up", f"address add {ROUTER}/32 dev lo", "link set relay txqueuelen 20000 up",
           "route add default dev relay table 7", "route add blackhole 10.77.0.0/24")  # fmt: skip
        self.dns = cleanup.enter_context(NameServer())
        threading.Thread(target=self.dns.serve_forever, args=[0.05]).start()
        cleanup.callback(self.dns.shutdown)

    def set_links(self, hosts, others=None, round_trip_ms=0, loss_percent=0, mbit=0):
        """Changes both directions between each of `hosts` and each of `others`, by default among `hosts`."""
        link = LINK.pack(round_trip_ms * 500, loss_percent * 10, mbit)
        for one, other in itertools.product(hosts, others or hosts):
            for index in one.number * 256 + other.number, other.number * 256 + one.number:
                os.pwrite(self._links.fileno(), link, index * LINK.size)


class Host:
    """The script `enter` runs a command there. `resolver`: further lines of resolv.conf."""

    def __init__(self, network, name, resolver=""):
        self.network, self.name, self.number = network, name, next(network.numbers)
        self.ip, self.folder = f"10.77.0.{self.number}", network.folder / f"host-{self.number}"
        self._holder = network.cleanup.enter_context(
            subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self._holder.stdout.readline()
        self.folder.mkdir()
        self._write_files(resolver)
        (self.folder / "net").symlink_to(f"/proc/{self._holder.pid}/ns/net")
        cable = f"host{self.number}"
        ip(f"link add {cable} up type veth peer eth0 netns {self._holder.pid}", f"route add {self.ip} dev {cable}",
           f"rule add iif {cable} lookup 7")  # fmt: skip
        # CUBIC is the default of Linux, and suffers most from loss.
        ip("link set lo up", f"address add {self.ip}/32 dev eth0", "link set eth0 up",
           f"route add default via {ROUTER} dev eth0 onlink congctl {os.environ.get('CONGESTION', 'cubic')}", inside=[self.enter])
        network.dns.names[name] = self.ip

    def _write_files(self, resolver):
        short_name, self.enter = self.name.split(".")[0], self.folder / "enter"
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{self.ip} {self.name} {short_name}\n")
        (self.folder / "resolv.conf").write_text(f"nameserver {ROUTER}\n{resolver}\n")
        mounts = "; ".join(f"mount --bind {self.folder}/{file} /etc/{file}" for file in ("hosts", "resolv.conf"))
        self.enter.write_text(f"#!/bin/sh\nexec nsenter --net --target {self._holder.pid} unshare --mount --propagation slave --uts "
                              f"""sh -ec 'hostname {short_name}; {mounts}; exec "$@"' sh "$@"\n""")  # fmt: skip
        self.enter.chmod(0o755)

    def start(self, *command, **options):
        """Starts a server that ends with the test."""
        return self.network.cleanup.enter_context(Process([self.enter, *command], self.folder / f"{self.name}.log", **options))

    def run(self, *command):
        return subprocess.run([self.enter, *map(str, command)], capture_output=True, text=True, timeout=120, check=False)

    def unplug(self):
        """Packets to its address get no answer any more."""
        ip(f"link delete host{self.number}")
