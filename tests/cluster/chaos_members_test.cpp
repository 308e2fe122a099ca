// Changes of members during faults. First, the leader is killed at chosen moments of a join,
// promotion or leave. Then members and faults change at random for CHAOS_SECONDS.
#include <functional>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "chaos.hpp"

namespace seshat::tests::chaos_members_test {
namespace {

std::set<int> as_set(const std::vector<int>& nodes) { return {nodes.begin(), nodes.end()}; }

// Sends a request without waiting for the reply.
class SentRequest {
 public:
  SentRequest(const Cluster& cluster, int at, const Arguments& words)
      : client_(cluster.client(at)) {
    client_.send(words);
  }

 private:
  Client client_;
};

// A node that has left stops with 0. If a fault starts it again after that, it must refuse with 1.
void check_exit_after_leaving(Cluster& cluster, int node, Milliseconds bound) {
  const auto status = cluster.process(node).wait(bound);
  REQUIRE(status.has_value());
  const std::string log = cluster.log(node);
  const std::size_t refusal = log.rfind("could not start reason=\"this node was removed");
  const bool has_refused =
      refusal != std::string::npos && log.find('\n', refusal) + 1 == log.size();
  CHECK(*status == ExitStatus{has_refused ? 1 : 0, 0});
}

// ---- The leader is killed during a change -------------------------------------------------------

enum class Moment { kAsked, kRecorded, kInSystemGroup, kInDataGroup };
constexpr Moment kMoments[] = {Moment::kAsked, Moment::kRecorded, Moment::kInSystemGroup,
                               Moment::kInDataGroup};

class InterruptedChange {
 public:
  explicit InterruptedChange(const std::string& auto_promote)
      : chaos({.nodes = 3, .spares = 1, .settings = {{"cluster.auto_promote", auto_promote}}}) {}

  [[nodiscard]] int leader_of(int group) {
    int leader = 0;
    REQUIRE(eventually(15s, [&] {
      for (const int node : cluster().nodes()) {
        const auto raft = cluster().info(node, "raft");
        const std::string prefix = "raft_group_" + std::to_string(group);
        if (raft && raft->at(prefix + "_role") == "leader") leader = node;
      }
      return leader != 0;
    }));
    return leader;
  }

  // Kills and restarts the leader that carries out the change, as soon as `node` is in `state`.
  void kill_leader_at(Moment moment, int node, const std::string& state) {
    const int leader = leader_of(moment == Moment::kInDataGroup ? 1 : 0);
    const auto before = configuration(leader, moment == Moment::kInDataGroup ? 1 : 0);
    const bool seen = eventually(20s, [&] {
      if (moment == Moment::kAsked) return true;
      const auto members = cluster().members(leader);
      const auto member = members.find(node);
      if (moment == Moment::kRecorded) {
        // A node may already have left when we look again.
        return member != members.end() &&
               (member->second == state || (state == "leaving" && member->second == "removed"));
      }
      return configuration(leader, moment == Moment::kInDataGroup ? 1 : 0) != before;
    });
    CHECK(seen);
    chaos.fault("leader " + std::to_string(leader) + " killed");
    cluster().kill(leader);
    cluster().start(leader);
  }

  // Repeats the request until it succeeds. Any node may still be starting.
  void ask_again(const std::string& what, int node, int at) {
    Finished again;
    const bool done = eventually(30s, [&] {
      again = cluster().admin(at, {what, std::to_string(node), "--timeout", "20"});
      return again.done() || again.output.find("is already a voter") != std::string::npos;
    });
    INFO(again);
    CHECK(done);
  }

  void check_members(const std::set<int>& members) {
    const bool has = cluster().has_members(members);
    if (!has) report(cluster().states());
    REQUIRE(has);
    REQUIRE(chaos.load->await_writes(50));
  }

  // Removes a voter and deletes its data, so that it can join again.
  void remove_and_wipe(int node) {
    ask_again("leave", node, 1);
    cluster().remove_from_nodes(node);
    check_members({1, 2, 3});
    check_exit_after_leaving(cluster(), node, 20s);
    cluster().wipe(node);
  }

  [[nodiscard]] Cluster& cluster() { return chaos.cluster; }

  Chaos chaos;

