// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets.hpp - budgets, eviction and event streams of databases (docs/budgets.md).
//
// The core stores the settings, keeps the sizes and enforces quotas, because every write takes part
// in that (format/database_rules.hpp, kv/budgets/).
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_BUDGETS_HPP
#define SESHAT_ADD_ONS_BUDGETS_HPP

#include <array>
#include <memory>

#include "seshat/add_on.hpp"
#include "seshat/add_ons/budgets/commands.hpp"
#include "seshat/add_ons/budgets/event_streams.hpp"
#include "seshat/add_ons/budgets/settings.hpp"
#include "seshat/add_ons/budgets/status.hpp"
#include "seshat/config/rules.hpp"
#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/budgets/evictor.hpp"
#endif

namespace seshat::budgets {

#ifdef SESHAT_SEPARATE_UNITS
std::unique_ptr<NodeAddOn> open_evictor(const NodeParts& node);
#endif

inline constexpr std::array kSettings = {config::define_optional_text<&Settings::initial_budgets>(
    "cluster.budgets", "budgets of a new cluster's databases, as in \"1=2gb:allkeys-lru\"")};

inline void check_settings(config::ConfigValidator& validator) {
  const Config& config = validator.config();
  const auto budgets = parse_budgets(config.section<Settings>().initial_budgets,
                                     static_cast<std::uint32_t>(config.client.databases));
  if (!budgets) validator.add_error("cluster.budgets", "", budgets.error().text);
}

}  // namespace seshat::budgets

namespace seshat::add_ons {

[[nodiscard]] inline AddOn budgets() {
  return {.name = "budgets",
          .key_commands = {budgets::kCommands},
          .settings = budgets::kSettings,
          .check_settings = &budgets::check_settings,
          .open_on_node = &budgets::open_evictor,
          .open_on_server = &make_part<budgets::Status>,
          .append_to_event_streams = &budgets::append_to_event_streams};
}

}  // namespace seshat::add_ons

#endif  // SESHAT_ADD_ONS_BUDGETS_HPP
