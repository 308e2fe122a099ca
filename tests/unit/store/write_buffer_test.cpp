// What was applied and is not in RocksDB yet: where reads find it, when it is written, and what a
// crash makes of it.
#include "seshat/store/write_buffer.hpp"

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <future>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/store.hpp"
#include "support/catch.hpp"
#include "support/memory_disk.hpp"
#include "support/store_harness.hpp"

namespace seshat::tests::write_buffer_test {
namespace {

RowTable changes(std::vector<std::pair<std::string, std::optional<std::string>>> list) {
  RowTable result;
  for (auto& [key, value] : list) {
    RowTable::Row& row = result.find_or_add_tombstone(key);
    if (value) row.set_value(*value);
  }
  return result;
}

std::string read(const WriteBehindBuffer& buffer, const std::string& key) {
  std::string value;
  const std::optional<Lookup> lookup = buffer.get(key, value);
  if (!lookup) return "(below)";
  return *lookup == Lookup::kAbsent ? "(erased)" : value;
}

std::string value_of(const OrderedMap& map, const std::string& key) {
  std::string storage;
  StoredValue value;
  return read_value(map, key, storage, value) == Lookup::kFound ? std::string(value.data)
                                                                : "(none)";
}

raft::Entry set(std::uint64_t index, const std::string& key, const std::string& value) {
  return entry(1, index, set_operation(key, value));
}

// So that nothing is written before write_out().
constexpr std::uint64_t kHourMs = 3'600'000;

// By asking for a snapshot, which has to have all of it.
Result<SnapshotMetadata> write_out(Node& node) {
  std::promise<Result<SnapshotMetadata>> built;
  node->build_snapshot(kData, {}, [&](const Result<BuiltSnapshot>& result) {
    built.set_value(result ? Result<SnapshotMetadata>(result->metadata) : result.error());
  });
  return built.get_future().get();
}

// What the disk would hold after a kill.
std::string after_kill(MemoryDisk& disk, const std::string& key) {
  MemoryDisk killed = disk.after_kill();
  const auto env = killed.env();
  auto store = Store::open(options_for("/data", env.get()));
  REQUIRE(store);
  KeyValueStateMachine machine;
  const auto restored = (*store)->restore(kData, machine);
  REQUIRE(restored);
  return value_of((*store)->nonblocking_view(kData), key) + " at " +
         std::to_string(restored->applied_index.value) + " of " +
         std::to_string(restored->base_index.value + restored->entries.size());
}

}  // namespace

TEST_CASE("a buffer knows what changed last, and what it does not know", "[store][buffer]") {
  WriteBehindBuffer buffer;
  CHECK(read(buffer, "a") == "(below)");
  auto first = changes({{"a", "1"}, {"b", "2"}});
  buffer.add_batch(first, Index{2});
  auto second = changes({{"a", std::nullopt}, {"c", "3"}});
  buffer.add_batch(second, Index{4});
  CHECK(read(buffer, "a") == "(erased)");
  CHECK(read(buffer, "b") == "2");
  CHECK(read(buffer, "c") == "3");
  CHECK(read(buffer, "d") == "(below)");
}

TEST_CASE("what is frozen is read until something newer is, or it is written", "[store][buffer]") {
  WriteBehindBuffer buffer;
  CHECK_FALSE(buffer.freeze_active_rows());
  auto first = changes({{"a", "1"}, {"b", "1"}});
  buffer.add_batch(first, Index{2});
  const auto frozen = buffer.freeze_active_rows();
  REQUIRE(frozen);
  CHECK(frozen->last_index == Index{2});
  CHECK(frozen->rows->size() == 2);
  CHECK(buffer.active_rows_bytes() == 0);
  auto second = changes({{"a", "2"}});
  buffer.add_batch(second, Index{3});
  CHECK(read(buffer, "a") == "2");
  CHECK(read(buffer, "b") == "1");
  CHECK_FALSE(buffer.freeze_active_rows());  // the first is not written
  buffer.release_frozen_rows();
  CHECK(read(buffer, "b") == "(below)");
  CHECK(read(buffer, "a") == "2");
  const auto next = buffer.freeze_active_rows();
  REQUIRE(next);
  CHECK(next->last_index == Index{3});
  CHECK(next->rows->size() == 1);
}

TEST_CASE("the size of a buffer follows what it holds", "[store][buffer]") {
  WriteBehindBuffer buffer;
  auto first = changes({{"a", std::string(1000, 'x')}});
  buffer.add_batch(first, Index{1});
  const std::size_t large = buffer.active_rows_bytes();
  CHECK(large > 1000);
  for (std::uint64_t i = 2; i < 100; ++i) {
    auto again = changes({{"a", std::string(1000, 'y')}});
    buffer.add_batch(again, Index{i});
  }
  CHECK(buffer.active_rows_bytes() == large);
  auto shorter = changes({{"a", "z"}});
  buffer.add_batch(shorter, Index{100});
  CHECK(buffer.active_rows_bytes() == large - RowTable::rounded_allocation_size(1001) + 2);
}

TEST_CASE("the memory of what was written serves what follows, until writes pause or get few",
          "[store][buffer]") {
  WriteBehindBuffer buffer;
  std::uint64_t last = 0;
  const auto merge = [&](int rows) {
    RowTable some;
    for (int i = 0; i < rows; ++i) some.find_or_add_tombstone(std::to_string(i)).set_value("value");
    buffer.add_batch(some, Index{++last});
  };
  // What the rows that are frozen have memory for, once they are written; `next` rows came meanwhile.
  const auto write = [&](int next) {
    const auto frozen = buffer.freeze_active_rows();
    REQUIRE(frozen);
    const std::size_t capacity = frozen->rows->capacity();
    if (next > 0) merge(next);
    buffer.release_frozen_rows();
    return capacity;
  };
  merge(1000);
  CHECK(write(1) >= 1000);
  CHECK(write(1) < 1000);
  CHECK(write(1) >= 1000);  // the first one's; of a single row, that is too much
  CHECK(write(1) < 1000);
  CHECK(write(1) < 1000);
  CHECK(read(buffer, "0") == "value");
  CHECK(read(buffer, "1") == "(below)");

  merge(1000);
  CHECK(write(1000) >= 1000);
  CHECK(write(0) >= 1000);  // and nothing follows
  for (int i = 0; i < 3; ++i) {
    merge(1);
    CHECK(write(0) < 1000);
  }
}

TEST_CASE("what is applied is read at once, and reaches the disk with the index it stands for",
          "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = kHourMs});
  node.append(kData, write(1, {set(1, "a", "1"), set(2, "a", "2"), set(3, "a", "3")}));
  node.apply(kData, {set(1, "a", "1"), set(2, "a", "2")});
  CHECK(value_of(node->nonblocking_view(kData), "a") == "2");
  read_disk(*node, kData, [](const OrderedMap& map) { CHECK(value_of(map, "a") == "2"); });
  CHECK(node->log_stats(kData).durable_applied_index == Index{0});
  CHECK(after_kill(disk, "a") == "(none) at 0 of 3");  // the log has it all

  node->compact_log(kData, Index{1});
  CHECK(node->stats().log_compaction_count == 0);  // it waits until what it cuts off is written
  REQUIRE(write_out(node));
  REQUIRE(node.listener.wait_cuts(kData, 1));
  CHECK(after_kill(disk, "a") == "2 at 2 of 3");
  CHECK(value_of(node->nonblocking_view(kData), "a") == "2");
}

TEST_CASE("a view keeps its rows through later entries and flushes", "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = kHourMs});
  std::vector<std::shared_ptr<const OrderedMap>> views;
  for (std::uint64_t index = 1; index <= 12; ++index) {
    node.append(kData, write(index, {set(index, "a", std::to_string(index))}));
    node.apply(kData, {set(index, "a", std::to_string(index))});
    if (index % 4 == 0) REQUIRE(write_out(node));
    views.push_back(node->open_view(kData, [] {}));
    for (std::size_t i = 0; i < views.size(); ++i)
      CHECK(value_of(*views[i], "a") == std::to_string(i + 1));
  }
}

TEST_CASE("many views share one copy of an overwritten row", "[store][buffer]") {
  WriteBehindBuffer buffer;
  RowTable before = changes({{"a", std::string(1 << 20, 'x')}});
  RowTable after = changes({{"a", "new"}});
  buffer.add_batch(before, Index{1});
  std::vector<std::unique_ptr<WriteBehindBuffer::Snapshot>> snapshots(100);
  for (auto& snapshot : snapshots) snapshot = buffer.try_take_snapshot(0);
  buffer.add_batch(after, Index{2});
  CHECK(buffer.active_rows_bytes() >> 20 == 1);
  std::string value;
  CHECK((snapshots[0]->get("a", value) == Lookup::kFound && value.size() == 1 << 20));
}

TEST_CASE("a reader sees one state while another thread applies entries", "[store][buffer]") {
  const bool takes_views = GENERATE(false, true);
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = kHourMs});
  std::atomic<int> mixed_count = 0;
  std::jthread reader([&](const std::stop_token& stop) {
    while (!stop.stop_requested()) {
      const auto view = takes_views ? node->open_view(kData, [] {}) : nullptr;
      std::unique_lock lock(node->visibility_mutex(kData), std::defer_lock);
      if (!takes_views) lock.lock();
      const OrderedMap& rows = takes_views ? *view : node->nonblocking_view(kData);
      const std::string first = value_of(rows, "a");
      if (first != value_of(rows, "b")) ++mixed_count;
      lock = {};
      std::this_thread::yield();
    }
  });
  for (std::uint64_t index = 1; index < 2000; index += 2)
    node.apply(kData, {set(index, "a", std::to_string(index)),
                       set(index + 1, "b", std::to_string(index))});
  CHECK(mixed_count == 0);
}

