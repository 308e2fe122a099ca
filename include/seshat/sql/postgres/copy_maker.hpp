// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/copy_maker.hpp - makes this node's copy of the database.
//
//   create   initdb, or the file that `seshat restore` of 1.0 has left
//   clone    pg_basebackup from the leader's server
//   rewind   pg_rewind on a duplicate: takes from the primary only what has changed since the fork
//
// The copy is made in sql/next, so an interruption leaves the old one as it was.
//
// The primary's files may contain changes whose WAL the log does not have yet. So a copy ends with a
// commit on the primary, and waits until the log has it. One connection lasts from the beginning until
// then, which proves that it was the same server all the time.
//
// Threads: a thread of its own does the work.
#ifndef SESHAT_SQL_POSTGRES_COPY_MAKER_HPP
#define SESHAT_SQL_POSTGRES_COPY_MAKER_HPP

#include <sys/stat.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <future>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/backup/sql_file.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/sql/group.hpp"
#include "seshat/sql/postgres.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/home.hpp"
#include "seshat/sql/postgres/installation.hpp"
#include "seshat/sql/postgres/program.hpp"
#include "seshat/sql/postgres/schema.hpp"
#include "seshat/sql/postgres/settings.hpp"
#include "seshat/sql/postgres/wal_files.hpp"

namespace seshat::postgres {

// Returns the command that makes the data directory `folder` from a backup on its standard input.
[[nodiscard]] inline std::vector<std::string> unpack_command(const Home& home,
                                                             const std::string& folder) {
  const char* tar = ::access("/usr/bin/tar", X_OK) == 0 ? "/usr/bin/tar" : "/bin/tar";
  return {tar, "-x", "-m", "-B", "--ignore-zeros", "-f", "-", "-C", home.child_path(folder)};
}

// Creates this node's copy of the PostgreSQL database, with initdb, pg_basebackup or pg_rewind.
class CopyMaker {
 public:
  using CopyMethod = sql::Postgres::CopyMethod;
  struct Environment {
    const Config::Sql& config;
    const Home& home;
    Installation installation;
    Logger logger;
    const sql::Group& group;
    std::uint64_t reserve_bytes;  // disk space that must stay free
  };

  CopyMaker(Environment environment, const sql::Postgres::CopyPlan& plan)
      : environment_(std::move(environment)),
        home_(environment_.home),
        plan_(plan),
        result_(std::async(std::launch::async, [this] {
          name_this_thread("seshat-copy");
          for (const char* leftover : {"next", "old"}) home_.remove(leftover);
          Result<Lsn> made = make_data_directory();
          if (!made) home_.remove("next");
          return made;
        })) {}
  ~CopyMaker() { cancel(); }  // the destructor of result_ then joins the thread
  CopyMaker(const CopyMaker&) = delete;
  CopyMaker& operator=(const CopyMaker&) = delete;

