// seshat/sql_server/session.hpp - one connection of a PostgreSQL client.
//
//   first packets: TLS, then a startup or a request to cancel
//       │
//       ├── this node has the primary ──> who may log in ──> its socket; replies pass the Gate
//       ├── another node has it ────────> a tunnel, and there another Session
//       └── sql.replica_addr ───────────> who may log in ──> this node's replica
//
// After that, bytes are only copied. PostgreSQL checks passwords and answers all queries.
//
// Threads: PostgreSQL has a process for each connection, so a session can afford two threads, one for
//          each direction. Any thread may call the functions after run().
#ifndef SESHAT_SQL_SERVER_SESSION_HPP
#define SESHAT_SQL_SERVER_SESSION_HPP

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/base/clock.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/pgwire.hpp"
#include "seshat/postgres/connection.hpp"
#include "seshat/postgres/home.hpp"
#include "seshat/postgres/pipe.hpp"
#include "seshat/postgres/settings.hpp"
#include "seshat/sql/keys.hpp"
#include "seshat/sql_server/board.hpp"
#include "seshat/sql_server/gate.hpp"
#include "seshat/sql_server/key_queries.hpp"
#include "seshat/sql_server/tls_pipe.hpp"
#include "seshat/sql_server/tunnels.hpp"
#include "seshat/tls.hpp"

namespace seshat::sql_server {

class Session {
 public:
  using Pipe = postgres::Pipe;
  enum class Entrance : std::uint8_t {
    kPort,         // sql.addr
    kReplicaPort,  // sql.replica_addr
    kTunnel,
    kPrimarySocket,  // of postgres/home.hpp
    kKeysSocket,     // the same
  };
  struct Arrival {
    std::shared_ptr<Pipe> client;
    Entrance entrance = Entrance::kPort;
    Caller caller = Caller::kClient;
    Term term = {};                                // of a tunnel
    std::shared_ptr<const tls::Context> tls = {};  // null: clients can't use TLS
  };
  // What all sessions share.
  struct Environment {
    const Config& config;
    const postgres::Home& home;
    const Board& board;
    Tunnels& tunnels;
    Gate& gate;
    sql::Keys& keys;
    const Clock& clock;
    KeyQueries::Announce announce;

    std::atomic<std::uint64_t>& has_users_in;  // a term in which some user had a password
  };

  Session(const Environment& environment, Arrival arrival)
      : environment_(environment),
        arrival_(std::move(arrival)),
        client_(arrival_.client),
        deadline_ms_(environment.clock.now_ms() + kFirstPacketMs) {}

  void run() {
    if (const std::optional<Refusal> refusal = serve()) {
      (void)client_->write(pgwire::error("FATAL", refusal->code, refusal->text));
    }
    client_->finish();
    abort();
  }

  // Ends the session if its server has lost its role, or if the client has sent nothing.
  void check(const Situation& now) {
    const std::lock_guard lock(mutex_);
    const bool has_lost_role =
        (route_ == Route::kPrimary && now.own().primary_in != term_) ||
        (route_ == Route::kTunnel && now.view.term > term_) ||
        (route_ == Route::kReplica && (now.view.leads || now.own().state != sql::State::kReplica));
    if (has_lost_role && !is_ended_.exchange(true)) {
      deadline_ms_ = environment_.clock.now_ms() + kLastWordsMs;
      server_->close();
    }
    if (deadline_ms_ != 0 && environment_.clock.now_ms() > deadline_ms_) arrival_.client->close();
  }
  void abort() {
    const std::lock_guard lock(mutex_);
    is_ended_ = true;
    if (server_) server_->close();
    arrival_.client->close();
  }

  [[nodiscard]] bool has_logged_in() const { return has_logged_in_; }

 private:
  enum class Route : std::uint8_t { kNone, kPrimary, kTunnel, kReplica };
  struct Refusal {
    std::string_view code;
    std::string text;
  };
  using Ending = std::optional<Refusal>;  // the last words for the client
  using Kind = pgwire::FirstPacket::Kind;

