// SPDX-License-Identifier: Apache-2.0
// seshat/config/key_event_classes.hpp - parses notify-keyspace-events, in the format of Redis.
//
//   "KEA"    all classes of events, on both the __keyspace and the __keyevent channels
//   "Ex"     only expirations, on the channel __keyevent@0__:expired
//
// Threads: any. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_CONFIG_KEY_EVENT_CLASSES_HPP
#define SESHAT_CONFIG_KEY_EVENT_CLASSES_HPP

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

namespace seshat {

// A bit mask of KeyEventClass values.
using KeyEventClasses = std::uint32_t;

enum KeyEventClass : KeyEventClasses {
  kKeyspaceEvents = 1U << 0,  // K: the channel names the key, the message names the event
  kKeyeventEvents = 1U << 1,  // E: the channel names the event, the message names the key
  kGenericEvents = 1U << 2,
  kStringEvents = 1U << 3,
  kListEvents = 1U << 4,
  kSetEvents = 1U << 5,
  kHashEvents = 1U << 6,
  kSortedSetEvents = 1U << 7,
  kExpiredEvents = 1U << 8,
  kEvictedEvents = 1U << 9,
  kStreamEvents = 1U << 10,
  kKeyMissEvents = 1U << 11,  // unused: Seshat does not report key misses
  kModuleEvents = 1U << 12,   // unused: Seshat has no modules
  kNewKeyEvents = 1U << 13,
};

namespace key_event_detail {

inline constexpr std::array<std::pair<char, KeyEventClass>, 14> kClassLetters = {{
    {'g', kGenericEvents},
    {'$', kStringEvents},
    {'l', kListEvents},
    {'s', kSetEvents},
    {'h', kHashEvents},
    {'z', kSortedSetEvents},
    {'x', kExpiredEvents},
    {'e', kEvictedEvents},
    {'t', kStreamEvents},
    {'d', kModuleEvents},
    {'n', kNewKeyEvents},
    {'K', kKeyspaceEvents},
    {'E', kKeyeventEvents},
    {'m', kKeyMissEvents},
}};

// The event classes that the letter A stands for.
inline constexpr KeyEventClasses kClassesOfLetterA =
    kGenericEvents | kStringEvents | kListEvents | kSetEvents | kHashEvents | kSortedSetEvents |
    kExpiredEvents | kEvictedEvents | kStreamEvents | kModuleEvents;

}  // namespace key_event_detail

// Parses the letters of notify-keyspace-events. Returns nullopt if a letter is unknown.
[[nodiscard]] inline std::optional<KeyEventClasses> parse_key_event_classes(
    std::string_view letters) {
  KeyEventClasses classes = 0;
  for (const char letter : letters) {
    KeyEventClasses letter_classes = letter == 'A' ? key_event_detail::kClassesOfLetterA : 0;
    for (const auto& [class_letter, event_class] : key_event_detail::kClassLetters) {
      if (class_letter == letter) letter_classes = event_class;
    }
    if (letter_classes == 0) return std::nullopt;
    classes |= letter_classes;
  }
  return classes;
}

// Returns one letter for each of `classes`.
[[nodiscard]] inline std::string format_each_key_event_class(KeyEventClasses classes) {
  std::string letters;
  for (const auto& [letter, event_class] : key_event_detail::kClassLetters) {
    if ((classes & event_class) != 0) letters += letter;
  }
  return letters;
}

// Returns the letters for `classes`, in the order in which Redis shows them. As in Redis, "n" is
// omitted if the result contains "A".
[[nodiscard]] inline std::string format_key_event_classes(KeyEventClasses classes) {
  using key_event_detail::kClassesOfLetterA;
  if ((classes & kClassesOfLetterA) != kClassesOfLetterA)
    return format_each_key_event_class(classes);
  return "A" + format_each_key_event_class(classes & ~(kClassesOfLetterA | kNewKeyEvents));
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_KEY_EVENT_CLASSES_HPP
