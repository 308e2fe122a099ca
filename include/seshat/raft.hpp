// SPDX-License-Identifier: Apache-2.0
// seshat/raft.hpp - Raft as a pure state machine.
//
//   tick()  step(message)  propose(bytes)  read(id) ──> Raft ──> Ready
//                    synced(write)  applied(index) ────>
//
//   Ready: messages    send them
//          write       put it on disk, then call synced()
//          committed   apply these entries in order, then call applied()
//          reads       answer them once the state machine has applied their index
//
// Guarantees: one leader per term (§5.2); a committed entry never changes (§5.4). A message that
//             promises something is held back until synced() says that the promise is on disk, so
//             every message in Ready can be sent at once.
// Time:       each call takes now_ms, from a clock that never goes back and keeps running while the
//             machine sleeps. Timeouts count ticks, and a late tick counts as one; leases and the
//             withholding of votes use now_ms itself.
// Threads:    none inside; one owner makes every call.
// Copy:       this file alone; it needs only the standard library.
//
// The same state and the same inputs give the same outputs. Terms and names are those of the Raft
// paper (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", cited as §n)
// and of Ongaro's thesis (cited as thesis n).
//
//   raft::Raft node(config, restored, now_ms);
//   for (;;) {
//     wait_for_input();                          // a timer, the network, the disk, a client
//     node.tick(now_ms);                         // or step / propose / read / synced / applied
//     while (node.has_ready()) {
//       raft::Ready ready = node.take_ready(now_ms);
//       for (auto& message : ready.messages) network.send(message);
//       if (ready.write) disk.append(*ready.write);    // later: node.synced(now_ms, id)
//       for (auto& entry : ready.committed) machine.apply(entry);
//       if (!ready.committed.empty()) node.applied(now_ms, ready.committed.back().index);
//     }
//   }
//
// Membership (§6): change_members() changes it through joint consensus. A leader that is no longer
// a voter steps down.
//
// Log compaction (§7): the owner may delete the log on disk up to compactable_index() and then
// calls compacted(). A peer that needs deleted entries is listed in Ready::snapshots. The owner
// transfers the snapshot itself. It reports the progress with sending_snapshot() and
// snapshot_ended() on the leader, and with begin_install() and installed() on the follower.
//
// Old disks (not in the paper): a member that starts from an old copy of its disk has forgotten
// entries that it acknowledged. If its leader notices this, the member neither votes nor counts
// for a commit until it has caught up. See "Members that have forgotten entries" below.
//
// Empty replicas (not in the paper): a node that was removed from a group may delete its data, and
// return later. See "Empty replicas" below.
#ifndef SESHAT_RAFT_HPP
#define SESHAT_RAFT_HPP

#include <algorithm>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

namespace seshat::raft {

#ifndef SESHAT_RAFT_TYPES  // Seshat's own build also includes this part alone
#define SESHAT_RAFT_TYPES

// ---- The paper's numbers, as types that cannot be mixed up --------------------------------------

template <class Tag>
struct Number {
  std::uint64_t value = 0;

  friend constexpr auto operator<=>(Number, Number) = default;
  friend constexpr Number operator+(Number a, std::uint64_t n) { return {a.value + n}; }
  friend constexpr Number operator-(Number a, std::uint64_t n) { return {a.value - n}; }
  friend constexpr std::uint64_t operator-(Number a, Number b) { return a.value - b.value; }
  constexpr Number& operator++() {
    ++value;
    return *this;
  }
};

using Term = Number<struct TermTag>;    // 0: before the first election
using Index = Number<struct IndexTag>;  // 0: before the first entry
using NodeId = Number<struct NodeTag>;  // 0: nobody
// For owners of many groups. The core is one group and does not know its id.
using GroupId = Number<struct GroupTag>;

// ---- What is stored and sent --------------------------------------------------------------------

// Bytes that Raft carries and never reads. The disk, the peers and the state machine share one
// copy.
using Payload = std::shared_ptr<const std::string>;

enum class EntryType : std::uint8_t { kNormal = 0, kConfigChange = 1, kNoOp = 2 };

// The members of a group (§6; thesis 4). Voters elect the leader and commit entries; learners only
// receive the log. While `outgoing` is not empty, the configuration is joint (C_old,new in the
// paper): every decision needs a majority of `voters` (C_new) and a majority of `outgoing` (C_old).
struct Configuration {
  std::vector<NodeId> voters;
  std::vector<NodeId> outgoing;
  std::vector<NodeId> learners;

  [[nodiscard]] bool is_joint() const { return !outgoing.empty(); }
  [[nodiscard]] bool is_voter(NodeId id) const {
    return std::find(voters.begin(), voters.end(), id) != voters.end() ||
           std::find(outgoing.begin(), outgoing.end(), id) != outgoing.end();
  }
  [[nodiscard]] bool has(NodeId id) const {  // as a voter or a learner
    return is_voter(id) || std::find(learners.begin(), learners.end(), id) != learners.end();
  }

  friend bool operator==(const Configuration&, const Configuration&) = default;
};

// How many of `voters` nodes form a majority.
[[nodiscard]] constexpr std::size_t majority_of(std::size_t voters) { return voters / 2 + 1; }

struct Entry {
  Term term;
  Index index;
  EntryType type = EntryType::kNormal;
  Payload data;
  std::shared_ptr<const Configuration> configuration = nullptr;  // for kConfigChange

  // Approximate cost in memory and on the wire; the limits in Config count it.
  [[nodiscard]] std::size_t size_bytes() const { return 64 + (data ? data->size() : 0); }
};

// The position of a snapshot of the state machine (Figure 13). The owner keeps the data itself.
struct Snapshot {
  Index last_included_index;
  Term last_included_term;
  Configuration configuration;  // in force at last_included_index
  Index configuration_index;    // of the entry that set it; 0: none, Config::voters applies

  friend bool operator==(const Snapshot&, const Snapshot&) = default;
};

// The end of a log. A greater position is more up to date (§5.4.1).
struct Position {
  Term term;
  Index index;

  friend constexpr auto operator<=>(const Position&, const Position&) = default;
};

// Figure 2, "persistent state": on disk before any message that depends on it is sent. The commit
// index may be lost; it only makes a restart faster.
struct HardState {
  Term term;
  NodeId vote;
  Index commit;
  Position catch_up_to = {};  // set while this node has forgotten entries; see has_forgotten()

  friend bool operator==(const HardState&, const HardState&) = default;
};

// RequestVote (Figure 2), and the pre-vote of thesis 9.6: "would you vote for me in that term?"
struct RequestVote {
  Index last_log_index;
  Term last_log_term;
  bool pre_vote = false;
  bool transfer = false;  // after TimeoutNow: overrides the withholding of votes (thesis 4.2.3)
};

struct RequestVoteReply {
  bool granted = false;
  bool pre_vote = false;
};

// AppendEntries (Figure 2). One without entries is a heartbeat.
struct AppendEntries {
  Index prev_log_index;
  Term prev_log_term;
  Index commit_index;
  std::uint64_t round = 0;  // number of the leader's heartbeat round, for leases and ReadIndex
  // Followers may delete their log up to here: no member that the leader can reach needs it.
  Index compactable_index;
  std::vector<Entry> entries;
  bool asks_for_times = false;  // for tracing; the core does not use it
  // Not 0: the receiver has forgotten entries, and must not vote until it has this one.
  Index catch_up_index = {};
};

// How long a follower needed, measured by its own clock. For tracing: the core only passes it on.
struct FollowerTimes {
  std::uint32_t held_us = 0;  // from receiving the entries until the reply; 0: not known
  std::uint32_t sync_us = 0;  // of that, until the entries were on disk
};

struct AppendEntriesReply {
  bool success = false;
  Index match_index;              // on success: our log ON DISK agrees with the leader's up to here
  std::uint64_t round = 0;        // the latest round received in this term
  std::uint32_t withhold_ms = 0;  // how long this node withholds votes after that round
  Index rejected_index;           // on refusal: the prev_log_index that did not match,
  Index conflict_index;           // the first index of the conflicting term,
  Term conflict_term;             // and that term; 0: the log ends before conflict_index
  FollowerTimes times = {};       // if they were asked for
  bool is_empty = false;          // on refusal: this replica needs a snapshot
};

// Leadership transfer (thesis 3.10): the receiver starts an election at once.
struct TimeoutNow {};

// InstallSnapshot (Figure 13), without the data, which the owner transfers separately.
struct InstallSnapshot {
  Snapshot snapshot;
};

struct Message {
  NodeId from;
  NodeId to;
  Term term;
  std::variant<RequestVote, RequestVoteReply, AppendEntries, AppendEntriesReply, TimeoutNow,
               InstallSnapshot>
      body;
};

// ---- Configuration and restored state -----------------------------------------------------------

struct Config {
  NodeId id;
  // The founding members. What the log or a snapshot says about membership takes precedence. Empty
  // on a node that joins later.
  std::vector<NodeId> voters;
  std::uint64_t seed = 1;   // of the election timeouts; different on each node
  bool lease_reads = true;  // false: each read asks a majority (ReadIndex, thesis 6.4)

  std::uint64_t tick_interval_ms = 25;
  std::uint64_t heartbeat_interval_ms = 100;
  // After a second without writes, send heartbeats less often, so that an idle machine can sleep.
  // It also aligns the heartbeats of all groups of a node; see heartbeat_due_ms().
  bool slow_idle_heartbeats = false;
  // See take_turns(). False: only random timers avoid split votes, as in the paper.
  bool takes_turns = true;
  std::uint64_t election_timeout_min_ms = 500;
  std::uint64_t election_timeout_max_ms = 1000;  // at least two ticks above the minimum
  std::uint64_t vote_withhold_ms = 300;
  std::uint64_t lease_ms = 250;  // at most 0.85 of vote_withhold_ms, to allow for clock drift

  std::size_t max_append_size_bytes = 512 * 1024;      // entries in one AppendEntries
  std::size_t max_inflight_size_bytes = 4 << 20;       // sent and not acknowledged, for each peer
  std::size_t max_apply_size_bytes = 4 << 20;          // in one batch of committed entries
  std::size_t applied_tail_size_bytes = 16 << 20;      // applied entries kept for slow followers
  std::size_t max_log_memory_size_bytes = 512u << 20;  // proposals are refused above this
  // Keep the log for members that were heard from within this time, so that a node that restarts
  // does not need a snapshot.
  std::uint64_t keep_log_for_ms = 10'000;
};

// What a node has on disk when it starts. Everything here must be synced, not just written. Entries
// up to base_index are on disk but not in memory.
struct Restored {
  HardState hard_state;
  Index first_index{1};  // of the log on disk; earlier entries were deleted
  Index base_index;
  Term base_term;
  std::vector<Entry> entries;  // base_index + 1, base_index + 2, ...
  Index applied_index;         // of the state machine; from base_index to the last entry
  // The configuration that the state machine has applied last. Index 0: none was recorded, and
  // Config::voters applies.
  Configuration configuration;
  Index configuration_index;
  bool is_empty = false;  // see Raft::is_empty()
};

// ---- Outputs ------------------------------------------------------------------------------------

// Write this atomically, and call synced(id) when it is on disk. `entries` replaces the log from
// entries.front().index on: delete older entries from that index on.
struct Write {
  std::uint64_t id = 0;
  std::optional<HardState> hard_state;
  std::vector<Entry> entries;

