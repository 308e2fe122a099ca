// What a node that does not lead is asked, by way of the leader: three replicas in virtual time, and a
// channel between their Forwardings that the test plays.
#include "seshat/cluster/forwarding.hpp"
#include "seshat/cluster/callback_waiters.hpp"

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "support/catch.hpp"
#include "unit/cluster/replica_group.hpp"

namespace seshat::forwarding_test {
namespace {

using namespace seshat::replica_tests;

constexpr std::uint64_t kTimeoutMs = 2'000;

struct Packet {
  NodeId from;
  NodeId to;
  ForwardedMessage body;
};

class Channel {
 public:
  explicit Channel(std::uint64_t size, const Tweak& tweak = {}) : group(size, tweak) {
    for (std::uint64_t id = 1; id <= size; ++id) ends_.push_back(std::make_unique<End>(*this, id));
  }

  [[nodiscard]] RequestForwarder& forwarding(std::uint64_t id) {
    return *ends_[id - 1]->forwarding;
  }

  // What was sent arrives; then everything that follows from it, until nothing does.
  void settle() {
    for (bool busy = true; busy;) {
      for (auto& end : ends_) end->forwarding->serve_delayed_requests();
      for (auto& end : ends_) end->forwarding->process_queued_reads();
      group.settle();
      notice_leaders();
      busy = !wire.empty() && !holds_wire;
      while (!wire.empty() && !holds_wire) deliver_next();
      busy = busy || !rpcs_.empty();
      for (const auto& deliver : std::exchange(rpcs_, {})) deliver();
    }
  }
  void deliver_next() {
    Packet packet = std::move(wire.front());
    wire.pop_front();
    std::visit([&](auto& body) { forwarding(packet.to.value).receive(packet.from, body); },
               packet.body);
  }
  void run_for(std::uint64_t ms) {
    for (const std::uint64_t end = group.clock.now + ms; group.clock.now < end;) {
      group.tick();
      for (auto& each : ends_) each->forwarding->tick();
      settle();
    }
  }
  // As the node does when its replica says so.
  void notice_leaders() {
    for (auto& end : ends_) {
      const raft::Raft& raft = group.raft(end->self.value);
      const std::pair now(raft.leader(), raft.current_term());
      if (std::exchange(end->seen, now) == now) continue;
      end->forwarding->on_leadership_changed(kFirstDataGroup);
    }
  }
  [[nodiscard]] std::size_t requests() const { return requests_; }

  Group group;
  std::deque<Packet> wire;
  std::set<NodeId> unreachable;
  bool holds_wire = false;
  bool answers_fit = true;
  bool serves = true;
  bool has_room = true;
  std::vector<Waiter*> remote_reads;  // that a leader has begun
  std::uint64_t leader_time_ms = 77;

