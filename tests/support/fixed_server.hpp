// A ServerControl with fixed answers, for tests of commands and connections.
#ifndef SESHAT_TESTS_SUPPORT_FIXED_SERVER_HPP
#define SESHAT_TESTS_SUPPORT_FIXED_SERVER_HPP

#include <cstdint>
#include <deque>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/source.hpp"
#include "seshat/server/control.hpp"

namespace seshat::tests {

// The test decides when a backup begins, and which records it has.
struct FakeBackups final : AddOnPart, BackupSource {
  void begin_backup(const std::function<void(Result<StartedBackup>)>& done) override {
    to_begin.push_back(done);
  }
  void begin_next(std::uint64_t id) {
    const auto done = to_begin.front();
    to_begin.pop_front();
    done(StartedBackup{id, {}});
  }
  void read_next_records(std::uint64_t /*id*/,
                         const std::function<void(Result<std::string>)>& done) override {
    const std::string piece = pieces.empty() ? "" : pieces.front();
    if (!pieces.empty()) pieces.pop_front();
    done(piece);
  }
  void include_acl_users(std::uint64_t /*id*/) override {}
  void end_backup(std::uint64_t id) override { ended.push_back(id); }
  void start_bgsave() override { save.is_running = true; }
  [[nodiscard]] const BgsaveStatus& save_status() const override { return save; }
  [[nodiscard]] SqlState sql_state() const override { return SqlState::kNone; }

  std::deque<std::function<void(Result<StartedBackup>)>> to_begin;
  std::deque<std::string> pieces;
  std::vector<std::uint64_t> ended;
  BgsaveStatus save;
};

// Three nodes, of which 1 is this one and 2 leads; 3 is down.
class FixedServer : public ServerControl {
 public:
  FixedServer() {
    add_on_parts.push_back(&backups);
    shown.self = NodeId{1};
    shown.epoch = Term{7};
    shown.has_any_leader = true;
    for (std::uint16_t id = 1; id <= 3; ++id) {
      const auto port = static_cast<std::uint16_t>(6378 + id);
      const auto peer_port = static_cast<std::uint16_t>(7378 + id);
      shown.nodes.push_back({NodeId{id}, "10.0.0." + std::to_string(id), port, peer_port, id == 2});
    }
    shown.shards = {{{{0, 16383}}, NodeId{2}, true, {NodeId{1}, NodeId{2}, NodeId{3}}}};
  }
  [[nodiscard]] Topology topology() const override { return shown; }
  [[nodiscard]] ClusterStatus cluster_status() const override { return status; }
  void append_info(std::string_view section, std::string& out) const override {
    out += "about:" + std::string(section) + "\r\n";
  }
  [[nodiscard]] std::vector<std::pair<std::string, std::string>> settings() const override {
    return {{"appendonly", "yes"}, {"maxclients", "10000"}, {"save", ""}};
  }
  void for_each_session(const std::function<void(const Session&)>& visit) const override {
    for (const Session* session : sessions) visit(*session);
  }
  [[nodiscard]] std::uint64_t now_ms() const override { return clock_ms; }
  [[nodiscard]] std::uint64_t now_us() const override { return clock_us += tick_us; }
  [[nodiscard]] std::uint64_t unix_time_us() const override { return 1'700'000'000'123'456; }
  [[nodiscard]] std::optional<std::size_t> caught_up_replica_count(GroupId) const override {
    return replicas;
  }
  [[nodiscard]] std::optional<std::string> change_settings(
      std::span<const std::string_view> names_and_values) override {
    changed.assign(names_and_values.begin(), names_and_values.end());
    return change_error;
  }
  // None of these is closed, but for `self`.
  std::size_t kill_sessions(const std::function<bool(const Session&)>& matches,
                            Session& self) override {
    killed.clear();
    for (const Session* session : sessions) {
      if (!matches(*session)) continue;
      killed.push_back(session->id);
      if (session == &self) self.close_after_reply = true;
    }
    return killed.size();
  }
  void on_pause_changed() override { ++pause_changes; }
  std::size_t publish(const PublishedMessage& message) override {
    published.push_back(std::string(message.is_sharded ? "shard " : "") +
                        std::string(message.channel) + ": " + std::string(message.text));
    return on_publish ? on_publish(message) : 0;
  }
  [[nodiscard]] bool try_subscribe_to_peers() override { return hears_others; }
  void query_peer_subscriber_counts(
      const std::string& question,
      const std::function<void(const EncodedPeerResponses&)>& done) override {
    questions.push_back(question);
    done(answer ? EncodedPeerResponses{answer(question)} : EncodedPeerResponses{});
  }
  void shut_down() override { is_shutting_down = true; }

  std::vector<std::string> questions;                     // for other nodes
  std::function<std::string(const std::string&)> answer;  // of the only other node
  Topology shown;
  ClusterStatus status;
  std::vector<const Session*> sessions;
  std::uint64_t clock_ms = 100'000;
  mutable std::uint64_t clock_us = 0;
  std::uint64_t tick_us = 0;  // passes each time somebody looks
  std::optional<std::size_t> replicas;
  std::vector<std::string> changed;  // CONFIG SET
  std::optional<std::string> change_error;
  std::vector<std::uint64_t> killed;  // CLIENT KILL
  std::size_t pause_changes = 0;
  std::vector<std::string> published;  // PUBLISH and SPUBLISH
  std::function<std::size_t(const PublishedMessage&)> on_publish;
  bool hears_others = true;
  FakeBackups backups;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_FIXED_SERVER_HPP
