// SPDX-License-Identifier: Apache-2.0
// seshat/kv/permissions.hpp - decides whether a user may run a request.
//
//   a user's ACL selectors ─┬─> Permissions ──> check(GET, [get, a]):    kNone (allowed)
//   the command table ──────┘                   check(SET, [set, a, 1]): kCommand
//                                               check(GET, [get, b]):    kKey, argument 1
//                                               check(SELECT, [select, 5]): kDatabase, argument 1
//
// An unrestricted user has no Permissions object, so checks cost nothing (server/users.hpp).
//
// Each redis.call() in a script is checked against the permissions of the client that sent the
// script. The client's node copies Permissions::rules_text() into the log entry. All replicas thus
// make the same decision, even if the user's permissions change before the entry is applied.
//
// Threads: any; nothing changes after the constructor.
#ifndef SESHAT_KV_PERMISSIONS_HPP
#define SESHAT_KV_PERMISSIONS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/base/keyed_hash.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/resp.hpp"

namespace seshat {

// ---- Categories ---------------------------------------------------------------------------------

// ACL categories are derived from the command table, so a new command needs no extra listing.
//
// Changing a command's categories needs a new cluster version. The ACL rules in a log entry can
// name a category, so replicas with different categories would apply that entry differently.

// All ACL categories, in the order in which ACL CAT lists them.
inline constexpr auto kAclCategories = std::to_array<std::string_view>(
    {"@keyspace",   "@read",        "@write",    "@set",         "@sortedset", "@list",
     "@hash",       "@string",      "@bitmap",   "@hyperloglog", "@geo",       "@stream",
     "@pubsub",     "@admin",       "@fast",     "@slow",        "@blocking",  "@dangerous",
     "@connection", "@transaction", "@scripting"});

// Lists of special cases: commands whose ACL categories can't be derived from their group and
// flags.
namespace categories_detail {

template <std::size_t kCount>
bool is_one_of(const Command& command, const std::array<std::string_view, kCount>& names) {
  return std::ranges::find(names, command.name) != names.end();
}

inline constexpr auto kSortCommands = std::to_array<std::string_view>({"sort", "sort_ro"});
// Commands on whole databases, which also belong to the ACL category @keyspace.
inline constexpr auto kWholeDatabaseCommands =
    std::to_array<std::string_view>({"dbsize", "flushall", "flushdb", "swapdb"});
inline constexpr auto kFunctionWriteCommands = std::to_array<std::string_view>(
    {"function|delete", "function|flush", "function|load", "function|restore"});
// Commands that are in the ACL category @admin even without the flag kAdmin.
inline constexpr auto kExtraAdminCommands = std::to_array<std::string_view>({"lastsave", "role"});

}  // namespace categories_detail

// Returns the ACL categories of a command or subcommand, in the order of kAclCategories.
[[nodiscard]] inline std::vector<std::string_view> acl_categories_of(const Command& command) {
  namespace detail = categories_detail;
  const bool is_container = !command.subcommands.empty() && command.kind == CommandKind::kContainer;
  if (is_container) return {"@slow"};
  const auto has_flag = [&](CommandFlag flag) { return command.has_flag(flag); };
  const std::string_view group = command.group;
  const bool is_sort = detail::is_one_of(command, detail::kSortCommands);
  const bool is_keyspace_command = group == "generic" && !has_flag(kConnectionCategory) && !is_sort;
  const bool allows_read_write_categories =
      (group != "scripting" && group != "cluster" && group != "transactions") ||
      detail::is_one_of(command, detail::kFunctionWriteCommands);
  const bool is_admin_command =
      has_flag(kAdmin) || detail::is_one_of(command, detail::kExtraAdminCommands);
  std::vector<std::string_view> categories;
  const auto add_if = [&](bool condition, std::string_view category) {
    if (condition) categories.push_back(category);
  };
  add_if(is_keyspace_command || detail::is_one_of(command, detail::kWholeDatabaseCommands),
         "@keyspace");
  add_if(has_flag(kReadOnly) && allows_read_write_categories, "@read");
  // A right to write keys must not include their budgets.
  add_if(has_flag(kWrite) && !has_flag(kAdmin) && allows_read_write_categories, "@write");
  add_if(group == "set" || is_sort, "@set");
  add_if(group == "sorted-set" || is_sort, "@sortedset");
  add_if(group == "list" || is_sort, "@list");
  add_if(group == "hash", "@hash");
  add_if(group == "string", "@string");
  add_if(group == "bitmap", "@bitmap");
  add_if(group == "hyperloglog", "@hyperloglog");
  add_if(group == "geo", "@geo");
  add_if(group == "stream", "@stream");
  add_if(group == "pubsub", "@pubsub");
  add_if(is_admin_command, "@admin");
  categories.push_back(has_flag(kFast) ? "@fast" : "@slow");
  add_if(command.block_timeout_of != nullptr, "@blocking");
  add_if(is_admin_command || has_flag(kDangerous), "@dangerous");
  add_if(has_flag(kConnectionCategory), "@connection");
  add_if(group == "transactions", "@transaction");
  add_if(group == "scripting", "@scripting");
  return categories;
}

// Returns whether the command is in `category`, a lower-case name that begins with '@'.
[[nodiscard]] inline bool is_in_acl_category(const Command& command, std::string_view category) {
  const std::vector<std::string_view> categories = acl_categories_of(command);
  return std::ranges::find(categories, category) != categories.end();
}

// ---- What commands do with databases ------------------------------------------------------------

// The databases as a client or a script sees them when it sends a request.
struct DatabaseSelection {
  std::uint32_t selected = 0;
  // The number of databases. Higher numbers are not checked, so the command must refuse them.
  std::uint32_t count = kStandardDatabaseCount;
};

// The databases that a request reads or changes.
struct DatabaseAccess {
  struct Database {
    std::uint32_t number;
    std::size_t argument_index;  // the argument to report if the database is denied
  };
  bool needs_all = false;
  std::array<std::optional<Database>, 2> databases = {};
};

namespace permissions_detail {

// Returns whether the request is CLIENT TRACKING ON with BCAST.
inline bool starts_broadcast_tracking(const Command& command, Args args) {
  if (command.name != "client|tracking" || args.size() < 3 || !equals_ignoring_case(args[2], "on"))
    return false;
  for (std::size_t i = 3; i < args.size(); ++i) {
    if (equals_ignoring_case(args[i], "bcast")) return true;
    if (equals_ignoring_case(args[i], "prefix")) ++i;
  }
  return false;
}

inline bool needs_all_databases(const Command& command, Args args) {
  // Scripts and functions belong to no database.
  if (command.access_scope == AccessScope::kEverything)
    return command.has_flag(kAdmin) || command.group != "scripting";
  // These are not sent to every shard, so they have another AccessScope. BCAST reports the names
  // of the keys that change in any database.
  return command.name == "sync" || command.name == "psync" || command.name == "seshat.backup" ||
         command.name == "seshat.archive" || command.name.starts_with("seshat.import|") ||
         starts_broadcast_tracking(command, args);
}

inline bool uses_selected_database(const Command& command) {
  if (command.group != "scripting") return command.accesses_keys();
  const bool runs_script = command.keys.numkeys_position != 0;
  return runs_script ||
         categories_detail::is_one_of(command, categories_detail::kFunctionWriteCommands);
}

// Returns the database that args[index] names, or nullopt if there is no such database.
inline std::optional<DatabaseAccess::Database> database_at(Args args, std::size_t index,
                                                           std::uint32_t database_count) {
  if (index >= args.size()) return std::nullopt;  // redis.acl_check_cmd() checks no arity
  const std::optional<std::int64_t> number = resp::parse_integer(args[index]);
  if (!number || *number < 0 || *number >= database_count) return std::nullopt;
  return DatabaseAccess::Database{static_cast<std::uint32_t>(*number), index};
}

// Returns the database in the last DB option of COPY. As in Valkey, a denial names the command.
inline std::optional<DatabaseAccess::Database> copy_target(Args args,
                                                           std::uint32_t database_count) {
  std::optional<DatabaseAccess::Database> target;
  for (std::size_t i = 3; i < args.size(); ++i) {
    if (equals_ignoring_case(args[i], "db")) target = database_at(args, ++i, database_count);
  }
  if (target) target->argument_index = 0;
  return target;
}

}  // namespace permissions_detail

// Returns the databases that a request needs. Leaves out arguments that name no database, so that
// the client gets the command's own error.
[[nodiscard]] inline DatabaseAccess database_access_of(const Command& command, Args args,
                                                       DatabaseSelection selection) {
  namespace detail = permissions_detail;
  const auto argument = [&](std::size_t index) {
    return detail::database_at(args, index, selection.count);
  };
  const DatabaseAccess::Database selected{selection.selected, 0};
  if (detail::needs_all_databases(command, args)) return {.needs_all = true};
  if (command.name == "select") return {.databases = {argument(1)}};
  if (command.name == "swapdb") {
    if (!argument(1) || !argument(2)) return {};
    return {.databases = {argument(1), argument(2)}};
  }
  if (command.name == "move") return {.databases = {argument(2), selected}};
  if (command.access_scope == AccessScope::kOptionalSecondDatabase)
    return {.databases = {detail::copy_target(args, selection.count), selected}};
  // Another command with two databases, as of an add-on, does not tell which one is the second.
  if (command.access_scope == AccessScope::kTwoDatabases) return {.needs_all = true};
  if (detail::uses_selected_database(command)) return {.databases = {selected}};
  return {};
}

// ---- Permissions --------------------------------------------------------------------------------

// The reason why ACL rules deny a request, or kNone. If a user's selectors deny a request for
// different reasons, the reason that comes last in this enum is reported.
enum class DenialReason : std::uint8_t { kNone, kDatabase, kCommand, kKey, kChannel };

struct AclCheckResult {
  DenialReason denial_reason = DenialReason::kNone;
  // The position of the denied database, key or channel in the request. 0 if no argument names it.
  std::size_t argument_index = 0;

