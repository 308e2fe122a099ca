// The version changes whenever a format does.
#include "seshat/format/releases.hpp"

#include <cctype>
#include <filesystem>
#include <fstream>
#include <map>
#include <sstream>
#include <string>

#include "seshat/base/hash.hpp"
#include "seshat/format/records.hpp"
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

// The hash of proto/seshat.proto in each minor release. Never change a row.
const std::map<std::string, std::uint64_t> kSchemas = {
    {"1.0.0", 0x7b71ce606ee3f3a2},
    {"1.1.0", 0x92586b0af7021971},
    {"1.2.0", 0x337c5b6537e8b113},
    {"2.0.0", 0xb22c03733ad6be3c},
};

}  // namespace

TEST_CASE("a change of the schema needs a new version", "[format]") {
  const std::string release = cluster_version_to_string(ClusterVersion::kNewest) + ".0";
  const bool is_released =
      read("docs/changelog.md").find("## " + release + " (2") != std::string::npos;
  const std::uint64_t now = fnv1a(definitions(read("proto/seshat.proto")));
  INFO("A release needs a row in kSchemas; the hash is now "
       << now << ". To change "
       << "proto/seshat.proto after a release, raise the version in include/seshat/version.hpp");
  REQUIRE(kSchemas.contains(release) == is_released);
  if (is_released) CHECK(now == kSchemas.at(release));
}

TEST_CASE("versions are compared by their numbers", "[format]") {
  CHECK(is_older_version("0.9.9", "0.10.0"));
  CHECK(is_older_version("", "0.1.0"));
  CHECK_FALSE(is_older_version("1.0.0", "1.0.0"));
}

TEST_CASE("only a patch release keeps all formats", "[format]") {
  CHECK(have_same_formats("1.2.0", "1.2.99"));
  CHECK_FALSE(have_same_formats("1.1.0", "1.2.0"));
  CHECK_FALSE(have_same_formats("1.0.0", "2.0.0"));
}

TEST_CASE("the newest cluster version has the name of this release", "[format]") {
  CHECK(cluster_version_to_string(ClusterVersion::k1_2) == "1.2");
  CHECK(cluster_version_to_string(ClusterVersion::k2_0) == "2.0");
  CHECK(have_same_formats(cluster_version_to_string(ClusterVersion::kNewest), kVersion));
}

TEST_CASE("the formats of past releases keep their numbers", "[format]") {
  CHECK(record_format_version(ClusterVersion{}) == 6);
  CHECK(record_format_version(ClusterVersion::k1_2) == 8);
  CHECK(operation_format_version(ClusterVersion::k1_2) == 7);
  CHECK(peer_protocol_version(ClusterVersion::k1_2) == 8);
}

}  // namespace seshat::releases_test
