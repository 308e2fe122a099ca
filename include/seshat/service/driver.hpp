// SPDX-License-Identifier: Apache-2.0
// seshat/service/driver.hpp - connects Raft to a state machine, a disk and a network.
//
//   propose() read() receive() tick() ──> Raft ──> work()
//                                          ^        ├─ messages  ──> Transport
//                                synced()  ├────────┼─ write     ──> Storage, on the disk's thread
//                                applied() └────────┴─ committed ──> StateMachine, on its thread
//
// This is the "owner" of raft.hpp, and lesson 11 of docs/learn walks through it. It has no thread,
// socket or clock of its own. service.hpp adds those; use Driver directly in your own event loop.
//
// Invariants: 1. `stored_` is what the disk will have after all pending writes.
//             2. The disk has one job at a time. Writes that arrive during a job share the next one.
//             3. Each request is answered once, at the latest by stop().
// Threads:    one event loop makes all calls. It calls work() after any of the others.
#ifndef SESHAT_SERVICE_DRIVER_HPP
#define SESHAT_SERVICE_DRIVER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/service/codec.hpp"
#include "seshat/service/parts.hpp"

namespace seshat::service {

inline constexpr std::size_t kMaxCommandBytes = 1 << 20;
inline constexpr std::size_t kMaxOpenRequests = 10'000;
inline constexpr std::uint64_t kRequestTimeoutMs = 5'000;
inline constexpr std::uint64_t kMemberChangeTimeoutMs = 60'000;

// Why a request has failed.
struct Failure {
  enum class Kind : std::uint8_t {
    kNotLeader,  // ask `leader`; if that is 0, try the other members
    kTimeout,    // no majority has answered in time
    kBusy,       // too many requests are open, or the members are changing; try again later
    kRefused,    // the request is invalid or unsafe
    kStopped,    // this member is closed, or its disk has failed
  };
  Kind kind;
  std::string text;     // for people; it includes the next two facts
  MemberId leader = 0;  // 0: unknown
  // False: the command has not run and never will, so it is safe to repeat it. True: it may have run,
  // or may still run.
  bool may_have_run = false;
};

using Reply = Result<std::string, Failure>;
using OnReply = std::function<void(Reply)>;
using Query = std::function<std::string()>;

// What one member knows. It may be out of date.
struct Status {
  MemberId leader = 0;  // 0: unknown
  Members voters;
  Members joining;  // added, but without a vote so far
  std::uint64_t applied_index = 0;
  std::string failure;  // why this member has stopped; empty while it runs
};

// What members send each other: a message of Raft, a piece of a snapshot, or the receipt for a piece.
struct Piece {
  raft::Term term;
  Snapshot snapshot;  // with only the bytes of its state from `offset` on
  std::size_t offset = 0;
  std::size_t total_bytes = 0;
  static void fields(auto& self, auto& io) {
    io(self.term, self.snapshot, self.offset, self.total_bytes);
  }
};
struct Receipt {
  raft::Index snapshot_index;
  std::optional<std::size_t> next_offset;  // nullopt: the member has all that the snapshot contains
  static void fields(auto& self, auto& io) { io(self.snapshot_index, self.next_offset); }
};
using Packet = std::variant<raft::Message, Piece, Receipt>;

class Driver {
 public:
  static constexpr std::uint64_t kTickMs = 25;

  using Task = std::function<void()>;
  // Runs `job` on another thread, and after it `then` on the event loop. Both keep their order, and
  // the Driver must outlive them.
  using Worker = std::function<void(Task job, Task then)>;

  struct Environment {
    StateMachine& machine;
    Storage& storage;
    Transport& transport;
    Worker machine_worker;
    Worker disk_worker;
    std::function<std::uint64_t()> now_ms;  // a clock that never goes back
    std::function<void(const std::string&)> log;
  };

  // Continues from `stored`, the result of Storage::open(). `founders` are the group's first members.
  Driver(MemberId id, const Members& founders, Stored stored, Environment environment);
  Driver(const Driver&) = delete;
  Driver& operator=(const Driver&) = delete;

  // ---- Requests, as in service.hpp. `done` may run before the call returns.
  void propose(std::string_view command, OnReply done);
  void read(Query query, OnReply done) { submit({std::move(done), nullptr, std::move(query)}); }
  // Adds a member, or removes it if `address` is empty.
  void change_member(MemberId id, const std::string& address, OnReply done);
  [[nodiscard]] Status status() const;

