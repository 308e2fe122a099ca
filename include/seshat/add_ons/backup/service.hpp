// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/service.hpp - the backups that clients are reading from this node.
//
//   begin_backup()        waits until this node has applied all acknowledged writes, then takes a
//                         snapshot of each shard with Storage::open_point_in_time_view()
//   read_next_records()   returns the next 256 kB or so of records (backup/record.hpp); users and
//                         function libraries come first
//   end_backup()          releases the snapshots
//
// Writes are paused while the snapshots are taken, so that all shards show the same moment
// (node/coordinator.hpp). If the pause times out before the last snapshot, the backup restarts.
//
// If this node has no replica of a shard, the shard's leader takes the snapshot and sends the data.
//
// The client requests one chunk at a time, so data does not pile up here if the client is slow.
// A low-priority thread reads the rows, so that a backup does not delay other clients' requests.
//
// Bounds:  at most kMaxConcurrentBackups backups run at a time. A backup ends if its client is idle
//          for kClientIdleTimeoutMs. While a backup runs, RocksDB keeps the old versions of
//          overwritten rows.
// Threads: the event loop makes every call.
// Needs:   backup/record.hpp, kv/keyspace.hpp, store/storage.hpp, base/thread_pool.hpp.
#ifndef SESHAT_ADD_ONS_BACKUP_SERVICE_HPP
#define SESHAT_ADD_ONS_BACKUP_SERVICE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <iterator>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/dumps.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/backup/source.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/collections/collection.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/error_codes.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/commands/encodings.hpp"
#include "seshat/kv/function_store.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/node/coordinator.hpp"
#include "seshat/node/environment.hpp"
#include "seshat/store/storage.hpp"
#include "seshat/version.hpp"

namespace seshat {

// Converts a snapshot of a group's data into backup records, one chunk at a time. Only one thread
// at a time may use the object.
class BackupRecordReader {
 public:
  explicit BackupRecordReader(std::shared_ptr<const OrderedMap> snapshot,
                              bool with_functions = true)
      : snapshot_(std::move(snapshot)), includes_functions_(with_functions) {}

  // Reads the snapshot's index, term, key count and time of the last write (0 if there was none).
  [[nodiscard]] Result<backup::BackupInfo> load_snapshot_info() {
    const Result<AppliedState> state = detail::read_applied_state(*snapshot_, kAppliedStateRowKey);
    if (!state) return Error{"ERR storage failure: " + state.error().text};
    if (state->is_replica_dropped) return Error{"ERR a replica was just moved away; try again"};
    last_write_time_ms_ = state->time_ms;
    databases_ = state->databases;
    if (!read_ownership(*snapshot_, key_ownership_)) return Error{"ERR storage failure"};
    backup::BackupInfo info;
    info.last_included_index = state->applied_index.value;
    info.last_included_term = state->applied_term.value;
    info.taken_at_ms = state->time_ms;
    info.key_count = state->key_count;
    if (const Feed& feed = state->rules.feed; feed.is_on()) {
      info.feed_positions = {{0, feed.id, feed.end_offset}};
      // An import may yet extend the life of an expired key, and the feed then needs that key.
      if (state->is_importing) last_write_time_ms_ = 0;
    }
    databases_.for_each([&](std::uint32_t database, const DatabaseState& database_state) {
      if (database >= kStandardDatabaseCount && database_state.key_count != 0)
        info.has_databases_above_15 = true;
    });
    return info;
  }
  // Returns whether the snapshot is consistent enough for a backup. With several shards,
  // `write_pause_transaction_id` is the transaction that blocks writes to all of them. That
  // transaction must still be open in the snapshot. With one shard, the id is empty, and the shard
  // must own all keys. Call load_snapshot_info() first.
  [[nodiscard]] bool is_snapshot_consistent(TransactionId write_pause_transaction_id) const {
    std::string row;
    if (write_pause_transaction_id == TransactionId{})
      return key_ownership_.unowned_keys.empty() && !key_ownership_.are_keys_closed;
    return snapshot_->get(transaction_row_key(write_pause_transaction_id), row) == Lookup::kFound;
  }
  // Makes read_next_chunk() also return the ACL users.
  void include_acl_users() { must_load_acl_users_ = true; }

