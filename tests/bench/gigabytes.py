"""Loads many gigabytes into a node with little memory, and then runs what an operator would. Needs root.

  scripts/bench gigabytes                                     20 GB in values of 16 KB, beside Kvrocks
  scripts/bench gigabytes --keys 30000000 --value-size 100    small keys

Each server runs in a control group of --memory-mb, which includes its file cache, and syncs each write. It gets the keys
in 20 steps, and then overwrites and reads them at random. Seshat then lists the keys, is killed under load, is joined by a
second node under load, and is backed up and restored. The disk needs room for 2.5 times the data.

Writes build/bench/gigabytes.svg. Exits with 1 if a request fails, or keys are missing.
"""

import contextlib
import json
import random
import shutil
import subprocess
import time

from backups import done
from limits import memory_limit
from nodes import Node
from ports import free_port

from . import peers, report
from .cliffs import Client
from .kvrocks import written_bytes
from .running import DAEMON, GENERATOR, OUTPUT, machine

STEPS = 20
TITLES = {"seshat": "Seshat", "kvrocks": "Kvrocks", "kvrocks-blob": "Kvrocks with blob files"}
LONGEST_WAIT_S = 3600


class Server(peers.Peer):
    def __init__(self, name, options):
        super().__init__(OUTPUT / "gigabytes")
        self.name, self.options, self.groups = name, options, contextlib.ExitStack()

    def limited(self, *command):
        return [*self.groups.enter_context(memory_limit(self.options.memory_mb)), *map(str, command)]

    def add_node(self, number, *flags):
        node = Node(number, self.data_dir, f"--storage.memory_mb={self.options.memory_mb // 2}", *flags, program=str(DAEMON))
        self.run(node.log.stem, self.limited(*node.command))
        return node

    def start(self):
        if self.name == "seshat":
            self.node = self.add_node(1)
            self.port = self.node.port
        else:
            peers.Kvrocks.check()
            self.port = free_port()
            self.run("kvrocks", self.limited(peers.Kvrocks.program, "--bind", "127.0.0.1", "--port", self.port, "--dir", self.data_dir,
                                             *peers.Kvrocks.flags, "--rocksdb.block_cache_size", self.options.memory_mb // 4,
                                             "--rocksdb.enable_blob_files", "yes" if self.name == "kvrocks-blob" else "no"))  # fmt: skip
        self.await_writes()

    def stop(self):
        super().stop()
        self.groups.close()

    def await_writes(self):
        wait_until("a write", lambda: peers.ask(self.port, "DEL none").startswith(":"))

    def generator(self, *flags):
        words = [GENERATOR, "--addr", f"127.0.0.1:{self.port}", "--pids", self.pids()[0], "--keys", self.options.keys, "--warm-up-ms", 0,
                 "--value-size", self.options.value_size, "--seed", random.randrange(1 << 30), *flags]  # fmt: skip
        return list(map(str, words))

    def load(self, *flags):
        before = written_bytes(self)
        run = json.loads(subprocess.run(self.generator(*flags), stdout=subprocess.PIPE, check=True).stdout)
        if run["errors"]:
            raise RuntimeError(f"{self.name}: {run['first_error']}")
        return {**run, "written": (written_bytes(self) - before) / run["operations"] / (32 + self.options.value_size)}

    def check_keys(self):
        if (reply := peers.ask(self.port, "DBSIZE")) != f":{self.options.keys}\r\n":
            raise RuntimeError(f"DBSIZE is {reply}")


def wait_until(what, condition):
    if not peers.eventually(condition, LONGEST_WAIT_S):
        raise RuntimeError(f"{what} took longer than {LONGEST_WAIT_S} s")


def show(what, run):
    print(f"  {what:14}{run['per_second']:9,.0f} a second, p99 {run['p99_us'] / 1000:6.1f} ms, longest {run['max_us'] / 1000:5.0f} ms,",
          f"CPU {run['server_cpu_us']:4.0f} us, {run['written']:4.1f} bytes written for a byte", flush=True)  # fmt: skip
    return run


@contextlib.contextmanager
def timed(what):
    began = time.monotonic()
    yield
    print(f"  {what}: {time.monotonic() - began:.1f} s", flush=True)


