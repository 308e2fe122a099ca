// The store of one process: seshat::Storage over the simulated disk, in virtual time.
//
//   Node ── append, apply, compact_log ──> storage thread ──> Disk ──> syncs ──> StoreEvents
//       ── fetch, read_from_disk ────> pool
//
// It has the guarantees of store.hpp, and the scenario decides how long everything takes. Log writes
// that arrive while the disk is busy are written and synced together. Applied changes are written
// later. After a failed write or sync, nothing more is written.
#ifndef SESHAT_TESTS_SIM_STORAGE_HPP
#define SESHAT_TESTS_SIM_STORAGE_HPP

#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/format/codec.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/store/storage.hpp"
#include "sim/disk.hpp"
#include "sim/scenario.hpp"
#include "sim/snapshots.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// For the checks.
class StorageObserver {
 public:
  // The state of the group after it has applied this entry.
  virtual void state_written(GroupId group, Index applied, const Records& records) = 0;
  virtual void snapshot_taken(GroupId group, const SnapshotImage& image) = 0;
  // Called just before StoreEvents::on_snapshot_installed.
  virtual void installed(GroupId group, SnapshotPtr image) = 0;

 protected:
  ~StorageObserver() = default;
};

class SimulatedStorage final : public Storage {
 public:
  struct Environment {
    World& world;
    const Scenario& scenario;
    Disk& disk;
    LifePtr life;
    StorageObserver& observer;
  };
  // `fresh`: the identity for an empty disk.
  SimulatedStorage(Environment environment, Random random, const NodeIdentity& fresh);

  [[nodiscard]] const NodeIdentity& identity() const override { return identity_; }
  [[nodiscard]] bool is_new_node() const override { return is_new_; }
  [[nodiscard]] Result<void> record_identity(const NodeIdentity& identity) override;
  void set_bootstrap_config(NodeOrigin origin, std::uint32_t shards) override {
    identity_.origin = std::move(origin);
    identity_.shard_count = shards;
    identity_waits_ = true;
    wake_storage();
  }
  void set_cluster_id(std::string cluster_id) override;
  void mark_node_removed() override;
  void set_term_starts(std::vector<TermStart> starts) override {
    identity_.term_starts = std::move(starts);
    identity_waits_ = true;
    wake_storage();
  }
  void set_shards_to_recover(std::vector<GroupId> shards) override {
    identity_.shards_to_recover = std::move(shards);
  }
  [[nodiscard]] Result<void> open_groups(const std::vector<GroupInfo>&) override { return {}; }
  // The run ends here: see Cluster::failed().
  [[nodiscard]] std::string mark_data_dir_unusable(const std::string& why) override { return why; }

  [[nodiscard]] Result<raft::Restored> restore(GroupId group, StateMachine& machine) override;
  void start(StoreEvents& events) override { events_ = &events; }
  // For an orderly end, wait until idle() first. Otherwise, queued work is lost, as in a crash.
  void stop() override {}
  [[nodiscard]] bool idle() const { return !storage_busy_ && !syncing_ && !unsynced_; }

  [[nodiscard]] const OrderedMap& nonblocking_view(GroupId group) const override {
    return cached_.at(group);
  }
  void read_from_disk(GroupId group, DiskReadKind how,
                      std::function<void(const OrderedMap&)> work) override;
  [[nodiscard]] std::mutex& visibility_mutex(GroupId /*group*/) override { return mutex_; }
  [[nodiscard]] std::shared_ptr<const OrderedMap> open_view(
      GroupId group, const std::function<void()>& while_unchanged) override {
    while_unchanged();
    // A disk read ends before anything else happens, so its view needs no copy.
    if (rows_of_disk_read_ != nullptr) return {std::shared_ptr<void>(), rows_of_disk_read_};
    return copy_of_rows(group);
  }
  void open_point_in_time_view(GroupId group, const ViewCallback& done) override {
    read_from_disk(group, DiskReadKind::kSnapshotScan,
                   [this, group, done](const OrderedMap&) { done(copy_of_rows(group)); });
  }
  [[nodiscard]] StoreStats stats() const override {
    StoreStats stats;
    stats.free_disk_bytes = disk_.free_bytes();
    if (disk_.capacity_bytes != 0) stats.disk_reserve_bytes = Disk::kReserveBytes;
    return stats;
  }
  [[nodiscard]] std::uint64_t data_size_bytes(GroupId group) const override {
    return disk_.capacity_bytes == 0 ? 0 : disk_.data_bytes(group);
  }

