// Clients that subscribe and publish over connections in memory. Replies are those of Redis 7.0.15.
#include "seshat/server/commands/pubsub.hpp"

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/server/connection.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/memory_store.hpp"

namespace seshat::pubsub_commands_test {
namespace {

using seshat::tests::FixedServer;
using seshat::tests::MemoryStore;

class Node;

// A client and its end of the wire.
class Client {
 public:
  Client(Node& node, std::uint64_t id);
  // Returns what the client receives for it.
  std::string send(std::string_view lines) {
    input_ += lines;
    return receive();
  }
  std::string receive();
  [[nodiscard]] Connection& connection() { return connection_; }

 private:
  std::string input_;
  Connection connection_;
};

class Node final : public ConnectionHost {
 public:
  Node() {
    server.on_publish = [this](const PublishedMessage& message) { return deliver(message); };
  }
  [[nodiscard]] Client& client(std::uint64_t id) {
    std::unique_ptr<Client>& client = clients_[id];
    if (!client) client = std::make_unique<Client>(*this, id);
    return *client;
  }
  // As server/clients.hpp does it.
  std::size_t deliver(const PublishedMessage& message) {
    std::size_t receivers = 0;
    Subscriptions::MatchCursor cursor;
    (void)server.subscriptions.visit_receivers(
        message, cursor, GlobMatcher::kUnlimited, [&](const auto* pattern, const auto& ids) {
          for (const std::uint64_t id : ids) {
            Connection& connection = client(id).connection();
            connection.send_push_message(std::make_shared<const std::string>(
                encode_pubsub_message(message, pattern, connection.session().protocol)));
            ++receivers;
          }
        });
    return receivers;
  }

  [[nodiscard]] ReplicatedStore& store() override { return db; }
  [[nodiscard]] ServerControl& control() override { return server; }
  [[nodiscard]] const kv::Limits& limits() const override { return limits_; }
  void schedule_connection(std::uint64_t /*connection_id*/) override {}

  MemoryStore db;
  FixedServer server;

