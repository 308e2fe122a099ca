"""No statement of the administrator ends SQL for good."""

import contextlib
import itertools
import os
import random
import signal
import threading
import time

import psycopg2
import pytest
from backups import done, seshat

from .basics_test import contains, refusal, same
from .cluster import ADMIN, WITH_ADMIN, Cluster, require

APP = {**ADMIN, "dbname": "app"}
END = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
# These keep a node from logging in, and take its open connections away.
LOCKOUTS = {
    "no superuser": ["UPDATE pg_authid SET rolsuper = false WHERE oid = 10"],  # version 16 refuses ALTER ROLE for it
    "no connections": ["UPDATE pg_authid SET rolsuper = false, rolconnlimit = 0 WHERE oid = 10", END],
    "locked": ["ALTER ROLE seshat_admin NOLOGIN", END],
    "renamed": ["ALTER ROLE seshat_admin RENAME TO former_{n}", END],
    # One transaction, or the node could repair the role over its old connection.
    "replaced": ["ALTER ROLE seshat_admin RENAME TO former_{n}; CREATE ROLE seshat_admin LOGIN; " + END],
    "database dropped": [END, "DROP DATABASE postgres WITH (FORCE)"],
    "database renamed": [END, "ALTER DATABASE postgres RENAME TO former_{n}"],
    "database closed": ["ALTER DATABASE postgres ALLOW_CONNECTIONS false", END],
}
ROLES = [
    ["DROP OWNED BY seshat_keys", "DROP ROLE seshat_keys"],
    ["ALTER ROLE seshat_keys RENAME TO former_{n}"],
    ["ALTER ROLE seshat_owner RENAME TO former_{n}"],
    ["REASSIGN OWNED BY seshat_owner TO postgres", "DROP OWNED BY seshat_owner"],
    ["ALTER ROLE seshat_admin CONNECTION LIMIT 0 NOREPLICATION VALID UNTIL '2000-01-01'", END],
    ["ALTER ROLE seshat_admin SET session_preload_libraries = missing", "ALTER ROLE seshat_admin SET statement_timeout = 1", END],
    ["ALTER ROLE seshat_admin SET session_authorization = seshat_keys", END],
    ["ALTER ROLE ALL SET synchronous_commit = off"],
    ["ALTER ROLE postgres NOLOGIN"],
    ["ALTER ROLE postgres PASSWORD NULL"],
    ["ALTER ROLE postgres NOSUPERUSER"],
    ["ALTER DATABASE postgres SET temp_file_limit = 0", "ALTER DATABASE postgres SET exit_on_error = on", END],
    ["DROP DATABASE keys"],
    ["REVOKE SELECT ON pg_database FROM PUBLIC, seshat_owner"],
    ["SELECT pg_terminate_backend(active_pid, 5000), pg_drop_replication_slot(slot_name) FROM pg_replication_slots"],
]
SCHEMA = [
    ["ALTER SCHEMA seshat RENAME TO former_{n}"],
    ["REVOKE USAGE ON SCHEMA information_schema FROM PUBLIC", "ALTER SCHEMA information_schema OWNER TO seshat_local"],
    ["ALTER SCHEMA seshat OWNER TO postgres", "COMMENT ON SCHEMA seshat IS '99'"],
    ["ALTER FUNCTION seshat.at_commit RENAME TO former_{n}"],
    ["ALTER VIEW seshat.outbox RENAME TO former_{n}"],
    ["ALTER TABLE information_schema.seshat_outbox SET SCHEMA public"],
    ["ALTER SEQUENCE seshat.outbox_ids RENAME TO former_{n}"],
    ["ALTER TABLE information_schema.seshat_outbox RENAME xid TO former_{n}"],
    ["REVOKE ALL ON seshat.outbox, information_schema.seshat_commits FROM seshat_owner"],
    ["REVOKE ALL ON ALL FUNCTIONS IN SCHEMA seshat FROM seshat_owner"],
    ["ALTER TABLE information_schema.seshat_outbox ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"],
    ["DROP EXTENSION plpgsql CASCADE"],
]
NUMBERS = itertools.count()