  // Returns about `target_bytes` of encoded backup records, and at least one record if any are
  // left. Skips keys that had expired by the time of the snapshot's last write.
  [[nodiscard]] Result<std::string> read_next_chunk(std::size_t target_bytes) {
    std::string records;
    bool is_damaged =
        (std::exchange(must_send_rules_, false) && !append_database_rules(records)) ||
        !append_user_records(target_bytes, records) ||
        (includes_functions_ && !append_function_library_records(target_bytes, records));
    bool has_more_rows = false;
    std::string_view unsupported_type;
    const std::string end_row_key(1, kDatabaseValueRowPrefix + 1);
    const Lookup lookup = snapshot_->scan(
        next_row_key_, end_row_key, [&](std::string_view row_key, std::string_view encoded_value) {
          const auto pause_scan_here = [&] {
            next_row_key_ = row_key;
            has_more_rows = true;
            return false;
          };
          if (records.size() >= target_bytes) return pause_scan_here();
          const Result<StoredValue> value = codec::decode_stored_value(encoded_value);
          const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row_key);
          is_damaged = is_damaged || !value || !key_parts;
          if (is_damaged) return false;
          if (has_expired(*value, last_write_time_ms_)) return true;
          const std::optional<std::uint32_t> database =
              databases_.find_by_storage_number(key_parts->storage_number);
          if (!database) return true;  // the row's database was flushed
          if (key_ownership_.unowned_keys.contains(
                  slot_or_database_of(*database, slot_of(key_parts->key))))
            return true;
          const auto type = has_field_expiry_times(*value) ? backup::RecordType::kExpiringHash
                                                           : backup_record_type_of(value->type);
          if (!type) unsupported_type = value_type_name(value->type);
          if (!type) return false;
          const backup::Record record{*database, *type, key_parts->key, value->data,
                                      value->expires_at_ms};
          if (!backup::is_collection(*type)) {
            is_damaged = !append_string_record(record, value->type, records);
            return !is_damaged;
          }
          while (records.size() < target_bytes) {
            const Result<bool> has_more_elements =
                append_collection_record(record, value->type, records);
            is_damaged = !has_more_elements;
            if (is_damaged) return false;
            if (!*has_more_elements) return true;
          }
          return pause_scan_here();
        });
    if (lookup != Lookup::kFound || is_damaged) {
      return Error{
          "ERR storage failure: some data of this node can't be read; back up another node"};
    }
    if (!unsupported_type.empty()) {
      return Error{"ERR this version of seshat can't back up values of type " +
                   std::string(unsupported_type) +
                   ": delete them, or copy the data directory of a stopped node"};
    }
    if (!has_more_rows) next_row_key_ = end_row_key;
    return records;
  }

 private:
  // Appends a record for each budget and event stream. Returns false on a read error.
  [[nodiscard]] bool append_database_rules(std::string& records) const {
    std::string row;
    AppliedState state;
    const Lookup lookup = read_applied_state(*snapshot_, row, state);
    for (const DatabaseBudget& budget : state.rules.budgets)
      backup::append_record({budget.database, backup::RecordType::kBudget, name_of(budget.policy),
                             std::to_string(budget.max_bytes)},
                            records);
    for (const EventStream& stream : state.rules.event_streams)
      backup::append_record({stream.database, backup::RecordType::kEventStream, stream.key,
                             format_each_key_event_class(stream.event_classes) + " " +
                                 std::to_string(stream.max_length)},
                            records);
    return lookup == Lookup::kFound || lookup == Lookup::kAbsent;
  }
  // Appends a record per remaining ACL user, up to `target_bytes`. Returns false on a read error.
  [[nodiscard]] bool append_user_records(std::size_t target_bytes, std::string& records) {
    if (std::exchange(must_load_acl_users_, false)) {
      UserChangeQueue stored_users;
      if (!load_stored_users(*snapshot_, stored_users)) return false;
      stored_users.publish();
      unsent_acl_users_ = stored_users.take_changes();
    }
    while (!unsent_acl_users_.users.empty() && records.size() < target_bytes) {
      const auto user = unsent_acl_users_.users.extract(unsent_acl_users_.users.begin());
      backup::append_record({0, backup::RecordType::kUser, user.key(),
                             join_strings(acl::rules_of(*user.mapped()), "\n")},
                            records);
    }
    return true;
  }

