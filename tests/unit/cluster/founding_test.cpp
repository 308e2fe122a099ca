// What a start with other settings makes of a node: never a second cluster.
#include "seshat/cluster/founding.hpp"

#include <map>
#include <string>

#include "support/catch.hpp"

namespace seshat::founding_test {
namespace {

using Founders = std::map<NodeId, std::string>;

const Founders kThree = {{{1}, "a:7379"}, {{2}, "b:7379"}, {{3}, "c:7379"}};
const Origin kFounder{kThree, {}};
const Origin kAlone{{{{1}, ""}}, {}};
const Origin kJoiner{{}, "b:7379"};

FoundingSettings settings(Founders members = {}, std::string join_addr = {}) {
  return {{1}, "a:7379", std::move(members), std::move(join_addr)};
}

// Before there is a cluster.
StoredFoundingState past(const Origin& origin) { return {origin, {}, {}, true}; }

}  // namespace

TEST_CASE("a new node founds a cluster, alone or with others, or joins one", "[founding]") {
  CHECK(origin_from_settings(settings()) == Origin{{{{1}, "a:7379"}}, {}});
  CHECK(origin_from_settings(settings(kThree)) == kFounder);
  CHECK(origin_from_settings(settings({}, "b:7379")) == kJoiner);
}

TEST_CASE("with auto_join, a recovered node must be among those that empty nodes ask",
          "[founding]") {
  const StoredFoundingState recovered{{{{{4}, "d:7379"}}, {}}, "cluster", {}, false};
  FoundingSettings now{{4}, "d:7379", kThree, {}, 1, true};
  CHECK_FALSE(resolve_origin(recovered, now));
  now.initial_members[now.id] = now.addr;
  CHECK(resolve_origin(recovered, now));
}

TEST_CASE("without settings a node goes on as it began", "[founding]") {
  CHECK(resolve_origin(past(kFounder), settings())->origin == kFounder);
  CHECK(resolve_origin(past(kJoiner), settings())->origin == kJoiner);
  CHECK(resolve_origin(past(kFounder), settings(kThree))->origin == kFounder);
}

TEST_CASE("settings that contradict how a node began are refused until it has a cluster",
          "[founding]") {
  const Founders others = {{{1}, "a:7379"}, {{2}, "b:7379"}, {{4}, "d:7379"}};
  const Founders itself = {{{1}, "a:7379"}};
  for (const auto& [origin, asked] :
       std::vector<std::pair<Origin, FoundingSettings>>{{kFounder, settings(others)},
                                                        {kFounder, settings(itself)},
                                                        {kFounder, settings({}, "b:7379")},
                                                        {kJoiner, settings(kThree)},
                                                        {kJoiner, settings(itself)},
                                                        {kAlone, settings(kThree)},
                                                        {kAlone, settings({}, "b:7379")}}) {
    StoredFoundingState known = past(origin);
    REQUIRE_FALSE(resolve_origin(known, asked));
    CHECK_THAT(resolve_origin(known, asked).error().text,
               ContainsSubstring("Start it with the old settings"));
    known.cluster_id = "c1";
    REQUIRE(resolve_origin(known, asked));
    CHECK(resolve_origin(known, asked)->origin == origin);
    CHECK_THAT(resolve_origin(known, asked)->warning, ContainsSubstring("is ignored"));
  }
}

TEST_CASE("a node alone may get another address, one that joins may ask another member",
          "[founding]") {
  CHECK(resolve_origin(past(kAlone), settings())->origin == Origin{{{{1}, "a:7379"}}, {}});
  CHECK(resolve_origin(past(kAlone), settings({{{1}, "a:7379"}})));
  CHECK(resolve_origin(past(kJoiner), settings({}, "c:7379"))->origin == Origin{{}, "c:7379"});
}

TEST_CASE("a directory whose upgrade to 1.0 has failed is refused", "[founding]") {
  CHECK(resolve_origin(past({}), settings(kThree)).error().text == kDataTooOldError);
}

}  // namespace seshat::founding_test
