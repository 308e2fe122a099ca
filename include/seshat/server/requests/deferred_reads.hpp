// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/deferred_reads.hpp - reads between two writes of a pipeline.
//
//   SET a 1; GET b; SET c 2       the log:    entry 7: SET a 1        entry 8: SET c 2
//                                 this node:  applies 7, runs GET b, applies 8
//
// GET must see entry 7, and must not see entry 8. If the second SET waited for it, each write would
// need a sync of its own. So the SET is proposed at once, and the GET is deferred: the client's own
// node pauses just before it applies entry 8 (cluster/replica/apply_pauses.hpp). No other replica runs the
// read. A node without a replica defers nothing, so its writes wait.
//
//   at the pause   the read is cheap, and its client has room     it runs at once
//                  otherwise                                      it takes a view, and runs on
//                                                                 another thread in its turn
//
// The read is linearizable without a read index, because entry 8 was proposed after the read
// arrived. Keys expire by the time of entry 8. That entry names the keys of the read, and the shard
// refuses it if they are locked or have moved. If a write is refused, the reads that depend on it
// become normal reads again. If the node misses the pause, as when it gets a snapshot, they fail.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_DEFERRED_READS_HPP
#define SESHAT_SERVER_REQUESTS_DEFERRED_READS_HPP

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "seshat/kv/shards/read_write_sets.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read.hpp"

