// What `seshat trace` prints for the trace that a node returns.
#include "seshat/add_ons/cli/trace.hpp"

#include <string>

#include "support/catch.hpp"

namespace seshat::cli_trace_test {
namespace {

resp::Value parsed(const std::string& bytes) {
  resp::ReplyParser parser;
  REQUIRE(parser.parse(bytes) == resp::Status::kComplete);
  return parser.take();
}

std::string step(const std::string& name, int node, int depth, int begin_us, int took_us) {
  return "%5\r\n+name\r\n+" + name + "\r\n+node\r\n:" + std::to_string(node) +
         "\r\n+depth\r\n:" + std::to_string(depth) +
         "\r\n+begin-us\r\n:" + std::to_string(begin_us) +
         "\r\n+took-us\r\n:" + std::to_string(took_us) + "\r\n";
}

}  // namespace

TEST_CASE("a trace is printed as a waterfall", "[cli][traces]") {
  const resp::Value trace =
      parsed("%1\r\n+steps\r\n*3\r\n" + step("set", 1, 0, 0, 2000) +
             step("to node 2", 1, 1, 500, 1000) + step("x\x1B", 2, 2, 1999, 1));
  CHECK(cli::format_trace_timeline(trace) ==
        "STEP         NODE  START-MS   TOOK-MS\n"
        "set             1     0.000     2.000  ########################################\n"
        "  to node 2     1     0.500     1.000            ####################\n"
        "    x?          2     1.999     0.001                                         #\n");
}

TEST_CASE("replies are printed for people", "[cli][traces]") {
  CHECK(cli::format_reply_for_display(parsed("+OK\r\n")) == "OK");
  CHECK(cli::format_reply_for_display(parsed("-ERR no\r\n")) == "(error) ERR no");
  CHECK(cli::format_reply_for_display(parsed("$1\r\nv\r\n")) == "\"v\"");
  CHECK(cli::format_reply_for_display(parsed("_\r\n")) == "null");
}

}  // namespace seshat::cli_trace_test
