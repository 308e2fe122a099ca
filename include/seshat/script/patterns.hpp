// SPDX-License-Identifier: Apache-2.0
// seshat/script/patterns.hpp - the patterns of string.find, match, gmatch and gsub.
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
#ifndef SESHAT_SCRIPT_PATTERNS_HPP
#define SESHAT_SCRIPT_PATTERNS_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <lua.hpp>
#include <string_view>

#include "seshat/script/runtime.hpp"

namespace seshat::script {

// Matches a Lua pattern against a string, for string.find, match, gmatch and gsub.
class PatternMatcher {
 public:
  static constexpr std::size_t kNoMatch = std::string_view::npos;

  // Creates a matcher. `subject` and `pattern` must outlive the matcher. A leading `^` has no
  // special meaning. To anchor a pattern, the caller removes the `^` and tries only one position.
  PatternMatcher(lua_State* lua, std::string_view subject, std::string_view pattern)
      : lua_(lua), subject_(subject), pattern_(pattern.substr(0, pattern.find('\0'))) {
    if (Runtime::from_lua_state(lua).cluster_version >= ClusterVersion::k1_1)
      charge_steps(lua, pattern_.size() / kBytesCopiedPerStep);
  }

  // Returns the end of the match that begins at offset `from`, or kNoMatch if there is none.
  [[nodiscard]] std::size_t match(std::size_t from) {
    capture_count_ = 0;
    recursion_depth_ = 0;
    return match_remaining_pattern(from, 0);
  }

  // Pushes the captures of the last match, and returns their number. If there are none and
  // `or_whole_match` is set, pushes the whole match instead.
  int push_captures(std::size_t from, std::size_t end, bool or_whole_match = true) {
    const std::size_t count = capture_count_ == 0 && or_whole_match ? 1 : capture_count_;
    luaL_checkstack(lua_, static_cast<int>(count), "too many captures");
    for (std::size_t i = 0; i < count; ++i) push_capture(i, from, end);
    return static_cast<int>(count);
  }

