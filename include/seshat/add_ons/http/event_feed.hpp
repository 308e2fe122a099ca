// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/event_feed.hpp - events on their way from the event loop to the streams of browsers.
//
//               write()                collect_new_events()                      read()
//   event loop ────────> [ incoming ] ─────────────────────> [ recent batches ] ───────> streams
//
// All streams share the batches, so a stream costs little memory. A stream that is too slow misses
// events. Such a stream continues at the latest state dump, a series of events that describe the
// whole state.
//
// Bounds:  the feed keeps kMaxBatches batches. Once kMaxIncomingBytes are waiting to be collected,
//          further events are dropped. Each stream gets a notice with the number of missed events.
// Threads: one thread calls write() and begin_state_dump(), and another calls everything else.
//          Neither waits long: both hold the lock only to add a line or to swap two vectors.
#ifndef SESHAT_ADD_ONS_HTTP_EVENT_FEED_HPP
#define SESHAT_ADD_ONS_HTTP_EVENT_FEED_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <deque>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"

namespace seshat {

// A bounded buffer that carries events from the event loop to the HTTP streams of browsers.
class EventFeed {
 public:
  // The number of recent batches of events that the feed keeps for its readers.
  static constexpr std::size_t kMaxBatches = 50;
  static constexpr std::size_t kMaxIncomingBytes = 128 * 1024;

  // ---- The writer
  // Appends an event. `line` is a JSON object without a line break.
  void write(std::string_view line) {
    constexpr std::string_view kEventPrefix = "data: ";
    constexpr std::string_view kEventSuffix = "\n\n";
    const std::lock_guard lock(mutex_);
    const std::uint64_t event_number = next_event_number_++;
    // Drop the event if the buffer is full. All later events are dropped too until the next
    // collect_new_events(). That way, the event numbers in a batch have no gaps.
    incoming_bytes_ += kEventPrefix.size() + line.size() + kEventSuffix.size();
    if (incoming_bytes_ > kMaxIncomingBytes) return;
    if (incoming_batches_.empty()) incoming_batches_.push_back({{}, event_number, event_number});
    incoming_batches_.back().text.append(kEventPrefix).append(line).append(kEventSuffix);
    incoming_batches_.back().end_event_number = event_number + 1;
  }

  // Marks the start of a state dump, a series of events that describe the whole current state. A
  // new stream starts reading at the latest state dump.
  void begin_state_dump() {
    const std::lock_guard lock(mutex_);
    if (incoming_bytes_ > kMaxIncomingBytes) return;
    incoming_batches_.push_back({{}, next_event_number_, next_event_number_, true});
  }

  // ---- The reader
  // Makes all written events available to streams. Returns false if there were none.
  bool collect_new_events() {
    std::vector<Batch> new_batches;
    {
      const std::lock_guard lock(mutex_);
      new_batches.swap(incoming_batches_);
      incoming_bytes_ = 0;
    }
    for (Batch& batch : new_batches) add_batch(std::move(batch));
    return !new_batches.empty();
  }

  // Adds an empty comment line of the server-sent events protocol, to keep idle connections alive.
  void add_keepalive() { add_batch({":\n\n", end_event_number_, end_event_number_}); }

  // Discards all events, including those that collect_new_events() has not collected yet.
  void clear() {
    (void)collect_new_events();
    first_batch_number_ = end_batch_number();
    batches_.clear();
  }

 private:
  // A run of consecutive events, already formatted for sending to browsers.
  struct Batch {
    std::string text;                      // server-sent events: "data: {...}\n\n"
    std::uint64_t first_event_number = 0;  // sequence number of the first event
    std::uint64_t end_event_number = 0;    // sequence number of the last event, plus 1
    bool starts_state_dump = false;  // the batch begins with events that describe the whole state
  };

 public:
  // The read position of one event stream in the feed.
  class Cursor {
    friend class EventFeed;
    std::shared_ptr<const Batch> batch_;  // the batch being read; null in a new cursor
    std::size_t text_offset_ = 0;         // read position in the text of `batch_`
    std::uint64_t next_batch_number_ = 0;
    std::uint64_t next_event_number_ = 0;
  };

