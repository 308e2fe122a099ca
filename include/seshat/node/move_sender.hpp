// SPDX-License-Identifier: Apache-2.0
// seshat/node/move_sender.hpp - copies the keys of one move from their shard to the target, while clients use them.
//
//   1. copy a window of rows, then the rows that have changed; repeat until all are copied
//   2. close the keys in the source: their requests wait
//   3. copy the last changes, and complete the target
//   4. report that; the map decides (cluster/move_plans.hpp)
//
// Everything goes through the logs of both shards (kv/shards/move_steps.hpp). If writes outrun the
// copy, the keys are closed until it has caught up.
//
// The sender is a node with a replica of the source. Only its memory has the changes, so the move
// fails if it restarts or gets a snapshot. Elections do not matter.
//
// Memory:  a window, and the changes: see ChangeRecorder.
// Threads: the loop. The store's threads use the scanners while a task is busy.
#ifndef SESHAT_NODE_MOVE_SENDER_HPP
#define SESHAT_NODE_MOVE_SENDER_HPP

#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/kv/shards/moved_rows.hpp"
#include "seshat/node/client_store.hpp"

namespace seshat {

// Work that proposes one step at a time. It ends when its owner drops it.
class MoveTask : public std::enable_shared_from_this<MoveTask> {
 public:
  struct Environment {
    ClientStore& store;
    const NodeParts& node;
    CallbackWaiters& waiters;
  };

  MoveTask(const Environment& environment, std::uint64_t move)
      : store_(environment.store),
        node_(environment.node),
        waiters_(environment.waiters),
        move_(move) {}
  MoveTask(const MoveTask&) = delete;
  MoveTask& operator=(const MoveTask&) = delete;
  virtual ~MoveTask() = default;

  [[nodiscard]] std::uint64_t move() const { return move_; }
  void stop() { has_ended_ = true; }
  // Call it often.
  void run() {
    if (is_busy_ || has_ended_ || now_ms() < not_before_ms_) return;
    step_.empty() ? advance() : propose();
  }

 protected:
  using Kind = MoveStep::Kind;

  virtual void advance() = 0;
  // False: repeat the step a little later. Null: it was refused, or its outcome is unknown.
  virtual bool on_outcome(GroupId shard, const Outcome* outcome) = 0;

  [[nodiscard]] std::uint64_t now_ms() const { return node_.clock.now_ms(); }
  void rest_ms(std::uint64_t ms) { not_before_ms_ = now_ms() + ms; }
  void send(GroupId shard, MoveStep step) {
    step.move = move_;
    shard_ = shard;
    closes_ = step.kind == Kind::kClose;
    step_ = protobuf::encode<proto::MoveStep>(step);
    propose();
  }
  // Takes as many rows as fit into one entry.
  [[nodiscard]] std::string piece_of(MovedRows& rows) const {
    std::string piece;
    for (; !rows.empty() &&
           (piece.empty() || piece.size() + rows.front().size_bytes() <= node_.move_piece_bytes);
         rows.pop_front())
      rows.front().append_to(piece);
    return piece;
  }
  // `work` runs on another thread, and returns whether it could read.
  void read(GroupId shard, DiskRead how, std::function<bool(const OrderedMap&)> work) {
    is_busy_ = true;
    store_.read_from_disk(
        shard, how, [self = shared_from_this(), work = std::move(work)](const OrderedMap& map) {
          self->store_.post([self, ok = work(map)] {
            self->is_unreadable_ = !ok;
            self->is_busy_ = false;
            self->run();
          });
        });
  }
  // Call it before each window. For every 100 requests a second that this node sees, a task rests as
  // long as it has worked.
  [[nodiscard]] bool must_rest() {
    constexpr std::uint64_t kMaxRestFactor = 7;
    constexpr std::uint64_t kMaxRestMs = 700;
    if (working_since_ms_) {
      std::uint64_t count = store_.reads();
      for (const Shard* shard : node_.groups.shards()) count += shard->raft().last_applied().value;
      const std::uint64_t requests = count - std::min(count, std::exchange(counted_, count));
      const std::uint64_t passed_ms = now_ms() + 1 - counted_at_ms_;
      counted_at_ms_ = now_ms();
      const std::uint64_t factor = std::min(10 * requests / passed_ms, kMaxRestFactor);
      rests_until_ms_ = now_ms() + std::min(factor * (now_ms() - *working_since_ms_), kMaxRestMs);
      working_since_ms_.reset();
    }
    if (now_ms() >= rests_until_ms_) working_since_ms_ = now_ms();
    return !working_since_ms_;
  }

