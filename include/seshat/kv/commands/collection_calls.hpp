// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/collection_calls.hpp - how commands read and change hashes, lists, sets,
// sorted sets and streams.
//
//   read    answer_from_collections(call, reply, [&](CollectionReader& in) {
//             Hash* hash = in.open<ValueType::kHash>(call.args[1]);            null: no such key
//             reply.integer(hash != nullptr ? hash->size() : 0);
//           });
//
//   write   WritableCollection<ValueType::kHash> hash(call, call.args[1]);
//           if (hash.failed_to_open()) return;                                 wrong type
//           hash->put(field, value);
//           hash.save();
//
// Threads:    reads run on any thread that may use ReadCall::rows; writes run on the apply thread.
#ifndef SESHAT_KV_COMMANDS_COLLECTION_CALLS_HPP
#define SESHAT_KV_COMMANDS_COLLECTION_CALLS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/base/random.hpp"
#include "seshat/collections/collection.hpp"
#include "seshat/collections/hash.hpp"
#include "seshat/collections/sorted_set.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/encodings.hpp"
#include "seshat/kv/commands/string_calls.hpp"

namespace seshat {

using arguments::kWrongTypeError;
using collections::Collection;
using collections::Direction;
using collections::Element;
using collections::Hash;
using collections::SortedSet;

namespace collection_calls_detail {

inline Collection& underlying_collection(Collection& contents) { return contents; }
inline Collection& underlying_collection(Hash& contents) { return contents.collection(); }
inline Collection& underlying_collection(SortedSet& contents) { return contents.collection(); }
inline Collection& underlying_collection(collections::Stream& contents) {
  return contents.collection();
}

// Returns whether the collection's key should exist. Only a stream keeps its key when it is empty.
template <class Contents>
bool should_keep_key(const Contents& contents) {
  return !contents.empty();
}

inline bool should_keep_key(const collections::Stream& /*contents*/) { return true; }

}  // namespace collection_calls_detail

template <ValueType kType>
using CollectionOf = std::conditional_t<
    kType == ValueType::kSortedSet, SortedSet,
    std::conditional_t<kType == ValueType::kStream, collections::Stream,
                       std::conditional_t<kType == ValueType::kHash, Hash, Collection>>>;

// The memory overhead that is charged for each element that a command keeps in memory.
inline constexpr std::uint64_t kElementOverheadBytes = 64;

// ---- Reading ------------------------------------------------------------------------------------

// Opens the collections that one read command uses, and tracks the command's work.
class CollectionReader {
 public:
  CollectionReader(const ReadCall& call, const resp::Writer& reply)
      : call_(call), reply_(reply), reply_start_offset_(reply.size()) {}

  [[nodiscard]] ClusterVersion cluster_version() const { return call_.cluster_version; }

