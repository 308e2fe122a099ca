// SPDX-License-Identifier: Apache-2.0
// seshat/base/log_queue.hpp - writes log lines on its own thread, so that logging never blocks.
//
//   any thread ── sink() ──> waiting lines, at most 1 MiB ──> log thread ──> stderr
//
//   seshat::LogQueue queue(LogFormat::kText);
//   seshat::Logger log(LogLevel::kInfo, LogFormat::kText, queue.sink());
//
// Writing to stderr blocks while nobody reads the pipe, while a terminal is stopped, or while the
// disk hangs. The write fails if the pipe has no reader, or if the disk is full. With a LogQueue,
// none of this ends or delays the program.
//
// Guarantees: Lines stay in order. A line is dropped if the queue is full or the write fails. A
//             notice marks the gap: "log lines were lost lines=12". The destructor and the crash
//             handler wait up to kFlushTimeoutMs for the queued lines to be written.
// Threads:    any.
// Needs:      POSIX.
#ifndef SESHAT_BASE_LOG_QUEUE_HPP
#define SESHAT_BASE_LOG_QUEUE_HPP

#include <fcntl.h>
#include <poll.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <condition_variable>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/base/log.hpp"
#include "seshat/base/thread.hpp"

namespace seshat {

// A bounded queue of log lines. A dedicated thread writes the lines, so that logging never blocks.
class LogQueue {
 public:
  // A function that writes `text` and returns the number of bytes written. It may block
  // indefinitely. A short count means that the remaining bytes cannot be written.
  using WriteCallback = std::function<std::size_t(std::string_view text)>;

  static constexpr std::size_t kMaxQueuedBytes = 1024 * 1024;
  static constexpr int kFlushTimeoutMs = 1000;

  // Starts a queue that writes to a duplicate of the current stderr. `format` is the format of the
  // queue's own warning, "log lines were lost".
  explicit LogQueue(LogFormat format);
  LogQueue(LogFormat format, WriteCallback write, std::size_t max_queued_bytes = kMaxQueuedBytes)
      : shared_state_(std::make_shared<SharedState>()) {
    shared_state_->format = format;
    shared_state_->max_queued_bytes = max_queued_bytes;
    shared_state_->write = std::move(write);
    // The thread is detached, because a write to a pipe that nobody reads may block forever.
    std::thread([state = shared_state_] { run_writer_thread(*state); }).detach();
  }
  LogQueue(const LogQueue&) = delete;
  LogQueue& operator=(const LogQueue&) = delete;
  ~LogQueue() {
    flush();
    const std::lock_guard lock(shared_state_->mutex);
    shared_state_->is_closing = true;
    shared_state_->queue_changed.notify_all();
  }

  // Returns a sink that adds lines to this queue. A sink that outlives the queue drops its lines.
  [[nodiscard]] LogSink sink() const {
    return [state = shared_state_](std::string_view line) { push(*state, line); };
  }

  // Waits until all lines are written. Returns false if that takes longer than kFlushTimeoutMs.
  bool flush() const { return wait_until_flushed(*shared_state_); }

  // Installs signal handlers that flush this queue if the process crashes. Only one queue per
  // process can use this.
  void install_crash_flush_handler() const;

 private:
  // The queue's data, which is shared with the log thread and the crash handler.
  struct SharedState {
    LogFormat format = LogFormat::kText;
    WriteCallback write;
    std::size_t max_queued_bytes = 0;
    std::mutex mutex;
    std::condition_variable queue_changed;
    std::string queued_lines;  // complete lines that are not written yet
    // Lines that were dropped because `queued_lines` was full.
    std::uint64_t dropped_line_count = 0;
    bool is_closing = false;
    // Whether all queued lines were written. It is atomic because the crash handler must not lock.
    std::atomic<bool> is_flushed = true;
  };

  static void push(SharedState& state, std::string_view line);
  static void run_writer_thread(SharedState& state);
  // Waits until all lines are written. Returns false if that takes longer than kFlushTimeoutMs.
  // This function polls, because the crash handler may not use a condition variable.
  static bool wait_until_flushed(const SharedState& state) {
    for (int waited_ms = 0; !state.is_flushed; ++waited_ms) {
      if (waited_ms == kFlushTimeoutMs) return false;
      (void)::poll(nullptr, 0, 1);
    }
    return true;
  }
  static void handle_crash(int signal, siginfo_t* info, void* context);