  // Appends the remaining function libraries, up to `target_bytes`. Returns false on a read error.
  [[nodiscard]] bool append_function_library_records(std::size_t target_bytes,
                                                     std::string& records) {
    std::vector<FunctionLibrary> libraries;
    const Lookup lookup = read_libraries(*snapshot_, libraries);
    if (lookup == Lookup::kAbsent) return true;
    for (; next_function_library_index_ < libraries.size() && records.size() < target_bytes;
         ++next_function_library_index_) {
      std::string code;
      const std::string& sha1 = libraries[next_function_library_index_].sha1;
      if (read_library_code(*snapshot_, sha1, code) != Lookup::kFound) return false;
      backup::append_record({0, backup::RecordType::kLibrary, {}, code}, records);
    }
    return lookup == Lookup::kFound;
  }
  // Appends the backup record of a string key to `records`. `record.value` must be the string in
  // its storage format. Returns false on a read error.
  [[nodiscard]] bool append_string_record(backup::Record record, ValueType type,
                                          std::string& records) const {
    collections::String stored_string(*snapshot_, record.value, type == ValueType::kPagedString);
    if (stored_string.is_paged() && try_append_sparse_record(record, records)) return true;
    record.value = stored_string.read(0, stored_string.size());
    backup::append_record(record, records);
    return stored_string.read_status() == Lookup::kFound;
  }
  // Appends only the stored pages of a paged string. Returns false, and appends nothing, if they
  // make up half of the string, or can't be read.
  [[nodiscard]] bool try_append_sparse_record(backup::Record record, std::string& records) const {
    const auto header = collections::decode_tree_header(record.value);
    if (!header) return false;
    const std::uint64_t max_bytes = header->root.count / 2;
    const std::string prefix = row_key_prefix(collections::kPageRowPrefix, header->id);
    std::string value;
    append_varint(value, header->root.count);
    const Lookup lookup = snapshot_->scan(
        prefix, prefix + '\xff', [&](std::string_view row_key, std::string_view page) {
          const std::size_t zero_count = page.find_first_not_of('\0');
          if (zero_count == page.npos) return true;
          append_varint(value, read_big_endian(row_key.substr(prefix.size())) *
                                       collections::String::kPageBytes +
                                   zero_count);
          append_length_prefixed(page.substr(zero_count), value);
          return value.size() < max_bytes;
        });
    if (lookup != Lookup::kFound || value.size() >= max_bytes) return false;
    record.type = backup::RecordType::kSparseString;
    record.value = value;
    backup::append_record(record, records);
    return true;
  }

  // Appends one backup record with the next items of a stream.
  // Returns whether the stream needs more records.
  [[nodiscard]] Result<bool> append_stream_record(backup::Record record, std::string& records) {
    collections::Stream stream(*snapshot_, record.value);
    std::string value;
    backup::append_elements_header(next_element_index_, stream.length(), value);
    next_element_index_ =
        stream_items::visit_backup_items(stream, next_element_index_, [&](std::string_view item) {
          backup::append_element(record.type, {item}, value);
          return value.size() < backup::kTargetRecordSizeBytes;
        });
    if (stream.failed()) return Error{"a page can't be read"};
    record.value = value;
    backup::append_record(record, records);
    return next_element_index_ != 0;
  }
  // Appends one backup record with the next elements of a collection. `record.value` must be the
  // collection in its storage format. Returns whether more elements remain.
  [[nodiscard]] Result<bool> append_collection_record(backup::Record record, ValueType type,
                                                      std::string& records) {
    if (type == ValueType::kStream) return append_stream_record(record, records);
    collections::Collection collection(*snapshot_, record.value,
                                       collections::element_order_of(type));
    std::optional<Hash> hash;  // the backup includes expired fields and their expiry times
    if (record.type == backup::RecordType::kExpiringHash) hash.emplace(*snapshot_, record.value, 0);
    const std::uint64_t element_count = collection.size();
    std::string value;
    backup::append_elements_header(next_element_index_, element_count, value);
    collection.visit(next_element_index_, element_count - next_element_index_,
                     collections::Direction::kForward, [&](const collections::Element& element) {
                       backup::append_element(record.type,
                                              hash ? field_to_backup_element(*hash, element)
                                                   : to_backup_element(type, element),
                                              value);
                       ++next_element_index_;
                       return value.size() < backup::kTargetRecordSizeBytes;
                     });
    if (collection.failed() || (hash && hash->failed())) return Error{"a page can't be read"};
    record.value = value;
    backup::append_record(record, records);
    if (next_element_index_ < element_count) return true;
    next_element_index_ = 0;
    return false;
  }

  std::shared_ptr<const OrderedMap> snapshot_;
  const bool includes_functions_;
  bool must_send_rules_ = includes_functions_;  // every shard has them, too
  bool must_load_acl_users_ = false;
  ChangedUsers unsent_acl_users_;  // users that read_next_chunk() has not returned yet
  std::uint64_t last_write_time_ms_ = 0;
  DatabaseStates databases_;
  // The shard's record of which keys it owns. The backup skips all other keys.
  Ownership key_ownership_;
  std::size_t next_function_library_index_ = 0;
  std::string next_row_key_{kValueRowPrefix};
  std::uint64_t next_element_index_ = 0;  // position within the collection at `next_row_key_`
};

