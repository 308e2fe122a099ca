"""Copies of nodes with SQL, with and without `seshat fork`."""

import re
import signal
import subprocess

import pytest
from backups import done, seshat

from .basics_test import same
from .cluster import ADMIN, WITH_ADMIN, require
from .copies_test import restart
from .restores_test import ROWS, await_archive, restored, with_archive


@pytest.mark.long
def test_fork(start_cluster):
    """a fork has the tables, and changes no file of the original's archive and backups, although it uses the same folders"""
    original = start_cluster(3, starts=False)
    archive, backups = with_archive(original), original.directory / "backups"
    rotate = ["backup", "--every", "1h", "--keep", 1, "--once", backups, "--archive", archive]
    done(original.primary().seshat(*rotate))
    [backup] = backups.iterdir()
    original.primary().sql("INSERT INTO t VALUES (2)")
    await_archive(original.primary(), archive)
    fork = start_cluster(3, {"sql.archive_dir": str(archive)}, starts=False)
    for node, copy in zip(original.nodes, fork.nodes):
        node.stop(signal.SIGTERM)
        subprocess.run(["cp", "-a", node.data, copy.data], check=True)
    files = {path: path.stat().st_mtime_ns for path in [backup, *archive.rglob("*")]}
    for copy in fork.nodes:
        done(seshat("fork", "--config", copy.config, "--yes"))
        copy.start()
    fork.await_healthy().sql("INSERT INTO t VALUES (3)")
    assert fork.await_equal(ROWS) == [([1, 2, 3],)]
    done(fork.primary().seshat(*rotate))
    fork.primary().sql("INSERT INTO t VALUES (4)")
    await_archive(fork.primary(), archive)
    assert {path: path.stat().st_mtime_ns for path in files} == files
    [backup_of_fork] = set(backups.iterdir()) - {backup}
    assert [restored(each, archive, "latest") for each in (backup, backup_of_fork)] == [[1, 2], [1, 2, 3, 4]]


@pytest.mark.waits
@pytest.mark.nightly
def test_a_copy_does_not_disturb_the_archive_of_its_original(start_cluster):
    """a copy of a single node is refused at its start, or else by the archive; the original keeps archiving, and keeps its backups"""
    original = start_cluster(1, starts=False)
    archive, backups, [node] = with_archive(original), original.directory / "backups", original.nodes
    rotate = ["backup", "--every", "1s", "--keep", 1, "--once", backups, "--archive", archive]
    staging = start_cluster(1, {"sql.archive_dir": str(archive)}, starts=False)
    [copy] = staging.nodes
    node.stop(signal.SIGTERM)
    subprocess.run(["cp", "-a", node.data, copy.data], check=True)
    assert copy.start().process.wait(30) == 1 and copy.count("is a copy of")
    node.start()
    done(original.primary().seshat(*rotate))
    [backup] = backups.iterdir()
    await_archive(node, archive)
    done(seshat("relocate", "--config", copy.config, "--yes"))  # wrong, but no node can know that
    copy.start()
    staging.primary().sql(*["INSERT INTO t VALUES (2)"] * 300)
    require(lambda: "WAL that this node lacks" in copy.own("problem"), "the copy says why it archives nothing")
    assert "no WAL is deleted" in copy.seshat(*rotate).stderr and len(list(backups.iterdir())) == 2
    node.sql("INSERT INTO t VALUES (3)")
    await_archive(node, archive)
    done(seshat("archive", archive))
    assert not node.own("problem") and restored(backup, archive, "latest") == [1, 3]


