// docs/commands.md, from the table of commands.
#ifndef SESHAT_TESTS_UNIT_SERVER_COMMANDS_PAGE_HPP
#define SESHAT_TESTS_UNIT_SERVER_COMMANDS_PAGE_HPP

#include <algorithm>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv/command.hpp"
#include "seshat/server/commands.hpp"
#include "support/words.hpp"

namespace seshat::tests {

// In a table of Markdown, "|" needs a backslash, within code as well.
inline std::string usage_of(const Command& command) {
  std::string usage = to_upper(command.name);
  std::replace(usage.begin(), usage.end(), '|', ' ');
  const std::string arguments =
      command_docs::format_usage(command_docs::parse_syntax(command.syntax));
  if (!arguments.empty()) usage += " ";
  for (const char c : arguments) {
    if (c == '|') usage += "\\";
    usage += c;
  }
  return usage;
}

inline std::string_view kind_of(const Command& command) {
  if (command.is_write()) return "write";
  if (command.is_read()) return command.kind == CommandKind::kScan ? "scan" : "read";
  return command.kind == CommandKind::kAdmin ? "cluster" : "local";
}

// What the table has no room for, by group.
inline std::string_view notes_on(std::string_view group) {
  if (group == "pubsub") {
    return R"(
[consistency.md](consistency.md#publishsubscribe) says what is promised. `PUBLISH` and `PUBSUB` count the clients of their own
node, as in Redis Cluster, except for
[applications that know one server](guide.md#applications-that-were-written-for-redis): they get the counts of all
nodes. Inside `MULTI`, `SUBSCRIBE` and `PUBLISH` take effect when the transaction has been applied.
)";
  }
  if (group == "hash") {
    return R"(
Fields expire by the leader's time, as keys do, and never return after a failover. A hash ends with its last field.
)";
  }
  if (group == "list") {
    return R"(
[consistency.md](consistency.md#queues) says which waiting client is served first, and what it gets when the leader changes.
)";
  }
  if (group == "scripting") {
    return R"(
Scripts that only read are usually answered as a `read`. [scripts.md](scripts.md) describes what scripts can do, and
their limits.
)";
  }
  if (group == "bitmap") {
    return R"(
A change of a bit writes one [page](storage.md#large-strings), whatever the size of the bitmap. Only the first change after
a `SET` or a restore rewrites all of it. A bitmap is a value, so [the limit for values](guide.md#limits) applies.
Without `SET` and `INCRBY`, `BITFIELD` needs no log entry.
)";
  }
  if (group == "geo") {
    return R"(
Positions are members of a sorted set, so `ZREM` removes them. Distances and stored results are the same on every
node, whatever its processor. Without `STORE` and `STOREDIST`, `GEORADIUS` and `GEORADIUSBYMEMBER` need no log entry.
)";
  }
  if (group == "hyperloglog") {
    return R"(
The values are strings with the bytes of Redis 7.4. The standard error is 0.81 %. `PFCOUNT` only reads, so it does not
store the count with the value.
)";
  }
  if (group == "stream") {
    return R"(
With `~`, `XADD` and `XTRIM` remove entries in steps of 100. `XREADGROUP`, `XCLAIM` and `XAUTOCLAIM` stop when
their reply reaches 8 MB; a further call returns the other entries. If a stream is removed or replaced, `XREAD` keeps
waiting, and `XREADGROUP` ends with an error.
)";
  }
  if (group != "transactions") return {};
  return R"(
`EXEC` does nothing and answers null if a watched key has changed, or if its database was exchanged. `FLUSHDB` and
`FLUSHALL` change a key that does not exist only if any key was created between `WATCH` and them.

If a watched key does not exist, `EXEC` sometimes also answers null because another key was removed. Each removal between `WATCH` and
`EXEC` causes this with a probability of 1 in 65,536.

The replies of a transaction may take 32 MB plus `limits.max_value_size_bytes`. If all nodes have the
memory, they may take 1.5 times `limits.max_request_size_bytes`, up to 256 MB.
Above a million values, each counts as at least 128 bytes. Its writes may take
`limits.max_memory_per_write_mb`. At these and [all other limits](guide.md#limits), the whole transaction is undone.
A transaction runs at most 256 slow commands about the server, such as `INFO` or `CONFIG GET`.
)";
}

// tests/redis/docs.py checks that no command of Redis 7.4 is forgotten here.
constexpr std::string_view kKeylessCommands = R"(
## Large keys

Commands have the time complexity that Redis documents, except in these cases. `make bench NAME=cliffs` checks this.

