// row_cache.hpp: what it finds, what it forgets, and that a read that a write overtook keeps nothing.
#include "seshat/store/row_cache.hpp"

#include <algorithm>
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <map>
#include <mutex>
#include <random>
#include <string>
#include <thread>

#include "seshat/store/row_table.hpp"
#include "support/catch.hpp"

namespace seshat::row_cache_test {
namespace {

constexpr std::size_t kRoom = 8 << 20;

std::string read(RowCache& cache, const std::string& key) {
  std::string value;
  return cache.get(key, value) ? value : "(unknown)";
}

void write(RowCache& cache, const std::string& key, const std::string& value) {
  RowTable rows;
  rows.find_or_add_tombstone(key).set_value(value);
  cache.on_rows_written(rows);
}

void erase(RowCache& cache, const std::string& key) {
  RowTable rows;
  rows.find_or_add_tombstone(key).mark_deleted();
  cache.on_rows_written(rows);
}

TEST_CASE("what was read or written is found", "[row_cache]") {
  RowCache cache(kRoom);
  CHECK(read(cache, "read") == "(unknown)");
  cache.put_unless_stale("read", "1", cache.write_version());
  write(cache, "written", "2");
  write(cache, "empty", "");
  CHECK(read(cache, "read") == "1");
  CHECK(read(cache, "written") == "2");
  CHECK(read(cache, "empty").empty());
  write(cache, "read", "3");
  CHECK(read(cache, "read") == "3");
}

TEST_CASE("a large row is cached only once it has been read", "[row_cache]") {
  RowCache cache(256 << 20);
  const std::string first(20'000, 'a');
  const std::string second(20'001, 'b');
  write(cache, "k", first);
  CHECK(cache.size_bytes() == 0);
  cache.put_unless_stale("k", first, cache.write_version());
  write(cache, "k", second);
  CHECK(read(cache, "k") == second);
  erase(cache, "k");
  CHECK(cache.size_bytes() == 0);
}

TEST_CASE("rows with a skipped prefix take no room", "[row_cache]") {
  RowCache cache(kRoom, {}, "xy");
  cache.put_unless_stale("x1", "1", cache.write_version());
  write(cache, "y1", "2");
  CHECK(cache.size_bytes() == 0);
  write(cache, "ax", "3");
  CHECK(read(cache, "ax") == "3");
}

TEST_CASE("of what was erased nothing is known, until it is there again", "[row_cache]") {
  RowCache cache(kRoom);
  erase(cache, "k");
  CHECK(read(cache, "k") == "(unknown)");
  write(cache, "k", "1");
  erase(cache, "k");
  CHECK(read(cache, "k") == "(unknown)");
  cache.put_unless_stale("k", "2", cache.write_version());
  CHECK(read(cache, "k") == "2");
}

TEST_CASE("a read that began before a write keeps nothing", "[row_cache]") {
  RowCache cache(kRoom);
  const std::uint64_t version = cache.write_version();
  write(cache, "k", "new");
  cache.put_unless_stale("k", "old", version);
  CHECK(read(cache, "k") == "new");
  erase(cache, "k");
  cache.put_unless_stale("k", "new", version + 1);
  CHECK(read(cache, "k") == "(unknown)");
}

TEST_CASE("a row too large to keep is not mistaken for the one before", "[row_cache]") {
  RowCache cache(kRoom);
  write(cache, "k", "small");
  write(cache, "k", std::string(kRoom / 256, 'x'));
  CHECK(read(cache, "k") == "(unknown)");
  cache.put_unless_stale("k", std::string(kRoom / 256, 'x'), cache.write_version());
  CHECK(read(cache, "k") == "(unknown)");
}

TEST_CASE("memory is bounded, and what is asked for stays", "[row_cache]") {
  RowCache cache(kRoom);
  write(cache, "asked for", "1");
  const std::string value(300, 'v');
  std::size_t most_bytes = 0;
  for (int i = 0; i < 200'000; ++i) {
    cache.put_unless_stale("key " + std::to_string(i), value, cache.write_version());
    if (i % 100 == 0) CHECK(read(cache, "asked for") == "1");
    most_bytes = std::max(most_bytes, cache.size_bytes());
  }
  CHECK(most_bytes <= kRoom + kRoom / 8);
  CHECK(most_bytes > kRoom / 2);
  CHECK(read(cache, "key 0") == "(unknown)");
  CHECK(read(cache, "key 199999") == value);
}

TEST_CASE("what was erased does not come back when tables go", "[row_cache]") {
  RowCache cache(kRoom);
  write(cache, "k", "1");
  int i = 0;
  const auto fill = [&](int count) {
    for (const int end = i + count; i < end; ++i) {
      cache.put_unless_stale("key " + std::to_string(i), std::string(300, 'v'),
                             cache.write_version());
    }
  };
  fill(12'000);  // its table is the old one by now, or nearly
  CHECK(read(cache, "k") == "1");
  erase(cache, "k");
  for (int round = 0; round < 10; ++round) {
    CHECK(read(cache, "k") == "(unknown)");
    fill(3'000);
  }
}

TEST_CASE("a smaller limit holds at once, and a larger one lets rows in again", "[row_cache]") {
  RowCache cache(kRoom);
  const auto fill = [&] {
    for (int i = 0; i < 20'000; ++i) {
      cache.put_unless_stale("key " + std::to_string(i), std::string(300, 'v'),
                             cache.write_version());
    }
  };
  fill();
  const std::size_t before_bytes = cache.size_bytes();
  cache.set_limit_bytes(kRoom / 8);
  CHECK(cache.size_bytes() <= kRoom / 8);
  fill();
  CHECK(cache.size_bytes() <= kRoom / 4);  // a row more in each shard
  cache.set_limit_bytes(0);
  CHECK(cache.size_bytes() == 0);
  cache.set_limit_bytes(kRoom);
  fill();
  CHECK(cache.size_bytes() > before_bytes / 2);
}

TEST_CASE("other rows never displace the kept one", "[row_cache]") {
  RowCache cache(kRoom, "kept");
  write(cache, "kept", "1");
  write(cache, "other", "2");
  for (int i = 0; i < 60'000; ++i)
    cache.put_unless_stale(std::to_string(i), std::string(300, 'v'), 2);
  CHECK(read(cache, "kept") == "1");
  CHECK(read(cache, "other") == "(unknown)");
  erase(cache, "kept");
  CHECK(read(cache, "kept") == "(unknown)");
}

TEST_CASE("cached rows behave like a map", "[row_cache]") {
  CompactRowTable rows;
  std::map<std::string, std::string> expected;
  std::mt19937 random(7);
  int wrong = 0;
  for (int step = 0; step < 100'000; ++step) {
    const std::string key = std::to_string(random() % 380);  // nearly as many as 512 slots hold
    const std::uint64_t hash = RowTable::hash_of(key);
    std::string value;
    wrong += rows.get(hash, key, value) == expected.contains(key) ? 0 : 1;
    wrong += value == expected[key] ? 0 : 1;
    if (random() % 5 == 0) {
      rows.erase(hash, key);
      expected.erase(key);
    } else {
      rows.put(hash, key, expected[key] = std::string(random() % 4, "abc"[step % 3]));
    }
  }
  CHECK(wrong == 0);
  for (const auto& [key, value] : expected) rows.erase(RowTable::hash_of(key), key);
  CHECK(rows.size_bytes() == 0);
}

TEST_CASE("without room nothing is kept", "[row_cache]") {
  RowCache cache(0);
  write(cache, "k", "1");
  cache.put_unless_stale("k", "1", cache.write_version());
  CHECK(read(cache, "k") == "(unknown)");
  CHECK(cache.size_bytes() == 0);
}

// The map below is an array of numbers. Numbers of a key only grow, so that a stale read shows.
TEST_CASE("readers beside a writer never see what is over", "[row_cache][threads]") {
  constexpr std::size_t kKeys = 16;
  RowCache cache(kRoom);
  std::mutex below_mutex;
  std::array<std::uint64_t, kKeys> below{};
  std::array<std::atomic<std::uint64_t>, kKeys> done{};  // what every later read must see
  std::atomic<bool> stopping{false};
  std::atomic<std::uint64_t> stale{0}, hits{0};
  const auto reader = [&](std::size_t at) {
    std::string value;
    for (; !stopping; at = (at + 7) % kKeys) {
      const std::string key = std::to_string(at);
      const std::uint64_t expected = done[at];
      if (cache.get(key, value)) {
        ++hits;
      } else {
        const std::uint64_t version = cache.write_version();
        {
          const std::lock_guard lock(below_mutex);
          value = std::to_string(below[at]);
        }
        std::this_thread::yield();
        cache.put_unless_stale(key, value, version);
      }
      if (std::stoull(value) < expected) ++stale;
    }
  };
  std::thread one(reader, 0), two(reader, 3);
  for (std::uint64_t number = 1; number <= 30'000 || (hits == 0 && number < 30'000'000); ++number) {
    RowTable rows;
    const std::size_t at = number % kKeys;
    {
      const std::lock_guard lock(below_mutex);
      below[at] = number;
    }
    if (number % 3 == 0) {
      rows.find_or_add_tombstone(std::to_string(at))
          .mark_deleted();  // as if forgotten: the next read asks below
    } else {
      rows.find_or_add_tombstone(std::to_string(at)).set_value(std::to_string(number));
    }
    cache.on_rows_written(rows);
    done[at] = number;
  }
  stopping = true;
  one.join();
  two.join();
  CHECK(stale == 0);
  CHECK(hits > 0);
}

TEST_CASE("a row cache admits all cheap rows until it is full, and then one in eight", "[store]") {
  RowCache cache(1 << 20);
  const auto admitted_after = [&](int rows) {
    for (int i = 0; i < rows; ++i)
      cache.put_unless_stale(std::to_string(i), "value", cache.write_version());
    int count = 0;
    for (int i = 0; i < 8000; ++i) count += cache.should_cache_nonblocking_read() ? 1 : 0;
    return count;
  };
  CHECK(admitted_after(5'000) == 8000);
  CHECK(std::abs(admitted_after(50'000) - 1000) < 250);
}

}  // namespace
}  // namespace seshat::row_cache_test
