// The URL of a server from which keys are imported.

#include <string_view>

#include "seshat/add_ons/cli/client.hpp"
#include "support/catch.hpp"

namespace seshat::server_url_test {
namespace {

using cli::parse_server_url;
using cli::ServerUrl;

ServerUrl parsed(std::string_view url) {
  const Result<ServerUrl> result = parse_server_url(url);
  INFO(url);
  REQUIRE(result);
  return *result;
}

}  // namespace

TEST_CASE("the URL of a server has an address, and may have TLS, a login and a database", "[cli]") {
  const ServerUrl plain = parsed("redis://db.example:7000");
  CHECK(plain.address == HostPort{"db.example", 7000});
  CHECK((!plain.uses_tls && plain.user.empty() && plain.password.empty() && !plain.database));
  const ServerUrl full = parsed("rediss://reader:secret@[::1]:7000/12");
  CHECK(full.address == HostPort{"::1", 7000});
  CHECK((full.uses_tls && full.user == "reader" && full.password == "secret"));
  CHECK(full.database == 12);
  CHECK(parsed("redis://reader@h:1").user == "reader");
  CHECK(parsed("redis://:secret@h:1").password == "secret");
  CHECK(parsed("redis://h").address == HostPort{"h", 6379});
  CHECK(parsed("redis://[::1]/").address == HostPort{"::1", 6379});
}

TEST_CASE("a password in a URL may have any characters", "[cli]") {
  CHECK(parsed("redis://u:a%40b%2fc%25@h:1").password == "a@b/c%");
  CHECK(parsed("redis://u:a@b/c:d%@h:1").password == "a@b/c:d%");
  CHECK(parsed("redis://u%3a:%zz%4@h:1").user == "u:");
  CHECK(parsed("redis://u%3a:%zz%4@h:1").password == "%zz%4");
}

TEST_CASE("a wrong URL is refused without showing its password", "[cli]") {
  for (const std::string_view url :
       {"h:1", "http://u:secret@h:1", "redis://", "redis://u:secret@", "redis://u:secret@h:0",
        "redis://u:secret@h:1/x", "redis://u:secret@h:1/-1", "redis://u:secret@h:1/99999"}) {
    const Result<ServerUrl> result = parse_server_url(url);
    INFO(url);
    REQUIRE_FALSE(result);
    CHECK_THAT(result.error().text, StartsWith("the URL must be redis://HOST:PORT"));
    CHECK_THAT(result.error().text, !ContainsSubstring("secret"));
  }
}

}  // namespace seshat::server_url_test
