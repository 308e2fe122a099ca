// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/sorted_set.hpp - ZADD, ZRANGE, ZRANK and other commands for sorted sets.
//
// Replies and errors are those of Redis 7.4. Each write handler is called twice: first to validate
// the arguments, then on every replica to apply the write (docs/adding-a-command.md).
// ZUNION, ZINTER and ZDIFF are in add_ons/types/sorted_set_algebra.hpp.
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_SORTED_SET_HPP
#define SESHAT_ADD_ONS_TYPES_SORTED_SET_HPP

#include <algorithm>
#include <array>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <vector>

#include "seshat/base/doubles.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::sorted_set_commands {

// A sorted set that a write command has opened for modification.
using WritableSortedSet = WritableCollection<ValueType::kSortedSet>;
struct ScoredMember {
  std::string member;
  double score;
};

// ---- Ranges

enum class RangeKind : std::uint8_t { kRank, kScore, kLex };

// One end of a range of scores or members.
struct RangeBound {
  double score = 0;
  std::string_view member = {};
  bool is_exclusive = false;
  int infinity_sign = 0;  // -1 for the BYLEX bound "-", 1 for "+", otherwise 0
};

struct RangeQuery {
  RangeKind range_kind = RangeKind::kRank;
  bool is_reverse = false;
  bool with_scores = false;
  std::int64_t start_index = 0;  // used only for RangeKind::kRank
  std::int64_t stop_index = 0;   // inclusive; used only for RangeKind::kRank
  RangeBound min;                // lower bound for BYSCORE or BYLEX
  RangeBound max;                // upper bound for BYSCORE or BYLEX
  std::int64_t offset = 0;
  std::int64_t limit = -1;  // negative: no limit
};

// Parses a number as leniently as Redis does with strtod(). Empty text is 0, an overflow is
// infinity, and a zero byte ends the text. Returns nullopt if `text` is not entirely a number.
inline std::optional<double> parse_lenient_double(std::string_view text) {
  text = text.substr(0, text.find('\0'));
  while (!text.empty() && (text.front() == ' ' || (text.front() >= '\t' && text.front() <= '\r'))) {
    text.remove_prefix(1);
  }
  if (text.empty()) return 0;
  if (const auto number = arguments::parse_double(text)) return number;
  const bool is_negative = text.front() == '-';
  if (is_negative || text.front() == '+') text.remove_prefix(1);
  double number = 0;
  const char* const end = text.data() + text.size();
  const auto [parsed_end, error] = read_double(text, number);
  if (error != std::errc::result_out_of_range || parsed_end != end) return std::nullopt;
  const std::size_t exponent_position = text.find_first_of("eE");
  const bool is_underflow = exponent_position != std::string_view::npos &&
                            text.substr(exponent_position + 1).starts_with('-');
  number = is_underflow ? 0 : std::numeric_limits<double>::infinity();
  return is_negative ? -number : number;
}

inline bool parse_score_bound(std::string_view text, RangeBound& bound) {
  bound.is_exclusive = text.starts_with('(');
  const auto score = parse_lenient_double(text.substr(bound.is_exclusive ? 1 : 0));
  bound.score = score.value_or(0);
  return score.has_value();
}

inline bool parse_lex_bound(std::string_view text, RangeBound& bound) {
  if (text == "-" || text == "+") {
    bound.infinity_sign = text == "-" ? -1 : 1;
    return true;
  }
  bound.is_exclusive = text.starts_with('(');
  if (!bound.is_exclusive && !text.starts_with('[')) return false;
  bound.member = text.substr(1);
  return true;
}

// Parses the range bounds `min_text` and `max_text` into `query`.
// On failure, writes an error reply and returns false.
inline bool parse_bounds(std::string_view min_text, std::string_view max_text, RangeQuery& query,
                         resp::Writer& reply) {
  if (query.range_kind == RangeKind::kRank) {
    const auto start_index = arguments::parse_integer_or_reply(reply, min_text);
    const auto stop_index =
        start_index ? arguments::parse_integer_or_reply(reply, max_text) : std::nullopt;
    if (!stop_index) return false;
    query.start_index = *start_index;
    query.stop_index = *stop_index;
    return true;
  }
  const bool by_score = query.range_kind == RangeKind::kScore;
  const auto parse_bound = by_score ? parse_score_bound : parse_lex_bound;
  if (parse_bound(min_text, query.min) && parse_bound(max_text, query.max)) return true;
  reply.error(by_score ? "ERR min or max is not a float"
                       : "ERR min or max not valid string range item");
  return false;
}

// The range options that a command's name implies, such as BYSCORE and REV for ZREVRANGEBYSCORE.
struct ImpliedRangeOptions {
  std::optional<RangeKind> range_kind = {};
  std::optional<bool> is_reverse = {};
  bool stores_result = false;  // true for ZRANGESTORE, which rejects WITHSCORES
};

