// SPDX-License-Identifier: Apache-2.0
// seshat/kv/users.hpp - the users of a cluster: the rules of ACL SETUSER, and how they are stored.
//
//   ACL SETUSER alice on >secret ~cache:* +@read (~log +xadd)
//        ──> apply_user_rules():   changes the User, or reports the invalid rule
//   User ──> rules_of():           the rules that recreate the user; these are stored
//        ──> format_user_rules():  "on #2bb8... ~cache:* resetchannels -@all ...", for ACL LIST
//
// kv/permissions.hpp decides what a user may do. Rules and error texts are those of Redis 7.0.
// The rules about databases are those of Valkey 9.1. Release 1.2 can't parse them, so they are
// stored only for users that have such limits.
// A rule such as "+@read" is not expanded into commands, so it also covers the commands that later
// releases add. A rule is dropped when a later rule overrides it.
//
// Users are rows of the replicated data:
//
//   row key (hex)   value
//   70 00           the names of all users, one per line
//   70 01 name      the format version "1", then the user's rules, one per line
//   70 02           notify-keyspace-events, which is stored and reported like a user (since 1.2)
//
//   ACL SETUSER ──> log entry ──> apply_user_change() on every replica ──> UserChangeQueue
//   event loop  ──> UserChangeQueue::take_changes() ──> server/users.hpp updates the permissions
//
// Users are the same on every node, and survive elections and restarts. Only hashes of passwords
// are stored. Backups contain the users, but RDB files do not.
//
// Threads: the functions in namespace acl may run on any thread. UserChangeQueue::take_changes()
//          runs on the event loop. Everything else runs where log entries are applied.
#ifndef SESHAT_KV_USERS_HPP
#define SESHAT_KV_USERS_HPP

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <limits>
#include <map>
#include <mutex>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/crypto.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/resp.hpp"

namespace seshat::acl {

inline constexpr std::string_view kDefaultUserName = "default";

struct KeyPattern {
  std::string pattern;
  bool allows_read = false;
  bool allows_write = false;
};

// An ACL selector: a set of permissions. A request is allowed only if a single selector allows its
// databases, command, keys and channels.
struct Selector {
  bool allows_all_keys = false;
  std::vector<KeyPattern> key_patterns;
  bool allows_all_channels = false;
  std::vector<std::string> channel_patterns;
  bool allows_all_databases = true;
  std::vector<std::uint32_t> databases;  // sorted; empty if all databases are allowed
  // Whether the command rules begin with +@all instead of -@all.
  bool allows_commands_by_default = false;
  std::vector<std::string> command_rules;  // rules after +@all or -@all, in order, such as "+get"
};

// Returns whether at least one of the selectors is limited to some databases.
[[nodiscard]] inline bool has_database_limits(std::span<const Selector> selectors) {
  return !std::ranges::all_of(selectors, &Selector::allows_all_databases);
}

// An ACL user.
struct User {
  enum class PayloadSanitization : std::uint8_t { kSkip, kCheck };

  bool is_enabled = false;  // the user may log in
  bool accepts_any_password = false;
  bool may_use_quota_reserve = false;  // the flag allow-oom, for workers (docs/budgets.md)
  // The sanitize-payload flag. It has no effect, because RESTORE checks every payload.
  PayloadSanitization payload_sanitization = PayloadSanitization::kCheck;
  std::vector<std::string> password_hashes;     // SHA-256 hashes, 64 hexadecimal digits each
  std::vector<Selector> selectors{Selector{}};  // never empty; the first is the root selector

