// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/relay.hpp - copies bytes between SQL clients and their servers.
//
//   read ──> quick_check ── true ──────────────────────────────────┬──> write ──> read ...
//                 └──────── false ──> slow_check (session thread) ─┘
//
// Relays share a few event loops, so one wake-up serves all connections that are ready. Each
// session also has its own thread. That thread runs the checks that may block or take long, one at
// a time.
//
// Bounds:  each direction buffers one read, and reads again only after writing those bytes.
// Threads: a direction waits for one event at a time, so only one thread at a time works on it.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_RELAY_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_RELAY_HPP

#include <poll.h>

#include <algorithm>
#include <asio/dispatch.hpp>
#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/posix/stream_descriptor.hpp>
#include <asio/post.hpp>
#include <atomic>
#include <condition_variable>
#include <cstddef>
#include <deque>
#include <functional>
#include <map>
#include <mutex>
#include <optional>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/base/thread.hpp"

namespace seshat::sql_server {

// The event loops that all relays share: one for every four cores, and at most four. This object
// must outlive the relays.
class RelayEventLoopPool {
 public:
  // Returns one of the event loops, in round-robin order.
  [[nodiscard]] asio::io_context& next_loop() {
    return loops_[next_loop_index_++ % loops_.size()].io;
  }

 private:
  // An asio event loop with its own thread.
  struct Loop {
    ~Loop() {
      io.stop();
      thread.join();
    }

    asio::io_context io{1};
    // An unused descriptor. Constructing it makes asio open its internal file descriptors now,
    // instead of on first use.
    asio::posix::stream_descriptor warm_up_descriptor{io};
    std::thread thread{[this] {
      name_this_thread("seshat-relay");
      const auto work_guard = asio::make_work_guard(io);
      io.run();
    }};
  };

  std::deque<Loop> loops_ =
      std::deque<Loop>(std::clamp(std::thread::hardware_concurrency() / 4, 1U, 4U));
  std::atomic<std::size_t> next_loop_index_{0};
};

// Copies bytes in both directions between one SQL client and its server.
class Relay {
 public:
  using Pipe = postgres::Pipe;
  // A read of at least this size probably belongs to a large query result, which should not occupy
  // the shared event loop. So when the session's thread has checked such a read, that thread also
  // does the next read.
  static constexpr std::size_t kLargeReadBytes = 8 << 10;

  // The callbacks that decide whether the bytes of a read may be forwarded.
  struct ForwardingChecks {
    // Returns true to forward the bytes at once, or false to let `slow_check` decide. The callback
    // must not block.
    std::function<bool(std::string_view)> quick_check;
    // Returns true to forward the bytes, or false to end this direction of the relay. The callback
    // may block. It may also point its argument at replacement bytes. Those bytes must stay valid
    // until the callback runs again.
    std::function<bool(std::string_view&)> slow_check;
  };

  Relay(asio::io_context& loop, Pipe& client, Pipe& server, ForwardingChecks request_checks,
        ForwardingChecks reply_checks)
      : loop_(loop),
        server_pipe_(server),
        client_to_server_(*this, client, server, std::move(request_checks)),
        server_to_client_(*this, server, client, std::move(reply_checks)) {}
  ~Relay() {
    for (auto& [fd, socket] : descriptors_by_fd_) socket.release();
  }
  Relay(const Relay&) = delete;
  Relay& operator=(const Relay&) = delete;

  // Copies bytes between client and server until both directions have ended. `received_bytes` holds
  // what was already read from the client. When the client stops sending, the server's pipe is
  // closed for writing. When the server stops sending, this thread calls `close_pipes`, which must
  // close both pipes.
  void run(std::string_view received_bytes, const std::function<void()>& close_pipes) {
    client_to_server_.start(received_bytes);
    server_to_client_.start({});
    run_slow_checks_until(have_replies_ended_);
    close_pipes();
    run_slow_checks_until(have_requests_ended_);
  }

 private:
  using PipeEvent = postgres::PipeEvent;
  using Descriptor = asio::posix::stream_descriptor;

  // One direction of the relay: it copies bytes from one pipe to the other. Each member function
  // ends with a call that may hand the object to another thread. Do not access any member after
  // that call.
  class Direction final : private postgres::PipeWatcher {
   public:
    Direction(Relay& relay, Pipe& source_pipe, Pipe& destination_pipe, ForwardingChecks checks)
        : relay_(relay),
          source_pipe_(source_pipe),
          destination_pipe_(destination_pipe),
          checks_(std::move(checks)) {}

