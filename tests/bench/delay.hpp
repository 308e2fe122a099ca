// tests/bench/delay.hpp - a TCP proxy that delays all bytes, as the distance between two zones does.
//
// `tc netem` would do the same, but not every kernel has it, and it needs root.
#ifndef SESHAT_TESTS_BENCH_DELAY_HPP
#define SESHAT_TESTS_BENCH_DELAY_HPP

#include <array>
#include <asio.hpp>
#include <chrono>
#include <deque>
#include <memory>
#include <string>
#include <utility>

#include "options.hpp"

namespace seshat::bench {

class DelayingProxy {
 public:
  explicit DelayingProxy(const Options& options)
      : delay_(options.delay_us),
        target_(*Tcp::resolver(io_).resolve(options.host, options.port).begin()),
        acceptor_(io_, {asio::ip::address_v4::loopback(),
                        static_cast<std::uint16_t>(options.proxy_port)}) {}

  // Until the process is killed.
  void run() {
    accept();
    io_.run();
  }

 private:
  using Tcp = asio::ip::tcp;
  using Socket = std::shared_ptr<Tcp::socket>;
  using Clock = std::chrono::steady_clock;

  // The flow control of the servers limits what waits here.
  struct Direction : std::enable_shared_from_this<Direction> {
    Direction(Socket source, Socket sink, Clock::duration its_delay)
        : from(std::move(source)), to(std::move(sink)), delay(its_delay) {}

    void read() {
      from->async_read_some(
          asio::buffer(buffer), [this, self = shared_from_this()](auto error, std::size_t size) {
            if (error) return static_cast<void>(to->close(error));
            waiting.emplace_back(Clock::now() + delay, std::string(buffer.data(), size));
            if (waiting.size() == 1) write_when_due();
            read();
          });
    }
    void write_when_due() {
      timer.expires_at(waiting.front().first);
      timer.async_wait([this, self = shared_from_this()](auto) {
        asio::async_write(*to, asio::buffer(waiting.front().second),
                          [this, self](auto, std::size_t) {
                            waiting.pop_front();
                            if (!waiting.empty()) write_when_due();
                          });
      });
    }

    const Socket from;
    const Socket to;
    const Clock::duration delay;
    asio::steady_timer timer{from->get_executor()};
    std::array<char, 64 << 10> buffer{};
    std::deque<std::pair<Clock::time_point, std::string>> waiting;
  };

  // After an error, the first read fails.
  void accept() {
    acceptor_.async_accept([this](asio::error_code error, Tcp::socket accepted) {
      const auto client = std::make_shared<Tcp::socket>(std::move(accepted));
      const auto server = std::make_shared<Tcp::socket>(io_);
      server->connect(target_, error);
      for (const auto& [from, to] : {std::pair(client, server), std::pair(server, client)}) {
        to->set_option(Tcp::no_delay(true), error);
        std::make_shared<Direction>(from, to, delay_)->read();
      }
      accept();
    });
  }

  asio::io_context io_{1};
  const std::chrono::microseconds delay_;
  const Tcp::endpoint target_;
  Tcp::acceptor acceptor_;
};

}  // namespace seshat::bench

#endif  // SESHAT_TESTS_BENCH_DELAY_HPP