  [[nodiscard]] bool is_allowed() const { return denial_reason == DenialReason::kNone; }
};

// What a command does with a key.
struct KeyAccess {
  bool reads = false;
  bool writes = false;
  bool is_sort_pattern = false;  // the argument is a SORT pattern, which may read any key
};

// A user's ACL rules, prepared for checking whether the user may run a request.
class Permissions {
 public:
  // Builds the permissions from a user's ACL selectors. `commands` lists every command that a
  // request may name. The command names must outlive this object.
  Permissions(const std::vector<acl::Selector>& selectors, CommandTable commands)
      : has_database_limits_(acl::has_database_limits(selectors)) {
    for (const acl::Selector& selector : selectors) {
      selectors_.emplace_back(selector, commands);
      if (!rules_text_.empty()) rules_text_ += '\n';
      rules_text_ += join_strings(acl::rules_of(selector), " ");
    }
  }

  // Checks a request against the user's ACL selectors. One selector must allow the command and all
  // its databases, keys and channels. If none does, returns the most specific denial, as Redis
  // does. A request is also denied if its keys or channels take too long to match the patterns.
  [[nodiscard]] AclCheckResult check(const Command& command, Args args,
                                     DatabaseSelection selection) const {
    GlobMatcher glob(kMaxGlobSteps);
    return check(command, args, selection, glob);
  }
  // Checks the request, and adds the cost of the check to `work_units` (base/budget.hpp).
  [[nodiscard]] AclCheckResult check(const Command& command, Args args, DatabaseSelection selection,
                                     std::uint64_t& work_units) const {
    constexpr std::uint64_t kWorkPerSelector = 50;
    constexpr std::uint64_t kWorkPerGlobStep = 4;
    GlobMatcher glob(kMaxGlobSteps);
    const AclCheckResult verdict = check(command, args, selection, glob);
    work_units += kWorkPerSelector * selectors_.size() + kWorkPerGlobStep * glob.steps_used();
    return verdict;
  }
  [[nodiscard]] bool allows_everything() const {
    return std::ranges::any_of(selectors_, &CompiledSelector::allows_everything);
  }
  [[nodiscard]] bool has_database_limits() const { return has_database_limits_; }
  // Returns whether MONITOR may show the requests of `database`. One selector must allow both.
  [[nodiscard]] bool may_monitor(std::uint32_t database) const {
    static constexpr Command kMonitor{.name = "monitor"};
    return may_observe(database, kMonitor, std::array{kMonitor.name});
  }
  // Returns whether a subscription to a channel or pattern may get the keyspace notifications of
  // `database`. One selector must allow both the subscription and the database.
  [[nodiscard]] bool may_get_notifications(std::uint32_t database, std::string_view subscribed_name,
                                           bool is_pattern) const {
    static constexpr Command kSubscribe{.name = "subscribe", .group = "pubsub"};
    static constexpr Command kPatternSubscribe{.name = "psubscribe", .group = "pubsub"};
    const Command& command = is_pattern ? kPatternSubscribe : kSubscribe;
    return may_observe(database, command, std::array{command.name, subscribed_name});
  }
  // Returns the selectors as ACL rules, one selector per line.
  [[nodiscard]] const std::string& rules_text() const { return rules_text_; }
  // Parses the result of rules_text(). Returns nullopt if `text` is malformed.
  [[nodiscard]] static std::optional<Permissions> from_rules_text(std::string_view text,
                                                                  CommandTable commands) {
    std::vector<acl::Selector> selectors;
    for (const std::string_view line : split(text, "\n")) {
      acl::Selector& selector = selectors.emplace_back();
      for (const std::string_view rule : split(line, " ")) {
        if (!acl::apply_selector_rule(selector, rule).empty()) return std::nullopt;
      }
    }
    return Permissions(selectors, commands);
  }

