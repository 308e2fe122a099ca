"""Compares `incr` of docs/examples/counter.cpp with Seshat's SET: three processes each, 50 clients, and the same generator."""

import os
import shlex
import statistics
import subprocess

from nodes import Process
from ports import free_port

from . import peers
from .application import per_second
from .running import OUTPUT, ROOT


class Counter(peers.Peer):
    title = "the counter"
    program = OUTPUT / "counter"

    def start(self):
        ports, founders = [free_port() for _ in range(3)], [f"127.0.0.1:{free_port()}" for _ in range(3)]
        for number, port in enumerate(ports, 1):
            member = Process([self.program, number, port, *founders], self.data_dir / f"{number}.log", cwd=self.data_dir)
            self.processes.append(member.start().process)
        self.port = peers.wait_for("leader", lambda: next((port for port in ports if peers.ask(port, "get").startswith("+")), None))


def main(parser):
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=2, help="of each measurement")
    parser.set_defaults(keys=1000, value_size=8, warm_up=0.3)
    settings = parser.parse_args()
    subprocess.run([*shlex.split(os.environ.get("CXX", "c++")), "-std=c++23", "-O1", "-Iinclude", "docs/examples/counter.cpp", "-o", Counter.program],
                   cwd=ROOT, check=True)  # fmt: skip
    with Counter(OUTPUT / "data-counter") as counter, peers.Seshat(OUTPUT / "data") as seshat:
        pairs = [(per_second(settings, counter, ["--command", "incr"], 50, 1), per_second(settings, seshat, [], 50, 1)) for _ in range(settings.rounds)]
    first, second = map(statistics.median, zip(*pairs))
    print(f"commits a second: the counter {first:,.0f}, Seshat {second:,.0f}; median ratio {statistics.median(a / b for a, b in pairs):.2f}")