TEST_CASE("a key that changes again and again is written once", "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = kHourMs});
  std::vector<raft::Entry> log;
  for (std::uint64_t i = 1; i <= 500; ++i) log.push_back(set(i, "a", std::string(1000, 'v')));
  node.append(kData, write(1, log));
  const std::uint64_t before = node->stats().flushed_row_count;
  for (const raft::Entry& one : log) node.apply(kData, {one});
  REQUIRE(write_out(node));
  REQUIRE(eventually(
      [&] { return node->stats().flushed_row_count != before; }));  // counted after the flush
  CHECK(node->stats().flushed_row_count ==
        before + 2);  // the key, and where the state machine stands
}

TEST_CASE("so much that is not written does not wait for its time", "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk, {.memtable_size_bytes = 64 << 10, .write_behind_interval_ms = kHourMs});
  std::vector<raft::Entry> log;
  for (std::uint64_t i = 1; i <= 200; ++i) {
    log.push_back(set(i, "key" + std::to_string(i), std::string(1000, 'v')));
  }
  node.append(kData, write(1, log));
  for (const raft::Entry& one : log) node.apply(kData, {one});
  CHECK(eventually([&] { return node->stats().flushed_row_count >= 150; }));
}

TEST_CASE("what waits is written after its time, without a further write", "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = 20});
  node.append(kData, write(1, {set(1, "a", "1")}));
  node.apply(kData, {set(1, "a", "1")});
  CHECK(eventually([&] { return node->log_stats(kData).durable_applied_index == Index{1}; }));
  CHECK(after_kill(disk, "a") == "1 at 1 of 1");
}

