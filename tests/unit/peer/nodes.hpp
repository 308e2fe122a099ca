// What the tests of the peer channel share: sockets of this machine, a proxy that can freeze or cut
// connections, and nodes in one process that keep all that they are told. Nothing here sleeps.
#ifndef SESHAT_TESTS_UNIT_PEER_NODES_HPP
#define SESHAT_TESTS_UNIT_PEER_NODES_HPP

#include <arpa/inet.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/peer.hpp"
#include "support/catch.hpp"
#include "support/sockets.hpp"

namespace seshat::peer_tests {

using namespace std::chrono_literals;
using tests::free_port;
using tests::loopback;
using tests::Socket;

using SteadyClock = std::chrono::steady_clock;

inline std::chrono::milliseconds since(SteadyClock::time_point start) {
  return std::chrono::duration_cast<std::chrono::milliseconds>(SteadyClock::now() - start);
}

// ---- Sockets ------------------------------------------------------------------------------------

inline std::string at(int port) { return "127.0.0.1:" + std::to_string(port); }

// Listens on a port that the system chose, and never accepts: connections come up by themselves.
class Sink {
 public:
  Sink() : socket_(::socket(AF_INET, SOCK_STREAM, 0)) {
    sockaddr_in addr = loopback(0);
    socklen_t size = sizeof addr;
    REQUIRE(::bind(socket_.fd(), reinterpret_cast<sockaddr*>(&addr), size) == 0);
    REQUIRE(::listen(socket_.fd(), 16) == 0);
    REQUIRE(::getsockname(socket_.fd(), reinterpret_cast<sockaddr*>(&addr), &size) == 0);
    port_ = ntohs(addr.sin_port);
  }
  [[nodiscard]] int port() const { return port_; }
  [[nodiscard]] int fd() const { return socket_.fd(); }

 private:
  Socket socket_;
  int port_ = 0;
};

inline Socket connect_to(int port) {
  Socket socket(::socket(AF_INET, SOCK_STREAM, 0));
  sockaddr_in addr = loopback(port);
  if (::connect(socket.fd(), reinterpret_cast<sockaddr*>(&addr), sizeof addr) != 0)
    return Socket(-1);
  return socket;
}

// Forwards connections to `port` until it is frozen; then it takes and gives nothing, and every
// connection looks alive to TCP.
class Proxy {
 public:
  explicit Proxy(int port) : target_(port), thread_([this] { run(); }) {}
  ~Proxy() {
    stop_ = true;
    thread_.join();
  }
  [[nodiscard]] int port() const { return sink_.port(); }
  void freeze(bool frozen) { frozen_ = frozen; }
  // Gives nothing back any more of what the other end says.
  void hold_answers() { holds_answers_ = true; }
  // Ends all connections; new ones are taken in.
  void cut() { cut_ = true; }

 private:
  void run() {
    while (!stop_) {
      if (cut_.exchange(false)) {
        routes_.clear();
        answering_.clear();
        sockets_.clear();
      }
      if (frozen_) {
        ::poll(nullptr, 0, 5);
        continue;
      }
      std::vector<pollfd> fds{{sink_.fd(), POLLIN, 0}};
      for (const auto& [from, to] : routes_) {
        if (!holds_answers_ || !answering_.contains(from)) fds.push_back({from, POLLIN, 0});
      }
      ::poll(fds.data(), static_cast<nfds_t>(fds.size()), 5);
      if (frozen_) continue;
      for (std::size_t i = 1; i < fds.size(); ++i) {
        if (fds[i].revents != 0) forward(fds[i].fd);
      }
      if (fds[0].revents != 0) take_in();
    }
  }
  void take_in() {
    Socket client(::accept(sink_.fd(), nullptr, nullptr));
    Socket server = connect_to(target_);
    if (server.fd() < 0) return;
    routes_[client.fd()] = server.fd();
    routes_[server.fd()] = client.fd();
    answering_.insert(server.fd());
    sockets_.push_back(std::move(client));
    sockets_.push_back(std::move(server));
  }
  void forward(int from) {
    std::array<char, 65536> bytes{};
    const ssize_t count = ::recv(from, bytes.data(), bytes.size(), 0);
    const int to = routes_[from];
    if (count <= 0) {
      ::shutdown(to, SHUT_RDWR);
      routes_.erase(from);
      return;
    }
    for (ssize_t sent = 0; sent < count;) {
      const ssize_t part =
          ::send(to, bytes.data() + sent, static_cast<std::size_t>(count - sent), MSG_NOSIGNAL);
      if (part <= 0) return;
      sent += part;
    }
  }

