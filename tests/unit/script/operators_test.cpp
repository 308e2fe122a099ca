// The operators ^, % and /. scripts.txt compares more cases with Redis.
#include <array>
#include <random>
#include <string>
#include <string_view>

#include "seshat/add_ons/script/lua.hpp"
#include "seshat/add_ons/script/operator_calls.hpp"
#include "support/catch.hpp"
#ifdef SESHAT_WITH_LUA
#include "unit/script/fake_commands.hpp"
#endif

namespace seshat::operators_test {

// Writes a call as <%a,b>.
std::string rewritten(std::string_view source) {
  std::string text = script::rewrite_operators_as_calls(source).value_or("unchanged");
  for (const auto& [from, to] :
       {std::pair<std::string, std::string>{"((\"\")[\"", "<"}, {"\"](", ""}, {"))", ">"}}) {
    for (std::size_t at = 0; (at = text.find(from, at)) != text.npos;)
      text.replace(at, from.size(), to);
  }
  return text;
}

TEST_CASE("calls get the operands that Lua gives the operators (manual 2.5.6)", "[script]") {
  CHECK(rewritten("return a+b*c%d/e-f") == "return a+</<%b*c,d>,e>-f");
  CHECK(rewritten("return -a^-b^c") == "return -<^a,-<^b,c>>");
  CHECK(rewritten("return a-b%c..-d%#e") == "return a-<%b,c>..<%-d,#e>");
  CHECK(rewritten("return not a.b[c%2]:d'e'{}^2") == "return not <^a.b[<%c,2>]:d'e'{},2>");
  CHECK(rewritten("t={[1%2]=...%3;4%5}") == "t={[<%1,2>]=<%...,3>;<%4,5>}");
  CHECK(rewritten("x=function() if a then do end end end%1e-3") ==
        "x=<%function() if a then do end end end,1e-3>");
}

TEST_CASE("a statement that begins with a bracket does not call the result", "[script]") {
  CHECK(rewritten("x=a%2\n(f)()") == "x=<%a,2>;\n(f)()");
}

TEST_CASE("strings, comments and divisions by a plain number stay as they are", "[script]") {
  CHECK(rewritten("return '\\'%d', \"^a\", [==[]]%]==] --[[\n%]] -- a%b") == "unchanged");
  CHECK(rewritten("return a/1000, a/.5") == "unchanged");
  CHECK(rewritten("return a/0.0") == "return </a,0.0>");
}

TEST_CASE("any text is accepted, and only grows", "[script]") {
  const auto pieces = std::to_array<std::string_view>(
      {"a", "1", "%",  "^",  "/",  "-",  "(", ")", "[",     "]",          "{",
       "}", "'", "\\", "[[", "--", "\n", ".", ":", " end ", " function ", " do "});
  std::minstd_rand random(1);
  for (int i = 0; i < 20'000; ++i) {
    std::string text;
    while (random() % 12 != 0) text += pieces[random() % pieces.size()];
    REQUIRE(script::rewrite_operators_as_calls(text).value_or(text).size() >= text.size());
  }
  for (const std::string_view level : {"(a%", "a^", "do a%1 "}) {
    std::string deep;
    while (deep.size() < 1'000'000) deep += level;
    CHECK(script::rewrite_operators_as_calls(deep).has_value());
  }
}

#ifdef SESHAT_WITH_LUA

// The value of an expression, converted by Lua's virtual machine.
std::string value_of(const std::string& expression) {
  static script::Interpreter lua;
  tests::FakeCommands commands;
  std::string reply;
  resp::Writer writer(reply, resp::Protocol::kResp2);
  const std::string body = "local zero, one = 0, 1 return {ok = '' .. " + expression + "}";
  REQUIRE(lua.run({sha1_hex(body), body}, {}, commands, writer) == script::StopReason::kNone);
  return reply.substr(1, reply.size() - 3);
}

// Lua for ARM64 gets -5.5511151231258e-17.
TEST_CASE("% rounds its product, as on x86", "[script]") {
  CHECK(value_of("1 % 0.1") == "0");
  CHECK(value_of("one % 0.1") == "0");
  CHECK(value_of("loadstring('return 1 % 0.1')()") == "0");
}

TEST_CASE("^ is math.pow(), and not the function of the C library", "[script]") {
  CHECK(value_of("(function() local n = 0 for i = 1, 20000 do local a, b = 1 + i / 7, i / 997 "
                 "if a ^ b ~= math.pow(a, b) then n = n + 1 end end return n end)()") == "0");
}

TEST_CASE("a new NaN has the same sign on every processor", "[script]") {
  const std::string expression =
      GENERATE("zero / zero", "1 % 0", "(-1) ^ 0.5", "math.sqrt(-1)", "math.fmod(1, 0)",
               "math.log(-1)", "string.lower(math.huge - math.huge)");
  CHECK(value_of(expression) == "-nan");
  CHECK(value_of("struct.pack('>d', math.huge * zero):byte(1)") == "255");
}

#endif  // SESHAT_WITH_LUA

}  // namespace seshat::operators_test
