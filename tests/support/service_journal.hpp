// A state machine for tests of service.hpp.
#ifndef SESHAT_TESTS_SUPPORT_SERVICE_JOURNAL_HPP
#define SESHAT_TESTS_SUPPORT_SERVICE_JOURNAL_HPP

#include <functional>
#include <memory>
#include <stdexcept>
#include <string>

#include "seshat/service/simulator.hpp"

namespace seshat::service::test {

// Appends each command to a text, and replies with the command's offset.
struct Journal : StateMachine {
  std::string apply(std::string_view command) override {
    if (on_apply) on_apply();
    text += command;
    return std::to_string(text.size() - command.size());
  }
  [[nodiscard]] std::string save() const override { return text; }
  void load(std::string_view state) override {
    if (state == "damaged") throw std::runtime_error("this is no journal");
    text = state;
  }

  std::string text;
  std::function<void()> on_apply;
};

inline std::unique_ptr<StateMachine> make_journal() { return std::make_unique<Journal>(); }
inline Journal& journal_of(const SimulatedMember& member) {
  return static_cast<Journal&>(*member.machine);
}

}  // namespace seshat::service::test

#endif  // SESHAT_TESTS_SUPPORT_SERVICE_JOURNAL_HPP
