// SPDX-License-Identifier: Apache-2.0
// seshat/base/thread.hpp - the name and the priority of the calling thread.
//
// Threads: any; each call is about the thread that makes it.
// Copy:    this file alone; it needs pthreads at most.
#ifndef SESHAT_BASE_THREAD_HPP
#define SESHAT_BASE_THREAD_HPP

#if defined(__linux__) || defined(__APPLE__)
#include <pthread.h>
#endif
#if defined(__linux__)
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>
#endif

#include <array>
#include <string>

namespace seshat {

// Names the calling thread for `top -H`, debuggers and the log. Linux refuses names longer than 15
// characters. Does nothing on systems other than Linux and macOS.
inline void name_this_thread([[maybe_unused]] const char* name) {
#if defined(__linux__)
  pthread_setname_np(pthread_self(), name);
#elif defined(__APPLE__)
  pthread_setname_np(name);
#endif
}

// Returns the name of the calling thread, or "" on systems other than Linux and macOS.
[[nodiscard]] inline std::string this_thread_name() {
#if defined(__linux__) || defined(__APPLE__)
  std::array<char, 64> name{};
  if (pthread_getname_np(pthread_self(), name.data(), name.size()) == 0) return name.data();
#endif
  return {};
}

// The nice value of low-priority threads. On a busy core, they get about a third as much CPU time
// as a normal thread; on a free core, they run at full speed.
inline constexpr int kLowPriorityNiceValue = 5;

// Lowers the priority of the calling thread permanently; raising it again needs privileges. Works
// only on Linux, because other systems have no per-thread nice value.
inline void lower_thread_priority() {
#if defined(__linux__)
  const auto thread_id = static_cast<id_t>(syscall(SYS_gettid));
  if (getpriority(PRIO_PROCESS, thread_id) < kLowPriorityNiceValue) {
    setpriority(PRIO_PROCESS, thread_id, kLowPriorityNiceValue);
  }
#endif
}

}  // namespace seshat

#endif  // SESHAT_BASE_THREAD_HPP
