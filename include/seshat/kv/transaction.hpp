// SPDX-License-Identifier: Apache-2.0
// seshat/kv/transaction.hpp - MULTI, EXEC and WATCH: queued commands, and their log entry.
//
//   WATCH a     reads a WatchToken, which identifies the current version of the key
//   MULTI       starts queuing the commands that follow
//   EXEC        proposes one log entry with the tokens and the commands. When the entry is applied,
//               the commands run atomically, unless a watched key has changed.
//
// The log entry has these arguments:
//   1. the number of watched keys
//   2. for each watched key: the key, then its token as five decimal numbers
//   3. for each command: its database, its number of arguments, then the arguments
//
// Threads: a TransactionQueue belongs to its connection. Any thread may decode a log entry.
#ifndef SESHAT_KV_TRANSACTION_HPP
#define SESHAT_KV_TRANSACTION_HPP

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/raft.hpp"
#include "seshat/resp.hpp"

namespace seshat {

struct Command;  // defined in kv/command.hpp

struct WatchedKey {
  std::string key;
  WatchToken token;
  GroupId group = {};  // the shard that issued `token`
};

// ---- On a connection ----------------------------------------------------------------------------

// The MULTI state of one connection: its queued commands and its watched keys.
class TransactionQueue {
 public:
  using Words = std::vector<std::string>;  // a command's name and arguments
  struct QueuedCommand {
    const Command* command;
    Words words;
  };
  static constexpr std::size_t kMaxWatchedKeys = 4096;

  // Returns whether MULTI has begun a transaction that has not ended yet.
  [[nodiscard]] bool is_in_multi() const { return is_in_multi_; }
  // Returns whether EXEC will refuse the transaction, for example because a command could not be
  // queued.
  [[nodiscard]] bool must_abort() const { return must_abort_; }
  // Returns whether EXEC has commands to execute or watched keys to check.
  [[nodiscard]] bool has_work_for_exec() const {
    return is_in_multi_ && !must_abort_ && (!commands_.empty() || !watched_keys_.empty());
  }
  [[nodiscard]] std::size_t queued_commands_bytes() const { return queued_commands_bytes_; }
  // Returns the memory that the queue uses, including watched keys.
  [[nodiscard]] std::size_t memory_bytes() const {
    return queued_commands_bytes_ + commands_.capacity() * sizeof(QueuedCommand) +
           watched_keys_bytes_;
  }
  [[nodiscard]] const std::vector<QueuedCommand>& commands() const { return commands_; }
  [[nodiscard]] std::vector<QueuedCommand> take_commands() { return std::exchange(commands_, {}); }
  [[nodiscard]] const std::vector<WatchedKey>& watched_keys() const { return watched_keys_; }

  // Starts queuing commands, for MULTI. If a WATCH has failed, EXEC must refuse the transaction.
  void begin_multi() {
    is_in_multi_ = true;
    must_abort_ = watch_failed_;
  }
  // Makes EXEC refuse the current transaction. Does nothing outside MULTI.
  void mark_for_abort() { must_abort_ = is_in_multi_; }
  // Returns the memory that a command with these arguments uses in the queue.
  [[nodiscard]] static std::size_t command_size_bytes(std::span<const std::string_view> args) {
    std::size_t size_bytes = 0;
    for (const std::string_view arg : args) size_bytes += arg.size() + sizeof(std::string);
    return size_bytes;
  }
  void queue_command(const Command& command, std::span<const std::string_view> args) {
    commands_.push_back({&command, {args.begin(), args.end()}});
    queued_commands_bytes_ += command_size_bytes(args);
  }
  // Returns the database of the last valid SELECT in the queue, or nullopt if there is none.
  [[nodiscard]] std::optional<std::uint32_t> selected_database() const {
    return selected_database_;
  }
  void record_select(std::uint32_t database) { selected_database_ = database; }
  // Returns whether the client can watch this many more keys without exceeding kMaxWatchedKeys.
  [[nodiscard]] bool can_watch_more_keys(std::size_t key_count) const {
    return watched_keys_.size() + key_count <= kMaxWatchedKeys;
  }
  // Records that a WATCH has failed, so that the next EXEC refuses its transaction.
  void mark_watch_failed() {
    watch_failed_ = true;
    mark_for_abort();
  }
  // Adds a key to the watched keys. Does nothing if the key is already watched.
  void watch(WatchedKey new_key) {
    for (const WatchedKey& existing_key : watched_keys_) {
      if (existing_key.key == new_key.key && existing_key.token.database == new_key.token.database)
        return;
    }
    watched_keys_bytes_ += new_key.key.size() + sizeof(WatchedKey);
    watched_keys_.push_back(std::move(new_key));
  }
  void unwatch_all() {
    watched_keys_.clear();
    watched_keys_bytes_ = 0;
    watch_failed_ = false;
  }
  // Ends the transaction, for EXEC and DISCARD. Discards the queued commands and watched keys.
  void end_transaction() { *this = TransactionQueue(); }

