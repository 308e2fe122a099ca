// SPDX-License-Identifier: Apache-2.0
// seshat/collections/hash.hpp - Hash: fields with values, some of which may expire.
//
//   hash.put("a", "1")   hash.set_field_expiry("a", 1700000000000)   hash.field_expires_at_ms("a")
//
// The expiry times are kept in a sorted set of fields, scored by time. That set is stored in the
// hash's metadata (Collection::metadata()). A hash in which no field expires has no metadata.
//
//   metadata:  first-ms  last-ms  the sorted set      the times are varints; see FieldExpiryTimes
//
// An expired field is treated as absent, but stays stored until remove_some_expired_fields()
// removes it.
//
// Errors:  after the last call, check failed(); see collections/page_rows.hpp.
// Threads: the same rules as for PageRows.
#ifndef SESHAT_COLLECTIONS_HASH_HPP
#define SESHAT_COLLECTIONS_HASH_HPP

#include <algorithm>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/collections/collection.hpp"
#include "seshat/collections/sorted_set.hpp"

namespace seshat::collections {

// The latest expiry time that a field can have, as in Redis. A double represents this value
// exactly.
inline constexpr std::uint64_t kLatestFieldExpiryTimeMs = (1ULL << 46) - 1;

struct FieldExpiryTimes {
  std::uint64_t first_expiry_ms = 0;  // when the first field expires
  std::uint64_t last_expiry_ms = 0;   // when the last field expires; 0: some field never expires
  // Encoded sorted set of the fields, scored by expiry time.
  std::string_view encoded_fields_by_expiry = {};

  // Decodes the expiry times of fields from a stored hash. Returns nullopt if no field expires.
  [[nodiscard]] static std::optional<FieldExpiryTimes> from_stored_hash(
      std::string_view encoded_hash) {
    const std::string_view metadata = collection_detail::consume_metadata_prefix(encoded_hash);
    if (metadata.empty()) return std::nullopt;
    ByteReader in(metadata);
    FieldExpiryTimes expiry_times{in.read_varint(), in.read_varint()};
    if (!in.failed())
      expiry_times.encoded_fields_by_expiry =
          metadata.substr(varint_size_bytes(expiry_times.first_expiry_ms) +
                          varint_size_bytes(expiry_times.last_expiry_ms));
    return expiry_times;
  }
  // Returns the hash's metadata: the earliest and latest expiry time, followed by
  // `encoded_fields_by_expiry`.
  [[nodiscard]] std::string encoded() const {
    std::string metadata;
    append_varint(metadata, first_expiry_ms);
    append_varint(metadata, last_expiry_ms);
    return metadata.append(encoded_fields_by_expiry);
  }
};

// A Redis hash that hides its expired fields. Member functions without a comment behave like those
// of Collection with the same name.
class Hash {
 public:
  // Opens a hash for reading. Fields that expire at `now_ms` or earlier are treated as absent.
  Hash(const OrderedMap& map, std::string_view encoded_hash, std::uint64_t now_ms)
      : fields_(map, encoded_hash, ElementOrder::kHash), now_ms_(now_ms) {
    const auto stored_expiries = FieldExpiryTimes::from_stored_hash(encoded_hash);
    if (!stored_expiries) return;
    fields_by_expiry_ = std::make_unique<SortedSet>(map, stored_expiries->encoded_fields_by_expiry);
    if (stored_expiries->first_expiry_ms <= now_ms)
      expired_field_count_ = count_fields_expired_by(now_ms);
  }
  Hash(Batch& batch, std::string_view encoded_hash, std::uint64_t now_ms,
       Collection::IdAllocator allocate_id)
      : fields_(batch, encoded_hash, ElementOrder::kHash, allocate_id),
        now_ms_(now_ms),
        batch_(&batch),
        allocate_id_(std::move(allocate_id)) {
    const auto stored_expiries = FieldExpiryTimes::from_stored_hash(encoded_hash);
    if (!stored_expiries) return;
    fields_by_expiry_ =
        std::make_unique<SortedSet>(batch, stored_expiries->encoded_fields_by_expiry, allocate_id_);
    if (stored_expiries->first_expiry_ms <= now_ms)
      expired_field_count_ = count_fields_expired_by(now_ms);
  }

  // Enables an optimization: if nearly all fields have expired, visit() searches for the unexpired
  // ones instead of scanning all fields. The hash must not change after this call.
  void enable_live_field_search() { is_live_field_search_enabled_ = true; }

