// Clients that cache values: their connections over a real state machine. The test is the event
// loop, and decides what is committed together. Replies and messages are those of Redis 7.0.15.
#include "seshat/server/invalidations.hpp"

#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/server/connection.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/machine_store.hpp"

namespace seshat::invalidations_test {
namespace {

Session session_of(std::uint64_t id) {
  Session session;
  session.id = id;
  return session;
}

struct Client {
  Client(ConnectionHost& host, std::uint64_t id)
      : connection(host, resp::Limits{}, session_of(id)) {}
  void turn() { input.erase(0, connection.process_input(input)); }

  Connection connection;
  std::string input;
};

// A node with clients 1 to 4, of which 1 and 2 speak RESP3. Replies are shown with spaces for line
// ends.
class Node final : public ConnectionHost, private InvalidationSender::Host {
 public:
  Node() {
    for (std::uint64_t id = 1; id <= 4; ++id) {
      clients_.emplace_back(*this, id);
      server.sessions.push_back(&clients_.back().connection.session());
    }
    for (const std::uint64_t id : {1, 2}) (void)ask(id, "HELLO 3");
  }
  void send(std::uint64_t client, std::string_view line) {
    clients_[client - 1].input += std::string(line) + "\r\n";
    clients_[client - 1].turn();
  }
  // Commits what was proposed, without telling clients about changed keys.
  void commit() {
    while (db.commit() != 0) {
      for (Client& client : clients_) client.turn();
    }
  }
  void serve() {
    (void)blocked_.run_wakeups_and_timeouts(db, server.clock_ms);
    invalidations_.send_pending_invalidations(db);
  }
  std::string got(std::uint64_t client) {
    std::string text;
    std::string block;
    while (!clients_[client - 1].connection.peek_output().empty()) {
      clients_[client - 1].connection.take_output(block);
      for (const char c : block) {
        if (c != '\n') text += c == '\r' ? ' ' : c;
      }
    }
    if (!text.empty()) text.pop_back();
    return text;
  }
  std::string ask(std::uint64_t client, std::string_view line) {
    send(client, line);
    commit();
    serve();
    return got(client);
  }
  void resume(std::uint64_t client) {
    clients_[client - 1].connection.resume_paused_requests();
    clients_[client - 1].turn();
  }
  void disconnect(std::uint64_t client) { clients_[client - 1].connection.on_disconnected(); }

  [[nodiscard]] ReplicatedStore& store() override { return db; }
  [[nodiscard]] ServerControl& control() override { return server; }
  [[nodiscard]] const kv::Limits& limits() const override { return limits_; }
  void schedule_connection(std::uint64_t /*connection_id*/) override {}
  [[nodiscard]] BlockedClients* blocked_clients() override { return &blocked_; }

  tests::MachineStore db;
  tests::FixedServer server;

 private:
  [[nodiscard]] Connection* find_connection(std::uint64_t client) override {
    Connection& connection = clients_[client - 1].connection;
    return connection.is_closing() ? nullptr : &connection;
  }
  [[nodiscard]] SharedText make_shared_text(std::string text) override {
    return std::make_shared<const std::string>(std::move(text));
  }

