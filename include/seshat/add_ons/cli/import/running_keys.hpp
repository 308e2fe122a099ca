// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import/running_keys.hpp - reads the keys of a running server or Redis Cluster.
//
//   SCAN ──> STRLEN, TYPE, PEXPIRETIME ──> GET, DUMP ──> records
//   FUNCTION LIST WITHCODE ────────────────────────────> records
//
// Memory:  about 16 MB of values at a time, or a single larger value.
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_RUNNING_KEYS_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_RUNNING_KEYS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/rdb_value.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/cli/import/source.hpp"
#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/kv/leader_clock.hpp"

namespace seshat::cli {

// Reads the keys of a running server as backup records. A page is the result of one SCAN call; an
// interrupted import can resume after any page.
class ServerKeyScanner final : public backup::RecordSource {
 public:
  explicit ServerKeyScanner(const Options& options) : options_(options), source_(options) {
    if (options.should_skip_unsupported) skip_unsupported_types();
  }

  // Connects to the source's Redis masters. Reads each master's run id, function libraries and list
  // of non-empty databases.
  [[nodiscard]] Result<void> connect_to_masters() {
    Result<std::vector<MasterConnection>> masters = source_.connect_to_masters();
    if (!masters) return masters.error();
    masters_ = *std::move(masters);
    for (std::size_t i = 0; i < masters_.size(); ++i) {
      current_database_index_ = source_databases_.size();
      source_databases_.push_back({i, options_.source_url.database.value_or(0)});
      if (Result<void> metadata_read = read_server_metadata(); !metadata_read) return metadata_read;
    }
    current_database_index_ = 0;
    return {};
  }

  // Returns an id that changes whenever a source server restarts. The id is empty if unknown.
  [[nodiscard]] const std::string& source_run_id() const { return source_run_id_; }
  // Returns the error with which the server refused FUNCTION LIST. The result is empty if the
  // command succeeded or the server does not support functions.
  [[nodiscard]] const std::string& function_list_error() const { return function_list_error_; }

  // Scans the source to count its keys, find the largest keys and values, and detect unsupported
  // types. String values are not downloaded. Afterwards, next() starts at the first key again.
  [[nodiscard]] Result<backup::RecordStats> collect_key_stats(ProgressLine& progress,
                                                              std::ostream& err) {
    backup::RecordStats record_stats;
    for (const std::string& library_code : pending_function_libraries_) {
      add_to_record_stats({0, backup::RecordType::kLibrary, {}, library_code}, record_stats);
    }
    for (;;) {
      const Result<bool> has_page = read_scan_page();
      if (!has_page) return has_page.error();
      if (!*has_page) break;
      if (!unfetched_keys_.empty()) {
        record_stats.highest_database = std::max(record_stats.highest_database, current_database());
        record_stats.databases_with_keys.insert(current_database());
      }
      std::erase_if(unfetched_keys_, [&](const ScannedKey& key) {
        if (key.is_collection) return false;
        record_stats.longest_key_bytes = std::max(record_stats.longest_key_bytes, key.name.size());
        record_stats.longest_value_bytes =
            std::max(record_stats.longest_value_bytes, key.string_size_bytes);
        ++record_stats.key_count;
        return true;
      });
      for (backup::Record record;;) {
        const Result<bool> has_record = next_record_in_scan_page(record);
        if (!has_record) return has_record.error();
        if (!*has_record) break;
        add_to_record_stats(record, record_stats);
      }
      if (progress.is_redraw_due()) progress.redraw(0, 0, record_stats.key_count, 0);
    }
    has_scan_begun_ = false;
    current_database_index_ = 0;
    if (const Result<bool> end_result = end_of_input_result(); !end_result)
      return Error{end_result.error().text + "; nothing was written"};
    report_skipped_keys(err);
    unsupported_key_counts_ = {};
    return record_stats;
  }

