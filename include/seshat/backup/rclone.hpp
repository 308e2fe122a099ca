// SPDX-License-Identifier: Apache-2.0
// seshat/backup/rclone.hpp - accesses object storage by running rclone (https://rclone.org).
//
//   s3://bucket/path  gs://bucket/path  azure://container/path   credentials from the environment
//   rclone://remote/path                                         a remote from `rclone config`
//
// Threads: one owner; every function blocks its caller.
#ifndef SESHAT_BACKUP_RCLONE_HPP
#define SESHAT_BACKUP_RCLONE_HPP

#include <spawn.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include <array>
#include <csignal>
#include <memory>
#include <string>
#include <vector>

#include "seshat/backup/disk_file.hpp"
#include "seshat/base/text.hpp"

extern "C" char** environ;  // NOLINT(readability-redundant-declaration): not on macOS

namespace seshat::backup {

[[nodiscard]] inline bool is_url(std::string_view location) {
  return location.find("://") != location.npos;
}

// Converts a URL to rclone's "remote:path" syntax.
[[nodiscard]] inline Result<std::string> url_to_rclone_path(const std::string& url) {
  const std::string scheme = url.substr(0, url.find("://"));
  std::string path = url.substr(scheme.size() + 3);
  if (path.empty() || path[0] == '/' || path[0] == '-')
    return Error{"the URL names no bucket or remote"};
  if (scheme == "s3") return ":s3,env_auth=true:" + path;
  if (scheme == "gs") return ":gcs,env_auth=true:" + path;
  if (scheme == "azure") return ":azureblob,env_auth=true:" + path;
  if (scheme == "rclone") return path.replace(std::min(path.find('/'), path.size()), 1, ":");
  return Error{"a URL must begin with s3://, gs://, azure:// or rclone://"};
}

// An rclone child process. Its stdin and stdout are one socket rather than two pipes, because
// writing to a pipe would raise SIGPIPE if rclone had already exited.
class Rclone {
 public:
  static constexpr std::string_view kNotFoundMessage = "there is no such file or folder";

  // Starts rclone. `args` has its subcommand, flags and URLs.
  [[nodiscard]] static Result<std::unique_ptr<Rclone>> start(std::vector<std::string> args) {
    // Raise rclone's S3 chunk size. S3 allows 10,000 chunks per upload, so the default size would
    // limit a backup to 48 GB.
    constexpr const char* kLaunchScript =
        R"(umask 077; RCLONE_S3_CHUNK_SIZE=${RCLONE_S3_CHUNK_SIZE:-32M} exec rclone -q "$@")";
    for (std::string& arg : args) {
      Result<std::string> converted_arg = is_url(arg) ? url_to_rclone_path(arg) : arg;
      if (!converted_arg) return converted_arg.error();
      arg = *converted_arg;
    }
    args.insert(args.begin(), {"sh", "-c", kLaunchScript, "sh"});
    std::vector<char*> argv(args.size() + 1);
    std::ranges::transform(args, argv.begin(), [](std::string& arg) { return arg.data(); });
    Result<FileHandle> stderr_file = create_temporary_file();
    if (!stderr_file) return stderr_file.error();
    std::array<int, 2> socket_fds{};
    if (::socketpair(AF_UNIX, SOCK_STREAM, 0, socket_fds.data()) != 0)
      return detail::file_error("rclone", "can't be started");
    auto rclone = std::make_unique<Rclone>(FileHandle(socket_fds[0]), *std::move(stderr_file));
    const FileHandle child_socket(socket_fds[1]);
    ::fcntl(socket_fds[0], F_SETFD, FD_CLOEXEC);
    posix_spawn_file_actions_t file_actions{};
    ::posix_spawn_file_actions_init(&file_actions);
    for (const int fd : {0, 1, 2})
      ::posix_spawn_file_actions_adddup2(&file_actions,
                                         fd == 2 ? rclone->stderr_file_.fd() : socket_fds[1], fd);
    const int spawn_errno =
        ::posix_spawn(&rclone->pid_, "/bin/sh", &file_actions, nullptr, argv.data(), environ);
    ::posix_spawn_file_actions_destroy(&file_actions);
    if (spawn_errno != 0)
      return Error{"rclone can't be started: " + std::generic_category().message(spawn_errno)};
    return rclone;
  }

