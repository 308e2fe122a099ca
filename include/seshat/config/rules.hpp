// SPDX-License-Identifier: Apache-2.0
// seshat/config/rules.hpp - rules between settings, and defaults that depend on others.
//
//   find_rule_violations()     returns all violated rules, as errors and warnings
//   apply_profile()            applies the settings of node.profile
//   fill_derived_settings()    derives the advertised addresses from other settings
//
// A configuration without errors is safe to run. For example, a leader's lease ends before its
// followers may vote again, and no election starts between two heartbeats.
//
// Threads: any; these are pure functions.
#ifndef SESHAT_CONFIG_RULES_HPP
#define SESHAT_CONFIG_RULES_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/config/keys.hpp"
#include "seshat/config/profile.hpp"

namespace seshat::config {

// An error or warning from validating the settings.
struct RuleViolation {
  enum class Severity : std::uint8_t { kError, kWarning };
  Severity severity = Severity::kError;
  // The path of the setting to change, such as "cluster.initial_members[2].addr".
  std::string setting_path;
  // The other setting that the rule involves, if any. The rule is not reported if either setting
  // could not be parsed.
  std::string related_setting_path;
  std::string value;        // the setting's value, for the message; empty: no value is shown
  std::string description;  // what is wrong, and what is valid
};

// The paths of settings that were set explicitly.
using ExplicitSettingPaths = std::set<std::string, std::less<>>;

// A rule between two integer settings: `limited_setting_path` must be at most `percent` percent of
// `bounding_setting_path`. If `is_strict` is set, `limited_setting_path` must stay below that
// bound.
struct RatioRule {
  std::string_view limited_setting_path;
  std::string_view bounding_setting_path;
  std::int64_t percent = 100;
  bool is_strict = false;
};

inline constexpr auto kRatioRules = std::to_array<RatioRule>({
    {"raft.heartbeat_interval_ms", "raft.election_timeout_min_ms", 50},
    {"raft.heartbeat_interval_ms", "raft.lease_ms", 100, true},
    {"raft.election_timeout_min_ms", "raft.election_timeout_max_ms"},
    {"raft.vote_withhold_ms", "raft.election_timeout_min_ms"},
    {"raft.lease_ms", "raft.vote_withhold_ms", 85},  // a margin for clock drift between nodes
    {"raft.snapshot_interval_bytes", "raft.max_log_size_bytes"},
    {"limits.max_key_size_bytes", "limits.max_request_size_bytes"},
    {"limits.max_value_size_bytes", "limits.max_request_size_bytes"},
});

// ---------------------------------------------------------------------------------------------
// Bodies
// ---------------------------------------------------------------------------------------------

using Severity = RuleViolation::Severity;

// Returns true if one machine can't listen on both addresses at once.
inline bool addresses_conflict(const HostPort& a, const HostPort& b) {
  return a.port == b.port &&
         (a.host == b.host || is_wildcard_host(a.host) || is_wildcard_host(b.host));
}

// Returns an error text if `secret` is not a valid cluster secret. The text never contains the
// secret.
[[nodiscard]] inline std::optional<std::string> secret_validation_error(std::string_view secret) {
  constexpr std::size_t kMinSecretBytes = 16;
  constexpr std::size_t kMaxSecretBytes = 512;
  if (secret.find(' ') != std::string_view::npos) {
    return "must not contain spaces; `openssl rand -hex 32` makes a good one";
  }
  if (secret.size() >= kMinSecretBytes && secret.size() <= kMaxSecretBytes) return std::nullopt;
  return "must have " + std::to_string(kMinSecretBytes) + " to " + std::to_string(kMaxSecretBytes) +
         " characters (" + std::to_string(secret.size()) +
         " here); `openssl rand -hex 32` makes a good one";
}

[[nodiscard]] inline Value profile_setting_value(const ProfileSetting& setting) {
  if (setting.choice.empty()) return static_cast<std::int64_t>(setting.number);
  return std::string(setting.choice);
}

// Collects violated rules. Each check_ function covers one subject.
class ConfigValidator {
 public:
  ConfigValidator(const Config& config, const ExplicitSettingPaths& explicit_setting_paths)
      : config_(config), explicit_setting_paths_(explicit_setting_paths) {}