// An RPC request or reply for backing up shards that are on another node. The values of Kind are
// part of the protocol and must never change.
struct BackupStep {
  enum class Kind : std::uint8_t { kBegin = 1, kRead = 2, kKeepAlive = 3, kEnd = 4 };
  Kind kind = Kind::kBegin;
  std::uint64_t id = 0;
  std::vector<GroupId> shards = {};  // in a kBegin request: the shards to take snapshots of
  // The next four fields are set only in replies.
  std::string error_text = {};  // error text; empty on success
  std::vector<backup::ShardLogPosition> shard_log_positions = {};
  std::uint64_t key_count = 0;
  std::string chunk = {};  // the next chunk of backup records
  // In a kBegin request: the transaction that blocks writes.
  TransactionId write_pause_transaction_id = {};
  std::vector<backup::FeedPosition> feed_positions = {};  // in the reply to kBegin
};

// Manages the backups that clients are reading from this node.
class BackupService {
 public:
  static constexpr std::size_t kMaxConcurrentBackups = 2;
  // The maximum number of backups on other nodes that may read this node's shards at the same time.
  static constexpr std::size_t kMaxBackupsServedToPeers = 64;
  // A backup ends if its client requests nothing for this long.
  static constexpr std::uint64_t kClientIdleTimeoutMs = 60'000;
  static constexpr std::size_t kChunkSizeBytes = 256 << 10;

  struct Environment {
    Storage& storage;
    const NodeClock& clock;
    // Runs a function on the event loop. Any thread may call it.
    std::function<void(std::function<void()>)> post;
    // Calls the waiter once this node has applied all writes acknowledged before the call.
    std::function<void(GroupId, Waiter&)> notify_when_caught_up;
    std::function<std::string(GroupId, Refusal)> format_refusal_error;
    std::function<std::string()> cluster_id;
    // Returns the leader of a group that has no replica here.
    std::function<std::optional<Leadership>(GroupId)> find_remote_leader = [](GroupId) {
      return std::nullopt;
    };
    std::function<void(NodeId, const std::string& request, Waiter&)> send_rpc = {};
    const RoutingTable& routing = default_instance<RoutingTable>();
    TransactionCoordinator* coordinator = nullptr;  // blocks writes while shard snapshots are taken
  };
  using StartCallback = std::function<void(Result<StartedBackup>)>;
  using ReadCallback = std::function<void(Result<std::string>)>;

  explicit BackupService(Environment environment) : environment_(std::move(environment)) {}
  BackupService(const BackupService&) = delete;
  BackupService& operator=(const BackupService&) = delete;

