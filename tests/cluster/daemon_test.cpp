// The command line: flags, exit codes and error messages.
#include <sys/stat.h>

#include "harness.hpp"

namespace seshat::tests::daemon_test {
namespace {

Finished seshat(const Arguments& flags) { return run_seshat(flags, 10s); }

TEST_CASE("the flags --help, --version and --check-config print their output and exit with 0") {
  const Finished help = seshat({"--help"});
  CHECK(help.status == ExitStatus{0, 0});
  CHECK_THAT(help.output,
             ContainsSubstring("usage:") && ContainsSubstring("election_timeout_min_ms"));
  CHECK_THAT(help.output, ContainsSubstring(required_variable("SESHAT_BIN") + " SUBCOMMAND") &&
                              ContainsSubstring("seshat SUBCOMMAND --help") &&
                              ContainsSubstring("transfer-leader ID"));
  const Finished version = seshat({"--version"});
  CHECK(version.status == ExitStatus{0, 0});
  CHECK_THAT(version.output, StartsWith("seshat "));
  const Cluster cluster({.started = false});
  const Finished check = seshat({"--config", cluster.config_file(1).string(), "--check-config"});
  CHECK(check.status == ExitStatus{0, 0});
  CHECK_THAT(check.output, ContainsSubstring("valid"));
}

TEST_CASE("an invalid configuration is refused with exit code 2, file, line and key") {
  const TemporaryDir dir;
  const std::string file = (dir.path() / "wrong.toml").string();
  const std::string data = (dir.path() / "data").string();
  write_text(file, "node.data_dir = \"" + data + "\"\nraft.lease_ms = 290\nraft.leese_ms = 1\n");
  const Finished finished = seshat({"--config", file});
  CHECK(finished.status == ExitStatus{2, 0});
  CHECK_THAT(finished.output, ContainsSubstring(file + ":2: raft.lease_ms = 290"));
  CHECK_THAT(finished.output, ContainsSubstring(file + ":3: raft.leese_ms"));
  CHECK_FALSE(std::filesystem::exists(data));
  CHECK(seshat({"--config", file, "--check-config"}).status == ExitStatus{2, 0});
  CHECK(seshat({"--no-such-flag"}).status == ExitStatus{2, 0});
  CHECK(seshat({"--config", data}).status == ExitStatus{2, 0});
}

// After exit code 1, systemd would start the node again and again.
TEST_CASE("an unusable file that a setting names causes exit code 2", "[files]") {
  const TemporaryDir dir;
  const std::string file = dir.write("file", "user ann on +nosuch\n");
  for (const std::string& flag :
       {"--client.acl_file=" + file, "--client.acl_file=" + dir / "missing",
        "--cluster.secret_file=" + file, "--data-dir=" + file, "--data-dir=" + file + "/data"}) {
    INFO(flag);
    const Finished check = seshat({"--data-dir", dir / "data", flag, "--check-config"});
    REQUIRE(check.status == ExitStatus{2, 0});
    CHECK_THAT(check.output, ContainsSubstring(flag.substr(flag.find('=') + 1)));
    CHECK(seshat({"--data-dir", dir / "data", flag}).status == ExitStatus{2, 0});
  }
}

TEST_CASE("a new node neither starts nor joins with an unprotected peer port", "[files]") {
  const TemporaryDir dir;
  Arguments flags = GENERATE(Arguments{}, Arguments{"join", "127.0.0.1:1"});
  flags.insert(flags.end(), {"--internal-addr=0.0.0.0:7379", "--data-dir", dir / "data"});
  const Finished finished = seshat(flags);
  CHECK(finished.status == ExitStatus{2, 0});
  CHECK_THAT(finished.output, ContainsSubstring("cluster.private_network"));
}

// The program waits for its configuration, which is a pipe. It must also unblock SIGINT.
TEST_CASE("process 1 of a container ends by a signal while it starts", "[files]") {
  if (!run({"/bin/sh", "-c", "unshare --pid --fork true"}, 10s).done()) {
    if (skips("it needs a namespace for processes, and so root")) return;
  }
  using Case = std::pair<std::string, int>;
  const auto [first, signal] =
      GENERATE(Case{"--id=1", SIGTERM}, Case{"--id=1", SIGINT}, Case{"doctor", SIGHUP});
  const TemporaryDir dir;
  const std::string pipe = dir / "pipe";
  REQUIRE(::mkfifo(pipe.c_str(), 0600) == 0);
  Process outside(
      {"/usr/bin/env", "--default-signal", "unshare", "--pid", "--fork", "--kill-child", "env",
       "--block-signal=INT", required_variable("SESHAT_BIN"), first, "--config", pipe},
      dir / "log");
  Socket writer;
  REQUIRE(eventually(30s, [&] {
    writer = Socket(::open(pipe.c_str(), O_WRONLY | O_NONBLOCK | O_CLOEXEC));
    return writer.fd() >= 0;
  }));
  const std::string parent = std::to_string(outside.pid());
  REQUIRE(::kill(std::stoi(read_text("/proc/" + parent + "/task/" + parent + "/children")),
                 signal) == 0);
  CHECK(outside.wait(10s) == ExitStatus{128 + signal, 0});
}

TEST_CASE("a second daemon on the same data directory is refused with exit code 1") {
  const Cluster cluster({.nodes = 1});
  REQUIRE(cluster.cluster_client().ask("PING") == "+PONG");
  const ReservedPort port;
  const Finished second = seshat({"--data-dir", cluster.data_dir(1).string(), "--client-addr",
                                  "127.0.0.1:" + std::to_string(port.number())});
  CHECK(second.status == ExitStatus{1, 0});
  CHECK_THAT(second.output,
             ContainsSubstring("another seshat uses " + cluster.data_dir(1).string()));
  CHECK(cluster.client(1).ask("PING") == "+PONG");
}

TEST_CASE("a client port or peer port in use is refused with exit code 1 and the address") {
  Cluster cluster;
  (void)cluster.leader();
  const TemporaryDir dir;
  const std::string data = (dir.path() / "data").string();
  const Finished client = seshat({"--data-dir", data, "--client-addr", cluster.client_addr(1)});
  CHECK(client.status == ExitStatus{1, 0});
  CHECK_THAT(client.output,
             ContainsSubstring("can't listen on node.client_addr " + cluster.client_addr(1)));
  // The configuration of node 1, with another client port and directory.
  const ReservedPort port;
  const Finished peer = seshat({"--config", cluster.config_file(1).string(), "--data-dir", data,
                                "--client-addr", "127.0.0.1:" + std::to_string(port.number())});
  CHECK(peer.status == ExitStatus{1, 0});
  CHECK_THAT(peer.output, ContainsSubstring("could not start"));
  CHECK(cluster.client(1).ask("PING") == "+PONG");
}

// Otherwise it would stop at the first script, and again after each start.
TEST_CASE("a node whose limit of address space is too low for scripts does not start") {
  const TemporaryDir dir;
  const std::string data = (dir.path() / "data").string();
  const Finished finished = run({"/bin/sh", "-c", "ulimit -v 500000; exec \"$0\" --data-dir \"$1\"",
                                 required_variable("SESHAT_BIN"), data},
                                10s);
  CHECK(finished.status == ExitStatus{1, 0});
  CHECK_THAT(finished.output,
             ContainsSubstring("1.5 GB of address space") && ContainsSubstring("ulimit -v"));
}

TEST_CASE("the data of another node is refused with exit code 1") {
  Cluster cluster;
  (void)cluster.leader();
  cluster.kill(cluster.nodes());
  std::filesystem::remove_all(cluster.data_dir(1));
  std::filesystem::rename(cluster.data_dir(2), cluster.data_dir(1));
  cluster.start(1);
  CHECK(cluster.process(1).wait(10s) == ExitStatus{1, 0});
  CHECK(cluster.log_contains(1, cluster.data_dir(1).string() + " belongs to node 2"));
}

TEST_CASE("a normal start prints one line, with the address for clients") {
  Cluster cluster({.nodes = 1});
  REQUIRE(cluster.log_contains(1, "ready for clients"));
  const std::string log = cluster.log(1);
  CHECK(std::count(log.begin(), log.end(), '\n') == 1);
  CHECK_THAT(log, ContainsSubstring(cluster.client_addr(1)));
}

// A single node without a configuration file. It logs to `log`.
struct LoneNode {
  explicit LoneNode(const std::filesystem::path& log, const Arguments& before = {}) {
    Arguments command = before;
    command.insert(command.end(),
                   {required_variable("SESHAT_BIN"), "--data-dir", dir.path() / "data",
                    "--client-addr", "127.0.0.1:" + std::to_string(port.number())});
    process.emplace(command, log);
  }
  [[nodiscard]] std::string ask(const Arguments& request) {
    return ClusterClient({port.number()}).ask(request);
  }
  [[nodiscard]] std::optional<ExitStatus> stop() {
    process->terminate();
    return process->wait(20s);
  }

