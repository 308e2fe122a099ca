// geohash.hpp and commands/geo.hpp: examples of Redis' documentation, and corner cases. The numbers
// are those of a redis-server 7.0.15; tests/redis compares random commands with one.
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"
#include "support/words.hpp"

namespace seshat::geo_commands_test {
namespace {

using resp::Protocol;

struct Sicily : tests::CommandReplica {
  Sicily() {
    run("GEOADD s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania");
    run("GEOADD s 12.758489 38.788135 edge1 17.241510 38.788135 edge2");
  }
};

}  // namespace

TEST_CASE("places have the scores, geohashes and distances of Redis", "[geo][commands]") {
  Sicily r;
  CHECK(r.run("ZSCORE s Palermo") == "$16 3479099956230698");
  CHECK(r.run("GEOHASH s Palermo none") == "*2 $11 sqc8b49rny0 $-1");
  CHECK(r.run("GEODIST s Palermo Catania") == "$11 166274.1516");
  CHECK(r.run("GEODIST s Palermo Catania KM") == "$8 166.2742");
  CHECK(r.run("GEODIST s Palermo none") == "$-1");
  CHECK(r.run("GEOPOS s Palermo none") ==
        "*2 *2 $20 13.36138933897018433 $20 38.11555639549629859 *-1");
  CHECK(r.run("GEOPOS s Palermo", Protocol::kResp3) ==
        "*1 *2 ,13.36138933897018433 ,38.11555639549629859");
}

TEST_CASE("GEOADD takes the options of ZADD that fit, and checks places", "[geo][commands]") {
  Sicily r;
  CHECK(r.run("GEOADD s NX 1 1 Palermo 2 2 new") == ":1");
  CHECK(r.run("GEOADD s XX CH 1 1 Palermo 3 3 other") == ":1");
  CHECK(r.run("GEOADD s NX XX 1 1 a") == "-ERR syntax error");
  CHECK(r.run("GEOADD s 1 86 a") == "-ERR invalid longitude,latitude pair 1.000000,86.000000");
  CHECK(r.run("GEOADD s 180 85.05112878 corner") == ":1");
  CHECK(r.run("GEOPOS s corner") == "*1 *2 $3 180 $19 85.0511287799999991");
}

TEST_CASE("a search finds what is in a circle or a box", "[geo][commands]") {
  Sicily r;
  CHECK(r.run("GEOSEARCH s FROMLONLAT 15 37 BYRADIUS 200 km ASC") == "*2 $7 Catania $7 Palermo");
  CHECK(r.run("GEOSEARCH s FROMLONLAT 15 37 BYBOX 400 400 km DESC COUNT 3") ==
        "*3 $5 edge1 $5 edge2 $7 Palermo");
  CHECK(r.run("GEOSEARCH s FROMMEMBER Palermo BYRADIUS 0 m WITHDIST WITHHASH") ==
        "*1 *3 $7 Palermo $6 0.0000 :3479099956230698");
  CHECK(r.run("GEOSEARCH s FROMMEMBER none BYRADIUS 1 m") ==
        "-ERR could not decode requested zset member");
  CHECK(r.run("GEOSEARCH s BYRADIUS 1 m ASC COUNT 1") ==
        "-ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for GEOSEARCH");
  CHECK(r.run("GEOSEARCH s FROMLONLAT 15 37 BYRADIUS 30000 km COUNT 1 ANY") != "*0");
}

TEST_CASE("a search around the whole earth finds each place once", "[geo][commands]") {
  tests::CommandReplica r;
  // As in Redis, a place at exactly 180 degrees is in no cell, but one at -180 is.
  for (int longitude = -180; longitude < 180; longitude += 30) {
    for (int latitude = -80; latitude <= 80; latitude += 20) {
      const std::string member = std::to_string(longitude) + ":" + std::to_string(latitude);
      r.run("GEOADD s " + std::to_string(longitude) + " " + std::to_string(latitude) + " " +
            member);
    }
  }
  CHECK(r.run("ZCARD s") == ":108");
  CHECK(r.run("GEOSEARCHSTORE d s FROMLONLAT 0 0 BYRADIUS 21000 km") == ":108");
  CHECK(r.run("GEOSEARCHSTORE d s FROMLONLAT 170 -70 BYRADIUS 21000 km") == ":108");
}

TEST_CASE("results are stored with scores or with distances", "[geo][commands]") {
  Sicily r;
  CHECK(r.run("GEOSEARCHSTORE d s FROMLONLAT 15 37 BYRADIUS 200 km STOREDIST") == ":2");
  CHECK(r.run("ZRANGE d 0 -1 WITHSCORES") ==
        "*4 $7 Catania $16 56.4412578701582 $7 Palermo $18 190.44242984775784");
  CHECK(r.run("GEORADIUS s 15 37 200 km STORE d") == ":2");
  CHECK(r.run("ZSCORE d Palermo") == "$16 3479099956230698");
  CHECK(r.run("GEORADIUSBYMEMBER s Palermo 1 km STOREDIST d") == ":1");
  CHECK(r.run("GEORADIUS none 15 37 200 km STORE d") == ":0");
  CHECK(r.run("EXISTS d") == ":0");
  CHECK(r.run("GEORADIUS s 15 37 200 km WITHDIST STORE d") ==
        "-ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD "
        "options");
}

TEST_CASE("coordinates in the reply of a log entry keep all decimals", "[geo][commands]") {
  Sicily r;
  CHECK(r.run("GEORADIUS s 13.361389 38.115556 1 km WITHCOORD") ==
        "*1 *2 $7 Palermo *2 $20 13.36138933897018433 $20 38.11555639549629859");
}

TEST_CASE("a member without a place is a null array in RESP2, also in a log entry", "[geo]") {
  const auto shown = [](std::string_view resp3) {
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp2);
    kv::reply_in_client_protocol(resp3, find_command(kv::commands(), "geopos"), reply);
    return bytes;
  };
  CHECK(shown("*2\r\n_\r\n*2\r\n,1.5\r\n,2\r\n") == "*2\r\n*-1\r\n*2\r\n$3\r\n1.5\r\n$1\r\n2\r\n");
}

