// SPDX-License-Identifier: Apache-2.0
// seshat/base/process.hpp - the resources of this process: its limits on files and memory, its
// memory use, and CPU contention.
//
// On Linux, a process belongs to control groups that may limit its memory: those of a container, or
// of a systemd service with MemoryMax=. Groups are nested, and the smallest limit counts:
//
//   /proc/self/cgroup     0::/system.slice/seshat.service            the group (version 2)
//                         4:memory:/system.slice/seshat.service      ... (version 1)
//   /proc/self/mountinfo  ... / /sys/fs/cgroup ... - cgroup2 ...     where groups are mounted
//   /sys/fs/cgroup/system.slice/seshat.service/memory.max
//
// A container sees only its own group and the groups inside it. If the path in /proc/self/cgroup is
// not visible, the root of the mount is the closest visible group.
//
// Threads: any; the limits belong to the whole process.
// Needs:   POSIX. Control groups exist only on Linux, and the functions about malloc need glibc.
#ifndef SESHAT_BASE_PROCESS_HPP
#define SESHAT_BASE_PROCESS_HPP

#include <dlfcn.h>
#include <sys/stat.h>
#include <unistd.h>

#if __has_include(<malloc.h>)
#include <malloc.h>
#endif
#if __has_include(<sys/resource.h>)
#include <fcntl.h>
#include <sys/resource.h>
#endif

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <fstream>
#include <limits>
#include <optional>
#include <sstream>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/text.hpp"