  // Returns the stored fields, including expired ones.
  [[nodiscard]] Collection& collection() { return fields_; }
  // Returns the sorted set of expiry times, or null if no field expires.
  [[nodiscard]] Collection* expiry_collection() {
    return fields_by_expiry_ ? &fields_by_expiry_->collection() : nullptr;
  }
  [[nodiscard]] bool failed() const {
    return fields_.failed() || (fields_by_expiry_ && fields_by_expiry_->failed());
  }
  [[nodiscard]] std::uint64_t size() const {
    return fields_.size() - std::min(expired_field_count_, fields_.size());
  }
  [[nodiscard]] bool empty() const { return size() == 0; }
  // Returns the bytes to store as the key's value, including the expiry times of the fields.
  [[nodiscard]] std::string encoded() {
    if (!fields_by_expiry_) return fields_.encoded();
    const std::string encoded_expiries = fields_by_expiry_->collection().encoded();
    const std::uint64_t expiring_field_count = fields_by_expiry_->size();
    fields_.set_metadata(expiring_field_count == 0
                             ? ""
                             : FieldExpiryTimes{expiry_ms_at_rank(0),
                                                expiring_field_count == fields_.size()
                                                    ? expiry_ms_at_rank(expiring_field_count - 1)
                                                    : 0,
                                                encoded_expiries}
                                   .encoded());
    return fields_.encoded();
  }

  // ---- Fields

  [[nodiscard]] Tree::SearchResult find(std::string_view field) {
    return is_field_expired(field) ? Tree::SearchResult{} : fields_.find(field);
  }
  // Returns the value of the field that find() has just found.
  [[nodiscard]] std::string_view last_found_value() { return fields_.last_found_value(); }
  // Calls visit(field) for `count` unexpired fields, from rank `first_rank` on. Ranks count only
  // unexpired fields.
  template <class Visit>
  bool visit(std::uint64_t first_rank, std::uint64_t count, Direction direction, Visit visit) {
    if (count == 0) return !failed();
    if (!live_field_ranks_.empty() || try_collect_live_field_ranks()) {
      bool should_continue = true;
      const auto visit_one = [&](const Element& field) { return should_continue = visit(field); };
      for (std::uint64_t i = 0; i < count && should_continue && !failed(); ++i) {
        const std::uint64_t rank =
            first_rank + (direction == Direction::kForward ? i : count - 1 - i);
        if (rank < live_field_ranks_.size())
          fields_.visit(live_field_ranks_[rank], 1, direction, visit_one);
      }
      return should_continue && !failed();
    }
    const std::uint64_t stored_first_rank = first_rank == 0 ? 0 : live_to_stored_rank(first_rank);
    const std::uint64_t stored_end_rank = first_rank + count >= size()
                                              ? fields_.size()
                                              : live_to_stored_rank(first_rank + count - 1) + 1;
    return fields_.visit(
        stored_first_rank, stored_end_rank - stored_first_rank, direction,
        [&](const Element& field) { return is_field_expired(field.key) || visit(field); });
  }
  template <class Visit>
  std::uint64_t scan(std::uint64_t cursor, std::uint64_t count, Visit visit) {
    return fields_.scan(cursor, count, [&](const Element& field) {
      if (!is_field_expired(field.key)) visit(field);
    });
  }
  // Sets the value of a field. A field that has not expired keeps its expiry time.
  void put(std::string_view field, std::string_view value) {
    if (is_field_expired(field)) set_field_expiry(field, std::nullopt);
    fields_.put(field, value);
  }
  // Sets many fields and clears their expiry times. Returns how many fields are new.
  std::uint64_t put_many(std::span<const Element> fields) {
    const std::uint64_t old_size = size();
    for (std::size_t i = 0; fields_by_expiry_ && i < fields.size(); ++i)
      set_field_expiry(fields[i].key, std::nullopt);
    fields_.put_many(fields);
    return size() - old_size;
  }
  // Erases fields and returns how many were erased. Expired fields are left in place, because
  // erasing them would be a change that the result does not count. Callers save the hash only if
  // the result is above 0.
  std::uint64_t erase_many(std::span<const std::string_view> fields) {
    if (!fields_by_expiry_) return fields_.erase_many(fields);
    std::vector<std::string_view> live_fields(fields.begin(), fields.end());
    std::erase_if(live_fields, [this](std::string_view field) { return is_field_expired(field); });
    for (const std::string_view field : live_fields) fields_by_expiry_->erase(field);
    return fields_.erase_many(live_fields);
  }

