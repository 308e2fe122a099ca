// Snapshot transfers between processes, like peer/snapshot_sender.hpp and snapshot_receiver.hpp.
//
//   sender    SnapshotOffer ──> rows ──> rows ──> ... ──> last rows ──> (installed) ──> done(index)
//                  │  ^          │ ^                          │                ^
//   receiver   on_snapshot_offer: go on here        on_snapshot_received ── done()
//
// A transfer may take several attempts, each on its own connection. The next attempt continues after
// the last row that was received.
#ifndef SESHAT_TESTS_SIM_TRANSFERS_HPP
#define SESHAT_TESTS_SIM_TRANSFERS_HPP

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <variant>

#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/peer/link.hpp"
#include "sim/disk.hpp"
#include "sim/network.hpp"
#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class Transfers {
 public:
  struct Environment {
    World& world;
    const Scenario& scenario;
    LifePtr life;
    NodeId self;
    PeerEvents& events;
    std::function<void(Packet)> send;
  };
  // `first_number`: no other process uses this one or the next million.
  Transfers(Environment environment, Random random, std::uint64_t first_number)
      : environment_(std::move(environment)), random_(random), last_number_(first_number) {}

  std::shared_ptr<SnapshotTransfer> send(NodeId to, const SnapshotOffer& offer,
                                         std::shared_ptr<SnapshotReader> reader,
                                         SnapshotTransferOptions options,
                                         std::function<void(Result<Index>)> done);

  void receive(const Packet& packet, const SnapshotFrame& frame);
  void receive(const Packet& packet, const SnapshotReply& reply);
  // The connection of this attempt.
  void connection_broke(std::uint64_t attempt);
  void peer_ended(NodeId peer);

 private:
  static constexpr std::uint64_t kSilenceUs = 3 * kSecond;
  static constexpr std::uint64_t kInstallUs = 15 * kSecond;

  struct Outgoing final : SnapshotTransfer {
    void cancel() override { end(Error{"it was cancelled"}); }
    void end(const Result<Index>& outcome) {
      is_over = true;
      if (const auto tell = std::exchange(done, nullptr)) tell(outcome);
    }
    [[nodiscard]] SnapshotTransferProgress progress() const override { return counted; }
    NodeId to;
    SnapshotOffer offer;
    std::shared_ptr<SnapshotReader> reader;
    std::function<void(Result<Index>)> done;
    std::uint64_t attempt = 0;  // the number of its connection; 0: none
    std::uint64_t give_up_us = 0;
    std::uint64_t progress_timeout_us = 0;
    std::uint64_t heard_us = 0;
    SnapshotTransferProgress counted;
    bool is_complete = false;  // all rows have arrived
    bool is_over = false;
  };
  using OutgoingPtr = std::shared_ptr<Outgoing>;
  struct Incoming {
    NodeId from;
    GroupId group;
    std::shared_ptr<SnapshotWriter> writer;
    std::uint64_t heard_us = 0;
  };

  void after(std::uint64_t delay_us, std::function<void()> work) {
    environment_.world.after(
        delay_us, [life = environment_.life, work = std::move(work)] { life->run(work); });
  }
  void connect(const OutgoingPtr& transfer);
  void watch(const OutgoingPtr& transfer, std::uint64_t attempt);
  void send_rows(const OutgoingPtr& transfer, const SnapshotReply& reply);
  void finish(const OutgoingPtr& transfer, const Result<Index>& outcome);

  void offered(const Packet& packet, const SnapshotOffer& offer);
  void accept(NodeId from, std::uint64_t number, GroupId group, SnapshotOfferDecision answer);
  void take(const Packet& packet, const SnapshotChunk& chunk);
  void watch(std::uint64_t number);
  void break_off(std::uint64_t number);
  template <class Body>
  void send(NodeId to, std::uint64_t number, Body body) {
    environment_.send(Packet{environment_.self, to, number, std::move(body), true});
  }

  Environment environment_;
  Random random_;
  std::uint64_t last_number_;
  std::map<std::uint64_t, OutgoingPtr> outgoing_;                        // by attempt
  std::map<std::uint64_t, Incoming> incoming_;                           // by the sender's attempt
  std::set<std::weak_ptr<SnapshotWriter>, std::owner_less<>> complete_;  // all rows have arrived
};

