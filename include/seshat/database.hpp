// SPDX-License-Identifier: Apache-2.0
// seshat/database.hpp - a replicated key-value store inside a program.
//
//   auto db = seshat::Database::open({.data_dir = "data"});
//   if (!db) return fail(db.error().text);
//   auto written = db->set("colour", "blue");
//   if (!written) return fail(written.error().text);
//   auto colour = db->get("colour");              // Result<std::optional<std::string>>
//
// A successful write is on disk on a majority of the nodes, and every later read sees it. By
// default there is one node. Three nodes, in three programs, keep working when one of them fails.
//
// Each operation has two forms. The blocking form returns a Result. The callback form returns at
// once and passes the Result to a callback. Concurrent operations take effect in any order.
//
// Threads:   any thread may use a Database, until one thread destroys it.
// Callbacks: run on threads of the Database, or on the calling thread if the operation fails at
//            once. Keep callbacks short, because they delay other operations. A callback must not
//            throw, and must not destroy the Database. A callback may start other operations, but
//            only in their callback form: the blocking form fails inside a callback.
// Process:   a program may open several databases. A Database handles no signals and writes nothing
//            to stdout. It calls abort() if a broken invariant would corrupt data, but never ends
//            the process otherwise.
// Link with: the package `seshat` (pkg-config, CMake). This header itself needs only the standard
//            library.
#ifndef SESHAT_DATABASE_HPP
#define SESHAT_DATABASE_HPP

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/resp.hpp"

namespace seshat {

struct DatabaseError {
  enum class Reason : std::uint8_t {
    // After the following errors, the operation was not executed.
    kNoLeader,    // an election is in progress: try again in a moment
    kNoMajority,  // a majority of the nodes can't be reached: start them, or repair the network
    kBusy,        // too many operations are in progress: wait for some of them, then try again
    kDiskFull,    // a majority of the nodes is low on disk space
    kRefused,     // the operation is not valid, for example because its key is too long
    kStopped,     // this node has stopped: open the database again
    // After the following errors, the operation may have been executed, or may still be executed
    // later. Read the key before you repeat the operation.
    kTimeout,
    kUnknown,  // this node, its connection to the leader or a script failed during the operation
  };
  Reason reason;
  std::string text;

  // Returns whether the operation may have taken effect, or still may, despite this error.
  [[nodiscard]] bool may_have_happened() const {
    return reason == Reason::kTimeout || reason == Reason::kUnknown;
  }
};

// A replicated key-value store that runs as a Seshat node inside your program.
class Database {
 public:
  struct Options {
    // The data directory, which is created if necessary. Only one Database at a time can open it.
    std::string data_dir;
    std::uint64_t memory_mb = 256;  // caches shrink if the whole process uses more than this

    // The address at which to serve Redis clients, such as "127.0.0.1:6379". If empty, no client
    // port is opened.
    std::string client_addr = {};

    // The next four options are for a cluster. Each member needs its own `id`, and an
    // `internal_addr` at which the other nodes reach it. To start a cluster, give all nodes the
    // same `members` (ids and addresses). To join a cluster, set `join_addr` to the address of any
    // member. If other machines can reach `internal_addr`, `settings` must contain one of
    // cluster.secret, cluster.secret_file, peer_tls.* or cluster.private_network.
    std::uint64_t id = 1;
    std::string internal_addr = {};
    std::map<std::uint64_t, std::string> members = {};
    std::string join_addr = {};

    // Further settings, named as in seshat.toml.example: {"cluster.secret_file", "/etc/secret"}.
    std::map<std::string, std::string> settings = {};

    // The function that receives each log line, on any thread. If empty, nothing is logged.
    // It must not use the database.
    LogSink log = write_to_stderr;
    LogLevel log_level = LogLevel::kWarn;
    // A function that is called once if the node has to stop, for example because its disk failed.
    // Every operation fails from then on.
    std::function<void(const std::string& why)> on_failure = {};

    // How long a blocking call keeps retrying while there is no leader or no majority.
    std::chrono::milliseconds leader_timeout = std::chrono::seconds(5);
  };

  // Writes that take effect together or not at all.
  class Batch {
   public:
    // Adds a write of `value` to `key`, and returns this batch. The key expires after
    // `expires_after`; 0 means never. Database::write() validates the sizes and the expiry time.
    Batch& set(std::string_view key, std::string_view value,
               std::chrono::milliseconds expires_after = {});
    // Adds the removal of `key`, and returns this batch.
    Batch& remove(std::string_view key);