  // Opens the collection at `key`. The result lives as long as the reader. Returns null if the key
  // is absent, has another type, or can't be read. In the last two cases, the reply is discarded.
  template <ValueType kType>
  [[nodiscard]] CollectionOf<kType>* open(std::string_view key);
  // Returns the type of `key`, or nullopt if the key is absent or unreadable.
  [[nodiscard]] std::optional<ValueType> type_of(std::string_view key) {
    StoredValue value;
    const Lookup lookup = read_status_ == Lookup::kFound ? call_.get(key, value) : read_status_;
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) read_status_ = lookup;
    if (read_status_ == Lookup::kFound) add_opened_key({std::string(key)});
    return lookup == Lookup::kFound ? std::optional(value.type) : std::nullopt;
  }
  // Returns the string at `key`, or nullopt if the key holds no string or can't be read.
  [[nodiscard]] std::optional<std::string> read_string(std::string_view key) {
    StoredValue value;
    const Lookup lookup = read_status_ == Lookup::kFound ? call_.get(key, value) : read_status_;
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) read_status_ = lookup;
    if (read_status_ != Lookup::kFound) return std::nullopt;
    add_opened_key({std::string(key)});
    if (lookup != Lookup::kFound || !is_string(value.type)) return std::nullopt;
    if (value.type == ValueType::kPagedString)
      read_status_ = string_calls_detail::read_paged_string(call_, key, value);
    return read_status_ == Lookup::kFound ? std::optional(std::string(value.data)) : std::nullopt;
  }
  // Returns whether the reply and the buffered elements each fit in the memory limit. If not, the
  // reply is discarded, and the command should end.
  [[nodiscard]] bool is_within_memory_limit() const {
    const std::uint64_t max_bytes = call_.budget.max_memory_bytes;
    return buffered_bytes_ <= max_bytes && reply_.size() - reply_start_offset_ <= max_bytes;
  }
  // Counts an element that the command keeps in a temporary buffer against the request's memory and
  // work limits. Returns false if a limit is exceeded.
  [[nodiscard]] bool charge_buffered_element(std::size_t size_bytes) {
    buffered_bytes_ += size_bytes + kElementOverheadBytes;
    return charge_work(collections::kWorkPerElementSort) && is_within_memory_limit();
  }
  // Charges the work of storing, comparing or looking up one element. Returns false if the work
  // limit is exceeded: the reply is then discarded, and the command should end.
  [[nodiscard]] bool charge_lookup_work() { return charge_work(kWorkPerLookup); }

  // Call this function before work that takes more than about a millisecond. Returns false if the
  // current thread must not be delayed that long. The command should then return, and will be run
  // again on another thread.
  [[nodiscard]] bool try_begin_long_work() {
    if (call_.budget.must_finish_quickly && read_status_ == Lookup::kFound)
      read_status_ = Lookup::kNotInMemory;
    return !call_.budget.must_finish_quickly;
  }

  // Counts the cost of reading `bytes` bytes against the work limit of the command, and of its
  // transaction or script. Returns false if the work limit is exceeded.
  [[nodiscard]] bool charge_read_bytes(std::uint64_t bytes) {
    call_.scratch.read_bytes += bytes;
    return charge_work(bytes);
  }

  // ---- For answer_from_collections()
  // Returns kFound if the reply can be used. Any other result says why the read failed.
  [[nodiscard]] Lookup finish();
  [[nodiscard]] bool found_wrong_type_key() const { return found_wrong_type_key_; }

 private:
  // Charges `work_units` to the request's work budget. Returns false if the budget is exceeded.
  [[nodiscard]] bool charge_work(std::uint64_t work_units) {
    const bool may_continue = call_.rows.try_charge_work(work_units);
    if (!may_continue && read_status_ == Lookup::kFound) read_status_ = Lookup::kNotInMemory;
    return may_continue;
  }
  // A key that the command has read, and its collection if the command has opened that.
  struct OpenedKey {
    std::string key;
    std::shared_ptr<void> collection_keepalive = nullptr;
    Collection* collection = nullptr;
  };
  // A command often asks for a key's type and then opens the key. That counts as one key.
  void add_opened_key(OpenedKey opened) {
    if (!opened_keys_.empty() && opened_keys_.back().collection_keepalive == nullptr &&
        opened_keys_.back().key == opened.key)
      opened_keys_.pop_back();
    opened_keys_.push_back(std::move(opened));
  }
  // Opens the collection stored in `value`, and adds `key` to `opened_keys_`.
  template <ValueType kType>
  CollectionOf<kType>* open_stored_collection(std::string_view key, const StoredValue& value);
  // Opens a hash whose fields can expire, and adds the collection of their times to `opened_keys_`.
  [[nodiscard]] std::shared_ptr<Hash> open_hash_with_expiring_fields(std::string_view key,
                                                                     const StoredValue& value) {
    const ExpiryCheckTimes expiry_check_times = call_.expiry_check_times();
    // Compare the fields' expiry times with the state machine's clock, or with the time of the
    // hash's last write if that is later. During an import, both `expiry_check_times` are 0, and
    // nothing expires.
    const std::uint64_t now_ms =
        expiry_check_times.leader_time_ms == 0 && expiry_check_times.applied_time_ms == 0
            ? 0
            : std::max(expiry_check_times.applied_time_ms, value.written_at_ms);
    auto hash = std::make_shared<Hash>(call_.rows, value.data, now_ms);
    hash->enable_live_field_search();
    const bool may_have_expired_fields =
        !expiry_check_times.is_applied_time_fresh &&
        field_expiry_times(value).first_expiry_ms <= expiry_check_times.leader_time_ms;
    if (may_have_expired_fields && hash->has_field_expiring_by(expiry_check_times.leader_time_ms))
      read_status_ = Lookup::kExpiryPending;
    opened_keys_.push_back({std::string(key), hash, hash->expiry_collection()});
    return hash;
  }
  // See ReadCall::must_repeat_lookups().
  [[nodiscard]] Lookup repeat_lookups() const {
    const std::pair counts(call_.scratch.hits, call_.scratch.misses);
    Lookup lookup = Lookup::kFound;
    for (const OpenedKey& opened : opened_keys_) {
      StoredValue value;
      if (lookup == Lookup::kFound)
        lookup = call_.treat_absent_as_found(call_.get(opened.key, value));
    }
    std::tie(call_.scratch.hits, call_.scratch.misses) = counts;
    return lookup;
  }

  const ReadCall& call_;
  const resp::Writer& reply_;
  const std::size_t reply_start_offset_;
  std::vector<OpenedKey> opened_keys_;
  Lookup read_status_ = Lookup::kFound;
  // The memory used by elements that the command holds outside its reply.
  std::uint64_t buffered_bytes_ = 0;
  bool found_wrong_type_key_ = false;
};

