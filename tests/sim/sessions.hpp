// Clients' connections to one process: the daemon's own Connection (requests as bytes, MULTI, EXEC,
// WATCH, the command table) over the simulated node.
//
//   SessionRequest: bytes ──> Connection ──> ReplicatedStore: propose, read, times   (requests.hpp)
//                  replies <──────┘
//
// A session belongs to one life of a process: what comes for one that it does not know finds the
// connection broken, and does nothing.
#ifndef SESHAT_TESTS_SIM_SESSIONS_HPP
#define SESHAT_TESTS_SIM_SESSIONS_HPP

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/resp.hpp"
#include "seshat/server/connection.hpp"
#include "seshat/server/requests/remote_reads.hpp"
#include "sim/disk.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

struct SessionReply {
  bool broken = false;  // nothing of it was done: there was no such connection
  std::vector<resp::Value> replies = {};
};

struct SessionRequest {
  std::uint64_t client = 0;
  std::uint64_t connection = 0;  // of this client; a new one takes the place of the one before
  bool opens = false;
  std::uint32_t database = 0;  // that a new connection has selected
  // Of a new connection. Some transactions are larger, and must change nothing.
  std::uint64_t max_transaction_bytes = 26;
  std::string bytes;
  std::size_t replies = 0;                          // that it brings
  std::function<void(const SessionReply&)> answer;  // called once at most
};

// What local commands may ask; no simulated client asks for more than the clock.
class SimulatedServer final : public ServerControl {
 public:
  explicit SimulatedServer(const World& world) : world_(world) {}
  [[nodiscard]] Topology topology() const override { return {}; }
  [[nodiscard]] ClusterStatus cluster_status() const override { return {}; }
  void append_info(std::string_view, std::string&) const override {}
  [[nodiscard]] std::vector<std::pair<std::string, std::string>> settings() const override {
    return {};
  }
  void for_each_session(const std::function<void(const Session&)>&) const override {}
  [[nodiscard]] std::uint64_t now_ms() const override { return world_.now_us() / kMillisecond; }
  [[nodiscard]] std::uint64_t now_us() const override { return world_.now_us(); }
  [[nodiscard]] std::uint64_t unix_time_us() const override { return world_.now_us(); }
  [[nodiscard]] std::optional<std::size_t> caught_up_replica_count(GroupId) const override {
    return {};
  }
  [[nodiscard]] std::optional<std::string> change_settings(
      std::span<const std::string_view>) override {
    return "ERR not here";
  }
  std::size_t kill_sessions(const std::function<bool(const Session&)>&, Session&) override {
    return 0;
  }
  void on_pause_changed() override {}
  std::size_t publish(const PublishedMessage&) override { return 0; }
  [[nodiscard]] bool try_subscribe_to_peers() override { return true; }
  void shut_down() override {}

 private:
  const World& world_;
};

class Sessions final {
 public:
  Sessions(const World& world, ReplicatedStore& store, ServerMode mode)
      : store_(store), server_(world) {
    server_.main_port_mode = mode;
  }
  Sessions(const Sessions&) = delete;
  Sessions& operator=(const Sessions&) = delete;

  [[nodiscard]] RemoteReadHandler& remote_read_handler() { return remote_reads_; }
  void serve(SessionRequest request);
  // Once per iteration: executes new requests and returns the replies.
  void turn();
  // Requests that wait for keys. Returns whether there is more to do for the node.
  bool serve_blocked() { return blocked_.run_wakeups_and_timeouts(store_, server_.now_ms()); }
  // The log has room again.
  void resume_writes();
  // As in server.hpp: requests that need a leader wait until there is one, or none is expected any more.
  void note_election(bool awaits_leader);

