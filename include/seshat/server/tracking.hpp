// SPDX-License-Identifier: Apache-2.0
// seshat/server/tracking.hpp - which clients cache which keys (CLIENT TRACKING).
//
//   GET k                                track_key()         k ──> clients 7, 9
//   a log entry changes k                invalidate_keys()   visit([k], [7, 9])
//   CLIENT TRACKING ON BCAST PREFIX a:   add_prefix()        a: ──> client 8
//   a log entry changes a:1 and a:2      invalidate_keys()   visit([a:1, a:2], [8])
//
// Tracking of a key starts before the key is read, and ends when an invalidation is sent. The
// invalidation waits for the replies to reads in flight (server/reply_queue.hpp). If a reply with
// the old value arrived after the invalidation, the client would keep that value in its cache.
// Reads within transactions are covered too, even if another node executes them.
//
// Memory:  the tracked keys use at most kDefaultMaxMemoryBytes. Beyond that, keys are evicted, and
//          the clients that cache them get invalidations.
// Threads: one at a time (the event loop).
// Needs:   format/records.hpp, kv/applied_reports.hpp, resp.hpp. No other part of the server.
#ifndef SESHAT_SERVER_TRACKING_HPP
#define SESHAT_SERVER_TRACKING_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <iterator>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/hash.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/raft.hpp"
#include "seshat/resp.hpp"

namespace seshat {

// The CLIENT TRACKING options of one client, owned by the client's session.
struct ClientTracking {
  static constexpr std::size_t kMaxPrefixes = 1024;

  enum class Mode : std::uint8_t {
    kOff,
    kReads,      // tracks the keys that the client reads
    kOptIn,      // tracks a read only after CLIENT CACHING YES
    kOptOut,     // tracks a read except after CLIENT CACHING NO
    kBroadcast,  // tracks all keys with the client's prefixes, read or not
  };

  [[nodiscard]] bool is_on() const { return mode != Mode::kOff; }
  // Returns whether the client may cache what its next request reads.
  [[nodiscard]] bool can_cache_next_read() const {
    return is_on() && (mode != Mode::kOptIn || is_after_caching_command) &&
           (mode != Mode::kOptOut || !is_after_caching_command);
  }
  // Returns whether the server must remember the keys that the client's next request reads.
  [[nodiscard]] bool should_track_read_keys() const {
    return mode != Mode::kBroadcast && can_cache_next_read();
  }
  // Ends the effect of CLIENT CACHING, which covers the next command or a whole transaction.
  // `command_name` is the command that has just finished.
  void on_command_finished(std::string_view command_name, bool is_in_transaction) {
    is_after_caching_command =
        is_after_caching_command && (is_in_transaction || command_name.starts_with("client|"));
  }

  Mode mode = Mode::kOff;
  bool skips_own_writes = false;          // NOLOOP: no invalidations for the client's own writes
  bool is_after_caching_command = false;  // the last request was CLIENT CACHING
  std::uint64_t redirect_client_id = 0;   // receiver of the invalidations; 0: no redirect
  bool is_redirect_broken = false;        // the redirect target has disconnected
  // The key prefixes that the client tracks in BCAST mode.
  std::set<std::string, std::less<>> prefixes;
  std::size_t memory_bytes = 0;  // estimated memory of `prefixes`
};

// Returns the redirect id for CLIENT GETREDIR and CLIENT INFO, or -1 if tracking is off.
[[nodiscard]] inline std::int64_t redirect_id_for_reply(const ClientTracking& tracking) {
  return tracking.is_on() ? static_cast<std::int64_t>(tracking.redirect_client_id) : -1;
}

// Keys to invalidate, each with the index of the log entry that changed it.
struct StaleKeys {
  std::vector<std::pair<std::string_view, Index>> keys;
  bool is_prefix_match = false;  // true: tracked by a BCAST prefix; false: tracked after a read
};

// Records which clients cache which keys, for CLIENT TRACKING.
class TrackedKeys {
 public:
  using ClientIds = std::vector<std::uint64_t>;

  explicit TrackedKeys(std::size_t max_memory_bytes = kDefaultMaxMemoryBytes)
      : max_memory_bytes_(max_memory_bytes) {}

