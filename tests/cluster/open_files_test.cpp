// Floods of connections, and low limits of open files.
#include <sys/resource.h>

#include "harness.hpp"

namespace seshat::tests::open_files_test {
namespace {

std::size_t count_files(const std::filesystem::path& dir) {
  return static_cast<std::size_t>(std::distance(std::filesystem::directory_iterator(dir), {}));
}

std::size_t open_files(Cluster& cluster, int node) {
  return count_files("/proc/" + std::to_string(cluster.process(node).pid()) + "/fd");
}

// Connections that begin a TLS handshake, and never finish it.
std::vector<Client> flood(Port port, std::size_t count) {
  using namespace std::string_view_literals;
  std::vector<Client> strangers;
  while (strangers.size() < count) {
    Client& stranger = strangers.emplace_back(port);
    const std::string_view preface = "\x16\x03\x01"sv;
    (void)::send(stranger.fd(), preface.data(), preface.size(), MSG_NOSIGNAL);
  }
  return strangers;
}

TEST_CASE("a flood of the peer port takes few files, and nodes still get through", "[files]") {
  Cluster cluster({.settings = {{"cluster.secret", "\"0123456789abcdef\""}}});
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  const std::vector<int> others = cluster.others(leader);
  const std::vector<Client> strangers = flood(cluster.peer_port(leader), 600);
  cluster.kill(others[0]);
  cluster.start(others[0]);  // its connection is accepted after those of the flood
  cluster.kill(others[1]);
  CHECK(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  CHECK(open_files(cluster, leader) < 300);
}

TEST_CASE("a client replaces one that has not logged in, and never one that has", "[files]") {
  const Cluster cluster({.nodes = 1,
                         .settings = {{"limits.max_concurrent_client_connections", "3"},
                                      {"client.requirepass", "\"s3cret\""}}});
  std::vector<Client> users;
  std::vector<Client> strangers;
  while (users.size() < 3) {
    for (int i = 0; i < 5; ++i) strangers.push_back(cluster.client(1));
    REQUIRE(users.emplace_back(cluster.client(1)).ask("AUTH", "s3cret") == "+OK");
  }
  CHECK(cluster.client(1).receive() == "-ERR max number of clients reached");
  for (Client& user : users) CHECK(user.ask("PING") == "+PONG");
  for (Client& stranger : strangers) CHECK(stranger.is_closed());
}

TEST_CASE("a client gets an error if the process has no file left", "[files]") {
  Cluster cluster({.nodes = 1});
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  const rlimit few{open_files(cluster, 1) + 5, open_files(cluster, 1) + 10};
  REQUIRE(::prlimit(cluster.process(1).pid(), RLIMIT_NOFILE, &few, nullptr) == 0);
  std::vector<Client> clients;
  while (clients.size() < 20) clients.push_back(cluster.client(1));
  CHECK(clients.back().receive() == "-ERR max number of clients reached");
  CHECK(clients.front().ask("PING") == "+PONG");
}

}  // namespace
}  // namespace seshat::tests::open_files_test
