// recorder.hpp - Writes what happens as events, one JSON object in a line (docs/page.md#events).
//
// scripts/build-page makes a page from them, on which you see the nodes move.
#ifndef SESHAT_LEARN_RECORDER_HPP
#define SESHAT_LEARN_RECORDER_HPP

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "checks.hpp"
#include "cluster.hpp"
#include "seshat/add_ons/http/event_line.hpp"
#include "seshat/add_ons/http/event_writer.hpp"

namespace lab {

class Recorder : public Watcher, private seshat::EventSink {
 public:
  explicit Recorder(std::function<std::uint64_t()> now_ms) : now_ms_(std::move(now_ms)) {}

  [[nodiscard]] const std::string& events() const { return events_; }

  void on_start(const Node& node) override {
    const auto time = [this, &node] {
      return seshat::EventWriter::ClockReadings{now_us(), node.clock.at(now_ms_())};
    };
    auto& writer = writers_[node.id];
    seshat::EventSink& sink = *this;
    writer = std::make_unique<seshat::EventWriter>(node.id, time, sink);
    writer->on_group_started(kGroup, *node.raft);
  }
  void on_crash(const Node& node) override { add(line(seshat::EventKind::kCrash, node.id)); }
  void on_change(const Node& node) override { writers_[node.id]->on_raft_step(kGroup, *node.raft); }

  void on_send(const Node& node, const raft::Message& message) override {
    raft::Message copy = message;
    writers_[node.id]->before_message_sent(kGroup, copy);
  }
  void on_receive(const Node& node, const raft::Message& message) override {
    writers_[node.id]->on_message_received(kGroup, message);
  }
  void on_lose(const raft::Message& message, std::string_view why) override {
    seshat::EventLine lost = line(seshat::EventKind::kLost);
    lost.add("id", seshat::message_id(kGroup, message)).add("from", message.from);
    lost.add("to", message.to).add("message", seshat::message_type_name(message)).add("why", why);
    add(std::move(lost));
  }

  void on_request(const Request& request) override {
    writers_[request.node]->set_client_request_number(request.value ? request.number : 0);
    seshat::EventLine asked = line(seshat::EventKind::kRequest, request.node);
    asked.add("client", std::uint64_t{1}).add("request", request.number);
    add(std::move(asked.add("text", request.text())));
  }
  void on_answer(const Request& request) override {
    const bool ok = request.state == Request::State::kAnswered;
    seshat::EventLine reply = line(seshat::EventKind::kReply, request.node);
    reply.add("client", std::uint64_t{1}).add("request", request.number).add("ok", ok);
    reply.add("text", request.answer).add("took", now_ms_() - request.sent_ms);
    add(std::move(reply));
  }

  void on_network(const std::vector<std::vector<NodeId>>& sides) override {
    std::string json;
    for (const std::vector<NodeId>& side : sides) {
      json += json.empty() ? "[" : ",[";
      for (std::size_t i = 0; i < side.size(); ++i) {
        json += (i == 0 ? "" : ",") + std::to_string(side[i].value);
      }
      json += ']';
    }
    seshat::EventLine partition = line(seshat::EventKind::kPartition);
    add(std::move(partition.add_json("sides", "[" + json + "]")));
  }
  void on_violation(const Violation& violation) {
    seshat::EventLine broken = line(seshat::EventKind::kViolation);
    add(std::move(broken.add("property", violation.property).add("text", violation.text)));
  }

 private:
  static constexpr raft::GroupId kGroup{1};

  void write(seshat::EventKind /*kind*/, std::string_view line) override {
    events_.append(line) += '\n';
  }
  [[nodiscard]] std::uint64_t now_us() const { return now_ms_() * 1000; }
  [[nodiscard]] seshat::EventLine line(seshat::EventKind kind, NodeId node = {}) const {
    return {now_us(), {node}, kind};
  }
  void add(seshat::EventLine line) { events_.append(line.finish()) += '\n'; }

  std::function<std::uint64_t()> now_ms_;
  std::map<NodeId, std::unique_ptr<seshat::EventWriter>> writers_;
  std::string events_;
};

}  // namespace lab

#endif  // SESHAT_LEARN_RECORDER_HPP