   private:
    friend class Database;
    std::string requests_;  // the batch's commands, encoded in RESP
    bool has_invalid_expiry_ = false;
  };

  template <class T>
  using Result = seshat::Result<T, DatabaseError>;
  template <class T>
  using Callback = std::function<void(Result<T>)>;
  using Rows = std::map<std::string, std::string>;

  // Opens or creates the database in `options.data_dir`, and starts its node. A single node is
  // ready when open() returns. A member of a cluster may still have to wait for the others. Returns
  // an Error for an invalid option, a locked directory, damaged data, or a port that can't be
  // opened.
  [[nodiscard]] static seshat::Result<Database> open(Options options);

  // Closes the database and writes everything to disk. Operations in progress get five seconds to
  // finish. A scan fails with kStopped if it still has keys to read.
  ~Database() {
    if (node_) node_->close();
  }
  // Moves an open database. No operation may be called on the moved-from object.
  Database(Database&&) = default;
  // Closes this database as the destructor does, then takes over `other`.
  Database& operator=(Database&& other) noexcept {
    if (this == &other) return *this;
    if (node_) node_->close();  // its last callbacks may still use node_
    node_ = std::move(other.node_);
    leader_timeout_ = other.leader_timeout_;
    return *this;
  }

  // ---- Operations that wait
  //
  // Each operation can fail with any DatabaseError::Reason. While there is no leader or no
  // majority, the operation is retried until Options::leader_timeout has passed. Inside a callback,
  // these operations fail with kRefused, because waiting there would deadlock.

  // Returns the value of `key`, or nullopt if the key does not exist (redis.io/commands/get). Fails
  // with kRefused if the key holds a type other than string.
  [[nodiscard]] Result<std::optional<std::string>> get(std::string_view key) const {
    return run_and_wait<std::optional<std::string>>([&](auto done) { get(key, std::move(done)); });
  }
  // Sets `key` to `value` (redis.io/commands/set). The key expires after `expires_after`; 0 means
  // never. Fails with kRefused if the key or value is too large, or `expires_after` is negative.
  Result<void> set(std::string_view key, std::string_view value,
                   std::chrono::milliseconds expires_after = {}) {
    return run_and_wait<void>([&](auto done) { set(key, value, expires_after, std::move(done)); });
  }
  // Executes the writes of `batch` as one transaction (redis.io/commands/exec). Fails with kRefused
  // if a key, a value or the batch is too large.
  Result<void> write(const Batch& batch) {
    return run_and_wait<void>([&](auto done) { write(batch, std::move(done)); });
  }
  // Removes `key`, whatever its type, and returns whether it existed (redis.io/commands/del).
  Result<bool> remove(std::string_view key) {
    return run_and_wait<bool>([&](auto done) { remove(key, std::move(done)); });
  }
  // Returns whether `key` exists, whatever its type (redis.io/commands/exists).
  [[nodiscard]] Result<bool> exists(std::string_view key) const {
    return run_and_wait<bool>([&](auto done) { exists(key, std::move(done)); });
  }
  // Returns all keys that begin with `prefix`, and their values. Skips keys whose type is not
  // string. The scan reads every key of the database, page by page (redis.io/commands/scan). It may
  // miss concurrent writes. If reading a page fails, only the error is returned.
  [[nodiscard]] Result<Rows> scan(std::string_view prefix) const {
    return run_and_wait<Rows>([&](auto done) { scan(prefix, std::move(done)); });
  }
  // Executes a Redis command, such as {"INCR", "visits"}, and returns its reply. docs/commands.md
  // lists the commands. An error reply becomes a DatabaseError. Subscriptions fail with kRefused.
  // Each call has a new session, so SELECT, WATCH and MULTI do not affect the next call.
  Result<resp::Value> command(const std::vector<std::string_view>& words) {
    return run_and_wait<resp::Value>([&](auto done) { command(words, std::move(done)); });
  }

  // ---- Operations with a callback
  //
  // Each operation copies its arguments and returns at once. `done` gets the same result or error
  // that the blocking form would return. Unlike the blocking form, the callback form does not retry
  // if there is no leader or no majority. If `done` is empty, the result is discarded.

