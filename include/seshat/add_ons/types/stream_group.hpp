// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/stream_group.hpp - XREADGROUP, XACK, XCLAIM and other consumer group writes.
//
// Replies and errors are those of Redis 7.4. Each handler is called twice: first to validate the
// arguments, then on every replica to apply the write (docs/adding-a-command.md). Delivery times
// and last-seen times come from the Raft log entry. The read-only commands for consumer groups are
// in add_ons/types/stream_info.hpp.
//
// A command delivers about 8 MB of a stream's entries at most. It then stops as if COUNT had been
// reached, and the client gets the remaining entries with its next command.
//
// Threads: these commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_STREAM_GROUP_HPP
#define SESHAT_ADD_ONS_TYPES_STREAM_GROUP_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/types/consumer_groups.hpp"
#include "seshat/add_ons/types/stream.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::stream_group_commands {

using collections::ConsumerGroup;
using collections::kMaxStreamId;
using collections::PendingEntry;
using collections::Stream;
using collections::StreamId;
using stream_commands::reply_entry;
using stream_commands::reply_id;
using stream_commands::WritableStream;

// Buffers the elements of a RESP array whose length is not known in advance.
class ArrayReplyBuffer {
 public:
  explicit ArrayReplyBuffer(const resp::Writer& reply)
      : element_writer_(encoded_elements_, reply.protocol()) {}
  // Starts a new array element. The caller must write the element to the returned writer.
  [[nodiscard]] resp::Writer& begin_element() {
    ++element_count_;
    return element_writer_;
  }
  [[nodiscard]] std::size_t count() const { return element_count_; }
  [[nodiscard]] std::size_t size_bytes() const { return encoded_elements_.size(); }
  // Returns whether the buffer has reached kMaxReplyBytes. If so, the caller should stop adding.
  [[nodiscard]] bool is_full() const { return encoded_elements_.size() >= kMaxReplyBytes; }
  void write_to(resp::Writer& reply) const {
    reply.array(element_count_);
    reply.raw(encoded_elements_);
  }

 private:
  static constexpr std::size_t kMaxReplyBytes = 8U << 20;
  std::string encoded_elements_;
  resp::Writer element_writer_;
  std::size_t element_count_ = 0;
};

inline std::string missing_key_or_group_error(std::string_view key, std::string_view group) {
  return "NOGROUP No such key '" + std::string(key) + "' or consumer group '" + std::string(group) +
         "'";
}

inline std::string missing_group_error(std::string_view group, std::string_view key) {
  return "NOGROUP No such consumer group '" + std::string(group) + "' for key name '" +
         std::string(key) + "'";
}

// Returns the error text for an unknown subcommand or a wrong number of arguments.
inline std::string subcommand_syntax_error(std::string_view command, std::string_view subcommand) {
  constexpr std::size_t kMaxQuotedSubcommandBytes = 128;
  return "ERR unknown subcommand or wrong number of arguments for '" +
         std::string(subcommand.substr(0, kMaxQuotedSubcommandBytes)) + "'. Try " +
         std::string(command) + " HELP.";
}

inline std::uint64_t elapsed_ms(std::uint64_t since_ms, std::uint64_t now_ms) {
  return now_ms - std::min(since_ms, now_ms);
}

inline void reply_count(resp::Writer& reply, std::uint64_t count) {
  reply.integer(static_cast<std::int64_t>(count));
}

// ---- XGROUP -------------------------------------------------------------------------------------

inline constexpr std::string_view kKeyMustExistError =
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use "
    "the MKSTREAM option to create an empty stream automatically.";

// The options of XGROUP CREATE and SETID.
struct XgroupOptions {
  bool may_create_stream = false;  // true if MKSTREAM was given
  ConsumerGroup::EntriesRead entries_read = {};
};

// Parses the options of XGROUP CREATE or SETID.
// On failure, writes an error reply and returns nullopt.
inline std::optional<XgroupOptions> parse_xgroup_options(const WriteCall& call,
                                                         bool allows_mkstream) {
  XgroupOptions options;
  for (std::size_t i = 5; i < call.args.size(); ++i) {
    if (allows_mkstream && equals_ignoring_case(call.args[i], "mkstream")) {
      options.may_create_stream = true;
    } else if (i + 1 < call.args.size() && equals_ignoring_case(call.args[i], "entriesread")) {
      const auto entries_read = arguments::parse_integer_or_reply(call.reply, call.args[++i]);
      if (!entries_read) return std::nullopt;
      if (*entries_read < -1) {
        call.reply.error("ERR value for ENTRIESREAD must be positive or -1");
        return std::nullopt;
      }
      options.entries_read.reset();
      if (*entries_read >= 0) options.entries_read = static_cast<std::uint64_t>(*entries_read);
    } else {
      call.reply.error(subcommand_syntax_error("XGROUP", call.args[1]));
      return std::nullopt;
    }
  }
  return options;
}

