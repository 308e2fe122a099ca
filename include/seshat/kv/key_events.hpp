// SPDX-License-Identifier: Apache-2.0
// seshat/kv/key_events.hpp - collects keyspace notifications and the messages that scripts publish.
//
//   SET k v EX 10 ──> Keyspace::put() ──> KeyEventCollector: "set" k, "expire" k
//   take_all() ──> visit_notifications() ──> __keyspace@0__:k    "set"
//                                            __keyevent@0__:set  "k"
//
// Events have the same names as in Redis. Each node that applies a log entry notifies its own
// subscribers. Messages that scripts publish are delivered the same way, so nodes need not forward
// them.
//
// A database may also append its events to a stream. These events are the same on every replica,
// whatever its notify-keyspace-events is.
//
// Cost:    one comparison for each change while nobody needs the events.
// Threads: the thread that applies entries. Any thread may call set_enabled_event_classes().
#ifndef SESHAT_KV_KEY_EVENTS_HPP
#define SESHAT_KV_KEY_EVENTS_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

struct KeyEvent {
  // Whether the event is a change of a key, or a message that a script sent with PUBLISH or
  // SPUBLISH. For a message, `name` holds the channel and `key` holds the text.
  enum class Kind : std::uint8_t { kChange, kMessage, kShardMessage };

  raft::Index index;  // the log entry that caused the event
  std::string name;   // the event's name, such as "set" or "expired"
  std::string key;
  std::uint32_t database = 0;  // the index that clients pass to SELECT
  Kind kind = Kind::kChange;
  // The Pub/Sub message that subscribers must get before this event.
  PubSubMessageId preceding_message_id = {};

  friend bool operator==(const KeyEvent&, const KeyEvent&) = default;
};

