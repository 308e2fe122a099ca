// Requests of clients to one node. WatchedStore runs the checks before each answer.
#ifndef SESHAT_TESTS_SIM_REQUESTS_HPP
#define SESHAT_TESTS_SIM_REQUESTS_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/node.hpp"
#include "sim/scenario.hpp"
#include "sim/watch.hpp"
#include "sim/world.hpp"
#include "support/fake_store.hpp"

namespace seshat::sim {

// ---- A node as its clients see it

class WatchedStore final : public tests::FakeStore {
 public:
  WatchedStore(ReplicatedStore& node, NodeWatch& watch) : node_(node), watch_(watch) {}

  WriteTicket propose(GroupId group, Operation operation, Waiter& waiter) override {
    Request& request = begin(group, waiter);
    request.may_wait_for_locks = operation.may_wait_for_locks;
    request.mark = node_.propose(group, operation, request);
    request.proposed = watch_.proposed(group, request.mark.index, std::move(operation));
    return request.mark;
  }
  [[nodiscard]] bool can_read_now(GroupId group, WriteTicket after, bool read_only) override {
    if (!node_.can_read_now(group, after, read_only)) return false;
    watch_.check_read(watch_.now(group));
    return true;
  }
  void notify_when_readable(GroupId group, WriteTicket after, bool read_only,
                            Waiter& waiter) override {
    node_.notify_when_readable(group, after, read_only, begin(group, waiter));
  }

  // ---- unchanged
  [[nodiscard]] Index known_commit_index(GroupId group) const override {
    return node_.known_commit_index(group);
  }
  [[nodiscard]] std::uint64_t write_channel(GroupId group) const override {
    return node_.write_channel(group);
  }
  void propose_multi_shard(const Operation& operation, std::uint64_t waited_ms,
                           Waiter& waiter) override {
    node_.propose_multi_shard(operation, waited_ms, waiter);
  }
  [[nodiscard]] WriteTicket last_commit_step_ticket(GroupId group) const override {
    return node_.last_commit_step_ticket(group);
  }
  [[nodiscard]] const PublishedAccessState& access_state(GroupId group) const override {
    return node_.access_state(group);
  }
  void run_on_shard_change_or_tick(GroupId group, std::function<void()> work) override {
    node_.run_on_shard_change_or_tick(group, std::move(work));
  }
  [[nodiscard]] const RoutingTable& routing_table() const override { return node_.routing_table(); }
  [[nodiscard]] std::optional<bool> is_leader_of(GroupId group) const override {
    return node_.is_leader_of(group);
  }
  [[nodiscard]] std::uint64_t replica_generation(GroupId group) const override {
    return node_.replica_generation(group);
  }
  void read_remotely(GroupId group, WriteTicket after, std::string body, Waiter& waiter) override {
    node_.read_remotely(group, after, std::move(body), waiter);
  }
  [[nodiscard]] bool would_redirect_write(GroupId group) const override {
    return node_.would_redirect_write(group);
  }
  [[nodiscard]] KeyChangeTracker& key_change_tracker() override {
    return node_.key_change_tracker();
  }
  [[nodiscard]] bool should_wait_for_election(GroupId group) const override {
    return node_.should_wait_for_election(group);
  }
  [[nodiscard]] const OrderedMap& cached_rows(GroupId group) const override {
    return *node_.live_shard(group).rows;
  }
  [[nodiscard]] const DatabaseStorageNumbers& database_storage_numbers(
      GroupId group) const override {
    return *node_.live_shard(group).storage_numbers;
  }
  [[nodiscard]] ShardView open_view(GroupId group, std::uint32_t database) override {
    return node_.open_view(group, database);
  }
  [[nodiscard]] std::shared_ptr<const ShardView> hold_view(GroupId group,
                                                           std::uint32_t database) override {
    return node_.hold_view(group, database);
  }
  [[nodiscard]] bool can_pause_before_writes(GroupId group) const override {
    return node_.can_pause_before_writes(group);
  }
  void pause_before_write(GroupId group, WriteTicket write,
                          ApplyPauses::Callback callback) override {
    node_.pause_before_write(group, write, std::move(callback));
  }
  [[nodiscard]] KeyAccessTimes* key_access_times(GroupId group) override {
    return node_.live_shard(group).key_access_times;
  }
  void read_from_disk(GroupId group, DiskReadKind how,
                      std::function<void(const OrderedMap&)> work) override {
    node_.read_from_disk(group, how, std::move(work));
  }
  [[nodiscard]] ExpiryCheckTimes expiry_check_times(GroupId group, bool read_only) const override {
    return node_.expiry_check_times(group, read_only);
  }
  [[nodiscard]] ClusterVersion cluster_version() const override { return node_.cluster_version(); }
  [[nodiscard]] bool all_nodes_have_lua() const override { return node_.all_nodes_have_lua(); }
  void post(std::function<void()> work) override { node_.post(std::move(work)); }
  [[nodiscard]] std::string format_refusal_error(GroupId group, std::optional<Slot> slot,
                                                 Refusal refusal, ClientPort port) const override {
    return node_.format_refusal_error(group, slot, refusal, port);
  }
  [[nodiscard]] bool is_disk_full(GroupId group) const override {
    return node_.is_disk_full(group);
  }
  [[nodiscard]] bool pause_if_backlog_full(GroupId group) override {
    return node_.pause_if_backlog_full(group);
  }
  void send_admin_request(AdminRequest request, std::function<void(CallReply)> done) override {
    node_.send_admin_request(request, std::move(done));
  }