namespace seshat::deferred_reads {

// The reads before one write.
struct Deferral {
  std::uint64_t id = 0;  // 0: there are none
  GroupId group;
  bool are_keys_in_entry = false;  // see Operation::deferred_read_keys
};

// Returns whether a write to `route` may start behind waiting reads. Nodes of 1.2 would ignore the
// keys of the reads. That is harmless only while the cluster has one shard, which locks no key.
[[nodiscard]] inline bool is_possible(const InFlightRequests& requests, const Route& route) {
  const ReplicatedStore& store = requests.host.store();
  return (store.cluster_version() >= ClusterVersion::k2_0 ||
          requests.routing.is_unsharded_cluster()) &&
         store.can_pause_before_writes(route.group);
}

// Defers the waiting reads before `write`. Sets `encoded_keys` for the entry of the write.
[[nodiscard]] inline Deferral begin(Request& write, std::string& encoded_keys) {
  InFlightRequests& requests = write.requests;
  const std::vector<Request*> reads = requests.order.defer_reads_before(write);
  if (reads.empty()) return {};
  const Deferral deferral{++requests.last_deferral_id, write.route.group,
                          requests.host.store().cluster_version() >= ClusterVersion::k2_0};
  ReadWriteSet all_keys{.uses_all_keys = requests.routing.is_unsharded_cluster()};
  for (Request* request : reads) {
    auto& read = static_cast<ReadRequest&>(*request);
    read.deferral_id = deferral.id;
    requests.reserve_for_deferred_read(
        read.sub_request_receiver != nullptr ? read.sub_request_receiver->parent_request() : read);
    if (all_keys.uses_all_keys) continue;
    const ReadWriteSet keys = read.keys();
    all_keys.uses_all_keys = keys.uses_all_keys;
    all_keys.keys.insert(all_keys.keys.end(), keys.keys.begin(), keys.keys.end());
  }
  if (deferral.are_keys_in_entry) encoded_keys = encode_lock_ids(all_keys);
  return deferral;
}

// Returns the deferred reads of `group` that `matches`, oldest first.
template <class Matches>
[[nodiscard]] std::vector<ReadRequest*> find_all(const InFlightRequests& requests, GroupId group,
                                                 Matches matches) {
  std::vector<ReadRequest*> reads;
  if (!requests.order.has_deferred_reads()) return reads;
  (void)requests.order.find([&](Request& request) {
    if (request.state() == Request::State::kDeferred && request.route.group == group &&
        matches(static_cast<ReadRequest&>(request)))
      reads.push_back(&static_cast<ReadRequest&>(request));
    return false;
  });
  return reads;
}

// Fails the reads that still wait for their pause. The newest goes first, so that none is deleted
// before its turn.
inline void fail(InFlightRequests& requests, const Deferral& deferral, Refusal refusal) {
  std::vector<ReadRequest*> reads =
      find_all(requests, deferral.group, [&](const ReadRequest& read) {
        return read.deferral_id == deferral.id && !read.has_reached_pause();
      });
  for (; !reads.empty(); reads.pop_back()) reads.back()->refuse(refusal);
}

// Runs the reads, or gives them views. The replica is about to apply their write.
inline void on_pause(InFlightRequests& requests, const Deferral& deferral, std::uint64_t time_ms) {
  std::vector<ReadRequest*> reads;
  bool is_earlier_write_unfinished = false;  // it may yet turn out to be refused
  (void)requests.order.find([&](Request& request) {
    if (request.route.group != deferral.group) return false;
    if (request.state() != Request::State::kDeferred) {
      is_earlier_write_unfinished = is_earlier_write_unfinished || reads.empty();
      return !reads.empty();
    }
    auto& read = static_cast<ReadRequest&>(request);
    if (read.deferral_id == deferral.id) reads.push_back(&read);
    return read.deferral_id > deferral.id;
  });
  ReplicatedStore& store = requests.host.store();
  const ShardAccessState& access_state = *store.access_state(deferral.group).current();
  const auto is_allowed = [&](const ReadRequest* read) {
    return access_state.can_skip_key_checks(read->route.routing_epoch) ||
           access_state.check_access(read->keys(), read->route.routing_epoch) ==
               ShardAccessState::AccessDecision::kAllowed;
  };
  if (!std::ranges::all_of(reads, is_allowed)) {
    if (!deferral.are_keys_in_entry) fail(requests, deferral, Refusal::kRetry);
    return;  // otherwise the shard refuses the write
  }
  time_ms = std::max(time_ms, store.expiry_check_times(deferral.group, false).applied_time_ms);
  for (ReadRequest* read : reads) {
    const std::size_t waiting_bytes =
        requests.replies.unsent_reply_bytes() + requests.replies.queued_bytes();
    read->run_or_take_view(
        time_ms, !is_earlier_write_unfinished && requests.has_room_for_reply(waiting_bytes));
  }
  requests.resume_deferred_read();
}

// Asks for the pause before the write that has got `ticket`.
inline void await_pause(InFlightRequests& requests, const Deferral& deferral, WriteTicket ticket) {
  const auto on_result = [deferral](InFlightRequests& alive, std::uint64_t time_ms,
                                    std::optional<Refusal> refusal) {
    if (refusal) return fail(alive, deferral, *refusal);
    on_pause(alive, deferral, time_ms);
  };
  requests.host.store().pause_before_write(deferral.group, ticket, requests.while_alive(on_result));
}

// Ends the deferral of the reads that depend on `write`, which has not run: those behind it, and
// those of its `deferral` that have not had their pause. They wait, or are refused if they can't.
// Without a `refusal`, the shard has refused the write, and so also refuses the writes behind it.
inline void cancel(const Request& write, const Deferral& deferral, std::optional<Refusal> refusal) {
  InFlightRequests& requests = write.requests;
  std::vector<ReadRequest*> reads =
      find_all(requests, write.route.group, [&](const ReadRequest& read) {
        return requests.order.is_before(write, read) ||
               (read.deferral_id == deferral.id && !read.has_reached_pause());
      });
  for (; !reads.empty(); reads.pop_back()) {
    ReadRequest& read = *reads.back();
    read.cancel_deferral();
    // If a later write has run nevertheless, find_overtaken_request() fails the read.
    if (refusal && !requests.try_queue_for_retry(read, RetryWaitReason::kLeader))
      read.refuse(*refusal);
  }
}

}  // namespace seshat::deferred_reads

#endif  // SESHAT_SERVER_REQUESTS_DEFERRED_READS_HPP
