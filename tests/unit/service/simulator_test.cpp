// The simulator for state machines, with planted bugs.
#include "seshat/service/simulator.hpp"

#include <chrono>
#include <ctime>
#include <stdexcept>
#include <unordered_map>

#include "support/catch.hpp"

namespace seshat::service::simulator_test {

enum class Bug {
  kNone,
  kForgetsField,
  kReadsClock,
  kReadsSeconds,
  kIterates,
  kLoadMerges,
  kThrows
};

// Jobs with numbers. "take" removes one.
struct Jobs : StateMachine {
  explicit Jobs(Bug its_bug) : bug(its_bug) {}
  std::string apply(std::string_view command) override {
    if (command == "add") {
      if (bug == Bug::kThrows && next_number == 100) throw std::runtime_error("too many");
      due[next_number] = bug == Bug::kReadsClock
                             ? std::chrono::system_clock::now().time_since_epoch().count()
                         : bug == Bug::kReadsSeconds ? std::time(nullptr)
                                                     : 0;
      return std::to_string(next_number++);
    }
    if (due.empty()) return "none";
    const int number = (bug == Bug::kIterates ? due.begin() : std::ranges::min_element(due))->first;
    due.erase(number);
    return std::to_string(number);
  }
  [[nodiscard]] std::string save() const override {
    return encode(std::pair(due, bug == Bug::kForgetsField ? 0 : next_number));
  }
  void load(std::string_view state) override {
    auto [saved, number] = decode<std::pair<decltype(due), int>>(state).value();
    if (bug == Bug::kLoadMerges) saved.merge(due);
    due = std::move(saved);
    next_number = number;
  }

  Bug bug;
  std::unordered_map<int, std::int64_t> due;
  int next_number = 0;
};

Result<void, SimulationFailure> simulate_with(Bug bug, const Simulation& simulation = {}) {
  return simulate([bug] { return std::make_unique<Jobs>(bug); },
                  [](Random& random) { return random() % 2 == 0 ? "add" : "take"; }, simulation);
}

TEST_CASE("the simulator accepts a correct state machine", "[service]") {
  CHECK(simulate_with(Bug::kNone, {.seed_count = 3}));
}

TEST_CASE("the simulator finds planted bugs, and says where to look", "[service]") {
  const auto [bug, hint] = GENERATE(std::pair(Bug::kForgetsField, "cover every field"),
                                    std::pair(Bug::kReadsClock, "use a clock"),
                                    std::pair(Bug::kReadsSeconds, "members differ"),
                                    std::pair(Bug::kIterates, "unordered container"),
                                    std::pair(Bug::kLoadMerges, "load() replace all"),
                                    std::pair(Bug::kThrows, "apply() has thrown: too many"));
  const auto result = simulate_with(bug, {.seed_count = 3});
  REQUIRE(!result);
  const SimulationFailure& failure = result.error();
  CHECK_THAT(failure.text, Catch::Matchers::StartsWith("seed " + std::to_string(failure.seed) +
                                                       ", after command " +
                                                       std::to_string(failure.commands.size()) +
                                                       ", \"" + failure.commands.back()));
  CHECK(failure.text.find(hint) != std::string::npos);
}

TEST_CASE("the seed of a failure repeats it", "[service]") {
  const SimulationFailure failure = simulate_with(Bug::kLoadMerges, {.first_seed = 7}).error();
  CHECK(simulate_with(Bug::kLoadMerges, {.first_seed = failure.seed}).error().text == failure.text);
}

TEST_CASE("a description shows a forgotten field before any reply does", "[service]") {
  const auto describe = [](const StateMachine& machine) {
    return std::to_string(static_cast<const Jobs&>(machine).next_number);
  };
  const auto result = simulate_with(
      Bug::kForgetsField, {.describe = describe, .describe_command = [](auto) { return "a job"; }});
  CHECK_THAT(result.error().text, ContainsSubstring("\"a job\": the states"));
}

}  // namespace seshat::service::simulator_test