TEST_CASE("of many places, COUNT returns the best ones in their order", "[geo][commands]") {
  tests::CommandReplica r;
  constexpr int kPlaces = 5000;
  for (int i = 0; i < kPlaces; i += 100) {
    std::string line = "GEOADD s";
    // 7 and 5000 have no common divisor, so each distance comes once.
    for (int j = i; j < i + 100; ++j) {
      const int place = j * 7 % kPlaces;
      line += " " + std::to_string(place / 1000.0) + " 0 " + std::to_string(place);
    }
    r.run(line);
  }
  CHECK(r.run("GEOSEARCH s FROMLONLAT 0 0 BYRADIUS 1000 km COUNT 3") == "*3 $1 0 $1 1 $1 2");
  CHECK(r.run("GEOSEARCH s FROMLONLAT 0 0 BYRADIUS 1000 km COUNT 2 DESC") == "*2 $4 4999 $4 4998");
  CHECK(r.run("GEOSEARCHSTORE d s FROMLONLAT 0 0 BYRADIUS 1000 km COUNT 4999") == ":4999");
}

TEST_CASE("the argument after STORE is a key", "[geo][commands]") {
  const auto keys = [](std::string_view line) {
    const std::vector<std::string_view> args = tests::split(line);
    std::string found;
    for_each_key(*kv::find(args), args, [&](std::string_view key) { (found += key) += ' '; });
    for (std::size_t i = 1; i < args.size(); ++i) {
      const bool is_found = found.find(std::string(args[i]) + ' ') != found.npos;
      CHECK(is_key_argument(*kv::find(args), i, args) == is_found);
    }
    return found;
  };
  CHECK(keys("GEORADIUS a 1 2 3 km COUNT 5 STORE b") == "a b ");
  CHECK(keys("GEORADIUSBYMEMBER a m 3 km STOREDIST b") == "a b ");
  CHECK(keys("SORT a BY store GET # LIMIT 0 1 STORE b") == "a b ");
  CHECK(keys("SORT a BY store") == "a ");
}

}  // namespace seshat::geo_commands_test
