// collections/collection.hpp, sorted_set.hpp and find_garbage_rows(): random operations against
// std containers while a collection grows into a tree and shrinks again, and what is left to sweep.
#include "seshat/collections/collection.hpp"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <limits>
#include <map>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/collections/collection.hpp"
#include "seshat/collections/sorted_set.hpp"
#include "support/catch.hpp"
#include "support/collection_rows.hpp"

namespace seshat::collection_test {
namespace {

using collections::Collection;
using collections::CollectionId;
using collections::Direction;
using collections::Element;
using collections::ElementOrder;
using collections::SortedSet;

// A key whose value is a collection, changed as commands change it: opened, changed and stored.
struct Key {
  tests::CountingBatch batch;
  std::string data;
  std::uint64_t ids = 0;

  [[nodiscard]] CollectionId new_id() { return {1, 0, ++ids}; }
  template <class Change>
  void change(ElementOrder order, Change change) {
    Collection collection(batch, data, order, [this] { return new_id(); });
    change(collection);
    store(collection);
  }
  template <class Change>
  void change_scores(Change change) {
    SortedSet set(batch, data, [this] { return new_id(); });
    change(set);
    store(set.collection());
  }
  void store(Collection& collection) {
    const auto before = collections::decode_tree_header(data);
    data = collection.encoded();
    REQUIRE(!collection.failed());
    const auto after = collections::decode_tree_header(data);
    if (before && (!after || after->id != before->id)) {
      batch.put(collections::row_key_prefix(collections::kGarbageMarkerPrefix, before->id), "1");
    }
  }
  [[nodiscard]] bool is_tree() const { return collections::decode_tree_header(data).has_value(); }
};

// Removes what is left to the sweep, `most` rows at a time.
void sweep_all(Key& key, std::size_t most) {
  for (int steps = 0; steps < 10'000; ++steps) {
    std::string garbage;
    for (const auto& [row, value] : key.batch.rows) {
      if (row[0] == collections::kGarbageMarkerPrefix) garbage = row;
    }
    if (garbage.empty()) break;
    collections::GarbageRows found;
    REQUIRE(collections::find_garbage_rows(key.batch, garbage, most, found) == Lookup::kFound);
    REQUIRE(!found.row_keys.empty());
    for (const std::string& row : found.row_keys) key.batch.erase(row);
  }
}

using Pairs = std::vector<std::pair<std::string, std::string>>;
Pairs all_of(Collection& collection) {
  Pairs found;
  REQUIRE(collection.visit(0, collection.size(), Direction::kForward, [&](const Element& element) {
    found.emplace_back(element.key, element.value);
    return true;
  }));
  return found;
}

}  // namespace

TEST_CASE("a hash that shrinks may have an element that is on disk only", "[collections]") {
  Key key;
  const std::string large(1000, 'x');
  const auto name = [](int i) { return "field " + std::to_string(i); };
  key.change(ElementOrder::kHash, [&](Collection& hash) {
    hash.put("large", large);
    for (int i = 0; i < 500; ++i) hash.put(name(i), "value");
  });
  REQUIRE(key.is_tree());
  for (const auto& [row, value] : key.batch.rows) {
    if (value.find(large) != value.npos) key.batch.cold.insert(row);
  }
  REQUIRE(key.batch.cold.size() == 1);
  Collection hash(key.batch, key.data, ElementOrder::kHash, [&] { return key.new_id(); });
  for (int i = 0; i < 500; ++i) CHECK(hash.erase(name(i)));
  (void)hash.encoded();
  CHECK(hash.read_status() == Lookup::kNotInMemory);
}

TEST_CASE("a hash grows into a tree, shrinks again, and loses nothing", "[collections]") {
  const int seed = GENERATE(1, 2, 3);
  std::mt19937 random(static_cast<unsigned>(seed));
  Key key;
  std::map<std::string, std::string> model;
  int forms = 0;
  bool was_tree = false;
  for (int step = 0; step < 4000; ++step) {
    const std::string field = "field" + std::to_string(random() % 250);
    const std::string value(random() % 50 == 0 ? 2000 : random() % 30, 'v');
    const bool grows = step / 800 % 2 == 0;
    key.change(ElementOrder::kHash, [&](Collection& hash) {
      if (random() % 10 < (grows ? 8U : 1U)) {
        REQUIRE(hash.put(field, value) == !model.contains(field));
        model[field] = value;
      } else {
        REQUIRE(hash.erase(field) == (model.erase(field) > 0));
      }
      REQUIRE(hash.size() == model.size());
    });
    if (key.is_tree() != was_tree) ++forms;
    was_tree = key.is_tree();
  }
  CHECK(forms >= 3);
  Collection hash(key.batch, key.data, ElementOrder::kHash);
  Pairs found = all_of(hash);
  std::sort(found.begin(), found.end());
  CHECK(found == Pairs(model.begin(), model.end()));
}

TEST_CASE("many fields at once change what one after the other would", "[collections]") {
  const int seed = GENERATE(1, 2, 3);
  std::mt19937 random(static_cast<unsigned>(seed));
  Key key;
  std::map<std::string, std::string> model;
  for (int step = 0; step < 300; ++step) {
    Pairs chosen;  // with fields that are repeated
    for (auto i = random() % (step % 40 == 39 ? 900 : 60); i > 0; --i) {
      chosen.emplace_back("field" + std::to_string(random() % 700), std::to_string(random() % 3));
    }
    const std::size_t before = model.size();
    key.change(ElementOrder::kHash, [&](Collection& hash) {
      if (step / 50 % 2 == 0) {
        std::vector<Element> elements;
        for (const auto& [field, value] : chosen) {
          elements.push_back({field, value});
          model[field] = value;
        }
        REQUIRE(hash.put_many(elements) == model.size() - before);
      } else {
        std::vector<std::string_view> fields;
        for (const auto& [field, value] : chosen) {
          fields.push_back(field);
          model.erase(field);
        }
        REQUIRE(hash.erase_many(fields) == before - model.size());
      }
    });
    Collection hash(key.batch, key.data, ElementOrder::kHash);
    Pairs found = all_of(hash);
    std::sort(found.begin(), found.end());
    REQUIRE(found == Pairs(model.begin(), model.end()));
  }
}

TEST_CASE("a small hash keeps the order in which fields were added", "[collections]") {
  Key key;
  key.change(ElementOrder::kHash, [](Collection& hash) {
    for (const char* field : {"z", "a", "m", "z"}) hash.put(field, "1");
  });
  Collection hash(key.batch, key.data, ElementOrder::kHash);
  CHECK(all_of(hash) == Pairs{{"z", "1"}, {"a", "1"}, {"m", "1"}});
  CHECK(key.batch.rows.empty());
}

TEST_CASE("a scan visits every element that is there all the time", "[collections]") {
  Key key;
  std::mt19937 random(4);
  key.change(ElementOrder::kHash, [](Collection& set) {
    for (int i = 0; i < 3000; ++i) set.put("stays" + std::to_string(i), "");
  });
  std::set<std::string> seen;
  std::uint64_t cursor = 0;
  int calls = 0;
  do {
    Collection set(key.batch, key.data, ElementOrder::kHash);
    cursor = set.scan(cursor, 50, [&](const Element& element) { seen.emplace(element.key); });
    REQUIRE(cursor < 1ULL << 53);  // clients may keep it in a double
    key.change(ElementOrder::kHash, [&](Collection& changing) {
      for (int i = 0; i < 20; ++i) changing.put("comes" + std::to_string(random() % 500), "");
      for (int i = 0; i < 20; ++i) changing.erase("comes" + std::to_string(random() % 500));
    });
    REQUIRE(++calls < 200);
  } while (cursor != 0);
  CHECK(std::count_if(seen.begin(), seen.end(), [](const std::string& member) {
          return member.starts_with("stays");
        }) == 3000);
}

TEST_CASE("scores keep their order as keys", "[collections]") {
  const double infinity = std::numeric_limits<double>::infinity();
  const std::vector<double> scores = {-infinity, -1e300, -2.5, -1,    -5e-324, 0,
                                      5e-324,    1,      1.5,  1e300, infinity};
  for (std::size_t i = 0; i < scores.size(); ++i) {
    CHECK(collections::decode_sortable_score(
              collections::encode_score_and_member(scores[i], "m")) == scores[i]);
    if (i == 0) continue;
    CHECK(collections::encode_score_and_member(scores[i - 1], "z") <
          collections::encode_score_and_member(scores[i], "a"));
  }
  CHECK(collections::encode_score_and_member(-0.0, "") ==
        collections::encode_score_and_member(0.0, ""));
}

TEST_CASE("a sorted set does what an ordered std::set does", "[collections]") {
  const int seed = GENERATE(1, 2, 3);
  std::mt19937 random(static_cast<unsigned>(seed));
  Key key;
  std::map<std::string, double> scores;
  std::set<std::pair<double, std::string>> order;
  for (int step = 0; step < 3000; ++step) {
    const std::string member = "m" + std::to_string(random() % 400);
    const double score = static_cast<double>(random() % 100) / 4 - 10;
    const auto known = scores.find(member);
    key.change_scores([&](SortedSet& set) {
      const std::optional<double> before = set.score(member);
      REQUIRE(before.has_value() == (known != scores.end()));
      if (before) REQUIRE(*before == known->second);
      if (random() % 10 < (step / 700 % 2 == 0 ? 8U : 2U)) {
        set.put(member, score, before);
        if (before) order.erase({*before, member});
        order.emplace(score, member);
        scores[member] = score;
      } else if (random() % 8 == 0 && !order.empty()) {
        const auto first = static_cast<std::ptrdiff_t>(random() % order.size());
        const auto count = std::min<std::ptrdiff_t>(random() % 30, std::ssize(order) - first);
        set.erase_range(static_cast<std::uint64_t>(first), static_cast<std::uint64_t>(count));
        const auto from = std::next(order.begin(), first);
        for (auto one = from; one != std::next(from, count); ++one) scores.erase(one->second);
        order.erase(from, std::next(from, count));
      } else {
        REQUIRE(set.erase(member) == before.has_value());
        if (before) order.erase({*before, member});
        scores.erase(member);
      }
      REQUIRE(set.size() == order.size());
      if (set.collection().member_to_score_tree() != nullptr) {
        REQUIRE(set.collection().member_to_score_tree()->size() == order.size());
      }
    });
    if (order.empty() || step % 20 != 0) continue;
    SortedSet set(key.batch, key.data);
    const auto one = std::next(order.begin(), static_cast<std::ptrdiff_t>(random() % order.size()));
    const auto ranked = set.rank_and_score(one->second);
    REQUIRE(ranked.has_value());
    REQUIRE(ranked->rank == static_cast<std::uint64_t>(std::distance(order.begin(), one)));
    const auto after = order.upper_bound({one->first, "\xff"});
    REQUIRE(set.count_scores_at_most(one->first) ==
            static_cast<std::uint64_t>(std::distance(order.begin(), after)));
  }
}

TEST_CASE("everything that a collection leaves behind is swept", "[collections]") {
  Key key;
  key.change(ElementOrder::kPosition, [](Collection& list) {
    for (int i = 0; i < 5000; ++i) {
      list.insert_at(list.size(), {}, std::string(i % 100 == 0 ? 900 : 20, 'x'));
    }
  });
  key.change(ElementOrder::kPosition, [](Collection& list) { list.erase_range(1000, 3500); });
  key.change(ElementOrder::kPosition, [](Collection& list) { list.erase_range(10, 480); });
  key.change(ElementOrder::kPosition,
             [](Collection& list) { list.erase_range(0, list.size() - 5); });
  const bool is_whole = GENERATE(false, true);
  if (is_whole) {
    const auto header = collections::decode_tree_header(key.data);
    if (header) {
      key.batch.put(collections::row_key_prefix(collections::kGarbageMarkerPrefix, header->id),
                    "1");
    }
  }
  sweep_all(key, 7);  // so few that it takes many steps
  const std::size_t left = key.batch.rows.size();
  if (is_whole || !key.is_tree()) {
    CHECK(left == 0);
  } else {
    Collection list(key.batch, key.data, ElementOrder::kPosition);
    CHECK(all_of(list).size() == 5);
    CHECK(left <= 7);  // 5 elements, of which some have rows of their own
  }
}

TEST_CASE("a tree that exists only during a command leaves nothing behind", "[collections]") {
  Key key;
  key.change(ElementOrder::kPosition,
             [](Collection& list) { list.insert_at(0, {}, std::string(4090, 'x')); });
  REQUIRE_FALSE(key.is_tree());
  // As XADD with MAXLEN 1
  key.change(ElementOrder::kPosition, [](Collection& list) {
    list.insert_at(1, {}, std::string(100, 'y'));
    REQUIRE_FALSE(list.is_packed());
    list.erase_range(0, 1);
  });
  REQUIRE_FALSE(key.is_tree());
  sweep_all(key, 1000);
  CHECK(key.batch.rows.empty());
  Collection list(key.batch, key.data, ElementOrder::kPosition);
  CHECK(all_of(list) == Pairs{{"", std::string(100, 'y')}});
}

TEST_CASE("a copy has rows of its own", "[collections]") {
  Key key;
  key.change_scores([](SortedSet& set) {
    for (int i = 0; i < 2000; ++i) set.put("member" + std::to_string(i), i, std::nullopt);
  });
  auto header = collections::decode_tree_header(key.data);
  REQUIRE(header);
  REQUIRE(copy_pages(key.batch, *header, key.new_id()) == Lookup::kFound);
  const std::string copy = encode_tree_header(*header, ElementOrder::kScore);
  key.change_scores([](SortedSet& set) { set.erase_range(0, 1999); });
  SortedSet set(key.batch, copy);
  CHECK(set.size() == 2000);
  CHECK(set.score("member1500") == 1500);
  CHECK(set.rank_and_score("member7")->rank == 7);
}

}  // namespace seshat::collection_test