// The stream and consumer group on which an XGROUP subcommand operates.
struct XgroupTarget {
  explicit XgroupTarget(WriteCall& call) : stream(call, call.args[2]) {
    if (stream.failed_to_open()) return;
    if (stream.key_existed()) {
      group.emplace(*stream, call.args[3]);
    } else {
      call.reply.error(kKeyMustExistError);
    }
  }
  // Returns whether the group exists. If not, the client gets an error reply.
  [[nodiscard]] bool check_group_exists_or_reply(const WriteCall& call) const {
    if (!group) return false;
    if (group->exists()) return true;
    call.reply.error(missing_group_error(call.args[3], call.args[2]));
    return false;
  }

  WritableStream stream;
  // nullopt if the key holds no stream. The constructor has then written an error reply.
  std::optional<ConsumerGroup> group;
};

inline void xgroup_create(WriteCall& call) {
  constexpr std::size_t kMaxArguments = 8;
  const auto options = parse_xgroup_options(call, true);
  if (!options || call.is_validation_only()) return;
  WritableStream stream(call, call.args[2]);
  if (stream.failed_to_open()) return;
  if (!stream.key_existed() && !options->may_create_stream)
    return call.reply.error(kKeyMustExistError);
  if (call.args.size() > kMaxArguments) {
    return call.reply.error(subcommand_syntax_error("XGROUP", call.args[1]));
  }
  std::optional<StreamId> last_delivered_id = stream->metadata().last_id;
  if (call.args[4] != "$")
    last_delivered_id = stream_arguments::parse_id_or_reply(call.reply, call.args[4]);
  if (!last_delivered_id) return;
  ConsumerGroup group(*stream, call.args[3]);
  if (group.exists()) return call.reply.error("BUSYGROUP Consumer Group name already exists");
  group.create_or_update(*last_delivered_id, options->entries_read);
  stream.save();
  call.reply.simple_string("OK");
}

inline void xgroup_setid(WriteCall& call) {
  const auto options = parse_xgroup_options(call, false);
  if (!options || call.is_validation_only()) return;
  XgroupTarget target(call);
  if (!target.check_group_exists_or_reply(call)) return;
  if (call.args.size() != 5 && call.args.size() != 7) {
    return call.reply.error(subcommand_syntax_error("XGROUP", call.args[1]));
  }
  std::optional<StreamId> last_delivered_id = target.stream->metadata().last_id;
  if (call.args[4] == "-" || call.args[4] == "+") {
    last_delivered_id = call.args[4] == "-" ? StreamId{} : kMaxStreamId;
  } else if (call.args[4] != "$") {
    last_delivered_id = stream_arguments::parse_id_or_reply(call.reply, call.args[4]);
  }
  if (!last_delivered_id) return;
  target.group->create_or_update(*last_delivered_id, options->entries_read);
  target.stream.save();
  call.reply.simple_string("OK");
}

inline void xgroup_destroy(WriteCall& call) {
  if (call.is_validation_only()) return;
  XgroupTarget target(call);
  if (!target.group) return;
  const bool group_existed = target.group->exists();
  if (group_existed) {
    target.group->erase();
    target.stream.save();
  }
  call.reply.integer(group_existed ? 1 : 0);
}

inline void xgroup_createconsumer(WriteCall& call) {
  if (call.is_validation_only()) return;
  XgroupTarget target(call);
  if (!target.check_group_exists_or_reply(call)) return;
  const bool is_new = !target.group->find_consumer(call.args[4]);
  if (is_new) {
    target.group->add_or_touch_consumer(call.args[4], call.keyspace->now_ms());
    target.stream.save();
  }
  call.reply.integer(is_new ? 1 : 0);
}

inline void xgroup_delconsumer(WriteCall& call) {
  if (call.is_validation_only()) return;
  XgroupTarget target(call);
  if (!target.check_group_exists_or_reply(call)) return;
  const bool existed = target.group->find_consumer(call.args[4]).has_value();
  const std::uint64_t pending_count = target.group->erase_consumer(call.args[4]);
  if (existed) target.stream.save();
  reply_count(call.reply, pending_count);
}

