// SPDX-License-Identifier: Apache-2.0
// seshat/collections/tree.hpp - Tree: a B+ tree that counts its elements, with a row for each page.
//
//            [ 30 elements | from "p": 20 elements ]     inner page: children, counts, separators
//                  /                    \                                                       .
//   [ apple=1, fig=2, ... ]      [ pear=7, ... ]         leaves: elements in order
//
// Elements are ordered by their keys, byte by byte, or by position alone (a list, whose keys are
// empty). An element can be found by its key or by its rank, which counts from 0. Finding or
// changing an element touches O(log n) pages, and so does removing a range.
//
// Guarantees: The same operations give the same rows, on every machine.
// Errors:     see collections/page_rows.hpp. If a row can't be read, results are 0 or false, and
//             PageRows::failed() is true.
// Threads:    the same rules as for PageRows.
#ifndef SESHAT_COLLECTIONS_TREE_HPP
#define SESHAT_COLLECTIONS_TREE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <forward_list>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/collections/encoded_page.hpp"
#include "seshat/collections/page.hpp"
#include "seshat/collections/page_rows.hpp"
#include "seshat/collections/traversal.hpp"
#include "seshat/raft.hpp"

namespace seshat::collections {

// The root page and element count of a tree, which are stored in the collection's header.
struct TreeRoot {
  std::uint64_t page_number = 0;  // 0: the tree is empty
  std::uint64_t count = 0;
  // The size of all keys and values. Only a database with a budget measures it (kv/budgets/key_size.hpp).
  // From then on, the Tree updates it, or resets it when a new measurement is cheaper.
  std::optional<std::uint64_t> element_bytes = {};

  friend bool operator==(const TreeRoot&, const TreeRoot&) = default;
};

// A B+ tree that stores each page in one row, and finds elements by key or by rank.
class Tree {
 public:
  // Opens a tree. `rows` and `root` must outlive the tree. Changes to the tree also update `root`.
  Tree(PageRows& rows, TreeRoot& root);
  ~Tree();
  Tree(const Tree&) = delete;
  Tree& operator=(const Tree&) = delete;

  [[nodiscard]] std::uint64_t size() const { return root_.count; }

  // The result of searching the tree for a key.
  struct SearchResult {
    std::uint64_t rank = 0;  // rank of the first element whose key is not less than the search key
    bool found = false;      // whether an element has exactly the search key
  };
  // Looks up a key. last_found_value() then returns a view of the key's value. The view is valid
  // until the tree is used again.
  [[nodiscard]] SearchResult find(std::string_view key);
  [[nodiscard]] std::string_view last_found_value() { return found_element().value; }

  // Calls visit(element) for `count` elements from rank `first_rank` on, until the callback
  // returns false. kBackward visits the same elements in reverse order. Returns false if a row
  // can't be read.
  template <class Visit>
  bool visit(std::uint64_t first_rank, std::uint64_t count, Direction direction, Visit visit);

  // Inserts an element, or replaces its value. Returns true if the element is new.
  bool put(std::string_view key, std::string_view value);
  // Inserts an element at `rank`. The keys must stay in order.
  void insert_at(std::uint64_t rank, std::string_view key, std::string_view value);
  void replace_at(std::uint64_t rank, std::string_view value);
  // Erases the element with this key. Returns whether it existed.
  bool erase(std::string_view key);
  // Erases `count` elements from `first_rank` on. Whole subtrees are marked for later deletion.
  void erase_range(std::uint64_t first_rank, std::uint64_t count);
  // Bulk versions of put(), erase() and insert_at(). The keys must ascend. All changes to a leaf
  // are written together, and an unchanged leaf is not written. put_many() returns how many
  // elements are new, and erase_many() how many were erased.
  std::uint64_t put_many(std::span<const Element> elements);
  std::uint64_t erase_many(std::span<const std::string_view> keys);
  void insert_many_at(std::uint64_t rank, std::span<const Element> elements);

 private:
  static constexpr std::size_t kMinChildrenToSplitInnerPage = 4;

  // One page on the search path from the root to a leaf.
  struct PathNode {
    std::uint64_t page_number = 0;
    EncodedPage encoded = {};     // for searches, and for changes of one element
    std::size_t entry_index = 0;  // index of the entry that the search path goes through
    // For all other work. It points into `encoded`, or into `bytes` after read_page().
    Page page = {};
    std::string bytes = {};
  };

  // Buffers that pass from a destroyed Tree to the next Tree on the same thread. Without them,
  // every command would allocate new buffers and decode the same pages again.
  struct ReusableBuffers {
    std::vector<PathNode> search_path;
    std::string page_buffer;
  };
  [[nodiscard]] static std::vector<ReusableBuffers>& thread_local_buffer_pool() {
    thread_local std::vector<ReusableBuffers> buffers;
    return buffers;
  }

