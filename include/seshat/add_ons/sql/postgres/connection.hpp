// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/connection.hpp - Seshat's own connection to PostgreSQL, as the superuser.
//
// Threads: every function blocks its caller. Any thread may abort a call with socket().close().
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_CONNECTION_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_CONNECTION_HPP

#include <array>
#include <charconv>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <format>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/add_ons/sql/wal_log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/pgwire.hpp"

namespace seshat::postgres {

// The PostgreSQL superuser that Seshat connects as. This user needs no password. That is safe
// because only the node can reach PostgreSQL's socket, and the node refuses clients that log in
// with this name.
inline constexpr std::string_view kSuperuserName = "seshat_admin";
// The pseudo-database in which SQL clients send Redis commands.
inline constexpr std::string_view kRedisPseudoDatabase = "keys";

// Formats a WAL position as PostgreSQL does: "16/B374D848".
[[nodiscard]] inline std::string format_lsn(sql::Lsn position) {
  return std::format("{:X}/{:X}", position >> 32, position & 0xffffffff);
}
// Parses the hex digits at the beginning of `text`. Returns 0 if there are none.
[[nodiscard]] inline std::uint64_t parse_leading_hex(std::string_view text) {
  std::uint64_t number = 0;
  std::from_chars(text.data(), text.data() + text.size(), number, 16);
  return number;
}
// Parses a WAL position such as "16/B374D848".
[[nodiscard]] inline sql::Lsn parse_lsn(std::string_view text) {
  return parse_leading_hex(text) << 32 | parse_leading_hex(text.substr(text.find('/') + 1));
}

// Quotes `text` as an SQL string literal, or as an identifier if `quote` is '"'.
[[nodiscard]] inline std::string quote_sql(std::string_view text, char quote = '\'') {
  std::string out(1, quote);
  for (const char c : text.substr(0, text.find('\0'))) out.append(c == quote ? 2 : 1, c);
  return out + quote;
}

// Decodes the hex words that the SQL function seshat.encoded() produces: "x4745" becomes "GE".
[[nodiscard]] inline std::vector<std::string> decode_hex_words(
    std::span<const std::string_view> words) {
  const auto hex_digit_value = [](char c) { return c <= '9' ? c - '0' : c - 'a' + 10; };
  std::vector<std::string> decoded_words;
  for (const std::string_view word : words) {
    std::string& bytes = decoded_words.emplace_back();
    for (std::size_t i = 1; i + 1 < word.size(); i += 2) {
      bytes += static_cast<char>(hex_digit_value(word[i]) * 16 + hex_digit_value(word[i + 1]));
    }
  }
  return decoded_words;
}

// Parses a column value as a number. Returns 0 for NULL, or for text that is not a number.
[[nodiscard]] inline std::uint64_t parse_uint_or_zero(std::string_view text) {
  return parse_number<std::uint64_t>(text).value_or(0);
}

// Reads complete PostgreSQL protocol messages from a byte stream.
class PgMessageReader {
 public:
  PgMessageReader(Pipe& pipe, std::size_t max_message_bytes, std::string initial_bytes = {})
      : pipe_(pipe),
        scanner_(max_message_bytes),
        initial_bytes_(std::move(initial_bytes)),
        unread_bytes_(initial_bytes_) {}
  PgMessageReader(const PgMessageReader&) = delete;
  PgMessageReader& operator=(const PgMessageReader&) = delete;

  // Reads the next message. Returns false if the pipe has ended or the message is too long.
  [[nodiscard]] bool read_next() {
    while (unread_bytes_.empty() || !scanner_.try_read_next_message(unread_bytes_)) {
      unread_bytes_ = pipe_.read();
      if (unread_bytes_.empty()) return false;
    }
    return !scanner_.is_body_truncated();
  }
  [[nodiscard]] char type() const { return scanner_.type(); }
  [[nodiscard]] std::string_view body() const { return scanner_.body(); }
  // Returns the current message, including its type and length header.
  [[nodiscard]] std::string encoded_message() const {
    return pgwire::MessageBuilder().add_bytes(body()).to_message(type());
  }
  // Returns the bytes that were received but not parsed yet.
  [[nodiscard]] std::string_view unread_bytes() const { return unread_bytes_; }

