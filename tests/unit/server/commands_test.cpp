// The commands: the table is sound, what clients ask about it has the bytes of Redis 7.0.15 (taken
// from one that ran with --cluster-enabled yes), and errors are those of Redis, word for word.
#include "seshat/server/commands.hpp"

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdlib>
#include <fstream>
#include <initializer_list>
#include <iterator>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv/script_calls.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/add_on.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/words.hpp"
#include "unit/server/commands_page.hpp"

namespace seshat::commands_test {
namespace {

using seshat::tests::FixedServer;
using seshat::tests::split;
using seshat::tests::Words;

// A client of one node. It sees what a connection would send it, without keys.
struct Client {
  std::string ask(const Words& words) {
    std::string out;
    resp::Writer errors(out, session.protocol);
    const Command* command = lookup_and_validate_command(words, limits, session, errors);
    if (command == nullptr) return out;
    if (command->local == nullptr) return "(" + std::string(command->name) + ")";
    command->local(LocalCall{*command, words, session, server, out});
    return out;
  }
  std::string ask(std::string_view line) { return ask(split(line)); }
  resp::Value reply(std::string_view line) {
    const std::string bytes = ask(line);
    resp::ReplyParser parser;
    INFO(bytes);
    REQUIRE(parser.parse(bytes) == resp::Status::kComplete);
    REQUIRE(parser.consumed() == bytes.size());
    return parser.take();
  }
  Client& resp3() {
    session.protocol = resp::Protocol::kResp3;
    return *this;
  }

