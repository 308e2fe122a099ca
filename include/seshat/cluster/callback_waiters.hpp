// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/callback_waiters.hpp - Waiters that call a function, for requests of other threads.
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

class CallbackWaiters {
 public:
  // Gets the outcome of a proposal, an empty Outcome for a read, or null after a refusal.
  using Callback = std::function<void(const Outcome*)>;

  // The result exists until it is called. A follower forwards its request.
  [[nodiscard]] Waiter& add(Callback&& callback) {
    const std::uint64_t id = next_id_++;
    return waiting_.try_emplace(id, *this, id, std::move(callback)).first->second;
  }
  // At the beginning of a callback that gets null: the reason.
  [[nodiscard]] Refusal refusal() const { return refusal_; }

 private:
  class Waiting final : public Waiter {
   public:
    Waiting(CallbackWaiters& all, std::uint64_t id, Callback callback)
        : all_(all), id_(id), callback_(std::move(callback)) {}

    void done(const Outcome& outcome) override { end(&outcome); }
    void readable() override { done({}); }
    void failed(Refusal refusal) override {
      all_.refusal_ = refusal;
      end(nullptr);
    }
    [[nodiscard]] bool is_forwarded() const override { return true; }

   private:
    void end(const Outcome* outcome) {
      const Callback callback = std::move(callback_);
      all_.waiting_.erase(std::uint64_t{id_});
      callback(outcome);
    }

    CallbackWaiters& all_;
    const std::uint64_t id_;
    Callback callback_;
  };

  std::map<std::uint64_t, Waiting> waiting_;
  std::uint64_t next_id_ = 0;
  Refusal refusal_ = Refusal::kUnknown;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_CALLBACK_WAITERS_HPP
