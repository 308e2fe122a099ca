// Observes one process for the checks: its Raft groups after each step, its messages, and the answers
// to its clients.
//
//   Process, Storage, Network ──> NodeWatch ──> Checks (checks.hpp): rules between nodes
//                                     └───────> rules within a node: check quorum, reads, the clock
#ifndef SESHAT_TESTS_SIM_WATCH_HPP
#define SESHAT_TESTS_SIM_WATCH_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/node.hpp"
#include "sim/checks.hpp"
#include "sim/machine.hpp"
#include "sim/scenario.hpp"
#include "sim/storage.hpp"
#include "sim/streams.hpp"
#include "sim/trace.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class NodeWatch final : public StorageObserver, public NetworkObserver {
 public:
  NodeWatch(World& world, const Scenario& scenario, const Machine& machine, Checks& checks)
      : world_(world),
        scenario_(scenario),
        machine_(machine),
        checks_(checks),
        life_(machine.lives) {}

  void started(Node& node);

  // ---- the loop
  // The node is about to handle everything that has arrived.
  void drains() {
    check_clock();
    std::swap(taken_, arrived_);
  }
  // Call it after each step of the node.
  void look();
  void ticked() { ++ticks_; }
  // At the end of an iteration, when the node has sent and written everything.
  void turn_ended();

  // ---- leases and reads
  [[nodiscard]] std::optional<Checks::Lease> lease(GroupId group) const;
  // What held when a request arrived.
  struct Asked {
    std::uint64_t came_us = 0;
    bool leads = false;  // otherwise, another node answers for its leadership
    bool leased = false;
    Index committed;  // anywhere
    Index members_since;
    GroupId group;
  };
  [[nodiscard]] Asked now(GroupId group) const;
  // Checks that a read that arrived then sees all writes committed by then.
  void check_read(const Asked& asked) const;
  // Checks that a majority has confirmed the leader since then.
  void check_read_round(const Asked& asked) const;

  // ---- writes
  // The entry that the node appended for a client's operation; null: none.
  [[nodiscard]] raft::Payload proposed(GroupId group, Index index, Operation operation);
  void answered(GroupId group, Index index, const raft::Payload& proposed) const {
    checks_.answered(machine_.id, group, index, proposed);
  }

  // ---- what leaves
  // Since the last call it asked for votes of clients' data; pre-votes are none.
  [[nodiscard]] bool asked_for_votes() { return std::exchange(asked_for_votes_, false); }

  // A group that the node has not opened yet is empty.
  [[nodiscard]] const raft::Raft& raft(GroupId group) const {
    static const raft::Raft kEmpty = [] {
      raft::Config config;
      config.id = NodeId{99};
      return raft::Raft(config, {}, 0);
    }();
    const seshat::Group* open = node_->components().groups.find(group);
    return open != nullptr ? open->raft() : kEmpty;
  }

 private:
  void note_new_groups();
  struct Group {
    // Check quorum (thesis 6.2): when this life began to lead, and when each peer last answered.
    Term leads_in;
    std::uint64_t leads_since_tick = 0;
    std::map<NodeId, std::uint64_t> answered_at_tick;
    Index members_since;
    // When each round left, and of the latest that a peer answered, when it left.
    std::map<std::uint64_t, std::uint64_t> round_sent_us;
    std::map<NodeId, std::uint64_t> answered_sent_us;
  };
  struct Arrived {
    NodeId from;
    std::uint64_t incarnation;
    GroupId group;
    Term term;
    std::uint64_t round;
  };

  // StorageObserver
  void state_written(GroupId group, Index applied, const Records& records) override;
  void snapshot_taken(GroupId group, const SnapshotImage& image) override {
    checks_.snapshot_taken(machine_.id, group, image);
  }
  void installed(GroupId group, SnapshotPtr image) override {
    installed_.emplace_back(group, std::move(image));
  }
  // NetworkObserver
  void sending(const std::vector<PeerMessage>& messages) override;
  void arrived(NodeId from, std::uint64_t incarnation, const Frame& frame) override;
  void begins_transfer(const SnapshotOffer& offer) override {
    offers_[{offer.message.group, offer.message.message.to}] = offer;
  }
  void ended_transfer(const SnapshotOffer& offer) override {
    offers_.erase({offer.message.group, offer.message.message.to});
  }

  [[nodiscard]] std::string name() const { return "n" + std::to_string(machine_.id.value); }
  void take_answers();
  void take_installed();
  void check_quorum(GroupId id, Group& group);
  void check_clock();
  void check_cuts() const;
  template <class Answered>
  [[nodiscard]] bool majority_answered(const raft::Raft& raft, Answered answered) const;

  World& world_;
  const Scenario& scenario_;
  const Machine& machine_;
  Checks& checks_;
  const std::uint64_t life_;
  Node* node_ = nullptr;
  std::map<GroupId, Group> groups_;
  std::vector<Arrived> arrived_;
  std::vector<Arrived> taken_;
  std::vector<std::pair<GroupId, SnapshotPtr>> installed_;
  std::map<std::pair<GroupId, NodeId>, SnapshotOffer> offers_;  // of transfers under way
  std::uint64_t ticks_ = 0;
  std::uint64_t keys_expired_ = 0;
  bool asked_for_votes_ = false;
};

