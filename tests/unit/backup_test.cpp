// Backup files: what is written is read back, and no damage goes unnoticed.
#include "seshat/add_ons/backup/file.hpp"
#include "seshat/add_ons/backup/places.hpp"
#include "seshat/base/calendar.hpp"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "support/catch.hpp"
#include "support/skips.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::backup_test {
namespace {

using backup::BackupInfo;
using backup::Record;
using backup::RecordType;

const BackupInfo kInfo{"0123456789abcdef0123456789abcdef", 42, 3, 1'800'000'000'000, 2, "0.3.0"};

std::string file_of(const std::vector<Record>& records) {
  std::string file;
  backup::Writer writer(kInfo, [&](std::string_view bytes) {
    file += bytes;
    return Result<void>();
  });
  for (const Record& record : records) REQUIRE(writer.add(record));
  REQUIRE(writer.finish());
  return file;
}

struct Copied {
  BackupInfo info;
  std::vector<std::pair<std::string, std::string>> values;
  std::vector<std::optional<std::uint64_t>> expiries;
  std::string problem;
};

Copied read_all(std::string_view file) {
  Copied copied;
  auto reader = backup::Reader::open([file](char* into, std::size_t size) mutable {
    const std::size_t got = std::min(size, file.size());
    std::copy_n(file.begin(), got, into);
    file.remove_prefix(got);
    return Result<std::size_t>(got);
  });
  if (!reader) {
    copied.problem = reader.error().text;
    return copied;
  }
  copied.info = (*reader)->info();
  for (Record record;;) {
    const Result<bool> more = (*reader)->next(record);
    if (!more) copied.problem = more.error().text;
    if (!more || !*more) return copied;
    copied.values.emplace_back(record.key, record.value);
    copied.expiries.push_back(record.expires_at_ms);
  }
}

}  // namespace

TEST_CASE("a backup gives back its information and every record", "[backup]") {
  const std::string large(3 * backup::kBlockSizeBytes + 5, 'x');
  const Copied copied =
      read_all(file_of({{0, RecordType::kString, "a", "1"},
                        {15, RecordType::kString, "", "", 1'800'000'000'001},
                        {0, RecordType::kString, "large", large},
                        {0, RecordType::kString, std::string_view("\0\n", 2), "z", 0}}));
  CHECK(copied.problem.empty());
  CHECK(copied.info == kInfo);
  REQUIRE(copied.values.size() == 4);
  CHECK(copied.values[0] == std::pair<std::string, std::string>("a", "1"));
  CHECK(copied.values[2].second == large);
  CHECK(copied.values[3].first == std::string("\0\n", 2));
  CHECK(copied.expiries == std::vector<std::optional<std::uint64_t>>{
                               std::nullopt, 1'800'000'000'001, std::nullopt, 1});
}

TEST_CASE("the SQL database in a backup is covered by its checksums", "[backup]") {
  std::string file;
  backup::Writer writer(kInfo, [&](std::string_view bytes) {
    file += bytes;
    return Result<void>();
  });
  REQUIRE(writer.add_sql_chunk("a tar archive"));
  REQUIRE(writer.add({0, RecordType::kString, "key", "value"}));
  REQUIRE(writer.finish());
  CHECK(read_all(file).values.size() == 1);
  for (std::size_t at = 0; at < file.size(); ++at) {
    std::string changed = file;
    changed[at] = static_cast<char>(changed[at] ^ 3);
    CHECK_FALSE(read_all(changed).problem.empty());
  }
}

