// SPDX-License-Identifier: Apache-2.0
// seshat/add_on.hpp - what a feature adds to the core, and the list of this program's add-ons.
//
//   main() ── install_add_ons() ──> installed_add_ons() ──> the tables of commands and settings
//                                                       ──> each node:   NodeAddOn    node/add_on.hpp
//                                                       ──> each server: ServerAddOn  server/add_on.hpp
//
// add_ons.hpp has those of the program `seshat`. docs/adding-a-command.md shows how to write one.
//
// Threads: any. Only the event loop calls an AddOnPart.
#ifndef SESHAT_ADD_ON_HPP
#define SESHAT_ADD_ON_HPP

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"

namespace seshat {

struct Command;      // kv/command.hpp
class Keyspace;      // kv/keyspace.hpp
struct KeyEvent;     // kv/key_events.hpp
class NodeAddOn;     // node/add_on.hpp
struct NodeParts;    // likewise
class ServerAddOn;   // server/add_on.hpp
struct ServerParts;  // likewise
namespace config {
struct SettingDefinition;  // config/keys.hpp
class ConfigValidator;     // config/rules.hpp
}  // namespace config

// One feature. It sets only the fields that it needs. The tables must be constants.
struct AddOn {
  std::string_view name;  // one word; clusters store it, so it must never change
  // Commands that read or write keys. A cluster refuses them until all its members have the add-on.
  std::vector<std::span<const Command>> key_commands = {};
  // Commands that a node answers by itself.
  std::vector<std::span<const Command>> local_commands = {};
  std::span<const config::SettingDefinition> settings = {};
  // Reports errors and warnings about its settings, beyond their types and ranges.
  void (*check_settings)(config::ConfigValidator&) = nullptr;
  // These make its state for one node, and for one server. They may return null.
  std::unique_ptr<NodeAddOn> (*open_on_node)(const NodeParts&) = nullptr;
  std::unique_ptr<ServerAddOn> (*open_on_server)(ServerParts&) = nullptr;
  // Runs at the end of a log entry whose events belong in event streams (format/database_rules.hpp).
  void (*append_to_event_streams)(Keyspace&, const std::vector<KeyEvent>&) = nullptr;
  // Reserves what its commands need on each thread. The argument counts the shards that have a
  // thread of their own. After an error, the node stops.
  Result<void> (*reserve_for_threads)(std::size_t) = nullptr;
};

// A number for the page /metrics. The texts must be constants.
struct Metric {
  std::string_view name;
  std::string_view type;  // "counter" or "gauge"
  std::string_view help;
  std::uint64_t value = 0;
  std::optional<std::uint32_t> database =
      {};  // the label "db"; list the samples of a name together
};

// What NodeAddOn and ServerAddOn have in common. No function may block, except close().
class AddOnPart {
 public:
  virtual ~AddOnPart() = default;
  // Does periodic work. An idle node ticks about once a second, and a busy one every 25 ms.
  virtual void tick() {}
  // The event loop has ended an iteration. This runs for nearly every request, so keep it short.
  virtual void on_iteration_end() {}
  // Appends its "key:value\r\n" lines of a section of INFO.
  virtual void append_info(std::string_view /*section*/, std::string& /*out*/) const {}
  virtual void append_metrics(std::vector<Metric>& /*out*/) const {}
  // The node takes no new work from now on. This may be called twice.
  virtual void on_stop() {}
  // Ends all use of the node, which is destroyed next.
  virtual void close() {}
};

// Returns the first of `parts` that is a `Part`, or null.
template <class Part>
[[nodiscard]] Part* find_part(const auto& parts) {
  for (const auto& part : parts) {
    if (auto* found = dynamic_cast<Part*>(&*part)) return found;
  }
  return nullptr;
}

namespace add_on_detail {

struct Registry {
  std::mutex mutex;
  std::vector<AddOn> add_ons;
  std::atomic<bool> is_in_use{false};
};
inline Registry& registry() {
  static Registry registry;
  return registry;
}
inline auto identity(const AddOn& add_on) {
  return std::pair(add_on.key_commands.empty() ? nullptr : add_on.key_commands[0].data(),
                   add_on.open_on_server);
}

}  // namespace add_on_detail

// Adds features to all servers of this process, and skips those that it already has. Call it before
// you load settings. A new add-on after that ends the process, and so does a bad name.
inline void install_add_ons(const std::vector<AddOn>& add_ons) {
  auto& [mutex, installed, is_in_use] = add_on_detail::registry();
  const std::lock_guard lock(mutex);
  for (const AddOn& add_on : add_ons) {
    const auto twin = std::ranges::find(installed, add_on.name, &AddOn::name);
    if (twin != installed.end() &&
        add_on_detail::identity(*twin) == add_on_detail::identity(add_on))
      continue;
    if (is_in_use || twin != installed.end() || add_on.name.empty() ||
        add_on.name.find(' ') != std::string_view::npos) {
      std::fprintf(
          stderr, "seshat: can't install the add-on '%s': %s\n", std::string(add_on.name).c_str(),
          is_in_use ? "call install_add_ons() first in main()" : "its name must be an unused word");
      std::abort();
    }
    installed.push_back(add_on);
  }
}

[[nodiscard]] inline const std::vector<AddOn>& installed_add_ons() {
  add_on_detail::registry().is_in_use = true;
  return add_on_detail::registry().add_ons;
}

}  // namespace seshat

#endif  // SESHAT_ADD_ON_HPP
