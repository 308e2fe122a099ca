// SPDX-License-Identifier: Apache-2.0
// seshat/collections/page.hpp - Page: one row of a large collection, and how it is encoded.
//
// A page begins with its level. Pages of level 0 (leaves) hold elements: keys with values, in
// order. Pages above hold children. Numbers are varints: 7 bits in each byte, low bits first.
//
//   leaf    00     then for each element: key size * 2, value size, key, value
//                  or, for a large one:   key size * 2 + 1, value size, row, first bytes of the key
//   inner   level  then for each child:   page, elements below it, separator size, separator
//
//   00  06 01  66 6f 6f  31           a leaf with the element "foo", whose value is "1"
//
// A child's separator is <= all keys in its subtree, and > all keys of earlier children. The first
// child of a page has no separator. A list has no keys, so its separators are empty.
//
// Threads: none inside. Copy: this file and base/bytes.hpp.
#ifndef SESHAT_COLLECTIONS_PAGE_HPP
#define SESHAT_COLLECTIONS_PAGE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/bytes.hpp"

namespace seshat::collections {

// Size thresholds of the page layout. They decide which rows are written, so they must be the same
// on all replicas. Changing one requires a new version of the record format.
inline constexpr std::size_t kPageSplitThresholdBytes = 2048;  // a larger page is split in two
inline constexpr std::size_t kPageMergeThresholdBytes = 512;   // a smaller page may be merged
inline constexpr std::size_t kMaxMergedPageBytes = 1536;
inline constexpr std::size_t kMaxInlineElementBytes = 512;  // a larger element has a row of its own
// How much of a large element's key is stored in the leaf.
inline constexpr std::size_t kInlineKeyPrefixBytes = 128;
inline constexpr std::size_t kMaxPackedCollectionBytes = 4096;  // above this: a tree of pages
inline constexpr std::size_t kMinTreeCollectionBytes = 1024;    // below this: one row again

// An entry of a B+ tree page: an element in a leaf, or a child pointer in an inner page. The string
// views point into the page's bytes. In a new or changed entry, they point into the caller's
// buffers instead.
struct Entry {
  // An element's key (only a prefix if the key is long), or a child's separator.
  std::string_view key = {};
  std::string_view value = {};     // empty if the value is in an overflow row
  std::uint64_t page_number = 0;   // a child's page, or a large element's overflow row; otherwise 0
  std::uint64_t count = 1;         // number of elements in a child's subtree; 1 for an element
  std::size_t key_size_bytes = 0;  // size of the full key, even if `key` is only a prefix
  std::size_t value_size_bytes = 0;
  // The bytes from which an element was decoded; empty for children and new elements. To change an
  // element, replace its whole Entry. Otherwise encode() would copy these old bytes and ignore the
  // change.
  std::string_view encoded = {};
};

// Returns the page entry for an element that is stored inline, without an overflow row.
[[nodiscard]] inline Entry make_inline_entry(std::string_view key, std::string_view value) {
  return {key, value, 0, 1, key.size(), value.size()};
}

// A decoded B+ tree page.
struct Page {
  // The page's height in the tree; 0 for a leaf.
  std::uint8_t level = 0;
  std::vector<Entry> entries;

  [[nodiscard]] bool is_leaf() const { return level == 0; }
  [[nodiscard]] std::uint64_t element_count() const;
  [[nodiscard]] std::size_t size_bytes() const;
};

[[nodiscard]] std::size_t size_bytes(const Entry& entry, bool is_leaf);
void encode(const Page& page, std::string& out);
// Decodes `bytes` into `page`. Returns false if the bytes are damaged.
[[nodiscard]] bool decode(std::string_view bytes, Page& page);

// ---- Numbers ------------------------------------------------------------------------------------

// Reads varints and strings from a buffer. After an error, every result is 0 or empty.
class ByteReader {
 public:
  explicit ByteReader(std::string_view bytes)
      : position_(bytes.data()), end_(bytes.data() + bytes.size()) {}
  [[nodiscard]] bool failed() const { return has_failed_; }
  [[nodiscard]] bool at_end() const { return position_ == end_; }
  [[nodiscard]] const char* position() const { return position_; }

  [[nodiscard]] std::uint64_t read_varint() {
    if (position_ == end_ || static_cast<unsigned char>(*position_) >= 0x80)
      return read_multibyte_varint();
    return static_cast<unsigned char>(*position_++);
  }
  // Reads a varint, and fails if it does not fit in 32 bits.
  [[nodiscard]] std::uint32_t read_varint32() {
    const std::uint64_t number = this->read_varint();
    return static_cast<std::uint32_t>(number <= std::numeric_limits<std::uint32_t>::max() ? number
                                                                                          : fail());
  }
  // Reads the next `byte_count` bytes. If fewer remain, marks the reader as failed.
  [[nodiscard]] std::string_view read_bytes(std::uint64_t byte_count) {
    if (byte_count > static_cast<std::uint64_t>(end_ - position_)) byte_count = fail();
    const std::string_view result(position_, static_cast<std::size_t>(byte_count));
    position_ += byte_count;
    return result;
  }

 private:
  [[nodiscard]] std::uint64_t read_multibyte_varint() {
    std::uint64_t number = 0;
    const char* after = decode_varint(position_, end_, number);
    if (after == nullptr) return fail();
    position_ = after;
    return number;
  }
  // Marks the input as invalid and skips the rest of it. Always returns 0.
  std::uint64_t fail() {
    has_failed_ = true;
    position_ = end_;
    return 0;
  }

