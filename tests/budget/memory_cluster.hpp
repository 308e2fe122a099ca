// tests/budget/memory_cluster.hpp - three nodes without disk, network and clock, so that a request runs
// only code of this repository.
//
//   bytes ──> Connection ──> Member 1: Replica ──frames──> Members 2 and 3
//   reply <──                  │  ^                             │
//                              v  └────────────frames───────────┘
//                    entries as bytes of the log; KeyValueStateMachine over a hash table
//
// A member does the work of node.hpp with the real headers. It executes requests, and end_iteration()
// sends the messages that they caused, as the bytes of a frame. Entries are encoded as in store/log.hpp.
// The disk answers at once. Time passes only in pass_time().
//
// Deterministic: the same calls run the same instructions.
#ifndef SESHAT_TESTS_BUDGET_MEMORY_CLUSTER_HPP
#define SESHAT_TESTS_BUDGET_MEMORY_CLUSTER_HPP

#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "budget/memory_map.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/peer/codec.hpp"
#include "seshat/server/connection.hpp"
#include "support/fake_store.hpp"
#include "support/fixed_server.hpp"
#include "support/memory_store.hpp"

namespace seshat::budget {

inline constexpr std::uint64_t kTickMs = 25;
inline constexpr std::uint64_t kMembers = 3;
inline constexpr NodeId kLeader{1};
inline constexpr NodeId kFollower{2};  // the one of the two that is counted

// All counts would be worthless if one of these conditions did not hold.
inline void expect(bool holds, const char* what) { raft::require(holds, what); }

struct VirtualClock final : Clock {
  [[nodiscard]] std::uint64_t now_ms() const override { return now; }
  std::uint64_t now = 1'000;
};

// Bytes on their way from one member to another.
struct Packet {
  NodeId to;
  std::string bytes;
};
using Wire = std::vector<Packet>;

// ---- One node -----------------------------------------------------------------------------------

class Member final : public tests::FakeStore,
                     private LogStore,
                     private Transport,
                     private Applier,
                     private SnapshotSender,
                     private LeadershipObserver {
 public:
  Member(NodeId id, const VirtualClock& clock, Wire& wire);

  [[nodiscard]] const Replica& replica() const { return replica_; }
  void tick() { replica_.tick(); }
  void receive(std::string_view bytes);
  // Works until this node has to wait for others.
  void end_iteration();

  // ReplicatedStore, as node.hpp has it while one shard has all slots.
  WriteTicket propose(GroupId group, Operation operation, Waiter& waiter) override;
  [[nodiscard]] bool can_read_now(GroupId, WriteTicket after, bool) override {
    return replica_.can_read_now(after.index);
  }
  void notify_when_readable(GroupId, WriteTicket after, bool, Waiter& waiter) override {
    replica_.start_linearizable_read(after.index, waiter);
  }
  [[nodiscard]] const OrderedMap& cached_rows(GroupId) const override { return map_; }
  void read_from_disk(GroupId, DiskReadKind, std::function<void(const OrderedMap&)>) override {
    std::abort();
  }
  void post(std::function<void()>) override { std::abort(); }
  [[nodiscard]] std::string format_refusal_error(GroupId, std::optional<Slot>, Refusal,
                                                 ClientPort) const override {
    return "REFUSED";
  }
  [[nodiscard]] bool is_disk_full(GroupId) const override { return false; }
  void send_admin_request(AdminRequest, std::function<void(CallReply)>) override { std::abort(); }

 private:
  struct Outgoing {
    Frame frame;
    std::size_t size_bytes = 0;  // about
  };
  struct Applied {
    Index last;
    std::vector<Outcome> outcomes;
  };

  [[nodiscard]] static raft::Config config(NodeId id);

  // What Replica hands out.
  void append(GroupId group, raft::Write write) override;
  void fetch(GroupId, raft::Fetch) override { std::abort(); }
  void send(GroupId group, raft::Message message) override;
  void apply(GroupId group, std::vector<raft::Entry> entries, AwaitedEntries awaited) override;
  void send_snapshot(GroupId, NodeId) override { std::abort(); }
  void on_leadership_changed(GroupId) override {}

  void flush();
  [[nodiscard]] bool report();

  const VirtualClock& clock_;
  Wire& wire_;
  std::map<NodeId, Outgoing> outgoing_;
  std::optional<std::uint64_t> written_;  // to be reported as synced
  std::optional<Applied> applied_;        // to be reported
  std::string log_batch_;
  MemoryMap map_;
  KeyValueStateMachine machine_;
  Replica replica_;
};

inline Member::Member(NodeId id, const VirtualClock& clock, Wire& wire)
    : clock_(clock),
      wire_(wire),
      replica_(kFirstDataGroup, config(id), raft::Restored{}, /*request_timeout_ms=*/5'000,
               Replica::Dependencies{clock, *this, *this, *this, *this, *this}) {}

// Little of the log stays in memory, so that a short warm-up brings it to rest.
inline raft::Config Member::config(NodeId id) {
  raft::Config config;
  config.id = id;
  config.seed = id.value;
  for (std::uint64_t voter = 1; voter <= kMembers; ++voter) config.voters.push_back(NodeId{voter});
  config.applied_tail_size_bytes = 64 << 10;
  return config;
}

inline void Member::receive(std::string_view bytes) {
  const Result<Frame> frame = codec::decode_frame(bytes);
  expect(bool(frame), "a frame of our own can't be read");
  for (const PeerMessage& message : frame->messages) replica_.receive(message.message);
}

inline void Member::end_iteration() {
  do {
    replica_.process_ready();
    flush();
  } while (report());
}

inline WriteTicket Member::propose(GroupId, Operation operation, Waiter& waiter) {
  operation.time_ms = 1'700'000'000'000 + clock_.now;
  operation.cluster_version = ClusterVersion::kNewest;
  return {replica_.propose(codec::encode(operation), waiter)};
}

// As store/log.hpp: one batch a write.
inline void Member::append(GroupId, raft::Write write) {
  log_batch_.clear();
  for (const raft::Entry& entry : write.entries) codec::encode(entry, log_batch_);
  if (write.hard_state) log_batch_ += codec::encode(*write.hard_state);
  written_ = write.id;
}

// As in peer/link.hpp, the messages of an iteration are sent in one frame.
inline void Member::send(GroupId group, raft::Message message) {
  Outgoing& outgoing = outgoing_[message.to];
  outgoing.size_bytes += 128;
  if (const auto* request = std::get_if<raft::AppendEntries>(&message.body)) {
    for (const raft::Entry& entry : request->entries) outgoing.size_bytes += entry.size_bytes();
  }
  outgoing.frame.messages.push_back({group, std::move(message)});
}

inline void Member::apply(GroupId, std::vector<raft::Entry> entries, AwaitedEntries awaited) {
  Result<std::vector<Outcome>> outcomes = machine_.apply(map_, entries, {std::move(awaited)});
  expect(bool(outcomes), "an entry of our own can't be applied");
  expect(!applied_, "entries were handed out before the last ones were applied");
  applied_ = Applied{entries.back().index, std::move(*outcomes)};
}

inline void Member::flush() {
  for (auto& [peer, outgoing] : outgoing_) {
    if (outgoing.frame.messages.empty()) continue;
    std::string bytes;
    bytes.reserve(outgoing.size_bytes);
    codec::encode(outgoing.frame, bytes);
    wire_.push_back({peer, std::move(bytes)});
    outgoing.frame.messages.clear();
    outgoing.size_bytes = 0;
  }
}

// False: the disk and the state machine had nothing to say.
inline bool Member::report() {
  const auto written = std::exchange(written_, std::nullopt);
  if (written) replica_.on_log_write_synced(*written);
  const auto applied = std::exchange(applied_, std::nullopt);
  if (applied) replica_.on_applied(applied->last, applied->outcomes);
  return written || applied;
}

// ---- Three of them, and a client ----------------------------------------------------------------

class MemoryCluster final : private ConnectionHost {
 public:
  // Runs a piece of a member's work, which may be counted.
  using Run = std::function<void(NodeId member, const std::function<void()>& work)>;

