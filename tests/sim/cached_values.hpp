// Checks that a node reports every change of a key to clients that cache values (CLIENT TRACKING).
//
//   rows of this node ──> cached ──> forgotten when the node reports that the key has changed
//                           └ otherwise they must be equal to the rows that the node has now
#ifndef SESHAT_TESTS_SIM_CACHED_VALUES_HPP
#define SESHAT_TESTS_SIM_CACHED_VALUES_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <utility>

#include "seshat/format/records.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/node.hpp"
#include "sim/disk.hpp"
#include "sim/moves/audit.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class CachedValues {
 public:
  // At the end of an iteration. `group`: what the process has applied of this shard.
  void look(Node& node, GroupId shard, const GroupImage& group) {
    const std::uint64_t replica = node.store().replica_generation(shard);
    if (std::exchange(replica_number_, replica) != replica || replica == 0) has_read_ = false;
    if (!node.store().key_change_tracker().start_tracking_changed_keys(shard)) return;
    const ChangedKeys changed = node.store().key_change_tracker().take_changed_keys(shard);
    has_read_ = has_read_ && !changed.all_keys_changed();
    for (const auto& [key, index] : changed.keys()) forgotten_.insert(key);
    // The disk may be ahead of the node, which then reports the latest changes later.
    const bool is_known =
        node.components().groups.replica(shard).raft().last_applied() == group.applied;
    if (!is_known || ++looks_ % kLooksForEachRead != 0) return;
    Rows now = rows_of(shard, group.records);
    if (has_read_) check(node.components().local_member.id(), now);
    cached_ = std::move(now);
    forgotten_.clear();
    has_read_ = true;
  }

 private:
  static constexpr std::uint64_t kLooksForEachRead = 20;  // because it reads everything
  // By the name of the key: its rows, of all databases.
  using Rows = std::map<std::string, std::map<std::string, std::string>>;

  // Counting a database stores the sizes of its large collections, which no client can see.
  static std::string without_tree_size(std::string row) {
    StoredValue value = *codec::decode_stored_value(row);
    auto header =
        is_string(value.type) ? std::nullopt : collections::decode_tree_header(value.data);
    if (!header) return row;
    header->root.element_bytes.reset();
    const std::string data = encode_tree_header(*header, collections::element_order_of(value.type));
    value.data = data;
    std::string changed_row;
    codec::encode(value, changed_row);
    return changed_row;
  }

  // Without the rows of databases that were emptied.
  static Rows rows_of(GroupId shard, const Records& records) {
    const AppliedState state = state_of(shard, records);
    const KeySet absent = ownership_of(records).unowned_keys;
    Rows rows;
    for (auto row = records.lower_bound(std::string(1, kValueRowPrefix)); row != records.end();
         ++row) {
      const auto place = parse_value_row_key(row->first);
      if (!place) break;
      const auto database = state.databases.find_by_storage_number(place->storage_number);
      if (database && !absent.contains(slot_or_database_of(*database, slot_of(place->key))))
        rows[std::string(place->key)][row->first] = without_tree_size(row->second);
    }
    return rows;
  }

  void check(NodeId node, const Rows& now) const {
    static const std::map<std::string, std::string> kNone;
    std::set<std::string> keys;
    for (const Rows* rows : {&cached_, &now}) {
      for (const auto& [key, found] : *rows) keys.insert(key);
    }
    for (const std::string& key : keys) {
      if (forgotten_.contains(key)) continue;
      const auto before = cached_.find(key);
      const auto after = now.find(key);
      must((before == cached_.end() ? kNone : before->second) ==
               (after == now.end() ? kNone : after->second),
           "stale cache", [&] {
             return "n" + std::to_string(node.value) + " has not reported that " + key +
                    " has changed";
           });
    }
  }

  Rows cached_;
  std::set<std::string> forgotten_;   // keys that were reported since the last read
  std::uint64_t replica_number_ = 0;  // the rows of a deleted replica say nothing about the keys
  bool has_read_ = false;
  std::uint64_t looks_ = 0;
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_CACHED_VALUES_HPP
