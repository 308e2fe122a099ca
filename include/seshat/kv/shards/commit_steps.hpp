// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/commit_steps.hpp - applies the log entries of a two-phase commit.
//
// One shard, the transaction's home, stores the commit decision. The transaction's other shards are
// its participants. node/coordinator.hpp proposes these steps:
//
//   participant   kPrepare   checks WATCH, does a dry run of its commands, and locks their keys
//   home          kCommit    runs its commands, and stores the decision
//   participant   kFinish    runs its commands, unless the transaction was aborted, and unlocks
//   home          kForget    deletes the decision, after all participants have finished
//
//   home          kAbort     replies 1 if the transaction has committed; else aborts it, replying 0
//
// The commands give the same results in kFinish as in the dry run. Their keys stay locked in
// between, and kFinish reuses the time, cluster version and random numbers of kPrepare.
//
// Invariants:
// 1. No two prepared transactions have conflicting locks.
// 2. After kAbort has replied 0, no kCommit of that transaction succeeds
//    (ShardAccessState::max_aborted_timestamp).
// 3. A participant applies its commands at most once, because kFinish deletes the stored commands.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_SHARDS_COMMIT_STEPS_HPP
#define SESHAT_KV_SHARDS_COMMIT_STEPS_HPP

#include <functional>
#include <map>
#include <optional>
#include <string>

#include "seshat/base/crypto.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/script_store.hpp"
#include "seshat/kv/shards/access_state_writer.hpp"
#include "seshat/kv/shards/split_command.hpp"

namespace seshat {

// A batch that keeps its changes in memory and never writes them to the underlying map.
class DryRunBatch final : public Batch {
 public:
  explicit DryRunBatch(const OrderedMap& base) : base_map_(base) {}

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const auto found = changes_.find(key);
    if (found == changes_.end()) return base_map_.get(key, value);
    if (!found->second) return Lookup::kAbsent;
    value = *found->second;
    return Lookup::kFound;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return scan_with_changes_applied(base_map_, make_change_finder(changes_), from, to, visit);
  }
  void put(std::string_view key, std::string_view value) override {
    changes_[std::string(key)].emplace(value);
  }
  void erase(std::string_view key) override { changes_[std::string(key)].reset(); }
  void roll_back() override { changes_.clear(); }

  [[nodiscard]] auto take_changes() { return std::exchange(changes_, {}); }

 private:
  const OrderedMap& base_map_;
  std::map<std::string, std::optional<std::string>, std::less<>> changes_;
};

// Applies one log entry of a two-phase commit.
struct CommitStepApplier {
  // Bounds the cost of lock checks: every log entry is checked against all prepared transactions.
  static constexpr std::size_t kMaxPreparedTransactions = 1024;

  Keyspace& keyspace;
  AppliedState& state;
  AccessStateWriter& access_state_writer;  // the shard's key locks and key ownership
  std::function<Result<Outcome>(const Operation&, const DecodedTransaction&, Keyspace&)>
      run_commands;
  std::function<Budget(const Operation&, std::size_t size_bytes)> budget_for_operation;

  // Applies one step of a two-phase commit to this shard.
  [[nodiscard]] Result<Outcome> apply(const Operation& operation) {
    const std::optional<CommitStep> step = decode_commit_step(operation);
    if (!step) return damaged_step_error();
    if (step->kind == CommitStep::Kind::kFinish) return finish_prepared_transaction(*step);
    if (step->kind == CommitStep::Kind::kAbort) return abort_unless_committed(step->id);
    if (step->kind == CommitStep::Kind::kForget) {
      access_state_writer.erase_open_transactions(step->transactions_to_forget,
                                                  keyspace.unbudgeted_rows());
      return Outcome{};
    }
    const auto shard_transaction = decode_transaction(Args(operation.arguments).subspan(1));
    if (!shard_transaction) return damaged_step_error();
    if (keyspace.is_locked_by_import() && !step->is_broadcast &&
        read_write_set_of(operation).may_write)
      return Outcome{.kind = Outcome::Kind::kAborted, .detail = Outcome::ReadOnlyDuringImport{}};
    if (!preconditions_hold(*step, *shard_transaction)) return Outcome{Outcome::Kind::kAborted};
    // Start recording key removals, which multi-shard reads need (server/requests/multi_shard.hpp).
    if (state.removal_tracking_start_index == Index{} && !shard_transaction->commands.empty() &&
        !read_write_set_of(operation).may_write)
      state.removal_tracking_start_index = keyspace.entry_index();
    if (step->kind == CommitStep::Kind::kCommit)
      return commit_transaction(*step, operation, *shard_transaction);
    if (!has_scripts(operation.type))
      return prepare_transaction(*step, operation, *shard_transaction);
    ScriptsBySha1 scripts;
    const Operation inlined_operation =
        with_inlined_scripts(operation, *shard_transaction, scripts);
    if (keyspace.failed() || keyspace.is_over_budget()) return Outcome{};
    return prepare_transaction(*step, inlined_operation,
                               *decode_transaction(Args(inlined_operation.arguments).subspan(1)));
  }

