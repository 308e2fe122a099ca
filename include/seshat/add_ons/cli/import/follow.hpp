// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import/follow.hpp - `seshat import --follow`: replicates a running Redis or Seshat.
//
//   each master ──> ReplicaLink ──> its RDB file: checked, and then written ──┬──> ImportTarget
//                               └─> its writes: choose_replay_action() ───────┘
//
// The only durable state is a progress record in each shard. After a broken connection, a failover
// or a restart, replication resumes from the offsets in these records. If a master can't resume
// from its offset, all keys are copied again.
//
// Guarantees: No write is applied twice. Before copying again, the import deletes the keys of its
//             earlier copy. This happens only after all new RDB files were received and checked,
//             and never after --finish.
// Threads:    run() blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_FOLLOW_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_FOLLOW_HPP

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <ostream>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/rdb_file.hpp"
#include "seshat/add_ons/cli/backup.hpp"
#include "seshat/add_ons/cli/import/replay.hpp"
#include "seshat/add_ons/cli/import/replica_link.hpp"
#include "seshat/add_ons/cli/import/source.hpp"
#include "seshat/add_ons/cli/import/target.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/format/error_codes.hpp"

namespace seshat::cli::detail {

// Runs `seshat import --follow` as a state machine. Each phase returns an exit code that selects
// the next phase:
//   kDone          apply the writes that the source masters replicate
//   kInProgress    copy all keys
//   kNotReachable  wait, then copy all keys
//   kRefused       stop
class ContinuousImport {
 public:
  ContinuousImport(const Options& options, std::ostream& out, std::ostream& err)
      : options_(options), out_(out), err_(err), source_(options), target_(options, err) {}

  // Copies all keys and then applies the source's writes until the import ends. Returns kDone if
  // `seshat import --finish` ended the import.
  [[nodiscard]] CommandOutcome run() {
    CommandOutcome outcome = start_or_take_over_import();
    while (outcome.exit_code != kRefused) {
      if (outcome.exit_code == kNotReachable) {
        report_progress("waiting", outcome.error_message);
        std::this_thread::sleep_for(kMaxRetryDelay);
      }
      if (outcome.exit_code == kInProgress && !outcome.error_message.empty())
        err_ << "seshat: " << outcome.error_message << "; copying all keys again\n";
      outcome = outcome.exit_code == kDone ? apply_replication_streams() : copy_all_keys();
    }
    if (!target_.take_progress_conflict_flag() && !was_import_taken_over_) return outcome;
    if (const auto reloaded = target_.reload_progress_records(); !reloaded)
      return make_refusal_outcome(reloaded.error().text);
    if (target_.importing_shard_count() < target_.shards().size()) return {kDone};
    if (std::ranges::any_of(target_.shards(), [](const auto& shard) {
          return shard.serialized_progress.starts_with("failed");
        }))
      return make_refusal_outcome("a write has failed; run the command again for a new copy");
    return make_refusal_outcome("another `seshat import --follow` has taken over");
  }

 private:
  static constexpr std::chrono::milliseconds kPollInterval{5};
  // At this replication lag or more, the import reports "catching up" instead of "in sync".
  static constexpr std::uint64_t kMaxInSyncLagBytes = 2 << 20;

  // Converts `result` to an exit code with an error text.
  [[nodiscard]] static CommandOutcome to_outcome(const Result<void>& result) {
    return result ? CommandOutcome{kDone} : make_refusal_outcome(result.error().text);
  }
  [[nodiscard]] bool are_all_shards_importing() const {
    return target_.importing_shard_count() == target_.shards().size();
  }
  [[nodiscard]] Result<void> check_target_is_empty() {
    return target_.cluster_writer().require_empty(
        "--follow needs an empty one, because it may have to delete all keys and copy them again. "
        "After a rehearsal, delete its keys. If other programs use the cluster, name an empty "
        "database: --into HOST:PORT/3");
  }
  [[nodiscard]] Result<std::vector<MasterConnection>> discover_masters() {
    return source_.connect_to_masters(replication_positions_);
  }

