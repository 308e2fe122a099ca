// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/event_line.hpp - one event as a line of JSON, for people who watch a cluster.
//
//   {"time":1204.5,"node":2,"group":1,"term":7,"kind":"leader","why":"...","paper":"5.2"}
//
// docs/page.md describes all event kinds and their fields. EventWriter (add_ons/http/event_writer.hpp)
// writes the events of a Raft group. The simulator and the event loop write the others, like this:
//
//   EventLine line(now_us, {.node = NodeId{2}}, EventKind::kCrash);
//   sink.write(EventKind::kCrash, line.finish());
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_HTTP_EVENT_LINE_HPP
#define SESHAT_ADD_ONS_HTTP_EVENT_LINE_HPP

#include <array>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/log.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

enum class EventKind : std::uint8_t {
  // Events about the Raft state of a node in one group
  kStart,
  kFullState,
  kFollower,
  kPreCandidate,
  kCandidate,
  kLeader,
  kElectionTimer,
  kVoteGiven,
  kVoteRefused,
  kAppended,
  kTruncated,
  kDurable,
  kCommitted,
  kApplied,
  kPeerProgress,
  kLease,
  kMembers,
  kSnapshot,
  kCompacted,
  // Events about Raft messages
  kSent,
  kReceived,
  kLost,
  // Failures of nodes and of the network
  kCrash,
  kStop,
  kPartition,
  kFault,
  // Events about client requests
  kRequest,
  kReply,
  // Events that only a real cluster emits, not the simulator
  kClusterTopology,  // the members' addresses and the shards
  kRequestStats,     // request rates and latencies, once a second
  kMissedEvents,     // the number of events that the reader has missed
  // A correctness check has failed
  kViolation,
};

// The name of each event kind in JSON, indexed by EventKind.
inline constexpr std::array<std::string_view, 32> kEventKindNames = {
    "start",      "state",        "follower", "pre_candidate", "candidate", "leader",    "timer",
    "vote_given", "vote_refused", "appended", "truncated",     "durable",   "committed", "applied",
    "progress",   "lease",        "members",  "snapshot",      "compacted", "sent",      "received",
    "lost",       "crash",        "stop",     "partition",     "fault",     "request",   "reply",
    "cluster",    "figures",      "left_out", "violation"};
static_assert(kEventKindNames.size() == static_cast<std::size_t>(EventKind::kViolation) + 1);

[[nodiscard]] constexpr std::string_view event_kind_name(EventKind kind) {
  return kEventKindNames[static_cast<std::size_t>(kind)];
}

// Receives each event as a line of JSON.
class EventSink {
 public:
  // Returns whether the sink wants an event of this kind now. A writer calls this before it formats
  // the line, so that a busy node does not format lines that would be dropped.
  [[nodiscard]] virtual bool wants_event(EventKind /*kind*/) { return true; }
  // Receives one event as a JSON object without a line break. `line` is valid only during the call.
  virtual void write(EventKind kind, std::string_view line) = 0;

 protected:
  ~EventSink() = default;
};

// The node, group and term in which an event happened. Unset fields are left out of the line.
struct EventContext {
  NodeId node = {};
  std::optional<GroupId> group = {};
  Term term = {};
};

// Builds the one-line JSON object that describes an event.
class EventLine {
 public:
  EventLine(std::uint64_t time_us, const EventContext& context, EventKind kind) {
    text_ = R"({"time":)";
    append_us_as_ms(time_us);
    if (context.node != NodeId{}) add("node", context.node);
    if (context.group) add("group", *context.group);
    if (context.group) add("term", context.term);
    add("kind", event_kind_name(kind));
  }

  EventLine& add(std::string_view name, std::string_view value) {
    append_field_name(name);
    append_json_string(text_, value);
    return *this;
  }
  EventLine& add(std::string_view name, const char* value) {
    return add(name, std::string_view(value));
  }
  template <std::same_as<bool> T>
  EventLine& add(std::string_view name, T value) {
    return add_json(name, value ? "true" : "false");
  }
  template <std::unsigned_integral T>
    requires(!std::same_as<T, bool>)
  EventLine& add(std::string_view name, T value) {
    return add_json(name, std::to_string(value));
  }
  // Adds a field whose value is a Term, Index, NodeId or GroupId.
  template <class Tag>
  EventLine& add(std::string_view name, raft::Number<Tag> number) {
    return add(name, number.value);
  }
  // Adds a field whose value is already formatted as JSON.
  EventLine& add_json(std::string_view name, std::string_view json) {
    append_field_name(name);
    text_ += json;
    return *this;
  }
  // Adds a field with a time, converted to milliseconds.
  EventLine& add_time_as_ms(std::string_view name, std::uint64_t time_us) {
    append_field_name(name);
    append_us_as_ms(time_us);
    return *this;
  }

  // Closes the JSON object and returns the line. The optional `paper_section` cites the section of
  // the Raft paper ("5.2") or thesis ("thesis 9.6") that explains the event.
  [[nodiscard]] std::string_view finish(std::string_view paper_section = {}) {
    if (!paper_section.empty()) add("paper", paper_section);
    text_ += '}';
    return text_;
  }

 private:
  void append_field_name(std::string_view name) {
    text_ += ",\"";
    text_ += name;
    text_ += "\":";
  }
  // Appends `us` as milliseconds, with up to three decimals and no trailing zeros.
  void append_us_as_ms(std::uint64_t us) {
    text_ += std::to_string(us / 1000);
    std::string decimals = std::to_string(1000 + us % 1000);
    decimals[0] = '.';
    while (decimals.back() == '0') decimals.pop_back();
    if (decimals.size() > 1) text_ += decimals;
  }

  std::string text_;
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_EVENT_LINE_HPP
