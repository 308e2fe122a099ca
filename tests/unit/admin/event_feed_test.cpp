// Events reach every stream in order, and a slow stream does not delay the others.
#include "seshat/add_ons/http/event_feed.hpp"

#include <array>
#include <cstddef>
#include <string>

#include "support/catch.hpp"

namespace seshat::event_feed_test {
namespace {

// Everything that the stream can read now.
std::string read(const EventFeed& feed, EventFeed::Cursor& cursor) {
  std::string all;
  std::array<char, 7> part{};  // smaller than an event
  while (const std::size_t size = feed.read(cursor, part)) all.append(part.data(), size);
  return all;
}

}  // namespace

TEST_CASE("a stream begins with the latest overview", "[admin]") {
  EventFeed feed;
  feed.write("old");
  feed.begin_state_dump();
  feed.write("state");
  feed.write("new");
  CHECK(feed.collect_new_events());
  EventFeed::Cursor cursor = feed.make_cursor();
  CHECK(read(feed, cursor) == "data: state\n\ndata: new\n\n");
  CHECK_FALSE(feed.collect_new_events());
  feed.write("newer");
  CHECK(read(feed, cursor).empty());  // collect_new_events() was not called
  CHECK(feed.collect_new_events());
  CHECK(read(feed, cursor) == "data: newer\n\n");
  feed.add_keepalive();
  CHECK(read(feed, cursor) == ":\n\n");
}

TEST_CASE("a slow stream is told how many events it missed, and gets an overview", "[admin]") {
  EventFeed feed;
  feed.write("first");
  CHECK(feed.collect_new_events());
  EventFeed::Cursor cursor = feed.make_cursor();
  CHECK(read(feed, cursor) == "data: first\n\n");
  for (std::size_t i = 0; i < EventFeed::kMaxBatches; ++i) {
    feed.write("missed");
    CHECK(feed.collect_new_events());
  }
  feed.begin_state_dump();
  feed.write("state");
  CHECK(feed.collect_new_events());
  const std::string text = read(feed, cursor);
  CHECK_THAT(text, ContainsSubstring("\"kind\":\"left_out\",\"count\":" +
                                     std::to_string(EventFeed::kMaxBatches) + "}\n\n") &&
                       EndsWith("}\n\ndata: state\n\n"));
}

TEST_CASE("while nobody takes events, the memory for them is bounded", "[admin]") {
  EventFeed feed;
  feed.begin_state_dump();
  CHECK(feed.collect_new_events());
  EventFeed::Cursor cursor = feed.make_cursor();
  CHECK(read(feed, cursor).empty());
  const std::string line(1000, 'x');
  for (int i = 0; i < 1000; ++i) feed.write(line);
  CHECK(feed.collect_new_events());
  feed.write("next");
  CHECK(feed.collect_new_events());
  const std::string text = read(feed, cursor);
  CHECK(text.size() > EventFeed::kMaxIncomingBytes / 2);
  CHECK(text.size() < EventFeed::kMaxIncomingBytes + 200);
  CHECK_THAT(text, ContainsSubstring("\"kind\":\"left_out\"") && EndsWith("data: next\n\n"));
}

TEST_CASE("after clear(), a stream begins with what comes next", "[admin]") {
  EventFeed feed;
  feed.begin_state_dump();
  feed.write("old");
  CHECK(feed.collect_new_events());
  feed.clear();
  EventFeed::Cursor cursor = feed.make_cursor();
  CHECK(read(feed, cursor).empty());
  feed.write("new");
  CHECK(feed.collect_new_events());
  CHECK(read(feed, cursor) == "data: new\n\n");
}

TEST_CASE("a stream that begins with a comment has missed nothing", "[admin]") {
  EventFeed feed;
  feed.write("old");
  feed.clear();
  EventFeed::Cursor cursor = feed.make_cursor();
  feed.add_keepalive();
  CHECK(read(feed, cursor) == ":\n\n");
  feed.write("new");
  CHECK(feed.collect_new_events());
  CHECK(read(feed, cursor) == "data: new\n\n");
}

}  // namespace seshat::event_feed_test
