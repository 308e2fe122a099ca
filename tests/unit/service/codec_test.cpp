// encode() and decode() with the types of a user.
#include "seshat/service/codec.hpp"

#include <array>
#include <deque>
#include <map>
#include <set>
#include <unordered_map>

#include "support/catch.hpp"

namespace seshat::service::codec_test {

struct Path {
  [[nodiscard]] auto begin() const { return name.begin(); }
  std::string name;
  static void fields(auto& self, auto& io) { io(self.name); }
};
struct Chain {
  std::pair<int, std::unique_ptr<Chain>> next;
  static void fields(auto& self, auto& io) { io(self.next); }
};

TEST_CASE("each type that the codec names comes back as it was", "[service]") {
  const std::tuple value(-1, 0.1, 2.5F, true, std::string("a\0b", 3), std::array<char, 2>{'a', 'b'},
                         std::vector<bool>{true, false}, std::deque<std::optional<int>>{1, {}},
                         std::set<long>{3}, std::multimap<int, int>{{1, 2}, {1, 1}},
                         std::unordered_map<int, std::string>{{1, "a"}, {2, "b"}},
                         std::variant<std::monostate, int>(4), raft::Position{{1}, {2}});
  CHECK((decode<std::remove_const_t<decltype(value)>>(encode(value)) == value));
  CHECK(decode<std::string>(encode("text")) == "text");
  CHECK(decode<std::string>(encode(std::string_view("text"))) == "text");
  CHECK(decode<Path>(encode(Path{"a list with fields"}))->name == "a list with fields");
  CHECK(!decode<std::array<int, 2>>(encode(std::vector{1})));
}

TEST_CASE("equal unordered maps have equal bytes", "[service]") {
  std::unordered_map<int, int> rising, falling;
  for (int i = 0; i < 100; ++i) rising[i] = falling[99 - i] = 0;
  REQUIRE(rising.begin()->first != falling.begin()->first);
  CHECK((encode(rising) == encode(falling)));
}

TEST_CASE("the codec has one limit of depth for both ways", "[service]") {
  Chain chain;
  for (int depth = 1; depth < 5000 / 3; ++depth)
    chain = {{0, std::make_unique<Chain>(std::move(chain))}};
  CHECK(decode<Chain>(encode(chain)));
  chain = {{0, std::make_unique<Chain>(std::move(chain))}};
  CHECK_THROWS(encode(chain));
  std::string endless;
  for (int i = 0; i < 1'000'000; ++i) endless += encode(std::pair(0, true));
  CHECK(!decode<Chain>(endless + encode(std::pair(0, false))));
}

}  // namespace seshat::service::codec_test
