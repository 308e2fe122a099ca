// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/read.hpp - GET and other commands that only read.
//
//   run() ──> this node may serve reads, and the rows are in memory ──> reply at once
//         └─> ReadRequest: wait for Raft ──> memory ──> the disk (other threads) ──> reply
//                  │                            └── a key is about to expire: a log entry first
//                  ├── this node has no replica: the leader reads (remote_reads.hpp)
//                  └── it is between two writes: deferred_reads.hpp
//
// A read sees one state of its shard. On the event loop, it holds the mutex under which entries
// become visible. On another thread, it reads a ShardView.
//
// Guarantees: A read sees the earlier writes of its connection. It never sees later writes of that
//             connection, because those wait for the read or defer it (order.hpp). It never sees
//             older data than the connection's previous read of the same shard, because it waits
//             for that read. Stale reads (client.follower_reads) are exempt from this last rule.
// Threads:    the event loop. A disk read runs on one of the store's threads, and changes only its
//             own request.
#ifndef SESHAT_SERVER_REQUESTS_READ_HPP
#define SESHAT_SERVER_REQUESTS_READ_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/base/random.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/called_commands.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/read_only_transaction.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read_options.hpp"
#include "seshat/server/requests/read_rules.hpp"
#include "seshat/server/requests/read_through_log.hpp"
#include "seshat/server/requests/remote_read_messages.hpp"
#include "seshat/server/requests/script_stats.hpp"
#include "seshat/server/requests/waiting.hpp"

namespace seshat {

// Executes the reads of one connection.
class ReadExecutor {
 public:
  explicit ReadExecutor(InFlightRequests& requests)
      : requests_(requests),
        random_state_(requests.host.control().unix_time_us() ^ requests.session.id << 40) {}

  // Executes a read command: at once if possible, and otherwise as a queued ReadRequest.
  // `replaces_write` says that the client has sent this script as a write, with the steps of one.
  void run(const Command& command, Args args, const Route& route, bool replaces_write = false);
  // Executes a read from memory, and returns kFound if `reply` is complete. A large read returns
  // kNotInMemory, because running it on the event loop would delay heartbeats.
  // kAbsent means that it needs a log entry.
  [[nodiscard]] Lookup try_read_from_memory(const Command& command, const Route& route, Args args,
                                            resp::Writer& reply, const ReadOptions& options = {});
  // Calls try_read_from_memory() and writes the reply directly to the connection's output.
  [[nodiscard]] Lookup try_reply_from_memory(const Command& command, const Route& route,
                                             Args args) {
    resp::Writer reply(requests_.replies.output_buffer(), requests_.session.protocol);
    const ScriptTrackingEpoch tracking_epoch_at_submit = requests_.script_tracking_epoch(command);
    if (!tracking_epoch_at_submit) return try_read_from_memory(command, route, args, reply);
    std::string call_report;
    const Lookup lookup =
        try_read_from_memory(command, route, args, reply, {.call_report = &call_report});
    if (lookup == Lookup::kFound)
      requests_.track_script_keys(tracking_epoch_at_submit, call_report);
    return lookup;
  }
  // Updates the access times of the keys of a read that is not tried from memory.
  void record_accesses(const Command& command, const Route& route, Args args) {
    const std::unique_lock lock = lock_shard(route.group);
    touch_keys(command, route, args);
  }
  // Returns true if all `keys` are certainly absent, and false if any of them may exist.
  [[nodiscard]] bool are_keys_absent(const Route& route, const std::vector<std::string>& keys);
  // Returns the seed for all attempts of one read, so that they look like one run.
  [[nodiscard]] bool has_last_script_drawn() const { return scratch_.has_script_drawn; }
  [[nodiscard]] std::uint64_t take_random_seed() { return splitmix64(random_state_); }

  // Returns whether the client may WATCH `new_key_count` more keys,
  // and replies with an error if not.
  [[nodiscard]] bool check_watch_or_reply_error(std::size_t new_key_count);

 private:
  // Points the members below at `group`, and keeps its state from changing.
  [[nodiscard]] std::unique_lock<std::mutex> lock_shard(GroupId group);
  // Call it after lock_shard(). It skips scripts, because each command in a script does this itself.
  void touch_keys(const Command& command, const Route& route, Args args) const {
    if (!command.has_flag(kScripting) && (!requests_.session.no_touch || command.name == "touch"))
      record_key_accesses(shard_.key_access_times, command, args, route.database);
  }

  InFlightRequests& requests_;
  ReadScratch scratch_;
  std::uint64_t random_state_;
  // Cached pointers for the most recently read shard. They avoid repeated calls to the store.
  GroupId cached_group_;
  LiveShard shard_;
  const PublishedAccessState* published_access_state_ = nullptr;
};

// A read that could not be answered at once.
class ReadRequest : public Request {
 public:
  ReadRequest(InFlightRequests& connection_requests, const Command* request_command,
              ReadExecutor& read_executor)
      : Request(connection_requests, request_command),
        read_executor_(read_executor),
        random_seed_(read_executor.take_random_seed()) {}

