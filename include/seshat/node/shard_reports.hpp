// SPDX-License-Identifier: Apache-2.0
// seshat/node/shard_reports.hpp - tells this node's clients what has changed in a shard, even if
// the node has no replica of that shard.
//
//   node with a replica   Shard ────────> ready keys, changed keys, events ──> its clients
//                           │ sent by the leader
//                           v
//   node without one      ShardReport ──> ready keys, changed keys, events ──> its clients
//
// Blocked clients (BLPOP) need the ready keys: those that have gained elements. Clients that cache
// values need the changed keys. Subscribers need the keyspace events. A node requests ready keys
// and changed keys in its status message. Events are sent without a request.
//
// Guarantees: If a report about keys may be missing, all keys count as changed. This happens when a
//             report is lost or late, the leader changes, or the node gains or loses its replica.
//             Events arrive in order and at most once. Like pub/sub messages, they may be lost.
// Threads:    the event loop only.
// Needs:      cluster/placement.hpp, cluster/pubsub_relay.hpp, node/groups.hpp.
#ifndef SESHAT_NODE_SHARD_REPORTS_HPP
#define SESHAT_NODE_SHARD_REPORTS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/placement.hpp"
#include "seshat/cluster/pubsub_relay.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/key_events.hpp"
#include "seshat/node/cluster_member.hpp"
#include "seshat/node/groups.hpp"

namespace seshat {

// A message in which a shard's leader tells another node about the effects of newly applied
// entries.
struct ShardReport {
  // A key that has gained elements, and so may unblock a client (BLPOP).
  struct ReportedReadyKey {
    std::uint32_t database = 0;
    std::string key;
    KeyWakeup readiness;
  };
  GroupId group;
  Term term;
  // The report's sequence number, counted from 1 for each receiver. A report that contains only
  // keyspace events has the number 0.
  std::uint64_t sequence_number = 0;
  bool are_all_keys_ready = false;                // treat all keys as having gained elements
  bool have_all_keys_changed = false;             // treat all keys as changed
  std::vector<ReportedReadyKey> ready_keys = {};  // keys that have gained elements
  std::vector<std::string> changed_keys = {};     // keys that have changed
  // The keyspace events. The events of one log entry are never split between reports.
  std::vector<KeyEvent> events = {};
};

// Tells this node's clients which keys have changed in a shard, even if the shard has no local
// replica.
class ShardChangeNotifier final : public KeyChangeTracker {
 public:
  ShardChangeNotifier(LocalGroups& groups, ClusterMember& local_member, PubSubRelay& pubsub_relay,
                      const Clock& clock)
      : groups_(groups),
        placement_(local_member.placement()),
        pubsub_relay_(pubsub_relay),
        local_member_(local_member),
        clock_(clock) {}

  // ---- for the clients of this node
  [[nodiscard]] bool start_tracking_ready_keys(GroupId id) override {
    set_report_wanted(id, &WantedReports::wants_ready_keys, true);
    return groups_[id].start_tracking_ready_keys();
  }
  // Turns on the reporting of changed keys for shard `id`. Returns true if the reporting is already
  // in effect, so that no change will be missed.
  [[nodiscard]] bool start_tracking_changed_keys(GroupId id) override {
    ShardReportingState& state = state_of(id);
    if (!state.locally_wanted_reports.wants_changed_keys && !placement_.has_local_replica(id)) {
      state.first_report_deadline_ms = clock_.now_ms() + kFirstReportTimeoutMs;
    }
    set_report_wanted(id, &WantedReports::wants_changed_keys, true);
    return groups_[id].start_tracking_changed_keys() && !is_awaiting_first_report(state);
  }
  void stop_tracking_changed_keys(GroupId id) override {
    ShardReportingState& state = state_of(id);
    if (state.locally_wanted_reports.wants_changed_keys) state.changed_keys = {};
    set_report_wanted(id, &WantedReports::wants_changed_keys, false);
    const auto does_listener_want_changed_keys = [](const auto& id_and_listener) {
      return id_and_listener.second.wanted_reports.wants_changed_keys;
    };
    if (std::ranges::none_of(state.listening_nodes, does_listener_want_changed_keys))
      groups_[id].stop_tracking_changed_keys();
  }
  [[nodiscard]] ReadyKeys take_ready_keys(GroupId id) override {
    if (!placement_.is_partially_replicated(id)) return groups_[id].take_ready_keys();
    distribute_key_changes(id);
    return std::exchange(state_of(id).ready_keys, {});
  }
  [[nodiscard]] ChangedKeys take_changed_keys(GroupId id) override {
    if (!placement_.is_partially_replicated(id)) return groups_[id].take_changed_keys();
    distribute_key_changes(id);
    return std::exchange(state_of(id).changed_keys, {});
  }

