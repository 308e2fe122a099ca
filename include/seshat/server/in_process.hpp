// SPDX-License-Identifier: Apache-2.0
// seshat/server/in_process.hpp - requests of the program that embeds the server, without a socket.
//
//   submit_requests() ──> its own Connection ──> ReplyCallback, once all replies are complete
//
// Each call has its own connection, so calls do not wait for each other.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_IN_PROCESS_HPP
#define SESHAT_SERVER_IN_PROCESS_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/kv.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/connection.hpp"
#include "seshat/server/control.hpp"

namespace seshat {

// Executes Redis requests from the program that embeds the server, without a socket.
class InProcessClients final : private ConnectionHost {
 public:
  using ReplyCallback = std::function<void(std::string replies)>;

  explicit InProcessClients(ConnectionHost& parent_host) : parent_host_(parent_host) {}

  // Queues `encoded_requests`, which must be complete RESP requests. A later serve() calls
  // `on_replies` with the replies.
  void submit_requests(std::string&& encoded_requests, const resp::Limits& limits,
                       ReplyCallback&& on_replies) {
    Session session = parent_host_.control().new_session();
    session.id = next_client_id_++;
    session.address = session.local_address = "127.0.0.1:0";
    session.can_subscribe = false;
    session.database_count = parent_host_.store().routing_table().database_count();
    const std::uint64_t id = session.id;
    ConnectionHost& host = *this;
    clients_.try_emplace(id, host, limits, std::move(session), std::move(encoded_requests),
                         std::move(on_replies));
    ready_client_ids_.push_back(id);
  }
  // Executes queued requests. Runs each ReplyCallback once all of its replies are complete. Call
  // serve() at the end of each iteration of the event loop.
  void serve() {
    while (!ready_client_ids_.empty()) {
      for (const std::uint64_t id : std::exchange(ready_client_ids_, {})) serve(id);
    }
  }
  // Makes the next serve() retry paused requests.
  void on_pause_changed() {
    for (auto& [id, client] : clients_) {
      if (!client.connection.is_paused()) continue;
      client.connection.resume_paused_requests();
      ready_client_ids_.push_back(id);
    }
  }
  [[nodiscard]] bool is_idle() const { return clients_.empty(); }

 private:
  // The connection and buffers for one call of submit_requests().
  struct Client {
    Client(ConnectionHost& host, const resp::Limits& limits, Session session,
           std::string encoded_requests, ReplyCallback callback)
        : connection(host, limits, std::move(session)),
          input(std::move(encoded_requests)),
          on_replies(std::move(callback)) {}

    Connection connection;
    std::string input;
    std::size_t consumed_bytes = 0;
    std::string replies;
    ReplyCallback on_replies;
  };

  void serve(std::uint64_t id) {
    const auto found = clients_.find(id);
    if (found == clients_.end()) return;
    Client& client = found->second;
    Connection& connection = client.connection;
    while (client.consumed_bytes < client.input.size() && connection.can_process_input()) {
      client.consumed_bytes +=
          connection.process_input(std::string_view(client.input).substr(client.consumed_bytes));
    }
    for (std::string output_block; !connection.peek_output().empty();
         client.replies += output_block) {
      connection.take_output(output_block);
    }
    const bool is_input_done =
        client.consumed_bytes == client.input.size() || connection.is_closing();
    if (!is_input_done || !connection.are_all_requests_answered()) return;
    const ReplyCallback on_replies = std::move(client.on_replies);
    std::string replies = std::move(client.replies);
    clients_.erase(found);
    on_replies(std::move(replies));
  }

  [[nodiscard]] ReplicatedStore& store() override { return parent_host_.store(); }
  [[nodiscard]] ServerControl& control() override { return parent_host_.control(); }
  [[nodiscard]] const kv::Limits& limits() const override { return parent_host_.limits(); }
  void schedule_connection(std::uint64_t connection_id) override {
    ready_client_ids_.push_back(connection_id);
  }
  void on_acl_users_changed() override { parent_host_.on_acl_users_changed(); }
  [[nodiscard]] BlockedClients* blocked_clients() override {
    return parent_host_.blocked_clients();
  }

  ConnectionHost& parent_host_;
  std::map<std::uint64_t, Client> clients_;  // keyed by session id
  // The id of the next in-process client. The ids start far above the ids of socket clients, so
  // that CLIENT UNBLOCK can't hit the wrong client.
  std::uint64_t next_client_id_ = std::uint64_t{1} << 62;
  // Clients that the next serve() handles; an id may appear twice.
  std::vector<std::uint64_t> ready_client_ids_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_IN_PROCESS_HPP
