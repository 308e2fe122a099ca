#include "seshat/cluster/copies.hpp"

#include "support/catch.hpp"

namespace seshat::copies_test {
namespace {

struct Directory {  // of node 1
  Directory(const std::string& addr, std::uint64_t member_count) {
    identity.addr = addr;
    for (NodeId id{1}; id.value <= member_count; ++id) record.members[id] = {id, 7, addr};
  }
  [[nodiscard]] bool starts_at(const std::string& addr, bool is_guessed = false) const {
    Config::Node node;
    node.advertise_addr = addr;
    node.is_advertise_addr_guessed = is_guessed;
    return !why_directory_may_be_copy(identity, record, has_raft_state, node);
  }

  NodeIdentity identity{NodeId{1}, 7, "cluster"};
  ClusterMembership record;
  bool has_raft_state = true;
};

}  // namespace

TEST_CASE("a member starts only under its own name, also with data of 1.1", "[cluster]") {
  Directory directory("a.db:7379", 3);
  if (GENERATE(false, true)) directory.identity.addr.clear();
  CHECK(directory.starts_at("a.db:7379"));
  CHECK(directory.starts_at("a:7379", true));
  CHECK_FALSE(directory.starts_at("a.staging:7379"));
  CHECK_FALSE(directory.starts_at("a.db:7380"));
  CHECK_FALSE(directory.starts_at("b:7379", true));
}

TEST_CASE("a founder keeps its name from its first vote on, before it knows the cluster's id",
          "[cluster]") {
  Directory directory("a:7379", 0);
  directory.identity.cluster_id.clear();
  directory.identity.origin.initial_members = {{NodeId{1}, "a:7379"}};
  CHECK(directory.starts_at("c:7379", true));
  directory.identity.origin.initial_members[NodeId{2}] = "b:7379";
  CHECK_FALSE(directory.starts_at("c:7379", true));
  directory.has_raft_state = false;
  CHECK(directory.starts_at("c:7379"));
}

TEST_CASE("a single node needs a command only to change a real name", "[cluster]") {
  CHECK(Directory("", 1).starts_at("a.db:7379"));
  CHECK(Directory("127.0.0.1:7379", 1).starts_at("a.db:7379"));
  CHECK(Directory("3f2a:7379", 1).starts_at("9c1b:7379", true));
  CHECK_FALSE(Directory("a.db:7379", 1).starts_at("a.staging:7379"));
}

}  // namespace seshat::copies_test