 private:
  [[nodiscard]] std::vector<std::set<int>> configuration(int at, int group) {
    std::vector<std::set<int>> sets;
    for (const std::string as : {"voters", "outgoing", "learners"}) {
      sets.push_back(cluster().configured(at, group, as));
    }
    return sets;
  }
};

TEST_CASE("chaos, the leader is killed during a join, which still completes",
          "[chaos][members][nightly]") {
  InterruptedChange change("true");
  for (const Moment moment : kMoments) {
    change.cluster().join(4, 1);
    change.kill_leader_at(moment, 4, "joining");
    change.check_members({1, 2, 3, 4});
    change.remove_and_wipe(4);
  }
  change.chaos.finish();
}

TEST_CASE("chaos, the leader is killed during a promotion, which can be repeated",
          "[chaos][members][nightly]") {
  InterruptedChange change("false");
  for (const Moment moment : kMoments) {
    change.cluster().join(4, 1);
    REQUIRE(eventually(20s, [&] {
      return change.cluster().configured(4, 0, "learners") == std::set{4} &&
             change.cluster().configured(4, 1, "learners") == std::set{4};
    }));
    const SentRequest asked(change.cluster(), 2, {"SESHAT.PROMOTE", "4", "FORCE"});
    change.kill_leader_at(moment, 4, "active");
    REQUIRE(change.cluster().caught_up());
    change.ask_again("promote", 4, 3);
    change.check_members({1, 2, 3, 4});
    change.remove_and_wipe(4);
  }
  change.chaos.finish();
}

TEST_CASE("chaos, the leader is killed during a leave, which can be repeated",
          "[chaos][members][nightly]") {
  InterruptedChange change("true");
  for (const Moment moment : kMoments) {
    change.cluster().join(4, 1);
    change.check_members({1, 2, 3, 4});
    const SentRequest asked(change.cluster(), 2, {"SESHAT.LEAVE", "4"});
    change.kill_leader_at(moment, 4, "leaving");
    change.remove_and_wipe(4);
  }
  change.chaos.finish();
}

TEST_CASE("chaos, a leader is killed while it leaves the cluster, and still leaves",
          "[chaos][members]") {
  InterruptedChange change("true");
  change.cluster().join(4, 1);
  change.check_members({1, 2, 3, 4});
  const int leader = change.leader_of(0);
  const int other = change.cluster().others(leader).front();
  const SentRequest asked(change.cluster(), other, {"SESHAT.LEAVE", std::to_string(leader)});
  change.kill_leader_at(Moment::kRecorded, leader, "leaving");
  change.ask_again("leave", leader, other);
  change.cluster().remove_from_nodes(leader);
  change.check_members(as_set(change.cluster().nodes()));
  check_exit_after_leaving(change.cluster(), leader, 20s);
  change.cluster().start(leader);
  check_exit_after_leaving(change.cluster(), leader, 20s);
  CHECK(change.cluster().process(leader).wait(0ms) == ExitStatus{1, 0});
  change.chaos.finish();
}

// ---- Random changes -----------------------------------------------------------------------------

// One change of members at a time, and one fault at a time.
class RandomChanges {
 public:
  // Frequent log compaction, so that joining nodes need a snapshot.
  explicit RandomChanges(std::uint64_t seed)
      : random_(seed),
        chaos_({.nodes = 3, .spares = 2, .settings = {{"raft.snapshot_interval_entries", "100"}}}) {
    chaos_.start_queues();
  }

  void run(Milliseconds length);

 private:
  [[nodiscard]] std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  [[nodiscard]] Milliseconds between(Milliseconds low, Milliseconds high) {
    return low + Milliseconds(below(static_cast<std::uint64_t>((high - low).count()) + 1));
  }
  [[nodiscard]] int one_of(const std::vector<int>& nodes) { return nodes[below(nodes.size())]; }
  [[nodiscard]] Cluster& cluster() { return chaos_.cluster; }

  // ---- changes ----------------------------------------------------------------------------------
  void begin_change();
  void begin_join(int node);
  void ask_to_leave();
  // Repeats the request if necessary. Returns whether the change is complete.
  [[nodiscard]] bool change_is_done();
  [[nodiscard]] std::string state_of(int node);
  void finish_change();

  [[nodiscard]] std::uint64_t snapshots();

