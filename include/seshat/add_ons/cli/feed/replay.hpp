// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/feed/replay.hpp - `seshat restore --until`: continues a backup from the feed's archive.
//
//   plan()     merges the feeds without writing, and so finds gaps and damage early
//              (the caller restores SQL, up to wal_end(), and calls check_sql())
//   restore()  backup, then FeedMerge ──> one import into one shard ──> a reshard
//
// Nothing expires during an import, because a later command may extend a key's life. One shard can
// run every command, whatever shards the cluster had at that time.
//
// Each command of at_commit must run once. SQL claims a batch of them, a shard runs it, and then SQL
// deletes it. No clock is trusted with that order:
//
// 1. SQL must still have each row that the keys lack. If it has deleted one, the restore begins
//    again, and SQL then ends with the claim of that row's batch.
// 2. The keys end before a batch whose claim SQL lacks.
// 3. Rows that are in both are deleted from the outbox.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_FEED_REPLAY_HPP
#define SESHAT_ADD_ONS_CLI_FEED_REPLAY_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "seshat/add_ons/cli/backup_schedule.hpp"
#include "seshat/add_ons/cli/new_cluster.hpp"
#include "seshat/add_ons/feed/merge.hpp"
#include "seshat/add_ons/sql/postgres/restored_database.hpp"

namespace seshat::cli {

// Writes records and commands to a new cluster with one shard, as one import.
class ImportWriter final : public backup::RecordSink {
 public:
  explicit ImportWriter(NewClusterWriter& cluster) : cluster_(cluster) {}

  [[nodiscard]] Result<void> add(const backup::Record& record) override {
    if (record.type == backup::RecordType::kUser) return cluster_.add(record);
    Result<void> result;
    emit_record_commands(record, [&](const Words& words) {
      if (is_database_rule(record.type)) return add_rule(words);
      if (result && words[0] != "MULTI" && words[0] != "EXEC")
        result = add_command(record.database, words);
    });
    return result;
  }
  [[nodiscard]] Result<void> finish() override { return {}; }  // the feed follows

  [[nodiscard]] Result<void> add_command(std::uint32_t database, const Words& words) {
    if (equals_ignoring_case(words[0], "function")) return run_function_command(words);
    queue(database, words);
    return queued_bytes_ >= kBatchBytes || queue_.size() >= kBatchCommands ? flush()
                                                                           : Result<void>();
  }
  // Takes SESHAT.BUDGET or SESHAT.EVENTS. The last rules begin with the import's end. So no quota
  // refuses a command, and keys that expire at once are in the event streams.
  void add_rule(const Words& words) {
    if (words.size() < 3) return;
    const std::pair key(to_upper(words[0]), parse_number<std::uint32_t>(words[2]).value_or(0));
    rules_.erase(key);
    if (equals_ignoring_case(words[1], "set") &&
        (key.first == "SESHAT.BUDGET" || key.first == "SESHAT.EVENTS"))
      rules_[key].assign(words.begin(), words.end());
  }
  [[nodiscard]] bool has_event_stream_in_database_0() const {
    return rules_.contains({"SESHAT.EVENTS", 0});
  }
  // Ends the import, and returns the number of keys.
  [[nodiscard]] Result<std::uint64_t> end_import() {
    queue(0, {"SESHAT.BUDGET", "INIT", ""});
    for (const auto& [key, words] : rules_) queue(0, Words(words.begin(), words.end()));
    Result<void> result = flush();
    if (result) result = send({}, true);
    const Result<std::string> info = result ? cluster_.call("INFO keyspace\r\n") : result.error();
    if (!info) return info.error();
    std::uint64_t key_count = 0;
    for (const std::string_view field : split(*info, ":,")) {
      if (field.starts_with("keys="))
        key_count += parse_number<std::uint64_t>(field.substr(5)).value_or(0);
    }
    return key_count;
  }

 private:
  static constexpr std::size_t kBatchBytes = 1 << 20;
  static constexpr std::size_t kBatchCommands = 2048;
  struct QueuedCommand {
    std::string bulk_strings;
    std::size_t count = 0;
  };

