#include "seshat/pgwire.hpp"

#include <cstddef>
#include <string>
#include <string_view>

#include "support/catch.hpp"

namespace seshat::pgwire_test {
namespace {

using pgwire::Body;
using pgwire::first_packet;
using Kind = pgwire::FirstPacket::Kind;
using namespace std::string_literals;

TEST_CASE("a message has its type, a length that counts itself, and its body", "[pgwire]") {
  CHECK(Body().text("SELECT 1").message('Q') == "Q\0\0\0\15SELECT 1\0"s);
  CHECK(Body().text("a\0b"s).message('Q') == "Q\0\0\0\6a\0"s);
}

TEST_CASE("a startup packet is incomplete until its last byte has arrived", "[pgwire]") {
  const pgwire::Parameters parameters = {{"user", "ann"}, {"options", ""}};
  const std::string bytes = pgwire::startup(parameters);
  for (std::size_t size = 0; size < bytes.size(); ++size) {
    CHECK(first_packet(bytes.substr(0, size)).kind == Kind::kIncomplete);
  }
  const pgwire::FirstPacket packet = first_packet(bytes + "more");
  CHECK(packet.kind == Kind::kStartup);
  CHECK(packet.size_bytes == bytes.size());
  CHECK(packet.parameters == parameters);
}

TEST_CASE("requests for TLS and to cancel are first packets, too", "[pgwire]") {
  CHECK(first_packet("\0\0\0\10\x04\xd2\x16\x2f"s).kind == Kind::kTls);
  CHECK(first_packet(pgwire::cancel("12345678")).cancel_key == "12345678");
}

TEST_CASE("other protocols and malformed startups are invalid", "[pgwire]") {
  const Body version = Body().number(pgwire::kVersion3, 4);
  for (const std::string& bytes :
       {"*1\r\n$4\r\nPING\r\n"s, "GET / HTTP/1.1\r\n"s, "\0\0\0\4"s, pgwire::startup({}, 2U << 16),
        Body(version).text("user").bytes("ann").packet(),
        Body(version).text("").text("user").packet()}) {
    CAPTURE(bytes);
    CHECK(first_packet(bytes).kind == Kind::kInvalid);
  }
}

TEST_CASE("the fields of an error are found by their names", "[pgwire]") {
  const std::string body = pgwire::error("FATAL", "57P03", "not now").substr(pgwire::kHeadBytes);
  CHECK(pgwire::field_of(body, 'C') == "57P03");
  CHECK(pgwire::field_of(body, 'M') == "not now");
  CHECK(pgwire::field_of(body, 'H').empty());
}

TEST_CASE("a scanner finds the same messages however the stream is split", "[pgwire]") {
  const std::string stream = Body().bytes("a long row").message('D') + Body().message('1') +
                             Body().bytes("I").message('Z');
  for (std::size_t step = 1; step <= stream.size(); ++step) {
    pgwire::Scanner scanner(4);
    std::string found;
    for (std::size_t at = 0; at < stream.size(); at += step) {
      for (std::string_view part = std::string_view(stream).substr(at, step); scanner.next(part);) {
        found +=
            scanner.type() + std::string(scanner.body()) + (scanner.is_truncated() ? "...," : ",");
      }
    }
    CHECK(found == "Da lo...,1,ZI,");
    CHECK(scanner.is_between_messages());
  }
}

}  // namespace
}  // namespace seshat::pgwire_test
