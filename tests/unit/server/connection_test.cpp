// One client's connection over a ReplicatedStore in memory: replies in order, reads after own
// writes, bounds, and requests cut anywhere. The test plays the server, Raft and the disk.
#include "seshat/server/connection.hpp"
#include "seshat/add_ons/script/availability.hpp"

#include <cstdint>
#include <memory>
#include <random>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/script/availability.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/memory_store.hpp"
#include "support/skips.hpp"

namespace seshat::connection_test {
namespace {

using seshat::tests::call_reply;
using seshat::tests::FixedServer;
using seshat::tests::MemoryStore;

class Host final : public ConnectionHost {
 public:
  explicit Host(const kv::Limits& limits, RoutingTable routing_epoch = RoutingTable())
      : kv_limits(limits) {
    db.shards = routing_epoch;
  }
  [[nodiscard]] ReplicatedStore& store() override { return db; }
  [[nodiscard]] ServerControl& control() override { return fixed_server; }
  [[nodiscard]] const kv::Limits& limits() const override { return kv_limits; }
  void schedule_connection(std::uint64_t) override { attention = true; }
  [[nodiscard]] bool is_under_client_memory_limit() const override { return memory_is_there; }
  [[nodiscard]] bool is_client_memory_scarce() const override { return is_memory_scarce; }
  [[nodiscard]] std::size_t max_reply_bytes() const override { return longest_reply; }

  MemoryStore db;
  FixedServer fixed_server;
  kv::Limits kv_limits;
  bool attention = false;
  bool memory_is_there = true;
  bool is_memory_scarce = false;
  std::size_t longest_reply = 256 << 20;
};

// A client and its end of the wire. `input` is what the server holds and has not dropped.
struct Client {
  Client() : Client(session_of(7)) {}
  explicit Client(Session session, const kv::Limits& limits = {})
      : host(limits), connection(host, resp::Limits{}, std::move(session)) {}
  explicit Client(RoutingTable routing_epoch)
      : host({}, routing_epoch), connection(host, resp::Limits{}, session_of(7)) {}
  static Session session_of(std::uint64_t id) {
    Session session;
    session.id = id;
    return session;
  }
  // The server's turn: consumes what it may, as often as it is asked to look.
  void turn() {
    do {
      host.attention = false;
      input.erase(0, connection.process_input(input));
    } while (host.attention || (connection.can_process_input() && !connection.needs_input()));
  }
  Client& send(std::string_view lines) {
    input += lines;
    turn();
    return *this;
  }
  void use_forwarding() { REQUIRE(send("SESHAT.FORWARD\r\n").got() == "+OK\r\n"); }
  // What it got since it was asked last.
  std::string got() {
    turn();
    std::string got;
    for (std::string block; !connection.peek_output().empty(); got += block) {
      connection.take_output(block);
    }
    return got;
  }