  // Appends an empty node to search_path_ and returns it. The existing nodes do not move in memory.
  PathNode& append_path_node() {
    search_path_.reserve(kMaxLevels);
    return search_path_.emplace_back();
  }
  // Reads page `page_number` into search_path_[depth]. If the page is a leaf, removes the deeper
  // levels from search_path_. Returns false on failure.
  bool load_page_into_path(std::size_t depth, std::uint64_t page_number);
  // Reads and decodes page `page_number` into `node`. Returns false on failure.
  bool read_page(std::uint64_t page_number, PathNode& node);
  // Sets `page` in each node of search_path_.
  void decode_search_path() {
    for (PathNode& node : search_path_) (void)decode(node.encoded.bytes(), node.page);
  }
  // Encodes the node's page, and writes the page's row.
  void write_page(PathNode& node);
  // Compares the entry's key with `key`, like strcmp().
  [[nodiscard]] int compare_key(const Entry& entry, std::string_view key);
  // Finds `key` from the root, and sets search_path_, search_position_rank_ and
  // has_found_element_. Returns false if a read fails.
  bool descend_to_key(std::string_view key);
  void find_in_leaf(std::string_view key);
  // Searches like descend_to_key(), but reuses the leaf of a preceding find() if possible.
  bool seek(std::string_view key);
  bool descend_to_rank(std::uint64_t rank);
  [[nodiscard]] Entry entry_at_search_position() const {
    return search_path_.back().encoded.entry(search_path_.back().entry_index);
  }
  // Returns the element that the last search found. Returns an empty element if the search found
  // nothing, or if a read failed.
  [[nodiscard]] Element found_element();

  [[nodiscard]] Entry make_leaf_entry(std::string_view key, std::string_view value,
                                      std::uint64_t overflow_page_number);
  void subtract_element_bytes(std::uint64_t bytes) {
    if (root_.element_bytes) *root_.element_bytes -= std::min(*root_.element_bytes, bytes);
  }
  // Changes the leaf at the search position, as EncodedPage::splice() does, and rebalances the
  // tree.
  void splice_leaf(bool removes_entry, const Entry* new_entry);
  // Decodes only the leaf of search_path_, for a change of several of its elements.
  PathNode& decode_leaf() {
    PathNode& leaf = search_path_.back();
    (void)decode(leaf.encoded.bytes(), leaf.page);
    return leaf;
  }
  // Encodes the leaf after such a change, and continues with write_encoded_leaf().
  void write_decoded_leaf(std::int64_t count_delta);
  // Writes the changed leaf and its ancestors. Decodes them only if the tree must be rebalanced.
  void write_encoded_leaf(std::int64_t count_delta);
  // Returns whether no page must be split, merged or encoded again after a change of the leaf.
  [[nodiscard]] bool keeps_shape(std::int64_t count_delta) const;
  // Inserts an element at the position that the last search has left in `search_path_`.
  void insert_at_search_position(std::string_view key, std::string_view value);
  // Replaces the value of the element that `search_path_` points to.
  void replace_at_search_position(std::string_view value);
  // Erases the element that search_path_ points to, and rebalances the tree.
  void erase_at_search_position();
  // Returns the key at which the next leaf begins, or nullopt if the path leads to the last leaf.
  [[nodiscard]] std::optional<std::string_view> next_leaf_start_key() const;
  // Returns whether the entry has this value. A value in an overflow row is not read, and counts as
  // different.
  [[nodiscard]] static bool has_same_inline_value(const Entry& entry, std::string_view value) {
    return entry.value_size_bytes == value.size() && (value.empty() || entry.value == value);
  }
  // These two functions store the leading `elements` that fit in the current leaf, and return how
  // many they have stored.
  [[nodiscard]] std::size_t put_in_leaf(std::span<const Element> elements);
  [[nodiscard]] std::size_t insert_in_leaf(std::span<const Element> elements);
  // Erases the leading `keys` that belong in the current leaf, and returns how many keys it has
  // handled. Adds the number of erased elements to `erased_count`.
  [[nodiscard]] std::size_t erase_in_leaf(std::span<const std::string_view> keys,
                                          std::uint64_t& erased_count);

  // Writes the changed leaf at the end of search_path_, and updates its ancestors. Splits and
  // merges pages if needed. `count_delta` is the change in the number of elements. If
  // `recheck_whole_path` is set, every page on the path is encoded and checked again, even if
  // `count_delta` is 0.
  void write_leaf_and_rebalance(std::int64_t count_delta, bool recheck_whole_path = false);
  void remove_empty_page(std::size_t depth);
  // Splits the page search_path_[depth] in two. `changed_entry_index` is the position of the entry
  // that made the page grow.
  void split_page(std::size_t depth, std::size_t changed_entry_index);
  // Returns the position at which to split the page at `depth` of the search path.
  [[nodiscard]] std::size_t choose_split_index(std::size_t depth,
                                               std::size_t changed_entry_index) const;
  // Returns the key that separates two neighboring entries after a page split.
  [[nodiscard]] std::string_view make_separator_key(const Entry& left, const Entry& right);
  // Estimates from the numbers of elements whether a small page and its sibling fit into one page.
  [[nodiscard]] static bool may_fit_with_sibling(std::size_t page_bytes, std::uint64_t count,
                                                 std::uint64_t sibling_count) {
    return sibling_count <= (kMaxMergedPageBytes - page_bytes) * count / page_bytes;
  }
  bool try_merge_with_sibling(std::size_t depth);
  void collapse_root();
  // Removes `count` elements, starting at `first_rank`, from the subtree at `page_number`.
  bool erase_in_subtree(std::uint64_t page_number, std::uint64_t first_rank, std::uint64_t count);
  // Frees the overflow rows or subtrees of entries that were removed from a page.
  void free_removed_entries(std::uint8_t level, std::vector<Entry> removed_entries);

