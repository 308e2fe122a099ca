// SPDX-License-Identifier: Apache-2.0
// seshat/service/peers.hpp - what a member knows of the others, beyond what Raft knows.
//
// It logs each problem once.
//
// Threads: none inside.
#ifndef SESHAT_SERVICE_PEERS_HPP
#define SESHAT_SERVICE_PEERS_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "seshat/service/packets.hpp"
#include "seshat/service/status.hpp"

namespace seshat::service {

class Peers {
 public:
  struct Peer {
    std::optional<Report> report;
    std::optional<std::uint64_t> earlier_started_at_ms;  // from the reports of its last process
    int turn_count = 0;  // how often the reports have switched between these two processes
    std::string unreachable_reason;  // empty while its packets arrive
    std::string refusal_reason;
    bool is_refused = false;  // its last packet was refused
    std::uint64_t last_packet_number = 0;
  };

  explicit Peers(std::function<void(const std::string&)> log) : log_(std::move(log)) {}

  void tick(std::uint64_t now_ms, raft::Index applied_index) {
    if (now_ms < next_period_at_ms_) return;
    next_period_at_ms_ = now_ms + 500;
    recent_index_ = std::exchange(next_recent_index_, applied_index);
  }
  void on_packet(MemberId from) {
    Peer& peer = peers_[from];
    peer.last_packet_number = ++packet_count_;
    peer.is_refused = false;
    if (!std::exchange(peer.unreachable_reason, {}).empty())
      log_("reaches member " + std::to_string(from));
  }
  void on_unreachable(MemberId member, const std::string& address, const std::string& reason) {
    if (std::exchange(peers_[member].unreachable_reason, reason) != reason)
      log_("can't reach member " + std::to_string(member) + " at " + address + ": " + reason);
  }
  void on_refused(MemberId from, const std::string& reason) {
    peers_[from].is_refused = true;
    warn(from, reason);
  }
  void forget_refusal(MemberId member) { peers_[member].is_refused = false; }
  void on_report(MemberId from, const Report& report) {
    Peer& peer = peers_[from];
    if (peer.report && peer.report->started_at_ms != report.started_at_ms) {
      const bool is_back = std::exchange(peer.earlier_started_at_ms, peer.report->started_at_ms) ==
                           report.started_at_ms;
      peer.turn_count = is_back ? peer.turn_count + 1 : 0;
      // A late packet from before a restart causes two turns.
      if (peer.turn_count > 10)
        warn(from, "two processes use this id, with copies of one folder; stop the copy");
    }
    peer.report = report;
  }

  [[nodiscard]] Peer of(MemberId member) const {
    return peers_.contains(member) ? peers_.at(member) : Peer{};
  }
  // Returns the followers of `leader`.
  [[nodiscard]] std::map<MemberId, Follower> followers_of(const raft::Raft& leader) const {
    std::map<MemberId, Follower> followers;
    for (const raft::PeerStatus& status : leader.peers()) {
      const Peer peer = of(status.id.value);
      followers[status.id.value] = {status.match_index.value,
                                    peer.report.value_or(Report{}).applied_index.value,
                                    problem_of(peer, status.reachable)};
    }
    return followers;
  }
  // Returns the running voter that has applied most, or 0. Reports are not new, so at first all that have
  // reached recent_index_ count as equal. A stall ends sooner than a long replay, so it comes second.
  [[nodiscard]] raft::NodeId best_successor_of(const raft::Raft& leader) const {
    raft::NodeId best;
    std::array<std::uint64_t, 5> best_rank{};
    for (const raft::PeerStatus& status : leader.peers()) {
      const Peer peer = of(status.id.value);
      const Report report = peer.report.value_or(Report{});
      const std::array<std::uint64_t, 5> rank{std::min(report.applied_index, recent_index_).value,
                                              report.is_stalled ? 0U : 1U, status.match_index.value,
                                              report.applied_index.value, peer.last_packet_number};
      const bool will_vote = std::ranges::count(leader.configuration().voters, status.id) != 0;
      if (!will_vote || !status.reachable || !peer.unreachable_reason.empty() || rank <= best_rank)
        continue;
      best = status.id;
      best_rank = rank;
    }
    return best;
  }

 private:
  void warn(MemberId id, const std::string& reason) {
    if (std::exchange(peers_[id].refusal_reason, reason) != reason)
      log_("WARNING: a process with the id " + std::to_string(id) + " can't take part: " + reason);
  }
  [[nodiscard]] static std::string problem_of(const Peer& peer, bool answers) {
    if (answers && peer.unreachable_reason.empty())
      return peer.report && peer.report->is_stalled ? "its state machine or its disk is stalled"
                                                    : "";
    if (peer.is_refused) return peer.refusal_reason;
    return peer.unreachable_reason.empty() ? "it does not answer" : peer.unreachable_reason;
  }

  std::function<void(const std::string&)> log_;
  std::map<MemberId, Peer> peers_;
  std::uint64_t packet_count_ = 0;
  raft::Index recent_index_;  // what this member had applied 0.5 to 1 s ago
  raft::Index next_recent_index_;
  std::uint64_t next_period_at_ms_ = 0;
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_PEERS_HPP