TEST_CASE("each form of time that Seshat or PostgreSQL prints can be read", "[backup]") {
  constexpr std::uint64_t kTimeUs = 1'801'400'700'000'000;
  for (const char* text : {"2027-01-31T13:05:00Z", "2027-01-31T130500Z", "2027-01-31T13:05:00.000Z",
                           "2027-01-31 14:05:00+01", "2027-01-31 09:35-03:30",
                           "2027-01-31 13:05:00 UTC", "1801400700", "1801400700000"})
    CHECK(parse_time_us(text) == kTimeUs);
  CHECK(parse_time_us(format_iso_time_us(kTimeUs + 7)) == kTimeUs + 7);
  for (const char* text :
       {"", "yesterday", "2027-02-30", "2027-01-31 24:00", "2027-01-31 13:05 CET", "20270131"})
    CHECK_FALSE(parse_time_us(text));
}

TEST_CASE("a URL becomes a path of rclone, but never one of its flags", "[backup]") {
  CHECK(*backup::url_to_rclone_path("s3://bucket/kv") == ":s3,env_auth=true:bucket/kv");
  CHECK(*backup::url_to_rclone_path("rclone://far//srv/kv") == "far:/srv/kv");
  for (const char* url : {"s3://", "rclone://--config/x", "http://host/file"})
    CHECK_FALSE(backup::url_to_rclone_path(url));
}

TEST_CASE("a backup without a key is valid", "[backup]") {
  const Copied copied = read_all(file_of({}));
  CHECK(copied.problem.empty());
  CHECK(copied.values.empty());
}

TEST_CASE("a backup that ends too early is refused, wherever it ends", "[backup]") {
  const std::string file = file_of({{0, RecordType::kString, "key", "value"}});
  for (std::size_t size = 0; size < file.size(); ++size) {
    INFO(size);
    CHECK_FALSE(read_all(file.substr(0, size)).problem.empty());
  }
  CHECK_THAT(read_all(file + "x").problem, ContainsSubstring("something follows"));
}

TEST_CASE("a backup with one changed bit is refused, whichever it is", "[backup]") {
  const std::string file = file_of({{0, RecordType::kString, "key", "value"}});
  for (std::size_t bit = 0; bit < 8 * file.size(); ++bit) {
    std::string changed = file;
    changed[bit / 8] = static_cast<char>(changed[bit / 8] ^ 1 << bit % 8);
    INFO(bit);
    CHECK_FALSE(read_all(changed).problem.empty());
  }
}

TEST_CASE("a backup whose blocks were exchanged, repeated or lost is refused", "[backup]") {
  const std::string block_of_a(backup::kBlockSizeBytes, 'a');
  const std::string block_of_b(backup::kBlockSizeBytes, 'b');
  const std::string file = file_of(
      {{0, RecordType::kString, "a", block_of_a}, {0, RecordType::kString, "b", block_of_b}});
  const std::size_t first = file.find("DATA");
  const std::size_t second = file.find("DATA", first + 1);
  const std::size_t third = file.find("DATA", second + 1);
  REQUIRE(third != std::string::npos);
  const std::string one = file.substr(first, second - first);
  const std::string two = file.substr(second, third - second);
  const std::string head = file.substr(0, first);
  const std::string rest = file.substr(third);
  REQUIRE(read_all(head + one + two + rest).problem.empty());
  CHECK_THAT(read_all(head + two + one + rest).problem, ContainsSubstring("damaged"));
  CHECK_THAT(read_all(head + one + one + two + rest).problem, ContainsSubstring("damaged"));
  CHECK_THAT(read_all(head + one + rest).problem, ContainsSubstring("damaged"));
}

TEST_CASE("a read error in the first bytes is reported as such", "[backup]") {
  const auto reader = backup::Reader::open(
      [](char*, std::size_t) -> Result<std::size_t> { return Error{"Input/output error"}; });
  REQUIRE(!reader);
  CHECK(reader.error().text == "Input/output error");
}

TEST_CASE("files of another kind, or of a newer version, are named as such", "[backup]") {
  CHECK(read_all("REDIS0011").problem == "this is not a backup made by seshat");
  CHECK(read_all("").problem == "this is not a backup made by seshat");
  std::string newer = file_of({});
  newer[14] = '3';
  CHECK_THAT(read_all(newer).problem, ContainsSubstring("does not know"));
  CHECK_THAT(read_all(file_of({{0, static_cast<RecordType>(99), "h", "fields"}})).problem,
             ContainsSubstring("a type of value that this version of seshat does not know"));
}

