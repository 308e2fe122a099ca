// SPDX-License-Identifier: Apache-2.0
// seshat/server/access.hpp - which clients and requests a node accepts, and which must wait.
//
//   accept  ──> remote, no password set?  -DENIED, then disconnect           (protected mode)
//   request ──> not authenticated?        -NOAUTH                            (requirepass, ACL)
//           ──> not permitted?            -NOPERM, and an entry in ACL LOG   (ACL SETUSER)
//           ──> paused?                   waits until the pause ends         (CLIENT PAUSE)
//
// client.requirepass is a password of the user "default". ACL SETUSER can add more passwords and
// more users. Passwords are compared in constant time.
//
// Threads: one at a time. Nothing here reads a clock; callers pass the time.
#ifndef SESHAT_SERVER_ACCESS_HPP
#define SESHAT_SERVER_ACCESS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/crypto.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/server/users.hpp"

namespace seshat {

// Returns the host of "host:port". Strips the brackets and the zone from an IPv6 address. An IPv4
// address that is mapped into IPv6 is returned as IPv4.
[[nodiscard]] inline std::string_view host_of_address(std::string_view address) {
  std::string_view host = address.substr(0, std::min(address.rfind(':'), address.size()));
  if (host.starts_with('[') && host.ends_with(']')) host = host.substr(1, host.size() - 2);
  host = host.substr(0, std::min(host.find('%'), host.size()));
  constexpr std::string_view kIpv4MappedPrefix = "::ffff:";
  return host.starts_with(kIpv4MappedPrefix) ? host.substr(kIpv4MappedPrefix.size()) : host;
}

// Returns whether a client runs on this machine. That is the case if both ends of the connection
// are loopback addresses or have the same IP address. A remote client can't fake this, because the
// kernel drops packets that arrive from the network with a local source address.
[[nodiscard]] inline bool is_local_client(std::string_view client_address,
                                          std::string_view local_address) {
  const std::string_view client_host = host_of_address(client_address);
  const std::string_view local_host = host_of_address(local_address);
  const auto is_loopback = [](std::string_view host) {
    return host == "::1" || host.starts_with("127.");
  };
  if (client_host.empty() || local_host.empty()) return false;
  return client_host == local_host || (is_loopback(client_host) && is_loopback(local_host));
}

using acl::kDefaultUserName;

// Error messages, worded as in Redis.
inline constexpr std::string_view kNoAuthError = "NOAUTH Authentication required.";
inline constexpr std::string_view kWrongPasswordError =
    "WRONGPASS invalid username-password pair or user is disabled.";
// The error message of protected mode. It is Redis's message, adapted to Seshat's settings.
inline constexpr std::string_view kProtectedModeError =
    "DENIED Seshat is running in protected mode because protected mode is enabled and no password "
    "is set for the default user. In this mode connections are only accepted from the machine that "
    "the node runs on. If you want to connect from other machines you may adopt one of the "
    "following solutions: 1) Set a password: client.requirepass in the configuration of every "
    "node, or 'CONFIG SET requirepass' from the node's own machine, which lasts until it ends. 2) "
    "If nobody but you can reach the node, disable protected mode: client.protected_mode = false "
    "in the configuration, or 'CONFIG SET protected-mode no' from the node's own machine. NOTE: "
    "you only need to do one of the above things in order for the node to start accepting "
    "connections from the outside.";

// Requests and logins that this node has refused, for ACL LOG. Identical denials within a minute
// share one entry. Otherwise, a client that keeps retrying would evict the other entries.
class AclLog {
 public:
  struct Entry {
    std::string_view reason;    // "database", "command", "key", "channel" or "auth"
    std::string_view context;   // "toplevel", "multi" or "lua"
    std::string denied_object;  // the database, command, key or channel that was denied
    std::string user;
    std::string client_info;  // the most recently refused client, as a line of CLIENT LIST
    // The time of the most recent denial in this entry.
    std::uint64_t last_denied_at_ms = 0;
    std::uint64_t count = 1;
    std::uint64_t id = 0;
    std::uint64_t first_denied_at_ms = 0;
  };
  static constexpr std::size_t kMaxEntries = 128;  // Redis's default for acllog-max-len

