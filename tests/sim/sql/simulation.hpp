// Simulates SQL: the real Raft, SqlGroup, Keeper and WalFeed, with a model of PostgreSQL.
//
// Faults: crashes of nodes and of servers, power failures, pauses of a node, of its keeper or of
// its state machine, partitions, lost messages, planned and sudden transfers of the leadership, and the
// permanent loss of one disk. One seed decides everything.
//
// Liveness: If no disk is lost, one node then gets a fault that stays: it is dead or paused, its disk
// stalls, or one of its links is cut. Commits must continue.
//
// Checks: After every step, a majority has a copy, counting a lost disk. A commit is acknowledged
// only when a majority could each rebuild it. Each reply shows a prefix of one history, with all that earlier replies have shown. No
// server has tables that contradict its WAL. At the end, commits succeed, all replicas are equal,
// and each row of the outbox has had exactly one effect.
#ifndef SESHAT_TESTS_SIM_SQL_SIMULATION_HPP
#define SESHAT_TESTS_SIM_SQL_SIMULATION_HPP

#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/sql_group.hpp"
#include "seshat/add_ons/sql/supervisor.hpp"
#include "seshat/kv/outbox.hpp"
#include "sim/sql/postgres_model.hpp"

namespace seshat::sql_sim {

class Rows final : public Batch {
 public:
  Lookup get(std::string_view key, std::string& value) const override {
    const auto found = rows_.find(key);
    if (found != rows_.end()) value = found->second;
    return found != rows_.end() ? Lookup::kFound : Lookup::kAbsent;
  }
  void put(std::string_view key, std::string_view value) override {
    rows_[std::string(key)] = value;
  }
  void erase(std::string_view key) override { rows_.erase(std::string(key)); }
  void roll_back() override {}

 private:
  std::map<std::string, std::string, std::less<>> rows_;
};

// One run of a node. After a restart, it applies its whole log again.
class Process final : Clock, LogStore, Transport, Applier, SnapshotSender, LeadershipObserver {
 public:
  using Send = std::function<void(NodeId, std::function<void(Process&)>)>;

  Process(World& world, NodeId id, std::vector<NodeId> members, raft::Restored& disk,
          PostgresModel& postgres, Send send)
      : group({id,
               *this,
               [this](auto work) { posted_.push_back(std::move(work)); },
               [this](GroupId, const auto& work) { work(rows_); },
               {}}),
        keeper(group, postgres, {[&world] { return world.random(); }, 200 + world.below(4000)}),
        world_(world),
        id_(id),
        members_(std::move(members)),
        disk_(disk),
        send_(std::move(send)) {
    raft::Config config;
    config.id = id;
    config.seed = world.random();
    group.start({GroupId{2}, config, disk, 5000, {*this, *this, *this, *this, *this, *this}});
    if (id == NodeId{1}) group.replica().bootstrap_as_sole_voter();
  }

