// A machine's disk: a write-ahead log that loses its unsynced end in a power cut.
//
//   write(mutation) ──> written ──(sync, later)──> durable
//                          │ power cut: keeps a prefix, at least what is durable
//                          └ the process dies: everything stays
//
// Keeps: one order for the writes of all groups and for applied batches. Each is there as a whole
// or not at all: what a power cut tears fails its checksum, and is lost with everything after it. A
// sync covers what was written before it began. storage.hpp is the store of one process over it.
#ifndef SESHAT_TESTS_SIM_DISK_HPP
#define SESHAT_TESTS_SIM_DISK_HPP

#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <iterator>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/raft.hpp"
#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// ---- What it holds ----------------------------------------------------------------------------------

using Records = std::map<std::string, std::string, std::less<>>;

class RecordMap final : public OrderedMap {
 public:
  explicit RecordMap(const Records& records) : records_(records) {}
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const auto found = records_.find(key);
    if (found == records_.end()) return Lookup::kAbsent;
    value = found->second;
    return Lookup::kFound;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    std::string skip_to;
    for (auto row = records_.lower_bound(from); row != records_.end() && row->first < to;) {
      if (!visit(row->first, row->second, skip_to)) break;
      row = skip_to.empty() ? std::next(row) : records_.lower_bound(skip_to);
      skip_to.clear();
    }
    return Lookup::kFound;
  }

 private:
  const Records& records_;
};

using Changes = std::vector<std::pair<std::string, std::optional<std::string>>>;

inline void change(Records& records, const Changes& changes) {
  for (const auto& [key, value] : changes) {
    if (value) {
      records[key] = *value;
    } else {
      records.erase(key);
    }
  }
}

// What a state machine writes: seen by its own reads at once, by others when it is written.
class ChangeBatch final : public Batch {
 public:
  // `misses` says for each row that is read whether only the disk has it. Empty: it never does.
  explicit ChangeBatch(const Records& records, std::function<bool()> misses = {})
      : records_(records), misses_(std::move(misses)) {}
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const auto changed = latest_.find(key);
    if (changed == latest_.end() && misses_ && misses_()) return Lookup::kNotInMemory;
    if (changed == latest_.end()) return RecordMap(records_).get(key, value);
    if (!changed->second) return Lookup::kAbsent;
    value = *changed->second;
    return Lookup::kFound;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return scan_with_changes_applied(RecordMap(records_), make_change_finder(latest_), from, to,
                                     visit);
  }
  void put(std::string_view key, std::string_view value) override {
    latest_[std::string(key)] = std::string(value);
  }
  void erase(std::string_view key) override { latest_[std::string(key)] = std::nullopt; }
  void roll_back() override { latest_.clear(); }
  [[nodiscard]] Changes changes() const { return {latest_.begin(), latest_.end()}; }

 private:
  const Records& records_;
  const std::function<bool()> misses_;
  std::map<std::string, std::optional<std::string>, std::less<>> latest_;
};

struct GroupImage {
  raft::HardState hard_state;
  Index first_index{1};          // what comes before it has been cut off: it was applied
  std::vector<raft::Entry> log;  // from there on
  std::uint64_t log_size_bytes = 0;
  Records records;  // of the state machine
  Index applied;    // up to here, in these

  [[nodiscard]] Index last_index() const { return first_index + log.size() - 1; }
  [[nodiscard]] bool has(Index index) const {
    return index >= first_index && index <= last_index();
  }
  [[nodiscard]] const raft::Entry& at(Index index) const { return log.at(index - first_index); }
  [[nodiscard]] bool holds(const raft::Entry& entry) const {
    return entry.index < first_index || (has(entry.index) && at(entry.index).term == entry.term);
  }
};

// A group's state at an exact index, and who took part there.
struct SnapshotImage {
  raft::Snapshot snapshot;
  Records records;
};
using SnapshotPtr = std::shared_ptr<const SnapshotImage>;

inline AppliedState state_of(GroupId group, const Records& records) {
  const auto found =
      records.find(group == kSystemGroup ? kSystemAppliedStateKey : kAppliedStateRowKey);
  if (found == records.end()) return {};
  const Result<AppliedState> state = codec::decode_applied_state(found->second);
  must(bool(state), "records", "how far a state machine is can't be read");
  return *state;
}

