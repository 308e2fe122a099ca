// SPDX-License-Identifier: Apache-2.0
// seshat/format/fields.hpp - the fast encoder, for the records on the path of each request.
//
// Encoding and decoding these records with nanopb would take 70 % of the time of a SET. All other
// records use nanopb (format/protobuf.hpp).
//
//   void describe(auto& field, SameIgnoringConst<Point> auto& point) {   in namespace seshat::codec
//     field(1, point.x);
//     field(2, point.name);
//   }
//   append_record(out, point);                              writes x and name
//   if (!read_record(bytes, point)) return damaged;         sets x and name
//
// proto/seshat.proto defines the field numbers and types. describe() lists the fields in ascending
// order, and a nested record has its own describe(). The encoding is Protocol Buffers
// (format/wire.hpp). The writer omits zeros and empty strings, and the reader skips unknown fields.
// A decoded std::string_view points into the input.
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_FIELDS_HPP
#define SESHAT_FORMAT_FIELDS_HPP

#include <algorithm>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "seshat/format/wire.hpp"
#include "seshat/raft.hpp"

namespace seshat::codec {

// Satisfied if T is Record or const Record.
template <class T, class Record>
concept SameIgnoringConst = std::same_as<std::remove_const_t<T>, Record>;

inline constexpr std::size_t kNoSizeLimit = std::numeric_limits<std::size_t>::max();

// Appends the encoded `record` to `out`. `size_hint_bytes` estimates the total size of the record's
// strings, so that `out` needs to grow only once.
template <class Record>
void append_record(std::string& out, const Record& record, std::size_t size_hint_bytes = 0);
// Decodes `bytes` into `record`, and the record's version field into `version`. Returns false if
// the bytes are incomplete or invalid. A field that is missing from the input keeps its value.
template <class Record>
[[nodiscard]] bool read_record_and_version(std::string_view bytes, Record&& record,
                                           std::uint32_t& version);
template <class Record>
[[nodiscard]] bool read_record(std::string_view bytes, Record&& record) {
  std::uint32_t version = 0;
  return read_record_and_version(bytes, record, version);
}

// A strongly typed integer, such as raft::Index.
template <class T>
concept TypedNumber =
    requires(T number) { requires std::same_as<decltype(number.value), std::uint64_t>; };
template <class T>
concept PlainNumber = std::is_arithmetic_v<T> || std::is_enum_v<T>;
template <class T>
concept Text = std::same_as<T, std::string> || std::same_as<T, std::string_view>;

[[nodiscard]] constexpr std::uint64_t to_uint64(TypedNumber auto number) { return number.value; }
[[nodiscard]] constexpr std::uint64_t to_uint64(PlainNumber auto number) {
  return static_cast<std::uint64_t>(number);
}

// Encodes the fields that describe() passes to it. `Out` is a wire::Writer, or a wire::SizeCounter
// that only counts the bytes.
template <class Out>
class FieldWriter {
 public:
  explicit FieldWriter(Out& out) : out_(out) {}

  // Writes `value` as field `field_number`: as a number, a string or a nested message.
  template <class T>
  void operator()(std::uint32_t field_number, const T& value) {
    if constexpr (PlainNumber<T> || TypedNumber<T>) {
      out_.number(field_number, to_uint64(value));
    } else if constexpr (Text<T>) {
      out_.bytes(field_number, value);
    } else {
      write_nested_record(field_number, value);
    }
  }
  void operator()(std::uint32_t field_number, const std::optional<std::uint64_t>& value) {
    out_.number(field_number, value);
  }
  template <class T>
  void operator()(std::uint32_t field_number, const std::vector<T>& list,
                  std::size_t /*max_size*/ = 0) {
    (*this)(field_number, std::span(list));
  }
  template <class T>
  void operator()(std::uint32_t field_number, std::span<const T> list,
                  std::size_t /*max_size*/ = 0) {
    for (const T& value : list) {
      if constexpr (TypedNumber<T>) {
        out_.number(field_number, std::optional(value.value));
      } else if constexpr (Text<T>) {
        out_.repeated_bytes_element(field_number, value);
      } else {
        write_nested_record(field_number, as_encodable_record(value, *this));
      }
    }
  }
  template <class Record>
  void operator()(std::uint32_t field_number, const Record* value) {
    if (value != nullptr) write_nested_record(field_number, *value);
  }
  // Writes a field that holds an already encoded record.
  void encoded(std::uint32_t field_number, std::string_view record) {
    out_.repeated_bytes_element(field_number, record);
  }
  // Writes the record's version, which is always field 1.
  void version(std::uint32_t value) { out_.number(1, std::uint64_t{value}); }

 private:
  template <class Record>
  void write_nested_record(std::uint32_t field_number, const Record& value) {
    wire::SizeCounter size_counter;
    FieldWriter<wire::SizeCounter> counting_writer(size_counter);
    describe(counting_writer, value);
    out_.begin_bytes_field(field_number, size_counter.size_bytes());
    if constexpr (std::same_as<Out, wire::SizeCounter>) {
      out_.add_bytes(size_counter.size_bytes());
    } else {
      describe(*this, value);
    }
  }

  Out& out_;
};

// Decodes the fields that describe() passes to it. The input is invalid if a string has more than
// `max_size` bytes, or a list has more than `max_size` elements.
class FieldReader {
 public:
  explicit FieldReader(std::string_view bytes) : wire_reader_(bytes) { advance_to_next_field(); }

