// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/string_calls.hpp - how commands read and change strings.
//
// A large string may be stored in chunks, called pages. These helpers hide that from a command.
//
//   read a part     answer_from_string(call, reply, [&](String* stored_string) { ... });
//                   (`stored_string` is null if the key does not exist)
//   read all        visit_string_values(call, keys, visit), or Keyspace::get_string()
//   change a part   WritableString stored_string(call);
//                   if (stored_string.failed_to_open()) return;   (the key has the wrong type)
//                   stored_string->write(offset, bytes);
//                   stored_string.save();
//
// Threads:    reads may run on any thread that may use `call.rows`; writes run where log entries
//             are applied.
#ifndef SESHAT_KV_COMMANDS_STRING_CALLS_HPP
#define SESHAT_KV_COMMANDS_STRING_CALLS_HPP

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/collections/string.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"

namespace seshat {

using collections::String;

namespace string_calls_detail {

[[nodiscard]] inline Lookup read_key_row(const ReadCall& call, std::string_view key,
                                         StoredValue& value) {
  return read_value(call.rows, call.database_storage_number, slot_of(key), key, call.scratch,
                    value);
}

// Counts what was read of the string at `key`, and returns kFound if all of it could be read.
[[nodiscard]] inline Lookup finish_reading(const ReadCall& call, std::string_view key,
                                           const String& stored_string) {
  call.scratch.read_bytes += stored_string.bytes_read();
  const Lookup status = stored_string.read_status();
  const bool has_read_pages = stored_string.is_paged() && stored_string.bytes_read() != 0;
  if (status != Lookup::kFound || !has_read_pages || !call.must_repeat_lookups()) return status;
  StoredValue value;
  return read_key_row(call, key, value);
}

// Assembles the large string at `key` from its pages. `value.data` then points into `call.scratch`.
[[nodiscard]] inline Lookup read_paged_string(const ReadCall& call, std::string_view key,
                                              StoredValue& value) {
  Lookup lookup = read_key_row(call, key, value);
  if (lookup != Lookup::kFound || value.type != ValueType::kPagedString) return lookup;
  String paged_string(call.rows, value.data, true);
  std::string bytes = paged_string.read_prefix(paged_string.size());
  lookup = finish_reading(call, key, paged_string);
  value.type = ValueType::kString;
  value.data = call.scratch.encoded_row = std::move(bytes);
  return lookup;
}

}  // namespace string_calls_detail

// Passes the string in `value` to write_reply(). `value` must come from the key
// args[1]. Replies WRONGTYPE if `value` is not a string.
template <class WriteReply>
[[nodiscard]] Lookup answer_from_string(const ReadCall& call, resp::Writer& reply,
                                        const StoredValue& value, WriteReply write_reply) {
  if (!is_string(value.type)) {
    reply.error(arguments::kWrongTypeError);
    return Lookup::kFound;
  }
  const std::size_t reply_start_offset = reply.size();
  String stored_string(call.rows, value.data, value.type == ValueType::kPagedString);
  write_reply(&stored_string);
  const Lookup lookup = string_calls_detail::finish_reading(call, call.args[1], stored_string);
  if (lookup != Lookup::kFound) reply.cut_back(reply_start_offset);
  return lookup;
}

// Looks up the key args[1] and calls write_reply() with its string, or with null if it is absent.
template <class WriteReply>
[[nodiscard]] Lookup answer_from_string(const ReadCall& call, resp::Writer& reply,
                                        WriteReply write_reply) {
  StoredValue value;
  const Lookup lookup = call.get(call.args[1], value);
  if (lookup == Lookup::kFound) return answer_from_string(call, reply, value, write_reply);
  if (lookup == Lookup::kAbsent) write_reply(nullptr);
  return call.treat_absent_as_found(lookup);
}

// Calls visit() with the value of each key, as ReadCall::get_many() does. A large string that is
// stored in pages is assembled first, and passed as a plain string.
template <class Visit>
[[nodiscard]] Lookup visit_string_values(const ReadCall& call, Args keys, Visit visit) {
  // A large string's pages can't be read inside get_many(). So when such a string appears, stop
  // visiting, and only record whether that key and each later key exists. The loop below then
  // reads and visits the recorded keys.
  std::size_t next_key_index = 0;
  std::vector<bool> remaining_keys_exist;
  Lookup lookup = call.get_many(keys, [&](const StoredValue* value) -> bool {
    if (remaining_keys_exist.empty() &&
        (value == nullptr || value->type != ValueType::kPagedString)) {
      ++next_key_index;
      return visit(value);
    }
    remaining_keys_exist.push_back(value != nullptr);
    return true;
  });
  for (const bool exists : remaining_keys_exist) {
    StoredValue value;
    if (lookup == Lookup::kFound && exists)
      lookup = string_calls_detail::read_paged_string(call, keys[next_key_index], value);
    if (lookup != Lookup::kFound || !visit(exists ? &value : nullptr)) break;
    ++next_key_index;
  }
  return lookup;
}

// The string at the key args[1], opened for writing. Use no other key while this object exists.
class WritableString {
 public:
  // Opens the string, or starts an empty one. Replies WRONGTYPE if the key has another type.
  explicit WritableString(WriteCall& call) : keyspace_(*call.keyspace), key_(call.args[1]) {
    const StoredValue* existing_value = keyspace_.get(key_);
    const StoredValue value = existing_value != nullptr ? *existing_value : StoredValue{};
    if (!is_string(value.type)) {
      call.reply.error(arguments::kWrongTypeError);
      return;
    }
    expires_at_ms_ = value.expires_at_ms;
    string_.emplace(keyspace_.rows(), value.data, value.type == ValueType::kPagedString,
                    [this] { return keyspace_.new_collection_id(key_); });
    original_size_bytes_ = string_->size();
  }
  // Makes the log entry fail if a page could not be read, even if the command changed nothing.
  ~WritableString() {
    if (string_ && string_->read_status() != Lookup::kFound) keyspace_.mark_read_failed();
  }
  WritableString(const WritableString&) = delete;
  WritableString& operator=(const WritableString&) = delete;

  // Returns whether the key has another type. If so, the constructor has replied WRONGTYPE.
  [[nodiscard]] bool failed_to_open() const { return !string_; }
  [[nodiscard]] String& operator*() { return *string_; }
  [[nodiscard]] String* operator->() { return &*string_; }

  // Stores the string, which must not be used afterwards. The key keeps its expiry time.
  void save() {
    const std::uint64_t written_bytes_with_growth =
        keyspace_.written_bytes() + string_->size() - original_size_bytes_;
    const std::string encoded_value = string_->write_pages_and_encode(keyspace_.rows());
    // Charge all growth of the string to the log entry's memory limit, even pages of zeros. Such
    // pages take no storage, but they do take space in RDB files. Without the charge, one script
    // could add terabytes to such a file.
    if (string_->is_paged()) keyspace_.raise_written_bytes_to(written_bytes_with_growth);
    keyspace_.put(key_, encoded_value, expires_at_ms_,
                  string_->is_paged() ? ValueType::kPagedString : ValueType::kString);
  }

 private:
  Keyspace& keyspace_;
  const std::string_view key_;
  std::optional<std::uint64_t> expires_at_ms_;
  std::uint64_t original_size_bytes_ = 0;
  std::optional<String> string_;
};

}  // namespace seshat

#endif  // SESHAT_KV_COMMANDS_STRING_CALLS_HPP