 private:
  struct Request final : Waiter {
    Request(const NodeWatch& of, GroupId group, Waiter& whose)
        : watch(of), asked(of.now(group)), waiter(whose) {}
    void on_done(const Outcome& outcome) override {
      // A forwarded operation is in the log of another node.
      // One that has waited for locks got its entry later, or none.
      if (mark.forwarded_request_id == 0 && !(may_wait_for_locks && mark.was_refused()))
        watch.answered(asked.group, mark.index, proposed);
      heard = true;
      waiter.on_done(outcome);
    }
    void on_read_allowed() override {
      watch.check_read_round(asked);
      watch.check_read(asked);
      heard = true;
      waiter.on_read_allowed();
    }
    void on_failed(Refusal refusal) override {
      heard = true;
      waiter.on_failed(refusal);
    }
    [[nodiscard]] bool wants_reply() const override { return waiter.wants_reply(); }
    [[nodiscard]] bool must_be_forwarded() const override { return waiter.must_be_forwarded(); }
    [[nodiscard]] bool waits_for_outcome() const override { return waiter.waits_for_outcome(); }
    [[nodiscard]] std::uint64_t previous_forwarded_write_id() const override {
      return waiter.previous_forwarded_write_id();
    }
    [[nodiscard]] std::uint64_t connection_id() const override { return waiter.connection_id(); }
    [[nodiscard]] bool try_read_on_leader() override { return heard = waiter.try_read_on_leader(); }
    const NodeWatch& watch;
    NodeWatch::Asked asked;
    WriteTicket mark = {};  // of a write
    raft::Payload proposed = nullptr;
    Waiter& waiter;
    bool heard = false;
    bool may_wait_for_locks = false;
  };

  Request& begin(GroupId group, Waiter& waiter) {
    if (++begun_ % 64 == 0) {
      std::erase_if(requests_, [](const Request& request) { return request.heard; });
    }
    return requests_.emplace_back(watch_, group, waiter);
  }

  ReplicatedStore& node_;
  NodeWatch& watch_;
  std::list<Request> requests_;
  std::uint64_t begun_ = 0;
};

// ---- Simple clients: GET, SET and DEL without a protocol

struct Reply {
  enum class Kind : std::uint8_t {
    kDone,     // the operation took effect; `value`, `found`, `count` say what it found
    kRefused,  // certainly without effect: try elsewhere, perhaps at `leader`
    kUnknown,  // it may or may not take effect
  };
  Kind kind = Kind::kUnknown;
  std::optional<std::string> value;
  std::int64_t count = 0;
  NodeId leader;
};

struct Request {
  ClientAction action = ClientAction::kGet;
  std::string key;
  std::string value;
  std::uint64_t connection = 0;
  std::uint64_t number = 0;                  // in the recording of the run, if there is one
  std::function<void(const Reply&)> answer;  // called once at most
};

class Requests {
 public:
  Requests(const Node& node, const Disk& disk, ReplicatedStore& store, ServerMode mode)
      : node_(node), disk_(disk), store_(store), mode_(mode) {}

