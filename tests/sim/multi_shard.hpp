// Requests that use several shards of database 0:
//
//   MSET, MGET, FLUSHALL    each key must be linearizable by itself
//   FUNCTION LOAD, FCALL    so must the library of each shard; its function returns its version
//   SET, SET, GET, SET      in a pipeline, to two shards: the read sees the first write, not the last
//   EVAL                    a script must not reach a key of another slot
//
// If an error says that nothing was done, no shard may have done anything.
#ifndef SESHAT_TESTS_SIM_SPREAD_HPP
#define SESHAT_TESTS_SIM_SPREAD_HPP

#include <cstddef>
#include <cstdint>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "linearizability/commands.hpp"
#include "seshat/add_ons/script/availability.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/resp.hpp"
#include "sim/queues.hpp"
#include "sim/retrying_clients.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class MultiShardLoad {
 public:
  explicit MultiShardLoad(const World& world) : world_(world) {}

  [[nodiscard]] Question draw(std::size_t client, Random& random);
  // Reads the keys and the libraries once more, for the history.
  void read_all(const Ask& ask);
  [[nodiscard]] const test::History& history() const { return history_; }

 private:
  using Kind = test::HistoryOperation::Kind;
  static constexpr std::uint64_t kShards = 3;

  // The keys of three places in a row are in three different shards.
  [[nodiscard]] static std::string key(const std::string& name, std::uint64_t place) {
    return name + "{k" + std::to_string(place % kShards) + "}";
  }
  // An operation on the key `name` of each shard, which begins now.
  [[nodiscard]] test::History in_each_shard(Kind kind, const std::string& name,
                                            const std::string& value = {}) const;
  [[nodiscard]] Question change(std::vector<std::string> words, test::History parts);
  [[nodiscard]] Question draw_mset();
  [[nodiscard]] Question draw_mget();
  [[nodiscard]] Question draw_library();
  [[nodiscard]] Question draw_call(std::uint64_t place);
  [[nodiscard]] Question draw_pipeline(std::size_t client, std::uint64_t place);
  [[nodiscard]] static Question draw_stray_script(std::uint64_t place);
  void note_read(test::HistoryOperation read, const resp::Value& reply);

  const World& world_;
  test::History history_;
  std::uint64_t values_ = 0;
  bool has_library_ = false;          // in every shard
  std::set<std::string> unanswered_;  // values of pipelines
};

inline Question MultiShardLoad::draw(std::size_t client, Random& random) {
  const std::uint64_t dice = random.below(script::kIsLuaAvailable ? 100 : 70);
  const std::uint64_t place = random.below(kShards);
  if (dice < 20) return draw_mset();
  if (dice < 45) return draw_mget();
  if (dice < 55) return change({"FLUSHALL"}, in_each_shard(Kind::kDelete, "a"));
  if (dice < 70) return draw_pipeline(client, place);
  if (dice < 78) return draw_library();
  return dice < 97 ? draw_call(place) : draw_stray_script(place);
}

inline test::History MultiShardLoad::in_each_shard(Kind kind, const std::string& name,
                                                   const std::string& value) const {
  test::History parts(kShards);
  for (std::uint64_t place = 0; place < kShards; ++place) {
    parts[place].kind = kind;
    parts[place].key = key(name, place);
    parts[place].value = value;
    parts[place].called = world_.now_us();
  }
  return parts;
}

// ---- Writes

inline Question MultiShardLoad::change(std::vector<std::string> words, test::History parts) {
  const auto heard = [this, parts = std::move(parts)](const resp::Value* reply) {
    must(reply == nullptr || reply->kind != resp::Kind::kError, "reply",
         [&] { return reply->text; });
    has_library_ = has_library_ || (reply != nullptr && reply->text == "spread");
    for (test::HistoryOperation part : parts) {
      if (reply != nullptr) part.returned = world_.now_us();
      history_.push_back(part);
    }
  };
  return {std::move(words), heard};
}

inline Question MultiShardLoad::draw_mset() {
  const test::History parts = in_each_shard(Kind::kWrite, "a", std::to_string(++values_));
  std::vector<std::string> words = {"MSET"};
  for (const auto& part : parts) words.insert(words.end(), {part.key, part.value});
  return change(words, parts);
}

inline Question MultiShardLoad::draw_library() {
  const std::string version = std::to_string(++values_);
  const std::string code =
      "#!lua name=spread\nredis.register_function('version', function() return '" + version +
      "' end)";
  return change({"FUNCTION", "LOAD", "REPLACE", code},
                in_each_shard(Kind::kWrite, "library", version));
}

// ---- Reads

inline void MultiShardLoad::note_read(test::HistoryOperation read, const resp::Value& reply) {
  must(test::note_answer(reply, read), "reply", "to a read of " + read.key + ": " + reply.text);
  read.returned = world_.now_us();
  history_.push_back(std::move(read));
}

inline Question MultiShardLoad::draw_mget() {
  const test::History reads = in_each_shard(Kind::kRead, "a");
  std::vector<std::string> words = {"MGET"};
  for (const auto& read : reads) words.push_back(read.key);
  return {words, [this, reads](const resp::Value* reply) {
            if (reply == nullptr) return;
            must(reply->elements.size() == kShards, "reply", "to MGET: " + reply->text);
            for (std::size_t i = 0; i < kShards; ++i) note_read(reads[i], reply->elements[i]);
          }};
}

inline Question MultiShardLoad::draw_call(std::uint64_t place) {
  const test::HistoryOperation read = in_each_shard(Kind::kRead, "library")[place];
  return {{"FCALL", "version", "1", read.key}, [this, read](const resp::Value* reply) {
            if (reply == nullptr) return;
            note_read(read, reply->text == "ERR Function not found" ? resp::Value{} : *reply);
          }};
}

inline void MultiShardLoad::read_all(const Ask& ask) {
  for (const auto& read : in_each_shard(Kind::kRead, "a")) note_read(read, ask({"GET", read.key}));
  for (std::uint64_t place = 0; script::kIsLuaAvailable && has_library_ && place < kShards;
       ++place) {
    const Question call = draw_call(place);
    const resp::Value reply = ask(call.words);
    call.heard(&reply);
  }
}

// ---- Requests that are checked at once

// Only FLUSHALL, or a late write of the same client, can come between the write and the read.
inline Question MultiShardLoad::draw_pipeline(std::size_t client, std::uint64_t place) {
  const std::string name = "own" + std::to_string(client);
  const std::string value = std::to_string(++values_);
  unanswered_.insert(value);
  const auto heard = [this, value](const resp::Value* reply) {
    if (reply == nullptr) return;
    const std::string seen = reply->text.substr(0, reply->text.find('+'));
    must(test::is_null(*reply) || (unanswered_.contains(seen) && reply->text != value + "+"),
         "stale read", "a pipeline wrote " + value + ", and then read " + reply->text);
    unanswered_.erase(value);
  };
  Question question{{"GET", key(name, place)},
                    heard,
                    {{"SET", key(name, place), value}, {"SET", key(name, place + 1), value}}};
  if (values_ % 2 == 0) question.later = {{"SET", key(name, place), value + "+"}};
  return question;
}

inline Question MultiShardLoad::draw_stray_script(std::uint64_t place) {
  return {{"EVAL", "return redis.call('SET', ARGV[1], 'x')", "1", key("a", place),
           key("stray", place + 1)},
          [](const resp::Value* reply) {
            must(reply == nullptr || reply->text.find("another slot") != std::string::npos, "reply",
                 "a script has used a key of another slot");
          }};
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_SPREAD_HPP