inline bool parse_range_options(Args options, ImpliedRangeOptions implied_options,
                                RangeQuery& query, resp::Writer& reply) {
  for (std::size_t i = 0; i < options.size(); ++i) {
    const std::string_view option_name = options[i];
    if (!implied_options.stores_result && equals_ignoring_case(option_name, "withscores")) {
      query.with_scores = true;
    } else if (equals_ignoring_case(option_name, "limit") && i + 2 < options.size()) {
      if (!arguments::parse_limit(reply, options.subspan(i + 1), query)) return false;
      i += 2;
    } else if (!implied_options.is_reverse && equals_ignoring_case(option_name, "rev")) {
      implied_options.is_reverse = true;
    } else if (!implied_options.range_kind && equals_ignoring_case(option_name, "bylex")) {
      implied_options.range_kind = RangeKind::kLex;
    } else if (!implied_options.range_kind && equals_ignoring_case(option_name, "byscore")) {
      implied_options.range_kind = RangeKind::kScore;
    } else {
      reply.error(arguments::kSyntaxError);
      return false;
    }
  }
  query.range_kind = implied_options.range_kind.value_or(RangeKind::kRank);
  query.is_reverse = implied_options.is_reverse.value_or(false);
  return true;
}

// Parses the two bounds and the options of a ZRANGE-like command.
// On failure, writes an error reply and returns nullopt.
inline std::optional<RangeQuery> parse_range_query(Args args,
                                                   const ImpliedRangeOptions& implied_options,
                                                   resp::Writer& reply) {
  RangeQuery query;
  if (!parse_range_options(args.subspan(2), implied_options, query, reply)) return std::nullopt;
  if (query.limit != -1 && query.range_kind == RangeKind::kRank) {
    reply.error(
        "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX");
    return std::nullopt;
  }
  if (query.with_scores && query.range_kind == RangeKind::kLex) {
    reply.error("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
    return std::nullopt;
  }
  const bool is_max_given_first = query.is_reverse && query.range_kind != RangeKind::kRank;
  if (!parse_bounds(args[is_max_given_first ? 1 : 0], args[is_max_given_first ? 0 : 1], query,
                    reply)) {
    return std::nullopt;
  }
  return query;
}

// Converts a score bound to a rank. For a lower bound, returns the rank of the first member in
// the range. For an upper bound (`is_upper_bound`), returns the rank just past the last member
// in the range.
inline std::uint64_t rank_of_score_bound(SortedSet& set, const RangeBound& bound,
                                         bool is_upper_bound) {
  return bound.is_exclusive == is_upper_bound ? set.count_scores_below(bound.score)
                                              : set.count_scores_at_most(bound.score);
}

// Like rank_of_score_bound(), but for a BYLEX bound. Assumes that all members have the same score.
inline std::uint64_t rank_of_lex_bound(SortedSet& set, const RangeBound& bound,
                                       bool is_upper_bound) {
  if (bound.infinity_sign != 0) return bound.infinity_sign < 0 ? 0 : set.size();
  double score = 0;
  set.visit(0, 1, Direction::kForward, [&](std::string_view, double first_score) {
    score = first_score;
    return false;
  });
  std::string member(bound.member);
  // count_scores_below() counts only the members that sort before `member`. To count the bound
  // itself too, append a zero byte, which gives the next possible string.
  if (bound.is_exclusive != is_upper_bound) member += '\0';
  return set.count_scores_below(score, member);
}

// Returns whether `member` is on the inner side of a BYLEX bound.
inline bool is_within_lex_bound(std::string_view member, const RangeBound& bound,
                                bool is_upper_bound) {
  const int order = bound.infinity_sign != 0 ? -bound.infinity_sign : member.compare(bound.member);
  return order == 0 ? !bound.is_exclusive : (order < 0) == is_upper_bound;
}

// Finds a BYLEX range by walking from the first member in it to the first one outside it. Redis
// promises nothing if the scores differ, but does this with small sets, and clients rely on it.
inline arguments::IndexRange walk_lex_range(SortedSet& set, const RangeQuery& query) {
  const auto is_within = [&](std::uint64_t rank, const RangeBound& bound, bool is_upper_bound) {
    bool result = false;
    set.visit(rank, 1, Direction::kForward, [&](std::string_view member, double) {
      return result = is_within_lex_bound(member, bound, is_upper_bound);
    });
    return result;
  };
  if (!is_within(0, query.max, true) || !is_within(set.size() - 1, query.min, false)) return {};
  const bool is_reverse = query.is_reverse;
  std::uint64_t skipped = 0;
  std::uint64_t count = 0;
  set.visit(0, set.size(), is_reverse ? Direction::kBackward : Direction::kForward,
            [&](std::string_view member, double) {
              if (count == 0 &&
                  !is_within_lex_bound(member, is_reverse ? query.max : query.min, is_reverse)) {
                ++skipped;
                return true;
              }
              if (!is_within_lex_bound(member, is_reverse ? query.min : query.max, !is_reverse))
                return false;
              ++count;
              return true;
            });
  return {.first = is_reverse ? set.size() - skipped - count : skipped, .count = count};
}

// Returns the range of ranks that `query` selects.
// Ranks count from the lowest score, even with REV.
inline arguments::IndexRange rank_range_of(SortedSet& set, const RangeQuery& query,
                                           ClusterVersion version) {
  arguments::IndexRange range;
  if (query.range_kind == RangeKind::kRank) {
    range = arguments::resolve_index_range(query.start_index, query.stop_index, set.size());
    if (query.is_reverse) range.first = set.size() - range.first - range.count;
    return range;
  }
  if (query.range_kind == RangeKind::kLex && set.size() <= collections::kMaxListpackMembers &&
      version >= ClusterVersion::k2_0) {
    range = walk_lex_range(set, query);
  } else {
    const auto rank_of_bound =
        query.range_kind == RangeKind::kScore ? rank_of_score_bound : rank_of_lex_bound;
    range.first = rank_of_bound(set, query.min, false);
    const std::uint64_t end_rank = rank_of_bound(set, query.max, true);
    range.count = end_rank > range.first ? end_rank - range.first : 0;
  }
  // A negative offset wraps around to a huge number, so the result is empty.
  const auto offset = static_cast<std::uint64_t>(query.offset);
  const std::uint64_t count_after_offset = range.count - std::min(offset, range.count);
  const std::uint64_t count =
      query.limit < 0 ? count_after_offset
                      : std::min(count_after_offset, static_cast<std::uint64_t>(query.limit));
  range.first += query.is_reverse ? count_after_offset - count : range.count - count_after_offset;
  range.count = count;
  return range;
}

inline Direction direction_of(bool is_reverse) {
  return is_reverse ? Direction::kBackward : Direction::kForward;
}

// Writes the array header for `member_count` members. With scores, RESP3 nests each member-score
// pair in its own array, while RESP2 uses one flat array.
inline void begin_members_reply(resp::Writer& reply, std::uint64_t member_count, bool with_scores) {
  const bool has_flat_pairs = with_scores && reply.protocol() == resp::Protocol::kResp2;
  reply.array(static_cast<std::size_t>(has_flat_pairs ? 2 * member_count : member_count));
}

inline void reply_member(resp::Writer& reply, std::string_view member, double score,
                         bool with_score) {
  if (with_score && reply.protocol() == resp::Protocol::kResp3) reply.array(2);
  reply.bulk(member);
  if (with_score) reply.double_number(score);
}

// Answers ZRANGE and its variants. `implied_options` follow from the command's name.
inline Lookup reply_range(const ReadCall& call, resp::Writer& reply,
                          const ImpliedRangeOptions& implied_options) {
  const auto query = parse_range_query(call.args.subspan(2), implied_options, reply);
  if (!query) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    SortedSet* set = reader.open<ValueType::kSortedSet>(call.args[1]);
    if (set == nullptr) return reply.array(0);
    const arguments::IndexRange range = rank_range_of(*set, *query, call.cluster_version);
    begin_members_reply(reply, range.count, query->with_scores);
    set->visit(range.first, range.count, direction_of(query->is_reverse),
               [&](std::string_view member, double score) {
                 reply_member(reply, member, score, query->with_scores);
                 return reader.is_within_memory_limit();
               });
  });
}

