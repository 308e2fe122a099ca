// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/commit_steps.hpp - applies the log entries of a two-phase commit (node/coordinator.hpp).
//
//   participant   kPrepare   checks WATCH, tries its commands without keeping their changes, and
//                            locks their keys
//   home          kCommit    runs its commands, and stores the decision
//   participant   kFinish    runs its commands, unless the transaction was aborted, and unlocks
//   home          kForget    all participants have finished
//
//   home          kAbort     replies 1 if the transaction is committed; otherwise it never will be
//
// kFinish runs with the time, the cluster version and the random numbers of kPrepare, on keys that
// could not change. So it has the replies that kPrepare has returned, and stays within the limits.
//
// Invariants:
// 1. No two prepared transactions have conflicting locks.
// 2. After kAbort has replied 0, no kCommit of that transaction succeeds (Guard::max_aborted_stamp).
// 3. A part runs at most once, because kFinish removes it.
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
#include "seshat/kv/shards/guard_writer.hpp"
#include "seshat/kv/shards/split_command.hpp"

namespace seshat {

// A batch that keeps its changes in memory and never writes them to the underlying map.
class TrialBatch final : public Batch {
 public:
  explicit TrialBatch(const OrderedMap& base) : base_(base) {}

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const auto found = changes_.find(key);
    if (found == changes_.end()) return base_.get(key, value);
    if (!found->second) return Lookup::kAbsent;
    value = *found->second;
    return Lookup::kFound;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const VisitOrSkip& visit) const override {
    return scan_with_changes(base_, change_finder_for(changes_), from, to, visit);
  }
  void put(std::string_view key, std::string_view value) override {
    changes_[std::string(key)].emplace(value);
  }
  void erase(std::string_view key) override { changes_[std::string(key)].reset(); }
  // Discards all changes of this batch.
  void undo() override { changes_.clear(); }

  [[nodiscard]] auto take_changes() { return std::exchange(changes_, {}); }

 private:
  const OrderedMap& base_;
  std::map<std::string, std::optional<std::string>, std::less<>> changes_;
};

// Applies one log entry of a two-phase commit.
struct CommitSteps {
  // The maximum number of prepared transactions. The number is limited because every log entry is
  // checked against the locks of all prepared transactions.
  static constexpr std::size_t kMaxPreparedTransactions = 1024;

  Keyspace& keys;
  MachineState& state;
  GuardWriter& guard;  // the shard's key locks and key ownership
  std::function<Result<Outcome>(const Operation&, const TransactionRecord&, Keyspace&)>
      run_commands;
  std::function<Budget(const Operation&, std::size_t size_bytes)> budget_of;

  // Applies one step of a two-phase commit to this shard.
  [[nodiscard]] Result<Outcome> apply(const Operation& operation) {
    const std::optional<CommitStep> step = commit_step_of(operation);
    if (!step) return damaged_step_error();
    if (step->kind == CommitStep::Kind::kFinish) return finish_transaction(*step);
    if (step->kind == CommitStep::Kind::kAbort) return abort(step->id);
    if (step->kind == CommitStep::Kind::kForget) {
      guard.close_transactions(step->forgotten, keys.unlimited_rows());
      return Outcome{};
    }
    const auto part = read_transaction(Args(operation.arguments).subspan(1));
    if (!part) return damaged_step_error();
    if (keys.is_read_only() && !step->is_broadcast && read_write_set_of(operation).writes)
      return Outcome{.kind = Outcome::Kind::kNone, .detail = Outcome::Importing{}};
    if (!preconditions_hold(*step, *part)) return Outcome{Outcome::Kind::kNone};
    // Start recording key removals, which multi-shard reads need (server/requests/multi_shard.hpp).
    if (state.removals_since == Index{} && !part->commands.empty() &&
        !read_write_set_of(operation).writes)
      state.removals_since = keys.index();
    if (step->kind == CommitStep::Kind::kCommit) return commit(*step, operation, *part);
    if (!has_scripts(operation.type)) return prepare(*step, operation, *part);
    Scripts scripts;
    const Operation inlined = with_inlined_scripts(operation, *part, scripts);
    if (keys.failed() || keys.is_too_large()) return Outcome{};
    return prepare(*step, inlined, *read_transaction(Args(inlined.arguments).subspan(1)));
  }

