// SPDX-License-Identifier: Apache-2.0
// seshat/service/codec.hpp - Raft's messages and state as bytes.
//
//   std::string bytes = encode(message);
//   std::optional<raft::Message> same = decode<raft::Message>(bytes);
//
//   an integer, bool or enum      8 bytes, the lowest first
//   a float or double             the 8 bytes of a double (IEEE 754)
//   a string, list, array, set or map
//                                 its length, then its content; an unordered one is sorted by its bytes
//   an optional or smart pointer  0, or 1 and the value
//   a variant                     the number of its alternative, then the value
//   a pair, tuple or struct       its fields, in the order of fields()
//
// In a file or a stream, each value is wrapped in a record:
//
//   size of the body (8 bytes) │ CRC-32C of the size and the body (4 bytes) │ body
//
// Guarantees: decode() accepts any bytes. It never throws, and believes no length. Equal values have
//             equal bytes.
// Limits:     a value may have 5,000 levels of structs, containers and pointers. encode() throws for more.
// Threads:    any.
#ifndef SESHAT_SERVICE_CODEC_HPP
#define SESHAT_SERVICE_CODEC_HPP

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/raft.hpp"

namespace seshat::service {

// Returns `value` as bytes. It may consist of the types above, and of those that Raft stores and sends.
// A string_view or a literal becomes a string. A struct of your own needs a default constructor, and
// this member:
//
//   static void fields(auto& self, auto& io) { io(self.name, self.owner); }
template <class Value>
[[nodiscard]] std::string encode(const Value& value);

// Returns the value that encode() has turned into `bytes`. Returns nullopt if the bytes are too few,
// too many or invalid.
template <class Value>
[[nodiscard]] std::optional<Value> decode(std::string_view bytes);

inline constexpr std::size_t kRecordHeaderBytes = 12;

// Appends a record to `out`, and returns its checksum. Pass that as `chain` for the next record, if
// records must not be lost or swapped.
inline std::uint32_t append_record(std::string& out, std::string_view body,
                                   std::uint32_t chain = 0) {
  append_little_endian(out, body.size(), 8);
  const std::uint32_t checksum =
      crc32c(body, crc32c(std::string_view(out).substr(out.size() - 8), chain));
  append_little_endian(out, checksum, 4);
  out += body;
  return checksum;
}

struct Record {
  enum class Status : std::uint8_t { kComplete, kIncomplete, kDamaged };
  Status status;
  std::string_view body = {};  // points into the input
  std::uint32_t checksum = 0;
};

// Removes the first record from `in`, if it is complete. A body above `max_bytes` counts as damage.
[[nodiscard]] inline Record take_record(std::string_view& in, std::size_t max_bytes,
                                        std::uint32_t chain = 0) {
  if (in.size() < kRecordHeaderBytes) return {Record::Status::kIncomplete};
  const std::uint64_t size = read_little_endian(in.substr(0, 8));
  if (size > max_bytes) return {Record::Status::kDamaged};
  if (size > in.size() - kRecordHeaderBytes) return {Record::Status::kIncomplete};
  const std::string_view body = in.substr(kRecordHeaderBytes, size);
  const std::uint32_t checksum = crc32c(body, crc32c(in.substr(0, 8), chain));
  if (checksum != read_little_endian(in.substr(8, 4))) return {Record::Status::kDamaged};
  in.remove_prefix(kRecordHeaderBytes + size);
  return {Record::Status::kComplete, body, checksum};
}

// =================================================================================================
// Bodies
// =================================================================================================

namespace codec_detail {

template <class Value, template <class...> class Template>
inline constexpr bool kIs = false;
template <template <class...> class Template, class... Arguments>
inline constexpr bool kIs<Template<Arguments...>, Template> = true;

template <class Value>
inline constexpr bool kIsPointer = kIs<Value, std::shared_ptr> || kIs<Value, std::unique_ptr>;
template <class Value>
inline constexpr bool kIsFloat = std::is_same_v<Value, float> || std::is_same_v<Value, double>;
template <class Value>
inline constexpr bool kIsText =
    std::is_same_v<Value, std::string> || std::is_same_v<Value, std::string_view> ||
    std::is_same_v<std::decay_t<const Value>, const char*>;
// A struct with fields() is no list, even if it has begin().
template <class Value, class Io>
inline constexpr bool kHasFields = requires(Value value, Io io) { Value::fields(value, io); };
template <class Value, class Io>
inline constexpr bool kIsList = requires(Value value) { value.begin(); } && !kHasFields<Value, Io>;

inline constexpr int kMaxDepth = 5000;

// Passes the fields of `v` to a Writer or a Reader. One list serves both, so they can't disagree.
template <class Struct>
void fields(Struct& v, auto& io) {
  using Type = std::remove_const_t<Struct>;
  if constexpr (kIs<Type, raft::Number>) {
    io(v.value);
  } else if constexpr (kIs<Type, std::pair>) {
    io(v.first, v.second);
  } else if constexpr (kIs<Type, std::tuple>) {
    std::apply(io, v);
  } else if constexpr (std::is_same_v<Type, raft::Position>) {
    io(v.term, v.index);
  } else if constexpr (std::is_same_v<Type, raft::Configuration>) {
    io(v.voters, v.outgoing, v.learners);
  } else if constexpr (std::is_same_v<Type, raft::Entry>) {
    io(v.term, v.index, v.type, v.data, v.configuration);
  } else if constexpr (std::is_same_v<Type, raft::Snapshot>) {
    io(v.last_included_index, v.last_included_term, v.configuration, v.configuration_index);
  } else if constexpr (std::is_same_v<Type, raft::HardState>) {
    io(v.term, v.vote, v.commit, v.catch_up_to.term, v.catch_up_to.index);
  } else if constexpr (std::is_same_v<Type, raft::Write>) {
    io(v.id, v.hard_state, v.entries);
  } else if constexpr (std::is_same_v<Type, raft::Message>) {
    io(v.from, v.to, v.term, v.body);
  } else if constexpr (std::is_same_v<Type, raft::RequestVote>) {
    io(v.last_log_index, v.last_log_term, v.pre_vote, v.transfer);
  } else if constexpr (std::is_same_v<Type, raft::RequestVoteReply>) {
    io(v.granted, v.pre_vote);
  } else if constexpr (std::is_same_v<Type, raft::AppendEntries>) {
    io(v.prev_log_index, v.prev_log_term, v.commit_index, v.round, v.compactable_index, v.entries,
       v.asks_for_times, v.catch_up_index);
  } else if constexpr (std::is_same_v<Type, raft::AppendEntriesReply>) {
    io(v.success, v.match_index, v.round, v.withhold_ms, v.rejected_index, v.conflict_index,
       v.conflict_term, v.times.held_us, v.times.sync_us, v.is_empty);
  } else if constexpr (std::is_same_v<Type, raft::InstallSnapshot>) {
    io(v.snapshot);
  } else if constexpr (!std::is_empty_v<Type>) {
    static_assert(
        requires { Type::fields(v, io); },
        "this type can't be encoded: see the table at the top of service/codec.hpp");
    static_assert(
        !requires(Type list) { list.insert(list.end(), *list.begin()); },
        "this is a list and has fields(), which release 1.2 ignored: remove fields(), or make the "
        "list a field");
    Type::fields(v, io);
  }
}

// These refuse what no Raft sends, and what its owner could not store or apply.
inline bool is_valid(const auto& /*value*/) { return true; }
inline bool is_valid(const raft::Entry& entry) {
  return entry.type <= raft::EntryType::kNoOp &&
         (entry.type == raft::EntryType::kConfigChange) == (entry.configuration != nullptr);
}
inline bool is_valid(const raft::Snapshot& snapshot) {
  return snapshot.configuration_index <= snapshot.last_included_index &&
         snapshot.last_included_index.value < UINT64_MAX / 2;
}
inline bool is_valid(const raft::Message& message) {
  raft::Term last_term;
  if (const auto* install = std::get_if<raft::InstallSnapshot>(&message.body))
    last_term = install->snapshot.last_included_term;
  if (const auto* append = std::get_if<raft::AppendEntries>(&message.body))
    last_term = append->entries.empty() ? append->prev_log_term : append->entries.back().term;
  return last_term <= message.term && message.term.value < UINT64_MAX / 2;
}

struct Writer {
  void operator()(const auto&... values) { (write(values), ...); }

