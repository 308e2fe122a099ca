// SPDX-License-Identifier: Apache-2.0
// seshat/kv/budgets/quota.hpp - which writes a full database still accepts.
//
// Workers must be able to empty a full queue. For that, they move jobs between lists, take and renew
// locks, and raise counters. Redis counts these commands as adding data (kDenyOom).
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_BUDGETS_QUOTA_HPP
#define SESHAT_KV_BUDGETS_QUOTA_HPP

#include <algorithm>
#include <initializer_list>
#include <span>
#include <string_view>

#include "seshat/kv/command.hpp"
#include "seshat/kv/keyspace.hpp"

namespace seshat {

// Returns whether SET stores a short value with a time to live.
[[nodiscard]] inline bool is_taking_lock(std::span<const std::string_view> set_args) {
  constexpr std::size_t kMaxLockValueBytes = 64;
  return set_args[2].size() <= kMaxLockValueBytes &&
         std::ranges::any_of(set_args.subspan(3), [](std::string_view option) {
           return equals_ignoring_case(option, "ex") || equals_ignoring_case(option, "px");
         });
}

// Returns whether a write must fail, after Keyspace::is_quota_reached(). `may_add_data` is kDenyOom.
[[nodiscard]] inline bool is_refused_by_quota(Keyspace& keyspace, std::string_view name,
                                              std::span<const std::string_view> args,
                                              bool may_add_data = true) {
  if (name.starts_with("function|")) return false;  // libraries belong to no database
  const auto is_one_of = [&](std::initializer_list<std::string_view> names) {
    return std::ranges::find(names, name) != names.end();
  };
  // These add only the name of a key or consumer. They work even when the reserve is used up.
  constexpr unsigned kNameReservePercent = 150;
  if (is_one_of({"blmove", "brpoplpush", "lmove", "rpoplpush", "rename", "renamenx", "smove",
                 "xautoclaim", "xclaim", "xreadgroup"}))
    return keyspace.is_quota_reached(kNameReservePercent);
  if (!may_add_data) return false;
  if (name == "set" && is_taking_lock(args)) {
    // BullMQ's script that takes over a dead worker's jobs begins with a lock. Small cached values
    // look like locks, so they must not use up the whole reserve.
    constexpr unsigned kLockReservePercent = 20;
    keyspace.allow_quota_reserve(kLockReservePercent);
    if (!keyspace.is_quota_reached()) return false;
  }
  const bool is_counter = is_one_of({"decr", "decrby", "incr", "incrby"});
  if (!is_counter && !is_one_of({"psetex", "set", "setex"})) return true;
  const StoredValue* old_value = keyspace.get(args[1]);
  if (old_value == nullptr || !is_string(old_value->type)) return true;
  if (is_counter) return false;
  return args[name == "set" ? 2 : 3].size() > key_size_detail::data_bytes(*old_value);
}

}  // namespace seshat

#endif  // SESHAT_KV_BUDGETS_QUOTA_HPP