  // LogStore and Applier
  void append(GroupId group, raft::Write write) override;
  void fetch(GroupId group, raft::Fetch fetch) override;
  void apply(GroupId group, std::vector<raft::Entry> entries, AwaitedEntries awaited) override;
  [[nodiscard]] std::optional<std::vector<Outcome>> try_apply_now(
      GroupId group, const std::vector<raft::Entry>& entries,
      const AwaitedEntries& awaited) override;

  // SnapshotStore
  [[nodiscard]] LogStats log_stats(GroupId group) const override;
  [[nodiscard]] Index compaction_index_for_size(GroupId group,
                                                std::uint64_t keep_size_bytes) const override;
  [[nodiscard]] std::uint64_t log_bytes_up_to(GroupId group, Index last) const override;
  void compact_log(GroupId group, Index to) override;
  void request_flush(GroupId /*group*/) override { write_out_after(random_.between(50, 5000)); }
  [[nodiscard]] bool disk_low() const override {
    return disk_.capacity_bytes != 0 && disk_.free_bytes() < Disk::kReserveBytes;
  }
  void build_snapshot(GroupId group, ClusterMembership membership, BuildCallback done) override;
  void write_checkpoint(std::function<void(Result<std::string>)> done) override {
    done(std::string());
  }
  void receive_snapshot(SnapshotMetadata metadata, ReceiveCallback done) override;
  void install_snapshot(GroupId group, std::shared_ptr<SnapshotWriter> snapshot) override;
  void discard(std::shared_ptr<void> /*reader_or_writer*/) override {}

 private:
  // The rows in memory. At random, some are missing.
  class CachedRows final : public OrderedMap {
   public:
    CachedRows(const Disk& disk, GroupId group, Random random)
        : disk_(disk), group_(group), random_(random) {}
    [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
      if (random_.chance(150)) return Lookup::kNotInMemory;
      return RecordMap(disk_.written().groups.at(group_).records).get(key, value);
    }

   private:
    const Disk& disk_;
    GroupId group_;
    mutable Random random_;
  };
  struct Apply {
    GroupId group;
    std::vector<raft::Entry> entries;
    AwaitedEntries awaited;
  };
  struct Reports {  // when a sync is done
    std::map<GroupId, std::uint64_t> writes;
    std::vector<std::pair<GroupId, SnapshotPtr>> installed;
    std::vector<GroupId> cuts;
  };

  // On one of the process' threads.
  void after(std::uint64_t delay_us, std::function<void()> work) {
    world_.after(delay_us, [life = life_, work = std::move(work)] { life->run(work); });
  }
  [[nodiscard]] std::uint64_t stretched(std::uint64_t time_us) {
    return disk_.slow == 0 ? time_us : time_us + random_.scattered(20 * kMillisecond, 3 * kSecond);
  }
  // The same, but it waits while the disk hangs.
  void on_disk(std::uint64_t time_us, std::function<void()> work) {
    after(stretched(time_us), [this, work = std::move(work)] {
      disk_.when_moving([life = life_, work] { life->run(work); });
    });
  }
  [[nodiscard]] const GroupImage& written(GroupId group) const {
    return disk_.written().groups.at(group);
  }
  [[nodiscard]] std::shared_ptr<const OrderedMap> copy_of_rows(GroupId group) const {
    struct Copy {
      explicit Copy(Records from) : records(std::move(from)) {}
      Records records;
      RecordMap map{records};
    };
    const auto copy = std::make_shared<Copy>(written(group).records);
    return {copy, &copy->map};
  }
  static void recode(raft::Write& write);
  void write_identity();

