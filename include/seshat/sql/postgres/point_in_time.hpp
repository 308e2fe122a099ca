// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/point_in_time.hpp - lets PostgreSQL replay the archive on a backup, up to a given time.
//
//   sql/restored.tar ── unpack, add WAL, recover to recovery_target_time, pack ──> sql/restored.tar
//
// Threads: every function blocks its caller.
#ifndef SESHAT_SQL_POSTGRES_POINT_IN_TIME_HPP
#define SESHAT_SQL_POSTGRES_POINT_IN_TIME_HPP

#include <fcntl.h>

#include <algorithm>
#include <cstdint>
#include <ctime>
#include <filesystem>
#include <string>
#include <vector>

#include "seshat/backup/sql_file.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/sql/postgres/copy_maker.hpp"
#include "seshat/sql/postgres/home.hpp"
#include "seshat/sql/postgres/installation.hpp"
#include "seshat/sql/postgres/program.hpp"
#include "seshat/sql/postgres/wal_files.hpp"

namespace seshat::postgres {

namespace detail {

// Each node's file has either the right byte or a zero.
[[nodiscard]] inline Result<void> merge_wal_file(const Home& home,
                                                 const std::filesystem::path& file) {
  const std::string name = std::string(kWalDirectory) + file.filename().string();
  const std::string added = contents_of(file.string());
  if (added.empty()) return Error{file.string() + " can't be read"};
  std::string bytes = home.read(name);
  if (bytes == added) return {};
  if (bytes.empty()) return home.write(name, added, Home::Sync::kNo);
  bytes.resize(std::max(bytes.size(), added.size()));
  std::ranges::transform(added, bytes, bytes.begin(),
                         [](char a, char b) { return b != 0 ? b : a; });
  return home.write(name, bytes, Home::Sync::kNo);
}

// See backup::kOriginName, and sql/postgres/archive.hpp.
[[nodiscard]] inline Result<void> add_archived_wal(const Home& home,
                                                   const std::filesystem::path& archive) {
  const std::string origin = home.read("data/" + std::string(backup::kOriginName));
  const std::vector<std::string_view> words = split(origin, " \n");
  if (words.size() != 2) return Error{"this backup is older than the archive: use a newer one"};
  const std::filesystem::path folder = archive / std::to_string(number_of(words[0]));
  const std::string first = segment_name(0, lsn_of(words[1])).substr(8);
  std::error_code error;
  for (std::filesystem::recursive_directory_iterator at(folder, error), end; !error && at != end;
       at.increment(error)) {
    const std::string name = at->path().filename().string();
    const bool is_needed =
        name.ends_with(".history") || (name.size() == 24 && name.substr(8) >= first);
    if (!is_needed || !at->is_regular_file(error) || at->is_symlink(error)) continue;
    if (Result<void> merged = merge_wal_file(home, at->path()); !merged) return merged;
  }
  if (!error) return {};
  return Error{folder.string() +
               ", the archive of this backup's database, can't be read: " + error.message()};
}

// Whether a time in PostgreSQL's log, such as "2027-01-31 13:05:00.5+00", is before this one.
[[nodiscard]] inline bool is_before(std::string_view logged, std::uint64_t ms_since_1970) {
  const auto secs = static_cast<std::time_t>(ms_since_1970 / 1000);
  std::tm parts{};
  std::string text(32, '\0');
  text.resize(std::strftime(text.data(), text.size(), "%F %T.", ::gmtime_r(&secs, &parts)));
  return logged < text + std::to_string(1000 + ms_since_1970 % 1000).substr(1);
}

// PostgreSQL looks into pg_wal when the restore_command fails. It notices a time before the backup
// only if a transaction has committed during the backup.
[[nodiscard]] inline Result<void> replay_until(const Home& home, const std::string& bin,
                                               const std::string& time, std::uint64_t taken_at_ms) {
  const std::string settings =
      "hot_standby = off\nfsync = off\nlog_line_prefix = ''\ntimezone = "
      "UTC\nmax_prepared_transactions = 1000\n"
      "restore_command = 'false'\nrecovery_target_action = promote\nrecovery_target_time = " +
      in_quotes(time) + "\n";
  Result<void> done = home.write("data/postgresql.conf", settings, Home::Sync::kNo);
  if (done) done = home.write("data/recovery.signal", {}, Home::Sync::kNo);
  if (!done) return done;
  std::string last_commit;
  bool is_too_early = false;
  const auto take = [&](std::string_view line) {
    constexpr std::string_view kLast = "LOG:  last completed transaction was at log time ";
    if (line.starts_with(kLast)) last_commit = line.substr(kLast.size());
    constexpr std::string_view kTarget = "LOG:  starting point-in-time recovery to ";
    if (line.starts_with(kTarget))
      is_too_early = is_before(line.substr(kTarget.size()), taken_at_ms);
  };
  done = run(
      home,
      {{bin + "/postgres", "--single", "-D", home.their_path("data"), "postgres"}, {}, -1, take},
      false);
  const auto says = [&](const char* part) {
    return !done && done.error().text.find(part) != std::string::npos;
  };
  if (says("recovery_target_time"))
    return Error{"--until " + time + ": write the time as '2027-01-31 14:05:00+01'"};
  if (is_too_early || says("before consistent recovery point"))
    return Error{"this backup was made after " + time + ": use an older one"};
  if (!says("before configured recovery target")) return done;
  return Error{"the archive ends or has a gap before " + time +
               (last_commit.empty() ? "" : "; its last commit is from " + last_commit) +
               ". Name an earlier time, or add the folders of other nodes"};
}

}  // namespace detail

// `data_dir` has the file of a backup, which this replaces. Of `config`, it uses archive_dir,
// postgres_dir and user.
[[nodiscard]] inline Result<void> recover_until(const std::string& data_dir,
                                                const Config::Sql& config, const std::string& time,
                                                std::uint64_t taken_at_ms) {
  const std::string file = data_dir + "/sql/" + std::string(backup::kRestoredSqlFile);
  const std::string scratch = data_dir + "/recovery";
  if (const auto made = Directory::open(scratch); !made) return made.error();
  const Result<Home> home = Home::open(scratch, config.user);
  if (!home) return home.error();
  if (::rename(file.c_str(), home->path(backup::kRestoredSqlFile).c_str()) != 0)
    return system_error(file + " can't be moved");
  if (Result<void> unpacked = unpack_backup(*home, "data", false); !unpacked) return unpacked;
  home->remove(backup::kRestoredSqlFile);
  const auto installation =
      find_installation(config.postgres_dir, detail::leading_number(home->read("data/PG_VERSION")));
  if (!installation) return installation.error();
  Result<void> done = detail::add_archived_wal(*home, config.archive_dir);
  if (done) done = detail::replay_until(*home, installation->bin, time, taken_at_ms);
  const FileHandle out(::open(file.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
  if (out.fd() < 0) return system_error(file + " can't be written");
  if (done)
    done =
        run(*home,
            {{tar_program(), "-c", "-f", "-", "-C", home->their_path("data"), "."}, {}, out.fd()},
            false);
  home->remove("data");
  if (done && !backup::sync_file(out.fd())) return system_error(file + " can't be synced");
  return done ? backup::sync_directory(data_dir + "/sql") : done;
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_POINT_IN_TIME_HPP
