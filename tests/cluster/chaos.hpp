// tests/cluster/chaos.hpp - a cluster with fault injection, and clients whose operations are
// verified.
//
//   Chaos chaos;                                  three nodes, and clients on all of them
//   const int leader = chaos.cluster.leader();
//   chaos.fault("leader isolated");               counts the fault
//   chaos.network.isolate(leader);
//   ... check what must hold during the fault ...
//   chaos.finish();                               repairs the network, verifies the history, prints a summary
//
//   Undisturbed undisturbed(chaos); ... undisturbed.check("what was done");    for faults without any effect
//
// The summary contains the number of operations (acknowledged, unknown, refused), of faults and of
// violations, and the longest time without an acknowledged write.
#ifndef SESHAT_TESTS_CLUSTER_CHAOS_HPP
#define SESHAT_TESTS_CLUSTER_CHAOS_HPP

#include <csignal>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "harness.hpp"
#include "history.hpp"
#include "network.hpp"
#include "queue_load.hpp"
#include "transaction_load.hpp"

namespace seshat::tests {

// raft.election_timeout_max_ms
inline constexpr Milliseconds kMaxElectionTimeout = 1000ms;
// Allowance for a busy machine.
inline constexpr Milliseconds kMargin = 500ms;
// The maximum time from the failure of a leader to the next acknowledged write.
inline constexpr Milliseconds kFailover = 2s;

class Chaos {
 public:
  // With `started = false`, call start() after preparing disks, clocks and so on.
  explicit Chaos(ClusterOptions options = {});

  // Starts all nodes, and then the clients.
  void start(RecordedLoad::Clients clients = RecordedLoad::Clients::kMany);
  // Adds clients that use transactions and keys that expire. For `clocks`, see TransactionLoad.
  void start_transactions(const Clocks* clocks = nullptr) {
    transactions = std::make_unique<TransactionLoad>(cluster, clocks);
  }
  // Adds clients that wait for elements of queues and for entries of a stream.
  void start_queues() { queues = std::make_unique<QueueLoad>(cluster); }
  // Counts a fault. With CHAOS_VERBOSE=1 in the environment, prints it.
  void fault(const std::string& what);
  // Repairs the network and resumes paused nodes, waits until all nodes are up to date, and
  // verifies the history. All other faults must have ended before.
  void finish();

 private:
  SteadyClock::time_point started_ = SteadyClock::now();
  SteadyClock::time_point load_began_ = started_;

 public:
  Cluster cluster;
  PeerNetwork network;
  std::unique_ptr<RecordedLoad> load;
  std::unique_ptr<TransactionLoad> transactions;  // null if not started
  std::unique_ptr<QueueLoad> queues;              // null if not started
  int faults = 0;
};

// The minimum number of transactions before a TransactionLoad is verified.
inline constexpr std::size_t kTransactionsAtLeast = 20;
// The same for the elements and entries that a QueueLoad has received.
inline constexpr std::size_t kReceivedAtLeast = 20;

// Verifies the history together with the final values on the leader, and prints the summary with
// `more` in it.
void check_history(RecordedLoad& load, const Cluster& cluster, const std::string& more = "");
void check_history(TransactionLoad& load, const Cluster& cluster);
void check_history(QueueLoad& load, const Cluster& cluster);

// Checks that writes are acknowledged, and that there was no longer gap than `bound` since `begin`.
void check_available(Chaos& chaos, SteadyClock::time_point begin, Milliseconds bound,
                     const std::string& what);

// Checks that from its construction until check(), there is no election and writes continue.
class Undisturbed {
 public:
  explicit Undisturbed(Chaos& chaos)
      : chaos_(chaos), leader_(chaos.cluster.leader()), term_(term()) {}
  void check(const std::string& what);

 private:
  // About the duration of an election. That there was none is checked separately.
  static constexpr Milliseconds kBound = kMaxElectionTimeout + kMargin;

