// SPDX-License-Identifier: Apache-2.0
// seshat/store/old_data.hpp - checks that this release can continue the data of another release.
//
// A release has only its own rules and those of its predecessor. So it refuses a directory
// - that an older release than the predecessor has written,
// - whose cluster has an older version than the predecessor's, or
// - in which the next entry to apply has such a version.
//
// Guarantees: The check changes no file, so the older release still starts on a refused directory.
// Cost:       it replays the WAL in memory.
// Threads:    any; it blocks on the disk.
#ifndef SESHAT_STORE_OLD_DATA_HPP
#define SESHAT_STORE_OLD_DATA_HPP

#include <rocksdb/db.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/releases.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/log.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/wal.hpp"

namespace seshat::store_detail {

// A read-only view of a database. Damaged records count as absent, because opening the database
// reports them with the right advice.
class OldDataCheck {
 public:
  // Returns an error that names the next step if this release can't continue the database at `path`.
  [[nodiscard]] static Result<void> run(
      rocksdb::DBOptions options, const std::string& path,
      const std::vector<rocksdb::ColumnFamilyDescriptor>& column_families) {
    OldDataCheck check;
    options.create_if_missing = false;
    options.wal_filter = &check.gap_detector_;
    options.listeners.clear();
    options.sst_file_manager.reset();
    const rocksdb::Status status = open_db_into_unique_ptr(check.db_, [&](auto* db) {
      return rocksdb::DB::OpenForReadOnly(options, path, column_families, &check.handles_, db);
    });
    if (!status.ok()) return Error{status.ToString()};
    return check.check_versions();
  }

  OldDataCheck(const OldDataCheck&) = delete;
  OldDataCheck& operator=(const OldDataCheck&) = delete;
  ~OldDataCheck() {
    for (rocksdb::ColumnFamilyHandle* handle : handles_)
      db_->DestroyColumnFamilyHandle(handle).PermitUncheckedError();
  }

 private:
  OldDataCheck() = default;

  [[nodiscard]] Result<void> check_versions() const {
    const Result<NodeIdentity> identity =
        codec::decode_node_identity(read_row(db_->DefaultColumnFamily(), kNodeIdentityKey));
    if (!identity || have_same_formats(identity->last_writer_version, kVersion)) return {};
    const std::string& writer = identity->last_writer_version;
    if (is_older_version(writer, previous_release())) {
      return Error{"it was written by " + (writer.empty() ? "an old release" : "seshat " + writer) +
                   ". " + upgrade_advice()};
    }
    if (const auto version = cluster_version(); version && is_too_old(*version)) {
      return Error{"its cluster has the version " + cluster_version_to_string(*version) + ". " +
                   upgrade_advice()};
    }
    const Result<ShardMap> map =
        codec::decode_shard_map(read_row(data_of(kSystemGroup), kShardMapKey));
    for (const GroupInfo& group : all_groups_of(upgrade_legacy_shard_map(
             map ? *map : initial_shard_map(std::max(identity->shard_count, 1U))))) {
      if (group.kind != GroupKind::kData || group.is_abandoned) continue;
      if (const auto version = next_entry_version(group.id); version && is_too_old(*version))
        return Error{"an entry of group " + std::to_string(group.id.value) +
                     " is not applied yet, and " + old_rules_problem(*version)};
    }
    return {};
  }

  // Returns the cluster's version, or nullopt if the node has no membership record. After a crash,
  // the newest record may be only in the log.
  [[nodiscard]] std::optional<ClusterVersion> cluster_version() const {
    std::optional<ClusterVersion> version;
    const auto add_record = [&](std::string_view bytes) {
      if (const Result<ClusterMembership> record = codec::decode_membership(bytes))
        version = std::max(version, std::optional(record->cluster_version()));
    };
    add_record(read_row(data_of(kSystemGroup), kMembershipKey));
    visit_unapplied_operations(kSystemGroup, [&](const Operation& operation) {
      if (operation.type == OperationType::kSetMembership && operation.arguments.size() == 1)
        add_record(operation.arguments[0]);
      return true;
    });
    return version;
  }
  // Returns the version with which the shard's next operation runs, or nullopt if there is none.
  [[nodiscard]] std::optional<ClusterVersion> next_entry_version(GroupId group) const {
    std::optional<ClusterVersion> version;
    visit_unapplied_operations(group, [&](const Operation& operation) {
      version = std::max(applied_state(group).cluster_version, operation.cluster_version);
      return false;
    });
    return version;
  }

  // Calls `visit` in the order of the log, until it returns false.
  template <class Visit>
  void visit_unapplied_operations(GroupId group, Visit visit) const {
    rocksdb::ColumnFamilyHandle* const log = find_column_family(log_column_family_name(group));
    if (log == nullptr) return;
    LogReader reader(*db_, *log, applied_state(group).applied_index + 1);
    for (Result<raft::Entry> entry = reader.next(); entry; entry = reader.next()) {
      if (entry->type != raft::EntryType::kNormal || !entry->data) continue;
      const Result<Operation> operation = codec::decode_operation(*entry->data);
      if (!operation || !visit(*operation)) return;
    }
  }
  [[nodiscard]] AppliedState applied_state(GroupId group) const {
    const Result<AppliedState> state =
        codec::decode_applied_state(read_row(data_of(group), applied_state_row_key(group)));
    return state ? *state : AppliedState{};
  }
  [[nodiscard]] rocksdb::ColumnFamilyHandle* data_of(GroupId group) const {
    const std::string name =
        read_row(db_->DefaultColumnFamily(), current_generation_row_key(group));
    return find_column_family(name.empty() ? data_column_family_name(group, 0) : name);
  }
  [[nodiscard]] rocksdb::ColumnFamilyHandle* find_column_family(const std::string& name) const {
    const auto found = std::ranges::find(handles_, name, &rocksdb::ColumnFamilyHandle::GetName);
    return found == handles_.end() ? nullptr : *found;
  }
  // Returns "" if the row or its column family is absent.
  [[nodiscard]] std::string read_row(rocksdb::ColumnFamilyHandle* column_family,
                                     std::string_view key) const {
    std::string value;
    const bool is_found = column_family != nullptr &&
                          db_->Get({}, column_family, {key.data(), key.size()}, &value).ok();
    return is_found ? value : "";
  }

  WalGapDetector gap_detector_{WalGapDetector::Mode::kReplay};  // must outlive db_
  std::unique_ptr<rocksdb::DB> db_;
  std::vector<rocksdb::ColumnFamilyHandle*> handles_;
};

}  // namespace seshat::store_detail

#endif  // SESHAT_STORE_OLD_DATA_HPP
