// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/geo.hpp - GEOADD, GEOSEARCH and other geospatial commands.
//
//   GEOSEARCH bikes FROMLONLAT 15 37 BYRADIUS 200 km ASC COUNT 10 WITHDIST
//
// A location is a member of a sorted set. Its score encodes its coordinates
// (add_ons/types/geohash.hpp). Replies and errors are those of Redis 7.4.
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_GEO_HPP
#define SESHAT_ADD_ONS_TYPES_GEO_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/types/geohash.hpp"
#include "seshat/add_ons/types/sorted_set.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::geo_commands {

inline std::string format_fixed_point(double number, int decimal_places) {
  std::array<char, 400> buffer;  // large enough for any double
  char* const end = buffer.data() + buffer.size();
  return {buffer.data(),
          std::to_chars(buffer.data(), end, number, std::chars_format::fixed, decimal_places).ptr};
}

// Formats a longitude or latitude for a reply: 17 decimals, without trailing zeros.
inline std::string format_coordinate(double degrees) {
  std::string text = format_fixed_point(degrees, 17);
  text.erase(text.find_last_not_of('0') + 1);
  if (text.ends_with('.')) text.pop_back();
  return text == "-0" ? "0" : text;
}

using geohash::GeoPoint;
using sorted_set_commands::ScoredMember;

// ---- Arguments

enum class DistanceOrder : std::uint8_t { kNone, kNearestFirst, kFarthestFirst };

// The parsed arguments of GEOSEARCH, GEORADIUS and their variants.
struct GeoQuery {
  geohash::SearchArea area;
  std::optional<std::string_view> center_member = {};  // if set, `area` is centered on this member
  double meters_per_unit = 1;  // size of the query's distance unit, such as 1000 for km
  DistanceOrder order = DistanceOrder::kNone;
  std::uint64_t max_results = 0;        // maximum number of results; 0: no limit
  bool stops_at_first_matches = false;  // ANY: return the first matches found, not the nearest
  bool with_distance = false;
  bool with_hash = false;  // WITHHASH: also return each member's geohash score
  bool with_coordinates = false;
  std::optional<std::string_view> destination_key = {};  // key in which to store the results
  bool stores_distance = false;  // STOREDIST: store distances as scores, instead of geohashes
};

// Identifies a search command: GEORADIUS[BYMEMBER], its _RO form, GEOSEARCH or GEOSEARCHSTORE. Each
// variant accepts different options.
enum class SearchVariant : std::uint8_t { kRadius, kRadiusReadOnly, kSearch, kSearchStore };

// Parses a longitude and a latitude. On failure, writes an error reply and returns nullopt.
inline std::optional<GeoPoint> parse_geo_point(Args args, resp::Writer& reply) {
  const auto longitude = arguments::parse_double(args[0]);
  const auto latitude = longitude ? arguments::parse_double(args[1]) : std::nullopt;
  if (!latitude) {
    reply.error(arguments::kNotAFloatError);
    return std::nullopt;
  }
  const GeoPoint point{*longitude, *latitude};
  if (point.is_valid()) return point;
  // Formats a number with 6 decimals. std::to_string() would be too slow for huge numbers.
  const auto format_number = [](double number) {
    std::array<char, 320> digits{};
    return std::string(digits.data(), std::to_chars(digits.data(), digits.data() + digits.size(),
                                                    number, std::chars_format::fixed, 6)
                                          .ptr);
  };
  reply.error("ERR invalid longitude,latitude pair " + format_number(point.longitude) + "," +
              format_number(point.latitude));
  return std::nullopt;
}

// Parses a distance unit (M, KM, FT or MI) and returns its size in meters.
// On failure, writes an error reply and returns nullopt.
inline std::optional<double> parse_meters_per_unit(std::string_view name, resp::Writer& reply) {
  if (equals_ignoring_case(name, "m")) return 1;
  if (equals_ignoring_case(name, "km")) return 1000;
  if (equals_ignoring_case(name, "ft")) return 0.3048;
  if (equals_ignoring_case(name, "mi")) return 1609.34;
  reply.error("ERR unsupported unit provided. please use M, KM, FT, MI");
  return std::nullopt;
}

