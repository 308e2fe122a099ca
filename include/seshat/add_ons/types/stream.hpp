// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/stream.hpp - XADD, XRANGE, XREAD and other commands for stream entries.
//
// Replies and errors are those of Redis 7.4. Each write handler is called twice: first to validate
// the arguments, then on every replica to apply the write (docs/adding-a-command.md).
// A generated id takes its time from the Raft log entry, so all replicas generate the same id.
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_STREAM_HPP
#define SESHAT_ADD_ONS_TYPES_STREAM_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/types/consumer_groups.hpp"
#include "seshat/add_ons/types/stream_feed.hpp"
#include "seshat/base/text.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"
#include "seshat/resp.hpp"

namespace seshat::stream_arguments {

using collections::StreamId;

inline constexpr std::string_view kInvalidIdError =
    "ERR Invalid stream ID specified as stream command argument";

// Says whether an argument is the start or the end of an id range.
enum class RangeSide : std::uint8_t { kFirst, kLast };

// ---- Trimming

// The options of XADD and XTRIM: MAXLEN | MINID [= | ~] threshold [LIMIT count].
struct TrimOptions {
  enum class Strategy : std::uint8_t { kNone, kMaxLen, kMinId };
  // How trimming treats entries that consumer groups still refer to: the options KEEPREF, DELREF
  // and ACKED of Redis (see stream_deletion.hpp).
  enum class ReferencePolicy : std::uint8_t { kKeepRef, kDelRef, kAcked };
  Strategy strategy = Strategy::kNone;
  std::optional<ReferencePolicy> reference_policy = {};
  bool trims_exactly = true;  // false for approximate trimming (~)
  std::uint64_t max_length = 0;
  StreamId min_id = {};
  std::optional<std::uint64_t> max_trim_count = {};  // maximum number of entries to remove

  // Returns how many of the oldest entries of `stream` these options would remove.
  [[nodiscard]] std::uint64_t count_entries_to_trim(collections::Stream& stream) const;
  // Trims `stream` and returns the number of entries removed.
  std::uint64_t trim_stream(collections::Stream& stream, const StreamFeed& feed) const;
};

// The arguments of XADD after the key.
struct XaddArguments {
  TrimOptions trim_options = {};
  bool may_create_stream = true;          // false if NOMKSTREAM was given
  std::optional<StreamId> id = {};        // id of the new entry; nullopt for `*` (auto-generated)
  bool has_explicit_sequence = true;      // false if the sequence number is `*`, as in `5-*`
  std::size_t first_field_arg_index = 0;  // index of the first field in the arguments
};

// ---- XREAD and XREADGROUP

struct XreadArguments {
  std::uint64_t max_entries_per_stream = 0;    // maximum entries per stream; 0: no limit
  std::optional<std::uint64_t> block_ms = {};  // BLOCK timeout; 0: forever; nullopt: don't block
  std::optional<std::string_view> group_name = {};
  std::string_view consumer_name = {};
  bool no_ack = false;  // NOACK: delivered entries do not become pending
  Args keys = {};
  Args id_args = {};  // one id for each key
};

// Parses the time or the sequence number of a stream id. Like Redis, also accepts " 5", "+5" and
// "007".
inline std::optional<std::uint64_t> parse_id_part(std::string_view text) {
  text.remove_prefix(std::min(text.find_first_not_of(" \t\n\v\f\r"), text.size()));
  if (text.starts_with('+')) text.remove_prefix(1);
  return seshat::parse_number<std::uint64_t>(text);
}

// Parses a stream id such as "5-1". If the part after the dash is omitted, as in "5", it defaults
// to `default_sequence`. Returns nullopt if `text` is not a valid id.
[[nodiscard]] inline std::optional<StreamId> parse_id(std::string_view text,
                                                      std::uint64_t default_sequence = 0) {
  constexpr std::size_t kMaxIdTextBytes = 127;
  if (text.size() > kMaxIdTextBytes) return std::nullopt;
  const std::size_t dash_position = text.find('-');
  const auto time_ms = parse_id_part(text.substr(0, dash_position));
  if (!time_ms) return std::nullopt;
  if (dash_position == std::string_view::npos) return StreamId{*time_ms, default_sequence};
  const auto parsed_sequence = parse_id_part(text.substr(dash_position + 1));
  if (!parsed_sequence) return std::nullopt;
  return StreamId{*time_ms, *parsed_sequence};
}

// Parses a stream id. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<StreamId> parse_id_or_reply(resp::Writer& reply,
                                                               std::string_view text) {
  const std::optional<StreamId> id = parse_id(text);
  if (!id) reply.error(kInvalidIdError);
  return id;
}