  void queue(std::uint32_t database, const Words& words) {
    QueuedCommand& command = queue_.emplace_back(QueuedCommand{{}, words.size() + 2});
    resp::Writer out(command.bulk_strings, resp::Protocol::kResp2);
    out.bulk(std::to_string(database));
    out.bulk(std::to_string(words.size()));
    for (const std::string_view word : words) out.bulk(word);
    queued_bytes_ += command.bulk_strings.size();
  }
  [[nodiscard]] Result<void> flush() {
    queued_bytes_ = 0;
    return send(std::exchange(queue_, {}), false);
  }
  // Halves a batch that is too large for one log entry.
  [[nodiscard]] Result<void> send(std::span<const QueuedCommand> commands, bool is_last) {
    const std::string next_mark = is_last ? "" : std::to_string(++batch_count_);
    std::string request;
    resp::Writer out(request, resp::Protocol::kResp2);
    std::size_t count = 5;
    for (const QueuedCommand& command : commands) count += command.count;
    out.array(count);
    for (const std::string_view word : Words{"SESHAT.IMPORT", "APPLY", "0", mark_, next_mark})
      out.bulk(word);
    for (const QueuedCommand& command : commands) out.raw(command.bulk_strings);
    const Result<std::string> reply = cluster_.call(std::move(request));
    if (!reply) return reply.error();
    const std::string error = detail::first_error_reply(*reply);
    if (error.empty()) {
      mark_ = next_mark;
      return {};
    }
    if (parse_error_code(error) != ErrorCode::kCommandTooLarge || commands.size() < 2)
      return cluster_.write_error(error);
    const Result<void> first_half = send(commands.first(commands.size() / 2), false);
    return first_half ? send(commands.subspan(commands.size() / 2), false) : first_half;
  }
  // Functions do not depend on keys, so they may overtake the queue.
  [[nodiscard]] Result<void> run_function_command(const Words& words) {
    std::string request;
    resp::append_command(request, words);
    const Result<std::string> reply = cluster_.call(std::move(request));
    if (!reply) return reply.error();
    const std::string error = detail::first_error_reply(*reply);
    return error.empty() ? Result<void>() : cluster_.write_error(error);
  }

  NewClusterWriter& cluster_;
  std::vector<QueuedCommand> queue_;
  std::size_t queued_bytes_ = 0;
  std::string mark_;
  std::uint64_t batch_count_ = 0;
  std::map<std::pair<std::string, std::uint32_t>, std::vector<std::string>>
      rules_;  // by command and database
};

// Restores the changes that follow one backup.
class FeedReplay {
 public:
  // Returns whether `seshat backup --feed` has made the backup.
  [[nodiscard]] static bool can_continue(const backup::BackupInfo& info) {
    return detail::parse_first_feed_file(info.history) != 0 && !info.feed_positions.empty();
  }

  // `location` is the backup's file.
  FeedReplay(const Options& options, const std::string& location, const backup::BackupInfo& info)
      : options_(options), info_(info), folder_(folder_next_to(location, info)) {}

