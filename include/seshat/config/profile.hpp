// SPDX-License-Identifier: Apache-2.0
// seshat/config/profile.hpp - node.profile: a preset that changes the defaults of several settings.
//
//   profile = "applications"    for programs that were written for Redis: values of up to
//                               16 MB, and each node is a standalone server
//
//   defaults  <  profile  <  settings that are given explicitly
//
// An explicit setting that undoes the profile's effect causes a warning (config/rules.hpp).
// When a request exceeds a limit that the profile would raise, the error suggests the profile.
//
// Threads: any.
#ifndef SESHAT_CONFIG_PROFILE_HPP
#define SESHAT_CONFIG_PROFILE_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <string>
#include <string_view>

namespace seshat::config {

// One setting of a profile. A text setting uses `choice`, and a numeric setting uses `number`.
struct ProfileSetting {
  std::string_view path;
  std::uint64_t number = 0;
  std::string_view choice = {};
};

// The lowest request size limit of the "applications" profile: room for two values of the maximum
// size. A node with more memory gets a higher limit, which helps job queue libraries that send many
// jobs in one request.
inline constexpr std::uint64_t kMinProfileRequestLimitBytes = 32U << 20;
// Returns the default request size limit of the "applications" profile: 1/16 of the memory, but
// between 32 and 256 MB.
[[nodiscard]] constexpr std::uint64_t profile_request_limit_bytes(std::uint64_t memory_mb) {
  return std::clamp<std::uint64_t>((memory_mb / 16) << 20, kMinProfileRequestLimitBytes,
                                   256U << 20);
}

// The settings of the "applications" profile. They indirectly raise two other limits: the size of a
// transaction's replies, and the memory for all clients.
inline constexpr auto kApplicationsProfile = std::to_array<ProfileSetting>({
    {"client.mode", 0, "standalone"},
    {"client.on_unknown_outcome", 0, "disconnect"},
    {"limits.max_key_size_bytes", 8U << 10},
    {"limits.max_value_size_bytes", 16U << 20},
    {"limits.max_request_size_bytes", kMinProfileRequestLimitBytes},
    {"limits.max_steps_per_write", 6'000'000'000},
});

// Returns an error detail with the name and value of an exceeded limit. The text suggests the
// "applications" profile if the profile would raise the limit:
//   limits.max_key_size_bytes is 256; node.profile = "applications" raises it to 8192
[[nodiscard]] inline std::string describe_exceeded_limit(std::string_view path,
                                                         std::uint64_t limit) {
  std::string text = std::string(path) + " is " + std::to_string(limit);
  const auto profile_setting = std::ranges::find(kApplicationsProfile, path, &ProfileSetting::path);
  if (profile_setting == kApplicationsProfile.end() || profile_setting->number <= limit)
    return text;
  return text + "; node.profile = \"applications\" raises it to " +
         std::to_string(profile_setting->number);
}

}  // namespace seshat::config

#endif  // SESHAT_CONFIG_PROFILE_HPP