  void begin_backup(const StartCallback& done) {
    if (is_stopping_) return done(Error{"ERR this node is stopping; back up another node"});
    if (!environment_.routing.has_shard_map())
      return done(Error{environment_.format_refusal_error(kFirstDataGroup, Refusal::kNotLeader)});
    if (starting_backup_count_ + active_backups_.size() - count_backups_served_to_peers() >=
        kMaxConcurrentBackups) {
      return done(
          Error{"ERR busy: " + std::to_string(kMaxConcurrentBackups) +
                " backups are being read from this node; wait for them, or ask another node"});
    }
    begin_backup_attempt(done, 1, environment_.clock.now_ms());
  }
  void begin_backup_of_groups(const std::vector<GroupId>& groups, const StartCallback& done,
                              TransactionId write_pause_transaction_id = {}) {
    const std::uint64_t id = ++last_backup_id_;
    ActiveBackup& job = active_backups_.try_emplace(id, *this, id, done).first->second;
    job.write_pause_transaction_id = write_pause_transaction_id;
    job.first_shard_has_keys = environment_.routing.find_group(kFirstDataGroup)->owns_keys();
    std::map<NodeId, std::vector<GroupId>> shards_by_leader;
    for (const GroupId group : groups) {
      const std::optional<Leadership> remote_leadership = environment_.find_remote_leader(group);
      if (remote_leadership) shards_by_leader[remote_leadership->leader].push_back(group);
      if (!remote_leadership) job.local_groups.emplace_back(job, group);
    }
    // The extra 1 keeps the count above zero until all requests are sent, even if some complete
    // immediately.
    job.pending_start_step_count = job.local_groups.size() + shards_by_leader.size() + 1;
    for (const auto& [node, shards] : shards_by_leader) begin_remote_backup(node, shards, job);
    for (LocalGroupBackup& group : job.local_groups)
      environment_.notify_when_caught_up(group.id, group);
    on_group_or_peer_ready(job);
  }
  void read_next_records(std::uint64_t id, const ReadCallback& done) {
    const auto found = active_backups_.find(id);
    if (found == active_backups_.end() || found->second.has_operation_in_flight ||
        found->second.has_ended) {
      return done(
          Error{"ERR this connection has no backup under way: it was not begun, or idle for " +
                std::to_string(kClientIdleTimeoutMs / 1000) + " s"});
    }
    ActiveBackup& job = found->second;
    job.has_operation_in_flight = true;
    run_on_backup_thread([this, &job, done] {
      Result<std::string> chunk = read_local_chunk(job);
      environment_.post([this, &job, done, chunk = std::move(chunk)]() mutable {
        if (chunk && chunk->empty()) return read_remote_chunk(job, done);
        finish_operation(job);
        done(std::move(chunk));
      });
    });
  }
  void include_acl_users(std::uint64_t id) {
    const auto found = active_backups_.find(id);
    if (found != active_backups_.end() && !found->second.has_operation_in_flight)
      found->second.local_groups.front().record_reader->include_acl_users();
  }
  // Refuses new backups from now on, because the node is shutting down.
  void refuse_new_backups() { is_stopping_ = true; }
  // Ends the backup with this id, if it is still active.
  void end_backup(std::uint64_t id) {
    const auto found = active_backups_.find(id);
    if (found == active_backups_.end()) return;
    found->second.has_ended = true;
    if (!found->second.has_operation_in_flight) finish_operation(found->second);
  }
  // Runs pending retries, sends keepalives to other nodes that serve a backup, and ends idle
  // backups.
  void tick() {
    for (const auto& retry : std::exchange(retries_for_next_tick_, {})) retry();
    const std::uint64_t now_ms = environment_.clock.now_ms();
    for (auto it = active_backups_.begin(); it != active_backups_.end();) {
      auto& [id, job] = *it++;
      if (now_ms - job.keepalive_sent_at_ms > kClientIdleTimeoutMs / 4) {
        job.keepalive_sent_at_ms = now_ms;
        for (const auto& [node, remote_id] : job.backup_id_by_peer)
          send_backup_request(node, {StepKind::kKeepAlive, remote_id});
      }
      if (!job.has_operation_in_flight && now_ms - job.last_used_at_ms > kClientIdleTimeoutMs)
        end_backup(id);
    }
  }
  // Handles an encoded BackupStep from another node, and passes the reply to `waiter`.
  void handle_peer_request(const std::string& request, Waiter& waiter);

 private:
  using StepKind = BackupStep::Kind;
  using ReplyCallback = std::function<void(BackupStep)>;
  struct ActiveBackup;
  // A Raft group that a running backup reads from this node's own replica.
  struct LocalGroupBackup final : Waiter {
    LocalGroupBackup(ActiveBackup& backup_job, GroupId group_id) : job(backup_job), id(group_id) {}
    void on_done(const Outcome& /*outcome*/) override {}
    void on_read_allowed() override { job.backup_service.on_group_or_peer_ready(job); }
    void on_failed(Refusal refusal) override {
      job.start_error = job.backup_service.environment_.format_refusal_error(id, refusal);
      on_read_allowed();
    }

    [[nodiscard]] bool has_keys() const {
      return id != kFirstDataGroup || job.first_shard_has_keys;
    }

    ActiveBackup& job;
    const GroupId id;
    // Used by the backup thread while it reads records.
    std::shared_ptr<BackupRecordReader> record_reader;
    backup::BackupInfo info;
  };
  struct ActiveBackup {
    ActiveBackup(BackupService& service, std::uint64_t backup_id, StartCallback start_callback)
        : backup_service(service), id(backup_id), on_started(std::move(start_callback)) {}

    BackupService& backup_service;
    const std::uint64_t id;
    StartCallback on_started;
    // The transaction that blocks writes during the snapshots, if any.
    TransactionId write_pause_transaction_id;
    bool first_shard_has_keys = true;
    std::deque<LocalGroupBackup> local_groups;
    // catch-ups, RPCs or snapshots that have not completed yet.
    std::size_t pending_start_step_count = 0;
    std::size_t next_local_group_index = 0;
    // The peers that still have shard data to send. Each value is that peer's id for this backup.
    std::map<NodeId, std::uint64_t> backup_id_by_peer;
    backup::BackupInfo remote_shards_info;
    std::uint64_t keepalive_sent_at_ms = 0;
    std::string start_error;  // why the backup failed to start; empty on success
    std::uint64_t last_used_at_ms = 0;
    bool has_operation_in_flight = true;  // an operation in flight refers to this object
    bool has_ended = false;
  };

