// SPDX-License-Identifier: Apache-2.0
// seshat/kv/replicated_store.hpp - the interface through which commands access the replicated keys.
//
//   propose() ──> log entry ──> applied by every replica ──> Waiter::done(outcome)
//   read()    ──> this node may serve the read           ──> Waiter::readable(): look at cached()
//
// node/client_store.hpp implements this interface over Raft and RocksDB; tests implement it in memory.
//
// Threads: the event loop, unless a function says otherwise.
#ifndef SESHAT_KV_REPLICATED_STORE_HPP
#define SESHAT_KV_REPLICATED_STORE_HPP

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "seshat/backup/record.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/shards/guard.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// Identifies a write that is under way, so that later reads of the same connection wait for it: its
// index in the log or, if another node proposes it, the id that Forwarding gave it. A write that
// was refused has neither.
struct WriteMark {
  Index index;
  std::uint64_t forwarded_id = 0;

  [[nodiscard]] bool was_refused() const { return index == Index{} && forwarded_id == 0; }
  friend bool operator==(const WriteMark&, const WriteMark&) = default;
};

// A backup that has begun: its id for further calls, and what it is a copy of.
struct BackupStart {
  std::uint64_t id = 0;
  backup::Info info;
};

// The RDB file that BGSAVE writes on this node.
struct SaveStatus {
  bool is_running = false;
  std::uint64_t last_saved_at_secs = 0;  // since 1970; at first, when the node started
  std::string problem = {};              // why the last one failed; empty: it did not
  std::uint64_t began_ms = 0;            // the current or last one, by ServerControl::now_ms()
  std::optional<std::uint64_t> last_took_ms = {};  // nullopt: none has ended yet
};

// Executes reads for nodes that have no replica (server/requests/remote_reads.hpp).
class RemoteReader {
 public:
  // The state of the group is new enough now. The answer is Outcome::reply.
  virtual void answer(GroupId group, const std::string& body, Waiter& waiter) = 0;

 protected:
  ~RemoteReader() = default;
};

template <class T>
T& shared_default() {
  static T object;
  return object;
}

// What applied entries have changed (node/shard_reports.hpp).
class KeyReports {
 public:
  virtual ~KeyReports() = default;
  // See AppliedReports::listen(), take() and ignore(). While this node is cut off or far behind,
  // take_changed_keys() reports repeatedly that any key may have changed.
  [[nodiscard]] virtual bool report_gained_keys(GroupId group) = 0;
  [[nodiscard]] virtual GainedKeys take_gained_keys(GroupId group) = 0;
  [[nodiscard]] virtual bool report_changed_keys(GroupId group) = 0;
  [[nodiscard]] virtual ChangedKeys take_changed_keys(GroupId group) = 0;
  virtual void ignore_changed_keys(GroupId group) = 0;
};

// See node/backups.hpp. `done` is called once, on the event loop, perhaps before the call returns.
// Errors are those for the client, such as "ERR busy: ...".
class BackupSource {
 public:
  virtual ~BackupSource() = default;
  // The backup contains every write that was acknowledged before this call.
  virtual void begin(const std::function<void(Result<BackupStart>)>& done) = 0;
  // Returns the next records (backup/record.hpp); empty: there are no more.
  virtual void read(std::uint64_t id, const std::function<void(Result<std::string>)>& done) = 0;
  // Lets read() return the ACL users, too. Call it before the first read().
  virtual void include_users(std::uint64_t id) = 0;
  virtual void end(std::uint64_t id) = 0;
};

