// seshat/cluster/forwarding.hpp - a follower sends client requests to the leader.
//
//   the follower                           the peer channel                   the leader
//   propose(operation) ── ForwardedRequest{id, operation} ──> stamps and proposes, waits until applied
//   waiter.done(outcome) <── ForwardedReply{id, outcome} ────┘
//
//   read(): all reads of one loop iteration in one request
//        ──────────────── ForwardedRequest{id, after_id} ──> waits until it may read (ReadIndex)
//   applied up to there? waiter.readable() <── ForwardedReply{id, index, its clock} ──┘
//
//   ask_leader(): a read of a node that has no replica
//        ──────────────── ForwardedRequest{id, question} ──> waits until it may read, and executes it
//   waiter.done(outcome) <── ForwardedReply{id, outcome} ────┘
//
// Guarantees: Requests of one node arrive in order or are lost, and are never sent twice. A leader
// accepts only requests that were sent to it in its current term. A write that was sent but not
// answered may have been applied: kUnknown or kTimeout. A write that was refused or never sent was
// not applied. A read sees the earlier writes of its connection, answered or not.
// Bounds:     at most kMaxWaiting own requests with kMaxWaitingSizeBytes of operations, and
//             kMaxWaiting requests from each other node. Further ones are refused with kBusy. To
//             avoid that, the owner delays writes while is_full().
// Threads:    the loop.
// Needs:      cluster/replica.hpp, format/records.hpp. The owner sends the messages (Host).
#ifndef SESHAT_CLUSTER_FORWARDING_HPP
#define SESHAT_CLUSTER_FORWARDING_HPP

#include <algorithm>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

class Forwarding {
 public:
  static constexpr std::size_t kMaxWaiting = 65536;
  static constexpr std::size_t kMaxWaitingSizeBytes = 64U << 20;
  static constexpr std::size_t kSlowBytesPerMs = 4'000;  // large requests get a longer timeout
  // A node that loses leadership still answers earlier requests. This is how long a follower waits
  // for these answers after it has learned of a new leader.
  static constexpr std::uint64_t kOldLeaderTimeoutMs = 500;

  enum class Sent : std::uint8_t { kYes, kNo, kTooLarge };

  // The node that owns this object.
  class Host {
   public:
    virtual Sent send_forwarded(NodeId to, Forwarded forwarded) = 0;
    // Proposes an operation if a client of this node could propose it. 0: it was refused, and
    // waiter.failed() was called.
    virtual Index propose_forwarded(GroupId group, const std::string& operation,
                                    Waiter& waiter) = 0;
    // False: this node is stopping.
    [[nodiscard]] virtual bool serves_forwarded() const = 0;
    // The time with which this node stamps entries as the leader of the group.
    [[nodiscard]] virtual std::uint64_t leader_time_ms(GroupId group) const = 0;
    // For a group of which this node has no replica; nullopt: it has one.
    [[nodiscard]] virtual std::optional<Leadership> remote_leader(GroupId /*group*/) const {
      return std::nullopt;
    }
    // See ask_leader() and ask_node(). The answer is Outcome::reply.
    virtual void answer_question(GroupId /*group*/, const std::string& /*question*/,
                                 Waiter& waiter) {
      waiter.failed(Refusal::kNotLeader);
    }

   protected:
    ~Host() = default;
  };

  // `timeout_ms`: how long to wait for an answer. `first_id`: a random number, so that this process
  // does not reuse the ids of an earlier one. `listener`: null: none.
  Forwarding(std::map<GroupId, Replica*> replicas, const Clock& clock, std::uint64_t timeout_ms,
             std::uint64_t first_id, Host& host, RaftListener* listener = nullptr)
      : replicas_(std::move(replicas)),
        clock_(clock),
        timeout_ms_(timeout_ms),
        last_id_(first_id),
        host_(host),
        listener_(listener) {}
  Forwarding(const Forwarding&) = delete;
  Forwarding& operator=(const Forwarding&) = delete;

