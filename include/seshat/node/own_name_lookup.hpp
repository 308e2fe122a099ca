// SPDX-License-Identifier: Apache-2.0
// seshat/node/own_name_lookup.hpp - asks DNS again and again while a node's name is in doubt.
//
// DNS often learns of a new container or a new IP address some seconds after the node has started.
//
// Threads: the event loop. Each lookup has a thread of its own, because it can't be cancelled.
#ifndef SESHAT_NODE_OWN_NAME_LOOKUP_HPP
#define SESHAT_NODE_OWN_NAME_LOOKUP_HPP

#include <chrono>
#include <cstdint>
#include <future>
#include <optional>
#include <string>
#include <thread>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/node/environment.hpp"

namespace seshat {

class OwnNameLookup {
 public:
  OwnNameLookup(NodeEnvironment::FindOwnIpFunction find_own_ip, std::string addr)
      : find_own_ip_(std::move(find_own_ip)), addr_(std::move(addr)) {}

  // Returns a new result of `find_own_ip` if there is one. Starts a lookup each second at most.
  [[nodiscard]] std::optional<Result<std::string>> poll(std::uint64_t now_ms) {
    constexpr std::uint64_t kIntervalMs = 1'000;
    if (answer_.valid()) {
      if (answer_.wait_for(std::chrono::seconds(0)) != std::future_status::ready)
        return std::nullopt;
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

 private:
  NodeEnvironment::FindOwnIpFunction find_own_ip_;
  std::string addr_;
  std::future<Result<std::string>> answer_;
  std::uint64_t next_lookup_at_ms_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_OWN_NAME_LOOKUP_HPP
