"""prometheus-redis-exporter finds the same metrics in a Seshat as in a redis-server, except for those that have
no meaning for Seshat."""

import subprocess
import time
import urllib.request

from claims import claim
from ports import free_port
from resp import Connection

COMMAND = "prometheus-redis-exporter"
START_LIMIT_S = 20

# Without the prefix "redis_".
MISSING = {
    "malloc can't say this without stopping all threads": """allocator_active_bytes allocator_allocated_bytes
        allocator_frag_bytes allocator_frag_ratio allocator_resident_bytes allocator_rss_bytes allocator_rss_ratio""",
    "nothing is evicted, and no memory is moved": """active_defrag_running defrag_hits defrag_key_hits
        defrag_key_misses defrag_misses lazyfree_pending_objects mem_not_counted_for_eviction_bytes""",
    "the log is compacted, not rewritten": """aof_current_rewrite_duration_sec aof_last_bgrewrite_status
        aof_last_cow_size_bytes aof_last_rewrite_duration_sec aof_last_write_status aof_rewrite_in_progress
        aof_rewrite_scheduled""",
    "no write depends on a dump, and nothing is forked": """latest_fork_seconds module_fork_in_progress
        module_fork_last_cow_size rdb_changes_since_last_save rdb_last_cow_size_bytes""",
    "Raft replicates entries, not bytes, and has no Redis replicas": """mem_clients_slaves
        repl_backlog_first_byte_offset repl_backlog_history_bytes repl_backlog_is_active
        replica_partial_resync_accepted replica_partial_resync_denied replica_resyncs_full replication_backlog_bytes
        second_repl_offset slave_expires_tracked_keys unexpected_error_replies""",
    "keys expire by an index, without a search": "expired_stale_percentage expired_time_cap_reached_total",
    "scripts and their memory are not counted": """memory_used_lua_bytes memory_used_scripts_bytes
        number_of_cached_scripts""",
    "hashes with fields that expire are not counted": "db_keys_cached",
    "there is no such feature": """clients_in_timeout_table dump_payload_sanitizations migrate_cached_sockets_total""",
}


def check_exporter(ports):
    redis, seshat = (metrics(port) for port in ports)
    missing = {f"redis_{name}" for names in MISSING.values() for name in names.split()}
    claim(redis - seshat <= missing, f"{COMMAND} finds {len(redis & seshat)} metrics of Redis",
              sorted(redis - seshat - missing))
    claim(missing <= redis - seshat, f"the {len(missing)} metrics in MISSING are missing",
              sorted(missing - (redis - seshat)))


def metrics(port):
    """The names of all metrics, after a few requests."""
    client = Connection(port)
    for line in ("SET a 1 EX 1000", "GET a", "GET b", "NOSUCH"):
        client.call(*line.split())
    client.close()
    address = f"127.0.0.1:{free_port()}"
    command = [COMMAND, "-redis.addr", f"redis://127.0.0.1:{port}", "-web.listen-address", address,
               "-redis-only-metrics", "-include-system-metrics"]
    exporter = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                                stderr=subprocess.DEVNULL)
    try:
        page = fetch(f"http://{address}/metrics")
    finally:
        exporter.kill()
        exporter.wait()
    return {line.split("{")[0].split(" ")[0] for line in page.splitlines() if not line.startswith("#")}


def fetch(url):
    deadline = time.monotonic() + START_LIMIT_S
    while True:
        try:
            with urllib.request.urlopen(url, timeout=START_LIMIT_S) as answer:
                return answer.read().decode()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)
