// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/vm.hpp - the internal structures of Lua 5.1. Only string_table.hpp changes them.
//
// This header mirrors parts of lobject.h, lstate.h and lopcodes.h. The mirrored structures reveal
// the current instruction and hash collisions, which Lua's API hides. Seshat needs both to charge a
// script for slow operations. Without those charges, a script could run for hours and not reach its
// work limit. The structures will not change, because 5.1.5 is the last release of Lua 5.1. Before
// any script runs, is_lua_layout_supported() in vm_costs.hpp checks the structures against the
// linked library.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_VM_HPP
#define SESHAT_ADD_ONS_SCRIPT_VM_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <lua.hpp>
#include <string_view>

namespace seshat::script::vm {

// The first fields of every garbage-collected Lua object.
struct GcHeader {
  GcHeader* next;
  std::uint8_t type;
  std::uint8_t gc_mark_bits;
  std::uint8_t flags;
  std::uint8_t log2_hash_node_count;  // valid only if the object is a table
};
// A Lua value with its type tag (Lua's TValue).
struct Value {
  union {
    const GcHeader* object;
    double number;
    int boolean;
    std::uint64_t raw_bits;
  };
  int type;
};
struct String {
  String* next;
  std::uint8_t type;
  std::uint8_t gc_mark_bits;
  // Nonzero if the string is a reserved word of Lua.
  std::uint8_t reserved_word_id;
  std::uint32_t hash;
  std::size_t size;
};
// One key-value pair in the hash part of a Lua table.
struct HashNode {
  Value value;
  Value key;  // Lua's TKey, without its `next` pointer
  const HashNode* next;
};
struct Table {
  GcHeader header;
  const void* metatable;
  const Value* array;
  const HashNode* hash_nodes;
  const void* last_free_node;
  const void* gray_list;
  // The size of the table's array part (`sizearray` in Lua's source).
  int array_size;
};
struct UserData {
  GcHeader* next;
  std::uint8_t type;
  std::uint8_t gc_mark_bits;
  const Table* metatable;
  const Table* environment;
  std::size_t size;
};
// The first fields of Lua's Proto: the compiled code of a function.
struct FunctionPrototype {
  GcHeader header;
  const Value* constants;
  const std::uint32_t* code;
};
// The first fields of Lua's LClosure: a function written in Lua.
struct Closure {
  GcHeader header;
  void* gray_list;
  const Table* environment;
  const FunctionPrototype* prototype;
};
// The first fields of Lua's CallInfo: one frame of the call stack.
struct CallInfo {
  const Value* base;
  const Value* function;
};
// The first fields of Lua's global_State, which all coroutines share.
struct GlobalState {
  String** string_buckets;  // hash table of all interned strings
  std::uint32_t string_count;
  int string_bucket_count;
  lua_Alloc allocate;
  void* allocator_user_data;
  // The garbage collector's current "white" color: the mark of objects not yet reached.
  std::uint8_t current_white_mark;
  std::uint8_t gc_phase;
  std::uint64_t skipped_fields[17];
  GcHeader* main_thread;
  std::uint64_t open_upvalue_list_head[5];
  const Table* metatables[9];            // indexed by Lua type
  const GcHeader* metamethod_names[17];  // __index, __newindex, ...
};
// The first fields of lua_State: one coroutine.
struct Thread {
  GcHeader header;
  const Value* top;
  const Value* base;
  // The interpreter state that all coroutines share.
  GlobalState* global_state;
  const CallInfo* current_call;
  const std::uint32_t* next_instruction;
};
static_assert(sizeof(void*) == 8 && sizeof(GcHeader) == 16 && sizeof(Value) == 16);
static_assert(sizeof(String) == 24 && sizeof(HashNode) == 40 && offsetof(Table, array_size) == 56);
static_assert(offsetof(GlobalState, metatables) == 224);

enum Opcode : std::uint8_t {
  kGetGlobal = 5,
  kGetTable = 6,
  kSetGlobal = 7,
  kSetTable = 9,
  kLoadMethod = 11,
  kAdd = 12,
  kPower = 17,
  kUnaryMinus = 18,
  kLength = 20,
  kConcat = 21,
  kEqual = 23,
  kLess = 24,
  kLessOrEqual = 25,
  kCall = 28,
  kTailCall = 29,
  kReturn = 30,
  kForPrepare = 32,
  kGenericForLoop = 33,
  kSetList = 34,
  kVarArg = 37,
};

// One Lua bytecode instruction, with its operands.
struct Instruction {
  std::uint32_t encoded_bits;
  [[nodiscard]] unsigned opcode() const { return encoded_bits & 0x3f; }
  // The operand fields A, B and C, as named in Lua's lopcodes.h.
  [[nodiscard]] unsigned operand_a() const { return encoded_bits >> 6 & 0xff; }
  [[nodiscard]] unsigned operand_b() const { return encoded_bits >> 23; }
  [[nodiscard]] unsigned operand_c() const { return encoded_bits >> 14 & 0x1ff; }
  // Returns the instruction's operand Bx, which spans the bits of B and C.
  [[nodiscard]] unsigned operand_bx() const { return encoded_bits >> 14; }
};

// A view of the call frame of the running Lua function, for use in Lua's debug hooks.
class Frame {
 public:
  explicit Frame(lua_State* lua) : thread_(*reinterpret_cast<const Thread*>(lua)) {}

