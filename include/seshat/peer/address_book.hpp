// SPDX-License-Identifier: Apache-2.0
// seshat/peer/address_book.hpp - the IP addresses at which other nodes may be found.
//
//   DNS lookups, in the background ─────┐
//   the last address that worked ───────┼──> candidate_ips(), the most promising first
//   the address the peer connects from ─┘
//
// With three sources, nodes still find each other if DNS is slow, down or outdated. A wrong
// candidate does no harm, because the handshake and TLS check which node answers.
//
// Threads: any, and no call blocks. getaddrinfo() can't be cancelled, so each lookup has a detached
//          thread. At most one lookup runs for each name.
#ifndef SESHAT_PEER_ADDRESS_BOOK_HPP
#define SESHAT_PEER_ADDRESS_BOOK_HPP

#include <netdb.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/config/address.hpp"

namespace seshat::peer_detail {

using IpAddresses = std::vector<std::string>;

// Resolves a host name with the system's resolver, and blocks until the resolver answers.
[[nodiscard]] inline Result<IpAddresses> resolve_host(const std::string& host_name) {
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* first_address = nullptr;
  if (const int error = ::getaddrinfo(host_name.c_str(), nullptr, &hints, &first_address);
      error != 0)
    return Error{::gai_strerror(error)};
  IpAddresses ips;
  for (const addrinfo* address = first_address; address != nullptr; address = address->ai_next) {
    std::array<char, NI_MAXHOST> ip_text{};
    if (::getnameinfo(address->ai_addr, address->ai_addrlen, ip_text.data(), ip_text.size(),
                      nullptr, 0, NI_NUMERICHOST) == 0)
      ips.emplace_back(ip_text.data());
  }
  ::freeaddrinfo(first_address);
  return ips;
}

// A cache of the IP addresses of other nodes. Create it with std::make_shared. Each `addr` is a
// configured host:port.
class AddressBook : public std::enable_shared_from_this<AddressBook> {
 public:
  using Resolver = std::function<Result<IpAddresses>(const std::string& host_name)>;

  explicit AddressBook(Resolver resolver = resolve_host) : resolver_(std::move(resolver)) {}

  // Returns the IP addresses to try for `addr`, and refreshes the DNS lookup. The result is empty
  // if no address is known yet. `source_ip` is the IP address that the peer connects from. It may
  // belong to a proxy, so it is tried only on every other retry, or if no other address is known.
  [[nodiscard]] IpAddresses candidate_ips(const std::string& addr,
                                          const std::string& source_ip = {}) {
    const std::lock_guard lock(mutex_);
    Entry& entry = entries_[addr];
    refresh_dns(addr, entry);
    IpAddresses ips = entry.candidate_ips;

    if (!ips.empty()) entry.last_tried_ip = ips.front();
    if (source_ip.empty() || (!entry.has_last_dial_failed && !ips.empty())) return ips;
    entry.was_source_ip_tried_last = ips.empty() || !entry.was_source_ip_tried_last;
    if (entry.was_source_ip_tried_last) move_to_front(ips, source_ip);
    return ips;
  }
  // Records that the node configured as `addr` has answered at `ip`.
  void record_dial_success(const std::string& addr, const std::string& ip) {
    const std::lock_guard lock(mutex_);
    Entry& entry = entries_[addr];
    entry.last_good_ip = ip;
    entry.has_last_dial_failed = entry.was_source_ip_tried_last = false;
    move_to_front(entry.candidate_ips, ip);
    drop_stale_candidates(entry);
  }
  // Records a failed attempt. The address that was tried first moves to the end of the candidates,
  // because it may belong to another node now.
  void record_dial_failure(const std::string& addr) {
    const std::lock_guard lock(mutex_);
    Entry& entry = entries_[addr];
    entry.has_last_dial_failed = true;
    if (!entry.candidate_ips.empty() && entry.candidate_ips.front() == entry.last_tried_ip)
      std::rotate(entry.candidate_ips.begin(), entry.candidate_ips.begin() + 1,
                  entry.candidate_ips.end());
  }
  // Like candidate_ips(), but returns only the addresses from DNS if there are any.
  [[nodiscard]] IpAddresses ips_by_name(const std::string& addr) {
    const IpAddresses candidates = candidate_ips(addr);
    const std::lock_guard lock(mutex_);
    return entries_[addr].resolved_ips.empty() ? candidates : entries_[addr].resolved_ips;
  }
  // Returns whether the host in `addr` is `ip`, or resolves to `ip` by DNS.
  [[nodiscard]] bool resolves_to(const std::string& addr, const std::string& ip) {
    const std::lock_guard lock(mutex_);
    return std::ranges::count(entries_[addr].resolved_ips, ip) != 0;
  }
  // Returns a log text if the DNS lookup of `addr` has failed or is slow. Otherwise returns "".
  [[nodiscard]] std::string dns_error(const std::string& addr) {
    const std::lock_guard lock(mutex_);
    const Entry& entry = entries_[addr];
    if (!entry.lookup_error.empty())
      return "the DNS lookup of " + host_of(addr) + " fails: " + entry.lookup_error;
    const bool is_lookup_slow =
        entry.is_resolving && (entry.resolved_ips.empty() || Clock::now() > entry.next_lookup_at);
    return is_lookup_slow ? "the DNS lookup of " + host_of(addr) + " has no answer yet" : "";
  }

