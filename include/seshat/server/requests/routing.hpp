// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/routing.hpp - decides which Raft group executes a request.
//
// In a cluster with one shard, kFirstDataGroup executes every request. With several shards:
//
//   the request has       in a sharded database 0           in a single-shard database
//   keys of one slot      the shard of the slot             the shard of the database
//   keys of many slots    a CROSSSLOT error, or in parts    the shard of the database
//   no keys               kFirstDataGroup, or in parts      the shard of the database
//
// "In parts" means that the request is split among shards. If such a request writes keys,
// node/coordinator.hpp executes it. server/requests/multi_shard.hpp executes the others.
//
// With several shards, only a request for one slot of database 0 may be redirected with MOVED. Any
// other request is forwarded to its leader. A Redis Cluster client's slot map describes only
// database 0, so a MOVED reply to such a request would corrupt that map.
//
// Threads: any.
#ifndef SESHAT_SERVER_REQUESTS_ROUTING_HPP
#define SESHAT_SERVER_REQUESTS_ROUTING_HPP

#include <bit>
#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/key_scope.hpp"
#include "seshat/kv/shards/split_command.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/control.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// The routing decision for a request: which shard or shards execute it.
struct Route {
  GroupId group;
  Slot slot = 0;               // slot of the first key
  std::uint32_t database = 0;  // database that was selected when the request arrived
  KeyScope scope = {};
  bool must_forward = false;           // whether a follower must forward instead of redirecting
  std::uint64_t routing_epoch = 0;     // version of the routing table that gave this route
  std::uint64_t multi_shard_mask = 0;  // bit mask of the request's shards, or 0 if it uses only one

  // Returns whether `predicate` is true for any Raft group that the request is routed to.
  template <class Predicate>
  [[nodiscard]] bool any_group_matches(Predicate predicate) const {
    if (multi_shard_mask == 0) return predicate(group);
    for (std::uint64_t remaining_mask = multi_shard_mask; remaining_mask != 0;
         remaining_mask &= remaining_mask - 1) {
      if (predicate(GroupId{static_cast<std::uint64_t>(std::countr_zero(remaining_mask))}))
        return true;
    }
    return false;
  }
};

// Collects the slots and databases that a request uses, and computes its Route.
class RouteBuilder {
 public:
  RouteBuilder(const RoutingTable& routing, const Session& session)
      : RouteBuilder(routing, session, session.database) {}
  RouteBuilder(const RoutingTable& routing, const Session& session, std::uint32_t database)
      : routing_(routing), session_(session), database_(database) {}

  // Returns whether every shard gets a copy of the request. If so, no RouteBuilder is needed.
  [[nodiscard]] static bool must_broadcast_to_shards(const RoutingTable& routing,
                                                     const Command& command,
                                                     std::uint32_t database) {
    if (!SplitCommand::is_broadcast_command(command) || routing.is_unsharded_cluster())
      return false;
    return command.access_scope == AccessScope::kEverything ||
           routing.is_database_sharded(database) ||
           (command.access_scope == AccessScope::kStoredScripts && command.is_write());
  }

  // Returns a route for running the command as one transaction over all shards. FLUSHALL runs this
  // way. Returns nullopt if each shard runs the command separately, as for SCRIPT LOAD.
  [[nodiscard]] static std::optional<Route> atomic_broadcast_route(const ReplicatedStore& store,
                                                                   const Command& command) {
    if (!command.is_write() || command.access_scope == AccessScope::kStoredScripts ||
        (command.has_flag(kAdmin) && !command.has_flag(kWrite)))
      return std::nullopt;
    Route broadcast_route{kFirstDataGroup,         0,    0,
                          {KeyScope::Kind::kNone}, true, store.routing_table().routing_epoch()};
    for (const GroupId group : store.routing_table().data_groups())
      broadcast_route.multi_shard_mask |= std::uint64_t{1} << group.value;
    return broadcast_route;
  }

  // Adds the keys of a single command.
  RouteBuilder& add(const Command& command, Args args) {
    add_key_slots(command, args, true);
    if (command.access_scope != AccessScope::kKeys && !SplitCommand::is_broadcast_command(command))
      add_command_access_scope(command, args);
    return *this;
  }
  // Adds the watched keys and all queued commands of a transaction.
  RouteBuilder& add(const TransactionQueue& transaction) {
    for (const WatchedKey& watched_key : transaction.watched_keys())
      add_watched_key(watched_key.key, watched_key.token);
    std::uint32_t database = session_.database;
    for (const auto& [command, queued_args] : transaction.commands()) {
      if (command->has_flag(kSelectsDatabase)) {
        database =
            connection_commands::parse_select_argument(session_, queued_args[1]).value_or(database);
      }
      const std::vector<std::string_view> args(queued_args.begin(), queued_args.end());
      if (command->accesses_keys()) add_queued_command(database, *command, args);
    }
    return *this;
  }
  RouteBuilder& add(const DecodedTransaction& transaction) {
    for (const auto& [key, token] : transaction.watched_keys) add_watched_key(key, token);
    for (const auto& [database, args] : transaction.commands)
      add_queued_command(database, *kv::find(args), args);
    return *this;
  }