  // Returns whether the password is valid. The time taken does not reveal which hash matched.
  [[nodiscard]] bool accepts_password(std::string_view password) const {
    const std::string hash = sha256_hex(password);
    bool is_match = accepts_any_password;
    for (const std::string& stored_hash : password_hashes)
      is_match = constant_time_equals(hash, stored_hash) || is_match;
    return is_match;
  }
  // Returns whether every login that worked for `earlier` still works.
  [[nodiscard]] bool accepts_all_logins_of(const User& earlier) const {
    if (!earlier.is_enabled) return true;
    if (!is_enabled) return false;
    if (accepts_any_password) return true;
    return !earlier.accepts_any_password &&
           std::ranges::all_of(earlier.password_hashes, [&](const std::string& hash) {
             return std::ranges::find(password_hashes, hash) != password_hashes.end();
           });
  }
};

inline constexpr std::string_view kUnknownCommandError = "Unknown command or category name in ACL";
// A function that validates the command or category `name` (in lower case) of an ACL rule. It
// returns an error text, or "" if the name is valid. `is_allow_rule` is true if the rule begins
// with +. If the function is empty, all names are valid.
using CommandNameValidator =
    std::function<std::string_view(std::string_view name, bool is_allow_rule)>;

// An invalid ACL rule, and the reason why it is invalid.
struct RuleError {
  std::string rule;
  std::string_view reason;
};

// Returns the ACL SETUSER rules that recreate `selector`. "alldbs" is the default, and is left out
// unless `shows_alldbs` is set.
[[nodiscard]] std::vector<std::string> rules_of(const Selector& selector,
                                                bool shows_alldbs = false);

// ---- Texts --------------------------------------------------------------------------------------

// Returns whether `text` contains whitespace or a NUL byte. User names and patterns may contain
// neither.
[[nodiscard]] inline bool has_whitespace_or_nul(std::string_view text) {
  constexpr std::string_view kWhitespaceAndNul(" \t\n\v\f\r\0", 7);
  return text.find_first_of(kWhitespaceAndNul) != text.npos;
}

// Converts the arguments of ACL SETUSER to rules. A selector that spans several arguments, such as
// "(+set" and "~a)", becomes one rule. If a parenthesis is not closed, returns nullopt and sets
// `unmatched_index` to the index of the argument that opens it.
[[nodiscard]] inline std::optional<std::vector<std::string>> merge_selector_arguments(
    std::span<const std::string_view> arguments, std::size_t& unmatched_index) {
  std::vector<std::string> rules;
  bool is_in_selector = false;
  for (std::size_t i = 0; i < arguments.size(); ++i) {
    const std::string_view argument = arguments[i];
    const bool closes_selector = argument.ends_with(')');
    if (is_in_selector) {
      rules.back().append(" ").append(argument);
      is_in_selector = !closes_selector;
      continue;
    }
    rules.emplace_back(argument);
    is_in_selector = argument.starts_with('(') && !closes_selector;
    if (is_in_selector) unmatched_index = i;
  }
  if (is_in_selector) return std::nullopt;
  return rules;
}

// Hashes the password in a rule, if there is one: >secret becomes #2bb8...
[[nodiscard]] inline std::string with_hashed_password(std::string_view rule) {
  if (!rule.starts_with('>') && !rule.starts_with('<')) return std::string(rule);
  return (rule.starts_with('>') ? "#" : "!") + sha256_hex(rule.substr(1));
}

// ---- Rules about commands -----------------------------------------------------------------------

namespace detail {

inline constexpr std::string_view kSyntaxError = "Syntax error";

// Adds the rule +name or -name to the selector; `name` must be in lower case. Removes earlier rules
// that the new rule overrides, so that the list can't grow without limit.
inline void add_command_rule(Selector& selector, char sign, const std::string& name) {
  std::vector<std::string>& rules = selector.command_rules;
  if (name == "@all") {
    selector.allows_commands_by_default = sign == '+';
    return rules.clear();
  }
  std::erase_if(rules, [&](std::string_view rule) {
    rule.remove_prefix(1);
    return rule == name || (rule.starts_with(name) && rule[name.size()] == '|');
  });
  rules.push_back(sign + name);
  // Drop leading rules that only repeat the initial +@all or -@all.
  const auto differs_from_default = [&](const std::string& rule) {
    return (rule[0] == '+') != selector.allows_commands_by_default;
  };
  rules.erase(rules.begin(), std::ranges::find_if(rules, differs_from_default));
}

// ---- Rules about keys and channels --------------------------------------------------------------

// Returns why `pattern` can't be added to a list of `pattern_count` patterns, or an empty string.
// The limits exist because every request of the user is matched against the list.
inline std::string_view validate_pattern_limits(std::string_view pattern,
                                                std::size_t pattern_count) {
  constexpr std::size_t kMaxPatterns = 4096;
  if (pattern_count >= kMaxPatterns)
    return "A selector may have at most 4096 patterns of each kind";
  return is_cheap_to_match(pattern) ? "" : "A pattern may have at most 256 bytes after its first *";
}

// Applies a rule ~pattern, %R~pattern, %W~pattern or %RW~pattern. Returns an error text, or "".
inline std::string_view add_key_pattern(Selector& selector, std::string_view rule) {
  if (selector.allows_all_keys) {
    return "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not "
           "have any effect. Try 'resetkeys' to start with an empty list of patterns";
  }
  KeyPattern new_pattern;
  const std::size_t tilde_position = rule.find('~');
  if (tilde_position == rule.npos) return kSyntaxError;
  for (const char c : rule.substr(1, tilde_position == 0 ? 0 : tilde_position - 1)) {
    bool& read_or_write_flag =
        to_lower(c) == 'r' ? new_pattern.allows_read : new_pattern.allows_write;
    if ((to_lower(c) != 'r' && to_lower(c) != 'w') || read_or_write_flag) return kSyntaxError;
    read_or_write_flag = true;
  }
  if (tilde_position == 0) new_pattern.allows_read = new_pattern.allows_write = true;
  new_pattern.pattern = rule.substr(tilde_position + 1);
  if (has_whitespace_or_nul(new_pattern.pattern) ||
      (!new_pattern.allows_read && !new_pattern.allows_write))
    return kSyntaxError;
  const auto existing_pattern =
      std::ranges::find(selector.key_patterns, new_pattern.pattern, &KeyPattern::pattern);
  if (existing_pattern == selector.key_patterns.end()) {
    const std::string_view error =
        validate_pattern_limits(new_pattern.pattern, selector.key_patterns.size());
    if (!error.empty()) return error;
    selector.key_patterns.push_back(new_pattern);
  } else {
    existing_pattern->allows_read = existing_pattern->allows_read || new_pattern.allows_read;
    existing_pattern->allows_write = existing_pattern->allows_write || new_pattern.allows_write;
  }
  return {};
}

inline std::string_view add_channel_pattern(Selector& selector, std::string_view pattern) {
  if (selector.allows_all_channels) {
    return "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does "
           "not have any effect. Try 'resetchannels' to start with an empty list of channels";
  }
  if (has_whitespace_or_nul(pattern)) return kSyntaxError;
  if (std::ranges::find(selector.channel_patterns, pattern) == selector.channel_patterns.end()) {
    const std::string_view error =
        validate_pattern_limits(pattern, selector.channel_patterns.size());
    if (!error.empty()) return error;
    selector.channel_patterns.emplace_back(pattern);
  }
  return {};
}

// ---- Rules about databases ----------------------------------------------------------------------

inline constexpr std::string_view kDatabaseListPrefix = "db=";

inline bool is_database_rule(std::string_view rule) {
  return equals_ignoring_case(rule, "alldbs") || equals_ignoring_case(rule, "resetdbs") ||
         equals_ignoring_case(rule.substr(0, kDatabaseListPrefix.size()), kDatabaseListPrefix);
}

// Appends the database that `text` names, such as "1", "01" or "+1". It need not exist. Returns an
// error text, or "".
inline std::string_view append_database(std::vector<std::uint32_t>& databases,
                                        std::string_view text) {
  constexpr std::uint64_t kMaxDatabaseId = std::numeric_limits<std::int32_t>::max();
  const bool is_negative = text.starts_with('-');
  if (is_negative || text.starts_with('+')) text.remove_prefix(1);
  if (text.empty() || text.find_first_not_of("0123456789") != text.npos) return kSyntaxError;
  std::uint64_t database = 0;
  for (const char digit : text) {
    database = database * 10 + static_cast<std::uint64_t>(digit - '0');
    if (database > (is_negative ? 0 : kMaxDatabaseId))
      return "The provided database ID is out of range";
  }
  databases.push_back(static_cast<std::uint32_t>(database));
  return {};
}

// Parses a list such as "2,1" into sorted, distinct `databases`. Returns an error text, or "".
inline std::string_view parse_database_list(std::string_view list,
                                            std::vector<std::uint32_t>& databases) {
  if (list.empty() || list.ends_with(',')) return kSyntaxError;
  while (!list.empty()) {
    const std::string_view item = list.substr(0, list.find(','));
    list.remove_prefix(std::min(item.size() + 1, list.size()));
    const std::string_view error = append_database(databases, item);
    if (!error.empty()) return error;
  }
  std::ranges::sort(databases);
  databases.erase(std::unique(databases.begin(), databases.end()), databases.end());
  return {};
}

// Applies alldbs, resetdbs or db=list. Each replaces the selector's databases. Returns an error
// text, or "".
inline std::string_view apply_database_rule(Selector& selector, std::string_view rule) {
  std::vector<std::uint32_t> databases;
  if (rule.find('=') != rule.npos) {
    const std::string_view error =
        parse_database_list(rule.substr(kDatabaseListPrefix.size()), databases);
    if (!error.empty()) return error;
  }
  selector.allows_all_databases = equals_ignoring_case(rule, "alldbs");
  selector.databases = std::move(databases);
  return {};
}

}  // namespace detail

// Returns whether `rule` is a rule about databases, or a selector in parentheses that has one.
[[nodiscard]] inline bool mentions_databases(std::string_view rule) {
  if (!rule.starts_with('(')) return detail::is_database_rule(rule);
  return std::ranges::any_of(split(rule.substr(1, rule.size() - 2), " "), detail::is_database_rule);
}

// Applies one rule to a selector. Returns why the rule is invalid, or an empty string.
[[nodiscard]] inline std::string_view apply_selector_rule(
    Selector& selector, std::string_view rule,
    const CommandNameValidator& validate_command_name = {}) {
  const auto rule_is = [&](std::string_view word) { return equals_ignoring_case(rule, word); };
  if (rule_is("allkeys") || rule_is("~*") || rule_is("resetkeys")) {
    selector.allows_all_keys = !rule_is("resetkeys");
    selector.key_patterns.clear();
  } else if (rule_is("allchannels") || rule_is("&*") || rule_is("resetchannels")) {
    selector.allows_all_channels = !rule_is("resetchannels");
    selector.channel_patterns.clear();
  } else if (rule_is("allcommands") || rule_is("nocommands")) {
    detail::add_command_rule(selector, rule_is("allcommands") ? '+' : '-', "@all");
  } else if (detail::is_database_rule(rule)) {
    return detail::apply_database_rule(selector, rule);
  } else if (rule.starts_with('~') || rule.starts_with('%')) {
    return detail::add_key_pattern(selector, rule);
  } else if (rule.starts_with('&')) {
    return detail::add_channel_pattern(selector, rule.substr(1));
  } else if (rule.starts_with('+') || rule.starts_with('-')) {
    const std::string name = to_lower(rule.substr(1));
    if (name.empty() || has_whitespace_or_nul(name)) return kUnknownCommandError;
    const std::string_view error =
        validate_command_name ? validate_command_name(name, rule[0] == '+') : std::string_view();
    if (!error.empty()) return error;
    detail::add_command_rule(selector, rule[0], name);
  } else {
    return detail::kSyntaxError;
  }
  return {};
}

// ---- Rules about users --------------------------------------------------------------------------

namespace detail {

// Returns whether `text` is a SHA-256 password hash: 64 lowercase hex digits.
inline bool is_password_hash(std::string_view text) {
  constexpr std::size_t kSha256HexDigits = 64;
  return text.size() == kSha256HexDigits && text.find_first_not_of("0123456789abcdef") == text.npos;
}

// Applies an ACL rule that adds or removes a password. Returns an error text, or an empty string.
inline std::string_view apply_password_rule(User& user, std::string_view rule) {
  const std::string rule_with_password_hash = with_hashed_password(rule);
  const std::string hash = rule_with_password_hash.substr(1);
  if (!is_password_hash(hash)) {
    return "The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
           "characters";
  }
  const auto stored_hash = std::ranges::find(user.password_hashes, hash);
  const bool is_stored = stored_hash != user.password_hashes.end();
  if (rule_with_password_hash.starts_with('!')) {
    if (!is_stored) return "The password you are trying to remove from the user does not exist";
    user.password_hashes.erase(stored_hash);
    return {};
  }
  if (!is_stored) user.password_hashes.push_back(hash);
  user.accepts_any_password = false;
  return {};
}

// Adds a selector from a rule such as "(+set ~a*)". Returns an error text, or an empty string.
inline std::string_view add_selector(User& user, std::string_view rule,
                                     const CommandNameValidator& validate_command_name) {
  Selector selector;
  for (const std::string_view selector_rule : split(rule.substr(1, rule.size() - 2), " ")) {
    const std::string_view error =
        apply_selector_rule(selector, selector_rule, validate_command_name);
    if (!error.empty()) return error;
  }
  user.selectors.push_back(std::move(selector));
  return {};
}

// Applies one rule of ACL SETUSER to `user`. Returns an error text, or "" on success.
inline std::string_view apply_user_rule(User& user, std::string_view rule,
                                        const CommandNameValidator& validate_command_name) {
  const auto rule_is = [&](std::string_view word) { return equals_ignoring_case(rule, word); };
  if (rule.empty()) return {};
  if (rule_is("on") || rule_is("off")) {
    user.is_enabled = rule_is("on");
  } else if (rule_is("nopass") || rule_is("resetpass")) {
    user.accepts_any_password = rule_is("nopass");
    user.password_hashes.clear();
  } else if (rule_is("allow-oom") || rule_is("deny-oom")) {
    user.may_use_quota_reserve = rule_is("allow-oom");
  } else if (rule_is("sanitize-payload")) {
    user.payload_sanitization = User::PayloadSanitization::kCheck;
  } else if (rule_is("skip-sanitize-payload")) {
    user.payload_sanitization = User::PayloadSanitization::kSkip;
  } else if (rule_is("clearselectors")) {
    user.selectors.resize(1);
  } else if (rule_is("reset")) {
    user = User();
  } else if (std::string_view("><#!").find(rule[0]) != std::string_view::npos) {
    return apply_password_rule(user, rule);
  } else if (rule.size() > 1 && rule.starts_with('(') && rule.ends_with(')')) {
    return add_selector(user, rule, validate_command_name);
  } else {
    return apply_selector_rule(user.selectors[0], rule, validate_command_name);
  }
  return {};
}

}  // namespace detail

// Applies ACL rules to `user`. If a rule is invalid, returns its error and leaves `user` unchanged.
[[nodiscard]] inline std::optional<RuleError> apply_user_rules(
    User& user, std::span<const std::string_view> rules,
    const CommandNameValidator& validate_command_name = {}) {
  User changed_user = user;
  for (const std::string_view rule : rules) {
    const std::string_view error =
        detail::apply_user_rule(changed_user, rule, validate_command_name);
    if (!error.empty()) return RuleError{std::string(rule), error};
  }
  user = std::move(changed_user);
  return std::nullopt;
}

// Returns the user "default" before any ACL SETUSER: it needs no password and may do everything.
[[nodiscard]] inline User default_user() {
  User user;
  user.is_enabled = user.accepts_any_password = true;
  user.selectors[0].allows_all_keys = user.selectors[0].allows_all_channels = true;
  user.selectors[0].allows_commands_by_default = true;
  return user;
}

// ---- As text ------------------------------------------------------------------------------------

// Returns the rule that gives a selector its databases: "alldbs", "resetdbs", or one like "db=1,2".
[[nodiscard]] inline std::string database_rule_of(const Selector& selector) {
  if (selector.allows_all_databases) return "alldbs";
  if (selector.databases.empty()) return "resetdbs";
  std::string rule(detail::kDatabaseListPrefix);
  for (const std::uint32_t database : selector.databases) rule += std::to_string(database) + ',';
  rule.pop_back();
  return rule;
}

inline std::vector<std::string> rules_of(const Selector& selector, bool shows_alldbs) {
  std::vector<std::string> rules;
  if (selector.allows_all_keys) rules.emplace_back("~*");
  for (const KeyPattern& key_pattern : selector.key_patterns) {
    std::string access_prefix = key_pattern.allows_read && key_pattern.allows_write ? "~"
                                : key_pattern.allows_read                           ? "%R~"
                                                                                    : "%W~";
    // Write "%RW~*" instead of "~*". The parser reads "~*" as `allkeys`, and would reject any
    // pattern after it.
    if (key_pattern.pattern == "*" && access_prefix == "~") access_prefix = "%RW~";
    rules.push_back(access_prefix + key_pattern.pattern);
  }
  rules.emplace_back(selector.allows_all_channels ? "&*" : "resetchannels");
  for (const std::string& channel : selector.channel_patterns) rules.push_back("&" + channel);
  if (shows_alldbs || !selector.allows_all_databases) rules.push_back(database_rule_of(selector));
  rules.emplace_back(selector.allows_commands_by_default ? "+@all" : "-@all");
  rules.insert(rules.end(), selector.command_rules.begin(), selector.command_rules.end());
  return rules;
}

// Returns the user's flags, such as "on" and "nopass".
[[nodiscard]] inline std::vector<std::string> flags_of(const User& user) {
  std::vector<std::string> flags = {user.is_enabled ? "on" : "off"};
  if (user.accepts_any_password) flags.emplace_back("nopass");
  if (user.may_use_quota_reserve) flags.emplace_back("allow-oom");
  if (user.payload_sanitization == User::PayloadSanitization::kSkip)
    flags.emplace_back("skip-sanitize-payload");
  if (user.payload_sanitization == User::PayloadSanitization::kCheck)
    flags.emplace_back("sanitize-payload");
  return flags;
}

[[nodiscard]] inline std::vector<std::string> rules_of(const User& user) {
  std::vector<std::string> rules = flags_of(user);
  for (const std::string& hash : user.password_hashes) rules.push_back("#" + hash);
  const bool shows_alldbs = has_database_limits(user.selectors);
  for (std::size_t i = 0; i < user.selectors.size(); ++i) {
    const std::vector<std::string> selector_rules = rules_of(user.selectors[i], shows_alldbs);
    if (i == 0) {
      rules.insert(rules.end(), selector_rules.begin(), selector_rules.end());
    } else {
      rules.push_back("(" + join_strings(selector_rules, " ") + ")");
    }
  }
  return rules;
}

// Returns the user's ACL rules as one line, for ACL LIST.
[[nodiscard]] inline std::string format_user_rules(const User& user) {
  return join_strings(rules_of(user), " ");
}

}  // namespace seshat::acl

