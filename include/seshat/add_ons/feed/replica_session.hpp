// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed/replica_session.hpp - sends the feed to one replica, by Redis' PSYNC.
//
//   PSYNC id offset ──> kStarting ── the feed has that offset: +CONTINUE ────────> kFollowing
//                          └── +FULLRESYNC ──> kCopying ──> kLoading ── REPLCONF ACK ──┘
//
// Every node has the same feed, so a replica can continue at any of them. A replica never holds the
// feed back: it is disconnected when its next bytes are gone. It is also disconnected when an epoch
// begins (format/feed.hpp). It then continues with the new id, as after a failover of Redis.
//
// Memory:  about 2 MB for each replica.
// Threads: the event loop. The feed is read on the storage's threads.
#ifndef SESHAT_ADD_ONS_FEED_REPLICA_SESSION_HPP
#define SESHAT_ADD_ONS_FEED_REPLICA_SESSION_HPP

#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/session.hpp"
#include "seshat/base/crypto.hpp"
#include "seshat/base/log.hpp"
#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/server/requests.hpp"

namespace seshat::feed {

class ReplicaSession;

// What the replicas of one node share.
struct Replicas {
  Logger logger;
  CallbackWaiters waiters = {};
  std::vector<ReplicaSession*> sessions = {};
  std::uint64_t full_copy_count = 0;
  std::uint64_t continuation_count = 0;
  std::uint64_t dropped_count = 0;  // replicas whose next bytes were gone
};

// Identifies a sequence of offsets without a gap. A move of keys is a gap, because the feed does not
// have it. A restore and a recovery change the cluster's id.
[[nodiscard]] inline std::string replication_id(const ServerControl& server, std::uint64_t feed_id,
                                                std::uint64_t move_number, std::uint64_t epoch) {
  const std::string digits =
      sha1_hex(server.topology().cluster_id).substr(0, Feed::kClusterDigits) +
      sha1_hex(std::to_string(feed_id) + " " + std::to_string(move_number));
  const std::string epoch_digits = std::string(Feed::kEpochDigits, '0') + std::to_string(epoch);
  return std::string(Feed::without_epoch(digits)) +
         epoch_digits.substr(epoch_digits.size() - Feed::kEpochDigits);
}

class ReplicaSession final : public ConnectionAddOn {
 public:
  explicit ReplicaSession(InFlightRequests& requests) : requests_(requests) {}
  ~ReplicaSession() override { leave(); }
  ReplicaSession(const ReplicaSession&) = delete;
  ReplicaSession& operator=(const ReplicaSession&) = delete;

  // Answers PSYNC.
  void start(std::shared_ptr<Replicas> replicas, const Command& command, Args args) {
    if (state_ != State::kIdle) return requests_.reply_error("ERR PSYNC has been sent already");
    state_ = State::kStarting;
    command_ = &command;
    replicas_ = std::move(replicas);
    // PSYNC names the next byte, and counts from 1.
    offset_ = parse_number<std::uint64_t>(args[2]).value_or(0) - 1;
    Request& request = requests_.add(&command, 0);
    // Catch up first, because the replica may come from a node that is ahead of this one.
    const auto on_caught_up = [this, &request, id = std::string(args[1])](const Outcome* outcome) {
      if (outcome == nullptr) return refuse(request, "NOMASTERLINK this node reaches no leader");
      continue_or_copy(request, id);
    };
    store().notify_when_readable(kFirstDataGroup, {}, true,
                                 replicas_->waiters.create_waiter(on_caught_up));
  }

