// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/archive.hpp - `seshat archive`: checks an archive and lists restorable times.
//
//   $ seshat archive /mnt/archive
//   history 7419283746: 3 folders
//     from 2027-01-30T02:00:07.012345Z to 2027-01-31T13:05:00.250000Z
//
// feed/inspection.hpp has the part for keys.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_ARCHIVE_HPP
#define SESHAT_ADD_ONS_CLI_ARCHIVE_HPP

#include <ostream>
#include <string>
#include <vector>

#include "seshat/add_ons/cli/feed/inspection.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/sql/postgres/archived_wal.hpp"
#include "seshat/base/calendar.hpp"
#include "seshat/config.hpp"

namespace seshat::cli {

namespace detail {

// Checks the archived WAL of one PostgreSQL cluster, in the directory `history_dir`. Adds the
// restorable time ranges, gaps and damaged files to `report`.
inline void check_wal_history(const std::string& history_dir,
                              postgres::WalArchiveReader& wal_reader, ArchiveReport& report) {
  for (auto first_record = wal_reader.find_record_after(0); first_record;) {
    std::uint64_t first_commit_at_us = 0;
    std::uint64_t last_commit_at_us = 0;
    sql::Lsn end_lsn = 0;
    for (auto record = first_record; record; record = wal_reader.read_record(end_lsn)) {
      if (first_commit_at_us == 0) first_commit_at_us = record->committed_at_us;
      last_commit_at_us = std::max(last_commit_at_us, record->committed_at_us);
      end_lsn = record->next_record_lsn;
    }
    report.restorable_ranges_text +=
        last_commit_at_us == 0 ? "  WAL without a commit\n"
                               : "  from " + format_iso_time_us(first_commit_at_us) + " to " +
                                     format_iso_time_us(last_commit_at_us) + "\n";
    for (const std::string& file : wal_reader.find_damaged_files(first_record->start_lsn, end_lsn))
      report.problems.push_back(file + " is damaged; a restore uses the copy of another node");
    if (wal_reader.has_wal_after(end_lsn))
      report.problems.push_back(history_dir + " has a gap: " + wal_reader.segment_name_at(end_lsn) +
                                " is missing or damaged in the folder of every node. Later times "
                                "need a backup from after the gap");
    first_record = wal_reader.find_record_after(end_lsn);
  }
}

}  // namespace detail

// Reads every WAL record in `directory` (an sql.archive_dir). Reports the restorable time ranges,
// gaps and damaged files.
[[nodiscard]] inline Result<ArchiveReport> check_archive(const std::string& directory) {
  const auto folder_names = backup::list_folder(directory);
  if (!folder_names) return folder_names.error();
  ArchiveReport report;
  for (const std::string& name : *folder_names) {
    if (name.find_first_not_of("0123456789-") != name.npos) continue;
    const std::string history_dir = backup::join_path(directory, name);
    const auto node_folders = postgres::list_node_archive_folders(history_dir);
    auto wal_reader =
        node_folders ? postgres::WalArchiveReader::open(*node_folders) : node_folders.error();
    if (!wal_reader) return wal_reader.error();
    report.restorable_ranges_text += "history " + name + ": " +
                                     std::to_string(node_folders->size()) +
                                     (node_folders->size() == 1 ? " folder\n" : " folders\n");
    const auto was_set_back = [](const std::string& folder) {
      const std::string refused_at = postgres::read_small_archive_file(folder + "/refused");
      return refused_at.empty()
                 ? ::access((folder + "/set-back").c_str(), F_OK) == 0
                 : refused_at == postgres::read_small_archive_file(folder + "/next-piece");
    };
    if (std::ranges::any_of(*node_folders, was_set_back))
      report.problems.push_back(history_dir +
                                " takes no more WAL, because the data directories were set back: "
                                "move it out of the archive, and then make a backup");
    if (!wal_reader->find_record_after(0))
      report.problems.push_back(history_dir + " has no readable WAL");
    detail::check_wal_history(history_dir, *wal_reader, report);
  }
  return report;
}

// Runs `seshat archive`, and returns the exit code. `arguments` is either the archive directory or
// node flags that set sql.archive_dir.
[[nodiscard]] inline int run_archive(const Options& options, std::ostream& out, std::ostream& err) {
  Arguments arguments = options.node_arguments;
  const auto report_error = [&](const std::string& message, int exit_code) {
    err << "seshat archive: " << message << "\n";
    return exit_code;
  };
  std::string directory;
  if (!arguments.empty() && !arguments[0].starts_with('-')) {
    directory = arguments[0];
    arguments.erase(arguments.begin());
  }
  const ConfigLoadResult config_result = load_config(arguments, options.environment);
  if (!config_result.problems.empty())
    return report_error(config_result.problems.front().text(), kBadUsage);
  if (directory.empty()) directory = config_result.config.sql.archive_dir;
  if (directory.empty())
    return report_error("name a directory or a URL, or a --config FILE with sql.archive_dir",
                        kBadUsage);
  if (options.finds_flushes || options.key_to_find) {
    const Result<std::size_t> count = search_feed_archive(directory, options, out, err);
    if (!count) return report_error(count.error().text, kRefused);
    if (*count == 0)
      return report_error("the archive has no such change; it may still lack the last seconds",
                          kRefused);
    err << "The newest change is first. To undo several, choose the lowest of them.\n"
        << "To restore the keys as they were just before one of these, give its first word to: "
           "seshat restore "
        << directory << " --data-dir DIR --before CHANGE\n"
        << "If the backups have SQL, add --without-sql, or --archive with its WAL archive.\n";
    return kDone;
  }
  Result<ArchiveReport> report = check_feed_archive(directory);
  const Result<ArchiveReport> wal =
      backup::is_url(directory) ? ArchiveReport{} : check_archive(directory);
  if (!report || !wal) return report_error((report ? wal : report).error().text, kRefused);
  if (report->restorable_ranges_text.empty() && wal->restorable_ranges_text.empty())
    return report_error(
        directory +
            " has no WAL, and no backup of `seshat backup --feed` from which changes could be "
            "restored: it is the wrong directory, or nothing has been written to it yet",
        kRefused);
  out << report->restorable_ranges_text << wal->restorable_ranges_text;
  if (!wal->restorable_ranges_text.empty())
    out << "A backup from within such a range can be restored to any later time in it.\n";
  if (!report->problems.empty()) report->problems.back().append(". ") += kArchiveRepairAdvice;
  std::ranges::copy(wal->problems, std::back_inserter(report->problems));
  for (const std::string& problem : report->problems) out << "PROBLEM: " << problem << "\n";
  return report->problems.empty() ? kDone : kRefused;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_ARCHIVE_HPP