  void run_loop() {
    Replica& replica = group.replica();
    for (const auto& work : std::exchange(posted_, {})) work();
    if (world_.one_in(2) && !is_disk_stalled) sync();
    if (!to_apply_.empty() && world_.now_ms >= applies_from_ms && world_.one_in(2)) {
      const std::vector<raft::Entry> entries = std::exchange(to_apply_, {});
      const auto outcomes = group.state_machine().apply(rows_, entries);
      if (!outcomes) throw Violation(outcomes.error().text);
      group.state_machine().on_batch_visible();
      replica.on_applied(entries.back().index, *outcomes);
    }
    if (world_.now_ms >= tick_at_ms_) {
      tick_at_ms_ = world_.now_ms + 25;
      replica.tick();
      group.tick();
      // As the watchdog of sql/server/service.hpp.
      if (world_.now_ms > stepped_at_ms_ + 5'000) group.probe_disk();
      group.update_cluster_view({members_, {}, {}}, ClusterMembership{}, false);
      const bool is_recorded = replica.raft().configuration_index() != Index{};
      if (replica.raft().is_leader())
        (void)replica.change_members(is_recorded ? members_ : std::vector{id_}, {});
    }
    group.end_loop_iteration(false);
  }
  void run_keeper() {
    keeper.step(world_.now_ms);
    stepped_at_ms_ = world_.now_ms;
    const sql::PostgresReport before = std::exchange(report, keeper.own_report());
    if (report.state == before.state && report.replica_term == before.replica_term &&
        !world_.one_in(20))
      return;
    for (const NodeId to : members_) {
      if (to == id_) continue;
      send_(to, [from = id_, sent = report](Process& other) {
        other.keeper.node_reports().record_report(from, sent, other.now_ms());
      });
    }
  }

  SqlGroup group;
  sql::PostgresSupervisor keeper;
  sql::PostgresReport report;  // after the last step
  std::uint64_t applies_from_ms = 0;
  bool is_disk_stalled = false;

 private:
  std::uint64_t now_ms() const override { return world_.now_ms; }
  void append(GroupId, raft::Write write) override { writes_.push_back(std::move(write)); }
  void fetch(GroupId, raft::Fetch) override { throw Violation("the log does not fit into memory"); }
  void send(GroupId, raft::Message message) override {
    const NodeId to = message.to;
    send_(to, [message = std::move(message)](Process& other) {
      other.group.replica().receive(message);
    });
  }
  void apply(GroupId, std::vector<raft::Entry> entries, AwaitedEntries) override {
    to_apply_ = std::move(entries);
  }
  void send_snapshot(GroupId, NodeId) override { throw Violation("the log was never compacted"); }
  void on_leadership_changed(GroupId) override {}

  void sync() {
    for (const raft::Write& write : std::exchange(writes_, {})) {
      if (write.hard_state) disk_.hard_state = *write.hard_state;
      if (!write.entries.empty()) disk_.entries.resize(write.entries.front().index.value - 1);
      disk_.entries.insert(disk_.entries.end(), write.entries.begin(), write.entries.end());
      group.replica().on_log_write_synced(write.id);
    }
  }

  World& world_;
  const NodeId id_;
  const std::vector<NodeId> members_;
  raft::Restored& disk_;
  const Send send_;
  Rows rows_;
  std::vector<std::function<void()>> posted_;
  std::vector<raft::Write> writes_;
  std::vector<raft::Entry> to_apply_;
  std::uint64_t tick_at_ms_ = 0;
  std::uint64_t stepped_at_ms_ = world_.now_ms;
};

struct Counts {
  std::uint64_t commits = 0;
  std::uint64_t timelines = 0;
  std::uint64_t effects = 0;
};

class Simulation {
 public:
  explicit Simulation(std::uint64_t seed) : world_{std::mt19937_64(seed)} {
    const std::uint64_t count = world_.one_in(4) ? 5 : 3;
    for (NodeId id{1}; id.value <= count; ++id.value) {
      members_.push_back(id);
      nodes_.emplace_back(id, world_, [this, id] { return primary_for(node(id)); });
    }
  }

  // Throws a Violation.
  Counts run() {
    const std::uint64_t steps_between_faults = 30 + world_.below(400);
    while (world_.now_ms < kFaultsMs) {
      if (world_.one_in(steps_between_faults)) cause_fault(any_node());
      for (Node& each : nodes_) {  // promotions are short, and much can go wrong in them
        const bool is_starting =
            each.process && each.process->report.state == sql::PostgresState::kStarting;
        if (is_starting && each.process->keeper.group_view().is_caught_up_leader &&
            world_.one_in(60))
          cause_fault(each);
      }
      step(true);
    }
    loses_messages_ = false;
    if (counts_.commits != 0 && std::ranges::none_of(nodes_, &Node::has_lost_files))
      check_liveness();
    const std::uint64_t commits = counts_.commits;
    await("no commit succeeds after the faults", [&] { return counts_.commits > commits; }, true);
    await("the replicas do not catch up", [&] { return are_equal(); }, false);
    check_effects();
    return counts_;
  }

 private:
  static constexpr std::uint64_t kStepMs = 5;
  static constexpr std::uint64_t kFaultsMs = 30'000;

  struct Commit {
    Term term;
    Lsn end;
  };
  struct Node {
    Node(NodeId its_id, World& world, std::function<PostgresModel*()> find_primary)
        : id(its_id), postgres(world, std::move(find_primary), [this] {
            return process->group.view().wal_metadata;
          }) {}

    NodeId id;
    raft::Restored disk;
    PostgresModel postgres;
    std::unique_ptr<Process> process;
    std::deque<std::function<void(Process&)>> inbox;
    std::vector<Commit> commits;  // that wait
    std::uint64_t down_until_ms = 0;
    std::uint64_t paused_until_ms = 0;
    std::uint64_t keeper_paused_until_ms = 0;
    std::uint64_t cut_off_until_ms = 0;
    bool has_lost_files = false;
    bool is_gone = false;  // with its Raft log
  };

