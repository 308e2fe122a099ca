// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/key_queries.hpp - answers Redis commands sent in the PostgreSQL protocol.
//
//   sender              example query                         format
//   psql -d keys        HGETALL cart:7;                       a Redis command on keys, or SELECT n
//   seshat.call()       READ 0 x474554 x6b                    database number, then command in hex
//   seshat.at_commit()  AT_COMMIT 16384 731 4711 t 0 x44454c  Outbox::AtCommitCall, then as READ
//
// A reply has one column, with a row for each value. A value that is not valid UTF-8 is shown as \x
// followed by its bytes in hex. The reply to AT_COMMIT is the id of the command's shard.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_KEY_QUERIES_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_KEY_QUERIES_HPP

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/outbox.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/add_ons/sql/redis_bridge.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/text.hpp"
#include "seshat/pgwire.hpp"
#include "seshat/resp.hpp"

namespace seshat::sql_server {

// Returns whether PostgreSQL accepts `bytes` as text: valid UTF-8 without a zero byte.
[[nodiscard]] inline bool is_valid_postgres_text(std::string_view bytes) {
  while (!bytes.empty()) {
    const std::size_t character_size_bytes = log_detail::utf8_sequence_length(bytes);
    if (character_size_bytes == 0 || bytes.front() == '\0') return false;
    bytes.remove_prefix(character_size_bytes);
  }
  return true;
}

// Returns `bytes` in PostgreSQL's hex format for a bytea.
[[nodiscard]] inline std::string to_bytea_hex(std::string_view bytes) {
  std::string text = "\\x";
  for (const char c : bytes) append_hex(text, static_cast<unsigned char>(c), 2);
  return text;
}

// Answers Redis commands that arrive as queries in the PostgreSQL protocol.
class RedisQueryHandler {
 public:
  using AtCommitCallback = std::function<Result<void>(const postgres::Outbox::AtCommitCall&)>;

  struct Environment {
    sql::RedisBridge& redis_bridge;
    std::size_t max_query_bytes;
    const std::atomic<bool>& has_session_ended;
    // Registers a call of seshat.at_commit(). Null unless the client is one of Seshat's SQL
    // functions (sql/postgres/schema.hpp).
    AtCommitCallback register_at_commit_call;
    std::function<bool()> may_use_redis_keys = {};
  };

  explicit RedisQueryHandler(Environment environment) : environment_(std::move(environment)) {}

  // Returns the messages with which a PostgreSQL server accepts a client without a password.
  [[nodiscard]] static std::string login_accepted_messages() {
    return pgwire::MessageBuilder().add_integer(0, 4).to_message('R') +
           pgwire::MessageBuilder()
               .add_cstring("client_encoding")
               .add_cstring("UTF8")
               .to_message('S') +
           ready_for_query_message();
  }

  // Answers queries until the client disconnects.
  // `received_bytes` holds what was already read from `client`.
  void serve_client(postgres::Pipe& client, std::string received_bytes) {
    postgres::PgMessageReader message_reader(client, environment_.max_query_bytes,
                                             std::move(received_bytes));
    while (message_reader.read_next() && message_reader.type() != 'X') {
      if (environment_.may_use_redis_keys && !environment_.may_use_redis_keys()) {
        return (void)client.write(pgwire::encode_error_or_notice(
            "FATAL", "57P01",
            "the primary or the rights of this user have changed: connect again"));
      }
      std::string reply;
      if (message_reader.type() == 'Q')
        reply = answer_query(pgwire::Reader(message_reader.body()).read_cstring()) +
                ready_for_query_message();
      if (message_reader.type() == 'S') {
        reply = pgwire::encode_error_or_notice("ERROR", "0A000",
                                               "the database keys takes only simple queries; in "
                                               "other databases, use seshat.call()") +
                ready_for_query_message();
      }
      if (!client.write(reply)) return;
    }
  }

 private:
  // Returns PostgreSQL's ReadyForQuery message, with the transaction status "idle".
  [[nodiscard]] static std::string ready_for_query_message() {
    return pgwire::MessageBuilder().add_bytes("I").to_message('Z');
  }
  [[nodiscard]] static std::string command_complete_message(std::string_view tag) {
    return pgwire::MessageBuilder().add_cstring(tag).to_message('C');
  }
  [[nodiscard]] static std::string encode_error_response(std::string_view error) {
    const std::string_view redis_error_code = error.substr(0, error.find(' '));
    const bool is_transient = redis_error_code == "CLUSTERDOWN" || redis_error_code == "NOQUORUM" ||
                              redis_error_code == "LOADING";
    if (redis_error_code == "ERR")
      error.remove_prefix(std::min(error.size(), redis_error_code.size() + 1));
    return pgwire::encode_error_or_notice(
        "ERROR",
        is_transient                      ? "57P03"
        : redis_error_code == "WRONGTYPE" ? "42809"
                                          : "22023",
        is_valid_postgres_text(error) ? std::string(error) : to_bytea_hex(error));
  }

  // Executes a query from one of Seshat's SQL functions or from a user, and returns the encoded
  // reply.
  [[nodiscard]] std::string answer_query(std::string_view query) {
    return environment_.register_at_commit_call ? answer_sql_function_query(query)
                                                : answer_user_query(query);
  }