  // Call it before begin(), if this read repeats an earlier run.
  void use_random_seed(std::uint64_t seed) { random_seed_ = seed; }
  // Starts the read, or lets it wait for its turn.
  void begin() {
    wait_reason_ = WaitReason::kTurn;
    if (!try_start()) return;
    last_seen_leader_read_count_ = requests.leader_served_read_count(route.group);
    previous_write_ = requests.last_write_ticket(route.group);
    if (!requests.host.store().can_read_now(route.group, previous_write_,
                                            requests.session.read_only))
      return wait_until_readable();
    on_read_allowed();
  }
  // Calls on_read_allowed() once the local replica is current enough for this read. To find that
  // out, a follower asks the leader for a read index. A node without a replica forwards the read
  // instead.
  void wait_until_readable() {
    wait_reason_ = WaitReason::kReadIndex;
    last_seen_leader_read_count_ = requests.leader_served_read_count(route.group);
    previous_write_ = requests.last_write_ticket(route.group);
    if (replica_generation() == 0) return read_remotely();
    const bool allows_follower_read =
        requests.session.read_only ||
        (command != nullptr && command->has_flag(kAllowedOnFollowers));
    requests.host.store().notify_when_readable(route.group, requests.last_write_ticket(route.group),
                                               allows_follower_read, *this);
  }
  // Executes the read on another thread, so that the event loop does not wait for the disk. The
  // first attempt may do only a little work. If that is not enough, the read is retried on the
  // threads for long reads.
  void read_from_disk() {
    const bool is_long = command->has_flag(kScripting) || command->kind == CommandKind::kScan;
    read_from_disk(is_long ? DiskReadKind::kManyLookups : DiskReadKind::kFewLookups);
  }
  // Proposes a log entry that advances the replicated time, and then repeats the read. This is
  // needed when a key has expired by the leader's clock, but not yet in the replicated state.
  void propose_entry_and_retry(OperationType type = OperationType::kAdvanceClock);

  // Asks the store to report keys that gain elements, so that a blocking read can be woken.
  // Reporting may take effect only after the next log entry has been applied.
  void start_tracking_ready_keys() {
    may_have_missed_wakeup_ =
        !requests.host.store().key_change_tracker().start_tracking_ready_keys(route.group) ||
        may_have_missed_wakeup_;
  }

  // ---- Request
  void on_done(const Outcome& outcome) override;
  void on_read_allowed() override;
  void on_failed(Refusal refusal) override;
  void restart() override;
  void on_finish() override;
  [[nodiscard]] bool try_read_on_leader() override {
    if (!requests.should_forward(route) || is_blocking_command()) return false;
    read_remotely();
    return true;
  }

  // ---- For deferred_reads.hpp
  [[nodiscard]] ReadWriteSet keys() const {
    return read_write_set_of(*command, std::vector<std::string_view>(args.begin(), args.end()),
                             route.database, route.scope);
  }
  // Returns whether the replica has paused for this read, which fixes the state that it sees.
  [[nodiscard]] bool has_reached_pause() const { return deferred_time_ms_ != 0; }
  // Fixes the present state as the one that this read sees, at `time_ms`. Runs the read if
  // `may_run_now` and that is cheap, and otherwise takes a view. The call may delete this object.
  void run_or_take_view(std::uint64_t time_ms, bool may_run_now);
  // Makes this a normal read again.
  void cancel_deferral() {
    view_.reset();
    deferred_time_ms_ = 0;
    wait_reason_ = WaitReason::kTurn;
    requests.order.set_state(*this, State::kWaiting);
  }
  std::uint64_t deferral_id = 0;  // the same for all reads before one write

  // A script's ACL rules, from when it arrived. The session may get another user before it runs.
  std::string acl_rules;
  bool replaces_write = false;  // see ReadExecutor::run()

 protected:
  // Continues a deferred read, or one that has only waited for an earlier read. Returns false if it
  // must begin again.
  [[nodiscard]] bool try_resume() {
    if (state() == State::kDeferred) {
      if (view_ != nullptr && wait_reason_ != WaitReason::kDisk &&
          (requests.host.store().is_too_old(*view_) || !requests.must_wait_for_client(route.group)))
        read_from_disk();
      return true;
    }
    if (wait_reason_ != WaitReason::kEarlierRead || requests.order.is_recovering() ||
        route.routing_epoch != requests.routing.routing_epoch() ||
        replica_generation_at_wait_ != replica_generation())
      return false;
    on_read_allowed();
    return true;
  }

  std::string script_call_report_;  // a script's commands and keys, for CLIENT TRACKING

 private:
  // How often one read may call propose_entry_and_retry(). Without a limit, the read could retry
  // forever, because more keys may expire during each wait.
  static constexpr int kMaxClockAdvances = 16;

  // What the read waits for, and who continues it.
  enum class WaitReason : std::uint8_t {
    kTurn,          // restart()
    kEarlierRead,   // restart(); the replica is recent enough
    kReadIndex,     // on_read_allowed()
    kDisk,          // on_disk_read_done()
    kLock,          // wait_until_readable()
    kClockAdvance,  // on_done(), as for the next ones
    kRemoteRead,
    kReadThroughLog,
    kMoveTargetProbe,
  };

