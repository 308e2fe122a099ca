// SPDX-License-Identifier: Apache-2.0
// seshat/config/credentials.hpp - loads and checks certificates, keys and secrets.
//
//   arguments, environment ── load_settings() ──┬──> Settings { config_result, credentials }
//                                               └──> config_result.problems: exit code 2
//
// Reads the configuration and all files that it names, so that errors are reported before a port is
// opened. On SIGHUP, a node does the same again (server.hpp).
//
// Threads: none inside.
#ifndef SESHAT_CONFIG_CREDENTIALS_HPP
#define SESHAT_CONFIG_CREDENTIALS_HPP

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <functional>
#include <memory>
#include <sstream>
#include <string>
#include <system_error>
#include <utility>
#include <vector>

#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/scram.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/tls.hpp"

namespace seshat {

// The TLS certificates and secrets that a node has loaded.
struct Credentials {
  std::shared_ptr<const tls::Context> client_tls_context;  // for Redis clients; null: no TLS
  // The TLS context for SQL clients, or null without TLS. SQL clients are not asked for a
  // certificate.
  std::shared_ptr<const tls::Context> sql_tls_context;
  // A hash of the TLS files and options for clients. A reload uses it to detect changes.
  std::uint64_t client_tls_hash = 0;
  HttpsCredentials https_credentials;
  PeerSecurity peer_security;
  // The Unix time at which the certificate for TLS between nodes expires; 0: no certificate.
  std::int64_t peer_cert_expires_at_secs = 0;
};

// Everything that a node needs to start.
struct Settings {
  // The parsed configuration and its problems, including bad credentials.
  ConfigLoadResult config_result;
  Credentials credentials;
};
// Validates the file at `path`, and returns an error that says what is wrong with it.
using FileValidator = std::function<Result<void>(const std::string& path)>;
// Parses the configuration, and loads the credential files that it names. Errors are returned in
// `Settings::config_result.problems`.
[[nodiscard]] Settings load_settings(const Arguments& arguments, const Environment& environment,
                                     const FileValidator& check_acl_file = nullptr);
using SettingsLoader = std::function<Settings()>;

// =================================================================================================
// Bodies
// =================================================================================================

namespace credentials_detail {

class CredentialsLoader {
 public:
  explicit CredentialsLoader(Settings& settings)
      : config_result_(settings.config_result),
        config_(config_result_.config),
        credentials_(settings.credentials) {}

  void load_certificates() {
    if (config_.has_redis_or_http_tls() || config_.has_sql_tls()) load_client_tls();
    if (config_.has_peer_tls()) load_peer_tls();
  }
  // Loads the certificates and the secret, and checks the peer port, data directory and ACL file.
  void load_and_validate(const FileValidator& check_acl_file) {
    load_certificates();
    load_cluster_secrets();
    if (config_.sql.enabled) load_sql_admin_password();
    check_peer_port_protection();
    check_data_dir();
    check_for_data_in_subfolder();
    const std::string& acl_file = config_.client.acl_file;
    if (acl_file.empty() || !check_acl_file) return;
    if (const Result<void> check_result = check_acl_file(acl_file); !check_result) {
      add_path_problem("client.acl_file", acl_file, check_result.error().text);
    }
  }

 private:
  // Reports an error if other machines can reach the peer port without authentication. A node with
  // existing data gets only a warning, so that it still starts after an upgrade. If SQL is enabled,
  // it is always an error, because an attacker could then run programs through PostgreSQL.
  void check_peer_port_protection() {
    const auto address = split_host_port(config_.node.internal_addr);
    const bool is_protected =
        config_.has_cluster_secret() || config_.has_peer_tls() || config_.cluster.private_network;
    if (!address || is_loopback_host(address->host) || is_protected) return;
    (may_have_existing_database() && !config_.sql.enabled ? config_result_.warnings
                                                          : config_result_.problems)
        .push_back(make_diagnostic(
            "node.internal_addr", config::format_value(config_.node.internal_addr),
            "anyone who can reach this port can read and write all data. Make a secret with "
            "`openssl rand -hex 32`, and set it as cluster.secret on every node, or set "
            "[peer_tls]. If only nodes can reach this port, set cluster.private_network = true"));
  }
  // Returns true if the data directory holds a database. Also returns true if the check fails.
  // store/data_dir.hpp describes the directory's layout.
  [[nodiscard]] bool may_have_existing_database() const {
    std::error_code error;
    return std::filesystem::exists(config_.node.data_dir + "/rocksdb/CURRENT", error) || error;
  }

  // Reports an error if the data directory or one of its parents is a file. Other problems
  // are ignored here because they may be temporary, such as a disk that is not mounted yet.
  void check_data_dir() {
    std::error_code error;
    static_cast<void>(std::filesystem::status(config_.node.data_dir + "/.", error));
    if (error != std::errc::not_a_directory) return;
    add_path_problem("node.data_dir", config_.node.data_dir,
                     "is not a directory, or is inside a file");
  }

