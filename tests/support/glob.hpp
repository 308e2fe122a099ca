// Matches a glob pattern without a limit on the work.
#ifndef SESHAT_TESTS_SUPPORT_GLOB_HPP
#define SESHAT_TESTS_SUPPORT_GLOB_HPP

#include <string_view>

#include "seshat/base/glob.hpp"

namespace seshat {

[[nodiscard]] constexpr bool glob_matches(
    std::string_view pattern, std::string_view text,
    CaseSensitivity case_sensitivity = CaseSensitivity::kSensitive) {
  return GlobMatcher().matches(pattern, text, case_sensitivity);
}

}  // namespace seshat

#endif  // SESHAT_TESTS_SUPPORT_GLOB_HPP
