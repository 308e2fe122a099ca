// SPDX-License-Identifier: Apache-2.0
// seshat/tls.hpp - TLS 1.2 and 1.3 on bytes in memory, without sockets.
//
//   socket ── encrypted ──> Session::decrypt() ──> plain text ──> application
//   socket <── encrypted ── Session::encrypt() <── plain text <── application
//   socket <── handshake ── Session::pending_output()
//
// A Context holds what all connections of a port share: certificate, private key and trusted
// authorities. A Session is the state of one connection. The application reads and writes its
// socket as it would without TLS, and passes the bytes through the session.
//
// Guarantees: At least TLS 1.2; no compression, renegotiation or session resumption. Invalid data
//             ends the session with an explanation.
// Threads:    any thread may create sessions from a loaded Context. A Session belongs to one thread
//             at a time.
// Needs:      OpenSSL 1.1.1 or newer.
#ifndef SESHAT_TLS_HPP
#define SESHAT_TLS_HPP

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <ctime>
#include <fstream>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include <openssl/bio.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509.h>
#include <openssl/x509v3.h>

namespace seshat::tls {

// A PEM file that the configuration names.
struct PemFile {
  std::string setting_name;  // name of the setting that holds the path, for error messages
  std::string path;          // empty: no file
};

// The certificate and key files of one side of a TLS connection.
struct PemFiles {
  PemFile certificate;  // our certificate, optionally followed by intermediate certificates
  PemFile private_key;
  PemFile ca_certificates;  // CA certificates that verify the other side
};

// A problem with a PEM file: which file it is, and what is wrong.
struct PemFileProblem : PemFile {
  std::string description;
};

// Whether the other side of a connection must present a certificate signed by the trusted CA.
enum class PeerVerification : std::uint8_t { kNone, kOptional, kRequired };

enum class Role : std::uint8_t { kServer, kClient };

// The certificates and settings that TLS sessions share (OpenSSL's SSL_CTX).
class Context {
 public:
  // Loads the certificate, key and CA files. Checks that they exist, are PEM files, belong
  // together, and are valid today. Returns the first problem. A client needs no certificate.
  [[nodiscard]] std::optional<PemFileProblem> load(const PemFiles& files, Role role,
                                                   PeerVerification peer_verification);
  // Makes a server refuse clients whose list of ALPN protocols lacks `name`. Clients without ALPN
  // are accepted. Call this function after load(). `name` must outlive the context.
  void require_alpn_protocol(const char* name);
  // Returns a warning if certificate_expires_at_secs() was within kExpiryWarningDays at load().
  [[nodiscard]] std::optional<PemFileProblem> expiry_warning() const { return expiry_warning_; }
  // Returns the time at which handshakes begin to fail, in seconds since 1970, or 0 without a
  // certificate. That is when our certificate or one of its issuers expires, or one of the
  // authorities that verify the other side.
  [[nodiscard]] std::int64_t certificate_expires_at_secs() const {
    return certificate_expires_at_secs_;
  }
  // Verifies our own certificate against PemFiles::ca_certificates, as other nodes will. Returns
  // the reason if that fails, and nullopt otherwise.
  [[nodiscard]] std::optional<std::string> why_not_signed_by_ca() const;
  // Returns OpenSSL's SSL_CTX.
  [[nodiscard]] SSL_CTX* native_handle() const { return native_handle_.get(); }
  [[nodiscard]] Role role() const { return role_; }

  static constexpr int kExpiryWarningDays = 14;

 private:
  [[nodiscard]] std::optional<PemFileProblem> load_certificate_and_key(const PemFiles& files);
  // Loads the CA certificates from `file`, and sets how the peer's certificate is verified.
  [[nodiscard]] std::optional<PemFileProblem> load_ca_certificates(
      const PemFile& file, PeerVerification peer_verification);
  void find_expiry(const PemFiles& files, PeerVerification peer_verification);

