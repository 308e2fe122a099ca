// Hash tables whose keys were chosen to collide.
#include "seshat/base/keyed_hash.hpp"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/store/row_table.hpp"
#include "support/catch.hpp"

namespace seshat::keyed_hash_test {
namespace {

template <class Table>
std::size_t longest_chain(const Table& table) {
  std::size_t longest = 0;
  for (std::size_t i = 0; i < table.bucket_count(); ++i) {
    longest = std::max(longest, table.bucket_size(i));
  }
  return longest;
}

// 200 texts for which std::hash chooses the first of so many places.
std::vector<std::string> colliding_texts(std::size_t places) {
  std::vector<std::string> texts;
  for (int i = 0; texts.size() < 200; ++i) {
    const std::string text = std::to_string(i);
    if (std::hash<std::string_view>()(text) % places == 0) texts.push_back(text);
  }
  return texts;
}

}  // namespace

// PYTHONHASHSEED=0 python3 -c 'print(hex(hash(b"a") % 2**64))'
TEST_CASE("SipHash-1-3 gives what Python computes", "[keyed_hash]") {
  CHECK(sip_hash("a", {}) == 0x407448d2b89b1813);
  CHECK(sip_hash("12345678", {}) == 0x3489982430560a87);
  CHECK(sip_hash("a text of more than two words", {}) == 0xc5004e0cfb6cea9a);
  CHECK(sip_hash("a", {1, 0}) != sip_hash("a", {}));
  CHECK(sip_hash("a", {0, 1}) != sip_hash("a", {}));
}

TEST_CASE("texts that collide in std::hash are spread over a table", "[keyed_hash]") {
  HashSet<std::string> set(256);
  for (const std::string& text : colliding_texts(set.bucket_count())) set.insert(text);
  CHECK(longest_chain(set) < 20);

  std::set<std::uint64_t> slots;
  for (const std::string& key : colliding_texts(512)) slots.insert(RowTable::hash_of(key) % 512);
  CHECK(slots.size() > 100);
}

TEST_CASE("multiples of a table's size are spread over it", "[keyed_hash]") {
  HashSet<std::uint64_t> set(256);
  std::uint64_t state = 1;
  while (set.size() < 200) set.insert((splitmix64(state) >> 32) * set.bucket_count());
  CHECK(longest_chain(set) < 20);
}

}  // namespace seshat::keyed_hash_test
