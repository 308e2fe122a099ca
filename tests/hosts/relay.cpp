// Delays, drops and slows down the packets between the hosts of hosts.py. Many kernels lack netem.
//
// usage: relay TABLE     the standard input is a TUN device, to which the packets also return
#include <poll.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <map>
#include <random>
#include <string>

#include "hosts/links.hpp"

namespace seshat::tests {
namespace {

using Clock = std::chrono::steady_clock;

class Relay {
 public:
  explicit Relay(const std::string& table) : links_(table) {}

  [[noreturn]] void run() {
    for (;;) {
      await_work();
      std::array<char, 2000> bytes{};
      for (int i = 0; i < 64; ++i) {
        const ssize_t size = ::read(STDIN_FILENO, bytes.data(), bytes.size());
        if (size < 20) break;
        if (bytes[0] >> 4 == 4) take({bytes.data(), static_cast<std::size_t>(size)});
      }
      for (; !due_.empty() && due_.begin()->first <= Clock::now(); due_.erase(due_.begin()))
        std::ignore =
            ::write(STDIN_FILENO, due_.begin()->second.data(), due_.begin()->second.size());
    }
  }

 private:
  // A router drops the packets that would have to wait longer.
  static constexpr std::chrono::milliseconds kBuffer{50};

  void await_work() const {
    const std::chrono::nanoseconds left =
        due_.empty() ? kBuffer : due_.begin()->first - Clock::now();
    const timespec timeout{0, std::clamp<long>(left.count(), 0, 999'999'999)};
    pollfd input{STDIN_FILENO, POLLIN, 0};
    ::ppoll(&input, 1, &timeout, nullptr);
  }
  void take(std::string packet) {
    const HostLink& link = links_.between(static_cast<unsigned char>(packet[15]),
                                          static_cast<unsigned char>(packet[19]));
    if (random_() % 1000 < link.loss_permille) return;
    Clock::time_point sent = Clock::now();
    if (const std::uint32_t mbit = link.mbit_per_sec; mbit != 0) {
      Clock::time_point& free = free_at_[&link];
      if (free > sent + kBuffer) return;
      sent = free = std::max(sent, free) + std::chrono::nanoseconds(packet.size() * 8000 / mbit);
    }
    due_.emplace(sent + std::chrono::microseconds(link.delay_us), std::move(packet));
  }

  HostLinks links_;
  std::mt19937 random_{std::random_device()()};
  std::map<const HostLink*, Clock::time_point> free_at_;
  std::multimap<Clock::time_point, std::string> due_;
};

}  // namespace
}  // namespace seshat::tests

int main(int argc, char** argv) {
  if (argc != 2) return 2;
  seshat::tests::Relay(argv[1]).run();
}
