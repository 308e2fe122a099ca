// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/set.hpp - SADD, SMEMBERS, SINTER and other commands for sets.
//
// Replies and errors are those of Redis 7.4. Each write handler is called twice: first to validate
// the arguments, then on every replica to apply the write (docs/adding-a-command.md).
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_SET_HPP
#define SESHAT_ADD_ONS_TYPES_SET_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/keyed_hash.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::set_commands {

// A set that a write command has opened for modification.
using WritableSet = WritableCollection<ValueType::kSet>;
using Members = std::vector<std::string>;
enum class SetOperation : std::uint8_t { kUnion, kIntersection, kDifference };

// Appends to `members` each member of `set` that satisfies `predicate`.
// Stops when `members` has `max_members` members.
template <class Predicate>
void collect_members(CollectionReader& reader, Collection& set, std::size_t max_members,
                     Members& members, Predicate predicate) {
  set.visit(0, set.size(), Direction::kForward, [&](const Element& element) {
    if (!predicate(element.key)) return true;
    members.emplace_back(element.key);
    return members.size() < max_members && reader.charge_buffered_element(element.key.size());
  });
}

// Returns up to `max_members` members that are in all `sets`.
// Iterates over the smallest set and looks up each member in the others.
inline Members intersection_of(CollectionReader& reader, std::vector<Collection*> sets,
                               std::size_t max_members) {
  Members members;
  if (std::ranges::find(sets, nullptr) != sets.end()) return members;
  std::ranges::stable_sort(sets, {}, [](const Collection* set) { return set->size(); });
  collect_members(reader, *sets.front(), max_members, members, [&](std::string_view member) {
    return std::all_of(sets.begin() + 1, sets.end(),
                       [&](Collection* set) { return set->find(member).found; });
  });
  return members;
}

inline Members difference_of(CollectionReader& reader, const std::vector<Collection*>& sets) {
  Members members;
  if (sets.front() == nullptr) return members;
  collect_members(reader, *sets.front(), arguments::kMaxInt64, members,
                  [&](std::string_view member) {
                    return std::none_of(sets.begin() + 1, sets.end(), [&](Collection* set) {
                      return set != nullptr && set->find(member).found;
                    });
                  });
  return members;
}

inline Members union_of(CollectionReader& reader, std::vector<Collection*> sets) {
  Members members;
  std::erase(sets, nullptr);
  // The members collected so far. This set is never iterated, so its order cannot affect the
  // result.
  HashSet<std::string> seen_members;
  for (Collection* set : sets) {
    if (!reader.is_within_memory_limit()) break;
    collect_members(reader, *set, arguments::kMaxInt64, members, [&](std::string_view member) {
      return sets.size() == 1 ||
             (reader.charge_lookup_work() && seen_members.emplace(member).second);
    });
  }
  return members;
}

// Returns the union, intersection or difference of the sets at `keys`.
// Opens all sets first, so that a key of another type is always an error.
inline Members combine_sets(CollectionReader& reader, Args keys, SetOperation operation,
                            std::size_t max_members = arguments::kMaxInt64) {
  std::vector<Collection*> sets;
  if (operation == SetOperation::kDifference) {
    sets.push_back(reader.open<ValueType::kSet>(keys.front()));
    keys = keys.subspan(1);
  }
  for (const std::string_view key : arguments::distinct_keys(keys)) {
    sets.push_back(reader.open<ValueType::kSet>(key));
  }
  if (operation == SetOperation::kUnion) return union_of(reader, std::move(sets));
  return operation == SetOperation::kDifference
             ? difference_of(reader, sets)
             : intersection_of(reader, std::move(sets), max_members);
}

inline Lookup reply_set_operation_result(const ReadCall& call, resp::Writer& reply,
                                         SetOperation operation) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    const Members members = combine_sets(reader, call.args.subspan(1), operation);
    reply.set(members.size());
    for (const std::string& member : members) {
      if (!reader.is_within_memory_limit()) return;
      reply.bulk(member);
    }
  });
}

// Adds `members` to `set` and returns how many of them are new.
template <class MemberRange>
std::uint64_t add_members(Collection& set, const MemberRange& members) {
  std::vector<Element> elements;
  elements.reserve(members.size());
  for (const std::string_view member : members) elements.push_back({member, {}});
  return set.put_many(elements);
}

// Implements SINTERSTORE, SUNIONSTORE and SDIFFSTORE.
inline void store_set_operation_result(WriteCall& call, SetOperation operation) {
  if (call.is_validation_only()) return;
  Members members;
  if (!read_collections_during_write(call, [&](CollectionReader& reader) {
        members = combine_sets(reader, call.args.subspan(2), operation);
      })) {
    return;
  }
  WritableSet set(call, call.args[1], WritableSet::DiscardOldValueTag{});
  add_members(*set, members);
  set.save();
  call.reply.integer(static_cast<std::int64_t>(members.size()));
}

