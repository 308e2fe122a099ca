// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/scan.hpp - SCAN, KEYS, RANDOMKEY and others that read all keys of a database.
//
// Replies and errors are those of Redis 7.4.
//
// A scan that runs in a log entry does not count the tombstones of deleted rows, either for COUNT
// or for its work limit. Replicas compact tombstones away at different times, so counting them
// would give each replica a different result.
//
// Threads: scans may wait for the disk, so they run in the thread pool or on an apply thread.
#ifndef SESHAT_KV_COMMANDS_SCAN_HPP
#define SESHAT_KV_COMMANDS_SCAN_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <random>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/random.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/encodings.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/resp.hpp"
#include "seshat/slots.hpp"

namespace seshat::key_commands {

using arguments::kNotAnIntegerError;
using arguments::kSyntaxError;

// The exclusive upper bound of key positions. A position (ValueRowKeyParts::slot_and_hash) combines
// a key's slot and hash, and defines the order of a scan.
inline constexpr std::uint64_t kEndScanPosition = std::uint64_t{kSlotCount} << 48;

// Layout of a SCAN cursor. A cursor stays below 2^53, because many clients keep it in a double:
//
//   slot: 14 bits | top of the key's hash: 17 bits | part: 6 bits | kCursorMagic: 16 bits
//
// The slot and hash bits select a range of keys, called a bucket. Most buckets have at most one
// key, and SCAN normally returns a whole bucket in one reply. If a bucket is too large for one
// reply, a second hash function divides its keys into parts. A cursor without kCursorMagic, such as
// 0, is taken as a key position.
inline constexpr int kKeyHashBits = 48;
// How many top bits of a key's hash the cursor contains.
inline constexpr int kBucketHashBits = 17;
inline constexpr int kBucketPartBits = 6;  // cursor bits that select a part of a large bucket
// The number of low bits of a cursor that hold kCursorMagic, which marks the cursor as valid.
inline constexpr int kCursorMagicBits = 16;
inline constexpr std::uint64_t kCursorMagic = 0x5ca7;
inline constexpr std::uint64_t kCursorUpperBound = 1ULL << 53;  // exclusive
// A bucket that is too large for one reply is split into this many parts.
inline constexpr std::uint64_t kPartsPerBucket = 1ULL << kBucketPartBits;
// The number of buckets. A bucket consists of the keys that share a slot and a hash prefix.
inline constexpr std::uint64_t kScanBucketCount = std::uint64_t{kSlotCount} << kBucketHashBits;
inline constexpr std::uint64_t kPositionsPerBucket = 1ULL << (kKeyHashBits - kBucketHashBits);
static_assert(kScanBucketCount << (kBucketPartBits + kCursorMagicBits) == kCursorUpperBound);
// A bucket with more keys than this is split into parts, and each SCAN call returns one part.
inline constexpr std::uint64_t kMaxUnsplitBucketKeys = 256;

// A decoded SCAN cursor: the point at which the scan continues.
struct DecodedCursor {
  std::uint64_t scan_position = 0;  // position in the scan order: a key's slot and hash
  // The next part to read if the bucket is too large for one reply; otherwise 0.
  std::uint64_t part_index = 0;

