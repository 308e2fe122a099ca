// tests/cluster/client.hpp - RESP clients for tests: a single connection, and a client that finds
// the leader.
//
// All calls block, with a time limit. Replies are returned as text, similar to redis-cli: "+OK",
// ":2", "-ERR ...", the bytes of a bulk string, "(nil)".
#ifndef SESHAT_TESTS_CLUSTER_CLIENT_HPP
#define SESHAT_TESTS_CLUSTER_CLIENT_HPP

#include <arpa/inet.h>
#include <fcntl.h>
#include <ifaddrs.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <cstdint>
#include <cstring>
#include <memory>
#include <optional>
#include <random>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "hosts.hpp"
#include "process.hpp"
#include "seshat/resp.hpp"
#include "support/sockets.hpp"

namespace seshat::tests {

using Arguments = std::vector<std::string>;

// The connection was refused or closed, or a reply did not arrive in time.
struct ConnectionError : std::runtime_error {
  using std::runtime_error::runtime_error;
};

// An IPv4 address of this machine, other than a loopback address.
[[nodiscard]] std::optional<sockaddr_in> own_address();

[[nodiscard]] std::string text_of(const resp::Value& reply);
[[nodiscard]] inline bool is_error(std::string_view reply) { return reply.starts_with('-'); }

// One connection to one node. All functions throw ConnectionError.
class Client {
 public:
  static constexpr Milliseconds kTimeout = 10s;

  explicit Client(Port port, Milliseconds timeout = kTimeout);
  // Connects from this local address, so that the node sees a client on another machine.
  Client(Port port, sockaddr_in from);

  // Sends a request and returns the reply.
  template <class... Args>
  [[nodiscard]] std::string ask(const Args&... args) {
    send(Arguments{std::string(args)...});
    return receive();
  }

  // For pipelines: call send() several times, then receive() as often.
  void send(const Arguments& arguments) { send_raw(encoded(arguments)); }
  void send_raw(std::string_view bytes);
  [[nodiscard]] std::string receive() { return text_of(receive_value()); }
  [[nodiscard]] resp::Value receive_value();

  // The next bytes as received. At the end of the connection: throws, or returns nothing.
  enum class AtEnd : std::uint8_t { kThrow, kStop };
  [[nodiscard]] std::string receive_bytes(AtEnd at_end = AtEnd::kThrow);

  // Sends the requests while it receives the replies, so there may be any number of them.
  [[nodiscard]] std::vector<std::string> pipeline(const std::vector<Arguments>& requests);

  // Returns whether the node closes the connection without another reply.
  [[nodiscard]] bool is_closed();
  // Whether the node has closed it already. Connection pools check this before they send a request.
  [[nodiscard]] bool has_ended() const {
    char byte = 0;
    return ::recv(socket_.fd(), &byte, 1, MSG_PEEK) == 0;
  }

  void set_timeout(Milliseconds timeout) { timeout_ = timeout; }
  [[nodiscard]] int fd() const { return socket_.fd(); }
  [[nodiscard]] static std::string encoded(const Arguments& arguments);

 private:
  [[nodiscard]] std::optional<resp::Value> next_value();
  void read_more(SteadyClock::time_point deadline);
  short await(short events, SteadyClock::time_point deadline) const;

  Socket socket_;
  Milliseconds timeout_;
  resp::ReplyParser parser_{resp::Limits::none()};
  std::string input_;
  std::size_t input_begin_ = 0;
};

// The result of sending one request to one node.
struct Attempt {
  enum class Outcome : std::uint8_t {
    kAnswered,
    kRefused,  // certainly not executed: MOVED, CLUSTERDOWN, NOQUORUM, no connection
    kUnknown,  // perhaps executed: no reply, or the node does not know either
  };
  Outcome outcome = Outcome::kRefused;
  std::string reply = {};  // the reply, or the error of a refusal
  resp::Value value = {};  // the parsed reply, only if it is kAnswered
};

// Follows MOVED, and tries the next node if one is down or does not respond, until the timeout.
class ClusterClient {
 public:
  // After this time without a reply, it tries another node.
  static constexpr Milliseconds kNodeTimeout = 3s;

