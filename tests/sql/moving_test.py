"""Runs the commands of docs/moving.md#a-postgresql-database. Each must end with exit code 0."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from backups import done
from ports import free_port
from programs import from_conda

from .basics_test import same
from .cluster import HOST, SESHAT, WITH_ADMIN, postgres_dir

PAGE = (Path(__file__).resolve().parents[2] / "docs/moving.md").read_text().split("\n## A PostgreSQL database\n")[1]
*MOVE_IN, COPY_KEYS = re.findall(r"^```sh\n(.*?)^```", PAGE, re.M | re.S)
PASSWORD = "for-tests"
SHOP = f"""
CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}'; CREATE ROLE staff; CREATE ROLE web LOGIN PASSWORD '{PASSWORD}' IN ROLE staff;
CREATE DATABASE shop OWNER shop;
\\connect shop
CREATE EXTENSION pg_stat_statements; CREATE EXTENSION pgcrypto;
SET ROLE shop;
CREATE TABLE t (id serial PRIMARY KEY, who name, secret bytea DEFAULT gen_random_bytes(3));
INSERT INTO t (who) VALUES ('web'), ('other'); CREATE MATERIALIZED VIEW m AS TABLE t; SELECT lo_from_bytea(0, 'x');
ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON t TO staff USING (who = current_user); GRANT SELECT ON t TO staff;
"""


def run(*command, **options):
    return done(subprocess.run(command, capture_output=True, text=True, check=False, **options))


@pytest.fixture
def old_server(folder):
    """A plain PostgreSQL with the database of the page. Yields how to connect."""
    port, data, how = free_port(), folder / "old", {"cwd": folder, "user": "nobody" if os.geteuid() == 0 else None}
    if how["user"]:
        shutil.chown(folder, "nobody")
    run(postgres_dir() / "initdb", "--no-sync", "--auth=trust", "--username=postgres", data, **how)
    control = [postgres_dir() / "pg_ctl", "-D", data, "-l", folder / "old.log"]
    run(*control, "start", "-o", f"-F -h {HOST} -p {port} -k {folder}", **how)
    try:
        run("psql", "-X", "-v", "ON_ERROR_STOP=1", (old := f"host={HOST} port={port} user=postgres"), input=SHOP)
        yield old
    finally:
        run(*control, "stop", "-m", "immediate", **how)


def follow(script, old, node):
    sides = f"export OLD='{old}' NEW='host={HOST} port={node.sql_port} user=postgres' SESHAT_ADDR={HOST}:{node.port}"
    script = f'seshat() {{ {SESHAT} "$@"; }}\n' + re.sub("^export .*", sides, script, flags=re.M)
    run("bash", "-exo", "pipefail", "-c", script, cwd=node.disk, env={"PATH": f"{postgres_dir()}:{os.environ['PATH']}", "PGPASSWORD": PASSWORD})
    same(node.sql("SELECT who, length(secret) FROM t", user="web", dbname="shop", password=PASSWORD), [("web", 3)])
    same(node.sql("INSERT INTO t DEFAULT VALUES RETURNING id > 2", user="shop", dbname="shop", password=PASSWORD), [(True,)])


@pytest.mark.waits
@pytest.mark.nightly
def test_moving_in(start_cluster, old_server):
    follow("".join(MOVE_IN), old_server, start_cluster(1, WITH_ADMIN).primary())


@pytest.mark.long
def test_new_major_version(start_cluster, old_server):
    programs = Path(from_conda("postgresql=17", "postgres") or pytest.skip("there is no PostgreSQL 17: install micromamba")).parent
    old, new = start_cluster(1, WITH_ADMIN).primary(), start_cluster(1, {**WITH_ADMIN, "sql.postgres_dir": str(programs)}).primary()
    follow("".join(MOVE_IN), old_server, old)
    old.redis("SET", "key", "value")
    script = "".join([*MOVE_IN, COPY_KEYS]).replace("old-kv:6379", f"{HOST}:{old.port}")
    follow(script, f"host={HOST} port={old.sql_port} user=postgres", new)
    same((new.own("version")[:3], new.redis("GET", "key")), ("17.", b"value"))
