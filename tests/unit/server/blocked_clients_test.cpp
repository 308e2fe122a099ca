// Clients that wait for elements: their connections over a real state machine. The test is the
// event loop, and decides what is committed together.
#include "seshat/server/blocked_clients.hpp"

#include <cstddef>
#include <cstdint>
#include <deque>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/server/connection.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/machine_store.hpp"

namespace seshat::blocked_clients_test {
namespace {

class Host final : public ConnectionHost {
 public:
  [[nodiscard]] ReplicatedStore& store() override { return db; }
  [[nodiscard]] ServerControl& control() override { return server; }
  [[nodiscard]] const kv::Limits& limits() const override { return kv_limits; }
  void schedule_connection(std::uint64_t) override {}
  [[nodiscard]] BlockedClients* blocked_clients() override { return &blocked; }

  tests::MachineStore db;
  tests::FixedServer server;
  kv::Limits kv_limits;
  BlockedClients blocked;
};

struct Client {
  Client(ConnectionHost& host, std::uint64_t id)
      : connection(host, resp::Limits{}, session_of(id)) {}
  static Session session_of(std::uint64_t id) {
    Session session;
    session.id = id;
    return session;
  }
  void turn() { input.erase(0, connection.process_input(input)); }

  Connection connection;
  std::string input;
};

// A node with clients. Replies are shown with spaces for line ends.
class Node {
 public:
  Node() {
    for (std::uint64_t id = 1; id <= 4; ++id) clients_.emplace_back(host, id);
  }
  void send(std::size_t client, std::string_view line) {
    clients_[client].input += std::string(line) + "\r\n";
    clients_[client].turn();
  }
  // Runs until nothing is left to do. Returns the number of entries that were committed.
  std::size_t settle() {
    std::size_t entries = 0;
    for (std::size_t committed = 1; committed != 0 || serve();) {
      committed = host.db.commit();
      entries += committed;
      for (Client& client : clients_) client.turn();
    }
    return entries;
  }
  bool serve() { return host.blocked.run_wakeups_and_timeouts(host.db, host.server.clock_ms); }
  std::string got(std::size_t client) {
    std::string bytes;
    clients_[client].connection.take_output(bytes);
    std::string text;
    for (const char c : bytes) {
      if (c != '\n') text += c == '\r' ? ' ' : c;
    }
    if (!text.empty()) text.pop_back();
    return text;
  }
  // Sends a request that is answered at once.
  std::string ask(std::size_t client, std::string_view line) {
    send(client, line);
    (void)settle();
    return got(client);
  }
  Connection& connection(std::size_t client) { return clients_[client].connection; }

  Host host;

 private:
  std::deque<Client> clients_;
};

}  // namespace

TEST_CASE("BLPOP returns an element that is there, and waits for one that is not", "[blocking]") {
  Node node;
  CHECK(node.ask(0, "RPUSH q a b") == ":2");
  CHECK(node.ask(1, "BLPOP none q 0") == "*2 $1 q $1 a");
  CHECK(node.ask(1, "BRPOP q 0") == "*2 $1 q $1 b");
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.connection(1).session().is_blocked);
  CHECK(node.ask(0, "RPUSH q c") == ":1");
  CHECK(node.got(1) == "*2 $1 q $1 c");
  CHECK(node.ask(0, "EXISTS q") == ":0");
  CHECK(node.host.blocked.blocked_request_count() == 0);
}

TEST_CASE("the client that has waited longest gets the first element", "[blocking]") {
  Node node;
  for (const std::size_t client : {2, 1, 3}) CHECK(node.ask(client, "BLPOP q 0").empty());
  CHECK(node.ask(0, "RPUSH q a b") == ":2");
  CHECK(node.got(2) == "*2 $1 q $1 a");
  CHECK(node.got(1) == "*2 $1 q $1 b");
  CHECK(node.got(3).empty());
  CHECK(node.ask(0, "RPUSH q c") == ":1");
  CHECK(node.got(3) == "*2 $1 q $1 c");
}

