// SPDX-License-Identifier: Apache-2.0
// seshat/collections/page_rows.hpp - PageRows: the rows that belong to one large collection.
//
//   40  SS SS  DD DD DD DD  II (8 bytes)   PP (8 bytes)     a page, or an element's overflow row
//   50  SS SS  DD DD DD DD  II (8 bytes)  [PP (8 bytes)]    a garbage marker; see "Garbage" below
//
// SS = slot, DD = internal number of the database, II = the collection's number, which is never
// used again, PP = the page's number. All of them are big-endian.
//
// Errors:  after one read has failed, all later reads fail too, and the caller must discard its
//          changes. So it is enough to check failed() once, at the end.
// Threads: read on any thread that may use the map; write only where log entries are applied.
#ifndef SESHAT_COLLECTIONS_PAGE_ROWS_HPP
#define SESHAT_COLLECTIONS_PAGE_ROWS_HPP

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/collections/page.hpp"

namespace seshat::collections {

inline constexpr char kPageRowPrefix = '\x40';
// The prefix of the rows that mark pages or whole collections for later deletion.
inline constexpr char kGarbageMarkerPrefix = '\x50';

// Identifies a large collection. The id is part of the row keys of the collection's pages.
struct CollectionId {
  std::uint16_t slot = 0;
  std::uint32_t database_number = 0;
  // The collection's own number, which is never reused.
  std::uint64_t number = 0;

  friend bool operator==(const CollectionId&, const CollectionId&) = default;
};
// The size of a row_key_prefix(): prefix (1 byte), slot (2), database (4) and number (8).
inline constexpr std::size_t kRowKeyPrefixBytes = 15;

// Returns the key prefix that all rows of a collection share. `row_kind` selects the rows: pages
// (kPageRowPrefix) or garbage markers (kGarbageMarkerPrefix).
[[nodiscard]] std::string row_key_prefix(char row_kind, const CollectionId& id);
void append_page_number(std::string& key, std::uint64_t page_number);
// Returns the row key of a page (with kPageRowPrefix) or of its garbage marker (with
// kGarbageMarkerPrefix).
[[nodiscard]] inline std::string page_key(char row_kind, const CollectionId& id,
                                          std::uint64_t page_number) {
  std::string key = row_key_prefix(row_kind, id);
  append_page_number(key, page_number);
  return key;
}
// Marks all pages of a collection for later deletion; see find_garbage_rows().
inline void mark_pages_as_garbage(Batch& batch, const CollectionId& id) {
  // The value "1" has no meaning. An empty value would make the store read the row twice.
  batch.put(row_key_prefix(kGarbageMarkerPrefix, id), "1");
}

// The state of a collection's page number allocator, stored in the collection's header. Page
// numbers have 64 bits, because 32-bit numbers would run out. The page numbers of a deleted subtree
// are never reused, so a constantly trimmed stream may use up a billion numbers each week.
struct PageAllocator {
  // The maximum length of the free list. A few entries are enough for a Redis list that is used as
  // a queue, because it reuses pages as fast as it frees them.
  static constexpr std::size_t kMaxFreePages = 8;
  // The lowest page number that has never been allocated.
  std::uint64_t next_unused_page_number = 1;
  // The numbers of erased pages, which can be reused.
  std::vector<std::uint64_t> free_page_numbers = {};

  friend bool operator==(const PageAllocator&, const PageAllocator&) = default;
};

// The costs of processing one element. They count against a request's work budget, in addition to
// the bytes read. A cost of 1 is the time to read one byte (base/budget.hpp).
inline constexpr std::uint64_t kWorkPerElementDecode = 10;  // also charged for encoding
inline constexpr std::uint64_t kWorkPerElementVisit = 50;
inline constexpr std::uint64_t kWorkPerElementSort = 600;  // includes hashing the element

// Reads and writes the rows that store the pages of one large collection.
class PageRows {
 public:
  PageRows(const OrderedMap& map, const CollectionId& id)
      : map_(map), key_buffer_(row_key_prefix(kPageRowPrefix, id)), collection_id_(id) {}
  PageRows(Batch& batch, const CollectionId& id, PageAllocator& allocator) : PageRows(batch, id) {
    batch_ = &batch;
    page_allocator_ = &allocator;
  }

