// SPDX-License-Identifier: Apache-2.0
// seshat/cli/import/verify.hpp - `seshat import --verify`: compares the keys of source and target.
//
//   records of each side ──> a digest for each key ──> 128 temporary files, by the hash of the key
//
// The files are then compared one at a time. Keys and fields that expire before the comparison ends
// are ignored. The comparison also ignores state that Redis does not always replicate: idle stream
// consumers, delivery counts and times, and the cached count of a HyperLogLog.
//
// Memory:  the names and digests in one file, about 1/128 of all keys.
// Threads: every function blocks its caller.
#ifndef SESHAT_CLI_IMPORT_VERIFY_HPP
#define SESHAT_CLI_IMPORT_VERIFY_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/backup/disk_file.hpp"
#include "seshat/backup/rdb_value.hpp"
#include "seshat/backup/record.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/random.hpp"
#include "seshat/cli/table.hpp"

namespace seshat::cli {

// Compares the keys of an import's source and target by digests of their values.
class KeyspaceComparison {
 public:
  enum Side : std::uint8_t { kSource, kTarget };
  // The number of keys that differ between source and target, with some examples.
  struct Differences {
    std::uint64_t count = 0;
    std::vector<std::string> examples;
  };

  // Stores a digest of each key of the import's source or target, as `side` specifies. Returns the
  // number of keys. If `database` is set, other databases are skipped.
  [[nodiscard]] Result<std::uint64_t> collect_digests(backup::RecordSource& source, Side side,
                                                      std::optional<std::uint16_t> database,
                                                      ProgressLine& progress) {
    current_side_ = side;
    if (side == kSource) source_database_ = database;
    std::uint64_t count = 0;
    for (backup::Record record; temp_file_write_result_;) {
      const Result<bool> more = source.next(record);
      if (!more) return more.error();
      if (current_digest_ && (!*more || !record.is_continuation()))
        store_digest(*std::exchange(current_digest_, std::nullopt));
      if (!*more) return count;
      if (record.type == backup::RecordType::kLibrary || (database && record.database != *database))
        continue;
      count += record.is_first_record_of_key() ? 1 : 0;
      if (source_database_) record.database = *source_database_;
      add_record_to_digest(record);
      if (progress.is_redraw_due()) progress.redraw(count, source.info().key_count, count, 0);
    }
    return temp_file_write_result_.error();
  }

  // Compares the keys of source and target, and returns the differences. Ignores keys and hash
  // fields that have expired by `now_ms`.
  [[nodiscard]] Result<Differences> compare(std::uint64_t now_ms) {
    constexpr std::size_t kMaxExamples = 10;
    if (!temp_file_write_result_) return temp_file_write_result_.error();
    Differences found;
    for (auto& [spool, buffered] : digest_buckets_) {
      std::string bytes(spool.size_bytes(), '\0');
      if (const auto got = spool.read(bytes.data(), bytes.size()); !got) return got.error();
      bytes += buffered;
      std::map<std::string_view, std::array<std::pair<std::uint64_t, std::uint64_t>, 2>> items;
      for (backup::Unpacker in(bytes); !in.is_at_end() && !in.is_damaged();) {
        auto& sides = items[in.read_bytes(in.read_varint())];
        auto& [expires_at_ms, digest] = sides.at(in.read_varint());
        expires_at_ms = in.read_varint();
        digest = in.read_varint();
      }
      for (const auto& [name, sides] : items) {
        const auto& [source, target] = sides;
        if (source == target || std::max(source.first, target.first) <= now_ms ||
            ++found.count > kMaxExamples)
          continue;
        const char* what = target.first == 0                ? " is missing in the cluster"
                           : source.first == 0              ? " is only in the cluster"
                           : source.second != target.second ? " has another value"
                                                            : " has another expiry time";
        found.examples.push_back(std::string(name) + what);
      }
    }
    return found;
  }

 private:
  static constexpr std::uint64_t kNeverExpires = ~std::uint64_t{0};

