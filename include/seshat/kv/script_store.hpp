// SPDX-License-Identifier: Apache-2.0
// seshat/kv/script_store.hpp - the scripts that EVALSHA finds, as rows of the replicated data.
//
//   row key (hex)          value
//   60  SHA-1 (20 bytes)   the body of a script
//   60 00                  the SHA-1s of the scripts stored by EVAL, oldest first
//   60 01                  the SHA-1s of the scripts stored by SCRIPT LOAD
//
// The rows are replicated, so scripts survive elections and restarts. EVAL keeps only its newest
// kMaxEvalScripts scripts. Scripts from SCRIPT LOAD stay until SCRIPT FLUSH.
//
// Threads: any thread that may use the OrderedMap or Batch that is passed in.
#ifndef SESHAT_KV_SCRIPT_STORE_HPP
#define SESHAT_KV_SCRIPT_STORE_HPP

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/kv/keyspace.hpp"

namespace seshat {

// The first byte of the row keys under which scripts are stored.
inline constexpr char kScriptRowPrefix = '\x60';

// Returns the 20 bytes of a SHA-1 that is given as hex digits, in upper or lower case.
[[nodiscard]] inline std::optional<std::string> sha1_from_hex(std::string_view hex) {
  constexpr std::size_t kSha1HexDigits = 40;
  constexpr std::string_view kHexDigits = "0123456789abcdef";
  if (hex.size() != kSha1HexDigits) return std::nullopt;
  std::string bytes;
  for (std::size_t i = 0; i < hex.size(); i += 2) {
    const std::size_t high_nibble = kHexDigits.find(to_lower(hex[i]));
    const std::size_t low_nibble = kHexDigits.find(to_lower(hex[i + 1]));
    if (high_nibble == kHexDigits.npos || low_nibble == kHexDigits.npos) return std::nullopt;
    bytes += static_cast<char>(high_nibble << 4 | low_nibble);
  }
  return bytes;
}

// Reads the body of the script with this SHA-1 (20 raw bytes). Returns kFound if it is stored.
[[nodiscard]] inline Lookup read_script(const OrderedMap& map, std::string_view sha1,
                                        std::string& body) {
  return map.get(kScriptRowPrefix + std::string(sha1), body);
}

// Stores the scripts for EVALSHA as rows of the replicated data.
class ScriptStore {
 public:
  // The maximum number of stored scripts that came from EVAL. Older ones are evicted.
  static constexpr std::size_t kMaxEvalScripts = 500;
  static constexpr std::size_t kMaxLoadedScripts = 10'000;
  // The command that stored a script: EVAL or SCRIPT LOAD.
  enum class Origin : char { kEval = 0, kLoad = 1 };

  // Creates the view through which one log entry reads and changes the stored scripts.
  explicit ScriptStore(Batch& batch) : batch_(batch) {}

  // Reads the body of a script. If the read fails or needs the disk, failed() becomes true.
  [[nodiscard]] Lookup find(std::string_view sha1, std::string& body) {
    return record_if_read_failed(read_script(batch_, sha1, body));
  }
  // Stores a script. Returns false if SCRIPT LOAD has already stored kMaxLoadedScripts scripts.
  bool add(std::string_view sha1, std::string_view body, Origin origin);
  void erase_all() {
    for (const Origin origin : {Origin::kEval, Origin::kLoad}) {
      const std::string sha1_list = read_sha1_list(origin);
      for (std::size_t i = 0; i < sha1_list.size(); i += kSha1Bytes) {
        batch_.erase(kScriptRowPrefix + sha1_list.substr(i, kSha1Bytes));
      }
      if (!sha1_list.empty()) batch_.erase(sha1_list_row_key(origin));
    }
  }
  // Returns whether a read has failed. If so, the changes of this log entry must be discarded.
  [[nodiscard]] bool failed() const { return has_read_failed_; }

 private:
  static constexpr std::size_t kSha1Bytes = 20;

  // Returns the row key of the SHA-1 list for EVAL or for SCRIPT LOAD.
  [[nodiscard]] static std::string sha1_list_row_key(Origin origin) {
    return {kScriptRowPrefix, static_cast<char>(origin)};
  }
  [[nodiscard]] Lookup record_if_read_failed(Lookup lookup) {
    has_read_failed_ = has_read_failed_ || (lookup != Lookup::kFound && lookup != Lookup::kAbsent);
    return lookup;
  }
  [[nodiscard]] std::string read_sha1_list(Origin origin) {
    std::string sha1_list;
    const Lookup lookup = record_if_read_failed(batch_.get(sha1_list_row_key(origin), sha1_list));
    if (lookup != Lookup::kFound) sha1_list.clear();
    return sha1_list;
  }
  // Returns the byte offset of `sha1` in `sha1_list` (concatenated SHA-1s), or npos.
  [[nodiscard]] static std::size_t find_sha1_offset(std::string_view sha1_list,
                                                    std::string_view sha1) {
    for (std::size_t i = 0; i < sha1_list.size(); i += kSha1Bytes) {
      if (sha1_list.substr(i, kSha1Bytes) == sha1) return i;
    }
    return sha1_list.npos;
  }

  Batch& batch_;
  bool has_read_failed_ = false;
};

inline bool ScriptStore::add(std::string_view sha1, std::string_view body, Origin origin) {
  std::string stored_body;
  const bool is_stored = find(sha1, stored_body) == Lookup::kFound;
  if (has_read_failed_ || (is_stored && origin == Origin::kEval)) return true;
  std::string sha1_list = read_sha1_list(origin);
  if (origin == Origin::kLoad) {
    if (find_sha1_offset(sha1_list, sha1) != sha1_list.npos) return true;
    if (sha1_list.size() >= kMaxLoadedScripts * kSha1Bytes) return false;
    // A script from SCRIPT LOAD is never evicted, so remove it from the list of evictable scripts.
    std::string eval_sha1s = read_sha1_list(Origin::kEval);
    const std::size_t sha1_offset = find_sha1_offset(eval_sha1s, sha1);
    if (sha1_offset != eval_sha1s.npos) {
      eval_sha1s.erase(sha1_offset, kSha1Bytes);
      batch_.put(sha1_list_row_key(Origin::kEval), eval_sha1s);
    }
  } else if (sha1_list.size() >= kMaxEvalScripts * kSha1Bytes) {
    batch_.erase(kScriptRowPrefix + sha1_list.substr(0, kSha1Bytes));
    sha1_list.erase(0, kSha1Bytes);
  }
  sha1_list += sha1;
  batch_.put(sha1_list_row_key(origin), sha1_list);
  batch_.put(kScriptRowPrefix + std::string(sha1), body);
  return true;
}

}  // namespace seshat

#endif  // SESHAT_KV_SCRIPT_STORE_HPP
