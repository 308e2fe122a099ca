// SPDX-License-Identifier: Apache-2.0
// seshat/kv/budgets/key_size.hpp - the size with which a key counts against its database's budget.
//
// It is the size of the key's name and data before compression, plus a little for each key and
// element. It depends only on the key's own row, so a write needs no further lookup to count it.
// All replicas must compute the same size: a change here needs a new cluster version.
//
// Threads: any.
#ifndef SESHAT_KV_BUDGETS_KEY_SIZE_HPP
#define SESHAT_KV_BUDGETS_KEY_SIZE_HPP

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/collections/collection.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

namespace key_size_detail {

inline constexpr std::uint64_t kBytesPerKey = 40;
inline constexpr std::uint64_t kBytesPerElement = 2;
// The guess for an element of a tree that was not measured yet.
inline constexpr std::uint64_t kUnmeasuredElementBytes = 64;

inline std::uint64_t data_bytes(const StoredValue& value) {
  if (value.type == ValueType::kString) return value.data.size();
  // Leave out the metadata, because its size can change when the key moves to another shard.
  std::string_view data = value.data;
  (void)collections::collection_detail::consume_metadata_prefix(data);
  const std::optional<collections::TreeHeader> header = collections::decode_tree_header(data);
  if (!header) return data.size();
  const collections::TreeRoot& root = header->root;
  if (value.type == ValueType::kPagedString) return root.count;
  const std::uint64_t tree_bytes =
      root.element_bytes.value_or(root.count * kUnmeasuredElementBytes) +
      root.count * kBytesPerElement;
  return value.type == ValueType::kSortedSet ? 2 * tree_bytes : tree_bytes;
}

}  // namespace key_size_detail

[[nodiscard]] inline DataSize size_of_key(std::string_view key, const StoredValue& value) {
  const std::uint64_t bytes =
      key_size_detail::kBytesPerKey + key.size() + key_size_detail::data_bytes(value);
  return {bytes, value.expires_at_ms ? 0 : bytes};
}

// Returns the header of a large collection that does not have its size yet, or else nullopt.
[[nodiscard]] inline std::optional<collections::TreeHeader> unmeasured_tree_header(
    const StoredValue& value) {
  if (is_string(value.type)) return std::nullopt;
  std::optional<collections::TreeHeader> header = collections::decode_tree_header(value.data);
  if (header && header->root.element_bytes) return std::nullopt;
  return header;
}

// If `value` is a large collection without a size, measures it. `value.data` then points to the new
// header in `header_buffer`. Returns false if a page can't be read.
[[nodiscard]] inline bool measure_if_needed(const OrderedMap& rows, StoredValue& value,
                                            std::string& header_buffer) {
  using collections::ElementOrder;
  std::optional<collections::TreeHeader> header = unmeasured_tree_header(value);
  if (!header) return true;
  collections::PageRows pages(rows, header->id);
  header->root.element_bytes =
      collections::measure_bytes(pages, header->root.page_number, 0, header->root.count);
  value.data = header_buffer = encode_tree_header(
      *header, value.type == ValueType::kSortedSet ? ElementOrder::kScore : ElementOrder::kKey);
  return !pages.failed();
}

}  // namespace seshat

#endif  // SESHAT_KV_BUDGETS_KEY_SIZE_HPP
