// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/sorted_set_algebra.hpp - ZUNION, ZINTER, ZDIFF and their STORE variants.
//
//   ZUNION 2 a b WEIGHTS 2 1 AGGREGATE MAX WITHSCORES
//
// An input may also be a plain set, whose members all have the score 1.
// Replies and errors are those of Redis 7.4.
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_SORTED_SET_ALGEBRA_HPP
#define SESHAT_ADD_ONS_TYPES_SORTED_SET_ALGEBRA_HPP

#include <algorithm>
#include <array>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/add_ons/types/sorted_set.hpp"
#include "seshat/base/keyed_hash.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::sorted_set_commands {

enum class SetOperation : std::uint8_t { kUnion, kIntersection, kDifference };
enum class AggregateFunction : std::uint8_t { kSum, kMin, kMax };

struct SetOperationQuery {
  SetOperation operation = SetOperation::kUnion;
  Args keys;
  std::vector<double> weights;  // one weight for each key
  AggregateFunction aggregate_function = AggregateFunction::kSum;
  bool with_scores = false;
  std::size_t max_members = arguments::kMaxInt64;
};

inline std::optional<AggregateFunction> parse_aggregate_function(std::string_view name) {
  if (equals_ignoring_case(name, "sum")) return AggregateFunction::kSum;
  if (equals_ignoring_case(name, "min")) return AggregateFunction::kMin;
  if (equals_ignoring_case(name, "max")) return AggregateFunction::kMax;
  return std::nullopt;
}

// Parses the values of WEIGHTS into `query`. On failure, writes an error reply and returns false.
inline bool parse_weights(Args weight_args, SetOperationQuery& query, resp::Writer& reply) {
  for (std::size_t i = 0; i < weight_args.size(); ++i) {
    const auto weight = arguments::parse_double(weight_args[i]);
    if (!weight) {
      reply.error("ERR weight value is not a float");
      return false;
    }
    query.weights[i] = *weight;
  }
  return true;
}

// Parses the options WEIGHTS, AGGREGATE and WITHSCORES into `query`. On failure, writes an error
// reply and returns false.
inline bool parse_set_operation_options(Args options, bool stores_result, SetOperationQuery& query,
                                        resp::Writer& reply) {
  const bool allows_weights = query.operation != SetOperation::kDifference;
  const std::size_t key_count = query.keys.size();
  while (!options.empty()) {
    std::size_t consumed_arg_count = 0;
    if (allows_weights && options.size() > key_count &&
        equals_ignoring_case(options[0], "weights")) {
      if (!parse_weights(options.subspan(1, key_count), query, reply)) return false;
      consumed_arg_count = 1 + key_count;
    } else if (allows_weights && options.size() > 1 &&
               equals_ignoring_case(options[0], "aggregate")) {
      const auto aggregate_function = parse_aggregate_function(options[1]);
      query.aggregate_function = aggregate_function.value_or(AggregateFunction::kSum);
      consumed_arg_count = aggregate_function ? 2 : 0;
    } else if (!stores_result && equals_ignoring_case(options[0], "withscores")) {
      query.with_scores = true;
      consumed_arg_count = 1;
    }
    if (consumed_arg_count == 0) {
      reply.error(arguments::kSyntaxError);
      return false;
    }
    options = options.subspan(consumed_arg_count);
  }
  return true;
}

// Parses `numkeys key ...` into `query` and sets `options` to the remaining arguments.
// On failure, writes an error reply and returns false.
inline bool parse_input_keys(Args args, std::string_view command_name, SetOperationQuery& query,
                             Args& options, resp::Writer& reply) {
  const auto key_count = arguments::parse_integer_or_reply(reply, args[0]);
  if (!key_count) return false;
  if (*key_count < 1) {
    reply.error("ERR at least 1 input key is needed for '" + to_lower(command_name) + "' command");
    return false;
  }
  if (static_cast<std::uint64_t>(*key_count) > args.size() - 1) {
    reply.error(arguments::kSyntaxError);
    return false;
  }
  query.keys = args.subspan(1, static_cast<std::size_t>(*key_count));
  query.weights.assign(query.keys.size(), 1);
  options = args.subspan(1 + query.keys.size());
  return true;
}