  // ---- Events
  void tick();                                           // every kTickMs
  void receive(MemberId from, std::string_view packet);  // ignores invalid bytes
  void on_unreachable(MemberId member, const std::string& reason);
  // Does what the calls before it have made necessary.
  void work();
  // Fails all open and later requests, and takes no further part in the group.
  void stop(const std::string& reason);

 private:
  using Kind = Failure::Kind;
  // The first byte of an entry says for whom it is.
  static constexpr char kCommandTag = 'c';
  static constexpr char kAddressTag = 'a';
  static constexpr std::size_t kMinLogBytesPerSnapshot = 1 << 20;
  static constexpr std::size_t kMaxWaitingBytes = 64 << 20;
  static constexpr std::size_t kPieceBytes = 256 << 10;
  static constexpr std::uint64_t kReceiptTimeoutMs = 3'000;

  //   waiting_ ──┬──> proposals_ ──> applied
  //              └──> reads_ ──> confirmed by a majority ──> its index is applied ──> queried
  struct Request {
    OnReply done;
    raft::Payload entry;  // null for a read
    Query query = {};
    std::uint64_t deadline_ms = 0;
    std::optional<raft::Index> read_index = {};
  };
  struct MemberChange {
    raft::NodeId id;
    bool adds;
    raft::Index first_index;  // a member that has this entry has been running since the call
    OnReply done;
    std::uint64_t deadline_ms;
  };
  struct Transfer {
    raft::Term term;
    Snapshot snapshot;
    std::optional<std::size_t> offset = {};  // from the last receipt
    std::uint64_t deadline_ms = 0;
  };
  // The input and the output of one job of the state machine.
  struct Batch {
    std::vector<raft::Entry> entries;
    std::vector<std::string> replies = {};
    raft::Payload saved_state = {};
  };

  [[nodiscard]] static raft::Config config_of(MemberId id, const Members& founders);
  [[nodiscard]] std::uint64_t now() const { return environment_.now_ms(); }
  [[nodiscard]] std::string address_of(MemberId member) const {
    return applied_.addresses.contains(member) ? applied_.addresses.at(member) : "";
  }
  void send(raft::NodeId to, const Packet& packet) {
    environment_.transport.send(to.value, address_of(to.value), encode(packet));
  }
  void handle_ready();
  void write_to_disk();
  void fetch(const raft::Fetch& fetch);
  void apply(std::vector<raft::Entry> entries);
  void note_applied(const raft::Entry& entry);

  void submit(Request request);
  [[nodiscard]] Request take_waiting();
  void start(Request request);
  void answer_proposals(const raft::Entry& entry, std::string reply);
  void answer_reads();
  void fail_requests_due_by(std::uint64_t time_ms, Kind kind, const std::string& text);
  [[nodiscard]] Failure failure(Kind kind, std::string text, bool may_have_run = false) const;
  [[nodiscard]] std::optional<Reply> continue_member_change();

  void compact(raft::Payload state);
  void send_piece(raft::NodeId to, Transfer& transfer);
  void take(raft::NodeId from, const raft::Message& message);
  void take(raft::NodeId from, const Piece& piece);
  void take(raft::NodeId from, const Receipt& receipt);
  void install(const Snapshot& snapshot);

  Environment environment_;
  Stored stored_;
  raft::Raft raft_;
  Snapshot applied_;  // how far the state machine is; without its state
  std::size_t bytes_since_snapshot_ = 0;
  std::optional<std::string> stop_reason_;

  // The disk's next job
  std::vector<raft::Write> unwritten_;
  bool has_new_snapshot_ = false;
  bool is_disk_busy_ = false;

  std::deque<Request> waiting_;  // for work(), or for the end of an election
  std::size_t waiting_bytes_ = 0;
  std::map<raft::Position, Request> proposals_;
  std::map<std::uint64_t, Request> reads_;
  std::uint64_t last_read_id_ = 0;
  std::size_t running_query_count_ = 0;
  bool is_change_proposed_ = false;  // `change_` is set once its first entry is applied
  std::optional<MemberChange> change_;

  std::map<raft::NodeId, Transfer> transfers_;
  raft::Position incoming_id_;  // the sender's term, and the snapshot's index
  std::string incoming_state_;