 private:
  struct End final : RequestForwarder::Host {
    End(Channel& owner, std::uint64_t id)
        : channel(owner),
          self{id},
          forwarding(std::make_unique<RequestForwarder>(
              std::map<GroupId, Replica*>{{kFirstDataGroup, &owner.group.replica(id)}},
              owner.group.clock, kTimeoutMs, 1'000 * id, *this)) {}
    RequestForwarder::SendResult send_forwarding_message(NodeId to,
                                                         ForwardedMessage forwarded) override {
      if (channel.unreachable.contains(to)) return RequestForwarder::SendResult::kNotSent;
      const auto* reply = std::get_if<ForwardedReply>(&forwarded);
      if (reply != nullptr && reply->refusal == 0 && !channel.answers_fit) {
        return RequestForwarder::SendResult::kTooLarge;
      }
      channel.requests_ += reply == nullptr ? 1 : 0;
      channel.wire.push_back({self, to, std::move(forwarded)});
      return RequestForwarder::SendResult::kQueued;
    }
    RequestForwarder::SendResult send_rpc(NodeId to, EncodedMessage&& message) override {
      channel.rpcs_.emplace_back(
          [this, to, message] { channel.forwarding(to.value).receive(self, message); });
      return RequestForwarder::SendResult::kQueued;
    }
    void serve_rpc(EncodedMessageKind, GroupId, const std::string&, Waiter& waiter) override {
      channel.remote_reads.push_back(&waiter);
    }
    [[nodiscard]] bool has_room_for_reply(NodeId) const override { return channel.has_room; }
    Index propose_forwarded_write(GroupId, const std::string& operation, Waiter& waiter) override {
      return channel.group.replica(self.value).propose(operation, waiter);
    }
    [[nodiscard]] bool accepts_forwarded_requests() const override { return channel.serves; }
    [[nodiscard]] std::uint64_t leader_clock_ms(GroupId) const override {
      return channel.leader_time_ms;
    }
    Channel& channel;
    NodeId self;
    std::unique_ptr<RequestForwarder> forwarding;
    std::pair<NodeId, Term> seen;
  };

  std::vector<std::unique_ptr<End>> ends_;
  std::size_t requests_ = 0;
  std::vector<std::function<void()>> rpcs_;
};

// A group with a leader, and one that follows it.
struct Three : Channel {
  explicit Three(const Tweak& tweak = {}) : Channel(3, tweak) {
    while (leader == 0) {
      run_for(kTickMs);
      for (std::uint64_t id = 1; id <= 3; ++id) {
        const raft::Raft& raft = group.raft(id);
        const bool settled = raft.last_applied() == raft.log().last_index();
        if (raft.is_leader() && settled) leader = id;
      }
    }
    follower = leader % 3 + 1;
    settle();
  }
  [[nodiscard]] RequestForwarder& here() { return forwarding(follower); }
  [[nodiscard]] std::uint64_t third() const { return 6 - leader - follower; }
  void stall_disks(bool stall) {
    for (std::uint64_t id = 1; id <= 3; ++id) group.at(id).disk_stalls = stall;
  }