// The example of docs/backup.md.
TEST_CASE("a record has the bytes that its documentation shows", "[backup]") {
  std::string bytes;
  backup::append_record({0, RecordType::kString, "greeting", "hello", 1'800'000'000'000}, bytes);
  CHECK(bytes == std::string("\x16\x01\x00\x80\xa0\xf1\xc2\xb1\x34\x08greetinghello", 23));
}

TEST_CASE("a checksum may be computed in pieces", "[backup]") {
  CHECK(crc32c("123456789") == 0xe3069283);
  CHECK(crc32c("56789", crc32c("1234")) == 0xe3069283);
  CHECK(crc32c(std::string(32, '\0')) == 0x8a9136aa);  // RFC 3720, B.4
}

// ---- Files --------------------------------------------------------------------------------------

TEST_CASE("a new file replaces the old one only when it is complete", "[backup]") {
  const tests::TemporaryDir dir;
  const std::string path = dir.write("backup", "old");
  const auto content = [&] {
    char bytes[8] = {};
    auto input = backup::InputFile::open(path);
    REQUIRE(input);
    return std::string(bytes, *input->read(bytes, sizeof bytes));
  };
  {
    auto file = backup::AtomicFile::create(path);
    REQUIRE(file);
    REQUIRE(file->write("new"));
    CHECK_THAT(backup::AtomicFile::create(path).error().text, ContainsSubstring("is under way"));
  }
  CHECK(content() == "old");
  CHECK_FALSE(std::filesystem::exists(path + ".partial"));
  auto file = backup::AtomicFile::create(path);
  REQUIRE(file);
  REQUIRE(file->write("new"));
  REQUIRE(file->commit());
  CHECK(content() == "new");
}

TEST_CASE("a new file never replaces a device, pipe or socket", "[backup]") {
  const tests::TemporaryDir dir;
  const std::string path = dir.write("pipe", "");
  std::filesystem::remove(path);
  REQUIRE(::mkfifo(path.c_str(), 0600) == 0);
  const auto file = backup::AtomicFile::create(path);
  REQUIRE_FALSE(file);
  CHECK_THAT(file.error().text, ContainsSubstring("use - for the standard output"));
  CHECK(std::filesystem::is_fifo(path));
  CHECK_FALSE(std::filesystem::exists(path + ".partial"));
}

// As /dev/stdout, when the standard output is a file.
TEST_CASE("a new file never replaces a link to a file", "[backup]") {
  const tests::TemporaryDir dir;
  const std::string link = dir.write("output", "") + ".link";
  std::filesystem::create_symlink("output", link);
  REQUIRE(std::filesystem::is_regular_file(link));
  CHECK_FALSE(backup::AtomicFile::create(link));
  CHECK(std::filesystem::is_symlink(link));
}

TEST_CASE("what root writes to the directory of another user belongs to that user", "[backup]") {
  const bool is_root = ::geteuid() == 0;
  if (tests::skips(is_root ? std::nullopt : std::optional("only root can give files away"))) return;
  const tests::TemporaryDir dir;
  std::filesystem::create_directories(dir / "data/rocksdb");
  (void)dir.write("data/rocksdb/CURRENT", "");
  constexpr uid_t kUser = 65534;
  REQUIRE(::chown((dir / "data").c_str(), kUser, kUser) == 0);
  REQUIRE(backup::chown_to_directory_owner(dir / "data"));
  for (const char* name : {"data/rocksdb", "data/rocksdb/CURRENT"}) {
    struct ::stat status{};
    REQUIRE(::stat((dir / name).c_str(), &status) == 0);
    CHECK((status.st_uid == kUser && status.st_gid == kUser));
  }
}

}  // namespace seshat::backup_test
