// SPDX-License-Identifier: Apache-2.0
// seshat/server/event_loop.hpp - handles sockets, timers and signals in iterations.
//
//   loop's thread    wait ──> [ handlers ──> handle_socket_events() ──> flush() ] ──> wait ...
//   other threads    bring work ──> [ handle_pending_work() ──> flush() ]
//                                   └ one iteration; iterations never overlap
//
// flush() batches the output of an iteration: one log write for the requests of all clients, and
// one send for each client. As a result, many requests share one fsync.
//
// Other threads can run an iteration too, with run_or_delegate_iteration(). They do so when an
// fsync completes or a message arrives from another node. Waking the loop's thread instead would
// often take longer than the work itself. If an iteration is already running, the thread that runs
// it takes over the work.
//
// Threads: the thread that calls run() is "the loop's thread". Unless marked otherwise, functions
//          are called within an iteration and need no lock of their own.
#ifndef SESHAT_SERVER_EVENT_LOOP_HPP
#define SESHAT_SERVER_EVENT_LOOP_HPP

#include <algorithm>
#include <asio/error_code.hpp>
#include <asio/io_context.hpp>
#include <asio/post.hpp>
#include <asio/steady_timer.hpp>
#include <chrono>
#include <cstdint>
#include <utility>

#include "seshat/base/clock.hpp"
#include "seshat/base/mailbox.hpp"
#include "seshat/raft.hpp"
#include "seshat/server/socket_watch.hpp"

namespace seshat {

// The maximum number of asio handlers that run in one iteration of the event loop. Without a limit,
// a steady stream of ready handlers would keep the iteration from ending.
inline constexpr int kMaxHandlersPerIteration = 256;

// Runs the handlers that are ready, without blocking. Call it after io.run_one().
inline void run_ready_handlers(asio::io_context& io) {
  for (int i = 1; i < kMaxHandlersPerIteration && io.poll_one() != 0; ++i) {
  }
}

// Handles sockets, timers and work from other threads, in iterations that never overlap.
class EventLoop {
 public:
  using Clock = std::chrono::steady_clock;

  // The callbacks through which the event loop drives the server that owns it.
  class Owner {
   public:
    [[nodiscard]] virtual std::uint64_t read_clock_ms() const = 0;
    // Handles the work that another thread has announced with wake() or
    // run_or_delegate_iteration().
    virtual void handle_pending_work() = 0;
    // Handles pending socket events. Only the loop's thread calls it.
    virtual void handle_socket_events() = 0;
    // Sends the pending log writes, messages and replies. Runs at the end of each loop iteration.
    virtual void flush() = 0;
    virtual void on_iteration_end(std::uint64_t duration_us) = 0;
    virtual void tick() = 0;
    [[nodiscard]] virtual std::uint64_t tick_interval_ms() const = 0;
    // Returns whether the event loop should exit. The loop's thread calls this after each
    // iteration.
    [[nodiscard]] virtual bool should_exit_loop() const = 0;
    // Returns whether the node is stopping. If so, other threads wake the loop's thread after their
    // iterations, so that it checks should_exit_loop().
    [[nodiscard]] virtual bool is_stopping() const = 0;

   protected:
    ~Owner() = default;
  };

  // Creates the event loop. `owner` counts as idle while its tick interval is longer than
  // `busy_tick_interval_ms`.
  EventLoop(Owner& owner, std::uint64_t busy_tick_interval_ms)
      : owner_(owner), busy_tick_interval_ms_(busy_tick_interval_ms) {}
  EventLoop(const EventLoop&) = delete;
  EventLoop& operator=(const EventLoop&) = delete;

  // Runs the loop until Owner::should_exit_loop() is true. After run() returns, no thread runs
  // iterations any more, so the caller may access the owner's state without a lock.
  void run() {
    enter_iteration();
    is_running_ = true;
    schedule_tick();
    while (!owner_.should_exit_loop()) {
      leave_iteration();
      io_.run_one();
      // Run the other ready asio handlers. Polling for them costs a system call, so skip this step
      // if socket events are already waiting.
      if (socket_poller_ == nullptr || !socket_poller_->has_ready_sockets())
        run_ready_handlers(io_);
      enter_iteration();
      owner_.handle_socket_events();
      flush();
    }
    is_running_ = false;
    leave_iteration();
  }

  // ---- Any thread
  // Makes the loop's thread call handle_pending_work().
  void wake() {
    post([this] { owner_.handle_pending_work(); });
  }
  // Runs one event loop iteration on the calling thread, to call Owner::handle_pending_work(). If
  // another thread is already in an iteration, that thread does the work instead. The caller must
  // hold no lock.
  void run_or_delegate_iteration() {
    const bool has_more_work = iteration_lock_.run_or_delegate_to_holder([this] {
      if (!is_running_) return wake();
      record_iteration_start();
      owner_.handle_pending_work();
      flush();
      report_iteration_end();
      // Wake the loop's thread, because only that thread checks whether the loop should exit.
      if (owner_.is_stopping()) schedule_iteration();
    });
    if (has_more_work) wake();
  }
  // Schedules `work` on the loop's thread.
  template <class Work>
  void post(Work work) {
    asio::post(io_, wrap_in_iteration(std::move(work)));
  }
  // Makes the loop's thread run another iteration.
  void schedule_iteration() {
    asio::post(io_, [] {});
  }

