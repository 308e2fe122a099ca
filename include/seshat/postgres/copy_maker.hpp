// seshat/postgres/copy_maker.hpp - makes this node's copy of the database.
//
//   create   initdb, or the files of `seshat restore`
//   clone    pg_basebackup from the primary
//   rewind   pg_rewind: takes from the primary only what has changed since the fork
//
// The primary's files may contain changes whose WAL the log does not have yet. So a copy ends with a
// commit on the primary. One connection lasts from the beginning until then, which proves that it was
// the same primary all the time.
//
// Threads: a thread of its own does the work.
#ifndef SESHAT_POSTGRES_COPY_MAKER_HPP
#define SESHAT_POSTGRES_COPY_MAKER_HPP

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
#include <utility>
#include <vector>

#include "seshat/backup/sql_file.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/postgres/connection.hpp"
#include "seshat/postgres/home.hpp"
#include "seshat/postgres/installation.hpp"
#include "seshat/postgres/program.hpp"
#include "seshat/postgres/schema.hpp"
#include "seshat/postgres/settings.hpp"
#include "seshat/postgres/wal_files.hpp"
#include "seshat/sql/postgres.hpp"

namespace seshat::postgres {

class CopyMaker {
 public:
  using Method = sql::Postgres::Method;
  struct Environment {
    const Config::Sql& config;
    const Home& home;
    Installation installation;
    Logger logger;
  };

  CopyMaker(Environment environment, Method method, std::uint32_t timeline)
      : environment_(std::move(environment)),
        home_(environment_.home),
        timeline_(timeline),
        result_(std::async(std::launch::async, [this, method] { return make(method); })) {}
  ~CopyMaker() { cancel(); }  // then result_ waits for the thread
  CopyMaker(const CopyMaker&) = delete;
  CopyMaker& operator=(const CopyMaker&) = delete;

