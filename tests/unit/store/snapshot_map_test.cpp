// SnapshotMap: scans of RocksDB and the write-behind buffer together.
#include <deque>
#include <map>
#include <memory>
#include <random>
#include <string>

#include "seshat/store/map.hpp"
#include "support/catch.hpp"
#include "support/store_harness.hpp"

namespace seshat::snapshot_map_test {
namespace {

using Model = std::map<std::string, std::string>;

std::string row_of(std::uint64_t i, std::uint32_t database) {
  std::string row;
  build_value_row_key(database, slot_of(std::to_string(i)), std::to_string(i), row);
  return row;
}

struct Rows {
  Rows() {
    REQUIRE(database.open([](const std::string&) {}));
    change(std::string(kAppliedStateRowKey),
           codec::encode(AppliedState{.applied_index = Index{1}, .applied_term = Term{1}}));
  }
  // An empty value erases the row.
  void change(const std::string& key, const std::string& value) {
    RowTable changes;
    RowTable::Row& row = changes.put(key, model[key] = value);
    if (value.empty()) row.mark_deleted();
    if (value.empty()) model.erase(key);
    buffer.add_batch(changes, ++index);
  }
  // Does the next part of a flush: freezes the rows, writes one of them, or releases them. Returns
  // false at the end.
  bool continue_flush() {
    if (frozen == nullptr) {
      if (const auto changes = buffer.freeze_active_rows()) frozen = changes->rows;
      written_count = 0;
    } else if (written_count < frozen->size()) {
      const RowTable::Row& row = frozen->begin()[written_count++];
      REQUIRE(
          (row.is_tombstone() ? db().Delete({}, row.key()) : db().Put({}, row.key(), row.value()))
              .ok());
    } else {
      buffer.release_frozen_rows();
      frozen = nullptr;
    }
    return frozen != nullptr;
  }
  [[nodiscard]] rocksdb::DB& db() const { return database.db(); }
  [[nodiscard]] std::unique_ptr<SnapshotMap> snapshot() {
    return std::make_unique<SnapshotMap>(
        buffer, ColumnFamilyMap(db(), *db().DefaultColumnFamily(), ReadTier::kDisk));
  }

  tests::MemoryDisk disk;
  std::unique_ptr<rocksdb::Env> env = disk.env();
  StoreDatabase database{tests::options_for("/data", env.get())};
  WriteBehindBuffer buffer;
  const RowTable* frozen = nullptr;
  std::size_t written_count = 0;
  Index index;
  Model model;
};

void check(const SnapshotMap& map, const Model& model) {
  Model scanned;
  REQUIRE(map.scan("", "\x12", [&](auto key, auto value) {
    return scanned.emplace(key, value).second;
  }) == Lookup::kFound);
  REQUIRE((scanned == model));
  const SlotBits slots = map.occupied_slots(2);
  for (const auto& [key, value] : model) {
    const auto parts = parse_value_row_key(key);
    if (parts && parts->storage_number == 2) REQUIRE(slots[parts->slot()]);
  }
}

}  // namespace

TEST_CASE("a snapshot keeps its rows and their slots through writes and flushes", "[store]") {
  Rows rows;
  std::mt19937 random(1);
  std::deque<std::pair<std::unique_ptr<SnapshotMap>, Model>> open;
  for (int i = 0; i < 20'000; ++i) {
    if (random() % 2 == 0)
      rows.change(row_of(random() % 70, 1 + random() % 3),
                  random() % 2 == 0 ? "" : std::to_string(i));
    if (random() % 2 == 0) rows.continue_flush();
    if (random() % 60 == 0) open.emplace_back(rows.snapshot(), rows.model);
    if (open.empty() || random() % 45 != 0) continue;
    check(*open.back().first, open.back().second);
    check(*open.front().first, open.front().second);
    open.pop_front();
  }
}

TEST_CASE("a small database has few slots, also after it was large", "[store]") {
  Rows rows;
  for (std::uint64_t i = 0; i < 2000; ++i) rows.change(row_of(i, i < 1000 ? 2 : 1), "value");
  CHECK(rows.snapshot()->occupied_slots(2).count() <= 1000);
  for (std::uint64_t i = 20; i < 1000; ++i) rows.change(row_of(i, 2), "");
  CHECK(rows.snapshot()->occupied_slots(2).count() == 20);
}

TEST_CASE("only a scan that skips most rows fills the block cache", "[store]") {
  Rows rows;
  for (int i = 10'000; i < 15'000; ++i) rows.change(std::to_string(i), std::string(200, 'x'));
  while (rows.continue_flush()) {
  }
  REQUIRE(rows.db().Flush({}).ok());
  const auto [rows_between_skips, skips_end_at_row, row_count] =
      GENERATE(table<int, int, int>({{1, 5000, 99}, {50, 5000, 2500}, {1, 20, 4000}}));
  const auto skips_after = [every = rows_between_skips, end = skips_end_at_row](int row) {
    return row % every == 0 && row <= end;
  };
  int count = 0;
  const auto visit = [&](std::string_view key, std::string_view, std::string& skip_to) {
    if (skips_after(++count)) skip_to = std::to_string(std::stoi(std::string(key)) + 51);
    return rows.db().Delete({}, "14947").ok();  // the snapshot still has this row
  };
  REQUIRE(rows.snapshot()->scan_with_skips("1", "2", visit) == Lookup::kFound);
  CHECK(count == row_count);
  std::uint64_t cached_bytes = 0;
  REQUIRE(rows.db().GetIntProperty("rocksdb.block-cache-usage", &cached_bytes));
  CHECK((cached_bytes > 200'000) == (row_count == 99));
}

TEST_CASE("a scan can stop among deleted rows, and has then seen all earlier ones", "[store]") {
  Rows rows;
  for (int i = 10'000; i < 13'000; ++i) rows.change(std::to_string(i), "");
  const bool is_flushed = GENERATE(false, true);
  while (is_flushed && rows.continue_flush()) {
  }
  for (const char* key : {"10500", "12900"}) rows.change(key, "value");
  std::string seen;
  const auto visit = [&](std::string_view key, std::string_view, std::string&) {
    return !(seen += key).empty();
  };
  CHECK(rows.snapshot()->scan_with_tombstone_callback(
            "1", "2", visit, [](auto) { return false; }) == Lookup::kFound);
  CHECK(seen == "10500");
}

}  // namespace seshat::snapshot_map_test
