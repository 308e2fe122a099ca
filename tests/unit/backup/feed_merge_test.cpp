// The merge of archived feeds, over small files. tests/feed has real clusters.
#include <map>
#include <string>
#include <vector>

#include "seshat/add_ons/feed/merge.hpp"
#include "seshat/resp.hpp"
#include "support/catch.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::feed_merge_test {
namespace {

using feed::FeedMerge;

// One shard's feed. Each write has the time, a key, and perhaps a note.
struct Shard {
  std::string bytes;

  Shard& write(int time_ms, std::string_view key, const std::string& note = {}) {
    resp::append_command(bytes, {"PING", std::to_string(time_ms)});
    resp::append_command(bytes, {"MULTI"});
    if (!note.empty()) resp::append_command(bytes, {"PING", note});
    resp::append_command(bytes, {"INCR", key});
    resp::append_command(bytes, {"EXEC"});
    return *this;
  }
  [[nodiscard]] std::string offset() const { return std::to_string(bytes.size()); }
};

// The archive of the shards 1, 2 and so on.
class Archive {
 public:
  explicit Archive(const std::vector<Shard>& shards) {
    backup::FeedFileBuilder file;
    std::vector<backup::FeedPosition> starts;
    for (const Shard& shard : shards)
      REQUIRE(file.add(starts.emplace_back(starts.size() + 1, 7, 0), 0, {}, shard.bytes));
    REQUIRE(folder_.store(1, file.bytes()));
    index_ = *feed::ArchiveIndex::build(folder_, *folder_.list(), 1, starts, feed::kLatestMs);
  }
  // Returns a merge that has run, and has added its keys to `keys`.
  FeedMerge merge(std::uint64_t until_ms, std::string_view excluded_key = "") {
    keys.clear();
    const auto has_key = [excluded_key](auto, auto, const feed::Entry& entry) {
      return !entry.commands.empty() && entry.commands[0].words[1] == excluded_key;
    };
    FeedMerge merge(index_, has_key, [this](const feed::Entry& entry) {
      for (const auto& command : entry.commands) keys += command.words[1];
      return Result<void>();
    });
    REQUIRE(merge.run(until_ms));
    return merge;
  }

  std::string keys;

 private:
  tests::TemporaryDir directory_;
  backup::FeedFolder folder_{directory_.path().string(), "-test"};
  feed::ArchiveIndex index_;
};

TEST_CASE("a merge keeps a transaction whole, whatever the clocks say", "[feed]") {
  Shard ahead;
  const std::string prepared_at = ahead.write(900, "a").offset();
  ahead.write(901, "x").write(902, "C", "finish T 2 " + prepared_at);
  Archive archive({ahead, Shard().write(10, "B", "commit T 1").write(20, "d")});
  archive.merge(10);
  CHECK(archive.keys == "aBC");
  CHECK(archive.merge(1000, "C").starved_at_ms() == feed::kLatestMs);
  CHECK(archive.keys == "ax");
}

TEST_CASE("a merge stops before an entry that needs one which the archive lacks", "[feed]") {
  Archive archive({Shard().write(1, "a"), Shard().write(2, "b").write(3, "c", "after 1 9999")});
  CHECK(archive.merge(1000).starved_at_ms() == 3);
  CHECK(archive.keys == "ab");
}

TEST_CASE("a second merge with an exclusion keeps what the first took beyond its time", "[feed]") {
  Shard ahead;
  const std::string moved_at = ahead.write(900, "a").offset();
  Archive archive({ahead, Shard().write(1, "x").write(2, "b", "after 1 " + moved_at)});
  const auto offsets = archive.merge(10).offsets();
  CHECK(archive.keys == "xab");
  REQUIRE(archive.merge(10, "x").run_up_to(offsets));
  CHECK(archive.keys == "a");
}

}  // namespace
}  // namespace seshat::feed_merge_test