  // Returns whether the request would fail if database 0 were sharded.
  [[nodiscard]] bool crosses_slots() const { return !cross_slot_error_.empty(); }
  // Returns whether the request would fail in any cluster with more than one shard.
  [[nodiscard]] bool crosses_databases() const { return !cross_database_error_.empty(); }
  // Returns why the request can't be executed, or an empty string if route() is valid.
  [[nodiscard]] std::string_view error() const {
    if (!routing_.has_shard_map())
      return "CLUSTERDOWN no leader is known, because this node is joining the cluster";
    if (routing_.is_unsharded_cluster()) return {};
    return crosses_databases() || !routing_.is_database_sharded(0) ? cross_database_error_
                                                                   : cross_slot_error_;
  }
  // Returns the route for the commands and keys that were added so far.
  [[nodiscard]] Route route() const {
    using Kind = KeyScope::Kind;
    const Slot slot = first_slot_.value_or(0);
    Route result{routing_.shard_of(database_, slot),
                 slot,
                 database_,
                 {routing_.key_scope_in_database(database_)},
                 session_.wants_forwarding,
                 routing_.routing_epoch()};
    if (result.scope.kind == Kind::kAll) return result;
    // Forward requests for a migrating slot instead of redirecting them. Nodes learn of a migration
    // at different times, so they would redirect the client to each other.
    const std::optional<Move>& move = routing_.shard_map().move;
    if (database_ != 0 || !first_slot_ || other_slots_shard_mask_ != 0 ||
        (move && move->keys.contains(slot)))
      result.must_forward = true;
    if (result.scope.kind == Kind::kDatabase) return result;
    if (!first_slot_) result.group = kFirstDataGroup;
    result.scope = !first_slot_                   ? KeyScope{Kind::kNone}
                   : other_slots_shard_mask_ != 0 ? KeyScope{Kind::kSlotPerScript}
                                                  : KeyScope{Kind::kSlot, slot};
    const std::uint64_t all_shards_mask = other_slots_shard_mask_ | std::uint64_t{1}
                                                                        << result.group.value;
    if (!std::has_single_bit(all_shards_mask)) result.multi_shard_mask = all_shards_mask;
    return result;
  }

 private:
  void add_watched_key(std::string_view key, const WatchToken& token) {
    add_database(token.database);
    add_slot(slot_of(key));
  }
  void add_queued_command(std::uint32_t database, const Command& command, Args args) {
    add_database(database);
    add_key_slots(command, args, false);
    add_command_access_scope(command, args);
  }
  // Adds the slots of the command's keys. In a sharded database, an MSETNX inside MULTI must have
  // all its keys in one slot. The reason is that MSETNX must check all its keys before it writes
  // any, but inside a transaction each shard sees only its own keys.
  void add_key_slots(const Command& command, Args args, bool is_outside_multi) {
    std::optional<Slot> first_key_slot;
    for_each_key(command, args, [&](std::string_view key) {
      const Slot slot = slot_of(key);
      add_slot(slot);
      if (!first_key_slot) first_key_slot = slot;
      if (slot == *first_key_slot || database_ != 0 || key_scope::can_split_by_shard(command))
        return;
      if (!is_outside_multi || command.name != "msetnx")
        cross_slot_error_ = key_scope::kCrossSlotError;
    });
  }
  // Checks what the command accesses besides its keys. Records an error if a sharded cluster would
  // refuse that access. If the command takes a slot number, also records that slot.
  void add_command_access_scope(const Command& command, Args args) {
    if (command.access_scope == AccessScope::kSlot) add_slot_from_text(args[2]);
    if (const auto cross_shard_error = key_scope::find_cross_shard_error(command, args, true);
        !cross_shard_error.empty())
      return void(cross_database_error_ = cross_shard_error);
    if (const auto cross_shard_error =
            key_scope::find_cross_shard_error(command, args, database_ != 0);
        !cross_shard_error.empty())
      cross_slot_error_ = cross_shard_error;
  }
  // Records that the request uses `database`. In a cluster with several shards, a request may use
  // only one database.
  void add_database(std::uint32_t database) {
    if (has_added_database_ && database != database_)
      cross_database_error_ = key_scope::kCrossDatabaseError;
    has_added_database_ = true;
    database_ = database;
  }
  // Records that the request uses `slot`. For any slot other than the first, also records the
  // slot's shard.
  void add_slot(Slot slot) {
    if (!first_slot_) first_slot_ = slot;
    if (slot != *first_slot_)
      other_slots_shard_mask_ |= std::uint64_t{1} << routing_.shard_of(0, slot).value;
  }
  // Adds the slot whose number is `slot_text`. Ignores an invalid number, because the command
  // itself reports that error.
  void add_slot_from_text(std::string_view slot_text) {
    const std::int64_t slot = resp::parse_integer(slot_text).value_or(-1);
    if (slot >= 0 && slot < kSlotCount) add_slot(static_cast<Slot>(slot));
  }

  const RoutingTable& routing_;
  const Session& session_;
  std::uint32_t database_;
  std::optional<Slot> first_slot_;
  // Whether add_database() has been called.
  bool has_added_database_ = false;
  std::uint64_t other_slots_shard_mask_ = 0;  // shards of all slots other than first_slot_
  // The error that the request gets if database 0 is sharded, or an empty string.
  std::string_view cross_slot_error_;
  // The error that the request gets if the cluster has several shards, or an empty string.
  std::string_view cross_database_error_;
};

// Returns whether SSUBSCRIBE to `channel` must be redirected to another node. As in Redis Cluster,
// a shard channel belongs to the master of its slot. Without the redirect, a client that
// resubscribes at a new master would be subscribed twice.
[[nodiscard]] inline bool must_redirect_shard_channel(const ReplicatedStore& store,
                                                      const Session& session,
                                                      std::string_view channel) {
  return store.routing_table().is_database_sharded(session.database) && !session.wants_forwarding &&
         store.would_redirect_write(store.routing_table().shard_of(0, slot_of(channel)));
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_ROUTING_HPP
