#include "seshat/cluster/copies.hpp"

#include "seshat/cluster/history.hpp"
#include "support/catch.hpp"

namespace seshat::copies_test {
namespace {

struct Directory {  // of node 1
  Directory(const std::string& addr, std::uint64_t member_count) {
    identity.addr = addr;
    for (NodeId id{1}; id.value <= member_count; ++id) record.members[id] = {id, 7, addr};
  }
  [[nodiscard]] bool starts_at(const std::string& addr, bool is_guessed = false) const {
    Config config;
    config.node.advertise_addr = addr;
    config.node.is_advertise_addr_guessed = is_guessed;
    return !why_directory_may_be_copy({identity, record, has_raft_state, has_original}, config);
  }
  [[nodiscard]] std::string addr_for_guess(const std::string& guess,
                                           bool is_last_name_known) const {
    Config::Node node;
    node.advertise_addr = guess;
    node.is_advertise_addr_guessed = true;
    return choose_own_addr({identity, record, has_raft_state}, node,
                           [&](const std::string&) { return is_last_name_known; });
  }

  NodeIdentity identity{NodeId{1}, 7, "cluster"};
  ClusterMembership record;
  bool has_raft_state = true;
  bool has_original = false;
};

}  // namespace

TEST_CASE("a member needs a command if its settings give it another address", "[cluster]") {
  Directory directory("a.db:7379", 3);
  CHECK(directory.starts_at("a.db:7379"));
  CHECK(directory.starts_at("b:7379", true));
  CHECK_FALSE(directory.starts_at("a.staging:7379"));
  CHECK_FALSE(directory.starts_at("a.db:7380"));
  CHECK_FALSE(directory.starts_at("a:7380", true));
  directory.identity.addr = "b:7379";  // a guess that its peers have not accepted
  CHECK(directory.starts_at("a.db:7379"));
}

TEST_CASE("a guess replaces a member's name only if DNS no longer knows that", "[cluster]") {
  Directory directory("a.db:7379", 3);
  CHECK(directory.addr_for_guess("b:7379", true) == "a.db:7379");
  CHECK(directory.addr_for_guess("b:7379", false) == "b:7379");
  CHECK(directory.addr_for_guess("a:7379", false) == "a.db:7379");
  CHECK(Directory("127.0.0.1:7379", 1).addr_for_guess("b:7379", true) == "b:7379");
}

TEST_CASE("a founder keeps its name from its first vote on, before it knows the cluster's id",
          "[cluster]") {
  Directory directory("a:7379", 0);
  directory.identity.cluster_id.clear();
  directory.identity.origin.initial_members = {{NodeId{1}, "a:7379"}};
  CHECK(directory.addr_for_guess("c:7379", false) == "c:7379");
  directory.identity.origin.initial_members[NodeId{2}] = "b:7379";
  CHECK(directory.addr_for_guess("c:7379", false) == "a:7379");
  CHECK_FALSE(directory.starts_at("c:7379"));
  directory.has_raft_state = false;
  CHECK(directory.starts_at("c:7379"));
}

TEST_CASE("a single node needs a command only if it could spoil backups", "[cluster]") {
  Directory named("a.db:7379", 1);
  Directory local(GENERATE("", "127.0.0.1:7379"), 1);
  CHECK(named.starts_at("a.staging:7379"));
  named.record.last_backup_at_ms = local.record.last_backup_at_ms = 1;
  CHECK_FALSE(named.starts_at("a.staging:7379"));
  CHECK(named.starts_at("9c1b:7379", true));
  CHECK(local.starts_at("a.db:7379"));
  local.has_original = true;
  CHECK_FALSE(local.starts_at(""));
}

TEST_CASE("a history continues another one unless it provably lacks an entry", "[cluster]") {
  const HistorySummary backup = HistorySummary::parse("1,1,4,100,4,90,7");
  const auto continues = [&](const char* text) {
    CHECK(HistorySummary::parse(text).to_text() == text);
    return HistorySummary::parse(text).may_continue(backup);
  };
  CHECK(continues("1,1,4,100,4,90,7"));
  CHECK(continues("1,1,5,200,4,90,7,5,101,3"));
  CHECK(continues("1,0,4,95,4,90,7"));        // a follower that lags
  CHECK(continues("1,1,99,5000,98,4000,1"));  // it has forgotten that term
  CHECK(continues(""));
  CHECK_FALSE(continues("1,1,4,95,4,90,7"));
  CHECK_FALSE(continues("1,1,4,100,4,90,7 clone"));
  CHECK(
      HistorySummary::parse("1,1,4,9 clone").may_continue(HistorySummary::parse("1,1,4,8 clone")));
  CHECK_FALSE(continues("1,0,5,200,4,90,7,5,96,3"));
  CHECK_FALSE(continues("1,0,4,200,4,90,9"));
  CHECK(HistorySummary::parse("1,1,4 1,1,4,x 1,1,4,100,4").groups.empty());
}

}  // namespace seshat::copies_test