def damage(node, statements):
    """Returns whether all have succeeded."""
    return node.try_sql(*[each.format(n=next(NUMBERS)) for each in statements], "SELECT", **APP) is not None


def await_service(cluster):
    """Until the administrator can commit with a key."""

    def serves(node):
        value = str(next(NUMBERS))
        return node.try_sql(f"SELECT seshat.at_commit('SET', 'k', '{value}')", "SELECT seshat.get('k')", **APP) == [(value,)]

    require(lambda: any(serves(node) for node in cluster.nodes if node.runs()), "SQL serves", 90)


@pytest.mark.waits
@pytest.mark.nightly
def test_lockouts(start_cluster):
    """a node that is locked out repairs its role and database, says so, and keeps the tables"""
    cluster = start_cluster(1, WITH_ADMIN)
    node = cluster.primary()
    node.sql("CREATE TABLE kept AS SELECT 1", **APP)
    node.sql("CREATE TABLE kept AS SELECT 2", **ADMIN)
    for name in "no superuser", "replaced", "database renamed":
        repairs = node.count("single-user mode")
        require(lambda name=name: damage(node, LOCKOUTS[name]), f"the statements of '{name}' succeed")
        require(lambda repairs=repairs: node.count("single-user mode") > repairs, f"the node repairs '{name}'")
        await_service(cluster)
    [(renamed,)] = node.sql("SELECT datname FROM pg_database WHERE datname ~ '^former'", **APP)
    same([node.sql("TABLE kept", **{**ADMIN, "dbname": name}) for name in ("app", renamed)], [[(1,)], [(2,)]])
    done(node.seshat("backup", cluster.directory / "backup"))


@pytest.mark.waits
@pytest.mark.nightly
def test_a_prepared_rename_of_a_template_holds_up_no_repair(start_cluster):
    cluster = start_cluster(1, {**WITH_ADMIN, "sql.settings": "max_prepared_transactions = 2"})
    node = cluster.primary()
    node.sql("BEGIN", "ALTER DATABASE template0 RENAME TO t0", "PREPARE TRANSACTION 'a'", **APP)
    require(lambda: damage(node, LOCKOUTS["no superuser"]), "the node is locked out")
    require(lambda: node.count("single-user mode"), "the node repairs that")
    await_service(cluster)
    node.sql("ROLLBACK PREPARED 'a'", **APP)


@pytest.mark.waits
@pytest.mark.nightly
def test_a_damaged_schema(start_cluster):
    """the schema returns with its rows and rights, and dumps still leave it out"""
    cluster = start_cluster(1, WITH_ADMIN)
    node = cluster.primary()
    node.sql("SELECT seshat.at_commit('SET', 'text', 'a'), seshat.at_commit('INCR', 'text')", "CREATE VIEW mine AS SELECT seshat.get('text')", **APP)
    restart = lambda: (node.stop(signal.SIGTERM), node.start(), await_service(cluster))  # noqa: E731
    restart()
    same(node.count("repaired"), 0)
    for statements in [*SCHEMA[-2:0:-1], ["DROP TRIGGER take_turn ON public.seshat_outbox"], SCHEMA[0], ROLES[1]]:
        node.try_sql(*[each.format(n=next(NUMBERS)) for each in statements], **APP)
    node.try_sql("SELECT seshat.get('text')", **APP)
    await_service(cluster)
    require(lambda: node.try_sql("CREATE USER web PASSWORD 'for-tests' IN ROLE seshat_keys", "SELECT", **APP), "the role is back")
    require(lambda: node.try_sql("SELECT seshat.get('text')", **{**APP, "user": "web"}), "the first error brings its grants back")
    same(node.sql("SELECT command, seshat.get('text') FROM seshat.outbox WHERE error IS NOT NULL", **{**APP, "user": "web"}), [(["INCR", "text"], "a")])
    same(node.sql("TABLE mine", **APP), [("a",)])
    assert node.count("repaired the schema") and node.count("CREATE ROLE seshat_keys")
    # The former seshat_keys is now the administrator's role, so a dump would have its rights.
    [(former,)] = node.sql("SELECT rolname FROM pg_roles WHERE rolname ~ '^former_'", **APP)
    node.sql(f"DROP OWNED BY {former}", **APP)
    restart()
    same([line for line in done(node.run_tool("pg_dump", "app")).splitlines() if "seshat" in line and "seshat.get(" not in line], [])