  void report_skipped_keys(std::ostream& err) {
    if (!unsupported_key_counts_.empty() &&
        std::exchange(last_skipped_keys_message_, describe_unsupported_keys()) !=
            describe_unsupported_keys())
      err << "seshat: left out: " << last_skipped_keys_message_ << "\n";
  }
  // Describes the keys of unsupported types seen so far. Returns "" if there are none.
  [[nodiscard]] std::string describe_unsupported_keys() const override {
    return unsupported_key_counts_.summary();
  }
  [[nodiscard]] const backup::BackupInfo& info() const override { return info_; }

  [[nodiscard]] Result<bool> next(backup::Record& record) override {
    if (!pending_function_libraries_.empty()) {
      current_key_.value = std::move(pending_function_libraries_.back());
      pending_function_libraries_.pop_back();
      record = {0, backup::RecordType::kLibrary, {}, current_key_.value};
      return true;
    }
    for (;;) {
      Result<bool> has_record = next_record_in_scan_page(record);
      if (!has_record || *has_record) return has_record;
      Result<bool> has_page = read_scan_page();
      if (!has_page) return has_page;
      if (!*has_page) return finish_scan();
    }
  }

  // Returns the scan position from which resume_scan_at() can resume. Call this function only after
  // all keys of the last SCAN reply were read. The result is empty at the end of a database.
  [[nodiscard]] std::string scan_position() const {
    return scan_cursor_ == "0"
               ? ""
               : source_databases_[current_database_index_].name() + ":" + scan_cursor_;
  }
  // Returns whether all keys of the last SCAN reply were read.
  [[nodiscard]] bool is_scan_page_exhausted() const {
    return unfetched_keys_.empty() && fetched_keys_.empty() && dump_parser_ == nullptr;
  }

  void resume_scan_at(const std::string& position) {
    const std::size_t colon = position.find(':');
    const auto found =
        std::ranges::find(source_databases_, position.substr(0, colon), &SourceDatabase::name);
    // If the position is not recognized, the scan starts from the beginning.
    if (colon == std::string::npos || found == source_databases_.end()) return;
    current_database_index_ = static_cast<std::size_t>(found - source_databases_.begin());
    scan_cursor_ = position.substr(colon + 1);
  }

  [[nodiscard]] std::uint32_t highest_database() const {
    return std::ranges::max(source_databases_, {}, &SourceDatabase::database).database;
  }

 private:
  // One database on one source master. Each is scanned separately.
  struct SourceDatabase {
    std::size_t master_index = 0;
    std::uint32_t database = 0;
    [[nodiscard]] std::string name() const {
      return std::to_string(master_index) + "/" + std::to_string(database);
    }
  };
  // A key of the source server, with its metadata and, once fetched, its value.
  struct ScannedKey {
    std::string name;
    std::size_t string_size_bytes = 0;
    std::optional<std::uint64_t> expires_at_ms;
    bool is_collection = false;
    std::string value;  // the string, or a collection's DUMP payload; set by fetch_value_batch()
  };
  // A parser for the elements in the DUMP payload of a collection.
  struct DumpParser {
    explicit DumpParser(std::string_view value)
        : input(backup::RdbInput::make_memory_reader(value)),
          element_reader(input, input.read_byte(), backup::dump_payload_rdb_version(value)) {}
    backup::RdbInput input;
    backup::RdbElementReader element_reader;
  };
  static constexpr std::size_t kMaxFetchBatchBytes = 16 << 20;
  static constexpr std::int64_t kTtlOfMissingKey = -2;  // as returned by PTTL

  [[nodiscard]] Error make_read_error(const std::string& reason) const {
    return Error{current_master().address_text() + " can't be read: " + reason};
  }

  [[nodiscard]] Result<resp::Value> call_current_master(const std::vector<std::string>& words) {
    return current_master().call(words, reply_timeout_ms_);
  }

