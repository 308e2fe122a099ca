// The page /metrics: its format, and how long it may become.
#include "seshat/add_ons/http/metrics.hpp"

#include <algorithm>
#include <cstddef>
#include <deque>
#include <set>
#include <sstream>
#include <string>

#include "support/catch.hpp"

namespace seshat::admin_metrics_test {
using admin_detail::PrometheusWriter;
namespace {

// The names and labels of all series.
std::set<std::string> series(const std::string& page) {
  std::set<std::string> found;
  std::istringstream lines(page);
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with('#')) continue;
    INFO(line);
    CHECK(found.insert(line.substr(0, line.rfind(' '))).second);  // no series appears twice
  }
  return found;
}

ServerMetrics one_node() {
  ServerMetrics metrics;
  metrics.node.id = NodeId{7};
  GroupMetrics system;
  system.id = kSystemGroup;
  GroupMetrics data;
  data.id = kFirstDataGroup;
  data.is_leader = data.has_leader = 1;
  data.key_count = 42;
  metrics.node.groups = {system, data};
  return metrics;
}

}  // namespace

TEST_CASE("metrics are in the text format of Prometheus", "[admin]") {
  std::string out;
  PrometheusWriter page(out);
  page.begin_metric("requests_total", "counter", "Answered requests");
  page.write_sample({{"command", "a\"b\\c\nd"}, {"status", "ok"}}, std::uint64_t{3});
  page.write_unlabeled_metric("age_seconds", "gauge", "Age", 0.25);
  CHECK(out ==
        "# HELP requests_total Answered requests\n"
        "# TYPE requests_total counter\n"
        "requests_total{command=\"a\\\"b\\\\c\\nd\",status=\"ok\"} 3\n"
        "# HELP age_seconds Age\n"
        "# TYPE age_seconds gauge\n"
        "age_seconds 0.25\n");
}

TEST_CASE("the buckets of a histogram are cumulative, in seconds, and end with +Inf", "[admin]") {
  std::string out;
  PrometheusWriter page(out);
  page.begin_metric("took_seconds", "histogram", "Duration");
  Histogram took;
  for (const std::uint64_t us : {10, 100, 5000, 60'000'000}) took.add(us);
  page.write_histogram({{"to", "2"}}, took);
  CHECK_THAT(out, ContainsSubstring("took_seconds_bucket{to=\"2\",le=\"1.6e-05\"} 1\n"));
  CHECK_THAT(out, ContainsSubstring("took_seconds_bucket{to=\"2\",le=\"0.000128\"} 2\n"));
  CHECK_THAT(out, ContainsSubstring("took_seconds_bucket{to=\"2\",le=\"8.388608\"} 3\n"));
  CHECK_THAT(out, ContainsSubstring("took_seconds_bucket{to=\"2\",le=\"+Inf\"} 4\n"));
  CHECK_THAT(out, ContainsSubstring("took_seconds_sum{to=\"2\"} 60.00511\n"));
  CHECK_THAT(out, ContainsSubstring("took_seconds_count{to=\"2\"} 4\n"));
  CHECK(std::ranges::count(out, '\n') == 2 + PrometheusWriter::kSeriesPerHistogram);
}

TEST_CASE("the remaining lease is 0 if any group that the node leads has none", "[admin]") {
  ServerMetrics metrics = one_node();
  metrics.node.groups[0].is_leader = 1;
  metrics.node.groups[GENERATE(0, 1)].lease_left_ms = 500;
  CHECK_THAT(render_metrics_page(metrics),
             ContainsSubstring("\nseshat_lease_remaining_seconds 0\n"));
}

TEST_CASE("each metric has the labels that dashboards expect", "[admin]") {
  ServerMetrics metrics = one_node();
  metrics.commands = {{"get", {}, 0}};
  metrics.refused_request_count = 5;
  const std::string page = render_metrics_page(metrics);
  const std::set<std::string> found = series(page);
  for (const char* name :
       {"raft_term{node_id=\"7\",raft_group=\"1\"}",
        "raft_is_leader{node_id=\"7\",raft_group=\"0\"}", "storage_db_size_bytes{node_id=\"7\"}",
        "storage_num_keys{node_id=\"7\",shard=\"1\"}", "storage_snapshot_duration_seconds_count",
        "requests_total{node_id=\"7\",command=\"get\",status=\"error\"}",
        "request_duration_seconds_sum{node_id=\"7\",command=\"get\"}",
        "requests_in_flight{node_id=\"7\"}", "cluster_nodes_healthy", "cluster_shards_healthy"}) {
    INFO(name);
    CHECK(found.contains(name));
  }
  CHECK_THAT(page, ContainsSubstring(
                       "requests_total{node_id=\"7\",command=\"unknown\",status=\"error\"} 5\n"));
  CHECK_THAT(page, ContainsSubstring("seshat_has_leader 0\n"));  // the system group has none
}

TEST_CASE("the page never has more than kMaxSeries series", "[admin]") {
  ServerMetrics metrics = one_node();
  std::deque<std::string> names;
  for (std::uint64_t i = 2; i < 1000; ++i) {
    GroupMetrics group;
    group.id = GroupId{i};
    group.commit_index = i;
    group.key_count = 1;
    metrics.node.groups.push_back(group);
    metrics.node.round_trip_histograms[NodeId{i}].add(i);
    metrics.commands.push_back({names.emplace_back("command" + std::to_string(i)), {}, 0});
  }
  const std::string page = render_metrics_page(metrics);
  const std::set<std::string> found = series(page);
  CHECK(found.size() <= kMaxSeries);
  CHECK(found.size() > kMaxSeries / 2);  // the bound is not far too strict
  // The ten busiest groups have their own labels, and the others share one.
  CHECK(found.contains("raft_term{node_id=\"7\",raft_group=\"990\"}"));
  CHECK_FALSE(found.contains("raft_term{node_id=\"7\",raft_group=\"989\"}"));
  CHECK_THAT(
      page,
      ContainsSubstring("storage_num_keys{node_id=\"7\",shard=\"other\"} 1030\n"));  // 42 + 988
}

}  // namespace seshat::admin_metrics_test
