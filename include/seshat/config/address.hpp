// SPDX-License-Identifier: Apache-2.0
// seshat/config/address.hpp - addresses of the form "host:port".
//
// Threads: any.
#ifndef SESHAT_CONFIG_ADDRESS_HPP
#define SESHAT_CONFIG_ADDRESS_HPP

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/text.hpp"

namespace seshat {

// The start of an error if DNS has failed, and so has not said whether a name exists.
inline constexpr std::string_view kNoDnsAnswer = "DNS gives no answer for its name, ";

struct HostPort {
  std::string host;  // a name or an IP address; IPv6 without brackets
  std::uint16_t port = 0;
  friend bool operator==(const HostPort&, const HostPort&) = default;
};

// Splits "host:port". IPv6 addresses need brackets: "[::1]:6379" gives {"::1", 6379}. Returns
// nullopt if the host is not a valid name or address, or if the port is not between 1 and 65535.
// Does not resolve names.
[[nodiscard]] std::optional<HostPort> split_host_port(std::string_view address);

// Returns "host:port", with brackets around an IPv6 address.
[[nodiscard]] std::string join_host_port(std::string_view host, std::uint16_t port);

// Returns whether `host` is 0.0.0.0 or any spelling of "::". Such a host is valid only for
// listening.
[[nodiscard]] bool is_wildcard_host(std::string_view host);

// Returns whether `host` is localhost, ::1 or in 127.0.0.0/8.
[[nodiscard]] bool is_loopback_host(std::string_view host);

namespace config::detail {

[[nodiscard]] inline bool has_only_characters(std::string_view text, std::string_view characters) {
  return !text.empty() && text.find_first_not_of(characters) == std::string_view::npos;
}

// Returns whether `text` is four numbers from 0 to 255, separated by dots.
[[nodiscard]] inline bool is_ipv4(std::string_view text) {
  int part_count = 0;
  while (true) {
    const std::size_t dot_position = std::min(text.find('.'), text.size());
    if (dot_position > 3 || !parse_number<std::uint8_t>(text.substr(0, dot_position))) return false;
    ++part_count;
    if (dot_position == text.size()) return part_count == 4;
    text.remove_prefix(dot_position + 1);
  }
}

// Returns whether `host` is a host name (letters, digits, '-', '_', '.') or an IPv4 address.
[[nodiscard]] inline bool is_host_name_or_ipv4(std::string_view host) {
  if (host.size() > 253) return false;
  if (has_only_characters(host, "0123456789.")) return is_ipv4(host);
  return has_only_characters(host,
                             "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.");
}

// Returns whether `host` has the characters of an IPv6 address, with an optional zone such as
// "%eth0" (RFC 4007). The resolver checks the exact syntax later.
[[nodiscard]] inline bool looks_like_ipv6(std::string_view host) {
  const std::size_t percent_position = std::min(host.find('%'), host.size());
  const std::string_view address = host.substr(0, percent_position);
  const std::string_view zone = host.substr(percent_position);
  if (!zone.empty() && !is_host_name_or_ipv4(zone.substr(1))) return false;
  return address.size() <= 45 && std::ranges::count(address, ':') >= 2 &&
         has_only_characters(address, "0123456789abcdefABCDEF:.");
}

}  // namespace config::detail

inline std::optional<HostPort> split_host_port(std::string_view address) {
  const std::size_t colon_position = address.rfind(':');
  if (colon_position == std::string_view::npos) return std::nullopt;
  std::string_view host = address.substr(0, colon_position);
  if (host.starts_with('[') && host.ends_with(']')) {
    host = host.substr(1, host.size() - 2);
    if (!config::detail::looks_like_ipv6(host)) return std::nullopt;
  } else if (!config::detail::is_host_name_or_ipv4(host)) {
    return std::nullopt;
  }
  const auto port = parse_number<std::uint16_t>(address.substr(colon_position + 1));
  if (port.value_or(0) == 0) return std::nullopt;
  return HostPort{std::string(host), *port};
}

inline std::string join_host_port(std::string_view host, std::uint16_t port) {
  const bool is_ipv6 = host.find(':') != std::string_view::npos;
  return (is_ipv6 ? "[" + std::string(host) + "]" : std::string(host)) + ":" + std::to_string(port);
}

inline bool is_wildcard_host(std::string_view host) {
  return host == "0.0.0.0" || (host.find(':') != std::string_view::npos &&
                               config::detail::has_only_characters(host, "0:."));
}

inline bool is_loopback_host(std::string_view host) {
  if (host == "localhost") return true;
  if (host.starts_with("127.")) return config::detail::is_ipv4(host);
  // Accept any spelling of "::1": zeros and colons, followed by 1.
  return host.find(':') != std::string_view::npos && host.ends_with('1') &&
         config::detail::has_only_characters(host.substr(0, host.size() - 1), "0:");
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_ADDRESS_HPP
