// What the storage thread finds when it takes its next round of work.
#include "seshat/store/queue.hpp"

#include <chrono>
#include <cstdint>
#include <future>
#include <thread>
#include <utility>
#include <vector>

#include "support/catch.hpp"
#include "support/store_harness.hpp"

namespace seshat::queue_test {
namespace {

using namespace std::chrono_literals;
using namespace seshat::tests;
using Round = StorageWorkQueue::WorkBatch;

// What is queued, with no group to write it to: nobody looks there.
StorageWorkQueue::LogWrite log_write(std::uint64_t id, std::uint64_t count = 1,
                                     std::size_t size_bytes = 10) {
  return {nullptr, write(id, entries(1, id, id + count - 1, size_bytes))};
}

Round take(StorageWorkQueue& queue) {
  Round round;
  CHECK(queue.wait_and_take_batch(round, StorageWorkQueue::Clock::now()));
  return round;
}

TEST_CASE("what is added while the storage thread is busy is its next round, in order", "[store]") {
  StorageWorkQueue queue;
  for (std::uint64_t id = 1; id <= 5; ++id) queue.add(log_write(id));
  queue.add(StorageWorkQueue::LogCompaction{nullptr, Index{7}});
  queue.add(NodeIdentity{});
  CHECK_FALSE(queue.is_idle());
  const Round round = take(queue);
  REQUIRE(round.log_writes.size() == 5);
  for (std::uint64_t id = 1; id <= 5; ++id) CHECK(round.log_writes[id - 1].write.id == id);
  CHECK(round.log_compactions.size() == 1);
  CHECK(round.identity_to_write);
  CHECK(queue.is_idle());
}

TEST_CASE("a round takes some 8 MB of log writes, and the next one the rest", "[store]") {
  StorageWorkQueue queue;
  for (std::uint64_t id = 1; id <= 4; ++id) queue.add(log_write(id, 1, 3 << 20));
  CHECK(take(queue).log_writes.size() == 3);
  CHECK(take(queue).log_writes.size() == 1);
}

TEST_CASE("held writes wake the storage thread when they are released", "[store]") {
  StorageWorkQueue queue;
  for (std::uint64_t id = 1; id <= 200; ++id) {
    Round round;
    auto taken = std::async(std::launch::async, [&] {
      return queue.wait_and_take_batch(round, StorageWorkQueue::Clock::now() + 20s);
    });
    std::this_thread::yield();
    queue.set_writes_deferred(true);
    queue.add(log_write(id));
    queue.set_writes_deferred(false);
    REQUIRE(taken.wait_for(10s) == std::future_status::ready);
    CHECK((taken.get() && round.log_writes.size() == 1));
  }
}

TEST_CASE("a stopped queue hands out what is left, and then says that it has ended", "[store]") {
  StorageWorkQueue queue;
  queue.add(log_write(1));
  queue.stop();
  CHECK(take(queue).log_writes.size() == 1);
  Round round;
  CHECK_FALSE(queue.wait_and_take_batch(round, StorageWorkQueue::Clock::now() + 1h));
}

TEST_CASE("take() returns with nothing at the time it was given, or when it is to look again",
          "[store]") {
  StorageWorkQueue queue;
  CHECK(take(queue).log_writes.empty());
  auto waits = std::async(std::launch::async, [&] {
    Round round;
    return queue.wait_and_take_batch(round, StorageWorkQueue::Clock::now() + 1h);
  });
  queue.wake_storage_thread();
  CHECK(waits.get());
}

}  // namespace
}  // namespace seshat::queue_test
