// DUMP and RESTORE. The payloads are those of a redis-server 7.0.15; tests/redis exchanges others.
#include "seshat/add_ons/backup/dumps.hpp"

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"
#include "support/words.hpp"

namespace seshat::dumps_test {
namespace {

std::string bytes_of(std::string_view hex) {
  std::string bytes;
  for (std::size_t i = 0; i < hex.size(); i += 2) {
    bytes += static_cast<char>(std::stoi(std::string(hex.substr(i, 2)), nullptr, 16));
  }
  return bytes;
}

// One replica without a log. Replies are given as they are.
class Replica {
 public:
  Replica() { state.cluster_version = ClusterVersion::kNewest; }

  std::string run(const std::vector<std::string_view>& args) {
    const Command* command = kv::find(args);
    REQUIRE(command != nullptr);
    std::string bytes = command->is_write() ? kv::check_write(*command, args, {}) : "";
    if (!bytes.empty()) return bytes;
    fuzz::DirectBatch batch(map_);
    Keyspace keys(batch, state, Index{++index_}, scratch_);
    REQUIRE(kv::apply_command({keys, args, 65'536, bytes}));
    REQUIRE_FALSE(keys.failed());
    return bytes;
  }
  std::string run(std::string_view line) { return run(tests::split(line)); }
  std::string dump(std::string_view key) {
    const std::string reply = run({"DUMP", key});
    const std::size_t begin = reply.find('\n') + 1;
    return reply.substr(begin, reply.size() - begin - 2);
  }

  AppliedState state;

 private:
  tests::MemoryMap map_;
  Keyspace::ScratchBuffers scratch_;
  std::uint64_t index_ = 0;
};

struct Payload {
  std::string_view hex;
  std::string_view read;
  std::string_view reply;
};

const std::vector<Payload> kPayloads = {
    {"000568656c6c6f0a006372df766534200a", "GET k", "$5\r\nhello\r\n"},
    {"00c139300a009d94ea2793fc08b9", "GET k", "$5\r\n12345\r\n"},
    {"00c30a3c02616261e02e010161620a00bb16d3ebae6fc574", "STRLEN k", ":60\r\n"},
    {"120102c32d406d1b6d00000008008161020101dffb02c12c02f270110104f400f2052a01201a0309e04678e03c000"
     "4"
     "48816202ff0a00b2e110b5e62a4e12",
     "LRANGE k 0 5",
     "*6\r\n$1\r\na\r\n$1\r\n1\r\n$2\r\n-5\r\n$3\r\n300\r\n$5\r\n70000\r\n$10\r\n5000000000\r\n"},
    {"0b140400000003000000feffffff01000000701101000a0030527df8cc311f3b",
     "SMISMEMBER k -2 1 70000 2", "*4\r\n:1\r\n:1\r\n:1\r\n:0\r\n"},
    {"0202016201610a0075d99d835ef85f65", "SMISMEMBER k a b", "*2\r\n:1\r\n:1\r\n"},
    {"1012120000000400816602817602816e021101ff0a00a180dda23510453b", "HMGET k f n",
     "*2\r\n$1\r\nv\r\n$2\r\n17\r\n"},
    {"04010166c3094041017676e034000176760a003d71be523786cf45", "HSTRLEN k f", ":65\r\n"},
    {"111c1c0000000600816102010181620283322e350481630283696e6604ff0a006b1ddedce8e2c399",
     "ZRANGE k 0 -1", "*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n"},
    {"0501c3094041016d6de03400016d6d000000000000f8bf0a00f6a4626bc35187f2", "ZCOUNT k -1.5 -1.5",
     ":1\r\n"},
    // A stream with consumer groups, from which an entry was deleted
    {"13011000000000000000050000000000000001c34045404b074b0000001d00030140000781660200010201002001"
     "058176020401032008030101c12c200a401703dfff02024023201b06816702dffb0208202c000340162011020401"
     "ff03080005010502040201670800040300000000000000050000000000000001b8391499a2010000010000000000"
     "0000070000000000000000b8391499a20100000100000000000000080000000000000000b9391499a20100000102"
     "03616e6eb8391499a201000002000000000000000500000000000000010000000000000007000000000000000003"
     "626f62b9391499a201000001000000000000000800000000000000000168080081ffffffffffffffff00000a00cc"
     "1c746bd0899ff6",
     "XPENDING k g",
     "*4\r\n:3\r\n$3\r\n5-1\r\n$3\r\n8-0\r\n*2\r\n*2\r\n$3\r\nann\r\n$1\r\n2\r\n*2\r\n$"
     "3\r\nbob\r\n$1\r\n1\r\n"},
    {"130110000000000000000100000000000000011d1d0000000a0001010001010181660200010201000100018176020"
     "401"
     "ff0101010101000001000a00ff55ab626ac035db",
     "XRANGE k - +", "*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n"},
};

}  // namespace

TEST_CASE("RESTORE accepts what Redis dumps, in each of its encodings", "[dump]") {
  for (const Payload& payload : kPayloads) {
    INFO(payload.hex);
    Replica r;
    CHECK(r.run({"RESTORE", "k", "0", bytes_of(payload.hex)}) == "+OK\r\n");
    CHECK(r.run(payload.read) == payload.reply);
    CHECK(r.state.key_count == 1);
  }
}

TEST_CASE("a value is the same after DUMP and RESTORE, also a large one", "[dump]") {
  for (const Payload& payload : kPayloads) {
    Replica r;
    REQUIRE(r.run({"RESTORE", "k", "0", bytes_of(payload.hex)}) == "+OK\r\n");
    const std::string dumped = r.dump("k");
    CHECK(r.run({"RESTORE", "copy", "0", dumped}) == "+OK\r\n");
    CHECK(r.dump("copy") == dumped);
  }
  Replica r;
  for (int i = 0; i < 2000; ++i) {
    const std::string member = "member" + std::to_string(i);
    (void)r.run({"ZADD", "z", std::to_string(i % 7), member});
  }
  const std::string dumped = r.dump("z");
  CHECK(r.run({"RESTORE", "copy", "0", dumped}) == "+OK\r\n");
  CHECK(r.dump("copy") == dumped);
  CHECK(r.run("ZRANK copy member6") == r.run("ZRANK z member6"));
}

TEST_CASE("a stream with large entries can be restored", "[dump]") {
  Replica r;
  const std::string value(50'000, 'v');
  for (int i = 0; i < 30; ++i) (void)r.run({"XADD", "s", "*", "field", value});
  const std::string dumped = r.dump("s");
  REQUIRE(dumped.size() > 30 * value.size());
  CHECK(r.run({"RESTORE", "copy", "0", dumped}) == "+OK\r\n");
  CHECK(r.run("XLEN copy") == ":30\r\n");
}

TEST_CASE("RESTORE refuses a payload that becomes huge when it is decompressed", "[dump][long]") {
  std::string compressed{'\0', 'x'};  // "x", and then copies of 264 bytes
  for (int i = 0; i < 227; ++i) compressed += {'\xe0', '\xff', '\0'};
  std::string element(1, '\xc3');
  backup::append_rdb_length(compressed.size(), element);
  backup::append_rdb_length(1 + 227 * 264, element);
  element += compressed;
  for (const std::uint64_t count : {2U, 1400U}) {
    std::string payload(1, '\1');  // a list
    backup::append_rdb_length(count, payload);
    for (std::uint64_t i = 0; i < count; ++i) payload += element;
    dump_payloads::append_footer(payload);
    Replica r;
    const std::string reply = r.run({"RESTORE", "k", "0", payload});
    CHECK(reply == (count == 2 ? "+OK\r\n" : "-ERR Bad data format\r\n"));
  }
}

TEST_CASE("entries that share a long name need little memory until there are too many", "[dump]") {
  for (const std::uint64_t entries : {3U, 2000U}) {
    backup::ListpackBuilder node;
    for (const std::uint64_t number : {entries, std::uint64_t{0}, std::uint64_t{1}}) {
      node.add_integer(static_cast<std::int64_t>(number));
    }
    node.add_string(std::string(60'000, 'f'));
    node.add_integer(0);
    for (std::uint64_t i = 1; i <= entries; ++i) {
      node.add_integer(2);  // the same fields
      node.add_integer(static_cast<std::int64_t>(i));
      node.add_integer(0);
      node.add_string("v");
      node.add_integer(4);
    }
    std::string payload(1, static_cast<char>(backup::kRdbTypeStreamRedis5));
    backup::append_rdb_length(1, payload);
    backup::append_rdb_string(std::string(16, '\0'), payload);
    backup::append_rdb_string(node.serialize(), payload);
    backup::append_rdb_length(entries, payload);
    backup::append_rdb_length(entries, payload);  // the last id
    backup::append_rdb_length(0, payload);
    backup::append_rdb_length(0, payload);  // groups
    dump_payloads::append_footer(payload);
    Replica r;
    const std::string reply = r.run({"RESTORE", "k", "0", payload});
    CHECK(reply == (entries == 3 ? "+OK\r\n" : "-ERR Bad data format\r\n"));
  }
}

TEST_CASE("RESTORE refuses a payload that is damaged anywhere", "[dump]") {
  Replica r;
  for (const Payload& payload : kPayloads) {
    const std::string bytes = bytes_of(payload.hex);
    for (std::size_t i = 0; i < bytes.size(); ++i) {
      std::string changed = bytes;
      changed[i] = static_cast<char>(changed[i] ^ 0x10);
      CHECK(r.run({"RESTORE", "k", "0", changed}).starts_with("-ERR"));
      CHECK(r.run({"RESTORE", "k", "0", bytes.substr(0, i)}).starts_with("-ERR"));
      // With a right checksum, nothing may go wrong, whatever the value says.
      std::string forged = changed.substr(0, bytes.size() - dump_payloads::kFooterBytes);
      dump_payloads::append_footer(forged);
      (void)r.run({"RESTORE", "forged", "0", forged, "REPLACE"});
    }
  }
  CHECK(r.run("EXISTS k") == ":0\r\n");
}

TEST_CASE("RESTORE replaces a key only if asked, and sets when it expires", "[dump]") {
  Replica r;
  r.state.time_ms = 1000;
  const std::string payload = bytes_of(kPayloads[0].hex);
  CHECK(r.run({"RESTORE", "k", "500", payload}) == "+OK\r\n");
  CHECK(r.run("PEXPIRETIME k") == ":1500\r\n");
  CHECK(r.run({"RESTORE", "k", "0", payload}) == "-BUSYKEY Target key name already exists.\r\n");
  CHECK(r.run({"RESTORE", "k", "7000", payload, "REPLACE", "ABSTTL"}) == "+OK\r\n");
  CHECK(r.run("PEXPIRETIME k") == ":7000\r\n");
  CHECK(r.run({"RESTORE", "k", "900", payload, "REPLACE", "ABSTTL"}) == "+OK\r\n");
  CHECK(r.run("EXISTS k") == ":0\r\n");
  CHECK(r.run({"RESTORE", "k", "-1", payload}) == "-ERR Invalid TTL value, must be >= 0\r\n");
  CHECK(r.run({"RESTORE", "k", "0", payload, "NOSUCH"}) == "-ERR syntax error\r\n");
  CHECK(r.run({"RESTORE", "k", "0", "x"}) == "-ERR DUMP payload version or checksum are wrong\r\n");
  CHECK(r.run("DUMP nothing") == "_\r\n");
}

}  // namespace seshat::dumps_test
