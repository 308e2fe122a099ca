// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/running_cluster.hpp - writes the keys of a backup into a running cluster.
//
//   Record ──> SELECT, SET key value [PXAT ms]         ──> batches of about 1 MB ──> the leader
//              MULTI, DEL or LTRIM, RPUSH ..., EXEC
//              MULTI, DEL, SESHAT.XRESTORE ..., EXEC
//              MULTI, DEL, SETRANGE ..., EXEC
//              FUNCTION LOAD REPLACE code
//
// After a leader change or a broken connection, the last batch is sent again. That is safe: SET is
// idempotent, and DEL or LTRIM first removes the elements that an earlier attempt added. A client
// that writes the same keys during the restore may lose its writes.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_RUNNING_CLUSTER_HPP
#define SESHAT_ADD_ONS_CLI_RUNNING_CLUSTER_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <format>
#include <functional>
#include <memory>
#include <ostream>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/base/result.hpp"
#include "seshat/collections/hash.hpp"
#include "seshat/format/databases.hpp"
#include "seshat/format/error_codes.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

namespace detail {

// Returns the first error in a reply, or null. Also searches arrays, such as the reply to EXEC.
inline const resp::Value* find_error(const resp::Value& reply) {
  if (reply.kind == resp::Kind::kError) return &reply;
  for (const resp::Value& element : reply.elements) {
    if (const resp::Value* error = find_error(element)) return error;
  }
  return nullptr;
}

}  // namespace detail

using Words = std::vector<std::string_view>;

// Calls `emit_command` with the commands that write the next elements of a collection, for one
// transaction. Returns whether more elements may remain.
inline bool emit_element_commands(const backup::Record& record,
                                  backup::ElementReader& element_reader,
                                  const std::function<void(const Words&)>& emit_command) {
  // This limit keeps a write far below limits.max_steps_per_write, even if each element touches a
  // different storage page. It does not apply to lists: their elements are all appended at the end,
  // so they touch few pages.
  constexpr std::size_t kMaxElementsPerTransaction = 500;
  constexpr std::array kAddCommandByType = {
      "", "",    "HSET", "RPUSH", "SADD", "ZADD", "SESHAT.XRESTORE",
      "", "HSET"};  // indexed by backup::RecordType
  Words words = {kAddCommandByType.at(static_cast<std::size_t>(record.type)), record.key};
  std::deque<std::string> score_texts;
  std::size_t element_count = 0;
  for (backup::Element element;
       element_count < kMaxElementsPerTransaction && element_reader.next(element);) {
    if (record.type != backup::RecordType::kList) ++element_count;
    if (element.expires_at_ms != 0) {
      const std::string expiry_ms_text =
          std::to_string(std::min(element.expires_at_ms, collections::kLatestFieldExpiryTimeMs));
      emit_command({"HSETEX", record.key, "PXAT", expiry_ms_text, "FIELDS", "1", element.name,
                    element.value});
      continue;
    }
    if (record.type == backup::RecordType::kSortedSet)
      words.push_back(score_texts.emplace_back(resp::number_text(element.score)));
    words.push_back(element.name);
    if (is_hash(record.type)) words.push_back(element.value);
  }
  if (words.size() > 2) emit_command(words);
  return element_count == kMaxElementsPerTransaction;
}

// Calls `emit_command` with the transactions that write a sparse string.
inline void emit_sparse_string_commands(const backup::Record& record,
                                        std::string_view expiry_ms_text,
                                        const std::function<void(const Words&)>& emit_command) {
  constexpr std::size_t kMaxPiecesPerTransaction = 16;
  auto [size_bytes, pieces] = backup::SparseString::of(record);
  pieces.insert(pieces.begin(), {size_bytes - 1, {"\0", 1}});
  for (std::size_t first = 0; first < pieces.size(); first += kMaxPiecesPerTransaction) {
    emit_command({"MULTI"});
    if (first == 0) emit_command({"DEL", record.key});
    for (std::size_t i = first; i < std::min(pieces.size(), first + kMaxPiecesPerTransaction); ++i)
      emit_command({"SETRANGE", record.key, std::to_string(pieces[i].offset), pieces[i].bytes});
    if (record.expires_at_ms) emit_command({"PEXPIREAT", record.key, expiry_ms_text});
    emit_command({"EXEC"});
  }
}