  // Runs rclone until it exits, and returns its output.
  [[nodiscard]] static Result<std::string> run(std::vector<std::string> args) {
    const auto rclone = start(std::move(args));
    if (!rclone) return rclone.error();
    ::shutdown((*rclone)->socket_.fd(), SHUT_WR);
    std::string output;
    for (std::array<char, 4096> buffer{};;) {
      const Result<std::size_t> bytes_read = (*rclone)->read(buffer.data(), buffer.size());
      if (!bytes_read) return bytes_read.error();
      output.append(buffer.data(), *bytes_read);
      if (*bytes_read < buffer.size()) return output;
    }
  }

  Rclone(FileHandle socket, FileHandle stderr_file)
      : socket_(std::move(socket)), stderr_file_(std::move(stderr_file)) {}
  Rclone(const Rclone&) = delete;
  Rclone& operator=(const Rclone&) = delete;
  ~Rclone() {
    if (pid_ == 0) return;
    ::kill(pid_, SIGKILL);
    ::waitpid(pid_, nullptr, 0);
  }

  // Reads `size` bytes of rclone's output, or fewer if the output ends. Returns how many were read,
  // or an error if rclone has failed.
  [[nodiscard]] Result<std::size_t> read(char* buffer, std::size_t size) {
    Result<std::size_t> bytes_read = read_up_to(socket_.fd(), buffer, size, "the output of rclone");
    const Result<void> finish_result =
        bytes_read && *bytes_read == size ? Result<void>() : finish();
    return finish_result ? bytes_read : finish_result.error();
  }

  [[nodiscard]] Result<void> write(std::string_view bytes) {
    while (!bytes.empty()) {
      const ssize_t bytes_sent = ::send(socket_.fd(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
      if (bytes_sent < 0 && errno != EINTR)
        return finish() ? Error{"rclone has ended early"} : exit_result_;
      if (bytes_sent > 0) bytes.remove_prefix(static_cast<std::size_t>(bytes_sent));
    }
    return {};
  }

  // Closes rclone's input, and waits for rclone to exit. Returns an error if rclone has failed.
  [[nodiscard]] Result<void> finish() {
    if (pid_ == 0) return exit_result_;
    ::shutdown(socket_.fd(), SHUT_WR);
    int status = -1;
    while (::waitpid(pid_, &status, 0) < 0 && errno == EINTR) {
    }
    pid_ = 0;
    const int exit_code = WIFEXITED(status) ? WEXITSTATUS(status) : -1;
    if (exit_code != 0) exit_result_ = Error{"rclone has failed: " + last_error_message()};
    if (exit_code == 3 || exit_code == 4) exit_result_ = Error{std::string(kNotFoundMessage)};
    if (exit_code == 127)
      exit_result_ = Error{"a URL needs the program rclone: install it, or name a local file"};
    return exit_result_;
  }

 private:
  [[nodiscard]] std::string last_error_message() const {
    const off_t stderr_bytes = ::lseek(stderr_file_.fd(), 0, SEEK_END);
    const off_t tail_bytes = std::clamp<off_t>(stderr_bytes, 0, 1000);
    std::string stderr_tail(static_cast<std::size_t>(tail_bytes), '\0');
    if (::pread(stderr_file_.fd(), stderr_tail.data(), stderr_tail.size(),
                stderr_bytes - tail_bytes) <= 0)
      return "it gave no reason";
    if (const std::size_t last_failure_at = stderr_tail.rfind("Failed to");
        last_failure_at != stderr_tail.npos)
      stderr_tail.erase(0, last_failure_at);
    std::ranges::replace(stderr_tail, '\n', ' ');
    return stderr_tail.substr(0, stderr_tail.find_last_not_of(' ') + 1);
  }

  FileHandle socket_;
  FileHandle stderr_file_;
  pid_t pid_ = 0;  // 0: the process has exited
  Result<void> exit_result_;
};

}  // namespace seshat::backup

#endif  // SESHAT_BACKUP_RCLONE_HPP