// Calls write_reply(CollectionReader&). Replaces its reply if a key has the wrong type, or if the
// reply is too large.
template <class WriteReply>
[[nodiscard]] Lookup answer_from_collections(const ReadCall& call, resp::Writer& reply,
                                             WriteReply write_reply);

// Replies with the size of a collection, for LLEN, HLEN, SCARD and ZCARD.
template <ValueType kType>
[[nodiscard]] Lookup reply_collection_size(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    auto* contents = in.open<kType>(call.args[1]);
    reply.integer(contents != nullptr ? static_cast<std::int64_t>(contents->size()) : 0);
  });
}

// Replies whether a collection contains an element, for HEXISTS and SISMEMBER.
template <ValueType kType>
[[nodiscard]] Lookup reply_contains_element(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    auto* contents = in.open<kType>(call.args[1]);
    reply.integer(contents != nullptr && contents->find(call.args[2]).found ? 1 : 0);
  });
}

// ---- Writing ------------------------------------------------------------------------------------

// Calls read(CollectionReader&), so that a write command can read other keys. Returns false if the
// read failed or found a wrong type; the command should then end.
template <class Read>
[[nodiscard]] bool read_collections_during_write(WriteCall& call, Read read);

// A collection that a write command has opened for modification. save() stores the changes.
template <ValueType kType>
class WritableCollection {
 public:
  // Opens the collection at `key`. If the key has another type, writes the WRONGTYPE error.
  WritableCollection(WriteCall& call, std::string_view key);
  // Selects the constructor that discards the key's old value, whatever its type. The new
  // collection starts empty and has no expiry time.
  struct DiscardOldValueTag {};
  WritableCollection(WriteCall& call, std::string_view key, DiscardOldValueTag)
      : call_(call), key_(key) {
    open({});
  }
  // Marks the current log entry as failed if a part of the collection could not be read. The check
  // is needed here because some commands never call save().
  ~WritableCollection() { verify_reads_or_mark_failed(); }
  WritableCollection(const WritableCollection&) = delete;
  WritableCollection& operator=(const WritableCollection&) = delete;

  // Returns whether the key could not be opened, for example because it holds another type.
  [[nodiscard]] bool failed_to_open() const { return contents_ == nullptr; }
  // Returns whether the key existed when it was opened.
  [[nodiscard]] bool key_existed() const { return key_existed_; }
  [[nodiscard]] CollectionOf<kType>& operator*() { return *contents_; }
  [[nodiscard]] CollectionOf<kType>* operator->() { return contents_.get(); }
  // Sets the key's expiry time; nullopt means that the key never expires. Without this call, the
  // key keeps its expiry time.
  void set_expiry_time_ms(std::optional<std::uint64_t> expires_at_ms) {
    expires_at_ms_ = expires_at_ms;
  }
  // Stores the changes. Deletes the key if the collection is empty, but keeps an empty stream.
  void save() {
    Collection& collection = collection_calls_detail::underlying_collection(*contents_);
    std::string encoded_collection;
    if constexpr (kType == ValueType::kStream) {
      encoded_collection = contents_->encoded();
      if (!contents_->should_wake_readers()) call_.keyspace->skip_next_stream_wakeup();
    } else if constexpr (kType == ValueType::kHash) {
      encoded_collection = contents_->encoded();
    } else {
      encoded_collection = collection.encoded();
    }
    if (!verify_reads_or_mark_failed()) return;
    if (collection_calls_detail::should_keep_key(*contents_)) {
      call_.keyspace->put(key_, encoded_collection, expires_at_ms_, kType);
    } else {
      if (!collection.empty()) call_.keyspace->add_to_feed({"DEL", key_});  // with expired fields
      (void)call_.keyspace->erase(key_);
    }
  }

