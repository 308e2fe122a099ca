// SPDX-License-Identifier: Apache-2.0
// seshat/config.hpp - reads all settings from defaults, a TOML file, the environment and flags.
//
//   defaults  <  seshat.toml  <  SESHAT_RAFT_LEASE_MS=200  <  --raft.lease_ms=200
//
//   int main(int argc, char** argv) {
//     const auto result = seshat::load_config({argv + 1, argv + argc},
//                                             seshat::parse_environment(environ));
//     for (const auto& problem : result.problems) std::cerr << problem.text() << '\n';
//     if (result.action == seshat::ConfigLoadResult::Action::kReportErrors) return 2;
//     ...
//   }
//
// Each setting is validated on its own, and then checked for conflicts with other settings. All
// problems are reported together. Each ConfigDiagnostic names the setting, where it was set, what
// is wrong, and what is valid.
//
// Threads: none inside; call this before you start threads.
// Needs:   toml++ 3, with or without exceptions.
#ifndef SESHAT_CONFIG_HPP
#define SESHAT_CONFIG_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#if __has_include(<toml++/toml.hpp>)
#include <toml++/toml.hpp>
#else
#include <toml++/toml.h>
#endif

#if __has_include(<unistd.h>)
#include <unistd.h>
#endif

#include "seshat/base/text.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/mistakes.hpp"
#include "seshat/config/old_settings.hpp"
#include "seshat/config/rules.hpp"
#include "seshat/version.hpp"

namespace seshat {

using Arguments = std::vector<std::string>;              // without the program name
using Environment = std::map<std::string, std::string>;  // name -> value

// An error or a warning about the configuration, and where it was found.
struct ConfigDiagnostic {
  std::string source;    // a file, an environment variable or a flag
  std::size_t line = 0;  // line number in the file, from 1; 0: unknown, or not in a file
  // The setting, as in "raft.lease_ms"; empty if the problem is not about one setting.
  std::string setting_path;
  std::string value;    // the value as the user wrote it; empty if the message shows no value
  std::string message;  // what is wrong, and what is valid

  // Formats the problem as one line, for example:
  // "seshat.toml:12: raft.lease_ms = 290: must be at most 0.85 of vote_withhold_ms (255 here)"
  [[nodiscard]] std::string text() const;
};

// The result of reading all settings.
struct ConfigLoadResult {
  enum class Action : std::uint8_t {
    kRun,
    kShowHelp,      // print help_text, exit 0
    kShowVersion,   // print kVersion, exit 0
    kCheckConfig,   // report that the configuration is valid, exit 0
    kReportErrors,  // print `problems`, exit 2
  };
  Action action = Action::kRun;
  Config config;                           // complete and valid if `action` is kRun or kCheckConfig
  std::vector<ConfigDiagnostic> warnings;  // warnings to log at startup
  std::vector<ConfigDiagnostic> problems;  // errors; empty unless `action` is kReportErrors

