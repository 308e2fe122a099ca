// SPDX-License-Identifier: Apache-2.0
// seshat/service.hpp - replicates a state machine of your own, with a log, snapshots and a network.
//
//   Counter counter;   // your StateMachine: apply(), save() and load()
//   auto node = service::Node::open(
//       {.id = 1, .folder = "data", .founders = {{1, "a:7001"}, {2, "b:7001"}, {3, "c:7001"}}}, counter);
//   if (!node) return report(node.error().text);
//   service::Reply reply = (*node)->propose("add 1");
//   std::cout << (reply ? *reply : reply.error().text);
//
// service/parts.hpp describes StateMachine, and service/simulator.hpp tests yours. service/status.hpp
// has Reply, Failure and Status. docs/service.md is the guide.
//
// Guarantees: A command that got a reply is on the disks of a majority. Commands and reads are
//             linearizable, whatever the clocks do.
// Security:   none; see service/tcp_transport.hpp. Use a private network.
// Threads:    any thread may call a Node. It starts one thread each for the event loop, the disk and
//             the state machine.
// Needs:      POSIX and asio. `make single-header PART=service` writes all of it into one file.
#ifndef SESHAT_SERVICE_HPP
#define SESHAT_SERVICE_HPP

#include <asio/post.hpp>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <exception>
#include <functional>
#include <future>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <thread>
#include <utility>

#include "seshat/base/clock.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/service/driver.hpp"
#include "seshat/service/file_log.hpp"
#include "seshat/service/tcp_transport.hpp"

namespace seshat::service {

struct Options {
  MemberId id = 0;     // this member. If its folder is lost, never use its id again
  std::string folder;  // for its log; it is created if it is missing
  // The group's first members. This list is the same on all members, also on later ones, and never
  // changes.
  Members founders;
  // Where to listen, "host:port". A founder may leave it empty, and then listens at its own address.
  std::string address = {};
  // A result of save() or recover(), with which a new group begins. Give all founders the same one, and
  // empty folders. A restart needs it no more, and other members ignore it.
  std::optional<std::string> initial_state = {};
};

// Replacements for the usual parts. Each may be left empty.
struct Parts {
  std::unique_ptr<Storage> storage = {};  // in place of a FileLog in Options::folder
  // In place of a TcpTransport. The argument is the node's event loop.
  std::function<std::unique_ptr<Transport>(asio::io_context&)> make_transport = {};
  std::function<void(const std::string&)> log = {};  // in place of stderr; runs on the event loop
};

// One member of a group. Only the leader takes requests; on the others, they fail with kNotLeader.
// While no leader is known, a request waits for one. It fails after 5 s in total; only a query
// that has begun is always waited for. If the state machine can't keep up, requests fail with kBusy.
class Node {
 public:
  // Starts a member, without waiting for the others. `machine` must outlive it. Fails if the options
  // are invalid, if the port or the folder is in use, or if the folder is damaged or another member's.
  [[nodiscard]] static Result<std::unique_ptr<Node>> open(const Options& options,
                                                          StateMachine& machine, Parts parts = {});
  // Stops this member, which stays in the group. A leader first hands the lead over, and lets its
  // started commands end; it waits at most 2.5 s for that. Then open requests fail with kStopped. If
  // their callbacks make new requests, those are dropped. It also waits for a running call of `machine`.
  ~Node();

  // ---- These calls block. Inside a callback, a query or the state machine, they end the process,
  // because they would wait for themselves.

  // Runs `command`, of at most 1 MB, on all members. Returns the result of this member's apply().
  [[nodiscard]] Reply propose(std::string command) {
    return await<Reply>([&](const OnReply& done) { driver_->propose(command, done); });
  }
  // Returns the result of `query`, which may read the state machine but must not change it. The query
  // sees every command that got its reply before this call. It never runs after a failure.
  [[nodiscard]] Reply read(Query query) {
    return await<Reply>([&](const OnReply& done) { driver_->read(std::move(query), done); });
  }
  // Like read(), but works on any member, and asks no other. So the query may miss any number of
  // commands, even some that an earlier query has seen before a restart.
  [[nodiscard]] Reply read_stale(Query query) {
    return await<Reply>([&](const OnReply& done) { driver_->read_stale(std::move(query), done); });
  }
  // Adds a member that you have started with a new id and an empty folder. Returns "" when it has
  // caught up and votes. After a minute, the call fails but the copying continues: repeat the call,
  // or remove the member. That also cancels a running call.
  [[nodiscard]] Reply add_member(MemberId id, const std::string& address) {
    return await<Reply>([&](const OnReply& done) { begin_adding(id, address, done); });
  }
  // Removes a member, which may be dead or the leader. Returns "" when it is no member, even if it
  // never was; then stop its process. Fails with kRefused if the others would have no running majority.
  [[nodiscard]] Reply remove_member(MemberId id) {
    return await<Reply>([&](const OnReply& done) { driver_->change_member(id, "", done); });
  }
  // Makes the voter `to` the leader; 0 picks the best one. Returns "" when that member leads. Commands
  // that have started get their replies, and later ones fail with kNotLeader.
  [[nodiscard]] Reply transfer_leadership(MemberId to = 0) {
    return await<Reply>([&](const OnReply& done) { driver_->transfer_leadership(to, done); });
  }
  // Works on any member, and asks no other.
  [[nodiscard]] Status status() {
    return await<Status>([&](const auto& done) { done(driver_->status()); });
  }

