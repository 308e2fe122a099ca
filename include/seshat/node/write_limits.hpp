// SPDX-License-Identifier: Apache-2.0
// seshat/node/write_limits.hpp - limits each write so that every node can apply it.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_WRITE_LIMITS_HPP
#define SESHAT_NODE_WRITE_LIMITS_HPP

#include <algorithm>
#include <cstdint>

#include "seshat/kv.hpp"
#include "seshat/node/cluster_member.hpp"

namespace seshat {

// Computes the size, memory and CPU limits of a write, so that every node can apply it.
class WriteLimits {
 public:
  static constexpr std::size_t kUnlimitedSize = std::size_t{1} << 31;

  WriteLimits(const Config& config, const ClusterMember& local_member)
      : config_(config), local_member_(local_member) {}

  // Replaces the limits after CONFIG SET.
  void set_configured_limits(const Config::Limits& limits) { configured_limits_ = limits; }

  // Returns the size of the largest log entry that every node accepts. The size leaves room for the
  // largest request, the encoding overhead of its arguments, and its watched keys.
  [[nodiscard]] std::size_t max_operation_size_bytes() const {
    return 2 * config_.cluster_max_request_bytes() +
           TransactionQueue::kMaxWatchedKeys * config_.limits.max_key_size_bytes;
  }
  // Returns this node's memory limit for one write.
  [[nodiscard]] std::uint64_t local_memory_limit_bytes() const {
    return seshat::max_memory_per_write_bytes(config_.storage.memory_mb,
                                              configured_limits_.max_memory_per_write_mb);
  }
  // Returns the timeout of a forwarded request. The timeout is long, because the request may have
  // to wait for the slowest write.
  [[nodiscard]] std::uint64_t forwarding_timeout_ms() const {
    return 1000 * configured_limits_.raft_rpc_timeout_secs + slow_write_duration_ms();
  }
  // Returns about how long a write takes that uses all its steps, rounded down to seconds.
  [[nodiscard]] std::uint64_t slow_write_duration_ms() const {
    return seshat::slow_write_duration_ms(configured_limits_.max_steps_per_write);
  }

  // Checks `operation` against the size limits of all nodes. Other nodes may have lower limits than
  // this node. Lowers the operation's reply size limit if necessary. Returns false if some node
  // could not receive or hold the operation.
  [[nodiscard]] bool try_fit_to_cluster_limits(Operation& operation) const {
    const std::uint64_t base_reply_limit_bytes =
        kv::max_transaction_size(configured_limits_.max_value_size_bytes);
    std::uint64_t& reply_limit_bytes = operation.max_transaction_size_bytes;
    if (reply_limit_bytes > base_reply_limit_bytes)
      reply_limit_bytes =
          std::clamp(lowest_memory_limit_bytes(), base_reply_limit_bytes, reply_limit_bytes);

    using enum OperationType;
    const OperationType type = operation.type;
    const bool is_transaction = type == kTransaction || type == kScripts;
    const bool is_client_write =
        is_transaction || type == kSet || type == kDelete || type == kCommand;
    const std::uint64_t base_request_limit_bytes = config_.cluster_max_request_bytes();
    const std::size_t request_memory_bytes =
        TransactionQueue::command_size_bytes(operation.arguments);
    if (!is_client_write || request_memory_bytes <= base_request_limit_bytes) return true;
    const std::size_t argument_bytes =
        request_memory_bytes - operation.arguments.size() * sizeof(std::string);
    if (argument_bytes <= lowest_memory_limit_bytes()) return true;
    if (!is_transaction) return argument_bytes <= base_request_limit_bytes;
    return argument_bytes + 4 * operation.arguments.size() <= max_operation_size_bytes() &&
           kv::is_proposable(operation, {kUnlimitedSize, kUnlimitedSize, base_request_limit_bytes,
                                         kUnlimitedSize, local_member_.routing().database_count()});
  }

  // Writes the CPU limit (max_steps) and the memory limit into an operation that the leader
  // proposes. Uses the lowest memory limit of all nodes, because every node must apply the
  // operation.
  void attach_resource_limits(Operation& operation) const {
    if (is_set_or_delete(operation.type) && operation.carried_reads.empty()) return;
    const std::uint64_t cpu_limit_steps = configured_limits_.max_steps_per_write;
    operation.max_steps = cpu_limit_steps == Operation::kDefaultMaxSteps ? 0 : cpu_limit_steps;
    operation.max_memory_bytes = lowest_memory_limit_bytes();
  }

 private:
  // Returns the lowest per-write memory limit of all nodes. Skips nodes that have not reported one.
  [[nodiscard]] std::uint64_t lowest_memory_limit_bytes() const {
    std::uint64_t limit_bytes = local_memory_limit_bytes();
    for (const auto& [node, addr] : local_member_.other_nodes()) {
      const auto* report = local_member_.peer_statuses().last_status_report(node);
      const std::uint64_t peer_limit_bytes =
          report != nullptr ? report->status.max_memory_per_write_bytes : 0;
      if (peer_limit_bytes != 0) limit_bytes = std::min(limit_bytes, peer_limit_bytes);
    }
    return limit_bytes;
  }

  const Config& config_;
  const ClusterMember& local_member_;
  Config::Limits configured_limits_ = config_.limits;
};

}  // namespace seshat

#endif  // SESHAT_NODE_WRITE_LIMITS_HPP
