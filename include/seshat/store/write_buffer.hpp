// SPDX-License-Identifier: Apache-2.0
// seshat/store/write_buffer.hpp - changes that are applied but not yet in RocksDB (write-behind
// buffer).
//
//   apply ──merge──> [ active ] ──freeze──> [ frozen ] ──one batch──> RocksDB
//   get ───────────> active, then frozen, then the layers below: store/row_cache.hpp, RocksDB
//
// Applied changes need not reach the disk at once, because the log is already durable and a crash
// applies them again. Collecting them has three benefits: a key that changes often is written once,
// frequently used rows are found with one hash lookup, and a sorted batch is several times faster
// to insert.
//
// Threads: as stated for each function. Nothing waits for the disk.
#ifndef SESHAT_STORE_WRITE_BUFFER_HPP
#define SESHAT_STORE_WRITE_BUFFER_HPP

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/ordered_map.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

class StoreBuffer {
 public:
  // Any thread. nullopt: the key is not here; ask the layers below.
  [[nodiscard]] std::optional<Lookup> get(std::string_view key, std::string& value) const {
    const std::lock_guard lock(mutex_);
    return find(key, value);
  }
  // Looks up many keys at one moment. False: written() was called since times_written() was
  // `written`, so a snapshot of the layers below may be too old; try again.
  struct Found {
    std::optional<Lookup> lookup;
    std::string value;
  };
  [[nodiscard]] bool get_all(std::span<const std::string_view> keys, std::uint64_t written,
                             std::vector<Found>& found) const {
    found.resize(keys.size());
    const std::lock_guard lock(mutex_);
    if (times_written_ != written) return false;
    for (std::size_t i = 0; i < keys.size(); ++i) found[i].lookup = find(keys[i], found[i].value);
    return true;
  }
  // The number of calls of written() and merge().
  [[nodiscard]] std::uint64_t times_written() const { return times_written_; }
  [[nodiscard]] std::uint64_t times_merged() const { return times_merged_; }

  // The changes between two freezes, up to the entry `last`.
  struct Frozen {
    const RowTable* rows;  // valid until written()
    Index last;
  };

  // The thread that applies. Makes the changes of a batch of entries up to `last` visible together,
  // and empties `changes`.
  void merge(RowTable& changes, Index last) {
    const std::lock_guard lock(mutex_);
    ++times_merged_;
    last_ = last;
    std::size_t size_bytes = active_bytes_;
    for (RowTable::Row& row : changes) {
      bool made = false;
      const RowTable::Row& now = active_.replace(row, &made);
      size_bytes += now.size_bytes() + (made ? RowTable::kRowOverheadBytes : 0);
      if (!made) size_bytes -= row.size_bytes();  // the erased row now has the old contents
    }
    active_bytes_ = size_bytes;
    changes.clear();
  }
  // Any thread. Approximate size of the changes since the last freeze.
  [[nodiscard]] std::size_t size_bytes() const { return active_bytes_; }
  // Any thread. Includes the changes that are being written.
  [[nodiscard]] std::size_t memory_bytes() const { return active_bytes_ + frozen_bytes_; }
  // Any thread. Returns the changes since the last freeze, to be written to RocksDB. nullopt: there
  // are none, or the previous ones are still being written.
  [[nodiscard]] std::optional<Frozen> freeze() {
    const std::lock_guard lock(mutex_);
    if (writing_ || active_.empty()) return std::nullopt;
    std::swap(active_, frozen_);
    frozen_bytes_ = active_bytes_.exchange(0);
    writing_ = true;
    return Frozen{&frozen_, last_};
  }
  // Any thread. The changes from freeze() are now in RocksDB and readable there.
  // Memory of written rows is reused for the next changes, so that writing many keys needs no
  // allocation for each. It is freed when writes stop or become few.
  void written() {
    RowTable done, spare;  // freed after unlocking
    {
      const std::lock_guard lock(mutex_);
      ++times_written_;
      std::swap(done, frozen_);
      frozen_bytes_ = 0;
      writing_ = false;
      if (active_.empty()) return std::swap(spare, active_);
    }
    done.clear(4 * done.size());
    const std::lock_guard lock(mutex_);
    if (!writing_) std::swap(done, frozen_);
  }

 private:
  // The lock is held.
  [[nodiscard]] std::optional<Lookup> find(std::string_view key, std::string& value) const {
    const std::uint64_t hash = RowTable::hash_of(key);
    std::optional<bool> found = active_.get(hash, key, value);
    if (!found) found = frozen_.get(hash, key, value);
    if (!found) return std::nullopt;
    return *found ? Lookup::kFound : Lookup::kAbsent;
  }

  mutable std::mutex mutex_;  // guards the members below
  RowTable active_;
  Index last_;
  RowTable frozen_;
  bool writing_ = false;  // frozen_ is not in RocksDB yet
  std::atomic<std::size_t> active_bytes_{0};
  std::atomic<std::size_t> frozen_bytes_{0};
  // Updated under the lock, so that a reader who sees a change also sees its count.
  std::atomic<std::uint64_t> times_written_{0};
  std::atomic<std::uint64_t> times_merged_{0};
};

}  // namespace seshat

#endif  // SESHAT_STORE_WRITE_BUFFER_HPP