  std::shared_ptr<SSL_CTX> native_handle_;
  Role role_ = Role::kServer;
  std::optional<PemFileProblem> expiry_warning_;
  std::int64_t certificate_expires_at_secs_ = 0;
};

// One end of a TLS connection. It encrypts and decrypts bytes in memory, and does no I/O.
class Session {
 public:
  // Creates a session. For a client, `host` is the name that the server's certificate must contain;
  // an empty `host` accepts any name.
  explicit Session(const Context& context, const std::string& host = {});
  ~Session();
  Session(const Session&) = delete;
  Session& operator=(const Session&) = delete;

  enum class Status : std::uint8_t {
    kOpen,
    kClosed,  // the other side has closed the session
    kFailed,  // the session has failed; failure_reason() says why
  };

  // Decrypts the received bytes `encrypted` into `plaintext`, starting at `plaintext_end`, and
  // advances that offset. `plaintext` is a buffer such as std::string, and grows if necessary.
  // `encrypted` may point into `plaintext`. A client begins the handshake by passing
  // an empty `encrypted`.
  template <class Bytes>
  [[nodiscard]] Status decrypt(std::string_view encrypted, Bytes& plaintext,
                               std::size_t& plaintext_end);
  // Replaces `bytes` by what must be sent: any pending_output(), followed by the encrypted `bytes`.
  // Requires is_established(). Returns false if the session has failed.
  [[nodiscard]] bool encrypt(std::string& bytes);
  // Returns the pending handshake messages and alerts. The caller must send and remove them;
  // otherwise the handshake makes no progress.
  [[nodiscard]] std::string& pending_output() { return pending_output_; }
  // Appends the TLS close_notify alert to pending_output().
  void close();

  // Returns whether the handshake is complete. Any thread may call it.
  [[nodiscard]] bool is_established() const { return is_established_; }
  // Returns whether the session was closed or has failed, so that no more data can be decrypted.
  [[nodiscard]] bool has_ended() const { return is_closed_by_peer_ || has_failed_; }
  // Returns why the session has failed, or an empty string if it has not.
  [[nodiscard]] std::string failure_reason() const {
    return has_failed_.load(std::memory_order_acquire) ? failure_reason_ : std::string();
  }

 private:
  // Continues the handshake. Returns false if it has failed.
  [[nodiscard]] bool continue_handshake();
  void fail_with_openssl_error();
  void mark_failed(std::string problem) {
    if (has_failed_) return;
    failure_reason_ = std::move(problem);
    has_failed_.store(true, std::memory_order_release);
  }

  std::unique_ptr<SSL, void (*)(SSL*)> native_handle_;
  std::string encrypted_input_;  // received bytes for OpenSSL to read
  [[maybe_unused]] std::size_t input_read_offset_ = 0;
  std::string pending_output_;
  std::atomic<bool> is_established_{false};
  std::atomic<bool> is_closed_by_peer_{false};
  std::atomic<bool> has_failed_{false};
  // Why the session has failed. It is written once, before has_failed_ is set.
  std::string failure_reason_;

