// service.hpp with real threads, files and sockets. tests/service runs it in processes.
#include <fcntl.h>

#include <future>
#include <mutex>
#include <set>

#include "seshat/service.hpp"
#include "support/catch.hpp"
#include "support/eventually.hpp"
#include "support/service_journal.hpp"
#include "support/sockets.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::service::test::node_test {

struct Site {
  [[nodiscard]] std::string address() const { return "127.0.0.1:" + std::to_string(port.number()); }
  // Returns the error, or "".
  std::string open(MemberId id, const Members& founders, Parts parts = {}) {
    node.reset();
    journal.text.clear();
    parts.log = [this](const std::string& line) {
      const std::lock_guard lock(mutex);
      log += line;
    };
    auto opened =
        Node::open({id, dir.path(), founders, address(), initial_state}, journal, std::move(parts));
    if (!opened) return opened.error().text;
    node = std::move(*opened);
    return "";
  }
  [[nodiscard]] bool logs(const std::string& text) {
    return tests::eventually([&] {
      const std::lock_guard lock(mutex);
      return log.find(text) != std::string::npos;
    });
  }
  [[nodiscard]] Query text() {
    return [this] { return journal.text; };
  }

  tests::ReservedPort port;
  tests::TemporaryDir dir;
  std::optional<std::string> initial_state;
  Journal journal;
  std::mutex mutex;
  std::string log;
  std::unique_ptr<Node> node;
};

TEST_CASE("a service moves to a new member with a snapshot, and restarts there", "[service]") {
  Site first, second;
  const Members founders = {{1, first.address()}};
  REQUIRE(first.open(1, founders, {.storage = std::make_unique<MemoryStorage>()}).empty());
  for (char letter = 'a'; letter < 'h'; ++letter)
    REQUIRE(first.node->propose(std::string(kMaxCommandBytes, letter)));
  const std::string text = *first.node->read(first.text());
  REQUIRE(second.open(2, founders).empty());
  REQUIRE(first.node->add_member(2, second.address()));
  CHECK(second.logs("installs a snapshot"));
  CHECK(second.node->propose("x").error().leader == 1);
  REQUIRE(first.node->remove_member(1));
  REQUIRE(second.open(2, founders).empty());
  CHECK((*second.node->read(second.text()) == text));
}

TEST_CASE("a damaged backup is an error, and leaves the folder free for a good one", "[service]") {
  Site site;
  site.initial_state = "damaged";
  CHECK(site.open(1, {{1, site.address()}}).ends_with("nothing was stored: this is no journal"));
  site.initial_state = "good";
  REQUIRE(site.open(1, {{1, site.address()}}).empty());
  CHECK(*site.node->read(site.text()) == "good");
}

TEST_CASE("a service refuses wrong options, and the folder of another member", "[service]") {
  Site site;
  const Members founders = {{1, site.address()}};
  CHECK(site.open(0, founders) == "no member may have the id 0");
  CHECK(site.open(1, {{1, "nowhere"}}).ends_with("host:port"));
  CHECK(site.open(1, {{1, "a:1"}, {2, "a:1"}}).starts_with("two founders"));
  CHECK(site.open(2, founders).empty());  // a mistake that can still be corrected
  REQUIRE(site.open(1, founders).empty());
  REQUIRE(site.node->propose("x"));
  CHECK(site.open(2, founders).find("belongs to member 1") != std::string::npos);
  CHECK(site.open(1, {{1, "copy:1"}}).find("belongs to member 1") != std::string::npos);
}

TEST_CASE("a service does not talk to another group, or to the wrong member", "[service]") {
  Site first, second;
  const Members founders = {{1, first.address()}, {2, second.address()}};
  REQUIRE((first.open(1, founders) + second.open(2, {{1, first.address()}})).empty());
  CHECK(first.logs("another group"));
  REQUIRE(second.open(3, founders).empty());
  CHECK(first.logs("member 3 answers"));
}

TEST_CASE("strangers at the port of a service do not keep a member out", "[service]") {
  Site first, second;
  const Members founders = {{1, first.address()}};
  REQUIRE((first.open(1, founders) + second.open(2, founders)).empty());
  asio::io_context io;
  std::vector<asio::ip::tcp::socket> strangers;
  for (std::size_t i = 0; i < 200; ++i) {
    strangers.emplace_back(io).connect({asio::ip::address_v4::loopback(), second.port.number()});
    if (i % 2 == 0) strangers.back().send(asio::buffer(std::string(i, '\xff')));
  }
  CHECK(first.node->add_member(2, second.address()));
}

TEST_CASE("closing a service answers each open request once", "[service]") {
  Site site;
  REQUIRE(site.open(1, {{1, site.address()}}).empty());
  REQUIRE(site.node->propose("x"));
  int reply_count = 0;
  for (int i = 0; i < 500; ++i) {
    site.node->propose("x", [&](const Reply&) { ++reply_count; });
    site.node->read(site.text(), [&](const Reply&) { ++reply_count; });
  }
  const OnReply for_ever = [&, node = site.node.get()](const Reply&) {
    node->propose("x", for_ever);
  };
  site.node->propose("x", for_ever);
  site.node.reset();
  CHECK(reply_count == 1000);
}

TEST_CASE("a backup is restored only into an empty folder", "[service]") {
  Site old, fresh;
  REQUIRE((old.open(1, {{1, old.address()}}).empty() && old.node->propose("a")));
  old.initial_state = fresh.initial_state = *old.node->read([&] { return old.journal.save(); });
  CHECK(old.open(1, {{1, old.address()}}).ends_with("a new group needs empty folders"));
  for (const char* offset : {"1", "2"}) {
    REQUIRE(fresh.open(1, {{1, fresh.address()}}).empty());
    CHECK(*fresh.node->propose("b") == offset);
  }
}

TEST_CASE("a second process with a member's id stops, and takes nothing from that member",
          "[service]") {
  Site first, second, twin;
  const Members founders = {{1, first.address()}, {2, second.address()}};
  REQUIRE((first.open(1, founders) + second.open(2, founders)).empty());
  REQUIRE(tests::eventually(
      [&] { return first.node->transfer_leadership(1) || second.node->transfer_leadership(1); }));
  REQUIRE((first.node->propose("a") && first.node->propose("b")));
  REQUIRE(twin.open(2, founders).empty());
  CHECK(twin.logs("stops: member 1 knows member 2 with another folder"));
  CHECK(first.logs("a process with the id 2 can't take part"));
  CHECK(first.node->propose("c"));
  CHECK(tests::eventually([&] { return *second.node->read_stale(second.text()) == "abc"; }));
}

TEST_CASE("a child program inherits nothing of a service", "[service]") {
  const auto inheritable = [] {
    std::set<int> descriptors;
    for (int descriptor = 0; descriptor < 1024; ++descriptor) {
      if (::fcntl(descriptor, F_GETFD) == 0) descriptors.insert(descriptor);
    }
    return descriptors;
  };
  Site first, second;
  const std::set<int> before = inheritable();
  const Members founders = {{1, first.address()}};
  REQUIRE((first.open(1, founders) + second.open(2, founders)).empty());
  REQUIRE(first.node->add_member(2, second.address()));
  CHECK(inheritable() == before);
}

}  // namespace seshat::service::test::node_test
