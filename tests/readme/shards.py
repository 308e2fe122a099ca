"""Follows docs/shards.md."""

import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

from pages import Wrong, edit_settings
from reader import reading

NODES = range(1, 6)
# A row of `seshat shards`: the shard, and its replicas.
SHARD = re.compile(r"^ *(\d+) .* (\d,\d,\d) ", re.MULTILINE)


def follow(text, folder, report):
    with reading(text, folder, report) as reader:
        try_it(reader)
        change_the_number_of_shards(reader)
        lose_two_of_five_nodes(reader)


def try_it(reader):
    reader.start("make cluster SHARDS")
    reader.type("redis-cli -n 3")
    reader.type("./seshat shards |", repeat=True)
    reader.type("seshat transfer-leader", repeat=True)
    reader.type("seshat shards", prints=r"^ +5 +\S+ +\S+ +2 +2 ", repeat=True)
    reader.type("seshat status", prints=r"(^ +\d .* active\n){3}", repeat=True)
    reader.type("seshat status --all", prints=r"(^ +\d+ .*\n){36}")
    reader.type("seshat members", prints="127.0.0.1:7381")
    reader.type("seshat top")
    reader.type("seshat trace", {"trace": "trace SET greeting hello"}, prints="OK")


def addresses(node):
    return f"--client-addr 127.0.0.1:{6378 + node} --internal-addr 127.0.0.1:{7378 + node}"


def change_the_number_of_shards(reader):
    reader.type("seshat reshard 3", prints="^done: reshard to 3 shards")
    reader.type("seshat move --database", prints="^done: move database 3 to a new shard")
    reader.type("seshat reshard --cancel", prints="nothing is moving")
    reader.type("seshat backup", {"backup": "backup data.seshat"})
    reader.close_terminals()
    reader.type("seshat restore", {"--data-dir": "data.seshat --data-dir new-1 --shards 12"})
    reader.open_terminal(f"seshat --data-dir new-1 {addresses(1)}").wait_until_ready()
    reader.open_terminal(f"seshat join 127.0.0.1:7379 --id 2 --data-dir new-2 {addresses(2)}").wait_until_ready()
    reader.run("seshat shards", prints=r"\A.*\n(.*\n){12}\Z")
    reader.run("redis-cli -p 6380 -n 3 mget a b", prints='1\\) "1"\n2\\) "2"', repeat=True)
    reader.close_terminals()


def found_cluster(reader):
    """Starts five founders with the setting of the page. Returns their terminals."""
    members = ", ".join(f'{{id = {node}, addr = "127.0.0.1:{7378 + node}"}}' for node in NODES)
    reader.run("cp seshat.toml.example seshat.toml")
    edit_settings(reader.folder / "seshat.toml", f"{reader.page.take('[cluster]')}\ninitial_members = [{members}]")
    terminals = {node: start_node(reader, node) for node in NODES}
    reader.run("seshat status", prints=r"(^ +\d .* active\n){5}", repeat=True)
    return terminals


def start_node(reader, node):
    return reader.open_terminal(f"seshat --config seshat.toml --id {node} --data-dir data-{node} {addresses(node)}")


def write_to_every_shard(reader):
    for database in range(1, 13):
        reader.run(f"redis-cli -n {database} set greeting hello", prints="OK", repeat=True)


def lose_two_of_five_nodes(reader):
    terminals, lost = found_cluster(reader), {4, 5}
    write_to_every_shard(reader)
    last_replicas = {}  # node -> the shards that will depend on it
    for shard, replicas in SHARD.findall(reader.type("seshat shards")):
        if len(left := set(map(int, replicas.split(","))) - lost) == 1:
            last_replicas.setdefault(*left, []).append(shard)
    if not last_replicas:
        raise Wrong(f"the test needs a shard on the nodes {lost}")
    for node in lost:
        os.killpg(terminals[node].process.pid, signal.SIGKILL)
    # The procedure begins when these shards have no leader. Until then, `seshat leave` would start a move.
    without_leader = " ".join(sorted(sum(last_replicas.values(), []), key=int))
    reader.run("seshat status", prints=rf" down\n.* down\nShards without a leader: {without_leader}$", repeat=True)
    with ThreadPoolExecutor(len(lost)) as pool:  # each gives up after half a minute
        list(pool.map(lambda node: reader.type("seshat leave ID", {"ID": node}, exit_code=4), lost))
    for node, shards in last_replicas.items():
        terminals[node].interrupt()
        recover(reader, node, shards)
    reader.run("seshat members", prints=r"(^ +[45] .* removed .*\n){2}", repeat=True)
    write_to_every_shard(reader)


def recover(reader, node, shards):
    where = {"DIR": f"data-{node}"}
    reader.type("seshat recover --data-dir", where, exit_code=1, prints=f"shards?: {', '.join(shards)}$")
    reader.type("seshat recover --data-dir", {**where, "--shards": f"--shards {reader.page.quote('--yes')}"})
    start_node(reader, node)
    for shard in shards:
        reader.run("seshat shards", prints=rf"^ *{shard} .* 1,2,3 ", repeat=True)
