// SPDX-License-Identifier: Apache-2.0
// seshat/store/compaction/picker.hpp - chooses compactions that fit into the free disk space.
//
// RocksDB's own picker may choose a compaction that does not fit. It merges all of level 0 with the
// overlapping tables of the next level. Seshat's keys are hashed, so every table of the next level
// overlaps. If RocksDB's SstFileManager cancels this compaction for lack of space, RocksDB keeps
// retrying it. Level 0 then fills up and RocksDB stops all writes, even the deletes that would free
// space.
//
// This picker does leveled compaction in steps of limited size:
//
//   level 0   [ new ] [ ] [ old ]            The oldest tables are merged into the first non-empty
//   level 4   [  ][  ]                       level, or form a new level if that one is too large.
//   level 5   [ ][ ][ ][ ][ ]                A level that exceeds 1/8 of the next level's size
//   level 6   [][][][][][][][][][][][][]     is merged down, one table at a time.
//
// A table that overlaps too much of the next level, such as a table of tombstones, is split first.
//
// Merges do not copy the values in blob files. RocksDB deletes such a file when no table points to
// it. So a full compaction ends with passes over the blob files, oldest first. A pass takes as many
// files as fit, and rewrites each table that points to them, which copies their live values to new
// files.
//
// Threads: none inside. It does no I/O.
#ifndef SESHAT_STORE_COMPACTION_PICKER_HPP
#define SESHAT_STORE_COMPACTION_PICKER_HPP

#include <rocksdb/metadata.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

namespace seshat {

// One compaction of limited size: the arguments of one call of DB::CompactFiles.
struct CompactionStep {
  std::vector<std::string> input_table_names = {};
  std::uint64_t input_bytes = 0;  // of the input tables, and of the blobs that may be copied
  int output_level = 0;
  // Live blobs are copied out of this fraction of the blob files, counted from the oldest.
  double moved_blob_file_fraction = 0;
  std::vector<std::string> split_keys = {};  // sorted keys at which a new output table begins

  void add_input_tables(std::span<const rocksdb::SstFileMetaData> inputs) {
    for (const rocksdb::SstFileMetaData& table : inputs) {
      input_table_names.push_back(table.name);
      input_bytes += table.size;
    }
  }
};

// A compaction of all rows that existed when it began. It runs as a series of CompactionSteps.
struct FullCompactionPlan {
  // Highest RocksDB sequence number when the compaction began.
  std::uint64_t max_sequence_number = 0;
  // The highest number of a table or blob file when the compaction began.
  std::uint64_t max_file_number = 0;
  // The compaction may leave this many dead bytes in old blob files.
  std::uint64_t tolerated_blob_garbage_bytes = 0;
  // The number of the newest blob file that the current pass empties.
  std::uint64_t last_blob_file_of_pass = 0;
};

// Chooses RocksDB compactions that fit into the free disk space.
class CompactionPicker {
 public:
  // Level 0 is merged into a lower level when it has this many tables. The value is four times
  // RocksDB's default. A higher value favors writes over reads.
  static constexpr std::size_t kLevel0CompactionTrigger = 16;
  static constexpr std::uint64_t kLevelSizeRatio = 8;

  // Creates a picker for the tables of `column_family_metadata`. A compaction reads at most
  // `max_step_bytes`, unless it is already as small as possible (one table from each level).
  CompactionPicker(rocksdb::ColumnFamilyMetaData column_family_metadata,
                   std::uint64_t max_step_bytes)
      : column_family_metadata_(std::move(column_family_metadata)),
        max_bytes_(max_step_bytes),
        max_level_0_input_bytes_(std::min<std::uint64_t>(max_step_bytes, 2ULL << 30)),
        max_step_input_bytes_(std::min<std::uint64_t>(max_step_bytes, 768ULL << 20)) {}

  [[nodiscard]] std::uint64_t total_table_bytes() const { return column_family_metadata_.size; }
  [[nodiscard]] std::size_t level_0_table_count() const { return tables_in_level(0).size(); }

  // Returns a compaction that shrinks an oversized level, or nullopt if no level is oversized. The
  // other levels take priority over level 0, so the size of level 0 shows how far compactions have
  // fallen behind.
  [[nodiscard]] std::optional<CompactionStep> pick_next_step() const {
    for (int level = next_nonempty_level(0); level < bottom_level();
         level = next_nonempty_level(level)) {
      const int target_level = next_nonempty_level(level);
      if (size_bytes_of(level) * kLevelSizeRatio > size_bytes_of(target_level))
        return pick_merge_into_level(level, target_level);
    }
    if (level_0_table_count() >= kLevel0CompactionTrigger ||
        size_bytes_of(0) > max_level_0_input_bytes_ / 2)
      return pick_level_0_merge();
    return std::nullopt;
  }

