// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/data_directory_builder.hpp - makes this node's copy of the database.
//
//   create   runs initdb
//   clone    runs pg_basebackup against the leader's server
//   rewind   runs pg_rewind on a duplicate of the old copy; it fetches only what has diverged
//
// The new copy is made in sql/next, so an interruption leaves the old copy intact.
//
// After copying, the builder waits until the Raft log has all of the primary's WAL. Otherwise the
// copy could contain changes that a failover later undoes. The builder keeps one connection to the
// primary open the whole time. A failover would break that connection, so it can't go unnoticed.
//
// Threads: a thread of its own does the work.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_DATA_DIRECTORY_BUILDER_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_DATA_DIRECTORY_BUILDER_HPP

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

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/installation.hpp"
#include "seshat/add_ons/sql/postgres/schema.hpp"
#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/postgres/subprocess.hpp"
#include "seshat/add_ons/sql/postgres/wal_files.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/config/keys.hpp"

namespace seshat::postgres {

// Returns the WAL position that follows the last `label` in `text`, or 0 if there is no label.
[[nodiscard]] inline Lsn parse_lsn_after_label(std::string_view text, std::string_view label) {
  const std::size_t label_offset = text.rfind(label);
  return label_offset == std::string_view::npos
             ? 0
             : parse_lsn(text.substr(label_offset + label.size()));
}
// Returns the WAL position at which recovery of the data directory `folder` starts.
[[nodiscard]] inline Lsn read_recovery_start_lsn(const Directory& home, const std::string& folder) {
  return parse_lsn_after_label(home.read_file_or_empty(folder + "/backup_label"),
                               "START WAL LOCATION: ");
}

// Creates this node's copy of the PostgreSQL database, with initdb, pg_basebackup or pg_rewind.
class DataDirectoryBuilder {
 public:
  using CopyMethod = sql::Postgres::CopyMethod;
  struct Environment {
    const Config::Sql& config;
    const PostgresHome& home;
    Installation installation;
    Logger logger;
    const sql::RaftGroup& group;
    std::uint64_t min_free_disk_bytes;  // disk space that must stay free
  };

  DataDirectoryBuilder(Environment environment, const sql::Postgres::CopyPlan& plan)
      : environment_(std::move(environment)),
        home_(environment_.home),
        copy_plan_(plan),
        build_result_(std::async(std::launch::async, [this] {
          name_this_thread("seshat-copy");
          for (const char* leftover : {"next", "old"}) home_.remove_all(leftover);
          Result<Lsn> result = make_data_directory();
          if (!result) home_.remove_all("next");
          return result;
        })) {}
  ~DataDirectoryBuilder() { cancel(); }  // the destructor of build_result_ then joins the thread
  DataDirectoryBuilder(const DataDirectoryBuilder&) = delete;
  DataDirectoryBuilder& operator=(const DataDirectoryBuilder&) = delete;

  void cancel() {
    const std::lock_guard lock(mutex_);
    is_cancelled_ = true;
    if (source_connection_) source_connection_->socket().close();
  }
  // Returns the WAL position that the new copy of the database has reached, or nullopt while
  // copying continues. The result can be taken only once.
  [[nodiscard]] std::optional<Result<Lsn>> take_result() {
    if (build_result_.wait_for(std::chrono::seconds(0)) != std::future_status::ready)
      return std::nullopt;
    return build_result_.get();
  }

 private:
  using Arguments = std::vector<std::string>;

  [[nodiscard]] Result<Lsn> make_data_directory() {
    const CopyMethod method = copy_plan_.method;
    if (method == CopyMethod::kCreate) {
      const Result<void> create_result = create_with_initdb();
      const Result<void> synced =
          create_result ? run_program("initdb", {"--sync-only", pgdata_option()}) : create_result;
      return synced ? Result<Lsn>(0) : synced.error();
    }
    if (Result<void> connected = connect_to_source(); !connected) return connected.error();
    Result<Lsn> end_lsn =
        method == CopyMethod::kRewind ? rewind_data_directory() : clone_with_basebackup();
    if (!end_lsn && method == CopyMethod::kRewind && !is_cancelled_ &&
        source_connection_->execute("SELECT")) {
      environment_.logger.warn("clones the database, because it can't be rewound",
                               {{"reason", end_lsn.error().text}});
      end_lsn = clone_with_basebackup();
    }
    if (!end_lsn) return end_lsn;
    if (Result<void> wal_result =
            copy_plan_.is_source_standby ? fetch_wal_from_standby() : await_wal_in_raft_log();
        !wal_result)
      return wal_result.error();
    const Result<void> written =
        home_.write_file_atomically("next/standby.signal", {}, PostgresHome::Sync::kYes);
    return written ? end_lsn : written.error();
  }

