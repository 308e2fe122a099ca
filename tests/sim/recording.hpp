// Records a run as events (docs/page.md), so that it can be looked at.
//
//   EventWriter of each node, network, faults, clients ──> Recording ──> select() ──> a file
//
// Events are kept in parts of one second. Each part also has a summary of the state before it, so that
// a file can begin with any part. Recording has no influence on the run.
#ifndef SESHAT_TESTS_SIM_RECORDING_HPP
#define SESHAT_TESTS_SIM_RECORDING_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/http/event_line.hpp"
#include "seshat/add_ons/http/event_writer.hpp"
#include "seshat/format/records.hpp"

namespace seshat::sim {

class Recording final : public EventSink {
 public:
  using Sides = std::vector<std::vector<NodeId>>;

  // Of all groups, or only of the one with clients' data.
  explicit Recording(bool all_groups = false) : all_groups_(all_groups) {}

  [[nodiscard]] bool includes(GroupId group) const {
    return all_groups_ || group == kFirstDataGroup;
  }

  // ---- what happens
  void write(EventKind /*kind*/, std::string_view line) override {
    Part& part = parts_.back();
    std::string& to = writes_summary_ ? part.summary : part.events;
    to.append(line) += '\n';
  }
  void node(std::uint64_t now_us, NodeId node, EventKind kind) {  // kCrash or kStop
    write(EventLine(now_us, {node}, kind));
  }
  void fault(std::uint64_t now_us, const std::string& text) {
    write(EventLine(now_us, {}, EventKind::kFault).add("text", text));
  }
  // `packet`: its number, for --deliver.
  void lost(std::uint64_t now_us, const PeerMessage& message, std::uint64_t packet,
            const char* why) {
    if (!includes(message.group)) return;
    EventLine line(now_us, {}, EventKind::kLost);
    line.add("id", message_id(message.group, message.message));
    line.add("from", message.message.from).add("to", message.message.to);
    line.add("message", message_type_name(message.message)).add("why", why);
    write(packet == 0 ? line : line.add("packet", packet));
  }
  // Nodes on the same side reach each other in both directions.
  void partition(std::uint64_t now_us, const Sides& sides) {
    if (sides == sides_) return;
    const bool is_new = sides.size() > 1 || sides_.size() > 1;
    sides_ = sides;
    if (is_new) write_partition(now_us);
  }
  // Returns the number of the request, for the reply and for the entry that it appends.
  std::uint64_t request(std::uint64_t now_us, std::uint64_t client, NodeId node,
                        const std::string& text) {
    EventLine line(now_us, {node}, EventKind::kRequest);
    line.add("client", client).add("request", ++requests_).add("text", text);
    write(line);
    return requests_;
  }
  struct Answer {
    std::uint64_t client;
    std::uint64_t request;
    bool ok;
    std::string text;
  };
  void reply(std::uint64_t now_us, NodeId node, std::uint64_t asked_us, const Answer& answer) {
    EventLine line(now_us, {node}, EventKind::kReply);
    line.add("client", answer.client).add("request", answer.request).add("ok", answer.ok);
    write(line.add("text", answer.text).add_time_as_ms("took", now_us - asked_us));
  }
  void violation(std::uint64_t now_us, const std::string& property, const std::string& text,
                 std::optional<GroupId> group = {}) {
    is_violated_ = true;
    if (group && !includes(*group)) group.reset();  // its events are not here
    EventLine line(now_us, {.group = group}, EventKind::kViolation);
    write(line.add("property", property).add("text", text));
  }

  // When the last part began, at least.
  [[nodiscard]] std::uint64_t last_us() const { return (parts_.size() - 1) * kPartUs; }

  // ---- parts
  [[nodiscard]] std::uint64_t next_part_us() const { return parts_.size() * kPartUs; }
  // `summarize` writes the state of each node.
  void begin_part(std::uint64_t now_us, const std::function<void()>& summarize) {
    while (next_part_us() <= now_us) parts_.emplace_back();
    writes_summary_ = true;
    if (sides_.size() > 1) write_partition(now_us);
    summarize();
    writes_summary_ = false;
  }

  struct Selection {
    std::optional<std::uint64_t> from_seconds = {};
    std::optional<std::uint64_t> seconds = {};
    std::size_t max_size_bytes = 9 << 20;
  };
  // Lines of JSON. By default what led to a violation, or the beginning of a run without one.
  [[nodiscard]] std::string select(const Selection& selection) const {
    const std::size_t most = std::max<std::uint64_t>(selection.seconds.value_or(parts_.size()), 1);
    const bool from_end = is_violated_ && !selection.from_seconds;
    std::size_t first = parts_.size() - 1;
    if (!from_end) first = std::min<std::size_t>(selection.from_seconds.value_or(0), first);
    std::size_t end = first + 1;
    std::size_t size_bytes = parts_[first].events.size();
    const auto fits = [&](const Part& part) {
      size_bytes += part.events.size();
      return end - first < most && size_bytes <= selection.max_size_bytes;
    };
    while (from_end && first > 0 && fits(parts_[first - 1])) --first;
    while (!from_end && end < parts_.size() && fits(parts_[end])) ++end;
    std::string lines = parts_[first].summary;
    for (std::size_t i = first; i < end; ++i) lines += parts_[i].events;
    return lines;
  }

 private:
  static constexpr std::uint64_t kPartUs = 1'000'000;

  struct Part {
    std::string summary = {};
    std::string events = {};
  };

  void write(EventLine line) { write(EventKind::kFault, line.finish()); }
  void write_partition(std::uint64_t now_us) {
    std::string json = "[";
    for (const std::vector<NodeId>& side : sides_) {
      if (json.size() > 1) json += ',';
      json += event_detail::node_ids_json(side);
    }
    write(EventLine(now_us, {}, EventKind::kPartition).add_json("sides", json + "]"));
  }

  bool all_groups_;
  std::vector<Part> parts_ = std::vector<Part>(1);
  bool writes_summary_ = false;
  bool is_violated_ = false;
  Sides sides_;
  std::uint64_t requests_ = 0;
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_RECORDING_HPP
