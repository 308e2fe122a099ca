// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/activity.hpp - knows whether a session can end without cutting a transaction.
//
// PostgreSQL answers each Query, Sync and FunctionCall with one ReadyForQuery, which says whether a
// transaction is open (its manual, "Message Flow").
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_ACTIVITY_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_ACTIVITY_HPP

#include <algorithm>
#include <cstdint>
#include <mutex>
#include <optional>
#include <string_view>

#include "seshat/pgwire.hpp"

namespace seshat::sql_server {

class SessionActivity {
 public:
  // Records bytes from the client. Returns false if they must not be forwarded, because the session ends.
  [[nodiscard]] bool on_request(std::string_view bytes) {
    const std::lock_guard lock(mutex_);
    if (should_end_ && is_idle()) return false;
    while (!bytes.empty() && requests_.try_read_next_message(bytes)) {
      const char type = requests_.type();
      const bool ends_copy = type == 'c' || type == 'f';
      if (type == 'd' || type == 'H' || (ends_copy && last_type_ == 'Q')) continue;
      // An extended query's COPY ignores the Sync before its data, and needs another one.
      if (ends_copy && last_type_ == 'S' && unanswered_count_ > 0) --unanswered_count_;
      last_type_ = type;
      if (is_synced()) ++unanswered_count_;
    }
    return true;
  }
  // Records `count` ReadyForQuery messages that go to the client. `status` is that of the last one.
  void on_ready(int count, char status) {
    const std::lock_guard lock(mutex_);
    unanswered_count_ = std::max<std::int64_t>(unanswered_count_ - count, 0);
    is_in_transaction_ = status != 'I';
    if (has_been_idle_.has_value() && is_idle()) has_been_idle_ = true;
  }
  // Returns whether the transaction that was open at the first call has ended.
  [[nodiscard]] bool has_finished_transaction() {
    const std::lock_guard lock(mutex_);
    return *(has_been_idle_ = has_been_idle_.value_or(false) || is_idle());
  }
  // Allows no further transaction. Returns whether the last one has ended.
  [[nodiscard]] bool try_end() {
    const std::lock_guard lock(mutex_);
    should_end_ = true;
    return is_idle();
  }

 private:
  [[nodiscard]] bool is_synced() const {
    return last_type_ == 'Q' || last_type_ == 'S' || last_type_ == 'F';
  }
  [[nodiscard]] bool is_idle() const {
    return !is_in_transaction_ && unanswered_count_ == 0 && is_synced() &&
           requests_.is_between_messages();
  }

  std::mutex mutex_;
  pgwire::MessageScanner requests_{0};
  char last_type_ = 'Q';
  std::int64_t unanswered_count_ = 0;
  bool is_in_transaction_ = false;
  bool should_end_ = false;
  std::optional<bool> has_been_idle_;  // since the first has_finished_transaction()
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_ACTIVITY_HPP
