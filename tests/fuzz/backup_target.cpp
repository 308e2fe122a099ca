// A backup from a stranger, or from a disk that has rotted. First byte 'f': the rest is a file;
// 'r': the rest are records, as they are in its blocks, which no checksum protects here; 'd': the
// rest is a dump of Redis; 'p': the rest is a payload of RESTORE, whose checksum is right.
//
// Claims: a file gives its records, or says why not; what was read of records can be written, and
// is read again as the same.
#include <algorithm>
#include <cstddef>
#include <string>
#include <string_view>

#include "fuzz/target.hpp"
#include "seshat/add_ons/backup/dumps.hpp"
#include "seshat/add_ons/backup/file.hpp"
#include "seshat/add_ons/backup/rdb_file.hpp"

namespace seshat::fuzz {

namespace {

template <class Reader>
void read_file(std::string_view file) {
  const auto reader = Reader::open([file](char* into, std::size_t size) mutable {
    const std::size_t got = std::min(size, file.size());
    std::copy_n(file.begin(), got, into);
    file.remove_prefix(got);
    return Result<std::size_t>(got);
  });
  if (!reader) return check(!reader.error().text.empty(), "refused without a word");
  for (backup::Record record;;) {
    const Result<bool> more = (*reader)->next(record);
    if (!more) return check(!more.error().text.empty(), "refused without a word");
    if (!*more) return;
  }
}

void read_records(std::string_view bytes) {
  for (backup::Record record;;) {
    const std::size_t before = bytes.size();
    if (backup::take_record(bytes, record) != backup::ParseStatus::kRecord) return;
    check(bytes.size() < before, "a record without bytes");
    check(record.database < backup::kMaxDatabaseCount, "an impossible database");
    std::string written;
    backup::append_record(record, written);
    std::string_view rest = written;
    backup::Record again;
    check(backup::take_record(rest, again) == backup::ParseStatus::kRecord && rest.empty() &&
              again == record,
          "a record is another one after it was written");
  }
}

}  // namespace

void backup_file(std::string_view input) {
  if (input.empty()) return;
  const Exact rest(input.substr(1));
  if (input[0] == 'f') read_file<backup::Reader>(rest.view());
  if (input[0] == 'd') read_file<backup::RdbReader>(rest.view());
  if (input[0] == 'r') read_records(rest.view());
  if (input[0] != 'p') return;
  for (const unsigned version : {14U, 80U}) {
    dump_payloads::PayloadReader payload(rest.view(), 1 << 16);
    (void)dump_payloads::is_valid_payload(payload, rest.view().size(), version, 1 << 16);
  }
}

}  // namespace seshat::fuzz