// ---- The sender

inline std::shared_ptr<SnapshotTransfer> Transfers::send(NodeId to, const SnapshotOffer& offer,
                                                         std::shared_ptr<SnapshotReader> reader,
                                                         SnapshotTransferOptions options,
                                                         std::function<void(Result<Index>)> done) {
  const auto transfer = std::make_shared<Outgoing>();
  transfer->to = to;
  transfer->offer = offer;
  transfer->reader = std::move(reader);
  transfer->done = std::move(done);
  transfer->progress_timeout_us = options.progress_timeout_ms * kMillisecond;
  transfer->give_up_us = environment_.world.now_us() + transfer->progress_timeout_us;
  connect(transfer);
  return transfer;
}

inline void Transfers::connect(const OutgoingPtr& transfer) {
  if (transfer->is_over) return;
  if (environment_.world.now_us() > transfer->give_up_us) {
    return finish(transfer, Error{"nothing moved for too long"});
  }
  transfer->attempt = ++last_number_;
  transfer->is_complete = false;
  transfer->heard_us = environment_.world.now_us();
  ++transfer->counted.connection_attempt_count;
  outgoing_[transfer->attempt] = transfer;
  send(transfer->to, transfer->attempt, SnapshotFrame(transfer->offer));
  watch(transfer, transfer->attempt);
}

// Installing the snapshot may take longer than receiving rows.
inline void Transfers::watch(const OutgoingPtr& transfer, std::uint64_t attempt) {
  after(kSecond, [this, transfer, attempt] {
    if (transfer->attempt != attempt) return;
    const std::uint64_t patience_us = transfer->is_complete ? kInstallUs : kSilenceUs;
    const bool is_silent = environment_.world.now_us() > transfer->heard_us + patience_us;
    if (transfer->is_over || is_silent) return connection_broke(attempt);
    watch(transfer, attempt);
  });
}

inline void Transfers::connection_broke(std::uint64_t attempt) {
  if (incoming_.contains(attempt)) return break_off(attempt);
  const auto found = outgoing_.find(attempt);
  if (found == outgoing_.end()) return;
  const OutgoingPtr transfer = found->second;
  outgoing_.erase(found);
  transfer->attempt = 0;
  after(random_.between(100, 1000) * kMillisecond, [this, transfer] { connect(transfer); });
}

inline void Transfers::peer_ended(NodeId peer) {
  std::vector<std::uint64_t> broken;
  for (const auto& [number, transfer] : outgoing_) {
    if (transfer->to == peer) broken.push_back(number);
  }
  for (const auto& [number, coming] : incoming_) {
    if (coming.from == peer) broken.push_back(number);
  }
  for (const std::uint64_t number : broken) connection_broke(number);
}

inline void Transfers::finish(const OutgoingPtr& transfer, const Result<Index>& outcome) {
  outgoing_.erase(transfer->attempt);
  transfer->attempt = 0;
  transfer->reader.reset();
  transfer->end(outcome);
}

inline void Transfers::receive(const Packet& packet, const SnapshotReply& reply) {
  const auto found = outgoing_.find(packet.number);
  if (found == outgoing_.end()) return;
  const OutgoingPtr transfer = found->second;
  if (transfer->is_over) return;
  transfer->heard_us = environment_.world.now_us();
  transfer->give_up_us = transfer->heard_us + transfer->progress_timeout_us;
  switch (reply.status) {
    case SnapshotReply::Status::kInstalled:
      return finish(transfer, reply.index);
    case SnapshotReply::Status::kRefused:
      return finish(transfer, Error{reply.reason});
    case SnapshotReply::Status::kContinue:
      return send_rows(transfer, reply);
  }
}

