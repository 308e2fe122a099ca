#include "seshat/sql/wal_log.hpp"

#include <string>

#include "seshat/sql/copy.hpp"
#include "support/catch.hpp"

namespace seshat::sql::wal_log_test {
namespace {

constexpr Token kDatabase = 7;
constexpr Token kFirst = 11;
constexpr Token kSecond = 22;

// Pieces 0 and 1 have the WAL from 100 to 120.
WalLog two_pieces() {
  WalLog log;
  log.add({0, kFirst, 1, 100, std::string(10, 'a'), TimelineStart{{kDatabase}}});
  log.add({1, kFirst, 1, 110, std::string(10, 'b')});
  log.is_established = true;
  return log;
}
Piece fork_at(Lsn offset) { return {2, kSecond, 2, offset, "c", TimelineStart{{kDatabase}, 1}}; }

TEST_CASE("a piece counts only if it continues the log exactly", "[sql]") {
  const WalLog log = two_pieces();
  CHECK(log.accepts({2, kFirst, 1, 120, "c"}));
  CHECK_FALSE(log.accepts({1, kFirst, 1, 120, "c"}));
  CHECK_FALSE(log.accepts({2, kFirst, 1, 121, "c"}));
  CHECK_FALSE(log.accepts({2, kSecond, 1, 120, "c"}));
}

TEST_CASE("after a fork, the WAL of the old primary does not count", "[sql]") {
  WalLog log = two_pieces();
  CHECK_FALSE(log.accepts(fork_at(kSegmentBytes + 1)));
  REQUIRE(log.accepts(fork_at(119)));
  log.add(fork_at(119));
  CHECK(log.accepts({3, kSecond, 2, 120, "d"}));
  CHECK_FALSE(log.accepts({3, kFirst, 1, 120, "d"}));
}

TEST_CASE("no new database replaces one that clients have used", "[sql]") {
  WalLog log = two_pieces();
  const Piece other{2, kSecond, 1, 100, "c", TimelineStart{{kDatabase + 1}}};
  CHECK_FALSE(log.accepts(other));
  log.is_established = false;
  CHECK(log.accepts(other));
}

TEST_CASE("an old primary is rewound only if the log has its timeline", "[sql]") {
  WalLog log = two_pieces();
  const Copy old_primary{Copy::Kind::kPrimary, kDatabase, kFirst, 2};
  const Copy never_logged{Copy::Kind::kPrimary, kDatabase, 33, 2};
  CHECK(role_of(old_primary, log) == CopyRole::kPrimary);
  CHECK(role_of(never_logged, log) == CopyRole::kPrimary);
  log.add(fork_at(120));
  CHECK(role_of(old_primary, log) == CopyRole::kDeposed);
  CHECK(role_of(never_logged, log) == CopyRole::kNone);
}

TEST_CASE("a replica needs a clone if its next piece was deleted", "[sql]") {
  WalLog log = two_pieces();
  log.first = 1;
  CHECK(role_of({Copy::Kind::kReplica, kDatabase, 0, 0}, log) == CopyRole::kNone);
  CHECK(role_of({Copy::Kind::kReplica, kDatabase, 0, 1}, log) == CopyRole::kReplica);
  CHECK(role_of({Copy::Kind::kReplica, kDatabase, 0, 3}, log) == CopyRole::kUnknown);
}

TEST_CASE("a record of the SQL group is refused if it is cut or newer", "[sql]") {
  const std::string bytes = encode(two_pieces());
  CHECK(*decode<WalLog>(bytes) == two_pieces());
  CHECK_FALSE(decode<WalLog>(bytes.substr(0, bytes.size() - 1)));
  CHECK(decode<WalLog>("\x08\x02" + bytes.substr(2)).error().text.starts_with("a newer version"));
}

}  // namespace
}  // namespace seshat::sql::wal_log_test
