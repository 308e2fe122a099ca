// SPDX-License-Identifier: Apache-2.0
// seshat/kv/script_compile_tracker.hpp - which compilations of scripts a log entry pays for.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_SCRIPT_COMPILE_TRACKER_HPP
#define SESHAT_KV_SCRIPT_COMPILE_TRACKER_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>

namespace seshat {

// Decides whether compiling a script counts against the work limit of a log entry. All replicas
// must decide alike, so the decision can't depend on whether this replica has the script cached.
// The entry's first script is free, because its compilation has a separate limit. Rerunning one of
// the entry's last few scripts is free too, because every replica still has those scripts cached.
class ScriptCompileTracker {
 public:
  // Records that the log entry runs the script `script_id`. Returns whether compiling the script
  // counts against the entry's work limit.
  [[nodiscard]] bool record_script_run(std::uint64_t script_id) {
    if (std::ranges::find(recent_script_ids_, script_id) != recent_script_ids_.end()) return false;
    recent_script_ids_[compilation_count_ % recent_script_ids_.size()] = script_id;
    return compilation_count_++ > 0;
  }

  // The work that this replica spent compiling scripts without charging it to the log entry.
  std::uint64_t uncharged_work_units = 0;

 private:
  // A ring buffer with the ids of the scripts that were compiled last.
  std::array<std::uint64_t, 4> recent_script_ids_{};
  std::size_t compilation_count_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_KV_SCRIPT_COMPILE_TRACKER_HPP