 private:
  Pipe& pipe_;
  pgwire::MessageScanner scanner_;
  const std::string initial_bytes_;
  std::string_view unread_bytes_;
};

// Returns the settings for the node's own sessions. They override those of roles and databases.
[[nodiscard]] inline pgwire::StartupParameters own_session_settings(const PostgresHome& home) {
  pgwire::StartupParameters settings = {
      {"client_encoding", "SQL_ASCII"},
      {"default_transaction_isolation", "read committed"},
      {"default_transaction_read_only", "off"},
      {"idle_in_transaction_session_timeout", "0"},
      {"idle_session_timeout", "0"},
      {"local_preload_libraries", ""},
      {"lock_timeout", "0"},
      // The node's queries would crowd the users' out of the log.
      {"log_duration", "off"},
      {"log_min_duration_statement", "-1"},
      {"log_statement", "none"},
      {"pgaudit.log", "none"},
      {"post_auth_delay", "0"},
      {"quote_all_identifiers", "off"},
      {"role", "none"},
      {"session_preload_libraries", ""},
      {"session_replication_role", "replica"},  // no event triggers
      {"search_path", "pg_catalog, pg_temp"},
      {"standard_conforming_strings", "on"},
      {"statement_timeout", "0"},
      {"synchronous_commit", "on"}};
  if (home.major_version() >= 17)
    settings.insert({{"event_triggers", "off"}, {"transaction_timeout", "0"}});
  return settings;
}

// Returns whether an error of the node's own login or query shows that a superuser has changed the
// node's role or the database `postgres`.
[[nodiscard]] inline bool is_lockout(std::string_view sqlstate, std::string_view message) {
  return sqlstate == "22023" || sqlstate == "28000" || sqlstate == "3D000" || sqlstate == "42501" ||
         sqlstate == "55000" || message.starts_with("too many connections for");
}

// Seshat's own blocking connection to a PostgreSQL server, as the superuser.
class Connection {
 public:
  using Row = std::vector<std::string>;  // NULL becomes an empty string
  using Rows = std::vector<Row>;
  struct Options {
    UnixSocketPort port = UnixSocketPort::kLocalServer;
    std::string database = "postgres";
    bool is_for_replication = false;
    std::chrono::milliseconds timeout = {};  // timeout for each answer; 0: none
    std::string_view setup_sql = {};         // runs after the login, and must succeed
  };

  // Connects as the superuser. Overrides any session defaults that others have set.
  // `sqlstate_out` receives the SQLSTATE if the server refuses.
  [[nodiscard]] static Result<std::unique_ptr<Connection>> open(
      const PostgresHome& home, const Options& options, std::string* sqlstate_out = nullptr) {
    Result<std::shared_ptr<Socket>> socket = home.connect(options.port);
    if (!socket) return socket.error();
    auto connection = std::make_unique<Connection>(*std::move(socket));
    pgwire::StartupParameters parameters = own_session_settings(home);
    parameters.insert({{"user", std::string(kSuperuserName)},
                       {"database", options.database},
                       {"application_name", "seshat"}});
    if (options.is_for_replication) parameters["replication"] = "true";
    constexpr std::chrono::seconds kHandshakeTimeout{15};
    connection->socket().set_timeout(kHandshakeTimeout);
    Result<Rows> startup_result =
        connection->send_and_read_rows(pgwire::encode_startup_message(parameters));
    if (startup_result && !options.is_for_replication && options.database != kRedisPseudoDatabase) {
      startup_result = connection->query(
          "SELECT set_config(name, boot_val, false) FROM pg_show_all_settings() WHERE source IN "
          "('global', 'database', 'user', 'database user')");
    }
    connection->socket().set_timeout(options.timeout);
    if (startup_result && !options.setup_sql.empty())
      startup_result = connection->query(options.setup_sql);
    if (sqlstate_out != nullptr) *sqlstate_out = connection->sqlstate();
    if (!startup_result) return startup_result.error();
    return connection;
  }
  explicit Connection(std::shared_ptr<Socket> socket) : socket_(std::move(socket)) {}
  ~Connection() { socket_->write_or_close(pgwire::MessageBuilder().to_message('X')); }
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;