// One WriteBatch: log writes of several groups, what was applied to one, where the log of one begins
// now, or a snapshot in the place of log and state.
struct Mutation {
  struct LogWrite {
    GroupId group;
    raft::Write write;
  };
  struct Applied {
    GroupId group;
    Changes changes;
    Index last;
  };
  std::vector<LogWrite> log;
  std::optional<NodeIdentity> identity;
  std::optional<Applied> applied;
  std::optional<std::pair<GroupId, Index>> cut;
  std::optional<std::pair<GroupId, SnapshotPtr>> installed;
};

struct DiskImage {
  NodeIdentity identity;
  std::map<GroupId, GroupImage> groups;

  void change(const Mutation& mutation) {
    for (const Mutation::LogWrite& work : mutation.log) {
      GroupImage& group = groups[work.group];
      if (work.write.hard_state) group.hard_state = *work.write.hard_state;
      if (work.write.entries.empty()) continue;
      const Index from = work.write.entries.front().index;
      must(from <= group.last_index() + 1, "disk", "a write left a hole in the log");
      must(from >= group.first_index, "disk", "a write went below the beginning of the log");
      group.log_size_bytes -= size_from(group, from);
      group.log.resize(from - group.first_index);
      group.log.insert(group.log.end(), work.write.entries.begin(), work.write.entries.end());
      group.log_size_bytes += size_from(group, from);
    }
    if (mutation.identity) identity = *mutation.identity;
    if (mutation.applied) {
      GroupImage& group = groups[mutation.applied->group];
      sim::change(group.records, mutation.applied->changes);
      group.applied = mutation.applied->last;
    }
    if (mutation.cut) cut(groups[mutation.cut->first], mutation.cut->second);
    if (mutation.installed) install(groups[mutation.installed->first], *mutation.installed->second);
  }

 private:
  [[nodiscard]] static std::uint64_t size_from(const GroupImage& group, Index from) {
    std::uint64_t size_bytes = 0;
    for (std::size_t i = from - group.first_index; i < group.log.size(); ++i) {
      size_bytes += group.log[i].size_bytes();
    }
    return size_bytes;
  }
  static void cut(GroupImage& group, Index first_index) {
    if (first_index <= group.first_index) return;
    must(first_index <= group.last_index() + 1, "disk", "the log was cut behind its end");
    group.log_size_bytes = size_from(group, first_index);
    group.log.erase(group.log.begin(), group.log.begin() + static_cast<std::ptrdiff_t>(
                                                               first_index - group.first_index));
    group.first_index = first_index;
  }
  static void install(GroupImage& group, const SnapshotImage& image) {
    group.records = image.records;
    group.applied = image.snapshot.last_included_index;
    group.log.clear();
    group.log_size_bytes = 0;
    group.first_index = image.snapshot.last_included_index + 1;
  }
};

// Only for comparisons within a run: the result depends on the standard library.
inline std::uint64_t hash_of(const Records& records) {
  std::uint64_t hash = 0xcbf29ce484222325;
  const auto add = [&hash](std::string_view text) {
    hash = mix(hash ^ std::hash<std::string_view>()(text));
  };
  for (const auto& [key, value] : records) add(key), add(value);
  return hash;
}

// Whether these are the rows of a replica that was moved away.
inline bool is_dropped(const Records& records) {
  if (records.size() != 1 || !records.contains(kAppliedStateRowKey)) return false;
  const auto state = codec::decode_applied_state(records.begin()->second);
  return state && state->is_replica_dropped;
}

// ---- The machine's disk -------------------------------------------------------------------------------

class Disk {
 public:
  [[nodiscard]] const DiskImage& durable() const { return durable_; }
  [[nodiscard]] const DiskImage& written() const { return written_; }
  [[nodiscard]] std::uint64_t last_write() const { return synced_ + unsynced_.size(); }
  [[nodiscard]] std::size_t unsynced() const { return unsynced_.size(); }

