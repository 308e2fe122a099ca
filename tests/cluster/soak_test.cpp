// Three nodes with 12 shards and SQL under constant load for SOAK_SECONDS: memory, files and latency
// must not grow. The test is hidden, and runs with `make soak`.
//
//   |  warm-up  |  middle third  |  last third  |     compares the last third with the middle one
//
// The medians of the thirds are compared, so that short disturbances by other programs do not matter.
#include "soak.hpp"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <cstdio>
#include <cstdlib>
#include <fstream>

#include "harness.hpp"
#include "stall_watch.hpp"

namespace seshat::tests::soak_test {
namespace {

int setting(const char* name, int by_default) {
  const char* value = std::getenv(name);
  return value == nullptr || *value == '\0' ? by_default : std::stoi(value);
}

std::string csv_file() {
  const char* value = std::getenv("SOAK_CSV");
  return value == nullptr || *value == '\0' ? "soak.csv" : value;
}

// In an hour, 1,500 requests per second write 1.8 million values of 550 bytes: 1.1 GB of log on
// each node, and up to 0.3 GB of RocksDB's log. The current values need 11 MB.
constexpr int kKeyCount = 20'000;

// Eight clients with single requests, four with pipelines of 16, one that reconnects often, and one
// with large pipelines. So leaks per connection and per pipeline become visible.
std::vector<Behavior> behaviors() {
  std::vector<Behavior> behaviors(8, Behavior{1});
  behaviors.insert(behaviors.end(), 4, Behavior{16});
  behaviors.push_back({.batch = 1, .batches_per_connection = 5});
  behaviors.push_back({.batch = 1000});
  return behaviors;
}

constexpr int kShards = 12;

// Waits until the leaders are spread evenly. After that, no term may change.
bool has_even_leaders(const Cluster& cluster) {
  const auto leads_its_share = [&](int node) {
    const Info raft = cluster.info(node, "raft").value();
    int led = 0;
    for (int shard = 2; shard < 2 + kShards; ++shard) {  // group 1 has the users
      if (raft.at("raft_group_" + std::to_string(shard) + "_role") == "leader") ++led;
    }
    return led == kShards / 3;
  };
  return eventually(60s, [&] { return std::ranges::all_of(cluster.nodes(), leads_its_share); });
}

// 20 transactions per second from pgbench. Each increments a row, and a key with at_commit.
class SqlLoad {
 public:
  SqlLoad(const Cluster& cluster, Port port) : cluster_(cluster), port_(std::to_string(port)) {
    REQUIRE(eventually(60s, [&] { return query("SELECT 1").done(); }));
    REQUIRE(query("CREATE TABLE counts AS SELECT generate_series(1, 1000) id, 0 n").done());
  }

  void start(int seconds) {
    const std::string script = (cluster_.dir() / "load.sql").string();
    write_text(script,
               "\\set id random(1, 1000)\n"
               "BEGIN;\n"
               "UPDATE counts SET n = n + 1 WHERE id = :id;\n"
               "SELECT seshat.at_commit('INCR', 'count ' || :id);\n"
               "COMMIT;\n");
    pgbench_.emplace(
        std::vector<std::string>{"pgbench", "--host=127.0.0.1", "--port=" + port_, "--no-vacuum",
                                 "--client=2", "--rate=20", "--time=" + std::to_string(seconds),
                                 "--file=" + script},
        cluster_.dir() / "pgbench.log");
  }

  void check() {
    CHECK(pgbench_->wait(60s) == ExitStatus{0, 0});
    const std::string log = read_text(cluster_.dir() / "pgbench.log");
    report(log);
    CHECK_THAT(log, ContainsSubstring("processed: " + query("SELECT sum(n) FROM counts").output));
    CHECK(
        query("SELECT count(*) FROM counts WHERE n <> coalesce(seshat.get('count ' || id)::int, 0)")
            .output == "0\n");
  }

 private:
  [[nodiscard]] Finished query(const std::string& text) const {
    return run({"psql", "--host=127.0.0.1", "--port=" + port_, "-XAtc", text}, 60s);
  }

