// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/script_history.hpp - predicts whether a script will write.
//
// A script that only reads needs no log entry. But on a follower, trying that costs a round trip.
// A wrong prediction costs only time.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_SCRIPT_HISTORY_HPP
#define SESHAT_SERVER_REQUESTS_SCRIPT_HISTORY_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "seshat/base/crc.hpp"

namespace seshat {

// Remembers what the scripts of this node's clients have done recently.
class ScriptHistory {
 public:
  enum class Prediction : std::uint8_t { kUnknown, kReads, kWrites };

  // `name` is the script's body, its SHA-1, or the name of a function.
  [[nodiscard]] static std::size_t id_of(std::string_view name) { return crc32c(name) | kRowCount; }
  [[nodiscard]] Prediction predict(std::size_t id) const {
    const Row& row = rows_[id % kRowCount];
    if (row.id != id) return Prediction::kUnknown;
    return row.missing_read_count == 0 ? Prediction::kReads : Prediction::kWrites;
  }
  void record(std::size_t id, bool needed_log_entry) {
    Row& row = rows_[id % kRowCount];
    if (row.id != id) row = {id};
    if (row.missing_read_count != 0) --row.missing_read_count;
    if (needed_log_entry)
      row.missing_read_count = std::max(row.missing_read_count, kReadsAfterWrite);
  }
  // Records that a run has needed a log entry without writing, as after math.random() or TIME. Only
  // a run as a read shows that, and each one costs a sync. So the next one comes much later.
  void record_draw(std::size_t id) { rows_[id % kRowCount] = {id, kReadsAfterDraw}; }

 private:
  static constexpr std::size_t kRowCount = 4096;
  // A script that has written must only read this many times in a row.
  static constexpr int kReadsAfterWrite = 16;
  static constexpr int kReadsAfterDraw = 1024;

  struct Row {
    std::size_t id = 0;
    int missing_read_count = 0;
  };

  std::array<Row, kRowCount> rows_{};
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_SCRIPT_HISTORY_HPP
