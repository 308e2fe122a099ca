// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/backup_schedule.hpp - `seshat backup --every`: scheduled backups and their rotation.
//
//   seshat-2027-01-31T020000Z-6b1f03aa.backup    the time, then the first digits of the cluster id
//
// The digits of the cluster id are called the cluster suffix. The newest file with the cluster's
// suffix determines when the next backup is due. So the schedule survives a restart, and several
// machines can share a folder.
//
// A copy of a cluster has the same id, and so has a cluster that was set back. So each backup
// stores a HistorySummary. A cluster that lacks the history of the newest backup begins a series of
// its own, whose suffix ends with the Unix time of that split: -6b1f03aa-1801360800.
//
// With --feed, a backup's history also names the file of the archive from which the feed continues
// it. A backup is due if the archive has a gap since then.
//
// Guarantees: A backup is deleted only when enough newer backups with the same suffix are complete.
//             So if an empty cluster replaces a lost one, the lost cluster's backups are kept.
//             Backups from before a split are kept while both series exist.
// Threads:    every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_BACKUP_SCHEDULE_HPP
#define SESHAT_ADD_ONS_CLI_BACKUP_SCHEDULE_HPP

#include <chrono>
#include <map>
#include <ranges>
#include <set>
#include <thread>

#include "seshat/add_ons/cli/backup.hpp"
#include "seshat/add_ons/cli/feed/shipper.hpp"
#include "seshat/add_ons/cli/reshard.hpp"
#include "seshat/add_ons/sql/postgres/restored_database.hpp"
#include "seshat/cluster/history.hpp"

