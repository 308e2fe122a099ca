// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/vm_tables.hpp - the cost of table operations that need more than one lookup.
//
//   #t                 searches for the end of the list, with many lookups
//   t.x, t + 1, t()    may look up a metamethod, and then the key in up to 100 other tables
//   t[k] = v           rehashes all keys if the table is full
//
// The functions here compute these costs, so that the script can be charged for them. A script can
// make each operation slow by choosing keys that collide. Seshat can't use the usual defense, a
// random hash seed, because that would make the order of pairs() differ between nodes. Nothing here
// modifies Lua's structures.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_VM_TABLES_HPP
#define SESHAT_ADD_ONS_SCRIPT_VM_TABLES_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <lua.hpp>
#include <vector>

#include "seshat/add_ons/script/vm.hpp"

namespace seshat::script::vm {

// A script is not charged for searching hash chains up to this length.
inline constexpr std::size_t kMaxUnchargedChainLength = 16;
// Lua follows __index and __newindex through this many tables.
inline constexpr int kMaxMetatableChainLength = 100;

[[nodiscard]] inline const Table* as_table(const Value& value) {
  return value.type == LUA_TTABLE ? reinterpret_cast<const Table*>(value.object) : nullptr;
}

// Simulates Lua's table lookups, and adds up the extra cost caused by long hash chains.
class LookupCostCounter {
 public:
  explicit LookupCostCounter(lua_State* lua)
      : global_state_(*reinterpret_cast<const Thread*>(lua)->global_state) {}

  // Returns the cost of the lookups so far, in steps (Lua instructions).
  [[nodiscard]] std::uint64_t steps() const { return steps_; }

  // Returns whether table[index] is not nil, and adds the cost of that lookup.
  bool probe_integer_key(const Table& table, std::int64_t index) {
    if (index >= 1 && index <= table.array_size) return table.array[index - 1].type != LUA_TNIL;
    return find_table_value(table, {{.number = static_cast<double>(index)}, LUA_TNUMBER}) !=
           nullptr;
  }
  // Adds the cost of Lua's length operator (`#table`) to `steps_`. Searches for the last element in
  // the same way as Lua does.
  void add_length_operator_cost(const Table& table) {
    std::int64_t non_nil_index = table.array_size;
    // If the array part ends with nil, Lua searches only the array part, without any hash lookup.
    if (non_nil_index > 0 && !probe_integer_key(table, non_nil_index)) return;
    std::int64_t nil_index = non_nil_index + 1;
    for (; probe_integer_key(table, nil_index); nil_index *= 2) {
      non_nil_index = nil_index;
      if (2 * nil_index <= std::numeric_limits<int>::max()) continue;
      for (std::int64_t i = 1; probe_integer_key(table, i); ++i) ++steps_;
      return;
    }
    while (nil_index - non_nil_index > 1) {
      const std::int64_t middle_index = (non_nil_index + nil_index) / 2;
      (probe_integer_key(table, middle_index) ? non_nil_index : nil_index) = middle_index;
    }
  }
  // Adds the cost of looking up every metamethod of `value`.
  void add_metamethod_lookup_cost(const Value& value) {
    for (const GcHeader* metamethod_name : global_state_.metamethod_names)
      (void)find_metamethod(value, metamethod_name);
  }
  // Calls visit(table) for each table in the __index chain that starts at `value`. If
  // `is_assignment` is set, follows __newindex instead.
  template <class Visit>
  void for_each_table_in_index_chain(const Value& value, bool is_assignment, Visit visit) {
    const Value* current_value = &value;
    for (int i = 0; i < kMaxMetatableChainLength && current_value != nullptr; ++i) {
      if (const Table* table = as_table(*current_value)) visit(*table);
      if (current_value->type == LUA_TFUNCTION) return;
      current_value =
          find_metamethod(*current_value, global_state_.metamethod_names[is_assignment ? 1 : 0]);
    }
  }
  // Adds the cost of looking up `key` along the __index chain of `value`. If `is_assignment` is
  // set, follows __newindex instead.
  void add_index_chain_cost(const Value& value, const Value& key, bool is_assignment) {
    constexpr std::uint64_t kStepsPerTable = 4;
    int visited_table_count = 0;
    for_each_table_in_index_chain(value, is_assignment, [&](const Table& table) {
      if (visited_table_count++ == 0 && value.type == LUA_TTABLE) return;
      steps_ += kStepsPerTable;
      add_hash_chain_cost(key_chain_length(table, key));
    });
  }

 private:
  // Adds the cost of searching a hash chain of `chain_length` keys. Short chains are free.
  void add_hash_chain_cost(std::size_t chain_length) {
    steps_ += chain_length > kMaxUnchargedChainLength ? chain_length : 0;
  }
  // Returns table[key], or null if the value is nil. `key` must be a string or a nonzero number.
  const Value* find_table_value(const Table& table, const Value& key) {
    const HashNode* node =
        table.hash_nodes + bucket_of(key, std::size_t{1} << table.header.log2_hash_node_count);
    std::size_t chain_length = 0;
    for (; node != nullptr && !(node->key.type == key.type && node->key.raw_bits == key.raw_bits);
         ++chain_length) {
      node = node->next;
    }
    add_hash_chain_cost(chain_length);
    return node != nullptr && node->value.type != LUA_TNIL ? &node->value : nullptr;
  }
  const Value* find_metamethod(const Value& value, const GcHeader* metamethod_name) {
    if (value.type != LUA_TTABLE && value.type != LUA_TSTRING) return nullptr;
    const void* const metatable = value.type == LUA_TTABLE ? as_table(value)->metatable
                                                           : global_state_.metatables[LUA_TSTRING];
    if (metatable == nullptr) return nullptr;
    return find_table_value(*static_cast<const Table*>(metatable),
                            {{.object = metamethod_name}, LUA_TSTRING});
  }

