// Bytes of an SQL client or of PostgreSQL. Each input is used as a first packet, as a stream of
// messages, and as the text of an error.
//
// Claims: a first packet depends only on its own bytes; a startup has the parameters that PostgreSQL
// would read, also after it was written again; the scanner finds the same messages however the
// bytes are split, and keeps no more than it may; no text can add a field to an error.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "fuzz/target.hpp"
#include "seshat/pgwire.hpp"

namespace seshat::fuzz {

namespace pgwire_target {

using pgwire::FirstPacket;
using Kind = FirstPacket::Kind;

// ---- A second reader, which shares no code with pgwire.hpp

inline std::size_t number_at(std::string_view bytes, std::size_t offset) {
  std::size_t value = 0;
  for (const char c : bytes.substr(offset, 4)) value = value * 256 + static_cast<unsigned char>(c);
  return value;
}

// nullopt: the bytes are not pairs of texts with one zero byte after them.
inline std::optional<pgwire::StartupParameters> parameters_in(std::string_view bytes) {
  const std::string texts(bytes);
  pgwire::StartupParameters parameters;
  std::size_t at = 0;
  while (at < texts.size() && texts[at] != '\0') {
    const std::string name = &texts[at];
    at += name.size() + 1;
    if (at >= texts.size()) return std::nullopt;
    parameters[name] = &texts[at];
    at += parameters[name].size() + 1;
  }
  if (at + 1 != texts.size()) return std::nullopt;
  return parameters;
}

inline FirstPacket packet_in(std::string_view bytes) {
  if (bytes.size() < 4) return {};
  const std::size_t size = number_at(bytes, 0);
  if (size < 8 || size > pgwire::kMaxFirstPacketBytes) return {Kind::kInvalid};
  if (size > bytes.size()) return {};
  const auto code = static_cast<std::uint32_t>(number_at(bytes, 4));
  const std::string body(bytes.substr(8, size - 8));
  if (code == pgwire::kTlsRequestCode) return {Kind::kTls, size};
  if (code == pgwire::kGssRequestCode) return {Kind::kGss, size};
  if (code == pgwire::kCancelRequestCode) return {Kind::kCancel, size, 0, {}, body};
  const auto parameters = parameters_in(body);
  if (code / 65536 != 3 || !parameters) return {Kind::kInvalid};
  return {Kind::kStartup, size, code, *parameters};
}

struct Message {
  char type;
  std::string_view body;
  std::size_t end;  // in the stream
};

// The complete ones. A length below 4 counts as 4.
inline std::vector<Message> messages_in(std::string_view stream) {
  std::vector<Message> messages;
  for (std::size_t at = 0; stream.size() - at >= 5; at = messages.back().end) {
    const std::size_t size = std::max<std::size_t>(number_at(stream, at + 1), 4) - 4;
    if (size > stream.size() - at - 5) break;
    messages.push_back({stream[at], stream.substr(at + 5, size), at + 5 + size});
  }
  return messages;
}

// ---- Claims

inline bool is_read_as(std::string_view bytes, const FirstPacket& expected) {
  const FirstPacket read = pgwire::parse_first_packet(Exact(bytes).view());
  return read.kind == expected.kind && read.size_bytes == expected.size_bytes &&
         read.version == expected.version && read.parameters == expected.parameters &&
         read.cancel_key == expected.cancel_key;
}

inline void check_first_packet(std::string_view input, Chance& chance) {
  FirstPacket packet = packet_in(input);
  check(is_read_as(input, packet), "the two readers disagree about a first packet");
  if (packet.size_bytes == 0) return;
  const std::string_view own = input.substr(0, packet.size_bytes);
  check(is_read_as(own, packet), "a packet depends on the bytes after it");
  check(is_read_as(own.substr(0, chance.below(own.size())), {}), "a part is not incomplete");
  if (packet.kind == Kind::kCancel) {
    check(pgwire::encode_cancel_request(packet.cancel_key) == own,
          "a cancel request changes when it is written");
  } else if (packet.kind == Kind::kStartup) {
    const std::string again = pgwire::encode_startup_message(packet.parameters, packet.version);
    packet.size_bytes = again.size();  // without repeated names
    check(is_read_as(again, packet), "a startup changes when it is written");
  }
}

inline void check_scanner(std::string_view stream, std::size_t longest_piece, Chance& chance) {
  const std::size_t kept_bytes = chance.one_in(2) ? stream.size() : chance.below(16);
  const std::vector<Message> messages = messages_in(stream);
  pgwire::MessageScanner scanner(kept_bytes);
  auto next = messages.begin();
  std::size_t received = 0;
  for (const std::string_view piece : cut(stream, longest_piece, chance)) {
    const Exact exact(piece);
    received += piece.size();
    std::string_view rest = exact.view();
    for (; scanner.try_read_next_message(rest); ++next) {
      check(next != messages.end() && next->end == received - rest.size(), "a wrong boundary");
      check(scanner.type() == next->type, "a wrong type");
      check(scanner.body() == next->body.substr(0, kept_bytes), "a wrong body");
      check(scanner.is_body_truncated() == (next->body.size() > kept_bytes), "is_cut() is wrong");
      check(scanner.is_between_messages(), "a complete message has not ended");
    }
    check(rest.empty() && scanner.body().size() <= kept_bytes, "bytes are left, or too many kept");
    const bool is_at_boundary = next != messages.begin() && next[-1].end == received;
    check(scanner.is_between_messages() == is_at_boundary, "is_between_messages() is wrong");
  }
  check(next == messages.end(), "a message was missed");
}

// Errors quote names that a client has chosen.
inline void check_error(std::string_view text) {
  const std::string error = pgwire::encode_error_or_notice("FATAL", "28000", text);
  const std::vector<Message> messages = messages_in(error);
  check(messages.size() == 1 && messages[0].end == error.size(), "an error is not one message");
  const std::string_view body = messages[0].body;
  check(std::ranges::count(body, '\0') == 5, "a text has added a field");
  check(pgwire::find_error_field(body, 'C') == "28000", "a text has changed the code");
  check(pgwire::find_error_field(body, 'M') == text.substr(0, text.find('\0')),
        "the text has changed");
}

inline void check_field(std::string_view body) {
  const std::string field(pgwire::find_error_field(Exact(body).view(), 'M'));
  const std::string fields = '\0' + std::string(body);
  check(field.empty() || fields.find('\0' + ('M' + field) + '\0') != std::string::npos,
        "a field is not in the message");
}

}  // namespace pgwire_target

void postgres_protocol(std::string_view input) {
  using namespace pgwire_target;
  Chance chance(input);
  check_first_packet(input, chance);
  const std::string_view stream = input.substr(packet_in(input).size_bytes);
  for (const std::size_t longest : {1U, 7U, 65536U}) check_scanner(stream, longest, chance);
  for (const Message& message : messages_in(stream)) check_field(message.body);
  check_error(input);
}

}  // namespace seshat::fuzz
