// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/client.hpp - CLIENT: this node's clients, and the caller's connection.
//
// Replies and errors are those of Redis 7.4.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_CLIENT_HPP
#define SESHAT_SERVER_COMMANDS_CLIENT_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/kv/command.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/control.hpp"

namespace seshat::client_commands {

// ---- LIST ---------------------------------------------------------------------------------------

namespace detail {

// The TYPE filter of CLIENT LIST and CLIENT KILL. kMasterOrReplica never matches a
// client, because other nodes connect to a different port.
enum class ClientType : std::uint8_t { kNormal, kPubSub, kMasterOrReplica };

// Parses the name of a client type. Returns nullopt if Redis has no such type.
inline std::optional<ClientType> parse_client_type(std::string_view name) {
  constexpr std::array<std::pair<std::string_view, ClientType>, 5> kClientTypesByName = {{
      {"normal", ClientType::kNormal},
      {"pubsub", ClientType::kPubSub},
      {"slave", ClientType::kMasterOrReplica},
      {"replica", ClientType::kMasterOrReplica},
      {"master", ClientType::kMasterOrReplica},
  }};
  for (const auto& [type_name, type] : kClientTypesByName) {
    if (equals_ignoring_case(name, type_name)) return type;
  }
  return std::nullopt;
}

inline ClientType client_type_of(const Session& session) {
  return session.subscriber.has_subscriptions() ? ClientType::kPubSub : ClientType::kNormal;
}

inline std::string unknown_client_type_error(std::string_view type) {
  return "ERR Unknown client type '" + std::string(type.substr(0, 128)) + "'";
}

}  // namespace detail

// Handles CLIENT LIST [TYPE type | ID id [id ...]].
inline void list(const LocalCall& call) {
  const Args options = call.args.subspan(2);
  std::optional<std::set<std::uint64_t>> client_id_filter;
  std::optional<detail::ClientType> type_filter;
  if (options.size() == 2 && equals_ignoring_case(options[0], "type")) {
    type_filter = detail::parse_client_type(options[1]);
    if (!type_filter) return call.reply().error(detail::unknown_client_type_error(options[1]));
  } else if (options.size() > 1 && equals_ignoring_case(options[0], "id")) {
    client_id_filter.emplace();
    for (const std::string_view id_text : options.subspan(1)) {
      const auto id = resp::parse_integer(id_text);
      if (!id) return call.reply().error("ERR Invalid client ID");
      if (*id > 0) client_id_filter->insert(static_cast<std::uint64_t>(*id));
    }
  } else if (!options.empty()) {
    return call.reply().error("ERR syntax error");
  }
  std::string lines;
  const std::uint64_t now_ms = call.server.now_ms();
  call.server.for_each_session([&](const Session& session) {
    if (client_id_filter && !client_id_filter->contains(session.id)) return;
    if (type_filter && detail::client_type_of(session) != *type_filter) return;
    lines += connection_commands::format_client_list_line(session, now_ms);
  });
  call.reply().verbatim("txt", lines);
}

// ---- KILL ---------------------------------------------------------------------------------------

namespace detail {

struct KillFilter {
  std::optional<std::uint64_t> id;
  std::optional<std::string_view> address;
  std::optional<std::string_view> local_address;
  std::optional<ClientType> type;
  std::optional<std::string_view> user;
  std::uint64_t min_age_secs = 0;  // the MAXAGE option: younger connections are not killed
  bool skip_me = true;