 private:
  void open(std::string_view encoded_collection) {
    Batch& rows = call_.keyspace->rows();
    auto allocate_id = [this] { return call_.keyspace->new_collection_id(key_); };
    if constexpr (kType == ValueType::kSortedSet || kType == ValueType::kStream) {
      contents_ = std::make_unique<CollectionOf<kType>>(rows, encoded_collection, allocate_id);
    } else if constexpr (kType == ValueType::kHash) {
      contents_ = std::make_unique<Hash>(rows, encoded_collection,
                                         call_.keyspace->expiry_cutoff_ms(), allocate_id);
    } else {
      contents_ = std::make_unique<Collection>(rows, encoded_collection,
                                               collections::element_order_of(kType), allocate_id);
    }
  }
  // Returns whether all reads of the collection have succeeded. If not, marks the log entry as
  // failed.
  bool verify_reads_or_mark_failed() {
    if (contents_ == nullptr) return true;
    const bool failed = contents_->failed();
    if (failed) call_.keyspace->mark_read_failed();
    return !failed;
  }

  WriteCall& call_;
  const std::string key_;
  bool key_existed_ = false;
  std::optional<std::uint64_t> expires_at_ms_;
  std::unique_ptr<CollectionOf<kType>> contents_;
};

// Removes the named elements from a collection, for HDEL and SREM.
template <ValueType kType>
void erase_elements(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableCollection<kType> contents(call, call.args[1]);
  if (contents.failed_to_open()) return;
  const std::uint64_t erased_count = contents->erase_many(call.args.subspan(2));
  if (erased_count > 0) contents.save();
  call.reply.integer(static_cast<std::int64_t>(erased_count));
}

// ---- Random choice ------------------------------------------------------------------------------

// A random number generator (splitmix64). Equal seeds give equal numbers on every machine.
class RandomGenerator {
 public:
  explicit RandomGenerator(std::uint64_t seed) : state_(seed) {}
  explicit RandomGenerator(const ReadCall& call) : state_(call.random_seed) {
    thread_local std::mt19937_64 seed_generator{std::random_device{}()};
    if (state_ == 0) state_ = seed_generator();
  }
  // Returns a random number in [0, end).
  [[nodiscard]] std::uint64_t next_below(std::uint64_t end) { return splitmix64(state_) % end; }
  // Returns up to `count` distinct numbers below `end`, in ascending order. Floyd's algorithm needs
  // only one random number per result, however large `end` is.
  [[nodiscard]] std::vector<std::uint64_t> sample_distinct(std::uint64_t count, std::uint64_t end) {
    std::set<std::uint64_t> chosen_numbers;
    for (std::uint64_t max_candidate = end - std::min(count, end); max_candidate < end;
         ++max_candidate) {
      if (!chosen_numbers.insert(next_below(max_candidate + 1)).second)
        chosen_numbers.insert(max_candidate);
    }
    return {chosen_numbers.begin(), chosen_numbers.end()};
  }

 private:
  std::uint64_t state_;
};

// Parses and answers HRANDFIELD, SRANDMEMBER and ZRANDMEMBER.
struct RandomElementsRequest {
  // How many elements to pick. A negative count allows duplicates.
  std::optional<std::int64_t> count = {};
  bool with_values = false;

  // Parses the arguments. `with_values_keyword` is the name of the command's WITHVALUES or
  // WITHSCORES option. Pass "" for a command without such an option. On failure, writes an error
  // reply and returns false.
  [[nodiscard]] bool parse(const ReadCall& call, resp::Writer& reply,
                           std::string_view with_values_keyword);
  // Picks random elements of `contents`, and calls visit(element) to write each one to the reply.
  // `contents` may be null.
  template <class Elements, class Visit>
  void reply_with_elements(const ReadCall& call, resp::Writer& reply, CollectionReader& in,
                           Elements* contents, Visit visit) const;
};

// ---- Scans --------------------------------------------------------------------------------------

// Answers HSCAN, SSCAN or ZSCAN. Calls scan_step(contents, scan_options, matches), which appends to
// `matches` and returns the next cursor.
template <ValueType kType, class ScanStep>
[[nodiscard]] Lookup reply_to_element_scan(const ReadCall& call, resp::Writer& reply,
                                           ScanStep scan_step);

// =================================================================================================
// Bodies
// =================================================================================================