  // ---- Clients
  // Updates the tables after a client has changed its tracking options.
  void update_client_options(std::uint64_t client_id, const ClientTracking& old_options,
                             const ClientTracking& new_options);
  // Turns tracking off for a client. Call this function before destroying any client.
  void disable_tracking(std::uint64_t client_id, ClientTracking& tracking) {
    update_client_options(client_id, std::exchange(tracking, {}), {});
  }
  // Returns the ids of the clients that have tracking on.
  [[nodiscard]] const std::set<std::uint64_t>& tracking_client_ids() const {
    return tracking_client_ids_;
  }

  // Whether a CLIENT TRACKING request is waiting for the shards to start reporting changed keys.
  // The request is retried in the next iteration of the event loop.
  bool awaits_key_change_reports = false;

  // ---- Keys
  // Records that `client_id` may have cached `key`.
  // The client gets an invalidation when the key changes.
  void track_key(std::uint64_t client_id, std::string_view key);
  // Invalidates changed keys. Calls visit(StaleKeys, ClientIds) for each changed key that is
  // tracked, and stops tracking it. Also calls `visit` for each matching BCAST prefix. `visit` must
  // not change this object. If all keys have changed, use untrack_all_keys() instead, and flush the
  // caches of all tracking clients.
  template <class Visit>
  void invalidate_keys(const ChangedKeys& changed_keys, Visit visit);
  // Stops tracking all keys, and records that any key may have changed.
  void untrack_all_keys() {
    all_keys_changed_epoch_ = ++change_epoch_;
    clients_by_key_.clear();
    memory_bytes_ = key_client_pair_count_ = 0;
  }
  // Evicts tracked keys until the table fits its memory limit. Calls visit(StaleKeys, ClientIds)
  // for each evicted key.
  template <class Visit>
  void evict_excess_keys(Visit visit);

  // ---- Scripts, whose keys are known only after the script has run
  // Returns how many batches of changed keys have been processed. The count is a logical clock.
  [[nodiscard]] std::uint64_t change_epoch() const { return change_epoch_; }
  // Tracks the keys that a script has read for `client_id`. If a key may have changed after the
  // script was submitted, marks the key as uncacheable instead. `keys` is nullopt if the keys are
  // unknown. `change_epoch_at_start` is the value of change_epoch() at submission.
  void track_script_reads(std::uint64_t client_id,
                          const std::optional<std::vector<std::string>>& keys,
                          std::uint64_t change_epoch_at_start) {
    if (!keys) {
      uncacheable_keys.emplace_back(client_id, std::nullopt);
      return;
    }
    for (const std::string& key : *keys) {
      if (std::max(all_keys_changed_epoch_, last_change_epoch_of(key)) <= change_epoch_at_start) {
        track_key(client_id, key);
      } else {
        uncacheable_keys.emplace_back(client_id, key);
      }
    }
  }
  // Keys that a client has read but must not cache, as pairs of client id and key. A nullopt key
  // stands for all keys. The client gets an invalidation directly after its reply.
  std::vector<std::pair<std::uint64_t, std::optional<std::string>>> uncacheable_keys;

  // ---- NOLOOP
  // Records that `client_id` wrote the log entry at `index`.
  void record_log_entry_writer(GroupId group, Index index, std::uint64_t client_id) {
    writer_by_log_entry_[{group, index}] = client_id;
  }
  // Returns whether `client_id` made the write in the log entry `index` of `group`.
  [[nodiscard]] bool did_client_write_log_entry(GroupId group, Index index,
                                                std::uint64_t client_id) const {
    const auto writer_entry = writer_by_log_entry_.find({group, index});
    return writer_entry != writer_by_log_entry_.end() && writer_entry->second == client_id;
  }
  // Forgets which clients wrote which log entries. Call it after sending the entries'
  // invalidations.
  void clear_log_entry_writers() { writer_by_log_entry_.clear(); }

  // Counts for INFO: tracked keys, (key, client) pairs, and BCAST prefixes.
  [[nodiscard]] std::size_t key_count() const { return clients_by_key_.size(); }
  [[nodiscard]] std::size_t key_client_pair_count() const { return key_client_pair_count_; }
  [[nodiscard]] std::size_t prefix_count() const { return clients_by_prefix_.size(); }

