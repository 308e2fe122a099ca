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
//          fetches     read these entries from disk, then call fetched()
//
// Guarantees: one leader per term (§5.2); a committed entry never changes (§5.4). Every message in
//             Ready can be sent at once: Raft holds back a vote or an acknowledgement until
//             synced() reports that the state it promises is on disk.
// Time:       each call takes now_ms, from a clock that never goes back and keeps running while the
//             machine sleeps. Timeouts skip long gaps between ticks, such as a pause of the
//             process. Leases, and a follower's promise not to vote, use now_ms itself.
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
//       for (auto& fetch : ready.fetches) disk.read(fetch);    // later: node.fetched(...)
//       for (auto& entry : ready.committed) machine.apply(entry);
//       if (!ready.committed.empty()) node.applied(now_ms, ready.committed.back().index);
//     }
//   }
//
// Membership (§6): change_members() adds and removes members through joint consensus. A leader that
// is no longer a voter steps down.
//
// Log compaction (§7): once a snapshot of the state machine is on disk, the owner may delete the log
// up to that snapshot's last entry, and then calls compacted(). A peer that needs deleted entries is
// listed in Ready::snapshots. The owner transfers the snapshot itself:
//
//   the leader's owner                            the follower's owner
//   sending_snapshot()
//   send an InstallSnapshot and the data ───────> step() the InstallSnapshot
//                                                 if begin_install(): store it, call installed()
//   snapshot_ended(), also after a failure
//
// Lost entries (not in the paper): a member that starts from an old copy of its disk lacks entries
// that it acknowledged. If its leader notices this, the member neither votes nor counts towards
// commits until it has caught up. See "Members that have forgotten entries" below.
// If nobody notices it in time, two members can commit different entries; see halt().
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

// ---- The paper's numbers, as types that cannot be mixed up --------------------------------------

// A 64-bit number. Numbers with different tags are different types.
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

using Term = Number<struct TermTag>;    // an election term; 0: before the first election
using Index = Number<struct IndexTag>;  // a position in the log; 0: before the first entry
using NodeId = Number<struct NodeTag>;  // the id of a node; 0: no node
// The id of a Raft group, for programs that run several. Class Raft does not use it.
using GroupId = Number<struct GroupTag>;

// ---- What is stored and sent --------------------------------------------------------------------

// The bytes of a log entry. Raft never reads them. The disk, the peers and the state machine share
// one copy.
using Payload = std::shared_ptr<const std::string>;

enum class EntryType : std::uint8_t { kNormal = 0, kConfigChange = 1, kNoOp = 2 };

// The members of a group (§6; thesis 4). Voters elect the leader and commit entries; learners only
// receive the log. While `outgoing` is not empty, the configuration is joint (C_old,new in the
// paper). Every decision then needs a majority of `voters` (C_new) and a majority of `outgoing`
// (C_old).
struct Configuration {
  std::vector<NodeId> voters;
  std::vector<NodeId> outgoing;  // the old voters during a membership change; otherwise empty
  std::vector<NodeId> learners;

  // Returns whether a change of voters is in progress (C_old,new, §6).
  [[nodiscard]] bool is_joint() const { return !outgoing.empty(); }
  // Returns whether `id` is one of the new or the outgoing voters.
  [[nodiscard]] bool is_voter(NodeId id) const {
    return std::find(voters.begin(), voters.end(), id) != voters.end() ||
           std::find(outgoing.begin(), outgoing.end(), id) != outgoing.end();
  }
  // Returns whether `id` is a voter or a learner.
  [[nodiscard]] bool has(NodeId id) const {
    return is_voter(id) || std::find(learners.begin(), learners.end(), id) != learners.end();
  }

  // Returns whether the voters for which `counts(id)` is true can decide: a majority of `voters`
  // and, during a change, of `outgoing`.
  template <class Predicate>
  [[nodiscard]] bool is_quorum(Predicate counts) const {
    const auto is_majority_of = [&](const std::vector<NodeId>& nodes) {
      return 2 * std::count_if(nodes.begin(), nodes.end(), counts) > std::ssize(nodes);
    };
    return is_majority_of(voters) && (!is_joint() || is_majority_of(outgoing));
  }

  friend bool operator==(const Configuration&, const Configuration&) = default;
};

// Returns how many of `voter_count` nodes form a majority.
[[nodiscard]] constexpr std::size_t majority_of(std::size_t voter_count) {
  return voter_count / 2 + 1;
}

struct Entry {
  Term term;
  Index index;
  EntryType type = EntryType::kNormal;
  Payload data;  // the proposed bytes; null for a no-op or a membership change
  // The new members, if `type` is kConfigChange.
  std::shared_ptr<const Configuration> configuration = nullptr;

  // Returns the entry's approximate size in memory and on the wire. The limits in Config refer to
  // this size.
  [[nodiscard]] std::size_t size_bytes() const { return 64 + (data ? data->size() : 0); }
};

// The position of a snapshot of the state machine (Figure 13). The owner keeps the data itself.
struct Snapshot {
  Index last_included_index;
  Term last_included_term;
  Configuration configuration;  // the members at last_included_index
  // The index of the entry that set `configuration`. If 0, no entry did, and the members are
  // Config::voters.
  Index configuration_index;

  friend bool operator==(const Snapshot&, const Snapshot&) = default;
};

// The term and index of a log's last entry. A greater position is more up to date (§5.4.1).
struct Position {
  Term term;
  Index index;

  friend constexpr auto operator<=>(const Position&, const Position&) = default;
};

// The persistent state of Figure 2, without the log. A message that depends on this state may be
// sent only after the state is on disk. `commit` need not be durable; storing it only makes a
// restart faster.
struct HardState {
  Term term;
  NodeId vote;   // the candidate that this node voted for in `term`; 0: none
  Index commit;  // the commit index
  // After losing acknowledged entries, this node must not vote until its log reaches this position.
  // It is zero if no entries are missing. See Raft::has_forgotten().
  Position catch_up_to = {};

  friend bool operator==(const HardState&, const HardState&) = default;
};

// RequestVote (Figure 2), and the pre-vote of thesis 9.6: "would you vote for me in that term?"
struct RequestVote {
  Index last_log_index;
  Term last_log_term;
  bool pre_vote = false;
  // Whether this election is for a leadership transfer. Nodes then vote even if they have just
  // heard from a leader (thesis 4.2.3).
  bool transfer = false;
};

struct RequestVoteReply {
  bool granted = false;
  bool pre_vote = false;  // whether this answers a pre-vote
};

// AppendEntries (Figure 2). One without entries is a heartbeat.
struct AppendEntries {
  Index prev_log_index;
  Term prev_log_term;
  Index commit_index;
  std::uint64_t round = 0;  // number of the leader's heartbeat round, for leases and ReadIndex
  // Followers may delete their log up to this index, because no active member needs those entries.
  Index compactable_index;
  std::vector<Entry> entries;
  // Requests FollowerTimes in the reply; Raft itself ignores this flag.
  bool asks_for_times = false;
  // If not 0, the receiver has lost entries, and must not vote until its log reaches this index.
  Index catch_up_index = {};
};

// The time that a follower took to process an AppendEntries, by its own clock. Used for tracing.
struct FollowerTimes {
  std::uint32_t held_us = 0;  // time from receiving the entries until the reply; 0: unknown
  std::uint32_t sync_us = 0;  // time spent writing the entries to disk
};

struct AppendEntriesReply {
  bool success = false;
  Index match_index;              // on success: last index ON DISK that matches the leader
  std::uint64_t round = 0;        // the latest heartbeat round received in this term
  std::uint32_t withhold_ms = 0;  // how long the follower refuses to vote after receiving `round`
  Index rejected_index;           // on refusal: the prev_log_index that did not match
  // On refusal: the first index of conflict_term; if the follower's log is too short, its last
  // index + 1.
  Index conflict_index;
  Term conflict_term;        // on refusal: the term at rejected_index; 0: the log is too short
  FollowerTimes times = {};  // the follower's timings, if the request had `asks_for_times`
  bool is_empty = false;     // on refusal: the follower needs a snapshot instead of entries
};

// Leadership transfer (thesis 3.10): the receiver starts an election at once.
struct TimeoutNow {};

// InstallSnapshot (Figure 13), without the data. Raft never sends it. The owner makes this message
// while is_leader() is true, with current_term() as its term, and adds the data.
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
  NodeId id;  // this node's id
  // The initial members of the group. A membership in the log or in a snapshot overrides this
  // list. Leave it empty on a node that joins later.
  std::vector<NodeId> voters;
  std::uint64_t seed = 1;   // random seed for election timeouts; must differ between nodes
  bool lease_reads = true;  // false: each read asks a majority (ReadIndex, thesis 6.4)

  std::uint64_t tick_interval_ms = 25;
  std::uint64_t heartbeat_interval_ms = 100;
  // Whether to send heartbeats less often after a second without writes, so that an idle machine
  // can sleep. If true, all groups of a node also align their heartbeats; see
  // heartbeat_due_at_ms().
  bool slow_idle_heartbeats = false;
  // If two nodes start a pre-vote at the same time, whether one lets the other go first. If false,
  // only random timeouts avoid split votes, as in the paper (§5.2).
  bool break_pre_vote_ties = true;
  // What happens if a message proves that the group has two histories, as after a disk has lost
  // synced data. If true, this member calls Raft::halt(). If false, the process aborts.
  bool halts_on_conflict = false;
  std::uint64_t election_timeout_min_ms = 500;
  std::uint64_t election_timeout_max_ms = 1000;  // raised to the minimum + two ticks if lower
  // How long a node refuses to vote after it has heard from a leader (thesis 4.2.3).
  std::uint64_t vote_withhold_ms = 300;
  // The duration of the leader's read lease. At most 85% of vote_withhold_ms is used, to allow for
  // clock drift.
  std::uint64_t lease_ms = 250;

  std::size_t max_append_size_bytes = 512 * 1024;  // size limit for one AppendEntries
  std::size_t max_inflight_size_bytes = 4 << 20;   // limit for unacknowledged entries per peer
  std::size_t max_apply_size_bytes = 4 << 20;      // limit for one batch of committed entries
  // Limit for applied entries that stay in memory for slow followers.
  std::size_t applied_tail_size_bytes = 16 << 20;
  std::size_t max_log_memory_size_bytes = 512u << 20;  // above this size, proposals are refused
  // How long the leader keeps log entries for a member that has stopped answering. A node that
  // restarts within this time does not need a snapshot.
  std::uint64_t keep_log_for_ms = 10'000;
};

// What a node has on disk when it starts. Everything here must be synced, not just written. Entries
// up to base_index are on disk but not in memory.
struct Restored {
  HardState hard_state;
  Index first_index{1};        // first index of the log on disk; earlier entries were deleted
  Index base_index;            // the index before the first of `entries`
  Term base_term;              // the term of the entry at base_index
  std::vector<Entry> entries;  // the log from base_index + 1 on
  Index applied_index;         // the last applied entry; between base_index and the log's end
  // The membership that the state machine has applied last. If configuration_index is 0, no
  // membership was applied, and the members are Config::voters.
  Configuration configuration;
  Index configuration_index;
  bool is_empty = false;  // the replica's data was deleted; see Raft::is_empty()
};

// ---- Outputs ------------------------------------------------------------------------------------

// A change to the persistent state. Write it atomically, and call synced(id) when it is on disk.
// `entries` replaces all stored entries from entries.front().index on. Writes must reach the disk
// in their order.
struct Write {
  std::uint64_t id = 0;  // the number to pass to synced()
  std::optional<HardState> hard_state;
  std::vector<Entry> entries;

  // Returns the approximate total size of `entries`.
  [[nodiscard]] std::size_t size_bytes() const {
    std::size_t total_bytes = 0;
    for (const Entry& entry : entries) total_bytes += entry.size_bytes();
    return total_bytes;
  }
};

// The answer to Raft::read().
struct ReadResult {
  std::uint64_t id = 0;     // the id that was passed to Raft::read()
  bool ok = false;          // false if leadership was lost before the read was confirmed
  Index index;              // answer the read when the state machine has applied this index
  std::uint64_t round = 0;  // the heartbeat round that confirmed the read; 0 for a lease read
};

// A request to read log entries from disk: a follower needs them, but they are no longer in memory.
// Pass the entries to fetched().
struct Fetch {
  NodeId peer;  // the follower that needs the entries
  Index from;   // the first index to read
  std::size_t max_size_bytes = 0;
  Index to;  // the last index to read; the whole range is applied and can't change
};

// The work that Raft asks its owner to do. The top of this file says how to do that work.
struct Ready {
  std::vector<Message> messages;  // send these to the other nodes
  std::optional<Write> write;     // put this on disk, then call synced()
  std::vector<Entry> committed;   // apply these in order, then call applied()
  std::vector<ReadResult> reads;  // the answers to Raft::read()
  // Requests to read log entries from disk, for followers that need entries which are no longer in
  // memory. Answer each request with fetched().
  std::vector<Fetch> fetches;
  // The peers that need log entries which were compacted away. Send each peer a snapshot, then call
  // sending_snapshot(). The snapshot need not be new, as long as the log still has all entries
  // after its end.
  std::vector<NodeId> snapshots;
};

enum class Role : std::uint8_t { kFollower, kPreCandidate, kCandidate, kLeader };

// Returns the name of `role`, for log lines and INFO.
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
  kAccepted,      // appended to this leader's log; the entry may still fail to commit
  kNotLeader,     // not appended: this node is not the leader
  kTransferring,  // not appended: leadership is being transferred
  kChanging,   // not appended: another membership change, or this term's no-op, must commit first
  kUnchanged,  // not appended: the proposed members equal the current ones
  kLogFull,    // not appended: the log in memory exceeds max_log_memory_size_bytes
};

// The result of a proposal. If it was accepted, `term` and `index` identify its log entry.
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
  bool reachable = false;  // the peer answered within an election timeout
};