template <ValueType kType>
CollectionOf<kType>* CollectionReader::open_stored_collection(std::string_view key,
                                                              const StoredValue& value) {
  std::shared_ptr<CollectionOf<kType>> contents;
  if constexpr (kType == ValueType::kSortedSet || kType == ValueType::kStream) {
    contents = std::make_shared<CollectionOf<kType>>(call_.rows, value.data);
  } else if constexpr (kType == ValueType::kHash) {
    contents = has_field_expiry_times(value) ? open_hash_with_expiring_fields(key, value)
                                             : std::make_shared<Hash>(call_.rows, value.data, 0);
  } else {
    contents =
        std::make_shared<Collection>(call_.rows, value.data, collections::element_order_of(kType));
  }
  Collection* collection = &collection_calls_detail::underlying_collection(*contents);
  add_opened_key({std::string(key), contents, collection});
  // Even small collections count against the memory limit, because one command can open a million
  // of them.
  if (opened_keys_.size() > 1 && collection->is_packed()) {
    (void)charge_buffered_element(value.data.size() + collection->size() * kElementOverheadBytes);
  }
  return contents.get();
}

template <ValueType kType>
CollectionOf<kType>* CollectionReader::open(std::string_view key) {
  if (read_status_ != Lookup::kFound) return nullptr;
  StoredValue value;
  const Lookup lookup = call_.get(key, value);
  if (lookup == Lookup::kAbsent) {
    add_opened_key({std::string(key)});
    return nullptr;
  }
  if (lookup != Lookup::kFound) read_status_ = lookup;
  found_wrong_type_key_ =
      found_wrong_type_key_ || (lookup == Lookup::kFound && value.type != kType);
  if (lookup != Lookup::kFound || value.type != kType) return nullptr;
  return open_stored_collection<kType>(key, value);
}

inline Lookup CollectionReader::finish() {
  bool has_paged_collection = false;
  for (const OpenedKey& opened : opened_keys_) {
    if (opened.collection == nullptr) continue;
    has_paged_collection = has_paged_collection || !opened.collection->is_packed();
    call_.scratch.read_bytes += opened.collection->bytes_read();
    if (read_status_ == Lookup::kFound) read_status_ = opened.collection->read_status();
  }
  const bool has_read_several_rows = has_paged_collection || opened_keys_.size() > 1;
  if (read_status_ == Lookup::kFound && has_read_several_rows && call_.must_repeat_lookups())
    return repeat_lookups();
  return read_status_;
}

template <class WriteReply>
Lookup answer_from_collections(const ReadCall& call, resp::Writer& reply, WriteReply write_reply) {
  const std::size_t reply_start_offset = reply.size();
  CollectionReader in(call, reply);
  write_reply(in);
  const Lookup lookup = in.finish();
  if (lookup == Lookup::kFound && in.is_within_memory_limit() && !in.found_wrong_type_key())
    return lookup;
  reply.cut_back(reply_start_offset);
  if (lookup != Lookup::kFound) return lookup;
  if (in.found_wrong_type_key()) {
    reply.error(kWrongTypeError);
  } else {
    call.scratch.is_budget_exceeded = true;
    reply.error("ERR reply too large: ask for fewer elements at once");
  }
  return Lookup::kFound;
}

// ---- Writing

template <class Read>
bool read_collections_during_write(WriteCall& call, Read read) {
  ReadScratch scratch;
  const ExpiryCheckTimes expiry_check_times{call.keyspace->expiry_cutoff_ms(),
                                            call.keyspace->expiry_cutoff_ms()};
  ReadCall read_call{call.keyspace->read_only_rows(), call.args, 0, scratch, expiry_check_times};
  read_call.first_key_position = kNoKeyPosition;
  read_call.cluster_version = call.keyspace->cluster_version();
  read_call.database = call.keyspace->selected_database();
  read_call.database_storage_number = call.keyspace->database_storage_number();
  read_call.budget = call.keyspace->rows().budget();
  CollectionReader in(read_call, call.reply);
  const std::size_t reply_start_offset = call.reply.size();
  read(in);
  const Lookup lookup = in.finish();
  if (!in.is_within_memory_limit()) call.keyspace->rows().mark_over_budget();
  if (lookup != Lookup::kFound || !in.is_within_memory_limit()) {
    call.keyspace->mark_read_failed();
    return false;
  }
  if (!in.found_wrong_type_key()) return true;
  call.reply.cut_back(reply_start_offset);
  call.reply.error(kWrongTypeError);
  return false;
}

template <ValueType kType>
WritableCollection<kType>::WritableCollection(WriteCall& call, std::string_view key)
    : call_(call), key_(key) {
  const StoredValue* value = call.keyspace->get(key);
  key_existed_ = value != nullptr;
  if (key_existed_ && value->type != kType) {
    call.reply.error(kWrongTypeError);
    return;
  }
  if (key_existed_) expires_at_ms_ = value->expires_at_ms;
  open(key_existed_ ? value->data : std::string_view());
}

