// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import/target.hpp - sends commands to the shards of a cluster, each exactly once.
//
//   queue_command() ──> shard's queue ── flush() ──> SESHAT.IMPORT APPLY (add_ons/backup/import_commands.hpp)
//
// Each shard stores a progress record. For each Redis master, the record holds the replication
// offset that the shard has reached. After a crash, these offsets may differ between shards.
// Replication then resumes from the lowest offset, and already applied writes are skipped.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_TARGET_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_TARGET_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <ostream>
#include <random>
#include <sstream>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/rdb_value.hpp"
#include "seshat/add_ons/cli/import/replica_link.hpp"
#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/format/error_codes.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/key_scope.hpp"

namespace seshat::cli {

// Describes a write for error messages: the command name and its first argument, usually the key.
[[nodiscard]] inline std::string describe_write(Args args) {
  return to_upper(args[0]) + (args.size() > 1 ? " " + backup::quoted_key(args[1]) : "");
}
inline constexpr std::string_view kFailedWriteAdvice =
    ". If that is a limit, raise it on every node, and run this again. Otherwise, with --force, a "
    "new copy of all keys gets past this write";

// The progress of an import. Each shard stores this record as text. In the arguments of
// SESHAT.IMPORT, that text is called a "mark".
struct ImportProgress {
  // Whether the shard has the initial copy of all keys, and all writes up to `positions`.
  bool is_copy_complete = false;
  std::vector<ReplicationPosition> positions;  // the replication position for each source master
  bool has_skipped_data = false;  // whether --skip-unsupported has skipped keys or writes

  // Serializes this progress record. `batch_id` is unique and goes into the text, so that every
  // update stores a different text.
  [[nodiscard]] std::string serialize(const std::string& batch_id) const {
    std::ostringstream out;
    out << (is_copy_complete ? "following " : "copying ") << batch_id
        << (has_skipped_data ? "+gaps" : "");
    for (const auto& [import_scope_fingerprint, replication_id, offset, database] : positions)
      out << ' ' << import_scope_fingerprint << ' ' << replication_id << ' ' << offset << ' '
          << database;
    return out.str();
  }
  [[nodiscard]] static ImportProgress parse(const std::string& text) {
    ImportProgress progress{text.starts_with("following "), {}};
    std::istringstream in(text);
    std::string batch_id_word;
    for (int prefix_word_count = text.starts_with("failed ") ? 3 : 2; prefix_word_count > 0;
         --prefix_word_count)
      in >> batch_id_word;
    progress.has_skipped_data = batch_id_word.ends_with("+gaps");
    for (ReplicationPosition position; in >> position.import_scope_fingerprint >>
                                       position.replication_id >> position.offset >>
                                       position.database;)
      progress.positions.push_back(position);
    return progress;
  }
};

// Sends imported commands to the shards of the target cluster, each exactly once.
class ImportTarget {
 public:
  struct QueuedCommand {
    std::string encoded_arguments;   // RESP bulk strings: database, count, arguments
    std::size_t argument_count = 0;  // number of bulk strings in `encoded_arguments`
    // See WriteOrigin.
    std::uint64_t replication_offset = 0;
    std::uint32_t database = 0;
    std::uint64_t transaction_offset = 0;
  };
  // The import state of one shard of the target cluster.
  struct Shard {
    std::string routing_slot;  // any one of the shard's slots; routes requests to the shard
    // `progress` in the form that the shard stores. Empty if the shard has no unfinished import.
    std::string serialized_progress = {};
    ImportProgress progress = {};
    std::deque<QueuedCommand> queue = {};
    std::size_t max_batch_commands = kMaxBatchCommands;
    std::uint64_t too_large_transaction_offset = 0;  // of one that exceeds a log entry's limits
  };

  ImportTarget(const Options& options, std::ostream& err)
      : cluster_writer_(make_cluster_writer_options(options), err),
        target_database_(options.target_database) {}

