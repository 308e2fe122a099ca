// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/rclone.hpp - accesses object storage by running rclone (https://rclone.org).
//
//   s3://bucket/path  gs://bucket/path  azure://container/path   credentials from the environment
//   rclone://remote/path                                         a remote from `rclone config`
//
// Threads: one owner; every function blocks its caller.
#ifndef SESHAT_ADD_ONS_BACKUP_RCLONE_HPP
#define SESHAT_ADD_ONS_BACKUP_RCLONE_HPP

#include <sys/socket.h>
#include <sys/wait.h>

#ifdef __linux__
#include <sys/prctl.h>
#endif

#include <array>
#include <csignal>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/base/text.hpp"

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
    // S3 allows 10,000 chunks per upload, so the default size would limit a backup to 48 GB. The
    // other variables avoid requests that need more rights: to create the bucket, or to set ACLs.
    // rclone 1.60 fails if AWS_CA_BUNDLE is set, so Go's own variable takes its place.
    constexpr const char* kLaunchScript = R"(umask 077; set -a
      : ${RCLONE_S3_CHUNK_SIZE:=32M} ${RCLONE_S3_NO_CHECK_BUCKET:=true}
      : ${RCLONE_GCS_NO_CHECK_BUCKET:=true} ${RCLONE_GCS_BUCKET_POLICY_ONLY:=true}
      : ${RCLONE_AZUREBLOB_NO_CHECK_CONTAINER:=true}
      SSL_CERT_FILE=${AWS_CA_BUNDLE:-$SSL_CERT_FILE}; unset AWS_CA_BUNDLE
      exec rclone -q "$@")";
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
    // A child of another thread must not inherit these sockets, or their end would come late.
    static std::mutex start_mutex;
    const std::lock_guard lock(start_mutex);
    std::array<int, 2> socket_fds{};
    if (::socketpair(AF_UNIX, SOCK_STREAM, 0, socket_fds.data()) != 0)
      return detail::file_error("rclone", "can't be started");
    auto rclone = std::make_unique<Rclone>(FileHandle(socket_fds[0]), *std::move(stderr_file));
    const FileHandle child_socket(socket_fds[1]);
    ::fcntl(socket_fds[0], F_SETFD, FD_CLOEXEC);
    const pid_t parent = ::getpid();
    const pid_t child = ::fork();
    if (child < 0) return detail::file_error("rclone", "can't be started");
    if (child == 0) rclone->exec_in_child(parent, child_socket.fd(), argv.data());
    rclone->pid_ = child;
    return rclone;
  }

  // Returns whether an upload to `url` appears only after finish(), as it does in a bucket.
  [[nodiscard]] static Result<bool> has_atomic_uploads([[maybe_unused]] const std::string& url) {
#ifdef __linux__
    if (!url.starts_with("rclone://")) return true;
    const Result<std::string> features =
        run({"backend", "features",
             url.substr(0, std::max<std::size_t>(url.rfind('/'), url.find('/', 9)))});
    if (!features) return features.error();
    return features->find(R"("BucketBased": true)") != std::string::npos;
#else
    return false;
#endif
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
      if (*bytes_read == 0) return output;
      output.append(buffer.data(), *bytes_read);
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

  // Reads up to `size` bytes of rclone's output, and returns their number. After the last byte, it
  // returns 0, or an error if rclone has failed.
  [[nodiscard]] Result<std::size_t> read(char* buffer, std::size_t size) {
    Result<std::size_t> bytes_read = read_up_to(socket_.fd(), buffer, size, "the output of rclone");
    const Result<void> finish_result = bytes_read && *bytes_read != 0 ? Result<void>() : finish();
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
  [[noreturn]] void exec_in_child([[maybe_unused]] pid_t parent, int socket_fd,
                                  char* const* argv) const {
#ifdef __linux__
    // If the parent is killed, rclone must not see the end of its input, because it would store
    // half a backup. So it keeps the parent's side of the socket open, and dies with the parent.
    if (::fcntl(socket_.fd(), F_SETFD, 0) != 0 || ::prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 ||
        ::getppid() != parent)
      ::_exit(126);
#endif
    for (const int fd : {0, 1, 2}) ::dup2(fd == 2 ? stderr_file_.fd() : socket_fd, fd);
    ::execv("/bin/sh", argv);
    ::_exit(127);
  }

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

// Reads the file at a URL. A broken download resumes, as long as each attempt gets some bytes.
class Download {
 public:
  explicit Download(std::string url) : url_(std::move(url)) {}

  // Reads the next `size` bytes, or fewer at the end. Returns how many were read.
  [[nodiscard]] Result<std::size_t> read(char* buffer, std::size_t size) {
    std::size_t filled = 0;
    while (filled < size) {
      if (!rclone_) {
        auto started = Rclone::start({"cat", "--offset=" + std::to_string(offset_), url_});
        if (!started) return started.error();
        rclone_ = *std::move(started);
        attempt_offset_ = offset_;
      }
      const Result<std::size_t> count = rclone_->read(buffer + filled, size - filled);
      if (!count) {
        if (offset_ == attempt_offset_) return count.error();
        rclone_.reset();
        continue;
      }
      if (*count == 0) break;
      filled += *count;
      offset_ += *count;
    }
    return filled;
  }

 private:
  std::string url_;
  std::unique_ptr<Rclone> rclone_;
  std::uint64_t offset_ = 0;
  std::uint64_t attempt_offset_ = 0;  // where `rclone_` began
};

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_RCLONE_HPP