  // ---- on the follower
  // Returns an id, for reads that must see this write. 0: it was refused, and waiter.failed() was
  // called.
  std::uint64_t propose(GroupId group, std::string operation, Waiter& waiter);
  // Calls waiter.readable() when this node's own state is new enough for a linearizable read.
  void read(GroupId group, std::uint64_t after_id, Waiter& waiter) {
    const bool waits = is_under_way(after_id);
    ReadBatch& batch = batches_[{group, waits}];
    if (waits) batch.after_id = std::max(batch.after_id, after_id);
    batch.readers.push_back(&waiter);
  }
  // The leader answers when its state is new enough for a linearizable read. A question changes
  // nothing, so it is refused as a read is.
  void ask_leader(GroupId group, std::uint64_t after_id, std::string question, Waiter& waiter) {
    const Leadership to = leadership(group);
    if (to.leader == NodeId{}) return waiter.failed(no_leader_refusal(group));
    ask(to.leader, {0, group, std::move(question), after_id, to.term}, timeout_ms_, waiter);
  }
  // Any node answers, at once.
  void ask_node(NodeId node, std::string question, std::uint64_t timeout_ms, Waiter& waiter) {
    ask(node, {0, kSystemGroup, std::move(question), 0, Term{}}, timeout_ms, waiter);
  }
  // The latest time of the current leader's clock that this node has received; 0: none.
  [[nodiscard]] std::uint64_t heard_time_ms(GroupId group) const {
    const auto heard = heard_time_ms_.find(group);
    return heard == heard_time_ms_.end() ? 0 : heard->second;
  }
  // Whether a write with this id or an earlier one has not been answered yet.
  [[nodiscard]] bool is_under_way(std::uint64_t up_to_id) const {
    return !writes_.empty() && *writes_.begin() <= up_to_id;
  }
  // The highest index of an answered write. This node's state includes these writes when it has
  // applied this index.
  [[nodiscard]] Index answered_index(GroupId group) const {
    const auto answered = answered_index_.find(group);
    return answered == answered_index_.end() ? Index{} : answered->second;
  }
  // True: propose() would refuse with kBusy.
  [[nodiscard]] bool is_full() const {
    return sent_.size() >= kMaxWaiting || sent_size_bytes_ >= kMaxWaitingSizeBytes;
  }
  // Requests of this node without an answer.
  [[nodiscard]] std::size_t waiting() const { return sent_.size() + batches_.size(); }

  // ---- events
  void receive(NodeId from, const ForwardedRequest& request);
  void receive(NodeId from, ForwardedReply reply) {
    const auto found = sent_.find(reply.id);
    if (found == sent_.end() || found->second.to != from) return;  // it has timed out
    auto request = take(found);
    finish(request.mapped(), reply);
  }
  // A stream to or from the peer broke, so that requests and answers may be lost.
  void peer_down(NodeId peer) {
    fail_where([&](const SentRequest& request) { return request.to == peer; }, Refusal::kUnknown);
  }
  void leadership_changed(GroupId group);
  void tick();
  // Sends the reads of this iteration.
  void end_iteration() {
    for (auto& [of, batch] : std::exchange(batches_, {})) {
      send_reads(of.first, std::move(batch));
    }
  }
  // Call it when this node has failed or is stopping. Refuses all waiting requests.
  void abandon(Refusal of_unsent_reads = Refusal::kStorage) {
    fail_where([](const SentRequest&) { return true; }, Refusal::kUnknown);
    for (auto& [of, batch] : std::exchange(batches_, {})) {
      for (Waiter* reader : batch.readers) reader->failed(of_unsent_reads);
    }
  }