TEST_CASE("a client that waits costs no log entries, and is served together with the push",
          "[blocking]") {
  Node node;
  node.send(2, "BLPOP q 0");
  CHECK(node.settle() == 0);
  node.send(0, "RPUSH q a");
  CHECK(node.host.db.proposed() == 2);
  CHECK(node.settle() == 2);
  CHECK(node.got(2) == "*2 $1 q $1 a");
}

TEST_CASE("a client that waits to move an element costs no log entries either", "[blocking]") {
  Node node;
  CHECK(node.ask(0, "RPUSH q a") == ":1");
  CHECK(node.ask(1, "BLMOVE q r LEFT LEFT 0") == "$1 a");  // changes are reported from now on
  node.send(1, "BLMOVE q r LEFT LEFT 0");
  CHECK(node.settle() == 0);
  CHECK(node.ask(0, "RPUSH q b") == ":1");
  CHECK(node.got(1) == "$1 b");
}

TEST_CASE("a client keeps waiting if one of its keys becomes a string", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.ask(0, "SET q v") == "+OK");
  CHECK(node.got(1).empty());
  CHECK(node.ask(0, "DEL q") == ":1");
  CHECK(node.ask(0, "RPUSH q a") == ":1");
  CHECK(node.got(1) == "*2 $1 q $1 a");
}

TEST_CASE("a client keeps its place if another one takes the element first", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.ask(2, "BLPOP q 0").empty());
  CHECK(node.ask(0, "MULTI") == "+OK");
  node.send(0, "RPUSH q a");
  node.send(0, "LPOP q");
  (void)node.settle();
  (void)node.got(0);
  CHECK(node.ask(0, "EXEC") == "*2 :1 $1 a");
  CHECK(node.got(1).empty());
  CHECK(node.ask(0, "RPUSH q b") == ":1");
  CHECK(node.got(1) == "*2 $1 q $1 b");
  CHECK(node.got(2).empty());
}

TEST_CASE("an element is offered to the next client if the first one took another", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q p 0").empty());
  CHECK(node.ask(2, "BLPOP p 0").empty());
  CHECK(node.ask(0, "MULTI") == "+OK");
  node.send(0, "RPUSH p b");
  node.send(0, "RPUSH q a");
  (void)node.settle();
  (void)node.got(0);
  CHECK(node.ask(0, "EXEC") == "*2 :1 :1");
  CHECK(node.got(1) == "*2 $1 q $1 a");
  CHECK(node.got(2) == "*2 $1 p $1 b");
}

TEST_CASE("elements that appear by other commands are noticed, too", "[blocking]") {
  Node node;
  CHECK(node.ask(0, "RPUSH source b a") == ":2");
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.ask(0, "RENAME source q") == "+OK");
  CHECK(node.got(1) == "*2 $1 q $1 b");
  CHECK(node.ask(1, "BLPOP copy 0").empty());
  CHECK(node.ask(0, "COPY q copy") == ":1");
  CHECK(node.got(1) == "*2 $4 copy $1 a");
  CHECK(node.ask(1, "BLPOP sorted 0").empty());
  CHECK(node.ask(0, "SORT q ALPHA STORE sorted") == ":1");
  CHECK(node.got(1) == "*2 $6 sorted $1 a");
  CHECK(node.ask(2, "SELECT 3") == "+OK");
  CHECK(node.ask(2, "BLPOP q 0").empty());
  CHECK(node.ask(0, "SWAPDB 0 3") == "+OK");
  CHECK(node.got(2) == "*2 $1 q $1 a");
}

