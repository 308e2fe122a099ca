// The files that restarts leave behind.
#include <cstddef>
#include <string>

#include "seshat/store/database.hpp"
#include "support/catch.hpp"
#include "support/memory_disk.hpp"
#include "support/store_harness.hpp"

namespace seshat::leftovers_test {

TEST_CASE("the number of files levels off, whether a node writes between restarts or not",
          "[store]") {
  const bool writes = GENERATE(false, true);
  tests::MemoryDisk disk;
  const auto env = disk.env();
  constexpr std::size_t kRestarts = 24;
  for (std::size_t restart = 0; restart <= kRestarts; ++restart) {
    StoreDatabase database(tests::options_for("/data", env.get()));
    REQUIRE(database.open([](const std::string&) {}));
    if (!writes) continue;
    rocksdb::ColumnFamilyHandle* log =
        database.column_families_of(kFirstDataGroup).log_column_family;
    std::string value;
    for (std::size_t earlier = 0; earlier < restart; ++earlier) {
      REQUIRE(database.db().Get({}, log, std::to_string(100 + earlier), &value).ok());
    }
    REQUIRE(database.db().Put({}, log, std::to_string(100 + restart), "entry").ok());
    // Level 0 is compacted in the background, which closing the database would cancel.
    REQUIRE(database.db().PauseBackgroundWork().ok());
  }
  CHECK(disk.files().size() < kRestarts);
}

}  // namespace seshat::leftovers_test