  [[nodiscard]] bool is_watch_command() const { return command->kind == CommandKind::kWatch; }
  [[nodiscard]] std::string_view reply_after_draw() const {
    return requests.host.store().cluster_version() >= ClusterVersion::k2_0 ? kHasDrawnReply
                                                                           : kNeedsLogEntryReply;
  }
  // What a thread needs for a disk read besides the request, and what it has found out.
  struct DiskRead {
    DiskReadKind kind;
    Budget budget;
    ExpiryCheckTimes expiry_times;
    kv::Limits limits;
    KeyAccessTimes* access_times;
    bool is_monitored;
    std::uint64_t replica_generation;
    Lookup lookup = Lookup::kFound;
    std::uint64_t hits = 0;
    std::uint64_t misses = 0;
    bool has_script_drawn = false;
    std::string call_report = {};  // the commands that a script has called
  };
  void read_from_disk(DiskReadKind read_kind);
  [[nodiscard]] Budget disk_read_budget(DiskReadKind read_kind) const;
  [[nodiscard]] std::uint64_t max_steps(const kv::Limits& limits) const {
    return replaces_write ? limits.max_steps_in_place_of_write : limits.max_steps_per_read;
  }
  // These two run on the thread of the disk read.
  [[nodiscard]] bool may_read_in(const ShardAccessState& access_state) const;
  void read_view(const ShardView& view, DiskRead& read);
  void on_disk_read_done(const DiskRead& read);
  [[nodiscard]] Lookup try_read_from_memory();
  [[nodiscard]] std::uint64_t replica_generation() const {
    return requests.host.store().replica_generation(route.group);
  }
  // Continues the read when another request has ended. A replica that was created during the wait
  // may lag behind, so the read then has to wait for Raft again.
  void wait_for_earlier_read() {
    wait_reason_ = WaitReason::kEarlierRead;
    replica_generation_at_wait_ = replica_generation();
    set_state(State::kWaiting);
  }
  // Returns true if the read may run now: the shard owns its keys, and none is locked. Otherwise,
  // arranges a retry or fails the request.
  [[nodiscard]] bool check_key_access_or_retry();
  // Handles a read whose keys are locked or moving: retries it later, or runs it through the Raft
  // log.
  void wait_for_available_keys();
  [[nodiscard]] bool try_read_migrating_keys(const ReadWriteSet& read_write_set);
  // Forwards the read to another node, which executes it and returns the reply.
  void read_remotely();
  void handle_remote_reply(std::string_view encoded_reply);
  // Makes a blocking read wait for data. If the store started to report new elements too late, the
  // read may have missed its wake-up. In that case, this function first commits a log entry, which
  // ensures that reporting is on, and then repeats the read.
  //
  // That log entry can't come before the first attempt, because XREAD must resolve the id "$" (the
  // stream's latest entry) as soon as the request arrives.
  void block_on_empty_result() {
    may_have_missed_wakeup_ ? propose_entry_and_retry() : block_on_keys();
  }
  // Finishes the request with its reply, unless the request has to wait. A blocking read that has
  // found nothing waits for data. WATCH waits for the shard to start recording deletions, and then
  // runs again.
  void finish_or_block() {
    if (is_watch_command() && maybe_start_tracking_deletions()) return;
    if (is_blocking_command() && is_null_reply(reply)) {
      reply.clear();
      if (!retry_args_.empty()) args = std::exchange(retry_args_, {});
      lock_wait_count_ = 0;
      return block_on_empty_result();
    }
    requests.record_trace_event(*this, RequestEvent::Kind::kReply);
    requests.finish(*this);
  }
  [[nodiscard]] bool maybe_start_tracking_deletions();
  // Completes WATCH: stores the key versions from `reply` in the session, and replies OK.
  void finish_watch() {
    TransactionQueue& transaction = requests.session.transaction;
    // A WATCH over several shards needs no work here in two cases: it already has its OK reply, or
    // it is a refused sub-request. The MultiShardRequest handles both.
    if (reply.starts_with('+') || (sub_request_receiver != nullptr && refusal_reason)) return;
    if (!reply.starts_with('*')) return transaction.mark_watch_failed();
    for (WatchedKey& watched_key : parse_watch_tokens_reply(args, reply, route.database)) {
      watched_key.group = route.group;
      transaction.watch(std::move(watched_key));
    }
    reply.clear();
    writer().simple_string("OK");
  }

  ReadExecutor& read_executor_;
  std::vector<std::string> retry_args_;  // arguments for the next attempt of a blocking read
  std::uint64_t random_seed_;
  std::uint64_t deferred_time_ms_ = 0;     // see run_or_take_view()
  std::shared_ptr<const ShardView> view_;  // set for a deferred read that has not run at its pause
  // InFlightRequests::leader_served_read_count(), as this read has last seen it.
  std::uint64_t last_seen_leader_read_count_ = 0;
  // The connection's last write when the read began. An earlier script may turn out to write.
  WriteTicket previous_write_;
  std::uint64_t replica_generation_at_wait_ = 0;  // see wait_for_earlier_read()
  WaitReason wait_reason_ = WaitReason::kTurn;
  // How often this read has asked for a log entry that advances the shard's clock.
  int clock_advance_count_ = 0;
  // The id of a key migration whose target shard was not serving the keys yet when this read
  // checked, or 0. See try_read_migrating_keys().
  std::uint64_t probed_move_number_ = 0;

