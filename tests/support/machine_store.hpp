// A ReplicatedStore of one node: proposals wait until the test commits them to a real state machine.
#ifndef SESHAT_TESTS_SUPPORT_MACHINE_STORE_HPP
#define SESHAT_TESTS_SUPPORT_MACHINE_STORE_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/state_machine.hpp"
#include "support/catch.hpp"
#include "support/fake_store.hpp"
#include "support/memory_store.hpp"

namespace seshat::tests {

class MachineStore final : public FakeStore, public KeyChangeTracker {
 public:
  // Commits and applies everything that was proposed, in as few batches as possible. Returns the number of entries.
  std::size_t commit() {
    if (entries_.empty()) return 0;
    const std::vector<raft::Entry> entries = std::exchange(entries_, {});
    const std::vector<Waiter*> waiters = std::exchange(waiters_, {});
    std::vector<Outcome> outcomes;
    while (outcomes.size() < entries.size()) {
      fuzz::DirectBatch batch(map);
      const auto next = entries.begin() + static_cast<std::ptrdiff_t>(outcomes.size());
      const auto applied = machine.apply(batch, {next, entries.end()});
      REQUIRE(applied);
      outcomes.insert(outcomes.end(), applied->begin(), applied->end());
      machine.on_batch_visible();
    }
    applied_ = entries.back().index;
    for (std::size_t i = 0; i < waiters.size(); ++i) {
      if (refuses_outcomes) waiters[i]->on_failed(Refusal::kOutcomeUnknown);
      if (!refuses_outcomes) waiters[i]->on_done(outcomes[i]);
    }
    return entries.size();
  }
  [[nodiscard]] std::size_t proposed() const { return entries_.size(); }
  [[nodiscard]] Index applied() const { return applied_; }
  [[nodiscard]] ClusterVersion cluster_version() const override { return version; }

  WriteTicket propose(GroupId /*group*/, Operation operation, Waiter& waiter) override {
    if (refusal) {
      waiter.on_failed(*refusal);
      return {};
    }
    operation.time_ms = time_ms;
    operation.cluster_version = cluster_version();
    entries_.push_back({Term{1}, ++last_, raft::EntryType::kNormal,
                        std::make_shared<const std::string>(codec::encode(operation))});
    waiters_.push_back(&waiter);
    return forwards_writes ? WriteTicket{{}, last_.value} : WriteTicket{last_};
  }
  [[nodiscard]] bool can_read_now(GroupId /*group*/, WriteTicket after,
                                  bool /*read_only*/) override {
    return !refusal && !forwards_writes && applied_ >= after.index;
  }
  void notify_when_readable(GroupId /*group*/, WriteTicket /*after*/, bool /*read_only*/,
                            Waiter& waiter) override {
    refusal ? waiter.on_failed(*refusal) : waiter.on_read_allowed();
  }
  [[nodiscard]] bool would_redirect_write(GroupId /*group*/) const override {
    return refusal == Refusal::kNotLeader && !forwards_writes;
  }
  [[nodiscard]] KeyChangeTracker& key_change_tracker() override { return *this; }
  [[nodiscard]] bool start_tracking_ready_keys(GroupId /*group*/) override {
    return machine.ready_key_reports().enable_and_confirm_reporting();
  }
  [[nodiscard]] ReadyKeys take_ready_keys(GroupId /*group*/) override {
    return machine.ready_key_reports().take_reports_up_to(applied_);
  }
  [[nodiscard]] bool start_tracking_changed_keys(GroupId /*group*/) override {
    return machine.changed_key_reports().enable_and_confirm_reporting();
  }
  [[nodiscard]] ChangedKeys take_changed_keys(GroupId /*group*/) override {
    return machine.changed_key_reports().take_reports_up_to(applied_);
  }
  void stop_tracking_changed_keys(GroupId /*group*/) override {
    machine.changed_key_reports().disable_reporting();
  }
  [[nodiscard]] ChangedUsers take_changed_users() override {
    return machine.user_change_queue().take_changes();
  }
  [[nodiscard]] const OrderedMap& cached_rows(GroupId /*group*/) const override { return map; }
  [[nodiscard]] const DatabaseStorageNumbers& database_storage_numbers(
      GroupId /*group*/) const override {
    return machine.database_storage_numbers();
  }
  [[nodiscard]] KeyAccessTimes* key_access_times(GroupId /*group*/) override {
    return &machine.key_access_times();
  }
  void read_from_disk(GroupId /*group*/, DiskReadKind,
                      std::function<void(const OrderedMap&)> work) override {
    work(map);
  }
  void post(std::function<void()> work) override { work(); }
  [[nodiscard]] std::string format_refusal_error(GroupId /*group*/, std::optional<Slot> /*slot*/,
                                                 Refusal refused,
                                                 ClientPort /*port*/) const override {
    const bool moves = refused == Refusal::kNotLeader || refused == Refusal::kNoQuorum;
    return moves ? "MOVED 2" : "ERR outcome unknown";
  }
  [[nodiscard]] bool is_disk_full(GroupId) const override { return false; }
  void send_admin_request(AdminRequest /*request*/, std::function<void(CallReply)> done) override {
    done(call_reply(CallStatus::kAccepted));
  }

  KeyValueStateMachine machine;
  MemoryMap map;
  std::uint64_t time_ms = 1000;
  std::optional<Refusal> refusal;  // of everything
  bool refuses_outcomes = false;   // what was applied is reported as unknown
  ClusterVersion version = ClusterVersion::kNewest;
  bool forwards_writes = false;  // as a follower does

 private:
  std::vector<raft::Entry> entries_;
  std::vector<Waiter*> waiters_;
  Index last_;
  Index applied_;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_MACHINE_STORE_HPP