// Parses a radius and its unit into `query`. On failure, writes an error reply and returns false.
inline bool parse_radius(Args args, GeoQuery& query, resp::Writer& reply) {
  const auto radius = arguments::parse_double(args[0]);
  if (!radius || *radius < 0) {
    reply.error(radius ? "ERR radius cannot be negative" : "ERR need numeric radius");
    return false;
  }
  const auto meters_per_unit = parse_meters_per_unit(args[1], reply);
  if (!meters_per_unit) return false;
  query.meters_per_unit = *meters_per_unit;
  query.area.radius_m = *radius * *meters_per_unit;
  return true;
}

// Parses a width, a height and their unit into `query`.
// On failure, writes an error reply and returns false.
inline bool parse_box_dimensions(Args args, GeoQuery& query, resp::Writer& reply) {
  const auto width = arguments::parse_double(args[0]);
  const auto height = width ? arguments::parse_double(args[1]) : std::nullopt;
  if (!height) {
    reply.error(width ? "ERR need numeric height" : "ERR need numeric width");
    return false;
  }
  if (*width < 0 || *height < 0) {
    reply.error("ERR height or width cannot be negative");
    return false;
  }
  const auto meters_per_unit = parse_meters_per_unit(args[2], reply);
  if (!meters_per_unit) return false;
  query.meters_per_unit = *meters_per_unit;
  query.area.width_m = *width * *meters_per_unit;
  query.area.height_m = *height * *meters_per_unit;
  return true;
}

// Records which of the FROM... and BY... options of GEOSEARCH were given.
struct SeenSearchOptions {
  bool has_center = false;
  bool has_box = false;
  bool has_radius = false;
};

// Parses one FROMMEMBER, FROMLONLAT, BYRADIUS or BYBOX option. Returns the number of arguments
// consumed, or 0 if the option is unknown. If its value is invalid, writes an error reply and
// returns 0.
inline std::size_t parse_area_option(Args options, SeenSearchOptions& seen_options, GeoQuery& query,
                                     resp::Writer& reply) {
  const std::string_view name = options[0];
  const std::size_t argument_count = options.size() - 1;
  if (equals_ignoring_case(name, "frommember") && argument_count >= 1 &&
      (!seen_options.has_center || query.center_member)) {
    query.center_member = options[1];
    seen_options.has_center = true;
    return 2;
  }
  if (equals_ignoring_case(name, "fromlonlat") && argument_count >= 2 && !query.center_member) {
    const auto point = parse_geo_point(options.subspan(1), reply);
    query.area.center = point.value_or(GeoPoint{});
    seen_options.has_center = true;
    return point ? 3 : 0;
  }
  if (equals_ignoring_case(name, "byradius") && argument_count >= 2 && !seen_options.has_box) {
    seen_options.has_radius = true;
    return parse_radius(options.subspan(1), query, reply) ? 3 : 0;
  }
  if (equals_ignoring_case(name, "bybox") && argument_count >= 3 && !seen_options.has_radius) {
    seen_options.has_box = true;
    return parse_box_dimensions(options.subspan(1), query, reply) ? 4 : 0;
  }
  return 0;
}

// Parses one option that shapes the result, such as WITHDIST, COUNT or STORE. Returns the number of
// arguments consumed, or 0 if the option is unknown. If its value is invalid, writes an error reply
// and returns 0.
inline std::size_t parse_result_option(Args options, SearchVariant variant, GeoQuery& query,
                                       resp::Writer& reply) {
  const auto is_current_option = [&](std::string_view name) {
    return equals_ignoring_case(options[0], name);
  };
  const auto consume_flag_option = [](bool& flag) -> std::size_t {
    flag = true;
    return 1;
  };
  if (is_current_option("withdist")) return consume_flag_option(query.with_distance);
  if (is_current_option("withhash")) return consume_flag_option(query.with_hash);
  if (is_current_option("withcoord")) return consume_flag_option(query.with_coordinates);
  if (is_current_option("any")) return consume_flag_option(query.stops_at_first_matches);
  if (is_current_option("asc") || is_current_option("desc")) {
    query.order =
        is_current_option("asc") ? DistanceOrder::kNearestFirst : DistanceOrder::kFarthestFirst;
    return 1;
  }
  if (is_current_option("storedist") && variant == SearchVariant::kSearchStore)
    return consume_flag_option(query.stores_distance);
  if (options.size() < 2) return 0;
  if (is_current_option("count")) {
    const auto count = arguments::parse_integer_or_reply(reply, options[1]);
    if (count && *count <= 0) reply.error("ERR COUNT must be > 0");
    if (!count || *count <= 0) return 0;
    query.max_results = static_cast<std::uint64_t>(*count);
    return 2;
  }
  if (variant == SearchVariant::kRadius &&
      (is_current_option("store") || is_current_option("storedist"))) {
    query.destination_key = options[1];
    query.stores_distance = is_current_option("storedist");
    return 2;
  }
  return 0;
}

