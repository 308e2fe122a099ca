// SPDX-License-Identifier: Apache-2.0
// seshat/kv/library_function.hpp - the name, description and flags of a Redis function.
//
// Threads: none inside. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_KV_LIBRARY_FUNCTION_HPP
#define SESHAT_KV_LIBRARY_FUNCTION_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace seshat::script {

// The names of the function flags, indexed by bit number. Add new flags only at the end, because
// the bit numbers are stored on disk.
inline constexpr std::array<std::string_view, 5> kFunctionFlagNames = {
    "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"};
inline constexpr std::uint32_t kNoWritesFlag = 1;
inline constexpr std::uint32_t kAllowOomFlag = 2;

// The metadata of a function that was registered with redis.register_function().
struct LibraryFunction {
  std::string name;
  std::optional<std::string> description = {};
  std::uint32_t flags = 0;
};

// Returns the bit mask of the named flag, or 0 if there is no such flag.
[[nodiscard]] inline std::uint32_t parse_function_flag(std::string_view name) {
  const auto* const found = std::ranges::find(kFunctionFlagNames, name);
  return found == kFunctionFlagNames.end() ? 0 : 1U << (found - kFunctionFlagNames.begin());
}

// Returns whether `name` is valid for a library or function: only letters, digits and underscores.
[[nodiscard]] inline bool is_valid_function_name(std::string_view name) {
  const auto is_name_character = [](char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
  };
  return !name.empty() && std::ranges::all_of(name, is_name_character);
}
inline constexpr std::string_view kInvalidLibraryNameError =
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least "
    "one character long";

}  // namespace seshat::script

#endif  // SESHAT_KV_LIBRARY_FUNCTION_HPP
