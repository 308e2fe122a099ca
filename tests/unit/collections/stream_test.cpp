// collections/stream.hpp and consumer_groups.hpp: random operations against std containers, while a
// stream grows into a tree and shrinks again, and the rows that an append touches.
#include "seshat/collections/stream.hpp"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <limits>
#include <map>
#include <optional>
#include <random>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/types/consumer_groups.hpp"
#include "support/catch.hpp"
#include "support/collection_rows.hpp"

namespace seshat::stream_test {
namespace {

using collections::ConsumerGroup;
using collections::Direction;
using collections::kMaxStreamId;
using collections::PendingEntry;
using collections::Stream;
using collections::StreamEntryFields;
using collections::StreamId;

// A key whose value is a stream, changed as commands change it: opened, changed and stored.
struct Key {
  tests::CountingBatch batch;
  std::string data;
  std::uint64_t ids = 0;

  template <class Change>
  void change(Change change) {
    Stream stream(batch, data, [this] { return collections::CollectionId{1, 0, ++ids}; });
    change(stream);
    data = stream.encoded();
    REQUIRE(!stream.failed());
  }
  [[nodiscard]] bool is_tree() const { return collections::decode_tree_header(data).has_value(); }
};

struct ModelGroup {
  StreamId last_id;
  std::map<std::string, std::uint64_t> consumers;  // when they were last seen
  struct Pending {
    std::string consumer;
    std::uint64_t delivered_ms;
    std::uint64_t deliveries;
  };
  std::map<StreamId, Pending> pending;
};

struct Model {
  std::map<StreamId, std::string> entries;
  std::map<std::string, ModelGroup> groups;
};

std::string value_of(std::string_view fields) {
  StreamEntryFields next(fields);
  REQUIRE(next.field_and_value_count() == 2);
  REQUIRE(next.next() == "field");
  return std::string(next.next());
}

void check_pending(Stream& stream, const std::string& name, const ModelGroup& expected) {
  ConsumerGroup group(stream, name);
  REQUIRE(group.exists());
  REQUIRE(group.pending_count() == expected.pending.size());
  REQUIRE(group.consumer_count() == expected.consumers.size());
  auto at = expected.pending.begin();
  group.visit_pending_entries(
      {}, kMaxStreamId, {}, [&](const StreamId& id, const PendingEntry& entry) {
        REQUIRE(at != expected.pending.end());
        REQUIRE(id == at->first);
        REQUIRE(group.consumer_name(entry.consumer_number) == at->second.consumer);
        REQUIRE(entry.delivered_at_ms == at->second.delivered_ms);
        REQUIRE(entry.delivery_count == at->second.deliveries);
        ++at;
        return true;
      });
  REQUIRE(at == expected.pending.end());
  for (const auto& expected_consumer : expected.consumers) {
    const std::string& consumer = expected_consumer.first;
    const auto known = group.find_consumer(consumer);
    REQUIRE(known.has_value());
    REQUIRE(known->seen_at_ms == expected_consumer.second);
    const auto count = std::ranges::count_if(
        expected.pending, [&](const auto& entry) { return entry.second.consumer == consumer; });
    REQUIRE(group.pending_count(known->number) == static_cast<std::uint64_t>(count));
  }
}

void check(Key& key, const Model& model) {
  Stream stream(key.batch, key.data);
  REQUIRE(stream.length() == model.entries.size());
  REQUIRE(stream.first_entry_id() ==
          (model.entries.empty() ? StreamId{} : model.entries.begin()->first));
  REQUIRE(stream.last_entry_id() ==
          (model.entries.empty() ? StreamId{} : model.entries.rbegin()->first));
  auto at = model.entries.begin();
  REQUIRE(stream.visit({0, stream.length()}, Direction::kForward,
                       [&](const StreamId& id, std::string_view fields) {
                         REQUIRE(id == at->first);
                         REQUIRE(value_of(fields) == at->second);
                         ++at;
                         return true;
                       }));
  REQUIRE(at == model.entries.end());
  REQUIRE(consumer_group_count(stream) == model.groups.size());
  for (const auto& [name, group] : model.groups) check_pending(stream, name, group);
  REQUIRE(!stream.failed());
}

}  // namespace

TEST_CASE("a stream with consumer groups does what a simple model does", "[collections][stream]") {
  const int seed = GENERATE(1, 2, 3);
  std::mt19937 random(static_cast<unsigned>(seed));
  const auto below = [&](std::uint64_t n) { return static_cast<std::uint64_t>(random() % n); };
  const std::vector<std::string> names = {"a", "b", "worker", std::string(600, 'x')};
  Key key;
  Model model;
  int trees = 0;
  std::uint64_t now_ms = 1;
  for (int step = 0; step < 3000; ++step) {
    const std::string& name = names[below(2)];
    const std::string& consumer = names[below(names.size())];
    const auto group = model.groups.find(name);
    // First the stream grows, then it shrinks.
    const std::uint64_t chance = below(step < 2000 ? 12 : 24);
    now_ms += below(3);
    key.change([&](Stream& stream) {
      if (chance < 5) {
        const StreamId id{now_ms, stream.metadata().last_id.sequence + 1};
        const std::string value(below(30) == 0 ? 700 : below(30), 'v');
        stream.append(id, std::vector<std::string_view>{"field", value});
        model.entries.emplace(id, value);
      } else if (chance == 5 || chance > 18) {
        if (model.entries.empty()) return;
        const StreamId id = std::next(model.entries.begin(),
                                      static_cast<std::ptrdiff_t>(below(model.entries.size())))
                                ->first;
        REQUIRE(stream.erase(id));
        REQUIRE_FALSE(stream.erase(id));
        model.entries.erase(id);
      } else if (chance > 11) {
        const std::uint64_t count = std::min<std::uint64_t>(below(20), model.entries.size());
        stream.erase_oldest(count);
        for (std::uint64_t i = 0; i < count; ++i) model.entries.erase(model.entries.begin());
      } else if (group == model.groups.end()) {
        ConsumerGroup created(stream, name);
        REQUIRE_FALSE(created.exists());
        created.create_or_update({}, std::nullopt);
        model.groups[name];
      } else if (chance < 9) {  // deliver the next entries
        ConsumerGroup reader(stream, name);
        REQUIRE(reader.last_delivered_id() == group->second.last_id);
        const std::uint32_t number = reader.add_or_touch_consumer(consumer, now_ms);
        group->second.consumers[consumer] = now_ms;
        std::vector<StreamId> ids;
        const std::uint64_t most = below(40) + 1;
        for (auto entry = model.entries.upper_bound(group->second.last_id);
             entry != model.entries.end() && ids.size() < most; ++entry) {
          ids.push_back(entry->first);
          group->second.pending[entry->first] = {consumer, now_ms, 1};
        }
        if (ids.empty()) return;
        reader.record_delivery(ids, number, now_ms);
        reader.create_or_update(ids.back(), std::nullopt);
        group->second.last_id = ids.back();
      } else if (chance == 9 && !group->second.pending.empty()) {
        const auto entry =
            std::next(group->second.pending.begin(),
                      static_cast<std::ptrdiff_t>(below(group->second.pending.size())));
        ConsumerGroup acknowledging(stream, name);
        REQUIRE(acknowledging.acknowledge(entry->first));
        REQUIRE_FALSE(acknowledging.acknowledge(entry->first));
        group->second.pending.erase(entry);
      } else if (chance == 10 && !group->second.pending.empty()) {  // claim one
        auto& [id, entry] = *group->second.pending.begin();
        ConsumerGroup claiming(stream, name);
        const std::uint32_t number = claiming.add_or_touch_consumer(consumer, now_ms);
        group->second.consumers[consumer] = now_ms;
        entry = {consumer, now_ms, entry.deliveries + 1};
        claiming.put_pending_entry(id, {number, now_ms, entry.deliveries},
                                   claiming.find_pending_entry(id));
      } else if (below(10) == 0) {
        ConsumerGroup(stream, name).erase();
        model.groups.erase(group);
      } else if (below(5) == 0) {
        const auto erased = std::erase_if(group->second.pending, [&](const auto& entry) {
          return entry.second.consumer == consumer;
        });
        group->second.consumers.erase(consumer);
        REQUIRE(ConsumerGroup(stream, name).erase_consumer(consumer) == erased);
      } else {  // XGROUP SETID: entries are delivered again
        group->second.last_id = {now_ms / 2, 0};
        ConsumerGroup(stream, name).create_or_update(group->second.last_id, std::nullopt);
      }
    });
    trees += key.is_tree() ? 1 : 0;
    if (step % 10 == 0) check(key, model);
  }
  CHECK(trees > 500);
  CHECK(trees < 3000);
}

TEST_CASE("an append to a large stream writes one page of each level", "[collections][stream]") {
  Key key;
  constexpr std::uint64_t kEntries = 20'000;
  key.change([&](Stream& stream) {
    for (std::uint64_t i = 1; i <= kEntries; ++i) {
      stream.append({i, 0}, std::vector<std::string_view>{"field", "some value"});
    }
    ConsumerGroup(stream, "group").create_or_update({}, std::nullopt);
  });
  std::size_t pages = 0;
  for (const auto& [row, value] : key.batch.rows) pages += row[0] == collections::kPageRowPrefix;
  CHECK(pages < kEntries / 40);  // they are full
  std::size_t most = 0;
  for (std::uint64_t i = 1; i <= 100; ++i) {
    key.batch.forget_counts();
    key.change([&](Stream& stream) {
      stream.append({kEntries + i, 0}, std::vector<std::string_view>{"field", "some value"});
    });
    most = std::max(most, key.batch.written.size());
  }
  CHECK(most <= 6);  // three levels, of which at most two are split
}

TEST_CASE("what is new and the length are known without a look at the pages",
          "[collections][stream]") {
  Key key;
  key.change([&](Stream& stream) {
    for (std::uint64_t i = 1; i <= 1000; ++i) {
      stream.append({i, 0}, std::vector<std::string_view>{"field", "some value"});
    }
  });
  key.batch.forget_counts();
  Stream stream(key.batch, key.data);
  CHECK(stream.length() == 1000);
  CHECK(stream.range_between({1000, 1}, kMaxStreamId).count == 0);
  CHECK(stream.range_between({}, kMaxStreamId).count == 1000);
  CHECK(key.batch.read.empty());
  CHECK(stream.range_between({500, 0}, {600, 0}).count == 101);
  CHECK_FALSE(key.batch.read.empty());
}

TEST_CASE("ids have neighbours up to the ends", "[collections][stream]") {
  constexpr std::uint64_t kMost = std::numeric_limits<std::uint64_t>::max();
  CHECK(next_stream_id(StreamId{1, kMost}) == StreamId{2, 0});
  CHECK(previous_stream_id(StreamId{2, 0}) == StreamId{1, kMost});
  CHECK(next_stream_id(kMaxStreamId) == std::nullopt);
  CHECK(previous_stream_id(StreamId{}) == std::nullopt);
  CHECK(format_stream_id(StreamId{1700000000000, 7}) == "1700000000000-7");
}

TEST_CASE("damaged streams are reported, and never read beyond their bytes",
          "[collections][stream]") {
  Key key;
  key.change([&](Stream& stream) {
    for (std::uint64_t i = 1; i <= 10; ++i) {
      stream.append({i, 0}, std::vector<std::string_view>{"field", "value"});
    }
    ConsumerGroup group(stream, "group");
    group.create_or_update({}, std::nullopt);
    group.record_delivery(std::vector<StreamId>{{1, 0}, {2, 0}},
                          group.add_or_touch_consumer("ann", 5), 5);
  });
  const std::string whole = key.data;
  for (std::size_t size = 0; size < whole.size(); ++size) {
    for (const char replaced : {'\0', '\x7f', '\xff'}) {
      std::string data = whole;
      data[size] = replaced;
      for (const std::string& damaged : {whole.substr(0, size), data}) {
        Stream stream(key.batch, damaged);
        ConsumerGroup group(stream, "group");
        std::uint64_t seen = 0;
        stream.visit({0, 100}, Direction::kForward, [&](const StreamId&, std::string_view fields) {
          StreamEntryFields next(fields);
          for (std::size_t i = 0; i < next.field_and_value_count(); ++i) seen += next.next().size();
          return true;
        });
        group.visit_pending_entries(
            {}, kMaxStreamId, {},
            [&](const StreamId&, const PendingEntry&) { return ++seen < 10'000; });
        CHECK(seen < 10'000);
      }
    }
  }
}

}  // namespace seshat::stream_test