// Parses a list of stream ids. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<std::vector<StreamId>> parse_ids_or_reply(resp::Writer& reply,
                                                                             Args id_args) {
  std::vector<StreamId> ids;
  for (const std::string_view text : id_args) {
    const std::optional<StreamId> id = stream_arguments::parse_id_or_reply(reply, text);
    if (!id) return std::nullopt;
    ids.push_back(*id);
  }
  return ids;
}

// Parses one end of an id range: an id, "-", "+", or an exclusive bound such as "(5-1". On failure,
// writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<StreamId> parse_range_bound(resp::Writer& reply,
                                                               std::string_view text,
                                                               RangeSide side) {
  const bool is_range_start = side == RangeSide::kFirst;
  const std::uint64_t default_sequence = is_range_start ? 0 : collections::kMaxStreamId.sequence;
  if (text == "-") return StreamId{};
  if (text == "+") return collections::kMaxStreamId;
  const bool is_exclusive = text.size() > 1 && text.starts_with('(');
  std::optional<StreamId> id = parse_id(text.substr(is_exclusive ? 1 : 0), default_sequence);
  if (!id) {
    reply.error(kInvalidIdError);
  } else if (is_exclusive) {
    id = is_range_start ? next_stream_id(*id) : previous_stream_id(*id);
    if (!id) {
      reply.error(is_range_start ? "ERR invalid start ID for the interval"
                                 : "ERR invalid end ID for the interval");
    }
  }
  return id;
}

// ---- Trimming

// Returns how many of the oldest entries to remove. As in Redis, approximate trimming (~) removes
// only whole blocks of entries. Most XADD calls then remove nothing and write less to storage.
inline std::uint64_t TrimOptions::count_entries_to_trim(collections::Stream& stream) const {
  if (strategy == Strategy::kNone) return 0;
  const std::uint64_t length = stream.length();
  std::uint64_t excess_entry_count = 0;
  if (strategy == Strategy::kMinId) excess_entry_count = stream.lower_bound_position(min_id);
  if (strategy == Strategy::kMaxLen) excess_entry_count = length - std::min(length, max_length);
  if (trims_exactly) return excess_entry_count;
  const std::uint64_t trim_limit =
      max_trim_count.value_or(std::numeric_limits<std::uint64_t>::max());
  if (excess_entry_count == length && length <= trim_limit) return length;
  excess_entry_count = std::min(excess_entry_count, trim_limit);
  return excess_entry_count - excess_entry_count % collections::Stream::kEntriesPerTrimBlock;
}

inline std::uint64_t TrimOptions::trim_stream(collections::Stream& stream,
                                              const StreamFeed& feed) const {
  const std::uint64_t trim_count = count_entries_to_trim(stream);
  std::vector<collections::ConsumerGroup> consumer_groups;
  if (trim_count != 0 &&
      reference_policy.value_or(ReferencePolicy::kKeepRef) != ReferencePolicy::kKeepRef) {
    visit_consumer_group_names(stream, [&](std::string_view name) {
      return consumer_groups.emplace_back(stream, name).exists();
    });
  }
  if (consumer_groups.empty()) {
    stream.erase_oldest(trim_count);
    if (trim_count != 0) feed.add_trim(stream);
    return trim_count;
  }
  std::vector<StreamId> trimmed_ids;
  stream.visit({0, strategy == Strategy::kMinId ? trim_count : stream.length()},
               Direction::kForward, [&](const StreamId& id, std::string_view) {
                 for (std::size_t i = 0;
                      reference_policy == ReferencePolicy::kAcked && i < consumer_groups.size();
                      ++i) {
                   if (id > consumer_groups[i].last_delivered_id()) return false;
                   if (consumer_groups[i].find_pending_entry(id)) return true;
                 }
                 trimmed_ids.push_back(id);
                 return trimmed_ids.size() < trim_count;
               });
  // Save max_deleted_id and restore it below. erase() updates it, but trimming must not.
  const StreamId saved_max_deleted_id = stream.metadata().max_deleted_id;
  for (std::size_t i = 0; i < trimmed_ids.size() && !stream.failed(); ++i) {
    for (collections::ConsumerGroup& group : consumer_groups)
      feed.acknowledge(group, trimmed_ids[i]);
    stream.erase(trimmed_ids[i]);
  }
  stream.metadata().max_deleted_id = saved_max_deleted_id;
  if (!trimmed_ids.empty()) feed.add_trim(stream, trimmed_ids);
  return trimmed_ids.size();
}

// Parses the trimming options of XADD and XTRIM, one at a time.
class TrimOptionsParser {
 public:
  TrimOptionsParser(Args args, resp::Writer& reply) : args_(args), reply_(reply) {}

