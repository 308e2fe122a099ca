// seshat/postgres/periodic.hpp - a thread that repeats some work until it is destroyed.
//
// Threads: the owner creates and destroys it. The destructor waits for work that is under way.
#ifndef SESHAT_POSTGRES_PERIODIC_HPP
#define SESHAT_POSTGRES_PERIODIC_HPP

#include <chrono>
#include <functional>
#include <future>
#include <thread>
#include <utility>

#include "seshat/base/thread.hpp"

namespace seshat::postgres {

class Periodic {
 public:
  Periodic(const char* name, std::chrono::milliseconds pause, std::function<void()> work)
      : thread_([name, pause, work = std::move(work), stopped = stop_.get_future()] {
          name_this_thread(name);
          while (stopped.wait_for(pause) != std::future_status::ready) work();
        }) {}
  ~Periodic() {
    stop_.set_value();
    thread_.join();
  }
  Periodic(const Periodic&) = delete;
  Periodic& operator=(const Periodic&) = delete;

 private:
  std::promise<void> stop_;
  std::thread thread_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_POSTGRES_PERIODIC_HPP
