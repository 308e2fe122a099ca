// SPDX-License-Identifier: Apache-2.0
// seshat/pgwire.hpp - messages of the PostgreSQL protocol, version 3.
//
//   first packet    length (4)  code (4)  ...     a startup, TLS or cancel request
//   message         type (1)  length (4)  body    each length includes its own 4 bytes
//
//   std::string query = pgwire::MessageBuilder().add_cstring("SELECT 1").to_message('Q');
//
// See https://www.postgresql.org/docs/current/protocol-message-formats.html.
//
// Guarantees: no function trusts a length, and none throws because of its input.
// Threads:    none inside.
// Copy:       this file alone; it needs only the standard library.
#ifndef SESHAT_PGWIRE_HPP
#define SESHAT_PGWIRE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>

namespace seshat::pgwire {

inline constexpr std::size_t kMessageHeaderBytes = 5;        // a message's type byte and length
inline constexpr std::size_t kMaxFirstPacketBytes = 10'000;  // as in PostgreSQL
inline constexpr std::uint32_t kProtocolVersion3 = 3U << 16;
inline constexpr std::uint32_t kCancelRequestCode = 80877102;
inline constexpr std::uint32_t kTlsRequestCode = 80877103;
inline constexpr std::uint32_t kGssRequestCode = 80877104;

using StartupParameters = std::map<std::string, std::string>;

// ---- Writing ------------------------------------------------------------------------------------

// Builds the body of a message, field by field.
class MessageBuilder {
 public:
  // Appends `value` as a big-endian integer of `size_bytes` bytes.
  MessageBuilder& add_integer(std::uint64_t value, std::size_t size_bytes) {
    while (size_bytes-- > 0) body_ += static_cast<char>(value >> (8 * size_bytes));
    return *this;
  }
  MessageBuilder& add_bytes(std::string_view bytes) {
    body_ += bytes;
    return *this;
  }
  // Appends `text` and a terminating zero byte. `text` is cut off at its first zero byte, if any.
  MessageBuilder& add_cstring(std::string_view text) {
    return add_bytes(text.substr(0, text.find('\0'))).add_integer(0, 1);
  }

  // Returns the body with a length prefix but no type byte. Startup packets have this format.
  [[nodiscard]] std::string to_startup_packet() const {
    return MessageBuilder().add_integer(body_.size() + 4, 4).body_ + body_;
  }
  // Returns the complete message: the byte `type`, the length, and this body.
  [[nodiscard]] std::string to_message(char type) const { return type + to_startup_packet(); }

 private:
  std::string body_;
};

// Encodes a StartupMessage, with which a client opens a session.
[[nodiscard]] inline std::string encode_startup_message(const StartupParameters& parameters,
                                                        std::uint32_t version = kProtocolVersion3) {
  MessageBuilder body;
  body.add_integer(version, 4);
  for (const auto& [name, value] : parameters) body.add_cstring(name).add_cstring(value);
  return body.add_integer(0, 1).to_startup_packet();
}

// Returns a CancelRequest. `cancel_key` is the body of the session's BackendKeyData.
[[nodiscard]] inline std::string encode_cancel_request(std::string_view cancel_key) {
  return MessageBuilder()
      .add_integer(kCancelRequestCode, 4)
      .add_bytes(cancel_key)
      .to_startup_packet();
}

// Returns an ErrorResponse, or a NoticeResponse if `severity` is "WARNING".
[[nodiscard]] inline std::string encode_error_or_notice(std::string_view severity,
                                                        std::string_view sqlstate,
                                                        std::string_view text) {
  MessageBuilder body;
  body.add_bytes("S")
      .add_cstring(severity)
      .add_bytes("V")
      .add_cstring(severity)
      .add_bytes("C")
      .add_cstring(sqlstate);
  return body.add_bytes("M").add_cstring(text).add_integer(0, 1).to_message(
      severity == "WARNING" ? 'N' : 'E');
}

// ---- Reading ------------------------------------------------------------------------------------

// Reads the fields of a message body. Once a field is missing, all later ones are empty or 0.
class Reader {
 public:
  explicit Reader(std::string_view body) : unread_bytes_(body) {}

  std::string_view read_bytes(std::size_t size_bytes) {
    has_failed_ = has_failed_ || size_bytes > unread_bytes_.size();
    if (has_failed_) unread_bytes_ = {};
    const std::string_view bytes = unread_bytes_.substr(0, size_bytes);
    unread_bytes_.remove_prefix(bytes.size());
    return bytes;
  }
  std::uint64_t read_integer(std::size_t size_bytes) {
    std::uint64_t value = 0;
    for (const char c : read_bytes(size_bytes)) value = value << 8 | static_cast<unsigned char>(c);
    return value;
  }
  std::string_view read_cstring() {
    const std::string_view text = read_bytes(unread_bytes_.find('\0'));
    read_bytes(1);
    return text;
  }
  [[nodiscard]] std::string_view unread_bytes() const { return unread_bytes_; }
  [[nodiscard]] bool has_failed() const { return has_failed_; }

