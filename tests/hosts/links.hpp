// The table of links between the hosts of hosts.py. It is a file, which tests write and the relay reads.
#ifndef SESHAT_TESTS_HOSTS_LINKS_HPP
#define SESHAT_TESTS_HOSTS_LINKS_HPP

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <atomic>
#include <cstdint>
#include <stdexcept>
#include <string>

namespace seshat::tests {

// One direction.
struct HostLink {
  std::atomic<std::uint32_t> delay_us;
  std::atomic<std::uint32_t> loss_permille;
  std::atomic<std::uint32_t> mbit_per_sec;  // 0: no limit
};

class HostLinks {
 public:
  explicit HostLinks(const std::string& file) {
    const int fd = ::open(file.c_str(), O_RDWR | O_CLOEXEC);
    table_ = ::mmap(nullptr, kSizeBytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    ::close(fd);
    if (table_ == MAP_FAILED) throw std::runtime_error("can't map " + file);
  }
  ~HostLinks() { ::munmap(table_, kSizeBytes); }
  HostLinks(const HostLinks&) = delete;
  HostLinks& operator=(const HostLinks&) = delete;

  // The number of a host is the last byte of its address.
  [[nodiscard]] HostLink& between(int from, int to) const {
    return static_cast<HostLink*>(table_)[from * 256 + to];
  }

 private:
  static constexpr std::size_t kSizeBytes = sizeof(HostLink) * 256 * 256;

  void* table_;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_HOSTS_LINKS_HPP
