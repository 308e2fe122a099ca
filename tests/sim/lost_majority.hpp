// `seshat recover` at any moment: a copy of one disk becomes a cluster of its own, in a world of its
// own. The run continues as if nothing had happened.
//
//   - The plan keeps every key that a shard of the survivor has, unless another shard has replaced it.
//   - Nothing that the plan does not name is lost, and no command is torn.
//   - A real node starts from the plan, serves these keys, takes writes, and can reshard.
#ifndef SESHAT_TESTS_SIM_LOST_MAJORITY_HPP
#define SESHAT_TESTS_SIM_LOST_MAJORITY_HPP

#include "seshat/cluster/survivor.hpp"
#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/cli/recovery/plan.hpp"
#endif
#include "sim/cluster.hpp"
#include "sim/moves/audit.hpp"
#include "sim/moves/bank.hpp"

namespace seshat::sim {

class LostMajority final : private StorageObserver {
 public:
  LostMajority(const Scenario& scenario, const DiskImage& disk)
      : scenario_(scenario), image_(disk) {}
  LostMajority(const LostMajority&) = delete;
  LostMajority& operator=(const LostMajority&) = delete;
  ~LostMajority() { life_->end(); }

  void run(Counters& counters) {
    if (image_.groups.at(kSystemGroup).applied == Index{}) return;
    const RecoveryPlan plan = make_plan();
    const std::map<GroupId, Records> before = replayed();
    write(plan);
    const RoutingTable routing(upgrade_legacy_shard_map(
        **read_shard_map(RecordMap(image_.groups.at(kSystemGroup).records))));
    const Contents kept = compare(plan, before, replayed(), routing);
    start();
    expect_served(kept);
    expect_reshard();
    expect_served(kept);
    ++counters.recoveries;
    if (plan.losses.loses_more_than_recent_writes()) ++counters.refused_recoveries;
  }

 private:
  using Contents = std::map<std::string, std::string>;  // see contents_of()

  void state_written(GroupId, Index, const Records&) override {}
  void snapshot_taken(GroupId, const SnapshotImage&) override {}
  void installed(GroupId, SnapshotPtr) override {}

  [[nodiscard]] RecoveryPlan make_plan() {
    std::deque<RecordMap> rows;
    SurvivingNode survivor{image_.identity, {}};
    for (const auto& [id, group] : image_.groups) {
      raft::Restored log;
      log.hard_state = group.hard_state;
      log.base_index = group.first_index - 1;
      log.entries = group.log;
      has_whole_logs_ = has_whole_logs_ && log.base_index == Index{};
      survivor.groups[id] = {&rows.emplace_back(group.records), state_of(id, group.records), log};
    }
    const auto plan = plan_recovery(survivor, std::string(32, 'e'), 1);
    must(bool(plan), "recovery", plan ? "" : plan.error().text);
    return *plan;
  }

  // The rows of each shard at the end of its log.
  [[nodiscard]] std::map<GroupId, Records> replayed() const {
    std::map<GroupId, Records> shards;
    for (const auto& [id, group] : image_.groups) {
      if (id == kSystemGroup || is_dropped(group.records)) continue;
      Records& records = shards[id] = group.records;
      KeyValueStateMachine machine;
      must(bool(machine.load_state(RecordMap(records))), "recovery", "a shard can't be read");
      for (Index index = group.applied + 1; index <= group.last_index(); index = index + 1) {
        ChangeBatch batch(records);
        must(bool(machine.apply(batch, {group.at(index)})), "recovery",
             "an entry can't be applied");
        change(records, batch.changes());
      }
    }
    return shards;
  }

  void write(const RecoveryPlan& plan) {
    image_.identity = plan.identity;
    for (const auto& [id, entry] : plan.entries_to_append) {
      Mutation mutation;
      mutation.log.push_back({id, {0, raft::HardState{entry.term, {}, entry.index}, {entry}}});
      image_.change(mutation);
    }
    for (const auto& [id, restart] : plan.recovered_groups) {
      GroupImage& group = image_.groups.at(id);
      const Index last = restart.state.applied_index;
      change(group.records, {restart.rows.begin(), restart.rows.end()});
      group = {{restart.state.applied_term, {}, last}, last + 1, {}, 0, group.records, last};
    }
  }

  // The keys of a unit that are complete in a shard. nullopt: it has given them away, or receives them.
  [[nodiscard]] static std::optional<Contents> copy_in(const Records& records,
                                                       SlotOrDatabase unit) {
    const Ownership own = ownership_of(records);
    const bool is_complete = own.role == Ownership::Role::kKeeping || own.are_keys_closed;
    if (own.unowned_keys.contains(unit) && !(is_complete && own.keys.contains(unit)))
      return std::nullopt;
    KeySet keys;
    keys.append(unit);
    return contents_of(keys, records);
  }

