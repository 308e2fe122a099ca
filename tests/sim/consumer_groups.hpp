// A stream with two consumer groups: some clients add entries, others read and acknowledge them.
//
//   XADD ──> stream ──> each group: XREADGROUP ──> pending ──> XACK
//
// During a run, each group delivers an entry once, to one consumer. At the end:
//
//   - every entry whose XADD was acknowledged is in the stream, with its ID
//   - an entry that a consumer received is pending for this consumer until it acknowledges it
//   - every other entry is still to be delivered, or is pending for a consumer whose client got no
//     answer
#ifndef SESHAT_TESTS_SIM_CONSUMER_GROUPS_HPP
#define SESHAT_TESTS_SIM_CONSUMER_GROUPS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/script/availability.hpp"
#include "seshat/resp.hpp"
#include "sim/question.hpp"
#include "sim/queues.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class ConsumerGroups {
 public:
  // Requests wait for at most `longest_ms`.
  ConsumerGroups(World& world, std::uint64_t longest_ms) : world_(world), longest_ms_(longest_ms) {}

  // The first client only adds, the second only reads.
  [[nodiscard]] Question draw(std::size_t client, Random& random);
  void check(const Ask& ask) const;

 private:
  using EntryId = std::pair<std::uint64_t, std::uint64_t>;
  using Entries = std::map<EntryId, std::string>;
  enum class Acknowledged : std::uint8_t { kNo, kPerhaps, kYes };
  struct Delivery {
    std::string consumer;
    std::string element;
    Acknowledged acknowledged = Acknowledged::kNo;
  };
  struct Group {
    std::string name;
    bool exists = false;
    std::map<EntryId, Delivery> deliveries = {};
    std::set<std::string> unheard = {};  // consumers whose client has missed an answer
  };

  [[nodiscard]] static EntryId id_of(const std::string& text) {
    return {std::stoull(text), std::stoull(text.substr(text.find('-') + 1))};
  }
  [[nodiscard]] static std::string text_of(const EntryId& id) {
    return std::to_string(id.first) + "-" + std::to_string(id.second);
  }
  // The value of a field in a map, which RESP2 sends as an array.
  [[nodiscard]] static resp::Value field(const resp::Value& map, std::string_view name) {
    for (std::size_t i = 0; i + 1 < map.elements.size(); i += 2) {
      if (map.elements[i].text == name) return map.elements[i + 1];
    }
    throw Violation("reply", "without " + std::string(name));
  }
  [[nodiscard]] Question draw_create(Group& group);
  [[nodiscard]] Question draw_add(Random& random);
  [[nodiscard]] Question draw_read(Group& group, const std::string& consumer, Random& random);
  [[nodiscard]] static Question draw_acknowledge(const EntryId& id, const Group& group,
                                                 Delivery& delivery);
  void receive(Group& group, const std::string& consumer, const resp::Value& reply);
  [[nodiscard]] Entries check_entries(const Ask& ask) const;
  static void check_group(const Group& group, const Entries& entries, const Ask& ask);

  World& world_;
  std::uint64_t longest_ms_;
  std::array<Group, 2> groups_ = {Group{"a"}, Group{"b"}};
  std::uint64_t adds_ = 0;
  Entries added_;                        // and acknowledged
  std::set<std::string> perhaps_added_;  // the client got no answer
};

// ---- What clients ask for -------------------------------------------------------------------------

inline Question ConsumerGroups::draw(std::size_t client, Random& random) {
  Group& group = groups_[random.below(groups_.size())];
  if (!group.exists) return draw_create(group);
  if (client == 0 || (client != 1 && random.chance(400))) return draw_add(random);
  const std::string consumer = "c" + std::to_string(client);
  const auto delivery = std::ranges::find_if(group.deliveries, [&](const auto& known) {
    return known.second.consumer == consumer && known.second.acknowledged == Acknowledged::kNo;
  });
  if (delivery != group.deliveries.end() && random.chance(400)) {
    return draw_acknowledge(delivery->first, group, delivery->second);
  }
  return draw_read(group, consumer, random);
}

inline Question ConsumerGroups::draw_create(Group& group) {
  return {{"XGROUP", "CREATE", "log", group.name, "0", "MKSTREAM"},
          [&group](const resp::Value* reply) {
            if (reply == nullptr) return;
            const bool is_there = reply->text == "OK" || reply->text.starts_with("BUSYGROUP");
            must(is_there, "reply", "to XGROUP CREATE: " + reply->text);
            group.exists = true;
          }};
}

inline Question ConsumerGroups::draw_add(Random& random) {
  const std::string element = "s" + std::to_string(++adds_) + draw_tail(random);
  std::vector<std::string> words = {"XADD", "log", "*", "element", element};
  if (random.chance(200) && script::kIsLuaAvailable) words = test::as_script(words);
  return {words, [this, element](const resp::Value* reply) {
            if (reply == nullptr) return void(perhaps_added_.insert(element));
            must(reply->kind == resp::Kind::kBulkString, "reply", "to XADD: " + reply->text);
            must(added_.emplace(id_of(reply->text), element).second, "two entries with one ID",
                 reply->text);
          }};
}

