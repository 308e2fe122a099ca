// SPDX-License-Identifier: Apache-2.0
// seshat/server/add_on.hpp - the state of an add-on inside a server.
//
//   open()  ──>  the node loads its data  ──>  start()  ──>  tick() ...  ──>  on_stop()  ──>  close()
//
// A command finds it with find_part<Type>(call.server.add_on_parts).
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_ADD_ON_HPP
#define SESHAT_SERVER_ADD_ON_HPP

#include <string>

#include "seshat/add_on.hpp"
#include "seshat/base/log.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/server/control.hpp"

namespace seshat {

class Clients;
class EventLoop;
class Server;

// What an add-on may use of its server. The struct and its references outlive the add-on.
struct ServerParts {
  const Config& config;       // as it was at the start
  const Config& live_config;  // with the changes of CONFIG SET and SIGHUP
  const Credentials& credentials;
  const Logger& logger;
  EventLoop& loop;
  Server& server;
  ServerControl& control;
  LocalNode* node = nullptr;         // valid from start() until close()
  const Clients* clients = nullptr;  // likewise
  std::string http_addr = {};        // where browsers reach this node; open() may set it
  std::uint64_t started_at_ms = 0;   // by ServerControl::now_ms()
  bool is_stop_requested = false;
};

class ServerAddOn : public AddOnPart {
 public:
  // After an error of these two, the server does not start.
  [[nodiscard]] virtual Result<void> open() { return {}; }
  [[nodiscard]] virtual Result<void> start() { return {}; }
  // The live settings or the credentials may have changed.
  virtual void on_settings_changed() {}
  // Called on each tick after a request to stop. The node serves until all add-ons return true.
  [[nodiscard]] virtual bool poll_shutdown_preparation() { return true; }
};

// Returns a mistake in the tables of `add_on` that would bypass ACLs or stop replicas, or "".
[[nodiscard]] inline std::string find_mistake(const AddOn& add_on) {
  const CommandIndex local_commands(add_on.local_commands);
  for (const Command& command : local_commands.all_commands()) {
    if (command.accesses_keys()) return std::string(command.name) + " belongs in key_commands";
  }
  const CommandIndex key_commands(add_on.key_commands);
  for (const Command& command : key_commands.all_commands()) {
    if (!command.accesses_keys() || command.has_flag(kScripting)) continue;
    if (command.is_write() && !command.has_flag(kWrite))
      return std::string(command.name) + " needs the flag kWrite";
    if (command.access_scope == AccessScope::kKeys && command.keys.key_spec_flags.empty())
      return std::string(command.name) + " needs .keys, such as {1, 1, 1, \"RW update\"}";
  }
  for (const config::SettingDefinition& setting : add_on.settings) {
    if (config::find_setting(setting.path)->get != setting.get)
      return "another setting has the name " + std::string(setting.path);
  }
  return {};
}

// The usual AddOn::open_on_server.
template <class Part>
[[nodiscard]] std::unique_ptr<ServerAddOn> make_part(ServerParts& server) {
  return std::make_unique<Part>(server);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_ADD_ON_HPP
