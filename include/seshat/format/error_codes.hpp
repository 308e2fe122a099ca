// SPDX-License-Identifier: Apache-2.0
// seshat/format/error_codes.hpp - the errors on which a program of this project acts.
//
//   format_error(ErrorCode::kBusy, "the log is full") ──> "ERR busy: the log is full"
//   parse_error_code("ERR busy: the log is full")     ──> ErrorCode::kBusy
//
// An error travels as text, to clients and between releases. Its code is the beginning of that
// text, and must never change. The explanation after the code may change freely. Some codes have
// several words, because clients already rely on their first word being ERR.
//
// Threads: any.
#ifndef SESHAT_FORMAT_ERROR_CODES_HPP
#define SESHAT_FORMAT_ERROR_CODES_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <string>
#include <string_view>

namespace seshat {

enum class ErrorCode : std::uint8_t {
  kOther,
  kBusy,
  kClusterDown,
  kCommandTooLarge,
  kConflict,
  kInProgress,
  kLibraryNotFound,
  kLoading,
  kMoved,
  kNoQuorum,
  kOutcomeUnknown,
  kPartlyDone,
  kTimeout,
  kTryAgain,
};

namespace error_code_detail {

struct Spelling {
  ErrorCode code;
  std::string_view text;

  // Returns what stands between the code and an explanation.
  [[nodiscard]] constexpr std::string_view separator() const {
    return text.starts_with("ERR ") ? ": " : " ";
  }
};

inline constexpr auto kSpellings = std::to_array<Spelling>({
    {ErrorCode::kBusy, "ERR busy"},
    {ErrorCode::kClusterDown, "CLUSTERDOWN"},
    {ErrorCode::kCommandTooLarge, "ERR command too large"},
    {ErrorCode::kConflict, "CONFLICT"},
    {ErrorCode::kInProgress, "INPROGRESS"},
    {ErrorCode::kLibraryNotFound, "ERR Library not found"},
    {ErrorCode::kLoading, "LOADING"},
    {ErrorCode::kMoved, "MOVED"},
    {ErrorCode::kNoQuorum, "NOQUORUM"},
    {ErrorCode::kOutcomeUnknown, "ERR outcome unknown"},
    {ErrorCode::kPartlyDone, "ERR partly done"},
    {ErrorCode::kTimeout, "ERR timeout"},
    {ErrorCode::kTryAgain, "TRYAGAIN"},
    {ErrorCode::kOther, "ERR"},
});

}  // namespace error_code_detail

[[nodiscard]] inline std::string format_error(ErrorCode code, std::string_view explanation = {}) {
  using error_code_detail::Spelling;
  const Spelling& spelling =
      *std::ranges::find(error_code_detail::kSpellings, code, &Spelling::code);
  std::string text(spelling.text);
  if (!explanation.empty()) text.append(spelling.separator()).append(explanation);
  return text;
}

// Returns the code of an error text, which has no leading '-'.
[[nodiscard]] constexpr ErrorCode parse_error_code(std::string_view error) {
  for (const auto& spelling : error_code_detail::kSpellings) {
    if (!error.starts_with(spelling.text)) continue;
    const std::string_view rest = error.substr(spelling.text.size());
    if (rest.empty() || rest.starts_with(spelling.separator())) return spelling.code;
  }
  return ErrorCode::kOther;
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_ERROR_CODES_HPP
