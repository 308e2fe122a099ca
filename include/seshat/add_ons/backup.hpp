// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup.hpp - backups, BGSAVE, and RDB files for redis-cli (docs/backup.md).
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_BACKUP_HPP
#define SESHAT_ADD_ONS_BACKUP_HPP

#include "seshat/add_on.hpp"
#include "seshat/add_ons/backup/session.hpp"
#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/backup/on_node.hpp"
#endif

namespace seshat::add_ons {

[[nodiscard]] inline AddOn backup() {
  return {.name = "backup",
          .local_commands = {backup_commands::kCommands},
          .open_on_node = &open_backups};
}

}  // namespace seshat::add_ons

#endif  // SESHAT_ADD_ONS_BACKUP_HPP
