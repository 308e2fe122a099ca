// A replicated counter, with redis-cli as its client. docs/service.md shows how to run it.
#include <seshat/resp.hpp>
#include <seshat/service.hpp>

#include <iostream>

using namespace seshat;
using asio::ip::tcp;

struct Counter : service::StateMachine {
  long value = 0;
  std::string apply(std::string_view) override { return std::to_string(++value); }
  std::string save() const override { return std::to_string(value); }
  void load(std::string_view state) override { value = std::stol(std::string(state)); }
} counter;

service::Reply run(service::Node& node, std::span<const std::string_view> words) {
  if (words[0] == "incr") return node.propose("incr");
  if (words[0] == "get") return node.read([] { return std::to_string(counter.value); });
  const auto id = parse_number<service::MemberId>(words.size() > 1 ? words[1] : "");
  if (words[0] == "add" && id) return node.add_member(*id, std::string(words.back()));
  if (words[0] == "remove" && id) return node.remove_member(*id);
  return {"try incr, get, add ID ADDRESS, or remove ID"};
}

void serve(service::Node& node, tcp::iostream client) {
  resp::RequestParser parser;
  for (std::string input, line; std::getline(client, line); input.erase(0, parser.consumed())) {
    const resp::Status status = parser.parse(input += line + '\n');
    if (status == resp::Status::kError) return;
    if (status != resp::Status::kComplete) continue;
    const service::Reply reply = run(node, parser.args());
    client << (reply ? "+" + *reply : "-" + reply.error().text) + "\r\n";
  }
}

int main(int argc, char** argv) {
  if (argc < 6) return std::cerr << "usage: counter ID CLIENT_PORT ADDR1 ADDR2 ADDR3 [OWN]\n", 2;
  const service::Options options{.id = std::stoul(argv[1]),
                                 .folder = std::string("data-") + argv[1],
                                 .founders = {{1, argv[3]}, {2, argv[4]}, {3, argv[5]}},
                                 .address = argc > 6 ? argv[6] : ""};
  const auto node = service::Node::open(options, counter);
  if (!node) return std::cerr << node.error().text << '\n', 1;
  asio::io_context io;
  tcp::acceptor clients(io, tcp::endpoint(asio::ip::address_v4::loopback(), std::stoi(argv[2])));
  for (;;) std::thread(serve, std::ref(**node), tcp::iostream(clients.accept())).detach();
}