  friend struct SessionBio;
};

// =================================================================================================
// Bodies
// =================================================================================================

// The largest plain text of one TLS record.
inline constexpr std::size_t kMaxRecordPlaintextBytes = 16'384;
// Buffers larger than this are freed when they are empty.
inline constexpr std::size_t kMaxIdleBufferBytes = 4096;

// ---- Files --------------------------------------------------------------------------------------

namespace detail {

// Returns the last error message of OpenSSL.
inline std::string last_openssl_error() {
  const unsigned long error = ERR_peek_last_error();
  const char* reason = ERR_reason_error_string(error);
  return reason != nullptr ? reason : "no reason given";
}

// Returns why `file` can't be read, or nullopt if it is readable and not empty.
inline std::optional<PemFileProblem> why_not_readable(const PemFile& file) {
  errno = 0;
  std::ifstream stream(file.path, std::ios::binary);
  if (stream && stream.peek() != std::ifstream::traits_type::eof()) return std::nullopt;
  const int error = errno;
  const std::string why = error == 0 ? "it is empty" : std::strerror(error);
  return PemFileProblem{file, "can't be read: " + why};
}

// Formats `time` like "2027-01-31 12:00:00 UTC".
inline std::string format_utc_time(const ASN1_TIME* time) {
  std::tm calendar_time{};
  if (ASN1_TIME_to_tm(time, &calendar_time) != 1) return "a time that can't be read";
  char text[32] = {};
  std::strftime(text, sizeof text, "%Y-%m-%d %H:%M:%S UTC", &calendar_time);
  return text;
}

// Returns an error text if the certificate has expired or is not valid yet, and nullopt otherwise.
inline std::optional<std::string> why_outside_validity_period(const X509* certificate) {
  const ASN1_TIME* not_before = X509_get0_notBefore(certificate);
  const ASN1_TIME* not_after = X509_get0_notAfter(certificate);
  if (X509_cmp_current_time(not_after) < 0) {
    return "the certificate expired on " + format_utc_time(not_after) + "; replace it";
  }
  if (X509_cmp_current_time(not_before) > 0) {
    return "the certificate is not valid before " + format_utc_time(not_before) +
           ": check the clock of this machine";
  }
  return std::nullopt;
}

// A certificate, and the file that contains it.
struct LoadedCertificate {
  X509* x509;
  const PemFile* file;
};

inline bool expires_earlier(const LoadedCertificate& a, const LoadedCertificate& b) {
  return ASN1_TIME_compare(X509_get0_notAfter(a.x509), X509_get0_notAfter(b.x509)) < 0;
}

// Returns the certificate that expires first in the chain from `certificate` through `issuers`.
// A renewed or cross-signed authority gives several chains. The one that lasts longest counts.
// NOLINTNEXTLINE(misc-no-recursion): each level has fewer issuers
inline LoadedCertificate first_to_expire(LoadedCertificate certificate,
                                         std::vector<LoadedCertificate> issuers) {
  const auto has_signed = [&](const LoadedCertificate& issuer) {
    return X509_check_issued(issuer.x509, certificate.x509) == X509_V_OK &&
           X509_verify(certificate.x509, X509_get0_pubkey(issuer.x509)) == 1;
  };
  std::vector<LoadedCertificate> signers = issuers;
  std::erase_if(signers, std::not_fn(has_signed));
  std::erase_if(issuers, has_signed);
  if (signers.empty()) return certificate;
  for (LoadedCertificate& signer : signers) signer = first_to_expire(signer, issuers);
  return std::min(certificate, std::ranges::max(signers, expires_earlier), expires_earlier);
}

// Returns whether the other side may still depend on `authority`: it has not expired, and it was not
// renewed, which keeps its key.
inline bool may_be_in_use(const LoadedCertificate& authority,
                          const std::vector<LoadedCertificate>& authorities) {
  const auto is_renewal = [&](const LoadedCertificate& other) {
    return expires_earlier(authority, other) &&
           ASN1_STRING_cmp(X509_get0_pubkey_bitstr(authority.x509),
                           X509_get0_pubkey_bitstr(other.x509)) == 0;
  };
  return X509_cmp_current_time(X509_get0_notAfter(authority.x509)) > 0 &&
         std::ranges::none_of(authorities, is_renewal);
}

// Gives OpenSSL an empty passphrase, so that an encrypted key is refused without a prompt.
inline int empty_passphrase_callback(char*, int, int, void*) { return 0; }

}  // namespace detail

inline std::optional<PemFileProblem> Context::load(const PemFiles& files, Role role,
                                                   PeerVerification peer_verification) {
  role_ = role;
  native_handle_.reset(
      SSL_CTX_new(role == Role::kServer ? TLS_server_method() : TLS_client_method()), SSL_CTX_free);
  SSL_CTX* context = native_handle_.get();
  if (context == nullptr) {
    return PemFileProblem{files.certificate,
                          "OpenSSL cannot be initialized: " + detail::last_openssl_error()};
  }
  SSL_CTX_set_min_proto_version(context, TLS1_2_VERSION);
  SSL_CTX_set_options(context, SSL_OP_NO_COMPRESSION | SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_TICKET |
                                   SSL_OP_CIPHER_SERVER_PREFERENCE);
  SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
  SSL_CTX_set_num_tickets(context, 0);
  SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS);
  SSL_CTX_set_default_passwd_cb(context, &detail::empty_passphrase_callback);
  // Allow only TLS 1.2 ciphers with forward secrecy and authenticated encryption. All TLS 1.3
  // ciphers have both.
  SSL_CTX_set_cipher_list(context, "ECDHE+AESGCM:ECDHE+CHACHA20");
  const bool has_certificate = !files.certificate.path.empty() && !files.private_key.path.empty();
  if (role == Role::kServer || has_certificate) {
    if (auto problem = load_certificate_and_key(files)) return problem;
  }
  if (auto problem = load_ca_certificates(files.ca_certificates, peer_verification)) return problem;
  if (has_certificate) find_expiry(files, peer_verification);
  return std::nullopt;
}

