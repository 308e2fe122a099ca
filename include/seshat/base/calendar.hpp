// SPDX-License-Identifier: Apache-2.0
// seshat/base/calendar.hpp - converts between date strings and Unix time in microseconds.
//
// Threads: any.
#ifndef SESHAT_BASE_CALENDAR_HPP
#define SESHAT_BASE_CALENDAR_HPP

#include <chrono>
#include <cstdint>
#include <ctime>
#include <optional>
#include <string>

#include "seshat/base/text.hpp"

namespace seshat {

// Formats a Unix time in ISO 8601, such as "2027-01-31T13:05:00.250000Z".
[[nodiscard]] inline std::string format_iso_time_us(std::uint64_t time_us) {
  const auto unix_secs = static_cast<std::time_t>(time_us / 1'000'000);
  std::tm utc_time{};
  std::string text(32, '\0');
  text.resize(std::strftime(text.data(), text.size(), "%FT%T.", ::gmtime_r(&unix_secs, &utc_time)));
  return text + std::to_string(1'000'000 + time_us % 1'000'000).substr(1) + "Z";
}

// Parses a time into microseconds since 1970. Accepts ISO 8601 with or without colons, PostgreSQL's
// "2027-01-31 14:05:00.25+01", and Unix time in seconds, milliseconds or microseconds. A time
// without a zone is in UTC. Returns nullopt for anything else.
[[nodiscard]] inline std::optional<std::uint64_t> parse_time_us(std::string_view text) {
  if (const auto number = parse_number<std::uint64_t>(text)) {
    if (text.size() != 10 && text.size() != 13 && text.size() != 16) return std::nullopt;
    return parse_number<std::uint64_t>(std::string(text).append(16 - text.size(), '0'));
  }
  bool ok = true;
  const auto try_skip = [&](std::string_view prefix) {
    const bool has_prefix = text.starts_with(prefix);
    if (has_prefix) text.remove_prefix(prefix.size());
    return has_prefix;
  };
  const auto starts_with_digit = [&] { return !text.empty() && text[0] >= '0' && text[0] <= '9'; };
  const auto take_number = [&](std::size_t digit_count, unsigned max_value) {
    const unsigned number =
        parse_number<unsigned>(text.substr(0, digit_count)).value_or(max_value + 1);
    ok = ok && text.size() >= digit_count && number <= max_value;
    text.remove_prefix(std::min(digit_count, text.size()));
    return number;
  };
  const auto take_minutes_or_seconds = [&] {
    return try_skip(":") || starts_with_digit() ? take_number(2, 59) : 0;
  };
  const std::chrono::year year(static_cast<int>(take_number(4, 9999)));
  const std::chrono::month month(try_skip("-") ? take_number(2, 12) : 0);
  const std::chrono::year_month_day date(year, month,
                                         std::chrono::day(try_skip("-") ? take_number(2, 31) : 0));
  if (!date.ok()) return std::nullopt;
  std::int64_t secs = try_skip("T") || try_skip(" ") ? take_number(2, 23) : 0;
  for (int i = 0; i < 2; ++i) secs = 60 * secs + take_minutes_or_seconds();
  std::uint64_t fraction_us = 0;
  if (try_skip(".")) {
    for (std::uint64_t digit_weight_us = 100'000; starts_with_digit(); digit_weight_us /= 10)
      fraction_us += digit_weight_us * take_number(1, 9);
  }
  try_skip(" ");
  if (const bool is_east_of_utc = try_skip("+"); is_east_of_utc || try_skip("-")) {
    const std::int64_t zone_offset_hours = take_number(2, 15);
    secs += (is_east_of_utc ? -60 : 60) * (60 * zone_offset_hours + take_minutes_or_seconds());
  } else if (!try_skip("Z")) {
    try_skip("UTC");
  }
  secs += std::int64_t{86'400} * std::chrono::sys_days(date).time_since_epoch().count();
  if (!ok || !text.empty() || secs < 0) return std::nullopt;
  return static_cast<std::uint64_t>(secs) * 1'000'000 + fraction_us;
}

}  // namespace seshat

#endif  // SESHAT_BASE_CALENDAR_HPP