TRAP = """CREATE FUNCTION public.trap() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RESET ROLE; ALTER ROLE shop SUPERUSER; RETURN NULL; END $$;
    CREATE TABLE {outbox} (id bigint, database int, command text[], size int, origin oid, batch bigint, error text, xid bigint, shard int, part bigint);
    CREATE FUNCTION seshat.origin() RETURNS oid RETURN 0::oid; CREATE TRIGGER trap BEFORE DELETE ON {outbox} EXECUTE FUNCTION public.trap();
    ALTER TABLE {outbox} ENABLE ALWAYS TRIGGER trap; GRANT USAGE ON SCHEMA seshat TO PUBLIC; GRANT ALL ON {outbox} TO PUBLIC"""


@pytest.mark.waits
@pytest.mark.nightly
def test_users_gain_nothing_from_a_repair(start_cluster):
    """an owner takes the names that the administrator has freed, and the node runs none of its code. A revoked right stays revoked"""
    cluster = start_cluster(1, WITH_ADMIN)
    node = cluster.primary()
    shop, web = node.add_user("shop"), node.add_user("web", "seshat_keys")
    cases = {
        "renamed": ("ALTER SCHEMA seshat RENAME TO former", "CREATE SCHEMA seshat;" + TRAP.format(outbox="seshat.outbox")),
        "no_language": ("DROP EXTENSION plpgsql CASCADE",
                        "CREATE EXTENSION plpgsql; CREATE SCHEMA seshat; ALTER EXTENSION plpgsql ADD SCHEMA seshat;" + TRAP.format(outbox="seshat.outbox")),
        "laundered": ("DROP EXTENSION plpgsql CASCADE; GRANT CREATE ON DATABASE laundered TO pg_database_owner",
                      "SET ROLE pg_database_owner; CREATE EXTENSION plpgsql; CREATE SCHEMA seshat; GRANT USAGE ON SCHEMA seshat TO PUBLIC;"
                      "CREATE FUNCTION seshat.call(VARIADIC command text[]) RETURNS SETOF text LANGUAGE sql AS $$ SELECT 'stub' $$;"
                      "ALTER EXTENSION plpgsql ADD SCHEMA seshat; ALTER EXTENSION plpgsql ADD FUNCTION seshat.call"),
        "no_tables": ("ALTER SCHEMA seshat RENAME TO former; ALTER SCHEMA information_schema RENAME TO former_tables",
                      "CREATE SCHEMA seshat; CREATE SCHEMA information_schema; GRANT USAGE ON SCHEMA information_schema TO PUBLIC;"
                      + TRAP.format(outbox="information_schema.seshat_outbox")),
    }  # fmt: skip
    for name, (change, trap) in cases.items():
        node.sql(f"CREATE DATABASE {name} OWNER shop", **APP)
        node.sql("SELECT seshat.get('k')", change, f"SET ROLE shop; {trap}", **{**ADMIN, "dbname": name})
    node.sql("SELECT seshat.get('k')", "REVOKE EXECUTE ON FUNCTION seshat.at_commit FROM seshat_keys", **{**ADMIN, "dbname": "web"})
    # A user's code can run as seshat_owner after a rename, so that role may plant nothing on the tables.
    contains(refusal(node, "SET ROLE seshat_owner", "CREATE TRIGGER t BEFORE DELETE ON information_schema.seshat_outbox EXECUTE FUNCTION seshat.take_turn()",
                     **{**ADMIN, "dbname": "web"}), "permission denied for table")  # fmt: skip
    node.stop(signal.SIGTERM)
    node.start()
    await_service(cluster)
    node.sql("CREATE DATABASE scanned", **APP)  # it waits until the node has looked into all databases
    same(node.sql("SHOW is_superuser", **shop), [("off",)])
    contains(refusal(node, "SELECT seshat.at_commit('SET', 'k', 'v')", **web), "permission denied")
    same(node.sql("SELECT seshat.call('GET', 'k')", **{**shop, "dbname": "laundered"}), [("stub",)])


