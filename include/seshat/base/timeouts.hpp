// SPDX-License-Identifier: Apache-2.0
// seshat/base/timeouts.hpp - the timeouts that depend on each other, and the rules between them.
//
// A timeout that depends on no other stands beside its use. config.hpp checks those that are settings.
//
// Threads: any.
#ifndef SESHAT_BASE_TIMEOUTS_HPP
#define SESHAT_BASE_TIMEOUTS_HPP

#include <cstdint>

namespace seshat::timeouts {

// ---- A change of the members: a node calls the leader, which waits for the change ----------------

inline constexpr std::uint64_t kClusterChangeMs = 30'000;  // then the leader answers anyway
inline constexpr std::uint64_t kPeerCallMs = 45'000;       // then the caller gives up
inline constexpr std::uint64_t kIncomingCallMs = 60'000;   // then the leader drops the call
static_assert(kClusterChangeMs < kPeerCallMs && kPeerCallMs < kIncomingCallMs,
              "the caller must get the leader's answer");

// ---- A new connection between nodes -------------------------------------------------------------

// How long a connected member has to show that it still runs, when another process has its identity.
inline constexpr std::uint64_t kCopyCheckMs = 3'000;
inline constexpr std::uint64_t kPeerHandshakeMs = 5'000;
static_assert(kCopyCheckMs < kPeerHandshakeMs,
              "a restarted node must be able to wait for the check");

// ---- A transaction over several shards ----------------------------------------------------------

// How long an operation may wait for key locks before its outcome is kRetry.
inline constexpr std::uint64_t kLockWaitMs = 500;
// How long a two-phase commit entry is retried, and how long a transaction may stay unfinished.
// Large and slow writes get their own duration in addition.
inline constexpr std::uint64_t kTransactionMs = 2'000;
static_assert(2 * kLockWaitMs < kTransactionMs, "waiting for a lock must not abort a transaction");

// ---- Stopping a node, in this order -------------------------------------------------------------

inline constexpr std::uint64_t kSqlDrainMs = 10'000;     // for open transactions
inline constexpr std::uint64_t kSqlTransferMs = 25'000;  // for the next three steps together
inline constexpr std::uint64_t kSqlCheckpointMs = 12'000;
inline constexpr std::uint64_t kSqlShutdownMs = 8'000;
inline constexpr std::uint64_t kSqlElectionMs = 2'000;  // until the new primary's node leads
inline constexpr std::uint64_t kShutdownMs = 5'000;     // for in-process requests, then clients
static_assert(kSqlCheckpointMs + kSqlShutdownMs + kSqlElectionMs < kSqlTransferMs,
              "a stopping primary must be able to finish its transfer");
static_assert(kSqlDrainMs + kSqlTransferMs + 2 * kShutdownMs + kSqlShutdownMs < 60'000,
              "raise the chart's terminationGracePeriodSeconds");

}  // namespace seshat::timeouts

#endif  // SESHAT_BASE_TIMEOUTS_HPP
