"""Three nodes with small disks and little memory, under the same load from their first minute to their last.

    fill 40 % │ first sixth │ fill, kill -9, delete half │ overwrite │ fill, delete half │ ... │ last sixth │ no writes
"""

import contextlib
import dataclasses
import itertools
import tempfile
import time
from pathlib import Path

from limits import memory_limit, small_disk
from nodes import await_writer, founders
from waiting import eventually

from ..bench import report
from .load import MB, Hashes, Logs, Queues, Sessions, Values, cpu_seconds, figure, repeated, used_bytes


@dataclasses.dataclass
class Form:
    seconds: float
    disk_mb: int = 4096
    reserve_mb: int = 512
    usable: float = 0.7  # the part of the disk that must hold values
    is_long: bool = True  # it limits the memory with a control group, and judges the speed


class Aging:
    def __init__(self, nodes, form):
        self.nodes, self.form = nodes, form
        self.values = [Values(node, f"value{node.id}") for node in nodes]
        self.others = [kind(node) for kind, node in zip((Sessions, Queues, Hashes, Logs), itertools.cycle(nodes))]
        self.clients = self.values + self.others
        self.samples = []  # time, CPU seconds of all nodes, most bytes on a disk, live bytes
        self.began, self.cpu_before_restart = time.monotonic(), 0

    def say(self, text):
        print(f"      {time.monotonic() - self.began:4.0f} s: {text}", flush=True)

    def live_bytes(self):
        return sum(each.live_bytes() for each in self.values)

    def most_used_bytes(self):
        return max(map(used_bytes, self.nodes))

    def sample(self):
        for node in self.nodes:
            node.check()
        cpu = self.cpu_before_restart + sum(map(cpu_seconds, self.nodes))
        self.samples.append((time.monotonic(), cpu, self.most_used_bytes(), self.live_bytes()))

    def load(self, with_values):
        steps = [(each.step, 0.05) for each in self.others] + [(each.step, 0.06) for each in self.values if with_values]
        return repeated((self.sample, 1), *steps)

    def add_values(self):
        return any([each.add() for each in self.values])

    def written_disks(self):
        return sum(each.written_bytes for each in self.clients) / MB / self.form.disk_mb

    def serve(self, seconds):
        """Returns when that began and ended."""
        began, refusals = time.monotonic(), sum(each.refusals for each in self.clients)
        with self.load(with_values=True) as wait:
            wait(seconds)
        assert sum(each.refusals for each in self.clients) == refusals, "writes were refused on a disk that is half empty"
        return began, time.monotonic()

    def fill(self):
        self.say("filling the disks")
        with self.load(with_values=False) as wait:
            while self.add_values():
                wait(0)
            first = self.live_bytes() / MB / self.form.disk_mb
            while eventually(self.add_values, 20 if self.form.is_long else 2, 0.5):
                wait(0)
        last = self.live_bytes() / MB / self.form.disk_mb
        self.say(f"values take {last:.0%} of the disk; the first refusal came at {first:.0%}")
        assert last >= self.form.usable

    def overwrite_until(self, disks):
        """Writes at full speed, so that a slow machine also reaches the size that judge() requires."""
        with self.load(with_values=False) as wait:
            while self.written_disks() < disks:
                for each in self.values:
                    each.overwrite(range(16))
                wait(0)
        self.say(f"clients have written {self.written_disks():.1f} times the size of a disk")

    def restart(self):
        self.cpu_before_restart += sum(map(cpu_seconds, self.nodes))
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.start()
        await_cluster(self.nodes)
        for each in self.clients:
            each.connect()

    def delete_half(self):
        def has_room(node):
            return figure(node, "store_free_disk_bytes") > (self.form.reserve_mb + self.form.disk_mb / 8) * MB

        with self.load(with_values=False):
            for each in self.values:
                each.delete_half()
            self.say("half of the values are deleted")
            assert eventually(lambda: all(map(has_room, self.nodes)), 300, 0.2), "the space does not return"
        self.say("all nodes have room again")

    def run(self):
        while self.live_bytes() < 0.59 * self.form.usable * self.form.disk_mb * MB:
            assert self.add_values()
        self.began, sixth = time.monotonic(), self.form.seconds / 6
        self.say("measuring the first sixth")
        first = self.serve(sixth)
        self.fill()
        self.restart()
        self.delete_half()
        self.overwrite_until(3.9 * self.form.seconds / 3600)
        self.fill()
        self.delete_half()
        self.serve(max(self.began + 5 * sixth - time.monotonic(), sixth / 10))
        self.say("measuring the last sixth")
        last = self.serve(sixth)
        with repeated((self.sample, 1)):
            allowed = 1.5 * self.live_bytes() + 200 * MB
            assert eventually(lambda: self.most_used_bytes() <= allowed, 120, 0.5), f"{self.most_used_bytes() // MB} MB stay"
        self.say(f"{self.live_bytes() // MB} MB of values take {self.most_used_bytes() // MB} MB")
        for each in self.values:
            each.check()
        if self.form.is_long:
            self.judge(self.figures(*first), self.figures(*last))

    def figures(self, begin, end):
        requests = [each for client in self.clients for each in client.requests if begin <= each[0] < end]
        samples = [each for each in self.samples if begin <= each[0] < end]
        if not requests or len(samples) < 2:
            return None
        return {"commands a second": sum(each[2] for each in requests) / (end - begin),
                "p99, ms": 1000 * sorted(each[1] for each in requests)[len(requests) * 99 // 100],
                "CPU of all nodes, % of a core": 100 * (samples[-1][1] - samples[0][1]) / (samples[-1][0] - samples[0][0]),
                "fullest disk, MB": max(each[2] for each in samples) / MB, "values, MB": samples[-1][3] / MB}  # fmt: skip

    def judge(self, first, last):
        disks = self.written_disks()
        self.say(f"clients have written {disks:.1f} times the size of a disk")
        for name in first:
            self.say(f"{name}: {first[name]:.1f} at first, {last[name]:.1f} at last ({last[name] / first[name]:.2f})")
        throughput, p99, cpu, *_ = (last[name] / first[name] for name in first)
        assert disks >= 5 * self.form.seconds / 3600
        assert throughput >= 0.8 and p99 <= 1.2 and cpu <= 1.2, "the nodes have become slower"

    def plot(self, caption):
        step = (self.samples[-1][0] - self.began) / 60
        rows = [self.figures(self.began + i * step, self.began + (i + 1) * step) for i in range(60)]
        names = [f"at {i * step / 60:.0f}" if i % 10 == 0 else f"{i} " for i in range(60)]
        rounds = [{"seshat": {"loads": {name: row for name, row in zip(names, rows) if row}}}]
        panels = [report.LinearPanel(rounds, ["seshat"], names, name, name) for name in rows[0] or []]
        return report.drawing(panels, 3, {}, caption)


def await_cluster(nodes):
    for number in range(100):  # enough for all shards
        await_writer(nodes, f"probe:{number}")
    for node in nodes:
        assert eventually(lambda: node.seshat("status").returncode == 0)


def age(shards, form):
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="seshat-aging-"))
        nodes = founders(3, folder, "--applications", f"--shards={shards}", "--storage.memory_mb=256",
                         f"--limits.min_free_disk_mb={form.reserve_mb}")  # fmt: skip
        for node in nodes:
            stack.enter_context(small_disk(node.data, form.disk_mb))
            if form.is_long:
                node.command[:0] = stack.enter_context(memory_limit(512))
        for node in nodes:
            stack.enter_context(node)
        aging = None
        try:
            await_cluster(nodes)
            aging = Aging(nodes, form)
            aging.run()
        except (AssertionError, OSError):
            print(*(node.end_of_log() for node in nodes), sep="\n")
            raise
        finally:
            if aging and aging.samples and form.is_long:
                Path(f"build/aging-{shards}.svg").write_text(aging.plot(f"Three nodes, over the minutes of the run. Shards: {shards}"))
