// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/patterns.hpp - the patterns of string.find, match, gmatch and gsub.
//
//   PatternMatcher matcher(lua, "key = value", "(%w+) = (%w+)");
//   const std::size_t end = matcher.match(0);  // 11
//   matcher.push_captures(0, end);             // pushes "key" and "value"
//
// The pattern syntax follows the Lua 5.1 reference manual, §5.4.1. Each attempt to match a
// character is charged to the script's work limit. Otherwise, even a short pattern could backtrack
// for years.
//
// Character classes such as %a and %d follow ASCII, regardless of the locale.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_PATTERNS_HPP
#define SESHAT_ADD_ONS_SCRIPT_PATTERNS_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <lua.hpp>
#include <string_view>

#include "seshat/add_ons/script/runtime.hpp"

namespace seshat::script {

// Matches a Lua pattern against a string, for string.find, match, gmatch and gsub.
class PatternMatcher {
 public:
  static constexpr std::size_t kNoMatch = std::string_view::npos;

  // Creates a matcher. `subject` and `pattern` must outlive the matcher. A leading `^` has no
  // special meaning. To anchor a pattern, the caller removes the `^` and tries only one position.
  PatternMatcher(lua_State* lua, std::string_view subject, std::string_view pattern)
      : lua_(lua), subject_(subject), pattern_(pattern.substr(0, pattern.find('\0'))) {
    charge_steps(lua, pattern_.size() / kBytesCopiedPerStep);
  }

  // Returns the end of the match that begins at `subject_offset`, or kNoMatch if there is none.
  [[nodiscard]] std::size_t match(std::size_t subject_offset) {
    capture_count_ = 0;
    recursion_depth_ = 0;
    return match_remaining_pattern(subject_offset, 0);
  }

  // Pushes the captures of the last match, and returns their number. If there are none and
  // `falls_back_to_whole_match` is set, pushes the whole match instead.
  int push_captures(std::size_t match_begin, std::size_t match_end,
                    bool falls_back_to_whole_match = true) {
    const std::size_t result_count =
        capture_count_ == 0 && falls_back_to_whole_match ? 1 : capture_count_;
    luaL_checkstack(lua_, static_cast<int>(result_count), "too many captures");
    for (std::size_t i = 0; i < result_count; ++i) push_capture(i, match_begin, match_end);
    return static_cast<int>(result_count);
  }

  // Pushes one capture of the last match onto the Lua stack. `capture_index` is zero-based.
  void push_capture(std::size_t capture_index, std::size_t match_begin, std::size_t match_end) {
    if (capture_index >= capture_count_) {
      if (capture_index != 0) raise_error(lua_, "invalid capture index");
      return push_string(lua_, subject_.substr(match_begin, match_end - match_begin));
    }
    const Capture& capture = captures_[capture_index];
    if (capture.size == kUnfinishedCapture) raise_error(lua_, "unfinished capture");
    if (capture.size == kPositionCapture)
      return lua_pushnumber(lua_, static_cast<double>(capture.start_offset + 1));
    push_string(lua_, subject_.substr(capture.start_offset, capture.size));
  }

 private:
  struct Capture {
    std::size_t start_offset = 0;
    std::size_t size = 0;  // length in bytes, or one of the two special values below
  };
  // Special values of Capture::size. kUnfinishedCapture means that the closing ")" is not reached
  // yet. kPositionCapture marks the capture "()", which yields a position.
  static constexpr std::size_t kUnfinishedCapture = kNoMatch;
  static constexpr std::size_t kPositionCapture = kNoMatch - 1;
  static constexpr std::size_t kMaxCaptures = 32;
  static constexpr int kMaxRecursionDepth = 1000;
  // How many match attempts accumulate before they are charged to the script's work limit.
  static constexpr std::uint32_t kMatchAttemptsPerCharge = 256;

  // In the functions below, `subject_offset` is an offset in the subject (the string being
  // searched), and `pattern_offset` is an offset in the pattern.

  [[nodiscard]] std::size_t match_remaining_pattern(std::size_t subject_offset,
                                                    std::size_t pattern_offset) {
    if (++recursion_depth_ > kMaxRecursionDepth) raise_error(lua_, "pattern too complex");
    std::size_t match_end = kContinueMatching;
    while (match_end == kContinueMatching) {
      charge_match_attempts();
      match_end = pattern_offset == pattern_.size() ? subject_offset
                                                    : match_item(subject_offset, pattern_offset);
    }
    --recursion_depth_;
    return match_end;
  }

