// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/feed/shipper.hpp - `seshat backup --feed`: copies the feeds of all shards to the archive.
//
//   SESHAT.ARCHIVE SHARDS, READ ... ──> one file (backup/feed_files.hpp) ──> SESHAT.ARCHIVE DONE
//
// The files are its only state: it continues where the newest one ends. If a feed no longer has
// those bytes, the archive has a gap. It then begins again at the end of the feeds, and the
// BackupScheduler makes a new backup. It asks for bytes, so a stalled bucket can't hold a node back.
//
// Memory:  a round reads about 32 MB of all feeds together, or more for one large write.
// Threads: FeedShipper starts its own thread. One other thread may call its public functions.
#ifndef SESHAT_ADD_ONS_CLI_FEED_SHIPPER_HPP
#define SESHAT_ADD_ONS_CLI_FEED_SHIPPER_HPP

#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <ostream>
#include <set>
#include <string>
#include <thread>
#include <vector>

#include "seshat/add_ons/backup/feed_files.hpp"
#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/feed/archive_reader.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/cluster/history.hpp"

namespace seshat::cli {

// How far the archive of one cluster has come.
struct ShippingStatus {
  std::uint64_t first_file = 0;  // there is no gap since this file; 0: none was written yet
  std::uint64_t last_file = 0;
  bool is_other_history = false;  // the archive is that of a copy, or from before a setback
};

// Ships the feeds of one cluster to one folder, a round at a time. Every function blocks its caller.
class FeedShipment {
 public:
  FeedShipment(Options options, const std::string& cluster_suffix, std::ostream& err)
      : options_(std::move(options)),
        cluster_suffix_(cluster_suffix),
        folder_(options_.positional_argument, cluster_suffix),
        err_(err) {
    options_.retry_timeout_ms = kReplyTimeoutMs;
  }

  [[nodiscard]] const std::string& cluster_suffix() const { return cluster_suffix_; }
  [[nodiscard]] ShippingStatus status() const {
    if (!has_stored_file_) return {.is_other_history = is_other_history_};
    return {newest_file_.first_file, newest_file_.number, is_other_history_};
  }