  Host host;
  MemoryStore& db = host.db;
  Connection connection;
  std::string input;
};

Outcome remote_reply(std::string reply) {
  return {Outcome::Kind::kReply, 0,
          protobuf::encode<proto::RemoteReply>(RemoteReply{std::move(reply), {}})};
}

std::string bulk_command(const std::vector<std::string>& words) {
  std::string request;
  const std::vector<std::string_view> views(words.begin(), words.end());
  resp::append_command(request, views);
  return request;
}

}  // namespace

// ---- Order --------------------------------------------------------------------------------------

TEST_CASE("local commands and reads from memory are answered immediately", "[connection]") {
  Client client;
  client.db.memory.set("k", "v");
  client.send("PING\r\nGET k\r\nGET x\r\n");
  CHECK(client.got() == "+PONG\r\n$1\r\nv\r\n$-1\r\n");
  CHECK(client.connection.are_all_requests_answered());
}

TEST_CASE("a pipeline that keeps the event loop busy lets other clients have a turn",
          "[connection]") {
  Client client;
  client.host.fixed_server.tick_us = 1000;  // for each command
  std::string pipeline;
  for (int i = 0; i < 100; ++i) pipeline += "PING\r\n";
  CHECK(client.connection.process_input(pipeline) < pipeline.size() / 10);
  CHECK((client.connection.can_process_input() && !client.connection.needs_input()));
}

TEST_CASE("writes that may be slow are pipelined only while they turn out to be quick",
          "[connection]") {
  Client client;
  const auto answer = [&](bool was_slow) {
    client.db.apply_next({Outcome::Kind::kReply, 0, ":0\r\n", was_slow});
    client.turn();
    return client.connection.enqueued_request_count() - client.connection.answered_request_count();
  };
  for (int i = 0; i < 10; ++i) client.send("SUNIONSTORE a b c\r\n");
  CHECK(client.connection.enqueued_request_count() == 1);
  CHECK(answer(false) == 2);
  CHECK(answer(false) == 3);
  CHECK(answer(true) == 2);
  CHECK(answer(true) == 1);
  CHECK(answer(true) == 1);
}

TEST_CASE("after a slow write of any kind, a connection has one write at a time", "[connection]") {
  Client client;
  client.send("APPEND k v\r\n").db.apply_next({Outcome::Kind::kReply, 0, ":1\r\n", true});
  client.send("APPEND k v\r\nAPPEND k v\r\nAPPEND k v\r\n");
  CHECK(client.db.proposed.size() == 1);
  client.db.apply_next({Outcome::Kind::kReply, 0, ":2\r\n", false});
  client.turn();
  CHECK(client.db.proposed.size() == 2);
}

TEST_CASE("keys that reads look for are counted once each, in memory or on disk", "[connection]") {
  Client client;
  client.db.memory.set("k", "v");
  client.db.disk.set("k", "v");
  const ServerStats& stats = client.host.fixed_server.stats;
  client.send("GET k\r\nMGET k x k\r\n");
  CHECK((stats.keyspace_hits == 3 && stats.keyspace_misses == 1));
  client.db.memory.answer = Lookup::kNotInMemory;
  client.send("GET k\r\nGET x\r\n");
  CHECK((stats.keyspace_hits == 3 && stats.keyspace_misses == 1));
  while (!client.db.disk_reads.empty()) client.db.finish_disk_reads();
  CHECK((stats.keyspace_hits == 4 && stats.keyspace_misses == 2));
  CHECK(client.got().ends_with("$1\r\nv\r\n$-1\r\n"));
  client.host.fixed_server.reset_statistics();
  CHECK((stats.keyspace_hits == 0 && stats.keyspace_misses == 0));
}

TEST_CASE("followers serve reads only after READONLY", "[connection]") {
  Client client;
  client.db.memory.set("k", "v");
  client.db.has_lease = false;
  client.db.serves_read_only = true;
  client.send("GET k\r\n");
  CHECK(client.got().empty());
  client.db.read_next();
  client.send("READONLY\r\nGET k\r\nREADWRITE\r\n");
  CHECK(client.got() == "$1\r\nv\r\n+OK\r\n$1\r\nv\r\n+OK\r\n");
  client.send("GET k\r\n");
  CHECK(client.got().empty());
  client.db.read_next();
  CHECK(client.got() == "$1\r\nv\r\n");
}

TEST_CASE("values of any size are read one after another, each as it is", "[connection]") {
  Client client;
  const std::vector<std::size_t> sizes = {1, 65'536, 0, 4'096, 4'097, 100};
  std::string requests;
  std::string replies;
  for (const std::size_t size : sizes) {
    const std::string key = "key" + std::to_string(size);
    client.db.memory.set(key, std::string(size, 'v'));
    requests += "GET " + key + "\r\nGET nothing\r\n";
    replies += "$" + std::to_string(size) + "\r\n" + std::string(size, 'v') + "\r\n$-1\r\n";
  }
  CHECK(client.send(requests).got() == replies);
}

TEST_CASE("a write is answered when it is applied", "[connection]") {
  Client client;
  client.send("SET k v\r\nDEL k j\r\n");
  CHECK(client.got().empty());
  CHECK_FALSE(client.connection.are_all_requests_answered());
  REQUIRE(client.db.proposed.size() == 2);
  client.db.apply_next();
  client.db.apply_next({Outcome::Kind::kInteger, 2});
  CHECK(client.got() == "+OK\r\n:2\r\n");
}

TEST_CASE("replies keep the order of requests, errors among them", "[connection]") {
  Client client;
  client.send("SET a 1\r\nPING\r\nNOSUCH\r\nGET\r\nSET a 1 EX\r\nSET b 2\r\nECHO x\r\n");
  CHECK(client.got().empty());
  client.db.apply_next();
  CHECK(client.got() ==
        "+OK\r\n+PONG\r\n-ERR unknown command 'NOSUCH', with args beginning with: \r\n"
        "-ERR wrong number of arguments for 'get' command\r\n-ERR syntax error\r\n");
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n$1\r\nx\r\n");
}

TEST_CASE("answers that come out of order leave in order", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.send("SET {user1000}a 1\r\nSET foo 2\r\n");  // slots of two groups
  REQUIRE(client.db.proposed.size() == 2);
  std::swap(client.db.proposed[0], client.db.proposed[1]);
  client.db.fail_next(Refusal::kTimeout);
  CHECK(client.got().empty());
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n-REFUSED 12182 5\r\n");
}

TEST_CASE("a read waits for the connection's own writes", "[connection]") {
  Client client;
  client.send("SET k v\r\nGET k\r\n");
  CHECK(client.got().empty());
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n$1\r\nv\r\n");
  client.send("GET k\r\n");
  CHECK(client.got() == "$1\r\nv\r\n");
}

TEST_CASE("a read waits for its own group's writes and no other's", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.send("SET {user1000}a 1\r\nGET foo\r\n");
  CHECK(client.db.reads.empty());  // nothing was written in foo's group
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n$-1\r\n");
}

TEST_CASE("a write does not overtake the reads before it", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.db.memory.set("k", "old");
  client.send("GET k\r\nSET k new\r\nGET k\r\n");
  CHECK(client.db.proposed.empty());
  client.db.has_lease = true;
  client.db.read_next();
  client.turn();
  REQUIRE(client.db.proposed.size() == 1);
  client.db.apply_next();
  CHECK(client.got() == "$3\r\nold\r\n+OK\r\n$3\r\nnew\r\n");
}

TEST_CASE("reads between two writes run just before the second is applied", "[connection]") {
  Client client;
  client.send("SET k 1\r\nGET k\r\nSTRLEN k\r\nSET k 22\r\nGET k\r\n");
  REQUIRE(client.db.proposed.size() == 2);
  client.db.apply_next();
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n$1\r\n1\r\n:1\r\n+OK\r\n$2\r\n22\r\n");
}

TEST_CASE("a deferred read that needs the disk sees the moment before its write", "[connection]") {
  const bool does_disk_fail = GENERATE(false, true);
  Client client;
  client.db.memory.answer = Lookup::kNotInMemory;
  if (does_disk_fail) client.db.disk.answer = Lookup::kFailed;
  client.send("SET k 1\r\nGET k\r\nSET k 2\r\n");
  client.db.apply_next();
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n");
  client.db.finish_disk_reads();
  CHECK(client.got() ==
        (does_disk_fail ? "-ERR storage failure\r\n+OK\r\n" : "$1\r\n1\r\n+OK\r\n"));
}

TEST_CASE("a deferred read waits until its client has room, but not for ever", "[connection]") {
  const std::string value(60'000, 'v');
  Client client;
  client.host.is_memory_scarce = true;
  client.db.memory.set("k", value);
  client.send("SET a 1\r\nGET k\r\nSET a 2\r\nGET k\r\nSET k new\r\n");
  for (int i = 0; i < 3; ++i) client.db.apply_next();
  client.db.tick();
  CHECK(client.connection.peek_output().size() < 2 * value.size());
  SECTION("the client reads") { (void)client.got(); }
  SECTION("the client has stalled") {
    client.host.fixed_server.clock_ms += 10'000;
    client.db.tick();
  }
  client.db.finish_disk_reads();
  CHECK_THAT(client.got(), EndsWith(value + "\r\n+OK\r\n"));
}

TEST_CASE("a deferred read fails if its node misses the pause", "[connection]") {
  Client client;
  client.send("SET k 1\r\nGET k\r\nSET k 2\r\n");
  client.db.apply_next();
  client.db.pauses.extract(Index{2}).mapped()(0, Refusal::kOutcomeUnknown);
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n-REFUSED " + std::to_string(slot_of("k")) + " 6\r\n+OK\r\n");
}

TEST_CASE("with shards, a write names the keys of its deferred reads, or waits", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  const std::string pipeline = "SET {a}1 1\r\nGET {a}2\r\nSET {a}1 2\r\n";
  SECTION("since version 2.0") {
    client.send(pipeline);
    REQUIRE(client.db.proposed.size() == 2);
    CHECK(client.db.proposed[1].deferred_read_keys == encode_lock_ids({{lock_id_of(0, "{a}2")}}));
  }
  SECTION("at version 1.2") {
    client.db.version = ClusterVersion::k1_2;
    CHECK(client.send(pipeline).db.proposed.size() == 1);
  }
  SECTION("without a replica") {
    client.db.generation = 0;
    CHECK(client.send(pipeline).db.proposed.size() == 1);
  }
}

TEST_CASE("a new script behind a write goes to the log at once", "[connection]") {
  Client client;
  client.send("SET k 1\r\nEVAL return 0\r\n");
  CHECK(client.db.proposed.size() == 2);
}

TEST_CASE("if a write is refused, its deferred reads run before its retry", "[connection]") {
  Client client;
  client.use_forwarding();
  client.send("SET k 1\r\nGET k\r\nSET k 2\r\n");
  client.db.apply_next();
  client.db.fail_next(Refusal::kNotLeader);
  client.db.tick();
  CHECK(client.got() == "+OK\r\n$1\r\n1\r\n");
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].deferred_read_keys.empty());
}

TEST_CASE("a command after a waiting write waits too, and runs once", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.send("GET k\r\nSET k v\r\nCLIENT SETNAME me\r\n");
  for (int i = 0; i < 3; ++i) client.turn();
  CHECK(client.connection.session().name.empty());
  CHECK(client.host.fixed_server.stats.commands_processed == 2);
  client.db.read_next();
  REQUIRE(client.db.proposed.size() == 1);
  client.db.apply_next();
  client.turn();
  CHECK(client.connection.session().name == "me");
  CHECK(client.host.fixed_server.stats.commands_processed == 3);
  CHECK(client.db.proposed.empty());
}

TEST_CASE("a reply is written in the protocol its request came in", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.send("GET x\r\nHELLO 3\r\nGET x\r\n");
  client.db.read_next();
  client.db.read_next();
  const std::string got = client.got();
  CHECK_THAT(got, StartsWith("$-1\r\n%7\r\n"));
  CHECK_THAT(got, EndsWith("*0\r\n_\r\n"));
}

// ---- Reads from the disk ------------------------------------------------------------------------

TEST_CASE(
    "values that are not in memory are read on the pool, and replies keep their "
    "order",
    "[connection]") {
  Client client;
  client.db.disk.set("k", "cold");
  client.db.memory.answer = Lookup::kNotInMemory;
  client.send("GET k\r\nPING\r\nEXISTS k k x\r\n");
  CHECK(client.got().empty());
  while (!client.db.disk_reads.empty()) client.db.finish_disk_reads();
  CHECK(client.got() == "$4\r\ncold\r\n+PONG\r\n:2\r\n");
}

TEST_CASE("a read does not see older data than a read from the disk before it", "[connection]") {
  Client client;
  client.db.memory.answer = Lookup::kNotInMemory;
  client.send("GET k\r\n");
  client.db.memory.answer = Lookup::kFound;
  client.db.memory.set("k", "old");
  client.send("GET k\r\nGET k\r\n");
  for (auto* map : {&client.db.memory, &client.db.disk}) map->set("k", "new");
  client.db.finish_disk_reads();
  CHECK(client.got() == "$3\r\nnew\r\n$3\r\nnew\r\n$3\r\nnew\r\n");
}

TEST_CASE("a read does not wait for a read of another shard", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.db.memory.answer = Lookup::kNotInMemory;
  client.send("GET {user1000}a\r\nGET foo\r\nGET foo\r\n");
  CHECK(client.db.disk_reads.size() == 2);
  while (!client.db.disk_reads.empty()) client.db.finish_disk_reads();
  CHECK(client.got() == "$-1\r\n$-1\r\n$-1\r\n");
}

TEST_CASE("a read that waits for an earlier read also waits for its retry", "[connection]") {
  Client client;
  client.use_forwarding();
  client.db.has_lease = false;
  client.send("GET k\r\n");
  client.db.has_lease = true;
  client.db.memory.set("k", "old");
  client.send("GET k\r\n");
  client.db.fail_next_read(Refusal::kNotLeader);
  client.db.memory.set("k", "new");
  client.db.has_lease = false;
  client.db.tick();
  REQUIRE(client.db.reads.size() == 1);
  client.db.read_next();
  CHECK(client.got() == "$3\r\nnew\r\n$3\r\nnew\r\n");
}

TEST_CASE("a remote read is repeated if the leader has executed it before an earlier one",
          "[connection]") {
  Client client;
  client.db.generation = 0;
  client.db.has_lease = false;
  client.send("GET k\r\nGET k\r\n");
  REQUIRE(client.db.remote_reads.size() == 2);
  client.db.remote_reads[1]->on_done(remote_reply("+old\r\n"));
  client.db.remote_reads[0]->on_done(remote_reply("+new\r\n"));
  client.db.tick();
  REQUIRE(client.db.remote_reads.size() == 3);
  client.db.remote_reads[2]->on_done(remote_reply("+new\r\n"));
  CHECK(client.got() == "+new\r\n+new\r\n");
}

TEST_CASE("after a read on the leader, the next read waits for the local replica", "[connection]") {
  Client client;
  client.db.generation = 0;
  client.db.has_lease = false;
  client.send("GET k\r\n");
  client.db.generation = 1;
  client.db.has_lease = true;
  client.db.memory.set("k", "old");
  client.send("GET k\r\n");
  client.db.remote_reads.at(0)->on_done(remote_reply("+new\r\n"));
  client.db.tick();
  REQUIRE(client.db.reads.size() == 1);
  client.db.memory.set("k", "new");
  client.db.read_next();
  CHECK(client.got() == "+new\r\n$3\r\nnew\r\n");
}

TEST_CASE("a disk that can't be read says so", "[connection]") {
  Client client;
  client.db.memory.answer = Lookup::kFailed;
  CHECK(client.send("GET k\r\n").got() == "-ERR storage failure\r\n");
  client.db.memory.answer = Lookup::kNotInMemory;
  client.db.disk.answer = Lookup::kFailed;
  client.send("GET k\r\n");
  client.db.finish_disk_reads();
  CHECK(client.got() == "-ERR storage failure\r\n");
}

// ---- Refusals -----------------------------------------------------------------------------------

TEST_CASE("an immediate refusal gets the error text for its slot", "[connection]") {
  Client client;
  client.db.refusal = Refusal::kNotLeader;
  client.db.has_lease = false;
  client.send("SET foo v\r\nGET foo\r\nDEL a b\r\n");
  CHECK(client.got() == "-REFUSED 12182 1\r\n-REFUSED 12182 1\r\n-REFUSED 15495 1\r\n");
  CHECK(client.connection.are_all_requests_answered());
}

TEST_CASE("a write that failed is nothing that later reads wait for", "[connection]") {
  Client client;
  client.send("SET k v\r\n");
  client.db.fail_next(Refusal::kOutcomeUnknown);
  client.db.applied[kFirstDataGroup] = client.db.last_index;
  CHECK(client.send("GET k\r\n").got() == "-REFUSED 7629 6\r\n$-1\r\n");
}

TEST_CASE("an unknown outcome ends the connection after the replies before it, if it is set so",
          "[connection]") {
  Session session = Client::session_of(7);
  session.closes_on_unknown_outcome = true;
  const Refusal refusal = GENERATE(Refusal::kOutcomeUnknown, Refusal::kTimeout, Refusal::kNoQuorum);
  const bool is_unknown = refusal != Refusal::kNoQuorum;
  Client client(session);
  client.send("SET a 1\r\nSET b 2\r\nSET c 3\r\nPING\r\n");
  client.db.apply_next();
  client.db.fail_next(refusal);
  client.db.apply_next();
  CHECK(client.got() == (is_unknown ? "+OK\r\n" : "+OK\r\n-REFUSED 3300 2\r\n+OK\r\n+PONG\r\n"));
  CHECK(client.connection.are_all_requests_answered());
  CHECK(client.connection.is_closing() == is_unknown);
}

TEST_CASE("a read waits for the later write, whatever became of the one before it",
          "[connection]") {
  Client client;
  client.send("SET k 1\r\nSET k 2\r\n");
  client.db.fail_next(Refusal::kOutcomeUnknown);
  client.send("GET k\r\n");
  client.db.apply_next();
  CHECK(client.got() == "-REFUSED 7629 6\r\n+OK\r\n$1\r\n2\r\n");
}

TEST_CASE("a command that carries values between slots is refused", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  const std::string crossed = "-" + std::string(key_scope::kCrossSlotError) + "\r\n";
  CHECK(client.send("RENAME {user1000}a foo\r\nSUNION foo {user1000}a\r\n").got() ==
        crossed + crossed);
  CHECK(client.db.proposed.empty());
}

TEST_CASE("a shard whose log is full delays only its own writes", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.db.full_group = GroupId{3};
  client.send("SET {user1000}a 1\r\nSET foo 2\r\n");
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].group == GroupId{2});
  CHECK(client.connection.is_paused());
}