  // Returns the cursor for a new stream. The stream starts at the latest state dump. If that dump
  // was already discarded, the stream starts at the end of the feed.
  [[nodiscard]] Cursor make_cursor() const {
    Cursor cursor;
    cursor.next_batch_number_ = state_dump_batch_number_ >= first_batch_number_
                                    ? state_dump_batch_number_
                                    : end_batch_number();
    return cursor;
  }

  // Copies the next bytes of a stream to `out`. Returns their number, or 0 if none are available.
  std::size_t read(Cursor& cursor, std::span<char> out) const {
    while (cursor.batch_ == nullptr || cursor.text_offset_ == cursor.batch_->text.size()) {
      if (!advance(cursor)) return 0;
    }
    const std::string_view unread_text =
        std::string_view(cursor.batch_->text).substr(cursor.text_offset_);
    const std::size_t copied_bytes = std::min(unread_text.size(), out.size());
    std::memcpy(out.data(), unread_text.data(), copied_bytes);
    cursor.text_offset_ += copied_bytes;
    return copied_bytes;
  }

 private:
  // Returns the sequence number that follows the newest batch in `batches_`.
  [[nodiscard]] std::uint64_t end_batch_number() const {
    return first_batch_number_ + batches_.size();
  }

  // Appends `batch` to the feed. Drops the oldest batch if there are more than kMaxBatches.
  void add_batch(Batch batch) {
    if (batch.starts_state_dump) state_dump_batch_number_ = end_batch_number();
    end_event_number_ = batch.end_event_number;
    batches_.push_back(std::make_shared<const Batch>(std::move(batch)));
    if (batches_.size() <= kMaxBatches) return;
    batches_.pop_front();
    ++first_batch_number_;
  }

  // Moves `cursor` to the next batch, or to a notice about missed events. Returns false at the end
  // of the feed.
  [[nodiscard]] bool advance(Cursor& cursor) const {
    std::uint64_t batch_number = cursor.next_batch_number_;
    if (batch_number < first_batch_number_)
      batch_number =
          std::max(state_dump_batch_number_, first_batch_number_);  // the stream fell behind
    if (batch_number == end_batch_number()) return false;
    const std::shared_ptr<const Batch>& batch = batches_[batch_number - first_batch_number_];
    const bool is_new_cursor = cursor.batch_ == nullptr;
    cursor.text_offset_ = 0;
    cursor.next_batch_number_ = batch_number;
    if (!is_new_cursor && batch->first_event_number > cursor.next_event_number_) {
      const std::uint64_t missed_count =
          batch->first_event_number -
          std::exchange(cursor.next_event_number_, batch->first_event_number);
      cursor.batch_ = std::make_shared<const Batch>(Batch{missed_events_notice(missed_count)});
      return true;
    }
    ++cursor.next_batch_number_;
    cursor.next_event_number_ = batch->end_event_number;
    cursor.batch_ = batch;
    return true;
  }

  [[nodiscard]] static std::string missed_events_notice(std::uint64_t count) {
    return "data: {\"time\":" + std::to_string(wall_clock_us() / 1000) +
           ",\"kind\":\"left_out\",\"count\":" + std::to_string(count) + "}\n\n";
  }

  std::mutex mutex_;  // guards the next three members
  std::vector<Batch> incoming_batches_;
  std::size_t incoming_bytes_ = 0;
  std::uint64_t next_event_number_ = 0;

  // Only the reader's thread uses the members below.
  std::deque<std::shared_ptr<const Batch>> batches_;
  std::uint64_t first_batch_number_ = 0;  // sequence number of the oldest batch in `batches_`
  // Sequence number of the latest event batch that starts a state dump (see begin_state_dump()).
  // That batch may already have been removed from `batches_`.
  std::uint64_t state_dump_batch_number_ = 0;
  std::uint64_t end_event_number_ = 0;  // sequence number after the last event in `batches_`
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_EVENT_FEED_HPP