  Node& node(NodeId id) { return nodes_.at(id.value - 1); }
  Node& any_node() {
    for (Node& each : nodes_) {
      if (is_primary(each) && world_.one_in(2)) return each;
    }
    return nodes_.at(world_.below(nodes_.size()));
  }
  bool are_connected(const Node& a, const Node& b) const {
    return !(cut_link_.contains(a.id) && cut_link_.contains(b.id) && a.id != b.id) &&
           world_.now_ms >= std::max(a.cut_off_until_ms, b.cut_off_until_ms);
  }
  static bool is_primary(const Node& each) {
    return each.process && each.process->report.primary_term != Term{} &&
           each.postgres.activity() == sql::Postgres::LifecycleState::kPrimary;
  }
  PostgresModel* primary_for(Node& asking) {
    const NodeId leader = asking.process->keeper.group_view().leader;
    if (leader == NodeId{} || !node(leader).process) return nullptr;
    const bool is_source =
        node(leader).process->report.clone_source_term != Term{} &&
        node(leader).postgres.activity() == sql::Postgres::LifecycleState::kReplica;
    const bool is_there =
        (is_source || is_primary(node(leader))) && are_connected(asking, node(leader));
    return is_there ? &node(leader).postgres : nullptr;
  }

  void cause_fault(Node& victim) {
    const std::uint64_t until_ms = std::min(world_.now_ms + world_.below(4000), kFaultsMs);
    switch (world_.below(12)) {
      case 0:
        return kill(victim, until_ms, world_.one_in(2));
      case 1:
        for (Node& each : nodes_) kill(each, world_.one_in(2) ? world_.now_ms : until_ms, true);
        return;
      case 2:
        return victim.postgres.crash();
      case 3:
        victim.paused_until_ms = until_ms;
        return;
      case 4:
        victim.keeper_paused_until_ms = until_ms;
        return;
      case 5:
        victim.cut_off_until_ms = until_ms;
        return;
      case 6:
        if (victim.process) victim.process->applies_from_ms = until_ms;
        return;
      case 7:
        if (world_.one_in(3)) return lose_disk(victim, until_ms);
        if (victim.process) victim.process->keeper.request_clone();
        return;
      case 8:
      case 9:
        if (victim.process) victim.process->group.request_leadership_transfer(any_node().id);
        return;
      default:
        if (victim.process) victim.process->group.transfer_leadership(any_node().id);
    }
  }
  // Either the node never returns, or it has lost only the files of its server.
  void lose_disk(Node& victim, std::uint64_t until_ms) {
    if (counts_.commits == 0 || std::ranges::any_of(nodes_, &Node::has_lost_files)) return;
    kill(victim, until_ms, true);
    victim.postgres.lose_files();
    victim.has_lost_files = true;
    victim.is_gone = world_.one_in(2);
  }
  static void kill(Node& victim, std::uint64_t until_ms, bool loses_power) {
    victim.postgres.end_with_node(loses_power);
    victim.process.reset();
    victim.commits.clear();
    victim.down_until_ms = until_ms;
  }
  void start(Node& each) {
    each.inbox.clear();
    each.process = std::make_unique<Process>(world_, each.id, members_, each.disk, each.postgres,
                                             [this, &each](NodeId to, auto deliver) {
                                               const bool is_lost =
                                                   !are_connected(each, node(to)) ||
                                                   (loses_messages_ && world_.one_in(200));
                                               if (!is_lost)
                                                 node(to).inbox.push_back(std::move(deliver));
                                             });
  }