  // Sends the next part of the feed, if there is one and the replica has taken the earlier ones.
  void send_news(const Feed& feed) {
    if (state_ == State::kLoading && requests_.session.replica.acknowledged_offset)
      state_ = State::kFollowing;
    if (state_ != State::kFollowing || !requests_.replies.empty() ||
        requests_.replies.output_bytes() > kChunkBytes ||
        (offset_ == feed.end_offset && feed.is_on()))
      return;
    const std::array<std::string_view, 3> args = {"psync", "?", "-1"};
    if (!requests_.check_acl(*command_, args, 0).is_allowed()) return disconnect();
    Request& request = requests_.add(nullptr, 0);
    store().read_from_disk(kFirstDataGroup, DiskReadKind::kManyLookups,
                           [this, &request](const OrderedMap&) {
                             store().post([this, &request, chunk = read_chunk()]() mutable {
                               send_chunk(request, std::move(chunk));
                             });
                           });
  }
  void disconnect() {
    leave();
    requests_.session.close_after_reply = true;
    requests_.host.schedule_connection(requests_.session.id);
  }
  // Returns its line of INFO.
  [[nodiscard]] std::string describe() const {
    const Session& session = requests_.session;
    return "addr=" + session.address +
           ",state=" + (state_ == State::kFollowing ? "online" : "send_bulk") +
           ",sent_offset=" + std::to_string(offset_) +
           ",offset=" + std::to_string(session.replica.acknowledged_offset.value_or(0));
  }

  // ---- ConnectionAddOn
  void send_next_chunk() override {
    Request& request = requests_.add(nullptr, requests_.host.limits().max_value_size_bytes);
    backups().read_next_records(backup_id_, [this, &request](const Result<std::string>& records) {
      Result<std::string> bytes = records ? encoder_->encode_records(*records) : records.error();
      if (!bytes || records->empty()) {
        end_backup();
        requests_.reply_stream = {};
        // The replica finds the end of the file only if nothing follows it.
        if (state_ == State::kCopying) state_ = State::kLoading;
      }
      if (!bytes) disconnect();
      if (bytes) request.reply = *std::move(bytes);
      requests_.finish(request);
    });
  }
  void on_disconnect() override {
    leave();
    end_backup();
  }

 private:
  static constexpr std::uint64_t kChunkBytes = 1 << 20;
  enum class State : std::uint8_t { kIdle, kStarting, kCopying, kLoading, kFollowing, kEnded };

  [[nodiscard]] ReplicatedStore& store() const { return requests_.host.store(); }
  [[nodiscard]] BackupSource& backups() const {
    return backup_commands::backups_of(requests_.host.control());
  }

  // After NOMASTERLINK, a replica keeps its keys and its offset, and tries again.
  void refuse(Request& request, std::string_view error) {
    if (state_ == State::kStarting) state_ = State::kIdle;
    request.writer().error(error);
    requests_.finish(request);
  }
  void continue_or_copy(Request& request, std::string_view wanted_id) {
    const Feed feed = store().live_shard(kFirstDataGroup).latest_rules().feed;
    if (const std::string_view error = find_refusal(feed); !error.empty())
      return refuse(request, error);
    feed_id_ = feed.id;
    move_number_ = store().access_state(kFirstDataGroup).latest()->ownership->move_number;
    const std::string id = take_newest_id();
    if (Feed::without_epoch(id) == Feed::without_epoch(wanted_id) &&
        feed.judge(Feed::epoch_of(wanted_id), offset_) == Feed::Verdict::kContinues) {
      ++replicas_->continuation_count;
      return accept(request, State::kFollowing, "CONTINUE " + id);
    }
    backups().begin_backup([this, &request](const Result<StartedBackup>& backup) {
      if (!backup) return refuse(request, "NOMASTERLINK " + backup.error().text);
      backup_id_ = backup->id;
      begin_copy(request, backup->info);
    });
  }
  [[nodiscard]] std::string_view find_refusal(const Feed& feed) const {
    const RoutingTable& routing = store().routing_table();
    if (!routing.has_shard_map()) return "NOMASTERLINK this node is starting";
    if (!routing.is_unsharded_cluster())
      return "ERR a replica can follow only a cluster with one shard; see seshat reshard";
    if (!feed.is_on()) return "ERR the feed of changes is off; turn it on with SESHAT.FEED SET 1gb";
    const std::optional<int> valkey_version = requests_.session.replica.valkey_major_version;
    if (valkey_version && *valkey_version < 9)
      return "ERR a replica needs Valkey 9, because older ones can't let hash fields expire";
    if (find_part<BackupSource>(requests_.host.control().add_on_parts) == nullptr)
      return "ERR a replica needs the add-on backup, which this program lacks";
    return {};
  }
  void begin_copy(Request& request, const backup::BackupInfo& info) {
    if (state_ != State::kStarting || info.feed_positions.size() != 1 ||
        info.feed_positions[0].feed_id != feed_id_) {
      end_backup();
      return refuse(request, "NOMASTERLINK the feed has just changed");
    }
    ++replicas_->full_copy_count;
    offset_ = info.feed_positions[0].offset;
    Session::Replica& replica = requests_.session.replica;
    replica.acknowledged_offset.reset();
    encoder_ = std::make_unique<backup_commands::SyncRdbEncoder>(
        info, backup::RdbWriter::Options{replica.valkey_major_version.has_value(),
                                         requests_.session.database_count});
    requests_.reply_stream = {this, command_};
    accept(request, State::kCopying,
           "FULLRESYNC " + take_newest_id() + " " + std::to_string(offset_));
  }
  [[nodiscard]] std::string take_newest_id() {
    epoch_ = store().live_shard(kFirstDataGroup).latest_rules().feed.last_epoch();
    return replication_id(requests_.host.control(), feed_id_, move_number_, epoch_);
  }
  void accept(Request& request, State state, const std::string& reply) {
    if (state_ == State::kStarting) {
      state_ = state;
      replicas_->sessions.push_back(this);
      replicas_->logger.info(
          state == State::kCopying ? "sends all keys to a replica" : "a replica continues",
          {{"client", requests_.session.address}, {"offset", offset_}});
    }
    request.writer().simple_string(reply);
    requests_.finish(request);
  }