// Each of the three data groups runs it separately.
// FLUSHALL is a transaction (node/coordinator_test.cpp).
TEST_CASE("SCRIPT LOAD is answered after the last shard", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.send("SCRIPT LOAD return\r\nPING\r\n");
  REQUIRE(client.db.proposed.size() == 3);
  client.db.apply_next();
  client.db.apply_next();
  CHECK(client.got().empty());
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n+PONG\r\n");
}

TEST_CASE("if a part of SCRIPT LOAD fails, its outcome is unknown", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.use_forwarding();
  client.send("SCRIPT LOAD return\r\n");
  REQUIRE(client.db.proposed.size() == 3);
  client.db.apply_next();

  client.db.fail_next(Refusal::kTimeout);
  client.db.apply_next();
  CHECK(client.got() ==
        "-REFUSED 0 " + std::to_string(static_cast<int>(Refusal::kOutcomeUnknown)) + "\r\n");
}

TEST_CASE("if all parts of SCRIPT LOAD fail, the error is one that leaves the outcome open",
          "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.use_forwarding();
  client.send("SCRIPT LOAD return\r\n");
  client.db.fail_next(Refusal::kLogFull);
  const bool is_first = GENERATE(true, false);
  client.db.fail_next(is_first ? Refusal::kTimeout : Refusal::kLogFull);
  client.db.fail_next(is_first ? Refusal::kLogFull : Refusal::kTimeout);
  CHECK(client.got() == "-REFUSED 0 5\r\n");
}

TEST_CASE("a part that no leader has accepted is repeated before later requests", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.use_forwarding();
  client.send("SCRIPT LOAD return\r\n");
  client.db.apply_next();
  client.db.fail_next(Refusal::kNotLeader);
  client.db.apply_next();
  client.send("SET foo 1\r\n");
  CHECK(client.db.proposed.empty());
  client.db.finish_disk_reads();  // what was posted
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n");
  CHECK(client.db.proposed.size() == 1);
}

TEST_CASE("a client may leave while parts of its request are under way", "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.send("SCRIPT LOAD return\r\n");
  client.db.apply_next();
  client.db.apply_next();
  client.connection.on_disconnected();
  CHECK_FALSE(client.connection.are_all_requests_answered());
  client.db.apply_next();
  CHECK(client.connection.are_all_requests_answered());
}

TEST_CASE("on a full disk, only commands that add data are refused", "[connection]") {
  Client client;
  client.db.disk_full = true;
  client.send("SET k v\r\nDEL k\r\nGET k\r\n");
  CHECK_THAT(client.got(), StartsWith("-ERR disk full: "));
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].type == OperationType::kDelete);
}

// ---- Transactions -------------------------------------------------------------------------------