  [[nodiscard]] bool matches(const Session& session, const Session& calling_session,
                             std::uint64_t now_ms) const {
    if ((now_ms - session.connected_at_ms) / 1000 < min_age_secs) return false;
    if (id && session.id != *id) return false;
    if (address && session.address != *address) return false;
    if (local_address && session.local_address != *local_address) return false;
    if (type && client_type_of(session) != *type) return false;
    if (user && session.user != *user) return false;
    return !skip_me || &session != &calling_session;
  }
};

// Parses an option and its value into `filter`. Returns an error text, or "" on success.
inline std::string parse_kill_option(std::string_view option, std::string_view value,
                                     const Users& users, KillFilter& filter) {
  const auto is_option = [&](std::string_view name) { return equals_ignoring_case(option, name); };
  if (is_option("id")) {
    const auto id = resp::parse_integer(value);
    if (!id || *id < 1) return "ERR client-id should be greater than 0";
    filter.id = static_cast<std::uint64_t>(*id);
  } else if (is_option("maxage")) {
    const auto age_secs = resp::parse_integer(value);
    if (!age_secs) return "ERR maxage is not an integer or out of range";
    if (*age_secs < 1) return "ERR maxage should be greater than 0";
    filter.min_age_secs = static_cast<std::uint64_t>(*age_secs);
  } else if (is_option("type")) {
    filter.type = parse_client_type(value);
    if (!filter.type) return unknown_client_type_error(value);
  } else if (is_option("addr")) {
    filter.address = value;
  } else if (is_option("laddr")) {
    filter.local_address = value;
  } else if (is_option("user")) {
    if (users.find(value) == nullptr) {
      return "ERR No such user '" + std::string(value.substr(0, 128)) + "'";
    }
    filter.user = value;
  } else if (is_option("skipme") && equals_ignoring_case(value, "yes")) {
    filter.skip_me = true;
  } else if (is_option("skipme") && equals_ignoring_case(value, "no")) {
    filter.skip_me = false;
  } else {
    return "ERR syntax error";
  }
  return {};
}

// Disconnects the clients that match `filter`, and returns their number.
inline std::size_t kill_matching_clients(const LocalCall& call, const KillFilter& filter) {
  return call.server.kill_sessions(
      [&](const Session& session) {
        return filter.matches(session, call.session, call.server.now_ms());
      },
      call.session);
}

}  // namespace detail

// Handles CLIENT KILL ip:port, and CLIENT KILL option value [option value ...].
inline void kill(const LocalCall& call) {
  const Args options = call.args.subspan(2);
  detail::KillFilter filter;
  if (options.size() == 1) {  // old syntax: CLIENT KILL ip:port
    filter.address = options[0];
    filter.skip_me = false;
    if (detail::kill_matching_clients(call, filter) == 0)
      return call.reply().error("ERR No such client");
    return call.reply().simple_string("OK");
  }
  if (options.size() % 2 != 0) return call.reply().error("ERR syntax error");
  for (std::size_t i = 0; i < options.size(); i += 2) {
    const std::string error =
        detail::parse_kill_option(options[i], options[i + 1], call.server.access.users, filter);
    if (!error.empty()) return call.reply().error(error);
  }
  call.reply().integer(detail::kill_matching_clients(call, filter));
}

// ---- REPLY, NO-EVICT ----------------------------------------------------------------------------

// Handles CLIENT REPLY ON | OFF | SKIP. Only ON gets a reply. OFF and SKIP set flags that make
// Connection drop later replies.
inline void set_reply_mode(const LocalCall& call) {
  Session& session = call.session;
  if (equals_ignoring_case(call.args[2], "on")) {
    session.are_replies_off = session.skips_current_reply = false;
    return call.reply().simple_string("OK");
  }
  if (equals_ignoring_case(call.args[2], "off")) {
    session.are_replies_off = true;
  } else if (equals_ignoring_case(call.args[2], "skip")) {
    session.skips_next_reply = !session.are_replies_off;
  } else {
    call.reply().error("ERR syntax error");
  }
}

// Accepts and ignores CLIENT CAPA: replies do not depend on a client's capabilities.
inline void ignore_capabilities(const LocalCall& call) { call.reply().simple_string("OK"); }

// Handles CLIENT NO-EVICT and CLIENT NO-TOUCH: turns the session's flag `kFlag` on or off.
template <bool Session::* kFlag>
void set_session_flag(const LocalCall& call) {
  const bool is_on = equals_ignoring_case(call.args[2], "on");
  if (!is_on && !equals_ignoring_case(call.args[2], "off")) {
    return call.reply().error("ERR syntax error");
  }
  call.session.*kFlag = is_on;
  call.reply().simple_string("OK");
}

// ---- PAUSE --------------------------------------------------------------------------------------

// Handles CLIENT PAUSE ms [WRITE | ALL].
inline void pause(const LocalCall& call) {
  if (call.args.size() > 4) return call.reply_subcommand_arity_error();
  AccessControl::PauseMode mode = AccessControl::PauseMode::kAll;
  if (call.args.size() == 4 && equals_ignoring_case(call.args[3], "write")) {
    mode = AccessControl::PauseMode::kWrites;
  } else if (call.args.size() == 4 && !equals_ignoring_case(call.args[3], "all")) {
    return call.reply().error("ERR CLIENT PAUSE mode must be WRITE or ALL");
  }
  const auto duration_ms = resp::parse_integer(call.args[2]);
  // Limit the pause so that its end time can't overflow. The limit is over 100,000 years.
  constexpr std::int64_t kMaxPauseMs = std::int64_t{1} << 52;
  if (!duration_ms || *duration_ms > kMaxPauseMs) {
    return call.reply().error("ERR timeout is not an integer or out of range");
  }
  if (*duration_ms < 0) return call.reply().error("ERR timeout is negative");
  const std::uint64_t now_ms = call.server.now_ms();
  call.server.access.pause_clients(mode, now_ms + static_cast<std::uint64_t>(*duration_ms), now_ms);
  call.server.on_pause_changed();
  call.reply().simple_string("OK");
}

inline void unpause(const LocalCall& call) {
  call.server.access.unpause_clients();
  call.server.on_pause_changed();
  call.reply().simple_string("OK");
}

// ---- UNBLOCK ------------------------------------------------------------------------------------

// Handles CLIENT UNBLOCK id [TIMEOUT | ERROR].
inline void unblock(const LocalCall& call) {
  if (call.args.size() > 4) return call.reply_subcommand_arity_error();
  if (call.args.size() == 4 && !equals_ignoring_case(call.args[3], "timeout") &&
      !equals_ignoring_case(call.args[3], "error")) {
    return call.reply().error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
  }
  const auto id = resp::parse_integer(call.args[2]);
  if (!id) return call.reply().error("ERR value is not an integer or out of range");
  const bool with_error = call.args.size() == 4 && equals_ignoring_case(call.args[3], "error");
  const bool was_blocked =
      *id > 0 && call.server.unblock_client(static_cast<std::uint64_t>(*id), with_error);
  call.reply().integer(was_blocked ? 1 : 0);
}

// ---- ID, INFO, GETNAME and others: the caller's connection --------------------------------------

inline void id(const LocalCall& call) { call.reply().integer(call.session.id); }

inline void info(const LocalCall& call) {
  call.reply().verbatim(
      "txt", connection_commands::format_client_list_line(call.session, call.server.now_ms()));
}

inline void get_name(const LocalCall& call) {
  if (call.session.name.empty()) return call.reply().null();
  call.reply().bulk(call.session.name);
}

inline void set_name(const LocalCall& call) {
  if (const auto error = connection_commands::check_client_name("Client names", call.args[2]);
      !error.empty()) {
    return call.reply().error(error);
  }
  call.session.name = call.args[2];
  call.reply().simple_string("OK");
}

// Handles CLIENT SETINFO (since Redis 7.2): records the name or version of the client library.
// Libraries send this command when they connect.
inline void set_info(const LocalCall& call) {
  const std::string_view attribute = call.args[2];
  const bool is_lib_name = equals_ignoring_case(attribute, "lib-name");
  if (!is_lib_name && !equals_ignoring_case(attribute, "lib-ver")) {
    return call.reply().error("ERR Unrecognized option '" + std::string(attribute.substr(0, 128)) +
                              "'");
  }
  const std::string_view lowercase_attribute = is_lib_name ? "lib-name" : "lib-ver";
  if (const auto error = connection_commands::check_client_name(lowercase_attribute, call.args[3]);
      !error.empty()) {
    return call.reply().error(error);
  }
  (is_lib_name ? call.session.lib_name : call.session.lib_version) = call.args[3];
  call.reply().simple_string("OK");
}

// ---- TRACKING, CACHING: keys that the client caches (server/tracking.hpp) -----------------------

namespace detail {

struct TrackingOptions {
  // The client that gets the invalidation messages; 0 without REDIRECT.
  std::uint64_t redirect_client_id = 0;
  bool has_bcast_option = false;
  bool has_optin_option = false;
  bool has_optout_option = false;
  bool has_noloop_option = false;
  std::vector<std::string_view> prefixes;

