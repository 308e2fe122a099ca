"""Follows docs/sql.md."""

import glob
import os
import re
import shutil
import signal

from .pages import Skipped, edit_settings
from .reader import reading

PSQL = "psql -h 127.0.0.1"


def follow(text, folder, report):
    has_server = shutil.which("postgres") or glob.glob("/usr/lib/postgresql/*/bin/postgres")
    if not has_server or not shutil.which("psql"):
        raise Skipped("PostgreSQL is not installed")
    with reading(text, folder, report) as reader:
        try_one_node(reader)
        try_three_nodes(reader)
        use_keys_and_tables(reader)
        operate(reader)
        kill_the_primary(reader)
        reader.close_terminals()
        choose_other_ports(reader)
        require_tls(reader)
        use_the_administrator(reader)


def try_one_node(reader):
    reader.start("make run SQL=1")
    reader.type(PSQL, keys="SELECT current_database();", prints=r"^ app$", repeat=True)
    reader.close_terminals()


def try_three_nodes(reader):
    reader.start("make cluster SQL=1")
    reader.run(f"{PSQL} -c 'SELECT 1'", repeat=True)
    reader.type(f'{PSQL} -c "CREATE TABLE')
    reader.type(f"{PSQL} -p 5434", repeat=True)
    reader.type("./seshat sql status", repeat=True)


def use_keys_and_tables(reader):
    reader.run("redis-cli -c SET cache:user:7 Anne", prints="OK")
    reader.run(f"{PSQL} -v ON_ERROR_STOP=1", keys=reader.page.take("BEGIN;"), prints="^COMMIT$")
    reader.run("redis-cli -c GET cache:user:7", prints=r"\(nil\)")
    reader.type("redis-cli -c HSET", prints=r"\(integer\) 1")
    reader.run(f"{PSQL} -At", keys=reader.page.take("SELECT u.name"), prints=r"\AAnn\|apples\|3$")
    reader.run("redis-cli -c SET greeting hello", prints="OK")
    reader.type(f"{PSQL} -d keys", keys=reader.page.quote("GET greeting;"), prints="^ hello$")


def wait_for_replicas(reader):
    """Returns the id of the node that has the primary."""
    status = reader.type("./seshat sql status", repeat=True)
    return int(re.search(r"(\d) +primary", status)[1])


def operate(reader):
    reader.type("seshat sql status", prints="primary")
    reader.type("seshat backup", {"FILE": "all.backup"}, prints="and the SQL database")
    other = 3 if wait_for_replicas(reader) == 2 else 2
    reader.type("seshat transfer-leader", {"ID": other}, repeat=True)
    reader.run("./seshat sql status", prints=rf"{other} +primary", repeat=True)


def kill_the_primary(reader):
    primary = wait_for_replicas(reader)
    info = reader.run(f"redis-cli -p {6378 + primary} info server")
    os.kill(int(re.search(r"process_id:(\d+)", info)[1]), signal.SIGKILL)
    reader.run(f"{PSQL} -Atc 'SELECT name FROM users'", prints=r"\AAnn$", repeat=True)


def choose_other_ports(reader):
    reader.start("make run SQL=1 ARGS=")
    reader.run(f"{PSQL} -p 5500 -c 'SELECT 1'", repeat=True)
    reader.close_terminals()
    reader.start("make cluster SQL=1 ARGS=")
    reader.run(f"{PSQL} -p 5500 -Atc 'SELECT name FROM users'", prints=r"\AAnn$", repeat=True)
    reader.close_terminals()


def require_tls(reader):
    """One node stands for several machines. It uses the data of `make run`."""
    reader.skip("pg_dropcluster", "it would delete a database of this machine")
    reader.run("tests/clients/certificates.sh . && cp seshat.toml.example seshat.toml")
    settings = reader.page.take("[sql]")
    edit_settings(reader.folder / "seshat.toml", re.sub(r"/etc/seshat/", "", settings))
    reader.type("seshat doctor", {"FILE": "seshat.toml"})
    reader.open_terminal("seshat --config seshat.toml").wait_until_ready()
    reader.run(f"{PSQL} -Atc 'SHOW work_mem'", env={"PGSSLMODE": "verify-full", "PGSSLROOTCERT": "ca.crt"},
               prints=r"\A16MB$", repeat=True)  # fmt: skip
    reader.run(PSQL, env={"PGSSLMODE": "disable"}, exit_code=2, prints="only connections with TLS")


def use_the_administrator(reader):
    reader.close_terminals()
    reader.run("rm seshat.toml")
    reader.start("SESHAT_SQL_ADMIN_PASSWORD=")
    reader.type(f"{PSQL} -U postgres", keys="SHOW is_superuser;", env={"PGPASSWORD": "change-me"}, prints=r"^ on$", repeat=True)
    script = re.sub(r"\\password (\w+)", r"ALTER ROLE \1 PASSWORD 'mine';", reader.page.take("CREATE USER shop"))
    reader.run(f"{PSQL} -U postgres -v ON_ERROR_STOP=1", keys=script, env={"PGPASSWORD": "change-me"})
    reader.run(f"{PSQL} -U shop -Atc \"SELECT seshat.get('none') IS NULL\"", env={"PGPASSWORD": "mine"}, prints=r"\At$")
    reader.run(f"{PSQL} -U app -c 'CREATE TABLE mine ()'", env={"PGPASSWORD": "mine"})
    reader.type("seshat sql reader", {"NAME": "report", "DATABASE": "shop"}, prints='CREATE USER "report"', exit_code=1)
    reader.type("seshat sql keys", {"NAME": "shop"}, prints='REVOKE seshat_keys FROM "shop"', exit_code=1)
