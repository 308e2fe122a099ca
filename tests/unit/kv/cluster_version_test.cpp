// What entries do since the cluster version 1.1, and did before.
#include "seshat/format/cluster_version.hpp"

#include <cstdint>
#include <string>

#include "seshat/kv.hpp"
#include "seshat/kv/dumps.hpp"
#include "support/catch.hpp"
#include "support/script_replica.hpp"

namespace seshat::cluster_version_test {
namespace {

using tests::ScriptReplica;

// A payload of 12 kB whose string has 1 MB. As a listpack, it has half a million elements.
std::string bomb(char type) {
  constexpr std::size_t kCopies = 3900;
  std::string packed = "\7" + std::string(8, '\1');
  for (std::size_t i = 0; i < kCopies; ++i) packed += "\xe0\xff\1";
  packed += {'\0', '\xff'};
  std::string payload = {type, '\xc3'};
  backup::append_rdb_length(packed.size(), payload);
  backup::append_rdb_length(8 + 264 * kCopies + 1, payload);
  dump_payloads::append_footer(payload += packed);
  return payload;
}

std::uint64_t steps_of(ClusterVersion version, const ScriptReplica::Words& command) {
  ScriptReplica replica;
  replica.cluster_version = version;
  replica.apply(command);
  return replica.machine.total_work_in_lua_steps();
}

}  // namespace

TEST_CASE("work that had too few steps counts since 1.1", "[kv][version]") {
  const std::string restore = "redis.pcall('RESTORE', 'k', 1, ARGV[1], 'ABSTTL')";
  const ScriptReplica::Words command = GENERATE_COPY(values<ScriptReplica::Words>({
      {"EVAL", restore, "0", bomb(20)},
      {"EVAL", restore, "0", bomb(0)},  // is refused after it was unpacked
      {"FUNCTION", "RESTORE", bomb('\xf5')},
      {"EVAL", "for i = 1, 1000 do ('b'):match(ARGV[1]) end", "0", std::string(500'000, 'a')},
  }));
  INFO(command[1]);
  CHECK(steps_of(ClusterVersion::k1_1, command) > 10 * steps_of(ClusterVersion::k1_0, command));
}

TEST_CASE("the event loop leaves a large payload to the log entry", "[kv][version]") {
  const std::string payload = bomb(0);
  const std::vector<std::string_view> args = {"RESTORE", "k", "0", payload};
  CHECK(kv::check_write(*kv::find(args), args, {}, 0, true).empty());
  CHECK(ScriptReplica().run({args.begin(), args.end()}) == "-ERR Bad data format\r\n");
}

TEST_CASE("scripts see neither commands nor subcommands of a later version", "[kv][version]") {
  const auto parts = std::to_array<Command>(
      {{.name = "old|old"}, {.name = "old|new", .min_cluster_version = ClusterVersion::k1_1}});
  const auto table =
      std::to_array<Command>({{.name = "old", .subcommands = parts},
                              {.name = "new", .min_cluster_version = ClusterVersion::k1_1}});
  const CommandIndex before({table}, ClusterVersion::k1_0);
  const CommandIndex after({table}, ClusterVersion::k1_1);
  CHECK((before.find("new") == nullptr && before.find("old")->subcommands.size() == 1));
  CHECK((after.find("new") != nullptr && after.find("old")->subcommands.size() == 2));
}

TEST_CASE("the version of a state never falls, and survives a restart", "[kv][version]") {
  ScriptReplica replica;
  for (const auto& [stamp, version] : {std::pair(ClusterVersion::k1_0, ClusterVersion::k1_0),
                                       std::pair(ClusterVersion::k1_1, ClusterVersion::k1_1),
                                       std::pair(ClusterVersion::k1_0, ClusterVersion::k1_1)}) {
    replica.cluster_version = stamp;
    replica.apply({"INCR", "n"});
    CHECK(replica.machine.load_state(replica.map)->cluster_version == version);
  }
}

}  // namespace seshat::cluster_version_test