// ---- XREADGROUP ---------------------------------------------------------------------------------

// Updates a consumer's last-seen time, and creates the consumer if necessary.
inline void add_or_touch_consumer(WriteCall& call, std::string_view key, ConsumerGroup& group,
                                  std::string_view consumer_name) {
  if (!group.find_consumer(consumer_name)) {
    call.keyspace->add_key_event(kStreamEvents, "xgroup-createconsumer", key);
    call.keyspace->add_to_feed({"XGROUP", "CREATECONSUMER", key, group.name(), consumer_name});
  }
  group.add_or_touch_consumer(consumer_name, call.keyspace->now_ms());
}

// Opens the consumer group in stream `stream_index` of an XREADGROUP request, and validates the id
// given for that stream. On failure, writes an error reply and returns nullopt.
inline std::optional<ConsumerGroup> open_group_for_read(
    const WriteCall& call, WritableStream& stream,
    const stream_arguments::XreadArguments& xread_arguments, std::size_t stream_index) {
  if (stream.failed_to_open()) return std::nullopt;
  std::optional<ConsumerGroup> group;
  if (stream.key_existed()) group.emplace(*stream, *xread_arguments.group_name);
  if (!group || !group->exists()) {
    call.reply.error(missing_key_or_group_error(xread_arguments.keys[stream_index],
                                                *xread_arguments.group_name) +
                     " in XREADGROUP with GROUP option");
    return std::nullopt;
  }
  const std::string_view id_text = xread_arguments.id_args[stream_index];
  if (id_text == "$" || id_text == "+") {
    const std::string id_phrase = "The " + std::string(id_text) + " ID ";
    call.reply.error(
        "ERR " + id_phrase +
        "is meaningless in the context of XREADGROUP: you want to read the history of this "
        "consumer by specifying a proper ID, or use the > ID to get new messages. " +
        id_phrase + "would just return an empty result set.");
    return std::nullopt;
  }
  if (id_text != ">" && !stream_arguments::parse_id_or_reply(call.reply, id_text))
    return std::nullopt;
  return group;
}

// Parses an id argument of XREADGROUP, and returns the id after which to redeliver pending entries.
// Returns nullopt for ">", which requests new entries instead. As in Redis, the highest possible id
// means the same as ">".
inline std::optional<StreamId> parse_redelivery_cursor(std::string_view text) {
  const std::optional<StreamId> id = stream_arguments::parse_id(text);
  return id == kMaxStreamId ? std::nullopt : id;
}

// Counts the delivery of entry `id` in a consumer group's entries-read counter.
// As in Redis, the counter may become unknown (nullopt) after XDEL.
inline void update_entries_read(Stream& stream, const StreamId& id,
                                ConsumerGroup::EntriesRead& entries_read) {
  if (entries_read && !stream.has_deletions_at_or_after(id)) {
    ++*entries_read;
  } else if (stream.metadata().entries_added > 0) {
    entries_read = stream.entries_added_up_to(id);
  }
}

// Delivers the stream entries that the consumer group has not received yet, and appends them to
// `entries_reply`. Leaves the group unchanged if there are no new entries.
inline void deliver_new_entries(const StreamFeed& feed,
                                const stream_arguments::XreadArguments& xread_arguments,
                                Stream& stream, ConsumerGroup& group,
                                ArrayReplyBuffer& entries_reply) {
  const Stream::Range range = stream_commands::range_after(stream, group.last_delivered_id(),
                                                           xread_arguments.max_entries_per_stream);
  std::vector<StreamId> ids;
  stream.visit(range, Direction::kForward,
               [&](const StreamId& id, std::string_view encoded_fields) {
                 reply_entry(entries_reply.begin_element(), id, encoded_fields);
                 ids.push_back(id);
                 return !entries_reply.is_full();
               });
  if (ids.empty()) return;
  ConsumerGroup::EntriesRead entries_read = group.entries_read();
  for (const StreamId& id : ids) update_entries_read(stream, id, entries_read);
  group.create_or_update(ids.back(), entries_read);
  feed.add_position(group);
  const std::uint64_t now_ms = feed.keyspace.now_ms();
  const std::uint32_t consumer_number = group.add_or_touch_consumer(
      xread_arguments.consumer_name, now_ms, xread_arguments.no_ack ? 0 : now_ms);
  if (xread_arguments.no_ack) return;
  group.record_delivery(ids, consumer_number, now_ms);
  feed.add_delivery(group, xread_arguments.consumer_name, ids, {consumer_number, now_ms, 1});
}

