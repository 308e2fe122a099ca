// What `seshat doctor` measures. tests/unit/cli/findings_test.cpp tests what it concludes.
#include "seshat/add_ons/cli/doctor.hpp"

#include <unistd.h>

#include <filesystem>
#include <sstream>
#include <string>

#include "support/catch.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::doctor_test {
namespace {

std::string examine(const std::string& data_dir) {
  std::ostringstream out;
  cli::Options options;
  options.node_arguments = {"--data-dir", data_dir};
  (void)cli::run_doctor(options, out, out);
  return out.str();
}

}  // namespace

TEST_CASE("seshat doctor distinguishes a new node from a wrong directory", "[cli][doctor]") {
  const tests::TemporaryDir parent;
  CHECK_THAT(examine(parent / "absent"), ContainsSubstring("this is a new node"));
  CHECK_FALSE(std::filesystem::exists(parent / "absent"));
  std::filesystem::create_directories(parent / "mounted/lost+found");
  CHECK_THAT(examine(parent / "mounted"), ContainsSubstring("this is a new node"));
  std::filesystem::create_directories(parent / "photos");
  (void)parent.write("photos/cat.jpg", "meow");
  CHECK_THAT(examine(parent / "photos"),
             ContainsSubstring("contains 'cat.jpg' but no seshat data"));
}

TEST_CASE("seshat doctor draws no conclusions from a directory that it may not read",
          "[cli][doctor]") {
  const tests::TemporaryDir parent;
  const std::string dir = parent / "data";
  std::filesystem::create_directories(dir);
  std::filesystem::permissions(dir, std::filesystem::perms::none);
  const bool is_root = ::geteuid() == 0;  // root may read everything
  if (is_root) REQUIRE(::seteuid(65534) == 0);
  const std::string text = examine(dir);
  if (is_root) REQUIRE(::seteuid(0) == 0);
  std::filesystem::permissions(dir, std::filesystem::perms::owner_all);
  CHECK_THAT(text, ContainsSubstring("this user can't read and write " + dir));
  CHECK_THAT(text, !ContainsSubstring("new node"));
  CHECK_THAT(text, !ContainsSubstring("can't listen"));
}

TEST_CASE("the disk is measured without leaving a file", "[cli][doctor]") {
  const tests::TemporaryDir dir;
  const cli::DiskProbeResult disk = cli::probe_disk(dir / "not/there");
  CHECK(disk.dir == dir.path().string());
  CHECK_FALSE(disk.error);
  CHECK_FALSE(disk.fsync_durations_us.empty());
  CHECK(disk.capacity_bytes >= disk.free_bytes);
  CHECK(std::filesystem::is_empty(dir.path()));
}

TEST_CASE("a port in use is noticed, and a free one is left free", "[cli][doctor]") {
  asio::io_context io;
  asio::ip::tcp::acceptor taken(io, {asio::ip::make_address("127.0.0.1"), 0});
  const std::string addr = "127.0.0.1:" + std::to_string(taken.local_endpoint().port());
  CHECK_FALSE(cli::probe_listen_address("node.client_addr", addr).error.empty());
  taken.close();
  CHECK(cli::probe_listen_address("node.client_addr", addr).error.empty());
  CHECK(cli::probe_listen_address("node.client_addr", addr).error.empty());
}

}  // namespace seshat::doctor_test
