// The lab: plays scenes with a few Raft nodes, and tells what happens. `make lesson` and `make exercise`
// start it.
//
//   c++ -std=c++23 -Iinclude docs/learn/lab/main.cpp -o lab
//   ./lab docs/learn/scenes/1-election.scene
#include <unistd.h>

#include <csignal>
#include <cstdio>
#include <fstream>
#include <optional>
#include <string>
#include <vector>

#include "judge.hpp"
#include "recorder.hpp"

namespace {

constexpr const char* kUsage =
    "usage: lab [--events FILE] SCENE                     play a scene, and write its events\n"
    "       lab [--events FILE] --judge FILE SCENE...     play scenes, then random ones; the "
    "scene\n"
    "                                                     that fails is written to FILE\n"
    "       lab --commands                                the commands of scenes\n";

// A play that others can see, and that still ends well if a node stops the program.
struct Play {
  explicit Play(std::string events_file)
      : recorder([this] { return director.now_ms(); }),
        director(stdout, &recorder),
        events_file(std::move(events_file)) {
    director.on_violation = [this](const lab::Violation& violation) {
      recorder.on_violation(violation);
    };
    if (isatty(STDIN_FILENO) != 0 && isatty(STDOUT_FILENO) != 0)
      director.on_question = wait_for_key;
  }

  // Time for a prediction.
  static void wait_for_key() {
    std::printf("  (What do you think? Press Enter to continue.) ");
    std::fflush(stdout);
    for (int key = std::getchar(); key != '\n' && key != EOF;) key = std::getchar();
  }

  void write_events() const {
    if (!events_file.empty()) std::ofstream(events_file) << recorder.events();
  }

  lab::Recorder recorder;
  lab::Director director;
  std::string events_file;
};

Play* current = nullptr;

// raft.hpp calls abort() if its state is impossible. The signal comes from that call, not at a random
// moment, so this handler may call any function.
void on_abort(int /*signal*/) {
  current->director.on_abort();
  current->write_events();
  std::fflush(stdout);
  _exit(1);
}

int play(const lab::Scene& scene, const std::string& name, const std::string& events_file) {
  Play play(events_file);
  current = &play;
  std::signal(SIGABRT, on_abort);
  int status = 0;
  try {
    play.director.play(scene);
    status = play.director.violations().empty() && play.director.as_expected() ? 0 : 1;
  } catch (const lab::SceneError& error) {
    std::fflush(stdout);
    std::fprintf(stderr, "\n%s, %s\n", name.c_str(), error.what());
    status = play.director.now_ms() == 0 ? 2 : 1;
  }
  play.write_events();
  std::signal(SIGABRT, SIG_DFL);
  return status;
}

std::optional<lab::Scene> read_file(const std::string& name) {
  std::ifstream in(name);
  if (in) return lab::read_scene(in);
  std::fprintf(stderr, "there is no scene %s\n", name.c_str());
  return std::nullopt;
}

int judge(const std::vector<std::string>& files, const std::string& save_as,
          const std::string& events_file) {
  constexpr std::uint64_t kRandomScenes = 400;
  std::optional<lab::Scene> failed;
  for (const std::string& file : files) {
    const auto scene = read_file(file);
    if (!scene) return 2;
    const bool passed = !lab::fault_of(*scene);
    std::printf("%s  %s\n", passed ? "passed" : "FAILED", lab::title_of(*scene).c_str());
    std::fflush(stdout);
    if (!passed && !failed) failed = scene;
  }
  if (!failed) {
    failed = lab::find_fault(kRandomScenes);
    std::printf("%s  %llu random scenes, with crashes, partitions and lost messages\n",
                failed ? "FAILED" : "passed", static_cast<unsigned long long>(kRandomScenes));
  }
  if (!failed) return 0;
  std::printf("\nThis is what goes wrong:\n\n");
  std::ofstream(save_as) << lab::text_of(*failed);
  play(*failed, save_as, events_file);
  return 1;
}

int run(std::vector<std::string> args) {
  std::string events_file;
  if (args.size() >= 2 && args[0] == "--events") {
    events_file = args[1];
    args.erase(args.begin(), args.begin() + 2);
  }
  if (args.size() == 1 && args[0] == "--commands") {
    for (const lab::Command& command : lab::kCommands) {
      std::printf("%-52s%s\n", command.form.data(), command.help.data());
    }
    return 0;
  }
  if (args.size() >= 2 && args[0] == "--judge") {
    return judge({args.begin() + 2, args.end()}, args[1], events_file);
  }
  if (args.size() != 1 || args[0].starts_with("--")) {
    std::fputs(kUsage, stderr);
    return 2;
  }
  const auto scene = read_file(args[0]);
  return scene ? play(*scene, args[0], events_file) : 2;
}

}  // namespace

int main(int argc, char** argv) { return run({argv + 1, argv + argc}); }
