// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/operator_calls.hpp - replaces the operators ^, % and / in Lua source by calls.
//
//   x = a % b ^ 2    becomes    x = (("")["%"](a , (("")["^"](b , 2))))
//
// script/operators.hpp explains why the operators are replaced, and defines the called functions.
// The rewritten code looks these functions up as methods of an empty string, because a script can
// neither shadow nor change string methods. Rewriting keeps all line numbers the same.
//
// The parser below does not check statements: it only has to find where operands begin and end (Lua
// 5.1 manual, 2.5.6). It accepts any text, because Lua reports syntax errors when it compiles the
// result.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SCRIPT_OPERATOR_CALLS_HPP
#define SESHAT_ADD_ONS_SCRIPT_OPERATOR_CALLS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace seshat::script {

// The Lua operators that are replaced by function calls in a script's source.
inline constexpr std::string_view kReplacedOperators = "^%/";

// Replaces the operators in `source` with calls. Returns the new source, or nullopt if nothing was
// replaced. `source` must be shorter than 2 GB.
[[nodiscard]] std::optional<std::string> rewrite_operators_as_calls(std::string_view source);

// =================================================================================================
// Bodies
// =================================================================================================

namespace operator_calls {

// A lexer for Lua source code.
class Lexer {
 public:
  enum class TokenKind : std::uint8_t { kEnd, kName, kKeyword, kNumber, kString, kSymbol };

  explicit Lexer(std::string_view source) : source_(source) { advance(); }

  [[nodiscard]] TokenKind token_kind() const { return token_kind_; }
  [[nodiscard]] std::string_view token_text() const {
    return source_.substr(token_begin_, token_end_ - token_begin_);
  }
  [[nodiscard]] bool token_equals(std::string_view symbol_or_keyword) const {
    return token_text() == symbol_or_keyword;
  }
  [[nodiscard]] std::size_t token_begin() const { return token_begin_; }
  [[nodiscard]] std::size_t previous_token_end() const { return previous_token_end_; }
  void advance() {
    previous_token_end_ = token_end_;
    skip_spaces_and_comments();
    token_begin_ = token_end_;
    token_kind_ = scan_token();
    token_end_ = std::min(token_end_, source_.size());
  }

 private:
  static constexpr auto kKeywords = std::to_array<std::string_view>(
      {"and", "break",    "do",     "else", "elseif", "end",   "false",
       "for", "function", "if",     "in",   "local",  "nil",   "not",
       "or",  "repeat",   "return", "then", "true",   "until", "while"});

  [[nodiscard]] char peek(std::size_t lookahead = 0) const {
    return token_end_ + lookahead < source_.size() ? source_[token_end_ + lookahead] : '\0';
  }
  [[nodiscard]] static bool is_digit(char c) { return c >= '0' && c <= '9'; }
  [[nodiscard]] static bool is_name_character(char c) {
    const int lowercase_char = c | 0x20;
    return (lowercase_char >= 'a' && lowercase_char <= 'z') || is_digit(c) || c == '_' ||
           (c & 0x80) != 0;
  }
  void skip_spaces_and_comments() {
    for (;;) {
      token_end_ = std::min(source_.find_first_not_of(" \t\n\v\f\r", token_end_), source_.size());
      if (peek() != '-' || peek(1) != '-') return;
      token_end_ += 2;
      if (!try_skip_long_string())
        token_end_ = std::min(source_.find_first_of("\n\r", token_end_), source_.size());
    }
  }
  // Skips a string of the form [[...]] or [==[...]==]. Returns false if none begins here.
  [[nodiscard]] bool try_skip_long_string() {
    if (peek() != '[') return false;
    std::size_t equals_sign_count = 0;
    while (peek(1 + equals_sign_count) == '=') ++equals_sign_count;
    if (peek(1 + equals_sign_count) != '[') return false;
    const std::string closing_bracket = ']' + std::string(equals_sign_count, '=') + ']';
    const std::size_t closing_offset = source_.find(closing_bracket, token_end_);
    token_end_ = closing_offset == std::string_view::npos ? source_.size()
                                                          : closing_offset + closing_bracket.size();
    return true;
  }
  // Moves token_end_ past the next token, and returns the token's kind.
  [[nodiscard]] TokenKind scan_token();