  [[nodiscard]] Result<void> plan() {
    if (Result<void> indexed = build_index(); !indexed) return indexed;
    bool has_met_change = false;
    bool is_change_from_sql = false;
    feed::FeedMerge merge(
        index_,
        [&](std::uint64_t shard, std::uint64_t offset, const feed::Entry& entry) {
          const bool is_it = is_excluded_change(shard, offset) && entry.time_ms == until_ms_;
          has_met_change = has_met_change || is_it;
          if (is_it) is_change_from_sql = !entry.note("outbox").empty();
          return is_it;
        },
        [this](const feed::Entry& entry) {
          note_databases(entry);
          return Result<void>();
        });
    if (Result<void> merged = merge.run(until_ms_); !merged) return merged;
    if (options_.first_excluded_change && !has_met_change)
      return Error{"the archive does not lead from this backup to that change" + describe_end()};
    planned_goal_ = {until_ms_, merge.offsets()};
    const std::uint64_t starved_at_ms = merge.starved_at_ms();
    const bool is_at_end =
        until_ms_ == feed::kLatestMs && starved_at_ms + feed::kMaxLagMs >= index_.complete_until_ms;
    if (starved_at_ms != feed::kLatestMs && !is_at_end && !options_.is_forced)
      return Error{
          "the archive lacks changes of a shard from " + format_iso_time_us(starved_at_ms * 1000) +
          " on. Name an earlier time, or use a newer backup; --force restores what is there"};
    if (options_.omits_sql || options_.sql_config.archive_dir.empty()) return {};
    if (is_change_from_sql)
      return Error{
          "at_commit has made that change, and would repeat it after the restore. Name a time "
          "before its SQL transaction with --until, or add --without-sql"};
    return merge.visit_rest([this](const feed::Entry& entry) {
      for_each_outbox_row(entry, [this](std::uint64_t batch, std::uint64_t position, bool) {
        omitted_rows_.emplace_back(batch, position);
      });
    });
  }
  // Returns how far the WAL may be replayed. Later commits may depend on changes that are not archived.
  [[nodiscard]] std::uint64_t wal_end() const { return index_.wal_end; }
  // Returns whether the archive has all changes up to a time or a change that was named.
  [[nodiscard]] bool reaches_wanted_time() const {
    return index_.complete_until_ms >= until_ms_ ||
           (options_.first_excluded_change && index_.gap.empty());
  }
  // Checks the restored SQL. Adds the batches that it has deleted too early to `deleted_batches`.
  [[nodiscard]] Result<void> check_sql(const postgres::DatabaseRestorer& sql,
                                       std::set<std::uint32_t>& deleted_batches,
                                       std::ostream& err) const {
    if (Result<void> checked = check_later_commits(sql.commits_beyond_limit(), err); !checked)
      return checked;
    if (sql.lacks_known_wal())
      err << "seshat: the archive of SQL ends before that of the keys, so it may lack commits\n";
    if (!deleted_batches.empty()) return {};  // SQL has ended with the first of them
    for (const auto& [batch, position] : omitted_rows_) {
      if (sql.has_replayed_claim(batch) && !sql.has_outbox_row(batch, position))
        deleted_batches.insert(static_cast<std::uint32_t>(batch));
    }
    return deleted_batches.empty() ? Result<void>() : Error{"SQL is ahead of the keys"};
  }
  [[nodiscard]] bool uses_databases_above_15() const { return uses_databases_above_15_; }

  // Writes the changes. `sql` may be null. Returns the time up to which nothing is missing.
  [[nodiscard]] Result<std::uint64_t> restore(ImportWriter& writer, postgres::DatabaseRestorer* sql,
                                              std::ostream& err) {
    ProgressLine progress(err);
    std::uint64_t count = 0;
    const std::uint64_t end_ms = std::min(until_ms_, index_.complete_until_ms);
    const auto since_backup_ms = [this](std::uint64_t ms) {
      return ms - std::min(ms, info_.taken_at_ms);
    };
    const Result<Goal> goal =
        sql != nullptr && sql->lacks_known_wal() ? goal_for_short_sql(*sql) : planned_goal_;
    if (!goal) return goal.error();
    // The time of the first batch that SQL lacks
    std::uint64_t sql_end_ms = std::min(end_ms, goal->until_ms);
    feed::FeedMerge merge(
        index_,
        [&](std::uint64_t shard, std::uint64_t offset, const feed::Entry& entry) {
          const bool is_lacking = sql != nullptr && lacks_claim(*sql, entry);
          if (is_lacking) sql_end_ms = std::min(sql_end_ms, entry.time_ms);
          return is_lacking || is_excluded_change(shard, offset);
        },
        [&](const feed::Entry& entry) {
          count += entry.commands.size();
          if (progress.is_redraw_due())
            progress.redraw(since_backup_ms(entry.time_ms), since_backup_ms(end_ms), count, 0);
          return apply(entry, writer, sql);
        });
    if (Result<void> merged = goal->run(merge); !merged) return merged.error();
    if (sql_end_ms + kMaxDistanceMs < end_ms || (sql_end_ms < end_ms && sql->lacks_known_wal())) {
      const std::string text =
          "the restored SQL ends early, and so the keys end at " +
          format_iso_time_us(sql_end_ms * 1000) +
          ", although later changes are archived. --without-sql restores those";
      if (!options_.is_forced && sql_end_ms + kMaxDistanceMs < end_ms)
        return Error{text + "; --force accepts the loss"};
      err << "seshat: " << text << "\n";
    }
    return std::max(std::min({end_ms, goal->until_ms, merge.complete_until_ms()}),
                    info_.taken_at_ms);
  }

