// seshat/cli/import.hpp - `seshat import`: copies the keys of a running Redis or Seshat.
//
//   SCAN ──> STRLEN, PEXPIRETIME ──> GET, DUMP ──> RunningKeys ──┬──> a running cluster
//   FUNCTION LIST WITHCODE ──────────────────────>               └──> a new data directory
//
// It first looks at all keys. If Seshat lacks the type of one, nothing is written. All values but
// strings are read twice, because no command returns the size of their longest element.
//
// An import into a running cluster stores its position in a small file in the current directory,
// after every few thousand keys. If it is interrupted, the same command continues from there,
// unless the source has restarted: then the position has no meaning.
//
// Memory:  about 16 MB of values at a time, or the largest one.
// Threads: every function blocks its caller.
#ifndef SESHAT_CLI_IMPORT_HPP
#define SESHAT_CLI_IMPORT_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

#include "seshat/backup/disk_file.hpp"
#include "seshat/backup/rdb_codec.hpp"
#include "seshat/backup/rdb_value.hpp"
#include "seshat/backup/record.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cli/client.hpp"
#include "seshat/cli/restore.hpp"
#include "seshat/cli/running_cluster.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/cli/table.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/kv/leader_clock.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// ---- The other server ---------------------------------------------------------------------------

namespace detail {

// The value of a line "name:value" in a reply of INFO; empty: there is none.
inline std::string value_in_info(const std::string& info, const std::string& name) {
  const std::size_t found = info.find("\n" + name + ":");
  if (found == std::string::npos) return {};
  const std::size_t begin = found + name.size() + 2;
  return info.substr(begin, std::min(info.find_first_of("\r\n", begin), info.size()) - begin);
}

}  // namespace detail

// The keys of another server. Several keys belong to a page; the import can continue after each
// page.
class RunningKeys final : public backup::Source {
 public:
  // `name` of the server is for error messages.
  RunningKeys(std::unique_ptr<Client> client, std::string name, std::uint64_t timeout_ms)
      : client_(std::move(client)), name_(std::move(name)), timeout_ms_(timeout_ms) {}

  // Asks for the run id, the functions, and which databases have keys. nullopt: all of them are
  // read.
  [[nodiscard]] Result<void> begin(std::optional<std::uint16_t> database) {
    // Lets a follower answer. Redis refuses it if it is no part of a cluster.
    if (const auto ready = client_->ask({"READONLY"}, detail::in_ms(timeout_ms_)); !ready) {
      return failed(ready.error().text);
    }
    const Result<resp::Value> server = ask({"INFO", "server"});
    if (!server) return server.error();
    // Otherwise SCAN would find only the shards that this node leads. Older releases refuse it.
    if (!detail::value_in_info(server->text, "seshat_version").empty()) {
      const auto asked = client_->ask({"SESHAT.FORWARD"}, detail::in_ms(timeout_ms_));
      if (!asked) return failed(asked.error().text);
    }
    const Result<resp::Value> keyspace = ask({"INFO", "keyspace"});
    if (!keyspace) return keyspace.error();
    for (const detail::DatabaseSize& found : detail::databases_in(keyspace->text)) {
      if (database && found.database != *database) continue;
      databases_.push_back(found.database);
      info_.key_count += found.key_count;
    }
    if (databases_.empty()) databases_.push_back(database.value_or(0));
    run_id_ = detail::value_in_info(server->text, "run_id");
    return read_functions();
  }

  // Different after each start of the server; empty: unknown.
  [[nodiscard]] const std::string& run_id() const { return run_id_; }
  // Why functions can't be read; empty: they can, or the server has none.
  [[nodiscard]] const std::string& functions_problem() const { return functions_problem_; }

  // Looks at all keys without their values.
  [[nodiscard]] Result<backup::Contents> look_at_all(Progress& progress) {
    backup::Contents contents;
    for (const std::string& code : libraries_) {
      note({0, backup::Type::kLibrary, {}, code}, contents);
    }
    for (;;) {
      const Result<bool> more = read_page();
      if (!more) return more.error();
      if (!*more) break;
      if (!keys_.empty())
        contents.highest_database = std::max(contents.highest_database, database());
      std::erase_if(keys_, [&](const Key& key) {
        if (key.is_collection) return false;
        contents.longest_key_bytes = std::max(contents.longest_key_bytes, key.name.size());
        contents.longest_value_bytes = std::max(contents.longest_value_bytes, key.size_bytes);
        ++contents.key_count;
        return true;
      });
      for (backup::Record record;;) {
        const Result<bool> found = next_of_page(record);
        if (!found) return found.error();
        if (!*found) break;
        note(record, contents);
      }
      if (progress.is_due()) progress.show(0, 0, contents.key_count, 0);
    }
    has_begun_ = false;
    at_ = 0;
    if (refused_.empty()) return contents;
    return Error{"the server has types of values that seshat lacks: " + refused_.text() +
                 "; nothing was written"};
  }

