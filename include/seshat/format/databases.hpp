// SPDX-License-Identifier: Apache-2.0
// seshat/format/databases.hpp - the storage numbers and key counts of a group's databases.
//
// Each Redis database has an index, which clients pass to SELECT, and an internal storage number.
// The keys of rows on disk contain only the storage number:
//
//   index for SELECT          0   1   2  ...  15    16          17          ... 1023
//   initial storage number    0   1   2  ...  15    2^31 + 16   2^31 + 17   ...
//
// FLUSHDB empties a database by giving it a new storage number. New numbers count up from 16, and
// are never reused (store/compaction/filters.hpp). SWAPDB exchanges the numbers of two databases.
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_DATABASES_HPP
#define SESHAT_FORMAT_DATABASES_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>
#include <vector>

namespace seshat {

// A cluster with one shard has 16 databases, like Redis. A sharded cluster can have up to 1024.
inline constexpr std::uint32_t kStandardDatabaseCount = 16;
inline constexpr std::uint32_t kMaxDatabases = 1024;

// The storage number and key counts of one Redis database.
struct DatabaseState {
  std::uint32_t storage_number = 0;  // the storage number; FLUSHDB and SWAPDB change it
  std::uint64_t key_count = 0;  // not stored for database 0; see database_state_of() in records.hpp
  // The number of keys that have an expiry time.
  std::uint64_t expiring_key_count = 0;

  friend bool operator==(const DatabaseState&, const DatabaseState&) = default;
};

// The states of all Redis databases of a Raft group. Databases 16 and above take no memory until
// their first use. This keeps the object small, which matters because it is copied for each batch
// of log entries.
class DatabaseStates {
 public:
  DatabaseStates() {
    for (std::uint32_t i = 0; i < kStandardDatabaseCount; ++i)
      standard_databases_[i].storage_number = i;
  }
  // Returns the storage number that `database` has before its first FLUSHDB or SWAPDB.
  [[nodiscard]] static constexpr std::uint32_t initial_storage_number(std::uint32_t database) {
    return database < kStandardDatabaseCount ? database : kExtraStorageNumberBase + database;
  }

  // Returns the state of `database`, which must be below kMaxDatabases.
  [[nodiscard]] DatabaseState operator[](std::uint32_t database) const {
    if (database < kStandardDatabaseCount) return standard_databases_[database];
    const auto found =
        std::ranges::lower_bound(extra_databases_, database, {}, &ExtraDatabase::database);
    const bool has_stored_state = found != extra_databases_.end() && found->database == database;
    return has_stored_state ? found->state : DatabaseState{initial_storage_number(database)};
  }
  [[nodiscard]] DatabaseState& operator[](std::uint32_t database) {
    return database < kStandardDatabaseCount ? standard_databases_[database]
                                             : find_or_add_extra_database(database);
  }
  [[nodiscard]] std::uint32_t storage_number(std::uint32_t database) const {
    return (*this)[database].storage_number;
  }
  // Returns the index of the database with the given storage number. Returns nullopt if there is
  // none, as happens after a flush.
  [[nodiscard]] std::optional<std::uint32_t> find_by_storage_number(std::uint32_t number) const {
    std::optional<std::uint32_t> found_database;
    for_each([&](std::uint32_t database, const DatabaseState& state) {
      if (state.storage_number == number) found_database = database;
    });
    return found_database;
  }
  // Calls visit(index, state) for each database, in index order. Skips unused databases with an
  // index of 16 or more.
  template <class Visit>
  void for_each(Visit visit) const {
    for (std::uint32_t i = 0; i < kStandardDatabaseCount; ++i) visit(i, standard_databases_[i]);
    for (const ExtraDatabase& extra_database : extra_databases_) {
      if (extra_database.state != DatabaseState{initial_storage_number(extra_database.database)})
        visit(extra_database.database, extra_database.state);
    }
  }

  friend bool operator==(const DatabaseStates& left, const DatabaseStates& right) {
    bool is_equal = true;
    left.for_each([&](std::uint32_t i, const auto& state) { is_equal &= state == right[i]; });
    right.for_each([&](std::uint32_t i, const auto& state) { is_equal &= state == left[i]; });
    return is_equal;
  }

 private:
  // The initial storage number of an ExtraDatabase is this base plus the database's index.
  static constexpr std::uint32_t kExtraStorageNumberBase = 1U << 31;

  // The index and state of a Redis database whose index is 16 or higher.
  struct ExtraDatabase {
    std::uint32_t database;
    DatabaseState state;
  };
  [[nodiscard]] DatabaseState& find_or_add_extra_database(std::uint32_t database) {
    const auto found =
        std::ranges::lower_bound(extra_databases_, database, {}, &ExtraDatabase::database);
    if (found != extra_databases_.end() && found->database == database) return found->state;
    return extra_databases_.insert(found, {database, {initial_storage_number(database)}})->state;
  }

  std::array<DatabaseState, kStandardDatabaseCount> standard_databases_;
  std::vector<ExtraDatabase> extra_databases_;  // only the databases in use, sorted by index
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_DATABASES_HPP
