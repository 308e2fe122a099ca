// The program `seshat`: reads its settings, starts a server, and runs it until SIGTERM or SIGINT.
// With a subcommand (cli.hpp), it asks a running node instead. `seshat join` starts a node.
//
//   install_add_ons()        all but the core; main() lists them              add_ons.hpp
//   load_server_settings()   seshat.toml, the environment and flags           config.hpp
//   open_server()            Server: serves Redis clients                     server.hpp, resp.hpp
//                              └─ Node: connects the parts below              node.hpp
//                                   ├─ Raft: orders the writes of each group  raft.hpp
//                                   ├─ commands: apply them to the keys       kv.hpp
//                                   ├─ Store: logs and data, in RocksDB       store.hpp
//                                   └─ peers: other nodes, over gRPC          peer.hpp
//   run()                    the event loop
//
// Exit codes of a node: 0 it was stopped; 1 it could not start, or its storage failed; 2 a setting
// is invalid. Exit codes of subcommands: cli::ExitCode. Both use 5 if --help or other output cannot
// be written.
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <exception>
#include <iostream>
#include <optional>
#include <string>
#include <system_error>
#include <vector>

#include "seshat/add_ons.hpp"
#include "seshat/add_ons/cli.hpp"
#include "seshat/add_ons/sql/postgres/settings_check.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/log_queue.hpp"
#include "seshat/base/process.hpp"
#include "seshat/base/signals.hpp"
#include "seshat/base/systemd.hpp"
#include "seshat/config.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/peer/grpc_log.hpp"
#include "seshat/server.hpp"
#include "seshat/version.hpp"

// jemalloc reads these settings if the Makefile has linked it. They keep freed memory from piling
// up, so that the node stays within storage.memory_mb.
extern "C" {
const char* malloc_conf = "narenas:2,dirty_decay_ms:1000,muzzy_decay_ms:0,thp:never";

#ifdef __GLIBC__
// conda-forge's jemalloc lacks this function. Its free() would crash on the memory of glibc's.
void* aligned_alloc(std::size_t alignment, std::size_t size) noexcept {
  return ::memalign(alignment, size);
}
#endif
}

extern char** environ;  // NOLINT(readability-redundant-declaration): glibc alone declares it