TEST_CASE("a transaction is one proposal, and its replies come in order", "[connection]") {
  Client client;
  client.send("MULTI\r\nSET k v\r\nPING\r\nGET k\r\nEXEC\r\n");
  CHECK(client.got() == "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].type == OperationType::kTransaction);
  CHECK(client.db.proposed[0].arguments ==
        std::vector<std::string>{"0", "0", "3", "SET", "k", "v", "0", "2", "GET", "k"});
  client.db.apply_next({Outcome::Kind::kReply, 0, "+OK\r\n_\r\n"});
  CHECK(client.got() == "*3\r\n+OK\r\n+PONG\r\n$-1\r\n");
}

TEST_CASE("if a command could not be queued, EXEC refuses the whole transaction", "[connection]") {
  for (const char* wrong : {"GET", "NOSUCH", "SCRIPT KILL", "SESHAT.SNAPSHOT"}) {
    Client client;
    client.send("MULTI\r\nSET k v\r\n" + std::string(wrong) + "\r\nEXEC\r\nPING\r\n");
    CHECK(client.db.proposed.empty());
    CHECK_THAT(client.got(),
               EndsWith("\r\n-EXECABORT Transaction discarded because of previous errors.\r\n"
                        "+PONG\r\n"));
  }
}

TEST_CASE("EXEC after WATCH proposes the tokens, and answers null if a key has changed",
          "[connection]") {
  Client client;
  client.db.memory.set("k", "v");
  client.db.keep_removals(Index{7});
  client.send("WATCH k absent\r\nMULTI\r\nSET k w\r\nEXEC\r\n");
  CHECK(client.got() == "+OK\r\n+OK\r\n+QUEUED\r\n");
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].arguments ==
        std::vector<std::string>{"2", "k", "0", "1", "0", "0", "0", "absent", "0", "0", "7", "0",
                                 "0", "0", "3", "SET", "k", "w"});
  client.db.apply_next({Outcome::Kind::kAborted, 0, {}});
  CHECK(client.got() == "*-1\r\n");
  client.send("MULTI\r\nSET k w\r\nEXEC\r\n");  // nothing is watched any more
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].arguments ==
        std::vector<std::string>{"0", "0", "3", "SET", "k", "w"});
}

TEST_CASE("SELECT chooses the database of all later requests", "[connection]") {
  Client client;
  client.send("SELECT 1\r\nSET a 1\r\nSELECT 0\r\nSET a 0\r\nFLUSHDB\r\n");
  REQUIRE(client.db.proposed.size() == 3);
  CHECK(client.db.proposed[0].type == OperationType::kCommand);
  CHECK(client.db.proposed[0].database == 1);
  CHECK(client.db.proposed[0].arguments == std::vector<std::string>{"SET", "a", "1"});
  CHECK(client.db.proposed[1].type == OperationType::kSet);
  CHECK(client.db.proposed[2].database == 0);
  CHECK(client.db.proposed[2].arguments == std::vector<std::string>{"FLUSHDB"});
}

TEST_CASE("SELECT inside MULTI counts from there on, and after EXEC only if that ran",
          "[connection]") {
  for (const bool runs : {true, false}) {
    Client client;
    client.send("MULTI\r\nSET a 0\r\nSELECT 2\r\nSET a 2\r\nEXEC\r\nSET b 2\r\n");
    REQUIRE(client.db.proposed.size() == 1);  // the last SET can't know its database yet
    CHECK(client.db.proposed[0].type == OperationType::kTransaction);
    CHECK(client.db.proposed[0].arguments ==
          std::vector<std::string>{"0", "0", "3", "SET", "a", "0", "2", "3", "SET", "a", "2"});
    client.db.apply_next(runs ? Outcome{Outcome::Kind::kReply, 0, "+OK\r\n+OK\r\n"}
                              : Outcome{Outcome::Kind::kAborted, 0, {}});
    CHECK_THAT(client.got(), EndsWith(runs ? "*3\r\n+OK\r\n+OK\r\n+OK\r\n" : "*-1\r\n"));
    REQUIRE(client.db.proposed.size() == 1);
    CHECK(client.db.proposed[0].type == (runs ? OperationType::kCommand : OperationType::kSet));
  }
}

TEST_CASE("the first WATCH of an absent key has removals remembered", "[connection]") {
  Client client;
  client.send("WATCH k\r\nMULTI\r\nSET k v\r\nEXEC\r\n");
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].type == OperationType::kTrackRemovals);
  client.db.apply_next();
  client.db.read_next();
  client.send("");
  CHECK(client.got() == "+OK\r\n+OK\r\n+QUEUED\r\n");
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].arguments ==
        std::vector<std::string>{"1", "k", "0", "0", "1", "0", "0", "0", "3", "SET", "k", "v"});
}

TEST_CASE("a reply of a transaction may be larger than any request", "[connection]") {
  Client client;
  client.send("MULTI\r\nGETDEL k\r\nEXEC\r\n");
  const std::string value(9 << 20, 'v');
  client.db.apply_next(
      {Outcome::Kind::kReply, 0, "$" + std::to_string(value.size()) + "\r\n" + value + "\r\n"});
  CHECK(client.got().size() > value.size());
}

TEST_CASE("a transaction is limited by what it uses, not by what it could use", "[connection]") {
  Client client;
  client.send("MULTI\r\n");
  for (int i = 0; i < 10'000; ++i) client.send("GETDEL k\r\n");
  client.send("EXEC\r\n");
  CHECK(client.db.proposed.size() == 1);
  client.db.apply_next({Outcome::Kind::kLimitExceeded, 0, {}});
  CHECK_THAT(client.got(),
             EndsWith("\r\n-" + kv::limit_error_text(Outcome::kOutOfMemory, nullptr, {}) + "\r\n"));
}

TEST_CASE("after a WATCH that failed, EXEC does nothing", "[connection]") {
  for (const char* forget : {"", "UNWATCH\r\n"}) {
    Client client;
    client.db.has_lease = false;
    client.send("WATCH k\r\n");
    client.db.fail_next_read(Refusal::kNoQuorum);
    client.got();
    client.send(std::string(forget) + "MULTI\r\nSET k v\r\nEXEC\r\n");
    const bool refused = client.got().find("EXECABORT") != std::string::npos;
    CHECK(refused == (*forget == '\0'));
    CHECK(client.db.proposed.empty() == refused);
  }
}

TEST_CASE("so many keys can be watched, and no more", "[connection]") {
  Client client;
  std::string watch = "WATCH";
  for (std::size_t i = 0; i <= TransactionQueue::kMaxWatchedKeys; ++i) watch += " k";
  client.send(watch + "\r\nMULTI\r\nSET k v\r\nEXEC\r\n");
  CHECK_THAT(client.got(), StartsWith("-ERR too many watched keys"));
  CHECK(client.db.proposed.empty());
}

// Found by the simulator: a GET that overtook the WATCH before it saw less than EXEC went by.
TEST_CASE("a read after WATCH never returns an older state than WATCH has seen", "[connection]") {
  Client client;
  client.db.memory.set("k", "old");
  client.db.memory.answer = Lookup::kNotInMemory;
  client.send("WATCH k\r\n");
  client.db.memory.answer = Lookup::kFound;
  client.send("GET k\r\n");
  client.db.memory.set("k", "new");
  client.db.disk.set("k", "new");
  client.db.finish_disk_reads();
  CHECK(client.got() == "+OK\r\n$3\r\nnew\r\n");
}

TEST_CASE("commands that forget watched keys wait until WATCH is answered", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.db.keep_removals();
  client.send("WATCH k\r\nUNWATCH\r\nMULTI\r\nSET k v\r\nEXEC\r\n");
  CHECK(client.db.proposed.empty());
  client.db.read_next();
  client.send("");
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].arguments[0] == "0");  // nothing is watched
}

TEST_CASE(
    "a transaction with RENAME between slots is refused; an empty one is answered "
    "immediately",
    "[connection]") {
  Client client(RoutingTable(initial_shard_map(2)));
  client.send("MULTI\r\nSET a 1\r\nRENAME a b\r\nEXEC\r\nMULTI\r\nPING\r\nEXEC\r\n");
  CHECK_THAT(client.got(), ContainsSubstring("\r\n-CROSSSLOT "));
  client.send("MULTI\r\nEXEC\r\n");
  CHECK(client.got() == "+OK\r\n*0\r\n");
}

// ---- The end ------------------------------------------------------------------------------------

TEST_CASE("QUIT is answered after earlier requests, and later ones are ignored", "[connection]") {
  Client client;
  client.send("SET k v\r\nQUIT\r\nSET k w\r\n");
  CHECK(client.db.proposed.size() == 1);
  CHECK(client.connection.is_closing());
  CHECK_FALSE(client.connection.are_all_requests_answered());
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n+OK\r\n");
  CHECK(client.connection.are_all_requests_answered());
}

TEST_CASE("broken RESP is answered in its place, then the connection ends", "[connection]") {
  Client client;
  client.send("SET k v\r\n*1\r\n+x\r\nPING\r\n");
  CHECK(client.connection.is_closing());
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n-ERR Protocol error: expected '$', got '+'\r\n");
}

