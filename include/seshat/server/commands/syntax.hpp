// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/syntax.hpp - parses the argument syntax strings of the command tables.
//
//   "key value [condition: NX | XX] [GET@6.2.0] [expiration: EX seconds | KEEPTTL@6.0.0]"
//     ──> parse_syntax() ──> the nested arguments that COMMAND DOCS shows
//                        ──> format_usage(): "key value [NX | XX] [GET] [EX seconds | KEEPTTL]"
//
//   key                an argument; a string unless kArgumentNamesByType lists its name
//   increment=double   an argument with an explicit type
//   NX                 a token: an upper-case keyword that clients send literally
//   auto='*'           a token that is a symbol: clients send *; COMMAND DOCS calls it "auto"
//   EX seconds         an argument after its token
//   name: NX | XX      a choice; `name` appears in COMMAND DOCS, but not in the usage text
//   name: key value    several arguments that belong together
//   GET@6.2.0          an argument that was added in this version of Redis
//   [...]  (...)       an optional part; a group
//   key ...            one or more times
//   GET pattern ...    the token once, then the argument one or more times
//   (GET pattern) ...  the token and the argument together, one or more times
//
// Threads: any; these are pure functions.
#ifndef SESHAT_SERVER_COMMANDS_SYNTAX_HPP
#define SESHAT_SERVER_COMMANDS_SYNTAX_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <iterator>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"

namespace seshat::command_docs {

// The description of one argument of a command, as COMMAND DOCS shows it.
struct ArgumentSpec {
  std::string name;
  std::string_view type;        // Redis's name for the type, such as "key" or "integer"
  std::string_view token = {};  // keyword that the client writes, such as "EX"
  std::string_view since = {};  // Redis version that added the argument
  bool is_optional = false;
  bool is_repeatable = false;
  bool repeats_token = false;                // each repetition of the argument starts with `token`
  std::vector<ArgumentSpec> arguments = {};  // nested arguments, if `type` is "oneof" or "block"
};

// Parses a command's syntax string into a tree of arguments. Brackets must be balanced. A test
// checks this for every command.
[[nodiscard]] std::vector<ArgumentSpec> parse_syntax(std::string_view syntax);
// Returns the usage text for `arguments`, such as "key value [NX | XX]".
[[nodiscard]] std::string format_usage(const std::vector<ArgumentSpec>& arguments);

// An argument's name determines its type. Each row holds a type and a space-separated list of
// argument names. Arguments that are not listed are strings.
inline constexpr std::array<std::pair<std::string_view, std::string_view>, 4> kArgumentNamesByType =
    {{
        {"key", "key source destination newkey"},
        {"integer",
         "client-id count cursor db decrement destination-db end increment index index1 index2 len "
         "limit milliseconds node-id num-matches numkeys numreplicas offset protover rank seconds "
         "slot maxage numfields numids numlocal start stop timeout trace-id ttl weight"},
        {"unix-time", "unix-time-seconds unix-time-milliseconds"},
        {"pattern", "pattern"},
    }};

// =================================================================================================
// Bodies
// =================================================================================================

namespace detail {

// Returns the type of the command argument called `name`. The default type is "string".
inline std::string_view argument_type_of(std::string_view name) {
  for (const auto& [type, space_separated_names] : kArgumentNamesByType) {
    const std::vector<std::string_view> argument_names = split(space_separated_names, " ");
    if (std::ranges::find(argument_names, name) != argument_names.end()) return type;
  }
  return "string";
}

// Parses a command's syntax string, such as "key value [NX | XX]", into a tree of arguments.
class SyntaxParser {
 public:
  explicit SyntaxParser(std::string_view syntax) : unparsed_text_(syntax) {
    advance_to_next_word();
  }

  // Parses arguments up to a closing bracket, a "|" or the end.
  std::vector<ArgumentSpec> parse_sequence() {
    std::vector<ArgumentSpec> arguments;
    while (!next_word_.empty() && !next_word_is("|") && !next_word_is(")") && !next_word_is("]"))
      arguments.push_back(parse_argument());
    return arguments;
  }

 private:
  [[nodiscard]] bool next_word_is(std::string_view word) const { return next_word_ == word; }
  [[nodiscard]] bool next_word_starts_in_range(char first, char last) const {
    return !next_word_.empty() && next_word_.front() >= first && next_word_.front() <= last;
  }

  // Reads the next word. Spaces and brackets end a word, and each bracket is a word of its own.
  void advance_to_next_word() {
    unparsed_text_.remove_prefix(
        std::min(unparsed_text_.find_first_not_of(' '), unparsed_text_.size()));
    const std::size_t word_length =
        std::min(unparsed_text_.find_first_of(" []()"), unparsed_text_.size());
    next_word_ = unparsed_text_.substr(0, word_length == 0 ? 1 : word_length);
    unparsed_text_.remove_prefix(next_word_.size());
  }

