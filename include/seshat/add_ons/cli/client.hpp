// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/client.hpp - a blocking client for one node, and requests that are repeated while the
// cluster is not ready.
//
//   Client client;
//   if (auto reached = client.connect({"127.0.0.1", 6379}, deadline); !reached) ...
//   Result<resp::Value> reply = client.call({"SESHAT.LEAVE", "3"}, deadline);
//
//   Options ──> call_with_retries() ──> CommandOutcome: an exit code, and a reply or error message
//
// parse_server_url() reads the URL of a Redis server:
//
//   rediss://reader:s3cret@db.example:6380/2
//        │      │      │       │       │   └ number of a database; default: all of them
//        │      │      │       │       └ default: 6379
//        │      └ user (of an ACL) and password, or :password alone
//        └ redis: without TLS, rediss: with TLS
//
// The user and the password are percent-encoded: %40 means '@'.
//
// The client uses RESP3, so that replies have types, except with Redis 5 and older. connect() also
// authenticates.
//
// Errors:  If connect() fails, no request was executed. If call() fails, the request may or may not
//          have been executed.
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_CLIENT_HPP
#define SESHAT_ADD_ONS_CLI_CLIENT_HPP

#include <poll.h>
#include <algorithm>
#include <array>
#include <asio/buffer.hpp>
#include <asio/connect.hpp>
#include <asio/error.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/write.hpp>
#include <charconv>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <future>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/error_codes.hpp"
#include "seshat/resp.hpp"
#include "seshat/tls.hpp"

namespace seshat::cli {

namespace detail {

// Decodes the %XX escapes of a URL: "a%40b" becomes "a@b". All other text is left unchanged.
inline std::string percent_decoded(std::string_view text) {
  std::string out;
  for (std::size_t i = 0; i < text.size(); ++i) {
    std::uint8_t byte = 0;
    const std::string_view hex_digits = text.substr(i + 1, 2);
    const auto [end, error] =
        std::from_chars(hex_digits.data(), hex_digits.data() + hex_digits.size(), byte, 16);
    const bool is_encoded = text[i] == '%' && hex_digits.size() == 2 && error == std::errc{} &&
                            end == hex_digits.data() + hex_digits.size();
    out += is_encoded ? static_cast<char>(byte) : text[i];
    if (is_encoded) i += 2;
  }
  return out;
}

}  // namespace detail

// Parses a redis:// or rediss:// URL. Errors do not quote the URL, because it may contain a
// password.
[[nodiscard]] inline Result<ServerUrl> parse_server_url(std::string_view url) {
  const Error invalid_url{
      "the URL must be redis://HOST:PORT, such as redis://127.0.0.1:6379. Possible additions are "
      "rediss://USER:PASSWORD@HOST:PORT/DATABASE"};
  ServerUrl parsed;
  parsed.uses_tls = url.starts_with("rediss://");
  if (!parsed.uses_tls && !url.starts_with("redis://")) return invalid_url;
  url.remove_prefix(url.find("://") + 3);
  if (const std::size_t at_sign = url.rfind('@'); at_sign != std::string_view::npos) {
    const std::string_view credentials = url.substr(0, at_sign);
    const std::size_t colon = credentials.find(':');
    parsed.user = detail::percent_decoded(credentials.substr(0, colon));
    if (colon != std::string_view::npos) {
      parsed.password = detail::percent_decoded(credentials.substr(colon + 1));
    }
    url.remove_prefix(at_sign + 1);
  }
  if (const std::size_t slash = url.find('/'); slash != std::string_view::npos) {
    const std::string_view database_text = url.substr(slash + 1);
    if (!database_text.empty()) parsed.database = parse_number<std::uint16_t>(database_text);
    if (!database_text.empty() && !parsed.database) return invalid_url;
    url = url.substr(0, slash);
  }
  auto address = split_host_port(url);
  if (!address) address = split_host_port(std::string(url) + ":6379");
  if (!address) return invalid_url;
  parsed.address = *address;
  return parsed;
}

struct LoginOptions {
  std::string password = {};  // empty: no password
  std::string user = "default";
  // The hint that is appended to the error if the password is missing or wrong.
  std::string_view auth_failure_hint =
      "set SESHAT_CLIENT_REQUIREPASS in the environment, or use --config with a file that contains "
      "client.requirepass; --user NAME logs in as another user than default";
  std::string client_name = {};  // connection name shown by CLIENT LIST; empty: unnamed
};

namespace detail {

inline std::string socket_error_text(const asio::error_code& error) {
  if (error == asio::error::timed_out) return "no answer in time";
  if (error == asio::error::eof) return "the connection was closed";
  return error.message();
}

// Returns the IP addresses of a host, or an error if DNS has not answered by `deadline`.
inline Result<asio::ip::tcp::resolver::results_type> resolve(
    const HostPort& address, std::chrono::steady_clock::time_point deadline) {
  using Endpoints = asio::ip::tcp::resolver::results_type;
  std::packaged_task<Result<Endpoints>()> lookup([address]() -> Result<Endpoints> {
    asio::io_context io_context;
    asio::error_code error;
    Endpoints endpoints = asio::ip::tcp::resolver(io_context)
                              .resolve(address.host, std::to_string(address.port), error);
    if (error) return Error{socket_error_text(error)};
    return endpoints;
  });
  auto answer = lookup.get_future();
  asio::error_code ip_parse_error;
  (void)asio::ip::make_address(address.host, ip_parse_error);
  if (!ip_parse_error) {  // an IP address needs no DNS, and so no thread
    lookup();
    return answer.get();
  }
  std::thread(std::move(lookup)).detach();  // getaddrinfo() can't be cancelled
  if (answer.wait_until(deadline) != std::future_status::ready)
    return Error{"the DNS lookup has no answer in time"};
  return answer.get();
}

}  // namespace detail

// A blocking RESP client for one node.
class Client {
 public:
  using Deadline = std::chrono::steady_clock::time_point;