  [[nodiscard]] const TrimOptions& parsed_options() const { return options_; }
  [[nodiscard]] bool failed() const { return failed_; }
  // Writes an error reply and sets failed(). Returns true, which parse_option() passes on to say
  // that it has recognized the option.
  bool fail(std::string_view error) {
    reply_.error(error);
    failed_ = true;
    return true;
  }

  // Parses the trimming option at `arg_index` and advances the index past it. Returns false if the
  // argument is not a trimming option. An invalid value is reported through failed(), not through
  // the return value.
  [[nodiscard]] bool parse_option(std::size_t& arg_index) {
    constexpr std::array kReferencePolicyNames = {"keepref", "delref", "acked"};
    for (std::size_t i = 0; i < kReferencePolicyNames.size() && !options_.reference_policy; ++i) {
      if (!equals_ignoring_case(args_[arg_index], kReferencePolicyNames[i])) continue;
      options_.reference_policy = static_cast<TrimOptions::ReferencePolicy>(i);
      ++arg_index;
      return true;
    }
    if (arg_index + 1 >= args_.size()) return false;
    const bool is_maxlen = equals_ignoring_case(args_[arg_index], "maxlen");
    if (is_maxlen || equals_ignoring_case(args_[arg_index], "minid"))
      return parse_threshold(arg_index, is_maxlen);
    if (!equals_ignoring_case(args_[arg_index], "limit")) return false;
    const auto max_trim_count = arguments::parse_integer_or_reply(reply_, args_[arg_index + 1]);
    if (!max_trim_count) return failed_ = true;
    if (*max_trim_count < 0) return fail("ERR The LIMIT argument must be >= 0.");
    options_.max_trim_count = static_cast<std::uint64_t>(*max_trim_count);
    arg_index += 2;
    return true;
  }

  // Checks that the parsed options are compatible, and returns the options.
  // On failure, writes an error reply and returns nullopt.
  [[nodiscard]] std::optional<TrimOptions> finish() {
    constexpr std::uint64_t kDefaultMaxTrimmedEntries =
        100 * collections::Stream::kEntriesPerTrimBlock;
    const bool has_limit = options_.max_trim_count.has_value();
    if (options_.max_trim_count.value_or(0) != 0 &&
        options_.strategy == TrimOptions::Strategy::kNone) {
      fail("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy");
    } else if (has_limit && options_.trims_exactly) {
      fail("ERR syntax error, LIMIT cannot be used without the special ~ option");
    }
    if (failed_) return std::nullopt;
    if (!has_limit && !options_.trims_exactly) options_.max_trim_count = kDefaultMaxTrimmedEntries;
    if (options_.max_trim_count == 0) options_.max_trim_count.reset();
    return options_;
  }

 private:
  // Parses the option MAXLEN or MINID with its threshold, and advances `arg_index` past them.
  bool parse_threshold(std::size_t& arg_index, bool is_maxlen) {
    if (options_.strategy != TrimOptions::Strategy::kNone) {
      return fail("ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
    }
    options_.strategy = is_maxlen ? TrimOptions::Strategy::kMaxLen : TrimOptions::Strategy::kMinId;
    ++arg_index;
    options_.trims_exactly = true;
    if (arg_index + 1 < args_.size() && (args_[arg_index] == "~" || args_[arg_index] == "=")) {
      options_.trims_exactly = args_[arg_index++] == "=";
    }
    const std::string_view threshold = args_[arg_index++];
    if (is_maxlen) {
      const auto max_length = arguments::parse_integer_or_reply(reply_, threshold);
      if (!max_length) return failed_ = true;
      if (*max_length < 0) return fail("ERR The MAXLEN argument must be >= 0.");
      options_.max_length = static_cast<std::uint64_t>(*max_length);
    } else {
      const std::optional<StreamId> id = stream_arguments::parse_id_or_reply(reply_, threshold);
      if (!id) return failed_ = true;
      options_.min_id = *id;
    }
    return true;
  }

  Args args_;
  resp::Writer& reply_;
  TrimOptions options_;
  bool failed_ = false;
};

// Parses the arguments of XADD. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<XaddArguments> parse_xadd(const WriteCall& call) {
  const Args args = call.args;
  TrimOptionsParser trim_parser(args, call.reply);
  XaddArguments xadd_arguments;
  std::size_t arg_index = 2;
  while (arg_index < args.size() && args[arg_index] != "*") {
    if (trim_parser.parse_option(arg_index)) {
      if (trim_parser.failed()) return std::nullopt;
    } else if (equals_ignoring_case(args[arg_index], "nomkstream")) {
      xadd_arguments.may_create_stream = false;
      ++arg_index;
    } else {
      const std::string_view id_text = args[arg_index];
      // A malformed id such as `5-3-*` is refused when the entry is applied.
      const bool rejects_malformed_id = !call.is_validation_only();
      xadd_arguments.has_explicit_sequence =
          !id_text.ends_with("-*") ||
          (rejects_malformed_id && std::ranges::count(id_text, '-') > 1);
      xadd_arguments.id = stream_arguments::parse_id_or_reply(
          call.reply,
          xadd_arguments.has_explicit_sequence ? id_text : id_text.substr(0, id_text.size() - 2));
      if (!xadd_arguments.id) return std::nullopt;
      break;
    }
  }
  const std::optional<TrimOptions> trim_options = trim_parser.finish();
  if (!trim_options) return std::nullopt;
  xadd_arguments.trim_options = *trim_options;
  xadd_arguments.first_field_arg_index = arg_index + 1;
  if (args.size() < arg_index + 3 || (args.size() - arg_index) % 2 == 0) {
    call.reply.error(wrong_arity_error(call.name));
    return std::nullopt;
  }
  if (xadd_arguments.id == StreamId{} && xadd_arguments.has_explicit_sequence) {
    call.reply.error("ERR The ID specified in XADD must be greater than 0-0");
    return std::nullopt;
  }
  return xadd_arguments;
}