namespace key_event_detail {

// The names of the keyspace events that a command causes. An empty name means that no event is
// sent.
struct CommandEventNames {
  std::string_view command;
  KeyEventClass event_class;
  std::string_view write_event;
  std::string_view expire_event = {};  // extra event if a write gives the key a new expiry time
  std::string_view removal_event = "del";
  std::string_view persist_event = {};       // extra event if a write leaves the key without expiry
  std::string_view second_write_event = {};  // extra event that always follows the write event
  // Whether the command removes elements of a collection. If the command removes the last element,
  // the write event (such as "lpop") is sent before the removal event ("del").
  bool removes_elements = false;
};

// Returns the event names of a command that removes elements from a collection.
constexpr CommandEventNames element_removal_event_names(std::string_view command,
                                                        KeyEventClass event_class,
                                                        std::string_view write_event) {
  return {command, event_class, write_event, {}, "del", {}, {}, true};
}

// The event names of each command. A name that depends on the arguments or on the data is empty
// here, and is set when the command runs. The last row is the fallback for all other commands.
inline constexpr auto kEventNamesByCommand = std::to_array<CommandEventNames>({
    {"append", kStringEvents, "append"},
    {"bitfield", kStringEvents, "setbit"},
    {"bitop", kStringEvents, "set"},
    element_removal_event_names("blmove", kListEvents, {}),
    element_removal_event_names("blmpop", kListEvents, {}),
    element_removal_event_names("blpop", kListEvents, "lpop"),
    element_removal_event_names("brpop", kListEvents, "rpop"),
    element_removal_event_names("brpoplpush", kListEvents, {}),
    element_removal_event_names("bzmpop", kSortedSetEvents, {}),
    element_removal_event_names("bzpopmax", kSortedSetEvents, "zpopmax"),
    element_removal_event_names("bzpopmin", kSortedSetEvents, "zpopmin"),
    {"copy", kGenericEvents, "copy_to"},
    {"decr", kStringEvents, "incrby"},
    {"decrby", kStringEvents, "incrby"},
    {"expire", kGenericEvents, "expire"},
    {"expireat", kGenericEvents, "expire"},
    {"geoadd", kSortedSetEvents, "zadd"},
    {"georadius", kSortedSetEvents, "georadiusstore"},
    {"georadiusbymember", kSortedSetEvents, "georadiusstore"},
    {"geosearchstore", kSortedSetEvents, "geosearchstore"},
    {"getex", kGenericEvents, {}, "expire", "del", "persist"},
    {"getset", kStringEvents, "set"},
    element_removal_event_names("hdel", kHashEvents, "hdel"),
    element_removal_event_names("hexpire", kHashEvents, {}),
    element_removal_event_names("hexpireat", kHashEvents, {}),
    element_removal_event_names("hgetdel", kHashEvents, {}),
    element_removal_event_names("hgetex", kHashEvents, {}),
    {"hincrby", kHashEvents, "hincrby"},
    {"hincrbyfloat", kHashEvents, "hincrbyfloat"},
    {"hmset", kHashEvents, "hset"},
    element_removal_event_names("hpersist", kHashEvents, {}),
    element_removal_event_names("hpexpire", kHashEvents, {}),
    element_removal_event_names("hpexpireat", kHashEvents, {}),
    {"hset", kHashEvents, "hset"},
    element_removal_event_names("hsetex", kHashEvents, {}),
    {"hsetnx", kHashEvents, "hset"},
    {"incr", kStringEvents, "incrby"},
    {"incrby", kStringEvents, "incrby"},
    {"incrbyfloat", kStringEvents, "incrbyfloat"},
    {"linsert", kListEvents, "linsert"},
    element_removal_event_names("lmove", kListEvents, {}),
    element_removal_event_names("lmpop", kListEvents, {}),
    element_removal_event_names("lpop", kListEvents, "lpop"),
    {"lpush", kListEvents, "lpush"},
    {"lpushx", kListEvents, "lpush"},
    element_removal_event_names("lrem", kListEvents, "lrem"),
    {"lset", kListEvents, "lset"},
    element_removal_event_names("ltrim", kListEvents, "ltrim"),
    {"move", kGenericEvents, "move_to", {}, "move_from"},
    {"mset", kStringEvents, "set"},
    {"msetex", kStringEvents, "set", "expire"},
    {"msetnx", kStringEvents, "set"},
    {"persist", kGenericEvents, "persist"},
    {"pexpire", kGenericEvents, "expire"},
    {"pexpireat", kGenericEvents, "expire"},
    {"pfadd", kStringEvents, "pfadd"},
    {"pfdebug", kStringEvents, {}},
    {"pfmerge", kStringEvents, "pfadd"},
    {"psetex", kStringEvents, "set", "expire"},
    {"rename", kGenericEvents, "rename_to", {}, "rename_from"},
    {"renamenx", kGenericEvents, "rename_to", {}, "rename_from"},
    {"restore", kGenericEvents, "restore"},
    element_removal_event_names("rpop", kListEvents, "rpop"),
    element_removal_event_names("rpoplpush", kListEvents, {}),
    {"rpush", kListEvents, "rpush"},
    {"rpushx", kListEvents, "rpush"},
    {"sadd", kSetEvents, "sadd"},
    {"sdiffstore", kSetEvents, "sdiffstore"},
    {"seshat.budget", kEvictedEvents, "evicted", {}, {}, {}, {}, true},
    {"seshat.xrestore", kGenericEvents, "restore"},
    {"set", kStringEvents, "set", "expire"},
    {"setbit", kStringEvents, "setbit"},
    {"setex", kStringEvents, "set", "expire"},
    {"setnx", kStringEvents, "set"},
    {"setrange", kStringEvents, "setrange"},
    {"sinterstore", kSetEvents, "sinterstore"},
    element_removal_event_names("smove", kSetEvents, {}),
    {"sort", kListEvents, "sortstore"},
    element_removal_event_names("spop", kSetEvents, "spop"),
    element_removal_event_names("srem", kSetEvents, "srem"),
    {"sunionstore", kSetEvents, "sunionstore"},
    {"xack", kStreamEvents, {}},
    {"xackdel", kStreamEvents, {}},
    {"xadd", kStreamEvents, "xadd"},
    {"xautoclaim", kStreamEvents, {}},
    {"xclaim", kStreamEvents, {}},
    {"xdel", kStreamEvents, "xdel"},
    {"xdelex", kStreamEvents, {}},
    {"xgroup", kStreamEvents, {}},
    {"xreadgroup", kStreamEvents, {}},
    {"xsetid", kStreamEvents, "xsetid"},
    {"xtrim", kStreamEvents, "xtrim"},
    {"zadd", kSortedSetEvents, {}},
    {"zdiffstore", kSortedSetEvents, "zdiffstore"},
    {"zincrby", kSortedSetEvents, "zincr"},
    {"zinterstore", kSortedSetEvents, "zinterstore"},
    element_removal_event_names("zmpop", kSortedSetEvents, {}),
    element_removal_event_names("zpopmax", kSortedSetEvents, "zpopmax"),
    element_removal_event_names("zpopmin", kSortedSetEvents, "zpopmin"),
    {"zrangestore", kSortedSetEvents, "zrangestore"},
    element_removal_event_names("zrem", kSortedSetEvents, "zrem"),
    element_removal_event_names("zremrangebylex", kSortedSetEvents, "zremrangebylex"),
    element_removal_event_names("zremrangebyrank", kSortedSetEvents, "zremrangebyrank"),
    element_removal_event_names("zremrangebyscore", kSortedSetEvents, "zremrangebyscore"),
    {"zunionstore", kSortedSetEvents, "zunionstore"},
    {{}, kGenericEvents, {}},
});

}  // namespace key_event_detail

