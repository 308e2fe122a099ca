// SPDX-License-Identifier: Apache-2.0
// seshat/store/compaction/dead_bytes.hpp - estimates how many bytes in a group's table files are
// dead.
//
// A row is dead if it was deleted or overwritten, is a tombstone, or belongs to an emptied
// database. Counting tombstones is not enough, because the row that a tombstone deletes may have
// ten bytes or ten megabytes. Instead, each table file stores samples of its rows, taken at evenly
// spaced offsets:
//
//   table      │ a │ b       │c│d│ e               │ f │
//   samples      ^      ^     ^      ^      ^        ^      a, b, c, e, e, f
//
// A sample is a key and a hash of its value. The sample is dead if a lookup no longer returns that
// value. The estimate uses only the table files, so it stays valid after a crash or a snapshot
// installation. Its standard error is about 5 % of the tables' size, or more if the rows of one
// block compress very differently.
//
// A value in a blob file counts as a part of the table that points to it. Once a merge has dropped
// the pointer, RocksDB counts the value as garbage, so no estimate is needed.
//
// Threads: any. estimate_dead_bytes() blocks on the disk.
#ifndef SESHAT_STORE_COMPACTION_DEAD_BYTES_HPP
#define SESHAT_STORE_COMPACTION_DEAD_BYTES_HPP

#include <rocksdb/db.h>
#include <rocksdb/table_properties.h>
#include <rocksdb/utilities/debug.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/text.hpp"
#include "seshat/collections/page.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/store/compaction/filters.hpp"

namespace seshat {

namespace store_detail {

// Name of the table property with the sampled rows, encoded as in format/snapshot_rows.hpp.
inline constexpr const char* kRowSamplesProperty = "seshat.samples";
// Name of the table property with the total size of the blobs that the table points to, in decimal.
inline constexpr const char* kBlobBytesProperty = "seshat.blob_bytes";

// Returns a 4-byte hash of the value of a sampled row.
[[nodiscard]] inline std::string hash_sampled_value(const rocksdb::Slice& value) {
  std::string hash;
  append_big_endian(hash, fast_hash(value.ToStringView()), 4);
  return hash;
}

// Returns the hash of a pointer to a blob. Its size tells it from the hash of a value.
[[nodiscard]] inline std::string hash_sampled_pointer(const rocksdb::Slice& pointer) {
  return hash_sampled_value(pointer) + 'b';
}

// Returns the stored size of a blob. Its pointer has the varints type, file, offset and size
// (db/blob/blob_index.h in RocksDB).
[[nodiscard]] inline std::uint64_t blob_size_bytes(const rocksdb::Slice& pointer) {
  collections::ByteReader in(pointer.ToStringView());
  for (int i = 0; i < 3; ++i) (void)in.read_varint();
  return in.read_varint();
}

// Samples the rows of an SST file at evenly spaced byte offsets, and doubles the spacing when there
// are too many samples. RocksDB reports the offsets of data blocks, but not of single rows. So one
// randomly chosen row represents each block. Larger rows are more likely to be chosen.
class RowSampler final : public rocksdb::TablePropertiesCollector {
 public:
  const char* Name() const override { return "seshat.RowSampler"; }

  // Randomly decides whether this row becomes the sample of its data block. `file_offset` is the
  // position of that block in the table file.
  rocksdb::Status AddUserKey(const rocksdb::Slice& key, const rocksdb::Slice& value,
                             rocksdb::EntryType type, rocksdb::SequenceNumber,
                             std::uint64_t file_offset) override {
    if (file_offset != block_offset_) sample_finished_block(file_offset);
    const std::uint64_t row_bytes = 1 + key.size() + value.size();
    block_bytes_ += row_bytes;
    const bool represents_block = splitmix64(random_state_) % block_bytes_ < row_bytes;
    const bool is_blob = type == rocksdb::kEntryBlobIndex;
    if (!represents_block && !is_blob) return {};
    std::string hash;
    if (type == rocksdb::kEntryPut) hash = hash_sampled_value(value);
    if (is_blob) hash = hash_sampled_pointer(value);
    row_sample_.clear();
    append_snapshot_row(key.ToStringView(), hash, row_sample_);
    if (is_blob) {
      blob_bytes_ += blob_size_bytes(value);
      add_due_samples(row_sample_);
    }
    if (represents_block) current_block_sample_.swap(row_sample_);
    return {};
  }
  rocksdb::Status Finish(rocksdb::UserCollectedProperties* properties) override {
    sample_finished_block(block_offset_ + block_bytes_);
    if (blob_bytes_ != 0) (*properties)[kBlobBytesProperty] = std::to_string(blob_bytes_);
    std::string& encoded_samples = (*properties)[kRowSamplesProperty];
    for (const std::string& sample : samples_) encoded_samples += sample;
    return {};
  }
  rocksdb::UserCollectedProperties GetReadableProperties() const override { return {}; }

