"""A cluster with shards, and where they are."""

import binascii
import random
import signal
from pathlib import Path

import nodes
from ports import free_port
from waiting import eventually


def keys_of_shards(shards):
    """One key of each shard, in the order of the shards."""
    keys = {}
    for number in range(10_000):
        key = f"probe:{number}"
        keys.setdefault(binascii.crc_hqx(key.encode(), 0) % 16384 * shards // 16384, key)
    return [keys[place] for place in range(shards)]


def plain(reply):
    return [plain(each) for each in reply[1]] if isinstance(reply[1], list) else reply[1]


class Cluster(nodes.Cluster):
    def __init__(self, shards, founders=3, flags=()):
        self.shards = shards
        self._files = []  # of the founders
        super().__init__(founders, f"--shards={shards}", *flags, own_flags=self._add_file)

    def _add_file(self):
        self._files.append(Path(self._folder.name, f"node-{len(self._files) + 1}.toml"))
        self._files[-1].touch()
        return [f"--config={self._files[-1]}"]

    def cut(self, some=(), others=()):
        """Cuts the links between `some` founders and `others`, and repairs all other links."""
        for number, file in enumerate(self._files, 1):
            node = self.nodes[number]
            apart = others if node in some else some if node in others else ()
            dial = ", ".join(f'{other.id} = "{nodes.HOST}:{free_port()}"' for other in apart)
            file.write_text(f"[cluster]\ndial = {{{dial}}}\n" if dial else "")
            node.process.send_signal(signal.SIGHUP)

    def ports(self):
        return [node.port for node in self.running()]

    def column(self, name, node=None):
        """Of SESHAT.SHARDS, according to this node. Empty: it does not answer."""
        reply = nodes.ask((node or self.running()[0]).port, "SESHAT.SHARDS")
        return [row[row.index(name.encode()) + 1] for row in plain(reply)] if reply and reply[0] == "*" else []

    def leaders(self):
        return [self.nodes[leader] for leader in self.column("leader")]

    def _is_even(self, ids):
        counts = [ids.count(node.id) for node in self.running()]
        return sum(counts) == len(ids) >= self.shards and max(counts) - min(counts) < 2

    def await_even_leaders(self):
        """Until all running nodes agree that none of them leads two shards more than another, and that none will move."""

        def is_even():
            views = [self.column("leader", node) for node in self.running()]
            views += [self.column("preferred-leader")] * (self.shards > 1)
            return self._is_even(views[0]) and views.count(views[0]) == len(views)

        assert eventually(is_even, 90, 0.05), f"the leaders are not balanced: {self.column('leader')}"

    def await_even_replicas(self, each):
        """Until every shard has `each` replicas, and no running node has two more than another."""

        def is_even():
            replicas = self.column("replicas")
            return [len(ids) for ids in replicas] == [each] * self.shards and self._is_even(sum(replicas, []))

        assert eventually(is_even, 180, 0.05), f"the replicas are not balanced: {self.column('replicas')}"

    def reshard(self, shards, *flags):
        """Asks another node if one fails."""
        results = []

        def is_done():
            results.append(random.choice(list(self.nodes.values())).seshat("reshard", shards, "--force", *flags))
            return results[-1].returncode == 0

        assert eventually(is_done, 300), results[-1].stderr
        self.shards = shards

    def moves(self):
        """SESHAT.MOVES of some node."""
        words = plain(nodes.ask(self.running()[0].port, "SESHAT.MOVES"))
        return {name.decode(): value for name, value in zip(words[::2], words[1::2])}

    def await_writes(self, keys):
        for key in keys:
            self.await_writer(key)