  [[nodiscard]] const backup::Info& info() const override { return info_; }

  [[nodiscard]] Result<bool> next(backup::Record& record) override {
    if (!libraries_.empty()) {
      current_.value = std::move(libraries_.back());
      libraries_.pop_back();
      record = {0, backup::Type::kLibrary, {}, current_.value};
      return true;
    }
    for (;;) {
      Result<bool> found = next_of_page(record);
      if (!found || *found) return found;
      Result<bool> more = read_page();
      if (!more || !*more) return more;
      if (!refused_.empty()) return Error{"new keys have other types: " + refused_.text()};
    }
  }

  // After the last record of a page: what continue_at() needs to read the rest. Empty at the end of
  // a database.
  [[nodiscard]] std::string position() const {
    return cursor_ == "0" ? "" : std::to_string(database()) + ":" + cursor_;
  }
  [[nodiscard]] bool is_at_end_of_page() const {
    return keys_.empty() && values_.empty() && elements_ == nullptr;
  }

  void continue_at(const std::string& position) {
    const std::size_t colon = position.find(':');
    std::uint32_t database = 0;
    (void)std::from_chars(position.data(), position.data() + position.size(), database);
    const auto found = std::ranges::find(databases_, database);
    if (colon == std::string::npos || found == databases_.end()) return;  // from the beginning
    at_ = static_cast<std::size_t>(found - databases_.begin());
    cursor_ = position.substr(colon + 1);
  }

  [[nodiscard]] std::uint32_t highest_database() const {
    return *std::ranges::max_element(databases_);
  }

 private:
  struct Key {
    std::string name;
    std::size_t size_bytes = 0;
    std::optional<std::uint64_t> expires_at_ms;
    bool is_collection = false;
    std::string value;  // once it was read; of a collection: what DUMP returns
  };
  // The elements of current_, if it is a collection.
  struct Elements {
    explicit Elements(std::string_view value)
        : input(backup::RdbInput::from_memory(value)), elements(input, input.read_byte()) {}
    backup::RdbInput input;
    backup::RdbElements elements;
  };
  static constexpr std::size_t kMaxValuesBytes = 16 << 20;
  static constexpr std::int64_t kGone = -2;  // the key does not exist any more

  [[nodiscard]] Error failed(const std::string& why) const {
    return Error{name_ + " can't be read: " + why};
  }

  // An error reply is an error, too.
  [[nodiscard]] Result<resp::Value> ask(const std::vector<std::string>& words) {
    Result<resp::Value> reply = client_->ask(words, detail::in_ms(timeout_ms_));
    if (!reply) return failed(reply.error().text);
    if (reply->kind == resp::Kind::kError) return failed(words.front() + ": " + reply->text);
    return reply;
  }

  // Redis has functions since version 7. If they can't be read, the keys can still be copied: the
  // user may be allowed to do only that.
  [[nodiscard]] Result<void> read_functions() {
    const Result<resp::Value> reply =
        client_->ask({"FUNCTION", "LIST", "WITHCODE"}, detail::in_ms(timeout_ms_));
    if (!reply) return failed(reply.error().text);
    const bool has_functions = !reply->text.starts_with("ERR unknown command");
    if (reply->kind == resp::Kind::kError && has_functions) functions_problem_ = reply->text;
    for (const resp::Value& library : reply->elements) {
      libraries_.push_back(detail::cell(library, "library_code"));
    }
    return {};
  }

  // The reply to `command` for each of `keys`.
  [[nodiscard]] Result<std::vector<resp::Value>> ask_about(const std::vector<std::string>& keys,
                                                           std::string_view command) {
    std::string requests;
    for (const std::string& key : keys) resp::append_command(requests, {command, key});
    auto replies = client_->ask_all(std::move(requests), keys.size(), detail::in_ms(timeout_ms_));
    return replies ? std::move(replies) : failed(replies.error().text);
  }

