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
    Timeline timeline = {};       // on which the leader's server must be
    bool from_replica = false;    // that server is not promoted yet
    bool may_delete_old = false;  // if the disk has no room for two copies
  };
  enum class Cause : std::uint8_t {
    kOther,
    kBackend,  // one process has crashed, and the server can recover
    kData,     // its files are damaged
  };
  struct Status {
    Activity activity = Activity::kStopped;
    // Each of these is reported once, with kStopped.
    std::optional<Error> failure = {};
    // A copy was made and is synced. Its files have the WAL up to here, at least. Everything in a
    // clone or a rewound copy is in the log.
    std::optional<Lsn> copied_to = {};
  };
  struct Replay {
    Lsn position = 0;
    bool is_waiting = false;   // for more WAL
    bool is_complete = false;  // no complete record follows in the log
  };
  // Where the WAL of a primary is.
  struct Origin {
    std::uint32_t timeline = 0;
    std::uint32_t parent = 0;
    Lsn fork = 0;
    std::string history = {};
    Lsn checkpoint = 0;  // where recovery would begin
    Lsn flushed = 0;
  };

  virtual ~Postgres() = default;

  // The version and platform with which this node would run `database`, or why it can't.
  [[nodiscard]] virtual Result<Database> check(const Database& database) = 0;
  [[nodiscard]] virtual Status poll() = 0;
  // Why the server has failed since its last start.
  [[nodiscard]] virtual Cause cause() = 0;
  // As the user that runs PostgreSQL sees it.
  [[nodiscard]] virtual bool is_disk_low() = 0;

  // ---- files
  [[nodiscard]] virtual Copy load() = 0;
  // Syncs what write() has written, and then stores `copy`.
  [[nodiscard]] virtual Result<void> save(const Copy& copy) = 0;
  // Puts a piece into the WAL files. It may be there already.
  [[nodiscard]] virtual Result<void> write(const Piece& piece) = 0;
  // Whether the stopped server is still a replica, although promote() may have been called.
  [[nodiscard]] virtual bool is_still_replica() = 0;

  // ---- while it is stopped
  // Makes a new copy next to the old one.
  virtual void make_copy(const CopyPlan& plan) = 0;
  // Replaces the old copy and its record. After a crash, both are old or both are new.
  [[nodiscard]] virtual Result<void> install_copy(const Copy& copy) = 0;
  // Makes a replica of a primary, if it has shut down cleanly and `log` has all its WAL.
  virtual void demote(const WalLog& log) = 0;
  virtual void start(Copy::Kind as) = 0;

  // ---- a replica
  [[nodiscard]] virtual Result<Replay> replay(const WalLog& log) = 0;
  // Queries can delay the replay.
  virtual void end_queries() = 0;
  virtual void promote() = 0;

  // ---- a primary
  [[nodiscard]] virtual Result<Origin> origin() = 0;
  // Sends its WAL to `feed`, until that is broken.
  virtual void stream(std::shared_ptr<WalFeed> feed) = 0;
  virtual void set_read_only(bool is_read_only) = 0;
  // Begins a checkpoint, which shortens the shutdown. Call it until it returns true.
  [[nodiscard]] virtual bool checkpoint() = 0;
  // Ends all sessions, sends the remaining WAL to the feed, and stops.
  virtual void shut_down() = 0;

  // Ends the server at once, or the making of a copy.
  virtual void stop() = 0;
};

}  // namespace seshat::sql

#endif  // SESHAT_SQL_POSTGRES_HPP
