// Where a replay of RocksDB's log ends. What a damaged log means for a store: crash_test.cpp.
#include "seshat/store/wal.hpp"

#include <rocksdb/write_batch.h>

#include <cstddef>
#include <cstdint>
#include <string>

#include "support/catch.hpp"

namespace seshat::wal_check_test {
namespace {

using Option = rocksdb::WalFilter::WalProcessingOption;

// What `continuity` says of a record of `count` changes from `sequence` on.
Option found(WalGapDetector& continuity, std::uint64_t sequence, int count = 1) {
  rocksdb::WriteBatch batch;
  for (int i = 0; i < count; ++i) REQUIRE(batch.Put(std::to_string(i), "v").ok());
  std::string bytes = batch.Data();
  for (std::size_t i = 0; i < 8; ++i) bytes[i] = static_cast<char>(sequence >> 8 * i);
  bool changed = false;
  return continuity.LogRecordFound(7, "000007.log", rocksdb::WriteBatch(bytes), nullptr, &changed);
}

TEST_CASE("a replay ends at the first record that does not join the one before") {
  WalGapDetector continuity(WalGapDetector::Mode::kReplay);
  CHECK(found(continuity, 100, 3) == Option::kContinueProcessing);
  CHECK(found(continuity, 103) == Option::kContinueProcessing);
  CHECK(found(continuity, 105) == Option::kStopReplay);
  CHECK(found(continuity, 106) == Option::kStopReplay);
  CHECK(continuity.has_gap());
  CHECK(continuity.first_sequence() == 100);
  CHECK(continuity.next_expected_sequence() == 104);
}

TEST_CASE("a replay doesn't begin at a record that does not join the tables") {
  WalGapDetector joins(WalGapDetector::Mode::kReplay);
  joins.set_flushed_sequence(99);
  CHECK(found(joins, 100) == Option::kContinueProcessing);
  CHECK_FALSE(joins.has_gap());
  WalGapDetector overlaps(WalGapDetector::Mode::kReplay);
  overlaps.set_flushed_sequence(99);
  CHECK(found(overlaps, 90, 20) == Option::kContinueProcessing);
  CHECK(found(overlaps, 110) == Option::kContinueProcessing);
  WalGapDetector gap(WalGapDetector::Mode::kReplay);
  gap.set_flushed_sequence(99);
  CHECK(found(gap, 101) == Option::kStopReplay);
  CHECK(found(gap, 102) == Option::kStopReplay);
  CHECK(gap.has_gap());
}

}  // namespace
}  // namespace seshat::wal_check_test