// Returns the error message for conflicting or missing options, or "" if the options are valid.
inline std::string option_combination_error(const GeoQuery& query, SearchVariant variant,
                                            const SeenSearchOptions& seen_options,
                                            std::string_view command_name) {
  const bool is_geosearch =
      variant == SearchVariant::kSearch || variant == SearchVariant::kSearchStore;
  if (query.destination_key && (query.with_distance || query.with_hash || query.with_coordinates)) {
    return std::string("ERR ") + (is_geosearch ? "GEOSEARCHSTORE" : "STORE option in GEORADIUS") +
           " is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
  }
  const std::string message_suffix = " can be specified for " + std::string(command_name);
  if (is_geosearch && !seen_options.has_center) {
    return "ERR exactly one of FROMMEMBER or FROMLONLAT" + message_suffix;
  }
  if (is_geosearch && !seen_options.has_box && !seen_options.has_radius) {
    return "ERR exactly one of BYRADIUS and BYBOX" + message_suffix;
  }
  return query.stops_at_first_matches && query.max_results == 0
             ? "ERR the ANY argument requires COUNT argument"
             : "";
}

// Parses all options of a search into `query`. On failure, writes an error reply and returns false.
inline bool parse_search_options(Args options, SearchVariant variant, std::string_view command_name,
                                 GeoQuery& query, resp::Writer& reply) {
  const bool is_geosearch =
      variant == SearchVariant::kSearch || variant == SearchVariant::kSearchStore;
  const std::size_t reply_start_offset = reply.size();
  SeenSearchOptions seen_options;
  while (!options.empty()) {
    std::size_t consumed_arg_count = parse_result_option(options, variant, query, reply);
    if (consumed_arg_count == 0 && is_geosearch && reply.size() == reply_start_offset) {
      consumed_arg_count = parse_area_option(options, seen_options, query, reply);
    }
    if (consumed_arg_count == 0) {
      if (reply.size() == reply_start_offset) reply.error(arguments::kSyntaxError);
      return false;
    }
    options = options.subspan(consumed_arg_count);
  }
  const std::string error_text =
      option_combination_error(query, variant, seen_options, command_name);
  if (!error_text.empty()) reply.error(error_text);
  // COUNT without ANY returns the nearest matches, so they must be sorted.
  if (query.max_results > 0 && !query.stops_at_first_matches &&
      query.order == DistanceOrder::kNone) {
    query.order = DistanceOrder::kNearestFirst;
  }
  return error_text.empty();
}

// Parses `GEORADIUS key longitude latitude radius unit ...`.
inline bool parse_georadius(Args args, SearchVariant variant, GeoQuery& query,
                            resp::Writer& reply) {
  const auto point = parse_geo_point(args.subspan(2), reply);
  if (!point) return false;
  query.area.center = *point;
  return parse_radius(args.subspan(4), query, reply) &&
         parse_search_options(args.subspan(6), variant, args[0], query, reply);
}

// Parses `GEORADIUSBYMEMBER key member radius unit ...`.
inline bool parse_georadiusbymember(Args args, SearchVariant variant, GeoQuery& query,
                                    resp::Writer& reply) {
  query.center_member = args[2];
  return parse_radius(args.subspan(3), query, reply) &&
         parse_search_options(args.subspan(5), variant, args[0], query, reply);
}

// ---- Searching

// A member that a geo search has found.
struct GeoMatch {
  std::string member;
  double score = 0;
  GeoPoint point;
  double distance_m = 0;
};