// Calls `emit_command` with each Redis command that is needed to restore `record`. A large
// collection is restored in several transactions. Each of them also sets the key's expiry time, if
// any, so that clients never see the key without it.
inline void emit_record_commands(const backup::Record& record,
                                 const std::function<void(const Words&)>& emit_command) {
  if (record.type == backup::RecordType::kUser) {
    Words words = split(record.value, "\n");
    words.insert(words.begin(), {"ACL", "SETUSER", record.key, "reset"});
    return emit_command(words);
  }
  if (record.type == backup::RecordType::kBudget)
    return emit_command(
        {"SESHAT.BUDGET", "SET", std::to_string(record.database), record.value, record.key});
  if (record.type == backup::RecordType::kEventStream) {
    const std::string database = std::to_string(record.database);
    Words words = split(record.value, " ");
    words.insert(words.begin(), {"SESHAT.EVENTS", "SET", database, record.key});
    return emit_command(words);
  }
  if (record.type == backup::RecordType::kLibrary)
    return emit_command({"FUNCTION", "LOAD", "REPLACE", record.value});
  const std::string expiry_ms_text = std::to_string(
      std::clamp<std::uint64_t>(record.expires_at_ms.value_or(0), 1, backup::kLatestExpiryMs));
  if (record.type == backup::RecordType::kString) {
    return record.expires_at_ms
               ? emit_command({"SET", record.key, record.value, "PXAT", expiry_ms_text})
               : emit_command({"SET", record.key, record.value});
  }
  if (record.type == backup::RecordType::kSparseString)
    return emit_sparse_string_commands(record, expiry_ms_text, emit_command);
  backup::ElementReader element_reader(record);
  for (bool is_first_transaction = true, has_more_elements = true; has_more_elements;
       is_first_transaction = false) {
    emit_command({"MULTI"});
    if (is_first_transaction && !record.is_continuation()) {
      emit_command({"DEL", record.key});
    } else if (is_first_transaction && record.type == backup::RecordType::kList) {
      emit_command(
          {"LTRIM", record.key, "0", std::to_string(element_reader.first_element_index() - 1)});
    }
    has_more_elements = emit_element_commands(record, element_reader, emit_command);
    if (record.expires_at_ms) emit_command({"PEXPIREAT", record.key, expiry_ms_text});
    emit_command({"EXEC"});
  }
}

// A batch of RESP requests that write backup records into their databases. The batch expects
// database 0 to be selected, and ends by selecting database 0 again. So the batch can be resent on
// any connection.
class RestoreBatch {
 public:
  // Appends the Redis commands that recreate `record`.
  void add(const backup::Record& record) {
    if (holds_redis_key(record.type)) select_database(record.database);
    emit_record_commands(record, [this](const Words& words) { append_request(words); });
  }

  [[nodiscard]] std::size_t size_bytes() const { return encoded_requests_.size(); }
  [[nodiscard]] std::size_t request_count() const { return request_count_; }
  // Ends the batch by selecting database 0 again. Call it after the last add(), before
  // encoded_requests().
  void finish() { select_database(0); }
  [[nodiscard]] const std::string& encoded_requests() const { return encoded_requests_; }
  void clear() { *this = {}; }
  // Ends the batch and returns its encoded requests. The next add() begins a new batch.
  [[nodiscard]] std::string take_encoded_requests() {
    finish();
    request_count_ = 0;
    return std::exchange(encoded_requests_, {});
  }