  // Answers a READ or AT_COMMIT query from one of Seshat's SQL functions. Those functions connect
  // through the dblink extension, which may send a SET statement of its own. Any query other than
  // READ or AT_COMMIT is therefore ignored, and answered as if it were a successful SET.
  [[nodiscard]] std::string answer_sql_function_query(std::string_view query) {
    const std::vector<std::string_view> words = split(query, " ");
    const bool is_read = !words.empty() && words[0] == "READ";
    const std::size_t command_start_index = is_read ? 2 : 6;
    if (words.size() < command_start_index || (!is_read && words[0] != "AT_COMMIT"))
      return command_complete_message("SET");
    sql::RedisCommand command{
        parse_number<std::uint32_t>(words[command_start_index - 1]).value_or(~0U),
        postgres::decode_hex_words(std::span(words).subspan(command_start_index))};
    if (is_read) return run_redis_command(std::move(command), false);
    const Result<raft::GroupId> shard = environment_.redis_bridge.validate_outbox_command(command);
    if (!shard) return encode_error_response(shard.error().text);
    if (environment_.redis_bridge.needs_unavailable_lua(command))
      return encode_error_response("scripts need Lua on every node");
    if (environment_.redis_bridge.lacks_disk_space(command)) {
      return pgwire::encode_error_or_notice(
          "ERROR", "53100",
          "disk full: less than limits.min_free_disk_mb is left, so at_commit can only delete");
    }
    using postgres::parse_uint_or_zero;
    const Result<void> registered = environment_.register_at_commit_call(
        {parse_uint_or_zero(words[1]), parse_uint_or_zero(words[2]), parse_uint_or_zero(words[3]),
         words[4] == "t"});
    if (!registered) {
      return pgwire::encode_error_or_notice(
          "ERROR", "57P03", "at_commit has done nothing: " + registered.error().text);
    }
    return encode_result_set(
        {.kind = resp::Kind::kBulkString, .text = std::to_string(shard->value)});
  }

  // Runs the text of a query as an inline Redis command, and returns the reply in PostgreSQL's
  // protocol.
  [[nodiscard]] std::string answer_user_query(std::string_view query) {
    std::string inline_command(query.substr(0, query.find_last_not_of("; \t\r\n") + 1));
    std::ranges::replace(inline_command, '\n', ' ');
    inline_command += "\r\n";
    resp::RequestParser parser;
    const resp::Status status = parser.parse(inline_command);
    if (status == resp::Status::kError) return encode_error_response(parser.error());
    if (status != resp::Status::kComplete) return pgwire::MessageBuilder().to_message('I');
    const auto args = parser.args();
    if (args.size() != 2 || !equals_ignoring_case(args[0], "select")) {
      return run_redis_command({selected_database_, {args.begin(), args.end()}}, true);
    }
    const auto database = parse_number<std::uint32_t>(args[1]);
    if (!database)
      return encode_error_response("SELECT takes the number of a database; this is not SQL");
    selected_database_ = *database;
    return command_complete_message("OK");
  }

  // Runs a Redis command, waits for its reply, and returns the reply as PostgreSQL protocol
  // messages.
  [[nodiscard]] std::string run_redis_command(sql::RedisCommand command, bool may_write) {
    const auto promise = std::make_shared<std::promise<std::string>>();
    std::future<std::string> future = promise->get_future();
    environment_.redis_bridge.run_command(
        std::move(command), may_write,
        [promise](std::string reply) { promise->set_value(std::move(reply)); });
    while (future.wait_for(std::chrono::milliseconds(100)) != std::future_status::ready) {
      if (environment_.has_session_ended)
        return encode_error_response("CLUSTERDOWN this connection has ended");
    }
    resp::ReplyParser parser(resp::Limits::none());
    if (parser.parse(future.get()) != resp::Status::kComplete)
      return encode_error_response("there was no reply");
    const resp::Value& reply = parser.value();
    return reply.kind == resp::Kind::kError ? encode_error_response(reply.text)
                                            : encode_result_set(reply);
  }

  // Encodes a Redis reply as a PostgreSQL result set with one text column, "value".
  [[nodiscard]] std::string encode_result_set(const resp::Value& reply) const {
    constexpr std::uint32_t kTextTypeOid = 25;
    pgwire::MessageBuilder row_description;
    row_description.add_integer(1, 2)
        .add_cstring("value")
        .add_integer(0, 6)
        .add_integer(kTextTypeOid, 4)
        .add_integer(~0ULL, 6)
        .add_integer(0, 2);
    std::string out = row_description.to_message('T');
    const std::size_t row_count = append_rows(reply, out);
    return out + command_complete_message("SELECT " + std::to_string(row_count));
  }
  // Appends a DataRow message to `out` for each scalar in `value`. Returns the number of rows.
  std::size_t append_rows(const resp::Value& value, std::string& out) const {
    if (value.kind == resp::Kind::kArray) {
      std::size_t row_count = 0;
      for (const resp::Value& element : value.elements) row_count += append_rows(element, out);
      return row_count;
    }
    std::string text =
        value.kind == resp::Kind::kInteger ? std::to_string(value.integer) : value.text;
    if (!is_valid_postgres_text(text)) text = to_bytea_hex(text);
    // If the caller is one of Seshat's SQL functions, send a bytea. The function converts the bytea
    // to the encoding of its database.
    if (environment_.register_at_commit_call) text = to_bytea_hex(text);
    const bool is_null = value.kind == resp::Kind::kNull || value.kind == resp::Kind::kNullArray;
    pgwire::MessageBuilder row;
    is_null ? row.add_integer(1, 2).add_integer(~0ULL, 4)
            : row.add_integer(1, 2).add_integer(text.size(), 4).add_bytes(text);
    out += row.to_message('D');
    return 1;
  }

  const Environment environment_;
  std::uint32_t selected_database_ = 0;
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_KEY_QUERIES_HPP
