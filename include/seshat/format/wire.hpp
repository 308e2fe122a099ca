// SPDX-License-Identifier: Apache-2.0
// seshat/format/wire.hpp - a small, fast encoder and decoder for Protocol Buffers.
//
//   08 01        field 1, a varint: 1     a tag is the field number << 3 | the type
//   18 ac 02     field 3, a varint: 300   7 bits per byte, lowest first; 80 means "more"
//   2a 02 4f 4b  field 5, bytes:    "OK"  a length, then that many bytes
//
//   wire::Writer out(text, size_bytes);     wire::Reader in(text);
//   out.number(1, version);                 while (in.next()) {
//   out.bytes(5, data);                       if (in.field_number() == 1) in.read_value(version);
//   out.flush();                              if (in.field_number() == 5) in.read_value(data);
//                                           }
//                                           if (!in.ok()) return damaged;
//
// SizeCounter has the same functions as Writer, but only counts bytes. If one function template
// passes a record's fields to both, the counted length always matches the written content.
//
// As in proto3, 0 and empty bytes are left out. A Reader accepts fields in any order, skips unknown
// ones, and checks every length. After invalid input, ok() returns false. Protobuf groups, field
// number 0, and numbers that overflow are all invalid.
//
// Threads: none inside. Copy: this file and base/bytes.hpp.
#ifndef SESHAT_FORMAT_WIRE_HPP
#define SESHAT_FORMAT_WIRE_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/bytes.hpp"

namespace seshat::wire {

enum class Type : std::uint8_t { kVarint = 0, kFixed64 = 1, kBytes = 2, kFixed32 = 5 };

// Returns the protobuf tag for a field number and wire type.
[[nodiscard]] constexpr std::uint32_t make_tag(std::uint32_t field_number, Type type) {
  return field_number << 3 | static_cast<std::uint32_t>(type);
}

// Counts the bytes that a Writer would write.
class SizeCounter {
 public:
  // Adds the encoded size of an integer field. The value 0 is not encoded.
  [[gnu::always_inline]] void number(std::uint32_t field_number, std::uint64_t value) {
    if (value == 0) return;
    size_bytes_ +=
        varint_size_bytes(make_tag(field_number, Type::kVarint)) + varint_size_bytes(value);
  }
  void number(std::uint32_t field_number, std::optional<std::uint64_t> value) {
    if (!value) return;
    size_bytes_ +=
        varint_size_bytes(make_tag(field_number, Type::kVarint)) + varint_size_bytes(*value);
  }
  // Adds the size of a bytes field. An empty value takes no space.
  void bytes(std::uint32_t field_number, std::string_view value) {
    if (!value.empty()) repeated_bytes_element(field_number, value);
  }
  // Adds the size of one element of a repeated bytes field, even if `value` is empty.
  void repeated_bytes_element(std::uint32_t field_number, std::string_view value) {
    begin_bytes_field(field_number, value.size());
    size_bytes_ += value.size();
  }
  // Counts the tag and length prefix of a bytes field, without its contents.
  void begin_bytes_field(std::uint32_t field_number, std::size_t size_bytes) {
    size_bytes_ +=
        varint_size_bytes(make_tag(field_number, Type::kBytes)) + varint_size_bytes(size_bytes);
  }
  // Adds `size_bytes` to the total, for content whose size the caller already knows.
  void add_bytes(std::size_t size_bytes) { size_bytes_ += size_bytes; }

  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }

 private:
  std::size_t size_bytes_ = 0;
};

// Appends protobuf fields to a string. The string must outlive the Writer, and is complete after
// flush() or the destructor.
class Writer {
 public:
  // Reserves room for another `size_hint_bytes` in `out`; writing more is allowed. The
  // capacity grows at least twofold, so that appending many small records does not copy the
  // string each time.
  Writer(std::string& out, std::size_t size_hint_bytes) : out_(out) {
    const std::size_t needed_bytes = out.size() + size_hint_bytes;
    if (needed_bytes > out.capacity()) out.reserve(std::max(needed_bytes, 2 * out.capacity()));
  }
  Writer(const Writer&) = delete;
  Writer& operator=(const Writer&) = delete;
  ~Writer() { flush(); }

  // Writes a varint field, unless `value` is 0.
  void number(std::uint32_t field_number, std::uint64_t value) {
    if (value != 0) write_tag_and_varint(make_tag(field_number, Type::kVarint), value);
  }
  // Writes an optional varint field. A 0 is written too; only nullopt is omitted.
  void number(std::uint32_t field_number, std::optional<std::uint64_t> value) {
    if (value) write_tag_and_varint(make_tag(field_number, Type::kVarint), *value);
  }
  // Writes a length-delimited field, unless `value` is empty.
  void bytes(std::uint32_t field_number, std::string_view value) {
    if (!value.empty()) repeated_bytes_element(field_number, value);
  }
  // Writes one element of a repeated bytes field. An empty value is written too.
  void repeated_bytes_element(std::uint32_t field_number, std::string_view value) {
    begin_bytes_field(field_number, value.size());
    flush();
    out_.append(value);
  }
  // Begins a field of `size_bytes` bytes, which the caller writes next.
  void begin_bytes_field(std::uint32_t field_number, std::size_t size_bytes) {
    write_tag_and_varint(make_tag(field_number, Type::kBytes), size_bytes);
  }
  void flush();

 private:
  // Where it is inlined, the tag is a constant.
  [[gnu::always_inline]] void write_tag_and_varint(std::uint32_t tag, std::uint64_t number) {
    if (buffered_bytes_ + 2 * kMaxVarintSizeBytes > kBufferSizeBytes) flush();
    const char* end = write_varint(write_varint(buffer_.data() + buffered_bytes_, tag), number);
    buffered_bytes_ = static_cast<std::size_t>(end - buffer_.data());
  }

