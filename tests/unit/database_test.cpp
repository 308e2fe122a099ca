#include "seshat/database.hpp"

#include <atomic>
#include <chrono>
#include <future>
#include <map>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "support/catch.hpp"
#include "support/eventually.hpp"
#include "support/sockets.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::tests::database_test {
namespace {

using namespace std::chrono_literals;
using Reason = DatabaseError::Reason;

Database opened(Database::Options options) {
  options.log_level = LogLevel::kError;
  auto database = Database::open(std::move(options));
  if (!database) FAIL(database.error().text);
  return std::move(*database);
}

Database opened(const std::string& data_dir) {
  return opened(Database::Options{.data_dir = data_dir});
}

template <class T>
T value_of(Database::Result<T> result) {
  if (!result) FAIL(result.error().text);
  return std::move(*result);
}

template <class T>
std::optional<Reason> reason_of(const Database::Result<T>& result) {
  return result ? std::nullopt : std::optional(result.error().reason);
}

bool accepts_connections(Port port) {
  const Socket socket = tcp_socket();
  const sockaddr_in address = loopback(port);
  return ::connect(socket.fd(), reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0;
}

TEST_CASE("a database keeps what was written when it is closed and opened again",
          "[database][waits]") {
  const TemporaryDir dir;
  {
    Database db = opened(dir / "data");
    CHECK(db.set("kept", "value"));
    CHECK(db.set("removed", "value"));
    CHECK(value_of(db.remove("removed")));
    CHECK_FALSE(value_of(db.remove("removed")));
  }
  const Database db = opened(dir / "data");
  CHECK(value_of(db.get("kept")) == "value");
  CHECK(value_of(db.exists("kept")));
  CHECK(value_of(db.get("removed")) == std::nullopt);
  CHECK_FALSE(value_of(db.exists("removed")));
}

TEST_CASE("a key with an expiry time is gone when its time is over", "[database][waits]") {
  const TemporaryDir dir;
  Database db = opened(dir / "data");
  CHECK(db.set("short", "value", 50ms));
  CHECK(db.set("long", "value", 1h));
  CHECK(eventually([&] { return value_of(db.get("short")) == std::nullopt; }));
  CHECK(value_of(db.get("long")) == "value");
}

TEST_CASE("a batch is written as a whole or not at all", "[database][waits]") {
  const TemporaryDir dir;
  Database db = opened(dir / "data");
  CHECK(db.set("old", "value"));
  Database::Batch batch;
  batch.set("one", "1").set("two", "2").remove("old");
  CHECK(db.write(batch));
  CHECK(value_of(db.scan("")) == Database::Rows{{"one", "1"}, {"two", "2"}});

  for (const auto time : {std::chrono::milliseconds(-1), std::chrono::milliseconds::max()})
    CHECK(reason_of(db.write(Database::Batch().remove("one").set("two", "x", time))) ==
          Reason::kRefused);
  batch.set("three", "3").set(std::string(10'000, 'k'), "its key is too long");
  CHECK(reason_of(db.write(batch)) == Reason::kRefused);
  CHECK(value_of(db.scan("")) == Database::Rows{{"one", "1"}, {"two", "2"}});
}

TEST_CASE("a scan returns every key with the prefix, whatever bytes it has", "[database][waits]") {
  const TemporaryDir dir;
  Database db = opened(dir / "data");
  const std::string prefix = "a*[?\\\r\n";
  Database::Batch batch;
  Database::Rows expected;
  for (int i = 0; i < 2500; ++i) {  // several pages
    batch.set(prefix + std::to_string(i), "value " + std::to_string(i));
    expected[prefix + std::to_string(i)] = "value " + std::to_string(i);
  }
  batch.set("ab[?\\\r\n1", "another prefix").set("b", "another one");
  CHECK(db.write(batch));
  CHECK(value_of(db.scan(prefix)) == expected);
}

TEST_CASE("any Redis command runs, and its errors are values", "[database]") {
  const TemporaryDir dir;
  Database db = opened(dir / "data");
  CHECK(value_of(db.command({"INCR", "visits"})).integer == 1);
  const auto unknown = db.command({"NO-SUCH-COMMAND"});
  REQUIRE(reason_of(unknown) == Reason::kRefused);
  CHECK_THAT(unknown.error().text, ContainsSubstring("unknown command"));
  CHECK_FALSE(unknown.error().may_have_happened());
  CHECK(reason_of(db.command({})) == Reason::kRefused);
}

TEST_CASE("an error says that nothing was done only where that is true", "[database]") {
  const auto may_have_happened = [](const std::string& reply) {
    return database_detail::to_database_error(reply).may_have_happened();
  };
  CHECK_FALSE(may_have_happened("NOQUORUM a majority of the nodes can't be reached"));
  CHECK_FALSE(may_have_happened("ERR value too large"));
  CHECK_FALSE(may_have_happened("ERR timeout is negative"));
  CHECK(may_have_happened("ERR partly done: one step failed"));
  CHECK(may_have_happened("ERR timeout"));
  CHECK(may_have_happened("ERR outcome unknown: leadership was lost"));
  CHECK(
      may_have_happened("ERR the leader's reply is too large to be forwarded; it was carried out"));
}

TEST_CASE("an open database keeps others away from its directory, and the error names it",
          "[database][waits]") {
  const TemporaryDir dir;
  const Database db = opened(dir / "data");
  const auto second = Database::open({.data_dir = dir / "data"});
  REQUIRE_FALSE(second);
  CHECK_THAT(second.error().text, ContainsSubstring(dir / "data"));
  const Database another = opened(dir / "another");
  CHECK(value_of(another.scan("")).empty());
}

TEST_CASE("options are checked by the rules of the configuration", "[database]") {
  const TemporaryDir dir;
  const auto db =
      Database::open({.data_dir = dir / "data", .settings = {{"raft.lease_ms", "290"}}});
  REQUIRE_FALSE(db);
  CHECK(db.error().text.starts_with("raft.lease_ms = 290: must be at most"));
  const auto other = Database::open({.data_dir = dir / "data", .settings = {{"no.such", "1"}}});
  REQUIRE_FALSE(other);
  CHECK(other.error().text == "no.such: unknown setting; seshat.toml.example lists all");
}

TEST_CASE("Redis clients are served at client_addr, and nowhere without it", "[database][waits]") {
  const TemporaryDir dir;
  const Port port = free_port();
  const Database served =
      opened({.data_dir = dir / "served", .client_addr = "127.0.0.1:" + std::to_string(port)});
  CHECK(eventually([&] { return accepts_connections(port); }));
  Database alone = opened(dir / "alone");
  const std::string info = value_of(alone.command({"INFO", "server"})).text;
  CHECK_THAT(info, ContainsSubstring("tcp_port:0\r\n"));
}

TEST_CASE("every callback is called once, also when the database is closed meanwhile",
          "[database][waits]") {
  const TemporaryDir dir;
  constexpr int kOperations = 2000;
  std::atomic<int> succeeded{0};
  std::atomic<int> failed{0};
  {
    Database db = opened(dir / "data");
    for (int i = 0; i < kOperations; ++i) {
      db.set("key " + std::to_string(i), "value", 0ms,
             [&](const Database::Result<void>& done) { ++(done ? succeeded : failed); });
    }
  }
  CHECK(succeeded + failed == kOperations);
  CHECK(value_of(opened(dir / "data").scan("key ")).size() >= static_cast<std::size_t>(succeeded));
}

TEST_CASE("closing a database finishes the operations in progress", "[database]") {
  const TemporaryDir dir;
  constexpr int kOperations = 300;
  std::atomic<int> succeeded{0};
  {
    Database db = opened(dir / "data");
    for (int i = 0; i < kOperations; ++i) {
      db.set("key " + std::to_string(i), "value", 0ms,
             [&](const Database::Result<void>& done) { succeeded += done ? 1 : 0; });
    }
  }
  CHECK(succeeded == kOperations);
}

TEST_CASE("a callback can start operations, and one that waits gets an error", "[database]") {
  const TemporaryDir dir;
  Database db = opened(dir / "data");
  std::promise<std::optional<Reason>> waited;
  std::promise<bool> started;
  db.set("key", "value", 0ms, [&](const Database::Result<void>&) {
    waited.set_value(reason_of(db.get("key")));
    db.exists("key", [&](const Database::Result<bool>& exists) { started.set_value(*exists); });
  });
  CHECK(waited.get_future().get() == Reason::kRefused);
  CHECK(started.get_future().get());
}

TEST_CASE("a node that stops by itself tells the program, and every operation fails from then on",
          "[database]") {
  const TemporaryDir dir;
  std::atomic<int> told{0};
  Database db =
      opened({.data_dir = dir / "data", .on_failure = [&](const std::string&) { ++told; }});
  (void)db.command({"SHUTDOWN"});
  CHECK(eventually([&] { return told == 1; }));
  CHECK(reason_of(db.set("key", "value")) == Reason::kStopped);
}

TEST_CASE("closing a database finishes a slow write, which needs two attempts",
          "[database][waits]") {
  const TemporaryDir dir;
  std::string outcome;
  opened({.data_dir = dir / "data", .settings = {{"limits.max_steps_per_write", "1000000000"}}})
      .command({"EVAL",
                "redis.call('SET', 'k', 'v') for i = 1, 35 do redis.call('GET', 'k') "
                "for j = 1, 1e6 do end end return 'done'",
                "0"},
               [&](const auto& reply) { outcome = reply ? reply->text : reply.error().text; });
  CHECK(outcome == "done");
}

TEST_CASE("the callbacks of a replaced database do not reach its successor", "[database][waits]") {
  const TemporaryDir dir;
  Database db = opened(dir / "old");
  db.command({"BLPOP", "list", "0"},
             [&](const auto&) { db.set("key", "value", 0ms, [](const auto&) {}); });
  db = opened(dir / "new");
  CHECK(db.set("later", "value"));
  CHECK_FALSE(value_of(db.exists("key")));
}

TEST_CASE("an empty log function or callback does not end the process", "[database][waits]") {
  const TemporaryDir dir;
  auto db = Database::open({.data_dir = dir / "data", .log = {}, .log_level = LogLevel::kInfo});
  REQUIRE(db);
  db->command({}, nullptr);
  db->scan("", nullptr);
  db->write(Database::Batch().set("key", "value", -1ms), nullptr);
  db->set("key", "value", 0ms, nullptr);
  CHECK(eventually([&] { return value_of(db->exists("key")); }));
}

TEST_CASE("closing a database ends a blocked command with kStopped", "[database]") {
  const TemporaryDir dir;
  std::optional<Reason> reason;
  opened(dir / "data").command({"BLPOP", "list", "0"}, [&](const auto& reply) {
    reason = reason_of(reply);
  });
  CHECK(reason == Reason::kStopped);
}

TEST_CASE("the error of a script admits that the script may have written", "[database]") {
  const TemporaryDir dir;
  Database db = opened(dir / "data");
  CHECK(reason_of(db.command({"eval", "redis.call('INCR', 'n') error('late')", "0"})) ==
        Reason::kUnknown);
  CHECK(value_of(db.get("n")) == "1");
  CHECK(reason_of(db.command({"EVAL", "not Lua", "0"})) == Reason::kRefused);
  CHECK(reason_of(db.command({"EVALSHA", std::string(40, '0'), "0"})) == Reason::kRefused);
  CHECK(reason_of(db.command({"FCALL", "missing", "0"})) == Reason::kRefused);
}

TEST_CASE("an operation that can never fit is refused, not busy", "[database][waits]") {
  const TemporaryDir dir;
  CHECK(reason_of(opened(dir / "data").set("key", std::string(256U << 20, 'v'))) ==
        Reason::kRefused);
}

TEST_CASE("a scan reads a page that is too large for one request", "[database][waits]") {
  const TemporaryDir dir;
  Database db = opened({.data_dir = dir / "data",
                        .settings = {{"limits.max_key_size_bytes", "4096"},
                                     {"limits.max_request_size_bytes", "131072"}}});
  Database::Rows rows;
  for (int i = 0; i < 50; ++i) rows[std::string(4000, 'k') + std::to_string(i)] = std::to_string(i);
  for (const auto& [key, value] : rows) REQUIRE(db.set(key, value));
  CHECK(value_of(db.scan("")) == rows);
}

TEST_CASE("a script that answers with the code of a node runs only once", "[database]") {
  const TemporaryDir dir;
  Database db = opened(dir / "data");
  const std::string error =
      GENERATE("TRYAGAIN later", "CLUSTERDOWN now", "LOADING x", "NOQUORUM x", "ERR busy");
  CHECK(reason_of(db.command({"EVAL", "redis.call('INCR', 'n') return {err = ARGV[1]}", "0",
                              error})) == DatabaseError::Reason::kUnknown);
  CHECK(value_of(db.get("n")) == "1");
}

// ---- Several nodes ------------------------------------------------------------------------------

std::map<std::uint64_t, std::string> three_members() {
  std::map<std::uint64_t, std::string> members;
  for (std::uint64_t id = 1; id <= 3; ++id) {
    members[id] = "127.0.0.1:" + std::to_string(free_port());
  }
  return members;
}

Database opened_member(const TemporaryDir& dir, std::uint64_t id,
                       const std::map<std::uint64_t, std::string>& members,
                       std::chrono::milliseconds leader_timeout = 30s) {
  return opened({.data_dir = dir / std::to_string(id),
                 .id = id,
                 .internal_addr = members.at(id),
                 .members = members,
                 .leader_timeout = leader_timeout});
}

TEST_CASE("three nodes in one process: each reads what another wrote, and two do without the third",
          "[database][waits]") {
  const TemporaryDir dir;
  const auto members = three_members();
  std::map<std::uint64_t, Database> nodes;
  for (const auto& [id, address] : members) nodes.emplace(id, opened_member(dir, id, members));
  for (auto& [id, node] : nodes) CHECK(node.set("written by " + std::to_string(id), "value"));
  for (auto& [id, node] : nodes) CHECK(value_of(node.scan("written by")).size() == 3);
  nodes.erase(1);
  CHECK(nodes.at(2).set("without", "node 1"));
  CHECK(value_of(nodes.at(3).get("without")) == "node 1");
}

TEST_CASE("a node joins a cluster that is running, and has its data", "[database][waits]") {
  const TemporaryDir dir;
  const auto members = three_members();
  Database first =
      opened({.data_dir = dir / "1", .internal_addr = members.at(1), .leader_timeout = 30s});
  CHECK(first.set("key", "value"));
  Database second = opened({.data_dir = dir / "2",
                            .id = 2,
                            .internal_addr = members.at(2),
                            .join_addr = members.at(1),
                            .leader_timeout = 30s});
  CHECK(value_of(second.get("key")) == "value");
  CHECK(second.set("key", "another value"));
  CHECK(value_of(first.get("key")) == "another value");
}

TEST_CASE("the longest leader_timeout waits for a majority", "[database][waits]") {
  const TemporaryDir dir;
  const auto members = three_members();
  Database first = opened_member(dir, 1, members, std::chrono::milliseconds::max());
  auto written = std::async(std::launch::async, [&] { return first.set("key", "value"); });
  CHECK(written.wait_for(3s) == std::future_status::timeout);
  const Database second = opened_member(dir, 2, members);
  const Database third = opened_member(dir, 3, members);
  CHECK(written.get());
}

TEST_CASE("without a majority nothing is written, and the error says so", "[database][waits]") {
  const TemporaryDir dir;
  const auto members = three_members();
  Database db = opened_member(dir, 1, members, 3s);
  const auto written = db.set("key", "value");
  REQUIRE(reason_of(written) == Reason::kNoMajority);
  CHECK_FALSE(written.error().may_have_happened());
}

}  // namespace
}  // namespace seshat::tests::database_test
