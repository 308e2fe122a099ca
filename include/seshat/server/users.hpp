// SPDX-License-Identifier: Apache-2.0
// seshat/server/users.hpp - the users that clients of this node can log in as.
//
//   ACL SETUSER ──> UserChangeQueue (kv/users.hpp) ──> apply_cluster_user_changes() ─┬─> find()
//   this node's client.acl_file ──> read_acl_file() ──> set_acl_file_users() ────────┘
//
// Users from client.acl_file exist on this node alone. Commands can't change them, and they take
// precedence over cluster users with the same name. So if the cluster's rules lock everyone out, an
// administrator can still log in as a user from the file.
//
// A new node learns the cluster's users when it receives its copy of the cluster's data. Until
// then, only users from client.acl_file can log in. All other clients may only query the state of
// the node.
//
// Threads: one at a time.
#ifndef SESHAT_SERVER_USERS_HPP
#define SESHAT_SERVER_USERS_HPP

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <fstream>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <sstream>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/kv/permissions.hpp"
#include "seshat/kv/users.hpp"

namespace seshat {

// An ACL user, together with the permissions derived from the user's rules.
struct Account {
  acl::User user;
  std::shared_ptr<const Permissions> permissions;  // null: the user may do everything
  // The id of the account; 0 for the default user. A user that is deleted and created again gets a
  // new id. Otherwise clients of the deleted user would stay logged in as the new user.
  std::uint64_t id = 0;
};
using Accounts = std::map<std::string, Account, std::less<>>;
using AclFileUsers = std::map<std::string, acl::User, std::less<>>;  // users of client.acl_file

// The ACL users that this node's clients can log in as: the cluster's users, and those in
// client.acl_file.
class Users {
 public:
  // Starts with only the user "default", who needs no password and may do everything.
  Users() { ensure_default_user(); }

  // Applies changes to the users of the cluster. `commands` is this node's full command table.
  void apply_cluster_user_changes(ChangedUsers changes, CommandTable commands) {
    ++change_count_;
    std::erase_if(cluster_accounts_, [&](const auto& entry) {
      return changes.deleted_names.contains(entry.first) ||
             (changes.lists_all_users && !changes.users.contains(entry.first));
    });
    for (auto& [name, user] : changes.users) {
      if (user) set_account(cluster_accounts_, name, *std::move(user), commands);
    }
    ensure_default_user();
  }
  // Replaces the users of client.acl_file.
  void set_acl_file_users(const AclFileUsers& users, CommandTable commands) {
    ++change_count_;
    std::erase_if(acl_file_accounts_,
                  [&](const auto& entry) { return !users.contains(entry.first); });
    for (const auto& [name, user] : users) set_account(acl_file_accounts_, name, user, commands);
  }

  // Restricts access until this node has the cluster's current ACL users. Those users can't log in
  // yet, and the default user may only query the node's state. mark_cluster_users_loaded() lifts
  // the restriction.
  void restrict_until_cluster_users_loaded(CommandTable commands) {
    constexpr std::string_view kRestrictedAclRules =
        "+acl|whoami +client|getname +client|id +client|info +client|reply +client|setinfo "
        "+client|setname +cluster -cluster|countkeysinslot -cluster|getkeysinslot +command +echo "
        "+info +lastsave +ping +readonly +readwrite +role +select +sentinel +seshat.members "
        "+seshat.shards +seshat.status +time";
    ++change_count_;
    acl::User user = acl::default_user();
    user.is_enabled = default_account().user.is_enabled;
    user.accepts_any_password = default_account().user.accepts_any_password;
    restricted_default_account_ =
        Account{std::move(user), std::make_shared<const Permissions>(
                                     *Permissions::from_rules_text(kRestrictedAclRules, commands))};
  }
  // Undoes restrict_until_cluster_users_loaded().
  void mark_cluster_users_loaded() {
    ++change_count_;
    restricted_default_account_.reset();
  }
  // Returns whether access is restricted because this node still waits for its cluster's users.
  [[nodiscard]] bool is_awaiting_cluster_users() const {
    return restricted_default_account_.has_value();
  }

  // Returns the account of a user, or null if there is none. The default user always exists.
  [[nodiscard]] const Account* find(std::string_view name) const {
    const auto file_account = acl_file_accounts_.find(name);
    if (file_account != acl_file_accounts_.end()) return &file_account->second;
    if (restricted_default_account_)
      return name == acl::kDefaultUserName ? &*restricted_default_account_ : nullptr;
    const auto found = cluster_accounts_.find(name);
    return found == cluster_accounts_.end() ? nullptr : &found->second;
  }
  [[nodiscard]] const Account& default_account() const { return *find(acl::kDefaultUserName); }
  // Returns whether the user is defined in client.acl_file.
  [[nodiscard]] bool is_from_acl_file(std::string_view name) const {
    return acl_file_accounts_.contains(name);
  }
  // Returns a number that grows whenever users are loaded or changed.
  [[nodiscard]] std::uint64_t change_count() const { return change_count_; }
  // Returns the names of all users, sorted.
  [[nodiscard]] std::vector<std::string> names() const {
    std::vector<std::string> names;
    for (const auto& [name, account] : cluster_accounts_) {
      if (find(name) != nullptr) names.push_back(name);
    }
    for (const auto& [name, account] : acl_file_accounts_) {
      if (!cluster_accounts_.contains(name)) names.push_back(name);
    }
    std::ranges::sort(names);
    return names;
  }

