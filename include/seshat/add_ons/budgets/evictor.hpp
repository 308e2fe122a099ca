// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/evictor.hpp - keeps the databases of the shards that a node leads within budget.
//
//   a database is not counted yet ──> SESHAT.BUDGET COUNT ──┐
//   it is over its budget ──> choose_victims() ──> EVICT  ──┴──> applied ──> the next round at once
//
// Each database of each shard has at most one round in flight. Only log entries remove keys.
//
// Followers serve reads too, and any of them may be the next leader. So each node tells the others
// which keys it has read: 4 bytes for a key, at most once a second. A lost message only makes the
// choice of victims worse.
//
// Threads: the event loop. choose_victims() runs on the storage's threads.
#ifndef SESHAT_ADD_ONS_BUDGETS_EVICTOR_HPP
#define SESHAT_ADD_ONS_BUDGETS_EVICTOR_HPP

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/budgets/settings.hpp"
#include "seshat/add_ons/budgets/victims.hpp"
#include "seshat/add_ons/budgets/write_pacer.hpp"
#include "seshat/node/add_on.hpp"
#include "seshat/node/client_store.hpp"

namespace seshat::budgets {

class Evictor final : public NodeAddOn {
 public:
  explicit Evictor(NodeParts node) : node_(std::move(node)) {}

  void tick() override {
    const DatabaseRules rules = first_shard().rules().latest();
    apply_initial_budgets(rules);
    if (rules.budgets.empty()) return;
    for (Shard* shard : node_.groups.shards()) start_rounds(*shard);
  }
  // A tick would be too late: writers can fill a small budget many times in a second.
  void on_iteration_end() override {
    if (first_shard().rules().is_default()) return;
    if (node_.clock.now_ms() >= refreshed_at_ms_ + KeyAccessTimes::kResolutionMs) {
      refreshed_at_ms_ = node_.clock.now_ms();
      access_times().set_current_time(refreshed_at_ms_);
      find_caches();
      share_reads();
    }
    for (Shard* shard : node_.groups.shards()) {
      if (shard->rules().needs_leader()) start_rounds(*shard);
    }
  }
  void receive(NodeId /*from*/, const EncodedMessage& message) override {
    if (message.kind != EncodedMessageKind::kKeyAccesses || !access_times().is_recording()) return;
    for (std::string_view hashes = message.bytes; hashes.size() >= kHashBytes;
         hashes.remove_prefix(kHashBytes))
      access_times().record_hash(
          static_cast<std::uint32_t>(read_big_endian(hashes.substr(0, kHashBytes))));
  }
  [[nodiscard]] bool pause_write(GroupId shard, std::uint32_t database,
                                 std::size_t size_bytes) override {
    return is_cache(database) && write_pacer_.pause_write(shard, database, size_bytes);
  }
  [[nodiscard]] bool try_end_write_pause() override { return write_pacer_.try_end_pause(); }
  void on_stop() override { is_stopping_ = true; }

 private:
  static constexpr int kHashBytes = 4;
  static constexpr std::size_t kVictimsPerEntry = 256;
  // The pause after a round that has achieved nothing.
  static constexpr std::uint64_t kRetryDelayMs = 100;

  // The progress in one database of one shard.
  struct Rounds {
    std::uint64_t position = 0;     // see choose_victims()
    std::size_t pending_count = 0;  // scans and proposals
    bool has_made_progress = false;
    std::uint64_t paused_until_ms = 0;
  };

  [[nodiscard]] Shard& first_shard() const { return node_.groups[kFirstDataGroup]; }
  [[nodiscard]] KeyAccessTimes& access_times() const { return first_shard().key_access_times(); }
  [[nodiscard]] const RoutingTable& routing() const { return node_.local_member.routing(); }
  [[nodiscard]] bool is_cache(std::uint32_t database) const {
    return known_rules_.policy_of(database) != EvictionPolicy::kNoEviction;
  }

  // ---- Reads
  void find_caches() {
    const DatabaseRules old_rules = std::exchange(known_rules_, first_shard().rules().latest());
    for (const DatabaseRules* rules : {&old_rules, &std::as_const(known_rules_)}) {
      for (const DatabaseBudget& budget : rules->budgets)
        access_times().set_evicting(budget.database, is_cache(budget.database));
    }
  }
  void share_reads() {
    std::string bytes;
    for (const std::uint32_t hash : access_times().take_unshared_hashes())
      append_big_endian(bytes, hash, kHashBytes);
    if (bytes.empty()) return;
    for (const auto& [peer, address] : node_.local_member.other_nodes())
      (void)node_.local_member.send(peer, {EncodedMessageKind::kKeyAccesses, bytes});
  }

  // ---- cluster.budgets
  void apply_initial_budgets(const DatabaseRules& rules) {
    const std::string& text = node_.config.section<Settings>().initial_budgets;
    if (text.empty()) return;
    if (rules.has_chosen_budgets) return warn_if_setting_differs(rules, text);
    ClientStore& store = node_.client_store;
    if (is_initializing_ || is_stopping_ || !first_shard().raft().is_leader() ||
        !routing().has_shard_map() || store.cluster_version() < ClusterVersion::k2_0 ||
        std::ranges::contains(split(store.disabled_add_ons(), " "), "budgets"))
      return;
    is_initializing_ = true;
    Waiter& waiter = waiters_.create_waiter([this](const Outcome*) { is_initializing_ = false; });
    Operation operation = make_operation(0, {"seshat.budget", "init", text});
    if (routing().data_groups().size() == 1) {
      (void)store.propose(kFirstDataGroup, std::move(operation), waiter);
    } else {
      operation.max_transaction_size_bytes = kv::max_transaction_size(0);
      store.propose_multi_shard(operation, 0, waiter);
    }
  }
  void warn_if_setting_differs(const DatabaseRules& rules, std::string_view text) {
    if (has_compared_setting_ || !first_shard().raft().is_current()) return;
    has_compared_setting_ = true;
    const auto is_same = [](const DatabaseBudget& a, const DatabaseBudget& b) {
      return a.database == b.database && a.max_bytes == b.max_bytes && a.policy == b.policy;
    };
    if (!std::ranges::equal(*parse_budgets(text, kMaxDatabases), rules.budgets, is_same))
      node_.logger.warn(
          "ignores cluster.budgets, which is only for a new cluster: this one has other budgets. "
          "Use SESHAT.BUDGET LIST and SET");
  }

