// SPDX-License-Identifier: Apache-2.0
// seshat/base/glob.hpp - Redis' glob patterns: * ? [a-z] [^a-z], and \ to escape a character.
//
//   GlobMatcher().matches("max*", "maxclients")                                  true
//   GlobMatcher().matches("h[ae]llo", "HELLO", CaseSensitivity::kInsensitive)    true
//
// Cost:    a mismatch backtracks only to the last star. So the worst case is O(pattern * text),
//          even for hostile patterns such as "a*a*a*a*b". Huge inputs can still take hours. For a
//          pattern from a client, use a GlobMatcher with a limit, or check is_cheap_to_match().
// Threads: any. Copy: with base/text.hpp.
#ifndef SESHAT_BASE_GLOB_HPP
#define SESHAT_BASE_GLOB_HPP

#include <cstddef>
#include <cstdint>
#include <string_view>
#include <utility>

#include "seshat/base/text.hpp"

namespace seshat {

enum class CaseSensitivity : std::uint8_t { kSensitive, kInsensitive };

// A glob matcher with a limit on its total work, counted in steps. One step examines one byte of a
// pattern, and takes about 2 ns.
class GlobMatcher {
 public:
  static constexpr std::uint64_t kUnlimited = ~std::uint64_t{0};
  // The step limit for matching on the event loop. This many steps take about 2 ms.
  static constexpr std::uint64_t kMaxStepsOnEventLoop = 1'000'000;

  constexpr explicit GlobMatcher(std::uint64_t max_steps = kUnlimited) : max_steps_(max_steps) {}

  // Returns whether `text` matches `pattern`. Always returns false once the work limit is exceeded.
  [[nodiscard]] constexpr bool matches(
      std::string_view pattern, std::string_view text,
      CaseSensitivity case_sensitivity = CaseSensitivity::kSensitive);
  // Adds `steps` to the work limit, unless the limit is already exceeded.
  constexpr void raise_step_limit(std::uint64_t steps) {
    max_steps_ += is_over_step_limit() ? 0 : steps;
  }
  [[nodiscard]] constexpr bool is_over_step_limit() const { return steps_used_ > max_steps_; }
  [[nodiscard]] constexpr std::uint64_t steps_used() const { return steps_used_; }

 private:
  // The fixed cost of starting a match, in steps.
  static constexpr std::uint64_t kSetupStepsPerMatch = 4;

  std::uint64_t max_steps_;
  std::uint64_t steps_used_ = 0;
};

inline constexpr std::string_view kPatternTooSlowError =
    "ERR pattern too slow: comparing it would take too long; use a shorter or simpler one";

// The limit for is_cheap_to_match(). Only the part of a pattern after its first '*' is costly,
// because the matcher may retry that part at every position of the text.
inline constexpr std::size_t kMaxPatternBytesAfterStar = 256;
[[nodiscard]] constexpr bool is_cheap_to_match(std::string_view pattern) {
  const std::size_t star_index = pattern.find('*');
  return star_index == pattern.npos || pattern.size() - star_index - 1 <= kMaxPatternBytesAfterStar;
}

// =================================================================================================
// Bodies
// =================================================================================================

namespace glob_detail {

constexpr char fold_case(char c, CaseSensitivity case_sensitivity) {
  return case_sensitivity == CaseSensitivity::kInsensitive ? to_lower(c) : c;
}

// Returns whether `c` is in a character set such as [a-z]. `pattern_index` must point just after
// the '[', and is moved past the ']'. A set without ']' extends to the end of the pattern.
constexpr bool char_class_matches(std::string_view pattern, std::size_t& pattern_index, char c,
                                  CaseSensitivity case_sensitivity) {
  const bool is_negated = pattern_index < pattern.size() && pattern[pattern_index] == '^';
  if (is_negated) ++pattern_index;
  bool is_in_class = false;
  while (pattern_index < pattern.size() && pattern[pattern_index] != ']') {
    const bool is_escaped = pattern[pattern_index] == '\\' && pattern_index + 1 < pattern.size();
    if (is_escaped) ++pattern_index;
    char range_start = fold_case(pattern[pattern_index++], case_sensitivity);
    char range_end = range_start;
    if (!is_escaped && pattern_index + 1 < pattern.size() && pattern[pattern_index] == '-') {
      range_end = fold_case(pattern[pattern_index + 1], case_sensitivity);
      pattern_index += 2;
    }
    if (range_start > range_end) std::swap(range_start, range_end);
    is_in_class = is_in_class || (range_start <= c && c <= range_end);
  }
  if (pattern_index < pattern.size()) ++pattern_index;
  return is_in_class != is_negated;
}

// Returns whether `c` matches the pattern element at `pattern_index`: '?', a [set] or a literal
// character. Moves `pattern_index` past that element.
constexpr bool pattern_element_matches(std::string_view pattern, std::size_t& pattern_index, char c,
                                       CaseSensitivity case_sensitivity) {
  const char case_folded_char = fold_case(c, case_sensitivity);
  switch (pattern[pattern_index++]) {
    case '?':
      return true;
    case '[':
      return char_class_matches(pattern, pattern_index, case_folded_char, case_sensitivity);
    case '\\':
      if (pattern_index < pattern.size())
        return fold_case(pattern[pattern_index++], case_sensitivity) == case_folded_char;
      return case_folded_char == '\\';
    default:
      return fold_case(pattern[pattern_index - 1], case_sensitivity) == case_folded_char;
  }
}

}  // namespace glob_detail

constexpr bool GlobMatcher::matches(std::string_view pattern, std::string_view text,
                                    CaseSensitivity case_sensitivity) {
  constexpr std::size_t kNoStar = std::string_view::npos;
  std::size_t pattern_index = 0;
  std::size_t text_index = 0;
  std::size_t index_after_star = kNoStar;  // pattern position after the last star seen
  std::size_t star_match_end = 0;          // end of the text that the last star matches
  steps_used_ += kSetupStepsPerMatch;
  while (!is_over_step_limit()) {
    if (pattern_index < pattern.size() && pattern[pattern_index] == '*') {
      index_after_star = ++pattern_index;
      star_match_end = text_index;
      if (pattern_index == pattern.size()) return true;
      ++steps_used_;
      continue;
    }
    if (text_index == text.size()) return pattern_index == pattern.size();
    const std::size_t element_start = pattern_index;
    const bool is_match = pattern_index < pattern.size() &&
                          glob_detail::pattern_element_matches(pattern, pattern_index,
                                                               text[text_index], case_sensitivity);
    steps_used_ += pattern_index - element_start;
    if (is_match) {
      ++text_index;
    } else if (index_after_star == kNoStar) {
      return false;
    } else {
      pattern_index = index_after_star;
      text_index = ++star_match_end;
    }
  }
  return false;
}

}  // namespace seshat

#endif  // SESHAT_BASE_GLOB_HPP
