// SPDX-License-Identifier: Apache-2.0
// seshat/collections/collection.hpp - Collection: the elements of a hash, list, set, sorted set or
// stream.
//
// A small collection is packed into the value of its Redis key, as one leaf (collections/page.hpp).
// Above 4 KB, a collection becomes a tree of pages, and the value holds only a TreeHeader:
//
//   00 elements...                                                              packed
//   01 slot database number  next-page free-pages...  root count  [root count]  one or two trees
//   02 size bytes...  followed by form 00 or 01                                 with metadata()
//
// All fields of a header are varints. The list `free-pages` begins with its length.
//
//   type        packed order       tree order                second tree
//   hash, set   as inserted        hash of the field, field
//   list        position           position
//   sorted set  score, member      score, member             (hash of member, member) -> score
//   stream      key                key (collections/stream.hpp)
//
// Errors:  see collections/page_rows.hpp. After the last call, check failed().
// Threads: the same rules as for PageRows (collections/page_rows.hpp).
#ifndef SESHAT_COLLECTIONS_COLLECTION_HPP
#define SESHAT_COLLECTIONS_COLLECTION_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <forward_list>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/hash.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/collections/page.hpp"
#include "seshat/collections/page_rows.hpp"
#include "seshat/collections/tree.hpp"

namespace seshat::collections {

// The order of the elements in a collection's tree.
enum class ElementOrder : std::uint8_t {
  kHash,      // by the hash of the element's key; for hashes and sets
  kPosition,  // by position alone; for lists
  kScore,     // by score, then by member; for sorted sets
  kKey,       // by the bytes of the element's key; for streams
};

// The header of a large collection. The header is stored as the value of the collection's Redis
// key, and locates the collection's pages.
struct TreeHeader {
  CollectionId id;
  // The page numbers that are available for new pages.
  PageAllocator page_allocator;
  TreeRoot root;
  TreeRoot member_root;       // a sorted set's second tree, which maps members to scores
  std::string metadata = {};  // metadata of a stream, or the expiry times of a hash's fields

  friend bool operator==(const TreeHeader&, const TreeHeader&) = default;
};

// Values for the first byte of a stored collection. kPackedTag is followed by all elements, and
// kTreeTag by a TreeHeader. kMetadataTag is followed by metadata (TreeHeader::metadata), and then
// by one of the other two forms.
inline constexpr char kPackedTag = '\x00';
inline constexpr char kTreeTag = '\x01';
inline constexpr char kMetadataTag = '\x02';
inline constexpr std::size_t kEncodedScoreBytes = 8;
inline constexpr std::size_t kHashPrefixBytes = 6;
// The work that is charged to a request's budget for one search in a packed (single-row)
// collection. A linear search is also charged for each element that it compares.
inline constexpr std::uint64_t kWorkPerPackedSearch = 64;

// Decodes the header of a collection. Returns nullopt if `data` is damaged or packed. A packed
// collection has no header.
[[nodiscard]] std::optional<TreeHeader> decode_tree_header(std::string_view data);
// Encodes `header` in the format that decode_tree_header() reads.
[[nodiscard]] std::string encode_tree_header(const TreeHeader& header, ElementOrder order);
// Copies the stored collection `data`, and sets the database number in the copy's header.
// A packed collection has no header and is returned unchanged. `data` must not begin with metadata
// (Collection::metadata()).
[[nodiscard]] inline std::string replace_header_database_number(std::string_view data,
                                                                std::uint32_t number) {
  const std::optional<TreeHeader> header = decode_tree_header(data);
  if (!header) return std::string(data);
  std::string result(data.substr(0, 1 + varint_size_bytes(header->id.slot)));
  data.remove_prefix(result.size() + varint_size_bytes(header->id.database));
  append_varint(result, number);
  return result.append(data);
}
// Returns the number of elements of a collection, given the data stored with its key.
[[nodiscard]] std::uint64_t decode_element_count(std::string_view data);
// Returns the hash by which fields and members are ordered. The hash also serves as a scan cursor.
// The algorithm must never change, because the hashes are stored on disk as part of the keys.
[[nodiscard]] inline std::uint64_t element_hash(std::string_view field) {
  constexpr std::uint64_t kMultiplier = 0x9e3779b97f4a7c15;  // from the golden ratio
  const std::uint64_t hash = fnv1a(field);
  return ((hash ^ hash >> 32) * kMultiplier) >> (64 - 8 * kHashPrefixBytes);
}

// The elements of a hash, list, set, sorted set or stream, stored in one row or as a B+ tree.
class Collection {
 public:
  using IdAllocator = std::function<CollectionId()>;

