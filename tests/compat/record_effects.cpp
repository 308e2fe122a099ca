// Prints the golden log of a stopped node. write-golden-log compiles and calls it.
//
// usage: record_effects ROCKSDB_FOLDER GROUP...
#include <rocksdb/db.h>
#include <zstd.h>

#include <iostream>
#include <memory>

#include "golden_log.hpp"
#include "seshat/add_ons.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/store/options.hpp"

namespace seshat::tests {
namespace {

void record(const std::string& folder, GroupId group, std::string& out) {
  std::vector<rocksdb::ColumnFamilyHandle*> families;
  rocksdb::DB* db = nullptr;  // stays open until the program ends
  const rocksdb::Status opened = rocksdb::DB::OpenForReadOnly(
      {}, folder, {{"default", {}}, {store_detail::log_column_family_name(group), {}}}, &families,
      &db);
  raft::require(opened.ok(), opened.ToString().c_str());
  const std::unique_ptr<rocksdb::Iterator> row(db->NewIterator({}, families[1]));
  GoldenReplica replica;
  Index last;
  for (row->SeekToFirst(); row->Valid(); row->Next()) {
    const Result<std::vector<raft::Entry>> entries =
        codec::decode_entries(row->value().ToStringView());
    for (const raft::Entry& entry : *entries) {
      raft::require(entry.index == ++last, "the log is incomplete");
      std::string bytes;
      codec::encode(entry, bytes);
      append_snapshot_row(replica.apply(entry), bytes, out);
    }
  }
}

}  // namespace
}  // namespace seshat::tests

int main(int argc, char** argv) {
  seshat::install_add_ons(seshat::add_ons::all());
  std::string rows;
  for (int i = 2; i < argc; ++i) seshat::tests::record(argv[1], {std::stoull(argv[i])}, rows);
  std::string packed(ZSTD_compressBound(rows.size()), '\0');
  packed.resize(ZSTD_compress(packed.data(), packed.size(), rows.data(), rows.size(), 19));
  return (std::cout << packed).flush() ? 0 : 1;
}