@pytest.mark.long
@pytest.mark.parametrize("how", ["restore", "fork", "recover"])
def test_a_copy_leaves_the_outside_alone(start_cluster, how):
    """a copy opens with many subscriptions and a prepared transaction, and runs no subscription or job until the administrator says so"""
    settings = {**WITH_ADMIN, "sql.settings": "shared_preload_libraries = pg_cron; max_logical_replication_workers = 2; max_prepared_transactions = 2"}
    settings["sql.settings"] += "; cron.database_name = app"
    original, staging = start_cluster(3 if how == "recover" else 1, settings), start_cluster(1, settings, starts=False)
    app = {**ADMIN, "dbname": "app"}
    node, [copy], backup = original.await_healthy(), staging.nodes, original.directory / "backup"
    node.sql("CREATE EXTENSION pg_cron", "SELECT cron.schedule('* * * * *', 'SELECT'), cron.schedule('* * * * *', 'SELECT')",
             "UPDATE cron.job SET active = jobid = 2", "SELECT pg_replication_origin_create('o' || n) FROM generate_series(1, 20) n",
             "SELECT pg_replication_origin_advance('o' || n, '0/1') FROM generate_series(1, 20) n",
             "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port=1' PUBLICATION p WITH (connect = false)", "ALTER SUBSCRIPTION s ENABLE",
             *(f"CREATE SUBSCRIPTION s{n} CONNECTION 'host=127.0.0.1 port=1' PUBLICATION p WITH (connect = false)" for n in range(11)),
             *(f"ALTER SUBSCRIPTION s{n} ENABLE" for n in range(11)),
             "DELETE FROM pg_shdepend WHERE classid = 'pg_extension'::regclass",  # as if release 1.2 had installed it
             "BEGIN", "CREATE TABLE t ()", "PREPARE TRANSACTION 'open'", **app)  # fmt: skip
    node.sql("CREATE DATABASE old OWNER seshat_local", "BEGIN", "ALTER DATABASE old RENAME TO older", "PREPARE TRANSACTION 'rename'", **app)
    require(lambda: "apply worker" in node.postgres_log(), "the subscription runs")
    done(node.seshat("backup", backup))
    for each in original.nodes:
        each.stop()
    if how == "restore":
        done(seshat("restore", backup, "--data-dir", copy.data))
        copy.settings["sql.settings"] = ""  # as with the command that restore prints
        staging.write_configs()
        copy.start()
        staging.primary()
        copy.stop(signal.SIGTERM)
        copy.settings.update(settings)
        staging.write_configs()
    else:
        if how == "fork":
            subprocess.run(["cp", "-a", node.data, copy.data], check=True)
        else:
            copy, staging = node, original
        (copy.data / "sql/postgresql.log").unlink()
        done(seshat(how, "--config", copy.config, "--yes"))
    copy.start()
    state = "SELECT (SELECT DISTINCT subenabled FROM pg_subscription), ARRAY(SELECT active FROM cron.job ORDER BY jobid), current_setting('max_logical_replication_workers')"
    same((staging.primary().sql(state, **app), "apply worker" in copy.postgres_log()), ([(False, [False, False], "2")], False))
    copy.sql(*re.findall(r'undo="(.*?)"', copy.log.read_text()), "COMMIT PREPARED 'open'", **app)
    require(lambda: "apply worker" in copy.postgres_log(), "the subscription runs again")
    restart(copy)
    same(staging.primary().sql(state, **app), [(True, [False, True], "2")])


@pytest.mark.long
def test_a_copy_disables_the_jobs_of_a_closed_database(start_cluster):
    settings = {**WITH_ADMIN, "sql.settings": "shared_preload_libraries = pg_cron; cron.database_name = jobs"}
    original, staging = start_cluster(1, settings), start_cluster(1, settings, starts=False)
    node, [copy], backup = original.await_healthy(), staging.nodes, original.directory / "backup"
    node.sql("CREATE DATABASE jobs", **ADMIN)
    node.sql("CREATE EXTENSION pg_cron", "SELECT cron.schedule('0 0 1 1 *', 'SELECT')", **{**ADMIN, "dbname": "jobs"})
    node.sql("ALTER DATABASE jobs ALLOW_CONNECTIONS false", **ADMIN)
    done(node.seshat("backup", backup))
    done(seshat("restore", backup, "--data-dir", copy.data))
    copy.start()
    staging.primary().sql("ALTER DATABASE jobs ALLOW_CONNECTIONS true", **ADMIN)
    same(copy.sql("SELECT active FROM cron.job", **{**ADMIN, "dbname": "jobs"}), [(False,)])
