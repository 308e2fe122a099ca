// Which requests are traced, how their steps add up, and what a collector gets.
#include "seshat/server/request_traces.hpp"

#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/http/trace_exporter.hpp"
#include "support/catch.hpp"

namespace seshat::request_traces_test {
namespace {

struct VirtualTime {
  std::uint64_t us = 1'000'000;
  [[nodiscard]] std::chrono::steady_clock::time_point operator()() const {
    return std::chrono::steady_clock::time_point(std::chrono::microseconds(us));
  }
};

struct Node {
  Node() { traces.set_recorder(recorder); }
  // A request that writes nothing. Returns whether it was traced.
  bool run(std::uint64_t took_us, std::uint64_t asked_id = 0) {
    const std::size_t before = traces.recent_traces().size();
    const TraceHandle traced =
        traces.is_enabled() || asked_id != 0 ? traces.maybe_begin_trace(asked_id) : TraceHandle{};
    const std::uint64_t began_us = time.us;
    time.us += took_us;
    if (traced) {
      traces.on_request_answered(
          traced, {.command = "get", .began_at_us = began_us, .ended_at_us = time.us}, time.us);
    }
    traces.finish_pending_traces(time.us);
    return traces.recent_traces().size() != before;
  }

  VirtualTime time;
  RaftRecorder recorder{[this] { return time(); }, NodeId{1}};
  RequestTracer traces;
};

// A write of 1000 us on node 1, with peers 2 and 3, of which the latter has not answered.
std::vector<TraceSpan> steps_of_write() {
  EntryTimes times;
  times.proposed_at_us = 5030;
  times.write_started_at_us = 5110;
  times.synced_at_us = 5800;
  times.committed_at_us = 5700;
  times.applied_at_us = 5900;
  times.peer_round_trips = {{NodeId{2}, 5100, 5700, {500, 400}}, {NodeId{3}, 5105}};
  return build_trace_spans({.command = "set",
                            .began_at_us = 5000,
                            .ended_at_us = 6000,
                            .group = GroupId{1},
                            .log_index = Index{9}},
                           NodeId{1}, {times});
}

// A request on node 1 that took from 5000 to 6000 us.
std::vector<TraceSpan> steps_of_request(std::string_view command, std::vector<RequestPhase> steps) {
  return build_trace_spans(
      {.command = command, .began_at_us = 5000, .ended_at_us = 6000, .is_read = command == "get"},
      NodeId{1}, {{}, std::move(steps)});
}

std::string text_of(const TraceSpan& step) {
  return std::string(2 * step.depth, ' ') + step.name + " " + std::to_string(step.node.value) +
         " " + std::to_string(step.begin_us) + "+" + std::to_string(step.duration_us);
}

std::vector<std::string> lines_of(const std::vector<TraceSpan>& steps) {
  std::vector<std::string> lines;
  for (const TraceSpan& step : steps) lines.push_back(text_of(step));
  return lines;
}

}  // namespace

TEST_CASE("the steps of a write follow each other, and contain the work of other nodes",
          "[traces]") {
  CHECK(lines_of(steps_of_write()) == std::vector<std::string>{
                                          "set 1 0+1000",
                                          "  execute 1 0+30",
                                          "  wait for other writes 1 30+70",
                                          "  replicate 1 100+600",
                                          "    write and fsync 1 110+690",
                                          "    to node 2 1 100+600",
                                          "      write and fsync 2 200+400",
                                          "    to node 3 (no answer yet) 1 105+895",
                                          "  apply 1 700+200",
                                          "  reply 1 900+100",
                                      });
}

TEST_CASE("the steps of a read: whom it asked, what it waited for, and where it read", "[traces]") {
  using Kind = RequestEvent::Kind;
  CHECK(lines_of(steps_of_request("get", {})) ==
        std::vector<std::string>{"get 1 0+1000", "  read from memory 1 0+1000"});
  RequestPhase majority{Kind::kConfirmLeadership, 5010, GroupId{1}, 7};
  majority.peer_round_trips = {{NodeId{2}, 5020, 5400}, {NodeId{3}, 5020}};
  CHECK(lines_of(steps_of_request("get", {majority,
                                          {Kind::kCatchUp, 5410},
                                          {Kind::kReadMemory, 5500},
                                          {Kind::kReadDisk, 5501},
                                          {Kind::kReply, 5990}})) ==
        std::vector<std::string>{
            "get 1 0+1000",
            "  execute 1 0+10",
            "  ask a majority 1 10+400",
            "    to node 2 1 20+380",
            "    to node 3 (no answer yet) 1 20+980",
            "  apply earlier writes 1 410+90",
            "  read from memory 1 500+1",
            "  read from disk 1 501+489",
            "  reply 1 990+10",
        });
}

TEST_CASE("the leader's steps of a forwarded request stay within the time until its answer",
          "[traces]") {
  using Kind = RequestEvent::Kind;
  RequestPhase forward{Kind::kForward, 5100};
  forward.leader_spans = {{"on the leader", NodeId{2}, 0, 0, 600},
                          {"execute", NodeId{2}, 1, 0, 10},
                          {"replicate", NodeId{2}, 1, 10, 9'999}};
  CHECK(lines_of(steps_of_request("set", {forward, {Kind::kReply, 5900}})) ==
        std::vector<std::string>{
            "set 1 0+1000",
            "  execute 1 0+100",
            "  forward to the leader 1 100+800",
            "    on the leader 2 200+600",
            "      execute 2 200+10",
            "      replicate 2 210+590",
            "  reply 1 900+100",
        });
}

TEST_CASE("times that are missing or contradict each other do not break the sum", "[traces]") {
  EntryTimes times;
  times.proposed_at_us = 90;
  times.committed_at_us = 500;  // after the end
  times.peer_round_trips = {{NodeId{2}, 120, 130, {4'000'000, 4'000'000}}};
  const std::vector<TraceSpan> steps = build_trace_spans(
      {.command = "set", .began_at_us = 100, .ended_at_us = 200}, NodeId{1}, {times});
  std::uint64_t sum_us = 0;
  for (const TraceSpan& step : steps) sum_us += step.depth == 1 ? step.duration_us : 0;
  CHECK(sum_us == 100);
  CHECK(steps.at(0).duration_us == 100);
}

TEST_CASE("nothing is traced by default, one in N or slow requests if set", "[traces]") {
  Node node;
  CHECK_FALSE(node.traces.is_enabled());
  node.traces.set_sampling_and_slow_threshold(3, 0);
  CHECK(node.traces.is_enabled());
  std::vector<bool> traced;
  for (int i = 0; i < 6; ++i) traced.push_back(node.run(10));
  CHECK(traced == std::vector<bool>{false, false, true, false, false, true});
  node.traces.set_sampling_and_slow_threshold(0, 5);
  CHECK(node.recorder.is_listening);
  CHECK_FALSE(node.run(4'999));
  CHECK(node.run(5'000));
  node.traces.set_sampling_and_slow_threshold(0, 0);
  CHECK_FALSE(node.traces.is_enabled());
  CHECK_FALSE(node.recorder.is_listening);
}

TEST_CASE("a client that asks gets a trace, with the id that it was given", "[traces]") {
  Node node;
  const std::uint64_t id = node.traces.new_trace_id();
  CHECK(node.run(10, id));
  CHECK(node.traces.recent_traces().front().id == id);
  CHECK_FALSE(node.traces.is_enabled());
  CHECK_FALSE(node.recorder.is_listening);
}

TEST_CASE("a peer that does not answer delays the trace of a write, but not forever", "[traces]") {
  Node node;
  node.traces.set_sampling_and_slow_threshold(1, 0);
  const TraceHandle traced = node.traces.maybe_begin_trace(0);
  raft::AppendEntries append;
  append.entries.emplace_back().index = Index{9};
  raft::Message message{NodeId{1}, NodeId{2}, Term{1}, append};
  node.recorder.before_message_sent(GroupId{1}, message);
  node.traces.on_request_answered(traced,
                                  {.command = "set",
                                   .began_at_us = node.time.us,
                                   .ended_at_us = node.time.us,
                                   .group = GroupId{1},
                                   .log_index = Index{9}},
                                  node.time.us);
  node.traces.finish_pending_traces(node.time.us);
  node.traces.finish_pending_traces(node.time.us + RequestTracer::kPeerTimeoutUs - 1);
  CHECK(node.traces.has_pending_traces());
  node.traces.finish_pending_traces(node.time.us + RequestTracer::kPeerTimeoutUs);
  CHECK_FALSE(node.traces.has_pending_traces());
  CHECK(node.traces.recent_traces().size() == 1);
}

TEST_CASE("the number of samples in a second is bounded", "[traces]") {
  Node node;
  node.traces.set_sampling_and_slow_threshold(1, 0);
  std::uint64_t traced = 0;
  for (std::uint64_t i = 0; i < 2 * RequestTracer::kMaxTracesPerSecond; ++i) {
    const TraceHandle wanted = node.traces.maybe_begin_trace(0);
    node.traces.on_request_answered(
        wanted, {.command = "get", .began_at_us = node.time.us, .ended_at_us = node.time.us},
        node.time.us);
  }
  node.traces.on_trace_complete = [&](const RequestTrace&) { ++traced; };
  node.traces.finish_pending_traces(node.time.us);
  CHECK(traced == RequestTracer::kMaxTracesPerSecond);
  CHECK(node.traces.recent_traces().size() <= RequestTracer::kMaxRecentTraces);
}

TEST_CASE("OTLP: one resource for each node, and spans that name their parents", "[traces]") {
  RequestTrace trace{.id = 5, .started_at_us = 1'000'000, .command = "set", .group = GroupId{1}};
  trace.log_index = Index{9};
  trace.spans = {{"set", NodeId{1}, 0, 0, 50},
                 {"to node 2", NodeId{1}, 1, 10, 30},
                 {"write and fsync", NodeId{2}, 2, 20, 10}};
  const std::string json = encode_otlp_json(std::vector{trace}, 0xAB);
  const std::string id = R"("traceId":"00000000000000ab0000000000000005",)";
  CHECK_THAT(json, StartsWith(R"({"resourceSpans":[{"resource":{"attributes":[)"
                              R"({"key":"service.name","value":{"stringValue":"seshat"}},)"
                              R"({"key":"service.instance.id","value":{"stringValue":"1"}}]},)"));
  CHECK_THAT(json, ContainsSubstring("{" + id +
                                     R"("spanId":"0000000000000001","name":"set","kind":2,)"
                                     R"("startTimeUnixNano":"1000000000",)"
                                     R"("endTimeUnixNano":"1000050000",)"));
  CHECK_THAT(json, ContainsSubstring("{" + id +
                                     R"("spanId":"0000000000000003",)"
                                     R"("parentSpanId":"0000000000000002",)"
                                     R"("name":"write and fsync","kind":1,)"));
  CHECK_THAT(json, ContainsSubstring(R"("service.instance.id","value":{"stringValue":"2"}})"));
}

}  // namespace seshat::request_traces_test