  // Opens a collection for reading. `data` is what encoded() returned, or empty for a new
  // collection. The map must outlive this object.
  Collection(const OrderedMap& map, std::string_view data, ElementOrder order)
      : Collection(map, nullptr, data, order, {}) {}
  // Opens a collection for writing. `new_id` is called to allocate an id if the collection outgrows
  // one row and becomes a tree. The batch must outlive this object.
  Collection(Batch& batch, std::string_view data, ElementOrder order, IdAllocator new_id)
      : Collection(batch, &batch, data, order, std::move(new_id)) {}
  Collection(const Collection&) = delete;
  Collection& operator=(const Collection&) = delete;

  [[nodiscard]] bool failed() const { return read_status() != Lookup::kFound; }
  // Returns why an access to the collection has failed, or kFound if none has.
  [[nodiscard]] Lookup read_status() const {
    if (is_over_work_budget_) return Lookup::kNotInMemory;
    return is_damaged_ ? Lookup::kFailed : page_rows_ ? page_rows_->read_status() : Lookup::kFound;
  }

  // Charges `bytes` of work to the request's budget. If the budget is exceeded, marks the
  // collection as failed and returns false.
  bool try_charge_work(std::uint64_t bytes) {
    is_over_work_budget_ = is_over_work_budget_ || !map_.try_charge_work(bytes);
    return !is_over_work_budget_;
  }
  [[nodiscard]] std::uint64_t bytes_read() const {
    return page_rows_ ? page_rows_->bytes_read() : 0;
  }
  [[nodiscard]] std::uint64_t bytes_written() const {
    return page_rows_ ? page_rows_->bytes_written() : 0;
  }

  // Returns whether the collection is stored in a single row, instead of as a tree of pages.
  [[nodiscard]] bool is_packed() const { return !tree_; }
  [[nodiscard]] std::uint64_t size() const {
    return tree_ ? tree_->size() : packed_page_.entries.size();
  }
  [[nodiscard]] bool empty() const { return size() == 0; }
  // Returns the encoded collection, to be stored as the value of its Redis key. Callers do not
  // store an empty collection, unless it is a stream.
  [[nodiscard]] std::string encoded();
  // Returns the metadata that is stored before the elements or the header. Only streams, and hashes
  // with expiring fields, have metadata.
  [[nodiscard]] std::string_view metadata() const { return header_.metadata; }
  void set_metadata(std::string encoded_metadata) {
    header_.metadata = std::move(encoded_metadata);
  }

  // Looks up an element's key and returns its rank (its position, from 0). For an absent key,
  // returns the rank at which the key would be inserted.
  [[nodiscard]] Tree::SearchResult find(std::string_view key);
  // Returns the value of the element that find() has found. The next operation on this collection
  // invalidates the returned view.
  [[nodiscard]] std::string_view last_found_value() {
    return tree_ ? tree_->last_found_value() : last_found_value_;
  }
  // Calls visit(element) for `count` elements from rank `first` on. Stops early if the callback
  // returns false. An element is valid only during its callback. Returns false if a row can't be
  // read.
  template <class Visit>
  bool visit(std::uint64_t first, std::uint64_t count, Direction direction, Visit visit);
  // Visits about `count` elements from `cursor` on, in hash order. Visits fewer if the elements are
  // large. Returns the next cursor, or 0 at the end. As in Redis, a full scan visits every element
  // that exists throughout the scan.
  template <class Visit>
  std::uint64_t scan(std::uint64_t cursor, std::uint64_t count, Visit visit);

