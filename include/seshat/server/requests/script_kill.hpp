// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/script_kill.hpp - SCRIPT KILL and FUNCTION KILL.
//
// The leader of each shard drops the slow writes that have not begun (node/lock_queue.hpp). A write
// that has begun is in the log, so only its limit of steps can stop it.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_SCRIPT_KILL_HPP
#define SESHAT_SERVER_REQUESTS_SCRIPT_KILL_HPP

#include <cstddef>
#include <optional>
#include <vector>

#include "seshat/server/requests.hpp"

namespace seshat {

class ScriptKillRequest final : public Request {
 public:
  using Request::Request;

  // Asks all shards. The call may delete this object.
  void begin() {
    route = {.group = kFirstDataGroup, .must_forward = true};
    const std::vector<GroupId> shards = requests.routing.shards();
    missing_reply_count_ = shards.size() + 1;
    for (const GroupId shard : shards)
      (void)requests.host.store().propose(shard, {OperationType::kDropSlowWrites, 0, {}}, *this);
    count_reply();
  }

  void on_done(const Outcome& outcome) override {
    has_dropped_any_ = has_dropped_any_ || outcome.integer > 0;
    is_any_running_ = is_any_running_ || outcome.was_slow;
    count_reply();
  }
  void on_failed(Refusal refusal) override {
    refusal_ = is_outcome_unknown(refusal) ? Refusal::kNotLeader : refusal;
    count_reply();
  }
  [[nodiscard]] bool waits_for_outcome() const override { return false; }

 private:
  void count_reply() {
    if (--missing_reply_count_ != 0) return;
    if (refusal_ && !has_dropped_any_) return refuse(*refusal_);
    if (has_dropped_any_) {
      writer().simple_string("OK");
    } else if (is_any_running_) {
      writer().error("UNKILLABLE a slow write is in the log; only its limit of steps can stop it");
    } else {
      writer().error("NOTBUSY No scripts in execution right now.");
    }
    requests.finish(*this);
  }

  std::size_t missing_reply_count_ = 0;
  bool has_dropped_any_ = false;
  bool is_any_running_ = false;
  std::optional<Refusal> refusal_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_SCRIPT_KILL_HPP