// Redelivers the consumer's pending entries with ids above `redelivery_cursor`, and appends them
// to `entries_reply`. If an entry was deleted from the stream, the reply has null in place of its
// fields.
inline void redeliver_pending_entries(const StreamFeed& feed,
                                      const stream_arguments::XreadArguments& xread_arguments,
                                      const StreamId& redelivery_cursor, Stream& stream,
                                      ConsumerGroup& group, ArrayReplyBuffer& entries_reply) {
  const std::uint64_t now_ms = feed.keyspace.now_ms();
  const std::uint32_t consumer_number =
      group.add_or_touch_consumer(xread_arguments.consumer_name, now_ms);
  // A next id always exists, because the caller never passes the highest possible id.
  const std::optional<StreamId> first_id = next_stream_id(redelivery_cursor);
  std::vector<std::pair<StreamId, PendingEntry>> redelivered_entries;
  const auto redeliver_entry = [&](const StreamId& id, const PendingEntry& entry) {
    resp::Writer& element_writer = entries_reply.begin_element();
    if (const auto encoded_fields = stream.find_encoded_fields(id)) {
      reply_entry(element_writer, id, *encoded_fields);
      redelivered_entries.emplace_back(id, entry);
    } else {
      element_writer.array(2);
      reply_id(element_writer, id);
      element_writer.null_array();
    }
    return entries_reply.count() != xread_arguments.max_entries_per_stream &&
           !entries_reply.is_full();
  };
  if (first_id)
    group.visit_pending_entries(*first_id, kMaxStreamId, consumer_number, redeliver_entry);
  for (const auto& [id, entry] : redelivered_entries) {
    const PendingEntry new_entry{consumer_number, now_ms, entry.delivery_count + 1};
    group.put_pending_entry(id, new_entry, entry);
    feed.add_delivery(group, xread_arguments.consumer_name, {&id, 1}, new_entry);
  }
}

inline void xreadgroup(WriteCall& call) {
  const auto xread_arguments = stream_arguments::parse_xread(call.args, true, call.reply);
  if (!xread_arguments || call.is_validation_only()) return;
  const std::size_t stream_count = xread_arguments->keys.size();
  // Validate all streams first, so that an error leaves all of them unchanged.
  for (std::size_t i = 0; i < stream_count && stream_count > 1; ++i) {
    WritableStream stream(call, xread_arguments->keys[i]);
    if (!open_group_for_read(call, stream, *xread_arguments, i)) return;
  }
  std::string encoded_stream_replies;
  std::size_t stream_reply_count = 0;
  for (std::size_t i = 0; i < stream_count; ++i) {
    WritableStream stream(call, xread_arguments->keys[i]);
    auto group = open_group_for_read(call, stream, *xread_arguments, i);
    if (!group) return;
    ArrayReplyBuffer entries_reply(call.reply);
    add_or_touch_consumer(call, xread_arguments->keys[i], *group, xread_arguments->consumer_name);
    const std::optional<StreamId> redelivery_cursor =
        parse_redelivery_cursor(xread_arguments->id_args[i]);
    const StreamFeed feed{*call.keyspace, xread_arguments->keys[i]};
    if (redelivery_cursor) {
      redeliver_pending_entries(feed, *xread_arguments, *redelivery_cursor, *stream, *group,
                                entries_reply);
    } else {
      deliver_new_entries(feed, *xread_arguments, *stream, *group, entries_reply);
    }
    stream.save();
    if (!redelivery_cursor && entries_reply.count() == 0) continue;
    resp::Writer stream_reply_writer(encoded_stream_replies, call.reply.protocol());
    stream_commands::begin_per_stream_reply(stream_reply_writer, xread_arguments->keys[i]);
    entries_reply.write_to(stream_reply_writer);
    ++stream_reply_count;
  }
  if (stream_reply_count == 0) return call.reply.raw(kNullArrayReply);
  stream_commands::begin_xread_reply(call.reply, stream_reply_count);
  call.reply.raw(encoded_stream_replies);
}

// ---- Pending entries ----------------------------------------------------------------------------

inline void xack(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  if (stream.failed_to_open()) return;
  if (!stream.key_existed()) return call.reply.integer(0);
  ConsumerGroup group(*stream, call.args[2]);
  if (!group.exists()) return call.reply.integer(0);
  const auto ids = stream_arguments::parse_ids_or_reply(call.reply, call.args.subspan(3));
  if (!ids) return;
  std::int64_t acknowledged_count = 0;
  for (const StreamId& id : *ids) acknowledged_count += group.acknowledge(id) ? 1 : 0;
  if (acknowledged_count > 0) stream.save();
  call.reply.integer(acknowledged_count);
}

