// Clients of database 0 whose keys are in all shards, while they move:
//
//   a bank             WATCH, MULTI and EXEC transfer money; every MGET must have the sum 0
//   MSET, DEL, GET     each key must be linearizable, and MGET must find them all equal
//   a pipeline         its second write must not overtake the first, which may meet a lock
//   KEYS               no key may be in two shards
//   large collections  moves/audit.hpp compares their copies
#ifndef SESHAT_TESTS_SIM_MOVES_BANK_HPP
#define SESHAT_TESTS_SIM_MOVES_BANK_HPP

#include <set>
#include <string>
#include <vector>

#include "sim/multi_shard.hpp"
#include "sim/queues.hpp"
#include "sim/retrying_clients.hpp"

namespace seshat::sim {

class Bank {
 public:
  static constexpr std::uint64_t kTags = 5;

  explicit Bank(World& world) : world_(world) {}

  [[nodiscard]] static std::string key(const std::string& name, std::uint64_t place) {
    return name + "{k" + std::to_string(place % kTags) + "}";
  }
  [[nodiscard]] const test::History& history() const { return history_; }

  [[nodiscard]] Question draw(Random& random) {
    Question question = draw(random.below(100), random.below(kTags), random);
    question.database = 0;
    return question;
  }
  void read_all(const Ask& ask) {
    for (const Question& question : {audit(), read(0, 3)}) {
      const resp::Value reply = ask(question.words);
      question.heard(&reply);
    }
  }

 private:
  using Words = std::vector<std::string>;
  using Kind = test::HistoryOperation::Kind;

  [[nodiscard]] Question draw(std::uint64_t dice, std::uint64_t place, Random& random) {
    if (dice < 20)
      return transfer(key("account", place), key("account", place + random.between(1, kTags - 1)));
    if (dice < 32) return audit();
    if (dice < 42) return write(random.chance(700));
    if (dice < 50) return read(0, 3);
    if (dice < 66) return read(place % 3, 1);
    if (dice < 76) return pipeline(place);
    if (dice < 79) return list_keys();
    return {change_collection(place, random), [](const resp::Value*) {}};
  }
  [[nodiscard]] static std::int64_t balance(const resp::Value& value) {
    return resp::parse_integer(value.text).value_or(0);
  }

  // An empty account is deleted, so that absent keys are watched and read, too.
  [[nodiscard]] Question transfer(const std::string& from, const std::string& to) {
    Question question{{"MGET", from, to}, [](const resp::Value*) {}, {{"WATCH", from, to}}};
    question.then = [=, this](const resp::Value& balances) -> Question {
      const auto set = [](const std::string& account, std::int64_t amount) {
        return amount == 0 ? Words{"DEL", account} : Words{"SET", account, std::to_string(amount)};
      };
      const auto heard = [this](const resp::Value* reply) {
        if (reply != nullptr)
          ++(reply->elements.empty() ? world_.counters().watches_refused
                                     : world_.counters().transactions);
      };
      return {{"EXEC"},
              heard,
              {{"MULTI"},
               set(from, balance(balances.elements.at(0)) - 1),
               set(to, balance(balances.elements.at(1)) + 1)}};
    };
    return question;
  }
  [[nodiscard]] static Question audit() {
    Words words = {"MGET"};
    for (std::uint64_t place = 0; place < kTags; ++place) words.push_back(key("account", place));
    return {words, [](const resp::Value* reply) {
              if (reply == nullptr) return;
              std::int64_t sum = 0;
              for (const resp::Value& account : reply->elements) sum += balance(account);
              must(reply->elements.size() == kTags && sum == 0, "not atomic",
                   "the accounts have the sum " + std::to_string(sum) + reply->text);
            }};
  }

  [[nodiscard]] test::HistoryOperation begin(Kind kind, const std::string& value = {}) const {
    test::HistoryOperation operation;
    operation.key = "copy";  // all three count as one key
    operation.kind = kind;
    operation.value = value;
    operation.called = world_.now_us();
    return operation;
  }
  [[nodiscard]] Question write(bool sets) {
    test::HistoryOperation operation =
        sets ? begin(Kind::kWrite, std::to_string(++values_)) : begin(Kind::kDelete);
    Words words = {sets ? "MSET" : "DEL"};
    for (std::uint64_t place = 0; place < 3; ++place) {
      words.push_back(key("copy", place));
      if (sets) words.push_back(operation.value);
    }
    return {
        words, [this, operation](const resp::Value* reply) mutable {
          must(reply == nullptr || (reply->kind != resp::Kind::kError && reply->integer % 3 == 0),
               "not atomic", [&] { return "a write has replied " + reply->text; });
          if (reply != nullptr) operation.returned = world_.now_us();
          history_.push_back(operation);
        }};
  }
  [[nodiscard]] Question read(std::uint64_t first, std::uint64_t count) {
    Words words = {"MGET"};
    for (std::uint64_t place = first; place < first + count; ++place)
      words.push_back(key("copy", place));
    return {words, [this, operation = begin(Kind::kRead)](const resp::Value* reply) mutable {
              if (reply == nullptr) return;
              must(!reply->elements.empty() && test::note_answer(reply->elements[0], operation),
                   "reply", "to MGET: " + reply->text);
              for (const resp::Value& value : reply->elements)
                must(value.text == operation.value, "not atomic",
                     "MGET has found different values");
              operation.returned = world_.now_us();
              history_.push_back(operation);
            }};
  }

  [[nodiscard]] Question pipeline(std::uint64_t place) {
    const std::string own = key("own" + std::to_string(++values_), place);
    const auto heard = [](const resp::Value* reply) {
      must(reply == nullptr || reply->text == "second", "overtaken",
           [&] { return "a pipeline has read '" + reply->text + "'"; });
    };
    return {{values_ % 4 == 0 ? "GET" : "GETDEL", own},
            heard,
            {{"MULTI"},
             {"GET", key("account", place)},
             {"SET", own, "first"},
             {"EXEC"},
             {"SET", own, "second"}}};
  }
  [[nodiscard]] static Question list_keys() {
    return {{"KEYS", "*"}, [](const resp::Value* reply) {
              if (reply == nullptr) return;
              std::set<std::string> seen;
              for (const resp::Value& each : reply->elements)
                must(seen.insert(each.text).second, "move", each.text + " is in two shards");
            }};
  }
  // RENAME to another slot works only while database 0 is in one shard.
  [[nodiscard]] Words change_collection(std::uint64_t place, Random& random) {
    const std::string name = key("large" + std::to_string(random.below(2)), place % 2);
    const std::string field = std::to_string(random.below(6));
    const std::string value = std::to_string(++values_) + std::string(1500, 'x');
    switch (random.below(8)) {
      case 0:
        return {"RENAME", name, key("large" + std::to_string(random.below(2)), random.below(2))};
      case 1:
        return {"HDEL", name, field};
      case 2:
        return {"HPEXPIRE", name, "2000", "FIELDS", "1", field};
      case 3:
      case 4:
        return {"SET", key("brief" + field, place), "v", "PX",
                std::to_string(random.between(1, 2000))};
      default:
        return {"HSET", name, field, value, "x", value, "y", value};
    }
  }

  World& world_;
  test::History history_;
  std::uint64_t values_ = 0;
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_MOVES_BANK_HPP
