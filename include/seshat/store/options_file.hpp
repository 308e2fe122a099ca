// SPDX-License-Identifier: Apache-2.0
// seshat/store/options_file.hpp - keeps RocksDB from writing its options to a file.
//
// RocksDB writes and parses the options of all column families whenever one is created or dropped,
// and stops all writes for that time. With many shards, each snapshot or deleted replica could then
// cost a leader. Seshat never reads that file. RocksDB 10 and later need it, so they still write
// it.
//
// Threads: any.
#ifndef SESHAT_STORE_OPTIONS_FILE_HPP
#define SESHAT_STORE_OPTIONS_FILE_HPP

#include <rocksdb/env.h>
#include <rocksdb/file_system.h>
#include <rocksdb/options.h>
#include <rocksdb/version.h>

#include <memory>
#include <string>

namespace seshat {

namespace store_detail {

class NoOptionsFile final : public rocksdb::FileSystemWrapper {
 public:
  using FileSystemWrapper::FileSystemWrapper;
  const char* Name() const override { return "seshat.NoOptionsFile"; }
  rocksdb::IOStatus NewWritableFile(const std::string& path, const rocksdb::FileOptions& options,
                                    std::unique_ptr<rocksdb::FSWritableFile>* result,
                                    rocksdb::IODebugContext* debug) override {
    if (path.substr(path.rfind('/') + 1).starts_with("OPTIONS-"))
      return rocksdb::IOStatus::NotSupported("Seshat needs no options file");
    return FileSystemWrapper::NewWritableFile(path, options, result, debug);
  }
};

}  // namespace store_detail

// Replaces `options.env`. The result must outlive the database.
[[nodiscard]] inline std::unique_ptr<rocksdb::Env> omit_options_file(
    [[maybe_unused]] rocksdb::DBOptions& options) {
  std::unique_ptr<rocksdb::Env> env;
#if ROCKSDB_MAJOR < 10
  env = rocksdb::NewCompositeEnv(
      std::make_shared<store_detail::NoOptionsFile>(options.env->GetFileSystem()));
  options.env = env.get();
  options.fail_if_options_file_error = false;
#endif
  return env;
}

}  // namespace seshat

#endif  // SESHAT_STORE_OPTIONS_FILE_HPP
