// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/callback_waiters.hpp - Waiters that pass a request's result to a callback.
//
// Threads: the loop. Needs: cluster/replica.hpp.
#ifndef SESHAT_CLUSTER_CALLBACK_WAITERS_HPP
#define SESHAT_CLUSTER_CALLBACK_WAITERS_HPP

#include <cstdint>
#include <functional>
#include <map>
#include <utility>

#include "seshat/cluster/replica_io.hpp"

namespace seshat {

// Creates and owns Waiters that pass the result of a Raft proposal or read to a callback.
class CallbackWaiters {
 public:
  // A callback that receives the outcome of a proposal, or an empty Outcome for a read.
  using DoneCallback = std::function<void(const Outcome&)>;
  using FailureCallback = std::function<void(Refusal)>;
  // A single callback for success and failure. It receives null if the request was refused.
  using OutcomeOrNullCallback = std::function<void(const Outcome*)>;

  // Returns a new Waiter that calls `done_callback` or `failure_callback` and then deletes itself.
  // On a follower, a request with this Waiter is always forwarded to the leader.
  [[nodiscard]] Waiter& create_waiter(DoneCallback&& done_callback,
                                      FailureCallback&& failure_callback,
                                      bool waits_for_outcome = false) {
    const std::uint64_t id = next_id_++;
    return waiters_
        .try_emplace(id, *this, id, std::move(done_callback), std::move(failure_callback),
                     waits_for_outcome)
        .first->second;
  }
  [[nodiscard]] Waiter& create_waiter(const OutcomeOrNullCallback& callback) {
    return create_waiter([callback](const Outcome& outcome) { callback(&outcome); },
                         [callback](Refusal) { callback(nullptr); });
  }

 private:
  class CallbackWaiter final : public Waiter {
   public:
    CallbackWaiter(CallbackWaiters& owner, std::uint64_t id, DoneCallback done_callback,
                   FailureCallback failure_callback, bool waits_for_outcome)
        : owner_(owner),
          id_(id),
          on_done_(std::move(done_callback)),
          on_failure_(std::move(failure_callback)),
          waits_for_outcome_(waits_for_outcome) {}

    void on_done(const Outcome& outcome) override {
      const auto keep_alive = owner_.waiters_.extract(id_);
      on_done_(outcome);
    }
    void on_read_allowed() override { on_done({}); }
    void on_failed(Refusal refusal) override {
      const auto keep_alive = owner_.waiters_.extract(id_);
      on_failure_(refusal);
    }
    [[nodiscard]] bool must_be_forwarded() const override { return true; }
    [[nodiscard]] bool waits_for_outcome() const override { return waits_for_outcome_; }

   private:
    CallbackWaiters& owner_;
    const std::uint64_t id_;
    const DoneCallback on_done_;
    const FailureCallback on_failure_;
    const bool waits_for_outcome_;
  };

  std::map<std::uint64_t, CallbackWaiter> waiters_;
  std::uint64_t next_id_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_CALLBACK_WAITERS_HPP