  // So that the log says each thing once
  raft::Term last_logged_term_;
  std::map<MemberId, std::string> logged_problems_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline raft::Config Driver::config_of(MemberId id, const Members& founders) {
  raft::Config config{.id = {id}, .voters = {}, .seed = id};
  for (const auto& founder : founders) {
    if (founders.contains(id)) config.voters.push_back({founder.first});
  }
  config.lease_reads = false;  // so nothing depends on the speed of clocks
  config.halts_on_conflict = true;
  config.tick_interval_ms = kTickMs;
  // Heartbeats queue behind entries, so the entries in flight must arrive within an election timeout.
  config.election_timeout_min_ms = 1000;
  config.election_timeout_max_ms = 2000;
  config.max_append_size_bytes = kPieceBytes;
  config.max_inflight_size_bytes = 2 * kPieceBytes;
  config.applied_tail_size_bytes = 4 << 20;
  config.max_log_memory_size_bytes = kMaxWaitingBytes;
  return config;
}

inline Driver::Driver(MemberId id, const Members& founders, Stored stored, Environment environment)
    : environment_(std::move(environment)),
      stored_(std::move(stored)),
      raft_(config_of(id, founders), stored_.restored(), now()),
      applied_{stored_.snapshot.position, stored_.snapshot.addresses, nullptr} {
  if (stored_.snapshot.state) {
    environment_.machine.load(*stored_.snapshot.state);
    return;
  }
  applied_.addresses = founders;
  for (const auto& founder : founders)
    applied_.position.configuration.voters.push_back({founder.first});
}

inline Status Driver::status() const {
  Status status{stop_reason_ ? 0 : raft_.leader().value,
                {},
                {},
                applied_.index().value,
                stop_reason_.value_or("")};
  for (const raft::NodeId voter : applied_.position.configuration.voters)
    status.voters[voter.value] = address_of(voter.value);
  for (const raft::NodeId learner : applied_.position.configuration.learners)
    status.joining[learner.value] = address_of(learner.value);
  return status;
}

// ---- Events -------------------------------------------------------------------------------------

inline void Driver::tick() {
  if (stop_reason_) return;
  raft_.tick(now());
  fail_requests_due_by(now(), Kind::kTimeout,
                       "no majority has answered in time, or this member is not in the group");
  std::erase_if(transfers_, [this](const auto& transfer) {
    if (now() < transfer.second.deadline_ms) return false;
    raft_.snapshot_ended(now(), transfer.first, {});  // Raft asks again when the peer answers
    return true;
  });
}

inline void Driver::receive(MemberId from, std::string_view packet) {
  const std::optional<Packet> decoded = decode<Packet>(packet);
  if (!decoded || stop_reason_) return;
  if (logged_problems_.erase(from) != 0) environment_.log("reaches member " + std::to_string(from));
  const bool had_forgotten = raft_.has_forgotten();
  std::visit([&](const auto& content) { take({from}, content); }, *decoded);
  if (raft_.has_forgotten() && !had_forgotten)
    environment_.log(
        "WARNING: the folder was emptied or set back, which can lose commands; no vote until it "
        "has caught up");
  if (raft_.has_halted())
    stop("member " + std::to_string(from) +
         " has committed other entries, so a folder was lost or set back");
}

inline void Driver::take(raft::NodeId from, const raft::Message& message) {
  if (message.from == from) raft_.step(now(), message);
}

inline void Driver::on_unreachable(MemberId member, const std::string& reason) {
  if (stop_reason_ || !raft_.configuration().has({member})) return;
  raft_.unreachable(now(), {member});
  if (std::exchange(logged_problems_[member], reason) != reason)
    environment_.log("can't reach member " + std::to_string(member) + " at " + address_of(member) +
                     ": " + reason);
}

inline void Driver::stop(const std::string& reason) {
  if (stop_reason_) return;
  stop_reason_ = "this member has stopped: " + reason;
  environment_.log("stops: " + reason);
  fail_requests_due_by(UINT64_MAX, Kind::kStopped, *stop_reason_);
  if (change_) std::exchange(change_, {})->done(failure(Kind::kStopped, *stop_reason_, true));
}

// ---- Raft's output ------------------------------------------------------------------------------

inline void Driver::work() {
  if (stop_reason_) return;
  if (raft_.leader() != raft::NodeId{} && !raft_.transferring()) {
    if (std::exchange(last_logged_term_, raft_.current_term()) != raft_.current_term())
      environment_.log("the leader is member " + std::to_string(raft_.leader().value));
    for (auto count = waiting_.size(); count > 0 && !stop_reason_; --count) start(take_waiting());
  }
  if (const std::optional<Reply> reply = change_ ? continue_member_change() : std::nullopt)
    std::exchange(change_, {})->done(*reply);
  // New entries wait for the running sync anyway, so let them share a message, too.
  raft_.hold_proposals(raft_.durable_index() < raft_.handed_out_index());
  handle_ready();
  write_to_disk();
  answer_reads();
}

inline void Driver::handle_ready() {
  while (raft_.has_ready()) {
    raft::Ready ready = raft_.take_ready(now());
    for (const raft::Message& message : ready.messages) send(message.to, message);
    if (ready.write) {
      raft::require(stored_.add(*ready.write), "a write does not continue the log");
      unwritten_.push_back(std::move(*ready.write));
    }
    if (!ready.committed.empty()) apply(std::move(ready.committed));
    for (const raft::Fetch& wanted : ready.fetches) fetch(wanted);
    for (const raft::NodeId peer : ready.snapshots) {
      raft_.sending_snapshot(peer, stored_.snapshot.index());
      send_piece(peer, transfers_[peer] = {raft_.current_term(), stored_.snapshot});
    }
    for (const raft::ReadResult& result : ready.reads) {
      if (!reads_.contains(result.id)) continue;  // it has timed out
      reads_.at(result.id).read_index = result.index;
      if (!result.ok)
        reads_.extract(result.id).mapped().done(
            failure(Kind::kNotLeader, "this member no longer leads"));
    }
  }
}

// Starts the disk's next job. All pending writes share its sync: that is group commit.
inline void Driver::write_to_disk() {
  if (is_disk_busy_ || (unwritten_.empty() && !has_new_snapshot_)) return;
  is_disk_busy_ = true;
  const std::uint64_t write_id = unwritten_.empty() ? 0 : unwritten_.back().id;
  const bool ends_install = stored_.snapshot.index() > raft_.last_applied();
  std::optional<Stored> everything;
  if (std::exchange(has_new_snapshot_, false)) everything = stored_;
  const auto result = std::make_shared<Result<void>>();
  environment_.disk_worker(
      [&storage = environment_.storage, result, everything,
       writes = std::exchange(unwritten_, {})] {
        *result = everything ? storage.replace(*everything) : storage.append(writes);
      },
      [this, result, write_id, ends_install] {
        if (!*result) return stop(result->error().text);
        is_disk_busy_ = false;
        if (write_id != 0) raft_.synced(now(), write_id);
        if (!ends_install) return;
        raft_.installed(now());
        if (raft_.leader() != raft::NodeId{}) send(raft_.leader(), Receipt{applied_.index(), {}});
      });
}

inline void Driver::fetch(const raft::Fetch& fetch) {
  if (fetch.from <= stored_.snapshot.index()) return raft_.fetched(now(), fetch.peer, {}, {});
  const std::size_t first = fetch.from - stored_.snapshot.index() - 1;
  const raft::Term previous_term =
      first == 0 ? stored_.snapshot.position.last_included_term : stored_.entries[first - 1].term;
  std::vector<raft::Entry> entries;
  for (std::size_t bytes = 0;
       fetch.from + entries.size() <= fetch.to && bytes < fetch.max_size_bytes;)
    bytes += entries.emplace_back(stored_.entries[first + entries.size()]).size_bytes();
  raft_.fetched(now(), fetch.peer, previous_term, std::move(entries));
}

// Applies committed entries. Takes a snapshot when the log has outgrown the last one, so that the
// cost of snapshots follows that of the log (thesis 5.1.2). Waits longer while a follower is far
// behind, because it would otherwise need one snapshot after the other.
inline void Driver::apply(std::vector<raft::Entry> entries) {
  for (const raft::Entry& entry : entries) bytes_since_snapshot_ += entry.size_bytes();
  const std::size_t snapshot_bytes = stored_.snapshot.state ? stored_.snapshot.state->size() : 0;
  const bool is_log_needed =
      raft_.is_leader() && raft_.compactable_index() < raft_.log().base_index();
  const bool saves = bytes_since_snapshot_ >
                     (is_log_needed ? 8 : 1) * std::max(kMinLogBytesPerSnapshot, snapshot_bytes);
  const auto batch = std::make_shared<Batch>(Batch{std::move(entries)});
  environment_.machine_worker(
      [&machine = environment_.machine, batch, saves] {
        for (const raft::Entry& entry : batch->entries) {
          const bool is_command = entry.data && entry.data->starts_with(kCommandTag);
          batch->replies.push_back(
              is_command ? machine.apply(std::string_view(*entry.data).substr(1)) : "");
        }
        if (saves) batch->saved_state = std::make_shared<std::string>(machine.save());
      },
      [this, batch] {
        for (std::size_t i = 0; i < batch->entries.size(); ++i) {
          note_applied(batch->entries[i]);
          answer_proposals(batch->entries[i], std::move(batch->replies[i]));
        }
        raft_.applied(now(), applied_.index());
        if (batch->saved_state) compact(batch->saved_state);
      });
}

inline void Driver::note_applied(const raft::Entry& entry) {
  raft::Snapshot& position = applied_.position;
  position.last_included_index = entry.index;
  position.last_included_term = entry.term;
  if (entry.configuration) {
    position = {entry.index, entry.term, *entry.configuration, entry.index};
    std::string line = "the voters change to";
    for (const raft::NodeId voter : position.configuration.voters)
      line.append(" ").append(std::to_string(voter.value));
    if (position.configuration.is_joint()) environment_.log(line);
  }
  if (!entry.data || !entry.data->starts_with(kAddressTag)) return;
  const auto member = decode<std::pair<MemberId, std::string>>(entry.data->substr(1));
  if (member && !member->second.empty() && !position.configuration.is_voter({member->first}))
    applied_.addresses[member->first] = member->second;
}

// ---- Requests (§8) ------------------------------------------------------------------------------

inline void Driver::propose(std::string_view command, OnReply done) {
  if (command.size() > kMaxCommandBytes)
    return done(failure(Kind::kRefused, "a command may have at most 1 MB"));
  auto entry = std::make_shared<std::string>(1, kCommandTag);
  entry->append(command);
  submit({std::move(done), std::move(entry)});
}

inline void Driver::submit(Request request) {
  if (stop_reason_) return request.done(failure(Kind::kStopped, *stop_reason_));
  if (waiting_.size() + proposals_.size() + reads_.size() + running_query_count_ >=
          kMaxOpenRequests ||
      waiting_bytes_ >= kMaxWaitingBytes)
    return request.done(failure(Kind::kBusy, "too many requests are open"));
  request.deadline_ms = now() + kRequestTimeoutMs;
  if (request.entry) waiting_bytes_ += request.entry->size();
  waiting_.push_back(std::move(request));
}

inline Driver::Request Driver::take_waiting() {
  Request request = std::move(waiting_.front());
  waiting_.pop_front();
  if (request.entry) waiting_bytes_ -= request.entry->size();
  return request;
}

inline void Driver::start(Request request) {
  if (!raft_.is_leader())
    return request.done(failure(Kind::kNotLeader, "this member does not lead"));
  if (!request.entry) {
    raft::require(raft_.read(now(), ++last_read_id_), "a leader has refused a read");
    reads_.emplace(last_read_id_, std::move(request));
    return;
  }
  const raft::Proposed proposed = raft_.propose(now(), request.entry);
  if (proposed.status != raft::ProposeStatus::kAccepted)
    return request.done(failure(Kind::kBusy, "the log is full"));
  proposals_.emplace(raft::Position{proposed.term, proposed.index}, std::move(request));
}

// Answers the proposal of an applied entry. Terms never fall within a log, so a proposal of an older
// term can't commit any more.
inline void Driver::answer_proposals(const raft::Entry& entry, std::string reply) {
  while (!proposals_.empty() && proposals_.begin()->first.term < entry.term)
    proposals_.extract(proposals_.begin())
        .mapped()
        .done(failure(Kind::kNotLeader, "a new leader has dropped the command"));
  if (const auto proposal = proposals_.extract({entry.term, entry.index}))
    proposal.mapped().done(std::move(reply));
}

// Runs the queries whose read index is confirmed and applied (thesis 6.4).
inline void Driver::answer_reads() {
  while (!reads_.empty()) {
    const std::optional<raft::Index> index = reads_.begin()->second.read_index;
    if (!index || *index > raft_.last_applied()) return;
    Request read = std::move(reads_.extract(reads_.begin()).mapped());
    const auto answer = std::make_shared<std::string>();
    ++running_query_count_;
    environment_.machine_worker([answer, query = std::move(read.query)] { *answer = query(); },
                                [this, answer, done = std::move(read.done)] {
                                  --running_query_count_;
                                  done(std::move(*answer));
                                });
  }
}

// Each list is in the order of its deadlines.
inline void Driver::fail_requests_due_by(std::uint64_t time_ms, Kind kind,
                                         const std::string& text) {
  while (!proposals_.empty() && proposals_.begin()->second.deadline_ms <= time_ms)
    proposals_.extract(proposals_.begin()).mapped().done(failure(kind, text, true));
  while (!reads_.empty() && reads_.begin()->second.deadline_ms <= time_ms)
    reads_.extract(reads_.begin()).mapped().done(failure(kind, text));
  while (!waiting_.empty() && waiting_.front().deadline_ms <= time_ms)
    take_waiting().done(failure(kind, text));
}

inline Failure Driver::failure(Kind kind, std::string text, bool may_have_run) const {
  const MemberId leader = stop_reason_ ? 0 : raft_.leader().value;
  text += leader == 0 ? "; no leader is known" : "; the leader is member " + std::to_string(leader);
  text += may_have_run ? "; the request may have run" : "; nothing was done";
  return {kind, std::move(text), leader, may_have_run};
}

// ---- Members (§6) -------------------------------------------------------------------------------

// Raft knows only ids, so the address goes through the log first. That also proves that this member
// leads, and knows all earlier changes.
inline void Driver::change_member(MemberId id, const std::string& address, OnReply done) {
  if (id == 0 || address.size() > 1024)
    return done(failure(Kind::kRefused, "the id is 0, or the address is too long"));
  for (const auto& [other, its_address] : applied_.addresses) {
    if (other != id && its_address == address && raft_.configuration().has({other}))
      return done(failure(Kind::kRefused, "member " + std::to_string(other) + " has this address"));
  }
  if (change_ && change_->adds && change_->id.value == id && address.empty())
    std::exchange(change_, {})
        ->done(failure(Kind::kRefused, "the member is being removed again", true));
  if (change_ || std::exchange(is_change_proposed_, true))
    return done(failure(Kind::kBusy, "another change of members is in progress"));
  const auto begin_change = [this, id, address, done = std::move(done)](const Reply& reply) {
    is_change_proposed_ = false;
    if (!reply) return done(reply);
    if (!address.empty() && address != address_of(id))
      return done(failure(Kind::kRefused, "a member at " + address_of(id) + " has this id"));
    change_ = {{id}, !address.empty(), applied_.index(), done, now() + kMemberChangeTimeoutMs};
  };
  submit({begin_change, std::make_shared<std::string>(
                            std::string(1, kAddressTag).append(encode(std::pair(id, address))))});
}

// Takes the next step, and returns the reply once there is one. A new member is a learner until it
// has caught up, so that commits never wait for it (thesis 4.2.1).
inline std::optional<Reply> Driver::continue_member_change() {
  const raft::NodeId id = change_->id;
  raft::Configuration next = raft_.configuration();
  const bool is_settled = !next.is_joint() && raft_.configuration_index() <= raft_.last_applied();
  if (is_settled && (change_->adds ? next.is_voter(id) : !next.has(id))) return Reply("");
  if (now() >= change_->deadline_ms) {
    const std::string problem =
        logged_problems_.contains(id.value) ? logged_problems_[id.value] : "it is slow";
    return failure(
        Kind::kTimeout,
        "the change of member " + std::to_string(id.value) + " has not finished: " + problem, true);
  }
  if (!raft_.is_leader() && raft_.last_applied() == raft_.commit_index())
    return failure(Kind::kNotLeader, "this member no longer leads", true);
  if (!is_settled || !raft_.is_leader()) return std::nullopt;

  std::map<raft::NodeId, raft::PeerStatus> peers;
  for (const raft::PeerStatus& peer : raft_.peers()) peers[peer.id] = peer;
  const bool has_caught_up =
      peers[id].match_index >= std::max(change_->first_index, raft_.log().base_index());
  std::erase(next.voters, id);
  std::erase(next.learners, id);
  if (change_->adds) (has_caught_up ? next.voters : next.learners).push_back(id);
  // Without a running majority of the next voters, the group would stop for good.
  peers[raft_.id()] = {raft_.id(), {}, change_->first_index, false, true};
  if (!next.is_quorum(
          [&](raft::NodeId voter) { return peers[voter].match_index >= change_->first_index; })) {
    if (next.is_quorum([&](raft::NodeId voter) { return peers[voter].reachable; }))
      return std::nullopt;
    return failure(Kind::kRefused, "after this change, no majority would be running");
  }
  (void)raft_.change_members(now(), next.voters,
                             next.learners);  // if it refuses, work() tries again
  return std::nullopt;
}

// ---- Snapshots (§7) -----------------------------------------------------------------------------

// Replaces the applied part of the log with `state`.
inline void Driver::compact(raft::Payload state) {
  raft_.expect_busy_disk(state->size());
  stored_.snapshot = {applied_.position, applied_.addresses, std::move(state)};
  std::erase_if(stored_.entries,
                [this](const raft::Entry& entry) { return entry.index <= applied_.index(); });
  raft_.compacted(applied_.index() + 1);
  bytes_since_snapshot_ = 0;
  has_new_snapshot_ = true;
}

// Sends one piece. The next follows its receipt, so heartbeats get through between them. The first
// piece is empty, and only asks where to continue.
inline void Driver::send_piece(raft::NodeId to, Transfer& transfer) {
  transfer.deadline_ms = now() + kReceiptTimeoutMs;
  const raft::Payload state = transfer.snapshot.state;
  const std::size_t offset = transfer.offset.value_or(0);
  if (!state || offset > state->size()) return;  // the peer has asked for nonsense
  Piece piece{transfer.term, transfer.snapshot, offset, state->size()};
  piece.snapshot.state =
      std::make_shared<std::string>(*state, offset, transfer.offset ? kPieceBytes : 0);
  send(to, piece);
}

inline void Driver::take(raft::NodeId from, const Receipt& receipt) {
  const auto found = transfers_.find(from);
  if (found == transfers_.end() || found->second.snapshot.index() != receipt.snapshot_index) return;
  if (!receipt.next_offset) {
    transfers_.erase(found);
    raft_.snapshot_ended(now(), from, receipt.snapshot_index);
  } else if (std::exchange(found->second.offset, *receipt.next_offset) != *receipt.next_offset) {
    send_piece(from, found->second);
  }
}

// Collects the pieces of a snapshot (Figure 13). After a break, the transfer continues where it was.
inline void Driver::take(raft::NodeId from, const Piece& piece) {
  Snapshot snapshot = piece.snapshot;
  const raft::Message offer{from, raft_.id(), piece.term, raft::InstallSnapshot{snapshot.position}};
  if (!snapshot.state || !codec_detail::is_valid(offer)) return;
  raft_.step(now(), offer);
  if (piece.term != raft_.current_term() || raft_.is_installing()) return;
  if (!raft_.needs(snapshot.position)) return send(from, Receipt{snapshot.index(), {}});
  const raft::Position id{piece.term, snapshot.index()};
  if (std::exchange(incoming_id_, id) != id) incoming_state_.clear();
  if (piece.offset == incoming_state_.size()) incoming_state_ += *snapshot.state;
  if (incoming_state_.size() < piece.total_bytes)
    return send(from, Receipt{snapshot.index(), incoming_state_.size()});
  snapshot.state = std::make_shared<std::string>(std::exchange(incoming_state_, {}));
  handle_ready();
  if (raft_.begin_install(now(), snapshot.position)) install(snapshot);
}

// Loads a snapshot of the leader. write_to_disk() then stores it, and tells Raft.
inline void Driver::install(const Snapshot& snapshot) {
  environment_.log("installs a snapshot up to entry " + std::to_string(snapshot.index().value));
  environment_.machine_worker(
      [&machine = environment_.machine, snapshot] { machine.load(*snapshot.state); },
      [this, snapshot] {
        applied_ = {snapshot.position, snapshot.addresses, nullptr};
        stored_.entries.clear();
        compact(snapshot.state);
        while (!proposals_.empty())  // the snapshot does not say which of them it contains
          proposals_.extract(proposals_.begin())
              .mapped()
              .done(failure(Kind::kNotLeader, "this member no longer leads", true));
      });
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_DRIVER_HPP
