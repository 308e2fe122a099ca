// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/versioned_read.hpp - reads keys along with a version, to detect changes.
//
//   seshat.versioned MGET a b ──> [version, the reply of MGET]
//   seshat.versioned ""   a b ──> [version]
//
// The version changes whenever one of the keys does. Version 0 means that changes can't be
// detected. That happens if a key is absent and the shard does not record key removals yet
// (kv/keyspace.hpp). Clients can't send this command; server/requests/multi_shard.hpp uses it.
//
// Threads: any thread that may use `call.rows`.
#ifndef SESHAT_KV_SHARDS_VERSIONED_READ_HPP
#define SESHAT_KV_SHARDS_VERSIONED_READ_HPP

#include <cstdint>
#include <optional>

#include "seshat/kv/command.hpp"

namespace seshat::versioned_read {

// Computes a version number that changes whenever one of the command's keys changes. For an absent
// key, the version includes the log index of the last removal of any key in its hash bucket. The
// key is looked up first and that index second, so that a concurrent removal is not missed.
[[nodiscard]] inline Lookup compute_version_of_keys(const ReadCall& call, std::uint64_t& version) {
  const auto mix_into_version = [&](std::uint64_t number) {
    version += number;
    version = splitmix64(version);
  };
  ReadScratch scratch;
  std::optional<AppliedState> state;
  mix_into_version(call.database_storage_number);
  for (const std::string_view key : call.args.subspan(2)) {
    StoredValue value;
    Lookup lookup =
        read_value(call.rows, call.database_storage_number, slot_of(key), key, scratch, value);
    mix_into_version(value.mod_index.value);
    if (lookup == Lookup::kFound && has_expiry(value))
      lookup = check_expiry(value, call.expiry_check_times());
    if (lookup == Lookup::kFound) continue;
    if (lookup == Lookup::kAbsent && !state)
      lookup = read_applied_state(call.rows, scratch.encoded_row, state.emplace());
    if (ReadCall::treat_absent_as_found(lookup) == Lookup::kFound)
      lookup = call.rows.get(last_removal_row_key(call.database_storage_number, scratch.row_key),
                             scratch.encoded_row);
    if (ReadCall::treat_absent_as_found(lookup) != Lookup::kFound) return lookup;
    mix_into_version(state->removal_tracking_start_index.value);
    mix_into_version(lookup == Lookup::kFound ? read_big_endian(scratch.encoded_row) : 0);
  }
  version = state && state->removal_tracking_start_index == Index{} ? 0 : version >> 1 | 1;
  return Lookup::kFound;
}

// Executes SESHAT.VERSIONED. Replies with a version number for the wrapped command's keys. If that
// command is a per-key read such as MGET, also runs it and appends its reply.
inline Lookup read_with_version(const ReadCall& call, resp::Writer& reply) {
  std::uint64_t version = 0;
  if (const Lookup lookup = compute_version_of_keys(call, version); lookup != Lookup::kFound)
    return lookup;
  ReadCall wrapped_call = call;
  wrapped_call.args = call.args.subspan(1);
  wrapped_call.first_key_position = kNoKeyPosition;
  const Command* command = kv::find(wrapped_call.args);
  const bool is_per_key_read = command != nullptr &&
                               command->access_scope == AccessScope::kIndependentKeys &&
                               command->is_read();
  const std::size_t reply_size_before = reply.size();
  reply.array(is_per_key_read ? 2 : 1);
  reply.integer(static_cast<std::int64_t>(version));
  const Lookup lookup = is_per_key_read ? command->read(wrapped_call, reply) : Lookup::kFound;
  if (lookup != Lookup::kFound) reply.cut_back(reply_size_before);
  return lookup;
}

// The definition of SESHAT.VERSIONED, which wraps another command.
inline constexpr Command kVersionedReadCommand{.name = "seshat.versioned",
                                               .read = &read_with_version,
                                               .arity = -3,
                                               .flags = kReadOnly | kReturnsValues,
                                               .keys = {2, -1, 1}};

}  // namespace seshat::versioned_read

#endif  // SESHAT_KV_SHARDS_VERSIONED_READ_HPP