 private:
  // The work limit for matching ACL patterns in one permission check.
  static constexpr std::uint64_t kMaxGlobSteps = 32 * GlobMatcher::kMaxStepsOnEventLoop;

  [[nodiscard]] AclCheckResult check(const Command& command, Args args, DatabaseSelection selection,
                                     GlobMatcher& glob) const {
    if (!has_database_limits_) return check_selectors(command, args, nullptr, glob);
    const DatabaseAccess access = database_access_of(command, args, selection);
    return check_selectors(command, args, &access, glob);
  }
  // Returns whether one selector allows both `database` and the request that reports about it.
  [[nodiscard]] bool may_observe(std::uint32_t database, const Command& command, Args args) const {
    GlobMatcher glob(kMaxGlobSteps);
    const DatabaseAccess access{.databases = {DatabaseAccess::Database{database, 0}}};
    return check_selectors(command, args, &access, glob).is_allowed();
  }
  // Checks the request against each selector. If `access` is null, databases are not checked.
  [[nodiscard]] AclCheckResult check_selectors(const Command& command, Args args,
                                               const DatabaseAccess* access,
                                               GlobMatcher& glob) const {
    AclCheckResult most_specific_denial{DenialReason::kDatabase, 0};
    for (const CompiledSelector& selector : selectors_) {
      AclCheckResult verdict;
      if (access != nullptr) verdict = selector.check_databases(*access);
      if (verdict.is_allowed()) verdict = selector.check(command, args, glob);
      if (verdict.is_allowed()) return verdict;
      const bool is_more_specific = verdict.denial_reason > most_specific_denial.denial_reason ||
                                    (verdict.denial_reason == most_specific_denial.denial_reason &&
                                     verdict.argument_index > most_specific_denial.argument_index);
      if (is_more_specific) most_specific_denial = verdict;
    }
    return most_specific_denial;
  }

