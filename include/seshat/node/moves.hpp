// SPDX-License-Identifier: Apache-2.0
// seshat/node/moves.hpp - the parts that one node has in a move of keys.
//
//   the sender that the map names     MoveSender (node/move_sender.hpp): copies the keys
//   the leader of the system group    MoveFinisher: tells both shards the decision
//   the leader of the losing shard    MovePurger: deletes its rows
//
// Threads: the loop.
#ifndef SESHAT_NODE_MOVES_HPP
#define SESHAT_NODE_MOVES_HPP

#include <map>
#include <memory>

#include "seshat/node/move_sender.hpp"

namespace seshat {

// Repeats kFinish until the shard has no rows left to purge.
class MoveFinisher final : public MoveTask {
 public:
  MoveFinisher(const Environment& environment, const ShardMap& map)
      : MoveTask(environment, map.move->number),
        step_{.kind = Kind::kFinish,
              .layout = map.layout,
              .has_moved = map.move->decision == Move::Decision::kMoved},
        shards_{map.move->from, map.move->to} {
    if (step_.has_moved) std::swap(shards_[0], shards_[1]);
  }

  [[nodiscard]] bool is_done() const { return shards_.empty(); }

 private:
  void advance() override { is_done() ? stop() : send(shards_.front(), step_); }
  bool on_outcome(GroupId /*shard*/, const Outcome* outcome) override {
    MoveStep reply;
    if (outcome == nullptr || outcome->integer != 0 ||
        !protobuf::decode<proto::MoveStep>(outcome->reply, reply))
      return false;
    step_.counts = reply.counts;
    shards_.pop_front();
    return true;
  }

  MoveStep step_;
  std::deque<GroupId> shards_;  // first the one that serves the keys
};

// A key is deleted after its pages, so that the next leader finds what is left.
class MovePurger final : public MoveTask {
 public:
  MovePurger(const Environment& environment, const Shard& shard, const Ownership& ownership)
      : MoveTask(environment, ownership.move), shard_(shard.id()), scanner_(ownership.keys) {}

 private:
  static constexpr std::size_t kWindowPieces = 8;

  void advance() override {
    if (!rows_.empty()) return send(shard_, {.kind = Kind::kPurge, .rows = piece_of(rows_)});
    if (is_unreadable_) return stop();
    if (scanner_.was_flushed() || (scanner_.has_all_values() && scanner_.has_all_pages()))
      return send(shard_, {.kind = Kind::kPurged});
    if (must_rest()) return;
    read(shard_, scanner_.read_at() == Index{} ? DiskRead::kScan : DiskRead::kLive,
         [this](const OrderedMap& map) { return read_window(map); });
  }
  bool on_outcome(GroupId /*shard*/, const Outcome* outcome) override {
    if (outcome != nullptr && outcome->kind != Outcome::Kind::kOk) stop();
    return outcome != nullptr;
  }
  [[nodiscard]] bool read_window(const OrderedMap& map) {
    MovedRows found;
    if (!scanner_.read(map, kWindowPieces * node_.move_piece_bytes, found)) return false;
    for (MovedRow& row : found) {
      StoredValue value;
      const bool is_key =
          place_of_row(row.key) && decoded_value(*row.value, value) == Lookup::kFound;
      if (is_key && due_ms(value) != 0)
        expiry_key(due_ms(value), row.key, rows_.emplace_back().key);
      (is_key ? keys_ : rows_).push_back({std::move(row.key)});
    }
    if (!scanner_.has_all_pages()) return true;
    for (MovedRow& row : std::exchange(keys_, {})) rows_.push_back(std::move(row));
    return true;
  }

  const GroupId shard_;
  RowScanner scanner_;
  MovedRows rows_;  // to be deleted
  MovedRows keys_;  // after their pages
};

class Moves {
 public:
  // `token`: a random number.
  Moves(NodeParts& node, ClientStore& store, std::uint64_t token)
      : node_(node), environment_{store, node, waiters_}, token_(token) {}

  [[nodiscard]] bool is_idle() const {
    return !sender_ && !finisher_ && purgers_.empty() && !is_moving(map());
  }
  [[nodiscard]] std::optional<MoveReport> report() const {
    return sender_ ? std::optional(sender_->report()) : std::nullopt;
  }

  void tick() {
    if (sender_) sender_->check_progress();
    for (const Shard* shard : node_.groups.shards()) {
      const Ownership& own = *shard->guard().current()->ownership;
      const bool purges = own.role == Ownership::Role::kPurging && shard->raft().is_leader();
      if (!purges && purgers_.empty()) continue;
      keep(purgers_[shard->id()], purges ? own.move : 0, *shard, own);
      if (!purges) purgers_.erase(shard->id());
    }
  }
  // Call it in each iteration of the loop, unless is_idle(). True: other nodes need report() now.
  [[nodiscard]] bool update() {
    const Move& move = map().move ? *map().move : shared_default<Move>();
    const bool is_open = move.decision == Move::Decision::kNone;
    const std::uint64_t sent = is_open && move.sender == node_.cluster.id() ? move.number : 0;
    if (sender_ && sender_->move() != sent) sender_->source().recorder().record(0);
    keep(sender_, sent, move, token_);
    const bool leads = node_.cluster.raft().is_leader();
    keep(finisher_, !is_open && leads ? move.number : 0, map());
    if (leads && std::exchange(epoch_, map().epoch) != map().epoch) announce(move);
    if (finisher_ && finisher_->is_done()) node_.cluster.placement().note_finished(move.number);
    for (const auto& [shard, purger] : purgers_) purger->run();
    if (!sender_) return false;
    const MoveReport& report = sender_->report();
    node_.cluster.placement().note_report(report);
    if (report.state == MoveReport::State::kCopying || std::exchange(reported_, sent) == sent)
      return false;
    if (!report.problem.empty())
      node_.logger.warn("a move will be repeated", {{"move", sent}, {"reason", report.problem}});
    return true;
  }

 private:
  [[nodiscard]] const ShardMap& map() const { return node_.cluster.routing().map(); }
  // Makes `task` that of this move, and runs it. 0: none.
  template <class Task, class... Arguments>
  void keep(std::shared_ptr<Task>& task, std::uint64_t move, const Arguments&... arguments) {
    if (task && task->move() != move) std::exchange(task, nullptr)->stop();
    if (!task && move != 0) task = std::make_shared<Task>(environment_, arguments...);
    if (task) task->run();
  }
  // Clients of other nodes wait until these have the new map.
  void announce(const Move& move) {
    for (const raft::PeerStatus& peer : node_.cluster.raft().peers())
      node_.cluster.replica().send_commit_index(peer.id);
    if (move.decision == Move::Decision::kNone) return;
    node_.logger.info(
        move.decision == Move::Decision::kMoved ? "keys have moved" : "a move was cancelled",
        {{"move", move.number}, {"keys", move.keys.text()}, {"from", move.from}, {"to", move.to}});
  }

  NodeParts& node_;
  CallbackWaiters waiters_;
  const MoveTask::Environment environment_;
  const std::uint64_t token_;
  std::shared_ptr<MoveSender> sender_;
  std::shared_ptr<MoveFinisher> finisher_;
  std::map<GroupId, std::shared_ptr<MovePurger>> purgers_;
  std::uint64_t epoch_ = 0;
  std::uint64_t reported_ = 0;  // the last move whose end was reported
};

}  // namespace seshat

#endif  // SESHAT_NODE_MOVES_HPP
