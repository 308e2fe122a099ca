// Clients that send one request at a time. They send it again if it was certainly not executed.
//
//   draw() ──> question ──> a new connection to a node ──> heard(reply)
//                  ^ refused: perhaps to another node │──> heard(null): the outcome is unknown
//                  └──────────────────────────────────┘
//
// queues.hpp, consumer_groups.hpp, tallies.hpp, multi_shard.hpp and budgets/load.hpp choose the
// requests, and check the replies.
#ifndef SESHAT_TESTS_SIM_RETRYING_CLIENTS_HPP
#define SESHAT_TESTS_SIM_RETRYING_CLIENTS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "linearizability/commands.hpp"
#include "seshat/resp.hpp"
#include "sim/question.hpp"
#include "sim/scenario.hpp"
#include "sim/sessions.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class RetryingClients {
 public:
  using Send = std::function<void(NodeId, SessionRequest)>;
  using Draw = std::function<Question(std::size_t client, Random& random)>;

  RetryingClients(World& world, const Scenario& scenario, std::uint64_t count, Draw draw, Send send)
      : world_(world),
        scenario_(scenario),
        draw_(std::move(draw)),
        send_(std::move(send)),
        cut_(scenario.nodes + 1, 0) {
    for (std::uint64_t i = 0; i < count; ++i) {
      Client& client = clients_.emplace_back(Client{world.random(0x90e0e + i)});
      client.leader = NodeId{1 + client.random.below(scenario.nodes)};
    }
  }

  void start() {
    for (std::size_t i = 0; i < clients_.size(); ++i) next(i);
  }
  void stop() { stopping_ = true; }
  [[nodiscard]] bool idle() const { return calls_.empty(); }
  void cut(NodeId node, int change) { cut_.at(node.value) += change; }
  void connections_broke(NodeId node) {
    for (const auto& [number, call] : std::map(calls_)) {
      if (call->node == node) hear_nothing(call);
    }
  }

 private:
  struct Client {
    Random random;
    NodeId leader = {};
  };
  struct Call {
    std::uint64_t number = 0;
    std::size_t client = 0;
    Question question = {};
    NodeId node = {};
    std::uint64_t attempt = 0;
    std::uint64_t give_up_us = 0;
    std::uint64_t connection = 0;
    bool continues = false;
  };
  using CallPtr = std::shared_ptr<Call>;

  void next(std::size_t client);
  void send(const CallPtr& call, bool opens = true);
  void hear(const CallPtr& call, const SessionReply& reply);
  void hear_nothing(const CallPtr& call);
  void try_again(const CallPtr& call, NodeId leader);
  void finish(const CallPtr& call);
  void trace(const Call& call, const std::string& what) {
    if (!world_.tracing()) return;
    std::string text;
    for (const std::string& word : call.question.words) text += word.substr(0, 20) + " ";
    world_.trace("w" + std::to_string(call.client + 1), text + what);
  }

  World& world_;
  const Scenario& scenario_;
  Draw draw_;
  Send send_;
  std::vector<int> cut_;
  std::vector<Client> clients_;
  std::map<std::uint64_t, CallPtr> calls_;  // in progress
  std::uint64_t next_call_ = 1;
  std::uint64_t next_connection_ = 1;
  bool stopping_ = false;
};

inline void RetryingClients::next(std::size_t number) {
  Client& client = clients_[number];
  world_.after(client.random.scattered(kMillisecond, 300 * kMillisecond), [this, number] {
    if (stopping_) return;
    Client& asking = clients_[number];
    const auto call = std::make_shared<Call>();
    call->number = next_call_++;
    call->client = number;
    call->question = draw_(number, asking.random);
    call->give_up_us = world_.now_us() + scenario_.client_timeout_us;
    call->node = asking.random.chance(200) ? NodeId{1 + asking.random.below(scenario_.nodes)}
                                           : asking.leader;
    calls_[call->number] = call;
    send(call);
  });
}

