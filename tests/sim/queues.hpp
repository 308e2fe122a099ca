// Lists, a set and a sorted set as queues: some clients push elements, others take them.
//
//   push: RPUSH, LPUSH, SADD, ZADD      take: BLPOP, BRPOP, BLMOVE, BLMPOP, BZPOPMIN, SPOP
//
// Some of them are sent as scripts. Each element is pushed once. At the end of a run:
//
//   - every element that was received had been pushed, and none was received twice
//   - an element that was received is in no queue, except the list to which BLMOVE has moved it
//   - each BLMOVE moved the element that it returned, and no other. Without an answer: at most one
//   - an element whose push was acknowledged was received, or is still in its queue. It may only be
//     missing if a request without an answer can have taken it
#ifndef SESHAT_TESTS_SIM_QUEUES_HPP
#define SESHAT_TESTS_SIM_QUEUES_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "linearizability/commands.hpp"
#include "seshat/add_ons/script/availability.hpp"
#include "seshat/resp.hpp"
#include "sim/question.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// Sends a read after the faults have ended, and returns the answer.
using Ask = std::function<resp::Value(const std::vector<std::string>& words)>;

class Queues {
 public:
  // Requests wait for at most `longest_ms`.
  Queues(World& world, std::uint64_t longest_ms) : world_(world), longest_ms_(longest_ms) {}

  // The first client only pushes, the second only takes.
  [[nodiscard]] Question draw(std::size_t client, Random& random) {
    const bool pushes = client == 0 || (client != 1 && random.chance(500));
    return pushes ? draw_push(random) : draw_take(random);
  }
  void check(const Ask& ask) const;

 private:
  struct Queue {
    std::string_view name;
    std::array<std::string_view, 2> pushes;
    std::string_view size;
    std::vector<std::string> all;  // the command that lists all elements
  };
  [[nodiscard]] static const std::array<Queue, 4>& queues() {
    static const std::array<Queue, 4> all = {{
        {"q0", {"RPUSH", "LPUSH"}, "LLEN", {"LRANGE", "q0", "0", "-1"}},
        {"q1", {"RPUSH", "LPUSH"}, "LLEN", {"LRANGE", "q1", "0", "-1"}},
        {"scored", {"ZADD", "ZADD"}, "ZCARD", {"ZRANGE", "scored", "0", "-1"}},
        {"pool", {"SADD", "SADD"}, "SCARD", {"SMEMBERS", "pool"}},
    }};
    return all;
  }

  [[nodiscard]] Question draw_push(Random& random);
  [[nodiscard]] Question draw_take(Random& random);
  void check_moved(const Ask& ask, std::set<std::string>& there) const;
  void receive(const std::vector<std::string>& words, const resp::Value& reply);

  World& world_;
  std::uint64_t longest_ms_;
  std::uint64_t pushes_ = 0;
  std::map<std::string, std::string_view> acknowledged_;  // elements, and their queues
  std::set<std::string> perhaps_pushed_;                  // the client got no answer
  std::set<std::string> received_;
  std::uint64_t moves_ = 0;
  // Each BLMOVE moves to a list of its own. By the name of the list: the element that the command
  // returned. "": no element, null: no answer.
  std::map<std::string, std::optional<std::string>> moved_;
  // For each queue, how many elements requests without an answer may have taken.
  std::map<std::string_view, std::uint64_t> perhaps_taken_;
};

// ---- What clients ask for -------------------------------------------------------------------------

// Some elements are so long that a few of them make a tree of pages.
[[nodiscard]] inline std::string draw_tail(Random& random) {
  return random.chance(150) ? std::string(random.between(200, 1500), '.') : std::string();
}

inline Question Queues::draw_push(Random& random) {
  const Queue& queue = queues()[random.below(4)];
  std::vector<std::string> pushed;
  std::vector<std::string> words = {std::string(queue.pushes[random.below(2)]),
                                    std::string(queue.name)};
  const std::uint64_t count = random.chance(700) ? 1 : random.between(2, 4);
  ++pushes_;
  for (std::uint64_t i = 0; i < count; ++i) {
    pushed.push_back("e" + std::to_string(pushes_) + "." + std::to_string(i) + draw_tail(random));
    if (words[0] == "ZADD") words.push_back(std::to_string(random.below(3)));
    words.push_back(pushed.back());
  }
  if (random.chance(200) && script::kIsLuaAvailable) words = test::as_script(words);
  const auto hear = [this, pushed, name = queue.name](const resp::Value* reply) {
    if (reply == nullptr) return void(perhaps_pushed_.insert(pushed.begin(), pushed.end()));
    must(reply->kind == resp::Kind::kInteger, "reply", "to a push: " + reply->text);
    for (const std::string& element : pushed) acknowledged_.emplace(element, name);
  };
  return {words, hear};
}

