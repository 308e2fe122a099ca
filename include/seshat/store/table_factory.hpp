// SPDX-License-Identifier: Apache-2.0
// seshat/store/table_factory.hpp - gives flushed tables a whole Bloom filter, and others a partitioned one.
//
// A lookup of a new key asks every table of level 0, so their filters must be quick. They stay in
// memory anyway. The filters of lower levels may not fit into the block cache, and a miss should then
// read a few KB, and not MB. RocksDB has only one option for all levels. It reads both kinds.
//
// Threads: RocksDB's.
#ifndef SESHAT_STORE_TABLE_FACTORY_HPP
#define SESHAT_STORE_TABLE_FACTORY_HPP

#include <rocksdb/listener.h>
#include <rocksdb/table.h>
#include <rocksdb/version.h>

#include <cstdint>
#include <memory>
#include <utility>

namespace seshat::store_detail {

// Add it to the database's listeners. Otherwise all filters are partitioned.
class FlushDetector final : public rocksdb::EventListener {
 public:
  // Whether this thread's latest table is for level 0.
  static inline thread_local bool is_flushing = false;

  void OnTableFileCreationStarted(const rocksdb::TableFileCreationBriefInfo& info) override {
    is_flushing = info.reason == rocksdb::TableFileCreationReason::kFlush;
  }
};

class FilterChoosingTableFactory final : public rocksdb::TableFactory {
 public:
  explicit FilterChoosingTableFactory(rocksdb::BlockBasedTableOptions options) {
    options.partition_filters = true;
    partitioned_.reset(rocksdb::NewBlockBasedTableFactory(options));
    options.partition_filters = false;
    whole_.reset(rocksdb::NewBlockBasedTableFactory(options));
  }

  rocksdb::TableBuilder* NewTableBuilder(const rocksdb::TableBuilderOptions& options,
                                         rocksdb::WritableFileWriter* file) const override {
    return (FlushDetector::is_flushing ? whole_ : partitioned_)->NewTableBuilder(options, file);
  }

  // ---- In all else, it is the usual factory.
  using TableFactory::NewTableReader;
  rocksdb::Status NewTableReader(const rocksdb::ReadOptions& read_options,
                                 const rocksdb::TableReaderOptions& options,
                                 std::unique_ptr<rocksdb::RandomAccessFileReader>&& file,
                                 std::uint64_t file_bytes,
                                 std::unique_ptr<rocksdb::TableReader>* reader,
                                 bool prefetches) const override {
    return partitioned_->NewTableReader(read_options, options, std::move(file), file_bytes, reader,
                                        prefetches);
  }
  const char* Name() const override { return "seshat.FilterChoosingTableFactory"; }
  const Customizable* Inner() const override { return partitioned_.get(); }
  bool IsDeleteRangeSupported() const override { return true; }
#if ROCKSDB_MAJOR * 100 + ROCKSDB_MINOR >= 908
  std::unique_ptr<TableFactory> Clone() const override {
    return std::make_unique<FilterChoosingTableFactory>(*this);
  }
#endif

 private:
  std::shared_ptr<rocksdb::TableFactory> partitioned_;
  std::shared_ptr<rocksdb::TableFactory> whole_;
};

}  // namespace seshat::store_detail

#endif  // SESHAT_STORE_TABLE_FACTORY_HPP
