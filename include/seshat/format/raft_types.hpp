// SPDX-License-Identifier: Apache-2.0
// seshat/format/raft_types.hpp - the numbers, entries and messages of raft.hpp, for headers that
// do not call the class Raft.
//
// docs/architecture.md, "The build", says why the Makefile extracts them from raft.hpp.
#ifndef SESHAT_FORMAT_RAFT_TYPES_HPP
#define SESHAT_FORMAT_RAFT_TYPES_HPP

#ifdef SESHAT_EXTRACTED_RAFT_TYPES
#include <raft_types.inc>
#else
#include "seshat/raft.hpp"
#endif

namespace seshat::raft {
class Raft;
}  // namespace seshat::raft

#endif  // SESHAT_FORMAT_RAFT_TYPES_HPP