  // ---- Expiry times, in milliseconds since 1970; nullopt: never

  [[nodiscard]] std::optional<std::uint64_t> field_expires_at_ms(std::string_view field) {
    const std::optional<double> score =
        fields_by_expiry_ ? fields_by_expiry_->score(field) : std::nullopt;
    return score ? std::optional(static_cast<std::uint64_t>(*score)) : std::nullopt;
  }
  // Sets or clears a field's expiry time. To set a time, the field must exist and the time must be
  // in the future.
  void set_field_expiry(std::string_view field, std::optional<std::uint64_t> expiry_ms) {
    if (is_field_expired(field)) --expired_field_count_;
    if (!expiry_ms) {
      if (fields_by_expiry_) fields_by_expiry_->erase(field);
      return;
    }
    if (!fields_by_expiry_)
      fields_by_expiry_ = std::make_unique<SortedSet>(*batch_, "", allocate_id_);
    fields_by_expiry_->put(field,
                           static_cast<double>(std::min(*expiry_ms, kLatestFieldExpiryTimeMs)),
                           fields_by_expiry_->score(field));
  }
  // Sets many expiry times, much faster than set_field_expiry(). The fields must be distinct, and
  // must have no expiry time yet.
  void add_field_expiries(std::span<const SortedSet::ScoredMember> expiries) {
    if (!fields_by_expiry_)
      fields_by_expiry_ = std::make_unique<SortedSet>(*batch_, "", allocate_id_);
    fields_by_expiry_->add_many(expiries);
  }
  // Returns whether any field expires between now and `time_ms`.
  [[nodiscard]] bool has_field_expiring_by(std::uint64_t time_ms) {
    return fields_by_expiry_ && count_fields_expired_by(time_ms) > expired_field_count_;
  }
  // Removes some of the expired fields, the oldest first, and returns their names.
  std::vector<std::string> remove_some_expired_fields() {
    constexpr std::uint64_t kMaxFieldsPerCall = 256;
    constexpr std::size_t kMaxBytesPerCall = 64 << 10;
    if (expired_field_count_ == 0) return {};
    std::vector<std::string> expired_fields;
    std::size_t expired_field_bytes = 0;
    fields_by_expiry_->visit(
        0, std::min(expired_field_count_, kMaxFieldsPerCall), Direction::kForward,
        [&](std::string_view field, double) {
          return (expired_field_bytes += expired_fields.emplace_back(field).size()) <
                 kMaxBytesPerCall;
        });
    fields_by_expiry_->erase_range(0, expired_fields.size());
    fields_.erase_many(std::vector<std::string_view>(expired_fields.begin(), expired_fields.end()));
    expired_field_count_ -= expired_fields.size();
    return expired_fields;
  }

 private:
  // Returns how many fields expire at or before `time_ms`.
  [[nodiscard]] std::uint64_t count_fields_expired_by(std::uint64_t time_ms) {
    return fields_by_expiry_->count_scores_at_most(static_cast<double>(time_ms));
  }
  [[nodiscard]] bool is_field_expired(std::string_view field) {
    return expired_field_count_ != 0 && field_expires_at_ms(field).value_or(now_ms_ + 1) <= now_ms_;
  }
  [[nodiscard]] std::uint64_t expiry_ms_at_rank(std::uint64_t rank) {
    double expiry_ms = 0;
    fields_by_expiry_->visit(rank, 1, Direction::kForward, [&](std::string_view, double score) {
      expiry_ms = score;
      return false;
    });
    return static_cast<std::uint64_t>(expiry_ms);
  }
  // Converts a rank among the unexpired fields to a rank among all stored fields. The hash must not
  // change between calls, because the ranks of the expired fields are cached.
  [[nodiscard]] std::uint64_t live_to_stored_rank(std::uint64_t rank) {
    if (expired_field_count_ != 0 && live_count_before_each_expired_.empty()) {
      fields_by_expiry_->visit(
          0, expired_field_count_, Direction::kForward, [&](std::string_view field, double) {
            live_count_before_each_expired_.push_back(fields_.find(field).rank);
            return !failed();
          });
      std::ranges::sort(live_count_before_each_expired_);
      for (std::size_t i = 0; i < live_count_before_each_expired_.size(); ++i)
        live_count_before_each_expired_[i] -= i;
    }
    return rank + static_cast<std::uint64_t>(
                      std::ranges::upper_bound(live_count_before_each_expired_, rank) -
                      live_count_before_each_expired_.begin());
  }

