// SPDX-License-Identifier: Apache-2.0
// seshat/format/protobuf.hpp - converts C++ records to Protocol Buffers and back, with nanopb.
//
//   std::string bytes = protobuf::encode<proto::ShardMap>(map);
//   if (!protobuf::decode<proto::ShardMap>(bytes, map)) return damaged;
//
//   C++ record <── bind() ──> nanopb's struct <── pb_encode(), pb_decode() ──> bytes
//
// scripts/build-proto generates the structs and bind() from proto/seshat.proto. For each protobuf
// field, the C++ record needs a member of the same name, or bind() does not compile.
//
// Bounds:  proto/seshat.options limits the length of strings. encode() truncates a longer string,
//          and decode() rejects it. A list of numbers or messages has at most kMaxListElements.
// Threads: any. Needs: nanopb (-lprotobuf-nanopb).
#ifndef SESHAT_FORMAT_PROTOBUF_HPP
#define SESHAT_FORMAT_PROTOBUF_HPP

#include <pb_decode.h>
#include <pb_encode.h>

#include <cstring>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/format/fields.hpp"
#include "seshat/format/proto.hpp"

namespace seshat::protobuf {

// The maximum length of a decoded list of numbers or messages.
inline constexpr std::size_t kMaxListElements = 65'536;

namespace detail {

template <class T>
concept Optional = requires(T value) { value.has_value(); };
template <class T>
concept Map = requires { typename T::mapped_type; };
template <class Key, class Value>
struct MapEntry {
  Key key;
  Value value;
};

// Fills nanopb's struct from a C++ record, and encodes the struct. Throughout this file, the
// template parameter `Message` is void for fields that are not nested messages.
struct MessageWriter {
  // Serializes `record` to `out` as a `Message`, with the nanopb function `encode`.
  template <class Message>
  static bool write_message(pb_ostream_t* out, const auto& record, decltype(pb_encode)* encode) {
    typename Message::Struct nanopb_struct{};
    const MessageWriter writer;
    Message::bind(writer, nanopb_struct, record);
    return encode(out, Message::kFields, &nanopb_struct);
  }
  // Encodes one value of `field`, including its tag. Returns false if encoding fails.
  template <class Message, class T>
  static bool write_element(pb_ostream_t* out, const pb_field_t* field, const T& value) {
    if (!pb_encode_tag_for_field(out, field)) return false;
    if constexpr (codec::Text<T>) {
      return pb_encode_string(out, reinterpret_cast<const pb_byte_t*>(value.data()), value.size());
    } else if constexpr (std::is_void_v<Message>) {
      return pb_encode_varint(out, codec::to_uint64(value));
    } else if constexpr (requires { value.second; }) {
      using Entry = MapEntry<typename T::first_type, const typename T::second_type&>;
      return write_message<Message>(out, Entry{value.first, value.second}, pb_encode_submessage);
    } else {
      return write_message<Message>(out, value, pb_encode_submessage);
    }
  }

  // Sets `nanopb_field` so that it encodes `value`.
  template <class Message, class NanopbField, class T>
  void field(NanopbField& nanopb_field, const T& value) const {
    if constexpr (std::same_as<NanopbField, pb_callback_t>) {
      if (value.empty()) return;
      nanopb_field.arg = const_cast<T*>(&value);
      nanopb_field.funcs.encode = [](pb_ostream_t* out, const pb_field_t* field, void* const* arg) {
        const T& container = *static_cast<const T*>(*arg);
        if constexpr (codec::Text<T>) {
          return write_element<Message>(out, field, container);
        } else {
          return std::all_of(container.begin(), container.end(), [&](const auto& element) {
            return write_element<Message>(out, field, element);
          });
        }
      };
    } else if constexpr (std::is_array_v<NanopbField>) {
      value.copy(nanopb_field, sizeof(nanopb_field) - 1);
    } else if constexpr (std::is_void_v<Message>) {
      nanopb_field = static_cast<NanopbField>(codec::to_uint64(value));
    } else {
      Message::bind(*this, nanopb_field, value);
    }
  }
  template <class Message, class T>
  void field(bool& is_present, auto& nanopb_field, const T& value) const {
    if constexpr (Optional<T>) {
      if (value) field<Message>(is_present, nanopb_field, *value);
    } else {
      is_present = true;
      field<Message>(nanopb_field, value);
    }
  }
};

// Copies the fields from nanopb's struct to the C++ record, after pb_decode().
struct DecodedFieldCopier {
  template <class Message, class NanopbField, class T>
  void field(NanopbField& nanopb_field, T& value) {
    if constexpr (std::is_array_v<NanopbField>) {
      value = nanopb_field;
    } else if constexpr (std::is_enum_v<NanopbField>) {
      std::uint32_t number = 0;  // the decoded number may be outside the enum's range
      std::memcpy(&number, &nanopb_field, sizeof(number));
      field<void>(number, value);
    } else if constexpr (codec::TypedNumber<T>) {
      value.value = nanopb_field;
    } else if constexpr (std::is_arithmetic_v<NanopbField>) {
      value = static_cast<T>(nanopb_field);
      ok = ok && codec::to_uint64(value) == nanopb_field;
    } else if constexpr (!std::same_as<NanopbField, pb_callback_t>) {
      Message::bind(*this, nanopb_field, value);
    }
  }
  template <class Message, class T>
  void field(bool is_present, auto& nanopb_field, T& value) {
    if constexpr (Optional<T>) {
      is_present ? field<Message>(nanopb_field, *value) : value.reset();
    } else {
      field<Message>(nanopb_field, value);
    }
  }