  [[nodiscard]] ClientTracking::Mode mode() const {
    using Mode = ClientTracking::Mode;
    if (has_bcast_option) return Mode::kBroadcast;
    if (has_optin_option) return Mode::kOptIn;
    return has_optout_option ? Mode::kOptOut : Mode::kReads;
  }
};

// Parses the client id after REDIRECT. Returns an error text, or "" on success.
inline std::string parse_redirect_client_id(const LocalCall& call, std::string_view id_text,
                                            TrackingOptions& options) {
  if (options.redirect_client_id != 0)
    return "ERR A client can only redirect to a single other client";
  const auto id = resp::parse_integer(id_text);
  if (!id) return "ERR value is not an integer or out of range";
  bool client_exists = false;
  call.server.for_each_session([&](const Session& session) {
    client_exists = client_exists || (*id > 0 && session.id == static_cast<std::uint64_t>(*id));
  });
  if (!client_exists) return "ERR The client ID you want redirect to does not exist";
  options.redirect_client_id = static_cast<std::uint64_t>(*id);
  return {};
}

// Parses the options of CLIENT TRACKING. Returns an error text, or "" on success.
inline std::string parse_tracking_options(const LocalCall& call, TrackingOptions& options) {
  const Args args = call.args;
  for (std::size_t i = 3; i < args.size(); ++i) {
    const auto is_option = [&](std::string_view name) {
      return equals_ignoring_case(args[i], name);
    };
    const bool has_next_argument = i + 1 < args.size();
    if (is_option("redirect") && has_next_argument) {
      std::string problem = parse_redirect_client_id(call, args[++i], options);
      if (!problem.empty()) return problem;
    } else if (is_option("prefix") && has_next_argument) {
      options.prefixes.push_back(args[++i]);
    } else if (is_option("bcast")) {
      options.has_bcast_option = true;
    } else if (is_option("optin")) {
      options.has_optin_option = true;
    } else if (is_option("optout")) {
      options.has_optout_option = true;
    } else if (is_option("noloop")) {
      options.has_noloop_option = true;
    } else {
      return "ERR syntax error";
    }
  }
  return {};
}

// Checks the options against each other and against the client's current tracking mode. Returns an
// error text, or "" if there is no conflict.
inline std::string_view check_tracking_options(const TrackingOptions& options,
                                               const ClientTracking& current_tracking) {
  using Mode = ClientTracking::Mode;
  if (!options.prefixes.empty() && !options.has_bcast_option) {
    return "ERR PREFIX option requires BCAST mode to be enabled";
  }
  if (current_tracking.is_on() &&
      (current_tracking.mode == Mode::kBroadcast) != options.has_bcast_option) {
    return "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and "
           "then re-enabling it with a different mode.";
  }
  if (options.has_bcast_option && (options.has_optin_option || options.has_optout_option)) {
    return "ERR OPTIN and OPTOUT are not compatible with BCAST";
  }
  if (options.has_optin_option && options.has_optout_option) {
    return "ERR You can't specify both OPTIN mode and OPTOUT mode";
  }
  const bool switches_optin_optout =
      (options.has_optin_option && current_tracking.mode == Mode::kOptOut) ||
      (options.has_optout_option && current_tracking.mode == Mode::kOptIn);
  return switches_optin_optout
             ? "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this "
               "client, and then re-enabling it with a different mode."
             : "";
}

}  // namespace detail

// Handles CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX p ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP].
inline void set_tracking(const LocalCall& call) {
  detail::TrackingOptions options;
  const std::string problem = detail::parse_tracking_options(call, options);
  if (!problem.empty()) return call.reply().error(problem);
  TrackedKeys& tracked_keys = call.server.tracked_keys;
  Session& session = call.session;
  if (equals_ignoring_case(call.args[2], "off")) {
    tracked_keys.disable_tracking(session.id, session.tracking);
    return call.reply().simple_string("OK");
  }
  if (!equals_ignoring_case(call.args[2], "on")) return call.reply().error("ERR syntax error");
  if (!session.can_subscribe) {
    return call.reply().error("ERR messages can't be received here; connect to the node instead");
  }
  const std::string_view conflict_error = detail::check_tracking_options(options, session.tracking);
  if (!conflict_error.empty()) return call.reply().error(conflict_error);
  ClientTracking new_tracking;
  new_tracking.mode = options.mode();
  new_tracking.skips_own_writes = options.has_noloop_option;
  new_tracking.redirect_client_id = options.redirect_client_id;
  new_tracking.prefixes = session.tracking.prefixes;
  new_tracking.memory_bytes = session.tracking.memory_bytes;
  if (options.has_bcast_option) {
    const std::string overlap_error = try_add_bcast_prefixes(options.prefixes, new_tracking);
    if (!overlap_error.empty()) return call.reply().error(overlap_error);
  }
  tracked_keys.update_client_options(session.id, session.tracking, new_tracking);
  session.tracking = std::move(new_tracking);
  call.reply().simple_string("OK");
}

// Handles CLIENT CACHING YES | NO.
inline void set_caching(const LocalCall& call) {
  using Mode = ClientTracking::Mode;
  const Mode mode = call.session.tracking.mode;
  if (mode == Mode::kOff) {
    return call.reply().error(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or "
        "OPTOUT mode enabled");
  }
  const bool is_yes = equals_ignoring_case(call.args[2], "yes");
  if (!is_yes && !equals_ignoring_case(call.args[2], "no")) {
    return call.reply().error("ERR syntax error");
  }
  if (is_yes && mode != Mode::kOptIn) {
    return call.reply().error(
        "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.");
  }
  if (!is_yes && mode != Mode::kOptOut) {
    return call.reply().error(
        "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.");
  }
  call.session.tracking.is_after_caching_command = true;
  call.reply().simple_string("OK");
}

inline void get_tracking_redirect(const LocalCall& call) {
  call.reply().integer(redirect_id_for_reply(call.session.tracking));
}

// Handles CLIENT TRACKINGINFO.
inline void tracking_info(const LocalCall& call) {
  using Mode = ClientTracking::Mode;
  const ClientTracking& tracking = call.session.tracking;
  std::vector<std::string_view> flags = {tracking.is_on() ? "on" : "off"};
  if (tracking.mode == Mode::kBroadcast) flags.emplace_back("bcast");
  if (tracking.mode == Mode::kOptIn) flags.emplace_back("optin");
  if (tracking.mode == Mode::kOptOut) flags.emplace_back("optout");
  if (tracking.is_after_caching_command) {
    flags.emplace_back(tracking.mode == Mode::kOptIn ? "caching-yes" : "caching-no");
  }
  if (tracking.skips_own_writes) flags.emplace_back("noloop");
  if (tracking.is_redirect_broken) flags.emplace_back("broken_redirect");
  resp::Writer reply = call.reply();
  reply.map(3);
  reply.bulk("flags");
  reply.set(flags.size());
  for (const std::string_view flag : flags) reply.bulk(flag);
  reply.field("redirect", redirect_id_for_reply(tracking));
  reply.bulk("prefixes");
  reply.array(tracking.prefixes.size());
  for (const std::string& prefix : tracking.prefixes) reply.bulk(prefix);
}

// ---- Tables -------------------------------------------------------------------------------------

inline constexpr std::uint32_t kClientCommandFlags = kNoScript | kConnectionCommandFlags;

// clang-format off
inline constexpr auto kClientSubcommands = std::to_array<Command>({
    {.name = "client|caching", .local = &set_caching, .arity = 3, .flags = kClientCommandFlags,
     .group = "connection", .since = "6.0.0", .complexity = "O(1)",
     .summary = "Says whether the client caches what its next command reads",
     .syntax = "(mode: YES | NO)"},
    {.name = "client|capa", .local = &ignore_capabilities, .arity = -3,
     .flags = kClientCommandFlags, .group = "connection", .since = "8.0.0", .complexity = "O(1)",
     .summary = "Has no effect; clients of Valkey send it", .syntax = "capability ..."},
    {.name = "client|getname", .local = &get_name, .arity = 2, .flags = kClientCommandFlags,
     .group = "connection", .since = "2.6.9", .complexity = "O(1)",
     .summary = "Gets the name of the connection"},
    {.name = "client|getredir", .local = &get_tracking_redirect, .arity = 2,
     .flags = kClientCommandFlags, .group = "connection", .since = "6.0.0", .complexity = "O(1)",
     .summary = "Returns which client gets the messages of CLIENT TRACKING"},
    {.name = "client|id", .local = &id, .arity = 2, .flags = kClientCommandFlags,
     .group = "connection", .since = "5.0.0", .complexity = "O(1)",
     .summary = "Gets the id of the connection"},
    {.name = "client|info", .local = &info, .arity = 2, .flags = kClientCommandFlags,
     .group = "connection", .since = "6.2.0", .complexity = "O(1)",
     .summary = "Describes the connection"},
    {.name = "client|kill", .local = &kill, .arity = -3, .flags = kClientCommandFlags | kAdmin,
     .group = "connection", .since = "2.4.0",
     .complexity = "O(N) where N is the number of connections",
     .summary = "Closes connections of this node",
     .syntax = "(filter: ip:port | (new-format: [ID@2.8.12 client-id] | [TYPE@2.8.12 "
         "normal_master_slave_pubsub: NORMAL | MASTER@3.2.0 | SLAVE | REPLICA@5.0.0 | PUBSUB] | "
         "[USER username] | [ADDR ip:port] | [LADDR@6.2.0 ip:port] | [SKIPME skipme: YES | NO] | "
         "[MAXAGE@7.4.0 maxage]) ...)"},
    {.name = "client|list", .local = &list, .arity = -2, .flags = kClientCommandFlags | kAdmin,
     .group = "connection", .since = "2.4.0",
     .complexity = "O(N) where N is the number of connections",
     .summary = "Lists the connections of this node",
     .syntax = "[TYPE@5.0.0 normal_master_replica_pubsub: NORMAL | MASTER | REPLICA | PUBSUB] "
         "[ID@6.2.0 client-id ...]"},
    {.name = "client|no-evict", .local = &set_session_flag<&Session::no_evict>, .arity = 3,
     .flags = kClientCommandFlags | kAdmin,
     .group = "connection", .since = "7.0.0", .complexity = "O(1)",
     .summary = "Has no effect, except on CLIENT LIST", .syntax = "(enabled: ON | OFF)"},
    {.name = "client|no-touch", .local = &set_session_flag<&Session::no_touch>, .arity = 3,
     .flags = kClientCommandFlags, .group = "connection", .since = "7.2.0", .complexity = "O(1)",
     .summary = "Keeps the reads of this connection from changing OBJECT IDLETIME",
     .syntax = "(enabled: ON | OFF)"},
    {.name = "client|pause", .local = &pause, .arity = -3, .flags = kClientCommandFlags | kAdmin,
     .group = "connection", .since = "3.0.0", .complexity = "O(1)",
     .summary = "Delays the commands of all clients, or only their writes",
     .syntax = "timeout [mode@6.2.0: WRITE | ALL]"},
    {.name = "client|reply", .local = &set_reply_mode, .arity = 3, .flags = kClientCommandFlags,
     .group = "connection", .since = "3.2.0", .complexity = "O(1)",
     .summary = "Turns replies on or off, or skips one",
     .syntax = "(on_off_skip: ON | OFF | SKIP)"},
    {.name = "client|setinfo", .local = &set_info, .arity = 4, .flags = kClientCommandFlags,
     .group = "connection", .since = "7.2.0", .complexity = "O(1)",
     .summary = "Sets the name or version of the client library",
     .syntax = "(attr: LIB-NAME libname | LIB-VER libver)"},
    {.name = "client|setname", .local = &set_name, .arity = 3, .flags = kClientCommandFlags,
     .group = "connection", .since = "2.6.9", .complexity = "O(1)",
     .summary = "Sets the name of the connection", .syntax = "connection-name"},
    {.name = "client|tracking", .local = &set_tracking, .arity = -3,
     .flags = kClientCommandFlags | kNoMulti | kNeedsChangeReports, .group = "connection",
     .since = "6.0.0", .complexity = "O(1)",
     .summary = "Tells the client when keys have changed that it caches",
     .syntax = "(status: ON | OFF) [REDIRECT client-id] [(PREFIX prefix) ...] [BCAST] [OPTIN] "
         "[OPTOUT] [NOLOOP]"},
    {.name = "client|trackinginfo", .local = &tracking_info, .arity = 2,
     .flags = kClientCommandFlags, .group = "connection", .since = "6.2.0", .complexity = "O(1)",
     .summary = "Shows what CLIENT TRACKING has turned on"},
    {.name = "client|unblock", .local = &unblock, .arity = -3,
     .flags = kClientCommandFlags | kAdmin, .group = "connection", .since = "5.0.0",
     .complexity = "O(1)", .summary = "Ends the wait of another connection for keys",
     .syntax = "client-id [timeout_error: TIMEOUT | ERROR]"},
    {.name = "client|unpause", .local = &unpause, .arity = 2, .flags = kClientCommandFlags | kAdmin,
     .group = "connection", .since = "6.2.0",
     .complexity = "O(N) where N is the number of connections", .summary = "Ends a pause"},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "client", .arity = -2, .group = "connection", .since = "2.4.0",
     .complexity = "Depends on subcommand.", .summary = "A container for connection commands",
     .subcommands = kClientSubcommands},
});
// clang-format on

}  // namespace seshat::client_commands

#endif  // SESHAT_SERVER_COMMANDS_CLIENT_HPP
