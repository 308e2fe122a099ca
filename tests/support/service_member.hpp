// A service::Driver whose disk, network, threads and clock are in the hands of a test.
#ifndef SESHAT_TESTS_SUPPORT_SERVICE_MEMBER_HPP
#define SESHAT_TESTS_SUPPORT_SERVICE_MEMBER_HPP

#include <array>
#include <deque>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/service/driver.hpp"

namespace seshat::service::test {

// Appends each command to a text, and replies with the command's offset.
struct Journal : StateMachine {
  std::string apply(std::string_view command) override {
    text += command;
    return std::to_string(text.size() - command.size());
  }
  [[nodiscard]] std::string save() const override { return text; }
  void load(std::string_view state) override { text = state; }

  std::string text;
};

struct MemoryStorage : Storage {
  Result<Stored> open() override { return stored; }
  Result<void> append(const std::vector<raft::Write>& writes) override {
    if (is_broken) return Error{"the disk is broken"};
    for (const raft::Write& write : writes) raft::require(stored.add(write), "the log has a gap");
    ++append_count;
    return {};
  }
  Result<void> replace(const Stored& all) override {
    stored = all;
    return {};
  }

  Stored stored;
  bool is_broken = false;
  int append_count = 0;
};

struct Member : Transport {
  Member(MemberId id, Members founders) : id(id), founders(std::move(founders)) { restart(); }

  void restart() {
    const auto worker = [this](std::size_t thread) {
      return [this, thread](const Driver::Task& job, const Driver::Task& then) {
        tasks[thread].emplace_back([this, job, then] {
          job();
          tasks[kLoop].push_back(then);
        });
      };
    };
    tasks = {};
    journal.text.clear();
    driver.emplace(id, founders, disk.stored,
                   Driver::Environment{journal, disk, *this, worker(kMachine), worker(kDisk),
                                       [this] { return now_ms; },
                                       [this](const std::string& line) { log += line + '\n'; }});
  }
  // Runs all tasks that this thread has.
  void run(std::size_t thread) {
    for (const Driver::Task& task : std::exchange(tasks[thread], {})) task();
    if (thread == kLoop) driver->work();
  }
  void tick() {
    now_ms += Driver::kTickMs;
    driver->tick();
  }
  void run_for(std::uint64_t duration_ms) {
    for (const std::uint64_t end_ms = now_ms + duration_ms; now_ms < end_ms; tick()) {
      for (const std::size_t thread : {kLoop, kDisk, kMachine}) run(thread);
    }
  }

  Result<void> start(Events /*events*/) override { return {}; }
  void send(MemberId to, const std::string& /*address*/, std::string_view packet) override {
    raft::require(packet.size() <= kMaxPacketBytes, "a packet is too large");
    sent.emplace_back(to, packet);
  }

  static constexpr std::size_t kLoop = 0, kDisk = 1, kMachine = 2;
  MemberId id;
  Members founders;
  std::uint64_t now_ms = 0;
  Journal journal;
  MemoryStorage disk;
  std::array<std::deque<Driver::Task>, 3> tasks;
  std::vector<std::pair<MemberId, std::string>> sent;
  std::string log;
  std::optional<Driver> driver;
};

}  // namespace seshat::service::test

#endif  // SESHAT_TESTS_SUPPORT_SERVICE_MEMBER_HPP