 private:
  // For connections with the same limit.
  class Host final : public ConnectionHost {
   public:
    Host(Sessions& sessions, std::uint64_t max_transaction_bytes) : sessions_(sessions) {
      limits_.max_transaction_size_bytes = max_transaction_bytes;
    }
    [[nodiscard]] ReplicatedStore& store() override { return sessions_.store_; }
    [[nodiscard]] ServerControl& control() override { return sessions_.server_; }
    [[nodiscard]] const kv::Limits& limits() const override { return limits_; }
    void schedule_connection(std::uint64_t) override { sessions_.attention_ = true; }
    [[nodiscard]] BlockedClients* blocked_clients() override { return &sessions_.blocked_; }

   private:
    Sessions& sessions_;
    kv::Limits limits_;
  };
  struct Client {
    std::uint64_t number = 0;  // of the connection
    std::unique_ptr<Connection> connection = nullptr;
    std::string input = {};
    std::string output = {};
    resp::ReplyParser parser = resp::ReplyParser(resp::Limits::none());
    SessionReply reply = {};
    std::size_t wanted = 0;
    std::function<void(const SessionReply&)> answer = {};
  };
  void look_at(Client& client);

  ReplicatedStore& store_;
  SimulatedServer server_;
  std::map<std::uint64_t, Host> hosts_;  // by their limits
  std::map<std::uint64_t, Client> clients_;
  std::vector<std::unique_ptr<Connection>> left_;
  BlockedClients blocked_;
  bool attention_ = false;
  Host host_of_remote_reads_{*this, 1 << 20};
  RemoteReadExecutor remote_reads_{host_of_remote_reads_};
};

inline void Sessions::resume_writes() {
  for (auto& [id, client] : clients_) {
    if (client.connection) client.connection->resume_paused_requests();
  }
  attention_ = true;
}

inline void Sessions::note_election(bool awaits_leader) {
  AccessControl& access = server_.access;
  const bool was_awaited = std::exchange(access.should_wait_for_leader, awaits_leader);
  if (was_awaited && !awaits_leader) resume_writes();
}

// A connection that is left stays until nobody holds a Waiter of it.
inline void Sessions::serve(SessionRequest request) {
  std::erase_if(left_,
                [](const auto& connection) { return connection->are_all_requests_answered(); });
  Client& client = clients_[request.client];
  if (request.opens) {
    if (client.connection) {
      client.connection->on_disconnected();
      left_.push_back(std::move(client.connection));
    }
    Session session = server_.new_session();
    session.id = request.connection;
    session.database = request.database;
    client = {};
    client.number = request.connection;
    const std::uint64_t limit = request.max_transaction_bytes;
    Host& host = hosts_.try_emplace(limit, *this, limit).first->second;
    client.connection = std::make_unique<Connection>(host, resp::Limits{}, std::move(session));
  }
  if (client.number != request.connection || !client.connection) {
    SessionReply broken;
    broken.broken = true;
    return request.answer(broken);
  }
  client.input += request.bytes;
  client.wanted = request.replies;
  client.reply = {};
  client.answer = std::move(request.answer);
  attention_ = true;
}

inline void Sessions::turn() {
  remote_reads_.free_answered_reads();
  (void)serve_blocked();
  while (std::exchange(attention_, false)) {
    for (auto& [id, client] : clients_) {
      if (client.connection) look_at(client);
    }
  }
}

inline void Sessions::look_at(Client& client) {
  client.input.erase(0, client.connection->process_input(client.input));
  std::string more;
  client.connection->take_output(more);
  client.output += more;
  std::string_view left = client.output;
  while (!left.empty()) {
    const resp::Status status = client.parser.parse(left);
    left.remove_prefix(client.parser.consumed());
    must(status != resp::Status::kError, "records", "a reply is not RESP");
    if (status != resp::Status::kComplete) break;
    client.reply.replies.push_back(client.parser.take());
  }
  client.output = std::string(left);
  if (!client.answer || client.reply.replies.size() < client.wanted) return;
  const auto answer = std::exchange(client.answer, nullptr);
  answer(client.reply);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_SESSIONS_HPP
