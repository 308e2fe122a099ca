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
// kFinish runs with the time and the random numbers of kPrepare, on keys that could not change. So it
// has the replies that kPrepare has returned, and stays within the limits.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_SHARDS_COMMIT_STEPS_HPP
#define SESHAT_KV_SHARDS_COMMIT_STEPS_HPP

#include <functional>
#include <map>
#include <optional>
#include <string>

#include "seshat/cluster/replica.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/shards/guard_writer.hpp"

namespace seshat {

// Keeps its changes to itself.
class TrialBatch final : public Batch {
 public:
  explicit TrialBatch(const OrderedMap& below) : below_(below) {}

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const auto found = changes_.find(key);
    if (found == changes_.end()) return below_.get(key, value);
    if (!found->second) return Lookup::kAbsent;
    value = *found->second;
    return Lookup::kFound;
  }
  void put(std::string_view key, std::string_view value) override {
    changes_[std::string(key)] = value;
  }
  void erase(std::string_view key) override { changes_[std::string(key)].reset(); }
  void undo() override { changes_.clear(); }

 private:
  const OrderedMap& below_;
  std::map<std::string, std::optional<std::string>, std::less<>> changes_;
};

// For one entry.
struct CommitSteps {
  // Each entry looks at all of them.
  static constexpr std::size_t kMaxPrepared = 1024;

  Keyspace& keys;
  MachineState& state;
  GuardWriter& guard;
  std::function<Result<Outcome>(const Operation&, const TransactionRecord&, Keyspace&)> run;
  std::function<Budget(const Operation&, std::size_t size_bytes)> budget_of;

  [[nodiscard]] Result<Outcome> apply(const Operation& operation) {
    const std::optional<CommitStep> step = commit_step_of(operation);
    if (!step) return damaged();
    if (step->kind == CommitStep::Kind::kFinish) return finish(*step);
    if (step->kind == CommitStep::Kind::kAbort) return abort(step->id);
    if (step->kind == CommitStep::Kind::kForget) {
      guard.close(step->forgotten, keys.unlimited_rows());
      return Outcome{};
    }
    const auto part = read_transaction(Args(operation.arguments).subspan(1));
    if (!part) return damaged();
    if (!check_conditions(*step, *part)) return Outcome{Outcome::Kind::kNone};
    // For reads of several shards (server/requests/multi_shard.hpp).
    if (state.removals_since == Index{} && !part->commands.empty() &&
        !footprint_of(operation).writes)
      state.removals_since = keys.index();
    return step->kind == CommitStep::Kind::kPrepare ? prepare(*step, operation, *part)
                                                    : commit(*step, operation, *part);
  }

 private:
  [[nodiscard]] static Error damaged() { return Error{"a step of a transaction is damaged"}; }
  [[nodiscard]] bool has_run(const Result<Outcome>& outcome) const {
    return outcome && outcome->kind == Outcome::Kind::kReply && !keys.is_too_large() &&
           !keys.failed();
  }

  [[nodiscard]] bool check_conditions(const CommitStep& step, const TransactionRecord& part) {
    const auto is_unchanged = [this](const auto& watched) {
      return keys.is_unchanged(watched.first, watched.second);
    };
    if (!std::ranges::all_of(part.watched, is_unchanged)) return false;
    const auto exists = [this](std::string_view key) { return keys.get(key) != nullptr; };
    return !step.needs_absent_keys || part.commands.empty() ||
           std::ranges::none_of(kv::keys_of(part.commands[0].args), exists);
  }

  [[nodiscard]] Result<Outcome> prepare(const CommitStep& step, const Operation& operation,
                                        const TransactionRecord& part) {
    if (guard->prepared.size() >= kMaxPrepared) return Outcome{Outcome::Kind::kRetry};
    TrialBatch rows(keys.unlimited_rows());
    MachineState trial_state = state;
    Keyspace::Scratch scratch;
    Keyspace trial(rows, trial_state, keys.index(), scratch, keys.rows().budget());
    trial.tag_collections(guard->ownership->id_tag);
    Result<Outcome> outcome = run(operation, part, trial);
    (void)keys.rows().count_work(trial.rows().work_bytes());
    if (trial.is_too_large()) keys.rows().exceed();
    if (trial.failed()) keys.fail();
    if (has_run(outcome))
      guard.open(step, operation, keys.index(), state.time_ms, keys.unlimited_rows());
    return outcome;
  }

  // The coordinator needs a higher stamp than the one in kRetry.
  [[nodiscard]] Result<Outcome> commit(const CommitStep& step, const Operation& operation,
                                       const TransactionRecord& part) {
    if (step.id.stamp <= guard->aborted_until)
      return Outcome{Outcome::Kind::kRetry, static_cast<std::int64_t>(guard->aborted_until)};
    Result<Outcome> outcome = run(operation, part, keys);
    const Operation decision{OperationType::kCommitStep, 0, {operation.arguments[0]}};
    if (has_run(outcome))
      guard.open(step, decision, keys.index(), state.time_ms, keys.unlimited_rows());
    return outcome;
  }

  [[nodiscard]] Outcome abort(TransactionId id) {
    if (Guard::find(guard->committed, id) != nullptr) return {Outcome::Kind::kInteger, 1};
    guard.abort_until(id.stamp, keys.unlimited_rows());
    return {Outcome::Kind::kInteger, 0};
  }

  [[nodiscard]] Result<Outcome> finish(const CommitStep& step) {
    const OpenTransaction* prepared = Guard::find(guard->prepared, step.id);
    if (prepared == nullptr) return Outcome{};
    if (step.is_committed) {
      if (Result<Outcome> outcome = run_prepared(step.id); !has_run(outcome)) return outcome;
    }
    guard.close({&step.id, 1}, keys.unlimited_rows());
    return Outcome{};
  }

  // The limits are doubled, because other entries may have changed the list of scripts.
  [[nodiscard]] Result<Outcome> run_prepared(TransactionId id) {
    std::string bytes;
    TransactionRow row;
    Operation operation;
    if (keys.unlimited_rows().get(transaction_key(id), bytes) != Lookup::kFound ||
        !protobuf::decode<proto::TransactionRow>(bytes, row) ||
        !codec::decode_operation_into(operation, row.operation))
      return Error{"a prepared transaction can't be read"};
    const auto part = read_transaction(Args(operation.arguments).subspan(1));
    if (!part) return damaged();
    const Budget budget = budget_of(operation, row.operation.size());
    if (!budget.is_urgent) keys.rows().set_budget({2 * budget.memory_bytes, 2 * budget.work_bytes});
    operation.max_transaction_size_bytes *= 2;
    keys.use_randoms_of(row.index);
    const std::uint64_t now_ms = std::exchange(state.time_ms, row.time_ms);
    Result<Outcome> outcome = run(operation, *part, keys);
    state.time_ms = now_ms;
    return outcome;
  }
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_COMMIT_STEPS_HPP