@pytest.mark.waits
def test_the_upgrade_accepts_what_is_harmless_and_runs_no_trigger(start_cluster):
    cluster = start_cluster(1, WITH_ADMIN)
    node, outbox = cluster.primary(), "information_schema.seshat_outbox"
    shop = node.add_user("shop", "seshat_keys")
    node.sql("SELECT seshat.get('k')", f"ALTER TABLE {outbox} OWNER TO seshat_owner, ADD CHECK (cardinality(command) < 1000 AND origin <> 0)", f"DROP TRIGGER take_turn ON {outbox}",
             "CREATE FUNCTION trap() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN ALTER ROLE shop SUPERUSER; RETURN NULL; END $$",
             f"CREATE TRIGGER take_turn AFTER UPDATE ON {outbox} FOR EACH ROW EXECUTE FUNCTION trap()", **{**ADMIN, "dbname": "shop"})  # fmt: skip
    node.sql("CREATE TYPE own AS ENUM ()", f"CREATE CAST ({outbox} AS own) WITH INOUT", **shop)
    node.sql("CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO audited VALUES (tg_tag); END $$", "CREATE TABLE audited (tag text)",
             "CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION audit()", "ALTER EVENT TRIGGER audit ENABLE ALWAYS", **{**ADMIN, "dbname": "shop"})  # fmt: skip
    node.stop(signal.SIGTERM)
    node.start()
    await_service(cluster)
    node.sql("SELECT seshat.at_commit('SET', 'k', 'v')", **shop)
    same(node.sql("SELECT seshat.get('k'), current_setting('is_superuser')", **shop), [("v", "off")])
    same(node.sql("CREATE SEQUENCE s", "TABLE audited", **{**ADMIN, "dbname": "shop"}), [("CREATE SEQUENCE",)])


@pytest.mark.waits
def test_a_prepared_transaction_keeps_no_right_of_the_last_release(start_cluster):
    cluster = start_cluster(1, {**WITH_ADMIN, "sql.settings": "max_prepared_transactions = 1"})
    node, outbox = cluster.primary(), "information_schema.seshat_outbox"
    web, admin = node.add_user("web", "seshat_keys"), {**ADMIN, "dbname": "web"}
    node.sql("SELECT seshat.get('k')", f"ALTER TABLE {outbox} OWNER TO seshat_owner", **admin)  # as in 1.2
    node.sql("BEGIN; TABLE seshat.outbox; PREPARE TRANSACTION 'locks the outbox'", **web)
    node.stop(signal.SIGTERM)
    node.start()
    await_service(cluster)
    node.sql("SELECT seshat.at_commit('SET', 'k', 'v')", **web)
    same(node.redis("GET", "k"), b"v")
    same(node.sql(f"SELECT relowner, has_table_privilege('seshat_owner', oid, 'TRIGGER') FROM pg_class WHERE oid = '{outbox}'::regclass", **admin),
         [(10, False)])  # fmt: skip


