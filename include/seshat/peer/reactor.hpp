// SPDX-License-Identifier: Apache-2.0
// seshat/peer/reactor.hpp - gRPC calls as objects with callbacks that all run on one thread.
//
//   any thread       read, write, finish ──> gRPC ──> completion queue
//   the callback thread                               └──> on_read_done, on_write_done, on_done
//
// These classes replace gRPC's own callback API, so that an incoming message wakes only one thread.
// Here, the callback thread also polls the sockets, through the completion queue. In gRPC's API, a
// thread that gets a socket event first wakes another thread to continue polling. With few cores,
// this extra wake-up is a large part of the cost of a message.
//
// Guarantees: each call has at most one read and one write in progress. Their buffers must live
//             until the callback. Callbacks run one at a time, in the queue's order. on_done() runs
//             last, once the call and all its operations have ended. It may destroy the object.
// Threads:    callbacks run on the callback thread and must not block. Any thread may call read()
//             and write(), as long as an operation or add_ref() keeps the object alive.
// Needs:      libgrpc++ (the completion queue API).
#ifndef SESHAT_PEER_REACTOR_HPP
#define SESHAT_PEER_REACTOR_HPP

#include <grpc/grpc.h>
#include <grpcpp/alarm.h>
#include <grpcpp/channel.h>
#include <grpcpp/client_context.h>
#include <grpcpp/completion_queue.h>
#include <grpcpp/generic/async_generic_service.h>
#include <grpcpp/generic/generic_stub.h>
#include <grpcpp/support/byte_buffer.h>
#include <grpcpp/support/status.h>

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/peer/authentication.hpp"

namespace seshat::peer_detail {

// ---- The queue and its thread -------------------------------------------------------------------

// The completion callback of a gRPC operation, such as a read. `ok` says whether the operation
// succeeded.
class CompletionCallback {
 public:
  explicit CompletionCallback(std::function<void(bool ok)> callback)
      : callback_(std::move(callback)) {}
  // Returns the completion queue tag for an operation. gRPC synchronizes the start of an operation
  // with its completion, but ThreadSanitizer can't see that. The atomic counter makes the
  // synchronization visible.
  [[nodiscard]] void* completion_queue_tag() {
    tsan_sync_counter_.fetch_add(1, std::memory_order_release);
    return this;
  }
  void operator()(bool ok) const {
    static_cast<void>(tsan_sync_counter_.load(std::memory_order_acquire));
    callback_(ok);
  }

 private:
  const std::function<void(bool)> callback_;
  // Makes gRPC's synchronization visible to ThreadSanitizer; see completion_queue_tag(). The value
  // is unused.
  std::atomic<std::uint64_t> tsan_sync_counter_ = 0;
};

// Wraps a gRPC completion queue, and runs the callback of each operation that completes.
class CallbackQueue {
 public:
  explicit CallbackQueue(std::unique_ptr<grpc::ServerCompletionQueue> queue)
      : completion_queue_(std::move(queue)) {}

  [[nodiscard]] grpc::ServerCompletionQueue* completion_queue() { return completion_queue_.get(); }
  // Runs callbacks as their operations complete. Each is followed by `after_each_callback`. Returns
  // once close() was called and all gRPC calls have ended. This is the main function of the
  // callback thread, which is named "seshat-peers".
  void run(const std::function<void()>& after_each_callback = [] {});
  // Tries to complete a gRPC operation on this thread, to avoid waking the callback thread.
  // `start_operation` must begin the operation, with `callback` as its completion handler. Returns
  // true if the operation completed at once; `callback` is then not called.
  [[nodiscard]] bool try_complete_inline(const CompletionCallback& callback,
                                         const std::function<void()>& start_operation);
  // Schedules callback(ok) on the callback thread. The gRPC call that owns `callback` must be
  // registered (see register_call()).
  void post(CompletionCallback& callback, bool ok);
  // Keeps the queue open for a gRPC call, until the matching unregister_call(). Use it before the
  // gRPC call's first operation. After close(), it may be used only while another call is still
  // registered.
  void register_call() { active_call_count_.fetch_add(1); }
  // Unregisters a gRPC call. After close(), unregistering the last one shuts the queue down.
  void unregister_call() {
    if (active_call_count_.fetch_sub(1) == 1) completion_queue_->Shutdown();
  }
  // Shuts the queue down as soon as all registered gRPC calls have ended.
  void close() { unregister_call(); }