TEST_CASE("all clients that wait for a stream get the entries after the last one", "[blocking]") {
  Node node;
  CHECK(node.ask(0, "XADD s 1-0 f v") == "$3 1-0");
  CHECK(node.ask(1, "XREAD BLOCK 0 STREAMS s $").empty());
  CHECK(node.ask(2, "XREAD BLOCK 0 STREAMS none s 0 1-0").empty());
  CHECK(node.ask(0, "XTRIM s MAXLEN 0") == ":1");
  CHECK(node.got(1).empty());
  CHECK(node.ask(0, "XADD s 2-0 f v") == "$3 2-0");
  CHECK(node.got(1) == "*1 *2 $1 s *1 *2 $3 2-0 *2 $1 f $1 v");
  CHECK(node.got(2) == "*1 *2 $1 s *1 *2 $3 2-0 *2 $1 f $1 v");
}

// It would need a log entry that this node does not know.

TEST_CASE("each entry goes to one of the consumers that wait in a group", "[blocking]") {
  Node node;
  CHECK(node.ask(0, "XGROUP CREATE s g $ MKSTREAM") == "+OK");
  CHECK(node.ask(0, "XGROUP CREATE s h $") == "+OK");
  CHECK(node.ask(1, "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >").empty());
  CHECK(node.ask(2, "XREADGROUP GROUP g bob BLOCK 0 STREAMS s >").empty());
  CHECK(node.ask(3, "XREADGROUP GROUP h cid BLOCK 0 STREAMS s >").empty());
  CHECK(node.ask(0, "XADD s 1-0 f v") == "$3 1-0");
  CHECK(node.got(1) == "*1 *2 $1 s *1 *2 $3 1-0 *2 $1 f $1 v");
  CHECK(node.got(2).empty());
  CHECK(node.got(3) == "*1 *2 $1 s *1 *2 $3 1-0 *2 $1 f $1 v");
  CHECK(node.ask(0, "XADD s 2-0 f v") == "$3 2-0");
  CHECK(node.got(2) == "*1 *2 $1 s *1 *2 $3 2-0 *2 $1 f $1 v");
}

TEST_CASE("waiting consumers get an error if their group or stream is gone", "[blocking]") {
  for (const std::string_view end :
       {"XGROUP DESTROY s g", "DEL s", "RENAME s other", "SET s v", "FLUSHALL", "SWAPDB 0 1",
        "MULTI\r\nDEL s\r\nRPUSH s a\r\nDEL s\r\nEXEC"}) {
    INFO(end);
    Node node;
    CHECK(node.ask(0, "XGROUP CREATE s g $ MKSTREAM") == "+OK");
    CHECK(node.ask(1, "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >").empty());
    CHECK(node.ask(2, "XREADGROUP GROUP g bob BLOCK 0 STREAMS s >").empty());
    CHECK_FALSE(node.ask(0, end).starts_with("-"));
    const std::string error =
        end.starts_with("SET")
            ? "-WRONGTYPE Operation against a key holding the wrong kind of value"
            : "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    CHECK(node.got(1) == error);
    CHECK(node.got(2) == error);
    CHECK(node.ask(1, "XREADGROUP GROUP g ann BLOCK 0 STREAMS none >").starts_with("-NOGROUP No"));
  }
}

TEST_CASE("clients that wait for each other's element are served together with the push",
          "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BRPOPLPUSH p q 0").empty());
  CHECK(node.ask(2, "BRPOPLPUSH q p 0").empty());
  node.send(0, "RPUSH p a");
  CHECK(node.host.db.commit() == 3);
  CHECK(node.got(1) == "$1 a");
  CHECK(node.got(2) == "$1 a");
  CHECK(node.ask(3, "LRANGE p 0 -1") == "*1 $1 a");
}

TEST_CASE("clients that wait for each other's element keep waiting during an election",
          "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BRPOPLPUSH p q 0").empty());
  CHECK(node.ask(2, "BRPOPLPUSH q p 0").empty());
  node.host.db.refusal = Refusal::kNoQuorum;
  node.host.blocked.wake_for_proposed_write(0, "p");
  CHECK(node.host.blocked.blocked_request_count() == 2);
}

