// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/read.hpp - GET and other commands that only read.
//
//   run() ──> this node may serve reads, and the rows are in memory ──> reply at once
//         └─> ReadRequest: wait for Raft ──> memory ──> the disk (other threads) ──> reply
//                  │                            └── a key is about to expire: a log entry first
//                  └── this node has no replica: the leader reads (server/requests/remote_reads.hpp)
//
// Guarantees: A read sees the earlier writes of its connection. Connection makes sure that it does
//             not see later ones.
// Threads:    the event loop. What waits for the disk runs on the store's threads, and uses only
//             its own request.
#ifndef SESHAT_SERVER_REQUESTS_READ_HPP
#define SESHAT_SERVER_REQUESTS_READ_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/called_commands.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/script_calls.hpp"
#include "seshat/kv/shards/versioned_read.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/audit.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/waiting.hpp"

namespace seshat {

// A read that a node without a replica sends to the leader.
struct RemoteRead {
  std::string command;  // full name of the command
  std::vector<std::string> args;
  bool is_resp3 = false;
  std::uint32_t database = 0;
  Slot slot = 0;
  // The keys that a script may use.
  KeyScope scope;
  std::string permissions;  // the user's ACL rules; set only for scripts
  bool may_wait = false;    // the command may block, like XREAD BLOCK
  bool has_waited = false;  // this is a retry of a blocked read
  // The version of the routing table with which the read was routed.
  std::uint64_t routing_epoch = 0;
  // Whether to report the keys that a script reads, for CLIENT TRACKING.
  bool tracks_keys = false;
};
// The leader's answer to a RemoteRead. If `reply` is empty, a blocking read has found nothing, and
// must use `args` for its next attempt.
struct RemoteReply {
  std::string reply;
  std::vector<std::string> args;
  std::string called = {};  // a script's calls and keys, if RemoteRead::tracks_keys was set
};

// Passes the commands that a script has called to the statistics, MONITOR and the audit log.
// `report` comes from CalledCommands. `writer` is the client's session if the script may write.
inline void record_script_calls(ServerControl& server, std::string_view report,
                                const Session* writer = nullptr) {
  const auto count = [&](const CalledCommands::Count& called) {
    if (called.command == CalledCommands::kCrossesSlots) ++server.stats.cross_slot_commands;
    if (called.command == CalledCommands::kCrossesDatabases) ++server.stats.cross_database_commands;
    const Command* command =
        script_commands::known_commands(ClusterVersion::kNewest).find(split(called.command, "|"));
    if (command == nullptr) return;
    server.stats.count_nested(command->name, called.calls, called.failed);
    if (writer != nullptr && command->has(kWrite) && may_be_audited(*command))
      audit(server, *writer, writer->database, *command, {});
  };
  CalledCommands::read(report, count, [&](std::uint32_t database, std::string_view arguments) {
    if (server.monitor.is_on())
      server.monitor.show_script_call(server.wall_us(), database, arguments);
  });
}

// Proposes a read as a transaction, so that it queues for the locks of its keys. Otherwise, a read
// of keys that are constantly locked would starve. The request's done() must call
// finish_logged_read().
inline void read_through_log(Request& request) {
  ConnectionHost& host = request.requests.host;
  // Owns the numeric strings that the operation's arguments point to.
  std::vector<std::string> numbers;
  Operation operation{
      .type = OperationType::kTransaction,
      .arguments = write_transaction({}, {{request.route.database, &request.args}}, numbers),
      .max_transaction_size_bytes =
          std::min<std::uint64_t>(host.limits().max_transaction_size_bytes, host.max_reply_bytes()),
      .routing_epoch = request.route.routing_epoch,
      .awaits_locks = true};
  request.route.is_forwarded = true;
  if (request.route.groups != 0)
    return host.store().propose_multi_shard(operation, request.waited_ms(), request);
  (void)host.store().propose(request.route.group, std::move(operation), request);
}

// Replies to a read that was executed through the Raft log.
inline void finish_logged_read(Request& request, const Outcome& outcome) {
  // Retry unless the outcome is a valid reply. A retry helps even if the read was too large for the
  // Raft log: once its keys are unlocked, the read no longer needs the log.
  if (outcome.kind != Outcome::Kind::kReply || !kv::is_valid_outcome(outcome, true, 1))
    return request.failed(Refusal::kRetry);
  resp::Writer to = request.writer();
  kv::reply_outcome(outcome, request.command, to);
  request.requests.finish(request);
}

// Executes the reads of one connection.
class Reads {
 public:
  explicit Reads(Requests& requests) : requests_(requests) {}

