// Runs every script of scripts.txt, and compares the bytes of its reply with those of Redis 7.4.
// redis.call() gets the replies of that server, too, so that only the language and its libraries count.
//
// scripts.resp has the recorded requests and replies. To record them again, start a Redis 7.4 with
// `--unixsocket FILE`, and run `SESHAT_RECORD_REDIS=FILE make test/script/redis_comparison`.
#ifdef SESHAT_WITH_LUA

#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cstddef>
#include <cstdlib>
#include <cstring>
#include <fstream>
#include <sstream>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/script/interpreter.hpp"
#include "seshat/resp.hpp"
#include "support/catch.hpp"

namespace seshat::redis_comparison_test {

constexpr const char* kRecording = "tests/unit/script/scripts.resp";

// To a real server, whose requests and replies it records.
class Connection {
 public:
  explicit Connection(const char* path) {
    sockaddr_un address{};
    address.sun_family = AF_UNIX;
    std::strncpy(address.sun_path, path, sizeof(address.sun_path) - 1);
    REQUIRE(::connect(socket_, reinterpret_cast<sockaddr*>(&address), sizeof(address)) == 0);
    recording_.open(kRecording, std::ios::binary);
  }
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;
  ~Connection() { ::close(socket_); }

  // Returns the reply as it was sent.
  std::string ask(const std::string& request) {
    REQUIRE(::write(socket_, request.data(), request.size()) ==
            static_cast<ssize_t>(request.size()));
    std::string reply;
    resp::ReplyParser parser(resp::Limits::none());
    std::size_t parsed = 0;
    while (parser.parse(std::string_view(reply).substr(parsed)) == resp::Status::kIncomplete) {
      parsed += parser.consumed();
      std::array<char, 65536> bytes{};
      const ssize_t size = ::read(socket_, bytes.data(), bytes.size());
      REQUIRE(size > 0);
      reply.append(bytes.data(), static_cast<std::size_t>(size));
    }
    recording_ << request << reply;
    return reply;
  }

 private:
  int socket_ = ::socket(AF_UNIX, SOCK_STREAM, 0);
  std::ofstream recording_;
};

class Redis final : public script::ScriptHost {
 public:
  Redis() {
    if (const char* path = std::getenv("SESHAT_RECORD_REDIS")) real_.emplace(path);
    recorded_ = (std::ostringstream() << std::ifstream(kRecording, std::ios::binary).rdbuf()).str();
    rest_ = recorded_;
  }
  std::string ask(std::span<const std::string_view> args) {
    std::string request;
    resp::append_command(request, args);
    if (real_) return real_->ask(request);
    REQUIRE(take(request.size()) == request);  // or else the recording is outdated
    resp::ReplyParser parser(resp::Limits::none());
    REQUIRE(parser.parse(rest_) == resp::Status::kComplete);
    return take(parser.consumed());
  }
  bool run_command(std::span<const std::string_view> args, resp::Protocol /*protocol*/,
                   std::string& reply) override {
    reply = ask(args);
    return true;
  }

 private:
  std::string take(std::size_t size) {
    std::string bytes(rest_.substr(0, size));
    rest_.remove_prefix(bytes.size());
    return bytes;
  }

  std::optional<Connection> real_;
  std::string recorded_;
  std::string_view rest_;
};

TEST_CASE("scripts have the same replies as in Redis 7.4", "[script]") {
  Redis redis;
  script::Interpreter lua;
  std::ifstream scripts("tests/unit/script/scripts.txt");
  REQUIRE(scripts);
  std::size_t compared = 0;
  for (std::string body; std::getline(scripts, body);) {
    if (body.empty() || body.starts_with('#')) continue;
    INFO(body);
    const std::vector<std::string_view> keys = {"k1", "k2"};
    const std::vector<std::string_view> args = {"a1", "2", ""};
    const std::vector<std::string_view> request = {"EVAL", body, "2", "k1", "k2", "a1", "2", ""};
    redis.ask(std::vector<std::string_view>{"FLUSHALL"});
    const std::string expected = redis.ask(request);
    redis.ask(std::vector<std::string_view>{"FLUSHALL"});
    std::string reply;
    resp::Writer writer(reply, resp::Protocol::kResp2);
    const script::StopReason stopped =
        lua.run({sha1_hex(body), body, keys, args}, {}, redis, writer);
    CHECK(stopped == script::StopReason::kNone);
    CHECK(reply == expected);
    ++compared;
  }
  CHECK(compared > 200);
}

}  // namespace seshat::redis_comparison_test

#endif  // SESHAT_WITH_LUA