  // ---- Rounds
  void start_rounds(Shard& shard) {
    const GroupInfo* group = routing().find_group(shard.id());
    if (is_stopping_ || !shard.raft().is_leader() || group == nullptr) return;
    for (const DatabaseBudget& budget : shard.rules().latest().budgets) {
      const bool owns_keys = budget.database == 0
                                 ? !group->slots.empty()
                                 : routing().shard_of(budget.database, 0) == shard.id();
      Rounds& rounds = rounds_[{shard.id(), budget.database}];
      if (!owns_keys || rounds.pending_count != 0 || node_.clock.now_ms() < rounds.paused_until_ms)
        continue;
      const std::uint32_t slot_count = slot_count_for(budget, shard, *group);
      if (!budget.is_counted() || budget.slot_count != slot_count) {
        count_keys(shard.id(), budget.database, slot_count, rounds);
      } else if (budget.needs_eviction()) {
        evict_keys(shard, budget.database, rounds);
      }
    }
  }
  // During a move, the shard map may be ahead of the shard, which adjusts the number by itself.
  [[nodiscard]] static std::uint32_t slot_count_for(const DatabaseBudget& budget,
                                                    const Shard& shard, const GroupInfo& group) {
    if (budget.database != 0) return 0;
    const bool is_moving = shard.access_state().current()->ownership->has_undecided_move();
    return is_moving && budget.slot_count != 0 ? budget.slot_count
                                               : KeySet{group.slots}.slot_count();
  }
  void count_keys(GroupId shard, std::uint32_t database, std::uint32_t slot_count, Rounds& rounds) {
    ++rounds.pending_count;
    node_.post([=, this, &rounds] {
      propose(shard, database, {"seshat.budget", "count", std::to_string(slot_count)}, rounds);
      end_step(rounds);
    });
  }
  void evict_keys(Shard& shard, std::uint32_t database, Rounds& rounds) {
    ++rounds.pending_count;
    const auto scan = [this, &shard, database, &rounds, position = rounds.position,
                       now_ms = shard.leader_time_ms()](const OrderedMap&) {
      std::optional<Victims> victims = choose_victims(*shard.open_view(database).rows, database,
                                                      position, shard.key_access_times(), now_ms);
      node_.post([this, &shard, database, &rounds, victims = std::move(victims)] {
        if (victims) propose_evictions(shard.id(), database, *victims, rounds);
        end_step(rounds);
      });
    };
    node_.storage.read_from_disk(shard.id(), DiskReadKind::kManyLookups, scan);
  }
  void propose_evictions(GroupId shard, std::uint32_t database, const Victims& victims,
                         Rounds& rounds) {
    const bool has_moved =
        std::exchange(rounds.position, victims.next_position) != victims.next_position;
    rounds.has_made_progress = victims.keys.empty() && has_moved && !victims.has_seen_all_keys;
    for (std::size_t first = 0; first < victims.keys.size(); first += kVictimsPerEntry) {
      std::vector<std::string> words = {"seshat.budget", "evict"};
      for (std::size_t i = first; i < std::min(victims.keys.size(), first + kVictimsPerEntry); ++i)
        words.insert(words.end(),
                     {victims.keys[i].key, std::to_string(victims.keys[i].mod_index.value)});
      propose(shard, database, words, rounds);
    }
  }
  void propose(GroupId shard, std::uint32_t database, const std::vector<std::string>& words,
               Rounds& rounds) {
    ++rounds.pending_count;
    Operation operation = make_operation(database, {words.begin(), words.end()});
    operation.may_wait_for_locks = true;
    const auto on_done = [this, &rounds](const Outcome* outcome) {
      if (outcome != nullptr && outcome->kind == Outcome::Kind::kReply &&
          !outcome->reply.starts_with('-'))
        rounds.has_made_progress = true;
      end_step(rounds);
    };
    (void)node_.client_store.propose(shard, std::move(operation), waiters_.create_waiter(on_done));
  }
  void end_step(Rounds& rounds) {
    if (--rounds.pending_count == 0 && !std::exchange(rounds.has_made_progress, false))
      rounds.paused_until_ms = node_.clock.now_ms() + kRetryDelayMs;
  }
  [[nodiscard]] Operation make_operation(std::uint32_t database,
                                         std::vector<std::string_view> words) const {
    return {.type = OperationType::kCommand,
            .arguments = std::move(words),
            .database = database,
            .routing_epoch = routing().routing_epoch()};
  }

  const NodeParts node_;
  CallbackWaiters waiters_;
  std::map<std::pair<GroupId, std::uint32_t>, Rounds> rounds_;  // by shard and database
  WritePacer write_pacer_{node_};
  DatabaseRules known_rules_;  // as of `refreshed_at_ms_`
  std::uint64_t refreshed_at_ms_ = 0;
  bool is_initializing_ = false;
  bool has_compared_setting_ = false;
  bool is_stopping_ = false;
};

inline std::unique_ptr<NodeAddOn> open_evictor(const NodeParts& node) {
  return std::make_unique<Evictor>(node);
}

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_EVICTOR_HPP
