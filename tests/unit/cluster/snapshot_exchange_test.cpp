// Tests log compaction and snapshot transfers, with one node, a disk in memory and virtual time.
// The test plays the follower, which gets its snapshots over real sockets.
#include <algorithm>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/cluster/snapshot_exchange.hpp"
#include "seshat/kv/system_state_machine.hpp"
#include "support/catch.hpp"
#include "support/memory_disk.hpp"
#include "support/store_harness.hpp"
#include "unit/peer/nodes.hpp"

namespace seshat::snapshot_exchange_test {

using namespace seshat::tests;

namespace {

constexpr NodeId kSelf{1};
constexpr NodeId kFollower{2};
constexpr std::uint64_t kTickMs = 25;
constexpr std::size_t kKilobyte = 1'000;
constexpr std::size_t kMegabyte = 1'000'000;

struct VirtualClock final : Clock {
  [[nodiscard]] std::uint64_t now_ms() const override { return now; }
  std::uint64_t now = 1'000;
};

struct Deaf final : Waiter {
  void on_done(const Outcome&) override {}
  void on_read_allowed() override {}
  void on_failed(Refusal) override {}
};

// Takes rows and forgets them.
class CountingWriter final : public SnapshotWriter {
 public:
  explicit CountingWriter(SnapshotMetadata metadata) : metadata_(std::move(metadata)) {}
  [[nodiscard]] const SnapshotMetadata& metadata() const override { return metadata_; }
  [[nodiscard]] Result<void> write(std::string_view rows) override {
    std::string_view value;
    std::string_view key;
    while (take_snapshot_row(rows, key, value)) last_key_ = key;
    return {};
  }
  [[nodiscard]] const std::string& last_key() const override { return last_key_; }
  [[nodiscard]] Result<void> finish() override { return {}; }

 private:
  SnapshotMetadata metadata_;
  std::string last_key_;
};

// Node 2, as far as it is offered snapshots: refuses each, or takes them in, or says nothing yet.
class Offered final : public peer_tests::Recorder {
 public:
  enum class Does : std::uint8_t { kHold, kRefuse, kTake };

  Offered() : Recorder(kFollower.value) {}

  void does(Does what) {
    const std::lock_guard lock(mutex_);
    does_ = what;
  }
  // Of those that were offered.
  [[nodiscard]] std::vector<Index> indexes() {
    const std::lock_guard lock(mutex_);
    return indexes_;
  }
  // How many came in, all rows of them.
  [[nodiscard]] std::size_t received() const { return received_; }
  // What is held now is in force.
  void answer_installed() {
    const std::lock_guard lock(mutex_);
    for (auto& [index, answer] : std::exchange(held_, {})) {
      answer({{SnapshotReply::Status::kInstalled, "", "", index, 0}, {}});
    }
  }

  void on_snapshot_offer(SnapshotOffer offer,
                         std::function<void(SnapshotOfferDecision)> answer) override {
    const std::lock_guard lock(mutex_);
    const Index index = offer.metadata.snapshot.last_included_index;
    indexes_.push_back(index);
    if (does_ == Does::kHold) return held_.emplace_back(index, std::move(answer)), void();
    if (does_ == Does::kRefuse) {
      return answer({{SnapshotReply::Status::kRefused, "not today", "", {}, 0}, {}});
    }
    answer({{SnapshotReply::Status::kContinue, "", "", {}, 0},
            std::make_shared<CountingWriter>(offer.metadata)});
  }
  void on_snapshot_received(GroupId, std::shared_ptr<SnapshotWriter> writer,
                            std::function<void(SnapshotReply)> done) override {
    const Index index = writer->metadata().snapshot.last_included_index;
    ++received_;
    done({SnapshotReply::Status::kInstalled, "", "", index, 0});
  }

