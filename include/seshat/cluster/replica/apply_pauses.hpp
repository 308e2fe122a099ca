// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/replica/apply_pauses.hpp - the entries before which a replica stops applying for a moment.
//
//   committed:  7  8  9  10  11     apply 7 and 8 ──> callback ──> apply 9 to 11
//                     ^ a pause
//
// The callback sees the state just before the entry (server/requests/deferred_reads.hpp). Pauses
// are local: they are not in the log, and other replicas know nothing of them.
//
// Guarantees: Each callback is called once. If its entry is never committed, that happens at its
//             deadline.
// Bounds:     There is at most one pause for each write that this node has sent within a timeout.
// Threads:    the owner of the replica makes every call. A callback may add pauses.
#ifndef SESHAT_CLUSTER_REPLICA_APPLY_PAUSES_HPP
#define SESHAT_CLUSTER_REPLICA_APPLY_PAUSES_HPP

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <utility>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"

namespace seshat {

class ApplyPauses {
 public:
  // Gets the timestamp of the entry, or the reason why this node will not pause before it.
  using Callback = std::function<void(std::uint64_t time_ms, std::optional<Refusal> refusal)>;

  explicit ApplyPauses(NodeId self) : self_(self) {}

  [[nodiscard]] bool empty() const { return by_position_.empty() && by_request_id_.empty(); }
  // Adds a pause before an entry that this node has appended as the leader.
  void add(raft::Position position, std::uint64_t deadline_ms, Callback callback) {
    by_position_[position] = {deadline_ms, std::move(callback)};
  }
  // Adds a pause before a write that this node has forwarded (WriteOrigin::request_id).
  void add(std::uint64_t request_id, std::uint64_t deadline_ms, Callback callback) {
    by_request_id_[request_id] = {deadline_ms, std::move(callback)};
  }

  [[nodiscard]] bool has_pause_before(const raft::Entry& entry) {
    return by_position_.contains({entry.term, entry.index}) ||
           (!by_request_id_.empty() && by_request_id_.contains(decode_own_request_id(entry)));
  }
  // Calls the callback of `entry`, if it has one. All entries before it must be applied.
  void pause_before(const raft::Entry& entry) {
    if (empty()) return;
    const std::uint64_t request_id = decode_own_request_id(entry);
    if (const auto reached = by_position_.extract({entry.term, entry.index}))
      reached.mapped().callback(operation_.time_ms, std::nullopt);
    if (const auto reached = by_request_id_.extract(request_id))
      reached.mapped().callback(operation_.time_ms, std::nullopt);
  }
  void fail_overdue(std::uint64_t now_ms) {
    fail_until(by_position_, now_ms, Refusal::kTimeout);
    fail_until(by_request_id_, now_ms, Refusal::kTimeout);
  }
  void fail_all() {
    fail_until(by_position_, UINT64_MAX, Refusal::kOutcomeUnknown);
    fail_until(by_request_id_, UINT64_MAX, Refusal::kOutcomeUnknown);
  }

 private:
  struct Pause {
    std::uint64_t deadline_ms = 0;
    Callback callback;
  };

  // Decodes `entry` into operation_. Returns its request id if this node has forwarded it, or else 0.
  [[nodiscard]] std::uint64_t decode_own_request_id(const raft::Entry& entry) {
    const bool is_own = entry.type == raft::EntryType::kNormal && entry.data &&
                        codec::decode_operation_into(operation_, *entry.data) &&
                        operation_.origin.node == self_;
    return is_own ? operation_.origin.request_id : 0;
  }
  // Fails the oldest pauses while their deadlines are at most `time_ms`.
  template <class Key>
  static void fail_until(std::map<Key, Pause>& pauses, std::uint64_t time_ms, Refusal refusal) {
    while (!pauses.empty() && pauses.begin()->second.deadline_ms <= time_ms)
      pauses.extract(pauses.begin()).mapped().callback(0, refusal);
  }

  const NodeId self_;
  std::map<raft::Position, Pause> by_position_;
  std::map<std::uint64_t, Pause> by_request_id_;
  Operation operation_;  // kept to reuse its memory
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_REPLICA_APPLY_PAUSES_HPP