  PageRows& page_rows_;
  TreeRoot& root_;
  // The pages from the root to a leaf. The vector must not reallocate, because string views point
  // into its nodes.
  std::vector<PathNode> search_path_;
  // The position in the tree, counted in elements, that search_path_ points at.
  std::uint64_t search_position_rank_ = 0;
  bool has_found_element_ = false;
  bool can_reuse_search_path_ = false;  // whether search_path_ is unchanged since the last find()
  // Owns the separator keys that the current change has created.
  std::forward_list<std::string> new_separator_keys_;
  std::string page_buffer_;
  std::string element_buffer_;   // holds an element that was read from its overflow row
  std::string compare_buffer_;   // holds a large element while its key is compared
  std::string replace_buffer_;   // holds a large element while its value is replaced
  std::string overflow_buffer_;  // holds an overflow row while it is written
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Tree::Tree(PageRows& rows, TreeRoot& root) : page_rows_(rows), root_(root) {
  std::vector<ReusableBuffers>& buffer_pool = thread_local_buffer_pool();
  if (buffer_pool.empty()) return;
  search_path_.swap(buffer_pool.back().search_path);
  page_buffer_.swap(buffer_pool.back().page_buffer);
  buffer_pool.pop_back();
}

inline Tree::~Tree() {
  constexpr std::size_t kMaxBufferPoolSize = 2;  // a sorted set has two trees
  constexpr std::size_t kMaxPooledBufferBytes = 16 * kPageSplitThresholdBytes;
  std::size_t total_capacity_bytes = page_buffer_.capacity();
  for (const PathNode& node : search_path_)
    total_capacity_bytes += node.encoded.bytes().capacity() + node.bytes.capacity();
  if (page_rows_.failed() || total_capacity_bytes > kMaxPooledBufferBytes ||
      thread_local_buffer_pool().size() == kMaxBufferPoolSize)
    return;
  thread_local_buffer_pool().push_back({std::move(search_path_), std::move(page_buffer_)});
}

// ---- Finding ------------------------------------------------------------------------------------

inline bool Tree::read_page(std::uint64_t page_number, PathNode& node) {
  node.page_number = page_number;
  return read_and_decode(page_rows_, page_number, node.bytes, node.page);
}

// Reads page `page_number` into search_path_[depth]. The page is read even if search_path_ still
// holds it from the last search. The reason is that each read is charged to the work budget. All
// replicas must charge the same amount for a log entry, whatever their buffers hold.
inline bool Tree::load_page_into_path(std::size_t depth, std::uint64_t page_number) {
  if (depth == kMaxLevels) (void)page_rows_.fail();
  if (!page_rows_.read(page_number, page_buffer_)) return false;
  if (depth == search_path_.size()) append_path_node();
  PathNode& node = search_path_[depth];
  node.page_number = page_number;
  if (!node.encoded.load(page_buffer_)) return page_rows_.fail();
  if (node.encoded.is_leaf()) search_path_.resize(depth + 1);
  return page_rows_.try_charge_work(node.encoded.entry_count() * kWorkPerElementDecode);
}

inline void Tree::write_page(PathNode& node) {
  (void)page_rows_.try_charge_work(node.page.entries.size() * kWorkPerElementDecode);
  if (!node.page.is_leaf()) node.page.entries.front().key = {};
  encode(node.page, page_buffer_);
  page_rows_.write(node.page_number, page_buffer_);
}

// Compares the entry's key with `key`, like strcmp(). Reads the overflow row only if needed.
inline int Tree::compare_key(const Entry& entry, std::string_view key) {
  if (entry.key.size() == entry.key_size_bytes) return entry.key.compare(key);
  const int prefix_comparison = entry.key.compare(key.substr(0, entry.key.size()));
  return prefix_comparison != 0 ? prefix_comparison
                                : load_element(page_rows_, entry, compare_buffer_).key.compare(key);
}

inline bool Tree::descend_to_key(std::string_view key) {
  if (root_.page_number == 0) search_path_.clear();
  search_position_rank_ = 0;
  has_found_element_ = can_reuse_search_path_ = false;
  for (std::uint64_t depth = 0, page_number = root_.page_number; page_number != 0; ++depth) {
    if (!load_page_into_path(depth, page_number)) return false;
    PathNode& node = search_path_[depth];
    if (node.encoded.is_leaf()) {
      find_in_leaf(key);
      return !page_rows_.failed();
    }
    node.entry_index =
        node.encoded.partition_point(1, [&](const Entry& entry) { return entry.key <= key; }) - 1;
    search_position_rank_ += node.encoded.elements_before(node.entry_index);
    page_number = node.encoded.entry(node.entry_index).page_number;
  }
  return search_path_.empty() || page_rows_.fail();
}

// Searches the current leaf for `key`, sets has_found_element_, and adds the position in the
// leaf to search_position_rank_.
inline void Tree::find_in_leaf(std::string_view key) {
  PathNode& leaf = search_path_.back();
  leaf.entry_index = leaf.encoded.partition_point(
      0, [&](const Entry& entry) { return compare_key(entry, key) < 0; });
  search_position_rank_ += leaf.entry_index;
  has_found_element_ = leaf.entry_index != leaf.encoded.entry_count() &&
                       compare_key(leaf.encoded.entry(leaf.entry_index), key) == 0;
}

// Searches for `key`. Reuses the leaf of the preceding find() if possible. So ascending searches
// read each leaf once, and a change after find() needs no read.
inline bool Tree::seek(std::string_view key) {
  if (!std::exchange(can_reuse_search_path_, false) || search_path_.empty())
    return descend_to_key(key);
  const EncodedPage& leaf = search_path_.back().encoded;
  if (compare_key(leaf.entry(0), key) > 0 ||
      compare_key(leaf.entry(leaf.entry_count() - 1), key) < 0) {
    return descend_to_key(key);
  }
  search_position_rank_ -= search_path_.back().entry_index;
  find_in_leaf(key);
  return page_rows_.try_charge_search_work();
}

// Points search_path_ at the element with this rank, or past the last element if `rank` is size().
inline bool Tree::descend_to_rank(std::uint64_t rank) {
  if (root_.page_number == 0) search_path_.clear();
  search_position_rank_ = rank;
  has_found_element_ = can_reuse_search_path_ = false;
  for (std::uint64_t depth = 0, page_number = root_.page_number; page_number != 0; ++depth) {
    if (!load_page_into_path(depth, page_number)) return false;
    PathNode& node = search_path_[depth];
    if (node.encoded.is_leaf()) {
      if (rank > node.encoded.entry_count()) return page_rows_.fail();
      node.entry_index = static_cast<std::size_t>(rank);
      has_found_element_ = node.entry_index < node.encoded.entry_count();
      return true;
    }
    node.entry_index = node.encoded.child_with_rank(rank);
    rank -= node.encoded.elements_before(node.entry_index);
    page_number = node.encoded.entry(node.entry_index).page_number;
  }
  return search_path_.empty() || page_rows_.fail();
}

inline Tree::SearchResult Tree::find(std::string_view key) {
  can_reuse_search_path_ = seek(key);
  return can_reuse_search_path_ ? SearchResult{search_position_rank_, has_found_element_}
                                : SearchResult{};
}

inline Element Tree::found_element() {
  if (!has_found_element_ || page_rows_.failed()) return {};
  return load_element(page_rows_, entry_at_search_position(), element_buffer_);
}

template <class Visit>
bool Tree::visit(std::uint64_t first_rank, std::uint64_t count, Direction direction, Visit visit) {
  if (first_rank >= root_.count || count == 0) return !page_rows_.failed();
  count = std::min(count, root_.count - first_rank);
  (void)visit_subtree(page_rows_, root_.page_number, first_rank, count, direction, visit, 0);
  return !page_rows_.failed();
}

// ---- Changing -----------------------------------------------------------------------------------

// Builds a leaf entry. Writes a large element to the overflow row `overflow_page_number`, or to a
// new row
// if that number is 0.
inline Entry Tree::make_leaf_entry(std::string_view key, std::string_view value,
                                   std::uint64_t overflow_page_number) {
  if (root_.element_bytes) *root_.element_bytes += key.size() + value.size();
  if (key.size() + value.size() <= kMaxInlineElementBytes) {
    if (overflow_page_number != 0) page_rows_.erase(overflow_page_number);
    return make_inline_entry(key, value);
  }
  if (overflow_page_number == 0) overflow_page_number = page_rows_.allocate_page();
  const std::string_view key_prefix = key.substr(0, kInlineKeyPrefixBytes);
  overflow_buffer_.assign(key.substr(key_prefix.size()));
  overflow_buffer_ += value;
  page_rows_.write(overflow_page_number, overflow_buffer_);
  return {key_prefix, {}, overflow_page_number, 1, key.size(), value.size()};
}

inline bool Tree::put(std::string_view key, std::string_view value) {
  if (!seek(key)) return false;
  const bool is_new = !has_found_element_;
  is_new ? insert_at_search_position(key, value) : replace_at_search_position(value);
  return is_new;
}

inline void Tree::insert_at(std::uint64_t rank, std::string_view key, std::string_view value) {
  if (descend_to_rank(rank)) insert_at_search_position(key, value);
}

inline void Tree::replace_at(std::uint64_t rank, std::string_view value) {
  if (descend_to_rank(rank) && has_found_element_) replace_at_search_position(value);
}

inline bool Tree::erase(std::string_view key) {
  if (!seek(key) || !has_found_element_) return false;
  erase_at_search_position();
  return true;
}

inline void Tree::insert_at_search_position(std::string_view key, std::string_view value) {
  const Entry entry = make_leaf_entry(key, value, 0);
  if (!search_path_.empty()) return splice_leaf(false, &entry);
  PathNode& leaf = append_path_node();
  leaf.page_number = root_.page_number = page_rows_.allocate_page();
  leaf.page.entries = {entry};
  write_leaf_and_rebalance(1);
}

inline void Tree::replace_at_search_position(std::string_view value) {
  Entry entry = entry_at_search_position();
  const std::string_view key = load_element(page_rows_, entry, replace_buffer_).key;
  if (page_rows_.failed()) return;
  entry = make_leaf_entry(key, value, entry.page_number);
  splice_leaf(true, &entry);
}

inline void Tree::erase_at_search_position() {
  const std::uint64_t overflow_page_number = entry_at_search_position().page_number;
  if (overflow_page_number != 0) page_rows_.erase(overflow_page_number);
  splice_leaf(true, nullptr);
}

inline void Tree::splice_leaf(bool removes_entry, const Entry* new_entry) {
  PathNode& leaf = search_path_.back();
  if (removes_entry && root_.element_bytes)
    subtract_element_bytes(element_bytes(entry_at_search_position()));
  leaf.encoded.splice(leaf.entry_index, removes_entry, new_entry, page_buffer_);
  write_encoded_leaf((new_entry != nullptr ? 1 : 0) - (removes_entry ? 1 : 0));
}

inline void Tree::write_decoded_leaf(std::int64_t count_delta) {
  PathNode& leaf = search_path_.back();
  encode(leaf.page, page_buffer_);
  (void)leaf.encoded.load(page_buffer_);  // an empty leaf is removed below
  write_encoded_leaf(count_delta);
}

// For intact pages, writes the same rows and charges the same work as write_leaf_and_rebalance().
inline void Tree::write_encoded_leaf(std::int64_t count_delta) {
  if (!keeps_shape(count_delta)) {
    decode_search_path();
    return write_leaf_and_rebalance(count_delta);
  }
  root_.count += static_cast<std::uint64_t>(count_delta);
  for (std::size_t depth = search_path_.size(); depth-- > 0;) {
    PathNode& node = search_path_[depth];
    if (!node.encoded.is_leaf())
      node.encoded.add_to_count(node.entry_index, static_cast<std::uint64_t>(count_delta));
    (void)page_rows_.try_charge_work(node.encoded.entry_count() * kWorkPerElementDecode);
    page_rows_.write(node.page_number, node.encoded.bytes());
    if (count_delta == 0) return;
  }
}

inline bool Tree::keeps_shape(std::int64_t count_delta) const {
  for (std::size_t depth = 0; depth < search_path_.size(); ++depth) {
    const EncodedPage& page = search_path_[depth].encoded;
    const std::size_t page_bytes = page.bytes().size();
    if (page.entry_count() < 2 || page_bytes > kPageSplitThresholdBytes) return false;
    if (!page.is_leaf() && !page.can_add_to_count(search_path_[depth].entry_index,
                                                  static_cast<std::uint64_t>(count_delta)))
      return false;
    if (depth == 0 || page_bytes >= kPageMergeThresholdBytes) continue;
    const PathNode& parent = search_path_[depth - 1];
    const bool is_last_child = parent.entry_index + 1 == parent.encoded.entry_count();
    const Entry sibling =
        parent.encoded.entry(is_last_child ? parent.entry_index - 1 : parent.entry_index + 1);
    const std::uint64_t count =
        parent.encoded.entry(parent.entry_index).count + static_cast<std::uint64_t>(count_delta);
    if (may_fit_with_sibling(page_bytes, count, sibling.count)) return false;
  }
  return true;
}

// ---- Changing many elements

inline std::optional<std::string_view> Tree::next_leaf_start_key() const {
  for (std::size_t depth = search_path_.size() - 1; depth-- > 0;) {
    const PathNode& node = search_path_[depth];
    if (node.entry_index + 1 < node.encoded.entry_count())
      return node.encoded.entry(node.entry_index + 1).key;
  }
  return std::nullopt;
}

inline std::uint64_t Tree::put_many(std::span<const Element> elements) {
  raft::require(page_rows_.failed() || std::ranges::is_sorted(elements, {}, &Element::key),
                "the keys for put_many() do not ascend");
  const std::uint64_t old_size = root_.count;
  (void)page_rows_.try_charge_search_work(elements.size());
  while (!elements.empty() && descend_to_key(elements.front().key)) {
    if (search_path_.empty()) {
      insert_at_search_position(elements.front().key, elements.front().value);
      elements = elements.subspan(1);
    } else {
      elements = elements.subspan(put_in_leaf(elements));
    }
  }
  return root_.count - old_size;
}

inline std::size_t Tree::put_in_leaf(std::span<const Element> elements) {
  const std::optional<std::string_view> next_leaf_key = next_leaf_start_key();
  const bool is_single_change =
      elements.size() == 1 || (next_leaf_key && elements[1].key >= *next_leaf_key);
  // With a longer key, the comparisons below may read a row, which counts as work on all replicas.
  if (is_single_change && elements.front().key.size() < kInlineKeyPrefixBytes) {
    const auto [key, value] = elements.front();
    const Entry old_entry = has_found_element_ ? entry_at_search_position() : Entry();
    if (has_found_element_ && has_same_inline_value(old_entry, value)) return 1;
    const Entry entry = make_leaf_entry(key, value, old_entry.page_number);
    splice_leaf(has_found_element_, &entry);
    return 1;
  }
  PathNode& leaf = decode_leaf();
  std::vector<Entry>& entries = leaf.page.entries;
  std::size_t leaf_size_bytes = leaf.page.size_bytes();
  std::size_t stored_count = 0;
  std::int64_t added_count = 0;
  bool has_replaced_value = false;
  for (const auto& [key, value] : elements) {
    if (stored_count > 0 &&
        (leaf_size_bytes > kPageSplitThresholdBytes || (next_leaf_key && key >= *next_leaf_key)))
      break;
    while (leaf.entry_index < entries.size() && compare_key(entries[leaf.entry_index], key) < 0)
      ++leaf.entry_index;
    if (leaf.entry_index < entries.size() && compare_key(entries[leaf.entry_index], key) == 0) {
      ++stored_count;
      if (has_same_inline_value(entries[leaf.entry_index], value)) continue;
      leaf_size_bytes -= size_bytes(entries[leaf.entry_index], true);
      subtract_element_bytes(element_bytes(entries[leaf.entry_index]));
      entries[leaf.entry_index] =
          make_leaf_entry(key, value, entries[leaf.entry_index].page_number);
      leaf_size_bytes += size_bytes(entries[leaf.entry_index], true);
      has_replaced_value = true;
    } else {
      entries.insert(entries.begin() + static_cast<std::ptrdiff_t>(leaf.entry_index),
                     make_leaf_entry(key, value, 0));
      leaf_size_bytes += size_bytes(entries[leaf.entry_index], true);
      ++stored_count;
      ++added_count;
    }
  }
  if (has_replaced_value || added_count > 0) write_decoded_leaf(added_count);
  return stored_count;
}

inline void Tree::insert_many_at(std::uint64_t rank, std::span<const Element> elements) {
  (void)page_rows_.try_charge_search_work(elements.size());
  while (!elements.empty() && descend_to_rank(rank)) {
    std::size_t inserted_count = 1;
    if (search_path_.empty() || elements.size() == 1) {
      insert_at_search_position(elements.front().key, elements.front().value);
    } else {
      inserted_count = insert_in_leaf(elements);
    }
    elements = elements.subspan(inserted_count);
    rank += inserted_count;
  }
}

// Inserts elements until the leaf is so large that it must be split.
inline std::size_t Tree::insert_in_leaf(std::span<const Element> elements) {
  PathNode& leaf = decode_leaf();
  std::size_t leaf_size_bytes = leaf.page.size_bytes();
  std::vector<Entry> new_entries;
  for (const auto& [key, value] : elements) {
    if (!new_entries.empty() && leaf_size_bytes > kPageSplitThresholdBytes) break;
    new_entries.push_back(make_leaf_entry(key, value, 0));
    leaf_size_bytes += size_bytes(new_entries.back(), true);
  }
  std::vector<Entry>& entries = leaf.page.entries;
  entries.insert(entries.begin() + static_cast<std::ptrdiff_t>(leaf.entry_index),
                 new_entries.begin(), new_entries.end());
  leaf.entry_index += new_entries.size() - 1;
  write_decoded_leaf(static_cast<std::int64_t>(new_entries.size()));
  return new_entries.size();
}

inline std::uint64_t Tree::erase_many(std::span<const std::string_view> keys) {
  raft::require(page_rows_.failed() || std::ranges::is_sorted(keys),
                "the keys for erase_many() do not ascend");
  std::uint64_t erased_count = 0;
  (void)page_rows_.try_charge_search_work(keys.size());
  while (!keys.empty() && descend_to_key(keys.front()) && !search_path_.empty()) {
    keys = keys.subspan(erase_in_leaf(keys, erased_count));
  }
  return erased_count;
}

inline std::size_t Tree::erase_in_leaf(std::span<const std::string_view> keys,
                                       std::uint64_t& erased_count) {
  const std::optional<std::string_view> next_leaf_key = next_leaf_start_key();
  const bool is_single_change = keys.size() == 1 || (next_leaf_key && keys[1] >= *next_leaf_key);
  if (is_single_change && keys.front().size() < kInlineKeyPrefixBytes) {  // see put_in_leaf()
    erased_count += has_found_element_ ? 1 : 0;
    if (has_found_element_) erase_at_search_position();
    return 1;
  }
  PathNode& leaf = decode_leaf();
  std::vector<Entry>& entries = leaf.page.entries;
  std::size_t handled_key_count = 0;
  std::int64_t count_delta = 0;
  for (const std::string_view key : keys) {
    if (handled_key_count > 0 && next_leaf_key && key >= *next_leaf_key) break;
    ++handled_key_count;
    while (leaf.entry_index < entries.size() && compare_key(entries[leaf.entry_index], key) < 0)
      ++leaf.entry_index;
    if (leaf.entry_index == entries.size() || compare_key(entries[leaf.entry_index], key) != 0)
      continue;
    if (entries[leaf.entry_index].page_number != 0)
      page_rows_.erase(entries[leaf.entry_index].page_number);
    subtract_element_bytes(element_bytes(entries[leaf.entry_index]));
    entries.erase(entries.begin() + static_cast<std::ptrdiff_t>(leaf.entry_index));
    --count_delta;
  }
  if (count_delta != 0) write_decoded_leaf(count_delta);
  erased_count += static_cast<std::uint64_t>(-count_delta);
  return handled_key_count;
}

// ---- After a change

inline void Tree::write_leaf_and_rebalance(std::int64_t count_delta, bool recheck_whole_path) {
  new_separator_keys_.clear();
  root_.count += static_cast<std::uint64_t>(count_delta);
  // The entry that was added or changed in the page at `depth`.
  std::size_t changed_entry_index = search_path_.back().entry_index;
  for (std::size_t depth = search_path_.size(); depth-- > 0;) {
    PathNode& node = search_path_[depth];
    const std::size_t page_size_bytes = node.page.size_bytes();
    const std::size_t min_entries_to_split = node.page.is_leaf() ? 2 : kMinChildrenToSplitInnerPage;
    if (node.page.entries.empty()) {
      remove_empty_page(depth);
    } else if (page_size_bytes > kPageSplitThresholdBytes &&
               node.page.entries.size() >= min_entries_to_split) {
      split_page(depth, changed_entry_index);
      if (depth == 0) return;
      changed_entry_index = search_path_[depth - 1].entry_index + 1;
    } else if (depth > 0 && page_size_bytes < kPageMergeThresholdBytes &&
               try_merge_with_sibling(depth)) {
      changed_entry_index = search_path_[depth - 1].entry_index;
    } else {
      write_page(node);
      if (depth == 0) break;
      PathNode& parent = search_path_[depth - 1];
      parent.page.entries[parent.entry_index].count = node.page.element_count();
      if (count_delta == 0 && !recheck_whole_path) return;
      changed_entry_index = search_path_[depth - 1].entry_index;
      continue;
    }
    recheck_whole_path = true;  // the parent page has changed
  }
  collapse_root();
}

inline void Tree::remove_empty_page(std::size_t depth) {
  page_rows_.erase(search_path_[depth].page_number);
  if (depth == 0) {
    root_.page_number = 0;
    return;
  }
  PathNode& parent = search_path_[depth - 1];
  parent.page.entries.erase(parent.page.entries.begin() +
                            static_cast<std::ptrdiff_t>(parent.entry_index));
}

// Returns the position at which to split a page. That is normally the middle. After an insertion at
// either end of the tree, the page is split at that end instead. Otherwise repeated LPUSH or RPUSH
// commands would produce half-empty pages.
inline std::size_t Tree::choose_split_index(std::size_t depth,
                                            std::size_t changed_entry_index) const {
  const Page& page = search_path_[depth].page;
  const std::size_t entry_count = page.entries.size();
  const std::size_t min_entries_per_side = page.is_leaf() ? 1 : 2;
  bool is_at_tree_start = changed_entry_index == 0 && page.is_leaf();
  bool is_at_tree_end = changed_entry_index + 1 == entry_count;
  for (std::size_t i = 0; i < depth; ++i) {
    is_at_tree_start = is_at_tree_start && search_path_[i].entry_index == 0;
    is_at_tree_end =
        is_at_tree_end && search_path_[i].entry_index + 1 == search_path_[i].page.entries.size();
  }
  if (is_at_tree_end) return entry_count - min_entries_per_side;
  if (is_at_tree_start) return min_entries_per_side;
  const std::size_t half_page_bytes = page.size_bytes() / 2;
  std::size_t left_bytes = 0;
  std::size_t split_index = 0;
  while (split_index < entry_count - min_entries_per_side && left_bytes < half_page_bytes)
    left_bytes += size_bytes(page.entries[split_index++], page.is_leaf());
  return std::clamp(split_index, min_entries_per_side, entry_count - min_entries_per_side);
}

inline void Tree::split_page(std::size_t depth, std::size_t changed_entry_index) {
  PathNode& left = search_path_[depth];
  std::vector<Entry>& entries = left.page.entries;
  const auto split_index =
      static_cast<std::ptrdiff_t>(choose_split_index(depth, changed_entry_index));
  PathNode right;
  right.page_number = page_rows_.allocate_page();
  right.page.level = left.page.level;
  right.page.entries.assign(entries.begin() + split_index, entries.end());
  entries.erase(entries.begin() + split_index, entries.end());
  const std::string_view separator =
      left.page.is_leaf() ? make_separator_key(entries.back(), right.page.entries.front())
                          : right.page.entries.front().key;
  const Entry left_child{{}, {}, left.page_number, left.page.element_count()};
  const Entry right_child{separator, {}, right.page_number, right.page.element_count()};
  write_page(left);
  write_page(right);
  if (depth > 0) {
    PathNode& parent = search_path_[depth - 1];
    parent.page.entries[parent.entry_index].count = left_child.count;
    parent.page.entries.insert(
        parent.page.entries.begin() + static_cast<std::ptrdiff_t>(parent.entry_index) + 1,
        right_child);
    return;
  }
  PathNode root;
  root.page_number = root_.page_number = page_rows_.allocate_page();
  root.page.level = static_cast<std::uint8_t>(left.page.level + 1);
  root.page.entries = {left_child, right_child};
  write_page(root);
}

// Returns the shortest prefix of the right key that is greater than the left key.
inline std::string_view Tree::make_separator_key(const Entry& left, const Entry& right) {
  const std::string_view left_key = load_element(page_rows_, left, compare_buffer_).key;
  const std::string_view right_key = load_element(page_rows_, right, element_buffer_).key;
  const auto first_difference =
      std::mismatch(left_key.begin(), left_key.end(), right_key.begin(), right_key.end()).second;
  const auto common_prefix_bytes = static_cast<std::size_t>(first_difference - right_key.begin());
  return new_separator_keys_.emplace_front(right_key.substr(0, common_prefix_bytes + 1));
}

// Merges a small page with a sibling if both are small enough. Returns whether they were merged. To
// avoid reading a large sibling, the sibling's size is first estimated from its element count.
inline bool Tree::try_merge_with_sibling(std::size_t depth) {
  PathNode& node = search_path_[depth];
  PathNode& parent = search_path_[depth - 1];
  std::vector<Entry>& siblings = parent.page.entries;
  if (siblings.size() < 2) return false;
  const bool is_last_child = parent.entry_index + 1 == siblings.size();
  // The index of the left one of the two pages to merge.
  const std::size_t left_index = is_last_child ? parent.entry_index - 1 : parent.entry_index;
  const Entry& sibling_entry = siblings[is_last_child ? left_index : left_index + 1];
  const std::size_t page_size_bytes = node.page.size_bytes();
  if (!may_fit_with_sibling(page_size_bytes, node.page.element_count(), sibling_entry.count))
    return false;
  PathNode sibling;
  if (!read_page(sibling_entry.page_number, sibling) || sibling.page.level != node.page.level)
    return false;
  if (page_size_bytes + sibling.page.size_bytes() + siblings[left_index + 1].key.size() >
      kMaxMergedPageBytes)
    return false;
  PathNode& left = is_last_child ? sibling : node;
  PathNode& right = is_last_child ? node : sibling;
  if (!right.page.is_leaf()) right.page.entries.front().key = siblings[left_index + 1].key;
  left.page.entries.insert(left.page.entries.end(), right.page.entries.begin(),
                           right.page.entries.end());
  siblings[left_index].count = left.page.element_count();
  write_page(left);
  page_rows_.erase(right.page_number);
  siblings.erase(siblings.begin() + static_cast<std::ptrdiff_t>(left_index) + 1);
  parent.entry_index = left_index;
  return true;
}

// While the root has only one child, makes that child the root.
inline void Tree::collapse_root() {
  if (root_.page_number == 0) return;
  PathNode& root = search_path_.front();
  while (!page_rows_.failed() && !root.page.is_leaf() && root.page.entries.size() == 1) {
    root_.page_number = root.page.entries.front().page_number;
    root_.element_bytes.reset();  // the error of an old estimate would weigh more and more
    page_rows_.erase(root.page_number);
    if (!read_page(root_.page_number, root)) return;
  }
}

// ---- Removing a range ---------------------------------------------------------------------------

inline void Tree::erase_range(std::uint64_t first_rank, std::uint64_t count) {
  if (first_rank >= root_.count || count == 0) return;
  can_reuse_search_path_ = false;
  count = std::min(count, root_.count - first_rank);
  if (count == 1) {
    if (descend_to_rank(first_rank) && has_found_element_) erase_at_search_position();
    return;
  }
  if (count == root_.count) {
    page_rows_.mark_subtree_as_garbage(root_.page_number);
    root_ = {};
    return;
  }
  if (count > root_.count / 2) root_.element_bytes.reset();
  if (root_.element_bytes)
    subtract_element_bytes(measure_bytes(page_rows_, root_.page_number, first_rank, count));
  if (!erase_in_subtree(root_.page_number, first_rank, count)) return;
  root_.count -= count;
  // Rebalance the pages on both sides of the erased range, which may be nearly empty now.
  const auto rebalance_at = [this](std::uint64_t rank) {
    if (!descend_to_rank(rank)) return;
    decode_search_path();
    write_leaf_and_rebalance(0, true);
  };
  if (first_rank > 0) rebalance_at(first_rank - 1);
  if (first_rank < root_.count) rebalance_at(first_rank);
}

// Removes a range of elements from the subtree at `page_number`, which must not become empty.
inline bool Tree::erase_in_subtree(std::uint64_t page_number, std::uint64_t first_rank,
                                   std::uint64_t count) {
  PathNode node;
  if (!read_page(page_number, node)) return false;
  const std::uint64_t end_rank = first_rank + count;
  std::uint64_t preceding_element_count = 0;
  std::vector<Entry> kept_entries;
  std::vector<Entry> removed_entries;
  for (Entry entry : node.page.entries) {
    const std::uint64_t overlap_begin = std::max(first_rank, preceding_element_count);
    const std::uint64_t overlap_end = std::min(end_rank, preceding_element_count + entry.count);
    const std::uint64_t removed_count =
        overlap_begin < overlap_end ? overlap_end - overlap_begin : 0;
    if (removed_count > 0 && removed_count < entry.count &&
        !erase_in_subtree(entry.page_number, overlap_begin - preceding_element_count,
                          removed_count)) {
      return false;
    }
    preceding_element_count += entry.count;
    if (removed_count == entry.count) {
      removed_entries.push_back(entry);
    } else {
      entry.count -= removed_count;
      kept_entries.push_back(entry);
    }
  }
  if (kept_entries.empty()) return page_rows_.fail();
  node.page.entries = std::move(kept_entries);
  write_page(node);
  free_removed_entries(node.page.level, std::move(removed_entries));
  return !page_rows_.failed();
}

// Frees the overflow rows or subtrees of entries that were removed from a page. Several subtrees
// get a new common parent, so that one garbage marker covers them all.
inline void Tree::free_removed_entries(std::uint8_t level, std::vector<Entry> removed_entries) {
  if (level == 0) {
    for (const Entry& element : removed_entries) {
      if (element.page_number != 0) page_rows_.erase(element.page_number);
    }
  } else if (removed_entries.size() == 1) {
    page_rows_.mark_subtree_as_garbage(removed_entries.front().page_number);
  } else if (!removed_entries.empty()) {
    PathNode garbage_parent;
    garbage_parent.page_number = page_rows_.allocate_page();
    garbage_parent.page.level = level;
    garbage_parent.page.entries = std::move(removed_entries);
    write_page(garbage_parent);
    page_rows_.mark_subtree_as_garbage(garbage_parent.page_number);
  }
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_TREE_HPP
