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
//             3. Each request is answered once, at the latest by stop(). Only a query that has begun
//                is answered when it ends.
// Threads:    one event loop makes all calls. It calls work() after any of the others.
#ifndef SESHAT_SERVICE_DRIVER_HPP
#define SESHAT_SERVICE_DRIVER_HPP

#include <algorithm>
#include <atomic>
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

#include "seshat/service/folder.hpp"
#include "seshat/service/identity.hpp"
#include "seshat/service/member_change.hpp"
#include "seshat/service/pace.hpp"
#include "seshat/service/packets.hpp"
#include "seshat/service/peers.hpp"
#include "seshat/service/raft_config.hpp"
#include "seshat/service/requests.hpp"
#include "seshat/service/snapshot_transfers.hpp"
#include "seshat/service/status.hpp"

namespace seshat::service {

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
    std::size_t min_log_bytes_per_snapshot = 1 << 20;
  };

  // Continues from `stored`, the result of Storage::open() and claim_folder(). `founders` are the
  // group's first members.
  Driver(MemberId id, const Members& founders, Stored stored, Environment environment);
  Driver(const Driver&) = delete;
  Driver& operator=(const Driver&) = delete;

  // ---- Requests, as in service.hpp. `done` may run before the call returns.
  void propose(std::string_view command, OnReply done);
  void read(Query query, OnReply done) { submit({std::move(done), nullptr, std::move(query)}); }
  void read_stale(Query query, OnReply done);
  // Adds a member, or removes it if `address` is empty.
  void change_member(MemberId id, const std::string& address, OnReply done);
  void transfer_leadership(MemberId to, OnReply done);
  [[nodiscard]] Status status() const;
  void watch(OnChange on_change);

  // ---- Events
  void tick();                                           // every kTickMs
  void receive(MemberId from, std::string_view packet);  // ignores invalid bytes
  void on_unreachable(MemberId member, const std::string& reason);
  // Does what the calls before it have made necessary.
  void work();
  // Hands the lead over, and lets the started commands end. Then it calls stop(), and `done`.
  void close(Task done);
  // Fails all open and later requests, and takes no further part in the group.
  void stop(const std::string& reason);

 private:
  using Kind = Failure::Kind;
  // What a write takes on disk beside its entries.
  static constexpr std::size_t kBytesPerWrite = 100;
  static constexpr std::uint64_t kReportIntervalMs = 200;
  static constexpr std::uint64_t kCloseTimeoutMs = 2'500;
  // If a request has waited this long for a working state machine, new ones are refused.
  static constexpr std::uint64_t kMaxQueueMs = 2'000;
  // A save() counts as a hang only after this time, because the next leader would soon save, too.
  static constexpr std::uint64_t kMinHungSaveMs = 30'000;

  struct LeaderChange {
    MemberId to;  // 0: any other member
    OnReply done;
    std::uint64_t deadline_ms;
  };
  // The input and the output of one job of the state machine.
  struct Batch {
    std::vector<raft::Entry> entries;
    std::vector<std::string> replies = {};
  };

  [[nodiscard]] std::uint64_t now() const { return environment_.now_ms(); }
  [[nodiscard]] std::string address_of(MemberId member) const {
    return applied_.addresses.contains(member) ? applied_.addresses.at(member) : "";
  }
  void send(raft::NodeId to, const Packet& packet) { send(to.value, address_of(to.value), packet); }
  void send(MemberId to, const std::string& address, const Packet& packet);
  [[nodiscard]] bool admit(MemberId from, const Envelope& envelope, const Packet& packet);
  void take(raft::NodeId from, const raft::Message& message);
  void take(raft::NodeId from, const Refusal& refusal) {
    if (refusal.expects_data && raft_.log().last_index() == raft::Index{})
      stop_for_wrong_folder(from.value);
  }
  void stop_for_wrong_folder(MemberId witness);
  void report_change();

  void handle_ready();
  void write_to_disk();
  void fetch(const raft::Fetch& fetch);
  void run_on_machine(Task job, std::function<std::size_t()> then);
  void apply(std::vector<raft::Entry> entries);
  void note_applied(const raft::Entry& entry);

  [[nodiscard]] std::optional<Failure> why_not_accepted(bool is_query) const;
  void submit(Request request);
  [[nodiscard]] std::size_t unapplied_count() const {
    return raft_.log().last_index() - raft_.last_applied();
  }
  [[nodiscard]] bool can_start_request() const;
  void start(Request request);
  void answer_proposals(const raft::Entry& entry, std::string reply);
  void answer_reads();
  void run_queries();
  void fail_late_requests();
  [[nodiscard]] Failure failure(Kind kind, std::string text, bool may_have_run = false) const;

  void continue_member_change();
  void note_configuration(const raft::Entry& entry);
  void record_identity();
  [[nodiscard]] bool is_removed() const { return removed_at_ >= raft_.configuration_index(); }
  void take(raft::NodeId from, const Removal& removal);

  [[nodiscard]] Report own_report() const;
  void send_reports();
  void take(raft::NodeId from, const Report& report);
  void give_up_lead_if_unfit();
  [[nodiscard]] std::optional<Reply> continue_leader_change() const;

  [[nodiscard]] std::size_t log_bytes_per_snapshot() const;
  void save_if_due();
  void compact(raft::Payload state);
  void take(raft::NodeId from, const Piece& piece);
  void take(raft::NodeId from, const Receipt& receipt) { transfers_.take(now(), from, receipt); }
  void install(const Snapshot& snapshot);

  Environment environment_;
  Stored stored_;
  raft::Raft raft_;
  Snapshot applied_;  // how far the state machine is; without its state
  IdentityCheck identity_;
  const std::uint64_t started_at_ms_ = now();
  std::optional<std::string> stop_reason_;
  Task on_closed_;  // set while this member closes
  std::uint64_t close_by_ms_ = 0;

  // The state machine. Its thread reads the two atomics, and ends a batch early if one is set.
  Pace pace_;
  std::atomic<bool> has_ticked_ = false;
  std::atomic<bool> has_stopped_ = false;
  std::uint64_t stuck_ms_ = 0;  // how long its current call has run while a follower was free
  bool is_querying_ = false;
  std::uint64_t queries_yield_until_ms_ = 0;
  std::size_t bytes_since_snapshot_ = 0;
  bool is_saving_ = false;
  std::uint64_t longest_save_ms_ = 0;

  // The disk's next job
  std::vector<raft::Write> unwritten_;
  bool has_new_snapshot_ = false;
  bool is_disk_busy_ = false;

  OpenRequests open_;
  bool is_change_proposed_ = false;  // `change_` is set once its first entry is applied
  std::optional<MemberChange> change_;
  std::optional<LeaderChange> leader_change_;

  Peers peers_{environment_.log};
  std::uint64_t next_report_at_ms_ = 0;
  raft::Position identity_position_;       // of the last Identity that this member has proposed
  std::optional<raft::Index> removed_at_;  // the newest configuration that has excluded this member

  // Entries that the snapshot has replaced on disk, but that a slow follower still needs. The first
  // one only gives its term, and the last one is the snapshot's last entry.
  std::deque<raft::Entry> compacted_entries_;
  SnapshotTransfers transfers_{raft_,
                               [this](raft::NodeId to, const Packet& packet) { send(to, packet); }};

  raft::Term last_logged_term_;
  OnChange on_change_;
  std::optional<Status> last_reported_;  // without its indexes
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Driver::Driver(MemberId id, const Members& founders, Stored stored, Environment environment)
    : environment_(std::move(environment)),
      stored_(std::move(stored)),
      raft_(raft_config_of(id, founders, kTickMs, environment_.min_log_bytes_per_snapshot),
            stored_.restored(), now()),
      applied_{stored_.snapshot.position, stored_.snapshot.addresses, nullptr},
      identity_(id, folder_id_of(stored_)),
      compacted_entries_{{applied_.position.last_included_term, applied_.index(), {}, nullptr}} {
  // The first packets may come before the log is applied again.
  identity_.learn(address_of(Identity::kKey), true);
  for (const raft::Entry& entry : stored_.entries) {
    if (const auto record = address_in(entry); record && record->first == Identity::kKey)
      identity_.learn(record->second, entry.index <= raft_.commit_index());
  }
  if (stored_.snapshot.state) {
    environment_.machine.load(*stored_.snapshot.state);
    return;
  }
  applied_.addresses = founders;
  for (const auto& founder : founders)
    applied_.position.configuration.voters.push_back({founder.first});
}