// ---- Input sets

// One input of ZUNION, ZINTER or ZDIFF: a set or a sorted set.
// Both pointers are null if the key does not exist.
struct InputSet {
  Collection* plain_set = nullptr;
  SortedSet* sorted_set = nullptr;
  double weight = 1;

  [[nodiscard]] std::uint64_t size() const {
    return plain_set != nullptr    ? plain_set->size()
           : sorted_set != nullptr ? sorted_set->size()
                                   : 0;
  }
  // Returns the score of `member`, or nullopt if it is absent. Members of a plain set have score 1.
  [[nodiscard]] std::optional<double> score(std::string_view member) const {
    if (sorted_set != nullptr) return sorted_set->score(member);
    return plain_set != nullptr && plain_set->find(member).found ? std::optional(1.0)
                                                                 : std::nullopt;
  }
  // Calls visit(member, score) for each member. A large set is visited in hash order. The other
  // large inputs are stored in the same order, so looking up the members in them is fast.
  template <class Visit>
  void visit_members(Visit visit) const {
    if (sorted_set != nullptr) sorted_set->visit_unordered(visit);
    if (plain_set == nullptr) return;
    plain_set->visit(0, plain_set->size(), Direction::kForward,
                     [&](const Element& element) { return visit(element.key, 1.0); });
  }
  // Returns `score` times the weight. As in Redis, infinity * 0 is 0.
  [[nodiscard]] double weighted_score(double score) const {
    const double product = weight * score;
    return std::isnan(product) ? 0 : product;
  }
};

inline double aggregate_scores(AggregateFunction aggregate_function, double aggregated_score,
                               double score) {
  if (aggregate_function == AggregateFunction::kMin) return std::min(aggregated_score, score);
  if (aggregate_function == AggregateFunction::kMax) return std::max(aggregated_score, score);
  const double sum = aggregated_score + score;
  return std::isnan(sum) ? 0 : sum;  // infinity - infinity counts as 0
}

// Opens the input sets. Returns them in argument order for ZDIFF, and otherwise smallest first. The
// order affects the rounding of summed scores. Skips a repeated key if it cannot change the result.
inline std::vector<InputSet> open_input_sets(CollectionReader& reader,
                                             const SetOperationQuery& query) {
  std::vector<InputSet> input_sets;
  const bool is_difference = query.operation == SetOperation::kDifference;
  const bool sums_scores = !is_difference && query.aggregate_function == AggregateFunction::kSum;
  std::set<std::pair<std::string_view, double>> seen_keys_and_weights;
  for (std::size_t i = 0; i < query.keys.size(); ++i) {
    const bool is_first_zdiff_input = is_difference && i == 0;
    const bool is_first_occurrence =
        is_first_zdiff_input ||
        seen_keys_and_weights.emplace(query.keys[i], query.weights[i]).second;
    if (!is_first_occurrence && !sums_scores) continue;
    InputSet input_set;
    input_set.weight = query.weights[i];
    if (reader.type_of(query.keys[i]) == ValueType::kSet) {
      input_set.plain_set = reader.open<ValueType::kSet>(query.keys[i]);
    } else {
      input_set.sorted_set = reader.open<ValueType::kSortedSet>(query.keys[i]);
    }
    input_sets.push_back(input_set);
  }
  if (!is_difference) std::ranges::stable_sort(input_sets, {}, &InputSet::size);
  return input_sets;
}

// ---- Combining

inline std::vector<ScoredMember> union_of(CollectionReader& reader,
                                          const std::vector<InputSet>& input_sets,
                                          AggregateFunction aggregate_function) {
  std::vector<ScoredMember> members;
  // Maps each member to its index in `members`. The map is never iterated, so its order cannot
  // affect the result.
  HashMap<std::string, std::size_t> member_indexes;
  for (const InputSet& input_set : input_sets) {
    if (!reader.is_within_memory_limit()) break;
    input_set.visit_members([&](std::string_view member, double score) {
      const double weighted_score = input_set.weighted_score(score);
      const auto [it, is_new] = member_indexes.try_emplace(std::string(member), members.size());
      if (is_new) {
        members.push_back({it->first, weighted_score});
        return reader.charge_buffered_element(2 * member.size() + kElementOverheadBytes);
      }
      double& aggregated_score = members[it->second].score;
      aggregated_score = aggregate_scores(aggregate_function, aggregated_score, weighted_score);
      return reader.charge_lookup_work();
    });
  }
  return members;
}