// ---- Steps

inline void NodeWatch::started(Node& node) {
  node_ = &node;
  note_new_groups();
}

inline void NodeWatch::note_new_groups() {
  if (groups_.size() == node_->components().groups.replicas().size()) return;
  for (const auto& [group, replica] : node_->components().groups.replicas()) {
    if (groups_.contains(group)) continue;
    groups_[group] = {};
    checks_.started(machine_.id, group, raft(group));
    if (!world_.tracing()) continue;
    world_.trace(name(), "starts, group " + std::to_string(group.value) + ": " +
                             describe_state(raft(group)));
  }
}

inline void NodeWatch::look() {
  note_new_groups();
  take_answers();
  take_installed();
  for (auto& [id, group] : groups_) {
    check_group(id, [&](GroupId one) { checks_.look(machine_.id, one, raft(one)); });
    check_quorum(id, group);
    must(!raft(id).has_halted(), "two histories", [this] { return name() + " has halted"; });
  }
  check_clock();
}

inline void NodeWatch::turn_ended() {
  look();
  for (const auto& [group, unused] : groups_) {
    if (!node_->fatal_error())
      checks_.pumped(machine_.id, raft(group));  // else it does nothing more
    checks_.may_be_cut(machine_.id, raft(group));
  }
  const std::uint64_t expired = node_->status_view().expired_key_count();
  world_.counters().removals += expired - std::exchange(keys_expired_, expired);
  check_cuts();
  const std::string& cluster = node_->components().local_member.membership().cluster_id();
  if (!cluster.empty()) checks_.belongs_to(machine_.id, cluster);
}

// Answers of unknown senders don't count: the node ignores them, too.
inline void NodeWatch::take_answers() {
  for (const Arrived& answer : taken_) {
    if (!node_->components().local_member.membership().peer_incarnation_matches(answer.from,
                                                                                answer.incarnation))
      continue;
    if (!groups_.contains(answer.group)) continue;
    Group& group = groups_[answer.group];
    group.answered_at_tick[answer.from] = ticks_;
    if (answer.term != group.leads_in) continue;
    const auto sent = group.round_sent_us.find(answer.round);
    if (sent == group.round_sent_us.end()) continue;
    std::uint64_t& latest_us = group.answered_sent_us[answer.from];
    latest_us = std::max(latest_us, sent->second);
  }
  taken_.clear();
}