  // Member 1 leads when this returns.
  explicit MemoryCluster(Run run);

  // Executes `requests` on all members, and returns the leader's replies.
  [[nodiscard]] std::string serve(std::string_view requests);
  // One tick, with the heartbeats that are due and their answers, which extend the lease.
  void pass_time();

 private:
  [[nodiscard]] static std::vector<std::unique_ptr<Member>> make_members(const VirtualClock& clock,
                                                                         Wire& wire);
  void deliver();
  [[nodiscard]] Member& member(NodeId id) { return *members_[id.value - 1]; }

  // ConnectionHost
  [[nodiscard]] ReplicatedStore& store() override { return member(kLeader); }
  [[nodiscard]] ServerControl& control() override { return server_; }
  [[nodiscard]] const kv::Limits& limits() const override { return limits_; }
  void schedule_connection(std::uint64_t) override {}

  Run run_;
  VirtualClock clock_;
  Wire wire_;
  std::vector<std::unique_ptr<Member>> members_ = make_members(clock_, wire_);
  kv::Limits limits_;
  tests::FixedServer server_;
  Connection connection_{*this, {}, {}};
  std::string output_;
};

// The constructor of connection_ calls store(), so the members must exist before it.
inline std::vector<std::unique_ptr<Member>> MemoryCluster::make_members(const VirtualClock& clock,
                                                                        Wire& wire) {
  std::vector<std::unique_ptr<Member>> members;
  for (std::uint64_t id = 1; id <= kMembers; ++id) {
    members.push_back(std::make_unique<Member>(NodeId{id}, clock, wire));
  }
  return members;
}

// Until member 1 leads, only its clock runs, so that no other member starts an election.
inline MemoryCluster::MemoryCluster(Run run) : run_(std::move(run)) {
  Member& leader = member(kLeader);
  for (int ticks = 0; ticks < 400 && !leader.can_read_now(kFirstDataGroup, {}, false); ++ticks) {
    clock_.now += kTickMs;
    member(kLeader).tick();
    member(kLeader).end_iteration();
    deliver();
  }
  expect(leader.can_read_now(kFirstDataGroup, {}, false), "member 1 does not lead");
}

inline std::string MemoryCluster::serve(std::string_view requests) {
  run_(kLeader, [&] {
    const std::size_t used = connection_.process_input(requests);
    expect(used == requests.size(), "a request was not consumed");
    member(kLeader).end_iteration();
  });
  deliver();
  run_(kLeader, [&] { connection_.take_output(output_); });
  return output_;
}

inline void MemoryCluster::pass_time() {
  clock_.now += kTickMs;
  for (const auto& member : members_) {
    member->tick();
    member->end_iteration();
  }
  deliver();
}

// A member receives all messages that are in transit in one iteration.
inline void MemoryCluster::deliver() {
  while (!wire_.empty()) {
    const Wire packets = std::exchange(wire_, {});
    for (std::uint64_t id = 1; id <= kMembers; ++id) {
      run_(NodeId{id}, [&] {
        for (const Packet& packet : packets) {
          if (packet.to == NodeId{id}) member(NodeId{id}).receive(packet.bytes);
        }
        member(NodeId{id}).end_iteration();
      });
    }
  }
}

}  // namespace seshat::budget

#endif  // SESHAT_TESTS_BUDGET_MEMORY_CLUSTER_HPP
