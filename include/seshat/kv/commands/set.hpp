// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/set.hpp - SADD, SMEMBERS, SINTER and other commands for sets.
//
// Replies and errors are those of Redis 7.4. Each write handler is called twice: first to validate
// the arguments, then on every replica to apply the write (docs/adding-a-command.md).
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_KV_COMMANDS_SET_HPP
#define SESHAT_KV_COMMANDS_SET_HPP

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

// Appends to `found` each member of `set` that satisfies `predicate`.
// Stops when `found` has `max_members` members.
template <class Predicate>
void collect_members(CollectionReader& in, Collection& set, std::size_t max_members, Members& found,
                     Predicate predicate) {
  set.visit(0, set.size(), Direction::kForward, [&](const Element& element) {
    if (!predicate(element.key)) return true;
    found.emplace_back(element.key);
    return found.size() < max_members && in.charge_buffered_element(element.key.size());
  });
}

// Returns up to `max_members` members that are in all `sets`.
// Iterates over the smallest set and looks up each member in the others.
inline Members intersection_of(CollectionReader& in, std::vector<Collection*> sets,
                               std::size_t max_members) {
  Members found;
  if (std::ranges::find(sets, nullptr) != sets.end()) return found;
  std::ranges::stable_sort(sets, {}, [](const Collection* set) { return set->size(); });
  collect_members(in, *sets.front(), max_members, found, [&](std::string_view member) {
    return std::all_of(sets.begin() + 1, sets.end(),
                       [&](Collection* set) { return set->find(member).found; });
  });
  return found;
}

inline Members difference_of(CollectionReader& in, const std::vector<Collection*>& sets) {
  Members found;
  if (sets.front() == nullptr) return found;
  collect_members(in, *sets.front(), arguments::kMaxInteger, found, [&](std::string_view member) {
    return std::none_of(sets.begin() + 1, sets.end(),
                        [&](Collection* set) { return set != nullptr && set->find(member).found; });
  });
  return found;
}

inline Members union_of(CollectionReader& in, std::vector<Collection*> sets) {
  Members found;
  std::erase(sets, nullptr);
  // The members collected so far. This set is never iterated, so its order cannot affect the
  // result.
  HashSet<std::string> seen;
  for (Collection* set : sets) {
    if (!in.is_within_memory_limit()) break;
    collect_members(in, *set, arguments::kMaxInteger, found, [&](std::string_view member) {
      return sets.size() == 1 || (in.charge_lookup_work() && seen.emplace(member).second);
    });
  }
  return found;
}

// Returns the union, intersection or difference of the sets at `keys`.
// Opens all sets first, so that a key of another type is always an error.
inline Members combine_sets(CollectionReader& in, Args keys, SetOperation operation,
                            std::size_t max_members = arguments::kMaxInteger) {
  std::vector<Collection*> sets;
  if (operation == SetOperation::kDifference) {
    sets.push_back(in.open<ValueType::kSet>(keys.front()));
    keys = keys.subspan(1);
  }
  for (const std::string_view key : arguments::distinct_keys(keys)) {
    sets.push_back(in.open<ValueType::kSet>(key));
  }
  if (operation == SetOperation::kUnion) return union_of(in, std::move(sets));
  return operation == SetOperation::kDifference ? difference_of(in, sets)
                                                : intersection_of(in, std::move(sets), max_members);
}

inline Lookup reply_set_operation_result(const ReadCall& call, resp::Writer& reply,
                                         SetOperation operation) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    const Members members = combine_sets(in, call.args.subspan(1), operation);
    reply.set(members.size());
    for (const std::string& member : members) {
      if (!in.is_within_memory_limit()) return;
      reply.bulk(member);
    }
  });
}

// Adds `members` to `set` and returns how many of them are new.
template <class Names>
std::uint64_t add_members(Collection& set, const Names& members) {
  std::vector<Element> elements;
  elements.reserve(members.size());
  for (const std::string_view member : members) elements.push_back({member, {}});
  return set.put_all(elements);
}