  void execute(Request request);

 private:
  struct Pending final : Waiter {
    Pending(Requests& of, Request what)
        : requests(of),
          request(std::move(what)),
          group(of.store_.routing_table().shard_of(0, slot_of(request.key))) {}
    void on_done(const Outcome& outcome) override {
      Reply reply;
      reply.kind =
          outcome.kind == Outcome::Kind::kRetry ? Reply::Kind::kRefused : Reply::Kind::kDone;
      reply.count = outcome.integer;
      finish(reply);
    }
    [[nodiscard]] bool must_be_forwarded() const override {
      return requests.mode_ != ServerMode::kCluster;
    }
    void on_read_allowed() override { requests.answer_read(*this); }
    void on_failed(Refusal refusal) override { requests.refuse(*this, refusal); }
    void finish(const Reply& reply) {
      must(!is_answered, "answered twice", request.key);
      is_answered = true;
      request.answer(reply);
    }
    Requests& requests;
    Request request;
    GroupId group;
    bool is_answered = false;
  };

  void answer_read(Pending& pending);
  void refuse(Pending& pending, Refusal refusal);

  const Node& node_;
  const Disk& disk_;
  ReplicatedStore& store_;
  const ServerMode mode_;
  std::list<Pending> pending_;
  std::map<std::pair<std::uint64_t, GroupId>, WriteTicket> last_writes_;  // of each connection
};

inline void Requests::execute(Request request) {
  std::erase_if(pending_, [](const Pending& pending) { return pending.is_answered; });
  Pending& pending = pending_.emplace_back(*this, std::move(request));
  if (!store_.routing_table().has_shard_map()) return pending.on_failed(Refusal::kNotLeader);
  const Request& asked = pending.request;
  WriteTicket& last_write = last_writes_[{asked.connection, pending.group}];
  if (asked.action == ClientAction::kGet) {
    if (store_.can_read_now(pending.group, last_write, false)) return answer_read(pending);
    return store_.notify_when_readable(pending.group, last_write, false, pending);
  }
  Operation operation;
  operation.routing_epoch = store_.routing_table().routing_epoch();
  const bool sets = asked.action == ClientAction::kSet;
  operation.type = sets ? OperationType::kSet : OperationType::kDelete;
  operation.arguments = {asked.key};
  if (sets) operation.arguments.push_back(asked.value);
  const WriteTicket mark = store_.propose(pending.group, std::move(operation), pending);
  if (!mark.was_refused()) last_write = mark;
}

inline void Requests::answer_read(Pending& pending) {
  Reply reply;
  reply.kind = Reply::Kind::kDone;
  std::string storage;
  StoredValue value;
  const RecordMap rows(disk_.written().groups.at(pending.group).records);
  switch (read_value(rows, pending.request.key, storage, value)) {
    case Lookup::kFound:
      reply.value = std::string(value.data);
      break;
    case Lookup::kAbsent:
      break;
    default:
      throw Violation("records", "a value can't be read");
  }
  pending.finish(reply);
}

inline void Requests::refuse(Pending& pending, Refusal refusal) {
  Reply reply;
  const bool appended = refusal == Refusal::kTimeout || refusal == Refusal::kOutcomeUnknown;
  reply.kind = appended ? Reply::Kind::kUnknown : Reply::Kind::kRefused;
  reply.leader = node_.status_view().leader(pending.group);
  WriteTicket& last_write = last_writes_[{pending.request.connection, pending.group}];
  if (refusal == Refusal::kOutcomeUnknown && last_write.forwarded_request_id == 0) last_write = {};
  pending.finish(reply);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_REQUESTS_HPP