  template <class Value>
  void write(const Value& value) {
    if (++depth > kMaxDepth) throw std::length_error("a value is too deep for service::encode()");
    write_content(value);
    --depth;
  }
  template <class Value>
  void write_content(const Value& value) {
    if constexpr (std::is_integral_v<Value> || std::is_enum_v<Value>) {
      static_assert(sizeof(Value) <= 8, "a number may have at most 64 bits; store its two halves");
      append_little_endian(out, static_cast<std::uint64_t>(value), 8);
    } else if constexpr (kIsFloat<Value>) {
      write(std::bit_cast<std::uint64_t>(static_cast<double>(value)));
    } else if constexpr (kIsText<Value>) {
      write(std::string_view(value).size());
      out += value;
    } else if constexpr (kIsPointer<Value> || kIs<Value, std::optional>) {
      write(static_cast<bool>(value));
      if (value) write(*value);
    } else if constexpr (kIs<Value, std::variant>) {
      write(value.index());
      std::visit(*this, value);
    } else if constexpr (kIsList<Value, Writer>) {
      write(value.size());
      write_elements(value);
    } else {
      codec_detail::fields(value, *this);
    }
  }
  template <class List>
  void write_elements(const List& list) {
    if constexpr (requires { typename List::hasher; }) {
      std::vector<std::string> elements;
      for (const auto& element : list) {
        Writer writer{{}, depth};
        writer(element);
        elements.push_back(std::move(writer.out));
      }
      std::ranges::sort(elements);
      for (const std::string& element : elements) out += element;
    } else {
      for (const auto& element : list) write(element);
    }
  }