namespace seshat {

// ---- Files --------------------------------------------------------------------------------------

// Returns how many files this process may have open (the soft limit).
[[nodiscard]] inline std::size_t open_file_limit() {
  constexpr std::size_t kUnlimitedFiles = std::numeric_limits<int>::max();
#if __has_include(<sys/resource.h>)
  rlimit limit{};
  if (getrlimit(RLIMIT_NOFILE, &limit) == 0)
    return std::min<rlim_t>(limit.rlim_cur, kUnlimitedFiles);
#endif
  return kUnlimitedFiles;
}

// Raises the soft limit on open files towards `wanted_file_count`, and the hard limit if permitted.
inline void raise_open_file_limit([[maybe_unused]] std::size_t wanted_file_count) {
#if __has_include(<sys/resource.h>)
  rlimit limit{};
  if (getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur >= wanted_file_count) return;
  const rlimit raised_limit{wanted_file_count, std::max<rlim_t>(limit.rlim_max, wanted_file_count)};
  if (setrlimit(RLIMIT_NOFILE, &raised_limit) == 0) return;
  limit.rlim_cur = std::min<rlim_t>(limit.rlim_max, wanted_file_count);
  (void)setrlimit(RLIMIT_NOFILE, &limit);
#endif
}

// Makes `path` accessible only to its owner (chmod go-rwx). Errors are ignored: `path` may be
// missing, belong to another user, or be on a file system without permissions.
inline void restrict_permissions_to_owner(const std::string& path) {
  struct stat status{};
  if (::stat(path.c_str(), &status) != 0 || (status.st_mode & (S_IRWXG | S_IRWXO)) == 0) return;
  (void)::chmod(path.c_str(), status.st_mode & (S_IRWXU | S_ISGID));
}

// ---- Memory -------------------------------------------------------------------------------------

inline constexpr std::uint64_t kUnlimitedMemory = std::numeric_limits<std::uint64_t>::max();

// Returns the machine's physical memory, or the cgroup limit if that is smaller.
[[nodiscard]] std::uint64_t usable_memory_bytes();

// Returns the smallest memory limit of this process' cgroup and its ancestors, or kUnlimitedMemory.
// Tests pass a `filesystem_root` that contains their own /proc and /sys.
[[nodiscard]] std::uint64_t cgroup_memory_limit_bytes(const std::string& filesystem_root = "");

// Returns how many whole cores the CPU quotas of this process' cgroup and its ancestors allow, but at
// least 1, and at most `core_count`.
[[nodiscard]] std::uint64_t cores_within_cgroup_quota(std::uint64_t core_count,
                                                      const std::string& filesystem_root = "");

struct ProcessMemoryUsage {
  std::uint64_t resident_bytes = 0;
  std::uint64_t anonymous_bytes = 0;  // resident memory without file-backed pages
};

// Returns this process' current memory use on Linux. Other systems report the peak use, or zeros.
[[nodiscard]] inline ProcessMemoryUsage process_memory_usage() {
  std::ifstream statm("/proc/self/statm");
  std::uint64_t total_pages = 0;
  std::uint64_t resident_pages = 0;
  std::uint64_t file_backed_pages = 0;
  if (statm >> total_pages >> resident_pages >> file_backed_pages) {
    const auto page_bytes = static_cast<std::uint64_t>(sysconf(_SC_PAGESIZE));
    return {resident_pages * page_bytes,
            (resident_pages - std::min(file_backed_pages, resident_pages)) * page_bytes};
  }
#if __has_include(<sys/resource.h>)
  rusage usage{};
  if (getrusage(RUSAGE_SELF, &usage) == 0) {
#if defined(__APPLE__)
    constexpr std::uint64_t kBytesPerRssUnit = 1;
#else
    constexpr std::uint64_t kBytesPerRssUnit = 1024;
#endif
    const auto peak_bytes = static_cast<std::uint64_t>(usage.ru_maxrss) * kBytesPerRssUnit;
    return {peak_bytes, peak_bytes};
  }
#endif
  return {};
}

// Limits glibc's malloc to two heaps (arenas), and makes malloc return large blocks to the system.
// By default, malloc creates up to eight heaps per core, and each heap keeps its freed memory. With
// two heaps, threads reuse each other's freed memory, but sometimes have to wait for each other.
// Call this before starting threads.
inline void limit_malloc_arenas() {
#if defined(__GLIBC__)
  constexpr int kMaxMallocArenas = 2;
  constexpr int kMmapThresholdBytes = 256 << 10;
  (void)mallopt(M_ARENA_MAX, kMaxMallocArenas);
  (void)mallopt(M_MMAP_THRESHOLD, kMmapThresholdBytes);
  (void)mallopt(M_TRIM_THRESHOLD, 4 * kMmapThresholdBytes);
#endif
}

// Releases malloc's free memory to the operating system. During the call, allocations on other
// threads have to wait.
inline void release_free_memory() {
#if defined(__GLIBC__)
  // The program may use jemalloc instead. Its arena 4096 stands for all arenas.
  using Control = int(const char*, void*, std::size_t*, void*, std::size_t);
  if (auto* const control = reinterpret_cast<Control*>(::dlsym(RTLD_DEFAULT, "mallctl")))
    (void)control("arena.4096.purge", nullptr, nullptr, nullptr, 0);
  (void)malloc_trim(0);
#endif
}

// =================================================================================================
// Bodies
// =================================================================================================

namespace cgroup_detail {

struct CgroupMount {
  std::string mount_point;  // where the hierarchy is mounted
  std::string root_cgroup;  // the cgroup that appears at `mount_point`
  bool is_v2 = false;
};

[[nodiscard]] inline bool comma_list_contains(std::string_view comma_list, std::string_view name) {
  const std::vector<std::string_view> items = split(comma_list, ",");
  return std::ranges::find(items, name) != items.end();
}

// Returns the mounted cgroup hierarchies that can have `controller`. A line of mountinfo has the form
// "36 35 0:30 TOP PATH OPTIONS ... - TYPE SOURCE OPTIONS"; see proc_pid_mountinfo(5).
[[nodiscard]] inline std::vector<CgroupMount> cgroup_mounts(const std::string& filesystem_root,
                                                            std::string_view controller) {
  std::vector<CgroupMount> mounts;
  std::ifstream file(filesystem_root + "/proc/self/mountinfo");
  for (std::string line; std::getline(file, line);) {
    const std::size_t separator_at = line.find(" - ");
    if (separator_at == std::string::npos) continue;
    std::istringstream mount_fields(line.substr(0, separator_at));
    std::istringstream filesystem_fields(line.substr(separator_at + 3));
    std::string ignored_field, type, options;
    CgroupMount mount;
    mount_fields >> ignored_field >> ignored_field >> ignored_field >> mount.root_cgroup >>
        mount.mount_point;
    filesystem_fields >> type >> ignored_field >> options;
    mount.is_v2 = type == "cgroup2";
    if (mount.is_v2 || (type == "cgroup" && comma_list_contains(options, controller)))
      mounts.push_back(mount);
  }
  return mounts;
}

// Returns the path of this process' cgroup, from a line "0::PATH" (v2) or "4:memory:PATH" (v1); see
// cgroups(7).
[[nodiscard]] inline std::string cgroup_path(const std::string& filesystem_root, bool is_v2,
                                             std::string_view controller) {
  std::ifstream file(filesystem_root + "/proc/self/cgroup");
  for (std::string line; std::getline(file, line);) {
    const std::size_t first_colon = line.find(':');
    const std::size_t second_colon = line.find(':', first_colon + 1);
    if (second_colon == std::string::npos) continue;
    const std::string_view controllers =
        std::string_view(line).substr(first_colon + 1, second_colon - first_colon - 1);
    if (is_v2 ? controllers.empty() : comma_list_contains(controllers, controller))
      return line.substr(second_colon + 1);
  }
  return "/";
}

// Reads a cgroup memory limit in bytes. Returns kUnlimitedMemory if the file is missing or says
// "max".
[[nodiscard]] inline std::uint64_t read_memory_limit_bytes(const std::string& path) {
  std::ifstream file(path);
  std::uint64_t limit_bytes = 0;
  return file >> limit_bytes ? limit_bytes : kUnlimitedMemory;
}

// Reads the effective limit from a memory.stat file of cgroup v1. That value includes the limits of
// all ancestors, even those that a container can't see.
[[nodiscard]] inline std::uint64_t read_hierarchical_limit_bytes(const std::string& path) {
  std::ifstream file(path);
  std::string name;
  for (std::uint64_t value = 0; file >> name >> value;) {
    if (name == "hierarchical_memory_limit") return value;
  }
  return kUnlimitedMemory;
}

// Returns the directories of this process' cgroup and its ancestors, in all hierarchies that can have
// `controller`.
[[nodiscard]] inline std::vector<std::string> cgroup_directories(const std::string& filesystem_root,
                                                                 std::string_view controller) {
  std::vector<std::string> directories;
  for (const CgroupMount& mount : cgroup_mounts(filesystem_root, controller)) {
    std::string cgroup = cgroup_path(filesystem_root, mount.is_v2, controller);
    if (mount.root_cgroup != "/") {
      const bool is_under_root_cgroup = (cgroup + "/").starts_with(mount.root_cgroup + "/");
      cgroup = is_under_root_cgroup ? cgroup.substr(mount.root_cgroup.size()) : "";
    }
    while (cgroup.ends_with('/')) cgroup.pop_back();
    const std::string top = filesystem_root + mount.mount_point;
    for (; !cgroup.empty(); cgroup.resize(cgroup.rfind('/'))) directories.push_back(top + cgroup);
    directories.push_back(top);
  }
  return directories;
}

}  // namespace cgroup_detail

inline std::uint64_t cgroup_memory_limit_bytes(const std::string& filesystem_root) {
  std::uint64_t limit_bytes = kUnlimitedMemory;
  for (const std::string& cgroup : cgroup_detail::cgroup_directories(filesystem_root, "memory")) {
    limit_bytes = std::min(limit_bytes,
                           cgroup_detail::read_hierarchical_limit_bytes(cgroup + "/memory.stat"));
    // memory.high counts as a limit, too: above it, the kernel throttles the cgroup.
    for (const char* name : {"/memory.max", "/memory.high", "/memory.limit_in_bytes"})
      limit_bytes = std::min(limit_bytes, cgroup_detail::read_memory_limit_bytes(cgroup + name));
  }
  return limit_bytes;
}

// Without a quota, the files say "max" (v2) or -1 (v1).
inline std::uint64_t cores_within_cgroup_quota(std::uint64_t core_count,
                                               const std::string& filesystem_root) {
  for (const std::string& cgroup : cgroup_detail::cgroup_directories(filesystem_root, "cpu")) {
    std::int64_t quota_us = 0;
    std::int64_t period_us = 0;
    std::ifstream(cgroup + "/cpu.max") >> quota_us >> period_us;
    std::ifstream(cgroup + "/cpu.cfs_quota_us") >> quota_us;
    std::ifstream(cgroup + "/cpu.cfs_period_us") >> period_us;
    if (quota_us > 0 && period_us > 0)
      core_count = std::min<std::uint64_t>(core_count, quota_us / period_us);
  }
  return std::max<std::uint64_t>(core_count, 1);
}

inline std::uint64_t usable_memory_bytes() {
  const long page_count = sysconf(_SC_PHYS_PAGES);
  const long page_bytes = sysconf(_SC_PAGESIZE);
  const std::uint64_t limit_bytes = cgroup_memory_limit_bytes();
  if (page_count <= 0 || page_bytes <= 0) return limit_bytes;
  return std::min(limit_bytes,
                  static_cast<std::uint64_t>(page_count) * static_cast<std::uint64_t>(page_bytes));
}

// ---- CPU time -----------------------------------------------------------------------------------

// Tells whether a thread often has to wait for a CPU core.
//
// Linux counts for each thread how long it ran, and how long it was ready to run but had to wait:
// /proc/thread-self/schedstat has both times in nanoseconds, followed by the number of time slices.
// On systems without this file, detect_contention() always returns false.
//
// Threads: construct it on the thread to be measured. After that, one thread at a time may use it.
class CpuContentionDetector {
 public:
  using Clock = std::chrono::steady_clock;

