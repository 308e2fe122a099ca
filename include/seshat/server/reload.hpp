// SPDX-License-Identifier: Apache-2.0
// seshat/server/reload.hpp - applies new settings and credentials while the node runs.
//
// Threads: the event loop. CertificateWatcher reads files on a thread of its own.
#ifndef SESHAT_SERVER_RELOAD_HPP
#define SESHAT_SERVER_RELOAD_HPP

#include "seshat/base/log.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/config/live_settings.hpp"

namespace seshat {

inline void log_setting_changes(const Logger& logger, const Config& live_config,
                                const ReloadResult& reload_result) {
  for (const config::SettingDefinition* setting : reload_result.changed_settings) {
    const config::Value value = setting->get(live_config);
    const auto* text = std::get_if<std::string>(&value);
    logger.info("a setting has changed",
                {{"key", setting->path},
                 {"value", setting->is_hidden_in_messages() ? "(secret)"
                           : text != nullptr                ? *text
                                                            : config::format_value(value)}});
  }
  for (const config::SettingDefinition* setting : reload_result.settings_needing_restart) {
    logger.warn("a changed setting needs a restart", {{"key", setting->path}});
  }
}

// Moves the new certificates and secrets from `reloaded` into `current`, and logs each change.
// Returns the number of changes. TLS can't be switched on or off while the node runs.
inline std::size_t merge_reloaded_credentials(const Logger& logger, Credentials& current,
                                              Credentials reloaded) {
  std::size_t change_count = 0;
  const auto record_change = [&](bool has_changed, std::string_view log_message) {
    if (has_changed) logger.info(log_message);
    change_count += has_changed ? 1 : 0;
  };
  if (current.client_tls_context && reloaded.client_tls_context &&
      reloaded.client_tls_hash != current.client_tls_hash) {
    record_change(true, "new client connections use the new certificate, key and authorities");
    current.client_tls_context = std::move(reloaded.client_tls_context);
    current.client_tls_hash = reloaded.client_tls_hash;
  }
  if (current.sql_tls_context && reloaded.sql_tls_context) {
    current.sql_tls_context = std::move(reloaded.sql_tls_context);
  }
  if (reloaded.https_credentials != current.https_credentials) {
    record_change(true, "the HTTP endpoint uses the new certificate, key and authorities");
    current.https_credentials = reloaded.https_credentials;
  }
  PeerSecurity merged_peer_security = current.peer_security;
  merged_peer_security.secrets = std::move(reloaded.peer_security.secrets);
  if (merged_peer_security.has_tls() != current.peer_security.has_tls()) return change_count;
  record_change(merged_peer_security.secrets != current.peer_security.secrets,
                "new connections between nodes use the new secrets");
  if (merged_peer_security.has_certificate() && reloaded.peer_security.has_certificate()) {
    reloaded.peer_security.secrets = merged_peer_security.secrets;
    record_change(reloaded.peer_security != merged_peer_security,
                  "new connections between nodes use the new certificate, key and authorities");
    merged_peer_security = std::move(reloaded.peer_security);
    current.peer_cert_expires_at_secs = reloaded.peer_cert_expires_at_secs;
  }
  current.peer_security = merged_peer_security;
  return change_count;
}

// Polls the TLS certificate, key and CA files, and reloads them when they change.
class CertificateWatcher {
 public:
  // Starts watching if TLS is configured. The watcher's own thread calls `on_renewed` with the new
  // credentials. They do not include the peer secrets.
  CertificateWatcher(const Config& config, Logger logger,
                     std::function<void(Credentials)> on_renewed)
      : config_(config), logger_(std::move(logger)), on_renewed_(std::move(on_renewed)) {
    if (config.has_peer_tls() || config.has_redis_or_http_tls() || config.has_sql_tls())
      thread_.start("certificates", std::chrono::seconds(2), [this] { reload_if_changed(); });
  }

  // Switches to the file paths in `config`, after a reload by SIGHUP.
  void set_config(const Config& config) {
    const std::lock_guard lock(mutex_);
    config_ = config;
  }

 private:
  [[nodiscard]] static std::uint64_t hash_tls_files(const Config& config) {
    std::ostringstream file_contents;
    for (const std::string& path :
         {config.client.tls_cert_file, config.client.tls_key_file, config.client.tls_ca_file,
          config.peer_tls.cert_file, config.peer_tls.key_file, config.peer_tls.ca_file}) {
      file_contents << std::ifstream(path).rdbuf();
      file_contents.clear();
    }
    return fnv1a(file_contents.str());
  }
  // Reloads the certificates if their files have changed. First waits until two checks in a row see
  // the same contents. A renewal replaces the files one by one, so loading earlier could mix old
  // and new files. Files that fail to load are tried again at each check, because a new certificate
  // may not be valid yet.
  void reload_if_changed() {
    Settings settings;
    {
      const std::lock_guard lock(mutex_);
      settings.config_result.config = config_;
    }
    const std::uint64_t files_hash = hash_tls_files(settings.config_result.config);
    if (std::exchange(last_seen_files_hash_, files_hash) != files_hash ||
        files_hash == loaded_files_hash_)
      return;
    credentials_detail::CredentialsLoader(settings).load_certificates();
    if (settings.config_result.problems.empty()) {
      loaded_files_hash_ = files_hash;
      on_renewed_(std::move(settings.credentials));
    } else if (std::exchange(invalid_files_hash_, files_hash) != files_hash) {
      logger_.error("keeps its certificates, because the changed files are invalid",
                    {{"reason", settings.config_result.problems.front().text()}});
    }
  }

  std::mutex mutex_;  // guards config_
  Config config_;
  const Logger logger_;
  const std::function<void(Credentials)> on_renewed_;
  // The hash of the TLS files that were last loaded. It starts at 0 to force one reload, because
  // the files may have changed during startup.
  std::uint64_t loaded_files_hash_ = 0;
  // The hash at the previous check. Files are reloaded only after two checks see the same hash.
  std::uint64_t last_seen_files_hash_ = 0;
  // The hash of the files that last failed to load. It prevents logging the same failure twice.
  std::uint64_t invalid_files_hash_ = 0;
  PeriodicThread thread_;  // declared last, so that it is stopped first
};

}  // namespace seshat

#endif  // SESHAT_SERVER_RELOAD_HPP