  ClientStore& store_;
  const NodeParts& node_;
  CallbackWaiters& waiters_;
  bool is_unreadable_ = false;

 private:
  void propose() {
    constexpr std::uint64_t kRepeatMs = 50;
    ++counted_;
    is_busy_ = true;
    Waiter& waiter = waiters_.add([self = shared_from_this()](const Outcome* outcome) {
      self->is_busy_ = false;
      if (self->has_ended_) return;
      if (self->on_outcome(self->shard_, outcome)) {
        self->step_.clear();
      } else {
        self->rest_ms(kRepeatMs);
      }
      self->run();
    });
    (void)store_.propose(
        shard_, {.type = OperationType::kMoveStep, .arguments = {step_}, .awaits_locks = closes_},
        waiter);
  }

  const std::uint64_t move_;
  GroupId shard_;
  std::string step_;  // that is not done yet
  bool closes_ = false;
  bool is_busy_ = false;
  bool has_ended_ = false;
  std::uint64_t not_before_ms_ = 0;
  std::optional<std::uint64_t> working_since_ms_;
  std::uint64_t rests_until_ms_ = 0;
  std::uint64_t counted_ = 0;  // reads and entries, with its own steps
  std::uint64_t counted_at_ms_ = 0;
};

class MoveSender final : public MoveTask {
 public:
  // For the move of the present map. `token`: a random number of this process.
  MoveSender(const Environment& environment, const Move& move, std::uint64_t token)
      : MoveTask(environment, move.number),
        plan_(move),
        token_(token),
        source_(node_.groups[move.from]),
        is_new_shard_(move.to != kFirstDataGroup && !store_.routing().find(move.to)->has_keys()) {
    source_.recorder().record(move.number);
  }

  [[nodiscard]] const MoveReport& report() const { return report_; }
  [[nodiscard]] Shard& source() const { return source_; }
  // Call it every tick. Clients must not wait long for a target that is in trouble.
  void check_progress() {
    constexpr std::uint64_t kMaxClosedMs = 2'000;
    const Ownership& own = *source_.guard().current()->ownership;
    if (own.move == move() && own.token != token_) return fail("its sender has restarted");
    if (is_closed_ && now_ms() - progress_at_ms_ > kMaxClosedMs && own.is_closed)
      fail("the target did not answer in time");
  }

 private:
  static constexpr std::size_t kWindowPieces = 4;
  static constexpr std::size_t kMaxBacklogPieces = 8;
  static constexpr int kMaxLastRounds = 8;

  void advance() override {
    if (const std::string_view why = why_failed(); !why.empty()) return fail(why);
    if (sequences_[plan_.to] == 0)
      return send_next(plan_.to, {.kind = Kind::kReceive,
                                  .keys = plan_.keys,
                                  .target = plan_.to,
                                  .is_new_shard = is_new_shard_});
    if (sequences_[plan_.from] == 0)
      return send_next(
          plan_.from,
          {.kind = Kind::kSend, .keys = plan_.keys, .layout = store_.routing().map().rules_since});
    if (is_completing_) return end(MoveReport::State::kComplete, {});
    if (!has_caught_up()) return;
    if (!is_closed_ && store_.disk_is_full(plan_.to))
      return void(report_.problem = "the disks of the target are full");
    const std::size_t backlog = source_.recorder().size_bytes() / node_.move_piece_bytes;
    if (!is_closed_ && backlog >= kMaxBacklogPieces) return set_closed(true);
    if (rows_.empty() && !has_changes_) take_changes();
    if (!rows_.empty()) return send_next(plan_.to, {.kind = Kind::kRows, .rows = piece_of(rows_)});
    if (!code_.has_all()) return read_code();
    if (!scanner_.has_all_values() || !scanner_.has_all_pages()) {
      if (is_closed_) return set_closed(false);
      if (!must_rest()) return read_window();
      has_changes_ = backlog == 0;
    } else if (is_closed_) {
      is_completing_ = true;
      send_next(plan_.to, {.kind = Kind::kComplete, .time_ms = source_.state_time_ms()});
    } else if (backlog != 0 && ++last_rounds_ < kMaxLastRounds) {
      has_changes_ = false;
      advance();
    } else if (node_.placement().leader(kSystemGroup) != NodeId{}) {
      set_closed(true);
    }
  }
  [[nodiscard]] std::string_view why_failed() const {
    if (!node_.has_replica(plan_.from)) return "its sender has lost its replica";
    if (!source_.recorder().is_recording(move())) return "its sender has missed changes";
    if (scanner_.was_flushed()) return "a database was emptied";
    return is_unreadable_ ? "its sender can't read the keys" : "";
  }
  // Whether the recorder has all changes up to the last step of the source, and the last window.
  [[nodiscard]] bool has_caught_up() const {
    const Ownership& own = *source_.guard().current()->ownership;
    return own.move == move() && own.sequence == sequences_.at(plan_.from) &&
           source_.raft().last_applied() >= scanner_.read_at();
  }