  // Reads the current master's databases, run id and functions. If the source is a Seshat node, two
  // commands are sent first. READONLY lets a follower answer. SESHAT.FORWARD makes SCAN also cover
  // the shards that the node does not lead.
  [[nodiscard]] Result<void> read_server_metadata() {
    if (current_master().is_seshat()) {
      for (const char* command : {"READONLY", "SESHAT.FORWARD"})
        (void)call_current_master({command});
    }
    const Result<resp::Value> keyspace = call_current_master({"INFO", "keyspace"});
    if (!keyspace) return keyspace.error();
    for (const detail::DatabaseSize& database_size : detail::parse_keyspace_info(keyspace->text)) {
      if (options_.source_url.database && database_size.database != current_database()) continue;
      if (database_size.database != current_database())
        source_databases_.push_back(
            {source_databases_[current_database_index_].master_index, database_size.database});
      info_.key_count += database_size.key_count;
    }
    if (const std::string run_id = current_master().info_field("run_id"); !run_id.empty())
      source_run_id_ += run_id + current_master().import_scope_fingerprint;
    return read_function_libraries();
  }

  // Ends the scan, and fails if slots have moved since the scan began. A key would be missed if it
  // moved to a master that was already scanned.
  [[nodiscard]] Result<bool> finish_scan() {
    const Result<std::vector<MasterConnection>> masters_after_scan = source_.connect_to_masters();
    if (!masters_after_scan) return masters_after_scan.error();
    if (std::ranges::equal(*masters_after_scan, masters_, {},
                           &MasterConnection::import_scope_fingerprint,
                           &MasterConnection::import_scope_fingerprint))
      return end_of_input_result();
    return Error{"slots of the cluster have moved, so keys may be missing"};
  }

  // Reads the server's function libraries (Redis 7 and later). If the server refuses, this function
  // saves the error in `function_list_error_` and still succeeds. A user who may not list functions
  // can therefore still import the keys.
  [[nodiscard]] Result<void> read_function_libraries() {
    const Result<resp::Value> reply = current_master().client->call(
        {"FUNCTION", "LIST", "WITHCODE"}, detail::deadline_after_ms(reply_timeout_ms_));
    if (!reply) return make_read_error(reply.error().text);
    const bool supports_functions = !reply->text.starts_with("ERR unknown command");
    if (reply->kind == resp::Kind::kError && supports_functions) function_list_error_ = reply->text;
    for (const resp::Value& library : reply->elements) {
      pending_function_libraries_.push_back(detail::field_as_text(library, "library_code"));
    }
    return {};
  }

  // Sends `command key` for each of `keys` in one pipeline, and returns the replies.
  [[nodiscard]] Result<std::vector<resp::Value>> call_for_each_key(
      const std::vector<std::string>& keys, std::string_view command) {
    std::string requests;
    for (const std::string& key : keys) resp::append_command(requests, {command, key});
    auto replies = current_master().client->send_pipeline(
        std::move(requests), keys.size(), detail::deadline_after_ms(reply_timeout_ms_));
    return replies ? std::move(replies) : make_read_error(replies.error().text);
  }

  // Returns each key's expiry time in Unix milliseconds. -1 means that the key never expires, and
  // kTtlOfMissingKey that it does not exist. Servers before Redis 7 report only the remaining time
  // (PTTL), so their expiry times come out slightly late.
  [[nodiscard]] Result<std::vector<std::int64_t>> fetch_expiry_times(
      const std::vector<std::string>& keys) {
    Result<std::vector<resp::Value>> replies = call_for_each_key(keys, "PEXPIRETIME");
    std::int64_t ttl_base_time_ms = 0;
    if (replies && !replies->empty() && replies->front().kind == resp::Kind::kError) {
      replies = call_for_each_key(keys, "PTTL");
      ttl_base_time_ms = static_cast<std::int64_t>(LeaderClock::system_time_ms());
    }
    if (!replies) return replies.error();
    std::vector<std::int64_t> expiry_times_ms;
    for (const resp::Value& reply : *replies) {
      if (reply.kind == resp::Kind::kError) return make_read_error("PTTL: " + reply.text);
      expiry_times_ms.push_back(reply.integer < 0 ? reply.integer
                                                  : reply.integer + ttl_base_time_ms);
    }
    return expiry_times_ms;
  }

  // Returns the number of the source database that is being read.
  [[nodiscard]] std::uint32_t current_database() const {
    return source_databases_[current_database_index_].database;
  }
  [[nodiscard]] const MasterConnection& current_master() const {
    return masters_[source_databases_[current_database_index_].master_index];
  }

