// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/new_cluster.hpp - writes records into a new data directory: a cluster of one node.
//
//   Record ──> SET, RPUSH, ... ──> an in-process node ──> DIR/restoring/ ── finish() ──> DIR/
//
// The node bootstraps a new cluster, like any node that starts in an empty directory. The result is
// the same as if clients had written the keys, so a restore needs no special storage format. The
// size limits for client requests are raised to their maximum.
//
// Guarantees: DIR is a valid data directory only after finish() has succeeded. After a failure, the
//             destructor removes the partial data. After a crash, a node refuses to start in DIR,
//             and the next create() removes the partial data.
// Memory:     512 MB, or half of the machine's memory if that is less; more for values above 60 MB.
// Threads:    every function blocks its caller. The node has threads of its own.
#ifndef SESHAT_ADD_ONS_CLI_NEW_CLUSTER_HPP
#define SESHAT_ADD_ONS_CLI_NEW_CLUSTER_HPP

#include <condition_variable>
#include <filesystem>
#include <future>
#include <mutex>
#include <thread>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/base/process.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/cluster/move_plans.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/server.hpp"

namespace seshat::cli {

struct NewClusterOptions {
  std::uint64_t node_id = 1;  // node id of the cluster's only node
  std::uint64_t shard_count = 1;
  bool is_database_0_unsharded = false;  // all of database 0 stays in one shard
  // Whether the cluster must support database numbers above 15, even if it has only one shard.
  bool has_databases_above_15 = false;
  bool has_sql = false;  // whether the restore includes an SQL database
};

namespace detail {

// Returns the settings of the in-process node that writes the data. The node opens no ports.
inline Settings in_process_node_settings(const NewClusterOptions& options,
                                         const std::filesystem::path& data_dir) {
  constexpr std::uint64_t kMaxMemoryMb = 512;
  Arguments arguments = {"--node.data_dir=" + data_dir.string(),
                         // This dummy address only lets the settings pass validation. It is cleared
                         // below.
                         "--node.client_addr=localhost:1", "--admin.http_addr=", "--node.threads=1",
                         "--limits.max_concurrent_client_connections=1"};
  const auto add_setting = [&](const char* key, std::uint64_t value) {
    arguments.push_back("--" + std::string(key) + "=" + std::to_string(value));
  };
  add_setting("node.id", options.node_id);
  add_setting("cluster.shards",
              std::max<std::uint64_t>(options.shard_count, options.has_databases_above_15 ? 2 : 1));
  add_setting("limits.max_steps_per_write", 100'000'000'000);
  add_setting("limits.min_free_disk_mb", 64);
  add_setting("cluster.move_mb_per_sec", 10'000);
  add_setting("limits.request_timeout_secs", 3600);  // long, so that a slow disk causes no timeout
  add_setting("storage.memory_mb", std::min(default_memory_mb(), kMaxMemoryMb));
  Settings settings = load_settings(arguments, {});
  // Use the highest possible size limits, so that data from any cluster fits. Set them after
  // load_settings(), which would reject them as too high for this node's memory.
  Config::Limits& limits = settings.config_result.config.limits;
  limits.max_key_size_bytes = 65'535;
  limits.max_value_size_bytes = 512 << 20;
  limits.max_request_size_bytes = backup::kMaxRecordSizeBytes;
  limits.max_memory_per_write_mb = 1024;
  settings.config_result.config.client.databases = kMaxDatabases;
  settings.config_result.config.client.accepts_unknown_commands_in_acl = true;  // of other add-ons
  settings.config_result.config.sql.is_restored_from_backup = options.has_sql;
  settings.config_result.config.node.client_addr.clear();
  settings.config_result.config.node.advertise_client_addr.clear();
  return settings;
}

// Rewrites a "disk full" error reply as advice for the user. Returns other errors unchanged.
inline std::string explain_write_error(const std::string& error, const Config::Limits& limits) {
  if (!error.starts_with("ERR disk full")) return error;
  return "its disk has less than " + std::to_string(limits.min_free_disk_mb) +
         " MB left, which a node needs to accept writes. Free some space, or name a directory on "
         "another disk";
}

// Returns the first error among the RESP `replies`, or an empty string if there is none.
inline std::string first_error_reply(std::string_view replies) {
  resp::ReplyParser parser;
  while (!replies.empty() && parser.parse(replies) == resp::Status::kComplete) {
    replies.remove_prefix(parser.consumed());
    const resp::Value reply = parser.take();
    if (const resp::Value* error = find_error(reply)) return error->text;
  }
  return {};
}

}  // namespace detail

// Writes backup records into a new data directory, which becomes a cluster of one node.
class NewClusterWriter final : public backup::RecordSink {
 public:
  // Creates and locks `data_dir`, which must be absent, empty, or left by an interrupted restore.
  [[nodiscard]] static Result<std::unique_ptr<NewClusterWriter>> create(
      const std::string& data_dir);
  // Starts the in-process node and waits until it is ready. Must be called before add().
  [[nodiscard]] Result<void> start_node_and_wait(const NewClusterOptions& options);
  ~NewClusterWriter() override {
    stop_node();
    std::error_code ignored;
    if (has_staging_dir_) std::filesystem::remove_all(staging_dir(), ignored);
    if (has_staging_dir_ && is_data_dir_new_) std::filesystem::remove(data_dir_, ignored);
  }
  NewClusterWriter(const NewClusterWriter&) = delete;
  NewClusterWriter& operator=(const NewClusterWriter&) = delete;

  // Returns the directory that holds the restored keys and SQL database until finish() moves them.
  [[nodiscard]] std::filesystem::path staging_dir() const { return data_dir_ / "restoring"; }
  [[nodiscard]] Result<void> add(const backup::Record& record) override;
  [[nodiscard]] Result<void> finish() override;
  // Sends one request, and waits for the reply, which may be an error reply.
  [[nodiscard]] Result<std::string> call(std::string request);
  // Moves the keys that it has into `shard_count` shards.
  [[nodiscard]] Result<void> reshard(std::uint64_t shard_count, bool is_database_0_unsharded);
  [[nodiscard]] Error write_error(const std::string& error) const {
    return Error{"the data could not be written to " + data_dir_.string() + ": " +
                 detail::explain_write_error(error, settings_.config_result.config.limits)};
  }

 private:
  static constexpr std::size_t kBatchSizeBytes = 1 << 20;
  static constexpr std::size_t kMaxBatchesInFlight = 4;
  static constexpr std::chrono::seconds kStartupReplyTimeout{30};

  explicit NewClusterWriter(std::filesystem::path data_dir) : data_dir_(std::move(data_dir)) {}
  [[nodiscard]] Result<void> create_staging_dir();
  // Opens the in-process node in the staging directory, and runs the node on a new thread.
  [[nodiscard]] Result<void> start_node(const NewClusterOptions& options) {
    settings_ = detail::in_process_node_settings(options, staging_dir() / "node");
    const ConfigLoadResult& config_result = settings_.config_result;
    if (!config_result.problems.empty()) return Error{config_result.problems.front().text()};
    const Logger logger(LogLevel::kError, config_result.config.log.format);
    auto server = open_server(config_result.config, settings_.credentials, logger, nullptr);
    if (!server) return server.error();
    server_ = *std::move(server);
    node_thread_ = std::thread([this] { run_node(); });
    return {};
  }
  // Runs the node on the calling thread until the node stops. Records an error if the stop was
  // unexpected.
  void run_node() {
    name_this_thread("seshat");
    const Result<void> run_result = server_->run();
    const std::lock_guard lock(mutex_);
    if (first_error_.empty() && !run_result) first_error_ = run_result.error().text;
    if (first_error_.empty() && !is_stopping_) first_error_ = "the node has stopped";
    state_changed_condition_.notify_all();
  }
  // Repeats a request until its reply contains `expected_text`.
  [[nodiscard]] Result<void> poll_until_reply_contains(const Words& words,
                                                       std::string_view expected_text);
  // Sends RESP requests to the in-process node without waiting for the replies. The first error is
  // stored in `first_error_`, unless `out` takes the replies.
  void send_batch(std::string requests, const std::shared_ptr<std::string>& out = nullptr) {
    {
      const std::lock_guard lock(mutex_);
      ++in_flight_batch_count_;
    }
    server_->execute(std::move(requests), [this, out](const std::string& replies) {
      std::string error = out ? "" : detail::first_error_reply(replies);
      const std::lock_guard lock(mutex_);
      if (out) *out = replies;
      --in_flight_batch_count_;
      if (first_error_.empty()) first_error_ = std::move(error);
      state_changed_condition_.notify_all();
    });
  }
  // Waits until at most `max_batch_count` are in flight. Fails if a write or the node has failed.
  [[nodiscard]] Result<void> wait_for_in_flight_batches(std::size_t max_batch_count) {
    std::unique_lock lock(mutex_);
    state_changed_condition_.wait(
        lock, [&] { return in_flight_batch_count_ <= max_batch_count || !first_error_.empty(); });
    if (first_error_.empty()) return {};
    return write_error(first_error_);
  }
  // Stops the node, and waits until all its data is on disk.
  void stop_node() {
    if (!node_thread_.joinable()) return;
    {
      const std::lock_guard lock(mutex_);
      is_stopping_ = true;
    }
    server_->stop();
    node_thread_.join();
    server_.reset();
  }
  // Moves the files from the staging directory into `data_dir_`. RocksDB's directory is moved last,
  // so that no node can run on a partial restore. A node refuses to start if it finds a staging
  // directory but no RocksDB directory.
  [[nodiscard]] Result<void> move_staged_files_into_place() {
    if (Result<void> chowned = backup::chown_to_directory_owner(data_dir_); !chowned)
      return chowned;
    std::error_code error;
    for (const std::filesystem::path staged_path :
         {"sql", "node/durable-mark", "node/snapshots", "node/rocksdb"}) {
      if (!std::filesystem::exists(staging_dir() / staged_path)) continue;
      std::filesystem::rename(staging_dir() / staged_path, data_dir_ / staged_path.filename(),
                              error);
      if (error) return Error{staging_dir().string() + " can't be moved: " + error.message()};
    }
    std::filesystem::remove_all(staging_dir(), error);
    has_staging_dir_ = false;
    if (Result<void> synced = backup::sync_directory(data_dir_); !synced) return synced;
    return backup::sync_directory(data_dir_ / "..");
  }

  const std::filesystem::path data_dir_;
  const bool is_data_dir_new_ = ::access(data_dir_.c_str(), F_OK) != 0;
  bool has_staging_dir_ = false;
  backup::FileHandle data_dir_lock_;  // holds an exclusive flock on `data_dir_`
  Settings settings_;
  std::unique_ptr<Server> server_;
  std::thread node_thread_;
  RestoreBatch pending_batch_;
  RestoreBatch rules_batch_;  // runs last, so that no quota or eviction affects the restore

  std::mutex mutex_;  // guards the members below
  std::condition_variable state_changed_condition_;
  std::size_t in_flight_batch_count_ = 0;
  std::string first_error_;  // the first error reply, or why the node has ended
  bool is_stopping_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Starting -----------------------------------------------------------------------------------

inline Result<std::unique_ptr<NewClusterWriter>> NewClusterWriter::create(
    const std::string& data_dir) {
  std::unique_ptr<NewClusterWriter> writer(new NewClusterWriter(data_dir));
  if (Result<void> created = writer->create_staging_dir(); !created) return created.error();
  return writer;
}

// Starts the in-process node and waits until it is ready. Then reshards the empty cluster if
// `options` asks for a layout that a new cluster can't start with, such as one shard with more than
// 16 databases.
inline Result<void> NewClusterWriter::start_node_and_wait(const NewClusterOptions& options) {
  Result<void> result = start_node(options);
  if (result)
    result = poll_until_reply_contains(
        {"INFO", "raft"}, "cluster_version:" + cluster_version_to_string(ClusterVersion::kNewest));
  if (result) result = poll_until_reply_contains({"DBSIZE"}, ":0\r\n");
  const bool needs_reshard =
      options.shard_count == 1 ? options.has_databases_above_15 : options.is_database_0_unsharded;
  if (!result || !needs_reshard) return result;
  return poll_until_reply_contains(
      {"SESHAT.RESHARD", std::to_string(options.shard_count), "KEEPDB0"},
      move_plans::kNothingToMoveMessage);
}

// Locks the data directory, checks that it is empty, and creates the staging directory in it.
// Ignores lost+found, because the data directory may be the root of a file system.
inline Result<void> NewClusterWriter::create_staging_dir() {
  std::error_code error;
  std::filesystem::create_directories(data_dir_, error);
  const std::string data_dir_text = data_dir_.string();
  if (error) return Error{data_dir_text + " can't be created: " + error.message()};
  data_dir_lock_ =
      backup::FileHandle(::open(data_dir_text.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (::flock(data_dir_lock_.fd(), LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK)
    return Error{data_dir_text + " is in use: another restore into it still runs"};
  if (std::filesystem::exists(staging_dir(), error) &&
      !std::filesystem::exists(data_dir_ / "rocksdb", error)) {
    for (const char* leftover : {"sql", "durable-mark", "snapshots", "LOCK", "restoring"})
      std::filesystem::remove_all(data_dir_ / leftover, error);
  }
  for (std::filesystem::directory_iterator entry(data_dir_, error), end; !error && entry != end;
       entry.increment(error)) {
    const std::string file_name = entry->path().filename().string();
    if (file_name == "lost+found") continue;
    std::string error_text = data_dir_text + " is not empty: it contains ";
    error_text.append(file_name).append(". Name an empty or new directory");
    return Error{std::move(error_text)};
  }
  if (error) return Error{data_dir_text + " can't be read: " + error.message()};
  restrict_permissions_to_owner(data_dir_.string());
  std::filesystem::create_directory(staging_dir(), error);
  if (error) return Error{staging_dir().string() + " can't be created: " + error.message()};
  has_staging_dir_ = true;
  return {};
}

inline Result<void> NewClusterWriter::poll_until_reply_contains(const Words& words,
                                                                std::string_view expected_text) {
  const auto deadline = std::chrono::steady_clock::now() + 10 * kStartupReplyTimeout;
  std::string request;
  resp::append_command(request, {"SESHAT.FORWARD"});
  resp::append_command(request, words);
  while (std::chrono::steady_clock::now() < deadline) {
    if (Result<void> wait_result = wait_for_in_flight_batches(0); !wait_result) return wait_result;
    const auto promise = std::make_shared<std::promise<std::string>>();
    std::future<std::string> reply = promise->get_future();
    server_->execute(request, [promise](const std::string& text) { promise->set_value(text); });
    if (reply.wait_for(kStartupReplyTimeout) == std::future_status::ready &&
        reply.get().find(expected_text) != std::string::npos)
      return {};
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  return Error{"the new cluster in " + data_dir_.string() + " does not start; check its disk"};
}

// ---- Writing ------------------------------------------------------------------------------------

// Adds a record to the current batch, and sends the batch when it is full. Batches normally run
// concurrently. But a batch that continues a collection waits for all earlier batches, so that the
// elements stay in order.
inline Result<void> NewClusterWriter::add(const backup::Record& record) {
  const std::uint64_t shard_count = settings_.config_result.config.cluster.shards;
  if (const std::uint32_t database_count = shard_count > 1 ? kMaxDatabases : kStandardDatabaseCount;
      record.database >= database_count) {
    return Error{"the data has keys in database " + std::to_string(record.database) +
                 ", but a cluster with " + format_shard_count(shard_count) + " has only " +
                 std::to_string(database_count) + ", from 0 on" +
                 (shard_count > 1 ? "" : ". Give it more with --shards")};
  }
  if (is_database_rule(record.type)) {
    rules_batch_.add(record);
    return {};
  }
  if (record.is_continuation() && pending_batch_.request_count() == 0) {
    if (Result<void> written = wait_for_in_flight_batches(0); !written) return written;
  }
  pending_batch_.add(record);
  if (pending_batch_.size_bytes() < kBatchSizeBytes) return {};
  send_batch(pending_batch_.take_encoded_requests());
  return wait_for_in_flight_batches(kMaxBatchesInFlight - 1);
}

inline Result<std::string> NewClusterWriter::call(std::string request) {
  const auto reply = std::make_shared<std::string>();
  send_batch(std::move(request), reply);
  if (Result<void> done = wait_for_in_flight_batches(0); !done) return done.error();
  return std::move(*reply);
}

inline Result<void> NewClusterWriter::reshard(std::uint64_t shard_count,
                                              bool is_database_0_unsharded) {
  const std::string count = std::to_string(shard_count);
  Words words = {"SESHAT.RESHARD", count, "FORCE"};
  if (is_database_0_unsharded) words.emplace_back("KEEPDB0");
  std::string request;
  resp::append_command(request, words);
  for (;; std::this_thread::sleep_for(std::chrono::milliseconds(10))) {
    const Result<std::string> reply = call(request);
    if (!reply) return reply.error();
    if (reply->find(move_plans::kNothingToMoveMessage) != std::string::npos) return {};
    if (reply->starts_with("-ERR"))
      return Error{"the keys can't be divided into " + count +
                   " shards: " + detail::first_error_reply(*reply) + ". Try --shards 1"};
  }
}

// ---- Finishing ----------------------------------------------------------------------------------

inline Result<void> NewClusterWriter::finish() {
  if (pending_batch_.request_count() != 0) send_batch(pending_batch_.take_encoded_requests());
  if (Result<void> written = wait_for_in_flight_batches(0); !written) return written;
  // INIT keeps the setting cluster.budgets from giving the restored keys another policy.
  std::string requests;
  resp::append_command(requests, {"SESHAT.BUDGET", "INIT", ""});
  send_batch(requests + rules_batch_.take_encoded_requests());
  if (Result<void> written = wait_for_in_flight_batches(0); !written) return written;
  stop_node();
  if (Result<void> stopped = wait_for_in_flight_batches(0); !stopped) return stopped;
  return move_staged_files_into_place();
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_NEW_CLUSTER_HPP
