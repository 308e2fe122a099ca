// seshat/sql_server/commands.hpp - the actions of SESHAT.SQL.
//
//   STATUS        USER name password    KEYS name ON|OFF    EXTENSION name database
//   LOG [count]   CLONE                 BACKUP BEGIN | READ id | PAUSE id | RESUME id
//
// They work on any node, because they reach the primary as clients do.
//
// Threads: any. Every function blocks its caller, until the primary answers or is gone.
#ifndef SESHAT_SQL_SERVER_COMMANDS_HPP
#define SESHAT_SQL_SERVER_COMMANDS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/postgres/base_backup.hpp"
#include "seshat/postgres/connection.hpp"
#include "seshat/postgres/home.hpp"
#include "seshat/postgres/program.hpp"
#include "seshat/postgres/settings.hpp"
#include "seshat/resp.hpp"
#include "seshat/sql_server/board.hpp"

namespace seshat::sql_server {

class Commands {
 public:
  struct Environment {
    const postgres::Home& home;
    const Board& board;
    const Clock& clock;
    std::function<void()> ask_for_clone;
  };

  explicit Commands(Environment environment) : environment_(std::move(environment)) {}

  // Returns the reply in RESP3.
  [[nodiscard]] std::string run(const std::vector<std::string>& words) {
    std::string out;
    resp::Writer reply(out, resp::Protocol::kResp3);
    const std::string action = to_lower(words.at(0));
    const Board::Now now = environment_.board.now();
    if (action == "status" && words.size() == 1) {
      write_status(*now, reply);
    } else if (const Result<std::string> text = act(action, std::span(words).subspan(1), *now);
               text) {
      reply.bulk(*text);
    } else {
      reply.error((now->admits_clients() ? "ERR " : "TRYAGAIN ") + text.error().text);
    }
    return out;
  }

  // Ends backups that nobody reads, because they hold WAL, and perhaps the outbox.
  void drop_idle_backups() {
    const std::lock_guard lock(mutex_);
    std::erase_if(backups_, [this](const auto& each) {
      return each.second.backup.use_count() == 1 &&
             environment_.clock.now_ms() > each.second.used_at_ms + kIdleMs;
    });
  }

 private:
  static constexpr std::uint64_t kIdleMs = 30'000;

  using Connection = postgres::Connection;
  using Words = std::span<const std::string>;
  struct Backup {
    std::shared_ptr<postgres::BaseBackup> backup;
    std::uint64_t used_at_ms = 0;
  };

  [[nodiscard]] Result<std::string> act(const std::string& action, Words words,
                                        const Situation& now) {
    if (!now.admits_clients()) return Error{now.why_not_serving()};
    if (action == "user" && words.size() == 2) return set_user(words[0], words[1]);
    if (action == "keys" && words.size() == 2) return allow_keys(words[0], to_lower(words[1]));
    if (action == "extension" && words.size() == 2) return install(words[0], words[1], now);
    if (action == "log" && words.size() <= 1)
      return explain_wal(words.empty() ? "20" : words[0], now);
    if (action == "clone" && words.empty()) return clone(now);
    if (action == "backup" && words.size() == 1 && to_lower(words[0]) == "begin")
      return begin_backup(now);
    if (action == "backup" && words.size() == 2)
      return continue_backup(to_lower(words[0]), words[1]);
    return Error{
        "syntax error: SESHAT.SQL STATUS | USER name password | KEYS name ON|OFF | "
        "EXTENSION name database | LOG [count] | CLONE | BACKUP step [id]"};
  }
  [[nodiscard]] Result<std::unique_ptr<Connection>> open(const std::string& database) const {
    return Connection::open(environment_.home, {postgres::Port::kPrimary, database});
  }

  static void write_status(const Situation& now, resp::Writer& reply);
  [[nodiscard]] Result<std::string> set_user(const std::string& name,
                                             const std::string& password) const;
  [[nodiscard]] Result<std::string> allow_keys(const std::string& name,
                                               const std::string& how) const;
  [[nodiscard]] Result<std::string> install(const std::string& name, const std::string& database,
                                            const Situation& now) const;
  [[nodiscard]] Result<std::string> explain_wal(const std::string& count,
                                                const Situation& now) const;
  [[nodiscard]] Result<std::string> clone(const Situation& now) const;
  [[nodiscard]] Result<std::string> begin_backup(const Situation& now);
  [[nodiscard]] Result<std::string> continue_backup(const std::string& step, const std::string& id);

