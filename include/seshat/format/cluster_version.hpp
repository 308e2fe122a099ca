// SPDX-License-Identifier: Apache-2.0
// seshat/format/cluster_version.hpp - the release whose rules all nodes of a cluster follow.
//
//   each node's Hello ──> ClusterMembership ──> Operation ──> AppliedState ──> Keyspace
//   reports its newest    rises once all        stamped by    keeps highest    commands read
//   supported version     members are upgraded  the leader    applied stamp    the version here
//
// The log contains commands, not their effects, so all nodes must execute a command identically.
// If a release changes what a command writes, replies or counts as work, the new behavior must
// therefore depend on the cluster version:
//
//   if (keys.cluster_version() >= ClusterVersion::k2_0) ...
//
// The cluster version rises only after all members are upgraded. Until then, upgraded nodes write
// only what the older release can read.
//
// A release has only its own rules and those of its predecessor. It never applies an older entry
// (format/old_entries.hpp).
//
// Threads: any.
#ifndef SESHAT_FORMAT_CLUSTER_VERSION_HPP
#define SESHAT_FORMAT_CLUSTER_VERSION_HPP

#include <cstdint>
#include <string>

#include "seshat/version.hpp"

namespace seshat {

// Counts the major and minor releases since 1.0. A record that has no cluster version is from 1.0.
// A version has a name here while rules depend on it.
enum class ClusterVersion : std::uint8_t {
  // The changes that depend on a version are marked with a star in docs/changelog.md.
  k1_2 = 2,  // NOLINT(readability-identifier-naming)
  k2_0 = 3,  // NOLINT(readability-identifier-naming)
  kNewest = k2_0 + SESHAT_VERSION_MINOR,
  kPrevious = kNewest - 1,  // the release from which this one upgrades
};
static_assert(SESHAT_VERSION_MAJOR == 2, "give the first version of this major release a name");

// Returns whether this release lacks the rules of `version`.
[[nodiscard]] constexpr bool is_too_old(ClusterVersion version) {
  return version < ClusterVersion::kPrevious;
}

// A bit set of the optional features of a build. A cluster uses a feature only if all its members
// have the feature. The bits match what release 1.0 sends: 4 without Lua, and 5 with Lua.
using Capabilities = std::uint32_t;
inline constexpr Capabilities kCanRunScripts = 1;
inline constexpr Capabilities kCanRunCommands = 4;  // set in every build
#ifdef SESHAT_WITH_LUA
inline constexpr Capabilities kThisBuildCapabilities = kCanRunCommands | kCanRunScripts;
#else
inline constexpr Capabilities kThisBuildCapabilities = kCanRunCommands;
#endif

// Returns whether a node is known to have no Lua.
[[nodiscard]] constexpr bool lacks_lua(Capabilities capabilities) {
  return capabilities != 0 && (capabilities & kCanRunScripts) == 0;
}

// Formats `version` for display, such as "1.2".
[[nodiscard]] inline std::string cluster_version_to_string(ClusterVersion version) {
  const int number = static_cast<int>(version);
  if (version < ClusterVersion::k2_0) return "1." + std::to_string(number);
  return "2." + std::to_string(number - static_cast<int>(ClusterVersion::k2_0));
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_CLUSTER_VERSION_HPP