 private:
  // Switches to `database` for the following writes, unless it is already selected.
  void select_database(std::uint32_t database) {
    if (database == selected_database_) return;
    selected_database_ = database;
    ++request_count_;
    resp::append_command(encoded_requests_, {"SELECT", std::to_string(database)});
  }

  void append_request(const std::vector<std::string_view>& words) {
    ++request_count_;
    resp::append_command(encoded_requests_, words);
  }

  std::string encoded_requests_;
  std::size_t request_count_ = 0;
  std::uint32_t selected_database_ = 0;
};

namespace detail {

// Returns the value of the line "name:value" in a reply of INFO, or an empty string if the line is
// missing.
inline std::string parse_info_field(const std::string& info, const std::string& name) {
  const std::size_t field_offset = info.find("\n" + name + ":");
  if (field_offset == std::string::npos) return {};
  const std::size_t value_begin = field_offset + name.size() + 2;
  return info.substr(value_begin,
                     std::min(info.find_first_of("\r\n", value_begin), info.size()) - value_begin);
}

struct DatabaseSize {
  std::uint32_t database = 0;
  std::uint64_t key_count = 0;
};

// Returns the databases and their key counts from a reply of INFO keyspace, which has lines such as
// "db1:keys=2,expires=0,avg_ttl=0".
inline std::vector<DatabaseSize> parse_keyspace_info(const std::string& info) {
  std::vector<DatabaseSize> databases;
  for (std::size_t position = info.find("\ndb"); position != std::string::npos;
       position = info.find("\ndb", position)) {
    position += 3;
    const char* const end = info.data() + info.size();
    DatabaseSize database_size;
    const char* number_end =
        std::from_chars(info.data() + position, end, database_size.database).ptr;
    constexpr std::string_view kKeyCountLabel = ":keys=";
    const std::string_view remaining_text(number_end, static_cast<std::size_t>(end - number_end));
    if (!remaining_text.starts_with(kKeyCountLabel)) continue;
    (void)std::from_chars(number_end + kKeyCountLabel.size(), end, database_size.key_count);
    databases.push_back(database_size);
  }
  return databases;
}

}  // namespace detail

// A client that writes backup records to the leader of a running cluster, with retries.
class RunningClusterWriter final : public backup::RecordSink {
 public:
  // Creates a client for the cluster of the node at `options.address`. The login and TLS options
  // apply to all nodes.
  RunningClusterWriter(Options options, std::ostream& err)
      : options_(std::move(options)), err_(err) {}

  // Checks that the cluster is empty and accepts the databases and sizes in `record_stats`. With
  // options.is_forced, the cluster need not be empty. Call this before add().
  [[nodiscard]] Result<void> check_can_restore(const backup::RecordStats& record_stats) {
    return retry_at_leader([&] {
      detail::CommandOutcome outcome =
          check_database_exists(options_.target_database.value_or(record_stats.highest_database));
      if (outcome.exit_code == kDone && !options_.is_forced)
        outcome = check_empty(
            "With --force, keys with the same names are overwritten, and all others are kept");
      const std::pair<const char*, std::size_t> required_limits[] = {
          {"limits.max_key_size_bytes", record_stats.longest_key_bytes},
          {"limits.max_value_size_bytes", record_stats.longest_value_bytes},
          {"limits.max_request_size_bytes",
           std::max(record_stats.longest_library_bytes, record_stats.longest_stream_record_bytes)}};
      for (const auto& [setting, needed_bytes] : required_limits) {
        if (outcome.exit_code == kDone) outcome = check_size_limit_at_least(setting, needed_bytes);
      }
      if (outcome.exit_code == kDone) outcome = check_keeps_keys(record_stats);
      return outcome;
    });
  }