  // ---- events
  // Notifies local subscribers of the events of newly applied entries. If only some
  // nodes have a replica of the shard, its leader also sends the events to all non-voters.
  void distribute_events(GroupId id, std::span<const KeyEvent> events);
  // Handles an encoded ShardReport from a shard's leader.
  void receive_report(std::string_view encoded_report);
  // Reads the status message of node `from`, and records which kinds of report that node wants.
  void update_listening_nodes(NodeId from, const NodeStatus& status);
  // Handles a change of the shard's replicas or leader. Call it when
  // Placement::refresh_shard_states() has returned `id`.
  void on_placement_changed(GroupId id) {
    ShardReportingState& state = state_of(id);
    const std::uint64_t replica_generation = placement_.local_replica_generation(id);
    if (std::exchange(state.replica_generation, replica_generation) != replica_generation)
      state.may_have_missed_reports = true;
    // Send the status again, so that a new leader learns which reports this node wants.
    must_resend_status_ = must_resend_status_ || (replica_generation == 0 &&
                                                  state.locally_wanted_reports != WantedReports{});
  }
  void tick();
  // Distributes the key changes of this loop iteration, for each shard that other nodes listen to.
  void end_loop_iteration() {
    if (!has_listening_nodes_) return;
    for (const auto& shard : groups_.shards()) {
      if (!state_of(shard->id()).listening_nodes.empty()) distribute_key_changes(shard->id());
    }
  }

  // ---- this node's status
  void add_wanted_reports_to(NodeStatus& own_status) {
    for (GroupStatus& status : own_status.groups) {
      status.wants_ready_keys =
          status.lacks_replica && state_of(status.group).locally_wanted_reports.wants_ready_keys;
      status.wants_changed_keys =
          status.lacks_replica && state_of(status.group).locally_wanted_reports.wants_changed_keys;
    }
  }
  // Returns whether this node's status must be sent again, and clears that flag.
  [[nodiscard]] bool take_status_resend_flag() { return std::exchange(must_resend_status_, false); }

 private:
  static constexpr std::uint64_t kKeepaliveIntervalMs = 500;
  // How long a node without a replica waits for the leader's next report.
  static constexpr std::uint64_t kReportTimeoutMs = 2'000;
  // How long a node keeps sending keyspace events after it loses leadership. Writes that it
  // accepted as leader may still be applied during this time.
  static constexpr std::uint64_t kFormerLeaderGraceMs = 1'000;
  // How long a node without a replica waits for the first report of changed keys.
  static constexpr std::uint64_t kFirstReportTimeoutMs = 200;
  static constexpr std::size_t kMaxReportBytes = 64 << 10;

  // Which kinds of key reports a node wants from a shard.
  struct WantedReports {
    bool wants_ready_keys = false;    // keys that have gained elements, for blocked clients
    bool wants_changed_keys = false;  // changed keys, for client-side caching
    friend bool operator==(const WantedReports&, const WantedReports&) = default;
  };
  // Another node that has asked this leader for reports.
  struct ListeningNode {
    WantedReports wanted_reports;
    // Which kinds of key changes the last report to this listener covered.
    WantedReports last_sent_report_kinds = {};
    std::uint64_t last_report_number = 0;
    std::uint64_t last_sent_at_ms = 0;
  };
  // The state of the reports about one shard's ready keys and changed keys.
  struct ShardReportingState {
    WantedReports locally_wanted_reports;  // the reports that the clients of this node need
    ReadyKeys ready_keys;                  // collected for take_ready_keys()
    ChangedKeys changed_keys;              // collected for take_changed_keys()
    bool may_have_missed_reports = false;
    std::uint64_t replica_generation = 1;  // changes when this node gains or loses its replica
    Index last_delivered_index;            // keyspace events were delivered up to this log index
    // The next two fields are used only on the shard's leader.
    std::map<NodeId, ListeningNode> listening_nodes;
    std::uint64_t sends_events_until_ms = 0;
    // The remaining fields are used only on a node without a replica. They track the reports from
    // the leader.
    Term last_report_term;
    std::uint64_t last_report_number = 0;
    std::uint64_t last_report_at_ms = 0;
    std::uint64_t first_report_deadline_ms = 0;
  };