 private:
  // How far the ends of keys and SQL may be apart, as in the alert SeshatFeedArchiveIsBehind.
  static constexpr std::uint64_t kMaxDistanceMs = 60'000;

  // How far a merge goes: up to a time, and at least up to some offsets.
  struct Goal {
    std::uint64_t until_ms = 0;
    std::map<std::uint64_t, std::uint64_t> offsets = {};  // by shard

    [[nodiscard]] Result<void> run(feed::FeedMerge& merge) const {
      const Result<void> merged = merge.run(until_ms);
      return merged ? merge.run_up_to(offsets) : merged;
    }
  };

  [[nodiscard]] static bool lacks_claim(const postgres::DatabaseRestorer& sql,
                                        const feed::Entry& entry) {
    const Words note = entry.note("outbox");
    return !note.empty() && !sql.has_replayed_claim(feed::number_at(note, 0));
  }
  // All shards must end before the first batch that SQL lacks, or the keys would show no single moment.
  // But a batch that SQL has deleted must run, even if the clock of its shard was ahead.
  [[nodiscard]] Result<Goal> goal_for_short_sql(const postgres::DatabaseRestorer& sql) const {
    Goal goal{until_ms_};
    feed::FeedMerge merge(
        index_,
        [&](std::uint64_t shard, std::uint64_t offset, const feed::Entry& entry) {
          const bool is_lacking = lacks_claim(sql, entry);
          if (is_lacking) goal.until_ms = std::min(goal.until_ms, entry.time_ms - 1);
          if (is_lacking || is_excluded_change(shard, offset)) return true;
          for_each_outbox_row(entry, [&](std::uint64_t batch, std::uint64_t position, bool) {
            if (!sql.has_outbox_row(batch, position)) goal.offsets[shard] = offset + 1;
          });
          return false;
        },
        [](const feed::Entry&) { return Result<void>(); });
    if (Result<void> merged = planned_goal_.run(merge); !merged) return merged.error();
    return goal.until_ms < until_ms_ ? goal : planned_goal_;
  }

  [[nodiscard]] static backup::FeedFolder folder_next_to(const std::string& location,
                                                         const backup::BackupInfo& info) {
    const std::size_t slash = location.rfind('/');
    const std::string folder = slash == location.npos ? "." : location.substr(0, slash + 1);
    return {folder, detail::read_backup_cluster_suffix(folder, location.substr(slash + 1))
                        .value_or("-" + info.cluster_id.substr(0, 8))};
  }
  [[nodiscard]] bool is_excluded_change(std::uint64_t shard, std::uint64_t offset) const {
    return options_.first_excluded_change == std::pair(shard, offset);
  }

  // Both archives end a little apart, so the last commits may be left out silently.
  [[nodiscard]] Result<void> check_later_commits(postgres::DatabaseRestorer::CommitRange commits,
                                                 std::ostream& err) const {
    if (commits.first_us == 0) return {};
    const std::uint64_t keys_end_ms = std::max(index_.complete_until_ms, info_.taken_at_ms);
    const std::uint64_t common_end_ms = std::min(commits.first_us / 1000, keys_end_ms);
    const std::string text =
        "keys and SQL fit together only up to " + format_iso_time_us(common_end_ms * 1000);
    if (options_.is_forced) {
      err << "seshat: " << text << ". Later commands of at_commit may be lost\n";
      return {};
    }
    if (common_end_ms + feed::kMaxLagMs >= std::min(until_ms_, keys_end_ms) &&
        commits.last_us / 1000 <= keys_end_ms + kMaxDistanceMs)
      return {};
    return Error{text + ", because `seshat backup --feed` had stopped, or reached no node with " +
                 "SQL. Name that time; --force restores SQL up to " +
                 format_iso_time_us(commits.last_us)};
  }

