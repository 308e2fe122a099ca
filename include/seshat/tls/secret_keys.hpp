// SPDX-License-Identifier: Apache-2.0
// seshat/tls/secret_keys.hpp - turns a shared secret into certificates for mutual TLS.
//
//   secret ── scrypt ──┬──> the authority's key (P-256) ── signs ──> a certificate for a random key
//                      └──> the key of proof_for()
//
// Every program with the secret derives the same authority, so they accept each other's
// certificates. Nothing is stored. The certificates are valid from 1970 to 9999, whatever the clock
// says.
//
// Anyone who connects gets a certificate, and can test guesses of the secret against it. scrypt
// makes each guess expensive, but only a random secret is safe. The salt is fixed, because new
// nodes share nothing else. All constants here are part of the peer protocol.
//
// Threads: any. Needs: OpenSSL 1.1.1 or newer.
#ifndef SESHAT_TLS_SECRET_KEYS_HPP
#define SESHAT_TLS_SECRET_KEYS_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/pem.h>
#include <openssl/rand.h>
#include <openssl/x509v3.h>

namespace seshat::tls {

// What a program derives from one secret.
struct SecretKeys {
  // The name in `certificate`. No real host has it (RFC 2606).
  static constexpr const char* kHostName = "seshat-secret.invalid";

  // Takes 32 MB of memory, and about 0.1 s. Returns nullopt if OpenSSL fails.
  [[nodiscard]] static std::optional<SecretKeys> derive(std::string_view secret);

  // Returns a proof that the owner of a certificate knows the secret: an HMAC of its public key.
  // The proof is useless without the private key. Returns "" if the certificate is malformed.
  [[nodiscard]] std::string proof_for(std::string_view pem_certificate) const;