// Collects the keyspace notifications of log entries, and the messages that their scripts publish.
class KeyEventCollector {
 public:
  void set_enabled_event_classes(KeyEventClasses classes) { enabled_event_classes_ = classes; }
  [[nodiscard]] KeyEventClasses enabled_event_classes() const { return enabled_event_classes_; }

  // Returns whether the table kEventNamesByCommand lists the keyspace events of this command.
  [[nodiscard]] static bool has_event_names(std::string_view command) {
    return !event_names_of(command).command.empty();
  }

  // ---- While entries are applied
  // Starts collecting the events of the log entry `index`. If the entry is being retried, drops the
  // old events from `index` onwards.
  void begin_log_entry(raft::Index index, PubSubMessageId preceding_message_id = {},
                       const std::vector<EventStream>* streams = nullptr) {
    drop_events_from_index(index);
    entry_index_ = index;
    preceding_message_id_ = preceding_message_id;
    has_published_message_ = false;
    const KeyEventClasses classes = enabled_event_classes_;
    published_classes_ = (classes & (kKeyspaceEvents | kKeyeventEvents)) != 0 ? classes : 0;
    streams_ = streams != nullptr && !streams->empty() ? streams : nullptr;
    stream_events_.clear();
    are_notifications_on_ = published_classes_ != 0 || streams_ != nullptr;
    if (are_notifications_on_) event_names_ = source_key_event_names_ = {};
  }
  // Returns whether keyspace notifications are on for the current log entry.
  [[nodiscard]] bool are_notifications_on() const { return are_notifications_on_; }
  // Discards the events of the entry `index` and of all later entries. Called when those entries
  // are undone.
  void drop_events_from_index(raft::Index index) {
    while (!events_.empty() && events_.back().index >= index) events_.pop_back();
  }
  // Chooses the event names for the command that is about to run. `args` begin with the command's
  // name and must stay valid until the next command begins.
  void begin_command(std::span<const std::string_view> args);

  void set_write_event_names(std::string_view write_event, std::string_view second_write_event) {
    event_names_.write_event = write_event;
    event_names_.second_write_event = second_write_event;
  }
  // How a write affects a key's expiry time.
  enum class ExpiryChange : std::uint8_t { kNoExpiry, kSameTime, kNewTime };
  // Records the events for a write to `key`. `is_new_key` means that the key did not exist before.
  void on_key_written(std::uint32_t database, std::string_view key, bool is_new_key,
                      ExpiryChange expiry_change);
  void on_key_removed(std::uint32_t database, std::string_view key);
  void on_key_expired(std::uint32_t database, std::string_view key) {
    add_if_enabled(kExpiredEvents, "expired", database, key);
  }
  // Records one keyspace event if notify-keyspace-events or a stream has its class. Use this function
  // for events that the table kEventNamesByCommand does not cover.
  void add_if_enabled(KeyEventClass event_class, std::string_view name, std::uint32_t database,
                      std::string_view key) {
    if (name.empty()) return;
    const EventStream* stream =
        streams_ != nullptr ? find_by_database(*streams_, database) : nullptr;
    if (stream != nullptr && (stream->event_classes & event_class) != 0 && key != stream->key)
      stream_events_.push_back({entry_index_, std::string(name), std::string(key), database});
    if ((published_classes_ & event_class) == 0) return;
    events_.push_back({entry_index_, std::string(name), std::string(key), database,
                       KeyEvent::Kind::kChange, preceding_message_id_});
  }
  // Removes and returns the events that the current entry must append to streams.
  [[nodiscard]] std::vector<KeyEvent> take_stream_events() {
    return std::exchange(stream_events_, {});
  }
  [[nodiscard]] bool has_stream_events() const { return !stream_events_.empty(); }
  // Records a message that a script has published.
  void on_message_published(bool is_sharded, std::string_view channel, std::string_view message) {
    const auto kind = is_sharded ? KeyEvent::Kind::kShardMessage : KeyEvent::Kind::kMessage;
    events_.push_back(
        {entry_index_, std::string(channel), std::string(message), 0, kind, preceding_message_id_});
    has_published_message_ = true;
  }
  // Returns whether the current log entry has published a message.
  [[nodiscard]] bool has_published_message() const { return has_published_message_; }