  void wake_storage();
  void storage_turn();
  void write_log();
  void apply_one();
  // nullopt: not now.
  [[nodiscard]] std::optional<std::vector<Outcome>> apply_to_machine(
      GroupId group, const std::vector<raft::Entry>& entries, const ApplyOptions& options);
  // Sometimes so few that only a part of the entries is applied.
  [[nodiscard]] std::uint64_t draw_batch_bytes() {
    return random_.next() % 8 == 0 ? random_.next() % 100 : 1 << 20;
  }
  void write_out_after(std::uint64_t delay_us);
  void cut_logs();
  void install_one();
  void wake_sync();
  void finish_sync(std::uint64_t up_to, const Reports& reports);
  void fail(const std::string& what);
  [[nodiscard]] bool write_fails();

  World& world_;
  const Scenario& scenario_;
  Disk& disk_;
  LifePtr life_;
  StorageObserver& observer_;
  Random random_;
  StoreEvents* events_ = nullptr;
  NodeIdentity identity_;
  bool is_new_ = true;
  std::map<GroupId, StateMachine*> machines_;
  std::map<GroupId, CachedRows> cached_;
  std::mutex mutex_;
  const OrderedMap* rows_of_disk_read_ = nullptr;

  std::vector<Mutation::LogWrite> writes_;
  bool identity_waits_ = false;
  std::deque<Apply> applies_;
  std::map<GroupId, Index> cuts_;
  std::deque<std::pair<GroupId, SnapshotPtr>> installs_;
  bool storage_busy_ = false;
  Reports to_report_;
  bool unsynced_ = false;
  bool syncing_ = false;
  bool write_out_due_ = false;
  bool failed_ = false;
};

// ---- Starting

// Like RocksDB's recovery, makes everything durable that it finds.
inline SimulatedStorage::SimulatedStorage(Environment environment, Random random,
                                          const NodeIdentity& fresh)
    : world_(environment.world),
      scenario_(environment.scenario),
      disk_(environment.disk),
      life_(std::move(environment.life)),
      observer_(environment.observer),
      random_(random),
      identity_(disk_.written().identity) {
  disk_.sync(disk_.last_write());
  if (identity_.id == NodeId{}) {
    identity_ = fresh;
    write_identity();
  }
  for (const auto& [group, image] : disk_.written().groups) {
    cached_.emplace(group, CachedRows(disk_, group, random_.fork(group.value + 1)));
    is_new_ = is_new_ && image.last_index() == Index{} && image.hard_state == raft::HardState{};
  }
}

inline void SimulatedStorage::write_identity() {
  Mutation mutation;
  mutation.identity = identity_;
  disk_.write(std::move(mutation));
  disk_.sync(disk_.last_write());
}

inline Result<void> SimulatedStorage::record_identity(const NodeIdentity& identity) {
  if (identity_ == identity) return {};
  identity_ = identity;
  write_identity();
  return {};
}

inline void SimulatedStorage::set_cluster_id(std::string cluster_id) {
  identity_.cluster_id = std::move(cluster_id);
  identity_waits_ = true;
  wake_storage();
}

inline void SimulatedStorage::mark_node_removed() {
  identity_.was_removed = true;
  identity_waits_ = true;
  wake_storage();
}

inline Result<raft::Restored> SimulatedStorage::restore(GroupId id, StateMachine& machine) {
  machines_[id] = &machine;
  const GroupImage& group = written(id);
  const Result<AppliedState> state = machine.load_state(RecordMap(group.records));
  must(bool(state), "restart", state ? "" : state.error().text);
  machine.on_batch_visible();
  raft::Restored restored;
  restored.hard_state = group.hard_state;
  restored.applied_index = state->applied_index;
  restored.first_index = group.first_index;
  restored.configuration = state->configuration;
  restored.configuration_index = state->configuration_index;
  const Index applied = state->applied_index;
  must(applied <= group.last_index() && applied + 1 >= group.first_index, "restart", [&] {
    return "the state machine applied " + std::to_string(applied.value) + ", the log has " +
           std::to_string(group.first_index.value) + " to " +
           std::to_string(group.last_index().value);
  });
  must(!group.has(applied) || group.at(applied).term == state->applied_term, "restart", [&] {
    return "the state machine applied another entry " + std::to_string(applied.value) +
           " than the log has";
  });
  // Down to an entry whose term is known: one of the log, or the one applied last.
  Index base = applied;
  std::size_t tail_bytes = 0;
  while (group.has(base)) {
    tail_bytes += group.at(base).size_bytes();
    const bool term_known = group.has(base - 1) || base == Index{1};
    if (tail_bytes > scenario_.restored_tail_size_bytes || !term_known) break;
    base = base - 1;
  }
  restored.base_index = base;
  if (base == applied) restored.base_term = state->applied_term;
  if (group.has(base)) restored.base_term = group.at(base).term;
  restored.entries.assign(
      group.log.begin() + static_cast<std::ptrdiff_t>(base + 1 - group.first_index),
      group.log.end());
  const auto problem = raft::check_restored(restored);
  must(!problem, "restart", problem.value_or(""));
  observer_.state_written(id, applied, group.records);
  return restored;
}

