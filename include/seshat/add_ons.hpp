// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons.hpp - the add-ons of the program `seshat`.
//
// Each has a header add_ons/x.hpp, which a program with fewer features includes in place of this one.
// The subcommands (add_ons/cli.hpp) run outside the server.
//
// Build:   with SESHAT_SEPARATE_UNITS, this header only declares them, and src/units/ has the bodies.
// Threads: any.
#ifndef SESHAT_ADD_ONS_HPP
#define SESHAT_ADD_ONS_HPP

#include <vector>

#include "seshat/add_on.hpp"
#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/backup.hpp"
#include "seshat/add_ons/budgets.hpp"
#include "seshat/add_ons/feed.hpp"
#include "seshat/add_ons/http.hpp"
#include "seshat/add_ons/import.hpp"
#include "seshat/add_ons/script.hpp"
#include "seshat/add_ons/sql.hpp"
#include "seshat/add_ons/types.hpp"
#endif

namespace seshat::add_ons {

#ifdef SESHAT_SEPARATE_UNITS
AddOn types();
AddOn script();
AddOn import();
AddOn budgets();
AddOn backup();
AddOn feed();
AddOn sql();
AddOn http();
#endif

[[nodiscard]] inline std::vector<AddOn> all() {
  return {types(), script(), import(), budgets(), backup(), feed(), sql(), http()};
}

}  // namespace seshat::add_ons

#endif  // SESHAT_ADD_ONS_HPP
