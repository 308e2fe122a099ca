// SPDX-License-Identifier: Apache-2.0
// seshat/peer/own_name.hpp - chooses a node's address for peers, and tracks doubts about it.
//
// A node whose name leads to another machine may be a copy (cluster/copies.hpp). But DNS often
// learns of a new container or a new IP address some seconds late, so the node keeps asking.
//
// Threads: the event loop. Each lookup has a thread of its own, because it can't be cancelled.
#ifndef SESHAT_PEER_OWN_NAME_HPP
#define SESHAT_PEER_OWN_NAME_HPP

#include <chrono>
#include <cstdint>
#include <functional>
#include <future>
#include <optional>
#include <string>
#include <thread>
#include <utility>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/copies.hpp"
#include "seshat/config/address.hpp"

namespace seshat {

class OwnName {
 public:
  // As find_own_ip() in peer/own_address.hpp; empty: no check.
  using FindOwnIpFunction = std::function<Result<std::string>(
      const std::string& addr, const std::string& last_ip, bool is_patient)>;

  // Chooses addr() at the start. Returns the node's identity with that address.
  [[nodiscard]] NodeIdentity settle(const DirectoryFacts& directory, const Config::Node& node,
                                    const FindOwnIpFunction& find_own_ip, const Logger& logger);
  // Asks DNS again, each second at most, while its answer can end a doubt. Returns true if DNS has
  // forgotten addr(), so that the node should take the name in its settings.
  [[nodiscard]] bool recheck(std::uint64_t now_ms, const Logger& logger);

  void end_doubt() { is_in_doubt_ = false; }
  void record_refusal_by_peer() { has_peer_refused_ = true; }

  [[nodiscard]] const std::string& addr() const { return addr_; }
  // True until a peer has found this process at its name.
  [[nodiscard]] bool is_in_doubt() const { return is_in_doubt_; }
  [[nodiscard]] bool may_be_clone_of_single_node() const { return may_be_clone_of_single_node_; }
  // Returns where the original would answer if this single node is a clone, or "".
  [[nodiscard]] const std::string& addr_of_original() const { return addr_of_original_; }

 private:
  // Returns a new result of `find_own_ip_` if there is one.
  [[nodiscard]] std::optional<Result<std::string>> poll_dns(std::uint64_t now_ms);

  std::string addr_;
  std::string addr_of_original_;
  bool is_in_doubt_ = false;
  bool may_be_clone_of_single_node_ = false;
  bool has_peer_refused_ = false;
  FindOwnIpFunction find_own_ip_;  // set if a change in DNS can end a doubt
  std::future<Result<std::string>> answer_;
  std::uint64_t next_lookup_at_ms_ = 0;
};

// Behind NAT or a proxy, a name never leads to the machine itself. So a name is in doubt only if it
// once did, or if the machine has another host name.
inline NodeIdentity OwnName::settle(const DirectoryFacts& directory, const Config::Node& node,
                                    const FindOwnIpFunction& find_own_ip, const Logger& logger) {
  NodeIdentity identity = directory.identity;
  const std::string addr = choose_own_addr(directory, node, [&](const std::string& last_addr) {
    if (!find_own_ip) return false;
    const Result<std::string> ip = find_own_ip(last_addr, {}, true);
    return !ip || !ip->empty();
  });
  if (addr != node.advertise_addr)
    logger.info("keeps its address for peers; seshat relocate changes it", {{"addr", addr}});
  addr_ = addr;
  if (addr.empty()) return identity;
  if (!directory.has_peers() && directory.record.last_backup_at_ms != 0 && identity.addr != addr)
    addr_of_original_ = identity.addr;
  if (std::exchange(identity.addr, addr) != addr) identity.own_ip.clear();
  if (!find_own_ip) return identity;
  const bool has_new_host_name = addr != node.advertise_addr && directory.has_peers();
  const bool can_be_in_doubt = has_new_host_name || !identity.own_ip.empty();
  const Result<std::string> ip =
      find_own_ip(addr, has_new_host_name ? "" : identity.own_ip, can_be_in_doubt);
  if (ip && !ip->empty()) {
    identity.own_ip = *ip;
    return identity;
  }
  if (!can_be_in_doubt) return identity;
  is_in_doubt_ = directory.has_peers();
  may_be_clone_of_single_node_ = !directory.has_peers() && !ip;
  const bool may_take_new_name =
      choose_own_addr(directory, node, [](const std::string&) { return false; }) != addr;
  if (may_be_clone_of_single_node_ || may_take_new_name) find_own_ip_ = find_own_ip;
  const std::string reason = ip ? "DNS does not know its name, " + addr : ip.error().text;
  if (is_in_doubt_) {
    logger.warn(
        "this node has a new IP address, and its peers accept it once they find it at its name. If "
        "it is a copy, stop it, and run seshat fork",
        {{"reason", reason}});
  } else if (may_be_clone_of_single_node_) {
    addr_of_original_ = addr;
    logger.warn(
        "this node has a new IP address, so its regular backups begin a series of their own. "
        "Correct its name in DNS or /etc/hosts. If it is a copy, stop it, and run seshat fork",
        {{"reason", reason}});
  }
  return identity;
}

// Some name servers, such as Docker's, fail for a name that is gone. That counts only if a peer has
// answered this node, and has not found it at the name either.
inline bool OwnName::recheck(std::uint64_t now_ms, const Logger& logger) {
  if (!find_own_ip_ || (!is_in_doubt_ && !may_be_clone_of_single_node_)) return false;
  const std::optional<Result<std::string>> ip = poll_dns(now_ms);
  if (!ip) return false;
  if (is_in_doubt_)
    return *ip ? (*ip)->empty() : ip->error().text.starts_with(kNoDnsAnswer) && has_peer_refused_;
  // A name that DNS lacks proves nothing here: the original may be restarting.
  if (*ip && !(*ip)->empty()) {
    may_be_clone_of_single_node_ = false;
    logger.info("its name leads to this machine now, so its backups continue their series");
  }
  return false;
}

inline std::optional<Result<std::string>> OwnName::poll_dns(std::uint64_t now_ms) {
  constexpr std::uint64_t kIntervalMs = 1'000;
  if (answer_.valid()) {
    if (answer_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return std::nullopt;
    next_lookup_at_ms_ = now_ms + kIntervalMs;
    return answer_.get();
  }
  if (now_ms < next_lookup_at_ms_) return std::nullopt;
  std::packaged_task<Result<std::string>()> lookup(
      [find = find_own_ip_, addr = addr_] { return find(addr, {}, true); });
  answer_ = lookup.get_future();
  std::thread(std::move(lookup)).detach();
  return std::nullopt;
}

}  // namespace seshat

#endif  // SESHAT_PEER_OWN_NAME_HPP