 private:
  std::atomic<std::size_t> received_ = 0;
  std::mutex mutex_;
  Does does_ = Does::kHold;
  std::vector<Index> indexes_;
  std::vector<std::pair<Index, std::function<void(SnapshotOfferDecision)>>> held_;
};

Membership::LocalNodeInfo own_identity() {
  Membership::LocalNodeInfo self;
  self.node_id = kSelf;
  self.incarnation = 11;
  return self;
}

SnapshotExchange::Options never_by_size() {
  return {1'000'000'000, 1'000'000'000'000, 1'000'000'000'000, 0};
}
SnapshotExchange::Options max_log_size(std::uint64_t bytes) {
  SnapshotExchange::Options options = never_by_size();
  options.max_log_size_bytes = bytes;
  return options;
}
// Nothing stays in the log that is applied.
SnapshotExchange::Options every_entry() {
  SnapshotExchange::Options options = never_by_size();
  options.snapshot_interval_entries = 1;
  return options;
}

// Node 1 with its loop, of which the data group is played.
class Site final : public StoreEvents, public Transport, public LeadershipObserver {
 public:
  Site(MemoryDisk& disk, SnapshotExchange::Options options, std::vector<NodeId> voters = {kSelf})
      : env_(disk.env()) {
    StoreOptions store_options = options_for("/data", env_.get());
    store_options.write_behind_interval_ms =
        0;  // the store's clock is not the one that goes fast here
    auto opened = Store::open(store_options);
    REQUIRE(opened);
    store_ = std::move(*opened);
    REQUIRE(store_->restore(kSystem, system_machine_));
    auto restored = store_->restore(kData, data_machine_);
    REQUIRE(restored);
    start_peers();
    exchange_ = std::make_unique<SnapshotExchange>(
        options,
        SnapshotExchange::Dependencies{
            *store_, sender_.get(), membership_, clock_,
            [this](std::function<void()> work) { post(std::move(work)); },
            [this](NodeId) { return peer_tests::at(receiver_->port()); }},
        lines_.log);
    raft::Config config;
    config.id = kSelf;
    config.voters = std::move(voters);
    config.applied_tail_size_bytes = 1;  // what was cut off the disk is in no memory either
    replica_ = std::make_unique<Replica>(
        kData, config, std::move(*restored), 5'000,
        Replica::Dependencies{clock_, *store_, *this, *store_, *exchange_, *this});
    exchange_->set_replicas({{kData, replica_.get()}});
    store_->start(*this);
  }
  Site(const Site&) = delete;
  Site& operator=(const Site&) = delete;
  ~Site() override {
    sender_.reset();
    receiver_.reset();
    store_->stop();
    const std::lock_guard lock(mutex_);
    work_.clear();  // readers and writers are in it
  }

  [[nodiscard]] Store& store() { return *store_; }
  [[nodiscard]] SnapshotExchange& exchange() { return *exchange_; }
  [[nodiscard]] const raft::Raft& raft() const { return replica_->raft(); }
  [[nodiscard]] Index first_index() { return store_->log_stats(kData).first_index; }
  [[nodiscard]] Index last_index() const { return raft().log().last_index(); }
  [[nodiscard]] std::size_t logged(std::string_view text) { return lines_.count(text); }
  // Where the snapshot that is kept ends.
  [[nodiscard]] std::optional<Index> kept() {
    const Index index = exchange_->snapshot_index(kData);
    return index == Index{} ? std::nullopt : std::optional(index);
  }

  // Virtual time goes on when nothing else happens.
  template <class Condition>
  [[nodiscard]] bool pass_until(Condition condition) {
    const auto until = std::chrono::steady_clock::now() + std::chrono::seconds(20);
    while (std::chrono::steady_clock::now() < until) {
      const bool worked = turn(std::chrono::milliseconds(2));
      if (condition()) return true;
      if (!worked) tick(is_clock_stopped ? 0 : kTickMs);
    }
    return false;
  }
  void pass(std::uint64_t ms) {
    const std::uint64_t until = clock_.now + ms;
    while (clock_.now < until) {
      while (turn(std::chrono::milliseconds(1))) continue;
      tick(100);
    }
  }
  void lead() {
    REQUIRE(pass_until([&] { return raft().is_leader() && raft().last_applied() > Index{}; }));
  }
  // What a node that joins needs is not in the log any more.
  void outgrow(Index index) {
    REQUIRE(pass_until([&] { return first_index() > index; }));
  }
  // Node 2 takes part from now on. It answers only when the change is applied, so that each snapshot
  // for it includes the change.
  void add_follower() {
    const bool was_up = std::exchange(follower_is_up, false);
    const bool was_stopped = std::exchange(is_clock_stopped, true);
    propose_follower();
    REQUIRE(pass_until([&] { return raft().last_applied() >= raft().configuration_index(); }));
    follower_is_up = was_up;
    is_clock_stopped = was_stopped;
  }
  void propose_follower() {
    REQUIRE(replica_->change_members({kSelf}, {kFollower}) == raft::ProposeStatus::kAccepted);
  }
  // So many values under keys of their own, applied and durable.
  void write(std::size_t count, std::size_t value_size_bytes) {
    for (std::size_t i = 0; i < count; ++i) {
      const std::string key = "k" + std::to_string(next_key_++);
      replica_->propose(set_operation(key, std::string(value_size_bytes, 'v')), deaf_);
      replica_->process_ready();
    }
    const Index last = last_index();
    REQUIRE(pass_until([&] { return raft().last_applied() >= last; }));
    replica_->propose(set_operation("k", "v"), deaf_);  // its sync makes that durable
    REQUIRE(pass_until([&] { return store_->log_stats(kData).durable_applied_index >= last; }));
  }
  [[nodiscard]] CallReply snapshot_all_groups() {
    std::optional<CallReply> taken;
    exchange_->snapshot_all_groups([&](const CallReply& reply) { taken = reply; });
    REQUIRE(pass_until([&] { return taken.has_value(); }));
    return *taken;
  }
  // Leadership goes and comes back between two ticks of the exchange.
  void lead_again() {
    const Term before = raft().current_term();
    replica_->receive({kFollower, kSelf, before + 1, raft::AppendEntries{}});
    const auto leads = [&] { return raft().is_leader() && raft().current_term() > before + 1; };
    for (int i = 0; i < 2'000 && !leads(); ++i) {
      clock_.now += kTickMs;
      replica_->tick();
      while (turn(std::chrono::milliseconds(2)) && !leads()) continue;
    }
    REQUIRE(leads());
  }
  // Another node leads, and the exchange has not had a tick since.
  void lose_leadership() {
    replica_->receive({kFollower, kSelf, raft().current_term() + 1, raft::AppendEntries{}});
    while (turn(std::chrono::milliseconds(100))) continue;
    REQUIRE_FALSE(raft().is_leader());
  }
  void tick(std::uint64_t ms = kTickMs) {
    clock_.now += ms;
    replica_->tick();
    exchange_->tick();
  }

  Offered offered;
  bool follower_is_up = true;
  bool is_clock_stopped = false;  // except in pass()
  bool follower_lags = false;     // it hears of entries, and takes none
  bool loses_syncs = false;       // Raft does not learn of them, and so commits nothing
  Index follower_match;

  // ---- StoreEvents, on the store's threads
  void on_synced(GroupId group, std::uint64_t write_id) override {
    if (group != kData) return;
    post([this, write_id] {
      if (!loses_syncs) replica_->on_log_write_synced(write_id);
    });
  }
  void on_applied(GroupId, Index last, std::vector<Outcome> outcomes) override {
    post([this, last, outcomes = std::move(outcomes)] { replica_->on_applied(last, outcomes); });
  }
  void on_entries_fetched(GroupId, NodeId peer, Term term,
                          std::vector<raft::Entry> entries) override {
    post([this, peer, term, entries] { replica_->on_entries_fetched(peer, term, entries); });
  }
  void on_log_compacted(GroupId group, Index first_index) override {
    post([this, group, first_index] { exchange_->on_log_compacted(group, first_index); });
  }
  void on_snapshot_installed(GroupId group, const AppliedState&) override {
    post([this, group] { exchange_->on_snapshot_installed(group); });
  }
  void on_storage_failed(std::string) override {}

  // ---- Transport: the follower's answers
  void send(GroupId, raft::Message message) override {
    const auto* append = std::get_if<raft::AppendEntries>(&message.body);
    if (append == nullptr || !follower_is_up) return;
    raft::AppendEntriesReply reply;
    reply.round = append->round;
    reply.success = append->prev_log_index <= follower_match;
    if (reply.success && !append->entries.empty() && follower_lags) return;
    if (reply.success) {
      follower_match = std::max(follower_match, append->prev_log_index + append->entries.size());
      reply.match_index = follower_match;
    } else {
      reply.rejected_index = append->prev_log_index;
      reply.conflict_index = follower_match + 1;
    }
    post(
        [this, reply, term = message.term] { replica_->receive({kFollower, kSelf, term, reply}); });
  }
  void on_leadership_changed(GroupId) override {}

 private:
  void start_peers() {
    const auto start = [this](std::uint64_t id, PeerEvents& events) {
      PeerOptions options = peer_tests::options_of(id, 0, {});
      options.handshake_timeout_ms =
          600'000;  // tests hold offers, and this timeout counts real time
      auto started = GrpcNetwork::start(options, events, lines_.log);
      REQUIRE(started);
      return std::move(*started);
    };
    receiver_ = start(kFollower.value, offered);
    sender_ = start(kSelf.value, own_events_);
  }
  void post(std::function<void()> work) {
    {
      const std::lock_guard lock(mutex_);
      work_.push_back(std::move(work));
    }
    wake_.notify_one();
  }
  // What has come in; false: nothing did, for so long.
  bool turn(std::chrono::milliseconds patience) {
    replica_->process_ready();
    std::deque<std::function<void()>> work;
    {
      std::unique_lock lock(mutex_);
      wake_.wait_for(lock, patience, [this] { return !work_.empty(); });
      work.swap(work_);
    }
    for (const auto& each : work) {
      each();
      replica_->process_ready();
    }
    return !work.empty();
  }

  std::unique_ptr<rocksdb::Env> env_;
  VirtualClock clock_;
  Deaf deaf_;
  peer_tests::Lines lines_;
  std::mutex mutex_;
  std::condition_variable wake_;
  std::deque<std::function<void()>> work_;
  Membership membership_{own_identity(), {{kSelf, "a:1"}, {kFollower, "b:2"}}};
  SystemStateMachine system_machine_;
  KeyValueStateMachine data_machine_;
  std::unique_ptr<Store> store_;
  peer_tests::Recorder own_events_{kSelf.value};
  std::unique_ptr<SnapshotExchange> exchange_;
  std::unique_ptr<Replica> replica_;
  std::unique_ptr<GrpcNetwork> receiver_;
  std::unique_ptr<GrpcNetwork> sender_;
  std::size_t next_key_ = 0;
};

// Directories that were made to write a checkpoint in. Snapshots are built on the same thread.
class Builds {
 public:
  explicit Builds(MemoryDisk& disk) {
    disk.set_hook([this](DiskOperation, const std::string& path) { return note(path); });
  }
  [[nodiscard]] std::size_t count() {
    const std::lock_guard lock(mutex_);
    return begun_.size();
  }
  void fail(bool fails) {
    const std::lock_guard lock(mutex_);
    fails_ = fails;
  }
  Gate gate;

 private:
  rocksdb::IOStatus note(const std::string& path) {
    const std::size_t at = path.find("/snapshots/building-");
    if (at == std::string::npos) return rocksdb::IOStatus::OK();
    {
      const std::lock_guard lock(mutex_);
      if (fails_) return rocksdb::IOStatus::IOError("no luck");
      begun_.insert(path.substr(0, path.find('/', at + 12)));
    }
    gate.pass();
    return rocksdb::IOStatus::OK();
  }

  std::mutex mutex_;
  bool fails_ = false;
  std::set<std::string> begun_;
};

bool has_checkpoint(const MemoryDisk& disk) {
  return std::ranges::any_of(disk.files(), [](const std::string& file) {
    return file.find("/snapshots/checkpoint/") != std::string::npos;
  });
}

}  // namespace

// ---- Cutting ------------------------------------------------------------------------------------

TEST_CASE("large values: the log is cut by its bytes, however few entries they are",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  SnapshotExchange::Options options;
  options.snapshot_interval_bytes = 4 * kMegabyte;
  options.max_log_size_bytes = 6 * kMegabyte;
  Site site(disk, options);
  site.lead();
  SECTION("at the interval, where nobody needs it") {
    site.write(8, kMegabyte);
    CHECK(site.pass_until([&] { return site.first_index() > Index{3}; }));
  }
  SECTION("at the largest size, though a member that answers needs it") {
    site.follower_lags = true;
    site.add_follower();
    site.write(12, kMegabyte);
    CHECK(site.pass_until([&] { return site.first_index() > Index{3}; }));
  }
}

TEST_CASE("a log is cut early only while it fills within seconds", "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  SnapshotExchange::Options options;
  options.snapshot_interval_bytes = kMegabyte;
  Site site(disk, options);
  site.lead();
  site.is_clock_stopped = true;
  site.write(1, kMegabyte);
  site.outgrow(Index{2});
  const bool is_quick = GENERATE(true, false);
  if (!is_quick) site.pass(1'000);
  const Index written = site.last_index() + 1;
  site.write(1, 100 * kKilobyte);
  site.exchange().tick();
  site.write(1, 1);  // a cut would be durable by now
  CHECK((site.first_index() > written) == is_quick);
}

// ---- The log behind a snapshot that is on its way -----------------------------------------------

TEST_CASE("a log that outgrows its bound keeps what follows a snapshot that is on its way",
          "[snapshot][exchange][waits][nightly]") {
  MemoryDisk disk;
  Site site(disk, max_log_size(1 * kMegabyte));
  site.lead();
  site.write(60, 50 * kKilobyte);  // 3 MB of state
  site.outgrow(Index{30});
  site.add_follower();
  REQUIRE(site.pass_until([&] { return site.offered.indexes().size() == 1; }));
  const Index sent = site.offered.indexes().front();
  site.write(40, 50 * kKilobyte);
  site.pass(1'000);
  CHECK(site.first_index() <= sent);

  SECTION("until the follower has caught up behind it") {
    site.follower_lags = true;
    site.follower_match = sent;
    site.offered.answer_installed();
    site.write(5, 50 * kKilobyte);
    site.pass(15'000);
    CHECK(site.first_index() <= sent);
    site.follower_lags = false;
    CHECK(site.pass_until([&] { return site.follower_match == site.last_index(); }));
    CHECK(site.pass_until([&] { return site.first_index() > sent; }));
    CHECK(site.offered.indexes().size() == 1);
  }
  SECTION("also if the follower pauses at the last entry that the bound would delete") {
    site.follower_lags = true;
    site.follower_match = site.store().compaction_index_for_size(kData, 1 * kMegabyte);
    site.offered.answer_installed();
    REQUIRE(site.pass_until([&] { return !site.raft().peers().front().needs_snapshot; }));
    site.pass(1'000);
    site.follower_lags = false;
    CHECK(site.pass_until([&] { return site.follower_match == site.last_index(); }));
    CHECK(site.offered.indexes().size() == 1);
  }
  SECTION("until it has not been heard of for as long as logs are kept for anybody") {
    site.follower_is_up = false;
    site.pass(5'000);
    CHECK(site.first_index() <= sent);
    site.pass(10'000);
    CHECK(site.pass_until([&] { return site.first_index() > sent; }));
  }
  SECTION("unless the disk is about to be full") {
    disk.set_free_space(1);
    CHECK(site.pass_until([&] { return site.first_index() > sent; }));
  }
  SECTION("and not a byte more than the snapshot is large") {
    site.write(60, 50 * kKilobyte);
    CHECK(site.pass_until([&] { return site.first_index() > sent; }));
    CHECK(site.store().log_stats(kData).size_bytes > 3 * kMegabyte);
  }
}

TEST_CASE("one snapshot is enough if it ends at the last entry that was deleted",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Site site(disk, every_entry());
  site.lead();
  site.write(20, 100);
  site.outgrow(site.last_index());
  site.loses_syncs = true;
  site.propose_follower();
  REQUIRE(site.pass_until([&] { return site.offered.indexes().size() == 1; }));
  const Index sent = site.offered.indexes().front();
  REQUIRE(site.first_index() == sent + 1);
  site.loses_syncs = false;
  site.write(5, 100);
  site.follower_match = sent;
  site.offered.answer_installed();
  CHECK(site.pass_until([&] { return site.follower_match == site.last_index(); }));
  CHECK(site.offered.indexes().size() == 1);
}

TEST_CASE("a log that outgrows its bound keeps what follows a snapshot that is being built",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Builds builds(disk);
  Site site(disk, max_log_size(1 * kMegabyte));
  site.lead();
  site.write(60, 50 * kKilobyte);
  site.outgrow(Index{30});
  REQUIRE(site.pass_until([&] { return site.store().data_size_bytes(kData) > 2 * kMegabyte; }));
  builds.gate.close();
  site.exchange().snapshot_all_groups([](const CallReply&) {});
  CHECK(site.pass_until([&] { return builds.count() == 1; }));
  site.add_follower();
  CHECK(site.pass_until([&] { return site.raft().peers().front().needs_snapshot; }));
  const Index built = site.last_index();
  site.write(40, 50 * kKilobyte);
  site.pass(1'000);
  CHECK(site.first_index() <= built);
  site.follower_is_up = false;
  site.pass(15'000);
  CHECK(site.pass_until([&] { return site.first_index() > built; }));
  builds.gate.open();
}

TEST_CASE("a snapshot is asked for again while it is on its way: the log stays that it needs",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Site site(disk, every_entry());
  site.lead();
  site.write(20, 100);
  site.outgrow(Index{10});
  site.add_follower();
  REQUIRE(site.pass_until([&] { return site.offered.indexes().size() == 1; }));
  const Index sent = site.offered.indexes().front();
  site.write(20, 100);
  CHECK(site.raft().compactable_index() < sent);
  site.lead_again();
  REQUIRE(site.pass_until([&] {
    const auto peers = site.raft().peers();
    return !peers.empty() && peers.front().needs_snapshot;
  }));
  CHECK(site.raft().compactable_index() < sent);
  CHECK(site.offered.indexes().size() == 1);
}

// ---- Snapshots that are kept, and go ------------------------------------------------------------

TEST_CASE("a snapshot that an administrator asked for stays; those for members go after use",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Builds builds(disk);
  Site site(disk, every_entry());
  site.lead();
  site.offered.does(Offered::Does::kTake);
  site.write(20, 100);
  site.outgrow(Index{10});
  builds.fail(true);
  CHECK(site.snapshot_all_groups().status == CallStatus::kRefused);
  CHECK_FALSE(has_checkpoint(disk));
  builds.fail(false);
  CHECK(site.snapshot_all_groups().status == CallStatus::kAccepted);
  site.add_follower();
  REQUIRE(site.pass_until([&] { return !site.offered.indexes().empty(); }));
  CHECK(site.pass_until([&] { return !site.kept(); }));
  site.pass(150'000);
  CHECK(has_checkpoint(disk));
  disk.set_free_space(100 << 20);
  CHECK(site.pass_until([&] { return !has_checkpoint(disk); }));
}

TEST_CASE("a snapshot that nobody uses goes after a while", "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  SECTION("the member that it was built for refused it, and is gone") {
    Site site(disk, every_entry());
    site.offered.does(Offered::Does::kRefuse);
    site.lead();
    site.write(20, 100);
    site.outgrow(Index{10});
    site.add_follower();
    REQUIRE(site.pass_until([&] { return site.offered.indexes().size() > 1; }));
    CHECK(site.kept());
    CHECK(site.store().stats().built_snapshot_count == 1);
    site.follower_is_up = false;
    site.pass(30'000);
    CHECK(site.kept());
    const std::size_t offers = site.offered.indexes().size();
    site.pass(40'000);
    CHECK_FALSE(site.kept());
    site.pass(30'000);
    CHECK_FALSE(site.kept());  // nor is one built for who can't be reached
    CHECK(site.offered.indexes().size() == offers);
    site.follower_is_up = true;
    CHECK(site.pass_until([&] { return site.offered.indexes().size() > offers; }));
  }
  SECTION("the member keeps refusing it") {
    Site site(disk, every_entry());
    site.offered.does(Offered::Does::kRefuse);
    site.lead();
    site.write(20, 100);
    site.outgrow(Index{10});
    site.add_follower();
    REQUIRE(site.pass_until([&] { return site.offered.indexes().size() > 1 && !site.kept(); }));
    site.offered.does(Offered::Does::kTake);
    site.pass(60'000);
    CHECK(site.pass_until([&] { return site.offered.received() != 0; }));
  }
}

TEST_CASE("a snapshot that can't be read is given up, and a new one is sent",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Site site(disk, every_entry());
  site.offered.does(Offered::Does::kRefuse);
  site.lead();
  site.write(200, kKilobyte);
  site.outgrow(Index{100});
  REQUIRE(site.snapshot_all_groups().status == CallStatus::kAccepted);  // flushes the memtables
  site.add_follower();
  REQUIRE(site.pass_until([&] { return !site.offered.indexes().empty(); }));
  disk.flip_data_tables();
  site.offered.does(Offered::Does::kTake);
  CHECK(site.pass_until([&] { return !site.kept(); }));
  disk.flip_data_tables();
  CHECK(site.pass_until([&] { return site.offered.received() > 0; }));
}

// It would be sent in the term of another leader.
TEST_CASE("a node that loses its leadership while it builds a snapshot drops it",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Site site(disk, never_by_size());
  site.lead();
  site.add_follower();
  site.exchange().send_snapshot(kData, kFollower);
  SECTION("it lost it") {
    site.lose_leadership();
    REQUIRE(site.pass_until([&] { return site.store().stats().built_snapshot_count == 1; }));
    (void)site.snapshot_all_groups();  // its reply comes after that of the build
    CHECK_FALSE(site.kept());
    CHECK(site.offered.indexes().empty());
  }
  SECTION("it still leads") {
    CHECK(site.pass_until([&] { return !site.offered.indexes().empty(); }));
  }
}

// ---- A snapshot that comes in -------------------------------------------------------------------

// Offers the same snapshot at each call, and returns the writer that the node has chosen for it.
std::shared_ptr<SnapshotWriter> offer_snapshot(Site& site) {
  SnapshotOffer offer;
  offer.metadata.group = kData;
  offer.metadata.snapshot = {Index{50}, Term{3}, {{kSelf, kFollower}, {}, {}}, Index{1}};
  offer.message = {kData,
                   {kFollower, kSelf, Term{3}, raft::InstallSnapshot{offer.metadata.snapshot}}};
  std::shared_ptr<SnapshotWriter> writer;
  site.exchange().on_snapshot_offered(
      offer, [&](const SnapshotOfferDecision& answer) { writer = answer.writer; });
  REQUIRE(site.pass_until([&] { return writer != nullptr; }));
  return writer;
}

// A broken stream reports nothing if a newer stream replaces it while it still writes a chunk.
TEST_CASE("the log shows each new connection of a snapshot, even if no break was reported",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Site site(disk, never_by_size(), {kSelf, kFollower});
  const std::shared_ptr<SnapshotWriter> writer = offer_snapshot(site);
  CHECK(site.logged("resuming a snapshot") == 0);
  site.exchange().on_connection_lost(kData, writer, "the stream ended");
  CHECK(offer_snapshot(site) == writer);
  CHECK(offer_snapshot(site) == writer);
  CHECK(site.logged("receiving a snapshot") == 1);
  CHECK(site.logged("resuming a snapshot") == 2);
}

TEST_CASE("a resumed snapshot is kept, even if the end of its older stream is reported late",
          "[snapshot][exchange][waits]") {
  MemoryDisk disk;
  Site site(disk, never_by_size(), {kSelf, kFollower});  // which does not vote
  std::shared_ptr<SnapshotWriter> writer = offer_snapshot(site);
  const std::weak_ptr<SnapshotWriter> same = writer;
  site.exchange().on_connection_lost(kData, same.lock(), "the older stream's end, heard late");
  site.pass(70'000);
  CHECK(site.exchange().has_incoming_snapshot(kData));
  site.exchange().on_connection_lost(kData, same.lock(), "the newer one's end");
  writer = nullptr;
  site.pass(50'000);
  CHECK(site.exchange().has_incoming_snapshot(kData));
  site.pass(20'000);
  CHECK_FALSE(site.exchange().has_incoming_snapshot(kData));
}

}  // namespace seshat::snapshot_exchange_test