 private:
  using ScriptsBySha1 = std::map<std::string, std::string>;  // script bodies by SHA-1

  [[nodiscard]] static Error damaged_step_error() {
    return Error{"a step of a transaction is damaged"};
  }
  [[nodiscard]] static std::string id_text(TransactionId id) {
    return std::to_string(id.timestamp) + "-" + std::to_string(id.coordinator_token);
  }
  [[nodiscard]] bool have_commands_succeeded(const Result<Outcome>& outcome) const {
    return outcome && outcome->kind == Outcome::Kind::kReply && !keyspace.is_over_budget() &&
           !keyspace.failed();
  }

  // Returns whether all watched keys are unchanged and, for MSETNX, none of the keys exists.
  [[nodiscard]] bool preconditions_hold(const CommitStep& step,
                                        const DecodedTransaction& shard_transaction) {
    const auto is_unchanged = [this](const auto& watched_key) {
      return keyspace.is_watched_key_unchanged(watched_key.first, watched_key.second);
    };
    if (!std::ranges::all_of(shard_transaction.watched_keys, is_unchanged)) return false;
    const auto key_exists = [this](std::string_view key) { return keyspace.get(key) != nullptr; };
    return !step.only_if_keys_absent || shard_transaction.commands.empty() ||
           std::ranges::none_of(kv::keys_of(shard_transaction.commands[0].args), key_exists);
  }

  // Returns `operation` with each EVALSHA turned into an EVAL. The commands then give the same
  // result at the commit as in the dry run, even if the script is deleted in between. Likewise, a
  // call of an unknown script gets an invalid SHA-1, so that it fails even if the script is loaded
  // in between.
  [[nodiscard]] Operation with_inlined_scripts(const Operation& operation,
                                               const DecodedTransaction& shard_transaction,
                                               ScriptsBySha1& scripts) {
    Operation inlined_operation = operation;
    ScriptStore script_store(keyspace.rows());
    std::uint64_t inlined_bytes = 0;
    for (const auto& [database, args] : shard_transaction.commands) {
      const std::string command_name = args.size() > 1 ? to_lower(args[0]) : "";
      if (command_name == "eval" || command_name == "eval_ro")
        scripts.try_emplace(sha1_hex(args[1]), args[1]);
      if (!command_name.starts_with("evalsha")) continue;
      std::string body;
      if (const auto sha1 = sha1_from_hex(args[1]);
          sha1 && script_store.find(*sha1, body) == Lookup::kFound)
        scripts.try_emplace(to_lower(args[1]), std::move(body));
      const auto found = scripts.find(to_lower(args[1]));
      const auto inlined_args =
          inlined_operation.arguments.begin() + (args.data() - operation.arguments.data());
      if (found != scripts.end()) inlined_args[0] = command_name == "evalsha" ? "eval" : "eval_ro";
      inlined_args[1] = found != scripts.end() ? found->second : std::string_view("unknown");
      inlined_bytes += inlined_args[1].size();
      if (inlined_bytes > operation.max_transaction_size_bytes) keyspace.rows().mark_over_budget();
      if (keyspace.is_over_budget()) break;
    }
    if (script_store.failed()) keyspace.mark_read_failed();
    return inlined_operation;
  }

  // Runs the prepare phase of a two-phase commit: tries this shard's commands without keeping their
  // changes. If the commands succeed, stores the transaction and locks its keys.
  [[nodiscard]] Result<Outcome> prepare_transaction(const CommitStep& step,
                                                    const Operation& operation,
                                                    const DecodedTransaction& shard_transaction) {
    if (access_state_writer->prepared_transactions.size() >= kMaxPreparedTransactions)
      return Outcome{Outcome::Kind::kRetry};
    raft::require(access_state_writer->prepared_transactions.empty() ||
                      !access_state_writer->is_locked(read_write_set_of(operation)),
                  "a transaction is prepared on locked keys");
    DryRunBatch dry_run_batch(keyspace.unbudgeted_rows());
    AppliedState dry_run_state = state;
    Keyspace::ScratchBuffers scratch;
    Keyspace dry_run_keyspace(dry_run_batch, dry_run_state, keyspace.entry_index(), scratch,
                              keyspace.rows().budget());
    dry_run_keyspace.set_collection_id_prefix(access_state_writer->ownership->collection_id_prefix);
    if (operation.may_use_quota_reserve) dry_run_keyspace.allow_quota_reserve();
    Result<Outcome> outcome = run_commands(operation, shard_transaction, dry_run_keyspace);
    (void)keyspace.rows().try_charge_work(dry_run_keyspace.rows().used_work_units());
    if (dry_run_keyspace.is_over_budget()) keyspace.rows().mark_over_budget();
    if (dry_run_keyspace.failed()) keyspace.mark_read_failed();
    if (have_commands_succeeded(outcome))
      access_state_writer.store_open_transaction(step, operation, keyspace.entry_index(), state,
                                                 keyspace.unbudgeted_rows());
    return outcome;
  }