  // The place where a setting was given: a file and line, an environment variable, or a flag. Later
  // checks, such as those of certificates, name this place in their messages.
  struct SettingLocation {
    std::string source;
    std::size_t line = 0;
  };
  // Maps the path of each setting to the place where the setting was given.
  std::map<std::string, SettingLocation, std::less<>> setting_locations = {};
};

// Reads the settings from the file, the environment and the flags. With --help or --version,
// everything else is ignored, even errors. If a flag is given twice, the last one counts.
template <class = void>
[[nodiscard]] ConfigLoadResult load_config(const Arguments& arguments,
                                           const Environment& environment);

// Returns the output of --help: every flag, and every setting with its default, range and
// description. `extra_usage` describes another way to call the program.
[[nodiscard]] std::string help_text(std::string_view program, std::string_view extra_usage = {});

// Converts `environ` to a map. `variables` ends with a null pointer, and may be null.
[[nodiscard]] Environment parse_environment(const char* const* variables);

// Returns the host name of this machine, or "localhost" if it has none.
[[nodiscard]] std::string local_host_name();

// ---------------------------------------------------------------------------------------------
// Flags that are not settings
// ---------------------------------------------------------------------------------------------

namespace config {

// A flag that takes no value. It requests an action, or sets `setting_path` to `setting_value`.
struct ValuelessFlag {
  std::string_view name;
  // The flag's description in --help.
  std::string_view description;
  ConfigLoadResult::Action action = ConfigLoadResult::Action::kRun;
  std::string_view setting_path = {};
  std::string_view setting_value = {};
};

inline constexpr auto kValuelessFlags = std::to_array<ValuelessFlag>({
    {"--help", "print this help and exit", ConfigLoadResult::Action::kShowHelp},
    {"--version", "print the version and exit", ConfigLoadResult::Action::kShowVersion},
    {"--check-config", "check the configuration and exit", ConfigLoadResult::Action::kCheckConfig},
    {"--applications", "keys up to 8 KB, values up to 16 MB, and each node is one Redis server",
     ConfigLoadResult::Action::kRun, "node.profile", "applications"},
});

inline constexpr std::string_view kConfigFlag = "--config";

// The environment variable that names the file if there is no --config.
inline constexpr const char* kConfigVariable = "SESHAT_CONFIG";

// ---- Texts that --help and the manual page share
inline constexpr std::string_view kProgramSummary =
    "a distributed, Redis-compatible key-value store";
inline constexpr std::string_view kUsage = "[--config FILE] [--FLAG VALUE]...";
inline constexpr std::string_view kConfigFlagHelp =
    "a TOML file like seshat.toml.example; default: $SESHAT_CONFIG";
inline constexpr std::string_view kSettingFlagSyntax = "--SECTION.KEY VALUE";
inline constexpr std::string_view kSettingFlagHelp =
    "any setting below, for example --raft.lease_ms 200";
inline constexpr std::string_view kPrecedenceHelp =
    "Flags take precedence over environment variables (SESHAT_<SECTION>_<KEY>), and variables\n"
    "over the file. --flag VALUE and --flag=VALUE are the same. In flags and variables, lists are\n"
    "written as 1=host:port,2=host:port.\n";

inline constexpr std::size_t kMaxConfigFileBytes = 1'048'576;

// ---------------------------------------------------------------------------------------------
// Bodies: names and numbers
// ---------------------------------------------------------------------------------------------

namespace detail {

[[nodiscard]] inline std::vector<std::string> all_flag_names() {
  std::vector<std::string> names = {std::string(kConfigFlag)};
  for (const ValuelessFlag& flag : kValuelessFlags) names.emplace_back(flag.name);
  for (const SettingDefinition& setting : setting_definitions()) {
    if (!setting.flag.empty()) names.emplace_back(setting.flag);
    names.push_back("--" + std::string(setting.path));
  }
  return names;
}

[[nodiscard]] inline const SettingDefinition* find_setting_by_flag(std::string_view flag) {
  const auto has_this_flag = [flag](const SettingDefinition& setting) {
    return setting.flag == flag;
  };
  const auto found = std::ranges::find_if(setting_definitions(), has_this_flag);
  if (found != setting_definitions().end()) return &*found;
  return flag.starts_with("--") ? find_current_or_old_setting(flag.substr(2)) : nullptr;
}

// ---------------------------------------------------------------------------------------------
// Bodies: reading all sources
// ---------------------------------------------------------------------------------------------

using SettingLocation = ConfigLoadResult::SettingLocation;

// One "id = address" pair of cluster.initial_members or cluster.dial, before validation.
struct NodeAddressEntry {
  // The entry's name in error messages: "cluster.initial_members[POSITION]", "cluster.dial[ID]".
  std::string element_name;
  SettingLocation location;
  std::int64_t id = 0;
  std::string addr;
};

// Returns the name of one element of a list setting, in the form "name[2]".
[[nodiscard]] inline std::string list_element_name(std::string_view list_name,
                                                   std::int64_t position_or_id) {
  return std::string(list_name) + "[" + std::to_string(position_or_id) + "]";
}

// ---- The file --------------------------------------------------------------------------------

// Parses a TOML document. Errors are returned as a ConfigDiagnostic, whether or not toml++ was
// built with exceptions.
[[nodiscard]] inline std::variant<toml::table, ConfigDiagnostic> parse_toml(
    const std::string& text) {
  const auto to_diagnostic = [](const toml::parse_error& error) {
    return ConfigDiagnostic{"", error.source().begin.line, "", "",
                            std::string(error.description())};
  };
  if (const std::size_t offset = find_unsafe_toml_syntax(text); offset != std::string::npos) {
    const auto newline_count = std::ranges::count(std::string_view(text).substr(0, offset), '\n');
    return ConfigDiagnostic{"", static_cast<std::size_t>(newline_count) + 1, "", "",
                            describe_unsafe_toml_syntax(text, offset)};
  }
#if TOML_EXCEPTIONS
  try {
    return toml::parse(text);
  } catch (const toml::parse_error& error) {
    return to_diagnostic(error);
  }
#else
  toml::parse_result parsed = toml::parse(text);
  if (!parsed) return to_diagnostic(parsed.error());
  return std::move(parsed).table();
#endif
}

// Returns the name of a value's type, for error messages.
[[nodiscard]] inline std::string toml_type_name(const toml::node& node) {
  if (node.is_table()) return "a table";
  if (node.is_array()) return "a list";
  if (node.is_string()) return "a text";
  if (node.is_integer()) return "an integer";
  if (node.is_floating_point()) return "a floating-point number";
  return node.is_boolean() ? "true or false" : "a date or time";
}

// Converts a TOML integer, boolean or string to a Value. Returns nullopt for any other type.
[[nodiscard]] inline std::optional<Value> toml_scalar_to_value(const toml::node& node) {
  if (const auto* number = node.as_integer()) return number->get();
  if (const auto* boolean = node.as_boolean()) return boolean->get();
  if (const auto* text = node.as_string()) return text->get();
  return std::nullopt;
}

// ---- The environment -------------------------------------------------------------------------

// Returns whether an environment variable looks like one that Kubernetes sets to describe a
// service. For a service named seshat-client-tls, Kubernetes sets
// SESHAT_CLIENT_TLS_PORT=tcp://10.0.0.1:6379. It also sets variables that end in _SERVICE_HOST,
// _SERVICE_PORT, _PORT_6379_TCP and so on.
[[nodiscard]] inline bool is_kubernetes_variable(std::string_view name, std::string_view value) {
  for (const std::string_view scheme : {"tcp://", "udp://", "sctp://"}) {
    if (value.starts_with(scheme)) return true;
  }
  const std::size_t port_marker_offset = name.find("_PORT_");
  const std::string_view port_suffix = name.substr(std::min(port_marker_offset, name.size()));
  if (port_suffix.size() > 6 && port_suffix[6] >= '0' && port_suffix[6] <= '9') return true;
  return name.ends_with("_SERVICE_HOST") || name.find("_SERVICE_PORT") != std::string_view::npos;
}

// ---- Values as text: from the environment and flags ------------------------------------------

// Parses "1=host:port,2=host:port". An empty text is an empty list. Returns nullopt if the text has
// another form.
[[nodiscard]] inline std::optional<std::vector<NodeAddressEntry>> parse_address_entries(
    const SettingDefinition& setting, const SettingLocation& location, std::string_view text) {
  std::vector<NodeAddressEntry> entries;
  while (!text.empty()) {
    const std::size_t comma_offset = std::min(text.find(','), text.size());
    const std::string_view entry = text.substr(0, comma_offset);
    const std::size_t equals_offset = std::min(entry.find('='), entry.size());
    const std::optional<std::int64_t> id =
        parse_number<std::int64_t>(entry.substr(0, equals_offset));
    if (!id || equals_offset == entry.size()) return std::nullopt;
    const auto position = static_cast<std::int64_t>(entries.size());
    entries.push_back(
        {list_element_name(setting.path,
                           setting.type == SettingType::kDialOverrides ? *id : position),
         location, *id, std::string(entry.substr(equals_offset + 1))});
    if (comma_offset + 1 == text.size()) return std::nullopt;  // no entry after the last comma
    text.remove_prefix(std::min(comma_offset + 1, text.size()));
  }
  return entries;
}

// ---- Values of all sources -------------------------------------------------------------------

// Returns a setting's path without its list subscript: "cluster.dial[2]" -> "cluster.dial".
[[nodiscard]] inline std::string_view path_without_subscript(std::string_view path) {
  return path.substr(0, path.find('['));
}

// Reads the settings from the file, the environment and the flags. Reading continues after an
// error, so that all problems are reported together.
class SettingsReader {
 public:
  // Reads the settings from the configuration file, the environment and the flags, in this order.
  [[nodiscard]] ConfigLoadResult read(const Arguments& arguments, const Environment& environment) {
    using Action = ConfigLoadResult::Action;
    read_arguments(arguments);
    if (result_.action == Action::kShowHelp || result_.action == Action::kShowVersion) {
      result_.problems.clear();
      return std::move(result_);
    }
    if (config_file_path_.empty() && environment.contains(kConfigVariable))
      config_file_path_ = environment.at(kConfigVariable);
    if (!config_file_path_.empty()) read_file();
    read_environment(environment);
    for (const SettingFlag& setting_flag : setting_flags_) {
      read_setting_from_text(*setting_flag.definition, {setting_flag.name}, setting_flag.value);
    }
    // Apply the defaults of node.profile. The user did not write these values, so an error about
    // one of them points to the place where node.profile was set.
    const SettingLocation profile_location = location_of("node.profile");
    for (const std::string_view path : apply_profile(result_.config, explicit_setting_paths_)) {
      result_.setting_locations.emplace(path, profile_location);
    }
    replace_old_values();
    if (!is_config_file_unusable_)
      report_rule_violations(find_rule_violations(result_.config, explicit_setting_paths_));
    if (result_.problems.empty()) {
      result_.config.admin.has_explicit_http_addr =
          explicit_setting_paths_.contains("admin.http_addr") ||
          explicit_setting_paths_.contains("admin.advertise_http_addr");
      fill_derived_settings(result_.config, local_host_name());
    } else {
      result_.action = Action::kReportErrors;
    }
    return std::move(result_);
  }

