// A toy Redis server: SET and GET for redis-cli and any client library.
//
// resp.hpp parses requests and writes replies; the sockets are plain POSIX.
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>
#include <seshat/resp.hpp>

#include <map>
#include <mutex>
#include <string>
#include <thread>

namespace resp = seshat::resp;

std::map<std::string, std::string, std::less<>> values;
std::mutex mutex;  // guards `values`

void execute(std::span<const std::string_view> args, resp::Writer reply) {
  const std::lock_guard lock(mutex);
  std::string name(args[0]);
  for (char& c : name) c = static_cast<char>(std::toupper(c));
  if (name == "SET" && args.size() == 3) {
    values[std::string(args[1])] = args[2];
    return reply.simple_string("OK");
  }
  if (name != "GET" || args.size() != 2) return reply.error("ERR only SET and GET are known");
  const auto found = values.find(args[1]);
  found == values.end() ? reply.null() : reply.bulk(found->second);
}

void serve(int client) {
  resp::RequestParser parser;
  std::string input, output;
  char buffer[4096];
  for (ssize_t size = 0; (size = read(client, buffer, sizeof buffer)) > 0; output.clear()) {
    input.append(buffer, size);
    auto status = resp::Status::kComplete;
    while (status == resp::Status::kComplete) {  // a client may send many requests at once
      status = parser.parse(input);
      const resp::Writer reply(output, resp::Protocol::kResp2);
      if (status == resp::Status::kComplete) execute(parser.args(), reply);
      input.erase(0, parser.consumed());
    }
    if (status == resp::Status::kError) break;
    if (send(client, output.data(), output.size(), MSG_NOSIGNAL) < 0) break;
  }
  close(client);
}

int main(int argc, char** argv) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  address.sin_port = htons(argc > 1 ? std::stoi(argv[1]) : 6379);
  const int listener = socket(AF_INET, SOCK_STREAM, 0);
  if (bind(listener, reinterpret_cast<sockaddr*>(&address), sizeof address) != 0) return 1;
  listen(listener, 16);
  for (;;) std::thread(serve, accept(listener, nullptr, nullptr)).detach();
}
