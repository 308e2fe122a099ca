// SPDX-License-Identifier: Apache-2.0
// seshat/service/identity.hpp - tells a member from a process that only has its id.
//
// Raft relies on each member's disk: a vote or an acknowledgement is a promise of that disk. So each
// folder gets a random id, and each packet names the folder of its sender. The leader writes a
// member's folder id into the log when it first hears from that member. From then on, all members
// refuse that member's packets from any other folder. The group gets an id in the same way.
//
// A copy of a folder has the same id. Raft itself notices some of those (Raft::has_forgotten()).
//
// Threads: none inside.
#ifndef SESHAT_SERVICE_IDENTITY_HPP
#define SESHAT_SERVICE_IDENTITY_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <variant>

#include "seshat/service/packets.hpp"

namespace seshat::service {

// A folder gets an odd id if it already has data.
[[nodiscard]] inline bool is_from_release_1_2(std::uint64_t folder_id) {
  return folder_id % 2 == 1;
}

// The ids of a group, and of the folders of all who have ever been its members. The log and the
// snapshots store this as the address of the member 0, so that release 1.2 keeps it, too.
struct Identity {
  static constexpr MemberId kKey = 0;

  std::uint64_t group_id = 0;
  std::map<MemberId, std::uint64_t> folder_ids = {};
  bool began_with_state = false;  // then it has never had a member of release 1.2
  static void fields(auto& self, auto& io) {
    io(self.group_id, self.folder_ids, self.began_with_state);
  }
};

// Makes and checks the envelopes of one member.
class IdentityCheck {
 public:
  // With the `folder_id` 0, the others can't recognize this member's folder.
  IdentityCheck(MemberId id, std::uint64_t folder_id) : folder_id_(folder_id) {
    heard_folder_ids_[id] = folder_id;
  }

  // Takes an encoded Identity from the log. If it is not known to be committed, only its folders count:
  // a leader has seen those, but another leader may choose another id for the group.
  void learn(std::string_view record, bool is_committed) {
    Identity identity = decode<Identity>(record).value_or(Identity{});
    if (is_committed && identity.folder_ids.size() >= committed_.folder_ids.size())
      committed_ = identity;
    for (const auto& [member, folder_id] : identity.folder_ids) {
      if (is_committed || !is_recorded(member)) folder_ids_[member] = folder_id;
    }
  }
  // Returns the encoded Identity that a leader should propose, if there is news. The leader must have
  // applied all earlier ones.
  [[nodiscard]] std::optional<std::string> next_record(const raft::Configuration& members) {
    for (const auto& [member, folder_id] : heard_folder_ids_) {
      if (folder_id != 0 && members.has({member})) folder_ids_.try_emplace(member, folder_id);
    }
    if (folder_ids_.size() == committed_.folder_ids.size()) return std::nullopt;
    return encode(Identity{committed_.group_id != 0 ? committed_.group_id : folder_id_, folder_ids_,
                           committed_.began_with_state});
  }
  [[nodiscard]] bool is_recorded(MemberId member) const { return folder_ids_.contains(member); }

  // Returns false if `member` may still run release 1.2.
  [[nodiscard]] bool uses_envelopes(MemberId member) const {
    return committed_.began_with_state || is_recorded(member) || heard_folder_ids_.contains(member);
  }
  [[nodiscard]] Envelope envelope_for(MemberId to, const raft::Raft& own) const {
    return {committed_.group_id, folder_id_, is_recorded(to) ? folder_ids_.at(to) : 0,
            own.is_leader(), own.log().last_index() == raft::Index{}};
  }
  [[nodiscard]] bool is_for_other_folder(const Envelope& envelope) const {
    return envelope.to_folder_id != 0 && envelope.to_folder_id != folder_id_;
  }
  // A voter from release 1.2 has no recorded folder until its upgrade. But it does have a log.
  [[nodiscard]] bool lacks_data(MemberId from, const Envelope& envelope,
                                const raft::Configuration& members) const {
    if (!envelope.is_log_empty || is_recorded(from) || !members.is_voter({from})) return false;
    return is_from_release_1_2(folder_id_) || members_of_1_2_.contains(from) ||
           std::ranges::any_of(
               folder_ids_, [](const auto& folder) { return is_from_release_1_2(folder.second); });
  }

  // Checks a packet of the member `from`. Returns why it must be ignored, or nullopt.
  [[nodiscard]] std::optional<std::string> check(MemberId from, const Envelope& envelope,
                                                 const raft::Raft& own) {
    refused_.insert(from);
    if (is_for_other_folder(envelope)) return "it knows this member with another folder";
    if (is_recorded(from) ? folder_ids_.at(from) != envelope.from_folder_id
                          : lacks_data(from, envelope, own.configuration()))
      return "its folder is unknown: the folder was emptied, or another process uses this id";
    if (envelope.group_id == 0
            ? committed_.began_with_state && !envelope.is_log_empty
            : committed_.group_id != 0 && envelope.group_id != committed_.group_id)
      return "its folder belongs to another group, or began with another state";
    refused_.erase(from);
    heard_folder_ids_[from] = own.is_leader() ? envelope.from_folder_id : 0;
    return std::nullopt;
  }
  // Returns whether a packet without an envelope may be taken. One that follows a refused envelope
  // probably has the same sender; see Driver::send().
  [[nodiscard]] bool check_without_envelope(MemberId from, const Packet& packet) {
    if (refused_.erase(from) != 0 || uses_envelopes(from)) return false;
    const auto* message = std::get_if<raft::Message>(&packet);
    const auto* reply = message ? std::get_if<raft::AppendEntriesReply>(&message->body) : nullptr;
    if (reply && reply->match_index != raft::Index{}) members_of_1_2_.insert(from);
    return true;
  }

 private:
  std::uint64_t folder_id_;
  Identity committed_;
  std::map<MemberId, std::uint64_t> folder_ids_;  // from the log, committed or not
  // From accepted packets. The id is 0 unless this member led, because only a leader records it.
  std::map<MemberId, std::uint64_t> heard_folder_ids_;
  std::set<MemberId> members_of_1_2_;  // they have acknowledged entries without an envelope
  std::set<MemberId> refused_;         // their last packet was refused
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_IDENTITY_HPP
