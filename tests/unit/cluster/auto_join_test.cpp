// When empty nodes with cluster.auto_join found a cluster, and when they must not.
#include "seshat/cluster/auto_join.hpp"

#include "support/catch.hpp"

namespace seshat::auto_join_test {
namespace {

BootstrapDecider empty_node(NodeId id, std::uint64_t incarnation, std::uint32_t shards = 1) {
  NodeIdentity node;
  node.id = id;
  node.incarnation = incarnation;
  return {{id, {}, {{{1}, "a:7379"}, {{2}, "b:7379"}, {{3}, "c:7379"}}, {}, shards, true}, node};
}

CallReply reply_with(InitialMemberReport report) {
  CallReply reply;
  reply.initial_member_report = std::move(report);
  return reply;
}

struct Founders {
  // The first founder asks these nodes. Returns what it waits for.
  std::string ask(const std::vector<BootstrapDecider*>& nodes) {
    for (BootstrapDecider* node : nodes) {
      first.on_join_request_started();
      first.on_join_reply(reply_with(node->make_report_for({1})));
    }
    return first.end_join_round(now_ms += 5000);
  }
  // Lets the first founder make its list, and returns its reply from then on.
  CallReply found() {
    for (int round = 0; round < 2; ++round) ask({&second, &third});
    InitialMemberReport report = first.make_report_for({2});
    report.initial_member_incarnations = first.node_origin().value().initial_member_incarnations;
    return reply_with(report);
  }

  BootstrapDecider first = empty_node({1}, 11), second = empty_node({2}, 12),
                   third = empty_node({3}, 13);
  std::uint64_t now_ms = 0;
};

}  // namespace

TEST_CASE_METHOD(Founders, "founding needs the same answer of every founder twice", "[founding]") {
  for (int round = 0; round < 3; ++round)
    CHECK(ask({&second}).ends_with("node 3 at c:7379 is missing"));
  ask({&second, &third});
  third = empty_node({3}, 23);
  ask({&second, &third});
  CHECK_FALSE(first.node_origin());
  ask({&second, &third});
  CHECK(first.node_origin().value().initial_member_incarnations.at({3}) == 23);
}

TEST_CASE_METHOD(Founders, "one founder can prevent the founding", "[founding]") {
  SECTION("it has heard of a cluster") { third.note_cluster_exists(); }
  SECTION("it has other settings") { third = empty_node({3}, 13, 4); }
  for (int round = 0; round < 3; ++round) ask({&second, &third});
  CHECK_FALSE(first.node_origin());
}

TEST_CASE_METHOD(Founders, "only the listed incarnations become founders", "[founding]") {
  const CallReply list = found();
  third = empty_node({3}, 23);
  for (BootstrapDecider* node : {&second, &third}) {
    node->on_join_request_started();
    node->on_join_reply(list);
  }
  CHECK(second.node_origin() == first.node_origin());
  CHECK_FALSE(third.node_origin());
}

TEST_CASE_METHOD(Founders, "a late list is ignored if its maker has lost its disk", "[founding]") {
  const CallReply list = found();
  second.on_join_request_started();
  first = empty_node({1}, 21);
  ask({&second, &third});
  second.on_join_reply(list);
  CHECK_FALSE(second.node_origin());
}

}  // namespace seshat::auto_join_test
