// SPDX-License-Identifier: Apache-2.0
// seshat/resp.hpp - the Redis protocol, RESP2 and RESP3: incremental parsers and a writer.
//
//   a server   bytes read ──> RequestParser ──> args()      bytes to send <── Writer
//   a client   bytes read ──> ReplyParser ──> Value         bytes to send <── append_command()
//
// A request is an array of bulk strings, or a line that a person typed:
//
//   *2\r\n  $3\r\nGET\r\n  $1\r\nk\r\n          GET k\r\n
//
// Guarantees: The result does not depend on how the bytes were split on the network. A declared
//             length never allocates memory; only received bytes do.
// Errors:     are reported as a status and a text. Nothing throws except std::bad_alloc.
// Threads:    none inside; each parser belongs to one owner.
// Copy:       this file alone; it needs only the standard library, with floating point in
//             <charconv>.
//
// A server that answers PING. `unconsumed` holds the bytes read from the socket:
//
//   seshat::resp::RequestParser parser;                      // one per connection
//   seshat::resp::Writer reply(output, seshat::resp::Protocol::kResp2);
//   for (;;) {
//     const auto status = parser.parse(unconsumed);          // may end in the middle of a request
//     unconsumed.remove_prefix(parser.consumed());           // always, whatever the status
//     if (status == seshat::resp::Status::kIncomplete) break;        // read more, then continue
//     if (status == seshat::resp::Status::kError) return reply.error(parser.error());  // close
//     if (parser.args()[0] == "PING") reply.simple_string("PONG");
//     else reply.error("ERR unknown command");
//   }
//
// Based on the RESP specification (redis.io/docs/reference/protocol-spec), whose sections are cited
// as (spec: Arrays). The specification leaves some details open, such as error texts and quoting in
// inline commands. For those details, this file follows Redis 7.4.

#ifndef SESHAT_RESP_HPP
#define SESHAT_RESP_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <initializer_list>
#include <iterator>
#include <limits>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

namespace seshat::resp {

enum class Protocol : std::uint8_t { kResp2 = 2, kResp3 = 3 };

enum class [[nodiscard]] Status : std::uint8_t { kComplete, kIncomplete, kError };

// Limits for data from the network. They are checked before memory is allocated.
struct Limits {
  // The maximum total length of a request's arguments, or of a reply's strings. Protocol headers do
  // not count. They add at most 24 bytes per string.
  std::size_t max_request_size_bytes = 8U << 20U;
  // The maximum number of arguments in a request. Also limits the number of elements in a reply,
  // counting nested elements.
  std::size_t max_arguments = 1'048'576;
  // The maximum length of an inline command, a header or a simple string (PROTO_INLINE_MAX_SIZE in
  // Redis).
  std::size_t max_inline_size_bytes = 65'536;
  // The maximum depth of nested aggregates in a reply. Requests do not nest. Each level takes room on
  // the stack when a Value is written or destroyed, so keep it below some thousands.
  std::size_t max_nesting = 32;

  // Returns limits for requests of up to `size_bytes`. If that size exceeds 64 MB, the limit on the
  // number of arguments is raised in proportion.
  [[nodiscard]] static constexpr Limits for_size(std::size_t size_bytes) {
    // Approximate memory that a server needs for one argument.
    constexpr std::size_t kBytesPerArgument = 64;
    Limits limits{.max_request_size_bytes = size_bytes};
    limits.max_arguments = std::max(limits.max_arguments, size_bytes / kBytesPerArgument);
    return limits;
  }
  // Returns limits that restrict only the nesting depth. Use them for data that this program
  // wrote itself.
  [[nodiscard]] static constexpr Limits none() {
    constexpr std::size_t kUnlimited = static_cast<std::size_t>(-1) / 2;
    return {kUnlimited, kUnlimited, kUnlimited, 32};
  }
};

// Parses a decimal integer strictly, like string2ll in Redis. Returns nullopt if the text is
// invalid or the number overflows. A plus sign, leading zeros, "-0" and spaces are all invalid.
[[nodiscard]] inline std::optional<std::int64_t> parse_integer(std::string_view text) {
  const bool negative = text.starts_with('-');
  const std::string_view digits = text.substr(negative ? 1 : 0);
  if (digits.empty() || digits.size() > 19) return std::nullopt;
  if (digits[0] == '0' && text.size() > 1) return std::nullopt;
  std::uint64_t number = 0;  // 19 digits always fit
  for (const char c : digits) {
    if (c < '0' || c > '9') return std::nullopt;
    number = 10 * number + static_cast<std::uint64_t>(c - '0');
  }
  if (number > std::uint64_t{INT64_MAX} + (negative ? 1 : 0)) return std::nullopt;
  return static_cast<std::int64_t>(negative ? 0 - number : number);
}

// Parses array requests and inline commands without copying arguments out of the read buffer.
//
// After every call to parse(), drop consumed() bytes from the front of the buffer, and pass the
// rest again together with new bytes. The buffer may move between calls. Bytes that were already
// examined are not examined again, so parsing takes O(n) even if the bytes arrive one at a time.
class RequestParser {
 public:
  // Creates a parser for one connection. A request that exceeds `limits` is an error.
  explicit RequestParser(Limits limits = {}) : limits_(limits) {}

  // Parses the next request (spec: Sending commands to a Redis server; Inline commands). Skips
  // empty requests (*0, *-1, a blank line), as Redis does. Returns:
  //   kComplete    args() has at least one argument. Call again for the next request.
  //   kIncomplete  Read more bytes, then call again.
  //   kError       The request is malformed or too large. Reply with error(), then close the
  //                connection. All later calls fail, too.
  Status parse(std::string_view unconsumed);