  std::shared_ptr<const ShardAccessState> access_state_;  // key ownership and locks, as last seen
  // The read ignores locks taken after this log index.
  Index ignore_locks_after_index_ = ShardAccessState::kMaxLogIndex;
  int lock_wait_count_ = 0;
  std::uint64_t lock_wait_deadline_ms_ = 0;
  // Whether a log entry has advanced the shard's clock since the request arrived.
  bool has_shard_clock_advanced_ = false;
  // Whether this blocking read may have missed a notification that a key has gained elements. If
  // so, the read runs again before it blocks.
  bool may_have_missed_wakeup_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- ReadExecutor -------------------------------------------------------------------------------

inline void ReadExecutor::run(const Command& command, Args args, const Route& route,
                              bool replaces_write) {
  ConnectionHost& host = requests_.host;
  const bool is_watch = command.kind == CommandKind::kWatch;
  const std::optional<std::uint64_t> block_timeout_ms =
      blocking_timeout_ms(requests_, command, args);
  // The usual case: everything is in memory, and the reply goes straight to the output.
  const bool is_plain_read = !is_watch && !block_timeout_ms && command.kind != CommandKind::kScan;
  if (!is_watch && !block_timeout_ms) requests_.track_read_keys(command, args);
  Lookup lookup = Lookup::kFound;
  if (is_plain_read && requests_.replies.empty() &&
      host.store().can_read_now(route.group, requests_.last_write_ticket(route.group),
                                requests_.session.read_only)) {
    lookup = try_reply_from_memory(command, route, args);
    if (lookup == Lookup::kFound) return;
  }
  const std::size_t args_bytes = TransactionQueue::command_size_bytes(args);
  const std::size_t value_count = max_values_in_reply(command, args);
  BlockingRequest<ReadRequest>* blocking_read = nullptr;
  if (block_timeout_ms) {
    blocking_read =
        &requests_.add<BlockingRequest<ReadRequest>>(&command, args_bytes, value_count, *this);
  }
  ReadRequest& request = blocking_read
                             ? *blocking_read
                             : requests_.add<ReadRequest>(&command, args_bytes, value_count, *this);
  request.route = route;
  request.replaces_write = replaces_write;
  if (command.has_flag(kScripting)) request.acl_rules = requests_.acl_rules_text();
  request.script_tracking_epoch = requests_.script_tracking_epoch(command);
  request.args.assign(args.begin(), args.end());
  requests_.replies.set_memory_usage(request, args_bytes);
  if (request.sub_request_receiver == nullptr) request.access = Request::Access::kRead;
  const bool is_script = command.has_flag(kScripting) && command.keys.numkeys_position != 0;
  request.allows_deferral = !block_timeout_ms && (is_plain_key_read(command) || is_script);
  // Otherwise a key could change between a later read and the WATCH, and EXEC would not notice.
  if (is_watch) requests_.delay_later_requests(request);
  if (blocking_read != nullptr) {
    blocking_read->register_awaited_keys(*block_timeout_ms);
    request.start_tracking_ready_keys();
  } else {
    requests_.hold_invalidations_behind(request);
  }
  // If the in-memory lookup above has missed, go straight to the disk.
  if (lookup == Lookup::kNotInMemory && host.is_under_client_memory_limit())
    return request.read_from_disk();
  request.begin();
}

inline bool ReadExecutor::check_watch_or_reply_error(std::size_t new_key_count) {
  TransactionQueue& transaction = requests_.session.transaction;
  if (transaction.is_in_multi()) {
    requests_.reply_error("ERR WATCH inside MULTI is not allowed");
    return false;
  }
  if (transaction.can_watch_more_keys(new_key_count)) return true;
  transaction.mark_watch_failed();
  requests_.reply_error("ERR too many watched keys: at most " +
                        std::to_string(TransactionQueue::kMaxWatchedKeys) + " on a connection");
  return false;
}

inline Lookup ReadExecutor::try_read_from_memory(const Command& command, const Route& route,
                                                 Args args, resp::Writer& reply,
                                                 const ReadOptions& options) {
  const auto& [retry_args, is_blocking_retry, has_shard_clock_advanced, ignore_locks_after_index,
               call_report, acl_rules, random_seed, deferred_time_ms] = options;
  ConnectionHost& host = requests_.host;
  const LazyExpiryCheckTimes expiry_times{host.store(), route.group, requests_.session.read_only,
                                          has_shard_clock_advanced};
  scratch_.hits = scratch_.misses = scratch_.read_bytes = 0;
  scratch_.is_budget_exceeded = scratch_.has_script_drawn = false;
  std::unique_lock lock = lock_shard(route.group);
  const std::uint32_t storage_number = shard_.storage_numbers->storage_number(route.database);
  const ShardAccessState& access_state = *published_access_state_->current();
  if (!access_state.can_skip_key_checks(route.routing_epoch) &&
      access_state.check_access(read_write_set_of(command, args, route.database, route.scope),
                                route.routing_epoch, ignore_locks_after_index) !=
          ShardAccessState::AccessDecision::kAllowed)
    return Lookup::kLockedOrMoved;
  touch_keys(command, route, args);
  const std::size_t reply_size_before_command = reply.size();
  constexpr std::size_t kMaxReadBytes = read_detail::kMaxEventLoopReadBytes;
  const BudgetedMap budgeted_rows(*shard_.rows, kMaxReadBytes);
  ReadCall call{budgeted_rows, args, route.slot, scratch_, expiry_times};
  call.first_key_position = read_detail::first_key_position(command);
  call.budget = {std::min(kMaxReadBytes, host.max_reply_bytes()), kMaxReadBytes, true};
  call.database = route.database;
  call.database_storage_number = storage_number;
  call.retry_args = retry_args;
  call.is_blocking_retry = is_blocking_retry;
  call.key_access_times = shard_.key_access_times;
  if (deferred_time_ms != 0)
    call.expiry_clock = ExpiryCheckTimes{deferred_time_ms, deferred_time_ms, true};
  std::uint64_t next_random_state = random_state_;
  call.random_seed = random_seed != 0 ? random_seed : splitmix64(next_random_state);
  std::unique_ptr<ScriptCallRecorder> call_recorder;
  if (command.has_flag(kScripting)) {
    call_recorder = std::make_unique<ScriptCallRecorder>(host.control().monitor_feed.has_clients(),
                                                         call_report != nullptr);
    call.call_recorder = call_recorder.get();
    call.permissions = acl_rules != nullptr ? *acl_rules : requests_.acl_rules_text();
    call.database_count = host.limits().database_count;
    call.scope = route.scope;
    call.max_memory_bytes = host.limits().max_memory_bytes;
  }
  Lookup lookup = command.read(call, reply);
  lock.unlock();
  if (scratch_.is_budget_exceeded) {
    reply.cut_back(reply_size_before_command);
    lookup = Lookup::kNotInMemory;
  }
  if (lookup == Lookup::kFound) {
    random_state_ = next_random_state;
    host.control().stats.keyspace_hits += scratch_.hits;
    host.control().stats.keyspace_misses += scratch_.misses;
    if (call_recorder) record_script_calls(host.control(), call_recorder->encode_report());
    if (call_recorder && call_report != nullptr) *call_report = call_recorder->encode_report();
  }
  read_detail::free_large_buffer(scratch_);
  return lookup;
}

inline bool ReadExecutor::are_keys_absent(const Route& route,
                                          const std::vector<std::string>& keys) {
  constexpr std::size_t kMaxKeysToCheck = 128;  // checking more keys would delay the event loop
  if (keys.size() > kMaxKeysToCheck) return false;
  const std::unique_lock lock = lock_shard(route.group);
  if (!published_access_state_->current()->can_skip_key_checks(route.routing_epoch)) return false;
  StoredValue value;
  return std::ranges::all_of(keys, [&](const std::string& key) {
    return read_value(*shard_.rows, shard_.storage_numbers->storage_number(route.database),
                      slot_of(key), key, scratch_, value) == Lookup::kAbsent;
  });
}

inline std::unique_lock<std::mutex> ReadExecutor::lock_shard(GroupId group) {
  if (shard_.visibility_mutex == nullptr || cached_group_ != group) {
    ReplicatedStore& store = requests_.host.store();
    shard_ = store.live_shard(group);
    published_access_state_ = &store.access_state(group);
    cached_group_ = group;
  }
  return std::unique_lock(*shard_.visibility_mutex);
}

// ---- ReadRequest --------------------------------------------------------------------------------

inline void ReadRequest::on_done(const Outcome& outcome) {
  if (requests.is_disconnected) return requests.finish(*this);
  switch (wait_reason_) {
    case WaitReason::kClockAdvance:
      has_shard_clock_advanced_ = true;
      may_have_missed_wakeup_ = false;
      return wait_until_readable();
    case WaitReason::kRemoteRead:
      ++requests.leader_served_read_counts[route.group];
      has_shard_clock_advanced_ = false;
      return handle_remote_reply(outcome.reply);
    case WaitReason::kReadThroughLog:
      ++requests.leader_served_read_counts[route.group];
      return finish_read_through_log(*this, outcome);
    case WaitReason::kMoveTargetProbe:
      if (outcome.kind != Outcome::Kind::kOk) return on_failed(Refusal::kRetry);
      probed_move_number_ = access_state_->ownership->move_number;
      return on_read_allowed();
    default:
      raft::require(false, "a read gets an outcome that it has not asked for");
  }
}

inline void ReadRequest::on_read_allowed() {
  if (requests.is_disconnected) return requests.finish(*this);

  if (replica_generation() == 0) return read_remotely();
  // The leader may have shown an earlier read newer data than the local replica has. So ask the
  // leader again how recent the replica must be.
  if (last_seen_leader_read_count_ != requests.leader_served_read_count(route.group) ||
      previous_write_ != requests.last_write_ticket(route.group))
    return wait_until_readable();
  if (!requests.order.may_execute(*this)) return wait_for_earlier_read();
  if (!requests.host.is_under_client_memory_limit()) {
    return requests.host.store().post([this] { wait_until_readable(); });
  }
  if (!check_key_access_or_retry()) return;
  if (command->kind == CommandKind::kScan) return read_from_disk();
  switch (try_read_from_memory()) {
    case Lookup::kLockedOrMoved:
      retry_args_.clear();
      return wait_for_available_keys();
    case Lookup::kNotInMemory:
      return read_from_disk();
    case Lookup::kExpiryPending:
      return propose_entry_and_retry();
    case Lookup::kAbsent:
      reply = read_executor_.has_last_script_drawn() ? reply_after_draw() : kNeedsLogEntryReply;
      break;
    case Lookup::kFailed:
      reply = kStorageFailureReply;
      break;
    default:
      break;
  }
  finish_or_block();
}

inline Lookup ReadRequest::try_read_from_memory() {
  requests.record_trace_event(*this, RequestEvent::Kind::kReadMemory);
  const std::vector<std::string_view> arg_views(args.begin(), args.end());
  resp::Writer reply_writer = writer();
  return read_executor_.try_read_from_memory(
      *command, route, arg_views, reply_writer,
      {is_blocking_command() ? &retry_args_ : nullptr, has_ever_blocked(),
       has_shard_clock_advanced_, ignore_locks_after_index_,
       script_tracking_epoch ? &script_call_report_ : nullptr, &acl_rules, random_seed_,
       deferred_time_ms_});
}

inline void ReadRequest::run_or_take_view(std::uint64_t time_ms, bool may_run_now) {
  if (requests.is_disconnected) return requests.finish(*this);
  deferred_time_ms_ = std::max<std::uint64_t>(time_ms, 1);
  if (may_run_now && try_read_from_memory() == Lookup::kFound) return finish_or_block();
  if (!may_run_now)
    read_executor_.record_accesses(*command, route,
                                   std::vector<std::string_view>(args.begin(), args.end()));
  reply.clear();
  wait_reason_ = WaitReason::kTurn;
  view_ = requests.host.store().hold_view(route.group, route.database);
}

inline bool ReadRequest::check_key_access_or_retry() {
  access_state_ = requests.host.store().access_state(route.group).current();
  if (access_state_->can_skip_key_checks(route.routing_epoch)) return true;
  const ReadWriteSet read_write_set = keys();
  if (lock_wait_count_ == 0 && !read_detail::needs_atomic_read(*command, read_write_set))
    ignore_locks_after_index_ = access_state_->last_prepare_log_index();
  const ShardAccessState::AccessDecision access_decision =
      access_state_->check_access(read_write_set, route.routing_epoch, ignore_locks_after_index_);
  if (access_decision == ShardAccessState::AccessDecision::kAllowed) return true;
  if (access_decision == ShardAccessState::AccessDecision::kReroute ||
      route.routing_epoch < requests.routing.routing_epoch()) {
    on_failed(Refusal::kRetry);
  } else if (!try_read_migrating_keys(read_write_set)) {
    wait_for_available_keys();
  }
  return false;
}

// Lets the first attempt of a blocking read use keys that are frozen for migration to another
// shard. XREAD needs this: it must resolve the id "$" at once, or it would miss stream entries.
// Returns false if the read has to wait.
//
// The frozen keys become stale when the target shard starts serving them. To check for that, this
// function first sends the target an empty batch of rows. If the target accepts the batch, it is
// still receiving the keys, so the local copies are current.
inline bool ReadRequest::try_read_migrating_keys(const ReadWriteSet& read_write_set) {
  const Ownership& ownership = *access_state_->ownership;
  const auto is_moving = [&](ReadWriteSet::LockId lock_id) {
    return ownership.keys.contains(lock_id.slot_or_database);
  };
  if (!is_blocking_command() || has_ever_blocked() || !ownership.are_keys_closed ||
      !std::ranges::all_of(read_write_set.keys, is_moving))
    return false;
  const bool is_move_target = ownership.role == Ownership::Role::kReceiving;
  if (is_move_target ? route.routing_epoch > ownership.move_number
                     : probed_move_number_ == ownership.move_number) {
    read_from_disk();
    return true;
  }
  const std::optional<Move>& move = requests.routing.shard_map().move;
  if (is_move_target || !move || move->number != ownership.move_number) return false;
  const std::string encoded_probe =
      protobuf::encode<proto::MoveStep>(MoveStep{.kind = MoveStep::Kind::kRows,
                                                 .move_number = ownership.move_number,
                                                 .sender_token = ownership.sender_token});
  wait_reason_ = WaitReason::kMoveTargetProbe;
  route.must_forward = true;
  (void)requests.host.store().propose(move->to, {OperationType::kMoveStep, 0, {encoded_probe}},
                                      *this);
  return true;
}

// Waits for the shard's locks or key ownership to change, and then retries the read. If an atomic
// multi-key read has to wait a second time, it may run through the Raft log instead. The wait is
// kept short, because reads from other nodes may be queued behind this read
// (cluster/forwarding.hpp).
inline void ReadRequest::wait_for_available_keys() {
  constexpr std::uint64_t kMaxLockWaitMs = 100;
  const std::uint64_t now_ms = requests.host.control().now_ms();
  if (lock_wait_count_++ == 0) lock_wait_deadline_ms_ = now_ms + kMaxLockWaitMs;
  const ReadWriteSet read_write_set = keys();
  const bool should_read_through_log =
      lock_wait_count_ > 1 && read_detail::needs_atomic_read(*command, read_write_set) &&
      (command->flags & (kNoMulti | kScripting)) == 0 && command->kind != CommandKind::kScan;
  if (should_read_through_log) {
    wait_reason_ = WaitReason::kReadThroughLog;
    return propose_read_through_log(*this);
  }
  if (now_ms > lock_wait_deadline_ms_) return on_failed(Refusal::kRetry);
  wait_reason_ = WaitReason::kLock;
  requests.host.store().run_on_shard_change_or_tick(route.group, [this] { wait_until_readable(); });
}

inline void ReadRequest::restart() {
  if (try_resume()) return;
  if (requests.is_disconnected) return requests.finish(*this);
  const std::vector<std::string_view> arg_views(args.begin(), args.end());
  RouteBuilder route_builder(requests.routing, requests.session, route.database);
  if (!try_reroute(route_builder.add(*command, arg_views))) return;
  lock_wait_count_ = clock_advance_count_ = 0;
  ignore_locks_after_index_ = ShardAccessState::kMaxLogIndex;
  has_shard_clock_advanced_ = false;
  if (route.multi_shard_mask != 0 ||
      RouteBuilder::must_broadcast_to_shards(requests.routing, *command, route.database)) {
    access = Access::kExclusive;
    wait_reason_ = WaitReason::kTurn;
    if (try_start()) requests.rerun_as_multi_shard(*this, arg_views);
    return;
  }
  if (is_blocking_command()) start_tracking_ready_keys();
  begin();
}

inline Budget ReadRequest::disk_read_budget(DiskReadKind read_kind) const {
  const std::uint64_t max_reply_bytes = requests.host.max_reply_bytes();
  if (read_kind != DiskReadKind::kFewLookups)
    return {max_reply_bytes, std::max(read_detail::kMaxThreadPoolReadBytes,
                                      max_steps(requests.host.limits()) * kWorkPerLuaInstruction)};
  const std::uint64_t max_small_read_bytes =
      read_detail::kMaxEventLoopReadBytes + requests.host.limits().max_value_size_bytes;
  return {std::min(max_reply_bytes, max_small_read_bytes), max_small_read_bytes, true};
}

// Unless the read is deferred, its thread takes the view. A read in the queue thus holds no rows.
inline void ReadRequest::read_from_disk(DiskReadKind read_kind) {
  if (view_ == nullptr && replica_generation() == 0) return read_remotely();
  if (view_ == nullptr && access_state_ == nullptr && !check_key_access_or_retry()) return;
  requests.record_trace_event(*this, RequestEvent::Kind::kReadDisk);
  wait_reason_ = WaitReason::kDisk;
  ReplicatedStore& store = requests.host.store();
  ExpiryCheckTimes expiry_times{deferred_time_ms_, deferred_time_ms_, true};
  if (view_ == nullptr) {
    expiry_times = store.expiry_check_times(route.group, requests.session.read_only);
    expiry_times.is_applied_time_fresh = has_shard_clock_advanced_;
  }
  DiskRead read{read_kind,
                disk_read_budget(read_kind),
                expiry_times,
                requests.host.limits(),
                store.live_shard(route.group).key_access_times,
                requests.host.control().monitor_feed.has_clients(),
                replica_generation()};
  auto read_task = [this, &store, read, is_wanted = wants_reply()](const OrderedMap&) mutable {
    if (is_wanted) read_view(view_ ? *view_ : store.open_view(route.group, route.database), read);
    store.post([this, read = std::move(read)] { on_disk_read_done(read); });
  };
  store.read_from_disk(route.group, read_kind, std::move(read_task));
}

// Returns whether the read may still use its keys, which check_key_access_or_retry() has allowed.
inline bool ReadRequest::may_read_in(const ShardAccessState& access_state) const {
  if (access_state.version == access_state_->version ||
      access_state.can_skip_key_checks(route.routing_epoch))
    return true;
  const ReadWriteSet read_write_set = keys();
  const Index max_prepare_index = read_detail::needs_atomic_read(*command, read_write_set)
                                      ? ShardAccessState::kMaxLogIndex
                                      : Index{};
  return access_state.check_access(read_write_set, route.routing_epoch, max_prepare_index) ==
         ShardAccessState::AccessDecision::kAllowed;
}

// Leaves kNotInMemory in `read.lookup` only if the read needs a larger budget.
inline void ReadRequest::read_view(const ShardView& view, DiskRead& read) {
  if (!has_reached_pause() && !may_read_in(*view.access_state)) {
    read.lookup = Lookup::kLockedOrMoved;
    return;
  }
  const bool is_short = read.kind == DiskReadKind::kFewLookups;
  const std::vector<std::string_view> arg_views(args.begin(), args.end());
  ReadScratch scratch;
  const BudgetedMap budgeted_rows(*view.rows, read.budget.max_work_units);
  read.expiry_times.applied_time_ms =
      std::max(read.expiry_times.applied_time_ms, view.applied_time_ms);
  ReadCall call{budgeted_rows, arg_views, route.slot, scratch, read.expiry_times};
  ScriptCallRecorder call_recorder(read.is_monitored, script_tracking_epoch.has_value());
  call.call_recorder = &call_recorder;
  call.first_key_position = read_detail::first_key_position(*command);
  call.budget = is_short ? read.budget : Budget{read.budget.max_memory_bytes};
  call.database = route.database;
  call.database_storage_number = view.storage_number;
  call.random_seed = random_seed_;
  call.retry_args = is_blocking_command() ? &retry_args_ : nullptr;
  call.is_blocking_retry = has_ever_blocked();
  call.key_access_times = read.access_times;
  call.permissions = acl_rules;
  call.database_count = read.limits.database_count;
  call.scope = route.scope;
  call.max_memory_bytes = read.limits.max_memory_bytes;
  call.max_steps = command->is_write() ? Operation::kDefaultMaxSteps : max_steps(read.limits);
  call.max_steps_between_commands = read.limits.max_steps_per_read;
  call.unowned_keys = &view.access_state->ownership->unowned_keys;
  resp::Writer reply_writer = writer();
  read.lookup = command->read(call, reply_writer);
  if (is_short && (scratch.is_budget_exceeded || read.lookup == Lookup::kNotInMemory)) {
    read.lookup = Lookup::kNotInMemory;
    return;
  }
  if (read.lookup == Lookup::kExpiryPending) return;
  if (read.lookup == Lookup::kAbsent) {
    reply = kNeedsLogEntryReply;
    read.has_script_drawn = scratch.has_script_drawn;
  } else if (read.lookup != Lookup::kFound && budgeted_rows.is_over_budget()) {
    reply_writer.error(kv::kReadTooLargeError);
  } else if (read.lookup != Lookup::kFound) {
    reply = kStorageFailureReply;
  } else {
    read.hits = scratch.hits;
    read.misses = scratch.misses;
    read.call_report = call_recorder.encode_report();
  }
  read.lookup = Lookup::kFound;
}

inline void ReadRequest::on_disk_read_done(const DiskRead& read) {
  // If the replica has left this node, the read may have seen no data.
  const bool has_replica_changed =
      view_ == nullptr && read.replica_generation != replica_generation();
  if (read.lookup != Lookup::kFound || has_replica_changed || requests.is_disconnected) {
    reply.clear();
    retry_args_.clear();
  }
  if (requests.is_disconnected) return requests.finish(*this);
  if (has_replica_changed) return wait_until_readable();
  if (read.lookup == Lookup::kNotInMemory) return read_from_disk(DiskReadKind::kManyLookups);
  if (read.lookup == Lookup::kExpiryPending) return propose_entry_and_retry();
  if (read.lookup == Lookup::kLockedOrMoved) return wait_for_available_keys();
  requests.host.control().stats.keyspace_hits += read.hits;
  requests.host.control().stats.keyspace_misses += read.misses;
  record_script_calls(requests.host.control(), read.call_report);
  if (script_tracking_epoch) script_call_report_ = read.call_report;
  if (read.has_script_drawn) reply = reply_after_draw();
  finish_or_block();
}

inline void ReadRequest::propose_entry_and_retry(OperationType type) {
  if (++clock_advance_count_ > kMaxClockAdvances) return on_failed(Refusal::kNotLeader);
  requests.record_trace_event(*this, RequestEvent::Kind::kAwaitExpiry);
  Operation operation;
  operation.type = type;
  wait_reason_ = WaitReason::kClockAdvance;
  (void)requests.host.store().propose(route.group, std::move(operation), *this);
}

inline void ReadRequest::read_remotely() {
  std::string encoded_read = protobuf::encode<proto::RemoteRead>(
      RemoteRead{std::string(command->name), args, protocol == resp::Protocol::kResp3,
                 route.database, route.slot, route.scope, acl_rules, is_blocking_command(),
                 has_ever_blocked(), route.routing_epoch, script_tracking_epoch.has_value()});
  wait_reason_ = WaitReason::kRemoteRead;
  requests.host.store().read_remotely(route.group, requests.last_write_ticket(route.group),
                                      std::move(encoded_read), *this);
}

inline void ReadRequest::handle_remote_reply(std::string_view encoded_reply) {
  // Replies arrive in the order in which the leader has executed the reads. So an earlier request
  // that is still unfinished may see newer data than this read has.
  if (!requests.order.may_execute(*this)) {
    wait_reason_ = WaitReason::kTurn;
    return set_state(State::kWaiting);
  }
  if (previous_write_ != requests.last_write_ticket(route.group)) return wait_until_readable();
  RemoteReply remote_reply;
  if (!protobuf::decode<proto::RemoteReply>(encoded_reply, remote_reply))
    return on_failed(Refusal::kNotLeader);
  if (!remote_reply.reply.empty()) {
    reply = std::move(remote_reply.reply);
    script_call_report_ = std::move(remote_reply.script_call_report);
    return finish_or_block();
  }
  if (!is_blocking_command() || !has_valid_arity(*command, remote_reply.args.size()))
    return on_failed(Refusal::kNotLeader);
  args = std::move(remote_reply.args);
  block_on_empty_result();
}

inline void ReadRequest::on_failed(Refusal refusal) {
  if (refusal == Refusal::kRetry) return retry_later_or_refuse(RetryWaitReason::kKeyLockedOrMoved);
  // Treat an unknown outcome as kNotLeader, so that the read can be retried. This is safe, because
  // the log entries that a read proposes change no key.
  if (refusal == Refusal::kOutcomeUnknown) refusal = Refusal::kNotLeader;
  if (try_stay_blocked(refusal)) return;
  const bool is_local_read =
      requests.session.read_only && !route.must_forward && replica_generation() != 0;
  if (is_local_read || !should_wait_for_leader(refusal)) return refuse(refusal);
  retry_later_or_refuse(RetryWaitReason::kLeader);
}

inline void ReadRequest::on_finish() {
  if (!refusal_reason) requests.track_script_keys(script_tracking_epoch, script_call_report_);
  if (is_watch_command()) finish_watch();
  std::vector<std::string>().swap(args);
  view_.reset();
}

// ---- WATCH --------------------------------------------------------------------------------------

// Proposes a log entry that makes the replicas track key deletions, and then retries WATCH. Without
// this tracking, EXEC could not notice that an absent key was created and deleted again. Returns
// false if nothing was proposed.
inline bool ReadRequest::maybe_start_tracking_deletions() {
  if (!reply.starts_with('*') || clock_advance_count_ >= kMaxClockAdvances) return false;
  const auto needs_deletion_tracking = [](const WatchedKey& watched_key) {
    return !watched_key.token.key_existed && watched_key.token.applied_index_at_watch == Index{};
  };
  if (std::ranges::none_of(parse_watch_tokens_reply(args, reply), needs_deletion_tracking))
    return false;
  reply.clear();
  propose_entry_and_retry(OperationType::kTrackRemovals);
  return true;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_READ_HPP