  [[nodiscard]] Result<void> build_index() {
    const Result<std::vector<std::uint64_t>> files = folder_.list();
    if (!files) return files.error();
    Result<feed::ArchiveIndex> index =
        feed::ArchiveIndex::build(folder_, *files, detail::parse_first_feed_file(info_.history),
                                  info_.feed_positions, until_ms_);
    if (!index) return index.error();
    index_ = *std::move(index);
    const bool is_complete = until_ms_ == feed::kLatestMs
                                 ? index_.gap.empty()
                                 : reaches_wanted_time() || until_ms_ <= info_.taken_at_ms;
    if (is_complete || options_.is_forced) return {};
    return Error{
        "not all changes of the keys are archived" + describe_end() + ". Name that time" +
        (index_.gap.empty() ? ", or say --until latest" : ", or use a newer backup") +
        "; --force restores the keys as far as they are there, and any SQL up to your time"};
  }
  [[nodiscard]] std::string describe_end() const {
    return ": it is complete up to " +
           format_iso_time_us(std::max(index_.complete_until_ms, info_.taken_at_ms) * 1000) +
           (index_.gap.empty() ? "" : ", and then has a gap: " + index_.gap);
  }
  void note_databases(const feed::Entry& entry) {
    for (const auto& [database, words] : entry.commands) {
      const auto is = [&name = words[0]](const char* other) {
        return equals_ignoring_case(name, other);
      };
      const auto is_high = [](std::string_view word) {
        return parse_number<std::uint32_t>(word) >= kStandardDatabaseCount;
      };
      if (database >= kStandardDatabaseCount ||
          ((is("move") || is("copy") || is("swapdb")) && std::ranges::any_of(words, is_high)))
        uses_databases_above_15_ = true;
    }
    for (const Words& rule : rules_of(entry)) {
      if (feed::number_at(rule, 2) >= kStandardDatabaseCount) uses_databases_above_15_ = true;
    }
  }
  // Calls visit(batch, position, has_failed).
  static void for_each_outbox_row(
      const feed::Entry& entry,
      const std::function<void(std::uint64_t, std::uint64_t, bool)>& visit) {
    const Words note = entry.note("outbox");
    for (std::size_t i = 1; i < note.size(); ++i) {
      const bool has_failed = note[i].starts_with('-');
      visit(feed::number_at(note, 0),
            parse_number<std::uint64_t>(note[i].substr(has_failed ? 1 : 0)).value_or(0),
            has_failed);
    }
  }
  [[nodiscard]] static std::vector<Words> rules_of(const feed::Entry& entry) {
    std::vector<Words> rules;
    for (std::string_view note : entry.notes) {
      if (!note.starts_with("rule ")) continue;
      note.remove_prefix(5);
      if (Words words; feed::take_words(note, words)) rules.push_back(std::move(words));
    }
    return rules;
  }
  [[nodiscard]] static Result<void> apply(const feed::Entry& entry, ImportWriter& writer,
                                          postgres::DatabaseRestorer* sql) {
    for (const Words& rule : rules_of(entry)) writer.add_rule(rule);
    if (sql != nullptr)
      for_each_outbox_row(
          entry, std::bind_front(&postgres::DatabaseRestorer::on_outbox_row_executed, sql));
    for (const auto& [database, words] : entry.commands) {
      if (Result<void> added = writer.add_command(database, words); !added) return added;
    }
    return {};
  }

  const Options& options_;
  const backup::BackupInfo& info_;
  backup::FeedFolder folder_;
  const std::uint64_t until_ms_ = options_.restore_until_us.value_or(0) / 1000;
  feed::ArchiveIndex index_;
  Goal planned_goal_;  // check_sql() relies on it
  std::vector<std::pair<std::uint64_t, std::uint64_t>>
      omitted_rows_;  // of outboxes: batch, position
  bool uses_databases_above_15_ = false;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_FEED_REPLAY_HPP