// Each attempt has a new connection. A request that waits on an old one ends with it.
inline void RetryingClients::send(const CallPtr& call, bool opens) {
  constexpr std::uint64_t kFirstClient = 10'000;  // others have lower numbers
  const std::uint64_t attempt = ++call->attempt;
  SessionRequest request;
  request.client = kFirstClient + call->client;
  if (opens) call->connection = next_connection_++;
  request.connection = call->connection;
  request.opens = opens;
  call->continues = !opens;
  request.max_transaction_bytes = 1U << 20;
  request.database = call->question.database.value_or(scenario_.queue_database);
  request.replies = 1 + call->question.earlier.size() + call->question.later.size();
  for (const auto& words : call->question.earlier) request.bytes += test::bytes_of(words);
  request.bytes += test::bytes_of(call->question.words);
  for (const auto& words : call->question.later) request.bytes += test::bytes_of(words);
  trace(*call, "> n" + std::to_string(call->node.value));
  Random& random = clients_[call->client].random;
  const std::uint64_t back_us = random.between(100, 3000);
  request.answer = [this, call, attempt, back_us](const SessionReply& reply) {
    if (cut_[call->node.value] > 0) return;  // the reply is lost
    world_.after(back_us, [this, call, attempt, reply] {
      if (call->attempt == attempt && calls_.contains(call->number)) hear(call, reply);
    });
  };
  if (cut_[call->node.value] == 0) {
    world_.after(random.between(100, 3000),
                 [this, node = call->node, request = std::move(request)] { send_(node, request); });
  }
  world_.at(call->give_up_us, [this, call, attempt] {
    if (call->attempt == attempt) hear_nothing(call);
  });
}

inline void RetryingClients::hear(const CallPtr& call, const SessionReply& reply) {
  if (reply.broken) return call->continues ? finish(call) : try_again(call, {});
  const resp::Value& value = reply.replies.at(call->question.earlier.size());
  const std::string& text = value.text;
  const bool has_error =
      std::ranges::count(reply.replies, resp::Kind::kError, &resp::Value::kind) != 0;
  if (has_error && reply.replies.size() > 1) return hear_nothing(call);
  if (has_error) trace(*call, "-> " + text);
  if (has_error) {
    if (is_unknown(text)) return hear_nothing(call);
    const bool is_moved = text.starts_with("MOVED ");
    const bool is_refused = is_moved || text.starts_with("TRYAGAIN") ||
                            text.starts_with("CLUSTERDOWN") || text.starts_with("NOQUORUM") ||
                            text.starts_with("LOADING") || text.starts_with("ERR busy") ||
                            text == "ERR storage failure";
    if (is_refused) {
      return try_again(call, is_moved ? NodeId{std::stoull(text.substr(6))} : NodeId{});
    }
  }
  call->question.heard(&value);
  ++world_.counters().operations;
  clients_[call->client].leader = call->node;
  if (call->question.then) {
    call->question = call->question.then(value);
    return send(call, false);
  }
  finish(call);
}

// The outcome is unknown.
inline void RetryingClients::hear_nothing(const CallPtr& call) {
  if (!calls_.contains(call->number)) return;
  trace(*call, "-> unknown");
  call->question.heard(nullptr);
  ++world_.counters().unknown;
  Client& client = clients_[call->client];
  client.leader = NodeId{1 + client.random.below(scenario_.nodes)};
  finish(call);
}

inline void RetryingClients::try_again(const CallPtr& call, NodeId leader) {
  Client& client = clients_[call->client];
  const std::uint64_t pause_us = client.random.between(10, 120) * kMillisecond;
  const std::uint64_t attempt = ++call->attempt;
  if (world_.now_us() + pause_us >= call->give_up_us) return finish(call);
  const bool knows_leader = leader != NodeId{} && leader != call->node;
  call->node = knows_leader ? leader : NodeId{1 + client.random.below(scenario_.nodes)};
  client.leader = call->node;
  world_.after(knows_leader ? 0 : pause_us, [this, call, attempt] {
    if (call->attempt == attempt && calls_.contains(call->number)) send(call);
  });
}

inline void RetryingClients::finish(const CallPtr& call) {
  calls_.erase(call->number);
  next(call->client);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_RETRYING_CLIENTS_HPP
