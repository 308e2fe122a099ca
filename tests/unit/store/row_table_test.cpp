// Rows found by one hash.
#include "seshat/store/row_table.hpp"

#include <cstddef>
#include <map>
#include <optional>
#include <random>
#include <string>
#include <utility>

#include "support/catch.hpp"

namespace seshat::row_table_test {
namespace {

using Model = std::map<std::string, std::optional<std::string>>;

// A row for each key of the model, and no others.
bool same(const RowTable& table, const Model& model) {
  if (table.size() != model.size()) return false;
  std::size_t seen = 0;
  for (const RowTable::Row& row : table) {
    const auto found = model.find(std::string(row.key()));
    if (found == model.end() || row.is_tombstone() == found->second.has_value()) return false;
    if (row.value() != found->second.value_or("")) return false;
    if (table.find(row.key()) != &row) return false;
    ++seen;
  }
  return seen == model.size();
}

TEST_CASE("a table finds what was put there last, and nothing else", "[row_table]") {
  RowTable table;
  CHECK(table.find("a") == nullptr);
  table.find_or_add_tombstone("a").set_value("1");
  table.find_or_add_tombstone("a").set_value("22");
  CHECK(table.find("a")->value() == "22");
  CHECK(table.find("a")->size_bytes() == 3);
  CHECK(table.find("b") == nullptr);
  table.find_or_add_tombstone("a").mark_deleted();
  CHECK(table.find("a")->is_tombstone());
  CHECK(table.size() == 1);
}

TEST_CASE("empty keys and values, and bytes of any kind, are rows like others", "[row_table]") {
  RowTable table;
  table.find_or_add_tombstone("").set_value("");
  table.find_or_add_tombstone(std::string_view("\0", 1)).set_value(std::string_view("a\0b", 3));
  CHECK(table.size() == 2);
  CHECK(table.find("")->value().empty());
  CHECK_FALSE(table.find("")->is_tombstone());
  CHECK(table.find(std::string_view("\0", 1))->value() == std::string_view("a\0b", 3));
}

TEST_CASE("a table agrees with a map after any changes, also when it is used again",
          "[row_table]") {
  std::mt19937_64 random(7);
  RowTable table;
  for (int round = 0; round < 20; ++round) {
    Model model;
    for (int step = 0; step < 2000; ++step) {
      const std::uint64_t keys = round % 2 == 0 ? 1500 : 300;  // more than is kept, and less
      const std::string key = "key" + std::to_string(random() % (1 + random() % keys));
      if (random() % 4 == 0) {
        table.find_or_add_tombstone(key).mark_deleted();
        model[key] = std::nullopt;
      } else {
        const std::string value(random() % 40, static_cast<char>('a' + random() % 26));
        if (random() % 2 == 0) {
          table.find_or_add_tombstone(key).set_value(value);
        } else {
          table.put(key, value);
        }
        model[key] = value;
      }
    }
    REQUIRE(same(table, model));
    table.clear();
    REQUIRE(table.empty());
    REQUIRE(table.find("key1") == nullptr);
  }
}

TEST_CASE("a row that replaces another takes its place, and leaves its memory", "[row_table]") {
  RowTable table;
  table.find_or_add_tombstone("a").set_value("old");
  RowTable changes;
  changes.find_or_add_tombstone("a").set_value("new");
  changes.find_or_add_tombstone("b").mark_deleted();
  std::size_t made_rows = 0;
  for (RowTable::Row& row : changes) {
    bool made = false;
    table.put_by_swapping(row, &made);
    made_rows += made ? 1 : 0;
  }
  CHECK(made_rows == 1);
  CHECK(changes.begin()->value() == "old");
  CHECK(same(table, {{"a", "new"}, {"b", std::nullopt}}));
}

TEST_CASE("a table of many rows that is cleared keeps none of their memory", "[row_table]") {
  RowTable table;
  for (int i = 0; i < 10'000; ++i)
    table.find_or_add_tombstone(std::to_string(i)).set_value("value");
  table.clear();
  CHECK(table.begin() == nullptr);
  table.find_or_add_tombstone("a").set_value("again");
  CHECK(same(table, {{"a", "again"}}));
}

TEST_CASE("a table keeps the memory of as many rows as it is told to", "[row_table]") {
  RowTable table;
  for (int i = 0; i < 10'000; ++i)
    table.find_or_add_tombstone(std::to_string(i)).set_value("value");
  const RowTable::Row* const rows = table.begin();
  const std::size_t capacity = table.capacity();
  table.clear(capacity);
  CHECK(table.empty());
  CHECK(table.find("1") == nullptr);
  CHECK(table.capacity() == capacity);
  for (int i = 0; i < 10'000; ++i)
    table.find_or_add_tombstone(std::to_string(i)).set_value("again");
  CHECK(table.begin() == rows);
  CHECK(table.find("9999")->value() == "again");
  table.clear(capacity - 1);
  CHECK(table.capacity() == 0);
}

TEST_CASE("tables swap all that they hold", "[row_table]") {
  RowTable left;
  RowTable right;
  for (int i = 0; i < 100; ++i) left.find_or_add_tombstone(std::to_string(i)).set_value("v");
  right.find_or_add_tombstone("x").set_value("y");
  std::swap(left, right);
  CHECK(same(left, {{"x", "y"}}));
  CHECK(right.size() == 100);
  CHECK(right.find("99") != nullptr);
}

}  // namespace
}  // namespace seshat::row_table_test
