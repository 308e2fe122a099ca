// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/status.hpp - shows budgets and event streams in INFO and in the metrics.
//
// Like INFO keyspace, a node sums up the shards of which it has a replica.
//
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_BUDGETS_STATUS_HPP
#define SESHAT_ADD_ONS_BUDGETS_STATUS_HPP

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/server/add_on.hpp"

namespace seshat::budgets {

class Status final : public ServerAddOn {
 public:
  explicit Status(ServerParts& server) : server_(server) {}

  void append_info(std::string_view section, std::string& out) const override {
    if (section != "stats" && section != "memory") return;
    const DatabaseRules rules = sum_of_local_shards();
    std::uint64_t evicted_key_count = 0;
    for (const DatabaseBudget& budget : rules.budgets)
      evicted_key_count += budget.evicted_key_count;
    if (section == "stats") return node_info::append_field(out, "evicted_keys", evicted_key_count);
    for (const DatabaseBudget& budget : rules.budgets) {
      node_info::append_field(out, "budget_db" + std::to_string(budget.database),
                              "max_bytes=" + std::to_string(budget.max_bytes) +
                                  ",policy=" + std::string(name_of(budget.policy)) +
                                  ",used_bytes=" + std::to_string(budget.size.bytes) +
                                  ",counting=" + (budget.is_counted() ? "0" : "1") +
                                  ",evicted_keys=" + std::to_string(budget.evicted_key_count) +
                                  ",refusals=" + std::to_string(refusal_count(budget.database)));
    }
    for (const EventStream& stream : rules.event_streams)
      node_info::append_field(out, "events_db" + std::to_string(stream.database),
                              "max_length=" + std::to_string(stream.max_length) +
                                  ",lost_events=" + std::to_string(stream.lost_event_count));
  }

  void append_metrics(std::vector<Metric>& out) const override {
    const DatabaseRules rules = sum_of_local_shards();
    const auto append = [&](const auto& list, Metric metric, const auto& value_of) {
      for (const auto& element : list) {
        metric.value = value_of(element);
        metric.database = element.database;
        out.push_back(metric);
      }
    };
    append(rules.budgets, {"seshat_budget_bytes", "gauge", "The budget of the database"},
           [](const auto& budget) { return budget.max_bytes; });
    append(rules.budgets,
           {"seshat_budget_used_bytes", "gauge", "The size of its keys in this node's shards"},
           [](const auto& budget) { return budget.size.bytes; });
    append(rules.budgets,
           {"seshat_evicted_keys_total", "counter", "Keys that this node's shards have evicted"},
           [](const auto& budget) { return budget.evicted_key_count; });
    append(rules.budgets,
           {"seshat_quota_refusals_total", "counter",
            "Requests of this node's clients that a full quota has refused"},
           [this](const auto& budget) { return refusal_count(budget.database); });
    append(rules.event_streams,
           {"seshat_lost_events_total", "counter",
            "Events that left the database's event stream before they were acknowledged"},
           [](const auto& stream) { return stream.lost_event_count; });
  }

 private:
  [[nodiscard]] std::uint64_t refusal_count(std::uint32_t database) const {
    const auto& counts = server_.control.stats.quota_refusals_by_database;
    return counts.contains(database) ? counts.at(database) : 0;
  }
  [[nodiscard]] DatabaseRules sum_of_local_shards() const {
    if (server_.node == nullptr) return {};
    ReplicatedStore& store = server_.node->store();
    DatabaseRules sum = store.live_shard(kFirstDataGroup).latest_rules();
    for (const GroupId shard : store.routing_table().shards()) {
      if (shard == kFirstDataGroup || store.replica_generation(shard) == 0) continue;
      const DatabaseRules rules = store.live_shard(shard).latest_rules();
      for (DatabaseBudget& total : sum.budgets) {
        const DatabaseBudget* budget = find_by_database(rules.budgets, total.database);
        if (budget == nullptr) continue;
        total.size.add(budget->size);
        total.evicted_key_count += budget->evicted_key_count;
        total.counted_position = std::min(total.counted_position, budget->counted_position);
      }
      for (EventStream& total : sum.event_streams) {
        if (const EventStream* stream = find_by_database(rules.event_streams, total.database))
          total.lost_event_count += stream->lost_event_count;
      }
    }
    return sum;
  }

  const ServerParts& server_;
};

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_STATUS_HPP
