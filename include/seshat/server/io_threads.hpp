// SPDX-License-Identifier: Apache-2.0
// seshat/server/io_threads.hpp - threads that read from and write to the sockets of clients.
//
//   event loop ── read, write, close ──> IoThread: its own ClientSockets ──> events ──> event loop
//
// The event loop executes the requests of all clients. With node.threads = N, N - 1 further threads
// do the socket I/O. They serve half of the clients if N is 2, and all clients if N is higher. The
// class IoThreads assigns clients to threads, and hides which thread serves a socket.
//
// Both directions are batched. The event loop passes tasks to an I/O thread once per iteration, and
// the I/O thread passes events back once per iteration of its own loop.
//
// Guarantees: Each read(), write() and close() of an IoThread causes exactly one event. A thread
//             performs the tasks of one client in order.
// Bounds:     A client has at most one read, one write and one close in flight, which bounds the
//             queues.
// Threads:    the event loop calls an IoThread's functions; only the I/O thread uses its sockets.
#ifndef SESHAT_SERVER_IO_THREADS_HPP
#define SESHAT_SERVER_IO_THREADS_HPP

#include <algorithm>
#include <asio/error_code.hpp>
#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/post.hpp>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/mailbox.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/server/client_sockets.hpp"
#include "seshat/server/event_loop.hpp"

namespace seshat {

// A thread that reads from and writes to client sockets on behalf of the event loop.
class IoThread {
 public:
  using ClientPtr = std::shared_ptr<ClientSocket>;

  // Starts the thread. `name` has at most 15 characters. Several threads may share `event_mailbox`.
  IoThread(std::string name, Mailbox<SocketEvent>& event_mailbox);
  ~IoThread() { stop(); }
  IoThread(const IoThread&) = delete;
  IoThread& operator=(const IoThread&) = delete;

  // Returns the io_context on which to accept sockets that this thread will serve.
  [[nodiscard]] asio::io_context& io_context() { return sockets_.io_context(); }
  // Increments this thread's client count. close() decrements the count.
  void increment_client_count() { ++client_count_; }
  [[nodiscard]] std::size_t client_count() const { return client_count_; }

  // read(), write() and half_close() queue the ClientSockets operation of the same name for the I/O
  // thread. The operation starts at the next submit_tasks().
  void read(ClientPtr client) { queue_task(Task::Kind::kRead, std::move(client)); }
  void write(ClientPtr client) { queue_task(Task::Kind::kWrite, std::move(client)); }
  // Queues a shutdown of the socket's sending side.
  void half_close(ClientPtr client) { queue_task(Task::Kind::kHalfClose, std::move(client)); }
  // Queues the closing of the socket. No other call for this client may follow.
  void close(ClientPtr client) {
    --client_count_;
    queue_task(Task::Kind::kClose, std::move(client));
  }
  // Hands the queued socket operations to the I/O thread.
  void submit_tasks() { task_mailbox_.push_all(unsubmitted_tasks_); }

  // Stops the thread. The thread first performs those queued tasks that can complete without
  // waiting. When stop() returns, all socket events are in the mailbox, and the caller may use the
  // sockets.
  void stop();

 private:
  // A socket operation that the event loop asks this thread to perform.
  struct Task {
    enum class Kind : std::uint8_t { kRead, kWrite, kHalfClose, kClose };
    Kind kind = Kind::kRead;
    ClientPtr client;
  };

  // Queues a socket task, which is submitted to the I/O thread later.
  void queue_task(Task::Kind kind, ClientPtr client) {
    unsubmitted_tasks_.push_back({kind, std::move(client)});
  }
  // Runs the I/O thread's loop until stop(). `name` becomes the thread's name.
  void run(const std::string& name);
  void perform_tasks() {
    task_mailbox_.take_all(current_tasks_);
    for (Task& task : current_tasks_) perform(task);
    current_tasks_.clear();
  }
  void perform(Task& task);

  asio::io_context io_{1};

  // Only the event loop uses the following members.
  std::vector<Task> unsubmitted_tasks_;
  std::size_t client_count_ = 0;