inline Members pop_random_members(const WriteCall& call, Collection& set, std::uint64_t count) {
  // One lookup by rank costs about as much as iterating over this many members.
  constexpr std::uint64_t kRankLookupToScanCostRatio = 32;
  Members popped_members;
  const auto collect_member = [&](const Element& element) {
    popped_members.emplace_back(element.key);
    return call.keyspace->rows().charge_memory(element.key.size() + 2 * kElementOverheadBytes);
  };
  if (count == set.size()) {
    set.visit(0, count, Direction::kForward, collect_member);
    set.erase_range(0, count);
    return popped_members;
  }
  if (!call.keyspace->rows().charge_memory(count * kElementOverheadBytes)) return popped_members;
  RandomGenerator random(call.keyspace->next_random());
  const std::vector<std::uint64_t> sampled_ranks = random.sample_distinct(count, set.size());
  if (count > set.size() / kRankLookupToScanCostRatio) {
    auto next_sampled_rank = sampled_ranks.begin();
    std::uint64_t rank = 0;
    set.visit(0, set.size(), Direction::kForward, [&](const Element& element) {
      if (rank++ != *next_sampled_rank) return true;
      return collect_member(element) && ++next_sampled_rank != sampled_ranks.end();
    });
  } else {
    for (const std::uint64_t rank : sampled_ranks) {
      if (!set.visit(rank, 1, Direction::kForward, collect_member)) break;
    }
  }
  set.erase_many(std::vector<std::string_view>(popped_members.begin(), popped_members.end()));
  return popped_members;
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup smismember(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Collection* set = reader.open<ValueType::kSet>(call.args[1]);
    reply.array(call.args.size() - 2);
    for (const std::string_view member : call.args.subspan(2)) {
      reply.integer(set != nullptr && set->find(member).found ? 1 : 0);
    }
  });
}

inline Lookup smembers(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Collection* set = reader.open<ValueType::kSet>(call.args[1]);
    reply.set(set != nullptr ? static_cast<std::size_t>(set->size()) : 0);
    if (set == nullptr) return;
    set->visit(0, set->size(), Direction::kForward, [&](const Element& element) {
      reply.bulk(element.key);
      return reader.is_within_memory_limit();
    });
  });
}

inline Lookup srandmember(const ReadCall& call, resp::Writer& reply) {
  RandomElementsRequest request;
  if (call.args.size() > 3) {
    reply.error(arguments::kSyntaxError);
    return Lookup::kFound;
  }
  if (!request.parse(call, reply, {})) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Collection* set = reader.open<ValueType::kSet>(call.args[1]);
    request.reply_with_elements(call, reply, reader, set,
                                [&](const Element& element) { reply.bulk(element.key); });
  });
}

inline Lookup sscan(const ReadCall& call, resp::Writer& reply) {
  return reply_to_element_scan<ValueType::kSet>(
      call, reply, [](Collection& set, auto& scan, std::vector<std::string>& matching_members) {
        return set.scan(scan.cursor, scan.count, [&](const Element& element) {
          if (scan.matches_pattern(element.key)) matching_members.emplace_back(element.key);
        });
      });
}

inline Lookup sintercard(const ReadCall& call, resp::Writer& reply) {
  const auto parsed = parse_numkeys_arguments(call.args, 1, reply);
  if (!parsed) return Lookup::kFound;
  const auto max_members = parse_cardinality_limit(parsed->options, reply);
  if (!max_members) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    const auto intersection =
        combine_sets(reader, parsed->keys, SetOperation::kIntersection, *max_members);
    reply.integer(static_cast<std::int64_t>(intersection.size()));
  });
}

// ---- Writing ------------------------------------------------------------------------------------

inline void sadd(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  const std::uint64_t added_count = add_members(*set, call.args.subspan(2));
  if (added_count > 0) set.save();
  call.reply.integer(static_cast<std::int64_t>(added_count));
}

inline void spop(WriteCall& call) {
  const bool has_count = call.args.size() > 2;
  if (call.args.size() > 3) return call.reply.error(arguments::kSyntaxError);
  const std::optional<std::int64_t> count = arguments::parse_pop_count(call.reply, call.args);
  if (!count || call.is_validation_only()) return;
  WritableSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  if (!has_count && set->empty()) return call.reply.null();
  const auto popped_members =
      pop_random_members(call, *set, std::min(static_cast<std::uint64_t>(*count), set->size()));
  if (has_count) call.reply.set(popped_members.size());
  for (const std::string& member : popped_members) call.reply.bulk(member);
  if (!popped_members.empty()) set.save();
  if (call.keyspace->feed() != nullptr)
    call.keyspace->feed_of(call.args[1]).add_in_parts("SREM", popped_members);
}

