// The version changes whenever a format does.
#include "seshat/format/releases.hpp"

#include <cctype>
#include <filesystem>
#include <fstream>
#include <map>
#include <sstream>
#include <string>

#include "seshat/base/hash.hpp"
#include "support/catch.hpp"

namespace seshat::releases_test {
namespace {

std::string read(const std::string& name) {
  // The path is relative: the tests run in the root of the repository.
  const std::filesystem::path root =
      std::filesystem::path(__FILE__).parent_path().parent_path().parent_path().parent_path();
  std::ifstream file(root / name, std::ios::binary);
  std::ostringstream text;
  text << file.rdbuf();
  return text.str();
}

// Without comments and white space.
std::string definitions(const std::string& schema) {
  std::string definitions;
  std::istringstream lines(schema);
  for (std::string line; std::getline(lines, line);) {
    for (const char c : line.substr(0, line.find("//"))) {
      if (std::isspace(static_cast<unsigned char>(c)) == 0) definitions += c;
    }
  }
  return definitions;
}

// The hash of proto/seshat.proto in each version since 1.0.0. Add a row for each new version, and
// never change the row of a release.
const std::map<std::string, std::uint64_t> kSchemas = {
    {"1.0.0", 0x7b71ce606ee3f3a2},
    {"1.1.0", 0x92586b0af7021971},
};

}  // namespace

TEST_CASE("a change of the schema needs a new version", "[format]") {
  const auto schema = kSchemas.find(std::string(kVersion));
  REQUIRE(schema != kSchemas.end());
  const std::uint64_t now = fnv1a(definitions(read("proto/seshat.proto")));
  INFO("proto/seshat.proto has changed since version "
       << kVersion << ". Raise the version in include/seshat/version.hpp, and add it to kReleases "
       << "and, with the hash " << now << ", to kSchemas");
  CHECK(now == schema->second);
}

TEST_CASE("each version is newer than the one before, and its formats, too", "[format]") {
  for (std::size_t i = 1; i < kReleases.size(); ++i) {
    const Release& before = kReleases[i - 1];
    const Release& release = kReleases[i];
    INFO(release.version);
    CHECK(is_older_version(before.version, release.version));
    CHECK(before.record_version <= release.record_version);
    CHECK(before.operation_version <= release.operation_version);
    CHECK(before.protocol_version <= release.protocol_version);
  }
  CHECK(is_older_version("0.9.9", "0.10.0"));
  CHECK(is_older_version("", "0.1.0"));
  CHECK_FALSE(is_older_version("1.0.0", "1.0.0"));
}

TEST_CASE("an older release reads newer data only if no format has changed", "[format]") {
  CHECK(can_read_data_written_by("1.1.0", "1.0.0"));
  CHECK_FALSE(can_read_data_written_by("1.0.0", "1.1.0"));
  CHECK(can_read_data_written_by("1.0.0", "1.0.99"));
  CHECK_FALSE(can_read_data_written_by("1.0.0", "99.0.0"));
}

TEST_CASE("docs/compatibility.md lists the formats of every version", "[format]") {
  const std::string page = read("docs/compatibility.md");
  for (const Release& release : kReleases) {
    const std::string row = "| " + std::string(release.version) + " | " +
                            std::to_string(release.record_version) + " | " +
                            std::to_string(release.operation_version) + " | " +
                            std::to_string(release.protocol_version) + " |";
    CHECK_THAT(page, ContainsSubstring(row));
  }
}

}  // namespace seshat::releases_test
