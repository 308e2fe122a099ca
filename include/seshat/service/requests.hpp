// SPDX-License-Identifier: Apache-2.0
// seshat/service/requests.hpp - the open requests of one member.
//
//   waiting ──┬──> proposals ──> applied
//             └──> reads ──> confirmed by a majority ──> its index is applied ──> queries
//
// Threads: the event loop of its Driver. The state machine's thread calls QueuedQuery::run().
#ifndef SESHAT_SERVICE_REQUESTS_HPP
#define SESHAT_SERVICE_REQUESTS_HPP

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "seshat/service/status.hpp"

namespace seshat::service {

struct Request {
  OnReply done;
  raft::Payload entry;  // null for a read
  Query query = {};
  std::uint64_t began_at_ms = 0;
  std::optional<raft::Index> read_index = {};
};

// The query must not run once its request has failed, because its caller may be gone.
struct QueuedQuery {
  void run() {
    if (is_taken.exchange(true)) return;
    answer = request.query();
    is_finished = true;
  }

  Request request;                        // without `done` after a failure
  std::atomic<bool> is_taken = false;     // by run(), or by a failure
  std::atomic<bool> is_finished = false;  // `answer` is set
  std::string answer = {};
};

struct OpenRequests {
  static constexpr std::size_t kMaxWaitingBytes = 64 << 20;

  [[nodiscard]] bool is_full() const {
    return waiting.size() + proposals.size() + reads.size() + queries.size() >= kMaxOpenRequests ||
           waiting_bytes >= kMaxWaitingBytes;
  }
  void add_waiting(Request request) {
    if (request.entry) waiting_bytes += request.entry->size();
    waiting.push_back(std::move(request));
  }
  [[nodiscard]] Request take_waiting() {
    Request request = std::move(waiting.front());
    waiting.pop_front();
    if (request.entry) waiting_bytes -= request.entry->size();
    return request;
  }
  [[nodiscard]] Request take_proposal() {
    return std::move(proposals.extract(proposals.begin()).mapped());
  }
  [[nodiscard]] Request take_read() { return std::move(reads.extract(reads.begin()).mapped()); }

  void add_query(Request request) {
    queries.emplace_back(std::make_shared<QueuedQuery>())->request = std::move(request);
  }
  // Answers the queries that have run, and forgets those that have failed.
  void answer_queries() {
    while (!queries.empty() && (queries.front()->is_finished || !queries.front()->request.done)) {
      const std::shared_ptr<QueuedQuery> query = queries.front();
      queries.pop_front();
      if (query->request.done) std::exchange(query->request.done, {})(std::move(query->answer));
    }
  }

  // Fails the requests that are `min_age_ms` old, except for a query that is running.
  void fail_old(std::uint64_t now_ms, std::uint64_t min_age_ms,
                const std::function<Failure(bool may_have_run)>& failure) {
    const auto is_old = [&](const Request& request) {
      return request.began_at_ms + min_age_ms <= now_ms;
    };
    while (!proposals.empty() && is_old(proposals.begin()->second))
      take_proposal().done(failure(true));
    while (!reads.empty() && is_old(reads.begin()->second)) take_read().done(failure(false));
    while (!waiting.empty() && is_old(waiting.front())) take_waiting().done(failure(false));
    for (const std::shared_ptr<QueuedQuery>& query :
         std::deque(queries)) {  // a callback may add more
      if (is_old(query->request) && !query->is_taken.exchange(true))
        std::exchange(query->request.done, {})(failure(false));
    }
  }

  // The first three lists are in the order of their age.
  std::deque<Request> waiting;  // for Driver::work(), the end of an election, or room (pace.hpp)
  std::map<raft::Position, Request> proposals;
  std::map<std::uint64_t, Request> reads;
  std::deque<std::shared_ptr<QueuedQuery>> queries;
  std::size_t waiting_bytes = 0;
  std::uint64_t last_read_id = 0;
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_REQUESTS_HPP
