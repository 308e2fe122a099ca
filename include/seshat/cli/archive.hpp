// SPDX-License-Identifier: Apache-2.0
// seshat/cli/archive.hpp - `seshat archive`: checks the WAL archive and lists restorable times.
//
//   $ seshat archive /mnt/archive
//   history 7419283746: 3 folders
//     from 2027-01-30T02:00:07.012345Z to 2027-01-31T13:05:00.250000Z
//
// Threads: every function blocks its caller.
#ifndef SESHAT_CLI_ARCHIVE_HPP
#define SESHAT_CLI_ARCHIVE_HPP

#include <ostream>
#include <string>
#include <vector>

#include "seshat/base/calendar.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/config.hpp"
#include "seshat/sql/postgres/archived_wal.hpp"

namespace seshat::cli {

// The result of checking a WAL archive with check_archive().
struct ArchiveReport {
  std::string restorable_ranges_text;  // lists the time ranges that the archived WAL covers
  std::vector<std::string> problems;
};

namespace detail {

// Checks the archived WAL of one PostgreSQL cluster, in the directory `history_dir`. Adds the
// restorable time ranges, gaps and damaged files to `report`.
inline void check_wal_history(const std::string& history_dir, postgres::WalArchiveReader& wal,
                              ArchiveReport& report) {
  for (auto first = wal.find_record_after(0); first;) {
    std::uint64_t from_us = 0;
    std::uint64_t to_us = 0;
    sql::Lsn end = 0;
    for (auto record = first; record; record = wal.read_record(end)) {
      if (from_us == 0) from_us = record->committed_at_us;
      to_us = std::max(to_us, record->committed_at_us);
      end = record->next;
    }
    report.restorable_ranges_text +=
        to_us == 0 ? "  WAL without a commit\n"
                   : "  from " + format_iso_time(from_us) + " to " + format_iso_time(to_us) + "\n";
    for (const std::string& file : wal.damaged_files(first->begin, end))
      report.problems.push_back(file + " is damaged; a restore uses the copy of another node");
    if (wal.has_wal_after(end))
      report.problems.push_back(history_dir + " has a gap: " + wal.segment_name_at(end) +
                                " is missing or damaged in the folder of every node. Later times "
                                "need a backup from after the gap");
    first = wal.find_record_after(end);
  }
}

}  // namespace detail

// Reads every WAL record in `directory` (an sql.archive_dir). Reports the restorable time ranges,
// gaps and damaged files.
[[nodiscard]] inline Result<ArchiveReport> check_archive(const std::string& directory) {
  const auto names = backup::list_folder(directory);
  if (!names) return names.error();
  ArchiveReport report;
  for (const std::string& name : *names) {
    if (name.find_first_not_of("0123456789-") != name.npos) continue;
    const std::string history_dir = backup::join_path(directory, name);
    const auto folders = postgres::list_node_archive_folders(history_dir);
    auto wal = folders ? postgres::WalArchiveReader::open(*folders) : folders.error();
    if (!wal) return wal.error();
    report.restorable_ranges_text += "history " + name + ": " + std::to_string(folders->size()) +
                                     (folders->size() == 1 ? " folder\n" : " folders\n");
    if (!wal->find_record_after(0)) report.problems.push_back(history_dir + " has no readable WAL");
    detail::check_wal_history(history_dir, *wal, report);
  }
  return report;
}

// Runs `seshat archive`, and returns the exit code. `arguments` is either the archive directory or
// node flags that set sql.archive_dir.
[[nodiscard]] inline int run_archive(Arguments arguments, const Environment& environment,
                                     std::ostream& out, std::ostream& err) {
  const auto refuse = [&](const std::string& why, int code) {
    err << "seshat archive: " << why << "\n";
    return code;
  };
  if (!arguments.empty() && !arguments[0].starts_with('-'))
    arguments.insert(arguments.begin(), "--sql.archive_dir");
  const CommandLine line = parse_command_line(arguments, environment);
  const std::string& directory = line.config.sql.archive_dir;
  if (!line.problems.empty()) return refuse(line.problems.front().text(), kBadUsage);
  if (directory.empty() || backup::is_url(directory))
    return refuse("name a directory, or a --config FILE with sql.archive_dir", kBadUsage);
  const Result<ArchiveReport> report = check_archive(directory);
  if (!report) return refuse(report.error().text, kRefused);
  if (report->restorable_ranges_text.empty())
    return refuse(directory +
                      " has no WAL: it is not the directory of sql.archive_dir, or no node has "
                      "written to it yet",
                  kRefused);
  out << report->restorable_ranges_text
      << "A backup from within such a range can be restored to any later time in it.\n";
  for (const std::string& problem : report->problems) out << "PROBLEM: " << problem << "\n";
  return report->problems.empty() ? kDone : kRefused;
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_ARCHIVE_HPP
