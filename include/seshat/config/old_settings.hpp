// SPDX-License-Identifier: Apache-2.0
// seshat/config/old_settings.hpp - settings and values of release 1.2 that 2.0 has removed.
//
// A file with these values stays valid, so that both releases can use it during an upgrade. Each
// value causes a warning that says what to set.
//
// Threads: any; these are constants and pure functions.
#ifndef SESHAT_CONFIG_OLD_SETTINGS_HPP
#define SESHAT_CONFIG_OLD_SETTINGS_HPP

#include <algorithm>
#include <array>
#include <span>
#include <string>
#include <string_view>

#include "seshat/config/keys.hpp"

namespace seshat::config {

inline constexpr Choices<3> kOldFollowerPolicies = {"redirect", "forward", "auto"};
inline constexpr Choices<2> kOldRoles = {"auto", "raft"};
inline constexpr Choices<5> kOldLogLevels = {"default", "debug", "info", "warn", "error"};

// These define a setting that has no field in Config, and so no function `set`. A setting with
// `advice` is ignored. Those without decide client.mode.
constexpr SettingDefinition define_old_choice(std::string_view path,
                                              std::span<const std::string_view> choices,
                                              std::string_view advice = {}) {
  SettingDefinition setting;
  setting.path = path;
  setting.type = SettingType::kChoice;
  setting.choices = choices;
  setting.help_text = advice;
  setting.get = [](const Config& /*config*/) -> Value { return std::string(); };
  return setting;
}
constexpr SettingDefinition define_old_size(std::string_view path) {
  SettingDefinition setting;
  setting.path = path;
  setting.type = SettingType::kInteger;
  setting.max = kMebi;
  setting.help_text = "this size is a share of storage.memory_mb";
  setting.get = [](const Config& /*config*/) -> Value { return std::int64_t{0}; };
  return setting;
}
inline constexpr std::array kOldSettings = {
    define_old_choice("client.on_follower", kOldFollowerPolicies),
    define_old_choice("client.role", kOldRoles),
    define_old_choice("log.server_level", kOldLogLevels, "use log.level"),
    define_old_choice("log.node_level", kOldLogLevels, "use log.level"),
    define_old_choice("log.cluster_level", kOldLogLevels, "use log.level"),
    define_old_choice("log.peer_level", kOldLogLevels, "use log.level"),
    define_old_size("limits.max_memory_per_raft_log_mb"),
    define_old_size("storage.row_cache_mb"),
    define_old_size("storage.block_cache_mb")};

// Returns the current or old setting with this path, or null if there is none.
[[nodiscard]] inline const SettingDefinition* find_current_or_old_setting(std::string_view path) {
  const auto old = std::ranges::find(kOldSettings, path, &SettingDefinition::path);
  return old != kOldSettings.end() ? &*old : find_setting(path);
}

// Returns whether only release 1.2 knows this setting or this value.
[[nodiscard]] inline bool is_old_value(const SettingDefinition& setting, const Value& value) {
  if (setting.set == nullptr) return !validation_error(setting, value);
  return setting.path == "client.mode" && value == Value("auto");
}

// Returns the mode that comes closest to the old values, which are "" if they were not given.
// `mode` is the mode without them.
[[nodiscard]] inline ServerMode mode_of_old_values(ServerMode mode, std::string_view on_follower,
                                                   std::string_view role) {
  const bool forwards =
      on_follower.empty() ? mode != ServerMode::kCluster : on_follower != "redirect";
  if (!forwards) return ServerMode::kCluster;
  return role == "raft" ? ServerMode::kReplicated : ServerMode::kStandalone;
}

}  // namespace seshat::config

#endif  // SESHAT_CONFIG_OLD_SETTINGS_HPP
