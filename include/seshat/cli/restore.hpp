// SPDX-License-Identifier: Apache-2.0
// seshat/cli/restore.hpp - `seshat restore`: makes a cluster from a backup.
//
//   FILE ── is it complete and undamaged? ──> backup::Source ──┬──> a new data directory
//                                                              └──> a running cluster
//
// The whole file is read before anything is written, and again while it is copied.
//
// Threads: every function blocks its caller. NewCluster's node has threads of its own.
#ifndef SESHAT_CLI_RESTORE_HPP
#define SESHAT_CLI_RESTORE_HPP

#include <algorithm>
#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <future>
#include <memory>
#include <mutex>
#include <ostream>
#include <string>
#include <string_view>
#include <system_error>
#include <thread>
#include <utility>

#include "seshat/backup/disk_file.hpp"
#include "seshat/backup/record.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/process.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/cli/backup.hpp"
#include "seshat/cli/client.hpp"
#include "seshat/cli/running_cluster.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/cli/table.hpp"
#include "seshat/cluster/move_plans.hpp"
#include "seshat/config.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/resp.hpp"
#include "seshat/server.hpp"
#include "seshat/sql/postgres/point_in_time.hpp"

namespace seshat::cli {

// ---- A new data directory: a cluster of one node ------------------------------------------------

//   Record ──> SET, RPUSH, ... ──> a node inside this program ──> DIR/restoring/ ── finish() ──> DIR/
//
// The node founds a new cluster, as a node in an empty directory does. So the result is the same as
// if clients had written the keys, and needs no format of its own.
//
// Guarantees: DIR is a valid data directory only after finish() has succeeded. Otherwise, the
//             destructor empties it; after a crash, `seshat` refuses it.
// Memory:     512 MB, or half of the machine's memory if that is less; more for values above 60 MB.

struct NewClusterOptions {
  std::string data_dir;  // absent or empty
  std::uint64_t id = 1;  // of its only node
  backup::Contents contents;
  std::uint64_t shards = 1;
  bool keeps_database_0 = false;
};

namespace detail {

// The settings of the node that writes the data. It has no ports.
inline Settings new_cluster_settings(const NewClusterOptions& options,
                                     const std::filesystem::path& data_dir) {
  constexpr std::uint64_t kMemoryMb = 512;
  constexpr std::uint64_t kOverheadBytes = 1024;
  const Config::Limits usual;
  const std::uint64_t key_bytes =
      std::max<std::uint64_t>(usual.max_key_size_bytes, options.contents.longest_key_bytes);
  const std::uint64_t value_bytes =
      std::max<std::uint64_t>(usual.max_value_size_bytes, options.contents.longest_value_bytes);
  const std::uint64_t needed_bytes =
      std::max<std::uint64_t>(key_bytes + value_bytes, options.contents.longest_library_bytes);
  const std::uint64_t request_bytes =
      std::max(usual.max_request_size_bytes, needed_bytes + kOverheadBytes);
  const std::uint64_t memory_mb = std::max(std::min(default_memory_mb(), kMemoryMb),
                                           (kCopiesOfRequest * request_bytes >> 20) + 1);
  Arguments arguments = {"--node.data_dir=" + data_dir.string(),
                         "--node.client_addr=localhost:1",  // must be valid; removed below
                         "--admin.http_addr=", "--node.threads=1",
                         "--limits.max_concurrent_client_connections=1"};
  const auto set = [&](const char* key, std::uint64_t value) {
    arguments.push_back("--" + std::string(key) + "=" + std::to_string(value));
  };
  set("node.id", options.id);
  set("cluster.shards", options.shards);
  set("client.databases", options.contents.highest_database + 1);
  set("limits.max_key_size_bytes", key_bytes);
  set("limits.max_value_size_bytes", value_bytes);
  set("limits.max_request_size_bytes", request_bytes);
  set("limits.request_timeout_secs", 3600);  // a slow disk is no reason to fail
  set("storage.memory_mb", memory_mb);
  Settings settings = load_settings(arguments, {});
  settings.line.config.node.client_addr.clear();
  settings.line.config.node.advertise_client_addr.clear();
  return settings;
}

// What an error reply of the node means to somebody who restores a backup.
inline std::string explained(const std::string& error, const Config::Limits& limits) {
  if (!error.starts_with("ERR disk full")) return error;
  return "its disk has less than " + std::to_string(limits.min_free_disk_mb) +
         " MB left, which a node needs to accept writes. Free some space, or name a directory on "
         "another disk";
}

// The first error among `replies`; empty: there is none.
inline std::string first_error(std::string_view replies) {
  resp::ReplyParser parser;
  while (!replies.empty() && parser.parse(replies) == resp::Status::kComplete) {
    replies.remove_prefix(parser.consumed());
    const resp::Value reply = parser.take();
    if (const resp::Value* error = find_error(reply)) return error->text;
  }
  return {};
}

}  // namespace detail

class NewCluster final : public backup::Sink {
 public:
  [[nodiscard]] static Result<std::unique_ptr<NewCluster>> make(const NewClusterOptions& options);
  ~NewCluster() override {
    stop();
    std::error_code ignored;
    if (has_place_) std::filesystem::remove_all(place(), ignored);
  }
  NewCluster(const NewCluster&) = delete;
  NewCluster& operator=(const NewCluster&) = delete;

