// SPDX-License-Identifier: Apache-2.0
// seshat/format/add_on_list.hpp - the add-ons whose commands a cluster may put into its logs.
//
//   each node's Hello ──> ClusterMembership ──────> Operation
//   lists its add-ons     gains one once all        tells scripts which
//                         members have it           commands they may call
//
// A list has the word "core" and the names of add-ons with key commands, sorted, with spaces between.
// The list of release 1.2, which knows no add-ons, is written as "". A cluster's list never shrinks,
// and a node that lacks a part of it does not run.
//
// Threads: any.
#ifndef SESHAT_FORMAT_ADD_ON_LIST_HPP
#define SESHAT_FORMAT_ADD_ON_LIST_HPP

#include <set>
#include <string>
#include <string_view>

#include "seshat/add_on.hpp"
#include "seshat/base/text.hpp"

namespace seshat::add_on_list {

using Names = std::set<std::string_view>;
inline constexpr std::string_view kOfRelease12 = "core import script types";

[[nodiscard]] inline Names parse(std::string_view list) {
  const auto names = split(list.empty() ? kOfRelease12 : list, " ");
  return {names.begin(), names.end()};
}
[[nodiscard]] inline std::string format(const Names& names) {
  const std::string list = join_strings(names, " ");
  return list == kOfRelease12 ? "" : list;
}

// Returns the list of this program.
[[nodiscard]] inline const std::string& own() {
  static const std::string kList = [] {
    Names names = {"core"};
    for (const AddOn& add_on : installed_add_ons()) {
      if (!add_on.key_commands.empty()) names.insert(add_on.name);
    }
    return format(names);
  }();
  return kList;
}

[[nodiscard]] inline std::string common(std::string_view a, std::string_view b) {
  Names names = parse(a);
  std::erase_if(names, [others = parse(b)](auto name) { return !others.contains(name); });
  return format(names);
}

// Returns the names that `needed` has and `list` lacks, with spaces between. "" means none.
[[nodiscard]] inline std::string missing_in(std::string_view list, std::string_view needed) {
  if (list == needed) return {};
  Names names = parse(needed);
  for (const std::string_view name : parse(list)) names.erase(name);
  return join_strings(names, " ");
}

// Returns why a program with `list` can't be a member of a cluster with `needed`, or "".
[[nodiscard]] inline std::string find_problem(std::string_view list, std::string_view needed) {
  const std::string missing = missing_in(list, needed);
  if (missing.empty()) return {};
  return "the program lacks add-ons that the cluster uses (" + missing +
         "): start one that has them";
}

}  // namespace seshat::add_on_list

#endif  // SESHAT_FORMAT_ADD_ON_LIST_HPP
