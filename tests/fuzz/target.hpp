// The fuzz targets: a function for each parser of bytes from outside.
//
//   make fuzz        libFuzzer invents the bytes (driver/main.cpp, scripts/fuzz)
//   make unit-test   every file of seeds/<target> and found/<target> (fuzz_test.cpp)
//
// found/ has the inputs that once broke something, made as small as possible.
#ifndef SESHAT_TESTS_FUZZ_TARGET_HPP
#define SESHAT_TESTS_FUZZ_TARGET_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <random>
#include <stdexcept>
#include <string_view>
#include <vector>

namespace seshat::fuzz {

// Each takes any bytes. A claim that does not hold is a Broken; nothing else may be thrown either.
void acl(std::string_view input);
void backup_file(std::string_view input);
void commands(std::string_view input);
void glob(std::string_view input);
void hyperloglog(std::string_view input);
void mark(std::string_view input);
void postgres_protocol(std::string_view input);
void records(std::string_view input);
void resp(std::string_view input);
void restore(std::string_view input);
void script(std::string_view input);
void service_log(std::string_view input);
void service_packets(std::string_view input);
void toml(std::string_view input);

struct Target {
  std::string_view name;
  void (*run)(std::string_view input);
};

inline constexpr std::array kTargets = {
    Target{"acl", &acl},
    Target{"backup", &backup_file},
    Target{"commands", &commands},
    Target{"glob", &glob},
    Target{"hyperloglog", &hyperloglog},
    Target{"mark", &mark},
    Target{"pgwire", &postgres_protocol},
    Target{"records", &records},
    Target{"resp", &resp},
    Target{"restore", &restore},
    Target{"script", &script},
    Target{"service-log", &service_log},
    Target{"service-packets", &service_packets},
    Target{"toml", &toml},
};

struct Broken : std::logic_error {
  using std::logic_error::logic_error;
};

// libFuzzer does not catch the exception, so the stack trace of the crash begins here.
inline void check(bool holds, const char* what) {
  if (!holds) throw Broken(what);
}

// Chance that follows from the input alone: the same input gives the same run.
class Chance {
 public:
  explicit Chance(std::string_view input) {
    std::uint64_t seed = 0xcbf29ce484222325;
    for (const char c : input) seed = (seed ^ static_cast<unsigned char>(c)) * 0x100000001b3;
    engine_.seed(seed);
  }
  // 0 .. bound - 1
  [[nodiscard]] std::size_t below(std::size_t bound) { return engine_() % bound; }
  [[nodiscard]] bool one_in(std::size_t times) { return below(times) == 0; }

 private:
  std::mt19937_64 engine_;
};

// As a network cuts them: pieces of 1 to `longest` bytes.
inline std::vector<std::string_view> cut(std::string_view bytes, std::size_t longest,
                                         Chance& chance) {
  std::vector<std::string_view> pieces;
  while (!bytes.empty()) {
    const std::size_t size = std::min(bytes.size(), 1 + chance.below(longest));
    pieces.push_back(bytes.substr(0, size));
    bytes.remove_prefix(size);
  }
  return pieces;
}

// A copy of the bytes in its own heap block of exactly this size. So AddressSanitizer reports every
// read past their end, or after they were freed.
class Exact {
 public:
  explicit Exact(std::string_view bytes) : bytes_(bytes.begin(), bytes.end()) {}
  [[nodiscard]] std::string_view view() const { return {bytes_.data(), bytes_.size()}; }

 private:
  std::vector<char> bytes_;
};

}  // namespace seshat::fuzz

#endif  // SESHAT_TESTS_FUZZ_TARGET_HPP
