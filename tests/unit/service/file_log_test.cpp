// The log of service.hpp, with each possible tear and each changed byte.
#include "seshat/service/file_log.hpp"

#include <fstream>
#include <sstream>

#include "support/catch.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::service::file_log_test {

raft::Write write_of(std::uint64_t term, std::uint64_t index) {
  return {0,
          raft::HardState{{term}, {1}, {}},
          {{{term}, {index}, raft::EntryType::kNormal, std::make_shared<std::string>("data")}}};
}

// A log after one append, and after another that replaces its second entry.
struct Files {
  Files() {
    FileLog log(folder);
    REQUIRE(log.open());
    REQUIRE(log.append({write_of(1, 1), write_of(1, 2), write_of(1, 3)}));
    before = read();
    REQUIRE(log.append({write_of(2, 2)}));
    after = read();
  }
  [[nodiscard]] std::string read() const {
    std::ostringstream content;
    content << std::ifstream(folder / "log").rdbuf();
    return content.str();
  }

  tests::TemporaryDir dir;
  std::filesystem::path folder = dir.path() / "new/folder/";
  std::string before, after;
};

TEST_CASE("a service's log reads the records in its padding", "[service]") {
  const Files files;
  FileLog log(files.folder);
  raft::Write large = write_of(2, 3);
  large.entries[0] = {
      {2}, {3}, raft::EntryType::kNormal, std::make_shared<std::string>(70'000, 'x')};
  REQUIRE((log.open() && log.append({large})));
  const std::size_t size_bytes = files.read().size();
  REQUIRE(log.append({write_of(2, 4)}));
  CHECK(files.read().size() == size_bytes);
  CHECK(FileLog::parse(files.read())->stored.entries.size() == 4);
}

TEST_CASE("a service's log cuts off a record that was torn before its sync", "[service]") {
  const Files files;
  const std::string record = files.after.substr(files.before.size());
  for (std::size_t i = 0; i < record.size(); ++i) {
    std::string changed = record;
    changed[i] ^= 1;
    for (const std::string& end : {record.substr(0, i), changed, std::string(i, '\0')})
      REQUIRE(FileLog::parse(files.before + end)->stored.entries.size() == 3);
  }
  CHECK(FileLog::parse(files.before + record)->stored.entries.size() == 2);
  std::ofstream(files.folder / "log") << files.before << std::string(1000, 'x');
  FileLog log(files.folder);
  REQUIRE((log.open() && log.append({write_of(2, 2)})));
  CHECK(files.read() == files.after);
}

TEST_CASE("a service's log refuses any damage to what was synced, and keeps the file",
          "[service]") {
  const Files files;
  std::string changed;
  for (std::size_t i = 0; i < files.after.size(); ++i) {
    (changed = files.after)[i] ^= 1;
    REQUIRE(!FileLog::parse(changed));
    REQUIRE(!FileLog::parse(files.after.substr(0, i)));
  }
  std::ofstream(files.folder / "log") << changed;
  CHECK(FileLog(files.folder).open().error().text.find("is damaged") != std::string::npos);
  CHECK(files.read() == changed);
}

TEST_CASE("a service's log continues after a snapshot, and has one user at a time", "[service]") {
  const Files files;
  FileLog log(files.folder);
  REQUIRE(log.open());
  Stored stored{"me",
                {{3}, {}, {}},
                {{{9}, {3}, {}, {}}, {{1, "a"}}, std::make_shared<std::string>("state")},
                {}};
  REQUIRE((log.replace(stored) && log.append({write_of(3, 10)}) && stored.add(write_of(3, 10))));
  CHECK(encode(FileLog::parse(files.read())->stored) == encode(stored));
  CHECK(FileLog(files.folder).open().error().text.find("in use") != std::string::npos);
}

}  // namespace seshat::service::file_log_test
