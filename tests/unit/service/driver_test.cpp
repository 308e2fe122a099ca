// The driver of service.hpp in virtual time, with threads that run in any order.
#include "seshat/service/driver.hpp"

#include <random>
#include <set>

#include "support/catch.hpp"
#include "support/service_member.hpp"

namespace seshat::service::test::driver_test {

// Three founders, and two members that may be added.
struct Group {
  explicit Group(std::uint64_t seed = 1) : random(seed) {
    for (MemberId id = 1; id <= 5; ++id)
      members.emplace_back(id, Members{{1, "1"}, {2, "2"}, {3, "3"}});
  }
  bool one_in(std::uint64_t n) { return random() % n == 0; }
  void step() {
    link_credit_bytes = slow_link.empty() ? 0 : link_credit_bytes + link_bytes_per_tick;
    for (; !slow_link.empty() && slow_link[0].second.size() <= link_credit_bytes;
         slow_link.pop_front()) {
      link_credit_bytes -= slow_link[0].second.size();
      members[slow_member - 1].driver->receive(slow_link[0].first, slow_link[0].second);
    }
    for (Member& member : members) {
      member.tick();
      for (int i = 0; i < 4; ++i) {
        const std::size_t thread = random() % 3;
        if (thread != Member::kDisk || member.id != hung_disk) member.run(thread);
      }
      for (const auto& [to, packet] : std::exchange(member.sent, {})) {
        if (cut_off.contains(to) != cut_off.contains(member.id) || (is_lossy && one_in(50)))
          continue;
        if (to == slow_member) {
          slow_link.emplace_back(member.id, packet);
          continue;
        }
        members[to - 1].driver->receive(member.id, packet);
        if (is_lossy && one_in(20)) member.sent.emplace_back(to, packet);
      }
    }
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

  std::mt19937_64 random;
  std::deque<Member> members;
  std::set<MemberId> cut_off;
  bool is_lossy = false;
  MemberId hung_disk = 0;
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
    member.driver->read([&member] { return std::to_string(member.journal.text.size()); },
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
      if (group.one_in(150)) member.restart();
      if (group.one_in(200)) group.cut_off = {group.random() % 8, group.random() % 8};
      if (const MemberId id = 1 + group.random() % 5; group.one_in(50))
        member.driver->change_member(id, group.one_in(3) ? "" : std::to_string(id), [](auto) {});
    }
    group.cut_off.clear();
    for (int i = 0; i < 400; ++i) group.step();
    Member& leader = group.leader();
    REQUIRE(group.propose(leader, " "));
    clients.check(leader.journal.text);
    for (const auto& voter : leader.driver->status().voters) {
      const Member& member = group.members[voter.first - 1];
      group.await([&] { return member.journal.text == leader.journal.text; });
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
  CHECK((redirect.kind == Failure::Kind::kNotLeader && !redirect.may_have_run));
  CHECK(redirect.leader == leader.id);
  CHECK(group.propose(leader, std::string(kMaxCommandBytes, 'x')));
  CHECK(group.propose(leader, std::string(kMaxCommandBytes + 1, 'x')).error().kind ==
        Failure::Kind::kRefused);
  group.cut_off = {leader.id};
  const Failure timeout = group.propose(leader, "x").error();
  CHECK((timeout.kind == Failure::Kind::kTimeout && timeout.may_have_run));
  CHECK(!group.propose(leader, "x").error().may_have_run);
}

TEST_CASE("commands that arrive during a sync share the next one, up to a bound", "[service]") {
  Member member(1, {{1, "a"}});
  member.run_for(500);
  member.disk.append_count = 0;
  std::size_t success_count = 0;
  for (std::size_t i = 0; i < kMaxOpenRequests + 5; ++i) {
    member.driver->propose("x", [&](const Reply& reply) { success_count += reply ? 1 : 0; });
    member.driver->work();
  }
  member.run_for(500);
  CHECK(success_count == kMaxOpenRequests);
  CHECK(member.disk.append_count == 2);
}

TEST_CASE("a member whose disk fails stops, and the others continue", "[service]") {
  Group group;
  Member& broken = group.leader();
  REQUIRE(group.propose(broken, "x"));
  broken.disk.is_broken = true;
  const Failure failure = group.propose(broken, "y").error();
  CHECK((failure.kind == Failure::Kind::kStopped && failure.may_have_run));
  CHECK(broken.driver->status().failure.ends_with("the disk is broken"));
  CHECK(group.propose(group.leader(), "z"));
}

TEST_CASE("a leader whose disk hangs during a snapshot is replaced", "[service]") {
  Group group;
  Member& leader = group.leader();
  leader.driver->propose(std::string(kMaxCommandBytes, ' '),
                         [&](const Reply&) { group.hung_disk = leader.id; });
  group.await([&] { return group.hung_disk != 0; });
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
  group.await([&] { return slow.journal.text == group.leader().journal.text; });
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

TEST_CASE("a member warns if its folder was emptied", "[service]") {
  Group group;
  Member& follower = group.members[group.leader().id % 3];
  REQUIRE(group.propose(group.leader(), "x"));
  group.await([&] { return follower.journal.text == "x"; });
  follower.disk.stored = {};
  follower.restart();
  group.await([&] { return follower.journal.text == "x"; });
  CHECK(follower.log.find("WARNING") != std::string::npos);
}

TEST_CASE("a mistaken change of members does not stop a service", "[service]") {
  Group group;
  const MemberId leader = group.leader().id, dead = leader % 3 + 1;
  group.cut_off = {dead, 4};
  CHECK(group.change(leader, "").error().kind ==
        Failure::Kind::kRefused);  // before the death shows
  CHECK(group.change(4, "wrong").error().kind == Failure::Kind::kTimeout);
  CHECK(group.change(dead, "other").error().kind == Failure::Kind::kRefused);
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

}  // namespace seshat::service::test::driver_test
