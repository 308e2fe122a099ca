// Which clients are told to forget which keys (CLIENT TRACKING).
#include "seshat/server/tracking.hpp"

#include <cstdint>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv/applied_reports.hpp"
#include "support/catch.hpp"

namespace seshat::tracking_test {
namespace {

// Records the calls of TrackedKeys, as "k1 k2: 7 9".
class Told {
 public:
  void operator()(const StaleKeys& keys, const TrackedKeys::ClientIds& clients) const {
    std::string line;
    for (const auto& [key, index] : keys.keys) line += std::string(key) + " ";
    line.back() = ':';
    for (const std::uint64_t client : clients) line += " " + std::to_string(client);
    lines.push_back(line);
  }
  mutable std::vector<std::string> lines;
};

ChangedKeys changed(const std::vector<std::string_view>& keys) {
  ChangedKeys changes;
  for (const std::string_view key : keys) changes.add(key, Index{5});
  return changes;
}

std::vector<std::string> told_by(TrackedKeys& tracked, const std::vector<std::string_view>& keys) {
  const Told told;
  tracked.invalidate_keys(changed(keys),
                          [&](const auto& stale, const auto& ids) { told(stale, ids); });
  return told.lines;
}

using Lines = std::vector<std::string>;

}  // namespace

TEST_CASE("clients hear of the next change of a key that they have read, and of no other",
          "[tracking]") {
  TrackedKeys tracked;
  tracked.track_key(9, "a");
  tracked.track_key(7, "a");
  tracked.track_key(7, "a");
  tracked.track_key(7, "b");
  CHECK(tracked.key_count() == 2);
  CHECK(tracked.key_client_pair_count() == 3);
  CHECK(told_by(tracked, {"a", "c"}) == Lines{"a: 7 9"});
  CHECK(told_by(tracked, {"a"}).empty());
  tracked.track_key(7, "a");
  CHECK(told_by(tracked, {"a", "b"}) == Lines{"a: 7", "b: 7"});
  CHECK(tracked.key_client_pair_count() == 0);
}

TEST_CASE("a prefix stands for all keys that begin with it", "[tracking]") {
  TrackedKeys tracked;
  const auto want = [&](std::uint64_t client, ClientTracking& tracking,
                        const std::vector<std::string_view>& prefixes) {
    const ClientTracking before = tracking;
    tracking.mode = ClientTracking::Mode::kBroadcast;
    REQUIRE(try_add_bcast_prefixes(prefixes, tracking).empty());
    tracked.update_client_options(client, before, tracking);
  };
  ClientTracking seven;
  ClientTracking eight;
  ClientTracking nine;
  want(7, seven, {"a:"});
  want(8, eight, {"a:"});
  want(8, eight, {"b"});
  want(9, nine, {});
  CHECK(tracked.tracking_client_ids() == std::set<std::uint64_t>{7, 8, 9});
  const Lines lines = told_by(tracked, {"a", "a:1", "a:2", "b", "c"});
  CHECK(std::set<std::string>(lines.begin(), lines.end()) ==
        std::set<std::string>{"a:1 a:2: 7 8", "b: 8", "a a:1 a:2 b c: 9"});
  tracked.disable_tracking(9, nine);
  tracked.disable_tracking(8, eight);
  CHECK(tracked.tracking_client_ids() == std::set<std::uint64_t>{7});
  CHECK(told_by(tracked, {"a:1", "b"}) == Lines{"a:1: 7"});
  CHECK(tracked.prefix_count() == 1);
}

TEST_CASE("clients that cache too many keys are told to forget some", "[tracking]") {
  TrackedKeys tracked(10'000);
  for (int i = 0; i < 1000; ++i) tracked.track_key(7, "key-" + std::to_string(i));
  std::size_t told = 0;
  const auto count = [&](const StaleKeys& keys, const TrackedKeys::ClientIds&) {
    told += keys.keys.size();
  };
  tracked.evict_excess_keys(count);
  CHECK(tracked.key_count() + told == 1000);
  CHECK(tracked.key_count() > 50);
  CHECK(tracked.key_count() < 100);
  tracked.evict_excess_keys(count);
  CHECK(tracked.key_count() + told == 1000);
}

TEST_CASE("the writer of an entry is known until its changes were reported", "[tracking]") {
  TrackedKeys tracked;
  tracked.record_log_entry_writer(GroupId{1}, Index{5}, 7);
  CHECK(tracked.did_client_write_log_entry(GroupId{1}, Index{5}, 7));
  CHECK_FALSE(tracked.did_client_write_log_entry(GroupId{1}, Index{5}, 8));
  CHECK_FALSE(tracked.did_client_write_log_entry(GroupId{1}, Index{},
                                                 7));  // several entries have changed the key
  tracked.clear_log_entry_writers();
  CHECK_FALSE(tracked.did_client_write_log_entry(GroupId{1}, Index{5}, 7));
}

TEST_CASE("enabling returns whether all later changes will be reported", "[tracking]") {
  ChangedKeyReports reports;
  reports.begin_batch();
  CHECK_FALSE(reports.enable_and_confirm_reporting());
  reports.publish_batch_report(Index{1});
  CHECK(reports.enable_and_confirm_reporting());
  reports.begin_batch();
  REQUIRE(reports.should_report_batch());
  CHECK(reports.enable_and_confirm_reporting());
  reports.batch_report().add("a", Index{2});
  reports.publish_batch_report(Index{2});
  CHECK(reports.take_reports_up_to(Index{1}).empty());
  CHECK(reports.take_reports_up_to(Index{2}).keys() == ChangedKeys::LogIndexByKey{{"a", Index{2}}});
  CHECK(reports.take_reports_up_to(Index{2}).empty());
}

TEST_CASE("nothing is reported while nobody needs it, and nothing is lost afterwards",
          "[tracking]") {
  ChangedKeyReports reports;
  REQUIRE(reports.enable_and_confirm_reporting());
  reports.begin_batch();
  reports.batch_report().add("a", Index{1});
  reports.disable_reporting();
  REQUIRE(reports.enable_and_confirm_reporting());  // this batch is still reported
  reports.publish_batch_report(Index{1});
  CHECK(reports.take_reports_up_to(Index{1}).keys() == ChangedKeys::LogIndexByKey{{"a", Index{1}}});

  reports.begin_batch();
  reports.batch_report().add("b", Index{2});
  reports.publish_batch_report(Index{2});
  reports.disable_reporting();
  reports.begin_batch();
  CHECK_FALSE(reports.should_report_batch());
  CHECK_FALSE(reports.enable_and_confirm_reporting());
  reports.publish_batch_report(Index{3});
  CHECK(reports.enable_and_confirm_reporting());
  CHECK(reports.take_reports_up_to(Index{3}).empty());
}

TEST_CASE("changes by several entries belong to none of them", "[tracking]") {
  ChangedKeys changes = changed({"a", "b"});
  changes.add("a", Index{5});
  ChangedKeys later;
  later.add("b", Index{6});
  later.add("c", Index{6});
  changes.add(std::move(later));
  CHECK(changes.keys() ==
        ChangedKeys::LogIndexByKey{{"a", Index{5}}, {"b", Index{}}, {"c", Index{6}}});
}

TEST_CASE("so many changes that they need much memory count as a change of every key",
          "[tracking]") {
  ChangedKeys changes;
  const std::string large(1 << 20, 'x');
  for (int i = 0; i < 10; ++i) changes.add(large + std::to_string(i), Index{5});
  CHECK(changes.all_keys_changed());
  CHECK(changes.keys().empty());
  changes.add("a", Index{6});
  CHECK(changes.keys().empty());
}

TEST_CASE("messages are a push in RESP3, and of a channel in RESP2", "[tracking]") {
  const StaleKeys keys{{{"a", Index{5}}, {"b", Index{5}}}};
  CHECK(encode_invalidation(&keys, InvalidationEncoding::kPush) ==
        ">2\r\n$10\r\ninvalidate\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n");
  CHECK(encode_invalidation(nullptr, InvalidationEncoding::kPush) ==
        ">2\r\n$10\r\ninvalidate\r\n_\r\n");
  CHECK(encode_invalidation(nullptr, InvalidationEncoding::kChannel) ==
        "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n$-1\r\n");
}

TEST_CASE("the prefixes of a client must not overlap", "[tracking]") {
  ClientTracking tracking;
  const auto add = [&](const std::vector<std::string_view>& prefixes) {
    return try_add_bcast_prefixes(prefixes, tracking);
  };
  CHECK(add({"a:", "b:"}).empty());
  CHECK_THAT(add({"a:1"}), ContainsSubstring("'a:1' overlaps with an existing prefix 'a:'."));
  CHECK_THAT(add({"a"}), ContainsSubstring("'a' overlaps with an existing prefix 'a:'."));
  CHECK_THAT(add({"foo", "foobar"}),
             ContainsSubstring("'foo' overlaps with another provided prefix 'foobar'."));
  CHECK(tracking.prefixes == std::set<std::string, std::less<>>{"a:", "b:"});
  CHECK(add({}).empty());
  CHECK_THAT(add({"c"}), ContainsSubstring("'c' overlaps with an existing prefix ''."));
}

TEST_CASE("repeating BCAST without a prefix takes no more memory", "[tracking]") {
  ClientTracking tracking;
  REQUIRE(try_add_bcast_prefixes({}, tracking).empty());
  const std::size_t memory_bytes = tracking.memory_bytes;
  REQUIRE(try_add_bcast_prefixes({}, tracking).empty());
  CHECK(tracking.memory_bytes == memory_bytes);
}

TEST_CASE("a client may have only so many prefixes", "[tracking]") {
  ClientTracking tracking;
  for (std::size_t i = 0; i < ClientTracking::kMaxPrefixes; ++i) {
    const std::string prefix = std::to_string(i) + ":";
    REQUIRE(try_add_bcast_prefixes(std::vector<std::string_view>{prefix}, tracking).empty());
  }
  CHECK(try_add_bcast_prefixes(std::vector<std::string_view>{"a"}, tracking)
            .starts_with("ERR too many"));
}

}  // namespace seshat::tracking_test