  [[nodiscard]] std::uint64_t bucket_index() const { return scan_position / kPositionsPerBucket; }
};

// Builds the SCAN cursor from a bucket index and a part of that bucket. If the index is past the
// last bucket, returns 0 to end the scan.
inline std::uint64_t encode_cursor(std::uint64_t bucket_index, std::uint64_t part_index) {
  if (bucket_index >= kScanBucketCount) return 0;
  return ((bucket_index << kBucketPartBits | part_index) << kCursorMagicBits) | kCursorMagic;
}

// Returns the cursor that starts a scan at `slot`.
inline std::uint64_t cursor_at_slot(Slot slot) {
  return encode_cursor(std::uint64_t{slot} << kBucketHashBits, 0);
}

inline DecodedCursor decode_cursor(std::uint64_t cursor) {
  const bool has_magic = (cursor & ((1ULL << kCursorMagicBits) - 1)) == kCursorMagic;
  if (cursor < kCursorUpperBound && has_magic) {
    const std::uint64_t bucket_and_part = cursor >> kCursorMagicBits;
    return {(bucket_and_part >> kBucketPartBits) * kPositionsPerBucket,
            bucket_and_part % kPartsPerBucket};
  }
  return {cursor, 0};
}

// Assigns `key` to one part of an oversized bucket. Uses a second hash function, because all keys
// of the bucket may have the same key_hash().
inline std::uint64_t bucket_part_of_key(std::string_view key) {
  const std::uint64_t hash = fnv1a(key, kSplitmix64Step);
  return ((hash ^ hash >> 32) * kSplitmix64Step) >> (64 - kBucketPartBits);
}

// Selects the storage rows of one database during a scan. Row keys identify the database by a
// storage number (format/databases.hpp). SWAPDB and FLUSHDB change that number, so the scan reads
// it from the same snapshot as the rows.
class DatabaseRowFilter {
 public:
  DatabaseRowFilter(const OrderedMap& rows, std::uint32_t database, std::uint64_t first_position,
                    std::uint64_t end_position)
      : rows_(rows),
        database_index_(database),
        first_position_(first_position),
        end_position_(end_position) {}

  // Sets the database's storage number, for callers that already know it. Returns the row key at
  // which to start the scan.
  [[nodiscard]] std::string begin_scan_with_storage_number(std::uint32_t storage_number) {
    database_storage_number_ = storage_number;
    return value_row_key_lower_bound(storage_number, first_position_);
  }

  enum class RowKind : std::uint8_t { kInRange, kSkip, kEnd, kDamaged };
  // Decides how the scan treats the storage row `row_key`. If the row holds a wanted key, fills
  // `key_parts` and returns kInRange. If the scan should jump ahead, sets `next_row_key` to where
  // it should continue, and returns kSkip.
  [[nodiscard]] RowKind classify_row(std::string_view row_key, std::string_view row_value,
                                     ValueRowKeyParts& key_parts, std::string& next_row_key) {
    if (!database_storage_number_) return load_storage_number(row_key, row_value, next_row_key);
    const std::optional<ValueRowKeyParts> parsed_key = parse_value_row_key(row_key);
    if (!parsed_key) return RowKind::kDamaged;
    key_parts = *parsed_key;
    const bool uses_database_prefix = *database_storage_number_ != 0;
    if (row_key.starts_with(kDatabaseValueRowPrefix) != uses_database_prefix) return RowKind::kEnd;
    if (key_parts.reserved_field == 0 && key_parts.storage_number == *database_storage_number_) {
      return key_parts.slot_and_hash < end_position_ ? RowKind::kInRange : RowKind::kEnd;
    }
    // This row does not belong to the scanned database. Seek to the next position where the scanned
    // database can have keys. Within a slot, rows are sorted by storage number.
    if (!occupied_slots_) occupied_slots_ = rows_.occupied_slots(*database_storage_number_);
    const std::uint64_t next_position =
        next_slot_position(key_parts, *database_storage_number_, *occupied_slots_);
    if (next_position >= end_position_) return RowKind::kEnd;
    next_row_key = value_row_key_lower_bound(*database_storage_number_,
                                             std::max(next_position, first_position_));
    return RowKind::kSkip;
  }

  // Returns the position (slot and hash) that the scan has reached at `row_key`. No remaining key
  // has a lower position. Returns nullopt if the position is unknown.
  [[nodiscard]] std::optional<std::uint64_t> min_remaining_scan_position(
      std::string_view row_key) const {
    const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row_key);
    if (!database_storage_number_ || !key_parts) return std::nullopt;
    if (key_parts->storage_number == *database_storage_number_) return key_parts->slot_and_hash;
    if (*database_storage_number_ == 0) return kEndScanPosition;
    const std::uint64_t slot = (key_parts->slot_and_hash >> kKeyHashBits) +
                               (key_parts->storage_number > *database_storage_number_ ? 1 : 0);
    return std::max(first_position_, slot << kKeyHashBits);
  }

