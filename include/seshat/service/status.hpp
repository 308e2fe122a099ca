// SPDX-License-Identifier: Apache-2.0
// seshat/service/status.hpp - what a member tells its user: replies, failures and its status.
//
// Threads: any.
#ifndef SESHAT_SERVICE_STATUS_HPP
#define SESHAT_SERVICE_STATUS_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <string>

#include "seshat/service/parts.hpp"

namespace seshat::service {

inline constexpr std::size_t kMaxCommandBytes = 1 << 20;
inline constexpr std::size_t kMaxOpenRequests = 10'000;
inline constexpr std::uint64_t kRequestTimeoutMs = 5'000;
inline constexpr std::uint64_t kMemberChangeTimeoutMs = 60'000;

// Why a request has failed.
struct Failure {
  enum class Kind : std::uint8_t {
    kNotLeader,  // ask `leader`; if that is 0, try the other members
    kTimeout,    // a majority or the state machine has not answered in time
    kBusy,       // the member has too much work, or the members are changing; try again later
    kRefused,    // the request is invalid or unsafe
    kStopped,    // this member is closed, or its disk has failed, or its folder is refused
  };
  Kind kind;
  std::string text;     // for people; it includes the next two facts
  MemberId leader = 0;  // 0: unknown
  // False: the command has not run and never will, so it is safe to repeat it. True: it may have run,
  // or may still run.
  bool may_have_run = false;
};

using Reply = Result<std::string, Failure>;
using OnReply = std::function<void(Reply)>;
using Query = std::function<std::string()>;

// What the leader knows of another member.
struct Follower {
  std::uint64_t stored_index = 0;   // its disk has the log up to here
  std::uint64_t applied_index = 0;  // it has run the log up to here; a member of release 1.2 says 0
  std::string problem;              // why it can't take part; empty if it can

  friend bool operator==(const Follower&, const Follower&) = default;
};

// What one member knows. It may be out of date.
struct Status {
  MemberId leader = 0;  // 0: unknown
  Members voters;
  Members joining;  // added, but without a vote so far
  std::uint64_t applied_index = 0;
  std::string failure;  // why this member has stopped; empty while it runs
  // Rises with each election, and has at most one leader. A restored group counts from the start again.
  std::uint64_t term = 0;
  bool is_removed = false;                      // this member was removed, so stop its process
  std::map<MemberId, Follower> followers = {};  // only on the leader

  friend bool operator==(const Status&, const Status&) = default;
};
using OnChange = std::function<void(const Status&)>;

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_STATUS_HPP
