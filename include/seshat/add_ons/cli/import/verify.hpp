// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import/verify.hpp - `seshat import --verify`: compares the keys of source and target.
//
//   records of each side ──> a digest for each key ──> 128 temporary files, by the hash of the key
//
// The files are then compared one at a time. Keys and fields that expire before the comparison ends
// are ignored. The comparison also ignores state that Redis does not always replicate: idle stream
// consumers, delivery counts and times, and the cached count of a HyperLogLog.
//
// Memory:  the names and digests in one file, about 1/128 of all keys.
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_VERIFY_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_VERIFY_HPP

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

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/backup/rdb_value.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/random.hpp"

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
    std::uint64_t key_count = 0;
    for (backup::Record record; temp_file_write_result_;) {
      const Result<bool> has_record = source.next(record);
      if (!has_record) return has_record.error();
      if (current_digest_ && (!*has_record || !record.is_continuation()))
        store_digest(*std::exchange(current_digest_, std::nullopt));
      if (!*has_record) return key_count;
      if (!holds_redis_key(record.type) || (database && record.database != *database)) continue;
      key_count += record.is_first_record_of_key() ? 1 : 0;
      if (source_database_) record.database = *source_database_;
      add_record_to_digest(record);
      if (progress.is_redraw_due())
        progress.redraw(key_count, source.info().key_count, key_count, 0);
    }
    return temp_file_write_result_.error();
  }

  // Compares the keys of source and target, and returns the differences. Ignores keys and hash
  // fields that have expired by `now_ms`.
  [[nodiscard]] Result<Differences> compare(std::uint64_t now_ms) {
    constexpr std::size_t kMaxExamples = 10;
    if (!temp_file_write_result_) return temp_file_write_result_.error();
    Differences differences;
    for (auto& [temp_file, write_buffer] : digest_buckets_) {
      std::string bucket_contents(temp_file.size_bytes(), '\0');
      if (const auto read_result = temp_file.read(bucket_contents.data(), bucket_contents.size());
          !read_result)
        return read_result.error();
      bucket_contents += write_buffer;
      std::map<std::string_view, std::array<std::pair<std::uint64_t, std::uint64_t>, 2>>
          digests_by_name;
      for (backup::ByteCursor in(bucket_contents); !in.is_at_end() && !in.is_damaged();) {
        auto& expiry_and_digest_by_side = digests_by_name[in.read_bytes(in.read_varint())];
        auto& [expires_at_ms, digest] = expiry_and_digest_by_side.at(in.read_varint());
        expires_at_ms = in.read_varint();
        digest = in.read_varint();
      }
      for (const auto& [name, expiry_and_digest_by_side] : digests_by_name) {
        const auto& [source, target] = expiry_and_digest_by_side;
        if (source == target || std::max(source.first, target.first) <= now_ms ||
            ++differences.count > kMaxExamples)
          continue;
        const char* difference_text = target.first == 0   ? " is missing in the cluster"
                                      : source.first == 0 ? " is only in the cluster"
                                      : source.second != target.second ? " has another value"
                                                                       : " has another expiry time";
        differences.examples.push_back(std::string(name) + difference_text);
      }
    }
    return differences;
  }

 private:
  static constexpr std::uint64_t kNeverExpires = ~std::uint64_t{0};

  // The digest and expiry time of one key. A hash field with its own expiry time gets a separate
  // KeyDigest.
  struct KeyDigest {
    std::string display_name;
    std::uint64_t expires_at_ms = 0;
    std::uint64_t digest = 0;
  };

  [[nodiscard]] static KeyDigest make_empty_digest(const backup::Record& record) {
    KeyDigest key_digest{"database " + std::to_string(record.database) + ": ",
                         record.expires_at_ms.value_or(kNeverExpires)};
    append_quoted_string(key_digest.display_name, record.key);
    return key_digest;
  }

  // Adds a record to the digest of its key. The element hashes are summed, so that their order does
  // not matter. Source and target may list the elements in different orders.
  void add_record_to_digest(const backup::Record& record) {
    if (record.type == backup::RecordType::kSparseString)
      return add_record_to_digest({record.database, backup::RecordType::kString, record.key,
                                   backup::SparseString::of(record).all_bytes(),
                                   record.expires_at_ms});
    const backup::RecordType type = is_hash(record.type) ? backup::RecordType::kHash : record.type;
    const auto add_to_digest = [&](std::string_view bytes, std::uint64_t element_index) {
      if (!current_digest_) current_digest_ = make_empty_digest(record);
      std::uint64_t hash_state =
          fnv1a(bytes) ^ (element_index << 8 | static_cast<std::uint64_t>(type));
      current_digest_->digest += splitmix64(hash_state);
    };
    if (type == backup::RecordType::kString) {
      const bool is_hyperloglog = record.value.starts_with("HYLL") && record.value.size() > 16;
      return add_to_digest(record.value.substr(is_hyperloglog ? 16 : 0), 0);
    }
    backup::ElementReader elements(record);
    std::uint64_t element_index = elements.first_element_index();
    for (backup::Element element; elements.next(element); ++element_index) {
      if (element.expires_at_ms != 0) {
        KeyDigest field_digest = make_empty_digest(record);
        append_quoted_string(field_digest.display_name += " field ", element.name);
        store_digest({field_digest.display_name,
                      std::min(field_digest.expires_at_ms, element.expires_at_ms),
                      fnv1a(element.value) ^ field_digest.expires_at_ms ^ element.expires_at_ms});
      } else if (const std::string bytes = encode_for_comparison(type, element); !bytes.empty()) {
        add_to_digest(bytes, type == backup::RecordType::kList ? element_index : 0);
      }
    }
  }

  // Encodes `element` in a normalized form, so that the source and the target can be compared.
  [[nodiscard]] static std::string encode_for_comparison(backup::RecordType type,
                                                         backup::Element element) {
    std::string bytes;
    element.score += 0.0;  // normalizes a score of -0 to 0
    auto stream_item =
        element.is_stream_item ? backup::parse_stream_item(element.name) : std::nullopt;
    if (!stream_item) {
      append_element(type, element, bytes);
      return bytes;
    }
    if (stream_item->front() == "XGROUP" && (*stream_item)[1] == "CREATECONSUMER") return {};
    // The feed can't set the highest deleted id back to 0-0 (add_ons/types/stream_feed.hpp).
    if (stream_item->front() == "XSETID" && stream_item->back() == "0-1")
      stream_item->back() = "0-0";
    // Ignore the arguments after the stream entry id: Redis does not always replicate them.
    if (stream_item->front() == "XGROUP" || stream_item->front() == "XCLAIM")
      stream_item->resize(5);
    return backup::serialize_stream_item(*stream_item);
  }

  // Appends a key's name, expiry time and digest to the bucket that the name's hash selects.
  void store_digest(const KeyDigest& key_digest) {
    auto& [temp_file, write_buffer] =
        digest_buckets_[(fnv1a(key_digest.display_name) >> 32) % digest_buckets_.size()];
    append_length_prefixed(key_digest.display_name, write_buffer);
    for (const std::uint64_t number :
         {std::uint64_t{current_side_}, key_digest.expires_at_ms, key_digest.digest})
      append_varint(write_buffer, number);
    if (write_buffer.size() >= 64 << 10 && temp_file_write_result_)
      temp_file_write_result_ = temp_file.append(std::exchange(write_buffer, {}));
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

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_VERIFY_HPP