  Sink sink_;
  const int target_;
  std::atomic<bool> stop_ = false;
  std::atomic<bool> frozen_ = false;
  std::atomic<bool> cut_ = false;
  std::atomic<bool> holds_answers_ = false;
  std::map<int, int> routes_;
  std::set<int> answering_;  // of them, those to whom the proxy went
  std::vector<Socket> sockets_;
  std::thread thread_;
};

// ---- Nodes --------------------------------------------------------------------------------------

inline Hello hello_of(std::uint64_t id) {
  Hello hello;
  hello.cluster_id = "0123456789abcdef0123456789abcdef";
  hello.node_id = {id};
  hello.incarnation = id * 11;
  hello.client_addr = "127.0.0.1:" + std::to_string(6378 + id);
  return hello;
}

// What a node was told.
struct Heard {
  std::vector<Hello> hellos;
  std::vector<std::function<void(HelloReply)>> held;  // answers not given yet
  std::vector<PeerMessage> messages;
  std::vector<ForwardedMessage> forwarded;
  std::vector<std::string> encoded;
  std::size_t frames = 0;
  std::map<NodeId, std::set<std::uint64_t>> incarnations;  // that frames came from
  std::map<NodeId, NodeStatus> statuses;
  std::vector<Hello> ups;
  std::set<NodeId> up;
  std::vector<std::string> refusals;
  std::vector<std::string> downs;
  std::vector<CallRequest> calls;
  std::vector<std::function<void(CallReply)>> held_calls;  // not answered yet
};

// Says yes to everybody, or what it is told, and keeps all that it hears.
class Recorder : public seshat::PeerEvents {
 public:
  explicit Recorder(std::uint64_t id) : id_(id) {}
  virtual ~Recorder() = default;

  void refuse_with(std::string reason) {
    const std::lock_guard lock(mutex_);
    refusal_ = std::move(reason);
  }
  void hold_answers() {
    const std::lock_guard lock(mutex_);
    hold_ = true;
  }

  void on_hello(Hello hello, std::function<void(HelloReply)> answer) override {
    std::string refusal;
    {
      const std::lock_guard lock(mutex_);
      heard_.hellos.push_back(hello);
      refusal = refusal_;
      changed_.notify_all();
      if (hold_) return heard_.held.push_back(std::move(answer));
    }
    answer({refusal.empty(), refusal, hello_of(id_)});
  }
  void on_frame(NodeId from, std::uint64_t incarnation, Frame frame) override {
    const std::lock_guard lock(mutex_);
    heard_.incarnations[from].insert(incarnation);
    ++heard_.frames;
    for (PeerMessage& message : frame.messages) heard_.messages.push_back(std::move(message));
    for (auto& request : frame.forwarded) heard_.forwarded.emplace_back(std::move(request));
    for (auto& reply : frame.forwarded_replies) heard_.forwarded.emplace_back(std::move(reply));
    for (auto& message : frame.encoded) heard_.encoded.push_back(std::move(message.bytes));
    if (frame.status) heard_.statuses[from] = *frame.status;
    changed_.notify_all();
  }
  void on_peer_up(NodeId peer, Hello self) override {
    const std::lock_guard lock(mutex_);
    heard_.ups.push_back(std::move(self));
    heard_.up.insert(peer);
    changed_.notify_all();
  }
  void on_peer_refused(NodeId, HelloReply refusal) override {
    const std::lock_guard lock(mutex_);
    heard_.refusals.push_back(std::move(refusal.reason));
    changed_.notify_all();
  }
  void on_peer_down(NodeId peer, std::string reason) override {
    const std::lock_guard lock(mutex_);
    heard_.downs.push_back(std::move(reason));
    heard_.up.erase(peer);
    changed_.notify_all();
  }

  void on_rpc(CallRequest request, std::function<void(CallReply)> answer) override {
    const std::lock_guard lock(mutex_);
    heard_.calls.push_back(std::move(request));
    heard_.held_calls.push_back(std::move(answer));
    changed_.notify_all();
  }
  // Snapshots: for those who take them in.
  void on_snapshot_offer(SnapshotOffer,
                         std::function<void(SnapshotOfferDecision)> answer) override {
    SnapshotReply refusal;
    refusal.reason = "this node takes no snapshots";
    answer({std::move(refusal), {}});
  }
  void on_snapshot_received(GroupId, std::shared_ptr<SnapshotWriter>,
                            std::function<void(SnapshotReply)>) override {}
  void on_snapshot_interrupted(GroupId, std::shared_ptr<SnapshotWriter>, std::string) override {}
  void on_snapshot_write_failed(GroupId, std::shared_ptr<SnapshotWriter>, std::string) override {}

