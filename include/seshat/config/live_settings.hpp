// SPDX-License-Identifier: Apache-2.0
// seshat/config/live_settings.hpp - settings that can change while a node runs.
//
//   CONFIG SET timeout 60 requirepass s3cret
//        ──> rows of kLiveSettings, found by either name ──> both values change, or none
//
// Each setting has two names: the one in Redis ("timeout") and its path ("client.timeout"). Values
// are written as in Redis (yes, no). Error texts are those of Redis 7.4.
//
// On SIGHUP, the configuration is read again. Changes to kLiveSettings, cluster.dial, certificates
// and secrets take effect at once; other changes need a restart. A value from CONFIG SET survives a
// reload unless the same setting has changed in the file.
//
// Threads: any; these are pure functions.
#ifndef SESHAT_CONFIG_LIVE_SETTINGS_HPP
#define SESHAT_CONFIG_LIVE_SETTINGS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/resp.hpp"

namespace seshat {

// A setting that can change while the node runs.
struct LiveSetting {
  std::string_view name;  // Redis-style name, for CONFIG SET
  std::string_view path;  // "section.name" in Seshat's configuration
};

inline constexpr auto kLiveSettings = std::to_array<LiveSetting>({
    {"client-output-buffer-limit", "limits.client_output_buffer_limit"},
    {"latency-monitor-threshold", "client.latency_monitor_threshold_ms"},
    {"loglevel", "log.level"},
    {"max-key-size", "limits.max_key_size_bytes"},
    {"max-memory-per-write-mb", "limits.max_memory_per_write_mb"},
    {"max-steps-per-write", "limits.max_steps_per_write"},
    {"max-value-size", "limits.max_value_size_bytes"},
    {"maxclients", "limits.max_concurrent_client_connections"},
    {"maxmemory-clients", "limits.maxmemory_clients"},
    {"move-mb-per-sec", "cluster.move_mb_per_sec"},
    {"notify-keyspace-events", "client.notify_keyspace_events"},
    {"protected-mode", "client.protected_mode"},
    {"proto-max-bulk-len", "limits.max_request_size_bytes"},
    {"requirepass", "client.requirepass"},
    {"slowlog-log-slower-than", "client.slowlog_slower_than_us"},
    {"slowlog-max-len", "client.slowlog_max_entries"},
    {"timeout", "client.timeout"},
    {"trace-one-in", "trace.one_in"},
    {"trace-slower-than-ms", "trace.slower_than_ms"},
});

// The result of reading the configuration again.
struct ReloadResult {
  Config effective_config;  // the configuration that is in effect after the reload
  // The changed settings that are now in effect.
  std::vector<const config::SettingDefinition*> changed_settings;
  std::vector<const config::SettingDefinition*> settings_needing_restart;
};

// Looks up a setting by name or path. Returns null if it is unknown or cannot change at run time.
[[nodiscard]] inline const LiveSetting* find_live_setting(std::string_view name) {
  const auto found = std::ranges::find_if(kLiveSettings, [&](const LiveSetting& setting) {
    return equals_ignoring_case(setting.name, name) || equals_ignoring_case(setting.path, name);
  });
  return found == kLiveSettings.end() ? nullptr : &*found;
}

// Returns whether the arguments of CONFIG SET name notify-keyspace-events.
[[nodiscard]] inline bool sets_key_events(std::span<const std::string_view> names_and_values) {
  for (std::size_t i = 0; i < names_and_values.size(); i += 2) {
    const LiveSetting* setting = find_live_setting(names_and_values[i]);
    if (setting != nullptr && setting->path == "client.notify_keyspace_events") return true;
  }
  return false;
}

namespace live_settings_detail {

// Raises a limit to at least three times the maximum request size. The margin is needed because a
// growing buffer may be twice as large as its contents. A limit of 0 (unlimited) stays 0.
inline std::uint64_t raise_limit_to_fit_request(const Config& config, std::uint64_t limit_bytes) {
  return limit_bytes == 0 ? 0 : std::max(limit_bytes, 3 * config.limits.max_request_size_bytes);
}

}  // namespace live_settings_detail

// Returns the memory limit for all clients together, or 0 for no limit. The limit is always high
// enough to receive the largest request.
[[nodiscard]] inline std::uint64_t max_total_client_memory_bytes(const Config& config) {
  const std::uint64_t node_memory_mb = std::max(config.storage.memory_mb, kMinMemoryMb);
  const std::string& configured_limit = config.limits.maxmemory_clients;
  const std::uint64_t limit_bytes =
      configured_limit.empty()
          ? memory_budget(node_memory_mb).clients_mb << 20
          : parse_size_or_percent(configured_limit, node_memory_mb << 20).value_or(0);
  return live_settings_detail::raise_limit_to_fit_request(config, limit_bytes);
}

// Returns the limits on one client's unsent replies. A hard limit for normal clients
// is raised to at least three times the largest request.
[[nodiscard]] inline OutputBufferLimits output_buffer_limits(const Config& config) {
  OutputBufferLimits limits =
      parse_output_limits(config.limits.client_output_buffer_limit).value_or(OutputBufferLimits{});
  std::uint64_t& hard_bytes = limits.normal.hard_bytes;
  hard_bytes = live_settings_detail::raise_limit_to_fit_request(config, hard_bytes);
  return limits;
}

// Formats a setting's value as Redis shows it: yes, no, a number or a text.
[[nodiscard]] inline std::string format_live_setting(const LiveSetting& setting,
                                                     const Config& config) {
  const config::SettingDefinition& definition = *config::find_setting(setting.path);
  const config::Value value = definition.get(config);
  if (definition.type == config::SettingType::kOutputLimit)
    return format_output_limits(output_buffer_limits(config));
  if (definition.type == config::SettingType::kSizeOrPercent &&
      std::get<std::string>(value).empty()) {
    return std::to_string(max_total_client_memory_bytes(config));
  }
  if (definition.type == config::SettingType::kKeyEvents) {
    return format_key_event_classes(
        parse_key_event_classes(std::get<std::string>(value)).value_or(0));
  }
  if (const auto* boolean = std::get_if<bool>(&value)) return *boolean ? "yes" : "no";
  if (const auto* text = std::get_if<std::string>(&value)) return *text;
  return std::to_string(std::get<std::int64_t>(value));
}

// Returns the names and values of all settings, for CONFIG GET. `startup_config` is the
// configuration at startup, and `live_config` is the current one.
[[nodiscard]] inline std::vector<std::pair<std::string, std::string>> all_setting_values(
    const Config& startup_config, const Config& live_config) {
  const auto address = split_host_port(startup_config.node.client_addr);
  std::vector<std::pair<std::string, std::string>> settings = {
      {"bind", address ? address->host : ""},
      {"cluster-enabled", "yes"},
      {"databases", std::to_string(startup_config.client.databases)},
      {"dir", startup_config.node.data_dir},
      {"io-threads", std::to_string(startup_config.node.threads)},
      {"maxmemory", std::to_string(startup_config.storage.memory_mb << 20)},
      {"port", address && !startup_config.client.tls_only ? std::to_string(address->port) : "0"},
      {"tls-auth-clients",
       std::get<std::string>(config::find_setting("client.tls_auth_clients")->get(live_config))},
      {"tls-ca-cert-file", live_config.client.tls_ca_file},
      {"tls-cert-file", live_config.client.tls_cert_file},
      {"tls-key-file", live_config.client.tls_key_file},
      {"tls-port", std::to_string(startup_config.client.tls_port)},
      {"tls-protocols", "TLSv1.2 TLSv1.3"},
  };
  for (const LiveSetting& setting : kLiveSettings) {
    settings.emplace_back(std::string(setting.name), format_live_setting(setting, live_config));
  }
  for (const config::SettingDefinition& definition : config::setting_definitions()) {
    if (!definition.is_secret)
      settings.emplace_back(std::string(definition.path),
                            config::format_value(definition.get(live_config)));
  }
  return settings;
}

// Returns Redis' error message for a CONFIG SET that failed because of the setting `name`.
[[nodiscard]] inline std::string format_config_set_error(std::string_view name,
                                                         std::string_view reason) {
  return "ERR CONFIG SET failed (possibly related to argument '" +
         std::string(name.substr(0, 128)) + "') - " + std::string(reason);
}

namespace live_settings_detail {

// Returns whether a reload applies the setting `path` without a restart. A reload applies the
// settings in kLiveSettings, cluster.dial, and the certificates and secrets.
// It can't add or remove [peer_tls], or switch TLS between nodes on or off.
inline bool is_reloadable(std::string_view path, const Config& startup_config,
                          const Config& new_config) {
  if (find_live_setting(path) != nullptr) return true;
  if (path == "peer_tls.transition") return false;  // open streams would keep their certificates
  if (path.starts_with("peer_tls."))
    return startup_config.has_peer_tls() == new_config.has_peer_tls();
  if (path.starts_with("cluster.secret")) {
    return startup_config.has_peer_tls() ||
           startup_config.has_cluster_secret() == new_config.has_cluster_secret();
  }
  constexpr std::array<std::string_view, 5> kReloadablePaths = {
      "client.tls_auth_clients", "client.tls_ca_file", "client.tls_cert_file",
      "client.tls_key_file", "cluster.dial"};
  return std::ranges::find(kReloadablePaths, path) != kReloadablePaths.end();
}

// Parses a CONFIG SET value for `definition`. On an error, returns nullopt and sets `error_text`.
inline std::optional<config::Value> parse_config_set_value(
    const config::SettingDefinition& definition, std::string_view text, std::string& error_text) {
  if (definition.type == config::SettingType::kText) return std::string(text);
  if (definition.type == config::SettingType::kBoolean) {
    const bool is_yes = equals_ignoring_case(text, "yes");
    if (is_yes || equals_ignoring_case(text, "no")) return is_yes;
    error_text = "argument must be 'yes' or 'no'";
    return std::nullopt;
  }
  if (definition.type != config::SettingType::kInteger) {
    const auto problem = config::validation_error(definition, std::string(text));
    if (!problem) return std::string(text);
    error_text = definition.type == config::SettingType::kKeyEvents
                     ? "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."
                     : "argument " + *problem;
    return std::nullopt;
  }
  const auto number = resp::parse_integer(text);
  if (!number) {
    error_text = "argument couldn't be parsed into an integer";
    return std::nullopt;
  }
  if (*number >= definition.min && *number <= definition.max) return *number;
  error_text = "argument must be between " + std::to_string(definition.min) + " and " +
               std::to_string(definition.max) + " inclusive";
  return std::nullopt;
}

// Validates the size limits for keys, values and requests, if any limit has changed. Returns an
// error text, or "".
inline std::string check_size_limits(const Config& old_config, const Config& new_config) {
  const auto size_limits_of = [](const Config::Limits& limits) {
    return std::array{limits.max_key_size_bytes, limits.max_value_size_bytes,
                      limits.max_request_size_bytes};
  };
  if (size_limits_of(old_config.limits) == size_limits_of(new_config.limits)) return {};
  const auto [max_key_bytes, max_value_bytes, max_request_bytes] =
      size_limits_of(new_config.limits);
  if (std::max(max_key_bytes, max_value_bytes) > max_request_bytes)
    return "keys and values must fit in limits.max_request_size_bytes, " +
           std::to_string(max_request_bytes);
  const std::uint64_t allowed_request_bytes =
      (new_config.storage.memory_mb << 20) / kRequestMemoryFactor;
  if (max_request_bytes <= allowed_request_bytes) return {};
  return "a request can take at most an eighth of storage.memory_mb, " +
         std::to_string(allowed_request_bytes) + " bytes";
}

// Returns whether a setting with this name exists. Secret settings count too, although CONFIG GET
// hides them.
inline bool is_known_setting(std::string_view name, const Config& config) {
  if (config::find_setting(name) != nullptr) return true;
  const auto settings = all_setting_values(config, config);
  return std::ranges::any_of(
      settings, [&](const auto& setting) { return equals_ignoring_case(setting.first, name); });
}

}  // namespace live_settings_detail

// Finds the settings that differ between the previous load (`old_config`) and this load
// (`new_config`), and applies them to the running configuration (`live_config`). Settings that need
// a restart are only listed.
[[nodiscard]] inline ReloadResult merge_reloaded_config(const Config& startup_config,
                                                        const Config& old_config,
                                                        const Config& new_config,
                                                        Config live_config) {
  ReloadResult result{std::move(live_config), {}, {}};
  for (const config::SettingDefinition& definition : config::setting_definitions()) {
    const config::Value value = definition.get(new_config);
    if (!live_settings_detail::is_reloadable(definition.path, startup_config, new_config)) {
      if (value != definition.get(startup_config))
        result.settings_needing_restart.push_back(&definition);
    } else if (value != definition.get(old_config)) {
      definition.set(result.effective_config, value);
      result.changed_settings.push_back(&definition);
    }
  }
  return result;
}

// Changes all given settings, or none. Returns an error text if a name or a value is invalid.
// Checks all names before the values, as Redis does.
[[nodiscard]] inline std::optional<std::string> change_live_settings(
    Config& config, std::span<const std::string_view> names_and_values) {
  std::vector<const LiveSetting*> settings;
  for (std::size_t i = 0; i < names_and_values.size(); i += 2) {
    const std::string_view name = names_and_values[i];
    const LiveSetting* setting = find_live_setting(name);
    if (setting == nullptr && live_settings_detail::is_known_setting(name, config)) {
      return format_config_set_error(name, "can't set immutable config");
    }
    if (setting == nullptr) {
      return "ERR Unknown option or number of arguments for CONFIG SET - '" +
             std::string(name.substr(0, 128)) + "'";
    }
    if (std::ranges::find(settings, setting) != settings.end()) {
      return format_config_set_error(name, "duplicate parameter");
    }
    settings.push_back(setting);
  }
  Config new_config = config;
  for (std::size_t i = 0; i < settings.size(); ++i) {
    const config::SettingDefinition& definition = *config::find_setting(settings[i]->path);
    std::string error_text;
    auto value = live_settings_detail::parse_config_set_value(
        definition, names_and_values[2 * i + 1], error_text);
    if (!value) return format_config_set_error(names_and_values[2 * i], error_text);
    // If the new value omits a client class, keep the current limits of that class.
    if (definition.type == config::SettingType::kOutputLimit) {
      const auto old_limits = parse_output_limits(std::get<std::string>(definition.get(config)));
      const auto new_limits = parse_output_limits(std::get<std::string>(*value),
                                                  old_limits.value_or(OutputBufferLimits{}));
      value = format_output_limits(new_limits.value_or(OutputBufferLimits{}));
    }
    definition.set(new_config, *value);
  }
  if (const std::string error_text = live_settings_detail::check_size_limits(config, new_config);
      !error_text.empty())
    return format_config_set_error(names_and_values[0], error_text);
  config = std::move(new_config);
  return std::nullopt;
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_LIVE_SETTINGS_HPP
