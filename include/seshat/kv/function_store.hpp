// SPDX-License-Identifier: Apache-2.0
// seshat/kv/function_store.hpp - the libraries of FUNCTION LOAD, as rows of the replicated data.
//
//   row key (hex)           value
//   61                      the list of libraries, sorted by name
//                             each library:  name, SHA-1, number of functions, the functions
//                             each function: name, flags, has description (0 or 1), description
//   61  SHA-1 (20 bytes)    the code of one library
//
// Numbers are varints, and strings are length-prefixed. The rows are replicated like keys, so
// functions survive elections and restarts. FLUSHALL keeps them.
//
// A code row never changes, because changed code has a different SHA-1 and thus a different row.
//
// Threads: any thread that may use the OrderedMap or Batch that is passed in.
#ifndef SESHAT_KV_FUNCTION_STORE_HPP
#define SESHAT_KV_FUNCTION_STORE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/base/keyed_hash.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/kv/library_function.hpp"

namespace seshat {

// The first byte of the row keys that store function libraries.
inline constexpr char kFunctionRowPrefix = '\x61';

// The metadata of a library that was added with FUNCTION LOAD.
struct FunctionLibrary {
  std::string name;
  std::string sha1;  // SHA-1 of the code, 20 bytes
  std::vector<script::LibraryFunction> functions;
};

struct FoundFunction {
  std::string name;          // the function's name, spelled as its library registered it
  std::string library_sha1;  // SHA-1 of the code of the function's library
  std::uint32_t flags = 0;
  [[nodiscard]] bool is_read_only() const { return (flags & script::kNoWritesFlag) != 0; }
};

// Looks up a function by name in all libraries. Ignores case, as Redis does.
[[nodiscard]] Lookup find_function(const OrderedMap& map, std::string_view name,
                                   FoundFunction& found_function);

namespace function_store_detail {

// A parser for the row that lists the libraries. After an error, all reads return 0 or "".
class LibraryListReader {
 public:
  explicit LibraryListReader(std::string_view row) : unread_bytes_(row) {}
  [[nodiscard]] bool is_at_end() const { return unread_bytes_.empty(); }
  [[nodiscard]] bool is_damaged() const { return is_damaged_; }

  // Reads a varint. On failure, marks the input as damaged and returns 0.
  [[nodiscard]] std::uint64_t read_varint() {
    const auto value = take_varint(unread_bytes_);
    if (!value) mark_damaged();
    return value.value_or(0);
  }
  // Reads a length-prefixed string.
  [[nodiscard]] std::string_view read_string() {
    const std::uint64_t size = read_varint();
    if (size > unread_bytes_.size()) mark_damaged();
    const std::string_view text = unread_bytes_.substr(0, size);
    unread_bytes_.remove_prefix(text.size());
    return text;
  }
  // Reads a function's optional description.
  [[nodiscard]] std::optional<std::string_view> read_description() {
    return read_varint() != 0 ? std::optional(read_string()) : std::nullopt;
  }

 private:
  void mark_damaged() {
    is_damaged_ = true;
    unread_bytes_ = {};
  }
  std::string_view unread_bytes_;
  bool is_damaged_ = false;
};

inline void append_library(const FunctionLibrary& library, std::string& out) {
  append_length_prefixed(library.name, out);
  append_length_prefixed(library.sha1, out);
  append_varint(out, library.functions.size());
  for (const script::LibraryFunction& function : library.functions) {
    append_length_prefixed(function.name, out);
    append_varint(out, function.flags);
    append_varint(out, function.description ? 1 : 0);
    if (function.description) append_length_prefixed(*function.description, out);
  }
}

// Returns the key of the row that stores the library code with this SHA-1.
inline std::string library_code_row_key(std::string_view sha1) {
  return kFunctionRowPrefix + std::string(sha1);
}
inline constexpr std::string_view kLibraryListRowKey{"\x61", 1};

}  // namespace function_store_detail

// Reads the list of libraries. Returns kAbsent, with `libraries` empty, if there are none.
[[nodiscard]] inline Lookup read_libraries(const OrderedMap& map,
                                           std::vector<FunctionLibrary>& libraries) {
  libraries.clear();
  std::string row;
  const Lookup lookup = map.get(function_store_detail::kLibraryListRowKey, row);
  if (lookup != Lookup::kFound) return lookup;
  function_store_detail::LibraryListReader reader(row);
  while (!reader.is_at_end()) {
    FunctionLibrary& library = libraries.emplace_back();
    library.name = reader.read_string();
    library.sha1 = reader.read_string();
    for (std::uint64_t remaining_function_count = reader.read_varint();
         remaining_function_count > 0 && !reader.is_damaged(); --remaining_function_count) {
      script::LibraryFunction& function = library.functions.emplace_back();
      function.name = reader.read_string();
      function.flags = static_cast<std::uint32_t>(reader.read_varint());
      function.description = reader.read_description();
    }
  }
  return reader.is_damaged() ? Lookup::kFailed : Lookup::kFound;
}

[[nodiscard]] inline Lookup read_library_code(const OrderedMap& map, std::string_view sha1,
                                              std::string& code) {
  return map.get(function_store_detail::library_code_row_key(sha1), code);
}

// Looks up a function by name. Searches the list of libraries without decoding it into objects,
// which would slow down every FCALL.
inline Lookup find_function(const OrderedMap& map, std::string_view name,
                            FoundFunction& found_function) {
  std::string row;
  const Lookup lookup = map.get(function_store_detail::kLibraryListRowKey, row);
  if (lookup != Lookup::kFound) return lookup;
  function_store_detail::LibraryListReader reader(row);
  while (!reader.is_at_end()) {
    (void)reader.read_string();
    const std::string_view library_sha1 = reader.read_string();
    for (std::uint64_t remaining_function_count = reader.read_varint();
         remaining_function_count > 0 && !reader.is_damaged(); --remaining_function_count) {
      const std::string_view function_name = reader.read_string();
      const auto flags = static_cast<std::uint32_t>(reader.read_varint());
      (void)reader.read_description();
      if (!equals_ignoring_case(function_name, name)) continue;
      found_function = {std::string(function_name), std::string(library_sha1), flags};
      return Lookup::kFound;
    }
  }
  return reader.is_damaged() ? Lookup::kFailed : Lookup::kAbsent;
}

// The function libraries, loaded so that one log entry can change them.
class FunctionStore {
 public:
  explicit FunctionStore(Batch& batch) : batch_(batch) {
    const Lookup lookup = read_libraries(batch, libraries_);
    has_read_failed_ = lookup != Lookup::kFound && lookup != Lookup::kAbsent;
  }

