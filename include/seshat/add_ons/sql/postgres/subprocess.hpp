// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/subprocess.hpp - runs one program of PostgreSQL, and reads what it prints.
//
// Guarantees: On Linux, the program gets SIGQUIT when the node's process ends, even by kill -9.
//             The program inherits only the file descriptors that spawn() lists. The only
//             environment variable that it inherits is LD_LIBRARY_PATH.
// Threads:    any. Each program has a thread that reads its output.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_SUBPROCESS_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_SUBPROCESS_HPP

#include <fcntl.h>
#include <grp.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <condition_variable>
#include <csignal>
#include <cstddef>
#include <cstdlib>
#include <filesystem>
#include <functional>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#ifdef __linux__
#include <sys/prctl.h>
#include <sys/syscall.h>
#endif

#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/log_line.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/add_ons/sql/postgres/sandbox.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"

namespace seshat::postgres {

// Runs one of PostgreSQL's programs as a child process, and reads its output.
class Subprocess {
 public:
  struct Options {
    std::vector<std::string> arguments;  // argv, beginning with the program's path
    // Called for each line of output; one call at a time, on any thread.
    std::function<void(std::string_view)> on_output_line = {};
    std::string stdin_file = {};  // file for stdin, relative to `home`; empty: none
    int stdout_fd = -1;           // file descriptor for stdout; -1: use `on_output_line`
    Sandbox* sandbox = nullptr;   // confines the program; must outlive its start
    rlim_t max_private_bytes =
        0;  // memory for the program and for each of its children; 0: no limit
  };

  Subprocess(const PostgresHome& home, Options options)
      : home_(home), options_(std::move(options)), thread_([this] { spawn_and_wait(); }) {}
  ~Subprocess() {
    send_signal(SIGKILL);
    thread_.join();
  }
  Subprocess(const Subprocess&) = delete;
  Subprocess& operator=(const Subprocess&) = delete;

  // Waits for the program to start, then sends it `signal`.
  void send_signal(int signal) {
    std::unique_lock lock(mutex_);
    state_changed_.wait(lock, [this] { return pid_ != 0 || exit_result_; });
    if (!exit_result_) ::kill(pid_, signal);
  }
  // Waits up to `timeout` for the program to end, and returns its result. Returns nullopt if the
  // program or one of its children still runs. An error includes the last error message that the
  // program printed.
  [[nodiscard]] std::optional<Result<void>> wait_for_exit(std::chrono::milliseconds timeout) {
    std::unique_lock lock(mutex_);
    if (timeout.count() != 0)
      state_changed_.wait_for(lock, timeout, [this] { return exit_result_.has_value(); });
    return exit_result_;
  }

  // Passes all lines that the program has printed so far to the `on_output_line` callback. Returns
  // whether the program still runs.
  [[nodiscard]] bool drain_output_and_check_alive() {
    {
      const std::lock_guard lock(output_mutex_);
      int unread_bytes = 0;
      if (::ioctl(output_pipe_.fd(), FIONREAD, &unread_bytes) != 0) return false;
      while (unread_bytes > 0) unread_bytes -= std::max(read_output_chunk(), 1);
    }
    const std::lock_guard lock(mutex_);
    siginfo_t exit_info{};
    return !exit_result_ &&
           ::waitid(P_PID, static_cast<id_t>(pid_), &exit_info, WEXITED | WNOWAIT | WNOHANG) == 0 &&
           exit_info.si_pid == 0;
  }

 private:
  // What the child process needs besides `options_` and `home_`. It is prepared before the fork,
  // because the child must not allocate memory.
  struct SpawnPlan {
    std::vector<char*> arguments;
    std::vector<char*> environment_variables;
    // File descriptors: {in the parent, in the child}.
    std::array<std::pair<int, int>, 5> fd_mappings;
    pid_t parent_pid;
    int max_open_files;
  };

  [[nodiscard]] std::string program_name() const {
    return std::filesystem::path(options_.arguments.front()).filename().string();
  }

  // Starts the child process, reads its output until it exits, and stores the result.
  void spawn_and_wait() {
    name_this_thread("seshat-program");
    std::array<int, 2> pipe_fds{-1, -1};
    const bool has_pipe = ::pipe(pipe_fds.data()) == 0;
    {
      const std::lock_guard lock(output_mutex_);
      output_pipe_ = FileHandle(pipe_fds[0]);
      ::fcntl(pipe_fds[0], F_SETFL, O_NONBLOCK);
#ifdef F_SETPIPE_SZ  // long messages of several processes mix only when the pipe is full
      ::fcntl(pipe_fds[0], F_SETPIPE_SZ, 1 << 20);
#endif
    }
    const pid_t pid = has_pipe ? spawn(FileHandle(pipe_fds[1])) : -1;
    if (pid < 0) return set_exit_result(error_from_errno(program_name() + " can't be started"));
    {
      const std::lock_guard lock(mutex_);
      pid_ = pid;
    }
    state_changed_.notify_all();
    read_output_until_eof();
    siginfo_t exit_info{};
    while (::waitid(P_PID, static_cast<id_t>(pid), &exit_info, WEXITED | WNOWAIT) != 0 &&
           errno == EINTR) {
    }
    if (exit_info.si_code == CLD_EXITED && exit_info.si_status == 0) {
      set_exit_result({});
    } else {
      const std::string exit_description =
          exit_info.si_code == CLD_EXITED ? " has ended with code " : " was killed by signal ";
      set_exit_result(Error{program_name() + exit_description +
                            std::to_string(exit_info.si_status) +
                            (last_error_line_.empty() ? "" : ": ") + last_error_line_});
    }
    ::waitpid(pid, nullptr,
              0);  // must come last, because it frees the pid for reuse
  }
  void set_exit_result(Result<void> result) {
    const std::lock_guard lock(mutex_);
    exit_result_ = std::move(result);
    state_changed_.notify_all();
  }