  // Matches one item of the pattern. If matching should continue, advances `subject_offset` and
  // `pattern_offset`, and returns kContinueMatching. Otherwise returns the final result: the end of
  // the match, or kNoMatch.
  [[nodiscard]] std::size_t match_item(std::size_t& subject_offset, std::size_t& pattern_offset) {
    const char c = pattern_[pattern_offset];
    const char next_char =
        pattern_offset + 1 < pattern_.size() ? pattern_[pattern_offset + 1] : '\0';
    if (c == '(') {
      return next_char == ')'
                 ? open_capture_and_match_rest(subject_offset, pattern_offset + 2, kPositionCapture)
                 : open_capture_and_match_rest(subject_offset, pattern_offset + 1,
                                               kUnfinishedCapture);
    }
    if (c == ')') return close_capture_and_match_rest(subject_offset, pattern_offset + 1);
    if (c == '$' && pattern_offset + 1 == pattern_.size())
      return subject_offset == subject_.size() ? subject_offset : kNoMatch;
    if (c == '%' && (next_char == 'b' || (next_char >= '0' && next_char <= '9'))) {
      subject_offset = next_char == 'b' ? match_balanced(subject_offset, pattern_offset + 2)
                                        : match_back_reference(subject_offset, next_char);
      pattern_offset += next_char == 'b' ? 4 : 2;
      return subject_offset == kNoMatch ? kNoMatch : kContinueMatching;
    }
    if (c == '%' && next_char == 'f') {
      pattern_offset += 2;
      if (pattern_offset == pattern_.size() || pattern_[pattern_offset] != '[') {
        raise_error(lua_, "missing '[' after '%%f' in pattern");
      }
      const std::size_t set_begin = pattern_offset;
      pattern_offset = find_pattern_item_end(set_begin);
      return match_frontier(subject_offset, set_begin, pattern_offset) ? kContinueMatching
                                                                       : kNoMatch;
    }
    const std::size_t item_end = find_pattern_item_end(pattern_offset);
    const char quantifier = item_end < pattern_.size() ? pattern_[item_end] : '\0';
    if (quantifier == '*') return match_greedy(subject_offset, pattern_offset, item_end);
    if (quantifier == '-') return match_lazy(subject_offset, pattern_offset, item_end);
    const bool is_match = match_one_character(subject_offset, pattern_offset, item_end);
    if (quantifier == '+')
      return is_match ? match_greedy(subject_offset + 1, pattern_offset, item_end) : kNoMatch;
    if (quantifier == '?') {
      const std::size_t match_end =
          is_match ? match_remaining_pattern(subject_offset + 1, item_end + 1) : kNoMatch;
      pattern_offset = item_end + 1;
      return match_end != kNoMatch ? match_end : kContinueMatching;
    }
    ++subject_offset;
    pattern_offset = item_end;
    return is_match ? kContinueMatching : kNoMatch;
  }

  // Matches the pattern item [pattern_offset, item_end) as often as possible, then backtracks until
  // the rest of the pattern matches. Returns the end of the match, or kNoMatch.
  [[nodiscard]] std::size_t match_greedy(std::size_t subject_offset, std::size_t pattern_offset,
                                         std::size_t item_end) {
    std::size_t repeat_count = 0;
    while (match_one_character(subject_offset + repeat_count, pattern_offset, item_end))
      ++repeat_count;
    for (;; --repeat_count) {
      const std::size_t match_end =
          match_remaining_pattern(subject_offset + repeat_count, item_end + 1);
      if (match_end != kNoMatch || repeat_count == 0) return match_end;
    }
  }

  // Implements Lua's `-` quantifier. Repeats the pattern item only until the rest of the pattern
  // matches. Returns the end of the match, or kNoMatch.
  [[nodiscard]] std::size_t match_lazy(std::size_t subject_offset, std::size_t pattern_offset,
                                       std::size_t item_end) {
    for (;; ++subject_offset) {
      const std::size_t match_end = match_remaining_pattern(subject_offset, item_end + 1);
      if (match_end != kNoMatch) return match_end;
      if (!match_one_character(subject_offset, pattern_offset, item_end)) return kNoMatch;
    }
  }