// Implements SINTERSTORE, SUNIONSTORE and SDIFFSTORE.
inline void store_set_operation_result(WriteCall& call, SetOperation operation) {
  if (call.is_validation_only()) return;
  Members members;
  if (!read_collections_during_write(call, [&](CollectionReader& in) {
        members = combine_sets(in, call.args.subspan(2), operation);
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
  Members popped;
  const auto collect_member = [&](const Element& element) {
    popped.emplace_back(element.key);
    return call.keys->rows().charge_memory(element.key.size() + 2 * kElementOverheadBytes);
  };
  if (count == set.size()) {
    set.visit(0, count, Direction::kForward, collect_member);
    set.erase_range(0, count);
    return popped;
  }
  if (!call.keys->rows().charge_memory(count * kElementOverheadBytes)) return popped;
  RandomGenerator random(call.keys->next_random());
  const std::vector<std::uint64_t> ranks = random.sample_distinct(count, set.size());
  if (count > set.size() / kRankLookupToScanCostRatio) {
    auto next = ranks.begin();
    std::uint64_t rank = 0;
    set.visit(0, set.size(), Direction::kForward, [&](const Element& element) {
      if (rank++ != *next) return true;
      return collect_member(element) && ++next != ranks.end();
    });
  } else {
    for (const std::uint64_t rank : ranks) {
      if (!set.visit(rank, 1, Direction::kForward, collect_member)) break;
    }
  }
  set.erase_all(std::vector<std::string_view>(popped.begin(), popped.end()));
  return popped;
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup smismember(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Collection* set = in.open<ValueType::kSet>(call.args[1]);
    reply.array(call.args.size() - 2);
    for (const std::string_view member : call.args.subspan(2)) {
      reply.integer(set != nullptr && set->find(member).found ? 1 : 0);
    }
  });
}

inline Lookup smembers(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Collection* set = in.open<ValueType::kSet>(call.args[1]);
    reply.set(set != nullptr ? static_cast<std::size_t>(set->size()) : 0);
    if (set == nullptr) return;
    set->visit(0, set->size(), Direction::kForward, [&](const Element& element) {
      reply.bulk(element.key);
      return in.is_within_memory_limit();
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
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Collection* set = in.open<ValueType::kSet>(call.args[1]);
    request.reply_with_elements(call, reply, in, set,
                                [&](const Element& element) { reply.bulk(element.key); });
  });
}

inline Lookup sscan(const ReadCall& call, resp::Writer& reply) {
  return reply_to_element_scan<ValueType::kSet>(
      call, reply, [](Collection& set, auto& scan, std::vector<std::string>& found) {
        return set.scan(scan.cursor, scan.count, [&](const Element& element) {
          if (scan.matches_pattern(element.key)) found.emplace_back(element.key);
        });
      });
}

inline Lookup sintercard(const ReadCall& call, resp::Writer& reply) {
  const auto parsed = parse_numkeys_arguments(call.args, 1, reply);
  if (!parsed) return Lookup::kFound;
  const auto max_members = parse_cardinality_limit(parsed->options, reply);
  if (!max_members) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    const auto found = combine_sets(in, parsed->keys, SetOperation::kIntersection, *max_members);
    reply.integer(static_cast<std::int64_t>(found.size()));
  });
}

// ---- Writing ------------------------------------------------------------------------------------

inline void sadd(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  const std::uint64_t added = add_members(*set, call.args.subspan(2));
  if (added > 0) set.save();
  call.reply.integer(static_cast<std::int64_t>(added));
}

inline void spop(WriteCall& call) {
  const bool has_count = call.args.size() > 2;
  if (call.args.size() > 3) return call.reply.error(arguments::kSyntaxError);
  std::optional<std::int64_t> count = 1;
  if (has_count)
    count = arguments::parse_integer_at_least(call.reply, call.args[2], 0,
                                              arguments::kNotPositiveError);
  if (!count || call.is_validation_only()) return;
  WritableSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  if (!has_count && set->empty()) return call.reply.null();
  const auto popped =
      pop_random_members(call, *set, std::min(static_cast<std::uint64_t>(*count), set->size()));
  if (has_count) call.reply.set(popped.size());
  for (const std::string& member : popped) call.reply.bulk(member);
  if (!popped.empty()) set.save();
}

