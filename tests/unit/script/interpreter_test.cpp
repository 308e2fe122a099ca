#ifdef SESHAT_WITH_LUA

#include "seshat/add_ons/script/interpreter.hpp"

#include <sys/resource.h>

#include <bit>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/script/lua.hpp"
#include "support/catch.hpp"
#include "support/skips.hpp"
#include "unit/script/fake_commands.hpp"

namespace seshat::interpreter_test {

using script::Interpreter;
using script::Limits;
using script::StopReason;

struct Run {
  StopReason stopped;
  std::string reply;
};

Run run(Interpreter& lua, std::string_view body, const Limits& limits = {},
        std::vector<std::string_view> args = {}) {
  tests::FakeCommands commands;
  std::string reply;
  resp::Writer writer(reply, resp::Protocol::kResp2);
  const StopReason stopped = lua.run({sha1_hex(body), body, {}, args}, limits, commands, writer);
  return {stopped, reply};
}

std::string reply_of(Interpreter& lua, std::string_view body) {
  const Run result = run(lua, body);
  CHECK(result.stopped == StopReason::kNone);
  return result.reply;
}

TEST_CASE("a script cannot leave anything for the next one", "[script]") {
  Interpreter lua;
  REQUIRE(lua.init_error().empty());
  const std::string changes =
      "local before = {getmetatable(KEYS) or 0, cjson.encode(1 / 3)} "
      "setmetatable(KEYS, {}) cjson.encode_number_precision(2) return before";
  CHECK(reply_of(lua, changes) == "*2\r\n:0\r\n$16\r\n0.33333333333333\r\n");
  CHECK(reply_of(lua, changes) == "*2\r\n:0\r\n$16\r\n0.33333333333333\r\n");
}

TEST_CASE("the same script gives the same result in every interpreter", "[script]") {
  constexpr std::string_view kBody =
      "local t, out = {}, {} for i = 1, 300 do t[{}] = i t['k' .. i] = i end "
      "for k, v in pairs(t) do out[#out + 1] = tostring(k) .. v end "
      "return table.concat(out) .. tostring(out) .. math.random()";
  Interpreter first;
  Interpreter second;
  // The second one has a history, and runs the script once more from its memory.
  (void)run(second, "local t = {} for i = 1, 1e5 do t[i] = {i} end return #t");
  const std::string expected = reply_of(first, kBody);
  CHECK(expected.size() > 1000);
  CHECK(reply_of(second, kBody) == expected);
  CHECK(reply_of(second, kBody) == expected);
}

TEST_CASE("a script that runs too long is stopped, whatever it catches", "[script]") {
  Interpreter lua;
  const auto body = GENERATE(values<std::string_view>({
      "while true do end",
      "while true do pcall(function() while true do end end) end",
      "xpcall(function() while true do end end, function() while true do end end)",
      "local function f() return f() end return f()",
      "local function handler() while true do end end "
      "while true do xpcall(function() error('x') end, handler) end",
      "while true do coroutine.wrap(function() end)() end",
      "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
      "local f = coroutine.wrap(function() while true do coroutine.yield() end end) "
      "while true do f() end",
      "return (('a'):rep(100000)):find(('a*'):rep(50) .. 'b')",
      "while true do ('x'):rep(1000000) end",
      "local a = ('x'):rep(10000000) while true do local b = a .. a end",
      "local a = ('x'):rep(10000000) local b = a .. 'y' while true do local c = a < b end",
      "local a = ('1'):rep(1000000) while true do local b = a + 1 end",
      "local t = {} for i = 1, 7000 do t[i] = i end "
      "local function f(...) return ... end while true do f(unpack(t)) end",
      "local t = {} for i = 1, 100000 do t[i] = 0 end while true do table.insert(t, 1, 0) end",
      "local t = {} for i = 1, 1000000 do t[i] = -i end while true do table.sort(t) end",
      "local t = {} for i = 1, 1000000 do t[i] = true end for i = 1, 999999 do t[i] = nil end "
      "while true do next(t) end",
      "while true do loadstring(('x=1 '):rep(10000)) end",
      "while true do pcall(nil) end",  // each error is an exception, which takes microseconds
      "local t = {} for i = 1, 1000 do t[i] = t end while true do pcall(cjson.encode, {'a', 'b'}) "
      "end",
      "while true do math.sin(1) end",
      // Keys, and then texts, with the same hash
      "local t = {} for i = 0, 1e6 do "
      "t[struct.unpack('<d', struct.pack('<I4I4', 2^31 - i, 2^30 + i))] = 1 end while true do end",
      "local t, rest = {}, ('a'):rep(55) for i = 1, 1e6 do local d = string.format('%06d', i) "
      "t[i] = 'a' .. d:sub(1, 2) .. 'a' .. d:sub(3, 4) .. 'a' .. d:sub(5, 6) .. rest end "
      "while true do end",
      "while true do redis.call('get', 'x') end",
      "return setmetatable({}, {__index = function(t, k) return t[k] end}).x or 1, f()",
  }));
  INFO(body);
  const Run result = run(lua, body);
  CHECK((result.stopped == StopReason::kStepLimit || result.reply.starts_with("-ERR")));
  CHECK(reply_of(lua, "return 1") == ":1\r\n");
}

// The least that each of these takes on a fast processor, in steps of 4 ns.
TEST_CASE("an instruction or a function that takes long counts as many steps", "[script]") {
  const auto [before, body, least_steps] = GENERATE(table<std::string, std::string, std::uint64_t>({
      {"", "x = i / 7 .. ''", 50},
      {"", "x = ('%99.99f'):format(1e300)", 500},
      {"local t = {1 / 7, 2 / 7}", "x = table.concat(t)", 100},
      {"local t = {1, 2, 3, 4}", "for k in pairs(t) do end", 50},
      {"local a = ('\\0'):rep(1000) local b = a .. 'b'", "x = a < b", 2000},
      {"local a = ('1'):rep(1000)", "x = math.floor(a)", 200},
      {"local a = ('\\1'):rep(100)", "x = cjson.encode(a)", 300},
      {"local a = ('ab'):rep(500)", "x = a:upper()", 200},
      {"local a = ('a'):rep(1e5)", "loadstring('', a)", 5000},
      {"local a = ('a'):rep(1e5)", "pcall(function() return _G[a] end)", 5000},
      {"", "coroutine.wrap(function() for j = 1, 100 do x = j ^ 0.5 end end)()", 10'000},
  }));
  constexpr std::uint64_t kTimes = 1000;
  Interpreter lua;
  INFO(body);
  (void)run(lua, "local x " + before + " for i = 1, 1000 do " + body + " end");
  CHECK(lua.last_run_steps() >= kTimes * least_steps);
}

TEST_CASE("a scan of a long text counts as work", "[script]") {
  const auto [text, body] = GENERATE(table<std::string, std::string>({
      {"' -0x' .. ('f'):rep(1e5)", "x = a + 0"},
      {"'nan(' .. ('z'):rep(1e5) .. ')'", "x = a + 0"},
      {"'inf' .. (' '):rep(1e5)", "x = a + 0"},
      {"('0'):rep(1e5)", "for _ in math.floor, a do break end"},
      {"'[' .. (' '):rep(1e5) .. ']'", "cjson.decode(a)"},
      {"'[nan(' .. ('z'):rep(1e5)", "pcall(cjson.decode, a)"},
      {"'c' .. ('0'):rep(1e5) .. '1'", "struct.size(a)"},
      {"('z'):rep(1e5)", "pcall(struct.unpack, 's', a)"},
      {"'!' .. ('z'):rep(1e5)", "loadstring(a, 'name')"},
  }));
  Interpreter lua;
  INFO(text + ": " + body);
  CHECK(reply_of(lua, "local a, x = " + text + " for i = 1, 100 do " + body + " end") == "$-1\r\n");
  CHECK(lua.last_run_steps() >= 100 * 50'000);
}

TEST_CASE("a text that only begins like \"inf\" is not charged as a number", "[script]") {
  Interpreter lua;
  CHECK(reply_of(lua,
                 "local s = 'Information ' .. ('word '):rep(2000) "
                 "for i = 1, #s do s:byte(i) end return 1") == ":1\r\n");
}

TEST_CASE("a large script is not compiled where others wait, unless that was done before",
          "[script]") {
  Interpreter lua;
  const std::string body = "return 1" + std::string(500'000, ' ');
  CHECK(run(lua, body, {.must_finish_quickly = true}).stopped == StopReason::kStepLimit);
  CHECK(run(lua, body).reply == ":1\r\n");
  CHECK(run(lua, body, {.must_finish_quickly = true}).reply == ":1\r\n");
}

TEST_CASE("a script that needs too much memory is stopped, whatever it catches", "[script]") {
  Interpreter lua;
  const auto body = GENERATE(values<std::string_view>({
      "local s = ('x'):rep(1000) while true do s = s .. s end",
      "local t = {} while true do t[#t + 1] = ('x'):rep(1e6 + #t) end",
      "while true do pcall(string.rep, 'x', 1e10) end",
      "local s = ('x'):rep(1e7) local t = {} for i = 1, 1000 do t[i] = s end return "
      "cjson.encode(t)",
      "local s = ('x'):rep(1e7) local t = {} for i = 1, 1000 do t[i] = s end return "
      "table.concat(t)",
  }));
  INFO(body);
  CHECK(run(lua, body, {.max_steps = 500'000'000}).stopped == StopReason::kMemoryLimit);
  CHECK(reply_of(lua, "return 1") == ":1\r\n");
}

TEST_CASE("a script whose reply is too large is stopped", "[script]") {
  Interpreter lua;
  const std::string_view body =
      "local t = {} for i = 1, 1000 do t[i] = ('x'):rep(1e6) end return t";
  CHECK(run(lua, body, {.max_steps = 500'000'000}).stopped == StopReason::kReplyTooLarge);
}

TEST_CASE("the limit of memory includes what libraries and commands need", "[script]") {
  Interpreter lua;
  const auto body = GENERATE(values<std::string_view>({
      "local t = {} for i = 1, 20 do t[i] = ('x'):rep(1e6 + i) end",
      "local s = ('x'):rep(1e6) local function nest(n) local calls = 0; ('ab'):gsub('.', "
      "function() "
      "calls = calls + 1 if calls == 1 then return s elseif n > 0 then nest(n - 1) end end) end "
      "nest(20)",
      "local s, t = ('x'):rep(1e6), {} for i = 1, 20 do t[i] = s end return t",
      "local s, t = ('x'):rep(1e6), {} for i = 1, 20 do t[i] = s end redis.pcall('del', unpack(t))",
  }));
  INFO(body);
  CHECK(run(lua, body, {.max_memory_bytes = 8 << 20}).stopped == StopReason::kMemoryLimit);
  CHECK(run(lua, "return #('x'):rep(3e6)", {.max_memory_bytes = 8 << 20}).reply == ":3000000\r\n");
  CHECK(run(lua, body).stopped == StopReason::kNone);
}

// Returns short texts whose hashes end with 16 zero bits, so that they share a bucket. Lua hashes a
// text from its end, and the first two characters can correct these bits.
std::vector<std::string> texts_with_one_hash(std::size_t count) {
  std::vector<std::string> texts;
  for (std::uint32_t number = 10'000'000; texts.size() < count; ++number) {
    std::string text = "aa" + std::to_string(number);
    for (; text[1] <= 'z'; ++text[1]) {
      text[0] = 0;
      const std::uint32_t hash = script::string_table::hash_of(text, true);
      if ((hash & 0xff00) != 0 && (hash & 0xff00) != 0xff00) continue;
      for (text[0] = 'a'; text[0] <= 'z'; ++text[0]) {
        if ((script::string_table::hash_of(text, true) & 0xffff) == 0) texts.push_back(text);
      }
    }
  }
  return texts;
}

// Lua finds names and numbers of the source in hash tables. Without a limit, these two need
// minutes.
TEST_CASE("source whose texts or numbers all collide is refused soon", "[script]") {
  Interpreter lua;
  const std::vector<std::string> colliding_texts = texts_with_one_hash(20'000);
  std::string texts = "return {";
  std::string numbers = "return {";
  for (std::uint32_t i = 0; i < 20'000; ++i) {
    texts += "'" + colliding_texts[i] + "',";
    const std::uint64_t upper = 0x43300000 - i;  // the hash is the sum of both halves
    numbers += resp::number_text(std::bit_cast<double>(upper << 32 | (0x50000000 - upper)));
    numbers += ',';
  }
  for (const std::string& body : {texts + "}", numbers + "}"}) {
    CHECK(run(lua, body).reply ==
          "-ERR Error compiling script (new function): it is too large\r\n");
    const std::string in_script = "return loadstring(ARGV[1]) and 1";
    CHECK(run(lua, in_script, {}, {body}).stopped == StopReason::kStepLimit);
  }
}

// Lua's hash of a number is the sum of both halves of its bits, modulo the size of the table less 1.
constexpr std::string_view kCollidingKeys = R"lua(
  local function with_hash(hash, i)
    local upper = 0x43300000 + i
    return (struct.unpack('<d', struct.pack('<I4I4', (hash - upper) % 2^32, upper)))
  end
  local t = {}
)lua";

TEST_CASE("a script pays for keys that collide only when their table has grown", "[script]") {
  Interpreter lua;
  const auto fill = [&](const std::string& factor, const std::string& store) {
    const std::string body =
        std::string(kCollidingKeys) +
        "local proxy = setmetatable({}, {__newindex = t}) for i = 1, 16385 do " +
        "local key = with_hash(i * " + factor + ", i) " + store + " end";
    return run(lua, body, {.max_steps = 40'000'000}).stopped;
  };
  const std::string store = GENERATE("t[key] = 1", "rawset(t, key, 1)", "proxy[key] = 1");
  INFO(store);
  CHECK(fill("32768", store) == StopReason::kNone);
  CHECK(fill("32767", store) == StopReason::kStepLimit);
}

TEST_CASE("a script pays for every kind of lookup among keys that collide", "[script]") {
  Interpreter lua;
  const auto steps_of = [&](const std::string& hash, const std::string& use) {
    const std::string body =
        std::string(kCollidingKeys) + "for i = 1, 300 do t[with_hash(" + hash +
        ", i)] = 1 end local heir = setmetatable({}, {__index = t}) for i = 1, 50000 do " + use +
        " end";
    REQUIRE(run(lua, body, {.max_steps = 1'000'000'000}).reply == "$-1\r\n");
    return lua.last_run_steps();
  };
  const std::string use = GENERATE("local n = #t", "local x = heir[1]", "unpack(t, 1, 1)",
                                   "for _ in ipairs(t) do end", "table.getn(t)", "table.concat(t)");
  INFO(use);
  // 0x3ff00000 is the hash of 1.
  CHECK(steps_of("0x3ff00000", use) > steps_of("i", use) + 50'000 * 100);
}

TEST_CASE("scripts cannot load bytecode or change basic functions of Lua for others", "[script]") {
  Interpreter lua;
  CHECK(reply_of(lua, "return {loadstring('\\27Lua') == nil, string.dump == nil}") ==
        "*2\r\n:1\r\n:1\r\n");
  CHECK(reply_of(lua, "return loadstring('return 7')()") == ":7\r\n");
}

TEST_CASE("weak tables keep their values, and __mode is an ordinary text", "[script]") {
  Interpreter lua;
  CHECK(reply_of(lua,
                 "local t = setmetatable({}, {__mode = 'kv'}) t[1] = {} "
                 "for i = 1, 1e6 do local garbage = {i} end return t[1] and 1 or 0") == ":1\r\n");
  CHECK(reply_of(lua, "return '__mo' .. 'de'") == "$6\r\n__mode\r\n");
  CHECK(reply_of(lua, "local t = {__mode = 1} for k in pairs(t) do return k end") ==
        "$6\r\n__mode\r\n");
}

TEST_CASE("a command that can't be answered now stops the script", "[script]") {
  Interpreter lua;
  CHECK(run(lua, "pcall(redis.call, 'fail') return 1").stopped == StopReason::kAbortedByHost);
}

TEST_CASE("the seed decides about random numbers", "[script]") {
  Interpreter lua;
  Limits limits;
  limits.random_seed = 7;
  const std::string first = run(lua, "return math.random(1000000)", limits).reply;
  CHECK(run(lua, "return math.random(1000000)", limits).reply == first);
  limits.random_seed = 8;
  CHECK(run(lua, "return math.random(1000000)", limits).reply != first);
}

TEST_CASE("replies of RESP3 have their types after redis.setresp(3)", "[script]") {
  Interpreter lua;
  CHECK(reply_of(lua, "return type(redis.call('get', 'x'))") == "$7\r\nboolean\r\n");
  CHECK(reply_of(lua, "redis.setresp(3) return type(redis.call('get', 'x'))") == "$3\r\nnil\r\n");
  CHECK(reply_of(lua, "redis.setresp(3) return redis.call('map').map.name.double * 2") == ":3\r\n");
}

TEST_CASE("a function gives the same result, whether its library was just loaded or not",
          "[script]") {
  constexpr std::string_view kBody =
      "local seen, tables = {}, {} for i = 1, 100 do tables[{}] = i end "
      "redis.register_function('f', function(keys, args) "
      "  seen[#seen + 1] = args[1] "
      "  for _, i in pairs(tables) do seen[#seen + 1] = i end "
      "  return table.concat(seen, ' ') .. tostring(seen) .. math.random() .. #keys end)";
  const std::vector<std::string_view> args = {"argument"};
  const auto call = [&](Interpreter& lua) {
    tests::FakeCommands commands;
    std::string reply;
    resp::Writer writer(reply, resp::Protocol::kResp2);
    CHECK(lua.run({"id", kBody, args, args, "f"}, {}, commands, writer) == StopReason::kNone);
    return reply;
  };
  Interpreter first;
  Interpreter second;
  std::string problem;
  resp::Writer writer(problem, resp::Protocol::kResp2);
  const Interpreter::CompiledCodeInfo* loaded = second.load_library("id", kBody, writer);
  REQUIRE(loaded != nullptr);
  REQUIRE(loaded->functions.size() == 1);
  const std::uint64_t steps = second.last_compile_result().steps;
  CHECK(steps > 100);
  const std::string expected = call(first);
  CHECK_THAT(expected, ContainsSubstring("argument "));
  CHECK(call(first) == expected);
  CHECK(call(second) == expected);
  REQUIRE(first.load_library("id", kBody, writer) != nullptr);
  CHECK(first.last_compile_result().steps == steps);
}

TEST_CASE("a library can't register more text than it has steps", "[script]") {
  Interpreter lua;
  std::string problem;
  resp::Writer writer(problem, resp::Protocol::kResp2);
  CHECK(lua.load_library(
            "id",
            "local text = ('x'):rep(1e6) for i = 1, 1000 do redis.register_function{"
            "function_name = 'f' .. i, description = text, callback = function() end} end",
            writer) == nullptr);
  CHECK(problem == "-ERR Error registering functions: ERR FUNCTION LOAD timeout\r\n");
}

TEST_CASE("a library can't keep more memory than is saved", "[script]") {
  Interpreter lua;
  std::string problem;
  resp::Writer writer(problem, resp::Protocol::kResp2);
  CHECK(lua.load_library("id",
                         "local text = ('x'):rep(3e6) "
                         "redis.register_function('f', function() return text end)",
                         writer) == nullptr);
  CHECK(problem == "-ERR Error registering functions: ERR the library needs too much memory\r\n");
}

// A limit that is below what the process uses makes the system refuse all further addresses.
TEST_CASE("a program finds out early that the system has no room for scripts", "[script]") {
  constexpr std::size_t kMany = 5;
  rlimit before{};
  REQUIRE(getrlimit(RLIMIT_AS, &before) == 0);
  rlimit low = before;
  low.rlim_cur = 1;
  REQUIRE(setrlimit(RLIMIT_AS, &low) == 0);
  const bool has_room = script::Arena::try_reserve_address_space(kMany);
  rlimit set{};
  const bool is_set = getrlimit(RLIMIT_AS, &set) == 0 && set.rlim_cur == low.rlim_cur;
  REQUIRE(setrlimit(RLIMIT_AS, &before) == 0);
  if (tests::skips(is_set ? std::nullopt : std::optional("an emulator ignores the limit"))) return;
  CHECK_FALSE(has_room);

  REQUIRE(script::Arena::try_reserve_address_space(1));
  REQUIRE(setrlimit(RLIMIT_AS, &low) == 0);
  const script::Arena arena;
  REQUIRE(setrlimit(RLIMIT_AS, &before) == 0);
  CHECK(arena.is_mapped());
}

}  // namespace seshat::interpreter_test

#endif  // SESHAT_WITH_LUA