// Checks the state that was read from disk. Returns nullopt if the state is consistent. Otherwise
// describes the problem, such as a gap in the log, a decreasing term, or an applied index outside
// the log.
[[nodiscard]] inline std::optional<std::string> check_restored(const Restored& restored) {
  Term term = restored.base_term;
  Index index = restored.base_index;
  for (const Entry& entry : restored.entries) {
    const std::string index_text = std::to_string(entry.index.value);
    if (entry.index != ++index) return "the log has a hole before entry " + index_text;
    if (entry.term < term) return "the term falls at log entry " + index_text;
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

// Asserts an invariant, in release builds too: prints `what` and aborts unless `condition` is true.
inline void require(bool condition, const char* what) {
  if (!condition) broken_invariant(what);
}

// ---- The in-memory part of the log --------------------------------------------------------------

// The newest entries of the log, which Raft keeps in memory.
//
//   on disk only        │ base_index │ entries in memory ...          │
//   1, 2, 3, ...        │ (its term  │ base_index + 1 ... last_index()│
//                       │ is known)  │                                │
class Log {
 public:
  // Creates a log whose `entries` follow `base_index`. Aborts if their indexes have a gap.
  Log(Index base_index, Term base_term, std::vector<Entry> entries);

  // Returns the index before the first entry in memory.
  [[nodiscard]] Index base_index() const { return base_index_; }
  // Returns the index of the last entry, or base_index() if no entry is in memory.
  [[nodiscard]] Index last_index() const { return base_index_ + entries_.size(); }
  // Returns the term at last_index().
  [[nodiscard]] Term last_term() const { return term_at(last_index()); }
  // Returns the approximate size of the entries in memory.
  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }

  // Returns whether the term of entry `index` is in memory.
  [[nodiscard]] bool knows(Index index) const {
    return index >= base_index_ && index <= last_index();
  }
  // Returns the term of entry `index`. Aborts unless knows(index).
  [[nodiscard]] Term term_at(Index index) const {
    require(knows(index), "the term of a log entry was read that is not in memory");
    return index == base_index_ ? base_term_ : at(index).term;
  }
  // Returns an entry. Requires base_index() < index <= last_index(), but does not check this
  // condition.
  [[nodiscard]] const Entry& at(Index index) const;

  // Appends `entry`. Aborts unless its index is last_index() + 1.
  void append(Entry entry);
  // Removes the entries from `from_index` on (§5.3). Aborts unless `from_index` > base_index().
  void truncate(Index from_index);
  // Removes the oldest entries, up to `applied_index`, until at most `keep_size_bytes` remain.
  void trim(Index applied_index, std::size_t keep_size_bytes);
  // Removes all entries. The next entry will have the index base_index + 1.
  void reset(Index base_index, Term base_term) {
    base_index_ = base_index;
    base_term_ = base_term;
    entries_.clear();
    size_bytes_ = 0;
  }
  // Returns the entries `from_index` to `to_index` (inclusive), which must be in memory. Stops
  // before `max_size_bytes` is exceeded, but returns at least one entry.
  [[nodiscard]] std::vector<Entry> slice(Index from_index, Index to_index,
                                         std::size_t max_size_bytes) const;

 private:
  Index base_index_;
  Term base_term_;
  std::deque<Entry> entries_;
  std::size_t size_bytes_ = 0;
};

// ---- Raft ---------------------------------------------------------------------------------------

// One member of a Raft group. The "owner" is the code that calls this class and does the I/O.
// `now_ms` is always the time of a monotonic clock, in milliseconds.
class Raft {
 public:
  // ---- The calls that every user needs ----------------------------------------------------------

  // Creates a follower from `restored`, the state on disk (Figure 2); pass {} for a new node. May
  // abort on a state that check_restored() rejects. For the first vote_withhold_ms, the node
  // refuses to vote: it may have promised that before the restart, and a lease may rely on it.
  Raft(Config config, Restored restored, std::uint64_t now_ms);

  // Advances the timers, which start elections and send heartbeats (§5.2). Call it every
  // tick_interval_ms, or at least every max_tick_ms(). If a call is late, at most one
  // tick_interval_ms of the delay counts towards the timeouts.
  void tick(std::uint64_t now_ms);

  // Processes a message from another node (Figure 2). Messages may be lost, duplicated or
  // reordered. Ignores a message that is addressed to another node.
  void step(std::uint64_t now_ms, const Message& message);

  // Appends `data` to the leader's log (§5.3), and returns the entry's term and index. The proposal
  // has succeeded when an entry with that term and index appears in Ready::committed. Fails with
  // kNotLeader, kTransferring or kLogFull, and then appends nothing.
  [[nodiscard]] Proposed propose(std::uint64_t now_ms, Payload data);

  // Requests a linearizable read (§8; thesis 6.4). The answer appears in Ready::reads under `id`,
  // which the caller chooses. Returns false if this node is not the leader.
  [[nodiscard]] bool read(std::uint64_t now_ms, std::uint64_t id);

  // Returns whether take_ready() has work for the owner. Call this function after every input.
  [[nodiscard]] bool has_ready() const;

  // Returns the messages to send, the state to write and the entries to apply. Nothing is returned
  // twice. The next batch of committed entries comes only after applied() has confirmed the
  // previous one.
  [[nodiscard]] Ready take_ready(std::uint64_t now_ms);

  // Reports that all writes up to and including `write_id` are on disk. This releases the messages
  // that depend on them (Figure 2). Aborts if take_ready() has not returned that write yet.
  void synced(std::uint64_t now_ms, std::uint64_t write_id);

  // Reports that the state machine has applied all entries up to `index` (Figure 2: lastApplied).
  // Aborts if `index` decreases, or has not been in Ready::committed yet.
  void applied(std::uint64_t now_ms, Index index);

  // Answers a Fetch. `entries` must start at Fetch::from, and may end early. `prev_log_term` is the
  // term of the preceding entry, which may be the last one that was compacted. Pass no entries if
  // they or that term could not be read; Raft then asks again, or asks for a snapshot.
  void fetched(std::uint64_t now_ms, NodeId peer, Term prev_log_term, std::vector<Entry> entries);

  // Returns whether this node considers itself the leader. A newer leader may exist, so use read()
  // before serving a read (§8).
  [[nodiscard]] bool is_leader() const { return role_ == Role::kLeader; }

  // Returns the leader to which clients should be redirected (§8), or 0 if it is unknown.
  [[nodiscard]] NodeId leader() const { return leader_; }

  // ---- Advanced: membership (§6) ----------------------------------------------------------------

  // Proposes a new membership (§6). If the voters stay the same, one log entry suffices. Otherwise
  // the group passes through a joint configuration. The change is complete when configuration() is
  // not joint and configuration_index() has committed. If the log has no configuration yet, you can
  // pass the initial members to record them. Fails as propose() does. Also fails with kChanging
  // during another change, and with kUnchanged if the members are the same or `voters` is empty.
  [[nodiscard]] Proposed change_members(std::uint64_t now_ms, std::vector<NodeId> voters,
                                        std::vector<NodeId> learners);
  // Returns the newest membership in the log. A membership is in effect even before it commits
  // (§6).
  [[nodiscard]] const Configuration& configuration() const {
    return configurations_.back().configuration;
  }
  // Returns the index of the entry that set configuration(), or 0 for the initial members.
  [[nodiscard]] Index configuration_index() const { return configurations_.back().index; }
  // Returns the newest membership that this node knows to be committed.
  [[nodiscard]] const Configuration& committed_configuration() const {
    std::size_t newest = configurations_.size() - 1;
    while (newest > 0 && configurations_[newest].index > commit_index_) --newest;
    return configurations_[newest].configuration;
  }
  // Sets Config::voters after construction, if the initial members were not known before. All
  // initial members must use the same list. Aborts if the log is not empty.
  void bootstrap(std::vector<NodeId> voters) {
    require(log_.last_index() == Index{}, "a group with entries was bootstrapped");
    sort_and_deduplicate(voters);
    config_.voters = configurations_.back().configuration.voters = std::move(voters);
    update_peers();
  }
  // Bootstraps a group with this node as its only voter. Does nothing once members are known. Only
  // one node of the group may ever call this function. That node must repeat the call after each
  // restart.
  void found_alone() {
    if (configuration_index() != Index{} || !configuration().voters.empty()) return;
    configurations_.back().configuration.voters = {config_.id};
  }

  // ---- Advanced: log compaction and snapshots (§7) ----------------------------------------------

  // Returns the index up to which the log on disk may be deleted (§7). An entry is kept until it is
  // applied and no active member needs it. A member is active if it has answered within
  // keep_log_for_ms. Deleting more of the applied log is safe, but causes more snapshots.
  [[nodiscard]] Index compactable_index() const;
  // Reports that old entries were deleted, so that the log on disk begins at `first_index` (§7).
  void compacted(Index first_index) { first_index_ = std::max(first_index_, first_index); }
  // Reports that this leader is sending `peer` a snapshot up to `last_included_index` (§7). Raft
  // then keeps the log entries after that index. Does nothing if the peer needs no snapshot.
  void sending_snapshot(NodeId peer, Index last_included_index);
  // Reports to the leader that a snapshot transfer to `peer` has ended (§7). `installed_index` is
  // the snapshot's last index. Pass 0 if the transfer failed or was refused. A peer that still
  // needs a snapshot appears in Ready::snapshots again.
  void snapshot_ended(std::uint64_t now_ms, NodeId peer, Index installed_index);
  // Returns whether this node should install `snapshot`. That is the case if the node's log lacks
  // the snapshot's last entry (Figure 13, step 6), or if the node's data was deleted. Returns false
  // on a leader and while installing.
  [[nodiscard]] bool needs(const Snapshot& snapshot) const;
  // Begins to install a completely received snapshot (Figure 13). First pass its InstallSnapshot to
  // step(), and call take_ready(): this function aborts if entries still wait for Ready::write.
  // Returns false if the snapshot is no longer needed. Otherwise the owner must finish its earlier
  // Writes, replace the log and the state machine on disk, and call installed(). Nothing is
  // appended or applied until then.
  [[nodiscard]] bool begin_install(std::uint64_t now_ms, const Snapshot& snapshot);
  // Reports that the snapshot of begin_install() or begin_drop() is on disk (Figure 13). Aborts if
  // neither was called, or if entries are still being applied.
  void installed(std::uint64_t now_ms);
  // Returns whether Raft is waiting for installed().
  [[nodiscard]] bool is_installing() const { return snapshot_being_installed_.has_value(); }

  // ---- Advanced: leases (thesis 6.4.1) ----------------------------------------------------------

  // Starts a linearizable read without going through Ready (thesis 6.4.1). Returns the index that
  // must be applied before reading. Returns nullopt if there is no lease; call read() then.
  [[nodiscard]] std::optional<Index> lease_read(std::uint64_t now_ms);
  // Returns whether this node leads and may serve reads without asking a majority (thesis 6.4.1).
  [[nodiscard]] bool has_lease(std::uint64_t now_ms) const;
  // Returns the time at which the lease ends, on the clock of `now_ms`. Returns 0 if there is no
  // lease.
  [[nodiscard]] std::uint64_t lease_until_ms() const { return lease_until_ms_; }
  // Returns whether this node refuses to vote for now (thesis 4.2.3). A leader's lease may rely on
  // that refusal. Elections for a leadership transfer are exempt.
  [[nodiscard]] bool withholds_votes(std::uint64_t now_ms) const;

  // ---- Advanced: leadership transfer and failure detection --------------------------------------

  // Starts a leadership transfer (thesis 3.10). `to` is the target, and defaults to the most
  // advanced voter. Gives up after election_timeout_max_ms. If `waits_for_apply` is set, the leader
  // first waits until its entries are applied, so that their clients get replies. This wait takes
  // at most half of the timeout. Does nothing if this node does not lead, if a transfer is in
  // progress, or if `to` is not another voter.
  void transfer_leadership(std::uint64_t now_ms, NodeId to = {}, bool waits_for_apply = false);
  // Returns whether a leadership transfer is in progress. Proposals are refused during a transfer.
  [[nodiscard]] bool transferring() const { return leadership_transfer_.has_value(); }
  // Reports that the connection to `peer` broke. A leader will resend the unacknowledged entries. A
  // follower that lost its leader does not wait for the election timeout. The follower starts a
  // pre-vote soon after vote_withhold_ms has passed.
  void unreachable(std::uint64_t now_ms, NodeId peer);
  // Returns whether this node stepped down because no majority answered (thesis 6.2). Returns false
  // again once a leader is known.
  [[nodiscard]] bool lost_quorum() const { return has_lost_quorum_; }
  // Gives up the leadership without a successor. Use it if this leader's entries do not reach its
  // followers, so that a transfer can't succeed. This node does not campaign for three election
  // timeouts, because its longer log would win again.
  void step_down(std::uint64_t now_ms) {
    if (role_ != Role::kLeader) return;
    become_follower(now_ms, current_term_, {});
    no_campaign_until_ms_ = now_ms + 3 * config_.election_timeout_max_ms;
  }
  // Returns whether a write has waited for the disk for more than election_timeout_max_ms. Large
  // writes get more time. With a stalled disk, a follower does not campaign. A leader transfers its
  // leadership, unless its followers are about as slow.
  [[nodiscard]] bool disk_stalled() const;
  // Returns whether this leader's syncs have been much slower than a majority's for some seconds.
  // Entries are applied only after the leader's own sync, so another leader would be faster.
  [[nodiscard]] bool disk_is_slow() const {
    return is_leader() && slow_sync_count_ >= kMinSlowSyncCount &&
           last_sync_at_ms_ - first_slow_sync_at_ms_ >= kMinSlowDiskDurationMs;
  }
  // Reports a write of `size_bytes` by another group on the same disk. disk_stalled() then allows
  // this group's writes more time.
  void expect_busy_disk(std::size_t size_bytes);
  // Makes an idle leader append a no-op, to compare its disk with those of its followers.
  void probe_disk() {
    if (is_leader() && !is_only_voter() && durable_index_ == log_.last_index())
      append_as_leader(EntryType::kNoOp, nullptr);
  }

  // ---- Advanced: lost and deleted data (not in the paper) ---------------------------------------

  // Allows or forbids this node to vote and campaign. Forbid it on a node without data until a
  // leader has admitted the node: it may have lost its record of a vote, and could vote twice.
  void set_may_vote(bool may_vote) { may_vote_ = may_vote; }
  // Returns whether this node may vote: set_may_vote() allows it, and no data is known to be
  // missing.
  [[nodiscard]] bool may_vote() const {
    return may_vote_ && !has_forgotten() && !is_empty_ && !has_halted();
  }
  // Reports that another member has committed the entry at `position`. This node does not campaign
  // until its log is as up to date. It could win only with the votes of members that lost entries.
  void committed_elsewhere(Position position) { known_commit_ = std::max(known_commit_, position); }
  // Takes this member out of the group, because `peer` has committed other entries. Until it is
  // constructed again, it ignores all messages and snapshots, so that both histories are kept.
  void halt(std::uint64_t now_ms, NodeId peer) {
    become_follower(now_ms, current_term_, {});
    conflicting_peer_ = peer;
  }
  [[nodiscard]] bool has_halted() const { return conflicting_peer_ != NodeId{}; }
  // Returns the peer that was passed to halt(), or 0.
  [[nodiscard]] NodeId conflicting_peer() const { return conflicting_peer_; }
  // recover_alone() raises the term by this much, to get ahead of all lost members.
  static constexpr std::uint64_t kRecoveryTermIncrement = 1'000'000;
  // Returns whether this node has lost entries that it had acknowledged, and has not caught up yet.
  // The leader detects the loss. This state survives a restart.
  [[nodiscard]] bool has_forgotten() const { return catch_up_position_ != Position{}; }
  // Returns the members that have lost acknowledged entries and have not caught up yet. A follower
  // knows this only about itself.
  [[nodiscard]] std::vector<NodeId> members_that_forgot() const;
  // Begins to delete this node's data. Call it after the node's removal from the group has
  // committed. The owner must replace the log and the state machine by an empty state at the
  // returned position. Term and vote must be kept. The owner then calls installed(). Returns
  // nullopt if the node leads, has no data, or has unfinished work; call take_ready() first.
  [[nodiscard]] std::optional<Snapshot> begin_drop(std::uint64_t now_ms);
  // Returns whether this replica's data was deleted with begin_drop(). An empty replica accepts no
  // entries and does not vote until it gets a snapshot.
  [[nodiscard]] bool is_empty() const { return is_empty_; }
  // Refuses the entry at `index`, which the state machine can't apply. Call it before step() gets
  // that entry from the leader of `term`. Once the entry is committed, this node asks for a
  // snapshot instead. Until then it ignores that leader, so that a majority of such nodes elects
  // another one. The node keeps its log and its vote.
  void refuse_entry(Term term, Index index) {
    if (term > refused_entry_.term) refused_entry_ = {term, index};
  }
  // Makes this node the only voter of a group whose majority is lost for good. Entries that this
  // node lacks are lost, even committed ones. The caller must ensure that the old replicas never
  // contact the group again.
  void recover_alone(std::uint64_t now_ms) {
    become_follower(now_ms, Term{current_term_.value + kRecoveryTermIncrement}, {});
    append_configuration({{config_.id}, {}, {}});
  }

  // ---- Advanced: batching, latency and memory ---------------------------------------------------

  // Holds back a leader's new entries while `should_hold` is true, so that more of them share a
  // message and a disk write (thesis 10.2.2). Has no effect during a leadership transfer.
  void hold_proposals(bool should_hold) { should_hold_proposals_ = should_hold; }
  // Makes this leader send `peer` only heartbeats while `is_paused` is true, for example because
  // the peer's disk is full. The pause ends with the term.
  void pause_replication(NodeId peer, bool is_paused) {
    if (Peer* found = find_peer(peer)) found->is_paused = is_paused;
  }
  // Sends `peer` the commit index now instead of with the next heartbeat. Use it when a client of
  // `peer` is waiting. Does nothing if this node does not lead, or has already sent that index.
  void send_commit_index(NodeId peer);
  // Reports that the leader of `position.term` has committed that entry, as its reply to a client
  // shows. A follower can then apply the entry before the next AppendEntries arrives.
  void committed_by_leader(Position position) {
    if (role_ == Role::kFollower && position.term == current_term_ && !snapshot_being_installed_)
      commit_index_ = std::max(commit_index_, std::min(position.index, leader_match_index_));
  }
  // Makes Ready::committed repeat the entries after last_applied(). Call it if the owner has taken
  // committed entries, but discarded them without applying them.
  void hand_out_again();
  // Returns how long the owner may wait between the last tick() and the next. This is
  // tick_interval_ms, unless slow_idle_heartbeats is set and the group is idle.
  [[nodiscard]] std::uint64_t max_tick_ms() const;
  // Sets max_log_memory_size_bytes and applied_tail_size_bytes of Config, and frees applied entries
  // above the new limits. An owner of several groups can use this function to divide memory among
  // the groups.
  void limit_log(std::size_t max_size_bytes, std::size_t applied_tail_size_bytes) {
    config_.max_log_memory_size_bytes = max_size_bytes;
    config_.applied_tail_size_bytes = applied_tail_size_bytes;
    trim_in_memory_log();
  }
  // Returns whether this node leads and its log in memory is too large to accept proposals.
  [[nodiscard]] bool log_is_full() const { return is_leader() && is_log_memory_full(); }

  // ---- Advanced: inspecting the state -----------------------------------------------------------

  // Returns this node's id.
  [[nodiscard]] NodeId id() const { return config_.id; }
  // Returns the settings in effect. For the members, see configuration().
  [[nodiscard]] const Config& config() const { return config_; }
  // Returns this node's role (§5.1; thesis 9.6 for the pre-candidate).
  [[nodiscard]] Role role() const { return role_; }
  // Returns the latest term that this node has seen (Figure 2: currentTerm).
  [[nodiscard]] Term current_term() const { return current_term_; }
  // Returns the node that has our vote in this term, or 0 (Figure 2: votedFor).
  [[nodiscard]] NodeId voted_for() const { return voted_for_; }
  // Returns whether the current term, vote and HardState::catch_up_to are on disk.
  [[nodiscard]] bool is_hard_state_durable() const {
    return synced_write_id_ >= hard_state_write_id_;
  }
  // Returns the part of the log that is in memory.
  [[nodiscard]] const Log& log() const { return log_; }
  // Returns the first index of the log on disk. Earlier entries were compacted (§7).
  [[nodiscard]] Index first_index() const { return first_index_; }
  // Returns the index of the last entry that take_ready() has returned for writing.
  [[nodiscard]] Index handed_out_index() const { return next_write_index_ - 1; }
  // Returns the index up to which this node's log is on disk.
  [[nodiscard]] Index durable_index() const { return durable_index_; }
  // Returns the highest index known to be committed (Figure 2: commitIndex).
  [[nodiscard]] Index commit_index() const { return commit_index_; }
  // Returns the highest index that the state machine has applied (Figure 2: lastApplied).
  [[nodiscard]] Index last_applied() const { return last_applied_; }
  // Returns the highest commit index received from a leader. The index may be beyond the end of our
  // log.
  [[nodiscard]] Index leader_commit_index() const { return leader_commit_index_; }
  // Returns whether commit_index() is up to date. It is up to date if it points to an entry of this
  // term (§8), and is not below leader_commit_index(). Returns false if there is no leader, and
  // while a snapshot is being installed.
  [[nodiscard]] bool is_current() const;
  // Returns the other members and their replication progress. The progress is up to date only on a
  // leader.
  [[nodiscard]] std::vector<PeerStatus> peers() const;
  // Returns the number of the latest heartbeat round that this leader has sent in its term.
  [[nodiscard]] std::uint64_t round_sent() const { return last_sent_round_; }
  // Returns the number of the latest heartbeat round received in this term, or 0.
  [[nodiscard]] std::uint64_t round_received() const { return last_received_round_; }
  // Returns the current, randomized election timeout (§5.2). When it expires, a follower starts a
  // pre-vote, and a leader steps down (thesis 6.2).
  [[nodiscard]] std::uint64_t election_timeout_ms() const { return election_timeout_ms_; }
  // Returns how much of the election timeout has passed. A follower restarts the timer when it
  // hears from its leader, and a leader restarts the timer when a majority has answered.
  [[nodiscard]] std::uint64_t election_elapsed_ms(std::uint64_t now_ms) const {
    return timeout_clock_ms(now_ms) - election_timer_started_at_ms_;
  }
  // Returns the time at which this node became leaderless, on the caller's clock (`now_ms`).
  // The result is valid only while leader() is 0.
  [[nodiscard]] std::uint64_t leaderless_since_ms() const { return leaderless_since_ms_; }

 private:
  // The maximum number of outgoing messages that wait for a disk write. Above this limit, the
  // oldest message is dropped.
  static constexpr std::size_t kMaxMessagesAwaitingSync = 256;
  // The time without activity after which the group counts as idle.
  static constexpr std::uint64_t kIdleAfterMs = 1000;
  // disk_stalled() assumes that the owner combines queued Writes into disk writes of about this
  // size. A single Write may be larger.
  static constexpr std::size_t kMaxCombinedWriteBytes = 8 << 20;
  // The assumed speed of a slow disk. This speed determines how long a large write may take without
  // counting as a stall.
  static constexpr std::size_t kSlowDiskBytesPerMs = 4'000;
  // A backlog of small writes delays disk_stalled() by at most this much; see expect_busy_disk().
  static constexpr std::uint64_t kMaxDiskBacklogMs = 3000;
  // A leader's sync is slow if it takes this many times as long as its followers' answers. Equal
  // disks can differ by a factor of two, because a write may have to wait for the sync before it.
  static constexpr std::uint64_t kSlowSyncFactor = 3;
  // The same for a single stalled write, which may also have waited for the owner's other syncs.
  static constexpr std::uint64_t kStalledSyncFactor = 5;
  // The thresholds of disk_is_slow(): the time of one sync, the number of syncs, and their period.
  static constexpr std::uint64_t kMinSlowSyncMs = 70;
  static constexpr std::uint64_t kMinSlowSyncCount = 5;
  static constexpr std::uint64_t kMinSlowDiskDurationMs = 3000;

  // An AppendEntries that was sent to a peer and is not acknowledged yet.
  struct InflightAppend {
    Index last_index;
    std::size_t size_bytes;
    std::uint64_t sent_at_ms;  // by timeout_clock_ms()
  };
  // What this node tracks about another member: its vote and its replication progress.
  struct Peer {
    NodeId id;
    Index next_index;   // the next entry to send
    Index match_index;  // the last entry known to be on the peer's disk
    // The term of entry next_index - 1, in case that entry is not in memory; 0: unknown.
    Term prev_log_term;
    bool is_pipelining = false;  // true: messages are pipelined; false: probing, one at a time
    // Entries were sent while probing, and the peer has not replied yet.
    bool is_probe_pending = false;
    std::uint64_t first_probe_round = 0;  // number of the first heartbeat round after probing began
    Index fetch_first_index;              // first index being read from disk for the peer; 0: none
    Index fetch_last_index;               // last index that this disk read may return
    std::deque<InflightAppend> inflight_appends;
    std::size_t inflight_size_bytes = 0;
    std::uint64_t last_ack_delay_ms = 0;  // how long its last acknowledgements of entries took
    std::uint64_t acked_round = 0;        // the latest heartbeat round that the peer has answered
    std::uint64_t vote_withhold_ms = 0;   // how long the peer refuses to vote, from its last reply
    Index commit_index_sent;              // the latest commit index sent to the peer
    bool has_granted_vote = false;
    bool is_paused = false;  // see pause_replication()
    // Arrival of the peer's last message, by timeout_clock_ms().
    std::uint64_t last_contact_at_ms = 0;
    bool needs_snapshot = false;
    Index min_snapshot_index;  // the lowest index at which the peer's snapshot may end
    // State for detecting and repairing a peer that has lost acknowledged entries
    Term match_term;  // term of the entry at match_index; 0: unknown
    // The heartbeat round in which match_index last increased.
    std::uint64_t last_match_advance_round = 0;
    // The first heartbeat round after a loss of entries was detected. Older replies are ignored.
    std::uint64_t min_valid_reply_round = 0;
    // If not 0, the peer has lost entries, and does not count towards commits until it reaches this
    // index.
    Index catch_up_index;
  };
  // A Raft configuration and its log index.
  struct IndexedConfiguration {
    Index index;
    Configuration configuration;
  };
  // A heartbeat round: one heartbeat to every peer.
  struct HeartbeatRound {
    std::uint64_t number;
    std::uint64_t sent_at_ms;
  };
  struct PendingWrite {
    std::uint64_t id;
    // Last log index that the write makes durable; lowered if the log is truncated.
    Index last_index;
    std::uint64_t issued_at_ms;  // when take_ready() returned the write, by timeout_clock_ms()
    std::size_t size_bytes;
  };
  // A message that may be sent only when write `write_id` is on disk.
  struct MessageAwaitingSync {
    std::uint64_t write_id;
    Message message;
  };
  // A linearizable read that waits until a majority confirms this node's leadership (thesis 6.4).
  struct WaitingRead {
    std::uint64_t id;
    std::uint64_t confirming_round;  // the heartbeat round that will confirm the read; 0: none yet
    Index read_index;
  };
  // A leadership transfer in progress (thesis 3.10).
  struct LeadershipTransfer {
    NodeId target_id;
    std::uint64_t elapsed_ms = 0;
    std::uint64_t next_timeout_now_ms = 0;  // compared with elapsed_ms
    bool waits_for_apply = false;
  };

  // Message handlers, dispatched by step()
  void handle(std::uint64_t now_ms, const Message& message, const RequestVote& request);
  void handle(std::uint64_t now_ms, const Message& message, const RequestVoteReply& reply);
  void handle(std::uint64_t now_ms, const Message& message, const AppendEntries& request);
  void handle(std::uint64_t now_ms, const Message& message, const AppendEntriesReply& reply);
  void handle(std::uint64_t now_ms, const Message& message, const TimeoutNow& request);
  void handle(std::uint64_t now_ms, const Message& message, const InstallSnapshot& request);
  // Steps down if the message has a higher term. Returns false if the message must be ignored.
  [[nodiscard]] bool process_message_term(std::uint64_t now_ms, const Message& message);
  void reply_to_stale_request(const Message& message);

  // Roles (§5.1, Figure 4)
  void become_follower(std::uint64_t now_ms, Term term, NodeId leader);
  void become_pre_candidate(std::uint64_t now_ms);
  void become_candidate(std::uint64_t now_ms, bool is_transfer);
  void become_leader(std::uint64_t now_ms);
  void clear_leader_state();
  void set_leader(std::uint64_t now_ms, NodeId leader) {
    if (leader == leader_) return;
    if (leader == NodeId{}) leaderless_since_ms_ = now_ms;
    leader_ = leader;
  }
  void reset_election_timer(std::uint64_t now_ms);
  void tick_leader(std::uint64_t now_ms, std::uint64_t elapsed_ms);
  void tick_follower(std::uint64_t now_ms);
  // Returns the time on the clock that timeouts use. That clock skips pauses of the process.
  [[nodiscard]] std::uint64_t timeout_clock_ms(std::uint64_t now_ms) const;
  [[nodiscard]] bool election_timed_out() const;

  // Elections (§5.2, §5.4.1)
  [[nodiscard]] bool log_is_up_to_date(const RequestVote& request) const;
  [[nodiscard]] bool may_campaign(std::uint64_t now_ms) const;
  [[nodiscard]] bool is_eligible_to_lead() const;
  // Returns whether this node is a voter in the last committed configuration or in a later one.
  [[nodiscard]] bool is_voter_in_recent_configuration() const;
  void request_votes(bool is_pre_vote, bool is_transfer);
  // Avoids a split vote by deciding whether this node or the pre-candidate `rival` campaigns first.
  void break_pre_vote_tie(std::uint64_t now_ms, NodeId rival, const RequestVote& request,
                          bool is_granted);
  void vote_for(NodeId node) {
    if (voted_for_ == node) return;
    voted_for_ = node;
    schedule_hard_state_write();
  }
  void count_votes(std::uint64_t now_ms);

  // Group membership and its changes (§6)
  static void sort_and_deduplicate(std::vector<NodeId>& nodes) {
    std::sort(nodes.begin(), nodes.end());
    nodes.erase(std::unique(nodes.begin(), nodes.end()), nodes.end());
  }
  [[nodiscard]] bool is_voter() const { return configuration().is_voter(config_.id); }
  [[nodiscard]] bool is_only_voter() const {
    const Configuration& current_config = configuration();
    return !current_config.is_joint() && current_config.voters.size() == 1 &&
           current_config.voters.front() == config_.id;
  }
  // Returns the time at which the next heartbeat is due, by timeout_clock_ms().
  [[nodiscard]] std::uint64_t heartbeat_due_at_ms() const;
  // Returns whether the group has been inactive for long enough to slow down its heartbeats.
  [[nodiscard]] bool is_idle() const;
  // Switches to the membership of the log entry `index`, which was just appended.
  void adopt_configuration(Index index, Configuration configuration);
  void update_peers();
  void forget_configurations_from(Index from_index);
  // Returns whether this leader must now leave a joint configuration, or step down as a non-voter.
  [[nodiscard]] bool should_advance_configuration() const;
  // Takes the next step of a membership change: leaves the joint configuration, or steps down.
  void advance_configuration(std::uint64_t now_ms);
  void append_configuration(Configuration configuration);
  void step_down_as_removed(std::uint64_t now_ms);
  [[nodiscard]] Peer* most_advanced_voter();

  // Followers (§5.3)
  void follow_leader(std::uint64_t now_ms, NodeId leader, std::uint64_t round);
  [[nodiscard]] static bool is_well_formed(const AppendEntries& request);
  void reject_append(NodeId leader, Index prev_log_index);
  void append_from_leader(const AppendEntries& request);
  void truncate_conflicting_entries(Index from_index);
  // Replies to the leader with the last index that matches the leader's log and is on our disk.
  void acknowledge_append();

  // Leaders (§5.3, §5.4.2)
  void append_as_leader(EntryType type, Payload data);
  // Asks the owner, through the next Ready, to send `peer` a snapshot.
  void schedule_snapshot(Peer& peer);
  // Starts a new heartbeat round, and sends a heartbeat to every peer.
  void broadcast_heartbeat(std::uint64_t now_ms);
  void send_heartbeat(Peer& peer);
  void replicate(Peer& peer);
  void send_entries(Peer& peer, Index prev_log_index, Term prev_log_term,
                    std::vector<Entry> entries);
  // Lowers the peer's next_index after the peer has refused an AppendEntries.
  void lower_next_index(Peer& peer, const AppendEntriesReply& reply);
  // Updates the peer's match_index and pipelining state after a successful AppendEntries.
  void advance_match_index(Peer& peer, const AppendEntriesReply& reply);
  // Advances the commit index to the last entry of this term that a majority has on disk.
  void advance_commit();
  template <class ValueOfPeer>
  [[nodiscard]] std::uint64_t value_reached_by_majority(std::uint64_t own_value,
                                                        ValueOfPeer value_of_peer);
  // Returns the highest value that a majority of `voters` has reached. `own_value` is this node's
  // value, and value_of_peer(peer) returns a peer's value.
  template <class ValueOfPeer>
  [[nodiscard]] std::uint64_t value_reached_by_majority_of(const std::vector<NodeId>& voters,
                                                           std::uint64_t own_value,
                                                           ValueOfPeer value_of_peer);
  // Stops pipelining to `peer`, and continues at `next_index` with one AppendEntries at a time.
  void start_probing(Peer& peer, Index next_index);

  // Recovery from lost log entries
  [[nodiscard]] static bool proves_lost_entries(const Peer& peer, const AppendEntriesReply& reply);
  void restart_replication(std::uint64_t now_ms, Peer& peer, const AppendEntriesReply& reply);
  // Records that this node lost entries, and must not vote until its log reaches `target_position`.
  void begin_catch_up(Position target_position);
  void end_catch_up_if_done();
  [[nodiscard]] bool contradicts_commit(const AppendEntries& request) const;
  void on_conflict(std::uint64_t now_ms, NodeId peer, const char* what) {
    require(config_.halts_on_conflict, what);
    halt(now_ms, peer);
  }
  [[nodiscard]] Position durable_position() const {
    return {log_.term_at(durable_index_), durable_index_};
  }

  // Empty replicas: members whose data was deleted
  void reject_append_as_empty(Index prev_log_index);
  void schedule_snapshot_for_empty_peer(Peer& peer, const AppendEntriesReply& reply);

  // Leases and reads (thesis 6.4)
  void process_heartbeat_acks(std::uint64_t now_ms);
  // Sends heartbeats to confirm leadership for the waiting reads, if needed.
  void start_read_round(std::uint64_t now_ms);
  // Completes the reads whose heartbeat round a majority has answered. Starts a new round if other
  // reads need it.
  void confirm_reads(std::uint64_t now_ms);

  // Leadership transfer (thesis 3.10)
  void advance_leadership_transfer(std::uint64_t elapsed_ms);

  // Slow disks
  [[nodiscard]] bool is_faster(const Peer& peer, std::uint64_t factor) const;
  [[nodiscard]] bool has_faster_voter() const;
  void note_sync_duration(std::uint64_t duration_ms);

  // Schedules the hard state to be saved with the next disk write.
  void schedule_hard_state_write() { hard_state_write_id_ = next_write_id_; }
  // Returns whether the next take_ready() must include a write of the HardState.
  [[nodiscard]] bool needs_hard_state_write() const {
    return hard_state_write_id_ == next_write_id_;
  }
  // Returns the last index that may be sent to peers and written to disk now; see hold_proposals().
  [[nodiscard]] Index last_sendable_index() const {
    const bool are_proposals_held = should_hold_proposals_ && role_ == Role::kLeader &&
                                    !leadership_transfer_ && !needs_hard_state_write();
    return are_proposals_held ? next_write_index_ - 1 : log_.last_index();
  }
  // Drops old applied entries from memory. Applied entries may use at most half of the log's memory
  // limit. If they used all of that memory, the log would refuse new entries forever.
  void trim_in_memory_log() {
    log_.trim(last_applied_,
              std::min(config_.applied_tail_size_bytes, config_.max_log_memory_size_bytes / 2));
  }
  [[nodiscard]] bool is_log_memory_full() const {
    return log_.size_bytes() > config_.max_log_memory_size_bytes;
  }
  // Returns the index up to which entries may be applied now. They must be committed and on disk.
  // So must the term: otherwise a restarted node could follow an older leader that lacks them.
  [[nodiscard]] Index last_appliable_index() const {
    return snapshot_being_installed_ || !is_hard_state_durable()
               ? last_applying_index_
               : std::min(commit_index_, durable_index_);
  }
  [[nodiscard]] bool is_reachable(const Peer& peer) const {
    return timeout_clock_at_tick_ms_ - peer.last_contact_at_ms <= config_.election_timeout_max_ms;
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
  void send_when_durable(NodeId to, Body body);

  Config config_;
  std::mt19937_64 random_;

  // Persistent state (Figure 2). take_ready() returns each change in Ready::write before it returns
  // any message that depends on the change.
  Term current_term_;
  NodeId voted_for_;
  Log log_;
  // The log position to reach before voting again, after losing entries.
  Position catch_up_position_;

  // The memberships in the log, oldest first; the first one is committed. The last one is in
  // effect. If the log is truncated, an earlier one takes effect again.
  std::deque<IndexedConfiguration> configurations_;
  Index first_index_;  // first index of the log on disk

  // Volatile state
  Role role_ = Role::kFollower;
  NodeId leader_;
  Index commit_index_;
  Index last_applied_;
  // The last index returned in Ready::committed.
  Index last_applying_index_;
  Index durable_index_;       // the index up to which our log is on disk
  Index leader_match_index_;  // the index up to which our log is known to match the leader's
  bool may_vote_ = true;
  Position known_commit_;    // see committed_elsewhere()
  NodeId conflicting_peer_;  // see halt()
  Position refused_entry_;   // see refuse_entry()
  bool has_lost_quorum_ = false;
  std::optional<Snapshot> snapshot_being_installed_;
  bool is_empty_ = false;                  // this replica's data was deleted with begin_drop()
  bool is_deleting_replica_data_ = false;  // begin_drop() has begun to delete this replica's data
  Index leader_compactable_index_;         // a leader has allowed log compaction up to this index
  Index leader_commit_index_;              // the highest commit index received; may exceed our log
  std::uint64_t leaderless_since_ms_ = 0;

  // Clocks and timers
  std::uint64_t last_tick_at_ms_;
  // The time from this node's start to the last tick, without pauses of the process. Timeouts are
  // measured on this clock.
  std::uint64_t timeout_clock_at_tick_ms_ = 0;
  // When the election timer was last restarted, by timeout_clock_ms(). A leader restarts the timer
  // when a majority answers.
  std::uint64_t election_timer_started_at_ms_ = 0;
  std::uint64_t election_timeout_ms_ = 0;
  // When the last heartbeat was sent, by timeout_clock_ms().
  std::uint64_t heartbeat_sent_at_ms_ = 0;
  std::uint64_t withhold_votes_until_ms_;
  std::uint64_t no_campaign_until_ms_ = 0;  // set by step_down()
  bool has_lost_leader_connection_ = false;
  // The expected time between the last tick and the next, from max_tick_ms().
  std::uint64_t expected_tick_interval_ms_ = config_.tick_interval_ms;
  // The time of the last activity, by timeout_clock_ms(). Appending an entry counts as activity,
  // and so does a read without a lease.
  std::uint64_t last_active_at_ms_ = 0;
  // The time at which a follower may start a pre-vote after losing the connection to its leader.
  std::uint64_t early_election_at_ms_ = 0;
  // The last term for which this node let a rival campaign first; see break_pre_vote_tie().
  Term last_yielded_pre_vote_term_;
  std::uint64_t last_received_round_ = 0;  // the latest heartbeat round received in this term

  // Writes that are not on disk yet
  std::uint64_t next_write_id_ = 1;
  std::uint64_t synced_write_id_ = 0;
  // When a write last completed, by timeout_clock_ms().
  std::uint64_t last_sync_at_ms_ = 0;
  // Until timeout_clock_ms() reaches this value, a slow disk does not count as stalled.
  std::uint64_t disk_busy_until_ms_ = 0;
  // The leader's recent slow syncs; see note_sync_duration(). The time is by timeout_clock_ms().
  std::uint64_t slow_sync_count_ = 0;
  std::uint64_t first_slow_sync_at_ms_ = 0;
  std::uint64_t hard_state_write_id_ = 0;  // id of the write with the current term and vote
  Index next_write_index_;                 // the first index not yet returned in Ready::write
  // Whether new entries are held back to form a batch; see hold_proposals().
  bool should_hold_proposals_ = false;
  // The writes that were returned in Ready::write and are not on disk yet, oldest first.
  std::deque<PendingWrite> pending_writes_;
  // Outgoing messages that wait until a disk write is durable.
  std::vector<MessageAwaitingSync> messages_awaiting_sync_;

  // Leaders and candidates
  std::vector<Peer> peers_;
  Index term_start_index_;             // index of the no-op that began this leader's term
  std::uint64_t last_sent_round_ = 0;  // number of the latest heartbeat round sent
  std::deque<HeartbeatRound> unconfirmed_rounds_;
  // The send time of the latest heartbeat round that a majority has answered.
  std::uint64_t confirmed_round_sent_at_ms_ = 0;
  std::uint64_t lease_until_ms_ = 0;
  // When the lease last served a read, by timeout_clock_ms().
  std::uint64_t last_lease_read_at_ms_ = 0;
  bool is_lease_forfeited_ = false;  // this leader sent TimeoutNow, so it has no lease in this term
  bool has_transfer_failed_ = false;  // a leadership transfer in this term timed out
  std::deque<WaitingRead> waiting_reads_;
  std::optional<LeadershipTransfer> leadership_transfer_;
  std::vector<std::uint64_t> majority_sort_buffer_;

  // Outputs that wait for take_ready()
  std::vector<Message> outbox_;
  std::vector<ReadResult> read_results_;
  std::vector<Fetch> log_fetch_requests_;
  std::vector<NodeId> peers_needing_snapshot_;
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

inline void Log::truncate(Index from_index) {
  require(from_index > base_index_, "log entries were truncated that are no longer in memory");
  while (last_index() >= from_index) {
    size_bytes_ -= entries_.back().size_bytes();
    entries_.pop_back();
  }
}

inline void Log::trim(Index applied_index, std::size_t keep_size_bytes) {
  while (size_bytes_ > keep_size_bytes && base_index_ < applied_index) {
    base_term_ = entries_.front().term;
    size_bytes_ -= entries_.front().size_bytes();
    entries_.pop_front();
    ++base_index_;
  }
}

inline std::vector<Entry> Log::slice(Index from_index, Index to_index,
                                     std::size_t max_size_bytes) const {
  const auto slice_begin =
      entries_.begin() + static_cast<std::ptrdiff_t>(from_index - base_index_ - 1);
  const auto requested_end = entries_.begin() + static_cast<std::ptrdiff_t>(to_index - base_index_);
  auto slice_end = slice_begin;
  std::size_t size_bytes = 0;
  while (slice_end != requested_end) {
    size_bytes += slice_end->size_bytes();
    if (size_bytes > max_size_bytes && slice_end != slice_begin) break;
    ++slice_end;
  }
  return {slice_begin, slice_end};
}

// ---- Construction and outputs -------------------------------------------------------------------

inline Raft::Raft(Config config, Restored restored, std::uint64_t now_ms)
    : config_(std::move(config)),
      random_(config_.seed),
      current_term_(restored.hard_state.term),
      voted_for_(restored.hard_state.vote),
      log_(restored.base_index, restored.base_term, std::move(restored.entries)),
      catch_up_position_(restored.hard_state.catch_up_to),
      first_index_(restored.first_index),
      commit_index_(restored.applied_index),
      last_applied_(restored.applied_index),
      last_applying_index_(restored.applied_index),
      durable_index_(log_.last_index()),
      is_empty_(restored.is_empty),
      leaderless_since_ms_(now_ms),
      last_tick_at_ms_(now_ms),
      withhold_votes_until_ms_(now_ms + config_.vote_withhold_ms),
      next_write_index_(log_.last_index() + 1) {
  require(log_.knows(restored.applied_index), "the applied index is outside the log");
  commit_index_ = std::max(commit_index_, std::min(restored.hard_state.commit, log_.last_index()));
  leader_match_index_ = commit_index_;
  sort_and_deduplicate(config_.voters);
  // With less variation, nodes could always time out on the same tick and split the vote.
  config_.election_timeout_max_ms =
      std::max(config_.election_timeout_max_ms,
               config_.election_timeout_min_ms + 2 * config_.tick_interval_ms);
  if (restored.configuration_index == Index{}) restored.configuration.voters = config_.voters;
  configurations_.push_back({restored.configuration_index, std::move(restored.configuration)});
  for (Index i = log_.base_index() + 1; i <= log_.last_index(); ++i) {
    const Entry& entry = log_.at(i);
    if (entry.configuration && i > configuration_index()) {
      configurations_.push_back({i, *entry.configuration});
    }
  }
  update_peers();
  end_catch_up_if_done();
  reset_election_timer(now_ms);
}

inline bool Raft::has_ready() const {
  return !outbox_.empty() || needs_hard_state_write() ||
         next_write_index_ <= last_sendable_index() ||
         (last_applying_index_ == last_applied_ && last_applying_index_ < last_appliable_index()) ||
         !read_results_.empty() || !log_fetch_requests_.empty() ||
         !peers_needing_snapshot_.empty() || should_advance_configuration();
}

inline Ready Raft::take_ready(std::uint64_t now_ms) {
  if (should_advance_configuration()) advance_configuration(now_ms);
  // Send all new entries to the peers as one batch, without waiting for our own disk write (thesis
  // 10.2.1).
  if (role_ == Role::kLeader && next_write_index_ <= last_sendable_index()) {
    for (Peer& peer : peers_) replicate(peer);
  }
  Ready ready;
  ready.messages = std::exchange(outbox_, {});
  ready.reads = std::exchange(read_results_, {});
  ready.fetches = std::exchange(log_fetch_requests_, {});
  ready.snapshots = std::exchange(peers_needing_snapshot_, {});
  if (needs_hard_state_write() || next_write_index_ <= last_sendable_index()) {
    Write& write = ready.write.emplace();
    write.id = next_write_id_++;
    write.hard_state = HardState{current_term_, voted_for_, commit_index_, catch_up_position_};
    if (next_write_index_ <= log_.last_index()) {
      write.entries = log_.slice(next_write_index_, log_.last_index(), SIZE_MAX);
    }
    next_write_index_ = log_.last_index() + 1;
    std::size_t size_bytes = 0;
    for (const Entry& entry : write.entries) size_bytes += entry.size_bytes();
    pending_writes_.push_back({write.id, log_.last_index(), timeout_clock_at_tick_ms_, size_bytes});
  }
  // Return one batch of committed entries at a time. Later commits wait for the next batch.
  if (last_applying_index_ == last_applied_ && last_applying_index_ < last_appliable_index()) {
    ready.committed =
        log_.slice(last_applying_index_ + 1, last_appliable_index(), config_.max_apply_size_bytes);
    last_applying_index_ = ready.committed.back().index;
  }
  return ready;
}

// Returns whether the commit index is up to date. An entry of this term must be committed, because
// that proves that all earlier entries are committed (§8).
inline bool Raft::is_current() const {
  return leader_ != NodeId{} && !snapshot_being_installed_ &&
         commit_index_ >= leader_commit_index_ && log_.term_at(commit_index_) == current_term_;
}

inline std::vector<PeerStatus> Raft::peers() const {
  std::vector<PeerStatus> statuses;
  statuses.reserve(peers_.size());
  for (const Peer& peer : peers_) {
    statuses.push_back(
        {peer.id, peer.next_index, peer.match_index, peer.needs_snapshot, is_reachable(peer)});
  }
  return statuses;
}

template <class Body>
void Raft::send(NodeId to, Term term, Body body) {
  outbox_.push_back(Message{config_.id, to, term, std::move(body)});
}

// Sends a message as soon as the current term and vote are on disk (Figure 2).
template <class Body>
void Raft::send_when_durable(NodeId to, Body body) {
  if (is_hard_state_durable()) return send(to, current_term_, std::move(body));
  // Messages pile up if the disk is stuck, so drop the oldest. Raft tolerates lost messages.
  if (messages_awaiting_sync_.size() >= kMaxMessagesAwaitingSync)
    messages_awaiting_sync_.erase(messages_awaiting_sync_.begin());
  messages_awaiting_sync_.push_back(
      {hard_state_write_id_, Message{config_.id, to, current_term_, std::move(body)}});
}

// ---- Time ---------------------------------------------------------------------------------------

inline void Raft::tick(std::uint64_t now_ms) {
  const std::uint64_t elapsed_ms = timeout_clock_ms(now_ms) - timeout_clock_at_tick_ms_;
  timeout_clock_at_tick_ms_ += elapsed_ms;
  last_tick_at_ms_ = now_ms;
  if (role_ == Role::kLeader) {
    tick_leader(now_ms, elapsed_ms);
  } else {
    tick_follower(now_ms);
  }
  expected_tick_interval_ms_ = max_tick_ms();
}

// Returns the time on the clock that timeouts use. This clock skips a long pause of the process.
// Otherwise a node that resumes would start an election at once, before reading the messages that
// its leader sent during the pause.
inline std::uint64_t Raft::timeout_clock_ms(std::uint64_t now_ms) const {
  const std::uint64_t since_tick_ms = now_ms > last_tick_at_ms_ ? now_ms - last_tick_at_ms_ : 0;
  return timeout_clock_at_tick_ms_ +
         std::min(since_tick_ms, expected_tick_interval_ms_ + config_.tick_interval_ms);
}

// Returns the time until the next tick is due. An idle follower can sleep until one heartbeat
// interval before its election timeout. That margin lets it read queued heartbeats before it starts
// an election.
inline std::uint64_t Raft::max_tick_ms() const {
  const bool can_tick_slowly =
      leader_ != NodeId{} && !has_lost_leader_connection_ && !leadership_transfer_ && is_idle();
  if (!can_tick_slowly) return config_.tick_interval_ms;
  const std::uint64_t election_elapsed_at_tick_ms =
      timeout_clock_at_tick_ms_ -
      std::min(election_timer_started_at_ms_, timeout_clock_at_tick_ms_);
  const std::uint64_t elapsed_with_margin_ms =
      election_elapsed_at_tick_ms + config_.heartbeat_interval_ms;
  std::uint64_t next_tick_delay_ms =
      election_timeout_ms_ - std::min(elapsed_with_margin_ms, election_timeout_ms_);
  next_tick_delay_ms = std::max(next_tick_delay_ms, config_.tick_interval_ms);
  if (role_ != Role::kLeader) return next_tick_delay_ms;
  const std::uint64_t next_heartbeat_at_ms = heartbeat_due_at_ms();
  return std::min(next_tick_delay_ms, next_heartbeat_at_ms > timeout_clock_at_tick_ms_
                                          ? next_heartbeat_at_ms - timeout_clock_at_tick_ms_
                                          : 1);
}

// Returns the value of timeout_clock_ms() at which the next heartbeat is due.
//
// An idle leader sends fewer heartbeats, but at least two per election timeout. Each heartbeat is
// sent before the followers' promise not to vote expires. Heartbeats are aligned to multiples of
// the interval, so that all groups of a node share one wake-up and one network frame.
inline std::uint64_t Raft::heartbeat_due_at_ms() const {
  const bool has_recent_lease_read =
      timeout_clock_at_tick_ms_ - last_lease_read_at_ms_ <= kIdleAfterMs;
  const std::uint64_t idle_interval_ms =
      std::min(has_recent_lease_read ? config_.lease_ms * 4 / 5 : config_.vote_withhold_ms * 5 / 6,
               config_.election_timeout_min_ms / 2);
  if (!config_.slow_idle_heartbeats) return heartbeat_sent_at_ms_ + config_.heartbeat_interval_ms;
  const std::uint64_t interval_ms =
      std::max(is_idle() ? idle_interval_ms : 0, config_.heartbeat_interval_ms);
  const std::uint64_t sent_at_caller_clock_ms =
      last_tick_at_ms_ - (timeout_clock_at_tick_ms_ - heartbeat_sent_at_ms_);
  return heartbeat_sent_at_ms_ + interval_ms - sent_at_caller_clock_ms % interval_ms;
}

inline bool Raft::is_idle() const {
  return config_.slow_idle_heartbeats && last_applied_ == log_.last_index() &&
         5 * config_.heartbeat_interval_ms <= config_.election_timeout_min_ms &&
         timeout_clock_at_tick_ms_ - last_active_at_ms_ > kIdleAfterMs;
}

inline void Raft::tick_follower(std::uint64_t now_ms) {
  if (is_only_voter()) {  // the only voter needs no other votes
    if (role_ == Role::kFollower && may_campaign(now_ms)) become_candidate(now_ms, false);
    return;
  }
  const bool is_early_election_due = has_lost_leader_connection_ && !withholds_votes(now_ms) &&
                                     now_ms >= early_election_at_ms_ && role_ == Role::kFollower;
  if (is_early_election_due || election_timed_out()) become_pre_candidate(now_ms);
}

inline void Raft::tick_leader(std::uint64_t now_ms, std::uint64_t elapsed_ms) {
  if (is_only_voter()) election_timer_started_at_ms_ = timeout_clock_at_tick_ms_;
  // Check quorum (thesis 6.2): a leader that no majority answers steps down, so that its clients
  // can look for another leader.
  if (election_timed_out()) {
    become_follower(now_ms, current_term_, {});
    has_lost_quorum_ = true;
    return;
  }
  advance_leadership_transfer(elapsed_ms);
  // Transfer leadership if our disk is stuck. Followers commit entries without the leader's disk,
  // so they would never replace this leader by themselves.
  if (disk_stalled() && has_faster_voter()) {
    if (has_transfer_failed_) return become_follower(now_ms, current_term_, {});
    transfer_leadership(now_ms);
  }
  if (timeout_clock_at_tick_ms_ >= heartbeat_due_at_ms()) broadcast_heartbeat(now_ms);
}

inline bool Raft::election_timed_out() const {
  return timeout_clock_at_tick_ms_ >= election_timer_started_at_ms_ + election_timeout_ms_;
}

// Returns whether the oldest pending disk write is overdue. Time during which the process was
// paused does not count. A large write extends the deadline for itself and for the writes queued
// after it.
inline bool Raft::disk_stalled() const {
  if (pending_writes_.empty() || timeout_clock_at_tick_ms_ < disk_busy_until_ms_) return false;
  const std::uint64_t issued_at_ms = pending_writes_.front().issued_at_ms;
  if (timeout_clock_at_tick_ms_ - issued_at_ms <= config_.election_timeout_max_ms) return false;
  std::size_t size_bytes = 0;
  for (const PendingWrite& write : pending_writes_) {
    if (size_bytes >= kMaxCombinedWriteBytes) break;
    size_bytes += write.size_bytes;
  }
  return timeout_clock_at_tick_ms_ - std::max(issued_at_ms, last_sync_at_ms_) >
         size_bytes / kSlowDiskBytesPerMs;
}

// Restarts the election timer with a random timeout (§5.2).
inline void Raft::reset_election_timer(std::uint64_t now_ms) {
  election_timer_started_at_ms_ = timeout_clock_ms(now_ms);
  const std::uint64_t timeout_range_ms =
      config_.election_timeout_max_ms - config_.election_timeout_min_ms;
  election_timeout_ms_ = config_.election_timeout_min_ms + random_() % (timeout_range_ms + 1);
}

// ---- Messages -----------------------------------------------------------------------------------

// Passes a message to its handler. Requests are accepted from any sender, because this node may not
// know all members yet (§6; thesis 4.1). Replies are accepted only from members.
inline void Raft::step(std::uint64_t now_ms, const Message& message) {
  if (message.to != config_.id || message.from == config_.id || message.from == NodeId{}) return;
  if (has_halted()) return;
  const bool is_reply = std::holds_alternative<RequestVoteReply>(message.body) ||
                        std::holds_alternative<AppendEntriesReply>(message.body);
  Peer* peer = find_peer(message.from);
  if (is_reply && peer == nullptr) return;
  if (peer != nullptr) peer->last_contact_at_ms = timeout_clock_at_tick_ms_;
  if (!process_message_term(now_ms, message)) return;
  std::visit([&](const auto& body) { handle(now_ms, message, body); }, message.body);
}

// Compares the message's term with ours (§5.1): a higher term makes this node a follower, and a
// lower term is rejected. Returns false if the message must be ignored.
inline bool Raft::process_message_term(std::uint64_t now_ms, const Message& message) {
  const auto* vote_request = std::get_if<RequestVote>(&message.body);
  const auto* vote_reply = std::get_if<RequestVoteReply>(&message.body);
  if (message.term < current_term_) {
    reply_to_stale_request(message);
    return false;
  }
  if (vote_request != nullptr && vote_request->pre_vote)
    return true;  // a pre-vote does not change the term
  if (vote_request != nullptr && !vote_request->transfer && withholds_votes(now_ms)) return false;
  if (message.term == current_term_) return true;
  if (vote_reply != nullptr && vote_reply->pre_vote && vote_reply->granted) return true;
  if (std::holds_alternative<TimeoutNow>(message.body)) return false;  // not from our leader
  const bool is_from_leader = std::holds_alternative<AppendEntries>(message.body) ||
                              std::holds_alternative<InstallSnapshot>(message.body);
  become_follower(now_ms, message.term, is_from_leader ? message.from : NodeId{});
  return true;
}

// Rejects a request from an older term, so that its sender learns the current term (§5.1). The
// reply carries only the term, so it can't be mistaken for the answer to a newer request.
inline void Raft::reply_to_stale_request(const Message& message) {
  if (const auto* vote_request = std::get_if<RequestVote>(&message.body)) {
    send_when_durable(message.from, RequestVoteReply{false, vote_request->pre_vote});
  } else if (std::holds_alternative<AppendEntries>(message.body) ||
             std::holds_alternative<InstallSnapshot>(message.body)) {
    send_when_durable(message.from, AppendEntriesReply{});
  }
}

// ---- Roles --------------------------------------------------------------------------------------

inline void Raft::become_follower(std::uint64_t now_ms, Term term, NodeId leader) {
  if (term > current_term_) {
    current_term_ = term;
    voted_for_ = leader;
    schedule_hard_state_write();
  }
  clear_leader_state();
  role_ = Role::kFollower;
  leader_match_index_ = commit_index_;
  last_received_round_ = 0;
  has_lost_leader_connection_ = false;
  set_leader(now_ms, leader);
  reset_election_timer(now_ms);
}

inline void Raft::become_pre_candidate(std::uint64_t now_ms) {
  reset_election_timer(now_ms);
  set_leader(now_ms, {});
  has_lost_leader_connection_ = false;
  role_ = Role::kFollower;
  if (!may_campaign(now_ms)) return;
  role_ = Role::kPreCandidate;
  request_votes(true, false);
  count_votes(now_ms);
}

inline void Raft::become_candidate(std::uint64_t now_ms, bool is_transfer) {
  reset_election_timer(now_ms);
  set_leader(now_ms, {});
  role_ = Role::kCandidate;
  ++current_term_;
  voted_for_ = config_.id;
  schedule_hard_state_write();
  last_received_round_ = 0;  // rounds of an earlier term's leader do not count
  leader_match_index_ = commit_index_;
  request_votes(false, is_transfer);
}

inline void Raft::become_leader(std::uint64_t now_ms) {
  role_ = Role::kLeader;
  set_leader(now_ms, config_.id);
  has_lost_quorum_ = false;
  reset_election_timer(now_ms);
  heartbeat_sent_at_ms_ = timeout_clock_ms(now_ms);
  last_sent_round_ = 0;
  unconfirmed_rounds_.clear();
  lease_until_ms_ = 0;
  confirmed_round_sent_at_ms_ = 0;
  is_lease_forfeited_ = false;
  slow_sync_count_ = 0;
  has_transfer_failed_ = false;
  leadership_transfer_.reset();
  const Index next_index = log_.last_index() + 1;
  for (Peer& peer : peers_) {
    const NodeId id = peer.id;
    peer = Peer{};
    peer.id = id;
    peer.next_index = next_index;
    peer.last_contact_at_ms = timeout_clock_at_tick_ms_;
  }
  // Append a no-op, because entries of older terms commit only with one of this term (§5.4.2, §8).
  // Until the no-op commits, a new leader does not know which entries are committed.
  term_start_index_ = next_index;
  append_as_leader(EntryType::kNoOp, nullptr);
  broadcast_heartbeat(now_ms);
}

inline void Raft::clear_leader_state() {
  if (role_ != Role::kLeader) return;
  for (const WaitingRead& read : std::exchange(waiting_reads_, {}))
    read_results_.push_back({read.id, false, {}});
  leadership_transfer_.reset();
  log_fetch_requests_.clear();
  peers_needing_snapshot_.clear();
  lease_until_ms_ = 0;
}

// ---- Elections ----------------------------------------------------------------------------------

// Returns whether the candidate's log is at least as up to date as ours (§5.4.1). The later last
// term wins; with equal terms, the longer log wins.
inline bool Raft::log_is_up_to_date(const RequestVote& request) const {
  if (request.last_log_term != log_.last_term()) return request.last_log_term > log_.last_term();
  return request.last_log_index >= log_.last_index();
}

inline bool Raft::withholds_votes(std::uint64_t now_ms) const {
  // A sole voter may vote at once, because no other node can hold a lease. This is true only after
  // the removal of the other voters has committed.
  if (is_only_voter() && configuration_index() <= commit_index_) return false;
  if (role_ == Role::kLeader) {
    return confirmed_round_sent_at_ms_ != 0 &&
           now_ms < confirmed_round_sent_at_ms_ + config_.vote_withhold_ms;
  }
  return now_ms < withhold_votes_until_ms_;
}

inline bool Raft::may_campaign(std::uint64_t now_ms) const {
  return is_eligible_to_lead() && !withholds_votes(now_ms) && now_ms >= no_campaign_until_ms_;
}

// Returns whether this node is eligible as a candidate. A node with a stalled disk is not, because
// it could not save its vote for itself.
inline bool Raft::is_eligible_to_lead() const {
  return may_vote() && is_voter_in_recent_configuration() && !disk_stalled() &&
         !snapshot_being_installed_ &&
         Position{log_.last_term(), log_.last_index()} >= known_commit_;
}

// Returns whether this node is a voter in the last committed configuration or in a later one. A
// removed node may campaign until it knows that its removal has committed, because it may be the
// only node whose log is new enough to win (thesis 4.2.2).
inline bool Raft::is_voter_in_recent_configuration() const {
  for (std::size_t i = configurations_.size(); i-- > 0;) {
    if (configurations_[i].configuration.is_voter(config_.id)) return true;
    if (configurations_[i].index <= commit_index_) break;
  }
  return false;
}

inline void Raft::request_votes(bool is_pre_vote, bool is_transfer) {
  for (Peer& peer : peers_) {
    peer.has_granted_vote = false;
    if (!configuration().is_voter(peer.id)) continue;
    const RequestVote request{log_.last_index(), log_.last_term(), is_pre_vote, is_transfer};
    if (is_pre_vote) {
      send(peer.id, current_term_ + 1, request);
    } else {
      send_when_durable(peer.id, request);
    }
  }
}

// Decides whether this node yields to `rival`, which has asked for a pre-vote. The node with the
// more up-to-date log campaigns first. With equal logs, the lower id goes first. If neither
// yielded, both could win the pre-vote and then split the real vote.
inline void Raft::break_pre_vote_tie(std::uint64_t now_ms, NodeId rival, const RequestVote& request,
                                     bool is_granted) {
  if (is_granted) early_election_at_ms_ = now_ms + config_.heartbeat_interval_ms;
  if (role_ != Role::kPreCandidate) return;
  const RequestVote own_request{log_.last_index(), log_.last_term(), true, false};
  const bool are_logs_equal = request.last_log_index == own_request.last_log_index &&
                              request.last_log_term == own_request.last_log_term;
  const bool should_yield = is_granted && (!are_logs_equal || rival < config_.id);
  // Let the rival campaign first. Yield only once per term, in case the rival can't win.
  if (should_yield &&
      std::exchange(last_yielded_pre_vote_term_, current_term_ + 1) <= current_term_)
    role_ = Role::kFollower;
  // If the rival's log is behind ours, ask again for its pre-vote. It may have refused earlier
  // because it had recently heard from a leader.
  if (!log_is_up_to_date(request)) send(rival, current_term_ + 1, own_request);
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message, const RequestVote& request) {
  RequestVoteReply reply{false, request.pre_vote};
  if (request.pre_vote) {
    reply.granted = message.term > current_term_ && may_vote() && !withholds_votes(now_ms) &&
                    log_is_up_to_date(request);
    if (config_.break_pre_vote_ties)
      break_pre_vote_tie(now_ms, message.from, request, reply.granted);
    return send(message.from, reply.granted ? message.term : current_term_, reply);
  }
  reply.granted = may_vote() && (voted_for_ == NodeId{} || voted_for_ == message.from) &&
                  log_is_up_to_date(request);
  if (reply.granted) {
    role_ = Role::kFollower;  // a pre-candidate stops campaigning
    election_timer_started_at_ms_ = timeout_clock_ms(now_ms);
    vote_for(message.from);
  }
  send_when_durable(message.from, reply);
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const RequestVoteReply& reply) {
  const Role expected_role = reply.pre_vote ? Role::kPreCandidate : Role::kCandidate;
  const Term expected_term = reply.pre_vote ? current_term_ + 1 : current_term_;
  if (role_ != expected_role || !reply.granted || message.term != expected_term) return;
  find_peer(message.from)->has_granted_vote = true;
  count_votes(now_ms);
}

inline void Raft::count_votes(std::uint64_t now_ms) {
  // Like any other vote, this node's own vote counts only once it is on disk. Pre-votes are not
  // stored.
  const bool is_own_vote_counted = role_ == Role::kPreCandidate || is_hard_state_durable();
  const std::uint64_t majority_vote = value_reached_by_majority(
      is_own_vote_counted ? 1 : 0,
      [](const Peer& peer) -> std::uint64_t { return peer.has_granted_vote ? 1 : 0; });
  if (majority_vote == 0) return;
  if (role_ == Role::kPreCandidate) {
    become_candidate(now_ms, false);
  } else if (role_ == Role::kCandidate) {
    become_leader(now_ms);
  }
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message, const TimeoutNow&) {
  if (role_ != Role::kFollower || leader_ != message.from || !is_eligible_to_lead()) return;
  become_candidate(now_ms, true);
}

// ---- Followers ----------------------------------------------------------------------------------

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const AppendEntries& request) {
  if (is_leader()) return on_conflict(now_ms, message.from, "two leaders in one term (§5.2)");
  const bool has_refused_entry =
      refused_entry_.index != Index{} && refused_entry_.term == current_term_;
  if (has_refused_entry && request.commit_index < refused_entry_.index) return;
  if (!is_well_formed(request)) return;
  follow_leader(now_ms, message.from, request.round);
  if (has_refused_entry) return reject_append_as_empty(request.prev_log_index);
  leader_compactable_index_ = std::max(leader_compactable_index_, request.compactable_index);
  leader_commit_index_ = std::max(leader_commit_index_, request.commit_index);
  if (request.catch_up_index != Index{}) begin_catch_up({current_term_, request.catch_up_index});
  if (is_empty_) return reject_append_as_empty(request.prev_log_index);
  if (snapshot_being_installed_) return acknowledge_append();  // the log is about to be replaced
  if (contradicts_commit(request))
    return on_conflict(now_ms, message.from, "a leader lacks a committed entry (§5.4)");

  // Check that our entry at prev_log_index matches the leader's. A committed entry needs no check,
  // because it is in every later leader's log.
  const Index prev_index = request.prev_log_index;
  if (prev_index > commit_index_ &&
      (prev_index > log_.last_index() || log_.term_at(prev_index) != request.prev_log_term)) {
    return reject_append(message.from, prev_index);
  }
  append_from_leader(request);
  // Answer a heartbeat at once. Acknowledge new entries only after they are on disk.
  if (request.entries.empty() || durable_index_ >= leader_match_index_) acknowledge_append();
}

// Handles any message from this term's leader. This node becomes the leader's follower, and
// restarts the election timer (§5.2).
inline void Raft::follow_leader(std::uint64_t now_ms, NodeId leader, std::uint64_t round) {
  if (role_ != Role::kFollower) become_follower(now_ms, current_term_, leader);
  set_leader(now_ms, leader);
  // Record a vote for the leader, so that this node can't vote for anyone else in this term. If the
  // node has lost its data, it may already have voted without knowing it. Another vote could then
  // help to elect a second leader.
  if (voted_for_ == NodeId{}) vote_for(leader);
  has_lost_quorum_ = false;
  has_lost_leader_connection_ = false;
  election_timer_started_at_ms_ = timeout_clock_ms(now_ms);
  withhold_votes_until_ms_ = now_ms + config_.vote_withhold_ms;
  last_received_round_ = std::max(last_received_round_, round);
}

// Returns whether the request's entries have consecutive indexes and terms that never decrease.
inline bool Raft::is_well_formed(const AppendEntries& request) {
  Index index = request.prev_log_index;
  Term term = request.prev_log_term;
  for (const Entry& entry : request.entries) {
    if (entry.index != ++index || entry.term < term) return false;
    term = entry.term;
  }
  return true;
}

// Refuses an AppendEntries whose previous entry does not match our log. The conflict hint lets the
// leader skip a whole term (end of §5.3).
inline void Raft::reject_append(NodeId leader, Index prev_log_index) {
  AppendEntriesReply reply;
  reply.round = last_received_round_;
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
  send_when_durable(leader, reply);
}

inline void Raft::append_from_leader(const AppendEntries& request) {
  // The last index at which this node's log is known to match the leader's.
  Index last_matching_index = request.prev_log_index;
  for (const Entry& entry : request.entries) {
    const bool is_already_in_log =
        entry.index <= commit_index_ ||
        (entry.index <= log_.last_index() && log_.term_at(entry.index) == entry.term);
    if (!is_already_in_log) {
      // Stop appending while the log's memory is full; the leader will resend the rest. Only
      // applying committed entries frees that memory. So if none are left to apply, keep appending,
      // or the follower would be stuck forever.
      if (is_log_memory_full() && last_applied_ < commit_index_) break;
      if (entry.index <= log_.last_index()) truncate_conflicting_entries(entry.index);
      log_.append(entry);
      last_active_at_ms_ = timeout_clock_at_tick_ms_;
      if (entry.configuration) adopt_configuration(entry.index, *entry.configuration);
    }
    last_matching_index = entry.index;
  }
  leader_match_index_ = std::max(leader_match_index_, last_matching_index);
  commit_index_ = std::max(commit_index_, std::min(request.commit_index, leader_match_index_));
}

// Deletes the conflicting entry at `from_index` and all later ones (§5.3). They no longer count as
// durable, not even when a pending write that contains them completes.
inline void Raft::truncate_conflicting_entries(Index from_index) {
  require(from_index > commit_index_, "a committed entry was about to be overwritten (§5.4)");
  log_.truncate(from_index);
  next_write_index_ = std::min(next_write_index_, from_index);
  durable_index_ = std::min(durable_index_, from_index - 1);
  for (PendingWrite& write : pending_writes_) {
    write.last_index = std::min(write.last_index, from_index - 1);
  }
  forget_configurations_from(from_index);
}

inline void Raft::acknowledge_append() {
  AppendEntriesReply reply;
  reply.success = true;
  reply.match_index = std::min(durable_index_, leader_match_index_);
  reply.round = last_received_round_;
  reply.withhold_ms = static_cast<std::uint32_t>(config_.vote_withhold_ms);
  send_when_durable(leader_, reply);
}

// ---- Leaders ------------------------------------------------------------------------------------

inline Proposed Raft::propose(std::uint64_t, Payload data) {
  if (role_ != Role::kLeader) return {ProposeStatus::kNotLeader, {}, {}};
  if (leadership_transfer_) return {ProposeStatus::kTransferring, {}, {}};
  if (is_log_memory_full()) return {ProposeStatus::kLogFull, {}, {}};
  append_as_leader(EntryType::kNormal, std::move(data));
  return {ProposeStatus::kAccepted, current_term_, log_.last_index()};
}

inline Proposed Raft::change_members(std::uint64_t, std::vector<NodeId> voters,
                                     std::vector<NodeId> learners) {
  sort_and_deduplicate(voters);
  sort_and_deduplicate(learners);
  const Configuration& current_config = configuration();
  if (role_ != Role::kLeader) return {ProposeStatus::kNotLeader, {}, {}};
  if (leadership_transfer_) return {ProposeStatus::kTransferring, {}, {}};
  if (is_log_memory_full()) return {ProposeStatus::kLogFull, {}, {}};
  // Allow one change at a time, and only after an entry of this term has committed. Until then, an
  // earlier leader's change that is missing from our log could still commit. A leader whose
  // removal has committed must step down, because a sole voter no longer respects its lease.
  if (commit_index_ < std::max(term_start_index_, configuration_index()) ||
      current_config.is_joint() || !is_voter()) {
    return {ProposeStatus::kChanging, {}, {}};
  }
  Configuration new_config{std::move(voters), {}, std::move(learners)};
  const bool is_configuration_in_log = configuration_index() != Index{};
  if (new_config.voters.empty() || (is_configuration_in_log && new_config == current_config)) {
    return {ProposeStatus::kUnchanged, {}, {}};
  }
  if (new_config.voters != current_config.voters) new_config.outgoing = current_config.voters;
  append_configuration(std::move(new_config));
  return {ProposeStatus::kAccepted, current_term_, log_.last_index()};
}

inline void Raft::append_configuration(Configuration configuration) {
  last_active_at_ms_ = timeout_clock_at_tick_ms_;
  const auto shared_config = std::make_shared<const Configuration>(std::move(configuration));
  log_.append(Entry{current_term_, log_.last_index() + 1, EntryType::kConfigChange, nullptr,
                    shared_config});
  adopt_configuration(log_.last_index(), *shared_config);
}

inline void Raft::append_as_leader(EntryType type, Payload data) {
  last_active_at_ms_ = timeout_clock_at_tick_ms_;
  log_.append(Entry{current_term_, log_.last_index() + 1, type, std::move(data), nullptr});
}

inline void Raft::broadcast_heartbeat(std::uint64_t now_ms) {
  heartbeat_sent_at_ms_ = timeout_clock_ms(now_ms);
  unconfirmed_rounds_.push_back({++last_sent_round_, now_ms});
  auto read = waiting_reads_.rbegin();
  while (read != waiting_reads_.rend() && read->confirming_round == 0)
    (read++)->confirming_round = last_sent_round_;
  for (Peer& peer : peers_) {
    send_heartbeat(peer);
    // A peer that is being probed may be down: it receives entries only after it answers.
    if (peer.is_pipelining) replicate(peer);
  }
  process_heartbeat_acks(now_ms);
}

// Sends `peer` an AppendEntries without entries. Its prev_log_index is next_index - 1, so the reply
// shows whether entries that were sent earlier got lost.
inline void Raft::send_heartbeat(Peer& peer) {
  AppendEntries request;
  request.commit_index = peer.commit_index_sent = commit_index_;
  request.round = last_sent_round_;
  request.compactable_index = compactable_index();
  request.catch_up_index = peer.catch_up_index;
  const Index prev_index = peer.next_index - 1;
  if (log_.knows(prev_index)) {
    request.prev_log_index = prev_index;
    request.prev_log_term = log_.term_at(prev_index);
  } else if (peer.prev_log_term != Term{}) {
    request.prev_log_index = prev_index;
    request.prev_log_term = peer.prev_log_term;
  } else if (peer.match_term != Term{}) {  // checks that the peer still has what it acknowledged
    request.prev_log_index = peer.match_index;
    request.prev_log_term = peer.match_term;
  }  // with no known term, prev_log_index stays 0, which every follower accepts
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
  if (peer.is_paused) return;
  const Index last_index_to_send = last_sendable_index();
  while (peer.next_index <= last_index_to_send && peer.fetch_first_index == Index{} &&
         !peer.is_probe_pending && !peer.needs_snapshot &&
         (peer.inflight_appends.empty() ||
          peer.inflight_size_bytes < config_.max_inflight_size_bytes)) {
    const Index prev_index = peer.next_index - 1;
    if (!log_.knows(prev_index)) {
      if (peer.next_index < first_index_) return schedule_snapshot(peer);
      peer.fetch_first_index = peer.next_index;
      peer.fetch_last_index = log_.base_index();
      log_fetch_requests_.push_back(
          {peer.id, peer.fetch_first_index, config_.max_append_size_bytes, peer.fetch_last_index});
      return;
    }
    send_entries(peer, prev_index, log_.term_at(prev_index),
                 log_.slice(peer.next_index, last_index_to_send, config_.max_append_size_bytes));
  }
}

inline void Raft::schedule_snapshot(Peer& peer) {
  start_probing(peer, peer.match_index + 1);
  peer.needs_snapshot = true;
  peer.min_snapshot_index = last_applied_;
  peers_needing_snapshot_.push_back(peer.id);
}

inline void Raft::sending_snapshot(NodeId peer_id, Index last_included_index) {
  Peer* peer = find_peer(peer_id);
  if (peer != nullptr && peer->needs_snapshot) peer->min_snapshot_index = last_included_index;
}

inline void Raft::snapshot_ended(std::uint64_t, NodeId peer_id, Index installed_index) {
  Peer* peer = find_peer(peer_id);
  if (role_ != Role::kLeader || peer == nullptr || !peer->needs_snapshot) return;
  peer->needs_snapshot = false;
  peer->min_snapshot_index = {};
  start_probing(*peer, std::max(peer->match_index, installed_index) + 1);
}

// Returns the index up to which the log may be deleted. A leader keeps the entry at each member's
// match_index, because the next AppendEntries needs its term. For a member that is being sent a
// snapshot, the leader keeps the log from the snapshot's last entry on.
inline Index Raft::compactable_index() const {
  if (role_ != Role::kLeader) return std::min(leader_compactable_index_, last_applied_);
  Index index = last_applied_;
  for (const Peer& peer : peers_) {
    if (timeout_clock_at_tick_ms_ - peer.last_contact_at_ms > config_.keep_log_for_ms) continue;
    const Index oldest_needed_index =
        peer.needs_snapshot ? peer.min_snapshot_index : peer.match_index;
    index = std::min(index, oldest_needed_index - (oldest_needed_index == Index{} ? 0 : 1));
  }
  return index;
}

inline void Raft::send_entries(Peer& peer, Index prev_log_index, Term prev_log_term,
                               std::vector<Entry> entries) {
  AppendEntries request{prev_log_index,   prev_log_term,       commit_index_,
                        last_sent_round_, compactable_index(), std::move(entries)};
  request.catch_up_index = peer.catch_up_index;
  peer.commit_index_sent = commit_index_;
  if (peer.is_pipelining) {
    std::size_t size_bytes = 0;
    for (const Entry& entry : request.entries) size_bytes += entry.size_bytes();
    peer.inflight_appends.push_back(
        {request.entries.back().index, size_bytes, timeout_clock_at_tick_ms_});
    peer.inflight_size_bytes += size_bytes;
    peer.next_index = request.entries.back().index + 1;
    peer.prev_log_term = request.entries.back().term;
  } else {
    peer.is_probe_pending = true;
  }
  send(peer.id, current_term_, std::move(request));
}

inline void Raft::fetched(std::uint64_t, NodeId peer_id, Term prev_log_term,
                          std::vector<Entry> entries) {
  Peer* peer = find_peer(peer_id);
  if (peer == nullptr || peer->fetch_first_index == Index{}) return;
  if (!entries.empty() && entries.front().index != peer->fetch_first_index) return;  // stale result
  const Index from_index = std::exchange(peer->fetch_first_index, Index{});
  if (role_ != Role::kLeader || peer->needs_snapshot) return;
  // An owner need not keep the term of its last compacted entry.
  const bool follows_compacted_entry = from_index > Index{1} && from_index <= first_index_;
  if (follows_compacted_entry && (entries.empty() || prev_log_term == Term{}))
    return schedule_snapshot(*peer);
  if (entries.empty()) return;
  // The peer may have advanced in the meantime; send only what it still needs next.
  if (from_index == peer->next_index) {
    std::erase_if(entries,
                  [&](const Entry& entry) { return entry.index > peer->fetch_last_index; });
    send_entries(*peer, from_index - 1, prev_log_term, std::move(entries));
  }
  replicate(*peer);
}

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const AppendEntriesReply& reply) {
  if (role_ != Role::kLeader) return;
  Peer& peer = *find_peer(message.from);
  if (reply.round < peer.min_valid_reply_round) return;
  if (reply.success && reply.match_index > log_.last_index())
    return on_conflict(now_ms, peer.id,
                       "a follower acknowledged entries that its leader does not have");
  // Record the acknowledged heartbeat round, unless it is outdated or was never sent.
  if (reply.round >= peer.acked_round && reply.round <= last_sent_round_) {
    peer.acked_round = reply.round;
    peer.vote_withhold_ms = reply.withhold_ms;
  }
  process_heartbeat_acks(now_ms);
  if (reply.success) {
    advance_match_index(peer, reply);
    confirm_reads(now_ms);
  } else if (proves_lost_entries(peer, reply)) {
    restart_replication(now_ms, peer, reply);
  } else if (reply.is_empty && peer.match_index == Index{}) {
    schedule_snapshot_for_empty_peer(peer, reply);
  } else {
    lower_next_index(peer, reply);
  }
  replicate(peer);
  advance_leadership_transfer(0);
}

inline void Raft::advance_match_index(Peer& peer, const AppendEntriesReply& reply) {
  const Index match_index = reply.match_index;
  // Resume pipelining only if this reply answers the current probe. An older reply does not show
  // where the logs match, so the peer could reject all the pipelined entries again.
  const bool is_reply_to_probe =
      match_index > peer.match_index || reply.round >= peer.first_probe_round;
  if (!peer.is_pipelining && is_reply_to_probe && !peer.needs_snapshot) {
    peer.is_pipelining = true;
    peer.is_probe_pending = false;
    peer.next_index = std::max(peer.match_index, match_index) + 1;
    peer.prev_log_term = {};
  }
  if (!peer.inflight_appends.empty() && peer.inflight_appends.front().last_index <= match_index) {
    // It falls only slowly, because entries that were sent twice are acknowledged without a sync.
    peer.last_ack_delay_ms =
        std::max(peer.last_ack_delay_ms * 3 / 4,
                 timeout_clock_at_tick_ms_ - peer.inflight_appends.front().sent_at_ms);
  }
  while (!peer.inflight_appends.empty() &&
         peer.inflight_appends.front().last_index <= match_index) {
    peer.inflight_size_bytes -= peer.inflight_appends.front().size_bytes;
    peer.inflight_appends.pop_front();
  }
  if (match_index <= peer.match_index) return;
  peer.match_index = match_index;
  peer.match_term = log_.knows(match_index) ? log_.term_at(match_index) : Term{};
  peer.last_match_advance_round = last_sent_round_;
  if (match_index >= peer.catch_up_index) peer.catch_up_index = {};
  if (peer.next_index <= match_index) {
    peer.next_index = match_index + 1;
    peer.prev_log_term = {};
  }
  advance_commit();
}

// Lowers the peer's next_index after a refused AppendEntries, using the conflict hint (§5.3).
inline void Raft::lower_next_index(Peer& peer, const AppendEntriesReply& reply) {
  const bool is_stale_reply = peer.needs_snapshot || reply.rejected_index <= peer.match_index ||
                              reply.rejected_index >= peer.next_index ||
                              (!peer.is_pipelining && reply.rejected_index + 1 != peer.next_index);
  if (is_stale_reply) return;
  Index next_index = reply.conflict_index;
  if (reply.conflict_term != Term{}) {
    // Look for our last entry of conflict_term. The follower's log may match ours up to that entry.
    Index index = std::min(reply.rejected_index, log_.last_index());
    while (index > log_.base_index() && log_.term_at(index) > reply.conflict_term) {
      index = index - 1;
    }
    const bool log_has_conflict_term =
        log_.knows(index) && log_.term_at(index) == reply.conflict_term;
    if (index >= next_index && log_has_conflict_term) next_index = index + 1;
  }
  start_probing(peer, std::clamp(next_index, peer.match_index + 1, reply.rejected_index));
}

// Stops pipelining to `peer`, and continues at `next_index` with one AppendEntries at a time.
inline void Raft::start_probing(Peer& peer, Index next_index) {
  peer.is_pipelining = false;
  peer.is_probe_pending = false;
  peer.first_probe_round = last_sent_round_ + 1;
  peer.fetch_first_index = {};
  peer.inflight_appends.clear();
  peer.inflight_size_bytes = 0;
  peer.next_index = next_index;
  peer.prev_log_term = {};
}

// Returns the highest value that a majority of the voters has reached. `own_value` is this node's
// value, and `value_of_peer(peer)` is a peer's. A joint configuration needs a majority of both the
// old and the new voters (§6).
template <class ValueOfPeer>
std::uint64_t Raft::value_reached_by_majority(std::uint64_t own_value, ValueOfPeer value_of_peer) {
  const Configuration& current_config = configuration();
  const std::uint64_t majority_value =
      value_reached_by_majority_of(current_config.voters, own_value, value_of_peer);
  if (!current_config.is_joint()) return majority_value;
  return std::min(majority_value,
                  value_reached_by_majority_of(current_config.outgoing, own_value, value_of_peer));
}

template <class ValueOfPeer>
std::uint64_t Raft::value_reached_by_majority_of(const std::vector<NodeId>& voters,
                                                 std::uint64_t own_value,
                                                 ValueOfPeer value_of_peer) {
  if (voters.empty()) return 0;
  majority_sort_buffer_.clear();
  for (const NodeId voter : voters) {
    majority_sort_buffer_.push_back(voter == config_.id ? own_value
                                                        : value_of_peer(*find_peer(voter)));
  }
  std::sort(majority_sort_buffer_.begin(), majority_sort_buffer_.end(), std::greater<>());
  return majority_sort_buffer_[voters.size() / 2];
}

// Advances the commit index to the last entry of this term that is on a majority of disks. This
// commits all earlier entries, too (§5.3, §5.4.2).
inline void Raft::advance_commit() {
  const Index majority_index{value_reached_by_majority(durable_index_.value, [](const Peer& peer) {
    return peer.catch_up_index == Index{} ? peer.match_index.value : 0;
  })};
  if (majority_index <= commit_index_ || majority_index < term_start_index_) return;
  commit_index_ = majority_index;
}

inline void Raft::unreachable(std::uint64_t now_ms, NodeId peer_id) {
  if (role_ == Role::kLeader) {
    Peer* peer = find_peer(peer_id);
    if (peer != nullptr && !peer->needs_snapshot) start_probing(*peer, peer->match_index + 1);
  } else if (role_ == Role::kFollower && leader_ == peer_id && leader_ != NodeId{}) {
    has_lost_leader_connection_ = true;
    // All followers notice the broken connection at the same moment; a random delay keeps them from
    // splitting the vote.
    early_election_at_ms_ =
        withhold_votes_until_ms_ + random_() % (config_.election_timeout_min_ms / 4 + 1);
    set_leader(now_ms, {});
  }
}

// ---- Members ------------------------------------------------------------------------------------

// Switches to the configuration of the entry `index`, which was just appended (§6).
inline void Raft::adopt_configuration(Index index, Configuration configuration) {
  // A committed configuration can't be truncated, so older ones are not needed any more.
  while (configurations_.size() > 1 && configurations_[1].index <= commit_index_) {
    configurations_.pop_front();
  }
  configurations_.push_back({index, std::move(configuration)});
  update_peers();
}

inline void Raft::forget_configurations_from(Index from_index) {
  if (configuration_index() < from_index) return;
  while (configuration_index() >= from_index) configurations_.pop_back();
  update_peers();
}

// Makes peers_ match the current configuration. Remaining peers keep their progress.
inline void Raft::update_peers() {
  const Configuration& current_config = configuration();
  std::erase_if(peers_, [&](const Peer& peer) { return !current_config.has(peer.id); });
  for (const std::vector<NodeId>* members :
       {&current_config.voters, &current_config.outgoing, &current_config.learners}) {
    for (const NodeId member : *members) {
      if (member == config_.id || find_peer(member) != nullptr) continue;
      Peer& peer = peers_.emplace_back();
      peer.id = member;
      peer.next_index = log_.last_index() + 1;
      peer.last_contact_at_ms = timeout_clock_at_tick_ms_;
    }
  }
  if (leadership_transfer_ && find_peer(leadership_transfer_->target_id) == nullptr)
    leadership_transfer_.reset();
}

inline bool Raft::should_advance_configuration() const {
  if (role_ != Role::kLeader ||
      commit_index_ < std::max(configuration_index(), term_start_index_)) {
    return false;
  }
  return configuration().is_joint() || !is_voter();
}

// Takes the next step of a membership change (§6). When C_old,new has committed, the leader appends
// C_new. When C_new has committed, a leader that is not part of it steps down.
inline void Raft::advance_configuration(std::uint64_t now_ms) {
  if (!configuration().is_joint()) return step_down_as_removed(now_ms);
  Configuration new_config = configuration();
  new_config.outgoing.clear();
  append_configuration(std::move(new_config));
}

// Steps down because this leader is no longer a voter (thesis 4.2.2). The leader gives up its lease
// and sends TimeoutNow, so that its successor need not wait for an election timeout.
inline void Raft::step_down_as_removed(std::uint64_t now_ms) {
  const Peer* successor = most_advanced_voter();
  if (successor != nullptr) send(successor->id, current_term_, TimeoutNow{});
  become_follower(now_ms, current_term_, {});
}

// Returns the other voter with the highest match_index, or null if there is none. In a tie, the one
// that answered the latest heartbeat round wins.
inline Raft::Peer* Raft::most_advanced_voter() {
  Peer* best_voter = nullptr;
  const auto progress_of = [](const Peer& peer) {
    return std::pair(peer.match_index, peer.acked_round);
  };
  for (Peer& peer : peers_) {
    const std::vector<NodeId>& voters = configuration().voters;
    if (std::find(voters.begin(), voters.end(), peer.id) == voters.end()) continue;
    if (best_voter == nullptr || progress_of(*best_voter) < progress_of(peer)) best_voter = &peer;
  }
  return best_voter;
}

// ---- Snapshots (§7) -----------------------------------------------------------------------------

inline void Raft::handle(std::uint64_t now_ms, const Message& message,
                         const InstallSnapshot& request) {
  if (is_leader()) return on_conflict(now_ms, message.from, "two leaders in one term (§5.2)");
  follow_leader(now_ms, message.from, last_received_round_);
  // If our log contains the snapshot's last entry, only advance the commit index to that entry
  // (§5.3).
  const Snapshot& snapshot = request.snapshot;
  const Index index = snapshot.last_included_index;
  if (!needs(snapshot)) refused_entry_ = {};
  if (snapshot_being_installed_ || index <= commit_index_ || !log_.knows(index)) return;
  if (log_.term_at(index) != snapshot.last_included_term) return;
  leader_match_index_ = std::max(leader_match_index_, index);
  commit_index_ = index;
}

inline bool Raft::needs(const Snapshot& snapshot) const {
  const Index index = snapshot.last_included_index;
  if (has_halted()) return false;
  if (is_empty_) return !snapshot_being_installed_ && index >= commit_index_;
  if (role_ == Role::kLeader || snapshot_being_installed_ || index <= commit_index_) return false;
  return !log_.knows(index) || log_.term_at(index) != snapshot.last_included_term;
}

inline bool Raft::begin_install(std::uint64_t now_ms, const Snapshot& snapshot) {
  if (!needs(snapshot)) return false;
  require(next_write_index_ > log_.last_index(),
          "a snapshot is installed before the log was handed out");
  if (role_ != Role::kFollower) become_follower(now_ms, current_term_, {});
  snapshot_being_installed_ = snapshot;
  return true;
}

// Discards the entire log and continues from the snapshot (Figure 13, steps 7 and 8). No committed
// entry is lost, because a node accepts only a snapshot that covers its commit index.
inline void Raft::installed(std::uint64_t) {
  require(snapshot_being_installed_.has_value(), "installed() was called without begin_install()");
  require(last_applying_index_ == last_applied_,
          "a snapshot was installed while entries were being applied");
  Snapshot snapshot = *std::exchange(snapshot_being_installed_, std::nullopt);
  const Index index = snapshot.last_included_index;
  log_.reset(index, snapshot.last_included_term);
  commit_index_ = last_applied_ = last_applying_index_ = durable_index_ = leader_match_index_ =
      index;
  first_index_ = next_write_index_ = index + 1;
  for (PendingWrite& write : pending_writes_) write.last_index = std::min(write.last_index, index);
  // If the snapshot records no membership, the initial members still are the voters.
  if (snapshot.configuration == Configuration{}) snapshot.configuration.voters = config_.voters;
  configurations_.assign(1, {snapshot.configuration_index, std::move(snapshot.configuration)});
  update_peers();
  is_empty_ = std::exchange(is_deleting_replica_data_, false);
  refused_entry_ = {};
  end_catch_up_if_done();
  if (leader_ != NodeId{} && !is_empty_) acknowledge_append();
}

// ---- Empty replicas -----------------------------------------------------------------------------

// Turns this removed node into an empty replica, which has no data. A candidate with an old
// configuration may still ask for its vote, but it must refuse: without a log to compare, it could
// help to elect a leader that lacks committed entries. The replica votes again once it has been
// added back and has received a snapshot.
inline std::optional<Snapshot> Raft::begin_drop(std::uint64_t now_ms) {
  const bool has_unfinished_work =
      last_applied_ != commit_index_ || !pending_writes_.empty() || has_ready();
  if (is_leader() || snapshot_being_installed_ || is_empty_ || has_unfinished_work ||
      has_halted() || last_applied_ == Index{})
    return {};
  become_follower(now_ms, current_term_, {});
  is_empty_ = is_deleting_replica_data_ = true;
  snapshot_being_installed_ = Snapshot{last_applied_, log_.term_at(last_applied_), {}, {}};
  for (const auto& [index, configuration_at_index] : configurations_) {
    if (index == Index{} || index > last_applied_) continue;
    snapshot_being_installed_->configuration = configuration_at_index;
    snapshot_being_installed_->configuration_index = index;
  }
  return snapshot_being_installed_;
}

inline void Raft::reject_append_as_empty(Index prev_log_index) {
  AppendEntriesReply reply;
  reply.is_empty = true;
  reply.round = last_received_round_;
  reply.withhold_ms = static_cast<std::uint32_t>(config_.vote_withhold_ms);
  reply.rejected_index = prev_log_index;
  send_when_durable(leader_, reply);
}

// Requests a snapshot for a peer that reports that its data was deleted. Ignores replies from
// before probing began, because the peer may have installed a snapshot since.
inline void Raft::schedule_snapshot_for_empty_peer(Peer& peer, const AppendEntriesReply& reply) {
  if (peer.needs_snapshot || reply.round < peer.first_probe_round) return;
  const bool is_configuration_applied = last_applied_ >= configuration_index();
  if (is_configuration_applied || configuration().is_voter(peer.id)) schedule_snapshot(peer);
}

// ---- Members that have forgotten entries --------------------------------------------------------

// The paper assumes that a disk never loses synced data. If a disk does lose data, its node could
// help to elect a leader that lacks committed entries. Only the leader can tell such a loss from a
// normal restart:
//
//   leader                                                member
//   match_index is 90      ── heartbeat ───────────────>  its log ends at 40
//   proves_lost_entries()  <── refusal ─────────────────
//   restart_replication()  ── catch_up_index ──────────>  begin_catch_up(): it does not vote
//                          ── entries, or a snapshot ──>  end_catch_up_if_done()
//
// The member's replies still count for leases and for check quorum. This is safe, because both rely
// only on the promise that the member will not vote soon. The leader thus stays in office while the
// member catches up.

// Returns whether a rejected AppendEntries proves that the peer has lost acknowledged entries. The
// rejection must be from a later heartbeat round than the acknowledgement. Otherwise it could just
// be an old message that arrived late.
inline bool Raft::proves_lost_entries(const Peer& peer, const AppendEntriesReply& reply) {
  return reply.rejected_index != Index{} && reply.rejected_index <= peer.match_index &&
         reply.round > peer.last_match_advance_round;
}

// Restarts replication to a peer that has lost entries. The peer must catch up to the end of our
// log. That covers all committed entries, and all entries that the peer acknowledged to us.
inline void Raft::restart_replication(std::uint64_t now_ms, Peer& peer,
                                      const AppendEntriesReply& reply) {
  peer.catch_up_index = log_.last_index();
  peer.match_index = {};
  peer.match_term = {};
  peer.min_valid_reply_round = last_sent_round_ + 1;
  start_probing(peer, reply.rejected_index + 1);
  lower_next_index(peer, reply);
  broadcast_heartbeat(now_ms);
}

inline void Raft::begin_catch_up(Position target_position) {
  if (target_position <= std::max(catch_up_position_, durable_position()))
    return;  // a repeated or late message
  catch_up_position_ = target_position;
  schedule_hard_state_write();
}

// Allows voting again if this node has recovered its lost entries. Recovery is complete when the
// log on disk reaches catch_up_position_, or contains an entry of a later term.
inline void Raft::end_catch_up_if_done() {
  if (has_forgotten() && durable_position() >= catch_up_position_) catch_up_position_ = {};
}

// Returns whether the leader has another entry than we have committed. It is enough to compare the
// last committed index that the request covers (Log Matching, §5.3).
inline bool Raft::contradicts_commit(const AppendEntries& request) const {
  if (request.prev_log_index > commit_index_) return false;
  const Index index = std::min(request.prev_log_index + request.entries.size(), commit_index_);
  const Term term = index == request.prev_log_index
                        ? request.prev_log_term
                        : request.entries[index - request.prev_log_index - 1].term;
  return log_.knows(index) ? term != log_.term_at(index) : term > log_.term_at(log_.base_index());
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
  last_sync_at_ms_ = timeout_clock_at_tick_ms_;
  if (role_ == Role::kLeader && !pending_writes_.empty())
    note_sync_duration(timeout_clock_at_tick_ms_ - pending_writes_.front().issued_at_ms);
  bool has_durable_index_advanced = false;
  while (!pending_writes_.empty() && pending_writes_.front().id <= write_id) {
    has_durable_index_advanced =
        has_durable_index_advanced || pending_writes_.front().last_index > durable_index_;
    durable_index_ = std::max(durable_index_, pending_writes_.front().last_index);
    expect_busy_disk(pending_writes_.front().size_bytes);
    pending_writes_.pop_front();
  }
  std::erase_if(messages_awaiting_sync_, [&](MessageAwaitingSync& waiting_message) {
    if (waiting_message.write_id > write_id) return false;
    // Drop messages of an older term, such as votes, which are useless by now.
    if (waiting_message.message.term == current_term_)
      outbox_.push_back(std::move(waiting_message.message));
    return true;
  });
  if (role_ == Role::kCandidate) count_votes(now_ms);
  if (!has_durable_index_advanced) return;
  end_catch_up_if_done();
  if (role_ == Role::kLeader) {
    advance_commit();
    confirm_reads(now_ms);
  } else if (leader_ != NodeId{} && leader_ != config_.id) {
    acknowledge_append();
  }
}

// Returns whether `peer` has synced entries that this leader has not, and takes under 1/`factor` of
// the time that our oldest pending write has waited.
inline bool Raft::is_faster(const Peer& peer, std::uint64_t factor) const {
  const std::uint64_t waited_ms = timeout_clock_at_tick_ms_ - pending_writes_.front().issued_at_ms;
  return peer.match_index > durable_index_ && factor * peer.last_ack_delay_ms < waited_ms;
}

inline bool Raft::has_faster_voter() const {
  return std::any_of(peers_.begin(), peers_.end(), [this](const Peer& peer) {
    return configuration().is_voter(peer.id) && is_faster(peer, kStalledSyncFactor);
  });
}

// Counts a leader's sync as slow if a majority without the leader is much faster. Any other sync
// halves the count, so that a few slow syncs among fast ones never add up.
inline void Raft::note_sync_duration(std::uint64_t duration_ms) {
  const auto one_if_faster = [this](const Peer& peer) {
    return is_faster(peer, kSlowSyncFactor) ? 1U : 0U;
  };
  if (duration_ms < kMinSlowSyncMs || value_reached_by_majority(0, one_if_faster) == 0) {
    slow_sync_count_ /= 2;
  } else if (slow_sync_count_++ == 0) {
    first_slow_sync_at_ms_ = timeout_clock_at_tick_ms_;
  }
}

// Postpones disk_stalled() by the time needed to write `size_bytes`. The delays of many small
// writes add up to at most kMaxDiskBacklogMs. Without that cap, a hung disk would go unnoticed for
// a long time after heavy load.
inline void Raft::expect_busy_disk(std::size_t size_bytes) {
  const std::uint64_t write_duration_ms = size_bytes / kSlowDiskBytesPerMs;
  const std::uint64_t extended_busy_until_ms =
      std::max(disk_busy_until_ms_, timeout_clock_at_tick_ms_) + write_duration_ms;
  const std::uint64_t max_busy_until_ms =
      timeout_clock_at_tick_ms_ + std::max(write_duration_ms, kMaxDiskBacklogMs);
  disk_busy_until_ms_ =
      std::max(disk_busy_until_ms_, std::min(extended_busy_until_ms, max_busy_until_ms));
}

inline void Raft::hand_out_again() { last_applying_index_ = last_applied_; }

inline void Raft::applied(std::uint64_t, Index index) {
  require(index <= last_applying_index_ && index >= last_applied_,
          "applied() was called with an index that was not handed out");
  last_applied_ = index;
  trim_in_memory_log();
  if (leadership_transfer_ && leadership_transfer_->waits_for_apply) advance_leadership_transfer(0);
}

// ---- Leases and reads ---------------------------------------------------------------------------

// Returns whether this leader may serve reads without asking a majority. The leader has no lease
// until this term's no-op has committed. Before that, a follower may lack the latest membership
// change, and could win an election with the old voters.
inline bool Raft::has_lease(std::uint64_t now_ms) const {
  if (role_ != Role::kLeader || !config_.lease_reads || is_lease_forfeited_) return false;
  if (commit_index_ < term_start_index_) return false;
  return is_only_voter() || now_ms < lease_until_ms_;
}

inline std::optional<Index> Raft::lease_read(std::uint64_t now_ms) {
  if (!has_lease(now_ms)) return std::nullopt;
  last_lease_read_at_ms_ = timeout_clock_at_tick_ms_;
  return commit_index_;
}

inline bool Raft::read(std::uint64_t now_ms, std::uint64_t id) {
  if (role_ != Role::kLeader) return false;
  // A new leader's commit index may be out of date (§8). So the read waits at least for this term's
  // no-op, which follows every entry that earlier leaders have committed.
  const Index index = std::max(commit_index_, term_start_index_);
  if (has_lease(now_ms)) {
    read_results_.push_back({id, true, index});
    return true;
  }
  last_active_at_ms_ = timeout_clock_at_tick_ms_;
  waiting_reads_.push_back({id, 0, index});
  start_read_round(now_ms);
  return true;
}

// Starts a heartbeat round for the waiting reads, unless one is in flight for earlier reads. One
// round serves all reads that arrived before it was sent; later reads wait for the next round.
inline void Raft::start_read_round(std::uint64_t now_ms) {
  if (!waiting_reads_.empty() && waiting_reads_.front().confirming_round == 0)
    broadcast_heartbeat(now_ms);
}

// Renews the lease and confirms reads if a majority has answered a new heartbeat round. The lease
// starts when that round was SENT (thesis 6.4.1).
inline void Raft::process_heartbeat_acks(std::uint64_t now_ms) {
  const std::uint64_t majority_acked_round = value_reached_by_majority(
      last_sent_round_, [](const Peer& peer) { return peer.acked_round; });
  std::uint64_t min_vote_withhold_ms = config_.vote_withhold_ms;
  for (const Peer& peer : peers_) {
    if (peer.acked_round != 0 && configuration().is_voter(peer.id))
      min_vote_withhold_ms = std::min(min_vote_withhold_ms, peer.vote_withhold_ms);
  }
  if (unconfirmed_rounds_.empty() || majority_acked_round < unconfirmed_rounds_.front().number)
    return;
  while (unconfirmed_rounds_.front().number < majority_acked_round) unconfirmed_rounds_.pop_front();
  confirmed_round_sent_at_ms_ = unconfirmed_rounds_.front().sent_at_ms;
  unconfirmed_rounds_.pop_front();
  lease_until_ms_ =
      confirmed_round_sent_at_ms_ + std::min(config_.lease_ms, min_vote_withhold_ms * 85 / 100);
  election_timer_started_at_ms_ = timeout_clock_ms(now_ms);
  confirm_reads(now_ms);
}

// A read also waits until its index is committed. Otherwise the next leader could have a shorter
// log, and the owner would wait for an index that no entry has.
inline void Raft::confirm_reads(std::uint64_t now_ms) {
  const std::uint64_t confirmed_round = last_sent_round_ - unconfirmed_rounds_.size();
  while (!waiting_reads_.empty()) {
    const WaitingRead& read = waiting_reads_.front();
    if (read.confirming_round == 0 || read.confirming_round > confirmed_round) break;
    if (read.read_index > commit_index_) break;
    read_results_.push_back({read.id, true, read.read_index, read.confirming_round});
    waiting_reads_.pop_front();
  }
  start_read_round(now_ms);
}

// ---- Transfer -----------------------------------------------------------------------------------

inline void Raft::transfer_leadership(std::uint64_t, NodeId to, bool waits_for_apply) {
  if (role_ != Role::kLeader || leadership_transfer_) return;
  const Peer* target = to == NodeId{} ? most_advanced_voter() : find_peer(to);
  if (target == nullptr || !configuration().is_voter(target->id)) return;
  leadership_transfer_ = LeadershipTransfer{target->id, 0, 0, waits_for_apply};
  advance_leadership_transfer(0);
}

// Continues a leadership transfer, or abandons it after an election timeout (thesis 3.10).
// TimeoutNow is sent when the target has the complete log, and is repeated because it may be lost.
// From then on, the target could be elected at any moment, and lease reads here would return stale
// data. So this leader gives up its lease for the rest of the term, even if the transfer fails.
inline void Raft::advance_leadership_transfer(std::uint64_t elapsed_ms) {
  if (!leadership_transfer_) return;
  LeadershipTransfer& transfer = *leadership_transfer_;
  transfer.elapsed_ms += elapsed_ms;
  if (transfer.elapsed_ms >= config_.election_timeout_max_ms) {
    has_transfer_failed_ = true;
    slow_sync_count_ = 0;  // serve clients for a while before the next attempt
    return leadership_transfer_.reset();
  }
  const Peer* peer = find_peer(transfer.target_id);
  if (transfer.elapsed_ms < transfer.next_timeout_now_ms) return;
  if (peer->match_index < log_.last_index()) return;
  const bool may_still_wait_for_apply = transfer.elapsed_ms < config_.election_timeout_max_ms / 2;
  if (transfer.waits_for_apply && may_still_wait_for_apply && last_applied_ < log_.last_index())
    return;
  transfer.next_timeout_now_ms = transfer.elapsed_ms + config_.heartbeat_interval_ms;
  is_lease_forfeited_ = true;
  lease_until_ms_ = 0;
  send(peer->id, current_term_, TimeoutNow{});
}

}  // namespace seshat::raft

#endif  // SESHAT_RAFT_HPP