  // Enables TLS. Must be called before connect(). If `expected_certificate_name` is not empty, the
  // server's certificate must contain that name. Returns an error if the files cannot be used.
  [[nodiscard]] Result<void> enable_tls(const tls::PemFiles& pem_files,
                                        const std::string& expected_certificate_name) {
    if (const auto load_error =
            tls_context_.load(pem_files, tls::Role::kClient, tls::PeerVerification::kRequired)) {
      return Error{load_error->setting_name + " " + load_error->path + ": " +
                   load_error->description};
    }
    tls_session_ = std::make_unique<tls::Session>(tls_context_, expected_certificate_name);
    return {};
  }

  // Resolves the host, tries its addresses one after the other, and authenticates if there is a
  // password.
  [[nodiscard]] Result<void> connect(const HostPort& address, Deadline deadline,
                                     const LoginOptions& login = {}) {
    const auto endpoints = detail::resolve(address, deadline);
    if (!endpoints) return endpoints.error();
    asio::error_code error = run_with_deadline(
        deadline, [&](auto handler) { asio::async_connect(socket_, *endpoints, handler); });
    if (error) return Error{detail::socket_error_text(error)};
    socket_.set_option(Tcp::no_delay(true), error);
    if (tls_session_) {
      if (Result<void> handshake = do_tls_handshake(deadline); !handshake) return handshake;
    }
    const Result<resp::Value> hello_reply = send_hello(login, deadline);
    if (!hello_reply) return hello_reply.error();
    has_server_replied_ = true;
    if (hello_reply->kind != resp::Kind::kError) return {};
    constexpr std::array<std::string_view, 3> kAuthErrorPrefixes = {"NOAUTH ", "WRONGPASS ",
                                                                    "ERR invalid password"};
    const bool is_auth_error = std::ranges::any_of(
        kAuthErrorPrefixes,
        [&](std::string_view error_prefix) { return hello_reply->text.starts_with(error_prefix); });
    if (!is_auth_error) return Error{hello_reply->text};
    std::string problem = "the password is wrong";
    if (login.user != "default") problem = "the user name or the password is wrong";
    if (login.password.empty()) problem = "a password is required";
    return Error{problem + "; " + std::string(login.auth_failure_hint)};
  }

  // Returns whether the server has answered in the Redis protocol. A refused login counts too.
  [[nodiscard]] bool has_server_replied() const { return has_server_replied_; }

