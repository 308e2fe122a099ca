// Runs every script of scripts.txt here and in a real redis-server, and compares the bytes of the
// replies. redis.call() asks that server, too, so that only the language and its libraries count.
//
// Without redis-server 7.4, the test is skipped.
#ifdef SESHAT_WITH_LUA

#include <signal.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cstddef>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/resp.hpp"
#include "seshat/script/interpreter.hpp"
#include "support/catch.hpp"
#include "support/eventually.hpp"
#include "support/skips.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::redis_comparison_test {

// A redis-server without files, on a Unix socket.
class RedisServer {
 public:
  RedisServer() : socket_path_((dir_.path() / "socket").string()) {
    process_ = fork();
    if (process_ != 0) return;
    const std::string log = (dir_.path() / "log").string();
    // `make redis-test` installs the first one. Debian's redis-tools has the server, too, but only under another name.
    for (const char* program :
         {"build/servers/redis-7.4/bin/redis-server", "redis-server", "redis-check-rdb"}) {
      execlp(program, "redis-server", "--port", "0", "--unixsocket", socket_path_.c_str(), "--save",
             "", "--logfile", log.c_str(), nullptr);
    }
    _exit(127);
  }
  RedisServer(const RedisServer&) = delete;
  RedisServer& operator=(const RedisServer&) = delete;
  ~RedisServer() {
    if (!has_ended_) {
      kill(process_, SIGKILL);
      waitpid(process_, nullptr, 0);
    }
  }
  // Returns -1 if there is no redis-server.
  [[nodiscard]] int connect() {
    sockaddr_un address{};
    address.sun_family = AF_UNIX;
    std::strncpy(address.sun_path, socket_path_.c_str(), sizeof(address.sun_path) - 1);
    int connected = -1;
    REQUIRE(tests::eventually([&] {
      const int socket = ::socket(AF_UNIX, SOCK_STREAM, 0);
      if (::connect(socket, reinterpret_cast<sockaddr*>(&address), sizeof(address)) == 0) {
        connected = socket;
        return true;
      }
      ::close(socket);
      has_ended_ = waitpid(process_, nullptr, WNOHANG) == process_;
      return has_ended_;
    }));
    return connected;
  }

 private:
  tests::TemporaryDir dir_;
  std::string socket_path_;
  pid_t process_ = 0;
  bool has_ended_ = false;
};

class Connection {
 public:
  explicit Connection(int socket) : socket_(socket) {}
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;
  ~Connection() { ::close(socket_); }

  // Returns the reply as it was sent.
  std::string ask(std::span<const std::string_view> args) {
    std::string request;
    resp::append_command(request, args);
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
    return reply;
  }

 private:
  int socket_;
};

class AskRedis final : public script::Commands {
 public:
  explicit AskRedis(Connection& connection) : connection_(connection) {}
  bool call(std::span<const std::string_view> args, resp::Protocol /*protocol*/,
            std::string& reply) override {
    reply = connection_.ask(args);
    return true;
  }

 private:
  Connection& connection_;
};

TEST_CASE("scripts have the same replies as in Redis 7.4", "[script]") {
  RedisServer server;
  const int socket = server.connect();
  if (tests::skips(socket < 0 ? std::optional("there is no redis-server") : std::nullopt)) return;
  Connection redis(socket);
  const std::string info = redis.ask(std::vector<std::string_view>{"INFO", "server"});
  const bool is_7_4 = info.find("redis_version:7.4.") != std::string::npos;
  if (tests::skips(is_7_4 ? std::nullopt : std::optional("redis-server is not version 7.4")))
    return;
  AskRedis commands(redis);
  script::Interpreter lua;
  std::ifstream scripts(std::filesystem::path(__FILE__).parent_path() / "scripts.txt");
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
    const script::Stop stopped = lua.run({sha1_hex(body), body, keys, args}, {}, commands, writer);
    CHECK(stopped == script::Stop::kNone);
    CHECK(reply == expected);
    ++compared;
  }
  CHECK(compared > 200);
}

}  // namespace seshat::redis_comparison_test

#endif  // SESHAT_WITH_LUA