def measure_speed(server, options):
    count, pipeline = options.keys // STEPS, 16 if options.value_size < 1000 else 1
    with timed("loading"):
        steps = [show(f"step {i + 1}", server.load("--first-key", i * count, "--count", count, "--pipeline", pipeline)) for i in range(STEPS)]
    print(f"  loading wrote {sum(step['written'] for step in steps) / STEPS:.2f} bytes for a byte;",
          f"the last step had {steps[-1]['per_second'] / steps[1]['per_second']:.2f} times the speed of the second")  # fmt: skip
    show("overwriting", server.load("--duration-ms", options.seconds * 1000))
    show("reading", server.load("--op", "get", "--duration-ms", options.seconds * 250))
    print(f"  on disk: {sum(file.stat().st_size for file in server.data_dir.rglob('*') if file.exists()) / 1e9:.1f} GB")
    return steps


def restart(server):
    with subprocess.Popen(server.generator("--duration-ms", 60_000), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
        time.sleep(5)
        server.processes[0].kill()
        server.processes[0].wait()
        load.kill()
    with timed("restart after kill -9 under load"):
        server.processes[0] = server.started(*server.commands[0])
        server.await_writes()
    server.check_keys()


def join(server, rate):
    runs = []
    with timed(f"a second node joins, beside {rate:,} writes a second"):
        second, deadline = server.add_node(2, f"--join=127.0.0.1:{server.node.peer_port}"), time.monotonic() + LONGEST_WAIT_S
        while peers.info(server.port, "raft").get("raft_group_1_voters") != "1,2":
            if time.monotonic() > deadline or server.processes[1].poll() is not None:
                raise RuntimeError(f"the second node does not join:\n{second.log.read_text()[-2000:]}")
            runs.append(server.load("--rate", rate, "--duration-ms", 5000))
    show("its worst 5 s", max(runs, key=lambda run: run["max_us"]))
    done(server.node.seshat("leave", 2))
    server.processes[1].terminate()
    server.processes.pop().wait()
    shutil.rmtree(second.data)


def back_up_and_restore(server):
    file, names = server.data_dir / "backup", [f"key:{random.randrange(server.options.keys):028}" for _ in range(1000)]
    with timed("backup"):
        done(server.node.seshat("backup", file))
    values = Client(server.port, 0).run("MGET", *names)[0]
    peers.Peer.stop(server)
    shutil.rmtree(server.node.data)
    with timed("restore"):
        subprocess.run(server.limited(DAEMON, "restore", file, "--data-dir", server.node.data), check=True, stdout=subprocess.DEVNULL)
    server.start()
    server.check_keys()
    if len(values) < 1000 * server.options.value_size or Client(server.port, 0).run("MGET", *names)[0] != values:
        raise RuntimeError("the restored values differ")


def plot(steps, options):
    """Each point is the mean of two steps."""
    total_gb = options.keys * (32 + options.value_size) / 1e9
    names = [f"set {total_gb * (i + 2) / STEPS:.2g}" for i in range(0, STEPS, 2)]
    metrics = {"per_second": "new keys a second, by GB of data", "written": "bytes written for a byte"}
    rounds = [{server: {"loads": dict(zip(names, runs[half::2]))} for server, runs in steps.items()} for half in (0, 1)]
    series = {name: TITLES[name] for name in steps}
    panels = [report.LinearPanel(rounds, series, names, metric, title) for metric, title in metrics.items()]
    caption = f"values of {options.value_size:,} bytes, {options.memory_mb:,} MB of memory, each write synced"
    (OUTPUT / "gigabytes.svg").write_text(report.drawing(panels, len(panels), series, caption))


def main(parser):
    parser.add_argument("--keys", type=lambda text: int(text) // STEPS * STEPS, default=1_220_000)
    parser.add_argument("--value-size", type=int, default=16384)
    parser.add_argument("--memory-mb", type=int, default=2048)
    parser.add_argument("--seconds", type=int, default=120, help="of overwriting; reading gets a quarter")
    parser.add_argument("--servers", nargs="+", choices=TITLES, default=list(TITLES))
    parser.add_argument("--speed-only", action="store_true", help="leave out the restart, the second node and the backup")
    options, steps = parser.parse_args(), {}
    OUTPUT.mkdir(parents=True, exist_ok=True)
    print(json.dumps(machine()))
    for name in options.servers:
        print(TITLES[name], flush=True)
        with Server(name, options) as server:
            steps[name] = measure_speed(server, options)
            plot(steps, options)
            if name == "seshat" and not options.speed_only:
                with timed("KEYS"):
                    Client(server.port, 0).run("KEYS", "none*")
                restart(server)
                join(server, round(steps[name][-1]["per_second"] / 20))
                back_up_and_restore(server)