  const Cluster& cluster_;
  const std::string port_;
  std::optional<Process> pgbench_;
};

// The results since the last sample, and the resources that the nodes use now.
struct Sample {
  double seconds = 0;  // since the start of the load
  double per_second = 0;
  double p50_ms = 0;
  double p99_ms = 0;
  double p999_ms = 0;
  double failures = 0;
  double gap_ms = 0;    // longest time without an acknowledged write
  double stall_ms = 0;  // longest delay of a sleeping thread (StallWatch)
  std::map<int, NodeSample> nodes;
};

struct LoadColumn {
  const char* name;
  double Sample::* member;
};
constexpr std::array<LoadColumn, 8> kLoadColumns{{
    {"seconds", &Sample::seconds},
    {"requests_per_second", &Sample::per_second},
    {"p50_ms", &Sample::p50_ms},
    {"p99_ms", &Sample::p99_ms},
    {"p999_ms", &Sample::p999_ms},
    {"failures", &Sample::failures},
    {"gap_ms", &Sample::gap_ms},
    {"stall_ms", &Sample::stall_ms},
}};

class Soak {
 public:
  Soak(Cluster& cluster, int seconds, int per_second)
      : cluster_(cluster),
        seconds_(seconds),
        csv_(csv_file()),
        load_(cluster, behaviors(), kKeyCount, per_second) {}

  void run();

  [[nodiscard]] const Tally& total() const { return total_; }
  [[nodiscard]] const std::vector<Sample>& samples() const { return samples_; }
  // Medians. Third 0 is the warm-up.
  [[nodiscard]] double node_median(int node, int third, double NodeSample::* member) const;
  [[nodiscard]] double load_median(int third, double Sample::* member) const;
  // The data that went through the write buffers of a node per third. Each write is in the log and
  // in the data.
  [[nodiscard]] double written_mb_a_third() const {
    return 2.0 * static_cast<double>(total_.acknowledged_value_bytes) / 1e6 / 3;
  }

 private:
  template <class Get>
  [[nodiscard]] double median_of(int third, Get get) const;
  [[nodiscard]] Sample take_sample(SteadyClock::time_point begin);
  void write_csv_head();
  void write_csv(const Sample& sample);
  void print(const Sample& sample) const;

