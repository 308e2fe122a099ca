// `seshat recover`: the last directory of a cluster that lost its majority becomes a cluster of one.
#include "seshat/add_ons/cli/recovery/store.hpp"

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "support/catch.hpp"
#include "support/memory_disk.hpp"
#include "support/store_harness.hpp"

namespace seshat::recovery_test {

using namespace seshat::tests;

namespace {

using Voters = std::vector<NodeId>;

const std::string kOldCluster(32, 'a');
const Voters kAll = {NodeId{1}, NodeId{2}, NodeId{3}};
const Voters kOnlySelf = {NodeId{1}};

raft::Entry configuration(std::uint64_t term, std::uint64_t index, raft::Configuration members) {
  raft::Entry entry{Term{term}, Index{index}, raft::EntryType::kConfigChange, nullptr};
  entry.configuration = std::make_shared<const raft::Configuration>(std::move(members));
  return entry;
}

std::string record_of_members(std::uint64_t incarnation) {
  ClusterMembership membership;
  membership.cluster_id = kOldCluster;
  membership.membership_version = 1;
  for (const NodeId id : kAll) {
    NodeInfo& info = membership.members[id];
    info.id = id;
    info.addr = "node-" + std::to_string(id.value) + ":7379";
    info.incarnation = incarnation + id.value - 1;
    info.joined_at_ms = 1;
  }
  const std::string record = codec::encode(membership);
  Operation operation;
  operation.type = OperationType::kSetMembership;
  operation.arguments = {record};
  return codec::encode(operation);
}

// The disk of node 1 of three after kill -9. The node has applied entries 1 to 3 of the data group,
// and `rest` is in its log.
MemoryDisk survivor(std::vector<raft::Entry> rest = {}) {
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = 1});
  const std::uint64_t incarnation = node->identity().incarnation;
  node->set_cluster_id(kOldCluster);
  const std::vector<raft::Entry> system = {configuration(1, 1, {kAll, {}, {}}),
                                           entry(1, 2, record_of_members(incarnation))};
  node.append(kSystem, write(1, system, raft::HardState{Term{1}, {}, {}}));
  node.apply(kSystem, system);
  const std::vector<raft::Entry> data = {configuration(1, 1, {kAll, {}, {}}),
                                         entry(1, 2, set_operation("a", "1")),
                                         entry(1, 3, set_operation("b", "2"))};
  node.append(kData, write(1, data, raft::HardState{Term{4}, NodeId{2}, {}}));
  node.apply(kData, data);
  REQUIRE(eventually([&] { return node->log_stats(kData).durable_applied_index == Index{3}; }));
  if (!rest.empty()) node.append(kData, write(2, std::move(rest)));
  return disk.after_kill();
}

StoreOptions options_on(rocksdb::Env& env) { return options_for("/data", &env); }

Result<StoppedNodeSummary> examine(MemoryDisk& disk) {
  const auto env = disk.env();
  return OfflineRecovery::examine_data_dir(options_on(*env));
}

Result<StoppedNodeSummary> recover(MemoryDisk& disk) {
  const auto env = disk.env();
  return OfflineRecovery::recover_as_only_voter(options_on(*env));
}

// Without files that RocksDB is about to delete. Closing it may leave some, which the next open
// removes.
std::map<std::string, std::string> contents(const MemoryDisk& disk) {
  std::map<std::string, std::string> contents;
  for (const std::string& file : disk.files()) {
    if (!file.ends_with(".trash")) contents[file] = disk.content(file);
  }
  return contents;
}

// Starts the Raft core of a group as a node does, and lets it elect itself. Returns the entries
// that it commits then.
std::vector<raft::Entry> committed_alone(raft::Restored restored, const Voters& by_settings) {
  raft::Config config;
  config.id = NodeId{1};
  config.voters = by_settings;
  raft::Raft raft(config, std::move(restored), 0);
  raft.set_may_vote(true);
  std::vector<raft::Entry> committed;
  for (std::uint64_t now_ms = 0; now_ms < 10'000; now_ms += 10) {
    raft.tick(now_ms);
    while (raft.has_ready()) {
      const raft::Ready ready = raft.take_ready(now_ms);
      CHECK(ready.messages.empty());
      if (ready.write) raft.synced(now_ms, ready.write->id);
      committed.insert(committed.end(), ready.committed.begin(), ready.committed.end());
      if (!ready.committed.empty()) raft.applied(now_ms, ready.committed.back().index);
    }
  }
  CHECK(raft.is_leader());
  return committed;
}

}  // namespace