inline void sort_and_limit_matches(std::vector<GeoMatch>& matches, const GeoQuery& query) {
  if (query.order != DistanceOrder::kNone) {
    const bool is_nearest_first = query.order == DistanceOrder::kNearestFirst;
    std::ranges::stable_sort(matches, [&](const GeoMatch& a, const GeoMatch& b) {
      return is_nearest_first ? a.distance_m < b.distance_m : b.distance_m < a.distance_m;
    });
  }
  if (query.max_results > 0 && matches.size() > query.max_results)
    matches.resize(query.max_results);
}

// Returns the members of `set` that lie in the query's area, searching one geohash cell at a time.
// With ANY, the search ends after COUNT matches. With COUNT alone, surplus matches are dropped
// periodically to save memory.
inline std::vector<GeoMatch> find_members_in_area(CollectionReader& in, SortedSet& set,
                                                  const GeoQuery& query) {
  // A search that must check more members than this moves off the event loop. Checking one member
  // takes 1 to 2 microseconds.
  constexpr std::uint64_t kMaxCandidatesOnEventLoop = 2000;
  // The work charged to the command's budget for each member that the search examines.
  constexpr std::uint64_t kWorkPerCandidate = 1000;
  // Bounds the memory of a search with COUNT. When about 2 * (COUNT + this number) matches have
  // been collected, only the best COUNT are kept.
  constexpr std::size_t kMaxSurplusMatches = 1000;
  std::vector<GeoMatch> matches;
  std::size_t peak_match_count = 0;
  std::uint64_t candidate_count = 0;
  const std::uint64_t early_stop_match_count =
      query.stops_at_first_matches ? query.max_results : arguments::kMaxInt64;
  for (const geohash::ScoreRange& score_range : geohash::covering_score_ranges(query.area)) {
    if (matches.size() >= early_stop_match_count) break;
    const std::uint64_t first_rank = set.count_scores_below(score_range.first);
    const std::uint64_t end_rank = set.count_scores_below(score_range.end);
    if (end_rank <= first_rank) continue;
    candidate_count += end_rank - first_rank;
    if (!in.charge_read_bytes((end_rank - first_rank) * kWorkPerCandidate)) break;
    if (candidate_count > kMaxCandidatesOnEventLoop && !in.try_begin_long_work()) break;
    set.visit(
        first_rank, end_rank - first_rank, Direction::kForward,
        [&](std::string_view member, double score) {
          const GeoPoint point = geohash::score_to_point(score);
          const std::optional<double> distance_m = query.area.distance_if_inside(point);
          if (!distance_m) return true;
          matches.push_back({std::string(member), score, point, *distance_m});
          if (query.max_results > 0 && matches.size() / 2 > query.max_results + kMaxSurplusMatches)
            sort_and_limit_matches(matches, query);
          const bool is_new_peak = matches.size() > peak_match_count;
          peak_match_count = std::max(peak_match_count, matches.size());
          return (!is_new_peak || in.charge_buffered_element(member.size() + sizeof(GeoMatch))) &&
                 matches.size() < early_stop_match_count;
        });
  }
  return matches;
}

// Runs `query` on the sorted set at `key` and returns the matches in the requested order.
// Writes an error reply and returns nullopt if the member at the center does not exist.
inline std::optional<std::vector<GeoMatch>> run_query(CollectionReader& in, std::string_view key,
                                                      GeoQuery query, resp::Writer& reply) {
  std::vector<GeoMatch> matches;
  SortedSet* set = in.open<ValueType::kSortedSet>(key);
  if (set == nullptr) return matches;
  if (query.center_member) {
    const auto score = set->score(*query.center_member);
    if (!score) {
      reply.error("ERR could not decode requested zset member");
      return std::nullopt;
    }
    query.area.center = geohash::score_to_point(*score);
  }
  matches = find_members_in_area(in, *set, query);
  sort_and_limit_matches(matches, query);
  return matches;
}

// ---- Replies

inline void reply_coordinate(resp::Writer& reply, double degrees) {
  const std::string text = format_coordinate(degrees);
  if (reply.protocol() == resp::Protocol::kResp2) return reply.bulk(text);
  reply.raw("," + text + "\r\n");
}

