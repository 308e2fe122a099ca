// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/feed/inspection.hpp - `seshat archive` for keys: checks the feed's archive, or searches it.
//
//   $ seshat archive /mnt/backups --flushes
//   2027-01-31T13:05:00.250000Z/1/48211  db 0  FLUSHALL
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_FEED_INSPECTION_HPP
#define SESHAT_ADD_ONS_CLI_FEED_INSPECTION_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <ostream>
#include <set>
#include <string>
#include <tuple>
#include <vector>

#include "seshat/add_ons/backup/rdb_value.hpp"
#include "seshat/add_ons/cli/backup_schedule.hpp"
#include "seshat/add_ons/feed/merge.hpp"
#include "seshat/kv.hpp"

namespace seshat::cli {

// The result of checking an archive, of keys or of SQL.
struct ArchiveReport {
  std::string restorable_ranges_text;  // lists the time ranges that the archive covers
  std::vector<std::string> problems;
};

namespace detail {

// Returns the regular backups in `folder` by their cluster suffix, oldest first.
inline Result<std::map<std::string, std::vector<std::string>>> list_backups_by_suffix(
    const std::string& folder) {
  const auto names = backup::list_folder(folder);
  if (!names) return names.error();
  std::map<std::string, std::vector<std::string>> backups;
  for (const std::string& name : *names) {
    if (const auto suffix = read_backup_cluster_suffix(folder, name))
      backups[*suffix].push_back(backup::join_path(folder, name));
  }
  return backups;
}

// Reads all changes that continue one backup. Returns the last file that it has found sound. A
// reported gap is no longer a problem once a backup follows it, as `newest_first_file` shows.
inline Result<std::uint64_t> check_feed_after(const std::string& location,
                                              backup::FeedFolder& folder,
                                              std::span<const std::uint64_t> files,
                                              std::uint64_t newest_first_file,
                                              ArchiveReport& report) {
  Result<backup::InputFile> file = backup::InputFile::open(location);
  const auto reader =
      file ? backup::Reader::open(std::bind_front(&backup::InputFile::read, &*file)) : file.error();
  if (!reader) return Error{location + ": " + reader.error().text};
  const backup::BackupInfo& info = (*reader)->info();
  if (info.feed_positions.empty()) return Error{location + " was made while the feed was off"};
  const auto index = feed::ArchiveIndex::build(folder, files, parse_first_feed_file(info.history),
                                               info.feed_positions, feed::kLatestMs);
  if (!index) return index.error();
  feed::FeedMerge merge(
      *index, [](auto, auto, const feed::Entry&) { return false; },
      [](const feed::Entry&) { return Result<void>(); });
  Result<void> read = merge.run(feed::kLatestMs);
  if (read) read = merge.visit_rest([](const feed::Entry&) {});
  if (!read) return read.error();
  const std::uint64_t until_ms = std::min(index->complete_until_ms, merge.complete_until_ms());
  report.restorable_ranges_text +=
      "  from " + format_iso_time_us(info.taken_at_ms * 1000) + " to " +
      format_iso_time_us(std::max(until_ms, info.taken_at_ms) * 1000) + "\n";
  if (merge.starved_at_ms() + feed::kMaxLagMs < index->complete_until_ms)
    report.problems.push_back(folder.location() + " lacks the last changes of a shard");
  if (index->is_gap_reported && newest_first_file > index->last_file) {
    report.restorable_ranges_text +=
        "  then a gap, which `seshat backup` has reported at the time\n";
  } else if (!index->gap.empty()) {
    report.problems.push_back("the archive has a gap: " + index->gap);
  }
  return index->gap.empty() && !files.empty() ? files.back() : index->last_file;
}

// A change that `seshat archive` lists.
struct FoundChange {
  std::uint64_t time_ms, shard, offset;
  std::string text;
  friend auto operator<=>(const FoundChange&, const FoundChange&) = default;
};

// Returns the command of `entry` that the user looks for, as text, or "".
inline std::string describe_match(const feed::Entry& entry, const Options& options) {
  for (const feed::Entry::Command& command : entry.commands) {
    const std::string name = to_upper(command.words[0].substr(0, 32));
    // The shard that decides a flush has it, too.
    const bool is_flush = name.starts_with("FLUSH") && entry.note("finish").empty();
    const bool changes_key =
        options.key_to_find && (name == "SWAPDB" || std::ranges::count(kv::keys_of(command.words),
                                                                       *options.key_to_find) != 0);
    if (!is_flush && !changes_key) continue;
    constexpr std::size_t kMaxWords = 6;
    std::string text =
        "db " + std::to_string(command.database) + "  " + escape_control_characters(name);
    for (std::size_t i = 1; i < std::min(command.words.size(), kMaxWords); ++i)
      text += " " + backup::quoted_key(command.words[i]);
    if (command.words.size() > kMaxWords) text += " ...";
    return entry.commands.size() == 1
               ? text
               : text + " (one of " + std::to_string(entry.commands.size()) + " commands)";
  }
  return {};
}

// Call it for the newest file first. `searched_from` has the lowest offset so far, by shard.
inline Result<void> search_file(const backup::FeedFolder& folder, std::uint64_t number,
                                const Options& options, std::size_t max_count,
                                std::set<FoundChange>& found,
                                std::map<std::uint64_t, std::uint64_t>& searched_from) {
  const Result<backup::FeedFileHeader> header = folder.read_header(number);
  if (!header) return header.error();
  bool has_gap = false;
  for (const backup::FeedSection& section : header->sections) {
    has_gap = section.end_offset() <
                  std::exchange(searched_from[section.start.shard], section.start.offset) ||
              has_gap;
    const Result<std::string> bytes = folder.read_section(section);
    if (!bytes) return bytes.error();
    std::string_view rest = std::string_view(*bytes).substr(section.overlap_bytes);
    for (feed::Entry entry{section.time_ms}; !rest.empty();) {
      const std::uint64_t offset = section.end_offset() - rest.size();
      if (!entry.take_from(rest)) return folder.damage_error(number);
      if (std::string text = describe_match(entry, options); !text.empty())
        found.insert({entry.time_ms, section.start.shard, offset, std::move(text)});
      if (found.size() > max_count) found.erase(found.begin());
    }
  }
  return has_gap ? Error{"the archive has a gap after " + folder.location_of(number)}
                 : Result<void>();
}

}  // namespace detail

inline constexpr std::string_view kArchiveRepairAdvice =
    "Put the file back if you can. Otherwise run `seshat backup --once --every 1s` with this "
    "folder. The running `seshat backup --feed` then makes a backup within a minute, from which "
    "later times can be restored. This check passes again when the older backups are deleted";

// Reads all archived changes that follow a backup in `backup_folder`. The text is empty if no
// backup was made with --feed.
[[nodiscard]] inline Result<ArchiveReport> check_feed_archive(const std::string& backup_folder) {
  const auto backups = detail::list_backups_by_suffix(backup_folder);
  if (!backups) return backups.error();
  ArchiveReport report;
  for (const auto& [suffix, locations] : *backups) {
    backup::FeedFolder folder(backup_folder, suffix);
    const Result<std::vector<std::uint64_t>> files = folder.list();
    if (!files) return files.error();
    std::optional<std::uint64_t> last_checked_file;
    const auto newest = detail::read_backup_origin(locations.back());
    for (const std::string& location : locations) {
      const Result<detail::BackupOrigin> origin = detail::read_backup_origin(location);
      if (!origin && !files->empty()) report.problems.push_back(origin.error().text);
      if (!origin || origin->first_feed_file == 0) continue;
      if (origin->first_feed_file <= last_checked_file) {
        if (!std::ranges::binary_search(*files, origin->first_feed_file))
          report.problems.push_back(location + " needs " +
                                    folder.location_of(origin->first_feed_file) +
                                    ", which is missing");
        continue;
      }
      if (!last_checked_file)
        report.restorable_ranges_text += "keys of cluster " + suffix.substr(1) + ":\n";
      const Result<std::uint64_t> last_file = detail::check_feed_after(
          location, folder, *files, newest ? newest->first_feed_file : 0, report);
      if (!last_file && std::ranges::count(report.problems, last_file.error().text) == 0)
        report.problems.push_back(last_file.error().text);
      last_checked_file = last_file ? *last_file : 0;
    }
  }
  return report;
}

// Prints the last changes that --flushes or --key asks for, the newest first. Returns their number.
[[nodiscard]] inline Result<std::size_t> search_feed_archive(const std::string& backup_folder,
                                                             const Options& options,
                                                             std::ostream& out, std::ostream& err) {
  constexpr std::size_t kMaxCount = 20;
  const auto backups = detail::list_backups_by_suffix(backup_folder);
  if (!backups) return backups.error();
  std::optional<std::size_t> count;
  for (const auto& [suffix, locations] : *backups) {
    backup::FeedFolder folder(backup_folder, suffix);
    Result<std::vector<std::uint64_t>> files = folder.list();
    if (!files) return files.error();
    if (files->empty()) continue;
    if (backups->size() > 1) out << "keys of cluster " << suffix.substr(1) << ":\n";
    std::ranges::reverse(*files);
    std::set<detail::FoundChange> printed;
    std::map<std::uint64_t, std::uint64_t> searched_from;
    for (std::span rest(*files); !rest.empty() && printed.size() < kMaxCount;) {
      const auto next = rest.first(std::min(rest.size(), folder.kFilesPerDownload));
      rest = rest.subspan(next.size());
      folder.forget_downloads();
      if (Result<void> downloaded = folder.download(next); !downloaded) return downloaded.error();
      std::set<detail::FoundChange> found;
      for (const std::uint64_t number : next) {
        if (const Result<void> searched =
                detail::search_file(folder, number, options, kMaxCount, found, searched_from);
            !searched)
          err << "seshat archive: " << searched.error().text << ", so this list may lack changes\n";
      }
      for (auto change = found.rbegin(); change != found.rend() && printed.size() < kMaxCount;
           ++change) {
        if (printed.insert(*change).second)
          out << format_iso_time_us(change->time_ms * 1000) << "/" << change->shard << "/"
              << change->offset << "  " << change->text << "\n"
              << std::flush;
      }
    }
    if (printed.size() == kMaxCount)
      err << "These are only the last " << kMaxCount << ". For older ones, use --until TIME.\n";
    count = count.value_or(0) + printed.size();
  }
  if (!count) return Error{backup_folder + " has no archive of `seshat backup --feed`"};
  return *count;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_FEED_INSPECTION_HPP
