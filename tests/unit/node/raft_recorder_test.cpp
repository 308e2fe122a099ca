// Which steps of an entry a leader records, and which times a follower reports to it.
#include "seshat/node/raft_recorder.hpp"

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "support/catch.hpp"

namespace seshat::raft_recorder_test {
namespace {

using Kind = RaftEvent::Kind;

constexpr GroupId kGroup{1};

// Time passes only when a test says so.
struct VirtualTime {
  std::uint64_t us = 1'000'000;
  [[nodiscard]] std::chrono::steady_clock::time_point operator()() const {
    return std::chrono::steady_clock::time_point(std::chrono::microseconds(us));
  }
};

// Calls a recorder as a node's replica does.
struct Node {
  void at(std::uint64_t us, Kind kind, std::uint64_t first, std::uint64_t last,
          std::uint64_t write_id = 0) {
    time.us = us;
    if (recorder.is_listening) {
      recorder.on_raft_event({kind, kGroup, Index{first}, Index{last}, write_id});
    }
  }
  void receive(std::uint64_t us, const raft::Message& message) {
    time.us = us;
    recorder.on_message_received(kGroup, message);
  }
  raft::Message send(std::uint64_t us, raft::Message message) {
    time.us = us;
    if (recorder.is_listening) recorder.before_message_sent(kGroup, message);
    return message;
  }

  void request(std::uint64_t us, RequestEvent::Kind kind, std::uint64_t id,
               std::uint64_t round = 0) {
    time.us = us;
    recorder.on_request_event({kind, id, kGroup, round});
  }