  // Executes a read command: at once if possible, and otherwise as a queued ReadRequest.
  void run(const Command& command, Args args, const Route& to);
  // Executes a read from memory, and returns kFound if `reply` is complete. A large read returns
  // kNotInMemory, because it would delay heartbeats. For a script, `report` receives the called
  // commands and their keys. A blocking command may store the arguments for its retry in
  // `retry_args`; `has_waited` is true during that retry. `is_fresh` means that a log entry has
  // advanced the shard's clock since the request arrived.
  [[nodiscard]] Lookup look_up_cached(const Command& command, const Route& route, Args args,
                                      resp::Writer& reply,
                                      std::vector<std::string>* retry_args = nullptr,
                                      bool has_waited = false, bool is_fresh = false,
                                      Index last_lock = Guard::kMaxLockIndex,
                                      std::string* report = nullptr);
  // Calls look_up_cached() and writes the reply directly to the connection's output.
  [[nodiscard]] Lookup answer_at_once(const Command& command, const Route& route, Args args) {
    resp::Writer reply(requests_.replies.direct_output(), requests_.session.protocol);
    const ScriptTracking tracking = requests_.track_script(command);
    if (!tracking) return look_up_cached(command, route, args, reply);
    std::string report;
    const Lookup lookup = look_up_cached(command, route, args, reply, nullptr, false, false,
                                         Guard::kMaxLockIndex, &report);
    if (lookup == Lookup::kFound) requests_.remember_script_keys(tracking, report);
    return lookup;
  }
  // Returns true if all `keys` are certainly absent, and false if any of them may exist.
  [[nodiscard]] bool are_keys_absent(const Route& route, const std::vector<std::string>& keys);
  // Returns the ids that the group's databases have in row keys. Also points key_uses_ and guard_
  // to this group.
  [[nodiscard]] const DatabaseNumbers& databases(GroupId group);
  // Returns the access times of keys (OBJECT IDLETIME) in the group last passed to databases(), or
  // null if they are not recorded.
  [[nodiscard]] KeyUses* key_uses() const { return key_uses_; }

  // Returns whether the client may WATCH `keys` more keys. If not, replies with an error.
  [[nodiscard]] bool check_watch_allowed(std::size_t keys);

 private:
  Requests& requests_;
  ReadScratch scratch_;
  // Cached pointers for the group that was read last, which save calls to the store.
  GroupId cached_group_;
  const DatabaseNumbers* databases_ = nullptr;
  KeyUses* key_uses_ = nullptr;
  const SharedGuard* guard_ = nullptr;
};

// A read that could not be answered at once.
class ReadRequest : public Request {
 public:
  ReadRequest(Requests& connection_requests, const Command* request_command, Reads& reads)
      : Request(connection_requests, request_command), reads_(reads) {}

  // Calls readable() once the local replica is current enough for this read. To find that out, a
  // follower asks the leader for a read index. A node without a replica forwards the read instead.
  void wait_until_readable() {
    if (replica_number() == 0) return read_remotely();
    const bool reads_here =
        requests.session.read_only || (command != nullptr && command->has(kAllowedOnFollowers));
    requests.host.store().read(route.group, requests.last_write(route.group), reads_here, *this);
  }
  // Executes the read on another thread, so that the event loop does not wait for the disk. Starts
  // with a small work budget, and retries with a large budget or on a snapshot if necessary.
  void read_from_disk() {
    read_from_disk(command->has(kScripting) ? DiskRead::kManyLookups : DiskRead::kFewLookups);
  }
  void read_from_disk(DiskRead view);
  // Proposes a log entry that advances the replicated time, and then repeats the read. This is
  // needed when a key has expired by the leader's clock, but not yet in the replicated state.
  void advance_time_and_retry(OperationType type = OperationType::kTime);

  // Asks the store to report keys that gain elements, so that a blocking read can be woken. If
  // reporting was off until now, the store may miss keys until the next log entry has been applied.
  void enable_key_reports() {
    lacks_key_reports_ =
        !requests.host.store().reports().report_gained_keys(route.group) || lacks_key_reports_;
  }

  // ---- Request
  void done(const Outcome& outcome) override;
  void readable() override;
  void failed(Refusal refusal) override;
  void restart() override;
  void on_finish() override;

 protected:
  std::string script_report_;  // the script's CalledCommands::report(), only for CLIENT TRACKING

 private:
  // How often one read may call advance_time_and_retry(). Without a limit, the read could retry
  // forever, because more keys may expire during each wait.
  static constexpr int kMaxTimeAdvances = 16;

  // The kind of asynchronous operation that the read is waiting for.
  enum class PendingOperation : std::uint8_t {
    kTimeEntry,
    kRemoteRead,
    kLoggedRead,
    kMoveTargetProbe
  };

