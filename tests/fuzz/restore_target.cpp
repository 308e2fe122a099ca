// Values and libraries of functions that a client sends as bytes. First byte 'v': the rest is the
// payload of RESTORE; 'f': that of FUNCTION RESTORE; 'l': the code for FUNCTION LOAD. Payloads get
// the right checksum here.
//
// Claims: what a replica accepts was accepted by the check before it, and the other way round. What
// it returns as a dump can be restored, and gives the same dump again. Another replica, which has
// done something else before, gets the same rows.
#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "fuzz/target.hpp"
#include "seshat/add_ons/backup/dumps.hpp"
#include "seshat/kv.hpp"
#include "support/script_replica.hpp"

namespace seshat::fuzz {

namespace {

using Replica = tests::ScriptReplica;
using Words = Replica::Words;

std::string with_footer(std::string_view bytes) {
  std::string payload(bytes);
  dump_payloads::append_footer(payload);
  return payload;
}

// The text of a bulk string; empty: the reply is something else.
std::string text_of(const std::string& reply) {
  if (!reply.starts_with('$')) return {};
  const std::size_t begin = reply.find('\n') + 1;
  return reply.substr(begin, reply.size() - begin - 2);
}

bool is_accepted(const Words& words) {
  const std::vector<std::string_view> args(words.begin(), words.end());
  kv::Limits limits;
  limits.max_value_size_bytes = 1000;  // as in ScriptReplica
  return kv::check_write(*kv::find(args), args, limits).empty();
}

// Runs a command that may change something, and returns whether it did.
bool change(Replica& replica, const Words& command) {
  const std::string reply = replica.run(command);
  if (reply.empty()) return false;  // it needed more than an entry may
  const bool is_done = !reply.starts_with('-');
  // Only the replica runs the code of a library, so it may refuse more.
  const bool may_refuse = !is_done && command[0] == "function";
  check(may_refuse || is_done == is_accepted(command), "the check and the replica disagree");
  return is_done;
}

void restore_value(std::string_view input) {
  const std::string payload = with_footer(input);
  Replica replica;
  if (!change(replica, {"restore", "a", "0", payload})) return;
  const std::string dump = text_of(replica.run({"dump", "a"}));
  const auto type =
      backup::RdbElementReader::collection_type_of(static_cast<std::uint8_t>(input[0]), 0);
  if (dump.empty() && type == backup::RecordType::kExpiringHash)
    return;  // all its fields have expired
  check(!dump.empty(), "a value that was restored does not exist");
  check(change(replica, {"restore", "b", "0", dump}), "a value can't be restored again");
  check(text_of(replica.run({"dump", "b"})) == dump, "a value is another after its second RESTORE");
  check(replica.run({"del", "a", "b"}) == ":2\r\n", "a value can't be deleted");
}

// `command` is FUNCTION LOAD or FUNCTION RESTORE.
void add_libraries(const Words& command) {
  Replica first;
  Replica second;
  (void)second.run({"eval", "local t = {} for i = 1, 100 do t[{}] = i end return #t", "0"});
  (void)second.run({"script", "flush"});
  if (!change(first, command)) return;
  check(change(second, command), "two replicas disagree");
  const std::string dump = text_of(first.run({"function", "dump"}));
  check(text_of(second.run({"function", "dump"})) == dump, "two replicas have other libraries");
  const std::string list = first.run({"function", "list"});
  check(second.run({"function", "list"}) == list, "two replicas have other functions");
  check(change(second, {"function", "restore", dump, "flush"}), "a dump can't be restored");
  check(second.run({"function", "list"}) == list, "a dump has other functions");
  // math.random() gets its seed from the position in the log.
  while (first.index < second.index) (void)first.run({"get", "k"});
  for (const std::string_view name : {"f", "g"}) {
    const Words call = {"fcall", std::string(name), "1", "k", "1"};
    check(first.run(call) == second.run(call), "a function gives another result");
  }
}

}  // namespace

void restore(std::string_view input) {
  if (input.empty()) return;
  const std::string_view rest = input.substr(1);
  if (input[0] == 'v') restore_value(rest);
  if (input[0] == 'f') add_libraries({"function", "restore", with_footer(rest)});
  if (input[0] == 'l') add_libraries({"function", "load", std::string(rest)});
}

}  // namespace seshat::fuzz