  // If the next field in the input has this `field_number`, reads that field into `value`. If the
  // input has its fields in ascending order, one call of describe() reads them all.
  template <class T>
  void operator()(std::uint32_t field_number, T& value, std::size_t max_size = kNoSizeLimit) {
    while (next_field_number_ == field_number) {
      read_field_value(value, max_size);
      advance_to_next_field();
    }
  }
  // Calls consume_field(number, bytes) with the raw bytes of each following field. Stops at a field
  // whose number is not between `first_field` and `last_field`. The callback returns whether the
  // bytes are valid.
  void encoded(std::uint32_t first_field, std::uint32_t last_field, auto consume_field) {
    for (std::string_view bytes;
         next_field_number_ >= first_field && next_field_number_ <= last_field;
         advance_to_next_field()) {
      wire_reader_.read_value(bytes);
      if (wire_reader_.ok() && !consume_field(next_field_number_, bytes))
        wire_reader_.mark_invalid();
    }
  }
  // Reads the record's version from the input. The unused parameter gives this function the same
  // signature as in FieldWriter.
  void version(std::uint32_t /*value*/) { (*this)(1, version_); }
  [[nodiscard]] std::uint32_t version() const { return version_; }

  // Returns whether the input is complete and valid.
  template <class Record>
  [[nodiscard]] bool read_all_fields(Record& record) {
    while (next_field_number_ != 0) {
      const std::size_t remaining_bytes_before = wire_reader_.remaining_bytes();
      describe(*this, record);
      if (wire_reader_.remaining_bytes() == remaining_bytes_before)
        advance_to_next_field();  // skip an unknown field
    }
    return wire_reader_.ok();
  }

 private:
  // The value that an enum field gets if the decoded number does not fit in a byte.
  static constexpr std::uint32_t kUnknownEnumValue = 0xff;

  void advance_to_next_field() {
    next_field_number_ = wire_reader_.next() ? wire_reader_.field_number() : 0;
  }

  template <class T>
  void read_field_value(T& value, std::size_t max_size) {
    if constexpr (std::is_enum_v<T>) {
      std::uint32_t number = 0;
      wire_reader_.read_value(number);
      value = static_cast<T>(std::min(number, kUnknownEnumValue));
    } else if constexpr (PlainNumber<T>) {
      wire_reader_.read_value(value);
    } else if constexpr (TypedNumber<T>) {
      wire_reader_.read_value(value.value);
    } else if constexpr (Text<T>) {
      std::string_view text;
      wire_reader_.read_value(text);
      if (text.size() > max_size) wire_reader_.mark_invalid();
      value = text;
    } else {
      read_nested_record(value);
    }
  }
  void read_field_value(std::uint16_t& value, std::size_t) {
    std::uint32_t number = 0;
    wire_reader_.read_value(number);
    if (number > 0xffff) wire_reader_.mark_invalid();
    value = static_cast<std::uint16_t>(number);
  }
  void read_field_value(std::int64_t& value, std::size_t) {
    std::uint64_t number = 0;
    wire_reader_.read_value(number);
    value = static_cast<std::int64_t>(number);
  }
  void read_field_value(std::optional<std::uint64_t>& value, std::size_t) {
    wire_reader_.read_value(value.emplace());
  }
  template <class T>
  void read_field_value(std::vector<T>& list, std::size_t max_size) {
    if constexpr (TypedNumber<T>) {
      wire_reader_.for_each_number([&](std::uint64_t number) { list.push_back(T{number}); });
    } else if constexpr (Text<T>) {
      std::string_view text;
      wire_reader_.read_value(text);
      list.emplace_back(text);
    } else {
      std::string_view bytes;
      wire_reader_.read_value(bytes);
      if (wire_reader_.ok() && !decode_list_element(list, bytes, *this))
        wire_reader_.mark_invalid();
    }
    if (list.size() > max_size) wire_reader_.mark_invalid();
  }
  // Decodes the current field as a nested record. An invalid record makes the whole input invalid.
  template <class Record>
  void read_nested_record(Record& record) {
    std::string_view bytes;
    wire_reader_.read_value(bytes);
    if (wire_reader_.ok() && !read_record(bytes, record)) wire_reader_.mark_invalid();
  }

  wire::Reader wire_reader_;
  std::uint32_t next_field_number_ = 0;  // 0 after the last field
  std::uint32_t version_ = 0;
};

// To support lists of a type that has no describe(), overload the next two functions.
// as_encodable_record() converts one element to an encodable record. decode_list_element() decodes
// one element and appends it to the list.
template <class Record, class Out>
[[nodiscard]] const Record& as_encodable_record(const Record& element,
                                                const FieldWriter<Out>& /*writer*/) {
  return element;  // NOLINT(bugprone-return-const-ref-from-parameter)
}
template <class Record>
[[nodiscard]] bool decode_list_element(std::vector<Record>& list, std::string_view bytes,
                                       const FieldReader& reader);

// =================================================================================================
// Bodies
// =================================================================================================

template <class Record>
void append_record(std::string& out, const Record& record, std::size_t size_hint_bytes) {
  wire::Writer writer(out, size_hint_bytes);
  FieldWriter<wire::Writer> field_writer(writer);
  describe(field_writer, record);
}

template <class Record>
bool read_record_and_version(std::string_view bytes, Record&& record, std::uint32_t& version) {
  FieldReader field_reader(bytes);
  const bool ok = field_reader.read_all_fields(record);
  version = field_reader.version();
  return ok;
}

template <class Record>
bool decode_list_element(std::vector<Record>& list, std::string_view bytes,
                         const FieldReader& /*reader*/) {
  Record record;
  if (!read_record(bytes, record)) return false;
  list.push_back(std::move(record));
  return true;
}

}  // namespace seshat::codec

#endif  // SESHAT_FORMAT_FIELDS_HPP