 private:
  // Maps each key or prefix to the clients that track it. It is not a hash table, because clients
  // could slow one down with colliding names.
  using ClientsByKeyOrPrefix = std::map<std::string, ClientIds, std::less<>>;

  // The default memory limit for the tracked keys.
  static constexpr std::size_t kDefaultMaxMemoryBytes = 32 << 20;
  static constexpr std::size_t kKeyOverheadBytes = 120;  // estimated memory overhead per key

  // Returns the change_epoch() at which `key` last changed. The result may be too high, because
  // keys in the same hash bucket share one value.
  [[nodiscard]] std::uint64_t& last_change_epoch_of(std::string_view key) {
    constexpr std::size_t kHashBuckets = 16'384;
    change_epoch_by_key_hash_.resize(kHashBuckets);
    return change_epoch_by_key_hash_[fnv1a(key) % kHashBuckets];
  }
  void add_prefix(std::uint64_t client_id, std::string_view prefix) {
    auto entry = clients_by_prefix_.find(prefix);
    if (entry == clients_by_prefix_.end()) {
      entry = clients_by_prefix_.emplace(std::string(prefix), ClientIds{}).first;
      ++prefix_count_by_length_[prefix.size()];
    }
    entry->second.push_back(client_id);
  }
  void remove_prefix(std::uint64_t client_id, std::string_view prefix) {
    const auto entry = clients_by_prefix_.find(prefix);
    if (entry == clients_by_prefix_.end()) return;
    std::erase(entry->second, client_id);
    if (!entry->second.empty()) return;
    const auto length_entry = prefix_count_by_length_.find(entry->first.size());
    if (--length_entry->second == 0) prefix_count_by_length_.erase(length_entry);
    clients_by_prefix_.erase(entry);
  }
  // Calls `visit` to invalidate `entry` for its clients, and stops tracking it. Returns an iterator
  // to the next key.
  template <class Visit>
  ClientsByKeyOrPrefix::iterator invalidate_key(ClientsByKeyOrPrefix::iterator entry, Index index,
                                                Visit& visit);
  template <class Visit>
  void visit_matching_prefixes(const ChangedKeys& changed_keys, Visit& visit) const;