  // One ACL selector (a set of rules), prepared for checking requests.
  class CompiledSelector {
   public:
    CompiledSelector(acl::Selector selector, CommandTable commands);
    [[nodiscard]] AclCheckResult check(const Command& command, Args args, GlobMatcher& glob) const;
    [[nodiscard]] AclCheckResult check_databases(const DatabaseAccess& access) const;
    [[nodiscard]] bool may_use_channel(std::string_view channel, bool is_pattern,
                                       GlobMatcher& glob) const;
    [[nodiscard]] bool allows_everything() const {
      return selector_.allows_all_keys && selector_.allows_all_channels &&
             selector_.allows_all_databases && allows_all_commands();
    }

   private:
    [[nodiscard]] bool allows_all_commands() const {
      return selector_.allows_commands_by_default && selector_.command_rules.empty();
    }
    [[nodiscard]] bool may_run(const Command& command, Args args) const;
    [[nodiscard]] bool may_use_key(std::string_view key, const KeyAccess& access,
                                   GlobMatcher& glob) const;
    void apply_rule(std::string_view rule, CommandTable commands);
    void set_allowed(const Command& command, bool is_allowed);

    acl::Selector selector_;
    HashSet<std::string_view> allowed_commands_;  // commands that are allowed with any arguments
    // The allowed first arguments of each command, from rules such as "+select|0".
    std::map<std::string_view, std::vector<std::string>> allowed_first_arguments_;
  };

