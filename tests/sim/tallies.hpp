// Numbers, bits, HyperLogLogs, positions and users, which clients change with single commands:
//
//   numbers    BITFIELD, FCALL   each request gets the next number
//   bits       SETBIT            exactly one request finds a bit unset
//   visitors   PFADD             the estimate is close to the number of elements
//   places     GEOADD            a place keeps its position
//   leases     HSETEX, HPERSIST  a field that has expired never returns; one that was kept stays
//   users      ACL SETUSER       only compared between the replicas
//
// Clients also replace the library of functions. Each call of a function must begin with the
// variables as they were after the library was loaded. If a call kept its changes, numbers would be
// skipped.
#ifndef SESHAT_TESTS_SIM_TALLIES_HPP
#define SESHAT_TESTS_SIM_TALLIES_HPP

#include <algorithm>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/script/availability.hpp"
#include "seshat/resp.hpp"
#include "sim/question.hpp"
#include "sim/queues.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class Tallies {
 public:
  [[nodiscard]] Question draw(Random& random);
  void check(const Ask& ask) const;

 private:
  static constexpr std::uint64_t kBits = 200;
  static constexpr std::uint64_t kBitDistance = 100'000 / kBits;  // so that the string gets pages

  struct Position {
    double longitude;
    double latitude;
  };

  [[nodiscard]] Question draw_library();
  [[nodiscard]] Question draw_number(Random& random);
  [[nodiscard]] Question draw_bit(Random& random);
  [[nodiscard]] Question draw_visitor();
  [[nodiscard]] Question draw_place(Random& random);
  [[nodiscard]] static Question draw_user(Random& random);
  [[nodiscard]] Question draw_lease(Random& random);
  void check_numbers(const Ask& ask) const;
  void check_bits(const Ask& ask) const;
  void check_places(const Ask& ask) const;

  bool has_library_ = false;
  std::uint64_t libraries_ = 0;
  std::set<std::int64_t> numbers_;
  std::uint64_t perhaps_numbers_ = 0;  // requests without an answer
  std::set<std::uint64_t> bits_;       // that a client has found unset, and set
  std::set<std::uint64_t> perhaps_bits_;
  std::uint64_t visitors_ = 0;  // PFADD was acknowledged
  std::uint64_t perhaps_visitors_ = 0;
  std::map<std::string, Position> places_;
  enum class Lease : std::uint8_t { kGiven, kKept, kExpired };
  std::map<std::string, Lease> leases_;
  std::string expired_last_;
  void check_leases(const std::map<std::string, Lease>& known, const resp::Value& fields) const;
  std::uint64_t names_ = 0;  // given to visitors and places
};

// ---- What clients ask for -------------------------------------------------------------------------

inline Question Tallies::draw(Random& random) {
  const std::uint64_t dice = random.below(100);
  if (script::kIsLuaAvailable && (!has_library_ || dice < 5)) return draw_library();
  if (dice < 30) return draw_number(random);
  if (dice < 40) return draw_bit(random);
  if (dice < 70) return draw_lease(random);
  if (dice < 75) return draw_visitor();
  if (dice < 90) return draw_place(random);
  return draw_user(random);
}

// Each library has a text of its own, so that nodes compile it again.
inline Question Tallies::draw_library() {
  const std::string code =
      "#!lua name=tallies\n"
      "local calls = 0\n"
      "redis.register_function('next_number', function(keys)\n"
      "  calls = calls + 1\n"
      "  return redis.call('BITFIELD', keys[1], 'INCRBY', 'u32', '#1', calls)\n"
      "end)\n"
      "-- " +
      std::to_string(++libraries_);
  return {{"FUNCTION", "LOAD", "REPLACE", code}, [this](const resp::Value* reply) {
            if (reply == nullptr) return;
            must(reply->text == "tallies", "reply", "to FUNCTION LOAD: " + reply->text);
            has_library_ = true;
          }};
}