  // The event loop and the I/O thread communicate through these mailboxes.
  Mailbox<Task> task_mailbox_;
  Mailbox<SocketEvent>& event_mailbox_;

  // Only the I/O thread uses the following members.
  ClientSockets sockets_{io_};
  std::vector<Task> current_tasks_;
  std::vector<SocketEvent> completed_events_;
  bool is_stopping_ = false;

  std::thread thread_;
};

// Performs the socket I/O of all clients, on I/O threads or on the event loop.
class IoThreads {
 public:
  using ClientPtr = std::shared_ptr<ClientSocket>;

  // Creates the pool without threads; see start().
  // The event loop passes each SocketEvent to `handle_event`.
  IoThreads(EventLoop& loop, std::function<void(SocketEvent&)> handle_event);

  // Starts `thread_count` I/O threads, in addition to the event loop's thread.
  void start(std::size_t thread_count) {
    for (std::size_t thread_number = 1; thread_number <= thread_count; ++thread_number) {
      threads_.push_back(
          std::make_unique<IoThread>("seshat-io-" + std::to_string(thread_number), event_mailbox_));
    }
  }
  [[nodiscard]] std::size_t thread_count() const { return threads_.size(); }
  // Picks the I/O thread for a new client, given the current `total_client_count`. Returns null if
  // the event loop should handle the socket itself.
  [[nodiscard]] IoThread* thread_for_new_client(std::size_t total_client_count) const;
  // Returns the io_context on which to accept a socket for `thread`. If `thread` is null, returns
  // the event loop's context.
  [[nodiscard]] asio::io_context& io_context_for(IoThread* thread) {
    return thread != nullptr ? thread->io_context() : sockets_.io_context();
  }

  // read(), write() and half_close() run the ClientSockets operation of the same name. If the
  // client has an I/O thread, the operation starts at the next submit_tasks().
  void read(const ClientPtr& client) {
    client->io_thread != nullptr ? client->io_thread->read(client) : sockets_.read(*client);
  }
  [[nodiscard]] bool write(const ClientPtr& client, asio::error_code& error) {
    if (client->io_thread == nullptr) return sockets_.write(*client, error);
    client->io_thread->write(client);
    return false;
  }
  void half_close(const ClientPtr& client) {
    client->io_thread != nullptr ? client->io_thread->half_close(client)
                                 : sockets_.half_close(*client);
  }
  // Closes the client's socket. Returns true if it was closed at once. Otherwise the client's I/O
  // thread closes the socket later and reports that with a SocketEvent.
  [[nodiscard]] bool close(const ClientPtr& client);

  // Handles the events of the sockets that the event loop serves itself, without an I/O thread.
  void serve_event_loop_sockets() {
    sockets_.poll_events(loop_socket_events_);
    for (SocketEvent& event : loop_socket_events_) handle_event_(event);
    loop_socket_events_.clear();
  }
  // Passes the queued tasks to the I/O threads. Call it at the end of each event loop iteration.
  void submit_tasks();
  // Stops the I/O threads and handles their remaining events. Afterwards the event loop may use all
  // sockets directly.
  void stop();
  // Stops the I/O threads without handling their remaining events.
  void stop_without_handling_events() {
    for (const auto& thread : threads_) thread->stop();
  }

 private:
  // Handles events from the I/O threads, up to the limit for one iteration. submit_tasks()
  // schedules the remaining events for the next iteration.
  void handle_io_thread_events() {
    for (; remaining_event_budget_ > 0; --remaining_event_budget_) {
      if (next_event_index_ == io_thread_events_.size()) {
        event_mailbox_.take_all(io_thread_events_);
        next_event_index_ = 0;
        if (io_thread_events_.empty()) return;
      }
      handle_event_(io_thread_events_[next_event_index_++]);
    }
  }

  EventLoop& loop_;
  std::function<void(SocketEvent&)> handle_event_;
  std::vector<std::unique_ptr<IoThread>> threads_;
  ClientSockets sockets_{loop_.io_context()};  // sockets of clients without an I/O thread
  std::vector<SocketEvent> loop_socket_events_;