  [[nodiscard]] std::size_t open_capture_and_match_rest(std::size_t subject_offset,
                                                        std::size_t pattern_offset,
                                                        std::size_t capture_kind) {
    if (capture_count_ == kMaxCaptures) raise_error(lua_, "too many captures");
    captures_[capture_count_] = {subject_offset, capture_kind};
    ++capture_count_;
    const std::size_t match_end = match_remaining_pattern(subject_offset, pattern_offset);
    if (match_end == kNoMatch) --capture_count_;
    return match_end;
  }

  // Handles ")" in a pattern: ends the innermost open capture, and matches the rest of the pattern.
  [[nodiscard]] std::size_t close_capture_and_match_rest(std::size_t subject_offset,
                                                         std::size_t pattern_offset) {
    std::size_t capture_number = capture_count_;
    while (capture_number > 0 && captures_[capture_number - 1].size != kUnfinishedCapture)
      --capture_number;
    if (capture_number == 0) raise_error(lua_, "invalid pattern capture");
    Capture& capture = captures_[capture_number - 1];
    capture.size = subject_offset - capture.start_offset;
    const std::size_t match_end = match_remaining_pattern(subject_offset, pattern_offset);
    if (match_end == kNoMatch) capture.size = kUnfinishedCapture;
    return match_end;
  }

  // Matches Lua's %bxy at `subject_offset`. `pattern_offset` is the position of x. Returns the end
  // of the match, or kNoMatch.
  [[nodiscard]] std::size_t match_balanced(std::size_t subject_offset, std::size_t pattern_offset) {
    if (pattern_offset + 2 > pattern_.size()) raise_error(lua_, "unbalanced pattern");
    const char opening_char = pattern_[pattern_offset];
    const char closing_char = pattern_[pattern_offset + 1];
    if (subject_offset >= subject_.size() || subject_[subject_offset] != opening_char)
      return kNoMatch;
    std::size_t depth = 1;
    for (std::size_t i = subject_offset + 1; i < subject_.size(); ++i) {
      charge_match_attempts();
      if (subject_[i] == closing_char) {
        if (--depth == 0) return i + 1;
      } else if (subject_[i] == opening_char) {
        ++depth;
      }
    }
    return kNoMatch;
  }

  [[nodiscard]] std::size_t match_back_reference(std::size_t subject_offset, char capture_digit) {
    // "%0" wraps, and fails below.
    const auto capture_index = static_cast<std::size_t>(capture_digit - '1');
    if (capture_index >= capture_count_ || captures_[capture_index].size == kUnfinishedCapture)
      raise_error(lua_, "invalid capture index");
    if (captures_[capture_index].size == kPositionCapture) return kNoMatch;
    const std::string_view captured_text =
        subject_.substr(captures_[capture_index].start_offset, captures_[capture_index].size);
    charge_match_attempts(1 + captured_text.size() / kBytesCopiedPerStep);
    return subject_.substr(subject_offset).starts_with(captured_text)
               ? subject_offset + captured_text.size()
               : kNoMatch;
  }

  // Matches %f[set]. Returns true if the character at `subject_offset` is in the set and the
  // previous character is not. Both ends of the subject count as '\0'.
  [[nodiscard]] bool match_frontier(std::size_t subject_offset, std::size_t set_begin,
                                    std::size_t set_end) {
    const char previous_char = subject_offset == 0 ? '\0' : subject_[subject_offset - 1];
    const char current_char = subject_offset < subject_.size() ? subject_[subject_offset] : '\0';
    return !is_in_character_set(previous_char, set_begin, set_end) &&
           is_in_character_set(current_char, set_begin, set_end);
  }

  // ---- Single characters

  // Returns the offset just after the item at `pattern_offset`, such as "x", "%d" or "[a-z]".
  [[nodiscard]] std::size_t find_pattern_item_end(std::size_t pattern_offset) {
    const char c = pattern_[pattern_offset++];
    if (c == '%') {
      if (pattern_offset == pattern_.size())
        raise_error(lua_, "malformed pattern (ends with '%%')");
      return pattern_offset + 1;
    }
    if (c != '[') return pattern_offset;
    if (pattern_offset < pattern_.size() && pattern_[pattern_offset] == '^') ++pattern_offset;
    // A "]" directly after "[" or "[^" is a member of the set.
    for (const std::size_t first_member_offset = pattern_offset;
         pattern_offset == first_member_offset || pattern_offset >= pattern_.size() ||
         pattern_[pattern_offset] != ']';) {
      charge_match_attempts();
      if (pattern_offset < pattern_.size() && pattern_[pattern_offset] == '%') ++pattern_offset;
      if (pattern_offset >= pattern_.size()) raise_error(lua_, "malformed pattern (missing ']')");
      ++pattern_offset;
    }
    return pattern_offset + 1;
  }