TEST_CASE("entries whose keys are in memory are applied at once, others not at all",
          "[store][buffer]") {
  MemoryDisk disk;
  {
    Node node(disk);
    std::vector<raft::Entry> log;  // several blocks of a table, of which a start reads the first
    for (std::uint64_t i = 1; i <= 100; ++i) {
      log.push_back(set(i, "key" + std::to_string(i), std::to_string(i) + std::string(1000, 'v')));
    }
    node.append(kData, write(1, log));
    node.apply(kData, log);
  }
  Node node(disk, {.write_behind_interval_ms = kHourMs});
  const std::vector<raft::Entry> log = {set(101, "key77", "2"), set(102, "key77", "3")};
  node.append(kData, write(1, log));
  CHECK_FALSE(
      node->try_apply_now(kData, {log[0]}, {}));  // only the disk can tell whether it is there
  CHECK(node->stats().apply_durations.count() == 0);
  node.apply(kData, {log[0]});
  const auto outcomes = node->try_apply_now(kData, {log[1]}, {});
  REQUIRE(outcomes);
  CHECK(outcomes->size() == 1);
  CHECK(value_of(node->nonblocking_view(kData), "key77") == "3");
}

TEST_CASE("entries that are applied at once follow those of the applier in their own batch",
          "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk);
  constexpr std::uint64_t kRounds = 3000;
  for (std::uint64_t round = 0; round < kRounds; ++round) {
    const std::uint64_t index = 2 * round + 1;
    const std::string value = std::to_string(round);
    node.apply(kData, {set(index, "first", value)});
    REQUIRE(node->try_apply_now(kData, {set(index + 1, "second", value)}, {}));
    REQUIRE(value_of(node->nonblocking_view(kData), "first") == value);
    REQUIRE(value_of(node->nonblocking_view(kData), "second") == value);
  }
}