namespace seshat::cli {

namespace detail {

using WallClock = std::chrono::system_clock;

// Returns the file name for a scheduled backup. `started_at` is the backup's start time. The names
// sort by time. `cluster_suffix` identifies the cluster; Seshat 1.0 wrote no suffix.
inline std::string backup_file_name(WallClock::time_point started_at,
                                    const std::string& cluster_suffix = {}) {
  const auto since_epoch =
      std::chrono::duration_cast<std::chrono::milliseconds>(started_at.time_since_epoch());
  std::string time_text = format_iso8601_time(
      static_cast<std::uint64_t>(std::max<std::int64_t>(since_epoch.count(), 1)));
  std::erase(time_text, ':');
  return "seshat-" + time_text + cluster_suffix + ".backup";
}

inline std::optional<std::uint64_t> parse_backup_time_us(const std::string& name) {
  return parse_time_us(name.substr(7, 18));
}

// Returns the file name suffix that identifies the cluster of the backup `name`, or nullopt if the
// file is not a scheduled backup. Seshat 1.0 wrote no suffix, so for its backups the suffix is
// computed from the cluster id inside the file.
inline std::optional<std::string> read_backup_cluster_suffix(const std::string& folder,
                                                             const std::string& name) {
  const std::size_t length_without_suffix = backup_file_name({}).size();
  if (name.size() < length_without_suffix || !name.starts_with("seshat-") ||
      !name.ends_with(".backup") || !parse_backup_time_us(name))
    return std::nullopt;
  if (name.size() > length_without_suffix)
    return name.substr(25, name.size() - length_without_suffix);
  Result<backup::InputFile> file = backup::InputFile::open(backup::join_path(folder, name));
  const auto reader =
      file ? backup::Reader::open(std::bind_front(&backup::InputFile::read, &*file)) : file.error();
  return reader ? "-" + (*reader)->info().cluster_id.substr(0, 8) : "";
}

// Returns whether a backup in `backup_names` was made less than `interval` ago. Ignores backups
// dated in the future: they come from a wrong clock and must not delay the next backup.
inline bool has_recent_backup(const std::vector<std::string>& backup_names,
                              WallClock::time_point now, std::chrono::seconds interval) {
  const std::string recent_backup_cutoff_name = backup_file_name(now - interval);
  const std::string future_backup_cutoff_name = backup_file_name(now);
  return std::ranges::any_of(backup_names, [&](const std::string& name) {
    return name > recent_backup_cutoff_name && name <= future_backup_cutoff_name;
  });
}

// Sorts backup names into the order of deletion, oldest first. A date in the future means that the
// clock was wrong. Backups with such a date sort first, so that they don't outlive backups that
// were in fact made later.
inline std::vector<std::string> sorted_in_deletion_order(std::vector<std::string> backup_names,
                                                         WallClock::time_point now) {
  std::sort(backup_names.begin(), backup_names.end());
  const auto first_future_backup =
      std::upper_bound(backup_names.begin(), backup_names.end(), backup_file_name(now));
  std::rotate(backup_names.begin(), first_future_backup, backup_names.end());
  return backup_names;
}

// Returns the backup file to restore. If `location` names a file, returns `location` unchanged. If
// `location` names a folder, returns the newest scheduled backup in that folder. Backups that began
// after `until_us` are ignored.
inline Result<std::string> choose_backup_to_restore(const std::string& location,
                                                    std::optional<std::uint64_t> until_us) {
  std::error_code ignored;
  if (!backup::is_url(location) &&
      (location == "-" || !std::filesystem::is_directory(location, ignored)))
    return location;
  const auto file_names = backup::list_folder(location);
  if (!file_names) return file_names.error();
  if (backup::is_url(location) && file_names->size() == 1 &&
      location.ends_with("/" + file_names->front()))
    return location;
  // Cluster suffix -> name of its newest backup.
  std::map<std::string, std::string> newest_backup_by_cluster;
  for (const std::string& name : *file_names) {
    const auto cluster_suffix = read_backup_cluster_suffix(location, name);
    if (cluster_suffix && (!until_us || parse_backup_time_us(name) <= until_us))
      newest_backup_by_cluster[*cluster_suffix] = name;
  }
  if (newest_backup_by_cluster.size() == 1)
    return backup::join_path(location, newest_backup_by_cluster.begin()->second);
  if (backup::is_url(location) && file_names->empty())
    return Error{location + ": " += backup::Rclone::kNotFoundMessage};
  if (newest_backup_by_cluster.empty())
    return Error{location + " is a directory without backups of `seshat backup --every`" +
                 (until_us ? " from before that time" : "") + ": name a file"};
  std::string error_text =
      location + " has backups of several clusters or kinds. Name one of their newest:";
  for (const auto& [cluster_suffix, name] : newest_backup_by_cluster)
    error_text += "\n  " + backup::join_path(location, name);
  return Error{error_text};
}

inline constexpr std::string_view kFeedFileWord = " feed=";

// Returns the file of the feed's archive that BackupInfo::history names, or 0.
inline std::uint64_t parse_first_feed_file(std::string_view history) {
  const std::size_t at = history.find(kFeedFileWord);
  if (at == history.npos) return 0;
  return parse_number<std::uint64_t>(history.substr(at + kFeedFileWord.size())).value_or(0);
}

struct BackupOrigin {
  HistorySummary history;
  std::uint64_t first_feed_file = 0;
};

// Returns the history that the backup at `location` has stored, or else the log positions of its
// shards. Reads only the beginning of the file.
inline Result<BackupOrigin> read_backup_origin(const std::string& location) {
  Result<backup::InputFile> file = backup::InputFile::open(location);
  if (!file) return file.error();
  std::optional<std::string> text;
  const auto reader = backup::Reader::open(
      std::bind_front(&backup::InputFile::read, &*file), [&](std::string_view first_chunk) {
        const auto lines = split(backup::find_wal_origin(first_chunk), "\n");
        text = lines.size() >= 2 ? lines[1] : "";
        return Result<void>(Error{"the rest is not needed"});
      });
  if (reader) text = (*reader)->info().history;
  if (!text) return Error{location + ": " + reader.error().text};
  BackupOrigin origin{HistorySummary::parse(*text), parse_first_feed_file(*text)};
  if (!reader || !text->empty()) return origin;
  for (const auto& [shard, index, term] : (*reader)->info().shard_log_positions)
    origin.history.groups.push_back({GroupId{shard}, false, {Term{term}, Index{index}}});
  return origin;
}

// Returns the newest backup that the feed continues, if the feed reaches beyond the backup `newest`
// in `folder`. Otherwise returns `newest`. Somebody may have made that one without --feed.
inline Result<std::string> prefer_backup_with_feed(const std::string& folder,
                                                   const std::string& newest) {
  const std::string newest_name = newest.substr(newest.rfind('/') + 1);
  const std::string suffix = read_backup_cluster_suffix(folder, newest_name).value_or("");
  const Result<BackupOrigin> origin = read_backup_origin(newest);
  if (!origin || origin->first_feed_file != 0) return newest;
  const auto files = backup::FeedFolder(folder, suffix).list();
  const auto names = files ? backup::list_folder(folder) : files.error();
  if (!names) return names.error();
  if (files->empty() || files->back() < parse_backup_time_us(newest_name)) return newest;
  for (const std::string& name : *names | std::views::reverse) {
    if (name >= newest_name || read_backup_cluster_suffix(folder, name) != suffix) continue;
    const Result<BackupOrigin> older = read_backup_origin(backup::join_path(folder, name));
    if (older && older->first_feed_file != 0) return backup::join_path(folder, name);
  }
  return newest;
}

// Deletes the archived PostgreSQL WAL segments that are older than the file `oldest_kept_backup`.
// WAL that other clusters wrote to the same archive is kept.
inline Result<void> prune_wal_archive(const std::string& archive_dir,
                                      const std::string& oldest_kept_backup) {
  Result<backup::InputFile> file = backup::InputFile::open(oldest_kept_backup);
  if (!file) return file.error();
  std::optional<postgres::BackupWalOrigin> wal_origin;
  (void)backup::Reader::open(
      std::bind_front(&backup::InputFile::read, &*file), [&](std::string_view first_chunk) {
        wal_origin = postgres::BackupWalOrigin::parse(backup::find_wal_origin(first_chunk));
        return Result<void>(Error{"the rest is not needed"});
      });
  if (!wal_origin) return {};
  const auto node_archive_folders =
      postgres::list_node_archive_folders(backup::join_path(archive_dir, wal_origin->history_id));
  if (!node_archive_folders) return node_archive_folders.error();
  if (node_archive_folders->empty())
    return Error{archive_dir + " has no WAL of this cluster: check --archive"};
  for (const std::string& folder : *node_archive_folders) {
    // A link could lead to the WAL of a running server.
    for (const std::string& path :
         {backup::join_path(archive_dir, wal_origin->history_id), folder}) {
      if (std::error_code ignored; std::filesystem::is_symlink(path, ignored))
        return Error{path + " is a link, and no WAL is deleted through links"};
    }
    const auto file_names = backup::list_folder(folder);
    if (!file_names) return file_names.error();
    for (const std::string& name : *file_names) {
      if (postgres::parse_segment_start_lsn(name).value_or(wal_origin->start_lsn) >=
          wal_origin->start_lsn)
        continue;
      if (Result<void> removed = backup::remove_file(backup::join_path(folder, name)); !removed)
        return removed;
    }
  }
  return {};
}

}  // namespace detail

// Implements `seshat backup --every`: makes regular backups in a folder and deletes old ones.
class BackupScheduler {
 public:
  BackupScheduler(Options options, std::ostream& out, std::ostream& err)
      : options_(std::move(options)),
        out_(out),
        err_(err),
        node_addresses_(options_.fallback_addresses) {
    node_addresses_.insert(node_addresses_.begin(), options_.address);
    if (!options_.feed_size.empty()) shipper_.emplace(options_, err);
  }

