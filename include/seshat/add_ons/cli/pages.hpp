// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/pages.hpp - manual pages and shell completion, made from the tables behind --help.
//
//   $ seshat generate seshat.1 > seshat.1         also seshat.toml.5, seshat.bash, _seshat (zsh)
//                                                 and seshat.fish
//
//   config::setting_definitions(), kValuelessFlags ──┬──> a list of Flag ──> bash, zsh, fish
//   kSubcommands, kSubcommandFlags ──────────────────┴──> roff with the macros of man(7)
//
// `make install` calls `seshat generate` for each file. --help does not list this subcommand,
// because only people who make packages need it.
//
// Threads: any; these are pure functions.
#ifndef SESHAT_ADD_ONS_CLI_PAGES_HPP
#define SESHAT_ADD_ONS_CLI_PAGES_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/cli/subcommands.hpp"
#include "seshat/config.hpp"
#include "seshat/version.hpp"

namespace seshat::cli {

inline constexpr std::string_view kGenerateSubcommandName = "generate";

// The kind of value that a flag takes, for shell completion.
enum class FlagValueKind : std::uint8_t {
  kNone,    // the flag takes no value
  kChoice,  // one of a fixed list of words
  kFile,
  kOther,  // a value that the shell can't complete
};

// A command-line flag, with its help text and its values for shell completion.
struct Flag {
  std::string name;       // for example "--id"
  std::string help_text;  // a single line
  FlagValueKind value_kind = FlagValueKind::kNone;
  std::string choices = {};  // the values that the shell offers for completion, separated by spaces
};

// ---- Manual pages -------------------------------------------------------------------------------

namespace detail {

// Escapes the characters that roff would interpret as markup or print differently.
inline std::string roff_escaped(std::string_view text) {
  constexpr std::string_view kSpecialCharacters = "\\-'`";
  constexpr std::array kEscapeSequences = {"\\e", "\\-", "\\(aq", "\\(ga"};
  std::string out;
  for (const char c : text) {
    const bool is_at_line_start = out.empty() || out.back() == '\n';
    if (is_at_line_start && c == '.') out += "\\&";
    const std::size_t special_character_index = kSpecialCharacters.find(c);
    special_character_index == std::string_view::npos
        ? out += c
        : out += kEscapeSequences.at(special_character_index);
  }
  return out;
}

// Appends `text` as roff paragraphs, split at empty lines. Indented lines are kept verbatim.
inline void append_roff_paragraphs(std::string& out, std::string_view text) {
  while (!text.empty()) {
    const std::size_t line_end = std::min(text.find('\n'), text.size());
    const std::string_view line = text.substr(0, line_end);
    text.remove_prefix(std::min(line_end + 1, text.size()));
    if (line.empty()) {
      out += ".PP\n";
    } else if (line.front() == ' ') {
      out += ".nf\n" + roff_escaped(line) + "\n.fi\n";
    } else {
      out += roff_escaped(line) + "\n";
    }
  }
}

// Appends a roff list item: a term in bold, and its description.
inline void append_roff_list_item(std::string& out, std::string_view term,
                                  std::string_view description) {
  out += ".TP\n\\fB" + roff_escaped(term) + "\\fR\n" + roff_escaped(description) + "\n";
}

inline std::string man_page_header(std::string_view title, char section,
                                   std::string_view manual_name) {
  std::string out = ".\\\" Made by `seshat generate`. Do not edit.\n.TH ";
  out.append(title).append(" ").append(1, section).append(" \"\" \"seshat ").append(kVersion);
  return out.append("\" \"").append(manual_name).append("\"\n.SH NAME\n");
}

inline void append_options_section(std::string& out) {
  out += ".SH OPTIONS\n";
  append_roff_list_item(out, flag_with_argument(config::kConfigFlag, "FILE"),
                        config::kConfigFlagHelp);
  for (const config::ValuelessFlag& flag : config::kValuelessFlags) {
    append_roff_list_item(out, flag.name, flag.description);
  }
  for (const config::SettingDefinition& setting : config::setting_definitions()) {
    if (!setting.flag.empty())
      append_roff_list_item(out, flag_with_argument(setting.flag, "VALUE"), setting.help_text);
  }
  append_roff_list_item(out, config::kSettingFlagSyntax, "any setting of seshat.toml(5)");
  out += ".PP\n";
  append_roff_paragraphs(out, config::kPrecedenceHelp);
}

inline void append_subcommands_section(std::string& out) {
  out += ".SH SUBCOMMANDS\n";
  for (const Subcommand& subcommand : kSubcommands) {
    append_roff_list_item(out, format_subcommand_usage(subcommand), subcommand.summary);
    out += ".RS\n.PP\n";
    append_roff_paragraphs(out, subcommand.details);
    out += ".RE\n";
  }
  out += ".SS Options of subcommands\n";
  std::set<std::string> listed;
  for (const Subcommand& subcommand : kSubcommands) {
    for (const SubcommandFlag* flag : subcommand.flags) {
      const std::string term = flag_with_argument(flag->name, flag->value_placeholder);
      if (listed.insert(term).second) append_roff_list_item(out, term, flag->help_text);
    }
  }
}

// Returns whether the default of a setting is computed from the machine at startup. The manual must
// not print such a default, because the printed value would fit only the build machine.
inline bool default_depends_on_machine(const config::SettingDefinition& setting) {
  return setting.section() == "storage" || setting.path == "node.threads" ||
         setting.path == "node.parallel_apply";
}

inline std::string default_value_text(const config::SettingDefinition& setting) {
  if (default_depends_on_machine(setting)) return "depends on the machine";
  const std::string value = config::format_value(setting.get(Config{}));
  return value.empty() || value == "\"\"" ? "not set" : value;
}

}  // namespace detail

// Returns the manual page seshat(1).
[[nodiscard]] inline std::string program_man_page() {
  std::string out = detail::man_page_header("SESHAT", '1', "User Commands");
  out.append("seshat \\- ").append(detail::roff_escaped(config::kProgramSummary)) +=
      "\n.SH SYNOPSIS\n";
  out += ".B seshat\n" + detail::roff_escaped(config::kUsage) + "\n";
  for (const Subcommand& subcommand : kSubcommands) {
    out += ".br\n" + detail::roff_escaped(format_subcommand_usage(subcommand)) + "\n";
  }
  out += ".SH DESCRIPTION\nWithout a subcommand,\n.B seshat\nstarts a node.\n";
  out += "The subcommands administer a cluster that is running.\n";
  detail::append_options_section(out);
  detail::append_subcommands_section(out);
  out += ".SH EXIT STATUS\nOf a subcommand:\n";
  for (std::size_t code = 0; code < kExitCodeDescriptions.size(); ++code) {
    detail::append_roff_list_item(out, std::to_string(code), kExitCodeDescriptions[code]);
  }
  return out + ".SH SEE ALSO\n.BR seshat.toml (5),\n.BR redis\\-cli (1)\n";
}

// Returns the manual page seshat.toml(5).
[[nodiscard]] inline std::string settings_man_page() {
  std::string out = detail::man_page_header("SESHAT.TOML", '5', "File Formats");
  out += "seshat.toml \\- the configuration of a Seshat node\n.SH DESCRIPTION\n";
  out += "A TOML file. Every setting is optional.\n.PP\n";
  detail::append_roff_paragraphs(out, config::kPrecedenceHelp);
  for (const std::string_view section : config::section_names()) {
    out += ".SH [" + detail::roff_escaped(section) + "]\n";
    for (const config::SettingDefinition& setting : config::setting_definitions()) {
      if (setting.section() != section) continue;
      detail::append_roff_list_item(out, setting.name(), setting.help_text);
      out += ".br\nValue: " + detail::roff_escaped(config::describe_valid_values(setting)) + "\n";
      out += ".br\nDefault: " + detail::roff_escaped(detail::default_value_text(setting)) + "\n";
    }
  }
  return out + ".SH SEE ALSO\n.BR seshat (1)\n";
}

// ---- Flags --------------------------------------------------------------------------------------

namespace detail {

// Returns a help text up to its first semicolon or line break.
inline std::string shorten_help_text(std::string_view help_text) {
  return std::string(help_text.substr(0, help_text.find_first_of(";\n")));
}

inline Flag flag_for_setting(const config::SettingDefinition& setting, std::string_view name) {
  Flag flag = {std::string(name), shorten_help_text(setting.help_text), FlagValueKind::kOther};
  if (setting.type == config::SettingType::kBoolean) flag.choices = "true false";
  for (const std::string_view choice : setting.choices) {
    flag.choices.append(flag.choices.empty() ? "" : " ").append(choice);
  }
  if (!flag.choices.empty()) flag.value_kind = FlagValueKind::kChoice;
  if (setting.path.ends_with("_file") || setting.path.ends_with("_dir"))
    flag.value_kind = FlagValueKind::kFile;
  return flag;
}

inline std::string join_flag_names(const std::vector<Flag>& flags, std::string_view separator) {
  std::string names;
  for (const Flag& flag : flags) {
    names.append(names.empty() ? "" : separator).append(flag.name);
  }
  return names;
}

}  // namespace detail

// Returns the flags that start a node. Local subcommands such as `doctor` accept them, too.
[[nodiscard]] inline std::vector<Flag> node_startup_flags() {
  std::vector<Flag> flags = {{std::string(config::kConfigFlag),
                              detail::shorten_help_text(config::kConfigFlagHelp),
                              FlagValueKind::kFile}};
  for (const config::ValuelessFlag& flag : config::kValuelessFlags) {
    flags.push_back({std::string(flag.name), detail::shorten_help_text(flag.description)});
  }
  for (const config::SettingDefinition& setting : config::setting_definitions()) {
    if (!setting.flag.empty()) flags.push_back(detail::flag_for_setting(setting, setting.flag));
    flags.push_back(detail::flag_for_setting(setting, "--" + std::string(setting.path)));
  }
  return flags;
}

// Returns the flags that a subcommand accepts.
[[nodiscard]] inline std::vector<Flag> flags_of_subcommand(const Subcommand& subcommand) {
  std::vector<Flag> flags;
  if (subcommand.resp_command.empty()) flags = node_startup_flags();
  for (const SubcommandFlag* flag : subcommand.flags) {
    const bool is_path = flag->value_placeholder == "FILE" || flag->value_placeholder == "DIR";
    const FlagValueKind value_kind = flag->value_placeholder.empty() ? FlagValueKind::kNone
                                     : is_path                       ? FlagValueKind::kFile
                                                                     : FlagValueKind::kOther;
    flags.push_back(
        {std::string(flag->name), detail::shorten_help_text(flag->help_text), value_kind});
  }
  return flags;
}

namespace detail {

// Returns the flags of the node and of all subcommands, without duplicates.
inline std::vector<Flag> all_flags() {
  std::vector<Flag> flags = node_startup_flags();
  for (const Subcommand& subcommand : kSubcommands) {
    for (Flag& flag : flags_of_subcommand(subcommand)) {
      if (std::ranges::find(flags, flag.name, &Flag::name) == flags.end()) {
        flags.push_back(std::move(flag));
      }
    }
  }
  return flags;
}

inline std::vector<Flag> flags_with_value_kind(FlagValueKind wanted_kind) {
  std::vector<Flag> flags = all_flags();
  std::erase_if(flags, [&](const Flag& flag) { return flag.value_kind != wanted_kind; });
  return flags;
}

inline std::vector<Flag> subcommand_completions() {
  std::vector<Flag> completions;
  completions.reserve(std::size(kSubcommands));
  for (const Subcommand& subcommand : kSubcommands) {
    completions.push_back({std::string(subcommand.name), std::string(subcommand.summary)});
  }
  return completions;
}

// Returns `text` in single quotes. `escaped_quote` is how the shell escapes a single quote.
inline std::string shell_quoted(std::string_view text, std::string_view escaped_quote) {
  std::string out = "'";
  for (const char c : text) {
    c == '\'' ? out += escaped_quote : out += c;
  }
  return out + "'";
}

inline std::string fish_completion_line(const Flag& flag, std::string_view condition) {
  std::string out = "complete -c seshat -n " + shell_quoted(condition, "\\'");
  out += " -l " + flag.name.substr(2);
  if (flag.value_kind == FlagValueKind::kFile) out += " -r -F";
  if (flag.value_kind == FlagValueKind::kOther) out += " -x";
  if (flag.value_kind == FlagValueKind::kChoice)
    out += " -x -a " + shell_quoted(flag.choices, "\\'");
  return out + " -d " + shell_quoted(flag.help_text, "\\'") + "\n";
}

// Formats `flags` as an array for zsh's _describe function, with one 'name:help text' per line.
inline std::string format_zsh_array(const std::vector<Flag>& flags) {
  std::string out = "(\n";
  for (const Flag& flag : flags) {
    out += "    " + shell_quoted(flag.name + ":" + flag.help_text, "'\\''") + "\n";
  }
  return out + "  )\n";
}

// ---- bash ---------------------------------------------------------------------------------------

inline std::string bash_completion() {
  std::string out =
      "# bash completion for seshat. Made by `seshat generate`. Do not edit.\n"
      "_seshat() {\n"
      "  local word=${COMP_WORDS[COMP_CWORD]} words\n"
      "  COMPREPLY=()\n"
      "  case ${COMP_WORDS[COMP_CWORD - 1]} in\n";
  for (const Flag& flag : flags_with_value_kind(FlagValueKind::kChoice)) {
    out += "    " + flag.name + ")\n      COMPREPLY=($(compgen -W '" + flag.choices +
           "' -- \"$word\"))\n      return ;;\n";
  }
  out += "    " + join_flag_names(flags_with_value_kind(FlagValueKind::kFile), " | ") +
         ")\n      compopt -o default  # file names\n      return ;;\n    " +
         join_flag_names(flags_with_value_kind(FlagValueKind::kNone), " | ") +
         ") ;;\n"
         "    -*) return ;;  # a value that only the user knows\n"
         "  esac\n"
         "  case ${COMP_WORDS[1]} in\n";
  for (const Subcommand& subcommand : kSubcommands) {
    if (subcommand.flags.empty()) continue;
    out.append("    ").append(subcommand.name) +=
        ") words='" + join_flag_names(flags_of_subcommand(subcommand), " ") + "' ;;\n";
  }
  out += "    *) words='" + join_flag_names(node_startup_flags(), " ") +
         "' ;;\n"
         "  esac\n"
         "  if ((COMP_CWORD == 1)) && [[ $word != -* ]]; then\n"
         "    words='" +
         join_flag_names(subcommand_completions(), " ") +
         "'\n"
         "  fi\n"
         "  COMPREPLY=($(compgen -W \"$words\" -- \"$word\"))\n"
         "}\n"
         "complete -F _seshat seshat\n";
  return out;
}

// ---- zsh ----------------------------------------------------------------------------------------

inline std::string zsh_completion() {
  std::string out = "#compdef seshat\n# Made by `seshat generate`. Do not edit.\n";
  out += "local -a subcommands flags\ncase $words[CURRENT-1] in\n";
  for (const Flag& flag : flags_with_value_kind(FlagValueKind::kChoice)) {
    out += "  " + flag.name + ") compadd -- " + flag.choices + "; return ;;\n";
  }
  out += "  " + join_flag_names(flags_with_value_kind(FlagValueKind::kFile), "|") +
         ") _files; return ;;\n  " +
         join_flag_names(flags_with_value_kind(FlagValueKind::kNone), "|") +
         ") ;;\n  -*) return 1 ;;  # a value that only the user knows\nesac\n";
  out += "if (( CURRENT == 2 )) && [[ $PREFIX != -* ]]; then\n  subcommands=" +
         format_zsh_array(subcommand_completions()) +
         "  _describe subcommand subcommands\n  return\nfi\ncase $words[2] in\n";
  for (const Subcommand& subcommand : kSubcommands) {
    if (subcommand.flags.empty()) continue;
    out.append("  ").append(subcommand.name).append(") flags=");
    out += format_zsh_array(flags_of_subcommand(subcommand)) + "  ;;\n";
  }
  out += "  *) flags=" + format_zsh_array(node_startup_flags()) + "  ;;\nesac\n";
  return out + "_describe flag flags\n";
}

// ---- fish ---------------------------------------------------------------------------------------

inline std::string fish_completion() {
  std::string out = "# fish completion for seshat. Made by `seshat generate`. Do not edit.\n";
  out += "complete -c seshat -f\n";
  std::string node_flag_condition = "not __fish_seen_subcommand_from";
  for (const Subcommand& subcommand : kSubcommands) {
    const std::string name(subcommand.name);
    out += "complete -c seshat -n __fish_use_subcommand -a " + name + " -d " +
           shell_quoted(subcommand.summary, "\\'") + "\n";
    if (subcommand.flags.empty()) continue;
    node_flag_condition += " " + name;
    for (const Flag& flag : flags_of_subcommand(subcommand)) {
      out += fish_completion_line(flag, "__fish_seen_subcommand_from " + name);
    }
  }
  for (const Flag& flag : node_startup_flags())
    out += fish_completion_line(flag, node_flag_condition);
  return out;
}

}  // namespace detail

// ---- Files --------------------------------------------------------------------------------------

struct GeneratedFile {
  std::string_view name;
  std::string (*make_contents)();
};

inline constexpr auto kGeneratedFiles = std::to_array<GeneratedFile>({
    {"seshat.1", program_man_page},
    {"seshat.toml.5", settings_man_page},
    {"seshat.bash", detail::bash_completion},
    {"_seshat", detail::zsh_completion},
    {"seshat.fish", detail::fish_completion},
});

// Returns the contents of the generated file `file_name`, or nullopt if there is no such file.
[[nodiscard]] inline std::optional<std::string> generate_file_contents(std::string_view file_name) {
  const auto found = std::ranges::find(kGeneratedFiles, file_name, &GeneratedFile::name);
  return found == kGeneratedFiles.end() ? std::nullopt : std::optional(found->make_contents());
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_PAGES_HPP