inline void smove(WriteCall& call) {
  if (call.is_validation_only()) return;
  const std::string_view member = call.args[3];
  WritableSet source(call, call.args[1]);
  if (source.failed_to_open()) return;
  if (!source.key_existed()) return call.reply.integer(0);
  if (call.args[1] == call.args[2]) return call.reply.integer(source->find(member).found ? 1 : 0);
  WritableSet destination(call, call.args[2]);
  if (destination.failed_to_open()) return;
  if (!source->erase(member)) return call.reply.integer(0);
  source.save();
  if (!destination->find(member).found) {
    destination->put(member, {});
    destination.save();
  }
  call.reply.integer(1);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("set", std::to_array<Command>({
    {.name = "sadd", .write = &sadd, .feed = kFeedCommand, .arity = -3,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW insert"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members",
     .summary = "Adds members to a set and counts the new ones", .syntax = "key member ..."},
    {.name = "scard", .read = &reply_collection_size<ValueType::kSet>, .arity = 2,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Counts the members of a set", .syntax = "key"},
    {.name = "sdiff",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kDifference>,
     .arity = -2, .flags = kReadOnly | kReturnsValues, .keys = {1, -1, 1, "RO access"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Returns the members of the first set that no other set has",
     .syntax = "key ..."},
    {.name = "sdiffstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kDifference>,
     .feed = kFeedResult,
     .arity = -3, .flags = kWrite | kDenyOom, .keys = {1, -1, 1, "OW update"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Stores the members of the first set that no other set has",
     .syntax = "destination key ..."},
    {.name = "sinter",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kIntersection>,
     .arity = -2, .flags = kReadOnly | kReturnsValues, .keys = {1, -1, 1, "RO access"},
     .since = "1.0.0",
     .complexity = "O(N*M) where N is the size of the smallest set and M the number of sets",
     .summary = "Returns the members that all sets have", .syntax = "key ..."},
    {.name = "sintercard", .read = &sintercard, .arity = -3, .flags = kReadOnly,
     .keys = {0, 0, 0, "RO access", 1}, .since = "7.0.0",
     .complexity = "O(N*M) where N is the size of the smallest set and M the number of sets",
     .summary = "Counts the members that all sets have",
     .syntax = "numkeys key ... [LIMIT limit]"},
    {.name = "sinterstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kIntersection>,
     .feed = kFeedResult,
     .arity = -3, .flags = kWrite | kDenyOom, .keys = {1, -1, 1, "OW update"}, .since = "1.0.0",
     .complexity = "O(N*M) where N is the size of the smallest set and M the number of sets",
     .summary = "Stores the members that all sets have", .syntax = "destination key ..."},
    {.name = "sismember", .read = &reply_contains_element<ValueType::kSet>, .arity = 3,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Tells whether a set has a member", .syntax = "key member"},
    {.name = "smembers", .read = &smembers, .arity = 2, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the size of the set", .summary = "Returns all members of a set",
     .syntax = "key"},
    {.name = "smismember", .read = &smismember, .arity = -3, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO"}, .since = "6.2.0",
     .complexity = "O(N) where N is the number of members",
     .summary = "Tells which members a set has", .syntax = "key member ..."},
    {.name = "smove", .write = &smove, .feed = kFeedCommand, .arity = 4, .flags = kWrite | kFast,
     .keys = {1, 2, 1, "RW access delete"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Moves a member from one set to another", .syntax = "source destination member"},
    {.name = "spop", .write = &spop, .feed = kFeedByHandler, .arity = -2,
     .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access delete"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members returned",
     .summary = "Removes random members and returns them", .syntax = "key [count@3.2.0]"},
    {.name = "srandmember", .read = &srandmember, .arity = -2, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members returned",
     .summary = "Returns random members", .syntax = "key [count@2.6.0]"},
    {.name = "srem", .write = &erase_elements<ValueType::kSet>, .feed = kFeedCommand, .arity = -3,
     .flags = kWrite | kFast, .keys = {1, 1, 1, "RW delete"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members", .summary = "Removes members from a set",
     .syntax = "key member ..."},
    {.name = "sscan", .read = &sscan, .arity = -3, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.8.0", .complexity = "O(1) for each call",
     .summary = "Lists the members of a set in several steps",
     .syntax = "key cursor [MATCH pattern] [COUNT count]"},
    {.name = "sunion",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kUnion>, .arity = -2,
     .flags = kReadOnly | kReturnsValues, .keys = {1, -1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Returns the members that any set has", .syntax = "key ..."},
    {.name = "sunionstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kUnion>,
     .feed = kFeedResult, .arity = -3,
     .flags = kWrite | kDenyOom, .keys = {1, -1, 1, "OW update"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Stores the members that any set has", .syntax = "destination key ..."},
}));
// clang-format on

}  // namespace seshat::set_commands

#endif  // SESHAT_ADD_ONS_TYPES_SET_HPP