  [[nodiscard]] RunningClusterWriter& cluster_writer() { return cluster_writer_; }
  [[nodiscard]] const std::vector<Shard>& shards() const { return shards_; }
  [[nodiscard]] const kv::Limits& limits() const { return limits_; }
  // Returns the number of shards that store an import progress record.
  [[nodiscard]] std::size_t importing_shard_count() const {
    return static_cast<std::size_t>(std::ranges::count_if(
        shards_, [](const Shard& shard) { return !shard.serialized_progress.empty(); }));
  }

  // Reads the cluster's shards, size limits and import progress. Must be called before any other
  // method.
  [[nodiscard]] Result<void> open() {
    const Result<resp::Value> shards = cluster_writer_.call({"SESHAT.SHARDS"});
    if (!shards) return shards.error();
    shard_map_at_open_ = flatten_shard_map(*shards);
    for (const resp::Value& shard : shards->elements) {
      const resp::Value* slots = detail::find_field(shard, "slots");
      if (slots == nullptr || slots->elements.empty())
        return Error{"shard " + detail::field_as_text(shard, "shard") +
                     " has no slots, which --follow needs: import first, and reshard afterwards"};
      for (std::size_t i = 1; i < slots->elements.size(); i += 2)
        shard_index_by_last_slot_[static_cast<std::uint64_t>(slots->elements[i].integer)] =
            shards_.size();
      if (const resp::Value* databases = detail::find_field(shard, "databases")) {
        for (const resp::Value& database : databases->elements)
          shard_index_by_database_[database.integer] = shards_.size();
      }
      shards_.push_back({detail::field_as_text(shard, "first-slot")});
    }
    if (!shard_index_by_last_slot_.contains(kSlotCount - 1))
      return Error{"the cluster does not know its shards yet; try again"};
    const Result<resp::Value> limits = cluster_writer_.call({"CONFIG", "GET", "limits.max_*"});
    if (!limits) return limits.error();
    const auto parse_limit_bytes = [&](const std::string& name) {
      return parse_number<std::size_t>(
                 detail::field_as_text(*limits, "limits.max_" + name + "_size_bytes"))
          .value_or(0);
    };
    limits_ = {parse_limit_bytes("key"), parse_limit_bytes("value"), parse_limit_bytes("request")};
    const Result<bool> reloaded = reload_progress_records();
    return reloaded ? check_no_other_import() : reloaded.error();
  }

  // Fails if an import into a different database is in progress. To find out, sends an empty
  // SESHAT.IMPORT request, which the first shard refuses in that case.
  [[nodiscard]] Result<void> check_no_other_import() {
    const Shard& shard = shards_.front();
    if (shard.serialized_progress.empty()) return {};
    const std::string database = std::to_string(target_database_.value_or(0));
    Words words{"SESHAT.IMPORT", target_database_ ? "APPLYDB" : "APPLY", shard.routing_slot,
                shard.serialized_progress, shard.serialized_progress};
    if (target_database_) words.emplace_back(database);
    std::string request;
    resp::append_command(request, words);
    const auto replies = cluster_writer_.call_pipelined(request, 1);
    if (!replies) return replies.error();
    if (detail::error_code_of(replies->front()) != "OTHERIMPORT") return {};
    return Error{detail::error_text_for_user(replies->front().text, {}) +
                 "; --finish needs the same --into as its --follow"};
  }

  // Ends the import with an error if slots or databases have moved between shards since open().
  // Call this after the first write_progress_records(): once the shards have progress records, the
  // cluster refuses further moves.
  [[nodiscard]] Result<void> abort_if_shard_map_changed() {
    const Result<resp::Value> shards = cluster_writer_.call({"SESHAT.SHARDS"});
    if (!shards) return shards.error();
    if (flatten_shard_map(*shards) == shard_map_at_open_) return {};
    (void)write_progress_records(ImportProgress{});
    return Error{"keys have moved to other shards since this command began; start it again"};
  }

  // Reloads each shard's import progress record. Returns whether another process has changed one of
  // the records.
  [[nodiscard]] Result<bool> reload_progress_records() {
    bool has_changed = false;
    for (Shard& shard : shards_) {
      const Result<resp::Value> progress_reply =
          cluster_writer_.call({"SESHAT.IMPORT", "MARK", shard.routing_slot});
      if (!progress_reply) return progress_reply.error();
      has_changed =
          std::exchange(shard.serialized_progress, progress_reply->text) != progress_reply->text ||
          has_changed;
      shard.progress = ImportProgress::parse(shard.serialized_progress);
    }
    return has_changed;
  }