  // Reads `key`, and passes its value to `done`, or nullopt if the key does not exist.
  void get(std::string_view key, Callback<std::optional<std::string>> done) const;
  // Sets `key` to `value`, then calls `done`. The key expires after `expires_after`; 0 means never.
  void set(std::string_view key, std::string_view value, std::chrono::milliseconds expires_after,
           Callback<void> done);
  // Executes the writes of `batch` as one transaction, then calls `done`.
  void write(const Batch& batch, Callback<void> done);
  // Removes `key`, and tells `done` whether the key existed.
  void remove(std::string_view key, Callback<bool> done);
  // Tells `done` whether `key` exists.
  void exists(std::string_view key, Callback<bool> done) const;
  // Finds all keys that begin with `prefix`, and passes them and their values to `done`. Skips keys
  // whose type is not string.
  void scan(std::string_view prefix, Callback<Rows> done) const;
  // Executes a Redis command, and passes its reply to `done`.
  void command(const std::vector<std::string_view>& words, Callback<resp::Value> done);

  // ---- The interface to the node (database/embedded_node.hpp)

  // The interface through which a Database runs requests on its embedded node.
  class Node {
   public:
    using RepliesCallback = Callback<std::vector<resp::Value>>;
    virtual ~Node() = default;
    // Executes RESP-encoded `requests` in one new session. `done` gets their replies, or one error.
    virtual void execute(std::string requests, RepliesCallback done) = 0;
    // Returns whether the calling thread is in a callback of this node. Waiting for an operation
    // there would deadlock.
    [[nodiscard]] virtual bool is_in_callback() const = 0;
    // Finishes the operations in progress, and makes all later operations fail.
    virtual void close() = 0;
  };

 private:
  Database(std::unique_ptr<Node> node, std::chrono::milliseconds leader_timeout)
      : node_(std::move(node)), leader_timeout_(leader_timeout) {}

  template <class T, class StartOperation>
  [[nodiscard]] Result<T> run_and_wait(StartOperation start_operation) const;
  // Executes Redis requests. `done` gets the first error, or else convert(last reply).
  template <class T, class Convert>
  void execute(std::string&& requests, Callback<T> done, Convert convert) const;