 private:
  bool is_in_multi_ = false;
  bool must_abort_ = false;
  bool watch_failed_ = false;
  std::optional<std::uint32_t> selected_database_;
  std::size_t queued_commands_bytes_ = 0;
  std::vector<QueuedCommand> commands_;
  std::vector<WatchedKey> watched_keys_;
  std::size_t watched_keys_bytes_ = 0;
};

// ---- In the log ---------------------------------------------------------------------------------

// A queued command, and the database in which it runs.
struct CommandInDatabase {
  std::uint32_t database;
  const TransactionQueue::Words* words;
};

// A transaction decoded from a log entry. Its views point into the entry's arguments.
struct DecodedTransaction {
  struct Command {
    std::uint32_t database;
    std::span<const std::string_view> args;
  };
  std::vector<std::pair<std::string_view, WatchToken>> watched_keys;
  std::vector<Command> commands;
};

// Reads the arguments of a log entry in order. After an error, failed() stays true.
class ArgumentReader {
 public:
  explicit ArgumentReader(std::span<const std::string_view> arguments)
      : unread_arguments_(arguments) {}
  [[nodiscard]] bool failed() const { return failed_; }
  [[nodiscard]] bool at_end() const { return unread_arguments_.empty(); }

  // Consumes and returns the next `count` arguments. Marks the reader as failed if too few are
  // left.
  [[nodiscard]] std::span<const std::string_view> take_arguments(std::uint64_t count) {
    if (failed_ || count > unread_arguments_.size()) {
      failed_ = true;
      return {};
    }
    const auto taken_arguments = unread_arguments_.first(static_cast<std::size_t>(count));
    unread_arguments_ = unread_arguments_.subspan(taken_arguments.size());
    return taken_arguments;
  }
  // Reads the next argument as a decimal number. On failure, sets failed() and returns 0.
  template <class Number = std::uint64_t>
  [[nodiscard]] Number take_number() {
    const auto number_argument = take_arguments(1);
    const auto number = failed_ ? std::nullopt : parse_number<Number>(number_argument[0]);
    failed_ = !number;
    return number.value_or(0);
  }
  [[nodiscard]] std::uint32_t take_database_index() {
    const auto database = take_number<std::uint32_t>();
    failed_ = failed_ || database >= kMaxDatabases;
    return failed_ ? 0 : database;
  }