  // Sends a request and returns the reply, which may be an error reply.
  [[nodiscard]] Result<resp::Value> call(const std::vector<std::string>& words, Deadline deadline) {
    const std::vector<std::string_view> args(words.begin(), words.end());
    std::string request;
    resp::append_command(request, args);
    Result<std::vector<resp::Value>> replies = send_pipeline(std::move(request), 1, deadline);
    if (!replies) return replies.error();
    return std::move(replies->front());
  }

  // Sends RESP-encoded requests as one pipeline, and returns the next `reply_count` replies. The
  // replies must be small in total. They are read only after all requests are sent, so large
  // replies could fill the buffers and stall the connection.
  [[nodiscard]] Result<std::vector<resp::Value>> send_pipeline(std::string requests,
                                                               std::size_t reply_count,
                                                               Deadline deadline) {
    if (tls_session_ && !tls_session_->encrypt(requests))
      return Error{tls_session_->failure_reason()};
    if (Result<void> sent = send_bytes(requests, deadline); !sent) return sent.error();
    std::vector<resp::Value> replies;
    while (replies.size() < reply_count) {
      Result<resp::Value> reply = read_reply(deadline);
      if (!reply) return reply.error();
      replies.push_back(*std::move(reply));
    }
    return replies;
  }

  // Appends incoming bytes to a string without parsing them. Waits up to `wait_ms` for bytes to
  // arrive. Receiving nothing is not an error.
  [[nodiscard]] Result<void> receive_raw_bytes(std::string& buffer, int wait_ms) {
    pollfd poll_fd{socket_.native_handle(), POLLIN, 0};
    if (parsed_bytes_ == input_buffer_.size() && ::poll(&poll_fd, 1, wait_ms) > 0) {
      if (Result<void> read_result =
              read_from_socket(Deadline::clock::now() + std::chrono::minutes(1));
          !read_result)
        return read_result;
    }
    buffer.append(input_buffer_, std::exchange(parsed_bytes_, input_buffer_.size()));
    return {};
  }

 private:
  using Tcp = asio::ip::tcp;

  // Starts an asynchronous socket operation by calling `start_operation(handler)`, and waits for
  // its result. At the deadline, closes the socket to cancel the operation.
  template <class StartOperation>
  [[nodiscard]] asio::error_code run_with_deadline(Deadline deadline,
                                                   StartOperation start_operation) {
    std::optional<asio::error_code> result;
    start_operation([&result](const asio::error_code& error, const auto&) { result = error; });
    io_context_.restart();
    io_context_.run_until(deadline);
    if (result) return *result;
    asio::error_code ignored;
    socket_.close(ignored);
    io_context_.restart();
    io_context_.run();
    return asio::error::timed_out;
  }

  // Logs in with HELLO 3. Falls back to AUTH or PING for Redis 5 and older, which lack HELLO.
  [[nodiscard]] Result<resp::Value> send_hello(const LoginOptions& login, Deadline deadline) {
    std::vector<std::string> hello_command = {"HELLO", "3"};
    // Any user other than "default" needs AUTH, even without a password.
    const bool needs_auth = !login.password.empty() || login.user != "default";
    if (needs_auth) hello_command.insert(hello_command.end(), {"AUTH", login.user, login.password});
    if (!login.client_name.empty())
      hello_command.insert(hello_command.end(), {"SETNAME", login.client_name});
    Result<resp::Value> hello_reply = call(hello_command, deadline);
    const bool is_hello_unsupported = hello_reply && hello_reply->kind == resp::Kind::kError &&
                                      hello_reply->text.starts_with("ERR unknown command");
    if (!is_hello_unsupported) return hello_reply;
    return login.password.empty() ? call({"PING"}, deadline)
                                  : call({"AUTH", login.password}, deadline);
  }

  [[nodiscard]] Result<resp::Value> read_reply(Deadline deadline) {
    for (;;) {
      const resp::Status status =
          parser_.parse(std::string_view(input_buffer_).substr(parsed_bytes_));
      parsed_bytes_ += parser_.consumed();
      if (status == resp::Status::kComplete) return parser_.take();
      if (status == resp::Status::kError) {
        return Error{"not the Redis protocol: " + std::string(parser_.error())};
      }
      if (Result<void> read_result = read_from_socket(deadline); !read_result)
        return read_result.error();
    }
  }

