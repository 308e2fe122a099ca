// After every step of random groups, the state that a reader builds from the events equals that of
// the core.
#include "seshat/add_ons/http/event_writer.hpp"

#include <cstdint>
#include <cstdlib>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "support/catch.hpp"
#include "unit/raft/random_group.hpp"

namespace seshat::event_writer_test {
namespace {

using raft::test::Cluster;

constexpr GroupId kGroup = Cluster::kGroup;

// What follows `"name":` in a line; empty: it is not there.
std::string_view after(std::string_view line, std::string_view name) {
  const std::string key = '"' + std::string(name) + "\":";
  const std::size_t at = line.find(key);
  return at == std::string_view::npos ? std::string_view() : line.substr(at + key.size());
}

std::uint64_t number(std::string_view line, std::string_view name) {
  return std::strtoull(std::string(after(line, name)).c_str(), nullptr, 10);
}

std::string text(std::string_view line, std::string_view name) {
  const std::string_view value = after(line, name);
  return value.empty() ? "" : std::string(value.substr(1, value.find('"', 1) - 1));
}

// [[1,2],[3,4]] as rows of numbers.
std::vector<std::vector<std::uint64_t>> table(std::string_view line, std::string_view name) {
  std::vector<std::vector<std::uint64_t>> rows;
  std::string_view value = after(line, name);
  value = value.substr(0, value.starts_with("[]") ? 0 : value.find("]]"));
  for (std::size_t at = 0; at < value.size(); ++at) {
    if (value[at] == '[' && at > 0) rows.emplace_back();
    const bool begins = (value[at] == '[' || value[at] == ',') && at + 1 < value.size() &&
                        value[at + 1] >= '0' && value[at + 1] <= '9';
    if (begins) rows.back().push_back(std::strtoull(&value[at + 1], nullptr, 10));
  }
  return rows;
}

// Knows nothing but the lines.
struct Reader final : EventSink {
  [[nodiscard]] bool wants_event(EventKind /*kind*/) override { return !is_busy; }

  void write(EventKind kind, std::string_view line) override {
    ++count[kind];
    REQUIRE(line.starts_with("{\"time\":"));
    REQUIRE(text(line, "kind") == event_kind_name(kind));
    term = number(line, "term");
    switch (kind) {
      case EventKind::kStart:
      case EventKind::kFullState:
        return read_state(line);
      case EventKind::kFollower:
      case EventKind::kPreCandidate:
      case EventKind::kCandidate:
      case EventKind::kLeader:
        REQUIRE_FALSE(text(line, "why").empty());
        role = text(line, "kind");
        leader = kind == EventKind::kLeader ? number(line, "node") : number(line, "leader");
        if (kind != EventKind::kLeader) progress.clear();
        return;
      case EventKind::kAppended:
        REQUIRE(number(line, "first") == last + 1);
        last = number(line, "last");
        for (std::uint64_t i = number(line, "first"); i <= last; ++i) {
          terms[i] = number(line, "entry_term");
        }
        return;
      case EventKind::kTruncated:
        last = number(line, "from") - 1;
        durable = std::min(durable, last);
        return;
      case EventKind::kDurable:
        durable = number(line, "last");
        return;
      case EventKind::kCommitted:
        committed = number(line, "last");
        return;
      case EventKind::kApplied:
        applied = number(line, "last");
        return;
      case EventKind::kMembers:
        members_since = number(line, "index");
        return;
      case EventKind::kPeerProgress:
        progress = table(line, "peers");
        return;
      case EventKind::kCompacted:
        first = number(line, "first");
        return;
      case EventKind::kSnapshot:
        snapshots.push_back(text(line, "what") + " " + std::to_string(number(line, "to")));
        return;
      default:
        return;
    }
  }

  void read_state(std::string_view line) {
    role = text(line, "role");
    leader = number(line, "leader");
    last = number(line, "last");
    durable = number(line, "durable");
    committed = number(line, "committed");
    applied = number(line, "applied");
    first = number(after(line, "applied"), "first");
    members_since = number(line, "index");
    progress = table(line, "progress");
    terms.clear();
    const auto runs = table(line, "log");
    for (std::size_t i = 0; i < runs.size(); ++i) {
      const std::uint64_t end = i + 1 < runs.size() ? runs[i + 1][0] : last + 1;
      for (std::uint64_t index = runs[i][0]; index < end; ++index) terms[index] = runs[i][1];
    }
  }

