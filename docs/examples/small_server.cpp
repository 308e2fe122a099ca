// Seshat's core without any add-on: a replicated store of strings, with GET, SET, DEL, EXISTS, PING and more.
//
//   make example/small_server
//   build/release/examples/small_server --config seshat.toml
//
// It takes the settings of `seshat`, except [sql] and [admin].
// docs/learn/12-server.md starts three of them, and follows a SET.
#include <seshat/server.hpp>

#include <cstdlib>
#include <iostream>

extern char** environ;

int main(int argc, char** argv) {
  // A program with more features calls seshat::install_add_ons() here; see throttle.cpp.

  // The settings come from a file, the environment and flags. SIGHUP reads them again.
  const seshat::SettingsLoader load = [arguments = seshat::Arguments(argv + 1, argv + argc)] {
    return seshat::load_server_settings(arguments, seshat::parse_environment(environ));
  };
  const seshat::Settings settings = load();
  const seshat::ConfigLoadResult& loaded = settings.config_result;
  for (const seshat::ConfigDiagnostic& problem : loaded.problems)
    std::cerr << problem.text() << '\n';
  if (!loaded.problems.empty()) return 2;
  if (loaded.action == seshat::ConfigLoadResult::Action::kCheckConfig) return 0;
  if (loaded.action != seshat::ConfigLoadResult::Action::kRun) {
    std::cout << seshat::help_text(argv[0]);
    return 0;
  }

  // This opens RocksDB, the port for other nodes, and the port for Redis clients.
  const seshat::Logger logger(loaded.config.log.level, loaded.config.log.format);
  const auto server = seshat::open_server(loaded.config, settings.credentials, logger, load);
  if (!server) {
    logger.error("could not start", {{"reason", server.error().text}});
    return 1;
  }

  // One event loop runs the requests and Raft, until SIGTERM. If the disk has failed, the
  // destructors would wait for it.
  if (!(*server)->run()) std::_Exit(1);
}