  // Sets whether the client is authenticated (default: true). An unauthenticated client's request
  // array is limited to 10 arguments of 16 KB each, which is enough for AUTH (see
  // processMultibulkBuffer in Redis). Call this function between requests.
  void set_trusted(bool is_authenticated) { is_authenticated_ = is_authenticated; }
  // Changes the limits. The new limits also apply to the rest of the current request.
  void set_limits(const Limits& limits) { limits_ = limits; }

  // Returns how many bytes to drop from the front of the buffer after parse(). The number includes
  // any empty requests that were skipped, so it can exceed 0 even after kIncomplete.
  [[nodiscard]] std::size_t consumed() const { return consumed_bytes_; }

  // Returns the command name and its arguments after parse() has returned kComplete. The views
  // normally point into the read buffer. They are valid until the next parse() or until that buffer
  // moves. The views of a copied parser also end with those of the original.
  [[nodiscard]] std::span<const std::string_view> args() const { return args_; }

  // Returns the text of the error reply after parse() has failed, without the leading '-'.
  [[nodiscard]] std::string_view error() const { return error_; }

 private:
  enum class ParseState : std::uint8_t {
    kFirstByte,
    kInline,
    kArgumentCount,
    kBulkHeader,
    kBulkBody
  };
  // The location of one argument within the request's bytes.
  struct ByteRange {
    std::size_t offset;
    std::size_t size;
  };

  Status parse_request(std::string_view request);
  Status parse_inline(std::string_view request);
  Status parse_argument_count(std::string_view request);
  Status parse_bulk_header(std::string_view request);
  Status parse_bulk_body(std::string_view request);
  // Splits an inline command into args_. Returns false if its quotes are unbalanced.
  bool try_split_inline(std::string_view line);
  bool try_parse_inline_argument(std::string_view line, std::size_t& offset);
  void parse_char_in_quotes(std::string_view line, std::size_t& offset, char quote);
  void build_argument_views(std::string_view request) {
    args_.resize(arg_ranges_.size());
    for (std::size_t i = 0; i < arg_ranges_.size(); ++i) {
      args_[i] = std::string_view(request.data() + arg_ranges_[i].offset, arg_ranges_[i].size);
    }
  }
  void reset_for_next_request() {
    state_ = ParseState::kFirstByte;
    parse_offset_ = line_scan_offset_ = total_argument_bytes_ = 0;
    arg_ranges_.clear();
  }
  void free_large_buffers();
  Status fail(std::string error) {
    error_ = std::move(error);
    args_.clear();
    return Status::kError;
  }

  static constexpr std::int64_t kMaxUnauthenticatedArguments = 10;
  // The maximum size of one argument from a client that has not authenticated.
  static constexpr std::int64_t kMaxUnauthenticatedBulkBytes = 16'384;

  Limits limits_;
  // Whether the client is authenticated. If not, stricter size limits apply.
  bool is_authenticated_ = true;
  // The state of an incomplete request. Positions are offsets from its first byte, so they stay
  // valid when the buffer moves.
  ParseState state_ = ParseState::kFirstByte;
  std::size_t parse_offset_ = 0;      // the next byte to parse
  std::size_t line_scan_offset_ = 0;  // where the search for the end of the line continues
  std::size_t remaining_arg_count_ = 0;
  std::size_t bulk_size_bytes_ = 0;
  // The total length of the request's arguments so far.
  std::size_t total_argument_bytes_ = 0;
  std::vector<ByteRange> arg_ranges_;
  // The results of the last parse().
  std::size_t consumed_bytes_ = 0;
  std::vector<std::string_view> args_;
  std::string unquoted_args_buffer_;
  std::string error_;
};

// Appends replies to a string. For a RESP2 client, RESP3 types are converted as in Redis. No
// function fails. The caller must give each aggregate the right number of elements. No argument
// may point into the output.
class Writer {
 public:
  // Creates a writer that appends to `out`, which must outlive the writer.
  Writer(std::string& out, Protocol protocol) : out_(out), protocol_(protocol) {}

  // Returns the protocol version in which replies are written.
  [[nodiscard]] Protocol protocol() const { return protocol_; }
  // Appends a reply that is already encoded in this protocol.
  void raw(std::string_view bytes) { out_ += bytes; }
  // Returns the length of the output string in bytes.
  [[nodiscard]] std::size_t size() const { return out_.size(); }
  // Truncates the output to `size` bytes, an earlier result of size().
  void cut_back(std::size_t size) { out_.resize(size); }

  // Writes a status such as "OK" (spec: Simple strings). CR and LF become spaces, because they
  // would otherwise end the reply early.
  void simple_string(std::string_view text) { write_line('+', text); }
  // Writes an error (spec: Simple errors). `text` begins with an error code, as in "ERR syntax
  // error". CR and LF become spaces.
  void error(std::string_view text) { write_line('-', text); }
  // Writes `number` as a signed 64-bit integer (spec: Integers).
  void integer(std::integral auto number) { write_header(':', static_cast<std::int64_t>(number)); }
  // Writes a binary-safe string (spec: Bulk strings).
  void bulk(std::string_view bytes) { write_bulk('$', bytes); }

  // Writes a null (spec: Nulls). RESP2 gets a null bulk string.
  void null() { out_ += is_resp3() ? "_\r\n" : "$-1\r\n"; }
  // Writes a null in place of an array (spec: Nulls). RESP2 gets a null array.
  void null_array() { out_ += is_resp3() ? "_\r\n" : "*-1\r\n"; }