  [[nodiscard]] ShardReportingState& state_of(GroupId id) { return shard_states_.at(id.value); }
  // Sets whether this node wants one kind of key report from shard `id`. A node without a
  // replica of the shard announces the change in its next status.
  void set_report_wanted(GroupId id, bool WantedReports::* report_kind, bool is_wanted) {
    const bool has_changed =
        std::exchange(state_of(id).locally_wanted_reports.*report_kind, is_wanted) != is_wanted;
    if (!has_changed || placement_.has_local_replica(id)) return;
    must_resend_status_ = true;
    state_of(id).last_report_at_ms = clock_.now_ms();
  }
  // Returns whether this node still waits for the leader's first report of changed keys. A first
  // report normally marks all keys as changed. During this wait that is unnecessary, because no
  // client has cached anything yet.
  [[nodiscard]] bool is_awaiting_first_report(const ShardReportingState& state) const {
    return clock_.now_ms() < state.first_report_deadline_ms;
  }
  // Makes the shard track the kinds of key changes in `wanted_reports`. Returns false if some
  // changes may be missed because log entries are already being applied.
  [[nodiscard]] bool start_tracking_wanted_keys(GroupId id, WantedReports wanted_reports) {
    const bool misses_no_ready_keys =
        !wanted_reports.wants_ready_keys || groups_[id].start_tracking_ready_keys();
    return (!wanted_reports.wants_changed_keys || groups_[id].start_tracking_changed_keys()) &&
           misses_no_ready_keys;
  }
  // Takes the key changes that the shard has collected, and passes them to the nodes that want
  // them.
  void distribute_key_changes(GroupId id);
  [[nodiscard]] static ShardReport make_key_report(const ReadyKeys& ready_keys,
                                                   const ChangedKeys& changed_keys,
                                                   WantedReports wanted_reports);
  // Stores the reported keys if this node's blocked or caching clients need them.
  void queue_keys_for_local_clients(ShardReportingState& state, ReadyKeys&& ready_keys,
                                    ChangedKeys&& changed_keys) {
    if (state.locally_wanted_reports.wants_ready_keys && !ready_keys.empty())
      state.ready_keys.add(std::move(ready_keys));
    if (state.locally_wanted_reports.wants_changed_keys && !changed_keys.empty())
      state.changed_keys.add(std::move(changed_keys));
  }
  void send_report(NodeId to, const ShardReport& report) {
    local_member_.send(
        to, {EncodedMessageKind::kShardReport, protobuf::encode<proto::ShardReport>(report)});
  }
  void deliver_events_locally(GroupId id, std::span<const KeyEvent> events);