  void add(Entry entry) {
    ++denial_counts_[entry.reason];
    // Truncate the strings that came from the client. Unlike resize(), assigning a substring frees
    // the excess memory.
    for (std::string* text : {&entry.denied_object, &entry.user}) {
      if (text->size() > kMaxEntryFieldBytes) *text = text->substr(0, kMaxEntryFieldBytes);
    }
    const auto search_end = entries_.begin() + static_cast<std::ptrdiff_t>(
                                                   std::min(kMaxEntriesToSearch, entries_.size()));
    const auto duplicate =
        std::find_if(entries_.begin(), search_end, [&](const Entry& existing_entry) {
          return existing_entry.reason == entry.reason && existing_entry.context == entry.context &&
                 existing_entry.denied_object == entry.denied_object &&
                 existing_entry.user == entry.user &&
                 entry.last_denied_at_ms -
                         std::min(existing_entry.last_denied_at_ms, entry.last_denied_at_ms) <=
                     kMergeWindowMs;
        });
    entry.id = duplicate != search_end ? duplicate->id : next_id_++;
    entry.first_denied_at_ms =
        duplicate != search_end ? duplicate->first_denied_at_ms : entry.last_denied_at_ms;
    if (duplicate != search_end) {
      entry.count += duplicate->count;
      entries_.erase(duplicate);
    }
    entries_.push_front(std::move(entry));
    if (entries_.size() > kMaxEntries) entries_.pop_back();
  }
  void clear() { entries_.clear(); }
  // Returns the entries, newest first.
  [[nodiscard]] const std::deque<Entry>& entries() const { return entries_; }
  // Returns how many denials had this reason. clear() does not reset the count.
  [[nodiscard]] std::uint64_t denial_count(std::string_view reason) const {
    const auto found = denial_counts_.find(reason);
    return found == denial_counts_.end() ? 0 : found->second;
  }
  void reset_denial_counts() { denial_counts_.clear(); }

 private:
  // Identical denials are merged into one entry if they occur within this time of each other.
  static constexpr std::uint64_t kMergeWindowMs = 60'000;
  // add() looks for a duplicate only among this many recent entries, to keep the search fast.
  static constexpr std::size_t kMaxEntriesToSearch = 10;
  // The texts of an entry are truncated to this length.
  static constexpr std::size_t kMaxEntryFieldBytes = 1024;

  std::deque<Entry> entries_;
  std::uint64_t next_id_ = 0;
  std::map<std::string_view, std::uint64_t> denial_counts_;  // number of denials for each reason
};

// Decides which clients and requests the node accepts or delays: protected mode, passwords, ACL
// users and CLIENT PAUSE.
class AccessControl {
 public:
  // The four fields below may be changed while the server runs.
  std::string default_user_password;  // this node's client.requirepass; empty if not set
  bool protected_mode = true;
  Users users;
  AclLog acl_log;

  // Whether this node is new, and expects to receive the cluster's ACL users soon. If so, requests
  // from new clients wait. They would otherwise fail the permission check.
  bool should_wait_for_acl_users = false;
  bool accepts_unknown_commands = false;  // see Config::Client

  // Returns whether new clients have to log in.
  [[nodiscard]] bool requires_authentication() const {
    const acl::User& user = users.default_account().user;
    return !default_user_password.empty() || !user.accepts_any_password || !user.is_enabled;
  }
  // Returns the account of `user_name` if `password` is a valid password for it. Returns null for a
  // wrong password, an unknown user or a disabled user. As in Redis, a user without a password
  // accepts any password, because some clients always send one. The password is hashed even for an
  // unknown user, so that the timing does not reveal which names exist.
  [[nodiscard]] const Account* authenticate(std::string_view user_name,
                                            std::string_view password) const {
    static const acl::User kUnknownUser;
    const Account* account = users.find(user_name);
    bool is_password_valid =
        (account == nullptr ? kUnknownUser : account->user).accepts_password(password);
    if (account == nullptr || !account->user.is_enabled) return nullptr;
    if (user_name == kDefaultUserName && !default_user_password.empty()) {
      const bool matches_acl_password = is_password_valid && !account->user.accepts_any_password;
      is_password_valid =
          constant_time_equals(password, default_user_password) || matches_acl_password;
    }
    return is_password_valid ? account : nullptr;
  }
  [[nodiscard]] bool is_denied_by_protected_mode(std::string_view client_address,
                                                 std::string_view local_address) const {
    return protected_mode && !requires_authentication() &&
           !is_local_client(client_address, local_address);
  }

  // ---- CLIENT PAUSE
  enum class PauseMode : std::uint8_t { kNone, kWrites, kAll };
  // Pauses clients. If a pause is already active, keeps the stricter mode and the later end time,
  // as in Redis.
  void pause_clients(PauseMode mode, std::uint64_t until_ms, std::uint64_t now_ms) {
    if (are_clients_paused() && paused_until_ms_ > now_ms) {
      mode = std::max(mode, pause_mode_);
      until_ms = std::max(until_ms, paused_until_ms_);
    }
    pause_mode_ = mode;
    paused_until_ms_ = until_ms;
  }
  void unpause_clients() { pause_mode_ = PauseMode::kNone; }
  [[nodiscard]] bool are_clients_paused() const { return pause_mode_ != PauseMode::kNone; }
  [[nodiscard]] std::uint64_t paused_until_ms() const { return paused_until_ms_; }
  // Returns whether the current CLIENT PAUSE holds back a command.
  [[nodiscard]] bool is_command_paused(bool is_write) const {
    return pause_mode_ == PauseMode::kAll || (pause_mode_ == PauseMode::kWrites && is_write);
  }

  // ---- Elections
  // Whether this node can't reach a leader, but expects an election to end soon. While this flag is
  // set, the server delays requests that it would forward to the leader.
  bool should_wait_for_leader = false;

 private:
  PauseMode pause_mode_ = PauseMode::kNone;
  std::uint64_t paused_until_ms_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_ACCESS_HPP
