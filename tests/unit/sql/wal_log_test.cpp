#include "seshat/add_ons/sql/wal_log.hpp"

#include <string>

#include "seshat/add_ons/sql/copy.hpp"
#include "support/catch.hpp"

namespace seshat::sql::wal_log_test {
namespace {

constexpr RandomId kDatabase = 7;
constexpr RandomId kFirst = 11;
constexpr RandomId kSecond = 22;

// Pieces 0 and 1 have the WAL from 100 to 120.
WalMetadata two_pieces() {
  WalMetadata log;
  log.update_after_append({0, kFirst, 1, 100, std::string(10, 'a'), TimelineStart{{kDatabase}}});
  log.update_after_append({1, kFirst, 1, 110, std::string(10, 'b')});
  log.is_database_established = true;
  return log;
}
WalPiece fork_at(Lsn offset) { return {2, kSecond, 2, offset, "c", TimelineStart{{kDatabase}, 1}}; }

TEST_CASE("a piece counts only if it continues the log exactly", "[sql]") {
  const WalMetadata log = two_pieces();
  CHECK(log.can_append({2, kFirst, 1, 120, "c"}));
  CHECK_FALSE(log.can_append({1, kFirst, 1, 120, "c"}));
  CHECK_FALSE(log.can_append({2, kFirst, 1, 121, "c"}));
  CHECK_FALSE(log.can_append({2, kSecond, 1, 120, "c"}));
}

TEST_CASE("after a fork, the WAL of the old primary does not count", "[sql]") {
  WalMetadata log = two_pieces();
  CHECK_FALSE(log.can_append(fork_at(kWalSegmentBytes + 1)));
  REQUIRE(log.can_append(fork_at(119)));
  log.update_after_append(fork_at(119));
  CHECK(log.can_append({3, kSecond, 2, 120, "d"}));
  CHECK_FALSE(log.can_append({3, kFirst, 1, 120, "d"}));
}

TEST_CASE("no new database replaces one that clients have used", "[sql]") {
  WalMetadata log = two_pieces();
  const WalPiece other{2, kSecond, 1, 100, "c", TimelineStart{{kDatabase + 1}}};
  CHECK_FALSE(log.can_append(other));
  log.is_database_established = false;
  CHECK(log.can_append(other));
}

TEST_CASE("an old primary is rewound only if the log has its timeline", "[sql]") {
  WalMetadata log = two_pieces();
  const LocalCopyMetadata old_primary{LocalCopyMetadata::Kind::kPrimary, kDatabase, kFirst, 2};
  const LocalCopyMetadata never_logged{LocalCopyMetadata::Kind::kPrimary, kDatabase, 33, 2};
  CHECK(eligible_role(old_primary, log) == CopyRole::kPrimary);
  CHECK(eligible_role(never_logged, log) == CopyRole::kPrimary);
  log.update_after_append(fork_at(120));
  CHECK(eligible_role(old_primary, log) == CopyRole::kFormerPrimary);
  CHECK(eligible_role(never_logged, log) == CopyRole::kNone);
}

TEST_CASE("a replica needs a clone if its next piece was deleted", "[sql]") {
  WalMetadata log = two_pieces();
  log.first_piece_number = 1;
  CHECK(eligible_role({LocalCopyMetadata::Kind::kReplica, kDatabase, 0, 0}, log) ==
        CopyRole::kNone);
  CHECK(eligible_role({LocalCopyMetadata::Kind::kReplica, kDatabase, 0, 1}, log) ==
        CopyRole::kReplica);
  CHECK(eligible_role({LocalCopyMetadata::Kind::kReplica, kDatabase, 0, 3}, log) ==
        CopyRole::kUnknown);
}

TEST_CASE("a record of the SQL group is refused if it is cut or newer", "[sql]") {
  const std::string bytes = encode(two_pieces());
  CHECK(*decode<WalMetadata>(bytes) == two_pieces());
  CHECK_FALSE(decode<WalMetadata>(bytes.substr(0, bytes.size() - 1)));
  CHECK(decode<WalMetadata>("\x08\x02" + bytes.substr(2))
            .error()
            .text.starts_with("a newer version"));
}

}  // namespace
}  // namespace seshat::sql::wal_log_test