  std::string out;
  int depth = 0;
};

// After the first error, `ok` is false, and no further bytes are read.
struct Reader {
  void operator()(auto&... values) { (read(values), ...); }

  template <class Value>
  void read(Value& value) {
    ok = ++depth <= kMaxDepth && ok;
    if (ok) read_content(value);
    --depth;
  }
  template <class Value>
  void read_content(Value& value) {
    if constexpr (std::is_integral_v<Value> || std::is_enum_v<Value>) {
      const std::uint64_t number = read_little_endian(take(8));
      value = static_cast<Value>(number);
      ok = ok && static_cast<std::uint64_t>(value) == number;
    } else if constexpr (kIsFloat<Value>) {
      value = static_cast<Value>(std::bit_cast<double>(next<std::uint64_t>()));
    } else if constexpr (kIsText<Value>) {
      static_assert(std::is_same_v<Value, std::string>, "decode text as a std::string");
      value = take(next<std::size_t>());
    } else if constexpr (kIsPointer<Value>) {
      using Element = std::remove_const_t<typename Value::element_type>;
      if constexpr (kIs<Value, std::shared_ptr>) {
        value = next<bool>() ? std::make_shared<Element>(next<Element>()) : nullptr;
      } else {
        value = next<bool>() ? std::make_unique<Element>(next<Element>()) : nullptr;
      }
    } else if constexpr (kIs<Value, std::optional>) {
      value.reset();
      if (next<bool>()) read(value.emplace());
    } else if constexpr (kIs<Value, std::variant>) {
      read_alternative<0>(value, next<std::size_t>());
    } else if constexpr (!kIsList<Value, Reader>) {
      codec_detail::fields(value, *this);
      ok = ok && codec_detail::is_valid(value);
    } else if constexpr (requires { std::tuple_size<Value>::value; }) {
      ok = next<std::size_t>() == value.size() && ok;
      for (auto& element : value) read(element);
    } else if constexpr (requires { typename Value::mapped_type; }) {
      read_list<std::pair<typename Value::key_type, typename Value::mapped_type>>(value);
    } else {
      read_list<typename Value::value_type>(value);
    }
  }
  template <class Element>
  void read_list(auto& list) {
    static_assert(!std::is_empty_v<Element>, "nothing would limit the length of this list");
    list.clear();
    for (auto count = next<std::size_t>(); count > 0 && ok; --count)
      list.insert(list.end(), next<Element>());
  }
  template <std::size_t kIndex, class Variant>
  void read_alternative(Variant& value, std::size_t index) {
    if constexpr (kIndex == std::variant_size_v<Variant>) {
      ok = false;
    } else if (index == kIndex) {
      read(value.template emplace<kIndex>());
    } else {
      read_alternative<kIndex + 1>(value, index);
    }
  }
  template <class Value>
  Value next() {
    Value value{};
    read(value);
    return value;
  }
  std::string_view take(std::size_t size) {
    ok = ok && size <= in.size();
    return ok ? std::exchange(in, in.substr(size)).substr(0, size) : std::string_view();
  }

  std::string_view in;
  bool ok = true;
  int depth = 0;
};

}  // namespace codec_detail

template <class Value>
std::string encode(const Value& value) {
  codec_detail::Writer writer;
  writer(value);
  return std::move(writer.out);
}

template <class Value>
std::optional<Value> decode(std::string_view bytes) {
  codec_detail::Reader reader{bytes};
  auto value = reader.next<Value>();
  if (!reader.ok || !reader.in.empty()) return std::nullopt;
  return value;
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_CODEC_HPP