  [[nodiscard]] bool is_watch() const { return command->kind == CommandKind::kWatch; }
  [[nodiscard]] Budget budget_for(DiskRead view) const;
  [[nodiscard]] std::uint64_t replica_number() const {
    return requests.host.store().replica_number(route.group);
  }
  // Returns true if the read may run now: the shard owns its keys, and none is locked. Otherwise,
  // arranges a retry or fails the request.
  [[nodiscard]] bool check_keys_available();
  // Handles a read whose keys are locked or moving: retries it later, or runs it through the Raft
  // log.
  void wait_for_available_keys();
  [[nodiscard]] bool try_read_migrating_keys(const ReadWriteSet& used);
  [[nodiscard]] bool validate_disk_read_or_restart();
  // Forwards the read to another node, which executes it and returns the reply.
  void read_remotely();
  void handle_remote_reply(std::string_view answer);
  // Blocks a read that has found nothing. If the store does not report key changes yet, commits a
  // log entry and repeats the read instead. That entry is not committed before the first read,
  // because XREAD must resolve the id "$" without delay.
  void block_on_empty_result() { lacks_key_reports_ ? advance_time_and_retry() : begin_waiting(); }
  // Finishes the request with its reply. There are two exceptions: a blocking read that found
  // nothing blocks, and WATCH is repeated if the shard must first start to record deletions.
  void finish_or_block() {
    if (is_watch() && start_recording_deletions()) return;
    if (may_wait() && is_null(reply)) {
      reply.clear();
      if (!retry_args_.empty()) args = std::exchange(retry_args_, {});
      lock_wait_count_ = 0;
      return block_on_empty_result();
    }
    requests.note(*this, RequestEvent::Kind::kReply);
    requests.finish(*this);
  }
  [[nodiscard]] bool start_recording_deletions();
  // Completes WATCH: stores the key versions from `reply` in the session, and replies OK.
  void finish_watch() {
    TransactionQueue& transaction = requests.session.transaction;
    // Skip a WATCH that a MultiShardRequest has completed, or whose refusal it will handle.
    if (reply.starts_with('+') || (part != nullptr && refused)) return;
    if (!reply.starts_with('*')) return transaction.fail_watch();
    for (WatchedKey& watched : watched_keys(args, reply, route.database)) {
      watched.group = route.group;
      transaction.watch(std::move(watched));
    }
    reply.clear();
    writer().simple_string("OK");
  }

  Reads& reads_;
  std::vector<std::string> retry_args_;     // arguments for the next attempt of a blocking read
  std::uint64_t disk_read_replica_id_ = 0;  // id of the local replica when the disk read began
  PendingOperation pending_operation_ = PendingOperation::kTimeEntry;
  // How often this read has asked for a log entry that advances the shard's clock.
  int time_advance_count_ = 0;
  // The id of a key migration whose target shard was not serving the keys when this read began.
  std::uint64_t unfinished_move_id_ = 0;