  // Reads and handles the child process's output until end of file.
  void read_output_until_eof() {
    for (pollfd poll_request{output_pipe_.fd(), POLLIN, 0};;) {
      ::poll(&poll_request, 1, -1);
      const std::lock_guard lock(output_mutex_);
      if (read_output_chunk() == 0) return;
    }
  }
  // Reads a chunk of output, and handles its complete lines. A long line is split, and continues
  // with a tab, as PostgreSQL's own continuation lines do. Returns the result of read(2).
  int read_output_chunk() {
    constexpr std::size_t kMaxLineBytes = 1 << 20;
    std::array<char, 4096> buffer{};
    const ssize_t size = ::read(output_pipe_.fd(), buffer.data(), buffer.size());
    for (const char c : std::string_view(buffer.data(), std::max<ssize_t>(size, 0))) {
      if (partial_line_.size() == kMaxLineBytes) {
        handle_output_line(partial_line_);
        partial_line_.assign(1, '\t');
      }
      if (c != '\n') partial_line_ += c;
      if (c == '\n' && !partial_line_.empty()) handle_output_line(std::exchange(partial_line_, {}));
    }
    return static_cast<int>(size);
  }
  // Passes a line of the program's output to `on_output_line`, and remembers the line if it may
  // explain a failure.
  void handle_output_line(const std::string& line) {
    constexpr std::size_t kMaxErrorBytes = 2000;
    constexpr std::array kErrorMarkers = {"FATAL: ",
                                          "PANIC: ",
                                          "error: ",
                                          "cp: ",
                                          "outside the valid range",
                                          "requires a ",
                                          "terminated by signal",
                                          "invalid value",
                                          "unrecognized configuration"};
    // Substrings of error messages that do not explain why the program has failed. These errors
    // follow from another error.
    constexpr std::array kIgnoredErrors = {"the database system is", "contains errors",
                                           "terminating connection"};
    const auto line_contains = [&](const char* part) {
      return line.find(part) != std::string::npos;
    };
    const LogLine parsed = parse_log_line(line);
    // The messages of sessions and jobs can quote their statements.
    const bool is_from_server =
        parsed.pid.empty() || parsed.backend_type == "standalone backend" ||
        parsed.reports_server_failure() ||
        (parsed.backend_type == "postmaster" && parsed.text.starts_with("LOG:"));
    if (is_from_server && line[0] != '\t' && std::ranges::any_of(kErrorMarkers, line_contains) &&
        std::ranges::none_of(kIgnoredErrors, line_contains))
      last_error_line_ = parsed.text.substr(0, kMaxErrorBytes);
    if (options_.on_output_line) options_.on_output_line(line);
  }

  [[nodiscard]] pid_t spawn(const FileHandle& output) {
    const std::string input_path =
        options_.stdin_file.empty() ? "/dev/null" : home_.syscall_path(options_.stdin_file);
    const FileHandle input(
        ::open(input_path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK));
    if (input.fd() < 0) return -1;
    std::vector<std::string> environment_variables = {"LC_ALL=C", "PATH=/usr/bin:/bin", "TZ=UTC"};
    if (const char* library_path = std::getenv("LD_LIBRARY_PATH")) {
      environment_variables.push_back(std::string("LD_LIBRARY_PATH=") + library_path);
    }
    // If many sessions together use up the memory, Linux should kill one of them, not the node.
    if (options_.max_private_bytes != 0)
      environment_variables.insert(
          environment_variables.end(),
          {"PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj", "PG_OOM_ADJUST_VALUE=1000"});
    SpawnPlan plan{to_c_string_array(options_.arguments),
                   to_c_string_array(environment_variables),
                   {{{input.fd(), 0},
                     {options_.stdout_fd >= 0 ? options_.stdout_fd : output.fd(), 1},
                     {output.fd(), 2},
                     {home_.lock_fd(), PostgresHome::kInheritedLockFd},
                     {home_.fd(), PostgresHome::kInheritedDirectoryFd}}},
                   ::getpid(),
                   static_cast<int>(std::clamp(::sysconf(_SC_OPEN_MAX), 1024L, 1L << 20))};
    sigset_t all_signals{};
    sigfillset(&all_signals);
    ::pthread_sigmask(SIG_BLOCK, &all_signals, nullptr);
    return fork_and_exec(plan);
  }
  // Returns a null-terminated array of pointers to `texts`, as execve() expects.
  [[nodiscard]] static std::vector<char*> to_c_string_array(std::vector<std::string>& texts) {
    std::vector<char*> pointers(texts.size() + 1);
    std::ranges::transform(texts, pointers.begin(), [](std::string& text) { return text.data(); });
    return pointers;
  }

