// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/order.hpp - decides which requests of a connection may start.
//
// The queue is the connection's ReplyQueue. A request may start while earlier ones are unfinished,
// if something else keeps them in order:
//
//   the request        may start behind              because
//   a write            running writes                they go into one log, by one channel
//                      waiting reads                 this node runs them just before it applies the write
//   a read             running reads                 it only asks for a read index; see may_execute()
//   PUBLISH            nothing
//   several shards     nothing
//
// Requests to different shards do not wait for each other, unless the order is strict, or both
// are scripts that publish.
//
//   kRunning ──┬──> finished
//      ^       ├──> kWaiting   it is not its turn ──> kDeferred: see deferred_reads.hpp
//      │       ├──> kRefused   it has done nothing: no leader, a locked key, or too few steps
//      │       ├──> kBlocked   BLPOP has found no element
//      │       └──> kReplaced  another request runs in its place
//      └─────────────── from each of these
//
// After a refusal, the connection takes no new requests. When nothing runs any more, the oldest
// refused request is retried alone. Then the others start again by the rules above. A shard that
// refuses a write also refuses the writes behind it (kv/shards/access_state_writer.hpp).
//
// Invariant: the oldest unfinished request may always start.
// Threads:   the event loop. No I/O and no clock; server/requests.hpp decides when to retry.
#ifndef SESHAT_SERVER_REQUESTS_ORDER_HPP
#define SESHAT_SERVER_REQUESTS_ORDER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "seshat/server/reply_queue.hpp"
#include "seshat/server/requests/routing.hpp"

namespace seshat {

// What RequestOrder knows about a request.
class OrderedRequest : public QueuedReply {
 public:
  enum class State : std::uint8_t { kRunning, kWaiting, kDeferred, kRefused, kBlocked, kReplaced };
  enum class Access : std::uint8_t {
    kNone,  // it uses no keys, or is a part of an exclusive request
    kRead,
    kWrite,
    kMessage,
    kExclusive,
  };
  using QueuedReply::QueuedReply;

  [[nodiscard]] State state() const { return state_; }
  // Returns whether the request was refused, and now runs while nothing else does.
  [[nodiscard]] bool is_retried_alone() const { return is_retried_alone_; }

  Route route;
  Access access = Access::kNone;
  bool allows_deferral = false;     // a read can be deferred; a write can start behind such reads
  bool publishes_on_apply = false;  // it has a script
  bool waits_for_scripts = false;   // it may not start behind scripts in other shards
  bool publishes_on_reply = false;  // it is a transaction with PUBLISH

 private:
  template <class>
  friend class RequestOrder;

  State state_ = State::kRunning;
  bool is_retried_alone_ = false;
  bool delays_later_requests_ = false;
  std::uint64_t position_ = 0;             // in the pipeline, from 1
  OrderedRequest* replacement_ = nullptr;  // set in kReplaced
};

// `Request` derives from OrderedRequest, and has two functions:
//
//   restart()               routes the request again, asks may_start(), and runs it or waits
//   can_follow_writes()     whether it would reach the log by the same channel as the running writes
template <class Request>
class RequestOrder {
 public:
  using State = OrderedRequest::State;
  using Access = OrderedRequest::Access;

  RequestOrder(ReplyQueue<Request>& queue, const RoutingTable& routing, bool is_strict)
      : queue_(queue), routing_(routing), is_strict_(is_strict) {}

  // ---- New requests
  [[nodiscard]] bool accepts_requests() const { return barrier_count_ == 0; }
  void on_added(Request& request) { request.position_ = queue_.added_count(); }
  // Keeps new requests out until `request` is finished.
  void delay_later_requests(Request& request) {
    if (!std::exchange(request.delays_later_requests_, true)) ++barrier_count_;
  }

  // ---- The rules
  [[nodiscard]] bool may_start(const Request& request);
  // Returns whether a read may look at the data now. Otherwise an earlier read could see newer data.
  [[nodiscard]] bool may_execute(const Request& request) {
    return request.access == Access::kNone ||
           (earlier_than(request).all() & conflict_mask(request)) == 0;
  }
  [[nodiscard]] bool is_oldest(const Request& request) {
    return request.access == Access::kNone || earlier_than(request).empty();
  }
  [[nodiscard]] bool follows_script_in_other_shard(const Request& request) {
    return (earlier_than(request).scripts & ~shard_of(request)) != 0;
  }
  // Marks the waiting reads before `write` as deferred, and returns them.
  [[nodiscard]] std::vector<Request*> defer_reads_before(const Request& write);
  [[nodiscard]] bool has_deferred_reads() const { return deferred_count_ != 0; }

  // ---- Changes of state
  void set_state(Request& request, State state);
  // Lets `replacement` take the place of `request` until it is finished.
  void replace(Request& request, Request& replacement) {
    set_state(request, State::kReplaced);
    request.replacement_ = &replacement;
    replacement.position_ = request.position_;
  }
  void on_finished(Request& request);