  // Waits until `holds`.
  template <class Condition>
  bool wait(Condition holds, std::chrono::milliseconds bound = 10s) {
    std::unique_lock lock(mutex_);
    return changed_.wait_for(lock, bound, [&] { return holds(heard_); });
  }
  bool wait_up(std::uint64_t peer, std::chrono::milliseconds bound = 10s) {
    return wait([&](const Heard& heard) { return heard.up.count({peer}) == 1; }, bound);
  }
  bool wait_messages(std::size_t count, std::chrono::milliseconds bound = 10s) {
    return wait([&](const Heard& heard) { return heard.messages.size() >= count; }, bound);
  }
  Heard heard() {
    const std::lock_guard lock(mutex_);
    return heard_;
  }

 private:
  const std::uint64_t id_;
  std::mutex mutex_;
  std::condition_variable changed_;
  bool hold_ = false;
  std::string refusal_;
  Heard heard_;
};

// What was logged, by the daemon's own logger.
class Lines {
 public:
  Lines()
      : log(seshat::LogLevel::kInfo, seshat::LogFormat::kText, [this](std::string_view line) {
          const std::lock_guard lock(mutex_);
          text_ += line;
        }) {}
  std::size_t count(std::string_view what) {
    const std::lock_guard lock(mutex_);
    std::size_t found = 0;
    for (auto at = text_.find(what); at != std::string::npos; at = text_.find(what, at + 1))
      ++found;
    return found;
  }
  std::string text() {
    const std::lock_guard lock(mutex_);
    return text_;
  }

 private:
  std::mutex mutex_;
  std::string text_;

 public:
  const Logger log;
};

// Short timeouts keep tests of silence quick. Tests with megabytes need those of a real node:
// ThreadSanitizer stalls gRPC's threads while it matches their reports with its suppressions.
enum class Timeouts : std::uint8_t { kShort, kDefault };

inline PeerOptions options_of(std::uint64_t self, int port, std::map<NodeId, std::string> dial,
                              Timeouts timeouts = Timeouts::kShort) {
  PeerOptions options;
  options.self = {self};
  options.listen_addr = at(port);
  options.peer_addrs = std::move(dial);
  if (timeouts == Timeouts::kDefault) return options;
  options.liveness_timeout_ms = 600;
  options.handshake_timeout_ms = 1000;
  return options;
}

struct Node {
  Node(std::uint64_t id, PeerOptions options) : events(id) {
    auto started = GrpcNetwork::start(std::move(options), events, lines.log);
    if (!started) FAIL(started.error().text);
    peers = std::move(*started);
    peers->set_hello(hello_of(id));
  }
  Lines lines;
  Recorder events;
  std::unique_ptr<GrpcNetwork> peers;

  PeerStats stats(std::uint64_t peer) const { return peers->stats().at({peer}); }
};

// Nodes 1 and 2 that dial each other and are up.
struct Pair {
  explicit Pair(PeerQueueLimits limits = {}, Timeouts timeouts = Timeouts::kShort) {
    const int port_a = free_port();
    const int port_b = free_port();
    PeerOptions options_a = options_of(1, port_a, {{{2}, at(port_b)}}, timeouts);
    options_a.limits = limits;
    a = std::make_unique<Node>(1, options_a);
    b = std::make_unique<Node>(2, options_of(2, port_b, {{{1}, at(port_a)}}, timeouts));
    REQUIRE(a->events.wait_up(2));
    REQUIRE(b->events.wait_up(1));
  }
  std::unique_ptr<Node> a;
  std::unique_ptr<Node> b;
};

// What became of calls or transfers. Shared with the callbacks, which may come late.
template <class T>
class Results {
 public:
  // wait() takes that long at most, unless it is told another bound.
  explicit Results(std::chrono::milliseconds bound = 10s) : bound_(bound) {}

  std::function<void(Result<T>)> take() {
    return [this](Result<T> result) {
      const std::lock_guard lock(mutex_);
      results_.push_back(std::move(result));
      changed_.notify_all();
    };
  }
  bool wait(std::size_t count = 1) { return wait(count, bound_); }
  bool wait(std::size_t count, std::chrono::milliseconds bound) {
    std::unique_lock lock(mutex_);
    return changed_.wait_for(lock, bound, [&] { return results_.size() >= count; });
  }
  std::vector<Result<T>> results() {
    const std::lock_guard lock(mutex_);
    return results_;
  }
  std::string error(std::size_t number = 0) {
    const Result<T> result = results().at(number);
    return result ? "none" : result.error().text;
  }