  const Environment environment_;
  std::mutex mutex_;
  std::map<std::string, Backup> backups_;  // by id
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void Commands::write_status(const Situation& now, resp::Writer& reply) {
  std::vector<NodeId> members = now.view.members;
  std::ranges::sort(members);
  reply.array(members.size());
  for (const NodeId node : members) {
    const sql::Report& report = now.report_of(node);
    const bool is_heard = now.reports.contains(node);
    const bool has_position =
        is_heard && report.position != 0 &&
        (report.state == sql::State::kPrimary || report.state == sql::State::kReplica);
    reply.map(has_position ? 7 : 4);
    reply.field("node", node.value);
    reply.field("state", is_heard ? name_of(report.state) : "silent");
    reply.field("version", report.version);
    reply.field("problem", is_heard ? report.problem
                                    : "it is down or cut off, or it lacks sql.enabled = true");
    if (!has_position) continue;
    reply.field("timeline", now.view.log.current().number);
    reply.field("wal", postgres::text_of(report.position));
    reply.field("lag-bytes", report.lag_bytes);
  }
}

// Before version 16, a user that may create roles could make itself a superuser.
inline Result<std::string> Commands::set_user(const std::string& name,
                                              const std::string& password) const {
  using postgres::in_quotes;
  constexpr std::size_t kMaxNameBytes = 63;
  const bool is_taken = name.starts_with("seshat") || name.starts_with("template") ||
                        name == "postgres" || name == postgres::kKeysDatabase;
  if (is_taken) return Error{"the name " + name + " is reserved: choose another one"};
  if (name.empty() || name.size() > kMaxNameBytes || password.empty() ||
      (name + password).find('\0') != std::string::npos) {
    return Error{"a user needs a name of 1 to 63 bytes, and a password"};
  }
  const auto primary = open("postgres");
  if (!primary) return primary.error();
  const auto has = (*primary)->row(
      "SET log_min_error_statement = panic; SET log_statement = none; SET "
      "log_min_duration_statement = -1; "
      "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = " +
          in_quotes(name) + "), EXISTS (SELECT FROM pg_database WHERE datname = " +
          in_quotes(name) + "), current_setting('server_version_num')::int >= 160000",
      3);
  if (!has) return has.error();
  const std::string role = in_quotes(name, '"');
  const bool is_new = (*has)[0] == "f";
  const std::string rights =
      std::string(" LOGIN CREATEDB") + ((*has)[2] == "t" ? " CREATEROLE" : "");
  std::string statement = "ALTER ROLE " + role;
  if (is_new && name == postgres::kFirstDatabase) {
    const std::string local(postgres::kLocalUser);
    statement = "ALTER ROLE " + local + " RENAME TO " + role + "; " + statement + rights;
  } else if (is_new) {
    statement = "CREATE ROLE " + role + rights;
  }
  Result<void> done = (*primary)->run(statement + " PASSWORD " + in_quotes(password));
  if (done && (*has)[1] == "f")
    done = (*primary)->run("CREATE DATABASE " + role + " OWNER " + role);
  if (!done) return done.error();
  return is_new ? "created the user " + name + ", who owns the database of the same name"
                : "changed the password of " + name;
}

// The role is not limited by the users and passwords of Redis clients.
inline Result<std::string> Commands::allow_keys(const std::string& name,
                                                const std::string& how) const {
  if (how != "on" && how != "off") return Error{"say on or off after the name of the user"};
  const auto primary = open("postgres");
  if (!primary) return primary.error();
  const Result<void> done =
      (*primary)->run((how == "on" ? "GRANT seshat_keys TO " : "REVOKE seshat_keys FROM ") +
                      postgres::in_quotes(name, '"'));
  if (!done) return done.error();
  return name +
         (how == "on" ? " may read and change all keys" : " may not use keys in new connections");
}

// A node without the files would lose the extension when its server becomes the primary.
inline Result<std::string> Commands::install(const std::string& name, const std::string& database,
                                             const Situation& now) const {
  for (const NodeId node : now.view.members) {
    const auto refusal = [&](const char* problem, const char* advice) {
      return Error{"node " + std::to_string(node.value) + problem + name + advice +
                   "; nothing was done"};
    };
    if (!now.reports.contains(node)) return refusal(" is silent, so it may lack the files of ", "");
    if (std::ranges::count(split(now.report_of(node).extensions, " "), name) == 0) {
      return refusal(" lacks the files of the extension ", ": install its package on every node");
    }
  }
  const auto primary = open(database);
  if (!primary) return primary.error();
  const Result<void> done =
      (*primary)->run("SET search_path = public; CREATE EXTENSION IF NOT EXISTS " +
                      postgres::in_quotes(name, '"') + " CASCADE");
  if (!done) return done.error();
  return "the database " + database + " has the extension " + name;
}

// pg_waldump reads this node's files. It reports an error if the last record is incomplete.
inline Result<std::string> Commands::explain_wal(const std::string& count,
                                                 const Situation& now) const {
  constexpr sql::Lsn kLookBackBytes = 1 << 20;
  const auto wanted = parse_number<std::size_t>(count);
  if (!wanted || *wanted == 0 || *wanted > 10'000)
    return Error{"the count must be from 1 to 10000"};
  if (now.own().database == 0 || now.bin.empty())
    return Error{"this node has no copy of the database: ask another one"};
  const sql::WalLog& log = now.view.log;
  const postgres::WalFiles files(environment_.home);
  // A file may end early, with a switch to the next one. So reading begins at the start of a file.
  const auto file_before = [&](sql::Lsn distance) {
    const sql::Lsn position = log.end - std::min(log.end, distance);
    return std::max(log.current().begins_at, position - position % sql::kSegmentBytes);
  };
  const sql::Lsn first = file_before(
      files.covers(log.current().number, file_before(kLookBackBytes), log.end) ? kLookBackBytes
                                                                               : 1);
  std::deque<std::string> lines;
  const auto keep = [&](std::string_view line) {
    if (line.starts_with("rmgr:")) lines.emplace_back(line);
    if (lines.size() > *wanted) lines.pop_front();
  };
  const Result<void> done = postgres::run(
      environment_.home,
      {{now.bin + "/pg_waldump", "--path=" + environment_.home.their_path("data/pg_wal"),
        "--timeline=" + std::to_string(log.current().number), "--start=" + postgres::text_of(first),
        "--end=" + postgres::text_of(log.end)},
       {},
       -1,
       keep},
      false);
  if (!done && lines.empty()) return done.error();
  std::string text = "the SQL group has committed " + std::to_string(log.next) +
                     " pieces of WAL, up to " + postgres::text_of(log.end) + " of timeline " +
                     std::to_string(log.current().number);
  for (const std::string& line : lines) text.append("\n").append(line);
  return text;
}

// The old copy is deleted first, so the others must be a majority without it.
inline Result<std::string> Commands::clone(const Situation& now) const {
  if (now.view.leader == now.view.self) {
    return Error{
        "this node has the primary: name another node with --addr, or use seshat transfer-leader "
        "first"};
  }
  const auto others = std::ranges::count_if(now.view.voters, [&](NodeId voter) {
    return voter != now.view.self && now.report_of(voter).database == now.view.log.database.token;
  });
  if (static_cast<std::size_t>(others) < raft::majority_of(now.view.voters.size())) {
    return Error{
        "without this node, no majority has a copy: see seshat sql status; nothing was done"};
  }
  environment_.ask_for_clone();
  return std::string(
      "this node begins to clone the database; `seshat sql status` shows when it is a replica "
      "again");
}

inline Result<std::string> Commands::begin_backup(const Situation& now) {
  constexpr std::size_t kMaxBackups = 4;
  if (now.bin.empty()) return Error{now.own().problem};
  {
    const std::lock_guard lock(mutex_);
    if (backups_.size() >= kMaxBackups) return Error{"too many backups are under way on this node"};
  }
  const std::string id = random_hex(16);
  auto backup = postgres::BaseBackup::begin(environment_.home, now.bin, id);
  if (!backup) return backup.error();
  const std::lock_guard lock(mutex_);
  backups_[id] = {*std::move(backup), environment_.clock.now_ms()};
  return id;
}

inline Result<std::string> Commands::continue_backup(const std::string& step,
                                                     const std::string& id) {
  std::unique_lock lock(mutex_);
  const auto found = backups_.find(id);
  if (found == backups_.end() || found->second.backup.use_count() != 1)
    return Error{"this backup has ended, or is in use"};
  const std::shared_ptr<postgres::BaseBackup> backup = found->second.backup;
  lock.unlock();
  Result<std::string> bytes = std::string();
  Result<void> done = Error{"a step of a backup is BEGIN, READ, PAUSE or RESUME"};
  if (step == "pause") done = backup->pause();
  if (step == "resume") done = backup->resume();
  if (step == "read") bytes = backup->read();
  if (step != "read" && !done) bytes = done.error();
  lock.lock();
  backups_[id].used_at_ms = environment_.clock.now_ms();
  if (!bytes || (step == "read" && bytes->empty() && backup->is_complete())) backups_.erase(id);
  return bytes;
}

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_COMMANDS_HPP