  bool has_database_limits_;
  std::vector<CompiledSelector> selectors_;
  std::string rules_text_;
};

// ---- What commands do with keys -----------------------------------------------------------------

namespace permissions_detail {

// Parses the access flags of a key specification (KeyPositions::access). A command that only checks
// whether a key exists neither reads nor writes it.
inline KeyAccess key_access_of(std::string_view access_flags) {
  const auto has_access_flag = [&](std::string_view flag_name) {
    return access_flags.find(flag_name) != access_flags.npos;
  };
  return {has_access_flag("access"),
          has_access_flag("insert") || has_access_flag("update") || has_access_flag("delete")};
}

// Returns how the command accesses args[argument_index]. The command table has one set of flags
// per command. This function handles the commands whose access differs by key or by option.
inline KeyAccess key_access_of(const Command& command, Args args, std::size_t argument_index) {
  const KeyPositions& keys = command.keys;
  if (argument_index == store_option_key_position(keys, args)) return {false, true};
  const bool is_after_first_key =
      keys.first != 0 && keys.step == 1 && argument_index != static_cast<std::size_t>(keys.first);
  // In ZUNIONSTORE, SDIFFSTORE or PFMERGE, the keys after the first are sources and are only read.
  const bool has_source_keys = keys.numkeys_position != 0 || keys.key_spec_flags.starts_with("OW");
  if (is_after_first_key && (has_source_keys || command.name == "pfmerge")) return {true, false};
  // In COPY, LMOVE or RENAME, the second key is the destination and is only written.
  if (is_after_first_key && keys.last == 2 && command.is_write()) return {false, true};
  if (command.name == "rename" || command.name == "renamenx") return {true, true};
  const auto has_option = [&](std::size_t first_argument_index, std::string_view option) {
    const Args options = args.subspan(std::min(first_argument_index, args.size()));
    return std::ranges::any_of(
        options, [&](std::string_view word) { return equals_ignoring_case(word, option); });
  };
  if (command.name == "bitfield") return {true, has_option(2, "set") || has_option(2, "incrby")};
  if (command.name == "set") return {has_option(3, "get"), true};
  return key_access_of(keys.key_spec_flags);
}

// Calls visit(position, KeyAccess) for each BY or GET pattern of SORT, until visit() returns false.
template <class Visit>
void visit_sort_patterns(Args args, Visit visit) {
  for (std::size_t i = 2; i + 1 < args.size(); ++i) {
    const auto is_option = [&](std::string_view word) {
      return equals_ignoring_case(args[i], word);
    };
    if (is_option("limit")) {
      i += 2;
    } else if (is_option("store")) {
      ++i;
    } else if (is_option("by") || is_option("get")) {
      const bool is_key_pattern = args[++i].find('*') != std::string_view::npos;
      if (is_key_pattern && !visit(i, KeyAccess{true, false, true})) return;
    }
  }
}

// The range of a request's arguments that name Pub/Sub channels.
struct ChannelArguments {
  // The channels are the arguments at the indexes [first_index, end_index).
  std::size_t first_index = 0;
  std::size_t end_index = 0;
  bool are_patterns = false;
};

// Returns which arguments of a command are Pub/Sub channels or patterns that need an ACL check.
inline ChannelArguments channel_arguments_of(const Command& command, Args args) {
  if (command.group != "pubsub") return {};
  if (command.name == "publish" || command.name == "spublish") return {1, 2};
  const bool are_patterns = command.name == "psubscribe";
  const bool is_subscribe_command =
      are_patterns || command.name == "subscribe" || command.name == "ssubscribe";
  return is_subscribe_command ? ChannelArguments{1, args.size(), are_patterns} : ChannelArguments{};
}

// Calls `visit` for each command in `table`, and for each of its subcommands.
template <class Visit>
void for_each_command(CommandTable table, Visit visit) {
  for (const Command& command : table) {
    visit(command);
    for (const Command& subcommand : command.subcommands) visit(subcommand);
  }
}

}  // namespace permissions_detail

// Calls visit(position, KeyAccess) for each key of a request, until visit() returns false. The BY
// and GET patterns of SORT are visited too, although the command table does not list them as keys.
template <class Visit>
void for_each_key_access(const Command& command, Args args, Visit visit) {
  namespace detail = permissions_detail;
  if (command.keys.key_spec_flags == "not_key")
    return;  // shard channels have slots, but are not keys
  bool should_continue = true;
  for_each_key_position(command, args, [&](std::size_t argument_index) {
    should_continue = should_continue &&
                      visit(argument_index, detail::key_access_of(command, args, argument_index));
  });
  const bool is_sort = command.name == "sort" || command.name == "sort_ro";
  if (should_continue && is_sort) detail::visit_sort_patterns(args, visit);
}

// ---- Names --------------------------------------------------------------------------------------

namespace permissions_detail {

// Returns whether Redis 7.4 has this command, but our table does not. ACL rules may name such
// commands, so that rules written for Redis are accepted.
inline bool is_unsupported_redis_command(std::string_view name, CommandTable commands) {
  // clang-format off
  constexpr auto kUnsupportedRedisCommands = std::to_array<std::string_view>({
      "bgrewriteaof", "cluster|addslots", "cluster|addslotsrange", "cluster|bumpepoch",
      "cluster|count-failure-reports", "cluster|delslots", "cluster|delslotsrange",
      "cluster|failover", "cluster|flushslots", "cluster|forget", "cluster|meet",
      "cluster|replicas", "cluster|replicate", "cluster|reset", "cluster|saveconfig",
      "cluster|set-config-epoch", "cluster|setslot", "cluster|slaves", "debug",
      "failover", "latency|graph", "lolwut", "memory|doctor", "memory|malloc-stats",
      "memory|purge", "memory|stats", "migrate", "module|load", "module|loadex", "module|unload",
      "pfselftest", "replicaof", "restore-asking", "save", "script|debug", "slaveof"});
  // clang-format on
  const Command* parent_command = find_command(commands, name.substr(0, name.find('|')));
  const bool is_help_subcommand = parent_command != nullptr &&
                                  !parent_command->subcommands.empty() &&
                                  strip_parent_command(name) == "help";
  return is_help_subcommand || std::ranges::count(kUnsupportedRedisCommands, name) != 0 ||
         name.starts_with("debug|");
}

// Validates the command or category name in an ACL rule. `is_allow_rule` is true for a "+" rule.
// Returns an error text, or "" if the name is valid.
inline std::string_view validate_name_in_acl_rule(std::string_view name, bool is_allow_rule,
                                                  CommandTable commands) {
  if (name.starts_with('@')) {
    const bool is_known_category = std::ranges::find(kAclCategories, name) != kAclCategories.end();
    return is_known_category || name == "@all" ? std::string_view() : acl::kUnknownCommandError;
  }
  const std::size_t separator_position = name.rfind('|');
  if (find_command_by_full_name(commands, name) != nullptr ||
      is_unsupported_redis_command(name, commands))
    return {};
  if (!is_allow_rule || separator_position == name.npos) return acl::kUnknownCommandError;
  const Command* command = find_command_by_full_name(commands, name.substr(0, separator_position));
  if (command == nullptr) return acl::kUnknownCommandError;
  if (name.find('|') != separator_position)
    return "Allowing first-arg of a subcommand is not supported";
  if (separator_position + 1 == name.size()) return "Syntax error";
  return command->subcommands.empty() ? std::string_view() : acl::kUnknownCommandError;
}

}  // namespace permissions_detail

// Returns a function that validates the name in an ACL rule. It accepts commands and categories. It
// also accepts a command with its first argument, as in "+select|0".
[[nodiscard]] inline acl::CommandNameValidator make_command_name_validator(CommandTable commands) {
  return [commands](std::string_view name, bool is_allow_rule) {
    return permissions_detail::validate_name_in_acl_rule(name, is_allow_rule, commands);
  };
}

// ---- One selector -------------------------------------------------------------------------------

inline Permissions::CompiledSelector::CompiledSelector(acl::Selector selector,
                                                       CommandTable commands)
    : selector_(std::move(selector)) {
  if (allows_all_commands()) return;
  permissions_detail::for_each_command(commands, [&](const Command& command) {
    set_allowed(command, selector_.allows_commands_by_default);
  });
  for (const std::string& rule : selector_.command_rules) apply_rule(rule, commands);
}

inline void Permissions::CompiledSelector::set_allowed(const Command& command, bool is_allowed) {
  if (is_allowed) {
    allowed_commands_.insert(command.name);
  } else {
    allowed_commands_.erase(command.name);
  }
  allowed_first_arguments_.erase(command.name);
}

// Applies one rule, such as "+get" or "-@write". Rules about unknown commands are ignored.
inline void Permissions::CompiledSelector::apply_rule(std::string_view rule,
                                                      CommandTable commands) {
  const bool is_allow_rule = rule.starts_with('+');
  const std::string_view name = rule.substr(1);
  if (name.starts_with('@')) {
    return permissions_detail::for_each_command(commands, [&](const Command& command) {
      if (is_in_acl_category(command, name)) set_allowed(command, is_allow_rule);
    });
  }
  if (const Command* command = find_command_by_full_name(commands, name)) {
    set_allowed(*command, is_allow_rule);
    for (const Command& subcommand : command->subcommands) set_allowed(subcommand, is_allow_rule);
    return;
  }
  const std::size_t separator_position = name.find('|');
  const Command* command = find_command(commands, name.substr(0, separator_position));
  const bool is_first_argument_rule =
      command != nullptr && command->subcommands.empty() && separator_position != name.npos;
  if (is_allow_rule && is_first_argument_rule)
    allowed_first_arguments_[command->name].emplace_back(name.substr(separator_position + 1));
}

inline bool Permissions::CompiledSelector::may_run(const Command& command, Args args) const {
  if (allows_all_commands() || (command.flags & kNoAuth) != 0 ||
      allowed_commands_.contains(command.name))
    return true;
  const auto found = allowed_first_arguments_.find(command.name);
  return found != allowed_first_arguments_.end() && args.size() > 1 &&
         std::ranges::any_of(found->second, [&](const std::string& argument) {
           return equals_ignoring_case(argument, args[1]);
         });
}

inline bool Permissions::CompiledSelector::may_use_key(std::string_view key,
                                                       const KeyAccess& access,
                                                       GlobMatcher& glob) const {
  return std::ranges::any_of(selector_.key_patterns, [&](const acl::KeyPattern& key_pattern) {
    const bool has_access =
        (key_pattern.allows_read || !access.reads) && (key_pattern.allows_write || !access.writes);
    if (!has_access) return false;
    return access.is_sort_pattern ? key_pattern.pattern == "*"
                                  : glob.matches(key_pattern.pattern, key);
  });
}

// Returns whether the selector allows `channel`. A PSUBSCRIBE pattern must be literally equal to an
// allowed pattern.
inline bool Permissions::CompiledSelector::may_use_channel(std::string_view channel,
                                                           bool is_pattern,
                                                           GlobMatcher& glob) const {
  if (selector_.allows_all_channels) return true;
  return std::ranges::any_of(selector_.channel_patterns, [&](const std::string& allowed_pattern) {
    return is_pattern ? allowed_pattern == channel : glob.matches(allowed_pattern, channel);
  });
}

inline AclCheckResult Permissions::CompiledSelector::check_databases(
    const DatabaseAccess& access) const {
  if (selector_.allows_all_databases) return {};
  if (access.needs_all) return {DenialReason::kDatabase, 0};
  for (const auto& database : access.databases) {
    if (database && !std::ranges::binary_search(selector_.databases, database->number))
      return {DenialReason::kDatabase, database->argument_index};
  }
  return {};
}

inline AclCheckResult Permissions::CompiledSelector::check(const Command& command, Args args,
                                                           GlobMatcher& glob) const {
  if (!may_run(command, args)) return {DenialReason::kCommand, 0};
  AclCheckResult verdict;
  if (!selector_.allows_all_keys) {
    for_each_key_access(command, args, [&](std::size_t argument_index, const KeyAccess& access) {
      if (may_use_key(args[argument_index], access, glob)) return true;
      verdict = {DenialReason::kKey, argument_index};
      return false;
    });
  }
  if (selector_.allows_all_channels || !verdict.is_allowed()) return verdict;
  const permissions_detail::ChannelArguments channel_arguments =
      permissions_detail::channel_arguments_of(command, args);
  for (std::size_t i = channel_arguments.first_index;
       i < std::min(channel_arguments.end_index, args.size()); ++i) {
    if (!may_use_channel(args[i], channel_arguments.are_patterns, glob))
      return {DenialReason::kChannel, i};
  }
  return verdict;
}

// ---- Scripts ------------------------------------------------------------------------------------

namespace script_commands {

// Checks the commands that a script calls against the permissions of a restricted user.
class ScriptPermissions {
 public:
  // Parses `rules_text`, a result of Permissions::rules_text(). If it is damaged, nothing is
  // allowed.
  ScriptPermissions(std::string_view rules_text, CommandTable commands)
      : permissions_(parse_or_deny_all(rules_text, commands)), commands_(commands) {}

