// Log lines on their way out: nobody who logs waits, order is kept, what is lost is counted.
#include "seshat/base/log_queue.hpp"

#include <fcntl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <chrono>
#include <condition_variable>
#include <csignal>
#include <cstddef>
#include <cstdio>
#include <cstdlib>
#include <mutex>
#include <string>
#include <string_view>

#include "support/catch.hpp"

namespace seshat::log_queue_test {

using seshat::LogFormat;
using seshat::LogQueue;

namespace {

// A file that takes everything, nothing, or makes who writes wait.
class Destination {
 public:
  enum class State { kTakes, kRefuses, kBlocks };

  [[nodiscard]] LogQueue::WriteCallback write() {
    return [this](std::string_view text) {
      std::unique_lock lock(mutex_);
      is_waiting_ = state_ == State::kBlocks;
      changed_.notify_all();
      changed_.wait(lock, [this] { return state_ != State::kBlocks; });
      if (state_ == State::kRefuses) return std::size_t{0};
      text_ += text;
      return text.size();
    };
  }
  void set(State state) {
    const std::lock_guard lock(mutex_);
    state_ = state;
    changed_.notify_all();
  }
  void await_blocked_write() {
    std::unique_lock lock(mutex_);
    changed_.wait(lock, [this] { return is_waiting_; });
  }
  [[nodiscard]] std::string text() {
    const std::lock_guard lock(mutex_);
    return text_;
  }

 private:
  std::mutex mutex_;
  std::condition_variable changed_;
  State state_ = State::kTakes;
  bool is_waiting_ = false;
  std::string text_;
};

std::string line(int number) { return std::to_string(number) + "\n"; }

}  // namespace

TEST_CASE("lines come out in order, the last of them before the queue ends") {
  Destination destination;
  std::string expected;
  {
    const LogQueue queue(LogFormat::kText, destination.write());
    for (int i = 0; i < 1000; ++i) {
      queue.sink()(line(i));
      expected += line(i);
    }
  }
  CHECK(destination.text() == expected);
}

TEST_CASE("a destination that blocks delays nobody who logs, and what has no room is counted") {
  Destination destination;
  const LogQueue queue(LogFormat::kText, destination.write());
  const seshat::LogSink sink = queue.sink();
  destination.set(Destination::State::kBlocks);
  sink("first\n");
  destination.await_blocked_write();
  const std::string half(LogQueue::kMaxQueuedBytes / 2, 'x');
  for (int i = 0; i < 5; ++i) sink(half + "\n");  // the first of them has room
  sink("short, but not before its predecessors\n");
  destination.set(Destination::State::kTakes);
  REQUIRE(queue.flush());
  sink("last\n");
  REQUIRE(queue.flush());
  const std::string text = destination.text();
  CHECK_THAT(text, StartsWith("first\n" + half + "\n2"));
  CHECK_THAT(text, EndsWith(" WARN  log lines were lost lines=5\nlast\n"));
}

TEST_CASE("lines that can't be written are counted where they are missing") {
  Destination destination;
  const LogQueue queue(LogFormat::kJson, destination.write());
  const seshat::LogSink sink = queue.sink();
  destination.set(Destination::State::kRefuses);
  for (int i = 0; i < 3; ++i) {
    sink(line(i));
    REQUIRE(queue.flush());
  }
  destination.set(Destination::State::kTakes);
  sink("{}\n");
  REQUIRE(queue.flush());
  CHECK_THAT(destination.text(), EndsWith(R"("message":"log lines were lost","lines":3})"
                                          "\n{}\n"));
}

TEST_CASE("the last lines before a crash come out", "[forks]") {
  std::array<int, 2> pipe{};
  REQUIRE(::pipe(pipe.data()) == 0);
  const pid_t child = ::fork();
  if (child == 0) {
    std::signal(SIGABRT, SIG_DFL);  // Catch2 has its own
    ::dup2(pipe[1], STDERR_FILENO);
    const LogQueue queue(LogFormat::kText);
    queue.install_crash_flush_handler();
    for (int i = 0; i < 1000; ++i) queue.sink()(line(i));
    std::abort();
  }
  ::close(pipe[1]);
  std::string text;
  std::array<char, 4096> some{};
  for (ssize_t size = 0; (size = ::read(pipe[0], some.data(), some.size())) > 0;) {
    text.append(some.data(), static_cast<std::size_t>(size));
  }
  ::close(pipe[0]);
  int status = 0;
  REQUIRE(::waitpid(child, &status, 0) == child);
  CHECK(WTERMSIG(status) == SIGABRT);
  CHECK_THAT(text, StartsWith("0\n1\n") && EndsWith("\n999\n"));
}

TEST_CASE("what is written to stderr without a queue does not wait for a full pipe") {
  std::array<int, 2> pipe{};
  REQUIRE(::pipe(pipe.data()) == 0);
  const int before = ::dup(STDERR_FILENO);
  REQUIRE(::dup2(pipe[1], STDERR_FILENO) == STDERR_FILENO);
  seshat::make_stderr_nonblocking();
  const std::string page(4096, 'x');
  while (::write(STDERR_FILENO, page.data(), page.size()) > 0) {
  }
  const bool others_still_wait = (::fcntl(pipe[1], F_GETFL) & O_NONBLOCK) == 0;
  REQUIRE(::dup2(before, STDERR_FILENO) == STDERR_FILENO);
  for (const int file : {pipe[0], pipe[1], before}) ::close(file);
  CHECK(others_still_wait);
}

}  // namespace seshat::log_queue_test
