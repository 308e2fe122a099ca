// A group of owners that know only the comments of raft.hpp. Each makes every choice that the
// comments leave to it at random: its settings, and when and in which portions it does its work.
#pragma once

#include <deque>
#include <map>
#include <optional>
#include <random>
#include <stdexcept>
#include <string>
#include <vector>

#include "seshat/raft.hpp"

namespace seshat::raft::any_owner {

inline void must(bool condition, const char* violation) {
  if (!condition) throw std::runtime_error(violation);
}

// A state machine, or a snapshot of it.
struct Image {
  Snapshot position;
  std::uint64_t hash = 0;

  [[nodiscard]] Index index() const { return position.last_included_index; }
  void apply(const Entry& entry) {
    must(entry.index == index() + 1, "a committed entry was skipped or repeated");
    hash = hash * 1'000'003 + entry.term.value * 1009 + entry.size_bytes();
    position.last_included_index = entry.index;
    position.last_included_term = entry.term;
    if (entry.type != EntryType::kConfigChange) return;
    position.configuration = *entry.configuration;
    position.configuration_index = entry.index;
  }
};

// What all owners share: the dice, the clock, the network, and the truth.
struct World {
  struct Packet {
    Message message;
    Image image = {};  // with InstallSnapshot
  };

  std::uint64_t below(std::uint64_t bound) { return random() % bound; }
  bool one_in(std::uint64_t n) { return below(n) == 0; }
  std::uint64_t one_of(std::initializer_list<std::uint64_t> values) {
    return values.begin()[below(values.size())];
  }
  Index between(Index first, Index last) { return first + below(last - first + 1); }
  // Returns false if the packet is lost.
  bool send(const Packet& packet) {
    const auto side = [&](NodeId node) { return partition_mask >> node.value & 1; };
    if (has_faults && (side(packet.message.from) != side(packet.message.to) || one_in(20)))
      return false;
    packets.emplace(now_ms + below(20), packet);
    if (has_faults && one_in(20)) packets.emplace(now_ms + below(3000), packet);
    return true;
  }

  std::mt19937_64 random;
  std::uint64_t now_ms = 0;
  bool has_faults = true;
  std::uint64_t partition_mask = 0;
  std::multimap<std::uint64_t, Packet> packets = {};  // by their time of arrival
  std::vector<std::uint64_t> hashes = {0};            // of the state after each index
  std::map<Term, NodeId> leaders = {};
  std::map<std::string, int> counts = {};  // of rare events
};

class Owner {
 public:
  Owner(World& world, NodeId id, std::vector<NodeId> voters)
      : world_(world), id_(id), first_voters_(std::move(voters)) {
    restart();
  }

  [[nodiscard]] Raft& raft() { return run_->raft; }
  [[nodiscard]] bool has_open_reads() const { return !run_->reads.empty(); }

  // Loses all that is not on disk, and starts with new settings and habits.
  void restart() {
    const Image& image = any_usable_image();
    Restored restored;
    restored.hard_state = hard_state_;
    if (world_.one_in(2)) restored.hard_state.commit = {};
    restored.first_index = deleted_.index + 1;
    restored.base_index = world_.between(deleted_.index, image.index());
    restored.base_term = term_at(restored.base_index);
    for (auto at = log_.upper_bound(restored.base_index); at != log_.end(); ++at)
      restored.entries.push_back(at->second);
    restored.applied_index = image.index();
    restored.configuration = image.position.configuration;
    restored.configuration_index = image.position.configuration_index;
    must(!check_restored(restored), "check_restored() refuses the disk");
    const std::uint64_t clock_origin_ms = world_.one_of({0, world_.now_ms});
    run_.emplace(
        Run{Raft(any_config(), restored, world_.now_ms - clock_origin_ms), image, clock_origin_ms});
    for (auto duty :
         {&Owner::take_ready, &Owner::write, &Owner::report_sync, &Owner::apply,
          &Owner::report_applied, &Owner::fetch, &Owner::send_snapshot, &Owner::install})
      run_->duties.emplace_back(duty, world_.one_of({1, 1, 2, 8}));
    for (auto duty : {&Owner::take_snapshot, &Owner::compact, &Owner::report_compaction})
      run_->duties.emplace_back(duty, world_.one_of({1, 100, 1000}));
  }