  // Returns and clears the conflict flag. The flag is set when a shard refuses a batch because
  // another process has changed the shard's import progress record.
  [[nodiscard]] bool take_progress_conflict_flag() {
    return std::exchange(has_progress_conflict_, false);
  }

  // Discards the queued commands, and stores `progress` in all shards. Pass an empty ImportProgress
  // to end the import. Pass nullopt to take over from another import process: each shard then keeps
  // its progress, but refuses further writes from that process.
  [[nodiscard]] Result<void> write_progress_records(const std::optional<ImportProgress>& progress) {
    std::vector<Batch> batches;
    for (Shard& shard : shards_) {
      shard.queue.clear();
      batches.push_back({&shard, progress.value_or(shard.progress)});
    }
    return send_batches(std::move(batches));
  }

  // ---- Commands. All commands of one flush() must come from the same master.

  // The source of a write. `replication_offset` is the master's replication offset after the write,
  // or 0 if the write belongs to the initial copy of all keys.
  struct WriteOrigin {
    std::size_t master_index = 0;
    std::uint64_t replication_offset = 0;
    std::uint32_t database = 0;
    std::uint64_t transaction_offset = 0;  // the offset after its MULTI; 0: there is none
  };

  // Queues an imported command for the shards that must execute it.
  [[nodiscard]] Result<void> queue_command(const Command& command, Args args,
                                           const WriteOrigin& origin) {
    if (const auto exceeded_limit = kv::oversized_argument(command, args, limits_);
        exceeded_limit != kv::OversizedArgument::kNothing) {
      return Error{kv::too_large_error_text(exceeded_limit, limits_).substr(4)};
    }
    if (target_database_ && command.access_scope == AccessScope::kEverything) {
      const Words flushdb_words = {"FLUSHDB"};
      return queue_command(*kv::find(flushdb_words), flushdb_words, origin);
    }
    const std::uint32_t database = target_database_.value_or(origin.database);
    const auto database_shard_entry = shard_index_by_database_.find(database);
    if (database != 0 && database_shard_entry == shard_index_by_database_.end()) {
      return Error{"the cluster has no database " + std::to_string(database) +
                   ": raise client.databases on every node"};
    }
    if (shards_.size() == 1) return queue_for_shard(0, args, origin);
    if (command.access_scope == AccessScope::kEverything ||
        (command.access_scope == AccessScope::kDatabase && database == 0)) {
      for (std::size_t i = 0; i < shards_.size(); ++i) (void)queue_for_shard(i, args, origin);
      return {};
    }
    const std::string_view cross_shard_error =
        key_scope::find_cross_shard_error(command, args, database != 0);
    if (!cross_shard_error.empty()) return Error{std::string(cross_shard_error.substr(4))};
    return database != 0 ? queue_for_shard(database_shard_entry->second, args, origin)
                         : queue_for_owning_shards(command, args, origin);
  }

  void record_skipped_write() {
    for (Shard& shard : shards_) shard.progress.has_skipped_data = true;
  }
  [[nodiscard]] bool has_split_transaction() const { return has_split_transaction_; }
  [[nodiscard]] bool is_batch_full() const {
    return queued_bytes_ >= kPreferredBatchBytes || queued_command_count_ >= kMaxBatchCommands;
  }

  // Sends the queued commands to the shards. Also advances each shard's saved replication position
  // for the source `master_index` to `reached_position`. A position never moves backwards.
  // `reached_position` is null during the initial copy of all keys.
  [[nodiscard]] Result<void> flush(std::size_t master_index = 0,
                                   const ReplicationPosition* reached_position = nullptr) {
    queued_command_count_ = queued_bytes_ = 0;
    for (;;) {
      std::vector<Batch> batches;
      for (Shard& shard : shards_) {
        Batch batch = build_next_batch(shard, master_index, reached_position);
        if (batch.command_count != 0 || batch.progress.positions != shard.progress.positions)
          batches.push_back(std::move(batch));
      }
      if (batches.empty()) return {};
      if (Result<void> sent = send_batches(std::move(batches)); !sent) return sent;
    }
  }

