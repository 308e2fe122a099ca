// seshat/sql_server/sessions.hpp - accepts connections, and owns their sessions.
//
// Bounds:  sql.max_connections clients and a few more. When there are that many, a connection that
//          has not logged in makes room. PostgreSQL limits those that have.
// Threads: a thread of its own accepts connections. Any thread may call the rest.
#ifndef SESHAT_SQL_SERVER_SESSIONS_HPP
#define SESHAT_SQL_SERVER_SESSIONS_HPP

#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/base/strangers.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/config/file_shares.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/pgwire.hpp"
#include "seshat/postgres/home.hpp"
#include "seshat/postgres/pipe.hpp"
#include "seshat/sql_server/session.hpp"
#include "seshat/tls.hpp"

namespace seshat::sql_server {

// `key`: the name of the setting, for the error.
[[nodiscard]] inline Result<postgres::FileHandle> listen_on(const std::string& addr,
                                                            const std::string& key) {
  const HostPort address = split_address(addr).value_or(HostPort{});
  const std::string failed = "can't listen on " + key + " " + addr;
  addrinfo wanted{};
  wanted.ai_socktype = SOCK_STREAM;
  wanted.ai_flags = AI_PASSIVE;
  addrinfo* found = nullptr;
  const int status =
      ::getaddrinfo(address.host.c_str(), std::to_string(address.port).c_str(), &wanted, &found);
  if (status != 0) return Error{failed + ": " + ::gai_strerror(status)};
  const std::unique_ptr<addrinfo, void (*)(addrinfo*)> owner(found, ::freeaddrinfo);
  postgres::FileHandle file(::socket(found->ai_family, SOCK_STREAM, 0));
  const int yes = 1;
  ::setsockopt(file.fd(), SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
  if (::bind(file.fd(), found->ai_addr, found->ai_addrlen) == 0 &&
      ::listen(file.fd(), SOMAXCONN) == 0)
    return file;
  return Error{
      postgres::system_error(failed).text +
      "; choose another address, or stop the program that uses it, such as another PostgreSQL"};
}

class Sessions {
 public:
  using Entrance = Session::Entrance;

  Sessions(const Session::Environment& environment, std::shared_ptr<const tls::Context> tls)
      : environment_(environment), tls_(std::move(tls)) {
    constexpr std::size_t kStrangers = 8;  // they take slots that PostgreSQL reserves for Seshat
    const std::size_t files = file_shares(environment.config).sql;
    max_outside_ = std::min<std::size_t>(environment.config.sql.max_connections + kStrangers,
                                         std::max<std::size_t>(files * 2 / 5, 4));
  }
  ~Sessions() {
    close();
    for (auto& [id, running] : running_) running.thread.join();
  }
  Sessions(const Sessions&) = delete;
  Sessions& operator=(const Sessions&) = delete;

  [[nodiscard]] Result<void> listen();
  // Ends all sessions, and takes no more.
  void close() {
    is_closed_ = true;
    if (thread_.joinable()) thread_.join();
    listeners_.clear();
    const std::lock_guard lock(mutex_);
    for (const auto& [id, running] : running_) running.session->abort();
  }

  // `host`: where a client comes from; empty for Seshat itself, which has no limit.
  void add(Session::Arrival arrival, const std::string& host = {});
  // Call it after each step of the keeper.
  void check(const Situation& now) {
    const std::lock_guard lock(mutex_);
    forget_ended();
    for (const auto& [id, running] : running_) running.session->check(now);
  }
  void set_tls(std::shared_ptr<const tls::Context> tls) {
    const std::lock_guard lock(mutex_);
    tls_ = std::move(tls);
  }
  // Of the clients at the ports and in tunnels.
  [[nodiscard]] std::size_t count() const { return outside_; }

 private:
  struct Listener {
    postgres::FileHandle file;
    Entrance entrance;
  };
  struct Running {
    std::unique_ptr<Session> session;
    bool is_outside = false;
    std::atomic<bool> has_ended{false};
    std::thread thread;
  };

  void accept_all();
  void accept(const Listener& listener);
  // mutex_ is held, in both.
  void forget_ended();
  [[nodiscard]] bool make_room();

  // `name` is ::getpeername or ::getsockname.
  template <class Name>
  [[nodiscard]] static std::string host_of(int fd, Name name) {
    sockaddr_storage storage{};
    socklen_t size = sizeof storage;
    auto* address = reinterpret_cast<sockaddr*>(&storage);
    std::array<char, 128> text{};
    if (name(fd, address, &size) == 0)
      ::getnameinfo(address, size, text.data(), text.size(), nullptr, 0, NI_NUMERICHOST);
    const std::string_view host = text.data();
    return std::string(host.starts_with("::ffff:") ? host.substr(7) : host);
  }

  const Session::Environment& environment_;
  std::size_t max_outside_ = 0;
  std::vector<Listener> listeners_;
  std::atomic<bool> is_closed_{false};
  std::thread thread_;

  std::mutex mutex_;  // guards changes of the rest
  std::shared_ptr<const tls::Context> tls_;
  std::map<std::uint64_t, Running> running_;
  std::uint64_t next_id_ = 0;
  std::atomic<std::size_t> outside_{0};
  Strangers strangers_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<void> Sessions::listen() {
  using postgres::Port;
  const Config::Sql& config = environment_.config.sql;
  for (const Entrance entrance : {Entrance::kPort, Entrance::kReplicaPort}) {
    const bool is_main = entrance == Entrance::kPort;
    if (!is_main && config.replica_addr.empty()) continue;
    auto file = is_main ? listen_on(config.addr, "sql.addr")
                        : listen_on(config.replica_addr, "sql.replica_addr");
    if (!file) return file.error();
    listeners_.push_back({*std::move(file), entrance});
  }
  for (const Port port : {Port::kPrimary, Port::kKeys}) {
    const std::string name = postgres::Home::socket(port);
    auto file = postgres::listen_at(environment_.home.path(name));
    if (!file) return file.error();
    if (Result<void> given = environment_.home.give_away(name); !given) return given;
    listeners_.push_back(
        {*std::move(file), port == Port::kKeys ? Entrance::kKeysSocket : Entrance::kPrimarySocket});
  }
  for (const Listener& listener : listeners_) ::fcntl(listener.file.fd(), F_SETFL, O_NONBLOCK);
  thread_ = std::thread([this] { accept_all(); });
  return {};
}

inline void Sessions::accept_all() {
  constexpr int kPatienceMs = 200;
  name_this_thread("seshat-sql-port");
  std::vector<pollfd> watched(listeners_.size());
  for (std::size_t i = 0; i < watched.size(); ++i)
    watched[i] = {listeners_[i].file.fd(), POLLIN, 0};
  while (!is_closed_) {
    if (::poll(watched.data(), watched.size(), kPatienceMs) <= 0) continue;
    for (std::size_t i = 0; i < watched.size(); ++i) {
      if (watched[i].revents != 0) accept(listeners_[i]);
    }
  }
}

// Without a free file, the client stays in the queue, and poll() would return at once.
inline void Sessions::accept(const Listener& listener) {
  postgres::FileHandle file(::accept(listener.file.fd(), nullptr, nullptr));
  const int fd = file.fd();
  if (fd < 0) return std::this_thread::sleep_for(std::chrono::milliseconds(10));
  ::fcntl(fd, F_SETFL, 0);  // some systems pass O_NONBLOCK on
  const auto socket = std::make_shared<postgres::Socket>(std::move(file));
  socket->set_timeout({});
  if (listener.entrance != Entrance::kPort && listener.entrance != Entrance::kReplicaPort) {
    return add({socket, listener.entrance, Caller::kNode});
  }
  const int yes = 1;
  ::setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
  ::setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &yes, sizeof yes);
  const std::string host = host_of(fd, ::getpeername);
  if (host.empty()) return;
  const std::string own = host_of(fd, ::getsockname);
  const bool is_here = host == own || (is_loopback_host(host) && is_loopback_host(own));
  add({socket, listener.entrance,
       is_here && environment_.keys.are_open() ? Caller::kLocalClient : Caller::kClient},
      host);
}

// A new socket has room for the refusal, so writing it does not block.
inline void Sessions::add(Session::Arrival arrival, const std::string& host) {
  const std::shared_ptr<postgres::Pipe> client = arrival.client;
  const auto refuse = [&] {
    (void)client->write(pgwire::error(
        "FATAL", "53300", "this node has too many SQL connections (sql.max_connections)"));
    client->close();
  };
  const std::lock_guard lock(mutex_);
  const bool is_outside = !host.empty();
  if (is_closed_ || (is_outside && !make_room())) return refuse();
  if (environment_.config.has_sql_tls() && is_outside && arrival.entrance != Entrance::kTunnel)
    arrival.tls = tls_;
  const std::uint64_t id = next_id_++;
  Running& running = running_[id];
  running.session = std::make_unique<Session>(environment_, std::move(arrival));
  try {
    running.thread = std::thread([&running] {
      name_this_thread("seshat-sql");
      try {
        running.session->run();
      } catch (const std::system_error&) {  // it got no second thread
        running.session->abort();
      }
      running.has_ended = true;
    });
  } catch (const std::system_error&) {
    running_.erase(id);
    return refuse();
  }
  running.is_outside = is_outside;
  if (is_outside) ++outside_;
  if (is_outside) strangers_.add(id, host);
}

inline void Sessions::forget_ended() {
  for (auto at = running_.begin(); at != running_.end();) {
    Running& running = at->second;
    const bool has_ended = running.has_ended;
    if (has_ended || running.session->has_logged_in()) strangers_.remove(at->first);
    if (has_ended) running.thread.join();
    if (has_ended && running.is_outside) --outside_;
    at = has_ended ? running_.erase(at) : std::next(at);
  }
}

// A session that waits for a primary ends only a moment after abort(), so there is a second limit.
inline bool Sessions::make_room() {
  if (outside_ >= max_outside_) forget_ended();
  if (outside_ < max_outside_) return true;
  const std::optional<Strangers::Id> stranger = strangers_.next_to_close();
  if (!stranger || outside_ >= max_outside_ + 64) return false;
  strangers_.remove(*stranger);
  running_.at(*stranger).session->abort();
  return true;
}

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_SESSIONS_HPP
