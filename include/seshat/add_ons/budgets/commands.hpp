// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/commands.hpp - SESHAT.BUDGET and SESHAT.EVENTS (docs/budgets.md).
//
// SET and DEL run in all shards as one transaction, like FLUSHALL. Only leaders propose INIT, COUNT
// and EVICT (add_ons/budgets/evictor.hpp). A proposal may be old when it is applied, so these check
// everything again.
//
// Threads: reads run on any thread; writes run where log entries are applied.
#ifndef SESHAT_ADD_ONS_BUDGETS_COMMANDS_HPP
#define SESHAT_ADD_ONS_BUDGETS_COMMANDS_HPP

#include <array>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/budgets/settings.hpp"
#include "seshat/add_ons/budgets/victims.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/transaction.hpp"

namespace seshat::budgets {

// Calls write_reply(rules) with the shard's rules.
inline Lookup answer_from_rules(const ReadCall& call, const auto& write_reply) {
  AppliedState state;
  const Lookup lookup = read_applied_state(call.rows, call.scratch.encoded_row, state);
  if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
  write_reply(state.rules);
  return Lookup::kFound;
}

// Lets a restore from the feed repeat a command that changes a rule.
inline void add_rule_to_feed(Keyspace& keyspace, Args command) {
  if (keyspace.feed() == nullptr) return;
  std::string note = "rule ";
  resp::append_command(note, command);
  keyspace.feed()->add_note(note);
}

// Replies to a command that has changed a rule.
inline void confirm_rule(WriteCall& call) {
  add_rule_to_feed(*call.keyspace, call.args);
  call.reply.simple_string("OK");
}

// ---- SESHAT.BUDGET ------------------------------------------------------------------------------

inline void set_budget(WriteCall& call) {
  const auto budget = parse_budget(call.args[2], call.args[3], call.args[4], call.database_count);
  if (!budget) return call.reply.error("ERR " + budget.error().text);
  if (call.is_validation_only()) return;
  const DatabaseBudget* old = find_by_database(call.keyspace->rules().budgets, budget->database);
  if (old != nullptr && old->policy == EvictionPolicy::kNoEviction && budget->policy != old->policy)
    return call.reply.error(
        "ERR this database has a quota, and would now lose keys. If you mean that, run "
        "SESHAT.BUDGET DEL first");
  call.keyspace->set_budget(*budget);
  call.keyspace->rules().has_chosen_budgets = true;
  confirm_rule(call);
}

// Implements DEL for both commands. `kList` is a member of DatabaseRules.
template <auto kList>
void delete_rule(WriteCall& call) {
  const Result<std::uint32_t> database = parse_database(call.args[2], kMaxDatabases);
  if (!database) return call.reply.error("ERR " + database.error().text);
  if (call.is_validation_only()) return;
  std::erase_if(call.keyspace->rules().*kList,
                [&](const auto& rule) { return rule.database == *database; });
  confirm_rule(call);
}

inline Lookup list_budgets(const ReadCall& call, resp::Writer& reply) {
  return answer_from_rules(call, [&](const DatabaseRules& rules) {
    reply.array(rules.budgets.size());
    for (const DatabaseBudget& budget : rules.budgets) {
      reply.array(3);
      reply.integer(budget.database);
      reply.integer(static_cast<std::int64_t>(budget.max_bytes));
      reply.bulk(name_of(budget.policy));
    }
  });
}

inline Lookup used_bytes(const ReadCall& call, resp::Writer& reply) {
  return answer_from_rules(call, [&](const DatabaseRules& rules) {
    const Result<std::uint32_t> database = parse_database(call.args[2], kMaxDatabases);
    const DatabaseBudget* budget = database ? find_by_database(rules.budgets, *database) : nullptr;
    if (budget == nullptr) return reply.error("ERR this database has no budget");
    reply.integer(static_cast<std::int64_t>(budget->size.bytes));
  });
}

// Implements INIT text: applies a value of cluster.budgets, unless budgets were ever chosen.
inline void initialize_budgets(WriteCall& call) {
  const auto budgets = parse_budgets(call.args[2], kMaxDatabases);
  if (!budgets) return call.reply.error("ERR " + budgets.error().text);
  if (call.is_validation_only()) return;
  if (!std::exchange(call.keyspace->rules().has_chosen_budgets, true)) {
    for (const DatabaseBudget& budget : *budgets) {
      call.keyspace->set_budget(budget);
      const std::string database = std::to_string(budget.database);
      const std::string size = std::to_string(budget.max_bytes);
      add_rule_to_feed(*call.keyspace,
                       std::to_array<std::string_view>(
                           {"seshat.budget", "set", database, size, name_of(budget.policy)}));
    }
  }
  call.reply.simple_string("OK");
}

// Adds the next keys of the selected database to its size.
inline void count_next_keys(Keyspace& keyspace, DatabaseBudget& budget) {
  // About a millisecond of work. A large collection ends the step, because measuring it takes long.
  constexpr std::uint64_t kMaxKeyCount = 2048;
  constexpr std::uint64_t kElementsPerCountedKey = 8;
  std::uint64_t key_count = 0;
  DataSize size;
  std::vector<std::string> keys_to_measure;
  const auto visit = [&](std::string_view key, const StoredValue& value) {
    if (const auto header = unmeasured_tree_header(value)) {
      keys_to_measure.emplace_back(key);
      key_count += 16 + header->root.count / kElementsPerCountedKey;
    } else {
      size.add(size_of_key(key, value));
    }
    return ++key_count < kMaxKeyCount;
  };
  const std::optional<std::uint64_t> next_position =
      KeyScan{budget.database, keyspace.database_storage_number(), budget.counted_position}.run(
          keyspace.read_only_rows(), visit);
  if (!next_position) return keyspace.mark_read_failed();
  for (const std::string& key : keys_to_measure) size.add(keyspace.measure_uncounted_key(key));
  budget.size.add(size);
  budget.counted_position = *next_position;
}

// Implements COUNT slots. `slots` is DatabaseBudget::slot_count.
inline void count_keys(WriteCall& call) {
  const auto slot_count = parse_number<std::uint32_t>(call.args[2]);
  if (!slot_count || *slot_count > kSlotCount) return call.reply.error("ERR syntax error");
  if (call.is_validation_only()) return;
  Keyspace& keyspace = *call.keyspace;
  if (keyspace.rows().budget().must_finish_quickly) return keyspace.rows().mark_over_budget();
  if (DatabaseBudget* budget = keyspace.database_budget()) {
    keyspace.rows().set_budget({Budget::kUnlimited});  // the step limits itself, and must not fail
    budget->slot_count = *slot_count;
    if (!budget->is_counted()) count_next_keys(keyspace, *budget);
  }
  call.reply.simple_string("OK");
}

// Implements EVICT key index [key index ...]. A key stays if an entry after `index` has changed it,
// unless the database has twice its size. Otherwise one busy collection could grow for ever.
inline void evict_keys(WriteCall& call) {
  if (call.args.size() % 2 != 0) return call.reply.error("ERR syntax error");
  if (call.is_validation_only()) return;
  Keyspace& keyspace = *call.keyspace;
  DatabaseBudget* budget = keyspace.database_budget();
  for (std::size_t i = 2; i < call.args.size(); i += 2) {
    if (budget == nullptr || budget->excess_bytes() == 0) break;
    const std::string_view key = call.args[i];
    const StoredValue* value = keyspace.get(key);
    if (value == nullptr) {
      (void)keyspace.remove_if_expired(key);
    } else if ((parse_number<std::uint64_t>(call.args[i + 1]) == value->mod_index.value ||
                budget->size.bytes / 2 > budget->limit_bytes()) &&
               is_evictable(keyspace.rules(), *budget, key, *value)) {
      (void)keyspace.erase(key);
      ++budget->evicted_key_count;
    }
  }
  call.reply.simple_string("OK");
}

inline std::string_view refuse_from_clients(const ReplicatedStore& /*store*/, Args /*args*/) {
  return "ERR only the cluster itself runs this command";
}

// ---- SESHAT.EVENTS ------------------------------------------------------------------------------

// Implements SET database key classes max-length.
inline void set_event_stream(WriteCall& call) {
  constexpr std::size_t kMaxKeyBytes = 256;  // each batch of log entries stores the name again
  constexpr KeyEventClasses kUnusedClasses =
      kKeyspaceEvents | kKeyeventEvents | kKeyMissEvents | kModuleEvents;
  const Result<std::uint32_t> database = parse_database(call.args[2], call.database_count);
  if (!database) return call.reply.error("ERR " + database.error().text);
  if (call.args[3].size() > kMaxKeyBytes)
    return call.reply.error("ERR the name of the stream may have at most 256 bytes");
  const KeyEventClasses classes =
      parse_key_event_classes(call.args[4]).value_or(0) & ~kUnusedClasses;
  // A word such as "ended" consists of valid letters, but is probably the name of the stream.
  const bool repeats_letter = std::ranges::any_of(call.args[4], [&](char letter) {
    return call.args[4].find(letter) != call.args[4].rfind(letter);
  });
  if (classes == 0 || repeats_letter)
    return call.reply.error(
        "ERR after the name of the stream, choose the events with the letters of "
        "notify-keyspace-events, such as x for expired "
        "keys and e for evicted ones");
  const std::int64_t max_length = resp::parse_integer(call.args[5]).value_or(0);
  if (max_length < 1) return call.reply.error("ERR the maximum length must be a positive integer");
  if (call.is_validation_only()) return;
  // The key may hold another type. Clients can cause that later, and a restore must repeat it.
  EventStream& stream = find_or_add_by_database(call.keyspace->rules().event_streams, *database);
  stream.key = call.args[3];
  stream.event_classes = classes;
  stream.max_length = static_cast<std::uint64_t>(max_length);
  confirm_rule(call);
}

inline std::string_view find_event_stream_refusal(const ReplicatedStore& store, Args args) {
  const RoutingTable& routing = store.routing_table();
  if (parse_number<std::uint32_t>(args[2]) != 0U || !routing.has_shard_map()) return {};
  if (!routing.is_database_sharded(0) && !has_pending_key_moves(routing.shard_map())) return {};
  return "ERR database 0 can't have an event stream while it is split over shards, or while keys "
         "move; use another database";
}

inline Lookup list_event_streams(const ReadCall& call, resp::Writer& reply) {
  return answer_from_rules(call, [&](const DatabaseRules& rules) {
    reply.array(rules.event_streams.size());
    for (const EventStream& stream : rules.event_streams) {
      reply.array(4);
      reply.integer(stream.database);
      reply.bulk(stream.key);
      reply.bulk(format_each_key_event_class(stream.event_classes));
      reply.integer(static_cast<std::int64_t>(stream.max_length));
    }
  });
}

// ---- The table ----------------------------------------------------------------------------------

inline constexpr std::uint32_t kFlags = kAdmin | kNoScript | kNoMulti;

// Completes the entries, which all belong to release 2.0.
template <std::size_t kCount>
consteval std::array<Command, kCount> of_release_2(std::array<Command, kCount> commands) {
  for (Command& command : commands) {
    command.group = "server";
    command.since = "2.0.0";
    command.min_cluster_version = ClusterVersion::k2_0;
    if (command.complexity.empty()) command.complexity = "O(1)";
  }
  return commands;
}

// clang-format off
inline constexpr auto kBudgetSubcommands = of_release_2(std::to_array<Command>({
    {.name = "seshat.budget|count", .write = &count_keys, .feed = kFeedByHandler, .arity = 3,
     .flags = kFlags | kWrite,
     .summary = "Internal: adds the next keys to the size of a database", .syntax = "slots",
     .find_refusal = &refuse_from_clients, .access_scope = AccessScope::kDatabase},
    {.name = "seshat.budget|del", .write = &delete_rule<&DatabaseRules::budgets>,
     .feed = kFeedByHandler, .arity = 3,
     .flags = kFlags | kWrite | kAllowedInImport,
     .summary = "Removes the budget of a database, and keeps its keys",
     .syntax = "db", .access_scope = AccessScope::kEverything},
    {.name = "seshat.budget|evict", .write = &evict_keys, .feed = kFeedResult, .arity = -4,
     .flags = kFlags | kWrite,
     .keys = {2, -1, 2, "RM delete"}, .complexity = "O(N) where N is the number of keys",
     .summary = "Internal: evicts the keys that the leader has chosen",
     .syntax = "(victim: key index) ...", .find_refusal = &refuse_from_clients},
    {.name = "seshat.budget|init", .write = &initialize_budgets, .feed = kFeedByHandler, .arity = 3,
     .flags = kFlags | kWrite,
     .summary = "Internal: applies the setting cluster.budgets once", .syntax = "budgets",
     .access_scope = AccessScope::kEverything},
    {.name = "seshat.budget|list", .read = &list_budgets, .arity = 2, .flags = kFlags,
     .summary = "Lists each budget with its database, its size in bytes and its policy",
     .access_scope = AccessScope::kEverything},
    {.name = "seshat.budget|set", .write = &set_budget, .feed = kFeedByHandler, .arity = 5,
     .flags = kFlags | kWrite,
     .summary = "Gives a database a budget, such as 2gb, and a policy for when it is full",
     .syntax = "db size policy", .access_scope = AccessScope::kEverything},
    {.name = "seshat.budget|used", .read = &used_bytes, .arity = 3, .flags = kFlags,
     .summary = "Returns how many bytes of its budget a database uses", .syntax = "db",
     .access_scope = AccessScope::kEverything, .reply_merge_policy = ReplyMergePolicy::kSum},
}));
inline constexpr auto kEventSubcommands = of_release_2(std::to_array<Command>({
    {.name = "seshat.events|del", .write = &delete_rule<&DatabaseRules::event_streams>,
     .feed = kFeedByHandler, .arity = 3,
     .flags = kFlags | kWrite | kAllowedInImport,
     .summary = "Stops appending the events of a database, and keeps the stream",
     .syntax = "db", .access_scope = AccessScope::kEverything},
    {.name = "seshat.events|list", .read = &list_event_streams, .arity = 2, .flags = kFlags,
     .summary = "Lists each event stream with its database, key, classes and maximum length",
     .access_scope = AccessScope::kEverything},
    {.name = "seshat.events|set", .write = &set_event_stream, .feed = kFeedByHandler, .arity = 6,
     .flags = kFlags | kWrite | kAllowedInImport,
     .summary = "Makes a database append its keyspace events to one of its streams",
     .syntax = "db stream classes maxlen", .find_refusal = &find_event_stream_refusal,
     .access_scope = AccessScope::kEverything},
}));
inline constexpr auto kCommands = of_release_2(std::to_array<Command>({
    {.name = "seshat.budget", .arity = -2, .complexity = "Depends on subcommand.",
     .summary = "A container for commands about the budgets of databases",
     .subcommands = kBudgetSubcommands},
    {.name = "seshat.events", .arity = -2, .complexity = "Depends on subcommand.",
     .summary = "A container for commands about the event streams of databases",
     .subcommands = kEventSubcommands},
}));
// clang-format on

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_COMMANDS_HPP