  std::shared_ptr<const Guard> guard_;  // the shard's key ownership and locks, as last checked
  Index last_lock_index_ =
      Guard::kMaxLockIndex;  // the read ignores locks taken after this log index
  int lock_wait_count_ = 0;
  std::uint64_t lock_wait_deadline_ms_ = 0;
  bool has_time_advanced_ =
      false;  // whether the state machine's clock has advanced since the request arrived
  // Whether this blocking read may have missed a notification that a key has gained elements. If
  // so, the read runs again before it blocks.
  bool lacks_key_reports_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace read_detail {

// The maximum number of bytes that a request may read or return on the event loop (a few
// milliseconds of work). Larger reads run on the thread pool.
inline constexpr std::size_t kMaxBytesOnLoop = 1 << 20;
// The maximum bytes that a read may process on the thread pool, unless Limits::max_steps_per_read
// allows more. A read of this size can delay other reads for a second or two.
inline constexpr std::uint64_t kMaxBytesOnPool = 2ULL << 30;

// Frees a large buffer, so that a connection does not keep it forever after reading one large
// value.
inline void free_large_buffer(ReadScratch& scratch) {
  constexpr std::size_t kMaxRetainedBytes = 4096;
  if (scratch.record.capacity() > kMaxRetainedBytes) std::string().swap(scratch.record);
}

inline int first_key_position(const Command& command) {
  return command.keys.first > 0 ? command.keys.first : kNoKey;
}

// Returns whether the read must see several keys atomically. An atomic read must respect locks
// taken after it began, because one of its keys may already show a write that followed the locking
// transaction. Other reads ignore those locks, and are ordered before the transaction.
inline bool needs_atomic_view(const Command& command, const ReadWriteSet& used) {
  return !used.uses_exactly_one_key() && !used.uses_all_keys &&
         command.kind != CommandKind::kWatch && command.block_timeout == nullptr &&
         &command != &versioned_read::kCommand;
}

// Returns whether a read must be repeated because keys were moved or locked while it ran. `guard`
// holds the shard's key ownership and locks from before the read.
inline bool is_read_outdated(const SharedGuard& shared, const Guard& guard, const Command& command,
                             Args args, const Route& route) {
  if (shared.has_moved_since(guard)) return true;
  const ReadWriteSet used = read_write_set_of(command, args, route.database, route.scope);
  return needs_atomic_view(command, used) && shared.was_locked_since(guard, used);
}

}  // namespace read_detail

// Returns how many stored values the reply may contain. Memory for them is reserved before the
// request runs.
[[nodiscard]] inline std::size_t values_in_reply(const Command& command, Args args) {
  const auto is_get = [](std::string_view arg) { return equals_ignoring_case(arg, "get"); };
  const bool has_get = command.has(kReturnsValueWithGet) && args.size() > 3 &&
                       std::any_of(args.begin() + 3, args.end(), is_get);
  if (!command.has(kReturnsValues)) return has_get || command.is_read() ? 1 : 0;
  std::size_t keys = 0;
  for_each_key(command, args, [&](std::string_view) { ++keys; });
  return std::max<std::size_t>(keys, 1);
}

// ---- Reads --------------------------------------------------------------------------------------

inline void Reads::run(const Command& command, Args args, const Route& to) {
  ConnectionHost& host = requests_.host;
  const bool is_readable =
      host.store().readable(to.group, requests_.last_write(to.group), requests_.session.read_only);
  const bool is_watch = command.kind == CommandKind::kWatch;
  const std::optional<std::uint64_t> wait_ms = blocking_timeout_ms(requests_, command, args);
  // The usual case: everything is in memory, and the reply goes straight to the output.
  const bool is_plain_read = !is_watch && !wait_ms && command.kind != CommandKind::kScan;
  if (!is_watch && !wait_ms) requests_.remember_keys(command, args);
  Lookup lookup = Lookup::kFound;
  if (is_readable && is_plain_read && requests_.replies.empty()) {
    lookup = answer_at_once(command, to, args);
    if (lookup == Lookup::kFound) return;
  }
  const std::size_t args_bytes = TransactionQueue::size_of(args);
  const std::size_t values = values_in_reply(command, args);
  WaitingRequest<ReadRequest>* waiting = nullptr;
  if (wait_ms) {
    waiting = &requests_.add<WaitingRequest<ReadRequest>>(&command, args_bytes, values, *this);
  }
  ReadRequest& request =
      waiting ? *waiting : requests_.add<ReadRequest>(&command, args_bytes, values, *this);
  request.route = to;
  request.script_tracking = requests_.track_script(command);
  request.args.assign(args.begin(), args.end());
  requests_.replies.set_memory_usage(request, args_bytes);
  ++requests_.reads_in_flight;
  if (is_watch) ++requests_.watches_in_flight;
  if (waiting != nullptr) {
    waiting->begin(*wait_ms);
    request.enable_key_reports();
  } else {
    requests_.order_before_invalidations(request);
  }
  // If the in-memory lookup above has missed, go straight to the disk.
  if (lookup == Lookup::kNotInMemory && host.has_free_memory()) return request.read_from_disk();
  is_readable ? request.readable() : request.wait_until_readable();
}

// Returns whether the client may watch `keys` more keys. If not, replies with an error.
inline bool Reads::check_watch_allowed(std::size_t keys) {
  TransactionQueue& transaction = requests_.session.transaction;
  if (transaction.active()) {
    requests_.reply_error("ERR WATCH inside MULTI is not allowed");
    return false;
  }
  if (transaction.may_watch(keys)) return true;
  transaction.fail_watch();
  requests_.reply_error("ERR too many watched keys: at most " +
                        std::to_string(TransactionQueue::kMaxWatchedKeys) + " on a connection");
  return false;
}

inline Lookup Reads::look_up_cached(const Command& command, const Route& route, Args args,
                                    resp::Writer& reply, std::vector<std::string>* retry_args,
                                    bool has_waited, bool is_fresh, Index last_lock,
                                    std::string* report) {
  ConnectionHost& host = requests_.host;
  const LazyReadTimes times{host.store(), route.group, requests_.session.read_only, is_fresh};
  scratch_.hits = scratch_.misses = scratch_.read_bytes = 0;
  scratch_.is_exceeded = false;
  const DatabaseNumbers& numbers = databases(route.group);
  const std::uint64_t version = numbers.version();
  const std::uint32_t number = numbers.number(route.database);
  const Guard& guard = *guard_->current();
  if (!guard.admits_all_keys(route.routing_epoch) &&
      guard.check(read_write_set_of(command, args, route.database, route.scope),
                  route.routing_epoch, last_lock) != Guard::Verdict::kFree)
    return Lookup::kLockedOrMoved;
  // Update the access times of the keys. Skip scripts, because each command in a script does this
  // itself.
  if (!command.has(kScripting) && (!requests_.session.no_touch || command.name == "touch"))
    record_key_uses(key_uses_, command, args, number);
  const std::size_t begin = reply.size();
  constexpr std::size_t kMaxBytes = read_detail::kMaxBytesOnLoop;
  const LimitedMap map(host.store().cached(route.group), kMaxBytes);
  ReadCall call{map, args, route.slot, scratch_, times};
  call.first_key = read_detail::first_key_position(command);
  call.budget = {std::min(kMaxBytes, host.max_reply_bytes()), kMaxBytes, true};
  call.database = route.database;
  call.number = number;
  call.retry_args = retry_args;
  call.has_waited = has_waited;
  call.uses = key_uses_;
  call.numbers = &numbers;
  std::unique_ptr<CalledCommands> called;
  if (command.has(kScripting)) {
    called = std::make_unique<CalledCommands>(host.control().monitor.is_on(), report != nullptr);
    call.called = called.get();
    call.permissions = requests_.permissions();
    call.scope = route.scope;
    call.max_memory_bytes = host.limits().max_memory_bytes;
  }
  Lookup lookup = command.read(call, reply);
  if (guard_->has_changed_since(guard) &&
      read_detail::is_read_outdated(*guard_, guard, command, args, route)) {
    reply.cut_back(begin);
    lookup = Lookup::kLockedOrMoved;
  } else if (scratch_.is_exceeded || (lookup == Lookup::kFound && !numbers.is_unchanged(version))) {
    reply.cut_back(begin);
    lookup = Lookup::kNotInMemory;  // the read was too large, or raced with FLUSHDB or SWAPDB
  }
  if (lookup == Lookup::kFound) {
    host.control().stats.keyspace_hits += scratch_.hits;
    host.control().stats.keyspace_misses += scratch_.misses;
    if (called) record_script_calls(host.control(), called->report());
    if (called && report != nullptr) *report = called->report();
  }
  read_detail::free_large_buffer(scratch_);
  return lookup;
}

inline bool Reads::are_keys_absent(const Route& route, const std::vector<std::string>& keys) {
  constexpr std::size_t kMaxKeys = 128;  // checking more keys would delay the event loop
  if (keys.size() > kMaxKeys) return false;
  const DatabaseNumbers& numbers = databases(route.group);
  const std::uint64_t version = numbers.version();
  const Guard& guard = *guard_->current();
  if (!guard.admits_all_keys(route.routing_epoch)) return false;
  StoredValue value;
  for (const std::string& key : keys) {
    const Lookup lookup =
        read_value(requests_.host.store().cached(route.group), numbers.number(route.database),
                   slot_of(key), key, scratch_, value);
    if (lookup != Lookup::kAbsent) return false;
  }
  return numbers.is_unchanged(version) && !guard_->has_changed_since(guard);
}

inline const DatabaseNumbers& Reads::databases(GroupId group) {
  if (databases_ == nullptr || cached_group_ != group) {
    databases_ = &requests_.host.store().databases(group);
    key_uses_ = requests_.host.store().key_uses(group);
    guard_ = &requests_.host.store().guard(group);
    cached_group_ = group;
  }
  return *databases_;
}

// ---- ReadRequest --------------------------------------------------------------------------------

inline void ReadRequest::done(const Outcome& outcome) {
  if (requests.is_disconnected) return requests.finish(*this);
  switch (pending_operation_) {
    case PendingOperation::kTimeEntry:
      has_time_advanced_ = true;
      lacks_key_reports_ = false;
      return wait_until_readable();
    case PendingOperation::kRemoteRead:
      has_time_advanced_ = false;
      return handle_remote_reply(outcome.reply);
    case PendingOperation::kLoggedRead:
      return finish_logged_read(*this, outcome);
    case PendingOperation::kMoveTargetProbe:
      if (outcome.kind != Outcome::Kind::kOk) return failed(Refusal::kRetry);
      unfinished_move_id_ = guard_->ownership->move;
      return readable();
  }
}

inline void ReadRequest::readable() {
  if (requests.is_disconnected) return requests.finish(*this);

  if (replica_number() == 0) return read_remotely();
  if (!requests.host.has_free_memory()) {
    return requests.host.store().post([this] { wait_until_readable(); });
  }
  if (!check_keys_available()) return;
  if (command->kind == CommandKind::kScan) return read_from_disk(DiskRead::kSnapshotScan);
  requests.note(*this, RequestEvent::Kind::kReadMemory);
  const std::vector<std::string_view> words(args.begin(), args.end());
  resp::Writer to = writer();
  switch (reads_.look_up_cached(*command, route, words, to, may_wait() ? &retry_args_ : nullptr,
                                has_waited(), has_time_advanced_, last_lock_index_,
                                script_tracking ? &script_report_ : nullptr)) {
    case Lookup::kLockedOrMoved:
      retry_args_.clear();
      return wait_for_available_keys();
    case Lookup::kNotInMemory:
      return read_from_disk();
    case Lookup::kExpiryPending:
      return advance_time_and_retry();
    case Lookup::kFailed:
      to.error("ERR storage failure");
      break;
    default:
      break;
  }
  finish_or_block();
}

// Returns true if the read may run now: its keys are in this shard and unlocked, and no earlier
// request of the connection awaits a retry. The order matters during a leadership transfer, when
// the leader refuses writes but still serves reads.
inline bool ReadRequest::check_keys_available() {
  guard_ = requests.host.store().guard(route.group).current();
  if (requests.has_queued_before(*this)) {
    wait_for(WaitReason::kEarlierRequest);
    return false;
  }
  if (guard_->admits_all_keys(route.routing_epoch)) return true;
  const ReadWriteSet used =
      read_write_set_of(*command, std::vector<std::string_view>(args.begin(), args.end()),
                        route.database, route.scope);
  if (lock_wait_count_ == 0 && !read_detail::needs_atomic_view(*command, used))
    last_lock_index_ = guard_->newest_lock_index();
  const Guard::Verdict verdict = guard_->check(used, route.routing_epoch, last_lock_index_);
  if (verdict == Guard::Verdict::kFree) return true;
  if (verdict == Guard::Verdict::kMoved || route.routing_epoch < requests.routing.routing_epoch()) {
    failed(Refusal::kRetry);
  } else if (!try_read_migrating_keys(used)) {
    wait_for_available_keys();
  }
  return false;
}

// Lets the first attempt of a blocking read use keys that are frozen for migration to another
// shard. Returns false if the read has to wait instead.
//
// XREAD must resolve the id "$" at once, or it would miss entries. Frozen keys are identical in
// both shards until the target shard starts serving them. To verify that it has not started, this
// function sends the target an empty batch of migrated rows, which a serving shard refuses.
inline bool ReadRequest::try_read_migrating_keys(const ReadWriteSet& used) {
  const Ownership& own = *guard_->ownership;
  const auto is_moving = [&](ReadWriteSet::Key key) { return own.keys.has(key.unit); };
  if (!may_wait() || has_waited() || !own.is_closed || !std::ranges::all_of(used.keys, is_moving))
    return false;
  const bool is_target = own.role == Ownership::Role::kReceiving;
  if (is_target ? route.routing_epoch > own.move : unfinished_move_id_ == own.move) {
    read_from_disk();
    return true;
  }
  const std::optional<Move>& move = requests.routing.map().move;
  if (is_target || !move || move->number != own.move) return false;
  const std::string step = protobuf::encode<proto::MoveStep>(
      MoveStep{.kind = MoveStep::Kind::kRows, .move = own.move, .token = own.token});
  pending_operation_ = PendingOperation::kMoveTargetProbe;
  route.is_forwarded = true;
  (void)requests.host.store().propose(move->to, {OperationType::kMoveStep, 0, {step}}, *this);
  return true;
}

// Retries the read when the shard's locks or key ownership have changed, or sends it through the
// Raft log. The wait is kept short, because reads from other nodes may be queued behind this read
// (cluster/forwarding.hpp).
inline void ReadRequest::wait_for_available_keys() {
  constexpr std::uint64_t kMaxWaitMs = 100;
  const std::uint64_t now_ms = requests.host.control().now_ms();
  if (lock_wait_count_++ == 0) lock_wait_deadline_ms_ = now_ms + kMaxWaitMs;
  const ReadWriteSet used =
      read_write_set_of(*command, std::vector<std::string_view>(args.begin(), args.end()),
                        route.database, route.scope);
  const bool is_logged = lock_wait_count_ > 1 && read_detail::needs_atomic_view(*command, used) &&
                         (command->flags & (kNoMulti | kScripting)) == 0 &&
                         command->kind != CommandKind::kScan;
  if (is_logged) {
    pending_operation_ = PendingOperation::kLoggedRead;
    return read_through_log(*this);
  }
  if (now_ms > lock_wait_deadline_ms_) return failed(Refusal::kRetry);
  requests.host.store().await_change(route.group, [this] { wait_until_readable(); });
}

inline void ReadRequest::restart() {
  const std::vector<std::string_view> words(args.begin(), args.end());
  Router router(requests.routing, requests.session, route.database);
  if (!reroute(router.add(*command, words))) return;
  lock_wait_count_ = time_advance_count_ = 0;
  last_lock_index_ = Guard::kMaxLockIndex;
  disk_read_replica_id_ = 0;
  has_time_advanced_ = false;
  if (route.groups != 0 || Router::is_for_all_shards(requests.routing, *command, route.database)) {
    if (!runs_alone()) return wait_for(WaitReason::kEarlierRequest);
    set_state(State::kReplaced);
    return requests.rerun_as_multi_shard(*this, words);
  }
  if (may_wait()) enable_key_reports();
  wait_until_readable();
}

inline Budget ReadRequest::budget_for(DiskRead view) const {
  const std::uint64_t reply_bytes = requests.host.max_reply_bytes();
  if (view != DiskRead::kFewLookups)
    return {reply_bytes, std::max(read_detail::kMaxBytesOnPool,
                                  requests.host.limits().max_steps_per_read * kWorkPerStep)};
  const std::uint64_t brief_bytes =
      read_detail::kMaxBytesOnLoop + requests.host.limits().max_value_size_bytes;
  return {std::min(reply_bytes, brief_bytes), brief_bytes, true};
}

// Executes the read on a thread of the store. A large collection that keeps changing during the
// read is read again from a snapshot.
//
// The read restarts if FLUSHDB, SWAPDB or a snapshot installation intervened. `version` is taken
// before `map` is chosen, so no such change is missed. Scans need no restart, because they locate
// their rows themselves. The read also restarts if the replica has left this node, because it may
// have seen an empty map.
inline void ReadRequest::read_from_disk(DiskRead view) {
  if (replica_number() == 0) return read_remotely();
  if (guard_ == nullptr && !check_keys_available()) return;
  if (disk_read_replica_id_ == 0) disk_read_replica_id_ = replica_number();
  requests.note(*this, RequestEvent::Kind::kReadDisk);
  ReplicatedStore& store = requests.host.store();
  const bool is_scan = command->kind == CommandKind::kScan;
  const DatabaseNumbers& numbers = reads_.databases(route.group);
  const Budget budget = budget_for(view);
  auto work = [this, &store, view, is_scan, budget, &numbers, version = numbers.version(),
               times = store.times(route.group, requests.session.read_only),
               uses = reads_.key_uses(), is_monitored = requests.host.control().monitor.is_on(),
               limits = requests.host.limits(),
               permissions = std::string(command->has(kScripting) ? requests.permissions() : "")](
                  const OrderedMap& map) {
    resp::Writer to = writer();
    const std::size_t begin = to.size();
    const std::vector<std::string_view> words(args.begin(), args.end());
    ReadScratch scratch;
    const LimitedMap limited(map, budget.work_bytes);
    ReadCall call{limited, words, route.slot, scratch,
                  ReadTimes{times.state_ms, times.now_ms, has_time_advanced_}};
    CalledCommands called(is_monitored, script_tracking.has_value());
    call.called = &called;
    call.first_key = read_detail::first_key_position(*command);
    call.budget = view == DiskRead::kFewLookups ? budget : Budget{budget.memory_bytes};
    call.database = route.database;
    call.number = numbers.number(route.database);
    call.retry_args = may_wait() ? &retry_args_ : nullptr;
    call.has_waited = has_waited();
    call.uses = uses;
    call.numbers = &numbers;
    call.permissions = permissions;
    call.scope = route.scope;
    call.max_memory_bytes = limits.max_memory_bytes;
    call.max_steps = limits.max_steps_per_read;
    call.reads_snapshot = view == DiskRead::kSnapshotScan;
    call.absent = &guard_->ownership->absent;
    const Lookup lookup = command->read(call, to);
    if (!is_scan && !numbers.is_unchanged(version)) {
      to.cut_back(begin);
      std::this_thread::yield();
      return store.post([this, view] { read_from_disk(view); });
    }
    if (view == DiskRead::kFewLookups && (scratch.is_exceeded || lookup == Lookup::kNotInMemory)) {
      to.cut_back(begin);
      return store.post([this] { read_from_disk(DiskRead::kManyLookups); });
    }
    if (lookup == Lookup::kExpiryPending) return store.post([this] { advance_time_and_retry(); });
    if (lookup == Lookup::kNotInMemory && view == DiskRead::kManyLookups &&
        !limited.is_exceeded()) {
      return store.post([this] { read_from_disk(DiskRead::kSnapshotScan); });
    }
    if (lookup != Lookup::kFound) {
      to.error(limited.is_exceeded() ? kv::kReadTooLarge : "ERR storage failure");
    }
    store.post([this, hits = scratch.hits, misses = scratch.misses, report = called.report()] {
      if (!validate_disk_read_or_restart()) return;
      requests.host.control().stats.keyspace_hits += hits;
      requests.host.control().stats.keyspace_misses += misses;
      record_script_calls(requests.host.control(), report);
      if (script_tracking) script_report_ = report;
      finish_or_block();
    });
  };
  store.read_from_disk(route.group, is_scan ? DiskRead::kScan : view, std::move(work));
}

// Returns whether the result of a disk read is still valid. If not, restarts the read.
inline bool ReadRequest::validate_disk_read_or_restart() {
  const SharedGuard& shared = requests.host.store().guard(route.group);
  const bool is_read_outdated =
      shared.has_changed_since(*guard_) &&
      read_detail::is_read_outdated(shared, *guard_, *command,
                                    std::vector<std::string_view>(args.begin(), args.end()), route);
  if (std::exchange(disk_read_replica_id_, 0) == replica_number() && !is_read_outdated) return true;
  reply.clear();
  retry_args_.clear();
  is_read_outdated ? wait_for_available_keys() : wait_until_readable();
  return false;
}

inline void ReadRequest::advance_time_and_retry(OperationType type) {
  if (++time_advance_count_ > kMaxTimeAdvances) return failed(Refusal::kNotLeader);
  requests.note(*this, RequestEvent::Kind::kExpire);
  Operation operation;
  operation.type = type;
  pending_operation_ = PendingOperation::kTimeEntry;
  (void)requests.host.store().propose(route.group, std::move(operation), *this);
}

inline void ReadRequest::read_remotely() {
  std::string body = protobuf::encode<proto::RemoteRead>(RemoteRead{
      std::string(command->name), args, protocol == resp::Protocol::kResp3, route.database,
      route.slot, route.scope, std::string(command->has(kScripting) ? requests.permissions() : ""),
      may_wait(), has_waited(), route.routing_epoch, script_tracking.has_value()});
  pending_operation_ = PendingOperation::kRemoteRead;
  requests.host.store().read_remotely(route.group, requests.last_write(route.group),
                                      std::move(body), *this);
}

inline void ReadRequest::handle_remote_reply(std::string_view answer) {
  if (requests.has_queued_before(*this)) return wait_for(WaitReason::kEarlierRequest);
  RemoteReply taken;
  if (!protobuf::decode<proto::RemoteReply>(answer, taken)) return failed(Refusal::kNotLeader);
  if (!taken.reply.empty()) {
    reply = std::move(taken.reply);
    script_report_ = std::move(taken.called);
    return finish_or_block();
  }
  if (!may_wait() || !arity_fits(*command, taken.args.size())) return failed(Refusal::kNotLeader);
  args = std::move(taken.args);
  block_on_empty_result();
}

inline void ReadRequest::failed(Refusal refusal) {
  if (refusal == Refusal::kRetry) return wait_for(WaitReason::kGuard);
  // Treat an unknown outcome as kNotLeader, so that the read can be retried. This is safe, because
  // a read's log entry changes no key.
  if (refusal == Refusal::kUnknown) refusal = Refusal::kNotLeader;
  if (keep_waiting(refusal)) return;
  const bool is_local_read = requests.session.read_only && !route.is_forwarded;
  const bool may_repeat =
      refusal == Refusal::kNotLeader && !is_local_read && requests.forwards(route);
  if (!may_repeat) return refuse(refusal);
  wait_for(WaitReason::kLeader);
}

inline void ReadRequest::on_finish() {
  if (!refused) requests.remember_script_keys(script_tracking, script_report_);
  --requests.reads_in_flight;
  if (is_watch()) {
    --requests.watches_in_flight;
    finish_watch();
  }
  std::vector<std::string>().swap(args);
}

// ---- WATCH --------------------------------------------------------------------------------------

// Proposes a log entry that makes the replicas track key deletions, and then retries WATCH.
// Watching an absent key requires this tracking. Returns false if nothing was proposed.
inline bool ReadRequest::start_recording_deletions() {
  if (!reply.starts_with('*') || time_advance_count_ >= kMaxTimeAdvances) return false;
  const auto is_unsure = [](const WatchedKey& watched) {
    return !watched.token.is_present && watched.token.watch_index == Index{};
  };
  if (std::ranges::none_of(watched_keys(args, reply), is_unsure)) return false;
  reply.clear();
  advance_time_and_retry(OperationType::kKeepRemovals);
  return true;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_READ_HPP