// Parses the arguments of XTRIM. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<TrimOptions> parse_xtrim(const WriteCall& call) {
  TrimOptionsParser trim_parser(call.args, call.reply);
  for (std::size_t arg_index = 2; arg_index < call.args.size();) {
    if (!trim_parser.parse_option(arg_index)) trim_parser.fail(arguments::kSyntaxError);
    if (trim_parser.failed()) return std::nullopt;
  }
  if (trim_parser.parsed_options().strategy == TrimOptions::Strategy::kNone &&
      trim_parser.parsed_options().max_trim_count.value_or(0) == 0) {
    trim_parser.fail("ERR syntax error, XTRIM must be called with a trimming strategy");
    return std::nullopt;
  }
  return trim_parser.finish();
}

// ---- XREAD and XREADGROUP

inline std::optional<std::uint64_t> parse_block_timeout_ms(resp::Writer& reply,
                                                           std::string_view text) {
  const auto timeout_ms =
      arguments::parse_integer_at_least(reply, text, std::numeric_limits<std::int64_t>::min(),
                                        "ERR timeout is not an integer or out of range");
  if (timeout_ms && *timeout_ms < 0) reply.error("ERR timeout is negative");
  if (!timeout_ms || *timeout_ms < 0) return std::nullopt;
  return static_cast<std::uint64_t>(*timeout_ms);
}

// Parses the arguments of XREADGROUP (if `is_xreadgroup`) or XREAD.
// On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<XreadArguments> parse_xread(Args args, bool is_xreadgroup,
                                                               resp::Writer& reply) {
  XreadArguments xread_arguments;
  const auto fail_with_error = [&reply](std::string_view error) {
    reply.error(error);
    return std::nullopt;
  };
  for (std::size_t i = 1; i < args.size(); ++i) {
    const std::size_t remaining_arg_count = args.size() - i - 1;
    if (equals_ignoring_case(args[i], "block") && remaining_arg_count > 0) {
      xread_arguments.block_ms = parse_block_timeout_ms(reply, args[++i]);
      if (!xread_arguments.block_ms) return std::nullopt;
    } else if (equals_ignoring_case(args[i], "count") && remaining_arg_count > 0) {
      const auto count = arguments::parse_integer_or_reply(reply, args[++i]);
      if (!count) return std::nullopt;
      xread_arguments.max_entries_per_stream =
          static_cast<std::uint64_t>(std::max<std::int64_t>(*count, 0));
    } else if (equals_ignoring_case(args[i], "streams") && remaining_arg_count > 0) {
      if (remaining_arg_count % 2 != 0) {
        return fail_with_error(std::string("ERR Unbalanced '") +
                               (is_xreadgroup ? "xreadgroup" : "xread") +
                               "' list of streams: for each stream key an ID or '" +
                               (is_xreadgroup ? ">" : "$") + "' must be specified.");
      }
      xread_arguments.keys = args.subspan(i + 1, remaining_arg_count / 2);
      xread_arguments.id_args = args.subspan(i + 1 + remaining_arg_count / 2);
      break;
    } else if (equals_ignoring_case(args[i], "group") && remaining_arg_count >= 2) {
      if (!is_xreadgroup) {
        return fail_with_error(
            "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.");
      }
      xread_arguments.group_name = args[i + 1];
      xread_arguments.consumer_name = args[i + 2];
      i += 2;
    } else if (equals_ignoring_case(args[i], "noack")) {
      if (!is_xreadgroup) {
        return fail_with_error(
            "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.");
      }
      xread_arguments.no_ack = true;
    } else {
      return fail_with_error(arguments::kSyntaxError);
    }
  }
  if (xread_arguments.keys.empty()) return fail_with_error(arguments::kSyntaxError);
  if (is_xreadgroup && !xread_arguments.group_name)
    return fail_with_error("ERR Missing GROUP option for XREADGROUP");
  return xread_arguments;
}

