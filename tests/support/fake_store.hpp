// The answers of a node that leads one shard, for the stores of tests. They override what they need.
#pragma once

#include "seshat/kv/replicated_store.hpp"

namespace seshat::tests {

class FakeReports : public KeyReports {
 public:
  [[nodiscard]] bool report_gained_keys(GroupId /*group*/) override { return true; }
  [[nodiscard]] GainedKeys take_gained_keys(GroupId /*group*/) override { return {}; }
  [[nodiscard]] bool report_changed_keys(GroupId /*group*/) override { return true; }
  [[nodiscard]] ChangedKeys take_changed_keys(GroupId /*group*/) override { return {}; }
  void ignore_changed_keys(GroupId /*group*/) override {}
};

class FakeBackups : public BackupSource {
 public:
  void begin(const std::function<void(Result<BackupStart>)>& done) override {
    done(Error{"ERR backups are not available here"});
  }
  void read(std::uint64_t /*id*/, const std::function<void(Result<std::string>)>& done) override {
    done(Error{"ERR backups are not available here"});
  }
  void include_users(std::uint64_t /*id*/) override {}
  void end(std::uint64_t /*id*/) override {}
};

class FakeStore : public ReplicatedStore {
 public:
  [[nodiscard]] const RoutingTable& routing() const override {
    return shared_default<RoutingTable>();
  }
  [[nodiscard]] KeyReports& reports() override { return shared_default<FakeReports>(); }
  [[nodiscard]] BackupSource& backups() override { return shared_default<FakeBackups>(); }
  [[nodiscard]] std::optional<bool> leads(GroupId /*group*/) const override { return true; }
  [[nodiscard]] bool was_master(GroupId /*group*/, std::uint64_t /*ms*/) const override {
    return false;
  }
  [[nodiscard]] std::uint64_t replica_number(GroupId /*group*/) const override { return 1; }
  void read_remotely(GroupId /*group*/, WriteMark /*after*/, std::string /*body*/,
                     Waiter& waiter) override {
    waiter.failed(Refusal::kNotLeader);
  }
  [[nodiscard]] bool awaits_leader(GroupId /*group*/) const override { return true; }
  void propose_multi_shard(const Operation& /*operation*/, std::uint64_t /*waited_ms*/,
                           Waiter& waiter) override {
    waiter.failed(Refusal::kNotLeader);
  }
  [[nodiscard]] WriteMark last_commit_step(GroupId /*group*/) const override { return {}; }
  [[nodiscard]] const SharedGuard& guard(GroupId /*group*/) const override {
    return shared_default<SharedGuard>();
  }
  void await_change(GroupId /*group*/, std::function<void()> work) override {
    post(std::move(work));
  }
  [[nodiscard]] KeyUnits former_slots() const override { return {}; }
  [[nodiscard]] bool forwards(bool /*follows_moved*/) const override { return false; }
  [[nodiscard]] bool redirects(GroupId /*group*/, bool /*follows_moved*/) const override {
    return false;
  }
  [[nodiscard]] ChangedUsers take_changed_users() override { return {}; }
  [[nodiscard]] bool has_cluster_users() override { return true; }
  [[nodiscard]] const DatabaseNumbers& databases(GroupId /*group*/) const override {
    return shared_default<DatabaseNumbers>();
  }
  [[nodiscard]] KeyUses* key_uses(GroupId /*group*/) override { return nullptr; }
  [[nodiscard]] ReadTimes times(GroupId /*group*/, bool /*read_only*/) const override { return {}; }
  [[nodiscard]] ClusterVersion cluster_version() const override { return ClusterVersion::k1_0; }
  [[nodiscard]] bool all_have_lua() const override { return true; }
  [[nodiscard]] bool pause_if_full(GroupId /*group*/) override { return false; }
  [[nodiscard]] bool pause_for_version() override { return false; }
  [[nodiscard]] bool has_sql() const override { return false; }
};

}  // namespace seshat::tests