  // ---- These return at once. `done` runs once, on the event loop or in the destructor. It must not
  // block, throw, destroy the node or touch the state machine. The commands of one thread keep their
  // order, but any of them may fail alone.

  void propose(std::string command, OnReply done) {
    if (is_closing_) return;
    post([this, command = std::move(command), done = std::move(done)] {
      driver_->propose(command, done);
    });
  }
  void read(Query query, OnReply done) {
    if (is_closing_) return;
    post([this, query = std::move(query), done = std::move(done)] { driver_->read(query, done); });
  }
  void read_stale(Query query, OnReply done) {
    if (is_closing_) return;
    post([this, query = std::move(query), done = std::move(done)] {
      driver_->read_stale(query, done);
    });
  }
  void add_member(MemberId id, const std::string& address, const OnReply& done) {
    if (!is_closing_) post([this, id, address, done] { begin_adding(id, address, done); });
  }
  void remove_member(MemberId id, const OnReply& done) {
    if (!is_closing_) post([this, id, done] { driver_->change_member(id, "", done); });
  }
  void transfer_leadership(MemberId to, const OnReply& done) {
    if (!is_closing_) post([this, to, done] { driver_->transfer_leadership(to, done); });
  }
  // Calls `on_change` with the current status, and again whenever more than an index in it has changed.
  // Its last call reports that the member has stopped. It replaces an earlier callback, and the rules
  // for `done` apply to it.
  void watch(const OnChange& on_change) {
    if (!is_closing_) post([this, on_change] { driver_->watch(on_change); });
  }

 private:
  Node() = default;
  [[nodiscard]] static std::string invalid_address(const std::string& address) {
    return "the address \"" + address + "\" is invalid: write it as host:port";
  }
  [[nodiscard]] static Result<void> check(const Options& options);
  [[nodiscard]] Result<Stored> open_storage(const Options& options, StateMachine& machine);
  [[nodiscard]] Result<void> start(const Options& options, StateMachine& machine, Parts parts);
  void tick();
  void begin_adding(MemberId id, const std::string& address, const OnReply& done) {
    if (split_host_port(address)) return driver_->change_member(id, address, done);
    done(Failure{Failure::Kind::kRefused, invalid_address(address), driver_->status().leader});
  }

  // Calls Driver::work() once for all events that are ready, so that they form a batch.
  void schedule_work() {
    if (std::exchange(is_work_scheduled_, true)) return;
    asio::post(io_, [this] {
      is_work_scheduled_ = false;
      driver_->work();
    });
  }
  void post(Driver::Task task) {
    asio::post(io_, [this, task = std::move(task)] {
      task();
      schedule_work();
    });
  }
  // Calls `begin(done)` on the event loop, and returns the argument of `done`.
  template <class Value, class Begin>
  Value await(Begin begin) {
    raft::require(working_for() != this && !io_.get_executor().running_in_this_thread(),
                  "a callback or the state machine has made a blocking call of its own node");
    const auto promise = std::make_shared<std::promise<Value>>();
    std::future<Value> future = promise->get_future();
    post([begin, promise] {
      begin([promise](Value value) { promise->set_value(std::move(value)); });
    });
    return future.get();
  }
  [[nodiscard]] static const Node*& working_for() {
    thread_local const Node* node = nullptr;
    return node;
  }
  [[nodiscard]] Driver::Worker start_worker(ThreadPool& pool, const char* name) {
    pool.start(1, name);
    return [this, &pool](Driver::Task job, Driver::Task then) {
      pool.post([this, job = std::move(job), then = std::move(then)]() mutable {
        working_for() = this;
        job();
        post(std::move(then));
      });
    };
  }

