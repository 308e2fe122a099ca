// Seshat with an add-on of your own: one command, one setting and one metric.
//
//   make example/throttle
//   build/release/examples/throttle --throttle.warn_above 100
//   redis-cli THROTTLE user:1 10 60000
//
// THROTTLE key limit window-ms allows `limit` calls in each window. It replies with the number of calls
// that are left, or with -1 if this one is too many. See docs/adding-a-command.md.
#include <seshat/add_ons.hpp>
#include <seshat/kv/arguments.hpp>
#include <seshat/server.hpp>
#include <seshat/server/add_on.hpp>

#include <atomic>
#include <cstdlib>
#include <iostream>

extern char** environ;

namespace throttle {

using namespace seshat;

// ---- The command

std::atomic<std::uint64_t> refusal_count;  // only for the metric: the command must never read it

void throttle(WriteCall& call) {
  // The client's node first calls this without keys. An error here keeps the request out of the log.
  const auto limit = resp::parse_integer(call.args[2]);
  const auto window_ms = resp::parse_integer(call.args[3]);
  if (!limit || !window_ms || *limit < 1 || *window_ms < 1 || *window_ms > 86'400'000)
    return call.reply.error("ERR the limit must be positive, and the window from 1 ms to a day");
  if (call.is_validation_only()) return;

  // Then every replica calls it. All get the same result, because the time comes from the log entry.
  std::optional<std::int64_t> used = 0;
  std::optional<std::uint64_t> window_end_ms = call.keyspace->now_ms() + *window_ms;
  if (const StoredValue* value = call.keyspace->get(call.args[1])) {
    used = value->type == ValueType::kString ? resp::parse_integer(value->data) : std::nullopt;
    if (!used || *used < 0) return call.reply.error(arguments::kWrongTypeError);
    if (value->expires_at_ms) window_end_ms = value->expires_at_ms;
  }
  if (*used >= *limit) {
    ++refusal_count;
    return call.reply.integer(-1);
  }
  call.keyspace->put(call.args[1], std::to_string(*used + 1), window_end_ms);
  call.reply.integer(*limit - *used - 1);
}

// clang-format off
constexpr auto kCommands = std::to_array<Command>({
    {.name = "throttle", .write = &throttle, .feed = kFeedResult, .arity = 4,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW access update"}, .group = "string", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Counts a call, unless its window is full", .syntax = "key limit window-ms"},
});
// clang-format on

// ---- The setting. Nodes may have different values, so the command must not use it.

struct Settings {
  std::uint64_t warn_above = 1000;
};
constexpr std::array kSettings = {config::define_integer<&Settings::warn_above>(
    "throttle.warn_above", 0, 1'000'000'000, "calls", "log a warning after so many refusals")};

// ---- The state in each server: the warning, and the metric

class Watcher final : public ServerAddOn {
 public:
  explicit Watcher(ServerParts& server) : server_(server) {}

  void tick() override {
    if (refusal_count - warned_count_ <= server_.config.section<Settings>().warn_above) return;
    warned_count_ = refusal_count;
    server_.logger.warn("THROTTLE refuses many calls", {{"refusals", warned_count_}});
  }
  void append_metrics(std::vector<Metric>& out) const override {
    out.push_back({"throttle_refusals_total", "counter", "Refused calls", refusal_count});
  }

 private:
  const ServerParts& server_;
  std::uint64_t warned_count_ = 0;
};

AddOn add_on() {
  return {.name = "throttle",
          .key_commands = {kCommands},
          .settings = kSettings,
          .open_on_server = &make_part<Watcher>};
}

}  // namespace throttle

// Apart from the first two lines, this is small_server.cpp.
int main(int argc, char** argv) {
  seshat::install_add_ons(seshat::add_ons::all());
  seshat::install_add_ons({throttle::add_on()});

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
  const seshat::Logger logger(loaded.config.log.level, loaded.config.log.format);
  const auto server = seshat::open_server(loaded.config, settings.credentials, logger, load);
  if (!server) {
    logger.error("could not start", {{"reason", server.error().text}});
    return 1;
  }
  if (!(*server)->run()) std::_Exit(1);
}
