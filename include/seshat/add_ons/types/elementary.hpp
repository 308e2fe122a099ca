// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/elementary.hpp - exp, log, sin and others, with the same result on every machine.
//
// Replicas must compute identical results, but the C library's results differ in the last digit
// between versions and processors. The functions here compute with pairs of doubles (about 31
// digits) and round once at the end. They use only +, -, *, /, sqrt and fma, whose results are
// fixed by IEEE 754.
//
// sin, cos and asin take about 0.3 us, the others a few microseconds. For angles above 10^15, the
// results of sin, cos and tan lose accuracy but remain the same on every machine.
//
// Needs:   a compiler that does not contract a * b + c by itself (-ffp-contract=off).
// Threads: none inside.
// Copy:    this file alone; it needs only the standard library.
#ifndef SESHAT_ADD_ONS_TYPES_ELEMENTARY_HPP
#define SESHAT_ADD_ONS_TYPES_ELEMENTARY_HPP

#include <algorithm>
#include <array>
#include <cmath>
#include <cstddef>
#include <limits>

namespace seshat::script::elementary {

// A number with about 31 digits, stored as the sum of two doubles. `low` is at most half a unit in
// the last place of `high`.
struct DoubleDouble {
  double high = 0;
  double low = 0;
  [[nodiscard]] double to_double() const { return high + low; }
};

// Returns a + b as the rounded sum and its rounding error (Knuth's TwoSum).
inline DoubleDouble two_sum(double a, double b) {
  const double sum = a + b;
  const double b_part_of_sum = sum - a;
  return {sum, (a - (sum - b_part_of_sum)) + (b - b_part_of_sum)};
}
// Returns high + low as a pair: the rounded sum and its rounding error.
inline DoubleDouble fast_two_sum(double high, double low) {
  const double sum = high + low;
  return {sum, low - (sum - high)};
}
inline DoubleDouble operator-(DoubleDouble a) { return {-a.high, -a.low}; }
inline DoubleDouble operator+(DoubleDouble a, DoubleDouble b) {
  const DoubleDouble sum = two_sum(a.high, b.high);
  const DoubleDouble low_sum = two_sum(a.low, b.low);
  const DoubleDouble partial_sum = fast_two_sum(sum.high, sum.low + low_sum.high);
  return fast_two_sum(partial_sum.high, partial_sum.low + low_sum.low);
}
inline DoubleDouble operator-(DoubleDouble a, DoubleDouble b) { return a + -b; }
inline DoubleDouble operator*(DoubleDouble a, DoubleDouble b) {
  const double product = a.high * b.high;
  const double product_error = std::fma(a.high, b.high, -product);
  return fast_two_sum(product, std::fma(a.high, b.low, std::fma(a.low, b.high, product_error)));
}
inline DoubleDouble operator/(DoubleDouble a, DoubleDouble b) {
  const DoubleDouble first_quotient{a.high / b.high, 0};
  DoubleDouble remainder = a - first_quotient * b;
  const DoubleDouble second_quotient{remainder.high / b.high, 0};
  remainder = remainder - second_quotient * b;
  return first_quotient + second_quotient + DoubleDouble{remainder.high / b.high, 0};
}
inline DoubleDouble double_double_sqrt(DoubleDouble a) {
  if (a.high <= 0) return {};
  const DoubleDouble root_estimate{std::sqrt(a.high), 0};
  return root_estimate +
         DoubleDouble{(a - root_estimate * root_estimate).high / (2 * root_estimate.high), 0};
}

inline constexpr DoubleDouble kLn2{6.931471805599452862e-01, 2.319046813846299558e-17};
inline constexpr DoubleDouble kLn10{2.302585092994045901e+00, -2.170756223382249351e-16};
inline constexpr DoubleDouble kHalfPi{1.570796326794896558e+00, 6.123233995736766036e-17};
// The part of pi / 2 that the two doubles of kHalfPi can't hold.
inline constexpr double kHalfPiResidual = -1.497384904859169777e-33;
inline constexpr double kNan = std::numeric_limits<double>::quiet_NaN();
inline constexpr double kInfinity = std::numeric_limits<double>::infinity();

// e^x is infinity above kExpOverflowThreshold, and 0 below kExpUnderflowThreshold.
inline constexpr double kExpOverflowThreshold = 710;
inline constexpr double kExpUnderflowThreshold = -746;

// Returns e^x. The result must not overflow. Splits x into ln2_count * log 2 + r, and
// computes e^r as (e^(r/256))^256. `reduced_x` holds r, and then r/256.
inline DoubleDouble double_double_exp(DoubleDouble x) {
  constexpr int kArgumentHalvings = 8;
  const double ln2_count = std::nearbyint(x.high / kLn2.high);
  DoubleDouble reduced_x = x - DoubleDouble{ln2_count, 0} * kLn2;
  reduced_x = {std::ldexp(reduced_x.high, -kArgumentHalvings),
               std::ldexp(reduced_x.low, -kArgumentHalvings)};
  // Sum the Taylor series without its leading 1. Adding the 1 now would lose precision.
  DoubleDouble term = reduced_x;
  DoubleDouble sum = reduced_x;
  for (int i = 2; i <= 10; ++i) {
    term = term * reduced_x / DoubleDouble{static_cast<double>(i), 0};
    sum = sum + term;
  }
  for (int i = 0; i < kArgumentHalvings; ++i) sum = sum * sum + sum + sum;
  sum = sum + DoubleDouble{1, 0};
  const int exponent = static_cast<int>(ln2_count);
  return {std::ldexp(sum.high, exponent), std::ldexp(sum.low, exponent)};
}

// Returns x + x * q / 3 + x * q^2 / 5 + ..., where q is `power_ratio`. The last term has the
// divisor `last_divisor`.
inline DoubleDouble sum_odd_power_series(DoubleDouble x, DoubleDouble power_ratio,
                                         int last_divisor) {
  DoubleDouble power = x;
  DoubleDouble sum = x;
  for (int i = 3; i <= last_divisor; i += 2) {
    power = power * power_ratio;
    sum = sum + power / DoubleDouble{static_cast<double>(i), 0};
  }
  return sum;
}

// Returns log x. Splits x into m * 2^exponent, with a mantissa m near 1. Then
// log m = 2 artanh((m - 1) / (m + 1)).
inline DoubleDouble double_double_log(double x) {
  int exponent = 0;
  double mantissa = std::frexp(x, &exponent);
  if (mantissa < 0.7071067811865476) {
    mantissa *= 2;
    --exponent;
  }
  const DoubleDouble artanh_argument =
      (DoubleDouble{mantissa, 0} - DoubleDouble{1, 0}) / two_sum(mantissa, 1);
  const DoubleDouble sum =
      sum_odd_power_series(artanh_argument, artanh_argument * artanh_argument, 45);
  return sum + sum + DoubleDouble{static_cast<double>(exponent), 0} * kLn2;
}

// Evaluates the polynomial whose coefficients, from degree 0 up, are `leading_coefficients` and
// then `tail_coefficients`. The tail's terms must be so small that their rounding errors
// do not matter.
template <std::size_t kLeadingCount, std::size_t kTailCount>
DoubleDouble evaluate_polynomial(
    DoubleDouble x, const std::array<DoubleDouble, kLeadingCount>& leading_coefficients,
    const std::array<double, kTailCount>& tail_coefficients) {
  double tail_sum = 0;
  for (std::size_t i = kTailCount; i-- > 0;) tail_sum = tail_sum * x.high + tail_coefficients[i];
  DoubleDouble sum{tail_sum, 0};
  for (std::size_t i = kLeadingCount; i-- > 0;) sum = sum * x + leading_coefficients[i];
  return sum;
}

// Returns the Taylor coefficients 1 / n!, -1 / (n + 2)!, 1 / (n + 4)!, ... for n = `first_degree`.
template <std::size_t kCount>
constexpr std::array<double, kCount> sin_cos_coefficients(int first_degree) {
  std::array<double, kCount> coefficients{};
  double term = 1;
  for (int i = 2; i <= first_degree; ++i) term /= i;
  for (double& coefficient : coefficients) {
    coefficient = term;
    term /= -(first_degree + 1.0) * (first_degree + 2.0);
    first_degree += 2;
  }
  return coefficients;
}

// Returns sin x for -pi/4 <= x <= pi/4.
inline DoubleDouble sin_near_0(DoubleDouble x) {
  // The first Taylor coefficients, in extra precision: -1/3!, 1/5! and -1/7!.
  static constexpr std::array kLeadingCoefficients = {
      DoubleDouble{-0.16666666666666666, -9.25185853854297e-18},
      DoubleDouble{0.008333333333333333, 1.1564823173178714e-19},
      DoubleDouble{-0.0001984126984126984, -1.7209558293420705e-22}};
  // The remaining Taylor coefficients, for which plain doubles are precise enough.
  static constexpr std::array kTailCoefficients = sin_cos_coefficients<8>(9);
  const DoubleDouble square = x * x;
  return x + x * square * evaluate_polynomial(square, kLeadingCoefficients, kTailCoefficients);
}
// Returns cos x for -pi/4 <= x <= pi/4.
inline DoubleDouble cos_near_0(DoubleDouble x) {
  static constexpr std::array kLeadingCoefficients = {
      DoubleDouble{-0.5, 0}, DoubleDouble{0.041666666666666664, 2.3129646346357427e-18},
      DoubleDouble{-0.001388888888888889, 5.300543954373577e-20}};
  static constexpr std::array kTailCoefficients = sin_cos_coefficients<8>(8);
  const DoubleDouble square = x * x;
  return DoubleDouble{1, 0} +
         square * evaluate_polynomial(square, kLeadingCoefficients, kTailCoefficients);
}

// Returns the coefficients of the series asin x = x + x^3 / 6 + 3 x^5 / 40 + ..., starting at the
// term x^(2 term_index + 1). `previous_coefficient` is the coefficient of the preceding term.
template <std::size_t kCount>
constexpr std::array<double, kCount> arcsine_coefficients(int term_index,
                                                          double previous_coefficient) {
  std::array<double, kCount> coefficients{};
  for (double& coefficient : coefficients) {
    const double previous_degree = 2.0 * term_index - 1;
    previous_coefficient *=
        previous_degree * previous_degree / ((previous_degree + 1) * (previous_degree + 2));
    coefficient = previous_coefficient;
    ++term_index;
  }
  return coefficients;
}

// Returns asin x for 0 <= x <= 1/2. `square` is x^2.
inline DoubleDouble asin_near_0(DoubleDouble x, DoubleDouble square) {
  static constexpr std::array kLeadingCoefficients = {
      DoubleDouble{0.16666666666666666, 9.25185853854297e-18},
      DoubleDouble{0.075, 2.7755575615628915e-18},
      DoubleDouble{0.044642857142857144, -9.912705577010326e-19},
      DoubleDouble{0.030381944444444444, 3.854941057726238e-19},
      DoubleDouble{0.022372159090909092, -9.462128050782583e-19}};
  static constexpr std::array kTailCoefficients = arcsine_coefficients<28>(6, 0.022372159090909092);
  return x + x * square * evaluate_polynomial(square, kLeadingCoefficients, kTailCoefficients);
}

// An angle, split into a number of right angles and a remainder between -pi/4 and pi/4.
struct ReducedAngle {
  DoubleDouble remainder;
  int quadrant = 0;
};
// Splits `x`, in radians, into a multiple of pi / 2 and a remainder.
inline ReducedAngle reduce_angle(double x) {
  // Angles above this limit are first reduced with fmod(), which loses precision.
  constexpr double kMaxExactAngle = 1e15;
  if (std::abs(x) > kMaxExactAngle) x = std::fmod(x, 4 * kHalfPi.high);
  const double right_angle_count = std::nearbyint(x / kHalfPi.high);
  // Subtract k * pi / 2. This takes three steps, because pi / 2 is stored in three doubles for
  // precision.
  const double high_product = right_angle_count * kHalfPi.high;
  const double low_product = right_angle_count * kHalfPi.low;
  DoubleDouble remainder =
      DoubleDouble{x - high_product, 0} -
      DoubleDouble{std::fma(right_angle_count, kHalfPi.high, -high_product), 0};
  remainder = remainder - DoubleDouble{low_product, 0} -
              DoubleDouble{std::fma(right_angle_count, kHalfPi.low, -low_product), 0};
  return {remainder - DoubleDouble{right_angle_count * kHalfPiResidual, 0},
          static_cast<int>(std::fmod(right_angle_count, 4) + 4) % 4};
}

inline DoubleDouble double_double_sin(const ReducedAngle& angle) {
  const DoubleDouble result =
      angle.quadrant % 2 == 0 ? sin_near_0(angle.remainder) : cos_near_0(angle.remainder);
  return angle.quadrant < 2 ? result : -result;
}
// Returns the cosine in double-double precision, as sin(angle + pi/2).
inline DoubleDouble double_double_cos(ReducedAngle angle) {
  angle.quadrant = (angle.quadrant + 1) % 4;
  return double_double_sin(angle);
}

// Returns atan x for 0 <= x <= 1. Applies atan x = 2 atan(x / (1 + sqrt(1 + x^2))) until x is small
// enough for the series.
inline DoubleDouble double_double_atan(DoubleDouble x) {
  constexpr int kAngleHalvings = 3;
  const DoubleDouble one{1, 0};
  for (int i = 0; i < kAngleHalvings; ++i) x = x / (one + double_double_sqrt(one + x * x));
  DoubleDouble sum = sum_odd_power_series(x, -(x * x), 35);
  for (int i = 0; i < kAngleHalvings; ++i) sum = sum + sum;
  return sum;
}

// Returns the polar angle of (x, y), from 0 to pi / 2. Requires x, y >= 0, and not both 0.
inline DoubleDouble polar_angle(DoubleDouble x, DoubleDouble y) {
  return y.high <= x.high ? double_double_atan(y / x) : kHalfPi - double_double_atan(x / y);
}

[[nodiscard]] inline double exp(double x) {
  if (std::isnan(x)) return kNan;
  if (x > kExpOverflowThreshold) return kInfinity;
  return x < kExpUnderflowThreshold ? 0 : double_double_exp({x, 0}).to_double();
}

[[nodiscard]] inline double log(double x) {
  if (std::isnan(x) || x < 0) return kNan;
  if (x == 0) return -kInfinity;
  return std::isinf(x) ? x : double_double_log(x).to_double();
}

// Returns x^y. Zeros, infinities and NaN are handled as in the C standard.
[[nodiscard]] inline double pow(double x, double y) {
  if (y == 0 || x == 1) return 1;
  if (std::isnan(x) || std::isnan(y)) return kNan;
  const double magnitude = std::fabs(x);
  if (std::isinf(y)) return magnitude == 1 ? 1 : (magnitude > 1) == (y > 0) ? kInfinity : 0;
  const bool is_exponent_odd = std::fabs(std::fmod(y, 2)) == 1;
  const double sign = std::signbit(x) && is_exponent_odd ? -1 : 1;
  if (magnitude == 0 || std::isinf(magnitude))
    return (magnitude == 0) == (y < 0) ? sign * kInfinity : sign * 0.0;
  if (x < 0 && std::trunc(y) != y) return kNan;
  const DoubleDouble log_of_result = double_double_log(magnitude) * DoubleDouble{y, 0};
  if (std::isnan(log_of_result.high) || log_of_result.high > kExpOverflowThreshold ||
      log_of_result.high < kExpUnderflowThreshold) {
    return (magnitude > 1) == (y > 0) ? sign * kInfinity : sign * 0.0;
  }
  return sign * double_double_exp(log_of_result).to_double();
}

[[nodiscard]] inline double log10(double x) {
  if (std::isnan(x) || x <= 0 || std::isinf(x)) return log(x);
  return (double_double_log(x) / kLn10).to_double();
}

[[nodiscard]] inline double sin(double x) {
  if (!std::isfinite(x)) return kNan;
  return x == 0 ? x : double_double_sin(reduce_angle(x)).to_double();
}

[[nodiscard]] inline double cos(double x) {
  return std::isfinite(x) ? double_double_cos(reduce_angle(x)).to_double() : kNan;
}

[[nodiscard]] inline double tan(double x) {
  if (!std::isfinite(x)) return kNan;
  if (x == 0) return x;
  const ReducedAngle angle = reduce_angle(x);
  return (double_double_sin(angle) / double_double_cos(angle)).to_double();
}

[[nodiscard]] inline double atan(double x) {
  if (std::isnan(x) || x == 0) return x == 0 ? x : kNan;
  const double angle =
      std::isinf(x) ? kHalfPi.high : polar_angle({1, 0}, {std::abs(x), 0}).to_double();
  return std::copysign(angle, x);
}

[[nodiscard]] inline double atan2(double y, double x) {
  if (std::isnan(x) || std::isnan(y)) return kNan;
  const bool is_x_negative = std::signbit(x);
  const bool is_y_negative = std::signbit(y);
  x = std::abs(x);
  y = std::abs(y);
  if (std::isinf(x) || std::isinf(y)) {
    const bool are_both_infinite = x == y;
    x = are_both_infinite || std::isinf(x) ? 1 : 0;
    y = are_both_infinite || x == 0 ? 1 : 0;
  }
  DoubleDouble angle;
  if (y != 0) {
    // Scale both coordinates by a power of two, so that no quotient overflows.
    const int scale_exponent = std::ilogb(std::max(x, y));
    angle = polar_angle({std::ldexp(x, -scale_exponent), 0}, {std::ldexp(y, -scale_exponent), 0});
  }
  if (is_x_negative) angle = kHalfPi + kHalfPi - angle;
  return is_y_negative ? -angle.to_double() : angle.to_double();
}

[[nodiscard]] inline double asin(double x) {
  if (std::isnan(x) || std::abs(x) > 1) return kNan;
  if (x == 0) return x;
  const double magnitude = std::abs(x);
  if (magnitude <= 0.5) {
    const DoubleDouble precise_magnitude{magnitude, 0};
    return std::copysign(
        asin_near_0(precise_magnitude, precise_magnitude * precise_magnitude).to_double(), x);
  }
  // asin x = pi / 2 - 2 asin sqrt((1 - x) / 2)
  const DoubleDouble asin_argument_squared = two_sum(1, -magnitude) * DoubleDouble{0.5, 0};
  const DoubleDouble reduced_asin =
      asin_near_0(double_double_sqrt(asin_argument_squared), asin_argument_squared);
  return std::copysign((kHalfPi - reduced_asin - reduced_asin).to_double(), x);
}

[[nodiscard]] inline double acos(double x) {
  if (std::isnan(x) || std::abs(x) > 1) return kNan;
  const DoubleDouble one{1, 0};
  const DoubleDouble magnitude{std::abs(x), 0};
  const DoubleDouble angle =
      polar_angle(magnitude, double_double_sqrt((one - magnitude) * (one + magnitude)));
  return (x < 0 ? kHalfPi + kHalfPi - angle : angle).to_double();
}

[[nodiscard]] inline double sinh(double x) {
  constexpr double kTaylorSeriesThreshold = 1e-5;
  if (!std::isfinite(x) || x == 0) return std::isnan(x) ? kNan : x;
  if (std::abs(x) < kTaylorSeriesThreshold) return x + x * x * x / 6;
  if (std::abs(x) > 700) return std::copysign(exp(std::abs(x) / 2) / 2 * exp(std::abs(x) / 2), x);
  const DoubleDouble exp_x = double_double_exp({x, 0});
  return ((exp_x - DoubleDouble{1, 0} / exp_x) / DoubleDouble{2, 0}).to_double();
}

[[nodiscard]] inline double cosh(double x) {
  if (!std::isfinite(x)) return std::isnan(x) ? kNan : kInfinity;
  if (std::abs(x) > 700) return exp(std::abs(x) / 2) / 2 * exp(std::abs(x) / 2);
  const DoubleDouble exp_x = double_double_exp({x, 0});
  return ((exp_x + DoubleDouble{1, 0} / exp_x) / DoubleDouble{2, 0}).to_double();
}

[[nodiscard]] inline double tanh(double x) {
  constexpr double kTaylorSeriesThreshold = 1e-5;
  constexpr double kSaturationThreshold = 20;  // for any larger x, tanh x rounds to 1
  if (std::isnan(x) || x == 0) return x == 0 ? x : kNan;
  if (std::abs(x) < kTaylorSeriesThreshold) return x - x * x * x / 3;
  if (std::abs(x) > kSaturationThreshold) return std::copysign(1.0, x);
  const DoubleDouble exp_2x = double_double_exp({2 * x, 0});
  return ((exp_2x - DoubleDouble{1, 0}) / (exp_2x + DoubleDouble{1, 0})).to_double();
}

}  // namespace seshat::script::elementary

#endif  // SESHAT_ADD_ONS_TYPES_ELEMENTARY_HPP