  void write(Mutation mutation) {
    written_.change(mutation);
    unsynced_.push_back(std::move(mutation));
  }
  // What a state machine changes: read at once, written with write_out(), and lost with a process that
  // ends before.
  void apply(Mutation mutation) {
    written_.change(mutation);
    applied_.push_back(std::move(mutation));
  }
  void write_out() {
    for (Mutation& mutation : applied_) unsynced_.push_back(std::move(mutation));
    applied_.clear();
  }
  void forget_applied() {
    if (applied_.empty()) return;
    applied_.clear();
    written_ = durable_;
    for (const Mutation& mutation : unsynced_) written_.change(mutation);
  }
  void sync(std::uint64_t up_to) {
    for (; synced_ < up_to && !unsynced_.empty(); ++synced_) {
      durable_.change(unsynced_.front());
      unsynced_.pop_front();
    }
  }
  // Of what was not synced, the first `kept` writes are there when power is back.
  void cut_power(std::size_t kept) {
    sync(synced_ + std::min(kept, unsynced_.size()));
    unsynced_.clear();
    applied_.clear();
    written_ = durable_;
    pages_lost = false;
  }
  // All that was on it is gone.
  void wipe() {
    DiskImage empty;
    for (const auto& [group, image] : durable_.groups) empty.groups[group] = {};
    replace(std::move(empty));
  }
  void replace(DiskImage image) {
    unsynced_.clear();
    applied_.clear();
    written_ = durable_ = std::move(image);
    pages_lost = false;
  }

  // Its size, for small_disks.hpp. Without a capacity, the free space is 0, which means unknown.
  static constexpr std::uint64_t kReserveBytes = 60'000;
  std::uint64_t capacity_bytes = 0;
  [[nodiscard]] std::uint64_t data_bytes(GroupId group) const {
    std::uint64_t bytes = 0;
    for (const auto& [key, value] : written_.groups.at(group).records)
      bytes += key.size() + value.size();
    return bytes;
  }
  [[nodiscard]] std::uint64_t used_bytes() const {
    std::uint64_t bytes = 0;
    for (const auto& [id, group] : written_.groups) bytes += data_bytes(id);
    return bytes;
  }
  [[nodiscard]] std::uint64_t free_bytes() const {
    return capacity_bytes == 0 ? 0 : capacity_bytes - std::min(capacity_bytes, used_bytes());
  }

  // What is wrong with it
  std::uint64_t slow = 0;           // faults that make it so
  std::uint64_t sync_delay_us = 0;  // each sync takes this much longer
  std::uint64_t full = 0;
  bool sync_fails = false;   // the next one
  bool write_fails = false;  // the next one
  bool pages_lost = false;   // a sync failed: what was not synced may be gone

  void freeze() { ++frozen_; }
  void thaw() {
    if (--frozen_ > 0) return;
    for (auto& waiting : std::exchange(waiting_, {})) waiting();
  }
  // Runs `work` now, or when the disk moves again.
  void when_moving(std::function<void()> work) {
    if (frozen_ > 0) return waiting_.push_back(std::move(work));
    work();
  }

 private:
  DiskImage durable_;
  DiskImage written_;
  std::deque<Mutation> unsynced_;
  std::vector<Mutation> applied_;
  std::uint64_t synced_ = 0;
  std::uint64_t frozen_ = 0;
  std::vector<std::function<void()>> waiting_;
};

// ---- A process' threads: they stand still while it is paused, and end with it ----------------------------

class Life {
 public:
  [[nodiscard]] bool over() const { return over_; }
  [[nodiscard]] bool paused() const { return paused_; }
  void end() {
    over_ = true;
    deferred_.clear();
  }
  void pause() { paused_ = true; }
  void resume() {
    paused_ = false;
    for (auto& work : std::exchange(deferred_, {})) run(std::move(work));
  }
  void run(std::function<void()> work) {
    if (over_) return;
    if (paused_) return deferred_.push_back(std::move(work));
    work();
  }

 private:
  bool over_ = false;
  bool paused_ = false;
  std::vector<std::function<void()>> deferred_;
};

using LifePtr = std::shared_ptr<Life>;

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_DISK_HPP