inline Question ConsumerGroups::draw_read(Group& group, const std::string& consumer,
                                          Random& random) {
  const std::string count = std::to_string(random.between(1, 3));
  const std::string wait_ms = std::to_string(random.scattered(1, longest_ms_));
  return {{"XREADGROUP", "GROUP", group.name, consumer, "COUNT", count, "BLOCK", wait_ms, "STREAMS",
           "log", ">"},
          [this, &group, consumer](const resp::Value* reply) {
            if (reply == nullptr) return void(group.unheard.insert(consumer));
            receive(group, consumer, *reply);
          }};
}

inline Question ConsumerGroups::draw_acknowledge(const EntryId& id, const Group& group,
                                                 Delivery& delivery) {
  return {{"XACK", "log", group.name, text_of(id)}, [&delivery](const resp::Value* reply) {
            delivery.acknowledged = reply == nullptr ? Acknowledged::kPerhaps : Acknowledged::kYes;
            const bool was_pending = reply == nullptr || reply->integer == 1;
            must(was_pending, "no longer pending", delivery.element);
          }};
}

inline void ConsumerGroups::receive(Group& group, const std::string& consumer,
                                    const resp::Value& reply) {
  must(reply.kind != resp::Kind::kError, "reply", "to XREADGROUP: " + reply.text);
  if (test::is_null(reply)) return;
  for (const resp::Value& entry : reply.elements[0].elements[1].elements) {
    const Delivery delivery = {consumer, entry.elements[1].elements[1].text};
    const auto [known, is_new] = group.deliveries.emplace(id_of(entry.elements[0].text), delivery);
    must(is_new, "delivered twice", [&, first = known->second.consumer] {
      return entry.elements[0].text + " to " + first + " and " + consumer;
    });
    ++world_.counters().received;
  }
}

// ---- The end --------------------------------------------------------------------------------------

inline void ConsumerGroups::check(const Ask& ask) const {
  const Entries entries = check_entries(ask);
  for (const Group& group : groups_) {
    if (group.exists) check_group(group, entries, ask);
  }
}

inline ConsumerGroups::Entries ConsumerGroups::check_entries(const Ask& ask) const {
  Entries entries;
  for (const resp::Value& entry : ask({"XRANGE", "log", "-", "+"}).elements) {
    const std::string& element = entry.elements[1].elements[1].text;
    const EntryId id = id_of(entry.elements[0].text);
    must(entries.empty() || entries.rbegin()->first < id, "wrong order", element);
    must(added_.contains(id) || perhaps_added_.contains(element), "never added", element);
    entries.emplace(id, element);
  }
  for (const auto& [id, element] : added_) {
    const auto found = entries.find(id);
    must(found != entries.end() && found->second == element, "lost an entry", element);
  }
  const std::int64_t size = ask({"XLEN", "log"}).integer;
  must(size == static_cast<std::int64_t>(entries.size()), "wrong count", "of the stream's entries");
  return entries;
}

inline void ConsumerGroups::check_group(const Group& group, const Entries& entries,
                                        const Ask& ask) {
  const std::vector<resp::Value> groups = ask({"XINFO", "GROUPS", "log"}).elements;
  const auto info = std::ranges::find_if(
      groups, [&](const resp::Value& known) { return field(known, "name").text == group.name; });
  must(info != groups.end(), "lost a group", group.name);
  std::map<EntryId, std::string> pending;  // and the consumer
  for (const resp::Value& entry :
       ask({"XPENDING", "log", group.name, "-", "+", "1000000"}).elements) {
    pending.emplace(id_of(entry.elements[0].text), entry.elements[1].text);
  }
  const EntryId last = id_of(field(*info, "last-delivered-id").text);
  std::int64_t later = 0;
  for (const auto& [id, element] : entries) {
    const auto delivery = group.deliveries.find(id);
    const auto consumer = pending.find(id);
    const bool is_pending = consumer != pending.end();
    if (delivery == group.deliveries.end()) {
      later += id > last ? 1 : 0;
      must(id > last || is_pending, "lost by a group", element);
      must(!is_pending || group.unheard.contains(consumer->second), "pending unseen", element);
      continue;
    }
    const Acknowledged acknowledged = delivery->second.acknowledged;
    must(id <= last, "delivered too early", element);
    must(is_pending || acknowledged != Acknowledged::kNo, "no longer pending", element);
    must(!is_pending || acknowledged != Acknowledged::kYes, "acknowledged and pending", element);
    must(!is_pending || consumer->second == delivery->second.consumer, "of another consumer",
         element);
  }
  must(field(*info, "pending").integer == static_cast<std::int64_t>(pending.size()) &&
           field(*info, "lag").integer == later,
       "wrong count", "of the entries that group " + group.name + " has delivered");
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_CONSUMER_GROUPS_HPP
