// RDB files, byte by byte. tests/redis/dump.py exchanges them with a real Redis.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <fstream>
#include <iterator>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <vector>

#include "seshat/add_ons/backup/rdb_codec.hpp"
#include "seshat/add_ons/backup/rdb_file.hpp"
#include "seshat/add_ons/backup/rdb_value.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/crc.hpp"
#include "support/catch.hpp"

namespace seshat::rdb_test {
namespace {

using backup::Record;
using backup::RecordType;
using backup::serialize_stream_item;
using namespace std::string_literals;

// Reads pieces of `file`, as a disk gives them.
backup::RdbInput::ReadCallback read_of(std::string_view file) {
  return [file](char* into, std::size_t size) mutable {
    const std::size_t got = std::min(size, file.size());
    std::copy_n(file.begin(), got, into);
    file.remove_prefix(got);
    return Result<std::size_t>(got);
  };
}

// Key, value, database, expiry.
using Row = std::tuple<std::string, std::string, std::uint32_t, std::optional<std::uint64_t>>;

struct Dump {
  backup::BackupInfo info;
  std::vector<Row> rows;
  std::string problem;
};

Dump read_all(std::string_view file) {
  Dump dump;
  const auto reader = backup::RdbReader::open(read_of(file));
  if (!reader) {
    dump.problem = reader.error().text;
    return dump;
  }
  dump.info = (*reader)->info();
  for (Record record;;) {
    const Result<bool> more = (*reader)->next(record);
    if (!more) dump.problem = more.error().text;
    if (!more || !*more) return dump;
    dump.rows.emplace_back(record.key, record.value, record.database, record.expires_at_ms);
  }
}

std::string checksum_of(std::string_view bytes) {
  std::string checksum;
  for (int shift = 0; shift < 64; shift += 8) {
    checksum += static_cast<char>(crc64(bytes) >> shift);
  }
  return checksum;
}

// A file with these parts.
std::string file_of(const std::string& parts) {
  const std::string file = "REDIS0010" + parts + "\xff";
  return file + checksum_of(file);
}

// The value of a file with one key, whose value is `encoded`.
std::string value_of(const std::string& encoded) {
  const Dump dump = read_all(file_of("\0\1k"s + encoded));
  INFO(dump.problem);
  REQUIRE(dump.problem.empty());
  REQUIRE(dump.rows.size() == 1);
  return std::get<1>(dump.rows.front());
}

struct OwnedElement {
  std::string name;
  std::string value;
  double score;
  friend bool operator==(const OwnedElement&, const OwnedElement&) = default;
};
using Elements = std::vector<OwnedElement>;
constexpr double kInfinity = std::numeric_limits<double>::infinity();

// All elements of the keys of a file with these parts.
Elements elements_of(const std::string& parts) {
  Elements elements;
  const auto reader = backup::RdbReader::open(read_of(file_of(parts)));
  REQUIRE(reader);
  for (Record record;;) {
    const Result<bool> more = (*reader)->next(record);
    INFO((more ? "" : more.error().text));
    REQUIRE(more);
    if (!*more) return elements;
    backup::ElementReader in(record);
    for (backup::Element element; in.next(element);) {
      elements.push_back({std::string(element.name), std::string(element.value), element.score});
    }
    CHECK_FALSE(in.is_damaged());
  }
}

std::string written(const std::vector<Record>& records) {
  std::string file;
  backup::RdbWriter writer({.taken_at_ms = 1'800'000'000'000, .server_version = "0.3.0"},
                           [&](std::string_view bytes) {
                             file += bytes;
                             return Result<void>();
                           });
  for (const Record& record : records) REQUIRE(writer.add(record));
  REQUIRE(writer.finish());
  return file;
}

}  // namespace

TEST_CASE("the checksum is that of Redis, also if it is computed in pieces", "[rdb]") {
  CHECK(crc64("123456789") == 0xe9c6d914c4b8d9ca);
  CHECK(crc64("56789", crc64("1234")) == 0xe9c6d914c4b8d9ca);
  CHECK(crc64("0123456789abcdef", crc64("x")) == crc64("x0123456789abcdef"));
}

// ---- Reading ------------------------------------------------------------------------------------

TEST_CASE("strings of an RDB file are read in every encoding", "[rdb]") {
  CHECK(value_of("\5value") == "value");
  CHECK(value_of("\0"s) == "");
  CHECK(value_of("\x40\x41"s + std::string(65, 'x')) == std::string(65, 'x'));
  CHECK(value_of("\x80\0\1\0\0"s + std::string(65'536, 'x')) == std::string(65'536, 'x'));
  CHECK(value_of("\x81\0\0\0\0\0\0\0\2ab"s) == "ab");
  CHECK(value_of("\xc0\x80"s) == "-128");
  CHECK(value_of("\xc1\xff\x7f"s) == "32767");
  CHECK(value_of("\xc2\0\0\0\x80"s) == "-2147483648");
  CHECK(value_of("\xc3\5\5\1ab\x20\1"s) == "ababa");  // compressed
}

TEST_CASE("expiry times, databases and facts of an RDB file are read", "[rdb]") {
  const Dump dump =
      read_all(file_of("\xfa\5ctime\xc2\0\xd2\x49\x6b"s + "\xfa\x09redis-ver\6" + "7.0.15" +
                       "\xfe\0\xfb\2\2"s + "\xfd\0\xd2\x49\x6b\0\1s\1"s + "1" +
                       "\xfc\1\0\0\0\0\0\0\0\xf8\5\xf9\7\0\1m\1"s + "2" + "\xfe\3\0\1n\1"s + "3"));
  CHECK(dump.problem.empty());
  CHECK(dump.info.taken_at_ms == 1'800'000'000'000);
  CHECK(dump.info.server_version == "7.0.15");
  CHECK(dump.rows == std::vector<Row>{{"s", "1", 0, 1'800'000'000'000},
                                      {"m", "2", 0, 1},
                                      {"n", "3", 3, std::nullopt}});
}

TEST_CASE("functions are read, data of modules is skipped", "[rdb]") {
  const std::string module_facts =
      "\xf7\x81\1\2\3\4\5\6\7\x08\2\1\1\5\2\x09\3abcd\4abcdefgh\5\2xy\0"s;
  const Dump dump = read_all(file_of("\xf5\4code"s + module_facts + "\0\1a\1b"s));
  CHECK(dump.problem.empty());
  CHECK(dump.rows == std::vector<Row>{{"", "code", 0, std::nullopt}, {"a", "b", 0, std::nullopt}});
  const Record library{0, RecordType::kLibrary, {}, "code"};
  CHECK_FALSE(library.is_first_record_of_key());
  CHECK_THAT(written({library, {0, RecordType::kString, "a", "b"}}),
             ContainsSubstring("\xf5\4code\xfe\0\0\1a\1b"s));
}

TEST_CASE("an RDB file with types that Seshat lacks is refused with a list of them", "[rdb]") {
  const Dump dump = read_all(file_of("\0\1a\1b"s + "\7\2\"\n\1\0"s + "\7\1m\1\0"s + "\0\1c\1d"s));
  CHECK(dump.rows.size() == 2);
  CHECK(dump.problem ==
        "there are types of values that seshat lacks: AAAAAAAAA (2 keys, such as \"\\\"\\n\"); "
        "--skip-unsupported leaves these keys out");
  CHECK_THAT(read_all(file_of("\x63\1k\1v"s)).problem,
             ContainsSubstring("the value of \"k\" has type 99, which this version"));
}

// Writes a stream of 250 entries with a consumer group, and reads it again.
TEST_CASE("a stream keeps all its parts in an RDB file", "[rdb]") {
  std::vector<std::string> parts;
  for (int i = 1; i <= 250; ++i) {
    const std::string id = "7-" + std::to_string(i);
    backup::StreamItem part = backup::make_stream_entry_item(id);
    part.insert(part.end(), {"field", i % 9 == 0 ? std::string_view("300") : "value"});
    parts.push_back(serialize_stream_item(part));
  }
  parts.push_back(serialize_stream_item(backup::make_stream_metadata_item("9-0", "300", "8-5")));
  parts.push_back(serialize_stream_item(backup::make_consumer_group_item("readers", "7-2", "2")));
  parts.push_back(
      serialize_stream_item(backup::make_stream_consumer_item("readers", "ann", "5", "5")));
  parts.push_back(
      serialize_stream_item(backup::make_pending_entry_item("readers", "ann", "7-2", "1000", "3")));
  for (const auto type : {backup::kRdbTypeStreamRedis5, backup::kRdbTypeStreamRedis7,
                          backup::kRdbTypeStreamRedis72}) {
    std::string bytes;
    backup::RdbStreamWriter writer(type, 250, 5, bytes);
    for (const std::string& part : parts) REQUIRE(writer.add(part, bytes));
    REQUIRE(writer.finish(bytes));
    backup::RdbInput input(read_of(bytes));
    backup::RdbStreamReader reader(input, type);
    std::vector<std::string> found;
    for (std::string part; reader.next(part);) found.push_back(part);
    CHECK(input.is_valid());
    CHECK(input.reached_end());
    REQUIRE(found.size() == parts.size());
    if (type == backup::kRdbTypeStreamRedis5) continue;  // it does not have all numbers
    CHECK(found == parts);
  }
}

TEST_CASE("hashes, lists, sets and sorted sets are read in plain and in packed encodings",
          "[rdb]") {
  CHECK(elements_of("\1\1k\2\1a\1b"s) == Elements{{"a", "", 0}, {"b", "", 0}});
  CHECK(elements_of("\4\1k\1\1f\1v"s) == Elements{{"f", "v", 0}});
  CHECK(elements_of("\3\1k\3\1a\xfe\1b\3"s + "1.5\1c\xff"s) ==
        Elements{{"a", "", kInfinity}, {"b", "", 1.5}, {"c", "", -kInfinity}});
  CHECK(elements_of("\5\1k\1\1a\0\0\0\0\0\0\xf8\x3f"s) == Elements{{"a", "", 1.5}});
  // An intset; a ziplist with a string and numbers of 4, 8 and 16 bits; a zipmap with an unused
  // byte.
  CHECK(elements_of("\x0b\1k\x0c\2\0\0\0\2\0\0\0\xff\xff\5\0"s) ==
        Elements{{"-1", "", 0}, {"5", "", 0}});
  const std::string ziplist =
      "\x19\0\0\0\0\0\0\0\4\0"s + "\0\1a"s + "\3\xf3" + "\2\xfe\x80" + "\3\xc0\0\1"s + "\xff";
  CHECK(elements_of("\x0e\1k\1"s + static_cast<char>(ziplist.size()) + ziplist) ==
        Elements{{"a", "", 0}, {"2", "", 0}, {"-128", "", 0}, {"256", "", 0}});
  CHECK(elements_of("\x09\1k\x08\1\1f\1\1v?\xff"s) == Elements{{"f", "v", 0}});
  CHECK(elements_of("\2\1k\0"s).empty());  // Redis has no empty sets
}

TEST_CASE("an RDB file that ends too early is refused, wherever it ends", "[rdb]") {
  const std::string file = written({{0, RecordType::kString, "key", "value", 1'800'000'000'001}});
  REQUIRE(read_all(file).problem.empty());
  for (std::size_t size = 0; size < file.size(); ++size) {
    INFO(size);
    CHECK_FALSE(read_all(file.substr(0, size)).problem.empty());
  }
  CHECK_THAT(read_all(file + "x").problem, ContainsSubstring("something follows"));
}

TEST_CASE("dumps of Redis 8 and Valkey 9 are read, and refused wherever they are cut", "[rdb]") {
  const std::string name = GENERATE("redis_8", "valkey_9");
  std::ifstream seed("tests/fuzz/seeds/backup/dump_of_" + name);
  const std::string file = std::string(std::istreambuf_iterator<char>(seed), {}).substr(1);
  const Dump dump = read_all(file);
  CHECK(dump.rows.size() == 3);
  CHECK((name == "valkey_9" ? dump.problem.empty()
                            : dump.problem.find("vectorset") != std::string::npos));
  for (std::size_t size = 6; size < file.size(); ++size) {
    CHECK_THAT(read_all(file.substr(0, size)).problem, ContainsSubstring("is incomplete"));
  }
}

// The version is in the checksum, too.
TEST_CASE("an RDB file with one changed bit is refused, whichever it is", "[rdb]") {
  const std::string file = written({{0, RecordType::kString, "key", "value", 1'800'000'000'001}});
  for (std::size_t bit = 0; bit < 8 * file.size(); ++bit) {
    std::string changed = file;
    changed[bit / 8] = static_cast<char>(changed[bit / 8] ^ 1 << bit % 8);
    INFO(bit);
    CHECK_FALSE(read_all(changed).problem.empty());
  }
}

TEST_CASE("a length in an RDB file costs no memory before its bytes are there", "[rdb]") {
  for (const std::string& value : {"\x80\x3f\xff\xff\xff"s, "\x81\x7f\xff\xff\xff\xff\xff\xff\xff"s,
                                   "\xc3\x80\x3f\xff\xff\xff\x80\x3f\xff\xff\xff"s}) {
    backup::RdbInput input(read_of(value));
    std::string out;
    input.read_string(out);
    CHECK_FALSE(input.is_valid());
    CHECK(out.capacity() < 1000);
  }
}

TEST_CASE("strings that LZF can't have compressed are refused", "[rdb]") {
  const auto decompress = [](std::string_view compressed, std::size_t size) {
    std::string out = "before";
    return backup::decompress_lzf(compressed, size, out) ? out : "refused";
  };
  CHECK(decompress("\0a\x20\0"s, 4) == "beforeaaaa");
  CHECK(decompress("\0a\xe0\1\0"s, 11) == "before" + std::string(11, 'a'));
  CHECK(decompress("\1ab\x20\1"s, 5) == "beforeababa");
  CHECK(decompress("\0a\x20\0"s, 5) == "refused");  // too short
  CHECK(decompress("\0a\x20\0"s, 3) == "refused");  // too long
  CHECK(decompress("\0a\x20\1"s, 4) == "refused");  // begins before the string
  CHECK(decompress("\3a"s, 4) == "refused");
  CHECK(decompress("\0a\x20"s, 4) == "refused");
  CHECK(decompress("\0a\xe0\1"s, 11) == "refused");
}

// ---- Writing ------------------------------------------------------------------------------------

TEST_CASE("what is written to an RDB file is read back", "[rdb]") {
  const std::string middle(5000, 'm');
  const std::string large(200'000, 'l');
  const Dump dump = read_all(written({{0, RecordType::kString, "a", "1"},
                                      {0, RecordType::kString, "", "", 1'800'000'000'001},
                                      {15, RecordType::kString, middle, large},
                                      {0, RecordType::kString, "z", "\0\n"s}}));
  CHECK(dump.problem.empty());
  CHECK(dump.info ==
        backup::BackupInfo{.taken_at_ms = 1'800'000'000'000, .server_version = "0.3.0"});
  CHECK(dump.rows == std::vector<Row>{{"a", "1", 0, std::nullopt},
                                      {"", "", 0, 1'800'000'000'001},
                                      {middle, large, 15, std::nullopt},
                                      {"z", "\0\n"s, 0, std::nullopt}});
  CHECK(read_all(written({})).problem.empty());
}

TEST_CASE("a large collection is written in parts, and their number of elements is checked",
          "[rdb]") {
  const auto part = [](std::uint64_t before, std::uint64_t total, std::string_view element) {
    std::string value;
    backup::append_elements_header(before, total, value);
    backup::append_element(RecordType::kList, {element}, value);
    return value;
  };
  const std::string first = part(0, 2, "a");
  const std::string second = part(1, 2, "b");
  std::string file =
      written({{0, RecordType::kList, "l", first}, {0, RecordType::kList, "l", second}});
  file = file.substr(file.find("\1\1l"));
  CHECK(file.starts_with("\1\1l\2\1a\1b\xff"));
  backup::RdbWriter writer({}, [](std::string_view) { return Result<void>(); });
  REQUIRE(writer.add({0, RecordType::kList, "l", first}));
  CHECK_FALSE(writer.finish());
}

TEST_CASE("an RDB file keeps the counters of a stream and of its groups", "[rdb]") {
  backup::StreamItem entry = backup::make_stream_entry_item("7-1");
  entry.insert(entry.end(), {"field", "value"});
  const std::vector<std::string> parts = {
      serialize_stream_item(entry),
      serialize_stream_item(backup::make_stream_metadata_item("9-0", "300", "8-5")),
      serialize_stream_item(backup::make_consumer_group_item("readers", "7-1", "2"))};
  std::string value;
  backup::append_elements_header(0, 1, value);
  for (const std::string& part : parts) backup::append_element(RecordType::kStream, {part}, value);
  const std::string file = written({{0, RecordType::kStream, "s", value}});
  CHECK(file.starts_with("REDIS0010"));
  std::vector<std::string> found;
  const std::string keys = file.substr(9, file.size() - 18);  // without both ends
  for (const OwnedElement& part : elements_of(keys)) found.push_back(part.name);
  CHECK(found == parts);
}

}  // namespace seshat::rdb_test
