// SPDX-License-Identifier: Apache-2.0
// seshat/base/result.hpp - a value, or the reason why there is none.
//
//   Result<Config> config = load(path);
//   if (!config) return report(config.error());     // what happened, where, what to do
//   use(*config);
//
// Use Result for failures of the outside world: disk, network, other nodes. A broken invariant ends
// the process instead.
//
// Threads: none inside. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_BASE_RESULT_HPP
#define SESHAT_BASE_RESULT_HPP

#include <optional>
#include <string>
#include <utility>
#include <variant>

namespace seshat {

// An explanation for the user: what happened, where (file, key, node), and what to do about it.
struct Error {
  std::string text;
};

// Either a value or an error. Use a custom error type `E` if callers must tell errors apart.
template <class T, class E = Error>
class [[nodiscard]] Result {
 public:
  Result(T value) : value_or_error_(std::move(value)) {}
  Result(E error) : value_or_error_(std::move(error)) {}

  [[nodiscard]] explicit operator bool() const {
    return std::holds_alternative<T>(value_or_error_);
  }
  [[nodiscard]] T& operator*() & { return std::get<T>(value_or_error_); }
  [[nodiscard]] const T& operator*() const& { return std::get<T>(value_or_error_); }
  [[nodiscard]] T&& operator*() && { return std::get<T>(std::move(value_or_error_)); }
  [[nodiscard]] T* operator->() { return &std::get<T>(value_or_error_); }
  [[nodiscard]] const T* operator->() const { return &std::get<T>(value_or_error_); }
  [[nodiscard]] const E& error() const { return std::get<E>(value_or_error_); }

 private:
  std::variant<T, E> value_or_error_;
};

// Success, or the reason for the failure.
template <class E>
class [[nodiscard]] Result<void, E> {
 public:
  Result() = default;
  Result(E error) : error_(std::move(error)) {}

  [[nodiscard]] explicit operator bool() const { return !error_.has_value(); }
  [[nodiscard]] const E& error() const { return error_.value(); }

 private:
  std::optional<E> error_;
};

}  // namespace seshat

#endif  // SESHAT_BASE_RESULT_HPP