  [[nodiscard]] bool failed() const { return read_status_ != Lookup::kFound; }
  // Returns why a row could not be read, or kFound if all reads have succeeded.
  [[nodiscard]] Lookup read_status() const { return read_status_; }
  // Records the first failure. Always returns false, so that callers can write `return fail()`.
  bool fail(Lookup status = Lookup::kFailed) {
    if (!failed()) read_status_ = status;
    return false;
  }

  // Returns the total size of the rows that this object has read.
  [[nodiscard]] std::uint64_t bytes_read() const { return bytes_read_; }

  // Reads a page into `bytes`. Returns false if its row can't be read.
  [[nodiscard]] bool read(std::uint64_t page_number, std::string& bytes);
  // Charges the request's budget for searches in pages that were already read.
  bool try_charge_search_work(std::uint64_t element_count = 1) {
    return try_charge_work(element_count * kWorkPerLookup);
  }
  // Charges `work_units` to the request's work budget. Records a failure and returns false if the
  // budget is exceeded.
  bool try_charge_work(std::uint64_t work_units) {
    return map_.try_charge_work(work_units) || fail(Lookup::kNotInMemory);
  }
  void write(std::uint64_t page_number, std::string_view bytes) {
    batch_->put(row_key(page_number), bytes);
  }
  // Erases a page, and keeps its number for reuse if the free list has room.
  void erase(std::uint64_t page_number) {
    batch_->erase(row_key(page_number));
    if (page_allocator_->free_page_numbers.size() < PageAllocator::kMaxFreePages)
      page_allocator_->free_page_numbers.push_back(page_number);
  }
  // Returns an unused page number. Reuses the number of a freed page if there is one.
  [[nodiscard]] std::uint64_t allocate_page();
  // Marks a page and its subtree for later deletion; see find_garbage_rows().
  void mark_subtree_as_garbage(std::uint64_t page_number) {
    // The value "1" has no meaning. An empty value would make the store read the row twice.
    batch_->put(page_key(kGarbageMarkerPrefix, collection_id_, page_number), "1");
  }
  void mark_all_pages_as_garbage() { mark_pages_as_garbage(*batch_, collection_id_); }

 private:
  [[nodiscard]] const std::string& row_key(std::uint64_t page_number) {
    key_buffer_.resize(kRowKeyPrefixBytes);
    append_page_number(key_buffer_, page_number);
    return key_buffer_;
  }