  explicit ClusterClient(std::vector<Port> ports, Milliseconds timeout = 15s)
      : ports_(std::move(ports)), timeout_(timeout) {}

  // Sends the request once to the current node. A client with a single port ignores MOVED.
  [[nodiscard]] Attempt attempt(const Arguments& arguments, Milliseconds timeout);
  // Repeats only requests that were certainly not executed. Returns nullopt if the outcome is
  // unknown: the connection broke, or the node answered "outcome unknown" or "timeout".
  [[nodiscard]] std::optional<std::string> try_once(const Arguments& arguments);
  // Repeats the request until it is answered. For requests that may be executed twice.
  [[nodiscard]] std::string ask(const Arguments& arguments);
  template <class... Args>
  [[nodiscard]] std::string ask(const Args&... args) {
    return ask(Arguments{std::string(args)...});
  }
  // The port of the current node.
  [[nodiscard]] Port port() const { return ports_[at_]; }
  // Can be called from another thread: a waiting call then throws ConnectionError.
  void cancel() { cancelled_ = true; }

 private:
  void follow_redirect(std::string_view address);
  void try_next_node();

  std::vector<Port> ports_;
  Milliseconds timeout_;
  std::size_t at_ = 0;
  std::unique_ptr<Client> client_;
  std::atomic<bool> cancelled_{false};
};

// =================================================================================================
// Bodies
// =================================================================================================

inline std::optional<sockaddr_in> own_address() {
  ifaddrs* all = nullptr;
  if (::getifaddrs(&all) != 0) return std::nullopt;
  std::optional<sockaddr_in> found;
  for (const ifaddrs* each = all; each != nullptr && !found; each = each->ifa_next) {
    if (each->ifa_addr == nullptr || each->ifa_addr->sa_family != AF_INET) continue;
    sockaddr_in address{};
    std::memcpy(&address, each->ifa_addr, sizeof address);
    const bool is_loopback = (ntohl(address.sin_addr.s_addr) >> 24) == 127;
    if (!is_loopback) found = address;
  }
  ::freeifaddrs(all);
  return found;
}

inline std::string text_of(const resp::Value& reply) {
  switch (reply.kind) {
    case resp::Kind::kSimpleString:
      return "+" + reply.text;
    case resp::Kind::kError:
      return "-" + reply.text;
    case resp::Kind::kInteger:
      return ":" + std::to_string(reply.integer);
    case resp::Kind::kNull:
    case resp::Kind::kNullArray:
      return "(nil)";
    default:
      break;
  }
  std::string text = reply.text;
  for (const resp::Value& element : reply.elements) {
    text += (text.empty() ? "" : " ") + text_of(element);
  }
  return text;
}

// ---- Client -----------------------------------------------------------------------------------------

inline Client::Client(Port port, Milliseconds timeout) : socket_(tcp_socket()), timeout_(timeout) {
  const std::string ip = hosts::ip(hosts::node_of_port[port]);
  const std::string address_text = ip + ":" + std::to_string(port);
  sockaddr_in address = loopback(port);
  (void)::inet_pton(AF_INET, ip.c_str(), &address.sin_addr);
  (void)::fcntl(socket_.fd(), F_SETFL, O_NONBLOCK);
  if (::connect(socket_.fd(), reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0) {
    if (errno != EINPROGRESS) throw ConnectionError("can't connect to " + address_text);
    (void)await(POLLOUT, SteadyClock::now() + timeout_);
    int error = 0;
    socklen_t size = sizeof error;
    (void)::getsockopt(socket_.fd(), SOL_SOCKET, SO_ERROR, &error, &size);
    if (error != 0) throw ConnectionError("can't connect to " + address_text);
  }
  const int on = 1;
  (void)::setsockopt(socket_.fd(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
}

inline Client::Client(Port port, sockaddr_in from) : socket_(tcp_socket()), timeout_(kTimeout) {
  from.sin_port = 0;
  const sockaddr_in to = loopback(port);
  if (::bind(socket_.fd(), reinterpret_cast<const sockaddr*>(&from), sizeof from) != 0 ||
      ::connect(socket_.fd(), reinterpret_cast<const sockaddr*>(&to), sizeof to) != 0) {
    throw ConnectionError("can't connect from an own address");
  }
  (void)::fcntl(socket_.fd(), F_SETFL, O_NONBLOCK);
}

inline std::string Client::encoded(const Arguments& arguments) {
  const std::vector<std::string_view> views(arguments.begin(), arguments.end());
  std::string bytes;
  resp::append_command(bytes, views);
  return bytes;
}

inline short Client::await(short events, SteadyClock::time_point deadline) const {
  for (;;) {
    const auto left = std::chrono::ceil<Milliseconds>(deadline - SteadyClock::now());
    pollfd descriptor{socket_.fd(), events, 0};
    const int ready = ::poll(&descriptor, 1, static_cast<int>(std::max(left, 0ms).count()));
    if (ready > 0) return descriptor.revents;
    if (ready < 0 && errno == EINTR) continue;
    throw ConnectionError("nothing came within " + std::to_string(timeout_.count()) + " ms");
  }
}

inline void Client::send_raw(std::string_view bytes) {
  const auto deadline = SteadyClock::now() + timeout_;
  while (!bytes.empty()) {
    const ssize_t sent = ::send(socket_.fd(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
    if (sent > 0) {
      bytes.remove_prefix(static_cast<std::size_t>(sent));
    } else if (errno == EAGAIN || errno == EWOULDBLOCK) {
      (void)await(POLLOUT, deadline);
    } else if (errno != EINTR) {
      throw ConnectionError("the connection broke while sending");
    }
  }
}

inline void Client::read_more(SteadyClock::time_point deadline) {
  (void)await(POLLIN, deadline);
  input_.erase(0, input_begin_);
  input_begin_ = 0;
  const std::size_t had = input_.size();
  input_.resize(had + 65'536);
  const ssize_t got = ::recv(socket_.fd(), input_.data() + had, input_.size() - had, 0);
  const int error = errno;
  input_.resize(had + static_cast<std::size_t>(std::max<ssize_t>(got, 0)));
  if (got > 0 || (got < 0 && (error == EAGAIN || error == EINTR))) return;
  throw ConnectionError("the node closed the connection");
}

// Returns the next complete reply, or nullopt if more input is needed.
inline std::optional<resp::Value> Client::next_value() {
  const resp::Status status = parser_.parse(std::string_view(input_).substr(input_begin_));
  input_begin_ += parser_.consumed();
  if (status == resp::Status::kComplete) return parser_.take();
  if (status == resp::Status::kIncomplete) return std::nullopt;
  throw ConnectionError("not RESP: " + std::string(parser_.error()));
}

inline resp::Value Client::receive_value() {
  const auto deadline = SteadyClock::now() + timeout_;
  for (;;) {
    if (std::optional<resp::Value> value = next_value()) return std::move(*value);
    read_more(deadline);
  }
}

inline std::string Client::receive_bytes(AtEnd at_end) {
  const auto deadline = SteadyClock::now() + timeout_;
  try {
    while (input_begin_ == input_.size()) read_more(deadline);
  } catch (const ConnectionError& error) {
    const bool ended = std::string_view(error.what()) == "the node closed the connection";
    if (!ended || at_end == AtEnd::kThrow) throw;
  }
  std::string bytes = input_.substr(input_begin_);
  input_begin_ = input_.size();
  return bytes;
}

inline std::vector<std::string> Client::pipeline(const std::vector<Arguments>& requests) {
  std::string bytes;
  for (const Arguments& request : requests) bytes += encoded(request);
  std::string_view unsent = bytes;
  std::vector<std::string> replies;
  while (replies.size() < requests.size()) {
    const auto deadline = SteadyClock::now() + timeout_;
    const short can = await(unsent.empty() ? POLLIN : POLLIN | POLLOUT, deadline);
    if ((can & POLLOUT) != 0 && !unsent.empty()) {
      const ssize_t sent = ::send(socket_.fd(), unsent.data(), unsent.size(), MSG_NOSIGNAL);
      if (sent > 0) unsent.remove_prefix(static_cast<std::size_t>(sent));
    }
    if ((can & (POLLIN | POLLHUP | POLLERR)) != 0) read_more(deadline);
    while (std::optional<resp::Value> value = next_value()) replies.push_back(text_of(*value));
  }
  return replies;
}

inline bool Client::is_closed() {
  try {
    (void)receive_value();
    return false;
  } catch (const ConnectionError& error) {
    return std::string_view(error.what()) == "the node closed the connection";
  }
}

// ---- ClusterClient ------------------------------------------------------------------------------------

inline void ClusterClient::try_next_node() {
  client_.reset();
  at_ = (at_ + 1) % ports_.size();
  std::this_thread::sleep_for(kPollInterval);
}

inline void ClusterClient::follow_redirect(std::string_view address) {
  const Port port =
      static_cast<Port>(std::stoi(std::string(address.substr(address.rfind(':') + 1))));
  const auto found = std::find(ports_.begin(), ports_.end(), port);
  if (found == ports_.end())
    throw std::runtime_error("MOVED to a stranger: " + std::string(address));
  client_.reset();
  at_ = static_cast<std::size_t>(found - ports_.begin());
}

// Errors that guarantee that the request was not executed.
inline bool is_refusal(std::string_view reply) {
  return reply.starts_with("-MOVED ") || reply.starts_with("-CLUSTERDOWN") ||
         reply.starts_with("-NOQUORUM") || reply.starts_with("-LOADING ") ||
         reply.starts_with("-ERR disk full") || reply.starts_with("-ERR busy") ||
         reply == "-ERR storage failure";
}

inline Attempt ClusterClient::attempt(const Arguments& arguments, Milliseconds timeout) {
  using Outcome = Attempt::Outcome;
  Outcome without_answer = Outcome::kRefused;
  try {
    if (!client_ || client_->has_ended()) client_ = std::make_unique<Client>(ports_[at_], timeout);
    client_->set_timeout(timeout);
    without_answer = Outcome::kUnknown;
    client_->send(arguments);
    resp::Value value = client_->receive_value();
    std::string reply = text_of(value);
    if (reply.starts_with("-ERR outcome unknown") || reply == "-ERR timeout") {
      return {Outcome::kUnknown, std::move(reply)};
    }
    if (!is_refusal(reply)) return {Outcome::kAnswered, std::move(reply), std::move(value)};
    if (!reply.starts_with("-MOVED ")) {
      try_next_node();
    } else if (ports_.size() > 1) {
      follow_redirect(reply);
    }
    return {Outcome::kRefused, std::move(reply)};
  } catch (const ConnectionError&) {
    try_next_node();
    return {without_answer};
  }
}

inline std::optional<std::string> ClusterClient::try_once(const Arguments& arguments) {
  const auto deadline = SteadyClock::now() + timeout_;
  for (;;) {
    const auto left = std::chrono::ceil<Milliseconds>(deadline - SteadyClock::now());
    if (left <= 0ms || cancelled_) {
      throw ConnectionError("no node took " + arguments.at(0) + " in time");
    }
    Attempt made = attempt(arguments, std::min(left, kNodeTimeout));
    if (made.outcome == Attempt::Outcome::kAnswered) return std::move(made.reply);
    if (made.outcome == Attempt::Outcome::kUnknown) return std::nullopt;
  }
}

inline std::string ClusterClient::ask(const Arguments& arguments) {
  const auto deadline = SteadyClock::now() + timeout_;
  while (SteadyClock::now() < deadline) {
    if (std::optional<std::string> reply = try_once(arguments)) return *reply;
  }
  throw ConnectionError("no node answered " + arguments.at(0) + " in time");
}

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_CLUSTER_CLIENT_HPP
