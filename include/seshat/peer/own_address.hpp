// SPDX-License-Identifier: Apache-2.0
// seshat/peer/own_address.hpp - checks that a node's name still leads to this machine.
//
// A cloned machine has the name of its original in its settings, but DNS gives that name to the
// original. An old line in /etc/hosts looks the same, so the answer is only a hint: it makes the
// peers look for the node themselves (cluster/copies.hpp).
//
// Threads: any. It may wait for DNS for ten seconds.
#ifndef SESHAT_PEER_OWN_ADDRESS_HPP
#define SESHAT_PEER_OWN_ADDRESS_HPP

#include <netdb.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <future>
#include <string>
#include <thread>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/peer/address_book.hpp"

namespace seshat::peer_detail {

// Returns whether this machine has the address `ip`.
[[nodiscard]] inline bool is_own_ip(const std::string& ip) {
  addrinfo hints{};
  hints.ai_flags = AI_NUMERICHOST;
  hints.ai_socktype = SOCK_DGRAM;
  addrinfo* address = nullptr;
  if (::getaddrinfo(ip.c_str(), nullptr, &hints, &address) != 0) return false;
  const int fd = ::socket(address->ai_family, SOCK_DGRAM, 0);
  const bool can_bind = fd >= 0 && ::bind(fd, address->ai_addr, address->ai_addrlen) == 0;
  if (fd >= 0) ::close(fd);
  ::freeaddrinfo(address);
  return can_bind;
}

// Returns the IP address of this machine to which `addr` (host:port) leads, or "" if DNS says that
// there is no such name. Returns an error if the name leads to another machine, or DNS does not say.
// `last_ip` is an earlier result, or empty. While the machine has that, DNS is not asked.
[[nodiscard]] inline Result<std::string> find_own_ip(const std::string& addr,
                                                     const std::string& last_ip, bool is_patient) {
  if (!last_ip.empty() && is_own_ip(last_ip)) return last_ip;
  const std::string host = split_host_port(addr).value_or(HostPort{}).host;
  std::packaged_task<Result<IpAddresses>()> lookup([host] { return resolve_host(host); });
  std::future<Result<IpAddresses>> answer = lookup.get_future();
  std::thread(std::move(lookup)).detach();  // getaddrinfo() can't be cancelled
  if (answer.wait_for(std::chrono::seconds(is_patient ? 10 : 1)) != std::future_status::ready)
    return Error{std::string(kNoDnsAnswer) + host};
  const Result<IpAddresses> ips = answer.get();
  if (!ips && ips.error().text == ::gai_strerror(EAI_AGAIN))
    return Error{std::string(kNoDnsAnswer) + host};
  if (!ips || ips->empty()) return std::string();
  if (const auto own = std::ranges::find_if(*ips, is_own_ip); own != ips->end()) return *own;
  return Error{"its name, " + host + ", leads to another machine (" + ips->front() + ")"};
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_OWN_ADDRESS_HPP
