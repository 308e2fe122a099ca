// Copies of disks, and a machine that is set back to its copy, as a restored virtual machine is.
//
//   set back ──> a leader tells the node, and the node saves that ──> it has caught up
//   └── the others hold elections without it ──┘
//
// Nobody can tell such a node from one that has restarted until a leader has reached it. So the
// simulator keeps to the conditions of docs/recovery.md, "A node was set back":
//
// - One machine at a time is set back.
// - No election is under way at that moment, and no replaced leader is in office
//   (Cluster::may_set_back).
// - A majority of the others elects the leaders until the node knows, or has all entries again:
//   requests for votes from and to the node are lost. Only NodeTrials::set_back_leader() delivers them.
//
// All other faults continue. Once the node knows, it must refuse its vote by itself.
#ifndef SESHAT_TESTS_SIM_OLD_DISKS_HPP
#define SESHAT_TESTS_SIM_OLD_DISKS_HPP

#include <algorithm>
#include <cstdint>
#include <iterator>
#include <map>
#include <utility>
#include <variant>

#include "sim/disk.hpp"
#include "sim/machine.hpp"
#include "sim/network.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class OldDisks {
 public:
  // What happens to requests for votes from and to a node that does not know that it was set back.
  enum class Votes : std::uint8_t { kLost, kDelivered };

  // A disk that was never used is not copied: to get it back is to lose the disk.
  void copy(const Machine& machine) {
    if (machine.disk.durable().groups.at(kSystemGroup).last_index() == Index{}) return;
    copies_[machine.id] = {machine.disk.durable()};
  }
  [[nodiscard]] bool has_copy(NodeId node) const { return copies_.contains(node); }

  void set_back(Machine& machine, Votes votes) {
    machine_ = &machine;
    votes_ = votes;
    for (const auto& [group, image] : machine.disk.written().groups) {
      lost_[group] = {image.hard_state.term, end_of(group, image)};
    }
    machine.disk.replace(copies_.at(machine.id).disk);
  }
  [[nodiscard]] bool is_catching_up() const { return !lost_.empty(); }

  // Call it after each step of a node.
  void look(Counters& counters) {
    for (auto at = lost_.begin(); at != lost_.end();) {
      auto& [group, lost] = *at;
      const GroupImage& image = machine_->disk.durable().groups.at(group);
      const raft::HardState& state = image.hard_state;
      const bool knows = state.catch_up_to >= lost.end && state.term >= lost.term;
      if (knows && !std::exchange(lost.is_known, true)) ++counters.noticed;
      const bool has_voted = state.term > lost.term || state.vote != NodeId{};
      const bool has_caught_up = state.term >= lost.term && has_voted &&
                                 end_of(group, image) >= std::max(lost.end, state.catch_up_to);
      at = has_caught_up ? lost_.erase(at) : std::next(at);
    }
  }

  // Whether the packet must be lost.
  [[nodiscard]] bool holds_back(const Packet& packet) const {
    if (votes_ == Votes::kDelivered) return false;
    if (lost_.empty() || (packet.from != machine_->id && packet.to != machine_->id)) return false;
    const auto* frame = std::get_if<Frame>(&packet.body);
    return frame != nullptr && std::ranges::any_of(frame->messages, [this](const auto& message) {
             const auto lost = lost_.find(message.group);
             return lost != lost_.end() && !lost->second.is_known &&
                    std::holds_alternative<raft::RequestVote>(message.message.body);
           });
  }

 private:
  struct Copy {
    DiskImage disk;
  };
  // What a group had on the disk that was replaced.
  struct Lost {
    Term term;
    raft::Position end;
    bool is_known = false;  // to the node, on its disk
  };

  [[nodiscard]] static raft::Position end_of(GroupId group, const GroupImage& image) {
    const Term term =
        image.log.empty() ? state_of(group, image.records).applied_term : image.log.back().term;
    return {term, image.last_index()};
  }

  std::map<NodeId, Copy> copies_;
  const Machine* machine_ = nullptr;  // the last one that was set back
  Votes votes_ = Votes::kLost;
  std::map<GroupId, Lost> lost_;  // of groups in which it has not caught up
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_OLD_DISKS_HPP
