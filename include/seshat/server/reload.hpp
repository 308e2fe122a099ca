// SPDX-License-Identifier: Apache-2.0
// seshat/server/reload.hpp - takes over the settings and credentials that SIGHUP has read again.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_RELOAD_HPP
#define SESHAT_SERVER_RELOAD_HPP

#include "seshat/base/log.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/config/live_settings.hpp"

namespace seshat {

inline void log_changes(const Logger& logger, const Config& live, const ReadAgain& read) {
  for (const config::Key* key : read.changed) {
    const bool is_secret = key->is_secret || key->path == "client.requirepass";
    const config::Value value = key->get(live);
    const auto* text = std::get_if<std::string>(&value);
    logger.info("a setting has changed", {{"key", key->path},
                                          {"value", is_secret         ? "(secret)"
                                                    : text != nullptr ? *text
                                                                      : config::show(value)}});
  }
  for (const config::Key* key : read.need_restart) {
    logger.warn("a changed setting needs a restart", {{"key", key->path}});
  }
}

// Returns the number of changes. TLS can't be switched on or off while the node runs.
inline std::size_t renew_credentials(const Logger& logger, Credentials& used, Credentials now) {
  std::size_t changes = 0;
  const auto note = [&](bool has_changed, std::string_view what) {
    if (has_changed) logger.info(what);
    changes += has_changed ? 1 : 0;
  };
  if (used.clients && now.clients) {
    note(now.clients_hash != used.clients_hash,
         "new client connections use the new certificate, key and authorities");
    used.clients = std::move(now.clients);
    used.clients_hash = now.clients_hash;
  }
  if (used.sql_clients && now.sql_clients) {
    used.sql_clients = std::move(now.sql_clients);
  }
  if (now.http != used.http) {
    note(true, "the HTTP endpoint uses the new certificate, key and authorities");
    used.http = now.http;
  }
  PeerSecurity peers = used.peers;
  peers.secrets = std::move(now.peers.secrets);
  note(
      peers.secrets != used.peers.secrets,
      "new connections between nodes use the new secrets: the first one is sent, all are accepted");
  if (peers.has_tls() && now.peers.has_tls()) {
    now.peers.secrets = peers.secrets;
    note(now.peers != peers,
         "new connections between nodes use the new certificate, key and authorities");
    peers = std::move(now.peers);
    used.peers_expire_at_secs = now.peers_expire_at_secs;
  }
  used.peers = peers;
  return changes;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_RELOAD_HPP
