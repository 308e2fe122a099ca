// A golden log: the entries that a node of a release has written, and what each of them did there.
//
// The file is one zstd frame of rows (format/snapshot_rows.hpp). The key of a row is the text of the
// effect, and its value the entry. The logs of the groups follow each other; each begins at index 1.
//
// record_effects.cpp compiles this file with the headers of the release.
#ifndef SESHAT_TESTS_COMPAT_GOLDEN_LOG_HPP
#define SESHAT_TESTS_COMPAT_GOLDEN_LOG_HPP

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/hash.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/state_machine.hpp"

namespace seshat::tests {

// One replica, with its rows in memory.
class GoldenReplica final : private Batch {
 public:
  GoldenReplica() { (void)machine_.load_state(*this); }

  // Applies the next entry, and returns the text of its effect.
  [[nodiscard]] std::string apply(const raft::Entry& entry) {
    const Result<std::vector<Outcome>> outcomes = machine_.apply(*this, {entry}, {});
    if (!outcomes) return outcomes.error().text;
    machine_.on_batch_visible();
    const Outcome& outcome = outcomes->at(0);
    return "rows " + std::to_string(commit()) + ", digest " +
           std::to_string(machine_.digest_tracker().recent_digests().back().hash) + ", steps " +
           std::to_string(machine_.total_work_in_lua_steps()) + ", outcome " +
           std::to_string(static_cast<int>(outcome.kind)) + " " +
           std::to_string(encode_integer_or_detail(outcome)) + ", reply " + outcome.reply;
  }

 private:
  using Rows = std::map<std::string, std::optional<std::string>, std::less<>>;  // nullopt: erased

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const Rows& rows = changes_.contains(key) ? changes_ : rows_;
    const auto row = rows.find(key);
    if (row == rows.end() || !row->second) return Lookup::kAbsent;
    value = *row->second;
    return Lookup::kFound;
  }
  void put(std::string_view key, std::string_view value) override {
    changes_[std::string(key)] = value;
  }
  void erase(std::string_view key) override { changes_[std::string(key)].reset(); }
  void roll_back() override { changes_.clear(); }

  // Returns a hash of the changes. It leaves out the version of the state's record, which is a matter of
  // each node.
  std::uint64_t commit() {
    std::uint64_t hash = kFnv1aOffsetBasis;
    for (const auto& [key, value] : changes_) {
      hash = fnv1a(key + (value ? "=" + value->substr(key == kAppliedStateRowKey ? 2 : 0) : "-"),
                   hash);
      rows_[key] = value;
    }
    changes_.clear();
    return hash;
  }

  KeyValueStateMachine machine_;
  Rows rows_;
  Rows changes_;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_COMPAT_GOLDEN_LOG_HPP