  // The next five functions insert, replace or erase elements, like the functions of Tree with the
  // same names. Their arguments must not point into this collection.
  bool put(std::string_view key, std::string_view value);
  bool erase(std::string_view key);
  void insert_at(std::uint64_t rank, std::string_view key, std::string_view value);
  void replace_at(std::uint64_t rank, std::string_view value);
  void erase_range(std::uint64_t first, std::uint64_t count);
  // The next three functions change many elements at once, much faster than one by one. For streams
  // and sorted sets, the keys must ascend. If a key is repeated, its last value is stored.
  // put_all() returns how many elements are new, and erase_all() how many were erased.
  std::uint64_t put_all(std::span<const Element> elements);
  std::uint64_t erase_all(std::span<const std::string_view> keys);
  void insert_all_at(std::uint64_t rank, std::span<const std::string_view> values);  // for lists

  // Returns a sorted set's tree from members to scores, or null if the set is packed into one row.
  [[nodiscard]] Tree* member_to_score_tree() {
    return member_to_score_tree_ ? &*member_to_score_tree_ : nullptr;
  }
  // Returns the tree key of `field`: the field's hash, followed by the field itself.
  [[nodiscard]] static std::string hash_prefixed_key(std::string_view field) {
    std::string key;
    key.reserve(kHashPrefixBytes + field.size());
    append_big_endian(key, element_hash(field), kHashPrefixBytes);
    key += field;
    return key;
  }

 private:
  Collection(const OrderedMap& map, Batch* batch, std::string_view data, ElementOrder order,
             IdAllocator new_id);
  // Creates tree_ from header_, and also member_to_score_tree_ for a sorted set.
  void open_trees();
  // Converts the collection from a single row to a tree of pages, if the row exceeds
  // kMaxPackedCollectionBytes.
  void convert_to_tree_if_large();
  // If the collection is small enough, converts it from a tree back to a single row.
  void pack_if_small();
  // Returns `key` as the tree stores it: prefixed with its hash if the collection is ordered by
  // hash.
  [[nodiscard]] std::string_view to_tree_key(std::string_view key) {
    if (order_ != ElementOrder::kHash) return key;
    key_buffer_ = hash_prefixed_key(key);
    return key_buffer_;
  }
  // Copies `bytes` into memory that this collection owns, and returns a view of the copy.
  [[nodiscard]] std::string_view make_owned_copy(std::string_view bytes) {
    return owned_strings_.emplace_front(bytes);
  }