 private:
  // Flattens the slots and databases in a reply of SESHAT.SHARDS into one list, for comparison.
  [[nodiscard]] static std::vector<std::int64_t> flatten_shard_map(const resp::Value& shards) {
    std::vector<std::int64_t> flattened;
    for (const resp::Value& shard : shards.elements) {
      for (const char* name : {"slots", "databases"}) {
        flattened.push_back(-1);
        if (const resp::Value* slots_or_databases = detail::find_field(shard, name)) {
          for (const resp::Value& element : slots_or_databases->elements)
            flattened.push_back(element.integer);
        }
      }
    }
    return flattened;
  }

  static constexpr std::size_t kPreferredBatchBytes = 1 << 20;
  static constexpr std::size_t kMaxBatchCommands = 2048;

  // The commands that are sent to one shard together, and the import's progress after them.
  struct Batch {
    Shard* shard;
    ImportProgress progress;
    std::size_t command_count = 0;  // number of commands, taken from the front of the shard's queue
    std::string serialized_progress = {};  // the serialized form of `progress`
  };

  // Returns the options for writing to the target cluster. With --follow, requests are
  // retried for a day, so that the import survives an outage of the cluster.
  [[nodiscard]] static Options make_cluster_writer_options(Options options) {
    if (options.should_follow_source) options.retry_timeout_ms = 86'400'000;
    options.is_forced = true;
    return options;
  }

  // Queues a command for the shard that owns its keys. A command such as MSET is split if its keys
  // belong to several shards.
  [[nodiscard]] Result<void> queue_for_owning_shards(const Command& command, Args args,
                                                     const WriteOrigin& origin) {
    // True for MSETEX.
    const bool has_pair_count_argument = command.keys.key_step_after_numkeys() == 2;
    const bool is_splittable =
        command.access_scope == AccessScope::kIndependentKeys || has_pair_count_argument;
    std::map<std::size_t, Words> words_by_shard;
    for_each_key_position(command, args, [&](std::size_t key_index) {
      Words& shard_words =
          words_by_shard
              .try_emplace(shard_index_by_last_slot_.lower_bound(slot_of(args[key_index]))->second,
                           1, args[0])
              .first->second;
      if (!is_splittable) return;
      for (const std::string_view word :
           args.subspan(key_index, static_cast<std::size_t>(command.keys.step)))
        shard_words.push_back(word);
    });
    if (words_by_shard.size() == 1)
      return queue_for_shard(words_by_shard.begin()->first, args, origin);
    if (!is_splittable)
      return Error{
          "its keys belong to different shards: give them one hash tag, or use a cluster with one "
          "shard"};
    for (auto& [shard_index, shard_words] : words_by_shard) {
      const std::string key_count_text = std::to_string(shard_words.size() / 2);
      if (has_pair_count_argument) {
        const Args trailing_options =
            args.subspan(movable_key_positions(command.keys, args).second);
        shard_words.insert(shard_words.begin() + 1, key_count_text);
        shard_words.insert(shard_words.end(), trailing_options.begin(), trailing_options.end());
      }
      if (Result<void> queued = queue_for_shard(shard_index, shard_words, origin); !queued)
        return queued;
    }
    return {};
  }