  [[nodiscard]] std::size_t size_bytes() const {
    std::size_t total = 0;
    for (const Entry& entry : entries) total += entry.size_bytes();
    return total;
  }
};

struct ReadResult {
  std::uint64_t id = 0;
  bool ok = false;          // false: leadership was lost first, and nothing was read
  Index index;              // answer the read when the state machine has applied this index
  std::uint64_t round = 0;  // that a majority has answered; 0: the leader had a lease
};

// A follower needs entries that are no longer in memory: read them from disk, then call fetched().
struct Fetch {
  NodeId peer;
  Index from;
  std::size_t max_size_bytes = 0;
  Index to;  // at most up to here; these entries are applied and can't change
};

struct Ready {
  std::vector<Message> messages;
  std::optional<Write> write;
  std::vector<Entry> committed;
  std::vector<ReadResult> reads;
  std::vector<Fetch> fetches;
  // Peers that need deleted log entries. Send each a snapshot at last_applied() or later, or an
  // older one if the log still contains the entry after it. Then call sending_snapshot().
  std::vector<NodeId> snapshots;
};

enum class Role : std::uint8_t { kFollower, kPreCandidate, kCandidate, kLeader };

// Returns the name for log lines and INFO.
[[nodiscard]] inline std::string_view role_name(Role role) {
  switch (role) {
    case Role::kFollower:
      return "follower";
    case Role::kPreCandidate:
      return "pre-candidate";
    case Role::kCandidate:
      return "candidate";
    case Role::kLeader:
      return "leader";
  }
  return "unknown";
}

enum class ProposeStatus : std::uint8_t {
  kAccepted,      // in this leader's log; it may still fail to commit
  kNotLeader,     // not appended
  kTransferring,  // not appended: leadership is being transferred
  kChanging,   // not appended: another membership change, or this term's no-op, must commit first
  kUnchanged,  // not appended: these already are the members
  kLogFull,    // not appended: max_log_memory_size_bytes wait for the disk or for followers
};

struct Proposed {
  ProposeStatus status = ProposeStatus::kNotLeader;
  Term term;
  Index index;
};

// Replication progress of a peer, as its leader sees it (Figure 2: nextIndex, matchIndex).
struct PeerStatus {
  NodeId id;
  Index next_index;
  Index match_index;
  bool needs_snapshot = false;
  bool reachable = false;  // it answered within an election timeout
};

// nullopt if the state is consistent, else a description of the problem (a gap in the log, a
// decreasing term, an applied index beyond the log).
[[nodiscard]] inline std::optional<std::string> check_restored(const Restored& restored) {
  Term term = restored.base_term;
  Index index = restored.base_index;
  for (const Entry& entry : restored.entries) {
    const std::string at = std::to_string(entry.index.value);
    if (entry.index != ++index) return "the log has a hole before entry " + at;
    if (entry.term < term) return "the term falls at log entry " + at;
    term = entry.term;
  }
  if (restored.applied_index > index) {
    return "the state machine has applied entry " + std::to_string(restored.applied_index.value) +
           ", but the log ends at " + std::to_string(index.value);
  }
  if (restored.applied_index < restored.base_index) {
    return "the log begins after the last applied entry, " +
           std::to_string(restored.applied_index.value);
  }
  if (term > restored.hard_state.term) return "the log has a term above the saved one";
  return std::nullopt;
}

// Reports a broken invariant and ends the process: its state can't be trusted any more.
[[noreturn]] inline void broken_invariant(const char* what) {
  std::fprintf(stderr, "seshat: broken invariant: %s; stopping to protect the data\n", what);
  std::fflush(stderr);
  std::abort();
}

inline void require(bool holds, const char* what) {
  if (!holds) broken_invariant(what);
}

#endif  // SESHAT_RAFT_TYPES

// ---- The in-memory part of the log --------------------------------------------------------------

//   on disk only        │ base_index │ entries in memory ...          │
//   1, 2, 3, ...        │ (its term  │ base_index + 1 ... last_index()│
//                       │ is known)  │                                │
class Log {
 public:
  Log(Index base_index, Term base_term, std::vector<Entry> entries);

  [[nodiscard]] Index base_index() const { return base_index_; }
  [[nodiscard]] Index last_index() const { return base_index_ + entries_.size(); }
  [[nodiscard]] Term last_term() const { return term_at(last_index()); }
  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }

  // Whether the term of `index` is known here: base_index <= index <= last_index.
  [[nodiscard]] bool knows(Index index) const {
    return index >= base_index_ && index <= last_index();
  }
  [[nodiscard]] Term term_at(Index index) const {
    require(knows(index), "the term of a log entry was read that is not in memory");
    return index == base_index_ ? base_term_ : at(index).term;
  }
  [[nodiscard]] const Entry& at(Index index) const;

  void append(Entry entry);
  // Removes the entry `from` and everything after it.
  void truncate(Index from);
  // Removes applied entries from the front until at most `keep_size_bytes` remain.
  void trim(Index applied, std::size_t keep_size_bytes);
  // Removes all entries. The next one follows this position.
  void reset(Index base_index, Term base_term) {
    base_index_ = base_index;
    base_term_ = base_term;
    entries_.clear();
    size_bytes_ = 0;
  }
  // Copies entries `from` to `to` (inclusive): at least one, and no more than fit into
  // `max_size_bytes`.
  [[nodiscard]] std::vector<Entry> slice(Index from, Index to, std::size_t max_size_bytes) const;

 private:
  Index base_index_;
  Term base_term_;
  std::deque<Entry> entries_;
  std::size_t size_bytes_ = 0;
};

// ---- Raft ---------------------------------------------------------------------------------------

class Raft {
  static constexpr std::size_t kMaxHeldMessages = 256;
  static constexpr std::uint64_t kIdleAfterMs = 1000;
  // The owner may combine writes up to this size; a single write can be larger.
  static constexpr std::size_t kWrittenTogetherBytes = 8 << 20;
  static constexpr std::size_t kSlowDiskBytesPerMs = 4'000;
  static constexpr std::uint64_t kMaxBacklogMs = 3000;  // see expect_busy_disk()

 public:
  // `restored` is the state on disk. A restarted node may have forgotten a promise to a leader's
  // lease, so it withholds votes for vote_withhold_ms from now on.
  Raft(Config config, Restored restored, std::uint64_t now_ms);

  // ---- inputs
  // Call it at least every max_tick_ms(). A call that is more than tick_interval_ms late counts as
  // late by tick_interval_ms.
  void tick(std::uint64_t now_ms);
  void step(std::uint64_t now_ms, const Message& message);
  [[nodiscard]] Proposed propose(std::uint64_t now_ms, Payload data);
  // Requests a linearizable read. The answer appears in Ready::reads under `id`. False: not the
  // leader.
  [[nodiscard]] bool read(std::uint64_t now_ms, std::uint64_t id);
  // The fast path: with a valid lease, the index that must be applied before reading; otherwise
  // nullopt.
  [[nodiscard]] std::optional<Index> lease_read(std::uint64_t now_ms);
  // All writes up to and including `write_id` are on disk.
  void synced(std::uint64_t now_ms, std::uint64_t write_id);
  // The disk has a write of this size to process, so other writes may take longer for a while. Call
  // it for the writes of other groups that use the same disk.
  void expect_busy_disk(std::size_t size_bytes);
  // Makes an idle leader write its term and vote again, so that it notices a stalled disk.
  void probe_disk() {
    if (role_ == Role::kLeader && pending_writes_.empty()) save_hard_state();
  }
  // The state machine has applied all entries up to `index`.
  void applied(std::uint64_t now_ms, Index index);
  // The owner dropped committed entries without applying them: return them in Ready::committed
  // again.
  void hand_out_again();
  // Answers a Fetch with the entries from Fetch::from on and the term of the entry before them. No
  // entries: they could not be read, and the next heartbeat tries again.
  void fetched(std::uint64_t now_ms, NodeId peer, Term prev_log_term, std::vector<Entry> entries);
  // The connection to a peer broke. If that peer was the leader, this node may start a pre-vote as
  // soon as it no longer withholds votes, without waiting for the election timeout.
  void unreachable(std::uint64_t now_ms, NodeId peer);
  // Changes the members of the group (§6): in one step if the voters stay the same, else through a
  // joint configuration. The change is complete when configuration() is not joint and
  // configuration_index() has committed. Also records the founding members, if they were never
  // recorded (index 0).
  [[nodiscard]] Proposed change_members(std::uint64_t now_ms, std::vector<NodeId> voters,
                                        std::vector<NodeId> learners);
  // For a group without founding members: makes this node its only voter. Only one node may ever
  // call it, and again after each restart. Does nothing once members are known.
  void found_alone() {
    if (configuration_index() != Index{} || !configuration().voters.empty()) return;
    configurations_.back().configuration.voters = {config_.id};
  }
  // Sets Config::voters later, for a node that learns after its start that it is a founder. All
  // founders must use the same list. The log must be empty.
  void bootstrap(std::vector<NodeId> voters) {
    require(log_.last_index() == Index{}, "a group with entries was bootstrapped");
    std::sort(voters.begin(), voters.end());
    config_.voters = configurations_.back().configuration.voters = std::move(voters);
    follow_configuration();
  }
  // For a group whose majority is lost for good: makes this node its only voter. Entries that it
  // lacks are lost, even committed ones. The owner must keep the other members away forever.
  void recover_alone(std::uint64_t now_ms) {
    constexpr std::uint64_t kMostMissedTerms = 1'000'000;
    become_follower(now_ms, Term{current_term_.value + kMostMissedTerms}, {});
    append_configuration({{config_.id}, {}, {}});
  }
  // The log on disk now begins at `first_index`.
  void compacted(Index first_index) { first_index_ = std::max(first_index_, first_index); }
  // Leader: a snapshot up to `last_included_index` is being sent to `peer`.
  void sending_snapshot(NodeId peer, Index last_included_index);
  // Leader: `peer` has installed a snapshot up to `installed`; 0: the transfer failed or was
  // refused. If the peer still needs a snapshot, it will be listed in Ready::snapshots again.
  void snapshot_ended(std::uint64_t now_ms, NodeId peer, Index installed);
  // Follower: a complete snapshot has arrived. Take everything from Ready first. True: the owner
  // must now replace the log and the state machine on disk and call installed(); nothing is
  // appended or applied until then. False: the snapshot is no longer needed.
  [[nodiscard]] bool begin_install(std::uint64_t now_ms, const Snapshot& snapshot);
  void installed(std::uint64_t now_ms);
  // For a node that a committed change has removed from the group. Take everything from Ready first.
  // The owner must then replace the log and the state machine by an empty state at the returned
  // position, and call installed(). Term and vote stay on disk. nullopt: not now.
  [[nodiscard]] std::optional<Snapshot> begin_drop(std::uint64_t now_ms);
  // Transfers leadership to `to`, or by default to the most advanced voter. Does nothing on a
  // follower, or if `to` is not another voter. `is_patient`: it first waits a moment until its
  // entries are applied, so that their clients get answers.
  void transfer_leadership(std::uint64_t now_ms, NodeId to = {}, bool is_patient = false);
  // Sends `peer` the commit index now instead of with the next heartbeat, because a client of that
  // node waits for it.
  void send_commit_index(NodeId peer);
  // Leader: while true, new proposals are neither sent nor written to disk, so that more of them
  // share a message and a write. Ignored during a leadership transfer.
  void hold_proposals(bool hold) { holds_proposals_ = hold; }
  // A node without data must not vote until a leader has admitted it: it may have voted before its
  // data was lost.
  void set_may_vote(bool may_vote) { may_vote_ = may_vote; }
  // Leader: propose() would return kLogFull.
  [[nodiscard]] bool log_is_full() const { return is_leader() && log_memory_is_full(); }

  // ---- outputs
  [[nodiscard]] bool has_ready() const;
  [[nodiscard]] Ready take_ready(std::uint64_t now_ms);