TEST_CASE("the system group's entries, very many and large ones are left to the applier",
          "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk);
  std::vector<raft::Entry> log;
  for (std::uint64_t i = 1; i <= 513; ++i) log.push_back(set(i, "a", "v"));
  CHECK_FALSE(node->try_apply_now(kData, log, {}));
  CHECK_FALSE(node->try_apply_now(kSystem, {entry(1, 1, "", raft::EntryType::kNoOp)}, {}));
  log.pop_back();
  CHECK(node->try_apply_now(kData, log, {}));
  CHECK_FALSE(node->try_apply_now(kData, {set(513, "a", std::string(300'000, 'v'))}, {}));
}

TEST_CASE("a snapshot has all that was applied, written or not", "[store][buffer][snapshot]") {
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = kHourMs});
  node.append(kData, write(1, {set(1, "a", "1"), set(2, "b", "2")}));
  node.apply(kData, {set(1, "a", "1"), set(2, "b", "2")});
  const Result<SnapshotMetadata> metadata = write_out(node);
  REQUIRE(metadata);
  CHECK(metadata->snapshot.last_included_index == Index{2});
}

TEST_CASE(
    "what was applied is due after half an interval at the soonest, each node in a third of it",
    "[store][buffer]") {
  using namespace std::chrono_literals;
  using std::chrono::nanoseconds;
  constexpr nanoseconds kInterval = 900ms;
  constexpr nanoseconds kWall = 1'000'000s;  // a multiple of the interval, and 100 ms
  static_assert(kWall % kInterval == 100ms);
  const auto left = [&](nanoseconds waited, std::uint64_t node) {
    return WriteBehindFlusher::time_until_flush(waited, kInterval, kWall, NodeId{node});
  };
  CHECK(left(0ms, 3) == 800ms);
  CHECK(left(0ms, 1) == 1100ms);  // 200 ms would be too soon
  CHECK(left(0ms, 2) == 500ms);
  CHECK(left(300ms, 1) == 200ms);
  CHECK(left(300ms, 2) == 500ms);
  CHECK(left(900ms, 3) <= 0ms);
  CHECK(WriteBehindFlusher::time_until_flush(5ms, 0ms, kWall, NodeId{1}) == -5ms);
}

TEST_CASE("a store that stops writes what waits", "[store][buffer]") {
  MemoryDisk disk;
  {
    Node node(disk, {.write_behind_interval_ms = kHourMs});
    node.append(kData, write(1, {set(1, "a", "1")}));
    node.apply(kData, {set(1, "a", "1")});
  }
  CHECK(after_kill(disk, "a") == "1 at 1 of 1");
}

TEST_CASE("a disk that refuses what was applied ends the store", "[store][buffer]") {
  MemoryDisk disk;
  Node node(disk, {.write_behind_interval_ms = kHourMs});
  node.append(kData, write(1, {set(1, "a", "1")}));
  node.apply(kData, {set(1, "a", "1")});
  disk.set_hook([](DiskOperation operation, const std::string&) {
    return operation == DiskOperation::kWrite ? rocksdb::IOStatus::NoSpace() : rocksdb::IOStatus();
  });
  CHECK_FALSE(write_out(node));
  REQUIRE(node.listener.wait_failed());
  CHECK_THAT(node.listener.failures().front(), ContainsSubstring("No space left"));
}

}  // namespace seshat::tests::write_buffer_test
