// SPDX-License-Identifier: Apache-2.0
// seshat/server.hpp - a node that serves Redis clients.
//
//   auto server = open_server(config, credentials, logger, reload);
//   (*server)->run();  // until SIGTERM
//
// Build:   with SESHAT_SEPARATE_UNITS, this header does not include the server itself;
//          src/units/server.cpp does.
// Threads: run() runs the event loop on the calling thread. Any thread may call the rest.
// Needs:   server/open_server.hpp.
#ifndef SESHAT_SERVER_HPP
#define SESHAT_SERVER_HPP

#include <functional>
#include <memory>
#include <string>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/config/keys.hpp"

namespace seshat {

// The interface of a Seshat node that serves Redis clients. open_server() creates one.
class Server {
 public:
  // A callback that receives the RESP replies to the requests of execute().
  using ReplyCallback = std::function<void(std::string replies)>;

  virtual ~Server() = default;

  // Serves until SIGTERM or SIGINT. The server then stops accepting clients, transfers leadership,
  // and completes the requests in flight. This takes at most a few seconds. Returns an error if the
  // node had to stop because its storage failed.
  [[nodiscard]] virtual Result<void> run() = 0;

  // ---- For programs that embed the server
  // Executes `requests` (RESP), and passes the replies to `on_replies`, which runs on the event
  // loop. If the server ends first, `on_replies` is destroyed without being called.
  virtual void execute(std::string requests, ReplyCallback on_replies) = 0;
  // Shuts the server down as SIGTERM does, so that run() returns.
  virtual void stop() = 0;
};

// Loads the settings with load_settings(), and also checks client.acl_file. That check lives here
// because it needs the server's command table.
[[nodiscard]] Settings load_server_settings(const Arguments& arguments,
                                            const Environment& environment);

// Creates a server: opens the data directory and the peer port. Also opens the client ports, unless
// node.client_addr is empty. After an error, no thread is left running. `config` must outlive the
// server. `credentials` holds the contents of the files named in `config`. `reload` reads the
// configuration and credentials again. If `reload` is empty, the server handles no signals.
[[nodiscard]] Result<std::unique_ptr<Server>> open_server(const Config& config,
                                                          const Credentials& credentials,
                                                          const Logger& logger,
                                                          SettingsLoader reload);

}  // namespace seshat

#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/server/open_server.hpp"
#endif

#endif  // SESHAT_SERVER_HPP
