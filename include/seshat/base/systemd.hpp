// SPDX-License-Identifier: Apache-2.0
// seshat/base/systemd.hpp - tells systemd when a service is ready, reloads its settings, or stops.
//
//   systemd ── NOTIFY_SOCKET=/run/systemd/notify ──> service       (units with Type=notify)
//           <──────────── "READY=1" ────────────────┘
//
//   seshat::systemd::notify_ready();     // `systemctl start` returns now
//   seshat::systemd::notify_reloading(); // `systemctl reload` waits for the next notify_ready()
//   seshat::systemd::notify_stopping();
//
// The protocol: one datagram with lines NAME=VALUE, as in sd_notify(3). Without NOTIFY_SOCKET,
// nothing is sent. Messages that cannot be delivered are dropped, because the service can work
// without them. No call waits longer than kSendTimeoutMs.
//
// Threads: any, as long as none changes the environment.
// Copy:    this file alone.
#ifndef SESHAT_BASE_SYSTEMD_HPP
#define SESHAT_BASE_SYSTEMD_HPP

#include <cstddef>
#include <string>
#include <string_view>

#if __has_include(<sys/un.h>)
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#include <cstdlib>
#include <cstring>
#include <ctime>
#endif

namespace seshat::systemd {

// Timeout for sending a notification to systemd. It must be shorter than Raft's election timeout.
// Sending blocks the event loop, so a longer wait could trigger an election.
inline constexpr int kSendTimeoutMs = 200;

// Sends `message` to the socket that NOTIFY_SOCKET names. That variable holds a path, or "@name"
// for an abstract socket. Returns false if `message` was not sent.
inline bool notify(std::string_view message) {
#if __has_include(<sys/un.h>)
  const char* env_value = std::getenv("NOTIFY_SOCKET");
  const std::string_view socket_name = env_value == nullptr ? "" : env_value;
  sockaddr_un address{};
  if (socket_name.empty() || socket_name.size() >= sizeof(address.sun_path)) return false;
  address.sun_family = AF_UNIX;
  std::memcpy(address.sun_path, socket_name.data(), socket_name.size());
  if (socket_name.front() == '@') address.sun_path[0] = '\0';
  const int socket = ::socket(AF_UNIX, SOCK_DGRAM, 0);
  if (socket < 0) return false;
  // Pass the exact address length, because an abstract socket name is not null-terminated.
  const auto address_size_bytes =
      static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + socket_name.size());
  const timeval timeout{0, kSendTimeoutMs * 1000};
  (void)::setsockopt(socket, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof(timeout));
  const ssize_t sent_bytes =
      ::sendto(socket, message.data(), message.size(), 0,
               reinterpret_cast<const sockaddr*>(&address), address_size_bytes);
  ::close(socket);
  return sent_bytes == static_cast<ssize_t>(message.size());
#else
  (void)message;
  return false;
#endif
}

// Tells systemd that the service is ready. Call this after startup and after each reload.
inline void notify_ready() { (void)notify("READY=1"); }

// Tells systemd that a reload has begun. systemd uses the timestamp to distinguish this reload from
// earlier ones.
inline void notify_reloading() {
#if __has_include(<sys/un.h>)
  timespec now{};
  (void)::clock_gettime(CLOCK_MONOTONIC, &now);
  const long long now_us = now.tv_sec * 1'000'000LL + now.tv_nsec / 1000;
  (void)notify("RELOADING=1\nMONOTONIC_USEC=" + std::to_string(now_us));
#endif
}

inline void notify_stopping() { (void)notify("STOPPING=1"); }

// Returns whether stderr leads to the journal; see JOURNAL_STREAM in systemd.exec(5).
[[nodiscard]] inline bool is_stderr_journal() {
#if __has_include(<sys/un.h>)
  const char* stream = std::getenv("JOURNAL_STREAM");
  struct stat status{};
  return stream != nullptr && ::fstat(STDERR_FILENO, &status) == 0 &&
         stream == std::to_string(status.st_dev) + ":" + std::to_string(status.st_ino);
#else
  return false;
#endif
}

}  // namespace seshat::systemd

#endif  // SESHAT_BASE_SYSTEMD_HPP