  LocalGroups& groups_;
  const Placement& placement_;
  PubSubRelay& pubsub_relay_;
  ClusterMember& local_member_;
  const Clock& clock_;
  std::array<ShardReportingState, kMaxGroups> shard_states_;
  // Whether another node has asked this node to report the key changes of some shard.
  bool has_listening_nodes_ = false;
  // Whether this node must resend its status. The status tells the leaders which reports to send.
  bool must_resend_status_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Keys ---------------------------------------------------------------------------------------

inline void ShardChangeNotifier::distribute_key_changes(GroupId id) {
  ShardReportingState& state = state_of(id);
  if (state.may_have_missed_reports &&
      start_tracking_wanted_keys(id, state.locally_wanted_reports)) {
    state.may_have_missed_reports = false;
    state.ready_keys.all_keys_changed = state.locally_wanted_reports.wants_ready_keys;
    if (state.locally_wanted_reports.wants_changed_keys && !is_awaiting_first_report(state))
      state.changed_keys.mark_all_changed();
  }
  ReadyKeys ready_keys = groups_[id].take_ready_keys();
  ChangedKeys changed_keys = groups_[id].take_changed_keys();
  if (!placement_.has_local_replica(id)) return;
  for (auto& [node, listener] : state.listening_nodes) {
    const bool is_report_due = listener.last_sent_report_kinds != listener.wanted_reports ||
                               clock_.now_ms() >= listener.last_sent_at_ms + kKeepaliveIntervalMs;
    if (!is_report_due && ready_keys.empty() && changed_keys.empty()) continue;
    if (listener.last_sent_report_kinds != listener.wanted_reports &&
        !start_tracking_wanted_keys(id, listener.wanted_reports)) {
      listener.last_sent_report_kinds = {};
      continue;
    }
    ShardReport report = make_key_report(ready_keys, changed_keys, listener.wanted_reports);
    const WantedReports last_sent_report_kinds =
        std::exchange(listener.last_sent_report_kinds, listener.wanted_reports);
    report.are_all_keys_ready =
        report.are_all_keys_ready ||
        last_sent_report_kinds.wants_ready_keys != listener.wanted_reports.wants_ready_keys;
    report.have_all_keys_changed =
        report.have_all_keys_changed ||
        last_sent_report_kinds.wants_changed_keys != listener.wanted_reports.wants_changed_keys;
    report.group = id;
    report.term = groups_[id].raft().current_term();
    report.sequence_number = ++listener.last_report_number;
    listener.last_sent_at_ms = clock_.now_ms();
    if (groups_[id].raft().is_leader()) send_report(node, report);
  }
  queue_keys_for_local_clients(state, std::move(ready_keys), std::move(changed_keys));
}

inline ShardReport ShardChangeNotifier::make_key_report(const ReadyKeys& ready_keys,
                                                        const ChangedKeys& changed_keys,
                                                        WantedReports wanted_reports) {
  constexpr std::size_t kKeyOverheadBytes = 16;  // added to the length of each key
  ShardReport report;
  std::size_t size_bytes = 0;
  if (wanted_reports.wants_ready_keys) {
    report.are_all_keys_ready = ready_keys.all_keys_changed;
    for (const auto* entry : ready_keys.keys_sorted_by_ready_sequence()) {
      report.ready_keys.push_back({entry->first.first, entry->first.second, entry->second});
      size_bytes += entry->first.second.size() + kKeyOverheadBytes;
    }
  }
  if (wanted_reports.wants_changed_keys) {
    report.have_all_keys_changed = changed_keys.all_keys_changed();
    for (const auto& [key, index] : changed_keys.keys()) {
      report.changed_keys.push_back(key);
      size_bytes += key.size() + kKeyOverheadBytes;
    }
  }
  return size_bytes <= kMaxReportBytes ? report : ShardReport{{}, {}, 0, true, true};
}

// Handles a report from a shard's leader. If the report is the first from that leader, or if an
// earlier report was lost, all keys count as changed.
inline void ShardChangeNotifier::receive_report(std::string_view encoded_report) {
  ShardReport report;
  if (!protobuf::decode<proto::ShardReport>(encoded_report, report) ||
      !placement_.is_partially_replicated(report.group))
    return;
  deliver_events_locally(report.group, report.events);
  ShardReportingState& state = state_of(report.group);
  if (report.sequence_number == 0 || placement_.has_local_replica(report.group)) return;
  const bool follows_last_report = report.term == state.last_report_term &&
                                   report.sequence_number == state.last_report_number + 1;
  state.last_report_term = report.term;
  state.last_report_number = report.sequence_number;
  state.last_report_at_ms = clock_.now_ms();
  ReadyKeys ready_keys{.keys = {},
                       .all_keys_changed = report.are_all_keys_ready || !follows_last_report};
  for (ShardReport::ReportedReadyKey& ready_key : report.ready_keys) {
    ready_keys.add({ready_key.database, std::move(ready_key.key)}, ready_key.readiness);
  }
  ChangedKeys changed_keys;
  const bool was_awaiting_first_report = is_awaiting_first_report(state);
  if (report.have_all_keys_changed) state.first_report_deadline_ms = 0;
  if ((report.have_all_keys_changed || !follows_last_report) && !was_awaiting_first_report)
    changed_keys.mark_all_changed();
  for (const std::string& key : report.changed_keys) changed_keys.add(key, {});
  queue_keys_for_local_clients(state, std::move(ready_keys), std::move(changed_keys));
}

inline void ShardChangeNotifier::update_listening_nodes(NodeId from, const NodeStatus& status) {
  for (const GroupStatus& group_status : status.groups) {
    if (!placement_.is_partially_replicated(group_status.group)) continue;
    std::map<NodeId, ListeningNode>& listeners = state_of(group_status.group).listening_nodes;
    const WantedReports wanted_reports{group_status.wants_ready_keys,
                                       group_status.wants_changed_keys};
    if (wanted_reports == WantedReports{} || !groups_[group_status.group].raft().is_leader()) {
      listeners.erase(from);
    } else {
      ListeningNode& listener = listeners[from];
      listener.wanted_reports = wanted_reports;
      listener.last_sent_report_kinds = {
          listener.last_sent_report_kinds.wants_ready_keys && wanted_reports.wants_ready_keys,
          listener.last_sent_report_kinds.wants_changed_keys && wanted_reports.wants_changed_keys};
      has_listening_nodes_ = true;
    }
  }
}

inline void ShardChangeNotifier::tick() {
  const std::uint64_t now_ms = clock_.now_ms();
  has_listening_nodes_ = false;
  for (const auto& shard : groups_.shards()) {
    ShardReportingState& state = state_of(shard->id());
    const bool is_leader = shard->raft().is_leader();
    if (is_leader) state.sends_events_until_ms = now_ms + kFormerLeaderGraceMs;
    std::erase_if(state.listening_nodes, [&](const auto& id_and_listener) {
      return !is_leader || !local_member_.is_connected(id_and_listener.first);
    });
    has_listening_nodes_ = has_listening_nodes_ || !state.listening_nodes.empty();
    if (placement_.has_local_replica(shard->id()) ||
        now_ms < state.last_report_at_ms + kReportTimeoutMs)
      continue;
    state.last_report_at_ms = now_ms;
    state.may_have_missed_reports = state.locally_wanted_reports != WantedReports{};
  }
}

// ---- Events -------------------------------------------------------------------------------------

// Delivers keyspace events to local subscribers. If the shard is on a subset of the nodes, its
// leader also sends the events to every non-voter. Those nodes have no replica, or one that may
// lag.
inline void ShardChangeNotifier::distribute_events(GroupId id, std::span<const KeyEvent> events) {
  deliver_events_locally(id, events);
  const raft::Raft& raft = groups_[id].raft();
  const bool should_send = raft.is_leader() || clock_.now_ms() < state_of(id).sends_events_until_ms;
  if (!placement_.is_partially_replicated(id) || !should_send) return;
  std::vector<NodeId> receivers;
  for (const auto& [node, addr] : local_member_.other_nodes()) {
    if (!raft.configuration().is_voter(node)) receivers.push_back(node);
  }
  while (!receivers.empty() && !events.empty()) {
    ShardReport report{id, raft.current_term()};
    for (std::size_t size_bytes = 0; !events.empty(); events = events.subspan(1)) {
      if (size_bytes > kMaxReportBytes && events.front().index != report.events.back().index) break;
      size_bytes += sizeof(KeyEvent) + events.front().name.size() + events.front().key.size();
      report.events.push_back(events.front());
    }
    for (const NodeId node : receivers) send_report(node, report);
  }
}

inline void ShardChangeNotifier::deliver_events_locally(GroupId id,
                                                        std::span<const KeyEvent> events) {
  if (events.empty()) return;
  const Index delivered_index = state_of(id).last_delivered_index;
  state_of(id).last_delivered_index = std::max(delivered_index, events.back().index);
  for (const KeyEvent& event : events) {
    if (event.index <= delivered_index) continue;
    // Cluster clients subscribe on every master, so only a shard's leader sends them its events.
    const bool skips_cluster_clients =
        event.kind == KeyEvent::Kind::kChange &&
        local_member_.routing().is_database_sharded(event.database) &&
        !groups_[id].was_leader_at_index(event.index);
    visit_notifications(event, groups_[id].key_event_classes(), [&](const auto&... message) {
      pubsub_relay_.deliver_message_from_log(id, event.index, event.preceding_message_id,
                                             message..., skips_cluster_clients);
    });
  }
}

}  // namespace seshat

#endif  // SESHAT_NODE_SHARD_REPORTS_HPP