// ---- Claiming -----------------------------------------------------------------------------------

struct ClaimOptions {
  std::uint64_t min_idle_ms = 0;
  bool returns_only_ids = false;  // true if JUSTID was given
  bool is_forced = false;         // FORCE: also claim entries that are not pending
  std::optional<std::uint64_t> delivery_time_ms = {};  // delivery time to set (IDLE or TIME)
  std::optional<std::uint64_t> delivery_count = {};    // delivery count to set (RETRYCOUNT)
};

// Transfers pending entries of a group to a consumer, for XCLAIM and XAUTOCLAIM.
class PendingEntryClaimer {
 public:
  PendingEntryClaimer(WriteCall& call, Stream& stream, ConsumerGroup& group,
                      const ClaimOptions& options)
      : call_(call),
        stream_(stream),
        group_(group),
        options_(options),
        claimed_entries_reply_(call.reply) {}

  // Returns the claimed entries, encoded for the reply.
  [[nodiscard]] ArrayReplyBuffer& claimed_entries_reply() { return claimed_entries_reply_; }

  enum class ClaimOutcome : std::uint8_t { kClaimed, kSkipped, kDeleted };
  // Tries to claim the stream entry `id`. `pending_entry` holds its delivery details, if it is
  // pending. If the stream no longer has `id`, acknowledges it and returns kDeleted.
  ClaimOutcome try_claim(const StreamId& id, const std::optional<PendingEntry>& pending_entry) {
    const auto encoded_fields = stream_.find_encoded_fields(id);
    if (!encoded_fields) {
      feed_.acknowledge(group_, id);
      return ClaimOutcome::kDeleted;
    }
    const std::uint64_t now_ms = call_.keyspace->now_ms();
    if (!pending_entry && !options_.is_forced) return ClaimOutcome::kSkipped;
    if (pending_entry &&
        elapsed_ms(pending_entry->delivered_at_ms, now_ms) < options_.min_idle_ms) {
      return ClaimOutcome::kSkipped;
    }
    options_.returns_only_ids
        ? reply_id(claimed_entries_reply_.begin_element(), id)
        : reply_entry(claimed_entries_reply_.begin_element(), id, *encoded_fields);
    if (!consumer_number_)
      consumer_number_ = group_.add_or_touch_consumer(call_.args[3], now_ms, now_ms);
    PendingEntry entry = pending_entry.value_or(PendingEntry{0, 0, 1});
    entry.consumer_number = *consumer_number_;
    entry.delivered_at_ms = options_.delivery_time_ms.value_or(now_ms);
    entry.delivery_count = options_.delivery_count.value_or(entry.delivery_count +
                                                            (options_.returns_only_ids ? 0 : 1));
    group_.put_pending_entry(id, entry, pending_entry);
    feed_.add_delivery(group_, call_.args[3], {&id, 1}, entry);
    return ClaimOutcome::kClaimed;
  }

 private:
  WriteCall& call_;
  const StreamFeed feed_{*call_.keyspace, call_.args[1]};
  Stream& stream_;
  ConsumerGroup& group_;
  const ClaimOptions& options_;
  ArrayReplyBuffer claimed_entries_reply_;
  std::optional<std::uint32_t> consumer_number_;
};

// Parses the min-idle-time of XCLAIM or XAUTOCLAIM.
// On failure, writes an error reply and returns nullopt.
inline std::optional<std::uint64_t> parse_min_idle_ms(const WriteCall& call,
                                                      std::string_view command) {
  const auto min_idle_ms = resp::parse_integer(call.args[4]);
  if (min_idle_ms) return static_cast<std::uint64_t>(std::max<std::int64_t>(*min_idle_ms, 0));
  call.reply.error("ERR Invalid min-idle-time argument for " + std::string(command));
  return std::nullopt;
}

// Opens the consumer group that XCLAIM or XAUTOCLAIM names.
// On failure, writes an error reply and returns nullopt.
inline std::optional<ConsumerGroup> open_group_for_claim(const WriteCall& call,
                                                         WritableStream& stream) {
  if (stream.failed_to_open()) return std::nullopt;
  std::optional<ConsumerGroup> group;
  if (stream.key_existed()) group.emplace(*stream, call.args[2]);
  if (group && group->exists()) return group;
  call.reply.error(missing_key_or_group_error(call.args[1], call.args[2]));
  return std::nullopt;
}

