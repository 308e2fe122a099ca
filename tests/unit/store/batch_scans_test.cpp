// Scans that see the changes of their batch.
#include "seshat/store/batch_scans.hpp"

#include <string>

#include "seshat/base/random.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"

namespace seshat::batch_scans_test {

TEST_CASE("scans of a batch find the right rows, and pass deleted ones only once",
          "[store][nightly]") {
  tests::MemoryMap before, now;
  RowTable changes;
  for (int i = 10'000; i < 60'000; ++i) {
    const std::string key = std::to_string(i);
    before.bytes[key] = "old";
    if (i % 5000 == 0) now.bytes[key] = "old";
    if (i % 5000 != 0) changes.find_or_add_tombstone(key).mark_deleted();
  }
  const tests::ScannedMap disk(before);
  StoreBatchScanner scans(disk, changes);
  std::uint64_t seed = 1;
  const auto any_key = [&] { return std::to_string(10'000 + splitmix64(seed) % 200 * 250); };
  for (int round = 0; round < 300; ++round) {
    const std::string added = any_key(), erased = any_key(), from = any_key(), to = any_key();
    scans.track_written_row(changes.put(added, now.bytes[added] = "new"));
    changes.find_or_add_tombstone(erased).mark_deleted();
    now.bytes.erase(erased);
    std::string seen, expected;
    const auto into = [](std::string& text) {
      return [&text](auto key, auto value, auto&) {
        return text.append(key).append(value).size() < 200;
      };
    };
    (void)scans.scan(from, to, into(seen));
    (void)tests::ScannedMap(now).scan_with_skips(from, to, into(expected));
    REQUIRE(seen == expected);
  }
  CHECK(disk.visited < 3 * before.bytes.size());
}

}  // namespace seshat::batch_scans_test
