// SPDX-License-Identifier: Apache-2.0
// seshat/server/blocked_clients.hpp - requests that block until a key has data: BLPOP, XREAD.
//
//   add() ──> first attempt ──> on_attempt_found_nothing() ──> a key gains elements ──> wake() ─┐
//                                           ^                                                   │
//                                           └──────────── the retry found nothing ──────────────┘
//
// A client waits on the node that it is connected to. Waiting is not recorded in the Raft log.
// Instead, the command runs again whenever it may succeed; each run is called an attempt. An
// attempt takes its element atomically, in one log entry. So no element goes to two clients, even
// if the leader or a connection fails.
//
// Order:   on each node, the client that has waited longest for a key is retried first. That client
//          keeps its place in the queue if another client takes the element.
// Wake-up: if a key has n elements, up to n requests are woken, counting those already woken for
//          that key. If a woken request ends without taking an element, the next one is woken.
// Threads: the event loop.
#ifndef SESHAT_SERVER_BLOCKED_CLIENTS_HPP
#define SESHAT_SERVER_BLOCKED_CLIENTS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/replicated_store.hpp"

namespace seshat {

// The reason why a blocked request ends without an element.
enum class UnblockReason : std::uint8_t {
  kTimeout,
  kClientUnblockError,  // the client was unblocked with CLIENT UNBLOCK ... ERROR
  kRedirected,          // the client must be redirected, because another node leads now
  kNodeStopping,        // this node is stopping
};

// The interface through which BlockedClients retries or ends a blocking command such as BLPOP.
class BlockedRequest {
 public:
  // Runs the blocked command again. The request reports the outcome by calling
  // BlockedClients::on_attempt_found_nothing() or BlockedClients::remove(). It may do so before
  // wake() returns.
  virtual void wake() = 0;
  // Stops waiting and replies to the client. The reply depends on `reason`. Calls
  // BlockedClients::remove() before it returns.
  virtual void end_wait(UnblockReason reason) = 0;
  [[nodiscard]] virtual std::uint64_t client_id() const = 0;
  // Returns whether only another node can serve the request now.
  [[nodiscard]] virtual bool must_redirect() const = 0;

 protected:
  ~BlockedRequest() = default;
};

struct WaitSpec {
  GroupId group;
  std::uint32_t database = 0;  // the database that the client has selected
  std::vector<std::string> keys;
  std::optional<std::uint64_t> deadline_ms = {};  // nullopt: wait forever
  bool consumes_elements = true;  // the command consumes elements (BLPOP, but not XREAD)
  // A label shared by requests that compete for the same elements. Each data type and each stream
  // consumer group has its own label.
  std::string wait_queue_name = {};
  std::optional<std::string> destination_key = {};  // for BLMOVE: the key that gets the element
};

// Tracks the requests that block on keys, such as BLPOP, and wakes them when a key gains elements.
class BlockedClients {
 public:
  using Id = std::uint64_t;

  // ---- Requests
  // Registers a blocking request, such as BLPOP, when it first runs. `request` must stay alive
  // until remove() is called.
  [[nodiscard]] Id add(BlockedRequest& request, WaitSpec wait_spec);
  // Blocks a request after its command has found no element. If unblock_request() or stop() was
  // called while the command ran, ends the request instead. Set `may_have_missed_key_change` if the
  // command may not have seen elements that arrived while it ran. That can happen to reads and
  // forwarded writes.
  void on_attempt_found_nothing(Id id, bool may_have_missed_key_change);
  // Schedules the request to run again at `due_at_ms`. Meant for an attempt that failed temporarily
  // without changing any data.
  void retry_at(Id id, std::uint64_t due_at_ms);
  // Records that the request's keys have moved to `group`.
  void set_raft_group(Id id, GroupId group) {
    requests_.at(id).wait_spec.group = group;
    was_redirecting_by_group_.try_emplace(group);
  }
  // Unregisters a request that was answered with `reply`. Set `may_have_missed_key_change` if the
  // request may not have seen elements that arrived while it ran.
  void remove(Id id, std::string_view reply, bool may_have_missed_key_change);
  // Ends a blocked request. If the request is trying to get an element right now,
  // that attempt is not interrupted and may still succeed.
  void unblock_request(Id id, UnblockReason reason);

