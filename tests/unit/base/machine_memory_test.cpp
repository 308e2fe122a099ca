// How much memory the control groups of a process leave it: cgroups(7).
#include "seshat/base/process.hpp"

#include <cstdint>
#include <filesystem>
#include <fstream>
#include <map>
#include <string>

#include "seshat/config/memory_budget.hpp"
#include "support/catch.hpp"

namespace seshat::machine_memory_test {
namespace {

constexpr std::uint64_t kMega = 1 << 20;

// A root directory with these files, and what `read` says about it.
std::uint64_t limit_of(const std::map<std::string, std::string>& files,
                       std::uint64_t (*read)(const std::string&) = &cgroup_memory_limit_bytes) {
  std::string name = (std::filesystem::temp_directory_path() / "seshat-groups-XXXXXX").string();
  REQUIRE(mkdtemp(name.data()) != nullptr);
  for (const auto& [path, text] : files) {
    std::filesystem::create_directories(std::filesystem::path(name + path).parent_path());
    std::ofstream(name + path) << text;
  }
  const std::uint64_t limit = read(name);
  std::filesystem::remove_all(name);
  return limit;
}

const std::string kUnified =
    "30 22 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw\n";
const std::string kMemory = "35 31 0:32 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";

}  // namespace

TEST_CASE("version 2: the smallest limit on the way up from the own group counts", "[memory]") {
  std::map<std::string, std::string> files = {
      {"/proc/self/cgroup", "0::/system.slice/seshat.service\n"},
      {"/proc/self/mountinfo", kUnified},
      {"/sys/fs/cgroup/system.slice/memory.max", std::to_string(512 * kMega) + "\n"},
      {"/sys/fs/cgroup/system.slice/seshat.service/memory.max", "max\n"},
      {"/sys/fs/cgroup/system.slice/other.service/memory.max", "4096\n"}};
  CHECK(limit_of(files) == 512 * kMega);
  files["/sys/fs/cgroup/system.slice/seshat.service/memory.max"] = std::to_string(300 * kMega);
  CHECK(limit_of(files) == 300 * kMega);
  files["/sys/fs/cgroup/system.slice/seshat.service/memory.high"] = std::to_string(200 * kMega);
  CHECK(limit_of(files) == 200 * kMega);
}

TEST_CASE("a quota of CPU time limits the cores of a large machine", "[memory]") {
  const auto of_64 = [](const std::string& root) { return cores_within_cgroup_quota(64, root); };
  std::map<std::string, std::string> files = {{"/proc/self/cgroup", "0::/pod/node\n"},
                                              {"/proc/self/mountinfo", kUnified},
                                              {"/sys/fs/cgroup/pod/node/cpu.max", "max 100000\n"}};
  CHECK(limit_of(files, of_64) == 64);
  files["/sys/fs/cgroup/pod/cpu.max"] = "350000 100000\n";
  CHECK(limit_of(files, of_64) == 3);
  files["/sys/fs/cgroup/pod/node/cpu.max"] = "50000 100000\n";
  CHECK(limit_of(files, of_64) == 1);
  CHECK(limit_of({{"/proc/self/cgroup", "3:cpu,cpuacct:/a\n"},
                  {"/proc/self/mountinfo", "35 31 0:32 / /cpu rw - cgroup cgroup rw,cpu,cpuacct\n"},
                  {"/cpu/cpu.cfs_quota_us", "-1\n"},
                  {"/cpu/cpu.cfs_period_us", "100000\n"},
                  {"/cpu/a/cpu.cfs_quota_us", "200000\n"},
                  {"/cpu/a/cpu.cfs_period_us", "100000\n"}},
                 of_64) == 2);
}

TEST_CASE("version 1: the group of the memory controller counts, beside those of others",
          "[memory]") {
  CHECK(limit_of({{"/proc/self/cgroup", "9:name=systemd:/a\n4:cpu,memory:/b/c\n0::/a\n"},
                  {"/proc/self/mountinfo", kMemory},
                  {"/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"},
                  {"/sys/fs/cgroup/memory/b/memory.limit_in_bytes", "700000000\n"},
                  {"/sys/fs/cgroup/memory/b/c/memory.limit_in_bytes", "800000000\n"},
                  {"/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "4096\n"}}) == 700'000'000);
}

TEST_CASE("in a container whose path is not visible, the top of the mount is its group",
          "[memory]") {
  const std::string mount =
      "35 31 0:32 /docker/4f /sys/fs/cgroup/memory ro - cgroup cgroup memory\n";
  std::map<std::string, std::string> files = {
      {"/proc/self/cgroup", "4:memory:/docker/4f\n"},
      {"/proc/self/mountinfo", mount},
      {"/sys/fs/cgroup/memory/memory.limit_in_bytes", "600000000\n"},
      {"/sys/fs/cgroup/memory/sub/memory.limit_in_bytes", "500000000\n"}};
  CHECK(limit_of(files) == 600'000'000);
  files["/proc/self/cgroup"] = "4:memory:/docker/4f/sub\n";
  CHECK(limit_of(files) == 500'000'000);
  files["/proc/self/cgroup"] = "4:memory:/../elsewhere\n";
  CHECK(limit_of(files) == 600'000'000);
  // What is around the container is not to be seen, but version 1 tells its limit.
  files["/sys/fs/cgroup/memory/memory.stat"] = "cache 5\nhierarchical_memory_limit 400000000\n";
  CHECK(limit_of(files) == 400'000'000);
}

TEST_CASE("without control groups, or without a limit, all of the machine is there", "[memory]") {
  CHECK(limit_of({}) == seshat::kUnlimitedMemory);
  CHECK(limit_of({{"/proc/self/cgroup", "0::/\n"},
                  {"/proc/self/mountinfo", "a line that is too short\n" + kUnified}}) ==
        seshat::kUnlimitedMemory);
  CHECK(seshat::usable_memory_bytes() > 0);
}

TEST_CASE("the shares of a node's memory are never more than it has", "[memory]") {
  for (std::uint64_t mb = seshat::kMinMemoryMb; mb <= seshat::kMaxMemoryMb; mb += 1 + mb / 9) {
    const seshat::MemoryBudget of = seshat::memory_budget(mb);
    CAPTURE(mb);
    CHECK(of.program_mb + of.row_cache_mb + of.block_cache_mb + of.write_buffers_mb +
              of.write_behind_mb + of.raft_log_mb + of.clients_mb <=
          mb);
    CHECK(of.raft_log_mb > 0);
  }
}

}  // namespace seshat::machine_memory_test
