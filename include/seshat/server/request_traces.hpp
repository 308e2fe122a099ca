// SPDX-License-Identifier: Apache-2.0
// seshat/server/request_traces.hpp - where single requests spent their time, on all nodes.
//
//   maybe_begin_trace() ──> RaftRecorder records the phases ──> on_request_answered() ──> pending
//   pending ── all peers replied, or timeout ──> finish_pending_traces() ──┬──> recent_traces()
//                                                                          └──> on_trace_complete
//
// node/raft_recorder.hpp describes the spans of a trace.
//
// Three kinds of requests are traced: sampled ones (trace.one_in), slow ones
// (trace.slower_than_ms), and those that a client selects with SESHAT.TRACE. Nobody knows in
// advance which requests will be slow. So while trace.slower_than_ms is set, all requests are
// recorded, and the fast ones are discarded afterwards.
//
// Cost:    one branch for each request while nothing is traced. Sampled and slow requests produce
//          at most kMaxTracesPerSecond traces; the rest are dropped.
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUEST_TRACES_HPP
#define SESHAT_SERVER_REQUEST_TRACES_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/raft_events.hpp"
#include "seshat/format/records.hpp"
#include "seshat/node/raft_recorder.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// A record of where one request spent its time, on all nodes.
struct RequestTrace {
  std::uint64_t id = 0;
  std::uint64_t started_at_us = 0;  // start of the request, in Unix time
  std::string command;              // command name only, because arguments may be secret
  bool has_failed = false;
  GroupId group = {};  // for a write, `group` and `log_index` identify its log entry
  Index log_index = {};
  std::vector<TraceSpan> spans = {};  // timed phases (spans); parents precede their children
};

// Chooses which requests to trace, and keeps the recent traces. A trace shows where a request spent
// its time, on all nodes.
class RequestTracer {
 public:
  static constexpr std::size_t kMaxRecentTraces = 128;
  static constexpr std::size_t kMaxPendingTraces = 256;
  static constexpr std::uint64_t kMaxTracesPerSecond = 100;
  // How long a trace waits for the responses of slow peers after its request is complete.
  static constexpr std::uint64_t kPeerTimeoutUs = 10'000;
  // How long a trace waits for slow peers if a client has explicitly requested the trace.
  static constexpr std::uint64_t kExplicitTracePeerTimeoutUs = 1'000'000;
  // The initial delay before an incomplete trace is checked again. The delay doubles each time,
  // because every check has to read all recorded events.
  static constexpr std::uint64_t kMinCompletionCheckDelayUs = 500;

  // Called with each complete trace.
  std::function<void(const RequestTrace&)> on_trace_complete;

  // Sets the recorder, which must outlive this object. Call it before any other function.
  void set_recorder(RaftRecorder& recorder) { recorder_ = &recorder; }
  // Configures tracing: samples one in `requests_per_sample` requests, and traces every request
  // slower than `slower_than_ms`. Passing 0 for a parameter disables its rule.
  void set_sampling_and_slow_threshold(std::uint64_t requests_per_sample,
                                       std::uint64_t slower_than_ms) {
    const bool was_tracing_slow_requests = slow_threshold_us_ != 0;
    requests_per_sample_ = requests_per_sample;
    slow_threshold_us_ = slower_than_ms * 1000;
    // To catch slow requests, record all the time. Any request may turn out to be slow.
    if (!was_tracing_slow_requests && slow_threshold_us_ != 0) recorder_->start_recording();
    if (was_tracing_slow_requests && slow_threshold_us_ == 0) recorder_->stop_recording();
  }

  // Returns whether tracing is enabled, for sampled requests or for slow ones.
  [[nodiscard]] bool is_enabled() const {
    return requests_per_sample_ != 0 || slow_threshold_us_ != 0;
  }
  [[nodiscard]] std::uint64_t new_trace_id() { return recorder_->new_trace_id(); }

