// The commands about keys: what goes into the log for a write, and what is refused before that.
#include "seshat/kv.hpp"

#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/kv/commands/key.hpp"
#include "seshat/kv/commands/string.hpp"
#include "seshat/resp.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"
#include "support/words.hpp"

namespace seshat::kv_test {

using seshat::tests::MemoryMap;
using seshat::tests::Words;

// ---- From arguments to an operation -------------------------------------------------------------

TEST_CASE("SET and DEL in database 0 are operations of version 1, all else is of version 4",
          "[kv]") {
  const auto operation_of = [](const Words& words, std::uint32_t database = 0) {
    return kv::operation_of(*kv::find(words), words, {}, database);
  };
  const Operation set = operation_of({"SET", "k", "v"});
  CHECK(set.type == OperationType::kSet);
  CHECK(set.arguments == Words{"k", "v"});
  const Operation del = operation_of({"del", "a", "b"});
  CHECK(del.type == OperationType::kDelete);
  CHECK(del.arguments == Words{"a", "b"});
  const Operation set_nx = operation_of({"SET", "k", "v", "NX"});
  CHECK(set_nx.type == OperationType::kCommand);
  CHECK(set_nx.arguments == Words{"SET", "k", "v", "NX"});
  CHECK(set_nx.max_value_size_bytes == kv::Limits{}.max_value_size_bytes);
  for (const Operation& operation :
       {operation_of({"SET", "k", "v"}, 1), operation_of({"DEL", "k"}, 1),
        operation_of({"flushall"}, 1), operation_of({"incr", "k"}, 1)}) {
    CHECK(operation.type == OperationType::kCommand);
    CHECK(operation.database == 1);
  }
}

TEST_CASE("wrong arguments of a write are reported before it is proposed", "[kv]") {
  const auto problem = [](const Words& words) {
    return kv::check_write(*kv::find(words), words, {});
  };
  CHECK(problem({"set", "k", "v"}).empty());
  CHECK(problem({"set", "k", "v", "EX", "10", "NX", "GET"}).empty());
  CHECK(problem({"set", "k", "v", "EX"}) == "-ERR syntax error\r\n");
  CHECK(problem({"set", "k", "v", "NX", "XX"}) == "-ERR syntax error\r\n");
  CHECK(problem({"set", "k", "v", "EX", "0"}) == "-ERR invalid expire time in 'set' command\r\n");
  CHECK(problem({"incrby", "k", "x"}) == "-ERR value is not an integer or out of range\r\n");
  CHECK(problem({"expire", "k", "1", "NX", "GT"}) ==
        "-ERR NX and XX, GT or LT options at the same time are not compatible\r\n");
  CHECK(problem({"mset", "a", "1", "b"}) ==
        "-ERR wrong number of arguments for 'mset' command\r\n");
}

// ---- Keys and values ----------------------------------------------------------------------------

namespace {

Lookup read(ReadFunction function, const MemoryMap& map, const Words& words, resp::Writer& reply) {
  ReadScratch scratch;
  return function({map, words, slot_of(words[1]), scratch, {}}, reply);
}

}  // namespace

TEST_CASE("GET and EXISTS answer from the map, and count repeats", "[kv]") {
  MemoryMap map;
  map.set("a", "1");
  std::string out;
  resp::Writer reply(out, resp::Protocol::kResp2);
  CHECK(read(&string_commands::get, map, {"get", "a"}, reply) == Lookup::kFound);
  CHECK(read(&string_commands::get, map, {"get", "x"}, reply) == Lookup::kFound);
  CHECK(read(&key_commands::exists, map, {"exists", "a", "x", "a"}, reply) == Lookup::kFound);
  CHECK(out == "$1\r\n1\r\n$-1\r\n:2\r\n");
}

TEST_CASE("EXISTS finds keys of several slots, an empty one among them", "[kv]") {
  MemoryMap map;
  for (const char* key : {"", "a", "b"}) map.set(key, "1");
  std::string out;
  resp::Writer reply(out, resp::Protocol::kResp2);
  const std::string_view text = "ab";  // views that begin at the same byte, as of a quoted ""
  const Words words = {"exists", text.substr(0, 0), text.substr(0, 1), text.substr(1), text};
  CHECK(read(&key_commands::exists, map, words, reply) == Lookup::kFound);
  CHECK(out == ":3\r\n");
}

TEST_CASE("a read that can't answer writes nothing", "[kv]") {
  MemoryMap map;
  for (const Lookup answer : {Lookup::kNotInMemory, Lookup::kFailed}) {
    map.answer = answer;
    std::string out;
    resp::Writer reply(out, resp::Protocol::kResp2);
    CHECK(read(&string_commands::get, map, {"get", "a"}, reply) == answer);
    CHECK(read(&key_commands::exists, map, {"exists", "a", "b"}, reply) == answer);
    CHECK(out.empty());
  }
}

TEST_CASE("outcomes become OK or a number", "[kv]") {
  std::string out;
  resp::Writer reply(out, resp::Protocol::kResp2);
  kv::reply_outcome({}, nullptr, reply);
  kv::reply_outcome({Outcome::Kind::kInteger, 3}, nullptr, reply);
  CHECK(out == "+OK\r\n:3\r\n");
}

// ---- What comes from another node ---------------------------------------------------------------

namespace {

Operation operation(OperationType type, std::vector<std::string_view> arguments) {
  Operation operation;
  operation.type = type;
  operation.arguments = std::move(arguments);
  operation.max_value_size_bytes = 10;
  return operation;
}

}  // namespace

TEST_CASE(
    "an operation from another node is accepted only if a client could have "
    "requested it",
    "[kv]") {
  const kv::Limits limits{5, 10, 1000};
  const auto taken = [&](OperationType type, std::vector<std::string_view> arguments) {
    return kv::is_proposable(operation(type, std::move(arguments)), limits);
  };
  CHECK(taken(OperationType::kSet, {"key", "value"}));
  CHECK(taken(OperationType::kDelete, {"key", "other"}));
  CHECK(taken(OperationType::kCommand, {"INCRBY", "key", "1"}));
  CHECK(taken(OperationType::kCommand, {"set", "key", "v", "NOSUCH"}));  // it answers an error
  CHECK(taken(OperationType::kAdvanceClock, {}));
  CHECK_FALSE(taken(OperationType::kSet, {"key"}));
  CHECK_FALSE(taken(OperationType::kSet, {"key", "value", "PX"}));
  CHECK_FALSE(taken(OperationType::kSet, {"longkey", "value"}));
  CHECK_FALSE(taken(OperationType::kSet, {"key", "a long value"}));
  CHECK_FALSE(taken(OperationType::kDelete, {}));
  CHECK_FALSE(taken(OperationType::kDelete, {"longkey"}));
  CHECK_FALSE(taken(OperationType::kCommand, {}));
  CHECK_FALSE(taken(OperationType::kCommand, {"nosuch", "key"}));
  CHECK_FALSE(taken(OperationType::kCommand, {"incrby", "key"}));
  CHECK_FALSE(taken(OperationType::kCommand, {"get", "key"}));
  CHECK_FALSE(taken(OperationType::kCommand, {"ping"}));
  CHECK_FALSE(taken(OperationType::kCommand, {"object", "help"}));
  CHECK_FALSE(taken(OperationType::kAdvanceClock, {"x"}));
  CHECK_FALSE(taken(OperationType::kRemoveExpired, {"x"}));
  CHECK_FALSE(taken(OperationType::kSetMembership, {"x"}));
  CHECK_FALSE(taken(static_cast<OperationType>(200), {}));
  Operation large = operation(OperationType::kCommand, {"append", "key", "v"});
  large.max_value_size_bytes = 11;
  CHECK_FALSE(kv::is_proposable(large, limits));
}

TEST_CASE(
    "a transaction from another node is accepted only if all of it could have been "
    "queued",
    "[kv]") {
  const kv::Limits limits{5, 10, 1000};
  using Queued = TransactionQueue::Words;
  const auto taken = [&](const std::vector<WatchedKey>& watched,
                         const std::vector<Queued>& commands) {
    std::vector<CommandInDatabase> views;
    for (const Queued& words : commands) views.push_back({0, &words});
    std::vector<std::string> numbers;
    Operation transaction = operation(OperationType::kTransaction, {});
    transaction.arguments = encode_transaction(watched, views, numbers);
    return kv::is_proposable(transaction, limits);
  };
  CHECK(taken({{"key", {}}}, {{"set", "key", "1"}, {"get", "key"}, {"incr", "key"}}));
  CHECK(taken({}, {}));
  CHECK_FALSE(taken({{"longkey", {}}}, {}));
  CHECK_FALSE(taken({}, {{"set", "key", "a long value"}}));
  CHECK_FALSE(taken({}, {{"nosuch"}}));
  CHECK_FALSE(taken({}, {{"ping"}}));
  CHECK_FALSE(taken({}, {{"watch", "key"}}));
  CHECK(taken({}, {{"keys", "*"}}));
  CHECK_FALSE(taken({}, {{"script", "kill"}}));
  CHECK_FALSE(taken(std::vector<WatchedKey>(TransactionQueue::kMaxWatchedKeys + 1), {}));
  CHECK(taken({}, std::vector<Queued>(10, {"get", "key"})));
  CHECK_FALSE(taken({}, std::vector<Queued>(20, {"get", "key"})));  // more than a request may bring
  CHECK_FALSE(kv::is_proposable(operation(OperationType::kTransaction, {"1", "key"}), limits));
}

TEST_CASE("an outcome from another node is accepted only if the operation can have it", "[kv]") {
  using Kind = Outcome::Kind;
  CHECK(kv::is_valid_outcome({Kind::kOk, 0, {}}, false, 1));
  CHECK(kv::is_valid_outcome({Kind::kInteger, 3, {}}, false, 1));
  CHECK(kv::is_valid_outcome({Kind::kReply, 0, "*2\r\n:1\r\n_\r\n"}, false, 1));
  CHECK(kv::is_valid_outcome({Kind::kReply, 0, "+OK\r\n:1\r\n"}, true, 2));
  CHECK(kv::is_valid_outcome({Kind::kReply, 0, ""}, true, 0));
  CHECK(kv::is_valid_outcome({Kind::kAborted, 0, {}}, true, 2));
  CHECK_FALSE(kv::is_valid_outcome({Kind::kAborted, 0, {}}, false, 1));
  CHECK(kv::is_valid_outcome({Kind::kLimitExceeded, 0, {}}, false, 1));
  CHECK_FALSE(kv::is_valid_outcome({Kind::kOk, 0, {}}, true, 1));
  CHECK_FALSE(kv::is_valid_outcome({Kind::kReply, 0, ""}, false, 1));
  CHECK_FALSE(kv::is_valid_outcome({Kind::kReply, 0, "*2\r\n:1\r\n"}, false, 1));
  CHECK_FALSE(kv::is_valid_outcome({Kind::kReply, 0, "+OK\r\n+OK\r\n"}, false, 1));
  CHECK_FALSE(kv::is_valid_outcome({Kind::kReply, 0, "+OK\r\n"}, true, 2));
  CHECK_FALSE(kv::is_valid_outcome({Kind::kReply, 0, "nonsense"}, false, 1));
}

TEST_CASE("replies of log entries are translated to RESP2", "[kv]") {
  const auto translated = [](std::string_view name, std::string_view resp3) {
    const std::vector<std::string_view> args = {name};
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp2);
    kv::reply_in_client_protocol(resp3, kv::find(args), reply);
    return bytes;
  };
  CHECK(translated("spop", "~2\r\n$3\r\n\r\n~\r\n$0\r\n\r\n") == "*2\r\n$3\r\n\r\n~\r\n$0\r\n\r\n");
  CHECK(translated("zmscore", "*2\r\n,1.5\r\n_\r\n") == "*2\r\n$3\r\n1.5\r\n$-1\r\n");
  CHECK(translated("hgetall", "%1\r\n$1\r\na\r\n$1\r\nb\r\n") == "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
  CHECK(translated("zrange", "*1\r\n*2\r\n$1\r\na\r\n,1\r\n") == "*2\r\n$1\r\na\r\n$1\r\n1\r\n");
  CHECK(translated("xpending", "*4\r\n:0\r\n_\r\n_\r\n_\r\n") ==
        "*4\r\n:0\r\n$-1\r\n$-1\r\n*-1\r\n");
}

}  // namespace seshat::kv_test