inline Status Driver::status() const {
  Status status;
  status.leader = stop_reason_ || is_removed() ? 0 : raft_.leader().value;
  status.applied_index = applied_.index().value;
  status.failure = stop_reason_.value_or("");
  status.term = raft_.current_term().value;
  status.is_removed = is_removed();
  for (const raft::NodeId voter : applied_.position.configuration.voters)
    status.voters[voter.value] = address_of(voter.value);
  for (const raft::NodeId learner : applied_.position.configuration.learners)
    status.joining[learner.value] = address_of(learner.value);
  if (status.leader == raft_.id().value) status.followers = peers_.followers_of(raft_);
  return status;
}

inline void Driver::watch(OnChange on_change) {
  on_change_ = std::move(on_change);
  last_reported_.reset();
  report_change();
}

inline void Driver::report_change() {
  if (!on_change_) return;
  const Status current = status();
  Status without_indexes = current;
  without_indexes.applied_index = 0;
  for (auto& follower : without_indexes.followers)
    follower.second = {0, 0, follower.second.problem};
  if (std::exchange(last_reported_, without_indexes) != without_indexes) on_change_(current);
}

// ---- Events -------------------------------------------------------------------------------------

inline void Driver::tick() {
  if (stop_reason_) return;
  has_ticked_ = true;
  raft_.tick(now());
  peers_.tick(now(), applied_.index());
  fail_late_requests();
  transfers_.tick(now());
  send_reports();
  give_up_lead_if_unfit();
  report_change();
}