inline void NodeWatch::take_installed() {
  std::erase_if(installed_, [this](const auto& done) {
    const auto& [group, image] = done;
    // The node still uses its old log until it has handled the event.
    if (raft(group).is_installing()) return false;
    checks_.installed(machine_.id, group, *image);
    return true;
  });
}

// A leader that no majority answers steps down within a maximum election timeout of the last answer
// that completed a round, and the others of that round may have come as long before. Counted in its
// ticks: what waits unread during a pause is no silence.
inline void NodeWatch::check_quorum(GroupId id, Group& group) {
  const raft::Raft& raft = this->raft(id);
  const Term leads_in = raft.is_leader() ? raft.current_term() : Term{};
  if (raft.configuration_index() != group.members_since) {
    group.members_since = raft.configuration_index();
    group.leads_since_tick = ticks_;
  }
  if (leads_in != group.leads_in) {
    group.leads_in = leads_in;
    group.leads_since_tick = ticks_;
    // A read that was confirmed before leadership was lost, in the same turn, is served after.
    if (leads_in != Term{}) {
      group.answered_at_tick.clear();
      group.round_sent_us.clear();
      group.answered_sent_us.clear();
    }
  }
  if (!raft.is_leader()) return;
  const std::uint64_t patience_ticks =
      2 * scenario_.raft.election_timeout_max_ms / scenario_.raft.tick_interval_ms + 8;
  const bool answered = majority_answered(raft, [&](NodeId peer) {
    const auto at = group.answered_at_tick.find(peer);
    return at != group.answered_at_tick.end() && at->second + patience_ticks >= ticks_;
  });
  must(group.leads_since_tick + patience_ticks >= ticks_ || answered, "check quorum", [&] {
    return name() + " leads group " + std::to_string(id.value) + " though no majority answers it";
  });
}

// This node counts itself if it is a voter.
template <class Answered>
bool NodeWatch::majority_answered(const raft::Raft& raft, Answered answered) const {
  const raft::Configuration& members = raft.configuration();
  for (const std::vector<NodeId>* voters : {&members.voters, &members.outgoing}) {
    std::size_t count = 0;
    for (NodeId voter : *voters) count += voter == machine_.id || answered(voter) ? 1 : 0;
    if (!voters->empty() && count <= voters->size() / 2) return false;
  }
  return true;
}

// Simulated time does not advance during a step. So the node has not used a later time in it.
inline void NodeWatch::check_clock() {
  const raft::Raft& data = raft(kFirstDataGroup);
  if (!data.is_leader()) return;
  const ExpiryCheckTimes times = node_->store().expiry_check_times(kFirstDataGroup, false);
  checks_.stamped({machine_.id, life_, data.current_term(), machine_.clock.now_ms(),
                   machine_.clock.wall_clock_ms(), times.applied_time_ms, times.leader_time_ms});
}

// A member that receives a snapshot needs the log after it.
inline void NodeWatch::check_cuts() const {
  for (const auto& [route, offer] : offers_) {
    const raft::Raft& raft = this->raft(route.first);
    const Index last = offer.metadata.snapshot.last_included_index;
    if (!raft.is_leader() || raft.current_term() != offer.message.message.term) continue;
    for (const raft::PeerStatus& peer : raft.peers()) {
      const bool waits = peer.id == route.second && peer.needs_snapshot && peer.reachable;
      must(!waits || raft.compactable_index() <= last, "log cut too far", [&] {
        return name() + " would cut off what follows on the snapshot for n" +
               std::to_string(peer.id.value);
      });
    }
  }
}

// ---- Leases and reads

inline std::optional<Checks::Lease> NodeWatch::lease(GroupId group) const {
  if (node_->fatal_error() || !raft(group).has_lease(machine_.clock.now_ms())) return std::nullopt;
  return Checks::Lease{machine_.id, raft(group).commit_index()};
}

inline NodeWatch::Asked NodeWatch::now(GroupId group) const {
  const raft::Raft& data = raft(group);
  return {world_.now_us(),          data.is_leader(),           lease(group).has_value(),
          checks_.committed(group), data.configuration_index(), group};
}