TEST_CASE("looking at a survivor changes no file", "[store][recover]") {
  MemoryDisk disk = survivor({entry(2, 4, set_operation("c", "3"))});
  const auto before = contents(disk);
  const auto node = examine(disk);
  REQUIRE(node);
  CHECK(contents(disk) == before);
  CHECK(node->identity.id == NodeId{1});
  CHECK(node->identity.cluster_id == kOldCluster);
  CHECK(node->membership.members.size() == 3);
  CHECK_FALSE(node->is_only_voter);
  CHECK_FALSE(node->was_learner);
  CHECK(node->commit_index == Index{3});
  CHECK(node->last_index == Index{4});
  CHECK(node->last_term == Term{2});
  CHECK(node->key_count == 2);
  CHECK(node->last_write_at_ms == 1'000);
}

TEST_CASE("a recovered node is the only voter, and commits everything that is in its log",
          "[store][recover]") {
  MemoryDisk disk = survivor({entry(2, 4, set_operation("c", "3")),
                              configuration(2, 5, {{NodeId{1}, NodeId{2}, NodeId{4}}, kAll, {}})});
  const auto recovered = recover(disk);
  REQUIRE(recovered);
  CHECK(recovered->is_only_voter);
  CHECK(recovered->identity.cluster_id.size() == 32);
  CHECK(recovered->identity.cluster_id != kOldCluster);

  Node node(disk);
  CHECK(node->identity() == recovered->identity);
  CHECK(node->identity().origin.initial_members.size() == 1);
  const ClusterMembership membership = node.system_machine.restored_membership().value();
  CHECK(membership.cluster_id == recovered->identity.cluster_id);
  CHECK(membership.previous_cluster_id == kOldCluster);
  REQUIRE(membership.members.size() == 1);
  CHECK(membership.members.at(NodeId{1}).incarnation == node->identity().incarnation);

  CHECK(committed_alone(node.system, kAll).size() == 1);  // the entry of the new term
  const std::vector<raft::Entry> committed = committed_alone(node.data, kAll);
  REQUIRE(committed.size() == 4);
  CHECK(*committed[0].data == set_operation("c", "3"));
  CHECK(committed[2].configuration->voters == kOnlySelf);
  node.apply(kData, {committed.begin(), committed.begin() + 3});
  read_disk(*node, kData, [](const OrderedMap& map) {
    CHECK(KeyValueStateMachine().load_state(map)->key_count == 3);
  });
}

TEST_CASE("recovery can be repeated, and then changes nothing", "[store][recover]") {
  MemoryDisk disk = survivor();
  const auto first = recover(disk);
  REQUIRE(first);
  const auto before = contents(disk);
  CHECK(recover(disk)->identity == first->identity);
  CHECK(contents(disk) == before);
}

// Makes `disk` look as if `release` had written it, in a cluster of `version`.
void pretend_release(MemoryDisk& disk, const std::string& release, ClusterVersion version) {
  StoppedNodeSummary node = *examine(disk);
  node.identity.last_writer_version = release;
  node.membership.version = record_format_version(version);
  tamper(*disk.env(), store_detail::kSystemData, "membership", codec::encode(node.membership));
  tamper(*disk.env(), store_detail::kDefaultColumnFamily, "identity", codec::encode(node.identity));
  with_database(*disk.env(), [](rocksdb::DB&, const auto&) {});  // moves the WAL into tables
}

std::string refusal_of(MemoryDisk& disk) {
  const auto before = contents(disk);
  const auto env = disk.env();
  const auto store = Store::open(options_on(*env));
  REQUIRE_FALSE(store);
  CHECK(contents(disk) == before);
  return store.error().text;
}

TEST_CASE("the first start after an upgrade records the new version on disk", "[store]") {
  MemoryDisk disk = survivor();
  pretend_release(disk, previous_release() + ".0", ClusterVersion::kPrevious);
  CHECK(examine(disk)->identity.last_writer_version == previous_release() + ".0");
  {
    const Node upgraded(disk);
  }
  CHECK(examine(disk)->identity.last_writer_version == kVersion);
}

TEST_CASE("data from before the previous release is refused untouched, with the step", "[store]") {
  MemoryDisk disk = survivor();
  pretend_release(disk, GENERATE(as<std::string>{}, "", "0.5.0", "1.1.9", previous_release()), {});
  CHECK_THAT(refusal_of(disk), ContainsSubstring(upgrade_advice()));
}

TEST_CASE("data with an old entry that is not applied yet is refused untouched", "[store]") {
  Operation operation{OperationType::kSet, 1, {"c", "3"}};
  operation.cluster_version = {};
  MemoryDisk disk = survivor({entry(2, 4, codec::encode(operation))});
  pretend_release(disk, previous_release(), ClusterVersion::kPrevious);
  CHECK(examine(disk));  // earlier entries have raised the version of the shard
  const AppliedState old_state{.applied_index = Index{3}, .applied_term = Term{1}};
  tamper(*disk.env(), store_detail::kFirstShardData, std::string(kAppliedStateRowKey),
         codec::encode(old_state));
  CHECK_THAT(refusal_of(disk), ContainsSubstring("an entry of group 1 is not applied yet"));
}

// A crash leaves either the old cluster or the new one, and the command can be repeated.
TEST_CASE("recovery survives a power failure at any moment", "[store][recover][long][nightly]") {
  MemoryDisk original = survivor({entry(2, 4, set_operation("c", "3"))});
  bool was_old = false;
  bool was_new = false;
  for (std::uint64_t operation = 1;; ++operation) {
    MemoryDisk disk = original.after_kill();
    disk.cut_power_at(disk.operations() + operation, operation);
    (void)recover(disk);
    const bool was_cut = disk.is_off();
    MemoryDisk after = disk.after_cut();
    INFO("operation " << operation);
    const auto found = examine(after);
    REQUIRE((found ? "" : found.error().text) == std::string());
    (found->is_only_voter ? was_new : was_old) = true;
    CHECK(found->is_only_voter == (found->identity.cluster_id != kOldCluster));
    CHECK(found->last_index == Index{found->is_only_voter ? 5U : 4U});
    REQUIRE(recover(after));
    const Node node(after);
    CHECK(node.system_machine.restored_membership()->members.size() == 1);
    if (!was_cut) break;
  }
  CHECK(was_old);
  CHECK(was_new);
}

TEST_CASE("a node survives a power failure while it creates new shards", "[store][crash]") {
  const std::vector<GroupInfo> groups = all_groups_of(initial_shard_map(2));
  const GroupId shard = initial_shard_map(2).shards.back().id;
  MemoryDisk original = survivor();
  bool was_cut = true;
  for (std::uint64_t operation = 1; was_cut; ++operation) {
    INFO("operation " << operation);
    MemoryDisk disk = original.after_kill();
    {
      Node node(disk);
      disk.cut_power_at(disk.operations() + operation, operation);
      REQUIRE(node->open_groups(groups));
      was_cut = disk.is_off();
    }
    MemoryDisk after = disk.after_cut();
    const auto found = examine(after);
    REQUIRE((found ? "" : found.error().text) == std::string());
    for (const Index last_index : {Index{0}, Index{1}}) {
      KeyValueStateMachine machine;
      Node node(after);
      REQUIRE(node->open_groups(groups));
      const auto restored = node->restore(shard, machine);
      REQUIRE((restored && restored->entries.size() == last_index.value));
      node.append(shard, write(1, {entry(1, 1, "")}, raft::HardState{Term{1}, {}, {}}));
    }
  }
}

TEST_CASE("a directory without data is not recovered, and nothing is created", "[store][recover]") {
  MemoryDisk disk;
  CHECK_THAT(recover(disk).error().text, ContainsSubstring("/data does not exist"));
  CHECK(disk.files().empty());
  {
    Node node(disk);
  }
  const auto before = contents(disk);
  CHECK_THAT(recover(disk).error().text, ContainsSubstring("never received any data"));
  CHECK(contents(disk) == before);
}

TEST_CASE("a node that runs is not recovered", "[store][recover]") {
  MemoryDisk disk = survivor();
  const Node running(disk);
  const auto env = disk.env();
  CHECK_FALSE(OfflineRecovery::recover_as_only_voter(options_on(*env)));
}

TEST_CASE("a directory that lost synced data is not recovered, and stays as it is",
          "[store][recover]") {
  MemoryDisk disk = survivor();
  for (const std::string& file : disk.files()) {
    if (file.ends_with(".log")) disk.set_content(file, disk.content(file).substr(0, 100));
  }
  const auto before = contents(disk);
  CHECK_THAT(recover(disk).error().text, ContainsSubstring("synced data is missing or damaged"));
  CHECK(contents(disk) == before);
}

TEST_CASE("what a learner and a removed node had can be recovered, too", "[store][recover]") {
  MemoryDisk learner = survivor({configuration(2, 4, {{NodeId{2}, NodeId{3}}, {}, {NodeId{1}}})});
  CHECK(examine(learner)->was_learner);
  CHECK(recover(learner)->is_only_voter);

  MemoryDisk removed = survivor({configuration(2, 4, {kOnlySelf, {}, {}})});
  {
    Node node(removed);
    node->mark_node_removed();
    REQUIRE(eventually([&] { return node->stats().wal_sync_count != 0; }));
  }
  CHECK(examine(removed)->identity.was_removed);
  CHECK_FALSE(recover(removed)->identity.was_removed);
  Node node(removed);
  CHECK(committed_alone(node.data, kAll).back().term > Term{2});
}

}  // namespace seshat::recovery_test
