// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/import.hpp - DUMP, RESTORE and SESHAT.IMPORT, which bring keys from another server.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_IMPORT_HPP
#define SESHAT_ADD_ONS_IMPORT_HPP

#include "seshat/add_on.hpp"
#include "seshat/add_ons/backup/dumps.hpp"
#include "seshat/add_ons/backup/import_commands.hpp"

namespace seshat::add_ons {

[[nodiscard]] inline AddOn import() {
  return {.name = "import",
          .key_commands = {key_commands::kDumpRestoreCommands, import_commands::kCommands}};
}

}  // namespace seshat::add_ons

#endif  // SESHAT_ADD_ONS_IMPORT_HPP