  // The error for a backup whose shard snapshots do not show the same point in time.
  static constexpr std::string_view kInconsistentSnapshotError =
      "TRYAGAIN the shards could not be frozen at one moment";
  static_assert(parse_error_code(kInconsistentSnapshotError) == ErrorCode::kTryAgain);

  void begin_backup_attempt(const StartCallback& done, int attempt_number,
                            std::uint64_t started_at_ms) {
    constexpr int kMaxAttempts = 8;
    // How long to retry while a shard has no leader, as happens after its replicas have moved.
    constexpr std::uint64_t kLeaderWaitTimeoutMs = 2'000;
    const auto finish_or_retry = [=, this](Result<StartedBackup> start_result) {
      if (start_result || is_stopping_) return done(std::move(start_result));
      const ErrorCode code = parse_error_code(start_result.error().text);
      const bool should_wait_for_leader =
          code == ErrorCode::kClusterDown && !environment_.routing.is_unsharded_cluster() &&
          environment_.clock.now_ms() < started_at_ms + kLeaderWaitTimeoutMs;
      const bool should_retry =
          should_wait_for_leader || (code == ErrorCode::kTryAgain && attempt_number < kMaxAttempts);
      if (!should_retry) return done(std::move(start_result));
      ++starting_backup_count_;
      retries_for_next_tick_.emplace_back([=, this] {
        --starting_backup_count_;
        begin_backup_attempt(done, should_wait_for_leader ? attempt_number : attempt_number + 1,
                             started_at_ms);
      });
    };
    const std::vector<GroupId> groups = environment_.routing.data_groups();
    if (environment_.routing.is_unsharded_cluster())
      return begin_backup_of_groups(groups, finish_or_retry);
    // Start flushing the applied changes to RocksDB now. Taking the snapshots requires that flush,
    // so an early start shortens the time for which writes are blocked.
    for (const GroupId group : groups) environment_.storage.request_flush(group);
    const TransactionId write_pause_transaction_id =
        environment_.coordinator->next_transaction_id();
    const auto on_snapshots_taken =
        [=, this, shards = environment_.routing.shards()](Result<StartedBackup> start_result) {
          environment_.coordinator->release_locks(write_pause_transaction_id, shards);
          finish_or_retry(std::move(start_result));
        };
    ++starting_backup_count_;
    environment_.coordinator->block_all_writes(
        write_pause_transaction_id,
        waiters_.create_waiter([=, this, routing_epoch = environment_.routing.routing_epoch()](
                                   const Outcome* outcome) {
          --starting_backup_count_;
          if (outcome == nullptr)
            return finish_or_retry(
                Error{"CLUSTERDOWN a shard has no leader, or does not answer; see seshat shards"});
          if (outcome->kind != Outcome::Kind::kOk)
            return finish_or_retry(Error{std::string(kInconsistentSnapshotError)});
          routing_epoch == environment_.routing.routing_epoch()
              ? begin_backup_of_groups(groups, on_snapshots_taken, write_pause_transaction_id)
              : on_snapshots_taken(Error{std::string(kInconsistentSnapshotError)});
        }));
  }
  [[nodiscard]] bool is_group_partially_replicated(GroupId id) const {
    const GroupInfo* group = environment_.routing.find_group(id);
    return group != nullptr && group->is_partially_replicated;
  }
  // Returns how many running backups were requested by other nodes. Such a backup is recognized by
  // its groups: unlike a client's backup, it never includes the first data group.
  [[nodiscard]] std::size_t count_backups_served_to_peers() const {
    return static_cast<std::size_t>(std::ranges::count_if(active_backups_, [](const auto& job) {
      return job.second.local_groups.front().id != kFirstDataGroup;
    }));
  }
  // Sends a backup request to `node`. If no valid reply arrives, `on_reply` gets a BackupStep whose
  // `error_text` is set.
  void send_backup_request(NodeId node, const BackupStep& step,
                           const ReplyCallback& on_reply = {}) {
    Waiter& waiter = waiters_.create_waiter([node, on_reply](const Outcome* outcome) {
      BackupStep reply;
      if (outcome == nullptr || !protobuf::decode<proto::BackupStep>(outcome->reply, reply)) {
        reply.error_text = "ERR node " + std::to_string(node.value) +
                           ", which has some shards of the backup, does not answer; try again";
      }
      if (on_reply) on_reply(std::move(reply));
    });
    environment_.send_rpc(node, protobuf::encode<proto::BackupStep>(step), waiter);
  }
  void begin_remote_backup(NodeId node, const std::vector<GroupId>& shards, ActiveBackup& job);
  void read_remote_chunk(ActiveBackup& job, const ReadCallback& done);
  // Counts one local group or remote node as ready for the backup. Once all are ready, takes
  // snapshots of the local groups. May delete `job`.
  void on_group_or_peer_ready(ActiveBackup& job) {
    if (--job.pending_start_step_count != 0) return;
    if (!job.start_error.empty()) return report_start_result(job);
    job.pending_start_step_count = job.local_groups.size();
    for (LocalGroupBackup& group : job.local_groups) take_group_snapshot(group);
  }
  // Takes a snapshot of the group's data. Redis function libraries are backed up only from the
  // first data group, because the other shards store the same libraries.
  void take_group_snapshot(LocalGroupBackup& group) {
    environment_.storage.open_point_in_time_view(group.id, [this, &group](const auto& snapshot) {
      auto reader = std::make_shared<BackupRecordReader>(snapshot, group.id == kFirstDataGroup);
      Result<backup::BackupInfo> info =
          snapshot != nullptr ? reader->load_snapshot_info() : Error{"ERR storage failure"};
      if (info && group.has_keys() &&
          !reader->is_snapshot_consistent(group.job.write_pause_transaction_id))
        info = Error{std::string(kInconsistentSnapshotError)};
      environment_.post([this, &group, reader = std::move(reader), info = std::move(info)] {
        group.record_reader = reader;
        if (info) group.info = *info;
        for (backup::FeedPosition& position : group.info.feed_positions)
          position.shard = group.id.value;
        if (!info) group.job.start_error = info.error().text;
        if (--group.job.pending_start_step_count == 0) report_start_result(group.job);
      });
    });
  }
  void report_start_result(ActiveBackup& job) {
    const StartCallback on_started_callback = std::move(job.on_started);
    const std::string error_text = job.start_error;
    StartedBackup started_backup{job.id, combined_backup_info(job)};
    if (!error_text.empty()) job.has_ended = true;
    finish_operation(job);
    error_text.empty() ? on_started_callback(std::move(started_backup))
                       : on_started_callback(Error{error_text});
  }
  // Returns the metadata of the whole backup, combined from its local and remote shards.
  [[nodiscard]] backup::BackupInfo combined_backup_info(const ActiveBackup& job) const {
    backup::BackupInfo info = job.remote_shards_info;
    for (const LocalGroupBackup& group : job.local_groups) {
      if (job.write_pause_transaction_id == TransactionId{}) {
        info = group.info;
        continue;
      }
      std::ranges::copy(group.info.feed_positions, std::back_inserter(info.feed_positions));
      if (!group.has_keys()) continue;
      info.key_count += group.info.key_count;
      info.shard_log_positions.push_back(
          {group.id.value, group.info.last_included_index, group.info.last_included_term});
    }
    std::ranges::sort(info.shard_log_positions, {},
                      [](const auto& position) { return position.shard; });
    info.is_database_0_unsharded =
        !info.shard_log_positions.empty() && !environment_.routing.is_database_sharded(0);
    info.cluster_id = environment_.cluster_id();
    info.taken_at_ms = environment_.clock.wall_clock_ms();
    info.server_version = kVersion;
    return info;
  }
  // Returns the next chunk of records from the local groups, or "" at the end. Runs on
  // `backup_thread_`.
  [[nodiscard]] static Result<std::string> read_local_chunk(ActiveBackup& job) {
    for (; job.next_local_group_index < job.local_groups.size(); ++job.next_local_group_index) {
      Result<std::string> chunk =
          job.local_groups[job.next_local_group_index].record_reader->read_next_chunk(
              kChunkSizeBytes);
      if (!chunk || !chunk->empty()) return chunk;
    }
    return std::string();
  }
  // Marks the backup as idle, and deletes it if it has ended. Call this only after all operations
  // on `job` have finished.
  void finish_operation(ActiveBackup& job) {
    job.has_operation_in_flight = false;
    job.last_used_at_ms = environment_.clock.now_ms();
    if (!job.has_ended) return;
    for (const auto& [node, remote_id] : job.backup_id_by_peer)
      send_backup_request(node, {StepKind::kEnd, remote_id});
    // Release the snapshots on the backup thread, because releasing one may delete files.
    for (LocalGroupBackup& group : job.local_groups) {
      if (group.record_reader != nullptr)
        run_on_backup_thread([reader = std::move(group.record_reader)] {});
    }
    active_backups_.erase(job.id);
  }
  void run_on_backup_thread(std::function<void()> work) {
    if (!std::exchange(is_backup_thread_started_, true)) {
      backup_thread_.start(1, "seshat-backup");
      backup_thread_.post(lower_thread_priority);
    }
    backup_thread_.post(std::move(work));
  }

