// seshat/server/requests/routing.hpp - which group executes a request.
//
//                         one shard   many shards: database 0        other databases
//   keys of one slot      group 1     the shard of the slot          the shard of the database
//   keys of many slots    group 1     CROSSSLOT, or in parts         the same
//   no keys               group 1     group 1, or in parts           the same
//
// server/requests/multi_shard.hpp executes requests in parts.
//
// Clients of Redis Cluster know only the slots of database 0. MOVED for anything else would spoil
// their map of slots, so nodes forward all other requests to their leaders.
//
// Threads: any.
#ifndef SESHAT_SERVER_REQUESTS_ROUTING_HPP
#define SESHAT_SERVER_REQUESTS_ROUTING_HPP

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/key_scope.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/control.hpp"
#include "seshat/slots.hpp"

namespace seshat {

struct Route {
  GroupId group;
  Slot slot = 0;               // of the first key
  std::uint32_t database = 0;  // that was selected when the request came
  KeyScope scope = {};
  bool is_forwarded = false;  // whatever client.on_follower says
};

// Collects what a request uses.
class Router {
 public:
  Router(const RoutingTable& routing, const Session& session)
      : routing_(routing),
        session_(session),
        database_(session.database),
        is_scoped_(routing.scope_of(database_) != KeyScope::Kind::kAll) {}

  // A request of one command.
  Router& add(const Command& command, Args args) {
    add_command(session_.database, command, args);
    return *this;
  }
  // EXEC: the watched keys and all queued commands.
  Router& add(const TransactionQueue& transaction) {
    for (const WatchedKey& watched : transaction.watched()) {
      add_database(watched.token.database);
      add_slot(slot_of(watched.key));
    }
    std::uint32_t database = session_.database;
    for (const auto& [command, words] : transaction.commands()) {
      if (command->has(kSelects)) {
        database = connection_commands::selectable(session_, words[1]).value_or(database);
      }
      const std::vector<std::string_view> args(words.begin(), words.end());
      if (command->is_about_keys()) add_command(database, *command, args);
    }
    return *this;
  }

  // Whether the request has keys of several slots in database 0. One shard executes it anyway.
  [[nodiscard]] bool crosses_slots() const { return has_other_slot_ && database_ == 0; }
  // Why no single group can execute the request; empty: route() can.
  [[nodiscard]] std::string_view error() const {
    if (!routing_.is_known())
      return "CLUSTERDOWN no leader is known, because this node is joining the cluster";
    if (!is_scoped_ || !error_.empty()) return error_;
    return crosses_slots() ? key_scope::kCrossSlot : "";
  }
  [[nodiscard]] Route route() const {
    using Kind = KeyScope::Kind;
    const Slot slot = slot_.value_or(0);
    const GroupId shard = routing_.shard_of(database_, slot);
    if (!is_scoped_) return {shard, slot, database_, {}, session_.is_forwarded};
    if (!routing_.is_sharded(database_)) return {shard, slot, database_, {Kind::kDatabase}, true};
    if (!slot_) return {kFirstDataGroup, slot, database_, {Kind::kNone}, true};
    return {shard, slot, database_, {Kind::kSlot, slot}, session_.is_forwarded};
  }

 private:
  void add_command(std::uint32_t database, const Command& command, Args args) {
    for_each_key(command, args, [this](std::string_view key) { add_slot(slot_of(key)); });
    if (!is_scoped_) return;
    add_database(database);
    if (command.reach == Reach::kKeys) return;
    if (command.reach == Reach::kSlot) add_slot_named(args[2]);
    if (error_.empty())
      error_ = key_scope::why_not_in_shard(command, args, !routing_.is_sharded(database));
  }
  void add_database(std::uint32_t database) {
    if (!is_scoped_) return;
    if (has_database_ && database != database_) error_ = key_scope::kTwoDatabases;
    has_database_ = true;
    database_ = database;
  }
  void add_slot(Slot slot) {
    if (!slot_) slot_ = slot;
    has_other_slot_ = has_other_slot_ || slot != *slot_;
  }
  // The command itself refuses a wrong number.
  void add_slot_named(std::string_view text) {
    const std::int64_t slot = resp::parse_integer(text).value_or(-1);
    if (slot >= 0 && slot < kSlotCount) add_slot(static_cast<Slot>(slot));
  }

  const RoutingTable& routing_;
  const Session& session_;
  std::uint32_t database_;
  const bool is_scoped_;  // no group has all keys
  std::optional<Slot> slot_;
  bool has_database_ = false;
  bool has_other_slot_ = false;
  std::string_view error_;
};

// As in Redis Cluster, a shard channel belongs to the master of its slot. A client that follows that
// master would otherwise be subscribed twice.
[[nodiscard]] inline bool is_channel_elsewhere(const ReplicatedStore& store, const Session& session,
                                               std::string_view channel) {
  return store.routing().is_sharded(session.database) && !session.is_forwarded &&
         store.redirects(store.routing().shard_of(0, slot_of(channel)), true);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_ROUTING_HPP
