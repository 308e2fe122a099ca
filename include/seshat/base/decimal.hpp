// SPDX-License-Identifier: Apache-2.0
// seshat/base/decimal.hpp - decimal numbers for INCRBYFLOAT: 0.1 + 0.2 is exactly 0.3.
//
// Redis computes with `long double` and prints 17 decimal places. The precision of that type
// depends on the machine, but all replicas must compute the same result. So this class stores an
// integer number of units of 10^-17. It falls back to `double` for very large numbers and for
// hexadecimal input.
//
// Threads: none inside. Needs: base/doubles.hpp.
#ifndef SESHAT_BASE_DECIMAL_HPP
#define SESHAT_BASE_DECIMAL_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <cstddef>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>

#include "seshat/base/doubles.hpp"

namespace seshat {

// A number for INCRBYFLOAT. Its arithmetic gives the same result on every machine.
class Decimal {
 public:
  // Estimated CPU cost of parsing one digit, in units of about a nanosecond (base/budget.hpp).
  static constexpr std::size_t kWorkPerDigit = 4;

  // Parses a number such as "3.25", "-1e3", ".5", "0x1p3" or "inf". Returns nullopt for anything
  // else, including NaN.
  [[nodiscard]] static std::optional<Decimal> parse(std::string_view text);
  // Returns `left` + `right`, or nullopt if the sum is not finite.
  friend std::optional<Decimal> checked_sum(const Decimal& left, const Decimal& right);
  // Returns whether the parsed value is wrong because of a huge exponent, as in 1e-9999999999.
  [[nodiscard]] bool has_exponent_overflow() const { return has_exponent_overflow_; }
  // Formats the number without an exponent and without trailing zeros.
  [[nodiscard]] std::string to_string() const;

 private:
  __extension__ using FixedPoint = __int128;  // a number in units of 10^-17

  static constexpr int kDecimalPlaces = 17;
  // Numbers below this magnitude are stored exactly. The sum of two of them fits in 128 bits.
  static constexpr double kFixedPointMagnitudeLimit = 1e20;

  // Returns `digits` times 10^exponent in units of 10^-17, or nullopt on overflow.
  [[nodiscard]] static std::optional<FixedPoint> to_fixed_point(std::string_view digits,
                                                                int exponent);