inline void Context::find_expiry(const PemFiles& files, PeerVerification peer_verification) {
  SSL_CTX* context = native_handle_.get();
  std::vector<detail::LoadedCertificate> authorities;
  const auto* trusted = X509_STORE_get0_objects(SSL_CTX_get_cert_store(context));
  for (int i = 0; i < sk_X509_OBJECT_num(trusted); ++i) {
    if (X509* authority = X509_OBJECT_get0_X509(sk_X509_OBJECT_value(trusted, i)))
      authorities.push_back({authority, &files.ca_certificates});
  }
  std::vector<detail::LoadedCertificate> issuers = authorities;
  STACK_OF(X509)* intermediates = nullptr;
  SSL_CTX_get0_chain_certs(context, &intermediates);
  for (int i = 0; i < sk_X509_num(intermediates); ++i)
    issuers.push_back({sk_X509_value(intermediates, i), &files.certificate});
  X509* own_certificate = SSL_CTX_get0_certificate(context);
  auto first = detail::first_to_expire({own_certificate, &files.certificate}, issuers);
  if (peer_verification != PeerVerification::kNone && !authorities.empty()) {
    for (auto& authority : authorities) authority = detail::first_to_expire(authority, issuers);
    for (const detail::LoadedCertificate& authority : authorities) {
      if (detail::may_be_in_use(authority, authorities))
        first = std::min(first, authority, detail::expires_earlier);
    }
    first = std::min(first, std::ranges::max(authorities, detail::expires_earlier),
                     detail::expires_earlier);
  }
  ERR_clear_error();
  const ASN1_TIME* not_after = X509_get0_notAfter(first.x509);
  int days_left = 0;
  int secs_left = 0;
  if (ASN1_TIME_diff(&days_left, &secs_left, nullptr, not_after) != 1) return;
  certificate_expires_at_secs_ = std::time(nullptr) + std::int64_t{days_left} * 86'400 + secs_left;
  if (days_left >= kExpiryWarningDays) return;
  const std::string what =
      first.x509 == own_certificate ? "the certificate" : "the certificate of an authority";
  expiry_warning_ =
      PemFileProblem{*first.file, what + " expires on " + detail::format_utc_time(not_after) +
                                      "; replace it, and send SIGHUP to this node"};
}

// Installs the ALPN callback. In the client's list, a length byte precedes each name (RFC 7301).
inline void Context::require_alpn_protocol(const char* name) {
  const auto select_protocol = [](SSL*, const unsigned char** chosen_protocol,
                                  unsigned char* chosen_size, const unsigned char* client_protocols,
                                  unsigned client_protocols_size, void* required_protocol) {
    for (unsigned offset = 0; offset < client_protocols_size &&
                              client_protocols[offset] < client_protocols_size - offset;
         offset += 1 + client_protocols[offset]) {
      *chosen_protocol = client_protocols + offset + 1;
      *chosen_size = client_protocols[offset];
      const std::string_view offered_protocol(reinterpret_cast<const char*>(*chosen_protocol),
                                              *chosen_size);
      if (offered_protocol == static_cast<const char*>(required_protocol)) return SSL_TLSEXT_ERR_OK;
    }
    return SSL_TLSEXT_ERR_ALERT_FATAL;
  };
  SSL_CTX_set_alpn_select_cb(native_handle_.get(), select_protocol, const_cast<char*>(name));
}