  // These three are in PEM format.
  std::string ca_certificate;
  std::string certificate;
  std::string private_key;
  std::string proof_key;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace secret_keys_detail {

template <class T>
using Owned = std::unique_ptr<T, void (*)(T*)>;

inline constexpr std::size_t kKeyBytes = 32;

// Returns the P-256 key with this private number. It is parsed from DER (RFC 5915), because all
// versions of OpenSSL then compute the public key.
inline Owned<EVP_PKEY> make_key(std::span<const unsigned char, kKeyBytes> private_number) {
  std::string der = "\x30\x31\x02\x01\x01\x04\x20";
  der.append(reinterpret_cast<const char*>(private_number.data()), kKeyBytes);
  der[der.size() - kKeyBytes] &= 0x7f;  // the number must be below the order of the curve
  der += "\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
  const auto* bytes = reinterpret_cast<const unsigned char*>(der.data());
  return {d2i_PrivateKey(EVP_PKEY_EC, nullptr, &bytes, static_cast<long>(der.size())),
          EVP_PKEY_free};
}

// Returns an unsigned certificate, or null. Without an `issuer`, it is that of an authority. All
// authorities have the same name; their key identifiers tell them apart.
inline Owned<X509> make_certificate(EVP_PKEY* key, X509* issuer) {
  Owned<X509> owned(X509_new(), X509_free);
  X509* certificate = owned.get();
  const bool is_authority = issuer == nullptr;
  if (is_authority) issuer = certificate;
  const std::string name = is_authority ? "Seshat cluster secret" : SecretKeys::kHostName;
  const auto add_extension = [&](int id, const std::string& value) {
    X509V3_CTX context{};
    X509V3_set_ctx(&context, issuer, certificate, nullptr, nullptr, 0);
    const Owned<X509_EXTENSION> extension(
        X509V3_EXT_nconf_nid(nullptr, &context, id, value.c_str()), X509_EXTENSION_free);
    return extension && X509_add_ext(certificate, extension.get(), -1) == 1;
  };
  const bool ok = owned && X509_set_version(certificate, 2) == 1 &&
                  X509_set_pubkey(certificate, key) == 1 &&
                  ASN1_INTEGER_set(X509_get_serialNumber(certificate), is_authority ? 1 : 2) == 1 &&
                  ASN1_TIME_set_string(X509_getm_notBefore(certificate), "700101000000Z") == 1 &&
                  ASN1_TIME_set_string(X509_getm_notAfter(certificate), "99991231235959Z") == 1 &&
                  X509_NAME_add_entry_by_txt(X509_get_subject_name(certificate), "CN", MBSTRING_ASC,
                                             reinterpret_cast<const unsigned char*>(name.c_str()),
                                             -1, -1, 0) == 1 &&
                  X509_set_issuer_name(certificate, X509_get_subject_name(issuer)) == 1 &&
                  add_extension(NID_subject_key_identifier, "hash") &&
                  (is_authority ? add_extension(NID_basic_constraints, "critical,CA:true")
                                : add_extension(NID_authority_key_identifier, "keyid:always") &&
                                      add_extension(NID_subject_alt_name, "DNS:" + name));
  if (!ok) owned.reset();
  return owned;
}

// Returns what one of OpenSSL's PEM_write_bio functions writes, or "" if it fails.
std::string to_pem(auto write, auto... arguments) {
  const Owned<BIO> bio(BIO_new(BIO_s_mem()), BIO_free_all);
  if (!bio || write(bio.get(), arguments...) != 1) return {};
  std::string text(BIO_ctrl_pending(bio.get()), '\0');
  return BIO_read(bio.get(), text.data(), static_cast<int>(text.size())) > 0 ? text : "";
}

}  // namespace secret_keys_detail

inline std::optional<SecretKeys> SecretKeys::derive(std::string_view secret) {
  namespace detail = secret_keys_detail;
  using detail::kKeyBytes;
  constexpr std::string_view kSalt = "seshat peer keys 1";
  constexpr std::uint64_t kCost = 1 << 15;
  constexpr std::uint64_t kBlockSize = 8;
  constexpr std::uint64_t kMaxMemoryBytes = 64 << 20;
  std::array<unsigned char, 2 * kKeyBytes> derived{};
  std::array<unsigned char, kKeyBytes> random{};
  if (EVP_PBE_scrypt(secret.data(), secret.size(),
                     reinterpret_cast<const unsigned char*>(kSalt.data()), kSalt.size(), kCost,
                     kBlockSize, 1, kMaxMemoryBytes, derived.data(), derived.size()) != 1 ||
      RAND_priv_bytes(random.data(), kKeyBytes) != 1)
    return std::nullopt;
  const auto ca_key = detail::make_key(std::span(derived).first<kKeyBytes>());
  const auto own_key = detail::make_key(random);
  if (!ca_key || !own_key) return std::nullopt;
  const auto ca = detail::make_certificate(ca_key.get(), nullptr);
  if (!ca || X509_sign(ca.get(), ca_key.get(), EVP_sha256()) <= 0) return std::nullopt;
  const auto own = detail::make_certificate(own_key.get(), ca.get());
  if (!own || X509_sign(own.get(), ca_key.get(), EVP_sha256()) <= 0) return std::nullopt;
  SecretKeys keys{detail::to_pem(PEM_write_bio_X509, ca.get()),
                  detail::to_pem(PEM_write_bio_X509, own.get()),
                  detail::to_pem(PEM_write_bio_PrivateKey, own_key.get(), nullptr, nullptr, 0,
                                 nullptr, nullptr),
                  std::string(derived.begin() + kKeyBytes, derived.end())};
  if (keys.ca_certificate.empty() || keys.certificate.empty() || keys.private_key.empty())
    return std::nullopt;
  return keys;
}

inline std::string SecretKeys::proof_for(std::string_view pem_certificate) const {
  using secret_keys_detail::Owned;
  const Owned<BIO> bio(
      BIO_new_mem_buf(pem_certificate.data(), static_cast<int>(pem_certificate.size())),
      BIO_free_all);
  const Owned<X509> parsed(
      bio ? PEM_read_bio_X509_AUX(bio.get(), nullptr, nullptr, nullptr) : nullptr, X509_free);
  std::array<unsigned char, 32> key_hash{};
  std::array<unsigned char, 32> proof{};
  if (!parsed || X509_pubkey_digest(parsed.get(), EVP_sha256(), key_hash.data(), nullptr) != 1 ||
      HMAC(EVP_sha256(), proof_key.data(), static_cast<int>(proof_key.size()), key_hash.data(),
           key_hash.size(), proof.data(), nullptr) == nullptr)
    return {};
  return {proof.begin(), proof.end()};
}

}  // namespace seshat::tls

#endif  // SESHAT_TLS_SECRET_KEYS_HPP
