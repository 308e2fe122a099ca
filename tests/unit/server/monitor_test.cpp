// The lines of MONITOR. Their layout was taken from Redis 7.0.15.
#include "seshat/server/slow_log.hpp"

#include <string>
#include <string_view>
#include <vector>

#include "support/catch.hpp"

namespace seshat::monitor_test {
namespace {

using Words = std::vector<std::string_view>;

std::string line_of(const Words& words) {
  MonitorFeed monitor;
  monitor.record_request(1'700'000'000'000'456, "10.0.0.9:50000", words);
  return monitor.take_lines();
}

}  // namespace

TEST_CASE("a line has the time, the client and the quoted request", "[monitor]") {
  CHECK(
      line_of({"set", "a\"\\b", "x\ny\x01\xc3\xa9"}) ==
      "+1700000000.000456 [0 10.0.0.9:50000] \"set\" \"a\\\"\\\\b\" \"x\\ny\\x01\\xc3\\xa9\"\r\n");
}

TEST_CASE("no line ends early, whatever a client sends", "[monitor]") {
  const std::string line = line_of({"echo", "a\r\n+OK\r\n"});
  CHECK(line.find("\r\n") == line.size() - 2);
}

TEST_CASE("no password stands in a line", "[monitor]") {
  for (const Words& words : {Words{"AUTH", "s3cret"}, Words{"auth", "default", "s3cret"},
                             Words{"HELLO", "3", "AUTH", "default", "s3cret"},
                             Words{"CONFIG", "SET", "requirepass", "s3cret"}}) {
    const std::string line = line_of(words);
    CHECK_THAT(line, ContainsSubstring("(redacted)") && !ContainsSubstring("s3cret"));
  }
}

TEST_CASE("the lines are bounded, and the requests that are left out are counted", "[monitor]") {
  MonitorFeed monitor;
  const std::string value(100, 'v');
  const Words words = {"set", "k", value};
  const std::size_t line_size = line_of(words).size();
  const std::size_t shown = (MonitorFeed::kMaxBufferedBytes + line_size - 1) / line_size;
  for (std::size_t i = 0; i < shown + 7; ++i) {
    monitor.record_request(1'700'000'000'000'456, "10.0.0.9:50000", words);
  }
  const std::string lines = monitor.take_lines();
  CHECK(lines.size() < MonitorFeed::kMaxBufferedBytes + 2 * line_size);
  CHECK(lines.ends_with("+1700000000.000456 [0 127.0.0.1:0] \"... (7 more requests)\"\r\n"));
  CHECK(monitor.take_lines().empty());
}

}  // namespace seshat::monitor_test
