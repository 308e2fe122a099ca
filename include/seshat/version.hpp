// SPDX-License-Identifier: Apache-2.0
// seshat/version.hpp - the version of Seshat.
//
//   seshat::kVersion                       such as "2.0.0"
//   #if SESHAT_VERSION_MAJOR >= 2          for the preprocessor
//
// Versions follow semantic versioning (semver.org). The versions of all formats follow from these
// numbers, so raising the minor number opens the next release (format/cluster_version.hpp).
//
// Threads: any. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_VERSION_HPP
#define SESHAT_VERSION_HPP

#include <string_view>

#define SESHAT_VERSION_MAJOR 2
#define SESHAT_VERSION_MINOR 0
#define SESHAT_VERSION_PATCH 0

// Two macros are needed, so that the version numbers are expanded before they are stringified.
#define SESHAT_VERSION_TEXT(major, minor, patch) #major "." #minor "." #patch
#define SESHAT_VERSION_EXPAND(major, minor, patch) SESHAT_VERSION_TEXT(major, minor, patch)

namespace seshat {

// The version as text. It is zero-terminated, so `kVersion.data()` can be passed to C functions.
inline constexpr std::string_view kVersion =
    SESHAT_VERSION_EXPAND(SESHAT_VERSION_MAJOR, SESHAT_VERSION_MINOR, SESHAT_VERSION_PATCH);

}  // namespace seshat

#undef SESHAT_VERSION_EXPAND
#undef SESHAT_VERSION_TEXT

#endif  // SESHAT_VERSION_HPP