  const GlobalState& global_state_;
  // The cost counted so far, in simple Lua instructions.
  std::uint64_t steps_ = 0;
};

// Returns what the current instruction costs for metatable lookups and for the length operator.
// Only the instruction hook may call this function.
[[nodiscard]] inline std::uint64_t metatable_and_length_steps(lua_State* lua) {
  const Frame frame(lua);
  const Instruction instruction = frame.current_instruction();
  const unsigned opcode = instruction.opcode();
  LookupCostCounter cost_counter(lua);
  const auto add_metamethod_cost_if_table = [&](const Value& value) {
    if (value.type == LUA_TTABLE) cost_counter.add_metamethod_lookup_cost(value);
  };
  if (opcode == kGetTable || opcode == kLoadMethod) {
    cost_counter.add_index_chain_cost(frame.register_value(instruction.operand_b()),
                                      frame.register_or_constant(instruction.operand_c()), false);
  } else if (opcode == kSetTable) {
    cost_counter.add_index_chain_cost(frame.register_value(instruction.operand_a()),
                                      frame.register_or_constant(instruction.operand_b()), true);
  } else if (opcode == kGetGlobal || opcode == kSetGlobal) {
    cost_counter.add_index_chain_cost(
        frame.globals_as_value(), frame.constant(instruction.operand_bx()), opcode == kSetGlobal);
  } else if (opcode == kLength) {
    if (const Table* table = as_table(frame.register_value(instruction.operand_b())))
      cost_counter.add_length_operator_cost(*table);
  } else if (opcode == kCall || opcode == kTailCall) {
    add_metamethod_cost_if_table(frame.register_value(instruction.operand_a()));
  } else if ((opcode >= kAdd && opcode <= kUnaryMinus) || opcode == kConcat ||
             (opcode >= kEqual && opcode <= kLessOrEqual)) {
    add_metamethod_cost_if_table(frame.register_or_constant(instruction.operand_b()));
    if (opcode != kUnaryMinus)
      add_metamethod_cost_if_table(frame.register_or_constant(instruction.operand_c()));
  }
  return cost_counter.steps();
}

// ---- Tables that grow ---------------------------------------------------------------------------

// Returns the table that Lua is rehashing right now, or null. During a rehash, a table's
// `last_free_node` points below the first hash node.
[[nodiscard]] inline const Table* table_being_rehashed(lua_State* lua) {
  const Table* rehashed_table = nullptr;
  const auto record_if_rehashing = [&](const Table& table) {
    if (table.last_free_node < static_cast<const void*>(table.hash_nodes)) rehashed_table = &table;
  };
  const Frame frame(lua);
  if (!frame.has_current_instruction()) {
    // A C function or Lua's compiler is filling the table. Look for it near the top of the stack.
    constexpr std::ptrdiff_t kMaxStackSlotsToSearch = 8;
    const Thread& thread = *reinterpret_cast<const Thread*>(lua);
    for (std::ptrdiff_t i = 1; i <= std::min(kMaxStackSlotsToSearch, thread.top - thread.base);
         ++i) {
      if (const Table* table = as_table(thread.top[-i])) record_if_rehashing(*table);
    }
  } else if (frame.current_instruction().opcode() == kSetTable) {
    LookupCostCounter(lua).for_each_table_in_index_chain(
        frame.register_value(frame.current_instruction().operand_a()), true, record_if_rehashing);
  } else if (frame.current_instruction().opcode() == kSetGlobal) {
    LookupCostCounter(lua).for_each_table_in_index_chain(frame.globals_as_value(), true,
                                                         record_if_rehashing);
  }
  return rehashed_table;
}

// Returns the cost of the hash collisions that occur when `table` is resized to `bucket_count`
// buckets. Keys that are well spread now may all collide at the new size.
[[nodiscard]] inline std::uint64_t steps_to_rehash(const Table& table, std::size_t bucket_count) {
  std::vector<std::uint32_t> chain_lengths(bucket_count);
  std::uint64_t steps = 0;
  for (std::size_t i = 0; i < std::size_t{1} << table.header.log2_hash_node_count; ++i) {
    const HashNode& node = table.hash_nodes[i];
    if (node.value.type == LUA_TNIL) continue;
    const double numeric_key = node.key.type == LUA_TNUMBER ? node.key.number : 0;
    const bool moves_to_array_part = numeric_key >= 1 && numeric_key <= table.array_size &&
                                     numeric_key == static_cast<int>(numeric_key);
    if (moves_to_array_part) continue;
    const std::uint32_t chain_length = ++chain_lengths[bucket_of(node.key, bucket_count)];
    steps += chain_length > kMaxUnchargedChainLength ? chain_length : 0;
  }
  return steps;
}

}  // namespace seshat::script::vm

#endif  // SESHAT_ADD_ONS_SCRIPT_VM_TABLES_HPP