  // Pushes one capture of the last match onto the Lua stack. `capture_index` is the capture's zero-based
  // index.
  void push_capture(std::size_t capture_index, std::size_t from, std::size_t end) {
    if (capture_index >= capture_count_) {
      if (capture_index != 0) raise_error(lua_, "invalid capture index");
      return push_string(lua_, subject_.substr(from, end - from));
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
  static constexpr std::uint32_t kMaxUnchargedAttempts = 256;

  // In the functions below, `from` is an offset in the subject (the string being searched), and
  // `at` is an offset in the pattern.

  [[nodiscard]] std::size_t match_remaining_pattern(std::size_t from, std::size_t at) {
    if (++recursion_depth_ > kMaxRecursionDepth) raise_error(lua_, "pattern too complex");
    std::size_t end = kContinueMatching;
    while (end == kContinueMatching) {
      charge_match_attempts();
      end = at == pattern_.size() ? from : match_item(from, at);
    }
    --recursion_depth_;
    return end;
  }

  // Matches one item of the pattern. If matching should continue, advances `from` and `at`, and
  // returns kContinueMatching. Otherwise returns the final result: the end of the match, or
  // kNoMatch.
  [[nodiscard]] std::size_t match_item(std::size_t& from, std::size_t& at) {
    const char c = pattern_[at];
    const char next = at + 1 < pattern_.size() ? pattern_[at + 1] : '\0';
    if (c == '(') {
      return next == ')' ? open_capture_and_match_rest(from, at + 2, kPositionCapture)
                         : open_capture_and_match_rest(from, at + 1, kUnfinishedCapture);
    }
    if (c == ')') return close_capture_and_match_rest(from, at + 1);
    if (c == '$' && at + 1 == pattern_.size()) return from == subject_.size() ? from : kNoMatch;
    if (c == '%' && (next == 'b' || (next >= '0' && next <= '9'))) {
      from = next == 'b' ? match_balanced(from, at + 2) : match_back_reference(from, next);
      at += next == 'b' ? 4 : 2;
      return from == kNoMatch ? kNoMatch : kContinueMatching;
    }
    if (c == '%' && next == 'f') {
      at += 2;
      if (at == pattern_.size() || pattern_[at] != '[') {
        raise_error(lua_, "missing '[' after '%%f' in pattern");
      }
      const std::size_t set_begin = at;
      at = find_pattern_item_end(set_begin);
      return match_frontier(from, set_begin, at) ? kContinueMatching : kNoMatch;
    }
    const std::size_t item_end = find_pattern_item_end(at);
    const char quantifier = item_end < pattern_.size() ? pattern_[item_end] : '\0';
    if (quantifier == '*') return match_greedy(from, at, item_end);
    if (quantifier == '-') return match_lazy(from, at, item_end);
    const bool matches = match_one_character(from, at, item_end);
    if (quantifier == '+') return matches ? match_greedy(from + 1, at, item_end) : kNoMatch;
    if (quantifier == '?') {
      const std::size_t end = matches ? match_remaining_pattern(from + 1, item_end + 1) : kNoMatch;
      at = item_end + 1;
      return end != kNoMatch ? end : kContinueMatching;
    }
    ++from;
    at = item_end;
    return matches ? kContinueMatching : kNoMatch;
  }

  // Matches the pattern item [at, item_end) as often as possible, then backtracks until the rest of
  // the pattern matches. Returns the end of the match, or kNoMatch.
  [[nodiscard]] std::size_t match_greedy(std::size_t from, std::size_t at, std::size_t item_end) {
    std::size_t count = 0;
    while (match_one_character(from + count, at, item_end)) ++count;
    for (;; --count) {
      const std::size_t end = match_remaining_pattern(from + count, item_end + 1);
      if (end != kNoMatch || count == 0) return end;
    }
  }

  // Implements Lua's `-` quantifier. Repeats the pattern item only until the rest of the pattern
  // matches. Returns the end of the match, or kNoMatch.
  [[nodiscard]] std::size_t match_lazy(std::size_t from, std::size_t at, std::size_t item_end) {
    for (;; ++from) {
      const std::size_t end = match_remaining_pattern(from, item_end + 1);
      if (end != kNoMatch) return end;
      if (!match_one_character(from, at, item_end)) return kNoMatch;
    }
  }

  [[nodiscard]] std::size_t open_capture_and_match_rest(std::size_t from, std::size_t at,
                                                        std::size_t size) {
    if (capture_count_ == kMaxCaptures) raise_error(lua_, "too many captures");
    captures_[capture_count_] = {from, size};
    ++capture_count_;
    const std::size_t end = match_remaining_pattern(from, at);
    if (end == kNoMatch) --capture_count_;
    return end;
  }

  // Handles ")" in a pattern: ends the innermost open capture, and matches the rest of the pattern.
  [[nodiscard]] std::size_t close_capture_and_match_rest(std::size_t from, std::size_t at) {
    std::size_t number = capture_count_;
    while (number > 0 && captures_[number - 1].size != kUnfinishedCapture) --number;
    if (number == 0) raise_error(lua_, "invalid pattern capture");
    Capture& capture = captures_[number - 1];
    capture.size = from - capture.start_offset;
    const std::size_t end = match_remaining_pattern(from, at);
    if (end == kNoMatch) capture.size = kUnfinishedCapture;
    return end;
  }

  // Matches Lua's %bxy at position `from` of the subject. `at` is the position of x in the pattern.
  // Returns the end of the match, or kNoMatch.
  [[nodiscard]] std::size_t match_balanced(std::size_t from, std::size_t at) {
    if (at + 2 > pattern_.size()) raise_error(lua_, "unbalanced pattern");
    const char opening = pattern_[at];
    const char closing = pattern_[at + 1];
    if (from >= subject_.size() || subject_[from] != opening) return kNoMatch;
    std::size_t depth = 1;
    for (std::size_t i = from + 1; i < subject_.size(); ++i) {
      charge_match_attempts();
      if (subject_[i] == closing) {
        if (--depth == 0) return i + 1;
      } else if (subject_[i] == opening) {
        ++depth;
      }
    }
    return kNoMatch;
  }

  [[nodiscard]] std::size_t match_back_reference(std::size_t from, char digit) {
    const auto capture_index =
        static_cast<std::size_t>(digit - '1');  // "%0" wraps, and fails below
    if (capture_index >= capture_count_ || captures_[capture_index].size == kUnfinishedCapture)
      raise_error(lua_, "invalid capture index");
    if (captures_[capture_index].size == kPositionCapture) return kNoMatch;
    const std::string_view captured =
        subject_.substr(captures_[capture_index].start_offset, captures_[capture_index].size);
    charge_match_attempts(1 + captured.size() / kBytesCopiedPerStep);
    return subject_.substr(from).starts_with(captured) ? from + captured.size() : kNoMatch;
  }

  // Matches %f[set]. Returns true if the character at offset `from` is in the set and the previous
  // character is not. Both ends of the subject count as '\0'.
  [[nodiscard]] bool match_frontier(std::size_t from, std::size_t set_begin, std::size_t set_end) {
    const char before = from == 0 ? '\0' : subject_[from - 1];
    const char after = from < subject_.size() ? subject_[from] : '\0';
    return !is_in_character_set(before, set_begin, set_end) &&
           is_in_character_set(after, set_begin, set_end);
  }

  // ---- Single characters

  // Returns the offset just after a pattern item such as "x", "%d" or "[a-z]". `at` is the item's
  // offset.
  [[nodiscard]] std::size_t find_pattern_item_end(std::size_t at) {
    const char c = pattern_[at++];
    if (c == '%') {
      if (at == pattern_.size()) raise_error(lua_, "malformed pattern (ends with '%%')");
      return at + 1;
    }
    if (c != '[') return at;
    if (at < pattern_.size() && pattern_[at] == '^') ++at;
    // A "]" directly after "[" or "[^" is a member of the set.
    for (const std::size_t first = at;
         at == first || at >= pattern_.size() || pattern_[at] != ']';) {
      charge_match_attempts();
      if (at < pattern_.size() && pattern_[at] == '%') ++at;
      if (at >= pattern_.size()) raise_error(lua_, "malformed pattern (missing ']')");
      ++at;
    }
    return at + 1;
  }

  // Returns whether the subject's character at `from` matches the pattern item [at, item_end).
  [[nodiscard]] bool match_one_character(std::size_t from, std::size_t at, std::size_t item_end) {
    charge_match_attempts();
    if (from >= subject_.size()) return false;
    const char c = subject_[from];
    switch (pattern_[at]) {
      case '.':
        return true;
      case '%':
        return is_in_character_class(c, pattern_[at + 1]);
      case '[':
        return is_in_character_set(c, at, item_end);
      default:
        return pattern_[at] == c;
    }
  }

  // Returns whether `c` is in a set such as "[a-z]". The set occupies the offsets [at, set_end) of
  // the pattern.
  [[nodiscard]] bool is_in_character_set(char c, std::size_t at, std::size_t set_end) {
    const auto code = static_cast<unsigned char>(c);
    const std::size_t last = set_end - 1;
    ++at;
    const bool is_negated = pattern_[at] == '^';
    if (is_negated) ++at;
    for (; at < last; ++at) {
      charge_match_attempts();
      if (pattern_[at] == '%') {
        ++at;
        if (is_in_character_class(c, pattern_[at])) return !is_negated;
      } else if (at + 2 < last && pattern_[at + 1] == '-') {
        const auto low = static_cast<unsigned char>(pattern_[at]);
        at += 2;
        if (low <= code && code <= static_cast<unsigned char>(pattern_[at])) return !is_negated;
      } else if (pattern_[at] == c) {
        return !is_negated;
      }
    }
    return is_negated;
  }

  // Returns whether `c` is in a Lua character class. `name` is the class's letter, such as 'd' for
  // %d.
  [[nodiscard]] static bool is_in_character_class(char c, char name) {
    const auto code = static_cast<unsigned char>(c);
    const bool is_digit = c >= '0' && c <= '9';
    const bool is_lower = c >= 'a' && c <= 'z';
    const bool is_upper = c >= 'A' && c <= 'Z';
    const bool is_visible = code > 32 && code < 127;
    const bool is_negated = name <= 'Z';
    switch (name | 0x20) {
      case 'a':
        return is_negated != (is_lower || is_upper);
      case 'c':
        return is_negated != (code < 32 || code == 127);
      case 'd':
        return is_negated != is_digit;
      case 'l':
        return is_negated != is_lower;
      case 'p':
        return is_negated != (is_visible && !is_digit && !is_lower && !is_upper);
      case 's':
        return is_negated != (c == ' ' || (code >= 9 && code <= 13));
      case 'u':
        return is_negated != is_upper;
      case 'w':
        return is_negated != (is_digit || is_lower || is_upper);
      case 'x':
        return is_negated != (is_digit || (c >= 'a' && c <= 'f') || (c >= 'A' && c <= 'F'));
      case 'z':
        return is_negated != (c == '\0');
      default:
        return name == c;
    }
  }

  // Counts match attempts, and charges them to the script's work limit in batches.
  void charge_match_attempts(std::size_t count = 1) {
    uncharged_attempts_ += count;
    if (uncharged_attempts_ < kMaxUnchargedAttempts) return;
    charge_steps(lua_, uncharged_attempts_ * 3 / 2);
    uncharged_attempts_ = 0;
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
  std::size_t uncharged_attempts_ = 0;
  int recursion_depth_ = 0;
};

}  // namespace seshat::script

#endif  // SESHAT_SCRIPT_PATTERNS_HPP
