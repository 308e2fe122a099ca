#include "seshat/add_ons/types/elementary.hpp"

#include <cmath>
#include <cstdint>
#include <random>

#include "support/catch.hpp"

namespace seshat::elementary_test {

namespace own = script::elementary;

// How many doubles there are between two. Infinity: only one of them is a number.
double distance(double a, double b) {
  if (a == b || (std::isnan(a) && std::isnan(b))) return 0;
  if (std::isnan(a) || std::isnan(b)) return INFINITY;
  return std::abs(a - b) / std::abs(std::nextafter(b, INFINITY) - b);
}

struct Pair {
  const char* name;
  double (*own)(double);
  double (*of_library)(double);
  double most;  // arguments are between -most and most
};

TEST_CASE("functions differ from the C library at most in the last digit", "[script]") {
  const auto [name, function, of_library, most] = GENERATE(values<Pair>({
      {"exp", &own::exp, &std::exp, 700},
      {"log", &own::log, &std::log, 1e300},
      {"log10", &own::log10, &std::log10, 1e300},
      {"sin", &own::sin, &std::sin, 1e6},
      {"cos", &own::cos, &std::cos, 1e6},
      {"tan", &own::tan, &std::tan, 1e6},
      {"asin", &own::asin, &std::asin, 1},
      {"acos", &own::acos, &std::acos, 1},
      {"atan", &own::atan, &std::atan, 1e3},
      {"sinh", &own::sinh, &std::sinh, 700},
      {"cosh", &own::cosh, &std::cosh, 700},
      {"tanh", &own::tanh, &std::tanh, 20},
  }));
  INFO(name);
  std::mt19937_64 random(7);
  std::uniform_real_distribution<double> exponent(-12, 0);
  double farthest = 0;
  for (int i = 0; i < 2000; ++i) {
    const double size = most * std::pow(10, exponent(random));
    const double x = random() % 2 == 0 ? size : -size;
    farthest = std::max(farthest, distance(function(x), of_library(x)));
  }
  CHECK(farthest <= 2);  // the library itself may be wrong by one or two
  for (const double x :
       {0.0, -0.0, 1.0, -1.0, 1e-300, 1e308, double{INFINITY}, double{-INFINITY}}) {
    INFO(x);
    if (std::abs(x) < 1e15 || std::isinf(x)) CHECK(distance(function(x), of_library(x)) <= 2);
    if (x == 0) CHECK(std::signbit(function(x)) == std::signbit(of_library(x)));
  }
}

TEST_CASE("atan2 knows all quadrants, zeros and infinities", "[script]") {
  for (const double y :
       {0.0, -0.0, 1.0, -2.0, 1e300, -1e-300, double{INFINITY}, double{-INFINITY}}) {
    for (const double x :
         {0.0, -0.0, 1.0, -2.0, 1e300, -1e-300, double{INFINITY}, double{-INFINITY}}) {
      INFO(y << " " << x);
      CHECK(distance(own::atan2(y, x), std::atan2(y, x)) <= 1);
      CHECK(std::signbit(own::atan2(y, x)) == std::signbit(std::atan2(y, x)));
    }
  }
}

TEST_CASE("pow is exact where the result is, and rounded correctly elsewhere", "[script]") {
  for (int i = -30; i <= 30; ++i) {
    CHECK(own::pow(2, i) == std::ldexp(1, i));
    CHECK(own::pow(i, 2) == i * i);
    CHECK(own::pow(i, 3) == i * i * i);
  }
  CHECK(own::pow(10, 22) == 1e22);
  CHECK(own::pow(4, 0.5) == 2);
  std::mt19937_64 random(7);
  std::uniform_real_distribution<double> bases(0, 50);
  std::uniform_real_distribution<double> exponents(-150, 150);
  for (int i = 0; i < 2000; ++i) {
    const double x = bases(random);
    const double y = exponents(random);
    INFO(x << " ^ " << y);
    const auto wide = std::pow(static_cast<long double>(x), static_cast<long double>(y));
    CHECK(distance(own::pow(x, y), static_cast<double>(wide)) <= 1);
  }
}

TEST_CASE("pow knows zeros, infinities and what is no number", "[script]") {
  const double infinity = INFINITY;
  for (const double x :
       {0.0, -0.0, 0.5, -0.5, 1.0, -1.0, 2.0, -2.0, 1e300, infinity, -infinity, double{NAN}}) {
    for (const double y : {0.0, -0.0, 0.5, 1.0, -1.0, 2.0, -2.0, 3.0, -3.0, 1e15, -1e300, infinity,
                           -infinity, double{NAN}}) {
      INFO(x << " ^ " << y);
      const auto wide = std::pow(static_cast<long double>(x), static_cast<long double>(y));
      const auto expected = static_cast<double>(wide);
      CHECK(distance(own::pow(x, y), expected) <= 1);
      if (!std::isnan(expected)) CHECK(std::signbit(own::pow(x, y)) == std::signbit(expected));
    }
  }
}

}  // namespace seshat::elementary_test