  // The digest and expiry time of one key. A hash field with its own expiry time gets a separate
  // KeyDigest.
  struct KeyDigest {
    std::string name;
    std::uint64_t expires_at_ms = 0;
    std::uint64_t digest = 0;
  };

  [[nodiscard]] static KeyDigest make_empty_digest(const backup::Record& record) {
    KeyDigest item{"database " + std::to_string(record.database) + ": ",
                   record.expires_at_ms.value_or(kNeverExpires)};
    append_quoted_string(item.name, record.key);
    return item;
  }

  // Adds a record to the digest of its key. The element hashes are summed, so that their order does
  // not matter. Source and target may list the elements in different orders.
  void add_record_to_digest(const backup::Record& record) {
    const backup::RecordType type = is_hash(record.type) ? backup::RecordType::kHash : record.type;
    const auto add_bytes = [&](std::string_view bytes, std::uint64_t position) {
      if (!current_digest_) current_digest_ = make_empty_digest(record);
      std::uint64_t state = fnv1a(bytes) ^ (position << 8 | static_cast<std::uint64_t>(type));
      current_digest_->digest += splitmix64(state);
    };
    if (type == backup::RecordType::kString) {
      const bool is_hyperloglog = record.value.starts_with("HYLL") && record.value.size() > 16;
      return add_bytes(record.value.substr(is_hyperloglog ? 16 : 0), 0);
    }
    backup::ElementReader elements(record);
    std::uint64_t position = elements.first_element_index();
    for (backup::Element element; elements.next(element); ++position) {
      if (element.expires_at_ms != 0) {
        KeyDigest field = make_empty_digest(record);
        append_quoted_string(field.name += " field ", element.name);
        store_digest({field.name, std::min(field.expires_at_ms, element.expires_at_ms),
                      fnv1a(element.value) ^ field.expires_at_ms ^ element.expires_at_ms});
      } else if (const std::string bytes = encode_for_comparison(type, element); !bytes.empty()) {
        add_bytes(bytes, type == backup::RecordType::kList ? position : 0);
      }
    }
  }

  // Encodes `element` in a normalized form, so that the source and the target can be compared.
  [[nodiscard]] static std::string encode_for_comparison(backup::RecordType type,
                                                         backup::Element element) {
    std::string bytes;
    element.score += 0.0;  // normalizes a score of -0 to 0
    auto part = element.is_stream_part ? backup::parse_stream_part(element.name) : std::nullopt;
    if (!part) {
      append_element(type, element, bytes);
      return bytes;
    }
    if (part->front() == "XGROUP" && (*part)[1] == "CREATECONSUMER") return {};
    // Ignore the arguments after the stream entry id: Redis does not always replicate them.
    if (part->front() == "XGROUP" || part->front() == "XCLAIM") part->resize(5);
    return backup::serialize_stream_part(*part);
  }

  // Appends a key's name, expiry time and digest to the bucket that the name's hash selects.
  void store_digest(const KeyDigest& item) {
    auto& [spool, bytes] = digest_buckets_[(fnv1a(item.name) >> 32) % digest_buckets_.size()];
    backup::append_length_prefixed(item.name, bytes);
    for (const std::uint64_t number :
         {std::uint64_t{current_side_}, item.expires_at_ms, item.digest})
      backup::append_varint(number, bytes);
    if (bytes.size() >= 64 << 10 && temp_file_write_result_)
      temp_file_write_result_ = spool.append(std::exchange(bytes, {}));
  }

  Side current_side_ = kSource;
  // The source database, if only one is imported. The comparison labels the target's keys with this
  // number too. So the two sides match even if the keys were imported into a different database.
  std::optional<std::uint16_t> source_database_;
  std::optional<KeyDigest> current_digest_;  // digest of the key that is being read
  // The digests, partitioned by key hash. Each bucket has a temporary file and a write buffer.
  std::array<std::pair<backup::TempFileBuffer, std::string>, 128> digest_buckets_;
  Result<void> temp_file_write_result_;  // the first error in writing a temporary file, if any
};

}  // namespace seshat::cli

#endif  // SESHAT_CLI_IMPORT_VERIFY_HPP
