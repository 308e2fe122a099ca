// SPDX-License-Identifier: Apache-2.0
// seshat/collections/collection.hpp - Collection: the elements of a hash, list, set, sorted set or
// stream.
//
// A small collection is packed into the value of its Redis key, as one leaf (collections/page.hpp).
// Above 4 KB, a collection becomes a tree of pages, and the value holds only a TreeHeader:
//
//   00 elements...                                                              packed
//   01 slot database number  next-page free-pages...  root count  [root count]  one or two trees
//      [size]
//   02 size bytes...  followed by form 00 or 01                                 with metadata()
//
// All fields of a header are varints. The list `free-pages` begins with its length. `size` is
// TreeRoot::element_bytes of the first tree, and exists since cluster version 2.0.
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
  TreeRoot member_to_score_root;  // a sorted set's second tree, which maps members to scores
  std::string metadata = {};      // metadata of a stream, or the expiry times of a hash's fields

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
// Redis keeps a set or sorted set of up to this many members in a listpack, where some commands
// behave differently (set-max-listpack-entries, zset-max-listpack-entries).
inline constexpr std::uint64_t kMaxListpackMembers = 128;
// The work that is charged to a request's budget for one search in a packed (single-row)
// collection. A linear search is also charged for each element that it compares.
inline constexpr std::uint64_t kWorkPerPackedSearch = 64;

// Decodes the header of a collection. Returns nullopt if `encoded_collection` is damaged or packed.
// A packed collection has no header.
[[nodiscard]] std::optional<TreeHeader> decode_tree_header(std::string_view encoded_collection);
// Encodes `header` in the format that decode_tree_header() reads.
[[nodiscard]] std::string encode_tree_header(const TreeHeader& header, ElementOrder order);
// Copies `encoded_collection`, and sets the database number in the copy's header.
// A packed collection has no header and is returned unchanged. `encoded_collection` must not begin
// with metadata (Collection::metadata()).
[[nodiscard]] inline std::string replace_header_database_number(std::string_view encoded_collection,
                                                                std::uint32_t database_number) {
  const std::optional<TreeHeader> header = decode_tree_header(encoded_collection);
  if (!header) return std::string(encoded_collection);
  std::string updated_collection(
      encoded_collection.substr(0, 1 + varint_size_bytes(header->id.slot)));
  encoded_collection.remove_prefix(updated_collection.size() +
                                   varint_size_bytes(header->id.database_number));
  append_varint(updated_collection, database_number);
  return updated_collection.append(encoded_collection);
}
// Returns the number of elements of a collection, given the data stored with its key.
[[nodiscard]] std::uint64_t decode_element_count(std::string_view encoded_collection);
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

  // Opens a collection for reading. `encoded_collection` is what encoded() returned, or empty for a
  // new collection. The map must outlive this object.
  Collection(const OrderedMap& map, std::string_view encoded_collection, ElementOrder order)
      : Collection(map, nullptr, encoded_collection, order, {}) {}
  // Opens a collection for writing. `allocate_id` provides an id if the collection outgrows one row
  // and becomes a tree. The batch must outlive this object.
  Collection(Batch& batch, std::string_view encoded_collection, ElementOrder order,
             IdAllocator allocate_id)
      : Collection(batch, &batch, encoded_collection, order, std::move(allocate_id)) {}
  Collection(const Collection&) = delete;
  Collection& operator=(const Collection&) = delete;

  [[nodiscard]] bool failed() const { return read_status() != Lookup::kFound; }
  // Returns why an access to the collection has failed, or kFound if none has.
  [[nodiscard]] Lookup read_status() const {
    if (is_over_work_budget_) return Lookup::kNotInMemory;
    return is_damaged_ ? Lookup::kFailed : page_rows_ ? page_rows_->read_status() : Lookup::kFound;
  }

  // Charges `work_units` to the request's budget. If the budget is exceeded, marks the collection
  // as failed and returns false.
  bool try_charge_work(std::uint64_t work_units) {
    is_over_work_budget_ = is_over_work_budget_ || !map_.try_charge_work(work_units);
    return !is_over_work_budget_;
  }
  [[nodiscard]] std::uint64_t bytes_read() const {
    return page_rows_ ? page_rows_->bytes_read() : 0;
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
  // Calls visit(element) for `count` elements from rank `first_rank` on. Stops early if the
  // callback returns false. An element is valid only during its callback. Returns false if a row
  // can't be read.
  template <class Visit>
  bool visit(std::uint64_t first_rank, std::uint64_t count, Direction direction, Visit visit);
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
  void erase_range(std::uint64_t first_rank, std::uint64_t count);
  // The next three functions change many elements at once, much faster than one by one. For streams
  // and sorted sets, the keys must ascend. If a key is repeated, its last value is stored.
  // put_many() returns how many elements are new, and erase_many() how many were erased.
  std::uint64_t put_many(std::span<const Element> elements);
  std::uint64_t erase_many(std::span<const std::string_view> keys);
  void insert_many_at(std::uint64_t rank, std::span<const std::string_view> values);  // for lists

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
  Collection(const OrderedMap& map, Batch* batch, std::string_view encoded_collection,
             ElementOrder order, IdAllocator allocate_id);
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

// Removes and returns the metadata at the front of `encoded_collection`. If the metadata is
// damaged, `encoded_collection` becomes empty.
inline std::string_view consume_metadata_prefix(std::string_view& encoded_collection) {
  if (encoded_collection.empty() || encoded_collection.front() != kMetadataTag) return {};
  ByteReader in(encoded_collection.substr(1));
  const std::string_view encoded_metadata = in.read_bytes(in.read_varint());
  encoded_collection =
      in.failed() ? std::string_view()
                  : encoded_collection.substr(1 + varint_size_bytes(encoded_metadata.size()) +
                                              encoded_metadata.size());
  return encoded_metadata;
}

// Appends a collection's metadata with its tag byte and length. Does nothing if it is empty.
inline void append_metadata(std::string& out, std::string_view encoded_metadata) {
  if (encoded_metadata.empty()) return;
  out += kMetadataTag;
  append_varint(out, encoded_metadata.size());
  out += encoded_metadata;
}

}  // namespace collection_detail

