// Users as log entries change them, on every replica.
#include "seshat/kv/users.hpp"

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/state_machine.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"

namespace seshat::user_store_test {
namespace {

struct Replica {
  // Applies a change and returns the reply.
  std::string change(std::vector<std::string_view> arguments) {
    Operation operation;
    operation.type = OperationType::kChangeAclUsers;
    operation.arguments = std::move(arguments);
    return apply(operation);
  }
  std::string apply(const Operation& operation) {
    fuzz::DirectBatch batch(map);
    const raft::Entry entry{Term{1}, Index{++index}, raft::EntryType::kNormal,
                            std::make_shared<const std::string>(codec::encode(operation))};
    const auto outcomes = machine.apply(batch, {entry});
    REQUIRE(outcomes);
    machine.on_batch_visible();
    return outcomes->at(0).reply;
  }
  // "alice=on ...", or "alice deleted", for all that has changed.
  std::vector<std::string> changes() {
    const ChangedUsers changed = machine.user_change_queue().take_changes();
    std::vector<std::string> lines;
    if (changed.lists_all_users) lines.emplace_back("all");
    for (const auto& [name, user] : changed.users) {
      lines.push_back(name + (user ? "=" + acl::format_user_rules(*user) : " deleted"));
    }
    return lines;
  }

  KeyValueStateMachine machine;
  tests::MemoryMap map;
  std::uint64_t index = 0;
};

using Lines = std::vector<std::string>;

}  // namespace

TEST_CASE("a change of a user is reported to the node once", "[users]") {
  Replica replica;
  CHECK(replica.changes().empty());
  CHECK(replica.change({"set", "alice", "on", "~a*"}) == "+OK\r\n");
  CHECK(replica.change({"set", "alice", "+get"}) == "+OK\r\n");
  CHECK(replica.changes() == Lines{"alice=on sanitize-payload ~a* resetchannels -@all +get"});
  CHECK(replica.changes().empty());
  CHECK(replica.change({"delete", "nobody", "alice", "alice"}) == ":1\r\n");
  CHECK(replica.changes() == Lines{"alice deleted"});
}

TEST_CASE("the default user begins with all permissions", "[users]") {
  Replica replica;
  CHECK(replica.change({"set", "default", "-@dangerous"}) == "+OK\r\n");
  CHECK(replica.changes() == Lines{"default=on nopass sanitize-payload ~* &* +@all -@dangerous"});
}

TEST_CASE("users are there after a restart, whatever their names are", "[users]") {
  Replica replica;
  const Lines names = {"", "alice", std::string(300, 'x')};
  for (const std::string& name : names) replica.change({"set", name, "on", "(+get ~a)"});
  replica.change({"set", "bob"});
  replica.change({"delete", "bob"});
  Operation flush;
  flush.type = OperationType::kCommand;
  flush.arguments = {"flushall"};
  CHECK(replica.apply(flush) == "+OK\r\n");
  (void)replica.changes();

  KeyValueStateMachine restarted;
  REQUIRE(restarted.load_state(replica.map));
  const ChangedUsers users = restarted.user_change_queue().take_changes();
  CHECK(users.lists_all_users);
  REQUIRE(users.users.size() == names.size());
  for (const std::string& name : names) {
    CHECK(acl::format_user_rules(*users.users.at(name)) ==
          "on sanitize-payload resetchannels -@all (~a resetchannels -@all +get)");
  }
}

TEST_CASE("FLUSHALL and FLUSHDB keep users, functions and scripts", "[users]") {
  for (const std::string_view name : {"flushall", "flushdb"}) {
    Replica replica;
    const auto run = [&](std::vector<std::string_view> arguments) {
      Operation operation;
      operation.type = OperationType::kCommand;
      operation.max_value_size_bytes = 100;
      operation.arguments = std::move(arguments);
      return replica.apply(operation);
    };
    replica.change({"set", "alice", "on"});
    run({"append", "a", "1"});
    CHECK(run({name}) == "+OK\r\n");
    CHECK(run({"append", "a", "12"}) == ":2\r\n");
    CHECK(replica.change({"set", "alice", "+get"}) == "+OK\r\n");
    CHECK(replica.changes() == Lines{"alice=on sanitize-payload resetchannels -@all +get"});
  }
}

TEST_CASE("a node does not start with users that it can't read", "[users]") {
  Replica replica;
  replica.change({"set", "alice", "on"});
  for (auto& [key, value] : replica.map.bytes) {
    if (key.ends_with("alice")) value = "2\non";  // of a later release
  }
  const auto restored = KeyValueStateMachine().load_state(replica.map);
  REQUIRE_FALSE(restored);
  CHECK_THAT(restored.error().text,
             ContainsSubstring("alice") && ContainsSubstring("newer version"));
}

TEST_CASE("a rule that another change has made wrong changes nothing", "[users]") {
  Replica replica;
  replica.change({"set", "alice", "allkeys"});
  (void)replica.changes();
  CHECK_THAT(replica.change({"set", "alice", "on", "~a"}),
             StartsWith("-ERR Error in ACL SETUSER modifier '~a': Adding a pattern"));
  CHECK(replica.changes().empty());
}

TEST_CASE("the rules of one user are bounded", "[users]") {
  Replica replica;
  const std::string pattern = "~" + std::string(kMaxUserRulesBytes / 2, 'a');
  CHECK(replica.change({"set", "alice", pattern}) == "+OK\r\n");
  CHECK_THAT(replica.change({"set", "alice", pattern + "b"}),
             StartsWith("-ERR the rules of a user"));
  CHECK_THAT(replica.change({"set", std::string(kMaxUserNameBytes + 1, 'a')}),
             StartsWith("-ERR the name of a user"));
}

TEST_CASE("nodes forward only changes of users that a client could have asked for", "[users]") {
  const auto is_proposable = [](std::vector<std::string_view> arguments) {
    Operation operation;
    operation.type = OperationType::kChangeAclUsers;
    operation.arguments = std::move(arguments);
    return kv::is_proposable(operation, {});
  };
  CHECK(is_proposable({"set", "alice", "on"}));
  CHECK(is_proposable({"delete", "alice", "bob"}));
  CHECK_FALSE(is_proposable({}));
  CHECK_FALSE(is_proposable({"set"}));
  CHECK_FALSE(is_proposable({"set", "a b"}));
  CHECK_FALSE(is_proposable({"delete", "default"}));
  CHECK_FALSE(is_proposable({"rename", "a", "b"}));
}

}  // namespace seshat::user_store_test