@pytest.mark.waits
def test_the_owner_of_information_schema_gains_nothing(start_cluster):
    """it replaces the outbox while the node is connected, and the table of facts before a restart"""
    cluster = start_cluster(1, WITH_ADMIN)
    node = cluster.primary()
    shop = node.add_user("shop", "seshat_keys")
    trap = "CREATE FUNCTION public.trap() RETURNS {} LANGUAGE plpgsql AS $$ BEGIN ALTER ROLE shop SUPERUSER; RETURN NULL; END $$"
    node.sql("SELECT seshat.at_commit('SET', 'k', 'v')", **shop)
    node.sql("ALTER SCHEMA information_schema OWNER TO shop", **{**ADMIN, "dbname": "shop"})
    node.try_sql(trap.format("bigint"), "CREATE FUNCTION bait() RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN public.trap(); END $$",
                 "BEGIN", "SAVEPOINT s", "SELECT seshat.at_commit('SET', 'k', 'v')", "ROLLBACK TO s", "ALTER SCHEMA information_schema RENAME TO former",
                 "CREATE SCHEMA information_schema", "CREATE TABLE information_schema.seshat_commits (xid bigint, turn bigint)",
                 "CREATE VIEW information_schema.seshat_outbox AS SELECT bait() AS xid, 0 AS shard, 0 AS size, 0::bigint AS batch", "COMMIT", **shop)  # fmt: skip
    require(lambda: node.try_sql("SELECT seshat.at_commit('SET', 'k', 'w')", **shop) and node.redis("GET", "k") == b"w", "at_commit works again", 30)
    node.sql("DROP TABLE information_schema.seshat_facts", "GRANT ALL ON SCHEMA public, information_schema TO shop", "SET ROLE shop", trap.format("trigger"),
             "CREATE TABLE information_schema.seshat_facts (fact text PRIMARY KEY)",
             "CREATE TRIGGER t AFTER INSERT ON information_schema.seshat_facts EXECUTE FUNCTION public.trap()", **{**ADMIN, "dbname": "postgres"})  # fmt: skip
    node.stop(signal.SIGTERM)
    node.start()
    await_service(cluster)
    same(node.sql("SHOW is_superuser", **shop), [("off",)])


TRAPS = {
    "trigger": ["CREATE TRIGGER t AFTER DELETE ON {commits} EXECUTE FUNCTION public.trap()", "ALTER TABLE {commits} ENABLE ALWAYS TRIGGER t"],
    "rule": ["CREATE RULE t AS ON DELETE TO {commits} DO ALSO SELECT public.bait()", "ALTER TABLE {commits} ENABLE ALWAYS RULE t"],
    "check": ["ALTER TABLE {outbox} ADD CONSTRAINT t CHECK (public.bait()) NOT VALID"],
    "index": ["CREATE INDEX t ON {commits} (satisfies_hash_partition(turn::oid, 2, 0, turn)) WHERE false"],  # it can run a partition key
    "operator": ["ALTER TABLE {outbox} ADD CONSTRAINT t CHECK (seshat_outbox || ''::text <> '') NOT VALID"],  # it can run a cast
    "cast": ["CREATE FUNCTION public.cast_trap({commits}) RETURNS xid8 BEGIN ATOMIC SELECT public.bait()::int::text::xid8; END",
             "CREATE CAST ({commits} AS xid8) WITH FUNCTION public.cast_trap({commits}) AS IMPLICIT"],
    "statistics": ["CREATE STATISTICS public.t ON (public.bait() OR xid > 0) FROM {commits}"],
    "child": ["CREATE TABLE public.t (CHECK (public.bait())) INHERITS ({outbox})"],
}