  [[nodiscard]] std::vector<RuleViolation> check_all_rules() {
    for (const RatioRule& rule : kRatioRules) check_ratio_rule(rule);
    check_profile_overrides();
    check_join_settings();
    check_internal_address();
    warn_if_no_client_password();
    for (const AddOn& add_on : installed_add_ons()) {
      if (add_on.check_settings != nullptr) add_on.check_settings(*this);
    }
    check_client_tls();
    check_port_offsets();
    check_peer_tls();
    check_cluster_secret();
    check_member_count();
    check_replication_factor();
    if (config_.node.zone.size() > 64) add_error("node.zone", "", "must have at most 64 bytes");
    check_members_are_unique();
    check_node_is_member();
    check_dial_override_ids();
    check_memory_budget();
    check_request_fits_memory();
    return std::move(violations_);
  }

  // ---- for AddOn::check_settings
  [[nodiscard]] const Config& config() const { return config_; }
  [[nodiscard]] bool is_given(std::string_view path) const {
    return explicit_setting_paths_.contains(path);
  }
  // Reports an error if the listen address of the setting `path` has the port of an earlier one.
  void claim_port(std::string_view path) {
    const std::optional<HostPort> address = address_of(path);
    std::string_view other = address ? setting_with_port(*address) : "";
    listen_settings_.push_back(path);
    if (other.empty()) return;
    if (!is_given(path) && !other.starts_with("node.")) std::swap(path, other);
    add_error(path, other, "must differ from the port of " + std::string(other));
  }
  // These report a rule about two settings; see RuleViolation.
  void add_error(std::string_view setting_path, std::string_view related_setting_path,
                 std::string description) {
    add_violation(Severity::kError, std::string(setting_path), std::string(related_setting_path),
                  value_for_message(setting_path), std::move(description));
  }
  void add_warning(std::string_view setting_path, std::string_view related_setting_path,
                   std::string description) {
    add_violation(Severity::kWarning, std::string(setting_path), std::string(related_setting_path),
                  value_for_message(setting_path), std::move(description));
  }

 private:
  void add_violation(Severity severity, std::string setting_path, std::string related_setting_path,
                     std::string value, std::string description) {
    violations_.push_back({severity, std::move(setting_path), std::move(related_setting_path),
                           std::move(value), std::move(description)});
  }
  // Returns a setting's value for an error message. Returns "" for secrets, and for member lists,
  // which are too long.
  [[nodiscard]] std::string value_for_message(std::string_view path) const {
    const SettingDefinition& definition = *find_setting(path);
    return definition.is_hidden_in_messages() || definition.type == SettingType::kMembers
               ? ""
               : format_value(definition.get(config_));
  }

  [[nodiscard]] std::int64_t integer_setting_value(std::string_view path) const {
    return std::get<std::int64_t>(find_setting(path)->get(config_));
  }

  // Returns the path of a member's field, such as "cluster.initial_members[2].addr".
  [[nodiscard]] static std::string member_field_path(std::size_t position, std::string_view field) {
    return "cluster.initial_members[" + std::to_string(position) + "]." + std::string(field);
  }

  [[nodiscard]] bool is_set_by_profile(std::string_view path) const {
    return config_.node.profile == Config::Profile::kApplications &&
           !explicit_setting_paths_.contains(path) &&
           std::ranges::count(kApplicationsProfile, path, &ProfileSetting::path) != 0;
  }

  void check_ratio_rule(const RatioRule& rule) {
    const std::int64_t limited_value = integer_setting_value(rule.limited_setting_path);
    // This cannot overflow with the ranges of the settings in kRatioRules.
    const std::int64_t bound =
        integer_setting_value(rule.bounding_setting_path) * rule.percent / 100;
    if (limited_value < bound || (limited_value == bound && !rule.is_strict)) return;
    std::string description = rule.is_strict ? "must be less than " : "must be at most ";
    if (rule.percent != 100) description += "0." + std::to_string(rule.percent) + " of ";
    description += std::string(find_setting(rule.bounding_setting_path)->name()) + " (" +
                   std::to_string(bound) + " here)";
    if (is_set_by_profile(rule.limited_setting_path))
      description += "; node.profile has set this value";
    add_error(rule.limited_setting_path, rule.bounding_setting_path, std::move(description));
  }

