// A reader of a snapshot, and a writer for a received one, which checks that all rows have arrived.
#ifndef SESHAT_TESTS_SIM_SNAPSHOTS_HPP
#define SESHAT_TESTS_SIM_SNAPSHOTS_HPP

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "sim/disk.hpp"

namespace seshat::sim {

class SnapshotImageReader final : public SnapshotReader {
 public:
  [[nodiscard]] static BuiltSnapshot make(GroupId group, const ClusterMembership& membership,
                                          const SnapshotPtr& image) {
    SnapshotMetadata metadata;
    metadata.group = group;
    metadata.snapshot = image->snapshot;
    metadata.membership = membership;
    metadata.row_count = image->records.size();
    for (const auto& [key, value] : image->records) {
      metadata.size_bytes += key.size() + value.size();
    }
    metadata.checksum = hash_of(image->records);
    return {metadata, std::make_shared<SnapshotImageReader>(image)};
  }

  explicit SnapshotImageReader(SnapshotPtr image) : image_(std::move(image)) {}
  [[nodiscard]] Result<SnapshotRows> read(std::string_view after_key,
                                          std::size_t max_size_bytes) override {
    const Records& all = image_->records;
    SnapshotRows rows;
    auto row = all.upper_bound(after_key);
    for (; row != all.end() && (rows.rows.empty() || rows.rows.size() < max_size_bytes); ++row) {
      append_snapshot_row(row->first, row->second, rows.rows);
      rows.last_key = row->first;
    }
    rows.is_last_chunk = row == all.end();
    return rows;
  }

 private:
  SnapshotPtr image_;
};

class ReceivedSnapshot final : public SnapshotWriter {
 public:
  explicit ReceivedSnapshot(SnapshotMetadata metadata) : metadata_(std::move(metadata)) {}
  [[nodiscard]] const SnapshotMetadata& metadata() const override { return metadata_; }
  [[nodiscard]] const std::string& last_key() const override { return last_key_; }
  [[nodiscard]] Result<void> write(std::string_view rows) override {
    std::string_view key;
    std::string_view value;
    while (take_snapshot_row(rows, key, value)) {
      if (key <= last_key_) return Error{"rows out of order"};
      records_.emplace(key, value);
      last_key_ = key;
    }
    return {};
  }
  [[nodiscard]] Result<void> finish() override {
    must(hash_of(records_) == metadata_.checksum || is_dropped(records_), "snapshot",
         "other rows came in than were sent");
    image_ =
        std::make_shared<SnapshotImage>(SnapshotImage{metadata_.snapshot, std::move(records_)});
    return {};
  }
  // After finish().
  [[nodiscard]] SnapshotPtr image() const { return image_; }

 private:
  SnapshotMetadata metadata_;
  Records records_;
  std::string last_key_;
  SnapshotPtr image_;
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_SNAPSHOTS_HPP
