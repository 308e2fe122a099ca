#include "seshat/add_ons/sql/postgres/wal_files.hpp"

#include "support/catch.hpp"

namespace seshat::postgres::wal_files_test {
namespace {

TEST_CASE("WAL files have the names that PostgreSQL gives them", "[sql]") {
  CHECK(segment_file_name(2, 0x1'3A00'0028) == "00000002000000010000003A");
  CHECK(history_file_name(26) == "0000001A.history");
}

TEST_CASE("a history file says where each earlier timeline ends", "[sql]") {
  CHECK(parse_timeline_history(
            "1\t0/30000A0\tno recovery target specified\n\n2\t1/28\tanother reason\n") ==
        TimelineSwitchPoints{{1, 0x30000A0}, {2, 0x1'0000'0028}});
}

TEST_CASE("a record skips the header of each page that it enters", "[sql]") {
  CHECK(wal_record_end_lsn(8000, 192) == 8192);
  CHECK(wal_record_end_lsn(8000, 193) == 8192 + 24 + 1);
  CHECK(wal_record_end_lsn(8192, 10) == 8192 + 24 + 10);
  CHECK(wal_record_end_lsn(kWalSegmentBytes - 8, 10) == kWalSegmentBytes + 40 + 2);
}

}  // namespace
}  // namespace seshat::postgres::wal_files_test