 private:
  kv::Limits limits_;
  std::map<std::uint64_t, std::unique_ptr<Client>> clients_;
};

Session session_of(std::uint64_t id) {
  Session session;
  session.id = id;
  return session;
}

Client::Client(Node& node, std::uint64_t id) : connection_(node, resp::Limits{}, session_of(id)) {}

std::string Client::receive() {
  std::size_t used = 0;
  do {
    used = connection_.process_input(input_);
    input_.erase(0, used);
  } while (used > 0 && !input_.empty());
  std::string received;
  for (std::string block; !connection_.peek_output().empty(); received += block) {
    connection_.take_output(block);
  }
  return received;
}

}  // namespace

TEST_CASE("SUBSCRIBE confirms each name, and counts channels and patterns together", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  CHECK(client.send("SUBSCRIBE a b a\r\n") ==
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n"
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:2\r\n");
  CHECK(client.send("PSUBSCRIBE p*\r\n") == "*3\r\n$10\r\npsubscribe\r\n$2\r\np*\r\n:3\r\n");
  CHECK(client.send("SSUBSCRIBE a\r\n") == "*3\r\n$10\r\nssubscribe\r\n$1\r\na\r\n:1\r\n");
  CHECK(
      client.send("UNSUBSCRIBE x a\r\n") ==
      "*3\r\n$11\r\nunsubscribe\r\n$1\r\nx\r\n:3\r\n*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:2\r\n");
  CHECK(client.send("UNSUBSCRIBE\r\n") == "*3\r\n$11\r\nunsubscribe\r\n$1\r\nb\r\n:1\r\n");
  CHECK(client.send("UNSUBSCRIBE\r\n") == "*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:1\r\n");
  CHECK(client.send("SUNSUBSCRIBE\r\n") == "*3\r\n$12\r\nsunsubscribe\r\n$1\r\na\r\n:0\r\n");
  CHECK(client.send("PUNSUBSCRIBE\r\n") == "*3\r\n$12\r\npunsubscribe\r\n$2\r\np*\r\n:0\r\n");
  CHECK(client.send("GET k\r\n") == "$-1\r\n");  // it may send all commands again
}

TEST_CASE("with RESP3, confirmations and messages are pushes", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  (void)client.send("HELLO 3\r\n");
  CHECK(client.send("SUBSCRIBE a\r\n") == ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
  CHECK(client.send("UNSUBSCRIBE a\r\nUNSUBSCRIBE\r\n") ==
        ">3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n>3\r\n$11\r\nunsubscribe\r\n_\r\n:0\r\n");
}

TEST_CASE("PUBLISH reaches subscribers, and returns how many this node has", "[pubsub]") {
  Node node;
  (void)node.client(1).send("SUBSCRIBE news\r\n");
  (void)node.client(2).send("PSUBSCRIBE n*\r\n");
  (void)node.client(3).send("SSUBSCRIBE news\r\n");
  CHECK(node.client(9).send("PUBLISH news hi\r\n") == ":2\r\n");
  CHECK(node.client(1).receive() == "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$2\r\nhi\r\n");
  CHECK(node.client(2).receive() ==
        "*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n$4\r\nnews\r\n$2\r\nhi\r\n");
  CHECK(node.client(3).receive().empty());
  CHECK(node.client(9).send("SPUBLISH news hi\r\n") == ":1\r\n");
  CHECK(node.client(3).receive() == "*3\r\n$8\r\nsmessage\r\n$4\r\nnews\r\n$2\r\nhi\r\n");
  CHECK(node.server.published == std::vector<std::string>{"news: hi", "shard news: hi"});
}

TEST_CASE("in RESP2, a subscriber may send only a few commands", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  (void)client.send("SUBSCRIBE a\r\n");
  CHECK(client.send("GET k\r\n") ==
        "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET "
        "are allowed in this context\r\n");
  CHECK_THAT(client.send("CLIENT ID\r\n"), StartsWith("-ERR Can't execute 'client|id':"));
  CHECK(client.send("PING\r\n") == "*2\r\n$4\r\npong\r\n$0\r\n\r\n");
  CHECK(client.send("PING hi\r\n") == "*2\r\n$4\r\npong\r\n$2\r\nhi\r\n");
  CHECK(client.send("RESET\r\n") == "+RESET\r\n");
  CHECK(client.send("PING\r\n") == "+PONG\r\n");
  CHECK(node.server.subscriptions.empty());
  (void)node.client(2).send("HELLO 3\r\nSUBSCRIBE a\r\n");
  CHECK(node.client(2).send("GET k\r\nPING\r\n") == "_\r\n+PONG\r\n");
}

TEST_CASE("a client that publishes to itself gets the reply first", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  (void)client.send("HELLO 3\r\nSUBSCRIBE a\r\n");
  const std::string message = ">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n";
  CHECK(client.send("PUBLISH a hi\r\n") == ":1\r\n" + message);
  CHECK(client.send("SET k v\r\nPUBLISH a hi\r\n").empty());
  node.db.apply_next();
  CHECK(client.receive() == "+OK\r\n:1\r\n" + message);
}

TEST_CASE("no message comes before the confirmation or after the end of a subscription",
          "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  CHECK(client.send("SET k v\r\nSUBSCRIBE a\r\n").empty());
  (void)node.client(2).send("PUBLISH a hi\r\n");
  CHECK(client.receive().empty());
  node.db.apply_next();
  CHECK(client.receive() ==
        "+OK\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
  (void)client.send("UNSUBSCRIBE\r\n");
  CHECK(node.client(2).send("PUBLISH a hi\r\n") == ":0\r\n");
  CHECK(client.receive().empty());
}

TEST_CASE("CLIENT REPLY OFF does not suppress messages and confirmations", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  (void)client.send("HELLO 3\r\n");
  CHECK(client.send("CLIENT REPLY OFF\r\nSUBSCRIBE a\r\nPING\r\n") ==
        ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
  CHECK(client.send("PUBLISH a hi\r\n") == ">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
}

TEST_CASE("a subscription waits until other nodes send their messages", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  node.server.hears_others = false;
  CHECK(client.send("SUBSCRIBE a\r\n").empty());
  CHECK(client.connection().is_paused());
  CHECK(node.server.subscriptions.empty());
  node.server.hears_others = true;
  client.connection().resume_paused_requests();
  CHECK_THAT(client.receive(), StartsWith("*3\r\n$9\r\nsubscribe\r\n"));
}

// ---- Transactions -------------------------------------------------------------------------------

TEST_CASE("a message of a transaction is sent once, after the transaction was applied",
          "[pubsub]") {
  Node node;
  (void)node.client(1).send("SUBSCRIBE a\r\n");
  Client& client = node.client(2);
  (void)client.send("MULTI\r\nSET k v\r\nPUBLISH a hi\r\nEXEC\r\n");
  CHECK(node.server.published.empty());
  node.db.apply_next({Outcome::Kind::kReply, 0, "+OK\r\n"});
  CHECK(client.receive() == "*2\r\n+OK\r\n:1\r\n");
  CHECK(node.server.published.size() == 1);
  CHECK_THAT(node.client(1).receive(), EndsWith("$2\r\nhi\r\n"));
}

TEST_CASE("a transaction that was not executed sends no message", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  for (const Outcome::Kind kind : {Outcome::Kind::kAborted, Outcome::Kind::kLimitExceeded}) {
    (void)client.send("MULTI\r\nSET k v\r\nPUBLISH a hi\r\nEXEC\r\n");
    node.db.apply_next({kind});
  }
  (void)client.send("MULTI\r\nSET k v\r\nPUBLISH a hi\r\nEXEC\r\n");
  node.db.fail_next(Refusal::kOutcomeUnknown);
  (void)client.send("MULTI\r\nPUBLISH a hi\r\nDISCARD\r\n");
  CHECK(node.server.published.empty());
}

TEST_CASE("a message is sent although the client of its transaction has gone", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  (void)client.send("MULTI\r\nSET k v\r\nPUBLISH a hi\r\nEXEC\r\n");
  client.connection().on_disconnected();
  node.db.apply_next({Outcome::Kind::kReply, 0, ""});
  CHECK(node.server.published == std::vector<std::string>{"a: hi"});
}

TEST_CASE("a transaction subscribes after its entry, and before later requests and messages",
          "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  (void)client.send("MULTI\r\nSET k v\r\nSUBSCRIBE a\r\nPUBLISH a hi\r\n");
  CHECK(client.send("EXEC\r\nPING\r\n").empty());
  CHECK(node.client(2).send("PUBLISH a early\r\n") == ":0\r\n");
  node.db.apply_next({Outcome::Kind::kReply, 0, "+OK\r\n"});
  CHECK(client.receive() ==
        "*3\r\n+OK\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n:1\r\n"
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n*2\r\n$4\r\npong\r\n$0\r\n\r\n");
}

TEST_CASE("a transaction that subscribes waits until the other nodes send their messages",
          "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  CHECK(client.send("MULTI\r\nSUBSCRIBE a\r\n") == "+OK\r\n+QUEUED\r\n");
  node.server.hears_others = false;
  CHECK(client.send("EXEC\r\n").empty());
  node.server.hears_others = true;
  client.connection().resume_paused_requests();
  CHECK(client.receive().starts_with("*1\r\n"));
}

// ---- What others see ----------------------------------------------------------------------------

TEST_CASE("PUBSUB lists what the clients of this node have subscribed to", "[pubsub]") {
  Node node;
  (void)node.client(1).send("SUBSCRIBE a b\r\nPSUBSCRIBE p*\r\n");
  (void)node.client(2).send("SUBSCRIBE a\r\nPSUBSCRIBE p*\r\nSSUBSCRIBE s\r\n");
  Client& client = node.client(9);
  CHECK(client.send("PUBSUB CHANNELS\r\n") == "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
  CHECK(client.send("PUBSUB CHANNELS [b-z]\r\n") == "*1\r\n$1\r\nb\r\n");
  CHECK(client.send("PUBSUB NUMSUB a x\r\n") == "*4\r\n$1\r\na\r\n:2\r\n$1\r\nx\r\n:0\r\n");
  CHECK(client.send("PUBSUB NUMSUB\r\n") == "*0\r\n");
  CHECK(client.send("PUBSUB NUMPAT\r\n") == ":1\r\n");
  CHECK(client.send("PUBSUB SHARDCHANNELS\r\n") == "*1\r\n$1\r\ns\r\n");
  CHECK(client.send("PUBSUB SHARDNUMSUB s a\r\n") == "*4\r\n$1\r\ns\r\n:1\r\n$1\r\na\r\n:0\r\n");
}

TEST_CASE("for clients that can't be redirected, PUBSUB counts the subscribers of all nodes",
          "[pubsub]") {
  Node node;
  Node other;
  node.server.answer = [&](const std::string& question) {
    return pubsub_commands::handle_subscriber_count_rpc(other.server.subscriptions, question);
  };
  (void)node.client(1).send("SUBSCRIBE a b\r\nPSUBSCRIBE p*\r\n");
  (void)other.client(1).send("SUBSCRIBE a c\r\nPSUBSCRIBE p* q*\r\nSSUBSCRIBE s\r\n");
  Client& client = node.client(9);
  (void)client.send("SESHAT.FORWARD\r\n");
  CHECK(client.send("PUBSUB NUMSUB a x c a\r\n") ==
        "*8\r\n$1\r\na\r\n:2\r\n$1\r\nx\r\n:0\r\n$1\r\nc\r\n:1\r\n$1\r\na\r\n:2\r\n");
  CHECK(client.send("PUBSUB CHANNELS\r\n") == "*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n");
  CHECK(client.send("PUBSUB CHANNELS [b-z]\r\n") == "*2\r\n$1\r\nb\r\n$1\r\nc\r\n");
  CHECK(client.send("PUBSUB NUMPAT\r\n") == ":2\r\n");
  CHECK(client.send("PUBSUB SHARDNUMSUB s\r\n") == "*2\r\n$1\r\ns\r\n:1\r\n");
  CHECK(client.send("CLUSTER MYID\r\nPUBSUB NUMSUB a\r\n").ends_with("*2\r\n$1\r\na\r\n:2\r\n"));
  (void)client.send("RESET\r\n");  // a cluster client adds up the counts itself
  CHECK(client.send("PUBSUB NUMSUB a\r\n") == "*2\r\n$1\r\na\r\n:1\r\n");
  CHECK(node.server.questions.size() == 6);
}

TEST_CASE("an answer that is damaged or of another version changes no counts", "[pubsub]") {
  Node node;
  const std::string text = GENERATE("", "x", "*2\r\n$1\r\na\r\n", "*1\r\n$1\r\na\r\n",
                                    "*2\r\n$1\r\na\r\n:-5\r\n", ":3\r\n");
  node.server.answer = [&](const std::string&) { return text; };
  (void)node.client(1).send("SUBSCRIBE a\r\n");
  (void)node.client(9).send("SESHAT.FORWARD\r\n");
  CHECK(node.client(9).send("PUBSUB NUMSUB a\r\n") == "*2\r\n$1\r\na\r\n:1\r\n");
}

TEST_CASE("CLIENT LIST shows subscriptions, and finds subscribers by type", "[pubsub]") {
  Node node;
  Client& client = node.client(1);
  (void)client.send("HELLO 3\r\nSUBSCRIBE a b\r\nPSUBSCRIBE p*\r\nSSUBSCRIBE s\r\n");
  CHECK_THAT(client.send("CLIENT INFO\r\n"),
             ContainsSubstring(" flags=P db=0 sub=2 psub=1 ssub=1 multi=-1 "));
  node.server.sessions = {&client.connection().session(), &node.client(2).connection().session()};
  CHECK_THAT(node.client(2).send("CLIENT LIST TYPE pubsub\r\n"),
             ContainsSubstring("id=1 ") && !ContainsSubstring("id=2 "));
  CHECK_THAT(node.client(2).send("CLIENT LIST TYPE normal\r\n"),
             ContainsSubstring("id=2 ") && !ContainsSubstring("id=1 "));
}

TEST_CASE("QUIT and a closed connection end all subscriptions", "[pubsub]") {
  Node node;
  (void)node.client(1).send("SUBSCRIBE a\r\n");
  (void)node.client(2).send("PSUBSCRIBE a\r\n");
  CHECK(node.client(1).send("QUIT\r\n") == "+OK\r\n");
  node.client(2).connection().on_disconnected();
  CHECK(node.server.subscriptions.empty());
}

TEST_CASE("the names of one SSUBSCRIBE have the same slot", "[pubsub]") {
  Node node;
  CHECK_THAT(node.client(1).send("SSUBSCRIBE a b\r\n"), StartsWith("-CROSSSLOT"));
  CHECK_THAT(node.client(1).send("SSUBSCRIBE {a}1 {a}2\r\n"), StartsWith("*3\r\n"));
}

TEST_CASE("channels and patterns have limits", "[pubsub]") {
  Node node;
  const auto ask = [&](std::uint64_t client, const std::vector<std::string_view>& args) {
    std::string request;
    resp::append_command(request, args);
    return node.client(client).send(request).substr(0, 21);
  };
  const std::string longest(kMaxChannelNameBytes, 'a');
  const std::string slow = "*[" + std::string(60'000, 'b') + "]";
  CHECK(ask(1, {"SUBSCRIBE", "a", longest + "a"}) == "-ERR channel too larg");
  CHECK(ask(1, {"PUBLISH", longest + "a", "hi"}) == "-ERR channel too larg");
  CHECK(ask(1, {"PSUBSCRIBE", "*" + std::string(257, 'a')}) == "-ERR pattern too slow");
  CHECK(node.server.subscriptions.empty());
  CHECK(ask(2, {"SUBSCRIBE", longest}).starts_with("*3"));
  CHECK(ask(2, {"PSUBSCRIBE", std::string(1000, 'a') + "*"}).starts_with("*3"));
  CHECK(ask(1, {"PUBLISH", longest, "hi"}) == ":2\r\n");
  CHECK(ask(1, {"PUBSUB", "CHANNELS", slow}) == "-ERR pattern too slow");
  CHECK(ask(1, {"COMMAND", "LIST", "FILTERBY", "PATTERN", slow}) == "-ERR pattern too slow");
}

}  // namespace seshat::pubsub_commands_test