// Implements the older forms of ZRANGE, such as ZRANGEBYSCORE and ZREVRANGE.
inline Lookup reply_zrange_variant(const ReadCall& call, resp::Writer& reply, RangeKind range_kind,
                                   Direction direction) {
  return reply_range(call, reply, {range_kind, direction == Direction::kBackward});
}

// Implements ZCOUNT and ZLEXCOUNT.
inline Lookup reply_range_count(const ReadCall& call, resp::Writer& reply, RangeKind range_kind) {
  RangeQuery query;
  query.range_kind = range_kind;
  if (!parse_bounds(call.args[2], call.args[3], query, reply)) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    SortedSet* set = reader.open<ValueType::kSortedSet>(call.args[1]);
    reply.integer(set != nullptr ? static_cast<std::int64_t>(
                                       rank_range_of(*set, query, call.cluster_version).count)
                                 : 0);
  });
}

// Implements ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX.
inline void remove_range(WriteCall& call, RangeKind range_kind) {
  RangeQuery query;
  query.range_kind = range_kind;
  if (!parse_bounds(call.args[2], call.args[3], query, call.reply) || call.is_validation_only())
    return;
  WritableSortedSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  const arguments::IndexRange range = rank_range_of(*set, query, call.keyspace->cluster_version());
  set->erase_range(range.first, range.count);
  if (range.count > 0) set.save();
  if (range.count > 0 && call.keyspace->feed() != nullptr)
    call.keyspace->add_to_feed({"ZREMRANGEBYRANK", call.args[1], std::to_string(range.first),
                                std::to_string(range.first + range.count - 1)});
  call.reply.integer(static_cast<std::int64_t>(range.count));
}