inline Question Tallies::draw_number(Random& random) {
  std::vector<std::string> words = {"BITFIELD", "numbers", "INCRBY", "u32", "#1", "1"};
  if (has_library_ && random.chance(500)) words = {"FCALL", "next_number", "1", "numbers"};
  return {words, [this](const resp::Value* reply) {
            if (reply == nullptr) return void(++perhaps_numbers_);
            must(reply->elements.size() == 1, "reply", "to a request for a number: " + reply->text);
            const std::int64_t number = reply->elements[0].integer;
            must(numbers_.insert(number).second, "given twice", std::to_string(number));
          }};
}

inline Question Tallies::draw_bit(Random& random) {
  const std::uint64_t bit = random.below(kBits) * kBitDistance;
  return {{"SETBIT", "bits", std::to_string(bit), "1"}, [this, bit](const resp::Value* reply) {
            if (reply == nullptr) return void(perhaps_bits_.insert(bit));
            must(reply->kind == resp::Kind::kInteger, "reply", "to SETBIT: " + reply->text);
            if (reply->integer == 1) return;  // another request has set it
            must(bits_.insert(bit).second, "set twice", "bit " + std::to_string(bit));
          }};
}

inline Question Tallies::draw_visitor() {
  const std::string visitor = "v" + std::to_string(++names_);
  return {{"PFADD", "visitors", visitor, visitor + "b"}, [this](const resp::Value* reply) {
            if (reply == nullptr) return void(++perhaps_visitors_);
            must(reply->kind == resp::Kind::kInteger, "reply", "to PFADD: " + reply->text);
            ++visitors_;
          }};
}

inline Question Tallies::draw_place(Random& random) {
  const std::string place = "p" + std::to_string(++names_);
  const auto degrees = [&](std::uint64_t most) {
    return static_cast<double>(random.below(2'000'000 * most)) / 1e6 - static_cast<double>(most);
  };
  const Position position{degrees(179), degrees(85)};
  return {{"GEOADD", "places", std::to_string(position.longitude),
           std::to_string(position.latitude), place},
          [this, place, position](const resp::Value* reply) {
            if (reply == nullptr) return;
            must(reply->integer == 1, "reply", "to GEOADD: " + reply->text);
            places_.emplace(place, position);
          }};
}

inline Question Tallies::draw_lease(Random& random) {
  auto given = std::ranges::find(leases_, Lease::kGiven, &decltype(leases_)::value_type::second);
  if (given == leases_.end() || random.chance(300)) {
    const std::string name = "l" + std::to_string(++names_);
    return {{"HSETEX", "leases", "PX", std::to_string(random.between(1, 3000)), "FIELDS", "1", name,
             "x"},
            [this, name](const resp::Value* reply) {
              if (reply == nullptr) return;
              must(reply->integer == 1, "reply", "to HSETEX: " + reply->text);
              leases_[name] = Lease::kGiven;
            }};
  }
  if (random.chance(400)) {
    if (random.chance(500) && !expired_last_.empty()) given = leases_.find(expired_last_);
    return {{"HPERSIST", "leases", "FIELDS", "1", given->first}, [given](const resp::Value* reply) {
              if (reply == nullptr) return;
              must(reply->elements.size() == 1, "reply", "to HPERSIST: " + reply->text);
              const Lease now = reply->elements[0].integer == -2 ? Lease::kExpired : Lease::kKept;
              must(given->second == Lease::kGiven || given->second == now, "field expiry",
                   given->first);
              given->second = now;
            }};
  }
  return {{"HKEYS", "leases"}, [this, known = leases_](const resp::Value* reply) {
            if (reply == nullptr) return;
            check_leases(known, *reply);
            for (const auto& [name, lease] : known) {
              if (std::ranges::count(reply->elements, name, &resp::Value::text) != 0) continue;
              if (lease == Lease::kGiven) expired_last_ = name;
              must(std::exchange(leases_[name], Lease::kExpired) != Lease::kKept, "field expiry",
                   name + " was lost");
            }
          }};
}

// `known`: before the request was sent.
inline void Tallies::check_leases(const std::map<std::string, Lease>& known,
                                  const resp::Value& fields) const {
  must(fields.kind == resp::Kind::kArray, "reply", "to HKEYS: " + fields.text);
  for (const auto& [name, lease] : known) {
    const bool is_there = std::ranges::count(fields.elements, name, &resp::Value::text) != 0;
    must(lease != (is_there ? Lease::kExpired : Lease::kKept), "field expiry",
         name + (is_there ? " has returned" : " was lost"));
  }
}