struct XclaimArguments {
  ClaimOptions options = {};
  std::vector<StreamId> ids = {};
  StreamId min_last_delivered_id = {};  // LASTID: raises the group's last delivered id to this id
};

// Parses one option of XCLAIM and advances `arg_index` past it.
// On failure, writes an error reply and returns false.
inline bool parse_xclaim_option(const WriteCall& call, std::size_t& arg_index,
                                XclaimArguments& parsed) {
  const std::string_view name = call.args[arg_index++];
  const auto option_name_is = [&](std::string_view option) {
    return equals_ignoring_case(name, option);
  };
  const bool has_option_value = arg_index < call.args.size();
  if (option_name_is("force") || option_name_is("justid")) {
    (option_name_is("force") ? parsed.options.is_forced : parsed.options.returns_only_ids) = true;
    return true;
  }
  if (has_option_value && option_name_is("lastid")) {
    const auto last_id = stream_arguments::parse_id_or_reply(call.reply, call.args[arg_index++]);
    parsed.min_last_delivered_id = last_id.value_or(StreamId{});
    return last_id.has_value();
  }
  if (!has_option_value ||
      !(option_name_is("idle") || option_name_is("time") || option_name_is("retrycount"))) {
    call.reply.error("ERR Unrecognized XCLAIM option '" + std::string(name) + "'");
    return false;
  }
  const auto option_value = resp::parse_integer(call.args[arg_index++]);
  if (!option_value) {
    const std::string_view uppercase_option_name = option_name_is("idle")   ? "IDLE"
                                                   : option_name_is("time") ? "TIME"
                                                                            : "RETRYCOUNT";
    call.reply.error("ERR Invalid " + std::string(uppercase_option_name) +
                     " option argument for XCLAIM");
    return false;
  }
  const auto now_ms = static_cast<std::int64_t>(call.keyspace->now_ms());
  if (option_name_is("retrycount")) {
    parsed.options.delivery_count.reset();
    if (*option_value >= 0)
      parsed.options.delivery_count = static_cast<std::uint64_t>(*option_value);
    return true;
  }
  // Replace a future delivery time with the current time, because the client's clock may be ahead.
  // Commands from `seshat import` are exempt: they keep the times of the source server.
  std::int64_t delivered_at_ms = *option_value;
  if (option_name_is("idle") && __builtin_sub_overflow(now_ms, *option_value, &delivered_at_ms))
    delivered_at_ms = now_ms;
  if (delivered_at_ms < 0 || (delivered_at_ms > now_ms && !call.keyspace->is_import_batch()))
    delivered_at_ms = now_ms;
  parsed.options.delivery_time_ms = static_cast<std::uint64_t>(delivered_at_ms);
  return true;
}

// Implements XCLAIM. The options begin at the first argument that is not a valid id.
inline void xclaim(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  auto group = open_group_for_claim(call, stream);
  if (!group) return;
  const auto min_idle_ms = parse_min_idle_ms(call, "XCLAIM");
  if (!min_idle_ms) return;
  XclaimArguments parsed;
  parsed.options.min_idle_ms = *min_idle_ms;
  std::size_t arg_index = 5;
  for (; arg_index < call.args.size(); ++arg_index) {
    const auto id = stream_arguments::parse_id(call.args[arg_index]);
    if (!id) break;
    parsed.ids.push_back(*id);
  }
  while (arg_index < call.args.size()) {
    if (!parse_xclaim_option(call, arg_index, parsed)) return;
  }
  const bool advances_last_delivered_id = parsed.min_last_delivered_id > group->last_delivered_id();
  if (advances_last_delivered_id) {
    group->create_or_update(parsed.min_last_delivered_id, group->entries_read());
    StreamFeed{*call.keyspace, call.args[1]}.add_position(*group);
  }
  add_or_touch_consumer(call, call.args[1], *group, call.args[3]);
  PendingEntryClaimer claimer(call, *stream, *group, parsed.options);
  for (const StreamId& id : parsed.ids) {
    if (claimer.claimed_entries_reply().is_full()) break;
    claimer.try_claim(id, group->find_pending_entry(id));
  }
  stream.save();
  claimer.claimed_entries_reply().write_to(call.reply);
}

struct XautoclaimArguments {
  ClaimOptions options = {};
  StreamId start_id = {};
  std::uint64_t max_claim_count = 100;
};

