// Rules of ACL SETUSER. What ACL LIST shows and the texts of errors were taken from Redis 7.0.15.
#include "seshat/kv/users.hpp"

#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv.hpp"
#include "seshat/kv/permissions.hpp"
#include "support/catch.hpp"

namespace seshat::users_test {
namespace {

using Rules = std::vector<std::string_view>;

const std::string kHashOfPw = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";

// The error, or what ACL LIST shows.
std::string after(acl::User& user, const Rules& rules) {
  const auto error =
      acl::apply_user_rules(user, rules, make_command_name_validator(kv::commands()));
  return error ? error->rule + ": " + std::string(error->reason) : acl::format_user_rules(user);
}
std::string after(const Rules& rules) {
  acl::User user;
  return after(user, rules);
}

}  // namespace

TEST_CASE("a new user may do nothing", "[users]") {
  CHECK(after({}) == "off sanitize-payload resetchannels -@all");
  CHECK(acl::format_user_rules(acl::default_user()) == "on nopass sanitize-payload ~* &* +@all");
}

TEST_CASE("rules change a user in their order", "[users]") {
  CHECK(after({"on", ">pw", "+@read", "-get", "~a*", "%R~b*", "&c*", "(+set ~z*)"}) ==
        "on sanitize-payload #" + kHashOfPw +
            " ~a* %R~b* resetchannels &c* -@all +@read -get (~z* resetchannels -@all +set)");
  CHECK(after({"reset", ">pw", "~a*", "%W~w*", "+@all", "-@dangerous"}) ==
        "off sanitize-payload #" + kHashOfPw + " ~a* %W~w* resetchannels +@all -@dangerous");
  CHECK(after({"%RW~k", "%R~j", "%W~j", "%rw~l"}) ==
        "off sanitize-payload ~k ~j ~l resetchannels -@all");
  CHECK(after({"ALLKEYS", "AllChannels", "allcommands"}) == "off sanitize-payload ~* &* +@all");
  CHECK(after({"allkeys", "resetkeys", "+@all", "nocommands"}) ==
        "off sanitize-payload resetchannels -@all");
  CHECK(after({"(+@all ~*)", "()"}) ==
        "off sanitize-payload resetchannels -@all (~* resetchannels +@all) (resetchannels -@all)");
  CHECK(after({"(+get)", "clearselectors"}) == "off sanitize-payload resetchannels -@all");
  CHECK(after({"+OBJECT|Encoding"}) == "off sanitize-payload resetchannels -@all +object|encoding");
}

TEST_CASE("a rule replaces the earlier ones about the same commands", "[users]") {
  CHECK(after({"+get", "-get", "+set"}) == "off sanitize-payload resetchannels -@all +set");
  CHECK(after({"+@all", "-get", "+get"}) == "off sanitize-payload resetchannels +@all");
  CHECK(after({"+object|encoding", "+object"}) ==
        "off sanitize-payload resetchannels -@all +object");
  CHECK(after({"+get|a", "-get"}) == "off sanitize-payload resetchannels -@all");
  CHECK(after({"-set", "+@read", "+@all", "+set"}) == "off sanitize-payload resetchannels +@all");
}

TEST_CASE("wrong rules get the errors of Redis, and change nothing", "[users]") {
  acl::User user;
  REQUIRE(after(user, {"on", "~a", "+get"}) == "on sanitize-payload ~a resetchannels -@all +get");
  const std::string unknown = "Unknown command or category name in ACL";
  const auto check = [&](std::string_view rule, const std::string& why) {
    CHECK(after(user, {"off", "~b", rule}) == std::string(rule) + ": " + why);
  };
  check("+foo", unknown);
  check("-foo", unknown);
  check("+@foo", unknown);
  check("+object|foo", unknown);
  check("-get|0", unknown);
  check("+", unknown);
  check("+object|encoding|a", "Allowing first-arg of a subcommand is not supported");
  check("+get|", "Syntax error");
  check("foo", "Syntax error");
  check("%X~a", "Syntax error");
  check("%~a", "Syntax error");
  check("%RR~a", "Syntax error");
  check("%R", "Syntax error");
  check("~a b", "Syntax error");
  check("&a b", "Syntax error");
  check("(foo)", "Syntax error");
  check("(+get", "Syntax error");
  check("<nono", "The password you are trying to remove from the user does not exist");
  check("#nono",
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
        "characters");
  CHECK(acl::format_user_rules(user) == "on sanitize-payload ~a resetchannels -@all +get");
  CHECK_THAT(after({"allkeys", "~a"}),
             StartsWith("~a: Adding a pattern after the * pattern (or the "
                        "'allkeys' flag) is not valid"));
  CHECK_THAT(after({"allchannels", "&a"}), ContainsSubstring("Try 'resetchannels'"));
}

TEST_CASE("a user logs in with any of the passwords, and with no other", "[users]") {
  acl::User user;
  CHECK_FALSE(user.accepts_password(""));
  after(user, {">one", ">two"});
  CHECK((user.accepts_password("one") && user.accepts_password("two")));
  CHECK_FALSE(user.accepts_password("three"));
  after(user, {"<one"});
  CHECK_FALSE(user.accepts_password("one"));
  CHECK(user.accepts_password("two"));
  after(user, {"nopass"});
  CHECK(user.accepts_password("anything"));
  after(user, {">pw"});
  CHECK_FALSE(user.accepts_password("anything"));
  after(user, {"resetpass"});
  CHECK_FALSE(user.accepts_password("pw"));
}

TEST_CASE("the rules of a user make the same user again", "[users]") {
  const std::vector<Rules> all = {
      {},
      {"on", "nopass", "allkeys", "allchannels", "allcommands"},
      {"reset", "on", ">a", ">b", "%R~x*", "%W~y", "~(", "&c", "+@read", "-get", "+get|a",
       "-@fast"},
      {"%RW~*", "~b"},
      {"~b", "%R~*", "%W~*", "(%RW~* ~c)"},
      {"skip-sanitize-payload", "(+get ~a) ~b) +set)", "(~*)", "+@all", "-@admin", "+object"}};
  for (const Rules& rules : all) {
    acl::User user;
    after(user, rules);
    const std::vector<std::string> stored = acl::rules_of(user);
    acl::User again;
    REQUIRE_FALSE(acl::apply_user_rules(again, Rules(stored.begin(), stored.end())));
    CHECK(acl::rules_of(again) == stored);
  }
}

TEST_CASE("a selector may come in several arguments", "[users]") {
  std::size_t unmatched = 0;
  const auto join = [&](const Rules& arguments) {
    return acl::merge_selector_arguments(arguments, unmatched);
  };
  CHECK(join({"on", "(+set", "~a*", ")", "+get"}) ==
        std::vector<std::string>{"on", "(+set ~a* )", "+get"});
  CHECK(join({"(+set)", "(+get)"}) == std::vector<std::string>{"(+set)", "(+get)"});
  CHECK_FALSE(join({"on", "(+set", "~a*"}));
  CHECK(unmatched == 1);
}

TEST_CASE("passwords are replaced by their hashes before they are sent anywhere", "[users]") {
  CHECK(acl::with_hashed_password(">pw") == "#" + kHashOfPw);
  CHECK(acl::with_hashed_password("<pw") == "!" + kHashOfPw);
  CHECK(acl::with_hashed_password("~pw") == "~pw");
}

}  // namespace seshat::users_test
