// Backups that clients read from a node: a real store on a disk in memory. The test is the event
// loop.
#include "seshat/add_ons/backup/background_save.hpp"
#include "seshat/add_ons/backup/service.hpp"

#include <cstdint>
#include <deque>
#include <filesystem>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/log.hpp"
#include "seshat/collections/collection.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/function_store.hpp"
#include "support/catch.hpp"
#include "support/memory_disk.hpp"
#include "support/memory_store.hpp"
#include "support/store_harness.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::backups_test {
namespace {

class TestClock final : public NodeClock {
 public:
  [[nodiscard]] std::uint64_t now_ms() const override { return now; }
  [[nodiscard]] std::uint64_t wall_clock_ms() const override { return 1'800'000'000'000; }
  [[nodiscard]] std::chrono::steady_clock::time_point steady_now() const override { return {}; }

  std::uint64_t now = 1;
};

// Runs what other threads have posted.
class Loop {
 public:
  void post(std::function<void()> work) {
    const std::lock_guard lock(mutex_);
    posted_.push_back(std::move(work));
  }
  [[nodiscard]] bool run_until(const std::function<bool()>& done) {
    return tests::eventually([&] {
      while (const auto work = take()) (*work)();
      return done();
    });
  }

 private:
  std::optional<std::function<void()>> take() {
    const std::lock_guard lock(mutex_);
    if (posted_.empty()) return std::nullopt;
    std::function<void()> first = std::move(posted_.front());
    posted_.pop_front();
    return first;
  }

