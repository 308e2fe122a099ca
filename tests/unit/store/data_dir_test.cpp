// The directory that contains all data of a node.
#include "seshat/store/data_dir.hpp"

#include <filesystem>
#include <string>

#include "support/catch.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::data_dir_test {

TEST_CASE("a rejected directory can't be opened again, and says why", "[store]") {
  rocksdb::Env& env = *rocksdb::Env::Default();
  const tests::TemporaryDir parent;
  const std::string path = parent / "data";
  {
    const Result<DataDir> dir = DataDir::open(env, path);
    REQUIRE(dir);
    REQUIRE(dir->mark_unusable("its data is wrong"));
  }
  for (const auto open : {&DataDir::open, &DataDir::open_existing}) {
    const Result<DataDir> again = open(env, path);
    REQUIRE_FALSE(again);
    CHECK(again.error().text == path + " can't be used: its data is wrong");
  }
}

TEST_CASE("only the owner may enter a data directory, whether it is new or not", "[store]") {
  namespace fs = std::filesystem;
  const tests::TemporaryDir parent;
  const std::string path = parent / "data";
  for (int start = 0; start < 2; ++start) {
    REQUIRE(DataDir::open(*rocksdb::Env::Default(), path));
    for (const std::string& directory : {path, path + "/rocksdb"}) {
      CHECK(fs::status(directory).permissions() == fs::perms::owner_all);
      fs::permissions(directory, fs::perms::all);
    }
  }
}

}  // namespace seshat::data_dir_test