  bool is_busy = false;
  std::map<EventKind, std::uint64_t> count;
  std::string role;
  std::uint64_t term = 0;
  std::uint64_t leader = 0;
  std::uint64_t last = 0;
  std::uint64_t durable = 0;
  std::uint64_t committed = 0;
  std::uint64_t applied = 0;
  std::uint64_t first = 0;
  std::uint64_t members_since = 0;
  std::map<std::uint64_t, std::uint64_t> terms;
  std::vector<std::vector<std::uint64_t>> progress;
  std::vector<std::string> snapshots;
};

void check_same(const Reader& reader, const raft::Raft& raft) {
  REQUIRE(reader.term == raft.current_term().value);
  REQUIRE(reader.leader == raft.leader().value);
  REQUIRE(reader.role == event_kind_name(event_detail::event_kind_for_role(raft.role())));
  REQUIRE(reader.last == raft.log().last_index().value);
  REQUIRE(reader.durable == raft.durable_index().value);
  REQUIRE(reader.committed == raft.commit_index().value);
  REQUIRE(reader.applied == raft.last_applied().value);
  REQUIRE(reader.first == raft.first_index().value);
  REQUIRE(reader.members_since == raft.configuration_index().value);
  bool terms_agree = true;
  for (Index i = raft.log().base_index() + 1; i <= raft.log().last_index(); ++i) {
    terms_agree = terms_agree && reader.terms.at(i.value) == raft.log().term_at(i).value;
  }
  REQUIRE(terms_agree);
  if (!raft.is_leader()) return;
  const std::vector<raft::PeerStatus> peers = raft.peers();
  REQUIRE(reader.progress.size() == peers.size());
  for (std::size_t i = 0; i < peers.size(); ++i) {
    REQUIRE(reader.progress[i] ==
            std::vector{peers[i].id.value, peers[i].next_index.value, peers[i].match_index.value});
  }
}

// A node's writer, and the reader of its events.
struct Watcher final : RaftListener {
  Watcher(const Cluster& cluster, raft::test::Node& node)
      : writer(
            node.config.id,
            [&cluster, &node] {
              return EventWriter::ClockReadings{cluster.now * 1000, cluster.clock(node)};
            },
            reader) {}

  void on_raft_step(GroupId group, const raft::Raft& raft) override {
    writer.on_raft_step(group, raft);
    check_same(reader, raft);
    if (++steps % 50 != 0) return;
    writer.start_reporting_group(
        group,
        raft);  // for a reader that begins here; for others it changes nothing
    check_same(reader, raft);
  }
  void on_message_received(GroupId group, const raft::Message& message) override {
    writer.on_message_received(group, message);
  }
  void before_message_sent(GroupId group, raft::Message& message) override {
    writer.before_message_sent(group, message);
  }

  Reader reader;
  EventWriter writer;
  std::uint64_t steps = 0;
};

// Node 1 of three. Events are written when a test calls step().
struct WatchedSolo {
  explicit WatchedSolo(raft::Restored restored = {}, const raft::test::Tweak& tweak = {})
      : node(3, std::move(restored), tweak) {
    writer.on_group_started(kGroup, node.raft);
    node.lead();
    step();
  }
  void step() {
    node.drain();
    writer.on_raft_step(kGroup, node.raft);
  }
  void propose() {
    REQUIRE(node.raft.propose(node.now, raft::test::payload("x")).index != Index{});
    step();
  }