  // Queues the command `args` for the shard at `shard_index`. Skips the command if the shard is
  // already at or past the command's replication offset.
  [[nodiscard]] Result<void> queue_for_shard(std::size_t shard_index, Args args,
                                             const WriteOrigin& origin) {
    Shard& shard = shards_[shard_index];
    if (origin.replication_offset != 0 &&
        origin.replication_offset <= shard.progress.positions[origin.master_index].offset)
      return {};
    QueuedCommand queued_command{
        {}, args.size() + 2, origin.replication_offset, origin.database, origin.transaction_offset};
    resp::Writer out(queued_command.encoded_arguments, resp::Protocol::kResp2);
    out.bulk(std::to_string(target_database_.value_or(origin.database)));
    out.bulk(std::to_string(args.size()));
    for (const std::string_view word : args) out.bulk(word);
    const std::size_t min_request_bytes =
        queued_command.encoded_arguments.size() + 3 * shard.serialized_progress.size();
    if (min_request_bytes > limits_.max_request_size_bytes)
      return Error{"it needs limits.max_request_size_bytes = " + std::to_string(min_request_bytes) +
                   " or more"};
    if (queued_command.argument_count + kBatchHeaderArgumentCount >
        resp::Limits::for_size(limits_.max_request_size_bytes).max_arguments)
      return Error{"it has too many arguments for limits.max_request_size_bytes"};
    ++queued_command_count_;
    queued_bytes_ += queued_command.encoded_arguments.size();
    shard.queue.push_back(std::move(queued_command));
    return {};
  }

  // Builds a batch from the front of the shard's queue, with as many commands as fit. If
  // `reached_position` is set, the batch also records the shard's new position in the replication
  // stream of `master_index`.
  [[nodiscard]] Batch build_next_batch(Shard& shard, std::size_t master_index,
                                       const ReplicationPosition* reached_position) {
    Batch batch{&shard, shard.progress};
    const std::size_t max_bytes =
        std::min(2 * kPreferredBatchBytes, limits_.max_request_size_bytes / 2);
    for (std::size_t batch_bytes = 0;
         batch.command_count < std::min(shard.max_batch_commands, shard.queue.size());
         ++batch.command_count) {
      batch_bytes += shard.queue[batch.command_count].encoded_arguments.size();
      if (batch_bytes > max_bytes && batch.command_count != 0) break;
    }
    if (reached_position == nullptr) return batch;
    batch.command_count = avoid_splitting_transaction(shard, batch.command_count);
    ReplicationPosition& position = batch.progress.positions[master_index];
    if (batch.command_count < shard.queue.size()) {
      const QueuedCommand& last_command = shard.queue[batch.command_count - 1];
      position = {reached_position->import_scope_fingerprint, reached_position->replication_id,
                  last_command.replication_offset, last_command.database};
    } else if (position.offset <= reached_position->offset) {
      position = *reached_position;
    }
    return batch;
  }

  // Returns how many of the shard's commands to send in place of `count`. Clients must not see half
  // of a transaction, so one is split only if a request or a log entry can't hold it.
  [[nodiscard]] std::size_t avoid_splitting_transaction(const Shard& shard, std::size_t count) {
    if (count == shard.queue.size()) return count;
    const auto is_inside = [&](std::size_t i) {
      return shard.queue[i].transaction_offset != 0 &&
             shard.queue[i].transaction_offset == shard.queue[count].transaction_offset;
    };
    std::size_t first = count;
    while (first != 0 && is_inside(first - 1)) --first;
    if (first != 0) return first;
    std::size_t end = 0;
    std::size_t bytes = 3 * shard.serialized_progress.size();
    std::size_t argument_count = kBatchHeaderArgumentCount;
    for (; end < shard.queue.size() && is_inside(end); ++end) {
      bytes += shard.queue[end].encoded_arguments.size();
      argument_count += shard.queue[end].argument_count;
    }
    const std::size_t max_bytes = limits_.max_request_size_bytes;
    if (shard.queue.front().transaction_offset != shard.too_large_transaction_offset &&
        bytes <= max_bytes && argument_count <= resp::Limits::for_size(max_bytes).max_arguments)
      return end;
    has_split_transaction_ = true;
    return count;
  }

