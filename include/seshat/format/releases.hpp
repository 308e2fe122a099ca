// SPDX-License-Identifier: Apache-2.0
// seshat/format/releases.hpp - compares the numbers of releases, and explains how to upgrade.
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
#include <string>
#include <string_view>

#include "seshat/format/cluster_version.hpp"

namespace seshat {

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

// Returns the only release from which this one upgrades, such as "1.2".
[[nodiscard]] inline std::string previous_release() {
  return cluster_version_to_string(ClusterVersion::kPrevious);
}

// Returns the step for data or a cluster from before the previous release.
[[nodiscard]] inline std::string upgrade_advice() {
  return "This release upgrades only from " + previous_release() +
         ": first run all nodes with seshat " + previous_release() +
         " and without cluster.auto_upgrade = false, until `seshat status` shows " +
         "the cluster version " + previous_release() + " (docs/upgrade.md)";
}

// Returns the reason and the step for an entry or a transaction with a `version` that is too old.
[[nodiscard]] inline std::string old_rules_problem(ClusterVersion version) {
  return "it needs the rules of the cluster version " + cluster_version_to_string(version) +
         ", which this release lacks: start this node with seshat " + previous_release() +
         ", wait until it is ready, stop it with SIGTERM, and then upgrade it";
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_RELEASES_HPP