    void start(std::string_view bytes) { bytes.empty() ? read() : check_and_forward(bytes); }
    void run_slow_check() {
      should_poll_on_session_thread_ = unsent_bytes_.size() >= kLargeReadBytes;
      checks_.slow_check(unsent_bytes_) ? write() : relay_.mark_direction_ended(*this);
    }

   private:
    void resume() { unsent_bytes_.empty() ? read() : write(); }
    void read() {
      should_poll_on_session_thread_ = false;
      const std::optional<std::string_view> bytes = source_pipe_.try_read();
      if (!bytes) return source_pipe_.notify_when_ready(PipeEvent::kReadable, *this);
      bytes->empty() ? relay_.mark_direction_ended(*this) : check_and_forward(*bytes);
    }
    void check_and_forward(std::string_view bytes) {
      unsent_bytes_ = bytes;
      checks_.quick_check(bytes) ? write() : relay_.queue_slow_check(*this);
    }
    void write() {
      if (!destination_pipe_.try_write(unsent_bytes_)) return relay_.mark_direction_ended(*this);
      unsent_bytes_.empty() ? source_pipe_.notify_when_ready(PipeEvent::kReadable, *this)
                            : destination_pipe_.notify_when_ready(PipeEvent::kWritable, *this);
    }

    void on_pipe_ready(bool may_run_inline) override {
      should_poll_on_session_thread_ = false;
      may_run_inline ? resume() : asio::post(relay_.loop_, [this] { resume(); });
    }
    void watch_socket(int fd, PipeEvent event) override {
      constexpr int kPollTimeoutMs = 200;
      pollfd poll_entry{fd, event == PipeEvent::kReadable ? short{POLLIN} : short{POLLOUT}, 0};
      if (should_poll_on_session_thread_ && ::poll(&poll_entry, 1, kPollTimeoutMs) > 0)
        return resume();
      should_poll_on_session_thread_ = false;
      asio::dispatch(relay_.loop_, [this, fd, event] {
        const auto [entry, is_new] = relay_.descriptors_by_fd_.try_emplace(fd, relay_.loop_);
        asio::error_code ignored;  // if assign() fails, async_wait() reports an error
        if (is_new) entry->second.assign(fd, ignored);
        entry->second.async_wait(
            event == PipeEvent::kReadable ? Descriptor::wait_read : Descriptor::wait_write,
            [this](const asio::error_code& error) {
              error ? relay_.mark_direction_ended(*this) : resume();
            });
      });
    }

    Relay& relay_;
    Pipe& source_pipe_;
    Pipe& destination_pipe_;
    const ForwardingChecks checks_;
    std::string_view unsent_bytes_;
    // Whether the session's thread, not the event loop, waits for this direction's sockets.
    bool should_poll_on_session_thread_ = false;
  };

  // Queues `direction`, so that the session's thread runs `slow_check` on that direction's unsent
  // bytes.
  void queue_slow_check(Direction& direction) {
    const std::lock_guard lock(mutex_);
    slow_check_queue_.push_back(&direction);
    state_changed_.notify_one();
  }
  // Marks one direction of the relay as ended. If the client's requests have ended, also closes the
  // server's pipe for writing.
  void mark_direction_ended(const Direction& direction) {
    if (&direction == &client_to_server_) server_pipe_.half_close();
    const std::lock_guard lock(mutex_);
    (&direction == &client_to_server_ ? have_requests_ended_ : have_replies_ended_) = true;
    state_changed_.notify_one();
  }
  // Runs the queued slow checks on the calling thread, until `has_ended` becomes true.
  void run_slow_checks_until(const bool& has_ended) {
    for (std::unique_lock lock(mutex_);; lock.lock()) {
      state_changed_.wait(lock, [&] { return has_ended || !slow_check_queue_.empty(); });
      if (has_ended) return;
      Direction* direction = slow_check_queue_.front();
      slow_check_queue_.pop_front();
      lock.unlock();
      direction->run_slow_check();
    }
  }

  asio::io_context& loop_;
  // The connection that leads to PostgreSQL.
  Pipe& server_pipe_;
  Direction client_to_server_;
  Direction server_to_client_;
  // asio's wrappers of the sockets, by file descriptor. Only the event loop uses the wrappers. The
  // pipes own the sockets.
  std::map<int, Descriptor> descriptors_by_fd_;

  std::mutex mutex_;  // guards the members below
  std::condition_variable state_changed_;
  // The relay directions whose bytes wait for ForwardingChecks::slow_check.
  std::deque<Direction*> slow_check_queue_;
  bool have_requests_ended_ = false;
  bool have_replies_ended_ = false;
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_RELAY_HPP