 private:
  // A command-line flag that sets a value. Flags are applied after the file and the environment,
  // because flags take precedence.
  struct SettingFlag {
    const SettingDefinition* definition;
    std::string name;
    std::string value;
  };

  // A value that only release 1.2 knows (config/old_settings.hpp).
  struct OldValue {
    std::string text;
    SettingLocation location;
  };

  // ---- Flags

  void read_arguments(const Arguments& arguments) {
    const auto is_flag = [](const std::string& text) { return text.starts_with("--"); };
    for (std::size_t i = 0; i < arguments.size(); ++i) {
      const std::string& argument = arguments[i];
      if (!is_flag(argument)) {
        // Leave out the value, which may be a password.
        add_error("", {argument.substr(0, argument.find('='))}, "",
                  "not a flag; " + advice_for_unknown_flag(argument).value_or(
                                       "flags start with --, see --help"));
        continue;
      }
      const std::size_t equals_offset = argument.find('=');
      const std::string name = argument.substr(0, equals_offset);
      if (try_read_valueless_flag(name, equals_offset != std::string::npos)) continue;
      if (equals_offset != std::string::npos) {
        read_flag_with_value(name, argument.substr(equals_offset + 1));
      } else if (i + 1 < arguments.size() && !is_flag(arguments[i + 1])) {
        read_flag_with_value(name, arguments[++i]);
      } else if (name == kConfigFlag || find_setting_by_flag(name) != nullptr) {
        add_error("", {name}, "", "needs a value: " + name + " VALUE");
      } else {
        read_flag_with_value(name, "");
      }
    }
  }