// ---- Ranks

// Implements ZRANK and ZREVRANK.
inline Lookup reply_rank(const ReadCall& call, resp::Writer& reply, Direction direction) {
  const bool is_reverse = direction == Direction::kBackward;
  const bool with_score = call.args.size() == 4;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    if (call.args.size() > 4)
      return reply.error(wrong_arity_error(is_reverse ? "zrevrank" : "zrank"));
    if (with_score && !equals_ignoring_case(call.args[3], "withscore"))
      return reply.error(arguments::kSyntaxError);
    SortedSet* set = reader.open<ValueType::kSortedSet>(call.args[1]);
    const auto rank_and_score = set != nullptr ? set->rank_and_score(call.args[2]) : std::nullopt;
    if (!rank_and_score) return with_score ? reply.null_array() : reply.null();
    if (with_score) reply.array(2);
    reply.integer(is_reverse ? set->size() - 1 - rank_and_score->rank : rank_and_score->rank);
    if (with_score) reply.double_number(rank_and_score->score);
  });
}

// ---- ZADD

struct ZaddOptions {
  bool nx = false;
  bool xx = false;
  bool gt = false;
  bool lt = false;
  bool counts_changed_members = false;  // CH: the reply also counts updated members
  bool increments_score = false;        // INCR: add to the score instead of replacing it
};

// Parses the options of ZADD or GEOADD and returns the index of the first argument after them.
// GEOADD accepts only NX, XX and CH.
inline std::size_t parse_zadd_options(Args args, ZaddOptions& options, bool is_geoadd = false) {
  std::size_t arg_index = 2;
  for (; arg_index < args.size(); ++arg_index) {
    if (equals_ignoring_case(args[arg_index], "nx")) {
      options.nx = true;
    } else if (equals_ignoring_case(args[arg_index], "xx")) {
      options.xx = true;
    } else if (equals_ignoring_case(args[arg_index], "ch")) {
      options.counts_changed_members = true;
    } else if (!is_geoadd && equals_ignoring_case(args[arg_index], "incr")) {
      options.increments_score = true;
    } else if (!is_geoadd && equals_ignoring_case(args[arg_index], "gt")) {
      options.gt = true;
    } else if (!is_geoadd && equals_ignoring_case(args[arg_index], "lt")) {
      options.lt = true;
    } else {
      break;
    }
  }
  return arg_index;
}

// Returns the error message for incompatible ZADD options, or "" if they are compatible.
inline std::string_view zadd_options_error(const ZaddOptions& options, std::size_t pair_count) {
  if (options.nx && options.xx) {
    return "ERR XX and NX options at the same time are not compatible";
  }
  if ((options.gt && options.nx) || (options.lt && options.nx) || (options.gt && options.lt)) {
    return "ERR GT, LT, and/or NX options at the same time are not compatible";
  }
  if (options.increments_score && pair_count > 1) {
    return "ERR INCR option supports a single increment-element pair";
  }
  return {};
}

// The outcome of ZADD for one member.
struct ZaddOutcome {
  bool is_new = false;
  bool has_score_changed = false;
  // Resulting score; nullopt if the update was rejected.
  std::optional<double> resulting_score = {};
  bool is_nan = false;  // true if INCR produced a score that is not a number
};

// Adds or updates one member as `options` allow. If `new_members` is not null, a new member goes
// into that vector instead of `set`. The caller then inserts the new members with
// SortedSet::add_many().
inline ZaddOutcome add_or_update_member(SortedSet& set, std::string_view member, double score,
                                        const ZaddOptions& options,
                                        std::vector<SortedSet::ScoredMember>* new_members) {
  const std::optional<double> old_score = set.score(member);
  if (old_score ? options.nx : options.xx) return {};
  if (old_score && options.increments_score) score += *old_score;
  if (std::isnan(score)) return {false, false, {}, true};
  if (old_score && ((options.lt && score >= *old_score) || (options.gt && score <= *old_score)))
    return {};
  const bool has_score_changed = old_score && score != *old_score;
  if (!old_score && new_members != nullptr) {
    new_members->push_back({member, score});
  } else if (!old_score || has_score_changed) {
    set.put(member, score, old_score);
  }
  return {!old_score, has_score_changed, score};
}