 private:
  std::string_view unread_bytes_;
  bool has_failed_ = false;
};

// Returns a field of an error or a notice. Returns "" if the field is missing. `field_type` is 'C'
// for the SQLSTATE, and 'M' for the message.
[[nodiscard]] inline std::string_view find_error_field(std::string_view body, char field_type) {
  Reader in(body);
  for (std::string_view field = in.read_cstring(); !field.empty(); field = in.read_cstring()) {
    if (field.front() == field_type) return field.substr(1);
  }
  return {};
}

// The packet with which a PostgreSQL client begins: a startup, encryption or cancel request.
struct FirstPacket {
  enum class Kind : std::uint8_t { kIncomplete, kInvalid, kTls, kGss, kCancel, kStartup };

  Kind kind = Kind::kIncomplete;
  // The size of the whole packet, including its length field.
  std::size_t size_bytes = 0;
  std::uint32_t version = 0;  // the protocol version of a StartupMessage
  // The parameters of a StartupMessage. If a name occurs twice, the last value wins.
  StartupParameters parameters = {};
  std::string cancel_key = {};  // the BackendKeyData in a CancelRequest
};

// Parses the first packet of a connection. The result has the kind kIncomplete if more input is
// needed.
[[nodiscard]] inline FirstPacket parse_first_packet(std::string_view input) {
  using Kind = FirstPacket::Kind;
  Reader length_reader(input);
  const std::size_t size_bytes = length_reader.read_integer(4);
  if (length_reader.has_failed()) return {};
  if (size_bytes < 8 || size_bytes > kMaxFirstPacketBytes) return {Kind::kInvalid};
  if (input.size() < size_bytes) return {};
  Reader in(input.substr(4, size_bytes - 4));
  const auto version_or_request_code = static_cast<std::uint32_t>(in.read_integer(4));
  if (version_or_request_code == kCancelRequestCode)
    return {Kind::kCancel, size_bytes, 0, {}, std::string(in.unread_bytes())};
  if (version_or_request_code == kTlsRequestCode) return {Kind::kTls, size_bytes};
  if (version_or_request_code == kGssRequestCode) return {Kind::kGss, size_bytes};
  FirstPacket packet{Kind::kStartup, size_bytes, version_or_request_code};
  for (std::string_view name = in.read_cstring(); !name.empty(); name = in.read_cstring()) {
    packet.parameters[std::string(name)] = in.read_cstring();
  }
  if (version_or_request_code >> 16 != 3 || in.has_failed() || !in.unread_bytes().empty())
    return {Kind::kInvalid};
  return packet;
}

// Splits a byte stream into PostgreSQL protocol messages. The bytes may arrive in chunks of any
// size.
class MessageScanner {
 public:
  // Creates a scanner that keeps only the first `max_kept_body_bytes` of each message body.
  explicit MessageScanner(std::size_t max_kept_body_bytes)
      : max_kept_body_bytes_(max_kept_body_bytes) {}

  // Consumes `input` up to the end of the next message. Returns whether the message is complete.
  [[nodiscard]] bool try_read_next_message(std::string_view& input) {
    if (header_.size() == kMessageHeaderBytes && remaining_body_bytes_ == 0) header_.clear();
    if (header_.size() < kMessageHeaderBytes) {
      header_ += take_prefix(input, kMessageHeaderBytes - header_.size());
      if (header_.size() < kMessageHeaderBytes) return false;
      remaining_body_bytes_ = declared_body_bytes();
      body_.clear();
    }
    const std::string_view body_part = take_prefix(input, remaining_body_bytes_);
    remaining_body_bytes_ -= body_part.size();
    body_ += body_part.substr(0, max_kept_body_bytes_ - body_.size());
    return remaining_body_bytes_ == 0;
  }

  // These three functions describe the message that try_read_next_message() has completed.
  [[nodiscard]] char type() const { return header_.empty() ? '\0' : header_.front(); }
  [[nodiscard]] std::string_view body() const { return body_; }
  // Returns whether body() holds only the beginning of the message's body.
  [[nodiscard]] bool is_body_truncated() const { return declared_body_bytes() > body_.size(); }
  // Returns whether the stream is at a message boundary, where another message could be inserted.
  [[nodiscard]] bool is_between_messages() const {
    return header_.empty() || (header_.size() == kMessageHeaderBytes && remaining_body_bytes_ == 0);
  }

 private:
  static std::string_view take_prefix(std::string_view& input, std::size_t size_bytes) {
    const std::string_view prefix = input.substr(0, size_bytes);
    input.remove_prefix(prefix.size());
    return prefix;
  }
  [[nodiscard]] std::size_t declared_body_bytes() const {
    return std::max<std::size_t>(Reader(std::string_view(header_).substr(1)).read_integer(4), 4) -
           4;
  }

  std::size_t max_kept_body_bytes_;
  std::string header_;
  std::string body_;
  std::size_t remaining_body_bytes_ = 0;
};

}  // namespace seshat::pgwire

#endif  // SESHAT_PGWIRE_HPP