  // Until finish(), the data directory is here.
  [[nodiscard]] std::filesystem::path place() const { return data_dir_ / "restoring"; }
  [[nodiscard]] Result<void> add(const backup::Record& record) override;
  [[nodiscard]] Result<void> finish() override;

 private:
  static constexpr std::size_t kBatchSizeBytes = 1 << 20;
  static constexpr std::size_t kMaxBatches = 4;  // that wait for their replies
  static constexpr std::chrono::seconds kStartTimeout{30};

  explicit NewCluster(std::filesystem::path data_dir) : data_dir_(std::move(data_dir)) {}
  [[nodiscard]] Result<void> create_place();
  [[nodiscard]] Result<void> start(const NewClusterOptions& options) {
    settings_ = detail::new_cluster_settings(options, place());
    const CommandLine& line = settings_.line;
    if (!line.problems.empty()) return Error{line.problems.front().text()};
    const Logger logger(LogLevel::kError, line.config.log.format);
    auto server = open_server(line.config, settings_.credentials, logger, nullptr);
    if (!server) return server.error();
    server_ = *std::move(server);
    thread_ = std::thread([this] { run(); });
    return {};
  }
  void run() {
    name_this_thread("seshat");
    const Result<void> ended = server_->run();
    const std::lock_guard lock(mutex_);
    if (problem_.empty() && !ended) problem_ = ended.error().text;
    if (problem_.empty() && !is_stopping_) problem_ = "the node has stopped";
    changed_.notify_all();
  }
  [[nodiscard]] Result<void> await_leader();
  [[nodiscard]] Result<void> keep_database_0(std::uint64_t shards);
  void send(std::string requests) {
    {
      const std::lock_guard lock(mutex_);
      ++waiting_batches_;
    }
    server_->execute(std::move(requests), [this](const std::string& replies) {
      std::string error = detail::first_error(replies);
      const std::lock_guard lock(mutex_);
      --waiting_batches_;
      if (problem_.empty()) problem_ = std::move(error);
      changed_.notify_all();
    });
  }
  // Waits until at most `count` batches wait for their replies.
  [[nodiscard]] Result<void> await_batches(std::size_t count) {
    std::unique_lock lock(mutex_);
    changed_.wait(lock, [&] { return waiting_batches_ <= count || !problem_.empty(); });
    if (problem_.empty()) return {};
    return Error{"the data could not be written to " + data_dir_.string() + ": " +
                 detail::explained(problem_, settings_.line.config.limits)};
  }
  // Returns when everything is on disk.
  void stop() {
    if (!thread_.joinable()) return;
    {
      const std::lock_guard lock(mutex_);
      is_stopping_ = true;
    }
    server_->stop();
    thread_.join();
    server_.reset();
  }
  // The database comes last, because a data directory without it is refused.
  [[nodiscard]] Result<void> move_into_place() {
    std::error_code error;
    for (const char* name : {"durable-mark", "snapshots", "sql", "rocksdb"}) {
      if (!std::filesystem::exists(place() / name)) continue;
      std::filesystem::rename(place() / name, data_dir_ / name, error);
      if (error) return Error{place().string() + " can't be moved: " + error.message()};
    }
    std::filesystem::remove_all(place(), error);
    has_place_ = false;
    if (Result<void> given = backup::give_to_owner(data_dir_); !given) return given;
    if (Result<void> synced = backup::sync_directory(data_dir_); !synced) return synced;
    return backup::sync_directory(data_dir_ / "..");
  }

  const std::filesystem::path data_dir_;
  bool has_place_ = false;
  Settings settings_;
  std::unique_ptr<Server> server_;
  std::thread thread_;
  WriteRequests requests_;

