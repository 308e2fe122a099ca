// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/import_commands.hpp - SESHAT.IMPORT: applies the writes of another server exactly once.
//
// `seshat import --follow` records its progress in each shard, as a string called the mark. Each
// batch of commands is one log entry. The entry contains the mark that it expects to find, and the
// mark to store afterwards. The shard runs the batch only if the stored mark equals the expected
// mark. So it is safe to send a batch twice, and a delayed batch from a killed import does no harm.
//
// Expired keys and fields are not removed during an import. The import lags behind its source, so a
// command that has not arrived yet may extend their time to live. As on a Redis replica, expired
// keys and fields are hidden from clients, but imported commands still see them. Other clients
// can't write during an import. With APPLYDB, these rules apply to one database; the others work as
// usual.
//
// Threads: MARK may run on any thread. APPLY runs on the thread that applies entries.
#ifndef SESHAT_ADD_ONS_BACKUP_IMPORT_COMMANDS_HPP
#define SESHAT_ADD_ONS_BACKUP_IMPORT_COMMANDS_HPP

#include <array>
#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/format/row_keys.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/transaction.hpp"

namespace seshat::import_commands {

// Implements `SESHAT.IMPORT MARK slot`. Replies with the shard's progress mark, a string that
// records how far the import has come. The reply is empty if no import is in progress.
inline Lookup reply_import_progress(const ReadCall& call, resp::Writer& reply) {
  const Lookup lookup = call.rows.get(kImportProgressRowKey, call.scratch.encoded_row);
  if (lookup == Lookup::kFound) reply.bulk(call.scratch.encoded_row);
  if (lookup == Lookup::kAbsent) reply.bulk("");
  return call.treat_absent_as_found(lookup);
}

// Returns whether each of several shards runs `command` on its own keys, in a batch of its own. The
// feed can't describe that: a restore would empty all shards each time.
inline bool is_part_of_flush(const WriteCall& call, const Command& command,
                             std::uint32_t database) {
  return call.command_to_apply->scope.kind != KeyScope::Kind::kAll &&
         (command.access_scope == AccessScope::kEverything ||
          (command.access_scope == AccessScope::kDatabase && database == 0));
}

// Runs the commands of a batch, or only validates them if `call.is_validation_only()`.
// Returns the error of the first command that fails, or "" if none fails.
inline std::string validate_or_run_batch(WriteCall& call,
                                         std::optional<std::uint32_t> only_database) {
  std::string reply;
  for (ArgumentReader in(call.args.subspan(only_database ? 6 : 5)); !in.at_end(); reply.clear()) {
    const std::uint32_t database = in.take_database_index();
    const Args args = in.take_arguments(in.take_number());
    const Command* command = in.failed() ? nullptr : kv::find(args);
    // Treat a command as unknown if it is newer than the cluster's version. Nodes of an older
    // release do not know it, and all replicas must agree.
    if (command != nullptr && !call.is_validation_only() &&
        command->min_cluster_version > call.keyspace->cluster_version())
      command = nullptr;
    const bool is_non_script_write =
        command != nullptr && command->has_flag(kWrite) && !command->has_flag(kScripting);
    if (!is_non_script_write || !has_valid_arity(*command, args.size()))
      return "a batch may contain only writes";
    if (only_database && database != *only_database)
      return "a batch may change only its own database";
    if (call.is_validation_only()) continue;
    call.keyspace->select(database);
    CommandToApply to_apply{*call.keyspace, args, call.max_value_size_bytes, reply};
    to_apply.database_count = call.database_count;
    (void)kv::apply_command(to_apply);
    if (call.keyspace->feed() != nullptr && is_part_of_flush(call, *command, database))
      call.keyspace->feed()->add_gap();
    if (call.keyspace->is_over_budget() || call.keyspace->failed()) break;
    // Limit the size of a batch. A batch is one log entry, and one entry can allocate only 65,536
    // collection ids (see Keyspace::new_collection_id()).
    constexpr std::uint64_t kMaxBatchMemoryBytes = 512 << 20;
    if (call.keyspace->written_bytes() > kMaxBatchMemoryBytes + call.max_value_size_bytes / 2)
      call.keyspace->rows().mark_over_budget();
    if (!reply.starts_with('-')) continue;
    return to_upper(command->name) + " " +
           std::string(args.size() > 1 ? args[1].substr(0, 60) : "") + ": " +
           reply.substr(1, reply.size() - 3);
  }
  return {};
}

// Applies a batch of imported commands and replaces the shard's progress mark:
//
//   SESHAT.IMPORT APPLY slot expected-mark next-mark [database count word ...] ...
//
// An empty next-mark ends the import. If a command fails, the later commands do not run. The mark
// then gets the prefix "failed ", so that the import cannot be resumed.
inline void apply_import_batch(WriteCall& call, std::optional<std::uint32_t> only_database) {
  if (call.is_validation_only()) {
    if (const std::string error_text = validate_or_run_batch(call, only_database);
        !error_text.empty())
      call.reply.error("ERR " + error_text);
    return;
  }
  if (const auto importing_database = call.keyspace->database_being_imported();
      importing_database && importing_database != only_database) {
    return call.reply.error("OTHERIMPORT an import into database " +
                            std::to_string(*importing_database) + " is not finished yet");
  }
  if (only_database && !call.keyspace->database_being_imported() &&
      call.keyspace->is_locked_by_import())
    return call.reply.error("OTHERIMPORT an import of all databases is not finished yet");
  std::string stored_progress_mark;
  const Lookup lookup = call.keyspace->rows().get(kImportProgressRowKey, stored_progress_mark);
  if (lookup != Lookup::kFound && lookup != Lookup::kAbsent)
    return call.keyspace->mark_read_failed();
  if (lookup == Lookup::kAbsent) stored_progress_mark.clear();
  std::string next_progress_mark(call.args[4]);
  if (stored_progress_mark == next_progress_mark) return call.reply.simple_string("OK");
  if (stored_progress_mark != call.args[3])
    return call.reply.error("CONFLICT the import has another mark");
  call.keyspace->begin_import_batch(next_progress_mark.empty(), only_database);
  call.keyspace->ignore_quotas();  // the source has acknowledged these writes
  const std::string error_text = validate_or_run_batch(call, only_database);
  if (!error_text.empty() && !next_progress_mark.empty()) next_progress_mark.insert(0, "failed ");
  next_progress_mark.empty() ? call.keyspace->rows().erase(kImportProgressRowKey)
                             : call.keyspace->rows().put(kImportProgressRowKey, next_progress_mark);
  error_text.empty() ? call.reply.simple_string("OK")
                     : call.reply.error("ERR a write has failed: " + error_text);
}

// Implements SESHAT.IMPORT APPLY, whose batch of imported commands may change any database.
inline void apply_multi_database_batch(WriteCall& call) { apply_import_batch(call, std::nullopt); }

// Implements SESHAT.IMPORT APPLYDB, which applies a batch of imported commands to one database.
// APPLYDB takes the same arguments as APPLY, with the database index inserted after `next-mark`.
inline void apply_single_database_batch(WriteCall& call) {
  ArgumentReader in(call.args.subspan(5));
  const std::uint32_t database = in.take_database_index();
  if (in.failed()) return call.reply.error("ERR DB index is out of range");
  apply_import_batch(call, database);
}

// A batch names its commands in its arguments, where the core does not look for them.
inline std::string_view find_batch_refusal(const ReplicatedStore& store, Args args) {
  const auto names_disabled_command = [&](std::string_view word) {
    return word.size() < 100 &&
           !disabled_command_error({.name = to_lower(word)}, store.disabled_add_ons()).empty();
  };
  if (!store.disabled_add_ons().empty() && std::ranges::any_of(args, names_disabled_command))
    return "ERR the import has a command of an add-on that the cluster has not enabled";
  const bool begins_import = args[3].empty() && !args[4].empty();
  if (!begins_import || !has_pending_key_moves(store.routing_table().shard_map())) return {};
  return "ERR an import can't begin while keys move to other shards; see seshat shards";
}

// ---- The table ----------------------------------------------------------------------------------

// Command flags of the SESHAT.IMPORT subcommands. kWrite is left out on purpose: APPLY can change
// any key, so the ACL category @write must not grant access to APPLY.
inline constexpr std::uint32_t kImportCommandFlags = kAdmin | kNoScript | kNoMulti;

// clang-format off
inline constexpr auto kImportSubcommands = with_default_docs_group("server", std::to_array<Command>({
    {.name = "seshat.import|apply", .write = &apply_multi_database_batch, .feed = kFeedByHandler,
     .arity = -5, .flags = kImportCommandFlags | kDenyOom | kChecksOwnSizes, .since = "1.0.0",
     .complexity = "O(N) where N is the number of commands",
     .summary = "Applies a batch of `seshat import --follow` once",
     .syntax = "slot expected-mark next-mark [(command: db count word ...) ...]",
     .find_refusal = &find_batch_refusal, .access_scope = AccessScope::kSlot},
    {.name = "seshat.import|applydb", .write = &apply_single_database_batch, .feed = kFeedByHandler,
     .arity = -6, .flags = kImportCommandFlags | kDenyOom | kChecksOwnSizes, .since = "1.1.0",
     .complexity = "O(N) where N is the number of commands",
     .summary = "Applies such a batch to one database, while clients use the others",
     .syntax = "slot expected-mark next-mark database [(command: db count word ...) ...]",
     .find_refusal = &find_batch_refusal, .access_scope = AccessScope::kSlot},
    {.name = "seshat.import|mark", .read = &reply_import_progress, .arity = 3,
     .flags = kImportCommandFlags, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Returns how far `seshat import --follow` has come in a shard",
     .syntax = "slot", .access_scope = AccessScope::kSlot},
}));
inline constexpr auto kCommands = with_default_docs_group("server", std::to_array<Command>({
    {.name = "seshat.import", .arity = -2, .since = "1.0.0",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands that import keys", .subcommands = kImportSubcommands},
}));
// clang-format on

}  // namespace seshat::import_commands

#endif  // SESHAT_ADD_ONS_BACKUP_IMPORT_COMMANDS_HPP
