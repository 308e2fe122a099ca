// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/history.hpp - notices that two replicas have committed different entries.
//
// A node on an old copy of its disk can help to elect a leader that lacks committed entries. The
// group then has two histories:
//
//   index     100   101 ... 1100 ... 9000
//   node 2    t3    t3  ... t3               it was away
//   node 1    t3    t4  ... t4   ... t4      it was set back to entry 100
//
// Raft notices this only while both logs have the entries. After a compaction, node 1 would send a
// snapshot, and silently replace the other history. So each node remembers where the latest terms
// began, and compares that with the status of its peers. Terms never fall within one history, so
// "term 4 began at 101" contradicts "entry 1100 has term 3".
//
// Threads: none inside. No I/O.
#ifndef SESHAT_CLUSTER_HISTORY_HPP
#define SESHAT_CLUSTER_HISTORY_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/hash.hpp"
#include "seshat/base/text.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Where the latest terms began in the committed log of one replica.
class TermHistory {
 public:
  explicit TermHistory(GroupId group) : group_(group) {}

  // Takes this group's part of NodeIdentity::term_starts.
  void restore(std::vector<TermStart> starts) {
    std::erase_if(starts, [this](const TermStart& start) { return start.group != group_; });
    starts_ = std::move(starts);
  }
  // Records committed `entries`, which follow an entry of `previous_term`. Entries may be repeated.
  void on_committed(Term previous_term, const std::vector<raft::Entry>& entries);
  [[nodiscard]] const std::vector<TermStart>& starts() const { return starts_; }
  // Returns whether starts() has changed since the last call.
  [[nodiscard]] bool take_changed_flag() { return std::exchange(has_changed_, false); }

  // Returns whether `peer` has provably committed other entries than this replica, whose last
  // committed entry is at `own_commit`.
  [[nodiscard]] bool conflicts_with(raft::Position own_commit, const GroupStatus& peer) const;

 private:
  static constexpr std::size_t kMaxTerms = 64;      // older terms are forgotten
  static constexpr std::size_t kHashedBytes = 256;  // they include the leader's time

  // Returns whether one log can't have both entries. Returns false if a shard was recovered between
  // them, because the operator has then accepted a loss.
  [[nodiscard]] static bool contradict(raft::Position a, raft::Position b) {
    if (b < a) std::swap(a, b);
    return a.term != Term{} && a.term < b.term && a.index >= b.index &&
           b.term - a.term < raft::Raft::kRecoveryTermIncrement / 2;
  }
  // Returns whether two leaders have used one term. An old disk has forgotten its term, too.
  [[nodiscard]] static bool is_term_reused(const TermStart& a, const TermStart& b) {
    const bool have_hashes = a.next_entry_hash != 0 && b.next_entry_hash != 0;
    return a.term == b.term &&
           (a.index != b.index || (have_hashes && a.next_entry_hash != b.next_entry_hash));
  }

  GroupId group_;
  std::vector<TermStart> starts_;
  bool has_changed_ = false;
};

inline void TermHistory::on_committed(Term previous_term, const std::vector<raft::Entry>& entries) {
  const auto is_second_entry = [this](const raft::Entry& entry) {
    return !starts_.empty() && entry.index == starts_.back().index + 1 &&
           entry.term == starts_.back().term;
  };
  if (entries.back().term == previous_term && !is_second_entry(entries.front())) return;
  for (const raft::Entry& entry : entries) {
    const bool is_first_entry = std::exchange(previous_term, entry.term) != entry.term;
    if (is_first_entry && (starts_.empty() || entry.term > starts_.back().term)) {
      if (starts_.size() >= kMaxTerms) starts_.erase(starts_.begin());
      starts_.push_back({group_, entry.term, entry.index});
      has_changed_ = true;
    } else if (is_second_entry(entry) && entry.data) {
      starts_.back().next_entry_hash =
          fnv1a(std::string_view(*entry.data).substr(0, kHashedBytes)) | 1;
      has_changed_ = true;
    }
  }
}