inline std::optional<PemFileProblem> Context::load_certificate_and_key(const PemFiles& files) {
  const auto& [certificate, private_key, ca_certificates] = files;
  SSL_CTX* context = native_handle_.get();
  if (auto problem = detail::why_not_readable(certificate)) return problem;
  if (auto problem = detail::why_not_readable(private_key)) return problem;
  ERR_clear_error();
  if (SSL_CTX_use_certificate_chain_file(context, certificate.path.c_str()) != 1) {
    return PemFileProblem{
        certificate, "must be a certificate in PEM format (" + detail::last_openssl_error() + ")"};
  }
  const X509* own_certificate = SSL_CTX_get0_certificate(context);
  if (auto why = detail::why_outside_validity_period(own_certificate)) {
    return PemFileProblem{certificate, *why};
  }
  ERR_clear_error();
  const bool is_key_loaded =
      SSL_CTX_use_PrivateKey_file(context, private_key.path.c_str(), SSL_FILETYPE_PEM) == 1;
  // OpenSSL loads a key of another algorithm than the certificate's without comparing the two.
  if (is_key_loaded && SSL_CTX_check_private_key(context) == 1) return std::nullopt;
  if (is_key_loaded || ERR_GET_REASON(ERR_peek_last_error()) == X509_R_KEY_VALUES_MISMATCH) {
    return PemFileProblem{private_key, "is not the key of the certificate in " + certificate.path};
  }
  return PemFileProblem{private_key, "must be a private key in PEM format, without a passphrase (" +
                                         detail::last_openssl_error() + ")"};
}

inline std::optional<PemFileProblem> Context::load_ca_certificates(
    const PemFile& file, PeerVerification peer_verification) {
  SSL_CTX* context = native_handle_.get();
  if (!file.path.empty()) {
    if (auto problem = detail::why_not_readable(file)) return problem;
    ERR_clear_error();
    if (SSL_CTX_load_verify_locations(context, file.path.c_str(), nullptr) != 1) {
      return PemFileProblem{file, "must be certificates of authorities in PEM format (" +
                                      detail::last_openssl_error() + ")"};
    }
    // The server sends the CA names, so that a client with several certificates can choose one.
    if (role_ == Role::kServer && peer_verification != PeerVerification::kNone) {
      SSL_CTX_set_client_CA_list(context, SSL_load_client_CA_file(file.path.c_str()));
    }
  }
  int verify_mode = SSL_VERIFY_NONE;
  if (peer_verification != PeerVerification::kNone) verify_mode = SSL_VERIFY_PEER;
  if (peer_verification == PeerVerification::kRequired)
    verify_mode |= SSL_VERIFY_FAIL_IF_NO_PEER_CERT;
  SSL_CTX_set_verify(context, verify_mode, nullptr);
  // Let a client trust a server's certificate directly, even if it is not a CA certificate.
  if (role_ == Role::kClient) {
    X509_VERIFY_PARAM_set_flags(SSL_CTX_get0_param(context), X509_V_FLAG_PARTIAL_CHAIN);
    if (file.path.empty()) SSL_CTX_set_default_verify_paths(context);
  }
  return std::nullopt;
}

inline std::optional<std::string> Context::why_not_signed_by_ca() const {
  STACK_OF(X509)* intermediates = nullptr;
  SSL_CTX_get0_chain_certs(native_handle_.get(), &intermediates);
  const std::unique_ptr<X509_STORE_CTX, void (*)(X509_STORE_CTX*)> verify_context(
      X509_STORE_CTX_new(), X509_STORE_CTX_free);
  X509_STORE_CTX_init(verify_context.get(), SSL_CTX_get_cert_store(native_handle_.get()),
                      SSL_CTX_get0_certificate(native_handle_.get()), intermediates);
  if (X509_verify_cert(verify_context.get()) == 1) return std::nullopt;
  return X509_verify_cert_error_string(X509_STORE_CTX_get_error(verify_context.get()));
}

// ---- A session ----------------------------------------------------------------------------------

