"""Extensions, with the commands of their own manuals. Debian 13 has packages of all four; Debian 12 lacks pgvector."""

import psycopg2
import pytest
from backups import done

from .basics_test import same
from .cluster import ADMIN, WITH_ADMIN, paused, require
from .copies_test import CALM

pytestmark = pytest.mark.long
APP = {**ADMIN, "dbname": "app"}
CRON = {"sql.settings": "shared_preload_libraries = pg_cron; cron.database_name = app"}
# The setup, and a query whose result is true.
EXTENSIONS = {
    "vector": ("""CREATE EXTENSION vector; CREATE TABLE items (id bigserial, embedding vector(3));
                  CREATE INDEX ON items USING hnsw (embedding vector_l2_ops); INSERT INTO items (embedding) VALUES ('[1,2,3]'), ('[4,5,6]')""",
               "SELECT id = 1 FROM items ORDER BY embedding <-> '[3,1,2]' LIMIT 1"),
    "postgis": ("""CREATE EXTENSION postgis; CREATE EXTENSION postgis_topology; SELECT topology.CreateTopology('roads', 4326);
                   CREATE TABLE places AS SELECT ST_Point(1, 2, 4326) AS place; CREATE INDEX ON places USING gist (place)""",
                "SELECT ST_X(ST_Transform(place, 3857))::int = 111319 FROM places, topology.topology WHERE place && ST_MakeEnvelope(0, 0, 3, 3, 4326)"),
    "pg_cron": ("CREATE EXTENSION pg_cron; SELECT cron.schedule('nightly', '0 3 * * *', 'VACUUM')", "SELECT jobname = 'nightly' FROM cron.job"),
    "pg_partman": ("CREATE SCHEMA partman; CREATE EXTENSION pg_partman SCHEMA partman", "SELECT count(*) = 0 FROM partman.part_config"),
}  # fmt: skip


@pytest.mark.parametrize("name", EXTENSIONS)
def test_an_extension_survives_a_failover_and_a_dump(start_cluster, name):
    (setup, query), settings = EXTENSIONS[name], {**WITH_ADMIN, **(CRON if name == "pg_cron" else {})}
    check = lambda node: same(node.sql("SET enable_seqscan = off", query, **APP), [(True,)])  # noqa: E731
    cluster = start_cluster(3, settings)
    primary, dump = cluster.await_healthy(), cluster.directory / "dump"
    cluster.replicas()[0].sql(setup, **APP)
    primary.stop()
    check(node := cluster.primary())
    done(node.run_tool("pg_dumpall", "-f", dump))
    done(node.run_tool("pg_dump", "-Fc", "-f", dump, "app"))
    for target, flags in (node, ["--clean", "--if-exists"]), (start_cluster(1, settings).primary(), []):
        done(target.run_tool("pg_restore", *flags, "-d", "app", dump))
        check(target)


def test_a_commit_of_a_background_worker_is_not_visible_without_a_majority(start_cluster):
    """also if its wait is cancelled; the next primary continues the job"""
    cluster = start_cluster(3, {**WITH_ADMIN, **CRON, **CALM})
    primary, replicas = cluster.await_healthy(), cluster.replicas()
    primary.sql("ALTER DATABASE app SET search_path = public, pg_catalog", **ADMIN)  # as its owner could, to trap pg_cron's launcher
    same(primary.superuser("RESET search_path; SHOW search_path", "app"), [("pg_catalog, pg_temp",)])
    sleeps, waits = (f"FROM pg_stat_activity WHERE wait_event = '{event}' AND query ~ '^INSERT INTO runs'" for event in ("advisory", "SyncRep"))
    client = primary.connect(**APP).cursor()
    client.execute("""CREATE EXTENSION pg_cron; CREATE TABLE runs (at timestamptz); SELECT pg_advisory_lock(1),
                      cron.schedule('* * * * *', 'INSERT INTO runs SELECT now() FROM pg_advisory_xact_lock(1)')""")
    require(lambda: primary.superuser(f"SELECT {sleeps}"), "the job runs", 90)
    with paused([node.process.pid for node in replicas]):
        client.execute("SELECT pg_advisory_unlock(1)")
        require(lambda: primary.superuser(f"SELECT {waits}"), "its commit waits")
        client.execute("TABLE runs")
        same(client.fetchall(), [])
        primary.superuser(f"SELECT pg_cancel_backend(pid) {waits}")
        [(first,)] = require(lambda: primary.superuser("TABLE public.runs", "app"), "PostgreSQL shows the row")
        with pytest.raises(psycopg2.OperationalError):
            client.execute("TABLE runs")
        primary.stop()
    require(lambda: cluster.primary().try_sql(f"SELECT FROM runs WHERE at > '{first}'", **APP), "the job runs again", 90)