inline void SimulatedStorage::recode(raft::Write& write) {
  if (write.hard_state) {
    const auto decoded = codec::decode_hard_state(codec::encode(*write.hard_state));
    must(bool(decoded), "codec", "a hard state can't be read back");
    write.hard_state = *decoded;
  }
  std::string bytes;
  for (raft::Entry& entry : write.entries) {
    bytes.clear();
    codec::encode(entry, bytes);
    const auto decoded = codec::decode_entry(bytes);
    must(bool(decoded), "codec", "an entry can't be read back");
    entry = *decoded;
  }
}

// ---- The storage thread

inline void SimulatedStorage::append(GroupId group, raft::Write write) {
  if (scenario_.encode) recode(write);
  writes_.push_back({group, std::move(write)});
  wake_storage();
}

inline void SimulatedStorage::apply(GroupId group, std::vector<raft::Entry> entries,
                                    AwaitedEntries awaited) {
  applies_.push_back({group, std::move(entries), std::move(awaited)});
  wake_storage();
}

// Sometimes refuses, as if a key had to be read from disk.
inline std::optional<std::vector<Outcome>> SimulatedStorage::try_apply_now(
    GroupId group, const std::vector<raft::Entry>& entries, const AwaitedEntries& awaited) {
  if (group == kSystemGroup || failed_ || random_.next() % 4 == 0) return std::nullopt;
  return apply_to_machine(group, entries, {awaited, draw_batch_bytes(), true});
}

inline void SimulatedStorage::compact_log(GroupId group, Index to) {
  cuts_[group] = std::max(cuts_[group], to);
  wake_storage();
}

inline void SimulatedStorage::wake_storage() {
  const bool idle =
      writes_.empty() && applies_.empty() && cuts_.empty() && installs_.empty() && !identity_waits_;
  if (storage_busy_ || failed_ || idle) return;
  storage_busy_ = true;
  on_disk(random_.between(1, scenario_.disk.write_us), [this] { storage_turn(); });
}

inline void SimulatedStorage::storage_turn() {
  storage_busy_ = false;
  if (failed_) return;
  if (!writes_.empty() || identity_waits_) write_log();
  if (!failed_ && !cuts_.empty()) cut_logs();
  if (!failed_ && applies_.empty() && !installs_.empty()) install_one();
  if (!failed_ && !applies_.empty()) apply_one();
  wake_storage();
}

inline bool SimulatedStorage::write_fails() {
  return disk_.full > 0 || std::exchange(disk_.write_fails, false);
}

inline void SimulatedStorage::write_log() {
  if (write_fails()) return fail("the log could not be written");
  Mutation mutation;
  mutation.log = std::exchange(writes_, {});
  if (std::exchange(identity_waits_, false)) mutation.identity = identity_;
  for (const Mutation::LogWrite& work : mutation.log) {
    to_report_.writes[work.group] = work.write.id;
  }
  disk_.write(std::move(mutation));
  unsynced_ = true;
  wake_sync();
}

inline void SimulatedStorage::apply_one() {
  const auto [group, entries, awaited] = std::move(applies_.front());
  applies_.pop_front();
  auto outcomes = apply_to_machine(group, entries, {awaited, draw_batch_bytes()});
  const Index last = entries[outcomes->size() - 1].index;
  events_->on_applied(group, last, *std::move(outcomes));
  events_->on_event_batch_end(false);
}