inline std::vector<ScoredMember> intersection_of(CollectionReader& reader,
                                                 const std::vector<InputSet>& input_sets,
                                                 const SetOperationQuery& query) {
  std::vector<ScoredMember> members;
  input_sets.front().visit_members([&](std::string_view member, double score) {
    double aggregated_score = input_sets.front().weighted_score(score);
    for (std::size_t i = 1; i < input_sets.size(); ++i) {
      const std::optional<double> other_score = input_sets[i].score(member);
      if (!other_score) return true;
      aggregated_score = aggregate_scores(query.aggregate_function, aggregated_score,
                                          input_sets[i].weighted_score(*other_score));
    }
    members.push_back({std::string(member), aggregated_score});
    return members.size() < query.max_members && reader.charge_buffered_element(member.size());
  });
  return members;
}

inline std::vector<ScoredMember> difference_of(CollectionReader& reader,
                                               const std::vector<InputSet>& input_sets) {
  std::vector<ScoredMember> members;
  input_sets.front().visit_members([&](std::string_view member, double score) {
    const bool is_in_other_set =
        std::any_of(input_sets.begin() + 1, input_sets.end(),
                    [&](const InputSet& input_set) { return input_set.score(member).has_value(); });
    if (is_in_other_set) return true;
    members.push_back({std::string(member), score});
    return reader.charge_buffered_element(member.size());
  });
  return members;
}

// Returns the union, intersection or difference for `query`, sorted by score and then by member.
inline std::vector<ScoredMember> combine_sets(CollectionReader& reader,
                                              const SetOperationQuery& query) {
  const std::vector<InputSet> input_sets = open_input_sets(reader, query);
  std::vector<ScoredMember> members = query.operation == SetOperation::kUnion
                                          ? union_of(reader, input_sets, query.aggregate_function)
                                      : query.operation == SetOperation::kDifference
                                          ? difference_of(reader, input_sets)
                                          : intersection_of(reader, input_sets, query);
  std::ranges::sort(members, [](const ScoredMember& a, const ScoredMember& b) {
    return std::tie(a.score, a.member) < std::tie(b.score, b.member);
  });
  return members;
}

inline Lookup reply_set_operation_result(const ReadCall& call, resp::Writer& reply,
                                         SetOperation operation) {
  SetOperationQuery query;
  query.operation = operation;
  Args options;
  if (!parse_input_keys(call.args.subspan(1), call.args[0], query, options, reply))
    return Lookup::kFound;
  // As in Redis, WRONGTYPE takes precedence over an invalid option.
  std::string option_error_reply;
  resp::Writer error_writer(option_error_reply, reply.protocol());
  (void)parse_set_operation_options(options, false, query, error_writer);
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    const std::vector<ScoredMember> members = combine_sets(reader, query);
    if (!option_error_reply.empty()) return reply.raw(option_error_reply);
    begin_members_reply(reply, members.size(), query.with_scores);
    for (const ScoredMember& scored_member : members) {
      if (!reader.is_within_memory_limit()) return;
      reply_member(reply, scored_member.member, scored_member.score, query.with_scores);
    }
  });
}

inline void store_set_operation_result(WriteCall& call, SetOperation operation) {
  SetOperationQuery query;
  query.operation = operation;
  Args options;
  if (!parse_input_keys(call.args.subspan(2), call.name, query, options, call.reply) ||
      !parse_set_operation_options(options, true, query, call.reply) || call.is_validation_only()) {
    return;
  }
  std::vector<ScoredMember> members;
  if (read_collections_during_write(
          call, [&](CollectionReader& reader) { members = combine_sets(reader, query); })) {
    store_members_and_reply(call, call.args[1], members);
  }
}