  // ---- state
  // The newest membership in the log, committed or not: a change takes effect as soon as it is in
  // the log (§6).
  [[nodiscard]] const Configuration& configuration() const {
    return configurations_.back().configuration;
  }
  [[nodiscard]] Index configuration_index() const { return configurations_.back().index; }
  // Whether installing the snapshot would advance this node.
  [[nodiscard]] bool needs(const Snapshot& snapshot) const;
  [[nodiscard]] bool is_installing() const { return installing_.has_value(); }
  // The log may be deleted up to here: it is applied, and no reachable member needs it.
  [[nodiscard]] Index compactable_index() const;
  [[nodiscard]] Role role() const { return role_; }
  [[nodiscard]] bool is_leader() const { return role_ == Role::kLeader; }
  [[nodiscard]] NodeId id() const { return config_.id; }
  [[nodiscard]] NodeId leader() const { return leader_; }  // 0: unknown
  [[nodiscard]] Term current_term() const { return current_term_; }
  [[nodiscard]] NodeId voted_for() const { return voted_for_; }
  [[nodiscard]] Index commit_index() const { return commit_index_; }
  [[nodiscard]] Index last_applied() const { return last_applied_; }
  [[nodiscard]] Index durable_index() const { return durable_index_; }
  // Entries up to here were handed out in Ready::write.
  [[nodiscard]] Index handed_out_index() const { return write_from_ - 1; }
  // Of the log on disk.
  [[nodiscard]] Index first_index() const { return first_index_; }
  [[nodiscard]] const Log& log() const { return log_; }
  [[nodiscard]] bool may_vote() const { return may_vote_ && !has_forgotten() && !is_empty_; }
  // This replica has no data. It takes no entries and does not vote until it gets a snapshot.
  [[nodiscard]] bool is_empty() const { return is_empty_; }
  // A leader has found that this node lacks entries that it had acknowledged, and the node has not
  // caught up yet. A restart does not change this.
  [[nodiscard]] bool has_forgotten() const { return catch_up_to_ != Position{}; }
  // Whether the disk has the current term, vote and has_forgotten().
  [[nodiscard]] bool is_hard_state_durable() const { return synced_write_id_ >= hard_state_write_; }
  // The members that are in this state, as far as this node knows. Only a leader knows of others.
  [[nodiscard]] std::vector<NodeId> members_that_forgot() const;
  // Whether commit_index() covers everything that was committed before this term, and everything
  // that the leader has reported committed since. False until the leader has committed an entry of
  // its term.
  [[nodiscard]] bool is_current() const;
  // The highest commit index that a leader has reported; may be beyond the end of our log.
  [[nodiscard]] Index leader_commit_index() const { return leader_commit_index_; }
  // Follower: the latest heartbeat round received in this term.
  [[nodiscard]] std::uint64_t round_received() const { return round_received_; }
  // Leader: the latest heartbeat round sent in this term; 0: none yet.
  [[nodiscard]] std::uint64_t round_sent() const { return round_; }
  [[nodiscard]] bool has_lease(std::uint64_t now_ms) const;
  [[nodiscard]] std::uint64_t lease_until_ms() const { return lease_until_ms_; }
  // While true, this node gives nobody its vote, because a leader's lease may rely on it.
  [[nodiscard]] bool withholds_votes(std::uint64_t now_ms) const;
  // The election timer. At its end, a follower starts an election, and a leader steps down. A
  // leader's timer starts again whenever a majority has answered.
  [[nodiscard]] std::uint64_t election_timeout_ms() const { return election_timeout_ms_; }
  [[nodiscard]] std::uint64_t election_elapsed_ms(std::uint64_t now_ms) const {
    return timer_ms(now_ms) - election_since_ms_;
  }
  // The longest time between two ticks that the current state allows.
  [[nodiscard]] std::uint64_t max_tick_ms() const;
  [[nodiscard]] bool transferring() const { return transfer_.has_value(); }
  // This node was the leader and stepped down because no majority answered. False again under a new
  // leader.
  [[nodiscard]] bool lost_quorum() const { return lost_quorum_; }
  // A write has been waiting for the disk for too long. A leader then hands over its leadership,
  // and a follower does not campaign.
  [[nodiscard]] bool disk_stalled() const;
  // Since when this node knows no leader; only meaningful while leader() is 0.
  [[nodiscard]] std::uint64_t leaderless_since_ms() const { return leaderless_since_ms_; }
  [[nodiscard]] std::vector<PeerStatus> peers() const;
  [[nodiscard]] const Config& config() const { return config_; }
  // Changes these two settings of Config, for an owner whose groups share memory.
  void limit_log(std::size_t max_size_bytes, std::size_t applied_tail_size_bytes) {
    config_.max_log_memory_size_bytes = max_size_bytes;
    config_.applied_tail_size_bytes = applied_tail_size_bytes;
    trim_log();
  }

 private:
  struct Inflight {
    Index last_index;
    std::size_t size_bytes;
  };
  struct Peer {
    NodeId id;
    Index next_index;          // the next entry to send
    Index match_index;         // known to be on its disk up to here
    Term prev_term;            // of the entry at next_index - 1, if that had to be fetched; else 0
    bool replicating = false;  // true: pipelined; false: probing, one AppendEntries at a time
    bool probe_pending = false;     // a probe with entries is unanswered
    std::uint64_t probe_round = 0;  // the first round after probing began
    Index fetch_from;               // a Fetch of fetch_from to fetch_to is under way; 0: none
    Index fetch_to;
    std::deque<Inflight> inflight;
    std::size_t inflight_size_bytes = 0;
    std::uint64_t acked_round = 0;
    std::uint64_t withhold_ms = 0;  // from its last acknowledgement
    Index commit_index_sent;        // the latest commit index sent to it
    bool vote_granted = false;
    std::uint64_t heard_ms = 0;  // in ticked_ms_
    bool needs_snapshot = false;
    Index snapshot_index;  // the minimum index of the snapshot it needs
    // For the case that it forgets entries
    Term match_term;                // of the entry at match_index; 0: not known
    std::uint64_t match_round = 0;  // the latest round sent when match_index last rose
    std::uint64_t first_round = 0;  // replies to earlier rounds may come from the lost disk
    Index catch_up_index;           // it counts for no commit until it has this entry; 0: it counts
  };
  struct ConfigurationAt {
    Index index;
    Configuration configuration;
  };
  struct Round {
    std::uint64_t number;
    std::uint64_t sent_ms;
  };
  struct PendingWrite {
    std::uint64_t id;
    Index last_index;        // this write makes the log durable up to here; lowered by truncation
    std::uint64_t since_ms;  // in ticked_ms_
    std::size_t size_bytes;
  };
  struct Held {
    std::uint64_t write_id;
    Message message;
  };
  struct WaitingRead {
    std::uint64_t id;
    std::uint64_t round;  // 0: not assigned to a round yet
    Index index;
  };
  struct Transfer {
    NodeId to;
    std::uint64_t elapsed_ms = 0;
    bool timeout_now_sent = false;
    bool is_patient = false;
  };

  // Message handlers, dispatched by step()
  void handle(std::uint64_t now_ms, const Message& message, const RequestVote& request);
  void handle(std::uint64_t now_ms, const Message& message, const RequestVoteReply& reply);
  void handle(std::uint64_t now_ms, const Message& message, const AppendEntries& request);
  void handle(std::uint64_t now_ms, const Message& message, const AppendEntriesReply& reply);
  void handle(std::uint64_t now_ms, const Message& message, const TimeoutNow& request);
  void handle(std::uint64_t now_ms, const Message& message, const InstallSnapshot& request);
  [[nodiscard]] bool admit_term(std::uint64_t now_ms, const Message& message);
  void answer_stale(const Message& message);

  // Roles (§5.1, Figure 4)
  void become_follower(std::uint64_t now_ms, Term term, NodeId leader);
  void become_pre_candidate(std::uint64_t now_ms);
  void become_candidate(std::uint64_t now_ms, bool transfer);
  void become_leader(std::uint64_t now_ms);
  void forget_leadership();
  void set_leader(std::uint64_t now_ms, NodeId leader) {
    if (leader == leader_) return;
    if (leader == NodeId{}) leaderless_since_ms_ = now_ms;
    leader_ = leader;
  }
  void reset_election_timer(std::uint64_t now_ms);
  void tick_leader(std::uint64_t now_ms, std::uint64_t elapsed_ms);
  void tick_follower(std::uint64_t now_ms);
  [[nodiscard]] std::uint64_t timer_ms(std::uint64_t now_ms) const;
  [[nodiscard]] bool election_timed_out() const;

  // Elections (§5.2, §5.4.1)
  [[nodiscard]] bool log_is_up_to_date(const RequestVote& request) const;
  [[nodiscard]] bool may_campaign(std::uint64_t now_ms) const;
  [[nodiscard]] bool could_lead() const;
  [[nodiscard]] bool may_be_voter() const;
  void request_votes(bool pre_vote, bool transfer);
  void take_turns(std::uint64_t now_ms, NodeId rival, const RequestVote& request, bool is_granted);
  void vote_for(NodeId node) {
    if (voted_for_ == node) return;
    voted_for_ = node;
    save_hard_state();
  }
  void count_votes(std::uint64_t now_ms);

  // Members (§6)
  [[nodiscard]] bool is_voter() const { return configuration().is_voter(config_.id); }
  [[nodiscard]] bool is_only_voter() const {
    const Configuration& now = configuration();
    return !now.is_joint() && now.voters.size() == 1 && now.voters.front() == config_.id;
  }
  [[nodiscard]] std::uint64_t heartbeat_due_ms() const;  // in ticked_ms_
  [[nodiscard]] bool is_idle() const;
  void adopt(Index index, Configuration configuration);
  void follow_configuration();
  void forget_configurations_from(Index from);
  [[nodiscard]] bool configuration_step_due() const;
  void advance_configuration(std::uint64_t now_ms);
  void append_configuration(Configuration configuration);
  void step_down_as_removed(std::uint64_t now_ms);
  [[nodiscard]] Peer* most_advanced_voter();

  // Followers (§5.3)
  void hear_leader(std::uint64_t now_ms, NodeId leader, std::uint64_t round);
  [[nodiscard]] static bool well_formed(const AppendEntries& request);
  void reject_append(NodeId leader, Index prev_log_index);
  void append_from_leader(const AppendEntries& request);
  void truncate_conflict(Index from);
  void acknowledge();

  // Leaders (§5.3, §5.4.2)
  void append_as_leader(EntryType type, Payload data);
  void request_snapshot(Peer& peer);
  void heartbeat(std::uint64_t now_ms);
  void send_heartbeat(Peer& peer);
  void replicate(Peer& peer);
  void send_entries(Peer& peer, Index prev, Term prev_term, std::vector<Entry> entries);
  void back_up(Peer& peer, const AppendEntriesReply& reply);
  void advance_match(Peer& peer, const AppendEntriesReply& reply);
  void advance_commit();
  template <class Reached>
  [[nodiscard]] std::uint64_t reached_by_majority(std::uint64_t own, Reached reached);
  template <class Reached>
  [[nodiscard]] std::uint64_t reached_by_majority_of(const std::vector<NodeId>& voters,
                                                     std::uint64_t own, Reached reached);
  void probe(Peer& peer, Index next_index);

  // Members that have forgotten entries
  [[nodiscard]] static bool shows_forgetting(const Peer& peer, const AppendEntriesReply& reply);
  void start_over(std::uint64_t now_ms, Peer& peer, const AppendEntriesReply& reply);
  void begin_catch_up(Position to);
  void end_catch_up_if_done();
  [[nodiscard]] Position durable_position() const {
    return {log_.term_at(durable_index_), durable_index_};
  }

  // Empty replicas
  void ask_for_snapshot(Index prev_log_index);
  void fill_empty(Peer& peer, const AppendEntriesReply& reply);

  // Leases and reads (thesis 6.4)
  void count_round(std::uint64_t now_ms);
  void start_read_round(std::uint64_t now_ms);
  void confirm_reads(std::uint64_t now_ms, std::uint64_t round);
  void fail_reads() {
    for (const WaitingRead& read : waiting_reads_) read_results_.push_back({read.id, false, {}});
    waiting_reads_.clear();
  }

  // Transfer (thesis 3.10)
  void advance_transfer(std::uint64_t elapsed_ms);

  void save_hard_state() { hard_state_write_ = next_write_id_; }
  [[nodiscard]] bool hard_state_pending() const { return hard_state_write_ == next_write_id_; }
  // The last entry that may be sent to peers and written to disk now; see hold_proposals().
  [[nodiscard]] Index released_index() const {
    const bool held =
        holds_proposals_ && role_ == Role::kLeader && !transfer_ && !hard_state_pending();
    return held ? write_from_ - 1 : log_.last_index();
  }
  // Drops applied entries from memory. They must never fill the log, because a full log accepts no
  // entry that could displace them.
  void trim_log() {
    log_.trim(last_applied_,
              std::min(config_.applied_tail_size_bytes, config_.max_log_memory_size_bytes / 2));
  }
  [[nodiscard]] bool log_memory_is_full() const {
    return log_.size_bytes() > config_.max_log_memory_size_bytes;
  }
  [[nodiscard]] Index apply_limit() const {
    return installing_ ? apply_handed_ : std::min(commit_index_, durable_index_);
  }
  [[nodiscard]] bool reachable(const Peer& peer) const {
    return ticked_ms_ - peer.heard_ms <= config_.election_timeout_max_ms;
  }
  [[nodiscard]] Peer* find_peer(NodeId id) {
    for (Peer& peer : peers_) {
      if (peer.id == id) return &peer;
    }
    return nullptr;
  }
  template <class Body>
  void send(NodeId to, Term term, Body body);
  template <class Body>
  void send_when_saved(NodeId to, Body body);

