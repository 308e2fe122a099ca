// FUNCTION and FCALL as log entries apply them.
#ifdef SESHAT_WITH_LUA

#include "seshat/add_ons/script/function_commands.hpp"

#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/script_replica.hpp"

namespace seshat::function_commands_test {
namespace {

using Replica = tests::ScriptReplica;
using Words = Replica::Words;
using namespace std::string_literals;

const std::string kCounter =
    "#!lua name=counter\n"
    "local calls = 0\n"
    "redis.register_function('add', function(keys, args)\n"
    "  calls = calls + 1\n"
    "  return {redis.call('incrby', keys[1], args[1]), calls}\n"
    "end)\n"
    "redis.register_function{function_name = 'read', flags = {'no-writes'}, description = "
    "'Reads',\n"
    "  callback = function(keys) return redis.call('get', keys[1]) end}\n"
    "redis.register_function{function_name = 'lie', flags = {'no-writes'},\n"
    "  callback = function(keys) return redis.call('incr', keys[1]) end}\n";

// The reply to a request whose arguments are checked before it is logged; empty: they are right.
std::string problem_of(const Words& words) {
  const std::vector<std::string_view> args(words.begin(), words.end());
  return kv::check_write(*kv::find(args), args, {});
}

std::string library(const std::string& name, const std::string& body) {
  return "#!lua name=" + name + "\n" + body;
}
std::string with_function(const std::string& name, const std::string& function) {
  return library(name, "redis.register_function('" + function + "', function() return 1 end)");
}

}  // namespace

TEST_CASE("a function reads and writes keys; variables of its library do not survive a call",
          "[functions]") {
  Replica r;
  CHECK(r.run({"function", "load", kCounter}) == "$7\r\ncounter\r\n");
  CHECK(r.run({"fcall", "add", "1", "k", "5"}) == "*2\r\n:5\r\n:1\r\n");
  CHECK(r.run({"fcall", "ADD", "1", "k", "2"}) == "*2\r\n:7\r\n:1\r\n");
  CHECK(r.run({"fcall", "read", "1", "k"}) == "$1\r\n7\r\n");
  CHECK(r.run({"fcall_ro", "read", "1", "k"}) == "$1\r\n7\r\n");
}

TEST_CASE("a function says what is wrong, and where", "[functions]") {
  Replica r;
  r.run({"function", "load", kCounter});
  CHECK(r.run({"fcall", "none", "0"}) == "-ERR Function not found\r\n");
  CHECK(r.run({"fcall_ro", "add", "1", "k", "1"}) ==
        "-ERR Can not execute a script with write flag using *_ro command.\r\n");
  CHECK(r.run({"fcall", "lie", "1", "k"}) ==
        "-ERR Write commands are not allowed from read-only scripts. script: lie, on "
        "@user_function:10.\r\n");
  r.run({"function", "load",
         library("late",
                 "local register = redis.register_function\n"
                 "register('late', function() register('x', function() end) end)")});
  CHECK(r.run({"fcall", "late", "0"}) ==
        "-ERR redis.register_function can only be called on FUNCTION LOAD command script: late, on "
        "@user_function:3.\r\n");
  CHECK(problem_of({"fcall", "add", "x"}) == "-ERR Bad number of keys provided\r\n");
  CHECK(problem_of({"fcall", "add", "1"}) ==
        "-ERR Number of keys can't be greater than number of args\r\n");
}

TEST_CASE("a library that can't be loaded is refused, and changes nothing", "[functions]") {
  const auto [code, problem] = GENERATE(table<std::string, std::string>({
      {"return 1", "Missing library metadata"},
      {"#!lua name=a", "Invalid library metadata"},
      {"#!lua\n", "Library name was not given"},
      {"#!js name=a\n", "Engine 'js' not found"},
      {"#!lua name=a flags=x\n", "Invalid metadata value given: flags=x"},
      {"#!lua name=a name=b\n", "Invalid metadata value, name argument was given multiple times"},
      {"#!lua name=a-b\n",
       "Library names can only contain letters, numbers, or underscores(_) and "
       "must be at least one character long"},
      {"#!lua name=a\nlocal x = 1", "No functions registered"},
      {"#!lua name=a\nx y", "Error compiling function: user_function:2: '=' expected near 'y'"},
      {"#!lua name=a\nx = 1",
       "Error registering functions: ERR user_function:2: Attempt to modify a readonly table"},
      {"#!lua name=a\nredis.call('get', 'k')",
       "Error registering functions: ERR user_function:2: commands can't be called while a library "
       "is loaded"},
      {"#!lua name=a\nredis.register_function('f', 1)",
       "Error registering functions: ERR second argument to redis.register_function must be a "
       "function"},
      {"#!lua name=a\nredis.register_function{function_name = 'f'}",
       "Error registering functions: ERR redis.register_function must get a callback argument"},
      {"#!lua name=a\nlocal f = function() end redis.register_function('f', f) "
       "redis.register_function('F', f)",
       "Error registering functions: ERR Function already exists in the library"},
      {"#!lua name=a\nwhile true do end", "Error registering functions: ERR FUNCTION LOAD timeout"},
  }));
  // The event loop checks only the header.
  const bool needs_lua = problem.starts_with("Error ") || problem == "No functions registered";
  CHECK(problem_of({"function", "load", code}) == (needs_lua ? "" : "-ERR " + problem + "\r\n"));
  Replica r;
  CHECK(r.run({"function", "load", code}) == "-ERR " + problem + "\r\n");
  CHECK(r.run({"function", "list"}) == "*0\r\n");
}

TEST_CASE("names of libraries and functions are unique; REPLACE exchanges a library",
          "[functions]") {
  Replica r;
  r.run({"function", "load", with_function("a", "f")});
  CHECK(r.run({"function", "load", with_function("a", "g")}) ==
        "-ERR Library 'a' already exists\r\n");
  CHECK(r.run({"function", "load", with_function("b", "F")}) ==
        "-ERR Function F already exists\r\n");
  CHECK(r.run({"function", "load", "replace", with_function("a", "g")}) == "$1\r\na\r\n");
  CHECK(r.run({"fcall", "f", "0"}) == "-ERR Function not found\r\n");
  CHECK(r.run({"fcall", "g", "0"}) == ":1\r\n");
  CHECK(r.run({"function", "load", "replace", with_function("a", "g")}) == "$1\r\na\r\n");
  CHECK(r.run({"fcall", "g", "0"}) == ":1\r\n");
}

TEST_CASE("FUNCTION LIST and STATS show the libraries until they are deleted", "[functions]") {
  Replica r;
  r.run({"function", "load", with_function("b", "f")});
  r.run({"function", "load",
         library("a",
                 "redis.register_function{function_name = 'g', description = 'text', "
                 "flags = {'allow-stale', 'no-writes'}, callback = function() end}")});
  const std::string b =
      "%3\r\n$12\r\nlibrary_name\r\n$1\r\nb\r\n$6\r\nengine\r\n$3\r\nLUA\r\n$9\r\nfunctions\r\n*"
      "1\r\n"
      "%3\r\n$4\r\nname\r\n$1\r\nf\r\n$11\r\ndescription\r\n_\r\n$5\r\nflags\r\n~0\r\n";
  CHECK(r.run({"function", "list", "libraryname", "B*"}) == "*1\r\n" + b);
  const std::string both = r.run({"function", "list"});
  CHECK_THAT(both, StartsWith("*2\r\n%3\r\n$12\r\nlibrary_name\r\n$1\r\na\r\n") && EndsWith(b));
  CHECK_THAT(both,
             ContainsSubstring("$4\r\ntext\r\n$5\r\nflags\r\n~2\r\n+no-writes\r\n+allow-stale"));
  CHECK_THAT(r.run({"function", "list", "withcode"}), EndsWith(with_function("b", "f") + "\r\n"));
  CHECK_THAT(r.run({"function", "stats"}),
             EndsWith("$15\r\nlibraries_count\r\n:2\r\n$15\r\nfunctions_count\r\n:2\r\n"));

  CHECK(r.run({"function", "delete", "c"}) == "-ERR Library not found\r\n");
  CHECK(r.run({"function", "delete", "a"}) == "+OK\r\n");
  r.run({"flushall"});
  CHECK(r.run({"function", "list"}) == "*1\r\n" + b);
  CHECK(r.run({"function", "flush"}) == "+OK\r\n");
  CHECK(r.run({"function", "list"}) == "*0\r\n");
  for (const auto& [key, value] : r.map.bytes) CHECK(key[0] != kFunctionRowPrefix);
}

TEST_CASE("FUNCTION RESTORE stores what FUNCTION DUMP returned, or nothing", "[functions]") {
  Replica r;
  const auto dump = [&] {
    const std::string reply = r.run({"function", "dump"});
    const std::size_t begin = reply.find('\n') + 1;
    return reply.substr(begin, reply.size() - begin - 2);
  };
  const std::string nothing = dump();
  CHECK(nothing == "\n\0]\x9b\\@\x0f\x7f\xa2\xda"s);  // as Redis 7.0 writes it
  r.run({"function", "load", with_function("a", "f")});
  r.run({"function", "load", with_function("b", "g")});
  const std::string payload = dump();
  CHECK(r.run({"function", "restore", payload}) == "-ERR Library a already exists\r\n");
  CHECK(r.run({"function", "restore", payload, "replace"}) == "+OK\r\n");

  r.run({"function", "flush"});
  r.run({"function", "load", with_function("c", "g")});
  CHECK(r.run({"function", "restore", payload}) == "-ERR Function g already exists\r\n");
  CHECK(r.run({"fcall", "f", "0"}) == "-ERR Function not found\r\n");  // "a" was not added, either
  CHECK(r.run({"function", "restore", payload, "flush"}) == "+OK\r\n");
  CHECK(dump() == payload);
  CHECK(r.run({"function", "restore", nothing, "flush"}) == "+OK\r\n");
  CHECK(dump() == nothing);

  CHECK(problem_of({"function", "restore", payload, "x"}) ==
        "-ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.\r\n");
  CHECK(problem_of({"function", "restore", payload + "x"}) ==
        "-ERR DUMP payload version or checksum are wrong\r\n");
  std::string value = "\0\xc0\1"s;  // the number 1, as DUMP returns it
  dump_payloads::append_footer(value);
  CHECK(problem_of({"function", "restore", value}) == "-ERR given type is not a function\r\n");
}

TEST_CASE("FUNCTION RESTORE REPLACE may move functions between libraries", "[functions]") {
  Replica r;
  const auto payload_of = [](const Words& codes) {
    std::string payload;
    for (const std::string& code : codes) backup::append_rdb_function_library(code, payload);
    dump_payloads::append_footer(payload);
    return payload;
  };
  r.run({"function", "load", with_function("a", "f")});
  r.run({"function", "load", with_function("b", "g")});
  const std::string moved = payload_of({with_function("a", "g"), with_function("b", "f")});
  CHECK(r.run({"function", "restore", moved, "replace"}) == "+OK\r\n");
  CHECK_THAT(r.run({"function", "list", "libraryname", "a"}), ContainsSubstring("$1\r\ng\r\n"));
  const std::string twice = payload_of({with_function("a", "f"), with_function("a", "h")});
  CHECK(r.run({"function", "restore", twice, "replace"}) == "-ERR Library 'a' already exists\r\n");
}

TEST_CASE("functions that only read are answered without a log entry", "[functions]") {
  Replica r;
  r.run({"function", "load", kCounter});
  r.run({"fcall", "add", "1", "k", "5"});
  const auto answer = [&](const Words& words) { return r.answer(words); };
  CHECK(answer({"fcall", "read", "1", "k"}) == "$1\r\n5\r\n");
  CHECK(answer({"fcall_ro", "read", "1", "k"}) == "$1\r\n5\r\n");
  CHECK(answer({"fcall", "none", "0"}) == "-ERR Function not found\r\n");
  CHECK(answer({"fcall", "add", "1", "k", "1"}).empty());
  CHECK(answer({"fcall", "add", "1", "k", "1"}).empty());  // it is known to write now
  CHECK(answer({"fcall", "read", "1", "k"}) == "$1\r\n5\r\n");
}

}  // namespace seshat::function_commands_test

#endif  // SESHAT_WITH_LUA