  // Parses the next argument of the syntax text, including any enclosing brackets.
  ArgumentSpec parse_argument() {
    ArgumentSpec argument;
    const bool is_parenthesized = next_word_is("(");
    if (next_word_is("[") || is_parenthesized) {
      const bool is_optional = next_word_is("[");
      advance_to_next_word();
      argument = parse_argument();
      argument.is_optional = argument.is_optional || is_optional;
      advance_to_next_word();  // skip the closing bracket
    } else {
      argument = parse_unbracketed_argument();
    }
    if (next_word_is("...")) {
      argument.is_repeatable = true;
      argument.repeats_token = is_parenthesized && !argument.token.empty();
      advance_to_next_word();
    }
    return argument;
  }

  ArgumentSpec parse_unbracketed_argument() {
    ArgumentSpec argument;
    if (next_word_starts_in_range('A', 'Z')) {
      argument.token = take_word_and_version(argument);
      if (!next_word_starts_in_range('a', 'z')) {
        for (const char c : argument.token) argument.name += to_lower(c);
        argument.type = "pure-token";
        return argument;
      }
    }
    const bool has_nested_arguments = next_word_.ends_with(':');
    const std::string_view word = take_word_and_version(argument);
    if (has_nested_arguments) {
      argument.name = word;
      parse_nested_arguments(argument);
      return argument;
    }
    const std::size_t equals_position = word.find('=');
    argument.name = word.substr(0, equals_position);
    argument.type = equals_position == std::string_view::npos ? argument_type_of(word)
                                                              : word.substr(equals_position + 1);
    if (argument.type.starts_with('\'')) {
      argument.token = argument.type.substr(1, argument.type.size() - 2);
      argument.type = "pure-token";
    }
    return argument;
  }

  // Parses the nested arguments of `argument`: a sequence, or alternatives separated by "|".
  void parse_nested_arguments(ArgumentSpec& argument) {
    argument.arguments = parse_sequence();
    argument.type = next_word_is("|") ? "oneof" : "block";
    while (next_word_is("|")) {
      advance_to_next_word();
      std::ranges::move(parse_sequence(), std::back_inserter(argument.arguments));
    }
  }

  // Consumes the next word and returns it without a trailing ":" or "@version". Stores the version
  // in `argument.since`.
  std::string_view take_word_and_version(ArgumentSpec& argument) {
    const std::string_view word =
        next_word_.substr(0, next_word_.size() - (next_word_.ends_with(':') ? 1 : 0));
    advance_to_next_word();
    const std::size_t at_sign_position = word.find('@');
    if (at_sign_position == std::string_view::npos) return word;
    argument.since = word.substr(at_sign_position + 1);
    return word.substr(0, at_sign_position);
  }

  std::string_view unparsed_text_;
  std::string_view next_word_;  // the next word to parse; empty at the end
};

inline std::string format_usage(const ArgumentSpec& argument);

// Returns the syntax descriptions of `arguments`, joined by `separator`.
inline std::string format_usage_list(const std::vector<ArgumentSpec>& arguments,
                                     std::string_view separator) {
  std::string text;
  for (const ArgumentSpec& argument : arguments) {
    if (!text.empty()) text += separator;
    text += format_usage(argument);
  }
  return text;
}

inline std::string format_usage(const ArgumentSpec& argument) {
  const bool is_choice = argument.type == "oneof";
  std::string text = argument.name;
  if (is_choice || argument.type == "block") {
    text = format_usage_list(argument.arguments, is_choice ? " | " : " ");
  }
  const bool can_omit_parentheses =
      argument.is_optional && !argument.is_repeatable && argument.token.empty();
  if (is_choice && !can_omit_parentheses) text = "(" + text + ")";
  const auto append_ellipsis = [&] { text += is_choice ? " ..." : " [" + text + " ...]"; };
  if (argument.is_repeatable && !argument.repeats_token) append_ellipsis();
  if (argument.type == "pure-token") {
    text = argument.token;
  } else if (!argument.token.empty()) {
    text = std::string(argument.token) + " " + text;
  }
  if (argument.repeats_token) append_ellipsis();
  return argument.is_optional ? "[" + text + "]" : text;
}

}  // namespace detail

inline std::vector<ArgumentSpec> parse_syntax(std::string_view syntax) {
  return detail::SyntaxParser(syntax).parse_sequence();
}

inline std::string format_usage(const std::vector<ArgumentSpec>& arguments) {
  return detail::format_usage_list(arguments, " ");
}

}  // namespace seshat::command_docs

#endif  // SESHAT_SERVER_COMMANDS_SYNTAX_HPP
