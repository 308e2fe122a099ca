// The driver of service.hpp in virtual time, with threads that run in any order.
#include "seshat/service/driver.hpp"

#include <set>

#include "support/catch.hpp"
#include "support/service_journal.hpp"

namespace seshat::service::test::driver_test {

using Member = SimulatedMember;
using Kind = Failure::Kind;
constexpr std::uint64_t kForEver = UINT64_MAX;

struct Group : SimulatedGroup {
  explicit Group(std::uint64_t seed = 1, std::size_t snapshot_bytes = 1 << 20)
      : SimulatedGroup(seed, make_journal, snapshot_bytes) {
    intercept = [this](MemberId from, MemberId to, const std::string& packet) {
      if (to == slow_member) slow_link.emplace_back(from, packet);
      return to == slow_member;
    };
  }
  void step() {
    link_credit_bytes = slow_link.empty() ? 0 : link_credit_bytes + link_bytes_per_tick;
    for (; !slow_link.empty() && slow_link[0].second.size() <= link_credit_bytes;
         slow_link.pop_front()) {
      link_credit_bytes -= slow_link[0].second.size();
      members[slow_member - 1].driver->receive(slow_link[0].first, slow_link[0].second);
    }
    SimulatedGroup::step();
  }
  void run_for(std::uint64_t duration_ms) {
    for (std::uint64_t ms = 0; ms < duration_ms; ms += Driver::kTickMs) step();
  }
  template <class Condition>
  void await(Condition condition) {
    for (int i = 0; i < 10'000 && !condition(); ++i) step();
    REQUIRE(condition());
  }
  Member& leader() {
    const auto leads = [](Member& member) { return member.driver->status().leader == member.id; };
    await([&] { return std::ranges::count_if(members, leads) == 1; });
    return *std::ranges::find_if(members, leads);
  }
  OnReply keep_reply() {
    kept.reset();
    return [this](const Reply& reply) { kept = reply; };
  }
  Reply reply() {
    await([&] { return kept.has_value(); });
    return *kept;
  }
  Reply propose(Member& member, const std::string& command) {
    member.driver->propose(command, keep_reply());
    return reply();
  }
  void write_mb(int count) {
    while (count-- > 0) REQUIRE(propose(leader(), std::string(kMaxCommandBytes, ' ')));
  }
  Reply change(MemberId id, const std::string& address) {
    leader().driver->change_member(id, address, keep_reply());
    return reply();
  }

  // Returns the leader, when all founders know each other's folders.
  Member& settle() {
    REQUIRE(propose(leader(), "a"));
    run_for(1'000);
    REQUIRE(propose(leader(), "b"));
    run_for(1'000);
    return leader();
  }
  Member& follower(MemberId number = 1) { return members[(leader().id + number - 1) % 3]; }

  MemberId slow_member = 0;  // gets its packets through `slow_link`
  std::deque<std::pair<MemberId, std::string>> slow_link;
  std::size_t link_bytes_per_tick = 0, link_credit_bytes = 0;
  std::optional<Reply> kept;
};

// Remembers what the replies have promised.
struct Clients {
  void use(Member& member, std::size_t padding_bytes) {
    const std::string name = std::to_string(1'000'000 + ++command_count) + ";";
    member.driver->propose(name + std::string(padding_bytes, ' '),
                           [this, name](const Reply& reply) {
                             if (reply) acknowledged.emplace(std::stoul(*reply), name);
                             if (!reply && !reply.error().may_have_run) refused.insert(name);
                           });
    const std::size_t min_size = acknowledged.empty() ? 0 : acknowledged.rbegin()->first + 1;
    member.driver->read([&member] { return std::to_string(journal_of(member).text.size()); },
                        [min_size](const Reply& reply) {
                          if (reply) REQUIRE(std::stoul(*reply) >= min_size);
                        });
  }
  void check(const std::string& text) const {
    for (const auto& [offset, name] : acknowledged)
      REQUIRE(text.substr(offset, name.size()) == name);
    std::set<std::string> forbidden = refused;
    for (std::size_t end = text.find(';'); end != std::string::npos; end = text.find(';', end + 1))
      REQUIRE(forbidden.insert(text.substr(end - 7, 8)).second);
  }

  int command_count = 0;
  std::multimap<std::size_t, std::string> acknowledged;  // by offset
  std::set<std::string> refused;
};

TEST_CASE("a service keeps the promises of its replies through random faults", "[service][long]") {
  int install_count = 0;
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    Group group(seed);
    Clients clients;
    group.is_lossy = true;
    for (int i = 0; i < 4000; ++i, group.step()) {
      Member& member = group.members[group.random() % 5];
      clients.use(member, group.one_in(20) ? 100'000 : 0);
      group.disturb();
    }
    group.cut_off.clear();
    group.run_for(20'000);
    Member& leader = group.leader();
    REQUIRE(group.propose(leader, " "));
    clients.check(journal_of(leader).text);
    for (const auto& voter : leader.driver->status().voters) {
      const Member& member = group.members[voter.first - 1];
      group.await([&] { return journal_of(member).text == journal_of(leader).text; });
      CHECK_THAT(member.log, !ContainsSubstring("WARNING"));
      install_count += member.log.find("installs") != std::string::npos;
    }
  }
  CHECK(install_count > 5);
}

TEST_CASE("a failure of a service names the leader, and says whether the command may have run",
          "[service]") {
  Group group;
  Member& leader = group.leader();
  const Failure redirect = group.propose(group.members[leader.id % 3], "x").error();
  CHECK((redirect.kind == Kind::kNotLeader && !redirect.may_have_run));
  CHECK(redirect.leader == leader.id);
  CHECK(group.propose(leader, std::string(kMaxCommandBytes, 'x')));
  CHECK(group.propose(leader, std::string(kMaxCommandBytes + 1, 'x')).error().kind ==
        Kind::kRefused);
  group.cut_off = {leader.id};
  const Failure timeout = group.propose(leader, "x").error();
  CHECK((timeout.kind == Kind::kTimeout && timeout.may_have_run));
  CHECK(!group.propose(leader, "x").error().may_have_run);
}

TEST_CASE("commands that arrive during a sync share the next one, up to a bound", "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  member.run_for(500);
  member.disk.append_count = 0;
  std::size_t success_count = 0;
  for (std::size_t i = 0; i < kMaxOpenRequests + 5; ++i) {
    member.driver->propose("x", [&](const Reply& reply) { success_count += reply ? 1 : 0; });
    member.driver->work();
  }
  for (int i = 0; i < 100; ++i) member.run(static_cast<Member::Thread>(i % 3));
  CHECK(success_count == kMaxOpenRequests);
  CHECK(member.disk.append_count <= 12);  // the window of pace.hpp grows in steps
}

TEST_CASE("a member whose disk fails stops, and the others continue", "[service]") {
  Group group;
  Member& broken = group.leader();
  REQUIRE(group.propose(broken, "x"));
  broken.disk.is_broken = true;
  const Failure failure = group.propose(broken, "y").error();
  CHECK((failure.kind == Kind::kStopped && failure.may_have_run));
  CHECK(broken.driver->status().failure.ends_with("the disk is broken"));
  CHECK(group.propose(group.leader(), "z"));
}

TEST_CASE("a leader whose disk hangs during a snapshot is replaced", "[service]") {
  Group group;
  Member& leader = group.leader();
  leader.driver->propose(std::string(kMaxCommandBytes, ' '),
                         [&](const Reply&) { leader.stalled_until_ms[Member::kDisk] = kForEver; });
  group.await([&] { return leader.stalled_until_ms[Member::kDisk] != 0; });
  CHECK(!group.propose(leader, "x"));
  CHECK(group.propose(group.leader(), "y"));
}

TEST_CASE("a member behind a slow link catches up with one snapshot", "[service]") {
  const auto [bytes_per_tick, further_mb] = GENERATE(std::pair(2000U, 0), std::pair(20'000U, 12));
  Group group;
  group.write_mb(7);
  group.slow_member = 4;
  group.link_bytes_per_tick = bytes_per_tick;
  group.leader().driver->change_member(4, "a", [](const Reply&) {});
  group.write_mb(further_mb);
  const Member& slow = group.members[3];
  group.await([&] { return journal_of(slow).text == journal_of(group.leader()).text; });
  CHECK(slow.log.find("installs") != std::string::npos);
  CHECK(slow.log.find("installs") == slow.log.rfind("installs"));
}

TEST_CASE("removing a member cancels its addition", "[service]") {
  Group group;
  group.cut_off = {4};
  CHECK(group.change(4, "1").error().text.starts_with("member 1 has this address"));
  Driver& leader = *group.leader().driver;
  bool has_failed = false;
  leader.change_member(4, "typo", [&](const Reply& reply) { has_failed = !reply; });
  group.await([&] { return leader.status().joining == Members{{4, "typo"}}; });
  CHECK((group.change(4, "") && has_failed && leader.status().joining.empty()));
}

TEST_CASE("a member warns if its folder was set back", "[service]") {
  Group group;
  group.settle();
  Member& follower = group.follower();
  const Stored copy = follower.disk.stored;
  REQUIRE(group.propose(group.leader(), "x"));
  group.run_for(1'000);
  follower.disk.stored = copy;
  follower.restart();
  group.await([&] { return journal_of(follower).text == "abx"; });
  CHECK(follower.log.find("WARNING") != std::string::npos);
}

TEST_CASE("a mistaken change of members does not stop a service", "[service]") {
  Group group;
  const MemberId leader = group.leader().id, dead = leader % 3 + 1;
  group.cut_off = {dead, 4};
  CHECK(group.change(leader, "").error().kind == Kind::kRefused);  // before the death shows
  CHECK(group.change(4, "wrong").error().kind == Kind::kTimeout);
  CHECK(group.change(dead, "other").error().kind == Kind::kRefused);
  group.cut_off = {dead};
  group.leader().driver->change_member(4, "right", group.keep_reply());
  group.leader().driver->change_member(4, "second", [](const Reply& reply) { CHECK(!reply); });
  CHECK(group.reply());
  CHECK(group.change(dead, ""));
  CHECK(group.change(leader, ""));
  REQUIRE(group.propose(group.leader(), "x"));
  CHECK(group.leader().driver->status().voters ==
        Members{{dead % 3 + 1, std::to_string(dead % 3 + 1)}, {4, "right"}});
}

// ---- Identity -----------------------------------------------------------------------------------

bool has(const std::string& text, std::string_view part) { return text.find(part) != text.npos; }

TEST_CASE("a founder with an emptied folder stops, and the leader says why", "[service]") {
  Group group;
  Member& leader = group.settle();
  Member& emptied = group.follower();
  emptied.disk.stored = {};
  emptied.restart();
  group.run_for(3'000);
  CHECK(has(emptied.driver->status().failure, "with another folder"));
  CHECK(emptied.disk.stored.entries.empty());
  CHECK(has(leader.driver->status().followers[emptied.id].problem, "its folder is unknown"));
  CHECK(group.propose(leader, "x"));
}

TEST_CASE("two emptied founders do not form a second group beside the third", "[service]") {
  Group group;
  group.settle();
  for (Member& member : group.members) {
    if (member.id != 3) member.disk.stored = {};
    member.restart();
  }
  group.run_for(5'000);
  for (const MemberId id : {1, 2})
    CHECK(has(group.members[id - 1].driver->status().failure, "another folder"));
  CHECK(group.members[2].driver->status().failure.empty());
}

TEST_CASE("a forgotten member of an earlier group neither stops a new one, nor joins it",
          "[service]") {
  Group group;
  group.settle();
  REQUIRE(group.change(4, "4"));
  group.run_for(1'000);
  group.cut_off = {4};
  for (const MemberId id : {1, 2, 3}) {
    group.members[id - 1].disk.stored = {};
    group.members[id - 1].restart();
  }
  Member& leader = group.settle();
  group.cut_off.clear();
  group.run_for(5'000);
  CHECK(group.propose(leader, "x"));
  CHECK(has(leader.log, "WARNING: a process with the id 4"));
  CHECK(group.change(4, "4").error().kind == Kind::kRefused);
  CHECK(journal_of(group.members[3]).text == "ab");
}

TEST_CASE("the id of a removed member can return only with its folder", "[service]") {
  Group group;
  group.settle();
  REQUIRE(
      (group.change(4, "4") && group.change(4, "") && group.change(4, "4") && group.change(4, "")));
  group.members[3].disk.stored = {};
  group.members[3].restart();
  CHECK(has(group.change(4, "4").error().text, "new id and an empty folder"));
}

TEST_CASE("a copy of a member that runs beside it is reported", "[service]") {
  Group group;
  Member& leader = group.settle();
  Member copy(group.follower().id, leader.founders, make_journal);
  copy.disk.stored = group.follower().disk.stored;
  copy.now_ms = 77;
  copy.restart();
  for (int i = 0; i < 120; ++i, group.step()) {
    copy.run_for(Driver::kTickMs);
    for (const auto& [to, packet] : std::exchange(copy.sent, {}))
      group.members[to - 1].driver->receive(copy.id, packet);
  }
  CHECK(has(leader.log, "two processes use this id"));
}

TEST_CASE("a restarted member knows the folders of its log, committed or not", "[service]") {
  Group group;
  Member& leader = group.leader();
  group.run_for(1'000);
  Member &away = group.follower(), &emptied = group.follower(2);
  group.cut_off = {away.id};
  REQUIRE(group.propose(leader, "x"));
  group.cut_off = {leader.id};
  emptied.disk.stored = {};
  for (Member* member : {&away, &emptied}) member->restart();
  group.run_for(5'000);
  CHECK(has(emptied.driver->status().failure, "another folder"));
  CHECK(away.driver->status().leader == 0);
}

// Makes a folder as release 1.2 would have left it.
void remove_ids(Stored& stored) {
  stored.owner = stored.owner.substr(0, stored.owner.find(" ("));
  for (raft::Entry& entry : stored.entries) {
    if (address_in(entry)) entry.data = nullptr;
  }
}

TEST_CASE("an upgrade with a wrong folder does not lock the right one out", "[service]") {
  Group group;
  group.settle();
  for (Member& member : group.members) remove_ids(member.disk.stored);
  Member& third = group.members[2];
  const Stored right_folder = std::exchange(third.disk.stored, {});
  for (Member& member : group.members) member.restart();
  REQUIRE(group.propose(group.leader(), "c"));
  CHECK(has(third.driver->status().failure, "another folder"));
  third.disk.stored = right_folder;
  third.restart();
  group.await([&] { return journal_of(third).text == "abc"; });
}

TEST_CASE("a restored group refuses a folder of release 1.2", "[service]") {
  Group group;
  group.settle();
  remove_ids(group.members[2].disk.stored);
  for (Member& member : group.members) {
    if (member.id != 3) member.disk.stored = {};
    if (member.id != 3) member.initial_state = "saved";
    member.restart();
  }
  group.run_for(5'000);
  CHECK(*group.propose(group.leader(), "x") == "5");
  CHECK(has(group.leader().log, "belongs to another group"));
}

// ---- Progress -----------------------------------------------------------------------------------

TEST_CASE("a slow state machine refuses commands that it can't run in time", "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  for (int i = 0; i < 200; ++i) {  // these fast commands must not let more slow ones in
    member.driver->propose("", [](const Reply&) {});
    for (int round = 0; round < 9; ++round) member.run(static_cast<Member::Thread>(round % 3));
    if (i < 20) member.run_for(Driver::kTickMs);
  }
  journal_of(member).on_apply = [&] { member.tick(); };
  std::size_t success_count = 0, timeout_count = 0, early_refusal_count = 0;
  while (member.now_ms < 30'000) {
    for (int i = 0; i < 300; ++i) {
      member.driver->propose("x", [&, sent_at_ms = member.now_ms](const Reply& reply) {
        success_count += reply ? 1 : 0;
        timeout_count += !reply && reply.error().may_have_run ? 1 : 0;
        early_refusal_count += !reply && member.now_ms == sent_at_ms ? 1 : 0;
      });
    }
    member.run_for(Driver::kTickMs);
  }
  member.run_for(6'000);
  CHECK((timeout_count == 0 && success_count == journal_of(member).text.size()));
  CHECK((success_count > 300 && early_refusal_count > 10 * success_count));
}

TEST_CASE("a few slow commands among fast ones let no command run and time out", "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  const std::uint64_t sync_ms = GENERATE(25, 150, 250);
  CAPTURE(sync_ms);
  member.run_for(1'000);
  for (int i = 0; i < 5'000; ++i) member.driver->propose("long ago", [](const Reply&) {});
  member.run_for(7'000);
  std::size_t applied_count = 0, timeout_count = 0, open_count = 0;
  const auto sync_and_tick = [&] {  // the disk also works during a slow command
    if (member.now_ms % sync_ms == 0) member.run(Member::kDisk);
    member.tick();
  };
  journal_of(member).on_apply = [&] {
    if (++applied_count % 10 != 0) return;
    for (int i = 0; i < 24; ++i) sync_and_tick();
  };
  for (int i = 0; i < 20; ++i, member.run_for(100))
    member.driver->propose("x", [](const Reply&) {});
  while (member.now_ms < 60'000) {
    for (std::size_t count = 150 - std::exchange(open_count, 150); count > 0; --count) {
      member.driver->propose("x", [&](const Reply& reply) {
        --open_count;
        timeout_count += !reply && reply.error().may_have_run ? 1 : 0;
      });
    }
    for (const auto thread : {Member::kLoop, Member::kMachine}) member.run(thread);
    sync_and_tick();
  }
  CHECK(timeout_count == 0);
  CHECK(applied_count > (sync_ms == 25 ? 500 : 100));
}

TEST_CASE("pairs of slow commands do not throttle a light load", "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  member.run_for(1'000);
  std::size_t applied_count = 0, failure_count = 0;
  journal_of(member).on_apply = [&] {
    for (int i = ++applied_count % 1'000 < 2 ? 6 : 0; i > 0; --i) member.tick();
  };
  for (std::uint64_t sent_until_ms = member.now_ms; member.now_ms < 20'000; member.tick()) {
    for (; sent_until_ms < member.now_ms; ++sent_until_ms)
      member.driver->propose("x", [&](const Reply& reply) { failure_count += reply ? 0 : 1; });
    for (const auto thread : {Member::kLoop, Member::kMachine}) member.run(thread);
    if (member.now_ms % 100 == 0) member.run(Member::kDisk);
  }
  CHECK((failure_count == 0 && applied_count > 18'000));
}

TEST_CASE("a slow sync lets no more commands in than the last ones allow", "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  member.run_for(1'000);
  journal_of(member).on_apply = [&] {
    for (int i = 0; i < 2; ++i) member.tick();
  };
  for (int i = 0; i < 20; ++i, member.run_for(200))
    member.driver->propose("x", [](const Reply&) {});
  std::size_t timeout_count = 0;
  for (int i = 0; i < 300; ++i)
    member.driver->propose("x", [&](const Reply& reply) {
      timeout_count += !reply && reply.error().may_have_run ? 1 : 0;
    });
  for (int i = 0; i < 32; ++i, member.tick()) member.run(Member::kLoop);
  member.run_for(6'000);
  CHECK((timeout_count == 0 && journal_of(member).text.size() > 40));
}

TEST_CASE("a member remembers slow commands after a rest", "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  member.run_for(1'000);
  journal_of(member).on_apply = [&] {
    for (int i = 0; i < 12; ++i) member.tick();
  };
  for (int i = 0; i < 4; ++i, member.run_for(10'000))
    member.driver->propose("x", [](const Reply&) {});
  std::size_t timeout_count = 0;
  for (int i = 0; i < 200; ++i)
    member.driver->propose("x", [&](const Reply& reply) {
      timeout_count += !reply && reply.error().may_have_run ? 1 : 0;
    });
  member.run_for(12'000);
  CHECK((timeout_count == 0 && journal_of(member).text.size() > 10));
}

TEST_CASE(
    "a state machine that waits for slow syncs gets more than half a second of work at a time",
    "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  member.run_for(1'000);
  const auto sync_and_tick = [&] {
    if (member.now_ms % 500 == 0) member.run(Member::kDisk);
    if (member.now_ms % 100 != 0) member.driver->propose("x", [](const Reply&) {});
    member.tick();
  };
  journal_of(member).on_apply = sync_and_tick;  // this is 30 commands of 25 ms in a second
  while (member.now_ms < 21'000) {
    member.run(Member::kLoop);
    if (member.tasks[Member::kMachine].empty()) sync_and_tick();
    member.run(Member::kMachine);
  }
  CHECK(journal_of(member).text.size() > 430);  // two syncs take a second, in which 20 would run
}

TEST_CASE("a burst of fast commands succeeds on slow disks", "[service]") {
  const auto [sync_ms, command_count, slow_count, slow_ms] =
      GENERATE(table<int, int, int, int>({{700, 3'000, 2, 125},
                                          {800, 5'000, 0, 0},
                                          {800, 5'000, 1, 3'000},
                                          {1'500, 9'000, 0, 0},
                                          {1'500, 1'000, 1, 3'000},
                                          {2'200, 9'000, 0, 0}}));
  CAPTURE(sync_ms, command_count, slow_count, slow_ms);
  Member member(1, {{1, "a"}}, make_journal);
  const auto run_for = [&](int duration_ms, int sync_interval_ms) {
    for (int ms = 25; ms <= duration_ms; ms += 25, member.tick()) {
      if (ms % sync_interval_ms == 0) member.run(Member::kDisk);
      for (const auto thread : {Member::kLoop, Member::kMachine, Member::kLoop}) member.run(thread);
    }
  };
  run_for(1'000, 25);
  journal_of(member).on_apply = [&] {
    for (int ms = 0; ms < slow_ms; ms += 25) member.tick();
  };
  for (int i = 0; i < slow_count; ++i, run_for(100, 25))
    member.driver->propose("slow", [](const Reply&) {});
  journal_of(member).on_apply = [] {};
  int success_count = 0;
  for (int i = 0; i < command_count; ++i)
    member.driver->propose("x", [&](const Reply& reply) { success_count += reply ? 1 : 0; });
  run_for(6'000, sync_ms);
  CHECK(success_count == command_count);
}

TEST_CASE("slow queries and slow commands share the state machine", "[service]") {
  Member member(1, {{1, "a"}}, make_journal);
  const auto take_a_tick = journal_of(member).on_apply = [&] {
    member.tick();
    for (const auto other_thread : {Member::kLoop, Member::kDisk}) member.run(other_thread);
  };
  const auto slow_query = [&] {
    for (int i = 0; i < 24; ++i) take_a_tick();
    return std::string();
  };
  std::size_t query_count = 0;
  const OnReply next_query = [&](const Reply& reply) {
    REQUIRE(reply);
    ++query_count;
    member.driver->read_stale(slow_query, next_query);
  };
  const OnReply next_command = [&](const Reply& reply) {
    REQUIRE(reply);
    member.driver->propose("x", next_command);
  };
  for (int i = 0; i < 2; ++i) member.driver->read_stale(slow_query, next_query);
  for (int i = 0; i < 8; ++i) member.driver->propose("x", next_command);
  member.run_for(30'000);
  CHECK((query_count > 10 && journal_of(member).text.size() > 100));
}

TEST_CASE("a leader whose state machine hangs loses the lead, and its queries end in time",
          "[service]") {
  Group group;
  Member& stuck = group.settle();
  stuck.stalled_until_ms[Member::kMachine] = kForEver;
  bool has_run = false;
  const std::uint64_t began_at_ms = stuck.now_ms;
  stuck.driver->read([&] { return std::to_string(has_run = true); }, group.keep_reply());
  CHECK(has(group.reply().error().text, "the state machine is too slow, or hangs"));
  CHECK(stuck.now_ms - began_at_ms <= kRequestTimeoutMs);
  group.run_for(2'000);
  CHECK(group.leader().id != stuck.id);
  CHECK(has(group.leader().driver->status().followers[stuck.id].problem, "stalled"));
  stuck.stalled_until_ms = {};
  group.run_for(1'000);
  CHECK(!has_run);
}

TEST_CASE("a hung leader is replaced although its followers are often busy", "[service]") {
  Group group;
  Member& stuck = group.settle();
  for (int i = 0; i < 5; ++i, group.run_for(3'000)) {
    for (Member& member : group.members) {
      member.stalled_until_ms[Member::kMachine] =
          &member == &stuck ? kForEver : member.now_ms + 1'000;
      member.driver->read_stale([] { return ""; }, [](const Reply&) {});
    }
  }
  CHECK(group.leader().id != stuck.id);
}

TEST_CASE("neither a command that is slow everywhere nor a long save starts an election",
          "[service]") {
  const bool saves = GENERATE(false, true);
  Group group;
  Member& leader = group.settle();
  const std::uint64_t term = leader.driver->status().term, end_ms = leader.now_ms + 20'000;
  if (saves) {
    leader.driver->propose(std::string(kMaxCommandBytes, ' '), [&](const Reply&) {
      leader.stalled_until_ms[Member::kMachine] = end_ms;
    });
  } else {
    for (Member& member : group.members)
      member.stalled_until_ms[Member::kMachine] = end_ms + (&member == &leader ? 1'000 : 0);
    leader.driver->propose("x", [](const Reply&) {});
  }
  group.run_for(10'000);
  CHECK(!group.propose(leader, "y").error().may_have_run);
  group.run_for(10'000);
  CHECK(group.propose(leader, "z"));
  CHECK(leader.driver->status().term == term);
}

TEST_CASE("a slow disk moves the lead only if the others are faster", "[service]") {
  const bool are_all_slow = GENERATE(false, true);
  Group group;
  Member& leader = group.settle();
  for (int i = 0; i < 1'200; ++i, group.step()) {
    leader.driver->propose("x", [](const Reply&) {});
    for (Member& member : group.members) {
      if (i % 12 == 0 && (are_all_slow || &member == &leader)) {
        member.run(Member::kDisk);
        member.stalled_until_ms[Member::kDisk] = kForEver;
      }
    }
  }
  CHECK(has(leader.log, "disk is slow") == !are_all_slow);
  CHECK((&group.leader() == &leader) == are_all_slow);
}

TEST_CASE("the log on disk stays small while a follower is far behind", "[service]") {
  Group group;
  group.slow_member = group.follower().id;
  group.link_bytes_per_tick = 20'000;
  for (int i = 0; i < 15; ++i) {
    group.write_mb(1);
    group.run_for(250);
    const Stored& stored = group.leader().disk.stored;
    CHECK(encode(stored.entries).size() <=
          (stored.snapshot.state ? stored.snapshot.state->size() : 0) + 2 * kMaxCommandBytes);
  }
}

// ---- Operating it -------------------------------------------------------------------------------

TEST_CASE("a watcher hears of leaders and problems, but not of commands", "[service]") {
  Group group;
  Member& leader = group.settle();
  std::vector<Status> seen;
  leader.driver->watch([&](const Status& status) { seen.push_back(status); });
  REQUIRE(group.propose(leader, "x"));
  group.run_for(1'000);
  REQUIRE(seen.size() == 1);
  const MemberId lost = group.follower().id, next = group.follower(2).id;
  CHECK(seen[0].followers.at(lost).applied_index == seen[0].applied_index);
  group.cut_off = {lost};
  group.await([&] { return seen.back().followers.at(lost).problem == "it does not answer"; });
  leader.driver->transfer_leadership(lost, group.keep_reply());
  CHECK(group.reply().error().kind == Kind::kRefused);
  leader.driver->transfer_leadership(0, group.keep_reply());
  CHECK(group.reply());
  CHECK((seen.back().leader == next && seen.back().term > seen[0].term));
  leader.driver->stop("enough");
  CHECK(has(seen.back().failure, "enough"));
}

TEST_CASE("a removed member hears of it, also if it was away", "[service]") {
  const std::string who = GENERATE("leader", "follower", "absent follower");
  Group group;
  Member& removed = who == "leader" ? group.settle() : (group.settle(), group.follower());
  if (who == "absent follower") group.cut_off = {removed.id};
  REQUIRE(group.change(removed.id, ""));
  group.run_for(500);
  CHECK(removed.driver->status().is_removed == group.cut_off.empty());
  group.cut_off.clear();
  removed.restart();
  group.await([&] { return removed.driver->status().is_removed; });
  CHECK(has(group.propose(removed, "x").error().text, "was removed"));
  REQUIRE(group.change(removed.id, std::to_string(removed.id)));
  group.await([&] { return !removed.driver->status().is_removed; });
}

TEST_CASE("a leader that closes hands over, and leaves no command in doubt", "[service]") {
  Group group(GENERATE(range(1U, 6U)));
  Member& leader = group.settle();
  bool is_closed = false;
  std::size_t success_count = 0;
  for (int i = 0; !is_closed; ++i, group.step()) {
    leader.driver->propose("x", [&](const Reply& reply) {
      success_count += reply ? 1 : 0;
      CHECK((reply || !reply.error().may_have_run));
    });
    if (i == 20) leader.driver->close([&] { is_closed = true; });
  }
  CHECK(group.follower().driver->status().term == 2);
  CHECK(*group.propose(group.leader(), "y") == std::to_string(2 + success_count));
}

TEST_CASE("a leader does not hand over to a follower that has just gone silent", "[service]") {
  Group group;
  Member& leader = group.settle();
  group.cut_off = {group.follower(GENERATE(1, 2)).id};
  group.run_for(400);
  leader.driver->transfer_leadership(0, group.keep_reply());
  CHECK(group.reply());
}

TEST_CASE("a leader does not hand over to a follower that still replays its log", "[service]") {
  Group group;
  Member& leader = group.settle();
  Member& replaying = group.follower(GENERATE(1, 2));
  replaying.restart();
  replaying.stalled_until_ms[Member::kMachine] = kForEver;
  Member& busy = group.members[5 - leader.id - replaying.id];
  busy.stalled_until_ms[Member::kMachine] = busy.now_ms + 1'000;
  busy.driver->read_stale([] { return ""; }, [](const Reply&) {});
  group.run_for(GENERATE(300, 800));
  leader.driver->transfer_leadership(0, group.keep_reply());
  REQUIRE(group.reply());
  CHECK(leader.driver->status().leader != replaying.id);
}

TEST_CASE("a new leader that still replays its log gives the lead to one that is ready",
          "[service]") {
  Group group;
  Member& leader = group.settle();
  for (int i = 0; i < 400; ++i) leader.driver->propose("x", [](const Reply&) {});
  group.run_for(1'000);
  Member& replaying = group.follower();
  replaying.restart();
  journal_of(replaying).on_apply = [&] {
    replaying.stalled_until_ms[Member::kMachine] = replaying.now_ms + 100;
    replaying.driver->tick();
  };
  group.run_for(1'000);
  leader.driver->transfer_leadership(replaying.id, group.keep_reply());
  REQUIRE(group.reply());
  for (int i = 0; i < 80; ++i, group.step())
    replaying.driver->read_stale([] { return ""; }, [](const Reply&) {});  // a health check
  CHECK(group.leader().id != replaying.id);
  CHECK(group.propose(group.leader(), "y"));
}

TEST_CASE("a long query costs a new leader neither the lead nor its commands", "[service]") {
  Group group;
  Member& leader = group.settle();
  Member& next = group.follower();
  next.stalled_until_ms[Member::kMachine] = next.now_ms + 3'500;
  leader.driver->transfer_leadership(next.id, group.keep_reply());
  next.driver->read_stale([] { return ""; }, [](const Reply&) {});
  REQUIRE(group.reply());
  CHECK(group.propose(next, "x"));
  CHECK(group.leader().id == next.id);
}

TEST_CASE("a founder can correct its folder before the first election", "[service]") {
  Group group;
  group.run_for(500);
  group.cut_off = {3};
  group.settle();
  group.members[2].disk.stored = {};
  group.members[2].restart();
  group.cut_off.clear();
  group.await([&] { return journal_of(group.members[2]).text == "ab"; });
}

TEST_CASE("a new member does not take an earlier removal of its id for its own", "[service]") {
  Group group;
  group.cut_off = {4};
  REQUIRE((!group.change(4, "typo") && group.change(4, "")));
  group.write_mb(1);
  group.cut_off.clear();
  group.members[3].driver->watch([](const Status& status) { CHECK(!status.is_removed); });
  CHECK(group.change(4, "4"));
}

TEST_CASE("a stale read needs no other member", "[service]") {
  Group group;
  group.settle();
  Member& follower = group.follower();
  group.cut_off = {follower.id};
  REQUIRE(group.propose(group.leader(), "x"));
  follower.driver->read_stale([&] { return journal_of(follower).text; }, group.keep_reply());
  CHECK(*group.reply() == "ab");
}

TEST_CASE("a new group begins with the state of a survivor, and refuses another state",
          "[service]") {
  Group lost;
  REQUIRE(lost.propose(lost.settle(), "c"));
  Journal machine;
  const Result<Recovered> recovered = recover(lost.leader().disk, machine);
  REQUIRE(recovered->state == "abc");
  Group group;
  const auto third_state = GENERATE(std::optional<std::string>(), "abc", "other");
  for (Member& member : group.members) {
    member.initial_state = member.id == 3 ? third_state : recovered->state;
    member.restart();
  }
  CHECK(*group.propose(group.leader(), "d") == "3");
  REQUIRE(group.change(4, "4"));
  group.run_for(2'000);
  CHECK(journal_of(group.members[3]).text == "abcd");
  CHECK(journal_of(group.members[2]).text == (third_state == "other" ? "other" : "abcd"));
  CHECK(has(group.leader().log, "another state") == (third_state == "other"));
}

}  // namespace seshat::service::test::driver_test