 private:
  // Handles the first row of the scan: reads the database's storage number from the AppliedState.
  // If no AppliedState is stored yet, the database still has its initial number.
  [[nodiscard]] RowKind load_storage_number(std::string_view row_key, std::string_view row_value,
                                            std::string& next_row_key) {
    database_storage_number_ = DatabaseStates::initial_storage_number(database_index_);
    if (row_key == kAppliedStateRowKey) {
      const Result<AppliedState> state = codec::decode_applied_state(row_value);
      if (!state) return RowKind::kDamaged;
      database_storage_number_ = state->databases.storage_number(database_index_);
    }
    next_row_key = value_row_key_lower_bound(*database_storage_number_, first_position_);
    return RowKind::kSkip;
  }

  const OrderedMap& rows_;
  std::optional<SlotBits> occupied_slots_;  // read at the first row of another database
  const std::uint32_t database_index_;      // the index that clients pass to SELECT
  const std::uint64_t first_position_;
  const std::uint64_t end_position_;
  std::optional<std::uint32_t> database_storage_number_;
};

// Charges the cost of a scan to the work limit of the enclosing transaction or script. charge_row()
// and charge_finished_scan() return false once the limit is exceeded.
class ScanWorkMeter {
 public:
  ScanWorkMeter(const ReadCall& call, std::uint64_t first_position)
      : call_(call), current_slot_(first_position >> kKeyHashBits) {}

  [[nodiscard]] bool charge_row(std::uint64_t position, std::string_view key,
                                std::string_view row_value) {
    return charge_work_up_to_position(
        position, kWorkPerRow + kWorkPerKeyByte * key.size() + row_value.size());
  }
  // Counts the remaining cost of a scan that has ended at `position`. Returns false if the work
  // limit is exceeded.
  [[nodiscard]] bool charge_finished_scan(std::uint64_t position) {
    return charge_work_up_to_position(position, kWorkPerScan);
  }

 private:
  // The costs that a scan charges to the request's work budget.
  static constexpr std::uint64_t kWorkPerScan = 10'000;
  static constexpr std::uint64_t kWorkPerRow = 400;
  static constexpr std::uint64_t kWorkPerKeyByte = 8;
  // The work that a scan is charged for each hash slot that it crosses. This charge pays for
  // skipping deleted rows and rows of other databases.
  static constexpr std::uint64_t kWorkPerSlot = 250;

  // Counts the scan's work against the work limit of its transaction or script, if it has one. The
  // cost is `work_units`, plus kWorkPerSlot for each hash slot passed on the way to `position`.
  // Returns false if the limit is exceeded.
  [[nodiscard]] bool charge_work_up_to_position(std::uint64_t position, std::uint64_t work_units) {
    const std::uint64_t previous_slot =
        std::exchange(current_slot_, std::max(current_slot_, position >> kKeyHashBits));
    return !call_.is_in_transaction_or_script ||
           call_.rows.try_charge_work(work_units + kWorkPerSlot * (current_slot_ - previous_slot));
  }

  const ReadCall& call_;
  std::uint64_t current_slot_;
};