  // ---- Events
  // Wakes the next request that waits for `key`. Call this function right after proposing a write
  // that may add elements to `key`. The woken request then follows the write in the Raft log,
  // without waiting for the write to commit first. If the woken request is a BLMOVE, also wakes the
  // next request that waits for its destination key.
  void wake_for_proposed_write(std::uint32_t database, std::string_view key) {
    if (requests_.empty()) return;
    wake_oldest_waiter({database, std::string(key)});
    wake_blmove_destination_waiters();
  }
  // Ends the blocked request of a client. Returns false if the client has no blocked request.
  bool unblock_client(std::uint64_t client_id, UnblockReason reason);
  // Ends all waiting requests. From now on, new requests end instead of blocking.
  void stop();
  // Wakes the requests whose keys gained elements, and handles timeouts and redirects. Must be
  // called in each iteration of the event loop. Returns true if any request was retried. The loop
  // then needs another iteration, so that the store processes the retries.
  bool run_wakeups_and_timeouts(ReplicatedStore& store, std::uint64_t now_ms);

  // ---- State
  // Returns the time by which run_wakeups_and_timeouts() must be called, or nullopt if no timeout
  // or retry is pending.
  [[nodiscard]] std::optional<std::uint64_t> next_deadline_ms() const {
    return timer_queue_.empty() ? std::nullopt : std::optional(timer_queue_.begin()->first);
  }
  // Returns the number of blocked requests, including those that are being retried right now.
  [[nodiscard]] std::size_t blocked_request_count() const { return requests_.size(); }

 private:
  using DatabaseAndKey = std::pair<std::uint32_t, std::string>;
  struct RequestState {
    BlockedRequest* request;
    WaitSpec wait_spec;
    bool has_attempt_in_flight = true;
    // The key whose new element woke this request, if any. No other request is woken to take that
    // element.
    std::optional<DatabaseAndKey> wake_key = {};
    // Whether one of the awaited keys changed while the request's command was running.
    bool key_changed_during_attempt = false;
    // Set if the request was unblocked while its command was running. If the command then finds no
    // element, the request ends for this reason instead of waiting again.
    std::optional<UnblockReason> unblock_reason = {};
    // Time of the next timeout or retry; 0 if there is none.
    std::uint64_t timer_due_ms = 0;
  };
  // The requests that wait for one key, grouped by the fields `consumes_elements` and
  // `wait_queue_name` of WaitSpec. A request is not listed while its command is running.
  using WaitingRequestQueues = std::map<std::pair<bool, std::string>, std::set<Id>>;

  // Sets the request's timer to `timer_due_ms`. A time of 0 cancels the timer.
  void set_timer(Id id, RequestState& request_state, std::uint64_t timer_due_ms) {
    if (request_state.timer_due_ms != 0) timer_queue_.erase({request_state.timer_due_ms, id});
    request_state.timer_due_ms = timer_due_ms;
    if (timer_due_ms != 0) timer_queue_.emplace(timer_due_ms, id);
  }
  void set_attempt_in_flight(Id id, RequestState& request_state, bool has_attempt_in_flight);
  // Retries a blocked request, unless a retry is already in flight. `wake_key` is the key whose
  // change caused the retry, if any.
  void start_attempt(Id id, const std::optional<DatabaseAndKey>& wake_key);
  // Retries a blocked request, and keeps the request's `wake_key` unchanged.
  void retry_request(Id id) {
    const auto found = requests_.find(id);
    if (found != requests_.end()) start_attempt(id, std::optional(found->second.wake_key));
  }
  void wake_waiters(const DatabaseAndKey& key, std::uint64_t element_count);
  // Wakes the longest-waiting request for `key`, separately for each consumer group.
  void wake_oldest_waiter(const DatabaseAndKey& key);
  // Retries all blocked requests that wait for keys of `group`.
  void wake_all_in_raft_group(GroupId group);
  // Wakes the requests that wait for a list to which a BLMOVE is about to add an element. A woken
  // request may be another BLMOVE, so the function repeats. It can't loop forever, because a
  // running request is not woken again.
  void wake_blmove_destination_waiters() {
    while (!blmove_destination_keys_.empty()) {
      for (const DatabaseAndKey& key : std::exchange(blmove_destination_keys_, {}))
        wake_oldest_waiter(key);
    }
  }
  // Redirects the Raft group's blocked requests that this node can no longer serve. Skips
  // requests that are being retried.
  void redirect_waiters(GroupId group);
  // Ends the requests that have timed out, and retries those whose retry is due.
  void handle_deadlines(std::uint64_t now_ms);

