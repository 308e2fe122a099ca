// A ReplicatedStore in memory, for tests of commands and connections: keys in a std::map. The test decides
// when a proposal is applied and when the disk answers.
#ifndef SESHAT_TESTS_SUPPORT_MEMORY_STORE_HPP
#define SESHAT_TESTS_SUPPORT_MEMORY_STORE_HPP

#include <cstdint>
#include <deque>
#include <functional>
#include <iterator>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "support/fake_store.hpp"

namespace seshat::tests {

class MemoryMap final : public OrderedMap {
 public:
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    if (answer != Lookup::kFound) return answer;
    const auto found = bytes.find(key);
    if (found == bytes.end()) return Lookup::kAbsent;
    value = found->second;
    return Lookup::kFound;
  }
  // As if a SET had been applied.
  void set(std::string_view key, std::string_view value) {
    StoredValue stored;
    stored.data = value;
    std::string map_key;
    std::string record;
    build_value_row_key(0, slot_of(key), key, map_key);
    codec::encode(stored, record);
    bytes[map_key] = record;
  }

  std::map<std::string, std::string, std::less<>> bytes;
  Lookup answer = Lookup::kFound;  // anything else is what every get() answers
};

// The same rows, for readers that scan them.
class ScannedMap final : public OrderedMap {
 public:
  explicit ScannedMap(const MemoryMap& map) : map_(map) {}
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return map_.get(key, value);
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    std::string skip_to;
    for (auto row = map_.bytes.lower_bound(from); row != map_.bytes.end() && row->first < to;) {
      ++visited;
      if (!visit(row->first, row->second, skip_to)) break;
      row = skip_to.empty() ? std::next(row) : map_.bytes.lower_bound(skip_to);
      skip_to.clear();
    }
    return Lookup::kFound;
  }

  mutable std::size_t visited = 0;  // rows, by all scans

 private:
  const MemoryMap& map_;
};

inline CallReply call_reply(CallStatus status, std::string reason = {}) {
  CallReply reply;
  reply.status = status;
  reply.reason = std::move(reason);
  return reply;
}

// Proposals and reads wait in the order they came until the test lets them go.
class MemoryStore final : public FakeStore {
 public:
  struct Proposed {
    GroupId group;
    OperationType type;
    std::vector<std::string> arguments;
    Waiter* waiter;
    Index index;
    std::uint32_t database;
    std::string deferred_read_keys;
    bool must_not_publish;
  };
  struct Read {
    GroupId group;
    Index after;
    Waiter* waiter;
  };

  struct Administered {
    AdminRequest request;
    std::function<void(CallReply)> done;
  };

  [[nodiscard]] const RoutingTable& routing_table() const override { return shards; }
  WriteTicket propose(GroupId group, Operation operation, Waiter& waiter) override {
    if (refusal) {
      waiter.on_failed(*refusal);
      return {};
    }
    proposed.push_back({group,
                        operation.type,
                        {operation.arguments.begin(), operation.arguments.end()},
                        &waiter,
                        ++last_index,
                        operation.database,
                        std::string(operation.deferred_read_keys),
                        operation.must_not_publish});
    return {last_index};
  }
  [[nodiscard]] bool can_read_now(GroupId group, WriteTicket after, bool read_only) override {
    return (has_lease || (read_only && serves_read_only)) && applied[group] >= after.index;
  }
  void notify_when_readable(GroupId group, WriteTicket after, bool /*read_only*/,
                            Waiter& waiter) override {
    if (refusal) return waiter.on_failed(*refusal);
    reads.push_back({group, after.index, &waiter});
  }
  [[nodiscard]] std::uint64_t replica_generation(GroupId) const override { return generation; }
  void read_remotely(GroupId, WriteTicket, std::string, Waiter& waiter) override {
    remote_reads.push_back(&waiter);
  }
  [[nodiscard]] const OrderedMap& cached_rows(GroupId) const override { return memory; }
  void read_from_disk(GroupId, DiskReadKind, std::function<void(const OrderedMap&)> work) override {
    disk_reads.push_back(std::move(work));
  }
  [[nodiscard]] ShardView open_view(GroupId group, std::uint32_t database) override {
    return view_of(group, database, std::make_shared<MemoryMap>(disk));
  }
  [[nodiscard]] std::shared_ptr<const ShardView> hold_view(GroupId group,
                                                           std::uint32_t database) override {
    const auto rows = std::make_shared<MemoryMap>(memory);
    rows->answer = disk.answer;
    return std::make_shared<ShardView>(view_of(group, database, rows));
  }
  [[nodiscard]] bool can_pause_before_writes(GroupId) const override { return generation != 0; }
  void pause_before_write(GroupId, WriteTicket write, ApplyPauses::Callback callback) override {
    pauses[write.index] = std::move(callback);
  }
  [[nodiscard]] ClusterVersion cluster_version() const override { return version; }
  [[nodiscard]] bool all_nodes_have_lua() const override { return has_lua; }
  void post(std::function<void()> work) override { posted.push_back(std::move(work)); }
  void run_on_shard_change_or_tick(GroupId, std::function<void()> work) override {
    awaiting.push_back(std::move(work));
  }
  [[nodiscard]] std::string format_refusal_error(GroupId /*group*/, std::optional<Slot> slot,
                                                 Refusal refused,
                                                 ClientPort /*port*/) const override {
    return "REFUSED " + std::to_string(slot.value_or(0)) + " " +
           std::to_string(static_cast<int>(refused));
  }
  [[nodiscard]] bool is_disk_full(GroupId) const override { return disk_full; }
  [[nodiscard]] bool pause_if_backlog_full(GroupId group) override {
    return log_full || group == full_group;
  }
  void send_admin_request(AdminRequest request, std::function<void(CallReply)> done) override {
    if (admin_reply) return done(*admin_reply);
    administered.push_back({request, std::move(done)});
  }