inline void NodeWatch::check_read(const Asked& asked) const {
  const Index applied = raft(asked.group).last_applied();
  must(applied >= asked.committed, "stale read", [&] {
    return name() + " reads at " + std::to_string(applied.value) +
           ", committed when the read came was " + std::to_string(asked.committed.value);
  });
}

// A read that no lease covered is served after a majority answered what was sent since it came
// (thesis 6.4).
inline void NodeWatch::check_read_round(const Asked& asked) const {
  const Group& data = groups_.at(asked.group);
  const raft::Raft& raft = this->raft(asked.group);
  const bool needs_round = asked.leads && !asked.leased;
  if (!needs_round || raft.configuration_index() != asked.members_since) return;
  const bool answered = majority_answered(raft, [&](NodeId peer) {
    const auto sent = data.answered_sent_us.find(peer);
    return sent != data.answered_sent_us.end() && sent->second >= asked.came_us;
  });
  must(answered, "read without a majority", [&] {
    return name() + " serves a read that came at " + std::to_string(asked.came_us) +
           " us, and no majority answered since";
  });
}

// ---- Writes

// The entry is the client's operation, with the leader's time, version, add-ons and limit for memory.
// The leader may add a random seed, but replaces none.
inline raft::Payload NodeWatch::proposed(GroupId group, Index index, Operation operation) {
  if (index == Index{}) return nullptr;
  check_clock();
  operation.time_ms = node_->store().expiry_check_times(group, false).leader_time_ms;
  operation.origin = {};  // of an earlier attempt, which was forwarded
  const raft::Payload data = raft(group).log().at(index).data;
  if (data && !is_set_or_delete(operation.type)) {
    operation.max_memory_bytes = codec::decode_operation(*data)->max_memory_bytes;
  }
  if (data && has_scripts(operation.type))
    operation.add_ons = codec::decode_operation(*data)->add_ons;
  if (data) operation.cluster_version = codec::decode_operation(*data)->cluster_version;
  if (data && operation.random_seed == 0)
    operation.random_seed = codec::decode_operation(*data)->random_seed;
  must(data && *data == codec::encode(operation), "another entry than proposed", name());
  return data;
}

// The checks may not know yet that the entry has committed, if the node learned it in the same step.
inline void NodeWatch::state_written(GroupId group, Index applied, const Records& records) {
  if (node_ != nullptr && applied > checks_.committed(group)) {
    checks_.look(machine_.id, group, raft(group));
  }
  if (!is_dropped(records)) checks_.state_written(machine_.id, group, applied, hash_of(records));
}

// ---- Messages

inline void NodeWatch::sending(const std::vector<PeerMessage>& messages) {
  for (const PeerMessage& message : messages) {
    if (world_.tracing()) world_.trace(name(), "-> " + describe(message));
    check_group(message.group, [&](GroupId group) { checks_.promised(group, message.message); });
    const auto* request = std::get_if<raft::RequestVote>(&message.message.body);
    asked_for_votes_ = asked_for_votes_ || (request != nullptr && !request->pre_vote &&
                                            message.group == kFirstDataGroup);
    const auto* append = std::get_if<raft::AppendEntries>(&message.message.body);
    if (append != nullptr) {
      groups_[message.group].round_sent_us.try_emplace(append->round, world_.now_us());
    }
  }
}

inline void NodeWatch::arrived(NodeId from, std::uint64_t incarnation, const Frame& frame) {
  for (const PeerMessage& message : frame.messages) {
    if (world_.tracing()) world_.trace(name(), "<- " + describe(message));
    const auto* reply = std::get_if<raft::AppendEntriesReply>(&message.message.body);
    if (reply == nullptr) continue;
    arrived_.push_back({from, incarnation, message.group, message.message.term, reply->round});
  }
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_WATCH_HPP
