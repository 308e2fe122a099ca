// Which rows a compaction may remove, and when.
#include "seshat/store/compaction/filters.hpp"

#include <rocksdb/db.h>
#include <rocksdb/iterator.h>
#include <rocksdb/options.h>

#include <algorithm>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv/keyspace.hpp"
#include "seshat/store/options.hpp"
#include "support/catch.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::dead_databases_test {
namespace {

std::string value_row(std::uint32_t number) {
  std::string row;
  build_value_row_key(number, slot_of("foo"), "foo", row);
  return row;
}

std::string index_row(std::uint32_t number) {
  std::string row;
  build_expiry_row_key(12'345, value_row(number), row);
  return row;
}

// The state after database 1 was emptied.
AppliedState emptied() {
  AppliedState state;
  state.databases[1].storage_number = kStandardDatabaseCount;
  state.next_storage_number = kStandardDatabaseCount + 1;
  return state;
}

std::string page_row(std::uint32_t number) {
  std::string row = collections::row_key_prefix(collections::kPageRowPrefix, {7, number, 1});
  collections::append_page_number(row, 1);
  return row;
}

bool removes(const EmptiedDatabaseTracker& databases, std::string_view row) {
  std::string value;
  std::string skip_until;
  return store_detail::EmptiedDatabaseFilter(databases).FilterV2(
             0, {row.data(), row.size()}, rocksdb::CompactionFilter::ValueType::kValue, {}, &value,
             &skip_until) == rocksdb::CompactionFilter::Decision::kRemove;
}

}  // namespace

TEST_CASE("a row names the number of its database, or belongs to none", "[store]") {
  for (const std::uint32_t number : {0U, 1U, 70'000U}) {
    CHECK(store_detail::storage_number_of_row(value_row(number)) == number);
    CHECK(store_detail::storage_number_of_row(index_row(number)) == number);
  }
  CHECK_FALSE(store_detail::storage_number_of_row(kAppliedStateRowKey));
  CHECK_FALSE(store_detail::storage_number_of_row(std::string(1, kLastRemovalRowPrefix) + "ab"));
  CHECK_FALSE(store_detail::storage_number_of_row("\x7f a kind of row that comes later"));
  CHECK_FALSE(store_detail::storage_number_of_row("\x11short"));
  CHECK_FALSE(store_detail::storage_number_of_row(""));
}

TEST_CASE("compactions remove the rows of a database that was emptied, and no others",
          "[store][nightly]") {
  EmptiedDatabaseTracker databases;
  CHECK_FALSE(databases.storage_numbers().has_dead_numbers());
  databases.update_from_durable_state(AppliedState{});
  CHECK_FALSE(databases.storage_numbers().has_dead_numbers());
  CHECK_FALSE(removes(databases, value_row(1)));
  databases.update_from_durable_state(emptied());
  CHECK(databases.storage_numbers().has_dead_numbers());
  CHECK(removes(databases, value_row(1)));
  CHECK(removes(databases, index_row(1)));
  for (const std::uint32_t number :
       {0U, 2U, kStandardDatabaseCount, kStandardDatabaseCount + 1, 70'000U}) {
    CHECK_FALSE(removes(databases, value_row(number)));
    CHECK_FALSE(removes(databases, index_row(number)));
  }
  CHECK_FALSE(removes(databases, kAppliedStateRowKey));
}

TEST_CASE("a view keeps its own rows of a database that is emptied later, and no others",
          "[store]") {
  struct OneRow final : OrderedMap {
    Lookup get(std::string_view key, std::string&) const override {
      return key == value_row(1) ? Lookup::kFound : Lookup::kAbsent;
    }
  };
  EmptiedDatabaseTracker databases;
  auto older = std::make_shared<OneRow>();
  const auto newer = std::make_shared<OneRow>();
  databases.add_view({EmptiedDatabaseTracker::storage_numbers_of(AppliedState{}), older});
  databases.add_view({EmptiedDatabaseTracker::storage_numbers_of(emptied()), newer});
  databases.update_from_durable_state(emptied());
  CHECK_FALSE(removes(databases, value_row(1)));
  CHECK(removes(databases, index_row(1)));
  older.reset();
  CHECK(removes(databases, value_row(1)));
}

TEST_CASE("dead rows disappear from tables on disk", "[store]") {
  const tests::TemporaryDir dir;
  const auto databases = std::make_shared<EmptiedDatabaseTracker>();
  rocksdb::Options options;
  options.create_if_missing = true;
  options.compaction_filter_factory = store_detail::emptied_database_filter_factory(databases);
  std::unique_ptr<rocksdb::DB> db;
  const auto open = [&](auto* opened) { return rocksdb::DB::Open(options, dir / "db", opened); };
  REQUIRE(store_detail::open_db_into_unique_ptr(db, open).ok());
  const auto keys = [&] {
    std::vector<std::string> keys;
    const std::unique_ptr<rocksdb::Iterator> row(db->NewIterator({}));
    for (row->SeekToFirst(); row->Valid(); row->Next()) keys.push_back(row->key().ToString());
    return keys;
  };
  std::vector<std::string> alive;
  for (const std::uint32_t number : {0U, 1U, 2U}) {
    for (const std::string& row : {value_row(number), index_row(number), page_row(number)}) {
      REQUIRE(db->Put({}, row, "x").ok());
      if (number != 1) alive.push_back(row);
    }
  }
  std::ranges::sort(alive);
  REQUIRE(db->Flush({}).ok());
  databases->update_from_durable_state(AppliedState{});
  REQUIRE(db->CompactRange({}, nullptr, nullptr).ok());
  CHECK(keys().size() == 9);
  databases->update_from_durable_state(emptied());
  REQUIRE(db->CompactRange({}, nullptr, nullptr).ok());
  CHECK(keys() == alive);
}

}  // namespace seshat::dead_databases_test
