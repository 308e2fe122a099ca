"""Drivers, ORMs and tools, unchanged, through every node. Each run gets a database of its own, and a password."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from ports import free_port

from .basics_test import contains, same
from .cluster import HOST, WITH_ADMIN, postgres_dir, require

PROGRAMS = Path(__file__).resolve().parent / "programs"
MODULES = PROGRAMS.parents[2] / "build/sql-clients"
DEBIAN = ["python3-psycopg", "python3-sqlalchemy", "python3-django", "libpostgresql-jdbc-java", "pgbouncer", "ruby-sidekiq"]
NPM = {"pg": "8.23.1", "knex": "3.3.0", "sequelize": "6.37.8", "typeorm": "1.1.4", "drizzle-orm": "0.45.4"}
PASSWORD = "for-tests"
pytestmark = [pytest.mark.long, pytest.mark.xdist_group("sql-clients")]


def output_of(*command, env=None):
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def program(*command):
    """It checks its own results, and prints its version."""
    return lambda env, _: output_of(*command, env=env)


def psql(env, _):
    script = ["CREATE TABLE t (id serial PRIMARY KEY, doc jsonb, tags text[])", "INSERT INTO t (doc) VALUES ('{\"a\": 1}')",
              r"\d t", r"\l", r"\copy t to stdout", "LISTEN news", "NOTIFY news, 'hello'"]  # fmt: skip
    said = output_of("psql", "-X", "-v", "ON_ERROR_STOP=1", *(f"--command={line}" for line in script), env=env)
    for part in ("t_pkey", '1\t{"a": 1}', 'with payload "hello"'):
        contains(said, part)
    return output_of("psql", "--version")


def pg_dump(env, directory):
    tools, copy, file = postgres_dir(), env["PGDATABASE"] + "_copy", directory / "dump"
    output_of(tools / "pgbench", "-i", "--foreign-keys", env=env)
    output_of("psql", "-Xc", "SELECT seshat.at_commit('SET', 'k', 'v')", "-c", f"CREATE DATABASE {copy}", env=env)
    output_of(tools / "pg_dump", "-Fc", "-f", file, env=env)
    output_of(tools / "pg_restore", "--exit-on-error", "-j", "2", "-d", copy, file, env=env)
    dumps = [[line for line in output_of(tools / "pg_dump", name, env=env).splitlines() if "restrict " not in line]
             for name in (env["PGDATABASE"], copy)]  # fmt: skip
    assert dumps[0] == dumps[1] and len(dumps[0]) > 100_000
    same([line for line in dumps[0] if "seshat" in line], [])
    return output_of(tools / "pg_dump", "--version")


def pgbouncer(env, directory):
    port, settings, users = free_port(), directory / "pgbouncer.ini", directory / "users"
    binary = shutil.which("pgbouncer", path=os.environ["PATH"] + ":/usr/sbin")
    users.write_text(f'"postgres" "{PASSWORD}"\n')
    settings.write_text(f"[databases]\n* = host={HOST} port={env['PGPORT']}\n[pgbouncer]\nlisten_addr = {HOST}\nlisten_port = {port}\n"
                        f"unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = {users}\npool_mode = transaction\n"
                        "default_pool_size = 3\nauth_user = postgres\n")  # fmt: skip
    directory.chmod(0o755)
    pooled = {**env, "PGPORT": str(port)}
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(subprocess.Popen([binary, "-q", *["-u", "nobody"] * (os.geteuid() == 0), settings]))
        stack.callback(pool.kill)
        require(lambda: subprocess.run(["psql", "-Xc", ""], env=pooled, capture_output=True, check=False).returncode == 0, "it listens")
        output_of(postgres_dir() / "pgbench", "-i", env=pooled)
        contains(output_of(postgres_dir() / "pgbench", "-c", "10", "-t", "20", env=pooled), "processed: 200/200")
    return output_of(binary, "--version").splitlines()[0]


def test_recipes(start_cluster):
    """docs/recipes/at-commit.md"""
    page = (PROGRAMS.parents[2] / "docs/recipes/at-commit.md").read_text()
    blocks = re.findall(r"^```sql\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    cluster = start_cluster(1)
    node, job = cluster.primary(), cluster.directory / "job.rb"
    node.sql(*blocks)
    same(node.redis("GETDEL", "order:7"), b'{"id":7,"state":"shipped"}')
    node.sql(blocks[2])
    same(node.redis("GET", "order:7"), b'{"id":7,"state":"shipped"}')
    env = {**os.environ, "NODE_PATH": str(MODULES / "node_modules"), "REDIS_URL": f"redis://{HOST}:{node.port}"}
    job.write_text('class ShipOrder; include Sidekiq::Worker; def perform(id); puts "ships #{id}"; Process.kill(:TERM, $$); end; end')
    contains(output_of("sidekiq", "-r", job, env=env), "ships 7")
    worker = ("new (require('bullmq').Worker)('{orders}', async job => console.log(job.name, job.data.order),"
              "{connection: {url: process.env.REDIS_URL}}).on('completed', () => process.exit())")  # fmt: skip
    contains(output_of("node", "-e", worker, env=env), "mail 7")


def test_schema_tools(start_cluster):
    """drizzle-kit and MikroORM change a database's schema, before and after it uses keys"""
    node, tools = start_cluster(1).primary(), MODULES.with_name("schema-tools")
    if not (tools / "node_modules/drizzle-kit").is_dir():
        output_of("npm", "install", "--prefix", tools, "--no-audit", "--no-fund", "--legacy-peer-deps", f"pg@{NPM['pg']}",
                  "drizzle-kit@1.0.0-rc.6", "drizzle-orm@1.0.0-rc.6", "@mikro-orm/core@6.6.17", "@mikro-orm/postgresql@6.6.17")  # fmt: skip
    (tools / "schema.ts").write_text('import {pgTable, integer} from "drizzle-orm/pg-core"; export const t = pgTable("t", {id: integer()});')
    env = {**os.environ, "PGHOST": HOST, "PGPORT": str(node.sql_port), "PGUSER": "app", "PGDATABASE": "app", "NODE_PATH": str(tools / "node_modules")}
    for flags in [], ["--schemaFilter=public"]:
        output_of(tools / "node_modules/.bin/drizzle-kit", "push", "--dialect=postgresql", f"--schema={tools}/schema.ts",
                  f"--url=postgresql://app@{HOST}:{node.sql_port}/app", *flags, env=env)  # fmt: skip
        node.sql("TABLE t")
        output_of("node", PROGRAMS / "schema.js", env=env)
        node.sql("SELECT seshat.at_commit('INCR', 'runs')")
    same(node.redis("GET", "runs"), b"2")