  Config config_;
  std::mt19937_64 random_;

  // Persistent state (Figure 2): handed out in Ready::write before any message that depends on it.
  Term current_term_;
  NodeId voted_for_;
  Log log_;
  Position catch_up_to_;  // see HardState

  // The configuration in force at the first entry in memory, then each later one in the log. The
  // last one is current; the others are needed if it is truncated.
  std::deque<ConfigurationAt> configurations_;
  Index first_index_;  // of the log on disk

  // Volatile state
  Role role_ = Role::kFollower;
  NodeId leader_;
  Index commit_index_;
  Index last_applied_;
  Index apply_handed_;    // handed out in Ready::committed, perhaps not applied yet
  Index durable_index_;   // our log is on disk up to here
  Index verified_index_;  // our log agrees with the log of this term's leader up to here
  bool may_vote_ = true;
  bool lost_quorum_ = false;
  std::optional<Snapshot> installing_;
  bool is_empty_ = false;
  bool is_dropping_ = false;        // installing_ is the empty state
  Index leader_compactable_index_;  // received from leaders
  Index leader_commit_index_;       // received from leaders; may be beyond the end of our log
  std::uint64_t leaderless_since_ms_ = 0;

  // Time
  std::uint64_t last_tick_ms_;
  std::uint64_t ticked_ms_ = 0;          // time since the start, without pauses
  std::uint64_t election_since_ms_ = 0;  // by timer_ms(); leader: last answer of a majority
  std::uint64_t election_timeout_ms_ = 0;
  std::uint64_t heartbeat_sent_ms_ = 0;  // by timer_ms()
  std::uint64_t withhold_until_ms_;
  bool leader_stream_broken_ = false;
  std::uint64_t next_tick_ms_ = config_.tick_interval_ms;  // set by the last tick
  std::uint64_t last_active_ms_ = 0;  // in ticked_ms_: the last append or read round
  std::uint64_t early_vote_at_ms_ = 0;
  Term yielded_term_;  // see take_turns()
  std::uint64_t round_received_ = 0;

  // Writes that are not on disk yet
  std::uint64_t next_write_id_ = 1;
  std::uint64_t synced_write_id_ = 0;
  std::uint64_t synced_ms_ = 0;         // in ticked_ms_: when a write last completed
  std::uint64_t disk_busy_ms_ = 0;      // in ticked_ms_: until then, a slow disk is not stalled
  std::uint64_t hard_state_write_ = 0;  // the write that contains the current term and vote
  Index write_from_;                    // entries from here on are not handed out yet
  bool holds_proposals_ = false;
  std::deque<PendingWrite> pending_writes_;
  std::vector<Held> held_;

  // Leaders and candidates
  std::vector<Peer> peers_;
  Index term_start_index_;  // of this leader's no-op
  std::uint64_t round_ = 0;
  std::deque<Round> rounds_;
  std::uint64_t quorum_round_sent_ms_ = 0;
  std::uint64_t lease_until_ms_ = 0;
  std::uint64_t lease_used_ms_ = 0;  // by ticked_ms_
  bool lease_forfeited_ = false;     // TimeoutNow was sent in this term
  bool transfer_failed_ = false;     // a transfer in this term timed out
  std::deque<WaitingRead> waiting_reads_;
  std::optional<Transfer> transfer_;
  std::vector<std::uint64_t> majority_scratch_;