// ---- Random choice

inline bool RandomElementsRequest::parse(const ReadCall& call, resp::Writer& reply,
                                         std::string_view with_values_keyword) {
  if (call.args.size() < 3) return true;
  count = arguments::parse_signed_count(reply, call.args[2]);
  if (!count) return false;
  with_values = call.args.size() == 4 && !with_values_keyword.empty() &&
                equals_ignoring_case(call.args[3], with_values_keyword);
  if (call.args.size() > (with_values ? 4U : 3U)) {
    reply.error(arguments::kSyntaxError);
    return false;
  }
  if (with_values && (*count < -arguments::kMaxInt64 / 2 || *count > arguments::kMaxInt64 / 2)) {
    reply.error("ERR value is out of range");
    return false;
  }
  return true;
}

template <class Elements, class Visit>
void RandomElementsRequest::reply_with_elements(const ReadCall& call, resp::Writer& reply,
                                                CollectionReader& in, Elements* contents,
                                                Visit visit) const {
  if (contents == nullptr || contents->empty()) return count ? reply.array(0) : reply.null();
  RandomGenerator random(call);
  const std::uint64_t size = contents->size();
  const auto reply_elements_from_rank = [&](std::uint64_t first_rank,
                                            std::uint64_t element_count = 1) {
    return contents->visit(first_rank, element_count, Direction::kForward,
                           [&](const Element& element) {
                             if (with_values && reply.protocol() == resp::Protocol::kResp3)
                               reply.array(2);
                             visit(element);
                             return in.is_within_memory_limit();
                           }) &&
           in.is_within_memory_limit();
  };
  if (!count) {
    (void)reply_elements_from_rank(random.next_below(size));
    return;
  }
  const bool allows_duplicates = *count < 0;
  const auto requested_count = static_cast<std::uint64_t>(allows_duplicates ? -*count : *count);
  const std::uint64_t result_count =
      allows_duplicates ? requested_count : std::min(requested_count, size);
  const bool returns_all = !allows_duplicates && result_count == size;
  if (!allows_duplicates && !returns_all &&
      !in.charge_buffered_element(result_count * kElementOverheadBytes))
    return;
  const bool flattens_pairs = with_values && reply.protocol() == resp::Protocol::kResp2;
  reply.array(static_cast<std::size_t>(flattens_pairs ? 2 * result_count : result_count));
  if (allows_duplicates) {
    for (std::uint64_t i = 0; i < result_count && reply_elements_from_rank(random.next_below(size));
         ++i) {
    }
    return;
  }
  if (returns_all) return (void)reply_elements_from_rank(0, size);
  for (const std::uint64_t rank : random.sample_distinct(result_count, size)) {
    if (!reply_elements_from_rank(rank)) return;
  }
}

// Answers HSCAN, SSCAN or ZSCAN. As in Redis, invalid options are ignored if the key is absent.
template <ValueType kType, class ScanStep>
Lookup reply_to_element_scan(const ReadCall& call, resp::Writer& reply, ScanStep scan_step) {
  const auto cursor = arguments::parse_scan_cursor(reply, call.args[2]);
  if (!cursor) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    auto* contents = in.open<kType>(call.args[1]);
    std::vector<std::string> matches;
    std::uint64_t next_cursor = 0;
    if (contents != nullptr) {
      arguments::ElementScanOptions scan_options{*cursor};
      if (!arguments::parse_scan_options(reply, call.args.subspan(3), scan_options,
                                         kType == ValueType::kHash))
        return;
      scan_options.glob = GlobMatcher((call.budget.must_finish_quickly ? 1 : 64) *
                                      GlobMatcher::kMaxStepsOnEventLoop);
      next_cursor = scan_step(*contents, scan_options, matches);
      if (!in.charge_read_bytes(2 * scan_options.glob.steps_used())) return;
      if (scan_options.glob.is_over_step_limit()) {
        if (in.try_begin_long_work()) reply.error(kPatternTooSlowError);
        return;
      }
    }
    reply.array(2);
    reply.bulk(std::to_string(next_cursor));
    reply.array(matches.size());
    for (const std::string& element : matches) reply.bulk(element);
  });
}

}  // namespace seshat

#endif  // SESHAT_KV_COMMANDS_COLLECTION_CALLS_HPP