  // ---- When the changes are visible
  [[nodiscard]] bool empty() const { return events_.empty(); }
  // Removes and returns the collected keyspace events.
  [[nodiscard]] std::vector<KeyEvent> take_all() { return std::exchange(events_, {}); }

 private:
  using CommandEventNames = key_event_detail::CommandEventNames;
  static const CommandEventNames& event_names_of(std::string_view command) {
    const auto found = std::ranges::find_if(
        key_event_detail::kEventNamesByCommand, [&](const CommandEventNames& names) {
          return names.command.empty() || equals_ignoring_case(names.command, command);
        });
    return *found;
  }
  using Args = std::span<const std::string_view>;
  void set_event_names_from_args(Args args);
  void set_element_move_event_names(Args args, std::string_view source_event,
                                    std::string_view destination_event);

  std::atomic<KeyEventClasses> enabled_event_classes_{0};
  bool are_notifications_on_ = false;
  KeyEventClasses published_classes_ = 0;              // for the current entry
  const std::vector<EventStream>* streams_ = nullptr;  // null if there are none
  std::vector<KeyEvent> stream_events_;
  raft::Index entry_index_;
  // The Pub/Sub message that subscribers must get before any message from this log entry.
  PubSubMessageId preceding_message_id_;
  // Whether a script in the current log entry has published a Pub/Sub message.
  bool has_published_message_ = false;
  // The event names of the running command
  CommandEventNames event_names_{};
  std::string fallback_event_name_;  // the command's name, if kEventNamesByCommand lacks it
  CommandEventNames source_key_event_names_{};  // for LMOVE, SMOVE and the like
  std::string_view source_key_;
  std::vector<KeyEvent> events_;
};

// Calls visit(is_sharded, channel, text) for each pub/sub message that the event causes.
template <class Visit>
void visit_notifications(const KeyEvent& event, KeyEventClasses classes, Visit visit) {
  if (event.kind != KeyEvent::Kind::kChange) {
    return visit(event.kind == KeyEvent::Kind::kShardMessage, event.name, event.key);
  }
  const std::string database_infix = "@" + std::to_string(event.database) + "__:";
  if ((classes & kKeyspaceEvents) != 0)
    visit(false, "__keyspace" + database_infix + event.key, event.name);
  if ((classes & kKeyeventEvents) != 0)
    visit(false, "__keyevent" + database_infix + event.name, event.key);
}

// ---- Names --------------------------------------------------------------------------------------

// Chooses the event names for a command from the table kEventNamesByCommand. A command that the
// table does not list uses its own name as the event name.
inline void KeyEventCollector::begin_command(std::span<const std::string_view> args) {
  if (!are_notifications_on_) return;
  event_names_ = event_names_of(args[0]);
  source_key_event_names_ = {};
  if (event_names_.command.empty()) {
    fallback_event_name_ = args[0];
    for (char& c : fallback_event_name_) c = to_lower(c);
    event_names_.write_event = fallback_event_name_;
  } else if (event_names_.write_event.empty()) {
    set_event_names_from_args(args);
  }
}

namespace key_event_detail {

// Returns the argument after the keys of a command like LMPOP, or "" if there is none.
// args[numkeys_index] is the number of keys.
inline std::string_view argument_after_keys(std::span<const std::string_view> args,
                                            std::size_t numkeys_index) {
  std::size_t key_count = 0;
  const std::string_view numkeys_text = args[numkeys_index];
  std::from_chars(numkeys_text.data(), numkeys_text.data() + numkeys_text.size(), key_count);
  return key_count < args.size() - numkeys_index - 1 ? args[numkeys_index + 1 + key_count]
                                                     : std::string_view();
}

// Returns whether a ZADD command has the INCR option.
inline bool has_incr_option(std::span<const std::string_view> args) {
  for (const std::string_view arg : args.subspan(2)) {
    if (equals_ignoring_case(arg, "incr")) return true;
    const bool is_zadd_option = std::ranges::any_of(
        std::to_array<std::string_view>({"nx", "xx", "gt", "lt", "ch"}),
        [&](std::string_view option) { return equals_ignoring_case(arg, option); });
    if (!is_zadd_option) return false;
  }
  return false;
}

// Returns whether `event` means that a whole key was replaced. Redis then also sends the event
// "new", even if the key existed.
inline bool is_key_replacing_event(std::string_view event) {
  return event == "copy_to" || event == "rename_to" || event == "restore";
}

inline std::string_view xgroup_event_name(std::string_view subcommand) {
  static constexpr auto kXgroupEvents =
      std::to_array<std::string_view>({"xgroup-create", "xgroup-setid", "xgroup-destroy",
                                       "xgroup-createconsumer", "xgroup-delconsumer"});
  constexpr std::size_t kPrefixLength = std::string_view("xgroup-").size();
  for (const std::string_view name : kXgroupEvents) {
    if (equals_ignoring_case(name.substr(kPrefixLength), subcommand)) return name;
  }
  return {};
}

}  // namespace key_event_detail