  std::string_view source_;
  TokenKind token_kind_ = TokenKind::kEnd;
  // The following three are offsets in `source_`.
  std::size_t token_begin_ = 0;
  std::size_t token_end_ = 0;
  std::size_t previous_token_end_ = 0;
};

inline Lexer::TokenKind Lexer::scan_token() {
  if (token_end_ == source_.size()) return TokenKind::kEnd;
  const char first_char = peek();
  if (is_digit(first_char) || (first_char == '.' && is_digit(peek(1)))) {
    while (is_digit(peek()) || peek() == '.') ++token_end_;
    if ((peek() == 'e' || peek() == 'E') && (peek(1) == '+' || peek(1) == '-')) token_end_ += 2;
    while (is_name_character(peek())) ++token_end_;
    return TokenKind::kNumber;
  }
  if (is_name_character(first_char)) {
    while (is_name_character(peek())) ++token_end_;
    return std::ranges::binary_search(kKeywords, token_text()) ? TokenKind::kKeyword
                                                               : TokenKind::kName;
  }
  if (try_skip_long_string()) return TokenKind::kString;
  ++token_end_;
  if (first_char == '"' || first_char == '\'') {
    while (token_end_ < source_.size() && peek() != first_char)
      token_end_ += peek() == '\\' ? 2 : 1;
    ++token_end_;
    return TokenKind::kString;
  }
  while (first_char == '.' && peek() == '.' && token_end_ < token_begin_ + 3) ++token_end_;
  return TokenKind::kSymbol;
}

// A recursive descent parser. It records the text edits needed to turn operators into calls.
class OperatorRewriter {
 public:
  explicit OperatorRewriter(std::string_view source) : source_(source), lexer_(source) {}
  // Returns the rewritten source, or nullopt if nothing was replaced.
  [[nodiscard]] std::optional<std::string> rewrite();

 private:
  using Kind = Lexer::TokenKind;
  // The text that an edit adds to the source. The first three kinds are parts of a call; kSemicolon
  // separates statements.
  enum class EditKind : std::uint8_t { kCallOpening, kComma, kCallClosing, kSemicolon };
  // A change to the source text, made to turn operators into calls.
  struct Edit {
    std::uint32_t offset;
    std::int32_t sort_order;  // sort order among edits at the same offset
    EditKind edit_kind;
    char operator_symbol;
  };

  // Parses statements or a list of expressions, including the closing bracket or `end`.
  void parse_until_closing_token() {
    enter_nesting_level();
    while (lexer_.token_kind() != Kind::kEnd && !accept_closing_token()) {
      if (accept_token("do") || accept_token("if") || accept_token("[")) {
        parse_until_closing_token();
      } else if (is_at_operand_start()) {
        parse_product();
        (void)accept_token("-");  // a binary minus must not be parsed as a unary one
      } else {
        lexer_.advance();
      }
    }
    --nesting_depth_;
  }
  // Parses factors that are joined by *, / or %.
  void parse_product() {
    const std::size_t left_operand_start = lexer_.token_begin();
    parse_factor();
    while (lexer_.token_equals("*") || lexer_.token_equals("/") || lexer_.token_equals("%")) {
      const std::size_t operator_offset = lexer_.token_begin();
      lexer_.advance();
      const std::size_t right_operand_start = lexer_.token_begin();
      parse_factor();
      const std::string_view right_operand =
          source_.substr(right_operand_start, lexer_.previous_token_end() - right_operand_start);
      if (source_[operator_offset] == '%' ||
          (source_[operator_offset] == '/' && !is_nonzero_literal(right_operand)))
        replace_operator_with_call(left_operand_start, operator_offset);
    }
    // If the expression now ends with an inserted call and the next statement begins with "(",
    // insert a semicolon. Otherwise Lua would join the two statements into a chained call, as in
    // f(a, b)(c).
    const bool ends_with_call =
        !edits_.empty() && edits_.back().offset == lexer_.previous_token_end();
    if (ends_with_call && lexer_.token_equals("("))
      add_edit(lexer_.previous_token_end(), EditKind::kSemicolon);
  }
  // Parses any unary operators, followed by an operand or a power.
  void parse_factor() {
    while (accept_token("-") || accept_token("not") || accept_token("#")) {
    }
    const std::size_t left_operand_start = lexer_.token_begin();
    parse_operand();
    const std::size_t operator_offset = lexer_.token_begin();
    if (!accept_token("^")) return;
    enter_nesting_level();
    parse_factor();
    --nesting_depth_;
    replace_operator_with_call(left_operand_start, operator_offset);
  }
  void parse_operand() {
    const bool can_be_called_or_indexed =
        lexer_.token_kind() == Kind::kName || lexer_.token_equals("(");
    accept_token("(") || accept_token("{") || accept_token("function") ? parse_until_closing_token()
                                                                       : lexer_.advance();
    while (can_be_called_or_indexed) {
      if (accept_token("(") || accept_token("[") || accept_token("{")) {
        parse_until_closing_token();
      } else if (accept_token(".") || accept_token(":") || lexer_.token_kind() == Kind::kString) {
        lexer_.advance();
      } else {
        return;
      }
    }
  }