TEST_CASE("a waiting client gets null when its timeout has passed", "[blocking]") {
  Node node;
  node.send(1, "BLPOP q 0.5");
  node.send(2, "BLMOVE q r LEFT LEFT 0.5");
  (void)node.settle();
  CHECK(node.host.blocked.next_deadline_ms() == node.host.server.clock_ms + 500);
  node.host.server.clock_ms += 499;
  (void)node.settle();
  CHECK(node.got(1).empty());
  node.host.server.clock_ms += 1;
  (void)node.settle();
  CHECK(node.got(1) == "*-1");
  CHECK(node.got(2) == "*-1");
  CHECK_FALSE(node.host.blocked.next_deadline_ms());
}

TEST_CASE("later requests of a waiting client come after its element", "[blocking]") {
  Node node;
  node.send(1, "BLPOP q 0");
  node.send(1, "PING");
  CHECK(node.ask(1, "RPUSH q never").empty());
  CHECK(node.ask(0, "RPUSH q a") == ":1");
  CHECK(node.got(1) == "*2 $1 q $1 a +PONG :1");
}

TEST_CASE("in a transaction nothing waits", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "MULTI") == "+OK");
  CHECK(node.ask(1, "BLPOP q 0") == "+QUEUED");
  CHECK(node.ask(1, "BRPOPLPUSH q r 0") == "+QUEUED");
  CHECK(node.ask(1, "BZPOPMIN z 0") == "+QUEUED");
  CHECK(node.ask(1, "EXEC") == "*3 *-1 $-1 *-1");
}

TEST_CASE("an element stays if the client that waited for it has gone", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.ask(2, "BLPOP q 0").empty());
  node.connection(1).on_disconnected();
  CHECK(node.connection(1).are_all_requests_answered());
  node.connection(2).on_input_eof();  // it only reads on
  CHECK(node.got(2) == "*-1");
  CHECK(node.ask(0, "RPUSH q a") == ":1");
  CHECK(node.ask(0, "LLEN q") == ":1");
}

TEST_CASE("a client that waits is read from, although its reply may need all the room",
          "[blocking]") {
  Host host;
  host.kv_limits.max_value_size_bytes = 16 << 20;
  Client client(host, 1);
  client.input = "BLPOP q 0\r\n";
  client.turn();
  CHECK(client.connection.is_blocked());
  CHECK_FALSE(client.connection.can_process_input());
  CHECK(client.connection.needs_input());
  client.input = "PING\r\n";
  client.turn();
  CHECK(client.input == "PING\r\n");
  CHECK_FALSE(client.connection.needs_input());
  client.connection.on_input_eof();
  (void)host.db.commit();
  CHECK_FALSE(client.connection.is_blocked());
}

TEST_CASE("an element is offered to the next client if the first one leaves during an election",
          "[blocking]") {
  Node node;
  CHECK(node.ask(0, "RPUSH other a") == ":1");
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.ask(2, "BLPOP q 0").empty());
  node.send(0, "RENAME other q");
  (void)node.host.db.commit();
  node.host.db.refusal = Refusal::kNoQuorum;
  (void)node.serve();  // the first one tries, and will try again
  node.connection(1).on_disconnected();
  node.host.db.refusal.reset();
  (void)node.settle();
  CHECK(node.got(2) == "*2 $1 q $1 a");
}

TEST_CASE("a waiting client is redirected when another node leads", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  node.host.db.refusal = Refusal::kNoQuorum;  // an election: it waits
  (void)node.settle();
  CHECK(node.got(1).empty());
  node.host.db.refusal = Refusal::kNotLeader;
  (void)node.settle();
  CHECK(node.got(1) == "-MOVED 2");
}

TEST_CASE("a client whose pop may have been lost is told so, and nobody else gets the element",
          "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.ask(2, "BLPOP q 0").empty());
  node.send(0, "RPUSH q a");
  node.host.db.refuses_outcomes = true;
  (void)node.host.db.commit();
  node.host.db.refuses_outcomes = false;
  (void)node.settle();
  CHECK(node.got(1) == "-ERR outcome unknown");
  CHECK(node.got(2).empty());
  CHECK(node.ask(0, "LLEN q").ends_with(":0"));
}