 private:
  struct SentRequest {
    NodeId to;
    GroupId group;
    Term term;
    std::uint64_t deadline_ms = 0;
    std::size_t size_bytes = 0;
    bool leader_is_gone = false;  // there is a new leader, so the deadline is shorter
    bool is_question = false;
    Waiter* writer = nullptr;        // of a write or a question
    std::vector<Waiter*> readers{};  // of a read
  };
  using SentMap = std::map<std::uint64_t, SentRequest>;
  // Reads of one group that leave in one request. Reads of connections with an unanswered write are
  // kept separately, because the leader must wait for that write first.
  struct ReadBatch {
    std::uint64_t after_id = 0;
    std::vector<Waiter*> readers;
  };
  // A request from another node. Deleted when it has been answered.
  struct Asked final : Waiter {
    Asked(Forwarding& owner, NodeId from, std::uint64_t id, GroupId group, bool is_read)
        : owner(owner), from(from), id(id), group(group), is_read(is_read) {}
    void done(const Outcome& outcome) override { owner.answer(*this, outcome); }
    void readable() override {
      question.empty() ? owner.answer_read(*this)
                       : owner.host_.answer_question(group, std::exchange(question, {}), *this);
    }
    void failed(Refusal refusal) override { owner.answer(*this, refusal); }
    [[nodiscard]] Traced traced() const override { return trace; }
    Forwarding& owner;
    NodeId from;
    std::uint64_t id;
    GroupId group;
    bool is_read;
    std::string question;
    Index index;   // of a write
    Traced trace;  // if the other node wants to know the steps
  };
  struct AskedKey {
    NodeId from;
    GroupId group;
    std::uint64_t id;
    friend auto operator<=>(const AskedKey&, const AskedKey&) = default;
  };
  using AskedMap = std::map<AskedKey, std::unique_ptr<Asked>>;

  [[nodiscard]] const raft::Raft& raft(GroupId group) const { return replicas_.at(group)->raft(); }
  [[nodiscard]] Leadership leadership(GroupId group) const {
    const auto remote = group < kFirstOfManyShards ? std::nullopt : host_.remote_leader(group);
    return remote ? *remote : replicas_.at(group)->leadership();
  }
  [[nodiscard]] bool has_listener() const {
    return listener_ != nullptr && listener_->is_listening;
  }
  // Call it only if has_listener(). `steps`: of the leader.
  void report(RequestEvent::Kind kind, GroupId group, const Waiter& waiter,
              const std::vector<TraceStep>* steps = nullptr) const {
    listener_->on_request({kind, waiter.traced().id, group, 0, steps});
  }
  void report_answer(const SentRequest& request, const ForwardedReply& reply) const {
    using Kind = RequestEvent::Kind;
    for (const Waiter* reader : request.readers) {
      report(Kind::kAnswered, request.group, *reader, &reply.steps);
    }
    if (request.writer == nullptr) return;
    report(Kind::kAnswered, request.group, *request.writer, &reply.steps);
    report(Kind::kReply, request.group, *request.writer);
  }
  // See ForwardedRequest::steps_from_us. The lowest value that one of the waiters needs.
  [[nodiscard]] std::uint32_t steps_from_us(const std::vector<Waiter*>& waiters) const {
    std::uint32_t least_us = 0;
    for (const Waiter* waiter : waiters) {
      const Traced traced = waiter->traced();
      if (traced) least_us = least_us == 0 ? traced.min_us : std::min(least_us, traced.min_us);
    }
    return least_us;
  }
  SentRequest& note_sent(std::uint64_t id, GroupId group, NodeId to) {
    SentRequest& sent = sent_[id];
    sent.to = to;
    sent.group = group;
    sent.term = leadership(group).term;
    sent.deadline_ms = clock_.now_ms() + timeout_ms_;
    return sent;
  }
  void send_reads(GroupId group, ReadBatch batch);
  void ask(NodeId to, ForwardedRequest request, std::uint64_t timeout_ms, Waiter& waiter);
  void finish(SentRequest& request, ForwardedReply& reply);
  static void fail(SentRequest& request, Refusal of_write, Refusal of_reads) {
    if (request.is_question && of_write != Refusal::kReplyTooLarge) of_write = of_reads;
    if (request.writer != nullptr) return request.writer->failed(of_write);
    for (Waiter* reader : request.readers) reader->failed(of_reads);
  }
  [[nodiscard]] Refusal no_leader_refusal(GroupId group) const {
    return leadership(group).lacks_quorum ? Refusal::kNoQuorum : Refusal::kNotLeader;
  }
  template <class Which>
  void fail_where(Which which, Refusal of_write);
  [[nodiscard]] SentMap::node_type take(SentMap::iterator at) {
    sent_size_bytes_ -= at->second.size_bytes;
    writes_.erase(at->first);
    return sent_.extract(at);
  }