  // Collects the ranks of all unexpired fields in live_field_ranks_, and returns true. Returns
  // false instead if the search is not allowed, or if skipping the expired fields is cheaper.
  bool try_collect_live_field_ranks() {
    constexpr std::uint64_t kMinExpiredToLiveRatio = 32;
    if (!is_live_field_search_enabled_ || expired_field_count_ <= kMinExpiredToLiveRatio * size() ||
        fields_.is_packed() || expiry_collection()->is_packed())
      return false;
    fields_by_expiry_->visit(expired_field_count_, fields_by_expiry_->size() - expired_field_count_,
                             Direction::kForward, [&](std::string_view field, double) {
                               live_field_ranks_.push_back(fields_.find(field).rank);
                               return !failed();
                             });
    collect_non_expiring_field_ranks(0, fields_.size(), 0, fields_by_expiry_->size());
    std::ranges::sort(live_field_ranks_);
    return true;
  }
  // Finds the fields that never expire, and adds their ranks to live_field_ranks_.
  // [first_rank, end_rank) is a range of fields_, and [expiry_set_first_rank, expiry_set_end_rank)
  // is the matching range of fields_by_expiry_. If both have the same length, every field in the
  // range expires. Otherwise each half is searched.
  void collect_non_expiring_field_ranks(std::uint64_t first_rank, std::uint64_t end_rank,
                                        std::uint64_t expiry_set_first_rank,
                                        std::uint64_t expiry_set_end_rank) {
    if (end_rank - first_rank <= expiry_set_end_rank - expiry_set_first_rank || failed()) return;
    if (end_rank - first_rank == 1) return live_field_ranks_.push_back(first_rank);
    const std::uint64_t middle_rank = first_rank + (end_rank - first_rank) / 2;
    std::uint64_t expiry_set_middle_rank = 0;
    fields_.visit(middle_rank, 1, Direction::kForward, [&](const Element& field) {
      expiry_set_middle_rank = expiry_collection()
                                   ->member_to_score_tree()
                                   ->find(Collection::hash_prefixed_key(field.key))
                                   .rank;
      return false;
    });
    collect_non_expiring_field_ranks(first_rank, middle_rank, expiry_set_first_rank,
                                     expiry_set_middle_rank);
    collect_non_expiring_field_ranks(middle_rank, end_rank, expiry_set_middle_rank,
                                     expiry_set_end_rank);
  }

  Collection fields_;
  const std::uint64_t now_ms_;
  Batch* const batch_ = nullptr;
  const Collection::IdAllocator allocate_id_;
  std::unique_ptr<SortedSet> fields_by_expiry_;
  // The number of fields that have expired but are still stored.
  std::uint64_t expired_field_count_ = 0;
  // For each expired field, the number of unexpired fields before it in fields_.
  std::vector<std::uint64_t> live_count_before_each_expired_;
  // Whether visit() may look up the unexpired fields directly, instead of scanning all fields.
  bool is_live_field_search_enabled_ = false;
  // The ranks in fields_ of the unexpired fields; filled by try_collect_live_field_ranks().
  std::vector<std::uint64_t> live_field_ranks_;
};

// Copies the pages that hold the expiry times of a hash's fields. Updates `encoded_hash` to
// refer to the copies. Returns kFound, or why a page could not be read.
[[nodiscard]] inline Lookup copy_field_expiry_pages(Batch& batch, std::string& encoded_hash,
                                                    const Collection::IdAllocator& allocate_id) {
  const auto expiry_times = FieldExpiryTimes::from_stored_hash(encoded_hash);
  auto expiry_tree_header =
      expiry_times ? decode_tree_header(expiry_times->encoded_fields_by_expiry) : std::nullopt;
  if (!expiry_tree_header) return Lookup::kFound;
  const Lookup copy_status = copy_pages(batch, *expiry_tree_header, allocate_id());
  Collection fields(batch, encoded_hash, ElementOrder::kHash);
  fields.set_metadata(
      FieldExpiryTimes{expiry_times->first_expiry_ms, expiry_times->last_expiry_ms,
                       encode_tree_header(*expiry_tree_header, ElementOrder::kScore)}
          .encoded());
  encoded_hash = fields.encoded();
  return copy_status;
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_HASH_HPP
