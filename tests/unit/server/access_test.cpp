// Who may come in, what is remembered of whom, and what may change while a node runs.
#include "seshat/server/access.hpp"

#include <algorithm>
#include <array>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/config/ignored_settings.hpp"
#include "seshat/config/live_settings.hpp"
#include "seshat/server/slow_log.hpp"
#include "seshat/server/stats.hpp"
#include "support/catch.hpp"

namespace seshat::access_test {
namespace {

using Words = std::vector<std::string_view>;

}  // namespace

// ---- Passwords ----------------------------------------------------------------------------------

TEST_CASE("a secret is itself and nothing else", "[access]") {
  CHECK(constant_time_equals("s3cret", "s3cret"));
  for (const char* other : {"", "s", "s3cre", "s3crets", "S3cret", "s3creT", "s3crets3cret"}) {
    INFO(other);
    CHECK_FALSE(constant_time_equals(other, "s3cret"));
  }
  CHECK(constant_time_equals("", ""));
  CHECK_FALSE(constant_time_equals("x", ""));
  CHECK_FALSE(constant_time_equals(std::string_view("\0", 1), ""));
  CHECK_FALSE(constant_time_equals(std::string_view("s3cret\0", 7), "s3cret"));
  const std::string long_secret(10'000, 'x');
  CHECK(constant_time_equals(long_secret, long_secret));
  CHECK_FALSE(constant_time_equals(long_secret + "x", long_secret));
  // Of the same bytes again and again, each stands for one of the secret.
  CHECK_FALSE(constant_time_equals("abab", "ab"));
  CHECK_FALSE(constant_time_equals("ab", "abab"));
}

TEST_CASE("default is the only user; if no password is set, any password is accepted", "[access]") {
  AccessControl access;
  const auto admits = [&](std::string_view user, std::string_view password) {
    return access.authenticate(user, password) != nullptr;
  };
  CHECK(admits("default", "anything"));
  CHECK_FALSE(admits("bob", "anything"));
  access.default_user_password = "s3cret";
  CHECK(admits("default", "s3cret"));
  CHECK_FALSE(admits("default", ""));
  CHECK_FALSE(admits("bob", "s3cret"));
  CHECK_FALSE(admits("DEFAULT", "s3cret"));
}

TEST_CASE("protected mode refuses clients on other machines while no password is set", "[access]") {
  AccessControl access;
  CHECK(access.is_denied_by_protected_mode("10.0.0.2:50000", "10.0.0.1:6379"));
  CHECK(access.is_denied_by_protected_mode("[2001:db8::2]:50000", "[2001:db8::1]:6379"));
  CHECK(access.is_denied_by_protected_mode("", ""));
  CHECK_FALSE(access.is_denied_by_protected_mode("127.0.0.1:50000", "127.0.0.1:6379"));
  CHECK_FALSE(access.is_denied_by_protected_mode("[::1]:50000", "[::1]:6379"));
  CHECK_FALSE(access.is_denied_by_protected_mode("10.0.0.1:50000",
                                                 "10.0.0.1:6379"));  // this machine's own address
  access.default_user_password = "s3cret";
  CHECK_FALSE(access.is_denied_by_protected_mode("10.0.0.2:50000", "10.0.0.1:6379"));
  access.default_user_password.clear();
  access.protected_mode = false;
  CHECK_FALSE(access.is_denied_by_protected_mode("10.0.0.2:50000", "10.0.0.1:6379"));
}

TEST_CASE("a host can't be dressed up as this machine", "[access]") {
  CHECK_FALSE(is_local_client("128.127.0.1:1", "127.0.0.1:2"));
  CHECK_FALSE(is_local_client("[::11]:1", "[::1]:2"));
  CHECK_FALSE(is_local_client("[::ffff:10.0.0.2]:1", "127.0.0.1:2"));
  CHECK(is_local_client("[::ffff:127.0.0.1]:1", "127.0.0.1:2"));
  CHECK_FALSE(is_local_client("[fe80::1%eth0]:1", "[::1]:2"));
}

// ---- Pauses -------------------------------------------------------------------------------------

TEST_CASE("of two pauses the wider and the longer holds, as in Redis", "[access]") {
  AccessControl access;
  CHECK_FALSE(access.is_command_paused(true));
  access.pause_clients(AccessControl::PauseMode::kWrites, 500, 100);
  CHECK(access.is_command_paused(true));
  CHECK_FALSE(access.is_command_paused(false));
  access.pause_clients(AccessControl::PauseMode::kAll, 300, 100);
  CHECK(access.is_command_paused(false));
  CHECK(access.paused_until_ms() == 500);
  access.pause_clients(AccessControl::PauseMode::kWrites, 400, 200);
  CHECK(access.is_command_paused(false));
  CHECK(access.paused_until_ms() == 500);
  access.pause_clients(AccessControl::PauseMode::kWrites, 700, 600);  // the ones before are over
  CHECK_FALSE(access.is_command_paused(false));
  CHECK(access.paused_until_ms() == 700);
  access.unpause_clients();
  CHECK_FALSE(access.is_command_paused(true));
}

// ---- Statistics ---------------------------------------------------------------------------------

TEST_CASE("commands are counted with their time and their failures, errors by their first word",
          "[access]") {
  ServerStats stats;
  constexpr std::string_view kGet = "get";
  constexpr std::string_view kSet = "set";
  stats.record_call(kGet, 5, false);
  stats.record_call(kGet, 6, true);
  stats.record_call(kSet, 107, false);
  stats.record_call(kGet, 0, false);
  stats.record_refused_request(kGet);
  stats.record_refused_request("");  // an unknown command
  CHECK(stats.refused_request_count() == 2);
  std::string text;
  stats.append_command_stats(text);
  CHECK(text ==
        "cmdstat_get:calls=3,usec=11,usec_per_call=3.66,rejected_calls=1,failed_calls=1\r\n"
        "cmdstat_set:calls=1,usec=107,usec_per_call=107.00,rejected_calls=0,failed_calls=0\r\n");
  stats.record_error("MOVED 1 a:1");
  stats.record_error("ERR syntax error");
  stats.record_error("ERR\r\n");
  text.clear();
  stats.append_error_stats(text);
  CHECK(text == "errorstat_ERR:count=2\r\nerrorstat_MOVED:count=1\r\n");
  CHECK(stats.error_count() == 3);
  stats.reset();
  text.clear();
  stats.append_command_stats(text);
  stats.append_error_stats(text);
  CHECK(text.empty());
  CHECK(stats.error_count() == 0);
  stats.record_call(kGet, 1, false);
  stats.append_command_stats(text);
  CHECK(text ==
        "cmdstat_get:calls=1,usec=1,usec_per_call=1.00,rejected_calls=0,failed_calls=0\r\n");
}

TEST_CASE("latencies are rounded up to powers of two, and refused calls have none", "[access]") {
  ServerStats stats;
  for (int i = 0; i < 98; ++i) stats.record_call("get", 5, false);
  stats.record_call("get", 8, false);
  stats.record_call("get", 1000, false);
  stats.record_refused_request("set");
  std::string text;
  stats.append_latency_stats(text);
  CHECK(text == "latency_percentiles_usec_get:p50=8.000,p99=16.000,p99.9=1024.000\r\n");
}

TEST_CASE("kinds of errors are bounded, and all errors counted", "[access]") {
  ServerStats stats;
  for (int i = 0; i < 1000; ++i) stats.record_error("E" + std::to_string(i) + " x");
  stats.record_error(std::string(5000, 'x'));
  CHECK(stats.error_count() == 1001);
  std::string text;
  stats.append_error_stats(text);
  CHECK(text.size() < 128 * 32);
}

// ---- The slow log -------------------------------------------------------------------------------

TEST_CASE("the slow log has commands at or above the threshold; 0 logs all, -1 none", "[access]") {
  SlowLog log;
  CHECK_FALSE(log.should_record(9'999));
  CHECK(log.should_record(10'000));
  log.threshold_us = 0;
  CHECK(log.should_record(0));
  log.threshold_us = -1;
  CHECK_FALSE(log.should_record(1'000'000'000));
  log.threshold_us = 0;
  log.set_max_entries(0);
  CHECK_FALSE(log.should_record(5));
}

TEST_CASE("the slow log keeps the newest entries, and never reuses an id", "[access]") {
  SlowLog log;
  log.set_max_entries(3);
  for (std::uint64_t i = 0; i < 5; ++i) log.add({0, i, i, {"get"}, "a:1", ""});
  REQUIRE(log.entries().size() == 3);
  CHECK(log.entries().front().id == 4);
  CHECK(log.entries().front().at_secs == 4);
  CHECK(log.entries().back().id == 2);
  log.set_max_entries(1);
  REQUIRE(log.entries().size() == 1);
  CHECK(log.entries().front().id == 4);
  log.clear();
  log.add({});
  CHECK(log.entries().front().id == 5);
}

TEST_CASE("long requests are cut as Redis cuts them", "[access]") {
  const std::string longest(128, 'v');
  const std::string longer(1000, 'v');
  CHECK(format_arguments_for_log(Words{"set", longest, longer}) ==
        std::vector<std::string>{"set", longest, longest + "... (872 more bytes)"});
  CHECK(format_arguments_for_log(Words(32, "k")).back() == "k");
  const std::vector<std::string> cut = format_arguments_for_log(Words(40, "k"));
  REQUIRE(cut.size() == 32);
  CHECK(cut[30] == "k");
  CHECK(cut[31] == "... (9 more arguments)");
}

TEST_CASE("no password stands in the slow log", "[access]") {
  const std::string hidden = "(redacted)";
  using Logged = std::vector<std::string>;
  CHECK(format_arguments_for_log(Words{"AUTH", "p"}) == Logged{"AUTH", hidden});
  CHECK(format_arguments_for_log(Words{"auth", "default", "p"}) == Logged{"auth", hidden, hidden});
  CHECK(format_arguments_for_log(Words{"hello", "3", "Auth", "default", "p", "SETNAME", "n"}) ==
        Logged{"hello", "3", "Auth", hidden, hidden, "SETNAME", "n"});
  CHECK(format_arguments_for_log(Words{"config", "SET", "timeout", "1", "RequirePass", "p"}) ==
        Logged{"config", "SET", "timeout", "1", "RequirePass", hidden});
  CHECK(format_arguments_for_log(Words{"config", "set", "client.requirepass", "p"}) ==
        Logged{"config", "set", "client.requirepass", hidden});
  CHECK(format_arguments_for_log(Words{"config", "set", "masterauth", "p"}) ==
        Logged{"config", "set", "masterauth", hidden});
  CHECK(format_arguments_for_log(Words{"config", "set", "timeout", "requirepass", "p"}) ==
        Logged{"config", "set", "timeout", "requirepass", hidden});
  CHECK(format_arguments_for_log(Words{"config", "get", "requirepass", "p"}) ==
        Logged{"config", "get", "requirepass", "p"});
  CHECK(format_arguments_for_log(Words{"get", "auth"}) == Logged{"get", "auth"});
}

// ---- Latency ------------------------------------------------------------------------------------

TEST_CASE("latency has a sample a second, of 160 seconds, and remembers the longest", "[access]") {
  LatencyMonitor latency;
  CHECK_FALSE(latency.should_record(1'000'000'000));
  latency.threshold_ms = 10;
  CHECK_FALSE(latency.should_record(9'999));
  CHECK(latency.should_record(10'000));
  latency.add("command", 1, 20'000);
  latency.add("command", 1, 15'000);
  latency.add("command", 1, 30'999);
  const auto& events = latency.history_by_event();
  REQUIRE(events.at("command").samples.size() == 1);
  CHECK(events.at("command").samples.back().took_ms == 30);
  for (std::uint64_t second = 2; second < 400; ++second) latency.add("command", second, 10'000);
  CHECK(events.at("command").samples.size() == LatencyMonitor::kMaxSamples);
  CHECK(events.at("command").samples.back().at_secs == 399);
  CHECK(events.at("command").max_latency_ms == 30);
  CHECK(latency.reset_event_history("command"));
  CHECK_FALSE(latency.reset_event_history("command"));
}

// ---- CONFIG SET ---------------------------------------------------------------------------------

TEST_CASE("every setting that may change is a key, and takes Redis' name or its own", "[access]") {
  for (const LiveSetting& setting : kLiveSettings) {
    INFO(setting.name);
    REQUIRE(config::find_setting(setting.path) != nullptr);
    CHECK(find_live_setting(setting.path) == &setting);
    CHECK(find_live_setting(setting.name) == &setting);
    const std::string shown = format_live_setting(setting, Config{});
    Config config;
    CHECK_FALSE(change_live_settings(config, Words{setting.name, shown}));
    CHECK(format_live_setting(setting, config) == shown);
  }
  CHECK(find_live_setting("TIMEOUT") != nullptr);
  CHECK(find_live_setting("port") == nullptr);
}

TEST_CASE("every setting of CONFIG GET can be set, or is refused because it can't change",
          "[access]") {
  Config config;
  std::set<std::string> told;
  for (const auto& [name, value] : all_setting_values(config, config)) {
    INFO(name);
    CHECK(told.insert(name).second);
    if (find_live_setting(name) != nullptr) continue;
    const auto problem = change_live_settings(config, Words{name, value});
    REQUIRE(problem);
    CHECK_THAT(*problem, EndsWith("can't set immutable config"));
  }
  CHECK(told.contains("tls-port"));
  CHECK_FALSE(told.contains("cluster.secret"));
}

TEST_CASE("reloading a configuration changes only the settings that differ in it", "[access]") {
  Config at_start;
  at_start.client.timeout = 60;
  Config live = at_start;
  live.client.timeout = 77;  // by CONFIG SET, as the next one
  live.client.slowlog_max_entries = 5;
  Config now = at_start;
  now.client.slowlog_max_entries = 6;
  now.log.level = LogLevel::kDebug;
  now.node.threads = at_start.node.threads + 1;
  const ReloadResult read = merge_reloaded_config(at_start, at_start, now, live);
  CHECK(read.effective_config.client.timeout == 77);
  CHECK(read.effective_config.client.slowlog_max_entries == 6);
  CHECK(read.effective_config.log.level == LogLevel::kDebug);
  CHECK(read.effective_config.node.threads == at_start.node.threads);
  CHECK(read.changed_settings.size() == 2);
  REQUIRE(read.settings_needing_restart.size() == 1);
  CHECK(read.settings_needing_restart.front()->path == "node.threads");
  const ReloadResult again = merge_reloaded_config(at_start, now, now, read.effective_config);
  CHECK(again.changed_settings.empty());
  CHECK(again.settings_needing_restart.size() == 1);
}

TEST_CASE("CONFIG GET shows settings of the start, with later changes", "[access]") {
  Config at_start;
  at_start.node.client_addr = "127.0.0.1:7000";
  Config live = at_start;
  live.client.timeout = 60;
  const auto settings = all_setting_values(at_start, live);
  const auto has = [&](const std::string& name, const std::string& value) {
    return std::ranges::count(settings, std::pair(name, value)) == 1;
  };
  CHECK(has("port", "7000"));
  CHECK(has("bind", "127.0.0.1"));
  CHECK(has("timeout", "60"));
  CHECK(has("client.timeout", "60"));
}

TEST_CASE("statistics start again where CONFIG RESETSTAT is asked for, the peak of memory does not",
          "[access]") {
  ServerStats stats;
  stats.sample_rates_and_memory(10'000);
  const std::uint64_t peak_bytes = stats.used_memory_peak_bytes;
  CHECK(peak_bytes > 0);
  stats.commands_processed = stats.bytes_read = stats.longest_loop_iteration_us = 7;
  stats.reset();
  CHECK(stats.commands_processed == 0);
  CHECK(stats.bytes_read == 0);
  CHECK(stats.longest_loop_iteration_us == 0);
  CHECK(stats.used_memory_peak_bytes == peak_bytes);
}

TEST_CASE("settings change together", "[access]") {
  Config config;
  CHECK_FALSE(
      change_live_settings(config, Words{"timeout", "60", "requirepass", "a b", "PROTECTED-MODE",
                                         "No", "slowlog-log-slower-than", "-1"}));
  CHECK(config.client.timeout == 60);
  CHECK(config.client.requirepass == "a b");
  CHECK_FALSE(config.client.protected_mode);
  CHECK(config.client.slowlog_slower_than_us == -1);
  CHECK(format_live_setting(*find_live_setting("protected-mode"), config) == "no");
  CHECK_FALSE(change_live_settings(config, Words{"requirepass", ""}));
  CHECK(config.client.requirepass.empty());
}

TEST_CASE("limits on the memory of clients are set and shown as in Redis", "[access]") {
  Config config;
  config.storage.memory_mb = 1000;
  const auto shown = [&](std::string_view name) {
    return format_live_setting(*find_live_setting(name), config);
  };
  CHECK(shown("maxmemory-clients") == std::to_string(memory_budget(1000).clients_mb << 20));
  CHECK(shown("client-output-buffer-limit") == "normal 268435456 0 0 pubsub 33554432 8388608 60");
  CHECK_FALSE(change_live_settings(
      config,
      Words{"maxmemory-clients", "50%", "client-output-buffer-limit", "normal 1gb 32MB 60"}));
  CHECK(max_total_client_memory_bytes(config) == 500ULL << 20);
  CHECK(shown("maxmemory-clients") == "50%");
  CHECK(shown("client-output-buffer-limit") ==
        "normal 1073741824 33554432 60 pubsub 33554432 8388608 60");
  // One request has to fit.
  CHECK_FALSE(change_live_settings(config, Words{"maxmemory-clients", "1"}));
  CHECK(max_total_client_memory_bytes(config) == 3 * config.limits.max_request_size_bytes);
  CHECK_FALSE(change_live_settings(
      config, Words{"maxmemory-clients", "0", "client-output-buffer-limit", "normal 0 0 0"}));
  CHECK(max_total_client_memory_bytes(config) == 0);
  CHECK(output_buffer_limits(config).normal.hard_bytes == 0);
  CHECK(output_buffer_limits(config).pubsub.hard_bytes == 32U << 20);  // it was not named
  CHECK_FALSE(change_live_settings(config, Words{"client-output-buffer-limit", "pubsub 1mb 0 0"}));
  CHECK(shown("client-output-buffer-limit") == "normal 0 0 0 pubsub 1048576 0 0");
  for (const char* wrong : {"x", "-1", "101%", "1tb", "99999999999999999999"}) {
    CHECK(change_live_settings(config, Words{"maxmemory-clients", wrong}));
  }
  for (const char* wrong : {"normal 0 0", "normal 0 0 0 0", "slave 0 0 0", "normal 1 2 x", ""}) {
    CHECK(change_live_settings(config, Words{"client-output-buffer-limit", wrong}));
  }
}

// The texts of Redis 7.0.15, but for ranges.
TEST_CASE("a wrong CONFIG SET gets the error of Redis and changes nothing", "[access]") {
  const auto refusal = [](const Words& words) {
    Config config;
    const auto text = change_live_settings(config, words);
    CHECK(config == Config{});
    return text.value_or("changed");
  };
  const auto failed = [](const std::string& name, const std::string& why) {
    return "ERR CONFIG SET failed (possibly related to argument '" + name + "') - " + why;
  };
  CHECK(refusal({"nosuch", "1"}) ==
        "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'");
  CHECK(refusal({"timeout", "99", "nosuch", "3"}) ==
        "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'");
  CHECK(refusal({"timeout", "99", "maxclients", "x"}) ==
        failed("maxclients", "argument couldn't be parsed into an integer"));
  CHECK(refusal({"timeout", "1", "timeout", "2"}) == failed("timeout", "duplicate parameter"));
  CHECK(refusal({"timeout", "1", "client.timeout", "2"}) ==
        failed("client.timeout", "duplicate parameter"));
  CHECK(refusal({"timeout", "-1"}) ==
        failed("timeout", "argument must be between 0 and 2147483647 inclusive"));
  CHECK(refusal({"timeout", "9223372036854775808"}) ==
        failed("timeout", "argument couldn't be parsed into an integer"));
  CHECK(refusal({"protected-mode", "maybe"}) ==
        failed("protected-mode", "argument must be 'yes' or 'no'"));
  for (const char* name : {"port", "databases", "maxmemory", "raft.lease_ms", "node.id"}) {
    CHECK(refusal({name, "1"}) == failed(name, "can't set immutable config"));
  }
  const std::string huge(100'000, 'x');
  CHECK(refusal({huge, "1"}).size() < 300);
}

TEST_CASE("a request that is answered later is logged as one that is answered at once",
          "[access]") {
  const std::string longer(129, 'x');
  for (const Words& args : {Words{"ping"}, Words{"set", "", longer}, Words(32, "k"),
                            Words(40, longer), Words{"acl", "setuser", "ann", ">secret"}}) {
    CHECK(SlowLogArguments(args).format_for_log() == format_arguments_for_log(args));
  }
}

TEST_CASE("every ignored setting accepts its own value, and is in the documentation", "[access]") {
  std::ifstream file(std::filesystem::path(__FILE__).parent_path() / "../../../docs/operations.md");
  const std::string page(std::istreambuf_iterator<char>(file), {});
  IgnoredSettings ignored;
  std::vector<std::pair<std::string, std::string>> settings;
  ignored.append_to(settings);
  for (const auto& [name, value] : settings) {
    INFO(name);
    std::vector<std::string_view> others;
    CHECK_FALSE(ignored.handle_config_set(Words{name, value}, others));
    CHECK(others.empty());
    CHECK(find_live_setting(name) == nullptr);
    CHECK(page.find('`' + name + '`') != std::string::npos);
  }
}

TEST_CASE("a policy that evicts keys is refused, because no key is ever evicted", "[access]") {
  std::vector<std::string_view> others;
  CHECK(IgnoredSettings().handle_config_set(Words{"maxmemory-policy", "allkeys-lru"}, others));
}

}  // namespace seshat::access_test
