// The arguments of commands: how their notation is read, what clients and people are shown of it,
// and that every entry of the table agrees with itself.
#include "seshat/server/commands/syntax.hpp"

#include <algorithm>
#include <array>
#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/server/commands.hpp"
#include "support/catch.hpp"

namespace seshat::command_docs {
namespace {

std::string usage(std::string_view syntax) { return format_usage(parse_syntax(syntax)); }

// The words that a client writes for an argument: the fewest, and whether there may be more.
struct Words {
  std::size_t fewest = 0;
  bool may_be_more = false;
};

Words words_of(const std::vector<ArgumentSpec>& arguments);

Words words_of(const ArgumentSpec& argument) {
  Words words = words_of(argument.arguments);
  if (argument.type == "oneof") {
    std::vector<std::size_t> choices;
    for (const ArgumentSpec& choice : argument.arguments) {
      choices.push_back(std::max<std::size_t>(1, words_of(choice).fewest));
    }
    const auto [fewest, most] = std::ranges::minmax(choices);
    words = {fewest, words.may_be_more || fewest != most};
  } else if (argument.arguments.empty()) {
    words.fewest = 1;
  }
  if (!argument.token.empty() && argument.type != "pure-token") ++words.fewest;
  if (argument.is_optional) words.fewest = 0;
  words.may_be_more = words.may_be_more || argument.is_optional || argument.is_repeatable;
  return words;
}

Words words_of(const std::vector<ArgumentSpec>& arguments) {
  Words all;
  for (const ArgumentSpec& argument : arguments) {
    const Words words = words_of(argument);
    all.fewest += words.fewest;
    all.may_be_more = all.may_be_more || words.may_be_more;
  }
  return all;
}

int arity_of(const Command& command) {
  const Words words = words_of(parse_syntax(command.syntax));
  const int names = command.name.find('|') == std::string_view::npos ? 1 : 2;
  const int arity = names + static_cast<int>(words.fewest);
  return words.may_be_more ? -arity : arity;
}

}  // namespace

TEST_CASE("an argument has the type that its name tells, or the one that is given", "[syntax]") {
  const std::vector<ArgumentSpec> arguments = parse_syntax("key value increment increment=double");
  REQUIRE(arguments.size() == 4);
  CHECK((arguments[0].name == "key" && arguments[0].type == "key"));
  CHECK((arguments[1].name == "value" && arguments[1].type == "string"));
  CHECK((arguments[2].name == "increment" && arguments[2].type == "integer"));
  CHECK((arguments[3].name == "increment" && arguments[3].type == "double"));
}

TEST_CASE("a token stands alone or before its argument", "[syntax]") {
  const std::vector<ArgumentSpec> arguments = parse_syntax("[REPLACE@3.0.0] [DB destination-db]");
  REQUIRE(arguments.size() == 2);
  CHECK((arguments[0].name == "replace" && arguments[0].type == "pure-token"));
  CHECK((arguments[0].token == "REPLACE" && arguments[0].since == "3.0.0"));
  CHECK((arguments[1].name == "destination-db" && arguments[1].type == "integer"));
  CHECK((arguments[1].token == "DB" && arguments[1].is_optional));
}

TEST_CASE("a group is a choice if it has a bar, and a block otherwise", "[syntax]") {
  const std::vector<ArgumentSpec> arguments =
      parse_syntax("[when@7.0.0: NX | EX seconds] (pair: a b) ...");
  REQUIRE(arguments.size() == 2);
  CHECK((arguments[0].name == "when" && arguments[0].type == "oneof"));
  CHECK((arguments[0].arguments.size() == 2 && arguments[0].is_optional));
  CHECK((arguments[0].since == "7.0.0" && !arguments[0].is_repeatable));
  CHECK((arguments[1].name == "pair" && arguments[1].type == "block"));
  CHECK((arguments[1].arguments.size() == 2 && arguments[1].is_repeatable));
}

TEST_CASE("people read usage without names of groups and versions", "[syntax]") {
  CHECK(usage("") == "");
  CHECK(usage("key ...") == "key [key ...]");
  CHECK(usage("[section ...]") == "[section [section ...]]");
  CHECK(usage("(pair: key value) ...") == "key value [key value ...]");
  CHECK(usage("[WEIGHTS weight ...]") == "[WEIGHTS weight [weight ...]]");
  CHECK(usage("[(GET pattern) ...]") == "[GET pattern [GET pattern ...]]");
  CHECK(usage("auto='*'") == "*");
  CHECK(usage("key [condition@2.6.12: NX | XX] [GET@6.2.0]") == "key [NX | XX] [GET]");
  CHECK(usage("(mode: ON | OFF)") == "(ON | OFF)");
  CHECK(usage("[TYPE kind: A | B] [ID ids: id ...]") == "[TYPE (A | B)] [ID id [id ...]]");
  CHECK(usage("(filter: a | (more: B c | D e) ...)") == "(a | (B c | D e) ...)");
}

// In Redis, the documented arguments of these commands do not agree with the arity, either.
TEST_CASE("the arguments of every command agree with its arity", "[syntax][commands]") {
  const auto check = [](const Command& command) {
    INFO(command.name << " " << command.syntax);
    constexpr std::array<std::string_view, 5> kOthers = {"geohash", "geopos", "pfmerge", "quit",
                                                         "replconf"};
    const bool is_container = !command.subcommands.empty();
    const bool must_agree = !is_container && std::ranges::count(kOthers, command.name) == 0;
    if (must_agree) CHECK(command.arity == arity_of(command));
    const auto count = [&](char c) { return std::ranges::count(command.syntax, c); };
    CHECK((count('[') == count(']') && count('(') == count(')')));
  };
  for (const Command& command : all_commands()) {
    check(command);
    for (const Command& subcommand : command.subcommands) check(subcommand);
  }
}

}  // namespace seshat::command_docs
