// SPDX-License-Identifier: Apache-2.0
// seshat/collections/string.hpp - String: reads and changes parts of a string, whatever its size.
//
// A string is normally stored in the row of its Redis key. When a command changes part of a string
// larger than 8 KB, the string is split into pages. The key's row then holds a TreeHeader
// (collections/collection.hpp), with the string's size in root.count:
//
//   offset   0           4096        8192        12288
//            [ page 0    ][ no row   ][ page 2 ]  [ page 3 ]      missing bytes are zeros
//
// So a small change rewrites only one page, and a bitmap with few bits set has few rows.
//
// Since 1.2, any other string of 4 KB or more is stored in one separate row, so that a command that
// needs only the key does not read the value. That row is page 0, and ends with a revision of 8
// bytes. Each overwrite raises the revision. The header has it in root.page_number, so a reader
// notices if the two rows do not belong together.
//
// Errors:  check read_status() after the last call, and discard all results unless it is kFound.
// Threads: read on any thread that may use the map; write only where log entries are applied.
#ifndef SESHAT_COLLECTIONS_STRING_HPP
#define SESHAT_COLLECTIONS_STRING_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/collections/collection.hpp"

namespace seshat::collections {

inline constexpr std::size_t kMinSeparateStringBytes = 4096;
inline constexpr std::size_t kStringRevisionBytes = 8;

// Returns whether a string is stored in one separate row, instead of in pages of 4 KB.
[[nodiscard]] inline bool is_separate_string(const TreeHeader& header) {
  return header.root.page_number != 0;
}

// Writes `bytes` to the separate row of a string, and returns the string's new header. `header` is
// the old one, or has only a new id.
[[nodiscard]] inline std::string write_separate_string(Batch& batch, TreeHeader header,
                                                       std::string_view bytes,
                                                       std::string& row_buffer) {
  header.root = {header.root.page_number + 1, bytes.size()};
  row_buffer.reserve(bytes.size() + kStringRevisionBytes);
  append_big_endian(row_buffer.assign(bytes), header.root.page_number, kStringRevisionBytes);
  batch.put(page_key(kPageRowPrefix, header.id, 0), row_buffer);
  return encode_tree_header(header, ElementOrder::kPosition);
}

// Reads and changes parts of a Redis string, which is stored either with its key or in pages.
class String {
 public:
  // The size of a page, and the size above which a changed string is split into pages. Both decide
  // which rows are written, so changing them requires a new version of the record format.
  static constexpr std::uint64_t kPageBytes = 4096;
  static constexpr std::uint64_t kMaxUnpagedBytes = 2 * kPageBytes;

  // Opens a string from `data`, the stored value of its Redis key. If `is_paged` is false, `data`
  // must outlive this object. `allocate_id` provides an id when the string is split into pages.
  // Without `allocate_id`, the string is never split.
  String(const OrderedMap& map, std::string_view data, bool is_paged,
         Collection::IdAllocator allocate_id = {});

  // Returns why a page could not be read, or kFound if all reads have succeeded.
  [[nodiscard]] Lookup read_status() const { return read_status_; }
  // Returns whether the string is stored as separate pages instead of in a single row.
  [[nodiscard]] bool is_paged() const { return header_.has_value(); }
  [[nodiscard]] std::uint64_t size() const {
    if (unread_separate_row_) return unread_separate_row_->root.count;
    return header_ ? header_->root.count : unpaged_value().size();
  }
  // Returns the size of the pages that were read.
  [[nodiscard]] std::uint64_t bytes_read() const { return bytes_read_; }

  // Returns `byte_count` bytes from `offset` on, or fewer at the end of the string or after an
  // error. The next read or change of this string invalidates the returned view.
  [[nodiscard]] std::string_view read(std::uint64_t offset, std::uint64_t byte_count);
  // Returns the first `byte_count` bytes of a paged string, or the whole string if it is shorter.
  // The string must not be read again.
  [[nodiscard]] std::string read_prefix(std::uint64_t byte_count) {
    read_buffer_.resize(read(0, byte_count).size());
    return std::move(read_buffer_);
  }