inline Question Tallies::draw_user(Random& random) {
  const std::string user = "u" + std::to_string(random.below(3));
  const auto heard = [](const resp::Value* reply) {
    const bool is_done = reply == nullptr || reply->kind != resp::Kind::kError;
    must(is_done, "reply", [&] { return "to a change of users: " + reply->text; });
  };
  if (random.chance(200)) return {{"ACL", "DELUSER", user}, heard};
  static const std::vector<std::string> kRules = {"on",      "off",       ">secret", "nopass",
                                                  "~k*",     "resetkeys", "+get",    "-get",
                                                  "+@write", "-@write",   "&news",   "reset"};
  std::vector<std::string> words = {"ACL", "SETUSER", user};
  for (std::uint64_t i = random.between(1, 3); i > 0; --i) {
    words.push_back(kRules[random.below(kRules.size())]);
  }
  return {words, heard};
}

// ---- The end --------------------------------------------------------------------------------------

inline void Tallies::check(const Ask& ask) const {
  check_numbers(ask);
  check_bits(ask);
  check_places(ask);
  check_leases(leases_, ask({"HKEYS", "leases"}));
  const std::int64_t visitors = ask({"PFCOUNT", "visitors"}).integer;
  // The standard error is 0.8 %. Each request adds two elements.
  const double least = 0.9 * 2 * static_cast<double>(visitors_) - 2;
  const double most = 1.1 * 2 * static_cast<double>(visitors_ + perhaps_visitors_) + 2;
  const bool is_close =
      static_cast<double>(visitors) > least && static_cast<double>(visitors) < most;
  must(is_close, "wrong count", [&] {
    return "of " + std::to_string(2 * visitors_) + " visitors: " + std::to_string(visitors);
  });
}

inline void Tallies::check_numbers(const Ask& ask) const {
  const std::int64_t last = ask({"BITFIELD_RO", "numbers", "GET", "u32", "#1"}).elements[0].integer;
  const auto given = static_cast<std::int64_t>(numbers_.size());
  const bool is_right = last >= given &&
                        last <= given + static_cast<std::int64_t>(perhaps_numbers_) &&
                        (numbers_.empty() || (*numbers_.begin() > 0 && *numbers_.rbegin() <= last));
  must(is_right, "wrong count", [&] {
    return std::to_string(given) + " numbers were given, and perhaps " +
           std::to_string(perhaps_numbers_) + " more, but the last one is " + std::to_string(last);
  });
}

inline void Tallies::check_bits(const Ask& ask) const {
  const std::string bytes = ask({"GET", "bits"}).text;
  std::int64_t count = 0;
  for (std::uint64_t bit = 0; bit < kBits * kBitDistance; bit += kBitDistance) {
    const std::size_t byte = bit / 8;
    const bool is_set = byte < bytes.size() &&
                        ((static_cast<unsigned char>(bytes[byte]) >> (7 - bit % 8)) & 1) != 0;
    count += is_set ? 1 : 0;
    must(is_set || !bits_.contains(bit), "lost a bit", std::to_string(bit));
    must(!is_set || bits_.contains(bit) || perhaps_bits_.contains(bit), "set by nobody",
         "bit " + std::to_string(bit));
  }
  must(ask({"BITCOUNT", "bits"}).integer == count, "wrong count", "of bits");
}

inline void Tallies::check_places(const Ask& ask) const {
  constexpr double kPrecision = 1e-5;  // in degrees
  if (places_.empty()) return;
  std::vector<std::string> words = {"GEOPOS", "places"};
  for (const auto& [place, position] : places_) words.push_back(place);
  const std::vector<resp::Value> found = ask(words).elements;
  std::size_t next = 0;
  for (const auto& [place, position] : places_) {
    const std::vector<resp::Value>& numbers = found.at(next++).elements;
    must(numbers.size() == 2, "lost a place", place);
    const bool is_there = std::abs(std::stod(numbers[0].text) - position.longitude) < kPrecision &&
                          std::abs(std::stod(numbers[1].text) - position.latitude) < kPrecision;
    must(is_there, "a place has moved", place);
  }
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_TALLIES_HPP