inline bool TermHistory::conflicts_with(raft::Position own_commit, const GroupStatus& peer) const {
  const TermStart peer_start = peer.term_start.value_or(TermStart{});
  const auto contradicts_peer = [&](raft::Position own) {
    return contradict(own, {peer.commit_term, peer.commit_index}) ||
           contradict(own, {peer_start.term, peer_start.index});
  };
  return contradicts_peer(own_commit) || std::ranges::any_of(starts_, [&](const TermStart& start) {
           return contradicts_peer({start.term, start.index}) || is_term_reused(start, peer_start);
         });
}

// A node's committed history as a line of text:
//
//   0,1,4,12,4,11,977 1,1,4,13001,3,7,4211,4,90,8143
//
// Each word describes a group: its id, 1 if the node is its current leader, the term and the index
// of the last committed entry, and then the term, index and hash of each TermStart. A regular
// backup stores such a summary. A later one shows whether a node has the entries of that backup, or
// is a copy that lacks them (cli/backup_schedule.hpp). The word "clone" may follow.
struct HistorySummary {
  struct Group {
    GroupId id;
    bool is_current_leader = false;  // so no later entry is committed anywhere
    raft::Position commit;
    std::vector<TermStart> term_starts = {};  // oldest first
  };
  std::vector<Group> groups;
  bool may_be_clone = false;  // the node has no peers, and its name leads to another machine

  // Parses the result of to_text(). Skips words that it does not understand.
  [[nodiscard]] static HistorySummary parse(std::string_view text);
  [[nodiscard]] std::string to_text() const;
  // Returns a copy with only the last term of each group, which is enough for `earlier` below.
  [[nodiscard]] HistorySummary shortened() const {
    HistorySummary copy = *this;
    for (Group& group : copy.groups) {
      if (!group.term_starts.empty()) group.term_starts = {TermStart(group.term_starts.back())};
    }
    return copy;
  }
  // Returns false if this history provably lacks an entry that `earlier` has committed, or if only
  // this one may be that of a clone.
  [[nodiscard]] bool may_continue(const HistorySummary& earlier) const;
};

inline HistorySummary HistorySummary::parse(std::string_view text) {
  HistorySummary summary;
  for (const std::string_view word : split(text, " ")) {
    if (word == "clone") summary.may_be_clone = true;
    std::vector<std::uint64_t> numbers;
    const std::vector<std::string_view> fields = split(word, ",");
    for (const std::string_view field : fields) {
      if (const auto number = parse_number<std::uint64_t>(field)) numbers.push_back(*number);
    }
    if (numbers.size() != fields.size() || numbers.size() < 4 || numbers.size() % 3 != 1) continue;
    Group group{GroupId{numbers[0]}, numbers[1] != 0, {Term{numbers[2]}, Index{numbers[3]}}};
    for (std::size_t i = 4; i < numbers.size(); i += 3)
      group.term_starts.push_back(
          {group.id, Term{numbers[i]}, Index{numbers[i + 1]}, numbers[i + 2]});
    summary.groups.push_back(std::move(group));
  }
  return summary;
}

inline std::string HistorySummary::to_text() const {
  std::string text;
  const auto append = [&](std::uint64_t number) { text += "," + std::to_string(number); };
  for (const Group& group : groups) {
    text += (text.empty() ? "" : " ") + std::to_string(group.id.value);
    append(group.is_current_leader ? 1 : 0);
    append(group.commit.term.value);
    append(group.commit.index.value);
    for (const TermStart& start : group.term_starts) {
      append(start.term.value);
      append(start.index.value);
      append(start.next_entry_hash);
    }
  }
  return may_be_clone ? text + " clone" : text;
}

inline bool HistorySummary::may_continue(const HistorySummary& earlier) const {
  if (may_be_clone && !earlier.may_be_clone) return false;
  return std::ranges::none_of(earlier.groups, [this](const Group& then) {
    const auto now = std::ranges::find(groups, then.id, &Group::id);
    if (now == groups.end()) return false;
    if (now->is_current_leader && now->commit < then.commit) return true;
    GroupStatus status;
    status.commit_term = then.commit.term;
    status.commit_index = then.commit.index;
    if (!then.term_starts.empty()) status.term_start = then.term_starts.back();
    TermHistory history(then.id);
    history.restore(now->term_starts);
    return history.conflicts_with(now->commit, status);
  });
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_HISTORY_HPP