  // Warns if an explicit setting cancels the effect of node.profile, for example by lowering a
  // limit that the profile raises. This is easy to miss after an upgrade: earlier packages shipped
  // a configuration file that sets every default explicitly.
  void check_profile_overrides() {
    if (config_.node.profile != Config::Profile::kApplications) return;
    for (const ProfileSetting& setting : kApplicationsProfile) {
      if (!explicit_setting_paths_.contains(setting.path)) continue;
      const SettingDefinition& definition = *find_setting(setting.path);
      const bool cancels_profile =
          setting.choice.empty()
              ? std::cmp_less(integer_setting_value(definition.path), setting.number)
              : definition.get(config_) == definition.get(Config{});
      if (!cancels_profile) continue;
      const std::string advice =
          setting.path == "client.mode"
              ? "keep it if you have only cluster clients. " + std::string(kAdviceForPlainClients)
              : "remove this setting to use the value of the profile";
      add_warning(definition.path, "node.profile",
                  "cancels node.profile = \"applications\", which sets " +
                      format_value(profile_setting_value(setting)) + "; " + advice);
    }
  }

  void check_memory_budget() {
    const Config::Storage& storage = config_.storage;
    const std::string memory_setting = "storage.memory_mb";
    const std::uint64_t machine_memory_mb = usable_memory_bytes() >> 20;
    if (explicit_setting_paths_.contains(memory_setting) && storage.memory_mb > machine_memory_mb) {
      add_warning(memory_setting, "",
                  "is more than the memory of this machine or control group, " +
                      std::to_string(machine_memory_mb) + " MB");
    }
  }

  void check_request_fits_memory() {
    const std::uint64_t max_request_bytes = config_.limits.max_request_size_bytes;
    const std::uint64_t needed_mb = (kRequestMemoryFactor * max_request_bytes) >> 20;
    if (needed_mb <= config_.storage.memory_mb) return;
    add_error(
        "limits.max_request_size_bytes", "storage.memory_mb",
        "is too large for this node: a request takes up to " +
            std::to_string(kRequestMemoryFactor) +
            " times its size in memory while it is stored. Lower it, or set storage.memory_mb to " +
            std::to_string(needed_mb) + " or more (" + std::to_string(config_.storage.memory_mb) +
            " here)");
  }

  // Checks that the node is configured either to create a cluster or to join one, but not both.
  void check_join_settings() {
    const Config::Cluster& cluster = config_.cluster;
    const std::string join_setting = "cluster.join_addr";
    if (cluster.auto_join && (cluster.initial_members.empty() || !config_.listens_for_peers()))
      add_error("cluster.auto_join", "cluster.initial_members",
                "needs cluster.initial_members and node.internal_addr, and no join_addr");
    if (!config_.has_join_address()) {
      if (cluster.bootstrap) return;
      return add_error(
          "cluster.bootstrap", join_setting,
          "must be true for a node that starts a cluster; one that joins a cluster needs "
          "cluster.join_addr, the address of a member");
    }
    if (cluster.bootstrap && explicit_setting_paths_.contains("cluster.bootstrap")) {
      add_error("cluster.bootstrap", join_setting,
                "must be false, or not set, for a node that joins a cluster (join_addr is set)");
    }
    if (!cluster.initial_members.empty()) {
      add_error("cluster.initial_members", join_setting,
                "must not be set for a node that joins a cluster (join_addr is set)");
    }
    if (!explicit_setting_paths_.contains("node.id")) {
      add_warning(
          "node.id", join_setting,
          "this is the default, which another member probably uses; a node that joins needs an "
          "unused id");
    }
    if (!config_.listens_for_peers()) {
      add_error(
          "node.internal_addr", join_setting,
          "must be set for a node that joins a cluster, so that the members can connect to it");
    }
    if (cluster.join_addr == config_.node.internal_addr ||
        cluster.join_addr == config_.node.advertise_addr) {
      add_error(join_setting, "node.internal_addr", "must be the address of another node");
    }
  }