  // Handles a flag that takes no value, such as --help. Returns false if `name` is not such a flag.
  // Later flags cannot override --help and --version.
  [[nodiscard]] bool try_read_valueless_flag(const std::string& name, bool has_value) {
    using Action = ConfigLoadResult::Action;
    const auto flag = std::ranges::find(kValuelessFlags, name, &ValuelessFlag::name);
    if (flag == kValuelessFlags.end()) return false;
    if (has_value) add_error("", {name}, "", "takes no value");
    const bool is_help_or_version_requested =
        result_.action == Action::kShowHelp || result_.action == Action::kShowVersion;
    if (!flag->setting_path.empty()) {
      setting_flags_.push_back(
          {find_setting(flag->setting_path), name, std::string(flag->setting_value)});
    } else if (!is_help_or_version_requested) {
      result_.action = flag->action;
    }
    return true;
  }

  // Handles a command-line flag that takes a value. Reports an error if the flag is unknown.
  void read_flag_with_value(const std::string& name, const std::string& value) {
    if (name == kConfigFlag) {
      if (value.empty()) add_error("", {name}, "", "needs the name of a file");
      config_file_path_ = value;
    } else if (const SettingDefinition* setting = find_setting_by_flag(name)) {
      setting_flags_.push_back({setting, name, value});
    } else {
      const auto suggestion = closest_match(name, all_flag_names());
      add_error("", {name}, "",
                "unknown flag; " +
                    advice_for_unknown_flag(name).value_or(
                        suggestion ? "did you mean " + *suggestion + "?" : "--help lists all"));
    }
  }

  // ---- The file

  void read_file() {
    std::error_code error;
    std::ifstream stream(config_file_path_, std::ios::binary);
    if (!stream || std::filesystem::is_directory(config_file_path_, error)) {
      is_config_file_unusable_ = true;
      const bool exists = std::filesystem::exists(config_file_path_, error);
      add_error("", {config_file_path_}, "",
                exists ? "can't be read: it must be a readable file"
                       : "does not exist: --config must name a TOML file");
      return;
    }
    std::string text(kMaxConfigFileBytes + 1, '\0');
    stream.read(text.data(), static_cast<std::streamsize>(text.size()));
    text.resize(static_cast<std::size_t>(stream.gcount()));
    if (text.size() > kMaxConfigFileBytes) {
      is_config_file_unusable_ = true;
      add_error("", {config_file_path_}, "",
                "larger than 1 MiB, so it cannot be a configuration file");
      return;
    }
    read_toml_document(text);
    // Sort the problems by line, because toml++ iterates over tables in key order.
    std::ranges::stable_sort(result_.problems, {}, &ConfigDiagnostic::line);
  }