  // Sends the batches, and removes the applied commands from the queues. If a batch is too large
  // for one log entry, its commands stay queued, and the shard's batch size is halved.
  [[nodiscard]] Result<void> send_batches(std::vector<Batch> batches) {
    std::string requests;
    for (Batch& batch : batches) append_batch_request(batch, requests);
    const auto replies = cluster_writer_.call_pipelined(requests, batches.size());
    if (!replies) return replies.error();
    for (std::size_t i = 0; i < batches.size(); ++i) {
      auto& [shard, progress, command_count, serialized_progress] = batches[i];
      const resp::Value& reply = (*replies)[i];
      const ErrorCode code = parse_error_code(reply.text);
      has_progress_conflict_ = code == ErrorCode::kConflict;
      if (code == ErrorCode::kCommandTooLarge && command_count > 1) {
        shard->max_batch_commands = command_count / 2;
        const std::uint64_t transaction_offset = shard->queue.front().transaction_offset;
        if (transaction_offset == shard->queue[command_count - 1].transaction_offset)
          shard->too_large_transaction_offset = transaction_offset;
        continue;
      }
      if (reply.kind == resp::Kind::kError) return make_batch_error(reply.text, *shard);
      shard->max_batch_commands = std::min(
          kMaxBatchCommands, shard->max_batch_commands + shard->max_batch_commands / 8 + 1);
      shard->queue.erase(shard->queue.begin(),
                         shard->queue.begin() + static_cast<std::ptrdiff_t>(command_count));
      shard->progress = std::move(progress);
      shard->serialized_progress = std::move(serialized_progress);
    }
    return {};
  }

  [[nodiscard]] static Error make_batch_error(const std::string& error, const Shard& shard) {
    std::string text = detail::error_text_for_user(error, {});
    if (error.ends_with("value too large")) text += " for limits.max_value_size_bytes";
    if (parse_error_code(error) != ErrorCode::kCommandTooLarge || shard.queue.empty())
      return {text};
    const QueuedCommand& queued_command = shard.queue.front();
    const std::string request = "*" + std::to_string(queued_command.argument_count) + "\r\n" +
                                queued_command.encoded_arguments;
    resp::RequestParser parser(resp::Limits::none());
    (void)parser.parse(request);
    return {describe_write(parser.args().subspan(2)) + " can't be applied: " + text +
            std::string(kFailedWriteAdvice)};
  }

  // The number of words in a SESHAT.IMPORT APPLYDB request that precede the batched commands.
  static constexpr std::size_t kBatchHeaderArgumentCount = 6;
  // Encodes `batch` as a SESHAT.IMPORT APPLY or APPLYDB request, and appends it to `requests`.
  void append_batch_request(Batch& batch, std::string& requests) {
    const Shard& shard = *batch.shard;
    if (!batch.progress.positions.empty())
      batch.serialized_progress = batch.progress.serialize(to_padded_hex(++last_batch_id_));
    std::size_t request_argument_count = kBatchHeaderArgumentCount - (target_database_ ? 0 : 1);
    for (std::size_t i = 0; i < batch.command_count; ++i)
      request_argument_count += shard.queue[i].argument_count;
    resp::Writer out(requests, resp::Protocol::kResp2);
    out.array(request_argument_count);
    for (const std::string_view word :
         Words{"SESHAT.IMPORT", target_database_ ? "APPLYDB" : "APPLY", shard.routing_slot,
               shard.serialized_progress, batch.serialized_progress})
      out.bulk(word);
    if (target_database_) out.bulk(std::to_string(*target_database_));
    for (std::size_t i = 0; i < batch.command_count; ++i) out.raw(shard.queue[i].encoded_arguments);
  }

  RunningClusterWriter cluster_writer_;
  // The database into which all keys are imported. With nullopt, each key keeps its database
  // number.
  const std::optional<std::uint32_t> target_database_;
  kv::Limits limits_;
  // The shards' slots and databases at the time of open(). Used to detect later changes.
  std::vector<std::int64_t> shard_map_at_open_;
  std::vector<Shard> shards_;
  std::map<std::uint64_t, std::size_t> shard_index_by_last_slot_;
  std::map<std::int64_t, std::size_t> shard_index_by_database_;
  std::size_t queued_command_count_ = 0;
  std::size_t queued_bytes_ = 0;
  // The id in the last batch's progress record. The ids start at a random number.
  std::uint64_t last_batch_id_ = std::uint64_t{std::random_device{}()} << 32;
  // Whether the cluster has answered the last batch with a CONFLICT error.
  bool has_progress_conflict_ = false;
  bool has_split_transaction_ = false;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_TARGET_HPP
