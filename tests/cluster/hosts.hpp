// tests/cluster/hosts.hpp - runs each node on a host of its own, if tests/hosts/chaos_test.py has made some.
//
// Node N is then kv-N, at 10.77.0.N. Tests still name a node by its port, which is unique.
#ifndef SESHAT_TESTS_CLUSTER_HOSTS_HPP
#define SESHAT_TESTS_CLUSTER_HOSTS_HPP

#include <fcntl.h>
#include <sched.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <cstdint>
#include <cstdlib>
#include <string>

namespace seshat::tests::hosts {

inline std::array<std::atomic<std::uint8_t>, 65536> node_of_port;  // 0: none

// Empty: all nodes use 127.0.0.1.
inline std::string folder() {
  const char* const path = std::getenv("CHAOS_HOSTS");
  return path != nullptr ? path : "";
}
inline bool are_used() { return !folder().empty(); }
inline std::string ip(int node) {
  return are_used() && node != 0 ? "10.77.0." + std::to_string(node) : "127.0.0.1";
}
inline std::string name(int node) { return are_used() ? "kv-" + std::to_string(node) : ip(node); }
// Returns the program that runs a command there.
inline std::string enter(int node) { return folder() + "/host-" + std::to_string(node) + "/enter"; }

// While it exists, new sockets and processes of this thread are on the host of `node`. Without a
// password, a node takes the commands of an operator only from there.
class Login {
 public:
  explicit Login(int node) { use_network("host-" + std::to_string(node)); }
  Login(const Login&) = delete;
  Login& operator=(const Login&) = delete;
  ~Login() { use_network("."); }

 private:
  static void use_network(const std::string& host) {
    if (!are_used()) return;
    const int network = ::open((folder() + "/" + host + "/net").c_str(), O_RDONLY | O_CLOEXEC);
    if (::setns(network, CLONE_NEWNET) != 0) std::abort();
    ::close(network);
  }
};

}  // namespace seshat::tests::hosts

#endif  // SESHAT_TESTS_CLUSTER_HOSTS_HPP