// An OpenSSL BIO that reads a session's received bytes and writes to its pending_output_.
struct SessionBio {
  static Session& session_of(BIO* bio) { return *static_cast<Session*>(BIO_get_data(bio)); }

  static int read(BIO* bio, char* destination, std::size_t size, std::size_t* bytes_read) {
    Session& session = session_of(bio);
    BIO_clear_retry_flags(bio);
    *bytes_read = std::min(size, session.encrypted_input_.size() - session.input_read_offset_);
    if (*bytes_read == 0) {
      BIO_set_retry_read(bio);
      return 0;
    }
    std::memcpy(destination, session.encrypted_input_.data() + session.input_read_offset_,
                *bytes_read);
    session.input_read_offset_ += *bytes_read;
    return 1;
  }

  // Implements OpenSSL's BIO write callback: appends the bytes to the session's output.
  static int write(BIO* bio, const char* source, std::size_t size, std::size_t* bytes_written) {
    BIO_clear_retry_flags(bio);
    session_of(bio).pending_output_.append(source, size);
    *bytes_written = size;
    return 1;
  }

  // Handles OpenSSL's control requests for the BIO. Only a flush succeeds, and it does nothing.
  static long handle_control_request(BIO*, int command, long, void*) {
    return command == BIO_CTRL_FLUSH ? 1 : 0;
  }

  // Returns the OpenSSL BIO type that calls read(), write() and handle_control_request() above.
  static const BIO_METHOD* bio_method() {
    static const std::unique_ptr<BIO_METHOD, void (*)(BIO_METHOD*)> shared_method = [] {
      BIO_METHOD* method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "seshat");
      BIO_meth_set_read_ex(method, &read);
      BIO_meth_set_write_ex(method, &write);
      BIO_meth_set_ctrl(method, &handle_control_request);
      return std::unique_ptr<BIO_METHOD, void (*)(BIO_METHOD*)>(method, BIO_meth_free);
    }();
    return shared_method.get();
  }
};

inline Session::Session(const Context& context, const std::string& host)
    : native_handle_(SSL_new(context.native_handle()), SSL_free) {
  SSL* ssl = native_handle_.get();
  BIO* bio = ssl == nullptr ? nullptr : BIO_new(SessionBio::bio_method());
  if (bio == nullptr) {
    mark_failed("OpenSSL is out of memory");
    return;
  }
  BIO_set_data(bio, this);
  BIO_set_init(bio, 1);
  SSL_set_bio(ssl, bio, bio);  // takes ownership of `bio`
  if (context.role() == Role::kServer) {
    SSL_set_accept_state(ssl);
    return;
  }
  SSL_set_connect_state(ssl);
  if (host.empty()) return;
  // Verify `host` as an IP address if it is one, and otherwise as a DNS name. Certificates list the
  // two kinds separately.
  if (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), host.c_str()) == 1) return;
  if (SSL_set1_host(ssl, host.c_str()) != 1) mark_failed("the name " + host + " can't be checked");
  SSL_set_tlsext_host_name(ssl, host.c_str());
}

inline Session::~Session() = default;

template <class Bytes>
Session::Status Session::decrypt(std::string_view encrypted, Bytes& plaintext,
                                 std::size_t& plaintext_end) {
  if (has_failed_) return Status::kFailed;
  encrypted_input_.assign(encrypted);
  input_read_offset_ = 0;
  const bool was_established = is_established();
  bool is_ok = was_established || continue_handshake();
  while (is_ok && is_established()) {
    if (plaintext_end == plaintext.size())
      plaintext.resize(plaintext_end + kMaxRecordPlaintextBytes);
    std::size_t bytes_read = 0;
    ERR_clear_error();
    const int result = SSL_read_ex(native_handle_.get(), plaintext.data() + plaintext_end,
                                   plaintext.size() - plaintext_end, &bytes_read);
    if (result == 1) {
      plaintext_end += bytes_read;
      continue;
    }
    const int ssl_error = SSL_get_error(native_handle_.get(), result);
    is_closed_by_peer_ = ssl_error == SSL_ERROR_ZERO_RETURN;
    is_ok = is_closed_by_peer_ || ssl_error == SSL_ERROR_WANT_READ;
    if (!is_ok) fail_with_openssl_error();
    break;
  }
  // The input is no longer needed: OpenSSL keeps an incomplete record in its own buffer.
  if (encrypted_input_.capacity() > kMaxIdleBufferBytes) std::string().swap(encrypted_input_);
  // Disconnect a peer that sends too many TLS requests, such as key updates. OpenSSL's replies are
  // sent only with the next application data, so they could pile up without limit.
  if (is_ok && was_established && pending_output_.size() > kMaxIdleBufferBytes) {
    mark_failed("too many renegotiations or key updates");
    is_ok = false;
  }
  if (!is_ok) return Status::kFailed;
  return is_closed_by_peer_ ? Status::kClosed : Status::kOpen;
}