 private:
  using Scripts = std::map<std::string, std::string>;  // script bodies by SHA-1

  [[nodiscard]] static Error damaged_step_error() {
    return Error{"a step of a transaction is damaged"};
  }
  [[nodiscard]] bool has_succeeded(const Result<Outcome>& outcome) const {
    return outcome && outcome->kind == Outcome::Kind::kReply && !keys.is_too_large() &&
           !keys.failed();
  }

  // Returns whether all watched keys are unchanged and, for MSETNX, none of the keys exists.
  [[nodiscard]] bool preconditions_hold(const CommitStep& step, const TransactionRecord& part) {
    const auto is_unchanged = [this](const auto& watched) {
      return keys.is_unchanged(watched.first, watched.second);
    };
    if (!std::ranges::all_of(part.watched, is_unchanged)) return false;
    const auto exists = [this](std::string_view key) { return keys.get(key) != nullptr; };
    return !step.needs_absent_keys || part.commands.empty() ||
           std::ranges::none_of(kv::keys_of(part.commands[0].args), exists);
  }

  // Returns the operation with each EVALSHA replaced by EVAL, because stored scripts are not locked
  // and may change between prepare and commit. An unknown SHA-1 is replaced by a name that no
  // script can have.
  [[nodiscard]] Operation with_inlined_scripts(const Operation& operation,
                                               const TransactionRecord& part, Scripts& scripts) {
    Operation inlined = operation;
    ScriptStore stored(keys.rows());
    std::uint64_t size_bytes = 0;
    for (const auto& [database, args] : part.commands) {
      const std::string name = args.size() > 1 ? to_lower(args[0]) : "";
      if (name == "eval" || name == "eval_ro") scripts.try_emplace(sha1_hex(args[1]), args[1]);
      if (!name.starts_with("evalsha")) continue;
      std::string body;
      if (const auto sha1 = sha1_from_hex(args[1]);
          sha1 && stored.find(*sha1, body) == Lookup::kFound)
        scripts.try_emplace(to_lower(args[1]), std::move(body));
      const auto found = scripts.find(to_lower(args[1]));
      const auto words = inlined.arguments.begin() + (args.data() - operation.arguments.data());
      if (found != scripts.end()) words[0] = name == "evalsha" ? "eval" : "eval_ro";
      words[1] = found != scripts.end() ? found->second : std::string_view("unknown");
      size_bytes += words[1].size();
      if (size_bytes > operation.max_transaction_size_bytes) keys.rows().mark_exceeded();
      if (keys.is_too_large()) break;
    }
    if (stored.failed()) keys.fail();
    return inlined;
  }

  // Runs the prepare phase of a two-phase commit: tries this shard's commands without keeping their
  // changes. If they succeed, stores the transaction and locks its keys.
  [[nodiscard]] Result<Outcome> prepare(const CommitStep& step, const Operation& operation,
                                        const TransactionRecord& part) {
    if (guard->prepared.size() >= kMaxPreparedTransactions) return Outcome{Outcome::Kind::kRetry};
    raft::require(guard->prepared.empty() || !guard->is_locked(read_write_set_of(operation)),
                  "a transaction is prepared on locked keys");
    TrialBatch rows(keys.unlimited_rows());
    MachineState trial_state = state;
    Keyspace::Scratch scratch;
    Keyspace trial(rows, trial_state, keys.index(), scratch, keys.rows().budget());
    trial.set_collection_id_tag(guard->ownership->id_tag);
    Result<Outcome> outcome = run_commands(operation, part, trial);
    (void)keys.rows().count_work(trial.rows().work_bytes());
    if (trial.is_too_large()) keys.rows().mark_exceeded();
    if (trial.failed()) keys.fail();
    if (has_succeeded(outcome))
      guard.open_transaction(step, operation, keys.index(), state.time_ms, keys.unlimited_rows());
    return outcome;
  }

