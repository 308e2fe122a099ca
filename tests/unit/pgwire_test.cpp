#include "seshat/pgwire.hpp"

#include <cstddef>
#include <string>
#include <string_view>

#include "support/catch.hpp"

namespace seshat::pgwire_test {
namespace {

using pgwire::MessageBuilder;
using pgwire::parse_first_packet;
using Kind = pgwire::FirstPacket::Kind;
using namespace std::string_literals;

TEST_CASE("a message has its type, a length that counts itself, and its body", "[pgwire]") {
  CHECK(MessageBuilder().add_cstring("SELECT 1").to_message('Q') == "Q\0\0\0\15SELECT 1\0"s);
  CHECK(MessageBuilder().add_cstring("a\0b"s).to_message('Q') == "Q\0\0\0\6a\0"s);
}

TEST_CASE("a startup packet is incomplete until its last byte has arrived", "[pgwire]") {
  const pgwire::StartupParameters parameters = {{"user", "ann"}, {"options", ""}};
  const std::string bytes = pgwire::encode_startup_message(parameters);
  for (std::size_t size = 0; size < bytes.size(); ++size) {
    CHECK(parse_first_packet(bytes.substr(0, size)).kind == Kind::kIncomplete);
  }
  const pgwire::FirstPacket packet = parse_first_packet(bytes + "more");
  CHECK(packet.kind == Kind::kStartup);
  CHECK(packet.size_bytes == bytes.size());
  CHECK(packet.parameters == parameters);
}

TEST_CASE("requests for TLS and to cancel are first packets, too", "[pgwire]") {
  CHECK(parse_first_packet("\0\0\0\10\x04\xd2\x16\x2f"s).kind == Kind::kTls);
  CHECK(parse_first_packet(pgwire::encode_cancel_request("12345678")).cancel_key == "12345678");
}

TEST_CASE("other protocols and malformed startups are invalid", "[pgwire]") {
  const MessageBuilder version = MessageBuilder().add_integer(pgwire::kProtocolVersion3, 4);
  for (const std::string& bytes :
       {"*1\r\n$4\r\nPING\r\n"s, "GET / HTTP/1.1\r\n"s, "\0\0\0\4"s,
        pgwire::encode_startup_message({}, 2U << 16),
        MessageBuilder(version).add_cstring("user").add_bytes("ann").to_startup_packet(),
        MessageBuilder(version).add_cstring("").add_cstring("user").to_startup_packet()}) {
    CAPTURE(bytes);
    CHECK(parse_first_packet(bytes).kind == Kind::kInvalid);
  }
}

TEST_CASE("the fields of an error are found by their names", "[pgwire]") {
  const std::string body = pgwire::encode_error_or_notice("FATAL", "57P03", "not now")
                               .substr(pgwire::kMessageHeaderBytes);
  CHECK(pgwire::find_error_field(body, 'C') == "57P03");
  CHECK(pgwire::find_error_field(body, 'M') == "not now");
  CHECK(pgwire::find_error_field(body, 'H').empty());
}

TEST_CASE("a scanner finds the same messages however the stream is split", "[pgwire]") {
  const std::string stream = MessageBuilder().add_bytes("a long row").to_message('D') +
                             MessageBuilder().to_message('1') +
                             MessageBuilder().add_bytes("I").to_message('Z');
  for (std::size_t step = 1; step <= stream.size(); ++step) {
    pgwire::MessageScanner scanner(4);
    std::string found;
    for (std::size_t at = 0; at < stream.size(); at += step) {
      for (std::string_view part = std::string_view(stream).substr(at, step);
           scanner.try_read_next_message(part);) {
        found += scanner.type() + std::string(scanner.body()) +
                 (scanner.is_body_truncated() ? "...," : ",");
      }
    }
    CHECK(found == "Da lo...,1,ZI,");
    CHECK(scanner.is_between_messages());
  }
}

}  // namespace
}  // namespace seshat::pgwire_test
