// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres.hpp - the interface to this node's PostgreSQL server.
//
// sql/postgres/server.hpp implements it with the real PostgreSQL. The simulator uses a model.
//
// Threads: the thread of PostgresSupervisor. A call may block on the disk or on a query. Long
//          operations run in the background, and poll() reports when they have ended.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_HPP

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "seshat/add_ons/sql/copy.hpp"
#include "seshat/add_ons/sql/wal_feed.hpp"
#include "seshat/add_ons/sql/wal_log.hpp"
#include "seshat/base/result.hpp"

namespace seshat::sql {

// The interface through which PostgresSupervisor controls this node's PostgreSQL server and its
// files.
class Postgres {
 public:
  // The lifecycle state of the PostgreSQL server.
  enum class LifecycleState : std::uint8_t {
    kStopped,
    kCopying,   // begin_database_copy() is in progress
    kStarting,  // start() or promote() is in progress
    kReplica,
    kPrimary,
    kShuttingDown,  // shut_down_cleanly() is in progress
    kStopping,
  };
  enum class CopyMethod : std::uint8_t { kCreate, kClone, kRewind };
  // How begin_database_copy() obtains a new PostgreSQL data directory.
  struct CopyPlan {
    CopyMethod method = CopyMethod::kCreate;
    Timeline timeline = {};          // the WAL timeline that the source server must be on
    bool is_source_standby = false;  // whether the source server is still a standby
    // Whether the old directory may be deleted to make room for the new one.
    bool may_delete_old_data_dir = false;
  };
  enum class FailureCause : std::uint8_t {
    kOther,
    kBackendCrash,    // one process has crashed, and the server can recover
    kNeedsRepair,     // the next start as the primary cures it
    kDataCorruption,  // the server's files are damaged
  };
  // The state of the PostgreSQL server, as poll() reports it.
  struct Status {
    LifecycleState lifecycle_state = LifecycleState::kStopped;
    // Why the server or begin_database_copy() has failed. poll() reports a failure only once, in
    // the state kStopped.
    std::optional<Error> failure = {};
    // Set when begin_database_copy() has finished: the new data directory is synced, and has the
    // WAL at least up to this position. poll() reports this only once, in the state kStopped. A
    // cloned or rewound directory contains no change that the Raft log lacks.
    std::optional<Lsn> copy_end_lsn = {};
  };
  // The progress of a standby's WAL replay.
  struct ReplayProgress {
    Lsn replayed_lsn = 0;
    bool is_waiting_for_wal = false;    // the server is waiting for more WAL
    bool has_replayed_all_wal = false;  // every complete WAL record in the log has been replayed
    std::string problem = {};           // a fault that does not stop the replay
  };
  // The timeline and the WAL positions of a primary.
  struct PrimaryWalState {
    std::uint32_t timeline = 0;
    std::uint32_t parent_timeline = 0;  // the timeline from which `timeline` has branched
    Lsn fork_lsn = 0;                   // where `timeline` branches off its parent
    std::string timeline_history = {};  // contents of the timeline history file
    Lsn redo_lsn = 0;                   // WAL position at which crash recovery would begin
    Lsn flushed_lsn = 0;                // end of the WAL on disk
  };

  virtual ~Postgres() = default;

  // Returns the version and platform of the local PostgreSQL that would run the given database.
  // Returns an error if this node can't run that database.
  [[nodiscard]] virtual Result<DatabaseIdentity> check_compatibility(
      const DatabaseIdentity& database_identity) = 0;
  // Checks on the PostgreSQL server and its background work, and returns the current status.
  [[nodiscard]] virtual Status poll() = 0;
  // Returns the cause of PostgreSQL's failure. Only failures after its last start count.
  [[nodiscard]] virtual FailureCause failure_cause() = 0;
  // Returns whether free disk space is low for the system user that runs PostgreSQL.
  [[nodiscard]] virtual bool is_disk_low() = 0;

  // ---- files
  // Returns the stored metadata of the data directory.
  [[nodiscard]] virtual LocalCopyMetadata load_copy_metadata() = 0;
  // Syncs the WAL files, and then stores `metadata` as the metadata of the data directory.
  [[nodiscard]] virtual Result<void> save_copy_metadata(const LocalCopyMetadata& metadata) = 0;
  // Writes `piece` to the WAL files. Writing the same piece again is harmless.
  [[nodiscard]] virtual Result<void> write_wal(const WalPiece& piece) = 0;
  // Returns whether the stopped server is still a standby. A server remains a standby until its
  // promotion to primary takes effect.
  [[nodiscard]] virtual bool is_still_standby() = 0;

  // ---- while the server is stopped
  // Starts to create, clone or rewind the database in a new data directory next to the old one.
  virtual void begin_database_copy(const CopyPlan& plan) = 0;
  // Replaces the old data directory with the one from begin_database_copy(), and stores its
  // `metadata`. After a crash, the files and the metadata are both old or both new.
  [[nodiscard]] virtual Result<void> install_database_copy(const LocalCopyMetadata& metadata) = 0;
  // Turns a primary into a standby. Does nothing unless the primary has shut down cleanly and
  // `wal_metadata` covers all its WAL.
  virtual void try_demote_to_standby(const WalMetadata& wal_metadata) = 0;
  // Starts the PostgreSQL server in the given role: primary or replica.
  virtual void start(LocalCopyMetadata::Kind role) = 0;

  // ---- while the server is a replica
  [[nodiscard]] virtual Result<ReplayProgress> replay_progress(const WalMetadata& wal_metadata) = 0;
  // Terminates all client sessions, because their queries can delay the replay.
  virtual void terminate_sessions() = 0;
  virtual void promote() = 0;

  // ---- while the server is the primary
  // Returns the primary's timeline and WAL positions.
  [[nodiscard]] virtual Result<PrimaryWalState> primary_wal_state() = 0;
  // Starts streaming the primary's WAL to `feed`. The streaming ends when the feed is marked as
  // broken.
  virtual void stream_wal(std::shared_ptr<WalFeed> feed) = 0;
  virtual void set_read_only(bool is_read_only) = 0;
  // Starts or polls a checkpoint, which shortens a later shutdown. Returns true once it has ended.
  [[nodiscard]] virtual bool start_or_poll_checkpoint() = 0;
  // Shuts the primary down cleanly: ends all sessions, streams the remaining WAL, and stops.
  virtual void shut_down_cleanly() = 0;

  // Stops the server immediately, or cancels begin_database_copy().
  virtual void stop_immediately() = 0;
};

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_HPP