// Calls visit(position, key, is_eligible) for the keys of the selected database, until it returns
// false. Only keys whose position (slot and hash) is in [first_position, end_position) are visited.
// `is_eligible` is false if the key has expired or does not match `type`. Skipping many deleted
// rows can take long. During such a stretch, `visit` may be called with an empty key and
// `is_eligible` false, so that the caller can stop the scan. Returns kFailed if a row is damaged.
template <class Visit>
Lookup for_each_key_in_range(const ReadCall& call, std::uint64_t first_position,
                             std::uint64_t end_position, Visit visit,
                             std::optional<ValueType> type = {}) {
  if (first_position >= end_position) return Lookup::kFound;
  bool found_damaged_row = false;
  const std::uint64_t now_ms = call.expiry_check_times().latest_time_ms();
  const ExpiryCheckTimes expiry_check_times{now_ms, now_ms};
  DatabaseRowFilter row_filter(call.rows, call.database, first_position, end_position);
  ValueRowKeyParts key_parts;
  ScanWorkMeter work_meter(call, first_position);
  bool should_continue = true;
  const std::string first_row_key =
      call.is_in_transaction_or_script
          ? row_filter.begin_scan_with_storage_number(call.database_storage_number)
          : std::string(kAppliedStateRowKey);
  const Lookup lookup = call.rows.scan_with_tombstone_callback(
      first_row_key, std::string(1, kDatabaseValueRowPrefix + 1),
      [&](std::string_view row_key, std::string_view row_value, std::string& next_row_key) {
        const DatabaseRowFilter::RowKind kind =
            row_filter.classify_row(row_key, row_value, key_parts, next_row_key);
        found_damaged_row = kind == DatabaseRowFilter::RowKind::kDamaged;
        if (kind != DatabaseRowFilter::RowKind::kInRange)
          return kind == DatabaseRowFilter::RowKind::kSkip;
        const auto slot = static_cast<SlotOrDatabase>(key_parts.slot_and_hash >> kKeyHashBits);
        if (call.unowned_keys != nullptr && call.database == 0 &&
            call.unowned_keys->contains(slot)) {
          next_row_key = value_row_key_lower_bound(
              key_parts.storage_number,
              (call.unowned_keys->find_range_at_or_after(slot)->last + 1ULL) << kKeyHashBits);
          return true;
        }
        const auto value = codec::decode_stored_value(row_value);
        found_damaged_row = !value;
        if (found_damaged_row) return false;
        const bool is_eligible =
            (!type || value_type_name(value->type) == value_type_name(*type)) &&
            check_expiry(*value, expiry_check_times) == Lookup::kFound;
        should_continue =
            work_meter.charge_row(key_parts.slot_and_hash, key_parts.key, row_value) &&
            visit(key_parts.slot_and_hash, key_parts.key, is_eligible);
        return should_continue;
      },
      [&](std::string_view row_key) {
        const std::optional<std::uint64_t> position =
            row_filter.min_remaining_scan_position(row_key);
        return !position ||
               (*position < end_position && visit(*position, std::string_view(), false));
      });
  if (found_damaged_row) return Lookup::kFailed;
  return work_meter.charge_finished_scan(should_continue ? end_position : first_position)
             ? lookup
             : Lookup::kNotInMemory;
}

inline void reply_keys(const std::vector<std::string>& keys, resp::Writer& reply) {
  reply.array(keys.size());
  for (const std::string& key : keys) reply.bulk(key);
}

// Matches keys against the glob pattern of KEYS or SCAN. To stop extremely slow patterns, the
// filter limits the total number of matching steps. Each key raises the limit, so an ordinary
// pattern never reaches it.
class KeyPatternFilter {
 public:
  explicit KeyPatternFilter(std::string_view pattern) : pattern_(pattern) {}

  [[nodiscard]] bool matches(std::string_view key) {
    glob_matcher_.raise_step_limit(kGlobStepsPerKey + kGlobStepsPerByte * key.size());
    return glob_matcher_.matches(pattern_, key);
  }
  [[nodiscard]] bool is_pattern_too_slow() const { return glob_matcher_.is_over_step_limit(); }

 private:
  static constexpr std::uint64_t kGlobStepsPerKey = 256;
  // The extra pattern-matching work that is allowed for each byte of a key.
  static constexpr std::uint64_t kGlobStepsPerByte = 32;

  std::string_view pattern_;
  GlobMatcher glob_matcher_{16 * GlobMatcher::kMaxStepsOnEventLoop};
};

// Limits on one SCAN reply. COUNT is only a hint, so a larger COUNT is silently reduced.
inline constexpr std::uint64_t kMaxScanCountOption = 100'000;
inline constexpr std::size_t kMaxScanReplyBytes = 8 << 20;