  // Returns the error text if the user may not run the command with these arguments, else "".
  [[nodiscard]] std::string_view find_permission_error(const Command& command, Args args,
                                                       DatabaseSelection selection) const {
    return denial_error_text(
        permissions_.check(command, args, selection, spent_work_units_).denial_reason);
  }
  // Returns the work spent on permission checks, and resets that counter.
  [[nodiscard]] std::uint64_t take_spent_work_units() const {
    return std::exchange(spent_work_units_, 0);
  }
  // Returns the error text if the user may not run `args`, else "". args[0] must be a known
  // command.
  [[nodiscard]] std::string_view find_permission_error(Args args,
                                                       DatabaseSelection selection) const {
    return find_permission_error(*find_command(commands_, args[0]), args, selection);
  }

  // Returns the error text for `denial`, or "" if nothing was denied. Unlike in Redis, the text
  // omits the user's name, because the log entry does not contain that name.
  [[nodiscard]] static std::string_view denial_error_text(DenialReason denial) {
    switch (denial) {
      case DenialReason::kNone:
        return {};
      case DenialReason::kDatabase:
        return "ERR ACL failure in script: No permissions to access database";
      case DenialReason::kCommand:
        return "ERR ACL failure in script: User has no permissions to run this command";
      case DenialReason::kKey:
        return "ERR ACL failure in script: No permissions to access a key";
      case DenialReason::kChannel:
        return "ERR ACL failure in script: No permissions to access a channel";
    }
    return {};
  }