  // Enters a nesting level. If the nesting is too deep, skips the remaining source. Lua rejects
  // such deep nesting anyway.
  void enter_nesting_level() {
    constexpr int kMaxNestingDepth = 250;
    if (++nesting_depth_ <= kMaxNestingDepth) return;
    while (lexer_.token_kind() != Kind::kEnd) lexer_.advance();
  }
  // Consumes the current token if it equals `text`, and returns true in that case.
  [[nodiscard]] bool accept_token(std::string_view text) {
    if (!lexer_.token_equals(text)) return false;
    lexer_.advance();
    return true;
  }
  [[nodiscard]] bool accept_closing_token() {
    return accept_token(")") || accept_token("]") || accept_token("}") || accept_token("end");
  }
  [[nodiscard]] bool is_at_operand_start() const {
    constexpr auto kOperandStartTokens = std::to_array<std::string_view>(
        {"(", "{", "-", "#", "...", "not", "nil", "true", "false", "function"});
    const bool is_symbol_or_keyword =
        lexer_.token_kind() == Kind::kSymbol || lexer_.token_kind() == Kind::kKeyword;
    return !is_symbol_or_keyword ||
           std::ranges::count(kOperandStartTokens, lexer_.token_text()) != 0;
  }
  // Returns whether `text` is a nonzero literal such as 1000. Dividing by it never creates a NaN.
  [[nodiscard]] static bool is_nonzero_literal(std::string_view text) {
    return text.size() < 20 && text.find_first_not_of("0123456789.") == text.npos &&
           text.find_first_of("123456789") != text.npos;
  }
  // Turns the operator at `operator_offset` into a call. The left operand starts at
  // `left_operand_start`, and the right operand ends with the previous token.
  void replace_operator_with_call(std::size_t left_operand_start, std::size_t operator_offset) {
    add_edit(left_operand_start, EditKind::kCallOpening, source_[operator_offset]);
    add_edit(operator_offset, EditKind::kComma);
    add_edit(lexer_.previous_token_end(), EditKind::kCallClosing);
  }
  // Records an edit of the source at offset `offset`. Several calls can begin at the same offset:
  // a % b % c becomes two nested calls that both begin at `a`. The parser finds the outer call
  // last, but that call must be written first. So kCallOpening edits sort in reverse order.
  void add_edit(std::size_t offset, EditKind edit_kind, char operator_symbol = 0) {
    const auto edit_index = static_cast<std::int32_t>(edits_.size());
    edits_.push_back({static_cast<std::uint32_t>(offset),
                      edit_kind == EditKind::kCallOpening ? -edit_index : edit_index, edit_kind,
                      operator_symbol});
  }

  std::string_view source_;
  Lexer lexer_;
  std::vector<Edit> edits_;
  int nesting_depth_ = 0;
};

inline std::optional<std::string> OperatorRewriter::rewrite() {
  parse_until_closing_token();
  if (edits_.empty()) return std::nullopt;
  std::ranges::sort(edits_, {},
                    [](const Edit& edit) { return std::pair(edit.offset, edit.sort_order); });
  std::string out;
  std::size_t first_uncopied_offset = 0;
  for (const Edit& edit : edits_) {
    out += source_.substr(first_uncopied_offset, edit.offset - first_uncopied_offset);
    // A comma replaces the operator, so skip the operator's character.
    first_uncopied_offset = edit.offset + (edit.edit_kind == EditKind::kComma ? 1 : 0);
    if (edit.edit_kind == EditKind::kCallOpening)
      out.append("((\"\")[\"").append(1, edit.operator_symbol).append("\"](");
    if (edit.edit_kind == EditKind::kComma) out += ',';
    if (edit.edit_kind == EditKind::kCallClosing) out += "))";
    if (edit.edit_kind == EditKind::kSemicolon) out += ';';
  }
  return out.append(source_.substr(first_uncopied_offset));
}

}  // namespace operator_calls

inline std::optional<std::string> rewrite_operators_as_calls(std::string_view source) {
  return operator_calls::OperatorRewriter(source).rewrite();
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_OPERATOR_CALLS_HPP
