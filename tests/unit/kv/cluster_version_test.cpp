// How the cluster's version decides what an entry does, and which entries are too old.
#include "seshat/format/cluster_version.hpp"

#include <cstdint>
#include <string>

#include "seshat/add_ons/backup/dumps.hpp"
#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"
#include "support/script_replica.hpp"

namespace seshat::cluster_version_test {
namespace {

using Catch::Matchers::ContainsSubstring;
using tests::ScriptReplica;

constexpr auto kTooOld =
    static_cast<ClusterVersion>(static_cast<int>(ClusterVersion::kPrevious) - 1);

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

raft::Entry entry_with(std::uint64_t index, ClusterVersion version) {
  Operation operation{OperationType::kSet, 1, {"k", "v"}};
  operation.cluster_version = version;
  return {Term{1}, Index{index}, raft::EntryType::kNormal,
          std::make_shared<const std::string>(codec::encode(operation))};
}

}  // namespace

TEST_CASE("unpacking a payload and copying a pattern count as work", "[kv][version]") {
  const std::string restore = "redis.pcall('RESTORE', 'k', 1, ARGV[1], 'ABSTTL')";
  const ScriptReplica::Words command = GENERATE_COPY(values<ScriptReplica::Words>({
      {"EVAL", restore, "0", bomb(20)},
      {"EVAL", restore, "0", bomb(0)},  // is refused after it was unpacked
      {"FUNCTION", "RESTORE", bomb('\xf5')},
      {"EVAL", "for i = 1, 1000 do ('b'):match(ARGV[1]) end", "0", std::string(500'000, 'a')},
  }));
  INFO(command[1]);
  ScriptReplica replica;
  replica.apply(command);
  CHECK(replica.machine.total_work_in_lua_steps() > 100'000);
}

TEST_CASE("the event loop leaves a large payload to the log entry", "[kv][version]") {
  const std::string payload = bomb(0);
  const std::vector<std::string_view> args = {"RESTORE", "k", "0", payload};
  CHECK(kv::check_write(*kv::find(args), args, {}, 0, true).empty());
  CHECK(ScriptReplica().run({args.begin(), args.end()}) == "-ERR Bad data format\r\n");
}

TEST_CASE("scripts see neither commands nor subcommands of a later version", "[kv][version]") {
  const auto parts = std::to_array<Command>(
      {{.name = "old|old"}, {.name = "old|new", .min_cluster_version = ClusterVersion::kNewest}});
  const auto table =
      std::to_array<Command>({{.name = "old", .subcommands = parts},
                              {.name = "new", .min_cluster_version = ClusterVersion::kNewest}});
  const CommandIndex before({table}, ClusterVersion::kPrevious);
  const CommandIndex after({table}, ClusterVersion::kNewest);
  CHECK((before.find("new") == nullptr && before.find("old")->subcommands.size() == 1));
  CHECK((after.find("new") != nullptr && after.find("old")->subcommands.size() == 2));
}

TEST_CASE("the version of a state never falls, and survives a restart", "[kv][version]") {
  ScriptReplica replica;
  using enum ClusterVersion;
  for (const auto& [stamp, version] :
       {std::pair(kPrevious, kPrevious), std::pair(kTooOld, kPrevious), std::pair(kNewest, kNewest),
        std::pair(kPrevious, kNewest)}) {
    replica.cluster_version = stamp;
    replica.apply({"INCR", "n"});
    CHECK(replica.machine.load_state(replica.map)->cluster_version == version);
  }
}

TEST_CASE("an entry from before the previous release is never applied", "[kv][version]") {
  ScriptReplica replica;
  replica.cluster_version = GENERATE(ClusterVersion{}, kTooOld);
  const auto outcomes = replica.try_to_apply({"INCR", "n"}, {});
  REQUIRE_FALSE(outcomes);
  CHECK_THAT(outcomes.error().text, ContainsSubstring("with seshat " + previous_release()));
  CHECK(replica.map.bytes.empty());
}

TEST_CASE("an old entry is refused only until the state has a later version", "[kv][version]") {
  ScriptReplica replica;
  const std::vector<raft::Entry> entries = {{Term{1}, Index{1}, raft::EntryType::kNoOp, nullptr},
                                            entry_with(2, kTooOld),
                                            entry_with(3, ClusterVersion::kPrevious)};
  CHECK(find_too_old_entry(entries, Index{1}, replica.machine.applied_version()) == Index{2});
  CHECK_FALSE(find_too_old_entry(entries, Index{2},
                                 replica.machine.applied_version()));  // a late duplicate
  replica.apply({"INCR", "n"});
  replica.machine.on_batch_visible();
  CHECK_FALSE(find_too_old_entry(entries, Index{1}, replica.machine.applied_version()));
}

TEST_CASE("a shard does not start with a prepared transaction that is too old", "[kv][version]") {
  using Kind = CommitStep::Kind;
  const Kind kind = GENERATE(Kind::kPrepare, Kind::kCommit);
  const ClusterVersion version = GENERATE(as<ClusterVersion>{}, kTooOld, ClusterVersion::kPrevious);
  CommitStep step;
  step.kind = kind;
  const std::string encoded_step = protobuf::encode<proto::CommitStep>(step);
  Operation operation{OperationType::kCommitStep, 1, {encoded_step}};
  operation.cluster_version = version;
  ScriptReplica replica;
  replica.map.bytes[transaction_row_key(step.id)] = protobuf::encode<proto::TransactionRow>(
      TransactionRow{Index{1}, 1, codec::encode(operation)});
  const auto state = replica.machine.load_state(tests::ScannedMap(replica.map));
  REQUIRE(!state == (kind == Kind::kPrepare && version == kTooOld));
  if (!state) CHECK_THAT(state.error().text, ContainsSubstring("a transaction is not finished"));
}

}  // namespace seshat::cluster_version_test