  // Varints are collected in a buffer of this size, because appending them to `out_` one by one
  // would be slow.
  static constexpr std::size_t kBufferSizeBytes = 128;
  std::string& out_;
  std::array<char, kBufferSizeBytes> buffer_;
  std::size_t buffered_bytes_ = 0;
};

// Reads protobuf fields one after another. Returned string views point into the input.
class Reader {
 public:
  explicit Reader(std::string_view bytes)
      : cursor_(bytes.data()), end_(bytes.data() + bytes.size()) {}

  // Moves to the next field. Returns false at the end, if the input is invalid, or after
  // mark_invalid().
  [[nodiscard]] bool next();
  [[nodiscard]] std::uint32_t field_number() const { return field_number_; }

  // Copies the current field into `value`. A wrong type, or a number that does not fit, makes the
  // input invalid.
  void read_value(std::uint64_t& value) {
    if (wire_type_ != Type::kVarint) return mark_invalid();
    value = varint_value_;
  }
  void read_value(std::uint32_t& value) {
    if (wire_type_ != Type::kVarint || varint_value_ > std::numeric_limits<std::uint32_t>::max()) {
      return mark_invalid();
    }
    value = static_cast<std::uint32_t>(varint_value_);
  }
  // Reads the current field as a bool. Any number except 0 is true.
  void read_value(bool& value) {
    if (wire_type_ != Type::kVarint) return mark_invalid();
    value = varint_value_ != 0;
  }
  void read_value(std::string_view& value) {
    if (wire_type_ != Type::kBytes) return mark_invalid();
    value = bytes_value_;
  }
  // Calls visit(number) for each number in the current field, which is either a single varint or a
  // packed list.
  template <class Visit>
  void for_each_number(Visit visit);
  // Marks the input as invalid, and stops reading. Callers use this function to reject a value.
  void mark_invalid() {
    ok_ = false;
    cursor_ = end_;
  }

  // Returns the number of bytes after the current field.
  [[nodiscard]] std::size_t remaining_bytes() const {
    return static_cast<std::size_t>(end_ - cursor_);
  }
  // Returns whether the input was valid so far. The result is final once next() has returned false.
  [[nodiscard]] bool ok() const { return ok_; }

 private:
  [[nodiscard]] bool read_varint(std::uint64_t& value) {
    if (cursor_ == end_ || static_cast<unsigned char>(*cursor_) >= 0x80)
      return read_multibyte_varint(value);
    value = static_cast<unsigned char>(*cursor_++);
    return true;
  }
  // Reads a varint of up to ten bytes. Returns false if it is truncated or exceeds 64 bits.
  [[nodiscard]] bool read_multibyte_varint(std::uint64_t& value) {
    const char* after = decode_varint(cursor_, end_, value);
    if (after != nullptr) cursor_ = after;
    return after != nullptr;
  }
  [[nodiscard]] bool read_field_payload() {
    if (wire_type_ == Type::kVarint) return read_varint(varint_value_);
    std::uint64_t size_bytes = 0;
    if (wire_type_ == Type::kBytes) return read_varint(size_bytes) && read_bytes(size_bytes);
    if (wire_type_ == Type::kFixed64) return read_bytes(8);
    return wire_type_ == Type::kFixed32 && read_bytes(4);  // all other types are invalid
  }
  [[nodiscard]] bool read_bytes(std::uint64_t size_bytes) {
    if (size_bytes > remaining_bytes()) return false;
    bytes_value_ = {cursor_, static_cast<std::size_t>(size_bytes)};
    cursor_ += size_bytes;
    return true;
  }

  const char* cursor_;
  const char* end_;
  bool ok_ = true;
  Type wire_type_ = Type::kVarint;
  std::uint32_t field_number_ = 0;
  std::uint64_t varint_value_ = 0;  // the current field's value, if the field is a varint
  std::string_view bytes_value_;    // the current field's value, if the field is not a varint
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Writer -------------------------------------------------------------------------------------

// Appends the buffered varints to the string. Inlining this function would make writing a number
// take a third more instructions.
[[gnu::noinline]] inline void Writer::flush() {
  out_.append(buffer_.data(), buffered_bytes_);
  buffered_bytes_ = 0;
}

// ---- Reader -------------------------------------------------------------------------------------

inline bool Reader::next() {
  if (cursor_ == end_) return false;
  std::uint64_t tag = static_cast<unsigned char>(*cursor_);
  if (tag < 0x80) {
    ++cursor_;
  } else if (!read_multibyte_varint(tag) || tag > std::numeric_limits<std::uint32_t>::max()) {
    tag = 0;
  }
  field_number_ = static_cast<std::uint32_t>(tag >> 3);
  wire_type_ = static_cast<Type>(tag & 7);
  if (field_number_ != 0 && read_field_payload()) return true;
  mark_invalid();
  return false;
}

template <class Visit>
void Reader::for_each_number(Visit visit) {
  if (wire_type_ == Type::kVarint) return visit(varint_value_);
  if (wire_type_ != Type::kBytes) return mark_invalid();
  Reader packed_reader(bytes_value_);
  while (packed_reader.cursor_ != packed_reader.end_) {
    std::uint64_t number = 0;
    if (!packed_reader.read_varint(number)) return mark_invalid();
    visit(number);
  }
}

}  // namespace seshat::wire

#endif  // SESHAT_FORMAT_WIRE_HPP