  // The wait ratio is waiting time / (waiting time + running time). Contention begins when the
  // ratio rises above the high watermark, and ends when the ratio falls below the low watermark.
  // The watermarks are well above 0, because a woken thread waits briefly even for a free core.
  static constexpr double kWaitRatioHighWatermark = 0.33;
  static constexpr double kWaitRatioLowWatermark = 0.25;
  // No contention is reported if the thread needs a CPU for less than this fraction of the time.
  static constexpr double kMinRunnableRatio = 0.01;
  static constexpr std::chrono::milliseconds kSampleInterval{100};

  explicit CpuContentionDetector(const char* schedstat_path = "/proc/thread-self/schedstat")
      : schedstat_fd_(open(schedstat_path, O_RDONLY | O_CLOEXEC)) {}
  ~CpuContentionDetector() {
    if (schedstat_fd_ >= 0) close(schedstat_fd_);
  }
  CpuContentionDetector(const CpuContentionDetector&) = delete;
  CpuContentionDetector& operator=(const CpuContentionDetector&) = delete;

  // Returns whether the thread often waits for a CPU core. Measures at most once per
  // kSampleInterval, and otherwise returns the previous result.
  [[nodiscard]] bool detect_contention(Clock::time_point now) {
    if (last_sample_ && now - last_sample_->taken_at < kSampleInterval) return has_cpu_contention_;
    const std::optional<SchedulerTimes> scheduler_times = read_scheduler_times();
    if (!scheduler_times) return has_cpu_contention_ = false;
    if (last_sample_) {
      const std::chrono::duration<double, std::nano> elapsed = now - last_sample_->taken_at;
      const double waited_ns = scheduler_times->waited_ns - last_sample_->scheduler_times.waited_ns;
      const double runnable_ns =
          waited_ns + scheduler_times->ran_ns - last_sample_->scheduler_times.ran_ns;
      has_cpu_contention_ =
          runnable_ns > kMinRunnableRatio * elapsed.count() &&
          waited_ns > (has_cpu_contention_ ? kWaitRatioLowWatermark : kWaitRatioHighWatermark) *
                          runnable_ns;
    }
    last_sample_ = {now, *scheduler_times};
    return has_cpu_contention_;
  }

