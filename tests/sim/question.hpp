// A request of a workload. Simulated and real clients both send them (tests/cluster/queue_load.hpp).
#ifndef SESHAT_TESTS_SIM_QUESTION_HPP
#define SESHAT_TESTS_SIM_QUESTION_HPP

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "seshat/resp.hpp"

namespace seshat::sim {

struct Question {
  std::vector<std::string> words;
  // Not called if the request was certainly not executed before the client gave up.
  std::function<void(const resp::Value*)> heard;
  // Sent before `words`, in one pipeline. After any error, the outcome counts as unknown.
  std::vector<std::vector<std::string>> earlier = {};
  // Makes the next question of the same connection from the reply.
  std::function<Question(const resp::Value&)> then = {};
  std::optional<std::uint32_t> database = {};        // nullopt: that of the queues
  std::vector<std::vector<std::string>> later = {};  // sent after `words`, as `earlier` is before
};

[[nodiscard]] inline bool is_unknown(const std::string& error) {
  return error.starts_with("ERR timeout") || error.starts_with("ERR outcome unknown");
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_QUESTION_HPP