  void work() {
    if (now() >= run_->ticked_at_ms + raft().max_tick_ms() || world_.one_in(50))
      raft().tick(run_->ticked_at_ms = now());
    for (const auto& [duty, rarity] : run_->duties) {
      if (world_.one_in(rarity)) (this->*duty)();
    }
    std::erase_if(run_->reads, [&](const auto& read) {
      return read.second.index && *read.second.index <= run_->machine.index();
    });
    if (raft().is_leader())
      must(world_.leaders.emplace(raft().current_term(), id_).first->second == id_,
           "two leaders in a term");
  }

  void receive(const World::Packet& packet) {
    raft().step(now(), packet.message);
    if (std::holds_alternative<InstallSnapshot>(packet.message.body) && !raft().is_installing())
      run_->received = packet.image;
  }

  Proposed propose() {
    return raft().propose(now(), std::make_shared<std::string>(world_.below(300), 'x'));
  }
  void read() {
    const Index newest{world_.hashes.size() - 1};
    if (const auto index = raft().lease_read(now()))
      must(*index >= newest, "a lease read is stale");
    const std::uint64_t id = world_.random();
    if (raft().read(now(), id)) run_->reads[id] = {newest, {}};
  }
  void make_an_optional_call(std::uint64_t node_count) {
    const auto any_node = [&] { return NodeId{1 + world_.below(node_count)}; };
    switch (world_.below(8)) {
      case 0:
        return raft().transfer_leadership(now(), any_node(), world_.one_in(2));
      case 1:
        return raft().unreachable(now(), any_node());
      case 2:
        return raft().send_commit_index(any_node());
      case 3:
        return raft().probe_disk();
      case 4:
        return raft().limit_log(world_.one_of({500, 1 << 20}), world_.one_of({0, 2000}));
      case 5:
        return raft().step_down(now());
      default:
        (void)raft().change_members(now(), {any_node(), any_node(), any_node(), any_node()},
                                    {any_node()});
    }
  }

 private:
  struct Read {
    Index must_see;
    std::optional<Index> index;
  };
  // What a crash destroys.
  struct Run {
    Raft raft;
    Image machine;
    std::uint64_t clock_origin_ms;
    std::uint64_t ticked_at_ms = 0;
    std::vector<std::pair<void (Owner::*)(), std::uint64_t>> duties = {};  // each with its rarity
    std::deque<Write> writes = {};
    std::uint64_t unreported_write_id = 0;
    std::deque<Entry> committed = {};
    std::vector<Fetch> fetches = {};
    std::vector<NodeId> snapshots = {};
    std::multimap<std::uint64_t, std::pair<NodeId, Index>> transfers = {};  // by their end
    std::optional<Image> received = {};
    std::map<std::uint64_t, Read> reads = {};
  };

