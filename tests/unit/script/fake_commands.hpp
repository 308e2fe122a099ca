// What redis.call() does in tests of the interpreter: a map of texts, without a store.
#ifndef SESHAT_TESTS_UNIT_SCRIPT_FAKE_COMMANDS_HPP
#define SESHAT_TESTS_UNIT_SCRIPT_FAKE_COMMANDS_HPP

#include <map>
#include <span>
#include <string>
#include <string_view>

#include "seshat/add_ons/script/interpreter.hpp"
#include "seshat/resp.hpp"

namespace seshat::tests {

class FakeCommands final : public script::ScriptHost {
 public:
  bool run_command(std::span<const std::string_view> args, resp::Protocol protocol,
                   std::string& reply) override {
    resp::Writer writer(reply, protocol);
    const std::string name(args[0]);
    if (name == "fail") return false;
    if (name == "set") {
      values_[std::string(args[1])] = args[2];
      writer.simple_string("OK");
    } else if (name == "get") {
      const auto found = values_.find(std::string(args[1]));
      found == values_.end() ? writer.null() : writer.bulk(found->second);
    } else if (name == "error") {
      writer.error("ERR as asked");
    } else {
      writer.map(1);
      writer.bulk("name");
      writer.double_number(1.5);
    }
    return true;
  }

 private:
  std::map<std::string, std::string> values_;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_UNIT_SCRIPT_FAKE_COMMANDS_HPP