// Parses XREAD or XREADGROUP without replying. Returns nullopt if the arguments are invalid.
inline std::optional<XreadArguments> parse_xread_silently(Args args) {
  std::string discarded_reply;
  resp::Writer reply(discarded_reply, resp::Protocol::kResp2);
  return stream_arguments::parse_xread(args, equals_ignoring_case(args[0], "xreadgroup"), reply);
}

// Returns the BLOCK timeout of an XREAD or XREADGROUP request; 0 means forever.
// Returns nullopt if the request does not block.
[[nodiscard]] inline std::optional<std::uint64_t> block_timeout_ms(Args args) {
  const std::optional<XreadArguments> xread_arguments = parse_xread_silently(args);
  return xread_arguments ? xread_arguments->block_ms : std::nullopt;
}

// Returns the consumer group that an XREADGROUP request names.
// Blocked clients compete for new entries only within the same group.
[[nodiscard]] inline std::string_view consumer_group_of(Args args) {
  const std::optional<XreadArguments> xread_arguments = parse_xread_silently(args);
  return xread_arguments ? xread_arguments->group_name.value_or(std::string_view())
                         : std::string_view();
}

}  // namespace seshat::stream_arguments

namespace seshat::stream_commands {

// ---- Shared with add_ons/types/stream_group.hpp ---------------------------------------------------

using collections::Stream;
using collections::StreamId;
using WritableStream = WritableCollection<ValueType::kStream>;

inline void reply_id(resp::Writer& reply, const StreamId& id) { reply.bulk(format_stream_id(id)); }

// Writes one stream entry to the reply: its id, then its fields and values.
inline void reply_entry(resp::Writer& reply, const StreamId& id, std::string_view encoded_fields) {
  collections::StreamEntryFields fields(encoded_fields);
  reply.array(2);
  reply_id(reply, id);
  reply.array(fields.field_and_value_count());
  for (std::size_t i = 0; i < fields.field_and_value_count(); ++i) reply.bulk(fields.next());
}

// Writes the entries in `range` as an array. Returns false if the reply has become too large.
inline bool reply_entries(resp::Writer& reply, Stream& stream, const Stream::Range& range,
                          Direction direction, CollectionReader& reader) {
  reply.array(static_cast<std::size_t>(range.count));
  return stream.visit(range, direction, [&](const StreamId& id, std::string_view encoded_fields) {
    reply_entry(reply, id, encoded_fields);
    return reader.is_within_memory_limit();
  });
}

// Writes the header of an XREAD or XREADGROUP reply: a map in RESP3, an array of pairs in RESP2.
inline void begin_xread_reply(resp::Writer& reply, std::size_t stream_count) {
  reply.protocol() == resp::Protocol::kResp3 ? reply.map(stream_count) : reply.array(stream_count);
}

// Begins one stream's part of an XREAD or XREADGROUP reply. The caller writes the entries next.
inline void begin_per_stream_reply(resp::Writer& reply, std::string_view key) {
  if (reply.protocol() == resp::Protocol::kResp2) reply.array(2);
  reply.bulk(key);
}

// ---- XRANGE

// Parses the optional COUNT of XRANGE; a negative count becomes 0. On failure, writes an error
// reply and returns nullopt.
inline std::optional<std::uint64_t> parse_count_option(Args options, resp::Writer& reply) {
  std::int64_t count = arguments::kMaxInt64;
  for (std::size_t i = 0; i < options.size(); i += 2) {
    if (!equals_ignoring_case(options[i], "count") || i + 1 == options.size()) {
      reply.error(arguments::kSyntaxError);
      return std::nullopt;
    }
    const auto parsed_count = arguments::parse_integer_or_reply(reply, options[i + 1]);
    if (!parsed_count) return std::nullopt;
    count = std::max<std::int64_t>(*parsed_count, 0);
  }
  return static_cast<std::uint64_t>(count);
}

// Implements XRANGE and XREVRANGE.
inline Lookup reply_range(const ReadCall& call, resp::Writer& reply, Direction direction) {
  using stream_arguments::RangeSide;
  const bool is_forward = direction == Direction::kForward;
  const auto first_id =
      stream_arguments::parse_range_bound(reply, call.args[is_forward ? 2 : 3], RangeSide::kFirst);
  if (!first_id) return Lookup::kFound;
  const auto last_id =
      stream_arguments::parse_range_bound(reply, call.args[is_forward ? 3 : 2], RangeSide::kLast);
  if (!last_id) return Lookup::kFound;
  const auto count = parse_count_option(call.args.subspan(4), reply);
  if (!count) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Stream* stream = reader.open<ValueType::kStream>(call.args[1]);
    if (stream == nullptr) return reply.array(0);
    if (*count == 0) return reply.null_array();
    Stream::Range range = stream->range_between(*first_id, *last_id);
    const std::uint64_t entry_count = std::min(range.count, *count);
    if (!is_forward) range.first_position += range.count - entry_count;
    range.count = entry_count;
    reply_entries(reply, *stream, range, direction, reader);
  });
}