  std::map<Id, RequestState> requests_;  // all requests, oldest first
  std::map<DatabaseAndKey, WaitingRequestQueues> waiting_requests_by_key_;
  // The blocking requests whose command is being executed right now.
  std::set<Id> in_flight_request_ids_;
  std::set<std::pair<std::uint64_t, Id>> timer_queue_;
  // For each Raft group, whether this node redirected its writes at the last check. A change to
  // true means that waiting clients may have to be redirected.
  std::map<GroupId, bool> was_redirecting_by_group_;
  // Work for run_wakeups_and_timeouts(): requests to retry, and keys whose waiters must be woken.
  // The work is deferred to avoid recursion, because one wake-up can cause another.
  std::vector<Id> request_ids_to_retry_;
  std::vector<DatabaseAndKey> keys_with_pending_wakeup_;
  std::vector<DatabaseAndKey> blmove_destination_keys_;  // see wake_blmove_destination_waiters()
  Id last_request_id_ = 0;
  // Whether a blocked request was woken since run_wakeups_and_timeouts() last returned.
  bool has_woken_any_request_ = false;
  bool is_stopping_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace blocked_clients_detail {

// Returns whether `reply` holds an element taken from `key`. An array or map reply (BLPOP) must
// begin with the key's name. A bulk reply (BLMOVE) always counts, because its command waits for
// only one key.
inline bool reply_has_element_from_key(std::string_view reply, std::string_view key) {
  const bool begins_with_key_name = reply.starts_with('*') || reply.starts_with('%');
  while (reply.starts_with('*') || reply.starts_with('%')) {
    reply.remove_prefix(std::min(reply.find('\n'), reply.size() - 1) + 1);
  }
  if (!reply.starts_with('$')) return false;
  const std::string key_bulk_header = "$" + std::to_string(key.size()) + "\r\n";
  return !begins_with_key_name || (reply.starts_with(key_bulk_header) &&
                                   reply.substr(key_bulk_header.size()).starts_with(key));
}

}  // namespace blocked_clients_detail

// ---- Requests -----------------------------------------------------------------------------------

inline BlockedClients::Id BlockedClients::add(BlockedRequest& request, WaitSpec wait_spec) {
  const Id id = ++last_request_id_;
  was_redirecting_by_group_.try_emplace(wait_spec.group);
  in_flight_request_ids_.insert(id);
  RequestState& request_state =
      requests_.emplace(id, RequestState{&request, std::move(wait_spec)}).first->second;
  if (request_state.wait_spec.deadline_ms)
    set_timer(id, request_state, *request_state.wait_spec.deadline_ms);
  return id;
}

// Marks a request as running or as waiting. Running requests are kept in in_flight_request_ids_,
// and waiting ones in waiting_requests_by_key_. A request's keys may contain duplicates.
inline void BlockedClients::set_attempt_in_flight(Id id, RequestState& request_state,
                                                  bool has_attempt_in_flight) {
  if (request_state.has_attempt_in_flight == has_attempt_in_flight) return;
  request_state.has_attempt_in_flight = has_attempt_in_flight;
  const WaitSpec& wait_spec = request_state.wait_spec;
  const std::pair wait_queue_id(wait_spec.consumes_elements, wait_spec.wait_queue_name);
  if (!has_attempt_in_flight) {
    in_flight_request_ids_.erase(id);
    for (const std::string& key : wait_spec.keys)
      waiting_requests_by_key_[{wait_spec.database, key}][wait_queue_id].insert(id);
    return;
  }
  in_flight_request_ids_.insert(id);
  for (const std::string& key : wait_spec.keys) {
    const auto found = waiting_requests_by_key_.find({wait_spec.database, key});
    if (found == waiting_requests_by_key_.end()) continue;
    std::set<Id>& ids = found->second[wait_queue_id];
    ids.erase(id);
    if (ids.empty()) found->second.erase(wait_queue_id);
    if (found->second.empty()) waiting_requests_by_key_.erase(found);
  }
}

inline void BlockedClients::on_attempt_found_nothing(Id id, bool may_have_missed_key_change) {
  RequestState& request_state = requests_.at(id);
  set_attempt_in_flight(id, request_state, false);
  if (is_stopping_ && !request_state.unblock_reason)
    request_state.unblock_reason = UnblockReason::kNodeStopping;
  if (request_state.unblock_reason)
    return request_state.request->end_wait(*request_state.unblock_reason);
  if (std::exchange(request_state.key_changed_during_attempt, false) &&
      may_have_missed_key_change) {
    request_ids_to_retry_.push_back(id);
  } else {
    request_state.wake_key.reset();
  }
}

inline void BlockedClients::retry_at(Id id, std::uint64_t due_at_ms) {
  std::optional<DatabaseAndKey> wake_key = requests_.at(id).wake_key;
  on_attempt_found_nothing(id, false);
  const auto found = requests_.find(id);
  if (found == requests_.end()) return;
  found->second.wake_key = std::move(wake_key);
  const std::uint64_t timeout_at_ms = found->second.wait_spec.deadline_ms.value_or(due_at_ms);
  set_timer(id, found->second, std::min(due_at_ms, timeout_at_ms));
}

inline void BlockedClients::remove(Id id, std::string_view reply, bool may_have_missed_key_change) {
  const auto found = requests_.find(id);
  RequestState request_state = std::move(found->second);
  requests_.erase(found);
  set_timer(id, request_state, 0);
  set_attempt_in_flight(id, request_state, true);
  in_flight_request_ids_.erase(id);
  if (!request_state.wake_key || !request_state.wait_spec.consumes_elements) return;
  const bool has_taken_element =
      blocked_clients_detail::reply_has_element_from_key(reply, request_state.wake_key->second);
  if (has_taken_element &&
      !(may_have_missed_key_change && request_state.key_changed_during_attempt))
    return;
  keys_with_pending_wakeup_.push_back(*std::move(request_state.wake_key));
}

inline void BlockedClients::unblock_request(Id id, UnblockReason reason) {
  const auto found = requests_.find(id);
  if (found == requests_.end()) return;
  found->second.unblock_reason = reason;
  if (!found->second.has_attempt_in_flight) found->second.request->end_wait(reason);
}

// ---- Waking requests ----------------------------------------------------------------------------

inline void BlockedClients::start_attempt(Id id, const std::optional<DatabaseAndKey>& wake_key) {
  const auto found = requests_.find(id);
  if (found == requests_.end() || found->second.has_attempt_in_flight) return;
  set_attempt_in_flight(id, found->second, true);
  std::optional<DatabaseAndKey>& previous_wake_key = found->second.wake_key;
  if (previous_wake_key && previous_wake_key != wake_key)
    keys_with_pending_wakeup_.push_back(*previous_wake_key);
  previous_wake_key = wake_key;
  found->second.key_changed_during_attempt = false;
  has_woken_any_request_ = true;
  found->second.request->wake();
  const auto found_after_wake = requests_.find(id);
  if (found_after_wake == requests_.end() || !found_after_wake->second.has_attempt_in_flight)
    return;
  const WaitSpec& wait_spec = found_after_wake->second.wait_spec;
  if (wait_spec.destination_key)
    blmove_destination_keys_.emplace_back(wait_spec.database, *wait_spec.destination_key);
}

inline void BlockedClients::wake_waiters(const DatabaseAndKey& key, std::uint64_t element_count) {
  // Counts the requests that were already woken for `key`. Requests that compete for the same
  // elements (equal WaitSpec::wait_queue_name) share one counter.
  std::map<std::string, std::uint64_t> woken_count_by_queue;
  for (const Id id : in_flight_request_ids_) {
    RequestState& request_state = requests_.at(id);
    const WaitSpec& wait_spec = request_state.wait_spec;
    const bool awaits_key = wait_spec.database == key.first &&
                            std::ranges::find(wait_spec.keys, key.second) != wait_spec.keys.end();
    request_state.key_changed_during_attempt =
        request_state.key_changed_during_attempt || awaits_key;
    if (request_state.wake_key == key) ++woken_count_by_queue[wait_spec.wait_queue_name];
  }
  const auto found = waiting_requests_by_key_.find(key);
  if (found == waiting_requests_by_key_.end()) return;
  std::vector<Id> ids_to_wake;
  for (const auto& [wait_queue_id, ids] : found->second) {
    const auto& [consumes_elements, wait_queue_name] = wait_queue_id;
    const std::uint64_t unclaimed_element_count =
        element_count - std::min(element_count, woken_count_by_queue[wait_queue_name]);
    const auto wake_count = static_cast<std::size_t>(
        consumes_elements ? std::min<std::uint64_t>(unclaimed_element_count, ids.size())
                          : ids.size());
    std::copy_n(ids.begin(), wake_count, std::back_inserter(ids_to_wake));
  }
  for (const Id id : ids_to_wake) start_attempt(id, key);
}

// Wakes the request that has waited longest to take an element from `key`. Does this separately for
// each consumer group.
inline void BlockedClients::wake_oldest_waiter(const DatabaseAndKey& key) {
  const auto found = waiting_requests_by_key_.find(key);
  if (found == waiting_requests_by_key_.end()) return;
  std::vector<Id> ids_to_wake;
  for (const auto& [wait_queue_id, ids] : found->second) {
    if (wait_queue_id.first) ids_to_wake.push_back(*ids.begin());
  }
  for (const Id id : ids_to_wake) start_attempt(id, key);
}

inline void BlockedClients::wake_all_in_raft_group(GroupId group) {
  std::vector<Id> ids;
  for (auto& [id, request_state] : requests_) {
    if (request_state.wait_spec.group != group) continue;
    request_state.key_changed_during_attempt = request_state.has_attempt_in_flight;
    ids.push_back(id);
  }
  for (const Id id : ids) start_attempt(id, std::nullopt);
}

// ---- Ending requests ----------------------------------------------------------------------------

inline bool BlockedClients::unblock_client(std::uint64_t client_id, UnblockReason reason) {
  const auto found = std::ranges::find_if(
      requests_, [&](const auto& entry) { return entry.second.request->client_id() == client_id; });
  if (found == requests_.end()) return false;
  unblock_request(found->first, reason);
  return true;
}

inline void BlockedClients::stop() {
  is_stopping_ = true;
  std::vector<Id> ids;
  ids.reserve(requests_.size());
  for (const auto& [id, request_state] : requests_) ids.push_back(id);
  for (const Id id : ids) unblock_request(id, UnblockReason::kNodeStopping);
}

inline void BlockedClients::redirect_waiters(GroupId group) {
  std::vector<Id> ids;
  for (const auto& [id, request_state] : requests_) {
    const bool is_waiting_in_group =
        request_state.wait_spec.group == group && !request_state.has_attempt_in_flight;
    if (is_waiting_in_group && request_state.request->must_redirect()) ids.push_back(id);
  }
  for (const Id id : ids) unblock_request(id, UnblockReason::kRedirected);
}

inline void BlockedClients::handle_deadlines(std::uint64_t now_ms) {
  while (!timer_queue_.empty() && timer_queue_.begin()->first <= now_ms) {
    const Id id = timer_queue_.begin()->second;
    RequestState& request_state = requests_.at(id);
    const std::optional<std::uint64_t> deadline_ms = request_state.wait_spec.deadline_ms;
    const bool has_timed_out = deadline_ms && *deadline_ms <= now_ms;
    set_timer(id, request_state, has_timed_out ? 0 : deadline_ms.value_or(0));
    has_timed_out ? unblock_request(id, UnblockReason::kTimeout) : retry_request(id);
  }
}

inline bool BlockedClients::run_wakeups_and_timeouts(ReplicatedStore& store, std::uint64_t now_ms) {
  for (auto& [group, redirected_before] : was_redirecting_by_group_) {
    const bool redirects_now = store.would_redirect_write(group);
    if (!std::exchange(redirected_before, redirects_now) && redirects_now) redirect_waiters(group);
    const ReadyKeys ready_keys = store.key_change_tracker().take_ready_keys(group);
    if (ready_keys.all_keys_changed) wake_all_in_raft_group(group);
    for (const auto* entry : ready_keys.keys_sorted_by_ready_sequence())
      wake_waiters(entry->first, entry->second.element_count);
  }
  for (const Id id : std::exchange(request_ids_to_retry_, {})) retry_request(id);
  for (const DatabaseAndKey& key : std::exchange(keys_with_pending_wakeup_, {}))
    wake_oldest_waiter(key);
  handle_deadlines(now_ms);
  wake_blmove_destination_waiters();
  return std::exchange(has_woken_any_request_, false);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_BLOCKED_CLIENTS_HPP