  // Returns nullopt if the feed does not continue at `offset_`, and "" if another epoch has begun.
  [[nodiscard]] std::optional<std::string> read_chunk() const {
    const ShardView view = store().open_view(kFirstDataGroup, 0);
    std::string bytes;
    AppliedState state;
    if (read_applied_state(*view.rows, bytes, state) != Lookup::kFound) return std::nullopt;
    const Feed& feed = state.rules.feed;
    bytes.clear();
    if (!feed.is_on() || feed.id != feed_id_ ||
        view.access_state->ownership->move_number != move_number_ ||
        !feed.read(*view.rows, offset_, kChunkBytes, bytes))
      return std::nullopt;
    return feed.last_epoch() == epoch_ ? bytes : std::string();
  }
  void send_chunk(Request& request, std::optional<std::string> chunk) {
    if (chunk && chunk->empty()) {
      disconnect();
    } else if (chunk) {
      offset_ += chunk->size();
      request.reply = *std::move(chunk);
    } else {
      ++replicas_->dropped_count;
      replicas_->logger.warn(
          "disconnects a replica, because the feed does not continue at its offset. If it was too "
          "slow, raise the limit with SESHAT.FEED SET",
          {{"client", requests_.session.address}, {"offset", offset_}});
      disconnect();
    }
    requests_.finish(request);
  }

  void end_backup() {
    if (backup_id_ != 0) backups().end_backup(std::exchange(backup_id_, 0));
  }
  void leave() {
    state_ = State::kEnded;
    if (replicas_ != nullptr) std::erase(replicas_->sessions, this);
  }

  InFlightRequests& requests_;
  std::shared_ptr<Replicas> replicas_;
  const Command* command_ = nullptr;
  State state_ = State::kIdle;
  std::uint64_t feed_id_ = 0;
  std::uint64_t move_number_ = 0;
  std::uint64_t epoch_ = 0;   // that the replica has heard of
  std::uint64_t offset_ = 0;  // of the next byte to send
  std::uint64_t backup_id_ = 0;
  std::unique_ptr<backup_commands::SyncRdbEncoder> encoder_;
};

}  // namespace seshat::feed

#endif  // SESHAT_ADD_ONS_FEED_REPLICA_SESSION_HPP