inline std::optional<std::vector<Outcome>> SimulatedStorage::apply_to_machine(
    GroupId group, const std::vector<raft::Entry>& entries, const ApplyOptions& options) {
  const Records& records = written(group).records;
  std::function<bool()> misses;
  if (options.must_finish_quickly) misses = [this] { return random_.chance(10); };
  ChangeBatch batch(records, std::move(misses));
  Result<std::vector<Outcome>> outcomes = machines_.at(group)->apply(batch, entries, options);
  if (!outcomes && options.must_finish_quickly) return std::nullopt;
  must(bool(outcomes), "apply", outcomes ? "" : outcomes.error().text);
  const Index last = entries[outcomes->size() - 1].index;
  Mutation mutation;
  mutation.applied = Mutation::Applied{group, batch.changes(), last};
  disk_.apply(std::move(mutation));
  machines_.at(group)->on_batch_visible();
  observer_.state_written(group, last, records);
  write_out_after(random_.scattered(kMillisecond, kSecond));
  return *std::move(outcomes);
}

// Writes everything that was applied until then in one batch.
inline void SimulatedStorage::write_out_after(std::uint64_t delay_us) {
  if (std::exchange(write_out_due_, true)) return;
  on_disk(delay_us, [this] {
    write_out_due_ = false;
    if (failed_) return;
    if (write_fails()) return fail("what was applied could not be written");
    disk_.write_out();
    unsynced_ = true;
    wake_sync();
  });
}

inline void SimulatedStorage::cut_logs() {
  for (const auto& [group, wanted] : std::exchange(cuts_, {})) {
    to_report_.cuts.push_back(group);
    unsynced_ = true;
    const Index first = std::min(wanted, disk_.durable().groups.at(group).applied) + 1;
    if (first <= written(group).first_index) continue;
    if (write_fails()) return fail("the log could not be cut");
    Mutation mutation;
    mutation.cut.emplace(group, first);
    disk_.write(std::move(mutation));
    ++world_.counters().cuts;
  }
  wake_sync();
}

inline void SimulatedStorage::install_one() {
  const auto [group, image] = std::move(installs_.front());
  installs_.pop_front();
  if (write_fails()) return fail("a snapshot could not be put in place");
  disk_.write_out();
  Mutation mutation;
  mutation.installed.emplace(group, image);
  disk_.write(std::move(mutation));
  const auto state = machines_.at(group)->load_state(RecordMap(written(group).records));
  must(bool(state) && state->applied_index == image->snapshot.last_included_index, "install",
       "the installed state is not where the snapshot says");
  machines_.at(group)->on_batch_visible();
  to_report_.installed.emplace_back(group, image);
  unsynced_ = true;
  wake_sync();
}

// ---- Syncing

inline void SimulatedStorage::wake_sync() {
  if (syncing_ || !unsynced_ || failed_) return;
  syncing_ = true;
  unsynced_ = false;
  const std::uint64_t up_to = disk_.last_write();
  on_disk(
      random_.between(scenario_.disk.min_sync_us, scenario_.disk.max_sync_us) + disk_.sync_delay_us,
      [this, up_to, reports = std::exchange(to_report_, {})] { finish_sync(up_to, reports); });
}

inline void SimulatedStorage::finish_sync(std::uint64_t up_to, const Reports& reports) {
  syncing_ = false;
  if (failed_) return;
  if (std::exchange(disk_.sync_fails, false)) {
    disk_.pages_lost = true;
    return fail("the log could not be synced");
  }
  disk_.sync(up_to);
  if (!reports.writes.empty() || !reports.installed.empty()) is_new_ = false;
  for (const auto& [group, write_id] : reports.writes) events_->on_synced(group, write_id);
  for (const GroupId group : reports.cuts)
    events_->on_log_compacted(group, written(group).first_index);
  for (const auto& [group, image] : reports.installed) {
    observer_.installed(group, image);
    events_->on_snapshot_installed(group, state_of(group, image->records));
  }
  events_->on_event_batch_end(false);
  wake_sync();
}

inline void SimulatedStorage::fail(const std::string& what) {
  failed_ = true;
  events_->on_storage_failed(what);
}

// ---- The pool