class ReplicatedStore {
 public:
  virtual ~ReplicatedStore() = default;
  // The table stays at this address, and follows the map.
  [[nodiscard]] virtual const RoutingTable& routing() const = 0;
  [[nodiscard]] virtual KeyReports& reports() = 0;
  [[nodiscard]] virtual BackupSource& backups() = 0;
  // nullopt: no leader is known.
  [[nodiscard]] virtual std::optional<bool> leads(GroupId group) const = 0;
  // Whether a client of Redis Cluster may take this node for the master of the shard, although
  // another one leads it. The client has not been told the masters for `ms`.
  [[nodiscard]] virtual bool was_master(GroupId group, std::uint64_t ms) const = 0;
  // See Placement::replica_number. Without a replica, cached() and the reads from disk have no keys,
  // and reads must use read_remotely().
  [[nodiscard]] virtual std::uint64_t replica_number(GroupId group) const = 0;
  // The leader gives `body` to its RemoteReader. waiter.done() gets the answer.
  virtual void read_remotely(GroupId group, WriteMark after, std::string body, Waiter& waiter) = 0;
  // While some group elects a leader (LocalNode::await_leader): whether this one does.
  [[nodiscard]] virtual bool awaits_leader(GroupId group) const = 0;
  // Proposes the operation with the leader's time, or forwards it to the leader; see
  // Replica::propose.
  virtual WriteMark propose(GroupId group, Operation operation, Waiter& waiter) = 0;
  // The same for an operation with keys of several shards (node/coordinator.hpp). last_commit_step()
  // then says what later reads must wait for.
  virtual void propose_in_parts(const Operation& operation, std::uint64_t waited_ms,
                                Waiter& waiter) = 0;
  [[nodiscard]] virtual WriteMark last_commit_step(GroupId group) const = 0;
  [[nodiscard]] virtual const SharedGuard& guard(GroupId group) const = 0;
  // Runs `work` when the map, or the guard or the leader of the group has changed, or with the next
  // tick.
  virtual void await_change(GroupId group, std::function<void()> work) = 0;
  // Slots that have lately left shards for which was_master() was true.
  [[nodiscard]] virtual KeyUnits former_slots() const = 0;

  // See Replica::readable and Replica::read. `read_only`: the client sent READONLY, so that a
  // follower may serve it.
  [[nodiscard]] virtual bool readable(GroupId group, WriteMark after, bool read_only) = 0;
  virtual void read(GroupId group, WriteMark after, bool read_only, Waiter& waiter) = 0;
  // Whether this node forwards what only the leader can do, instead of redirecting the client.
  // `follows_moved`: the client can be redirected.
  [[nodiscard]] virtual bool forwards(bool follows_moved) const = 0;
  // A write of this client would be redirected to another node.
  [[nodiscard]] virtual bool redirects(GroupId group, bool follows_moved) const = 0;
  // The users that have changed since the last call, as far as this node has applied the log.
  [[nodiscard]] virtual ChangedUsers take_changed_users() = 0;
  // Whether this node has the users of its cluster. A new node has them when it has caught up for
  // the first time.
  [[nodiscard]] virtual bool check_users() = 0;
  // What is in memory: lookups return kNotInMemory instead of waiting for the disk.
  [[nodiscard]] virtual const OrderedMap& cached(GroupId group) const = 0;
  // The numbers of the databases in the row keys of this group. Any thread may use the result.
  [[nodiscard]] virtual const DatabaseNumbers& databases(GroupId group) const = 0;
  // For OBJECT IDLETIME; null: uses of keys are not recorded. Any thread may use the result.
  [[nodiscard]] virtual KeyUses* key_uses(GroupId group) = 0;
  // Runs `work` on the pool, where lookups wait for the disk.
  virtual void read_from_disk(GroupId group, DiskRead how,
                              std::function<void(const OrderedMap&)> work) = 0;
  // The times by which a read of this group decides whether a key has expired. `read_only` as in
  // read().
  [[nodiscard]] virtual ReadTimes times(GroupId group, bool read_only) const = 0;
  // Returns the version as this node knows it. It never falls.
  [[nodiscard]] virtual ClusterVersion cluster_version() const = 0;
  // Returns whether every node of the cluster can run scripts.
  [[nodiscard]] virtual bool all_have_lua() const = 0;
  // Runs `work` on the event loop. Any thread.
  virtual void post(std::function<void()> work) = 0;
  // The error text for a refused request to `group`. The client is redirected only if there is a `slot`; with `by_tls`, to a port for TLS.
  [[nodiscard]] virtual std::string refusal_text(GroupId group, std::optional<Slot> slot,
                                                 Refusal refusal, bool by_tls) const = 0;
  // Fewer replicas than a majority have enough free disk space, so data may not grow.
  [[nodiscard]] virtual bool disk_is_full(GroupId group) const = 0;
  // True: uncommitted writes fill the memory of the group's log, or too many forwarded writes wait for
  // the leader. Further writes stay in the input buffers of their connections until
  // Connection::pause_changed().
  [[nodiscard]] virtual bool pause_if_full(GroupId group) = 0;
  // The same for a request that depends on the version of a new cluster, which is about to rise.
  [[nodiscard]] virtual bool pause_for_version() = 0;
  // Sends the request to the node that can execute it. `done` is called exactly once, on the event
  // loop, perhaps before this returns.
  virtual void administer(AdminRequest request, std::function<void(CallReply)> done) = 0;

  // Whether there is an SQL database, too, which needs a backup of its own.
  [[nodiscard]] virtual bool has_sql() const = 0;
};

}  // namespace seshat

#endif  // SESHAT_KV_REPLICATED_STORE_HPP
