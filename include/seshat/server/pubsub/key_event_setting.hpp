// SPDX-License-Identifier: Apache-2.0
// seshat/server/pubsub/key_event_setting.hpp - makes notify-keyspace-events the same on all nodes.
//
// An application sets it once, and then expects notifications from any node. So CONFIG SET changes
// it on this node at once, and this class stores it beside the users (kv/users.hpp).
//
//   kIdle ── change() ──> kProposing ──> kCommitted <──> kQueryingPeers ──> kIdle
//     ^                       │ refused                   until all nodes have applied the value
//     └───────────────────────┘
//
// A change is given up after kTimeoutMs, because it could overwrite a newer value.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_PUBSUB_KEY_EVENT_SETTING_HPP
#define SESHAT_SERVER_PUBSUB_KEY_EVENT_SETTING_HPP

#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/server/control.hpp"

namespace seshat {

class KeyEventSetting {
 public:
  explicit KeyEventSetting(ServerControl& server) : server_(server) {}

  // Sets this node's `letters` to the value that it must use. Returns whether that has changed them.
  bool update(std::string& letters) {
    std::optional<std::string> value = wanted_letters_;
    if (finished_count_ >= change_count_) {
      value = applied_letters_ ? applied_letters_ : earlier_letters_;
      earlier_letters_.reset();
    }
    return value && std::exchange(letters, *value) != *value;
  }
  // The node returns to `current_letters` if the change is given up, and the cluster has no value.
  void change(std::string_view current_letters, std::string_view letters) {
    if (!earlier_letters_) earlier_letters_ = current_letters;
    ++change_count_;
    give_up_at_ms_.reset();
    wanted_letters_.clear();
    for (const char letter : letters) {  // without repetitions, the log entry is always small
      if (wanted_letters_.find(letter) == std::string::npos) wanted_letters_ += letter;
    }
  }
  // Lets poll() call `done` when the changes so far are in effect, or with false after kTimeoutMs.
  void when_in_effect(std::function<void(bool)> done) {
    waits_.push_back({change_count_, server_.now_ms() + kTimeoutMs, std::move(done)});
  }
  // Records a value from the log or from a snapshot.
  void on_applied(std::string letters) { applied_letters_ = std::move(letters); }
  // Returns the answer to a peer that has sent the query kKeyEventSettingName.
  [[nodiscard]] std::string answer_for_peer() const { return applied_letters_.value_or("?"); }

  // Takes the next step. Call it in each iteration of the event loop.
  void poll(ReplicatedStore& store) {
    if (finished_count_ == change_count_ && waits_.empty()) return;
    if (!give_up_at_ms_) give_up_at_ms_ = server_.now_ms() + kTimeoutMs;
    if (state_ == State::kIdle && server_.now_ms() >= *give_up_at_ms_) {
      finished_count_ = change_count_;
      for (const Wait& wait : std::exchange(waits_, {})) wait.done(false);
    }
    if (server_.now_ms() >= retry_at_ms_) {
      if (state_ == State::kCommitted) query_peers();
      if (state_ == State::kIdle && finished_count_ < change_count_) propose(store);
    }
    while (!waits_.empty()) {
      const bool is_in_effect = waits_.front().change_count <= finished_count_;
      if (!is_in_effect && server_.now_ms() < waits_.front().deadline_ms) return;
      const Wait wait = std::move(waits_.front());
      waits_.pop_front();
      wait.done(is_in_effect);
    }
  }

 private:
  static constexpr std::uint64_t kTimeoutMs = 5'000;
  // How long to wait for nodes that lag, or that have already applied a later value.
  static constexpr std::uint64_t kPeerTimeoutMs = 1'000;
  static constexpr std::uint64_t kRetryIntervalMs = 10;

  enum class State : std::uint8_t { kIdle, kProposing, kCommitted, kQueryingPeers };
  struct Wait {
    std::uint64_t change_count;
    std::uint64_t deadline_ms;
    std::function<void(bool)> done;
  };

  void propose(ReplicatedStore& store) {
    state_ = State::kProposing;
    proposed_count_ = change_count_;
    proposed_letters_ = wanted_letters_;
    Operation operation;
    operation.type = OperationType::kChangeAclUsers;
    operation.arguments = {kKeyEventSettingName, proposed_letters_};
    Waiter& waiter = waiters_.create_waiter([this, &store](const Outcome* outcome) {
      if (outcome == nullptr || outcome->kind != Outcome::Kind::kReply)
        return retry_from(State::kIdle);
      state_ = State::kCommitted;
      peer_deadline_ms_ = server_.now_ms() + kPeerTimeoutMs;
      store.post([] {});  // causes another poll()
    });
    store.propose(kFirstDataGroup, std::move(operation), waiter);
  }
  void query_peers() {
    state_ = State::kQueryingPeers;
    server_.query_peer_subscriber_counts(
        std::string(kKeyEventSettingName), [this](const auto& answers) {
          const bool have_all_applied =
              applied_letters_ == proposed_letters_ &&
              std::ranges::count(answers, proposed_letters_) == std::ssize(answers);
          if (!have_all_applied && server_.now_ms() < peer_deadline_ms_)
            return retry_from(State::kCommitted);
          state_ = State::kIdle;
          finished_count_ = proposed_count_;
        });
  }
  void retry_from(State state) {
    state_ = state;
    retry_at_ms_ = server_.now_ms() + kRetryIntervalMs;
  }

  ServerControl& server_;
  State state_ = State::kIdle;
  std::string wanted_letters_;
  std::string proposed_letters_;
  std::optional<std::string> applied_letters_;
  std::optional<std::string> earlier_letters_;
  // The calls of change(): all of them, those that were proposed, and those that are in effect.
  std::uint64_t change_count_ = 0;
  std::uint64_t proposed_count_ = 0;
  std::uint64_t finished_count_ = 0;
  std::uint64_t retry_at_ms_ = 0;
  std::optional<std::uint64_t> give_up_at_ms_;
  std::uint64_t peer_deadline_ms_ = 0;
  std::deque<Wait> waits_;  // oldest first; at most one for each connection
  CallbackWaiters waiters_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_PUBSUB_KEY_EVENT_SETTING_HPP
