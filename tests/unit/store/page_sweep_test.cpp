// Pages of deleted collections disappear from the disk without further writes.
#include "seshat/store/writer.hpp"

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/collections/page_rows.hpp"
#include "seshat/kv/system_state_machine.hpp"
#include "support/store_harness.hpp"

namespace seshat::page_sweep_test {
namespace {

using namespace seshat::tests;  // NOLINT(google-build-using-namespace)

constexpr std::uint32_t kPages = 3 * kMaxRowsPerSweep;

// "make" writes the pages of a collection, "drop" leaves them to the sweep.
class PageMachine final : public StateMachine {
 public:
  using StateMachine::apply;
  Result<std::vector<Outcome>> apply(Batch& batch, const std::vector<raft::Entry>& entries,
                                     const ApplyOptions&) override {
    const collections::CollectionId id{7, 1, 5};
    for (const raft::Entry& entry : entries) {
      for (std::uint32_t page = 1; *entry.data == "make" && page <= kPages; ++page) {
        std::string row = collections::row_key_prefix(collections::kPageRowPrefix, id);
        collections::append_page_number(row, page);
        batch.put(row, "page");
      }
      if (*entry.data == "drop") {
        batch.put(collections::row_key_prefix(collections::kGarbageMarkerPrefix, id), "1");
      }
      batch.put(kAppliedStateRowKey, codec::encode(AppliedState{entry.index, entry.term}));
    }
    return std::vector<Outcome>(entries.size());
  }
  Result<AppliedState> load_state(const OrderedMap& map) override {
    return detail::read_applied_state(map, kAppliedStateRowKey);
  }
};

}  // namespace

TEST_CASE("pages of a deleted collection disappear from disk", "[store][nightly]") {
  MemoryDisk disk;
  const auto env = disk.env();
  StoreOptions options = options_for("/data", env.get());
  options.write_behind_interval_ms = 1;
  auto store = Store::open(options);
  REQUIRE(store);
  SystemStateMachine system;
  PageMachine machine;
  REQUIRE((*store)->restore(kSystem, system));
  REQUIRE((*store)->restore(kData, machine));
  Listener listener;
  (*store)->start(listener);
  const auto rows_on_disk = [&] {
    std::uint64_t rows = 0;
    read_disk(**store, kData, [&](const OrderedMap& map) {
      const std::string end(1, collections::kGarbageMarkerPrefix + 1);
      CHECK(map.scan(std::string(1, collections::kPageRowPrefix), end,
                     [&](std::string_view, std::string_view) { return ++rows != 0; }) ==
            Lookup::kFound);
    });
    return rows;
  };
  std::uint64_t index = 0;
  for (const char* operation : {"make", "drop"}) {
    const std::vector<raft::Entry> next{entry(1, ++index, operation)};
    (*store)->append(kData, write(index, next));
    REQUIRE(listener.wait_synced(kData, index));
    (*store)->apply(kData, next, {});
    REQUIRE(listener.wait_applied(kData, Index{index}));
    CHECK(eventually([&] { return rows_on_disk() == (index == 1 ? kPages : 0); }));
  }
}

}  // namespace seshat::page_sweep_test