  TemporaryDir dir;
  ReservedPort port;
  std::optional<Process> process;
};

TEST_CASE("a node serves and stops while nobody reads the pipe that it logs to") {
  const TemporaryDir dir;
  const std::string pipe = dir.path() / "pipe";
  REQUIRE(::mkfifo(pipe.c_str(), 0600) == 0);
  Socket reader(::open(pipe.c_str(), O_RDONLY | O_NONBLOCK));
  const Socket writer(::open(pipe.c_str(), O_WRONLY | O_NONBLOCK));
  const std::string page(4096, 'x');
  while (::write(writer.fd(), page.data(), page.size()) > 0) {
  }
  LoneNode unread(pipe);
  CHECK(unread.ask({"SET", "k", "v"}) == "+OK");
  CHECK(unread.stop() == ExitStatus{0, 0});
  LoneNode abandoned(pipe);
  CHECK(abandoned.ask({"SET", "k", "v"}) == "+OK");
  reader = Socket();
  CHECK(abandoned.stop() == ExitStatus{0, 0});
}

TEST_CASE("a node serves and stops while its log is full or closed") {
  LoneNode full("/dev/full");
  CHECK(full.ask({"SET", "k", "v"}) == "+OK");
  CHECK(full.stop() == ExitStatus{0, 0});
  const TemporaryDir dir;
  LoneNode closed(dir.path() / "log", {"sh", "-c", "exec \"$0\" \"$@\" 0<&- 1>&- 2>&-"});
  CHECK(closed.ask({"SET", "k", "v"}) == "+OK");
  const std::string files = "/proc/" + std::to_string(closed.process->pid()) + "/fd/";
  std::error_code none;
  CHECK(std::filesystem::read_symlink(files + "2", none) == (none ? "" : "/dev/null"));
  CHECK(closed.stop() == ExitStatus{0, 0});
}

TEST_CASE("SIGHUP applies changed settings, and an invalid file changes nothing") {
  Cluster cluster({.nodes = 1, .settings = {{"client.timeout", "60"}}});
  Client client = cluster.client(cluster.leader());
  CHECK(client.ask("CONFIG", "SET", "timeout", "77") == "+OK");
  cluster.set_settings(1, {{"client.slowlog_max_entries", "7"}, {"raft.lease_ms", "240"}});
  REQUIRE(cluster.reload(1));
  const auto setting = [&](const std::string& name) { return client.ask("CONFIG", "GET", name); };
  CHECK_THAT(setting("slowlog-max-len"), ContainsSubstring("7"));
  CHECK_THAT(setting("timeout"), ContainsSubstring("77"));  // unchanged in the file
  CHECK_THAT(setting("raft.lease_ms"), ContainsSubstring("250"));
  CHECK(cluster.log_contains(1, "needs a restart node=1 key=raft.lease_ms"));
  cluster.set_settings(1, {{"client.slowlog_max_entries", "8"}, {"raft.leese_ms", "240"}});
  cluster.process(1).hang_up();
  CHECK(cluster.log_contains(1, "nothing was changed node=1 reason="));
  CHECK_THAT(setting("slowlog-max-len"), ContainsSubstring("7"));
}

TEST_CASE("output that cannot be written causes exit code 5") {
  const std::string program = required_variable("SESHAT_BIN");
  for (const char* arguments : {"--help", "--version", "leave --help"}) {
    for (const char* output : {">/dev/full", ">&-"}) {
      const std::string command = program + " " + arguments + " " + output;
      CAPTURE(command);
      CHECK(run({"sh", "-c", command}, 10s).status == ExitStatus{5, 0});
    }
  }
}

}  // namespace
}  // namespace seshat::tests::daemon_test
