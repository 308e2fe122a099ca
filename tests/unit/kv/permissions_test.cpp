// Which requests a user may run. The decisions were taken from Redis 7.0.15.
#include "seshat/kv/permissions.hpp"

#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/words.hpp"

namespace seshat::permissions_test {
namespace {

using Rules = std::vector<std::string_view>;

Permissions permissions_of(const Rules& rules) {
  acl::User user;
  REQUIRE_FALSE(acl::apply_user_rules(user, rules, make_command_name_validator(kv::commands())));
  return {user.selectors, kv::commands()};
}

// "ok", "command", or the argument that is refused.
std::string answer(const Permissions& permissions, std::string_view line) {
  const tests::Words args = tests::split(line);
  const Command* command = kv::find(args);
  REQUIRE(command != nullptr);
  const AclCheckResult verdict = permissions.check(*command, args, {});
  if (verdict.is_allowed()) return "ok";
  return verdict.denial_reason == DenialReason::kCommand
             ? "command"
             : std::string(args[verdict.argument_index]);
}

}  // namespace

TEST_CASE("later rules about commands win over earlier ones", "[permissions]") {
  const auto may = [](const Rules& rules, std::string_view line) {
    const Permissions permissions = permissions_of(rules);
    return answer(permissions, line) == "ok";
  };
  CHECK(may({"~*", "+@read", "-get"}, "mget a"));
  CHECK_FALSE(may({"~*", "+@read", "-get"}, "get a"));
  CHECK(may({"~*", "-get", "+@read"}, "get a"));
  CHECK_FALSE(may({"~*", "+@all", "-@dangerous"}, "keys *"));
  CHECK(may({"~*", "+@all", "-@dangerous"}, "set a 1"));
  CHECK_FALSE(may({"~*"}, "get a"));
}

TEST_CASE("a command includes its subcommands, which can also be named alone", "[permissions]") {
  const Permissions one = permissions_of({"~*", "+object|encoding"});
  CHECK(answer(one, "object encoding a") == "ok");
  CHECK(answer(one, "object refcount a") == "command");
  const Permissions rest = permissions_of({"~*", "+object", "-object|encoding"});
  CHECK(answer(rest, "object encoding a") == "command");
  CHECK(answer(rest, "object refcount a") == "ok");
}

TEST_CASE("a command can be allowed with some first arguments only", "[permissions]") {
  const Permissions permissions = permissions_of({"~*", "+swapdb|1", "+swapdb|2"});
  CHECK(answer(permissions, "swapdb 1 5") == "ok");
  CHECK(answer(permissions, "SWAPDB 2 5") == "ok");
  CHECK(answer(permissions, "swapdb 3 1") == "command");
  CHECK(answer(permissions_of({"~*", "+swapdb|1", "-@write"}), "swapdb 1 5") == "command");
}

TEST_CASE("all keys of a request must be allowed", "[permissions]") {
  const Permissions permissions = permissions_of({"+@all", "~a*", "~b"});
  CHECK(answer(permissions, "mget a1 b a2") == "ok");
  CHECK(answer(permissions, "mget a1 bb") == "bb");
  CHECK(answer(permissions, "mset a 1 c 2") == "c");
  CHECK(answer(permissions, "eval x 2 a c c") == "c");
  CHECK(answer(permissions, "xread streams a c 0 0") == "c");
  CHECK(answer(permissions, "zunionstore a 2 b c") == "c");
  CHECK(answer(permissions, "dbsize") == "ok");
}

// r: may be read, w: may be written, a: both.
TEST_CASE("keys can be allowed for reads or for writes", "[permissions]") {
  const Permissions permissions = permissions_of({"+@all", "%R~r*", "%W~w*", "~a*"});
  const auto allowed = {"get r",
                        "set w 1",
                        "set a 1 get",
                        "exists r w",
                        "type w",
                        "copy r w",
                        "rename a w",
                        "append w 1",
                        "incr a",
                        "del w",
                        "expire w 1",
                        "lpush w 1",
                        "lpop a",
                        "lmove a w left left",
                        "smove a w m",
                        "rpoplpush a w",
                        "mset w 1 a 2",
                        "sunionstore w r r",
                        "zunionstore w 1 r",
                        "zrangestore w r 0 1",
                        "sort r store w",
                        "setrange w 0 x",
                        "setbit a 0 1",
                        "bitop or w r r",
                        "bitfield r get u8 0",
                        "pfmerge a r",
                        "georadius r 0 0 1 m store w",
                        "geosearchstore w r fromlonlat 0 0 byradius 1 m"};
  for (const char* line : allowed) {
    INFO(line);
    CHECK(answer(permissions, line) == "ok");
  }
  const auto refused = {"get w1",
                        "set r1 1",
                        "set w1 1 get",
                        "append r1 1",
                        "incr r1",
                        "incr w1",
                        "del r1",
                        "copy w1 w",
                        "copy r r1",
                        "rename r1 w",
                        "rename w1 w",
                        "rename a r1",
                        "lpop w1",
                        "lmove w1 w left left",
                        "lmove a r1 left left",
                        "smove a r1 m",
                        "sunionstore r1 r",
                        "sunionstore w w1",
                        "zunionstore w 1 w1",
                        "zunionstore r1 1 r",
                        "zrangestore w w1 0 1",
                        "sort r store r1",
                        "eval x 1 r1",
                        "fcall f 1 w1",
                        "getdel r1",
                        "setbit w1 0 1",
                        "bitop or r1 r",
                        "bitop or w w1",
                        "bitfield r1 get u8 0 set u8 0 1",
                        "bitfield w1 incrby u8 0 1",
                        "pfmerge w1 r",
                        "pfmerge a w1",
                        "georadius r 0 0 1 m storedist r1",
                        "geosearchstore w w1 fromlonlat 0 0 byradius 1 m"};
  for (const char* line : refused) {
    INFO(line);
    const std::string key = answer(permissions, line);
    CHECK((key == "r1" || key == "w1"));
  }
}

TEST_CASE("SORT may look other keys up only if all keys may be read", "[permissions]") {
  const Permissions some = permissions_of({"+@all", "~a*"});
  CHECK(answer(some, "sort a by nosort get # limit 0 1") == "ok");
  CHECK(answer(some, "sort a by a*") == "a*");
  CHECK(answer(some, "sort_ro a get a*->f") == "a*->f");
  CHECK(answer(permissions_of({"+@all", "~a*", "%R~*"}), "sort a by b* get c*") == "ok");
}

TEST_CASE("one selector must allow the whole request", "[permissions]") {
  const Permissions permissions = permissions_of({"+get", "~a", "(+set ~b)", "(+mget ~a ~b)"});
  CHECK(answer(permissions, "get a") == "ok");
  CHECK(answer(permissions, "set b 1") == "ok");
  CHECK(answer(permissions, "mget a b") == "ok");
  CHECK(answer(permissions, "get b") == "b");
  CHECK(answer(permissions, "set a 1") == "a");
  CHECK(answer(permissions, "del a") == "command");
}

// They are not in the table of commands about keys.
TEST_CASE("channels must be allowed, and patterns as they are written", "[permissions]") {
  const Permissions permissions = permissions_of({"+@all", "~a", "&news:*"});
  const auto denied = [&](std::string_view line) {
    const tests::Words args = tests::split(line);
    Command command;
    command.name = args[0];
    command.group = "pubsub";
    if (args[0] == "spublish") command.keys = {1, 1, 1, "not_key"};
    return permissions.check(command, args, {}).denial_reason == DenialReason::kChannel;
  };
  CHECK_FALSE(denied("publish news:a message"));
  CHECK(denied("publish other message"));
  CHECK(denied("spublish other message"));
  CHECK_FALSE(denied("subscribe news:a news:b"));
  CHECK(denied("subscribe news:a other"));
  CHECK_FALSE(denied("psubscribe news:*"));
  CHECK(denied("psubscribe news:a*"));
}

TEST_CASE("permissions can be sent as text", "[permissions]") {
  const Permissions permissions =
      permissions_of({"+@read", "-get", "%R~a*", "&c", "(+set ~b)", "(+@all -@write ~* &*)"});
  const auto again = Permissions::from_rules_text(permissions.rules_text(), kv::commands());
  REQUIRE(again);
  CHECK(again->rules_text() == permissions.rules_text());
  for (const char* line : {"get a", "get b", "mget a", "set b 1", "set a 1", "del b"}) {
    INFO(line);
    CHECK(answer(*again, line) == answer(permissions, line));
  }
  CHECK_FALSE(Permissions::from_rules_text("on", kv::commands()));
}

TEST_CASE("only a user without any limit may do everything", "[permissions]") {
  CHECK(permissions_of({"~*", "&*", "+@all"}).allows_everything());
  CHECK(permissions_of({"(~* &* +@all)"}).allows_everything());
  CHECK_FALSE(permissions_of({"~*", "+@all"}).allows_everything());
  CHECK_FALSE(permissions_of({"~*", "&*", "+@all", "-get"}).allows_everything());
  CHECK_FALSE(permissions_of({"~a", "&*", "+@all"}).allows_everything());
}

TEST_CASE("patterns have limits, and keys that take too long are denied", "[permissions]") {
  acl::Selector selector;
  CHECK_FALSE(acl::apply_selector_rule(selector, "~*" + std::string(257, 'a')).empty());
  CHECK_FALSE(acl::apply_selector_rule(selector, "&*" + std::string(257, 'a')).empty());
  const std::string rule = "~*" + std::string(255, 'a') + "b";
  const Permissions permissions = permissions_of({"+@all", rule});
  const std::string key = std::string(8000, 'a') + "b";
  std::string line = "mget " + key;
  CHECK(answer(permissions, line) == "ok");
  for (int i = 0; i < 20; ++i) line += " " + key;
  CHECK(answer(permissions, line).size() == key.size());
}

}  // namespace seshat::permissions_test