  [[nodiscard]] Result<void> add(const backup::Record& record) override {
    // A running cluster keeps its own users and rules.
    if (record.type == backup::RecordType::kUser || is_database_rule(record.type)) return {};
    backup::Record target_record = record;
    if (options_.target_database) target_record.database = *options_.target_database;
    if (record.type == backup::RecordType::kStream && skips_event_stream(target_record)) return {};
    batch_.add(target_record);
    const bool is_batch_full =
        batch_.size_bytes() >= kBatchSizeBytes || batch_.request_count() >= kMaxBatchRequests;
    return is_batch_full ? send_batch() : Result<void>();
  }

  [[nodiscard]] Result<void> finish() override { return send_batch(); }
  [[nodiscard]] bool may_have_written_keys() const { return may_have_written_keys_; }

  // Sends `request_count` pipelined requests to the leader, and returns the replies. A permanent
  // error is returned as a reply. After a temporary failure all requests are sent again, so they
  // must be idempotent.
  [[nodiscard]] Result<std::vector<resp::Value>> call_pipelined(const std::string& encoded_requests,
                                                                std::size_t request_count) {
    Result<std::vector<resp::Value>> replies = Error{};
    const Result<void> send_result = retry_at_leader([&] {
      replies = client_->send_pipeline(encoded_requests, request_count,
                                       detail::deadline_after_ms(options_.reply_timeout_ms));
      if (!replies) return connection_lost_outcome(replies.error());
      for (const resp::Value& reply : *replies) {
        if (reply.kind == resp::Kind::kError && classify_error(reply).exit_code == kInProgress)
          return classify_error(reply);
      }
      return detail::CommandOutcome{kDone};
    });
    return send_result ? replies : send_result.error();
  }
  // Sends one idempotent request to the leader, with retries. An error reply becomes an Error,
  // unless it has the code `harmless_error`.
  [[nodiscard]] Result<resp::Value> call(const Words& words,
                                         std::optional<ErrorCode> harmless_error = {}) {
    std::string request;
    resp::append_command(request, words);
    const auto replies = call_pipelined(request, 1);
    if (!replies) return replies.error();
    if (replies->front().kind == resp::Kind::kError &&
        parse_error_code(replies->front().text) != harmless_error)
      return Error{classify_error(replies->front()).error_message};
    return replies->front();
  }
  // Fails if the cluster (or the --into database) has keys. `error_hint` is appended to the error.
  [[nodiscard]] Result<void> require_empty(const std::string& error_hint) {
    return retry_at_leader([&] { return check_empty(error_hint); });
  }

 private:
  static constexpr std::size_t kBatchSizeBytes = 1 << 20;
  static constexpr std::size_t kMaxBatchRequests = 4096;

  // Retries `attempt` at the current leader until it succeeds, fails permanently, or
  // options.retry_timeout_ms has passed.
  [[nodiscard]] Result<void> retry_at_leader(
      const std::function<detail::CommandOutcome()>& attempt) {
    const detail::Deadline deadline = detail::deadline_after_ms(options_.retry_timeout_ms);
    auto retry_delay = detail::kMinRetryDelay;
    for (bool has_reported_retry = false;; has_reported_retry = true) {
      detail::CommandOutcome outcome =
          client_ == nullptr ? connect_to_leader() : detail::CommandOutcome{kDone};
      if (outcome.exit_code == kDone) outcome = attempt();
      if (outcome.exit_code == kDone) return {};
      if (outcome.exit_code == kRefused || outcome.exit_code == kBadUsage)
        return Error{outcome.error_message};
      if (detail::SteadyClock::now() > deadline) {
        return Error{outcome.error_message + "; gave up after " +
                     std::to_string(options_.retry_timeout_ms / 1000) +
                     " s; wait longer with --timeout SECONDS"};
      }
      if (!has_reported_retry) err_ << "seshat: " << outcome.error_message << "; trying again\n";
      client_.reset();
      std::this_thread::sleep_for(retry_delay);
      retry_delay = std::min(2 * retry_delay, detail::kMaxRetryDelay);
    }
  }