  void cancel() {
    const std::lock_guard lock(mutex_);
    is_cancelled_ = true;
    if (primary_) primary_->socket().close();
  }
  // Returns the WAL position that the new copy of the database has reached, or nullopt while
  // copying continues. The result can be taken only once.
  [[nodiscard]] std::optional<Result<Lsn>> take_result() {
    if (result_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return std::nullopt;
    return result_.get();
  }

 private:
  using Arguments = std::vector<std::string>;

  [[nodiscard]] Result<Lsn> make_data_directory() {
    const CopyMethod method = plan_.method;
    if (method == CopyMethod::kCreate) {
      const Result<void> made =
          home_.has(backup::kRestoredSqlFile) ? unpack_restored_backup() : create();
      for (const std::string_view name : {backup::kSqlTrailerName, backup::kWalOriginFileName})
        home_.remove("next/" + std::string(name));
      const Result<void> synced = made ? run("initdb", {"--sync-only", pgdata_option()}) : made;
      return synced ? Result<Lsn>(0) : synced.error();
    }
    if (Result<void> reached = connect_to_primary(); !reached) return reached.error();
    Result<Lsn> copied = method == CopyMethod::kRewind ? rewind() : clone();
    if (!copied && method == CopyMethod::kRewind && !is_cancelled_ && primary_->run("SELECT")) {
      environment_.logger.warn("clones the database, because it can't be rewound",
                               {{"reason", copied.error().text}});
      copied = clone();
    }
    if (!copied) return copied;
    if (Result<void> logged = plan_.from_replica ? fetch_wal() : await_wal_in_raft_log(); !logged)
      return logged.error();
    const Result<void> marked = home_.write("next/standby.signal", {}, Home::Sync::kYes);
    return marked ? copied : marked.error();
  }

  [[nodiscard]] std::string pgdata_option() const { return "--pgdata=" + home_.child_path("next"); }
  [[nodiscard]] std::string source_conninfo() const {
    return "host=" + in_quotes(home_.child_path()) +
           " port=" + std::to_string(static_cast<int>(Port::kPrimary)) +
           " dbname=postgres user=" + std::string(kAdmin);
  }
  // Runs `program` and logs its output. A relative name means one of PostgreSQL's programs. `input`
  // names the file for stdin, if any.
  [[nodiscard]] Result<void> run(const std::string& program, Arguments arguments,
                                 std::string input = {}) {
    arguments.insert(arguments.begin(), program.starts_with('/')
                                            ? program
                                            : environment_.installation.bin + "/" + program);
    const auto log = [&](std::string_view line) {
      environment_.logger.debug(program, {{"text", line}});
    };
    return postgres::run(home_, {std::move(arguments), std::move(input), -1, log}, is_cancelled_);
  }

  [[nodiscard]] Result<void> unpack_restored_backup() {
    home_.make_directory("next");
    return postgres::run(home_,
                         {unpack_command(home_, "next"), std::string(backup::kRestoredSqlFile)},
                         is_cancelled_);
  }

  // Creates a new database with initdb, and installs Seshat's schema. Uses the C collation, because
  // other collations could sort differently on another node and corrupt indexes.
  [[nodiscard]] Result<void> create() {
    Arguments arguments = {pgdata_option(), "--username=" + std::string(kAdmin),
                           "--auth=reject", "--encoding=UTF8",
                           "--locale=C",    "--data-checksums",
                           "--no-sync"};
#ifdef __linux__
    arguments.emplace_back("--lc-ctype=C.UTF-8");
#endif
    if (Result<void> made = run("initdb", std::move(arguments)); !made) return made;
    const std::string schema = schema_upgrade(0) + "\n";
    Result<void> done = run_script("template1", std::string(kCreateInitialRoles)
                                                    .append(kCreateRoles)
                                                    .append(schema)
                                                    .append(kCreateInitialDatabases)
                                                    .append(finish_cluster_upgrade_sql()));
    return done ? run_script("template0", schema) : done;
  }
  [[nodiscard]] Result<void> run_script(const std::string& database, const std::string& script) {
    if (Result<void> written = home_.write("script", script, Home::Sync::kNo); !written)
      return written;
    Result<void> done = run("postgres",
                            {"--single", "-D", home_.child_path("next"), "-F", "-j", "-c",
                             "exit_on_error=on", database},
                            "script");
    home_.remove("script");
    return done;
  }

  [[nodiscard]] Result<void> connect_to_primary() {
    Result<std::unique_ptr<Connection>> opened = Connection::open(home_, {Port::kPrimary});
    if (!opened) return Error{"the primary can't be reached: " + opened.error().text};
    {
      const std::lock_guard lock(mutex_);
      if (is_cancelled_) return Error{"it was cancelled"};
      primary_ = *std::move(opened);
    }
    if (plan_.from_replica) return {};
    const auto row = primary_->row(
        "SELECT pg_walfile_name(pg_current_wal_lsn()), pg_current_wal_flush_lsn()", 2);
    if (!row) return row.error();
    if (from_hex((*row)[0].substr(0, 8)) != plan_.timeline.number)
      return Error{"the primary has changed"};
    start_lsn_ = lsn_of((*row)[1]);
    return {};
  }

  // Waits until the Raft log has all WAL that the primary has written so far.
  [[nodiscard]] Result<void> await_wal_in_raft_log() {
    const Result<Lsn> end = primary_->commit_locally();
    if (!end) return end.error();
    for (;; std::this_thread::sleep_for(std::chrono::milliseconds(10))) {
      const sql::WalLog log = environment_.group.view().log;
      if (log.current() != plan_.timeline) return Error{"the primary has changed"};
      if (log.end >= *end) return {};
      if (Result<void> alive = primary_->run("SELECT"); !alive) return alive;
    }
  }

  // Copies the WAL files that the clone needs from the PostgreSQL standby on the Raft leader.
  // Streaming is not enough: a standby streams only the records that it has replayed, but the Raft
  // log may end in the middle of a record.
  [[nodiscard]] Result<void> fetch_wal() {
    const auto segment_suffix = [](Lsn position) {
      return in_quotes(segment_name(0, position).substr(8));
    };
    const auto names = primary_->query(
        "SELECT name FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{8}[.]history$' OR (name ~ "
        "'^[0-9A-F]{24}$' AND substr(name, 9) BETWEEN " +
        segment_suffix(first_needed_lsn()) + " AND " +
        segment_suffix(environment_.group.view().log.end) + ")");
    if (!names) return names.error();
    for (const Connection::Row& row : *names) {
      const Result<std::string> bytes = primary_->read_wal_file(row.at(0));
      if (!bytes || bytes->empty()) return Error{"the leader did not send the WAL file " + row[0]};
      if (Result<void> done = home_.write("next/pg_wal/" + row[0], *bytes, Home::Sync::kYes); !done)
        return done;
    }
    const auto is_replica = primary_->row("SELECT pg_is_in_recovery()");
    const bool is_same = is_replica && is_replica->front() == "t" &&
                         environment_.group.view().log.current() == plan_.timeline;
    return is_same ? Result<void>() : Error{"the primary has changed"};
  }

  [[nodiscard]] Result<void> ensure_disk_space() {
    const auto size = primary_->row("SELECT sum(pg_database_size(oid)) FROM pg_database");
    if (!size) return size.error();
    const std::uint64_t needed_bytes =
        number_of(size->front()) + 2 * kSegmentBytes + environment_.reserve_bytes;
    if (home_.free_bytes() >= needed_bytes) return {};
    if (!plan_.may_delete_old || home_.free_bytes() + home_.size_bytes("data") < needed_bytes) {
      return Error{"a new copy of the database and limits.min_free_disk_mb need " +
                   std::to_string(needed_bytes >> 20) +
                   " MB of free disk space: make room, or delete " + home_.name_of("data") +
                   " if it is stale"};
    }
    environment_.logger.warn(
        "deletes its stale copy of the database to make room; a majority has a current one");
    Result<void> moved = home_.rename("data", "old");
    home_.remove("old");
    return moved;
  }

  // Copies the folder "data" to "next". Some file systems share the blocks between the two.
  [[nodiscard]] Result<void> duplicate_data_directory() {
    if (home_.free_bytes() < home_.size_bytes("data") + environment_.reserve_bytes) {
      return Error{"the disk has no room for a duplicate"};
    }
    return run("/bin/cp", {"-Rp", home_.child_path("data"), home_.child_path("next")});
  }

  // Copies the source server's data into the directory "next" with pg_basebackup. Returns the WAL
  // position at which the copy ends.
  [[nodiscard]] Result<Lsn> clone() {
    home_.remove("next");
    if (Result<void> room = ensure_disk_space(); !room) return room.error();
    const Result<void> done =
        run("pg_basebackup", {pgdata_option(), "--dbname=" + source_conninfo(), "--checkpoint=fast",
                              plan_.from_replica ? "--wal-method=none" : "--wal-method=stream",
                              "--manifest-checksums=NONE"});
    if (!done) return done.error();
    const Lsn end = position_after(home_.read("next/backup_manifest"), "\"End-LSN\": \"");
    home_.remove("next/backup_manifest");
    return end;
  }

  // Runs pg_rewind on a duplicate of the old data directory. First forces a checkpoint on the
  // primary, so that pg_rewind sees the new timeline. Afterwards verifies that the copied WAL
  // reaches back far enough, which pg_rewind does not check.
  [[nodiscard]] Result<Lsn> rewind() {
    Result<void> done = duplicate_data_directory();
    home_.remove("next/postmaster.pid");
    if (done) done = write_settings(environment_.config, home_, "next");
    if (done) done = primary_->run("CHECKPOINT");
    if (done)
      done = run("pg_rewind", {"--target-pgdata=" + home_.child_path("next"),
                               "--source-server=" + source_conninfo()});
    if (!done) return done.error();
    const Lsn first = first_needed_lsn();
    const bool has_history = home_.has("next/pg_wal/" + history_name(plan_.timeline.number));
    if (first == 0 || !has_history ||
        !WalFiles(home_, "next/pg_wal/").covers(plan_.timeline.number, first, start_lsn_)) {
      return Error{"the primary does not have the WAL since the fork any more (wal_keep_size)"};
    }
    return start_lsn_;
  }
  // Returns the WAL position at which recovery of the new data directory starts.
  [[nodiscard]] Lsn first_needed_lsn() const {
    return position_after(home_.read("next/backup_label"), "START WAL LOCATION: ");
  }
  // Returns the WAL position that follows the last `label` in `text`, or 0 if there is no label.
  [[nodiscard]] static Lsn position_after(std::string_view text, std::string_view label) {
    const std::size_t at = text.rfind(label);
    return at == std::string_view::npos ? 0 : lsn_of(text.substr(at + label.size()));
  }

  const Environment environment_;
  const Home& home_;
  const sql::Postgres::CopyPlan plan_;
  Lsn start_lsn_ = 0;  // end of the primary's WAL when copying began
  std::mutex mutex_;   // guards changes of is_cancelled_ and primary_
  std::atomic<bool> is_cancelled_{false};
  std::unique_ptr<Connection> primary_;
  // The result of the thread that makes the copy.
  std::future<Result<Lsn>> result_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_COPY_MAKER_HPP