  // Refuses to start empty beside existing data, and warns of two databases. With any flag, the
  // container image of 1.1 used the default directory, which is a subfolder of its volume.
  void check_for_data_in_subfolder() {
    const std::filesystem::path subfolder =
        std::filesystem::path(config_.node.data_dir + "/" + Config::Node().data_dir)
            .lexically_normal();
    std::error_code ignored;
    if (!std::filesystem::exists(subfolder / "rocksdb/CURRENT", ignored)) return;
    (may_have_existing_database() ? config_result_.warnings : config_result_.problems)
        .push_back(make_diagnostic("node.data_dir", config::format_value(config_.node.data_dir),
                                   "has a subfolder with other data: use --data-dir " +
                                       subfolder.string() + ", or move that folder away"));
  }

  void load_client_tls() {
    const Config::Client& client = config_.client;
    const tls::PemFiles files = {{"client.tls_cert_file", client.tls_cert_file},
                                 {"client.tls_key_file", client.tls_key_file},
                                 {"client.tls_ca_file", client.tls_ca_file}};
    const auto context = std::make_shared<tls::Context>();
    const auto peer_verification = static_cast<tls::PeerVerification>(client.tls_auth_clients);
    if (!load_tls_context(*context, files, peer_verification)) return;
    credentials_.client_tls_context = context;
    if (config_.has_sql_tls()) load_sql_tls(files);
    std::uint64_t& hash = credentials_.client_tls_hash;
    hash = fnv1a(std::to_string(static_cast<int>(peer_verification)));
    for (const tls::PemFile& file : {files.certificate, files.private_key, files.ca_certificates}) {
      if (!file.path.empty())
        hash = fnv1a(read_credential_file(file.setting_name, file.path), hash);
    }
    if (!config_.admin.tls) return;
    credentials_.https_credentials.certificate =
        read_credential_file(files.certificate.setting_name, files.certificate.path);
    credentials_.https_credentials.private_key =
        read_credential_file(files.private_key.setting_name, files.private_key.path);
    if (peer_verification == tls::PeerVerification::kRequired) {
      credentials_.https_credentials.ca_certificate =
          read_credential_file(files.ca_certificates.setting_name, files.ca_certificates.path);
    }
  }

  // Loads the TLS context for SQL clients. They log in with a password, so client.tls_auth_clients
  // does not apply to them.
  void load_sql_tls(const tls::PemFiles& files) {
    const auto context = std::make_shared<tls::Context>();
    if (const auto load_error =
            context->load(files, tls::Role::kServer, tls::PeerVerification::kNone)) {
      return add_path_problem(load_error->setting_name, load_error->path, load_error->description);
    }
    context->require_alpn_protocol("postgresql");
    credentials_.sql_tls_context = context;
  }

  // Loads the certificates for TLS between nodes. The files are checked with OpenSSL first, because
  // gRPC's own error messages are vague.
  void load_peer_tls() {
    const Config::PeerTls& tls = config_.peer_tls;
    tls::Context context;
    const tls::PemFiles files = {{"peer_tls.cert_file", tls.cert_file},
                                 {"peer_tls.key_file", tls.key_file},
                                 {"peer_tls.ca_file", tls.ca_file}};
    if (!load_tls_context(context, files, tls::PeerVerification::kRequired)) return;
    if (const auto signature_error = context.why_not_signed_by_ca()) {
      return add_path_problem(
          "peer_tls.cert_file", tls.cert_file,
          "it was not signed by the authority in " + tls.ca_file + ": " + *signature_error);
    }
    credentials_.peer_cert_expires_at_secs = context.certificate_expires_at_secs();
    PeerSecurity& peer_security = credentials_.peer_security;
    peer_security.certificate = read_credential_file("peer_tls.cert_file", tls.cert_file);
    peer_security.private_key = read_credential_file("peer_tls.key_file", tls.key_file);
    peer_security.ca_certificate = read_credential_file("peer_tls.ca_file", tls.ca_file);
    peer_security.server_name = tls.server_name;
    peer_security.is_in_transition = tls.transition;
  }

  // Loads cluster.secret and cluster.secret_file. The file has one secret per line. An invalid
  // first line is an error. Other invalid lines only cause a warning, so that files that worked
  // with release 1.0 still work.
  void load_cluster_secrets() {
    std::vector<std::string>& secrets = credentials_.peer_security.secrets;
    for (const std::string_view secret : split(config_.cluster.secret, " "))
      secrets.emplace_back(secret);
    const std::string& path = config_.cluster.secret_file;
    if (path.empty()) return;
    const std::string setting_name = "cluster.secret_file";
    const std::size_t problem_count_before = config_result_.problems.size();
    std::istringstream secret_lines(read_credential_file(setting_name, path));
    if (config_result_.problems.size() > problem_count_before) return;
    std::string line;
    for (int line_number = 1; std::getline(secret_lines, line); ++line_number) {
      line.resize(std::min(line.find('\r'), line.size()));
      const auto secret_error = config::secret_validation_error(line);
      if (secret_error && line_number == 1)
        return add_path_problem(setting_name, path, "its first line " + *secret_error);
      if (!secret_error) {
        secrets.push_back(line);
      } else if (!line.empty()) {
        config_result_.warnings.push_back(make_diagnostic(
            setting_name, config::format_value(path),
            "line " + std::to_string(line_number) + " is ignored: a secret " + *secret_error));
      }
    }
    warn_if_others_can_read(setting_name, path);
  }

