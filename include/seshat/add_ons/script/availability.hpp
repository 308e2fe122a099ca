// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/availability.hpp - whether this program can run scripts. It does not include Lua.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SCRIPT_AVAILABILITY_HPP
#define SESHAT_ADD_ONS_SCRIPT_AVAILABILITY_HPP

#include <cstddef>
#include <string_view>

#include "seshat/add_ons/script/arena.hpp"
#include "seshat/base/result.hpp"

namespace seshat::script {

#ifdef SESHAT_WITH_LUA
inline constexpr bool kIsLuaAvailable = true;
#else
inline constexpr bool kIsLuaAvailable = false;
#endif

inline constexpr std::string_view kLuaUnavailableError =
    "ERR this program was built without Lua, so it can't run scripts; `make help` says how to "
    "build it with Lua";

inline constexpr const char* kScriptAddressSpaceError =
    "scripts need 1.5 GB of address space, and 0.25 GB more for each of many shards, but the "
    "system refuses it: raise the limit of this process (`ulimit -v`, or LimitAS= in its systemd "
    "unit); if there is none, set vm.overcommit_memory to 0";

// Reserves address space for the threads that run scripts; see AddOn::reserve_for_threads. A later
// failure would be fatal, because the node can't skip a script in the Raft log.
[[nodiscard]] inline Result<void> reserve_arenas(std::size_t shard_thread_count) {
  // The apply thread, two pool threads, and the three that run iterations of the event loop.
  constexpr std::size_t kThreadCount = 6;
  if (!kIsLuaAvailable || Arena::try_reserve_address_space(kThreadCount + shard_thread_count))
    return {};
  return Error{kScriptAddressSpaceError};
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_AVAILABILITY_HPP