  [[nodiscard]] Result<void> do_tls_handshake(Deadline deadline) {
    std::size_t plaintext_end = 0;
    (void)tls_session_->decrypt({}, input_buffer_,
                                plaintext_end);  // starts the handshake
    while (!tls_session_->is_established()) {
      if (Result<void> sent = send_bytes(tls_session_->pending_output(), deadline); !sent)
        return sent;
      if (Result<void> read_result = read_from_socket(deadline); !read_result) {
        return Error{"no TLS connection: " + read_result.error().text};
      }
    }
    return {};
  }

  [[nodiscard]] Result<void> send_bytes(std::string& bytes, Deadline deadline) {
    const asio::error_code error = run_with_deadline(
        deadline, [&](auto handler) { asio::async_write(socket_, asio::buffer(bytes), handler); });
    if (error) return Error{detail::socket_error_text(error)};
    bytes.clear();
    return {};
  }

  // Waits for more bytes from the socket, decrypts them if TLS is on, and appends them to
  // `input_buffer_`.
  [[nodiscard]] Result<void> read_from_socket(Deadline deadline) {
    input_buffer_.erase(0, std::exchange(parsed_bytes_, 0));
    std::array<char, 65'536> read_buffer;
    std::size_t received_bytes = 0;
    const asio::error_code error = run_with_deadline(deadline, [&](auto handler) {
      socket_.async_read_some(
          asio::buffer(read_buffer),
          [&received_bytes, handler](const asio::error_code& read_error, std::size_t bytes_read) {
            received_bytes = bytes_read;
            handler(read_error, bytes_read);
          });
    });
    if (error) return Error{detail::socket_error_text(error)};
    if (!tls_session_) {
      input_buffer_.append(read_buffer.data(), received_bytes);
      return {};
    }
    std::size_t plaintext_end = input_buffer_.size();
    const tls::Session::Status status =
        tls_session_->decrypt({read_buffer.data(), received_bytes}, input_buffer_, plaintext_end);
    input_buffer_.resize(plaintext_end);
    if (status == tls::Session::Status::kFailed) return Error{tls_session_->failure_reason()};
    return {};
  }