 private:
  const std::chrono::milliseconds bound_;
  std::mutex mutex_;
  std::condition_variable changed_;
  std::vector<Result<T>> results_;
};

// ---- Callers that break the rules ---------------------------------------------------------------

// A stream to the peer port whose bytes the test chooses.
//
// Like a node, it avoids gRPC's ClientBidiReactor, and gets its queue from a ServerBuilder.
// Otherwise it would destroy an Abseil mutex. That links only if our NDEBUG matches Abseil's.
class RawStream {
 public:
  explicit RawStream(int port, const std::string& method = "/seshat.Peer/Stream") {
    grpc::ChannelArguments arguments;
    arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
    arguments.SetMaxSendMessageSize(-1);
    const auto channel =
        grpc::CreateCustomChannel(at(port), grpc::InsecureChannelCredentials(), arguments);
    call_ = grpc::GenericStub(channel).PrepareCall(&context_, method, queue_.completion_queue());
    call_->StartCall(on_written_.completion_queue_tag());
    call_->Read(&in_, on_read_.completion_queue_tag());
    call_->Finish(&status_, on_finished_.completion_queue_tag());
    thread_ = std::thread([this] { queue_.run(); });
  }
  ~RawStream() {
    cancel();
    queue_.close();
    thread_.join();
  }
  // Waits until the bytes have left, or can't.
  void send(std::string bytes) {
    std::unique_lock lock(mutex_);
    if (!changed_.wait_for(lock, 10s, [&] { return !writing_; }))
      FAIL("the previous write to the stream has not ended");
    out_ = peer_detail::to_grpc_buffer(std::move(bytes));
    writing_ = true;
    call_->Write(out_, on_written_.completion_queue_tag());
    changed_.wait_for(lock, 10s, [&] { return !writing_; });
  }
  void send(const Frame& frame) { send(peer_detail::encode_message(frame)); }
  void greet(std::uint64_t id) {
    Frame frame;
    frame.hello = hello_of(id);
    send(frame);
  }
  bool wait_received(std::size_t count, std::chrono::milliseconds bound = 10s) {
    std::unique_lock lock(mutex_);
    return changed_.wait_for(lock, bound, [&] { return received_.size() >= count; });
  }
  std::vector<std::string> received() {
    const std::lock_guard lock(mutex_);
    return received_;
  }
  bool wait_ended() {
    std::unique_lock lock(mutex_);
    return changed_.wait_for(lock, 10s, [&] { return ended_; });
  }
  // Closes the stream, and returns the text of the status it ended with. Call wait_ended() first.
  static std::string status_of(std::unique_ptr<RawStream> stream) {
    stream->cancel();
    return stream->status_.error_message();
  }

 private:
  // Cancels the call, and waits until all its operations have ended.
  void cancel() {
    context_.TryCancel();
    std::unique_lock lock(mutex_);
    changed_.wait(lock, [&] { return ended_ && finished_ && !writing_; });
  }
  void on_read(bool ok) {
    const std::lock_guard lock(mutex_);
    if (ok) {
      received_.push_back(bytes_of(in_));
      call_->Read(&in_, on_read_.completion_queue_tag());
    }
    ended_ = !ok;
    changed_.notify_all();
  }
  void set(bool& flag, bool value) {
    const std::lock_guard lock(mutex_);
    flag = value;
    changed_.notify_all();
  }
  static std::string bytes_of(const grpc::ByteBuffer& buffer) {
    grpc::Slice slice;
    if (!buffer.TrySingleSlice(&slice).ok() && !buffer.DumpToSingleSlice(&slice).ok()) return {};
    return {reinterpret_cast<const char*>(slice.begin()), slice.size()};
  }

  peer_detail::CallbackQueue queue_{grpc::ServerBuilder().AddCompletionQueue()};
  peer_detail::CompletionCallback on_read_{[this](bool ok) { on_read(ok); }};
  peer_detail::CompletionCallback on_written_{[this](bool) { set(writing_, false); }};
  peer_detail::CompletionCallback on_finished_{[this](bool) { set(finished_, true); }};
  grpc::ClientContext context_;
  std::unique_ptr<grpc::GenericClientAsyncReaderWriter> call_;
  grpc::ByteBuffer in_;
  grpc::ByteBuffer out_;
  grpc::Status status_;
  std::thread thread_;
  std::mutex mutex_;
  std::condition_variable changed_;
  std::vector<std::string> received_;
  bool writing_ = true;  // StartCall() counts as a write
  bool ended_ = false;
  bool finished_ = false;
};

}  // namespace seshat::peer_tests

#endif  // SESHAT_TESTS_UNIT_PEER_NODES_HPP