  // After a pause, clients may come before the node notices anything.
  void step(bool has_clients) {
    world_.now_ms += kStepMs;
    for (Node& each : nodes_) {
      if (!each.process && !each.is_gone && world_.now_ms >= each.down_until_ms) start(each);
      if (!each.process || world_.now_ms < each.paused_until_ms) continue;
      if (is_primary(each)) run_outbox(each.postgres);
      if (is_primary(each) && each.process->report.admits_clients) serve(each, has_clients);
      each.postgres.tick();
      if (!world_.one_in(4)) {
        for (const auto& deliver : std::exchange(each.inbox, {})) deliver(*each.process);
      }
      each.process->run_loop();
      if (world_.now_ms >= each.keeper_paused_until_ms) each.process->run_keeper();
      check_copies(each);
      counts_.timelines = std::max<std::uint64_t>(
          counts_.timelines,
          each.process->keeper.group_view().wal_metadata.current_timeline().number);
    }
    while (!to_shard_.empty() && to_shard_.begin()->first <= world_.now_ms) {
      to_shard_.extract(to_shard_.begin()).mapped()();
    }
  }
  std::string states() const {
    std::string text;
    for (const Node& each : nodes_) {
      text += "\n  node " + std::to_string(each.id.value) +
              (cut_link_.contains(each.id) ? ", cut" : "");
      if (!each.process || world_.now_ms < each.paused_until_ms) {
        text += ": down or paused";
        continue;
      }
      const Process& process = *each.process;
      text += (process.is_disk_stalled ? ", stalled: state " : ": state ") +
              std::to_string(static_cast<int>(process.report.state)) + ", term " +
              std::to_string(process.group.view().term.value) + ", leader " +
              std::to_string(process.group.view().leader.value) +
              (process.report.can_lead ? ", can lead " : " ") + process.report.problem;
    }
    return text;
  }

  template <class Condition>
  void await(const char* violation, Condition is_true, bool has_clients) {
    const std::uint64_t until_ms = world_.now_ms + 60'000;
    while (!is_true()) {
      if (world_.now_ms > until_ms) throw Violation(violation + states());
      step(has_clients);
    }
  }

  void check_liveness() {
    constexpr std::uint64_t kNever = ~std::uint64_t{0};
    step(true);  // starts all nodes
    Node& victim = any_node();
    switch (world_.below(4)) {
      case 0:
        kill(victim, kNever, true);
        break;
      case 1:
        victim.paused_until_ms = kNever;
        break;
      case 2:
        victim.process->is_disk_stalled = true;
        if (world_.one_in(2)) victim.keeper_paused_until_ms = kNever;  // it may not need the disk
        break;
      default:
        cut_link_ = {victim.id, members_.at(victim.id.value % members_.size())};
    }
    const std::uint64_t commits = counts_.commits;
    await(
        "commits stop while one node has a fault", [&] { return counts_.commits > commits + 100; },
        true);
    victim.down_until_ms = victim.paused_until_ms = victim.keeper_paused_until_ms = 0;
    if (victim.process) victim.process->is_disk_stalled = false;
    cut_link_.clear();
  }

  // ---- A majority has a copy
  void check_copies(Node& stepped) {
    const sql::WalMetadata log = stepped.process->group.view().wal_metadata;
    if (std::tie(log.next_piece_number, log.first_piece_number, log.is_database_established) >
        std::tie(log_.next_piece_number, log_.first_piece_number, log_.is_database_established))
      log_ = log;
    const Lsn end = stepped.postgres.take_acknowledged();
    if (!log_.is_database_established) return;
    const auto is_majority = [&](const auto& test) {
      const auto count = std::ranges::count_if(nodes_, [&](const Node& each) {
        return each.has_lost_files || (each.postgres.can_rebuild(log_) && test(each));
      });
      return static_cast<std::size_t>(count) >= raft::majority_of(nodes_.size());
    };
    if (!is_majority([](const Node&) { return true; })) throw Violation("no majority has a copy");
    // A paused node may hear late of what was true before the next primary began.
    if (end == 0 || log.current_timeline() != log_.current_timeline() ||
        !log.has_timeline(stepped.postgres.load_copy_metadata().timeline_random_id))
      return;
    if (!is_majority(
            [&](const Node& each) { return &each == &stepped || has_logged(each, end); })) {
      throw Violation("a commit is acknowledged that no majority could rebuild");
    }
  }
  static bool has_logged(const Node& each, Lsn end) {
    for (auto at = each.disk.entries.rbegin(); at != each.disk.entries.rend(); ++at) {
      if (at->type != raft::EntryType::kNormal) continue;
      const auto entry = sql::decode<sql::SqlLogEntry>(detail::entry_payload(*at));
      if (entry && entry->piece && entry->piece->end_lsn() >= end) return true;
    }
    return false;
  }