  // Sends the next SCAN, and appends the keys that it returns to `unfetched_keys_`. Returns false
  // when all databases have been scanned.
  [[nodiscard]] Result<bool> read_scan_page() {
    if (std::exchange(has_scan_begun_, true) && scan_cursor_ == "0" &&
        ++current_database_index_ == source_databases_.size()) {
      --current_database_index_;
      return false;
    }
    if (selected_database_by_master_[source_databases_[current_database_index_].master_index] !=
        current_database()) {
      const Result<resp::Value> select_reply =
          call_current_master({"SELECT", std::to_string(current_database())});
      if (!select_reply) return select_reply.error();
      selected_database_by_master_[source_databases_[current_database_index_].master_index] =
          current_database();
    }
    const Result<resp::Value> page = call_current_master({"SCAN", scan_cursor_, "COUNT", "1000"});
    if (!page) return page.error();
    if (page->elements.size() != 2) return make_read_error("the reply to SCAN is invalid");
    std::vector<std::string> key_names;
    for (const resp::Value& name : page->elements[1].elements) key_names.push_back(name.text);
    const auto strlen_replies = call_for_each_key(key_names, "STRLEN");
    if (!strlen_replies) return strlen_replies.error();
    const auto type_replies = call_for_each_key(key_names, "TYPE");
    if (!type_replies) return type_replies.error();
    const auto expiry_times_ms = fetch_expiry_times(key_names);
    if (!expiry_times_ms) return expiry_times_ms.error();
    for (std::size_t i = 0; i < key_names.size(); ++i) {
      const resp::Value& strlen_reply = (*strlen_replies)[i];
      const std::int64_t expires_at_ms = (*expiry_times_ms)[i];
      const bool is_string = strlen_reply.kind != resp::Kind::kError;
      if (!is_string) {
        if (!strlen_reply.text.starts_with("WRONGTYPE"))
          return make_read_error("STRLEN: " + strlen_reply.text);
        const resp::Value* type_reply = &(*type_replies)[i];
        if (type_reply->kind == resp::Kind::kError)
          return make_read_error("TYPE: " + type_reply->text);
        constexpr std::array<std::string_view, 5> kCollectionTypes = {"hash", "list", "set", "zset",
                                                                      "stream"};
        if (std::ranges::find(kCollectionTypes, type_reply->text) == kCollectionTypes.end()) {
          if (type_reply->text != "none")
            unsupported_key_counts_.add(type_reply->text, key_names[i]);
          continue;
        }
      }
      if (expires_at_ms != kTtlOfMissingKey) {
        const auto string_size_bytes =
            is_string ? static_cast<std::size_t>(strlen_reply.integer) : 0;
        unfetched_keys_.push_back({std::move(key_names[i]), string_size_bytes, {}, !is_string, {}});
        if (expires_at_ms >= 0) {
          unfetched_keys_.back().expires_at_ms = static_cast<std::uint64_t>(expires_at_ms);
        }
      }
    }
    scan_cursor_ = page->elements[0].text;
    return true;
  }

  // Fetches the values of the next batch of `unfetched_keys_` from the source, with GET or DUMP.
  [[nodiscard]] Result<void> fetch_value_batch() {
    std::vector<ScannedKey> keys;
    std::string requests;
    for (std::size_t batch_bytes = 0;
         !unfetched_keys_.empty() && batch_bytes < kMaxFetchBatchBytes;) {
      ScannedKey key = std::move(unfetched_keys_.back());
      unfetched_keys_.pop_back();
      // Fetch a collection in a batch of its own, because its size is not known in advance.
      if (key.is_collection && !keys.empty()) {
        unfetched_keys_.push_back(std::move(key));
        break;
      }
      batch_bytes += key.is_collection ? kMaxFetchBatchBytes : key.string_size_bytes;
      resp::append_command(requests, {key.is_collection ? "DUMP" : "GET", key.name});
      keys.push_back(std::move(key));
    }
    auto values = current_master().client->send_pipeline(
        std::move(requests), keys.size(), detail::deadline_after_ms(reply_timeout_ms_));
    if (!values) return make_read_error(values.error().text);
    for (std::size_t i = 0; i < keys.size(); ++i) {
      resp::Value& value = (*values)[i];
      if (value.kind == resp::Kind::kError) {
        return make_read_error("the value of " + keys[i].name + ": " + value.text);
      }
      if (value.kind == resp::Kind::kNull) continue;  // the key has vanished since the SCAN
      keys[i].value = std::move(value.text);
      fetched_keys_.push_back(std::move(keys[i]));
    }
    return {};
  }