  Session session;
  FixedServer server;
  kv::Limits limits;
};

// Every command and subcommand.
std::vector<const Command*> with_subcommands() {
  std::vector<const Command*> all;
  for (const Command& command : all_commands()) {
    all.push_back(&command);
    for (const Command& subcommand : command.subcommands) all.push_back(&subcommand);
  }
  return all;
}

// The value of a key of a map, in either protocol.
const resp::Value& at(const resp::Value& map, std::string_view key) {
  for (std::size_t i = 0; i + 1 < map.elements.size(); i += 2) {
    if (map.elements[i].text == key) return map.elements[i + 1];
  }
  FAIL("no " << key);
  return map;
}

std::string bulk(std::string_view text) {
  return "$" + std::to_string(text.size()) + "\r\n" + std::string(text) + "\r\n";
}

constexpr std::string_view kNode1 = "7365736861742d6e6f64652d0000000000000001";
constexpr std::string_view kNode2 = "7365736861742d6e6f64652d0000000000000002";

}  // namespace

// ---- The table ----------------------------------------------------------------------------------

TEST_CASE("mistakes in an add-on that would bypass ACLs or stop replicas are found", "[commands]") {
  for (const AddOn& add_on : installed_add_ons()) CHECK(find_mistake(add_on).empty());
  std::array table = {*kv::find(std::array<std::string_view, 1>{"incr"})};
  CHECK(find_mistake({.name = "a", .key_commands = {table}}).empty());
  CHECK(find_mistake({.name = "a", .local_commands = {table}}) == "incr belongs in key_commands");
  table[0].keys = {};
  CHECK(find_mistake({.name = "a", .key_commands = {table}}).starts_with("incr needs .keys"));
  table[0].flags = 0;
  CHECK(find_mistake({.name = "a", .key_commands = {table}}) == "incr needs the flag kWrite");
  std::array settings = {*config::find_setting("raft.lease_ms")};
  settings[0].path = "raft.vote_withhold_ms";
  CHECK(find_mistake({.name = "a", .settings = settings}).starts_with("another setting has"));
}

TEST_CASE("commands and subcommands are sorted by name, and named once", "[commands]") {
  const auto by_name = [](const Command& a, const Command& b) { return a.name < b.name; };
  CHECK(std::is_sorted(all_commands().begin(), all_commands().end(), by_name));
  std::set<std::string_view> names;
  for (const Command* command : with_subcommands()) {
    CHECK(names.insert(command->name).second);
    const CommandTable subcommands = command->subcommands;
    CHECK(std::is_sorted(subcommands.begin(), subcommands.end(), by_name));
    for (const Command& subcommand : subcommands) {
      CHECK_THAT(std::string(subcommand.name), StartsWith(std::string(command->name) + "|"));
    }
  }
}

TEST_CASE("the kind of a command says which function it has", "[commands]") {
  for (const Command* command : with_subcommands()) {
    INFO(command->name);
    const bool is_local =
        command->kind >= CommandKind::kLocal && command->kind != CommandKind::kRequest;
    CHECK((command->request != nullptr) == (command->kind == CommandKind::kRequest));
    CHECK((command->local != nullptr) == is_local);
    CHECK((command->admin != nullptr) == (command->kind == CommandKind::kAdmin));
    CHECK((command->kind == CommandKind::kContainer) ==
          (command->arity != -1 && !command->subcommands.empty()));
    // Scripts are tried as reads, and may always be a part of a transaction.
    const bool runs_script = command->has_flag(kScripting) && command->read != nullptr;
    CHECK((command->read != nullptr) == (command->is_read() || runs_script));
    CHECK((command->write != nullptr) == (command->is_write() || runs_script));
  }
}

TEST_CASE("flags, keys and kinds of a command agree", "[commands]") {
  for (const Command* command : with_subcommands()) {
    INFO(command->name);
    if (command->name.starts_with("seshat.import|")) {  // +@read and +@write must not allow it
      CHECK((command->flags & (kWrite | kReadOnly)) == 0);
      continue;
    }
    // In Redis, FUNCTION LIST and the like do not count as reading data.
    const bool is_about_functions = command->name.starts_with("function|");
    CHECK(command->has_flag(kWrite) == command->is_write());
    const bool is_about_rules = command->accesses_keys() && command->has_flag(kAdmin);
    CHECK(command->has_flag(kReadOnly) ==
          (command->is_read() && !is_about_functions && !is_about_rules));
    const bool is_about_all = command->kind == CommandKind::kScan || command->name == "dbsize" ||
                              command->name == "swapdb" || command->name.starts_with("flush") ||
                              command->name.starts_with("script|") || is_about_functions ||
                              (is_about_rules && command->access_scope != AccessScope::kKeys);
    const bool names_shard_channels = command->keys.key_spec_flags == "not_key";
    const bool touches_keys = command->accesses_keys() || names_shard_channels;
    const bool has_keys = command->keys.first != 0 || command->keys.numkeys_position != 0 ||
                          command->keys.min_streams_position != 0;
    CHECK(has_keys == (touches_keys && !is_about_all));
    if (command->kind == CommandKind::kAdmin) CHECK(command->has_flag(kAdmin));
    CHECK((command->keys.first == 0) == (command->keys.step == 0 || command->name == "msetex"));
    CHECK(has_keys == !command->keys.key_spec_flags.empty());
    CHECK(command->arity != 0);
  }
}

TEST_CASE("every command has everything that COMMAND DOCS shows", "[commands]") {
  for (const Command* command : with_subcommands()) {
    INFO(command->name);
    CHECK_FALSE(command->summary.empty());
    CHECK_FALSE(command->since.empty());
    CHECK_FALSE(command->complexity.empty());
    CHECK_FALSE(command->group.empty());
  }
}

TEST_CASE(
    "commands are found in upper and lower case, and subcommands only after their "
    "container",
    "[commands]") {
  CHECK(find_command(all_commands(), "gEt")->name == "get");
  CHECK(find_command(all_commands(), "") == nullptr);
  CHECK(find_command(all_commands(), "list") == nullptr);
  CHECK(find_command(all_commands(), "client|list") == nullptr);
  CHECK(Client().ask("cLiEnT iD") == ":0\r\n");
}

TEST_CASE("every command is found by its hash in any case, and no other name is", "[commands]") {
  const CommandIndex index({all_commands()});
  const auto found = [&](std::string_view name) {
    const Command* command = index.find(name);
    return command == nullptr ? std::string_view() : command->name;
  };
  const auto expected = [](std::string_view name) {
    const Command* command = find_command(all_commands(), name);
    return command == nullptr ? std::string_view() : command->name;
  };
  for (const Command& command : all_commands()) {
    CHECK(found(command.name) == command.name);
    CHECK(found(to_upper(command.name)) == command.name);
    const std::string longer = std::string(command.name) + "x";
    CHECK(found(longer) == expected(longer));
    const std::string_view shorter = command.name.substr(1);  // "get" of "mget"
    CHECK(found(shorter) == expected(shorter));
  }
  CHECK(found("").empty());
  CHECK(found(std::string_view("\0", 1)).empty());
  CHECK(found("g\xC5t").empty());
  CHECK(found("client|list").empty());
}

TEST_CASE("a table of names finds all also where their places collide", "[commands]") {
  static constexpr std::array kColliding = {Command{.name = "ab"}, Command{.name = "acb"},
                                            Command{.name = "adb"}, Command{.name = "ba"}};
  const CommandIndex names(std::initializer_list<CommandTable>{kColliding});
  CHECK(names.find("AB")->name == "ab");
  for (const Command& command : kColliding) CHECK(names.find(command.name)->name == command.name);
  CHECK(names.find("abb") == nullptr);
}

TEST_CASE("keys are found where the table says", "[commands]") {
  const auto keys = [](std::string_view line) {
    const Words words = split(line);
    std::vector<std::string_view> found;
    for_each_key(*find_command(all_commands(), words[0]), words,
                 [&](std::string_view key) { found.push_back(key); });
    return found;
  };
  CHECK(keys("get a") == Words{"a"});
  CHECK(keys("set a b") == Words{"a"});
  CHECK(keys("del a b c") == Words{"a", "b", "c"});
  CHECK(keys("ping a").empty());
  Command pairs;
  pairs.keys = {1, -1, 2, "OW"};
  Words visited;
  const Words words = {"pairs", "a", "1", "b", "2"};
  for_each_key(pairs, words, [&](std::string_view key) { visited.push_back(key); });
  CHECK(visited == Words{"a", "b"});
  const std::vector<std::string_view> args(5);
  CHECK((is_key_argument(pairs, 1, args) && !is_key_argument(pairs, 2, args) &&
         is_key_argument(pairs, 3, args)));
  CHECK_FALSE((is_key_argument(pairs, 0, args) || is_key_argument(pairs, 5, args)));
}

// ---- Errors before anything runs ----------------------------------------------------------------

TEST_CASE("unknown commands get Redis' words", "[commands]") {
  Client client;
  CHECK(client.ask("NOSUCH") == "-ERR unknown command 'NOSUCH', with args beginning with: \r\n");
  CHECK(client.ask("NOSUCH a bc") ==
        "-ERR unknown command 'NOSUCH', with args beginning with: 'a' 'bc' \r\n");
  CHECK(client.ask("CLIENT NOSUCH") == "-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP.\r\n");
}

TEST_CASE("the error about an unknown command is short and can't forge a reply", "[commands]") {
  const std::string long_name(9000, 'y');
  const std::string text = Client().ask({"X\r\n+OK", long_name, "z"});
  CHECK(text == "-ERR unknown command 'X  +OK', with args beginning with: '" +
                    std::string(128, 'y') + "' \r\n");
  CHECK(Client().ask(Words{std::string_view(long_name)}).size() < 300);
}

TEST_CASE("wrong arity gets Redis' words", "[commands]") {
  Client client;
  for (const char* line : {"get", "get a b", "set a", "del", "exists", "echo", "ping a b", "client",
                           "config", "cluster", "readonly x", "multi x"}) {
    const std::string name = std::string(split(line)[0]);
    CHECK(client.ask(line) == "-ERR wrong number of arguments for '" + name + "' command\r\n");
  }
  for (const auto& [line, name] :
       {std::pair("CLIENT ID x", "client|id"), std::pair("CLUSTER KEYSLOT", "cluster|keyslot"),
        std::pair("CONFIG GET", "config|get"), std::pair("COMMAND GETKEYS", "command|getkeys")}) {
    CHECK(client.ask(line) ==
          "-ERR wrong number of arguments for '" + std::string(name) + "' command\r\n");
  }
}

TEST_CASE("a key of 256 bytes and a value of 65,536 pass, one byte more is too large",
          "[commands]") {
  const std::string key_too_large =
      "-ERR key too large: limits.max_key_size_bytes is 256; node.profile = \"applications\" "
      "raises it to 8192\r\n";
  const std::string value_too_large =
      "-ERR value too large: limits.max_value_size_bytes is 65536; node.profile = \"applications\" "
      "raises it to 16777216\r\n";
  Client client;
  const std::string key(256, 'k');
  const std::string value(65'536, 'v');
  CHECK(client.ask({"set", key, value}) == "(set)");
  CHECK(client.ask({"get", key + "k"}) == key_too_large);
  CHECK(client.ask({"del", "a", key + "k"}) == key_too_large);
  CHECK(client.ask({"del", key + "k", "a"}) == key_too_large);
  CHECK(client.ask({"set", key + "k", value + "v"}) == key_too_large);
  CHECK(client.ask({"set", key, value + "v"}) == value_too_large);
  CHECK(client.ask({"echo", value + "v"}).size() > value.size());
  client.limits.max_value_size_bytes = 16 << 20;  // as the profile has it
  CHECK(client.ask({"set", key, std::string((16 << 20) + 1, 'v')}) ==
        "-ERR value too large: limits.max_value_size_bytes is 16777216\r\n");
}

TEST_CASE("a million keys are checked in one pass", "[commands]") {
  std::vector<std::string_view> words(1'048'576, "k");
  words[0] = "del";
  CHECK(Client().ask(words) == "(del)");
  words[0] = "set";
  CHECK(Client().ask(words) == "(set)");
}

// ---- MULTI --------------------------------------------------------------------------------------

TEST_CASE("DISCARD and RESET end a transaction", "[commands]") {
  for (const auto& [line, reply] :
       {std::pair("DISCARD", "+OK\r\n"), std::pair("RESET", "+RESET\r\n")}) {
    Client client;
    CHECK(client.ask("MULTI") == "+OK\r\n");
    CHECK(client.session.transaction.is_in_multi());
    CHECK(client.ask("MULTI") == "-ERR MULTI calls can not be nested\r\n");
    CHECK(client.ask(line) == reply);
    CHECK_FALSE(client.session.transaction.is_in_multi());
  }
}

TEST_CASE("EXEC and DISCARD without MULTI get Redis' words", "[commands]") {
  CHECK(Client().ask("EXEC") == "-ERR EXEC without MULTI\r\n");
  CHECK(Client().ask("DISCARD") == "-ERR DISCARD without MULTI\r\n");
}

// ---- The connection -----------------------------------------------------------------------------

TEST_CASE("PING, ECHO, SELECT and QUIT answer as Redis", "[commands]") {
  Client client;
  CHECK(client.ask("PING") == "+PONG\r\n");
  CHECK(client.ask("PING a") == "$1\r\na\r\n");
  CHECK(client.ask("ECHO a") == "$1\r\na\r\n");
  CHECK(client.ask("SELECT 0") == "+OK\r\n");
  CHECK(client.ask("SELECT 15") == "+OK\r\n");
  CHECK(client.session.database == 15);
  CHECK(client.ask("SELECT 16") == "-ERR DB index is out of range\r\n");
  CHECK(client.ask("SELECT -1") == "-ERR DB index is out of range\r\n");
  client.session.database_count = 2;
  CHECK(client.ask("SELECT 2") == "-ERR DB index is out of range\r\n");
  CHECK(client.session.database == 15);
  CHECK(client.ask("RESET") == "+RESET\r\n");
  CHECK(client.session.database == 0);
  CHECK(client.ask("SELECT x") == "-ERR value is not an integer or out of range\r\n");
  CHECK(client.ask("SELECT 99999999999") ==
        "-ERR value is out of range, value must between -2147483648 and 2147483647\r\n");
  CHECK_FALSE(client.session.close_after_reply);
  CHECK(client.ask("QUIT x") == "+OK\r\n");
  CHECK(client.session.close_after_reply);
}

TEST_CASE("HELLO greets with the bytes of Redis, in the protocol it chooses", "[commands]") {
  Client client;
  client.session.id = 14;
  const std::string rest = bulk("server") + bulk("redis") + bulk("version") + bulk("7.4.7") +
                           bulk("proto") + ":3\r\n" + bulk("id") + ":14\r\n" + bulk("mode") +
                           bulk("cluster") + bulk("role") + bulk("replica") + bulk("modules") +
                           "*0\r\n";
  CHECK(client.ask("HELLO 3") == "%7\r\n" + rest);
  CHECK(client.ask("HELLO") == "%7\r\n" + rest);
  CHECK_THAT(client.ask("HELLO 2"), StartsWith("*14\r\n" + bulk("server")));
  CHECK(client.session.protocol == resp::Protocol::kResp2);
  client.server.shown.shards[0].leader = NodeId{1};
  CHECK_THAT(client.ask("HELLO"), ContainsSubstring(bulk("role") + bulk("master")));
}

TEST_CASE("HELLO refuses with Redis' words, and then changes nothing", "[commands]") {
  Client client;
  CHECK(client.ask("HELLO 4") == "-NOPROTO unsupported protocol version\r\n");
  CHECK(client.ask("HELLO x") == "-ERR Protocol version is not an integer or out of range\r\n");
  CHECK(client.ask("HELLO 3 SETNAME") == "-ERR Syntax error in HELLO option 'SETNAME'\r\n");
  CHECK(client.ask("HELLO 3 SETNAME n AUTH bob x") ==
        "-WRONGPASS invalid username-password pair or user is disabled.\r\n");
  CHECK(client.session.protocol == resp::Protocol::kResp2);
  CHECK(client.session.name.empty());
  CHECK_THAT(client.ask("HELLO 3 AUTH default any SETNAME n"), StartsWith("%7\r\n"));
  CHECK(client.session.name == "n");
}

TEST_CASE("CLIENT SETNAME and SETINFO keep a name, CLIENT GETNAME and LIST show it", "[commands]") {
  Client client;
  CHECK(client.ask("CLIENT GETNAME") == "$-1\r\n");
  CHECK(client.ask("CLIENT SETNAME me") == "+OK\r\n");
  CHECK(client.ask("CLIENT GETNAME") == "$2\r\nme\r\n");
  CHECK(client.ask("CLIENT SETINFO LIB-NAME redis-py") == "+OK\r\n");
  CHECK(client.ask("CLIENT SETINFO lib-ver 8") == "+OK\r\n");
  client.session.id = 5;
  client.session.connected_at_ms = 90'000;
  client.session.last_active_at_ms = 98'000;
  client.server.sessions = {&client.session};
  for (const char* line : {"CLIENT LIST", "CLIENT INFO"}) {
    CHECK_THAT(client.ask(line), ContainsSubstring(" name=me age=10 idle=2 flags=N db=0 "));
    CHECK_THAT(client.ask(line), ContainsSubstring(" lib-name=redis-py lib-ver=8\n"));
  }
  CHECK(client.ask("CLIENT LIST x") == "-ERR syntax error\r\n");
}

TEST_CASE("a client's name can neither break CLIENT LIST nor grow memory", "[commands]") {
  Client client;
  CHECK(client.ask({"CLIENT", "SETNAME", "a b"}) ==
        "-ERR Client names cannot contain spaces, newlines or special characters.\r\n");
  CHECK(client.ask({"HELLO", "2", "SETNAME", "a\nb"}) ==
        "-ERR Client names cannot contain spaces, newlines or special characters.\r\n");
  const std::string longest(1024, 'n');
  CHECK(client.ask({"CLIENT", "SETNAME", longest}) == "+OK\r\n");
  CHECK_THAT(client.ask({"CLIENT", "SETNAME", longest + "n"}), StartsWith("-ERR Client names"));
  CHECK_THAT(client.ask({"CLIENT", "SETINFO", "lib-ver", longest + "n"}), StartsWith("-ERR lib-v"));
  CHECK(client.ask({"CLIENT", "SETINFO", "nosuch", "1"}) ==
        "-ERR Unrecognized option 'nosuch'\r\n");
}

TEST_CASE("RESET makes the connection as new", "[commands]") {
  Client client;
  client.ask("HELLO 3 SETNAME me");
  client.ask("READONLY");
  client.ask("MULTI");
  CHECK(client.ask("RESET") == "+RESET\r\n");
  CHECK(client.session.protocol == resp::Protocol::kResp2);
  CHECK(client.session.name.empty());
  CHECK_FALSE((client.session.read_only || client.session.transaction.is_in_multi()));
}

// ---- COMMAND ------------------------------------------------------------------------------------

TEST_CASE("COMMAND INFO get has the bytes of Redis 7.0.15, in both protocols", "[commands]") {
  Client client;
  CHECK(client.ask("COMMAND INFO get nosuch") ==
        "*2\r\n*10\r\n$3\r\nget\r\n:2\r\n*2\r\n+readonly\r\n+fast\r\n:1\r\n:1\r\n:1\r\n*3\r\n"
        "+@read\r\n+@string\r\n+@fast\r\n*0\r\n*1\r\n*6\r\n$5\r\nflags\r\n*2\r\n+RO\r\n+access\r\n"
        "$12\r\nbegin_search\r\n*4\r\n$4\r\ntype\r\n$5\r\nindex\r\n$4\r\nspec\r\n*2\r\n$5\r\nindex"
        "\r\n:1\r\n$9\r\nfind_keys\r\n*4\r\n$4\r\ntype\r\n$5\r\nrange\r\n$4\r\nspec\r\n*6\r\n$7\r\n"
        "lastkey\r\n:0\r\n$7\r\nkeystep\r\n:1\r\n$5\r\nlimit\r\n:0\r\n*0\r\n$-1\r\n");
  CHECK(client.resp3().ask("COMMAND INFO get nosuch") ==
        "*2\r\n*10\r\n$3\r\nget\r\n:2\r\n~2\r\n+readonly\r\n+fast\r\n:1\r\n:1\r\n:1\r\n~3\r\n"
        "+@read\r\n+@string\r\n+@fast\r\n~0\r\n~1\r\n%3\r\n$5\r\nflags\r\n~2\r\n+RO\r\n+access\r\n"
        "$12\r\nbegin_search\r\n%2\r\n$4\r\ntype\r\n$5\r\nindex\r\n$4\r\nspec\r\n%1\r\n$5\r\nindex"
        "\r\n:1\r\n$9\r\nfind_keys\r\n%2\r\n$4\r\ntype\r\n$5\r\nrange\r\n$4\r\nspec\r\n%3\r\n$7\r\n"
        "lastkey\r\n:0\r\n$7\r\nkeystep\r\n:1\r\n$5\r\nlimit\r\n:0\r\n~0\r\n_\r\n");
}

TEST_CASE("COMMAND INFO of a subcommand names its container", "[commands]") {
  CHECK(
      Client().ask("COMMAND INFO client|id") ==
      "*1\r\n*10\r\n$9\r\nclient|id\r\n:2\r\n*3\r\n+noscript\r\n+loading\r\n+stale\r\n:0\r\n:0\r\n"
      ":0\r\n*2\r\n+@slow\r\n+@connection\r\n*0\r\n*0\r\n*0\r\n");
}

TEST_CASE("flags and categories are those of Redis 7.0.15", "[commands]") {
  const auto words = [](std::string_view name) {
    const Command* command = find_command_by_full_name(all_commands(), name);
    std::string text;
    for (const auto flag : command_info::detail::flag_names(*command))
      text += std::string(flag) + " ";
    for (const auto category : acl_categories_of(*command)) {
      text += std::string(category) + " ";
    }
    return text;
  };
  CHECK(words("asking") == "fast @fast @connection ");
  CHECK(words("client") == "@slow ");
  CHECK(words("client|list") ==
        "admin noscript loading stale @admin @slow @dangerous @connection ");
  CHECK(words("cluster|slots") == "stale @slow ");
  CHECK(words("command|docs") == "loading stale @slow @connection ");
  CHECK(words("config|get") == "admin noscript loading stale @admin @slow @dangerous ");
  CHECK(words("del") == "write @keyspace @write @slow ");
  CHECK(words("discard") == "noscript loading stale fast allow_busy @fast @transaction ");
  CHECK(words("exec") == "noscript loading stale skip_slowlog @slow @transaction ");
  CHECK(words("exists") == "readonly fast @keyspace @read @fast ");
  CHECK(words("hello") == "noscript loading stale fast no_auth allow_busy @fast @connection ");
  CHECK(words("info") == "loading stale @slow @dangerous ");
  CHECK(words("readonly") == "loading stale fast @fast @connection ");
  CHECK(words("role") == "noscript loading stale fast @admin @fast @dangerous ");
  CHECK(words("flushall") == "write @keyspace @write @slow @dangerous ");
  CHECK(words("seshat.leave") == "admin noscript loading stale @admin @slow @dangerous ");
  CHECK(words("set") == "write denyoom @write @string @slow ");
}

TEST_CASE("categories that do not follow from groups and flags are those of Redis 7.0.15",
          "[commands]") {
  using Names = std::vector<std::string_view>;
  const auto of = [](std::string_view name) {
    return acl_categories_of(*find_command_by_full_name(all_commands(), name));
  };
  CHECK(of("eval") == Names{"@slow", "@scripting"});
  CHECK(of("fcall") == Names{"@slow", "@scripting"});
  CHECK(of("script|load") == Names{"@slow", "@scripting"});
  CHECK(of("function|load") == Names{"@write", "@slow", "@scripting"});
  CHECK(of("function|list") == Names{"@slow", "@scripting"});
  CHECK(of("sort") == Names{"@write", "@set", "@sortedset", "@list", "@slow", "@dangerous"});
  CHECK(of("watch") == Names{"@fast", "@transaction"});
  CHECK(of("cluster|getkeysinslot") == Names{"@slow"});
  CHECK(of("xgroup") == Names{"@slow"});
}

TEST_CASE("COMMAND DOCS get differs from Redis in the summary alone", "[commands]") {
  Client client;
  const std::string rest = bulk("get") + "%5\r\n" + bulk("summary") +
                           bulk("Gets the value of a key") + bulk("since") + bulk("1.0.0") +
                           bulk("group") + bulk("string") + bulk("complexity") + bulk("O(1)") +
                           bulk("arguments") + "*1\r\n%3\r\n" + bulk("name") + bulk("key") +
                           bulk("type") + bulk("key") + bulk("key_spec_index") + ":0\r\n";
  CHECK(client.resp3().ask("COMMAND DOCS get") == "%1\r\n" + rest);
  CHECK(client.ask("COMMAND DOCS nosuch") == "%0\r\n");
}

TEST_CASE("COMMAND and COMMAND DOCS tell of every command, in replies that parse", "[commands]") {
  for (const bool resp3 : {false, true}) {
    Client client;
    if (resp3) client.resp3();
    const resp::Value all = client.reply("COMMAND");
    CHECK(all.elements.size() == all_commands().size());
    for (const resp::Value& entry : all.elements) CHECK(entry.elements.size() == 10);
    const resp::Value docs = client.reply("COMMAND DOCS");
    CHECK(docs.elements.size() == 2 * all_commands().size());
    CHECK(at(at(at(docs, "client"), "subcommands"), "client|list").elements.size() >= 8);
    CHECK(client.reply("COMMAND COUNT").integer == static_cast<int>(all_commands().size()));
    CHECK(client.reply("COMMAND LIST").elements.size() == all_commands().size());
  }
}

TEST_CASE("HELP of every container lists its subcommands, as Redis", "[commands]") {
  Client client;
  for (const Command& command : all_commands()) {
    if (command.subcommands.empty()) continue;
    const resp::Value value = client.reply(std::string(command.name) + " help");
    CHECK(value.elements.size() == 3 + 2 * command.subcommands.size());
    CHECK(value.elements[0].text == to_upper(command.name) +
                                        " <subcommand> [<arg> [value] [opt] ...]. "
                                        "Subcommands are:");
  }
}

TEST_CASE("COMMAND GETKEYS finds keys or says why not, in Redis' words", "[commands]") {
  Client client;
  CHECK(client.ask("COMMAND GETKEYS del a b") == "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
  CHECK(client.ask("COMMAND GETKEYS ping x") == "-ERR The command has no key arguments\r\n");
  CHECK(client.ask("COMMAND GETKEYS nosuch x") == "-ERR Invalid command specified\r\n");
  CHECK(client.ask("COMMAND GETKEYS get a b") ==
        "-ERR Invalid number of arguments specified for command\r\n");
  CHECK(client.ask("COMMAND LIST FILTERBY") == "-ERR syntax error\r\n");
}

// ---- INFO, CONFIG, CLUSTER ----------------------------------------------------------------------

TEST_CASE("INFO shows all sections, or those asked for, as Redis lays them out", "[commands]") {
  Client client;
  CHECK(client.ask("INFO nosuch") == "$0\r\n\r\n");
  CHECK(client.ask("INFO cluster") == bulk("# Cluster\r\ncluster_enabled:1\r\n"));
  CHECK(client.ask("INFO RAFT cluster") ==
        bulk("# Raft\r\nabout:raft\r\n\r\n# Cluster\r\ncluster_enabled:1\r\n"));
  for (const char* line : {"INFO", "INFO everything", "INFO ALL", "INFO default"}) {
    const std::string text = client.reply(line).text;
    CHECK_THAT(text, StartsWith("# Server\r\nredis_version:7.4.7\r\n"));
    CHECK_THAT(text, ContainsSubstring("redis_mode:cluster\r\n") &&
                         ContainsSubstring("about:server\r\n") &&
                         ContainsSubstring("\r\n\r\n# Clients\r\nabout:clients\r\n"));
    CHECK_THAT(text, EndsWith("# Keyspace\r\nabout:keyspace\r\n"));
  }
  CHECK(client.resp3().ask("INFO nosuch") == "=4\r\ntxt:\r\n");
}

TEST_CASE("CONFIG GET answers patterns in any case, each setting once", "[commands]") {
  Client client;
  CHECK(client.ask("CONFIG GET save") == "*2\r\n$4\r\nsave\r\n$0\r\n\r\n");
  CHECK(client.ask("CONFIG GET nosuch") == "*0\r\n");
  CHECK(client.reply("CONFIG GET MAX* m* maxclients").elements.size() == 2);
  CHECK(client.resp3().ask("CONFIG GET save") == "%1\r\n$4\r\nsave\r\n$0\r\n\r\n");
  CHECK(client.ask("CONFIG GET nosuch") == "%0\r\n");
}

TEST_CASE("CLUSTER KEYSLOT, MYID and INFO answer as Redis", "[commands]") {
  Client client;
  CHECK(client.ask("CLUSTER KEYSLOT foo") == ":12182\r\n");
  CHECK(client.ask("CLUSTER MYID") == bulk(kNode1));
  CHECK(client.ask("CLUSTER INFO") ==
        bulk("cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:16384\r\n"
             "cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:3\r\n"
             "cluster_size:1\r\ncluster_current_epoch:7\r\ncluster_my_epoch:7\r\n"
             "cluster_stats_messages_ping_sent:0\r\ncluster_stats_messages_pong_sent:0\r\n"
             "cluster_stats_messages_sent:0\r\ncluster_stats_messages_ping_received:0\r\n"
             "cluster_stats_messages_pong_received:0\r\ncluster_stats_messages_received:0\r\n"
             "total_cluster_links_buffer_limit_exceeded:0\r\n"));
  client.server.shown.has_any_leader = false;
  CHECK_THAT(client.ask("CLUSTER INFO"), ContainsSubstring("cluster_state:fail\r\n"));
}

TEST_CASE("CLUSTER NODES: one master with all slots, the others its replicas", "[commands]") {
  const std::string id2(kNode2);
  CHECK(Client().reply("CLUSTER NODES").text ==
        std::string(kNode1) + " 10.0.0.1:6379@7379 myself,slave " + id2 + " 0 0 7 connected\n" +
            id2 + " 10.0.0.2:6380@7380 master - 0 0 7 connected 0-16383\n" +
            "7365736861742d6e6f64652d0000000000000003 10.0.0.3:6381@7381 slave,fail? " + id2 +
            " 0 0 7 disconnected\n");
}

TEST_CASE("CLUSTER SLOTS names the leader first, and no node that is down", "[commands]") {
  Client client;
  const std::string nodes = "*4\r\n$8\r\n10.0.0.2\r\n:6380\r\n" + bulk(kNode2) + "*0\r\n" +
                            "*4\r\n$8\r\n10.0.0.1\r\n:6379\r\n" + bulk(kNode1) + "*0\r\n";
  CHECK(client.ask("CLUSTER SLOTS") == "*1\r\n*4\r\n:0\r\n:16383\r\n" + nodes);
  CHECK_THAT(client.resp3().ask("CLUSTER SLOTS"), EndsWith(bulk(kNode1) + "%0\r\n"));
}

TEST_CASE("without a leader that can be named, CLUSTER SLOTS guesses none", "[commands]") {
  Client client;
  client.server.shown.nodes[1].host.clear();
  CHECK(client.ask("CLUSTER SLOTS") == "*0\r\n");
  client.server.shown.shards[0].leader = {};
  CHECK(client.ask("CLUSTER SLOTS") == "*0\r\n");
  const resp::Value shards = client.reply("CLUSTER SHARDS");
  CHECK(at(shards.elements[0], "slots").elements.size() == 2);
  CHECK_THAT(client.reply("CLUSTER NODES").text, !ContainsSubstring("master"));
}

TEST_CASE("with many shards, another master stands in for an unknown leader", "[commands]") {
  Client client;
  auto& shards = client.server.shown.shards;
  shards[0].slots = {{0, 99}};
  shards.push_back({{{100, 16383}}, {}, false, {NodeId{2}}});
  shards[0].is_partially_replicated = shards[1].is_partially_replicated = true;
  const resp::Value range = client.reply("CLUSTER SLOTS").elements.at(1);
  CHECK(range.elements.at(2).elements.at(2).text == redis_cluster_node_name(shards[0].leader));
  CHECK(range.elements.size() == 4);
  REQUIRE(client.ask("CLIENT SETINFO LIB-NAME node-redis") == "+OK\r\n");
  CHECK(client.reply("CLUSTER SLOTS").elements.at(1).elements.size() == 3);
  CHECK_THAT(client.reply("CLUSTER NODES").text, ContainsSubstring(" 0-99 100-16383\n"));
  CHECK_THAT(client.ask("CLUSTER INFO"), ContainsSubstring("cluster_slots_ok:100\r\n") &&
                                             ContainsSubstring("cluster_slots_fail:16284\r\n"));
}

TEST_CASE("a lost leader stays listed, but calls itself a replica", "[commands]") {
  Client client;
  client.server.shown.shards[0].leader = NodeId{1};
  client.server.shown.shards[0].has_leader = false;
  CHECK_THAT(client.ask("CLUSTER SLOTS"), StartsWith("*1\r\n*4\r\n:0\r\n:16383\r\n"));
  CHECK_THAT(client.ask("HELLO"), ContainsSubstring(bulk("role") + bulk("replica")));
}

TEST_CASE("CLUSTER SHARDS has the shape of Redis, in both protocols", "[commands]") {
  for (const bool resp3 : {false, true}) {
    Client client;
    if (resp3) client.resp3();
    const resp::Value shards = client.reply("CLUSTER SHARDS");
    REQUIRE(shards.elements.size() == 1);
    CHECK(shards.elements[0].kind == (resp3 ? resp::Kind::kMap : resp::Kind::kArray));
    const resp::Value& nodes = at(shards.elements[0], "nodes");
    REQUIRE(nodes.elements.size() == 3);
    CHECK(nodes.elements[0].elements.size() == 14);
    CHECK(at(nodes.elements[0], "role").text == "master");
    CHECK(at(nodes.elements[0], "endpoint").text == "10.0.0.2");
    CHECK(at(nodes.elements[1], "role").text == "replica");
    CHECK(at(nodes.elements[1], "health").text == "online");
    CHECK(at(nodes.elements[2], "health").text == "fail");
  }
}

// ---- ROLE, SENTINEL -----------------------------------------------------------------------------

TEST_CASE("ROLE of a follower names its leader, ROLE of the leader its followers", "[commands]") {
  Client client;
  CHECK(client.ask("ROLE") ==
        "*5\r\n" + bulk("slave") + bulk("10.0.0.2") + ":6380\r\n" + bulk("connected") + ":0\r\n");
  GroupStatus group;
  group.group = kFirstDataGroup;
  for (const std::uint64_t id : {1, 2}) {
    group.applied_index = Index{40 + id};
    MemberStatus member;
    member.info.id = NodeId{id};
    member.status = NodeStatus{};
    member.status->groups = {group};
    client.server.status.members.push_back(member);
  }
  client.server.shown.shards[0].leader = NodeId{1};
  CHECK(client.ask("ROLE") == "*3\r\n" + bulk("master") + ":41\r\n*1\r\n*3\r\n" + bulk("10.0.0.2") +
                                  bulk("6380") + bulk("42"));
  client.server.shown.shards[0].has_leader = false;
  CHECK(client.ask("ROLE") ==
        "*5\r\n" + bulk("slave") + bulk("") + ":0\r\n" + bulk("connect") + ":-1\r\n");
}

TEST_CASE("SENTINEL gives the leader's address for any name, and null without one", "[commands]") {
  Client client;
  const std::string ask = "SENTINEL get-master-addr-by-name ";
  CHECK(client.ask(ask + "mymaster") == "*2\r\n" + bulk("10.0.0.2") + bulk("6380"));
  CHECK(client.ask(ask + "another") == client.ask(ask + "mymaster"));
  client.server.shown.nodes[1].tls_port = 7000;
  client.session.port.uses_tls = true;
  CHECK(client.ask(ask + "mymaster") == "*2\r\n" + bulk("10.0.0.2") + bulk("7000"));
  client.server.shown.shards[0].has_leader = false;
  CHECK(client.ask(ask + "mymaster") == "*-1\r\n");
}

// redis-py looks for its master among these, and reads the flags and num-other-sentinels.
TEST_CASE("SENTINEL MASTERS has an entry for each name of client.master_names", "[commands]") {
  for (const bool resp3 : {false, true}) {
    Client client;
    if (resp3) client.resp3();
    client.server.sentinel_master_names = "mymaster, cache";
    const resp::Value masters = client.reply("SENTINEL MASTERS");
    REQUIRE(masters.elements.size() == 2);
    CHECK(masters.elements[0].kind == (resp3 ? resp::Kind::kMap : resp::Kind::kArray));
    CHECK(at(masters.elements[0], "name").text == "mymaster");
    CHECK(at(masters.elements[1], "name").text == "cache");
    for (const resp::Value& master : masters.elements) {
      CHECK(at(master, "ip").text == "10.0.0.2");
      CHECK(at(master, "port").text == "6380");
      CHECK(at(master, "flags").text == "master");
      CHECK(at(master, "num-slaves").text == "2");
      CHECK(at(master, "num-other-sentinels").text == "2");
      CHECK(at(master, "quorum").text == "2");
    }
    CHECK(at(client.reply("SENTINEL MASTER any"), "name").text == "any");
    client.server.shown.shards[0].has_leader = false;
    CHECK(at(client.reply("SENTINEL MASTER any"), "flags").text ==
          "s_down,o_down,master,disconnected");
    client.server.shown.shards[0].leader = {};
    CHECK(at(client.reply("SENTINEL MASTER any"), "port").text == "0");
  }
}

TEST_CASE("SENTINEL lists followers and the other nodes, and marks those that are down",
          "[commands]") {
  Client client;
  const resp::Value replicas = client.reply("SENTINEL REPLICAS any");
  REQUIRE(replicas.elements.size() == 2);
  CHECK(at(replicas.elements[0], "name").text == "10.0.0.1:6379");
  CHECK(at(replicas.elements[0], "flags").text == "slave");
  CHECK(at(replicas.elements[0], "master-host").text == "10.0.0.2");
  CHECK(at(replicas.elements[1], "flags").text == "s_down,slave,disconnected");
  CHECK(client.ask("SENTINEL SLAVES any") == client.ask("SENTINEL REPLICAS any"));
  const resp::Value sentinels = client.reply("SENTINEL SENTINELS any");
  REQUIRE(sentinels.elements.size() == 2);
  CHECK(at(sentinels.elements[0], "runid").text == kNode2);
  CHECK(at(sentinels.elements[0], "port").text == "6380");
  CHECK(at(sentinels.elements[0], "flags").text == "sentinel");
  CHECK(at(sentinels.elements[1], "flags").text == "s_down,sentinel,disconnected");
  CHECK(client.ask("SENTINEL MYID") == bulk(kNode1));
}

TEST_CASE("SENTINEL CKQUORUM counts the nodes that this one reaches", "[commands]") {
  Client client;
  CHECK(client.ask("SENTINEL CKQUORUM any") ==
        "+OK 2 usable Sentinels. Quorum and failover authorization can be reached\r\n");
  client.server.shown.nodes[1].connected = false;
  CHECK_THAT(client.ask("SENTINEL CKQUORUM any"), StartsWith("-NOQUORUM 1 usable Sentinels. "));
}

// SESHAT_WRITE_DOCS=1 writes it anew.
TEST_CASE("docs/commands.md matches the tables", "[commands]") {
  const std::string page = tests::commands_page();
  if (std::getenv("SESHAT_WRITE_DOCS") != nullptr) std::ofstream("docs/commands.md") << page;
  std::ifstream file("docs/commands.md");
  const std::string written((std::istreambuf_iterator<char>(file)), {});
  CHECK(written == page);
}

TEST_CASE("scripts describe their commands as the server does", "[commands]") {
  const auto described = [](Command command) {
    command.subcommands = {};  // scripts know fewer
    command.kind = CommandKind::kLocal;
    std::string out;
    resp::Writer reply(out, resp::Protocol::kResp3);
    command_info::write_command_info(command, reply);
    return out;
  };
  permissions_detail::for_each_command(script_commands::kKeylessCommands, [&](const Command& own) {
    const Command* const of_server = find_command_by_full_name(all_commands(), own.name);
    REQUIRE(of_server != nullptr);
    CHECK(described(own) == described(*of_server));
  });
}

}  // namespace seshat::commands_test