  const char* position_;
  const char* end_;
  bool has_failed_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline std::uint64_t Page::element_count() const {
  if (is_leaf()) return entries.size();
  std::uint64_t count = 0;
  for (const Entry& entry : entries) count += entry.count;
  return count;
}

inline std::size_t size_bytes(const Entry& entry, bool is_leaf) {
  if (!is_leaf) {
    return varint_size_bytes(entry.page_number) + varint_size_bytes(entry.count) +
           varint_size_bytes(entry.key.size()) + entry.key.size();
  }
  return varint_size_bytes(entry.key_size_bytes * 2) + varint_size_bytes(entry.value_size_bytes) +
         (entry.page_number != 0 ? varint_size_bytes(entry.page_number) : 0) + entry.key.size() +
         entry.value.size();
}

inline std::size_t Page::size_bytes() const {
  std::size_t total_bytes = 1;
  for (const Entry& entry : entries)
    total_bytes +=
        entry.encoded.empty() ? collections::size_bytes(entry, is_leaf()) : entry.encoded.size();
  return total_bytes;
}

namespace page_detail {

inline char* write_entry(char* position, const Entry& entry, bool is_leaf) {
  if (is_leaf) {
    position = write_varint(position, entry.key_size_bytes * 2 + (entry.page_number != 0 ? 1 : 0));
    position = write_varint(position, entry.value_size_bytes);
    if (entry.page_number != 0) position = write_varint(position, entry.page_number);
  } else {
    position = write_varint(position, entry.page_number);
    position = write_varint(position, entry.count);
    position = write_varint(position, entry.key.size());
  }
  position = std::copy(entry.key.begin(), entry.key.end(), position);
  return std::copy(entry.value.begin(), entry.value.end(), position);
}

inline void read_leaf_element(ByteReader& in, Entry& entry) {
  const char* const begin = in.position();
  const std::uint64_t key_size_and_overflow_flag = in.read_varint();
  const bool has_overflow_row = key_size_and_overflow_flag % 2 != 0;
  const auto key_size_bytes = static_cast<std::size_t>(key_size_and_overflow_flag / 2);
  const auto value_size_bytes = static_cast<std::size_t>(in.read_varint());
  entry.page_number = has_overflow_row ? in.read_varint() : 0;
  entry.key = in.read_bytes(has_overflow_row && key_size_bytes > kInlineKeyPrefixBytes
                                ? kInlineKeyPrefixBytes
                                : key_size_bytes);
  entry.value = in.read_bytes(has_overflow_row ? 0 : value_size_bytes);
  entry.count = 1;
  entry.key_size_bytes = key_size_bytes;
  entry.value_size_bytes = value_size_bytes;
  entry.encoded = {begin, in.position()};
}

// Decodes one child pointer of an inner page into `entry`.
inline void read_child_pointer(ByteReader& in, Entry& entry) {
  entry.page_number = in.read_varint();
  entry.count = in.read_varint();
  entry.key = in.read_bytes(in.read_varint());
  entry.value = {};
  entry.encoded = {};
  entry.key_size_bytes = entry.value_size_bytes = 0;
}

// Decodes into `entries` until the span is full or the input ends. Returns how many were decoded.
inline std::size_t read_entries(ByteReader& in, bool is_leaf, std::span<Entry> entries) {
  std::size_t decoded_count = 0;
  if (is_leaf) {
    while (decoded_count < entries.size() && !in.at_end())
      read_leaf_element(in, entries[decoded_count++]);
  } else {
    while (decoded_count < entries.size() && !in.at_end())
      read_child_pointer(in, entries[decoded_count++]);
  }
  return decoded_count;
}

}  // namespace page_detail

inline void encode(const Page& page, std::string& out) {
  out.resize(page.size_bytes());
  char* position = out.data();
  *position++ = static_cast<char>(page.level);
  for (auto entry = page.entries.begin(); entry != page.entries.end();) {
    if (entry->encoded.empty()) {
      position = page_detail::write_entry(position, *entry++, page.is_leaf());
      continue;
    }
    // Copy a run of unchanged elements at once if their encoded bytes are adjacent.
    const char* const begin = entry->encoded.data();
    const char* end = begin;
    for (; entry != page.entries.end() && entry->encoded.data() == end; ++entry)
      end += entry->encoded.size();
    position = std::copy(begin, end, position);
  }
}

// Decodes `bytes` into `page`. gnu::flatten keeps the ByteReader in registers, even with -O1.
[[gnu::flatten]] inline bool decode(std::string_view bytes, Page& page) {
  // The initial capacity is small, because resize() has to initialize each entry.
  constexpr std::size_t kInitialEntryCapacity = 12;
  ByteReader in(bytes);
  const std::string_view level_byte = in.read_bytes(1);
  page.level = level_byte.empty() ? 0 : static_cast<std::uint8_t>(level_byte.front());
  std::size_t decoded_count = 0;
  while (!in.at_end()) {
    const auto consumed_bytes = static_cast<std::size_t>(in.position() - bytes.data());
    if (decoded_count == page.entries.size())
      page.entries.resize(kInitialEntryCapacity + decoded_count * bytes.size() / consumed_bytes);
    decoded_count += page_detail::read_entries(in, page.is_leaf(),
                                               std::span(page.entries).subspan(decoded_count));
  }
  page.entries.resize(decoded_count);
  return !in.failed();
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_PAGE_HPP