inline bool Session::continue_handshake() {
  ERR_clear_error();
  const int result = SSL_do_handshake(native_handle_.get());
  if (result == 1) {
    is_established_ = true;
    return true;
  }
  if (SSL_get_error(native_handle_.get(), result) == SSL_ERROR_WANT_READ) return true;
  fail_with_openssl_error();
  return false;
}

inline void Session::close() {
  if (!is_established() || has_failed_) return;
  ERR_clear_error();
  (void)SSL_shutdown(native_handle_.get());
}

inline bool Session::encrypt(std::string& bytes) {
  if (has_failed_) return false;
  // Reserve room for the overhead of each TLS record (22 bytes in TLS 1.3).
  pending_output_.reserve(pending_output_.size() + bytes.size() +
                          (bytes.size() / kMaxRecordPlaintextBytes + 1) * 32);
  std::size_t bytes_written = 0;
  ERR_clear_error();
  const bool is_ok = bytes.empty() || SSL_write_ex(native_handle_.get(), bytes.data(), bytes.size(),
                                                   &bytes_written) == 1;
  if (!is_ok) fail_with_openssl_error();
  bytes.clear();
  std::swap(bytes, pending_output_);
  return is_ok;
}

namespace detail {

// Returns a plain explanation of a common OpenSSL error, or else OpenSSL's own text.
inline std::string explain_tls_error(int reason, long verify_result) {
  switch (reason) {
    case SSL_R_HTTP_REQUEST:
    case SSL_R_HTTPS_PROXY_REQUEST:
    case SSL_R_WRONG_VERSION_NUMBER:
      return "received data is not TLS";
    case SSL_R_UNSUPPORTED_PROTOCOL:
    case SSL_R_VERSION_TOO_LOW:
    case SSL_R_TLSV1_ALERT_PROTOCOL_VERSION:
      return "no common version of TLS; this side supports 1.2 and 1.3";
    case SSL_R_NO_SHARED_CIPHER:
      return "no common cipher";
    case SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE:
      return "it sent no certificate, but needs one";
    case SSL_R_CERTIFICATE_VERIFY_FAILED:
      return std::string("its certificate was refused: ") +
             X509_verify_cert_error_string(verify_result);
    case SSL_R_TLSV1_ALERT_UNKNOWN_CA:
      return "it refused our certificate, because it does not know the authority that signed it";
    case SSL_R_SSLV3_ALERT_BAD_CERTIFICATE:
    case SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED:
    case SSL_R_SSLV3_ALERT_CERTIFICATE_UNKNOWN:
      return "it refused our certificate";
#ifdef SSL_R_TLSV13_ALERT_CERTIFICATE_REQUIRED
    case SSL_R_TLSV13_ALERT_CERTIFICATE_REQUIRED:
      return "it requires a certificate";
#endif
    default:
      return last_openssl_error();
  }
}

}  // namespace detail

inline void Session::fail_with_openssl_error() {
  const int reason = ERR_GET_REASON(ERR_peek_last_error());
  mark_failed(detail::explain_tls_error(reason, SSL_get_verify_result(native_handle_.get())));
}

}  // namespace seshat::tls

#endif  // SESHAT_TLS_HPP