namespace seshat {

// A set of changes to ACL users. In `users`, nullopt means that the user was deleted.
struct ChangedUsers {
  std::map<std::string, std::optional<acl::User>, std::less<>> users;
  std::set<std::string, std::less<>> deleted_names;  // includes users that were then recreated
  bool lists_all_users = false;  // `users` lists all users, not only changed ones
  std::optional<std::string> key_event_letters = {};  // a new value of notify-keyspace-events

  [[nodiscard]] bool empty() const {
    return users.empty() && !lists_all_users && !key_event_letters;
  }
};

// Passes changes of ACL users from the thread that applies log entries to the event loop.
class UserChangeQueue {
 public:
  // ---- The event loop
  // Returns and clears the user changes that publish() has made available.
  [[nodiscard]] ChangedUsers take_changes() {
    if (!has_published_changes_) return {};
    const std::lock_guard lock(mutex_);
    has_published_changes_ = false;
    return std::exchange(published_changes_, {});
  }

  // ---- Applying
  // Starts a new batch of user changes. Discards any changes that were not published.
  void begin_batch() {
    if (!unpublished_changes_.empty()) unpublished_changes_ = {};
  }
  // Records the new state of a user in the current batch. nullopt means that the user was deleted.
  void record_change(std::string_view name, std::optional<acl::User> user) {
    if (!user) unpublished_changes_.deleted_names.emplace(name);
    unpublished_changes_.users.insert_or_assign(std::string(name), std::move(user));
  }
  void record_key_event_letters(std::string_view letters) {
    unpublished_changes_.key_event_letters = letters;
  }
  // Starts a batch that will list all users. That list replaces the users known so far.
  void begin_batch_of_all_users() {
    unpublished_changes_ = {};
    unpublished_changes_.lists_all_users = true;
  }
  // Makes the current batch of user changes available to take_changes(). Called once the changes
  // are visible to readers of the store.
  void publish() {
    if (unpublished_changes_.empty()) return;
    const std::lock_guard lock(mutex_);
    if (unpublished_changes_.lists_all_users) published_changes_ = {};
    published_changes_.lists_all_users =
        published_changes_.lists_all_users || unpublished_changes_.lists_all_users;
    for (auto& [name, user] : unpublished_changes_.users)
      published_changes_.users.insert_or_assign(name, std::move(user));
    if (unpublished_changes_.key_event_letters)
      published_changes_.key_event_letters = unpublished_changes_.key_event_letters;
    published_changes_.deleted_names.merge(unpublished_changes_.deleted_names);
    unpublished_changes_ = {};
    has_published_changes_ = true;
  }