  static constexpr std::uint64_t kFirstPacketMs = 10'000;
  static constexpr std::uint64_t kLastWordsMs = 1'000;

  static constexpr std::chrono::milliseconds kElectionTime{3'000};  // a new client waits this long

  [[nodiscard]] static Refusal lost_server() {
    return {"57P01",
            "the primary has changed or can't be reached: connect again. A COMMIT that was "
            "under way may have succeeded"};
  }
  [[nodiscard]] KeyQueries key_queries(KeyQueries::Announce announce) const {
    const std::size_t max_bytes = 3 * environment_.config.limits.max_request_size_bytes;
    return KeyQueries({environment_.keys, max_bytes, is_ended_, std::move(announce)});
  }

  [[nodiscard]] Ending serve();
  [[nodiscard]] Ending read_first_packet();
  [[nodiscard]] Ending connect();
  [[nodiscard]] Ending admit();
  [[nodiscard]] Ending cancel();
  [[nodiscard]] Ending serve_keys();
  [[nodiscard]] Ending relay();
  [[nodiscard]] bool pass_replies(std::string_view bytes);

  const Environment& environment_;
  const Arrival arrival_;
  std::shared_ptr<Pipe> client_;  // with TLS, if the client has asked for it
  pgwire::FirstPacket packet_;
  std::string received_;  // after the first packets
  pgwire::Scanner replies_{512};
  std::atomic<bool> has_logged_in_{false};
  std::atomic<bool> has_said_goodbye_{false};

  std::mutex mutex_;  // guards changes of the rest
  std::atomic<bool> is_ended_{false};
  Route route_ = Route::kNone;
  Term term_;
  std::shared_ptr<Pipe> server_;
  std::uint64_t deadline_ms_;  // 0: none
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Session::Ending Session::serve() {
  if (Ending ending = read_first_packet(); ending || packet_.kind == Kind::kIncomplete)
    return ending;
  {
    const std::lock_guard lock(mutex_);
    deadline_ms_ = 0;  // PostgreSQL has its own for the password
  }
  if (arrival_.entrance == Entrance::kKeysSocket) {
    if (client_->write(KeyQueries::greeting()))
      key_queries(environment_.announce).serve(*client_, received_);
    return std::nullopt;
  }
  if (Ending ending = connect()) return ending;
  if (packet_.kind == Kind::kCancel) return cancel();
  const bool decides = route_ != Route::kTunnel && arrival_.caller != Caller::kNode;
  if (Ending ending = decides ? admit() : std::nullopt) return ending;
  if (!server_->write(pgwire::startup(packet_.parameters, packet_.version))) return lost_server();
  const bool is_for_keys = decides && packet_.parameters["database"] == postgres::kKeysDatabase;
  return is_for_keys ? serve_keys() : relay();
}

// A client may ask for GSS, and then for TLS. Bytes that follow at once would not be encrypted.
inline Session::Ending Session::read_first_packet() {
  Refusal invalid{"08P01",
                  "this is not the first packet of a PostgreSQL client. This port is "
                  "for SQL; Redis clients use node.client_addr"};
  const bool is_outside =
      arrival_.entrance == Entrance::kPort || arrival_.entrance == Entrance::kReplicaPort;
  bool has_tls = false;
  for (int requests = 0;;) {
    packet_ = pgwire::first_packet(received_);
    if (packet_.kind == Kind::kInvalid) return invalid;
    if (packet_.kind == Kind::kIncomplete) {
      const std::string_view bytes = client_->read();
      if (bytes.empty()) return std::nullopt;
      received_ += bytes;
      continue;
    }
    received_.erase(0, packet_.size_bytes);
    if (packet_.kind != Kind::kTls && packet_.kind != Kind::kGss) break;
    if (!received_.empty() || has_tls || ++requests > 2) return invalid;
    has_tls = packet_.kind == Kind::kTls && arrival_.tls != nullptr;
    (void)client_->write(has_tls ? "S" : "N");
    if (has_tls) client_ = std::make_shared<TlsPipe>(client_, arrival_.tls);
  }
  const bool needs_tls = is_outside && environment_.config.sql.tls == Config::SqlTls::kRequired;
  if (!needs_tls || has_tls || packet_.kind == Kind::kCancel) return std::nullopt;
  return Refusal{"28000",
                 "this node takes only connections with TLS (sql.tls): use sslmode=require"};
}

inline Session::Ending Session::connect() {
  const bool reads_here = arrival_.entrance == Entrance::kReplicaPort;
  const auto route_in = [&](const Situation& now) {
    const bool is_open =
        arrival_.caller == Caller::kNode ? now.has_primary() : now.admits_clients();
    if (arrival_.entrance == Entrance::kTunnel && now.view.term != arrival_.term)
      return Route::kNone;
    if (is_open && now.view.leader == now.view.self) return Route::kPrimary;
    if (reads_here) {
      const bool has_replica =
          now.own().state == sql::State::kReplica && now.view.log.is_established;
      return has_replica && !now.view.leads ? Route::kReplica : Route::kNone;
    }
    return is_open && arrival_.entrance != Entrance::kTunnel ? Route::kTunnel : Route::kNone;
  };
  const Board::Now now = environment_.board.await(kElectionTime, [&](const Situation& situation) {
    return route_in(situation) != Route::kNone;
  });
  const Route route = route_in(*now);
  if (route == Route::kNone) {
    const std::string why = reads_here
                                ? "this node's server is " + std::string(name_of(now->own().state))
                                : now->why_not_serving();
    return Refusal{"57P03", (why.empty() ? "the primary has just changed" : why) +
                                "; see `seshat sql status`"};
  }
  std::shared_ptr<Pipe> server;
  if (route == Route::kTunnel) {
    server = environment_.tunnels.open(now->view.leader, now->view.term, arrival_.caller);
  } else {
    auto socket = postgres::connect_to(
        environment_.home.path(postgres::Home::socket(postgres::Port::kServer)));
    if (!socket) return Refusal{"57P03", socket.error().text};
    server = *std::move(socket);
  }
  const std::lock_guard lock(mutex_);
  route_ = route;
  term_ = now->view.term;
  server_ = std::move(server);
  return is_ended_ ? Ending(lost_server()) : std::nullopt;
}

// While no user has a password, a local client may use any name. Clients name their user as the
// database if they are told no other.
inline Session::Ending Session::admit() {
  pgwire::Parameters& parameters = packet_.parameters;
  const std::string user = parameters["user"];
  if (user == postgres::kAdmin || user == postgres::kLocalUser) {
    return Refusal{
        "28000", "the user " + user + " is for Seshat itself; `seshat sql user NAME` makes others"};
  }
  if (parameters.contains("replication")) {  // it would take a slot that clones need
    return Refusal{"0A000",
                   "connections for replication are for Seshat itself; see `seshat backup`"};
  }
  if (parameters["database"].empty()) parameters["database"] = user;
  if (arrival_.entrance == Entrance::kReplicaPort && route_ == Route::kPrimary) {
    parameters["default_transaction_read_only"] = "on";
  }
  if (environment_.has_users_in == term_.value) return std::nullopt;
  const auto connection = postgres::Connection::open(environment_.home, {});
  if (!connection) return Refusal{"57P03", connection.error().text};
  const auto row = (*connection)
                       ->row(
                           "SELECT EXISTS (SELECT FROM pg_authid WHERE rolpassword IS NOT NULL), "
                           "EXISTS (SELECT FROM pg_database WHERE datname = " +
                               postgres::in_quotes(user) + ")",
                           2);
  if (!row) return Refusal{"57P03", row.error().text};
  if ((*row)[0] == "t") {
    environment_.has_users_in = term_.value;
    return std::nullopt;
  }
  if (arrival_.caller != Caller::kLocalClient) {
    return Refusal{"28000",
                   "this client needs a password, but no SQL user has one yet: run `seshat "
                   "sql user NAME` on a node"};
  }
  if (parameters["database"] == user && (*row)[1] == "f")
    parameters["database"] = postgres::kFirstDatabase;
  parameters["user"] = postgres::kLocalUser;
  return std::nullopt;
}

// The client gets no answer, but waits until the connection is closed.
inline Session::Ending Session::cancel() {
  if (server_->write(pgwire::cancel(packet_.cancel_key))) (void)server_->read();
  return std::nullopt;
}

// PostgreSQL checks the password and the right to connect. Then this node takes over.
inline Session::Ending Session::serve_keys() {
  constexpr std::size_t kMaxBytes = 64 << 10;
  postgres::Messages replies(*server_, kMaxBytes);
  postgres::Messages answers(*client_, kMaxBytes, std::move(received_));
  const auto copy = [](const postgres::Messages& from, Pipe& to) {
    return to.write(pgwire::Body().bytes(from.body()).message(from.type()));
  };
  while (replies.next() && copy(replies, *client_)) {
    if (replies.type() == 'Z') {
      has_logged_in_ = true;
      {
        const std::lock_guard lock(mutex_);
        route_ = Route::kNone;  // keys do not depend on the primary
      }
      // The connection stays open, so that it counts for sql.max_connections.
      key_queries(nullptr).serve(*client_, std::string(answers.unread()));
      break;
    }
    const std::uint64_t request =
        replies.type() == 'R' ? pgwire::Reader(replies.body()).number(4) : 0;
    const bool asks = request == 10 || request == 11;  // the two steps of SCRAM
    if (asks && !(answers.next() && copy(answers, *server_))) break;
  }
  return std::nullopt;
}

inline Session::Ending Session::relay() {
  std::thread requests([this] {
    const std::string goodbye = pgwire::Body().message('X');
    std::string_view bytes = received_.empty() ? client_->read() : received_;
    for (; !bytes.empty(); bytes = client_->read()) {
      has_said_goodbye_ = bytes.ends_with(goodbye);
      if (!server_->write(bytes)) break;
    }
    server_->finish();
  });
  bool may_speak = true;  // the client has only whole messages, and the last one was no error
  for (std::string_view bytes = server_->read(); !bytes.empty() && pass_replies(bytes);
       bytes = server_->read()) {
    may_speak = replies_.is_between_messages() && replies_.type() != 'E';
  }
  if (may_speak && (is_ended_ || !has_said_goodbye_)) {
    (void)client_->write(pgwire::error("FATAL", lost_server().code, lost_server().text));
  }
  client_->finish();
  abort();
  requests.join();
  return std::nullopt;
}

inline bool Session::pass_replies(std::string_view bytes) {
  const bool is_primary = route_ == Route::kPrimary;

  std::size_t read_only_at = 0;  // the end of an error about a read-only transaction
  for (std::string_view rest = bytes; !rest.empty() && replies_.next(rest);) {
    if (replies_.type() == 'Z') has_logged_in_ = true;
    if (is_primary && replies_.type() == 'E' && pgwire::field_of(replies_.body(), 'C') == "25006") {
      read_only_at = bytes.size() - rest.size();
    }
  }
  if (is_primary && !environment_.gate.may_reply(term_, is_ended_)) {
    is_ended_ = true;
    return false;
  }
  const std::string why = read_only_at == 0 ? "" : environment_.board.now()->own().problem;
  if (why.empty()) return client_->write(bytes);
  return client_->write(
      std::string(bytes).insert(read_only_at, pgwire::error("WARNING", "53100", why)));
}

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_SESSION_HPP
