"""Follows docs/recovery.md, on clusters with shards, SQL and users."""

import glob
import os
import re
import shutil
import signal
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .pages import Skipped, Wrong
from .reader import fill, reading

SHARDS = 5
DATABASES = range(1, SHARDS + 1)  # one in each shard
# A row of `seshat shards`: the shard, and its replicas.
SHARD = re.compile(r"^ *(\d+) .* (\d,\d,\d) ", re.MULTILINE)
STARTING = threading.Lock()  # for the list of terminals
SETTINGS = """
node = {{id = {id}, data_dir = "data", client_addr = "{host}:6379", internal_addr = "{host}:7379"}}
cluster = {{{origin}, secret = "the-secret-of-all-nodes"}}
client = {{requirepass = "of-default", mode = "standalone", acl_file = "local.acl"}}
admin = {{http_addr = "{host}:9090"}}
sql = {{enabled = true, addr = "{host}:5432", archive_dir = "{archive}", admin_password = "of-shop"}}
"""


def follow(text, folder, report):
    text = re.sub(r"^## Moving and copying nodes$.*?(?=^## )", "", text, flags=re.M | re.S)  # see tests/hosts/copies_test.py
    has_server = shutil.which("postgres") or glob.glob("/usr/lib/postgresql/*/bin/postgres")
    if not has_server or not shutil.which("psql"):
        raise Skipped("PostgreSQL is not installed")
    # PostgreSQL's many files take minutes to sync and to delete on a disk.
    has_memory = os.path.isdir("/dev/shm") and shutil.disk_usage("/dev/shm").free > 4 << 30
    with tempfile.TemporaryDirectory(prefix="seshat-recovery-", dir="/dev/shm" if has_memory else folder) as name:
        (Path(name) / "seshat").symlink_to(folder / "seshat")
        with reading(text, Path(name), report) as reader, ThreadPoolExecutor() as pool:
            # That procedure waits for half a minute. The other cluster uses this time.
            shards = pool.submit(lose_shards, found_cluster(reader, network=1, size=5))
            nodes = found_cluster(reader, network=2, size=3)
            for disaster in (set_a_node_back, damage_sql, lose_a_node, lose_the_majority, undo_a_flush, delete_data, lose_all_nodes):
                disaster(nodes)
            shards.result()


class Node:
    """A machine, with an address and a folder of its own."""

    def __init__(self, reader, network, node_id):
        self.reader, self.id, self.host = reader, node_id, f"127.0.{network}.{node_id}"
        self.folder = reader.folder / self.host
        self.archive = reader.folder / f"archive-{network}"
        self.terminal = None
        self.folder.mkdir()
        (self.folder / "local.acl").touch()

    def configure(self, origin):
        (self.folder / "seshat.toml").write_text(SETTINGS.format(origin=origin, **vars(self)))

    def shell(self, root):
        return ["env", "-C", self.folder, f"PATH={root}:{os.environ['PATH']}", "bash", "-c"]

    def run(self, command, password="of-default", **expected):
        env = {"REDISCLI_AUTH": password, "PGPASSWORD": "of-shop"}
        return self.reader.run(command, on=self, env=env, **expected)

    def type(self, start, **options):
        """Runs a command of the page. Options in capitals replace its placeholders."""
        command = self.reader.page.take(start)
        usual = {"FILE": "seshat.toml", "DIR": "data", "HOST": self.host, "ID": self.id, "BACKUP": "../all.backup"}
        where = {name: value for name, value in usual.items() if name in command}
        where.update({name: options.pop(name) for name in list(options) if name.isupper()})
        output = self.run(fill(command, where), **options)
        self.reader.report.passes()
        return output

    def redis(self, words, prints="^OK$", **expected):
        return self.run(f"redis-cli -h {self.host} {words}", prints=prints, **expected)

    def sql(self, query, **expected):
        return self.run(f'psql -h {self.host} -U shop -Atc "{query}"', **expected)

    def start(self):
        command = fill(self.reader.page.take("seshat --config"), {"FILE": "seshat.toml"})
        with STARTING:
            self.terminal = self.reader.open_terminal(f"cd {self.host}; exec {command}")

    def join(self, member):
        self.configure(f'{self.reader.page.quote("join_addr")} = "{member.host}:7379"')
        self.start()

    def kill(self):
        self.terminal.process.kill()
        self.terminal.process.wait()

    def destroy(self):
        self.kill()
        self.run("rm -rf data", repeat=True)  # PostgreSQL may still write


