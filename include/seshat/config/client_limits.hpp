// SPDX-License-Identifier: Apache-2.0
// seshat/config/client_limits.hpp - parses the memory limits for clients, in the format of Redis.
//
//   maxmemory-clients            256mb | 5% | 0        for all clients together
//   client-output-buffer-limit   normal 256mb 64mb 60  unsent replies of one client: up to
//                                                      256 MB, and over 64 MB for up to 60 s
//                                pubsub 32mb 8mb 60    the same for clients with subscriptions
//
// Threads: any. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_CONFIG_CLIENT_LIMITS_HPP
#define SESHAT_CONFIG_CLIENT_LIMITS_HPP

#include <algorithm>
#include <array>
#include <cctype>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>

namespace seshat {

// The output buffer limits for one class of clients. 0 means no limit.
struct OutputBufferLimit {
  std::uint64_t hard_bytes = 0;
  std::uint64_t soft_bytes = 0;  // may be exceeded for at most soft_secs
  std::uint64_t soft_secs = 0;
};

struct OutputBufferLimits {
  OutputBufferLimit normal;
  OutputBufferLimit pubsub{32U << 20, 8U << 20, 60};  // Redis' default
};

// Parses "100", "64kb" or "1G" into bytes. As in Redis, kb, mb and gb are powers of two, and k, m
// and g are powers of ten.
[[nodiscard]] std::optional<std::uint64_t> parse_memory_size(std::string_view text);

// Parses a size, or a percentage of `total_bytes` such as "5%".
[[nodiscard]] std::optional<std::uint64_t> parse_size_or_percent(std::string_view text,
                                                                 std::uint64_t total_bytes);

// Parses a value of client-output-buffer-limit: one or more "CLASS HARD SOFT SECONDS". If `text`
// omits a client class, its limits are copied from `current_limits`.
[[nodiscard]] std::optional<OutputBufferLimits> parse_output_limits(
    std::string_view text, OutputBufferLimits current_limits = {});

// Formats the limits as Redis' CONFIG GET does, with sizes in bytes.
[[nodiscard]] std::string format_output_limits(const OutputBufferLimits& limits);

// =================================================================================================
// Bodies
// =================================================================================================

namespace client_limits_detail {

inline std::string to_lowercase(std::string_view text) {
  std::string lowercase(text);
  for (char& c : lowercase) c = static_cast<char>(std::tolower(static_cast<unsigned char>(c)));
  return lowercase;
}

// Removes the number at the beginning of `text` and returns it.
inline std::optional<std::uint64_t> take_number(std::string_view& text) {
  std::uint64_t number = 0;
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), number);
  if (error != std::errc()) return std::nullopt;
  text.remove_prefix(static_cast<std::size_t>(end - text.data()));
  return number;
}

}  // namespace client_limits_detail

inline std::optional<std::uint64_t> parse_memory_size(std::string_view text) {
  struct Unit {
    std::string_view suffix;
    std::uint64_t bytes;
  };
  static constexpr std::array kUnits = {
      Unit{"", 1},          Unit{"b", 1},        Unit{"k", 1000},          Unit{"kb", 1 << 10},
      Unit{"m", 1'000'000}, Unit{"mb", 1 << 20}, Unit{"g", 1'000'000'000}, Unit{"gb", 1 << 30}};
  const auto number = client_limits_detail::take_number(text);
  const std::string suffix = client_limits_detail::to_lowercase(text);
  const auto unit = std::ranges::find(kUnits, std::string_view(suffix), &Unit::suffix);
  if (!number || unit == kUnits.end()) return std::nullopt;
  if (*number > std::numeric_limits<std::int64_t>::max() / unit->bytes) return std::nullopt;
  return *number * unit->bytes;
}

inline std::optional<std::uint64_t> parse_size_or_percent(std::string_view text,
                                                          std::uint64_t total_bytes) {
  if (!text.ends_with('%')) return parse_memory_size(text);
  const auto percent = client_limits_detail::take_number(text);
  if (!percent || text != "%" || *percent > 100) return std::nullopt;
  return total_bytes / 100 * *percent;
}

namespace client_limits_detail {

// Removes the first word of `text` and returns it. The result is empty if no word is left.
inline std::string_view take_word(std::string_view& text) {
  text.remove_prefix(std::min(text.find_first_not_of(' '), text.size()));
  const std::string_view word = text.substr(0, text.find(' '));
  text.remove_prefix(word.size());
  return word;
}

// Parses "HARD SOFT SECONDS" and removes it from the front of `text`.
inline std::optional<OutputBufferLimit> take_output_limit(std::string_view& text) {
  const auto hard_bytes = parse_memory_size(take_word(text));
  const auto soft_bytes = parse_memory_size(take_word(text));
  std::string_view seconds_text = take_word(text);
  const auto seconds = take_number(seconds_text);
  if (!hard_bytes || !soft_bytes || !seconds || !seconds_text.empty()) return std::nullopt;
  return OutputBufferLimit{*hard_bytes, *soft_bytes, *seconds};
}

}  // namespace client_limits_detail

inline std::optional<OutputBufferLimits> parse_output_limits(std::string_view text,
                                                             OutputBufferLimits current_limits) {
  OutputBufferLimits limits = current_limits;
  bool has_limit = false;
  for (;;) {
    const std::string client_class =
        client_limits_detail::to_lowercase(client_limits_detail::take_word(text));
    if (client_class.empty()) break;
    if (client_class != "normal" && client_class != "pubsub") return std::nullopt;
    const auto limit = client_limits_detail::take_output_limit(text);
    if (!limit) return std::nullopt;
    (client_class == "normal" ? limits.normal : limits.pubsub) = *limit;
    has_limit = true;
  }
  return has_limit ? std::optional(limits) : std::nullopt;
}

inline std::string format_output_limits(const OutputBufferLimits& limits) {
  const auto format_limit = [](const OutputBufferLimit& limit) {
    return std::to_string(limit.hard_bytes) + " " + std::to_string(limit.soft_bytes) + " " +
           std::to_string(limit.soft_secs);
  };
  return "normal " + format_limit(limits.normal) + " pubsub " + format_limit(limits.pubsub);
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_CLIENT_LIMITS_HPP