// Writes a location as an array of longitude and latitude.
inline void reply_geo_point(resp::Writer& reply, const GeoPoint& point) {
  reply.array(2);
  reply_coordinate(reply, point.longitude);
  reply_coordinate(reply, point.latitude);
}

inline void reply_distance(resp::Writer& reply, double distance) {
  reply.bulk(format_fixed_point(distance, 4));
}

inline void reply_geo_match(resp::Writer& reply, const GeoMatch& match, const GeoQuery& query) {
  const std::size_t extra_field_count = (query.with_distance ? 1U : 0U) +
                                        (query.with_hash ? 1U : 0U) +
                                        (query.with_coordinates ? 1U : 0U);
  if (extra_field_count > 0) reply.array(1 + extra_field_count);
  reply.bulk(match.member);
  if (query.with_distance) reply_distance(reply, match.distance_m / query.meters_per_unit);
  if (query.with_hash)
    reply.integer(static_cast<std::int64_t>(geohash::score_to_geohash_bits(match.score)));
  if (query.with_coordinates) reply_geo_point(reply, match.point);
}

using QueryParser = bool (*)(Args args, SearchVariant variant, GeoQuery& query,
                             resp::Writer& reply);

// Implements GEOSEARCH and the read-only forms of GEORADIUS.
// As in Redis, WRONGTYPE takes precedence over an invalid option.
inline Lookup run_search_as_read(const ReadCall& call, resp::Writer& reply, SearchVariant variant,
                                 QueryParser parse) {
  GeoQuery query;
  std::string parse_error_reply;
  resp::Writer error_writer(parse_error_reply, reply.protocol());
  (void)parse(call.args, variant, query, error_writer);
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    if (!parse_error_reply.empty()) {
      (void)in.open<ValueType::kSortedSet>(call.args[1]);
      return reply.raw(parse_error_reply);
    }
    const auto matches = run_query(in, call.args[1], query, reply);
    if (!matches) return;
    reply.array(matches->size());
    for (const GeoMatch& match : *matches) {
      if (!in.is_within_memory_limit()) return;
      reply_geo_match(reply, match, query);
    }
  });
}

// Implements GEOSEARCHSTORE, GEORADIUS and GEORADIUSBYMEMBER. Stores the matches if the command
// names a destination key, and otherwise replies with them.
inline void run_search_as_write(WriteCall& call, SearchVariant variant, QueryParser parse) {
  GeoQuery query;
  if (!parse(call.args, variant, query, call.reply) || call.is_validation_only()) return;
  const std::string_view source_key = call.args[variant == SearchVariant::kSearchStore ? 2 : 1];
  std::optional<std::vector<GeoMatch>> matches;
  const bool read_ok = read_collections_during_write(
      call, [&](CollectionReader& in) { matches = run_query(in, source_key, query, call.reply); });
  if (!read_ok || !matches) return;
  if (!query.destination_key) {
    call.reply.array(matches->size());
    for (const GeoMatch& match : *matches) reply_geo_match(call.reply, match, query);
    return;
  }
  std::vector<ScoredMember> members;
  members.reserve(matches->size());
  for (GeoMatch& match : *matches) {
    const double score =
        query.stores_distance ? match.distance_m / query.meters_per_unit : match.score;
    members.push_back({std::move(match.member), score});
  }
  sorted_set_commands::store_members_and_reply(call, *query.destination_key, members);
}

inline bool parse_geosearch(Args args, SearchVariant variant, GeoQuery& query,
                            resp::Writer& reply) {
  const bool stores_result = variant == SearchVariant::kSearchStore;
  if (stores_result) query.destination_key = args[1];
  return parse_search_options(args.subspan(stores_result ? 3 : 2), variant, args[0], query, reply);
}

