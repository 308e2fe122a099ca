// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/settings.hpp - the setting cluster.budgets, and the words of a budget.
//
//   cluster.budgets = "1=2gb:allkeys-lru,2=500mb:noeviction"
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_BUDGETS_SETTINGS_HPP
#define SESHAT_ADD_ONS_BUDGETS_SETTINGS_HPP

#include <algorithm>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/client_limits.hpp"
#include "seshat/format/database_rules.hpp"
#include "seshat/format/databases.hpp"

namespace seshat::budgets {

struct Settings {
  std::string initial_budgets;
};

[[nodiscard]] inline Result<std::uint32_t> parse_database(std::string_view text,
                                                          std::uint32_t database_count) {
  const auto database = parse_number<std::uint32_t>(text);
  if (!database || *database >= database_count) return Error{"DB index is out of range"};
  return *database;
}

[[nodiscard]] inline Result<DatabaseBudget> parse_budget(std::string_view database_text,
                                                         std::string_view size_text,
                                                         std::string_view policy_text,
                                                         std::uint32_t database_count) {
  // A lower limit protects against a missing unit, which would evict a whole cache.
  constexpr std::uint64_t kMinBytes = 16'384;
  const Result<std::uint32_t> database = parse_database(database_text, database_count);
  if (!database) return database.error();
  const std::optional<std::uint64_t> max_bytes = parse_memory_size(size_text);
  if (!max_bytes) return Error{"the size must be a whole number with kb, mb or gb, such as 1500mb"};
  if (*max_bytes < kMinBytes)
    return Error{"the size must be at least 16kb; write it as 500mb or 2gb"};
  const auto name = std::ranges::find(kEvictionPolicyNames, to_lower(policy_text));
  if (name == kEvictionPolicyNames.end())
    return Error{"the policy must be allkeys-lru, volatile-lru or noeviction"};
  return DatabaseBudget{*database, *max_bytes,
                        static_cast<EvictionPolicy>(name - kEvictionPolicyNames.begin())};
}

// Parses cluster.budgets. The result is sorted by database.
[[nodiscard]] inline Result<std::vector<DatabaseBudget>> parse_budgets(
    std::string_view text, std::uint32_t database_count) {
  std::vector<DatabaseBudget> budgets;
  for (const std::string_view item : split(text, ", ")) {
    const auto words = split(item, "=:");
    const std::string prefix = "'" + std::string(item) + "': ";
    if (words.size() != 3)
      return Error{prefix + "write DATABASE=SIZE:POLICY, as in 1=2gb:allkeys-lru"};
    const Result<DatabaseBudget> budget =
        parse_budget(words[0], words[1], words[2], database_count);
    if (!budget) return Error{prefix + budget.error().text};
    if (find_by_database(budgets, budget->database) != nullptr)
      return Error{prefix + "this database has two budgets"};
    find_or_add_by_database(budgets, budget->database) = *budget;
  }
  return budgets;
}

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_SETTINGS_HPP