  void check_internal_address() {
    const auto client_address = split_host_port(config_.node.client_addr);
    const auto peer_address = split_host_port(config_.node.internal_addr);
    if (!peer_address) {
      if (!config_.node.advertise_addr.empty()) {
        add_error("node.advertise_addr", "node.internal_addr",
                  "has no effect without a port for other nodes; set node.internal_addr");
      }
      return;
    }
    if (client_address && addresses_conflict(*client_address, *peer_address)) {
      add_error("node.internal_addr", "node.client_addr",
                "must differ from the port of node.client_addr (" + config_.node.client_addr + ")");
    }
  }

  // Warns if other machines can connect without a password.
  void warn_if_no_client_password() {
    const auto client_address = split_host_port(config_.node.client_addr);
    if (!client_address || is_loopback_host(client_address->host) ||
        !config_.client.requirepass.empty())
      return;
    const bool is_protected_mode = config_.client.protected_mode;
    const bool requires_certificate =
        config_.client.tls_only &&
        config_.client.tls_auth_clients == Config::TlsClientAuthMode::kYes;
    if (requires_certificate && !is_protected_mode) return;
    add_warning("node.client_addr", "client.requirepass",
                is_protected_mode
                    ? "without a password, only clients on this machine are served: set "
                      "client.requirepass, or client.protected_mode = false in a private network"
                    : "anyone who can reach this address can read and write all data: set a "
                      "password (client.requirepass)");
  }

  void check_client_tls() {
    const Config::Client& client = config_.client;
    const std::string port_setting = "client.tls_port";
    if (client.tls_port == 0 && client.tls_only) {
      add_error("client.tls_only", port_setting, "needs a TLS port: set client.tls_port");
    }
    if (!config_.has_redis_or_http_tls() && !config_.has_sql_tls()) {
      for (const char* setting_path : {"client.tls_cert_file", "client.tls_key_file"}) {
        if (!explicit_setting_paths_.contains(setting_path)) continue;
        add_warning(setting_path, port_setting,
                    "has no effect without a TLS port: set client.tls_port");
      }
      return;
    }
    const std::string admin_or_sql_setting = config_.admin.tls ? "admin.tls" : "sql.tls";
    const std::string tls_enabling_setting =
        client.tls_port != 0 ? port_setting : admin_or_sql_setting;
    if (client.tls_port != 0) check_tls_port();
    const std::string reason_suffix = ", because " + tls_enabling_setting + " is set";
    if (client.tls_cert_file.empty()) {
      add_error("client.tls_cert_file", tls_enabling_setting,
                "must name the certificate of this node" + reason_suffix);
    }
    if (client.tls_key_file.empty()) {
      add_error("client.tls_key_file", tls_enabling_setting,
                "must name the private key of this node's certificate" + reason_suffix);
    }
    if (!config_.has_redis_or_http_tls()) return;
    if (client.tls_auth_clients != Config::TlsClientAuthMode::kNo && client.tls_ca_file.empty()) {
      add_error("client.tls_ca_file", tls_enabling_setting,
                "must name the authority that signs client certificates. To serve clients without "
                "certificates, set client.tls_auth_clients = \"no\"");
    }
  }

  void check_tls_port() {
    const std::uint64_t port = config_.client.tls_port;
    const auto client_address = split_host_port(config_.node.client_addr);
    const auto peer_address = split_host_port(config_.node.internal_addr);
    const auto add_port_conflict = [&](const std::string& other_setting, const std::string& addr) {
      add_error("client.tls_port", other_setting,
                "must differ from the port of " + other_setting + " (" + addr + ")");
    };
    if (client_address && client_address->port == port && !config_.client.tls_only) {
      add_port_conflict("node.client_addr", config_.node.client_addr);
    }
    if (client_address && peer_address &&
        addresses_conflict({client_address->host, static_cast<std::uint16_t>(port)},
                           *peer_address)) {
      add_port_conflict("node.internal_addr", config_.node.internal_addr);
    }
  }