  bool ok = true;  // false if decoding failed, or a number did not fit in its field
};

// Copies the next `size_bytes` of input to `out`. This is nanopb's read callback.
inline bool read_input_stream_bytes(pb_istream_t* in, pb_byte_t* out, std::size_t size_bytes) {
  std::memcpy(out, in->state, size_bytes);
  in->state = static_cast<char*>(in->state) + size_bytes;
  return true;
}

// Decodes a protobuf message into a C++ record. Strings and lists are read by callbacks, which are
// installed before pb_decode() runs.
struct MessageReader {
  // Decodes one protobuf message from `in` into `record`. Returns false if the input is invalid.
  template <class Message>
  static bool read_message(pb_istream_t* in, auto& record) {
    typename Message::Struct nanopb_struct{};
    const MessageReader reader;
    Message::bind(reader, nanopb_struct, record);
    DecodedFieldCopier copier{pb_decode_noinit(in, Message::kFields, &nanopb_struct)};
    Message::bind(copier, nanopb_struct, record);
    return copier.ok;
  }
  // Decodes one string, number or message. Returns false if the input has a number where bytes are
  // expected. That case shows in `in->callback`: nanopb passes a number in a temporary stream,
  // whose callback is not ours.
  template <class Message, class T>
  static bool read_element(pb_istream_t* in, T& value) {
    if constexpr (codec::Text<T>) {
      if (in->callback != read_input_stream_bytes) return false;
      value = T(static_cast<const char*>(in->state), in->bytes_left);
      in->state = static_cast<char*>(in->state) + std::exchange(in->bytes_left, 0);
      return true;
    } else if constexpr (std::is_void_v<Message>) {
      std::uint64_t number = 0;
      DecodedFieldCopier copier{pb_decode_varint(in, &number)};
      copier.field<void>(number, value);
      return copier.ok;
    } else {
      return in->callback == read_input_stream_bytes && read_message<Message>(in, value);
    }
  }

  template <class Message, class NanopbField, class T>
  void field(NanopbField& nanopb_field, T& value) const {
    if constexpr (std::same_as<NanopbField, pb_callback_t>) {
      nanopb_field.arg = &value;
      nanopb_field.funcs.decode = [](pb_istream_t* in, const pb_field_t* /*field*/, void** arg) {
        T& container = *static_cast<T*>(*arg);
        if constexpr (codec::Text<T>) {
          return read_element<Message>(in, container);
        } else if constexpr (Map<T>) {
          MapEntry<typename T::key_type, typename T::mapped_type> entry{};
          const bool ok = read_element<Message>(in, entry);
          container.insert_or_assign(entry.key, std::move(entry.value));
          return ok && container.size() <= kMaxListElements;
        } else {
          if (std::is_void_v<Message> && !codec::Text<typename T::value_type> &&
              in->bytes_left == 0)
            return true;  // an empty packed list of numbers
          const bool has_room =
              codec::Text<typename T::value_type> || container.size() < kMaxListElements;
          return has_room && read_element<Message>(in, container.emplace_back());
        }
      };
    } else if constexpr (!std::is_void_v<Message>) {
      Message::bind(*this, nanopb_field, value);
    }
  }
  template <class Message, class T>
  void field(bool /*is_present*/, auto& nanopb_field, T& value) const {
    if constexpr (Optional<T>) {
      field<Message>(nanopb_field, value.emplace());
    } else {
      field<Message>(nanopb_field, value);
    }
  }
};

}  // namespace detail

template <class Message>
[[nodiscard]] std::string encode(const auto& record) {
  std::string bytes;
  pb_ostream_t out = pb_ostream_from_buffer(nullptr, SIZE_MAX);
  out.state = &bytes;
  out.callback = [](pb_ostream_t* stream, const pb_byte_t* data, std::size_t size_bytes) {
    static_cast<std::string*>(stream->state)
        ->append(reinterpret_cast<const char*>(data), size_bytes);
    return true;
  };
  raft::require(detail::MessageWriter::write_message<Message>(&out, record, pb_encode),
                "nanopb can't encode a record");
  return bytes;
}

// Decodes `bytes` into `record`, which must be default-constructed. Returns false if the bytes are
// incomplete or invalid. `record` then holds the fields that were read before the error. Any
// std::string_view in the record refers to `bytes`.
template <class Message>
[[nodiscard]] bool decode(std::string_view bytes, auto& record) {
  pb_istream_t in =
      pb_istream_from_buffer(reinterpret_cast<const pb_byte_t*>(bytes.data()), bytes.size());
  in.callback = detail::read_input_stream_bytes;
  return detail::MessageReader::read_message<Message>(&in, record);
}

}  // namespace seshat::protobuf

#endif  // SESHAT_FORMAT_PROTOBUF_HPP
