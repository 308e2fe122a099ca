// Keyspace notifications. The names and their order are those of Redis 7.0.
#include "seshat/kv/key_events.hpp"

#include <cstdint>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/kv.hpp"
#include "support/catch.hpp"

namespace seshat::key_events_test {
namespace {

using Expiry = KeyEventCollector::ExpiryChange;
using Names = std::vector<std::string>;

Names names_of(KeyEventCollector& events) {
  Names names;
  for (const KeyEvent& event : events.take_all()) names.push_back(event.name + " " + event.key);
  return names;
}

// All events of one command.
struct Entry {
  explicit Entry(std::vector<std::string_view> its_args, std::string_view classes = "KEA")
      : args(std::move(its_args)) {
    events.set_enabled_event_classes(parse_key_event_classes(classes).value());
    events.begin_log_entry({1});
    events.begin_command(args);
  }
  std::vector<std::string_view> args;
  KeyEventCollector events;
};

// What the command reports if it writes this key, and if it removes it.
Names on_key_written(const std::vector<std::string_view>& args, std::string_view key) {
  Entry entry(args);
  entry.events.on_key_written(0, key, false, Expiry::kNoExpiry);
  return names_of(entry.events);
}
Names on_key_removed(const std::vector<std::string_view>& args, std::string_view key) {
  Entry entry(args);
  entry.events.on_key_removed(0, key);
  return names_of(entry.events);
}

}  // namespace

TEST_CASE("a new expiry time is an event of its own", "[keyevents]") {
  Entry set({"SET", "k", "v"});
  set.events.on_key_written(0, "k", true, Expiry::kNewTime);
  CHECK(names_of(set.events) == Names{"set k", "expire k"});
  Entry keep_ttl({"set", "k", "v"});
  keep_ttl.events.on_key_written(0, "k", false, Expiry::kSameTime);
  CHECK(names_of(keep_ttl.events) == Names{"set k"});
  Entry getex({"getex", "k"});
  getex.events.on_key_written(0, "k", false, Expiry::kNoExpiry);
  getex.events.on_key_written(0, "j", false, Expiry::kNewTime);
  getex.events.on_key_removed(0, "i");
  CHECK(names_of(getex.events) == Names{"persist k", "expire j", "del i"});
}

TEST_CASE("MOVE reports the old database first", "[keyevents]") {
  Entry move({"move", "k", "1"});
  move.events.on_key_written(1, "k", true, Expiry::kNoExpiry);
  move.events.on_key_removed(0, "k");
  const std::vector<KeyEvent> events = move.events.take_all();
  REQUIRE(events.size() == 2);
  CHECK(events[0] == KeyEvent{{1}, "move_from", "k", 0});
  CHECK(events[1] == KeyEvent{{1}, "move_to", "k", 1});
}

TEST_CASE("a command that takes the last element reports that, and that the key is gone",
          "[keyevents]") {
  CHECK(on_key_removed({"HDEL", "k", "f"}, "k") == Names{"hdel k", "del k"});
  CHECK(on_key_removed({"BLPOP", "j", "k", "0"}, "k") == Names{"lpop k", "del k"});
  CHECK(on_key_removed({"SINTERSTORE", "k", "a", "b"}, "k") == Names{"del k"});
}

TEST_CASE("a command that moves an element reports another event for each of its keys",
          "[keyevents]") {
  CHECK(on_key_written({"LMOVE", "a", "b", "LEFT", "RIGHT"}, "a") == Names{"lpop a"});
  CHECK(on_key_removed({"LMOVE", "a", "b", "LEFT", "RIGHT"}, "a") == Names{"lpop a", "del a"});
  CHECK(on_key_written({"LMOVE", "a", "b", "LEFT", "RIGHT"}, "b") == Names{"rpush b"});
  CHECK(on_key_written({"RPOPLPUSH", "a", "a"}, "a") == Names{"lpush a", "rpop a"});
  CHECK(on_key_written({"SMOVE", "a", "b", "x"}, "a") == Names{"srem a"});
  CHECK(on_key_written({"SMOVE", "a", "b", "x"}, "b") == Names{"sadd b"});
}

TEST_CASE("some names depend on arguments", "[keyevents]") {
  CHECK(on_key_written({"LMPOP", "2", "left", "k", "RIGHT"}, "k") == Names{"rpop k"});
  CHECK(on_key_written({"BLMPOP", "0", "1", "k", "left"}, "k") == Names{"lpop k"});
  CHECK(on_key_written({"ZMPOP", "1", "k", "MIN", "COUNT", "2"}, "k") == Names{"zpopmin k"});
  CHECK(on_key_written({"LMPOP", "9", "k", "LEFT"}, "k") ==
        Names{"rpop k"});  // an error that changes nothing
  CHECK(on_key_written({"ZADD", "k", "XX", "INCR", "1", "a"}, "k") == Names{"zincr k"});
  CHECK(on_key_written({"ZADD", "k", "1", "incr"}, "k") == Names{"zadd k"});
  CHECK(on_key_written({"XGROUP", "CREATE", "k", "g", "$"}, "k") == Names{"xgroup-create k"});
  CHECK(on_key_written({"XACK", "k", "g", "1-1"}, "k").empty());
}

TEST_CASE("a command without a row reports its own name", "[keyevents]") {
  CHECK(on_key_written({"NEWEST", "k"}, "k") == Names{"newest k"});
  CHECK(on_key_removed({"NEWEST", "k"}, "k") == Names{"del k"});
}

TEST_CASE("every command that writes keys has names for its events", "[keyevents]") {
  // These only remove keys, or exchange all.
  const std::set<std::string_view> without = {"del",     "delex",  "delifeq", "flushall",
                                              "flushdb", "getdel", "swapdb",  "unlink"};
  for (const Command& command : kv::commands()) {
    const bool is_script = (command.flags & kScripting) != 0;
    if (command.write == nullptr || is_script || without.contains(command.name)) continue;
    INFO(command.name);
    CHECK(KeyEventCollector::has_event_names(command.name));
  }
}

TEST_CASE("only the classes that were asked for are reported", "[keyevents]") {
  Entry expired({"set"}, "Ex");
  expired.events.on_key_written(0, "k", true, Expiry::kNewTime);
  expired.events.on_key_expired(0, "k");
  CHECK(names_of(expired.events) == Names{"expired k"});
  Entry new_keys({"set"}, "Kn$");
  new_keys.events.on_key_written(0, "k", true, Expiry::kNoExpiry);
  new_keys.events.on_key_written(0, "k", false, Expiry::kNoExpiry);
  CHECK(names_of(new_keys.events) == Names{"new k", "set k", "set k"});
}

TEST_CASE("without K and E nobody wants changes", "[keyevents]") {
  KeyEventCollector events;
  const auto wants = [&](std::string_view classes) {
    events.set_enabled_event_classes(parse_key_event_classes(classes).value());
    events.begin_log_entry({1});
    return events.are_notifications_on();
  };
  CHECK_FALSE(wants(""));
  CHECK_FALSE(wants("A"));
  CHECK(wants("AE"));
}

TEST_CASE("an entry that is applied again reports its changes once", "[keyevents]") {
  Entry entry({"set"});
  for (int attempt = 0; attempt < 2; ++attempt) {
    for (const std::uint64_t index : {7, 8}) {
      entry.events.begin_log_entry({index});
      entry.events.begin_command(entry.args);
      entry.events.on_key_written(0, "k" + std::to_string(index), false, Expiry::kNoExpiry);
    }
  }
  entry.events.drop_events_from_index({8});
  CHECK(names_of(entry.events) == Names{"set k7"});
}

TEST_CASE("an event has two messages, one for each kind of channel", "[keyevents]") {
  const auto messages = [](const KeyEvent& event, std::string_view classes) {
    Names found;
    visit_notifications(event, parse_key_event_classes(classes).value(),
                        [&](bool is_sharded, std::string_view channel, std::string_view text) {
                          found.push_back((is_sharded ? "sharded " : "") + std::string(channel) +
                                          " " + std::string(text));
                        });
    return found;
  };
  CHECK(messages({{1}, "set", "k"}, "KEA") ==
        Names{"__keyspace@0__:k set", "__keyevent@0__:set k"});
  CHECK(messages({{1}, "set", "k", 15}, "EA") == Names{"__keyevent@15__:set k"});
  CHECK(messages({{1}, "news", "hi", 0, KeyEvent::Kind::kMessage}, "") == Names{"news hi"});
  CHECK(messages({{1}, "news", "hi", 0, KeyEvent::Kind::kShardMessage}, "KEA") ==
        Names{"sharded news hi"});
}

TEST_CASE("notify-keyspace-events is shown as in Redis", "[keyevents]") {
  const auto shown = [](std::string_view letters) {
    return format_key_event_classes(parse_key_event_classes(letters).value());
  };
  CHECK(shown("") == "");
  CHECK(shown("KEA") == "AKE");
  CHECK(shown("Kg$lshzxetd") == "AK");
  CHECK(shown("xE") == "xE");
  CHECK(shown("mnE$") == "$nEm");
  CHECK_FALSE(parse_key_event_classes("KEy"));
}

}  // namespace seshat::key_events_test