  // Returns whether the running function is written in Lua and has reached its first instruction.
  // Inside the instruction hook, the result is always true.
  [[nodiscard]] bool has_current_instruction() const {
    const Value& function = *thread_.current_call->function;
    const bool is_lua_function = function.type == LUA_TFUNCTION && function.object->flags == 0;
    return is_lua_function && thread_.next_instruction != closure().prototype->code;
  }
  [[nodiscard]] Instruction current_instruction() const { return {thread_.next_instruction[-1]}; }
  // Returns the instruction that precedes the current one in the bytecode. That instruction has
  // usually just run. At the start of a function, returns a no-op.
  [[nodiscard]] Instruction previous_instruction() const {
    const bool is_first_instruction = thread_.next_instruction - 1 == closure().prototype->code;
    return {is_first_instruction ? 0 : thread_.next_instruction[-2]};
  }
  [[nodiscard]] const Value& register_value(unsigned index) const { return thread_.base[index]; }
  [[nodiscard]] const Value& constant(unsigned index) const {
    return closure().prototype->constants[index];
  }
  // Returns the register or the constant that an operand refers to ("RK" in Lua's source).
  [[nodiscard]] const Value& register_or_constant(unsigned operand) const {
    constexpr unsigned kFirstConstantOperand = 256;
    return operand < kFirstConstantOperand ? register_value(operand)
                                           : constant(operand - kFirstConstantOperand);
  }
  [[nodiscard]] const Table& globals() const { return *closure().environment; }
  [[nodiscard]] Value globals_as_value() const {
    return {{.object = &globals().header}, LUA_TTABLE};
  }
  // Returns the number of values from `first_register` to the top of the stack.
  [[nodiscard]] std::uint64_t value_count_to_stack_top(unsigned first_register) const {
    return stack_slot_count_between(thread_.base + first_register, thread_.top);
  }
  // Returns the number of stack slots that the running vararg function and its arguments occupy.
  [[nodiscard]] std::uint64_t vararg_slot_count() const {
    return stack_slot_count_between(thread_.current_call->function, thread_.base);
  }