  // The index of the last unanswered write of that node and group, up to this id; 0: none.
  [[nodiscard]] Index index_of(const AskedKey& up_to) const {
    auto behind = asked_writes_.upper_bound(up_to);
    if (behind == asked_writes_.begin()) return {};
    const auto& [key, asked] = *--behind;
    return key.from == up_to.from && key.group == up_to.group ? asked->index : Index{};
  }
  void refuse(NodeId to, std::uint64_t id, Refusal refusal) {
    ForwardedReply reply;
    reply.id = id;
    reply.refusal = static_cast<std::uint32_t>(refusal);
    (void)host_.send_forwarded(to, std::move(reply));
  }
  void answer(Asked& asked, const Outcome& outcome) {
    ForwardedReply reply;
    reply.index = asked.index;
    reply.outcome = static_cast<std::uint32_t>(outcome.kind);
    reply.integer = outcome.integer;
    reply.reply = outcome.reply;
    reply.was_slow = outcome.was_slow;
    send_answer(asked, std::move(reply));
  }
  void answer(Asked& asked, Refusal refusal) {
    ForwardedReply reply;
    reply.refusal = static_cast<std::uint32_t>(refusal);
    send_answer(asked, std::move(reply));
  }
  // The follower must apply this index before it serves the read, so it needs the commit index now.
  void answer_read(Asked& asked) {
    Replica& replica = *replicas_.at(asked.group);
    ForwardedReply reply;
    reply.index = replica.raft().last_applied();
    replica.send_commit_index(asked.from);
    reply.time_ms = host_.leader_time_ms(asked.group);
    send_answer(asked, std::move(reply));
  }
  // If the answer can't be sent, the request times out on the other node.
  void send_answer(Asked& asked, ForwardedReply reply) {
    const AskedKey key{asked.from, asked.group, asked.id};
    if (asked.trace) reply.steps = listener_->end_forwarded(asked.trace, asked.group, asked.index);
    (asked.is_read ? asked_reads_ : asked_writes_).erase(key);  // this deletes `asked`
    --asked_count_[key.from];
    reply.id = key.id;
    if (host_.send_forwarded(key.from, std::move(reply)) != Sent::kTooLarge) return;
    refuse(key.from, key.id, Refusal::kReplyTooLarge);
  }

  const std::map<GroupId, Replica*> replicas_;
  const Clock& clock_;
  const std::uint64_t timeout_ms_;
  std::uint64_t last_id_;
  Host& host_;
  RaftListener* const listener_;

  SentMap sent_;                    // by id, which is the order of sending
  std::set<std::uint64_t> writes_;  // ids of the writes in sent_
  std::size_t sent_size_bytes_ = 0;
  std::map<std::pair<GroupId, bool>, ReadBatch> batches_;  // bool: after an unanswered write
  std::map<GroupId, std::uint64_t> heard_time_ms_;
  std::map<GroupId, Index> answered_index_;