inline std::optional<TreeHeader> decode_tree_header(std::string_view encoded_collection) {
  const std::string_view encoded_metadata =
      collection_detail::consume_metadata_prefix(encoded_collection);
  if (encoded_collection.empty() || encoded_collection.front() != kTreeTag) return std::nullopt;
  ByteReader in(encoded_collection.substr(1));
  TreeHeader header;
  header.metadata = encoded_metadata;
  header.id.slot = static_cast<std::uint16_t>(in.read_varint());
  header.id.database_number = in.read_varint32();
  header.id.number = in.read_varint();
  header.page_allocator.next_unused_page_number = in.read_varint();
  const std::uint64_t free_page_count = in.read_varint();
  if (free_page_count > PageAllocator::kMaxFreePages) return std::nullopt;
  header.page_allocator.free_page_numbers.reserve(free_page_count);
  for (std::uint64_t i = 0; i < free_page_count; ++i)
    header.page_allocator.free_page_numbers.push_back(in.read_varint());
  header.root = {in.read_varint(), in.read_varint()};
  if (!in.at_end()) header.root.element_bytes = in.read_varint();
  if (!in.at_end()) {  // that number was the page of a second tree
    header.member_to_score_root = {*std::exchange(header.root.element_bytes, std::nullopt),
                                   in.read_varint()};
    if (!in.at_end()) header.root.element_bytes = in.read_varint();
  }
  if (in.failed()) return std::nullopt;
  return header;
}