def found_cluster(reader, network, size):
    nodes = [Node(reader, network, node_id) for node_id in range(1, size + 1)]
    members = ", ".join(f'{{id = {node.id}, addr = "{node.host}:7379"}}' for node in nodes)
    for node in nodes:
        node.configure(f"shards = {SHARDS}, initial_members = [{members}]")
        node.start()
    first = nodes[0]
    wait_for(nodes)
    first.redis("ACL SETUSER shop on '>of-shop' '~cart*' +@all '(~price +get)'", repeat=True)
    for database in DATABASES:
        first.redis(f"-n {database} SET cart apples", repeat=True)
    first.run(f"psql -h {first.host} -U postgres -c SELECT", repeat=True)
    first.run(f"""psql -h {first.host} -U postgres -c "CREATE USER shop PASSWORD 'of-shop'" -c 'CREATE DATABASE shop OWNER shop'""")
    first.sql("CREATE TABLE orders AS SELECT 'pears' AS item")
    verify(nodes)
    return nodes


def wait_for(nodes):
    first, count = nodes[0], len(nodes)
    first.type("seshat status --config", prints=rf"\A.*\n( +\d .* active\n){{{count}}}cluster version: .*\n(last backup.*\n)?\Z", repeat=True)
    replicas = ",".join([r"\d"] * min(count, 3))
    first.type("seshat shards", prints=rf"(^ +\d+ +\S+ +\S+ +\d +\d +{replicas} .*\n){{{SHARDS}}}", repeat=True)
    first.type("seshat sql status", prints=rf"(^ +\d +(primary|replica) .*\n){{{count}}}", repeat=True)


def verify(nodes, item="pears"):
    """Both kinds of users have their passwords, find their data, and can write."""
    wait_for(nodes)
    node, as_shop = nodes[-1], {"password": "of-shop", "repeat": True}
    node.type("psql -h HOST -U postgres", prints="^ shop ", repeat=True)
    node.type("redis-cli -h HOST ACL USERS", prints='"shop"', repeat=True)
    for database in DATABASES:
        node.redis(f"--user shop -n {database} GET cart", r'\A"apples"$', **as_shop)
        node.redis(f"--user shop -n {database} INCR carts", "integer", **as_shop)
    node.redis("--user shop GET price", "nil", **as_shop)
    node.redis("--user shop SET price 0", "NOPERM", **as_shop)
    node.sql("UPDATE orders SET item = item RETURNING item", prints=rf"\A{item}\nUPDATE 1$", repeat=True)


# ---- Three nodes, each with all shards ------------------------------------------------------------------


def set_a_node_back(nodes):
    node = nodes[2]
    node.terminal.interrupt()
    node.run("cp -a data old")
    node.start()
    verify(nodes)
    node.destroy()
    node.run("mv old data")
    for database in DATABASES:  # the others have leaders
        nodes[0].redis(f"-n {database} INCR carts", "integer", repeat=True)
    nodes[0].sql("UPDATE orders SET item = item", repeat=True)
    node.start()
    node.run(f"curl --fail --noproxy '*' http://{node.host}:9090/ready", repeat=True)
    verify(nodes)


def damage_sql(nodes):
    node = nodes[1]
    node.type("seshat transfer-leader", ID=1, repeat=True)
    node.type("seshat sql status", prints=r"1 +primary .*\n +2 +replica", repeat=True)
    old_file = node.run("mktemp -p data/sql/data").strip()
    node.type("seshat sql clone")
    node.run(f"test ! -e {old_file}", repeat=True)
    verify(nodes)


def lose_a_node(nodes):
    nodes[2].destroy()
    nodes[0].type("seshat leave", ID=3, repeat=True)
    nodes[2].join(nodes[0])
    verify(nodes)


def lose_the_majority(nodes):
    survivor, lost = nodes[1], nodes[::2]
    for node in lost:
        node.destroy()
    survivor.terminal.interrupt()
    survivor.type("seshat doctor --config", exit_code=1, prints="majority")
    survivor.type("seshat recover --config FILE", exit_code=1, prints=r"^last write .*term \d+, entry \d+")
    survivor.type("cp -a")
    survivor.type("seshat recover --config FILE --yes", prints="^Done: node 2 is the only member")
    survivor.start()
    verify([survivor])
    for node in lost:
        node.join(survivor)
    verify(nodes)