  // Runs the statements in `sql_text` and returns all their rows. For a replication command,
  // returns when the server begins to stream.
  [[nodiscard]] Result<Rows> query(std::string_view sql_text) {
    return send_and_read_rows(pgwire::MessageBuilder().add_cstring(sql_text).to_message('Q'));
  }
  // Returns the SQLSTATE of the last query, or an empty string if the server sent no error.
  [[nodiscard]] const std::string& sqlstate() const { return sqlstate_; }
  // Runs the statements in `sql_text`, and discards their rows.
  [[nodiscard]] Result<void> execute(std::string_view sql_text) {
    const Result<Rows> rows = query(sql_text);
    return rows ? Result<void>() : rows.error();
  }
  // Runs a query and returns its first row, which must have at least `min_column_count` columns.
  [[nodiscard]] Result<Row> query_row(std::string_view sql_text, std::size_t min_column_count = 1) {
    Result<Rows> rows = query(sql_text);
    if (!rows) return rows.error();
    if (rows->empty() || rows->front().size() < min_column_count)
      return Error{"PostgreSQL has sent no row"};
    return std::move(rows->front());
  }
  // Runs a query and returns the numbers in its first column.
  [[nodiscard]] Result<std::set<std::uint64_t>> query_ids(std::string_view sql_text) {
    const Result<Rows> rows = query(sql_text);
    if (!rows) return rows.error();
    std::set<std::uint64_t> ids;
    for (const Row& row : *rows) ids.insert(parse_uint_or_zero(row.at(0)));
    return ids;
  }
  // Waits until the Raft log has all WAL that the primary has written so far. It commits a dummy
  // transaction, which returns only when the WAL before it is replicated.
  [[nodiscard]] Result<void> await_wal_in_raft_log() {
    return execute("SELECT pg_logical_emit_message(true, 'seshat', '')");
  }
  // Commits a dummy transaction without waiting for Raft. Returns the flushed WAL position.
  [[nodiscard]] Result<sql::Lsn> flush_wal_locally() {
    const Result<Rows> rows = query(
        "BEGIN; SET LOCAL synchronous_commit = local; SELECT pg_logical_emit_message(true, "
        "'seshat', ''); COMMIT; SELECT pg_current_wal_flush_lsn()");
    if (!rows) return rows.error();
    return parse_lsn(rows->at(1).at(0));
  }
  // Returns the first `size_bytes` of a file in pg_wal, or an empty string if the file does not
  // exist.
  [[nodiscard]] Result<std::string> read_wal_file(
      const std::string& name, std::uint64_t size_bytes = sql::kWalSegmentBytes) {
    const auto row =
        query_row("SELECT 'x' || encode(pg_read_binary_file(" + quote_sql("pg_wal/" + name) +
                  ", 0, " + std::to_string(size_bytes) + ", true), 'hex')");
    if (!row) return row.error();
    const std::array<std::string_view, 1> hex_words = {row->front()};
    return std::move(decode_hex_words(hex_words).front());
  }

  [[nodiscard]] Socket& socket() { return *socket_; }
  [[nodiscard]] const std::shared_ptr<Socket>& shared_socket() const { return socket_; }
  [[nodiscard]] PgMessageReader& message_reader() { return message_reader_; }

 private:
  static constexpr std::size_t kMaxMessageBytes = 1 << 30;

  // Sends the encoded `request`, and waits for PostgreSQL's result rows or error.
  [[nodiscard]] Result<Rows> send_and_read_rows(const std::string& request) {
    Rows rows;
    std::optional<Error> error;
    sqlstate_.clear();
    for (const bool is_sent = socket_->write(request); is_sent && message_reader_.read_next();) {
      const char type = message_reader_.type();
      if (type == 'D') rows.push_back(decode_data_row(message_reader_.body()));
      if (type == 'E')
        error = Error{std::string(pgwire::find_error_field(message_reader_.body(), 'M'))};
      if (type == 'E') sqlstate_ = pgwire::find_error_field(message_reader_.body(), 'C');
      if (type == 'Z' || type == 'W')
        return error ? Result<Rows>(*error) : Result<Rows>(std::move(rows));
    }
    socket_->close();
    return error.value_or(Error{"PostgreSQL does not answer"});
  }
  // Decodes the body of a DataRow message.
  [[nodiscard]] static Row decode_data_row(std::string_view body) {
    pgwire::Reader in(body);
    Row row(in.read_integer(2));
    for (std::string& value : row) {
      const std::uint64_t size_bytes = in.read_integer(4);
      if (size_bytes != 0xffffffff) value = in.read_bytes(size_bytes);
    }
    return row;
  }

  std::shared_ptr<Socket> socket_;
  PgMessageReader message_reader_{*socket_, kMaxMessageBytes};
  std::string sqlstate_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_CONNECTION_HPP
