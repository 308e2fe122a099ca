// seshat/store/housekeeping.hpp - decides once a second whether a store should tidy up: remove the
// rows of emptied databases, merge tables, or free memory.
//
// Threads: one thread makes all calls. The work itself runs where `post` puts it.
#ifndef SESHAT_STORE_HOUSEKEEPING_HPP
#define SESHAT_STORE_HOUSEKEEPING_HPP

#include <rocksdb/db.h>
#include <rocksdb/options.h>
#include <rocksdb/statistics.h>

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/process.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/compaction.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/map.hpp"
#include "seshat/store/storage.hpp"

namespace seshat {

class StoreHousekeeping {
 public:
  // Queues long work, which is dropped if the store ends or fails first.
  using Post = std::function<void(std::function<void()>)>;

  StoreHousekeeping(StoreDatabase& database, const StoreGroups& groups, Post post)
      : database_(database), groups_(groups), post_(std::move(post)) {}

  // Lets compactions remove the rows of an emptied database, once it is durable that it was emptied.
  void note_databases() {
    for (const StoreGroup& group : groups_) {
      if (group.id == kSystemGroup) continue;
      const std::shared_ptr<const StoreGeneration> generation = group.data.now();
      std::string storage;
      MachineState state;
      const StoreMap written(db(), generation->family(), ReadFrom::kDisk);
      if (read_data_state(written, storage, state) != Lookup::kFound) continue;
      if (state.applied_index > Index{group.applied_durable}) continue;  // next time
      DeadDatabases& databases = *database_.of(group.id).dead_databases;
      databases.note_durable(state);
      if (!databases.take_worth_compacting()) continue;
      post_([this, generation] { store_detail::remove_dead_rows(db(), generation->family()); });
    }
  }

  void merge_level_0() {
    // RocksDB counts for all families together, so each shard gets an equal share.
    const std::size_t shards = database_.shares();
    const std::uint64_t small_bytes = database_.options().small_data_size_bytes / shards;
    const std::uint64_t misses =
        db().GetDBOptions().statistics->getTickerCount(rocksdb::BLOOM_FILTER_USEFUL) / shards;
    for (const StoreGroup& group : groups_) {
      if (group.id == kSystemGroup) continue;
      const std::shared_ptr<const StoreGeneration> generation = group.data.now();
      const store_detail::Level0 level(db(), generation->family());
      std::uint64_t& seen = filter_misses_seen_[group.id];
      if (!level.can_merge()) seen = misses;
      if (!level.is_worth_merging(misses - seen, small_bytes)) continue;
      seen = misses;
      post_([this, generation] { store_detail::Level0(db(), generation->family()).merge(); });
    }
  }

  // After a burst of writes, RocksDB's write buffers and malloc would keep their memory forever.
  void free_memory_at_rest(const StoreStats& stats) {
    constexpr int kQuietRounds = 5;
    constexpr std::uint64_t kWorthFreeingBytes = 8 << 20;
    const bool is_quiet = std::exchange(batches_seen_, stats.batches) == stats.batches;
    quiet_rounds_ = is_quiet ? std::min(quiet_rounds_, kQuietRounds) + 1 : 0;
    if (quiet_rounds_ != kQuietRounds || stats.write_buffers_bytes < kWorthFreeingBytes) return;
    post_([this] {
      std::vector<std::shared_ptr<const StoreGeneration>> generations;  // keeps families alive
      const auto families = all_families(database_, groups_, generations);
      // The database's listener reports disk errors.
      db().Flush(rocksdb::FlushOptions(), families).PermitUncheckedError();
      give_back_free_memory();
    });
  }

 private:
  [[nodiscard]] rocksdb::DB& db() const { return database_.db(); }

  StoreDatabase& database_;
  const StoreGroups& groups_;
  const Post post_;
  std::map<GroupId, std::uint64_t>
      filter_misses_seen_;  // when a merge was last queued or impossible
  std::uint64_t batches_seen_ = 0;
  int quiet_rounds_ = 0;  // without a log write
};

}  // namespace seshat

#endif  // SESHAT_STORE_HOUSEKEEPING_HPP