  [[nodiscard]] std::string pgdata_option() const {
    return "--pgdata=" + home_.path_for_subprocess("next");
  }
  [[nodiscard]] std::string source_conninfo() const {
    return "host=" + quote_sql(home_.path_for_subprocess()) +
           " port=" + std::to_string(static_cast<int>(UnixSocketPort::kPrimary)) +
           " dbname=postgres user=" + std::string(kSuperuserName);
  }
  // Runs `program` and logs its output. A relative name means one of PostgreSQL's programs. The
  // program reads its input from `stdin_file`, if given.
  [[nodiscard]] Result<void> run_program(const std::string& program, Arguments arguments,
                                         std::string stdin_file = {}) {
    arguments.insert(arguments.begin(), program.starts_with('/')
                                            ? program
                                            : environment_.installation.bin_dir + "/" + program);
    const auto log_output_line = [&](std::string_view line) {
      environment_.logger.debug(program, {{"text", line}});
    };
    return postgres::run_program(
        home_, {std::move(arguments), log_output_line, std::move(stdin_file)}, is_cancelled_);
  }

  // Creates a new database with initdb. Uses the C collation, because
  // other collations could sort differently on another node and corrupt indexes.
  [[nodiscard]] Result<void> create_with_initdb() {
    Arguments arguments = {pgdata_option(), "--username=" + std::string(kSuperuserName),
                           "--auth=reject", "--encoding=UTF8",
                           "--locale=C",    "--data-checksums",
                           "--no-sync"};
#ifdef __linux__
    arguments.emplace_back("--lc-ctype=C.UTF-8");
#endif
    if (Result<void> result = run_program("initdb", std::move(arguments)); !result) return result;
    if (Result<void> written =
            home_.write_file_atomically("script", kInitialSql, PostgresHome::Sync::kNo);
        !written)
      return written;
    Result<void> result = run_program("postgres",
                                      {"--single", "-D", home_.path_for_subprocess("next"), "-F",
                                       "-j", "-c", "exit_on_error=on", "postgres"},
                                      "script");
    home_.remove_all("script");
    return result;
  }

  [[nodiscard]] Result<void> connect_to_source() {
    Result<std::unique_ptr<Connection>> connection =
        Connection::open(home_, {UnixSocketPort::kPrimary});
    if (!connection) return Error{"the primary can't be reached: " + connection.error().text};
    {
      const std::lock_guard lock(mutex_);
      if (is_cancelled_) return Error{"it was cancelled"};
      source_connection_ = *std::move(connection);
    }
    if (copy_plan_.is_source_standby) return {};
    const auto row = source_connection_->query_row(
        "SELECT pg_walfile_name(pg_current_wal_lsn()), pg_current_wal_flush_lsn()", 2);
    if (!row) return row.error();
    if (parse_leading_hex((*row)[0].substr(0, 8)) != copy_plan_.timeline.number)
      return Error{"the primary has changed"};
    source_lsn_at_copy_start_ = parse_lsn((*row)[1]);
    return {};
  }

  // Waits until the Raft log has all WAL that the primary has written so far.
  [[nodiscard]] Result<void> await_wal_in_raft_log() {
    const Result<Lsn> flushed_lsn = source_connection_->flush_wal_locally();
    if (!flushed_lsn) return flushed_lsn.error();
    for (;; std::this_thread::sleep_for(std::chrono::milliseconds(10))) {
      const sql::WalMetadata wal_metadata = environment_.group.view().wal_metadata;
      if (wal_metadata.current_timeline() != copy_plan_.timeline)
        return Error{"the primary has changed"};
      if (wal_metadata.end_lsn >= *flushed_lsn) return {};
      if (Result<void> ping_result = source_connection_->execute("SELECT"); !ping_result)
        return ping_result;
    }
  }

  // Fetches the WAL for the cloned database from the PostgreSQL standby on the Raft leader. Copies
  // the files instead of streaming them. Streaming sends only complete WAL records, but the Raft
  // log may end in the middle of one.
  [[nodiscard]] Result<void> fetch_wal_from_standby() {
    const auto quoted_segment_suffix = [](Lsn position) {
      return quote_sql(segment_file_name(0, position).substr(8));
    };
    const auto wal_file_rows = source_connection_->query(
        "SELECT name FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{8}[.]history$' OR (name ~ "
        "'^[0-9A-F]{24}$' AND substr(name, 9) BETWEEN " +
        quoted_segment_suffix(read_recovery_start_lsn(home_, "next")) + " AND " +
        quoted_segment_suffix(environment_.group.view().wal_metadata.end_lsn) + ")");
    if (!wal_file_rows) return wal_file_rows.error();
    for (const Connection::Row& row : *wal_file_rows) {
      const Result<std::string> bytes = source_connection_->read_wal_file(row.at(0));
      if (!bytes || bytes->empty()) return Error{"the leader did not send the WAL file " + row[0]};
      if (Result<void> written = home_.write_file_atomically("next/pg_wal/" + row[0], *bytes,
                                                             PostgresHome::Sync::kYes);
          !written)
        return written;
    }
    const auto in_recovery_row = source_connection_->query_row("SELECT pg_is_in_recovery()");
    const bool is_source_unchanged =
        in_recovery_row && in_recovery_row->front() == "t" &&
        environment_.group.view().wal_metadata.current_timeline() == copy_plan_.timeline;
    return is_source_unchanged ? Result<void>() : Error{"the primary has changed"};
  }