  // Starts the child process, and returns its pid. Uses vfork() on Linux, because fork() stops all
  // threads while it copies the page tables. That takes a long time for a large process.
  [[gnu::noinline]] pid_t fork_and_exec(SpawnPlan& plan) const {
#ifdef __linux__
    const pid_t pid = ::vfork();  // NOLINT(bugprone-unsafe-functions)
#else
    const pid_t pid = ::fork();
#endif
    if (pid == 0) exec_program(plan);
    return pid;
  }
  [[noreturn, gnu::noinline]] void exec_program(SpawnPlan& plan) const {
    for (int signal = 1; signal < NSIG; ++signal) std::signal(signal, SIG_DFL);
    ::setsid();  // keeps Ctrl-C from reaching the child; the node stops the child explicitly
    const rlimit private_bytes{options_.max_private_bytes, options_.max_private_bytes};
    if (private_bytes.rlim_max != 0) ::setrlimit(RLIMIT_DATA, &private_bytes);
    if (options_.sandbox != nullptr) options_.sandbox->enter();
    for (auto& [parent_fd, child_fd] : plan.fd_mappings)
      parent_fd = ::fcntl(parent_fd, F_DUPFD, PostgresHome::kInheritedDirectoryFd + 1);
    for (int fd = 3; fd <= PostgresHome::kInheritedDirectoryFd; ++fd) ::close(fd);
    for (const auto& [parent_fd, child_fd] : plan.fd_mappings) ::dup2(parent_fd, child_fd);
    close_fds_from(PostgresHome::kInheritedDirectoryFd + 1, plan.max_open_files);
    if (::chdir("/") == 0 && drop_privileges(plan)) {
      sigset_t no_signals{};
      sigemptyset(&no_signals);
      ::sigprocmask(SIG_SETMASK, &no_signals, nullptr);
      ::execve(plan.arguments[0], plan.arguments.data(), plan.environment_variables.data());
    }
    constexpr std::string_view kExecFailedMessage = "error: sql.user can't run this program\n";
    ::_exit(::write(2, kExecFailedMessage.data(), kExecFailedMessage.size()) < 0 ? 126 : 127);
  }
  // Closes all file descriptors from `first_fd` on. If close_range() is unavailable, closes only
  // those below `end_fd`.
  static void close_fds_from(int first_fd, int end_fd) {
#ifdef SYS_close_range
    if (::syscall(SYS_close_range, first_fd, ~0U, 0) == 0) return;
#endif
    for (int fd = first_fd; fd < end_fd; ++fd) ::close(fd);
  }
  // Switches the child to the home's owner. On Linux, also arranges for the child to get SIGQUIT when
  // the parent dies. The Linux code uses raw system calls, because after vfork() the C library's
  // wrappers would also switch the account of the parent's threads.
  [[nodiscard]] bool drop_privileges([[maybe_unused]] const SpawnPlan& plan) const {
    const std::optional<OsAccount>& account = home_.owner_account();
#ifdef __linux__
    const bool has_switched_account = !account || (::syscall(SYS_setgroups, 0, nullptr) == 0 &&
                                                   ::syscall(SYS_setgid, account->gid) == 0 &&
                                                   ::syscall(SYS_setuid, account->uid) == 0);
    return has_switched_account && ::prctl(PR_SET_PDEATHSIG, SIGQUIT) == 0 &&
           ::getppid() == plan.parent_pid;
#else
    return !account || (::setgroups(0, nullptr) == 0 && ::setgid(account->gid) == 0 &&
                        ::setuid(account->uid) == 0);
#endif
  }

  const PostgresHome& home_;
  Options options_;
  std::mutex output_mutex_;  // guards the next three members
  FileHandle output_pipe_;
  std::string partial_line_;
  std::string last_error_line_;
  std::mutex mutex_;
  std::condition_variable state_changed_;
  pid_t pid_ = 0;
  std::optional<Result<void>> exit_result_;
  std::thread thread_;
};

// Runs a program to its end, or kills it when `is_cancelled` becomes true.
[[nodiscard]] inline Result<void> run_program(const PostgresHome& home, Subprocess::Options options,
                                              const std::atomic<bool>& is_cancelled = false) {
  Subprocess program(home, std::move(options));
  while (!is_cancelled) {
    if (auto result = program.wait_for_exit(std::chrono::milliseconds(20))) return *result;
  }
  return Error{"it was cancelled"};
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_SUBPROCESS_HPP