  std::mutex mutex_;  // guards the members below
  std::condition_variable changed_;
  std::size_t waiting_batches_ = 0;
  std::string problem_;  // the first error reply, or why the node has ended
  bool is_stopping_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Starting -----------------------------------------------------------------------------------

inline Result<std::unique_ptr<NewCluster>> NewCluster::make(const NewClusterOptions& options) {
  const RoutingTable routing(founding_map(static_cast<std::uint32_t>(options.shards)));
  if (options.contents.highest_database >= routing.databases()) {
    return Error{"the data has keys in database " +
                 std::to_string(options.contents.highest_database) + ", but a cluster with " +
                 shards_text(options.shards) + " has only " + std::to_string(routing.databases()) +
                 ", from 0 on" +
                 (routing.databases() == kMaxDatabases ? "" : ". Give it more with --shards") +
                 "; nothing was written"};
  }
  std::unique_ptr<NewCluster> cluster(new NewCluster(options.data_dir));
  if (Result<void> created = cluster->create_place(); !created) return created.error();
  if (Result<void> started = cluster->start(options); !started) return started.error();
  if (Result<void> ready = cluster->await_leader(); !ready) return ready.error();
  if (!options.keeps_database_0) return cluster;
  if (Result<void> kept = cluster->keep_database_0(options.shards); !kept) return kept.error();
  return cluster;
}

// The directory may be the root of a file system, which has a lost+found.
inline Result<void> NewCluster::create_place() {
  std::error_code error;
  std::filesystem::create_directories(data_dir_, error);
  const std::string name = data_dir_.string();
  if (error) return Error{name + " can't be created: " + error.message()};
  for (std::filesystem::directory_iterator at(data_dir_, error), end; !error && at != end;
       at.increment(error)) {
    const std::string found = at->path().filename().string();
    if (found == "lost+found") continue;
    if (found == place().filename()) {
      return Error{
          name + " contains an interrupted restore, or one that still runs. If none runs, delete " +
          place().string() + " and try again"};
    }
    std::string text = name + " is not empty: it contains ";
    text.append(found).append(". Name an empty or new directory; nothing was written");
    return Error{std::move(text)};
  }
  if (error) return Error{name + " can't be read: " + error.message()};
  keep_private(data_dir_.string());
  std::filesystem::create_directory(place(), error);
  if (error) return Error{place().string() + " can't be created: " + error.message()};
  has_place_ = true;
  return {};
}

// The only member of a cluster leads after a moment.
inline Result<void> NewCluster::await_leader() {
  const auto give_up = std::chrono::steady_clock::now() + kStartTimeout;
  for (;;) {
    std::string request;
    resp::append_command(request, {"SESHAT.FORWARD"});  // so that DBSIZE asks all shards
    resp::append_command(request, {"DBSIZE"});
    send(std::move(request));
    Result<void> done = await_batches(0);
    if (done || std::chrono::steady_clock::now() > give_up) return done;
    {
      const std::lock_guard lock(mutex_);
      if (!problem_.starts_with("CLUSTERDOWN")) return done;
      problem_.clear();
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
}

// The shards are still empty, so this is quick.
inline Result<void> NewCluster::keep_database_0(std::uint64_t shards) {
  const auto give_up = std::chrono::steady_clock::now() + 10 * kStartTimeout;
  std::string request;
  resp::append_command(request, {"SESHAT.RESHARD", std::to_string(shards), "KEEPDB0"});
  while (std::chrono::steady_clock::now() < give_up) {
    const auto promise = std::make_shared<std::promise<std::string>>();
    std::future<std::string> reply = promise->get_future();
    server_->execute(request, [promise](const std::string& text) { promise->set_value(text); });
    if (reply.wait_for(kStartTimeout) != std::future_status::ready) break;
    if (reply.get().find(move_plans::kNothingToMove) != std::string::npos) return {};
    std::this_thread::sleep_for(std::chrono::milliseconds(20));
  }
  return Error{"database 0 could not be put into one shard; try --shards 1"};
}

// ---- Writing ------------------------------------------------------------------------------------

// Batches may run at the same time, so a key that continues in the next one must wait for its
// beginning.
inline Result<void> NewCluster::add(const backup::Record& record) {
  if (record.continues() && requests_.count() == 0) {
    if (Result<void> written = await_batches(0); !written) return written;
  }
  requests_.add(record);
  if (requests_.size_bytes() < kBatchSizeBytes) return {};
  send(requests_.take());
  return await_batches(kMaxBatches - 1);
}

// ---- Finishing ----------------------------------------------------------------------------------

inline Result<void> NewCluster::finish() {
  if (requests_.count() != 0) send(requests_.take());
  if (Result<void> written = await_batches(0); !written) return written;
  stop();
  if (Result<void> stopped = await_batches(0); !stopped) return stopped;
  return move_into_place();
}

// ---- The subcommand -----------------------------------------------------------------------------

namespace detail {

// Follows "restored 5 keys". A node with a new data directory does not run yet.
inline std::string next_step(const Options& options) {
  if (options.into_cluster) return {};
  return "; start the node with your settings, or with: seshat --data-dir " + options.data_dir +
         (options.id == 1 ? "" : " --id " + std::to_string(options.id));
}

inline Answer copy_to(const Options& options, backup::InputFile& file, backup::Sink& sink,
                      std::ostream& err) {
  const auto source = open_source(options, file);
  if (!source) return refusal(file.name() + ": " + source.error().text);
  Progress progress(err);
  const Result<std::uint64_t> copied = backup::copy(**source, sink, show_position(file, progress));
  return copied ? Answer{kDone} : refusal(copied.error().text);
}

inline Answer restore_into_cluster(const Options& options, backup::InputFile& file,
                                   const backup::Contents& contents, std::ostream& err) {
  // A wrong address or password does not get better with time.
  std::unique_ptr<Client> client;
  if (Answer reached = connect(options, client); reached.code != kDone) return reached;
  RunningCluster cluster(options, err);
  if (Result<void> ready = cluster.prepare(contents); !ready) return refusal(ready.error().text);
  Answer answer = copy_to(options, file, cluster, err);
  if (answer.code != kDone && cluster.has_written()) {
    answer.code = kUnderWay;
    answer.problem += ". Some keys were written: repeat the command with --force to write all";
  }
  return answer;
}

inline Answer restore(const Options& options, std::ostream& err, BackupSummary& summary) {
  Result<backup::InputFile> file = backup::InputFile::open(options.argument);
  if (!file) return refusal(file.error().text);
  const Result<backup::Contents> contents = examine(options, *file, err, summary);
  if (!contents) return refusal(contents.error().text + "; nothing was written");
  if (contents->highest_database >= backup::kDatabases) {
    return refusal(file->name() + " has keys in database " +
                   std::to_string(contents->highest_database) + ", but a cluster has only " +
                   std::to_string(backup::kDatabases) + ", from 0 on; nothing was written");
  }
  if (options.into_cluster) {
    std::error_code ignored;
    if (std::filesystem::exists(options.argument + std::string(backup::kSqlSuffix), ignored)) {
      err << "seshat: --into restores only the keys; the SQL database needs --data-dir DIR\n";
    }
    return restore_into_cluster(options, *file, *contents, err);
  }
  const std::uint64_t shards =
      options.shards != 0 ? options.shards
                          : std::clamp<std::uint64_t>(summary.info.shards.size(), 1, kMaxShards);
  auto cluster = NewCluster::make({options.data_dir, options.id, *contents, shards,
                                   summary.info.keeps_database_0 && shards > 1});
  if (!cluster) return refusal(cluster.error().text);
  const auto sql_bytes = read_sql_backup(options.argument, summary.info, (*cluster)->place());
  if (!sql_bytes) return refusal(sql_bytes.error().text + "; nothing was written");
  summary.sql_size_bytes = *sql_bytes;
  if (!options.until.empty()) {
    const Result<void> recovered =
        *sql_bytes == 0 ? Error{"--until needs a backup with an SQL database"}
                        : postgres::recover_until((*cluster)->place(), options.sql, options.until,
                                                  summary.info.taken_at_ms);
    if (!recovered) return refusal(recovered.error().text + "; nothing was written");
  }
  return copy_to(options, *file, **cluster, err);
}

}  // namespace detail

// Runs `seshat restore`, and returns the exit code.
[[nodiscard]] inline int restore(const Options& options, std::ostream& out, std::ostream& err) {
  BackupSummary summary;
  const detail::Answer answer = detail::restore(options, err, summary);
  if (answer.code == kDone && !options.json) {
    const bool has_sql = summary.sql_size_bytes != 0;
    out << "restored " << count_text(summary.key_count) << " keys"
        << (has_sql ? " and the SQL database" : "")
        << (options.until.empty() ? "" : " as of " + options.until) << " from " << summary.file
        << detail::next_step(options) << (has_sql ? " --sql.enabled true" : "") << "\n"
        << std::flush;
    return kDone;
  }
  return detail::report(options, answer, summary, out, err);
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_RESTORE_HPP