  void read_toml_document(const std::string& text) {
    const std::variant<toml::table, ConfigDiagnostic> parsed = parse_toml(text);
    if (const auto* problem = std::get_if<ConfigDiagnostic>(&parsed)) {
      is_config_file_unusable_ = true;
      add_error("", {config_file_path_, problem->line}, "",
                "not valid TOML: " +
                    advice_for_missing_quotes(text, problem->line).value_or(problem->message));
      return;
    }
    const std::vector<std::string> known_sections = section_names();
    for (const auto& [name, node] : std::get<toml::table>(parsed)) {
      const std::string section(name.empty() ? R"("")" : name.str());
      const SettingLocation location = location_in_file(name.source());
      const bool is_known_section =
          std::ranges::find(known_sections, section) != known_sections.end();
      if (is_known_section && node.is_table()) {
        read_section(section, *node.as_table());
      } else if (is_known_section) {
        add_error(section, location, "", "must be a section: [" + section + "]");
      } else if (node.is_table()) {
        add_error(section, location, "",
                  "unknown section; " + suggest_name(section, known_sections));
      } else {
        add_error(section, location, "", "must be in a section; " + suggest_setting("", section));
      }
    }
  }

  void read_section(std::string_view section, const toml::table& table) {
    for (const auto& [name, node] : table) {
      const std::string path = std::string(section) + "." + std::string(name.str());
      const SettingLocation location = location_in_file(name.source());
      if (const SettingDefinition* setting = find_current_or_old_setting(path)) {
        read_setting_from_toml(*setting, location, node);
      } else {
        add_error(path, location, "", "unknown key; " + suggest_setting(section, name.str()));
      }
    }
  }

  // ---- The environment

  void read_environment(const Environment& environment) {
    for (const SettingDefinition& setting : kOldSettings) {
      const auto variable = environment.find(environment_variable_name(setting));
      if (variable != environment.end())
        read_setting_from_text(setting, {variable->first}, variable->second);
    }
    for (const SettingDefinition& setting : setting_definitions()) {
      const auto variable = environment.find(environment_variable_name(setting));
      if (variable == environment.end()) continue;
      const auto& [name, value] = *variable;
      if (is_kubernetes_variable(name, value)) {
        result_.warnings.push_back(
            {name, 0, "", "",
             "ignored, because Kubernetes has set it to the address of a service. Set " +
                 std::string(setting.path) +
                 " in the file or with a flag; enableServiceLinks: false turns these variables "
                 "off"});
      } else {
        read_setting_from_text(setting, {name}, value);
      }
    }
    for (const auto& [name, value] : environment) {
      const bool is_seshat_variable =
          name.starts_with("SESHAT_") && !is_kubernetes_variable(name, value);
      if (is_seshat_variable) warn_if_env_var_is_misspelled(name);
    }
  }

  // Warns about an unknown SESHAT_ variable whose name resembles a setting. Such a variable is not
  // an error, because other programs may also use SESHAT_ variables.
  void warn_if_env_var_is_misspelled(const std::string& name) {
    if (name == "SESHAT_ADDR") return;  // the subcommands read it
    if (std::ranges::count(kOldSettings, name, environment_variable_name) != 0) return;
    std::string suggestion;
    for (const SettingDefinition& setting : setting_definitions()) {
      const std::string known_name = environment_variable_name(setting);
      if (name == known_name) return;
      const bool lacks_only_section = name == "SESHAT_" + to_upper(setting.name());
      if (suggestion.empty() &&
          (lacks_only_section ||
           edit_distance(name.substr(0, kMaxSuggestionLength), known_name) <= 2))
        suggestion = known_name;
    }
    if (suggestion.empty()) return;
    result_.warnings.push_back(
        {name, 0, "", "", "not a setting; did you mean " + suggestion + "?"});
  }

  // ---- Values