inline void SimulatedStorage::read_from_disk(GroupId group, DiskReadKind how,
                                             std::function<void(const OrderedMap&)> work) {
  const std::uint64_t most_us = (how >= DiskReadKind::kScan ? 100 : 2) * kMillisecond;
  after(stretched(random_.scattered(20, most_us)), [this, group, work = std::move(work)] {
    const AlwaysFailingMap failing;
    const RecordMap rows(written(group).records);
    rows_of_disk_read_ = failed_ ? static_cast<const OrderedMap*>(&failing) : &rows;
    work(*rows_of_disk_read_);
    rows_of_disk_read_ = nullptr;
  });
}

inline void SimulatedStorage::fetch(GroupId id, raft::Fetch fetch) {
  after(stretched(random_.between(50, 2000)), [this, id, fetch] {
    if (failed_) return;
    const GroupImage& group = written(id);
    const Index prev = fetch.from - 1;
    std::vector<raft::Entry> entries;
    std::size_t size_bytes = 0;
    const bool cut_off =
        fetch.from < group.first_index || (prev != Index{} && prev < group.first_index);
    for (Index index = fetch.from; index <= fetch.to && !cut_off; ++index) {
      must(index <= group.last_index(), "disk", "an applied entry is not on disk");
      size_bytes += group.at(index).size_bytes();
      if (size_bytes > fetch.max_size_bytes && !entries.empty()) break;
      entries.push_back(group.at(index));
    }
    const Term prev_term = group.has(prev) ? group.at(prev).term : Term{};
    events_->on_entries_fetched(id, fetch.peer, prev_term, std::move(entries));
  });
}

// ---- Logs and snapshots

inline LogStats SimulatedStorage::log_stats(GroupId group) const {
  const GroupImage& image = written(group);
  return {image.first_index, image.last_index(), disk_.durable().groups.at(group).applied,
          image.log_size_bytes};
}

inline Index SimulatedStorage::compaction_index_for_size(GroupId group,
                                                         std::uint64_t keep_size_bytes) const {
  const GroupImage& image = written(group);
  std::uint64_t left_bytes = image.log_size_bytes;
  Index last = image.first_index - 1;
  for (const raft::Entry& entry : image.log) {
    if (left_bytes <= keep_size_bytes) break;
    left_bytes -= entry.size_bytes();
    last = entry.index;
  }
  return last;
}

inline std::uint64_t SimulatedStorage::log_bytes_up_to(GroupId group, Index last) const {
  std::uint64_t size_bytes = 0;
  for (const raft::Entry& entry : written(group).log) {
    if (entry.index > last) break;
    size_bytes += entry.size_bytes();
  }
  return size_bytes;
}

inline void SimulatedStorage::build_snapshot(GroupId id, ClusterMembership membership,
                                             BuildCallback done) {
  after(stretched(random_.scattered(kMillisecond, 300 * kMillisecond)),
        [this, id, membership = std::move(membership), done = std::move(done)] {
          if (failed_) return done(Error{"the storage has failed"});
          auto image = std::make_shared<SnapshotImage>();
          image->records = written(id).records;
          const AppliedState state = state_of(id, image->records);
          image->snapshot = {state.applied_index, state.applied_term, state.configuration,
                             state.configuration_index};
          observer_.snapshot_taken(id, *image);
          done(SnapshotImageReader::make(id, membership, image));
        });
}

inline void SimulatedStorage::receive_snapshot(SnapshotMetadata metadata, ReceiveCallback done) {
  after(stretched(random_.between(50, 2000)),
        [this, metadata = std::move(metadata), done = std::move(done)] {
          if (failed_) return done(Error{"the storage has failed"});
          done(std::shared_ptr<SnapshotWriter>(std::make_shared<ReceivedSnapshot>(metadata)));
        });
}

// Installs it later, after all earlier writes and applied entries.
inline void SimulatedStorage::install_snapshot(GroupId group,
                                               std::shared_ptr<SnapshotWriter> snapshot) {
  SnapshotPtr image = dynamic_cast<const ReceivedSnapshot&>(*snapshot).image();
  must(image != nullptr, "install", "a snapshot is to be installed that is not finished");
  after(random_.scattered(100, 500 * kMillisecond), [this, group, image] {
    installs_.emplace_back(group, image);
    wake_storage();
  });
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_STORAGE_HPP
