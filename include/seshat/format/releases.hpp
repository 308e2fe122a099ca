// seshat/format/releases.hpp - the formats of each version, to tell whether an older version could
// read what a newer one has written.
//
//   can_read("0.2.0", "1.0.0")     false: 1.0.0 writes newer records and operations
//
// Whenever a format changes, the version has to change, too (version.hpp). The static_assert below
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
  // The highest versions of stored records, of operations in log entries, and of the peer protocol.
  std::uint32_t record;
  std::uint32_t operation;
  std::uint32_t protocol;
};

// All releases, and last the version of this program. Never change the row of a release.
inline constexpr auto kReleases = std::to_array<Release>({
    {"0.1.0", 1, 1, 1},
    {"0.2.0", 2, 1, 2},
    {"0.5.0", 6, 5, 6},  // the last builds before 1.0.0
    {"1.0.0", 6, 5, 6},
    {"1.1.0", 7, 6, 6},
});

static_assert(
    kReleases.back().version == kVersion && kReleases.back().record == kRecordVersion &&
        kReleases.back().operation == operation_version_in(ClusterVersion::kNewest) &&
        kReleases.back().protocol == kProtocolVersion,
    "a format or the version has changed: raise the version in version.hpp, and add a row "
    "to kReleases");

// Returns null for a version that this program does not know. From 1.0.0 on, a patch release has the
// formats of its minor release.
[[nodiscard]] constexpr const Release* find_release(std::string_view version) {
  for (const Release& release : kReleases) {
    const std::string_view minor = release.version.substr(0, release.version.rfind('.') + 1);
    if (minor.starts_with("0.") ? version == release.version : version.starts_with(minor))
      return &release;
  }
  return nullptr;
}

// Whether `reader` can read the data directory that `writer` has written. False if either is
// unknown.
[[nodiscard]] constexpr bool can_read(std::string_view reader, std::string_view writer) {
  const Release* reads = find_release(reader);
  const Release* writes = find_release(writer);
  return reads != nullptr && writes != nullptr && reads->record >= writes->record &&
         reads->operation >= writes->operation;
}

// Whether version `a` is older than `b`: "0.9.0" is older than "0.10.0". An empty one is the oldest.
[[nodiscard]] inline bool is_older(std::string_view a, std::string_view b) {
  const auto numbers = [](std::string_view version) {
    std::array<std::uint32_t, 3> parts{};
    const char* at = version.data();
    const char* const end = version.data() + version.size();
    for (std::uint32_t& part : parts) {
      at = std::from_chars(at, end, part).ptr;
      if (at != end) ++at;  // the dot
    }
    return parts;
  };
  return numbers(a) < numbers(b);
}

// The newest version that has written to a data directory. Versions up to 0.3.0, which was not
// released, did not record it.
[[nodiscard]] inline std::string_view written_by(const NodeIdentity& identity) {
  if (!identity.written_by.empty()) return identity.written_by;
  return identity.origin.is_recorded() ? "0.3.0" : "0.2.0";
}

// Whether a version between two releases has written the data directory. Nothing can read it any
// more, except that version.
[[nodiscard]] inline bool is_of_unreleased_version(const NodeIdentity& identity) {
  const std::string_view version = written_by(identity);
  return is_older(version, kVersion) && find_release(version) == nullptr;
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_RELEASES_HPP
