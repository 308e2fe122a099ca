#include "seshat/add_ons/sql/postgres/sandbox.hpp"

#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include <csignal>
#include <functional>

#include "support/catch.hpp"
#include "support/temporary_dir.hpp"

namespace seshat::postgres::sandbox_test {

#if defined(__linux__) && (defined(__x86_64__) || defined(__aarch64__))

// Runs a system call in a sandboxed child. Returns its errno, or 0.
int error_in_sandbox(const std::function<int()>& call) {
  const tests::TemporaryDir dir;
  Sandbox sandbox(*Directory::open(dir / "sandbox"), true);
  const pid_t child = ::fork();
  if (child == 0) {
    sandbox.enter();
    ::_exit(call() < 0 ? errno : 0);
  }
  int status = 0;
  REQUIRE((::waitpid(child, &status, 0) == child && WIFEXITED(status)));
  return WEXITSTATUS(status);
}

TEST_CASE("a process in the sandbox can signal only itself", "[sql]") {
  int sockets[2] = {};
  REQUIRE(::socketpair(AF_UNIX, SOCK_STREAM, 0, sockets) == 0);
  const FileHandle socket(sockets[0]), other_end(sockets[1]);
  const pid_t victim = ::getpid();
  const f_owner_ex owner{F_OWNER_PID, victim};
  CHECK(error_in_sandbox([&] { return ::kill(victim, 0); }) == EPERM);
  CHECK(error_in_sandbox([&] { return ::fcntl(socket.fd(), F_SETOWN, victim); }) == EPERM);
  CHECK(error_in_sandbox([&] { return ::fcntl(socket.fd(), F_SETOWN_EX, &owner); }) == EPERM);
  CHECK(error_in_sandbox([&] { return ::ioctl(socket.fd(), FIOSETOWN, &victim); }) == EPERM);
  CHECK(error_in_sandbox([] { return ::kill(::getpid(), 0); }) == 0);
  CHECK(error_in_sandbox([&] { return ::fcntl(socket.fd(), F_SETFL, O_NONBLOCK); }) == 0);
}

// Landlock would answer EACCES, and only since Linux 6.2.
TEST_CASE("the sandbox refuses O_TRUNC without write access, whatever Landlock can do", "[sql]") {
  const tests::TemporaryDir outside;
  const std::string file = outside / "live";
  std::ofstream(file) << "data";
  for (const int mode : {O_RDONLY, O_ACCMODE}) {
    CHECK(error_in_sandbox([&] { return ::open(file.c_str(), mode | O_TRUNC); }) == EPERM);
#ifdef SYS_open
    CHECK(error_in_sandbox(
              [&] { return int(::syscall(SYS_open, file.c_str(), mode | O_TRUNC)); }) == EPERM);
#endif
  }
  CHECK(error_in_sandbox([&] { return ::open(file.c_str(), O_RDONLY); }) == 0);
  CHECK(std::filesystem::file_size(file) == 4);
}

#endif

}  // namespace seshat::postgres::sandbox_test
