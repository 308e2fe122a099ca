// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/availability.hpp - whether this program can run scripts. It does not include Lua.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SCRIPT_AVAILABILITY_HPP
#define SESHAT_ADD_ONS_SCRIPT_AVAILABILITY_HPP

#include <cstddef>
#include <string_view>

#include "seshat/add_ons/script/arena.hpp"

namespace seshat::script {

#ifdef SESHAT_WITH_LUA
inline constexpr bool kIsLuaAvailable = true;
#else
inline constexpr bool kIsLuaAvailable = false;
#endif

inline constexpr std::string_view kLuaUnavailableError =
    "ERR this program was built without Lua, so it can't run scripts; `make help` says how to "
    "build it with Lua";

// Reserves address space for `thread_count` threads that run scripts. Returns false if the system
// refuses. Call this function at startup. A later failure would be fatal, because the node can't
// skip a script in the Raft log.
[[nodiscard]] inline bool try_reserve_arenas([[maybe_unused]] std::size_t thread_count) {
#ifdef SESHAT_WITH_LUA
  return Arena::try_reserve_address_space(thread_count);
#else
  return true;
#endif
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_AVAILABILITY_HPP