TEST_CASE("a browser that was tricked into calling is hung up on, as Redis does", "[connection]") {
  for (const char* line : {"POST / HTTP/1.1\r\nSET k v\r\n", "Host: 127.0.0.1\r\nSET k v\r\n"}) {
    Client client;
    CHECK(client.send(line).got().empty());
    CHECK(client.connection.is_closing());
    CHECK(client.db.proposed.empty());
  }
}

TEST_CASE("answers after the client has disconnected are discarded", "[connection]") {
  Client client;
  client.send("SET a 1\r\nSET b 2\r\n");
  client.connection.on_disconnected();
  client.db.apply_next();
  CHECK_FALSE(client.connection.are_all_requests_answered());  // somebody still holds a Waiter
  client.db.fail_next(Refusal::kOutcomeUnknown);
  CHECK(client.got().empty());
  CHECK(client.connection.are_all_requests_answered());
  CHECK_FALSE(client.connection.can_process_input());
}

// ---- Elections ----------------------------------------------------------------------------------

TEST_CASE("what would be forwarded waits for a leader, and keeps its order", "[connection]") {
  const std::string write = GENERATE("SET k v", "MULTI\r\nSET k v\r\nEXEC");
  Client client;
  AccessControl& access = client.host.fixed_server.access;
  client.use_forwarding();
  access.should_wait_for_leader = true;
  client.send("PING\r\n" + write + "\r\nPING\r\n");
  CHECK_THAT(client.got(), StartsWith("+PONG\r\n") && !EndsWith("+PONG\r\n+PONG\r\n"));
  CHECK(client.db.proposed.empty());
  CHECK(client.connection.is_paused());
  access.should_wait_for_leader = false;
  client.connection.resume_paused_requests();
  client.turn();
  REQUIRE(client.db.proposed.size() == 1);
  client.db.apply_next({Outcome::Kind::kAborted});
  CHECK_THAT(client.got(), EndsWith("+PONG\r\n"));
}

TEST_CASE("a client that can be redirected waits for a leader only to learn its address",
          "[connection]") {
  Client client;
  client.host.fixed_server.access.should_wait_for_leader = true;
  client.send("CLUSTER SLOTS\r\nDEL k\r\nSENTINEL GET-MASTER-ADDR-BY-NAME m\r\n");
  CHECK(client.db.proposed.size() == 1);
  (void)client.got();
  client.db.apply_next({Outcome::Kind::kInteger, 1});
  CHECK(client.got() == ":1\r\n");
  client.host.fixed_server.access.should_wait_for_leader = false;
  client.connection.resume_paused_requests();
  CHECK(client.got() == "*2\r\n$8\r\n10.0.0.2\r\n$4\r\n6380\r\n");
}

TEST_CASE("a forwarded read is repeated if it reached a node that no longer leads",
          "[connection]") {
  Client client;
  AccessControl& access = client.host.fixed_server.access;
  client.use_forwarding();
  client.db.has_lease = false;
  client.db.memory.set("k", "v");
  client.send("GET k\r\n");
  SECTION("another one is known already") { client.db.fail_next_read(Refusal::kNotLeader); }
  SECTION("an election is under way") {
    access.should_wait_for_leader = true;
    client.db.fail_next_read(Refusal::kNotLeader);
    client.db.tick();
    CHECK(client.db.reads.empty());
    access.should_wait_for_leader = false;
    client.db.tick();
  }
  client.db.finish_disk_reads();  // what was posted
  CHECK(client.got().empty());
  client.db.read_next();
  CHECK(client.got() == "$1\r\nv\r\n");
}

TEST_CASE("a write that nobody has executed is repeated, and later requests come after it",
          "[connection]") {
  const std::string write = GENERATE("INCR k", "EVALSHA 0123456789012345678901234567890123456789 0",
                                     "MULTI\r\nINCR k\r\nEXEC");
  Client client;
  client.use_forwarding();
  client.send(write + "\r\n");
  REQUIRE(client.db.proposed.size() == 1);
  const auto arguments = client.db.proposed[0].arguments;
  (void)client.got();
  client.db.fail_next(Refusal::kNotLeader);
  client.send("PING\r\n");
  client.db.finish_disk_reads();  // what was posted
  REQUIRE(client.db.proposed.size() == 1);
  CHECK(client.db.proposed[0].arguments == arguments);
  Outcome outcome{Outcome::Kind::kReply};
  outcome.reply = ":1\r\n";
  client.db.apply_next(outcome);
  CHECK_THAT(client.got(), EndsWith(":1\r\n+PONG\r\n"));
}

TEST_CASE("repeated writes wait for room in the new leader's log", "[connection]") {
  Client client;
  client.use_forwarding();
  client.send("SET k 1\r\nSET k 2\r\n");
  client.db.log_full = true;
  for (int write = 0; write < 2; ++write) client.db.fail_next(Refusal::kNotLeader);
  client.db.tick();
  CHECK(client.db.proposed.empty());
  client.db.log_full = false;
  for (const std::string value : {"1", "2"}) {
    client.db.tick();
    REQUIRE(client.db.proposed.size() == 1);
    CHECK(client.db.proposed[0].arguments[1] == value);
    client.db.apply_next();
  }
  CHECK(client.got() == "+OK\r\n+OK\r\n");
}

