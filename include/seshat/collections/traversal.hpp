// SPDX-License-Identifier: Apache-2.0
// seshat/collections/traversal.hpp - reads the elements of a tree's pages in order.
//
// Errors:  see collections/page_rows.hpp.
// Threads: the same rules as for PageRows.
#ifndef SESHAT_COLLECTIONS_TRAVERSAL_HPP
#define SESHAT_COLLECTIONS_TRAVERSAL_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/collections/page.hpp"
#include "seshat/collections/page_rows.hpp"

namespace seshat::collections {

// A deeper tree counts as damaged.
inline constexpr std::size_t kMaxLevels = 40;

struct Element {
  std::string_view key;
  std::string_view value;
};

enum class Direction : std::uint8_t { kForward, kBackward };

// Reads a page into `bytes`, and decodes it into `page`. Returns false on failure.
inline bool read_and_decode(PageRows& rows, std::uint64_t page_number, std::string& bytes,
                            Page& page) {
  if (!rows.read(page_number, bytes)) return false;
  if (!decode(bytes, page) || page.entries.empty()) return rows.fail();
  return rows.try_charge_work(page.entries.size() * kWorkPerElementDecode);
}

// Returns the full key and value of `entry`. A large element is read from its overflow row and
// assembled in `element_buffer`.
[[nodiscard]] inline Element load_element(PageRows& rows, const Entry& entry,
                                          std::string& element_buffer) {
  if (entry.page_number == 0) return {entry.key, entry.value};
  std::string overflow_bytes;
  if (!rows.read(entry.page_number, overflow_bytes)) return {};
  element_buffer.assign(entry.key);
  element_buffer += overflow_bytes;
  if (element_buffer.size() != entry.key_size_bytes + entry.value_size_bytes) {
    (void)rows.fail();
    return {};
  }
  const std::string_view bytes = element_buffer;
  return {bytes.substr(0, entry.key_size_bytes), bytes.substr(entry.key_size_bytes)};
}

// Visits one element, unless its row can't be read. Returns false if the traversal must stop.
template <class Visit>
bool visit_entry(PageRows& rows, const Entry& entry, Visit& visit, std::string& element_buffer) {
  const Element element = load_element(rows, entry, element_buffer);
  return !rows.failed() && visit(element) && !rows.failed();
}

// Visits `count` elements of a subtree, from `first_rank` on. Returns false if the traversal must
// stop.
template <class Visit>
bool visit_subtree(PageRows& rows, std::uint64_t page_number, std::uint64_t first_rank,
                   std::uint64_t count, Direction direction, Visit& visit, std::size_t depth) {
  std::string bytes;
  Page page;
  if (depth == kMaxLevels) return rows.fail();
  if (!read_and_decode(rows, page_number, bytes, page)) return false;
  const std::vector<Entry>& entries = page.entries;
  const bool is_leaf = page.is_leaf();
  if (is_leaf && !rows.try_charge_work(count * kWorkPerElementVisit)) return false;
  const bool is_forward = direction == Direction::kForward;
  const std::uint64_t end_rank = first_rank + count;
  // The number of elements in this subtree that come before `entry`.
  std::uint64_t preceding_element_count = is_forward ? 0 : page.element_count();
  std::string element_buffer;
  for (std::size_t i = 0; i < entries.size(); ++i) {
    const Entry& entry = entries[is_forward ? i : entries.size() - 1 - i];
    if (!is_forward) preceding_element_count -= entry.count;
    const std::uint64_t overlap_begin = std::max(first_rank, preceding_element_count);
    const std::uint64_t overlap_end = std::min(end_rank, preceding_element_count + entry.count);
    if (overlap_begin < overlap_end) {
      const bool should_continue =
          is_leaf ? visit_entry(rows, entry, visit, element_buffer)
                  : visit_subtree(rows, entry.page_number, overlap_begin - preceding_element_count,
                                  overlap_end - overlap_begin, direction, visit, depth + 1);
      if (!should_continue) return false;
    }
    if (is_forward) preceding_element_count += entry.count;
  }
  return true;
}

[[nodiscard]] inline std::uint64_t element_bytes(const Entry& entry) {
  return entry.key_size_bytes + entry.value_size_bytes;
}

// Reads the leaf with the element at `rank` into `page`, and makes `rank` relative to that leaf.
// Returns false on failure.
inline bool read_leaf_at(PageRows& rows, std::uint64_t page_number, std::uint64_t& rank,
                         std::string& bytes, Page& page) {
  for (std::size_t depth = 0; depth < kMaxLevels; ++depth) {
    if (!read_and_decode(rows, page_number, bytes, page)) return false;
    if (page.is_leaf()) return rank < page.entries.size() || rows.fail();
    for (const Entry& child : page.entries) {
      page_number = child.page_number;
      if (rank < child.count) break;
      rank -= child.count;
    }
  }
  return rows.fail();
}

// Returns the size of the keys and values of `count` elements, from `first_rank` on. Reads at most
// about 1,000 leaves, and extrapolates from them if the range has more.
[[nodiscard]] inline std::uint64_t measure_bytes(PageRows& rows, std::uint64_t root_page_number,
                                                 std::uint64_t first_rank, std::uint64_t count) {
  constexpr std::uint64_t kSampledLeafCount = 512;
  std::string bytes;
  Page leaf;
  std::uint64_t total_bytes = 0;
  for (std::uint64_t done_count = 0; done_count < count;) {
    std::uint64_t rank = first_rank + done_count;
    if (!read_leaf_at(rows, root_page_number, rank, bytes, leaf)) break;
    const std::uint64_t sampled_count =
        std::min<std::uint64_t>(leaf.entries.size() - rank, count - done_count);
    std::uint64_t sampled_bytes = 0;
    for (std::uint64_t i = 0; i < sampled_count; ++i)
      sampled_bytes += element_bytes(leaf.entries[rank + i]);
    const std::uint64_t covered_count =
        std::clamp(count / kSampledLeafCount, sampled_count, count - done_count);
    total_bytes += sampled_bytes * covered_count / sampled_count;
    done_count += covered_count;
  }
  return total_bytes;
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_TRAVERSAL_HPP