  // Outputs, until take_ready()
  std::vector<Message> outbox_;
  std::vector<ReadResult> read_results_;
  std::vector<Fetch> fetches_;
  std::vector<NodeId> snapshots_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Log ----------------------------------------------------------------------------------------

inline Log::Log(Index base_index, Term base_term, std::vector<Entry> entries)
    : base_index_(base_index), base_term_(base_term) {
  for (Entry& entry : entries) append(std::move(entry));
}

inline const Entry& Log::at(Index index) const { return entries_[index - base_index_ - 1]; }

inline void Log::append(Entry entry) {
  require(entry.index == last_index() + 1, "a log entry was appended out of order");
  size_bytes_ += entry.size_bytes();
  entries_.push_back(std::move(entry));
}

inline void Log::truncate(Index from) {
  require(from > base_index_, "log entries were truncated that are no longer in memory");
  while (last_index() >= from) {
    size_bytes_ -= entries_.back().size_bytes();
    entries_.pop_back();
  }
}

inline void Log::trim(Index applied, std::size_t keep_size_bytes) {
  while (size_bytes_ > keep_size_bytes && base_index_ < applied) {
    base_term_ = entries_.front().term;
    size_bytes_ -= entries_.front().size_bytes();
    entries_.pop_front();
    ++base_index_;
  }
}

inline std::vector<Entry> Log::slice(Index from, Index to, std::size_t max_size_bytes) const {
  const auto first = entries_.begin() + static_cast<std::ptrdiff_t>(from - base_index_ - 1);
  const auto end = entries_.begin() + static_cast<std::ptrdiff_t>(to - base_index_);
  auto last = first;
  std::size_t size_bytes = 0;
  while (last != end) {
    size_bytes += last->size_bytes();
    if (size_bytes > max_size_bytes && last != first) break;
    ++last;
  }
  return {first, last};
}

// ---- Construction and outputs -------------------------------------------------------------------

inline Raft::Raft(Config config, Restored restored, std::uint64_t now_ms)
    : config_(std::move(config)),
      random_(config_.seed),
      current_term_(restored.hard_state.term),
      voted_for_(restored.hard_state.vote),
      log_(restored.base_index, restored.base_term, std::move(restored.entries)),
      catch_up_to_(restored.hard_state.catch_up_to),
      first_index_(restored.first_index),
      commit_index_(restored.applied_index),
      last_applied_(restored.applied_index),
      apply_handed_(restored.applied_index),
      durable_index_(log_.last_index()),
      is_empty_(restored.is_empty),
      leaderless_since_ms_(now_ms),
      last_tick_ms_(now_ms),
      withhold_until_ms_(now_ms + config_.vote_withhold_ms),
      write_from_(log_.last_index() + 1) {
  require(log_.knows(restored.applied_index), "the applied index is outside the log");
  commit_index_ = std::max(commit_index_, std::min(restored.hard_state.commit, log_.last_index()));
  verified_index_ = commit_index_;
  std::sort(config_.voters.begin(), config_.voters.end());
  if (restored.configuration_index == Index{}) restored.configuration.voters = config_.voters;
  configurations_.push_back({restored.configuration_index, std::move(restored.configuration)});
  for (Index i = log_.base_index() + 1; i <= log_.last_index(); ++i) {
    const Entry& entry = log_.at(i);
    if (entry.configuration && i > configuration_index()) {
      configurations_.push_back({i, *entry.configuration});
    }
  }
  follow_configuration();
  end_catch_up_if_done();
  reset_election_timer(now_ms);
}

inline bool Raft::has_ready() const {
  return !outbox_.empty() || hard_state_pending() || write_from_ <= released_index() ||
         (apply_handed_ == last_applied_ && apply_handed_ < apply_limit()) ||
         !read_results_.empty() || !fetches_.empty() || !snapshots_.empty() ||
         configuration_step_due();
}

inline Ready Raft::take_ready(std::uint64_t now_ms) {
  if (configuration_step_due()) advance_configuration(now_ms);
  // All proposals since the last call go out together, and peers receive them before our own disk
  // has them (thesis 10.2.1).
  if (role_ == Role::kLeader && write_from_ <= released_index()) {
    for (Peer& peer : peers_) replicate(peer);
  }
  Ready ready;
  ready.messages = std::exchange(outbox_, {});
  ready.reads = std::exchange(read_results_, {});
  ready.fetches = std::exchange(fetches_, {});
  ready.snapshots = std::exchange(snapshots_, {});
  if (hard_state_pending() || write_from_ <= released_index()) {
    Write& write = ready.write.emplace();
    write.id = next_write_id_++;
    write.hard_state = HardState{current_term_, voted_for_, commit_index_, catch_up_to_};
    if (write_from_ <= log_.last_index()) {
      write.entries = log_.slice(write_from_, log_.last_index(), SIZE_MAX);
    }
    write_from_ = log_.last_index() + 1;
    std::size_t size_bytes = 0;
    for (const Entry& entry : write.entries) size_bytes += entry.size_bytes();
    pending_writes_.push_back({write.id, log_.last_index(), ticked_ms_, size_bytes});
  }
  // One batch at a time: entries that commit while it is applied form the next batch.
  if (apply_handed_ == last_applied_ && apply_handed_ < apply_limit()) {
    ready.committed = log_.slice(apply_handed_ + 1, apply_limit(), config_.max_apply_size_bytes);
    apply_handed_ = ready.committed.back().index;
  }
  return ready;
}

// Once an entry of this term has committed, all earlier committed entries are known to be
// committed.
inline bool Raft::is_current() const {
  return leader_ != NodeId{} && !installing_ && commit_index_ >= leader_commit_index_ &&
         log_.term_at(commit_index_) == current_term_;
}

inline std::vector<PeerStatus> Raft::peers() const {
  std::vector<PeerStatus> peers;
  peers.reserve(peers_.size());
  for (const Peer& peer : peers_) {
    peers.push_back(
        {peer.id, peer.next_index, peer.match_index, peer.needs_snapshot, reachable(peer)});
  }
  return peers;
}

template <class Body>
void Raft::send(NodeId to, Term term, Body body) {
  outbox_.push_back(Message{config_.id, to, term, std::move(body)});
}

// For messages that promise the current term or vote: sent when those are on disk.
template <class Body>
void Raft::send_when_saved(NodeId to, Body body) {
  if (is_hard_state_durable()) return send(to, current_term_, std::move(body));
  // While the disk is stuck, repeated replies accumulate here. Raft tolerates lost messages.
  if (held_.size() >= kMaxHeldMessages) held_.erase(held_.begin());
  held_.push_back({hard_state_write_, Message{config_.id, to, current_term_, std::move(body)}});
}

// ---- Time ---------------------------------------------------------------------------------------

inline void Raft::tick(std::uint64_t now_ms) {
  const std::uint64_t elapsed_ms = timer_ms(now_ms) - ticked_ms_;
  ticked_ms_ += elapsed_ms;
  last_tick_ms_ = now_ms;
  if (role_ == Role::kLeader) {
    tick_leader(now_ms, elapsed_ms);
  } else {
    tick_follower(now_ms);
  }
  next_tick_ms_ = max_tick_ms();
}

// The time that timeouts count. After a pause of the process, messages from the leader may still be
// unread, so a very late tick counts as only slightly late.
inline std::uint64_t Raft::timer_ms(std::uint64_t now_ms) const {
  const std::uint64_t since_tick_ms = now_ms > last_tick_ms_ ? now_ms - last_tick_ms_ : 0;
  return ticked_ms_ + std::min(since_tick_ms, next_tick_ms_ + config_.tick_interval_ms);
}

// Ticks are rare while nothing is written and leadership is settled. A tick that comes late can't
// end an election timeout: one heartbeat interval remains for unread messages. The owner may also
// tick on every heartbeat it receives, so that its timer rarely has to fire.
inline std::uint64_t Raft::max_tick_ms() const {
  const bool calm = leader_ != NodeId{} && !leader_stream_broken_ && !transfer_ && is_idle();
  if (!calm) return config_.tick_interval_ms;
  const std::uint64_t counted_ms = ticked_ms_ - std::min(election_since_ms_, ticked_ms_);
  const std::uint64_t used_ms = counted_ms + config_.heartbeat_interval_ms;
  std::uint64_t next_ms = election_timeout_ms_ - std::min(used_ms, election_timeout_ms_);
  next_ms = std::max(next_ms, config_.tick_interval_ms);
  if (role_ != Role::kLeader) return next_ms;
  const std::uint64_t due_ms = heartbeat_due_ms();
  return std::min(next_ms, due_ms > ticked_ms_ ? due_ms - ticked_ms_ : 1);
}

// Heartbeats while idle are frequent enough that votes stay withheld from one to the next, and that
// two fit into an election timeout. The lease is renewed only if it is used; otherwise it may
// expire, and the next read starts a round. All groups of a node send heartbeats at the same
// multiples of its clock, so that they share one wake-up and one frame.
inline std::uint64_t Raft::heartbeat_due_ms() const {
  const bool uses_lease = ticked_ms_ - lease_used_ms_ <= kIdleAfterMs;
  const std::uint64_t idle_interval_ms =
      std::min(uses_lease ? config_.lease_ms * 4 / 5 : config_.vote_withhold_ms * 5 / 6,
               config_.election_timeout_min_ms / 2);
  if (!config_.slow_idle_heartbeats) return heartbeat_sent_ms_ + config_.heartbeat_interval_ms;
  const std::uint64_t interval_ms =
      std::max(is_idle() ? idle_interval_ms : 0, config_.heartbeat_interval_ms);
  const std::uint64_t sent_at_ms = last_tick_ms_ - (ticked_ms_ - heartbeat_sent_ms_);
  return heartbeat_sent_ms_ + interval_ms - sent_at_ms % interval_ms;
}

inline bool Raft::is_idle() const {
  return config_.slow_idle_heartbeats && last_applied_ == log_.last_index() &&
         5 * config_.heartbeat_interval_ms <= config_.election_timeout_min_ms &&
         ticked_ms_ - last_active_ms_ > kIdleAfterMs;
}

inline void Raft::tick_follower(std::uint64_t now_ms) {
  if (is_only_voter()) {  // it needs no answers
    if (role_ == Role::kFollower && may_campaign(now_ms)) become_candidate(now_ms, false);
    return;
  }
  const bool early = leader_stream_broken_ && !withholds_votes(now_ms) &&
                     now_ms >= early_vote_at_ms_ && role_ == Role::kFollower;
  if (early || election_timed_out()) become_pre_candidate(now_ms);
}

inline void Raft::tick_leader(std::uint64_t now_ms, std::uint64_t elapsed_ms) {
  if (is_only_voter()) election_since_ms_ = ticked_ms_;
  // Check quorum (thesis 6.2): a leader that no majority answers steps down, so that its clients
  // learn about it.
  if (election_timed_out()) {
    become_follower(now_ms, current_term_, {});
    lost_quorum_ = true;
    return;
  }
  advance_transfer(elapsed_ms);
  // Followers commit entries without the leader's disk, so a leader whose disk is stuck would never
  // be replaced. It hands over leadership.
  if (disk_stalled() && most_advanced_voter() != nullptr) {
    if (transfer_failed_) return become_follower(now_ms, current_term_, {});
    transfer_leadership(now_ms);
  }
  if (ticked_ms_ >= heartbeat_due_ms()) heartbeat(now_ms);
}

inline bool Raft::election_timed_out() const {
  return ticked_ms_ >= election_since_ms_ + election_timeout_ms_;
}

// Counted in ticks, because after a pause of the process the disk's completion may still be unread.
// Large writes take even a good disk longer than an election timeout, so the limit grows with their
// size. They also delay the next writes: a store still has to apply and compact them.
inline bool Raft::disk_stalled() const {
  if (pending_writes_.empty() || ticked_ms_ < disk_busy_ms_) return false;
  const std::uint64_t since_ms = pending_writes_.front().since_ms;
  if (ticked_ms_ - since_ms <= config_.election_timeout_max_ms) return false;
  std::size_t size_bytes = 0;
  for (const PendingWrite& write : pending_writes_) {
    if (size_bytes >= kWrittenTogetherBytes) break;
    size_bytes += write.size_bytes;
  }
  return ticked_ms_ - std::max(since_ms, synced_ms_) > size_bytes / kSlowDiskBytesPerMs;
}

// At least two ticks apart: candidates that tick at the same moments would split the vote forever.
inline void Raft::reset_election_timer(std::uint64_t now_ms) {
  election_since_ms_ = timer_ms(now_ms);
  const std::uint64_t spread_ms =
      std::max(config_.election_timeout_max_ms - config_.election_timeout_min_ms,
               2 * config_.tick_interval_ms);
  election_timeout_ms_ = config_.election_timeout_min_ms + random_() % (spread_ms + 1);
}

// ---- Messages -----------------------------------------------------------------------------------

// Requests are accepted from any sender, because this node may not know all members yet (§6; thesis
// 4.1). Replies are accepted only from peers that were asked.
inline void Raft::step(std::uint64_t now_ms, const Message& message) {
  if (message.to != config_.id || message.from == config_.id || message.from == NodeId{}) return;
  const bool is_answer = std::holds_alternative<RequestVoteReply>(message.body) ||
                         std::holds_alternative<AppendEntriesReply>(message.body);
  Peer* peer = find_peer(message.from);
  if (is_answer && peer == nullptr) return;
  if (peer != nullptr) peer->heard_ms = ticked_ms_;
  if (!admit_term(now_ms, message)) return;
  std::visit([&](const auto& body) { handle(now_ms, message, body); }, message.body);
}

// §5.1: a higher term makes this node a follower; a lower term is rejected. False: ignore the
// message.
inline bool Raft::admit_term(std::uint64_t now_ms, const Message& message) {
  const auto* vote = std::get_if<RequestVote>(&message.body);
  const auto* vote_reply = std::get_if<RequestVoteReply>(&message.body);
  if (message.term < current_term_) {
    answer_stale(message);
    return false;
  }
  if (vote != nullptr && vote->pre_vote) return true;  // it asks about a term and does not start it
  if (vote != nullptr && !vote->transfer && withholds_votes(now_ms)) return false;
  if (message.term == current_term_) return true;
  if (vote_reply != nullptr && vote_reply->pre_vote && vote_reply->granted) return true;
  if (std::holds_alternative<TimeoutNow>(message.body)) return false;  // it belongs to another term
  const bool from_leader = std::holds_alternative<AppendEntries>(message.body) ||
                           std::holds_alternative<InstallSnapshot>(message.body);
  become_follower(now_ms, message.term, from_leader ? message.from : NodeId{});
  return true;
}

// Tells a sender with an older term about ours, so that a leader steps down and a candidate catches
// up. The reply carries nothing but the term: the sender may lead this very term by now.
inline void Raft::answer_stale(const Message& message) {
  if (const auto* vote = std::get_if<RequestVote>(&message.body)) {
    send_when_saved(message.from, RequestVoteReply{false, vote->pre_vote});
  } else if (std::holds_alternative<AppendEntries>(message.body) ||
             std::holds_alternative<InstallSnapshot>(message.body)) {
    send_when_saved(message.from, AppendEntriesReply{});
  }
}

// ---- Roles --------------------------------------------------------------------------------------

inline void Raft::become_follower(std::uint64_t now_ms, Term term, NodeId leader) {
  if (term > current_term_) {
    current_term_ = term;
    voted_for_ = leader;
    save_hard_state();
  }
  forget_leadership();
  role_ = Role::kFollower;
  verified_index_ = commit_index_;
  round_received_ = 0;
  leader_stream_broken_ = false;
  set_leader(now_ms, leader);
  reset_election_timer(now_ms);
}

inline void Raft::become_pre_candidate(std::uint64_t now_ms) {
  reset_election_timer(now_ms);
  set_leader(now_ms, {});
  leader_stream_broken_ = false;
  role_ = Role::kFollower;
  if (!may_campaign(now_ms)) return;
  role_ = Role::kPreCandidate;
  request_votes(true, false);
  count_votes(now_ms);
}

inline void Raft::become_candidate(std::uint64_t now_ms, bool transfer) {
  reset_election_timer(now_ms);
  set_leader(now_ms, {});
  role_ = Role::kCandidate;
  ++current_term_;
  voted_for_ = config_.id;
  save_hard_state();
  round_received_ = 0;  // rounds of an earlier term's leader do not count
  verified_index_ = commit_index_;
  request_votes(false, transfer);
}

inline void Raft::become_leader(std::uint64_t now_ms) {
  role_ = Role::kLeader;
  set_leader(now_ms, config_.id);
  lost_quorum_ = false;
  reset_election_timer(now_ms);
  heartbeat_sent_ms_ = timer_ms(now_ms);
  round_ = 0;
  rounds_.clear();
  lease_until_ms_ = 0;
  quorum_round_sent_ms_ = 0;
  lease_forfeited_ = false;
  transfer_failed_ = false;
  transfer_.reset();
  const Index next_index = log_.last_index() + 1;
  for (Peer& peer : peers_) {
    const NodeId id = peer.id;
    peer = Peer{};
    peer.id = id;
    peer.next_index = next_index;
    peer.heard_ms = ticked_ms_;
  }
  // §5.4.2, §8: entries of older terms commit only together with one of this term. Until then a new
  // leader does not know which entries are committed.
  term_start_index_ = next_index;
  append_as_leader(EntryType::kNoOp, nullptr);
  heartbeat(now_ms);
}

inline void Raft::forget_leadership() {
  if (role_ != Role::kLeader) return;
  fail_reads();
  transfer_.reset();
  fetches_.clear();
  snapshots_.clear();
  lease_until_ms_ = 0;
}

// ---- Elections ----------------------------------------------------------------------------------

// §5.4.1: the log with the later last term is more up to date; with equal terms, the longer log.
inline bool Raft::log_is_up_to_date(const RequestVote& request) const {
  if (request.last_log_term != log_.last_term()) return request.last_log_term > log_.last_term();
  return request.last_log_index >= log_.last_index();
}

// Votes are withheld while a leader may hold a lease that relies on this node.
inline bool Raft::withholds_votes(std::uint64_t now_ms) const {
  // No other leader's lease relies on the only voter, once that configuration has committed. Before
  // that, the leader that removed the other voters may still lead.
  if (is_only_voter() && configuration_index() <= commit_index_) return false;
  if (role_ == Role::kLeader) {
    return quorum_round_sent_ms_ != 0 && now_ms < quorum_round_sent_ms_ + config_.vote_withhold_ms;
  }
  return now_ms < withhold_until_ms_;
}

inline bool Raft::may_campaign(std::uint64_t now_ms) const {
  return could_lead() && !withholds_votes(now_ms);
}

// A node whose disk is stuck could never save its own vote, so it does not stand for election.
inline bool Raft::could_lead() const {
  return may_vote() && may_be_voter() && !disk_stalled() && !installing_;
}

// A removed node still stands for election while the entry that removed it may be uncommitted: its
// log may be the only one that is long enough to win and to commit that entry (thesis 4.2.2).
inline bool Raft::may_be_voter() const {
  for (std::size_t i = configurations_.size(); i-- > 0;) {
    if (configurations_[i].configuration.is_voter(config_.id)) return true;
    if (configurations_[i].index <= commit_index_) break;
  }
  return false;
}

inline void Raft::request_votes(bool pre_vote, bool transfer) {
  for (Peer& peer : peers_) {
    peer.vote_granted = false;
    if (!configuration().is_voter(peer.id)) continue;
    const RequestVote request{log_.last_index(), log_.last_term(), pre_vote, transfer};
    if (pre_vote) {
      send(peer.id, current_term_ + 1, request);
    } else {
      send_when_saved(peer.id, request);
    }
  }
}

// Two pre-candidates that support each other would split the vote. So the one with the longer log
// goes first or, if the logs are equal, the one with the lower id.
inline void Raft::take_turns(std::uint64_t now_ms, NodeId rival, const RequestVote& request,
                             bool is_granted) {
  if (is_granted) early_vote_at_ms_ = now_ms + config_.heartbeat_interval_ms;
  if (role_ != Role::kPreCandidate) return;
  const RequestVote own{log_.last_index(), log_.last_term(), true, false};
  const bool is_equal =
      request.last_log_index == own.last_log_index && request.last_log_term == own.last_log_term;
  const bool is_second = is_granted && (!is_equal || rival < config_.id);
  // Only once for each term, because the rival may be unable to win.
  if (is_second && std::exchange(yielded_term_, current_term_ + 1) <= current_term_)
    role_ = Role::kFollower;
  // It may have withheld its vote when we asked.
  if (!log_is_up_to_date(request)) send(rival, current_term_ + 1, own);
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message, const RequestVote& request) {
  RequestVoteReply reply{false, request.pre_vote};
  if (request.pre_vote) {
    reply.granted = message.term > current_term_ && may_vote() && !withholds_votes(now_ms) &&
                    log_is_up_to_date(request);
    if (config_.takes_turns) take_turns(now_ms, message.from, request, reply.granted);
    return send(message.from, reply.granted ? message.term : current_term_, reply);
  }
  reply.granted = may_vote() && (voted_for_ == NodeId{} || voted_for_ == message.from) &&
                  log_is_up_to_date(request);
  if (reply.granted) {
    role_ = Role::kFollower;  // a pre-candidate stops campaigning
    election_since_ms_ = timer_ms(now_ms);
    vote_for(message.from);
  }
  send_when_saved(message.from, reply);
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const RequestVoteReply& reply) {
  const Role asking = reply.pre_vote ? Role::kPreCandidate : Role::kCandidate;
  const Term asked = reply.pre_vote ? current_term_ + 1 : current_term_;
  if (role_ != asking || !reply.granted || message.term != asked) return;
  find_peer(message.from)->vote_granted = true;
  count_votes(now_ms);
}

inline void Raft::count_votes(std::uint64_t now_ms) {
  // Our own vote counts when it is on disk, like all others.
  const bool own = role_ == Role::kPreCandidate || is_hard_state_durable();
  const std::uint64_t won = reached_by_majority(
      own ? 1 : 0, [](const Peer& peer) -> std::uint64_t { return peer.vote_granted ? 1 : 0; });
  if (won == 0) return;
  if (role_ == Role::kPreCandidate) {
    become_candidate(now_ms, false);
  } else if (role_ == Role::kCandidate) {
    become_leader(now_ms);
  }
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message, const TimeoutNow&) {
  if (role_ != Role::kFollower || leader_ != message.from || !could_lead()) return;
  become_candidate(now_ms, true);
}

// ---- Followers ----------------------------------------------------------------------------------

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const AppendEntries& request) {
  require(role_ != Role::kLeader, "two leaders in one term (§5.2)");
  if (!well_formed(request)) return;
  hear_leader(now_ms, message.from, request.round);
  leader_compactable_index_ = std::max(leader_compactable_index_, request.compactable_index);
  leader_commit_index_ = std::max(leader_commit_index_, request.commit_index);
  if (request.catch_up_index != Index{}) begin_catch_up({current_term_, request.catch_up_index});
  if (is_empty_) return ask_for_snapshot(request.prev_log_index);
  if (installing_) return acknowledge();  // the log is about to be replaced

  // Committed entries are in every later leader's log and need no comparison. Their terms may not
  // be in memory any more.
  const Index prev = request.prev_log_index;
  if (prev > commit_index_ &&
      (prev > log_.last_index() || log_.term_at(prev) != request.prev_log_term)) {
    return reject_append(message.from, prev);
  }
  append_from_leader(request);
  // A heartbeat is acknowledged at once, with what is on disk; entries are acknowledged after the
  // sync.
  if (request.entries.empty() || durable_index_ >= verified_index_) acknowledge();
}