  // Returns a compaction that merges the oldest level-0 tables into a lower level. If level 1 is
  // too large for that, returns a compaction that shrinks level 1. Level 0 must not be empty.
  [[nodiscard]] CompactionStep pick_level_0_merge() const {
    CompactionStep step;
    for (Tables remaining_tables = tables_in_level(0); !remaining_tables.empty();
         remaining_tables = remaining_tables.first(remaining_tables.size() - 1)) {
      if (!step.input_table_names.empty() &&
          step.input_bytes + remaining_tables.back().size > max_level_0_input_bytes_ / 3 * 2)
        break;
      step.add_input_tables(remaining_tables.last(1));
    }
    const int base_level = next_nonempty_level(0);
    const bool fits_input_limit =
        size_bytes_of(base_level) == 0 ||
        step.input_bytes + size_bytes_of(base_level) <= max_level_0_input_bytes_;
    if (!fits_input_limit && base_level == 1) return pick_merge_into_level(1, 2);
    const bool is_merge_cheap =
        size_bytes_of(base_level) <=
        std::max(kLevelSizeRatio * step.input_bytes, kCheapMergeMaxLevelBytes);
    step.output_level =
        fits_input_limit && (is_merge_cheap || base_level == 1) ? base_level : base_level - 1;
    step.add_input_tables(tables_in_level(step.output_level));
    return step;
  }

  [[nodiscard]] FullCompactionPlan plan_full_compaction() const {
    FullCompactionPlan plan;
    for (int level = 0; level <= bottom_level(); ++level) {
      for (const Table& table : tables_in_level(level)) {
        plan.max_sequence_number = std::max(plan.max_sequence_number, table.largest_seqno);
        plan.max_file_number = std::max(plan.max_file_number, table.file_number);
      }
    }
    if (!blob_files().empty())
      plan.max_file_number = std::max(plan.max_file_number, blob_files().back().blob_file_number);
    return plan;
  }

  // Returns the next step of the full compaction `plan`, or nullopt if `plan` is complete. The
  // steps first move all old rows to the bottom level,
  // then rewrite that level's remaining old tables, and then the blob files.
  [[nodiscard]] std::optional<CompactionStep> pick_next_step(FullCompactionPlan& plan) const {
    for (int level = 0; level < bottom_level(); ++level) {
      for (const Table& table : tables_in_level(level)) {
        if (table.smallest_seqno > plan.max_sequence_number) continue;
        return level == 0 ? pick_level_0_merge()
                          : pick_merge_into_level(table, level, next_nonempty_level(level));
      }
    }
    CompactionStep step{.output_level = bottom_level()};
    for (const Table& table : tables_in_level(bottom_level())) {
      const bool is_old_table = table.file_number <= plan.max_file_number;
      if (!step.input_table_names.empty() &&
          (!is_old_table || step.input_bytes + table.size > max_step_input_bytes_))
        break;
      if (is_old_table) step.add_input_tables({&table, 1});
    }
    return step.input_table_names.empty() ? pick_blob_step(plan) : std::optional(std::move(step));
  }

  // Returns whether there are many small blob files. Each flush creates one, and merges do not join
  // them.
  [[nodiscard]] bool has_too_many_blob_files() const {
    return blob_files().size() > max_blob_file_count();
  }

 private:
  using Table = rocksdb::SstFileMetaData;
  using Tables = std::span<const Table>;

  // Merging level-0 tables into a level of at most this size always counts as cheap.
  static constexpr std::uint64_t kCheapMergeMaxLevelBytes = 8 << 20;

  // Returns the blob files, oldest first.
  [[nodiscard]] const std::vector<rocksdb::BlobMetaData>& blob_files() const {
    return column_family_metadata_.blob_files;
  }
  [[nodiscard]] std::uint64_t max_blob_file_count() const {
    return 64 + (total_table_bytes() + column_family_metadata_.blob_file_size) / (2 << 20);
  }

  // Returns the number of the last blob file that `plan` must empty, or 0.
  [[nodiscard]] std::uint64_t last_blob_file_to_empty(const FullCompactionPlan& plan) const {
    std::uint64_t garbage_bytes = 0;
    std::uint64_t file_count = 0;
    for (std::size_t i = blob_files().size(); i-- > 0;) {
      const rocksdb::BlobMetaData& file = blob_files()[i];
      if (file.blob_file_number > plan.max_file_number) continue;
      garbage_bytes += file.garbage_blob_bytes;
      if (garbage_bytes > plan.tolerated_blob_garbage_bytes ||
          ++file_count > max_blob_file_count() / 2)
        return file.blob_file_number;
    }
    return 0;
  }