// Sets the event names for a command that moves an element from the key args[1] to args[2].
inline void KeyEventCollector::set_element_move_event_names(Args args,
                                                            std::string_view source_event,
                                                            std::string_view destination_event) {
  event_names_.write_event = destination_event;
  if (args[1] == args[2]) {
    event_names_.second_write_event = source_event;
  } else {
    source_key_event_names_ = event_names_;
    source_key_event_names_.write_event = source_event;
    source_key_ = args[1];
  }
}

// Sets the event names that depend on the command's arguments. Only the argument count has been
// checked, so the arguments may be invalid. That is harmless, because an invalid command causes no
// events.
inline void KeyEventCollector::set_event_names_from_args(Args args) {
  const auto is_command = [&](std::string_view name) { return event_names_.command == name; };
  const auto is_left = [](std::string_view arg) { return equals_ignoring_case(arg, "left"); };
  if (is_command("lmove") || is_command("blmove")) {
    set_element_move_event_names(args, is_left(args[3]) ? "lpop" : "rpop",
                                 is_left(args[4]) ? "lpush" : "rpush");
  } else if (is_command("rpoplpush") || is_command("brpoplpush")) {
    set_element_move_event_names(args, "rpop", "lpush");
  } else if (is_command("smove")) {
    set_element_move_event_names(args, "srem", "sadd");
  } else if (is_command("lmpop") || is_command("blmpop")) {
    const std::string_view pop_side =
        key_event_detail::argument_after_keys(args, is_command("lmpop") ? 1 : 2);
    event_names_.write_event = is_left(pop_side) ? "lpop" : "rpop";
  } else if (is_command("zmpop") || is_command("bzmpop")) {
    const std::string_view pop_side =
        key_event_detail::argument_after_keys(args, is_command("zmpop") ? 1 : 2);
    event_names_.write_event = equals_ignoring_case(pop_side, "min") ? "zpopmin" : "zpopmax";
  } else if (is_command("zadd")) {
    event_names_.write_event = key_event_detail::has_incr_option(args) ? "zincr" : "zadd";
  } else if (is_command("xgroup")) {
    event_names_.write_event = key_event_detail::xgroup_event_name(args[1]);
  }
}

// ---- Events -------------------------------------------------------------------------------------

inline void KeyEventCollector::on_key_written(std::uint32_t database, std::string_view key,
                                              bool is_new_key, ExpiryChange expiry_change) {
  const bool is_source_key = !source_key_event_names_.command.empty() && key == source_key_;
  const CommandEventNames& names = is_source_key ? source_key_event_names_ : event_names_;
  if (is_new_key || key_event_detail::is_key_replacing_event(names.write_event)) {
    add_if_enabled(kNewKeyEvents, "new", database, key);
  }
  add_if_enabled(names.event_class, names.write_event, database, key);
  add_if_enabled(names.event_class, names.second_write_event, database, key);
  if (expiry_change == ExpiryChange::kNewTime)
    add_if_enabled(kGenericEvents, names.expire_event, database, key);
  if (expiry_change == ExpiryChange::kNoExpiry)
    add_if_enabled(kGenericEvents, names.persist_event, database, key);
}

// Records the events for the removal of `key`. For MOVE, also swaps the last two events: Seshat
// writes the new key before it removes the old one, but Redis sends "move_from" before "move_to".
inline void KeyEventCollector::on_key_removed(std::uint32_t database, std::string_view key) {
  const bool is_source_key = !source_key_event_names_.command.empty() && key == source_key_;
  const CommandEventNames& names = is_source_key ? source_key_event_names_ : event_names_;
  if (names.removes_elements) {
    add_if_enabled(names.event_class, names.write_event, database, key);
    add_if_enabled(names.event_class, names.second_write_event, database, key);
  }
  add_if_enabled(kGenericEvents, names.removal_event, database, key);
  const std::size_t event_count = events_.size();
  const bool must_swap_move_events =
      event_count > 1 && events_[event_count - 1].name == "move_from" &&
      events_[event_count - 2].name == "move_to" && events_[event_count - 2].index == entry_index_;
  if (must_swap_move_events) std::swap(events_[event_count - 1], events_[event_count - 2]);
}

}  // namespace seshat

#endif  // SESHAT_KV_KEY_EVENTS_HPP