inline void Raft::hear_leader(std::uint64_t now_ms, NodeId leader, std::uint64_t round) {
  if (role_ != Role::kFollower) become_follower(now_ms, current_term_, leader);
  set_leader(now_ms, leader);
  // The sender has won this term's election. Voting for it now ensures that even a node that lost
  // its data since it voted can't help to elect a second leader in this term.
  if (voted_for_ == NodeId{}) vote_for(leader);
  lost_quorum_ = false;
  leader_stream_broken_ = false;
  election_since_ms_ = timer_ms(now_ms);
  withhold_until_ms_ = now_ms + config_.vote_withhold_ms;
  round_received_ = std::max(round_received_, round);
}

// Whether indexes are consecutive and terms never decrease.
inline bool Raft::well_formed(const AppendEntries& request) {
  Index index = request.prev_log_index;
  Term term = request.prev_log_term;
  for (const Entry& entry : request.entries) {
    if (entry.index != ++index || entry.term < term) return false;
    term = entry.term;
  }
  return true;
}

// The conflict hint lets the leader skip a whole term (end of §5.3).
inline void Raft::reject_append(NodeId leader, Index prev_log_index) {
  AppendEntriesReply reply;
  reply.round = round_received_;
  reply.withhold_ms = static_cast<std::uint32_t>(config_.vote_withhold_ms);
  reply.rejected_index = prev_log_index;
  reply.conflict_index = log_.last_index() + 1;
  if (prev_log_index <= log_.last_index()) {
    reply.conflict_term = log_.term_at(prev_log_index);
    reply.conflict_index = prev_log_index;
    while (reply.conflict_index > commit_index_ + 1 &&
           log_.term_at(reply.conflict_index - 1) == reply.conflict_term) {
      reply.conflict_index = reply.conflict_index - 1;
    }
  }
  send_when_saved(leader, reply);
}

inline void Raft::append_from_leader(const AppendEntries& request) {
  Index verified = request.prev_log_index;
  for (const Entry& entry : request.entries) {
    const bool known = entry.index <= commit_index_ || (entry.index <= log_.last_index() &&
                                                        log_.term_at(entry.index) == entry.term);
    if (!known) {
      // Applying is behind: the leader will resend entries that do not fit now. If nothing is left
      // to apply, entries are always accepted; otherwise they could never commit.
      if (log_memory_is_full() && last_applied_ < commit_index_) break;
      if (entry.index <= log_.last_index()) truncate_conflict(entry.index);
      log_.append(entry);
      last_active_ms_ = ticked_ms_;
      if (entry.configuration) adopt(entry.index, *entry.configuration);
    }
    verified = entry.index;
  }
  verified_index_ = std::max(verified_index_, verified);
  commit_index_ = std::max(commit_index_, std::min(request.commit_index, verified_index_));
}

// §5.3: a conflicting entry is deleted with all entries after it. They also stop counting as
// durable, even if the write that contains them has not reached the disk yet.
inline void Raft::truncate_conflict(Index from) {
  require(from > commit_index_, "a committed entry was about to be overwritten (§5.4)");
  log_.truncate(from);
  write_from_ = std::min(write_from_, from);
  durable_index_ = std::min(durable_index_, from - 1);
  for (PendingWrite& write : pending_writes_) {
    write.last_index = std::min(write.last_index, from - 1);
  }
  forget_configurations_from(from);
}

inline void Raft::acknowledge() {
  AppendEntriesReply reply;
  reply.success = true;
  reply.match_index = std::min(durable_index_, verified_index_);
  reply.round = round_received_;
  reply.withhold_ms = static_cast<std::uint32_t>(config_.vote_withhold_ms);
  send_when_saved(leader_, reply);
}

// ---- Leaders ------------------------------------------------------------------------------------

inline Proposed Raft::propose(std::uint64_t, Payload data) {
  if (role_ != Role::kLeader) return {ProposeStatus::kNotLeader, {}, {}};
  if (transfer_) return {ProposeStatus::kTransferring, {}, {}};
  if (log_memory_is_full()) return {ProposeStatus::kLogFull, {}, {}};
  append_as_leader(EntryType::kNormal, std::move(data));
  return {ProposeStatus::kAccepted, current_term_, log_.last_index()};
}

inline Proposed Raft::change_members(std::uint64_t, std::vector<NodeId> voters,
                                     std::vector<NodeId> learners) {
  std::sort(voters.begin(), voters.end());
  std::sort(learners.begin(), learners.end());
  const Configuration& now = configuration();
  if (role_ != Role::kLeader) return {ProposeStatus::kNotLeader, {}, {}};
  if (transfer_) return {ProposeStatus::kTransferring, {}, {}};
  if (log_memory_is_full()) return {ProposeStatus::kLogFull, {}, {}};
  // Until an entry of this term has committed, a membership change by an earlier leader that this
  // one does not know of could still be decided by other majorities.
  if (commit_index_ < std::max(term_start_index_, configuration_index()) || now.is_joint()) {
    return {ProposeStatus::kChanging, {}, {}};
  }
  Configuration next{std::move(voters), {}, std::move(learners)};
  const bool recorded = configuration_index() != Index{};
  if (next.voters.empty() || (recorded && next == now)) {
    return {ProposeStatus::kUnchanged, {}, {}};
  }
  if (next.voters != now.voters) next.outgoing = now.voters;
  append_configuration(std::move(next));
  return {ProposeStatus::kAccepted, current_term_, log_.last_index()};
}

inline void Raft::append_configuration(Configuration configuration) {
  last_active_ms_ = ticked_ms_;
  const auto shared = std::make_shared<const Configuration>(std::move(configuration));
  log_.append(
      Entry{current_term_, log_.last_index() + 1, EntryType::kConfigChange, nullptr, shared});
  adopt(log_.last_index(), *shared);
}

inline void Raft::append_as_leader(EntryType type, Payload data) {
  last_active_ms_ = ticked_ms_;
  log_.append(Entry{current_term_, log_.last_index() + 1, type, std::move(data), nullptr});
}

inline void Raft::heartbeat(std::uint64_t now_ms) {
  heartbeat_sent_ms_ = timer_ms(now_ms);
  rounds_.push_back({++round_, now_ms});
  auto read = waiting_reads_.rbegin();
  while (read != waiting_reads_.rend() && read->round == 0) (read++)->round = round_;
  for (Peer& peer : peers_) {
    send_heartbeat(peer);
    // A peer that is being probed may be down: it receives entries only after it answers.
    if (peer.replicating) replicate(peer);
  }
  count_round(now_ms);
}

// Includes the entry before next_index, so that the reply shows whether earlier entries were lost.
inline void Raft::send_heartbeat(Peer& peer) {
  AppendEntries request;
  request.commit_index = peer.commit_index_sent = commit_index_;
  request.round = round_;
  request.compactable_index = compactable_index();
  request.catch_up_index = peer.catch_up_index;
  const Index prev = peer.next_index - 1;
  if (log_.knows(prev)) {
    request.prev_log_index = prev;
    request.prev_log_term = log_.term_at(prev);
  } else if (peer.prev_term != Term{}) {
    request.prev_log_index = prev;
    request.prev_log_term = peer.prev_term;
  } else if (peer.match_term != Term{}) {  // shows whether it still has what it acknowledged
    request.prev_log_index = peer.match_index;
    request.prev_log_term = peer.match_term;
  }  // otherwise index 0, which matches every log: the heartbeat only carries the round
  send(peer.id, current_term_, std::move(request));
}

inline void Raft::send_commit_index(NodeId peer_id) {
  Peer* peer = find_peer(peer_id);
  if (role_ == Role::kLeader && peer != nullptr && peer->commit_index_sent < commit_index_) {
    send_heartbeat(*peer);
  }
}

// Sends the entries that `peer` lacks: pipelined, or one message at a time while probing.
inline void Raft::replicate(Peer& peer) {
  const Index last = released_index();
  while (peer.next_index <= last && peer.fetch_from == Index{} && !peer.probe_pending &&
         !peer.needs_snapshot && peer.inflight_size_bytes < config_.max_inflight_size_bytes) {
    const Index prev = peer.next_index - 1;
    if (!log_.knows(prev)) {
      // The entry before the first one sent must still exist, because its term is sent too.
      if (first_index_ > Index{1} && prev < first_index_) return request_snapshot(peer);
      peer.fetch_from = peer.next_index;
      peer.fetch_to = log_.base_index();
      fetches_.push_back({peer.id, peer.fetch_from, config_.max_append_size_bytes, peer.fetch_to});
      return;
    }
    send_entries(peer, prev, log_.term_at(prev),
                 log_.slice(peer.next_index, last, config_.max_append_size_bytes));
  }
}

