// The answers of a node that leads one shard, for the stores of tests. They override what they need.
#pragma once

#include "seshat/kv/replicated_store.hpp"

namespace seshat::tests {

class FakeReports : public KeyChangeTracker {
 public:
  [[nodiscard]] bool start_tracking_ready_keys(GroupId /*group*/) override { return true; }
  [[nodiscard]] ReadyKeys take_ready_keys(GroupId /*group*/) override { return {}; }
  [[nodiscard]] bool start_tracking_changed_keys(GroupId /*group*/) override { return true; }
  [[nodiscard]] ChangedKeys take_changed_keys(GroupId /*group*/) override { return {}; }
  void stop_tracking_changed_keys(GroupId /*group*/) override {}
};

class FakeStore : public ReplicatedStore {
 public:
  [[nodiscard]] const RoutingTable& routing_table() const override {
    return default_instance<RoutingTable>();
  }
  [[nodiscard]] KeyChangeTracker& key_change_tracker() override {
    return default_instance<FakeReports>();
  }
  [[nodiscard]] std::optional<bool> is_leader_of(GroupId /*group*/) const override { return true; }
  [[nodiscard]] bool may_have_led_within(GroupId /*group*/, std::uint64_t /*ms*/) const override {
    return false;
  }
  [[nodiscard]] std::uint64_t replica_generation(GroupId /*group*/) const override { return 1; }
  void read_remotely(GroupId /*group*/, WriteTicket /*after*/, std::string /*body*/,
                     Waiter& waiter) override {
    waiter.on_failed(Refusal::kNotLeader);
  }
  [[nodiscard]] bool should_wait_for_election(GroupId /*group*/) const override { return true; }
  void propose_multi_shard(const Operation& /*operation*/, std::uint64_t /*waited_ms*/,
                           Waiter& waiter) override {
    waiter.on_failed(Refusal::kNotLeader);
  }
  [[nodiscard]] WriteTicket last_commit_step_ticket(GroupId /*group*/) const override { return {}; }
  [[nodiscard]] const PublishedAccessState& access_state(GroupId /*group*/) const override {
    return default_instance<PublishedAccessState>();
  }
  void run_on_shard_change_or_tick(GroupId /*group*/, std::function<void()> work) override {
    post(std::move(work));
  }
  [[nodiscard]] SlotAndDatabaseBitset recently_moved_slots() const override { return {}; }
  [[nodiscard]] bool would_redirect_write(GroupId /*group*/) const override { return false; }
  void query_replica_progress(GroupId, const ProgressCallback& done) override {
    done(ReplicaProgress{});
  }
  [[nodiscard]] ChangedUsers take_changed_users() override { return {}; }
  [[nodiscard]] bool has_loaded_acl_users() override { return true; }
  [[nodiscard]] bool has_current_acl_users() override { return true; }
  [[nodiscard]] virtual const OrderedMap& cached_rows(GroupId group) const = 0;
  [[nodiscard]] virtual const DatabaseStorageNumbers& database_storage_numbers(
      GroupId /*group*/) const {
    return default_instance<DatabaseStorageNumbers>();
  }
  [[nodiscard]] LiveShard live_shard(GroupId group) override {
    return {&cached_rows(group), &default_instance<std::mutex>(), &database_storage_numbers(group),
            key_access_times(group)};
  }
  // The view is valid only until the rows change.
  [[nodiscard]] ShardView open_view(GroupId group, std::uint32_t database) override {
    return view_of(group, database, {std::shared_ptr<void>(), &cached_rows(group)});
  }
  [[nodiscard]] ShardView view_of(GroupId group, std::uint32_t database,
                                  std::shared_ptr<const OrderedMap> rows) const {
    return {std::move(rows), access_state(group).latest(),
            database_storage_numbers(group).storage_number(database)};
  }
  [[nodiscard]] std::shared_ptr<const ShardView> hold_view(GroupId, std::uint32_t) override {
    std::abort();
  }
  [[nodiscard]] bool can_pause_before_writes(GroupId /*group*/) const override { return false; }
  void pause_before_write(GroupId, WriteTicket, ApplyPauses::Callback) override { std::abort(); }
  [[nodiscard]] virtual KeyAccessTimes* key_access_times(GroupId /*group*/) { return nullptr; }
  [[nodiscard]] ExpiryCheckTimes expiry_check_times(GroupId /*group*/,
                                                    bool /*read_only*/) const override {
    return {};
  }
  [[nodiscard]] ClusterVersion cluster_version() const override { return ClusterVersion::kNewest; }
  [[nodiscard]] bool knows_cluster_version() const override {
    return cluster_version() != ClusterVersion{};
  }
  [[nodiscard]] bool all_nodes_have_lua() const override { return true; }
  [[nodiscard]] bool pause_if_backlog_full(GroupId /*group*/) override { return false; }
};

}  // namespace seshat::tests