  // Stores what is new. Returns whether more is waiting. `lost_file` is 0, or one that a backup needs.
  [[nodiscard]] Result<bool> ship(const std::vector<HostPort>& addresses, std::uint64_t lost_file) {
    for (const HostPort& address : addresses) {
      if (std::ranges::count(nodes_, address, &Node::address) == 0) nodes_.push_back({address});
    }
    if (!has_resumed_) {
      if (Result<void> resumed = resume(); !resumed) return resumed.error();
    }
    if (lost_file > reported_lost_file_) {
      reported_lost_file_ = lost_file;
      begin_again(folder_.location_of(lost_file) + " is lost");
    }
    Round round{.cursors = cursors_};
    if (Result<void> read = read_all_shards(round); !read) return read.error();
    if (!round.gap.empty()) {
      // Another program may have archived those changes.
      const Result<std::vector<std::uint64_t>> files = folder_.list();
      has_resumed_ = !files || files->empty() || files->back() <= last_used_number_;
      if (has_resumed_) begin_again(round.gap, newest_file_.number);
      return true;
    }
    if (round.news.has_changes || round.file.header.wal_end != newest_file_.wal_end ||
        detail::SteadyClock::now() >= idle_file_at_) {
      if (Result<void> stored = store(round); !stored) return stored.error();
    }
    if (!round.problem.empty()) return Error{round.problem};
    return round.has_backlog;
  }
  // Tells the cluster that it should have an archive. Its metric then appears, and raises an alert.
  void report_if_not_begun() {
    if (!has_stored_file_ && !is_other_history_)
      (void)call_any_node({"SESHAT.ARCHIVE", "DONE", std::to_string(Feed::kNotArchivedYet), "0"});
  }
  // Prints a message, but the same one only once a minute. Words with digits may differ, such as the
  // name of a file or the id of a request.
  void report(const std::string& problem) {
    std::string words;
    for (const std::string_view word : split(problem, " \n")) {
      if (word.find_first_of("0123456789") == word.npos) words += word;
    }
    if (std::exchange(last_problem_, words) == words && detail::SteadyClock::now() < repeat_at_)
      return;
    repeat_at_ = detail::deadline_after_ms(60'000);
    err_ << "seshat: " + escape_control_characters(problem) + "\n" << std::flush;
  }

 private:
  static constexpr std::uint64_t kReplyTimeoutMs = 3'000;
  static constexpr std::uint64_t kIdleFileIntervalMs = 10'000;
  static constexpr std::size_t kRoundBytes = 32 << 20;

  struct Node {
    HostPort address;
    std::unique_ptr<Client> client = {};
    std::string failure = {};  // in this round; empty: none
  };
  // The file that the next one continues. This program or an earlier one has stored it.
  struct NewestFile {
    std::uint64_t number = 0;
    // See FeedFileHeader.
    std::uint64_t first_file = 0;
    std::uint64_t wal_end = 0;
    HistorySummary history = {};
  };
  struct News {
    bool has_changes = false;
    // For each move: the shard that has sent keys, and the offset after their last change there.
    std::vector<std::pair<std::uint64_t, std::uint64_t>> source_offsets = {};
  };
  // The end of one shard's archive.
  struct Cursor {
    backup::FeedPosition position;
    std::uint64_t time_ms = 0;
    std::string tail = {};  // the last bytes

    // Moves past the complete entries in `bytes`, and returns them.
    std::string_view advance(std::string_view bytes, News& news) {
      feed::Entry entry{time_ms};
      std::string_view rest = bytes;
      while (entry.take_from(rest)) {
        news.has_changes = news.has_changes || !entry.commands.empty() || !entry.notes.empty();
        if (const feed::Words note = entry.note("after"); !note.empty())
          news.source_offsets.emplace_back(feed::number_at(note, 0), feed::number_at(note, 1));
      }
      bytes.remove_suffix(rest.size());
      time_ms = entry.time_ms;
      position.offset += bytes.size();
      constexpr std::size_t kMaxBytes = backup::FeedSection::kMaxOverlapBytes;
      tail += bytes.substr(bytes.size() - std::min(bytes.size(), kMaxBytes));
      tail.erase(0, tail.size() - std::min(tail.size(), kMaxBytes));
      return bytes;
    }
  };
  struct Round {
    std::map<std::uint64_t, Cursor> cursors;  // by shard
    backup::FeedFileBuilder file = {};
    News news = {};
    std::set<std::uint64_t> reached_shards = {};
    bool has_backlog = false;
    std::string problem = {};  // why a shard could not be read
    std::string gap = {};
  };
  // What a node has sent of one feed. Its bytes begin at the offset that was asked for.
  struct Chunk {
    std::uint64_t id, first_offset, end_offset, time_ms;
    std::string bytes;
  };

  // `last_file` is 0 if files are lost, and not only changes of a feed.
  void begin_again(const std::string& reason, std::uint64_t last_file = 0) {
    last_file_before_gap_ = last_file;
    last_problem_.clear();
    report("the archive has a gap, because " + reason +
           ". Later times can be restored only from the next backup");
    has_unreported_gap_ = true;
    cursors_.clear();
  }
  // Finds the end of the archive.
  [[nodiscard]] Result<void> resume() {
    const Result<std::vector<std::uint64_t>> files = folder_.list();
    if (!files) return files.error();
    if (!files->empty()) {
      last_used_number_ = files->back();
      if (Result<void> downloaded = folder_.download({&files->back(), 1}); !downloaded)
        return downloaded;
      if (const Result<void> read = resume_after(files->back()); !read)
        begin_again(read.error().text);
      folder_.forget_downloads();
    }
    has_resumed_ = true;
    return {};
  }
  [[nodiscard]] Result<void> resume_after(std::uint64_t file) {
    const Result<backup::FeedFileHeader> header = folder_.read_header(file);
    if (!header) return header.error();
    for (const backup::FeedSection& section : header->sections) {
      const Result<std::string> bytes = folder_.read_section(section);
      if (!bytes) return bytes.error();
      Cursor& cursor = cursors_[section.start.shard] = {section.start, section.time_ms,
                                                        bytes->substr(0, section.overlap_bytes)};
      News news;
      (void)cursor.advance(std::string_view(*bytes).substr(section.overlap_bytes), news);
    }
    newest_file_ = {file, header->first_file, header->wal_end,
                    HistorySummary::parse(header->history)};
    return {};
  }

  // ---- The nodes

  [[nodiscard]] Result<resp::Value> call(Node& node, const std::vector<std::string>& words) {
    const std::string address = join_host_port(node.address.host, node.address.port);
    if (node.client == nullptr) {
      options_.address = node.address;
      const detail::CommandOutcome connected = detail::connect(options_, node.client);
      if (connected.exit_code != kDone) return fail(node, connected.error_message);
      // The address may lead to another cluster by now.
      const Result<resp::Value> listing = call(node, {"SESHAT.ARCHIVE", "SHARDS"});
      if (!listing) return fail(node, listing.error().text);
      if (!cluster_suffix_.starts_with("-" +
                                       detail::field_as_text(*listing, "cluster").substr(0, 8)))
        return fail(node, address + " belongs to another cluster");
      (void)node.client->call({"SESHAT.FORWARD"}, detail::deadline_after_ms(kReplyTimeoutMs));
    }
    Result<resp::Value> reply =
        node.client->call(words, detail::deadline_after_ms(kReplyTimeoutMs));
    if (!reply) return fail(node, address + ": " + reply.error().text);
    if (reply->kind != resp::Kind::kError) return reply;
    return Error{address + ": " + detail::error_text_for_user(reply->text, address)};
  }
  [[nodiscard]] static Error fail(Node& node, std::string problem) {
    node.client.reset();
    node.failure = problem;
    return {std::move(problem)};
  }
  // Tries `attempt` at one node after the other, beginning with the one that has worked last.
  template <class Attempt>
  [[nodiscard]] std::invoke_result_t<Attempt, Node&> at_any_node(std::size_t& preferred,
                                                                 Attempt attempt) {
    std::string problem;
    for (std::size_t i = 0; i < nodes_.size(); ++i, preferred = (preferred + 1) % nodes_.size()) {
      Node& node = nodes_[preferred];
      auto result = node.failure.empty() ? attempt(node) : Error{node.failure};
      if (result) return result;
      if (problem.empty() || problem.find("NOREPLICA") != problem.npos)
        problem = result.error().text;
    }
    return Error{problem.empty() ? "no node answers" : problem};
  }
  [[nodiscard]] Result<resp::Value> call_any_node(const std::vector<std::string>& words) {
    return at_any_node(preferred_nodes_[0], [&](Node& node) { return call(node, words); });
  }
  [[nodiscard]] Error other_history_error(const Node& node) {
    has_seen_other_history_ = true;
    return {join_host_port(node.address.host, node.address.port) + " lacks changes that " +
            folder_.location() + " has: it is a copy of that cluster, or was set back"};
  }
  [[nodiscard]] Result<Chunk> read_chunk(Node& node, std::uint64_t shard, std::uint64_t offset) {
    const Result<resp::Value> reply =
        call(node, {"SESHAT.ARCHIVE", "READ", std::to_string(shard), std::to_string(offset)});
    if (!reply) return reply.error();
    const auto number = [&](const char* name) {
      return detail::field_as_number(*reply, name).value_or(0);
    };
    return Chunk{number("id"), number("first-offset"), number("end-offset"), number("time-ms"),
                 detail::field_as_text(*reply, "bytes")};
  }
  // Reads about `size_bytes` after `cursor`, and checks that they continue the archive. Returns no
  // bytes if the feed has another id, or begins later.
  [[nodiscard]] Result<Chunk> read_after(Node& node, const Cursor& cursor, std::size_t size_bytes) {
    const auto [shard, id, offset] = cursor.position;
    Result<Chunk> all = read_chunk(node, shard, offset - cursor.tail.size());
    if (!all) return all;
    if (all->id != id || all->first_offset > offset - cursor.tail.size()) {
      all->bytes.clear();
      return all;
    }
    if (!all->bytes.starts_with(cursor.tail)) return other_history_error(node);
    all->bytes.erase(0, cursor.tail.size());
    while (all->bytes.size() < size_bytes && offset + all->bytes.size() < all->end_offset) {
      Result<Chunk> next = read_chunk(node, shard, offset + all->bytes.size());
      if (!next) return next;
      if (next->id != id || next->bytes.empty())
        return Error{"the feed has changed while it was read"};
      all->bytes += next->bytes;
    }
    return all;
  }

  // ---- One round

  [[nodiscard]] Result<void> read_all_shards(Round& round) {
    for (Node& node : nodes_) node.failure.clear();
    has_seen_other_history_ = false;
    bool needs_wal_end = true;
    const auto list_shards = [&](Node& node) -> Result<resp::Value> {
      Result<resp::Value> reply = call(node, {"SESHAT.ARCHIVE", "SHARDS"});
      if (!reply) return reply;
      const auto history = HistorySummary::parse(detail::field_as_text(*reply, "history"));
      if (!history.may_continue(newest_file_.history)) return other_history_error(node);
      if (needs_wal_end && detail::field_as_number(*reply, "has-sql") == 1 &&
          detail::field_as_number(*reply, "wal-end") == 0)
        return Error{"this node has no SQL"};
      round.file.header.history = history.shortened().to_text();
      return reply;
    };
    Result<resp::Value> listing = at_any_node(preferred_nodes_[0], list_shards);
    needs_wal_end = false;
    if (!listing) listing = at_any_node(preferred_nodes_[0], list_shards);
    is_other_history_ = !listing && has_seen_other_history_;
    if (!listing) return listing.error();
    const resp::Value* shards = detail::find_field(*listing, "shards");
    if (shards == nullptr || shards->elements.empty()) return Error{"the node lists no shards"};
    round.file.header.wal_end = detail::field_as_number(*listing, "wal-end").value_or(0);
    std::uint64_t until_ms = ~std::uint64_t{0};
    for (const resp::Value& shard : shards->elements) {
      const std::uint64_t id = detail::field_as_number(shard, "shard").value_or(0);
      const bool is_in_use = detail::field_as_number(shard, "is-in-use") == 1;
      has_seen_other_history_ = false;
      const Result<void> read =
          read_shard(round, id, is_in_use, kRoundBytes / shards->elements.size());
      if (!round.gap.empty()) return {};
      if (!read && is_in_use)
        round.problem =
            "the feed of shard " + std::to_string(id) + " is not archived: " + read.error().text;
      is_other_history_ = !read && has_seen_other_history_;
      if (!read && (is_other_history_ || (is_in_use && cursors_.empty())))
        return Error{read.error().text};
      if (read) round.reached_shards.insert(id);
      if (read && is_in_use) until_ms = std::min(until_ms, round.cursors[id].time_ms);
    }
    if (round.problem.empty() && !round.has_backlog) round.file.header.complete_until_ms = until_ms;
    return check_sources_of_moves(round);
  }
  // A shard that has given all its keys away may be lost for good before its last changes are read.
  [[nodiscard]] Result<void> check_sources_of_moves(Round& round) {
    for (const auto& [shard, offset] : round.news.source_offsets) {
      const auto cursor = round.cursors.find(shard);
      if (round.reached_shards.contains(shard) ||
          (cursor != round.cursors.end() && cursor->second.position.offset >= offset))
        continue;
      const std::string problem = "no node has the last changes of shard " + std::to_string(shard);
      if (!gives_up_source_at_) gives_up_source_at_ = detail::deadline_after_ms(feed::kMaxLagMs);
      if (detail::SteadyClock::now() < gives_up_source_at_) return Error{problem};
      round.gap = problem;
    }
    gives_up_source_at_.reset();
    return {};
  }

  [[nodiscard]] Result<void> read_shard(Round& round, std::uint64_t shard, bool is_in_use,
                                        std::size_t size_bytes) {
    const auto known = round.cursors.find(shard);
    Cursor cursor = known != round.cursors.end() ? known->second : Cursor{{shard}};
    Cursor end = cursor;
    for (;;) {
      const Result<Chunk> chunk = at_any_node(preferred_nodes_[shard], [&](Node& node) {
        return read_after(node, cursor, size_bytes);
      });
      if (!chunk) return chunk.error();
      if (chunk->id == 0 && is_in_use) return turn_feed_on();
      if (chunk->id == 0) return {};
      if (cursor.position.feed_id == 0) {  // a new archive begins at the end, a new shard at 0
        cursor = end = cursors_.empty()
                           ? Cursor{{shard, chunk->id, chunk->end_offset}, chunk->time_ms}
                           : Cursor{{shard, chunk->id, 0}};
        continue;
      }
      const std::string name = "the feed of shard " + std::to_string(shard);
      if (chunk->first_offset > cursor.position.offset - cursor.tail.size())
        round.gap = name + " was too small for the changes since the last file, or a disk is low";
      if (chunk->id != cursor.position.feed_id)
        round.gap = name +
                    " was off, or an import has flushed several shards or written a stream with "
                    "deleted pending entries";
      if (!round.gap.empty()) return {};
      const std::string_view bytes = end.advance(chunk->bytes, round.news);
      if (bytes.empty() && chunk->bytes.size() >= size_bytes) {  // one large entry
        size_bytes = 2 * chunk->bytes.size();
        continue;
      }
      if (Result<void> added = round.file.add(cursor.position, cursor.time_ms, cursor.tail, bytes);
          !added)
        return added;
      round.cursors[shard] = end;
      if (end.position.offset < chunk->end_offset)
        round.has_backlog = round.news.has_changes = true;
      if (is_in_use && !bytes.empty()) check_clock(shard, chunk->time_ms);
      return {};
    }
  }
  [[nodiscard]] Error turn_feed_on() {
    const Result<resp::Value> reply = call_any_node({"SESHAT.FEED", "SET", options_.feed_size});
    if (reply) return {"the feed was off, and is now on, with " + options_.feed_size};
    return {"the feed is off, and SESHAT.FEED SET " + options_.feed_size +
            " has failed: " + reply.error().text};
  }
  // The times of a restore are those of the shards' clocks, which never go back.
  void check_clock(std::uint64_t shard, std::uint64_t time_ms) {
    constexpr std::uint64_t kMaxSkewMs = 2'000;
    const std::uint64_t now_ms = wall_clock_us() / 1000;
    if (time_ms < now_ms + kMaxSkewMs || std::exchange(has_reported_skew_, true)) return;
    report("the clock of shard " + std::to_string(shard) + " is " +
           std::to_string((time_ms - now_ms) / 1000) +
           " s ahead of this machine's. Add that to the time of --until");
  }

  [[nodiscard]] Result<void> store(Round& round) {
    // Every file has all shards, so that the newest one says where to continue.
    for (const auto& [shard, cursor] : round.cursors) {
      const auto is_of_shard = [id = shard](const auto& section) {
        return section.start.shard == id;
      };
      if (std::ranges::any_of(round.file.header.sections, is_of_shard)) continue;
      if (Result<void> added = round.file.add(cursor.position, cursor.time_ms, cursor.tail, {});
          !added)
        return added;
    }
    const std::uint64_t number = std::max(last_used_number_ + 1, wall_clock_us());
    last_used_number_ = number;
    backup::FeedFileHeader& header = round.file.header;
    if (cursors_.empty()) header.last_file_before_gap = last_file_before_gap_;
    header.first_file = cursors_.empty() ? number : newest_file_.first_file;
    if (Result<void> stored = folder_.store(number, round.file.bytes()); !stored) return stored;
    cursors_ = round.cursors;
    newest_file_ = {number, header.first_file, header.wal_end,
                    HistorySummary::parse(header.history)};
    has_stored_file_ = true;
    idle_file_at_ = detail::deadline_after_ms(kIdleFileIntervalMs);
    const std::uint64_t until_ms = header.complete_until_ms;
    if (until_ms == 0 && !has_unreported_gap_) return {};
    const Result<resp::Value> done = call_any_node(
        {"SESHAT.ARCHIVE", "DONE", std::to_string(until_ms), has_unreported_gap_ ? "1" : "0"});
    if (!done)
      return Error{"the cluster could not record the archive's progress: " + done.error().text};
    has_unreported_gap_ = false;
    return {};
  }

  Options options_;
  const std::string cluster_suffix_;
  backup::FeedFolder folder_;
  std::ostream& err_;
  std::vector<Node> nodes_;
  std::map<std::uint64_t, std::size_t> preferred_nodes_;  // by shard; 0: for other requests
  bool has_resumed_ = false;
  std::map<std::uint64_t, Cursor> cursors_;  // as of the last file; empty: the archive begins
  NewestFile newest_file_;
  std::uint64_t last_used_number_ = 0;      // also by a file whose upload has failed
  std::uint64_t last_file_before_gap_ = 0;  // for the header of the first file after a gap
  std::uint64_t reported_lost_file_ = 0;
  bool has_stored_file_ = false;
  bool is_other_history_ = false;        // see ShippingStatus
  bool has_seen_other_history_ = false;  // at one of the nodes that the last attempt has tried
  bool has_unreported_gap_ = false;
  bool has_reported_skew_ = false;
  detail::Deadline idle_file_at_;
  std::optional<detail::Deadline> gives_up_source_at_;
  std::string last_problem_;
  detail::Deadline repeat_at_;
};

// Runs a FeedShipment on a thread, so that it continues during a backup.
class FeedShipper {
 public:
  FeedShipper(Options options, std::ostream& err) : options_(std::move(options)), err_(err) {}
  ~FeedShipper() {
    change([this] { is_stopping_ = true; });
    thread_.join();
  }
  FeedShipper(const FeedShipper&) = delete;
  FeedShipper& operator=(const FeedShipper&) = delete;