struct ScanOptions {
  std::uint64_t cursor = 0;
  std::uint64_t count = 10;
  KeyPatternFilter pattern_filter{"*"};
  std::optional<ValueType> type = {};
  bool has_unknown_type = false;  // TYPE names a type that Seshat does not have

  [[nodiscard]] bool matches_key(std::string_view key) {
    return !has_unknown_type && pattern_filter.matches(key);
  }
};

// Parses the cursor and the options of SCAN. On failure, writes an error reply and returns false.
inline bool parse_scan_arguments(const ReadCall& call, resp::Writer& reply, ScanOptions& options) {
  const auto cursor = arguments::parse_scan_cursor(reply, call.args[1]);
  if (!cursor) return false;
  options.cursor = *cursor;
  for (std::size_t i = 2; i < call.args.size(); i += 2) {
    const bool has_option_value = i + 1 < call.args.size();
    if (has_option_value && equals_ignoring_case(call.args[i], "count")) {
      const auto count = resp::parse_integer(call.args[i + 1]);
      if (!count || *count < 1) {
        reply.error(count ? kSyntaxError : kNotAnIntegerError);
        return false;
      }
      options.count = std::min(static_cast<std::uint64_t>(*count), kMaxScanCountOption);
    } else if (has_option_value && equals_ignoring_case(call.args[i], "match")) {
      options.pattern_filter = KeyPatternFilter(call.args[i + 1]);
    } else if (has_option_value && equals_ignoring_case(call.args[i], "type")) {
      options.type = parse_value_type(call.args[i + 1]);
      options.has_unknown_type = !options.type;
    } else {
      reply.error(arguments::invalid_scan_option_error(call.args[i]));
      return false;
    }
  }
  return true;
}

// The result of one SCAN call.
struct ScanPage {
  // Holds the request's cursor before the scan, and the cursor for the reply afterwards.
  std::uint64_t cursor;
  std::vector<std::string> keys;
};

// Collects the keys for one SCAN reply in `page`, until COUNT keys were examined or the reply is
// full. Keys that share a slot and a hash prefix form a bucket, and are returned together. If the
// first bucket is too large for that, sets `must_split_bucket` and adds no keys. The caller must
// then use scan_bucket_part().
inline Lookup scan_whole_buckets(const ReadCall& call, ScanOptions& options, ScanPage& page,
                                 bool& must_split_bucket) {
  std::uint64_t bucket_index = kScanBucketCount;  // the current bucket; kScanBucketCount: none yet
  std::uint64_t bucket_key_count = 0;             // number of keys examined in the current bucket
  std::uint64_t earlier_buckets_key_count = 0;
  std::size_t earlier_buckets_match_count = 0;
  std::size_t reply_bytes = 0;
  const std::uint64_t start_position = decode_cursor(std::exchange(page.cursor, 0)).scan_position;
  return for_each_key_in_range(
      call, start_position, kEndScanPosition,
      [&](std::uint64_t position, std::string_view key, bool is_eligible) {
        if (const std::uint64_t key_bucket_index = position / kPositionsPerBucket;
            key_bucket_index != bucket_index) {
          bucket_index = key_bucket_index;
          earlier_buckets_key_count += std::exchange(bucket_key_count, 0);
          earlier_buckets_match_count = page.keys.size();
        }
        const bool is_bucket_too_large = ++bucket_key_count > kMaxUnsplitBucketKeys;
        if (is_bucket_too_large || earlier_buckets_key_count >= options.count ||
            (bucket_key_count == 1 && reply_bytes > kMaxScanReplyBytes)) {
          page.keys.resize(earlier_buckets_match_count);
          page.cursor = encode_cursor(bucket_index, 0);
          must_split_bucket = is_bucket_too_large && earlier_buckets_key_count == 0;
          return false;
        }
        if (is_eligible && options.matches_key(key))
          reply_bytes += page.keys.emplace_back(key).size();
        return true;
      },
      options.type);
}