  [[nodiscard]] std::uint64_t now() const { return world_.now_ms - run_->clock_origin_ms; }
  [[nodiscard]] Term term_at(Index index) const {
    return index == deleted_.index ? deleted_.term : log_.at(index).term;
  }
  template <class Item>
  Item take_any(std::vector<Item>& items) {
    std::swap(items[world_.below(items.size())], items.back());
    const Item item = items.back();
    items.pop_back();
    return item;
  }
  const Image& any_usable_image() {
    std::erase_if(images_, [&](const Image& image) { return image.index() < deleted_.index; });
    return images_[world_.below(images_.size())];
  }
  Config any_config() {
    Config config{.id = id_, .voters = first_voters_, .seed = world_.random()};
    config.lease_reads = world_.one_in(2);
    config.slow_idle_heartbeats = world_.one_in(2);
    config.break_pre_vote_ties = world_.one_in(2);
    config.election_timeout_min_ms = world_.one_of({500, 1000, 1500});
    config.lease_ms = world_.one_of({0, 250, 5000});
    config.max_append_size_bytes = world_.one_of({0, 1000, 1 << 20});
    config.max_inflight_size_bytes = world_.one_of({0, 3000, 1 << 20});
    config.max_apply_size_bytes = world_.one_of({0, 1000, 1 << 20});
    config.applied_tail_size_bytes = world_.one_of({0, 0, 2000, 1 << 20});
    config.max_log_memory_size_bytes = world_.one_of({0, 5000, 1 << 20});
    config.keep_log_for_ms = world_.one_of({0, 1000, 10'000});
    return config;
  }

  // ---- Duties
  void take_ready() {
    raft().hold_proposals(world_.one_in(4));
    if (!raft().has_ready()) return;
    Ready ready = raft().take_ready(now());
    for (const Message& message : ready.messages) world_.send({message});
    if (ready.write) run_->writes.push_back(*ready.write);
    run_->committed.insert(run_->committed.end(), ready.committed.begin(), ready.committed.end());
    run_->fetches.insert(run_->fetches.end(), ready.fetches.begin(), ready.fetches.end());
    run_->snapshots.insert(run_->snapshots.end(), ready.snapshots.begin(), ready.snapshots.end());
    for (const ReadResult& result : ready.reads) {
      Read& read = run_->reads.at(result.id);
      must(!result.ok || result.index >= read.must_see, "a read is stale");
      read.index = result.ok ? result.index : Index{};
    }
  }
  void write() {
    for (auto count = world_.below(run_->writes.size() + 1); count > 0; --count) {
      const Write& next = run_->writes.front();
      hard_state_ = next.hard_state.value_or(hard_state_);
      if (!next.entries.empty()) log_.erase(log_.lower_bound(next.entries[0].index), log_.end());
      for (const Entry& entry : next.entries) log_[entry.index] = entry;
      run_->unreported_write_id = next.id;
      run_->writes.pop_front();
    }
  }
  void report_sync() {
    if (const auto id = std::exchange(run_->unreported_write_id, 0)) raft().synced(now(), id);
  }
  void apply() {
    Image& machine = run_->machine;
    for (auto count = world_.below(run_->committed.size() + 1); count > 0; --count) {
      machine.apply(run_->committed.front());
      run_->committed.pop_front();
      if (machine.index().value == world_.hashes.size()) world_.hashes.push_back(machine.hash);
      must(world_.hashes.at(machine.index().value) == machine.hash,
           "two nodes have applied different entries");
    }
  }
  void report_applied() {
    raft().applied(now(), run_->machine.index());
    if (!world_.one_in(20)) return;
    run_->committed.clear();
    raft().hand_out_again();
  }
  void fetch() {
    if (run_->fetches.empty()) return;
    const Fetch wanted = take_any(run_->fetches);
    if (wanted.from <= deleted_.index || world_.one_in(10))
      return raft().fetched(now(), wanted.peer, {}, {});
    std::vector<Entry> entries;
    for (Index i = wanted.from, last = world_.between(wanted.from, wanted.to); i <= last; ++i)
      entries.push_back(log_.at(i));
    if (wanted.from > Index{1} && wanted.from == deleted_.index + 1)
      ++world_.counts["fetches after a snapshot"];
    raft().fetched(now(), wanted.peer, term_at(wanted.from - 1), entries);
  }
  void take_snapshot() {
    if (world_.has_faults && run_->machine.index() > images_.back().index())
      images_.push_back(run_->machine);
  }
  void compact() {
    const Index limit = world_.one_in(4) ? raft().last_applied() : raft().compactable_index();
    Index last = std::min(limit, any_usable_image().index());
    if (last <= deleted_.index) return;
    if (world_.one_in(3)) last = world_.between(deleted_.index, last);
    deleted_ = {term_at(last), last};
    log_.erase(log_.begin(), log_.upper_bound(last));
  }
  void report_compaction() { raft().compacted(deleted_.index + 1); }
  void send_snapshot() {
    if (!run_->transfers.empty() && run_->transfers.begin()->first <= now()) {
      const auto [peer, index] = run_->transfers.extract(run_->transfers.begin()).mapped();
      raft().snapshot_ended(now(), peer, index);
    }
    if (run_->snapshots.empty()) return;
    const NodeId peer = take_any(run_->snapshots);
    if (!raft().is_leader()) return;
    const Image& image = any_usable_image();
    raft().sending_snapshot(peer, image.index());
    const bool has_arrived =
        world_.send({{id_, peer, raft().current_term(), InstallSnapshot{image.position}}, image});
    run_->transfers.insert({now() + world_.below(1000),
                            {peer, has_arrived && world_.one_in(2) ? image.index() : Index{}}});
  }
  void install() {
    if (!run_->received) return;
    if (!raft().is_installing()) {
      take_ready();
      if (!raft().begin_install(now(), run_->received->position)) run_->received.reset();
      return;
    }
    if (!run_->writes.empty() || !run_->committed.empty()) return;
    report_applied();
    run_->machine = *std::exchange(run_->received, {});
    images_ = {run_->machine};
    deleted_ = {run_->machine.position.last_included_term, run_->machine.index()};
    log_.clear();
    raft().installed(now());
    ++world_.counts["installed snapshots"];
  }

  World& world_;
  const NodeId id_;
  const std::vector<NodeId> first_voters_;
  std::optional<Run> run_;
  // The disk
  HardState hard_state_;
  Position deleted_;  // the last entry that is no longer in the log
  std::map<Index, Entry> log_;
  std::vector<Image> images_ = {Image{}};
};

class Group {
 public:
  static constexpr std::uint64_t kNodeCount = 5;

  explicit Group(std::uint64_t seed) : world{std::mt19937_64(seed)} {
    std::vector<NodeId> voters(world.one_of({1, 2, 3, 3, 5}));
    for (std::uint64_t i = 0; i < voters.size(); ++i) voters[i] = {i + 1};
    for (std::uint64_t id = 1; id <= kNodeCount; ++id)
      owners_.emplace_back(world, NodeId{id}, id <= voters.size() ? voters : std::vector<NodeId>{});
  }

  // Throws if Raft breaks a promise.
  void run() {
    for (const std::uint64_t end_ms = 5000 + world.below(40'000); world.now_ms < end_ms; step()) {
      Owner& owner = owners_[world.below(kNodeCount)];
      if (world.one_in(2)) owner.propose();
      if (world.one_in(3)) owner.read();
      if (world.one_in(60)) owner.make_an_optional_call(kNodeCount);
      if (world.one_in(400)) owner.restart();
      if (world.one_in(500)) world.partition_mask = world.one_of({0, world.random()});
    }
    world.has_faults = false;
    await("a member does not catch up, or a read stays open",
          [&] { return settled_leader() != nullptr; });
    const std::size_t length = world.hashes.size();
    must(settled_leader()->propose().status == ProposeStatus::kAccepted,
         "an idle leader refuses a proposal");
    await("the last proposal does not commit",
          [&] { return world.hashes.size() > length && settled_leader() != nullptr; });
  }

  World world;

 private:
  void step() {
    world.now_ms += 5;
    while (!world.packets.empty() && world.packets.begin()->first <= world.now_ms) {
      const World::Packet packet = world.packets.extract(world.packets.begin()).mapped();
      owners_[packet.message.to.value - 1].receive(packet);
    }
    for (Owner& owner : owners_) owner.work();
  }
  template <class Condition>
  void await(const char* violation, Condition condition) {
    for (const std::uint64_t end_ms = world.now_ms + 600'000; !condition(); step())
      must(world.now_ms < end_ms, violation);
  }
  // Returns the newest leader if all its members have applied its log and answered their reads.
  Owner* settled_leader() {
    if (world.leaders.empty()) return nullptr;
    Owner& leader = owners_[world.leaders.rbegin()->second.value - 1];
    if (!leader.raft().is_leader() || leader.raft().transferring()) return nullptr;
    if (!leader.raft().configuration().is_voter(leader.raft().id())) return nullptr;
    for (Owner& owner : owners_) {
      if (leader.raft().configuration().has(owner.raft().id()) &&
          (owner.raft().last_applied() != leader.raft().log().last_index() ||
           owner.has_open_reads()))
        return nullptr;
    }
    return &leader;
  }

  std::deque<Owner> owners_;
};

}  // namespace seshat::raft::any_owner
