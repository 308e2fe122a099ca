// `seshat recover` as a user sees it. tests/unit/store/recovery_test.cpp tests what it does on
// disk.
#include "seshat/add_ons/cli/recover.hpp"

#include <filesystem>
#include <sstream>
#include <string>

#include "seshat/add_ons/cli.hpp"
#include "seshat/store.hpp"
#include "support/catch.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::cli_recover_test {
namespace {

constexpr std::uint64_t kNowMs = 1'795'305'181'000;

struct Run {
  std::optional<int> code;
  std::string out;
  std::string err;
};

Run run(Arguments arguments) {
  std::ostringstream out;
  std::ostringstream err;
  const std::optional<int> code = cli::run_subcommand(arguments, {}, out, err);
  return {code, out.str(), err.str()};
}

StoppedNodeSummary node_of_three() {
  StoppedNodeSummary node;
  node.data_dir = "/data";
  node.identity.id = NodeId{1};
  node.identity.cluster_id = "c1";
  for (std::uint64_t id = 1; id <= 4; ++id) {
    NodeInfo& info = node.membership.members[NodeId{id}];
    info.id = NodeId{id};
    info.addr = "node-" + std::to_string(id) + ":7379";
  }
  node.membership.members[NodeId{4}].state = MemberState::kRemoved;
  node.applied_index = node.commit_index = Index{40};
  node.last_index = Index{42};
  node.last_term = Term{3};
  node.key_count = 7;
  node.last_write_at_ms = kNowMs - 180'000;
  return node;
}

}  // namespace

TEST_CASE("seshat recover says what a directory contains and how old it is", "[cli][recover]") {
  CHECK(cli::describe_stopped_node(node_of_three(), kNowMs) ==
        "data directory  /data\n"
        "node            1 of cluster c1; the others were 2 (node-2:7379), 3 (node-3:7379)\n"
        "last write      2026-11-21T23:50:01Z, 3 minutes ago (term 3, entry 42)\n"
        "keys            7, not counting the last 2 entries\n");
  CHECK(cli::format_time_ago(kNowMs - 1'000, kNowMs) == "1 second ago");
  CHECK(cli::format_time_ago(kNowMs - 7'200'000, kNowMs) == "2 hours ago");
  CHECK(cli::format_time_ago(kNowMs - 172'800'000, kNowMs) == "2 days ago");
  CHECK(cli::format_time_ago(kNowMs + 60'000, kNowMs) == "in the future: check the clocks");
}

TEST_CASE("seshat recover says what may be missing", "[cli][recover]") {
  StoppedNodeSummary node = node_of_three();
  std::string text = cli::detail::recovery_risks_text(node);
  CHECK_THAT(text, StartsWith("- Writes that had not reached this node are lost"));
  CHECK_THAT(text, ContainsSubstring("although the last 2 entries may never"));
  CHECK_THAT(text, !ContainsSubstring("had no vote"));
  node.commit_index = node.last_index;
  node.was_learner = true;
  text = cli::detail::recovery_risks_text(node);
  CHECK_THAT(text, !ContainsSubstring("may never"));
  CHECK_THAT(text, ContainsSubstring("This node had no vote"));
  node.identity.was_removed = true;
  CHECK_THAT(cli::detail::recovery_risks_text(node),
             ContainsSubstring("This node was removed from its cluster"));
}

TEST_CASE("seshat recover needs a data directory that exists", "[cli][recover]") {
  CHECK(run({"recover"}).code == cli::kBadUsage);
  CHECK_THAT(run({"recover"}).err, ContainsSubstring("--data-dir DIR"));
  CHECK(run({"recover", "--nonsense"}).code == cli::kBadUsage);
  const tests::TemporaryDir parent;
  const Run absent = run({"recover", "--yes", "--data-dir", parent / "data"});
  CHECK(absent.code == cli::kRefused);
  CHECK_THAT(absent.err, ContainsSubstring("does not exist"));
  CHECK_FALSE(std::filesystem::exists(parent / "data"));
}

TEST_CASE("seshat recover leaves a node alone that needs no other node", "[cli][recover]") {
  const tests::TemporaryDir parent;
  StoreOptions options;
  options.data_dir = parent / "data";
  options.node_id = NodeId{1};
  options.groups_to_open = {kSystemGroup, kFirstDataGroup};
  options.origin.initial_members[NodeId{1}] = "";
  REQUIRE(Store::open(options));
  const Run alone = run({"recover", "--yes", "--data-dir", parent / "data"});
  CHECK(alone.code == cli::kDone);
  CHECK_THAT(alone.out, ContainsSubstring("There is nothing to recover"));
}

}  // namespace seshat::cli_recover_test