// Fills `page` with one part of a bucket that is too large for one SCAN reply. Each call reads the
// whole bucket and keeps only the keys of the cursor's part.
inline Lookup scan_bucket_part(const ReadCall& call, ScanOptions& options, ScanPage& page) {
  const DecodedCursor decoded_cursor = decode_cursor(page.cursor);
  const std::uint64_t bucket_index = decoded_cursor.bucket_index();
  const bool is_last_part = decoded_cursor.part_index + 1 == kPartsPerBucket;
  page.cursor = is_last_part ? encode_cursor(bucket_index + 1, 0)
                             : encode_cursor(bucket_index, decoded_cursor.part_index + 1);
  return for_each_key_in_range(
      call, bucket_index * kPositionsPerBucket, (bucket_index + 1) * kPositionsPerBucket,
      [&](std::uint64_t, std::string_view key, bool is_eligible) {
        if (is_eligible && bucket_part_of_key(key) == decoded_cursor.part_index &&
            options.matches_key(key)) {
          page.keys.emplace_back(key);
        }
        return true;
      },
      options.type);
}

// Parses the slot argument of CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT.
// On failure, writes an error reply and returns nullopt.
inline std::optional<std::uint64_t> parse_slot(std::string_view text, resp::Writer& reply) {
  const auto slot = resp::parse_integer(text);
  if (slot && *slot >= 0 && *slot < kSlotCount) return static_cast<std::uint64_t>(*slot);
  reply.error(slot ? "ERR Invalid slot" : kNotAnIntegerError);
  return std::nullopt;
}

inline Lookup keys(const ReadCall& call, resp::Writer& reply) {
  std::vector<std::string> matching_keys;
  std::size_t buffered_bytes = 0;
  KeyPatternFilter pattern_filter(call.args[1]);
  const auto collect_key = [&](std::uint64_t, std::string_view key, bool is_eligible) {
    if (!is_eligible || !pattern_filter.matches(key)) return !pattern_filter.is_pattern_too_slow();
    matching_keys.emplace_back(key);
    buffered_bytes += key.size() + sizeof(std::string);
    return buffered_bytes <= call.budget.max_memory_bytes;
  };
  const Lookup lookup = for_each_key_in_range(call, 0, kEndScanPosition, collect_key);
  if (lookup != Lookup::kFound) return lookup;
  if (pattern_filter.is_pattern_too_slow()) {
    reply.error(kPatternTooSlowError);
  } else if (buffered_bytes > call.budget.max_memory_bytes) {
    reply.error("ERR reply too large: ask for fewer keys, or use SCAN");
  } else {
    reply_keys(matching_keys, reply);
  }
  return lookup;
}

// Implements SCAN. A cursor is valid on every replica, because it is a position in the key order.
// It stays valid while keys are added and removed. As in Redis, a key may be returned twice.
inline Lookup scan(const ReadCall& call, resp::Writer& reply) {
  ScanOptions options;
  if (!parse_scan_arguments(call, reply, options)) return Lookup::kFound;
  ScanPage page{options.cursor, {}};
  bool must_split_bucket = decode_cursor(options.cursor).part_index > 0;
  Lookup lookup = Lookup::kFound;
  if (!must_split_bucket) lookup = scan_whole_buckets(call, options, page, must_split_bucket);
  if (must_split_bucket && lookup == Lookup::kFound) lookup = scan_bucket_part(call, options, page);
  if (lookup != Lookup::kFound) return lookup;
  if (options.pattern_filter.is_pattern_too_slow()) {
    reply.error(kPatternTooSlowError);
    return lookup;
  }
  reply.array(2);
  reply.bulk(std::to_string(page.cursor));
  reply_keys(page.keys, reply);
  return lookup;
}

