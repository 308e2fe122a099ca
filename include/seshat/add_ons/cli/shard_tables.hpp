// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/shard_tables.hpp - the output of `seshat shards`, and that of `seshat status` for a
// cluster with many shards.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_CLI_SHARD_TABLES_HPP
#define SESHAT_ADD_ONS_CLI_SHARD_TABLES_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/format/records.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

namespace detail {

// Formats the list of integers in one field of `row`, as in "1,2,3". A list longer than
// `max_shown_count` is abbreviated, as in "1,13,25,...,1021".
inline std::string format_integer_list(const resp::Value& row, std::string_view field_name,
                                       std::size_t max_shown_count) {
  const resp::Value* list = find_field(row, field_name);
  std::string text;
  for (std::size_t i = 0; list != nullptr && i < list->elements.size(); ++i) {
    if (i + 1 >= max_shown_count && i + 1 < list->elements.size()) {
      if (i + 1 == max_shown_count) text += ",...";
    } else {
      text += (i == 0 ? "" : ",") + std::to_string(list->elements[i].integer);
    }
  }
  return text;
}

// Formats a shard's first four slot ranges, as in "0-99,200-299". Only --json shows all ranges.
inline std::string format_slot_ranges(const resp::Value& shard) {
  constexpr std::size_t kMaxRangeBoundsShown = 8;
  const resp::Value* range_bounds = find_field(shard, "slots");
  std::string text;
  for (std::size_t i = 0; range_bounds != nullptr && i < range_bounds->elements.size(); ++i) {
    if (i == kMaxRangeBoundsShown) return text + ",...";
    text += (i == 0       ? ""
             : i % 2 == 0 ? ","
                          : "-") +
            std::to_string(range_bounds->elements[i].integer);
  }
  return text;
}

inline bool is_shard_row(const resp::Value& row) { return field_as_text(row, "kind") == "shard"; }

}  // namespace detail

// Formats the reply of SESHAT.SHARDS as a table.
[[nodiscard]] inline std::string format_shards_table(const resp::Value& shards_reply) {
  using detail::field_as_text;
  Table table({{"SHARD", Align::kRight},
               {"SLOTS"},
               {"DATABASES"},
               {"LEADER", Align::kRight},
               {"PREFERRED", Align::kRight},
               {"REPLICAS"},
               {"KEYS", Align::kRight},
               {"SIZE", Align::kRight},
               {"WRITES/S", Align::kRight}});
  for (const resp::Value& shard : shards_reply.elements) {
    const auto number_field_or_zero = [&](const char* field_name) {
      return detail::field_as_number(shard, field_name).value_or(0);
    };
    std::string replicas = detail::format_integer_list(shard, "replicas", 9);
    const std::string wanted_replicas = detail::format_integer_list(shard, "wanted-replicas", 9);
    if (wanted_replicas != replicas) replicas += "->" + wanted_replicas;
    const bool has_stats = detail::field_as_number(shard, "keys").has_value();
    table.add_row({field_as_text(shard, "shard"), detail::format_slot_ranges(shard),
                   detail::format_integer_list(shard, "databases", 4),
                   field_as_text(shard, "leader"), field_as_text(shard, "preferred-leader"),
                   replicas, has_stats ? format_with_commas(number_field_or_zero("keys")) : "-",
                   has_stats ? format_byte_size(number_field_or_zero("bytes")) : "-",
                   has_stats ? format_with_commas(number_field_or_zero("writes-per-sec")) : "-"});
  }
  return table.text();
}

// Returns whether a reply of SESHAT.STATUS comes from a cluster with many shards.
[[nodiscard]] inline bool has_multiple_shards(const resp::Value& status_reply) {
  return std::ranges::any_of(status_reply.elements, detail::is_shard_row);
}

// Formats the reply of SESHAT.STATUS as a table with one line per node. Each line shows the totals
// of that node's shards.
[[nodiscard]] inline std::string format_nodes_table(const resp::Value& status_reply) {
  struct NodeTotals {
    std::string address;
    std::string state;
    std::uint64_t shard_count = 0;
    std::uint64_t led_shard_count = 0;
    // Committed log entries that the node has not applied yet.
    std::uint64_t unapplied_entry_count = 0;
    std::uint64_t log_bytes = 0;
  };
  std::map<std::uint64_t, NodeTotals> totals_by_node;
  std::map<std::uint64_t, bool> has_leader_by_shard;
  for (const resp::Value& row : status_reply.elements) {
    NodeTotals& totals = totals_by_node[detail::field_as_number(row, "node").value_or(0)];
    totals.address = detail::field_as_text(row, "address");
    if (totals.state != "restoring" && totals.state != "two-histories")
      totals.state = detail::field_as_text(row, "state");
    if (!detail::is_shard_row(row)) continue;
    ++totals.shard_count;
    const bool is_leader = detail::field_as_text(row, "role") == "leader";
    totals.led_shard_count += is_leader ? 1 : 0;
    has_leader_by_shard[*detail::field_as_number(row, "group")] |= is_leader;
    totals.unapplied_entry_count += detail::field_as_number(row, "lag").value_or(0);
    totals.log_bytes += detail::field_as_number(row, "log-bytes").value_or(0);
  }
  Table table({{"NODE", Align::kRight},
               {"ADDRESS"},
               {"SHARDS", Align::kRight},
               {"LEADS", Align::kRight},
               {"LAG", Align::kRight},
               {"LOG-SIZE", Align::kRight},
               {"STATE"}});
  for (const auto& [id, totals] : totals_by_node) {
    table.add_row({std::to_string(id), totals.address, std::to_string(totals.shard_count),
                   std::to_string(totals.led_shard_count),
                   std::to_string(totals.unapplied_entry_count), format_byte_size(totals.log_bytes),
                   totals.state});
  }
  std::string leaderless_shards_text;
  for (const auto& [shard, has_leader] : has_leader_by_shard) {
    if (!has_leader) leaderless_shards_text += " " + std::to_string(shard);
  }
  return table.text() + (leaderless_shards_text.empty()
                             ? ""
                             : "Shards without a leader:" + leaderless_shards_text + "\n");
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_SHARD_TABLES_HPP