  // Runs this shard's part of a multi-shard transaction. On success, stores the commit decision.
  // Returns kRetry if the transaction was already aborted.
  [[nodiscard]] Result<Outcome> commit_transaction(const CommitStep& step,
                                                   const Operation& operation,
                                                   const DecodedTransaction& shard_transaction) {
    if (step.id.timestamp <= access_state_writer->max_aborted_timestamp)
      return Outcome{
          .kind = Outcome::Kind::kRetry,
          .detail = Outcome::AbortCutoffTimestamp{access_state_writer->max_aborted_timestamp}};
    Result<Outcome> outcome = run_commands(operation, shard_transaction, keyspace);
    if (step.is_broadcast && have_commands_succeeded(outcome) &&
        SplitCommand::is_fatal_error_reply(outcome->reply))
      return outcome;
    // The row must have the same bytes on every release, so it has no cluster version.
    const Operation operation_without_commands{.type = OperationType::kCommitStep,
                                               .arguments = {operation.arguments[0]},
                                               .cluster_version = {}};
    if (!have_commands_succeeded(outcome)) return outcome;
    access_state_writer.store_open_transaction(step, operation_without_commands,
                                               keyspace.entry_index(), state,
                                               keyspace.unbudgeted_rows());
    if (keyspace.feed() != nullptr && !step.writing_shards.empty()) {
      std::string note = "commit " + id_text(step.id);
      for (const GroupId shard : step.writing_shards) note += " " + std::to_string(shard.value);
      keyspace.feed()->add_note(note);
    }
    return outcome;
  }

  // Returns 1 if the transaction has committed. Otherwise aborts it and returns 0.
  [[nodiscard]] Outcome abort_unless_committed(TransactionId id) {
    if (ShardAccessState::find_transaction(access_state_writer->committed_transactions, id) !=
        nullptr)
      return {Outcome::Kind::kInteger, 1};
    access_state_writer.abort_transactions_up_to(id.timestamp, keyspace.unbudgeted_rows());
    return {Outcome::Kind::kInteger, 0};
  }

  // Ends a prepared transaction: executes it if it has committed, and releases its locks. If it
  // publishes, the outcome has the entry's index.
  [[nodiscard]] Result<Outcome> finish_prepared_transaction(const CommitStep& step) {
    const OpenTransaction* prepared_transaction =
        ShardAccessState::find_transaction(access_state_writer->prepared_transactions, step.id);
    if (prepared_transaction == nullptr) return Outcome{};
    if (step.is_committed) {
      if (Result<Outcome> outcome = run_prepared_transaction(prepared_transaction->step);
          !have_commands_succeeded(outcome))
        return outcome;
    }
    access_state_writer.erase_open_transactions({&step.id, 1}, keyspace.unbudgeted_rows());
    raft::require(ShardAccessState::find_transaction(access_state_writer->prepared_transactions,
                                                     step.id) == nullptr,
                  "a finished transaction keeps its locks");
    if (keyspace.has_published())
      return Outcome{.kind = Outcome::Kind::kReply, .detail = keyspace.entry_index()};
    return Outcome{};
  }

  // Executes a prepared transaction after its commit. The commands must not fail now, but they may
  // need more work or memory than in the dry run. After SCRIPT FLUSH, for example, EVAL has to
  // store its script again. The commands therefore get much higher limits.
  [[nodiscard]] Result<Outcome> run_prepared_transaction(const CommitStep& prepare) {
    constexpr std::uint64_t kBudgetHeadroomFactor = 64;
    std::string encoded_row;
    TransactionRow row;
    Operation operation;
    if (keyspace.unbudgeted_rows().get(transaction_row_key(prepare.id), encoded_row) !=
            Lookup::kFound ||
        !protobuf::decode<proto::TransactionRow>(encoded_row, row) ||
        !codec::decode_operation_into(operation, row.operation))
      return Error{"a prepared transaction can't be read"};
    const auto shard_transaction = decode_transaction(Args(operation.arguments).subspan(1));
    if (!shard_transaction) return damaged_step_error();
    const Budget budget = budget_for_operation(operation, row.operation.size());
    if (!budget.must_finish_quickly)
      keyspace.rows().set_budget({kBudgetHeadroomFactor * budget.max_memory_bytes,
                                  kBudgetHeadroomFactor * budget.max_work_units, false,
                                  budget.changed_row_overhead_bytes});
    operation.max_transaction_size_bytes *= kBudgetHeadroomFactor;
    if (keyspace.feed() != nullptr && !prepare.writing_shards.empty())
      keyspace.feed()->add_note("finish " + id_text(prepare.id) + " " +
                                std::to_string(prepare.decision_shard.value) + " " +
                                std::to_string(row.feed_offset));
    keyspace.seed_random_from(row.index);
    keyspace.ignore_quotas();
    const std::uint64_t saved_time_ms = std::exchange(state.time_ms, row.time_ms);
    const ClusterVersion saved_cluster_version =
        std::exchange(state.cluster_version, operation.cluster_version);
    Result<Outcome> outcome = run_commands(operation, *shard_transaction, keyspace);
    state.time_ms = saved_time_ms;
    state.cluster_version = saved_cluster_version;
    return outcome;
  }
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_COMMIT_STEPS_HPP