  // Makes backups on schedule until the process is stopped. With --once, returns the exit code
  // after one round. Also returns after a usage error, or if the folder is unusable at startup.
  [[nodiscard]] int run() {
    std::error_code ignored;
    if (!backup::is_url(folder_)) std::filesystem::create_directories(folder_, ignored);
    if (!backup::is_url(folder_) && !std::filesystem::is_directory(folder_, ignored))
      return report_failure(folder_ + " is not a directory and can't be created");
    if (const auto file_names = backup::list_folder(folder_); !file_names)
      return report_failure(file_names.error().text);
    for (;;) {
      const int exit_code = run_backup_round();
      if (options_.runs_once || exit_code == kBadUsage) return exit_code;
      const auto next_check_at =
          detail::SteadyClock::now() + std::min(interval_, std::chrono::seconds(60));
      do {
        std::this_thread::sleep_for(std::chrono::seconds(1));
      } while (detail::SteadyClock::now() < next_check_at &&
               (exit_code != kDone || !is_backup_due()));
    }
  }

 private:
  using Clock = detail::WallClock;

  [[nodiscard]] int report_failure(const std::string& message) const {
    return detail::report_failure(options_, detail::make_refusal_outcome(message), out_, err_);
  }

  // Makes a backup if one is due, and then deletes old backups. Tries the known nodes in turn,
  // starting with the one that worked last time. Returns an exit code.
  [[nodiscard]] int run_backup_round() {
    int exit_code = kNotReachable;
    for (std::size_t i = 0;
         i < node_addresses_.size() && exit_code != kDone && exit_code != kBadUsage; ++i) {
      options_.address = node_addresses_[i];
      BackupSummary summary;
      exit_code = back_up_if_due(summary);
      if (summary.has_output_failed) break;
      if (exit_code == kDone) std::swap(node_addresses_[0], node_addresses_[i]);
    }
    if (exit_code != kDone || options_.backups_to_keep == 0) return exit_code;
    const Result<void> deletion_result = delete_old_backups();
    if (deletion_result) return kDone;
    return detail::report_failure(options_, {kNotDeleted, deletion_result.error().text}, out_,
                                  err_);
  }