  asio::io_context io_context_{1};
  Tcp::socket socket_{io_context_};
  std::string input_buffer_;
  // Read position in `input_buffer_`.
  std::size_t parsed_bytes_ = 0;
  // The parser has no size limits, so that values of any size can be copied. This is safe because
  // the parser allocates memory only for bytes that have arrived.
  resp::ReplyParser parser_{resp::Limits::none()};
  tls::Context tls_context_;
  std::unique_ptr<tls::Session> tls_session_;  // null: no TLS
  bool has_server_replied_ = false;
};

namespace detail {

// The outcome of an operation such as a request: the exit code, any error message, and any reply.
struct CommandOutcome {
  ExitCode exit_code = kNotReachable;
  std::string error_message = {};  // for the user; empty if `exit_code` is kDone
  resp::Value reply = {};
};

using SteadyClock = std::chrono::steady_clock;
using Deadline = SteadyClock::time_point;

inline constexpr std::string_view kNoMembersYetMessage =
    "no members are known yet, because the cluster has just started or has no leader";
inline constexpr std::chrono::milliseconds kMinRetryDelay{100};
inline constexpr std::chrono::milliseconds kMaxRetryDelay{1000};

inline std::string_view error_code_of(const resp::Value& error) {
  return std::string_view(error.text).substr(0, error.text.find(' '));
}

// Returns whether `reply` is an empty list. A node that does not know the cluster's members yet
// sends such a list when asked for them.
inline bool is_empty_member_list(const resp::Value& reply) {
  return reply.kind == resp::Kind::kArray && reply.elements.empty();
}

// Returns whether `reply` reports a temporary condition, so that the request should be retried.
// After such a reply, it is safe to repeat even a request that changes the cluster.
inline bool is_temporary_failure(const resp::Value& reply) {
  if (reply.kind != resp::Kind::kError) return is_empty_member_list(reply);
  constexpr std::array kRetryableCodes = {ErrorCode::kLoading, ErrorCode::kMoved,
                                          ErrorCode::kClusterDown, ErrorCode::kTryAgain,
                                          ErrorCode::kInProgress};
  return std::ranges::count(kRetryableCodes, parse_error_code(reply.text)) != 0;
}

// Returns the RESP command and arguments that the subcommand sends to a node.
inline std::vector<std::string> build_request(const Options& options) {
  std::vector<std::string> words = {std::string(options.subcommand->resp_command)};
  if (!options.positional_argument.empty()) words.push_back(options.positional_argument);
  if (options.is_forced) words.emplace_back("FORCE");
  if (options.leader_transfer_shard != 0)
    words.insert(words.end(), {"SHARD", std::to_string(options.leader_transfer_shard)});
  return words;
}

// Turns an error reply into a message for the user, without codes such as ERR or TRYAGAIN.
inline std::string error_text_for_user(const std::string& error, const std::string& address) {
  if (error.starts_with("ERR unknown command")) {
    return "the server at " + address +
           " does not know this command; it is not Seshat, or an older version";
  }
  for (const std::string_view error_prefix :
       {"ERR ", "DENIED ", "NOPERM ", "CLUSTERDOWN ", "LOADING ", "TRYAGAIN ", "INPROGRESS ",
        "OTHERIMPORT "}) {
    if (error.starts_with(error_prefix)) return error.substr(error_prefix.size());
  }
  return error;
}

inline Deadline deadline_after_ms(std::uint64_t delay_ms) {
  return SteadyClock::now() + std::chrono::milliseconds(delay_ms);
}

// Parses HOST:PORT. An IPv6 host may lack brackets, as it does in a MOVED reply ("::1:6379").
inline std::optional<HostPort> parse_host_port(const std::string& text) {
  std::optional<HostPort> address = split_host_port(text);
  const std::size_t colon = text.rfind(':');
  if (address || colon == std::string::npos) return address;
  return split_host_port("[" + text.substr(0, colon) + "]" + text.substr(colon));
}

// Turns 0.0.0.0 into 127.0.0.1, and :: into ::1. Other addresses are returned unchanged.
inline HostPort replace_wildcard_with_loopback(HostPort address) {
  if (!is_wildcard_host(address.host)) return address;
  address.host = address.host.find(':') == std::string::npos ? "127.0.0.1" : "::1";
  return address;
}

// Returns the TLS files for connecting to a node. They are taken from the node's [client] settings.
// If the settings name no CA file, the node's own certificate is trusted instead.
inline tls::PemFiles tls_files_from_config(const Config::Client& client_settings) {
  const std::string& ca_file = client_settings.tls_ca_file.empty() ? client_settings.tls_cert_file
                                                                   : client_settings.tls_ca_file;
  return {{"client.tls_cert_file", client_settings.tls_cert_file},
          {"client.tls_key_file", client_settings.tls_key_file},
          {"client.tls_ca_file", ca_file}};
}

// Returns the host name that the server's certificate must contain. For a loopback address, returns
// an empty string, so that any name is accepted.
inline std::string expected_certificate_host(const HostPort& address) {
  return is_loopback_host(address.host) ? "" : address.host;
}

// Connects and logs in to the node at `options.address`, replacing `client` with the new
// connection. The result has an exit code and any error, but no reply.
inline CommandOutcome connect(const Options& options, std::unique_ptr<Client>& client) {
  client = std::make_unique<Client>();
  if (options.tls_files) {
    const Result<void> tls_setup_result = client->enable_tls(
        *options.tls_files,
        options.verifies_host_name ? expected_certificate_host(options.address) : "");
    if (!tls_setup_result) return {kBadUsage, tls_setup_result.error().text};
  }
  LoginOptions login{options.password, options.user};
  // Name the connection, so that the admin web page can hide it from its list of clients. The
  // connection of `seshat trace` stays unnamed and visible, because it runs the user's own command.
  if (options.subcommand != nullptr &&
      options.subcommand->takes != Subcommand::Takes::kRedisCommand) {
    login.client_name = std::string(kToolClientNamePrefix).append(options.subcommand->name);
  }
  const Result<void> connected = client->connect(
      options.address, deadline_after_ms(std::max<std::uint64_t>(options.retry_timeout_ms, 1000)),
      login);
  if (connected) return {kDone};
  return {kNotReachable, "can't reach a node at " +
                             join_host_port(options.address.host, options.address.port) + ": " +
                             connected.error().text + "; " +
                             (options.targets_running_cluster ? "--into" : "--addr") +
                             " HOST:PORT names another node"};
}

inline CommandOutcome connect_and_call(const Options& options,
                                       const std::vector<std::string>& words,
                                       std::unique_ptr<Client>& client) {
  const std::string address = join_host_port(options.address.host, options.address.port);
  CommandOutcome outcome = connect(options, client);
  if (outcome.exit_code != kDone) return outcome;
  outcome.exit_code = kNotReachable;
  constexpr std::uint64_t kDayMs = 86'400'000;
  const bool is_long_running = options.subcommand != nullptr && options.subcommand->is_long_running;
  Result<resp::Value> reply =
      client->call(words, deadline_after_ms(is_long_running ? kDayMs : options.reply_timeout_ms));
  if (!reply) {
    outcome.error_message = "no answer from " + address + ": " + reply.error().text;
    if (!options.subcommand->success_message.empty()) {
      outcome.exit_code = kInProgress;
      outcome.error_message +=
          "; it may or may not have been done, see `seshat status` and `seshat members`";
    }
    return outcome;
  }
  if (reply->kind == resp::Kind::kError) {
    outcome.exit_code = error_code_of(*reply) == "INPROGRESS" ? kInProgress : kRefused;
    outcome.error_message = error_text_for_user(reply->text, address);
  } else if (is_empty_member_list(*reply)) {
    outcome.exit_code = kRefused;
    outcome.error_message = kNoMembersYetMessage;
  } else {
    outcome.exit_code = kDone;
  }
  outcome.reply = *std::move(reply);
  return outcome;
}

// Sends a request, and retries it while the cluster is not ready. Afterwards, `client` is connected
// to the node that answered.
inline CommandOutcome call_with_retries(const Options& options,
                                        const std::vector<std::string>& words,
                                        std::unique_ptr<Client>& client, std::ostream& err) {
  const Deadline deadline = deadline_after_ms(options.retry_timeout_ms);
  const std::string timeout_text = std::to_string(options.retry_timeout_ms / 1000) + " s";
  auto retry_delay = kMinRetryDelay;
  bool has_reported_retry = false;
  bool request_may_take_effect = false;
  for (;;) {
    CommandOutcome outcome = connect_and_call(options, words, client);
    if (outcome.exit_code == kDone) return outcome;
    request_may_take_effect = request_may_take_effect || outcome.exit_code == kInProgress;
    const bool is_timed_out = SteadyClock::now() + retry_delay > deadline;
    if (!is_temporary_failure(outcome.reply) || is_timed_out) {
      const bool error_mentions_unknown_outcome =
          outcome.exit_code == kInProgress && outcome.reply.kind != resp::Kind::kError;
      if (request_may_take_effect) outcome.exit_code = kInProgress;
      if (request_may_take_effect && !error_mentions_unknown_outcome)
        outcome.error_message += "; it may still happen";
      if (is_temporary_failure(outcome.reply)) {
        outcome.error_message += "; gave up after " + timeout_text +
                                 "; see the node's log, or wait longer with --timeout SECONDS";
      }
      return outcome;
    }
    if (!has_reported_retry)
      err << "seshat: " << outcome.error_message << "; trying again for up to " << timeout_text
          << "\n";
    has_reported_retry = true;
    std::this_thread::sleep_for(retry_delay);
    retry_delay = std::min(2 * retry_delay, kMaxRetryDelay);
  }
}

// ---- Replies ------------------------------------------------------------------------------------

// Returns the value of the key `name` in a RESP map, or null if the key is missing.
inline const resp::Value* find_field(const resp::Value& map, std::string_view name) {
  for (std::size_t i = 0; i + 1 < map.elements.size(); i += 2) {
    if (map.elements[i].text == name) return &map.elements[i + 1];
  }
  return nullptr;
}

// Returns the field `name` of a map reply as text for a table cell. The text is empty if the field
// is null or missing (an older node may not send it).
inline std::string field_as_text(const resp::Value& map, std::string_view name) {
  const resp::Value* value = find_field(map, name);
  if (value == nullptr || value->kind == resp::Kind::kNull) return {};
  if (value->kind == resp::Kind::kInteger) return std::to_string(value->integer);
  if (value->kind == resp::Kind::kBoolean) return value->integer != 0 ? "yes" : "no";
  return value->text;
}

// Returns an integer field of a RESP map, or nullopt if it is missing, negative or not an integer.
inline std::optional<std::uint64_t> field_as_number(const resp::Value& map, std::string_view name) {
  const resp::Value* value = find_field(map, name);
  if (value == nullptr || value->kind != resp::Kind::kInteger || value->integer < 0) {
    return std::nullopt;
  }
  return static_cast<std::uint64_t>(value->integer);
}

// Returns one field of INFO, or an empty string if the node does not report it.
inline std::string fetch_info_field(Client& client, const char* section, const std::string& name) {
  const Result<resp::Value> info = client.call({"INFO", section}, deadline_after_ms(10'000));
  if (!info) return {};
  for (const std::string_view line : split(info->text, "\r\n")) {
    if (line.starts_with(name + ":")) return std::string(line.substr(name.size() + 1));
  }
  return {};
}

// Returns the distinct node addresses in a reply of CLUSTER SLOTS, starting with the leader of the
// first slot range.
inline std::vector<HostPort> nodes_in_slots_reply(const resp::Value& slots) {
  std::vector<HostPort> addresses;
  for (const resp::Value& range : slots.elements) {
    for (const resp::Value& node : range.elements) {
      if (node.elements.size() < 2) continue;  // skip the two slot numbers of the range
      const HostPort address{node.elements[0].text,
                             static_cast<std::uint16_t>(node.elements[1].integer)};
      if (std::ranges::count(addresses, address) == 0) addresses.push_back(address);
    }
  }
  return addresses;
}

// Returns the addresses of the nodes that are up, as a reply of CLUSTER SLOTS would have them. A
// standalone port refuses that command. Returns none if there is no leader, and an error if the
// server can't tell.
inline Result<std::vector<HostPort>> fetch_nodes_of_standalone_port(Client& client,
                                                                    std::uint64_t timeout_ms) {
  const auto call = [&](const char* subcommand) -> Result<resp::Value> {
    Result<resp::Value> reply =
        client.call({"SENTINEL", subcommand, "mymaster"}, deadline_after_ms(timeout_ms));
    if (reply && reply->kind == resp::Kind::kError) return Error{reply->text};
    return reply;
  };
  Result<resp::Value> leader = call("MASTER");
  if (!leader) return leader.error();
  Result<resp::Value> nodes = call("REPLICAS");
  if (!nodes) return nodes.error();
  std::vector<HostPort> addresses;
  if (field_as_text(*leader, "flags") != "master") return addresses;
  nodes->elements.insert(nodes->elements.begin(), *std::move(leader));
  for (const resp::Value& node : nodes->elements) {
    if (field_as_text(node, "flags").find("down") != std::string::npos) continue;
    addresses.push_back({field_as_text(node, "ip"),
                         parse_number<std::uint16_t>(field_as_text(node, "port")).value_or(0)});
  }
  return addresses;
}

// Prints the error message of `outcome`, and returns its exit code.
inline int report_failure(const Options& options, const CommandOutcome& outcome, std::ostream& out,
                          std::ostream& err) {
  if (options.prints_json) {
    out << format_json_line({{"ok", false},
                             {"exit_code", static_cast<std::uint64_t>(outcome.exit_code)},
                             {"error", outcome.error_message}})
        << std::flush;
  }
  err << "seshat: " << escape_control_characters(outcome.error_message, "\n") << "\n";
  return outcome.exit_code;
}

}  // namespace detail

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_CLIENT_HPP