  // Removals are remembered by key, so that a WATCH need not ask for that first.
  void keep_removals(Index since = Index{1}) {
    AppliedState state;
    state.applied_index = since;
    state.removal_tracking_start_index = since;
    memory.bytes[std::string(kAppliedStateRowKey)] = codec::encode(state);
  }
  // The oldest proposal is committed and applied.
  void apply_next(Outcome outcome = {}) {
    const Proposed next = take(proposed);
    if (const auto pause = pauses.extract(next.index)) pause.mapped()(1, std::nullopt);
    applied[next.group] = next.index;
    if (next.type == OperationType::kSet) memory.set(next.arguments[0], next.arguments[1]);
    if (next.type == OperationType::kTrackRemovals) keep_removals(next.index);
    next.waiter->on_done(outcome);
  }
  void fail_next(Refusal refused) { take(proposed).waiter->on_failed(refused); }
  // The oldest read may look now.
  void read_next() { take(reads).waiter->on_read_allowed(); }
  // The cluster answers the oldest administration.
  void finish_admin(const CallReply& reply) { take(administered).done(reply); }
  void fail_next_read(Refusal refused) { take(reads).waiter->on_failed(refused); }
  // The pool and the loop do what waits for them.
  void finish_disk_reads() {
    while (!disk_reads.empty()) take(disk_reads)(disk);
    while (!posted.empty()) take(posted)();
  }

  void tick() {
    for (const auto& work : std::exchange(awaiting, {})) work();
    finish_disk_reads();
  }

  MemoryMap memory;
  MemoryMap disk;
  std::uint64_t generation = 1;  // of the local replica; 0: there is none
  bool has_lease = true;
  bool serves_read_only = false;  // without one, to clients that said READONLY
  bool disk_full = false;
  bool log_full = false;
  RoutingTable shards;
  std::optional<GroupId> full_group;  // its log
  ClusterVersion version = ClusterVersion::kNewest;
  bool has_lua = !lacks_lua(kThisBuildCapabilities);  // on every node
  std::optional<Refusal> refusal;
  std::deque<Proposed> proposed;
  std::deque<Read> reads;
  std::map<Index, ApplyPauses::Callback> pauses;
  std::vector<Waiter*> remote_reads;
  std::deque<std::function<void(const OrderedMap&)>> disk_reads;
  std::deque<std::function<void()>> posted;
  std::deque<std::function<void()>> awaiting;
  std::deque<Administered> administered;
  std::optional<CallReply> admin_reply;  // set: the answer comes at once
  Index last_index;
  mutable std::map<GroupId, Index> applied;

 private:
  template <class T>
  static T take(std::deque<T>& queue) {
    T first = std::move(queue.front());
    queue.pop_front();
    return first;
  }
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_MEMORY_STORE_HPP
