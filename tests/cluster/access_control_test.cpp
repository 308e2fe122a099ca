// Access control and client management: passwords, protected mode, idle clients, CLIENT KILL and
// PAUSE, CONFIG SET, INFO, WAIT and SHUTDOWN.
#include <cstdlib>
#include <cstring>
#include <ctime>

#include "harness.hpp"

namespace seshat::tests::access_control_test {
namespace {

// Runs a test without and with I/O threads.
std::string threads() { return GENERATE("1", "3"); }

const std::string kDenied = "-NOAUTH Authentication required.";

// Connects to a node as soon as it answers.
Client client_of(const Cluster& cluster, int node = 1) {
  std::optional<Client> client;
  REQUIRE(eventually(10s, [&] {
    try {
      client.emplace(cluster.port(node));
      const std::string reply = client->ask("PING");
      return reply == "+PONG" || reply == kDenied;
    } catch (const ConnectionError&) {
      return false;
    }
  }));
  return std::move(*client);
}

// Waits until writes succeed.
void await_leader(Client& client) {
  REQUIRE(eventually(10s, [&] { return client.ask("SET", "first", "1") == "+OK"; }));
}

TEST_CASE("with a password, clients must authenticate first") {
  const Cluster cluster(
      {.nodes = 1,
       .settings = {{"client.requirepass", "\"s3 cret\""}, {"node.threads", threads()}}});
  Client client = client_of(cluster);
  CHECK(client.ask("SET", "k", "v") == kDenied);
  CHECK(client.ask("SHUTDOWN") == kDenied);
  CHECK(client.ask("CONFIG", "SET", "requirepass", "") == kDenied);
  CHECK_THAT(client.ask("AUTH", "wrong"), StartsWith("-WRONGPASS "));
  CHECK(client.ask("AUTH", "s3 cret") == "+OK");
  await_leader(client);
  CHECK(client.ask("GET", "first") == "1");
  // Clients without a password may not announce large requests.
  Client hostile = client_of(cluster);
  hostile.send_raw("*1000000\r\n");
  CHECK(hostile.receive() == "-ERR Protocol error: unauthenticated multibulk length");
  CHECK(hostile.is_closed());
  CHECK(client.ask("PING") == "+PONG");
}

TEST_CASE("subcommands use the password from the environment or the configuration") {
  const Cluster cluster({.nodes = 1, .settings = {{"client.requirepass", "\"s3cret\""}}});
  Client client = client_of(cluster);
  const auto members = [&](const Arguments& flags, const Process::Variables& variables) {
    Arguments arguments = {"members"};
    arguments.insert(arguments.end(), flags.begin(), flags.end());
    return run_seshat(arguments, 30s, variables);
  };
  const Arguments addr = {"--addr", cluster.client_addr(1)};
  const Finished without = members(addr, {});
  CHECK(without.status == ExitStatus{3, 0});
  CHECK_THAT(without.output,
             ContainsSubstring("a password is required; set SESHAT_CLIENT_REQUIREPASS"));
  const Finished wrong = members(addr, {{"SESHAT_CLIENT_REQUIREPASS", "wrong"}});
  CHECK(wrong.status == ExitStatus{3, 0});
  CHECK_THAT(wrong.output, ContainsSubstring("the password is wrong"));
  CHECK(members(addr, {{"SESHAT_CLIENT_REQUIREPASS", "s3cret"}}).status == ExitStatus{0, 0});
  CHECK(members({"--config", cluster.config_file(1).string()}, {}).status == ExitStatus{0, 0});
}

TEST_CASE("a changed password applies to new connections, not to authenticated ones") {
  const Cluster cluster({.nodes = 1, .settings = {{"node.threads", threads()}}});
  Client first = client_of(cluster);
  CHECK(first.ask("CONFIG", "SET", "requirepass", "one", "timeout", "x") ==
        "-ERR CONFIG SET failed (possibly related to argument 'timeout') - argument couldn't be "
        "parsed into an integer");
  CHECK(client_of(cluster).ask("PING") == "+PONG");
  CHECK(first.ask("CONFIG", "SET", "requirepass", "one") == "+OK");
  CHECK(first.ask("CONFIG", "GET", "requirepass") == "requirepass one");
  CHECK(first.ask("PING") == "+PONG");
  Client second = client_of(cluster);
  CHECK(second.ask("PING") == kDenied);
  CHECK_THAT(second.ask("AUTH", ""), StartsWith("-WRONGPASS "));
  CHECK(second.ask("AUTH", "one") == "+OK");
  CHECK(second.ask("CONFIG", "SET", "requirepass", "two") == "+OK");
  Client third = client_of(cluster);
  CHECK_THAT(third.ask("AUTH", "one"), StartsWith("-WRONGPASS "));
  CHECK(first.ask("CONFIG", "SET", "requirepass", "") == "+OK");
  CHECK(third.ask("PING") == "+PONG");  // a password is no longer required
}

TEST_CASE("a node that listens for other machines without a password logs that it refuses them") {
  Cluster cluster({.nodes = 1, .started = false});
  cluster.set_settings(
      1, {{"node.client_addr", "\"0.0.0.0:" + std::to_string(cluster.port(1)) + "\""}});
  cluster.start(1);
  CHECK(cluster.log_contains(1, "without a password, only clients on this machine are served"));
  CHECK(client_of(cluster).ask("PING") == "+PONG");
}

// Connects from own_address(), so that the node sees a client on another machine. Returns the reply
// to `request`, or without a request everything until the end of the connection.
std::string answer_to_elsewhere(sockaddr_in from, Port port, std::string_view request) {
  const Socket socket = tcp_socket();
  from.sin_port = 0;
  const sockaddr_in to = loopback(port);
  if (::bind(socket.fd(), reinterpret_cast<const sockaddr*>(&from), sizeof from) != 0 ||
      ::connect(socket.fd(), reinterpret_cast<const sockaddr*>(&to), sizeof to) != 0) {
    throw ConnectionError("can't connect from an own address");
  }
  if (!request.empty()) (void)::send(socket.fd(), request.data(), request.size(), MSG_NOSIGNAL);
  std::string received;
  while (request.empty() || !received.ends_with("\r\n")) {
    pollfd readable{socket.fd(), POLLIN, 0};
    if (::poll(&readable, 1, 5000) <= 0) return received + "<silence>";
    std::array<char, 4096> bytes{};
    const ssize_t got = ::recv(socket.fd(), bytes.data(), bytes.size(), 0);
    if (got <= 0) return received + "<closed>";
    received.append(bytes.data(), static_cast<std::size_t>(got));
  }
  return received;
}

TEST_CASE("protected mode refuses clients on other machines until there is a password") {
  const std::optional<sockaddr_in> elsewhere = own_address();
  if (skips(elsewhere ? std::nullopt
                      : std::optional<std::string>("this machine has loopback alone"))) {
    return;
  }
  const Cluster cluster({.nodes = 1});
  Client client = client_of(cluster);
  const auto answer = [&](std::string_view request) {
    return answer_to_elsewhere(*elsewhere, cluster.port(1), request);
  };
  const std::string denied = answer("");
  CHECK_THAT(denied,
             StartsWith("-DENIED Seshat is running in protected mode") && EndsWith("\r\n<closed>"));
  CHECK(cluster.figure(1, "stats", "rejected_connections") == 1);
  CHECK(client.ask("CONFIG", "SET", "requirepass", "s3cret") == "+OK");
  CHECK(answer("PING\r\n") == kDenied + "\r\n");
  CHECK(answer("AUTH s3cret\r\n") == "+OK\r\n");
  CHECK(client.ask("CONFIG", "SET", "requirepass", "") == "+OK");
  CHECK(client.ask("CONFIG", "SET", "protected-mode", "no") == "+OK");
  CHECK(answer("PING\r\n") == "+PONG\r\n");
}

// ---- Addresses and connections ------------------------------------------------------------------

TEST_CASE("MOVED contains IPv6 addresses without brackets, like Redis") {
  Cluster cluster({.started = false});
  const auto ipv6 = [&](int node) { return "::1:" + std::to_string(cluster.port(node)); };
  for (const int node : cluster.nodes()) {
    cluster.set_settings(node, {{"node.advertise_client_addr",
                                 "\"[::1]:" + std::to_string(cluster.port(node)) + "\""}});
  }
  cluster.start_all();
  const int leader = cluster.leader();
  Client follower = cluster.client(cluster.others(leader).front());
  CHECK(
      eventually(10s, [&] { return follower.ask("GET", "a") == "-MOVED 15495 " + ipv6(leader); }));
  CHECK_THAT(follower.ask("CLUSTER", "NODES"), ContainsSubstring(" " + ipv6(leader) + "@"));
}

TEST_CASE("CLIENT LIST shows IPv4 addresses as such, even if the port accepts IPv6, too") {
  Cluster cluster({.nodes = 1, .started = false});
  cluster.set_settings(1,
                       {{"node.client_addr", "\"[::]:" + std::to_string(cluster.port(1)) + "\""}});
  cluster.start_all();
  CHECK_THAT(client_of(cluster).ask("CLIENT", "LIST"),
             ContainsSubstring(" addr=127.0.0.1:") && ContainsSubstring(" laddr=127.0.0.1:"));
}

TEST_CASE("only idle clients are disconnected after the timeout", "[waits]") {
  const Cluster cluster({.nodes = 1, .settings = {{"node.threads", threads()}}});
  Client busy = client_of(cluster);
  await_leader(busy);
  const std::string value(65'536, 'v');
  REQUIRE(busy.ask("SET", "large", value) == "+OK");
  Client idle = client_of(cluster);
  // Requests more replies than all buffers can hold, and reads none.
  Client silent = client_of(cluster);
  silent.set_timeout(500ms);
  const std::string get = Client::encoded({"GET", "large"});
  std::string gets;
  for (int i = 0; i < 2000; ++i) gets += get;
  silent.send_raw(gets);
  // Requests as many, and reads them slowly.
  Client slow = client_of(cluster);
  slow.send_raw(gets);
  CHECK(busy.ask("CONFIG", "SET", "timeout", "1") == "+OK");
  const auto connected = [&] { return cluster.figure(1, "clients", "connected_clients"); };
  std::size_t taken = 0;
  CHECK(eventually(15s, [&] {  // busy, slow, and the client of connected()
    if (taken < 2000) taken += slow.receive() == value ? 1 : 0;
    return busy.ask("PING") == "+PONG" && connected() == 3;
  }));
  CHECK(idle.is_closed());
  for (; taken < 2000; ++taken) REQUIRE(slow.receive() == value);
  CHECK(busy.ask("PING") == "+PONG");
}

TEST_CASE("a client that waits for the end of CLIENT PAUSE is not idle", "[waits]") {
  const Cluster cluster({.nodes = 1, .settings = {{"client.timeout", "1"}}});
  Client client = client_of(cluster);
  await_leader(client);
  CHECK(client.ask("CLIENT", "PAUSE", "3000") == "+OK");
  CHECK(client.ask("GET", "first") == "1");
}

TEST_CASE("CLIENT LIST shows an open transaction, and a client that does not read") {
  const Cluster cluster({.nodes = 1});
  Client observer = client_of(cluster);
  await_leader(observer);
  Client client = client_of(cluster);
  const std::string id = client.ask("CLIENT", "ID").substr(1);
  const auto field = [&](const std::string& name) {
    const std::string line = observer.ask("CLIENT", "LIST", "ID", id);
    return line.substr(line.find(" " + name + "=") + name.size() + 2);
  };
  REQUIRE(client.ask("MULTI") == "+OK");
  REQUIRE(client.ask("SET", "k", std::string(60'000, 'v')) == "+QUEUED");
  CHECK_THAT(field("flags"), StartsWith("x "));
  CHECK(std::stoi(field("multi")) == 1);
  CHECK(std::stoi(field("tot-mem")) > 60'000);
  CHECK(eventually(10s, [&] { return std::stoi(field("omem")) == 0; }));
  client.send({"EXEC"});
  for (int i = 0; i < 400; ++i) client.send({"GET", "k"});
  CHECK(eventually(10s, [&] { return std::stoi(field("omem")) > 1'000'000; }));
}

TEST_CASE("CLIENT KILL closes other connections immediately, and its own after the reply") {
  const Cluster cluster({.nodes = 1, .settings = {{"node.threads", threads()}}});
  Client killer = client_of(cluster);
  await_leader(killer);
  Client victim = client_of(cluster);
  const std::string id = victim.ask("CLIENT", "ID").substr(1);
  CHECK_THAT(killer.ask("CLIENT", "LIST", "ID", id), StartsWith("id=" + id + " "));
  for (int i = 0; i < 1000; ++i) victim.send({"SET", "k", "v"});
  CHECK(killer.ask("CLIENT", "KILL", "ID", id) == ":1");
  CHECK_THROWS_AS(
      [&] {
        for (int i = 0; i <= 1000; ++i) (void)victim.receive();
      }(),
      ConnectionError);
  CHECK(killer.ask("CLIENT", "LIST", "ID", id).empty());
  CHECK(killer.ask("CLIENT", "KILL", "ID", id) == ":0");
  CHECK(killer.ask("SET", "k", "w") == "+OK");
  CHECK(killer.ask("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "no") == ":1");
  CHECK(killer.is_closed());
}

TEST_CASE("CONFIG SET maxclients applies immediately") {
  const Cluster cluster({.nodes = 1});
  Client first = client_of(cluster);
  CHECK(first.ask("CONFIG", "SET", "maxclients", "2") == "+OK");
  std::optional<Client> second;
  REQUIRE(eventually(5s, [&] {  // until the connections of client_of() are closed
    second.emplace(cluster.port(1));
    return second->ask("PING") == "+PONG";
  }));
  Client third(cluster.port(1));
  CHECK(third.receive() == "-ERR max number of clients reached");
  CHECK(first.ask("CONFIG", "SET", "maxclients", "3") == "+OK");
  CHECK(Client(cluster.port(1)).ask("PING") == "+PONG");
  CHECK_THAT(first.ask("CONFIG", "SET", "maxclients", "0"), StartsWith("-ERR CONFIG SET failed"));
}

// ---- CLIENT PAUSE -------------------------------------------------------------------------------

TEST_CASE("CLIENT PAUSE WRITE delays writes of all clients until it expires", "[waits]") {
  const Cluster cluster({.nodes = 1, .settings = {{"node.threads", threads()}}});
  Client one = client_of(cluster);
  await_leader(one);
  Client two = client_of(cluster);
  CHECK(one.ask("CLIENT", "PAUSE", "1000", "WRITE") == "+OK");
  const auto start = SteadyClock::now();
  two.send({"SET", "k", "v"});
  two.send({"GET", "k"});
  CHECK(eventually(900ms, [&] { return cluster.figure(1, "clients", "blocked_clients") == 1; }));
  CHECK(one.ask("GET", "k") == "(nil)");
  CHECK(two.receive() == "+OK");
  CHECK(since(start) >= 950ms);
  CHECK(two.receive() == "v");
  CHECK(cluster.figure(1, "clients", "blocked_clients") == 0);
}

TEST_CASE("CLIENT UNPAUSE ends a pause immediately") {
  const Cluster cluster({.nodes = 1});
  Client one = client_of(cluster);
  await_leader(one);
  Client two = client_of(cluster);
  CHECK(one.ask("CLIENT", "PAUSE", "600000", "WRITE") == "+OK");
  two.send({"SET", "k", "v"});
  CHECK(eventually(5s, [&] { return cluster.figure(1, "clients", "blocked_clients") == 1; }));
  CHECK(one.ask("CLIENT", "UNPAUSE") == "+OK");
  CHECK(two.receive() == "+OK");
}

// ---- Administration -----------------------------------------------------------------------------

TEST_CASE("INFO, the slow log and the statistics describe the executed commands") {
  const Cluster cluster({.nodes = 1});
  Client client = client_of(cluster);
  await_leader(client);
  CHECK(client.ask("SLOWLOG", "RESET") == "+OK");  // the first write may have been slow
  CHECK(client.ask("CONFIG", "SET", "slowlog-log-slower-than", "0") == "+OK");
  CHECK(client.ask("CONFIG", "RESETSTAT") == "+OK");
  CHECK(client.ask("SET", "key", "value") == "+OK");
  CHECK(client.ask("GET", "key") == "value");
  CHECK(is_error(client.ask("NOSUCH")));
  const Info info = parse_info(client.ask("INFO", "all"));
  CHECK(number(info, "connected_clients") == 1);
  CHECK(number(info, "total_error_replies") == 1);
  CHECK(number(info, "keyspace_hits") == 1);
  CHECK(number(info, "keyspace_misses") == 0);
  CHECK(info.at("errorstat_ERR") == "count=1");
  CHECK_THAT(info.at("cmdstat_set"), StartsWith("calls=1,usec="));
  CHECK_THAT(info.at("cmdstat_get"), StartsWith("calls=1,usec="));
  const std::uint64_t asked =
      Client::encoded({"SET", "key", "value"}).size() + Client::encoded({"GET", "key"}).size() +
      Client::encoded({"NOSUCH"}).size() + Client::encoded({"INFO", "all"}).size();
  CHECK(number(info, "total_net_input_bytes") == asked);
  CHECK(number(info, "total_net_output_bytes") > 5 + 11);
  CHECK(number(info, "used_memory") <= number(info, "used_memory_rss"));
  CHECK(number(info, "used_memory") <= number(info, "used_memory_peak"));
  CHECK(number(info, "used_memory") > 1'000'000);
  CHECK(std::stod(info.at("used_cpu_user")) > 0);
  CHECK(info.at("role") == "master");
  CHECK(number(info, "master_repl_offset") > 0);
  client.send({"SLOWLOG", "GET", "-1"});
  const resp::Value log = client.receive_value();
  REQUIRE(log.elements.size() == 5);  // INFO, GET, SET, RESETSTAT, CONFIG SET, but not NOSUCH
  const std::vector<resp::Value>& set = log.elements[2].elements;
  CHECK(text_of(set[3]) == "SET key value");
  CHECK(set[2].integer > 0);
  CHECK(std::abs(set[1].integer - std::time(nullptr)) < 60);
}

TEST_CASE("WAIT counts only the voters that have all writes") {
  Cluster cluster;
  REQUIRE(cluster.caught_up());
  const int leader = cluster.leader();
  Client client = cluster.client(leader);
  CHECK(client.ask("SET", "k", "v") == "+OK");
  CHECK(eventually(10s, [&] { return client.ask("WAIT", "2", "1000") == ":2"; }));
  const int follower = cluster.others(leader).front();
  CHECK_THAT(cluster.client(follower).ask("WAIT", "0", "0"),
             StartsWith("-ERR WAIT cannot be used with replica instances."));
  cluster.pause(follower);
  const std::vector<std::string> replies =
      client.pipeline({{"SET", "k", "w"}, {"WAIT", "2", "100"}, {"PING"}});
  CHECK(replies == std::vector<std::string>{"+OK", ":1", "+PONG"});
  cluster.resume(follower);
  CHECK(eventually(10s, [&] { return client.ask("WAIT", "2", "0") == ":2"; }));
}

TEST_CASE("SHUTDOWN stops a leader cleanly: exit code 0, another leader, no data lost") {
  Cluster cluster;
  REQUIRE(cluster.caught_up());
  const int leader = cluster.leader();
  Client client = cluster.client(leader);
  CHECK(client.ask("SHUTDOWN", "ABORT") == "-ERR No shutdown in progress.");
  REQUIRE(client.ask("SET", "k", "v") == "+OK");
  client.send({"SHUTDOWN", "NOSAVE"});
  CHECK(client.is_closed());  // without a reply, like Redis
  CHECK(cluster.process(leader).wait(5s) == ExitStatus{0, 0});
  CHECK(cluster.leader_after(leader) != leader);
  CHECK(cluster.cluster_client().ask("GET", "k") == "v");
}

}  // namespace
}  // namespace seshat::tests::access_control_test
