// The hash by which nodes compare what they have written.
#include "seshat/base/hash.hpp"

#include <cstddef>
#include <cstdint>
#include <set>
#include <string>

#include "support/catch.hpp"

namespace seshat::fold_hash_test {

TEST_CASE("each bit and the size of the bytes count", "[fold_hash]") {
  std::set<std::uint64_t> hashes;
  std::size_t texts = 0;
  for (std::size_t size = 0; size <= 40; ++size) {
    std::string text(size, '\0');
    hashes.insert(fast_hash(text));
    ++texts;
    for (std::size_t bit = 0; bit < 8 * size; ++bit) {
      text[bit / 8] = static_cast<char>(1 << bit % 8);
      hashes.insert(fast_hash(text));
      text[bit / 8] = '\0';
      ++texts;
    }
  }
  CHECK(hashes.size() == texts);
}

TEST_CASE("a key and its value are not exchanged", "[fold_hash]") {
  CHECK(fast_hash("b", fast_hash("a")) != fast_hash("a", fast_hash("b")));
  CHECK(fast_hash("", fast_hash("ab")) != fast_hash("b", fast_hash("a")));
}

}  // namespace seshat::fold_hash_test