 private:
  using Clock = std::chrono::steady_clock;

  // The DNS results and connection attempts for one peer address.
  struct Entry {
    IpAddresses resolved_ips;  // result of the last successful lookup
    std::string last_good_ip;
    IpAddresses candidate_ips;  // `resolved_ips` and `last_good_ip`, in the order to try them
    std::string last_tried_ip;  // the IP address that the last connection attempt tried first
    bool has_last_dial_failed = false;
    bool was_source_ip_tried_last = false;
    bool is_resolving = false;
    Clock::time_point next_lookup_at;  // earliest time of the next lookup
    std::string lookup_error;          // why the last lookup failed
  };

  [[nodiscard]] static std::string host_of(const std::string& addr) {
    return split_host_port(addr).value_or(HostPort{addr}).host;
  }
  static void move_to_front(IpAddresses& ips, const std::string& ip) {
    std::erase(ips, ip);
    ips.insert(ips.begin(), ip);
  }
  static void drop_stale_candidates(Entry& entry) {
    std::erase_if(entry.candidate_ips, [&](const std::string& ip) {
      return ip != entry.last_good_ip && std::ranges::count(entry.resolved_ips, ip) == 0;
    });
  }
  static void store_lookup_result(Entry& entry, const Result<IpAddresses>& resolved_ips) {
    entry.is_resolving = false;
    entry.lookup_error = resolved_ips ? "" : resolved_ips.error().text;
    if (!resolved_ips || *resolved_ips == entry.resolved_ips) return;
    entry.resolved_ips = *resolved_ips;
    std::for_each(resolved_ips->rbegin(), resolved_ips->rend(),
                  [&](const std::string& ip) { move_to_front(entry.candidate_ips, ip); });
    if (!entry.has_last_dial_failed && !entry.last_good_ip.empty())
      move_to_front(entry.candidate_ips, entry.last_good_ip);
    drop_stale_candidates(entry);
  }
  // Resolves the host of `addr` on a background thread, and stores the result in `entry`. Starts at
  // most one lookup per second. A literal IP address is stored at once.
  void refresh_dns(const std::string& addr, Entry& entry) {
    const std::string host = host_of(addr);
    if (config::detail::is_ipv4(host) || config::detail::looks_like_ipv6(host))
      return store_lookup_result(entry, IpAddresses{host});
    if (entry.is_resolving || Clock::now() < entry.next_lookup_at) return;
    entry.is_resolving = true;
    entry.next_lookup_at = Clock::now() + std::chrono::seconds(1);
    try {
      std::thread([self = shared_from_this(), &entry, host] {
        const Result<IpAddresses> resolved_ips = self->resolver_(host);
        const std::lock_guard lock(self->mutex_);
        store_lookup_result(entry, resolved_ips);
      }).detach();
    } catch (const std::system_error& error) {
      store_lookup_result(entry, Error{error.what()});
    }
  }

  const Resolver resolver_;
  std::mutex mutex_;
  // The cache, by host:port. Entries are never erased, because lookup threads refer to them.
  std::map<std::string, Entry> entries_;
};

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_ADDRESS_BOOK_HPP
