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
  // Gets the outcome of a proposal, or an empty Outcome for a read.
  using Done = std::function<void(const Outcome&)>;
  using Failed = std::function<void(Refusal)>;
  // For a caller that treats all refusals alike. It gets null for them.
  using Callback = std::function<void(const Outcome*)>;

  // The result exists until it is called. A follower forwards its request.
  [[nodiscard]] Waiter& add(Done&& done, Failed&& failed) {
    const std::uint64_t id = next_id_++;
    return waiting_.try_emplace(id, *this, id, std::move(done), std::move(failed)).first->second;
  }
  [[nodiscard]] Waiter& add(const Callback& callback) {
    return add([callback](const Outcome& outcome) { callback(&outcome); },
               [callback](Refusal) { callback(nullptr); });
  }

 private:
  class Waiting final : public Waiter {
   public:
    Waiting(CallbackWaiters& all, std::uint64_t id, Done done, Failed failed)
        : all_(all), id_(id), done_(std::move(done)), failed_(std::move(failed)) {}

    void done(const Outcome& outcome) override {
      const auto self = all_.waiting_.extract(id_);
      done_(outcome);
    }
    void readable() override { done({}); }
    void failed(Refusal refusal) override {
      const auto self = all_.waiting_.extract(id_);
      failed_(refusal);
    }
    [[nodiscard]] bool is_forwarded() const override { return true; }

   private:
    CallbackWaiters& all_;
    const std::uint64_t id_;
    const Done done_;
    const Failed failed_;
  };

  std::map<std::uint64_t, Waiting> waiting_;
  std::uint64_t next_id_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_CALLBACK_WAITERS_HPP