  // ---- The leader

  // Connects to the leader, which CLUSTER SLOTS lists first. If the cluster has several shards,
  // also sends SESHAT.FORWARD. The connected node then forwards requests for shards that it does
  // not lead.
  [[nodiscard]] detail::CommandOutcome connect_to_leader() {
    if (node_addresses_.empty()) node_addresses_ = {options_.address};
    detail::CommandOutcome outcome;
    for (const HostPort& node_address : std::vector<HostPort>(node_addresses_)) {
      outcome = connect(node_address);
      if (outcome.exit_code != kDone) continue;
      const detail::CommandOutcome slots_outcome = call_without_retry({"CLUSTER", "SLOTS"});
      if (slots_outcome.exit_code == kNotReachable) continue;
      if (slots_outcome.error_message.ends_with("support disabled")) {
        outcome = connect_to_standalone_leader();
        if (outcome.exit_code == kInProgress) continue;  // another node may know a leader
        return outcome;
      }
      if (slots_outcome.exit_code != kDone) {  // try the next node
        outcome = slots_outcome;
        continue;
      }
      const std::vector<HostPort> member_addresses =
          detail::nodes_in_slots_reply(slots_outcome.reply);
      if (member_addresses.empty()) continue;
      node_addresses_ = member_addresses;
      outcome = connect(member_addresses.front());
      const bool has_multiple_shards = slots_outcome.reply.elements.size() > 1;
      return outcome.exit_code == kDone && has_multiple_shards
                 ? call_without_retry({"SESHAT.FORWARD"})
                 : outcome;
    }
    if (outcome.exit_code == kDone) outcome = {kInProgress, "the cluster has no leader"};
    client_.reset();
    return outcome;
  }

  // The same for a node whose port is a standalone server. Such a port always forwards requests.
  [[nodiscard]] detail::CommandOutcome connect_to_standalone_leader() {
    const auto addresses =
        detail::fetch_nodes_of_standalone_port(*client_, options_.reply_timeout_ms);
    if (addresses && !addresses->empty()) {
      node_addresses_ = *addresses;
      return connect(addresses->front());
    }
    client_.reset();
    if (addresses) return {kInProgress, "the cluster has no leader"};
    const std::string& error = addresses.error().text;
    if (error.starts_with("ERR unknown command"))
      return {kRefused, "--into names a server that is not Seshat"};
    return {error.starts_with("NOPERM") ? kRefused : kInProgress, error};
  }

  [[nodiscard]] detail::CommandOutcome connect(const HostPort& address) {
    options_.address = address;
    return detail::connect(options_, client_);
  }

  // Sends a command and waits for its reply. An error reply or a lost connection is a failure.
  [[nodiscard]] detail::CommandOutcome call_without_retry(const std::vector<std::string>& words) {
    Result<resp::Value> reply =
        client_->call(words, detail::deadline_after_ms(options_.reply_timeout_ms));
    if (!reply) return connection_lost_outcome(reply.error());
    if (reply->kind == resp::Kind::kError) return classify_error(*reply);
    return {kDone, {}, *std::move(reply)};
  }
  [[nodiscard]] static detail::CommandOutcome connection_lost_outcome(const Error& cause) {
    return {kNotReachable, "the connection to the cluster was lost: " + cause.text};
  }

  // ---- Checks