// ---- XREAD

// Returns the range of up to `count` entries after `id`. A `count` of 0 means no limit.
inline Stream::Range range_after(Stream& stream, const StreamId& id, std::uint64_t count) {
  const std::optional<StreamId> first_id = next_stream_id(id);
  Stream::Range range =
      first_id ? stream.range_between(*first_id, collections::kMaxStreamId) : Stream::Range{};
  if (count != 0) range.count = std::min(range.count, count);
  return range;
}

// Returns the id after which XREAD starts to read. `text` is an explicit id, "$" or "+".
// On failure, writes an error reply and returns nullopt.
inline std::optional<StreamId> resolve_read_after_id(std::string_view text, Stream* stream,
                                                     resp::Writer& reply) {
  if (text == "+" && stream != nullptr && stream->length() > 0)
    return previous_stream_id(stream->last_entry_id()).value_or(StreamId{});
  if (text == "$" || text == "+")
    return stream != nullptr ? stream->metadata().last_id : StreamId{};
  if (text != ">") return stream_arguments::parse_id_or_reply(reply, text);
  reply.error(
      "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
      "<consumer> option.");
  return std::nullopt;
}

// Returns the arguments for retrying a blocked XREAD. Replaces the request's ids with the resolved
// `read_after_ids`. Otherwise the retry would resolve "$" again, and miss the entries that were
// added while the client waited.
inline std::vector<std::string> xread_retry_args(Args args,
                                                 const std::vector<StreamId>& read_after_ids) {
  std::vector<std::string> retry_args(
      args.begin(), args.end() - static_cast<std::ptrdiff_t>(read_after_ids.size()));
  for (const StreamId& id : read_after_ids) retry_args.push_back(format_stream_id(id));
  return retry_args;
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup xlen(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Stream* stream = reader.open<ValueType::kStream>(call.args[1]);
    reply.integer(stream != nullptr ? static_cast<std::int64_t>(stream->length()) : 0);
  });
}

inline Lookup xread(const ReadCall& call, resp::Writer& reply) {
  const auto xread_arguments = stream_arguments::parse_xread(call.args, false, reply);
  if (!xread_arguments) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    struct StreamRangeToSend {
      std::string_view key;
      Stream* stream;
      Stream::Range range;
    };
    std::vector<StreamRangeToSend> ranges_to_send;
    std::vector<StreamId> read_after_ids;
    for (std::size_t i = 0; i < xread_arguments->keys.size(); ++i) {
      const std::string_view key = xread_arguments->keys[i];
      // As in Redis, a blocked client keeps waiting if its key now holds a value of another type.
      const bool is_no_longer_stream =
          call.is_blocking_retry && reader.type_of(key) != ValueType::kStream;
      Stream* stream = is_no_longer_stream ? nullptr : reader.open<ValueType::kStream>(key);
      if (reader.found_wrong_type_key()) return;
      const auto read_after_id = resolve_read_after_id(xread_arguments->id_args[i], stream, reply);
      if (!read_after_id) return;
      read_after_ids.push_back(*read_after_id);
      if (stream == nullptr) continue;
      const Stream::Range range =
          range_after(*stream, *read_after_id, xread_arguments->max_entries_per_stream);
      if (range.count > 0) ranges_to_send.push_back({key, stream, range});
    }
    if (ranges_to_send.empty()) {
      if (call.retry_args != nullptr)
        *call.retry_args = xread_retry_args(call.args, read_after_ids);
      return reply.null_array();
    }
    begin_xread_reply(reply, ranges_to_send.size());
    for (const StreamRangeToSend& result : ranges_to_send) {
      begin_per_stream_reply(reply, result.key);
      if (!reply_entries(reply, *result.stream, result.range, Direction::kForward, reader)) return;
    }
  });
}

// ---- Writing ------------------------------------------------------------------------------------

inline constexpr std::string_view kIdTooSmallError =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";

