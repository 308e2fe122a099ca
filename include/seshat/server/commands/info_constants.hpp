// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/info_constants.hpp - the fields of Redis' INFO that never change here.
//
// Monitors read fields without checking that they exist. So INFO has all fields of Redis 7.4, also
// those for parts that Seshat lacks, such as forks, and for events that it does not count. Such a
// field has the value that an idle Redis shows.
//
// Threads: any.
#ifndef SESHAT_SERVER_COMMANDS_INFO_CONSTANTS_HPP
#define SESHAT_SERVER_COMMANDS_INFO_CONSTANTS_HPP

#include <array>
#include <string>
#include <string_view>

#include "seshat/base/text.hpp"
#include "seshat/node/metrics.hpp"

namespace seshat::info_commands {

// Fields of one section that have the same value.
struct ConstantFields {
  std::string_view section;
  std::string_view value;
  std::string_view names;  // separated by spaces
};

inline constexpr auto kConstantFields = std::to_array<ConstantFields>({
    {"server", "00000000", "redis_git_sha1"},
    {"server", "0", "redis_git_dirty redis_build_id lru_clock"},
    {"server", "10", "hz configured_hz"},
    {"server", "POSIX clock_gettime", "monotonic_clock"},
    {"server", "c11-builtin", "atomicvar_api"},
    {"server", "0.0.0", "gcc_version"},
    {"server", "no", "process_supervised"},
    {"server", "", "executable config_file"},
    {"clients", "0", "clients_in_timeout_table total_blocking_keys total_blocking_keys_on_nokey"},
    {"memory", "0",
     "allocator_allocated allocator_active allocator_resident allocator_muzzy allocator_frag_bytes "
     "allocator_rss_bytes rss_overhead_bytes used_memory_lua used_memory_vm_eval "
     "used_memory_scripts_eval number_of_cached_scripts number_of_functions number_of_libraries "
     "used_memory_vm_functions used_memory_vm_total used_memory_functions used_memory_scripts "
     "mem_not_counted_for_evict mem_replication_backlog mem_total_replication_buffers "
     "mem_clients_slaves mem_cluster_links mem_aof_buffer mem_overhead_db_hashtable_rehashing "
     "active_defrag_running lazyfree_pending_objects lazyfreed_objects"},
    {"memory", "0B", "used_memory_lua_human used_memory_vm_total_human used_memory_scripts_human"},
    {"memory", "1.00", "allocator_frag_ratio allocator_rss_ratio rss_overhead_ratio"},
    {"memory", "unknown", "mem_allocator"},
    {"persistence", "0",
     "async_loading current_cow_peak current_cow_size current_cow_size_age "
     "current_save_keys_processed current_save_keys_total rdb_changes_since_last_save rdb_saves "
     "rdb_last_cow_size rdb_last_load_keys_expired rdb_last_load_keys_loaded "
     "aof_rewrite_in_progress aof_rewrite_scheduled aof_rewrites aof_rewrites_consecutive_failures "
     "aof_last_cow_size aof_current_size aof_base_size aof_pending_rewrite aof_buffer_length "
     "aof_pending_bio_fsync aof_delayed_fsync module_fork_in_progress module_fork_last_cow_size"},
    {"persistence", "0.00", "current_fork_perc"},
    {"persistence", "-1", "aof_last_rewrite_time_sec aof_current_rewrite_time_sec"},
    {"persistence", "ok", "aof_last_bgrewrite_status"},
    {"stats", "0",
     "total_net_repl_input_bytes total_net_repl_output_bytes sync_full sync_partial_ok "
     "sync_partial_err expired_subkeys expired_time_cap_reached_count "
     "expire_cycle_cpu_milliseconds evicted_scripts total_eviction_exceeded_time "
     "current_eviction_exceeded_time latest_fork_usec total_forks migrate_cached_sockets "
     "slave_expires_tracked_keys active_defrag_hits active_defrag_misses active_defrag_key_hits "
     "active_defrag_key_misses total_active_defrag_time current_active_defrag_time "
     "unexpected_error_replies dump_payload_sanitizations client_query_buffer_limit_disconnections "
     "reply_buffer_shrinks reply_buffer_expands eventloop_cycles eventloop_duration_sum "
     "eventloop_duration_cmd_sum instantaneous_eventloop_cycles_per_sec "
     "instantaneous_eventloop_duration_usec"},
    {"stats", "0.00",
     "instantaneous_input_repl_kbps instantaneous_output_repl_kbps expired_stale_perc"},
});

inline void append_constant_fields(std::string_view section, std::string& out) {
  for (const ConstantFields& fields : kConstantFields) {
    if (fields.section != section) continue;
    for (const std::string_view name : split(fields.names, " "))
      node_info::append_field(out, name, fields.value);
  }
}

}  // namespace seshat::info_commands

#endif  // SESHAT_SERVER_COMMANDS_INFO_CONSTANTS_HPP