  // Appends zeros until the string has at least this size.
  void zero_pad_to(std::uint64_t size_bytes) {
    if (size_bytes > size()) mark_changed_and_resize(size_bytes);
  }
  // Overwrites the string with `bytes` from `offset` on, and extends the string if needed.
  void write(std::uint64_t offset, std::string_view bytes);
  [[nodiscard]] bool is_changed() const {
    return header_ ? is_changed_ : unpaged_value() != stored_value_;
  }
  // Writes the changed pages, and returns the value to store under the string's Redis key. Call it
  // once, after the last change.
  [[nodiscard]] std::string write_pages_and_encode(Batch& batch);
  // Copies the pages of an unchanged, paged string. Returns the header of the copy.
  [[nodiscard]] std::string copy_pages_to(Batch& batch, const CollectionId& id);

 private:
  // A page of the string that is cached in memory.
  struct CachedPage {
    std::string bytes;
    bool is_changed = false;
  };

  // Returns the current value of a string that is stored in a single row.
  [[nodiscard]] std::string_view unpaged_value() const {
    return changed_value_ ? *changed_value_ : stored_value_;
  }
  // Reads a string from its separate row, if it has one. It then works like a string that is stored
  // with its key.
  void load_separate_row();
  void read_page(std::uint64_t page_number, std::string& bytes);
  // Loads a page through the cache. One BITFIELD command may use the same page thousands of times.
  CachedPage& load_page(std::uint64_t page_number) {
    const auto [cache_entry, is_new] = cached_pages_.try_emplace(page_number);
    if (is_new) read_page(page_number, cache_entry->second.bytes);
    return cache_entry->second;
  }
  // Marks the string as changed and extends it to `size_bytes`, which must be at least size().
  // Splits the string into pages if it has become large enough.
  void mark_changed_and_resize(std::uint64_t size_bytes);

