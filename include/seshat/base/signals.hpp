// SPDX-License-Identifier: Apache-2.0
// seshat/base/signals.hpp - prepares a program for signals before its server handles them.
//
// Threads: the main thread, before others start.
// Needs:   POSIX.
#ifndef SESHAT_BASE_SIGNALS_HPP
#define SESHAT_BASE_SIGNALS_HPP

#include <pthread.h>
#include <unistd.h>

#include <csignal>
#include <initializer_list>

namespace seshat {

// Lets `signal` end this process even if it is process 1 of a container, which gets only signals that
// it handles. A node replaces the handler as soon as it can stop in an orderly way.
inline void end_process_1_on(int signal) {
  struct sigaction action{};
  if (getpid() != 1 || sigaction(signal, nullptr, &action) != 0) return;
  if (action.sa_handler != SIG_DFL) return;
  action.sa_handler = [](int received) { _exit(128 + received); };
  sigaction(signal, &action, nullptr);
}

// Unblocks the signals that end a process. Containers start with them blocked, because no handler
// exists in the 15 ms that loading the libraries takes. The parameters are those of .preinit_array.
inline void handle_early_signals(int /*argc*/, char** /*argv*/, char** /*environment*/) {
  sigset_t signals{};
  sigemptyset(&signals);
  for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
    end_process_1_on(signal);
    sigaddset(&signals, signal);
  }
  pthread_sigmask(SIG_UNBLOCK, &signals, nullptr);
}

// Sets up the signals of a program. Call it first in main(). The program then keeps running if the reader
// of its output ends, or if a terminal refuses output from the background.
inline void prepare_signals() {
  handle_early_signals(0, nullptr, nullptr);
  end_process_1_on(SIGHUP);
  (void)std::signal(SIGPIPE, SIG_IGN);
  (void)std::signal(SIGTTOU, SIG_IGN);
}

// Ignores requests to reload the settings (SIGHUP), until a server handles them.
inline void ignore_early_reloads() { (void)std::signal(SIGHUP, SIG_IGN); }

}  // namespace seshat

#endif  // SESHAT_BASE_SIGNALS_HPP
