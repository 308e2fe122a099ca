// Where requests spent their time: `seshat trace`, and traces that a collector receives.
#include <algorithm>
#include <asio.hpp>
#include <cstdint>
#include <mutex>
#include <set>
#include <string>
#include <thread>
#include <vector>

#include "harness.hpp"
#include "json.hpp"

namespace seshat::tests::trace_test {
namespace {

// Accepts traces by HTTP, as an OpenTelemetry collector does.
class Collector {
 public:
  Collector() : thread_([this] { serve(); }) {}
  Collector(const Collector&) = delete;
  Collector& operator=(const Collector&) = delete;
  ~Collector() {
    io_.stop();
    thread_.join();
  }
  [[nodiscard]] std::string address() const {
    return "127.0.0.1:" + std::to_string(acceptor_.local_endpoint().port());
  }
  // The bodies of all requests.
  [[nodiscard]] std::vector<std::string> received() const {
    const std::lock_guard lock(mutex_);
    return received_;
  }

 private:
  using Tcp = asio::ip::tcp;

  void serve() {
    accept();
    io_.run();
  }
  void accept() {
    acceptor_.async_accept([this](const asio::error_code& error, Tcp::socket socket) {
      if (!error) answer(socket);
      accept();
    });
  }
  void answer(Tcp::socket& socket) {
    asio::error_code error;
    std::string request;
    const std::size_t head =
        asio::read_until(socket, asio::dynamic_buffer(request), "\r\n\r\n", error);
    const std::string length = "Content-Length: ";
    const std::size_t at = request.find(length);
    if (error || at == std::string::npos) return;
    const std::size_t size = head + std::stoul(request.substr(at + length.size()));
    asio::read(socket, asio::dynamic_buffer(request),
               asio::transfer_exactly(size - std::min(size, request.size())), error);
    asio::write(socket, asio::buffer(std::string("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")),
                error);
    const std::lock_guard lock(mutex_);
    if (request.starts_with("POST /v1/traces HTTP/1.1\r\n")) {
      received_.push_back(request.substr(head));
    }
  }

  asio::io_context io_;
  Tcp::acceptor acceptor_{io_, {asio::ip::address_v4::loopback(), 0}};
  mutable std::mutex mutex_;
  std::vector<std::string> received_;
  std::thread thread_;
};

std::uint64_t number(const Json& json) { return std::stoull(json.text); }

// Runs `seshat trace` at a node. `words`: further flags, then the command.
Finished trace(const Cluster& cluster, int at, const std::vector<std::string>& words) {
  std::vector<std::string> arguments = {"trace", "--addr", cluster.client_addr(at)};
  arguments.insert(arguments.end(), words.begin(), words.end());
  return run_seshat(arguments, 60s);
}

struct Trace {
  std::string reply;
  std::vector<Json> steps;