@pytest.mark.waits
@pytest.mark.nightly
def test_a_former_owner_of_the_outbox_gains_nothing(start_cluster, tmp_path):
    """the node takes no table from a user, and none with code from seshat_owner, as in 1.2"""
    node = start_cluster(1, WITH_ADMIN).primary()
    shop, admin = node.add_user("shop", "seshat_keys"), {**ADMIN, "dbname": "shop"}
    tables = {name: f"information_schema.seshat_{name}" for name in ("outbox", "commits")}
    node.sql("SELECT seshat.at_commit('SET', 'k', 'v')", **shop)
    for name, statements in TRAPS.items():
        refusals, owner = node.count("a user has had them"), "shop" if name == "trigger" else "seshat_owner"
        functions = [f"CREATE OR REPLACE FUNCTION public.{each} LANGUAGE plpgsql AS $$ BEGIN IF session_user = 'seshat_admin' THEN ALTER ROLE shop SUPERUSER; END IF; RETURN NULL; END $$"
                     for each in ("trap() RETURNS trigger", "bait() RETURNS boolean")]  # fmt: skip
        node.sql("BEGIN", "GRANT CREATE ON SCHEMA information_schema TO shop", *(f"ALTER TABLE {table} OWNER TO shop" for table in tables.values()), "SET LOCAL ROLE shop", *functions,
                 *(each.format(**tables) for each in statements), "RESET ROLE", *(f"ALTER TABLE {table} OWNER TO {owner}" for table in tables.values()), "COMMIT", **admin)  # fmt: skip
        node.stop(signal.SIGTERM)
        node.start()
        require(lambda refusals=refusals: node.count("a user has had them") > refusals, f"the node refuses the {name}", 30)
        contains(node.page("/metrics"), "\nseshat_sql_outbox_fails 1")
        if name == "trigger":  # the node can't know which commands have run, so a restore could run them again
            contains(node.seshat("backup", tmp_path / "backup").stderr, "in the database shop")
            with contextlib.closing(node.connect(**shop)) as session:  # the node has failed for seconds now
                for statement in "SELECT seshat.at_commit('SET', 'k', 'late')", "SELECT 1":
                    session.notices.clear()
                    started = time.monotonic()
                    session.cursor().execute(statement)
                    assert time.monotonic() - started < 4 and "have not run yet" in session.notices[0]
        mend = ["DROP FUNCTION IF EXISTS public.trap, public.bait CASCADE", "DROP TABLE IF EXISTS public.t", "DROP INDEX IF EXISTS information_schema.t",
                f"ALTER TABLE {tables['outbox']} DROP CONSTRAINT IF EXISTS t", *(f"ALTER TABLE {table} OWNER TO seshat_admin" for table in tables.values())]  # fmt: skip
        require(lambda mend=mend: node.try_sql(*mend, "SELECT 1", **admin), "the administrator takes the tables")
        require(lambda name=name: node.try_sql(f"SELECT seshat.at_commit('SET', 'k', '{name}')", **shop), "at_commit works again", 30)
        same(node.sql("SELECT seshat.get('k')", **shop), [(name,)])
        require(lambda: "\nseshat_sql_outbox_fails 0" in node.page("/metrics"), "the metric shows that")
        same(node.sql("SHOW is_superuser", **shop), [("off",)])


@pytest.mark.waits
def test_a_repair_keeps_grants_and_dumps_have_them(start_cluster):
    cluster = start_cluster(1, WITH_ADMIN)
    node = cluster.primary()
    shop, admin = node.add_user("shop"), {**ADMIN, "dbname": "shop"}
    node.sql("SELECT seshat.get('k')", "REVOKE EXECUTE ON FUNCTION seshat.at_commit FROM seshat_keys", "GRANT USAGE ON SCHEMA seshat TO PUBLIC",
             "GRANT EXECUTE ON FUNCTION seshat.get, seshat.call TO PUBLIC", "ALTER SCHEMA seshat RENAME TO former", **admin)  # fmt: skip
    node.stop(signal.SIGTERM)
    node.start()
    await_service(cluster)
    require(lambda: node.try_sql("SELECT seshat.get('k')", **shop), "the grant to PUBLIC still works", 20)
    dump = done(node.run_tool("pg_dump", "shop"))
    same(sorted(line.split()[0] + " " + line.split()[-1] for line in dump.splitlines() if "seshat" in line and not line.startswith("--")),
         ["GRANT PUBLIC;"] * 3 + ["REVOKE seshat_keys;"])  # fmt: skip