  bool has_fixed_point_value_ = true;  // false: only `double_value_` is valid
  FixedPoint fixed_point_value_ = 0;
  double double_value_ = 0;
  bool has_exponent_overflow_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

// Returns `digits` times 10^exponent in units of 10^-17, or nullopt on overflow. The result is
// rounded. `digits` may contain a decimal point.
inline std::optional<Decimal::FixedPoint> Decimal::to_fixed_point(std::string_view digits,
                                                                  int exponent) {
  FixedPoint fixed_point = 0;
  const std::size_t decimal_point_index = std::min(digits.find('.'), digits.size());
  // The next digit has the weight 10^(decimal_place - 1).
  int decimal_place = kDecimalPlaces + exponent + static_cast<int>(decimal_point_index);
  for (const char c : digits) {
    if (c == '.') continue;
    --decimal_place;
    const int digit = c - '0';
    if (decimal_place >= 0) {
      if (fixed_point > FixedPoint{1} << 120) return std::nullopt;
      fixed_point = fixed_point * 10 + digit;
    } else if (decimal_place == -1 && digit >= 5) {
      ++fixed_point;
    }
  }
  for (; decimal_place > 0; --decimal_place) {
    if (fixed_point > FixedPoint{1} << 120) return std::nullopt;
    fixed_point *= 10;
  }
  return fixed_point;
}

inline std::optional<Decimal> Decimal::parse(std::string_view text) {
  std::string_view unsigned_text = text;
  const bool is_negative = unsigned_text.starts_with('-');
  if (is_negative || unsigned_text.starts_with('+')) unsigned_text.remove_prefix(1);
  if (unsigned_text.empty() || unsigned_text.front() == '-' || unsigned_text.front() == '+')
    return std::nullopt;
  const bool is_hex = unsigned_text.starts_with("0x") || unsigned_text.starts_with("0X");
  if (is_hex) unsigned_text.remove_prefix(2);
  if (unsigned_text.empty() || unsigned_text.front() == '-') return std::nullopt;
  Decimal decimal;
  const auto [end, error] = read_double(unsigned_text, decimal.double_value_, is_hex);
  if (error == std::errc::invalid_argument || end != unsigned_text.data() + unsigned_text.size())
    return std::nullopt;
  if (error == std::errc::result_out_of_range) {
    const std::size_t exponent_marker_at = unsigned_text.find_first_of("eEpP");
    if (exponent_marker_at == unsigned_text.npos ||
        !unsigned_text.substr(exponent_marker_at + 1).starts_with('-'))
      return std::nullopt;
    decimal.double_value_ = 0;  // too small for a double
  }
  if (std::isnan(decimal.double_value_)) return std::nullopt;
  decimal.has_fixed_point_value_ = !is_hex && decimal.double_value_ < kFixedPointMagnitudeLimit;
  if (decimal.has_fixed_point_value_) {
    const std::size_t mantissa_end =
        std::min({unsigned_text.find('e'), unsigned_text.find('E'), unsigned_text.size()});
    int exponent = 0;
    if (mantissa_end < unsigned_text.size()) {
      std::string_view exponent_text = unsigned_text.substr(mantissa_end + 1);
      if (exponent_text.starts_with('+')) exponent_text.remove_prefix(1);
      decimal.has_exponent_overflow_ =
          std::from_chars(exponent_text.data(), exponent_text.data() + exponent_text.size(),
                          exponent)
              .ec != std::errc();
    }
    const bool has_huge_exponent = exponent < -400 || exponent > 400;
    if (has_huge_exponent && decimal.double_value_ != 0) decimal.has_exponent_overflow_ = true;
    const std::optional<FixedPoint> fixed_point =
        has_huge_exponent ? std::optional<FixedPoint>(0)
                          : to_fixed_point(unsigned_text.substr(0, mantissa_end), exponent);
    decimal.has_fixed_point_value_ = fixed_point.has_value();
    decimal.fixed_point_value_ = fixed_point.value_or(0);
  }
  if (is_negative) {
    decimal.fixed_point_value_ = -decimal.fixed_point_value_;
    decimal.double_value_ = -decimal.double_value_;
  }
  return decimal;
}

inline std::optional<Decimal> checked_sum(const Decimal& left, const Decimal& right) {
  Decimal total;
  total.double_value_ = left.double_value_ + right.double_value_;
  if (!std::isfinite(total.double_value_)) return std::nullopt;
  total.has_fixed_point_value_ = left.has_fixed_point_value_ && right.has_fixed_point_value_ &&
                                 std::abs(total.double_value_) < Decimal::kFixedPointMagnitudeLimit;
  if (total.has_fixed_point_value_)
    total.fixed_point_value_ = left.fixed_point_value_ + right.fixed_point_value_;
  return total;
}

inline std::string Decimal::to_string() const {
  if (!has_fixed_point_value_) {
    std::array<char, 512> buffer{};
    const auto [end, error] = std::to_chars(buffer.data(), buffer.data() + buffer.size(),
                                            double_value_, std::chars_format::fixed);
    return {buffer.data(), end};
  }
  FixedPoint remaining_digits = fixed_point_value_ < 0 ? -fixed_point_value_ : fixed_point_value_;
  std::string reversed_text;  // the output, built in reverse order
  for (int place = 0; place <= kDecimalPlaces || remaining_digits > 0;
       ++place, remaining_digits /= 10) {
    if (place == kDecimalPlaces) reversed_text += '.';
    reversed_text += static_cast<char>('0' + static_cast<int>(remaining_digits % 10));
  }
  const std::size_t first_nonzero_at = reversed_text.find_first_not_of('0');
  reversed_text.erase(
      0, reversed_text[first_nonzero_at] == '.' ? first_nonzero_at + 1 : first_nonzero_at);
  if (fixed_point_value_ < 0) reversed_text += '-';
  std::reverse(reversed_text.begin(), reversed_text.end());
  return reversed_text;
}

}  // namespace seshat

#endif  // SESHAT_BASE_DECIMAL_HPP
