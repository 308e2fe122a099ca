// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/tls_pipe.hpp - TLS around another Pipe, for a client that has asked for it.
//
// Threads: as for every Pipe. Call read() first, because it does the handshake.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_TLS_PIPE_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_TLS_PIPE_HPP

#include <cstddef>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/tls.hpp"

namespace seshat::sql_server {

// A Pipe that encrypts another Pipe with TLS.
class TlsPipe final : public postgres::Pipe {
 public:
  // Wraps the pipe `transport` in TLS. `received_bytes` holds what was already read from it.
  TlsPipe(std::shared_ptr<Pipe> transport, std::shared_ptr<const tls::Context> context,
          std::string received_bytes = {})
      : transport_(std::move(transport)),
        tls_context_(std::move(context)),
        tls_session_(*tls_context_),
        prefetched_ciphertext_(std::move(received_bytes)) {}

  [[nodiscard]] std::string_view read() override {
    std::size_t plaintext_size_bytes = 0;
    while (plaintext_size_bytes == 0 && !tls_session_.has_ended()) {
      const std::string prefetched_ciphertext = std::exchange(prefetched_ciphertext_, {});
      const std::string_view bytes =
          prefetched_ciphertext.empty() ? transport_->read() : prefetched_ciphertext;
      if (bytes.empty()) break;
      const std::lock_guard lock(mutex_);
      const bool was_established = tls_session_.is_established();
      (void)tls_session_.decrypt(bytes, plaintext_, plaintext_size_bytes);
      if (!was_established && !transport_->write(std::exchange(tls_session_.pending_output(), {})))
        break;
    }
    return {plaintext_.data(), plaintext_size_bytes};
  }
  [[nodiscard]] bool write(std::string_view bytes) override {
    std::string encrypted(bytes);
    std::unique_lock lock(mutex_);
    if (!tls_session_.is_established() || !tls_session_.encrypt(encrypted)) return false;
    lock.unlock();
    return transport_->write(encrypted);
  }
  // Sends TLS close_notify, and ends writing. Without that alert, clients report a broken
  // connection.
  void half_close() override {
    std::unique_lock lock(mutex_);
    tls_session_.close();
    const std::string close_alert = std::exchange(tls_session_.pending_output(), {});
    lock.unlock();
    if (transport_->write(close_alert)) transport_->half_close();
  }
  void close() override { transport_->close(); }

  [[nodiscard]] std::optional<std::string_view> try_read() override {
    if (has_tls_session_ended()) return "";
    const std::optional<std::string_view> bytes = transport_->try_read();
    if (!bytes || bytes->empty()) return bytes;
    std::size_t plaintext_size_bytes = 0;
    const std::lock_guard lock(mutex_);
    (void)tls_session_.decrypt(*bytes, plaintext_, plaintext_size_bytes);
    if (plaintext_size_bytes == 0) return std::nullopt;
    return std::string_view(plaintext_.data(), plaintext_size_bytes);
  }
  // Encrypts and writes `bytes` without blocking. The view `bytes` stays unchanged until all of
  // its TLS records are written, and is then emptied.
  [[nodiscard]] bool try_write(std::string_view& bytes) override {
    if (unsent_ciphertext_.empty()) {
      const std::lock_guard lock(mutex_);
      if (!tls_session_.encrypt(ciphertext_buffer_.assign(bytes))) return false;
      unsent_ciphertext_ = ciphertext_buffer_;
    }
    if (!transport_->try_write(unsent_ciphertext_)) return false;
    if (unsent_ciphertext_.empty()) bytes = {};
    return true;
  }
  void notify_when_ready(postgres::PipeEvent event, postgres::PipeWatcher& watcher) override {
    if (event == postgres::PipeEvent::kReadable && has_tls_session_ended())
      return watcher.on_pipe_ready(false);
    transport_->notify_when_ready(event, watcher);
  }

 private:
  [[nodiscard]] bool has_tls_session_ended() {
    const std::lock_guard lock(mutex_);
    return tls_session_.has_ended();
  }

  const std::shared_ptr<Pipe> transport_;
  const std::shared_ptr<const tls::Context> tls_context_;
  std::mutex mutex_;  // guards tls_session_
  tls::Session tls_session_;
  // The bytes that were received before this pipe was created.
  std::string prefetched_ciphertext_;
  std::string plaintext_;
  std::string ciphertext_buffer_;
  std::string_view unsent_ciphertext_;  // the part of `ciphertext_buffer_` that is not written yet
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_TLS_PIPE_HPP
