// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/source.hpp - the backups of a node, as its commands see them.
//
// add_ons/backup/on_node.hpp implements the interface; tests do so in memory.
//
// Build:   with SESHAT_SEPARATE_UNITS, only src/units/node.cpp includes the implementation.
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_BACKUP_SOURCE_HPP
#define SESHAT_ADD_ONS_BACKUP_SOURCE_HPP

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "seshat/add_on.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/result.hpp"

namespace seshat {

// A backup that has begun: its id for further calls, and its metadata.
struct StartedBackup {
  std::uint64_t id = 0;
  backup::BackupInfo info;
};

// The status of BGSAVE, which writes an RDB file on this node.
struct BgsaveStatus {
  bool is_running = false;
  std::uint64_t last_saved_at_secs = 0;  // Unix time of the last save, or of the node's start
  std::string last_error = {};           // why the last save failed; empty if it succeeded
  std::uint64_t started_at_ms = 0;       // start of the latest save, by ServerControl::now_ms()
  std::optional<std::uint64_t> last_duration_ms = {};  // nullopt: no save has ended yet
};

// The interface for reading backups. Each `done` is called once, on the event
// loop, perhaps before the call returns. Errors are texts for the client, such as "ERR busy: ...".
class BackupSource {
 public:
  virtual ~BackupSource() = default;
  // Starts a backup that contains every write acknowledged before this call.
  virtual void begin_backup(const std::function<void(Result<StartedBackup>)>& done) = 0;
  // Passes the next records (backup/record.hpp) to `done`, or an empty string at the end.
  virtual void read_next_records(std::uint64_t backup_id,
                                 const std::function<void(Result<std::string>)>& done) = 0;
  // Adds the ACL users to the backup. Must be called before the first read_next_records().
  virtual void include_acl_users(std::uint64_t backup_id) = 0;
  // Ends the backup `backup_id`, and releases its snapshots.
  virtual void end_backup(std::uint64_t backup_id) = 0;

  // Starts a BGSAVE. No other may be running.
  virtual void start_bgsave() = 0;
  [[nodiscard]] virtual const BgsaveStatus& save_status() const = 0;
  // kUnused: this node still has the files of a database that is turned off.
  enum class SqlState : std::uint8_t { kNone, kInUse, kUnused };
  // Returns whether the cluster also has an SQL database, which needs a backup of its own.
  [[nodiscard]] virtual SqlState sql_state() const = 0;
};

[[nodiscard]] std::unique_ptr<NodeAddOn> open_backups(const NodeParts& node);

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_BACKUP_SOURCE_HPP
