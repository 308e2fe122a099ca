"""Follows docs/shards.md."""

from .pages import edit_settings
from .reader import reading

NODES = range(1, 6)


def follow(text, folder, report):
    with reading(text, folder, report) as reader:
        try_it(reader)
        change_the_number_of_shards(reader)
        found_cluster(reader)
        remove_a_node(reader)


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
    reader.run("seshat trace SET greeting hello", prints="OK")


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
    """Starts five founders with the setting of the page."""
    members = ", ".join(f'{{id = {node}, addr = "127.0.0.1:{7378 + node}"}}' for node in NODES)
    reader.run("cp seshat.toml.example seshat.toml")
    edit_settings(reader.folder / "seshat.toml", f"{reader.page.take('[cluster]')}\ninitial_members = [{members}]")
    for node in NODES:
        reader.open_terminal(f"seshat --config seshat.toml --id {node} --data-dir data-{node} {addresses(node)}")
    reader.run("seshat status", prints=r"(^ +\d .* active\n){5}", repeat=True)


def write_to_every_shard(reader):
    for database in range(1, 13):
        reader.run(f"redis-cli -n {database} set greeting hello", prints="OK", repeat=True)


def remove_a_node(reader):
    write_to_every_shard(reader)
    reader.type("seshat leave", {"leave": "leave 5"}, repeat=True)
    reader.run("seshat shards", prints=r"(^.* [1-4],[1-4],[1-4] .*\n){12}", repeat=True)
    write_to_every_shard(reader)
