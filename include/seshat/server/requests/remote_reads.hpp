// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/remote_reads.hpp - executes reads for nodes that have no replica.
//
//   the client's node                this node
//   ReadRequest ─── RemoteRead ────> execute_read() ──> RemoteReadRequest
//   the reply   <── RemoteReply ────────────────────────────────┘
//
// The client's node checks the permissions, stores the watched keys, and blocks the client if a
// blocking read finds nothing.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_REMOTE_READS_HPP
#define SESHAT_SERVER_REQUESTS_REMOTE_READS_HPP

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/server/commands.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read.hpp"

namespace seshat {

// Executes the reads that other nodes forward because they have no replica of the shard.
class RemoteReadExecutor final : public RemoteReadHandler, private ConnectionHost {
 public:
  explicit RemoteReadExecutor(ConnectionHost& parent_host) : parent_host_(parent_host) {}

  // Executes the request in `encoded_read`, and passes the reply to `waiter`.
  void execute_read(GroupId group, const std::string& encoded_read, Waiter& waiter) override {
    RemoteRead read;
    const bool is_valid_read =
        protobuf::decode<proto::RemoteRead>(encoded_read, read) && read.database < kMaxDatabases;
    const Command* command =
        is_valid_read ? find_command_by_full_name(all_commands(), read.command_name) : nullptr;
    if (is_valid_read && read.command_name == versioned_read::kVersionedReadCommand.name)
      command = &versioned_read::kVersionedReadCommand;
    if (is_valid_read && read.command_name == kReadOnlyTransactionCommand.name)
      command = &kReadOnlyTransactionCommand;
    if (command == nullptr || command->read == nullptr ||
        !has_valid_arity(*command, read.args.size())) {
      return waiter.on_failed(Refusal::kNotLeader);
    }
    ConnectionHost& host = *this;
    const std::uint64_t id = ++last_client_id_;
    RemoteClientProxy& client =
        client_proxies_.try_emplace(id, host, id, std::move(read), waiter).first->second;
    auto& request = client.requests.add<RemoteReadRequest>(command, 0, 0, client);
    request.route = {group, client.read.slot,         client.read.database, client.read.scope,
                     true,  client.read.routing_epoch};
    request.args = std::move(client.read.args);
    request.acl_rules = std::move(client.read.acl_rules);
    if (client.read.reports_read_keys) request.script_tracking_epoch = 0;
    request.on_read_allowed();
  }
  // Frees the state of answered reads. Call it in each iteration of the event loop.
  void free_answered_reads() {
    for (const std::uint64_t id : answered_client_ids_) client_proxies_.erase(id);
    answered_client_ids_.clear();
  }

 private:
  // A local stand-in for the remote client, for the duration of one read.
  struct RemoteClientProxy {
    RemoteClientProxy(ConnectionHost& host, std::uint64_t id, RemoteRead remote_read,
                      Waiter& reply_waiter)
        : read(std::move(remote_read)), waiter(reply_waiter), requests(host, session, replies) {
      session.id = id;
      session.protocol = read.is_resp3 ? resp::Protocol::kResp3 : resp::Protocol::kResp2;
      session.database = read.database;
    }

    RemoteRead read;
    Waiter& waiter;
    Session session;
    InFlightRequests::Replies replies;
    InFlightRequests requests;
    ReadExecutor read_executor{requests};
  };

  // A read that this node executes for a client of another node.
  class RemoteReadRequest final : public ReadRequest {
   public:
    RemoteReadRequest(InFlightRequests& client_requests, const Command* request_command,
                      RemoteClientProxy& client)
        : ReadRequest(client_requests, request_command, client.read_executor), client_(client) {}

    [[nodiscard]] bool is_blocking_command() const override {
      return client_.read.is_blocking_command;
    }
    [[nodiscard]] bool has_ever_blocked() const override { return client_.read.is_blocking_retry; }
    void block_on_keys() override { requests.finish(*this); }
    void on_failed(Refusal refusal) override {
      refusal_ = refusal;
      requests.finish(*this);
    }
    void on_finish() override {
      // A former leader may have applied entries of its successor. The successor may already have
      // answered the connection's next read, with older data.
      if (requests.host.store().is_leader_of(route.group) != true) refusal_ = Refusal::kNotLeader;
      if (refusal_) return client_.waiter.on_failed(*refusal_);
      if (!reply.empty()) args.clear();
      Outcome outcome{Outcome::Kind::kReply};
      outcome.reply = protobuf::encode<proto::RemoteReply>(
          RemoteReply{std::exchange(reply, {}), std::move(args), std::move(script_call_report_)});
      client_.waiter.on_done(outcome);
    }

   private:
    RemoteClientProxy& client_;
    std::optional<Refusal> refusal_;
  };

  [[nodiscard]] ReplicatedStore& store() override { return parent_host_.store(); }
  [[nodiscard]] ServerControl& control() override { return parent_host_.control(); }
  [[nodiscard]] const kv::Limits& limits() const override { return parent_host_.limits(); }
  [[nodiscard]] bool is_under_client_memory_limit() const override {
    return parent_host_.is_under_client_memory_limit();
  }
  [[nodiscard]] std::size_t max_reply_bytes() const override {
    return parent_host_.max_reply_bytes();
  }
  void schedule_connection(std::uint64_t id) override { answered_client_ids_.push_back(id); }

  ConnectionHost& parent_host_;
  std::map<std::uint64_t, RemoteClientProxy> client_proxies_;
  std::uint64_t last_client_id_ = 0;
  std::vector<std::uint64_t> answered_client_ids_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_REMOTE_READS_HPP
