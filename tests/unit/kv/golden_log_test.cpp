// Replays the logs of releases (tests/compat/README.md).
#include "compat/golden_log.hpp"

#include <zstd.h>

#include <fstream>
#include <set>
#include <sstream>

#include "seshat/format/snapshot_rows.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"
#include "support/skips.hpp"

namespace seshat::golden_log_test {
namespace {

// Commands must name a later version, unless its log has them.
constexpr ClusterVersion kLastRelease = ClusterVersion::k2_0;

struct Recorded {
  raft::Entry entry;
  std::string effect;
};

// Returns the entries of the releases whose rules this one has.
std::vector<Recorded> golden_logs() {
  std::vector<Recorded> log;
  for (const ClusterVersion version : std::set{ClusterVersion::kPrevious, kLastRelease}) {
    std::ostringstream file;
    file << std::ifstream("tests/compat/" + cluster_version_to_string(version) + ".0.golden.zst",
                          std::ios::binary)
                .rdbuf();
    const std::string packed = file.str();
    REQUIRE_FALSE(packed.empty());
    std::string rows(ZSTD_getFrameContentSize(packed.data(), packed.size()), '\0');
    REQUIRE(ZSTD_decompress(rows.data(), rows.size(), packed.data(), packed.size()) == rows.size());
    for (std::string_view rest = rows, effect, entry; take_snapshot_row(rest, effect, entry);)
      log.push_back({*codec::decode_entry(entry), std::string(effect)});
  }
  return log;
}

Operation operation_of(const raft::Entry& entry) {
  return entry.data ? *codec::decode_operation(*entry.data) : Operation{};
}

std::string shown(const raft::Entry& entry) {
  std::string text = "entry " + std::to_string(entry.index.value) + ":";
  for (const std::string_view word : operation_of(entry).arguments)
    (text += ' ') += word.substr(0, 200);
  return text.substr(0, 1000);
}

std::set<const Command*> commands_in(const std::vector<Recorded>& log) {
  std::set<const Command*> commands;
  for (const Recorded& each : log) {
    const Operation operation = operation_of(each.entry);
    if (operation.type == OperationType::kCommand) commands.insert(kv::find(operation.arguments));
    if (operation.type != OperationType::kTransaction && operation.type != OperationType::kScripts)
      continue;
    const auto transaction = decode_transaction(operation.arguments);
    for (const auto& queued : transaction->commands) commands.insert(kv::find(queued.args));
  }
  return commands;
}

bool skips_without_lua() {
  return tests::skips(lacks_lua(kThisBuildCapabilities) ? std::optional("built without Lua")
                                                        : std::nullopt);
}

}  // namespace

TEST_CASE("each entry of a release has the same rows, digest, steps and reply", "[kv][version]") {
  if (skips_without_lua()) return;
  std::optional<tests::GoldenReplica> replica;
  for (const auto& [entry, effect] : golden_logs()) {
    if (entry.index == Index{1}) replica.emplace();
    const std::string now = replica->apply(entry);
    if (now == effect) continue;
    FAIL(shown(entry)
         << "\nwas: " << effect.substr(0, 500) << "\nis:  " << now.substr(0, 500)
         << "\nSuch a change must depend on the cluster version; see docs/adding-a-command.md");
  }
  CHECK(replica);
}

TEST_CASE("commands that release 1.0 got wrong stay corrected", "[kv][version]") {
  tests::CommandReplica replica;
  replica.run("RPUSH list a b");
  replica.run("SORT list BY nosort DESC STORE sorted");
  CHECK(replica.run("LPOS sorted a") == ":1");
  replica.run("XADD stream 5-3-* a 1");
  CHECK(replica.run("XLEN stream") == ":0");
  replica.run("INCRBYFLOAT tiny 1e-9999999999");
  replica.run("HINCRBYFLOAT one field 1" + std::string(401, '0') + "e-401");
  CHECK(replica.run("EXISTS tiny one") == ":0");
}

TEST_CASE("each command is in the log of a release, or names a later version", "[kv][version]") {
  if (skips_without_lua()) return;
  const std::set<const Command*> logged = commands_in(golden_logs());
  std::vector<std::string_view> without_first_version;
  for (const Command& parent : kv::commands()) {
    for (const Command& command :
         parent.subcommands.empty() ? CommandTable(&parent, 1) : parent.subcommands) {
      const bool can_be_logged =
          command.is_write() || (command.is_read() && !command.has_flag(kNoMulti) &&
                                 !command.has_flag(kNotQueuedInMulti));
      if (can_be_logged && command.min_cluster_version <= kLastRelease &&
          !logged.contains(&command))
        without_first_version.push_back(command.name);
    }
  }
  CHECK(without_first_version == std::vector<std::string_view>{});
}

}  // namespace seshat::golden_log_test