  [[nodiscard]] Result<void> ensure_disk_space() {
    const auto size_row =
        source_connection_->query_row("SELECT sum(pg_database_size(oid)) FROM pg_database");
    if (!size_row) return size_row.error();
    const std::uint64_t needed_bytes = parse_uint_or_zero(size_row->front()) +
                                       2 * kWalSegmentBytes + environment_.min_free_disk_bytes;
    if (home_.free_disk_bytes() >= needed_bytes) return {};
    if (!copy_plan_.may_delete_old_data_dir ||
        home_.free_disk_bytes() + home_.disk_usage_bytes("data") < needed_bytes) {
      return Error{"a new copy of the database and limits.min_free_disk_mb need " +
                   std::to_string(needed_bytes >> 20) +
                   " MB of free disk space: make room, or delete " + home_.absolute_path("data") +
                   " if it is stale"};
    }
    environment_.logger.warn(
        "deletes its stale copy of the database to make room; a majority has a current one");
    Result<void> rename_result = home_.rename("data", "old");
    home_.remove_all("old");
    return rename_result;
  }

  // Copies the folder "data" to "next". Some file systems make this cheap with copy-on-write.
  [[nodiscard]] Result<void> duplicate_data_directory() {
    if (home_.free_disk_bytes() <
        home_.disk_usage_bytes("data") + environment_.min_free_disk_bytes) {
      return Error{"the disk has no room for a duplicate"};
    }
    return run_program(
        "/bin/cp", {"-Rp", home_.path_for_subprocess("data"), home_.path_for_subprocess("next")});
  }

  // Copies the source server's data into the directory "next" with pg_basebackup. Returns the WAL
  // position at which the copy ends.
  [[nodiscard]] Result<Lsn> clone_with_basebackup() {
    home_.remove_all("next");
    if (Result<void> space_check = ensure_disk_space(); !space_check) return space_check.error();
    const Result<void> result =
        run_program("pg_basebackup",
                    {pgdata_option(), "--dbname=" + source_conninfo(), "--checkpoint=fast",
                     copy_plan_.is_source_standby ? "--wal-method=none" : "--wal-method=stream",
                     "--manifest-checksums=NONE"});
    if (!result) return result.error();
    const Lsn end_lsn =
        parse_lsn_after_label(home_.read_file_or_empty("next/backup_manifest"), "\"End-LSN\": \"");
    home_.remove_all("next/backup_manifest");
    return end_lsn;
  }

  // Runs pg_rewind on a duplicate of the old data directory. First forces a checkpoint on the
  // primary, so that pg_rewind sees the new timeline. Afterwards, checks that the copy has all WAL
  // that its recovery needs. pg_rewind does not check this.
  [[nodiscard]] Result<Lsn> rewind_data_directory() {
    Result<void> result = duplicate_data_directory();
    home_.remove_all("next/postmaster.pid");
    if (result) result = write_config_files(environment_.config, home_, "next");
    if (result) result = source_connection_->execute("CHECKPOINT");
    if (result)
      result = run_program("pg_rewind", {"--target-pgdata=" + home_.path_for_subprocess("next"),
                                         "--source-server=" + source_conninfo()});
    if (!result) return result.error();
    const Lsn recovery_start_lsn = read_recovery_start_lsn(home_, "next");
    const bool has_history_file =
        home_.contains("next/pg_wal/" + history_file_name(copy_plan_.timeline.number));
    if (recovery_start_lsn == 0 || !has_history_file ||
        !WalFiles(home_, "next/pg_wal/")
             .has_all_segments(copy_plan_.timeline.number, recovery_start_lsn,
                               source_lsn_at_copy_start_)) {
      return Error{"the primary does not have the WAL since the fork any more (wal_keep_size)"};
    }
    return source_lsn_at_copy_start_;
  }

  const Environment environment_;
  const PostgresHome& home_;
  const sql::Postgres::CopyPlan copy_plan_;
  Lsn source_lsn_at_copy_start_ = 0;  // end of the primary's WAL when copying began
  std::mutex mutex_;                  // guards changes of is_cancelled_ and source_connection_
  std::atomic<bool> is_cancelled_{false};
  std::unique_ptr<Connection> source_connection_;
  // The result of the thread that makes the copy.
  std::future<Result<Lsn>> build_result_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_DATA_DIRECTORY_BUILDER_HPP