  const OrderedMap& map_;
  Batch* batch_ = nullptr;  // null if the collection is open only for reading
  PageAllocator* page_allocator_ = nullptr;
  std::string key_buffer_;  // buffer for row_key()
  CollectionId collection_id_;
  Lookup read_status_ = Lookup::kFound;
  std::uint64_t bytes_read_ = 0;
};

// ---- Garbage ------------------------------------------------------------------------------------
//
//   50 collection         the collection was deleted or replaced: all its rows are garbage
//   50 collection page    a subtree was erased: that page and all rows below it are garbage
//
// Deleting a large collection takes constant time, because the log entry only writes one of these
// markers. Once the marker is in RocksDB, each node removes the pages by itself, without a Raft log
// entry. Replicas do so at different times. That is harmless, because no command reads these pages.

// The result of one call of find_garbage_rows().
struct GarbageRows {
  std::vector<std::string> row_keys;  // keys of the rows to remove
  // Whether `row_keys` has all remaining rows, ending with the garbage marker. If false, call
  // find_garbage_rows() again.
  bool is_complete = false;
};

// Finds up to `max_row_count` rows to delete for the garbage marker at `marker_key`. Returns
// kFound, or why a row could not be read. A subtree is swept from its leaves upwards, so that an
// interrupted sweep can resume. `last_swept_key` is the last row that the previous call found for
// the same marker.
[[nodiscard]] Lookup find_garbage_rows(const OrderedMap& map, std::string_view marker_key,
                                       std::size_t max_row_count, GarbageRows& garbage,
                                       std::string_view last_swept_key = {});

// =================================================================================================
// Bodies
// =================================================================================================

inline std::string row_key_prefix(char row_kind, const CollectionId& id) {
  std::string key(1, row_kind);
  append_big_endian(key, id.slot, 2);
  append_big_endian(key, id.database_number, 4);
  append_big_endian(key, id.number, 8);
  return key;
}

inline void append_page_number(std::string& key, std::uint64_t page_number) {
  append_big_endian(key, page_number, 8);
}

inline bool PageRows::read(std::uint64_t page_number, std::string& bytes) {
  if (failed()) return false;
  const Lookup lookup = map_.get(row_key(page_number), bytes);
  if (lookup == Lookup::kFound) {
    bytes_read_ += bytes.size();
    return true;
  }
  return fail(lookup == Lookup::kAbsent ? Lookup::kFailed : lookup);
}

inline std::uint64_t PageRows::allocate_page() {
  if (!page_allocator_->free_page_numbers.empty()) {
    const std::uint64_t page_number = page_allocator_->free_page_numbers.back();
    page_allocator_->free_page_numbers.pop_back();
    return page_number;
  }
  return page_allocator_->next_unused_page_number++;
}

// ---- Garbage

namespace garbage_detail {

// Returns the row key of `page_number`. `key_prefix` is shared by all of the collection's rows.
inline std::string page_row_key(std::string_view key_prefix, std::uint64_t page_number) {
  std::string row_key(key_prefix);
  append_page_number(row_key, page_number);
  return row_key;
}

// Adds the rows of a subtree to `garbage`, children first. Skips missing pages, which an earlier
// sweep has removed.
inline Lookup collect_subtree_rows(const OrderedMap& map, std::string_view key_prefix,
                                   std::uint64_t page_number, std::size_t max_row_count,
                                   GarbageRows& garbage) {
  const std::string row_key = page_row_key(key_prefix, page_number);
  std::string encoded_page;
  const Lookup lookup = map.get(row_key, encoded_page);
  if (lookup != Lookup::kFound) return lookup == Lookup::kAbsent ? Lookup::kFound : lookup;
  Page page;
  if (!decode(encoded_page, page)) return Lookup::kFailed;
  for (const Entry& entry : page.entries) {
    if (garbage.row_keys.size() >= max_row_count) return Lookup::kFound;
    if (page.is_leaf()) {
      if (entry.page_number != 0)
        garbage.row_keys.push_back(page_row_key(key_prefix, entry.page_number));
      continue;
    }
    const Lookup child_lookup =
        collect_subtree_rows(map, key_prefix, entry.page_number, max_row_count, garbage);
    if (child_lookup != Lookup::kFound) return child_lookup;
  }
  if (garbage.row_keys.size() < max_row_count) garbage.row_keys.push_back(row_key);
  return Lookup::kFound;
}

}  // namespace garbage_detail

inline Lookup find_garbage_rows(const OrderedMap& map, std::string_view marker_key,
                                std::size_t max_row_count, GarbageRows& garbage,
                                std::string_view last_swept_key) {
  garbage = {};
  std::string key_prefix(marker_key.substr(0, kRowKeyPrefixBytes));
  if (key_prefix.size() < kRowKeyPrefixBytes) return Lookup::kFailed;
  key_prefix.front() = kPageRowPrefix;
  const std::string_view encoded_page_number = marker_key.substr(kRowKeyPrefixBytes);
  Lookup lookup = Lookup::kFound;
  if (encoded_page_number.empty()) {
    const std::string end_key = key_prefix + std::string(9, '\xff');  // sorts after every page key
    const std::string_view start_key = last_swept_key.empty() ? key_prefix : last_swept_key;
    lookup = map.scan(start_key, end_key, [&](std::string_view row_key, std::string_view) {
      garbage.row_keys.emplace_back(row_key);
      return garbage.row_keys.size() < max_row_count;
    });
  } else {
    const std::uint64_t page_number = read_big_endian(encoded_page_number);
    lookup =
        garbage_detail::collect_subtree_rows(map, key_prefix, page_number, max_row_count, garbage);
  }
  if (lookup != Lookup::kFound || garbage.row_keys.size() >= max_row_count) return lookup;
  garbage.row_keys.emplace_back(marker_key);
  garbage.is_complete = true;
  return Lookup::kFound;
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_PAGE_ROWS_HPP