 private:
  static constexpr std::size_t kMaxSamples = 64;

  void sample_finished_block(std::uint64_t block_end_offset) {
    block_offset_ = block_end_offset;
    block_bytes_ = 0;
    add_due_samples(current_block_sample_);
  }
  // One sample is due every sample_distance_bytes_, so a large block or blob adds `sample` several
  // times. When there are kMaxSamples, drops half of them and doubles the distance.
  void add_due_samples(const std::string& sample) {
    while ((samples_.size() + 1) * sample_distance_bytes_ <= block_offset_ + blob_bytes_) {
      samples_.push_back(sample);
      if (samples_.size() < kMaxSamples) continue;
      for (std::size_t i = 0; i < kMaxSamples / 2; ++i) samples_[i].swap(samples_[2 * i + 1]);
      samples_.resize(kMaxSamples / 2);
      sample_distance_bytes_ *= 2;
    }
  }

  std::uint64_t block_offset_ = 0;
  std::uint64_t block_bytes_ = 0;     // total size of the current block's rows so far
  std::string current_block_sample_;  // the row chosen to represent the current block
  std::string row_sample_;
  std::uint64_t blob_bytes_ = 0;
  std::uint64_t random_state_ = 0;
  // The number of table file bytes that each sampled row represents.
  std::uint64_t sample_distance_bytes_ = 1024;
  // The encoded sample rows: one for every sample_distance_bytes_ of the table file.
  std::vector<std::string> samples_;
};

// Creates the collector that samples the rows of each new table, to estimate dead bytes later.
class RowSamplerFactory final : public rocksdb::TablePropertiesCollectorFactory {
 public:
  const char* Name() const override { return "seshat.RowSamplerFactory"; }
  rocksdb::TablePropertiesCollector* CreateTablePropertiesCollector(Context) override {
    return new RowSampler;
  }
};

// Returns whether a sampled row is dead (deleted or overwritten). `fraction_of_table`, in [0, 1),
// selects one of the samples in the table property `encoded_samples`.
// An unreadable row counts as live.
[[nodiscard]] inline bool is_sampled_row_dead(
    rocksdb::DB& db, rocksdb::ColumnFamilyHandle& column_family,
    const EmptiedDatabaseTracker::DatabaseStorageNumbers& storage_numbers,
    std::string_view encoded_samples, double fraction_of_table) {
  std::vector<std::pair<std::string_view, std::string_view>> samples;
  for (std::string_view key, hash; take_snapshot_row(encoded_samples, key, hash);)
    samples.emplace_back(key, hash);
  if (samples.empty()) return false;
  const auto [key, hash] =
      samples[static_cast<std::size_t>(fraction_of_table * static_cast<double>(samples.size()))];
  if (const auto storage_number = storage_number_of_row(key);
      storage_number && storage_numbers.is_dead(*storage_number))
    return true;
  if (hash.size() == hash_sampled_pointer({}).size()) {
    // Unlike Get(), this call returns the pointer, and does not read the blob.
    const rocksdb::Slice row_key(key.data(), key.size());
    std::vector<rocksdb::KeyVersion> newest;
    return rocksdb::GetAllKeyVersions(&db, &column_family, row_key, row_key, 1, &newest).ok() &&
           !newest.empty() && hash_sampled_pointer(newest.front().value) != hash;
  }
  rocksdb::ReadOptions options;
  options.fill_cache = false;
  rocksdb::PinnableSlice value;
  const rocksdb::Status status = db.Get(options, &column_family, {key.data(), key.size()}, &value);
  return status.ok() ? hash_sampled_value(value) != hash : status.IsNotFound();
}

[[nodiscard]] inline std::uint64_t blob_bytes_of(const rocksdb::TableProperties& table) {
  const auto found = table.user_collected_properties.find(kBlobBytesProperty);
  return found != table.user_collected_properties.end()
             ? parse_number<std::uint64_t>(found->second).value_or(0)
             : 0;
}

}  // namespace store_detail

// An estimate of how much of a column family's disk space holds deleted or overwritten data.
struct DeadBytesEstimate {
  std::uint64_t table_bytes = 0;  // total size of all table files
  std::uint64_t blob_bytes = 0;   // total size of all blob files
  std::uint64_t dead_bytes = 0;   // in both kinds of files
  // The size of the tables from Seshat 1.0, which have no samples.
  std::uint64_t unsampled_table_bytes = 0;
  std::uint64_t tombstone_count = 0;  // exact count, over all tables and the active memtable

