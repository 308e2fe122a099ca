// SPDX-License-Identifier: Apache-2.0
// seshat/service/parts.hpp - what the parts of a service know of each other.
//
// You write the StateMachine. For Storage and Transport, use file_log.hpp and tcp_transport.hpp, or
// write your own.
//
// Threads: each class says it.
#ifndef SESHAT_SERVICE_PARTS_HPP
#define SESHAT_SERVICE_PARTS_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/raft.hpp"

namespace seshat::service {

using MemberId = std::uint64_t;                   // any number but 0, which means "nobody"
using Members = std::map<MemberId, std::string>;  // each with its address, "host:port"

// Your data. Each member has a copy, which must be empty at the start: it is rebuilt from the disk.
//
// These functions, and the queries of read(), run one at a time, so they need no lock. They may be
// slow, but a leader that is stuck for 5 s hands over to a follower that is not. An exception ends the process: from apply(), on every member and at each restart.
class StateMachine {
 public:
  virtual ~StateMachine() = default;
  // Runs a committed command, and returns the reply for its proposer. Every member runs every
  // command, and again after a restart. So use only the command and the state: no clock, no random
  // number, no I/O. If the command breaks your rules, say so in the reply. Throw only if you can't
  // decode it, so never propose a client's raw bytes.
  virtual std::string apply(std::string_view command) = 0;
  // Returns the whole state as bytes.
  [[nodiscard]] virtual std::string save() const = 0;
  // Replaces the whole state with one that save() has returned, perhaps on another member.
  virtual void load(std::string_view state) = 0;
};

// The state of a group after one entry (§7).
struct Snapshot {
  raft::Snapshot position;
  Members addresses;
  raft::Payload state;  // from StateMachine::save(); null before the first entry

  [[nodiscard]] raft::Index index() const { return position.last_included_index; }
  static void fields(auto& self, auto& io) { io(self.position, self.addresses, self.state); }
};

// All that a member keeps on disk.
struct Stored {
  std::string owner;  // says which member of which group this is; empty on a new disk
  raft::HardState hard_state;
  Snapshot snapshot;
  std::vector<raft::Entry> entries;  // the log after the snapshot

  // Adds `write`. Returns false if its entries would leave a gap, or reach into the snapshot.
  [[nodiscard]] bool add(const raft::Write& write) {
    if (!write.entries.empty()) {
      const std::uint64_t kept_count = write.entries.front().index - snapshot.index() - 1;
      if (kept_count > entries.size()) return false;
      entries.resize(kept_count);
      entries.insert(entries.end(), write.entries.begin(), write.entries.end());
    }
    hard_state = write.hard_state.value_or(hard_state);
    return true;
  }
  // Returns the argument for the constructor of Raft.
  [[nodiscard]] raft::Restored restored() const {
    const auto& [index, term, configuration, configuration_index] = snapshot.position;
    return {hard_state, index + 1, index, term, entries, index, configuration, configuration_index};
  }
  static void fields(auto& self, auto& io) {
    io(self.owner, self.hard_state, self.snapshot, self.entries);
  }
};

// A disk. One call runs at a time, and blocks until its change would survive a power failure. After
// a crash, a change must be there completely or not at all. No call follows an error.
class Storage {
 public:
  virtual ~Storage() = default;
  // Returns what is stored, or {} for a new disk. This is the first call.
  virtual Result<Stored> open() = 0;
  // Stores the writes, as Stored::add() does.
  virtual Result<void> append(const std::vector<raft::Write>& writes) = 0;
  // Replaces all that is stored.
  virtual Result<void> replace(const Stored& stored) = 0;
};

// A network. It may lose, repeat and reorder packets, but must not change them. All calls and events
// run on the event loop, and must not block. No event may run inside a call.
class Transport {
 public:
  static constexpr std::size_t kMaxPacketBytes = 2 << 20;

  struct Events {
    std::function<void(MemberId from, std::string_view packet)> on_packet;
    // Says why a member can't be reached. It only makes a failover faster, and informs the operator.
    std::function<void(MemberId member, const std::string& reason)> on_unreachable;
    std::function<void(const std::string& line)> log = {};  // may also run inside start()
  };

  virtual ~Transport() = default;
  // Begins to receive. This is the first call, and comes before the loop runs.
  virtual Result<void> start(Events events) = 0;
  // Sends a packet of 1 to kMaxPacketBytes bytes. `address` is empty in a reply to a process that this
  // member does not know, or refuses. That reply must arrive where the last packet of `to` came from.
  virtual void send(MemberId to, const std::string& address, std::string_view packet) = 0;
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_PARTS_HPP
