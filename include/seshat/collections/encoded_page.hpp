// SPDX-License-Identifier: Apache-2.0
// seshat/collections/encoded_page.hpp - EncodedPage: searches and changes a page without decoding
// it.
//
//   bytes       level | entry 0 | entry 1 | entry 2 |
//   positions         ^         ^         ^         ^     with the number of elements before each
//
// The format is that of collections/page.hpp.
//
// Threads: none inside. Copy: this file, page.hpp and base/bytes.hpp.
#ifndef SESHAT_COLLECTIONS_ENCODED_PAGE_HPP
#define SESHAT_COLLECTIONS_ENCODED_PAGE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "seshat/collections/page.hpp"

namespace seshat::collections {

// The bytes of a page, and the position of each entry. An Entry that it returns is valid until the
// next change.
class EncodedPage {
 public:
  // Takes the bytes out of `buffer`, and leaves other bytes there. Returns false if the page is
  // damaged or empty; it then has no entries.
  [[nodiscard]] bool load(std::string& buffer) {
    if (entry_count_ != 0 && bytes_ == buffer) return true;
    bytes_.swap(buffer);
    entry_count_ = bytes_.empty() ? 0
                   : is_leaf()    ? find_positions<true>()
                                  : find_positions<false>();
    return entry_count_ != 0;
  }

  [[nodiscard]] const std::string& bytes() const { return bytes_; }
  [[nodiscard]] bool is_leaf() const { return bytes_.front() == 0; }
  [[nodiscard]] std::size_t entry_count() const { return entry_count_; }
  // Returns the number of elements in the entries before `index`, which may be entry_count().
  [[nodiscard]] std::uint64_t elements_before(std::size_t index) const {
    return positions_[index].elements_before;
  }
  [[nodiscard]] Entry entry(std::size_t index) const { return entry_at(positions_[index]); }

  // Returns the first index from `first` on for which is_before(entry) is false. This is a binary
  // search.
  template <class IsBefore>
  [[nodiscard]] std::size_t partition_point(std::size_t first, IsBefore is_before) const {
    return search(first, [&](const Position& position) { return is_before(entry_at(position)); });
  }
  // Returns the child that contains the element with this rank, or else the last child.
  [[nodiscard]] std::size_t child_with_rank(std::uint64_t rank) const {
    return search(1, [&](const Position& position) { return position.elements_before <= rank; }) -
           1;
  }

  // Removes a leaf's entry `index` if `removes_entry` is true, and inserts `new_entry` there unless
  // it is null.
  void splice(std::size_t index, bool removes_entry, const Entry* new_entry, std::string& buffer) {
    buffer.resize(new_entry != nullptr ? size_bytes(*new_entry, true) : 0);
    if (new_entry != nullptr) page_detail::write_entry(buffer.data(), *new_entry, true);
    const Position start = positions_[index];
    const std::size_t removed_bytes =
        removes_entry ? positions_[index + 1].offset - start.offset : 0;
    bytes_.replace(start.offset, removed_bytes, buffer);
    positions_.resize(entry_count_ + 1);
    if (removes_entry) positions_.erase(positions_.begin() + static_cast<std::ptrdiff_t>(index));
    if (new_entry != nullptr)
      positions_.insert(positions_.begin() + static_cast<std::ptrdiff_t>(index++), start);
    entry_count_ = positions_.size() - 1;
    const std::size_t growth = buffer.size() - removed_bytes;
    for (Position& position : std::span(positions_).subspan(index))
      position = {position.offset + growth, index++};
  }

  // Returns whether a child's number of elements keeps its length when `delta` is added (modulo
  // 2^64).
  [[nodiscard]] bool can_add_to_count(std::size_t index, std::uint64_t delta) const {
    const std::uint64_t count = elements_before(index + 1) - elements_before(index);
    return varint_size_bytes(count) == varint_size_bytes(count + delta);
  }
  // Adds `delta` to that number. can_add_to_count() must be true.
  void add_to_count(std::size_t index, std::uint64_t delta) {
    const Entry child = entry(index);
    (void)write_varint(&bytes_[positions_[index].offset + varint_size_bytes(child.page_number)],
                       child.count + delta);
    for (Position& position : std::span(positions_).subspan(index + 1, entry_count_ - index))
      position.elements_before += delta;
  }

 private:
  struct Position {
    std::size_t offset;
    std::uint64_t elements_before;
  };

  template <class IsBefore>
  [[nodiscard]] std::size_t search(std::size_t first, IsBefore is_before) const {
    const Position* const begin = positions_.data();
    return static_cast<std::size_t>(
        std::partition_point(begin + first, begin + entry_count_, is_before) - begin);
  }

  static void read_entry(ByteReader& in, bool is_leaf, Entry& entry) {
    if (is_leaf) return page_detail::read_leaf_element(in, entry);
    page_detail::read_child_pointer(in, entry);
  }
  [[nodiscard, gnu::flatten]] Entry entry_at(const Position& position) const {
    ByteReader in({bytes_.data() + position.offset, bytes_.size() - position.offset});
    Entry entry;
    read_entry(in, is_leaf(), entry);
    return entry;
  }

  // Fills positions_, and returns the number of entries, or 0 if the page is damaged. With
  // gnu::flatten, the compiler computes only the size and the count of each entry.
  template <bool kIsLeaf>
  [[nodiscard, gnu::flatten]] std::size_t find_positions() {
    const char* const begin = bytes_.data();
    ByteReader in({begin + 1, bytes_.size() - 1});
    std::span positions(positions_);
    std::uint64_t element_count = 0;
    for (std::size_t index = 0;; ++index) {
      if (index == positions.size()) positions = grow_positions();
      positions[index] = {static_cast<std::size_t>(in.position() - begin), element_count};
      if (in.at_end()) return in.failed() ? 0 : index;
      Entry entry;
      read_entry(in, kIsLeaf, entry);
      element_count += entry.count;
    }
  }
  [[nodiscard, gnu::noinline]] std::span<Position> grow_positions() {
    positions_.resize(positions_.size() + 32);
    return positions_;
  }

  std::string bytes_;
  std::size_t entry_count_ = 0;
  std::vector<Position> positions_;  // of each entry and of the end; further ones are unused
};

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_ENCODED_PAGE_HPP