  // ---- Within an iteration, or before run()
  // Wraps an asio handler so that it runs within an iteration, holding the loop's lock. Every
  // handler that runs on io_context() must be wrapped.
  template <class Handler>
  [[nodiscard]] auto wrap_in_iteration(Handler handler) {
    return [this, handler = std::move(handler)](auto&&... arguments) mutable {
      enter_iteration();
      handler(std::forward<decltype(arguments)>(arguments)...);
    };
  }
  [[nodiscard]] asio::io_context& io_context() { return io_; }
  // Registers the poller whose events go to handle_socket_events(). The poller must live until
  // run() returns.
  void set_socket_poller(const SocketPoller& poller) { socket_poller_ = &poller; }
  // Returns the value that Owner::read_clock_ms() had when this iteration began.
  [[nodiscard]] std::uint64_t now_ms() const {
    raft::require(is_in_iteration_ || !is_running_, "a handler runs without wrap_in_iteration()");
    return now_ms_;
  }
  // Returns the time left until `deadline_ms`, or 0 if it has passed.
  [[nodiscard]] std::chrono::milliseconds time_until(std::uint64_t deadline_ms) const {
    return std::chrono::milliseconds(deadline_ms - std::min(deadline_ms, now_ms_));
  }

 private:
  // Takes the lock and begins an iteration on the loop's thread. Does nothing if that thread is
  // already in an iteration.
  void enter_iteration() {
    if (is_loop_thread_iterating_) return;
    iteration_lock_.lock();
    is_loop_thread_iterating_ = true;
    record_iteration_start();
  }
  // Ends the iteration on the loop's thread and releases the lock. Then runs any work that other
  // threads delegated during the iteration.
  void leave_iteration() {
    report_iteration_end();
    is_loop_thread_iterating_ = false;
    if (iteration_lock_.unlock()) run_or_delegate_iteration();
  }
  // Records the start time of an iteration. Any thread that holds the lock may call it.
  void record_iteration_start() {
    raft::require(!std::exchange(is_in_iteration_, true), "iterations of the event loop overlap");
    iteration_began_at_ = Clock::now();
    now_ms_ = owner_.read_clock_ms();
  }
  // Ends a loop iteration: calls Owner::flush(), and adjusts the tick schedule of an idle node.
  void flush() {
    // If something has woken an idle node anyway, usually a heartbeat, run the next tick early.
    // That saves a later wake-up by the timer.
    if (is_idle() &&
        iteration_began_at_ - last_tick_at_ >= std::chrono::milliseconds(tick_interval_ms_) / 4) {
      tick();
    }
    owner_.flush();
    if (!is_idle() || owner_.tick_interval_ms() >= tick_interval_ms_) return;
    // The node is no longer idle, so make the tick timer fire earlier. Only the loop's thread
    // may reset the timer, since that thread may be waiting on it.
    if (is_loop_thread_iterating_) return schedule_tick();
    tick_interval_ms_ = owner_.tick_interval_ms();
    post([this] { schedule_tick(); });
  }
  void report_iteration_end() {
    owner_.on_iteration_end(to_us(Clock::now() - iteration_began_at_));
    is_in_iteration_ = false;
  }

  [[nodiscard]] bool is_idle() const { return tick_interval_ms_ > busy_tick_interval_ms_; }
  void tick() {
    last_tick_at_ = Clock::now();
    owner_.tick();
    if (is_loop_thread_iterating_) schedule_tick();
  }
  void schedule_tick() {
    tick_interval_ms_ = owner_.tick_interval_ms();
    tick_timer_.expires_at(last_tick_at_ + std::chrono::milliseconds(tick_interval_ms_));
    tick_timer_.async_wait([this](const asio::error_code& error) {
      if (error) return;
      enter_iteration();
      // Recompute the deadline, because another thread may have run tick() since the timer was set.
      const auto next_tick_at = last_tick_at_ + std::chrono::milliseconds(tick_interval_ms_);
      next_tick_at <= Clock::now() ? tick() : schedule_tick();
    });
  }

  Owner& owner_;
  const std::uint64_t busy_tick_interval_ms_;
  asio::io_context io_{1};
  CombiningLock<> iteration_lock_;  // held by the thread that runs an iteration
  const SocketPoller* socket_poller_ = nullptr;
  bool is_loop_thread_iterating_ = false;
  bool is_in_iteration_ = false;  // on any thread
  bool is_running_ = false;
  std::uint64_t now_ms_ = 0;
  Clock::time_point iteration_began_at_;
  asio::steady_timer tick_timer_{io_};
  std::uint64_t tick_interval_ms_ = 0;  // interval with which tick_timer_ was set
  Clock::time_point last_tick_at_ = Clock::now();
};

// A one-shot timer whose callback runs within an iteration of the event loop.
class LoopTimer {
 public:
  explicit LoopTimer(EventLoop& loop) : loop_(loop), timer_(loop.io_context()) {}

  // Schedules `callback` for `deadline`, replacing any pending callback.
  template <class Callback>
  void start_at(EventLoop::Clock::time_point deadline, Callback callback) {
    timer_.expires_at(deadline);
    timer_.async_wait(
        [this, callback = std::move(callback)](const asio::error_code& error) mutable {
          if (!error) loop_.wrap_in_iteration(std::move(callback))();
        });
  }
  // Schedules `callback` after `delay`. The delay is capped, so that a huge timeout for BLPOP or
  // CLIENT PAUSE can't overflow the clock.
  template <class Callback>
  void start(std::chrono::milliseconds delay, Callback callback) {
    constexpr std::chrono::milliseconds kMaxDelay = std::chrono::hours(24 * 365 * 100);
    start_at(EventLoop::Clock::now() + std::min(delay, kMaxDelay), std::move(callback));
  }
  void stop() { timer_.cancel(); }
  [[nodiscard]] EventLoop::Clock::time_point expiry() const { return timer_.expiry(); }

 private:
  EventLoop& loop_;
  asio::steady_timer timer_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_EVENT_LOOP_HPP