  // A joining node may give up, and a node that left stops by itself. Any other node that has ended
  // without a fault has crashed.
  void check_not_crashed(int node);
  void check_has_left(int node);

  // ---- faults -----------------------------------------------------------------------------------
  void begin_fault();
  void kill(const std::vector<int>& nodes);
  void end_fault();
  void recover();

  std::mt19937_64 random_;
  Chaos chaos_;
  std::optional<int> joining_;
  std::optional<int> leaving_;
  std::unique_ptr<SentRequest> asked_;
  SteadyClock::time_point asked_at_;
  std::function<void()> fault_end_;
  SteadyClock::time_point fault_until_;
  std::set<int> killed_;
  int changes_ = 0;
  int faults_ = 0;
};

void RandomChanges::begin_change() {
  const std::vector<int> nodes = cluster().nodes();
  std::vector<int> outside;
  for (const int node : cluster().nodes_and_spares()) {
    if (std::find(nodes.begin(), nodes.end(), node) == nodes.end()) outside.push_back(node);
  }
  const bool joins = nodes.size() == 3 || (nodes.size() < 5 && below(2) == 0);
  if (joins) return begin_join(one_of(outside));
  leaving_ = one_of(nodes);
  chaos_.fault("node " + std::to_string(*leaving_) + " leaves");
  ask_to_leave();
}

// If the node has left earlier, it may not know it yet. Its data is deleted.
void RandomChanges::begin_join(int node) {
  joining_ = node;
  chaos_.fault("node " + std::to_string(node) + " joins");
  if (!cluster().running(node)) check_has_left(node);
  cluster().kill(std::vector<int>{node});
  cluster().wipe(node);
  cluster().join(node, one_of(cluster().nodes()));
}

void RandomChanges::ask_to_leave() {
  asked_at_ = SteadyClock::now();
  try {
    asked_ = std::make_unique<SentRequest>(cluster(), one_of(cluster().nodes()),
                                           Arguments{"SESHAT.LEAVE", std::to_string(*leaving_)});
  } catch (const ConnectionError&) {  // that node is down: try another one later
    asked_.reset();
  }
}

// The state according to the leader, or empty if there is none.
std::string RandomChanges::state_of(int node) {
  for (const int at : cluster().nodes()) {
    if (at == node || !cluster().running(at)) continue;
    const auto raft = cluster().info(at, "raft");
    if (!raft || raft->at("raft_group_0_role") != "leader") continue;
    const auto members = cluster().members(at);
    const auto found = members.find(node);
    if (found != members.end()) return found->second;
  }
  return {};
}

bool RandomChanges::change_is_done() {
  if (joining_) {
    // The node gave up because no member let it in. Start it again, as an operator would.
    const bool waits = fault_end_ == nullptr && !cluster().running(*joining_);
    if (waits) {
      check_not_crashed(*joining_);
      cluster().join(*joining_, one_of(cluster().others(*joining_)));
    }
    if (state_of(*joining_) != "active") return false;
    joining_.reset();
  } else if (leaving_) {
    if (state_of(*leaving_) != "removed") {
      if (since(asked_at_) > 3s) ask_to_leave();
      return false;
    }
    cluster().remove_from_nodes(*leaving_);
    leaving_.reset();
  }
  ++changes_;
  return true;
}

void RandomChanges::finish_change() {
  if (!joining_ && !leaving_) return;
  const bool done = eventually(60s, [this] { return change_is_done(); });
  if (!done) report(cluster().states());
  REQUIRE(done);
}

// Counts since the last start of each node.
std::uint64_t RandomChanges::snapshots() {
  std::uint64_t count = 0;
  for (const int node : cluster().nodes()) {
    count += cluster().figure(node, "persistence", "store_snapshots_installed");
  }
  return count;
}

void RandomChanges::check_not_crashed(int node) {
  if (cluster().running(node)) return;
  if (node == leaving_) return check_has_left(node);
  INFO("node " << node << (node == joining_ ? " joins" : " is a member"));
  CHECK(node == joining_);
  CHECK(cluster().process(node).wait(0ms).value_or(ExitStatus{}) == ExitStatus{1, 0});
}

// The node must have stopped cleanly, unless a fault killed it or it never ran.
void RandomChanges::check_has_left(int node) {
  INFO("node " << node << " has left");
  if (!cluster().was_started(node) || killed_.contains(node)) return;
  check_exit_after_leaving(cluster(), node, 0ms);
}

void RandomChanges::begin_fault() {
  ++faults_;
  const int node = one_of(cluster().nodes());
  check_not_crashed(node);
  const std::string name = "node " + std::to_string(node);
  fault_until_ = SteadyClock::now() + between(100ms, 3s);
  switch (below(5)) {
    case 0:
      chaos_.fault(name + " isolated");
      chaos_.network.isolate(node);
      fault_end_ = [this] { chaos_.network.heal(); };
      return;
    case 1:
      chaos_.fault(name + " and another one are separated");
      chaos_.network.cut_pair(node, one_of(cluster().others(node)));
      fault_end_ = [this] { chaos_.network.heal(); };
      return;
    case 2:
      chaos_.fault(name + " paused");
      cluster().pause(node);
      fault_end_ = [this, node] { cluster().resume(node); };
      return;
    case 3: {
      const std::vector<int> all = cluster().nodes();
      for (const int each : all) check_not_crashed(each);
      chaos_.fault("all killed");
      kill(all);
      fault_until_ = SteadyClock::now() + between(0ms, 300ms);
      return;
    }
    default:
      chaos_.fault(name + " killed");
      kill({node});
  }
}

// They start again when the fault ends.
void RandomChanges::kill(const std::vector<int>& nodes) {
  cluster().kill(nodes);
  killed_ = as_set(nodes);
  fault_end_ = [this] {
    // A node that left in the meantime may already have joined again.
    for (const int node : killed_) {
      if (!cluster().running(node)) cluster().start(node);
    }
    killed_.clear();
  };
}

void RandomChanges::end_fault() {
  if (fault_end_) fault_end_();
  fault_end_ = nullptr;
}

void RandomChanges::recover() {
  end_fault();
  finish_change();
  const std::set<int> members = as_set(cluster().nodes());
  const bool agree = cluster().has_members(members);
  const bool writes = chaos_.load->await_writes(30, 10s);
  if (!agree || !writes) report(cluster().states());
  REQUIRE(agree);
  REQUIRE(writes);
  for (const int node : cluster().nodes()) REQUIRE(cluster().running(node));
  // Nodes that have left must have stopped, whatever faults they had.
  for (const int node : cluster().nodes_and_spares()) {
    if (members.contains(node)) continue;
    INFO("node " << node << " has left");
    CHECK(eventually(20s, [&] { return !cluster().running(node); }));
    check_has_left(node);
  }
}

void RandomChanges::run(Milliseconds length) {
  constexpr int kChangesBetweenRecoveries = 4;
  const auto end = SteadyClock::now() + length;
  int recover_at = kChangesBetweenRecoveries;
  // Faults follow each other with hardly a pause, and an unlucky series blocks a change for most of
  // a short run. The run then continues, with faults, until it has tested enough.
  const auto is_enough = [&] { return std::min(changes_, faults_) >= length / 5s; };
  while (SteadyClock::now() < (is_enough() ? end : end + 30s)) {
    if (fault_end_ && SteadyClock::now() >= fault_until_) end_fault();
    if (!fault_end_ && below(10) == 0) begin_fault();
    if (!joining_ && !leaving_) {
      begin_change();
    } else {
      (void)change_is_done();
    }
    std::this_thread::sleep_for(between(5ms, 50ms));
    if (changes_ < recover_at) continue;
    recover();
    recover_at = changes_ + kChangesBetweenRecoveries;
  }
  recover();
  report(changes_, " changes of members, ", snapshots(), " snapshots installed by the ",
         cluster().nodes().size(), " final members");
  CHECK(changes_ >= length / 5s);
  CHECK(faults_ >= length / 5s);
  chaos_.finish();
}

TEST_CASE("chaos, members join and leave at random during random faults",
          "[.][chaos][random][members]") {
  const Milliseconds length(1000 * variable_or("CHAOS_SECONDS", 15));
  const std::uint64_t seed = variable_or("CHAOS_SEED", std::random_device{}());
  report("CHAOS_SECONDS=", length.count() / 1000, " CHAOS_SEED=", seed);
  RandomChanges changes(seed);
  changes.run(length);
}

}  // namespace
}  // namespace seshat::tests::chaos_members_test
