// SPDX-License-Identifier: Apache-2.0
// seshat/format/releases.hpp - the format versions of each release, and which data it can read.
//
//   can_read_data_written_by("1.0.0", "1.1.0")   false: 1.1.0 writes newer records and operations
//
// Whenever a format changes, the release number must change, too (version.hpp). The static_assert
// and tests/unit/format/releases_test.cpp fail otherwise.
//
// Threads: any; these are constants and pure functions.
#ifndef SESHAT_FORMAT_RELEASES_HPP
#define SESHAT_FORMAT_RELEASES_HPP

#include <array>
#include <charconv>
#include <cstdint>
#include <string_view>

#include "seshat/format/records.hpp"
#include "seshat/version.hpp"

namespace seshat {

struct Release {
  std::string_view version;
  // The release's newest format versions: for stored records, log operations and the peer protocol.
  std::uint32_t record_version;
  std::uint32_t operation_version;
  std::uint32_t protocol_version;
};

// All releases since 1.0.0. The last row is this program. Never change the row of a past release.
inline constexpr auto kReleases = std::to_array<Release>({
    {"1.0.0", 6, 5, 6},
    {"1.1.0", 7, 6, 7},
});

static_assert(
    kReleases.back().version == kVersion &&
        kReleases.back().record_version == kNewestRecordVersion &&
        kReleases.back().operation_version == operation_format_version(ClusterVersion::kNewest) &&
        kReleases.back().protocol_version == kMaxPeerProtocolVersion,
    "a format or the version has changed: raise the version in version.hpp, and add a row "
    "to kReleases");

// Returns the format versions of the release `version`, or null if this program does not know the
// release. A patch release has the formats of its minor release.
[[nodiscard]] constexpr const Release* find_release(std::string_view version) {
  for (const Release& release : kReleases) {
    const std::string_view major_minor_prefix =
        release.version.substr(0, release.version.rfind('.') + 1);
    if (version.starts_with(major_minor_prefix)) return &release;
  }
  return nullptr;
}

// Returns whether `reader_version` can read a data directory that `writer_version` has written.
// Returns false if either release is unknown.
[[nodiscard]] constexpr bool can_read_data_written_by(std::string_view reader_version,
                                                      std::string_view writer_version) {
  const Release* reader_release = find_release(reader_version);
  const Release* writer_release = find_release(writer_version);
  return reader_release != nullptr && writer_release != nullptr &&
         reader_release->record_version >= writer_release->record_version &&
         reader_release->operation_version >= writer_release->operation_version;
}

// Returns whether version `a` is older than `b`: "1.9.0" is older than "1.10.0". An empty version
// counts as the oldest.
[[nodiscard]] inline bool is_older_version(std::string_view a, std::string_view b) {
  const auto parse_version = [](std::string_view version) {
    std::array<std::uint32_t, 3> parts{};
    const char* cursor = version.data();
    const char* const end = version.data() + version.size();
    for (std::uint32_t& part : parts) {
      cursor = std::from_chars(cursor, end, part).ptr;
      if (cursor != end) ++cursor;  // skip the dot
    }
    return parts;
  };
  return parse_version(a) < parse_version(b);
}

inline constexpr std::string_view kDataTooOldError =
    "the data is from a release before 1.0: upgrade all nodes to seshat 1.0 first, and then to "
    "this release";

}  // namespace seshat

#endif  // SESHAT_FORMAT_RELEASES_HPP
