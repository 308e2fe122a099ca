// What the page of the cluster may do in a browser.
#ifdef SESHAT_WITH_HTTP

#include "seshat/add_ons/http/browser_access.hpp"
#include "support/catch.hpp"

namespace seshat::content_policy_test {

TEST_CASE("the page may run its own scripts and read from members", "[admin]") {
  const std::string hash = " 'sha256-qVpDBgj7bpq5hMAcGp3AOc79J3Y1Z4HvySTwKrWDoy4='";
  CHECK(format_script_hashes(
            "<script id=\"x\" type=\"text/plain\">b</script><script>a()</script>") == hash);
  CHECK(content_security_policy(hash, {"kv-1:9090", "kv-2:9090"}, false) ==
        "default-src 'none'; script-src" + hash +
            "; style-src 'unsafe-inline'; img-src data:; connect-src 'self' http://kv-1:9090 "
            "http://kv-2:9090; base-uri 'none'; form-action 'none'; frame-ancestors 'none'");
}

TEST_CASE("with an IPv6 address among the members, the page may connect everywhere", "[admin]") {
  CHECK_THAT(content_security_policy("", {"[::1]:9090"}, true),
             ContainsSubstring("; connect-src 'self' https:; "));
}

}  // namespace seshat::content_policy_test
#endif