 private:
  [[nodiscard]] static Account make_account(acl::User user, CommandTable commands) {
    Account account;
    auto permissions = std::make_shared<const Permissions>(user.selectors, commands);
    if (!permissions->allows_everything()) account.permissions = std::move(permissions);
    account.user = std::move(user);
    return account;
  }
  // Adds a user to `accounts`, or updates an existing user.
  void set_account(Accounts& accounts, const std::string& name, acl::User user,
                   CommandTable commands) {
    Account account = make_account(std::move(user), commands);
    const auto existing_account = accounts.find(name);
    if (existing_account != accounts.end()) {
      account.id = existing_account->second.id;
    } else if (name != acl::kDefaultUserName) {
      account.id = ++last_account_id_;
    }
    accounts.insert_or_assign(name, std::move(account));
  }
  void ensure_default_user() {
    if (cluster_accounts_.contains(acl::kDefaultUserName)) return;
    cluster_accounts_.emplace(acl::kDefaultUserName, Account{acl::default_user(), nullptr});
  }

  Accounts cluster_accounts_;   // stored in the cluster
  Accounts acl_file_accounts_;  // defined on this node alone
  // The default user, limited to a few commands such as PING and INFO. This account stands in for
  // the cluster's accounts until those are loaded.
  std::optional<Account> restricted_default_account_;
  std::uint64_t last_account_id_ = 0;
  std::uint64_t change_count_ = 0;
};

// ---- client.acl_file ----------------------------------------------------------------------------

namespace users_detail {

// Parses one line of an ACL file into a name and a user.
inline Result<std::pair<std::string, acl::User>> parse_acl_line(std::string_view line,
                                                                CommandTable commands) {
  const std::vector<std::string_view> words = split(line, " ");
  if (words.size() < 2 || words[0] != "user") {
    return Error{"it must begin with the word user and a name"};
  }
  std::size_t unclosed_selector_index = 0;
  const std::span<const std::string_view> rule_words = std::span(words).subspan(2);
  const auto rules = acl::merge_selector_arguments(rule_words, unclosed_selector_index);
  if (!rules)
    return Error{"the parenthesis of '" + std::string(rule_words[unclosed_selector_index]) +
                 "' is open"};
  const std::vector<std::string_view> rule_views(rules->begin(), rules->end());
  acl::User user;
  if (const auto error =
          acl::apply_user_rules(user, rule_views, make_command_name_validator(commands))) {
    // Keep passwords and their hashes out of the error text, because the error may be logged.
    const bool is_secret = error->rule.find_first_of("><#!") == 0;
    return Error{"'" + (is_secret ? "(a password)" : error->rule) +
                 "': " + std::string(error->reason)};
  }
  return std::pair(std::string(words[1]), std::move(user));
}

}  // namespace users_detail

// Parses an ACL file, whose lines have the format of ACL LIST: "user alice on #2bb8... ~cache:*
// +@read". Skips empty lines and lines that begin with #. Errors include the line number.
[[nodiscard]] inline Result<AclFileUsers> parse_acl_file(std::string_view text,
                                                         CommandTable commands) {
  AclFileUsers users;
  for (std::size_t line_number = 1; !text.empty(); ++line_number) {
    std::string_view line = text.substr(0, text.find('\n'));
    text.remove_prefix(std::min(line.size() + 1, text.size()));
    if (line.ends_with('\r')) line.remove_suffix(1);
    if (split(line, " ").empty() || line.starts_with('#')) continue;
    auto parsed = users_detail::parse_acl_line(line, commands);
    const std::string error_prefix = "line " + std::to_string(line_number) + ": ";
    if (!parsed) return Error{error_prefix + parsed.error().text};
    if (!users.insert(*std::move(parsed)).second)
      return Error{error_prefix + "this user exists already"};
  }
  return users;
}

// Reads and parses an ACL file. Errors do not include the path.
[[nodiscard]] inline Result<AclFileUsers> read_users_from_file(const std::string& path,
                                                               CommandTable commands) {
  errno = 0;
  std::ifstream stream(path, std::ios::binary);
  std::ostringstream contents;
  stream >> std::noskipws >> contents.rdbuf();
  // Fail unless the whole file was read, because a partial read would silently drop users.
  if (!stream.eof()) return Error{"can't be read: " + std::string(std::strerror(errno))};
  return parse_acl_file(contents.str(), commands);
}

[[nodiscard]] inline Result<AclFileUsers> read_acl_file(const std::string& path,
                                                        CommandTable commands) {
  Result<AclFileUsers> users = read_users_from_file(path, commands);
  if (!users) return Error{"client.acl_file " + path + ": " + users.error().text};
  return users;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_USERS_HPP
