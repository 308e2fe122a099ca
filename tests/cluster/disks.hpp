// tests/cluster/disks.hpp - file systems that can fill up, hang or lose power.
//
//   LoopDisk disk;                          an ext4 file system in memory
//   disk.give_to(cluster, node);            before the first start of the node
//   cut_power(cluster, {{node, &disk}});    kills the node, and loses its unsynced data
//   disk.restore_power(); cluster.start(node);
//   { const LoopDisk::Frozen frozen = disk.freeze(); ... }   writes hang until the end of the block
//   disk.fill(64); disk.free_space();       leaves 64 KB free; also for Tmpfs
//
// The data directory of a node is a link to its disk. So disks can be declared before the cluster,
// and are unmounted after its processes have ended.
//
// Nothing is left behind, even after kill -9. The mounts belong to a namespace of this process, and
// disappear with it, and so do the loop devices. A child process unfreezes frozen disks, because a
// process that waits for a frozen disk cannot be killed.
//
// Needs Linux, root and mkfs.ext4 (e2fsprogs). why_no_disks() tells what is missing.
// Threads: create disks on the thread that starts the nodes, because a mount namespace belongs to a
// thread and its children.
#ifndef SESHAT_TESTS_CLUSTER_DISKS_HPP
#define SESHAT_TESTS_CLUSTER_DISKS_HPP

#include <linux/fs.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/statvfs.h>

#include <array>
#include <cstdint>
#include <cstring>
#include <filesystem>
#include <map>
#include <optional>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "client.hpp"
#include "cluster.hpp"
#include "process.hpp"

namespace seshat::tests {

// The reason why this machine cannot create disks, or nullopt. Tries it once.
[[nodiscard]] const std::optional<std::string>& why_no_disks();

class Disk {
 public:
  Disk(const Disk&) = delete;
  Disk& operator=(const Disk&) = delete;

  // The data directory for a node. The file that fills the disk is outside of it.
  [[nodiscard]] std::filesystem::path data() const { return mount_point() / "data"; }
  void give_to(const Cluster& cluster, int node) const {
    std::filesystem::create_directory_symlink(data(), cluster.data_dir(node));
  }

  // Fills the disk until `leave_kb` or less are free.
  void fill(std::uint64_t leave_kb);
  void free_space();
  [[nodiscard]] std::uint64_t free_kb() const;

 protected:
  Disk();
  ~Disk();
  // Runs `command` with the mount point as its last argument.
  void mount(std::vector<std::string> command);
  void unmount();
  [[nodiscard]] std::filesystem::path mount_point() const { return dir_.path() / "mounted"; }
  // The root directory of the mounted file system, for ioctl.
  [[nodiscard]] Socket open_root() const;

 private:
  [[nodiscard]] std::filesystem::path filler() const { return mount_point() / "filler"; }

  TemporaryDir dir_;
};

class Tmpfs : public Disk {
 public:
  explicit Tmpfs(int size_mb = 24) {
    mount({"mount", "-t", "tmpfs", "-o", "size=" + std::to_string(size_mb) + "m", "tmpfs"});
  }
};

// Its image is in memory: on a busy machine, a sync of an image on the machine's disk can take 20 s.
class LoopDisk : public Disk {
 public:
  // The default is large enough for the normal behavior of RocksDB. The image is a sparse file.
  explicit LoopDisk(int size_mb = 1024);

  // Unfreezes the disk when it is destroyed, or when this process ends in any way.
  class Frozen {
   public:
    explicit Frozen(Socket root);
    Frozen(const Frozen&) = delete;
    Frozen& operator=(const Frozen&) = delete;
    ~Frozen() { unfreeze(); }
    void unfreeze();

   private:
    [[noreturn]] void wait_and_unfreeze(int end_of_parent) const;

    Socket root_;
    Socket lifeline_;
    pid_t child_ = -1;
  };
  // Syncs all data, and blocks later writes.
  [[nodiscard]] Frozen freeze() const { return Frozen(open_root()); }

  // Like a power failure: unsynced data is lost, and every call fails with EIO.
  void cut_power() const;
  // No process may still use the disk.
  void restore_power();

 private:
  [[nodiscard]] std::filesystem::path image() const { return memory_.data() / "image"; }