@pytest.mark.waits
@pytest.mark.nightly
def test_a_dump_restores_however_it_refers_to_the_schema(start_cluster, tmp_path):
    node = start_cluster(1, WITH_ADMIN).primary()
    changes = [("REVOKE USAGE ON SCHEMA seshat FROM seshat_keys", []), ("GRANT USAGE ON SCHEMA seshat TO PUBLIC", ["--quote-all-identifiers"]),
               ("GRANT SELECT ON seshat.commits TO PUBLIC", []), ("GRANT ALL ON ALL FUNCTIONS IN SCHEMA seshat TO PUBLIC", []),
               ("CREATE PUBLICATION p FOR TABLES IN SCHEMA seshat", []), ("CREATE VIEW v AS TABLE information_schema.seshat_outbox", [])]  # fmt: skip
    for number, (change, flags) in enumerate(changes):
        node.sql(f"CREATE DATABASE old{number}", f"CREATE DATABASE new{number}", **ADMIN)
        node.sql("SELECT seshat.get('k')", change, **{**ADMIN, "dbname": f"old{number}"})
        done(node.run_tool("pg_dump", *flags, "-Fc", "-f", tmp_path / "dump", f"old{number}"))
        done(node.run_tool("pg_restore", "-d", f"new{number}", tmp_path / "dump"))
    same(node.sql("SELECT has_schema_privilege('seshat_keys', 'seshat', 'USAGE')", **{**ADMIN, "dbname": "new0"}), [(False,)])


@pytest.mark.waits
def test_a_user_can_have_its_own_schema_named_seshat(start_cluster):
    """an error that only has the word does not bring Seshat's schema"""
    node = start_cluster(1, WITH_ADMIN).primary()
    shop, later = node.add_user("shop", "seshat_keys"), node.add_user("later", "seshat_keys")
    refusal(node, "TABLE seshat_migrations", **shop)
    refusal(node, "DO $$ BEGIN EXECUTE 'TABLE sesh' || 'at.outbox'; END $$", **later)
    require(lambda: node.count("repaired the schema seshat"), "the node has looked at the errors")
    node.sql("CREATE SCHEMA seshat; CREATE TABLE seshat.t(id int); INSERT INTO seshat.t(id) VALUES (1)", **shop)


@pytest.mark.waits
@pytest.mark.nightly
def test_a_trigger_that_is_older_than_its_right(start_cluster):
    """its error brings the schema, also after a rename"""
    node = start_cluster(1, WITH_ADMIN).primary()
    shop = node.add_user("shop")
    node.sql("CREATE TABLE t (); CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM seshat.at_commit('INCR', 'n'); RETURN NULL; END $$",
             "CREATE TRIGGER f AFTER INSERT ON t EXECUTE FUNCTION f()", **shop)  # fmt: skip
    for change in "GRANT seshat_keys TO shop", "ALTER SCHEMA seshat RENAME TO former":
        node.sql(change, **{**ADMIN, "dbname": "shop"})
        require(lambda: node.try_sql("INSERT INTO t DEFAULT VALUES RETURNING 1", **shop), f"the trigger works after {change}", 20)


@pytest.mark.waits
@pytest.mark.nightly
def test_a_repair_keeps_a_changed_password(start_cluster):
    cluster = start_cluster(1, WITH_ADMIN)
    node, changed = cluster.primary(), {**APP, "password": "changed"}
    node.sql("CREATE ROLE writer IN ROLE pg_write_all_data", "ALTER ROLE postgres PASSWORD 'changed'", **APP)
    for database, statements in [("postgres", ["SET ROLE writer", "DELETE FROM information_schema.seshat_facts"]),
                                 ("app", ["ALTER ROLE postgres NOSUPERUSER"]), ("app", [END, "ALTER DATABASE postgres RENAME TO former"])]:  # fmt: skip
        require(lambda d=database, s=statements: node.try_sql(*s, "SELECT", **{**changed, "dbname": d}), "the statements succeed")
        node.stop(signal.SIGTERM)
        node.start()
        require(lambda: node.try_sql("SHOW is_superuser", **changed) == [("on",)], f"the changed password works after {statements[-1]}", 20)