// A member of release 1.2 takes only packets without an envelope. So a member that we have not heard yet
// gets both kinds. If it knows envelopes, it answers with one, and Raft then repeats the packet.
inline void Driver::send(MemberId to, const std::string& address, const Packet& packet) {
  std::string bytes = encode(identity_.envelope_for(to, raft_));
  if (identity_.uses_envelopes(to) || std::holds_alternative<Report>(packet) ||
      std::holds_alternative<Refusal>(packet))
    return environment_.transport.send(to, address, bytes.append(encode(packet)));
  environment_.transport.send(to, address, bytes.append(encode(Packet(own_report()))));
  environment_.transport.send(to, address, encode(packet));
}

inline void Driver::receive(MemberId from, std::string_view packet) {
  const std::optional<Envelope> envelope = take_envelope(packet);
  const std::optional<Packet> decoded = decode<Packet>(packet);
  if (!decoded || stop_reason_ || from == raft_.id().value) return;
  if (!envelope && !identity_.check_without_envelope(from, *decoded))
    return send(from, "", own_report());
  if (envelope && !admit(from, *envelope, *decoded)) return;
  peers_.on_packet(from);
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

// Returns whether the packet comes from the right folder, and is meant for this one. A forgotten member
// of an earlier group must not stop us, so only a leader can do that once our log has begun.
inline bool Driver::admit(MemberId from, const Envelope& envelope, const Packet& packet) {
  const std::optional<std::string> reason = identity_.check(from, envelope, raft_);
  if (!reason) return true;
  // Without an address, the reply goes to the sender, and not to the real member.
  if (!std::holds_alternative<Refusal>(packet))
    send(from, "", Refusal{identity_.lacks_data(from, envelope, raft_.configuration())});
  if (identity_.is_for_other_folder(envelope) &&
      (envelope.is_from_leader || raft_.log().last_index() <= raft::Index{1}))
    stop_for_wrong_folder(from);
  if (!stop_reason_) peers_.on_refused(from, *reason);
  return false;
}

inline void Driver::stop_for_wrong_folder(MemberId witness) {
  stop("member " + std::to_string(witness) + " knows member " + std::to_string(raft_.id().value) +
       " with another folder. Start it with that folder, or remove it and add a member with a new "
       "id. For a new group, first stop all members of the old one");
}

inline void Driver::take(raft::NodeId from, const raft::Message& message) {
  if (message.from == from) raft_.step(now(), message);
}

inline void Driver::on_unreachable(MemberId member, const std::string& reason) {
  if (stop_reason_ || !raft_.configuration().has({member})) return;
  raft_.unreachable(now(), {member});
  peers_.on_unreachable(member, address_of(member), reason);
}

inline void Driver::close(Task done) {
  if (stop_reason_) return done();
  on_closed_ = std::move(done);
  close_by_ms_ = now() + kCloseTimeoutMs;
  transfer_leadership(0, [](const Reply&) {});
}

inline void Driver::stop(const std::string& reason) {
  if (stop_reason_) return;
  stop_reason_ = "this member has stopped: " + reason;
  has_stopped_ = true;
  environment_.log("stops: " + reason);
  open_.fail_old(UINT64_MAX, 0, [this](bool may_have_run) {
    return failure(Kind::kStopped, *stop_reason_, may_have_run);
  });
  if (change_) std::exchange(change_, {})->done(failure(Kind::kStopped, *stop_reason_, true));
  if (leader_change_)
    std::exchange(leader_change_, {})->done(failure(Kind::kStopped, *stop_reason_, true));
  report_change();
  if (on_closed_) on_closed_();
}

// ---- Raft's output ------------------------------------------------------------------------------

inline void Driver::work() {
  if (stop_reason_) return;
  if (raft_.leader() != raft::NodeId{} &&
      std::exchange(last_logged_term_, raft_.current_term()) != raft_.current_term()) {
    environment_.log("the leader is member " + std::to_string(raft_.leader().value));
    report_change();
  }
  // A callback may add requests. Those wait for the next call.
  for (auto count = open_.waiting.size(); count > 0 && can_start_request(); --count)
    start(open_.take_waiting());
  pace_.on_started(now(), unapplied_count(), raft_.is_leader() && !open_.waiting.empty());
  record_identity();
  if (change_) continue_member_change();
  if (const std::optional<Reply> reply = leader_change_ ? continue_leader_change() : std::nullopt)
    std::exchange(leader_change_, {})->done(*reply);
  // New entries wait for the running sync anyway, so let them share a message, too.
  raft_.hold_proposals(raft_.durable_index() < raft_.handed_out_index());
  handle_ready();
  write_to_disk();
  answer_reads();
  run_queries();
  if (on_closed_ && ((!leader_change_ && open_.proposals.empty()) || now() >= close_by_ms_))
    stop("it was closed");
}

inline void Driver::handle_ready() {
  while (raft_.has_ready()) {
    raft::Ready ready = raft_.take_ready(now());
    for (const raft::Message& message : ready.messages) send(message.to, message);
    if (ready.write) {
      raft::require(stored_.add(*ready.write), "a write does not continue the log");
      unwritten_.push_back(std::move(*ready.write));
      bytes_since_snapshot_ += kBytesPerWrite;
    }
    if (!ready.committed.empty()) apply(std::move(ready.committed));
    for (const raft::Fetch& wanted : ready.fetches) fetch(wanted);
    for (const raft::NodeId peer : ready.snapshots) transfers_.begin(now(), peer, stored_.snapshot);
    for (const raft::ReadResult& result : ready.reads) {
      if (!open_.reads.contains(result.id)) continue;  // it has timed out
      open_.reads.at(result.id).read_index = result.index;
      if (!result.ok)
        open_.reads.extract(result.id).mapped().done(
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
  const raft::Index oldest = compacted_entries_.front().index;
  if (fetch.from <= oldest) return raft_.fetched(now(), fetch.peer, {}, {});
  const auto entry_at = [&](raft::Index index) -> const raft::Entry& {
    if (index <= stored_.snapshot.index()) return compacted_entries_[index - oldest];
    return stored_.entries[index - stored_.snapshot.index() - 1];
  };
  std::vector<raft::Entry> entries;
  for (std::size_t bytes = 0;
       fetch.from + entries.size() <= fetch.to && bytes < fetch.max_size_bytes;)
    bytes += entries.emplace_back(entry_at(fetch.from + entries.size())).size_bytes();
  raft_.fetched(now(), fetch.peer, entry_at(fetch.from - 1).term, std::move(entries));
}

// `then` returns the number of entries that the job has run.
inline void Driver::run_on_machine(Task job, std::function<std::size_t()> then) {
  pace_.on_job_queued(now());
  environment_.machine_worker(std::move(job), [this, then = std::move(then)] {
    const std::uint64_t done_at_ms = now();
    pace_.on_job_done(done_at_ms, then());
  });
}

// Applies committed entries. A batch ends at the next tick, so that its first replies do not wait for
// its last command. Raft then hands out the rest again.
inline void Driver::apply(std::vector<raft::Entry> entries) {
  const auto batch = std::make_shared<Batch>(Batch{std::move(entries)});
  run_on_machine(
      [this, batch] {
        has_ticked_ = false;
        for (const raft::Entry& entry : batch->entries) {
          const std::optional<std::string_view> command = command_of(entry);
          batch->replies.push_back(command ? environment_.machine.apply(*command) : "");
          if (has_ticked_ || has_stopped_) break;
        }
      },
      [this, batch] {
        for (std::size_t i = 0; i < batch->replies.size(); ++i) {
          note_applied(batch->entries[i]);
          answer_proposals(batch->entries[i], std::move(batch->replies[i]));
        }
        raft_.applied(now(), applied_.index());
        raft_.hand_out_again();
        save_if_due();
        return batch->replies.size();
      });
}

inline void Driver::note_applied(const raft::Entry& entry) {
  bytes_since_snapshot_ += entry.size_bytes();
  applied_.position.last_included_index = entry.index;
  applied_.position.last_included_term = entry.term;
  if (entry.configuration) note_configuration(entry);
  const auto member = address_in(entry);
  if (!member || member->second.empty() ||
      applied_.position.configuration.is_voter({member->first}))
    return;
  applied_.addresses[member->first] = member->second;
  if (member->first == Identity::kKey) identity_.learn(member->second, true);
}

// ---- Requests (§8) ------------------------------------------------------------------------------

inline void Driver::propose(std::string_view command, OnReply done) {
  if (command.size() > kMaxCommandBytes)
    return done(failure(Kind::kRefused, "a command may have at most 1 MB"));
  submit({std::move(done), command_entry(command)});
}

inline void Driver::read_stale(Query query, OnReply done) {
  if (const std::optional<Failure> refusal = why_not_accepted(true)) return done(*refusal);
  open_.add_query({std::move(done), nullptr, std::move(query), now()});
}

// During a stall, such as a save(), requests may wait longer: the queue is probably gone right after it.
inline std::optional<Failure> Driver::why_not_accepted(bool is_query) const {
  if (stop_reason_) return failure(Kind::kStopped, *stop_reason_);
  if (open_.is_full()) return failure(Kind::kBusy, "too many requests are open");
  const auto is_late = [this](const Request& request) {
    return request.began_at_ms + kMaxQueueMs <= now();
  };
  const bool is_queue_long =
      (!open_.waiting.empty() && is_late(open_.waiting.front()) && raft_.is_leader() &&
       !can_start_request()) ||
      (is_query && !open_.queries.empty() && is_late(open_.queries.front()->request));
  if (is_queue_long && pace_.is_busy() && !pace_.is_stalled(now()))
    return failure(Kind::kBusy, "the state machine is too far behind");
  return std::nullopt;
}

inline void Driver::submit(Request request) {
  if (const std::optional<Failure> refusal = why_not_accepted(!request.entry))
    return request.done(*refusal);
  request.began_at_ms = now();
  open_.add_waiting(std::move(request));
}

// Returns whether start() can take a waiting request, be it only to name the leader.
inline bool Driver::can_start_request() const {
  if (stop_reason_) return false;
  if (!raft_.is_leader()) return raft_.leader() != raft::NodeId{} || is_removed();
  return !raft_.transferring() && !on_closed_ && pace_.has_room(now(), unapplied_count());
}

inline void Driver::start(Request request) {
  if (!raft_.is_leader())
    return request.done(failure(
        Kind::kNotLeader, is_removed() ? "this member was removed" : "this member does not lead"));
  if (!request.entry) {
    raft::require(raft_.read(now(), ++open_.last_read_id), "a leader has refused a read");
    open_.reads.emplace(open_.last_read_id, std::move(request));
    return;
  }
  const raft::Proposed proposed = raft_.propose(now(), request.entry);
  if (proposed.status != raft::ProposeStatus::kAccepted)
    return request.done(failure(Kind::kBusy, "the log is full"));
  open_.proposals.emplace(raft::Position{proposed.term, proposed.index}, std::move(request));
}

// Answers the proposal of an applied entry. Terms never fall within a log, so a proposal of an older
// term can't commit any more.
inline void Driver::answer_proposals(const raft::Entry& entry, std::string reply) {
  while (!open_.proposals.empty() && open_.proposals.begin()->first.term < entry.term)
    open_.take_proposal().done(failure(Kind::kNotLeader, "a new leader has dropped the command"));
  if (const auto proposal = open_.proposals.extract({entry.term, entry.index}))
    proposal.mapped().done(std::move(reply));
}

// Queues the queries whose read index is confirmed and applied (thesis 6.4).
inline void Driver::answer_reads() {
  while (!open_.reads.empty()) {
    const std::optional<raft::Index> index = open_.reads.begin()->second.read_index;
    if (!index || *index > raft_.last_applied()) return;
    open_.add_query(open_.take_read());
  }
}

// Queries and commands take turns. Like a batch of commands, a batch of queries ends at the next tick.
// Commands may then take as long, up to kMaxBacklogMs, so that neither starves the other.
inline void Driver::run_queries() {
  open_.answer_queries();
  if (is_querying_ || open_.queries.empty() || (pace_.is_busy() && now() < queries_yield_until_ms_))
    return;
  is_querying_ = true;
  run_on_machine(
      [this, queries = open_.queries] {
        has_ticked_ = false;
        for (const std::shared_ptr<QueuedQuery>& query : queries) {
          query->run();
          if (has_ticked_) break;
        }
      },
      [this]() -> std::size_t {
        is_querying_ = false;
        queries_yield_until_ms_ =
            now() + std::min(pace_.current_job_ms(now()), Pace::kMaxBacklogMs);
        open_.answer_queries();
        return 0;
      });
}

inline void Driver::fail_late_requests() {
  const char* text = pace_.is_busy()
                         ? "the state machine is too slow, or hangs"
                         : "no majority has answered in time, or this member is not in the group";
  // If such a request started now, it could run and still time out. Slow commands need more room
  // than a save() or a query, which are known to be over when it starts.
  const std::uint64_t run_ms = (is_saving_ || is_querying_ ? 2 : 4) * Pace::kMaxBacklogMs;
  while (raft_.is_leader() && pace_.is_busy() && !open_.waiting.empty() &&
         open_.waiting.front().began_at_ms + kRequestTimeoutMs <= now() + run_ms)
    open_.take_waiting().done(failure(Kind::kBusy, text));
  open_.fail_old(now(), kRequestTimeoutMs,
                 [&](bool may_have_run) { return failure(Kind::kTimeout, text, may_have_run); });
}

inline Failure Driver::failure(Kind kind, std::string text, bool may_have_run) const {
  const MemberId leader = stop_reason_ || is_removed() ? 0 : raft_.leader().value;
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
    peers_.forget_refusal(id);
    change_ = {{id}, !address.empty(), applied_.index(), done, now() + kMemberChangeTimeoutMs};
  };
  submit({begin_change, address_entry(id, address)});
}

inline void Driver::continue_member_change() {
  std::optional<Reply> reply = change_->advance(raft_, now(), peers_.of(change_->id.value));
  if (!reply) return;
  if (!*reply)
    reply = failure(reply->error().kind, reply->error().text, reply->error().may_have_run);
  std::exchange(change_, {})->done(*reply);
}

// A leader sends no entries to a member that it has removed. So that member needs a Removal. If it
// misses this one, it gets another in reply to its Report.
inline void Driver::note_configuration(const raft::Entry& entry) {
  const raft::Configuration& next = *entry.configuration;
  const raft::Configuration last = std::exchange(applied_.position.configuration, next);
  applied_.position.configuration_index = entry.index;
  std::string line = "the voters change to";
  for (const raft::NodeId voter : next.voters) line.append(" ").append(std::to_string(voter.value));
  if (next.is_joint()) environment_.log(line);
  for (const auto& member : applied_.addresses) {
    const raft::NodeId id{member.first};
    if (raft_.is_leader() && id != raft_.id() && last.has(id) && !next.has(id))
      send(id, Removal{entry.index});
  }
}

// A late Removal does no harm: a member that was added again has a newer configuration.
inline void Driver::take(raft::NodeId /*from*/, const Removal& removal) {
  const bool was_removed = is_removed();
  removed_at_ = std::max(removed_at_.value_or(raft::Index{}), removal.configuration_index);
  if (is_removed() && !was_removed) environment_.log("was removed from the group");
}

// Proposes the ids of new folders. One entry at a time, so that each includes the one before it.
inline void Driver::record_identity() {
  const raft::Position applied{applied_.position.last_included_term, applied_.index()};
  if (!raft_.is_leader() || applied.term != raft_.current_term() || applied < identity_position_)
    return;
  const std::optional<std::string> record = identity_.next_record(raft_.configuration());
  if (!record) return;
  const raft::Proposed proposed = raft_.propose(now(), address_entry(Identity::kKey, *record));
  if (proposed.status == raft::ProposeStatus::kAccepted)
    identity_position_ = {proposed.term, proposed.index};
}

// ---- Who should lead (thesis 3.10) --------------------------------------------------------------

inline Report Driver::own_report() const {
  return {started_at_ms_, applied_.index(), pace_.is_stalled(now()) || raft_.disk_stalled()};
}

inline void Driver::send_reports() {
  if (raft_.is_leader() || is_removed() || now() < next_report_at_ms_) return;
  next_report_at_ms_ = now() + kReportIntervalMs;
  if (raft_.leader() != raft::NodeId{}) return send(raft_.leader(), own_report());
  for (const raft::PeerStatus& peer : raft_.peers()) send(peer.id, own_report());
}

inline void Driver::take(raft::NodeId from, const Report& report) {
  peers_.on_report(from.value, report);
  if (applied_.addresses.contains(from.value) && !applied_.position.configuration.has(from) &&
      !raft_.configuration().has(from))
    send(from.value, "", Removal{applied_.position.configuration_index});
}

// Raft replaces a leader whose disk hangs. This adds a slow disk, and a state machine that hangs or still
// replays the log. A slow command stalls all members alike, so the time counts only while a follower
// would do better.
inline void Driver::give_up_lead_if_unfit() {
  const bool is_in_long_query = is_querying_ && pace_.is_stalled(now());
  const bool replays = pace_.is_busy() && !is_in_long_query &&
                       applied_.position.last_included_term != raft_.current_term();
  const bool is_stalled = raft_.is_leader() && (replays || pace_.is_stalled(now()));
  const raft::NodeId successor =
      is_stalled || raft_.disk_is_slow() ? peers_.best_successor_of(raft_) : raft::NodeId{};
  if (!is_stalled) stuck_ms_ = 0;
  const std::optional<Report> report = peers_.of(successor.value).report;
  const bool is_free = successor != raft::NodeId{} && !(report && report->is_stalled);
  const raft::Index needed_index = replays ? raft_.commit_index() : applied_.index();
  if (is_stalled && is_free && report && report->applied_index >= needed_index)
    stuck_ms_ += kTickMs;
  const std::uint64_t max_stuck_ms = replays ? 2 * Pace::kMaxBacklogMs : kRequestTimeoutMs;
  const bool hangs =
      stuck_ms_ >= (is_saving_ ? std::max(kMinHungSaveMs, 3 * longest_save_ms_) : max_stuck_ms);
  if (!is_free || raft_.transferring() || !(hangs || raft_.disk_is_slow())) return;
  environment_.log("hands the lead to member " + std::to_string(successor.value) +
                   ", because its " +
                   (hangs ? "state machine hangs or is far behind" : "disk is slow"));
  stuck_ms_ = 0;
  raft_.transfer_leadership(now(), successor);
}

inline void Driver::transfer_leadership(MemberId to, OnReply done) {
  if (stop_reason_) return done(failure(Kind::kStopped, *stop_reason_));
  if (!raft_.is_leader()) return done(failure(Kind::kNotLeader, "this member does not lead"));
  if (to == raft_.id().value) return done(Reply(""));
  if (leader_change_) return done(failure(Kind::kBusy, "another transfer is in progress"));
  const raft::NodeId target = to == 0 ? peers_.best_successor_of(raft_) : raft::NodeId{to};
  if (!raft_.configuration().is_voter(target))
    return done(
        failure(Kind::kRefused, to == 0 ? "no other voter can lead" : "that member is no voter"));
  if (const std::string problem = status().followers[target.value].problem;
      to != 0 && !problem.empty())
    return done(
        failure(Kind::kRefused, "member " + std::to_string(to) + " can't lead: " + problem));
  // The started commands get their replies first, unless that would take long.
  raft_.transfer_leadership(now(), target, !pace_.is_stalled(now()));
  leader_change_ = {to, std::move(done), now() + kRequestTimeoutMs};
}

inline std::optional<Reply> Driver::continue_leader_change() const {
  const MemberId leader = raft_.leader().value;
  if (leader != 0 && !raft_.is_leader()) {
    if (leader_change_->to == 0 || leader_change_->to == leader) return Reply("");
    return failure(Kind::kNotLeader, "another member has won the election", true);
  }
  if (now() < leader_change_->deadline_ms && (leader == 0 || raft_.transferring()))
    return std::nullopt;
  return failure(Kind::kTimeout, "no other member has taken the lead in time", true);
}

// ---- Snapshots (§7) -----------------------------------------------------------------------------

// The log may grow as large as the last snapshot, so that the cost of snapshots follows that of the log
// (thesis 5.1.2).
inline std::size_t Driver::log_bytes_per_snapshot() const {
  return std::max(environment_.min_log_bytes_per_snapshot,
                  stored_.snapshot.state ? stored_.snapshot.state->size() : 0);
}

// Call this while no entries are being applied, so that the state belongs to `applied_`.
inline void Driver::save_if_due() {
  if (bytes_since_snapshot_ <= log_bytes_per_snapshot() || raft_.is_installing() || stop_reason_)
    return;
  is_saving_ = true;
  const auto state = std::make_shared<std::string>();
  run_on_machine([this, state] { *state = environment_.machine.save(); },
                 [this, state, began_at_ms = now()]() -> std::size_t {
                   is_saving_ = false;
                   longest_save_ms_ = std::max(longest_save_ms_, now() - began_at_ms);
                   compact(state);
                   return 0;
                 });
}

// Replaces the applied part of the log with `state`. A leader keeps entries in memory for a follower
// that is far behind, because that follower would otherwise need one snapshot after the other.
inline void Driver::compact(raft::Payload state) {
  raft_.expect_busy_disk(state->size());
  stored_.snapshot = {applied_.position, applied_.addresses, std::move(state)};
  const auto first_kept =
      std::ranges::upper_bound(stored_.entries, applied_.index(), {}, &raft::Entry::index);
  compacted_entries_.insert(compacted_entries_.end(), stored_.entries.begin(), first_kept);
  stored_.entries.erase(stored_.entries.begin(), first_kept);
  const raft::Index oldest_needed =
      raft_.is_leader() ? raft_.compactable_index() : applied_.index();
  std::size_t bytes = 0;
  for (const raft::Entry& entry : compacted_entries_) bytes += entry.size_bytes();
  for (; compacted_entries_.size() > 1 &&
         (compacted_entries_.front().index < oldest_needed || bytes > 7 * log_bytes_per_snapshot());
       compacted_entries_.pop_front())
    bytes -= compacted_entries_.front().size_bytes();
  raft_.compacted(compacted_entries_.front().index + 1);
  bytes_since_snapshot_ = 0;
  has_new_snapshot_ = true;
}

inline void Driver::take(raft::NodeId from, const Piece& piece) {
  const std::optional<Snapshot> snapshot = transfers_.take(now(), from, piece);
  if (!snapshot) return;
  handle_ready();
  if (raft_.begin_install(now(), snapshot->position)) install(*snapshot);
}

// Loads a snapshot of the leader. write_to_disk() then stores it, and tells Raft.
inline void Driver::install(const Snapshot& snapshot) {
  environment_.log("installs a snapshot up to entry " + std::to_string(snapshot.index().value));
  run_on_machine(
      [this, snapshot] { environment_.machine.load(*snapshot.state); },
      [this, snapshot]() -> std::size_t {
        applied_ = {snapshot.position, snapshot.addresses, nullptr};
        identity_.learn(address_of(Identity::kKey), true);
        stored_.entries.clear();
        compacted_entries_ = {
            {snapshot.position.last_included_term, snapshot.index(), {}, nullptr}};
        compact(snapshot.state);
        while (!open_.proposals.empty())  // the snapshot does not say which of them it contains
          open_.take_proposal().done(
              failure(Kind::kNotLeader, "this member no longer leads", true));
        return 0;
      });
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_DRIVER_HPP