// Returns the id for the entry that XADD appends.
// Returns nullopt if the id would not be greater than `last_id`.
inline std::optional<StreamId> new_entry_id(const stream_arguments::XaddArguments& xadd_arguments,
                                            const StreamId& last_id, std::uint64_t now_ms) {
  if (!xadd_arguments.id) {
    return now_ms > last_id.time_ms ? StreamId{now_ms, 0} : next_stream_id(last_id);
  }
  StreamId id = *xadd_arguments.id;
  if (!xadd_arguments.has_explicit_sequence && id.time_ms == last_id.time_ms) {
    if (last_id.sequence == collections::kMaxStreamId.sequence) return std::nullopt;
    id.sequence = last_id.sequence + 1;
  }
  return id > last_id ? std::optional(id) : std::nullopt;
}

inline void xadd(WriteCall& call) {
  const auto xadd_arguments = stream_arguments::parse_xadd(call);
  if (!xadd_arguments || call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  if (stream.failed_to_open()) return;
  if (!stream.key_existed() && !xadd_arguments->may_create_stream) return call.reply.null();
  const StreamId& last_id = stream->metadata().last_id;
  if (last_id == collections::kMaxStreamId) {
    return call.reply.error(
        "ERR The stream has exhausted the last possible ID, unable to add more items");
  }
  const auto id = new_entry_id(*xadd_arguments, last_id, call.keyspace->now_ms());
  if (!id) return call.reply.error(kIdTooSmallError);
  const Args fields = call.args.subspan(xadd_arguments->first_field_arg_index);
  const StreamFeed feed{*call.keyspace, call.args[1]};
  stream->append(*id, fields);
  feed.add_entry(*id, fields);
  const std::uint64_t trimmed_count = xadd_arguments->trim_options.trim_stream(*stream, feed);
  stream.save();
  if (trimmed_count > 0) call.keyspace->add_key_event(kStreamEvents, "xtrim", call.args[1]);
  reply_id(call.reply, *id);
}

// Implements XDEL. As in Redis, an invalid id is an error only if the key exists.
inline void xdel(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  if (stream.failed_to_open()) return;
  if (!stream.key_existed()) return call.reply.integer(0);
  const auto ids = stream_arguments::parse_ids_or_reply(call.reply, call.args.subspan(2));
  if (!ids) return;
  std::int64_t deleted_count = 0;
  for (const StreamId& id : *ids) deleted_count += stream->erase(id) ? 1 : 0;
  if (deleted_count > 0) stream.save();
  call.reply.integer(deleted_count);
}

inline void xtrim(WriteCall& call) {
  const auto xtrim_options = stream_arguments::parse_xtrim(call);
  if (!xtrim_options || call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  if (stream.failed_to_open()) return;
  const std::uint64_t trimmed_count =
      xtrim_options->trim_stream(*stream, {*call.keyspace, call.args[1]});
  if (trimmed_count > 0) stream.save();
  call.reply.integer(static_cast<std::int64_t>(trimmed_count));
}

struct XsetidArguments {
  StreamId last_id;
  std::optional<std::uint64_t> entries_added;  // number of entries ever added to the stream
  StreamId max_deleted_id;                     // 0-0 keeps the current value
};

// Parses the arguments of XSETID. On failure, writes an error reply and returns nullopt.
inline std::optional<XsetidArguments> parse_xsetid(const WriteCall& call) {
  const auto fail_with_error = [&](std::string_view error) {
    call.reply.error(error);
    return std::nullopt;
  };
  const auto last_id = stream_arguments::parse_id_or_reply(call.reply, call.args[2]);
  if (!last_id) return std::nullopt;
  XsetidArguments parsed{*last_id, {}, {}};
  for (std::size_t i = 3; i < call.args.size(); i += 2) {
    const bool has_option_value = i + 1 < call.args.size();
    if (has_option_value && equals_ignoring_case(call.args[i], "entriesadded")) {
      const auto entries_added = arguments::parse_integer_or_reply(call.reply, call.args[i + 1]);
      if (!entries_added) return std::nullopt;
      if (*entries_added < 0) return fail_with_error("ERR entries_added must be positive");
      parsed.entries_added = static_cast<std::uint64_t>(*entries_added);
    } else if (has_option_value && equals_ignoring_case(call.args[i], "maxdeletedid")) {
      const auto max_deleted_id = stream_arguments::parse_id_or_reply(call.reply, call.args[i + 1]);
      if (!max_deleted_id) return std::nullopt;
      if (*last_id < *max_deleted_id) {
        return fail_with_error(
            "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id");
      }
      parsed.max_deleted_id = *max_deleted_id;
    } else {
      return fail_with_error(arguments::kSyntaxError);
    }
  }
  return parsed;
}

inline void xsetid(WriteCall& call) {
  const auto parsed = parse_xsetid(call);
  if (!parsed || call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  if (stream.failed_to_open()) return;
  if (!stream.key_existed()) return call.reply.error("ERR no such key");
  Stream::Metadata& metadata = stream->metadata();
  if (parsed->last_id < metadata.max_deleted_id) {
    return call.reply.error(
        "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id");
  }
  if (parsed->last_id < stream->last_entry_id()) {
    return call.reply.error(
        "ERR The ID specified in XSETID is smaller than the target stream top item");
  }
  if (parsed->entries_added && *parsed->entries_added < metadata.length) {
    return call.reply.error(
        "ERR The entries_added specified in XSETID is smaller than the target stream length");
  }
  metadata.last_id = parsed->last_id;
  if (parsed->entries_added) metadata.entries_added = *parsed->entries_added;
  if (parsed->max_deleted_id != StreamId{}) metadata.max_deleted_id = parsed->max_deleted_id;
  stream.save();
  call.reply.simple_string("OK");
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("stream", std::to_array<Command>({
    {.name = "xadd", .write = &xadd, .feed = kFeedByHandler, .arity = -5,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"}, .since = "5.0.0",
     .complexity = "O(log N) where N is the number of entries",
     .summary = "Appends an entry to a stream and returns its id",
     .syntax = "key [NOMKSTREAM@6.2.0] [condition@8.2.0: KEEPREF | DELREF | ACKED] "
         "[trim: (strategy: MAXLEN | MINID@6.2.0) [operator: "
         "equal='=' | approximately='~'] threshold [LIMIT@6.2.0 count]] (id_or_auto: auto_id='*' | "
         "id) (field_value: field value) ..."},
    {.name = "xdel", .write = &xdel, .feed = kFeedCommand, .arity = -3, .flags = kWrite | kFast,
     .keys = {1, 1, 1, "RW delete"}, .since = "5.0.0",
     .complexity = "O(N log M) where N is the number of ids and M the number of entries",
     .summary = "Deletes entries and returns how many there were", .syntax = "key id ..."},
    {.name = "xlen", .read = &xlen, .arity = 2, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"},
     .since = "5.0.0", .complexity = "O(1)", .summary = "Counts the entries of a stream",
     .syntax = "key"},
    {.name = "xrange", .read = &bound_read_handler<reply_range, Direction::kForward>, .arity = -4,
     .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"}, .since = "5.0.0",
     .complexity = "O(N) where N is the number of entries returned",
     .summary = "Returns the entries with ids in a range",
     .syntax = "key start=string end=string [COUNT count]",
     .resp2_conversion = Resp2Conversion::kNullArrays},
    {.name = "xread", .read = &xread, .arity = -4, .flags = kReadOnly | kReturnsValues,
     .keys = {0, 0, 0, "RO access", 0, 1}, .since = "5.0.0",
     .complexity = "O(N) where N is the number of entries returned",
     .summary = "Returns the entries after the given ids; can wait until there is one",
     .syntax = "[COUNT count] [BLOCK milliseconds] (STREAMS streams: key ... id ...)",
     .block_timeout_of = &stream_arguments::block_timeout_ms,
     .resp2_conversion = Resp2Conversion::kMapsAsPairs},
    {.name = "xrevrange", .read = &bound_read_handler<reply_range, Direction::kBackward>,
     .arity = -4, .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "5.0.0", .complexity = "O(N) where N is the number of entries returned",
     .summary = "Returns the entries with ids in a range, the last one first",
     .syntax = "key end=string start=string [COUNT count]",
     .resp2_conversion = Resp2Conversion::kNullArrays},
    {.name = "xsetid", .write = &xsetid, .feed = kFeedCommand, .arity = -3,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW update"}, .since = "5.0.0", .complexity = "O(1)",
     .summary = "Sets the last id of a stream, for tools that copy streams",
     .syntax = "key last-id [ENTRIESADDED@7.0.0 entries_added=integer] [MAXDELETEDID@7.0.0 "
         "max_deleted_entry_id]"},
    {.name = "xtrim", .write = &xtrim, .feed = kFeedByHandler, .arity = -4, .flags = kWrite,
     .keys = {1, 1, 1, "RW delete"},
     .since = "5.0.0", .complexity = "O(log N) where N is the number of entries",
     .summary = "Deletes the oldest entries of a stream",
     .syntax = "key (trim: (strategy: MAXLEN | MINID@6.2.0) [operator: equal='=' | "
         "approximately='~'] threshold [LIMIT@6.2.0 count]) "
         "[condition@8.2.0: KEEPREF | DELREF | ACKED]"},
}));
// clang-format on

}  // namespace seshat::stream_commands

#endif  // SESHAT_ADD_ONS_TYPES_STREAM_HPP