  // The cluster's next event would end the restore of such a stream, because ids must rise.
  [[nodiscard]] bool skips_event_stream(const backup::Record& stream) const {
    if (!event_streams_.contains({stream.database, std::string(stream.key)})) return false;
    if (stream.is_first_record_of_key())
      err_ << std::format(
          "seshat: the event stream of database {0} is left out. To copy it, too, run "
          "`SESHAT.EVENTS DEL {0}`, repeat this command with --force, and set the stream again\n",
          stream.database);
    return true;
  }
  [[nodiscard]] detail::CommandOutcome find_event_streams() {
    detail::CommandOutcome list = call_without_retry({"SESHAT.EVENTS", "LIST"});
    if (list.exit_code != kDone && list.exit_code != kRefused) return list;
    if (list.exit_code == kRefused)
      err_ << "seshat: this user may not run SESHAT.EVENTS LIST, so an event stream may be copied "
              "only in part\n";
    for (const resp::Value& row : list.reply.elements) {
      if (row.elements.size() > 1)
        event_streams_.emplace(row.elements[0].integer, row.elements[1].text);
    }
    return {kDone};
  }

  [[nodiscard]] detail::CommandOutcome check_empty(std::uint32_t database,
                                                   const std::string& error_hint) {
    detail::CommandOutcome outcome = check_database_exists(database);
    if (outcome.exit_code == kDone)
      outcome = call_without_retry({"SELECT", std::to_string(database)});
    if (outcome.exit_code == kDone) outcome = call_without_retry({"DBSIZE"});
    if (outcome.exit_code != kDone) return outcome;
    if (outcome.reply.integer == 0) return call_without_retry({"SELECT", "0"});
    return {kRefused, "database " + std::to_string(database) + " is not empty: it has " +
                          std::to_string(outcome.reply.integer) + " keys. " + error_hint};
  }
  [[nodiscard]] detail::CommandOutcome check_empty(const std::string& error_hint) {
    if (options_.target_database) return check_empty(*options_.target_database, error_hint);
    detail::CommandOutcome dbsize_outcome = call_without_retry({"DBSIZE"});
    if (dbsize_outcome.exit_code != kDone) return dbsize_outcome;
    detail::CommandOutcome keyspace_outcome = call_without_retry({"INFO", "keyspace"});
    if (keyspace_outcome.exit_code == kNotReachable) return keyspace_outcome;
    auto key_count = static_cast<std::uint64_t>(dbsize_outcome.reply.integer);
    for (const detail::DatabaseSize& database_size :
         detail::parse_keyspace_info(keyspace_outcome.reply.text)) {
      if (database_size.database != 0) key_count += database_size.key_count;
    }
    if (key_count == 0) return {kDone};
    return {kRefused, "the cluster is not empty: it has " + std::to_string(key_count) + " keys. " +
                          error_hint};
  }

  // Checks that `highest_database` exists in the cluster. Otherwise a SELECT would fail inside a
  // batch, and the following keys would be written to the wrong database.
  [[nodiscard]] detail::CommandOutcome check_database_exists(std::uint32_t highest_database) {
    if (highest_database == 0) return {kDone};
    for (const std::uint32_t database : {highest_database, 0U}) {
      detail::CommandOutcome select_outcome =
          call_without_retry({"SELECT", std::to_string(database)});
      if (select_outcome.exit_code == kDone) continue;
      if (select_outcome.exit_code != kRefused) return select_outcome;
      return {kRefused, "the data has keys in database " + std::to_string(highest_database) +
                            ", which the cluster does not have: set client.databases = " +
                            std::to_string(highest_database + 1) + " or more on every node" +
                            (highest_database < kStandardDatabaseCount
                                 ? ""
                                 : ", and use a cluster with many shards")};
    }
    return {kDone};
  }

  // Checks that the cluster's `setting` is at least `needed_bytes`. The check passes if the server
  // does not report the setting, for example because the server is not Seshat.
  [[nodiscard]] detail::CommandOutcome check_size_limit_at_least(const char* setting,
                                                                 std::size_t needed_bytes) {
    detail::CommandOutcome outcome = call_without_retry({"CONFIG", "GET", setting});
    if (outcome.exit_code == kNotReachable) return outcome;
    const std::string limit_text = detail::field_as_text(outcome.reply, setting);
    const auto limit_bytes = resp::parse_integer(limit_text);
    if (!limit_bytes || static_cast<std::uint64_t>(*limit_bytes) >= needed_bytes) return {kDone};
    return {kRefused, "the data needs " + std::string(setting) + " = " +
                          std::to_string(needed_bytes) + " or more, but the cluster has " +
                          limit_text + ": change it on every node"};
  }

