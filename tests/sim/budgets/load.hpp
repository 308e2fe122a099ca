// Clients of a cache and of a database with a quota. They write many times what both may hold.
//
//   an operator   sets, changes and removes the budgets and the cache's event stream, and flushes
//   the cache     a string may be absent at any time, but its other reads must be linearizable
//   the quota     a write may be refused, but no key may be lost: all reads must be linearizable
//
// budgets/audit.hpp checks what each log entry does to these databases.
#ifndef SESHAT_TESTS_SIM_BUDGETS_LOAD_HPP
#define SESHAT_TESTS_SIM_BUDGETS_LOAD_HPP

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "linearizability/commands.hpp"
#include "sim/moves/bank.hpp"
#include "sim/question.hpp"
#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class BudgetLoad {
 public:
  BudgetLoad(World& world, const Scenario& scenario)
      : world_(world), cache_(scenario.cache_database) {}

  // `client`: from 0 on. The first one is also the operator.
  [[nodiscard]] Question draw(std::size_t client, Random& random) {
    if (client == 0 && finished_setup_steps_ < kSetupSteps) return set_up(random);
    if (client == 0 && random.chance(150)) return operate(random);
    if (random.chance(300)) return use_quota(random);
    return random.chance(100) ? grow_collection(random) : use_cache(random);
  }
  // Reads the keys of the quota once more, for the history.
  void read_all(const Ask& ask) {
    for (std::uint64_t number = 0; number < kQuotaKeys; ++number) {
      const Question question = read(kQuotaDatabase, quota_key(number));
      const resp::Value reply = ask(question.words);
      question.heard(&reply);
    }
  }
  [[nodiscard]] const test::History& history() const { return history_; }

 private:
  using Words = std::vector<std::string>;
  using Kind = test::HistoryOperation::Kind;
  static constexpr std::uint64_t kQuotaKeys = 16;
  static constexpr std::uint64_t kSetupSteps = 3;

  // ---- The operator
  // Repeats each step until it is acknowledged.
  [[nodiscard]] Question set_up(Random& random) {
    Question question = administer(finished_setup_steps_ == 0   ? set_quota(random)
                                   : finished_setup_steps_ == 1 ? set_cache_budget(random)
                                                                : set_event_stream(random));
    question.heard = [this, heard = question.heard](const resp::Value* reply) {
      heard(reply);
      if (reply != nullptr && reply->text == "OK") ++finished_setup_steps_;
    };
    return question;
  }
  [[nodiscard]] Question operate(Random& random) {
    const std::uint64_t dice = random.below(100);
    if (dice < 55) return administer(set_cache_budget(random));
    if (dice < 67) return administer({"SESHAT.BUDGET", "DEL", std::to_string(cache_)});
    if (dice < 79) return administer(set_quota(random));
    if (dice < 83) return administer({"SESHAT.BUDGET", "DEL", std::to_string(kQuotaDatabase)});
    if (dice < 92 || cache_ == 0) return administer(set_event_stream(random));
    if (dice < 94) return administer({"SESHAT.EVENTS", "DEL", std::to_string(cache_)});
    return administer({"FLUSHDB"});
  }
  // A node that has just started may not know the cluster's version yet. A quota stays until DEL.
  [[nodiscard]] Question administer(const Words& words) const {
    const auto heard = [words](const resp::Value* reply) {
      must(reply == nullptr || reply->text == "OK" ||
               reply->text.find("needs the cluster version") != std::string::npos ||
               reply->text.find("would now lose keys") != std::string::npos,
           "reply", [&] { return "to " + words[0] + ": " + reply->text; });
    };
    return {.words = words, .heard = heard, .database = cache_};
  }
  [[nodiscard]] static Words set_budget(std::uint32_t database, const char* policy,
                                        Random& random) {
    return {"SESHAT.BUDGET", "SET", std::to_string(database),
            std::to_string(random.between(16'384, 24'000)), policy};
  }
  [[nodiscard]] static Words set_quota(Random& random) {
    return set_budget(kQuotaDatabase, "noeviction", random);
  }
  // In database 0, the keys of other clients are safe because they have no time to live.
  [[nodiscard]] Words set_cache_budget(Random& random) const {
    if (random.chance(100) && cache_ != 0) return set_budget(cache_, "noeviction", random);
    const bool evicts_all = random.chance(600) && cache_ != 0;
    return set_budget(cache_, evicts_all ? "allkeys-lru" : "volatile-lru", random);
  }
  // Database 0 may be split, and then can't have a stream. So the stream's database stays empty.
  [[nodiscard]] static Words set_event_stream(Random& random) {
    return {"SESHAT.EVENTS", "SET", std::to_string(kCacheDatabase),
            "events",        "xe",  std::to_string(random.between(20, 150))};
  }

  // ---- The cache
  [[nodiscard]] Question use_cache(Random& random) {
    const std::uint64_t number = random.scattered(1, 150);
    const std::string name = "cached" + std::to_string(number);
    const std::string key = number % 2 == 0 ? name : Bank::key(name, number);
    const std::uint64_t dice = random.below(100);
    if (dice < 25) return read(cache_, key);
    if (dice < 30) return erase(cache_, key);
    Question question = write(cache_, key, random.between(200, random.chance(50) ? 6000 : 2000));
    if (random.chance(850) || cache_ == 0)
      question.words.insert(question.words.end(), {"PX", draw_lifetime_ms(random)});
    return question;
  }
  // One such command is enough to give a collection pages of its own.
  [[nodiscard]] Question grow_collection(Random& random) {
    static const Words kCommands = {"RPUSH", "HSET", "ZADD"};
    const std::uint64_t number = random.below(6);
    const std::string key = Bank::key("collection" + std::to_string(number), number);
    Words words = {kCommands[number % kCommands.size()], key};
    for (std::uint64_t left = random.between(1, 14); left > 0; --left) {
      const std::string version = std::to_string(++versions_);
      words.insert(words.end(), {version, version + std::string(400, ' ')});
    }
    return {.words = {"EXEC"},
            .heard = [](const resp::Value*) {},
            .earlier = {{"MULTI"}, words, {"PEXPIRE", key, draw_lifetime_ms(random)}},
            .database = cache_};
  }
  // Most keys outlive the run, so that only eviction can remove them.
  [[nodiscard]] static std::string draw_lifetime_ms(Random& random) {
    return std::to_string(random.chance(300) ? random.scattered(10, 1000) : 3'600'000);
  }

  // ---- The quota
  [[nodiscard]] static std::string quota_key(std::uint64_t number) {
    return "kept" + std::to_string(number);
  }
  [[nodiscard]] Question use_quota(Random& random) {
    const std::string key = quota_key(random.below(kQuotaKeys));
    const std::uint64_t dice = random.below(100);
    if (dice < 20) return read(kQuotaDatabase, key);
    if (dice < 30) return erase(kQuotaDatabase, key);
    return write(kQuotaDatabase, key, random.between(500, 3500));
  }

  // ---- Strings. A value is a version and spaces, and the history has only the version.
  [[nodiscard]] Question read(std::uint32_t database, const std::string& key) {
    return record(database, {"GET", key}, Kind::kRead);
  }
  [[nodiscard]] Question erase(std::uint32_t database, const std::string& key) {
    return record(database, {"DEL", key}, Kind::kDelete);
  }
  [[nodiscard]] Question write(std::uint32_t database, const std::string& key, std::size_t bytes) {
    const std::string version = std::to_string(++versions_);
    return record(database, {"SET", key, version + std::string(bytes, ' ')}, Kind::kWrite, version);
  }
  [[nodiscard]] Question record(std::uint32_t database, Words words, Kind kind,
                                const std::string& version = {}) {
    test::HistoryOperation operation;
    operation.kind = kind;
    operation.key = words[1];
    operation.value = version;
    operation.called = world_.now_us();
    const auto heard = [this, operation, is_cache = database == cache_](const resp::Value* reply) {
      if (reply != nullptr) return note_reply(operation, *reply, is_cache);
      if (operation.kind != Kind::kRead) history_.push_back(operation);
    };
    return {.words = std::move(words), .heard = heard, .database = database};
  }
  void note_reply(test::HistoryOperation operation, const resp::Value& reply, bool is_cache) {
    if (operation.kind == Kind::kWrite && reply.text.starts_with("OOM ")) {
      ++world_.counters().quota_refusals;
      return;
    }
    must(test::note_answer(reply, operation), "reply",
         [&] { return "about " + operation.key + ": " + reply.text; });
    if (is_cache && operation.absent) return;
    if (is_cache) operation.count.reset();  // DEL may find that the key was evicted
    operation.value = operation.value.substr(0, operation.value.find(' '));
    operation.returned = world_.now_us();
    history_.push_back(std::move(operation));
  }

  World& world_;
  const std::uint32_t cache_;  // a database
  test::History history_;
  std::uint64_t versions_ = 0;
  std::uint64_t finished_setup_steps_ = 0;
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_BUDGETS_LOAD_HPP