  // How many nodes have measured a step of this name.
  [[nodiscard]] std::size_t nodes_with(const std::string& name) const {
    std::set<std::string> nodes;
    for (const Json& step : steps) {
      if (step["name"].text == name) nodes.insert(step["node"].text);
    }
    return nodes.size();
  }
  [[nodiscard]] bool has(const std::string& name) const { return nodes_with(name) != 0; }
};

// Also checks that the steps directly below the request add up to its time.
Trace trace_json(const Cluster& cluster, int at, std::vector<std::string> command) {
  command.insert(command.begin(), "--json");
  const Finished traced = trace(cluster, at, command);
  CAPTURE(traced);
  REQUIRE(traced.done());
  const Json json = parse_json(traced.output);
  Trace result{json["reply"].text, json["trace"]["steps"].elements};
  REQUIRE_FALSE(result.steps.empty());
  std::uint64_t sum_us = 0;
  for (const Json& step : result.steps) {
    if (number(step["depth"]) == 1) sum_us += number(step["took_us"]);
  }
  CHECK(sum_us == number(result.steps[0]["took_us"]));
  return result;
}

}  // namespace

TEST_CASE("`seshat trace` shows where a request spent its time, on all three nodes") {
  Cluster cluster;
  const int leader = cluster.leader();
  REQUIRE(cluster.settled());
  const int asked = cluster.others(leader).front();  // redirects to the leader
  const Trace write = trace_json(cluster, asked, {"SET", "k", "v"});
  CHECK(write.reply == "OK");
  CHECK(write.nodes_with("write and fsync") == 3);
  CHECK(write.steps[0]["node"].text == std::to_string(leader));
  const Trace read = trace_json(cluster, asked, {"GET", "k"});
  CHECK(read.reply == "v");
  CHECK(read.has("read from memory"));
  CHECK(trace_json(cluster, asked, {"KEYS", "*"}).has("read from disk"));
}

TEST_CASE("the trace of a forwarded request contains the steps of the leader") {
  Cluster cluster(
      {.settings = {{"client.mode", "\"standalone\""}, {"raft.read_mode", "\"read-index\""}}});
  const int leader = cluster.leader();
  REQUIRE(cluster.settled());
  const int follower = cluster.others(leader).front();
  const Trace write = trace_json(cluster, follower, {"SET", "k", "v"});
  CHECK(write.reply == "OK");
  CHECK(write.steps[0]["node"].text == std::to_string(follower));
  for (const char* step : {"forward to the leader", "on the leader", "replicate", "apply"}) {
    CAPTURE(step);
    CHECK(write.has(step));
  }
  CHECK(write.nodes_with("write and fsync") >= 2);  // a majority, when the leader answered
  const Trace read = trace_json(cluster, follower, {"GET", "k"});
  CHECK(read.reply == "v");
  for (const char* step : {"ask the leader", "ask a majority", "read from memory"}) {
    CAPTURE(step);
    CHECK(read.has(step));
  }
  const Trace on_leader = trace_json(cluster, leader, {"GET", "k"});
  CHECK(on_leader.has("ask a majority"));
  CHECK(on_leader.has("to node " + std::to_string(follower)));
}

TEST_CASE("a transaction has one trace, that of EXEC") {
  Cluster cluster({.nodes = 1});
  Client client = cluster.client(cluster.leader());
  const std::string id = client.ask("SESHAT.TRACE", "NEXT").substr(1);
  CHECK(client.ask("MULTI") == "+OK");
  CHECK(client.ask("SET", "k", "v") == "+QUEUED");
  CHECK_THAT(client.ask("EXEC"), ContainsSubstring("OK"));
  std::string trace;
  CHECK(eventually(5s, [&] {
    trace = client.ask("SESHAT.TRACE", "GET", id);
    return trace.find("write and fsync") != std::string::npos;
  }));
  CHECK_THAT(trace, ContainsSubstring("steps name exec "));
}

TEST_CASE("`seshat trace` works with a single node, and with reads and errors") {
  Cluster cluster({.nodes = 1});
  REQUIRE(cluster.leader() == 1);
  const Finished write = trace(cluster, 1, {"SET", "k", "v"});
  CHECK(write.done());
  CHECK_THAT(write.output, StartsWith("OK\n\nSTEP"));
  CHECK_THAT(write.output, ContainsSubstring("write and fsync"));
  CHECK_THAT(trace(cluster, 1, {"GET", "k"}).output, StartsWith("\"v\"\n\nSTEP"));
  const Finished wrong = trace(cluster, 1, {"GET"});
  CHECK_THAT(wrong.output, StartsWith("(error) ERR wrong number of arguments"));
  CHECK(wrong.status == ExitStatus{1, 0});
}

TEST_CASE("a collector receives samples as OTLP, and settings change at run time") {
  const Collector collector;
  Cluster cluster(
      {.nodes = 1, .settings = {{"trace.otlp_addr", "\"" + collector.address() + "\""}}});
  Client client = cluster.client(cluster.leader());
  CHECK(client.ask("SET", "before", "v") == "+OK");
  CHECK(client.ask("CONFIG", "SET", "trace-one-in", "1") == "+OK");
  CHECK(client.ask("SET", "k", "v") == "+OK");
  REQUIRE(eventually(10s, [&] { return !collector.received().empty(); }));
  const Json json = parse_json(collector.received().at(0));
  const Json& spans = json["resourceSpans"][0]["scopeSpans"][0]["spans"];
  CHECK(spans[0]["name"].text == "set");
  CHECK(spans.elements.size() > 4);
}

}  // namespace seshat::tests::trace_test