inline void Raft::request_snapshot(Peer& peer) {
  probe(peer, peer.match_index + 1);
  peer.needs_snapshot = true;
  peer.snapshot_index = last_applied_;
  snapshots_.push_back(peer.id);
}

inline void Raft::sending_snapshot(NodeId peer_id, Index last_included_index) {
  Peer* peer = find_peer(peer_id);
  if (peer != nullptr && peer->needs_snapshot) peer->snapshot_index = last_included_index;
}

inline void Raft::snapshot_ended(std::uint64_t, NodeId peer_id, Index installed) {
  Peer* peer = find_peer(peer_id);
  if (role_ != Role::kLeader || peer == nullptr || !peer->needs_snapshot) return;
  peer->needs_snapshot = false;
  peer->snapshot_index = {};
  probe(*peer, std::max(peer->match_index, installed) + 1);
}

// On the leader: one entry before each member's last entry is kept, because its term is sent with
// the next entries. For a member that receives a snapshot, the log is kept from the snapshot's end.
inline Index Raft::compactable_index() const {
  if (role_ != Role::kLeader) return std::min(leader_compactable_index_, last_applied_);
  Index index = last_applied_;
  for (const Peer& peer : peers_) {
    if (ticked_ms_ - peer.heard_ms > config_.keep_log_for_ms) continue;
    const Index last = peer.needs_snapshot ? peer.snapshot_index : peer.match_index;
    index = std::min(index, last - (last == Index{} ? 0 : 1));
  }
  return index;
}

inline void Raft::send_entries(Peer& peer, Index prev, Term prev_term, std::vector<Entry> entries) {
  AppendEntries request{prev,   prev_term,           commit_index_,
                        round_, compactable_index(), std::move(entries)};
  request.catch_up_index = peer.catch_up_index;
  peer.commit_index_sent = commit_index_;
  if (peer.replicating) {
    std::size_t size_bytes = 0;
    for (const Entry& entry : request.entries) size_bytes += entry.size_bytes();
    peer.inflight.push_back({request.entries.back().index, size_bytes});
    peer.inflight_size_bytes += size_bytes;
    peer.next_index = request.entries.back().index + 1;
    peer.prev_term = request.entries.back().term;
  } else {
    peer.probe_pending = true;
  }
  send(peer.id, current_term_, std::move(request));
}

inline void Raft::fetched(std::uint64_t, NodeId peer_id, Term prev_log_term,
                          std::vector<Entry> entries) {
  Peer* peer = find_peer(peer_id);
  if (peer == nullptr || peer->fetch_from == Index{}) return;
  if (!entries.empty() && entries.front().index != peer->fetch_from) return;  // an older one
  const Index from = std::exchange(peer->fetch_from, Index{});
  if (role_ != Role::kLeader || entries.empty() || peer->needs_snapshot) return;
  // The peer may have advanced in the meantime; send only what it still needs next.
  if (from == peer->next_index) {
    std::erase_if(entries, [&](const Entry& entry) { return entry.index > peer->fetch_to; });
    send_entries(*peer, from - 1, prev_log_term, std::move(entries));
  }
  replicate(*peer);
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const AppendEntriesReply& reply) {
  if (role_ != Role::kLeader) return;
  Peer& peer = *find_peer(message.from);
  if (reply.round < peer.first_round) return;
  // Ignore the rounds of old replies, and rounds that were never sent.
  if (reply.round >= peer.acked_round && reply.round <= round_) {
    peer.acked_round = reply.round;
    peer.withhold_ms = reply.withhold_ms;
  }
  count_round(now_ms);
  if (reply.success) {
    advance_match(peer, reply);
  } else if (shows_forgetting(peer, reply)) {
    start_over(now_ms, peer, reply);
  } else if (reply.is_empty && peer.match_index == Index{}) {
    fill_empty(peer, reply);
  } else {
    back_up(peer, reply);
  }
  replicate(peer);
  advance_transfer(0);
}

inline void Raft::advance_match(Peer& peer, const AppendEntriesReply& reply) {
  const Index match_index = reply.match_index;
  require(match_index <= log_.last_index(),
          "a follower acknowledged entries that its leader does not have");
  // A reply from before the probe must not start the pipeline: the entries sent then would be
  // refused again, forever.
  const bool answers_probe = match_index > peer.match_index || reply.round >= peer.probe_round;
  if (!peer.replicating && answers_probe && !peer.needs_snapshot) {
    peer.replicating = true;
    peer.probe_pending = false;
    peer.next_index = std::max(peer.match_index, match_index) + 1;
    peer.prev_term = {};
  }
  while (!peer.inflight.empty() && peer.inflight.front().last_index <= match_index) {
    peer.inflight_size_bytes -= peer.inflight.front().size_bytes;
    peer.inflight.pop_front();
  }
  if (match_index <= peer.match_index) return;
  peer.match_index = match_index;
  peer.match_term = log_.knows(match_index) ? log_.term_at(match_index) : Term{};
  peer.match_round = round_;
  if (match_index >= peer.catch_up_index) peer.catch_up_index = {};
  if (peer.next_index <= match_index) {
    peer.next_index = match_index + 1;
    peer.prev_term = {};
  }
  advance_commit();
}

inline void Raft::back_up(Peer& peer, const AppendEntriesReply& reply) {
  const bool stale = peer.needs_snapshot || reply.rejected_index <= peer.match_index ||
                     reply.rejected_index >= peer.next_index ||
                     (!peer.replicating && reply.rejected_index + 1 != peer.next_index);
  if (stale) return;
  Index next_index = reply.conflict_index;
  if (reply.conflict_term != Term{}) {
    // If our log also contains that term, the logs may agree up to our last entry of it.
    Index index = std::min(reply.rejected_index, log_.last_index());
    while (index > log_.base_index() && log_.term_at(index) > reply.conflict_term) {
      index = index - 1;
    }
    const bool same_term = log_.knows(index) && log_.term_at(index) == reply.conflict_term;
    if (index >= next_index && same_term) next_index = index + 1;
  }
  probe(peer, std::clamp(next_index, peer.match_index + 1, reply.rejected_index));
}

inline void Raft::probe(Peer& peer, Index next_index) {
  peer.replicating = false;
  peer.probe_pending = false;
  peer.probe_round = round_ + 1;
  peer.fetch_from = {};
  peer.inflight.clear();
  peer.inflight_size_bytes = 0;
  peer.next_index = next_index;
  peer.prev_term = {};
}

// The highest value that a majority has reached, including this node's `own`. In a joint
// configuration this takes a majority of the old voters and one of the new voters (§6).
template <class Reached>
std::uint64_t Raft::reached_by_majority(std::uint64_t own, Reached reached) {
  const Configuration& now = configuration();
  const std::uint64_t number = reached_by_majority_of(now.voters, own, reached);
  if (!now.is_joint()) return number;
  return std::min(number, reached_by_majority_of(now.outgoing, own, reached));
}

template <class Reached>
std::uint64_t Raft::reached_by_majority_of(const std::vector<NodeId>& voters, std::uint64_t own,
                                           Reached reached) {
  if (voters.empty()) return 0;
  majority_scratch_.clear();
  for (const NodeId voter : voters) {
    majority_scratch_.push_back(voter == config_.id ? own : reached(*find_peer(voter)));
  }
  std::sort(majority_scratch_.begin(), majority_scratch_.end(), std::greater<>());
  return majority_scratch_[voters.size() / 2];
}

// §5.3, §5.4.2: an entry of this term that is on a majority of disks is committed, with all entries
// before it.
inline void Raft::advance_commit() {
  const Index majority{reached_by_majority(durable_index_.value, [](const Peer& peer) {
    return peer.catch_up_index == Index{} ? peer.match_index.value : 0;
  })};
  if (majority <= commit_index_ || majority < term_start_index_) return;
  commit_index_ = majority;
}

inline void Raft::unreachable(std::uint64_t now_ms, NodeId peer_id) {
  if (role_ == Role::kLeader) {
    Peer* peer = find_peer(peer_id);
    if (peer != nullptr && !peer->needs_snapshot) probe(*peer, peer->match_index + 1);
  } else if (role_ == Role::kFollower && leader_ == peer_id && leader_ != NodeId{}) {
    leader_stream_broken_ = true;
    // All followers notice the broken connection at the same moment; a random delay keeps them from
    // splitting the vote.
    early_vote_at_ms_ = withhold_until_ms_ + random_() % (config_.election_timeout_min_ms / 4 + 1);
    set_leader(now_ms, {});
  }
}

// ---- Members ------------------------------------------------------------------------------------

inline void Raft::adopt(Index index, Configuration configuration) {
  // A committed configuration can't be truncated, so older ones are not needed any more.
  while (configurations_.size() > 1 && configurations_[1].index <= commit_index_) {
    configurations_.pop_front();
  }
  configurations_.push_back({index, std::move(configuration)});
  follow_configuration();
}

inline void Raft::forget_configurations_from(Index from) {
  if (configuration_index() < from) return;
  while (configuration_index() >= from) configurations_.pop_back();
  follow_configuration();
}

// Creates a Peer for each other member; existing ones keep their progress.
inline void Raft::follow_configuration() {
  const Configuration& now = configuration();
  std::erase_if(peers_, [&](const Peer& peer) { return !now.has(peer.id); });
  for (const std::vector<NodeId>* members : {&now.voters, &now.outgoing, &now.learners}) {
    for (const NodeId member : *members) {
      if (member == config_.id || find_peer(member) != nullptr) continue;
      Peer& peer = peers_.emplace_back();
      peer.id = member;
      peer.next_index = log_.last_index() + 1;
      peer.heard_ms = ticked_ms_;
    }
  }
  if (transfer_ && find_peer(transfer_->to) == nullptr) transfer_.reset();
}

inline bool Raft::configuration_step_due() const {
  if (role_ != Role::kLeader ||
      commit_index_ < std::max(configuration_index(), term_start_index_)) {
    return false;
  }
  return configuration().is_joint() || !is_voter();
}

// §6: when C_old,new has committed, the leader appends C_new. When that has committed, a leader
// that is not part of it steps down.
inline void Raft::advance_configuration(std::uint64_t now_ms) {
  if (!configuration().is_joint()) return step_down_as_removed(now_ms);
  Configuration next = configuration();
  next.outgoing.clear();
  append_configuration(std::move(next));
}

// The successor need not wait for an election timeout, because this node gives up its lease.
inline void Raft::step_down_as_removed(std::uint64_t now_ms) {
  const Peer* successor = most_advanced_voter();
  if (successor != nullptr) send(successor->id, current_term_, TimeoutNow{});
  become_follower(now_ms, current_term_, {});
}

// The other voter with the longest log; of several, the one that answered last. Null if there is
// none.
inline Raft::Peer* Raft::most_advanced_voter() {
  Peer* best = nullptr;
  const auto progress = [](const Peer& peer) {
    return std::pair(peer.match_index, peer.acked_round);
  };
  for (Peer& peer : peers_) {
    const std::vector<NodeId>& voters = configuration().voters;
    if (std::find(voters.begin(), voters.end(), peer.id) == voters.end()) continue;
    if (best == nullptr || progress(*best) < progress(peer)) best = &peer;
  }
  return best;
}

// ---- Snapshots (§7) -----------------------------------------------------------------------------

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const InstallSnapshot& request) {
  require(role_ != Role::kLeader, "two leaders in one term (§5.2)");
  hear_leader(now_ms, message.from, round_received_);
  // If our log agrees with the snapshot, the snapshot only shows that entries up to there are
  // committed (§5.3).
  const Snapshot& snapshot = request.snapshot;
  const Index index = snapshot.last_included_index;
  if (installing_ || index <= commit_index_ || !log_.knows(index)) return;
  if (log_.term_at(index) != snapshot.last_included_term) return;
  verified_index_ = std::max(verified_index_, index);
  commit_index_ = index;
}

inline bool Raft::needs(const Snapshot& snapshot) const {
  const Index index = snapshot.last_included_index;
  if (is_empty_) return !installing_ && index >= commit_index_;
  if (role_ == Role::kLeader || installing_ || index <= commit_index_) return false;
  return !log_.knows(index) || log_.term_at(index) != snapshot.last_included_term;
}