  // ---- Starting what has waited
  // Returns whether a request is in kWaiting or kRefused.
  [[nodiscard]] bool has_waiting_requests() const { return waiting_count_ != 0; }
  // Returns whether a request has been refused, and is not finished.
  [[nodiscard]] bool is_recovering() const { return last_refused_position_ >= first_position(); }
  // Returns whether the next step is retry_alone().
  [[nodiscard]] bool needs_retry() const { return needs_retry_; }
  // Returns the request for retry_alone(), or null while other requests run.
  [[nodiscard]] Request* next_to_retry() const;
  void retry_alone(Request& request) {
    const bool was_refused = request.state_ == State::kRefused;
    set_state(request, State::kRunning);
    request.is_retried_alone_ = was_refused;
    if (was_refused) needs_retry_ = false;
    request.restart();
  }
  // Starts waiting requests in their order, if the oldest request is among them.
  void advance();

  // Returns the oldest unfinished request that `matches`, or null.
  template <class Matches>
  [[nodiscard]] Request* find(Matches matches) const {
    for (std::uint64_t position = first_position(); position <= queue_.added_count(); ++position) {
      if (Request* request = unfinished_at(position); request != nullptr && matches(*request))
        return request;
    }
    return nullptr;
  }
  [[nodiscard]] static bool is_waiting(const Request& request) {
    return request.state_ == State::kWaiting || request.state_ == State::kRefused;
  }
  [[nodiscard]] static bool is_before(const Request& first, const Request& second) {
    return first.position_ < second.position_;
  }

 private:
  using ShardMask = std::uint64_t;
  static constexpr ShardMask kAllShards = ~ShardMask{0};

  // A summary of the unfinished requests before `end_position`.
  struct Earlier {
    std::uint64_t end_position = 0;
    ShardMask reading = 0;
    ShardMask writing = 0;
    ShardMask waiting_reads = 0;  // a write could defer them
    ShardMask scripts = 0;        // they may publish
    ShardMask held = 0;           // nothing may start behind these requests
    std::uint64_t oldest_routing_epoch = UINT64_MAX;
    bool has_message = false;
    bool publishes_on_reply = false;

    [[nodiscard]] ShardMask all() const { return reading | writing | waiting_reads | held; }
    [[nodiscard]] bool empty() const { return all() == 0 && !has_message; }
  };

  [[nodiscard]] static ShardMask shard_of(const Request& request) {
    return ShardMask{1} << request.route.group.value;
  }
  [[nodiscard]] ShardMask conflict_mask(const Request& request) const {
    return is_strict_ || request.publishes_on_reply ? kAllShards : shard_of(request);
  }
  [[nodiscard]] std::uint64_t first_position() const { return queue_.answered_count() + 1; }
  // Returns the request at `position` or its replacement, or null if the order ignores it.
  [[nodiscard]] Request* unfinished_at(std::uint64_t position) const {
    if (position < first_position()) return nullptr;
    Request& request = queue_.at(position);
    if (request.is_complete || request.access == Access::kNone || request.position_ != position)
      return nullptr;
    return request.replacement_ != nullptr ? static_cast<Request*>(request.replacement_) : &request;
  }
  [[nodiscard]] const Earlier& earlier_than(const Request& request);
  void add_to_summary(const Request& request);
  // Returns whether advance() should call restart(). An outdated route says nothing about the turn.
  [[nodiscard]] bool should_restart(const Request& request) {
    if (request.access > Access::kWrite || request.route.routing_epoch == routing_.routing_epoch())
      return may_start(request);
    return (earlier_than(request).held | earlier_than(request).waiting_reads) == 0;
  }

