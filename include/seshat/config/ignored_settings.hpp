// SPDX-License-Identifier: Apache-2.0
// seshat/config/ignored_settings.hpp - settings of Redis that CONFIG SET accepts without effect.
//
//   CONFIG SET hz 100 timeout 60 ──> handle_config_set() ──> hz: stored here, without effect
//                                                       └──> timeout: goes to live_settings.hpp
//
// Deployment scripts use these settings to tune how Redis stores small values, writes its files and
// replicates. Seshat does these things in other ways. Values are checked as in Redis 7.4, and
// CONFIG GET shows them. A setting whose effect clients rely on, such as maxmemory, does not belong
// here. docs/operations.md lists the ignored settings.
//
// Threads: one owner.
#ifndef SESHAT_CONFIG_IGNORED_SETTINGS_HPP
#define SESHAT_CONFIG_IGNORED_SETTINGS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/config/client_limits.hpp"
#include "seshat/config/live_settings.hpp"
#include "seshat/resp.hpp"

namespace seshat {

// Stores the Redis settings that CONFIG SET accepts but that have no effect in Seshat.
class IgnoredSettings {
 public:
  // Handles the arguments of CONFIG SET: stores the values of ignored settings, and appends all
  // other names and values to `other_arguments`. If a value is invalid, stores nothing and returns
  // an error text.
  [[nodiscard]] std::optional<std::string> handle_config_set(
      std::span<const std::string_view> names_and_values,
      std::vector<std::string_view>& other_arguments);
  // Appends the name and value of every ignored setting to `settings`, for CONFIG GET.
  void append_to(std::vector<std::pair<std::string, std::string>>& settings) const;