 private:
  void run_posted_callbacks();

  const std::unique_ptr<grpc::ServerCompletionQueue> completion_queue_;
  std::atomic<int> active_call_count_ = 1;  // the registered calls, plus 1 that close() subtracts
  CompletionCallback alarm_callback_{[this](bool) { run_posted_callbacks(); }};

  std::mutex posted_callbacks_mutex_;  // guards the members below
  std::vector<std::pair<CompletionCallback*, bool>> posted_callbacks_;
  std::optional<grpc::Alarm> alarm_;  // wakes the callback thread to run posted_callbacks_
};

// ---- Reactors -----------------------------------------------------------------------------------

// The reference-counted base of a gRPC call in progress. The call stays registered with the
// CallbackQueue until the call ends.
class GrpcCallReactor {
 public:
  GrpcCallReactor(const GrpcCallReactor&) = delete;
  GrpcCallReactor& operator=(const GrpcCallReactor&) = delete;

 protected:
  explicit GrpcCallReactor(std::shared_ptr<CallbackQueue> callback_queue)
      : callback_queue_(std::move(callback_queue)) {}
  virtual ~GrpcCallReactor() = default;

  // Adds a reference; each operation in progress holds one. The last release_ref() calls
  // on_last_ref_released().
  void add_ref() { ref_count_.fetch_add(1); }
  void release_ref() {
    if (ref_count_.fetch_sub(1) != 1) return;
    const std::shared_ptr<CallbackQueue> callback_queue = callback_queue_;
    on_last_ref_released();  // may destroy this object
    callback_queue->unregister_call();
  }
  // Called when the last reference is released. It may destroy this object.
  virtual void on_last_ref_released() = 0;

  const std::shared_ptr<CallbackQueue> callback_queue_;

 private:
  std::atomic<int> ref_count_ = 0;
};

// The common base of the client end and the server end of a gRPC stream.
class StreamReactor : public GrpcCallReactor {
 protected:
  using GrpcCallReactor::GrpcCallReactor;

  virtual void on_read_done(bool /*ok*/) {}
  virtual void on_write_done(bool /*ok*/) {}

  CompletionCallback read_callback_{
      [this](bool ok) { complete_operation(&StreamReactor::on_read_done, ok); }};
  CompletionCallback write_callback_{
      [this](bool ok) { complete_operation(&StreamReactor::on_write_done, ok); }};

 private:
  // Calls the handler of a finished gRPC operation, and releases the operation's reference.
  void complete_operation(void (StreamReactor::*handler)(bool), bool ok) {
    (this->*handler)(ok);
    release_ref();
  }
};

// A stream that this node starts.
class ClientStreamReactor : public StreamReactor {
 protected:
  using StreamReactor::StreamReactor;

  virtual void on_done(const grpc::Status& status) = 0;

  // Opens the stream, writes `write_buffer`, and starts to read into `read_buffer`. Call it once,
  // before any other operation.
  void open_stream(const std::shared_ptr<grpc::Channel>& channel, const std::string& method,
                   const grpc::ByteBuffer& write_buffer, grpc::ByteBuffer& read_buffer);
  void read(grpc::ByteBuffer& read_buffer) {
    add_ref();
    const std::lock_guard lock(tsan_read_order_mutex_);
    call_->Read(&read_buffer, read_callback_.completion_queue_tag());
  }
  void write(const grpc::ByteBuffer& write_buffer) {
    add_ref();
    call_->Write(write_buffer, write_callback_.completion_queue_tag());
  }
  // Tells the other end that no write follows. It counts as a write, and ends in on_write_done().
  void half_close() {
    add_ref();
    call_->WritesDone(write_callback_.completion_queue_tag());
  }

  // Writes `write_buffer`. Returns true if the write completed at once; on_write_done() is then not
  // called. Large writes always complete later, on the callback thread. The caller must hold a
  // reference (add_ref()).
  [[nodiscard]] bool try_write_inline(const grpc::ByteBuffer& write_buffer) {
    constexpr std::size_t kMaxInlineWriteBytes = 128 << 10;
    if (write_buffer.Length() > kMaxInlineWriteBytes) {
      write(write_buffer);
      return false;
    }
    if (!callback_queue_->try_complete_inline(write_callback_,
                                              [this, &write_buffer] { write(write_buffer); }))
      return false;
    release_ref();
    return true;
  }
  // Schedules on_write_done() for a write that try_write_inline() has reported as complete.
  void post_write_completion() {
    add_ref();
    callback_queue_->post(write_callback_, true);
  }

