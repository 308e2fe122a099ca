// SPDX-License-Identifier: Apache-2.0
// seshat/peer/entry_queue.hpp - the send queue of AppendEntries messages for one peer.
//
// Consecutive messages of a group are merged while they wait, so small messages do not fill the
// queue. Messages are split again to fit a frame, so a large one does not block a slow link. The
// entries of a group keep their order, and the groups take turns.
//
// Threads: none inside.
#ifndef SESHAT_PEER_ENTRY_QUEUE_HPP
#define SESHAT_PEER_ENTRY_QUEUE_HPP

#include <algorithm>
#include <cstddef>
#include <deque>
#include <iterator>
#include <utility>

#include "seshat/format/records.hpp"

namespace seshat::peer_detail {

inline constexpr std::size_t kMessageOverheadBytes = 64;

// Returns the approximate size of a message, in memory and on the wire.
[[nodiscard]] inline std::size_t message_size_bytes(const raft::Message& message) {
  std::size_t size_bytes = kMessageOverheadBytes;
  if (const auto* append = std::get_if<raft::AppendEntries>(&message.body)) {
    for (const raft::Entry& entry : append->entries) size_bytes += entry.size_bytes();
  }
  return size_bytes;
}

// The AppendEntries messages that wait to be sent to one peer.
class AppendEntriesQueue {
 public:
  struct QueuedAppend {
    PeerMessage message;
    std::size_t size_bytes = 0;  // the result of message_size_bytes()

    [[nodiscard]] raft::AppendEntries& append_entries_rpc() {
      return std::get<raft::AppendEntries>(message.message.body);
    }
  };

  [[nodiscard]] bool empty() const { return queue_.empty(); }
  [[nodiscard]] std::size_t size() const { return queue_.size(); }
  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }
  [[nodiscard]] const QueuedAppend& front() const { return queue_.front(); }
  [[nodiscard]] bool has_message_for(GroupId group) const {
    return std::ranges::find(queue_, group, group_of) != queue_.end();
  }

  // Queues a message, which must have entries. Merges it with the group's last queued message if
  // their entries are consecutive.
  void push(QueuedAppend new_append) {
    size_bytes_ += new_append.size_bytes;
    const auto last_queued =
        std::ranges::find(queue_.rbegin(), queue_.rend(), group_of(new_append), group_of);
    if (last_queued == queue_.rend() || !can_merge(*last_queued, new_append))
      return queue_.push_back(std::move(new_append));
    raft::AppendEntries older_append = std::exchange(last_queued->append_entries_rpc(),
                                                     std::move(new_append.append_entries_rpc()));
    raft::AppendEntries& merged_append = last_queued->append_entries_rpc();
    std::ranges::move(merged_append.entries, std::back_inserter(older_append.entries));
    merged_append.entries = std::move(older_append.entries);
    merged_append.prev_log_index = older_append.prev_log_index;
    merged_append.prev_log_term = older_append.prev_log_term;
    last_queued->size_bytes += new_append.size_bytes - kMessageOverheadBytes;
    size_bytes_ -= kMessageOverheadBytes;
  }
  [[nodiscard]] PeerMessage pop() {
    size_bytes_ -= front().size_bytes;
    PeerMessage message = std::move(queue_.front().message);
    queue_.pop_front();
    raft::require(queue_.empty() == (size_bytes_ == 0),
                  "a peer's queue has miscounted its entries");
    return message;
  }
  // Splits the first message if it exceeds `max_size_bytes`. A single entry is never split.
  void split_front_to_fit(std::size_t max_size_bytes) {
    if (empty() || front().size_bytes <= max_size_bytes ||
        queue_.front().append_entries_rpc().entries.size() == 1)
      return;
    QueuedAppend remaining_part = std::move(queue_.front());
    queue_.pop_front();
    QueuedAppend first_part = split_off_first_entries(remaining_part, max_size_bytes);
    const auto next_append_of_group = std::ranges::find(queue_, group_of(remaining_part), group_of);
    queue_.insert(next_append_of_group, std::move(remaining_part));
    queue_.push_front(std::move(first_part));
    size_bytes_ += kMessageOverheadBytes;
  }

 private:
  [[nodiscard]] static GroupId group_of(const QueuedAppend& queued) { return queued.message.group; }
  // Returns whether two queued AppendEntries messages can be sent as one.
  [[nodiscard]] static bool can_merge(QueuedAppend& earlier, QueuedAppend& later) {
    const raft::Entry& last_entry = earlier.append_entries_rpc().entries.back();
    return earlier.message.message.term == later.message.message.term &&
           !earlier.append_entries_rpc().asks_for_times &&
           last_entry.index == later.append_entries_rpc().prev_log_index &&
           last_entry.term == later.append_entries_rpc().prev_log_term;
  }
  // Removes and returns the first entries of `remaining_part`: as many as fit into
  // `max_size_bytes`, but at least one. `remaining_part` must be larger than `max_size_bytes`.
  [[nodiscard]] static QueuedAppend split_off_first_entries(QueuedAppend& remaining_part,
                                                            std::size_t max_size_bytes) {
    raft::require(remaining_part.size_bytes > max_size_bytes, "a message that fits is split");
    std::vector<raft::Entry> entries =
        std::exchange(remaining_part.append_entries_rpc().entries, {});
    QueuedAppend first_part{remaining_part.message, kMessageOverheadBytes};
    auto next_entry = entries.begin();
    do {
      first_part.size_bytes += next_entry->size_bytes();
      first_part.append_entries_rpc().entries.push_back(std::move(*next_entry++));
    } while (first_part.size_bytes + next_entry->size_bytes() <= max_size_bytes);
    entries.erase(entries.begin(), next_entry);
    remaining_part.append_entries_rpc().entries = std::move(entries);
    remaining_part.append_entries_rpc().prev_log_index =
        first_part.append_entries_rpc().entries.back().index;
    remaining_part.append_entries_rpc().prev_log_term =
        first_part.append_entries_rpc().entries.back().term;
    remaining_part.size_bytes -= first_part.size_bytes - kMessageOverheadBytes;
    return first_part;
  }

  std::deque<QueuedAppend> queue_;
  std::size_t size_bytes_ = 0;
};

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_ENTRY_QUEUE_HPP