  void check_port_offsets() {
    const std::vector<Config::ClientListenPort> ports = config_.client_ports();
    const std::uint64_t advertised_port = std::max<std::uint64_t>(
        split_host_port(config_.node.advertise_client_addr).value_or(HostPort{}).port,
        config_.client.tls_advertise_port);
    for (auto port = ports.begin(); port != ports.end(); ++port) {
      if (port->port.kind == ClientPort::Kind::kMain) continue;
      const std::string path(port->setting_path);
      const std::uint64_t highest = std::max(
          port->number, advertised_port + static_cast<std::uint64_t>(integer_setting_value(path)));
      const auto same =
          std::ranges::find(ports.begin(), port, port->number, &Config::ClientListenPort::number);
      const HostPort address{address_of("node.client_addr")->host,
                             static_cast<std::uint16_t>(port->number)};
      const std::string other_path(same != port ? same->setting_path
                                                : setting_with_port(address, 1));
      if (highest > 65535) {
        add_error(path, "",
                  "gives the port " + std::to_string(highest) + ", but the highest is 65535");
      } else if (!other_path.empty()) {
        add_error(
            path, other_path,
            "gives the port " + std::to_string(port->number) + ", which " + other_path + " uses");
      }
    }
  }
  [[nodiscard]] std::optional<HostPort> address_of(std::string_view path) const {
    return split_host_port(std::get<std::string>(find_setting(path)->get(config_)));
  }
  // Returns the first setting, after `skipped_count` others, that listens at `address`, or "".
  [[nodiscard]] std::string_view setting_with_port(const HostPort& address,
                                                   std::size_t skipped_count = 0) const {
    for (const std::string_view path : std::span(listen_settings_).subspan(skipped_count)) {
      const std::optional<HostPort> other = address_of(path);
      if (other && addresses_conflict(address, *other)) return path;
    }
    return {};
  }

  void check_peer_tls() {
    if (config_.peer_tls.transition && !(config_.has_peer_tls() && config_.has_cluster_secret()))
      add_error("peer_tls.transition", "",
                "needs both the files of peer_tls and the cluster's secret");
    constexpr std::array kTlsFileSettings = {"peer_tls.cert_file", "peer_tls.key_file",
                                             "peer_tls.ca_file"};
    const auto is_set = [&](const std::string& setting_path) {
      return !std::get<std::string>(find_setting(setting_path)->get(config_)).empty();
    };
    std::string given_tls_setting = is_set("peer_tls.server_name") ? "peer_tls.server_name" : "";
    for (const char* setting_path : kTlsFileSettings) {
      if (is_set(setting_path)) given_tls_setting = setting_path;
    }
    if (given_tls_setting.empty()) return;
    for (const char* setting_path : kTlsFileSettings) {
      if (is_set(setting_path)) continue;
      add_error(setting_path, given_tls_setting,
                "must be set: TLS between nodes needs cert_file, key_file and ca_file");
    }
  }

  void check_cluster_secret() {
    const std::string& secret = config_.cluster.secret;
    if (secret.empty()) return;
    if (!config_.cluster.secret_file.empty()) {
      add_error("cluster.secret", "cluster.secret_file",
                "must not be set together with cluster.secret_file");
    }
    // No error: `openssl rand -base64 64` makes such a secret, and 1.1 has accepted it.
    if (secret.find('\n') < secret.find_last_not_of('\n')) {
      add_warning("cluster.secret", "",
                  "has several lines, which count as one secret; separate secrets with a space");
    }
    // While the secret is being replaced, the setting has several, separated by spaces.
    const std::vector<std::string_view> secrets = split(secret, " ");
    const auto is_valid = [](std::string_view each) { return !secret_validation_error(each); };
    if (secrets.size() > 1 && std::ranges::all_of(secrets, is_valid)) return;
    if (const auto secret_error = secret_validation_error(secret))
      add_error("cluster.secret", "", *secret_error);
  }

