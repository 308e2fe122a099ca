// What a node measures for monitoring: how far it is behind, and how quickly its peers answer.
#include "seshat/node/delays.hpp"

#include <chrono>
#include <cstdint>

#include "support/catch.hpp"

namespace seshat::delays_test {
namespace {

PeerMessage reply(Term term, std::uint64_t round) {
  raft::AppendEntriesReply body;
  body.round = round;
  return {kFirstDataGroup, {NodeId{2}, NodeId{1}, term, body}};
}

}  // namespace

TEST_CASE("a node is behind by the age of the first entry that it has not applied", "[metrics]") {
  ApplyLagTracker lag;
  lag.record_sample(1000, true, Index{100}, Index{100});
  lag.record_sample(1100, true, Index{200}, Index{100});
  lag.record_sample(1200, true, Index{300}, Index{100});
  CHECK(lag.lag_ms(1300, Index{300}) == 0);
  CHECK(lag.lag_ms(1300, Index{250}) == 100);
  CHECK(lag.lag_ms(1300, Index{150}) == 200);
  CHECK(lag.lag_ms(1300, Index{199}) == 200);
  CHECK(lag.lag_ms(1300, Index{200}) == 100);
}

TEST_CASE("a group is stalled if it has had work for five seconds without a commit", "[metrics]") {
  CommitStallDetector stall;
  stall.record_sample(0, false, Index{7});
  stall.record_sample(60'000, true, Index{7});
  stall.record_sample(64'000, true, Index{7});
  CHECK_FALSE(stall.is_stalled(64'999));
  CHECK(stall.is_stalled(65'000));
  stall.record_sample(65'000, true, Index{8});
  CHECK_FALSE(stall.is_stalled(69'999));
  stall.record_sample(70'000, false, Index{8});
  CHECK_FALSE(stall.is_stalled(99'000));
}

TEST_CASE("a node that returns is behind until it has what was committed before", "[metrics]") {
  ApplyLagTracker lag;
  CHECK(lag.lag_ms(1000, Index{10}) == ApplyLagTracker::kUnknownLagMs);
  lag.record_sample(1000, true, Index{500}, Index{10});
  CHECK(lag.lag_ms(1000, Index{10}) == ApplyLagTracker::kUnknownLagMs);
  CHECK(lag.lag_ms(1000, Index{500}) == 0);
  lag.record_sample(1100, true, Index{600}, Index{500});
  CHECK(lag.lag_ms(1150, Index{500}) == 50);
  lag.record_sample(1200, false, Index{600}, Index{600});
  CHECK(lag.lag_ms(1200, Index{600}) == ApplyLagTracker::kUnknownLagMs);
}

TEST_CASE("the first answer to a heartbeat measures the round trip", "[metrics]") {
  RoundTripTracker trips;
  RoundTripTracker::TimePoint now;
  const auto clock = [&] { return now; };
  trips.on_heartbeat_sent(kFirstDataGroup, Term{3}, 1, clock);
  now += std::chrono::microseconds(500);
  trips.on_heartbeat_sent(kFirstDataGroup, Term{3}, 1, clock);  // more messages of the same round
  trips.on_message_received(NodeId{2}, reply(Term{3}, 1), clock);
  now += std::chrono::seconds(9);
  trips.on_message_received(NodeId{2}, reply(Term{3}, 1), clock);  // the answer to an entry
  trips.on_message_received(NodeId{2}, reply(Term{2}, 2), clock);  // of an earlier term
  trips.on_message_received(NodeId{2}, reply(Term{3}, 7), clock);  // never sent
  REQUIRE(trips.histograms_by_peer().contains(NodeId{2}));
  CHECK(trips.histograms_by_peer().at(NodeId{2}).count() == 1);
  CHECK(trips.histograms_by_peer().at(NodeId{2}).sum_us() == 500);
}

}  // namespace seshat::delays_test