  [[nodiscard]] Contents compare(const RecoveryPlan& plan, const std::map<GroupId, Records>& before,
                                 const std::map<GroupId, Records>& after,
                                 const RoutingTable& routing) const {
    std::set<SlotOrDatabase> units = {slot_or_database_of(scenario_.queue_database, 0)};
    for (std::uint64_t tag = 0; tag < Bank::kTags; ++tag) units.insert(slot_of(Bank::key("", tag)));
    Contents kept;
    for (const SlotOrDatabase unit : units) {
      const Records& old = before.at(routing.shard_of(unit));
      std::optional<Contents> now = copy_in(after.at(routing.shard_of(unit)), unit);
      must(now.has_value(), "recovery", "a shard refuses its keys");
      const bool is_lost = plan.losses.lost_keys.contains(unit);
      const bool has_locks = old.lower_bound(std::string(1, kTransactionRowPrefix)) !=
                             old.lower_bound(kAbortAndRefusalRowKey);
      must(is_lost ? now->empty() : has_locks || now == copy_in(old, unit), "recovery",
           "keys have changed");
      for (const auto& [id, other] : before) {
        if (routing.find_group(id) == nullptr || copy_in(other, unit).value_or(Contents()).empty())
          continue;
        must(!is_lost && ownership_of(other).move_number <= ownership_of(old).move_number,
             "recovery",
             "shard " + std::to_string(id.value) + " had a newer copy of unit " +
                 std::to_string(unit));
      }
      kept.merge(*now);
    }
    std::int64_t sum = 0;
    for (const auto& [key, value] : kept) {
      if (key.find(" account{") != key.npos) sum += std::stoll(value.substr(2));
    }
    must(sum == 0 || !has_whole_logs_ || plan.losses.loses_more_than_recent_writes() ||
             !plan.losses.partly_lost_commands.empty(),
         "recovery", "the accounts have the sum " + std::to_string(sum) + ", without a warning");
    return kept;
  }

  // ---- The recovered node

  void start() {
    machine_.disk.replace(image_);
    config_.client.mode = ServerMode::kStandalone;
    auto storage = std::make_unique<SimulatedStorage>(
        SimulatedStorage::Environment{world_, scenario_, machine_.disk, life_, *this},
        world_.random(1), image_.identity);
    auto node = Node::start(
        config_,
        {.storage = std::move(storage),
         .open_network = {},
         .clock = machine_.clock,
         .random = [random = world_.random(2)]() mutable { return random.next(); },
         .raft_config = scenario_.raft},
        Logger(LogLevel::kError, LogFormat::kText, [](std::string_view) {}), {[] {}, [] {}});
    must(bool(node), "recovery", node ? "" : node.error().text);
    node_ = *std::move(node);
    sessions_.emplace(world_, node_->store(), config_.client.mode);
    run_until("the node does not serve",
              [this] { return node_->status_view().startup_wait_reason().empty(); });
  }

  void run_until(const std::string& otherwise, const std::function<bool()>& is_done) {
    const std::uint64_t deadline_us = world_.now_us() + 120 * kSecond;
    while (!is_done()) {
      must(world_.now_us() < deadline_us && !node_->fatal_error(), "recovery",
           otherwise + " " + node_->fatal_error().value_or(""));
      bool is_due = false;
      world_.after(10 * kMillisecond, [&] { is_due = true; });
      world_.run_until(deadline_us + kSecond, [&] { return is_due; });
      node_->process_events();
      node_->tick();
      sessions_->turn();
      node_->end_loop_iteration();
      sessions_->note_election(node_->update_pending_elections());
      if (node_->try_end_write_pause()) sessions_->resume_writes();
    }
  }

  resp::Value ask(const std::vector<std::string>& words) {
    std::optional<resp::Value> reply;
    sessions_->serve({1, ++connections_, true, 0, 1 << 20, test::bytes_of(words), 1,
                      [&](const SessionReply& answer) { reply = answer.replies.at(0); }});
    run_until(words[0] + " is not answered", [&] { return reply.has_value(); });
    must(reply->kind != resp::Kind::kError, "recovery", words[0] + ": " + reply->text);
    return *reply;
  }

  void expect_served(const Contents& kept) {
    for (std::uint64_t tag = 0; tag < Bank::kTags; ++tag) {
      const std::string key = Bank::key("account", tag);
      const auto found = kept.find(std::to_string(slot_of(key)) + " " + key);
      must(ask({"GET", key}).text == (found == kept.end() ? "" : found->second.substr(2)),
           "recovery", key + " differs");
      ask({"INCR", Bank::key("recovered", tag)});
    }
    for (const GroupId id : node_->store().routing_table().shards()) {
      const Records& records = machine_.disk.written().groups.at(id).records;
      must(contents_of(node_->store().routing_table().find_group(id)->owned_keys(), records)
                   .size() == state_of(id, records).key_count,
           "recovery", "a shard has a wrong count of keys");
    }
  }

  void expect_reshard() {
    std::optional<CallStatus> status = CallStatus::kNotReady;
    run_until("a reshard does not end", [&] {
      if (status == CallStatus::kNotReady) {
        status.reset();
        node_->store().send_admin_request(
            {.action = AdminAction::kReshard, .node = {}, .shard_count = 1},
            [&](const CallReply& reply) { status = reply.status; });
      }
      return status && node_->store().routing_table().is_unsharded_cluster();
    });
  }

  const Scenario& scenario_;
  DiskImage image_;
  bool has_whole_logs_ = true;
  Trace trace_{Trace::Mode::kOff};
  World world_{scenario_.seed, trace_};
  Machine machine_{world_, image_.identity.id, scenario_.clocks.front(), scenario_.groups()};
  Config config_ = node_config(scenario_, {machine_.id, node_addr(machine_.id), {}, {}});
  LifePtr life_ = std::make_shared<Life>();
  std::uint64_t connections_ = 0;
  std::optional<Sessions> sessions_;
  std::unique_ptr<LocalNode> node_;  // it refers to the requests of the sessions
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_LOST_MAJORITY_HPP