  // When each key expires, in milliseconds since 1970. Negative: never, or kGone. Redis has
  // PEXPIRETIME since version 7. With an older one, keys may expire later, by the duration of the
  // request. An error reply must not pass for an expiry time.
  [[nodiscard]] Result<std::vector<std::int64_t>> expiry_times(
      const std::vector<std::string>& keys) {
    Result<std::vector<resp::Value>> replies = ask_about(keys, "PEXPIRETIME");
    std::int64_t since_ms = 0;
    if (replies && !replies->empty() && replies->front().kind == resp::Kind::kError) {
      replies = ask_about(keys, "PTTL");
      since_ms = static_cast<std::int64_t>(LeaderClock::wall_ms());
    }
    if (!replies) return replies.error();
    std::vector<std::int64_t> times;
    for (const resp::Value& reply : *replies) {
      if (reply.kind == resp::Kind::kError) return failed("PTTL: " + reply.text);
      times.push_back(reply.integer < 0 ? reply.integer : reply.integer + since_ms);
    }
    return times;
  }

  [[nodiscard]] std::uint32_t database() const { return databases_.at(at_); }

  // Appends the next keys to keys_. Returns false after the last page.
  [[nodiscard]] Result<bool> read_page() {
    if (std::exchange(has_begun_, true) && cursor_ == "0" && ++at_ == databases_.size()) {
      --at_;
      return false;
    }
    if (selected_ != database()) {
      const Result<resp::Value> selected = ask({"SELECT", std::to_string(database())});
      if (!selected) return selected.error();
      selected_ = database();
    }
    const Result<resp::Value> page = ask({"SCAN", cursor_, "COUNT", "1000"});
    if (!page) return page.error();
    if (page->elements.size() != 2) return failed("the reply to SCAN is invalid");
    std::vector<std::string> names;
    for (const resp::Value& name : page->elements[1].elements) names.push_back(name.text);
    const auto sizes = ask_about(names, "STRLEN");
    if (!sizes) return sizes.error();
    const auto times = expiry_times(names);
    if (!times) return times.error();
    for (std::size_t i = 0; i < names.size(); ++i) {
      const resp::Value& size = (*sizes)[i];
      const std::int64_t expires_at_ms = (*times)[i];
      const bool is_string = size.kind != resp::Kind::kError;
      if (!is_string) {
        if (!size.text.starts_with("WRONGTYPE")) return failed("STRLEN: " + size.text);
        const Result<resp::Value> type = ask({"TYPE", names[i]});
        if (!type) return type.error();
        constexpr std::array<std::string_view, 5> kCollections = {"hash", "list", "set", "zset",
                                                                  "stream"};
        if (std::ranges::find(kCollections, type->text) == kCollections.end()) {
          if (type->text != "none") refused_.add(type->text, names[i]);
          continue;
        }
      }
      if (expires_at_ms != kGone) {
        const auto size_bytes = is_string ? static_cast<std::size_t>(size.integer) : 0;
        keys_.push_back({std::move(names[i]), size_bytes, {}, !is_string, {}});
        if (expires_at_ms >= 0) {
          keys_.back().expires_at_ms = static_cast<std::uint64_t>(expires_at_ms);
        }
      }
    }
    cursor_ = page->elements[0].text;
    return true;
  }

  [[nodiscard]] Result<void> read_values() {
    std::vector<Key> keys;
    std::string requests;
    for (std::size_t size_bytes = 0; !keys_.empty() && size_bytes < kMaxValuesBytes;) {
      Key key = std::move(keys_.back());
      keys_.pop_back();
      // The size of a collection is unknown until it is read, so it is read alone.
      if (key.is_collection && !keys.empty()) {
        keys_.push_back(std::move(key));
        break;
      }
      size_bytes += key.is_collection ? kMaxValuesBytes : key.size_bytes;
      resp::append_command(requests, {key.is_collection ? "DUMP" : "GET", key.name});
      keys.push_back(std::move(key));
    }
    auto values = client_->ask_all(std::move(requests), keys.size(), detail::in_ms(timeout_ms_));
    if (!values) return failed(values.error().text);
    for (std::size_t i = 0; i < keys.size(); ++i) {
      resp::Value& value = (*values)[i];
      if (value.kind == resp::Kind::kError) {
        return failed("the value of " + keys[i].name + ": " + value.text);
      }
      if (value.kind == resp::Kind::kNull) continue;  // deleted or expired in the meantime
      keys[i].value = std::move(value.text);
      values_.push_back(std::move(keys[i]));
    }
    return {};
  }

  // The next record of this page. False: there is none.
  [[nodiscard]] Result<bool> next_of_page(backup::Record& record) {
    for (;;) {
      if (elements_ != nullptr) {
        Result<bool> found = next_elements(record);
        if (!found || *found) return found;
        continue;
      }
      if (values_.empty()) {
        if (keys_.empty()) return false;
        if (Result<void> done = read_values(); !done) return done.error();
        continue;
      }
      current_ = std::move(values_.back());
      values_.pop_back();
      if (!current_.is_collection) break;
      const auto type = static_cast<std::uint8_t>(current_.value.empty() ? 0 : current_.value[0]);
      if (!backup::RdbElements::type_of(type)) {
        return failed("DUMP " + current_.name + ": this version of seshat does not know type " +
                      std::to_string(type));
      }
      elements_ = std::make_unique<Elements>(current_.value);
    }
    record = {database(), backup::Type::kString, current_.name, current_.value,
              current_.expires_at_ms};
    return true;
  }

