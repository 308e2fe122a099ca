// Nodes compare what they have written: a node whose data is wrong stops, and the others serve.
#include <string>
#include <string_view>

#include "harness.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/group.hpp"

namespace seshat::tests::divergence_detector_test {
namespace {

// Changes the value of a string in the database of a node that was stopped with SIGTERM.
void change_on_disk(const Cluster& cluster, int node, std::string_view key, std::string_view text) {
  StoreOptions options;
  options.data_dir = cluster.data_dir(node);
  options.node_id = NodeId{static_cast<std::uint64_t>(node)};
  options.groups_to_open = {kSystemGroup, kFirstDataGroup};
  StoreDatabase database(std::move(options));
  const Result<void> opened = database.open([](const std::string&) {});
  REQUIRE(opened);
  const StoreGroup group({kFirstDataGroup}, database, nullptr);
  const auto generation = group.applied_data.current_generation();
  std::string storage;
  StoredValue value;
  REQUIRE(read_value(generation->blocking_disk_view(), key, storage, value) == Lookup::kFound);
  value.data = text;
  std::string row;
  std::string record;
  build_value_row_key(0, slot_of(key), key, row);
  codec::encode(value, record);
  const rocksdb::WriteOptions write;
  REQUIRE(database.db().Put(write, &generation->column_family(), row, record).ok());
}

TEST_CASE("a node whose data differs from that of the others stops, and does not start again",
          "[state]") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  ClusterClient client = cluster.cluster_client();
  REQUIRE(client.ask("SET", "k", "right") == "+OK");
  REQUIRE(cluster.caught_up());
  REQUIRE(eventually(
      20s, [&] { return cluster.figure(1, "raft", "raft_group_1_confirmed_index") > 0; }));
  const int wrong = cluster.followers().front();
  cluster.process(wrong).terminate();
  REQUIRE(cluster.process(wrong).wait(10s) == ExitStatus{0, 0});
  change_on_disk(cluster, wrong, "k", "wrong");
  cluster.start(wrong);
  REQUIRE(cluster.caught_up());

  std::string expected = "right";
  CHECK(eventually(40s, [&] {
    REQUIRE(client.ask("APPEND", "k", "+") == ":" + std::to_string(expected.size() + 1));
    expected += "+";
    return !cluster.running(wrong);
  }));
  CHECK(cluster.process(wrong).wait(10s) == ExitStatus{1, 0});
  CHECK_THAT(cluster.log(wrong),
             ContainsSubstring("this node has written other data than a majority of the nodes") &&
                 ContainsSubstring("let it join again"));
  CHECK(client.ask("GET", "k") == expected);
  for (const int right : cluster.others(wrong)) CHECK(cluster.running(right));

  const std::size_t log_bytes = cluster.log(wrong).size();
  cluster.start(wrong);
  CHECK(cluster.process(wrong).wait(10s) == ExitStatus{1, 0});
  CHECK_THAT(cluster.log(wrong).substr(log_bytes), ContainsSubstring("so its data is wrong"));
}

}  // namespace
}  // namespace seshat::tests::divergence_detector_test