  void read_setting_from_text(const SettingDefinition& setting, const SettingLocation& location,
                              std::string_view text) {
    std::optional<Value> value;
    switch (setting.type) {
      case SettingType::kInteger:
        if (const auto number = parse_number<std::int64_t>(text)) value = *number;
        break;
      case SettingType::kBoolean:
        if (text == "true" || text == "false") value = text == "true";
        break;
      case SettingType::kMembers:
      case SettingType::kDialOverrides:
        if (const auto entries = parse_address_entries(setting, location, text)) {
          assign_address_list(setting, location, *entries);
        } else {
          add_error(setting.path, location, format_value(std::string(text)),
                    "must be 1=host:port,2=host:port");
        }
        return;
      default:
        value = std::string(text);
        break;
    }
    if (value) {
      assign_setting(setting, location, *value);
    } else {
      add_error(setting.path, location, format_value(std::string(text)),
                "must be " + describe_valid_values(setting));
    }
  }

  void read_setting_from_toml(const SettingDefinition& setting, const SettingLocation& location,
                              const toml::node& node) {
    if (setting.type == SettingType::kMembers && node.is_array()) {
      read_initial_members(setting, location, *node.as_array());
    } else if (setting.type == SettingType::kDialOverrides && node.is_table()) {
      read_dial_overrides(setting, *node.as_table());
    } else if (const auto value = toml_scalar_to_value(node);
               value && value->index() == setting.get(Config{}).index()) {
      assign_setting(setting, location, *value);
    } else {
      add_error(setting.path, location, value ? format_value(*value) : "",
                "must be " + describe_valid_values(setting) + ", not " + toml_type_name(node));
    }
  }

  void read_initial_members(const SettingDefinition& setting, const SettingLocation& location,
                            const toml::array& array) {
    std::vector<NodeAddressEntry> entries;
    for (std::size_t i = 0; i < array.size(); ++i) {
      const std::string element_name =
          list_element_name(setting.path, static_cast<std::int64_t>(i));
      const SettingLocation element_location = location_in_file(array[i].source());
      if (auto entry = read_initial_member(element_name, element_location, array[i])) {
        entries.push_back(*std::move(entry));
      } else {
        invalid_setting_paths_.emplace(setting.path);
      }
    }
    assign_address_list(setting, location, entries);
  }

  // Reads one {id, addr} table. `element_name` is the table's name in error messages, as in
  // "cluster.initial_members[0]".
  [[nodiscard]] std::optional<NodeAddressEntry> read_initial_member(const std::string& element_name,
                                                                    const SettingLocation& location,
                                                                    const toml::node& node) {
    const toml::table* table = node.as_table();
    const auto* id = table == nullptr ? nullptr : table->get_as<std::int64_t>("id");
    const auto* addr = table == nullptr ? nullptr : table->get_as<std::string>("addr");
    if (id == nullptr || addr == nullptr) {
      add_error(element_name, location, "", "must be {id = 1, addr = \"host:port\"}");
      return std::nullopt;
    }
    bool has_only_known_keys = true;
    for (const auto& [name, value] : *table) {
      if (name == "id" || name == "addr") continue;
      add_error(element_name + "." + std::string(name.str()), location_in_file(name.source()), "",
                "unknown key; known are id, addr");
      has_only_known_keys = false;
    }
    if (!has_only_known_keys) return std::nullopt;
    return NodeAddressEntry{element_name, location, id->get(), addr->get()};
  }

  // Reads cluster.dial, which overrides the addresses at which this node connects to its peers.
  void read_dial_overrides(const SettingDefinition& setting, const toml::table& table) {
    std::vector<NodeAddressEntry> entries;
    SettingLocation location = location_in_file(table.source());
    for (const auto& [name, node] : table) {
      const SettingLocation entry_location = location_in_file(name.source());
      const std::optional<std::int64_t> id = parse_number<std::int64_t>(name.str());
      const auto* addr = node.as_string();
      if (id && addr != nullptr) {
        entries.push_back({list_element_name(setting.path, *id), entry_location, *id, addr->get()});
      } else {
        add_error(std::string(setting.path) + "[" + std::string(name.str()) + "]", entry_location,
                  "", "must be an id and an address, such as {2 = \"host:port\"}");
      }
    }
    assign_address_list(setting, location, entries);
  }

  // Sets a setting to `value` and records where it was given. Reports an error instead if `value`
  // is invalid.
  void assign_setting(const SettingDefinition& setting, const SettingLocation& location,
                      const Value& value) {
    if (is_old_value(setting, value) && setting.set == nullptr && !setting.help_text.empty()) {
      result_.warnings.push_back(
          {location.source, location.line, std::string(setting.path), format_value(value),
           "was removed in 2.0, and is ignored: " + std::string(setting.help_text)});
      return;
    }
    if (is_old_value(setting, value)) {
      old_values_[setting.path] = {std::get<std::string>(value), location};
      if (setting.set != nullptr) setting.set(result_.config, setting.get(Config{}));
      explicit_setting_paths_.erase(std::string(setting.path));
      return;
    }
    if (const auto reason = validation_error(setting, value)) {
      add_error(setting.path, location, format_value(value), *reason);
      return;
    }
    setting.set(result_.config, value);
    result_.setting_locations[std::string(setting.path)] = location;
    explicit_setting_paths_.emplace(setting.path);
  }

