// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres.hpp - what the keeper needs of a PostgreSQL server.
//
// sql/postgres/server.hpp implements this interface with real programs, and the simulator with a model.
//
// Threads: the keeper's. Calls may wait for the disk or for an answer of the server, but not for long
//          work: poll() tells when that has ended.
#ifndef SESHAT_SQL_POSTGRES_HPP
#define SESHAT_SQL_POSTGRES_HPP

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "seshat/base/result.hpp"
#include "seshat/sql/copy.hpp"
#include "seshat/sql/wal_feed.hpp"
#include "seshat/sql/wal_log.hpp"

namespace seshat::sql {

class Postgres {
 public:
  enum class Activity : std::uint8_t {
    kStopped,
    kCopying,   // after make_copy()
    kStarting,  // after start() or promote()
    kReplica,
    kPrimary,
    kShuttingDown,  // after shut_down()
    kStopping,
  };
  enum class Method : std::uint8_t { kCreate, kClone, kRewind };
  struct CopyPlan {
    Method method = Method::kCreate;
    Timeline timeline = {};       // the timeline that the leader's server must be on
    bool from_replica = false;    // the leader's server is not promoted yet
    bool may_delete_old = false;  // the old copy may be deleted if two do not fit on the disk
  };
  enum class Cause : std::uint8_t {
    kOther,
    kBackend,  // one process has crashed, and the server can recover
    kData,     // the server's files are damaged
  };
  struct Status {
    Activity activity = Activity::kStopped;
    // `failure` and `copied_to` are each reported once, with kStopped.
    std::optional<Error> failure = {};
    // Set when a copy is complete and synced: the position up to which its files have the WAL, at
    // least. Every change in a cloned or rewound copy is also in the Raft log.
    std::optional<Lsn> copied_to = {};
  };
  struct Replay {
    Lsn position = 0;
    bool is_waiting = false;   // the server is waiting for more WAL
    bool is_complete = false;  // every complete WAL record in the log has been replayed
  };
  // The timeline and the WAL positions of a primary.
  struct Origin {
    std::uint32_t timeline = 0;
    std::uint32_t parent = 0;
    Lsn fork = 0;
    std::string history = {};
    Lsn checkpoint = 0;  // where recovery would begin
    Lsn flushed = 0;
  };

  virtual ~Postgres() = default;

  // Returns the version and platform with which this node would run `database`, or why it can't.
  [[nodiscard]] virtual Result<Database> check(const Database& database) = 0;
  [[nodiscard]] virtual Status poll() = 0;
  // Returns why the server has failed since its last start.
  [[nodiscard]] virtual Cause cause() = 0;
  // Returns whether free disk space is low for the system user that runs PostgreSQL.
  [[nodiscard]] virtual bool is_disk_low() = 0;

  // ---- files
  [[nodiscard]] virtual Copy load() = 0;
  // Syncs what write() has written, and then stores `copy`.
  [[nodiscard]] virtual Result<void> save(const Copy& copy) = 0;
  // Writes a piece to the WAL files. Writing the same piece again is harmless.
  [[nodiscard]] virtual Result<void> write(const Piece& piece) = 0;
  // Returns whether the stopped server is still a replica, although promote() may have been called.
  [[nodiscard]] virtual bool is_still_replica() = 0;

  // ---- while the server is stopped
  // Makes a new copy next to the old one.
  virtual void make_copy(const CopyPlan& plan) = 0;
  // Replaces the old copy with the new one, and stores `copy` as its metadata. After a crash, the
  // files and the metadata are both old or both new.
  [[nodiscard]] virtual Result<void> install_copy(const Copy& copy) = 0;
  // Turns a primary into a replica, if it has shut down cleanly and `log` has all its WAL.
  virtual void demote(const WalLog& log) = 0;
  virtual void start(Copy::Kind as) = 0;

  // ---- while the server is a replica
  [[nodiscard]] virtual Result<Replay> replay(const WalLog& log) = 0;
  // Terminates all client sessions, because their queries can delay the replay.
  virtual void end_queries() = 0;
  virtual void promote() = 0;

  // ---- while the server is the primary
  [[nodiscard]] virtual Result<Origin> origin() = 0;
  // Streams the primary's WAL to `feed` until the feed breaks.
  virtual void stream(std::shared_ptr<WalFeed> feed) = 0;
  virtual void set_read_only(bool is_read_only) = 0;
  // Begins a checkpoint, which shortens the shutdown. Call it until it returns true.
  [[nodiscard]] virtual bool checkpoint() = 0;
  // Ends all sessions, sends the remaining WAL to the feed, and stops.
  virtual void shut_down() = 0;

  // Stops the server immediately, or cancels make_copy().
  virtual void stop() = 0;
};

}  // namespace seshat::sql

#endif  // SESHAT_SQL_POSTGRES_HPP
