// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed/merge.hpp - puts the archived entries of all shards into one order.
//
// The earliest entry comes next. But the clocks of shards differ, so the notes of format/feed.hpp
// overrule the time:
//
//   shard 2   SET a 1 ──── (prepared) ──── SET c 1 ──── finish T: SET a 2 ──── after 5: SET b 3
//   shard 5   SET b 1 ───────────── commit T: SET b 2 ──── (b moves to shard 2)
//
// - `commit` first takes the entries from before the transaction's locks, and then all its parts.
// - `finish` first takes the deciding shard up to `commit`.
// - `after` first takes the other shard up to the move.
//
// Each rule points backwards in real time, so there is no cycle. A shard stops at an entry that is
// excluded, or that needs one which is missing or excluded. So the result has whole transactions,
// and the changes of each key in their order. No clock is needed for that.
//
// Threads: none inside; every function blocks its caller.
#ifndef SESHAT_ADD_ONS_FEED_MERGE_HPP
#define SESHAT_ADD_ONS_FEED_MERGE_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/feed/archive_reader.hpp"

namespace seshat::feed {

class FeedMerge {
 public:
  using Exclude = std::function<bool(std::uint64_t shard, std::uint64_t offset, const Entry&)>;
  using Visit = std::function<Result<void>(const Entry&)>;

  // `exclude` may be asked about an entry several times.
  FeedMerge(const ArchiveIndex& index, Exclude exclude, Visit visit)
      : exclude_(std::move(exclude)), visit_(std::move(visit)) {
    for (const auto& [id, shard] : index.shards)
      shards_.emplace(id,
                      Shard{id, shard.start.offset, {*index.folder, shard}, shard.is_in_backup});
  }

  // Visits the entries up to `until_ms`. Call it once.
  [[nodiscard]] Result<void> run(std::uint64_t until_ms) {
    for (auto& [id, shard] : shards_) advance(shard.reader);
    for (;;) {
      Shard* earliest = nullptr;
      for (auto& [id, shard] : shards_) {
        if (shard.is_stopped || shard.reader.is_at_end() || shard.time_ms() > until_ms) continue;
        if (earliest == nullptr || shard.time_ms() < earliest->time_ms()) earliest = &shard;
      }
      if (earliest == nullptr || !result_) return result_;
      const std::uint64_t time_ms = earliest->time_ms();
      if (!take_next(*earliest) && !std::exchange(has_met_exclusion_, false))
        starved_at_ms_ = std::min(starved_at_ms_, time_ms);
    }
  }
  // Returns how far each shard has come.
  [[nodiscard]] std::map<std::uint64_t, std::uint64_t> offsets() const {
    std::map<std::uint64_t, std::uint64_t> offsets;
    for (const auto& [id, shard] : shards_) offsets[id] = shard.reader.offset();
    return offsets;
  }
  // After run(), also visits the entries up to the offsets() of another merge, if they are not
  // excluded. That merge may have gone beyond its time for an entry that this one excludes.
  [[nodiscard]] Result<void> run_up_to(const std::map<std::uint64_t, std::uint64_t>& offsets) {
    for (const auto& [id, offset] : offsets) (void)take_up_to(shards_.at(id), offset);
    return result_;
  }
  // Returns the time up to which run() has left nothing out, or kLatestMs.
  [[nodiscard]] std::uint64_t complete_until_ms() const {
    std::uint64_t time_ms = kLatestMs;
    for (const auto& [id, shard] : shards_) {
      if (shard.is_stopped) time_ms = std::min(time_ms, shard.time_ms());
    }
    return time_ms;
  }
  // Returns the time of the first entry that needs one which the archive lacks, or kLatestMs.
  [[nodiscard]] std::uint64_t starved_at_ms() const { return starved_at_ms_; }
  // Calls `visit` with the entries that run() has not reached, in no useful order.
  [[nodiscard]] Result<void> visit_rest(const std::function<void(const Entry&)>& visit) {
    for (auto& [id, shard] : shards_) {
      for (; !shard.reader.is_at_end() && result_; advance(shard.reader))
        visit(shard.reader.entry());
    }
    return result_;
  }

 private:
  struct Shard {
    std::uint64_t id;
    std::uint64_t start_offset;
    ShardReader reader;
    // False for a shard that had no keys in the backup, until it gets some. Its entries up to then
    // are older than the backup.
    bool is_in_use;
    bool is_stopped = false;
    bool is_stopped_by_exclusion = false;
    std::set<std::uint64_t> visited_offsets = {};  // of parts that came with their `commit`