CLIENTS = {
    "psql": psql,
    **{name: program(sys.executable, "-B", PROGRAMS / "shop.py", name) for name in ("psycopg2", "psycopg", "sqlalchemy", "django")},
    **{name: program("node", PROGRAMS / "shop.js", name) for name in NPM},
    "jdbc": program("java", "-cp", "/usr/share/java/postgresql.jar", PROGRAMS / "Shop.java"),
    "pgbouncer": pgbouncer,
    "pg_dump": pg_dump,
}


@pytest.fixture(autouse=True, scope="module")
def packages():
    if subprocess.run(["dpkg", "-s", *DEBIAN], capture_output=True, check=False).returncode != 0:
        pytest.fail(f"install these packages, a JDK, and npm first: {' '.join(DEBIAN)}")
    if not (MODULES / "node_modules/bullmq").is_dir():
        output_of("npm", "install", "--prefix", MODULES, "--no-audit", "--no-fund", "--legacy-peer-deps", "bullmq@5.81.6",
                  *(f"{name}@{version}" for name, version in NPM.items()))  # fmt: skip


@pytest.mark.parametrize("name", CLIENTS)
def test_a_client_works_through_every_node(start_cluster, name):
    cluster = start_cluster(3, WITH_ADMIN)
    cluster.await_healthy()
    for node in cluster.nodes:
        user = f"{name.replace('-', '_').removeprefix('pg_')}{node.id}"
        cluster.primary().add_user(user, "seshat_keys", password=PASSWORD)
        env = {**os.environ, "PGHOST": HOST, "PGPORT": str(node.sql_port), "PGUSER": user, "PGDATABASE": user,
               "PGPASSWORD": PASSWORD, "NODE_PATH": str(MODULES / "node_modules")}  # fmt: skip
        version = CLIENTS[name](env, cluster.directory)
    print(NPM.get(name, version))