  std::unique_ptr<Node> node_;
  std::chrono::milliseconds leader_timeout_;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace database_detail {

inline std::string encode_request(std::initializer_list<std::string_view> words) {
  std::string request;
  resp::append_command(request, words);
  return request;
}

inline std::string encode_set_request(std::string_view key, std::string_view value,
                                      std::chrono::milliseconds expires_after) {
  if (expires_after.count() == 0) return encode_request({"SET", key, value});
  return encode_request({"SET", key, value, "PX", std::to_string(expires_after.count())});
}

// Converts an error reply to a DatabaseError by its prefix (see docs/commands.md and
// docs/guide.md). An error that is not listed here is about the request itself, and gets kRefused.
inline DatabaseError to_database_error(std::string text) {
  using Reason = DatabaseError::Reason;
  static constexpr std::pair<std::string_view, Reason> kReasonsByErrorPrefix[] = {
      {"CLUSTERDOWN this node is stopping", Reason::kStopped},
      {"CLUSTERDOWN", Reason::kNoLeader},
      {"MOVED", Reason::kNoLeader},  // another node has just become the leader
      {"LOADING", Reason::kNoLeader},
      {"TRYAGAIN", Reason::kNoLeader},
      {"NOQUORUM", Reason::kNoMajority},
      {"ERR busy", Reason::kBusy},
      {"ERR disk full", Reason::kDiskFull},
      {"ERR timeout is ", Reason::kRefused},  // an invalid argument, for example of BLPOP
      {"ERR timeout", Reason::kTimeout},
      {"ERR outcome unknown", Reason::kUnknown},
      {"ERR partly done", Reason::kUnknown},
      {"ERR storage failure", Reason::kStopped},
      // The leader has executed the command, but its reply is lost.
      {"ERR the leader's reply is too large to be forwarded", Reason::kUnknown},
      {"INPROGRESS", Reason::kUnknown},
  };
  for (const auto& [prefix, reason] : kReasonsByErrorPrefix) {
    if (text.starts_with(prefix)) return {reason, std::move(text)};
  }
  return {Reason::kRefused, std::move(text)};
}

inline bool is_writing_script_command(std::string name) {
  for (char& c : name) c = c >= 'a' && c <= 'z' ? static_cast<char>(c - 'a' + 'A') : c;
  return name == "EVAL" || name == "EVALSHA" || name == "FCALL";
}

// Corrects the reason of a script's error. A script that fails keeps its earlier writes, as in
// Redis, and it may return any error. So only a node's own texts show that it left no write behind.
inline DatabaseError to_script_error(DatabaseError error) {
  if (error.may_have_happened() || error.text.ends_with("nothing was done")) return error;
  for (const char* prefix :
       {"NOSCRIPT", "ERR Error compiling", "ERR Function not found", "CLUSTERDOWN no leader",
        "LOADING this node", "MOVED ", "ERR disk full", "ERR storage failure"}) {
    if (error.text.starts_with(prefix)) return error;
  }
  return {DatabaseError::Reason::kUnknown, std::move(error.text)};
}

// A running Database::scan(). It reads a page of keys with SCAN, then their values with MGET. This
// repeats until SCAN returns the cursor 0.
class PrefixScan : public std::enable_shared_from_this<PrefixScan> {
 public:
  PrefixScan(Database::Node& node, std::string_view prefix, Database::Callback<Database::Rows> done)
      : node_(node), on_done_(std::move(done)) {
    for (const char c : prefix) {
      if (std::string_view("*?[]\\").find(c) != std::string_view::npos) match_pattern_ += '\\';
      match_pattern_ += c;
    }
    match_pattern_ += '*';
  }

  // Requests the next page of keys with SCAN, and then their values.
  void read_page() {
    send_request(encode_request({"SCAN", cursor_, "MATCH", match_pattern_, "COUNT",
                                 std::to_string(keys_per_request_)}),
                 [this](resp::Value& page) {
                   cursor_ = page.elements.at(0).text;
                   page_keys_ = std::move(page.elements.at(1).elements);
                   read_values();
                 });
  }

 private:
  // Reads the values of the last keys in page_keys_, until no key is left.
  void read_values() {
    if (page_keys_.empty()) return read_next_page_or_finish();
    const std::size_t first = page_keys_.size() - std::min(page_keys_.size(), keys_per_request_);
    std::vector<std::string_view> mget_command = {"MGET"};
    for (std::size_t i = first; i < page_keys_.size(); ++i)
      mget_command.push_back(page_keys_[i].text);
    std::string request;
    resp::append_command(request, mget_command);
    send_request(std::move(request), [this, first](resp::Value& values) {
      for (std::size_t i = first; i < page_keys_.size(); ++i) {
        resp::Value& value = values.elements.at(i - first);
        if (value.kind != resp::Kind::kBulkString) continue;  // not a string, or removed after SCAN
        rows_.insert_or_assign(std::move(page_keys_[i].text), std::move(value.text));
      }
      page_keys_.resize(first);
      read_values();
    });
  }

  // Retries with fewer keys if the request or its reply was too large. Otherwise the scan fails.
  void on_error_reply(std::string text) {
    keys_per_request_ /= 2;
    if (keys_per_request_ == 0 || text.find("too large") == std::string::npos)
      return on_done_(to_database_error(std::move(text)));
    if (page_keys_.empty()) return read_page();
    read_values();
  }

  void read_next_page_or_finish() { cursor_ == "0" ? on_done_(std::move(rows_)) : read_page(); }

  template <class OnReply>
  void send_request(std::string&& request, OnReply on_reply) {
    node_.execute(std::move(request), [self = shared_from_this(), on_reply](auto replies) {
      if (!replies) return self->on_done_(replies.error());
      resp::Value& reply = replies->front();
      if (reply.kind == resp::Kind::kError) return self->on_error_reply(std::move(reply.text));
      on_reply(reply);
    });
  }

  Database::Node& node_;
  Database::Callback<Database::Rows> on_done_;
  std::string match_pattern_;
  std::string cursor_ = "0";
  std::size_t keys_per_request_ = 1000;
  std::vector<resp::Value> page_keys_;
  Database::Rows rows_;
};

}  // namespace database_detail

inline Database::Batch& Database::Batch::set(std::string_view key, std::string_view value,
                                             std::chrono::milliseconds expires_after) {
  // Make an invalid expiry fail the whole batch. Otherwise only this SET would fail, and the other
  // writes would take effect.
  if (expires_after.count() < 0 || expires_after > std::chrono::milliseconds::max() / 2)
    has_invalid_expiry_ = true;
  requests_ += database_detail::encode_set_request(key, value, expires_after);
  return *this;
}

inline Database::Batch& Database::Batch::remove(std::string_view key) {
  requests_ += database_detail::encode_request({"DEL", key});
  return *this;
}

// ---- With a callback ----------------------------------------------------------------------------

// Executes `requests`, converts the last reply with `convert`, and passes the result to `done`. If
// several replies are errors, `done` gets the first, because that one names the cause. The later
// error from EXEC only says that the transaction was aborted.
template <class T, class Convert>
void Database::execute(std::string&& requests, Callback<T> done, Convert convert) const {
  node_->execute(std::move(requests), [done = std::move(done), convert](auto replies) {
    if (!done) return;
    if (!replies) return done(replies.error());
    for (resp::Value& reply : *replies) {
      if (reply.kind != resp::Kind::kError) continue;
      return done(database_detail::to_database_error(std::move(reply.text)));
    }
    done(convert(replies->back()));
  });
}

inline void Database::get(std::string_view key, Callback<std::optional<std::string>> done) const {
  execute(database_detail::encode_request({"GET", key}), std::move(done), [](resp::Value& reply) {
    return reply.kind == resp::Kind::kBulkString ? std::optional(std::move(reply.text))
                                                 : std::nullopt;
  });
}

inline void Database::set(std::string_view key, std::string_view value,
                          std::chrono::milliseconds expires_after, Callback<void> done) {
  execute(database_detail::encode_set_request(key, value, expires_after), std::move(done),
          [](resp::Value&) { return Result<void>(); });
}

inline void Database::write(const Batch& batch, Callback<void> done) {
  if (batch.has_invalid_expiry_) {
    if (!done) return;
    return done(
        DatabaseError{DatabaseError::Reason::kRefused,
                      "an expiry time of the batch is negative or too large; nothing was done"});
  }
  execute(database_detail::encode_request({"MULTI"}) + batch.requests_ +
              database_detail::encode_request({"EXEC"}),
          std::move(done), [](resp::Value&) { return Result<void>(); });
}

inline void Database::remove(std::string_view key, Callback<bool> done) {
  execute(database_detail::encode_request({"DEL", key}), std::move(done),
          [](resp::Value& reply) { return reply.integer == 1; });
}

inline void Database::exists(std::string_view key, Callback<bool> done) const {
  execute(database_detail::encode_request({"EXISTS", key}), std::move(done),
          [](resp::Value& reply) { return reply.integer == 1; });
}

inline void Database::scan(std::string_view prefix, Callback<Rows> done) const {
  if (!done) return;
  std::make_shared<database_detail::PrefixScan>(*node_, prefix, std::move(done))->read_page();
}

inline void Database::command(const std::vector<std::string_view>& words,
                              Callback<resp::Value> done) {
  if (words.empty()) {
    if (!done) return;
    return done(DatabaseError{DatabaseError::Reason::kRefused, "a command needs a name"});
  }
  if (done && database_detail::is_writing_script_command(std::string(words[0]))) {
    done = [on_done = std::move(done)](Result<resp::Value> reply) {
      if (!reply) return on_done(database_detail::to_script_error(reply.error()));
      on_done(std::move(reply));
    };
  }
  std::string request;
  resp::append_command(request, words);
  execute(std::move(request), std::move(done), [](resp::Value& reply) { return std::move(reply); });
}

// ---- Waiting ------------------------------------------------------------------------------------

// Calls `start_operation` and waits for the result. Retries after a "no leader" or "no majority"
// error. Retrying is safe, because these errors mean that the operation was not executed.
template <class T, class StartOperation>
Database::Result<T> Database::run_and_wait(StartOperation start_operation) const {
  if (node_->is_in_callback()) {
    return DatabaseError{DatabaseError::Reason::kRefused,
                         "a callback can't wait for an operation of the same database: pass a "
                         "callback to that operation, too; nothing was done"};
  }
  const auto began_at = std::chrono::steady_clock::now();
  for (;;) {
    const auto promise = std::make_shared<std::promise<Result<T>>>();
    start_operation([promise](Result<T> result) { promise->set_value(std::move(result)); });
    Result<T> result = promise->get_future().get();
    using Reason = DatabaseError::Reason;
    const bool is_retryable = !result && (result.error().reason == Reason::kNoLeader ||
                                          result.error().reason == Reason::kNoMajority);
    // Compare in milliseconds, because a long timeout would overflow the clock's unit.
    const auto waited =
        std::chrono::floor<std::chrono::milliseconds>(std::chrono::steady_clock::now() - began_at);
    if (!is_retryable || waited >= leader_timeout_) return result;
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
}

}  // namespace seshat

#endif  // SESHAT_DATABASE_HPP