  [[nodiscard]] std::uint64_t term() const {
    return chaos_.cluster.figure(leader_, "raft", "raft_group_1_term");
  }
  Chaos& chaos_;
  SteadyClock::time_point begin_ = SteadyClock::now();
  int leader_;
  std::uint64_t term_;
};

// Whether RocksDB has aborted the node. RocksDB 7.8.3 with assertions, as in Debian, does so if a
// write to its log fails just before the first sync of that file, or if it opens a file on a disk
// that has just failed. This breaks no promise, because the node acknowledges nothing afterwards.
[[nodiscard]] bool was_aborted_by_rocksdb(const Cluster& cluster, int node,
                                          const ExitStatus& status);

// =================================================================================================
// Bodies
// =================================================================================================

namespace chaos_detail {

inline ClusterOptions not_started(ClusterOptions options) {
  options.started = false;
  return options;
}

inline std::map<int, Port> peer_ports(const Cluster& cluster) {
  std::map<int, Port> ports;
  for (const int node : cluster.nodes_and_spares()) ports[node] = cluster.peer_port(node);
  return ports;
}

}  // namespace chaos_detail

inline Chaos::Chaos(ClusterOptions options)
    : cluster(chaos_detail::not_started(options)), network(chaos_detail::peer_ports(cluster)) {
  for (const int node : cluster.nodes_and_spares()) {
    if (hosts::are_used()) break;
    std::string dial;
    for (const int other : cluster.nodes_and_spares()) {
      if (other == node) continue;
      dial += std::to_string(other) +
              " = \"127.0.0.1:" + std::to_string(network.dial_port(node, other)) + "\", ";
    }
    cluster.set_settings(node, {{"cluster.dial", "{" + dial.substr(0, dial.size() - 2) + "}"}});
  }
  if (options.started) start();
}

inline void Chaos::start(RecordedLoad::Clients clients) {
  cluster.start_all();
  REQUIRE(cluster.settled());
  load = std::make_unique<RecordedLoad>(cluster, clients);
  REQUIRE(load->await_writes(100, 20s));
  load_began_ = SteadyClock::now();
}

inline void Chaos::fault(const std::string& what) {
  ++faults;
  const char* verbose = std::getenv("CHAOS_VERBOSE");
  if (verbose != nullptr && *verbose == '1') report(since(started_).count(), " ms: ", what);
}

inline void Chaos::finish() {
  CHECK(faults > 0);
  network.heal();
  for (const int node : cluster.nodes()) {
    INFO("node " << node);
    CHECK(cluster.running(node));
    if (cluster.running(node)) cluster.resume(node);
  }
  CHECK(load->await_writes(100, 15s));
  if (transactions) {
    CHECK(eventually(15s, [&] { return transactions->transactions() > kTransactionsAtLeast; }));
    transactions->stop();
  }
  if (queues) {
    CHECK(eventually(15s, [&] { return queues->received() > kReceivedAtLeast; }));
    queues->stop();
  }
  load->stop();
  CHECK(cluster.caught_up());
  const Milliseconds worst = load->worst_unavailability(load_began_);
  check_history(*load, cluster,
                std::to_string(faults) + " faults, " + std::to_string(worst.count()) +
                    " ms worst unavailability, ");
  if (transactions) check_history(*transactions, cluster);
  if (queues) check_history(*queues, cluster);
}

namespace chaos_detail {

inline void check_figures(const LoadFigures& figures, const std::string& more) {
  report(figures.operations, " operations, ", figures.acknowledged, " acknowledged, ",
         figures.unknown, " unknown, ", figures.refused, " refused, ", more, figures.violations,
         " violations");
  CHECK(figures.violations == 0);
  CHECK(figures.undecided == 0);
  CHECK(figures.unexpected_replies == std::vector<std::string>());
  if (!figures.first_violation.empty()) report("the first violation:\n", figures.first_violation);
}

}  // namespace chaos_detail

inline void check_history(RecordedLoad& load, const Cluster& cluster, const std::string& more) {
  load.stop();
  chaos_detail::check_figures(load.verify(cluster), more);
}

inline void check_history(TransactionLoad& load, const Cluster& cluster) {
  load.stop();
  chaos_detail::check_figures(load.verify(cluster), std::to_string(load.transactions()) +
                                                        " transactions, " +
                                                        std::to_string(load.watches_refused()) +
                                                        " refused because a watched key changed, ");
  CHECK(load.transactions() > kTransactionsAtLeast);
}

inline void check_history(QueueLoad& load, const Cluster& cluster) {
  load.stop();
  chaos_detail::check_figures(
      load.verify(cluster),
      std::to_string(load.received()) + " elements of queues and streams received, ");
  CHECK(load.received() > kReceivedAtLeast);
}

inline void check_available(Chaos& chaos, SteadyClock::time_point begin, Milliseconds bound,
                            const std::string& what) {
  CHECK(chaos.load->await_writes(100));
  const Milliseconds worst = chaos.load->worst_unavailability(begin);
  report(what, ": ", worst.count(), " ms without an acknowledged write");
  CHECK(worst < bound);
}

inline void Undisturbed::check(const std::string& what) {
  check_available(chaos_, begin_, kBound, what);
  CHECK(chaos_.cluster.leader() == leader_);
  CHECK(term() == term_);
}

inline bool was_aborted_by_rocksdb(const Cluster& cluster, int node, const ExitStatus& status) {
  if (status != ExitStatus{-1, SIGABRT}) return false;
  const std::string log = cluster.log(node);
  return log.find("Assertion `sync_without_flush_called_' failed") != std::string::npos ||
         log.find("IsSyncFileRangeSupported(int): Assertion") != std::string::npos;
}

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_CLUSTER_CHAOS_HPP