    [[nodiscard]] std::uint64_t time_ms() const { return reader.entry().time_ms; }
  };

  void advance(ShardReader& reader) {
    if (result_) result_ = reader.advance();
  }
  [[nodiscard]] Shard* find_shard(std::uint64_t id) {
    const auto found = shards_.find(id);
    return found != shards_.end() ? &found->second : nullptr;
  }
  // These return false if the shard has stopped.
  [[nodiscard]] bool take_up_to(Shard& shard, std::uint64_t offset) {
    while (shard.reader.offset() < offset) {
      if (!take_next(shard)) return false;
    }
    return true;
  }
  [[nodiscard]] bool take_next(Shard& shard) {
    has_met_exclusion_ = shard.is_stopped_by_exclusion;
    if (shard.is_stopped || shard.reader.is_at_end() || !result_) return false;
    shard.is_stopped = true;  // this also ends a cycle in a forged archive
    if (!try_visit(shard)) {
      shard.is_stopped_by_exclusion = has_met_exclusion_;
      return false;
    }
    shard.is_stopped = false;
    advance(shard.reader);
    return true;
  }

  [[nodiscard]] bool try_visit(Shard& shard) {
    const Entry& entry = shard.reader.entry();
    if (const Words note = entry.note("after"); !note.empty()) {
      Shard* source = find_shard(number_at(note, 0));
      if (source == nullptr || !take_up_to(*source, number_at(note, 1))) return false;
      if (source->is_in_use && number_at(note, 1) >= source->start_offset) shard.is_in_use = true;
    }
    if (!shard.is_in_use) return true;
    if (const Words note = entry.note("finish"); !note.empty()) {
      Shard* decider = find_shard(number_at(note, 1));
      while (shard.visited_offsets.erase(shard.reader.offset()) == 0) {
        if (decider == nullptr || !take_next(*decider)) return false;
      }
      return true;
    }
    if (const Words note = entry.note("commit"); !note.empty()) return try_commit(shard, note);
    has_met_exclusion_ = exclude_(shard.id, shard.reader.offset(), entry);
    if (has_met_exclusion_) return false;
    if (result_) result_ = visit_(entry);
    return true;
  }

  [[nodiscard]] bool try_commit(Shard& decider, const Words& note) {
    std::vector<std::pair<Shard*, ShardReader>> parts;
    for (std::size_t i = 1; i < note.size(); ++i) {
      Shard* shard = find_shard(number_at(note, i));
      std::optional<ShardReader> part =
          shard != nullptr ? find_part(*shard, note[0]) : std::nullopt;
      if (!part || !take_up_to(*shard, number_at(part->entry().note("finish"), 2))) return false;
      parts.emplace_back(shard, *std::move(part));
    }
    const auto is_excluded = [this](const auto& part) {
      return exclude_(part.first->id, part.second.offset(), part.second.entry());
    };
    has_met_exclusion_ = exclude_(decider.id, decider.reader.offset(), decider.reader.entry()) ||
                         std::ranges::any_of(parts, is_excluded);
    if (has_met_exclusion_) return false;
    if (result_) result_ = visit_(decider.reader.entry());
    for (const auto& [shard, part] : parts) {
      Entry entry{part.entry().time_ms, part.entry().commands};
      std::erase_if(entry.commands, &Entry::is_for_all_shards);  // the decider has them, too
      if (result_) result_ = visit_(entry);
      shard->visited_offsets.insert(part.offset());
    }
    return true;
  }
  [[nodiscard]] std::optional<ShardReader> find_part(const Shard& shard, std::string_view id) {
    for (ShardReader reader = shard.reader; !reader.is_at_end() && result_; advance(reader)) {
      if (const Words note = reader.entry().note("finish"); !note.empty() && note[0] == id)
        return reader;
    }
    return std::nullopt;
  }

  const Exclude exclude_;
  const Visit visit_;
  std::map<std::uint64_t, Shard> shards_;
  bool has_met_exclusion_ = false;  // why the last attempt has failed
  std::uint64_t starved_at_ms_ = kLatestMs;
  Result<void> result_;  // the first error
};

}  // namespace seshat::feed

#endif  // SESHAT_ADD_ONS_FEED_MERGE_HPP
