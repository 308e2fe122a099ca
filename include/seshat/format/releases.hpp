// SPDX-License-Identifier: Apache-2.0
// seshat/format/releases.hpp - compares the numbers of releases.
//
//   have_same_formats("1.2.0", "2.0.0")   false: 2.0.0 writes newer records and operations
//
// Each major or minor release raises all format versions (format/records.hpp). A patch release
// changes none.
//
// Threads: any; these are constants and pure functions.
#ifndef SESHAT_FORMAT_RELEASES_HPP
#define SESHAT_FORMAT_RELEASES_HPP

#include <array>
#include <charconv>
#include <cstdint>
#include <string_view>

#include "seshat/version.hpp"

namespace seshat {

inline constexpr std::string_view kFirstRelease = "1.0.0";

// Returns the major, minor and patch number of `version`. A missing number is 0.
[[nodiscard]] inline std::array<std::uint32_t, 3> parse_version(std::string_view version) {
  std::array<std::uint32_t, 3> parts{};
  const char* cursor = version.data();
  const char* const end = version.data() + version.size();
  for (std::uint32_t& part : parts) {
    cursor = std::from_chars(cursor, end, part).ptr;
    if (cursor != end) ++cursor;  // skip the dot
  }
  return parts;
}

// Returns whether two releases differ at most in their patch number.
[[nodiscard]] inline bool have_same_formats(std::string_view a, std::string_view b) {
  const auto a_numbers = parse_version(a);
  const auto b_numbers = parse_version(b);
  return a_numbers[0] == b_numbers[0] && a_numbers[1] == b_numbers[1];
}

// Returns whether version `a` is older than `b`: "1.9.0" is older than "1.10.0". An empty version
// counts as the oldest.
[[nodiscard]] inline bool is_older_version(std::string_view a, std::string_view b) {
  return parse_version(a) < parse_version(b);
}

inline constexpr std::string_view kDataTooOldError =
    "the data is from a release before 1.0: upgrade all nodes to seshat 1.0 first, and then to "
    "this release";

}  // namespace seshat

#endif  // SESHAT_FORMAT_RELEASES_HPP