  kv::Limits limits_;
  BlockedClients blocked_;
  std::deque<Client> clients_;
  InvalidationSender invalidations_{server.tracked_keys, *this};
};

// What a client gets in RESP3 when this key has changed.
std::string stale(const std::string& key) {
  return ">2 $10 invalidate *1 $" + std::to_string(key.size()) + " " + key;
}

}  // namespace

TEST_CASE("a client is told once that a key it has read has changed", "[tracking]") {
  Node node;
  CHECK(node.ask(1, "CLIENT TRACKING ON") == "+OK");
  CHECK(node.ask(1, "GET k") == "_");
  CHECK(node.ask(2, "SET k 1") == "+OK");
  CHECK(node.got(1) == stale("k"));
  CHECK(node.ask(2, "SET k 2") == "+OK");
  CHECK(node.got(1).empty());
  CHECK(node.ask(1, "GET k") == "$1 2");
  CHECK(node.ask(1, "SET k 3") == "+OK " + stale("k"));
  CHECK(node.ask(2, "GET k") == "$1 3");
  CHECK(node.ask(1, "CLIENT TRACKING OFF") == "+OK");
  CHECK(node.ask(2, "DEL k") == ":1");
  CHECK(node.got(1).empty());
}

TEST_CASE("CLIENT TRACKING waits for entries whose changes go unreported", "[tracking]") {
  Node node;
  node.db.machine.changed_key_reports().begin_batch();
  node.send(1, "CLIENT TRACKING ON");
  node.send(1, "GET k");
  CHECK(node.got(1).empty());
  CHECK(node.server.tracked_keys.awaits_key_change_reports);
  node.db.machine.changed_key_reports().publish_batch_report(Index{1});
  node.resume(1);
  CHECK(node.got(1) == "+OK _");
}

// Otherwise, the client would forget the key first, and then cache the old value forever.
TEST_CASE("a client hears of a change only after it has got the value", "[tracking]") {
  Node node;
  (void)node.ask(1, "CLIENT TRACKING ON");
  (void)node.ask(1, "GET k");
  node.send(2, "SET k new");
  node.commit();
  node.send(1, "SET other 1");  // the reply to GET waits for this one
  node.send(1, "GET k");
  node.serve();
  CHECK(node.got(1).empty());
  node.commit();
  CHECK(node.got(1) == "+OK $3 new " + stale("k"));
}

TEST_CASE("with REDIRECT, a client also gets the value before the message about a change",
          "[tracking]") {
  Node node;
  (void)node.ask(1, "CLIENT TRACKING ON REDIRECT 2");
  (void)node.ask(1, "GET k");
  node.send(3, "SET k new");
  node.commit();
  node.send(1, "SET other 1");
  node.send(1, "GET k");
  node.serve();
  CHECK(node.got(2).empty());
  node.commit();
  node.serve();
  CHECK(node.got(1) == "+OK $3 new");
  CHECK(node.got(2) == stale("k"));
}

// The leader has executed the transaction, and this node applies a later change before it gets the
// reply.
TEST_CASE("a value that another node has read is never older than the last message", "[tracking]") {
  Node node;
  (void)node.ask(1, "CLIENT TRACKING ON");
  (void)node.ask(1, "GET k");
  node.db.forwards_writes = true;
  node.send(1, "MULTI");
  node.send(1, "GET k");
  node.send(1, "EXEC");
  node.send(2, "SET k later");
  node.commit();
  node.serve();
  CHECK(node.got(1) == "+OK +QUEUED *1 _ " + stale("k"));
}

// A message does not wait for XREAD, so it may come before a reply that lacks the change.
TEST_CASE("a client must not cache the reply to a read that could wait", "[tracking]") {
  Node node;
  (void)node.ask(1, "CLIENT TRACKING ON");
  (void)node.ask(2, "XADD s 1-1 f v");
  CHECK_THAT(node.ask(1, "XREAD BLOCK 0 STREAMS s 0"), EndsWith("$1 v " + stale("s")));
  CHECK(node.ask(1, "XREAD BLOCK 0 STREAMS s $").empty());
  (void)node.ask(2, "XADD s 1-2 f w");
  node.serve();
  CHECK_THAT(node.got(1), EndsWith("$1 w " + stale("s")));
}

TEST_CASE("changes are reported only while a client tracks keys", "[tracking]") {
  Node node;
  const auto is_reported = [&] {
    node.db.machine.changed_key_reports().begin_batch();
    const bool listens = node.db.machine.changed_key_reports().should_report_batch();
    node.db.machine.changed_key_reports().publish_batch_report(Index{1});
    return listens;
  };
  CHECK_FALSE(is_reported());
  (void)node.ask(1, "CLIENT TRACKING ON");
  CHECK(is_reported());
  (void)node.ask(1, "CLIENT TRACKING OFF");
  CHECK_FALSE(is_reported());
}

#ifdef SESHAT_WITH_LUA
TEST_CASE("scripts count as reads of the keys that they read", "[tracking]") {
  Node node;
  (void)node.ask(1, "CLIENT TRACKING ON");
  (void)node.ask(1, "EVAL_RO redis.call([[get]],ARGV[1]) 1 declared k");
  (void)node.ask(2, "MSET declared 1 k 1");
  CHECK(node.got(1) == stale("k"));
}
#endif

TEST_CASE("a key that has changed while its script ran must not be cached", "[tracking]") {
  TrackedKeys tracked;
  const std::uint64_t before = tracked.change_epoch();
  ChangedKeys changed;
  changed.add("changed", Index{1});
  tracked.invalidate_keys(changed, [](const auto&, const auto&) {});
  tracked.track_script_reads(1, std::vector<std::string>{"changed", "same"}, before);
  CHECK(tracked.key_count() == 1);
  CHECK(tracked.uncacheable_keys.at(0).second == "changed");
}

TEST_CASE("FLUSHALL, SWAPDB and a snapshot make clients forget everything", "[tracking]") {
  Node node;
  (void)node.ask(1, "CLIENT TRACKING ON");
  (void)node.ask(2, "CLIENT TRACKING ON BCAST PREFIX a:");
  (void)node.ask(1, "SET k 1");
  (void)node.ask(1, "GET k");
  SECTION("FLUSHALL") { (void)node.ask(3, "FLUSHALL"); }
  SECTION("SWAPDB") { (void)node.ask(3, "SWAPDB 0 1"); }
  SECTION("a snapshot") {
    REQUIRE(node.db.machine.load_state(node.db.map));
    node.db.machine.on_batch_visible();
    node.serve();
  }
  CHECK(node.got(1) == ">2 $10 invalidate _");
  CHECK(node.got(2) == ">2 $10 invalidate _");
  CHECK(node.server.tracked_keys.key_count() == 0);
}

TEST_CASE("with BCAST, a client hears of all keys with its prefixes", "[tracking]") {
  Node node;
  CHECK(node.ask(1, "CLIENT TRACKING ON BCAST PREFIX a: PREFIX b:") == "+OK");
  (void)node.ask(2, "MSET a:1 1 a:2 1 b:1 1 c 1");
  const std::string got = node.got(1);
  CHECK_THAT(got, ContainsSubstring(">2 $10 invalidate *2 $3 a:1 $3 a:2"));
  CHECK_THAT(got, ContainsSubstring(stale("b:1")));
  CHECK(got.find("$1 c") == got.npos);
  CHECK(node.ask(1, "CLIENT TRACKINGINFO") ==
        "%3 $5 flags ~2 $2 on $5 bcast $8 redirect :0 $8 prefixes *2 $2 a: $2 b:");
}

TEST_CASE("with NOLOOP, a client hears of changes by others, also after its own", "[tracking]") {
  Node node;
  (void)node.ask(1, "CLIENT TRACKING ON NOLOOP");
  (void)node.ask(1, "GET k");
  CHECK(node.ask(1, "SET k mine") == "+OK");
  CHECK(node.ask(2, "SET k other") == "+OK");
  CHECK(node.got(1) == stale("k"));
  (void)node.ask(1, "GET k");
  node.send(1, "SET k mine");
  node.send(2, "SET k other");
  node.commit();
  node.serve();
  CHECK(node.got(1) == "+OK " + stale("k"));
}

TEST_CASE("OPTIN and OPTOUT choose the reads that count", "[tracking]") {
  Node node;
  const auto hears = [&] {
    (void)node.ask(2, "INCR k");
    return !node.got(1).empty();
  };
  SECTION("OPTIN") {
    (void)node.ask(1, "CLIENT TRACKING ON OPTIN");
    (void)node.ask(1, "GET k");
    CHECK_FALSE(hears());
    CHECK(node.ask(1, "CLIENT CACHING YES") == "+OK");
    (void)node.ask(1, "GET k");
    CHECK(hears());
    (void)node.ask(1, "CLIENT CACHING YES");
    (void)node.ask(1, "PING");
    (void)node.ask(1, "GET k");
    CHECK_FALSE(hears());
    (void)node.ask(1, "CLIENT CACHING YES");
    (void)node.ask(1, "MULTI");
    (void)node.ask(1, "GET other");
    (void)node.ask(1, "GET k");
    (void)node.ask(1, "EXEC");
    CHECK(hears());
  }
  SECTION("OPTOUT") {
    (void)node.ask(1, "CLIENT TRACKING ON OPTOUT");
    (void)node.ask(1, "GET k");
    CHECK(hears());
    CHECK(node.ask(1, "CLIENT CACHING NO") == "+OK");
    (void)node.ask(1, "GET k");
    CHECK_FALSE(hears());
  }
}

TEST_CASE("another connection can get the messages, also with RESP2", "[tracking]") {
  Node node;
  (void)node.ask(4, "SUBSCRIBE __redis__:invalidate");
  CHECK(node.ask(3, "CLIENT TRACKING ON REDIRECT 4") == "+OK");
  CHECK(node.ask(3, "CLIENT GETREDIR") == ":4");
  (void)node.ask(3, "GET k");
  (void)node.ask(2, "SET k 1");
  CHECK(node.got(4) == "*3 $7 message $20 __redis__:invalidate *1 $1 k");
  (void)node.ask(2, "FLUSHALL");
  CHECK(node.got(4) == "*3 $7 message $20 __redis__:invalidate $-1");

  (void)node.ask(1, "CLIENT TRACKING ON REDIRECT 4");
  (void)node.ask(1, "GET k");
  node.disconnect(4);
  (void)node.ask(2, "SET k 1");
  CHECK(node.got(1) == ">2 $21 tracking-redir-broken :4");
  CHECK_THAT(node.ask(1, "CLIENT TRACKINGINFO"), ContainsSubstring("$15 broken_redirect"));
}

TEST_CASE("CLIENT TRACKING refuses what does not fit together", "[tracking]") {
  Node node;
  CHECK(node.ask(1, "CLIENT TRACKING x") == "-ERR syntax error");
  CHECK(node.ask(1, "CLIENT TRACKING ON REDIRECT 99") ==
        "-ERR The client ID you want redirect to does not exist");
  CHECK(node.ask(1, "CLIENT TRACKING ON PREFIX a") ==
        "-ERR PREFIX option requires BCAST mode to be enabled");
  CHECK(node.ask(1, "CLIENT TRACKING ON OPTIN OPTOUT") ==
        "-ERR You can't specify both OPTIN mode and OPTOUT mode");
  CHECK_THAT(node.ask(1, "CLIENT CACHING YES"),
             StartsWith("-ERR CLIENT CACHING can be called only"));
  CHECK(node.ask(1, "CLIENT TRACKINGINFO") ==
        "%3 $5 flags ~1 $3 off $8 redirect :-1 $8 prefixes *0");
  (void)node.ask(1, "CLIENT TRACKING ON OPTIN");
  CHECK_THAT(node.ask(1, "CLIENT TRACKING ON BCAST"),
             StartsWith("-ERR You can't switch BCAST mode"));
  CHECK_THAT(node.ask(1, "CLIENT TRACKING ON OPTOUT"),
             StartsWith("-ERR You can't switch OPTIN/OPTOUT"));
  CHECK(node.ask(1, "RESET") == "+RESET");
  CHECK(node.server.tracked_keys.tracking_client_ids().empty());
}

}  // namespace seshat::invalidations_test
