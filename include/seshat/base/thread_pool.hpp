// SPDX-License-Identifier: Apache-2.0
// seshat/base/thread_pool.hpp - a few threads for work that may wait for the disk.
//
// Order:   tasks from post() start in the order in which they were posted; several may run at once.
// Bounds:  none; callers limit how much they post (for example, one read per client request).
// Threads: any may post, without waiting. One owner calls start() and stop().
// Copy:    this file and base/thread.hpp.
#ifndef SESHAT_BASE_THREAD_POOL_HPP
#define SESHAT_BASE_THREAD_POOL_HPP

#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <deque>
#include <functional>
#include <mutex>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/thread.hpp"

namespace seshat {

// A small thread pool for work that may block on the disk.
class ThreadPool {
 public:
  using Work = std::function<void()>;

  ThreadPool() = default;
  ThreadPool(const ThreadPool&) = delete;
  ThreadPool& operator=(const ThreadPool&) = delete;
  ~ThreadPool() { stop(); }

  // Starts the threads. They also run any work that was posted earlier. `name` may have at most 15
  // characters.
  void start(std::size_t worker_count, const char* name) {
    thread_count_ = worker_count;
    for (std::size_t i = 0; i < worker_count; ++i) {
      threads_.emplace_back([this, name] { run_worker(name); });
    }
  }
  // Finishes all posted work, then ends the threads.
  void stop() {
    {
      const std::lock_guard lock(mutex_);
      is_stopping_ = true;
    }
    work_or_stop_condition_.notify_all();
    for (std::thread& thread : threads_) thread.join();
    threads_.clear();
  }

  // Returns the number of threads that was passed to start().
  [[nodiscard]] std::size_t thread_count() const { return thread_count_; }

  void post(Work work) {
    {
      const std::lock_guard lock(mutex_);
      queue_.push_back(std::move(work));
    }
    work_or_stop_condition_.notify_one();
  }
  // Puts `work` at the front of the queue. Use this for short work that other work depends on.
  void post_to_front(Work work) {
    {
      const std::lock_guard lock(mutex_);
      queue_.push_front(std::move(work));
    }
    work_or_stop_condition_.notify_one();
  }

 private:
  void run_worker(const char* name) {
    name_this_thread(name);
    for (;;) {
      std::unique_lock lock(mutex_);
      work_or_stop_condition_.wait(lock, [this] { return is_stopping_ || !queue_.empty(); });
      if (queue_.empty()) return;
      const Work work = std::move(queue_.front());
      queue_.pop_front();
      lock.unlock();
      work();
    }
  }

  std::mutex mutex_;  // guards queue_ and is_stopping_
  std::deque<Work> queue_;
  bool is_stopping_ = false;
  std::condition_variable work_or_stop_condition_;
  std::size_t thread_count_ = 0;
  std::vector<std::thread> threads_;  // accessed only by the owner of the pool
};

// A counting semaphore that limits how many threads do a kind of work at the same time. Use this
// class with std::lock_guard.
class ConcurrencyLimit {
 public:
  explicit ConcurrencyLimit(std::size_t max_thread_count) : free_permit_count_(max_thread_count) {}

  void lock() {
    std::unique_lock lock(mutex_);
    permit_freed_condition_.wait(lock, [this] { return free_permit_count_ > 0; });
    --free_permit_count_;
  }
  void unlock() {
    const std::lock_guard lock(mutex_);
    ++free_permit_count_;
    permit_freed_condition_.notify_one();
  }

 private:
  std::mutex mutex_;
  std::condition_variable permit_freed_condition_;
  std::size_t free_permit_count_;
};

// A thread that calls a function repeatedly and sleeps before each call. The owner calls start()
// and stop().
//
//   PeriodicThread thread;
//   thread.start("cleaner", std::chrono::seconds(1), [] { remove_old_files(); });
class PeriodicThread {
 public:
  PeriodicThread() = default;
  ~PeriodicThread() { stop(); }
  PeriodicThread(const PeriodicThread&) = delete;
  PeriodicThread& operator=(const PeriodicThread&) = delete;

  // Starts the thread, whose `name` has at most 15 characters. Call this only once.
  void start(const char* name, std::chrono::milliseconds interval, std::function<void()> work) {
    thread_ = std::thread([this, name, interval, work = std::move(work)] {
      name_this_thread(name);
      std::unique_lock lock(mutex_);
      while (!stop_condition_.wait_for(lock, interval, [this] { return is_stopping_; })) work();
    });
  }
  // Stops the thread. A sleeping thread ends at once. If `work` is running, stop() waits until
  // `work` returns.
  void stop() {
    {
      const std::lock_guard lock(mutex_);
      is_stopping_ = true;
    }
    stop_condition_.notify_all();
    if (thread_.joinable()) thread_.join();
  }

 private:
  std::mutex mutex_;
  std::condition_variable stop_condition_;
  bool is_stopping_ = false;
  std::thread thread_;
};

}  // namespace seshat

#endif  // SESHAT_BASE_THREAD_POOL_HPP