 private:
  [[nodiscard]] const Closure& closure() const {
    return *reinterpret_cast<const Closure*>(thread_.current_call->function->object);
  }
  [[nodiscard]] static std::uint64_t stack_slot_count_between(const Value* from, const Value* to) {
    return to > from ? static_cast<std::uint64_t>(to - from) : 0;
  }
  const Thread& thread_;
};

// Returns the length of a string, or 0 if `value` is not a string.
[[nodiscard]] inline std::size_t string_length(const Value& value) {
  return value.type == LUA_TSTRING ? reinterpret_cast<const String*>(value.object)->size : 0;
}

// Returns the bytes of a string, or an empty view if `value` is not a string.
[[nodiscard]] inline std::string_view string_view_of(const Value& value) {
  if (value.type != LUA_TSTRING) return {};
  return {reinterpret_cast<const char*>(value.object) + sizeof(String), string_length(value)};
}

// Returns the number of slots in the table's array and hash parts. A traversal visits them all.
[[nodiscard]] inline std::size_t table_slot_count(const Table& table) {
  return static_cast<std::size_t>(table.array_size) +
         (std::size_t{1} << table.header.log2_hash_node_count);
}

// ---- Collisions ---------------------------------------------------------------------------------
//
// Lua's hashes have no secret seed, so a script can choose keys and strings that all land in one
// bucket. Every access to that bucket then walks through all of these keys.

// Returns the length of a hash chain, but stops counting at `max_length`.
template <class ChainNode>
[[nodiscard]] std::size_t hash_chain_length(const ChainNode* next,
                                            std::size_t max_length = 1 << 20) {
  std::size_t length = 0;
  for (; next != nullptr && length < max_length; ++length) next = next->next;
  return length;
}

// Returns the hash bucket of `key` in a Lua table that has `bucket_count` buckets.
[[nodiscard]] inline std::size_t bucket_of(const Value& key, std::size_t bucket_count) {
  std::uint32_t hash = 0;
  std::size_t bucket_index = 0;
  if (key.type == LUA_TSTRING) {
    bucket_index = reinterpret_cast<const String*>(key.object)->hash & (bucket_count - 1);
  } else if (key.type == LUA_TBOOLEAN) {
    bucket_index = static_cast<std::size_t>(key.boolean) & (bucket_count - 1);
  } else {
    hash = static_cast<std::uint32_t>(key.raw_bits);
    if (key.type == LUA_TNUMBER) hash += static_cast<std::uint32_t>(key.raw_bits >> 32);
    bucket_index = key.type == LUA_TNUMBER && key.number == 0 ? 0 : hash % ((bucket_count - 1) | 1);
  }
  return bucket_index;
}

// Returns the length of the hash chain that Lua searches for this key.
[[nodiscard]] inline std::size_t key_chain_length(const Table& table, const Value& key) {
  if (key.type == LUA_TNIL) return 0;  // nil can't be hashed: its value bits are arbitrary
  return hash_chain_length(table.hash_nodes +
                           bucket_of(key, std::size_t{1} << table.header.log2_hash_node_count));
}

// Returns the length of the hash chain that Lua searches when it interns this string.
[[nodiscard]] inline std::size_t interned_string_chain_length(lua_State* lua,
                                                              const Value& string_value) {
  const GlobalState& global_state = *reinterpret_cast<const Thread*>(lua)->global_state;
  const std::uint32_t hash = reinterpret_cast<const String*>(string_value.object)->hash;
  return hash_chain_length(
      global_state
          .string_buckets[hash & static_cast<std::uint32_t>(global_state.string_bucket_count - 1)]);
}

// Statistics of the hash tables that Lua uses while it compiles source code.
struct HashChainStats {
  // The chain length at which counting stops.
  static constexpr std::size_t kMaxCountedChainLength = 200;
  std::size_t longest_chain_length = 0;
  std::size_t total_bucket_count = 0;  // total number of buckets in all tables
};

// Measures the hash chains of the interned strings and of the tables on the stack. Lua's compiler
// keeps each function's constants in such a table. Must be called from the lua_Reader callback.
[[nodiscard]] inline HashChainStats measure_compiler_hash_chains(lua_State* lua) {
  HashChainStats chain_stats;
  const auto measure_chain = [&](const auto* chain_head) {
    chain_stats.longest_chain_length =
        std::max(chain_stats.longest_chain_length,
                 hash_chain_length(chain_head, HashChainStats::kMaxCountedChainLength));
    ++chain_stats.total_bucket_count;
  };
  const Thread& thread = *reinterpret_cast<const Thread*>(lua);
  const auto string_bucket_count =
      static_cast<std::size_t>(thread.global_state->string_bucket_count);
  for (std::size_t i = 0; i < string_bucket_count; ++i)
    measure_chain(thread.global_state->string_buckets[i]);
  for (const Value* value = thread.base; value < thread.top; ++value) {
    if (value->type != LUA_TTABLE) continue;
    const Table& table = *reinterpret_cast<const Table*>(value->object);
    const std::size_t node_count = std::size_t{1} << table.header.log2_hash_node_count;
    for (std::size_t i = 0; i < node_count; ++i) measure_chain(table.hash_nodes + i);
  }
  return chain_stats;
}

// Returns the value at a negative stack index; -1 is the top.
[[nodiscard]] inline const Value& stack_value_at(lua_State* lua, int index) {
  return reinterpret_cast<const Thread*>(lua)->top[index];
}

}  // namespace seshat::script::vm

#endif  // SESHAT_ADD_ONS_SCRIPT_VM_HPP