 private:
  ChangedUsers unpublished_changes_;
  std::atomic<bool> has_published_changes_{false};
  std::mutex mutex_;  // guards `published_changes_`
  ChangedUsers published_changes_;
};

inline constexpr std::size_t kMaxUsers = 10'000;
// Limit on the total size of one user's rules.
inline constexpr std::size_t kMaxUserRulesBytes = 65'536;
inline constexpr std::size_t kMaxUserNameBytes = 1024;
// The name of the setting that all nodes share (server/pubsub/key_event_setting.hpp).
inline constexpr std::string_view kKeyEventSettingName = "notify-keyspace-events";

namespace user_store_detail {

inline constexpr char kUserRowPrefix = '\x70';
inline constexpr std::string_view kFormatVersionLine = "1\n";

inline std::string user_list_row_key() { return {kUserRowPrefix, '\0'}; }
inline std::string key_event_setting_row_key() { return {kUserRowPrefix, '\2'}; }
inline std::string user_row_key(std::string_view name) {
  return std::string{kUserRowPrefix, '\1'} + std::string(name);
}

// Splits the stored list of user names. Each name ends with a newline. A name may be empty.
inline std::vector<std::string> split_user_names(std::string_view text) {
  std::vector<std::string> names;
  while (!text.empty()) {
    const std::string_view name = text.substr(0, text.find('\n'));
    names.emplace_back(name);
    text.remove_prefix(std::min(name.size() + 1, text.size()));
  }
  return names;
}

// Reads and writes the rows of ACL users through a write batch, and remembers failed reads.
class UserRows {
 public:
  explicit UserRows(Batch& batch) : batch_(batch) {}

