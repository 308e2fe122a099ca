// SPDX-License-Identifier: Apache-2.0
// seshat/base/doubles.hpp - std::from_chars for doubles, even where the standard library lacks it.
//
// The library of macOS (libc++ before version 20) has std::from_chars only for integers.
//
// Threads: any.
#ifndef SESHAT_BASE_DOUBLES_HPP
#define SESHAT_BASE_DOUBLES_HPP

#include <locale.h>  // NOLINT(modernize-deprecated-headers): for newlocale()
#if __has_include(<xlocale.h>)
#include <xlocale.h>
#endif

#include <cerrno>
#include <charconv>
#include <cmath>
#include <cstddef>
#include <cstdlib>
#include <string>
#include <string_view>
#include <system_error>

namespace seshat {

// Implements read_double() with strtod(). The characters are checked first, because strtod()
// accepts more than std::from_chars: leading spaces, a plus sign and "0x".
[[nodiscard]] inline std::from_chars_result read_double_by_strtod(std::string_view text,
                                                                  double& number, bool is_hex) {
  static const locale_t kCLocale = ::newlocale(LC_ALL_MASK, "C", nullptr);
  const std::size_t sign_length = text.starts_with('-') ? 1 : 0;
  const std::string_view unsigned_text = text.substr(sign_length);
  const std::size_t number_start =
      unsigned_text.find_first_of(is_hex ? "iInN.0123456789abcdefABCDEF" : "iInN.0123456789");
  if (number_start != 0) return {text.data(), std::errc::invalid_argument};
  const bool is_inf_or_nan =
      std::string_view("iInN").find(unsigned_text.front()) != std::string_view::npos;
  const std::size_t number_length =
      unsigned_text.find_first_not_of(is_inf_or_nan ? "infatyINFATY"
                                      : is_hex      ? ".0123456789abcdefABCDEFpP+-"
                                                    : ".0123456789eE+-");
  const std::string hex_prefix = is_hex && !is_inf_or_nan ? "0x" : "";
  const std::string strtod_input = hex_prefix + std::string(unsigned_text.substr(0, number_length));
  char* end = nullptr;
  errno = 0;
  const double magnitude = ::strtod_l(strtod_input.c_str(), &end, kCLocale);
  const auto parsed_length = static_cast<std::size_t>(end - strtod_input.c_str());
  if (parsed_length <= hex_prefix.size()) return {text.data(), std::errc::invalid_argument};
  const char* const parsed_end = unsigned_text.data() + (parsed_length - hex_prefix.size());
  if (errno == ERANGE && (magnitude == 0 || std::isinf(magnitude))) {
    return {parsed_end, std::errc::result_out_of_range};
  }
  number = sign_length == 0 ? magnitude : -magnitude;
  return {parsed_end, std::errc()};
}

// Parses the number at the beginning of `text`, as std::from_chars does. With `is_hex`, the digits
// are hexadecimal, without "0x".
[[nodiscard]] inline std::from_chars_result read_double(std::string_view text, double& number,
                                                        bool is_hex = false) {
#ifdef __cpp_lib_to_chars
  return std::from_chars(text.data(), text.data() + text.size(), number,
                         is_hex ? std::chars_format::hex : std::chars_format::general);
#else
  return read_double_by_strtod(text, number, is_hex);
#endif
}

}  // namespace seshat

#endif  // SESHAT_BASE_DOUBLES_HPP
