// A replica without a log, a disk or a network: it runs commands about keys, for tests of their replies.
#ifndef SESHAT_TESTS_SUPPORT_COMMAND_REPLICA_HPP
#define SESHAT_TESTS_SUPPORT_COMMAND_REPLICA_HPP

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "fuzz/direct_batch.hpp"
#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"
#include "support/words.hpp"

namespace seshat::tests {

// One replica: every command is an entry of its own, applied to rows in memory.
class CommandReplica {
 public:
  CommandReplica() { state.cluster_version = ClusterVersion::kNewest; }

  // Runs a command as a client would. Line ends of the reply are shown as spaces.
  std::string run(std::string_view line, resp::Protocol protocol = resp::Protocol::kResp2) {
    return run(split(line), protocol);
  }
  std::string run(const Words& args, resp::Protocol protocol = resp::Protocol::kResp2) {
    const Command* command = kv::find(args);
    REQUIRE(command != nullptr);
    REQUIRE(has_valid_arity(*command, args.size()));
    std::string bytes;
    resp::Writer reply(bytes, protocol);
    if (command->is_write()) {
      bytes = kv::check_write(*command, args, {});
      if (bytes.empty()) kv::reply_in_client_protocol(apply(args), command, reply);
    } else {
      lookup = read(map, *command, args, reply);
    }
    return shown(bytes);
  }

  std::string apply(const Words& args, ReadyKeyReports* gains = nullptr) {
    fuzz::DirectBatch batch(map);
    Keyspace keys(batch, state, Index{++index}, scratch);
    if (gains != nullptr) keys.attach_observer(*gains);
    std::string reply;
    REQUIRE(kv::apply_command({keys, args, 65'536, reply}));
    failed = keys.failed();
    return reply;
  }

  // Reads through another map.
  std::string read_from(const OrderedMap& other, std::string_view line) {
    const Words args = split(line);
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp2);
    lookup = read(other, *kv::find(args), args, reply);
    return shown(bytes);
  }

  [[nodiscard]] std::size_t rows(char prefix) const {
    std::size_t count = 0;
    for (const auto& [key, value] : map.bytes) count += key[0] == prefix ? 1U : 0U;
    return count;
  }

  MemoryMap map;
  AppliedState state;
  Keyspace::ScratchBuffers scratch;
  std::uint64_t index = 0;
  Lookup lookup = Lookup::kFound;  // of the last read
  bool failed = false;             // the last write could not read a row

 private:
  Lookup read(const OrderedMap& from, const Command& command, Args args, resp::Writer& reply) {
    ReadScratch reading;
    ReadCall call{from, args, 0, reading, ExpiryCheckTimes{state.time_ms, state.time_ms}};
    call.first_key_position = kNoKeyPosition;
    call.cluster_version = state.cluster_version;
    return command.read(call, reply);
  }
  static std::string shown(std::string_view reply) {
    std::string text;
    for (const char c : reply) {
      if (c != '\n') text += c == '\r' ? ' ' : c;
    }
    if (!text.empty()) text.pop_back();
    return text;
  }
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_COMMAND_REPLICA_HPP