// Replies with an array that has one element for each requested member. visit(point) writes the
// element; `point` is null if the member does not exist.
template <class Visit>
Lookup reply_member_locations(const ReadCall& call, resp::Writer& reply, Visit visit) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    SortedSet* set = in.open<ValueType::kSortedSet>(call.args[1]);
    reply.array(call.args.size() - 2);
    for (const std::string_view member : call.args.subspan(2)) {
      const auto score = set != nullptr ? set->score(member) : std::nullopt;
      const GeoPoint point = geohash::score_to_point(score.value_or(0));
      visit(score ? &point : nullptr);
    }
  });
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup geodist(const ReadCall& call, resp::Writer& reply) {
  if (call.args.size() > 5) {
    reply.error(arguments::kSyntaxError);
    return Lookup::kFound;
  }
  std::optional<double> meters_per_unit = 1;
  if (call.args.size() == 5) meters_per_unit = parse_meters_per_unit(call.args[4], reply);
  if (!meters_per_unit) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    SortedSet* set = in.open<ValueType::kSortedSet>(call.args[1]);
    const auto from_score = set != nullptr ? set->score(call.args[2]) : std::nullopt;
    const auto to_score = from_score ? set->score(call.args[3]) : std::nullopt;
    if (!to_score) return reply.null();
    const double distance_m = geohash::distance_m(geohash::score_to_point(*from_score),
                                                  geohash::score_to_point(*to_score));
    reply_distance(reply, distance_m / *meters_per_unit);
  });
}

inline Lookup geohash(const ReadCall& call, resp::Writer& reply) {
  return reply_member_locations(call, reply, [&](const geohash::GeoPoint* point) {
    point != nullptr ? reply.bulk(geohash::geohash_string(*point)) : reply.null();
  });
}

inline Lookup geopos(const ReadCall& call, resp::Writer& reply) {
  return reply_member_locations(call, reply, [&](const geohash::GeoPoint* point) {
    point != nullptr ? reply_geo_point(reply, *point) : reply.null_array();
  });
}

// ---- Writing ------------------------------------------------------------------------------------