inline std::string encode_tree_header(const TreeHeader& header, ElementOrder order) {
  std::string encoded_collection;
  collection_detail::append_metadata(encoded_collection, header.metadata);
  encoded_collection += kTreeTag;
  append_varint(encoded_collection, header.id.slot);
  append_varint(encoded_collection, header.id.database_number);
  append_varint(encoded_collection, header.id.number);
  append_varint(encoded_collection, header.page_allocator.next_unused_page_number);
  append_varint(encoded_collection, header.page_allocator.free_page_numbers.size());
  for (const std::uint64_t page_number : header.page_allocator.free_page_numbers)
    append_varint(encoded_collection, page_number);
  append_varint(encoded_collection, header.root.page_number);
  append_varint(encoded_collection, header.root.count);
  if (order == ElementOrder::kScore) {
    append_varint(encoded_collection, header.member_to_score_root.page_number);
    append_varint(encoded_collection, header.member_to_score_root.count);
  }
  if (header.root.element_bytes) append_varint(encoded_collection, *header.root.element_bytes);
  return encoded_collection;
}

inline std::uint64_t decode_element_count(std::string_view encoded_collection) {
  if (const auto header = decode_tree_header(encoded_collection)) return header->root.count;
  (void)collection_detail::consume_metadata_prefix(encoded_collection);
  Page page;
  return decode(encoded_collection, page) ? page.entries.size() : 0;
}