// Parses the arguments of XAUTOCLAIM. On failure, writes an error reply and returns nullopt.
inline std::optional<XautoclaimArguments> parse_xautoclaim(const WriteCall& call) {
  constexpr std::int64_t kMaxCount = std::numeric_limits<std::int64_t>::max() / 16;
  const auto min_idle_ms = parse_min_idle_ms(call, "XAUTOCLAIM");
  if (!min_idle_ms) return std::nullopt;
  XautoclaimArguments parsed;
  parsed.options.min_idle_ms = *min_idle_ms;
  const auto start_id = stream_arguments::parse_range_bound(call.reply, call.args[5],
                                                            stream_arguments::RangeSide::kFirst);
  if (!start_id) return std::nullopt;
  parsed.start_id = *start_id;
  for (std::size_t i = 6; i < call.args.size(); ++i) {
    if (equals_ignoring_case(call.args[i], "count") && i + 1 < call.args.size()) {
      const auto count = resp::parse_integer(call.args[++i]);
      if (!count || *count < 1 || *count > kMaxCount) {
        call.reply.error("ERR COUNT must be > 0");
        return std::nullopt;
      }
      parsed.max_claim_count = static_cast<std::uint64_t>(*count);
    } else if (equals_ignoring_case(call.args[i], "justid")) {
      parsed.options.returns_only_ids = true;
    } else {
      call.reply.error(arguments::kSyntaxError);
      return std::nullopt;
    }
  }
  return parsed;
}

// Returns up to `count` + 1 pending entries, starting at `start_id`.
// The extra entry tells the caller where to continue.
inline std::vector<std::pair<StreamId, PendingEntry>> read_pending_entries_from(
    ConsumerGroup& group, const StreamId& start_id, std::uint64_t count) {
  std::vector<std::pair<StreamId, PendingEntry>> pending_entries;
  group.visit_pending_entries(start_id, kMaxStreamId, {},
                              [&](const StreamId& id, const PendingEntry& entry) {
                                pending_entries.emplace_back(id, entry);
                                return pending_entries.size() <= count;
                              });
  return pending_entries;
}