  // Starts a new import, or takes over an unfinished import that is recorded in the cluster.
  // Retries the takeover if it conflicts with a late write from the previous import process.
  [[nodiscard]] CommandOutcome start_or_take_over_import() {
    if (Result<void> opened = target_.open(); !opened) return to_outcome(opened);
    if (Result<void> empty_check =
            are_all_shards_importing() ? Result<void>() : check_target_is_empty();
        !empty_check)
      return to_outcome(empty_check);
    if (are_all_shards_importing() && !options_.is_forced)
      replication_positions_ = target_.shards().front().progress.positions;
    if (const auto masters = discover_masters(); !masters)
      return make_refusal_outcome(masters.error().text);
    if (!are_all_shards_importing()) return {kInProgress};
    for (Result<void> taken_over; !(taken_over = target_.write_progress_records(std::nullopt));) {
      if (!target_.take_progress_conflict_flag()) return to_outcome(taken_over);
      if (const auto reloaded = target_.reload_progress_records(); !reloaded)
        return make_refusal_outcome(reloaded.error().text);
      if (!are_all_shards_importing())
        return make_refusal_outcome("the import has just been finished");
    }
    if (options_.is_forced) return {kInProgress};
    replication_positions_ = target_.shards().front().progress.positions;
    for (const ImportTarget::Shard& shard : target_.shards()) {
      if (!shard.progress.is_copy_complete ||
          shard.progress.positions.size() != replication_positions_.size())
        return {kInProgress, "the earlier copy is not complete"};
      for (std::size_t i = 0; i < replication_positions_.size(); ++i)
        replication_positions_[i] =
            std::ranges::min(replication_positions_[i], shard.progress.positions[i], {},
                             &ReplicationPosition::offset);
    }
    replica_links_.resize(replication_positions_.size());
    return {kDone};
  }

  // ---- Copying

  [[nodiscard]] CommandOutcome copy_all_keys() {
    replica_links_.clear();
    if (CommandOutcome takeover_check = check_import_not_taken_over();
        takeover_check.exit_code != kDone)
      return takeover_check;
    Result<std::vector<MasterConnection>> masters = discover_masters();
    if (!masters) return {kNotReachable, masters.error().text};
    std::string source_slots_fingerprint;
    for (const MasterConnection& master : *masters)
      source_slots_fingerprint += master.import_scope_fingerprint;
    if (std::exchange(last_copy_slots_fingerprint_, source_slots_fingerprint) !=
            source_slots_fingerprint &&
        earliest_full_copy_at_ != Deadline{})
      (void)schedule_delayed_full_copy();
    if (SteadyClock::now() < earliest_full_copy_at_)
      return {kNotReachable, "slots must stay in place for ten seconds"};
    has_skipped_keys_ = false;
    for (MasterConnection& master : *masters) {
      warn_if_backlog_is_small(master);
      const ReplicationPosition start_position{master.import_scope_fingerprint};
      replica_links_.push_back(std::make_unique<ReplicaLink>(std::move(master), start_position));
    }
    ImportProgress import_progress;
    if (CommandOutcome received = wait_for_rdb_files(import_progress.positions);
        received.exit_code != kDone)
      return received;
    backup::RecordStats record_stats;
    Result<void> result = for_each_rdb_record("checking", [&](const backup::Record& record) {
      add_to_record_stats(record, record_stats);
      return Result<void>();
    });
    for (std::uint32_t database = 0; database < kMaxDatabases; ++database) {
      if (should_import_database(database)) record_stats.databases_with_keys.insert(database);
    }  // an empty database may get keys later
    if (result) result = target_.cluster_writer().check_can_restore(record_stats);
    if (result && !are_all_shards_importing()) result = check_target_is_empty();
    if (!result) return make_refusal_outcome(result.error().text + "; nothing was written");
    const bool is_recopy = are_all_shards_importing();
    result = target_.write_progress_records(import_progress);
    if (result && !is_recopy) result = target_.abort_if_shard_map_changed();
    if (result && is_recopy) result = run_function_command({"FUNCTION", "FLUSH"});
    if (result) result = write_to_target({"FLUSHALL"}, 0);
    if (result)
      result = for_each_rdb_record(
          "copying", [this](const backup::Record& record) { return write_to_target(record); });
    if (result) result = target_.flush();
    import_progress.is_copy_complete = true;
    import_progress.has_skipped_data = has_skipped_keys_;
    if (result) result = target_.write_progress_records(import_progress);
    for (const auto& link : replica_links_) link->rdb_file() = {};
    replication_positions_ = import_progress.positions;
    master_offsets_.clear();
    if (result) report_progress("copied", format_with_commas(record_stats.key_count) + " keys");
    return to_outcome(result);
  }