  // Reads the next record of the current SCAN page. Returns false at the end of the page.
  [[nodiscard]] Result<bool> next_record_in_scan_page(backup::Record& record) {
    for (;;) {
      if (dump_parser_ != nullptr) {
        Result<bool> has_record = next_collection_record(record);
        if (!has_record || *has_record) return has_record;
        continue;
      }
      if (fetched_keys_.empty()) {
        if (unfetched_keys_.empty()) return false;
        if (Result<void> fetched = fetch_value_batch(); !fetched) return fetched.error();
        continue;
      }
      current_key_ = std::move(fetched_keys_.back());
      fetched_keys_.pop_back();
      if (!current_key_.is_collection) break;
      const auto rdb_type =
          static_cast<std::uint8_t>(current_key_.value.empty() ? 0 : current_key_.value[0]);
      if (!backup::RdbElementReader::collection_type_of(
              rdb_type, backup::dump_payload_rdb_version(current_key_.value))) {
        unsupported_key_counts_.add("encoding " + std::to_string(rdb_type), current_key_.name);
        continue;
      }
      dump_parser_ = std::make_unique<DumpParser>(current_key_.value);
    }
    record = {current_database(), backup::RecordType::kString, current_key_.name,
              current_key_.value, current_key_.expires_at_ms};
    return true;
  }

  // Fills `record` with the next elements of the current collection. Returns false if none are
  // left.
  [[nodiscard]] Result<bool> next_collection_record(backup::Record& record) {
    backup::RdbElementReader& element_reader = dump_parser_->element_reader;
    const std::uint64_t previous_element_count = element_reader.elements_read();
    const bool has_more = element_reader.encode_next_batch(encoded_elements_);
    if (!dump_parser_->input.is_valid())
      return make_read_error("DUMP " + current_key_.name + ": it is damaged");
    const bool has_read_elements = element_reader.elements_read() != previous_element_count;
    record = {current_database(), element_reader.type(), current_key_.name, encoded_elements_,
              current_key_.expires_at_ms};
    if (!has_more) dump_parser_.reset();
    return has_read_elements;
  }

  const Options& options_;
  const std::uint64_t reply_timeout_ms_ = options_.reply_timeout_ms;
  ImportSource source_;
  std::vector<MasterConnection> masters_;
  backup::BackupInfo info_;
  std::string source_run_id_;
  std::vector<std::string> pending_function_libraries_;  // libraries that next() has yet to return
  std::string function_list_error_;
  std::vector<SourceDatabase> source_databases_;  // the databases to scan; at least one
  // Index into `source_databases_`.
  std::size_t current_database_index_ = 0;
  std::map<std::size_t, std::uint32_t> selected_database_by_master_;  // keyed by master index
  std::string scan_cursor_ = "0";
  // Whether a SCAN was sent. If so, cursor "0" means the end of a database instead of its start.
  bool has_scan_begun_ = false;
  // Keys from the last SCAN whose values have not been fetched yet.
  std::vector<ScannedKey> unfetched_keys_;
  // Keys from the last SCAN whose values have been fetched.
  std::vector<ScannedKey> fetched_keys_;
  ScannedKey current_key_;
  // The parser for the current key's collection; null if no elements remain.
  std::unique_ptr<DumpParser> dump_parser_;
  std::string encoded_elements_;  // buffer for the elements of the last record returned
  backup::UnsupportedKeyCounts unsupported_key_counts_;
  // The last printed description of skipped keys, kept to avoid printing it twice.
  std::string last_skipped_keys_message_;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_RUNNING_KEYS_HPP
