// What a store does when its data does not fit into its own caches.
#include <fcntl.h>
#include <sys/uio.h>
#include <unistd.h>

#include <atomic>
#include <cstdint>
#include <deque>
#include <filesystem>
#include <functional>
#include <latch>
#include <memory>
#include <string>
#include <vector>

#include "seshat/store.hpp"
#include "seshat/store/file_cache.hpp"
#include "support/catch.hpp"
#include "support/store_harness.hpp"

namespace seshat::large_data_test {

using namespace seshat::tests;

namespace {

constexpr std::uint64_t kKeys = 3000;

std::string key(std::uint64_t i) { return "key " + std::to_string(i); }
std::string value_for(std::uint64_t i) { return std::to_string(i) + std::string(500, 'v'); }
std::string row_of(const std::string& name, std::uint32_t number = 0) {
  std::string row;
  build_value_row_key(number, slot_of(name), name, row);
  return row;
}

// A store on the real disk with kKeys keys in tables, and almost no caches.
struct LargeStore {
  explicit LargeStore(StateMachine& machine) {
    KeyValueStateMachine filler;
    open(filler);
    std::vector<raft::Entry> log;
    for (std::uint64_t i = 1; i <= kKeys; ++i) {
      log.push_back(entry(1, i, set_operation(key(i), value_for(i))));
    }
    store->append(kData, write(1, log));
    REQUIRE(listener.wait_synced(kData, 1));
    store->apply(kData, log, {});
    REQUIRE(listener.wait_applied(kData, Index{kKeys}));
    store.reset();
    open(machine);
  }
  void open(StateMachine& machine) {
    StoreOptions options = options_for(dir / "data");
    options.block_cache_size_bytes = 1;
    options.key_lookup_thread_count = 8;
    auto opened = Store::open(options);
    REQUIRE(opened);
    store = std::move(*opened);
    REQUIRE(store->restore(kData, machine));
    store->start(listener);
  }
  void for_each_table(const std::function<void(int file)>& use) const {
    for (const auto& found : std::filesystem::recursive_directory_iterator(dir.path())) {
      if (found.path().extension() != ".sst") continue;
      const int file = ::open(found.path().c_str(), O_RDONLY);
      use(file);
      ::close(file);
    }
  }