  std::uint64_t leader = 0;
  std::uint64_t follower = 0;
};

}  // namespace

TEST_CASE("a write goes to the leader, is applied everywhere and answered once", "[forwarding]") {
  Three three;
  Recorder waiter;
  CHECK(three.here().forward_write(kFirstDataGroup, "x", waiter) != 0);
  CHECK(three.here().pending_request_count() == 1);
  three.settle();
  CHECK_THAT(waiter.only(), StartsWith("done "));
  CHECK(three.here().pending_request_count() == 0);
  three.run_for(300);
  for (std::uint64_t id = 1; id <= 3; ++id) {
    CHECK(three.group.at(id).applied == std::vector<std::string>{"x"});
  }
}

TEST_CASE("a write waits for room in the leader's log, but not for ever", "[forwarding]") {
  Three three([](raft::Config& config) { config.max_log_memory_size_bytes = 500; });
  Recorder large;
  Recorder small;
  Recorder reader;
  three.stall_disks(true);
  three.here().forward_write(kFirstDataGroup, std::string(1000, 'x'), large);
  three.here().request_read_index(kFirstDataGroup,
                                  three.here().forward_write(kFirstDataGroup, "y", small), reader);
  three.run_for(100);
  CHECK((small.heard.empty() && reader.heard.empty()));
  SECTION("the log drains") {
    three.stall_disks(false);
    three.run_for(300);
    CHECK_THAT(small.only(), StartsWith("done "));
    CHECK(reader.heard.size() == 1);
  }
  SECTION("it stays full") {
    three.run_for(kTimeoutMs / 2);
    CHECK(small.last == Refusal::kLogFull);
  }
}

TEST_CASE("writes arrive in the order they were asked for", "[forwarding]") {
  Three three;
  std::vector<Recorder> waiters(50);
  std::vector<std::string> expected;
  for (std::size_t i = 0; i < waiters.size(); ++i) {
    expected.push_back(std::to_string(i));
    three.here().forward_write(kFirstDataGroup, expected.back(), waiters[i]);
  }
  three.settle();
  CHECK(three.group.at(three.leader).applied == expected);
  for (const Recorder& waiter : waiters) CHECK_THAT(waiter.only(), StartsWith("done "));
}

TEST_CASE("a read is served here once all is applied here that the leader named", "[forwarding]") {
  Three three;
  Recorder write;
  Recorder read;
  three.group.at(three.follower).machine_stalls = true;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.settle();
  REQUIRE_THAT(write.only(), StartsWith("done "));
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.run_for(300);
  CHECK(read.heard.empty());  // the leader has answered; this node's own state is behind
  CHECK(three.here().last_seen_leader_clock_ms(kFirstDataGroup) == 77);
  three.group.at(three.follower).machine_stalls = false;
  three.settle();
  CHECK(read.only() == "readable");
  CHECK(three.group.at(three.follower).applied == std::vector<std::string>{"x"});
}

TEST_CASE("a read sees the write before it on its connection, answered or not", "[forwarding]") {
  Three three;
  Recorder write;
  Recorder own;
  Recorder other;
  three.stall_disks(true);
  const std::uint64_t id = three.here().forward_write(kFirstDataGroup, "x", write);
  three.here().request_read_index(kFirstDataGroup, id, own);
  three.here().request_read_index(kFirstDataGroup, 0, other);
  three.settle();
  CHECK(write.heard.empty());
  CHECK(own.heard.empty());
  CHECK(other.only() == "readable");  // it does not wait for another connection's write
  three.stall_disks(false);
  three.run_for(300);
  CHECK_THAT(write.only(), StartsWith("done "));
  CHECK(own.only() == "readable");
  CHECK(three.group.at(three.follower).applied == std::vector<std::string>{"x"});
}

TEST_CASE("the reads of a turn share one question", "[forwarding]") {
  Three three;
  std::vector<Recorder> readers(20);
  const std::size_t before = three.requests();
  for (Recorder& reader : readers) three.here().request_read_index(kFirstDataGroup, 0, reader);
  three.settle();
  CHECK(three.requests() == before + 1);
  for (const Recorder& reader : readers) CHECK(reader.only() == "readable");
}

TEST_CASE("without leases a forwarded read waits for a round of the leader's", "[forwarding]") {
  Three three([](raft::Config& config) { config.lease_reads = false; });
  three.group.cut_off = {NodeId{three.follower}, NodeId{three.third()}};
  Recorder read;
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.run_for(4 * kTickMs);
  CHECK(read.heard.empty());
  three.group.cut_off.clear();
  three.run_for(300);
  CHECK(read.only() == "readable");
}

TEST_CASE("a leader that was cut off answers no forwarded read once its lease is over",
          "[forwarding]") {
  Three three;
  three.group.cut_off = {NodeId{three.leader}};
  while (three.group.replica(three.leader).has_lease()) three.run_for(kTickMs);
  REQUIRE(three.group.raft(three.leader).is_leader());  // it does not know yet
  Recorder read;
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.settle();
  CHECK(read.heard.empty());
  three.run_for(2 * kElectionTimeoutMaxMs);
  CHECK(read.only() == "failed");
}

TEST_CASE("what the leader refuses was not appended, and is refused here", "[forwarding]") {
  Three three;
  const Index last = three.group.raft(three.leader).log().last_index();
  Recorder write;
  Recorder read;
  three.serves = false;  // it is stopping
  REQUIRE(three.here().forward_write(kFirstDataGroup, "x", write) != 0);
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.settle();
  CHECK(write.only() == "failed");
  CHECK(write.last == Refusal::kNotLeader);
  CHECK(read.last == Refusal::kNotLeader);
  CHECK(three.group.raft(three.leader).log().last_index() == last);
}

TEST_CASE("a request that was meant for another term of the same leader is refused",
          "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder write;
  REQUIRE(three.here().forward_write(kFirstDataGroup, "x", write) != 0);
  ForwardedMessage late = three.wire.front().body;
  std::get<ForwardedRequest>(late).term = three.group.raft(three.leader).current_term() - 1;
  three.wire.front().body = late;
  three.holds_wire = false;
  three.settle();
  CHECK(write.last == Refusal::kNotLeader);
  CHECK(three.group.at(three.leader).applied.empty());
}

TEST_CASE("a read sees an earlier write of its connection though the later one was refused",
          "[forwarding]") {
  Three three;
  three.stall_disks(true);
  Recorder first;
  Recorder second;
  Recorder read;
  three.here().forward_write(kFirstDataGroup, "x", first);
  three.settle();
  three.serves = false;
  const std::uint64_t id = three.here().forward_write(kFirstDataGroup, "y", second);
  three.settle();
  three.serves = true;
  REQUIRE(second.last == Refusal::kNotLeader);
  REQUIRE(first.heard.empty());
  three.here().request_read_index(kFirstDataGroup, id, read);
  three.settle();
  CHECK(read.heard.empty());
  three.stall_disks(false);
  three.run_for(300);
  CHECK_THAT(first.only(), StartsWith("done "));
  CHECK(read.only() == "readable");
  CHECK(three.group.at(three.follower).applied == std::vector<std::string>{"x"});
}

TEST_CASE("a leader that steps down says of what it appended that nobody knows", "[forwarding]") {
  Three three;
  three.stall_disks(true);
  Recorder write;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.settle();
  three.group.cut_off = {NodeId{three.leader}};  // of Raft's messages; its answer comes through
  three.run_for(2 * kElectionTimeoutMaxMs);
  CHECK(write.only() == "failed");
  CHECK(write.last == Refusal::kOutcomeUnknown);
}

TEST_CASE("the time that a leader told is forgotten with it", "[forwarding]") {
  Three three;
  Recorder read;
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.settle();
  CHECK(three.here().last_seen_leader_clock_ms(kFirstDataGroup) == 77);
  three.group.cut_off = {NodeId{three.leader}};
  three.run_for(3 * kElectionTimeoutMaxMs);
  CHECK(three.here().last_seen_leader_clock_ms(kFirstDataGroup) == 0);
}

TEST_CASE("no leader, no stream to it, too much that waits: refused at once, and not sent",
          "[forwarding]") {
  Three three;
  Recorder nowhere;
  three.unreachable = {NodeId{three.leader}};
  CHECK(three.here().forward_write(kFirstDataGroup, "x", nowhere) == 0);
  CHECK(nowhere.last == Refusal::kNotLeader);
  Recorder read;
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.settle();
  CHECK(read.last == Refusal::kNotLeader);
  three.unreachable.clear();

  Recorder large;
  three.holds_wire = true;
  REQUIRE(three.here().forward_write(kFirstDataGroup,
                                     std::string(RequestForwarder::kMaxPendingSizeBytes, 'x'),
                                     large) != 0);
  Recorder more;
  CHECK(three.here().forward_write(kFirstDataGroup, "y", more) == 0);
  CHECK(more.last == Refusal::kBusy);
  three.holds_wire = false;
  three.settle();
  CHECK_THAT(large.only(), StartsWith("done "));
  Recorder after;
  CHECK(three.here().forward_write(kFirstDataGroup, "y", after) != 0);
  three.settle();

  Recorder leaderless;
  three.group.cut_off = {NodeId{three.follower}};
  three.run_for(3 * kElectionTimeoutMaxMs);
  CHECK(three.here().forward_write(kFirstDataGroup, "z", leaderless) == 0);
  CHECK(leaderless.last == Refusal::kNoQuorum);
}

TEST_CASE("a leader that has lost its majority does not end a follower's wait for the next one",
          "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder write;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.group.cut_off = {NodeId{three.leader}};
  while (!three.group.replica(three.leader).lacks_quorum()) three.run_for(kTickMs);
  REQUIRE(write.heard.empty());
  three.holds_wire = false;
  three.settle();
  CHECK(write.only() == "failed");
  CHECK(write.last == Refusal::kNotLeader);
}

TEST_CASE("the stream to the leader breaks: of a write nobody knows, a read has changed nothing",
          "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder write;
  Recorder read;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.settle();
  three.here().on_peer_down(NodeId{three.third()});
  CHECK(write.heard.empty());  // that was another one
  three.here().on_peer_down(NodeId{three.leader});
  CHECK(write.only() == "failed");
  CHECK(write.last == Refusal::kOutcomeUnknown);
  CHECK(read.last == Refusal::kNotLeader);
  three.holds_wire = false;
  three.settle();  // it arrived after all, and its answer interests nobody
  CHECK(three.group.at(three.leader).applied == std::vector<std::string>{"x"});
  CHECK(write.heard.size() == 1);
  CHECK(read.heard.size() == 1);
}

TEST_CASE("who waits for a leader that says nothing hears in time", "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder write;
  Recorder read;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.run_for(kTimeoutMs - kTickMs);
  CHECK(write.heard.empty());
  three.run_for(2 * kTickMs);
  CHECK(write.last == Refusal::kTimeout);
  CHECK(read.last == Refusal::kTimeout);
  CHECK(three.here().pending_request_count() == 0);
}

TEST_CASE("once another leads, nobody waits long for the one before", "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder write;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.group.cut_off = {NodeId{three.leader}};
  three.group.elect();
  three.notice_leaders();
  const std::uint64_t known_at_ms = three.group.clock.now;
  while (write.heard.empty()) three.run_for(kTickMs);
  CHECK(three.group.clock.now - known_at_ms <=
        RequestForwarder::kOldLeaderReplyTimeoutMs + kTickMs);
  CHECK(write.last == Refusal::kOutcomeUnknown);
}

TEST_CASE("an answer too large for the channel is said to be", "[forwarding]") {
  Three three;
  three.answers_fit = false;
  Recorder waiter;
  three.here().forward_write(kFirstDataGroup, "x", waiter);
  three.settle();
  CHECK(waiter.last == Refusal::kReplyTooLarge);
  CHECK(three.group.at(three.leader).applied == std::vector<std::string>{"x"});
}

TEST_CASE("a reply that the link does not take is sent when it does", "[forwarding]") {
  Three three;
  three.unreachable = {NodeId{three.follower}};
  Recorder write, read;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.run_for(100);
  CHECK((write.heard.empty() && read.heard.empty()));
  three.unreachable.clear();
  three.run_for(kTickMs);
  CHECK_THAT(write.only(), StartsWith("done "));
  CHECK(read.only() == "readable");
}

TEST_CASE("followers learn of a commit at once if it has published, and else after a pause",
          "[forwarding]") {
  Three three;
  three.run_for(kTickMs);
  Recorder first, second;
  three.group.replica(three.leader).propose("first", first);
  three.settle();
  CHECK(three.group.at(three.follower).applied.empty());
  three.run_for(kTickMs);
  CHECK(three.group.at(three.follower).applied.size() == 1);
  three.group.at(three.leader).publishes = true;
  three.group.replica(three.leader).propose("second", second);
  three.settle();
  CHECK(three.group.at(three.follower).applied.size() == 2);
}

TEST_CASE("a follower pauses just before its own write, and gives up on one that was lost",
          "[forwarding]") {
  Three three;
  Replica& replica = three.group.replica(three.follower);
  std::vector<std::string> heard;
  Recorder waiter;
  for (int number = 0; number < 3; ++number) {
    const WriteOrigin origin = three.here().next_write_origin(kFirstDataGroup);
    const std::string operation =
        codec::encode(Operation{.time_ms = 7, .arguments = {}, .origin = origin});
    three.here().forward_write(kFirstDataGroup, operation, waiter, OperationType::kSet, true);
    if (number == 1) three.wire.pop_back();
    replica.pause_before({}, origin.request_id, kTimeoutMs, [&](auto time_ms, auto refusal) {
      const std::size_t applied_count = three.group.at(three.follower).applied.size();
      heard.push_back(refusal ? "missed" : std::to_string(time_ms + applied_count));
    });
  }
  three.settle();
  CHECK(heard == std::vector<std::string>{"7", "8"});
  three.run_for(kTimeoutMs);
  CHECK(heard.back() == "missed");
}

TEST_CASE("an answer is taken from the node that was asked, and makes sense, or it is none",
          "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder waiter;
  ForwardedReply reply;
  reply.id = three.here().forward_write(kFirstDataGroup, "x", waiter);
  three.here().receive(NodeId{three.follower}, reply);
  CHECK(waiter.heard.empty());
  reply.outcome = 99;  // of a newer version
  three.here().receive(NodeId{three.leader}, reply);
  CHECK(waiter.last == Refusal::kOutcomeUnknown);
  Recorder second;
  reply = {};
  reply.id = three.here().forward_write(kFirstDataGroup, "x", second);
  reply.refusal = 99;
  three.here().receive(NodeId{three.leader}, reply);
  CHECK(second.last == Refusal::kOutcomeUnknown);
  three.here().receive(NodeId{three.leader},
                       ForwardedRequest{1, GroupId{99}, "x", 0, {}});  // no such
}

TEST_CASE("who hears of a failure may ask again at once", "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder write;
  Recorder again;
  write.then = [&] { three.here().forward_write(kFirstDataGroup, "again", again); };
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.wire.clear();  // lost
  three.here().on_peer_down(NodeId{three.leader});
  CHECK(write.last == Refusal::kOutcomeUnknown);
  CHECK(again.heard.empty());
  three.holds_wire = false;
  three.settle();
  CHECK_THAT(again.only(), StartsWith("done "));
}

TEST_CASE("a node that can promise nothing more says so to all who wait", "[forwarding]") {
  Three three;
  three.holds_wire = true;
  Recorder write;
  Recorder read;
  three.here().forward_write(kFirstDataGroup, "x", write);
  three.here().request_read_index(kFirstDataGroup, 0, read);
  three.here().fail_all_requests();
  CHECK(write.last == Refusal::kOutcomeUnknown);
  CHECK(read.last == Refusal::kDiskFailed);
  CHECK(three.here().pending_request_count() == 0);
}

TEST_CASE("a write that its leader has reported as missing is refused if it still arrives",
          "[forwarding]") {
  Three three;
  Recorder waiter;
  (void)three.here().forward_write(kFirstDataGroup, "x", waiter, OperationType::kCommand, true);
  const auto late_packets = std::exchange(three.wire, {});
  three.here().on_peer_down(NodeId{three.leader});
  for (int step = 0; step < 2; ++step) {
    CHECK(three.here().has_writes_in_doubt());
    three.here().resolve_writes_in_doubt();
    three.run_for(300);
  }
  CHECK(three.here().pending_request_count() == 0);
  three.wire = late_packets;
  three.run_for(300);
  CHECK(three.group.at(three.leader).applied.empty());
}

TEST_CASE("a leader runs few remote reads at a time, and none while its replies wait",
          "[forwarding]") {
  Three three;
  CallbackWaiters waiters;
  for (int i = 0; i < 30; ++i)
    three.forwarding(three.follower)
        .forward_read_to_leader(kFirstDataGroup, 0, "read", waiters.create_waiter([](auto) {}));
  three.run_for(100);
  REQUIRE(three.remote_reads.size() == 4);
  three.has_room = false;
  for (Waiter* read : std::exchange(three.remote_reads, {})) read->on_done({});
  three.run_for(100);
  CHECK(three.remote_reads.empty());
  three.has_room = true;
  three.run_for(100);
  CHECK(three.remote_reads.size() == 4);
}

TEST_CASE("the remote reads of a connection wait for each other, but not those of others",
          "[forwarding]") {
  struct Reader final : Waiter {
    explicit Reader(std::uint64_t connection) : id(connection) {}
    void on_done(const Outcome&) override { ++reply_count; }
    void on_read_allowed() override {}
    void on_failed(Refusal) override {}
    [[nodiscard]] std::uint64_t connection_id() const override { return id; }
    std::uint64_t id;
    int reply_count = 0;
  } pipeline(7), other(8);
  Three three;
  for (Reader* reader : {&pipeline, &pipeline, &pipeline, &pipeline, &pipeline, &other})
    three.forwarding(three.follower).forward_read_to_leader(kFirstDataGroup, 0, "read", *reader);
  for (int round = 0; round <= 5; ++round) {
    three.run_for(100);
    CHECK(pipeline.reply_count == round);
    CHECK(other.reply_count == std::min(round, 1));
    for (Waiter* read : std::exchange(three.remote_reads, {})) read->on_done({});
  }
}

TEST_CASE("writes that wait for one group leave room for the others", "[forwarding]") {
  Three three;
  CallbackWaiters waiters;
  RequestForwarder& follower = three.forwarding(three.follower);
  follower.forward_write(kFirstDataGroup, std::string(RequestForwarder::kMaxPendingSizeBytes, 'x'),
                         waiters.create_waiter([](auto) {}));
  CHECK(follower.should_delay_writes(kFirstDataGroup));
  CHECK_FALSE(follower.should_delay_writes(GroupId{2}));
}

TEST_CASE("a call for a backup fails if its node refuses it or goes down", "[forwarding]") {
  Three three;
  three.serves = GENERATE(true, false);
  CallbackWaiters waiters;
  bool has_failed = false;
  Waiter& waiter =
      waiters.create_waiter([&](const Outcome* outcome) { has_failed = outcome == nullptr; });
  three.here().send_backup_request(NodeId{three.third()}, "step", kTimeoutMs, waiter);
  three.settle();
  if (three.serves) three.here().on_peer_down(NodeId{three.third()});
  CHECK(has_failed);
}

}  // namespace seshat::forwarding_test