  const OrderedMap& map_;
  Batch* batch_;
  const ElementOrder order_;
  const IdAllocator allocate_id_;
  // A copy of the stored value: either the packed elements or the header of a tree.
  std::string stored_value_;
  bool is_damaged_ = false;
  bool is_over_work_budget_ = false;
  // Whether a change may have made the tree small enough to be packed into one row.
  bool may_have_shrunk_ = false;
  // Whether this object created the tree. If so, no stored value refers to the tree's pages yet.
  bool is_tree_new_ = false;
  // The next four fields are used while the collection is packed into one row.
  Page packed_page_;
  std::size_t packed_size_bytes_ = 0;
  // Owns the keys and values that were added to `packed_page_`.
  std::forward_list<std::string> owned_strings_;
  std::string_view last_found_value_;
  // The remaining fields are used while the collection is a tree of pages. header_.metadata is also
  // used while the collection is packed.
  TreeHeader header_;
  std::optional<PageRows> page_rows_;
  std::optional<Tree> tree_;
  // Maps members to scores. Only a sorted set that is not packed into one row has this tree.
  std::optional<Tree> member_to_score_tree_;
  std::string key_buffer_;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace collection_detail {

// Removes and returns the metadata at the front of the stored collection `data`. If the metadata is
// damaged, `data` becomes empty.
inline std::string_view consume_metadata_prefix(std::string_view& data) {
  if (data.empty() || data.front() != kMetadataTag) return {};
  ByteReader in(data.substr(1));
  const std::string_view encoded_metadata = in.read_bytes(in.read_varint());
  data =
      in.failed()
          ? std::string_view()
          : data.substr(1 + varint_size_bytes(encoded_metadata.size()) + encoded_metadata.size());
  return encoded_metadata;
}

// Appends a collection's metadata (`encoded_metadata`) with its tag byte and length. Does nothing if `encoded_metadata` is
// empty.
inline void append_metadata(std::string& out, std::string_view encoded_metadata) {
  if (encoded_metadata.empty()) return;
  out += kMetadataTag;
  append_varint(out, encoded_metadata.size());
  out += encoded_metadata;
}

}  // namespace collection_detail

inline std::optional<TreeHeader> decode_tree_header(std::string_view data) {
  const std::string_view encoded_metadata = collection_detail::consume_metadata_prefix(data);
  if (data.empty() || data.front() != kTreeTag) return std::nullopt;
  ByteReader in(data.substr(1));
  TreeHeader header;
  header.metadata = encoded_metadata;
  header.id.slot = static_cast<std::uint16_t>(in.read_varint());
  header.id.database = in.read_varint32();
  header.id.number = in.read_varint();
  header.page_allocator.next = in.read_varint();
  const std::uint64_t free = in.read_varint();
  if (free > PageAllocator::kMaxFreePages) return std::nullopt;
  header.page_allocator.free.reserve(free);
  for (std::uint64_t i = 0; i < free; ++i) header.page_allocator.free.push_back(in.read_varint());
  header.root = {in.read_varint(), in.read_varint()};
  if (!in.at_end()) header.member_root = {in.read_varint(), in.read_varint()};
  if (in.failed()) return std::nullopt;
  return header;
}

inline std::string encode_tree_header(const TreeHeader& header, ElementOrder order) {
  std::string data;
  collection_detail::append_metadata(data, header.metadata);
  data += kTreeTag;
  append_varint(data, header.id.slot);
  append_varint(data, header.id.database);
  append_varint(data, header.id.number);
  append_varint(data, header.page_allocator.next);
  append_varint(data, header.page_allocator.free.size());
  for (const std::uint64_t page : header.page_allocator.free) append_varint(data, page);
  append_varint(data, header.root.page);
  append_varint(data, header.root.count);
  if (order == ElementOrder::kScore) {
    append_varint(data, header.member_root.page);
    append_varint(data, header.member_root.count);
  }
  return data;
}

inline std::uint64_t decode_element_count(std::string_view data) {
  if (const auto header = decode_tree_header(data)) return header->root.count;
  (void)collection_detail::consume_metadata_prefix(data);
  Page page;
  return decode(data, page) ? page.entries.size() : 0;
}

inline Collection::Collection(const OrderedMap& map, Batch* batch, std::string_view data,
                              ElementOrder order, IdAllocator new_id)
    : map_(map),
      batch_(batch),
      order_(order),
      allocate_id_(std::move(new_id)),
      stored_value_(data) {
  if (stored_value_.empty()) stored_value_.assign(1, kPackedTag);
  if (auto header = decode_tree_header(stored_value_)) {
    header_ = *std::move(header);
    open_trees();
  } else {
    std::string_view elements = stored_value_;
    header_.metadata = collection_detail::consume_metadata_prefix(elements);
    is_damaged_ = !decode(elements, packed_page_) || !packed_page_.is_leaf();
    if (is_damaged_) packed_page_ = {};
    packed_size_bytes_ = elements.size();
    try_charge_work(packed_page_.entries.size() * kWorkPerElementDecode);
  }
}

inline void Collection::open_trees() {
  if (batch_ != nullptr) {
    page_rows_.emplace(*batch_, header_.id, header_.page_allocator);
  } else {
    page_rows_.emplace(map_, header_.id);
  }
  tree_.emplace(*page_rows_, header_.root);
  if (order_ == ElementOrder::kScore)
    member_to_score_tree_.emplace(*page_rows_, header_.member_root);
}

inline std::string Collection::encoded() {
  if (tree_ && may_have_shrunk_) pack_if_small();
  if (tree_) return encode_tree_header(header_, order_);
  std::string elements;
  try_charge_work(packed_page_.entries.size() * kWorkPerElementDecode);
  encode(packed_page_, elements);
  if (header_.metadata.empty()) return elements;
  std::string data;
  collection_detail::append_metadata(data, header_.metadata);
  return data += elements;
}

// ---- Packing and unpacking

inline void Collection::convert_to_tree_if_large() {
  if (packed_size_bytes_ <= kMaxPackedCollectionBytes || is_damaged_) return;
  header_.id = allocate_id_();
  is_tree_new_ = true;
  header_.page_allocator = {};
  header_.root = header_.member_root = {};
  open_trees();
  for (const Entry& entry : packed_page_.entries) {
    if (order_ == ElementOrder::kHash) {
      tree_->put(to_tree_key(entry.key), entry.value);
    } else {
      tree_->insert_at(tree_->size(), entry.key, entry.value);
    }
    if (order_ != ElementOrder::kScore) continue;
    member_to_score_tree_->put(hash_prefixed_key(entry.key.substr(kEncodedScoreBytes)),
                               entry.key.substr(0, kEncodedScoreBytes));
  }
  packed_page_ = {};
  owned_strings_.clear();
}

// Packs a tree back into one row if the tree is small enough. If this object created the tree, its
// pages are marked as garbage here. The pages of an older tree are freed when the caller replaces
// the key's stored value.
inline void Collection::pack_if_small() {
  if (size() > kMinTreeCollectionBytes / 2 || failed()) return;
  Page page;
  std::forward_list<std::string> owned_strings;
  std::size_t bytes = 1;
  tree_->visit(0, size(), Direction::kForward, [&](const Element& element) {
    const std::string_view key =
        order_ == ElementOrder::kHash ? element.key.substr(kHashPrefixBytes) : element.key;
    page.entries.push_back(make_inline_entry(owned_strings.emplace_front(key),
                                             owned_strings.emplace_front(element.value)));
    bytes += size_bytes(page.entries.back(), true);
    return bytes < kMinTreeCollectionBytes;
  });
  if (failed() || bytes >= kMinTreeCollectionBytes) return;
  if (is_tree_new_) page_rows_->mark_all_as_garbage();
  packed_page_ = std::move(page);
  owned_strings_ = std::move(owned_strings);
  packed_size_bytes_ = bytes;
  member_to_score_tree_.reset();
  tree_.reset();
  page_rows_.reset();
}

// ---- Reading

inline Tree::SearchResult Collection::find(std::string_view key) {
  if (tree_) return tree_->find(to_tree_key(key));
  const auto begin = packed_page_.entries.begin();
  const auto end = packed_page_.entries.end();
  auto at = end;
  if (order_ == ElementOrder::kHash) {
    at = std::find_if(begin, end, [&](const Entry& entry) { return entry.key == key; });
  } else {
    at = std::partition_point(begin, end, [&](const Entry& entry) { return entry.key < key; });
  }
  const bool found = at != end && at->key == key;
  last_found_value_ = found ? at->value : std::string_view();
  const auto rank = static_cast<std::uint64_t>(at - begin);
  try_charge_work(kWorkPerPackedSearch + (order_ == ElementOrder::kHash ? 4 * rank : 0));
  return {rank, found};
}

template <class Visit>
bool Collection::visit(std::uint64_t first, std::uint64_t count, Direction direction, Visit visit) {
  if (tree_) {
    const std::size_t hash_bytes = order_ == ElementOrder::kHash ? kHashPrefixBytes : 0;
    return tree_->visit(first, count, direction, [&](const Element& element) {
      return visit(
          Element{element.key.substr(std::min(hash_bytes, element.key.size())), element.value});
    });
  }
  if (first >= size()) return !failed();
  count = std::min(count, size() - first);
  if (!try_charge_work(count * kWorkPerElementVisit)) return false;
  for (std::uint64_t i = 0; i < count; ++i) {
    const std::uint64_t at = direction == Direction::kForward ? first + i : first + count - 1 - i;
    const Entry& entry = packed_page_.entries[static_cast<std::size_t>(at)];
    if (!visit(Element{entry.key, entry.value})) break;
  }
  return !failed();
}

// Visits the next batch of a cursor scan, and returns the next cursor. Elements with equal hashes
// are visited in the same batch, because a cursor can't tell them apart.
template <class Visit>
std::uint64_t Collection::scan(std::uint64_t cursor, std::uint64_t count, Visit visit) {
  if (!tree_) {
    (void)this->visit(0, size(), Direction::kForward, [&](const Element& element) {
      visit(element);
      return true;
    });
    return 0;
  }
  Tree& tree = member_to_score_tree_ ? *member_to_score_tree_ : *tree_;
  if (cursor >> (8 * kHashPrefixBytes) != 0) return 0;
  constexpr std::uint64_t kMaxScanBytes = 1 << 20;
  std::uint64_t seen_bytes = 0;
  std::string from;
  append_big_endian(from, cursor, kHashPrefixBytes);
  const std::uint64_t first = tree.find(from).rank;
  std::uint64_t seen = 0;
  std::uint64_t next_cursor = 0;
  std::string last_hash;
  (void)tree.visit(first, tree.size() - first, Direction::kForward, [&](const Element& element) {
    const std::string_view hash = element.key.substr(0, kHashPrefixBytes);
    if ((seen >= count || seen_bytes >= kMaxScanBytes) && hash != last_hash) {
      next_cursor = read_big_endian(hash);
      return false;
    }
    ++seen;
    seen_bytes += element.key.size() + element.value.size();
    last_hash.assign(hash);
    visit(Element{element.key.substr(hash.size()), element.value});
    return true;
  });
  return next_cursor;
}

// ---- Changing

inline bool Collection::put(std::string_view key, std::string_view value) {
  if (tree_) return tree_->put(to_tree_key(key), value);
  const Tree::SearchResult position = find(key);
  if (position.found) {
    replace_at(position.rank, value);
  } else {
    insert_at(position.rank, key, value);
  }
  return !position.found;
}

inline bool Collection::erase(std::string_view key) {
  may_have_shrunk_ = true;
  if (tree_) return tree_->erase(to_tree_key(key));
  const Tree::SearchResult position = find(key);
  if (position.found) erase_range(position.rank, 1);
  return position.found;
}

inline void Collection::insert_at(std::uint64_t rank, std::string_view key,
                                  std::string_view value) {
  if (tree_) return tree_->insert_at(rank, key, value);
  const Entry entry = make_inline_entry(make_owned_copy(key), make_owned_copy(value));
  packed_page_.entries.insert(packed_page_.entries.begin() + static_cast<std::ptrdiff_t>(rank),
                              entry);
  packed_size_bytes_ += size_bytes(entry, true);
  convert_to_tree_if_large();
}

inline void Collection::replace_at(std::uint64_t rank, std::string_view value) {
  may_have_shrunk_ = true;
  if (tree_) return tree_->replace_at(rank, value);
  Entry& entry = packed_page_.entries.at(static_cast<std::size_t>(rank));
  packed_size_bytes_ -= size_bytes(entry, true);
  entry = make_inline_entry(entry.key, make_owned_copy(value));
  packed_size_bytes_ += size_bytes(entry, true);
  convert_to_tree_if_large();
}

inline void Collection::erase_range(std::uint64_t first, std::uint64_t count) {
  may_have_shrunk_ = true;
  if (tree_) return tree_->erase_range(first, count);
  if (first >= size()) return;
  const auto from = packed_page_.entries.begin() + static_cast<std::ptrdiff_t>(first);
  const auto to = from + static_cast<std::ptrdiff_t>(std::min(count, size() - first));
  for (auto entry = from; entry != to; ++entry) packed_size_bytes_ -= size_bytes(*entry, true);
  packed_page_.entries.erase(from, to);
}

inline std::uint64_t Collection::put_all(std::span<const Element> elements) {
  std::uint64_t added = 0;
  for (; !tree_ && !elements.empty(); elements = elements.subspan(1)) {
    added += put(elements.front().key, elements.front().value) ? 1 : 0;
  }
  if (elements.empty()) return added;
  if (order_ != ElementOrder::kHash) return added + tree_->put_all(elements);
  if (!try_charge_work(elements.size() * kWorkPerElementSort)) return added;
  std::vector<std::string> keys;
  keys.reserve(elements.size());  // keeps the views in `sorted` valid
  std::vector<Element> sorted;
  sorted.reserve(elements.size());
  for (const auto& [key, value] : elements) {
    sorted.push_back({keys.emplace_back(hash_prefixed_key(key)), value});
  }
  std::ranges::stable_sort(sorted, {}, &Element::key);
  // Remove duplicate keys, keeping the last of each.
  const auto end = std::unique(sorted.rbegin(), sorted.rend(), [](const auto& a, const auto& b) {
                     return a.key == b.key;
                   }).base();
  return added +
         tree_->put_all(std::span(sorted).subspan(static_cast<std::size_t>(end - sorted.begin())));
}

inline std::uint64_t Collection::erase_all(std::span<const std::string_view> keys) {
  may_have_shrunk_ = true;
  std::uint64_t erased = 0;
  if (!tree_) {
    for (const std::string_view key : keys) erased += erase(key) ? 1 : 0;
    return erased;
  }
  if (order_ != ElementOrder::kHash) return tree_->erase_all(keys);
  if (!try_charge_work(keys.size() * kWorkPerElementSort)) return erased;
  std::vector<std::string> sorted;
  sorted.reserve(keys.size());
  for (const std::string_view key : keys) sorted.push_back(hash_prefixed_key(key));
  std::ranges::sort(sorted);
  return tree_->erase_all(std::vector<std::string_view>(sorted.begin(), sorted.end()));
}

inline void Collection::insert_all_at(std::uint64_t rank,
                                      std::span<const std::string_view> values) {
  for (; !tree_ && !values.empty(); values = values.subspan(1)) insert_at(rank++, {}, values[0]);
  if (values.empty()) return;
  std::vector<Element> elements;
  elements.reserve(values.size());
  for (const std::string_view value : values) elements.push_back({{}, value});
  tree_->insert_all_at(rank, elements);
}

// Copies all pages of a collection to the id `to`, for COPY and MOVE. Each row is read once and
// copied unchanged, under the same page number. On success, returns kFound and makes `header` refer
// to the copy.
[[nodiscard]] inline Lookup copy_pages(Batch& batch, TreeHeader& header, const CollectionId& to) {
  PageRows from(batch, header.id);
  PageAllocator allocator;
  PageRows copy(batch, to, allocator);
  std::vector<std::uint64_t> pages;
  for (const TreeRoot& root : {header.root, header.member_root}) {
    if (root.page != 0) pages.push_back(root.page);
  }
  std::string bytes;
  std::string overflow_bytes;
  Page page;
  while (!pages.empty()) {
    const std::uint64_t number = pages.back();
    pages.pop_back();
    if (!from.read(number, bytes)) return from.read_status();
    if (!decode(bytes, page)) return Lookup::kFailed;
    copy.write(number, bytes);
    for (const Entry& entry : page.entries) {
      if (!page.is_leaf()) {
        pages.push_back(entry.row);
      } else if (entry.row != 0) {
        if (!from.read(entry.row, overflow_bytes)) return from.read_status();
        copy.write(entry.row, overflow_bytes);
      }
    }
  }
  header.id = to;
  return Lookup::kFound;
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_COLLECTION_HPP