  // Decides whether to trace a request, and starts recording if so. `requested_trace_id` is the id
  // from SESHAT.TRACE NEXT, or 0. The call may be skipped if that id is 0 and is_enabled() is
  // false. The caller must pass a started trace to on_request_answered().
  [[nodiscard]] TraceHandle maybe_begin_trace(std::uint64_t requested_trace_id) {
    const bool is_sampled =
        requests_per_sample_ != 0 && ++sampling_counter_ % requests_per_sample_ == 0;
    if (requested_trace_id == 0 && !is_sampled) {
      if (slow_threshold_us_ == 0) return {};
      return {new_trace_id(),
              static_cast<std::uint32_t>(std::min<std::uint64_t>(slow_threshold_us_, UINT32_MAX))};
    }
    recorder_->start_recording();
    if (requested_trace_id != 0) return {requested_trace_id, kKeepEvenIfFast, true};
    return {new_trace_id(), kKeepEvenIfFast};
  }
  // Records that the traced request has reached the processing phase `kind`.
  void record_event(const TraceHandle& handle, RequestEvent::Kind kind) {
    recorder_->on_request_event({.kind = kind, .trace_id = handle.id});
  }
  // Ends the trace of an answered request. The trace is either discarded, or queued for
  // finish_pending_traces().
  void on_request_answered(const TraceHandle& handle, const AnsweredRequest& request,
                           std::uint64_t unix_time_us) {
    const std::uint64_t duration_us = request.ended_at_us - request.began_at_us;
    if (handle.min_duration_us != kKeepEvenIfFast) {
      if (slow_threshold_us_ == 0 || duration_us < slow_threshold_us_)
        return recorder_->discard_trace(handle.id);
      recorder_->start_recording();
    }
    const bool is_pending_list_full = pending_traces_.size() >= kMaxPendingTraces;
    if (!handle.is_requested_by_client &&
        (is_pending_list_full || !rate_limiter_.try_acquire(request.ended_at_us))) {
      recorder_->discard_trace(handle.id);
      return recorder_->stop_recording();
    }
    PendingTrace pending;
    pending.trace.id = handle.id;
    pending.trace.started_at_us = unix_time_us - duration_us;
    pending.trace.command = request.command;
    pending.trace.has_failed = request.has_failed;
    pending.trace.group = request.group;
    pending.trace.log_index = request.log_index;
    pending.request = request;
    pending.peer_deadline_us =
        request.ended_at_us +
        (handle.is_requested_by_client ? kExplicitTracePeerTimeoutUs : kPeerTimeoutUs);
    pending_traces_.push_back(std::move(pending));
  }

  [[nodiscard]] bool has_pending_traces() const { return !pending_traces_.empty(); }
  [[nodiscard]] bool is_trace_pending(std::uint64_t id) const {
    return std::ranges::any_of(pending_traces_,
                               [&](const PendingTrace& pending) { return pending.trace.id == id; });
  }
  // Completes the pending traces whose peers have all responded or whose deadline has passed.
  void finish_pending_traces(std::uint64_t now_us) {
    std::erase_if(pending_traces_, [&](PendingTrace& pending) {
      if (now_us < std::min(pending.next_check_at_us, pending.peer_deadline_us)) return false;
      const AnsweredRequest& request = pending.request;
      pending.next_check_at_us =
          now_us + std::max(kMinCompletionCheckDelayUs, now_us - request.ended_at_us);
      const RequestTimes request_times = recorder_->recorded_times(pending.trace.id, request);
      if (now_us < pending.peer_deadline_us && !request_times.have_all_peers_replied())
        return false;
      pending.trace.spans = recorder_->build_trace_spans(request, request_times);
      recorder_->discard_trace(pending.trace.id);
      recorder_->stop_recording();
      if (on_trace_complete) on_trace_complete(pending.trace);
      recent_traces_.push_front(std::move(pending.trace));
      if (recent_traces_.size() > kMaxRecentTraces) recent_traces_.pop_back();
      return true;
    });
  }
  // Returns the latest complete traces, newest first.
  [[nodiscard]] const std::deque<RequestTrace>& recent_traces() const { return recent_traces_; }

 private:
  // The trace of an answered request, while it waits for the timings of other nodes.
  struct PendingTrace {
    RequestTrace trace;
    AnsweredRequest request;
    std::uint64_t peer_deadline_us = 0;
    std::uint64_t next_check_at_us = 0;
  };

  // The value of TraceHandle::min_duration_us that means "keep the trace even if the request was
  // fast". Sampled traces and traces requested by a client use it.
  static constexpr std::uint32_t kKeepEvenIfFast = 1;

  RaftRecorder* recorder_ = nullptr;
  // One in this many requests is traced. 0 turns sampling off.
  std::uint64_t requests_per_sample_ = 0;
  std::uint64_t slow_threshold_us_ = 0;
  std::uint64_t sampling_counter_ = 0;
  RateLimiter rate_limiter_{kMaxTracesPerSecond};  // limits the traces that no client has requested
  std::deque<PendingTrace> pending_traces_;
  std::deque<RequestTrace> recent_traces_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUEST_TRACES_HPP
