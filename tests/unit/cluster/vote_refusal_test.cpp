// The reasons for a refused vote, compared with what the core really answers.
#include "seshat/add_ons/http/event_writer.hpp"

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <variant>

#include "support/catch.hpp"
#include "unit/raft/random_group.hpp"

namespace seshat::vote_refusal_test {
namespace {

using raft::test::Cluster;

// Puts everything on disk, and returns the answer to a request for votes of `candidate`.
bool settle(raft::Raft& raft, std::uint64_t now_ms, NodeId candidate) {
  bool is_granted = false;
  while (raft.has_ready()) {
    const raft::Ready ready = raft.take_ready(now_ms);
    for (const raft::Message& sent : ready.messages) {
      const auto* reply = std::get_if<raft::RequestVoteReply>(&sent.body);
      if (reply != nullptr && sent.to == candidate) is_granted = reply->granted;
    }
    if (ready.write) raft.synced(now_ms, ready.write->id);
    if (!ready.committed.empty()) raft.applied(now_ms, ready.committed.back().index);
  }
  return is_granted;
}

std::string without_digits(std::string text) {
  std::erase_if(text, [](char c) { return c >= '0' && c <= '9'; });
  return text;
}

struct Voter final : RaftListener {
  Voter(const Cluster& of, const raft::test::Node& its_node, std::set<std::string>& all)
      : cluster(of), node(its_node), reasons(all) {}

  void before_message_sent(GroupId /*group*/, raft::Message& /*message*/) override {}
  void on_message_received(GroupId /*group*/, const raft::Message& message) override {
    const auto* request = std::get_if<raft::RequestVote>(&message.body);
    if (request == nullptr) return;
    for (const bool may_vote : {true, false}) compare(message, *request, may_vote);
  }

  // On a copy of the core, whose disk has everything, so that it answers at once.
  void compare(const raft::Message& message, const raft::RequestVote& request, bool may_vote) {
    const std::uint64_t now_ms = cluster.clock(node);
    raft::Raft raft = *node.raft;
    raft.set_may_vote(may_vote);
    if (!node.unsynced.empty()) raft.synced(now_ms, node.unsynced.back().write.id);
    settle(raft, now_ms, message.from);
    const auto reason = why_vote_is_refused(raft, now_ms, message, request);
    raft.step(now_ms, message);
    INFO(reason.value_or("no reason"));
    REQUIRE(settle(raft, now_ms, message.from) == !reason);
    if (!reason) return;
    reasons.insert(without_digits(*reason));
  }

  const Cluster& cluster;
  const raft::test::Node& node;
  std::set<std::string>& reasons;
};

}  // namespace

TEST_CASE("there is a reason whenever the core gives no vote, and only then") {
  std::set<std::string> reasons;
  for (std::uint64_t seed = 1; seed <= 100; ++seed) {
    INFO("seed " << seed);
    std::map<NodeId, Voter> voters;
    raft::test::RunOptions options;
    options.size = 5;
    options.members_change = seed % 2 == 0;
    options.watch = [&](Cluster& cluster) {
      cluster.started = [&](raft::test::Node& node) {
        const auto [voter, is_new] = voters.try_emplace(node.config.id, cluster, node, reasons);
        voter->second.is_listening = true;
        node.listener = &voter->second;
      };
    };
    raft::test::random_run(seed, options);
  }
  CHECK(reasons == std::set<std::string>{
                       "it is already in term ",
                       "it leads, and a majority has just answered it",
                       "a leader's lease may still rely on it",
                       "it has just heard from the leader, node ",
                       "it may not vote until a leader has admitted it",
                       "it has already voted for itself in this term",
                       "it has already voted for node  in this term",
                       "its own log is more up to date: it ends in term , the candidate's in term ",
                       "its own log is longer: it ends at entry , the candidate's at entry ",
                   });
}

}  // namespace seshat::vote_refusal_test
