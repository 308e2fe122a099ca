// SPDX-License-Identifier: Apache-2.0
// seshat/base/unauthenticated.hpp - chooses the connection to close when a port is full.
//
// If a server refused new connections at its limit, an attacker could lock everybody out. So the
// server closes an unauthenticated connection instead. The host with the most such connections
// loses its oldest one. A host that floods the port thus loses only its own connections, and other
// clients have time to authenticate.
//
// Threads: one at a time.
// Copy:    this file alone; it needs only the standard library.
#ifndef SESHAT_BASE_UNAUTHENTICATED_HPP
#define SESHAT_BASE_UNAUTHENTICATED_HPP

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>

namespace seshat {

// The unauthenticated connections of a port, by host. All operations take logarithmic time.
class UnauthenticatedConnections {
 public:
  // A connection id. Later connections must have higher ids.
  using Id = std::uint64_t;

  void add(Id id, std::string_view host) {
    const ConnectionsByHost::iterator host_entry =
        connections_by_host_.try_emplace(std::string(host)).first;
    std::set<Id>& ids = host_entry->second;
    if (!ids.empty()) eviction_order_.erase(eviction_rank(ids));
    ids.insert(id);
    eviction_order_.insert(eviction_rank(ids));
    host_by_connection_.emplace(id, host_entry);
  }
  // Removes a connection that has authenticated or closed. An unknown id is ignored.
  void remove(Id id) {
    const auto found = host_by_connection_.find(id);
    if (found == host_by_connection_.end()) return;
    std::set<Id>& ids = found->second->second;
    eviction_order_.erase(eviction_rank(ids));
    ids.erase(id);
    if (ids.empty()) {
      connections_by_host_.erase(found->second);
    } else {
      eviction_order_.insert(eviction_rank(ids));
    }
    host_by_connection_.erase(found);
  }

  // Returns the connection to evict: the oldest one from the host with the most unauthenticated
  // connections. Returns nullopt if there are no connections.
  [[nodiscard]] std::optional<Id> next_to_close() const {
    return eviction_order_.empty() ? std::nullopt : std::optional(eviction_order_.begin()->second);
  }
  [[nodiscard]] bool contains(Id id) const { return host_by_connection_.contains(id); }
  [[nodiscard]] std::size_t size() const { return host_by_connection_.size(); }

 private:
  using ConnectionsByHost = std::map<std::string, std::set<Id>>;
  // The sort key that decides which host loses a connection first; see eviction_rank().
  using EvictionRank = std::pair<std::ptrdiff_t, Id>;

  // Returns the eviction sort key of a host that has the connections `ids`. The host with the most
  // connections sorts first; the oldest connection breaks ties.
  [[nodiscard]] static EvictionRank eviction_rank(const std::set<Id>& ids) {
    return {-static_cast<std::ptrdiff_t>(ids.size()), *ids.begin()};
  }

  ConnectionsByHost connections_by_host_;
  std::map<Id, ConnectionsByHost::iterator> host_by_connection_;
  std::set<EvictionRank> eviction_order_;
};

}  // namespace seshat

#endif  // SESHAT_BASE_UNAUTHENTICATED_HPP
