#include "seshat/cluster/history.hpp"

#include "support/catch.hpp"

namespace seshat::history_test {
namespace {

// Term 4 began at entry 101, with `first_write`.
TermHistory history_with(const std::string& first_write) {
  TermHistory history(kFirstDataGroup);
  history.on_committed(Term{3}, {{Term{4}, Index{101}, raft::EntryType::kNoOp, nullptr}});
  history.on_committed(Term{4}, {{Term{4}, Index{102}, raft::EntryType::kNormal,
                                  std::make_shared<const std::string>(first_write)}});
  return history;
}

bool conflicts(std::uint64_t term, std::uint64_t index, std::optional<TermStart> start = {}) {
  GroupStatus peer;
  peer.commit_term = Term{term};
  peer.commit_index = Index{index};
  peer.term_start = start;
  return history_with("a").conflicts_with({Term{4}, Index{9000}}, peer);
}

}  // namespace

TEST_CASE("a peer that is only behind or ahead has the same history", "[cluster]") {
  CHECK_FALSE(conflicts(3, 100));
  CHECK_FALSE(conflicts(4, 9999, history_with("a").starts().back()));
  CHECK_FALSE(conflicts(5, 9001));
  CHECK_FALSE(conflicts(0, 5000));  // release 1.1 reports no term
}

TEST_CASE("a peer has another history if a term would fall, or has begun twice", "[cluster]") {
  CHECK(conflicts(3, 101));
  CHECK(conflicts(5, 9000));
  CHECK(conflicts(4, 9000, history_with("b").starts().back()));
  CHECK(conflicts(4, 9000, TermStart{kFirstDataGroup, Term{4}, Index{200}}));
}

TEST_CASE("the loss that the recovery of a shard accepts is no second history", "[cluster]") {
  CHECK_FALSE(conflicts(3 + raft::Raft::kRecoveryTermIncrement, 50));
}

}  // namespace seshat::history_test
