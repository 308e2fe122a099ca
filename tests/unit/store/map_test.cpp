// What a map of one family answers when it may not wait for the disk.
#include "seshat/store/map.hpp"

#include <rocksdb/db.h>
#include <unistd.h>

#include <filesystem>
#include <memory>
#include <string>
#include <vector>

#include "seshat/store/options.hpp"
#include "support/catch.hpp"

namespace seshat::map_test {
namespace {

struct OpenDatabase {
  explicit OpenDatabase(const std::string& path) {
    rocksdb::Options options;
    options.create_if_missing = true;
    options.disable_auto_compactions = true;
    // A quarter of what is left when RocksDB has taken its own are opened at the start: two tables.
    options.max_open_files = 20;
    const auto open = [&](auto* opened) { return rocksdb::DB::Open(options, path, opened); };
    REQUIRE(store_detail::open_db_into_unique_ptr(db, open).ok());
  }
  [[nodiscard]] ColumnFamilyMap map(ReadTier from) const {
    return {*db, *db->DefaultColumnFamily(), from};
  }
  std::unique_ptr<rocksdb::DB> db;
};

TEST_CASE(
    "a key in a table that is not open is not in memory: nobody finds an empty value, or an old "
    "one",
    "[store][nightly]") {
  constexpr int kTables = 12;
  const auto key = [](int i) { return "key " + std::to_string(i); };
  const std::string path =
      (std::filesystem::temp_directory_path() / ("seshat-store-map-" + std::to_string(::getpid())))
          .string();
  std::filesystem::remove_all(path);
  {
    const OpenDatabase first(path);
    for (int i = 0; i < kTables; ++i) {
      REQUIRE(first.db->Put({}, key(i), "value").ok());
      REQUIRE(first.db->Flush({}).ok());
    }
  }
  {
    const OpenDatabase again(path);
    int not_in_memory = 0;
    for (int i = 0; i < kTables; ++i) {
      std::string value = "of the key before";  // as in memory that is used again
      const Lookup lookup = again.map(ReadTier::kMemory).get(key(i), value);
      if (lookup == Lookup::kNotInMemory) ++not_in_memory;
      if (lookup == Lookup::kFound) CHECK(value == "value");
      CHECK((lookup == Lookup::kFound || lookup == Lookup::kNotInMemory));
    }
    CHECK(not_in_memory > 0);
    for (int i = 0; i < kTables; ++i) {
      std::string value;
      CHECK(again.map(ReadTier::kDisk).get(key(i), value) == Lookup::kFound);
      CHECK(value == "value");
    }
  }
  std::filesystem::remove_all(path);
}

TEST_CASE("a batch reads its changes first, then the buffer, newest table first, then the cache",
          "[store]") {
  const auto key = [](int i) { return "key " + std::to_string(i); };
  RowTable rows;
  for (int i = 0; i < 5; ++i) rows.put(key(i), "cached");
  RowCache cache(64 << 20);
  WriteBehindBuffer buffer;
  const CachedColumnFamilyMap map(
      buffer, cache,
      ColumnFamilyMap());  // it has no family: nothing may be read from there
  cache.on_rows_written(rows);

  RowTable buffered;
  buffered.put(key(1), "frozen");
  buffer.add_batch(buffered, Index{1});
  REQUIRE(buffer.freeze_active_rows());
  buffered.put(key(2), "active");
  buffered.find_or_add_tombstone(key(3)).mark_deleted();
  buffer.add_batch(buffered, Index{2});

  RowTable changes;
  StoreBatch batch(buffer, map, changes);
  batch.put(key(4), "changed");
  const auto read = [&](int i) {
    std::string value;
    return batch.get(key(i), value) == Lookup::kFound ? value : "(none)";
  };
  CHECK(read(0) == "cached");
  CHECK(read(1) == "frozen");
  CHECK(read(2) == "active");
  CHECK(read(3) == "(none)");
  CHECK(read(4) == "changed");
}

}  // namespace
}  // namespace seshat::map_test