inline bool Raft::begin_install(std::uint64_t now_ms, const Snapshot& snapshot) {
  if (!needs(snapshot)) return false;
  require(write_from_ > log_.last_index(), "a snapshot is installed before the log was handed out");
  if (role_ != Role::kFollower) become_follower(now_ms, current_term_, {});
  installing_ = snapshot;
  return true;
}

// Figure 13, steps 7 and 8: discard the entire log. Any entries after the snapshot are uncommitted,
// because a log with committed ones would have agreed with it.
inline void Raft::installed(std::uint64_t) {
  require(installing_.has_value(), "installed() was called without begin_install()");
  require(apply_handed_ == last_applied_,
          "a snapshot was installed while entries were being applied");
  Snapshot snapshot = *std::exchange(installing_, std::nullopt);
  const Index index = snapshot.last_included_index;
  log_.reset(index, snapshot.last_included_term);
  commit_index_ = last_applied_ = apply_handed_ = durable_index_ = verified_index_ = index;
  first_index_ = write_from_ = index + 1;
  for (PendingWrite& write : pending_writes_) write.last_index = std::min(write.last_index, index);
  // No membership change was ever recorded, so the founders still are the members.
  if (snapshot.configuration == Configuration{}) snapshot.configuration.voters = config_.voters;
  configurations_.assign(1, {snapshot.configuration_index, std::move(snapshot.configuration)});
  follow_configuration();
  is_empty_ = std::exchange(is_dropping_, false);
  end_catch_up_if_done();
  if (leader_ != NodeId{} && !is_empty_) acknowledge();
}

// ---- Empty replicas -----------------------------------------------------------------------------

// A removed node once promised to keep its entries. Another removed node may still count it as a
// voter, and with an empty log it would vote for that node. So it does not vote until a leader has
// added it again and has sent a snapshot that includes this change.
inline std::optional<Snapshot> Raft::begin_drop(std::uint64_t now_ms) {
  const bool is_busy = last_applied_ != commit_index_ || !pending_writes_.empty() || has_ready();
  if (is_leader() || installing_ || is_empty_ || is_busy || last_applied_ == Index{}) return {};
  become_follower(now_ms, current_term_, {});
  is_empty_ = is_dropping_ = true;
  installing_ = Snapshot{last_applied_, log_.term_at(last_applied_), {}, {}};
  for (const auto& [index, members] : configurations_) {
    if (index == Index{} || index > last_applied_) continue;
    installing_->configuration = members;
    installing_->configuration_index = index;
  }
  return installing_;
}

inline void Raft::ask_for_snapshot(Index prev_log_index) {
  AppendEntriesReply reply;
  reply.is_empty = true;
  reply.round = round_received_;
  reply.withhold_ms = static_cast<std::uint32_t>(config_.vote_withhold_ms);
  reply.rejected_index = prev_log_index;
  send_when_saved(leader_, reply);
}

// A reply from before the probe may be older than a snapshot that was just installed.
inline void Raft::fill_empty(Peer& peer, const AppendEntriesReply& reply) {
  if (peer.needs_snapshot || reply.round < peer.probe_round) return;
  const bool is_added = last_applied_ >= configuration_index();
  if (is_added || configuration().is_voter(peer.id)) request_snapshot(peer);
}

// ---- Members that have forgotten entries --------------------------------------------------------

// The paper assumes that a disk never goes back. If one does, its node could help to elect a leader
// that lacks committed entries. The node can't tell this from a normal restart, but its leader can:
//
//   leader                                     member
//   match_index is 90      ── heartbeat ──>    its log ends at 40
//   shows_forgetting()     <── refusal ──
//   start_over()           ── catch_up_index ──>  begin_catch_up(): it does not vote
//                          ── entries, or a snapshot ──>  end_catch_up_if_done()
//
// Its answers still count for leases and for check quorum. They promise only that it will not vote
// in the near future, and they keep the leader in office that it needs to catch up.

// A refusal of acknowledged entries is usually just older than the acknowledgement. It is newer if
// it answers a round that was sent after the acknowledgement had arrived.
inline bool Raft::shows_forgetting(const Peer& peer, const AppendEntriesReply& reply) {
  return reply.rejected_index != Index{} && reply.rejected_index <= peer.match_index &&
         reply.round > peer.match_round;
}

// Our log contains everything that is committed, and everything that the peer acknowledged to us.
inline void Raft::start_over(std::uint64_t now_ms, Peer& peer, const AppendEntriesReply& reply) {
  peer.catch_up_index = log_.last_index();
  peer.match_index = {};
  peer.match_term = {};
  peer.first_round = round_ + 1;
  probe(peer, reply.rejected_index + 1);
  back_up(peer, reply);
  heartbeat(now_ms);
}

inline void Raft::begin_catch_up(Position to) {
  if (to <= std::max(catch_up_to_, durable_position())) return;  // a repeated or late message
  catch_up_to_ = to;
  save_hard_state();
}

// An entry of a later term ends it, too: a later leader has sent all committed entries before its
// own. That leader need not know of this state, because only its own entries commit by counting.
inline void Raft::end_catch_up_if_done() {
  if (has_forgotten() && durable_position() >= catch_up_to_) catch_up_to_ = {};
}

inline std::vector<NodeId> Raft::members_that_forgot() const {
  std::vector<NodeId> members;
  if (has_forgotten()) members.push_back(config_.id);
  if (role_ != Role::kLeader) return members;
  for (const Peer& peer : peers_) {
    if (peer.catch_up_index != Index{}) members.push_back(peer.id);
  }
  return members;
}

// ---- Disk ---------------------------------------------------------------------------------------

inline void Raft::synced(std::uint64_t now_ms, std::uint64_t write_id) {
  require(write_id < next_write_id_, "a write was synced that was never handed out");
  synced_write_id_ = std::max(synced_write_id_, write_id);
  synced_ms_ = ticked_ms_;
  bool log_moved = false;
  while (!pending_writes_.empty() && pending_writes_.front().id <= write_id) {
    log_moved = log_moved || pending_writes_.front().last_index > durable_index_;
    durable_index_ = std::max(durable_index_, pending_writes_.front().last_index);
    expect_busy_disk(pending_writes_.front().size_bytes);
    pending_writes_.pop_front();
  }
  std::erase_if(held_, [&](Held& held) {
    if (held.write_id > write_id) return false;
    // A vote for an older term is useless by now.
    if (held.message.term == current_term_) outbox_.push_back(std::move(held.message));
    return true;
  });
  if (role_ == Role::kCandidate) count_votes(now_ms);
  if (!log_moved) return;
  end_catch_up_if_done();
  if (role_ == Role::kLeader) {
    advance_commit();
  } else if (leader_ != NodeId{} && leader_ != config_.id) {
    acknowledge();
  }
}

// Many small writes leave the store as much work as one large write. Their sum is limited, so that a
// disk that hangs after hours of load is still noticed soon.
inline void Raft::expect_busy_disk(std::size_t size_bytes) {
  const std::uint64_t needed_ms = size_bytes / kSlowDiskBytesPerMs;
  const std::uint64_t sum_ms = std::max(disk_busy_ms_, ticked_ms_) + needed_ms;
  const std::uint64_t latest_ms = ticked_ms_ + std::max(needed_ms, kMaxBacklogMs);
  disk_busy_ms_ = std::max(disk_busy_ms_, std::min(sum_ms, latest_ms));
}

inline void Raft::hand_out_again() { apply_handed_ = last_applied_; }

inline void Raft::applied(std::uint64_t, Index index) {
  require(index <= apply_handed_ && index >= last_applied_,
          "applied() was called with an index that was not handed out");
  last_applied_ = index;
  trim_log();
  if (transfer_ && transfer_->is_patient) advance_transfer(0);
}

// ---- Leases and reads ---------------------------------------------------------------------------

// Until this term's no-op has committed, there is no lease: a follower may still count votes by an
// older membership, if it lacks the entry that changed the voters.
inline bool Raft::has_lease(std::uint64_t now_ms) const {
  if (role_ != Role::kLeader || !config_.lease_reads || lease_forfeited_) return false;
  if (commit_index_ < term_start_index_) return false;
  return is_only_voter() || now_ms < lease_until_ms_;
}

inline std::optional<Index> Raft::lease_read(std::uint64_t now_ms) {
  if (!has_lease(now_ms)) return std::nullopt;
  lease_used_ms_ = ticked_ms_;
  return commit_index_;
}

inline bool Raft::read(std::uint64_t now_ms, std::uint64_t id) {
  if (role_ != Role::kLeader) return false;
  // Until this term's no-op has committed, the commit index may be behind (§8). The read waits for
  // the no-op, which comes after everything that was committed earlier.
  const Index index = std::max(commit_index_, term_start_index_);
  if (has_lease(now_ms)) {
    read_results_.push_back({id, true, index});
    return true;
  }
  last_active_ms_ = ticked_ms_;
  waiting_reads_.push_back({id, 0, index});
  start_read_round(now_ms);
  return true;
}

// One round serves all reads that arrived before it was sent; later reads wait for the next round.
inline void Raft::start_read_round(std::uint64_t now_ms) {
  if (!waiting_reads_.empty() && waiting_reads_.front().round == 0) heartbeat(now_ms);
}

// The lease starts when the newest round that a majority has answered was SENT.
inline void Raft::count_round(std::uint64_t now_ms) {
  const std::uint64_t round =
      reached_by_majority(round_, [](const Peer& peer) { return peer.acked_round; });
  std::uint64_t withhold_ms = config_.vote_withhold_ms;
  for (const Peer& peer : peers_) {
    if (peer.acked_round != 0 && configuration().is_voter(peer.id))
      withhold_ms = std::min(withhold_ms, peer.withhold_ms);
  }
  if (rounds_.empty() || round < rounds_.front().number) return;
  while (rounds_.front().number < round) rounds_.pop_front();
  quorum_round_sent_ms_ = rounds_.front().sent_ms;
  rounds_.pop_front();
  lease_until_ms_ = quorum_round_sent_ms_ + std::min(config_.lease_ms, withhold_ms * 85 / 100);
  election_since_ms_ = timer_ms(now_ms);
  confirm_reads(now_ms, round);
}

inline void Raft::confirm_reads(std::uint64_t now_ms, std::uint64_t round) {
  while (!waiting_reads_.empty()) {
    const WaitingRead& read = waiting_reads_.front();
    if (read.round == 0 || read.round > round) break;
    read_results_.push_back({read.id, true, read.index, read.round});
    waiting_reads_.pop_front();
  }
  start_read_round(now_ms);
}

// ---- Transfer -----------------------------------------------------------------------------------

inline void Raft::transfer_leadership(std::uint64_t, NodeId to, bool is_patient) {
  if (role_ != Role::kLeader || transfer_) return;
  const Peer* target = to == NodeId{} ? most_advanced_voter() : find_peer(to);
  if (target == nullptr || !configuration().is_voter(target->id)) return;
  transfer_ = Transfer{target->id, 0, false, is_patient};
  advance_transfer(0);
}

// TimeoutNow is sent when the target has the complete log. From then on another node may lead
// before our lease expires, so this leader has no lease for the rest of the term, even if the
// transfer fails.
inline void Raft::advance_transfer(std::uint64_t elapsed_ms) {
  if (!transfer_) return;
  transfer_->elapsed_ms += elapsed_ms;
  if (transfer_->elapsed_ms >= config_.election_timeout_max_ms) {
    transfer_failed_ = true;
    return transfer_.reset();
  }
  const Peer* peer = find_peer(transfer_->to);
  if (transfer_->timeout_now_sent || peer->match_index < log_.last_index()) return;
  const bool has_time = transfer_->elapsed_ms < config_.election_timeout_max_ms / 2;
  if (transfer_->is_patient && has_time && last_applied_ < log_.last_index()) return;
  transfer_->timeout_now_sent = true;
  lease_forfeited_ = true;
  lease_until_ms_ = 0;
  send(peer->id, current_term_, TimeoutNow{});
}

}  // namespace seshat::raft

#endif  // SESHAT_RAFT_HPP