  [[nodiscard]] Result<bool> next_elements(backup::Record& record) {
    backup::RdbElements& elements = elements_->elements;
    const std::uint64_t before = elements.count();
    const bool has_more = elements.next_record(part_);
    if (!elements_->input.is_fine()) return failed("DUMP " + current_.name + ": it is damaged");
    const bool has_any = elements.count() != before;
    record = {database(), elements.type(), current_.name, part_, current_.expires_at_ms};
    if (!has_more) elements_.reset();
    return has_any;
  }

  std::unique_ptr<Client> client_;
  const std::string name_;
  const std::uint64_t timeout_ms_;
  backup::Info info_;
  std::string run_id_;
  std::vector<std::string> libraries_;  // of functions: those that next() has not returned
  std::string functions_problem_;
  std::vector<std::uint32_t> databases_;  // to read; at least one
  std::size_t at_ = 0;                    // the current one
  std::uint32_t selected_ = 0;            // on the connection
  std::string cursor_ = "0";
  bool has_begun_ = false;   // otherwise, cursor "0" is not the end of the database
  std::vector<Key> keys_;    // of this page; the last one comes next
  std::vector<Key> values_;  // the same, with their values
  Key current_;
  std::unique_ptr<Elements> elements_;  // set: current_ has more elements
  std::string part_;                    // the value of a record with elements
  backup::RefusedTypes refused_;
};

// ---- Where to continue --------------------------------------------------------------------------

namespace detail {

// One line: the servers, the position, and how many keys were copied. It is stored first when
// nothing has been copied yet, so that an import that is interrupted early can be repeated, too.
class ImportPosition {
 public:
  explicit ImportPosition(const Options& options)
      : path_("seshat-import-" + name_of(options.source.address) +
              (options.source.database ? "-" + std::to_string(*options.source.database) : "") +
              "-to-" + name_of(options.address)) {}

  // Between which servers keys are copied. If one of the ids is unknown, nothing is stored.
  void begin(std::string run_id, std::string cluster_id) {
    run_id_ = std::move(run_id);
    cluster_id_ = std::move(cluster_id);
  }
  // Returns whether an earlier import between the same servers was interrupted.
  [[nodiscard]] bool load() {
    std::string run_id;
    std::string cluster_id;
    std::string at;
    std::uint64_t count = 0;
    std::ifstream file(path_);
    const bool is_same = file >> run_id >> cluster_id >> at >> count && run_id == run_id_ &&
                         cluster_id == cluster_id_;
    if (!is_same) return false;
    cursor = std::move(at);
    key_count = count;
    return true;
  }
  [[nodiscard]] Result<void> store() const {
    if (run_id_.empty() || cluster_id_.empty()) return {};
    Result<backup::NewFile> file = backup::NewFile::create(path_);
    if (!file) return file.error();
    Result<void> written = file->write(run_id_ + " " + cluster_id_ + " " + cursor + " " +
                                       std::to_string(key_count) + "\n");
    return written ? file->commit() : written;
  }
  void remove() const {
    std::error_code ignored;
    std::filesystem::remove(path_, ignored);
  }

  std::string cursor = "0";
  std::uint64_t key_count = 0;

 private:
  static std::string name_of(const HostPort& address) {
    return address.host + "-" + std::to_string(address.port);
  }