inline void geoadd(WriteCall& call) {
  sorted_set_commands::ZaddOptions options;
  const Args location_args =
      call.args.subspan(sorted_set_commands::parse_zadd_options(call.args, options, true));
  if (location_args.empty() || location_args.size() % 3 != 0 || (options.nx && options.xx)) {
    return call.reply.error(arguments::kSyntaxError);
  }
  std::vector<double> scores;
  // add_members_and_reply() expects ZADD's arguments: score, member, score, member... It takes the
  // scores from `scores`, so the score positions here hold only placeholders.
  std::vector<std::string_view> zadd_args;
  for (std::size_t i = 0; i < location_args.size(); i += 3) {
    const auto point = parse_geo_point(location_args.subspan(i), call.reply);
    if (!point) return;
    scores.push_back(geohash::point_to_score(*point));
    zadd_args.insert(zadd_args.end(), {location_args[i], location_args[i + 2]});
  }
  if (!call.is_validation_only())
    sorted_set_commands::add_members_and_reply(call, zadd_args, scores, options);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("geo", std::to_array<Command>({
    {.name = "geoadd", .write = &geoadd, .feed = kFeedByHandler, .arity = -5,
     .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "RW update"}, .since = "3.2.0",
     .complexity = "O(log N) for each member, where N is the size of the set",
     .summary = "Adds members with their longitude and latitude, or moves them",
     .syntax = "key [condition@6.2.0: NX | XX] [change='CH'@6.2.0] (longitude_latitude_member: "
         "longitude=double latitude=double member) ..."},
    {.name = "geodist", .read = &geodist, .arity = -4, .flags = kReadOnly,
     .keys = {1, 1, 1, "RO access"}, .since = "3.2.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Returns the distance between two members",
     .syntax = "key member1 member2 [unit: M | KM | FT | MI]"},
    {.name = "geohash", .read = &geohash, .arity = -2, .flags = kReadOnly,
     .keys = {1, 1, 1, "RO access"}, .since = "3.2.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members returned",
     .summary = "Returns the positions of members as geohashes, which other programs use, too",
     .syntax = "key [member ...]"},
    {.name = "geopos", .read = &geopos, .arity = -2, .flags = kReadOnly,
     .keys = {1, 1, 1, "RO access"}, .since = "3.2.0",
     .complexity = "O(M log N) where N is the size of the set and M the number of members returned",
     .summary = "Returns the longitude and latitude of members", .syntax = "key [member ...]",
     .resp2_conversion = Resp2Conversion::kNullArrays},
    {.name = "georadius",
     .write = &bound_write_handler<run_search_as_write, SearchVariant::kRadius, parse_georadius>,
     .feed = kFeedResult,
     .arity = -6, .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "RO access", 0, 0, 6},
     .since = "3.2.0",
     .complexity = "O(M + log N) where N is the size of the set and M the number of members near "
         "the area", .summary = "Finds or stores the members within a distance from a point",
     .syntax = "key longitude=double latitude=double radius=double (unit: M | KM | FT | MI) "
         "[WITHCOORD] [WITHDIST] [WITHHASH] [count: COUNT count [ANY@6.2.0]] [order: ASC | DESC] "
         "[store: STORE key | STOREDIST key]"},
    {.name = "georadius_ro",
     .read = &bound_read_handler<run_search_as_read, SearchVariant::kRadiusReadOnly,
     parse_georadius>, .arity = -6, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "3.2.10",
     .complexity = "O(M + log N) where N is the size of the set and M the number of members near "
         "the area", .summary = "Finds the members within a distance from a point",
     .syntax = "key longitude=double latitude=double radius=double (unit: M | KM | FT | MI) "
         "[WITHCOORD] [WITHDIST] [WITHHASH] [count: COUNT count [ANY@6.2.0]] [order: ASC | DESC]"},
    {.name = "georadiusbymember",
     .write = &bound_write_handler<run_search_as_write, SearchVariant::kRadius,
     parse_georadiusbymember>, .feed = kFeedResult, .arity = -5, .flags = kWrite | kDenyOom,
     .keys = {1, 1, 1, "RO access", 0, 0, 5}, .since = "3.2.0",
     .complexity = "O(M + log N) where N is the size of the set and M the number of members near "
         "the area", .summary = "Finds or stores the members within a distance from another member",
     .syntax = "key member radius=double (unit: M | KM | FT | MI) [WITHCOORD] [WITHDIST] "
         "[WITHHASH] [count: COUNT count [ANY]] [order: ASC | DESC] "
         "[store: STORE key | STOREDIST key]"},
    {.name = "georadiusbymember_ro",
     .read = &bound_read_handler<run_search_as_read, SearchVariant::kRadiusReadOnly,
     parse_georadiusbymember>, .arity = -5, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "3.2.10",
     .complexity = "O(M + log N) where N is the size of the set and M the number of members near "
         "the area", .summary = "Finds the members within a distance from another member",
     .syntax = "key member radius=double (unit: M | KM | FT | MI) [WITHCOORD] [WITHDIST] "
         "[WITHHASH] [count: COUNT count [ANY]] [order: ASC | DESC]"},
    {.name = "geosearch",
     .read = &bound_read_handler<run_search_as_read, SearchVariant::kSearch, parse_geosearch>,
     .arity = -7, .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "6.2.0",
     .complexity = "O(M + log N) where N is the size of the set and M the number of members near "
         "the area", .summary = "Finds the members within a circle or a box",
     .syntax = "key (from: FROMMEMBER member | (FROMLONLAT longitude_latitude: longitude=double "
         "latitude=double)) (by: (circle: BYRADIUS radius=double (unit: M | KM | FT | MI)) | (box: "
         "BYBOX width=double height=double (unit: M | KM | FT | MI))) [order: ASC | DESC] [count: "
         "COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]"},
    {.name = "geosearchstore",
     .write = &bound_write_handler<run_search_as_write, SearchVariant::kSearchStore,
     parse_geosearch>, .feed = kFeedResult, .arity = -8, .flags = kWrite | kDenyOom,
     .keys = {1, 2, 1, "OW update"}, .since = "6.2.0",
     .complexity = "O(M + log N) where N is the size of the set and M the number of members near "
         "the area", .summary = "Stores the members within a circle or a box",
     .syntax = "destination source (from: FROMMEMBER member | (FROMLONLAT longitude_latitude: "
         "longitude=double latitude=double)) (by: (circle: BYRADIUS radius=double (unit: M | KM | "
         "FT | MI)) | (box: BYBOX width=double height=double (unit: M | KM | FT | MI))) [order: "
         "ASC | DESC] [count: COUNT count [ANY]] [STOREDIST]"},
}));
// clang-format on

}  // namespace seshat::geo_commands

#endif  // SESHAT_ADD_ONS_TYPES_GEO_HPP
