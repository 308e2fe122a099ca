// A script, as it is or assembled from pieces: the first byte says which. redis.call() answers with
// what the script itself has said before.
//
// Claims: every script ends within its steps; another interpreter, which ran other scripts before,
// gives the same result; and a script leaves nothing behind for the next one.
#ifdef SESHAT_WITH_LUA

#include "seshat/add_ons/script/interpreter.hpp"

#include <array>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "fuzz/target.hpp"

namespace seshat::fuzz {

namespace {

// Pieces that reach far into the libraries. The input chooses and orders them, so that few scripts
// are refused by the parser.
constexpr std::array<std::string_view, 48> kPieces = {"local a = ",
                                                      "a",
                                                      "b",
                                                      "1",
                                                      "-1",
                                                      "0",
                                                      "2^53",
                                                      "1e308",
                                                      "0/0",
                                                      "''",
                                                      "'abc'",
                                                      "'%d*(.-)%1'",
                                                      "{}",
                                                      "{1, 2, 3}",
                                                      "{a = {b = 1}}",
                                                      "nil",
                                                      "true",
                                                      "KEYS",
                                                      "ARGV[1]",
                                                      "(",
                                                      ")",
                                                      ", ",
                                                      " ",
                                                      " = ",
                                                      " .. ",
                                                      " + ",
                                                      " < ",
                                                      "\n",
                                                      "return ",
                                                      "function() ",
                                                      " end ",
                                                      "for i = 1, 9 do ",
                                                      "while true do ",
                                                      "if a then ",
                                                      "pcall(",
                                                      "coroutine.wrap(",
                                                      "string.format(",
                                                      "string.gsub(",
                                                      "string.rep(",
                                                      "table.sort(",
                                                      "table.concat(",
                                                      "unpack(",
                                                      "cjson.decode(",
                                                      "cjson.encode(",
                                                      "cmsgpack.unpack(",
                                                      "cmsgpack.pack(",
                                                      "struct.unpack(",
                                                      "redis.call("};

std::string script_of(std::string_view input) {
  if (input.empty()) return {};
  if (input[0] != '\0') return std::string(input);
  std::string body;
  for (const char c : input.substr(1)) {
    body += kPieces[static_cast<unsigned char>(c) % kPieces.size()];
  }
  return body;
}

// Any reply is well-formed, so this one is, too.
class Echo final : public script::ScriptHost {
 public:
  bool run_command(std::span<const std::string_view> args, resp::Protocol protocol,
                   std::string& reply) override {
    resp::Writer writer(reply, protocol);
    writer.array(args.size());
    for (const std::string_view arg : args) writer.bulk(arg);
    return args.size() < 9;
  }
};

struct Result {
  script::StopReason stopped;
  std::string reply;
  bool operator==(const Result&) const = default;
};

Result run(script::Interpreter& lua, std::string_view body, std::string_view argument) {
  Echo commands;
  const std::array<std::string_view, 1> args = {argument};
  std::string reply;
  resp::Writer writer(reply, resp::Protocol::kResp3);
  script::Limits limits;
  limits.max_steps = 30'000;  // enough for 2 MB of texts
  const script::StopReason stopped =
      lua.run({sha1_hex(body), body, args, args}, limits, commands, writer);
  return {stopped, reply};
}

}  // namespace

void script(std::string_view input) {
  constexpr std::string_view kProbe =
      "local n = 0 for k, v in pairs(_G) do n = n + #k end return {n, tostring({}), "
      "#string.rep('x', 9)}";
  static script::Interpreter first;
  static script::Interpreter second;
  static const Result untouched = run(second, kProbe, "");
  const std::string body = script_of(input);
  const Result result = run(first, body, input);
  check(run(second, body, input) == result, "two interpreters disagree");
  check(run(first, body, input) == result, "a script that is known gives another result");
  check(run(first, kProbe, "") == untouched, "a script has left something");
  if (result.stopped != script::StopReason::kNone) {
    return check(result.reply.empty(), "a script that was stopped has replied");
  }
  resp::ReplyParser parser(resp::Limits::none());
  check(parser.parse(result.reply) == resp::Status::kComplete, "a reply that is none");
  check(parser.consumed() == result.reply.size(), "more than one reply");
}

}  // namespace seshat::fuzz

#else

#include "fuzz/target.hpp"

namespace seshat::fuzz {
void script(std::string_view /*input*/) {}
}  // namespace seshat::fuzz

#endif  // SESHAT_WITH_LUA