inline void Transfers::send_rows(const OutgoingPtr& transfer, const SnapshotReply& reply) {
  if (transfer->is_complete) return;
  Result<SnapshotRows> rows =
      transfer->reader->read(reply.after_key, environment_.scenario.compaction.piece_size_bytes);
  must(bool(rows), "snapshot", "it can't be read");
  transfer->is_complete = rows->is_last_chunk;
  transfer->counted.sent_bytes += rows->rows.size();
  SnapshotChunk chunk;
  chunk.number = reply.received_chunk_number + 1;
  chunk.rows = std::move(rows->rows);
  chunk.is_last = rows->is_last_chunk;
  send(transfer->to, transfer->attempt, SnapshotFrame(std::move(chunk)));
}

// ---- The receiver

inline void Transfers::receive(const Packet& packet, const SnapshotFrame& frame) {
  if (const auto* offer = std::get_if<SnapshotOffer>(&frame)) return offered(packet, *offer);
  take(packet, std::get<SnapshotChunk>(frame));
}

inline void Transfers::offered(const Packet& packet, const SnapshotOffer& offer) {
  environment_.events.on_snapshot_offer(
      offer, [this, life = environment_.life, from = packet.from, number = packet.number,
              group = offer.message.group](SnapshotOfferDecision answer) {
        if (!life->over()) accept(from, number, group, std::move(answer));
      });
}

// Only one stream uses a writer at a time. A newer stream takes it over. If all rows have already
// arrived, the newer stream gets no reply, and its sender tries again later.
inline void Transfers::accept(NodeId from, std::uint64_t number, GroupId group,
                              SnapshotOfferDecision answer) {
  if (answer.reply.status == SnapshotReply::Status::kContinue) {
    if (complete_.contains(answer.writer)) return;
    std::erase_if(incoming_,
                  [&](const auto& coming) { return coming.second.writer == answer.writer; });
    answer.reply.after_key = answer.writer->last_key();
    incoming_[number] = {from, group, std::move(answer.writer), environment_.world.now_us()};
    watch(number);
  }
  send(from, number, std::move(answer.reply));
}

inline void Transfers::watch(std::uint64_t number) {
  after(kSecond, [this, number] {
    const auto coming = incoming_.find(number);
    if (coming == incoming_.end()) return;
    if (environment_.world.now_us() > coming->second.heard_us + kSilenceUs) {
      return break_off(number);
    }
    watch(number);
  });
}

inline void Transfers::break_off(std::uint64_t number) {
  const Incoming coming = std::move(incoming_.at(number));
  incoming_.erase(number);
  environment_.events.on_snapshot_interrupted(coming.group, coming.writer, "the connection broke");
}

inline void Transfers::take(const Packet& packet, const SnapshotChunk& chunk) {
  const auto found = incoming_.find(packet.number);
  if (found == incoming_.end()) return;
  Incoming& coming = found->second;
  coming.heard_us = environment_.world.now_us();
  Result<void> written = coming.writer->write(chunk.rows);
  must(bool(written), "snapshot", "rows come out of order");
  SnapshotReply reply;
  reply.status = SnapshotReply::Status::kContinue;
  reply.after_key = coming.writer->last_key();
  reply.received_chunk_number = chunk.number;
  if (!chunk.is_last) return send(packet.from, packet.number, std::move(reply));
  // The receiver checks all rows and makes them durable.
  const Incoming complete = std::move(coming);
  incoming_.erase(found);
  std::erase_if(complete_, [](const auto& writer) { return writer.expired(); });
  complete_.insert(complete.writer);
  after(random_.scattered(100, 100 * kMillisecond), [this, complete, number = packet.number] {
    must(bool(complete.writer->finish()), "snapshot", "it is not complete");
    environment_.events.on_snapshot_received(
        complete.group, complete.writer,
        [this, life = environment_.life, from = complete.from, number](SnapshotReply reply) {
          if (!life->over()) send(from, number, std::move(reply));
        });
  });
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_TRANSFERS_HPP