  ReplyQueue<Request>& queue_;
  const RoutingTable& routing_;
  const bool is_strict_;
  Earlier earlier_;  // a cache, so that a pipeline of n requests costs n steps
  std::size_t waiting_count_ = 0;
  std::size_t deferred_count_ = 0;
  std::size_t barrier_count_ = 0;
  std::uint64_t last_waiting_write_position_ = 0;
  std::uint64_t last_refused_position_ = 0;
  bool needs_retry_ = false;
  bool is_advancing_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

template <class Request>
bool RequestOrder<Request>::may_start(const Request& request) {
  if (is_oldest(request)) return true;
  const Earlier& earlier = earlier_;
  if (request.access == Access::kMessage || request.access == Access::kExclusive) return false;
  // After a change of the shard map, two requests for one key may have different shards.
  if (earlier.oldest_routing_epoch < request.route.routing_epoch) return false;
  const ShardMask shard = shard_of(request);
  if ((earlier.all() & conflict_mask(request) & ~shard) != 0 || (earlier.held & shard) != 0)
    return false;
  if (request.access == Access::kRead)
    return ((earlier.writing | earlier.waiting_reads) & shard) == 0;

  const bool may_publish = request.publishes_on_apply || request.publishes_on_reply;
  if (earlier.reading != 0 || (earlier.has_message && (may_publish || is_strict_)) ||
      (earlier.publishes_on_reply && request.publishes_on_apply) ||
      (request.waits_for_scripts && (earlier.scripts & ~shard) != 0))
    return false;
  // The keys of deferred reads may have caused the refusal, so a retry waits for the reads.
  if ((earlier.waiting_reads & shard) != 0 && (!request.allows_deferral || is_recovering()))
    return false;
  return (earlier.writing & shard) == 0 || request.can_follow_writes();
}

template <class Request>
auto RequestOrder<Request>::earlier_than(const Request& request) -> const Earlier& {
  if (earlier_.end_position > request.position_) earlier_ = {};
  for (std::uint64_t position = std::max(earlier_.end_position, first_position());
       position < request.position_; ++position) {
    if (const Request* other = unfinished_at(position)) add_to_summary(*other);
  }
  earlier_.end_position = request.position_;
  return earlier_;
}

template <class Request>
void RequestOrder<Request>::add_to_summary(const Request& request) {
  if (request.access == Access::kMessage) {
    earlier_.has_message = true;
    return;
  }
  earlier_.publishes_on_reply = earlier_.publishes_on_reply || request.publishes_on_reply;
  earlier_.oldest_routing_epoch =
      std::min(earlier_.oldest_routing_epoch, request.route.routing_epoch);
  if (request.publishes_on_apply) earlier_.scripts |= shard_of(request);
  const bool is_read = request.access == Access::kRead;
  if (request.access == Access::kExclusive || request.is_retried_alone_) {
    earlier_.held = kAllShards;
  } else if (request.state_ == State::kRunning && is_read) {
    earlier_.reading |= shard_of(request);
  } else if (request.state_ == State::kRunning || request.state_ == State::kDeferred) {
    earlier_.writing |= shard_of(request);
  } else if (request.state_ == State::kWaiting && is_read && request.allows_deferral) {
    earlier_.waiting_reads |= shard_of(request);
  } else {
    earlier_.held |= shard_of(request);
  }
}

template <class Request>
std::vector<Request*> RequestOrder<Request>::defer_reads_before(const Request& write) {
  std::vector<Request*> reads;
  if (waiting_count_ == 0 || write.access != Access::kWrite) return reads;
  Earlier earlier = earlier_than(write);
  if ((earlier.waiting_reads & shard_of(write)) == 0) return reads;
  for (std::uint64_t position = write.position_ - 1; position >= first_position(); --position) {
    Request* other = unfinished_at(position);
    if (other == nullptr || other->access == Access::kMessage ||
        shard_of(*other) != shard_of(write))
      continue;
    if (other->state_ != State::kWaiting) break;
    set_state(*other, State::kDeferred);
    reads.push_back(other);
  }
  earlier.waiting_reads &= ~shard_of(write);
  earlier.writing |= shard_of(write);
  earlier_ = earlier;
  return reads;
}

template <class Request>
void RequestOrder<Request>::set_state(Request& request, State state) {
  if (request.position_ < earlier_.end_position) earlier_ = {};
  if (is_waiting(request)) --waiting_count_;
  if (request.state_ == State::kDeferred) --deferred_count_;
  if (state == State::kDeferred) ++deferred_count_;
  request.state_ = state;
  request.is_retried_alone_ = false;
  if (is_waiting(request)) {
    ++waiting_count_;
    if (request.access == Access::kWrite)
      last_waiting_write_position_ = std::max(last_waiting_write_position_, request.position_);
  }
  needs_retry_ = (needs_retry_ && waiting_count_ != 0) || state == State::kRefused;
  if (state != State::kRefused) return;
  last_refused_position_ = std::max(last_refused_position_, request.position_);
  delay_later_requests(request);
}

template <class Request>
void RequestOrder<Request>::on_finished(Request& request) {
  set_state(request, State::kRunning);
  if (request.delays_later_requests_) --barrier_count_;
  if (request.position_ < first_position()) return;
  if (Request& replaced = queue_.at(request.position_); replaced.replacement_ == &request) {
    replaced.replacement_ = nullptr;
    set_state(replaced, State::kRunning);
  }
}

template <class Request>
Request* RequestOrder<Request>::next_to_retry() const {
  const auto is_running = [](const Request& request) { return request.state_ == State::kRunning; };
  return find(is_running) != nullptr ? nullptr : find(is_waiting);
}

// A request that starts may finish at once, and so give another one its turn.
template <class Request>
void RequestOrder<Request>::advance() {
  if (waiting_count_ == 0 || std::exchange(is_advancing_, true)) return;
  while (waiting_count_ != 0 && !needs_retry_) {
    const Request* oldest = find([](const Request&) { return true; });
    if (!is_waiting(*oldest)) break;
    for (std::uint64_t position = oldest->position_;
         position <= queue_.added_count() && waiting_count_ != 0 && !needs_retry_; ++position) {
      Request* request = unfinished_at(position);
      if (request == nullptr || !is_waiting(*request)) continue;
      if (should_restart(*request)) {
        set_state(*request, State::kRunning);
        request->restart();
      } else if (request->access == Access::kWrite || position > last_waiting_write_position_) {
        break;
      }
    }
  }
  is_advancing_ = false;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_ORDER_HPP