  // Returns whether reading a row has failed.
  [[nodiscard]] bool failed() const { return failed_; }
  [[nodiscard]] std::optional<std::string> get(const std::string& key) {
    std::string value;
    const Lookup lookup = batch_.get(key, value);
    failed_ = failed_ || (lookup != Lookup::kFound && lookup != Lookup::kAbsent);
    if (lookup != Lookup::kFound) return std::nullopt;
    return value;
  }
  [[nodiscard]] std::vector<std::string> read_user_names() {
    return split_user_names(get(user_list_row_key()).value_or(""));
  }
  void write_user_names(const std::vector<std::string>& names) {
    std::string text;
    for (const std::string& name : names) text += name + "\n";
    batch_.put(user_list_row_key(), text);
  }

 private:
  Batch& batch_;
  bool failed_ = false;
};

// Parses a stored user. Returns nullopt if the row is damaged or was written by a newer release.
inline std::optional<acl::User> parse_user(std::string_view row) {
  if (!row.starts_with(kFormatVersionLine)) return std::nullopt;
  acl::User user;
  const std::vector<std::string_view> rules = split(row.substr(kFormatVersionLine.size()), "\n");
  if (acl::apply_user_rules(user, rules)) return std::nullopt;
  return user;
}

// Removes duplicate selectors. Otherwise every repetition of an ACL SETUSER would add its selectors
// again.
inline void drop_repeated_selectors(acl::User& user) {
  std::set<std::vector<std::string>> seen_selector_rules;
  const auto is_repeated = [&](const acl::Selector& selector) {
    return !seen_selector_rules.insert(acl::rules_of(selector)).second;
  };
  user.selectors.erase(
      std::remove_if(user.selectors.begin() + 1, user.selectors.end(), is_repeated),
      user.selectors.end());
}

// Applies ACL SETUSER and writes its reply. Returns false if the stored users can't be read.
inline bool set_user(Batch& batch, std::span<const std::string_view> arguments,
                     UserChangeQueue& change_queue, resp::Writer& reply) {
  const std::string_view name = arguments[1];
  UserRows rows(batch);
  const std::optional<std::string> row = rows.get(user_row_key(name));
  std::vector<std::string> names = row ? std::vector<std::string>() : rows.read_user_names();
  std::optional<acl::User> user = acl::User();
  if (name == acl::kDefaultUserName) user = acl::default_user();
  if (row) user = parse_user(*row);
  if (rows.failed() || !user) return false;
  if (const auto error = acl::apply_user_rules(*user, arguments.subspan(2))) {
    reply.error("ERR Error in ACL SETUSER modifier '" + error->rule +
                "': " + std::string(error->reason));
    return true;
  }
  if (name.size() > kMaxUserNameBytes) {
    reply.error("ERR the name of a user may have " + std::to_string(kMaxUserNameBytes) + " bytes");
    return true;
  }
  drop_repeated_selectors(*user);
  const std::string rules = join_strings(acl::rules_of(*user), "\n");
  if (rules.size() > kMaxUserRulesBytes) {
    reply.error("ERR the rules of a user may have " + std::to_string(kMaxUserRulesBytes) +
                " bytes in all");
    return true;
  }
  if (!row && names.size() >= kMaxUsers) {
    reply.error("ERR there can be " + std::to_string(kMaxUsers) + " users");
    return true;
  }
  batch.put(user_row_key(name), std::string(kFormatVersionLine) + rules);
  if (!row) {
    names.emplace_back(name);
    rows.write_user_names(names);
  }
  change_queue.record_change(name, std::move(user));
  reply.simple_string("OK");
  return true;
}

inline bool delete_users(Batch& batch, std::span<const std::string_view> names,
                         UserChangeQueue& change_queue, resp::Writer& reply) {
  UserRows rows(batch);
  std::vector<std::string> remaining_names = rows.read_user_names();
  if (rows.failed()) return false;
  const std::size_t count_before = remaining_names.size();
  for (const std::string_view name : names) {
    const auto found = std::ranges::find(remaining_names, name);
    if (found == remaining_names.end()) continue;
    remaining_names.erase(found);
    batch.erase(user_row_key(name));
    change_queue.record_change(name, std::nullopt);
  }
  if (remaining_names.size() != count_before) rows.write_user_names(remaining_names);
  reply.integer(static_cast<std::int64_t>(count_before - remaining_names.size()));
  return true;
}

}  // namespace user_store_detail

// Returns whether `arguments` is valid for a log entry that changes ACL users; see
// apply_user_change().
[[nodiscard]] inline bool is_valid_user_change(std::span<const std::string_view> arguments) {
  if (arguments.size() < 2) return false;
  if (arguments[0] == "set") return !acl::has_whitespace_or_nul(arguments[1]);
  if (arguments[0] == kKeyEventSettingName) return arguments.size() == 2;
  return arguments[0] == "delete" &&
         std::ranges::find(arguments, acl::kDefaultUserName) == arguments.end();
}

// Applies the log entry of ACL SETUSER or ACL DELUSER, and appends the reply. `arguments` is
// {"set", name, rule...}, {"delete", name...} or {kKeyEventSettingName, letters}. Returns false if a row could not be read; the caller must then
// discard `batch`.
[[nodiscard]] inline bool apply_user_change(Batch& batch,
                                            std::span<const std::string_view> arguments,
                                            UserChangeQueue& change_queue, resp::Writer& reply) {
  namespace detail = user_store_detail;
  if (arguments[0] == kKeyEventSettingName) {
    batch.put(detail::key_event_setting_row_key(), arguments[1]);
    change_queue.record_key_event_letters(arguments[1]);
    reply.simple_string("OK");
    return true;
  }
  return arguments[0] == "set"
             ? detail::set_user(batch, arguments, change_queue, reply)
             : detail::delete_users(batch, arguments.subspan(1), change_queue, reply);
}

// Reads all users and notify-keyspace-events from `map` into `change_queue`.
[[nodiscard]] inline Result<void> load_stored_users(const OrderedMap& map,
                                                    UserChangeQueue& change_queue) {
  namespace detail = user_store_detail;
  change_queue.begin_batch_of_all_users();
  std::string letters;
  const Lookup setting_lookup = map.get(detail::key_event_setting_row_key(), letters);
  if (setting_lookup == Lookup::kFailed) return Error{"the users can't be read: the disk failed"};
  if (setting_lookup == Lookup::kFound) change_queue.record_key_event_letters(letters);
  std::string encoded_names;
  const Lookup lookup = map.get(detail::user_list_row_key(), encoded_names);
  if (lookup == Lookup::kAbsent) return {};
  if (lookup != Lookup::kFound) return Error{"the users can't be read: the disk failed"};
  std::string row;
  for (const std::string& name : detail::split_user_names(encoded_names)) {
    if (map.get(detail::user_row_key(name), row) != Lookup::kFound) {
      return Error{"the user '" + name + "' can't be read: the disk failed"};
    }
    std::optional<acl::User> user = detail::parse_user(row);
    if (!user) {
      return Error{"the user '" + name +
                   "' can't be read: a newer version of seshat has written it, or it is damaged"};
    }
    change_queue.record_change(name, std::move(user));
  }
  return {};
}

}  // namespace seshat

#endif  // SESHAT_KV_USERS_HPP