  grpc::ClientContext context_;

 private:
  void on_last_ref_released() override { on_done(final_status_); }

  // A mutex that shows ThreadSanitizer the order of consecutive reads.
  // Without it, ThreadSanitizer reports a race on a flag that gRPC's first Read sets in context_.
  std::mutex tsan_read_order_mutex_;
  std::unique_ptr<grpc::GenericClientAsyncReaderWriter> call_;
  grpc::Status final_status_;
  CompletionCallback finish_callback_{[this](bool) { release_ref(); }};
};

// A unary call that this node makes.
class ClientUnaryReactor : public GrpcCallReactor {
 protected:
  using GrpcCallReactor::GrpcCallReactor;

  virtual void on_done(const grpc::Status& status) = 0;

  void send_request(const std::shared_ptr<grpc::Channel>& channel, const std::string& method,
                    const grpc::ByteBuffer& request);

  grpc::ClientContext context_;
  grpc::ByteBuffer reply_buffer_;  // the reply; valid in on_done() if the status is OK

 private:
  void on_last_ref_released() override { on_done(final_status_); }

  std::unique_ptr<grpc::ClientAsyncResponseReader<grpc::ByteBuffer>> call_;
  grpc::Status final_status_;
  CompletionCallback finish_callback_{[this](bool) { release_ref(); }};
};

class ServerStreamReactor;

// The gRPC state of an incoming call. It is allocated before the call arrives.
struct ServerCall {
  explicit ServerCall(std::function<void(bool ok)> on_arrived)
      : arrival_callback(std::move(on_arrived)) {
    context.AsyncNotifyWhenDone(end_callback.completion_queue_tag());
  }

  grpc::GenericServerContext context;
  grpc::GenericServerAsyncReaderWriter stream{&context};
  AuthMethod auth_method = AuthMethod::kNone;  // how the caller has authenticated
  ServerStreamReactor* reactor = nullptr;      // the call's handler; set before the call can end
  CompletionCallback arrival_callback;
  CompletionCallback end_callback{[this](bool) { on_ended(); }};

 private:
  // Tells the reactor that the gRPC call has ended.
  void on_ended();
};

// The server end of a gRPC stream. GrpcListener has already registered the call with
// CallbackQueue::register_call().
class ServerStreamReactor : public StreamReactor {
 protected:
  ServerStreamReactor(std::shared_ptr<CallbackQueue> callback_queue,
                      std::unique_ptr<ServerCall> server_call);

  // Called when the other end is gone or has canceled the call.
  virtual void on_cancelled() {}
  virtual void on_done() = 0;

  void read(grpc::ByteBuffer& read_buffer) {
    add_ref();
    server_call_->stream.Read(&read_buffer, read_callback_.completion_queue_tag());
  }
  void write(const grpc::ByteBuffer& write_buffer) {
    add_ref();
    const std::lock_guard lock(tsan_write_order_mutex_);
    server_call_->stream.Write(write_buffer, write_callback_.completion_queue_tag());
  }
  // Ends the RPC with `status`. Use this function only once, while no write is in progress. No read
  // or write may follow; on_done() is called later.
  void finish(const grpc::Status& status) {
    // Don't hold the mutex during Finish: its completion may destroy this object.
    {
      const std::lock_guard lock(tsan_write_order_mutex_);
    }
    server_call_->stream.Finish(status, finish_callback_.completion_queue_tag());
  }
  void write_and_finish(const grpc::ByteBuffer& write_buffer) {
    server_call_->stream.WriteAndFinish(write_buffer, {}, grpc::Status::OK,
                                        finish_callback_.completion_queue_tag());
  }

  [[nodiscard]] grpc::GenericServerContext& context() { return server_call_->context; }
  [[nodiscard]] AuthMethod auth_method() const { return server_call_->auth_method; }

 private:
  friend ServerCall;
  // Handles the end of the gRPC call. Calls on_cancelled() if the call was cancelled.
  void on_call_ended() {
    if (server_call_->context.IsCancelled()) on_cancelled();
    release_ref();
  }
  void on_last_ref_released() override { on_done(); }