  // Fetches the cluster's id, history and node addresses, and sets `cluster_suffix_`. If the ACL
  // user is not allowed to run INFO, the id is taken from the reply to SESHAT.BACKUP BEGIN.
  [[nodiscard]] detail::CommandOutcome discover_cluster() {
    std::unique_ptr<Client> client;
    detail::CommandOutcome outcome = detail::connect(options_, client);
    if (outcome.exit_code != kDone) return outcome;
    bool may_list_nodes = true;
    if (const auto slots = client->call({"CLUSTER", "SLOTS"}, detail::deadline_after_ms(10'000))) {
      const Result<std::vector<HostPort>> nodes =
          slots->kind == resp::Kind::kError
              ? detail::fetch_nodes_of_standalone_port(*client, 10'000)
              : detail::nodes_in_slots_reply(*slots);
      may_list_nodes = nodes || !nodes.error().text.starts_with("NOPERM");
      for (const HostPort& node : nodes ? *nodes : std::vector<HostPort>()) {
        if (std::ranges::count(node_addresses_, node) == 0) node_addresses_.push_back(node);
      }
    }
    // A shard without slots may have its replicas on nodes that the reply above lacks.
    for (const Options& member : shipper_ ? detail::fetch_member_connect_options(options_, *client)
                                          : std::vector<Options>()) {
      if (!std::ranges::contains(node_addresses_, member.address))
        node_addresses_.push_back(member.address);
    }
    if (!may_list_nodes && node_addresses_.size() == 1 && cluster_suffix_.empty())
      err_ << "seshat backup: no other node can take over from this one, because the user may not "
              "list them: grant +sentinel\n";
    // A node of 1.2 replies with an error. Its history is then unknown, and continues any other.
    const auto history =
        client->call({"SESHAT.BACKUP", "HISTORY"}, detail::deadline_after_ms(10'000));
    if (!history) return {kNotReachable, history.error().text};
    history_ = HistorySummary::parse(history->kind == resp::Kind::kError ? "" : history->text);
    std::string cluster_id = detail::fetch_info_field(*client, "raft", "raft_cluster_id");
    if (cluster_id.empty()) {
      outcome = detail::call_with_retries(options_, {"SESHAT.BACKUP", "BEGIN"}, client, err_);
      cluster_id = detail::field_as_text(outcome.reply, "cluster");
    }
    cluster_suffix_ = "-" + cluster_id.substr(0, 8) + (options_.omits_sql ? "-keys" : "");
    return outcome.exit_code == kDone && cluster_id.empty()
               ? detail::make_refusal_outcome("the cluster is still being created")
               : outcome;
  }

  [[nodiscard]] int back_up_if_due(BackupSummary& summary) {
    if (const detail::CommandOutcome discovery_outcome = discover_cluster();
        discovery_outcome.exit_code != kDone)
      return detail::report_failure(options_, discovery_outcome, out_, err_);
    auto file_names = backup::list_folder(folder_);
    if (!file_names) return report_failure(file_names.error().text);
    file_names_in_folder_ = *std::move(file_names);
    const std::string plain_suffix = cluster_suffix_;
    choose_series();
    while (shipper_ &&
           shipper_->follow(cluster_suffix_, node_addresses_, lost_feed_file()).is_other_history) {
      other_series_.insert(std::exchange(cluster_suffix_, plain_suffix));
      choose_series();
    }
    if (!is_backup_due()) {
      if (options_.runs_once && !options_.prints_json)
        out_ << "no backup is due; the newest is "
             << backup::join_path(folder_, cluster_backup_names_.back()) << "\n";
      return kDone;
    }
    const std::string name = detail::backup_file_name(Clock::now(), cluster_suffix_);
    if (last_split_secs_) err_ << "seshat: " << describe_split() << "\n";
    // If gaps keep coming, the backups that they cause become rarer.
    const bool is_extra = detail::has_recent_backup(cluster_backup_names_, Clock::now(), interval_);
    extra_backup_delay_ =
        is_extra ? 2 * extra_backup_delay_ + std::chrono::seconds(5) : std::chrono::seconds(0);
    extra_backup_delay_ = std::min(extra_backup_delay_, interval_);
    next_extra_backup_at_ = detail::SteadyClock::now() + extra_backup_delay_;
    const detail::BackupOrigin origin{history_.shortened(),
                                      shipper_ ? shipper_->status().last_file : 0};
    std::string history = origin.history.to_text();
    if (origin.first_feed_file != 0)
      history.append(detail::kFeedFileWord) += std::to_string(origin.first_feed_file);
    const detail::CommandOutcome outcome =
        detail::make_backup(options_, backup::join_path(folder_, name), err_, summary, history);
    if (outcome.exit_code == kDone) {
      std::erase(cluster_backup_names_, name);  // one of the same second was replaced
      cluster_backup_names_.push_back(name);
      origins_[name] = origin;
    }
    return detail::report_backup_result(options_, outcome, summary, out_, err_);
  }

  // Returns the file from which the feed continues the newest backup, if it is lost, or else 0.
  [[nodiscard]] std::uint64_t lost_feed_file() {
    if (cluster_backup_names_.empty()) return 0;
    const std::uint64_t file = origin_of_newest(cluster_backup_names_).first_feed_file;
    return file != 0 && backup::FeedFolder(folder_, cluster_suffix_).lacks(file) ? file : 0;
  }
  [[nodiscard]] bool is_backup_due() {
    if (!detail::has_recent_backup(cluster_backup_names_, Clock::now(), interval_)) return true;
    const ShippingStatus archive = shipper_ ? shipper_->status() : ShippingStatus{};
    return archive.is_other_history ||
           (origin_of_newest(cluster_backup_names_).first_feed_file < archive.first_file &&
            detail::SteadyClock::now() >= next_extra_backup_at_);
  }
  [[nodiscard]] Result<detail::BackupOrigin> origin_of(const std::string& name) {
    if (const auto found = origins_.find(name); found != origins_.end()) return found->second;
    Result<detail::BackupOrigin> origin =
        detail::read_backup_origin(backup::join_path(folder_, name));
    if (origin) origins_[name] = *origin;
    return origin;
  }
  // A backup that can't be read has an empty history, which every cluster continues.
  [[nodiscard]] detail::BackupOrigin origin_of_newest(const std::vector<std::string>& names) {
    const auto origin = origin_of(detail::sorted_in_deletion_order(names, Clock::now()).back());
    return origin ? *origin : detail::BackupOrigin{};
  }

  // Returns this cluster's backups by the Unix time at which their series has split off; 0: never.
  [[nodiscard]] std::map<std::uint64_t, std::vector<std::string>> list_series() const {
    std::map<std::uint64_t, std::vector<std::string>> series;
    for (const std::string& name : file_names_in_folder_) {
      const std::string suffix = detail::read_backup_cluster_suffix(folder_, name).value_or("");
      if (suffix == cluster_suffix_) series[0].push_back(name);
      if (!suffix.starts_with(cluster_suffix_ + "-")) continue;
      if (const auto secs = parse_number<std::uint32_t>(suffix.substr(cluster_suffix_.size() + 1)))
        series[*secs].push_back(name);
    }
    return series;
  }
  // Chooses the oldest series that this cluster continues, or else a new one. Completes
  // `cluster_suffix_`, and sets `cluster_backup_names_` and `last_split_secs_`.
  void choose_series() {
    auto series = list_series();
    const auto own = std::ranges::find_if(series, [this](const auto& entry) {
      const std::string split = entry.first == 0 ? "" : "-" + std::to_string(entry.first);
      return !other_series_.contains(cluster_suffix_ + split) &&
             history_.may_continue(origin_of_newest(entry.second).history);
    });
    std::uint64_t split_secs = own == series.end() ? 0 : own->first;
    if (own == series.end() && (!series.empty() || other_series_.contains(cluster_suffix_)))
      split_secs = std::max<std::uint64_t>(Clock::to_time_t(Clock::now()),
                                           series.empty() ? 0 : series.rbegin()->first + 1);
    if (split_secs != 0) cluster_suffix_ += "-" + std::to_string(split_secs);
    cluster_backup_names_ = series[split_secs];
    last_split_secs_ = series.size() > 1 ? std::optional(series.rbegin()->first) : std::nullopt;
  }
  [[nodiscard]] std::string describe_split() const {
    return folder_ +
           " also has backups of a copy of this cluster, or from before it was set back. "
           "Its own end with " +
           cluster_suffix_ +
           ".backup. Stop the copy, or run seshat fork on "
           "it, and delete the backups that you don't need";
  }

  // Returns whether the file `name` is a scheduled backup with this schedule's cluster suffix.
  [[nodiscard]] bool is_backup_of_this_cluster(const std::string& name) const {
    return detail::read_backup_cluster_suffix(folder_, name) == cluster_suffix_;
  }

  // Deletes all but the newest --keep backups. A backup of Seshat 1.0 is deleted together with its
  // separate SQL file. Partial uploads are deleted after a day. With --archive, obsolete WAL is
  // deleted too.
  [[nodiscard]] Result<void> delete_old_backups() {
    std::vector<std::string> backups_to_delete =
        detail::sorted_in_deletion_order(cluster_backup_names_, Clock::now());
    auto kept_backups_begin =
        backups_to_delete.end() - static_cast<std::ptrdiff_t>(std::min<std::size_t>(
                                      options_.backups_to_keep, backups_to_delete.size()));
    // Extra backups after gaps must not push out those that the schedule would have kept.
    const auto is_within_schedule = [this](const std::string& name) {
      const std::uint64_t age_us = wall_clock_us() - detail::parse_backup_time_us(name).value_or(0);
      return age_us / 1'000'000 < options_.backups_to_keep * options_.backup_interval_secs;
    };
    while (shipper_ && kept_backups_begin != backups_to_delete.begin() &&
           is_within_schedule(kept_backups_begin[-1]))
      --kept_backups_begin;
    const std::string oldest_kept_backup =
        *std::min_element(kept_backups_begin, backups_to_delete.end());
    backups_to_delete.erase(kept_backups_begin, backups_to_delete.end());
    // The other series may be the original's, and its older backups are then in this one.
    std::erase_if(backups_to_delete, [this](const std::string& name) {
      return last_split_secs_ && detail::parse_backup_time_us(name) < *last_split_secs_ * 1'000'000;
    });
    const std::string abandoned_upload_cutoff_name =
        detail::backup_file_name(Clock::now() - std::chrono::hours(24));
    for (const std::string& name : file_names_in_folder_) {
      const std::string backup_name = name.substr(0, name.find('.')) + ".backup";
      const bool is_beyond_retention =
          std::ranges::count(backups_to_delete, backup_name) != 0 &&
          (name == backup_name || name == backup_name + std::string(backup::kSqlBackupFileSuffix));
      const bool is_abandoned_upload =
          name == backup_name + std::string(backup::kPartialUploadSuffix) &&
          is_backup_of_this_cluster(backup_name) && backup_name < abandoned_upload_cutoff_name;
      if (!is_beyond_retention && !is_abandoned_upload) continue;
      if (Result<void> removed = backup::remove_file(backup::join_path(folder_, name)); !removed)
        return Error{
            removed.error().text +
            ". The newest backup is complete. Without the right to delete, use --keep all"};
      if (!options_.prints_json)
        out_ << "deleted " << backup::join_path(folder_, name) << "\n" << std::flush;
    }
    for (const std::string& name : backups_to_delete) {
      std::erase(cluster_backup_names_, name);
      origins_.erase(name);
    }
    if (Result<void> pruned = prune_feed_archive(); !pruned) return pruned;
    if (options_.sql_config.archive_dir.empty() || oldest_kept_backup == wal_pruned_up_to_backup_)
      return {};
    if (last_split_secs_) return Error{"no WAL is deleted, because " + describe_split()};
    Result<void> pruned = detail::prune_wal_archive(options_.sql_config.archive_dir,
                                                    backup::join_path(folder_, oldest_kept_backup));
    if (pruned) wal_pruned_up_to_backup_ = oldest_kept_backup;
    return pruned;
  }
  // Deletes the files of the feed that are older than every backup which they continue.
  [[nodiscard]] Result<void> prune_feed_archive() {
    if (!shipper_ || shipper_->status().last_file == 0) return {};
    std::uint64_t first_needed_file = shipper_->status().last_file;
    for (const std::string& name : cluster_backup_names_) {
      const Result<detail::BackupOrigin> origin = origin_of(name);
      if (!origin) return Error{"no file of the feed is deleted: " + origin.error().text};
      if (origin->first_feed_file != 0)
        first_needed_file = std::min(first_needed_file, origin->first_feed_file);
    }
    // Another program may be making a backup that has begun earlier. The numbers are times.
    first_needed_file -= std::min(first_needed_file, options_.backup_interval_secs * 1'000'000);
    if (first_needed_file == feed_pruned_up_to_file_) return {};
    Result<void> pruned =
        backup::FeedFolder(folder_, cluster_suffix_).remove_before(first_needed_file);
    if (pruned) feed_pruned_up_to_file_ = first_needed_file;
    return pruned;
  }

  Options options_;  // `options_.address` is the node that is currently being tried
  std::ostream& out_;
  std::ostream& err_;
  const std::string folder_ = options_.positional_argument;
  const std::chrono::seconds interval_{options_.backup_interval_secs};
  std::vector<HostPort> node_addresses_;
  std::string cluster_suffix_;  // file name suffix that identifies this cluster's backups
  // The names of all files in the backup folder, as listed before the last backup.
  std::vector<std::string> file_names_in_folder_;
  std::vector<std::string> cluster_backup_names_;        // file names of this cluster's backups
  HistorySummary history_;                               // of the node that is being tried
  std::map<std::string, detail::BackupOrigin> origins_;  // by the backup's name
  std::set<std::string> other_series_;  // suffixes whose feed this cluster does not continue
  std::optional<std::uint64_t> last_split_secs_;  // set if the cluster has several series
  // Archived PostgreSQL WAL older than the backup with this name has already been deleted.
  std::string wal_pruned_up_to_backup_;
  std::uint64_t feed_pruned_up_to_file_ = 0;
  std::chrono::seconds extra_backup_delay_{0};
  detail::SteadyClock::time_point next_extra_backup_at_;
  std::optional<FeedShipper> shipper_;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_BACKUP_SCHEDULE_HPP
