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
// Guarantees: A command sees all its keys at one point in time. If a key changes while its pages
//             are being read, the result is kNotInMemory and the command runs again (DiskReadKind).
// Threads:    reads may run on any thread that may use `call.rows`; writes run where log entries
//             are applied.
#ifndef SESHAT_KV_COMMANDS_STRING_CALLS_HPP
#define SESHAT_KV_COMMANDS_STRING_CALLS_HPP

#include <algorithm>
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

// Reads the row of a key again. Returns kNotInMemory if the key was changed after log index
// `mod_index`.
[[nodiscard]] inline Lookup reread_if_unchanged(const ReadCall& call, std::string_view key,
                                                Index mod_index, StoredValue& value) {
  const Lookup lookup =
      read_value(call.rows, call.database_storage_number, slot_of(key), key, call.scratch, value);
  const bool has_changed =
      lookup == Lookup::kAbsent || (lookup == Lookup::kFound && value.mod_index != mod_index);
  return has_changed ? Lookup::kNotInMemory : lookup;
}

// Checks that `key` did not change while its pages were being read, and returns kFound if so.
// `mod_index` is the version that the key had at the start.
[[nodiscard]] inline Lookup verify_key_unchanged(const ReadCall& call, std::string_view key,
                                                 Index mod_index, const String& stored_string) {
  call.scratch.read_bytes += stored_string.bytes_read();
  const Lookup status = stored_string.read_status();
  // A string in a separate row notices a change itself, but can't tell it from damage.
  const bool may_have_changed = stored_string.is_paged()
                                    ? status == Lookup::kFound && stored_string.bytes_read() != 0
                                    : status == Lookup::kFailed;
  if (!may_have_changed) return status;
  StoredValue value;
  const Lookup lookup = reread_if_unchanged(call, key, mod_index, value);
  return lookup == Lookup::kFound ? status : lookup;
}

// Reads the string at `key` again and assembles it from its pages. `value.data` then points into
// `call.scratch`.
[[nodiscard]] inline Lookup read_paged_string(const ReadCall& call, std::string_view key,
                                              Index mod_index, StoredValue& value) {
  Lookup lookup = reread_if_unchanged(call, key, mod_index, value);
  if (lookup != Lookup::kFound || value.type != ValueType::kPagedString) return lookup;
  String paged_string(call.rows, value.data, true);
  std::string bytes = paged_string.read_prefix(paged_string.size());
  lookup = verify_key_unchanged(call, key, mod_index, paged_string);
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
  const Lookup lookup =
      string_calls_detail::verify_key_unchanged(call, call.args[1], value.mod_index, stored_string);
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
  // visiting, and only record the version of that key and of each later key. The loop below then
  // reads and visits the recorded keys.
  std::size_t next_key_index = 0;
  // Each key's mod_index; nullopt: the key is absent.
  std::vector<std::optional<Index>> deferred_key_versions;
  Lookup lookup = call.get_many(keys, [&](const StoredValue* value) -> bool {
    if (deferred_key_versions.empty() &&
        (value == nullptr || value->type != ValueType::kPagedString)) {
      ++next_key_index;
      return visit(value);
    }
    deferred_key_versions.push_back(value != nullptr ? std::optional(value->mod_index)
                                                     : std::nullopt);
    return true;
  });
  for (const std::optional<Index>& mod_index : deferred_key_versions) {
    StoredValue value;
    if (lookup == Lookup::kFound && mod_index)
      lookup =
          string_calls_detail::read_paged_string(call, keys[next_key_index], *mod_index, value);
    if (lookup != Lookup::kFound || !visit(mod_index ? &value : nullptr)) break;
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