namespace {

int refuse(const std::vector<seshat::ConfigDiagnostic>& problems) {
  for (const seshat::ConfigDiagnostic& problem : problems) {
    std::fprintf(stderr, "seshat: %s\n", problem.text().c_str());
  }
  std::fprintf(stderr, "seshat: see --help, or seshat.toml.example for all settings\n");
  return 2;
}

int check_config(const seshat::ConfigLoadResult& loaded) {
  for (const seshat::ConfigDiagnostic& warning : loaded.warnings) {
    std::fprintf(stderr, "seshat: warning: %s\n", warning.text().c_str());
  }
  const seshat::Result<std::string> sql_check =
      seshat::postgres::find_sql_settings_error(loaded.config);
  if (!sql_check) std::fprintf(stderr, "seshat: warning: %s\n", sql_check.error().text.c_str());
  if (sql_check && !sql_check->empty()) {
    std::fprintf(stderr, "seshat: %s\n", sql_check->c_str());
    return 2;
  }
  std::puts("the configuration is valid");
  return 0;
}

// Makes the process end with an explanation if Seshat or RocksDB can't start a thread.
void explain_failed_thread_starts() {
  static const std::terminate_handler previous_handler = std::get_terminate();
  std::set_terminate([] {
    try {
      if (std::current_exception()) throw;
    } catch (const std::system_error& error) {
      if (error.code() != std::errc::resource_unavailable_try_again) previous_handler();
      std::fputs(
          "seshat: could not start a thread. A node needs about 50, and more with many cores, "
          "shards or SQL. "
          "Raise `ulimit -u`, TasksMax, or the container's limit on processes\n",
          stderr);
      std::_Exit(1);
    } catch (...) {
      previous_handler();
    }
    previous_handler();
  });
}

// With this much memory, malloc may keep freed memory in several heaps.
constexpr std::uint64_t kSeveralArenasFromMb = 2048;

// Opens the log and the server, and serves clients. Returns the exit code.
int serve(const seshat::Settings& settings, const seshat::SettingsLoader& reload) {
  const seshat::ConfigLoadResult& loaded = settings.config_result;
  if (loaded.config.storage.memory_mb < kSeveralArenasFromMb) seshat::limit_malloc_arenas();
  explain_failed_thread_starts();
  const seshat::LogQueue queue(loaded.config.log.format);
  queue.install_crash_flush_handler();
  seshat::make_stderr_nonblocking();
  const seshat::Logger logger(loaded.config.log.level, loaded.config.log.format, queue.sink());
  logger.enable_rate_limit();
  if (seshat::systemd::is_stderr_journal()) logger.enable_priority_prefix();
  for (const seshat::ConfigDiagnostic& warning : loaded.warnings) logger.warn(warning.text());
  auto server = seshat::open_server(loaded.config, settings.credentials, logger, reload);
  if (!server) {
    logger.error("could not start", {{"reason", server.error().text}});
    return 1;
  }
  if (!(*server)->run()) {
    // Storage has failed. End without destructors, because they would wait for the disk.
    queue.flush();
    std::_Exit(1);
  }
  return 0;
}

bool all_was_printed() {
  std::cout.flush();
  return std::fflush(stdout) == 0 && std::ferror(stdout) == 0 && std::cout.good();
}

// Does what the command line asks for. Returns the exit code.
int run(int argc, char** argv) {
  const seshat::Environment environment = seshat::parse_environment(environ);
  seshat::Arguments arguments(argv + (argc > 0 ? 1 : 0), argv + argc);
  if (const std::optional<int> exit_code =
          seshat::cli::run_subcommand(arguments, environment, std::cout, std::cerr)) {
    return *exit_code;
  }
  seshat::ignore_sighup();
  seshat::fork_if_pid_1();
  const seshat::SettingsLoader load = [&] {
    return seshat::load_server_settings(arguments, environment);
  };
  const seshat::Settings settings = load();
  const seshat::ConfigLoadResult& loaded = settings.config_result;
  switch (loaded.action) {
    case seshat::ConfigLoadResult::Action::kShowHelp:
      std::fputs((seshat::help_text(argv[0], seshat::cli::kSubcommandUsage) +
                  seshat::cli::format_subcommand_list())
                     .c_str(),
                 stdout);
      return 0;
    case seshat::ConfigLoadResult::Action::kShowVersion:
      std::printf("seshat %s\nHTTP endpoint: %s\n", seshat::kVersion.data(),
                  seshat::kHasHttp ? "yes" : "no");
      return 0;
    case seshat::ConfigLoadResult::Action::kReportErrors:
      return refuse(loaded.problems);
    case seshat::ConfigLoadResult::Action::kCheckConfig:
      return check_config(loaded);
    case seshat::ConfigLoadResult::Action::kRun:
      break;
  }
  return serve(settings, load);
}

// Lets SIGTERM end the program while its libraries still start; see base/signals.hpp.
#ifdef __GLIBC__
[[gnu::used, gnu::section(".preinit_array")]] constexpr auto kBeforeLibraries =
    &seshat::unblock_exit_signals;
#endif

}  // namespace

int main(int argc, char** argv) {
  seshat::install_add_ons({
      seshat::add_ons::types(),    // hashes, lists, sets, sorted sets, streams ...
      seshat::add_ons::script(),   // EVAL and FCALL
      seshat::add_ons::import(),   // DUMP, RESTORE, and what `seshat import` sends
      seshat::add_ons::budgets(),  // caches, quotas and event streams
      seshat::add_ons::backup(),   // BGSAVE, and what `seshat backup` reads
      seshat::add_ons::feed(),     // replicas and standby clusters
      seshat::add_ons::sql(),      // PostgreSQL
      seshat::add_ons::http(),     // metrics, health probes and the live page
  });
  seshat::set_up_signal_handling();
  seshat::reserve_standard_fds();
  seshat::peer_detail::start_abseil_log_capture();
  const int exit_code = run(argc, argv);
  return exit_code == 0 && !all_was_printed() ? seshat::cli::kOutputLost : exit_code;
}
