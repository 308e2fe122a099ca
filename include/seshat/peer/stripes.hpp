// SPDX-License-Identifier: Apache-2.0
// seshat/peer/stripes.hpp - sends the frames of one stream over several gRPC calls in turn.
//
//   the stream's own call    Hello ──>   <── HelloReply, with a token in its metadata
//   stripe 0                 frame 0, 16, 32, ... ──>
//   stripe 1                 frame 1, 17, 33, ... ──>      the listener reads in the same order
//
// gRPC 1.51, which Debian 12 and 13 have, sends a window update when a read begins on a call that has
// received anything since the last update. With one call, that doubles the messages and wake-ups of
// a round. But an update covers all calls of the connection. So with stripes, only every 16th frame
// causes one.
//
// Order:    if a stripe fails, the listener reads no later frame, and ends the stream.
// Security: a stripe shows the random token of its stream instead of the cluster's secret.
// Threads:  see peer/reactor.hpp.
#ifndef SESHAT_PEER_STRIPES_HPP
#define SESHAT_PEER_STRIPES_HPP

#include <grpcpp/support/byte_buffer.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/random.hpp"
#include "seshat/base/text.hpp"
#include "seshat/peer/credentials.hpp"
#include "seshat/peer/reactor.hpp"

namespace seshat::peer_detail {

inline constexpr const char* kStripeMethod = "/seshat.Peer/Stripe";
inline constexpr const char* kStripesName = "seshat-stripes";  // the dialer asks for this many
inline constexpr const char* kTokenName = "seshat-stream";
inline constexpr const char* kStripeName = "seshat-stripe";  // its number
inline constexpr std::size_t kStripes = 16;

[[nodiscard]] inline std::optional<std::uint64_t> number_in(const Metadata& metadata,
                                                            const char* name) {
  const auto found = metadata.find(name);
  if (found == metadata.end()) return std::nullopt;
  return parse_number<std::uint64_t>(std::string_view(found->second.data(), found->second.size()));
}

// A stream that this node starts, with its stripes.
class StripedStream : public DialedStream {
 protected:
  using DialedStream::DialedStream;

  // Call it before begin().
  void ask_for_stripes(std::shared_ptr<grpc::Channel> channel) {
    channel_ = std::move(channel);
    context_.AddMetadata(kStripesName, std::to_string(kStripes));
  }
  // Call it after the first read.
  void use_granted_stripes() { token_ = number_in(server_metadata(), kTokenName); }
  // As write(), but true means that the write has ended, and on_written() does not follow. The caller
  // must hold the object. After a large frame, the peers' thread always continues, because many may follow.
  [[nodiscard]] bool write_frame(const grpc::ByteBuffer& out) {
    constexpr std::size_t kLargeBytes = 128 << 10;
    const auto start = [this, &out] { token_ ? write_to_stripe(out) : write(out); };
    if (out.Length() > kLargeBytes) {
      start();
      return false;
    }
    if (!callbacks_->ends_at_once(write_done_, start)) return false;
    release();
    return true;
  }
  // Makes on_written() follow such a write after all.
  void report_written() {
    hold();
    callbacks_->post(write_done_, true);
  }
  // Any thread. Also cancels stripes that start later.
  void cancel_stripes() {
    for (Stripe& stripe : stripes_) stripe.context.TryCancel();
  }

 private:
  struct Stripe {
    grpc::ClientContext context;
    std::unique_ptr<grpc::GenericClientAsyncReaderWriter> call;
    grpc::Status status;
  };

  // A stripe starts with its first frame.
  void write_to_stripe(const grpc::ByteBuffer& out) {
    const std::size_t number = written_++ % kStripes;
    auto& [context, call, status] = stripes_.at(number);
    hold();
    if (call) return call->Write(out, write_done_.tag());
    context.AddMetadata(kTokenName, std::to_string(token_.value_or(0)));
    context.AddMetadata(kStripeName, std::to_string(number));
    context.set_initial_metadata_corked(true);
    call = grpc::GenericStub(channel_).PrepareCall(&context, kStripeMethod, callbacks_->queue());
    call->StartCall(nullptr);
    hold();  // until Finish completes
    call->Write(out, write_done_.tag());
    call->Finish(&status, stripe_done_.tag());
  }

  std::shared_ptr<grpc::Channel> channel_;
  std::optional<std::uint64_t> token_;  // nullopt: there are no stripes
  std::size_t written_ = 0;
  std::array<Stripe, kStripes> stripes_;
  Callback stripe_done_{[this](bool) { release(); }};
};

// The stripes of an incoming stream. Only the peers' thread uses them.
class AcceptedStripes {
 public:
  using OnRead = std::function<void(bool ok, const grpc::ByteBuffer& in)>;

  // Grants stripes if the dialer of `stream` asks for them.
  AcceptedStripes(grpc::GenericServerContext& stream, OnRead on_read)
      : on_read_(std::move(on_read)) {
    if (number_in(stream.client_metadata(), kStripesName) != kStripes) return;
    token_ = system_random();
    stream.AddInitialMetadata(kTokenName, std::to_string(*token_));
  }

  [[nodiscard]] bool are_granted() const { return token_.has_value(); }
  // Takes the call if it is one of these stripes.
  [[nodiscard]] bool take(const std::shared_ptr<CallbackQueue>& callbacks,
                          std::unique_ptr<ServerCall>& arrival) {
    const Metadata& metadata = arrival->context.client_metadata();
    const std::uint64_t number = number_in(metadata, kStripeName).value_or(kStripes);
    if (!token_ || number_in(metadata, kTokenName) != token_) return false;
    if (number >= kStripes || stripes_.at(number) != nullptr) return false;
    stripes_.at(number) = new Stripe(callbacks, std::move(arrival), on_read_);
    if (awaited_ == number) stripes_.at(number)->read_frame();
    return true;
  }
  // One call of `on_read` follows, unless the stripe never arrives.
  void read_next() {
    awaited_ = awaited_ ? (*awaited_ + 1) % kStripes : 0;
    if (Stripe* stripe = stripes_.at(*awaited_)) stripe->read_frame();
  }
  // Call it when the stream has ended. No call of `on_read` follows.
  void close() {
    token_.reset();
    for (Stripe* stripe : std::exchange(stripes_, {})) {
      if (stripe != nullptr) stripe->close();
    }
  }

 private:
  // Deletes itself some time after close().
  class Stripe final : public AcceptedStream {
   public:
    Stripe(std::shared_ptr<CallbackQueue> callbacks, std::unique_ptr<ServerCall> arrival,
           const OnRead& on_read)
        : AcceptedStream(std::move(callbacks), std::move(arrival)), on_read_(&on_read) {}

    void read_frame() { read(in_); }
    void close() {
      on_read_ = nullptr;
      context().TryCancel();
      finish(grpc::Status::CANCELLED);
    }

   private:
    void on_read(bool ok) override {
      if (on_read_ != nullptr) (*on_read_)(ok, in_);
      in_.Clear();
    }
    void on_done() override { delete this; }

    const OnRead* on_read_;
    grpc::ByteBuffer in_;
  };

  const OnRead on_read_;
  std::optional<std::uint64_t> token_;
  std::array<Stripe*, kStripes> stripes_{};
  std::optional<std::size_t> awaited_;  // has the next frame
};

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_STRIPES_HPP