  // Begins an array (spec: Arrays). Write its `count` elements next.
  void array(std::size_t count) { write_aggregate_header('*', count); }
  // Begins a map (spec: Maps). Write its `count` key-value pairs next. RESP2 gets a flat array.
  void map(std::size_t count) {
    is_resp3() ? write_aggregate_header('%', count) : write_aggregate_header('*', 2 * count);
  }
  // Begins a set (spec: Sets). Write its `count` elements next. RESP2 gets an array.
  void set(std::size_t count) { write_aggregate_header(is_resp3() ? '~' : '*', count); }
  // Begins a push message (spec: Pushes). Write its `count` elements next. RESP2 gets an array.
  void push(std::size_t count) { write_aggregate_header(is_resp3() ? '>' : '*', count); }
  // Writes one key of a map and its value, both as bulk strings.
  void field(std::string_view name, std::string_view value) {
    bulk(name);
    bulk(value);
  }
  // Writes one key of a map and its integer value.
  void field(std::string_view name, std::integral auto value) {
    bulk(name);
    integer(value);
  }
  // Begins the attributes of a reply (spec: Attributes). Write `count` key-value pairs next, and
  // then the reply. In RESP2, which has no attributes, writes nothing and returns false. The caller
  // must then omit the pairs.
  [[nodiscard]] bool attribute(std::size_t count) {
    if (!is_resp3()) return false;
    write_aggregate_header('|', count);
    return true;
  }

  // Writes true or false (spec: Booleans). RESP2 gets the integer 1 or 0.
  void boolean(bool value);
  // Writes a double in the format of number_text() (spec: Doubles). RESP2 gets a bulk string.
  void double_number(double number);
  // Writes a decimal integer of any length (spec: Big numbers). RESP2 gets a bulk string.
  void big_number(std::string_view decimal) {
    is_resp3() ? write_line('(', decimal) : bulk(decimal);
  }
  // Writes a text to be shown as it is (spec: Verbatim strings). `format` is "txt" or "mkd". A
  // format that is not three bytes long is replaced by "txt". RESP2 gets a bulk string.
  void verbatim(std::string_view format, std::string_view text) {
    if (!is_resp3()) return bulk(text);
    write_header('=', static_cast<std::int64_t>(text.size() + 4));
    out_.append(format.size() == 3 ? format : "txt").append(":").append(text).append("\r\n");
  }
  // Writes a binary-safe error (spec: Bulk errors). RESP2 gets a simple error.
  void bulk_error(std::string_view text) { is_resp3() ? write_bulk('!', text) : error(text); }

 private:
  [[nodiscard]] bool is_resp3() const { return protocol_ == Protocol::kResp3; }
  // Writes a one-line reply: the `type` byte, `text` and CRLF. CR and LF in `text` become spaces.
  void write_line(char type, std::string_view text) {
    out_ += type;
    const std::size_t text_start = out_.size();
    out_ += text;
    for (char& c : std::span(out_).subspan(text_start)) c = c == '\r' || c == '\n' ? ' ' : c;
    out_ += "\r\n";
  }
  void write_header(char type, std::int64_t number) {
    std::array<char, 24> header;  // room for the type byte, a sign, 19 digits and CR LF
    header[0] = type;
    char* end = std::to_chars(header.data() + 1, header.data() + header.size(), number).ptr;
    *end++ = '\r';
    *end++ = '\n';
    out_.append(header.data(), end);
  }
  void write_aggregate_header(char type, std::size_t count) {
    write_header(type, static_cast<std::int64_t>(count));
  }
  void write_bulk(char type, std::string_view bytes) {
    write_header(type, static_cast<std::int64_t>(bytes.size()));
    // Reserve space for everything at once, so that the string grows at most once.
    const std::size_t needed_bytes = out_.size() + bytes.size() + 2;
    if (needed_bytes > out_.capacity()) out_.reserve(std::max(needed_bytes, 2 * out_.capacity()));
    out_.append(bytes).append("\r\n", 2);
  }

  std::string& out_;
  Protocol protocol_;
};

// The type of a value, named by its first byte in the protocol. In RESP3, every null is `_`.
enum class Kind : char {
  kSimpleString = '+',
  kError = '-',
  kInteger = ':',
  kBulkString = '$',
  kArray = '*',
  kNull = '_',
  kNullArray = 0,  // RESP2's "*-1", which has no type byte of its own
  kBoolean = '#',
  kDouble = ',',
  kBigNumber = '(',
  kBulkError = '!',
  kVerbatim = '=',
  kMap = '%',
  kSet = '~',
  kPush = '>',
};

// A parsed reply. It owns its strings.
struct Value {
  Kind kind = Kind::kNull;
  std::array<char, 3> format = {'t', 'x', 't'};  // the format of a verbatim string
  std::int64_t integer = 0;                      // the value of an integer, or a boolean as 0 or 1
  double number = 0;                             // the value of a double
  std::string text = {};                         // the bytes of a string, an error or a big number
  // The elements of an aggregate. In a map, keys and values alternate.
  std::vector<Value> elements = {};
  // The RESP3 attributes that preceded this value. Keys and values alternate.
  std::vector<Value> attributes = {};

  bool operator==(const Value&) const = default;
};

// Parses replies of RESP2 and RESP3, one value at a time, including push messages. The buffer and
// consumed() work as for RequestParser. Streamed types are refused, because Redis does not send
// them.
class ReplyParser {
 public:
  // Creates a parser for one connection. A reply that exceeds `limits` is an error.
  explicit ReplyParser(Limits limits = {}) : limits_(limits) {}