  void check_member_count() {
    const std::string setting_path = "cluster.initial_members";
    const std::size_t member_count = config_.cluster.initial_members.size();
    const std::string member_count_text =
        std::to_string(member_count) + (member_count == 1 ? " member" : " members");
    if (config_.has_join_address()) return;  // check_join_settings() rejects any initial_members
    if (member_count == 1) {
      add_warning(setting_path, "",
                  member_count_text +
                      " is for development only, because a failure stops the cluster; use 3 or 5");
    } else if (member_count == 2) {
      add_error(
          setting_path, "",
          member_count_text + " cannot tolerate a failure; use 3 or more, or 1 for development");
    } else if (member_count > 0 && member_count % 2 == 0) {
      add_warning(setting_path, "",
                  member_count_text + " tolerate no more failures than " +
                      std::to_string(member_count - 1) + "; an odd number is better");
    }
    if (member_count > 1 && !config_.has_join_address() && !config_.listens_for_peers()) {
      add_error("node.internal_addr", setting_path,
                "must be set to the host:port that the other members connect to");
    }
  }

  void check_replication_factor() {
    const std::string setting_path = "cluster.replication_factor";
    const std::uint64_t factor = config_.cluster.replication_factor;
    const std::size_t member_count = config_.cluster.initial_members.size();
    if (factor % 2 == 0) {
      add_error(setting_path, "",
                "must be odd: " + std::to_string(factor - 1) + " or " + std::to_string(factor + 1));
    } else if (member_count > 1 && factor > member_count &&
               explicit_setting_paths_.contains(setting_path)) {
      add_warning(setting_path, "cluster.initial_members",
                  "more than the number of initial_members (" + std::to_string(member_count) +
                      " here): there is only one copy per member");
    }
  }

  void check_members_are_unique() {
    const std::vector<Config::Member>& members = config_.cluster.initial_members;
    for (std::size_t i = 1; i < members.size(); ++i) {
      const auto earlier_members = std::span(members).first(i);
      if (std::ranges::count(earlier_members, members[i].id, &Config::Member::id) != 0) {
        add_violation(Severity::kError, member_field_path(i, "id"), "",
                      std::to_string(members[i].id), "must be different for each member");
      }
      if (std::ranges::count(earlier_members, members[i].addr, &Config::Member::addr) != 0) {
        add_violation(Severity::kError, member_field_path(i, "addr"), "",
                      format_value(members[i].addr), "must be different for each member");
      }
    }
  }

  void check_node_is_member() {
    const std::vector<Config::Member>& members = config_.cluster.initial_members;
    if (members.empty() || config_.has_join_address() || config_.cluster.auto_join) return;
    if (std::ranges::count(members, config_.node.id, &Config::Member::id) != 0) return;
    std::string ids_text;
    for (const Config::Member& member : members) {
      if (!ids_text.empty()) ids_text += ", ";
      ids_text += std::to_string(member.id);
    }
    add_error("node.id", "cluster.initial_members",
              "must be the id of one of initial_members (" + ids_text + ")");
  }

  void check_dial_override_ids() {
    const std::vector<Config::Member>& members = config_.cluster.initial_members;
    for (const auto& [id, address] : config_.cluster.dial) {
      const std::string setting_path = "cluster.dial[" + std::to_string(id) + "]";
      if (id == config_.node.id) {
        add_violation(Severity::kError, setting_path, "node.id", format_value(address),
                      "must name another member, not this node");
      } else if (!config_.has_join_address() &&
                 std::ranges::count(members, id, &Config::Member::id) == 0) {
        add_violation(
            Severity::kWarning, setting_path, "cluster.initial_members", format_value(address),
            "no member in initial_members has this id; it is used if such a node joins later");
      }
    }
  }

