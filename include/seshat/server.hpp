// SPDX-License-Identifier: Apache-2.0
// seshat/server.hpp - a node that serves Redis clients.
//
//   auto server = open_server(config, credentials, logger, reload);
//   (*server)->run();  // until SIGTERM
//
// Build:   with SESHAT_SEPARATE_UNITS, this header does not include the server itself;
//          src/units/server.cpp does.
// Threads: run() makes the calling thread the event loop's. The other functions: any thread.
// Needs:   server/redis_server.hpp.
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

class Server {
 public:
  using Answer = std::function<void(std::string replies)>;

  virtual ~Server() = default;

  // Serves until SIGTERM or SIGINT. Then it accepts no more clients, transfers leadership, and
  // completes the requests in flight, within a few seconds. Returns an error if the node had to
  // stop because its storage failed.
  [[nodiscard]] virtual Result<void> run() = 0;

  // ---- For programs that embed the server
  // Executes `requests` (RESP), and calls `answer` with the replies on the event loop. If the
  // server ends first, `answer` is destroyed without being called.
  virtual void execute(std::string requests, Answer answer) = 0;
  // Ends run(), as SIGTERM does.
  virtual void stop() = 0;
};

// Calls load_settings(), and also checks client.acl_file, which needs the server's command table.
template <class = void>
[[nodiscard]] Settings load_server_settings(const Arguments& arguments,
                                            const Environment& environment);

// Opens the data directory, the peer port and the ports for clients. After an error, no thread is
// left running. `credentials` are the files that `config` names; `config` must outlive the server.
// `reload` reads both again; without it, no signals are handled. If node.client_addr is empty, no
// port for clients is opened. A template, so that it can be compiled in another translation unit.
template <class = void>
[[nodiscard]] Result<std::unique_ptr<Server>> open_server(const Config& config,
                                                          const Credentials& credentials,
                                                          const Logger& logger,
                                                          ReloadSettings reload);

}  // namespace seshat

#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/server/redis_server.hpp"
#endif

#endif  // SESHAT_SERVER_HPP
