// What a start with other settings makes of a node: never a second cluster.
#include "seshat/cluster/origin.hpp"

#include <map>
#include <string>

#include "support/catch.hpp"

namespace seshat::origin_test {
namespace {

using Founders = std::map<NodeId, std::string>;

const Founders kThree = {{{1}, "a:7379"}, {{2}, "b:7379"}, {{3}, "c:7379"}};
const NodeOrigin kFounder{kThree, {}};
const NodeOrigin kAlone{{{{1}, ""}}, {}};
const NodeOrigin kJoiner{{}, "b:7379"};

BootstrapSettings settings(Founders members = {}, std::string join_addr = {}) {
  return {{1}, "a:7379", std::move(members), std::move(join_addr)};
}

// Before there is a cluster.
StoredBootstrapState past(const NodeOrigin& origin) { return {origin, {}, {}, true}; }

}  // namespace

TEST_CASE("a new node founds a cluster, alone or with others, or joins one", "[founding]") {
  CHECK(origin_from_settings(settings()) == NodeOrigin{{{{1}, "a:7379"}}, {}});
  CHECK(origin_from_settings(settings(kThree)) == kFounder);
  CHECK(origin_from_settings(settings({}, "b:7379")) == kJoiner);
}

TEST_CASE("with auto_join, a recovered node must be among those that empty nodes ask",
          "[founding]") {
  const StoredBootstrapState recovered{{{{{4}, "d:7379"}}, {}}, "cluster", {}, false};
  BootstrapSettings now{{4}, "d:7379", kThree, {}, 1, true};
  CHECK_FALSE(reconcile_origin_with_settings(recovered, now));
  now.initial_members[now.id] = now.addr;
  CHECK(reconcile_origin_with_settings(recovered, now));
}

TEST_CASE("without settings a node goes on as it began", "[founding]") {
  CHECK(reconcile_origin_with_settings(past(kFounder), settings())->origin == kFounder);
  CHECK(reconcile_origin_with_settings(past(kJoiner), settings())->origin == kJoiner);
  CHECK(reconcile_origin_with_settings(past(kFounder), settings(kThree))->origin == kFounder);
}

TEST_CASE("settings that contradict how a node began are refused until it has a cluster",
          "[founding]") {
  const Founders others = {{{1}, "a:7379"}, {{2}, "b:7379"}, {{4}, "d:7379"}};
  const Founders itself = {{{1}, "a:7379"}};
  for (const auto& [origin, asked] :
       std::vector<std::pair<NodeOrigin, BootstrapSettings>>{{kFounder, settings(others)},
                                                             {kFounder, settings(itself)},
                                                             {kFounder, settings({}, "b:7379")},
                                                             {kJoiner, settings(kThree)},
                                                             {kJoiner, settings(itself)},
                                                             {kAlone, settings(kThree)},
                                                             {kAlone, settings({}, "b:7379")}}) {
    StoredBootstrapState known = past(origin);
    REQUIRE_FALSE(reconcile_origin_with_settings(known, asked));
    CHECK_THAT(reconcile_origin_with_settings(known, asked).error().text,
               ContainsSubstring("Start it with the old settings"));
    known.cluster_id = "c1";
    REQUIRE(reconcile_origin_with_settings(known, asked));
    CHECK(reconcile_origin_with_settings(known, asked)->origin == origin);
    CHECK_THAT(reconcile_origin_with_settings(known, asked)->warning,
               ContainsSubstring("is ignored"));
  }
}

TEST_CASE("a node alone may get another address, one that joins may ask another member",
          "[founding]") {
  CHECK(reconcile_origin_with_settings(past(kAlone), settings())->origin ==
        NodeOrigin{{{{1}, "a:7379"}}, {}});
  CHECK(reconcile_origin_with_settings(past(kAlone), settings({{{1}, "a:7379"}})));
  CHECK(reconcile_origin_with_settings(past(kJoiner), settings({}, "c:7379"))->origin ==
        NodeOrigin{{}, "c:7379"});
}

TEST_CASE("a directory whose upgrade to 1.0 has failed is refused", "[founding]") {
  CHECK(reconcile_origin_with_settings(past({}), settings(kThree))
            .error()
            .text.ends_with(upgrade_advice()));
}

}  // namespace seshat::origin_test