  const std::string path_;
  std::string run_id_;
  std::string cluster_id_;
};

// Copies what an earlier import has not copied yet.
inline Result<void> copy_pages(RunningKeys& keys, RunningCluster& cluster, ImportPosition& position,
                               Progress& progress) {
  constexpr std::uint64_t kKeysBetweenPositions = 10'000;
  std::uint64_t stored_count = position.key_count;
  std::uint64_t size_bytes = 0;
  for (backup::Record record;;) {
    const Result<bool> more = keys.next(record);
    if (!more) return more.error();
    if (!*more) return cluster.finish();
    if (Result<void> added = cluster.add(record); !added) return added;
    if (record.begins_key()) ++position.key_count;
    size_bytes += record.value.size();
    if (progress.is_due()) {
      progress.show(position.key_count, keys.info().key_count, position.key_count, size_bytes);
    }
    const bool is_due = position.key_count - stored_count >= kKeysBetweenPositions;
    if (!is_due || !keys.is_at_end_of_page()) continue;
    if (Result<void> written = cluster.finish(); !written) return written;
    stored_count = position.key_count;
    if (keys.position().empty()) continue;  // the next database has no position yet
    position.cursor = keys.position();
    if (Result<void> stored = position.store(); !stored) return stored;
  }
}

inline Answer import_into_cluster(const Options& options, RunningKeys& keys, std::ostream& err,
                                  std::uint64_t& key_count) {
  // A wrong address or password does not get better with time.
  std::unique_ptr<Client> client;
  if (Answer reached = connect(options, client); reached.code != kDone) return reached;
  const std::string info = ask(options, {"INFO", "raft", "keyspace"}, client, err).reply.text;
  client.reset();
  ImportPosition position(options);
  position.begin(keys.run_id(), value_in_info(info, "raft_cluster_id"));
  Options into = options;
  backup::Contents contents;
  Progress progress(err);
  if (!databases_in(info).empty() && position.load()) {
    err << "seshat: continuing after " << count_text(position.key_count) << " keys\n";
    keys.continue_at(position.cursor);
    contents.highest_database = keys.highest_database();
    into.force = true;
  } else {
    const Result<backup::Contents> looked_at = keys.look_at_all(progress);
    if (!looked_at) return refusal(looked_at.error().text);
    contents = *looked_at;
  }
  RunningCluster cluster(into, err);
  if (Result<void> ready = cluster.prepare(contents); !ready) return refusal(ready.error().text);
  if (Result<void> stored = position.store(); !stored) return refusal(stored.error().text);
  const Result<void> copied = copy_pages(keys, cluster, position, progress);
  key_count = position.key_count;
  if (!copied) {
    return {cluster.has_written() ? kUnderWay : kRefused,
            copied.error().text +
                ". Repeat the command to continue. If it then refuses a cluster that is not empty, "
                "add --force"};
  }
  position.remove();
  return {kDone};
}

inline Answer import_into_directory(const Options& options, RunningKeys& keys, std::ostream& err,
                                    std::uint64_t& key_count) {
  Progress progress(err);
  const Result<backup::Contents> contents = keys.look_at_all(progress);
  if (!contents) return refusal(contents.error().text);
  auto cluster = NewCluster::make(
      {options.data_dir, options.id, *contents, std::max<std::uint64_t>(options.shards, 1)});
  if (!cluster) return refusal(cluster.error().text);
  const Result<std::uint64_t> copied = backup::copy(keys, **cluster, [&](std::uint64_t count) {
    if (progress.is_due()) progress.show(count, contents->key_count, count, 0);
  });
  if (!copied) return refusal(copied.error().text);
  key_count = *copied;
  return {kDone};
}

inline Answer import_keys(const Options& options, std::ostream& err, std::uint64_t& key_count) {
  const ServerUrl& source = options.source;
  const std::string name = join_address(source.address.host, source.address.port);
  auto client = std::make_unique<Client>();
  if (source.has_tls) {
    const Result<void> ready = client->use_tls(options.source_tls, name_to_check(source.address));
    if (!ready) return {kBadUsage, ready.error().text};
  }
  const Login login{.password = source.password,
                    .user = source.user.empty() ? "default" : source.user,
                    .advice = "set REDISCLI_AUTH in the environment"};
  const Result<void> reached = client->connect(source.address, in_ms(options.timeout_ms), login);
  if (!reached) return {kNotReachable, "can't reach " + name + ": " + reached.error().text};
  RunningKeys keys(std::move(client), name, options.answer_timeout_ms);
  if (Result<void> begun = keys.begin(source.database); !begun) return refusal(begun.error().text);
  if (!keys.functions_problem().empty()) {
    err << "seshat: functions are not copied: " << keys.functions_problem() << "\n";
  }
  return options.into_cluster ? import_into_cluster(options, keys, err, key_count)
                              : import_into_directory(options, keys, err, key_count);
}

}  // namespace detail

// Runs `seshat import`, and returns the exit code.
[[nodiscard]] inline int import_keys(const Options& options, std::ostream& out, std::ostream& err) {
  std::uint64_t key_count = 0;
  const detail::Answer answer = detail::import_keys(options, err, key_count);
  if (answer.code != kDone) return detail::fail(options, answer, out, err);
  if (options.json) {
    out << json_line({{"ok", true}, {"keys", key_count}}) << std::flush;
    return kDone;
  }
  out << "imported " << count_text(key_count) << " keys" << detail::next_step(options) << "\n"
      << std::flush;
  return kDone;
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_IMPORT_HPP