  // Returns the next step of a pass over blob files. A pass frees no space before its last step. So
  // it never grows after it has begun, but it shrinks with the free space.
  [[nodiscard]] std::optional<CompactionStep> pick_blob_step(FullCompactionPlan& plan) const {
    if (blob_files().empty()) return std::nullopt;
    const bool is_in_pass = blob_files().front().blob_file_number <= plan.last_blob_file_of_pass;
    const std::uint64_t last_file =
        is_in_pass ? plan.last_blob_file_of_pass : last_blob_file_to_empty(plan);
    // A pass may have to rewrite all tables, so it should copy as many bytes of blobs.
    const std::uint64_t max_blob_bytes =
        std::min(max_bytes_ / 2, std::max(max_step_input_bytes_, total_table_bytes()));
    CompactionStep step{.output_level = bottom_level()};
    double file_count = 0;
    for (const rocksdb::BlobMetaData& file : blob_files()) {
      const std::uint64_t live_bytes = file.total_blob_bytes - file.garbage_blob_bytes;
      if (file.blob_file_number > last_file ||
          (file_count != 0 && step.input_bytes + live_bytes > max_blob_bytes))
        break;
      plan.last_blob_file_of_pass = file.blob_file_number;
      step.input_bytes += live_bytes;
      ++file_count;
    }
    // RocksDB rounds the number of files down.
    step.moved_blob_file_fraction =
        std::min(1.0, (file_count + 0.25) / static_cast<double>(blob_files().size()));
    const std::uint64_t max_input_bytes = step.input_bytes + max_step_input_bytes_ / 2;
    for (const Table& table : tables_in_level(bottom_level())) {
      const bool points_to_pass = table.oldest_blob_file_number != 0 &&
                                  table.oldest_blob_file_number <= plan.last_blob_file_of_pass;
      if (!step.input_table_names.empty() &&
          (!points_to_pass || step.input_bytes + table.size > max_input_bytes))
        break;
      if (points_to_pass) step.add_input_tables({&table, 1});
    }
    return step.input_table_names.empty() ? std::nullopt : std::optional(std::move(step));
  }

  [[nodiscard]] int bottom_level() const {
    return static_cast<int>(column_family_metadata_.levels.size()) - 1;
  }
  // Returns the tables of `level`: newest first for level 0, sorted by key for the other levels.
  [[nodiscard]] Tables tables_in_level(int level) const {
    return column_family_metadata_.levels[static_cast<std::size_t>(level)].files;
  }
  [[nodiscard]] std::uint64_t size_bytes_of(int level) const {
    return size_bytes_of(tables_in_level(level));
  }
  [[nodiscard]] static std::uint64_t size_bytes_of(Tables table_list) {
    std::uint64_t size_bytes = 0;
    for (const Table& table : table_list) size_bytes += table.size;
    return size_bytes;
  }
  // Returns the first level below `level` that has tables, or else the bottom level.
  [[nodiscard]] int next_nonempty_level(int level) const {
    do ++level;
    while (level < bottom_level() && tables_in_level(level).empty());
    return level;
  }
  [[nodiscard]] Tables overlapping_tables(const Table& table, int level) const {
    return {
        std::ranges::lower_bound(tables_in_level(level), table.smallestkey, {}, &Table::largestkey),
        std::ranges::upper_bound(tables_in_level(level), table.largestkey, {},
                                 &Table::smallestkey)};
  }

  // Returns a compaction that merges one table of `level` into `target_level`. It picks the table
  // with the lowest write amplification.
  [[nodiscard]] CompactionStep pick_merge_into_level(int level, int target_level) const {
    const auto write_amplification = [&](const Table& table) {
      return static_cast<double>(size_bytes_of(overlapping_tables(table, target_level))) /
             static_cast<double>(table.size);
    };
    return pick_merge_into_level(
        *std::ranges::min_element(tables_in_level(level), {}, write_amplification), level,
        target_level);
  }
  [[nodiscard]] CompactionStep pick_merge_into_level(const Table& table, int level,
                                                     int target_level) const {
    const Tables overlapped_tables = overlapping_tables(table, target_level);
    CompactionStep step{.output_level = target_level};
    step.add_input_tables({&table, 1});
    if (overlapped_tables.size() <= 1 ||
        table.size + size_bytes_of(overlapped_tables) <= max_step_input_bytes_) {
      step.add_input_tables(overlapped_tables);
      return step;
    }
    step.output_level = level;
    std::uint64_t merge_bytes_since_split = table.size + overlapped_tables.front().size;
    for (const Table& lower_table : overlapped_tables.subspan(1)) {
      merge_bytes_since_split += lower_table.size;
      if (merge_bytes_since_split <= max_step_input_bytes_) continue;
      step.split_keys.push_back(lower_table.smallestkey);
      merge_bytes_since_split = table.size + lower_table.size;
    }
    return step;
  }

  const rocksdb::ColumnFamilyMetaData column_family_metadata_;
  const std::uint64_t max_bytes_;
  // The input size limits of a compaction of level 0, and of any other compaction. They are capped
  // even on a large disk, because a running compaction delays the compactions of all other Raft
  // groups.
  const std::uint64_t max_level_0_input_bytes_;
  const std::uint64_t max_step_input_bytes_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_COMPACTION_PICKER_HPP
