// SPDX-License-Identifier: Apache-2.0
// seshat/base/signals.hpp - signal handling at startup, until the server installs its handlers.
//
// Threads: the main thread, before others start.
// Needs:   POSIX.
#ifndef SESHAT_BASE_SIGNALS_HPP
#define SESHAT_BASE_SIGNALS_HPP

#include <pthread.h>
#include <sys/wait.h>
#include <unistd.h>

#include <csignal>
#include <initializer_list>

namespace seshat {

// Makes `signal` end the process even if it runs as PID 1, as in a container. PID 1 needs a handler
// for this, because it ignores unhandled signals. A node later installs its own handler, which
// shuts down gracefully.
inline void exit_on_signal_if_pid_1(int signal) {
  struct sigaction action{};
  if (getpid() != 1 || sigaction(signal, nullptr, &action) != 0) return;
  if (action.sa_handler != SIG_DFL) return;
  action.sa_handler = [](int signal_number) { _exit(128 + signal_number); };
  sigaction(signal, &action, nullptr);
}

// Unblocks SIGTERM, SIGINT and SIGQUIT, and makes them end the process. Our container image starts
// the program with SIGTERM and SIGINT blocked, so that an early signal stays pending until its
// handler exists. The unused parameters let this function be listed in .preinit_array.
inline void unblock_exit_signals(int /*argc*/, char** /*argv*/, char** /*environment*/) {
  sigset_t signals{};
  sigemptyset(&signals);
  for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
    exit_on_signal_if_pid_1(signal);
    sigaddset(&signals, signal);
  }
  pthread_sigmask(SIG_UNBLOCK, &signals, nullptr);
}

// Sets up signal handling. Call this first in main(). SIGPIPE is ignored, so that the program
// survives a closed output pipe. SIGTTOU is ignored, so that a background process can write to its
// terminal without being stopped.
inline void set_up_signal_handling() {
  unblock_exit_signals(0, nullptr, nullptr);
  exit_on_signal_if_pid_1(SIGHUP);
  (void)std::signal(SIGPIPE, SIG_IGN);
  (void)std::signal(SIGTTOU, SIG_IGN);
}

// If this is PID 1, returns in a child process, and PID 1 acts as its init: it passes signals on,
// and ends with the child's exit code. It also reaps the orphans of PostgreSQL and of health
// probes, which would otherwise use up the container's process ids.
inline void fork_if_pid_1() {
#ifdef __linux__
  if (getpid() != 1) return;
  sigset_t all_signals{};
  sigset_t old_mask{};
  sigfillset(&all_signals);
  pthread_sigmask(SIG_BLOCK, &all_signals, &old_mask);
  (void)std::signal(SIGCHLD, SIG_DFL);
  const pid_t child = fork();
  if (child <= 0) return (void)pthread_sigmask(SIG_SETMASK, &old_mask, nullptr);
  for (;;) {
    siginfo_t info{};
    // The kernel sends a terminal's Ctrl-C to the child, too.
    if (sigwaitinfo(&all_signals, &info) > 0 && info.si_signo != SIGCHLD &&
        info.si_code != SI_KERNEL)
      kill(child, info.si_signo);
    int status = 0;
    for (pid_t ended = 0; (ended = waitpid(-1, &status, WNOHANG)) > 0;) {
      if (ended == child) _exit(WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
    }
  }
#endif
}

// Ignores requests to reload the settings (SIGHUP), until a server handles them.
inline void ignore_sighup() { (void)std::signal(SIGHUP, SIG_IGN); }

}  // namespace seshat

#endif  // SESHAT_BASE_SIGNALS_HPP