  const std::size_t max_memory_bytes_;
  std::set<std::uint64_t> tracking_client_ids_;
  ClientsByKeyOrPrefix clients_by_key_;  // for each tracked key, the sorted ids of its clients
  std::size_t memory_bytes_ = 0;
  std::size_t key_client_pair_count_ = 0;
  std::string next_key_to_evict_;  // the key at which evict_excess_keys() continues
  ClientsByKeyOrPrefix clients_by_prefix_;
  std::map<std::size_t, std::size_t> prefix_count_by_length_;
  // The id of the client that wrote each log entry, for the NOLOOP option of CLIENT TRACKING.
  std::map<std::pair<GroupId, Index>, std::uint64_t> writer_by_log_entry_;
  // A logical clock that advances with each batch of changed keys.
  std::uint64_t change_epoch_ = 0;
  // The value of `change_epoch_` when all keys were last invalidated at once.
  std::uint64_t all_keys_changed_epoch_ = 0;
  // For each bucket of key hashes, the logical time of the last change to one of its keys.
  std::vector<std::uint64_t> change_epoch_by_key_hash_;
};

// How a client receives invalidations: as a RESP3 push, or as a RESP2 message on the channel
// __redis__:invalidate.
enum class InvalidationEncoding : std::uint8_t { kPush, kChannel };
inline constexpr std::string_view kInvalidationChannel = "__redis__:invalidate";
// Encodes an invalidation message for `keys`, or for all keys if `keys` is null.
[[nodiscard]] inline std::string encode_invalidation(const StaleKeys* keys,
                                                     InvalidationEncoding encoding) {
  std::string out;
  const bool is_push = encoding == InvalidationEncoding::kPush;
  resp::Writer writer(out, is_push ? resp::Protocol::kResp3 : resp::Protocol::kResp2);
  if (is_push) {
    writer.push(2);
    writer.bulk("invalidate");
  } else {
    writer.array(3);
    writer.bulk("message");
    writer.bulk(kInvalidationChannel);
  }
  if (keys == nullptr) {
    writer.null();
    return out;
  }
  writer.array(keys->keys.size());
  for (const auto& [key, index] : keys->keys) writer.bulk(key);
  return out;
}

// Adds BCAST prefixes to a client's options. Returns an empty string on success. On failure, adds
// nothing and returns the error.
[[nodiscard]] std::string try_add_bcast_prefixes(std::span<const std::string_view> prefixes,
                                                 ClientTracking& tracking);

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Clients ------------------------------------------------------------------------------------

inline void TrackedKeys::update_client_options(std::uint64_t client_id,
                                               const ClientTracking& old_options,
                                               const ClientTracking& new_options) {
  new_options.is_on() ? (void)tracking_client_ids_.insert(client_id)
                      : (void)tracking_client_ids_.erase(client_id);
  for (const std::string& prefix : old_options.prefixes) {
    if (!new_options.prefixes.contains(prefix)) remove_prefix(client_id, prefix);
  }
  for (const std::string& prefix : new_options.prefixes) {
    if (!old_options.prefixes.contains(prefix)) add_prefix(client_id, prefix);
  }
}

// ---- Tracking -----------------------------------------------------------------------------------

inline void TrackedKeys::track_key(std::uint64_t client_id, std::string_view key) {
  auto entry = clients_by_key_.find(key);
  if (entry == clients_by_key_.end()) {
    entry = clients_by_key_.emplace(std::string(key), ClientIds{}).first;
    memory_bytes_ += key.size() + kKeyOverheadBytes;
  }
  ClientIds& client_ids = entry->second;
  const auto insert_position = std::ranges::lower_bound(client_ids, client_id);
  if (insert_position != client_ids.end() && *insert_position == client_id) return;
  client_ids.insert(insert_position, client_id);
  memory_bytes_ += sizeof(client_id);
  ++key_client_pair_count_;
}

// ---- Invalidating -------------------------------------------------------------------------------

template <class Visit>
TrackedKeys::ClientsByKeyOrPrefix::iterator TrackedKeys::invalidate_key(
    ClientsByKeyOrPrefix::iterator entry, Index index, Visit& visit) {
  const StaleKeys stale_keys{{{entry->first, index}}};
  visit(stale_keys, std::as_const(entry->second));
  memory_bytes_ -=
      entry->first.size() + kKeyOverheadBytes + entry->second.size() * sizeof(std::uint64_t);
  key_client_pair_count_ -= entry->second.size();
  return clients_by_key_.erase(entry);
}

template <class Visit>
void TrackedKeys::invalidate_keys(const ChangedKeys& changed_keys, Visit visit) {
  ++change_epoch_;
  for (const auto& [key, index] : changed_keys.keys()) last_change_epoch_of(key) = change_epoch_;
  if (!clients_by_key_.empty()) {
    for (const auto& [key, index] : changed_keys.keys()) {
      const auto entry = clients_by_key_.find(key);
      if (entry != clients_by_key_.end()) (void)invalidate_key(entry, index, visit);
    }
  }
  if (!clients_by_prefix_.empty()) visit_matching_prefixes(changed_keys, visit);
}

// Calls `visit` for each prefix that matches changed keys. Iterates over the prefixes or over the
// keys, whichever takes fewer lookups.
template <class Visit>
void TrackedKeys::visit_matching_prefixes(const ChangedKeys& changed_keys, Visit& visit) const {
  if (clients_by_prefix_.size() <= changed_keys.keys().size() * prefix_count_by_length_.size()) {
    for (const auto& [prefix, client_ids] : clients_by_prefix_) {
      StaleKeys stale_keys{{}, true};
      auto entry = changed_keys.keys().lower_bound(prefix);
      for (; entry != changed_keys.keys().end() && entry->first.starts_with(prefix); ++entry) {
        stale_keys.keys.emplace_back(entry->first, entry->second);
      }
      if (!stale_keys.keys.empty()) visit(std::as_const(stale_keys), client_ids);
    }
    return;
  }
  std::map<const ClientsByKeyOrPrefix::value_type*, StaleKeys> stale_keys_by_prefix;
  for (const auto& [key, index] : changed_keys.keys()) {
    for (const auto& [prefix_length, count] : prefix_count_by_length_) {
      if (prefix_length > key.size()) break;
      const auto found = clients_by_prefix_.find(std::string_view(key).substr(0, prefix_length));
      if (found != clients_by_prefix_.end())
        stale_keys_by_prefix[&*found].keys.emplace_back(key, index);
    }
  }
  for (auto& [prefix_entry, stale_keys] : stale_keys_by_prefix) {
    stale_keys.is_prefix_match = true;
    visit(std::as_const(stale_keys), prefix_entry->second);
  }
}

// Evicts keys round-robin in alphabetical order, so that all keys are kept about equally long.
template <class Visit>
void TrackedKeys::evict_excess_keys(Visit visit) {
  while (memory_bytes_ > max_memory_bytes_) {
    auto entry = clients_by_key_.lower_bound(next_key_to_evict_);
    if (entry == clients_by_key_.end()) entry = clients_by_key_.begin();
    entry = invalidate_key(entry, {}, visit);
    next_key_to_evict_ = entry == clients_by_key_.end() ? std::string() : entry->first;
  }
}

// ---- Messages -----------------------------------------------------------------------------------

namespace tracking_detail {

// Returns one of `existing_prefixes` that overlaps `prefix`, or null. Two prefixes overlap if one
// begins with the other. The non-empty `existing_prefixes` must not overlap each other.
inline const std::string* find_overlapping_prefix(
    std::string_view prefix, const std::set<std::string, std::less<>>& existing_prefixes) {
  if (existing_prefixes.empty()) return nullptr;
  if (existing_prefixes.begin()->empty()) return &*existing_prefixes.begin();
  const auto next_prefix = existing_prefixes.lower_bound(prefix);
  if (next_prefix != existing_prefixes.end() && next_prefix->starts_with(prefix))
    return &*next_prefix;
  if (next_prefix == existing_prefixes.begin()) return nullptr;
  const std::string& previous_prefix = *std::prev(next_prefix);
  return prefix.starts_with(previous_prefix) ? &previous_prefix : nullptr;
}

inline std::string format_prefix_overlap_error(std::string_view prefix,
                                               std::string_view other_description,
                                               std::string_view other_prefix) {
  return "ERR Prefix '" + std::string(prefix) + "' overlaps with " +
         std::string(other_description) + " prefix '" + std::string(other_prefix) +
         "'. Prefixes for a single client must not overlap.";
}

}  // namespace tracking_detail

// Adds BCAST prefixes to `tracking`, or returns an error. An empty list adds the empty prefix,
// which matches all keys. As in Redis, that prefix is not checked for overlaps.
inline std::string try_add_bcast_prefixes(std::span<const std::string_view> prefixes,
                                          ClientTracking& tracking) {
  constexpr std::size_t kPrefixOverheadBytes = 200;  // estimated memory overhead of one prefix
  std::set<std::string, std::less<>>& existing_prefixes = tracking.prefixes;
  if (existing_prefixes.size() + prefixes.size() > ClientTracking::kMaxPrefixes) {
    return "ERR too many prefixes: a client may have at most " +
           std::to_string(ClientTracking::kMaxPrefixes);
  }
  std::set<std::string, std::less<>> added_prefixes;
  for (const std::string_view prefix : prefixes) {
    if (const std::string* other_prefix =
            tracking_detail::find_overlapping_prefix(prefix, existing_prefixes)) {
      return tracking_detail::format_prefix_overlap_error(prefix, "an existing", *other_prefix);
    }
    if (const std::string* other_prefix =
            tracking_detail::find_overlapping_prefix(prefix, added_prefixes)) {
      return tracking_detail::format_prefix_overlap_error(*other_prefix, "another provided",
                                                          prefix);
    }
    added_prefixes.emplace(prefix);
  }
  if (prefixes.empty() && !existing_prefixes.contains("")) added_prefixes.emplace();
  for (const std::string& prefix : added_prefixes)
    tracking.memory_bytes += prefix.size() + kPrefixOverheadBytes;
  existing_prefixes.merge(added_prefixes);
  return {};
}

}  // namespace seshat

#endif  // SESHAT_SERVER_TRACKING_HPP
