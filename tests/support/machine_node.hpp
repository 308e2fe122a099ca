// One client connection over a real state machine.
#ifndef SESHAT_TESTS_SUPPORT_MACHINE_NODE_HPP
#define SESHAT_TESTS_SUPPORT_MACHINE_NODE_HPP

#include <string>
#include <string_view>

#include "seshat/server/connection.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/machine_store.hpp"

namespace seshat::tests {

class MachineNode : ConnectionHost {
 public:
  // Returns the reply, with spaces for line ends.
  std::string ask(std::string_view line) {
    std::string input = std::string(line) + "\r\n";
    do {
      input.erase(0, client_.process_input(input));
    } while (db.commit() != 0);
    std::string bytes;
    client_.take_output(bytes);
    std::erase(bytes, '\n');
    std::ranges::replace(bytes, '\r', ' ');
    return bytes.substr(0, bytes.size() - 1);
  }
  void ok(std::string_view line) {
    const std::string reply = ask(line);
    INFO(line.substr(0, 80) << ": " << reply);
    REQUIRE_FALSE(reply.starts_with('-'));
  }

  MachineStore db;

 private:
  [[nodiscard]] ReplicatedStore& store() override { return db; }
  [[nodiscard]] ServerControl& control() override { return server_; }
  [[nodiscard]] const kv::Limits& limits() const override { return limits_; }
  void schedule_connection(std::uint64_t) override {}

  FixedServer server_;
  kv::Limits limits_;
  Connection client_{*this, resp::Limits{}, Session{}};
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_MACHINE_NODE_HPP