inline Question Queues::draw_take(Random& random) {
  const std::uint64_t wait_ms = random.scattered(10, longest_ms_);
  const std::string timeout = std::to_string(static_cast<double>(wait_ms) / 1000);
  const std::string_view first = queues()[random.below(2)].name;
  const std::string_view second = queues()[random.below(2)].name;
  const std::string a(first);
  const std::string b(second);
  std::vector<std::string> words;
  std::map<std::string_view, std::uint64_t> most;  // elements that it takes from each queue
  switch (random.below(7)) {
    case 0:
      words = {"BLPOP", a, timeout};
      most = {{first, 1}};
      break;
    case 1:
      words = {"BRPOP", a, b, timeout};
      most = {{first, 1}, {second, 1}};
      break;
    case 2:
    case 3:
      words = {"BLMOVE", a, "moved" + std::to_string(++moves_), "LEFT", "RIGHT", timeout};
      break;
    case 4:
      words = {"BLMPOP", timeout, "2", a, b, "LEFT", "COUNT", "2"};
      most = {{first, 2}, {second, 2}};
      break;
    case 5:
      words = {"BZPOPMIN", "scored", timeout};
      most = {{"scored", 1}};
      break;
    default:
      words = {"SPOP", "pool"};
      most = {{"pool", 1}};
      if (random.chance(300) && script::kIsLuaAvailable) words = test::as_script(words);
      break;
  }
  const auto hear = [this, words, most](const resp::Value* reply) {
    if (reply != nullptr) return receive(words, *reply);
    for (const auto& [queue, count] : most) perhaps_taken_[queue] += count;
    if (words[0] == "BLMOVE") moved_[words[2]] = std::nullopt;
  };
  return {words, hear};
}

// BLPOP and others name the key first.
inline void Queues::receive(const std::vector<std::string>& words, const resp::Value& reply) {
  must(reply.kind != resp::Kind::kError, "reply", words[0] + ": " + reply.text);
  if (words[0] == "BLMOVE") moved_[words[2]] = reply.text;
  if (test::is_null(reply)) return;
  std::vector<std::string> elements;
  if (reply.elements.empty()) {
    elements = {reply.text};
  } else if (reply.elements[1].elements.empty()) {
    elements = {reply.elements[1].text};
  } else {
    for (const resp::Value& element : reply.elements[1].elements) elements.push_back(element.text);
  }
  for (const std::string& element : elements) {
    if (world_.tracing()) world_.trace("queues", words[0] + " -> " + element.substr(0, 20));
    must(received_.insert(element).second, "received twice", element);
    ++world_.counters().received;
  }
}

// ---- The end --------------------------------------------------------------------------------------

inline void Queues::check(const Ask& ask) const {
  std::set<std::string> there;
  for (const Queue& queue : queues()) {
    const std::string name(queue.name);
    const std::vector<resp::Value> elements = ask(queue.all).elements;
    const std::int64_t size = ask({std::string(queue.size), name}).integer;
    must(size == static_cast<std::int64_t>(elements.size()), "wrong count", [&] {
      return name + " has " + std::to_string(elements.size()) + " elements, and says " +
             std::to_string(size);
    });
    for (const resp::Value& value : elements) {
      const std::string& element = value.text;
      must(there.insert(element).second, "twice in the queues", element);
      must(!received_.contains(element), "received and still there", element);
    }
  }
  check_moved(ask, there);
  const auto was_pushed = [&](const std::string& element) {
    return acknowledged_.contains(element) || perhaps_pushed_.contains(element);
  };
  for (const std::string& element : received_) {
    must(was_pushed(element), "received but never pushed", element);
  }
  for (const std::string& element : there) {
    must(was_pushed(element), "there but never pushed", element);
  }
  std::map<std::string_view, std::uint64_t> lost;  // of each queue
  for (const auto& [element, queue] : acknowledged_) {
    if (received_.contains(element) || there.contains(element)) continue;
    const auto taken = perhaps_taken_.find(queue);
    const std::uint64_t most = taken == perhaps_taken_.end() ? 0 : taken->second;
    must(++lost[queue] <= most, "lost elements", [&, name = queue, missing = element] {
      return missing.substr(0, 20) + " and more are missing in " + std::string(name) +
             ", where only " + std::to_string(most) + " can have been taken unseen";
    });
  }
}

inline void Queues::check_moved(const Ask& ask, std::set<std::string>& there) const {
  for (const auto& [list, returned] : moved_) {
    const std::vector<resp::Value> elements = ask({"LRANGE", list, "0", "-1"}).elements;
    must(elements.size() <= 1, "moved twice",
         [&] { return elements[0].text.substr(0, 20) + " and " + elements[1].text.substr(0, 20); });
    const std::string moved = elements.empty() ? "" : elements[0].text;
    must(!returned || moved == *returned, "moved another element", [&, expected = returned] {
      return "'" + moved.substr(0, 20) + "' instead of '" + expected->substr(0, 20) + "'";
    });
    if (elements.empty()) continue;
    must(there.insert(moved).second, "twice in the queues", moved);
    must(returned || !received_.contains(moved), "received and still there", moved);
  }
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_QUEUES_HPP