  const Config& config_;
  const ExplicitSettingPaths& explicit_setting_paths_;
  std::vector<std::string_view> listen_settings_ = {"node.client_addr", "node.internal_addr"};
  std::vector<RuleViolation> violations_;
};

// Applies the settings of node.profile, and returns their paths. Skips settings that the user has
// set explicitly.
inline std::vector<std::string_view> apply_profile(
    Config& config, const ExplicitSettingPaths& explicit_setting_paths) {
  std::vector<std::string_view> changed_paths;
  if (config.node.profile != Config::Profile::kApplications) return changed_paths;
  for (const ProfileSetting& setting : kApplicationsProfile) {
    if (explicit_setting_paths.contains(setting.path)) continue;
    find_setting(setting.path)->set(config, profile_setting_value(setting));
    changed_paths.push_back(setting.path);
  }
  if (!explicit_setting_paths.contains("limits.max_request_size_bytes")) {
    config.limits.max_request_size_bytes = profile_request_limit_bytes(config.storage.memory_mb);
    config.limits.is_request_limit_derived = true;
  }
  return changed_paths;
}

// Returns all rules that `config` violates. Each single value must have passed validation_error().
// Call this function before fill_derived_settings().
[[nodiscard]] inline std::vector<RuleViolation> find_rule_violations(
    const Config& config, const ExplicitSettingPaths& explicit_setting_paths) {
  return ConfigValidator(config, explicit_setting_paths).check_all_rules();
}

namespace detail {

// Turns a listen address into one that others can connect to: "0.0.0.0:6379" becomes
// "<host_name>:6379". An address without a wildcard host is returned unchanged.
[[nodiscard]] inline std::string replace_wildcard_host(const std::string& address,
                                                       std::string_view host_name) {
  const std::optional<HostPort> host_port = split_host_port(address);
  if (!host_port || !is_wildcard_host(host_port->host)) return address;
  return join_host_port(host_name, host_port->port);
}

}  // namespace detail

// Computes the settings that are derived from other settings:
//   bootstrap              false for a node that joins a cluster
//   advertise_addr         this node's address in initial_members, otherwise internal_addr
//   advertise_client_addr  client_addr; with client.tls_only, its host and the TLS port
//   tls_advertise_port     tls_port
//   advertise_http_addr    http_addr; a wildcard host becomes the host of advertise_client_addr
// Any other wildcard host is replaced by `host_name`, because nobody can connect to 0.0.0.0.
inline void fill_derived_settings(Config& config, std::string_view host_name) {
  Config::Node& node = config.node;
  std::vector<Config::Member>& members = config.cluster.initial_members;
  const auto local_member = std::ranges::find(members, node.id, &Config::Member::id);
  if (node.advertise_addr.empty()) {
    node.advertise_addr = local_member != members.end() && !node.internal_addr.empty()
                              ? local_member->addr
                              : detail::replace_wildcard_host(node.internal_addr, host_name);
    node.is_advertise_addr_guessed =
        local_member == members.end() && node.advertise_addr != node.internal_addr;
  }
  if (config.client.tls_port == 0) {
    config.client.tls_advertise_port = 0;
  } else if (config.client.tls_advertise_port == 0) {
    config.client.tls_advertise_port = config.client.tls_port;
  }
  if (node.advertise_client_addr.empty()) {
    node.advertise_client_addr = detail::replace_wildcard_host(node.client_addr, host_name);
    if (const auto host_port = split_host_port(node.advertise_client_addr);
        host_port && config.client.tls_only) {
      node.advertise_client_addr = join_host_port(
          host_port->host, static_cast<std::uint16_t>(config.client.tls_advertise_port));
    }
  }
  Config::Admin& admin = config.admin;
  if (admin.advertise_http_addr.empty()) {
    const std::optional<HostPort> client_address = split_host_port(node.advertise_client_addr);
    admin.advertise_http_addr = detail::replace_wildcard_host(
        admin.http_addr, client_address ? client_address->host : host_name);
  }
  if (config.has_join_address()) config.cluster.bootstrap = false;
}

}  // namespace seshat::config

#endif  // SESHAT_CONFIG_RULES_HPP