| case | cost |
|---|---|
| a string that was written as a whole, by `SET`, `BITOP` or the restore of a string that is not sparse | `GETRANGE` and `GETBIT` read all of it. Above 8 KB, the first `APPEND`, `SETRANGE`, `SETBIT` or `BITFIELD` [splits it into pages](storage.md#large-strings). These commands are then quick until the next `SET` |
| `KEYS` and `SCAN` in a small database, next to a large one | can need a seek for each key that they find, and at most 16,384. A seek takes 10 to 20 times as long as reading the next key |
| `MOVE` | copies all elements |
| `SORT`, `SORT_RO` | keep all elements in memory, also with `LIMIT`. So a million elements can exceed [the limit for one reply](concurrency.md#bounds), even if the reply is short |

## Patterns

A long pattern with stars can take hours to compare with a long name. So patterns have limits, which Redis does not
have. Usual patterns stay far below them.

| where | limit | when it is exceeded |
|---|---|---|
| names of channels, patterns of `PSUBSCRIBE` | 16,384 bytes | `ERR channel too large` |
| patterns of `PSUBSCRIBE` and of users | 256 bytes after the first `*` | an error |
| patterns of a user | 4,096 for keys and as many for channels, in each selector | an error |
| comparing one request with the patterns of its user | 32 million steps | `NOPERM` |
| `KEYS`, `SCAN` | 16 million steps, and 256 for each key and 32 for each of its bytes | `ERR pattern too slow` |
| `HSCAN`, `SSCAN`, `ZSCAN` | 64 million steps | the same |
| `CONFIG GET`, `COMMAND LIST`, `FUNCTION LIST` | a million steps | the same |
| `PUBSUB CHANNELS` | a million steps, and 128 for each channel | the same; other nodes leave their channels out |
| prefixes of `CLIENT TRACKING` | 1,024 for each client | an error |

A step looks at one byte of a pattern.

## Different

These commands do not do all that they do in Redis 7.4. `tests/redis/differences.txt` has the details of replies.
With many shards, [more differences](shards.md#what-changes-for-programs) apply.

| command | difference |
|---|---|
| `KEYS`, `SCAN`, `RANDOMKEY` | inside `MULTI` and scripts only if one shard has the whole database |
| `CLIENT TRACKING`, `CLIENT REPLY` | not allowed inside `MULTI` |
| `EVAL`, `EVALSHA`, `FCALL` | run on every node, so their time is limited; [scripts.md](scripts.md) |
| `PUBLISH`, `SPUBLISH` | inside a script, [may count 1](scripts.md#every-node-runs-the-script) instead of the exact number |
| `INCRBYFLOAT`, `HINCRBYFLOAT` | add decimals exactly, up to the largest double; Redis rounds as its processor does |
| `BGSAVE`, `LASTSAVE` | `BGSAVE` writes a copy of all keys for Redis to `dump.rdb`; the node never reads it, because all data is on disk already |
| `WAIT`, `WAITAOF` | [return when all voters have the writes](guide.md#wait), even if the client has asked for more; in a script, it counts 0 |
| `INFO` | has all fields of Redis, but those that Seshat does not count, such as forks, [never change](../include/seshat/server/commands/info_constants.hpp) |
| `CONFIG SET` | changes the settings that can change while a node runs, until it is restarted; `notify-keyspace-events` [holds for the whole cluster](guide.md#keyspace-notifications); [some settings of Redis](operations.md#settings-of-redis-that-have-no-effect) are accepted, and have no effect |
| `ACL SETUSER`, `ACL DELUSER` | not allowed inside `MULTI`; users belong to the whole cluster, so `ACL SAVE` does nothing; a selector that the user has already is not added again |
| `CLIENT PAUSE` | with `WRITE`, it delays every `EVAL` and `FCALL`, also with the flag `no-writes`, but not `PFCOUNT` or a `PUBLISH` outside of `MULTI` |
| `COMMAND LIST` | shows subcommands only with a filter, and never `HELP` |
| `COMMAND GETKEYS`, `COMMAND GETKEYSANDFLAGS` | give all keys of a command the same flags, name the destination of `ZUNIONSTORE` and the like last, and refuse a script without keys |
| `XADD`, `XTRIM` | with `~`, may keep another number of entries than Redis, but never fewer than asked for |
| `ZRANGE`, `ZRANGEBYLEX` | in a set of more than 128 members, ranges by `BYLEX` need equal scores; Redis promises nothing for other scores |
| `HGETALL`, `HKEYS`, `HVALS` | keep the order in which fields were added only up to 4 kB, and if no field expires |
| `SMEMBERS`, `SINTER`, `SUNION`, `SDIFF` | do not sort a small set of integers, which Redis happens to do |
| `SSCAN`, `HSCAN`, `ZSCAN` | have cursors of up to 15 digits, which Lua's `tostring` would round; in a script, keep the cursor as a string |
| `RESTORE` | checks its payload before it checks that the key is free |
| `CLIENT NO-EVICT` | has no effect: such a client may still be disconnected for `maxmemory-clients` |
| `CLIENT NO-TOUCH` | only for reads outside of `MULTI` and scripts |
| `MONITOR` | shows the commands of a script when it has ended, and at most 64 kB of them |
| `SYNC` | sends a dump of all keys once, and not the writes after it |
| `OBJECT ENCODING` | names the encoding that Redis would choose for a value that was just written |
| `OBJECT FREQ` | is always an error, as in Redis with its default settings |
| `OBJECT IDLETIME` | counts from the first such question to a node, which returns 0; reads on other nodes do not count, writes do; not allowed inside `MULTI` and scripts |

## Missing

`HELP`, which every command with subcommands has, is not listed on this page.

JSON, search, vectors, arrays, Bloom filters and time series are not part of Seshat. Use [SQL](sql.md) for them: `jsonb`, full-text
search and pgvector work. Other commands of Redis 8 and Valkey that this page does not list are missing, too.

| commands of Redis 7.4 | why |
|---|---|
| `SAVE`, `BGREWRITEAOF` | every write is on disk when it is acknowledged; use `seshat backup` for copies |
| `REPLICAOF`, `SLAVEOF`, `FAILOVER`, `RESTORE-ASKING` | nodes replicate by Raft; use `seshat join`, `seshat leave` and `seshat transfer-leader` |
| `CLUSTER ADDSLOTS`, `CLUSTER ADDSLOTSRANGE`, `CLUSTER BUMPEPOCH`, `CLUSTER DELSLOTS`, `CLUSTER DELSLOTSRANGE`, `CLUSTER FAILOVER`, `CLUSTER FLUSHSLOTS`, `CLUSTER FORGET`, `CLUSTER MEET`, `CLUSTER REPLICATE`, `CLUSTER RESET`, `CLUSTER SAVECONFIG`, `CLUSTER SET-CONFIG-EPOCH`, `CLUSTER SETSLOT` | `seshat reshard` moves [slots](shards.md), and [members](membership.md) change with the commands above |
| `MIGRATE` | use `DUMP` and `RESTORE`, or [`seshat import`](moving.md) |
| `MODULE LOAD`, `MODULE LOADEX`, `MODULE UNLOAD` | there are no modules |
| `MEMORY DOCTOR`, `MEMORY MALLOC-STATS`, `MEMORY PURGE`, `MEMORY STATS`, `LATENCY GRAPH` | use `INFO memory`, `LATENCY HISTOGRAM` and [metrics](monitoring.md) |
| `DEBUG`, `SCRIPT DEBUG`, `PFSELFTEST`, `LOLWUT` | of use only to the developers of Redis |
)";

inline std::string commands_page() {
  std::map<std::string, std::vector<const Command*>> groups;
  std::size_t count = 0;
  const auto add = [&](const Command& command) {
    groups[std::string(command.group)].push_back(&command);
    ++count;
  };
  for (const Command& command : all_commands()) {
    if (command.subcommands.empty() || command.arity == -1) add(command);
    for (const Command& subcommand : command.subcommands) add(subcommand);
  }
  std::string page = "# Commands\n\n" + std::to_string(count) + R"( commands, subcommands included.
`COMMAND DOCS NAME` also gives the cost of a command, and the release that introduced it. `tests/unit/server/commands_page.hpp` generates this page.

Options, replies and errors are those of Redis 7.4, with [exceptions](#different). Some commands are
[missing](#missing). Newer commands and options are those of Redis 8; `DELIFEQ` and `CLIENT CAPA` are Valkey's.

| kind | |
|---|---|
| `write` | acknowledged when a majority has it on disk and it is applied |
| `read` | linearizable |
| `scan` | reads all keys, in the background; not allowed inside `MULTI` |
| `local` | answered from what this node knows |
| `cluster` | answered when the cluster has done it |
)";
  for (const auto& [group, commands] : groups) {
    page += "\n## " + group + "\n\n| command | | kind |\n|---|---|---|\n";
    for (const Command* command : commands) {
      page += "| `" + usage_of(*command) + "` | " + std::string(command->summary) + " | " +
              std::string(kind_of(*command)) + " |\n";
    }
    page += notes_on(group);
  }
  page += kKeylessCommands;
  return page;
}

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_UNIT_SERVER_COMMANDS_PAGE_HPP
