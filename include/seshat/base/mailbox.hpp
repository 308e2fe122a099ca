// SPDX-License-Identifier: Apache-2.0
// seshat/base/mailbox.hpp - a multi-producer, single-consumer queue with few wake-ups.
//
//   gRPC, storage, pool ──push──> [ . . . . ] ──take──> event loop
//                                   └── wake(), at most once between two takes
//
// Guarantees: Items of one thread stay in order.
// Bounds:     At most `max_droppable_items` droppable items are queued; further ones are refused.
//             Messages from other nodes are droppable, because Raft resends them. All other items
//             are replies, so the number of outstanding requests bounds them.
// Threads:    any thread may push; only the consumer thread calls take_all().
// Copy:       this file alone; it needs only the standard library.
#ifndef SESHAT_BASE_MAILBOX_HPP
#define SESHAT_BASE_MAILBOX_HPP

#include <atomic>
#include <cstddef>
#include <functional>
#include <iterator>
#include <mutex>
#include <utility>
#include <vector>

namespace seshat {

// A queue through which many threads pass items to one consumer thread, with few wake-ups.
template <class Item>
class Mailbox {
 public:
  // Creates an empty mailbox. `wake_consumer` must wake the consumer thread without blocking. It is
  // called on the pushing thread, with the mailbox unlocked.
  Mailbox(std::function<void()> wake_consumer, std::size_t max_droppable_items)
      : wake_consumer_(std::move(wake_consumer)), max_droppable_items_(max_droppable_items) {}

  void push(Item item) {
    bool must_wake = false;
    {
      const std::lock_guard lock(mutex_);
      items_.push_back(std::move(item));
      must_wake = try_claim_wake_up_locked();
    }
    if (must_wake) wake_consumer_();
  }

  // Pushes all items with one lock and at most one wake-up. `items` is empty afterwards.
  void push_all(std::vector<Item>& items) {
    if (items.empty()) return;
    bool must_wake = false;
    {
      const std::lock_guard lock(mutex_);
      if (items_.empty()) {
        std::swap(items_, items);  // avoids allocating memory
      } else {
        std::move(items.begin(), items.end(), std::back_inserter(items_));
      }
      must_wake = try_claim_wake_up_locked();
    }
    items.clear();
    if (must_wake) wake_consumer_();
  }

  // Adds an item without waking the consumer thread. Call try_claim_wake_up() afterwards.
  void push_without_wake(Item item) {
    const std::lock_guard lock(mutex_);
    items_.push_back(std::move(item));
  }
  // Adds an item that may be lost. Does not wake the consumer thread. If too many such items are
  // queued, drops the item and returns false.
  [[nodiscard]] bool push_droppable_without_wake(Item item) {
    const std::lock_guard lock(mutex_);
    if (droppable_count_ >= max_droppable_items_) return false;
    ++droppable_count_;
    items_.push_back(std::move(item));
    return true;
  }
  // Returns true if the caller must wake the consumer thread. Returns false if the mailbox is
  // empty, or if a wake-up was already requested since the last take_all().
  [[nodiscard]] bool try_claim_wake_up() {
    const std::lock_guard lock(mutex_);
    return try_claim_wake_up_locked();
  }

  // Moves all items into `items`, replacing its contents. The mailbox reuses the vector's old
  // memory.
  void take_all(std::vector<Item>& items) {
    items.clear();
    const std::lock_guard lock(mutex_);
    std::swap(items, items_);
    droppable_count_ = 0;
    is_wake_up_claimed_ = false;
  }

 private:
  // Like try_claim_wake_up(), but the caller must hold the mutex.
  [[nodiscard]] bool try_claim_wake_up_locked() {
    return !items_.empty() && !std::exchange(is_wake_up_claimed_, true);
  }

  std::function<void()> wake_consumer_;
  std::size_t max_droppable_items_;
  std::mutex mutex_;
  std::vector<Item> items_;
  // The number of queued items that count towards `max_droppable_items_`.
  std::size_t droppable_count_ = 0;
  // Whether a thread has woken the consumer or is about to. take_all() resets this flag.
  bool is_wake_up_claimed_ = false;
};

// A lock whose holder also does the work of other threads.
//
//   owner           lock() ── works ── unlock() ──> true: another thread has delegated work
//   other threads   run_or_delegate_to_holder(work) ──> runs the work now, or delegates it
//
// Only one designated thread, the owner, ever waits for the lock. Any other thread that finds the
// lock taken sets a flag instead. unlock() reports that flag, and the holder must then do the work.
// While the owner is waiting, other threads do not take the lock, so they can't starve the owner.
// The work must not use the lock. `Mutex` can be replaced in tests.
template <class Mutex = std::mutex>
class CombiningLock {
 public:
  // Acquires the lock, waiting if necessary. Only one designated thread, the owner, may call this.
  // Other threads use run_or_delegate_to_holder().
  void lock() {
    is_owner_waiting_ = true;
    mutex_.lock();
    is_owner_waiting_ = false;
  }
  // Releases the lock. Returns true if another thread has delegated work. The caller must then run
  // that work.
  [[nodiscard]] bool unlock() {
    mutex_.unlock();
    return has_delegated_work_.exchange(false);
  }

  // Runs work() now if the lock is free, and otherwise leaves the work to the lock's holder.
  // Returns true if another thread has delegated more work in the meantime. The caller must then
  // run that work.
  template <class Work>
  [[nodiscard]] bool run_or_delegate_to_holder(const Work& work) {
    // Set the flag before trying the lock. The holder checks the flag right after unlocking. If the
    // flag were set after a failed try_lock(), the holder could miss it, and nobody would do the
    // work.
    has_delegated_work_.exchange(true);
    if (is_owner_waiting_ || !mutex_.try_lock()) return false;
    has_delegated_work_.exchange(false);
    work();
    return unlock();
  }

 private:
  Mutex mutex_;
  std::atomic<bool> is_owner_waiting_{false};
  // Whether a thread has delegated work to the lock's holder. Every access uses exchange(), so that
  // each access synchronizes with the previous one.
  std::atomic<bool> has_delegated_work_{false};
};

}  // namespace seshat

#endif  // SESHAT_BASE_MAILBOX_HPP
