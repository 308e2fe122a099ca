// SPDX-License-Identifier: Apache-2.0
// seshat/service/folder.hpp - prepares a folder for its member, and gets the state out of one.
//
// A "folder" is what one Storage keeps. Stored::owner names its member and its id:
//
//   member 2 with the founders 1=a:7001 2=b:7001 3=c:7001 (folder id 8112, since release 2.0)
//
// Threads: none inside.
#ifndef SESHAT_SERVICE_FOLDER_HPP
#define SESHAT_SERVICE_FOLDER_HPP

#include <cstdint>
#include <cstdlib>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/crc.hpp"
#include "seshat/service/identity.hpp"

namespace seshat::service {

// Makes `stored`, the result of Storage::open(), the folder of the member `id`. A folder without an id
// gets one from `random`. A founder's new folder gets `initial_state`, if there is one.
// Returns whether `stored` has changed; then pass it to Storage::replace(). Fails if the folder has
// other data. The error's text continues "the folder ...".
[[nodiscard]] Result<bool> claim_folder(Stored& stored, MemberId id, const Members& founders,
                                        std::uint64_t random,
                                        const std::optional<std::string>& initial_state = {});

// Returns the id that claim_folder() has given, or 0.
[[nodiscard]] std::uint64_t folder_id_of(const Stored& stored);

struct Recovered {
  std::string state;        // for Options::initial_state
  raft::Position position;  // of several folders, take the one with the greatest
};
// Returns the newest state in the folder of a stopped member, for a group that has lost its majority.
// It runs all commands of the log on the empty `machine`, also those that are not known to be
// committed. Fails if the folder is empty, damaged or in use.
[[nodiscard]] Result<Recovered> recover(Storage& storage, StateMachine& machine);

// =================================================================================================
// Bodies
// =================================================================================================

namespace folder_detail {

inline constexpr std::string_view kIdPrefix = " (folder id ";

// Founders that begin with different states have different group ids, and so refuse each other.
[[nodiscard]] inline std::uint64_t group_id_for(std::string_view state) { return crc64(state) | 1; }

[[nodiscard]] inline bool began_with(const Stored& stored, std::string_view state) {
  const auto record = stored.snapshot.addresses.find(Identity::kKey);
  return record != stored.snapshot.addresses.end() &&
         decode<Identity>(record->second).value_or(Identity{}).group_id == group_id_for(state);
}

// Founders that lack the state begin at term 1. The high term keeps their entry 1 from matching ours.
inline void begin_with(Stored& stored, const Members& founders, const std::string& state) {
  stored.hard_state = {raft::Term{1000}, {}, raft::Index{1}};
  stored.snapshot = {{raft::Index{1}, stored.hard_state.term, {}, raft::Index{1}},
                     founders,
                     std::make_shared<std::string>(state)};
  stored.snapshot.addresses[Identity::kKey] = encode(Identity{group_id_for(state), {}, true});
  for (const auto& founder : founders)
    stored.snapshot.position.configuration.voters.push_back({founder.first});
}

}  // namespace folder_detail

// A folder belongs to its member from the first term on. Until then, a wrong option can be corrected.
inline Result<bool> claim_folder(Stored& stored, MemberId id, const Members& founders,
                                 std::uint64_t random,
                                 const std::optional<std::string>& initial_state) {
  std::string owner = "member " + std::to_string(id) + " with the founders";
  for (const auto& [founder, address] : founders)
    owner.append(" ").append(std::to_string(founder) + "=" + address);
  const std::string old_owner = stored.owner.substr(0, stored.owner.find(folder_detail::kIdPrefix));
  const bool is_new = stored.hard_state.term == raft::Term{};
  if (!is_new && old_owner != owner)
    return Error{"belongs to " + old_owner + ", but this is " + owner};
  const bool has_state = initial_state && founders.contains(id);
  if (has_state && !is_new && !folder_detail::began_with(stored, *initial_state))
    return Error{"has other data than the initial state; a new group needs empty folders"};
  if (has_state && is_new) folder_detail::begin_with(stored, founders, *initial_state);
  if (old_owner == owner && folder_id_of(stored) != 0) return has_state && is_new;
  stored.owner = owner.append(folder_detail::kIdPrefix)
                     .append(std::to_string(2 * (random % (UINT64_MAX / 2) + 1) + (is_new ? 0 : 1)))
                     .append(", since release 2.0)");
  return true;
}

inline std::uint64_t folder_id_of(const Stored& stored) {
  const std::size_t at = stored.owner.find(folder_detail::kIdPrefix);
  if (at == std::string::npos) return 0;
  return std::strtoull(stored.owner.c_str() + at + folder_detail::kIdPrefix.size(), nullptr, 10);
}

inline Result<Recovered> recover(Storage& storage, StateMachine& machine) {
  const Result<Stored> stored = storage.open();
  if (!stored) return stored.error();
  if (!stored->snapshot.state && stored->entries.empty())
    return Error{"the folder is empty, or was missing: check its path"};
  raft::Position position{stored->snapshot.position.last_included_term, stored->snapshot.index()};
  if (stored->snapshot.state) machine.load(*stored->snapshot.state);
  for (const raft::Entry& entry : stored->entries) {
    if (const auto command = command_of(entry)) machine.apply(*command);
    position = {entry.term, entry.index};
  }
  return Recovered{machine.save(), position};
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_FOLDER_HPP