  VirtualTime time;
  RaftRecorder recorder{[this] { return time(); }, NodeId{1}};
};

raft::Message entries(std::uint64_t first, std::uint64_t last) {
  raft::AppendEntries append;
  for (std::uint64_t i = first; i <= last; ++i) {
    append.entries.push_back({Term{1}, Index{i}, raft::EntryType::kNormal, nullptr});
  }
  return {NodeId{1}, NodeId{2}, Term{1}, std::move(append)};
}

raft::Message acknowledgement(std::uint64_t match) {
  raft::AppendEntriesReply reply;
  reply.success = true;
  reply.match_index = Index{match};
  return {NodeId{2}, NodeId{1}, Term{1}, reply};
}

// Node 1 sends this to `to`.
raft::Message heartbeat(std::uint64_t to, std::uint64_t round) {
  raft::AppendEntries append;
  append.round = round;
  return {NodeId{1}, NodeId{to}, Term{1}, append};
}

raft::Message heard(std::uint64_t from, std::uint64_t round) {
  raft::AppendEntriesReply reply;
  reply.round = round;
  return {NodeId{from}, NodeId{1}, Term{1}, reply};
}

const raft::FollowerTimes& times_in(const raft::Message& message) {
  return std::get<raft::AppendEntriesReply>(message.body).times;
}

}  // namespace

TEST_CASE("a leader records when each step of an entry happened first", "[traces]") {
  Node leader;
  leader.recorder.start_recording();
  leader.at(10, Kind::kProposed, 7, 7);
  (void)leader.send(20, entries(6, 8));
  leader.at(21, Kind::kWriting, 6, 8, 4);
  leader.at(30, Kind::kSynced, 0, 0, 3);  // an earlier write
  leader.at(40, Kind::kSynced, 0, 0, 4);
  leader.receive(45, acknowledgement(6));
  leader.receive(50, acknowledgement(8));
  leader.at(51, Kind::kCommitted, 6, 8);
  leader.at(60, Kind::kApplied, 0, 8);
  leader.at(70, Kind::kApplied, 0, 9);
  const EntryTimes times = leader.recorder.recorded_times(kGroup, Index{7}, 0);
  CHECK(times.proposed_at_us == 10);
  CHECK(times.write_started_at_us == 21);
  CHECK(times.synced_at_us == 40);
  CHECK(times.committed_at_us == 51);
  CHECK(times.applied_at_us == 60);
  REQUIRE(times.peer_round_trips.size() == 1);
  CHECK((times.peer_round_trips[0].sent_at_us == 20 &&
         times.peer_round_trips[0].answered_at_us == 50));
  CHECK(leader.recorder.recorded_times(kGroup, Index{7}, 11).proposed_at_us == 0);
  CHECK(leader.recorder.recorded_times(GroupId{0}, Index{7}, 0).proposed_at_us == 0);
}

TEST_CASE("a follower reports how long it held and wrote entries, if the leader asks", "[traces]") {
  Node leader;
  Node follower;
  const auto replicate = [&](std::uint64_t index) {
    follower.receive(1000, leader.send(10, entries(index, index)));
    follower.at(1100, Kind::kWriting, index, index, index);
    follower.at(1800, Kind::kSynced, 0, 0, index);
    return follower.send(1850, acknowledgement(index));
  };
  CHECK(times_in(replicate(1)).held_us == 0);
  CHECK_FALSE(follower.recorder.is_listening);
  leader.recorder.start_recording();
  const raft::Message reply = replicate(2);
  CHECK(times_in(reply).held_us == 850);
  CHECK(times_in(reply).sync_us == 700);
  CHECK_FALSE(follower.recorder.is_listening);
  leader.receive(2000, reply);
  CHECK(leader.recorder.recorded_times(kGroup, Index{2}, 0)
            .peer_round_trips.at(0)
            .follower_times.sync_us == 700);
}

TEST_CASE("a read that asks a majority shows which nodes answered its heartbeat", "[traces]") {
  Node leader;
  leader.recorder.start_recording();
  (void)leader.send(5, heartbeat(2, 6));
  leader.request(10, RequestEvent::Kind::kConfirmLeadership, 1);
  (void)leader.send(20, heartbeat(2, 7));
  (void)leader.send(21, heartbeat(3, 7));
  leader.receive(25, heard(2, 6));  // an earlier heartbeat
  leader.receive(30, heard(2, 7));
  leader.request(31, RequestEvent::Kind::kLeadershipConfirmed, 1, 7);
  leader.request(32, RequestEvent::Kind::kReadMemory, 1);
  const AnsweredRequest get{.command = "get", .began_at_us = 9, .ended_at_us = 40, .is_read = true};
  RequestTimes times = leader.recorder.recorded_times(1, get);
  REQUIRE(times.phases.size() == 2);
  REQUIRE(times.phases[0].peer_round_trips.size() == 2);
  CHECK((times.phases[0].peer_round_trips[0].sent_at_us == 20 &&
         times.phases[0].peer_round_trips[0].answered_at_us == 30));
  CHECK_FALSE(times.have_all_peers_replied());
  leader.receive(50, heard(3, 8));
  CHECK(leader.recorder.recorded_times(1, get).have_all_peers_replied());
  leader.recorder.discard_trace(1);
  CHECK(leader.recorder.recorded_times(1, get).phases.empty());
}

TEST_CASE("a leader reports the steps of a forwarded write, if the write was slow enough",
          "[traces]") {
  Node leader;
  const auto serve = [&](std::uint64_t index, std::uint32_t min_us) {
    leader.time.us = 1000;
    const TraceHandle traced = leader.recorder.begin_forwarded_trace(min_us);
    leader.at(1010, Kind::kProposed, index, index);
    leader.at(1020, Kind::kWriting, index, index, index);
    leader.at(1070, Kind::kSynced, 0, 0, index);
    leader.at(1080, Kind::kCommitted, index, index);
    leader.at(1090, Kind::kApplied, 0, index);
    leader.time.us = 1100;
    return leader.recorder.end_forwarded_trace(traced, kGroup, Index{index});
  };
  const std::vector<TraceSpan> steps = serve(1, 100);
  REQUIRE(steps.size() == 7);
  CHECK(steps[0] == TraceSpan{"on the leader", NodeId{1}, 0, 0, 100});
  CHECK(steps[4] == TraceSpan{"write and fsync", NodeId{1}, 2, 20, 50});
  CHECK(serve(2, 101) == std::vector{steps[0]});
  CHECK_FALSE(leader.recorder.is_listening);
}

TEST_CASE("a follower forgets what it was asked when its leader changes", "[traces]") {
  Node leader;
  Node follower;
  leader.recorder.start_recording();
  follower.receive(1000, leader.send(10, entries(1, 1)));
  CHECK(follower.recorder.is_listening);
  follower.at(1100, Kind::kLeaderChanged, 0, 0);
  CHECK_FALSE(follower.recorder.is_listening);
}

TEST_CASE("the recorder keeps a bounded number of events, and none when nobody needs them",
          "[traces]") {
  Node leader;
  leader.recorder.start_recording();
  leader.recorder.start_recording();
  for (std::uint64_t i = 1; i <= RaftRecorder::kMaxEvents + 1; ++i) {
    leader.at(i, Kind::kProposed, i, i);
  }
  leader.recorder.stop_recording();
  CHECK(leader.recorder.recorded_times(kGroup, Index{1}, 0).proposed_at_us == 0);
  CHECK(leader.recorder.recorded_times(kGroup, Index{2}, 0).proposed_at_us == 2);
  CHECK(leader.recorder.recorded_times(kGroup, Index{RaftRecorder::kMaxEvents + 1}, 0)
            .proposed_at_us != 0);
  leader.recorder.stop_recording();
  CHECK_FALSE(leader.recorder.is_listening);
  CHECK(leader.recorder.recorded_times(kGroup, Index{2}, 0).proposed_at_us == 0);
}

}  // namespace seshat::raft_recorder_test
