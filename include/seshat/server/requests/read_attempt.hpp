// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/read_attempt.hpp - tries a script or a transaction as a read.
//
// The attempt takes the place of its request. After any trouble, it replies kNeedsLogEntryReply,
// and the request continues as a write.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_READ_ATTEMPT_HPP
#define SESHAT_SERVER_REQUESTS_READ_ATTEMPT_HPP

#include "seshat/server/requests/read.hpp"

namespace seshat {

class ReadAttempt final : public ReadRequest {
 public:
  using ReadRequest::ReadRequest;

  void restart() override {
    if (try_resume()) return;
    if (route.routing_epoch != requests.routing.routing_epoch()) return on_failed(Refusal::kRetry);
    begin();
  }
  void on_failed(Refusal refusal) override {
    if (refusal == Refusal::kTimeout) return refuse(refusal);
    reply = kNeedsLogEntryReply;
    requests.finish(*this);
  }
  void on_finish() override {
    if (reply == kNeedsLogEntryReply) script_tracking_epoch.reset();
    ReadRequest::on_finish();
  }
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_READ_ATTEMPT_HPP
