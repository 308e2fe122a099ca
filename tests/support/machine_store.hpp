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

class MachineStore final : public FakeStore, public KeyReports {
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
      machine.committed();
    }
    applied_ = entries.back().index;
    for (std::size_t i = 0; i < waiters.size(); ++i) {
      if (refuses_outcomes) waiters[i]->failed(Refusal::kUnknown);
      if (!refuses_outcomes) waiters[i]->done(outcomes[i]);
    }
    return entries.size();
  }
  [[nodiscard]] std::size_t proposed() const { return entries_.size(); }
  [[nodiscard]] Index applied() const { return applied_; }

  WriteMark propose(GroupId /*group*/, Operation operation, Waiter& waiter) override {
    if (refusal) {
      waiter.failed(*refusal);
      return {};
    }
    operation.time_ms = time_ms;
    entries_.push_back({Term{1}, ++last_, raft::EntryType::kNormal,
                        std::make_shared<const std::string>(codec::encode(operation))});
    waiters_.push_back(&waiter);
    return forwards_writes ? WriteMark{{}, last_.value} : WriteMark{last_};
  }
  [[nodiscard]] bool readable(GroupId /*group*/, WriteMark after, bool /*read_only*/) override {
    return !refusal && !forwards_writes && applied_ >= after.index;
  }
  void read(GroupId /*group*/, WriteMark /*after*/, bool /*read_only*/, Waiter& waiter) override {
    refusal ? waiter.failed(*refusal) : waiter.readable();
  }
  [[nodiscard]] bool redirects(GroupId /*group*/, bool /*follows_moved*/) const override {
    return refusal == Refusal::kNotLeader && !forwards_writes;
  }
  [[nodiscard]] KeyReports& reports() override { return *this; }
  [[nodiscard]] bool report_gained_keys(GroupId /*group*/) override {
    return machine.gains().listen();
  }
  [[nodiscard]] GainedKeys take_gained_keys(GroupId /*group*/) override {
    return machine.gains().take(applied_);
  }
  [[nodiscard]] bool report_changed_keys(GroupId /*group*/) override {
    return machine.changes().listen();
  }
  [[nodiscard]] ChangedKeys take_changed_keys(GroupId /*group*/) override {
    return machine.changes().take(applied_);
  }
  void ignore_changed_keys(GroupId /*group*/) override { machine.changes().ignore(); }
  [[nodiscard]] ChangedUsers take_changed_users() override { return machine.users().take(); }
  [[nodiscard]] const OrderedMap& cached(GroupId /*group*/) const override { return map; }
  [[nodiscard]] const DatabaseNumbers& databases(GroupId /*group*/) const override {
    return machine.databases();
  }
  [[nodiscard]] KeyUses* key_uses(GroupId /*group*/) override { return &machine.uses(); }
  void read_from_disk(GroupId /*group*/, DiskRead,
                      std::function<void(const OrderedMap&)> work) override {
    work(map);
  }
  void post(std::function<void()> work) override { work(); }
  [[nodiscard]] std::string refusal_text(GroupId /*group*/, std::optional<Slot> /*slot*/,
                                         Refusal refused, bool /*by_tls*/) const override {
    const bool moves = refused == Refusal::kNotLeader || refused == Refusal::kNoQuorum;
    return moves ? "MOVED 2" : "ERR outcome unknown";
  }
  [[nodiscard]] bool disk_is_full(GroupId) const override { return false; }
  void administer(AdminRequest /*request*/, std::function<void(CallReply)> done) override {
    done(call_reply(CallStatus::kAccepted));
  }

  KeyValueMachine machine;
  MemoryMap map;
  std::uint64_t time_ms = 1000;
  std::optional<Refusal> refusal;  // of everything
  bool refuses_outcomes = false;   // what was applied is reported as unknown
  bool forwards_writes = false;    // as a follower does

 private:
  std::vector<raft::Entry> entries_;
  std::vector<Waiter*> waiters_;
  Index last_;
  Index applied_;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_MACHINE_STORE_HPP