def undo_a_flush(nodes):
    node, reader = nodes[1], nodes[1].reader
    spare, folder = Node(reader, network=4, node_id=1), reader.folder / "backups"
    on_spare = {"127.0.0.1": spare.host}
    archiver = reader.open_terminal(f"cd {node.host}; exec {reader.page.take('seshat backup --feed')} 16mb --every 1h {folder} --config seshat.toml")
    node.run(f"seshat archive {folder}", prints="^  from .* to ", repeat=True)
    node.redis("-n 2 SET note archived", repeat=True)
    node.redis("-n 2 FLUSHDB", repeat=True)
    node.redis("-n 1 SET note later", repeat=True)
    change = node.type("seshat archive FOLDER", FOLDER=folder, prints=" FLUSHDB$", repeat=True).split()[0]
    spare.type("seshat restore FOLDER", FOLDER=folder, CHANGE=change, repeat=True)
    archiver.interrupt()
    start = fill(reader.page.take("seshat --applications"), {"DIR": "data", **on_spare})
    (copy := reader.open_terminal(f"cd {spare.host}; exec {start}")).wait_until_ready()
    only_one_database = {":6390": ":" + reader.page.quote("6390/2")}
    node.run(fill(reader.page.take("seshat import"), {"HOST": node.host, "FILE": "seshat.toml", **on_spare, **only_one_database}))
    copy.interrupt()
    node.redis("-n 2 GET note", '"archived"')
    node.redis("-n 1 GET note", '"later"')
    verify(nodes)


def delete_data(nodes):
    node = nodes[1]
    node.type("seshat backup BACKUP", repeat=True)
    node.redis("FLUSHALL", repeat=True)
    node.type("seshat restore BACKUP --into")
    verify(nodes)
    node.sql("UPDATE orders SET item = 'plums'")
    before = node.sql("SELECT now()").strip()
    node.sql("DROP TABLE orders")
    node.type("seshat archive ARCHIVE", ARCHIVE=node.archive, prints="^  from .* to ")
    spare = Node(node.reader, network=3, node_id=1)
    spare.configure("bootstrap = true")
    spare.type("seshat restore BACKUP --data-dir DIR --id ID --archive", ARCHIVE=node.archive, TIME=before, repeat=True)
    spare.start()
    spare.sql("SELECT item FROM orders", prints=r"\Aplums$", repeat=True)
    copy = spare.reader.page.take("pg_dump").replace("127.0.0.1", spare.host)
    spare.run(fill(copy, {"USER": "shop", "TABLE": "orders", "DB": "shop", "HOST": node.host}))
    spare.kill()
    verify(nodes, "plums")


def lose_all_nodes(nodes):
    for node in nodes:
        node.destroy()
    node = nodes[1]
    node.type("seshat backup verify")
    node.type("seshat restore BACKUP --data-dir DIR --id ID", prints="and the SQL database")
    node.start()
    node.terminal.wait_until_ready()
    lock_everyone_out(node)
    verify([node])


def lock_everyone_out(node):
    node.redis("ACL SETUSER default off -@all")
    node.redis("PING", "WRONGPASS")
    (node.folder / "local.acl").write_text(node.reader.page.quote("user rescue on >PASSWORD ~* &* +@all"))
    node.terminal.interrupt()
    node.start()
    node.type("redis-cli -h HOST --user rescue", password="PASSWORD", prints=r"\AOK$", repeat=True)
    (node.folder / "local.acl").write_text("")
    node.terminal.process.send_signal(signal.SIGHUP)
    node.redis("--user rescue PING", "WRONGPASS", password="PASSWORD", repeat=True)


# ---- Five nodes, with three replicas of each shard ------------------------------------------------------


def lose_shards(nodes):
    last_replicas = lose_two_nodes(nodes)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: nodes[0].type("seshat leave", ID=node.id, exit_code=4), nodes[3:]))
    recover_shards(nodes[:3], last_replicas)


def lose_two_nodes(nodes):
    """Returns the nodes that have the last replica of some shards, each with these shards."""
    last_replicas = {}
    for shard, replicas in SHARD.findall(nodes[0].type("seshat shards")):
        if len(left := [node for node in nodes[:3] if str(node.id) in replicas]) == 1:
            last_replicas.setdefault(*left, []).append(shard)
    if not last_replicas:
        raise Wrong("the test needs a shard on the nodes 4 and 5")
    for node in nodes[3:]:
        node.kill()
    # The procedure begins when these shards have no leader. Until then, `seshat leave` would start a move.
    shards = " ".join(sorted(sum(last_replicas.values(), []), key=int))
    nodes[0].type("seshat status --config", prints=rf" down\n.* down\nShards without a leader: {shards}$", repeat=True)
    return last_replicas


def recover_shards(nodes, last_replicas):
    for node, shards in last_replicas.items():
        node.terminal.interrupt()
        node.type("seshat recover --config FILE --shards", exit_code=1, prints=f"shards?: {', '.join(shards)}$")
        node.type("cp -a")
        node.type("seshat recover --config FILE --shards --yes")
        node.start()
        for shard in shards:
            node.type("seshat shards", prints=rf"^ *{shard} .* 1,2,3 ", repeat=True)
    nodes[0].run("seshat members --config seshat.toml", prints=r"(^ +[45] .* removed .*\n){2}", repeat=True)
    verify(nodes)
    for node in nodes:
        node.kill()
