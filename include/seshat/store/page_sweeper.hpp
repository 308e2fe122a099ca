// SPDX-License-Identifier: Apache-2.0
// seshat/store/page_sweeper.hpp - removes the pages of deleted collections from the disk.
//
// Deleting a large collection only writes a deletion marker: a row that names the collection.
// (collections/page_rows.hpp calls this row a garbage marker.) The sweeper removes the pages after
// WriteBehindFlusher has written the marker to RocksDB. That write also records the applied index.
// So after a crash, no log entry that needs the pages is applied again.
//
// The sweeper remembers its position, so it does not scan over its own tombstones. It searches
// RocksDB for markers only after a restart or a snapshot installation, or if there were too many
// markers to remember.
//
// Threads: one. sweep_one_batch() blocks on the disk.
#ifndef SESHAT_STORE_PAGE_SWEEPER_HPP
#define SESHAT_STORE_PAGE_SWEEPER_HPP

#include <rocksdb/write_batch.h>

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/collections/page_rows.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/map.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

// One call of PageSweeper::sweep_one_batch() removes at most this many rows.
inline constexpr std::size_t kMaxRowsPerSweep = 2000;

// Removes the pages of deleted collections from RocksDB, a batch at a time.
class PageSweeper {
 public:
  // Finds the rows in `rows` that mark a collection as deleted, and remembers them for sweeping.
  // The caller must write `rows` to `generation` before the next sweep_one_batch().
  void track_garbage_markers(const DataGeneration& generation, const RowTable& rows) {
    const std::uint32_t column_family_id = generation.column_family().GetID();
    if (std::exchange(column_family_id_, column_family_id) != column_family_id) {
      last_swept_key_by_marker_.clear();
      marker_scan_resume_key_ = collections::kGarbageMarkerPrefix;
    }
    for (const RowTable::Row& row : rows) {
      if (!row.key().starts_with(collections::kGarbageMarkerPrefix)) continue;
      last_swept_key_by_marker_[std::string(row.key())].clear();
      if (last_swept_key_by_marker_.size() <= kMaxTrackedGarbageMarkers) continue;
      last_swept_key_by_marker_.clear();
      marker_scan_resume_key_ = collections::kGarbageMarkerPrefix;
    }
  }
  [[nodiscard]] bool has_work() const {
    return !last_swept_key_by_marker_.empty() || !marker_scan_resume_key_.empty();
  }

  // Removes one batch of pages of deleted collections. Reads RocksDB directly, and ignores the
  // newer rows in the write-behind buffer. Gives up a collection that it can't read, whose pages
  // then stay until the next start. Returns only errors of writing.
  [[nodiscard]] rocksdb::Status sweep_one_batch(StoreDatabase& database,
                                                const DataGeneration& generation) {
    track_garbage_markers(generation, {});
    rocksdb::Status read_error = rocksdb::Status::Corruption("pages can't be swept");
    const ColumnFamilyMap map(database.db(), generation.column_family(), ReadTier::kDisk,
                              [&](const rocksdb::Status& status) { read_error = status; });
    rocksdb::WriteBatch batch;
    bool ok = !last_swept_key_by_marker_.empty() || find_garbage_markers(map);
    collections::GarbageRows garbage_rows{{}, true};
    while (ok && garbage_rows.is_complete && !last_swept_key_by_marker_.empty() &&
           batch.Count() < kMaxRowsPerSweep) {
      ok = find_next_rows_to_delete(map, kMaxRowsPerSweep - batch.Count(), garbage_rows);
      for (const std::string& row_key : garbage_rows.row_keys)
        ok = ok && batch.Delete(&generation.column_family(), row_key).ok();
    }
    if (!ok) generation.stored_rows().report_if_failed(read_error);
    if (batch.Count() == 0) return {};
    rocksdb::WriteOptions options;
    options.ignore_missing_column_families = true;  // a snapshot may replace the column family
    return database.write(options, batch);
  }

 private:
  // The maximum number of deletion markers in `last_swept_key_by_marker_`. Above this limit, the
  // sweeper forgets all markers, and later finds them again by scanning RocksDB.
  static constexpr std::size_t kMaxTrackedGarbageMarkers = 20'000;

  // Continues the search for deletion markers, and adds them to
  // `last_swept_key_by_marker_`. Returns false on a read error.
  [[nodiscard]] bool find_garbage_markers(const ColumnFamilyMap& map) {
    if (marker_scan_resume_key_.empty()) return true;
    const std::string end_key(1, collections::kGarbageMarkerPrefix + 1);
    const auto track_marker = [&](std::string_view marker_key, std::string_view) {
      if (last_swept_key_by_marker_.size() < kMaxRowsPerSweep)
        return last_swept_key_by_marker_.emplace(marker_key, "").second;
      marker_scan_resume_key_ = marker_key;
      return false;
    };
    return map.scan(std::exchange(marker_scan_resume_key_, {}), end_key, track_marker) ==
           Lookup::kFound;
  }
  // Finds up to `max_rows` rows to delete for the first collection in `last_swept_key_by_marker_`,
  // and stores them in `garbage_rows`. Returns false on a read error.
  [[nodiscard]] bool find_next_rows_to_delete(const ColumnFamilyMap& map, std::size_t max_rows,
                                              collections::GarbageRows& garbage_rows) {
    auto& [marker_key, last_swept_key] = *last_swept_key_by_marker_.begin();
    std::string unused_value;
    garbage_rows = {{}, true};
    // Check that the marker row still exists: moving keys to another shard may have erased the
    // marker.
    Lookup lookup = map.get(marker_key, unused_value);
    if (lookup == Lookup::kFound)
      lookup =
          collections::find_garbage_rows(map, marker_key, max_rows, garbage_rows, last_swept_key);
    const bool ok = lookup == Lookup::kFound || lookup == Lookup::kAbsent;
    if (!ok) garbage_rows = {{}, true};
    if (!garbage_rows.row_keys.empty()) last_swept_key = garbage_rows.row_keys.back();
    if (garbage_rows.is_complete)
      last_swept_key_by_marker_.erase(last_swept_key_by_marker_.begin());
    return ok;
  }

  // The id of the column family that `last_swept_key_by_marker_` belongs to.
  std::optional<std::uint32_t> column_family_id_;
  // For each deleted collection (identified by its marker row), the last page removed so far.
  std::map<std::string, std::string> last_swept_key_by_marker_;
  // The key at which find_garbage_markers() continues its scan; empty if the scan is complete.
  std::string marker_scan_resume_key_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_PAGE_SWEEPER_HPP