  // Runs this shard's commands of a multi-shard transaction, and stores the decision to commit if
  // they succeed. Returns kRetry if the transaction was already aborted.
  [[nodiscard]] Result<Outcome> commit(const CommitStep& step, const Operation& operation,
                                       const TransactionRecord& part) {
    if (step.id.stamp <= guard->max_aborted_stamp)
      return Outcome{.kind = Outcome::Kind::kRetry,
                     .detail = Outcome::AbortedUntilStamp{guard->max_aborted_stamp}};
    Result<Outcome> outcome = run_commands(operation, part, keys);
    if (step.is_broadcast && has_succeeded(outcome) && SplitCommand::is_failure(outcome->reply))
      return outcome;
    const Operation decision{OperationType::kCommitStep, 0, {operation.arguments[0]}};
    if (has_succeeded(outcome))
      guard.open_transaction(step, decision, keys.index(), state.time_ms, keys.unlimited_rows());
    return outcome;
  }

  // Aborts a transaction unless it has committed. The outcome is 1 if it has committed, otherwise
  // 0.
  [[nodiscard]] Outcome abort(TransactionId id) {
    if (Guard::find(guard->committed, id) != nullptr) return {Outcome::Kind::kInteger, 1};
    guard.abort_up_to_stamp(id.stamp, keys.unlimited_rows());
    return {Outcome::Kind::kInteger, 0};
  }

  // Ends a prepared transaction: executes it if it has committed, and releases its locks.
  [[nodiscard]] Result<Outcome> finish_transaction(const CommitStep& step) {
    const OpenTransaction* prepared = Guard::find(guard->prepared, step.id);
    if (prepared == nullptr) return Outcome{};
    if (step.is_committed) {
      if (Result<Outcome> outcome = run_prepared(step.id); !has_succeeded(outcome)) return outcome;
    }
    guard.close_transactions({&step.id, 1}, keys.unlimited_rows());
    raft::require(Guard::find(guard->prepared, step.id) == nullptr,
                  "a finished transaction keeps its locks");
    return Outcome{};
  }

  // Executes a prepared transaction after its commit. The limits are higher than in the prepare
  // phase, because the transaction must not fail now, and may have to store scripts again that were
  // deleted in between.
  [[nodiscard]] Result<Outcome> run_prepared(TransactionId id) {
    constexpr std::uint64_t kLimitFactor = 64;
    std::string bytes;
    TransactionRow row;
    Operation operation;
    if (keys.unlimited_rows().get(transaction_key(id), bytes) != Lookup::kFound ||
        !protobuf::decode<proto::TransactionRow>(bytes, row) ||
        !codec::decode_operation_into(operation, row.operation))
      return Error{"a prepared transaction can't be read"};
    const auto part = read_transaction(Args(operation.arguments).subspan(1));
    if (!part) return damaged_step_error();
    const Budget budget = budget_of(operation, row.operation.size());
    if (!budget.is_urgent)
      keys.rows().set_budget({kLimitFactor * budget.memory_bytes, kLimitFactor * budget.work_bytes,
                              false, budget.change_overhead_bytes});
    operation.max_transaction_size_bytes *= kLimitFactor;
    keys.seed_random_from(row.index);
    const std::uint64_t now_ms = std::exchange(state.time_ms, row.time_ms);
    const ClusterVersion version = std::exchange(state.cluster_version, operation.cluster_version);
    Result<Outcome> outcome = run_commands(operation, *part, keys);
    state.time_ms = now_ms;
    state.cluster_version = version;
    return outcome;
  }
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_COMMIT_STEPS_HPP
