// A replicated counter, with redis-cli as its client. docs/service.md shows how to run it.
#include <seshat/resp.hpp>
#include <seshat/service.hpp>

#include <asio.hpp>
#include <iostream>

using namespace seshat;
using asio::ip::tcp;

struct Counter : service::StateMachine {
  long value = 0;
  std::string apply(std::string_view) override { return std::to_string(++value); }
  std::string save() const override { return std::to_string(value); }
  void load(std::string_view state) override { value = std::stol(std::string(state)); }
} counter;

std::unique_ptr<service::Node> node;

void run(std::span<const std::string_view> words, service::OnReply done) {
  if (!node)
    return done(service::Failure{service::Failure::Kind::kStopped, "closed; nothing was done"});
  const auto value = [] { return std::to_string(counter.value); };
  if (words[0] == "incr") return node->propose("incr", done);
  if (words[0] == "get") return node->read(value, done);
  if (words[0] == "peek") return node->read_stale(value, done);
  const auto id = parse_number<service::MemberId>(words.size() > 1 ? words[1] : "");
  if (words[0] == "add" && id) return node->add_member(*id, std::string(words.back()), done);
  if (words[0] == "remove" && id) return node->remove_member(*id, done);
  if (words[0] == "lead" && id) return node->transfer_leadership(*id, done);
  done({"try incr, get, peek, add ID ADDRESS, remove ID, or lead ID"});
}

struct Client {
  explicit Client(tcp::socket accepted) : socket(std::move(accepted)) {}
  tcp::socket socket;
  resp::RequestParser parser;
  std::string in, out;
};

void serve(std::shared_ptr<Client> client, asio::error_code error = {}) {
  const auto next = [client](asio::error_code e, size_t) { serve(client, e); };
  const resp::Status status = client->parser.parse(client->in.erase(0, client->parser.consumed()));
  if (error || status == resp::Status::kError) return;
  if (status != resp::Status::kComplete)
    return async_read(client->socket, asio::dynamic_buffer(client->in), asio::transfer_at_least(1),
                      next);
  run(client->parser.args(), [client, next](service::Reply reply) {
    client->out = (reply ? "+" + *reply : "-" + reply.error().text) + "\r\n";
    async_write(client->socket, asio::buffer(client->out), next);
  });
}

void accept(tcp::acceptor& clients) {
  clients.async_accept([&clients](asio::error_code error, tcp::socket socket) {
    if (!error) serve(std::make_shared<Client>(std::move(socket)));
    accept(clients);
  });
}

int main(int argc, char** argv) {
  if (argc < 6) return std::cerr << "usage: counter ID CLIENT_PORT ADDR1 ADDR2 ADDR3 [OWN]\n", 2;
  const service::Options options{.id = std::stoul(argv[1]),
                                 .folder = std::string("data-") + argv[1],
                                 .founders = {{1, argv[3]}, {2, argv[4]}, {3, argv[5]}},
                                 .address = argc > 6 ? argv[6] : ""};
  auto opened = service::Node::open(options, counter);
  if (!opened) return std::cerr << opened.error().text << '\n', 1;
  node = std::move(*opened);
  asio::io_context io;
  tcp::acceptor clients(io, tcp::endpoint(asio::ip::address_v4::loopback(), std::stoi(argv[2])));
  accept(clients);
  asio::signal_set signals(io, SIGINT, SIGTERM);
  signals.async_wait([](asio::error_code, int) { node.reset(); });  // a leader hands over first
  while (node) io.run_one();
  io.run_for(std::chrono::milliseconds(200));  // so that each client gets its last reply
}
