// SPDX-License-Identifier: Apache-2.0
// seshat/kv/outbox.hpp - executes the commands of seshat.at_commit() exactly once.
//
// A committed SQL transaction leaves its Redis commands in an outbox table, one command per row.
// The SQL leader assigns rows to a numbered batch, and commits that assignment. The leader then
// sends each command to the shard that owns its keys (sql/postgres/outbox_delivery.hpp). A command
// may arrive twice: a new leader resends the batch after a crash, and an old leader's request may
// be delayed.
//
// Batch numbers increase, and so do the row ids within a batch. To detect duplicates, it is
// therefore enough to remember the last executed row. A DeliveryProgress does that for one outbox
// table in one slot or database. When that slot or database moves to another shard, its
// DeliveryProgress moves too. A DeliveryProgress also holds the errors of the last batch, so that a
// resent batch returns the same errors.
//
//   progress row, key:    78  slot or database (2 bytes)  source table
//   progress row, value:  batch number (8 bytes)  row id (8 bytes)  "id error\n" ...
//   log entry arguments:  source table  batch number  { row id  database  count  argument... }...
//
// Threads: none inside.
#ifndef SESHAT_KV_OUTBOX_HPP
#define SESHAT_KV_OUTBOX_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/text.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/transaction.hpp"

namespace seshat::outbox {

// The first byte of the row keys that record which outbox commands have been executed.
inline constexpr char kProgressRowPrefix = '\x78';

[[nodiscard]] inline bool is_publish_command(std::span<const std::string_view> args) {
  return args.size() == 3 &&
         (equals_ignoring_case(args[0], "publish") || equals_ignoring_case(args[0], "spublish"));
}

// Returns the slot of the command's first key or of its channel, or 0 if it has neither.
[[nodiscard]] inline Slot slot_of_command(std::span<const std::string_view> args) {
  if (is_publish_command(args)) return slot_of(args[1]);
  const std::vector<std::string_view> keys = kv::keys_of(args);
  return keys.empty() ? 0 : slot_of(keys.front());
}

// Returns the slot (in database 0) or the database to which an outbox command belongs.
[[nodiscard]] inline SlotOrDatabase slot_or_database_of_command(
    std::uint32_t database, std::span<const std::string_view> args) {
  return slot_or_database_of(database, slot_of_command(args));
}

// Returns the row key of a DeliveryProgress. `unit` is the slot or database, and `source_table` is
// the outbox table.
[[nodiscard]] inline std::string delivery_progress_row_key(SlotOrDatabase unit,
                                                           std::string_view source_table) {
  std::string key(1, kProgressRowPrefix);
  append_big_endian(key, unit, 2);
  return key.append(source_table);
}

// Extracts the slot or database from `key`, which must be a result of delivery_progress_row_key().
[[nodiscard]] inline SlotOrDatabase parse_slot_or_database(std::string_view key) {
  return static_cast<SlotOrDatabase>(read_big_endian(key.substr(1, 2)));
}

// A decoded batch of outbox commands. Its views point into the arguments of a log entry.
struct CommandBatch {
  struct Row {
    std::uint64_t id = 0;
    std::uint32_t database = 0;
    std::span<const std::string_view> args;
  };
  std::string_view source_table;  // the outbox table that the rows come from
  std::uint64_t batch_number = 0;
  std::vector<Row> rows;
};

// Decodes the arguments of an outbox log entry. Returns nullopt if they are damaged.
[[nodiscard]] inline std::optional<CommandBatch> decode_command_batch(
    std::span<const std::string_view> arguments) {
  ArgumentReader in(arguments);
  const auto source_table_argument = in.take_arguments(1);
  CommandBatch batch;
  batch.batch_number = in.take_number();
  while (!in.failed() && !in.at_end()) {
    CommandBatch::Row& row = batch.rows.emplace_back();
    row.id = in.take_number();
    row.database = in.take_database_index();
    row.args = in.take_arguments(in.take_number());
  }
  if (in.failed()) return std::nullopt;
  batch.source_table = source_table_argument[0];
  return batch;
}

// Tracks which outbox commands have run for one slot or database, so that none runs twice. Also
// keeps the errors of the latest batch of commands.
class DeliveryProgress {
 public:
  // Decodes the result of serialize(). An empty string means that nothing was executed yet.
  explicit DeliveryProgress(std::string_view encoded_progress = {}) {
    if (encoded_progress.size() < 16) return;
    last_batch_number_ = read_big_endian(encoded_progress.substr(0, 8));
    last_executed_row_id_ = read_big_endian(encoded_progress.substr(8, 8));
    last_batch_errors_ = encoded_progress.substr(16);
  }

  // Records the outbox row `row_id` of batch `batch_number` as the last one executed. Returns false
  // if that row was executed before.
  [[nodiscard]] bool try_mark_executed(std::uint64_t batch_number, std::uint64_t row_id) {
    if (std::pair(batch_number, row_id) <= std::pair(last_batch_number_, last_executed_row_id_))
      return false;
    if (batch_number != last_batch_number_) last_batch_errors_.clear();
    last_batch_number_ = batch_number;
    last_executed_row_id_ = row_id;
    return true;
  }
  // Stores `reply` if it is a RESP error. It must be the reply to the outbox command that ran last.
  void record_if_error(std::string_view reply) {
    constexpr std::size_t kMaxErrorBytes = 200;
    if (!reply.starts_with('-')) return;
    const std::size_t error_size_bytes = std::min(reply.find('\r') - 1, kMaxErrorBytes);
    last_batch_errors_.append(std::to_string(last_executed_row_id_))
        .append(" ")
        .append(reply.substr(1, error_size_bytes))
        .append("\n");
  }

  // Returns the encoded errors of batch `batch_number`, or "" if it is not the last one executed.
  [[nodiscard]] std::string errors_of_batch(std::uint64_t batch_number) const {
    return batch_number == last_batch_number_ ? last_batch_errors_ : std::string();
  }
  // Serializes the last batch number, the last row id and the errors for storage.
  [[nodiscard]] std::string serialize() const {
    std::string encoded_progress;
    append_big_endian(encoded_progress, last_batch_number_, 8);
    append_big_endian(encoded_progress, last_executed_row_id_, 8);
    return encoded_progress + last_batch_errors_;
  }

 private:
  // The batch number of the last executed outbox row.
  std::uint64_t last_batch_number_ = 0;
  std::uint64_t last_executed_row_id_ = 0;
  // The encoded row ids and errors of the commands that failed in the last batch.
  std::string last_batch_errors_;
};

// Parses the result of DeliveryProgress::errors_of_batch() into a map from row id to error text.
[[nodiscard]] inline std::map<std::uint64_t, std::string> parse_errors_by_row_id(
    std::string_view encoded_errors) {
  std::map<std::uint64_t, std::string> errors_by_row_id;
  for (const std::string_view line : split(encoded_errors, "\n")) {
    const std::size_t space_position = line.find(' ');
    const auto row_id = parse_number<std::uint64_t>(line.substr(0, space_position));
    if (row_id && space_position != std::string_view::npos)
      errors_by_row_id[*row_id] = line.substr(space_position + 1);
  }
  return errors_by_row_id;
}

}  // namespace seshat::outbox

#endif  // SESHAT_KV_OUTBOX_HPP