  // Returns whether a read has failed. If so, the changes of this log entry must be discarded.
  [[nodiscard]] bool failed() const { return has_read_failed_; }
  // Returns the names of the functions of all libraries, in upper case.
  [[nodiscard]] HashSet<std::string> function_names() const {
    HashSet<std::string> names;
    for (const FunctionLibrary& library : libraries_) {
      for (const script::LibraryFunction& function : library.functions) {
        names.insert(to_upper(function.name));
      }
    }
    return names;
  }
  // Returns whether the source code of some library has this SHA-1.
  [[nodiscard]] bool has_library_with_sha1(std::string_view sha1) const {
    return std::ranges::find(libraries_, sha1, &FunctionLibrary::sha1) != libraries_.end();
  }
  // Adds a library. Its name and the names of its functions must not be in use.
  void add_library(FunctionLibrary library, std::string_view code) {
    std::erase(erased_library_sha1s_, library.sha1);
    added_sha1_code_pairs_.emplace_back(library.sha1, code);
    const auto insert_position =
        std::ranges::upper_bound(libraries_, library.name, {}, &FunctionLibrary::name);
    libraries_.insert(insert_position, std::move(library));
  }
  // Removes a library. Returns whether it existed.
  bool erase_library(std::string_view library_name) {
    const auto found = std::ranges::find(libraries_, library_name, &FunctionLibrary::name);
    if (found == libraries_.end()) return false;
    erased_library_sha1s_.push_back(found->sha1);
    libraries_.erase(found);
    return true;
  }
  void erase_all() {
    while (!libraries_.empty()) (void)erase_library(std::string(libraries_.back().name));
  }
  // Writes the changes. Returns false if there are too many functions; then nothing was written.
  [[nodiscard]] bool save();

 private:
  // The size limit for the row that lists the libraries. Each FCALL searches that row linearly.
  static constexpr std::size_t kMaxLibraryListBytes = 256 << 10;

  Batch& batch_;
  bool has_read_failed_ = false;
  std::vector<FunctionLibrary> libraries_;
  std::vector<std::string> erased_library_sha1s_;
  std::vector<std::pair<std::string, std::string>> added_sha1_code_pairs_;  // (SHA-1, code)
};

inline bool FunctionStore::save() {
  std::string encoded_list;
  for (const FunctionLibrary& library : libraries_) {
    function_store_detail::append_library(library, encoded_list);
  }
  if (encoded_list.size() > kMaxLibraryListBytes) return false;
  for (const std::string& sha1 : erased_library_sha1s_)
    batch_.erase(function_store_detail::library_code_row_key(sha1));
  for (const auto& [sha1, code] : added_sha1_code_pairs_)
    batch_.put(function_store_detail::library_code_row_key(sha1), code);
  if (encoded_list.empty()) {
    batch_.erase(function_store_detail::kLibraryListRowKey);
  } else {
    batch_.put(function_store_detail::kLibraryListRowKey, encoded_list);
  }
  return true;
}

}  // namespace seshat

#endif  // SESHAT_KV_FUNCTION_STORE_HPP