  // Schedules a new copy of all keys after slots have moved in the source cluster. The copy starts
  // in ten seconds, so that the migration can finish first. Otherwise, each moved slot could make
  // every master write another RDB file.
  [[nodiscard]] CommandOutcome schedule_delayed_full_copy() {
    earliest_full_copy_at_ = deadline_after_ms(10'000);
    return {kInProgress, "slots have moved"};
  }

  void warn_if_backlog_is_small(const MasterConnection& master) {
    const std::uint64_t backlog_bytes = master.info_field_as_number("repl_backlog_size");
    if (backlog_bytes >= 64 << 20 || master.is_seshat()) return;
    warn_once(master.address_text() + " keeps only " + format_byte_size(backlog_bytes) +
              " of writes, so an interruption may need a new copy. To avoid that: CONFIG SET "
              "repl-backlog-size 256mb");
  }

  // Waits until every master has sent its RDB file. Sets `start_positions` to where their
  // replication streams begin.
  [[nodiscard]] CommandOutcome wait_for_rdb_files(
      std::vector<ReplicationPosition>& start_positions) {
    for (; start_positions.size() < replica_links_.size();
         std::this_thread::sleep_for(kPollInterval)) {
      start_positions.clear();
      std::uint64_t received_bytes = 0;
      for (const auto& link : replica_links_) {
        const ReplicaLink::Status status = link->status();
        if (status.end_reason && !status.start_position) return *status.end_reason;
        if (status.start_position) start_positions.push_back(*status.start_position);
        received_bytes += status.received_rdb_bytes;
      }
      report_progress("receiving", received_bytes == 0 ? "the server prepares its dump"
                                                       : format_byte_size(received_bytes));
    }
    return {kDone};
  }

  // Calls `visit` for each record in the masters' RDB files, skipping databases that are not
  // imported. `state_label` appears in the progress reports.
  [[nodiscard]] Result<void> for_each_rdb_record(
      std::string_view state_label,
      const std::function<Result<void>(const backup::Record&)>& visit) {
    for (const auto& link : replica_links_) link->rdb_file().rewind();
    std::uint64_t key_count = 0;
    for (const auto& link : replica_links_) {
      const std::string error_prefix =
          "the dump of " +
          join_host_port(link->master_address().host, link->master_address().port) + ": ";
      auto reader = backup::RdbReader::open(
          [&](char* buffer, std::size_t size) { return link->rdb_file().read(buffer, size); });
      if (!reader) return Error{error_prefix + reader.error().text};
      if (options_.should_skip_unsupported) (*reader)->skip_unsupported_types();
      for (backup::Record record;;) {
        const Result<bool> has_record = (*reader)->next(record);
        if (!has_record) return Error{error_prefix + has_record.error().text};
        if (!*has_record) break;
        if (record.type != backup::RecordType::kLibrary && !should_import_database(record.database))
          continue;
        if (is_progress_report_due(state_label))
          report_progress(state_label, (key_count == 0 ? "0%" : rdb_percent_read_text()) + ", " +
                                           format_with_commas(key_count) + " keys");
        if (Result<void> result = visit(record); !result) return result;
        key_count += record.is_first_record_of_key() ? 1 : 0;
      }
      if (const std::string skipped_keys_text = (*reader)->describe_unsupported_keys();
          !skipped_keys_text.empty()) {
        warn_once("left out: " + skipped_keys_text);
        has_skipped_keys_ = true;
      }
    }
    return {};
  }

  [[nodiscard]] std::string rdb_percent_read_text() const {
    std::uint64_t total_bytes = 1;
    std::uint64_t unread_bytes = 1;
    for (const auto& link : replica_links_) {
      total_bytes += link->rdb_file().size_bytes();
      unread_bytes += link->rdb_file().unread_bytes();
    }
    return std::to_string((total_bytes - unread_bytes) * 100 / total_bytes) + "%";
  }

  // Converts a backup record to commands, and writes them to the target.
  [[nodiscard]] Result<void> write_to_target(const backup::Record& record) {
    Result<void> result;
    emit_record_commands(record, [&](const Words& words) {
      if (!result || words[0] == "MULTI" || words[0] == "EXEC") return;
      result = words[0] == "FUNCTION" ? run_function_command(words)
                                      : write_to_target(words, record.database);
    });
    return result;
  }
  [[nodiscard]] Result<void> write_to_target(const Words& words, std::uint32_t database) {
    const Result<void> queued =
        target_.queue_command(*kv::find(words), words, {.database = database});
    if (!queued) return Error{describe_write(words) + " can't be copied: " + queued.error().text};
    return target_.is_batch_full() ? target_.flush() : queued;
  }
  // Runs a FUNCTION command on the target. Ignores "not found" errors. In a Redis Cluster, every
  // master sends the same FUNCTION DELETE, and only the first of these finds the library.
  [[nodiscard]] Result<void> run_function_command(Words words) {
    if (options_.target_database) {  // other applications may use the cluster: keep their functions
      if (equals_ignoring_case(words[1], "flush")) return {};
      if (equals_ignoring_case(words[1], "restore")) words.back() = "REPLACE";
    }
    const Result<resp::Value> reply =
        target_.cluster_writer().call(words, ErrorCode::kLibraryNotFound);
    return reply ? Result<void>() : reply.error();
  }

  // ---- Following

  // Applies the source's replicated writes to the target in a loop, until a check or a write fails.
  [[nodiscard]] CommandOutcome apply_replication_streams() {
    for (next_master_check_at_ = {};;) {
      if (SteadyClock::now() >= next_master_check_at_) {
        if (CommandOutcome takeover_check = check_import_not_taken_over();
            takeover_check.exit_code != kDone)
          return takeover_check;
        if (CommandOutcome reconnect_outcome = reconnect_and_report_lag();
            reconnect_outcome.exit_code != kDone)
          return reconnect_outcome;
      }
      const std::vector<ReplicationPosition> previous_positions = replication_positions_;
      for (std::size_t i = 0; i < replica_links_.size(); ++i) {
        if (CommandOutcome applied =
                replica_links_[i] ? apply_write_batch(i) : CommandOutcome{kDone};
            applied.exit_code != kDone)
          return applied;
      }
      if (replication_positions_ == previous_positions) std::this_thread::sleep_for(kPollInterval);
    }
  }

  // Rereads the shards' import progress records, and fails if another process has changed them.
  [[nodiscard]] CommandOutcome check_import_not_taken_over() {
    const Result<bool> has_changed = target_.reload_progress_records();
    if (!has_changed) return make_refusal_outcome(has_changed.error().text);
    was_import_taken_over_ = *has_changed;
    return {was_import_taken_over_ ? kRefused : kDone};
  }

  // Connects to each source master that has no replication link, and prints the replication lag.
  [[nodiscard]] CommandOutcome reconnect_and_report_lag() {
    Result<std::vector<MasterConnection>> masters = discover_masters();
    next_master_check_at_ = deadline_after_ms(masters ? 500 : 200);
    if (!masters) {
      report_progress("waiting", masters.error().text);
      return {kDone};
    }
    if (!std::ranges::equal(*masters, replication_positions_, {},
                            &MasterConnection::import_scope_fingerprint,
                            &ReplicationPosition::import_scope_fingerprint))
      return masters->front().info_field("cluster_enabled") == "1"
                 ? schedule_delayed_full_copy()
                 : CommandOutcome{kInProgress, "the URL names other databases"};
    // The import is in sync if it has reached the offsets that the masters had at the previous call
    // of this function, and that call was less than kMaxRetryDelay ago.
    const Deadline now = SteadyClock::now();
    bool is_in_sync = now - std::exchange(last_master_check_at_, now) < kMaxRetryDelay &&
                      !master_offsets_.empty();
    master_offsets_.resize(replica_links_.size());
    std::uint64_t lag_bytes = 0;
    for (std::size_t i = 0; i < replica_links_.size(); ++i) {
      MasterConnection& master = (*masters)[i];
      is_in_sync = std::exchange(master_offsets_[i], master.replication_offset()) <=
                       replication_positions_[i].offset &&
                   is_in_sync;
      lag_bytes +=
          master_offsets_[i] - std::min(master_offsets_[i], replication_positions_[i].offset);
      if (replica_links_[i] && replica_links_[i]->master_address() == master.address) continue;
      is_in_sync = false;
      for (const ImportTarget::Shard& shard : target_.shards()) {
        if (shard.progress.positions[i].can_resume_from(master)) continue;
        return {kInProgress, master.address_text() +
                                 (master.is_seshat()
                                      ? " can't continue: its feed is too small"
                                      : " can't continue: it has lost writes in a failover, or its "
                                        "repl-backlog-size is too small")};
      }
      replica_links_[i] =
          std::make_unique<ReplicaLink>(std::move(master), replication_positions_[i]);
    }
    const std::string lag_text = "lag " + format_byte_size(lag_bytes);
    if (!is_in_sync || lag_bytes >= kMaxInSyncLagBytes) {
      report_progress("catching up", lag_text, lag_bytes);
    } else if (is_progress_report_due("in sync")) {
      const std::string reason_not_to_pause = source_.unsafe_to_pause_reason(masters->front());
      const std::string next_step =
          masters->front().is_seshat() ? "run --finish" : "pause the writes, and run --finish";
      report_progress(
          "in sync",
          lag_text + (reason_not_to_pause.empty() ? "; safe to switch: " + next_step
                                                  : "; do not switch yet: " + reason_not_to_pause),
          lag_bytes);
    }
    return {kDone};
  }

  // Applies one batch of the writes that were received from master `master_index`.
  [[nodiscard]] CommandOutcome apply_write_batch(std::size_t master_index) {
    const ReplicaLink::Status status = replica_links_[master_index]->status();
    ReplicationPosition& position = replication_positions_[master_index];
    if (status.start_position) position.replication_id = status.start_position->replication_id;
    bool is_stream_drained = !status.start_position;
    for (const Deadline batch_deadline = deadline_after_ms(100);
         !is_stream_drained && !target_.is_batch_full() && SteadyClock::now() < batch_deadline;) {
      const auto commands = replica_links_[master_index]->next_commands();
      if (!commands) return make_refusal_outcome(commands.error().text);
      is_stream_drained = commands->empty();
      const std::uint64_t transaction_offset =
          commands->size() > 1 ? position.offset + commands->front().size_bytes : 0;
      if (Result<void> ran = run_function_commands(*commands, master_index); !ran)
        return to_outcome(ran);
      for (const auto& [words, size_bytes] : *commands) {
        const CommandOutcome replayed = replay_command(
            Words(words.begin(), words.end()),
            {master_index, position.offset + size_bytes, position.database, transaction_offset});
        if (replayed.exit_code != kDone) return replayed;
        position.offset += size_bytes;
      }
    }
    if (Result<void> flushed = target_.flush(master_index, &position); !flushed)
      return to_outcome(flushed);
    if (target_.has_split_transaction())
      warn_once(
          "a transaction was applied in parts, so clients could see half of it. Raise "
          "limits.max_request_size_bytes and limits.max_memory_per_write_mb");
    if (!is_stream_drained || !status.end_reason) return {kDone};
    if (status.end_reason->exit_code != kNotReachable) return *status.end_reason;
    report_progress("waiting", status.end_reason->error_message);
    replica_links_[master_index].reset();
    if (status.start_position) next_master_check_at_ = {};
    return {kDone};
  }

  // Functions change outside of a batch. They go first, so that they don't split a transaction.
  [[nodiscard]] Result<void> run_function_commands(const auto& commands, std::size_t master_index) {
    for (const auto& command : commands) {
      if (!equals_ignoring_case(command.words[0], "function")) continue;
      const ReplayAction action = choose_replay_action(
          Words(command.words.begin(), command.words.end()), target_.limits(), 0);
      if (action.kind != ReplayAction::Kind::kFunctionCommand) continue;
      Result<void> result = target_.flush(master_index, &replication_positions_[master_index]);
      if (result) result = run_function_command(action.words);
      if (!result) return result;
    }
    return {};
  }

  [[nodiscard]] CommandOutcome replay_command(Args args, ImportTarget::WriteOrigin origin) {
    using Kind = ReplayAction::Kind;
    ReplicationPosition& position = replication_positions_[origin.master_index];
    const ReplayAction action = choose_replay_action(args, target_.limits(), origin.database);
    if (action.kind == Kind::kSelect)
      position.database = parse_number<std::uint32_t>(args[1]).value_or(0);
    if (action.kind == Kind::kIgnore || action.kind == Kind::kSelect) return {kDone};
    if (action.kind == Kind::kSlotMigration) return schedule_delayed_full_copy();
    if (action.kind == Kind::kFunctionCommand) return {kDone};
    const AccessScope access_scope =
        action.kind == Kind::kWrite ? action.command->access_scope : AccessScope::kKeys;
    if (replica_links_.size() > 1 &&
        (access_scope == AccessScope::kDatabase || access_scope == AccessScope::kEverything))
      return {kInProgress, "one master has deleted its keys"};
    const bool uses_two_databases =
        access_scope == AccessScope::kTwoDatabases ||
        (access_scope == AccessScope::kOptionalSecondDatabase && key_scope::has_db_option(args));
    if (uses_two_databases && options_.source_url.database)
      return {kInProgress, describe_write(args) + " uses another database"};
    if (!should_import_database(origin.database) && access_scope != AccessScope::kEverything)
      return {kDone};
    // A flush begins a batch, so that `seshat restore --before` keeps the writes up to it.
    if (origin.transaction_offset == 0 && to_lower(args[0]).starts_with("flush")) {
      if (Result<void> flushed = target_.flush(origin.master_index, &position); !flushed)
        return to_outcome(flushed);
    }
    if (action.kind == Kind::kWrite) {
      const Result<void> queued = target_.queue_command(*action.command, action.words, origin);
      return queued ? CommandOutcome{kDone}
                    : make_refusal_outcome(describe_write(args) + " can't be applied: " +
                                           queued.error().text + std::string(kFailedWriteAdvice));
    }
    if (!options_.should_skip_unsupported) {
      return make_refusal_outcome(
          "the server has run " + describe_write(args) +
          ", but seshat lacks this command or an option of it. Add --skip-unsupported "
          "to leave such writes out, or --force to copy all keys again");
    }
    target_.record_skipped_write();
    warn_once("left out: writes with " + to_upper(args[0]));
    return {kDone};
  }

  [[nodiscard]] bool should_import_database(std::uint32_t database) const {
    return !options_.source_url.database || *options_.source_url.database == database;
  }

  // ---- Output

  void warn_once(const std::string& text) {
    if (printed_warnings_.insert(text).second) err_ << "seshat: " << text << "\n";
  }
  [[nodiscard]] bool is_progress_report_due(std::string_view state_label) const {
    return state_label != last_reported_state_ || SteadyClock::now() >= next_report_at_;
  }
  // Prints a progress line if the state has changed, or if the last line is five seconds old.
  void report_progress(std::string_view state_label, const std::string& text,
                       std::optional<std::uint64_t> lag_bytes = {}) {
    if (!is_progress_report_due(state_label)) return;
    last_reported_state_ = state_label;
    next_report_at_ = deadline_after_ms(5000);
    const resp::Value null_value;
    out_ << (options_.prints_json
                 ? format_json_line(
                       {{"state", last_reported_state_},
                        {"lag_bytes", lag_bytes ? JsonValue(*lag_bytes) : JsonValue(&null_value)},
                        {"message", text}})
                 : last_reported_state_ + ": " + text + "\n")
         << std::flush;
  }

  const Options& options_;
  std::ostream& out_;
  std::ostream& err_;
  ImportSource source_;
  ImportTarget target_;
  // The next three vectors have one element for each master of the source.
  std::vector<ReplicationPosition> replication_positions_;
  std::vector<std::unique_ptr<ReplicaLink>> replica_links_;  // null: not connected
  // Each master's replication offset, as last seen by reconnect_and_report_lag().
  std::vector<std::uint64_t> master_offsets_;
  Deadline next_master_check_at_;
  Deadline last_master_check_at_;
  // Fingerprint of the source's slot assignment when the last full copy was attempted.
  std::string last_copy_slots_fingerprint_;
  Deadline earliest_full_copy_at_;
  bool has_skipped_keys_ = false;  // whether the import skipped keys of unsupported types
  // Whether another process has changed the shards' import progress records.
  bool was_import_taken_over_ = false;
  std::string last_reported_state_;
  Deadline next_report_at_;
  std::set<std::string> printed_warnings_;
};

// ---- --finish -----------------------------------------------------------------------------------

// Returns an error unless all masters are paused by CLIENT PAUSE WRITE. Redis does not report a
// pause, so this function sends PFCOUNT and checks that no reply arrives. PFCOUNT is harmless, but
// a paused master delays it like a write. The connections can't be used afterwards.
inline Result<void> check_masters_paused(const std::vector<MasterConnection>& masters) {
  for (const MasterConnection& master : masters) {
    std::string probe_key;
    for (int i = 0; probe_key.empty() || slot_of(probe_key) != master.first_slot; ++i)
      probe_key = "seshat-import-" + std::to_string(i);
    if (const auto sent = master.client->send_pipeline("PFCOUNT " + probe_key + "\r\n", 0,
                                                       deadline_after_ms(1000));
        !sent)
      return sent.error();
  }
  std::this_thread::sleep_for(2 * kMinRetryDelay);
  for (const MasterConnection& master : masters) {
    std::string reply;
    if (Result<void> received = master.client->receive_raw_bytes(reply, 0); !received)
      return received;
    if (reply.starts_with('-'))
      return Error{master.address_text() + " has answered PFCOUNT with " +
                   reply.substr(1, reply.size() - 3)};
    if (!reply.empty())
      return Error{master.address_text() +
                   " still accepts writes: send it CLIENT PAUSE 600000 WRITE"};
  }
  return {};
}

// Returns why the target cluster may be missing writes from `masters`. Returns an empty string if
// the target has all writes.
inline std::string missing_writes_reason(const ImportTarget& target,
                                         const std::vector<MasterConnection>& masters) {
  const auto is_caught_up = [](const ReplicationPosition& position,
                               const MasterConnection& master) {
    return position.import_scope_fingerprint == master.import_scope_fingerprint &&
           position.offset == master.replication_offset() && position.can_resume_from(master);
  };
  for (const ImportTarget::Shard& shard : target.shards()) {
    // Skip a shard without a progress record. An interrupted --finish may have deleted it.
    if (shard.serialized_progress.empty()) continue;
    if (!shard.progress.is_copy_complete) return "the copy is not complete";
    if (!std::ranges::equal(shard.progress.positions, masters, is_caught_up))
      return "some writes are missing: --follow must run, and say \"in sync\"";
  }
  return {};
}

inline constexpr std::string_view kNotFinishedErrorPrefix = "the import is not finished: ";

// Waits until the target has the writes that the Seshat cluster `source` has now.
inline Result<void> wait_for_feed(const Options& options, ImportTarget& target,
                                  const MasterConnection& source) {
  const Result<resp::Value> offset = source.call({"SESHAT.FEED", "OFFSET"}, 10'000);
  if (!offset) return offset.error();
  const auto has_all_writes = [&](const ImportTarget::Shard& shard) {
    return shard.serialized_progress.empty() ||
           (shard.progress.is_copy_complete && shard.progress.positions.size() == 1 &&
            source.has_replication_id(shard.progress.positions[0].replication_id) &&
            std::cmp_greater_equal(shard.progress.positions[0].offset, offset->integer));
  };
  for (const Deadline deadline = deadline_after_ms(options.retry_timeout_ms);;
       std::this_thread::sleep_for(kMinRetryDelay)) {
    if (const auto reloaded = target.reload_progress_records(); !reloaded) return reloaded.error();
    if (std::ranges::all_of(target.shards(), has_all_writes)) return {};
    if (SteadyClock::now() > deadline)
      return Error{"some writes are missing: --follow must run, and say \"in sync\""};
  }
}

// Makes the Seshat cluster `source` refuse all writes, and waits until the target has its last one.
// The lock is that of an import, so it is in the log, and holds on all nodes and after a restart.
inline Result<void> lock_source_and_wait(const Options& options, ImportTarget& target,
                                         const MasterConnection& source) {
  if (Result<void> caught_up = wait_for_feed(options, target, source); !caught_up) return caught_up;
  const std::string mark = ImportProgress{true, {{"none", "none"}}}.serialize("switched");
  std::vector<std::string> lock = {"SESHAT.IMPORT", "APPLY", "0", "", mark};
  if (const auto database = options.source_url.database) {
    lock[1] = "APPLYDB";
    lock.push_back(std::to_string(*database));
  }
  const Result<resp::Value> locked = source.call(lock, 10'000);
  if (!locked && locked.error().text.find("NOPERM") != std::string::npos) return locked.error();
  if (!locked && locked.error().text.find("OTHERIMPORT") != std::string::npos)
    return Error{locked.error().text +
                 ". If an earlier switch has locked that database, and its clients have moved, "
                 "open it: run that --finish with both sides exchanged, and with --force"};
  const Result<void> caught_up = locked ? wait_for_feed(options, target, source) : locked.error();
  if (caught_up) return {};
  return Error{caught_up.error().text +
               ". The source may refuse writes now: repeat this command, or see \"A planned "
               "switch\" in docs/standby.md"};
}

// Checks that the source masters are paused, and waits until the target has all their writes.
inline Result<void> wait_until_caught_up(const Options& options, ImportTarget& target) {
  const auto make_not_finished_error = [](const std::string& reason) {
    return Error{std::string(kNotFinishedErrorPrefix) + reason};
  };
  ImportSource source(options);
  Result<std::vector<MasterConnection>> masters =
      source.connect_to_masters(target.shards().front().progress.positions);
  if (masters && masters->front().is_seshat()) {
    const Result<void> caught_up = lock_source_and_wait(options, target, masters->front());
    return caught_up ? caught_up : make_not_finished_error(caught_up.error().text);
  }
  if (const std::string reason_not_to_pause =
          masters ? source.unsafe_to_pause_reason(masters->front()) : "";
      !reason_not_to_pause.empty())
    return make_not_finished_error(reason_not_to_pause);
  if (const Result<void> paused = masters ? check_masters_paused(*masters) : masters.error();
      !paused)
    return make_not_finished_error(paused.error().text);
  for (const Deadline deadline = deadline_after_ms(options.retry_timeout_ms);;
       std::this_thread::sleep_for(kMinRetryDelay)) {
    if (const auto reloaded = target.reload_progress_records(); !reloaded)
      return make_not_finished_error(reloaded.error().text);
    masters = source.connect_to_masters();
    std::string problem = masters ? missing_writes_reason(target, *masters) : masters.error().text;
    // Check again that no Redis Sentinel monitors the source. The first check may have missed a
    // Sentinel that was reconnecting.
    if (problem.empty()) problem = source.unsafe_to_pause_reason(masters->front());
    if (problem.empty()) return {};
    if (SteadyClock::now() > deadline) return make_not_finished_error(problem);
  }
}

// Runs `seshat import --finish`: waits until the cluster has all writes, then ends the import. With
// --verify, `run_verification` must succeed before the import is ended. On success, the reply text
// tells the user whether any writes are missing.
inline CommandOutcome finish_import(const Options& options, std::ostream& err,
                                    const std::function<CommandOutcome()>& run_verification) {
  ImportTarget target(options, err);
  if (Result<void> opened = target.open(); !opened)
    return make_refusal_outcome(opened.error().text);
  if (target.importing_shard_count() == 0)
    return make_refusal_outcome(
        "no import is under way: it was finished, or --follow has not copied anything yet");
  const auto catch_up_unless_forced = [&] {
    return options.is_forced ? Result<void>() : wait_until_caught_up(options, target);
  };
  if (Result<void> caught_up = catch_up_unless_forced(); !caught_up)
    return make_refusal_outcome(caught_up.error().text);
  if (options.should_verify) {
    if (CommandOutcome verify_outcome = run_verification(); verify_outcome.exit_code != kDone)
      return make_refusal_outcome(std::string(kNotFinishedErrorPrefix) +
                                  verify_outcome.error_message);
    if (Result<void> caught_up = catch_up_unless_forced(); !caught_up)
      return make_refusal_outcome(caught_up.error().text);
  }
  std::string text =
      options.is_forced ? "the last writes may be missing" : "the cluster has all writes";
  bool is_copy_complete = true;
  bool has_skipped_data = false;
  for (const ImportTarget::Shard& shard : target.shards()) {
    is_copy_complete =
        is_copy_complete && (shard.progress.is_copy_complete || shard.serialized_progress.empty());
    has_skipped_data = has_skipped_data || shard.progress.has_skipped_data;
  }
  if (has_skipped_data) text += ", but --skip-unsupported has left some out";
  // Delete the shards' import progress records, and retry if that conflicts with an update by
  // `seshat import --follow`. Such updates happen even while the masters are paused, because the
  // masters' PINGs still advance the replication offsets.
  for (Result<void> records_deleted;
       !(records_deleted = target.write_progress_records(ImportProgress{}));) {
    if (!target.take_progress_conflict_flag() || !target.reload_progress_records())
      return {kInProgress, records_deleted.error().text + "; repeat the command"};
    if (target.importing_shard_count() < target.shards().size()) continue;
    if (Result<void> caught_up = catch_up_unless_forced(); !caught_up)
      return make_refusal_outcome(caught_up.error().text);
  }
  if (!is_copy_complete)
    return make_refusal_outcome(
        "the import has ended, but its copy was not complete: keys are missing");
  return {kDone, {}, {.text = text + (options.is_forced ? "" : "; switch the clients now")}};
}

}  // namespace seshat::cli::detail

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_FOLLOW_HPP
