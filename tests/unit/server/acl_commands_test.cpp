// ACL, and what its users may do, through connections over a real state machine. Replies and errors were
// taken from Redis 7.0.15.
#include "seshat/server/commands/acl.hpp"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/resp.hpp"
#include "seshat/server/commands.hpp"
#include "seshat/server/connection.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/machine_store.hpp"

namespace seshat::acl_commands_test {
namespace {

struct Client;

// One node. Log entries are committed when a client waits for them.
class Node final : public ConnectionHost {
 public:
  [[nodiscard]] ReplicatedStore& store() override { return db; }
  [[nodiscard]] ServerControl& control() override { return server; }
  [[nodiscard]] const kv::Limits& limits() const override { return kv_limits; }
  void schedule_connection(std::uint64_t) override {}
  void on_acl_users_changed() override;

  tests::MachineStore db;
  tests::FixedServer server;
  kv::Limits kv_limits;
  std::vector<Client*> clients;
};

Session session_of(Node& node) {
  Session session;
  session.id = node.clients.size() + 1;
  session.address = "10.0.0.9:" + std::to_string(50'000 + session.id);
  connection_commands::reset_to_default_user(session, node.server.access);
  return session;
}

// It must live as long as its node is used.
struct Client {
  explicit Client(Node& its_node)
      : node(its_node), connection(node, resp::Limits{}, session_of(node)) {
    node.clients.push_back(this);
    node.server.sessions.push_back(&connection.session());
  }
  // Sends lines and returns all replies.
  std::string ask(std::string_view lines) {
    input += lines;
    input += "\r\n";
    std::string replies;
    do {
      input.erase(0, connection.process_input(input));
      for (std::string block; !connection.peek_output().empty(); replies += block) {
        connection.take_output(block);
      }
    } while (node.db.commit() != 0 || (!input.empty() && connection.can_process_input()));
    return replies;
  }

  Node& node;
  Connection connection;
  std::string input;
};

void Node::on_acl_users_changed() {
  ChangedUsers changed = db.take_changed_users();
  if (changed.empty()) return;
  server.access.users.apply_cluster_user_changes(std::move(changed), all_commands());
  for (Client* client : clients) client->connection.refresh_permissions();
}

std::string bulk(std::string_view text) {
  return "$" + std::to_string(text.size()) + "\r\n" + std::string(text) + "\r\n";
}

const std::string kNoKey = "-NOPERM No permissions to access a key\r\n";
const std::string kNoChannel = "-NOPERM No permissions to access a channel\r\n";
const std::string kNoDatabase = "-NOPERM No permissions to access database\r\n";
std::string no_command(const std::string& name, const std::string& user = "alice") {
  return "-NOPERM User " + user + " has no permissions to run the '" + name + "' command\r\n";
}

}  // namespace

TEST_CASE("a user can log in as soon as it was made, and has its permissions", "[acl]") {
  Node node;
  Client client(node);
  CHECK(client.ask("ACL SETUSER alice on >pw ~a* +@read +acl|whoami\r\nAUTH alice pw\r\nGET a\r\n"
                   "GET b\r\nSET a 1\r\nACL WHOAMI\r\nACL LIST") ==
        "+OK\r\n+OK\r\n$-1\r\n" + kNoKey + no_command("set") + bulk("alice") +
            no_command("acl|list"));
  CHECK(client.ask("AUTH alice wrong") ==
        "-WRONGPASS invalid username-password pair or user is disabled.\r\n");
  CHECK(client.ask("RESET\r\nACL WHOAMI\r\nSET a 1") == "+RESET\r\n" + bulk("default") + "+OK\r\n");
}

TEST_CASE("permissions change for clients that are connected", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER bob on nopass allkeys +get");
  CHECK(client.ask("AUTH bob x\r\nGET a\r\nSET a 1") ==
        "+OK\r\n$-1\r\n" + no_command("set", "bob"));
  admin.ask("ACL SETUSER bob +set -get");
  CHECK(client.ask("SET a 1\r\nGET a") == "+OK\r\n" + no_command("get", "bob"));
  admin.ask("ACL SETUSER bob allchannels +@all");
  CHECK(client.ask("GET a") == bulk("1"));
  CHECK(client.connection.session().permissions == nullptr);  // so that checks cost nothing
}

TEST_CASE("the connections of a deleted user are closed", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER bob on nopass +@all");
  client.ask("AUTH bob x");
  CHECK(admin.ask("ACL DELUSER bob nobody") == ":1\r\n");
  CHECK(client.connection.is_closing());
  CHECK_FALSE(admin.connection.is_closing());
  CHECK(admin.ask("ACL DELUSER alice default") == "-ERR The 'default' user cannot be removed\r\n");
}

TEST_CASE("a user that was deleted and created again is another one", "[acl]") {
  UserChangeQueue changes;
  Users users;
  const auto id_after = [&](std::vector<std::optional<acl::User>> states) {
    for (auto& state : states) changes.record_change("bob", std::move(state));
    changes.publish();
    users.apply_cluster_user_changes(changes.take_changes(), all_commands());
    return users.find("bob")->id;
  };
  const std::uint64_t id = id_after({acl::User{}});
  CHECK(id_after({acl::User{}, acl::User{}}) == id);
  CHECK(id_after({std::nullopt, acl::User{}}) != id);
}

TEST_CASE("a client does not become another user with the same name", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  const auto own = parse_acl_file("user alice on >own +get ~*", all_commands());
  REQUIRE(own);
  admin.ask("ACL SETUSER alice on >pw +@all ~*");
  node.server.access.users.set_acl_file_users(*own, all_commands());
  CHECK(client.ask("AUTH alice own") == "+OK\r\n");
  client.connection.refresh_permissions();
  CHECK_FALSE(client.connection.is_closing());
  node.server.access.users.set_acl_file_users({}, all_commands());
  client.connection.refresh_permissions();
  CHECK(client.connection.is_closing());
}

TEST_CASE("a password of the default user is needed by new clients", "[acl]") {
  Node node;
  Client admin(node);
  CHECK(admin.ask("ACL SETUSER default >pw") == "+OK\r\n");
  CHECK(admin.ask("PING") == "+PONG\r\n");
  Client client(node);
  CHECK(client.ask("PING\r\nAUTH x\r\nAUTH pw\r\nPING") ==
        "-NOAUTH Authentication required.\r\n"
        "-WRONGPASS invalid username-password pair or user is disabled.\r\n+OK\r\n+PONG\r\n");
  node.server.access.default_user_password = "of this node";
  Client other(node);
  CHECK(other.ask("AUTH pw\r\nAUTH 'of this node'") == "+OK\r\n+OK\r\n");
  CHECK(admin.ask("ACL SETUSER default off") == "+OK\r\n");
  CHECK(client.ask("AUTH pw\r\nPING") ==
        "-WRONGPASS invalid username-password pair or user is disabled.\r\n+PONG\r\n");
}

TEST_CASE("wrong changes get the errors of Redis, and nothing is proposed", "[acl]") {
  Node node;
  Client client(node);
  CHECK(client.ask("ACL SETUSER v +foo") ==
        "-ERR Error in ACL SETUSER modifier '+foo': Unknown command or category name in ACL\r\n");
  CHECK(client.ask("ACL SETUSER v on (+get ~a") ==
        "-ERR Unmatched parenthesis in acl selector starting at '(+get'.\r\n");
  CHECK(client.ask("ACL SETUSER \"a b\"") ==
        "-ERR Usernames can't contain spaces or null characters\r\n");
  CHECK(client.ask("ACL FOO") == "-ERR unknown subcommand 'FOO'. Try ACL HELP.\r\n");
  CHECK(node.db.machine.user_change_queue().take_changes().empty());
}

TEST_CASE("the log contains no password", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER alice >s3cret");
  client.ask("ACL SETUSER alice >other <s3cret");
  for (const auto& [key, value] : node.db.map.bytes) CHECK(value.find("s3cret") == value.npos);
  std::vector<std::string> arguments;
  const std::vector<std::string_view> args = {"acl", "setuser", "alice", ">s3cret", "<other"};
  REQUIRE(
      acl_commands::build_user_change_args(args, node.server.access.users, {}, arguments).empty());
  for (const std::string& argument : arguments) {
    CHECK((argument.find("s3cret") == argument.npos && argument.find("other") == argument.npos));
  }
}

TEST_CASE("ACL GETUSER, LIST and USERS show users as Redis does", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on >pw +@read -get ~a* %R~b* &c* (+set ~z*)");
  const std::string hash = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";
  CHECK(client.ask("ACL LIST") ==
        "*2\r\n" + bulk("user default on nopass sanitize-payload ~* &* +@all") +
            bulk("user u on sanitize-payload #" + hash +
                 " ~a* %R~b* resetchannels &c* -@all +@read -get (~z* resetchannels -@all +set)"));
  CHECK(client.ask("ACL USERS") == "*2\r\n" + bulk("default") + bulk("u"));
  CHECK(client.ask("ACL GETUSER u") ==
        "*12\r\n" + bulk("flags") + "*2\r\n" + bulk("on") + bulk("sanitize-payload") +
            bulk("passwords") + "*1\r\n" + bulk(hash) + bulk("commands") +
            bulk("-@all +@read -get") + bulk("keys") + bulk("~a* %R~b*") + bulk("channels") +
            bulk("&c*") + bulk("selectors") + "*1\r\n*6\r\n" + bulk("commands") +
            bulk("-@all +set") + bulk("keys") + bulk("~z*") + bulk("channels") + bulk(""));
  CHECK(client.ask("ACL GETUSER nobody") == "$-1\r\n");
}

TEST_CASE("ACL DRYRUN, CAT and GENPASS answer as Redis", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u +@read -get ~a* (+set ~z*)");
  CHECK(client.ask("ACL DRYRUN u set z1 1") == "+OK\r\n");
  CHECK(client.ask("ACL DRYRUN u get a") ==
        bulk("User u has no permissions to run the 'get' command"));
  CHECK(client.ask("ACL DRYRUN u strlen x") ==
        bulk("User u has no permissions to access the 'x' key"));
  CHECK(client.ask("ACL DRYRUN u get") == "-ERR wrong number of arguments for 'get' command\r\n");
  CHECK(client.ask("ACL DRYRUN u foo x") == "-ERR Command 'foo' not found\r\n");
  CHECK(client.ask("ACL DRYRUN nobody get x") == "-ERR User 'nobody' not found\r\n");
  CHECK_THAT(client.ask("ACL CAT"), StartsWith("*21\r\n$8\r\nkeyspace\r\n$4\r\nread\r\n"));
  CHECK_THAT(client.ask("ACL CAT Dangerous"), ContainsSubstring("$8\r\nflushall\r\n") &&
                                                  ContainsSubstring("$11\r\nacl|setuser\r\n"));
  CHECK(client.ask("ACL CAT foo") == "-ERR Unknown category 'foo'\r\n");
  CHECK(client.ask("ACL GENPASS").size() == bulk(std::string(64, 'a')).size());
  CHECK(client.ask("ACL GENPASS 5").size() == bulk("aa").size());
  CHECK_THAT(client.ask("ACL GENPASS 0"), StartsWith("-ERR ACL GENPASS argument must be"));
}

TEST_CASE("a user with any restriction can't run the batches of an import", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass ~app:* &* +@all\r\nAUTH u x");
  CHECK_THAT(client.ask("SESHAT.IMPORT APPLY 0 a b 0 3 COPY secret app:x"), StartsWith("-NOPERM"));
}

TEST_CASE("ACL LOG counts what was refused", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass +get ~a");
  client.ask(
      "AUTH u x\r\nGET b\r\nGET b\r\nDEL a\r\nMULTI\r\nDEL a\r\nDISCARD\r\nAUTH u2 x\r\nRESET");
  const AclLog& log = node.server.access.acl_log;
  const auto entry = [&](std::size_t number) {
    const AclLog::Entry& one = log.entries().at(number);
    return std::string(one.reason) + " " + std::string(one.context) + " " + one.denied_object +
           " " + one.user + " " + std::to_string(one.count);
  };
  REQUIRE(log.entries().size() == 5);
  CHECK(entry(0) == "auth toplevel AUTH u2 1");
  CHECK(entry(1) == "command toplevel discard u 1");
  CHECK(entry(2) == "command toplevel del u 2");
  CHECK(entry(3) == "command toplevel multi u 1");
  CHECK(entry(4) == "key toplevel b u 2");
  CHECK_THAT(client.ask("ACL LOG 1"),
             StartsWith("*1\r\n*20\r\n$5\r\ncount\r\n:1\r\n$6\r\nreason\r\n$4\r\nauth\r\n") &&
                 ContainsSubstring(" user=u "));
  CHECK(client.ask("ACL LOG RESET\r\nACL LOG") == "+OK\r\n*0\r\n");
}

TEST_CASE("INFO counts what was refused", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass +get +publish ~a");
  client.ask("AUTH u x\r\nGET b\r\nGET b\r\nDEL a\r\nPUBLISH c d\r\nAUTH u2 x");
  AclLog& log = node.server.access.acl_log;
  log.clear();
  CHECK(log.denial_count("key") == 2);
  CHECK((log.denial_count("command") == 1 && log.denial_count("channel") == 1 &&
         log.denial_count("auth") == 1));
  node.server.reset_statistics();
  CHECK(log.denial_count("key") == 0);
}

TEST_CASE("ACL LOG keeps only the beginning of what a client has sent", "[acl]") {
  AclLog log;
  const std::string sent(1'000'000, 'a');
  log.add({"auth", "toplevel", sent, sent, "", 1});
  const AclLog::Entry& entry = log.entries().front();
  CHECK(entry.denied_object.capacity() < 10'000);
  CHECK(entry.user.capacity() < 10'000);
}

// Until a new node has the data of its cluster (see Users::restrict_until_cluster_users_loaded()).
TEST_CASE("a new node tells newcomers about itself, and nothing else", "[acl]") {
  Node node;
  AccessControl& access = node.server.access;
  access.users.restrict_until_cluster_users_loaded(all_commands());
  Client client(node);
  CHECK(client.ask("PING") == "+PONG\r\n");
  for (const char* request : {"GET a", "SET a 1", "MULTI", "MONITOR", "SUBSCRIBE a", "CONFIG GET *",
                              "ACL LIST", "KEYS *", "CLIENT LIST", "SESHAT.LEAVE 1",
                              "CLUSTER GETKEYSINSLOT 1 1", "AUTH u x", "HELLO 3 AUTH u x"}) {
    INFO(request);
    CHECK_THAT(client.ask(request), StartsWith("-LOADING ") || StartsWith("-CLUSTERDOWN "));
  }
  CHECK(access.acl_log.entries().empty());
}

TEST_CASE("requests of newcomers wait if the node will know its users soon", "[acl]") {
  Node node;
  AccessControl& access = node.server.access;
  access.users.restrict_until_cluster_users_loaded(all_commands());
  access.should_wait_for_acl_users = true;
  Client client(node);
  CHECK(client.ask("PING\r\nGET a") == "+PONG\r\n");
  CHECK(client.connection.is_paused());
  access.should_wait_for_acl_users = false;
  access.users.mark_cluster_users_loaded();
  client.connection.recheck_login_after_acl_load();
  client.connection.resume_paused_requests();
  CHECK(client.ask("PING") == "$-1\r\n+PONG\r\n");
}

TEST_CASE("a newcomer stays only if the default user needs no password", "[acl]") {
  const auto come_in = [](std::string_view password, std::string_view rule) {
    Node node;
    AccessControl& access = node.server.access;
    access.default_user_password = password;
    access.users.restrict_until_cluster_users_loaded(all_commands());
    Client client(node);
    client.ask("AUTH default s3cret");
    acl::User user = acl::default_user();
    const std::vector<std::string_view> rules = {rule};
    CHECK_FALSE(acl::apply_user_rules(user, rules));
    ChangedUsers changed;
    changed.users.emplace("default", user);
    access.users.apply_cluster_user_changes(changed, all_commands());
    access.users.mark_cluster_users_loaded();
    client.connection.recheck_login_after_acl_load();
    return client.ask("DBSIZE");
  };
  CHECK(come_in("", "on") == ":0\r\n");
  CHECK(come_in("", ">pw") == "-NOAUTH Authentication required.\r\n");
  CHECK(come_in("s3cret", "on") == ":0\r\n");
  CHECK(come_in("other", "on") == "-NOAUTH Authentication required.\r\n");
  CHECK(come_in("s3cret", "off") == "-NOAUTH Authentication required.\r\n");
  CHECK(come_in("s3cret", "-dbsize") ==
        "-NOPERM User default has no permissions to run the 'dbsize' command\r\n");
}

TEST_CASE("a node that has missed changes of users still hides its state from strangers", "[acl]") {
  Node node;
  acl::User user = acl::default_user();
  const std::vector<std::string_view> rules = {GENERATE("off", ">pw")};
  CHECK_FALSE(acl::apply_user_rules(user, rules));
  ChangedUsers changed;
  changed.users.emplace("default", user);
  node.server.access.users.apply_cluster_user_changes(changed, all_commands());
  node.server.access.users.restrict_until_cluster_users_loaded(all_commands());
  Client client(node);
  CHECK_THAT(client.ask("AUTH default pw"), StartsWith("-LOADING "));
  CHECK_THAT(client.ask("INFO"), StartsWith("-NOAUTH "));
}

TEST_CASE("the commands of a transaction are checked, and again by EXEC", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER u on nopass ~a* +@transaction +@string");
  CHECK(client.ask("AUTH u x\r\nMULTI\r\nSET a 1\r\nSET b 1\r\nEXEC") ==
        "+OK\r\n+OK\r\n+QUEUED\r\n" + kNoKey +
            "-EXECABORT Transaction discarded because of previous errors.\r\n");
  CHECK(client.ask("MULTI\r\nSET a 1") == "+OK\r\n+QUEUED\r\n");
  admin.ask("ACL SETUSER u -set");
  CHECK(client.ask("EXEC") ==
        "-EXECABORT Transaction discarded because of: NOPERM User u has no "
        "permissions to run the 'set' command\r\n");
  CHECK(admin.ask("EXISTS a") == ":0\r\n");
}

#ifdef SESHAT_WITH_LUA
TEST_CASE("a script may do only what its user may do", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass ~a* +eval +set +get\r\nSET b 1\r\nAUTH u x");
  const auto run = [&](const std::string& call) {
    return client.ask("EVAL \"return redis.pcall(" + call + ")\" 0");
  };
  CHECK(run("'set', 'a', '1'") == "+OK\r\n");
  const std::string no_key = "-ERR ACL failure in script: No permissions to access a key\r\n";
  const std::string no_call =
      "-ERR ACL failure in script: User has no permissions to run this command\r\n";
  CHECK(run("'set', 'b', '2'") == no_key);
  CHECK(run("'get', 'b'") == no_key);
  CHECK(run("'get', 'b'") == no_key);  // now without a log entry
  CHECK(run("'del', 'a'") == no_call);
  CHECK(run("'select', '1'") == no_call);
  CHECK(run("'publish', 'a', 'message'") == no_call);
  const AclLog::Entry& logged = node.server.access.acl_log.entries().front();
  CHECK((logged.context == "lua" && logged.reason == "command" && logged.denied_object == "eval"));
  CHECK(client.ask("RESET\r\nGET b") == "+RESET\r\n" + bulk("1"));
  CHECK(run("'get', 'b'") == bulk("1"));
}
#endif

TEST_CASE("a subscriber is disconnected when it loses one of its channels", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER u on nopass +@all &news:* &other");
  CHECK_THAT(client.ask("AUTH u x\r\nSUBSCRIBE news:a"), EndsWith("$6\r\nnews:a\r\n:1\r\n"));
  CHECK(client.ask("SUBSCRIBE sport\r\nPSUBSCRIBE news:a*") == kNoChannel + kNoChannel);
  admin.ask("ACL SETUSER u resetchannels &news:*");
  CHECK_FALSE(client.connection.is_closing());
  admin.ask("ACL SETUSER u resetchannels &other");
  CHECK(client.connection.is_closing());
}

TEST_CASE("a client is disconnected when it loses a command whose effect lasts", "[acl]") {
  using Case = std::pair<std::string, std::string>;
  const auto [request, rule] =
      GENERATE(Case{"MONITOR", "-monitor"}, Case{"MONITOR", "-@admin"},
               Case{"SUBSCRIBE a", "-subscribe"}, Case{"PSUBSCRIBE a*", "-@pubsub"},
               Case{"SSUBSCRIBE a", "-ssubscribe"}, Case{"CLIENT TRACKING ON", "-client|tracking"});
  INFO(request);
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER u on nopass +@all &* ~*");
  client.ask("AUTH u x\r\n" + request);
  admin.ask("ACL SETUSER u -get");
  CHECK_FALSE(client.connection.is_closing());
  admin.ask("ACL SETUSER u " + rule);
  CHECK(client.connection.is_closing());
}

TEST_CASE("CLIENT LIST and KILL know the users of connections", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER u on nopass +@all");
  client.ask("AUTH u x");
  CHECK_THAT(admin.ask("CLIENT LIST"),
             ContainsSubstring(" user=u ") && ContainsSubstring(" user=default "));
  CHECK(admin.ask("CLIENT KILL USER u") == ":1\r\n");
  CHECK(node.server.killed == std::vector<std::uint64_t>{2});
}

TEST_CASE("users of client.acl_file win over those of the cluster", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER alice on >pw +get ~*");
  const auto users = parse_acl_file(
      "# comment\n\nuser alice on >own (+set ~a) +get\r\nuser bob off\n", all_commands());
  REQUIRE(users);
  node.server.access.users.set_acl_file_users(*users, all_commands());
  CHECK_THAT(client.ask("AUTH alice pw"), StartsWith("-WRONGPASS"));
  CHECK(client.ask("ACL USERS") == "*3\r\n" + bulk("alice") + bulk("bob") + bulk("default"));
  CHECK_THAT(client.ask("ACL SETUSER alice off"),
             StartsWith("-ERR the user 'alice' is defined in"));
  CHECK_THAT(client.ask("ACL DELUSER bob"), StartsWith("-ERR the user 'bob' is defined in"));
  CHECK(client.ask("AUTH alice own") == "+OK\r\n");
}

TEST_CASE("a wrong line of client.acl_file is named", "[acl]") {
  const auto problem = [](std::string_view text) {
    const auto users = parse_acl_file(text, all_commands());
    return users ? "" : users.error().text;
  };
  CHECK(problem("user a on\nalice on") == "line 2: it must begin with the word user and a name");
  CHECK(problem("user a +foo") == "line 1: '+foo': Unknown command or category name in ACL");
  CHECK(problem("user a (+get") == "line 1: the parenthesis of '(+get' is open");
  CHECK(problem("user a\nuser a") == "line 2: this user exists already");
  CHECK_THAT(problem("user a <secret"), !ContainsSubstring("secret"));
}

TEST_CASE("a client.acl_file that can't be read is an error, and not a file without users",
          "[acl]") {
  CHECK(read_acl_file("/dev/null", all_commands()));
  const auto directory = read_acl_file("/", all_commands());
  REQUIRE_FALSE(directory);
  CHECK_THAT(directory.error().text, StartsWith("client.acl_file /: can't be read: "));
}

// ---- Databases. tests/redis/acl_databases.txt compares the replies with those of Valkey 9.1.

TEST_CASE("rules about databases are stored only for a user that has limits", "[acl]") {
  Node node;
  Client admin(node);
  const auto is_stored = [&](std::string_view text) {
    return std::ranges::any_of(node.db.map.bytes, [&](const auto& row) {
      return row.second.find(text) != row.second.npos;
    });
  };
  admin.ask("ACL SETUSER u DB=2,+1,02 (+get)");
  CHECK((is_stored("\ndb=1,2\n") && is_stored("alldbs")));
  CHECK_THAT(admin.ask("ACL SETUSER u db=3 db=4,x"), EndsWith("'db=4,x': Syntax error\r\n"));
  CHECK_THAT(admin.ask("ACL GETUSER u"), ContainsSubstring(bulk("databases") + bulk("db=1,2")));
  admin.ask("ACL SETUSER u alldbs");
  CHECK_FALSE((is_stored("db=") || is_stored("alldbs")));  // so release 1.2 can read the user
  CHECK_THAT(admin.ask("ACL GETUSER u"), !ContainsSubstring("databases"));
}

TEST_CASE("a user can't reach another database with any command", "[acl]") {
  const std::string request =
      GENERATE("GET k", "WATCH k", "FLUSHDB", "MOVE k 1", "COPY k l", "COPY k l DB 1", "SELECT 2",
               "SWAPDB 1 2", "SWAPDB 2 1", "CLUSTER GETKEYSINSLOT 0 1", "SELECT 1\r\nMOVE k 2",
               "SELECT 1\r\nCOPY k l REPLACE DB 2", "SELECT 1\r\nCOPY k l DB 1 DB 2",
               "SELECT 1\r\nFLUSHALL", "SELECT 1\r\nSYNC", "SELECT 1\r\nSESHAT.BACKUP BEGIN",
               "SELECT 1\r\nSESHAT.IMPORT MARK 0", "SELECT 1\r\nCLIENT TRACKING ON PREFIX a BCAST");
  INFO(request);
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass ~* &* +@all db=1\r\nAUTH u x");
  CHECK_THAT(client.ask(request), EndsWith(kNoDatabase));
  CHECK(node.server.access.acl_log.denial_count("database") == 1);
  CHECK(client.ask("SELECT 1\r\nSET k 1\r\nCOPY k l") == "+OK\r\n+OK\r\n:1\r\n");
}

TEST_CASE("an administrator's command about everything needs all databases", "[acl]") {
  const Command command{.name = "new", .flags = kAdmin, .access_scope = AccessScope::kEverything};
  const std::vector<std::string_view> args = {"new"};
  CHECK(database_access_of(command, args, {}).needs_all);
}

TEST_CASE("a database is checked if it is newer than the client's connection", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass ~* &* +@all db=0\r\nAUTH u x");
  CHECK(client.ask("MOVE k 20") == "-ERR DB index is out of range\r\n");
  node.kv_limits.database_count = 32;
  CHECK(client.ask("MOVE k 20") == kNoDatabase);
}

TEST_CASE("a queued command is checked in the database of the SELECT before it", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER u on nopass ~* +@all db=1 (db=2 +select)");
  CHECK(client.ask("AUTH u x\r\nMULTI\r\nSELECT 1\r\nSET k 1\r\nEXEC") ==
        "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n");
  CHECK_THAT(client.ask("MULTI\r\nSELECT 2\r\nSET k 2"), EndsWith(no_command("set", "u")));
  CHECK(client.ask("DISCARD\r\nGET k") == "+OK\r\n" + bulk("1"));
  admin.ask("ACL SETUSER u db=1,2");
  CHECK_THAT(client.ask("MULTI\r\nSELECT 2\r\nSET k 2"), EndsWith("+QUEUED\r\n+QUEUED\r\n"));
  admin.ask("ACL SETUSER u db=1");
  CHECK_THAT(client.ask("EXEC"), StartsWith("-EXECABORT "));
  CHECK(admin.ask("SELECT 2\r\nEXISTS k") == "+OK\r\n:0\r\n");
}

TEST_CASE("a client with BCAST is disconnected when its user is limited to databases", "[acl]") {
  Node node;
  Client admin(node);
  Client client(node);
  admin.ask("ACL SETUSER u on nopass ~* +@all");
  REQUIRE(client.ask("AUTH u x\r\nCLIENT TRACKING ON BCAST") == "+OK\r\n+OK\r\n");
  admin.ask("ACL SETUSER u db=0");
  CHECK(client.connection.is_closing());
}

TEST_CASE("rules about databases are refused while the cluster's version is 1.2", "[acl]") {
  Node node;
  Client admin(node);
  node.db.version = ClusterVersion::k1_2;
  for (const std::string rule : {"db=1", "ALLDBS", "resetdbs", "(+get db=1)"})
    CHECK_THAT(admin.ask("ACL SETUSER u " + rule), ContainsSubstring("cluster version 2.0"));
  CHECK(admin.ask("ACL SETUSER db=1 ~db=1 >db=1\r\nACL DELUSER u alldbs") == "+OK\r\n:0\r\n");
}

#ifdef SESHAT_WITH_LUA
TEST_CASE("a script is checked in the database that it has selected", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass ~* +@all db=0 (db=1 +select)\r\nAUTH u x");
  const std::string start = GENERATE("", "redis.call('set', 'k', 1) ");  // a read, or a log entry
  const auto run = [&](const std::string& code) {
    return client.ask("EVAL \"" + start + code + "\" 0");
  };
  const std::string denied = "-ERR ACL failure in script: No permissions to access database\r\n";
  CHECK(run("return redis.pcall('select', 2)") == denied);
  CHECK(node.server.access.acl_log.denial_count("database") == 1);
  CHECK(run("return redis.pcall('get', 'absent')") == "$-1\r\n");
  CHECK_THAT(run("redis.call('select', 1) return redis.pcall('get', 'k')"),
             StartsWith("-ERR ACL failure in script"));
  CHECK(run("return redis.acl_check_cmd('move', 'k', 1) and 1 or 0") == ":0\r\n");
  CHECK(run("return redis.acl_check_cmd('swapdb') and 1 or 0") == ":1\r\n");
}

TEST_CASE("a user with databases can't send scripts while the cluster's version is 1.2", "[acl]") {
  Node node;
  Client client(node);
  node.db.version = ClusterVersion::k1_2;
  const auto load = [&](const std::string& rule) {
    node.server.access.users.set_acl_file_users(
        *parse_acl_file("user u on nopass ~* +@all " + rule, all_commands()), all_commands());
    client.connection.refresh_permissions();
  };
  load("alldbs");
  CHECK_THAT(client.ask("AUTH u x\r\nMULTI\r\nEVAL \"return 1\" 0"), EndsWith("+QUEUED\r\n"));
  load("db=0");
  CHECK_THAT(client.ask("EXEC"), ContainsSubstring("cluster version 2.0"));
  CHECK_THAT(client.ask("EVAL \"return 1\" 0"), ContainsSubstring("cluster version 2.0"));
  CHECK(client.ask("SET k 1\r\nSELECT 1") == "+OK\r\n" + kNoDatabase);
}
#endif

TEST_CASE("MONITOR shows a user only the databases in which it may run MONITOR", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass +@all db=1 (+ping)\r\nAUTH u x\r\nMONITOR");
  const std::string own = "+1.000000 [1 lua] \"get\" \"own\"\r\n";
  const std::string dropped = "+1.000000 [0 127.0.0.1:0] \"... (7 more requests)\"\r\n";
  client.connection.send_monitor_output("+1.000000 [0 127.0.0.1:0] \"get\" \"[1 \"\r\n" + own +
                                        "+1.000000 [11 [::1]:5] \"get\" \"k\"\r\n" + dropped);
  std::string output;
  client.connection.take_output(output);
  CHECK(output == own + dropped);
}

TEST_CASE("a user gets only the keyspace notifications of its databases", "[acl]") {
  Node node;
  Client client(node);
  client.ask("ACL SETUSER u on nopass &* +@all db=1 (&news +@pubsub)\r\nAUTH u x");
  const std::string pattern = "*";
  const std::string* const matched_pattern = GENERATE(true, false) ? &pattern : nullptr;
  const auto gets = [&](std::string_view channel) {
    return client.connection.session().is_in_audience_of({channel, "text"}, matched_pattern);
  };
  CHECK((gets("__keyspace@1__:k") && gets("__keyevent@1__:set") && gets("other")));
  CHECK_FALSE(gets("__keyspace@0__:__keyspace@1__:k"));
  CHECK_FALSE(gets("__keyevent@11__:set"));
}

}  // namespace seshat::acl_commands_test
