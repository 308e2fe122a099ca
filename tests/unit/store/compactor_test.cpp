// Compactions within the free space, the estimate of dead bytes, and work that steps over
// tombstones.
#include "seshat/store/compaction/compactor.hpp"

#include <algorithm>
#include <cstdint>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/histogram.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/kv/expiry.hpp"
#include "support/catch.hpp"
#include "support/eventually.hpp"
#include "support/store_harness.hpp"

namespace seshat::compactor_test {
namespace {

using namespace seshat::tests;  // NOLINT(google-build-using-namespace)

constexpr std::uint64_t kMb = 1 << 20;

std::string row_of(int i, std::uint32_t number = 0) {
  const std::string key = std::to_string(i);
  std::string row;
  build_value_row_key(number, slot_of(key), key, row);
  return row;
}

// The rows of one group, without the threads of a store.
struct Rows {
  explicit Rows(std::uint64_t reserve_mb = StoreOptions{}.min_free_disk_mb)
      : database([&] {
          StoreOptions options = options_for("/data", env.get());
          options.min_free_disk_mb = reserve_mb;
          return options;
        }()) {
    REQUIRE(database.open([](const std::string&) {}));
    groups.add(std::make_unique<StoreGroup>(GroupInfo{kData}, database,
                                            [this](const rocksdb::Status&) { ++damage_reports; }));
  }
  [[nodiscard]] StoreGroup& group() const { return *groups.find(kData); }
  [[nodiscard]] rocksdb::ColumnFamilyHandle* family() const {
    return &group().applied_data.current_generation()->column_family();
  }
  [[nodiscard]] const OrderedMap& map() const {
    return group().applied_data.current_generation()->blocking_disk_view();
  }