  [[nodiscard]] std::uint64_t file_bytes() const { return table_bytes + blob_bytes; }
};

// Estimates how many bytes of `column_family` are deleted or overwritten data, by looking up at
// most 128 sampled rows. Returns zeros if the tables can't be read.
[[nodiscard]] inline DeadBytesEstimate estimate_dead_bytes(
    rocksdb::DB& db, rocksdb::ColumnFamilyHandle& column_family,
    const EmptiedDatabaseTracker::DatabaseStorageNumbers& storage_numbers) {
  constexpr std::uint64_t kMaxSampleLookups = 128;
  constexpr std::uint64_t kMinSampleDistanceBytes = 64 << 10;
  DeadBytesEstimate estimate;
  rocksdb::TablePropertiesCollection unordered_table_properties;
  if (!db.GetPropertiesOfAllTables(&column_family, &unordered_table_properties).ok())
    return estimate;
  const std::map properties_by_table(unordered_table_properties.begin(),
                                     unordered_table_properties.end());
  const auto table_size_bytes = [](const rocksdb::TableProperties& table) {
    return table.data_size + table.index_size + table.filter_size;
  };
  db.GetIntProperty(&column_family, rocksdb::DB::Properties::kLiveBlobFileSize,
                    &estimate.blob_bytes);
  db.GetIntProperty(&column_family, rocksdb::DB::Properties::kLiveBlobFileGarbageSize,
                    &estimate.dead_bytes);
  db.GetIntProperty(&column_family, rocksdb::DB::Properties::kNumDeletesActiveMemTable,
                    &estimate.tombstone_count);
  for (const auto& [name, table] : properties_by_table) {
    estimate.table_bytes += table_size_bytes(*table);
    estimate.tombstone_count += table->num_deletions;
  }
  const std::uint64_t sample_distance_bytes =
      std::max(estimate.file_bytes() / kMaxSampleLookups, kMinSampleDistanceBytes);
  std::uint64_t next_sample_offset = sample_distance_bytes / 2;
  for (const auto& [name, table] : properties_by_table) {
    const std::uint64_t size_bytes = table_size_bytes(*table) + store_detail::blob_bytes_of(*table);
    const auto samples_property =
        table->user_collected_properties.find(store_detail::kRowSamplesProperty);
    if (samples_property == table->user_collected_properties.end()) {
      estimate.unsampled_table_bytes += size_bytes;
      continue;
    }
    for (; next_sample_offset < size_bytes; next_sample_offset += sample_distance_bytes) {
      const double fraction_of_table =
          static_cast<double>(next_sample_offset) / static_cast<double>(size_bytes);
      if (store_detail::is_sampled_row_dead(db, column_family, storage_numbers,
                                            samples_property->second, fraction_of_table))
        estimate.dead_bytes += sample_distance_bytes;
    }
    next_sample_offset -= size_bytes;
  }
  estimate.dead_bytes = std::min(estimate.dead_bytes, estimate.file_bytes());
  return estimate;
}

}  // namespace seshat

#endif  // SESHAT_STORE_COMPACTION_DEAD_BYTES_HPP