 private:
  std::map<std::string_view, std::string> values_;  // values from CONFIG SET, by Setting::name
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace ignored_settings_detail {

inline constexpr std::int64_t kMaxInt = std::numeric_limits<std::int32_t>::max();
inline constexpr std::int64_t kMaxLong = std::numeric_limits<std::int64_t>::max();
inline constexpr std::size_t kMaxTextBytes = 1024;

enum Type : std::uint8_t { kInteger, kMemorySize, kYesOrNo, kChoice, kText };

struct Setting {
  std::string_view name;
  std::string_view legacy_alias;  // alias from older versions of Redis; empty: none
  Type type;
  std::string_view default_value;
  std::int64_t min = 0;
  std::int64_t max = kMaxLong;
  // The allowed values of a multiple-choice setting, separated by ", ".
  std::string_view choices = {};
};

inline constexpr auto kIgnoredSettings = std::to_array<Setting>({
    {"active-expire-effort", "", kInteger, "1", 1, 10},
    {"activedefrag", "", kYesOrNo, "no"},
    {"activerehashing", "", kYesOrNo, "yes"},
    {"aof-load-truncated", "", kYesOrNo, "yes"},
    {"aof-rewrite-incremental-fsync", "", kYesOrNo, "yes"},
    {"aof-use-rdb-preamble", "", kYesOrNo, "yes"},
    {"appendfsync", "", kChoice, "always", 0, 0, "everysec, always, no"},
    {"appendonly", "", kYesOrNo, "yes"},
    {"auto-aof-rewrite-min-size", "", kMemorySize, "67108864"},
    {"auto-aof-rewrite-percentage", "", kInteger, "100", 0, kMaxInt},
    {"busy-reply-threshold", "lua-time-limit", kInteger, "5000"},
    {"cluster-node-timeout", "", kInteger, "15000"},
    {"dynamic-hz", "", kYesOrNo, "yes"},
    {"hash-max-listpack-entries", "hash-max-ziplist-entries", kInteger, "512"},
    {"hash-max-listpack-value", "hash-max-ziplist-value", kMemorySize, "64"},
    {"hll-sparse-max-bytes", "", kMemorySize, "3000"},
    {"hz", "", kInteger, "10", 0, kMaxInt},
    {"lazyfree-lazy-eviction", "", kYesOrNo, "no"},
    {"lazyfree-lazy-expire", "", kYesOrNo, "no"},
    {"lazyfree-lazy-server-del", "", kYesOrNo, "no"},
    {"lazyfree-lazy-user-del", "", kYesOrNo, "no"},
    {"lazyfree-lazy-user-flush", "", kYesOrNo, "no"},
    {"lfu-decay-time", "", kInteger, "1", 0, kMaxInt},
    {"lfu-log-factor", "", kInteger, "10", 0, kMaxInt},
    {"list-compress-depth", "", kInteger, "0", 0, kMaxInt},
    {"list-max-listpack-size", "list-max-ziplist-size", kInteger, "-2", -kMaxInt - 1, kMaxInt},
    {"maxmemory-eviction-tenacity", "", kInteger, "10", 0, 100},
    {"maxmemory-policy", "", kChoice, "noeviction", 0, 0, "noeviction"},
    {"maxmemory-samples", "", kInteger, "5", 1, kMaxInt},
    {"no-appendfsync-on-rewrite", "", kYesOrNo, "no"},
    {"rdb-save-incremental-fsync", "", kYesOrNo, "yes"},
    {"rdbcompression", "", kYesOrNo, "yes"},
    {"repl-backlog-size", "", kMemorySize, "1048576", 1, kMaxLong},
    {"repl-backlog-ttl", "", kInteger, "3600"},
    {"repl-disable-tcp-nodelay", "", kYesOrNo, "no"},
    {"repl-diskless-sync", "", kYesOrNo, "yes"},
    {"repl-diskless-sync-delay", "", kInteger, "5", 0, kMaxInt},
    {"repl-ping-replica-period", "repl-ping-slave-period", kInteger, "10", 1, kMaxInt},
    {"repl-timeout", "", kInteger, "60", 1, kMaxInt},
    {"replica-lazy-flush", "slave-lazy-flush", kYesOrNo, "no"},
    {"save", "", kText, ""},
    {"set-max-intset-entries", "", kInteger, "512"},
    {"set-max-listpack-entries", "", kInteger, "128"},
    {"set-max-listpack-value", "", kInteger, "64"},
    {"stop-writes-on-bgsave-error", "", kYesOrNo, "yes"},
    {"stream-node-max-bytes", "", kMemorySize, "4096"},
    {"stream-node-max-entries", "", kInteger, "100"},
    {"tcp-keepalive", "", kInteger, "300", 0, kMaxInt},
    {"tracking-table-max-keys", "", kInteger, "1000000"},
    {"zset-max-listpack-entries", "zset-max-ziplist-entries", kInteger, "128"},
    {"zset-max-listpack-value", "zset-max-ziplist-value", kMemorySize, "64"},
});

// Returns the ignored setting with this name or alias, or null if there is none.
inline const Setting* find_ignored_setting(std::string_view name) {
  const auto* const found = std::ranges::find_if(kIgnoredSettings, [&](const Setting& setting) {
    return equals_ignoring_case(setting.name, name) ||
           (!name.empty() && equals_ignoring_case(setting.legacy_alias, name));
  });
  return found == kIgnoredSettings.end() ? nullptr : found;
}

// Validates a numeric `value` and normalizes it for CONFIG GET. Returns an error text, or "".
inline std::string check_and_normalize_number(const Setting& setting, std::string& value) {
  std::optional<std::int64_t> number = resp::parse_integer(value);
  if (setting.type == kMemorySize) {
    const std::optional<std::uint64_t> bytes = parse_memory_size(value);
    if (!bytes) return "argument must be a memory value";
    number = static_cast<std::int64_t>(*bytes);
  }
  if (!number) return "argument couldn't be parsed into an integer";
  value = std::to_string(*number);
  if (*number >= setting.min && *number <= setting.max) return {};
  return "argument must be between " + std::to_string(setting.min) + " and " +
         std::to_string(setting.max) + " inclusive";
}

// Validates `value` and normalizes it for CONFIG GET. Returns an error text, or "".
inline std::string check_and_normalize_value(const Setting& setting, std::string& value) {
  if (setting.type == kInteger || setting.type == kMemorySize)
    return check_and_normalize_number(setting, value);
  if (setting.type == kText) return value.size() > kMaxTextBytes ? "argument is too long" : "";
  value = to_lower(value);
  if (setting.type == kYesOrNo) {
    return value == "yes" || value == "no" ? "" : "argument must be 'yes' or 'no'";
  }
  for (const std::string_view choice : split(setting.choices, ", ")) {
    if (choice == value) return {};
  }
  return "argument(s) must be one of the following: " + std::string(setting.choices);
}

}  // namespace ignored_settings_detail

inline std::optional<std::string> IgnoredSettings::handle_config_set(
    std::span<const std::string_view> names_and_values,
    std::vector<std::string_view>& other_arguments) {
  namespace detail = ignored_settings_detail;
  std::map<std::string_view, std::string> new_values;
  for (std::size_t i = 0; i + 1 < names_and_values.size(); i += 2) {
    const std::string_view name = names_and_values[i];
    const detail::Setting* const setting = detail::find_ignored_setting(name);
    if (setting == nullptr) {
      other_arguments.insert(other_arguments.end(), {name, names_and_values[i + 1]});
      continue;
    }
    const auto [entry, is_new] = new_values.emplace(setting->name, names_and_values[i + 1]);
    const std::string error_text =
        is_new ? detail::check_and_normalize_value(*setting, entry->second) : "duplicate parameter";
    if (!error_text.empty()) return format_config_set_error(name, error_text);
  }
  for (auto& [name, value] : new_values) values_[name] = std::move(value);
  return std::nullopt;
}

inline void IgnoredSettings::append_to(
    std::vector<std::pair<std::string, std::string>>& settings) const {
  for (const ignored_settings_detail::Setting& setting :
       ignored_settings_detail::kIgnoredSettings) {
    const auto stored_value = values_.find(setting.name);
    const std::string_view value =
        stored_value == values_.end() ? setting.default_value : stored_value->second;
    settings.emplace_back(setting.name, value);
    if (!setting.legacy_alias.empty()) settings.emplace_back(setting.legacy_alias, value);
  }
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_IGNORED_SETTINGS_HPP