// Returns whether to insert `score_member_pairs` in bulk with SortedSet::add_many().
// Bulk insertion is faster only for many members, and requires distinct members.
inline bool should_add_in_bulk(Args score_member_pairs) {
  constexpr std::size_t kMinMembersForBulkAdd = 32;
  if (score_member_pairs.size() < 2 * kMinMembersForBulkAdd) return false;
  std::vector<std::string_view> members;
  for (std::size_t i = 1; i < score_member_pairs.size(); i += 2)
    members.push_back(score_member_pairs[i]);
  std::ranges::sort(members);
  return std::ranges::adjacent_find(members) == members.end();
}

inline void add_members_and_reply(WriteCall& call, Args score_member_pairs,
                                  const std::vector<double>& scores, const ZaddOptions& options) {
  WritableSortedSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  std::int64_t added_count = 0;
  std::int64_t changed_count = 0;
  ZaddOutcome last_member_outcome;
  std::vector<SortedSet::ScoredMember> new_members;
  const bool adds_in_bulk = should_add_in_bulk(score_member_pairs);
  // The feed has the resulting scores, because Valkey refuses some spellings, such as 0x10.
  const bool has_feed = call.keyspace->feed() != nullptr;
  std::vector<std::string> feed_words;
  for (std::size_t i = 0; i < scores.size(); ++i) {
    last_member_outcome = add_or_update_member(*set, score_member_pairs[2 * i + 1], scores[i],
                                               options, adds_in_bulk ? &new_members : nullptr);
    if (last_member_outcome.is_nan)
      return call.reply.error("ERR resulting score is not a number (NaN)");
    added_count += last_member_outcome.is_new ? 1 : 0;
    changed_count += last_member_outcome.has_score_changed ? 1 : 0;
    if (has_feed && (last_member_outcome.is_new || last_member_outcome.has_score_changed))
      feed_words.insert(feed_words.end(), {resp::number_text(*last_member_outcome.resulting_score),
                                           std::string(score_member_pairs[2 * i + 1])});
  }
  if (has_feed) call.keyspace->feed_of(call.args[1]).add_in_parts("ZADD", feed_words, 2);
  set->add_many(new_members);
  if (added_count + changed_count > 0) set.save();
  if (!options.increments_score) {
    call.reply.integer(options.counts_changed_members ? added_count + changed_count : added_count);
  } else if (last_member_outcome.resulting_score) {
    call.reply.double_number(*last_member_outcome.resulting_score);
  } else {
    call.reply.null();
  }
}

// ---- ZPOPMIN and others

// Removes and returns up to `count` members. Takes the lowest scores if `pops_lowest` is true, and
// the highest otherwise.
inline std::vector<ScoredMember> pop_members(const WriteCall& call, SortedSet& set,
                                             bool pops_lowest, std::uint64_t count) {
  std::vector<ScoredMember> popped_members;
  count = std::min(count, set.size());
  const std::uint64_t first_rank = pops_lowest ? 0 : set.size() - count;
  set.visit(first_rank, count, direction_of(!pops_lowest),
            [&](std::string_view member, double score) {
              popped_members.push_back({std::string(member), score});
              return call.keyspace->rows().charge_memory(member.size() + 2 * kElementOverheadBytes);
            });
  set.erase_range(first_rank, count);
  return popped_members;
}

// Implements ZPOPMIN and ZPOPMAX.
inline void pop_members_and_reply(WriteCall& call, bool pops_lowest) {
  if (call.args.size() > 3) return call.reply.error(arguments::kSyntaxError);
  const bool has_count = call.args.size() == 3;
  const std::optional<std::int64_t> count = arguments::parse_pop_count(call.reply, call.args);
  if (!count || call.is_validation_only()) return;
  WritableSortedSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  const auto popped_members =
      pop_members(call, *set, pops_lowest, static_cast<std::uint64_t>(*count));
  if (!popped_members.empty()) set.save();
  // Without a count argument, the reply is a flat [member, score] array, even in RESP3.
  if (has_count) {
    begin_members_reply(call.reply, popped_members.size(), true);
  } else {
    call.reply.array(2 * popped_members.size());
  }
  for (const ScoredMember& scored_member : popped_members) {
    if (has_count) {
      reply_member(call.reply, scored_member.member, scored_member.score, true);
    } else {
      call.reply.bulk(scored_member.member);
      call.reply.double_number(scored_member.score);
    }
  }
}

// Replaces the value of `key` with a sorted set of `members`, and replies with the set's size.
inline void store_members_and_reply(WriteCall& call, std::string_view key,
                                    const std::vector<ScoredMember>& members) {
  WritableSortedSet set(call, key, WritableSortedSet::DiscardOldValueTag{});
  std::vector<SortedSet::ScoredMember> member_views;
  member_views.reserve(members.size());
  for (const ScoredMember& scored_member : members)
    member_views.push_back({scored_member.member, scored_member.score});
  set->add_many(member_views);
  set.save();
  call.reply.integer(static_cast<std::int64_t>(members.size()));
}