 private:
  [[nodiscard]] static Permissions parse_or_deny_all(std::string_view rules_text,
                                                     CommandTable commands) {
    std::optional<Permissions> parsed = Permissions::from_rules_text(rules_text, commands);
    return parsed ? *std::move(parsed) : Permissions({acl::Selector{}}, commands);
  }
  Permissions permissions_;
  CommandTable commands_;
  // The cost of the permission checks since the last take_spent_work_units().
  mutable std::uint64_t spent_work_units_ = 0;
};

// Returns the ACL denial that a script's error text reports, or kNone for any other error.
[[nodiscard]] inline DenialReason denial_reason_from_error(std::string_view error) {
  for (const DenialReason denial : {DenialReason::kDatabase, DenialReason::kCommand,
                                    DenialReason::kKey, DenialReason::kChannel}) {
    if (error.starts_with(ScriptPermissions::denial_error_text(denial))) return denial;
  }
  return DenialReason::kNone;
}

// Returns the ScriptPermissions for the ACL rules in `rules_text`. Returns null for an empty
// string, which stands for an unrestricted user. The result is valid until this thread calls
// cached_script_permissions() again.
[[nodiscard]] inline const ScriptPermissions* cached_script_permissions(std::string_view rules_text,
                                                                        CommandTable commands) {
  thread_local std::string cached_rules;
  // The command table for which `cached_permissions` was built.
  thread_local const Command* cached_command_table = nullptr;
  thread_local std::optional<ScriptPermissions> cached_permissions;
  if (rules_text.empty()) return nullptr;
  if (!cached_permissions || cached_rules != rules_text ||
      cached_command_table != commands.data()) {
    cached_permissions.emplace(rules_text, commands);
    cached_rules = rules_text;
    cached_command_table = commands.data();
  }
  return &*cached_permissions;
}

}  // namespace script_commands

}  // namespace seshat

#endif  // SESHAT_KV_PERMISSIONS_HPP