TEST_CASE("a write that is repeated counts as memory once", "[connection]") {
  Client client;
  client.use_forwarding();
  client.send(bulk_command({"SET", "k", std::string(10'000, 'v')}));
  const std::size_t memory_bytes = client.connection.memory_bytes();
  for (int i = 0; i < 10; ++i) {
    client.db.fail_next(Refusal::kNotLeader);
    client.db.finish_disk_reads();  // what was posted
    client.db.tick();
    REQUIRE(client.db.proposed.size() == 1);
    CHECK(client.connection.memory_bytes() == memory_bytes);
  }
}

TEST_CASE("a write is not repeated if it may have happened", "[connection]") {
  Client client;
  client.use_forwarding();
  client.send("INCR k\r\n");
  client.db.fail_next(Refusal::kOutcomeUnknown);
  client.db.finish_disk_reads();
  CHECK(client.db.proposed.empty());
  CHECK_THAT(client.got(), StartsWith("-REFUSED "));
}

TEST_CASE("the writes of a pipeline are repeated in their order when all were refused",
          "[connection]") {
  Client client;
  client.use_forwarding();
  client.send("SET a 1\r\nSET a 2\r\n");
  const auto proposed = client.db.proposed;
  client.db.fail_next(Refusal::kNotLeader);
  client.send("SET a 3\r\n");
  client.db.tick();
  REQUIRE(client.db.proposed.size() == 1);  // the second one is still under way
  client.db.fail_next(Refusal::kNotLeader);
  client.db.tick();
  CHECK(proposed[0].arguments != proposed[1].arguments);
  for (const auto& each : proposed) {
    REQUIRE(client.db.proposed.size() == 1);
    CHECK(client.db.proposed[0].arguments == each.arguments);
    client.db.apply_next({});
    client.db.tick();
  }
  CHECK(client.got() == "+OK\r\n+OK\r\n");
}

TEST_CASE("a read does not overtake a write that was refused during a handover", "[connection]") {
  Client client;
  client.use_forwarding();
  client.send("SET a 1\r\nGET a\r\n");
  client.db.fail_next(Refusal::kNotLeader);
  client.db.tick();
  REQUIRE(client.db.proposed.size() == 1);
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n$1\r\n1\r\n");
}

TEST_CASE("a write is not repeated if a later one may have been executed", "[connection]") {
  Client client;
  client.use_forwarding();
  client.send("SET a 1\r\nSET a 2\r\n");
  client.db.fail_next(Refusal::kNotLeader);
  GENERATE(false, true) ? client.db.fail_next(Refusal::kOutcomeUnknown) : client.db.apply_next({});
  client.db.tick();
  CHECK(client.db.proposed.empty());
  CHECK_THAT(client.got(), StartsWith("-REFUSED "));
}

TEST_CASE("a read is not repeated for ever, nor for a client that can be redirected",
          "[connection]") {
  Client client;
  client.db.has_lease = false;
  const bool is_redirected = GENERATE(false, true);
  if (!is_redirected) client.use_forwarding();
  client.send("GET k\r\n");
  int failed = 0;
  for (; !client.db.reads.empty(); ++failed) {
    REQUIRE(failed < 100);
    client.db.fail_next_read(Refusal::kNotLeader);
    client.host.fixed_server.clock_ms += 50;
    client.db.finish_disk_reads();
    client.db.tick();
  }
  CHECK((failed == 1) == is_redirected);
  CHECK_THAT(client.got(), StartsWith("-REFUSED "));
}

TEST_CASE("a node that stops refuses at once, and hangs up on clients that can't be redirected",
          "[connection]") {
  const std::string request = GENERATE("INCR k", "GET k", "MULTI\r\nINCR k\r\nEXEC");
  const bool is_redirected = GENERATE(false, true);
  Session session = Client::session_of(7);
  session.wants_forwarding = !is_redirected;
  session.closes_on_unknown_outcome = true;
  Client client(session);
  client.db.has_lease = false;
  client.send("PING\r\n");
  CHECK_THAT(client.got(), EndsWith("+PONG\r\n"));
  client.host.fixed_server.is_shutting_down = true;
  client.db.refusal = Refusal::kNotLeader;
  client.send(request + "\r\n");
  client.db.finish_disk_reads();  // what was posted
  const std::string got = client.got();
  CHECK((got.find("-REFUSED ") != std::string::npos) == is_redirected);
  CHECK(client.connection.is_closing() != is_redirected);
  CHECK(client.connection.are_all_requests_answered());
}

TEST_CASE("a read that waits for a leader ends with its client", "[connection]") {
  Client client;
  client.use_forwarding();
  client.db.has_lease = false;
  client.send("WATCH k\r\n");
  client.host.fixed_server.access.should_wait_for_leader = true;
  client.db.fail_next_read(Refusal::kNotLeader);
  CHECK_FALSE(client.connection.are_all_requests_answered());
  client.connection.on_disconnected();
  CHECK(client.connection.are_all_requests_answered());
}

// ---- Bounds -------------------------------------------------------------------------------------

TEST_CASE("errors about limits name the setting, also where the size is known late",
          "[connection]") {
  Client client;
  client.send("APPEND k v\r\n");
  Outcome outcome{Outcome::Kind::kReply};
  outcome.reply = kv::kValueTooLargeReply;
  client.db.apply_next(outcome);
  CHECK_THAT(client.got(),
             StartsWith("-ERR value too large: limits.max_value_size_bytes is 65536;"));
  client.send("*1\r\n$9000000\r\n");
  CHECK_THAT(client.got(), StartsWith("-ERR request too large: limits.max_request_size_bytes is "));
}

TEST_CASE("a client with too many requests under way is not read from", "[connection]") {
  Client client;
  std::string lines;
  for (std::size_t i = 0; i < InFlightRequests::Replies::kMaxReplies + 100; ++i)
    lines += "DEL k\r\n";
  client.send(lines);
  CHECK(client.db.proposed.size() == InFlightRequests::Replies::kMaxReplies);
  CHECK_FALSE(client.connection.can_process_input());
  client.db.apply_next({Outcome::Kind::kInteger, 0});
  client.turn();
  CHECK(client.db.proposed.size() == InFlightRequests::Replies::kMaxReplies);
  while (!client.db.proposed.empty()) {
    client.db.apply_next({Outcome::Kind::kInteger, 0});
    client.turn();
  }
  CHECK(client.got().size() == 4 * (InFlightRequests::Replies::kMaxReplies + 100));
}

TEST_CASE("values under way are bounded by their bytes", "[connection]") {
  Client client;
  const std::string request = bulk_command({"SET", "k", std::string(65'536, 'v')});
  std::string lines;
  for (int i = 0; i < 200; ++i) lines += request;
  client.send(lines);
  CHECK(client.db.proposed.size() <= InFlightRequests::Replies::kMaxReservedBytes / 65'536 + 1);
  CHECK_FALSE(client.connection.can_process_input());
}

// Small requests, large replies: the room must be taken before the replies come.
TEST_CASE("reads that wait are bounded by the replies they may bring", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.db.memory.set("k", std::string(65'536, 'v'));
  std::string lines;
  for (int i = 0; i < 1000; ++i) lines += "GET k\r\n";
  client.send(lines);
  CHECK(client.db.reads.size() <= InFlightRequests::Replies::kMaxReservedBytes / 65'536 + 1);
  CHECK_FALSE(client.connection.can_process_input());
  std::size_t size_bytes = 0;
  while (!client.db.reads.empty()) {
    while (!client.db.reads.empty()) client.db.read_next();  // all are answered at once
    size_bytes += client.got().size();
  }
  CHECK(client.connection.are_all_requests_answered());
  CHECK(size_bytes == 1000 * (65'536 + 10));
}

TEST_CASE("a client that has disconnected leaves no output in memory", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.db.memory.set("k", std::string(65'536, 'v'));
  std::string lines;
  for (int i = 0; i < 40; ++i) lines += "GET k\r\n";
  client.send(lines);
  while (!client.db.reads.empty()) client.db.read_next();
  CHECK(client.connection.memory_bytes() > 40 * 65'536);
  client.connection.on_disconnected();
  CHECK(client.connection.are_all_requests_answered());
  CHECK(client.connection.memory_bytes() < 100);
}

TEST_CASE("a client that does not read its replies is read from all the same, and they are counted",
          "[connection]") {
  Client client;
  client.db.memory.set("k", std::string(65'536, 'v'));
  std::string lines;
  for (int i = 0; i < 1000; ++i) lines += "GET k\r\n";
  constexpr std::size_t kRepliesBytes = 1000 * (65'536 + 10);
  const std::size_t used = client.connection.process_input(lines);
  // One look at a client makes little of them, so that the server can stop it.
  CHECK(client.connection.memory_bytes() <
        2 * InFlightRequests::Replies::kBlockSizeBytes + 140'000);
  client.send(std::string_view(lines).substr(used));
  CHECK(client.input.empty());
  CHECK(client.connection.output_bytes() >= kRepliesBytes);
  CHECK(client.got().size() == kRepliesBytes);
  client.connection.free_spare_memory();
  CHECK(client.connection.output_bytes() < 100);
}

// With room for the largest value for each read, a pipeline would have one read under way.
TEST_CASE("where large values are allowed, small replies make room for more reads",
          "[connection]") {
  kv::Limits limits;
  limits.max_value_size_bytes = 16 << 20;
  Client client(Client::session_of(7), limits);
  client.db.has_lease = false;
  client.db.memory.set("k", "v");
  std::string lines;
  for (int i = 0; i < 100; ++i) lines += "GET k\r\n";
  client.send(lines);
  CHECK(client.db.reads.size() == 1);
  for (int i = 0; i < 20; ++i) {
    client.db.read_next();
    client.turn();
  }
  CHECK(client.db.reads.size() == 8);
  client.db.memory.set("k", std::string(10 << 20, 'v'));
  for (int i = 0; i < 2; ++i) {
    client.db.read_next();
    client.turn();
  }
  CHECK(client.db.reads.size() == 7);  // the reply to the last one may be as large
}

TEST_CASE("the room for a value grows at once, and shrinks slowly to a 32nd of the limit",
          "[connection]") {
  ValueSizeEstimate large(16 << 20);
  CHECK(large.bytes() == 16 << 20);
  large.record_reply(5, 1);
  CHECK(large.bytes() == 8 << 20);
  for (int i = 0; i < 10; ++i) large.record_reply(5, 1);
  CHECK(large.bytes() == 512 << 10);
  large.record_reply(30 << 20, 3);
  CHECK(large.bytes() == 10 << 20);
  ValueSizeEstimate usual(65'536);
  usual.record_reply(5, 1);
  CHECK(usual.bytes() == 65'536);
}

TEST_CASE("room for the old values that writes return is taken before they are under way",
          "[connection]") {
  const auto [write, values] = GENERATE(table<std::string, std::size_t>({
      {"GETEX k PERSIST", 1},
      {"GETDEL k", 1},
      {"GETSET k v", 1},
      {"SET k v GET", 1},
      {"MULTI\r\nGETDEL a\r\nGETDEL b\r\nGETDEL c\r\nGETDEL d\r\nEXEC", 4},
  }));
  Client client;
  for (int i = 0; i < 100; ++i) {  // so that it may pipeline transactions
    client.send("SUNIONSTORE a b\r\n").db.apply_next({Outcome::Kind::kReply, 0, ":0\r\n"});
  }
  std::string lines;
  for (int i = 0; i < 1000; ++i) lines += write + "\r\n";
  client.send(lines);
  CHECK(client.db.proposed.size() ==
        InFlightRequests::Replies::kMaxReservedBytes / 65'536 / values);
  Outcome old{Outcome::Kind::kReply};
  for (std::size_t i = 0; i < values; ++i)
    old.reply += "$65536\r\n" + std::string(65'536, 'v') + "\r\n";
  client.db.apply_next(old);
  CHECK(client.connection.memory_bytes() > 65'536);
}

TEST_CASE("writes that return no value are under way by thousands", "[connection]") {
  const std::string write = GENERATE("SET k v EX 10", "EXPIRE k 10", "APPEND k v", "DEL k");
  Client client;
  std::string lines;
  for (int i = 0; i < 1000; ++i) lines += write + "\r\n";
  client.send(lines);
  CHECK(client.db.proposed.size() == 1000);
}

TEST_CASE("while memory is short, a read that waited waits on", "[connection]") {
  Client client;
  client.db.memory.set("k", "v");
  client.db.has_lease = false;
  client.send("GET k\r\n");
  client.host.memory_is_there = false;
  client.db.read_next();
  CHECK(client.got().empty());
  client.host.memory_is_there = true;
  client.db.finish_disk_reads();  // what was posted
  client.db.read_next();
  CHECK(client.got() == "$1\r\nv\r\n");
}

TEST_CASE("while memory is short, reads of a pipeline wait", "[connection]") {
  Client client(
      RoutingTable(initial_shard_map(2)));  // so that the read does not wait for the write
  client.db.memory.set("k", "v");
  client.host.memory_is_there = false;
  client.send("SET x 1\r\nGET k\r\n");
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n");
  client.host.memory_is_there = true;
  client.db.finish_disk_reads();  // what was posted
  client.db.read_next();
  CHECK(client.got() == "$1\r\nv\r\n");
}

TEST_CASE("a reply that would be too long for its client is an error", "[connection]") {
  Client client;
  client.host.longest_reply = 100'000;
  for (auto* map : {&client.db.memory, &client.db.disk}) map->set("k", std::string(65'536, 'v'));
  client.send("MGET k k k\r\n");
  client.db.finish_disk_reads();  // a brief read
  client.db.finish_disk_reads();
  CHECK_THAT(client.got(), StartsWith("-ERR reply too large"));
  CHECK(client.send("MGET k x\r\n").got().size() == 65'536 + 19);
}

TEST_CASE("a large read is left to the pool, though everything is in memory", "[connection]") {
  Client client;
  for (auto* map : {&client.db.memory, &client.db.disk}) map->set("k", std::string(65'536, 'v'));
  std::string line = "MGET";
  for (int i = 0; i < 30; ++i) line += " k";
  CHECK(client.send(line + "\r\n").got().empty());
  client.db.finish_disk_reads();
  CHECK(client.got().empty());  // it is also too large for a brief read
  client.db.finish_disk_reads();
  CHECK(client.got().size() > 30 * 65'536);
}

TEST_CASE("queued commands and watched keys count as memory until EXEC is done", "[connection]") {
  Client client;
  client.db.memory.set("a", "v");
  client.send("WATCH a\r\nMULTI\r\n" + bulk_command({"SET", "k", std::string(50'000, 'v')}));
  CHECK(client.connection.memory_bytes() > 50'000);
  client.send("EXEC\r\n");
  CHECK(client.connection.memory_bytes() > 50'000);
  client.db.apply_next({Outcome::Kind::kAborted, 0, {}});
  (void)client.got();
  CHECK(client.connection.memory_bytes() < 1000);
}

TEST_CASE("the client is not read from while many writes wait for a read", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.send("GET a\r\n");
  const std::string write = bulk_command({"SET", "k", std::string(50'000, 'v')});
  for (int i = 0; i < 100 && client.connection.can_process_input(); ++i) client.send(write);
  CHECK(!client.connection.can_process_input());
  CHECK(client.db.proposed.empty());
}

TEST_CASE("a write starts when all reads before it have ended, however they end", "[connection]") {
  Client client;
  client.db.has_lease = false;
  client.send("GET a\r\nGET b\r\nSET k v\r\n");
  CHECK(client.db.proposed.empty());
  client.db.read_next();
  CHECK(client.db.proposed.empty());
  client.db.fail_next_read(Refusal::kTimeout);
  CHECK(client.db.proposed.size() == 1);
}

// ---- Administration -----------------------------------------------------------------------------

namespace {

// A client whose own address and the one it connected to are given.
struct Administrator : Client {
  explicit Administrator(const std::string& address = "127.0.0.1:50000",
                         const std::string& local_address = "127.0.0.1:6379")
      : Client(session_at(address, local_address)) {}
  static Session session_at(const std::string& address, const std::string& local_address) {
    Session session = session_of(8);
    session.address = address;
    session.local_address = local_address;
    return session;
  }
};

}  // namespace

TEST_CASE("administration commands are answered when the cluster has carried them out",
          "[connection]") {
  Administrator client;
  client.send("SESHAT.LEAVE 3 force\r\nseshat.promote 4\r\nPING\r\n");
  CHECK(client.got().empty());
  REQUIRE(client.db.administered.size() == 2);
  CHECK(client.db.administered[0].request == AdminRequest{AdminAction::kLeave, NodeId{3}, true});
  CHECK(client.db.administered[1].request == AdminRequest{AdminAction::kPromote, NodeId{4}, false});
  client.db.finish_admin(call_reply(CallStatus::kAccepted));
  CHECK(client.got() == "+OK\r\n");
  CHECK_FALSE(client.connection.are_all_requests_answered());
  client.db.finish_admin(call_reply(CallStatus::kRefused, "node 4 is no member"));
  CHECK(client.got() == "-ERR node 4 is no member\r\n+PONG\r\n");
  CHECK(client.connection.are_all_requests_answered());
}

TEST_CASE("an answer that comes before administer() returns keeps its place", "[connection]") {
  Administrator client;
  client.db.admin_reply = call_reply(CallStatus::kNotReady, "a change is under way");
  client.send("SET k v\r\nSESHAT.SNAPSHOT\r\nPING\r\n");
  CHECK(client.got().empty());
  client.db.apply_next();
  CHECK(client.got() == "+OK\r\n-TRYAGAIN a change is under way\r\n+PONG\r\n");
}

TEST_CASE("administration continues after its client has disconnected", "[connection]") {
  Administrator client;
  client.send("SESHAT.TRANSFER-LEADER 2\r\n");
  client.connection.on_disconnected();
  CHECK_FALSE(client.connection.are_all_requests_answered());  // so that the server keeps it
  client.db.finish_admin(call_reply(CallStatus::kAccepted));
  CHECK(client.connection.are_all_requests_answered());
  CHECK(client.got().empty());
}

TEST_CASE("a backup ends with its connection, also if it had not begun yet", "[connection]") {
  Administrator client;
  client.send("SESHAT.BACKUP BEGIN\r\n");
  client.host.fixed_server.backups.begin_next(5);
  CHECK_THAT(client.got(), StartsWith("*12\r\n$7\r\ncluster\r\n"));
  client.send("SESHAT.BACKUP BEGIN\r\n");
  CHECK(client.host.fixed_server.backups.ended == std::vector<std::uint64_t>{5});
  client.connection.on_disconnected();
  CHECK_FALSE(client.connection.are_all_requests_answered());
  client.host.fixed_server.backups.begin_next(6);
  CHECK(client.connection.are_all_requests_answered());
  CHECK(client.host.fixed_server.backups.ended == std::vector<std::uint64_t>{5, 6});
}

TEST_CASE("SYNC sends an RDB file between two marks, and ends the connection", "[connection]") {
  Administrator client;
  client.send("REPLCONF capa eof\r\nREPLCONF rdb-only 1\r\nSYNC\r\n");
  CHECK(client.got() == "+OK\r\n+OK\r\n");
  for (const std::string_view key : {"a", "b"}) {
    backup::append_record({0, backup::RecordType::kString, key, "value"},
                          client.host.fixed_server.backups.pieces.emplace_back());
  }
  client.host.fixed_server.backups.begin_next(5);
  const std::string got = client.got();
  REQUIRE(got.size() > 100);
  CHECK(got.starts_with("$EOF:"));
  const std::string mark = got.substr(5, 40);
  CHECK(got.substr(45, 11) == "\r\nREDIS0010");
  CHECK_THAT(got, ContainsSubstring(std::string("\0\1a\5value\0\1b\5value\xff", 19)));
  CHECK(got.ends_with(mark));
  CHECK(client.host.fixed_server.backups.ended == std::vector<std::uint64_t>{5});
  CHECK(client.connection.is_closing());
}

TEST_CASE("a replica gets no copy without the writes that follow it", "[connection]") {
  Administrator client;
  client.send("REPLCONF listening-port 6380\r\nREPLCONF capa eof capa psync2\r\nSYNC\r\n");
  const std::string got = client.got();
  CHECK_THAT(got, StartsWith("+OK\r\n+OK\r\n-ERR a replica must use PSYNC"));
  CHECK(client.host.fixed_server.backups.to_begin.empty());
}

TEST_CASE("without a password, changes are for clients of this machine", "[connection]") {
  const auto is_allowed = [](const std::string& address, const std::string& local_address) {
    Administrator client(address, local_address);
    client.db.admin_reply = call_reply(CallStatus::kAccepted);
    client.send("SESHAT.LEAVE 3\r\n");
    const std::string got = client.got();
    if (got == "+OK\r\n") return true;
    CHECK(got ==
          "-DENIED SESHAT.LEAVE is allowed from this machine only while no password is set: log in "
          "to the machine of any node and send it from there, to an address of that machine\r\n");
    CHECK(client.db.administered.empty());
    return false;
  };
  CHECK(is_allowed("127.0.0.1:50000", "127.0.0.1:6379"));
  CHECK(is_allowed("127.0.0.1:50000", "127.0.0.2:6379"));
  CHECK(is_allowed("[::1]:50000", "[::1]:6379"));
  CHECK(is_allowed("[::ffff:127.0.0.1]:50000", "[::ffff:127.0.0.1]:6379"));
  CHECK(is_allowed("10.0.0.1:50000", "10.0.0.1:6379"));
  CHECK(is_allowed("[fe80::1%eth0]:50000", "[fe80::1%eth0]:6379"));
  CHECK_FALSE(is_allowed("10.0.0.2:50000", "10.0.0.1:6379"));
  CHECK_FALSE(is_allowed("10.0.0.2:50000", "127.0.0.1:6379"));
  CHECK_FALSE(is_allowed("127.0.0.1:50000", "10.0.0.1:6379"));
  CHECK_FALSE(is_allowed("[::ffff:10.0.0.2]:50000", "[::ffff:10.0.0.1]:6379"));
  CHECK_FALSE(is_allowed("[::11]:50000", "[::1]:6379"));
  CHECK_FALSE(is_allowed("", ""));
}

TEST_CASE("everybody may look at the cluster", "[connection]") {
  Administrator client("10.0.0.2:50000", "10.0.0.1:6379");
  client.send("SESHAT.MEMBERS\r\nSESHAT.STATUS\r\n");
  CHECK(client.got() == "*0\r\n*0\r\n");
}

TEST_CASE("administration commands with wrong arguments are not sent to the cluster",
          "[connection]") {
  Administrator client;
  client.send("SESHAT.LEAVE three\r\n");
  CHECK(client.got() ==
        "-ERR invalid node id 'three': must be a number from 1 to 9223372036854775807; "
        "SESHAT.MEMBERS lists the members\r\n");
  for (const std::string id : {"0", "-1", "9223372036854775808", "1.5", "''"}) {
    client.send("SESHAT.PROMOTE " + id + "\r\n");
    CHECK_THAT(client.got(), StartsWith("-ERR invalid node id "));
  }
  client.send("SESHAT.LEAVE 3 FORCED\r\n");
  CHECK(client.got() == "-ERR syntax error at 'FORCED': SESHAT.LEAVE node-id [FORCE]\r\n");
  client.send("SESHAT.LEAVE 3 FORCE now\r\n");
  CHECK(client.got() == "-ERR syntax error at 'now': SESHAT.LEAVE node-id [FORCE]\r\n");
  client.send("SESHAT.TRANSFER-LEADER 3 FORCE\r\nSESHAT.SNAPSHOT 1\r\n");
  CHECK(client.got() ==
        "-ERR syntax error: SESHAT.TRANSFER-LEADER node-id [SHARD shard]\r\n"
        "-ERR wrong number of arguments for 'seshat.snapshot' command\r\n");
  CHECK(client.db.administered.empty());
}

// ---- Whatever comes -----------------------------------------------------------------------------

TEST_CASE("cut anywhere, the same requests get the same replies", "[connection]") {
  const std::string wire = bulk_command({"SET", "k", "a\r\nb"}) + "GET k\r\nPING\r\n\r\n" +
                           bulk_command({"NOSUCH", ""}) + "DEL k x\r\n" +
                           bulk_command({"GET", "k"});
  const auto reply_to = [&](std::size_t cut) {
    Client client;
    const auto serve = [&](std::string_view part) {
      client.send(part);
      while (!client.db.proposed.empty() || !client.db.reads.empty()) {
        client.db.proposed.empty() ? client.db.read_next() : client.db.apply_next();
        client.turn();
      }
    };
    serve(std::string_view(wire).substr(0, cut));
    serve(std::string_view(wire).substr(cut));
    return client.got();
  };
  const std::string whole = reply_to(0);
  for (std::size_t cut = 1; cut < wire.size(); ++cut) CHECK(reply_to(cut) == whole);
}

TEST_CASE("every request gets one reply, in order, whatever Raft and the disk do", "[connection]") {
  for (std::uint64_t seed = 1; seed <= 200; ++seed) {
    std::mt19937_64 random(seed);
    Client client;
    std::uint64_t sent = 0;
    const auto act = [&](std::uint64_t action) {
      client.db.has_lease = random() % 2 == 0;
      client.db.memory.answer = random() % 3 == 0 ? Lookup::kNotInMemory : Lookup::kFound;
      if (action == 0 && !client.db.proposed.empty()) client.db.apply_next();
      if (action == 1 && !client.db.proposed.empty()) client.db.fail_next(Refusal::kOutcomeUnknown);
      if (action == 2 && !client.db.reads.empty()) client.db.read_next();
      if (action == 3) client.db.finish_disk_reads();
      const std::vector<std::string> lines = {"SET k v", "GET k", "EXISTS k", "PING", "NOSUCH"};
      if (action > 3)
        client.input += lines[random() % 5] + "\r\nECHO " + std::to_string(sent++) + "\r\n";
      client.turn();
    };
    for (int step = 0; step < 200; ++step) act(random() % 8);
    for (int step = 0; step < 5000 && !client.input.empty(); ++step) act(random() % 4);
    for (int step = 0; step < 5000 && !client.connection.are_all_requests_answered(); ++step)
      act(random() % 4);
    const std::string got = client.got();
    std::size_t at = 0;
    for (std::uint64_t i = 0; i < sent; ++i) {  // each echo is there, after the one before it
      const std::string text = std::to_string(i);
      at = got.find("$" + std::to_string(text.size()) + "\r\n" + text + "\r\n", at);
      REQUIRE(at != std::string::npos);
    }
  }
}

TEST_CASE("a command is refused until the cluster has its first version", "[connection]") {
  Client client;
  Session session;
  ReplyQueue<Request> replies;
  InFlightRequests requests(client.host, session, replies);
  RequestExecutor executor(requests);
  const std::vector<std::string_view> args = {"INCR", "n"};
  Command newer = *kv::find(args);
  newer.min_cluster_version = ClusterVersion::kNewest;
  client.db.version = ClusterVersion::kPrevious;
  executor.execute(newer, args);
  CHECK(client.db.proposed.empty());
  client.db.version = ClusterVersion::kNewest;
  executor.execute(newer, args);
  REQUIRE(client.db.proposed.size() == 1);
  client.db.apply_next();
}

TEST_CASE("the error says which node was built without Lua", "[connection]") {
  if (tests::skips(script::kIsLuaAvailable ? std::nullopt : std::optional("built without Lua")))
    return;
  Client client;
  client.db.has_lua = false;
  MemberStatus& member = client.host.fixed_server.status.members.emplace_back();
  member.info.id = NodeId{3};
  member.info.capabilities = kCanRunCommands;
  CHECK_THAT(client.send("SCRIPT LOAD return\r\n").got(),
             StartsWith("-ERR scripts need Lua on every node, but node 3 has none"));
}

// A log entry that one node can't apply would stop it.

}  // namespace seshat::connection_test