  // ---- Clients
  void serve(Node& each, bool has_clients) {
    const Term term = each.process->report.primary_term;
    const std::string_view visible = each.postgres.visible();
    std::erase_if(each.commits, [&](const Commit& commit) {
      if (commit.term == term && commit.end <= visible.size())
        reply(each, visible.substr(0, commit.end), true);
      return commit.term != term || commit.end <= visible.size();
    });
    if (has_clients && world_.one_in(3)) reply(each, visible, false);
    if (has_clients && each.commits.size() < 4 && world_.one_in(6)) {
      each.commits.push_back({term, each.postgres.append(world_.one_in(3) ? 'o' : 'w')});
    }
  }
  // As sql/server/gate.hpp.
  void reply(Node& each, std::string_view shown, bool is_commit) {
    auto check = [this, shown = std::string(shown), known = history_.size(),
                  is_commit](bool may_reply) {
      if (!may_reply) return;
      if (!history_.starts_with(shown) && !shown.starts_with(history_))
        throw Violation("what a client has seen is lost");
      if (!is_commit && shown.size() < known) throw Violation("a read is stale");
      if (shown.size() > history_.size()) history_ = shown;
      counts_.commits += is_commit ? 1 : 0;
    };
    SqlGroup& group = each.process->group;
    const Term term = each.process->report.primary_term;
    group.has_lease(term) ? check(true) : group.confirm_leadership(term, std::move(check));
  }

  // ---- The outbox, as sql/postgres/outbox_delivery.hpp. 'o' is a row. 'b' gives a batch number to all rows
  // before it, and 'd' deletes them.
  static std::size_t last_of(std::string_view records, std::string_view types, std::size_t before) {
    while (before >= kRecordBytes) {
      before -= kRecordBytes;
      if (types.find(records[before]) != types.npos) return before;
    }
    return 0;
  }
  static bool has_rows(std::string_view records) {
    const std::size_t batch = last_of(records, "b", records.size());
    return last_of(records, "o", records.size()) > batch ||
           last_of(records, "d", records.size()) < batch;
  }
  void run_outbox(PostgresModel& postgres) {
    const std::string records = world_.one_in(10) ? postgres.tables() : std::string();
    if (records.empty() || !has_rows(records)) return;
    const std::size_t batch = last_of(records, "bd", records.size());
    if (records[batch] != 'b') return (void)postgres.append('b');
    if (batch >= postgres.visible().size()) return;
    const auto execute = [this, records, batch] {
      for (std::size_t id = last_of(records, "b", batch); id < batch; id += kRecordBytes) {
        if (records[id] == 'o' && mark_.try_mark_executed(batch, id))
          ++effects_[records.substr(id, kRecordBytes)];
      }
    };
    if (world_.one_in(4)) {  // no answer comes, but the request may still arrive
      to_shard_.emplace(world_.now_ms + world_.below(3000), execute);
      return;
    }
    execute();
    postgres.append('d');
  }

  // ---- The end
  bool are_equal() {
    const auto primary = std::ranges::find_if(nodes_, is_primary);
    if (primary == nodes_.end() || has_rows(primary->postgres.tables()) || !to_shard_.empty())
      return false;
    return std::ranges::all_of(nodes_, [&](const Node& each) {
      const bool runs =
          &each == &*primary || each.postgres.activity() == sql::Postgres::LifecycleState::kReplica;
      return each.is_gone || (runs && each.postgres.tables() == primary->postgres.tables());
    });
  }
  void check_effects() {
    const std::string& records = std::ranges::find_if(nodes_, is_primary)->postgres.tables();
    if (!records.starts_with(history_)) throw Violation("what a client has seen is lost");
    std::map<std::string, int> expected;
    for (std::size_t at = 0; at < records.size(); at += kRecordBytes) {
      if (records[at] == 'o') expected[records.substr(at, kRecordBytes)] = 1;
    }
    if (effects_ != expected) throw Violation("a commit has not had exactly one effect");
    counts_.effects = effects_.size();
  }

  World world_;
  std::vector<NodeId> members_;
  std::deque<Node> nodes_;
  bool loses_messages_ = true;
  std::set<NodeId> cut_link_;  // its two ends
  std::string history_;        // the most that any client has seen
  sql::WalMetadata log_;       // the latest that any node has applied
  outbox::DeliveryProgress mark_;
  std::multimap<std::uint64_t, std::function<void()>> to_shard_;  // by the time of arrival
  std::map<std::string, int> effects_;
  Counts counts_;
};

}  // namespace seshat::sql_sim

#endif  // SESHAT_TESTS_SIM_SQL_SIMULATION_HPP