  asio::io_context io_{1};
  asio::steady_timer timer_{io_};
  std::unique_ptr<Storage> storage_;
  std::unique_ptr<Transport> transport_;
  std::optional<Driver> driver_;
  bool is_work_scheduled_ = false;
  std::atomic<bool> is_closing_ = false;
  ThreadPool machine_thread_;
  ThreadPool disk_thread_;
  std::thread loop_thread_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<std::unique_ptr<Node>> Node::open(const Options& options, StateMachine& machine,
                                                Parts parts) {
  if (const Result<void> valid = check(options); !valid) return valid.error();
  if (!parts.storage) {
    if (options.folder.empty()) return Error{"the options name no folder"};
    parts.storage = std::make_unique<FileLog>(options.folder);
  }
  if (!parts.make_transport) {
    parts.make_transport = [&](asio::io_context& io) {
      return std::make_unique<TcpTransport>(
          io, crc64(encode(options.founders)), options.id,
          options.address.empty() ? options.founders.at(options.id) : options.address);
    };
  }
  if (!parts.log) {
    parts.log = [id = std::to_string(options.id)](const std::string& line) {
      std::fprintf(stderr, "member %s: %s\n", id.c_str(), line.c_str());
    };
  }
  std::unique_ptr<Node> node(new Node);
  if (const Result<void> started = node->start(options, machine, std::move(parts)); !started)
    return started.error();
  return node;
}

inline Result<void> Node::check(const Options& options) {
  if (options.id == 0 || options.founders.contains(0)) return Error{"no member may have the id 0"};
  if (options.founders.empty()) return Error{"the options name no founders"};
  if (!options.founders.contains(options.id) && options.address.empty())
    return Error{"member " + std::to_string(options.id) + " is no founder, so it needs an address"};
  std::set<std::string> addresses;
  for (const auto& [id, address] : options.founders) {
    if (!addresses.insert(address).second) return Error{"two founders have the address " + address};
    if (!split_host_port(address)) return Error{invalid_address(address)};
  }
  return {};
}

inline Result<Stored> Node::open_storage(const Options& options, StateMachine& machine) {
  Result<Stored> stored = storage_->open();
  if (!stored) return stored;
  std::random_device random;
  const Result<bool> has_changed =
      claim_folder(*stored, options.id, options.founders,
                   std::uniform_int_distribution<std::uint64_t>()(random), options.initial_state);
  if (!has_changed) return Error{"the folder " + options.folder + " " + has_changed.error().text};
  if (!*has_changed) return stored;
  try {  // a damaged backup must not enter the folder, or each later start would fail
    if (options.initial_state && stored->snapshot.state) machine.load(*stored->snapshot.state);
  } catch (const std::exception& error) {
    return Error{"load() has refused the initial state, and nothing was stored: " +
                 std::string(error.what())};
  }
  if (const Result<void> written = storage_->replace(*stored); !written) return written.error();
  return stored;
}

inline Result<void> Node::start(const Options& options, StateMachine& machine, Parts parts) {
  storage_ = std::move(parts.storage);
  Result<Stored> stored = open_storage(options, machine);
  if (!stored) return stored.error();
  transport_ = parts.make_transport(io_);
  const auto on_packet = [this](MemberId from, std::string_view packet) {
    driver_->receive(from, packet);
    schedule_work();
  };
  const auto on_unreachable = [this](MemberId member, const std::string& reason) {
    driver_->on_unreachable(member, reason);
  };
  if (Result<void> started = transport_->start({on_packet, on_unreachable, parts.log}); !started)
    return started;
  driver_.emplace(options.id, options.founders, std::move(*stored),
                  Driver::Environment{machine, *storage_, *transport_,
                                      start_worker(machine_thread_, "raft-machine"),
                                      start_worker(disk_thread_, "raft-disk"),
                                      [] { return BootClock().now_ms(); }, std::move(parts.log)});
  tick();
  loop_thread_ = std::thread([this] { io_.run(); });
  return {};
}

inline void Node::tick() {
  driver_->tick();
  schedule_work();
  timer_.expires_after(std::chrono::milliseconds(Driver::kTickMs));
  timer_.async_wait([this](const asio::error_code&) { tick(); });
}

inline Node::~Node() {
  if (!loop_thread_.joinable()) return;
  post([this] {
    driver_->close([this] {
      is_closing_ = true;
      io_.stop();
    });
  });
  loop_thread_.join();
  machine_thread_.stop();
  disk_thread_.stop();
  io_.restart();
  io_.poll();  // answers the reads whose queries have just run
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_HPP