  TemporaryDir dir;
  Listener listener;
  std::unique_ptr<Store> store;
};

// How many keys `map` has in memory. It may not know the others, but it may not be wrong.
std::uint64_t count_found(const OrderedMap& map) {
  std::uint64_t found = 0, wrong = 0;
  for (std::uint64_t i = 1; i <= kKeys; ++i) {
    std::string storage;
    StoredValue value;
    const Lookup lookup = read_value(map, key(i), storage, value);
    const bool is_right = lookup == Lookup::kFound && value.data == value_for(i);
    found += is_right ? 1 : 0;
    wrong += is_right || lookup == Lookup::kNotInMemory ? 0 : 1;
  }
  CHECK(wrong == 0);
  return found;
}

#ifdef RWF_NOWAIT
TEST_CASE("the event loop finds keys in the file cache, if the file system allows it", "[store]") {
  KeyValueStateMachine machine;
  const LargeStore large(machine);
  bool is_allowed = true;
  large.for_each_table([&](int file) {
    std::string bytes(8 << 20, ' ');
    REQUIRE(::read(file, bytes.data(), bytes.size()) > 0);
    const iovec one{bytes.data(), 1};
    is_allowed = ::preadv2(file, &one, 1, 0, RWF_NOWAIT) == 1;
  });
  CHECK((count_found(large.store->nonblocking_view(kData)) == kKeys) == is_allowed);
}

TEST_CASE("keys that only the disk has are never taken for absent", "[store]") {
  KeyValueStateMachine machine;
  const LargeStore large(machine);
  large.for_each_table([](int file) { (void)::posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED); });
  (void)count_found(large.store->nonblocking_view(kData));
  std::uint64_t found = 0;
  read_disk(*large.store, kData, [&](const OrderedMap& map) { found = count_found(map); });
  CHECK(found == kKeys);
}
#endif

TEST_CASE("a thread that may not wait opens no table, and reads no large block", "[store]") {
  const TemporaryDir dir;
  const std::string path = dir.write("table", std::string(1 << 20, 't'));
  const auto env = env_with_nonblocking_reads();
  std::unique_ptr<rocksdb::RandomAccessFile> file;
  REQUIRE(env->NewRandomAccessFile(path, &file, {}).ok());
  std::string buffer(2 << 20, ' ');
  rocksdb::Slice read;
  {
    const NonblockingReadScope scope;
    std::unique_ptr<rocksdb::RandomAccessFile> other;
    CHECK(env->NewRandomAccessFile(path, &other, {}).IsIncomplete());
    CHECK(file->Read(0, 1 << 20, &read, buffer.data()).IsIncomplete());
  }
  CHECK(file->Read(10, buffer.size(), &read, buffer.data()).ok());
  CHECK(read.size() == (1 << 20) - 10);
}

TEST_CASE("a store on the real disk keeps its directory private", "[store]") {
  KeyValueStateMachine machine;
  const LargeStore large(machine);
  namespace fs = std::filesystem;
  CHECK(fs::status(large.dir / "data").permissions() == fs::perms::owner_all);
}

TEST_CASE("many large values are read a few at a time, and all arrive", "[store]") {
  MemoryDisk disk;
  std::vector<std::string> rows;
  const std::string large(1 << 20, 'v');
  {
    Node node(disk);
    for (std::uint64_t i = 1; i <= 12; ++i) {
      const std::vector log = {entry(1, i, set_operation(key(i), large))};
      node.append(kData, write(i, log));
      node.apply(kData, log);
    }
  }
  Node node(disk);
  std::string seen;
  read_disk(*node, kData, [&](const OrderedMap& map) {
    for (std::uint64_t i = 1; i <= 12; ++i) {
      std::string header;
      (void)map.get(row_of(key(i)), header);
      rows.insert(rows.end(), {separate_string_row_key(header), row_of("absent" + key(i))});
    }
    (void)map.get_many(rows, [&](Lookup lookup, std::string_view value) {
      seen += lookup == Lookup::kAbsent ? '-' : value.size() > large.size() ? 'L' : '?';
      return true;
    });
  });
  CHECK(seen == "L-L-L-L-L-L-L-L-L-L-L-L-");
}

TEST_CASE("short reads wait for the disk at the same time", "[store]") {
  KeyValueStateMachine machine;
  std::atomic<int> waiting{0};
  std::latch seen(1);
  const LargeStore large(machine);
  for (int i = 0; i < 8; ++i) {
    large.store->read_from_disk(kData, DiskReadKind::kFewLookups, [&](const OrderedMap&) {
      ++waiting;
      seen.wait();
    });
  }
  CHECK(eventually([&] { return waiting == 8; }));
  seen.count_down();
}

// Reads one row from the disk, and says that it will need others.
struct ForeseeingMachine final : StateMachine {
  Result<std::vector<Outcome>> apply(Batch& batch, const std::vector<raft::Entry>& entries,
                                     const ApplyOptions&) override {
    std::string value;
    if (batch.get(row_of(key(1)), value) != Lookup::kFound) return Error{"it is missing"};
    may_end.wait();
    return std::vector<Outcome>(entries.size());
  }
  Result<AppliedState> load_state(const OrderedMap& map) override {
    return detail::read_applied_state(map, kAppliedStateRowKey);
  }
  std::vector<RowToPrefetch> rows_to_prefetch(const std::vector<raft::Entry>&) const override {
    return {{row_of(key(2)), [](std::string_view) { return row_of(key(3)); }}, {row_of("absent")}};
  }
  std::latch may_end{1};
};

TEST_CASE("when an entry waits for the disk, the rows of the next ones are fetched", "[store]") {
  MemoryDisk disk;
  {
    Node node(disk);
    std::vector<raft::Entry> log;
    for (std::uint64_t i = 1; i <= 100; ++i) {  // values that stay in the rows of their keys
      log.push_back(entry(1, i, set_operation(key(i), std::string(4000, 'v'))));
    }
    node.append(kData, write(1, log));
    node.apply(kData, log);
  }
  const auto env = disk.env();
  ForeseeingMachine machine;
  Listener listener;
  auto store = Store::open(options_for("/data", env.get()));
  REQUIRE(store);
  REQUIRE((*store)->restore(kData, machine));
  (*store)->start(listener);
  const auto is_cached = [&](std::uint64_t i) {
    std::string value;
    return (*store)->nonblocking_view(kData).get(row_of(key(i)), value) == Lookup::kFound;
  };
  REQUIRE_FALSE((is_cached(1) || is_cached(2) || is_cached(3)));
  (*store)->apply(kData, entries(1, 101, 101), {});
  CHECK(eventually([&] { return is_cached(2) && is_cached(3); }));
  machine.may_end.count_down();
  CHECK(listener.wait_applied(kData, Index{101}));
}

TEST_CASE("a machine knows which rows its entries will read", "[store]") {
  Operation command;
  command.type = OperationType::kCommand;
  command.database = 3;
  command.arguments = {"COPY", "from", "to"};
  const std::vector<raft::Entry> log = {
      entry(1, 1, set_operation("a", "value")), entry(1, 2, delete_operation({"b", "c"})),
      entry(1, 3, "\xff damaged"), entry(1, 4, codec::encode(command))};
  CHECK(KeyValueStateMachine().rows_to_prefetch(log) ==
        std::vector<StateMachine::RowToPrefetch>{{row_of("a")},
                                                 {row_of("b")},
                                                 {row_of("c")},
                                                 {row_of("from", 3), &separate_string_row_key},
                                                 {row_of("to", 3), &separate_string_row_key}});
}

TEST_CASE("level 0 of large data is merged when lookups have wasted enough time", "[store]") {
  MemoryDisk disk;
  const auto env = disk.env();
  StoreOptions options = options_for("/data", env.get());
  options.eager_compaction_max_bytes = 0;
  StoreDatabase database(options);
  REQUIRE(database.open([](const std::string&) {}));
  StoreGroups groups;
  groups.add(std::make_unique<StoreGroup>(GroupInfo{kData}, database, nullptr));
  rocksdb::ColumnFamilyHandle& data =
      groups.find(kData)->applied_data.current_generation()->column_family();
  rocksdb::DB& db = database.db();
  StoreCompactor compactor(database, groups, [] { return false; });
  const auto add_tables = [&](int count) {
    for (int i = 0; i < count; ++i) {
      for (const char* row : {"a", "z"}) REQUIRE(db.Put({}, &data, row, "value").ok());
      REQUIRE(db.Flush({}, &data).ok());
    }
  };
  const auto read_absent_keys = [&] {
    std::string value;
    for (std::uint64_t i = 0; i < 100; ++i) REQUIRE(db.Get({}, &data, key(i), &value).IsNotFound());
  };
  for (int round = 1; round <= 2; ++round) {  // without a next level, and with one
    add_tables(3);
    read_absent_keys();
    CHECK_FALSE(compactor.run_compaction_round());
    add_tables(1);
    CHECK_FALSE(compactor.run_compaction_round());
    read_absent_keys();
    CHECK(compactor.run_compaction_round());
    CHECK(eventually([&] {
      std::string count;
      return db.GetProperty(&data, "rocksdb.num-files-at-level0", &count) && count == "0";
    }));
  }
}

TEST_CASE("a store without writes frees its write buffers", "[waits][long]") {
  MemoryDisk disk;
  Node node(disk);
  node.append(kData, write(1, entries(1, 1, 200, 50'000)));
  REQUIRE(eventually([&] { return node->stats().memtable_bytes > 9'000'000; }));
  CHECK(eventually([&] { return node->stats().memtable_bytes < 2'000'000; }));
}

}  // namespace
}  // namespace seshat::large_data_test