 private:
  // How long a thread has run on a CPU, and how long it has waited for one.
  struct SchedulerTimes {
    double ran_ns;
    double waited_ns;
  };
  // One reading of the scheduler's statistics.
  struct Sample {
    Clock::time_point taken_at;
    SchedulerTimes scheduler_times;
  };

  // Reads from schedstat how long the thread has run and how long it has waited for a CPU. Returns
  // nullopt on failure.
  [[nodiscard]] std::optional<SchedulerTimes> read_scheduler_times() const {
    std::array<char, 96> text{};
    if (schedstat_fd_ < 0 || pread(schedstat_fd_, text.data(), text.size() - 1, 0) <= 0)
      return std::nullopt;
    char* parse_end = text.data();
    const std::uint64_t ran_ns = std::strtoull(parse_end, &parse_end, 10);
    const char* waited_ns_text = parse_end;
    const std::uint64_t waited_ns = std::strtoull(waited_ns_text, &parse_end, 10);
    if (parse_end == waited_ns_text) return std::nullopt;
    return SchedulerTimes{static_cast<double>(ran_ns), static_cast<double>(waited_ns)};
  }

  int schedstat_fd_;
  std::optional<Sample> last_sample_;
  bool has_cpu_contention_ = false;
};

}  // namespace seshat

#endif  // SESHAT_BASE_PROCESS_HPP
