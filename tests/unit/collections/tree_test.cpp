// collections/tree.hpp: random operations against std containers, with the tree's invariants
// checked between the steps, and the rows that operations touch.
#include "seshat/collections/tree.hpp"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/collections/page.hpp"
#include "seshat/collections/page_rows.hpp"
#include "support/catch.hpp"
#include "support/collection_rows.hpp"

namespace seshat::tree_test {
namespace {

using collections::CollectionId;
using collections::Direction;
using collections::Element;
using collections::Entry;
using collections::Page;
using collections::PageAllocator;
using collections::PageRows;
using collections::Tree;
using collections::TreeRoot;

constexpr CollectionId kId{7, 1, 42};

// A tree, its rows, and what its header stores.
struct Fixture {
  tests::CountingBatch batch;
  PageAllocator numbers;
  TreeRoot root;
  PageRows rows{batch, kId, numbers};
  Tree tree{rows, root};

  [[nodiscard]] std::vector<std::pair<std::string, std::string>> elements(
      std::uint64_t first, std::uint64_t count, Direction direction = Direction::kForward) {
    std::vector<std::pair<std::string, std::string>> found;
    REQUIRE(tree.visit(first, count, direction, [&](const Element& element) {
      found.emplace_back(element.key, element.value);
      return true;
    }));
    return found;
  }
};

std::string page_key(std::uint64_t page) {
  std::string key = collections::row_key_prefix(collections::kPageRowPrefix, kId);
  collections::append_page_number(key, page);
  return key;
}

// Checks the pages below one, and collects their rows. Returns how many elements they have.
std::uint64_t check_page(const tests::CountingBatch& batch, std::uint64_t number, int level,
                         std::string_view from, const std::string* to,
                         std::set<std::string>& reached) {
  REQUIRE(reached.insert(page_key(number)).second);
  const auto found = batch.rows.find(page_key(number));
  REQUIRE(found != batch.rows.end());
  Page page;
  REQUIRE(collections::decode(found->second, page));
  REQUIRE(!page.entries.empty());
  if (level >= 0) REQUIRE(int{page.level} == level);
  if (page.is_leaf()) {
    std::string before;
    for (const Entry& entry : page.entries) {
      const std::string key(entry.key);  // of a large element only the first bytes
      if (before > key || key < from.substr(0, key.size()) || (to != nullptr && key > *to)) {
        FAIL("a leaf is not in order");
      }
      before = key;
      if (entry.page_number == 0) continue;
      REQUIRE(batch.rows.contains(page_key(entry.page_number)));
      REQUIRE(reached.insert(page_key(entry.page_number)).second);
    }
    return page.entries.size();
  }
  std::uint64_t total = 0;
  for (std::size_t i = 0; i < page.entries.size(); ++i) {
    const Entry& child = page.entries[i];
    const std::string begin(i == 0 ? from : child.key);
    std::string end;
    if (i + 1 < page.entries.size()) end = page.entries[i + 1].key;
    const std::uint64_t count = check_page(batch, child.page_number, page.level - 1, begin,
                                           i + 1 < page.entries.size() ? &end : to, reached);
    REQUIRE(count == child.count);
    total += count;
  }
  return total;
}

// All counts and separators are right, and every row belongs to the tree or to garbage.
void check_tree(const Fixture& f) {
  std::set<std::string> reached;
  std::uint64_t count = 0;
  if (f.root.page_number != 0)
    count = check_page(f.batch, f.root.page_number, -1, "", nullptr, reached);
  REQUIRE(count == f.root.count);
  const auto collect = [&](auto& self, std::uint64_t number) -> void {
    REQUIRE(reached.insert(page_key(number)).second);
    Page page;
    REQUIRE(collections::decode(f.batch.rows.at(page_key(number)), page));
    for (const Entry& entry : page.entries) {
      if (!page.is_leaf()) self(self, entry.page_number);
      if (page.is_leaf() && entry.page_number != 0)
        REQUIRE(reached.insert(page_key(entry.page_number)).second);
    }
  };
  std::size_t garbage = 0;
  for (const auto& [key, value] : f.batch.rows) {
    if (key[0] != collections::kGarbageMarkerPrefix) continue;
    ++garbage;
    const std::string_view page = std::string_view(key).substr(collections::kRowKeyPrefixBytes);
    collect(collect, read_big_endian(page));
  }
  REQUIRE(reached.size() + garbage == f.batch.rows.size());
}

std::string number_text(std::uint64_t number, std::size_t width = 8) {
  std::string text = std::to_string(number);
  return std::string(width - std::min(width, text.size()), '0') + text;
}

}  // namespace

TEST_CASE("a tree with keys does what std::map does", "[collections][tree]") {
  const int seed = GENERATE(1, 2, 3, 4);
  std::mt19937 random(static_cast<unsigned>(seed));
  const auto below = [&](std::uint64_t n) { return static_cast<std::uint64_t>(random() % n); };
  Fixture f;
  std::map<std::string, std::string> model;
  // Some keys share their first 400 bytes, so that only their own rows tell them apart.
  const auto some_key = [&] {
    const std::string end = std::to_string(below(600));
    return below(8) == 0 ? std::string(400, 'k') + std::string(200, 'l') + end : end;
  };
  for (int step = 0; step < 3000; ++step) {
    const std::string key = some_key();
    const std::string value(below(20) == 0 ? below(3000) : below(60), 'v');
    const bool shrinks = step / 500 % 2 == 1;
    const std::uint64_t pick = below(10);
    if (pick < (shrinks ? 3U : 7U)) {
      REQUIRE(f.tree.put(key, value) == !model.contains(key));
      model[key] = value;
    } else if (pick < 9) {
      REQUIRE(f.tree.erase(key) == (model.erase(key) > 0));
    } else if (below(5) == 0 && !model.empty()) {
      const std::uint64_t first = below(static_cast<std::uint64_t>(model.size()));
      const std::uint64_t count = below(80);
      f.tree.erase_range(first, count);
      const auto from = std::next(model.begin(), first);
      const auto most = static_cast<std::uint64_t>(model.size()) - first;
      model.erase(from, std::next(from, std::min(count, most)));
    }
    const Tree::SearchResult place = f.tree.find(key);
    const auto lower = model.lower_bound(key);
    REQUIRE(place.rank == static_cast<std::uint64_t>(std::distance(model.begin(), lower)));
    REQUIRE(place.found == model.contains(key));
    if (place.found) REQUIRE(f.tree.last_found_value() == model.at(key));
    if (step % 10 == 0) check_tree(f);
  }
  using Pairs = std::vector<std::pair<std::string, std::string>>;
  REQUIRE(f.elements(0, model.size()) == Pairs(model.begin(), model.end()));
  REQUIRE(f.elements(0, model.size(), Direction::kBackward) == Pairs(model.rbegin(), model.rend()));
}

TEST_CASE("many elements at once change what one after the other would", "[collections][tree]") {
  const int seed = GENERATE(1, 2, 3, 4);
  std::mt19937 random(static_cast<unsigned>(seed));
  const auto below = [&](std::uint64_t n) { return static_cast<std::uint64_t>(random() % n); };
  Fixture f;
  std::map<std::string, std::string> model;
  for (int step = 0; step < 600; ++step) {
    // A run of neighbours, or keys from everywhere; some have rows of their own.
    std::map<std::string, std::string> chosen;
    const std::uint64_t from = below(3000);
    const std::uint64_t span = below(2) == 0 ? 200 : 3000;
    for (std::uint64_t i = below(100); i > 0; --i) {
      const std::string key = number_text(from + below(span));
      chosen[key] = std::string(below(30) == 0 ? 700 : below(40), 'v');
    }
    if (step / 100 % 2 == 0 || below(4) == 0) {
      std::vector<Element> elements;
      for (const auto& [key, value] : chosen) elements.push_back({key, value});
      const std::size_t before = model.size();
      for (const auto& [key, value] : chosen) model[key] = value;
      REQUIRE(f.tree.put_many(elements) == model.size() - before);
    } else {
      std::vector<std::string_view> keys;
      for (const auto& [key, value] : chosen) keys.push_back(key);
      std::uint64_t erased = 0;
      for (const auto& [key, value] : chosen) erased += model.erase(key);
      REQUIRE(f.tree.erase_many(keys) == erased);
    }
    check_tree(f);
    REQUIRE(f.tree.size() == model.size());
  }
  using Pairs = std::vector<std::pair<std::string, std::string>>;
  REQUIRE(f.elements(0, model.size()) == Pairs(model.begin(), model.end()));
}

TEST_CASE("a tree without keys does what std::vector does", "[collections][tree]") {
  const int seed = GENERATE(1, 2, 3, 4);
  std::mt19937 random(static_cast<unsigned>(seed));
  const auto below = [&](std::size_t n) { return static_cast<std::size_t>(random() % n); };
  Fixture f;
  std::vector<std::string> model;
  for (int step = 0; step < 3000; ++step) {
    const std::string value = std::to_string(step) + std::string(below(30) == 0 ? 700 : 5, 'x');
    const std::size_t at = below(3) == 0   ? 0
                           : below(2) == 0 ? model.size()
                                           : below(model.size() + 1);
    const auto place = model.begin() + static_cast<std::ptrdiff_t>(at);
    const std::size_t pick = below(10);
    if (pick < (step / 600 % 2 == 1 ? 3U : 7U) || at == model.size()) {
      f.tree.insert_at(at, {}, value);
      model.insert(place, value);
    } else if (pick == 7) {
      f.tree.replace_at(at, value);
      *place = value;
    } else if (pick == 9 && below(4) == 0) {
      const std::vector<std::string> values(below(400), value);
      std::vector<Element> elements;
      for (const std::string& one : values) elements.push_back({{}, one});
      f.tree.insert_many_at(at, elements);
      model.insert(place, values.begin(), values.end());
    } else if (pick == 8 && below(4) == 0) {
      const std::size_t count = std::min(below(200), model.size() - at);
      f.tree.erase_range(at, count);
      model.erase(place, place + static_cast<std::ptrdiff_t>(count));
    } else {
      f.tree.erase_range(at, 1);
      model.erase(place);
    }
    if (step % 10 != 0) continue;
    check_tree(f);
    const std::size_t first = below(model.size() + 1);
    const auto part = f.elements(first, 10, Direction::kBackward);
    for (std::size_t i = 0; i < part.size(); ++i) {
      REQUIRE(part[i].second == model.at(first + part.size() - 1 - i));
    }
  }
  REQUIRE(f.tree.size() == model.size());
}

TEST_CASE("elements that are there already write no page", "[collections][tree]") {
  Fixture f;
  std::vector<std::string> keys;
  for (int i = 0; i < 1000; ++i) keys.push_back(number_text(i));
  std::vector<Element> elements;
  for (const std::string& key : keys) elements.push_back({key, "value"});
  CHECK(f.tree.put_many(elements) == 1000);
  f.batch.forget_counts();
  CHECK(f.tree.put_many(elements) == 0);
  CHECK(f.batch.written.empty());
}

TEST_CASE("the same operations give the same rows", "[collections][tree]") {
  const auto rows = [] {
    Fixture f;
    std::mt19937 random(5);
    for (int i = 0; i < 2000; ++i) {
      const std::string key = std::to_string(random() % 500);
      if (random() % 3 == 0) {
        f.tree.erase(key);
      } else {
        f.tree.put(key, std::to_string(i));
      }
    }
    return f.batch.rows;
  };
  CHECK(rows() == rows());
}

TEST_CASE("a queue that moves forever needs no new page numbers", "[collections][tree]") {
  Fixture f;
  for (int i = 0; i < 500; ++i) f.tree.insert_at(f.tree.size(), {}, number_text(i, 20));
  const std::uint64_t next_unused_page_number = f.numbers.next_unused_page_number;
  for (int i = 0; i < 5000; ++i) {
    f.tree.insert_at(f.tree.size(), {}, number_text(i, 20));
    f.tree.erase_range(0, 1);
  }
  CHECK(f.numbers.next_unused_page_number <= next_unused_page_number + 4);
  check_tree(f);
}

TEST_CASE("a stream that is trimmed for years does not run out of page numbers",
          "[collections][tree]") {
  Fixture f;
  f.numbers.next_unused_page_number = (std::uint64_t{1} << 32) - 20;
  for (int i = 0; i < 2000; ++i) {
    f.tree.insert_at(f.tree.size(), {}, number_text(i, i % 10 == 0 ? 600 : 20));
    if (f.tree.size() > 500) f.tree.erase_range(0, 200);
  }
  CHECK_FALSE(f.rows.failed());
  CHECK(f.numbers.next_unused_page_number > std::uint64_t{1} << 32);
  check_tree(f);
}

TEST_CASE("pages are joined again when elements go", "[collections][tree]") {
  Fixture f;
  std::mt19937 random(9);
  std::vector<std::string> keys;
  for (int i = 0; i < 5000; ++i) keys.push_back(number_text(i));
  std::shuffle(keys.begin(), keys.end(), random);
  for (const std::string& key : keys) f.tree.put(key, "0123456789");
  const std::size_t full = f.batch.rows.size();
  std::shuffle(keys.begin(), keys.end(), random);
  for (std::size_t i = 0; i < 4500; ++i) f.tree.erase(keys[i]);
  check_tree(f);
  CHECK(f.batch.rows.size() < full / 3);
}

TEST_CASE("a read of a row that is on disk only is passed up", "[collections][tree]") {
  Fixture f;
  for (int i = 0; i < 1000; ++i) f.tree.put(number_text(i), "value");
  f.batch.cold.insert(page_key(f.root.page_number));
  PageRows rows(f.batch, kId);
  Tree tree(rows, f.root);
  CHECK_FALSE(tree.find("00000007").found);
  CHECK(rows.failed());
  CHECK(rows.read_status() == Lookup::kNotInMemory);
}

TEST_CASE("damaged pages are found, and end no process", "[collections][tree]") {
  Fixture f;
  for (int i = 0; i < 300; ++i) f.tree.put(number_text(i), "value");
  std::mt19937 random(3);
  const auto rows = f.batch.rows;
  for (int i = 0; i < 2000; ++i) {
    f.batch.rows = rows;
    auto row = std::next(f.batch.rows.begin(), random() % rows.size());
    std::string& bytes = row->second;
    bytes[random() % bytes.size()] = static_cast<char>(random());
    if (random() % 3 == 0) bytes.resize(random() % bytes.size());
    PageRows reading(f.batch, kId);
    Tree tree(reading, f.root);
    (void)tree.find(number_text(random() % 300));
    std::uint64_t seen = 0;
    (void)tree.visit(0, 300, Direction::kForward, [&](const Element&) { return ++seen < 1000; });
    CHECK(seen <= 300);
  }
}

// What HGET, HSET of a known field and SADD of a new member cost, without the row of the key.
TEST_CASE("a tree of 40,000 elements touches one row for each level", "[collections][tree]") {
  Fixture f;
  std::mt19937_64 random(1);
  std::vector<std::string> keys;
  for (int i = 0; i < 40'000; ++i) {
    std::string key;
    for (std::uint64_t hash = random(), byte = 0; byte < 6; ++byte) {
      key += static_cast<char>(hash >> (8 * byte));
    }
    keys.push_back(key + number_text(i, 10));
    f.tree.put(keys.back(), "");
  }
  f.batch.forget_counts();
  CHECK(f.tree.find(keys[1234]).found);
  CHECK(f.batch.read.size() == 3);
  f.tree.put(keys[1234], "x");
  CHECK(f.batch.read.size() == 3);
  CHECK(f.batch.written.size() == 1);
  int written = 0;
  for (int i = 0; i < 100; ++i) {
    f.batch.forget_counts();
    f.tree.put(keys[static_cast<std::size_t>(i)] + "x", "");
    CHECK(f.batch.read.size() == 3);
    written += static_cast<int>(f.batch.written.size());
  }
  CHECK(written <= 310);  // now and then a page is split
  f.batch.forget_counts();
  f.tree.erase_range(10'000, 20'000);
  CHECK(f.batch.read.size() + f.batch.written.size() < 40);
  check_tree(f);
}

namespace {

// Returns a hash of the rows that random changes write, and of the work that they count.
std::uint64_t hash_of_random_changes(std::uint32_t seed, int change_count) {
  tests::CountingBatch stored;
  HashingBatch hashed(stored);
  BudgetedBatch batch(hashed);
  PageAllocator allocator;
  collections::TreeRoot root;
  std::mt19937 random(seed);
  std::uint64_t hash = 0;
  for (int i = 0; i < change_count; ++i) {
    PageRows rows(batch, {}, allocator);
    collections::Tree tree(rows, root);
    const std::size_t number = random() % 6000;
    const std::string key =
        std::string(number % 9 == 0 ? 123 + number % 7 : 0, 'k') + std::to_string(number);
    const std::string value(random() % 20 == 0 ? 600 : random() % 3 * 60, 'v');
    const std::vector<Element> elements = {{seed % 2 == 0 ? std::string_view(key) : "", value}};
    const std::uint64_t rank = random() % 2 == 0 ? 0 : random() % (tree.size() + 1);
    const bool grows = random() % 10 < (i / 10'000 % 2 == 0 ? 9U : 2U);
    const bool is_bulk = random() % 2 == 0;
    if (random() % 300 == 0) {
      tree.erase_range(rank, 40);
    } else if (seed % 2 == 0) {
      if (random() % 2 == 0) hash += tree.find(key).rank;
      if (grows) hash += is_bulk ? tree.put_many(elements) : tree.put(key, value);
      if (!grows) hash += is_bulk ? tree.erase_many({&elements[0].key, 1}) : tree.erase(key);
    } else {
      if (is_bulk) tree.replace_at(rank, value);
      if (grows) tree.insert_many_at(rank, elements);
      if (!grows) tree.erase_range(rank, 1);
    }
    hash = hash * 31 + hashed.changes_hash() + batch.used_work_units();
  }
  return hash;
}

// The same for changes of many elements. They are in one leaf, or far apart.
std::uint64_t hash_of_random_bulk_changes(bool has_keys) {
  tests::CountingBatch stored;
  HashingBatch hashed(stored);
  BudgetedBatch batch(hashed);
  PageAllocator allocator;
  collections::TreeRoot root;
  std::mt19937 random(1);
  std::uint64_t hash = 0;
  for (int i = 0; i < 2000; ++i) {
    PageRows rows(batch, {}, allocator);
    collections::Tree tree(rows, root);
    std::vector<std::string> keys(1 + random() % 40);
    const std::size_t max_gap = random() % 2 == 0 ? 1 : 100;
    std::size_t number = 10'000 + random() % 4000;
    for (std::string& key : keys) {
      number += 1 + random() % max_gap;
      if (has_keys)
        key = std::to_string(number) + std::string(number % 9 == 0 ? 120 + number % 7 : 0, 'k');
    }
    const std::string value(random() % 20 == 0 ? 600 : random() % 3 * 60, 'v');
    std::vector<Element> elements;
    for (const std::string& key : keys) elements.push_back({key, value});
    const bool grows = random() % 10 < (i / 500 % 2 == 0 ? 9U : 1U);
    const std::uint64_t rank = random() % (tree.size() + 1);
    if (has_keys && grows) hash += tree.put_many(elements);
    if (has_keys && !grows)
      hash += tree.erase_many(std::vector<std::string_view>(keys.begin(), keys.end()));
    if (!has_keys && grows) tree.insert_many_at(rank, elements);
    if (!has_keys && !grows) tree.erase_range(rank, keys.size());
    hash = hash * 31 + hashed.changes_hash() + batch.used_work_units();
  }
  return hash;
}

}  // namespace

TEST_CASE("a tree writes the same rows and counts the same work as in release 1.1",
          "[collections]") {
  CHECK(hash_of_random_changes(0, 20'000) == 0x91a44edf05f130af);
  CHECK(hash_of_random_changes(1, 20'000) == 0x6cfe080de1ff9afb);
  CHECK(hash_of_random_bulk_changes(true) == 0x27b39c19fb6a4767);
  CHECK(hash_of_random_bulk_changes(false) == 0x5efb575bb8be7313);
}

}  // namespace seshat::tree_test