  // Derives client.mode from the values of release 1.2, unless it was given. Warns about each.
  void replace_old_values() {
    ServerMode& mode = result_.config.client.mode;
    if (!explicit_setting_paths_.contains("client.mode"))
      mode = mode_of_old_values(mode, old_values_["client.on_follower"].text,
                                old_values_["client.role"].text);
    const std::string advice = "was removed in 2.0: replace it with client.mode = " +
                               format_value(find_setting("client.mode")->get(result_.config)) +
                               ", which this node now uses. " +
                               std::string(mode == ServerMode::kCluster ? kAdviceForPlainClients
                                                                        : kAdviceForClusterClients);
    for (const auto& [path, old] : old_values_) {
      if (old.text.empty()) continue;
      result_.warnings.push_back({old.location.source, old.location.line, std::string(path),
                                  format_value(old.text), advice});
    }
  }

  // Validates a list of node ids and addresses, and assigns it to the setting `setting`.
  void assign_address_list(const SettingDefinition& setting, const SettingLocation& location,
                           const std::vector<NodeAddressEntry>& entries) {
    const bool is_dial_overrides = setting.type == SettingType::kDialOverrides;
    Members members;
    DialOverrides dial_overrides;
    for (const auto& [element_name, entry_location, id, addr] : entries) {
      if (id < 1) {
        add_error(element_name, entry_location, std::to_string(id),
                  "must have an id from 1 to " + std::to_string(kMaxNodeId));
      } else if (!is_valid_address(SettingType::kDialAddress, addr)) {
        add_error(element_name, entry_location, format_value(addr),
                  "must be host:port, but not 0.0.0.0 or [::]");
      } else if (is_dial_overrides && !dial_overrides.emplace(id, addr).second) {
        add_error(element_name, entry_location, format_value(addr), "must appear only once per id");
      } else if (!is_dial_overrides) {
        members.push_back({static_cast<std::uint64_t>(id), addr});
      }
      result_.setting_locations[element_name] = entry_location;
    }
    assign_setting(setting, location, is_dial_overrides ? Value(dial_overrides) : Value(members));
  }

  void add_error(std::string_view setting_path, const SettingLocation& location, std::string value,
                 std::string message) {
    if (!setting_path.empty()) invalid_setting_paths_.emplace(path_without_subscript(setting_path));
    const SettingDefinition* setting = find_setting(setting_path);
    if (setting != nullptr && setting->is_hidden_in_messages()) value.clear();
    result_.problems.push_back({location.source, location.line, std::string(setting_path),
                                std::move(value), std::move(message)});
  }

  void report_rule_violations(std::vector<RuleViolation> violations) {
    for (RuleViolation& violation : violations) {
      if (invalid_setting_paths_.contains(path_without_subscript(violation.setting_path)) ||
          invalid_setting_paths_.contains(violation.related_setting_path))
        continue;
      SettingLocation location = location_of(violation.setting_path);
      // If the user did not set this setting, point to the other one that the rule involves.
      if (location.source.empty()) location = location_of(violation.related_setting_path);
      auto& diagnostics =
          violation.severity == Severity::kError ? result_.problems : result_.warnings;
      diagnostics.push_back({location.source, location.line, std::move(violation.setting_path),
                             std::move(violation.value), std::move(violation.description)});
    }
  }

  // Returns where the user gave the setting `path`. For a list element, falls back to the location
  // of the list. Returns an empty location if the setting was not given.
  [[nodiscard]] SettingLocation location_of(std::string path) const {
    while (true) {
      if (const auto found = result_.setting_locations.find(path);
          found != result_.setting_locations.end())
        return found->second;
      const std::size_t separator_offset = path.find_last_of(".[");
      if (separator_offset == std::string::npos) return {};
      path.resize(separator_offset);
    }
  }

  [[nodiscard]] SettingLocation location_in_file(const toml::source_region& region) const {
    return {config_file_path_, region.begin.line};
  }