  raft::test::Solo node;
  Reader reader;
  EventWriter writer{
      NodeId{1}, [this] { return EventWriter::ClockReadings{node.now * 1000, node.now}; }, reader};
};

// Watches all nodes of a random run.
struct Watchers {
  raft::test::RunOptions options() {
    raft::test::RunOptions options;
    options.size = 4;
    options.members_change = true;
    options.watch = [this](Cluster& cluster) {
      cluster.started = [this, &cluster](raft::test::Node& node) {
        std::unique_ptr<Watcher>& watcher = of[node.config.id];
        if (!watcher) watcher = std::make_unique<Watcher>(cluster, node);
        watcher->writer.on_group_started(kGroup, *node.raft);
        node.listener = watcher.get();
      };
    };
    return options;
  }
  std::map<NodeId, std::unique_ptr<Watcher>> of;
};

}  // namespace

TEST_CASE("a reader of the events knows the state of every node after every step") {
  std::map<EventKind, std::uint64_t> count;
  for (std::uint64_t seed = 1; seed <= 60; ++seed) {
    INFO("seed " << seed);
    Watchers watchers;
    raft::test::random_run(seed, watchers.options());
    for (const auto& [id, watcher] : watchers.of) {
      for (const auto& [kind, number] : watcher->reader.count) count[kind] += number;
    }
  }
  // Everything that a group can do has happened.
  for (std::size_t i = 0; i <= static_cast<std::size_t>(EventKind::kReceived); ++i) {
    INFO(kEventKindNames[i]);
    CHECK(count[static_cast<EventKind>(i)] > 10);
  }
}

TEST_CASE("a sink that was busy learns with the next events what it has missed") {
  WatchedSolo solo;
  solo.reader.is_busy = true;
  for (int i = 0; i < 5; ++i) solo.propose();
  CHECK(solo.reader.last == 1);
  solo.reader.is_busy = false;
  solo.step();
  check_same(solo.reader, solo.node.raft);
  CHECK(solo.reader.last == 6);
  CHECK(solo.reader.count[EventKind::kAppended] == 2);  // the no-op, and all others together
}

TEST_CASE("entries that are part of a full state are not reported again") {
  WatchedSolo solo;
  solo.reader.is_busy = true;
  solo.propose();
  solo.writer.start_reporting_group(kGroup, solo.node.raft);
  CHECK(solo.reader.last == 2);
  solo.reader.is_busy = false;
  solo.propose();  // the reader checks that each entry follows the last one that it knows
  check_same(solo.reader, solo.node.raft);
}

TEST_CASE("a busy sink gets every snapshot transfer") {
  raft::Restored restored = raft::test::left_with(raft::test::Terms(9, 1), 1);
  restored.applied_index = Index{9};
  WatchedSolo solo(restored, [](raft::Config& config) { config.applied_tail_size_bytes = 0; });
  raft::test::Solo& node = solo.node;
  node.ack(2, 10, 1);
  solo.step();
  node.raft.compacted(Index{8});
  solo.reader.is_busy = true;
  raft::AppendEntriesReply refusal;  // node 3 needs entry 4
  refusal.rejected_index = Index{9};
  refusal.conflict_index = Index{4};
  refusal.round = 1;
  node.from(3, node.raft.current_term().value, refusal);
  solo.step();
  REQUIRE(solo.reader.snapshots == std::vector<std::string>{"sending 3"});
  node.raft.snapshot_ended(node.now, NodeId{3}, {});
  solo.step();
  CHECK(solo.reader.snapshots.back() == "failed 3");
  node.tick_for(100);
  solo.step();
  node.ack(3, 0, 5);
  solo.step();
  CHECK(solo.reader.snapshots.back() == "sending 3");
  node.raft.snapshot_ended(node.now, NodeId{3}, Index{10});
  solo.step();
  node.ack(3, 10, 20);
  solo.reader.is_busy = false;
  solo.step();
  CHECK(solo.reader.snapshots == std::vector<std::string>{"sending 3", "failed 3", "sending 3"});
}

TEST_CASE("the same message has the same id on both sides, and others have other ids") {
  const raft::Message vote{NodeId{1}, NodeId{2}, Term{3}, raft::test::ask_vote(4, 2)};
  raft::Message entries{NodeId{1}, NodeId{2}, Term{3}, raft::test::append(4, 2)};
  const std::string id = message_id(kGroup, entries);
  std::get<raft::AppendEntries>(entries.body).asks_for_times =
      true;  // set by the sender's recorder
  CHECK(message_id(kGroup, entries) == id);
  CHECK(message_id(kGroup, vote) != id);
  std::get<raft::AppendEntries>(entries.body).round = 2;
  CHECK(message_id(kGroup, entries) != id);
  CHECK(message_id(GroupId{2}, vote) != message_id(kGroup, vote));
}

}  // namespace seshat::event_writer_test