  void put(const std::string& row, const std::string& value) const {
    REQUIRE(database.db().Put({}, family(), row, value).ok());
  }
  void erase(const std::string& row) const {
    REQUIRE(database.db().Delete({}, family(), row).ok());
  }
  void enable_blob_files() { REQUIRE(database.enable_blob_files(*family(), 50'000).ok()); }
  void flush() const { REQUIRE(database.db().Flush({}, family()).ok()); }
  // Writes a table with values that can't be compressed. With `size_bytes` 0, it deletes the keys.
  void write(int from, int to, std::size_t size_bytes) {
    for (int i = from; i < to; ++i) {
      std::string value;
      while (value.size() < size_bytes) append_big_endian(value, splitmix64(random), 8);
      if (size_bytes == 0) erase(row_of(i));
      if (size_bytes != 0) put(row_of(i), value);
    }
    flush();
  }
  [[nodiscard]] DeadBytesEstimate estimate(
      const EmptiedDatabaseTracker::DatabaseStorageNumbers& numbers = {}) const {
    return estimate_dead_bytes(database.db(), *family(), numbers);
  }
  [[nodiscard]] CompactionPicker picker(std::uint64_t max_step_bytes) const {
    rocksdb::ColumnFamilyMetaData tables;
    database.db().GetColumnFamilyMetaData(family(), &tables);
    return {tables, max_step_bytes};
  }
  [[nodiscard]] Result<void> compact_all() {
    std::optional<Result<void>> result;
    compactor.compact_all([&](const Result<void>& done) { result = done; });
    while (!result) compactor.run_compaction_round();
    return *result;
  }
  // Runs the compactor until it has estimated the dead bytes, and has done what follows from that.
  void estimate_and_compact() {
    group().dead_bytes = UINT64_MAX;
    REQUIRE(eventually(
        [&] { return !compactor.run_compaction_round() && group().dead_bytes != UINT64_MAX; }));
  }
  [[nodiscard]] auto open_view() {
    return point_in_time_view(group().applied_data.current_generation(),
                              *database.column_families_of(kData).emptied_database_tracker);
  }
  [[nodiscard]] std::uint64_t compacted_bytes() const {
    return database.rocksdb_counter(rocksdb::COMPACT_WRITE_BYTES);
  }
  [[nodiscard]] std::uint64_t skipped_rows() const {
    return database.rocksdb_counter(rocksdb::NUMBER_ITER_SKIP);
  }

  MemoryDisk disk;
  std::unique_ptr<rocksdb::Env> env = disk.env();
  StoreDatabase database;
  StoreGroups groups;
  bool has_checkpoint = false;
  int damage_reports = 0;
  StoreCompactor compactor{database, groups, [this] { return has_checkpoint; }};
  std::uint64_t random = 1;
};

}  // namespace

TEST_CASE("no step exceeds its limit, although tombstones overlap all of the data", "[store]") {
  constexpr std::uint64_t kLimitBytes = 400'000;
  Rows rows;
  const auto run = [&](const CompactionStep& step) {
    CHECK(step.input_bytes <= kLimitBytes);
    REQUIRE(rows.database.run_compaction_step(*rows.family(), step, kLimitBytes / 8).ok());
  };
  for (int i = 0; i < 4000; i += 100) {
    rows.write(i, i + 100, 1000);
    while (const auto step = rows.picker(kLimitBytes).pick_next_step()) run(*step);
  }
  CHECK(rows.picker(kLimitBytes).level_0_table_count() < 3);
  rows.write(0, 3000, 0);
  FullCompactionPlan full = rows.picker(kLimitBytes).plan_full_compaction();
  while (const auto step = rows.picker(kLimitBytes).pick_next_step(full)) run(*step);
  CHECK(rows.estimate().table_bytes < 1'100'000);
  CHECK(rows.estimate().tombstone_count == 0);
  std::string value;
  for (int i = 0; i < 4000; ++i)
    REQUIRE(rows.map().get(row_of(i), value) == (i < 3000 ? Lookup::kAbsent : Lookup::kFound));
}

TEST_CASE("dead rows are counted by their size, however they have died", "[store]") {
  Rows rows;
  if (GENERATE(false, true)) rows.enable_blob_files();
  rows.write(0, 40, 100'000);
  rows.write(40, 4040, 1000);
  REQUIRE(rows.compact_all());
  CHECK(rows.estimate().dead_bytes == 0);
  CHECK(rows.estimate({.next_number = 1}).dead_bytes > 7'900'000);  // the database was emptied
  rows.write(0, 40, GENERATE(0U, 8U, 5000U));                       // deleted, or overwritten
  CHECK(rows.estimate().dead_bytes > 3'000'000);
  CHECK(rows.estimate().dead_bytes < 5'000'000);
}

TEST_CASE("blob files are rewritten within the free space, even if that shrinks",
          "[store][nightly]") {
  Rows rows;
  rows.enable_blob_files();
  rows.write(0, 1000, 5000);
  rows.write(1000, 2000, 1000);
  rows.write(0, 300, 0);
  FullCompactionPlan plan = rows.picker(kMb).plan_full_compaction();
  const std::uint64_t before_bytes = rows.estimate().file_bytes();
  for (std::uint64_t limit_bytes = kMb;
       const auto step = rows.picker(limit_bytes).pick_next_step(plan);) {
    REQUIRE(rows.database.run_compaction_step(*rows.family(), *step, 50'000).ok());
    CHECK(rows.estimate().file_bytes() < before_bytes + kMb / 2);
    if (step->moved_blob_file_fraction == 0) continue;
    CHECK(step->input_bytes <= limit_bytes);
    limit_bytes = kMb / 3;
  }
  CHECK(rows.estimate().blob_bytes < 3'600'000);
  std::string value;
  for (int i = 0; i < 2000; ++i)
    REQUIRE(rows.map().get(row_of(i), value) == (i < 300 ? Lookup::kAbsent : Lookup::kFound));
}

TEST_CASE("a compaction copies no blob file without garbage, unless there are many", "[store]") {
  Rows rows;
  rows.enable_blob_files();
  const auto written_bytes = [&] {
    return rows.database.rocksdb_counter(rocksdb::BLOB_DB_GC_BYTES_RELOCATED);
  };
  for (int i = 0; i < 20; ++i) rows.write(i, i + 1, 5000);
  REQUIRE(rows.compact_all());
  CHECK(written_bytes() == 0);
  for (int i = 20; i < 80; ++i) rows.write(i, i + 1, 5000);
  REQUIRE(eventually([&] {
    return !rows.compactor.run_compaction_round() && !rows.picker(kMb).has_too_many_blob_files();
  }));
  CHECK(written_bytes() > 0);
}

TEST_CASE("a read of several rows returns a blob also beside a large row in a table", "[store]") {
  Rows rows;
  rows.write(1, 2, 5'000'000);
  rows.enable_blob_files();
  rows.write(0, 1, 5000);
  std::vector<std::size_t> sizes;
  CHECK(rows.map().get_many(std::vector{row_of(0), row_of(1)}, [&](Lookup, std::string_view value) {
    return sizes.emplace_back(value.size()) != 0;
  }) == Lookup::kFound);
  CHECK(sizes == std::vector<std::size_t>{5000, 5'000'000});
}

TEST_CASE("memtables grow with the data, and shrink before the disk is full", "[store]") {
  StoreOptions options;
  options.max_memtable_size_bytes = 320 * kMb;
  const auto size_mb = [&](std::uint64_t now_mb, std::uint64_t data_mb, std::uint64_t spare_mb) {
    return MemtableResizer::choose_size(options, now_mb * kMb, data_mb * kMb, spare_mb * kMb) / kMb;
  };
  CHECK(size_mb(64, 100, 99'000) == 64);
  CHECK(size_mb(64, 1600, 99'000) == 200);
  CHECK(size_mb(200, 1700, 99'000) == 200);
  CHECK(size_mb(200, 99'000, 99'000) == 320);
  CHECK(size_mb(320, 99'000, 2000) == 64);
}

TEST_CASE("live values that compress well do not hide dead ones", "[store]") {
  Rows rows;
  for (int i = 40; i < 440; ++i) rows.put(row_of(i), std::string(100'000, 'a'));
  rows.write(0, 40, 100'000);
  REQUIRE(rows.compact_all());
  rows.write(0, 40, 0);
  CHECK(rows.estimate().dead_bytes > 3'000'000);
}

TEST_CASE("on a low disk, the space of a single deleted key returns", "[store]") {
  Rows rows;
  rows.write(0, 1000, 1000);
  rows.erase(row_of(7));
  CHECK_FALSE(rows.compactor.run_compaction_round());
  const std::uint64_t before_bytes = rows.estimate().table_bytes;
  rows.disk.set_free_space(100 * kMb);
  REQUIRE(eventually([&] { return rows.compactor.run_compaction_round(); }));
  CHECK(rows.estimate().table_bytes < before_bytes - 900);
}

TEST_CASE("under a view, rows that are newer than the view are freed, and older ones after it",
          "[store]") {
  Rows rows;
  rows.enable_blob_files();
  rows.disk.set_free_space(1000 * kMb);
  const auto settles_below = [&](std::uint64_t bytes) {
    return eventually([&] {
      return !rows.compactor.run_compaction_round() && rows.estimate().file_bytes() < bytes;
    });
  };
  rows.write(0, 400, 100'000);
  auto view = rows.open_view();
  for (int i = 0; i < 2; ++i) rows.write(0, 400, 100'000);
  REQUIRE(settles_below(90 * kMb));  // a compactor that ignores the view never settles
  const auto newer_view = rows.open_view();
  rows.compactor.run_compaction_round();
  view.reset();
  CHECK(settles_below(50 * kMb));
}

TEST_CASE("what only a newer view has kept is freed while an older one stays", "[store]") {
  Rows rows;
  rows.disk.set_free_space(1000 * kMb);
  const auto older = rows.open_view();
  rows.write(0, 400, 100'000);
  REQUIRE(rows.compact_all());
  auto newer = rows.open_view();
  rows.write(0, 400, 0);
  REQUIRE(rows.compact_all());
  newer.reset();
  rows.estimate_and_compact();
  CHECK(rows.estimate().file_bytes() < kMb);
}

TEST_CASE("rows that die during a compaction do not count as kept by a view", "[store]") {
  Rows rows;
  rows.disk.set_free_space(1000 * kMb);
  const auto view = rows.open_view();
  rows.write(0, 400, 100'000);
  bool is_done = false;
  rows.compactor.compact_all([&](const Result<void>&) { is_done = true; });
  REQUIRE(rows.compactor.run_compaction_round());
  rows.write(0, 400, 0);
  while (!is_done) rows.compactor.run_compaction_round();
  rows.estimate_and_compact();
  CHECK(rows.estimate().file_bytes() < kMb);
}

TEST_CASE("scans do not repeat a compaction that a view has made useless", "[store]") {
  Rows rows;
  rows.write(0, 20'000, 1500);
  const auto view = rows.open_view();
  rows.write(0, 20'000, 0);
  const Stopwatch stopwatch;
  REQUIRE(rows.compact_all());
  const std::uint64_t cooldown_ends_us = 5 * stopwatch.elapsed_us();
  const std::uint64_t compacted_bytes = rows.compacted_bytes();
  // Without the view, these scans would be worth a compaction.
  while (rows.skipped_rows() < 2'000'000 || stopwatch.elapsed_us() < cooldown_ends_us)
    (void)rows.map().scan("", "\xff", [](auto, auto) { return true; });
  rows.estimate_and_compact();
  CHECK(rows.compacted_bytes() == compacted_bytes);
}

TEST_CASE("a useless compaction is not repeated whenever a view ends, but when all have",
          "[store]") {
  Rows rows;
  rows.disk.set_free_space(1000 * kMb);
  rows.write(0, 400, 100'000);
  auto oldest = rows.open_view();
  rows.write(0, 400, 0);
  auto newest = rows.open_view();
  REQUIRE(rows.compact_all());
  const auto replace_newest_view = [&] {
    newest = rows.open_view();
    rows.estimate_and_compact();
    return rows.compacted_bytes();
  };
  const std::uint64_t compacted_bytes = replace_newest_view();
  CHECK(replace_newest_view() == compacted_bytes);
  oldest.reset();
  rows.estimate_and_compact();
  CHECK(rows.estimate().file_bytes() < kMb);
}

TEST_CASE("a compaction that could fill the disk does not begin, and says why", "[store]") {
  Rows rows;
  rows.write(0, 1000, 1000);
  rows.has_checkpoint = GENERATE(false, true);
  rows.disk.set_free_space(rows.has_checkpoint ? 600 * kMb : kMb);
  const Result<void> result = rows.compact_all();
  REQUIRE_FALSE(result);
  CHECK(result.error().text.find(rows.has_checkpoint ? "a snapshot" : "needs 2 MB") !=
        std::string::npos);
  rows.disk.set_free_space(2000 * kMb);
  CHECK(rows.compact_all());
}

TEST_CASE("clients can't use the space that a running compaction needs", "[store]") {
  Rows rows;
  DiskSpace space(*rows.env, "/data", 300 * kMb);
  rows.disk.set_free_space(1100 * kMb);
  space.measure_free_space();
  REQUIRE(space.max_compaction_bytes() == 300 * kMb);
  space.set_compaction_input_bytes(300 * kMb);
  space.add_compaction_output_bytes(250 * kMb);
  rows.disk.set_free_space(250 * kMb);
  space.record_bytes_written(600 * kMb);
  CHECK_FALSE(space.is_below_reserve());
  rows.disk.set_free_space(245 * kMb);
  space.record_bytes_written(5 * kMb);
  CHECK(space.is_below_reserve());
}

TEST_CASE("writes slow down while level 0 grows, but never stop", "[store]") {
  const Rows rows;
  const auto delay_ms = [&](std::uint64_t tables) {
    rows.group().level_0_table_count = tables;
    return StoreCompactor::apply_throttle_delay(rows.group(), 640'000).count() / 1000;
  };
  CHECK(delay_ms(31) == 0);
  CHECK(delay_ms(32) == 10);
  CHECK(delay_ms(40) == 40);
  CHECK(delay_ms(1000) == 640);
}

// ---- Tombstones ---------------------------------------------------------------------------------

TEST_CASE("a call of SCAN steps over a limited number of tombstones, and misses no key",
          "[store]") {
  Rows rows;
  const std::uint32_t database = GENERATE(0U, 2U);
  std::string value;
  codec::encode(StoredValue{}, value);
  rows.put(std::string(kAppliedStateRowKey), codec::encode(AppliedState{}));
  for (int i = 0; i < 40'000; ++i) rows.erase(row_of(i, static_cast<std::uint32_t>(i % 4)));
  for (int i = 0; i < 5; ++i) rows.put(row_of(i, database), value);
  ReadScratch scratch;
  ReadCall call{rows.map(), {}, 0, scratch, ExpiryCheckTimes{}};
  call.database = database;
  key_commands::ScanOptions options{.count = 2};
  key_commands::ScanPage page{0, {}};
  do {
    const std::uint64_t before = rows.skipped_rows();
    bool crowded = false;
    REQUIRE(key_commands::scan_whole_buckets(call, options, page, crowded) == Lookup::kFound);
    CHECK(rows.skipped_rows() - before < 4'000);
  } while (page.cursor != 0);
  std::ranges::sort(page.keys);
  CHECK(page.keys == std::vector<std::string>{"0", "1", "2", "3", "4"});
}

TEST_CASE("tombstones are compacted when scans have wasted enough time on them", "[store]") {
  Rows rows;
  rows.write(0, 12'000, 0);
  CHECK_FALSE(rows.compactor.run_compaction_round());
  for (int i = 0; i < 10; ++i)
    REQUIRE(rows.map().scan("\x10", "\x11", [](auto, auto) { return true; }) == Lookup::kFound);
  REQUIRE(eventually([&] { return rows.compactor.run_compaction_round(); }));
  CHECK(rows.estimate().tombstone_count == 0);
}

TEST_CASE("the tiny tables of a quiet log are merged if they are intact and the result fits",
          "[store]") {
  const auto [is_damaged, is_disk_full] =
      GENERATE(table<bool, bool>({{false, false}, {true, false}, {false, true}}));
  Rows rows(0);
  rocksdb::DB& db = rows.database.db();
  rocksdb::ColumnFamilyHandle* log = rows.database.column_families_of(kData).log_column_family;
  const auto key = [](std::uint64_t index) { return store_detail::log_key(Index{index}); };
  constexpr std::uint64_t kFlushes = 40;
  rocksdb::ColumnFamilyMetaData tables;
  for (std::uint64_t index = 1; index <= kFlushes; ++index) {
    REQUIRE(db.Put({}, log, key(index).slice(), "an entry").ok());
    REQUIRE(db.Flush({}, log).ok());
    // If level 0 backs up, RocksDB merges some tables instead of moving them.
    REQUIRE(eventually([&] {
      db.GetColumnFamilyMetaData(log, &tables);
      return tables.levels.front().files.size() < 4;
    }));
  }
  REQUIRE(tables.file_count == kFlushes);
  if (is_damaged) {
    const std::string path = "/data/rocksdb" + tables.levels.back().files.front().name;
    std::string content = rows.disk.content(path);
    content[5] ^= 1;
    rows.disk.overwrite(path, content);
  }
  if (is_disk_full) rows.disk.set_free_space(tables.size / 2);
  rows.compactor.run_compaction_round();
  REQUIRE_FALSE(rows.database.disk_space().is_below_reserve());
  db.GetColumnFamilyMetaData(log, &tables);
  CHECK((is_damaged || is_disk_full ? tables.file_count == kFlushes : tables.file_count <= 4));
  CHECK(rows.damage_reports == (is_damaged ? 1 : 0));
  CHECK(db.Put({}, log, key(kFlushes + 1).slice(), "an entry").ok());
  std::string value;
  for (std::uint64_t index = 1; index <= kFlushes && !is_damaged; ++index)
    CHECK(db.Get({}, log, key(index).slice(), &value).ok());
}

TEST_CASE("the tables of a busy log are not merged, also if each has less than 1 MB", "[store]") {
  Rows rows;
  rocksdb::DB& db = rows.database.db();
  rocksdb::ColumnFamilyHandle* log = rows.database.column_families_of(kData).log_column_family;
  std::string entry(900'000, '\0');
  std::ranges::generate(entry,
                        [random = std::mt19937()] mutable { return static_cast<char>(random()); });
  rocksdb::ColumnFamilyMetaData tables;
  for (std::uint64_t index = 1; index <= 12; ++index) {
    REQUIRE(db.Put({}, log, store_detail::log_key(Index{index}).slice(), entry).ok());
    REQUIRE(db.Flush({}, log).ok());
    REQUIRE(eventually([&] {
      db.GetColumnFamilyMetaData(log, &tables);
      return tables.levels.front().files.size() < 4;
    }));
  }
  REQUIRE(tables.file_count == 12);
  REQUIRE(tables.size > 12 * entry.size());
  CHECK(pick_small_table_merges(db, *log).empty());
}

TEST_CASE("expiry steps over each tombstone at most once", "[store]") {
  constexpr int kKeys = 10'000;
  const Rows rows;
  const auto index_row = [](int i, std::uint64_t at_ms) {
    std::string row;
    build_expiry_row_key(at_ms, row_of(i), row);
    return row;
  };
  for (int i = 0; i < kKeys; ++i) {
    rows.erase(index_row(i, 10));
    rows.put(index_row(i, 20), "");
    rows.erase(index_row(i, 99'000));
  }
  ExpiryScheduler expiry;
  while (const auto scan = expiry.begin_scan_if_due(0, 1000)) {
    const ExpiryScanResult found = find_expired_keys(rows.map(), *scan);
    expiry.on_scan_result(found);
    for (const std::string& key : found.keys) rows.erase(index_row(std::stoi(key), 20));
    if (!found.keys.empty()) expiry.on_done({Outcome::Kind::kInteger, std::ssize(found.keys)});
  }
  CHECK(expiry.removed_key_count() == kKeys);
  CHECK(rows.skipped_rows() < kKeys + 2'000);
}

TEST_CASE("the sweep of pages does not step over its own tombstones", "[store]") {
  Rows rows;
  PageSweeper sweeper;
  for (std::uint64_t number = 0; number < 200; ++number) {
    for (std::uint64_t page = 0; page < (number == 0 ? 5 * kMaxRowsPerSweep : 1); ++page) {
      std::string row = collections::row_key_prefix(collections::kPageRowPrefix, {7, 0, number});
      collections::append_page_number(row, page);
      rows.put(row, "page");
    }
    const std::string garbage =
        collections::row_key_prefix(collections::kGarbageMarkerPrefix, {7, 0, number});
    rows.put(garbage, "1");
    RowTable written;
    if (number != 0) written.put(garbage, "1");  // the first one is from before a restart
    sweeper.track_garbage_markers(*rows.group().applied_data.current_generation(), written);
    while (sweeper.has_work())
      REQUIRE(
          sweeper.sweep_one_batch(rows.database, *rows.group().applied_data.current_generation())
              .ok());
  }
  CHECK(rows.skipped_rows() < 1'000);
  REQUIRE(rows.compact_all());
  CHECK(rows.estimate().table_bytes == 0);
}

}  // namespace seshat::compactor_test