  // Copies the first line of sql.admin_password_file to sql.admin_password, and checks the password.
  void load_sql_admin_password() {
    const std::string& path = config_.sql.admin_password_file;
    std::string& password = config_result_.config.sql.admin_password;
    const std::string setting_name =
        path.empty() ? "sql.admin_password" : "sql.admin_password_file";
    const auto refuse = [&](const char* reason) {
      config_result_.problems.push_back(make_diagnostic(setting_name, "", reason));
    };
    if (!path.empty()) {
      if (!password.empty()) return refuse("must not be set together with sql.admin_password");
      const std::string text = read_credential_file(setting_name, path);
      password = text.substr(0, text.find_first_of("\r\n"));
      if (password.empty() && !text.empty()) return refuse("its first line is empty");
      warn_if_others_can_read(setting_name, path);
    }
    if (password.starts_with(kScramPrefix) && !is_scram_hash(password))
      return refuse("is no complete SCRAM hash; in a shell, put it in single quotes");
    if (std::ranges::any_of(password, [](char c) { return (c & 0x80) != 0; }))
      config_result_.warnings.push_back(
          make_diagnostic(setting_name, "",
                          "has characters beyond ASCII, some of which clients change. If the login "
                          "fails, give its SCRAM hash"));
  }

  // Returns a diagnostic for `setting_name` that names the file, variable or flag that set it.
  [[nodiscard]] ConfigDiagnostic make_diagnostic(const std::string& setting_name, std::string value,
                                                 std::string description) const {
    const auto location = config_result_.setting_locations.find(setting_name);
    if (location == config_result_.setting_locations.end())
      return {"", 0, setting_name, std::move(value), std::move(description)};
    return {location->second.source, location->second.line, setting_name, std::move(value),
            std::move(description)};
  }
  void add_path_problem(const std::string& setting_name, const std::string& path,
                        std::string description) {
    config_result_.problems.push_back(
        make_diagnostic(setting_name, config::format_value(path), std::move(description)));
  }

  // Loads `files` into `context`, and reports errors and warnings. Returns false after an error.
  [[nodiscard]] bool load_tls_context(tls::Context& context, const tls::PemFiles& files,
                                      tls::PeerVerification peer_verification) {
    if (const auto load_error = context.load(files, tls::Role::kServer, peer_verification)) {
      add_path_problem(load_error->setting_name, load_error->path, load_error->description);
      return false;
    }
    if (const auto warning = context.expiry_warning()) {
      config_result_.warnings.push_back(make_diagnostic(
          warning->setting_name, config::format_value(warning->path), warning->description));
    }
    warn_if_others_can_read(files.private_key.setting_name, files.private_key.path);
    return true;
  }

  void warn_if_others_can_read(const std::string& setting_name, const std::string& path) {
    std::error_code error;
    const auto permissions = std::filesystem::status(path, error).permissions();
    if (error ||
        (permissions & std::filesystem::perms::others_read) == std::filesystem::perms::none) {
      return;
    }
    config_result_.warnings.push_back(
        make_diagnostic(setting_name, config::format_value(path),
                        "can be read by every user of this machine; use chmod 600"));
  }

  [[nodiscard]] std::string read_credential_file(const std::string& setting_name,
                                                 const std::string& path) {
    errno = 0;
    std::ifstream stream(path, std::ios::binary);
    std::ostringstream text;
    if (stream) text << stream.rdbuf();
    if (!stream || text.str().empty()) {
      add_path_problem(
          setting_name, path,
          "can't be read: " + std::string(errno == 0 ? "it is empty" : std::strerror(errno)));
    }
    return text.str();
  }

  ConfigLoadResult& config_result_;
  const Config& config_;
  Credentials& credentials_;
};

}  // namespace credentials_detail

inline Settings load_settings(const Arguments& arguments, const Environment& environment,
                              const FileValidator& check_acl_file) {
  Settings settings{load_config(arguments, environment), {}};
  ConfigLoadResult& config_result = settings.config_result;
  const bool needs_credentials = config_result.action == ConfigLoadResult::Action::kRun ||
                                 config_result.action == ConfigLoadResult::Action::kCheckConfig;
  if (!needs_credentials) return settings;
  credentials_detail::CredentialsLoader(settings).load_and_validate(check_acl_file);
  if (!config_result.problems.empty())
    config_result.action = ConfigLoadResult::Action::kReportErrors;
  return settings;
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_CREDENTIALS_HPP