// Implements ZMPOP and BZMPOP: pops from the first non-empty sorted set. `args[0]` is ignored; it
// is the command name for ZMPOP and the timeout for BZMPOP.
inline void pop_from_first_nonempty_key(WriteCall& call, Args args) {
  const auto parsed = parse_multi_pop_arguments(args, "min", "max", call.reply);
  if (!parsed || call.is_validation_only()) return;
  for (const std::string_view key : parsed->keys) {
    if (call.should_skip_wrong_type(key, ValueType::kSortedSet)) continue;
    WritableSortedSet set(call, key);
    if (set.failed_to_open()) return;
    if (!set.key_existed()) continue;
    const auto popped_members = pop_members(call, *set, parsed->pops_from_front, parsed->count);
    call.keyspace->add_to_feed({parsed->pops_from_front ? "ZPOPMIN" : "ZPOPMAX", key,
                                std::to_string(popped_members.size())});
    set.save();
    call.reply.array(2);
    call.reply.bulk(key);
    call.reply.array(popped_members.size());
    for (const ScoredMember& scored_member : popped_members) {
      call.reply.array(2);
      call.reply.bulk(scored_member.member);
      call.reply.double_number(scored_member.score);
    }
    return;
  }
  call.reply.raw(kNullArrayReply);
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup zscore(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    SortedSet* set = reader.open<ValueType::kSortedSet>(call.args[1]);
    const auto score = set != nullptr ? set->score(call.args[2]) : std::nullopt;
    score ? reply.double_number(*score) : reply.null();
  });
}

inline Lookup zmscore(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    SortedSet* set = reader.open<ValueType::kSortedSet>(call.args[1]);
    reply.array(call.args.size() - 2);
    for (const std::string_view member : call.args.subspan(2)) {
      const auto score = set != nullptr ? set->score(member) : std::nullopt;
      score ? reply.double_number(*score) : reply.null();
    }
  });
}

inline Lookup zrange(const ReadCall& call, resp::Writer& reply) {
  return reply_range(call, reply, {});
}

inline Lookup zrandmember(const ReadCall& call, resp::Writer& reply) {
  RandomElementsRequest request;
  if (!request.parse(call, reply, "withscores")) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    SortedSet* set = reader.open<ValueType::kSortedSet>(call.args[1]);
    request.reply_with_elements(call, reply, reader, set != nullptr ? &set->collection() : nullptr,
                                [&](const Element& element) {
                                  reply.bulk(SortedSet::member_of(element));
                                  if (request.with_values)
                                    reply.double_number(SortedSet::score_of(element));
                                });
  });
}

inline Lookup zscan(const ReadCall& call, resp::Writer& reply) {
  return reply_to_element_scan<ValueType::kSortedSet>(
      call, reply, [](SortedSet& set, auto& scan, std::vector<std::string>& members_and_scores) {
        return set.scan(scan.cursor, scan.count, [&](std::string_view member, double score) {
          if (!scan.matches_pattern(member)) return;
          members_and_scores.emplace_back(member);
          members_and_scores.push_back(resp::number_text(score));
        });
      });
}

// ---- Writing ------------------------------------------------------------------------------------

inline void zadd(WriteCall& call) {
  ZaddOptions options;
  const Args score_member_pairs = call.args.subspan(parse_zadd_options(call.args, options));
  if (score_member_pairs.empty() || score_member_pairs.size() % 2 != 0)
    return call.reply.error(arguments::kSyntaxError);
  const std::string_view options_error = zadd_options_error(options, score_member_pairs.size() / 2);
  if (!options_error.empty()) return call.reply.error(options_error);
  std::vector<double> scores;
  for (std::size_t i = 0; i < score_member_pairs.size(); i += 2) {
    const auto score = arguments::parse_double(score_member_pairs[i]);
    if (!score) return call.reply.error(arguments::kNotAFloatError);
    scores.push_back(*score);
  }
  if (!call.is_validation_only()) add_members_and_reply(call, score_member_pairs, scores, options);
}

inline void zincrby(WriteCall& call) {
  const auto increment = arguments::parse_double(call.args[2]);
  if (!increment) return call.reply.error(arguments::kNotAFloatError);
  if (call.is_validation_only()) return;
  ZaddOptions options;
  options.increments_score = true;
  add_members_and_reply(call, call.args.subspan(2), {*increment}, options);
}

inline void zrem(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableSortedSet set(call, call.args[1]);
  if (set.failed_to_open()) return;
  std::int64_t removed_count = 0;
  for (const std::string_view member : call.args.subspan(2))
    removed_count += set->erase(member) ? 1 : 0;
  if (removed_count > 0) set.save();
  call.reply.integer(removed_count);
}