  // Returns whether the character at `subject_offset` matches the pattern item
  // that occupies [pattern_offset, item_end).
  [[nodiscard]] bool match_one_character(std::size_t subject_offset, std::size_t pattern_offset,
                                         std::size_t item_end) {
    charge_match_attempts();
    if (subject_offset >= subject_.size()) return false;
    const char c = subject_[subject_offset];
    switch (pattern_[pattern_offset]) {
      case '.':
        return true;
      case '%':
        return is_in_character_class(c, pattern_[pattern_offset + 1]);
      case '[':
        return is_in_character_set(c, pattern_offset, item_end);
      default:
        return pattern_[pattern_offset] == c;
    }
  }

  // Returns whether `c` is in a set such as "[a-z]". The set occupies the offsets
  // [pattern_offset, set_end) of the pattern.
  [[nodiscard]] bool is_in_character_set(char c, std::size_t pattern_offset, std::size_t set_end) {
    const auto byte_value = static_cast<unsigned char>(c);
    const std::size_t closing_bracket_offset = set_end - 1;
    ++pattern_offset;
    const bool is_negated = pattern_[pattern_offset] == '^';
    if (is_negated) ++pattern_offset;
    for (; pattern_offset < closing_bracket_offset; ++pattern_offset) {
      charge_match_attempts();
      if (pattern_[pattern_offset] == '%') {
        ++pattern_offset;
        if (is_in_character_class(c, pattern_[pattern_offset])) return !is_negated;
      } else if (pattern_offset + 2 < closing_bracket_offset &&
                 pattern_[pattern_offset + 1] == '-') {
        const auto range_start = static_cast<unsigned char>(pattern_[pattern_offset]);
        pattern_offset += 2;
        if (range_start <= byte_value &&
            byte_value <= static_cast<unsigned char>(pattern_[pattern_offset]))
          return !is_negated;
      } else if (pattern_[pattern_offset] == c) {
        return !is_negated;
      }
    }
    return is_negated;
  }

  // Returns whether `c` is in the Lua character class `class_letter`, such as 'd' for %d.
  [[nodiscard]] static bool is_in_character_class(char c, char class_letter) {
    const auto byte_value = static_cast<unsigned char>(c);
    const bool is_digit = c >= '0' && c <= '9';
    const bool is_lower = c >= 'a' && c <= 'z';
    const bool is_upper = c >= 'A' && c <= 'Z';
    const bool is_graphic = byte_value > 32 && byte_value < 127;
    const bool is_negated = class_letter <= 'Z';
    switch (class_letter | 0x20) {
      case 'a':
        return is_negated != (is_lower || is_upper);
      case 'c':
        return is_negated != (byte_value < 32 || byte_value == 127);
      case 'd':
        return is_negated != is_digit;
      case 'l':
        return is_negated != is_lower;
      case 'p':
        return is_negated != (is_graphic && !is_digit && !is_lower && !is_upper);
      case 's':
        return is_negated != (c == ' ' || (byte_value >= 9 && byte_value <= 13));
      case 'u':
        return is_negated != is_upper;
      case 'w':
        return is_negated != (is_digit || is_lower || is_upper);
      case 'x':
        return is_negated != (is_digit || (c >= 'a' && c <= 'f') || (c >= 'A' && c <= 'F'));
      case 'z':
        return is_negated != (c == '\0');
      default:
        return class_letter == c;
    }
  }

  // Counts match attempts, and charges them to the script's work limit in batches.
  void charge_match_attempts(std::size_t count = 1) {
    uncharged_attempt_count_ += count;
    if (uncharged_attempt_count_ < kMatchAttemptsPerCharge) return;
    charge_steps(lua_, uncharged_attempt_count_ * 3 / 2);
    uncharged_attempt_count_ = 0;
  }

  // The result of match_item() that means "this item matched; continue with the next item".
  static constexpr std::size_t kContinueMatching = kNoMatch - 2;

  lua_State* lua_;
  std::string_view subject_;
  std::string_view pattern_;
  std::size_t capture_count_ = 0;
  // The pattern's captures so far. The first `capture_count_` are in use.
  std::array<Capture, kMaxCaptures> captures_{};
  // The match attempts that have not been charged to the script's work limit yet.
  std::size_t uncharged_attempt_count_ = 0;
  int recursion_depth_ = 0;
};

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_PATTERNS_HPP