  Cluster& cluster_;
  const int seconds_;
  std::ofstream csv_;
  Tally total_;
  std::vector<Sample> samples_;
  StallWatch stalls_;
  SoakLoad
      load_;  // last, because it starts immediately, and must stop before the other members are destroyed
};

void Soak::run() {
  const int every = std::max(1, seconds_ / 120);
  const auto begin = SteadyClock::now();
  write_csv_head();
  for (int second = every; second <= seconds_; second += every) {
    std::this_thread::sleep_until(begin + std::chrono::seconds(second));
    samples_.push_back(take_sample(begin));
    write_csv(samples_.back());
    if (samples_.size() % 2 == 0) print(samples_.back());
  }
  load_.stop();
  load_.read_all();
  total_ += load_.take();
}

Sample Soak::take_sample(SteadyClock::time_point begin) {
  Sample sample;
  sample.gap_ms = static_cast<double>(load_.take_gap().count());
  sample.stall_ms = static_cast<double>(stalls_.take().count());
  Tally tally = load_.take();
  const std::vector<double> latencies = std::exchange(tally.latencies_ms, {});
  total_ += tally;
  const double before = samples_.empty() ? 0 : samples_.back().seconds;
  sample.seconds = std::chrono::duration<double>(SteadyClock::now() - begin).count();
  sample.per_second = static_cast<double>(tally.operations) / (sample.seconds - before);
  sample.p50_ms = quantile(latencies, 0.5);
  sample.p99_ms = quantile(latencies, 0.99);
  sample.p999_ms = quantile(latencies, 0.999);
  sample.failures = static_cast<double>(tally.failures());
  for (const int node : cluster_.nodes()) sample.nodes[node] = sample_node(cluster_, node);
  return sample;
}

void Soak::write_csv_head() {
  for (const LoadColumn& column : kLoadColumns) csv_ << column.name << ',';
  for (const int node : cluster_.nodes()) {
    for (const NodeColumn& column : kNodeColumns)
      csv_ << "node_" << node << '_' << column.name << ',';
  }
  csv_ << "leader" << std::endl;
}

void Soak::write_csv(const Sample& sample) {
  for (const LoadColumn& column : kLoadColumns) csv_ << sample.*column.member << ',';
  for (const auto& [node, values] : sample.nodes) {
    for (const NodeColumn& column : kNodeColumns) csv_ << values.*column.member << ',';
  }
  csv_ << cluster_.leader_now().value_or(0) << std::endl;
}

void Soak::print(const Sample& sample) const {
  std::array<char, 160> text{};
  (void)std::snprintf(text.data(), text.size(),
                      "%5.0f s %6.0f/s  p50 %.2f p99 %.2f p99.9 %.2f ms  gap %.0f ms  failed %.0f",
                      sample.seconds, sample.per_second, sample.p50_ms, sample.p99_ms,
                      sample.p999_ms, sample.gap_ms, sample.failures);
  std::string line = text.data();
  const auto add = [&](const char* name, double NodeSample::* member) {
    line += std::string("  ") + name;
    for (const auto& [node, values] : sample.nodes) {
      line += (node == 1 ? " " : "/") + std::to_string(static_cast<int>(values.*member));
    }
  };
  add("anonymous MB", &NodeSample::anonymous_mb);
  add("sockets", &NodeSample::sockets);
  add("tables", &NodeSample::open_tables);
  add("threads", &NodeSample::threads);
  add("disk MB", &NodeSample::disk_mb);
  report(line);
}

template <class Get>
double Soak::median_of(int third, Get get) const {
  std::vector<double> values;
  for (const Sample& sample : samples_) {
    const int of_sample = static_cast<int>(3 * (sample.seconds - 0.5) / seconds_);
    if (std::min(of_sample, 2) == third) values.push_back(get(sample));
  }
  return median(values);
}

double Soak::node_median(int node, int third, double NodeSample::* member) const {
  return median_of(third, [&](const Sample& sample) { return sample.nodes.at(node).*member; });
}

double Soak::load_median(int third, double Sample::* member) const {
  return median_of(third, [&](const Sample& sample) { return sample.*member; });
}

// ---- Checks -------------------------------------------------------------------------------------

// Besides the write buffers, little may grow with the log: the readers of open tables and their
// index in the cache. The rest of the allowance is for memory that malloc keeps after bursts. In an
// hour, a leak of 30 bytes per request exceeds it.
double allowed_anonymous_mb(double middle, double written_mb_a_third) {
  constexpr double kWriteBuffersMb = 101;  // 96 MiB for all column families
  // They fill and are flushed again and again. The median does not show this if it happens several
  // times per third.
  const bool several_rounds = written_mb_a_third > 4 * kWriteBuffersMb;
  return 1.1 * middle + 32 + (several_rounds ? 0 : kWriteBuffersMb);
}

// A machine that stalls for so long may cause an election. This is not a failure of the nodes.
constexpr double kStallMs = 150;

bool has_stalled(const Sample& sample) { return sample.stall_ms >= kStallMs; }

// Changes of a node's terms without a stall of the machine, and samples without an answer (-1).
std::vector<std::string> elections(const Soak& soak, int node) {
  std::vector<std::string> texts;
  double before = soak.samples().front().nodes.at(node).term;
  for (const Sample& sample : soak.samples()) {
    const double now = sample.nodes.at(node).term;
    if ((now != before && !has_stalled(sample)) || now < 0) {
      texts.push_back("at " + std::to_string(sample.seconds) + " s " + std::to_string(before) +
                      " -> " + std::to_string(now));
    }
    before = now;
  }
  return texts;
}

void check_node(const Soak& soak, int node) {
  const auto middle = [&](double NodeSample::* member) {
    return soak.node_median(node, 1, member);
  };
  const auto last = [&](double NodeSample::* member) { return soak.node_median(node, 2, member); };
  for (const NodeColumn& column : kNodeColumns) {
    report("node ", node, ": ", column.name, " ", middle(column.member), " -> ",
           last(column.member));
  }
  INFO("node " << node);
  const double allowed =
      allowed_anonymous_mb(middle(&NodeSample::anonymous_mb), soak.written_mb_a_third());
  CHECK(last(&NodeSample::anonymous_mb) <= allowed);
  // The client that reconnects and the one that takes samples may be connected or not.
  CHECK(std::abs(last(&NodeSample::sockets) - middle(&NodeSample::sockets)) <= 3);
  // The log gets more tables. During a compaction, old and new tables are open.
  CHECK(last(&NodeSample::open_tables) <= last(&NodeSample::tables) + 8);
  CHECK(last(&NodeSample::other_handles) <= middle(&NodeSample::other_handles) + 4);
  // RocksDB starts threads when it needs them first. In a short run, that can be after the warm-up.
  CHECK(last(&NodeSample::threads) <= middle(&NodeSample::threads) + 2);
  CHECK(elections(soak, node) == std::vector<std::string>{});
}

void check_load(const Soak& soak) {
  const Tally& total = soak.total();
  double worst_gap_ms = 0;
  for (const Sample& sample : soak.samples()) worst_gap_ms = std::max(worst_gap_ms, sample.gap_ms);
  report("p99 ", soak.load_median(1, &Sample::p99_ms), " -> ", soak.load_median(2, &Sample::p99_ms),
         " ms, requests a second ", soak.load_median(1, &Sample::per_second), " -> ",
         soak.load_median(2, &Sample::per_second));
  report("operations ", total.operations, ", acknowledged writes ", total.acknowledged,
         ", unknown ", total.unknown, ", refused ", total.refused, ", connections ",
         total.connections, ", worst gap between acknowledgements ", worst_gap_ms,
         " ms, violations ", total.violations.size());
  CHECK(total.acknowledged > 0);
  CHECK(total.violations == std::vector<std::string>{});
  const auto stalls = std::count_if(soak.samples().begin(), soak.samples().end(), has_stalled);
  report("the machine stalled for ", kStallMs, " ms or more in ", stalls, " of ",
         soak.samples().size(), " windows");
  // Without an election, all requests must succeed.
  if (stalls == 0) {
    CHECK(total.refused == 0);
    CHECK(total.unknown == 0);
  }
  CHECK(worst_gap_ms <= 2000);
  CHECK(soak.load_median(2, &Sample::p99_ms) <= 1.5 * soak.load_median(1, &Sample::p99_ms) + 2);
}

TEST_CASE("under load for SOAK_SECONDS, memory, files, threads and latency stay constant",
          "[.soak]") {
  REQUIRE(std::filesystem::exists("/proc/self/status"));  // Linux
  const int seconds = setting("SOAK_SECONDS", 3600);
  REQUIRE(seconds >= 15);
  // A small cache is full before the warm-up ends. A cache of 256 MB would grow all the time, which
  // looks like a leak.
  Cluster cluster({.started = false,
                   .settings = {{"storage.memory_mb", "128"},
                                {"cluster.shards", std::to_string(kShards)},
                                {"client.mode", "\"standalone\""},
                                {"sql.enabled", "true"}}});
  std::map<int, ReservedPort> sql_ports;
  for (const int node : cluster.nodes()) {
    const std::string address = "127.0.0.1:" + std::to_string(sql_ports[node].number());
    cluster.set_settings(node, {{"sql.addr", '"' + address + '"'}});
  }
  cluster.start_all();
  REQUIRE(cluster.settled());
  SqlLoad sql(cluster, sql_ports[1].number());
  REQUIRE(has_even_leaders(cluster));
  sql.start(seconds);
  Soak soak(cluster, seconds, setting("SOAK_RATE", 1500));
  soak.run();
  sql.check();
  CHECK(cluster.caught_up());
  check_load(soak);
  for (const int node : cluster.nodes()) check_node(soak, node);
}

}  // namespace
}  // namespace seshat::tests::soak_test