  // A mutex that shows ThreadSanitizer that a write precedes the next write and finish().
  // Without it, ThreadSanitizer reports a race on a flag that gRPC's first Write sets in context().
  std::mutex tsan_write_order_mutex_;
  const std::unique_ptr<ServerCall> server_call_;
  CompletionCallback finish_callback_{[this](bool) { release_ref(); }};
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void CallbackQueue::run(const std::function<void()>& after_each_callback) {
  void* tag = nullptr;
  bool ok = false;
  while (completion_queue_->Next(&tag, &ok)) {
    (*static_cast<CompletionCallback*>(tag))(ok);
    after_each_callback();
  }
}

// Starts an operation and returns whether it completed on this thread. Checks only gRPC's
// thread-local cache, so completions from other threads stay in the queue.
inline bool CallbackQueue::try_complete_inline(const CompletionCallback& callback,
                                               const std::function<void()>& start_operation) {
  grpc_completion_queue_thread_local_cache_init(completion_queue_->cq());
  start_operation();
  void* tag = nullptr;
  int ok_as_int = 0;
  if (grpc_completion_queue_thread_local_cache_flush(completion_queue_->cq(), &tag, &ok_as_int) ==
      0)
    return false;
  bool ok = ok_as_int != 0;
  if (!static_cast<grpc::internal::CompletionQueueTag*>(tag)->FinalizeResult(&tag, &ok))
    return false;
  if (tag == &callback) return true;
  // gRPC has completed a different operation on this thread. Pass it to the callback thread.
  post(*static_cast<CompletionCallback*>(tag), ok);
  return false;
}

inline void CallbackQueue::post(CompletionCallback& callback, bool ok) {
  const std::lock_guard lock(posted_callbacks_mutex_);
  static_cast<void>(callback.completion_queue_tag());
  posted_callbacks_.emplace_back(&callback, ok);
  if (alarm_) return;
  alarm_.emplace().Set(completion_queue_.get(), gpr_time_0(GPR_CLOCK_MONOTONIC),
                       alarm_callback_.completion_queue_tag());
}

inline void CallbackQueue::run_posted_callbacks() {
  std::unique_lock lock(posted_callbacks_mutex_);
  const auto callbacks = std::exchange(posted_callbacks_, {});
  alarm_.reset();
  lock.unlock();
  for (const auto& [callback, ok] : callbacks) (*callback)(ok);
}

// ---- Outgoing calls -----------------------------------------------------------------------------

inline void ClientStreamReactor::open_stream(const std::shared_ptr<grpc::Channel>& channel,
                                             const std::string& method,
                                             const grpc::ByteBuffer& write_buffer,
                                             grpc::ByteBuffer& read_buffer) {
  callback_queue_->register_call();
  add_ref();  // keeps this object alive until gRPC's Finish completes
  context_.set_initial_metadata_corked(true);
  call_ = grpc::GenericStub(channel).PrepareCall(&context_, method,
                                                 callback_queue_->completion_queue());
  call_->StartCall(nullptr);  // the metadata is sent with the first write
  write(write_buffer);
  read(read_buffer);
  // Ask for the status now, so that it is not lost if this node cancels the call.
  call_->Finish(&final_status_, finish_callback_.completion_queue_tag());
}

inline void ClientUnaryReactor::send_request(const std::shared_ptr<grpc::Channel>& channel,
                                             const std::string& method,
                                             const grpc::ByteBuffer& request) {
  callback_queue_->register_call();
  add_ref();  // keeps this object alive until gRPC's Finish completes
  call_ = grpc::GenericStub(channel).PrepareUnaryCall(&context_, method, request,
                                                      callback_queue_->completion_queue());
  call_->StartCall();
  call_->Finish(&reply_buffer_, &final_status_, finish_callback_.completion_queue_tag());
}

// ---- Incoming calls -----------------------------------------------------------------------------

inline ServerStreamReactor::ServerStreamReactor(std::shared_ptr<CallbackQueue> callback_queue,
                                                std::unique_ptr<ServerCall> server_call)
    : StreamReactor(std::move(callback_queue)), server_call_(std::move(server_call)) {
  server_call_->reactor = this;
  add_ref();  // keeps this object alive until the call has ended
  add_ref();  // keeps this object alive until gRPC's Finish completes
}

inline void ServerCall::on_ended() { reactor->on_call_ended(); }

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_REACTOR_HPP