  Tmpfs memory_;
};

// A power failure: kills the nodes, and loses the data that they have not synced.
//
// The nodes are stopped before their disks. Otherwise they could acknowledge lost data: if ext4 is
// shut down during an fdatasync() of appended data, that call can return success.
void cut_power(Cluster& cluster, const std::map<int, const LoopDisk*>& disks);

// =================================================================================================
// Bodies
// =================================================================================================

namespace disks_detail {

[[noreturn]] inline void fail(const std::string& doing) {
  throw std::runtime_error(doing + ": " + std::strerror(errno));
}

inline void run_or_throw(const std::vector<std::string>& command) {
  const Finished finished = run(command, 20s);
  if (finished.status == ExitStatus{0, 0}) return;
  throw std::runtime_error(command.at(0) + " failed: " + finished.output);
}

// From linux/fs/ext4, because not all systems have a header with it.
inline constexpr unsigned long kExt4Shutdown = _IOR('X', 125, std::uint32_t);
inline constexpr std::uint32_t kNoLogFlush = 2;

// From now on, only this thread and its children see new mounts.
inline void have_own_mounts() {
  static const bool done = [] {
    if (::unshare(CLONE_NEWNS) != 0) fail("no mounts of our own (they need root)");
    if (::mount("none", "/", nullptr, MS_REC | MS_PRIVATE, nullptr) != 0) fail("private mounts");
    // Nodes on separate hosts have copies of these mounts, which must end with ours.
    if (::mount("none", "/", nullptr, MS_REC | MS_SHARED, nullptr) != 0) fail("shared mounts");
    return true;
  }();
  (void)done;
}

}  // namespace disks_detail

inline Disk::Disk() {
  disks_detail::have_own_mounts();
  std::filesystem::create_directory(mount_point());
}

inline Disk::~Disk() {
  // If a process still uses the disk, the kernel unmounts it when that process ends.
  if (::umount2(mount_point().c_str(), 0) != 0) (void)::umount2(mount_point().c_str(), MNT_DETACH);
}

inline void Disk::mount(std::vector<std::string> command) {
  command.push_back(mount_point());
  disks_detail::run_or_throw(command);
  std::filesystem::create_directory(data());
  if (::syncfs(open_root().fd()) != 0) disks_detail::fail("can't sync " + data().string());
}

inline void Disk::unmount() {
  const bool done = eventually(
      5s, [this] { return ::umount2(mount_point().c_str(), 0) == 0 || errno == EINVAL; });
  if (!done) disks_detail::fail("can't unmount " + mount_point().string());
}

inline Socket Disk::open_root() const {
  Socket root(::open(mount_point().c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (root.fd() < 0) disks_detail::fail("can't open " + mount_point().string());
  return root;
}

inline std::uint64_t Disk::free_kb() const {
  struct statvfs state{};
  if (::statvfs(mount_point().c_str(), &state) != 0) disks_detail::fail("can't measure a disk");
  return state.f_bavail * state.f_frsize / 1024;
}

inline void Disk::fill(std::uint64_t leave_kb) {
  free_space();
  const Socket file(::open(filler().c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0644));
  if (file.fd() < 0) disks_detail::fail("can't make " + filler().string());
  // Repeat, because nodes may write at the same time, and the file system needs some space itself.
  for (int attempt = 0; attempt < 100; ++attempt) {
    const std::uint64_t free = free_kb();
    if (free <= leave_kb) return;
    const auto size = static_cast<off_t>((free - leave_kb) * 1024);
    const off_t had = ::lseek(file.fd(), 0, SEEK_END);
    errno = ::posix_fallocate(file.fd(), had, size);
    if (errno != 0 && errno != ENOSPC) disks_detail::fail("can't fill " + filler().string());
  }
}

// Sync, so that the file does not return after a power failure.
inline void Disk::free_space() {
  std::filesystem::remove(filler());
  if (::syncfs(open_root().fd()) != 0) disks_detail::fail("can't sync " + filler().string());
}

inline LoopDisk::LoopDisk(int size_mb) : memory_(size_mb + 1) {
  write_text(image(), "");
  std::filesystem::resize_file(image(), static_cast<std::uintmax_t>(size_mb) << 20);
  disks_detail::run_or_throw({"mkfs.ext4", "-q", "-F", "-m", "0", image().string()});
  restore_power();
}

inline void LoopDisk::cut_power() const {
  std::uint32_t how = disks_detail::kNoLogFlush;
  if (::ioctl(open_root().fd(), disks_detail::kExt4Shutdown, &how) != 0) {
    disks_detail::fail("can't shut ext4 down");
  }
}

inline void cut_power(Cluster& cluster, const std::map<int, const LoopDisk*>& disks) {
  std::vector<int> nodes;
  for (const auto& [node, disk] : disks) nodes.push_back(node);
  for (const int node : nodes) cluster.pause(node);
  for (const auto& [node, disk] : disks) disk->cut_power();
  cluster.kill(nodes);
}

// Mounting replays the journal.
inline void LoopDisk::restore_power() {
  unmount();
  mount({"mount", "-o", "loop,discard", image().string()});
}

inline LoopDisk::Frozen::Frozen(Socket root) : root_(std::move(root)) {
  std::array<int, 2> ends{};
  if (::pipe2(ends.data(), O_CLOEXEC) != 0) disks_detail::fail("no pipe");
  const Socket end_of_parent(ends[0]);
  lifeline_ = Socket(ends[1]);
  child_ = ::fork();
  if (child_ == 0) wait_and_unfreeze(end_of_parent.fd());
  if (child_ < 0) disks_detail::fail("can't fork");
  if (::ioctl(root_.fd(), FIFREEZE, 0) != 0) {
    const int error = errno;
    unfreeze();  // ends the child
    errno = error;
    disks_detail::fail("can't freeze");
  }
}

// In the child process. The parent writes nothing to the pipe, so read() returns when the parent
// ends.
inline void LoopDisk::Frozen::wait_and_unfreeze(int end_of_parent) const {
  // Close all other files of the parent. Most important is the lifeline, which would keep the pipe
  // open.
  ::dup2(root_.fd(), STDIN_FILENO);
  ::dup2(end_of_parent, STDOUT_FILENO);
  (void)::close_range(STDERR_FILENO, ~0U, 0);
  char nothing = 0;
  while (::read(STDOUT_FILENO, &nothing, 1) < 0 && errno == EINTR) {
  }
  (void)::ioctl(STDIN_FILENO, FITHAW, 0);
  ::_exit(0);
}

inline void LoopDisk::Frozen::unfreeze() {
  if (child_ < 0) return;
  (void)::ioctl(root_.fd(), FITHAW, 0);
  (void)::kill(child_, SIGKILL);
  while (::waitpid(child_, nullptr, 0) < 0 && errno == EINTR) {
  }
  child_ = -1;
}

inline const std::optional<std::string>& why_no_disks() {
  static const std::optional<std::string> why = []() -> std::optional<std::string> {
    try {
      LoopDisk(32).cut_power();
      return std::nullopt;
    } catch (const std::exception& error) {
      return std::string("no disks of our own here: ") + error.what();
    }
  }();
  return why;
}

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_CLUSTER_DISKS_HPP