  Environment environment_;
  std::map<std::uint64_t, ActiveBackup> active_backups_;
  CallbackWaiters waiters_;
  // The number of backups that are starting and are not in `active_backups_` yet.
  std::size_t starting_backup_count_ = 0;
  std::vector<std::function<void()>> retries_for_next_tick_;
  // The last backup id. It starts from the wall clock, so that no id is reused after a restart.
  // Other nodes may still send requests with the old ids.
  std::uint64_t last_backup_id_ = environment_.clock.wall_clock_ms() << 10;
  ThreadPool backup_thread_;  // one thread, started by the first backup
  bool is_backup_thread_started_ = false;
  bool is_stopping_ = false;
};

// ---- Shards on other nodes ----------------------------------------------------------------------

inline void BackupService::begin_remote_backup(NodeId node, const std::vector<GroupId>& shards,
                                               ActiveBackup& job) {
  if (node == NodeId{}) {
    job.start_error = environment_.format_refusal_error(shards.front(), Refusal::kNotLeader);
    return on_group_or_peer_ready(job);
  }
  send_backup_request(
      node, {.shards = shards, .write_pause_transaction_id = job.write_pause_transaction_id},
      [this, node, &job](const BackupStep& reply) {
        if (!reply.error_text.empty()) job.start_error = reply.error_text;
        if (reply.error_text.empty()) job.backup_id_by_peer[node] = reply.id;
        job.remote_shards_info.key_count += reply.key_count;
        std::ranges::copy(reply.shard_log_positions,
                          std::back_inserter(job.remote_shards_info.shard_log_positions));
        std::ranges::copy(reply.feed_positions,
                          std::back_inserter(job.remote_shards_info.feed_positions));
        on_group_or_peer_ready(job);
      });
}