// Implements XAUTOCLAIM. One call examines at most 10 * COUNT pending entries.
inline void xautoclaim(WriteCall& call) {
  constexpr std::uint64_t kMaxEntriesScannedPerClaim = 10;
  constexpr std::uint64_t kPendingEntriesPerBatch = 128;
  const auto parsed = parse_xautoclaim(call);
  if (!parsed || call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  auto group = open_group_for_claim(call, stream);
  if (!group) return;
  add_or_touch_consumer(call, call.args[1], *group, call.args[3]);
  PendingEntryClaimer claimer(call, *stream, *group, parsed->options);
  std::vector<StreamId> deleted_ids;
  std::uint64_t remaining_claim_attempts = kMaxEntriesScannedPerClaim * parsed->max_claim_count;
  std::optional<StreamId> start_id = parsed->start_id;
  const auto may_continue = [&] {
    return remaining_claim_attempts > 0 &&
           claimer.claimed_entries_reply().count() + deleted_ids.size() < parsed->max_claim_count &&
           !claimer.claimed_entries_reply().is_full();
  };
  while (start_id && may_continue()) {
    const auto pending_entries = read_pending_entries_from(
        *group, *start_id, std::min(remaining_claim_attempts, kPendingEntriesPerBatch));
    start_id.reset();
    for (const auto& [id, entry] : pending_entries) {
      // `pending_entries` may end with one extra entry, which marks where the next batch starts.
      const bool starts_next_batch =
          &id == &pending_entries.back().first && pending_entries.size() > kPendingEntriesPerBatch;
      if (starts_next_batch || !may_continue()) {
        start_id = id;
        break;
      }
      --remaining_claim_attempts;
      if (claimer.try_claim(id, entry) == PendingEntryClaimer::ClaimOutcome::kDeleted)
        deleted_ids.push_back(id);
    }
  }
  stream.save();
  call.reply.array(3);
  reply_id(call.reply, start_id.value_or(StreamId{}));
  claimer.claimed_entries_reply().write_to(call.reply);
  call.reply.array(deleted_ids.size());
  for (const StreamId& id : deleted_ids) reply_id(call.reply, id);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kXgroupSubcommands = with_default_docs_group("stream", std::to_array<Command>({
    {.name = "xgroup|create", .write = &xgroup_create, .feed = kFeedCommand, .arity = -5,
     .flags = kWrite | kDenyOom,
     .keys = {2, 2, 1, "RW insert"}, .since = "5.0.0", .complexity = "O(1)",
     .summary = "Creates a consumer group",
     .syntax = "key groupname (id: id | new_id='$') [MKSTREAM] [ENTRIESREAD "
         "entries_read=integer]"},
    {.name = "xgroup|createconsumer", .write = &xgroup_createconsumer, .feed = kFeedCommand,
     .arity = 5, .flags = kWrite | kDenyOom, .keys = {2, 2, 1, "RW insert"}, .since = "6.2.0",
     .complexity = "O(1)", .summary = "Creates a consumer in a consumer group",
     .syntax = "key groupname consumername"},
    {.name = "xgroup|delconsumer", .write = &xgroup_delconsumer, .feed = kFeedCommand, .arity = 5,
     .flags = kWrite, .keys = {2, 2, 1, "RW delete"}, .since = "5.0.0",
     .complexity = "O(N) where N is the number of its pending entries",
     .summary = "Deletes a consumer with its pending entries, and returns their number",
     .syntax = "key groupname consumername"},
    {.name = "xgroup|destroy", .write = &xgroup_destroy, .feed = kFeedCommand, .arity = 4,
     .flags = kWrite, .keys = {2, 2, 1, "RW delete"}, .since = "5.0.0", .complexity = "O(1)",
     .summary = "Deletes a consumer group", .syntax = "key groupname"},
    {.name = "xgroup|setid", .write = &xgroup_setid, .feed = kFeedCommand, .arity = -5,
     .flags = kWrite, .keys = {2, 2, 1, "RW update"}, .since = "5.0.0", .complexity = "O(1)",
     .summary = "Sets which entry a consumer group was last given",
     .syntax = "key groupname (id: id | new_id='$') [ENTRIESREAD entries_read=integer]"},
}));

inline constexpr auto kCommands = with_default_docs_group("stream", std::to_array<Command>({
    {.name = "xack", .write = &xack, .feed = kFeedCommand, .arity = -4, .flags = kWrite | kFast,
     .keys = {1, 1, 1, "RW update"}, .since = "5.0.0",
     .complexity = "O(N log M) where N is the number of ids and M the number of pending entries",
     .summary = "Acknowledges entries that a consumer group was given",
     .syntax = "key group id ..."},
    {.name = "xautoclaim", .write = &xautoclaim, .feed = kFeedByHandler, .arity = -6,
     .flags = kWrite | kFast | kReturnsValues, .keys = {1, 1, 1, "RW delete"}, .since = "6.2.0",
     .complexity = "O(N log M) where N is the number of entries claimed and M the number of "
         "pending entries",
     .summary = "Gives entries that nobody has acknowledged for some time to another consumer",
     .syntax = "key group consumer min-idle-time start=string [COUNT count] [JUSTID]"},
    {.name = "xclaim", .write = &xclaim, .feed = kFeedByHandler, .arity = -6,
     .flags = kWrite | kFast | kReturnsValues, .keys = {1, 1, 1, "RW update"}, .since = "5.0.0",
     .complexity = "O(N log M) where N is the number of ids and M the number of pending entries",
     .summary = "Gives pending entries to another consumer",
     .syntax = "key group consumer min-idle-time id ... [IDLE ms=integer] [TIME "
         "unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]"},
    {.name = "xgroup", .arity = -2, .since = "5.0.0", .complexity = "Depends on subcommand.",
     .summary = "A container for commands about consumer groups",
     .subcommands = kXgroupSubcommands},
    {.name = "xreadgroup", .write = &xreadgroup, .feed = kFeedByHandler, .arity = -7,
     .flags = kWrite | kReturnsValues, .keys = {0, 0, 0, "RO access", 0, 4}, .since = "5.0.0",
     .complexity = "O(N log M) where N is the number of entries returned and M the number of "
         "pending entries",
     .summary = "Returns entries that nobody in the consumer group was given; can wait until there "
         "is one",
     .syntax = "(GROUP group_consumer: group consumer) [COUNT count] [BLOCK milliseconds] "
         "[NOACK] (STREAMS streams: key ... id ...)", .block_timeout_of = &stream_arguments::block_timeout_ms,
     .consumer_group_of = &stream_arguments::consumer_group_of,
     .resp2_conversion = Resp2Conversion::kMapsAsPairs},
}));
// clang-format on

}  // namespace seshat::stream_group_commands

#endif  // SESHAT_ADD_ONS_TYPES_STREAM_GROUP_HPP