inline Collection::Collection(const OrderedMap& map, Batch* batch,
                              std::string_view encoded_collection, ElementOrder order,
                              IdAllocator allocate_id)
    : map_(map),
      batch_(batch),
      order_(order),
      allocate_id_(std::move(allocate_id)),
      stored_value_(encoded_collection) {
  if (stored_value_.empty()) stored_value_.assign(1, kPackedTag);
  if (auto header = decode_tree_header(stored_value_)) {
    header_ = *std::move(header);
    open_trees();
  } else {
    std::string_view encoded_elements = stored_value_;
    header_.metadata = collection_detail::consume_metadata_prefix(encoded_elements);
    is_damaged_ = !decode(encoded_elements, packed_page_) || !packed_page_.is_leaf();
    if (is_damaged_) packed_page_ = {};
    packed_size_bytes_ = encoded_elements.size();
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
    member_to_score_tree_.emplace(*page_rows_, header_.member_to_score_root);
}

inline std::string Collection::encoded() {
  if (tree_ && may_have_shrunk_) pack_if_small();
  if (tree_) return encode_tree_header(header_, order_);
  std::string encoded_elements;
  try_charge_work(packed_page_.entries.size() * kWorkPerElementDecode);
  encode(packed_page_, encoded_elements);
  if (header_.metadata.empty()) return encoded_elements;
  std::string encoded_collection;
  collection_detail::append_metadata(encoded_collection, header_.metadata);
  return encoded_collection += encoded_elements;
}

// ---- Packing and unpacking

inline void Collection::convert_to_tree_if_large() {
  if (packed_size_bytes_ <= kMaxPackedCollectionBytes || is_damaged_) return;
  header_.id = allocate_id_();
  is_tree_new_ = true;
  header_.page_allocator = {};
  header_.root = header_.member_to_score_root = {};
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
  Page packed_page;
  std::forward_list<std::string> owned_strings;
  std::size_t packed_size_bytes = 1;
  tree_->visit(0, size(), Direction::kForward, [&](const Element& element) {
    const std::string_view key =
        order_ == ElementOrder::kHash ? element.key.substr(kHashPrefixBytes) : element.key;
    packed_page.entries.push_back(make_inline_entry(owned_strings.emplace_front(key),
                                                    owned_strings.emplace_front(element.value)));
    packed_size_bytes += size_bytes(packed_page.entries.back(), true);
    return packed_size_bytes < kMinTreeCollectionBytes;
  });
  if (failed() || packed_size_bytes >= kMinTreeCollectionBytes) return;
  if (is_tree_new_) page_rows_->mark_all_pages_as_garbage();
  packed_page_ = std::move(packed_page);
  owned_strings_ = std::move(owned_strings);
  packed_size_bytes_ = packed_size_bytes;
  member_to_score_tree_.reset();
  tree_.reset();
  page_rows_.reset();
}

// ---- Reading

inline Tree::SearchResult Collection::find(std::string_view key) {
  if (tree_) return tree_->find(to_tree_key(key));
  const auto begin = packed_page_.entries.begin();
  const auto end = packed_page_.entries.end();
  auto entry_it = end;
  if (order_ == ElementOrder::kHash) {
    entry_it = std::find_if(begin, end, [&](const Entry& entry) { return entry.key == key; });
  } else {
    entry_it =
        std::partition_point(begin, end, [&](const Entry& entry) { return entry.key < key; });
  }
  const bool is_found = entry_it != end && entry_it->key == key;
  last_found_value_ = is_found ? entry_it->value : std::string_view();
  const auto rank = static_cast<std::uint64_t>(entry_it - begin);
  try_charge_work(kWorkPerPackedSearch + (order_ == ElementOrder::kHash ? 4 * rank : 0));
  return {rank, is_found};
}

template <class Visit>
bool Collection::visit(std::uint64_t first_rank, std::uint64_t count, Direction direction,
                       Visit visit) {
  if (tree_) {
    const std::size_t hash_prefix_bytes = order_ == ElementOrder::kHash ? kHashPrefixBytes : 0;
    return tree_->visit(first_rank, count, direction, [&](const Element& element) {
      return visit(Element{element.key.substr(std::min(hash_prefix_bytes, element.key.size())),
                           element.value});
    });
  }
  if (first_rank >= size()) return !failed();
  count = std::min(count, size() - first_rank);
  if (!try_charge_work(count * kWorkPerElementVisit)) return false;
  for (std::uint64_t i = 0; i < count; ++i) {
    const std::uint64_t rank =
        direction == Direction::kForward ? first_rank + i : first_rank + count - 1 - i;
    const Entry& entry = packed_page_.entries[static_cast<std::size_t>(rank)];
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
  Tree& hash_ordered_tree = member_to_score_tree_ ? *member_to_score_tree_ : *tree_;
  if (cursor >> (8 * kHashPrefixBytes) != 0) return 0;
  constexpr std::uint64_t kMaxScanBytes = 1 << 20;
  std::uint64_t visited_bytes = 0;
  std::string start_key;
  append_big_endian(start_key, cursor, kHashPrefixBytes);
  const std::uint64_t first_rank = hash_ordered_tree.find(start_key).rank;
  std::uint64_t visited_count = 0;
  std::uint64_t next_cursor = 0;
  std::string last_hash;
  (void)hash_ordered_tree.visit(
      first_rank, hash_ordered_tree.size() - first_rank, Direction::kForward,
      [&](const Element& element) {
        const std::string_view hash = element.key.substr(0, kHashPrefixBytes);
        if ((visited_count >= count || visited_bytes >= kMaxScanBytes) && hash != last_hash) {
          next_cursor = read_big_endian(hash);
          return false;
        }
        ++visited_count;
        visited_bytes += element.key.size() + element.value.size();
        last_hash.assign(hash);
        visit(Element{element.key.substr(hash.size()), element.value});
        return true;
      });
  return next_cursor;
}

// ---- Changing

inline bool Collection::put(std::string_view key, std::string_view value) {
  if (tree_) return tree_->put(to_tree_key(key), value);
  const Tree::SearchResult search_result = find(key);
  if (search_result.found) {
    replace_at(search_result.rank, value);
  } else {
    insert_at(search_result.rank, key, value);
  }
  return !search_result.found;
}

inline bool Collection::erase(std::string_view key) {
  may_have_shrunk_ = true;
  if (tree_) return tree_->erase(to_tree_key(key));
  const Tree::SearchResult search_result = find(key);
  if (search_result.found) erase_range(search_result.rank, 1);
  return search_result.found;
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

inline void Collection::erase_range(std::uint64_t first_rank, std::uint64_t count) {
  may_have_shrunk_ = true;
  if (tree_) return tree_->erase_range(first_rank, count);
  if (first_rank >= size()) return;
  const auto range_begin = packed_page_.entries.begin() + static_cast<std::ptrdiff_t>(first_rank);
  const auto range_end =
      range_begin + static_cast<std::ptrdiff_t>(std::min(count, size() - first_rank));
  for (auto entry = range_begin; entry != range_end; ++entry)
    packed_size_bytes_ -= size_bytes(*entry, true);
  packed_page_.entries.erase(range_begin, range_end);
}

inline std::uint64_t Collection::put_many(std::span<const Element> elements) {
  std::uint64_t added_count = 0;
  for (; !tree_ && !elements.empty(); elements = elements.subspan(1)) {
    added_count += put(elements.front().key, elements.front().value) ? 1 : 0;
  }
  if (elements.empty()) return added_count;
  if (order_ != ElementOrder::kHash) return added_count + tree_->put_many(elements);
  if (!try_charge_work(elements.size() * kWorkPerElementSort)) return added_count;
  std::vector<std::string> tree_keys;
  tree_keys.reserve(elements.size());  // keeps the views in `sorted_elements` valid
  std::vector<Element> sorted_elements;
  sorted_elements.reserve(elements.size());
  for (const auto& [key, value] : elements) {
    sorted_elements.push_back({tree_keys.emplace_back(hash_prefixed_key(key)), value});
  }
  std::ranges::stable_sort(sorted_elements, {}, &Element::key);
  // Remove duplicate keys, keeping the last of each.
  const auto unique_begin = std::unique(sorted_elements.rbegin(), sorted_elements.rend(),
                                        [](const auto& a, const auto& b) { return a.key == b.key; })
                                .base();
  return added_count + tree_->put_many(std::span(sorted_elements)
                                           .subspan(static_cast<std::size_t>(
                                               unique_begin - sorted_elements.begin())));
}

inline std::uint64_t Collection::erase_many(std::span<const std::string_view> keys) {
  may_have_shrunk_ = true;
  std::uint64_t erased_count = 0;
  if (!tree_) {
    for (const std::string_view key : keys) erased_count += erase(key) ? 1 : 0;
    return erased_count;
  }
  if (order_ != ElementOrder::kHash) return tree_->erase_many(keys);
  if (!try_charge_work(keys.size() * kWorkPerElementSort)) return erased_count;
  std::vector<std::string> sorted_keys;
  sorted_keys.reserve(keys.size());
  for (const std::string_view key : keys) sorted_keys.push_back(hash_prefixed_key(key));
  std::ranges::sort(sorted_keys);
  return tree_->erase_many(std::vector<std::string_view>(sorted_keys.begin(), sorted_keys.end()));
}

inline void Collection::insert_many_at(std::uint64_t rank,
                                       std::span<const std::string_view> values) {
  for (; !tree_ && !values.empty(); values = values.subspan(1)) insert_at(rank++, {}, values[0]);
  if (values.empty()) return;
  std::vector<Element> elements;
  elements.reserve(values.size());
  for (const std::string_view value : values) elements.push_back({{}, value});
  tree_->insert_many_at(rank, elements);
}

// Copies all pages of a collection to `copy_id`, for COPY and MOVE. Each row is read once and
// copied unchanged, under the same page number. On success, returns kFound and makes `header` refer
// to the copy.
[[nodiscard]] inline Lookup copy_pages(Batch& batch, TreeHeader& header,
                                       const CollectionId& copy_id) {
  PageRows source_rows(batch, header.id);
  PageAllocator unused_allocator;
  PageRows target_rows(batch, copy_id, unused_allocator);
  std::vector<std::uint64_t> pages_to_copy;
  for (const TreeRoot& root : {header.root, header.member_to_score_root}) {
    if (root.page_number != 0) pages_to_copy.push_back(root.page_number);
  }
  std::string encoded_page;
  std::string overflow_bytes;
  Page page;
  while (!pages_to_copy.empty()) {
    const std::uint64_t page_number = pages_to_copy.back();
    pages_to_copy.pop_back();
    if (!source_rows.read(page_number, encoded_page)) return source_rows.read_status();
    if (!decode(encoded_page, page)) return Lookup::kFailed;
    target_rows.write(page_number, encoded_page);
    for (const Entry& entry : page.entries) {
      if (!page.is_leaf()) {
        pages_to_copy.push_back(entry.page_number);
      } else if (entry.page_number != 0) {
        if (!source_rows.read(entry.page_number, overflow_bytes)) return source_rows.read_status();
        target_rows.write(entry.page_number, overflow_bytes);
      }
    }
  }
  header.id = copy_id;
  return Lookup::kFound;
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_COLLECTION_HPP