  std::mutex mutex_;
  std::deque<std::function<void()>> posted_;
};

struct Host {
  Host() {
    std::vector<raft::Entry> entries;
    for (std::uint64_t index = 1; index <= 20; ++index) {
      const std::string value(50'000, 'v');
      entries.push_back(
          tests::entry(1, index, tests::set_operation("key-" + std::to_string(index), value)));
    }
    node.append(kFirstDataGroup, tests::write(1, entries));
    node.apply(kFirstDataGroup, entries);
  }
  // Returns the id, or 0 and sets `problem`.
  std::uint64_t begin() {
    std::optional<std::uint64_t> id;
    backups.begin_backup([&](const Result<StartedBackup>& start) {
      if (start) info = start->info;
      if (!start) problem = start.error().text;
      id = start ? start->id : 0;
    });
    REQUIRE(loop.run_until([&] { return id.has_value(); }));
    return *id;
  }
  std::string read(std::uint64_t id) {
    std::optional<std::string> piece;
    backups.read_next_records(id, [&](const Result<std::string>& read) {
      if (!read) problem = read.error().text;
      piece = read ? *read : "";
    });
    REQUIRE(loop.run_until([&] { return piece.has_value(); }));
    return *piece;
  }

  tests::MemoryDisk disk;
  tests::Node node{disk};
  Loop loop;
  TestClock clock;
  std::optional<Refusal> refusal;
  std::string problem;
  backup::BackupInfo info;
  BackupService backups{{*node, clock,
                         [this](std::function<void()> work) { loop.post(std::move(work)); },
                         [this](GroupId, Waiter& waiter) {
                           refusal ? waiter.on_failed(*refusal) : waiter.on_read_allowed();
                         },
                         [](GroupId, Refusal) { return std::string("CLUSTERDOWN no leader"); },
                         [] { return std::string("cluster"); }}};
};

}  // namespace

TEST_CASE("a backup is read in pieces of bounded size, and says what it contains", "[backup]") {
  Host host;
  const std::uint64_t id = host.begin();
  REQUIRE(id != 0);
  CHECK(host.info.last_included_index == 20);
  CHECK(host.info.key_count == 20);
  CHECK(host.info.cluster_id == "cluster");
  std::size_t records = 0;
  std::size_t pieces = 0;
  for (std::string piece = host.read(id); !piece.empty(); piece = host.read(id)) {
    CHECK(piece.size() < BackupService::kChunkSizeBytes + 60'000);
    ++pieces;
    backup::Record record;
    for (std::string_view rest = piece; !rest.empty(); ++records) {
      REQUIRE(backup::take_record(rest, record) == backup::ParseStatus::kRecord);
      CHECK(record.value.size() == 50'000);
    }
  }
  CHECK(records == 20);
  CHECK(pieces == 4);
}

TEST_CASE("a large collection is backed up in several records", "[backup]") {
  constexpr std::uint64_t kElements = 3000;
  tests::MemoryMap rows;
  fuzz::DirectBatch batch(rows);
  AppliedState state;
  Keyspace::ScratchBuffers scratch;
  Keyspace keys(batch, state, Index{1}, scratch);
  collections::Collection list(batch, {}, collections::ElementOrder::kPosition,
                               [&] { return keys.new_collection_id("list"); });
  for (std::uint64_t i = 0; i < kElements; ++i) {
    list.insert_at(i, {}, std::to_string(i) + std::string(100, 'e'));
  }
  keys.put("list", list.encoded(), std::nullopt, ValueType::kList);
  keys.put("other", "value", std::nullopt);
  batch.put(kAppliedStateRowKey, codec::encode(state));

  BackupRecordReader frozen(std::make_shared<tests::ScannedMap>(rows));
  REQUIRE(frozen.load_snapshot_info());
  std::uint64_t found = 0;
  std::size_t records = 0;
  for (std::string piece = *frozen.read_next_chunk(100'000); !piece.empty();
       piece = *frozen.read_next_chunk(100'000)) {
    backup::Record record;
    for (std::string_view rest = piece; !rest.empty(); ++records) {
      REQUIRE(backup::take_record(rest, record) == backup::ParseStatus::kRecord);
      if (record.type != backup::RecordType::kList) continue;
      CHECK(record.value.size() < backup::kTargetRecordSizeBytes + 200);
      backup::ElementReader elements(record);
      CHECK((elements.first_element_index() == found && elements.total_elements() == kElements));
      for (backup::Element element; elements.next(element); ++found) {
        CHECK(element.name.starts_with(std::to_string(found) + "e"));
      }
    }
  }
  CHECK(found == kElements);
  CHECK(records > 4);
}

TEST_CASE("a backup begins with the functions", "[backup]") {
  tests::MemoryMap rows;
  fuzz::DirectBatch batch(rows);
  FunctionStore functions(batch);
  const std::string large(50'000, 'x');
  functions.add_library({"a", std::string(20, '1'), {{"f"}}}, large);
  functions.add_library({"b", std::string(20, '2'), {{"g"}}}, "b's code");
  REQUIRE(functions.save());
  batch.put(kAppliedStateRowKey, codec::encode(AppliedState{}));
  rows.set("key", "value");
  BackupRecordReader records(std::make_shared<tests::ScannedMap>(rows));
  REQUIRE(records.load_snapshot_info());
  std::vector<std::string> values;
  for (;;) {
    const Result<std::string> piece = records.read_next_chunk(1000);
    REQUIRE(piece);
    if (piece->empty()) break;
    backup::Record record;
    for (std::string_view rest = *piece; !rest.empty();) {
      REQUIRE(backup::take_record(rest, record) == backup::ParseStatus::kRecord);
      CHECK((record.type == backup::RecordType::kLibrary) == record.key.empty());
      values.emplace_back(record.value);
    }
  }
  CHECK(values == std::vector<std::string>{large, "b's code", "value"});
}

TEST_CASE("a backup ends when its client is gone, or idle for a minute", "[backup]") {
  Host host;
  const std::uint64_t first = host.begin();
  const std::uint64_t second = host.begin();
  REQUIRE(second != 0);
  CHECK(host.begin() == 0);
  CHECK_THAT(host.problem, StartsWith("ERR busy: 2 backups"));
  host.backups.end_backup(first);
  CHECK(host.begin() != 0);
  host.clock.now += BackupService::kClientIdleTimeoutMs + 1;
  host.backups.tick();
  CHECK(host.read(second).empty());
  CHECK_THAT(host.problem, ContainsSubstring("has no backup under way"));
  CHECK(host.begin() != 0);
}

TEST_CASE("no backup begins on a node that can't learn what was acknowledged", "[backup]") {
  Host host;
  host.refusal = Refusal::kNotLeader;
  CHECK(host.begin() == 0);
  CHECK(host.problem == "CLUSTERDOWN no leader");
  host.refusal.reset();
  CHECK(host.begin() != 0);
}

TEST_CASE("BGSAVE fails before it fills the disk of the node", "[backup]") {
  Host host;
  const tests::TemporaryDir dir;
  std::string log;
  const auto save_with = [&](std::uint64_t min_free_disk_mb) {
    BackgroundSave save(
        host.backups,
        {dir / "dump.rdb", min_free_disk_mb,
         [&](std::function<void()> work) { host.loop.post(std::move(work)); }, host.clock,
         Logger(LogLevel::kInfo, LogFormat::kText, [&](std::string_view line) { log += line; })});
    save.begin();
    REQUIRE(host.loop.run_until([&] { return !save.status().is_running; }));
    return save.status().last_error;
  };
  const std::uint64_t more_than_any_disk_mb = std::uint64_t{1} << 43;
  CHECK_THAT(save_with(more_than_any_disk_mb), ContainsSubstring("limits.min_free_disk_mb"));
  CHECK_THAT(log, ContainsSubstring("BGSAVE failed"));
  CHECK(std::filesystem::is_empty(dir.path()));
  CHECK(save_with(0).empty());
  CHECK(std::filesystem::exists(dir / "dump.rdb"));
}

}  // namespace seshat::backups_test