TEST_CASE("on a follower, a client does not miss what came while its pop was under way",
          "[blocking]") {
  Node node;
  node.host.db.forwards_writes = true;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.ask(2, "BLPOP q 0").empty());
  CHECK(node.ask(0, "RPUSH q a b c") == ":3");
  CHECK(node.got(1) == "*2 $1 q $1 a");
  CHECK(node.got(2) == "*2 $1 q $1 b");
  CHECK(node.ask(1, "BLPOP q 0") == "*2 $1 q $1 c");
}

TEST_CASE("CLIENT UNBLOCK ends the wait of a client", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.host.blocked.unblock_client(2, UnblockReason::kTimeout));
  CHECK(node.got(1) == "*-1");
  CHECK_FALSE(node.host.blocked.unblock_client(2, UnblockReason::kTimeout));
  CHECK(node.ask(1, "BLPOP q 0").empty());
  CHECK(node.host.blocked.unblock_client(2, UnblockReason::kClientUnblockError));
  CHECK(node.got(1) == "-UNBLOCKED client unblocked via CLIENT UNBLOCK");
}

TEST_CASE("a node that stops refuses waiting clients", "[blocking]") {
  Node node;
  CHECK(node.ask(1, "BLPOP q 0").empty());
  node.host.blocked.stop();
  CHECK(node.got(1) == "-CLUSTERDOWN this node is stopping; nothing was done");
  CHECK(node.connection(1).are_all_requests_answered());
}

TEST_CASE("the other blocking commands reply as those that do not block", "[blocking]") {
  Node node;
  CHECK(node.ask(0, "RPUSH q a b c d") == ":4");
  CHECK(node.ask(0, "ZADD z 1 one 2 two 3 three") == ":3");
  CHECK(node.ask(1, "BLMOVE q r RIGHT LEFT 0") == "$1 d");
  CHECK(node.ask(1, "BRPOPLPUSH q r 0") == "$1 c");
  CHECK(node.ask(0, "LRANGE r 0 -1") == "*2 $1 c $1 d");
  CHECK(node.ask(1, "BLMPOP 0 2 none q LEFT COUNT 5") == "*2 $1 q *2 $1 a $1 b");
  CHECK(node.ask(1, "BZPOPMIN none z 0") == "*3 $1 z $3 one $1 1");
  CHECK(node.ask(1, "BZPOPMAX z 0") == "*3 $1 z $5 three $1 3");
  CHECK(node.ask(1, "BZMPOP 0 1 z MIN") == "*2 $1 z *1 *2 $3 two $1 2");
  CHECK(node.ask(1, "BZPOPMIN z 0").empty());
  CHECK(node.ask(0, "ZADD z 5 five") == ":1");
  CHECK(node.got(1) == "*3 $1 z $4 five $1 5");
}

TEST_CASE("wrong arguments of blocking commands are errors, as in Redis", "[blocking]") {
  Node node;
  CHECK(node.ask(0, "SET s x") == "+OK");
  CHECK(node.ask(1, "BLPOP q x") == "-ERR timeout is not a float or out of range");
  CHECK(node.ask(1, "BLPOP q -1") == "-ERR timeout is negative");
  CHECK(node.ask(1, "BLPOP q 0x7FFFFFFFFFFFFFFF") == "-ERR timeout is out of range");
  CHECK(node.ask(1, "BLPOP s 0").starts_with("-WRONGTYPE"));
  CHECK(node.ask(1, "BLMOVE q r UP LEFT 0") == "-ERR syntax error");
  CHECK(node.ask(1, "BLMPOP 0 0 q LEFT") == "-ERR numkeys should be greater than 0");
  CHECK(node.ask(1, "BRPOPLPUSH q s 0").empty());
  CHECK(node.ask(0, "RPUSH q a") == ":1");
  CHECK(node.got(1).starts_with("-WRONGTYPE"));
  CHECK(node.ask(0, "LLEN q") == ":1");
}

}  // namespace seshat::blocked_clients_test