// Reads the next chunk of records from shards on another node. An error ends the backup, because a
// retry could skip a chunk whose reply was lost.
inline void BackupService::read_remote_chunk(ActiveBackup& job, const ReadCallback& done) {
  if (job.backup_id_by_peer.empty()) {
    finish_operation(job);
    return done(std::string());
  }
  const NodeId node = job.backup_id_by_peer.begin()->first;
  send_backup_request(
      node, {StepKind::kRead, job.backup_id_by_peer.at(node)},
      [this, node, &job, done](BackupStep reply) {
        if (reply.error_text.empty() && reply.chunk.empty()) {
          send_backup_request(node, {StepKind::kEnd, job.backup_id_by_peer.extract(node).mapped()});
          return read_remote_chunk(job, done);
        }
        job.has_ended = job.has_ended || !reply.error_text.empty();
        finish_operation(job);
        reply.error_text.empty() ? done(std::move(reply.chunk)) : done(Error{reply.error_text});
      });
}

inline void BackupService::handle_peer_request(const std::string& request, Waiter& waiter) {
  const auto send_reply = [&waiter](const BackupStep& response) {
    waiter.on_done({Outcome::Kind::kReply, 0, protobuf::encode<proto::BackupStep>(response)});
  };
  const auto has_local_replica = [this](GroupId id) {
    return is_group_partially_replicated(id) && !environment_.find_remote_leader(id);
  };
  BackupStep step;
  if (!protobuf::decode<proto::BackupStep>(request, step) ||
      !std::ranges::all_of(step.shards, has_local_replica)) {
    return send_reply({.error_text = "ERR a replica was just moved away; try again"});
  }
  if (step.kind == StepKind::kBegin) {
    if (step.shards.empty() || count_backups_served_to_peers() >= kMaxBackupsServedToPeers) {
      return send_reply(
          {.error_text = "ERR busy: too many backups are being read from this cluster"});
    }
    return begin_backup_of_groups(
        step.shards,
        [send_reply](const Result<StartedBackup>& start_result) {
          if (!start_result) return send_reply({.error_text = start_result.error().text});
          send_reply({.id = start_result->id,
                      .shard_log_positions = start_result->info.shard_log_positions,
                      .key_count = start_result->info.key_count,
                      .feed_positions = start_result->info.feed_positions});
        },
        step.write_pause_transaction_id);
  }
  if (step.kind == StepKind::kRead) {
    return read_next_records(step.id, [send_reply](Result<std::string> chunk) {
      chunk ? send_reply({.chunk = *std::move(chunk)})
            : send_reply({.error_text = chunk.error().text});
    });
  }
  const auto found = active_backups_.find(step.id);
  if (found != active_backups_.end()) found->second.last_used_at_ms = environment_.clock.now_ms();
  if (step.kind == StepKind::kEnd) end_backup(step.id);
  send_reply({});
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_BACKUP_SERVICE_HPP