// Implements RANDOMKEY: picks a random position in the scan order and replies with the next key.
// The search wraps around at the end of the database.
inline Lookup randomkey(const ReadCall& call, resp::Writer& reply) {
  thread_local std::mt19937_64 random_generator{std::random_device{}()};
  const std::uint64_t start_position =
      (call.random_seed != 0 ? call.random_seed : random_generator()) %
      (std::uint64_t{kSlotCount} << kKeyHashBits);
  std::optional<std::string> random_key;
  const auto take_first_existing_key = [&](std::uint64_t, std::string_view key, bool is_eligible) {
    if (is_eligible) random_key = std::string(key);
    return !is_eligible;
  };
  Lookup lookup =
      for_each_key_in_range(call, start_position, kEndScanPosition, take_first_existing_key);
  if (lookup == Lookup::kFound && !random_key) {
    lookup = for_each_key_in_range(call, 0, start_position, take_first_existing_key);
  }
  if (lookup != Lookup::kFound) return lookup;
  if (random_key) {
    reply.bulk(*random_key);
  } else {
    reply.null();
  }
  return lookup;
}

[[nodiscard]] inline Lookup count_keys_in_slot(const ReadCall& call, resp::Writer& reply) {
  const auto slot = parse_slot(call.args[2], reply);
  if (!slot) return Lookup::kFound;
  std::int64_t key_count = 0;
  const Lookup lookup = for_each_key_in_range(
      call, *slot << 48, (*slot + 1) << 48, [&](std::uint64_t, std::string_view, bool is_eligible) {
        key_count += is_eligible ? 1 : 0;
        return true;
      });
  if (lookup == Lookup::kFound) reply.integer(key_count);
  return lookup;
}

[[nodiscard]] inline Lookup get_keys_in_slot(const ReadCall& call, resp::Writer& reply) {
  const auto slot = parse_slot(call.args[2], reply);
  if (!slot) return Lookup::kFound;
  const auto max_keys = resp::parse_integer(call.args[3]);
  if (!max_keys || *max_keys < 0) {
    reply.error(max_keys ? "ERR Invalid number of keys" : kNotAnIntegerError);
    return Lookup::kFound;
  }
  std::vector<std::string> slot_keys;
  const Lookup lookup =
      for_each_key_in_range(call, *slot << 48, (*slot + 1) << 48,
                            [&](std::uint64_t, std::string_view key, bool is_eligible) {
                              if (slot_keys.size() >= static_cast<std::uint64_t>(*max_keys))
                                return false;
                              if (is_eligible) slot_keys.emplace_back(key);
                              return true;
                            });
  if (lookup == Lookup::kFound) reply_keys(slot_keys, reply);
  return lookup;
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kScanCommands = with_default_docs_group("generic", std::to_array<Command>({
    {.name = "keys", .read = &keys, .arity = 2, .flags = kReadOnly | kDangerous,
     .since = "1.0.0", .complexity = "O(N) where N is the number of keys",
     .summary = "Lists the keys that match a pattern", .syntax = "pattern",
     .kind = CommandKind::kScan, .access_scope = AccessScope::kDatabase,
     .reply_merge_policy = ReplyMergePolicy::kConcatenate},
    {.name = "randomkey", .read = &randomkey, .arity = 1, .flags = kReadOnly,
     .since = "1.0.0", .complexity = "O(1)", .summary = "Returns a random key",
     .kind = CommandKind::kScan, .access_scope = AccessScope::kDatabase,
     .reply_merge_policy = ReplyMergePolicy::kRandom},
    {.name = "scan", .read = &scan, .arity = -2, .flags = kReadOnly, .since = "2.8.0",
     .complexity = "O(1) for each call", .summary = "Lists keys in several steps",
     .syntax = "cursor [MATCH pattern] [COUNT count] [TYPE@6.0.0 type]",
     .kind = CommandKind::kScan, .access_scope = AccessScope::kDatabase,
     .reply_merge_policy = ReplyMergePolicy::kCursor},
}));
// clang-format on

}  // namespace seshat::key_commands

#endif  // SESHAT_KV_COMMANDS_SCAN_HPP