  // Checks that no database evicts the keys, unless they come from one with the same policy.
  [[nodiscard]] detail::CommandOutcome check_keeps_keys(const backup::RecordStats& record_stats) {
    detail::CommandOutcome info = call_without_retry({"INFO", "memory"});
    if (info.exit_code == kNotReachable) return info;
    if (info.exit_code != kDone)
      err_
          << "seshat: this user may not run INFO, so check yourself that no database evicts keys\n";
    for (const std::uint32_t database : record_stats.databases_with_keys) {
      const std::string number = std::to_string(options_.target_database.value_or(database));
      const std::string budget = detail::parse_info_field(info.reply.text, "budget_db" + number);
      const std::vector<std::string_view> fields = split(budget, "=,");  // max_bytes=1,policy=x
      const std::string policy(fields.size() > 3 ? fields[3] : "noeviction");
      const auto source_policy = record_stats.policy_by_database.find(database);
      if (policy == "noeviction" || (source_policy != record_stats.policy_by_database.end() &&
                                     source_policy->second == policy))
        continue;
      return {
          kRefused,
          std::format(
              "database {0} has the policy {1}, so it could evict these keys. If they are a cache, "
              "run `SESHAT.BUDGET DEL {0}`, repeat this command, and set the budget again",
              number, policy)};
    }
    return info.reply.text.contains("\nevents_db") ? find_event_streams()
                                                   : detail::CommandOutcome{kDone};
  }

  // ---- Writing

  [[nodiscard]] Result<void> send_batch() {
    if (batch_.request_count() == 0) return {};
    batch_.finish();
    Result<void> send_result = retry_at_leader([this] { return send_batch_once(); });
    batch_.clear();
    return send_result;
  }

  [[nodiscard]] detail::CommandOutcome send_batch_once() {
    may_have_written_keys_ = true;
    const Result<std::vector<resp::Value>> replies =
        client_->send_pipeline(batch_.encoded_requests(), batch_.request_count(),
                               detail::deadline_after_ms(options_.reply_timeout_ms));
    if (!replies) return connection_lost_outcome(replies.error());
    for (const resp::Value& reply : *replies) {
      if (const resp::Value* error = detail::find_error(reply)) return classify_error(*error);
    }
    return {kDone};
  }

  // Converts an error reply to an exit code and a message. The code is kInProgress if a retry may
  // succeed, and kRefused otherwise.
  [[nodiscard]] detail::CommandOutcome classify_error(const resp::Value& error) const {
    const std::string address = join_host_port(options_.address.host, options_.address.port);
    constexpr std::array kRetryableCodes = {ErrorCode::kNoQuorum, ErrorCode::kTimeout,
                                            ErrorCode::kBusy, ErrorCode::kOutcomeUnknown,
                                            ErrorCode::kPartlyDone};
    const bool is_retryable =
        detail::is_temporary_failure(error) ||
        std::ranges::count(kRetryableCodes, parse_error_code(error.text)) != 0;
    return {is_retryable ? kInProgress : kRefused,
            "the node at " + address +
                " answered: " + detail::error_text_for_user(error.text, address)};
  }

  Options options_;  // `options_.address` is the leader's address, once the leader is found
  std::ostream& err_;
  std::vector<HostPort> node_addresses_;  // addresses of the known nodes
  std::unique_ptr<Client> client_;        // null: not connected to the leader
  RestoreBatch batch_;
  std::set<std::pair<std::uint32_t, std::string>> event_streams_;  // the cluster's: database, key
  bool may_have_written_keys_ = false;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_RUNNING_CLUSTER_HPP