  // Parses the next reply (spec: RESP protocol description). Returns kComplete if value() holds the
  // reply, and kIncomplete if more bytes are needed. Returns kError if the reply is malformed or
  // exceeds the limits; all later calls then fail, too.
  Status parse(std::string_view unconsumed);
  // Returns how many bytes to drop from the front of the buffer after parse(), whatever its status.
  [[nodiscard]] std::size_t consumed() const { return consumed_bytes_; }
  // Returns the reply that parse() has completed. The reply is valid until the next parse().
  [[nodiscard]] const Value& value() const { return value_; }
  // Moves the completed reply out of the parser. value() is a RESP null afterwards.
  [[nodiscard]] Value take() { return std::exchange(value_, Value{}); }
  // Returns why parse() has failed. The connection can no longer be used.
  [[nodiscard]] std::string_view error() const { return error_; }

 private:
  // An aggregate (such as an array or a map) whose elements have not all been parsed yet.
  struct OpenAggregate {
    Value value = {};
    std::size_t remaining_element_count = 0;
    bool is_attribute = false;
    std::vector<Value> next_element_attributes = {};  // attributes received for the next element
  };

  Status parse_element(std::string_view unconsumed);
  Status parse_line(char type, std::string_view text);
  Status add_text_element(Kind kind, std::string_view text) {
    if (!try_add_to_reply_size(text.size())) return fail("reply too large");
    return add_element({.kind = kind, .text = std::string(text)});
  }
  Status parse_integer_reply(std::string_view text);
  Status parse_double(std::string_view text);
  Status parse_bulk_header(char type, std::string_view length_text) {
    if (length_text == "?") return fail("streamed types are not supported");
    const auto size = parse_integer(length_text);
    if (type == '$' && size == -1) return add_element({});
    if (!size || *size < (type == '=' ? 4 : 0)) return fail("invalid bulk length");
    if (!try_add_to_reply_size(static_cast<std::uint64_t>(*size))) return fail("reply too large");
    pending_bulk_size_bytes_ = static_cast<std::size_t>(*size);
    pending_bulk_type_ = type;
    return Status::kComplete;
  }
  // Begins an aggregate, such as an array or a map. `length_text` is the length from its header.
  Status begin_aggregate(char type, std::string_view length_text);
  Status parse_bulk_body(std::string_view unconsumed);
  // Adds a complete value to the innermost open aggregate.
  Status add_element(Value value) {
    OpenAggregate& parent = open_aggregates_.back();
    value.attributes = std::exchange(parent.next_element_attributes, {});
    parent.value.elements.push_back(std::move(value));
    --parent.remaining_element_count;
    return close_finished_aggregate();
  }
  // If the innermost open aggregate has all its elements, closes it and adds it to its parent.
  Status close_finished_aggregate() {
    if (open_aggregates_.size() == 1 || open_aggregates_.back().remaining_element_count > 0)
      return Status::kComplete;
    OpenAggregate finished_aggregate = std::move(open_aggregates_.back());
    open_aggregates_.pop_back();
    if (!finished_aggregate.is_attribute) return add_element(std::move(finished_aggregate.value));
    std::ranges::move(finished_aggregate.value.elements,
                      std::back_inserter(open_aggregates_.back().next_element_attributes));
    return Status::kComplete;
  }
  // Adds `size_bytes` to the size of the reply. Returns false if that would exceed the limit.
  [[nodiscard]] bool try_add_to_reply_size(std::size_t size_bytes) {
    if (size_bytes > limits_.max_request_size_bytes - total_string_bytes_) return false;
    total_string_bytes_ += size_bytes;
    return true;
  }
  Status fail(std::string_view reason) {
    error_ = "Protocol error: " + std::string(reason);
    open_aggregates_.clear();
    return Status::kError;
  }