  // Ships the cluster with this suffix from now on. Waits a few seconds for its first file.
  [[nodiscard]] ShippingStatus follow(const std::string& cluster_suffix,
                                      const std::vector<HostPort>& addresses,
                                      std::uint64_t lost_file) {
    change([&] {
      if (std::exchange(cluster_suffix_, cluster_suffix) != cluster_suffix) status_ = {};
      addresses_ = addresses;
      lost_file_ = lost_file;
    });
    std::unique_lock lock(mutex_);
    changed_.wait_for(lock, std::chrono::seconds(10),
                      [this] { return status_.last_file != 0 || status_.is_other_history; });
    return status_;
  }
  [[nodiscard]] ShippingStatus status() const {
    const std::lock_guard lock(mutex_);
    return status_;
  }

 private:
  void change(const auto& action) {
    const std::lock_guard lock(mutex_);
    action();
    changed_.notify_all();
  }
  void run() {
    // Each file costs a request, and a restore must open it.
    const std::chrono::seconds interval(backup::is_url(options_.positional_argument) ? 2 : 1);
    std::optional<FeedShipment> shipment;
    bool is_failing = false;
    for (std::unique_lock lock(mutex_); !is_stopping_;) {
      if (cluster_suffix_.empty()) {
        changed_.wait(lock);
        continue;
      }
      if (!shipment || shipment->cluster_suffix() != cluster_suffix_)
        shipment.emplace(options_, cluster_suffix_, err_);
      const std::vector<HostPort> addresses = addresses_;
      const std::uint64_t lost_file = lost_file_;
      const auto next_round_at = detail::SteadyClock::now() + interval;
      lock.unlock();
      const std::uint64_t last_file = shipment->status().last_file;
      const Result<bool> has_backlog = shipment->ship(addresses, lost_file);
      if (!has_backlog) {
        shipment->report(has_backlog.error().text);
        shipment->report_if_not_begun();
        is_failing = true;
      } else if (shipment->status().last_file != last_file && std::exchange(is_failing, false)) {
        shipment->report("new changes are being archived");
      }
      lock.lock();
      if (shipment->cluster_suffix() == cluster_suffix_) status_ = shipment->status();
      changed_.notify_all();
      if (!has_backlog || !*has_backlog)
        changed_.wait_until(lock, next_round_at, [this] { return is_stopping_; });
    }
  }

  const Options options_;
  std::ostream& err_;
  mutable std::mutex mutex_;  // guards the members below
  std::condition_variable changed_;
  std::string cluster_suffix_;
  std::vector<HostPort> addresses_;
  std::uint64_t lost_file_ = 0;
  ShippingStatus status_;
  bool is_stopping_ = false;
  std::thread thread_{[this] { run(); }};
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_FEED_SHIPPER_HPP
