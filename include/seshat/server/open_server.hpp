// SPDX-License-Identifier: Apache-2.0
// seshat/server/open_server.hpp - defines the functions that server.hpp declares.
//
// Threads: any.
#ifndef SESHAT_SERVER_OPEN_SERVER_HPP
#define SESHAT_SERVER_OPEN_SERVER_HPP

#include <memory>
#include <string>
#include <utility>

#include "seshat/server.hpp"
#include "seshat/server/redis_server.hpp"
#include "seshat/server/users.hpp"

namespace seshat {

inline Result<std::unique_ptr<Server>> open_server(const Config& config,
                                                   const Credentials& credentials,
                                                   const Logger& logger, SettingsLoader reload) {
  auto server = RedisServer::start(config, credentials, logger, std::move(reload));
  if (!server) return server.error();
  return std::unique_ptr<Server>(*std::move(server));
}

inline Settings load_server_settings(const Arguments& arguments, const Environment& environment) {
  return load_settings(arguments, environment, [](const std::string& path) -> Result<void> {
    const Result<AclFileUsers> users = read_users_from_file(path, all_commands());
    if (!users) return users.error();
    return {};
  });
}

}  // namespace seshat

#endif  // SESHAT_SERVER_OPEN_SERVER_HPP