  void send_next(GroupId shard, MoveStep step) {
    step.token = token_;
    step.sequence = ++sequences_[shard];
    report_.sent_bytes += step.rows.size();
    progress_at_ms_ = now_ms();
    send(shard, std::move(step));
  }
  bool on_outcome(GroupId shard, const Outcome* outcome) override {
    report_.problem.clear();
    if (outcome == nullptr || outcome->kind == Outcome::Kind::kRetry) {
      const char* why = sequences_[shard] == 1
                            ? " is busy with `seshat import --follow`, or deletes old keys"
                            : " has locked keys";
      report_.problem =
          "shard " + std::to_string(shard.value) + (outcome == nullptr ? " does not answer" : why);
      return false;
    }
    progress_at_ms_ = now_ms();
    if (outcome->kind != Outcome::Kind::kOk)
      fail("a database was emptied, or its sender has restarted");
    // A follower would learn of the commit only with the next heartbeat.
    if (shard == plan_.from && !source_.raft().is_leader())
      store_.catch_up(shard, waiters_.add([](const Outcome*) {}));
    return true;
  }
  void set_closed(bool is_closed) {
    is_closed_ = is_closed;
    if (is_closed) has_changes_ = false;
    if (is_closed) code_.begin_pass();
    send_next(plan_.from, {.kind = is_closed ? Kind::kClose : Kind::kReopen, .keys = plan_.keys});
  }

  // A window is newer than all changes that were sent, and the next changes are at least as new.
  void read_window() {
    report_.percent = scanner_.percent();
    has_changes_ = false;
    read(plan_.from, DiskRead::kFrozen, [this](const OrderedMap& map) {
      return scanner_.read(map, kWindowPieces * node_.move_piece_bytes, rows_) &&
             scanner_.read_garbage(map, rows_, garbage_);
    });
  }
  // A sweep follows the pages that the target has. So garbage comes after their last changes.
  void take_changes() {
    has_changes_ = true;
    ChangeRecorder::Changes changes = source_.recorder().take();
    for (auto& [key, row] : changes.rows) rows_.push_back(std::move(row));
    for (MovedRow& row : std::exchange(garbage_, {})) rows_.push_back(std::move(row));
    if (std::exchange(knows_all_collections_, scanner_.has_all_values())) return;
    for (const std::string& collection : changes.renamed) scanner_.add_renamed(collection);
  }
  void read_code() {
    read(plan_.from, DiskRead::kBrief, [this](const OrderedMap& map) {
      return code_.read(map, kWindowPieces * node_.move_piece_bytes, rows_);
    });
  }

  void fail(std::string_view why) {
    end(MoveReport::State::kFailed, "this attempt has failed, because " + std::string(why));
  }
  void end(MoveReport::State state, std::string problem) {
    if (report_.state != MoveReport::State::kCopying) return;
    report_.state = state;
    report_.problem = std::move(problem);
    stop();
  }

  const Move plan_;
  const std::uint64_t token_;
  Shard& source_;
  const bool is_new_shard_;
  RowScanner scanner_{plan_.keys};
  CodeScanner code_{is_new_shard_};
  MovedRows rows_;  // to be sent
  MovedRows garbage_;
  std::map<GroupId, std::uint64_t> sequences_;
  MoveReport report_{plan_.number};
  std::uint64_t progress_at_ms_ = 0;
  int last_rounds_ = 0;
  bool has_changes_ = false;  // up to the last window, or to kClose
  bool knows_all_collections_ = false;
  bool is_closed_ = false;
  bool is_completing_ = false;
};

}  // namespace seshat

#endif  // SESHAT_NODE_MOVE_SENDER_HPP