  ConfigLoadResult result_;
  std::string config_file_path_;  // from --config or SESHAT_CONFIG; empty: no file
  std::vector<SettingFlag> setting_flags_;
  std::map<std::string_view, OldValue> old_values_;  // by the path of the setting
  // The paths of the settings that the user has set explicitly.
  ExplicitSettingPaths explicit_setting_paths_;
  // The settings with invalid values. Conflicts between them and other settings are not reported.
  std::set<std::string, std::less<>> invalid_setting_paths_;
  bool is_config_file_unusable_ = false;  // if true, rules between settings are not checked
};

}  // namespace detail
}  // namespace config

// ---------------------------------------------------------------------------------------------
// Bodies: the API
// ---------------------------------------------------------------------------------------------

inline std::string ConfigDiagnostic::text() const {
  std::string out;
  const auto append_escaped = [&out](std::string_view part) {  // escapes line breaks in user input
    log_detail::append_escaped(out, part, log_detail::QuoteEscaping::kUnescaped);
  };
  append_escaped(source);
  if (line != 0) out += ":" + std::to_string(line);
  if (!setting_path.empty()) {
    if (!out.empty()) out += ": ";
    append_escaped(setting_path);
    if (!value.empty()) out += " = " + value;
  }
  if (!out.empty()) out += ": ";
  append_escaped(message);
  return out;
}

template <class>
ConfigLoadResult load_config(const Arguments& arguments, const Environment& environment) {
  return config::detail::SettingsReader().read(arguments, environment);
}

#ifdef SESHAT_SEPARATE_UNITS  // src/units/server.cpp instantiates this template
extern template ConfigLoadResult load_config<>(const Arguments&, const Environment&);
#endif

inline Environment parse_environment(const char* const* variables) {
  Environment environment;
  for (; variables != nullptr && *variables != nullptr; ++variables) {
    const std::string_view variable = *variables;
    const std::size_t equals_offset = variable.find('=');
    if (equals_offset == std::string_view::npos) continue;
    environment.emplace(variable.substr(0, equals_offset), variable.substr(equals_offset + 1));
  }
  return environment;
}

inline std::string local_host_name() {
#if __has_include(<unistd.h>)
  std::array<char, 256> name{};  // POSIX allows at most 255 characters
  if (::gethostname(name.data(), name.size() - 1) == 0 && name.front() != '\0') {
    return name.data();
  }
#endif
  return "localhost";
}

namespace config::detail {

inline constexpr std::size_t kHelpFlagColumnWidth = 24;

inline void append_flag_help(std::string& out, std::string_view flag,
                             std::string_view description) {
  const std::size_t padding_width =
      flag.size() < kHelpFlagColumnWidth ? kHelpFlagColumnWidth - flag.size() : 1;
  out.append("  ").append(flag).append(padding_width, ' ').append(description) += '\n';
}

// Appends the --help entry of a setting: its name and default ("lease_ms = 250"), and on the next
// line its description and valid values.
inline void append_setting_help(std::string& out, const SettingDefinition& setting) {
  const std::string default_value = format_value(setting.get(Config{}));
  const bool has_default = !default_value.empty() && default_value != "\"\"";
  out.append("  ")
      .append(setting.name())
      .append(has_default ? " = " + default_value : " (not set)");
  if (!setting.flag.empty()) out.append(", also ").append(setting.flag);
  out.append("\n      ")
      .append(setting.help_text)
      .append("; ")
      .append(describe_valid_values(setting)) += '\n';
}

}  // namespace config::detail

inline std::string help_text(std::string_view program, std::string_view extra_usage) {
  using config::detail::append_flag_help;
  std::string out = "seshat " + std::string(kVersion);
  out.append(", ").append(config::kProgramSummary) += "\n\n";
  out.append("usage: ").append(program).append(" ").append(config::kUsage) += '\n';
  if (!extra_usage.empty())
    out.append("       ").append(program).append(" ").append(extra_usage) += '\n';
  out += '\n';
  append_flag_help(out, std::string(config::kConfigFlag) + " FILE", config::kConfigFlagHelp);
  append_flag_help(out, config::kSettingFlagSyntax, config::kSettingFlagHelp);
  for (const config::ValuelessFlag& flag : config::kValuelessFlags) {
    append_flag_help(out, flag.name, flag.description);
  }
  out.append("\n").append(config::kPrecedenceHelp);
  out += "\nSettings with their defaults and short flags:\n";
  for (const std::string_view section : config::section_names()) {
    out += "\n[" + std::string(section) + "]\n";
    for (const config::SettingDefinition& setting : config::setting_definitions()) {
      if (setting.section() == section) config::detail::append_setting_help(out, setting);
    }
  }
  return out;
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_HPP