inline void smove(WriteCall& call) {
  if (call.is_validation_only()) return;
  const std::string_view member = call.args[3];
  WritableSet from(call, call.args[1]);
  if (from.failed_to_open()) return;
  if (!from.key_existed()) return call.reply.integer(0);
  if (call.args[1] == call.args[2]) return call.reply.integer(from->find(member).found ? 1 : 0);
  WritableSet to(call, call.args[2]);
  if (to.failed_to_open()) return;
  if (!from->erase(member)) return call.reply.integer(0);
  from.save();
  if (!to->find(member).found) {
    to->put(member, {});
    to.save();
  }
  call.reply.integer(1);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kTable = with_default_docs_group("set", std::to_array<Command>({
    {.name = "sadd", .write = &sadd, .arity = -3, .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW insert"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members",
     .summary = "Adds members to a set and counts the new ones", .arguments = "key member ..."},
    {.name = "scard", .read = &reply_collection_size<ValueType::kSet>, .arity = 2,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Counts the members of a set", .arguments = "key"},
    {.name = "sdiff",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kDifference>,
     .arity = -2, .flags = kReadOnly | kReturnsValues, .keys = {1, -1, 1, "RO access"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Returns the members of the first set that no other set has",
     .arguments = "key ..."},
    {.name = "sdiffstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kDifference>,
     .arity = -3, .flags = kWrite | kDenyOom, .keys = {1, -1, 1, "OW update"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Stores the members of the first set that no other set has",
     .arguments = "destination key ..."},
    {.name = "sinter",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kIntersection>,
     .arity = -2, .flags = kReadOnly | kReturnsValues, .keys = {1, -1, 1, "RO access"},
     .since = "1.0.0",
     .complexity = "O(N*M) where N is the size of the smallest set and M the number of sets",
     .summary = "Returns the members that all sets have", .arguments = "key ..."},
    {.name = "sintercard", .read = &sintercard, .arity = -3, .flags = kReadOnly,
     .keys = {0, 0, 0, "RO access", 1}, .since = "7.0.0",
     .complexity = "O(N*M) where N is the size of the smallest set and M the number of sets",
     .summary = "Counts the members that all sets have",
     .arguments = "numkeys key ... [LIMIT limit]"},
    {.name = "sinterstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kIntersection>,
     .arity = -3, .flags = kWrite | kDenyOom, .keys = {1, -1, 1, "OW update"}, .since = "1.0.0",
     .complexity = "O(N*M) where N is the size of the smallest set and M the number of sets",
     .summary = "Stores the members that all sets have", .arguments = "destination key ..."},
    {.name = "sismember", .read = &reply_contains_element<ValueType::kSet>, .arity = 3,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Tells whether a set has a member", .arguments = "key member"},
    {.name = "smembers", .read = &smembers, .arity = 2, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the size of the set", .summary = "Returns all members of a set",
     .arguments = "key"},
    {.name = "smismember", .read = &smismember, .arity = -3, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO"}, .since = "6.2.0",
     .complexity = "O(N) where N is the number of members",
     .summary = "Tells which members a set has", .arguments = "key member ..."},
    {.name = "smove", .write = &smove, .arity = 4, .flags = kWrite | kFast,
     .keys = {1, 2, 1, "RW access delete"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Moves a member from one set to another", .arguments = "source destination member"},
    {.name = "spop", .write = &spop, .arity = -2, .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access delete"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members returned",
     .summary = "Removes random members and returns them", .arguments = "key [count@3.2.0]"},
    {.name = "srandmember", .read = &srandmember, .arity = -2, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members returned",
     .summary = "Returns random members", .arguments = "key [count@2.6.0]"},
    {.name = "srem", .write = &erase_elements<ValueType::kSet>, .arity = -3,
     .flags = kWrite | kFast, .keys = {1, 1, 1, "RW delete"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members", .summary = "Removes members from a set",
     .arguments = "key member ..."},
    {.name = "sscan", .read = &sscan, .arity = -3, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.8.0", .complexity = "O(1) for each call",
     .summary = "Lists the members of a set in several steps",
     .arguments = "key cursor [MATCH pattern] [COUNT count]"},
    {.name = "sunion",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kUnion>, .arity = -2,
     .flags = kReadOnly | kReturnsValues, .keys = {1, -1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Returns the members that any set has", .arguments = "key ..."},
    {.name = "sunionstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kUnion>, .arity = -3,
     .flags = kWrite | kDenyOom, .keys = {1, -1, 1, "OW update"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of members of all sets",
     .summary = "Stores the members that any set has", .arguments = "destination key ..."},
}));
// clang-format on

}  // namespace seshat::set_commands

#endif  // SESHAT_KV_COMMANDS_SET_HPP