  void cancel() {
    const std::lock_guard lock(mutex_);
    is_cancelled_ = true;
    if (primary_) primary_->socket().close();
  }
  // Once: the position up to which the copy has the WAL. nullopt: the work continues.
  [[nodiscard]] std::optional<Result<Lsn>> take_result() {
    if (result_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return std::nullopt;
    return result_.get();
  }

 private:
  using Arguments = std::vector<std::string>;

  [[nodiscard]] Result<Lsn> make(Method method) {
    name_this_thread("seshat-copy");
    if (method == Method::kCreate) {
      const Result<void> made = home_.has(backup::kRestoredSqlFile) ? restore() : create();
      const Result<void> synced = made ? run("initdb", {"--sync-only", data()}) : made;
      return synced ? Result<Lsn>(0) : synced.error();
    }
    if (Result<void> reached = reach_primary(); !reached) return reached.error();
    Result<Lsn> copied = method == Method::kRewind ? rewind() : clone();
    if (!copied && method == Method::kRewind && !is_cancelled_ && primary_->run("SELECT")) {
      environment_.logger.warn("clones the database, because it can't be rewound",
                               {{"reason", copied.error().text}});
      copied = clone();
    }
    if (!copied) return copied;
    if (Result<void> logged = primary_->await_log(); !logged) return logged.error();
    const Result<void> marked = home_.write("data/standby.signal", {}, Home::Sync::kYes);
    return marked ? copied : marked.error();
  }

  [[nodiscard]] std::string data() const { return "--pgdata=" + home_.their_path("data"); }
  [[nodiscard]] std::string source() const {
    return "host=" + in_quotes(home_.their_path()) +
           " port=" + std::to_string(static_cast<int>(Port::kPrimary)) +
           " dbname=postgres user=" + std::string(kAdmin);
  }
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

  // Another collation could sort differently on another node, and damage indexes.
  [[nodiscard]] Result<void> create() {
    home_.remove("data");
    Arguments arguments = {data(),          "--username=" + std::string(kAdmin),
                           "--auth=reject", "--encoding=UTF8",
                           "--locale=C",    "--data-checksums",
                           "--no-sync"};
#ifdef __linux__
    arguments.emplace_back("--lc-ctype=C.UTF-8");
#endif
    if (Result<void> made = run("initdb", std::move(arguments)); !made) return made;
    Result<void> done =
        run_script("template1", std::string(kRoles).append(kSchema).append(kDatabases));
    return done ? run_script("template0", std::string(kSchema)) : done;
  }
  [[nodiscard]] Result<void> run_script(const std::string& database, const std::string& script) {
    if (Result<void> written = home_.write("script", script, Home::Sync::kNo); !written)
      return written;
    Result<void> done = run("postgres",
                            {"--single", "-D", home_.their_path("data"), "-F", "-j", "-c",
                             "exit_on_error=on", database},
                            "script");
    home_.remove("script");
    return done;
  }

  [[nodiscard]] Result<void> restore() {
    home_.remove("data");
    ::mkdir(home_.path("data").c_str(), 0700);
    if (Result<void> given = home_.give_away("data"); !given) return given;
    const char* tar = ::access("/usr/bin/tar", X_OK) == 0 ? "/usr/bin/tar" : "/bin/tar";
    Result<void> done =
        run(tar, {"-x", "-m", "--ignore-zeros", "-f", "-", "-C", home_.their_path("data")},
            std::string(backup::kRestoredSqlFile));
    home_.remove("data/" + std::string(backup::kSealName));
    return done;
  }

  [[nodiscard]] Result<void> reach_primary() {
    Result<std::unique_ptr<Connection>> opened = Connection::open(home_, {Port::kPrimary});
    if (!opened) return Error{"the primary can't be reached: " + opened.error().text};
    {
      const std::lock_guard lock(mutex_);
      if (is_cancelled_) return Error{"it was cancelled"};
      primary_ = *std::move(opened);
    }
    const auto row = primary_->row(
        "SELECT pg_walfile_name(pg_current_wal_lsn()), pg_current_wal_flush_lsn()", 2);
    if (!row) return row.error();
    if (from_hex((*row)[0].substr(0, 8)) != timeline_) return Error{"the primary has changed"};
    began_at_ = lsn_of((*row)[1]);
    return {};
  }

  [[nodiscard]] Result<Lsn> clone() {
    home_.remove("data");
    const Result<void> done =
        run("pg_basebackup", {data(), "--dbname=" + source(), "--checkpoint=fast",
                              "--wal-method=stream", "--manifest-checksums=NONE"});
    if (!done) return done.error();
    const Lsn end = position_after(home_.read("data/backup_manifest"), "\"End-LSN\": \"");
    home_.remove("data/backup_manifest");
    return end;
  }

  // pg_rewind sees the new timeline only after a checkpoint. It copies the primary's WAL files, and
  // does not check that they reach back far enough.
  [[nodiscard]] Result<Lsn> rewind() {
    home_.remove("data/postmaster.pid");
    Result<void> done = write_settings(environment_.config, home_);
    if (done) done = primary_->run("CHECKPOINT");
    if (done)
      done = run("pg_rewind",
                 {"--target-pgdata=" + home_.their_path("data"), "--source-server=" + source()});
    if (!done) return done.error();
    const Lsn first = position_after(home_.read("data/backup_label"), "START WAL LOCATION: ");
    const bool has_history = home_.has(std::string(kWalDirectory) + history_name(timeline_));
    if (first == 0 || !has_history || !WalFiles(home_).covers(timeline_, first, began_at_)) {
      return Error{"the primary does not have the WAL since the fork any more (wal_keep_size)"};
    }
    return began_at_;
  }
  // 0: there is no such label.
  [[nodiscard]] static Lsn position_after(std::string_view text, std::string_view label) {
    const std::size_t at = text.rfind(label);
    return at == std::string_view::npos ? 0 : lsn_of(text.substr(at + label.size()));
  }

  const Environment environment_;
  const Home& home_;
  const std::uint32_t timeline_;
  Lsn began_at_ = 0;  // the end of the primary's WAL
  std::mutex mutex_;  // guards changes of the next two
  std::atomic<bool> is_cancelled_{false};
  std::unique_ptr<Connection> primary_;
  std::future<Result<Lsn>> result_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_POSTGRES_COPY_MAKER_HPP