 private:
  std::span<const std::string_view> unread_arguments_;
  bool failed_ = false;
};

// Encodes a transaction as the arguments of a log entry. `number_texts` receives all numeric
// arguments. The returned views point into `watched_keys`, `number_texts` and the commands' words,
// so the caller must not change these afterwards.
[[nodiscard]] inline std::vector<std::string_view> encode_transaction(
    const std::vector<WatchedKey>& watched_keys, const std::vector<CommandInDatabase>& commands,
    std::vector<std::string>& number_texts) {
  constexpr std::size_t kNumbersPerWatchToken = 5;
  number_texts.clear();
  number_texts.reserve(1 + kNumbersPerWatchToken * watched_keys.size() + 2 * commands.size());
  std::vector<std::string_view> arguments;
  const auto append_number = [&](std::uint64_t number) {
    arguments.push_back(number_texts.emplace_back(std::to_string(number)));
  };
  append_number(watched_keys.size());
  for (const WatchedKey& key : watched_keys) {
    arguments.push_back(key.key);
    append_number(key.token.mod_index.value);
    append_number(key.token.key_existed ? 1 : 0);
    append_number(key.token.applied_index_at_watch.value);
    append_number(key.token.database);
    append_number(key.token.storage_number);
  }
  for (const auto& [database, words] : commands) {
    append_number(database);
    append_number(words->size());
    arguments.insert(arguments.end(), words->begin(), words->end());
  }
  return arguments;
}

// Decodes the result of encode_transaction(). Returns nullopt if the arguments are malformed.
[[nodiscard]] inline std::optional<DecodedTransaction> decode_transaction(
    std::span<const std::string_view> arguments) {
  ArgumentReader in(arguments);
  DecodedTransaction transaction;
  const std::uint64_t watched_key_count = in.take_number();
  for (std::uint64_t i = 0; i < watched_key_count && !in.failed(); ++i) {
    const auto key_argument = in.take_arguments(1);
    WatchToken token;
    token.mod_index.value = in.take_number();
    token.key_existed = in.take_number() != 0;
    token.applied_index_at_watch.value = in.take_number();
    token.database = in.take_database_index();
    token.storage_number = in.take_number<std::uint32_t>();
    if (!in.failed()) transaction.watched_keys.emplace_back(key_argument[0], token);
  }
  while (!in.failed() && !in.at_end()) {
    const std::uint32_t database = in.take_database_index();
    transaction.commands.push_back({database, in.take_arguments(in.take_number())});
  }
  if (in.failed()) return std::nullopt;
  return transaction;
}

// ---- Replies ------------------------------------------------------------------------------------

// Pairs each key of a WATCH command with its WatchToken. `reply` holds the tokens as a RESP array,
// with four integers per key.
[[nodiscard]] inline std::vector<WatchedKey> parse_watch_tokens_reply(
    const std::vector<std::string>& args, std::string_view reply, std::uint32_t database = 0) {
  constexpr std::size_t kNumbersPerWatchedKey = 4;
  resp::ReplyParser parser(resp::Limits::none());
  const resp::Status status = parser.parse(reply);
  raft::require(status == resp::Status::kComplete, "the reply to WATCH contains no tokens");
  const std::vector<resp::Value>& token_fields = parser.value().elements;
  std::vector<WatchedKey> watched_keys;
  for (std::size_t i = 1; i < args.size(); ++i) {
    const auto token_field = [&](std::size_t field_index) {
      return static_cast<std::uint64_t>(
          token_fields.at(kNumbersPerWatchedKey * (i - 1) + field_index).integer);
    };
    watched_keys.push_back({args[i],
                            {Index{token_field(0)}, token_field(1) != 0, Index{token_field(2)},
                             database, static_cast<std::uint32_t>(token_field(3))}});
  }
  return watched_keys;
}

// Removes the first RESP reply from `replies`, and returns it. The length of a bulk string is read
// directly, because the RESP parser would copy the string, which may be many MB long.
[[nodiscard]] inline std::string_view take_first_reply(std::string_view& replies) {
  std::size_t first_reply_bytes = 0;
  const std::size_t line_end_offset = replies.find("\r\n");
  if (replies.starts_with('$') && !replies.starts_with("$-") &&
      line_end_offset != std::string_view::npos) {
    const auto bulk_string_bytes = resp::parse_integer(replies.substr(1, line_end_offset - 1));
    const std::size_t remaining_bytes = replies.size() - line_end_offset;
    raft::require(bulk_string_bytes && *bulk_string_bytes >= 0 &&
                      static_cast<std::size_t>(*bulk_string_bytes) + 4 <= remaining_bytes,
                  "the reply of a transaction is incomplete");
    first_reply_bytes = line_end_offset + 2 + static_cast<std::size_t>(*bulk_string_bytes) + 2;
  } else {
    resp::ReplyParser parser(resp::Limits::none());
    const resp::Status status = parser.parse(replies);
    raft::require(status == resp::Status::kComplete, "a transaction has too few replies");
    first_reply_bytes = parser.consumed();
  }
  const std::string_view first_reply = replies.substr(0, first_reply_bytes);
  replies.remove_prefix(first_reply_bytes);
  return first_reply;
}

// Counts the RESP values in `replies`, including arrays and maps themselves. The input is not
// validated, so it must come from this node.
[[nodiscard]] inline std::uint64_t count_resp_values(std::string_view replies) {
  std::uint64_t count = 0;
  for (std::size_t offset = 0; offset < replies.size(); ++count) {
    const std::size_t line_end = std::min(replies.find('\r', offset), replies.size());
    const bool is_length_prefixed = replies[offset] == '$' || replies[offset] == '=';
    const auto payload_bytes =
        is_length_prefixed ? resp::parse_integer(replies.substr(offset + 1, line_end - offset - 1))
                           : -1;
    offset = line_end + 2 + (payload_bytes >= 0 ? static_cast<std::size_t>(*payload_bytes) + 2 : 0);
  }
  return count;
}

}  // namespace seshat

#endif  // SESHAT_KV_TRANSACTION_HPP