  std::shared_ptr<SharedState> shared_state_;
};

// Makes stderr non-blocking, so that a library or a failed assertion can't hang by writing to it.
// If the pipe or terminal is full, the output is dropped. Other processes that share stderr are not
// affected. Does nothing if stderr is a socket or another user's terminal.
void make_stderr_nonblocking();

// Opens /dev/null in place of a closed stdin, stdout or stderr. Otherwise a database file could
// later get the descriptor of stderr, and error output would corrupt that file.
void reserve_standard_fds();

// =================================================================================================
// Bodies
// =================================================================================================

namespace log_detail {

// Writes `text` to the descriptor `fd`, and returns the number of bytes written. Blocks until the
// descriptor is writable, even if another process has made it non-blocking.
inline std::size_t write_to_fd(int fd, std::string_view text) {
  std::size_t written_bytes = 0;
  while (written_bytes < text.size()) {
    const ssize_t write_result =
        ::write(fd, text.data() + written_bytes, text.size() - written_bytes);
    if (write_result > 0) {
      written_bytes += static_cast<std::size_t>(write_result);
    } else if (write_result < 0 && errno == EAGAIN) {
      pollfd poll_fd{fd, POLLOUT, 0};
      (void)::poll(&poll_fd, 1, -1);
    } else if (write_result == 0 || errno != EINTR) {
      break;
    }
  }
  return written_bytes;
}

inline std::uint64_t count_lines(std::string_view text) {
  return static_cast<std::uint64_t>(std::count(text.begin(), text.end(), '\n'));
}

inline constexpr std::array kCrashSignals = {SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV};

struct CrashHandlerState {
  std::shared_ptr<const void> queue_state;  // points to the LogQueue::SharedState to flush
  std::array<struct sigaction, kCrashSignals.size()> previous_actions{};
};
// Returns the crash handler's global state. The state is never destroyed, because a process may
// crash during exit.
inline CrashHandlerState& crash_handler_state() {
  static auto& crash_state = *new CrashHandlerState;  // NOLINT(cppcoreguidelines-owning-memory)
  return crash_state;
}

}  // namespace log_detail

inline LogQueue::LogQueue(LogFormat format)
    // Duplicate stderr, because make_stderr_nonblocking() may replace the original.
    : LogQueue(format, [fd = ::fcntl(STDERR_FILENO, F_DUPFD_CLOEXEC, 3)](std::string_view text) {
        return log_detail::write_to_fd(fd, text);
      }) {}

inline void LogQueue::push(SharedState& state, std::string_view line) {
  const std::lock_guard lock(state.mutex);
  if (state.is_closing) return;
  // Drop the line if the queue is full, and keep dropping lines until the queue has drained. That
  // way the log has one gap with one warning, not many small gaps. An empty queue accepts a line of
  // any length.
  const bool has_room = state.queued_lines.size() + line.size() <= state.max_queued_bytes;
  if (!state.queued_lines.empty() && (state.dropped_line_count != 0 || !has_room)) {
    ++state.dropped_line_count;
    return;
  }
  state.is_flushed = false;
  state.queued_lines += line;
  state.queue_changed.notify_all();
}

// Runs the log thread: writes queued lines until the queue closes. If lines were lost, writes a
// warning before the next line.
inline void LogQueue::run_writer_thread(SharedState& state) {
  name_this_thread("seshat-log");
  std::uint64_t lost_line_count = 0;
  bool ended_mid_line = false;
  std::string text_to_write;
  const Logger loss_notice_logger(LogLevel::kWarn, state.format,
                                  [&](std::string_view line) { text_to_write += line; });
  std::unique_lock lock(state.mutex);
  while (true) {
    state.queue_changed.wait(lock, [&] { return !state.queued_lines.empty() || state.is_closing; });
    if (state.queued_lines.empty()) return;
    text_to_write.assign(ended_mid_line ? 1 : 0, '\n');
    if (lost_line_count != 0)
      loss_notice_logger.warn("log lines were lost", {{"lines", lost_line_count}});
    const std::size_t loss_notice_bytes = text_to_write.size();
    text_to_write += state.queued_lines;
    state.queued_lines.clear();
    const std::uint64_t dropped_line_count = std::exchange(state.dropped_line_count, 0);
    lock.unlock();
    const std::size_t written_bytes = state.write(text_to_write);
    if (written_bytes != 0) ended_mid_line = text_to_write[written_bytes - 1] != '\n';
    lost_line_count =
        dropped_line_count + (written_bytes < loss_notice_bytes ? lost_line_count : 0) +
        log_detail::count_lines(
            std::string_view(text_to_write).substr(std::max(written_bytes, loss_notice_bytes)));
    lock.lock();
    state.is_flushed = state.queued_lines.empty();
  }
}

inline void LogQueue::install_crash_flush_handler() const {
  log_detail::CrashHandlerState& crash_state = log_detail::crash_handler_state();
  crash_state.queue_state = shared_state_;
  struct sigaction action{};
  action.sa_sigaction = &handle_crash;
  action.sa_flags = SA_SIGINFO;
  for (std::size_t i = 0; i < log_detail::kCrashSignals.size(); ++i) {
    (void)::sigaction(log_detail::kCrashSignals.at(i), &action,
                      &crash_state.previous_actions.at(i));
  }
}

// Waits until the queue is flushed, and then passes the crash signal on to its previous handler. A
// signal from kill() or abort() is raised again. A hardware fault needs no raise(), because the
// faulting instruction runs again when this handler returns.
inline void LogQueue::handle_crash(int signal, siginfo_t* info, void*) {
  log_detail::CrashHandlerState& crash_state = log_detail::crash_handler_state();
  (void)wait_until_flushed(*static_cast<const SharedState*>(crash_state.queue_state.get()));
  for (std::size_t i = 0; i < log_detail::kCrashSignals.size(); ++i) {
    (void)::sigaction(log_detail::kCrashSignals.at(i), &crash_state.previous_actions.at(i),
                      nullptr);
  }
  if (info->si_code <= 0) (void)::raise(signal);
}

inline void make_stderr_nonblocking() {
  struct stat stderr_stat{};
  if (::fstat(STDERR_FILENO, &stderr_stat) != 0) return;
  if (!S_ISFIFO(stderr_stat.st_mode) && ::isatty(STDERR_FILENO) == 0) return;
  // Reopen stderr instead of calling fcntl(). fcntl() would also set O_NONBLOCK for other processes
  // that share the same open file description.
  const int nonblocking_fd = ::open("/dev/fd/2", O_WRONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
  if (nonblocking_fd < 0) return;
  (void)::dup2(nonblocking_fd, STDERR_FILENO);
  (void)::close(nonblocking_fd);
}

inline void reserve_standard_fds() {
  for (const int fd : {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO}) {
    // If `fd` is closed, /dev/null takes its number: open() uses the lowest free descriptor.
    if (::fcntl(fd, F_GETFD) < 0) (void)::open("/dev/null", O_RDONLY);
  }
}

}  // namespace seshat

#endif  // SESHAT_BASE_LOG_QUEUE_HPP