inline Lookup zintercard(const ReadCall& call, resp::Writer& reply) {
  SetOperationQuery query;
  query.operation = SetOperation::kIntersection;
  // ZINTERCARD ignores scores. MIN, unlike SUM, lets open_input_sets() skip duplicate keys.
  query.aggregate_function = AggregateFunction::kMin;
  Args options;
  if (!parse_input_keys(call.args.subspan(1), call.args[0], query, options, reply)) {
    return Lookup::kFound;
  }
  std::string option_error_reply;
  resp::Writer error_writer(option_error_reply, reply.protocol());
  query.max_members = parse_cardinality_limit(options, error_writer).value_or(1);
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    if (!option_error_reply.empty()) {
      (void)open_input_sets(reader, query);
      return reply.raw(option_error_reply);
    }
    reply.integer(static_cast<std::int64_t>(combine_sets(reader, query).size()));
  });
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kSetOperationCommands = with_default_docs_group("sorted-set", std::to_array<Command>({
    {.name = "zdiff",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kDifference>,
     .arity = -3, .flags = kReadOnly | kReturnsValues, .keys = {0, 0, 0, "RO access", 1},
     .since = "6.2.0", .complexity = "O(N log N) where N is the number of members of all sets",
     .summary = "Returns the members of the first sorted set that no other one has",
     .syntax = "numkeys key ... [WITHSCORES]", .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zdiffstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kDifference>,
     .feed = kFeedResult,
     .arity = -4, .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "OW update", 2}, .since = "6.2.0",
     .complexity = "O(N log N) where N is the number of members of all sets",
     .summary = "Stores the members of the first sorted set that no other one has",
     .syntax = "destination numkeys key ..."},
    {.name = "zinter",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kIntersection>,
     .arity = -3, .flags = kReadOnly | kReturnsValues, .keys = {0, 0, 0, "RO access", 1},
     .since = "6.2.0", .complexity = "O(N log N) where N is the number of members of all sets",
     .summary = "Returns the members that all sorted sets have",
     .syntax = "numkeys key ... [WEIGHTS weight ...] [AGGREGATE aggregate: SUM | MIN | MAX] "
         "[WITHSCORES]", .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zintercard", .read = &zintercard, .arity = -3, .flags = kReadOnly,
     .keys = {0, 0, 0, "RO access", 1}, .since = "7.0.0",
     .complexity = "O(N log N) where N is the number of members of all sets",
     .summary = "Counts the members that all sorted sets have",
     .syntax = "numkeys key ... [LIMIT limit]"},
    {.name = "zinterstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kIntersection>,
     .feed = kFeedResult,
     .arity = -4, .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "OW update", 2}, .since = "2.0.0",
     .complexity = "O(N log N) where N is the number of members of all sets",
     .summary = "Stores the members that all sorted sets have",
     .syntax = "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE aggregate: SUM | "
         "MIN | MAX]"},
    {.name = "zunion",
     .read = &bound_read_handler<reply_set_operation_result, SetOperation::kUnion>, .arity = -3,
     .flags = kReadOnly | kReturnsValues, .keys = {0, 0, 0, "RO access", 1}, .since = "6.2.0",
     .complexity = "O(N log N) where N is the number of members of all sets",
     .summary = "Returns the members that any sorted set has",
     .syntax = "numkeys key ... [WEIGHTS weight ...] [AGGREGATE aggregate: SUM | MIN | MAX] "
         "[WITHSCORES]", .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zunionstore",
     .write = &bound_write_handler<store_set_operation_result, SetOperation::kUnion>,
     .feed = kFeedResult, .arity = -4,
     .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "OW update", 2}, .since = "2.0.0",
     .complexity = "O(N log N) where N is the number of members of all sets",
     .summary = "Stores the members that any sorted set has",
     .syntax = "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE aggregate: SUM | "
         "MIN | MAX]"},
}));
// clang-format on

}  // namespace seshat::sorted_set_commands

#endif  // SESHAT_ADD_ONS_TYPES_SORTED_SET_ALGEBRA_HPP