inline void zpopmin(WriteCall& call) { pop_members_and_reply(call, true); }
inline void zpopmax(WriteCall& call) { pop_members_and_reply(call, false); }

inline void zmpop(WriteCall& call) { pop_from_first_nonempty_key(call, call.args); }

inline void zrangestore(WriteCall& call) {
  ImpliedRangeOptions implied_options;
  implied_options.stores_result = true;
  const auto query = parse_range_query(call.args.subspan(3), implied_options, call.reply);
  if (!query || call.is_validation_only()) return;
  std::vector<ScoredMember> range_members;
  const bool read_ok = read_collections_during_write(call, [&](CollectionReader& reader) {
    SortedSet* set = reader.open<ValueType::kSortedSet>(call.args[2]);
    if (set == nullptr) return;
    const arguments::IndexRange range =
        rank_range_of(*set, *query, call.keyspace->cluster_version());
    set->visit(range.first, range.count, Direction::kForward,
               [&](std::string_view member, double score) {
                 range_members.push_back({std::string(member), score});
                 return reader.charge_buffered_element(member.size());
               });
  });
  if (read_ok) store_members_and_reply(call, call.args[1], range_members);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("sorted-set", std::to_array<Command>({
    {.name = "zadd", .write = &zadd, .feed = kFeedByHandler, .arity = -4,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"}, .since = "1.2.0",
     .complexity = "O(log N) for each member, where N is the size of the set",
     .summary = "Adds members to a sorted set or changes their scores",
     .syntax = "key [condition@3.0.2: NX | XX] [comparison@6.2.0: GT | LT] [change='CH'@3.0.2] "
         "[increment='INCR'@3.0.2] (score_member: score=double member) ..."},
    {.name = "zcard", .read = &reply_collection_size<ValueType::kSortedSet>, .arity = 2,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "1.2.0", .complexity = "O(1)",
     .summary = "Counts the members of a sorted set", .syntax = "key"},
    {.name = "zcount", .read = &bound_read_handler<reply_range_count, RangeKind::kScore>,
     .arity = 4, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "2.0.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Counts the members with scores in a range",
     .syntax = "key min=double max=double"},
    {.name = "zincrby", .write = &zincrby, .feed = kFeedByHandler, .arity = 4,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW access update"}, .since = "1.2.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Adds to the score of a member", .syntax = "key increment member"},
    {.name = "zlexcount", .read = &bound_read_handler<reply_range_count, RangeKind::kLex>,
     .arity = 4, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "2.8.9",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Counts the members in a range of names", .syntax = "key min max"},
    {.name = "zmpop", .write = &zmpop, .feed = kFeedByHandler, .arity = -4,
     .flags = kWrite | kReturnsValues, .keys = {0, 0, 0, "RW access delete", 1}, .since = "7.0.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members removed",
     .summary = "Removes the members with the lowest or highest scores from the first sorted set "
         "that has any, and returns them",
     .syntax = "numkeys key ... (where: MIN | MAX) [COUNT count]"},
    {.name = "zmscore", .read = &zmscore, .arity = -3, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO access"}, .since = "6.2.0",
     .complexity = "O(N) where N is the number of members",
     .summary = "Returns the scores of members", .syntax = "key member ..."},
    {.name = "zpopmax", .write = &zpopmax, .feed = kFeedCommand, .arity = -2,
     .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access delete"}, .since = "5.0.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members removed",
     .summary = "Removes the members with the highest scores and returns them",
     .syntax = "key [count]", .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zpopmin", .write = &zpopmin, .feed = kFeedCommand, .arity = -2,
     .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access delete"}, .since = "5.0.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members removed",
     .summary = "Removes the members with the lowest scores and returns them",
     .syntax = "key [count]", .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zrandmember", .read = &zrandmember, .arity = -2, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "6.2.0",
     .complexity = "O(N log M) where N is the number of members returned and M the size of the set",
     .summary = "Returns random members of a sorted set",
     .syntax = "key [options: count [WITHSCORES]]",
     .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zrange", .read = &zrange, .arity = -4, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.2.0",
     .complexity = "O(log N + M) where N is the size of the set and M the number of members "
         "returned", .summary = "Returns members in a range of ranks, scores or names",
     .syntax = "key start=string stop=string [sortby@6.2.0: BYSCORE | BYLEX] [REV@6.2.0] "
         "[LIMIT@6.2.0 offset_count: offset count] [WITHSCORES]", .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zrangebylex",
     .read = &bound_read_handler<reply_zrange_variant, RangeKind::kLex, Direction::kForward>,
     .arity = -4, .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "2.8.9",
     .complexity = "O(log N + M) where N is the size of the set and M the number of members "
         "returned", .summary = "Returns members in a range of names",
     .syntax = "key min max [LIMIT offset_count: offset count]"},
    {.name = "zrangebyscore", .read = &bound_read_handler<reply_zrange_variant, RangeKind::kScore,
     Direction::kForward>, .arity = -4, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.5",
     .complexity = "O(log N + M) where N is the size of the set and M the number of members "
         "returned", .summary = "Returns members with scores in a range",
     .syntax = "key min=double max=double [WITHSCORES@2.0.0] [LIMIT offset_count: offset count]",
     .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zrangestore", .write = &zrangestore, .feed = kFeedResult, .arity = -5,
     .flags = kWrite | kDenyOom, .keys = {1, 2, 1, "OW update"}, .since = "6.2.0",
     .complexity = "O(log N + M) where N is the size of the set and M the number of members "
         "returned", .summary = "Stores members in a range of ranks, scores or names",
     .syntax = "dst=key src=key min max [sortby: BYSCORE | BYLEX] [REV] [LIMIT offset_count: "
         "offset count]"},
    {.name = "zrank", .read = &bound_read_handler<reply_rank, Direction::kForward>, .arity = -3,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "2.0.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Returns the rank of a member, from the lowest score",
     .syntax = "key member [WITHSCORE]", .resp2_conversion = Resp2Conversion::kNullArrayWithOption},
    {.name = "zrem", .write = &zrem, .feed = kFeedCommand, .arity = -3, .flags = kWrite | kFast,
     .keys = {1, 1, 1, "RW delete"}, .since = "1.2.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members removed",
     .summary = "Removes members from a sorted set", .syntax = "key member ..."},
    {.name = "zremrangebylex", .write = &bound_write_handler<remove_range, RangeKind::kLex>,
     .feed = kFeedByHandler,
     .arity = 4, .flags = kWrite, .keys = {1, 1, 1, "RW delete"}, .since = "2.8.9",
     .complexity = "O(M log N) where N is the size of the set and M the number of members removed",
     .summary = "Removes members in a range of names", .syntax = "key min max"},
    {.name = "zremrangebyrank", .write = &bound_write_handler<remove_range, RangeKind::kRank>,
     .feed = kFeedByHandler,
     .arity = 4, .flags = kWrite, .keys = {1, 1, 1, "RW delete"}, .since = "2.0.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members removed",
     .summary = "Removes members in a range of ranks", .syntax = "key start stop"},
    {.name = "zremrangebyscore", .write = &bound_write_handler<remove_range, RangeKind::kScore>,
     .feed = kFeedByHandler,
     .arity = 4, .flags = kWrite, .keys = {1, 1, 1, "RW delete"}, .since = "1.2.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members removed",
     .summary = "Removes members with scores in a range", .syntax = "key min=double max=double"},
    {.name = "zrevrange",
     .read = &bound_read_handler<reply_zrange_variant, RangeKind::kRank, Direction::kBackward>,
     .arity = -4, .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "1.2.0",
     .complexity = "O(log N + M) where N is the size of the set and M the number of members "
         "returned", .summary = "Returns members in a range of ranks, from the highest score",
     .syntax = "key start stop [WITHSCORES]", .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zrevrangebylex", .read = &bound_read_handler<reply_zrange_variant, RangeKind::kLex,
     Direction::kBackward>, .arity = -4, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.8.9",
     .complexity = "O(log N + M) where N is the size of the set and M the number of members "
         "returned", .summary = "Returns members in a range of names, in reverse order",
     .syntax = "key max min [LIMIT offset_count: offset count]"},
    {.name = "zrevrangebyscore",
     .read = &bound_read_handler<reply_zrange_variant, RangeKind::kScore,
     Direction::kBackward>, .arity = -4, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.2.0",
     .complexity = "O(log N + M) where N is the size of the set and M the number of members "
         "returned", .summary = "Returns members with scores in a range, from the highest score",
     .syntax = "key max=double min=double [WITHSCORES] [LIMIT offset_count: offset count]",
     .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "zrevrank", .read = &bound_read_handler<reply_rank, Direction::kBackward>,
     .arity = -3, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "2.0.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Returns the rank of a member, from the highest score",
     .syntax = "key member [WITHSCORE]", .resp2_conversion = Resp2Conversion::kNullArrayWithOption},
    {.name = "zscan", .read = &zscan, .arity = -3, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.8.0", .complexity = "O(1) for each call",
     .summary = "Lists the members of a sorted set in several steps",
     .syntax = "key cursor [MATCH pattern] [COUNT count]"},
    {.name = "zscore", .read = &zscore, .arity = 3, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO access"}, .since = "1.2.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Returns the score of a member", .syntax = "key member"},
}));
// clang-format on

}  // namespace seshat::sorted_set_commands

#endif  // SESHAT_ADD_ONS_TYPES_SORTED_SET_HPP
