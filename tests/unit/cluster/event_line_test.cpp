// One event as a line of JSON, and the page that describes all of them.
#include "seshat/add_ons/http/event_line.hpp"

#include <fstream>
#include <sstream>
#include <string>
#include <string_view>

#include "support/catch.hpp"

namespace seshat::event_line_test {

TEST_CASE("a line has the common fields first, and the section of the paper last") {
  EventLine line(1'204'500, {NodeId{2}, GroupId{1}, Term{7}}, EventKind::kVoteRefused);
  line.add("to", NodeId{3}).add("pre", false).add("why", "a \"reason\"");
  CHECK(line.finish("5.2") ==
        R"({"time":1204.5,"node":2,"group":1,"term":7,"kind":"vote_refused","to":3,)"
        R"("pre":false,"why":"a \"reason\"","paper":"5.2"})");
}

TEST_CASE("a line has no node, group or term where there is none") {
  EventLine partition(40, {}, EventKind::kPartition);
  CHECK(partition.add_json("sides", "[[1],[2]]").finish() ==
        R"({"time":0.04,"kind":"partition","sides":[[1],[2]]})");
  CHECK(EventLine(3'000, {NodeId{1}}, EventKind::kCrash).finish() ==
        R"({"time":3,"node":1,"kind":"crash"})");
}

TEST_CASE("docs/page.md describes every kind of event") {
  std::ifstream file("docs/page.md");
  std::stringstream page;
  page << file.rdbuf();
  REQUIRE(page.str().size() > 1000);
  std::istringstream lines(page.str());
  std::string rows;  // the first cell of each row
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with("| ")) rows += line.substr(0, line.find('|', 1));
  }
  for (const std::string_view name : kEventKindNames) {
    INFO(name);
    CHECK(rows.find("`" + std::string(name) + "`") != std::string::npos);
  }
}

}  // namespace seshat::event_line_test