  AskedMap asked_writes_;
  AskedMap asked_reads_;
  std::map<NodeId, std::size_t> asked_count_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- The follower -------------------------------------------------------------------------------

inline std::uint64_t Forwarding::propose(GroupId group, std::string operation, Waiter& waiter) {
  const auto [to, term, lacks_quorum] = leadership(group);
  const std::size_t size_bytes = operation.size();
  const auto refuse = [&](Refusal refusal) {
    waiter.failed(refusal);
    return std::uint64_t{0};
  };
  if (to == NodeId{}) return refuse(no_leader_refusal(group));
  if (is_full()) return refuse(Refusal::kBusy);
  const std::uint64_t id = ++last_id_;
  ForwardedRequest request{id, group, std::move(operation), 0, term};
  if (has_listener()) request.steps_from_us = steps_from_us({&waiter});
  switch (host_.send_forwarded(to, std::move(request))) {
    case Sent::kNo:
      return refuse(Refusal::kNotLeader);
    case Sent::kTooLarge:
      return refuse(Refusal::kRequestTooLarge);
    case Sent::kYes:
      break;
  }
  if (has_listener()) report(RequestEvent::Kind::kForward, group, waiter);
  sent_size_bytes_ += size_bytes;
  writes_.insert(id);
  SentRequest& sent = note_sent(id, group, to);
  sent.size_bytes = size_bytes;
  sent.deadline_ms += size_bytes / kSlowBytesPerMs;  // for the network and two disks
  sent.writer = &waiter;
  return id;
}

inline void Forwarding::send_reads(GroupId group, ReadBatch batch) {
  const auto refuse = [&](Refusal refusal) {
    for (Waiter* reader : batch.readers) reader->failed(refusal);
  };
  if (raft(group).is_leader()) {  // it has become the leader
    for (Waiter* reader : batch.readers) replicas_.at(group)->read({}, *reader);
    return;
  }
  if (host_.remote_leader(group)) return refuse(Refusal::kNotLeader);  // its replica was moved
  const NodeId to = raft(group).leader();
  if (to == NodeId{}) return refuse(no_leader_refusal(group));
  if (sent_.size() >= kMaxWaiting) return refuse(Refusal::kBusy);
  const std::uint64_t id = ++last_id_;
  ForwardedRequest request{id, group, {}, batch.after_id, raft(group).current_term()};
  if (has_listener()) request.steps_from_us = steps_from_us(batch.readers);
  if (host_.send_forwarded(to, std::move(request)) != Sent::kYes) {
    return refuse(Refusal::kNotLeader);
  }
  if (has_listener()) {
    for (const Waiter* reader : batch.readers) {
      report(RequestEvent::Kind::kAskLeader, group, *reader);
    }
  }
  note_sent(id, group, to).readers = std::move(batch.readers);
}

inline void Forwarding::ask(NodeId to, ForwardedRequest request, std::uint64_t timeout_ms,
                            Waiter& waiter) {
  if (sent_.size() >= kMaxWaiting) return waiter.failed(Refusal::kBusy);
  request.id = ++last_id_;
  request.is_question = true;
  const SentRequest sent{.to = to,
                         .group = request.group,
                         .term = request.term,
                         .deadline_ms = clock_.now_ms() + timeout_ms,
                         .is_question = true,
                         .writer = &waiter};
  const Sent result = host_.send_forwarded(to, std::move(request));
  if (result == Sent::kTooLarge) return waiter.failed(Refusal::kRequestTooLarge);
  if (result == Sent::kNo) return waiter.failed(Refusal::kNotLeader);
  sent_.emplace(last_id_, sent);
}

inline void Forwarding::finish(SentRequest& request, ForwardedReply& reply) {
  if (has_listener()) report_answer(request, reply);
  if (reply.refusal != 0) {
    // A newer node may send a number that this version does not know.
    const bool is_known = reply.refusal <= static_cast<std::uint32_t>(Refusal::kRequestTooLarge);
    const Refusal refusal = is_known ? static_cast<Refusal>(reply.refusal) : Refusal::kUnknown;
    return fail(request, refusal, no_leader_refusal(request.group));
  }
  if (request.writer != nullptr) {
    if (reply.outcome > static_cast<std::uint32_t>(Outcome::Kind::kTooLarge)) {
      return request.writer->failed(Refusal::kUnknown);
    }
    Index& answered = answered_index_[request.group];
    answered = std::max(answered, reply.index);
    const auto kind = static_cast<Outcome::Kind>(reply.outcome);
    return request.writer->done({kind, reply.integer, std::move(reply.reply), reply.was_slow});
  }
  if (host_.remote_leader(request.group))
    return fail(request, Refusal::kUnknown, Refusal::kNotLeader);
  if (request.term == raft(request.group).current_term()) {
    std::uint64_t& heard_ms = heard_time_ms_[request.group];
    heard_ms = std::max(heard_ms, reply.time_ms);
  }
  for (Waiter* reader : request.readers) replicas_.at(request.group)->read_at(reply.index, *reader);
}

// An unanswered read has changed nothing, so it is refused with another reason than a write. A
// waiter may send new requests from failed(); they have higher ids, and this loop does not reach
// them.
template <class Which>
void Forwarding::fail_where(Which which, Refusal of_write) {
  const std::uint64_t last = last_id_;
  for (auto at = sent_.begin(); at != sent_.end() && at->first <= last;) {
    const std::uint64_t id = at->first;
    if (which(at->second)) {
      auto request = take(at);
      const bool too_late = of_write == Refusal::kTimeout;
      fail(request.mapped(), of_write,
           too_late ? Refusal::kTimeout : no_leader_refusal(request.mapped().group));
    }
    at = sent_.upper_bound(id);
  }
}

// The time that was received is from the clock of the old leader. During an election, requests
// stay: the old leader may be elected again.
inline void Forwarding::leadership_changed(GroupId group) {
  if (!replicas_.contains(group)) return;
  heard_time_ms_.erase(group);
  const auto [leader, term, lacks_quorum] = leadership(group);
  if (leader == NodeId{}) return;
  const std::uint64_t deadline_ms = clock_.now_ms() + kOldLeaderTimeoutMs;
  for (auto& [id, request] : sent_) {
    const bool is_awaited = request.to == leader && request.term == term;
    if (request.group != group || is_awaited || request.leader_is_gone) continue;
    request.leader_is_gone = true;
    request.deadline_ms = std::min(request.deadline_ms, deadline_ms);
  }
}

inline void Forwarding::tick() {
  const std::uint64_t now_ms = clock_.now_ms();
  const auto over = [&](bool leader_is_gone) {
    return [now_ms, leader_is_gone](const SentRequest& request) {
      return request.leader_is_gone == leader_is_gone && request.deadline_ms <= now_ms;
    };
  };
  fail_where(over(true), Refusal::kUnknown);
  fail_where(over(false), Refusal::kTimeout);
}

// ---- The leader ---------------------------------------------------------------------------------

inline void Forwarding::receive(NodeId from, const ForwardedRequest& request) {
  const AskedKey key{from, request.group, request.id};
  const bool is_read = request.operation.empty() || request.is_question;
  const bool is_for_any_node = request.is_question && request.group == kSystemGroup;
  AskedMap& all = is_read ? asked_reads_ : asked_writes_;
  const bool is_in_term =
      replicas_.contains(request.group) && request.term == raft(request.group).current_term();
  const bool served =
      (is_in_term || is_for_any_node) && host_.serves_forwarded() && !all.contains(key);
  if (!served) return refuse(from, request.id, Refusal::kNotLeader);
  std::size_t& count = asked_count_[from];
  if (count >= kMaxWaiting) return refuse(from, request.id, Refusal::kBusy);
  ++count;
  Asked& asked =
      *(all[key] = std::make_unique<Asked>(*this, from, request.id, request.group, is_read));
  if (request.steps_from_us != 0 && listener_ != nullptr) {
    asked.trace = listener_->begin_forwarded(request.steps_from_us);
  }
  if (!is_read) {
    const Index index = host_.propose_forwarded(request.group, request.operation, asked);
    const auto waits = asked_writes_.find(key);  // not found if it was answered
    if (waits != asked_writes_.end()) waits->second->index = index;
    return;
  }
  asked.question = request.operation;
  if (is_for_any_node) return host_.answer_question(kSystemGroup, request.operation, asked);
  Replica& replica = *replicas_.at(request.group);
  const Index after =
      request.after_id == 0 ? Index{} : index_of({from, request.group, request.after_id});
  if (replica.readable(after)) return asked.readable();
  replica.read(after, asked);
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_FORWARDING_HPP