  Limits limits_;
  // The stack of unfinished aggregates in the current reply. The bottom of the stack is a
  // placeholder whose only element will be the reply.
  std::vector<OpenAggregate> open_aggregates_;
  std::size_t line_scan_offset_ = 0;
  std::optional<std::size_t> pending_bulk_size_bytes_;
  char pending_bulk_type_ = 0;
  std::size_t total_string_bytes_ = 0;
  std::size_t total_element_count_ = 0;
  // The results of the last parse().
  std::size_t consumed_bytes_ = 0;
  Value value_;
  std::string error_;
};

// Writes `value` with its attributes and nested elements. Parsing the output gives an equal value,
// except for what the protocol can't express: NaN, RESP3 types in RESP2, a null array in RESP3, and
// line breaks in a simple string or an error.
void write(Writer& writer, const Value& value);

// Appends a request to `out`, as an array of bulk strings (spec: Sending commands to a Redis
// server). `args` begins with the command name.
void append_command(std::string& out, std::span<const std::string_view> args);
// Appends a request that is given as a list: append_command(out, {"GET", key}).
void append_command(std::string& out, std::initializer_list<std::string_view> args);

// ---- Bodies: lines and numbers, shared by both parsers --------------------------------------

// The largest buffer capacities that RequestParser keeps between requests. It frees larger buffers.
inline constexpr std::size_t kKeptArguments = 1024;
inline constexpr std::size_t kKeptInlineSizeBytes = 1024;
inline constexpr std::string_view kBlanks = " \t\r\n\v\f";
// The characters that end an unquoted argument of an inline command.
inline constexpr std::string_view kTokenEnds = " \t\r\n";

// Formats a double with the fewest digits that identify it, or as "inf", "-inf" or "nan". Switches
// to scientific notation by the rule that Redis 7.4 uses for sorted set scores.
[[nodiscard]] inline std::string number_text(double number) {
  if (!std::isfinite(number)) return std::isnan(number) ? "nan" : number < 0 ? "-inf" : "inf";
  const std::string sign = std::signbit(number) ? "-" : "";
  number = std::abs(number);
  if (number <= 0x1p62 && number == std::trunc(number))
    return sign + std::to_string(static_cast<std::int64_t>(number));
  std::array<char, 32> buffer{};
  std::to_chars(buffer.data(), &buffer.back(), number, std::chars_format::scientific);
  const std::string text = buffer.data();
  const std::size_t e_position = text.find('e');
  const int exponent = std::stoi(text.substr(e_position + 1));
  const auto abs_exponent = static_cast<std::size_t>(std::abs(exponent));
  std::string digits = text.substr(0, e_position);
  std::erase(digits, '.');
  // The number equals `digits` * 10^power_of_ten. For example, `power_of_ten` is 2 for 1500, and -1
  // for 1.5.
  const int power_of_ten = exponent + 1 - static_cast<int>(digits.size());
  if (power_of_ten > 7 || (power_of_ten <= -7 && abs_exponent >= 4))
    return sign + text.substr(0, e_position + 2) + std::to_string(abs_exponent);
  if (power_of_ten >= 0) return sign + digits.append(static_cast<std::size_t>(power_of_ten), '0');
  return sign + (exponent < 0 ? "0." + digits.insert(0, abs_exponent - 1, '0')
                              : digits.insert(abs_exponent + 1, "."));
}

// The result of searching for the CR LF that ends a line.
enum class LineEnd : std::uint8_t { kFound, kNotYet, kTooLong, kNoLineFeed };

// Finds the CR LF at the end of a line. The line begins at `line_start`. The search resumes at
// `scan_offset`, and advances that offset to the CR. A line of more than `max_line_bytes` is too
// long, whether or not its end has arrived.
[[nodiscard]] inline LineEnd find_crlf(std::string_view bytes, std::size_t line_start,
                                       std::size_t max_line_bytes, std::size_t& scan_offset) {
  const std::size_t scan_end =
      bytes.size() - line_start <= max_line_bytes ? bytes.size() : line_start + max_line_bytes + 1;
  while (scan_offset < scan_end && bytes[scan_offset] != '\r') ++scan_offset;
  if (scan_offset - line_start > max_line_bytes) return LineEnd::kTooLong;
  if (bytes.size() - scan_offset < 2) return LineEnd::kNotYet;
  return bytes[scan_offset + 1] == '\n' ? LineEnd::kFound : LineEnd::kNoLineFeed;
}

// Returns `byte` in single quotes, for error texts. An unprintable byte is written as \xHH.
[[nodiscard]] inline std::string quoted_byte(char byte) {
  const auto byte_value = static_cast<unsigned char>(byte);
  if (byte_value >= 0x20 && byte_value < 0x7F) return {'\'', byte, '\''};
  constexpr std::string_view kHexDigits = "0123456789abcdef";
  return {'\'', '\\', 'x', kHexDigits[byte_value >> 4U], kHexDigits[byte_value & 0xFU], '\''};
}

// ---- Bodies: RequestParser ------------------------------------------------------------------

inline Status RequestParser::parse(std::string_view unconsumed) {
  consumed_bytes_ = 0;
  if (!error_.empty()) return Status::kError;
  if (state_ == ParseState::kFirstByte) free_large_buffers();
  for (;;) {
    const Status status = parse_request(unconsumed.substr(consumed_bytes_));
    if (status != Status::kComplete) return status;
    consumed_bytes_ += parse_offset_;
    reset_for_next_request();
    if (!args_.empty()) return Status::kComplete;
  }
}

inline Status RequestParser::parse_request(std::string_view request) {
  if (request.empty()) return Status::kIncomplete;
  if (state_ == ParseState::kFirstByte)
    state_ = request[0] == '*' ? ParseState::kArgumentCount : ParseState::kInline;
  if (state_ == ParseState::kInline) return parse_inline(request);
  if (state_ == ParseState::kArgumentCount) {
    const Status status = parse_argument_count(request);
    if (status != Status::kComplete) return status;
  }
  // Check on every call, because set_limits() may have lowered the limits.
  if (arg_ranges_.size() + remaining_arg_count_ > limits_.max_arguments ||
      total_argument_bytes_ > limits_.max_request_size_bytes)
    return fail("ERR request too large");
  while (remaining_arg_count_ > 0) {
    const bool expects_bulk_header = state_ == ParseState::kBulkHeader;
    const Status status =
        expects_bulk_header ? parse_bulk_header(request) : parse_bulk_body(request);
    if (status != Status::kComplete) return status;
  }
  build_argument_views(request);
  return Status::kComplete;
}

inline Status RequestParser::parse_argument_count(std::string_view request) {
  const LineEnd line_end = find_crlf(request, 0, limits_.max_inline_size_bytes, line_scan_offset_);
  if (line_end == LineEnd::kNotYet) return Status::kIncomplete;
  if (line_end == LineEnd::kTooLong) return fail("ERR Protocol error: too big mbulk count string");
  if (line_end == LineEnd::kNoLineFeed) return fail("ERR Protocol error: invalid multibulk length");
  const auto argument_count = parse_integer(request.substr(1, line_scan_offset_ - 1));
  if (!argument_count || *argument_count > std::numeric_limits<std::int32_t>::max()) {
    return fail("ERR Protocol error: invalid multibulk length");
  }
  if (!is_authenticated_ && *argument_count > kMaxUnauthenticatedArguments) {
    return fail("ERR Protocol error: unauthenticated multibulk length");
  }
  remaining_arg_count_ = *argument_count > 0 ? static_cast<std::size_t>(*argument_count) : 0;
  parse_offset_ = line_scan_offset_ += 2;
  state_ = ParseState::kBulkHeader;
  return Status::kComplete;
}

inline Status RequestParser::parse_bulk_header(std::string_view request) {
  if (parse_offset_ == request.size()) return Status::kIncomplete;
  if (request[parse_offset_] != '$') {
    return fail("ERR Protocol error: expected '$', got " + quoted_byte(request[parse_offset_]));
  }
  const LineEnd line_end =
      find_crlf(request, parse_offset_, limits_.max_inline_size_bytes, line_scan_offset_);
  if (line_end == LineEnd::kNotYet) return Status::kIncomplete;
  if (line_end == LineEnd::kTooLong) return fail("ERR Protocol error: too big bulk count string");
  if (line_end == LineEnd::kNoLineFeed) return fail("ERR Protocol error: invalid bulk length");
  const auto size =
      parse_integer(request.substr(parse_offset_ + 1, line_scan_offset_ - parse_offset_ - 1));
  if (!size || *size < 0) return fail("ERR Protocol error: invalid bulk length");
  if (!is_authenticated_ && *size > kMaxUnauthenticatedBulkBytes) {
    return fail("ERR Protocol error: unauthenticated bulk length");
  }
  if (total_argument_bytes_ + static_cast<std::uint64_t>(*size) > limits_.max_request_size_bytes) {
    return fail("ERR request too large");
  }
  bulk_size_bytes_ = static_cast<std::size_t>(*size);
  total_argument_bytes_ += bulk_size_bytes_;
  parse_offset_ = line_scan_offset_ + 2;
  state_ = ParseState::kBulkBody;
  return Status::kComplete;
}

// Parses the bytes of one argument. Checks that CR LF follows them, so that a wrong length is
// detected at once. Redis omits this check.
inline Status RequestParser::parse_bulk_body(std::string_view request) {
  const std::size_t body_end = parse_offset_ + bulk_size_bytes_;
  const std::string_view terminator = request.substr(std::min(body_end, request.size()), 2);
  if (terminator.empty() || terminator == "\r") return Status::kIncomplete;
  if (terminator != "\r\n") return fail("ERR Protocol error: expected CRLF after bulk string");
  arg_ranges_.push_back({parse_offset_, bulk_size_bytes_});
  parse_offset_ = line_scan_offset_ = body_end + 2;
  --remaining_arg_count_;
  state_ = ParseState::kBulkHeader;
  return Status::kComplete;
}

// Parses an inline command, which ends with LF or CR LF (processInlineBuffer in Redis).
inline Status RequestParser::parse_inline(std::string_view request) {
  const std::string_view line =
      request.substr(0, std::min(request.size(), limits_.max_inline_size_bytes) + 1);
  const std::size_t newline_offset = line.find('\n', line_scan_offset_);
  if (newline_offset == std::string_view::npos) {
    line_scan_offset_ = line.size();
    if (line.size() <= limits_.max_inline_size_bytes) return Status::kIncomplete;
    return fail("ERR Protocol error: too big inline request");
  }
  const bool has_cr = newline_offset > 0 && line[newline_offset - 1] == '\r';
  if (!try_split_inline(line.substr(0, has_cr ? newline_offset - 1 : newline_offset))) {
    return fail("ERR Protocol error: unbalanced quotes in request");
  }
  if (args_.size() > limits_.max_arguments) return fail("ERR request too large");
  for (const std::string_view arg : args_) total_argument_bytes_ += arg.size();
  if (total_argument_bytes_ > limits_.max_request_size_bytes) return fail("ERR request too large");
  parse_offset_ = newline_offset + 1;
  return Status::kComplete;
}

// Splits an inline command into args_. Returns false if its quotes are unbalanced. Follows
// sdssplitargs in Redis, except that NUL is an ordinary character. Space for the whole line is
// reserved in unquoted_args_buffer_ first, so appending to it never invalidates the views in args_.
inline bool RequestParser::try_split_inline(std::string_view line) {
  args_.clear();
  unquoted_args_buffer_.clear();
  const bool has_quotes = line.find_first_of("\"'") != std::string_view::npos;
  // Keep even a short line on the heap, so that the views survive a move of the parser.
  if (has_quotes) unquoted_args_buffer_.reserve(std::max(line.size(), sizeof(std::string)));
  std::size_t offset = line.find_first_not_of(kBlanks);
  while (offset != std::string_view::npos) {
    if (has_quotes) {
      const std::size_t argument_start = unquoted_args_buffer_.size();
      if (!try_parse_inline_argument(line, offset)) return false;
      args_.push_back(std::string_view(unquoted_args_buffer_).substr(argument_start));
    } else {
      const std::size_t end = std::min(line.find_first_of(kTokenEnds, offset), line.size());
      args_.push_back(line.substr(offset, end - offset));
      offset = end;
    }
    offset = line.find_first_not_of(kBlanks, offset);
  }
  return true;
}

// Parses one argument with quotes, starting at `offset`. Returns false if a quote is not closed, or
// if the closing quote is not followed by a space.
inline bool RequestParser::try_parse_inline_argument(std::string_view line, std::size_t& offset) {
  char open_quote = 0;
  for (; offset < line.size(); ++offset) {
    const char c = line[offset];
    if (open_quote == 0 && kTokenEnds.find(c) != std::string_view::npos) return true;
    if (open_quote == 0 && (c == '"' || c == '\'')) {
      open_quote = c;
    } else if (open_quote == 0) {
      unquoted_args_buffer_ += c;
    } else if (c != open_quote) {
      parse_char_in_quotes(line, offset, open_quote);
    } else {
      ++offset;
      return offset == line.size() || kBlanks.find(line[offset]) != std::string_view::npos;
    }
  }
  return open_quote == 0;
}

// Parses one character inside quotes, and moves `offset` to the last byte parsed. Double quotes
// allow the escapes \n \r \t \b \a \xHH; a backslash before any other character stands for that
// character. Single quotes allow only \'.
inline void RequestParser::parse_char_in_quotes(std::string_view line, std::size_t& offset,
                                                char quote) {
  constexpr std::string_view escape_letters = "nrtba";
  constexpr std::string_view control_characters = "\n\r\t\b\a";
  const bool is_escape = line[offset] == '\\' && offset + 1 < line.size();
  if (!is_escape || (quote == '\'' && line[offset + 1] != '\'')) {
    unquoted_args_buffer_ += line[offset];
    return;
  }
  const char escape_letter = line[++offset];
  if (quote == '"' && escape_letter == 'x' && line.size() - offset > 2) {
    unsigned byte_value = 0;
    const char* const digits = line.data() + offset + 1;
    if (std::from_chars(digits, digits + 2, byte_value, 16).ptr == digits + 2) {
      unquoted_args_buffer_ += static_cast<char>(byte_value);
      offset += 2;
      return;
    }
  }
  const std::size_t escape_index =
      quote == '"' ? escape_letters.find(escape_letter) : std::string_view::npos;
  unquoted_args_buffer_ +=
      escape_index == std::string_view::npos ? escape_letter : control_characters[escape_index];
}

inline void RequestParser::free_large_buffers() {
  if (args_.capacity() > kKeptArguments) std::vector<std::string_view>().swap(args_);
  if (arg_ranges_.capacity() > kKeptArguments) std::vector<ByteRange>().swap(arg_ranges_);
  if (unquoted_args_buffer_.capacity() > kKeptInlineSizeBytes)
    std::string().swap(unquoted_args_buffer_);
}

// ---- Bodies: Writer -------------------------------------------------------------------------

inline void Writer::boolean(bool value) {
  if (!is_resp3()) return integer(value ? 1 : 0);
  out_ += value ? "#t\r\n" : "#f\r\n";
}

inline void Writer::double_number(double number) {
  const std::string text = number_text(number);
  is_resp3() ? write_line(',', text) : bulk(text);
}

// Writes a scalar completely, or the header of an aggregate.
inline void write_head(Writer& writer, const Value& value) {
  const Kind kind = value.kind;
  const std::size_t count = value.elements.size();
  if (kind == Kind::kSimpleString) return writer.simple_string(value.text);
  if (kind == Kind::kError) return writer.error(value.text);
  if (kind == Kind::kInteger) return writer.integer(value.integer);
  if (kind == Kind::kBulkString) return writer.bulk(value.text);
  if (kind == Kind::kArray) return writer.array(count);
  if (kind == Kind::kNull) return writer.null();
  if (kind == Kind::kNullArray) return writer.null_array();
  if (kind == Kind::kBoolean) return writer.boolean(value.integer != 0);
  if (kind == Kind::kDouble) return writer.double_number(value.number);
  if (kind == Kind::kBigNumber) return writer.big_number(value.text);
  if (kind == Kind::kBulkError) return writer.bulk_error(value.text);
  if (kind == Kind::kVerbatim) return writer.verbatim({value.format.data(), 3}, value.text);
  if (kind == Kind::kMap) return writer.map(count / 2);
  if (kind == Kind::kSet) return writer.set(count);
  writer.push(count);
}

inline void write(Writer& writer, const Value& value) {
  if (!value.attributes.empty() && writer.attribute(value.attributes.size() / 2)) {
    for (const Value& attribute : value.attributes) write(writer, attribute);
  }
  write_head(writer, value);
  for (const Value& element : value.elements) write(writer, element);
}

inline void append_command(std::string& out, std::span<const std::string_view> args) {
  Writer writer(out, Protocol::kResp2);
  writer.array(args.size());
  for (const std::string_view arg : args) writer.bulk(arg);
}

inline void append_command(std::string& out, std::initializer_list<std::string_view> args) {
  append_command(out, std::span<const std::string_view>(args.begin(), args.size()));
}

// ---- Bodies: ReplyParser --------------------------------------------------------------------

inline Status ReplyParser::parse(std::string_view unconsumed) {
  consumed_bytes_ = 0;
  if (!error_.empty()) return Status::kError;
  if (open_aggregates_.empty()) open_aggregates_.push_back({.remaining_element_count = 1});
  while (open_aggregates_.front().remaining_element_count > 0) {
    const Status status = parse_element(unconsumed.substr(consumed_bytes_));
    if (status != Status::kComplete) return status;
  }
  value_ = std::move(open_aggregates_.front().value.elements.front());
  open_aggregates_.clear();
  total_string_bytes_ = total_element_count_ = 0;
  return Status::kComplete;
}

// Parses one line, or the bytes of one bulk string.
inline Status ReplyParser::parse_element(std::string_view unconsumed) {
  if (pending_bulk_size_bytes_) return parse_bulk_body(unconsumed);
  if (unconsumed.empty()) return Status::kIncomplete;
  if (unconsumed[0] == ';' || unconsumed[0] == '.') return fail("streamed types are not supported");
  if (std::string_view("+-:$*_#,(!=%~>|").find(unconsumed[0]) == std::string_view::npos) {
    return fail("unknown reply type " + quoted_byte(unconsumed[0]));
  }
  const LineEnd line_end =
      find_crlf(unconsumed, 0, limits_.max_inline_size_bytes, line_scan_offset_);
  if (line_end == LineEnd::kNotYet) return Status::kIncomplete;
  if (line_end == LineEnd::kTooLong) return fail("too big line");
  if (line_end == LineEnd::kNoLineFeed) return fail("expected LF after CR");
  const std::string_view text = unconsumed.substr(1, line_scan_offset_ - 1);
  consumed_bytes_ += line_scan_offset_ + 2;
  line_scan_offset_ = 0;
  return parse_line(unconsumed[0], text);
}

inline Status ReplyParser::parse_line(char type, std::string_view text) {
  if (type == '+' || type == '-') return add_text_element(static_cast<Kind>(type), text);
  if (type == '$' || type == '!' || type == '=') return parse_bulk_header(type, text);
  if (type == ':') return parse_integer_reply(text);
  if (type == '_') return text.empty() ? add_element({}) : fail("invalid null");
  if (type == '#' && text == "t") return add_element({.kind = Kind::kBoolean, .integer = 1});
  if (type == '#' && text == "f") return add_element({.kind = Kind::kBoolean, .integer = 0});
  if (type == '#') return fail("invalid boolean");
  if (type == ',') return parse_double(text);
  if (type == '(') return add_text_element(Kind::kBigNumber, text);  // the text is not validated
  return begin_aggregate(type, text);
}

// Returns `number` without its optional leading plus sign (spec: Integers; Doubles).
[[nodiscard]] inline std::string_view without_plus(std::string_view number) {
  return number.substr(number.starts_with('+') && !number.starts_with("+-") ? 1 : 0);
}

inline Status ReplyParser::parse_integer_reply(std::string_view text) {
  const auto number = parse_integer(without_plus(text));
  if (!number) return fail("invalid integer");
  return add_element({.kind = Kind::kInteger, .integer = *number});
}

inline Status ReplyParser::parse_double(std::string_view text) {
  const std::string_view digits = without_plus(text);
#ifdef __cpp_lib_to_chars
  double number = 0;
  const char* const end = digits.data() + digits.size();
  const auto [parsed_end, error_code] = std::from_chars(digits.data(), end, number);
  if (error_code != std::errc{} || parsed_end != end) return fail("invalid double");
#else  // from_chars() can't parse doubles (macOS). This code assumes a locale with a decimal dot.
  const std::string terminated_digits(digits);
  char* parsed_end = nullptr;
  const double number = std::strtod(terminated_digits.c_str(), &parsed_end);
  if (terminated_digits.empty() ||
      parsed_end != terminated_digits.c_str() + terminated_digits.size())
    return fail("invalid double");
#endif
  return add_element({.kind = Kind::kDouble, .number = number});
}

inline Status ReplyParser::parse_bulk_body(std::string_view unconsumed) {
  const std::string_view crlf = "\r\n";
  if (unconsumed.size() > *pending_bulk_size_bytes_ &&
      !crlf.starts_with(unconsumed.substr(*pending_bulk_size_bytes_, 2))) {
    return fail("expected CRLF after bulk string");
  }
  if (unconsumed.size() < *pending_bulk_size_bytes_ + 2) return Status::kIncomplete;
  const std::string_view bytes = unconsumed.substr(0, *pending_bulk_size_bytes_);
  consumed_bytes_ += bytes.size() + 2;
  pending_bulk_size_bytes_.reset();
  if (pending_bulk_type_ != '=') {
    return add_element({.kind = static_cast<Kind>(pending_bulk_type_), .text = std::string(bytes)});
  }
  if (bytes[3] != ':') return fail("invalid verbatim string");
  return add_element({.kind = Kind::kVerbatim,
                      .format = {bytes[0], bytes[1], bytes[2]},
                      .text = std::string(bytes.substr(4))});
}

inline Status ReplyParser::begin_aggregate(char type, std::string_view length_text) {
  if (length_text == "?") return fail("streamed types are not supported");
  const auto count = parse_integer(length_text);
  if (type == '*' && count == -1) return add_element({.kind = Kind::kNullArray});
  if (!count || *count < 0) return fail("invalid aggregate length");
  const std::uint64_t elements_per_item = type == '%' || type == '|' ? 2 : 1;
  const std::size_t remaining_element_budget = limits_.max_arguments - total_element_count_;
  if (static_cast<std::uint64_t>(*count) > remaining_element_budget / elements_per_item)
    return fail("too many elements");
  if (open_aggregates_.size() > limits_.max_nesting) return fail("aggregates nested too deeply");
  OpenAggregate aggregate{
      .remaining_element_count = static_cast<std::size_t>(*count) * elements_per_item,
      .is_attribute = type == '|'};
  aggregate.value.kind = static_cast<Kind>(type);
  total_element_count_ += aggregate.remaining_element_count;
  open_aggregates_.push_back(std::move(aggregate));
  return close_finished_aggregate();
}

}  // namespace seshat::resp

#endif  // SESHAT_RESP_HPP