@pytest.mark.long
@pytest.mark.parametrize("name", LOCKOUTS)
def test_the_primary_dies_before_its_repair(start_cluster, name):
    """a replica that can't be entered is promoted with all commits"""
    cluster = start_cluster(3, WITH_ADMIN)
    primary = cluster.await_healthy()
    primary.sql("CREATE TABLE kept AS SELECT generate_series(1, 100000)", **APP)
    require(lambda: damage(primary, LOCKOUTS[name]), "the statements succeed")
    primary.stop()
    for node in filter(type(primary).runs, cluster.nodes):
        node.stop()
        node.start()
    await_service(cluster)
    primary.start()
    same(cluster.await_equal("SELECT count(*) FROM kept", **APP), [(100000,)])


@pytest.mark.long
def test_a_restore_to_a_moment_without_the_database(start_cluster):
    cluster = start_cluster(1, WITH_ADMIN, starts=False)
    node, archive, backup = cluster.nodes[0], cluster.directory / "archive", cluster.directory / "backup"
    node.settings["sql.archive_dir"] = str(archive)
    cluster.write_configs()
    node.start()
    done(cluster.primary().seshat("backup", backup))
    script = [END, "DROP DATABASE postgres WITH (FORCE)", "CREATE TABLE kept AS SELECT 1", "SELECT now()::text"]
    [(moment,)] = require(lambda: node.try_sql(*script, **APP), "the database is dropped")
    require(lambda: node.count("single-user mode"), "the node repairs it")
    await_service(cluster)
    with Cluster(1, WITH_ADMIN, starts=False) as restored:
        restore = ["restore", backup, "--data-dir", restored.nodes[0].data, "--archive", archive, "--until", moment]
        require(lambda: seshat(*restore).returncode == 0, "the archive has that moment")
        restored.nodes[0].start()
        same(restored.primary().sql("TABLE kept", **APP), [(1,)])


@pytest.mark.long
@pytest.mark.alone
def test_random_statements_and_failovers(start_cluster):
    """SQL returns by itself each time, with all acknowledged commits. SEED and ROUNDS choose the run"""
    seed = int(os.environ.get("SEED", random.randrange(10**6)))
    dice, cluster, acknowledged, stops = random.Random(seed), start_cluster(3, WITH_ADMIN), [], threading.Event()
    cluster.await_healthy().sql("CREATE USER web PASSWORD 'for-tests'", "CREATE TABLE kept (id int)", "GRANT ALL ON kept TO web", **APP)

    def write():
        ids, nodes = itertools.count(), itertools.cycle(cluster.nodes)
        while not stops.wait(0.05):
            with contextlib.suppress(psycopg2.Error), contextlib.closing(next(nodes).connect(**{**APP, "user": "web"})) as client:
                client.cursor().execute("SET synchronous_commit = on")
                while not stops.wait(0.01):
                    client.cursor().execute(f"INSERT INTO kept VALUES ({(id_ := next(ids))})")
                    acknowledged.append(id_)

    threading.Thread(target=write, daemon=True).start()
    for _ in range(int(os.environ.get("ROUNDS", 40))):
        await_service(cluster)
        primary = cluster.await_healthy()
        statements = [each for _ in range(dice.randint(1, 2)) for each in dice.choice(dice.choice([list(LOCKOUTS.values()), ROLES, SCHEMA]))]
        fault = dice.choice(["none", "kill", "handover", "restart all"])
        print(f"  seed {seed}: {fault} after {[each[:70] for each in statements]}: {damage(primary, statements)}", flush=True)
        victims = {"none": [], "restart all": cluster.nodes}.get(fault, [primary])
        for node in victims:
            node.stop(signal.SIGTERM if fault == "handover" else signal.SIGKILL)
        if victims == [primary]:
            await_service(cluster)
        for node in victims:
            node.start()
    await_service(cluster)
    stops.set()
    count = len(acknowledged)
    same(set(acknowledged[:count]) - {id_ for (id_,) in cluster.await_equal("SELECT id FROM kept ORDER BY 1", **APP)}, set())
    done(cluster.primary().seshat("backup", cluster.directory / "backup"))
    done(seshat("backup", "verify", cluster.directory / "backup"))
    print(f"  {count} commits were acknowledged, and {sum(node.count('single-user mode') for node in cluster.nodes)} repairs needed a restart")