  Mailbox<SocketEvent> event_mailbox_;
  std::vector<SocketEvent> io_thread_events_;  // events taken from event_mailbox_
  std::size_t next_event_index_ = 0;           // first unhandled index in io_thread_events_
  // The number of I/O thread events that the current event loop iteration may still handle.
  int remaining_event_budget_ = kMaxHandlersPerIteration;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- One thread ---------------------------------------------------------------------------------

inline IoThread::IoThread(std::string name, Mailbox<SocketEvent>& event_mailbox)
    : task_mailbox_([this] { asio::post(io_, [this] { perform_tasks(); }); }, 0),
      event_mailbox_(event_mailbox) {
  thread_ = std::thread([this, name = std::move(name)] { run(name); });
}

inline void IoThread::stop() {
  if (!thread_.joinable()) return;
  submit_tasks();
  asio::post(io_, [this] { is_stopping_ = true; });  // runs after perform_tasks()
  thread_.join();
}

inline void IoThread::run(const std::string& name) {
  name_this_thread(name.c_str());
  const auto work_guard = asio::make_work_guard(io_);
  while (!is_stopping_) {
    io_.run_one();
    if (!sockets_.socket_poller().has_ready_sockets()) run_ready_handlers(io_);
    sockets_.poll_events(completed_events_);
    event_mailbox_.push_all(completed_events_);
    if (sockets_.has_pending_work()) asio::post(io_, [] {});
  }
}

inline void IoThread::perform(Task& task) {
  ClientSocket& client = *task.client;
  asio::error_code error;
  switch (task.kind) {
    case Task::Kind::kRead:
      return sockets_.read(client);
    case Task::Kind::kWrite:
      if (!sockets_.write(client, error)) return;
      return sockets_.queue_completed_event(
          {SocketEvent::Kind::kWritten, std::move(task.client), error});
    case Task::Kind::kHalfClose:
      return sockets_.half_close(client);
    case Task::Kind::kClose:
      sockets_.close(client);
      return sockets_.queue_completed_event({SocketEvent::Kind::kClosed, std::move(task.client)});
  }
}

// ---- All threads --------------------------------------------------------------------------------

inline IoThreads::IoThreads(EventLoop& loop, std::function<void(SocketEvent&)> handle_event)
    : loop_(loop),
      handle_event_(std::move(handle_event)),
      event_mailbox_([this] { loop_.post([this] { handle_io_thread_events(); }); }, 0) {
  loop_.set_socket_poller(sockets_.socket_poller());
}

// Returns the I/O thread with the fewest clients, or null if the event loop should serve the
// socket. A single I/O thread gets only half of the sockets. With all sockets, that thread and the
// event loop would mostly wait for each other. Two or more I/O threads get all sockets, because
// they supply enough requests to keep the event loop busy.
inline IoThread* IoThreads::thread_for_new_client(std::size_t total_client_count) const {
  const auto least_loaded_thread = std::min_element(
      threads_.begin(), threads_.end(),
      [](const auto& a, const auto& b) { return a->client_count() < b->client_count(); });
  if (least_loaded_thread == threads_.end()) return nullptr;
  const std::size_t thread_client_count = (*least_loaded_thread)->client_count();
  if (threads_.size() == 1 && total_client_count - thread_client_count <= thread_client_count)
    return nullptr;
  return least_loaded_thread->get();
}

inline bool IoThreads::close(const ClientPtr& client) {
  if (client->io_thread == nullptr) {
    sockets_.close(*client);
    return true;
  }
  client->io_thread->close(client);
  return false;
}

inline void IoThreads::submit_tasks() {
  for (const auto& thread : threads_) thread->submit_tasks();
  if (sockets_.has_pending_work()) loop_.schedule_iteration();
  if (remaining_event_budget_ == 0) loop_.post([this] { handle_io_thread_events(); });
  remaining_event_budget_ = kMaxHandlersPerIteration;
}

inline void IoThreads::stop() {
  stop_without_handling_events();
  do {
    remaining_event_budget_ = kMaxHandlersPerIteration;
    handle_io_thread_events();
  } while (remaining_event_budget_ == 0);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_IO_THREADS_HPP