  const OrderedMap& map_;
  const Collection::IdAllocator allocate_id_;
  Lookup read_status_ = Lookup::kFound;
  std::optional<TreeHeader> unread_separate_row_;
  // The next two fields are used while the string is stored in a single row.
  std::string_view stored_value_;
  std::optional<std::string> changed_value_;
  // The remaining fields are used while the string is split into pages.
  std::optional<TreeHeader> header_;
  // The string's size before any change; pages beyond that size have no rows yet.
  std::uint64_t original_size_bytes_ = 0;
  std::map<std::uint64_t, CachedPage> cached_pages_;
  bool is_changed_ = false;
  std::uint64_t bytes_read_ = 0;
  std::string read_buffer_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline String::String(const OrderedMap& map, std::string_view data, bool is_paged,
                      Collection::IdAllocator allocate_id)
    : map_(map),
      allocate_id_(std::move(allocate_id)),
      stored_value_(is_paged ? std::string_view() : data) {
  if (!is_paged) return;
  header_ = decode_tree_header(data);
  if (!header_) read_status_ = Lookup::kFailed;
  if (header_ && is_separate_string(*header_)) unread_separate_row_.swap(header_);
  if (header_) original_size_bytes_ = size();
}

inline void String::load_separate_row() {
  if (!unread_separate_row_ || read_status_ != Lookup::kFound) return;
  const std::uint64_t revision = unread_separate_row_->root.page_number;
  const std::uint64_t size_bytes = unread_separate_row_->root.count;
  const Lookup lookup =
      map_.get(page_key(kPageRowPrefix, unread_separate_row_->id, 0), read_buffer_);
  bytes_read_ += size_bytes;
  const std::string_view row = read_buffer_;
  if (lookup == Lookup::kFound && row.size() == size_bytes + kStringRevisionBytes &&
      read_big_endian(row.substr(size_bytes)) == revision) {
    stored_value_ = row.substr(0, size_bytes);
    unread_separate_row_.reset();
  } else {
    read_status_ = lookup == Lookup::kNotInMemory ? lookup : Lookup::kFailed;
  }
}

// Reads a page into `bytes`. A page of zeros may have no row; `bytes` is then empty. The request's
// work budget is always charged for a full page. Otherwise a small request could read megabytes of
// zeros for free.
inline void String::read_page(std::uint64_t page_number, std::string& bytes) {
  Lookup lookup = read_status_;
  if (lookup == Lookup::kFound) {
    lookup = page_number * kPageBytes < original_size_bytes_
                 ? map_.get(page_key(kPageRowPrefix, header_->id, page_number), bytes)
                 : Lookup::kAbsent;
  }
  if (lookup == Lookup::kFound && bytes.size() > kPageBytes) lookup = Lookup::kFailed;
  if (lookup != Lookup::kFound) bytes.clear();
  if (lookup != Lookup::kAbsent) read_status_ = lookup;
  bytes_read_ += kPageBytes;
  if (!map_.try_charge_work(kPageBytes - bytes.size())) read_status_ = Lookup::kNotInMemory;
}

inline std::string_view String::read(std::uint64_t offset, std::uint64_t byte_count) {
  load_separate_row();
  if (unread_separate_row_) return {};
  offset = std::min(offset, size());
  byte_count = std::min(byte_count, size() - offset);
  if (!header_) return unpaged_value().substr(offset, byte_count);
  read_buffer_.clear();
  read_buffer_.reserve(byte_count);
  std::string uncached_page;
  while (read_buffer_.size() < byte_count && read_status_ == Lookup::kFound) {
    const std::uint64_t page_number = (offset + read_buffer_.size()) / kPageBytes;
    const std::uint64_t offset_in_page = (offset + read_buffer_.size()) % kPageBytes;
    const bool uses_cache = byte_count <= kPageBytes || cached_pages_.contains(page_number);
    if (!uses_cache) read_page(page_number, uncached_page);
    const std::string& bytes = uses_cache ? load_page(page_number).bytes : uncached_page;
    const std::uint64_t page_end_in_buffer =
        std::min(byte_count, read_buffer_.size() + kPageBytes - offset_in_page);
    if (offset_in_page < bytes.size())
      read_buffer_.append(bytes, offset_in_page, page_end_in_buffer - read_buffer_.size());
    read_buffer_.resize(page_end_in_buffer, '\0');
  }
  return read_buffer_;
}

inline void String::mark_changed_and_resize(std::uint64_t size_bytes) {
  load_separate_row();
  unread_separate_row_.reset();  // after an error, all changes are discarded
  is_changed_ = true;
  if (!header_ && allocate_id_ && size_bytes > kMaxUnpagedBytes) {
    for (std::uint64_t offset = 0; offset < size(); offset += kPageBytes) {
      const std::string_view bytes = unpaged_value().substr(offset, kPageBytes);
      if (bytes.find_first_not_of('\0') != bytes.npos)
        cached_pages_[offset / kPageBytes] = {std::string(bytes), true};
    }
    header_.emplace().id = allocate_id_();
  }
  if (header_) {
    header_->root.count = size_bytes;
    return;
  }
  if (!changed_value_) changed_value_.emplace(stored_value_);
  changed_value_->resize(size_bytes, '\0');
}

inline void String::write(std::uint64_t offset, std::string_view bytes) {
  mark_changed_and_resize(std::max(size(), offset + bytes.size()));
  if (!header_) return (void)changed_value_->replace(offset, bytes.size(), bytes);
  while (!bytes.empty() && read_status_ == Lookup::kFound) {
    const std::uint64_t offset_in_page = offset % kPageBytes;
    const std::string_view bytes_for_this_page = bytes.substr(0, kPageBytes - offset_in_page);
    CachedPage& page = bytes_for_this_page.size() == kPageBytes ? cached_pages_[offset / kPageBytes]
                                                                : load_page(offset / kPageBytes);
    if (page.bytes.size() < offset_in_page) page.bytes.resize(offset_in_page, '\0');
    page.bytes.replace(offset_in_page, bytes_for_this_page.size(), bytes_for_this_page);
    page.is_changed = true;
    offset += bytes_for_this_page.size();
    bytes.remove_prefix(bytes_for_this_page.size());
  }
}

inline std::string String::write_pages_and_encode(Batch& batch) {
  mark_changed_and_resize(size());
  if (!header_) return *std::move(changed_value_);
  for (const auto& [page_number, page] : cached_pages_) {
    if (page.is_changed) batch.put(page_key(kPageRowPrefix, header_->id, page_number), page.bytes);
  }
  return encode_tree_header(*header_, ElementOrder::kPosition);
}

inline std::string String::copy_pages_to(Batch& batch, const CollectionId& id) {
  std::string bytes;
  for (std::uint64_t page_number = 0;
       page_number * kPageBytes < size() && read_status_ == Lookup::kFound; ++page_number) {
    read_page(page_number, bytes);
    if (!bytes.empty()) batch.put(page_key(kPageRowPrefix, id, page_number), bytes);
  }
  return encode_tree_header({id, {}, {0, size()}, {}}, ElementOrder::kPosition);
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_STRING_HPP
