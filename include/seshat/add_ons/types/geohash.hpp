// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/geohash.hpp - encodes coordinates as sorted-set scores; computes distances.
//
//   point_to_score({13.361389, 38.115556}) ──> 3479099956230698
//   covering_score_ranges(area) ──> at most 9 score ranges that contain every point of the area
//
// A score has 52 bits. It interleaves 26 bits of longitude with 26 bits of latitude, longitude
// first. The first 2n bits select one of the 4^n cells of a grid, so the points in a cell have
// consecutive scores.
//
//   longitude   0 1 1 0 ...      each bit halves -180 to 180 degrees
//   latitude     1 0 1 1 ...     each bit halves -85.05112878 to 85.05112878 degrees
//
// Scores, cells and distances are those of Redis 7.4, where the earth is a sphere with a radius of
// 6372797.560856 m.
//
// Guarantees: equal results on every machine, as sin, cos and asin come from types/elementary.hpp.
// Threads:    any.
#ifndef SESHAT_ADD_ONS_TYPES_GEOHASH_HPP
#define SESHAT_ADD_ONS_TYPES_GEOHASH_HPP

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/types/elementary.hpp"

namespace seshat::geohash {

inline constexpr double kMaxLongitude = 180;
// The latitude limit of the Web Mercator projection, which Redis also uses.
inline constexpr double kMaxLatitude = 85.05112878;

// A position on the earth, in degrees.
struct GeoPoint {
  double longitude = 0;
  double latitude = 0;

  [[nodiscard]] bool is_valid() const {
    return std::abs(longitude) <= kMaxLongitude && std::abs(latitude) <= kMaxLatitude;
  }
};

// A search area: a circle, or a box whose sides run north-south and east-west.
struct SearchArea {
  GeoPoint center;
  std::optional<double> radius_m = {};  // nullopt if the area is a box
  double width_m = 0;
  double height_m = 0;

  // Returns the distance from the center to `point` in meters.
  // Returns nullopt if `point` is outside the area.
  [[nodiscard]] std::optional<double> distance_if_inside(const GeoPoint& point) const;
};

// The half-open range of scores [first, end).
struct ScoreRange {
  double first = 0;
  double end = 0;
};

inline constexpr int kMaxBitsPerCoordinate = 26;
inline constexpr double kEarthRadiusMeters = 6372797.560856;
inline constexpr double kRadiansPerDegree = 3.14159265358979323846 / 180.0;

// Inserts a zero bit before each bit of `number`: 0110 becomes 00010100.
inline std::uint64_t spread_to_even_bits(std::uint32_t number) {
  std::uint64_t bits = number;
  bits = (bits | bits << 16) & 0x0000ffff0000ffff;
  bits = (bits | bits << 8) & 0x00ff00ff00ff00ff;
  bits = (bits | bits << 4) & 0x0f0f0f0f0f0f0f0f;
  bits = (bits | bits << 2) & 0x3333333333333333;
  return (bits | bits << 1) & 0x5555555555555555;
}

inline std::uint32_t gather_even_bits(std::uint64_t bits) {
  bits &= 0x5555555555555555;
  bits = (bits | bits >> 1) & 0x3333333333333333;
  bits = (bits | bits >> 2) & 0x0f0f0f0f0f0f0f0f;
  bits = (bits | bits >> 4) & 0x00ff00ff00ff00ff;
  bits = (bits | bits >> 8) & 0x0000ffff0000ffff;
  return static_cast<std::uint32_t>(bits | bits >> 16);
}

struct DegreeRange {
  double min = 0;
  double max = 0;
};

// One cell of a geohash grid, which has 2^`precision` columns and as many rows. A longitude of
// exactly 180 degrees falls into an extra column after the last one.
struct Cell {
  std::uint32_t column = 0;
  std::uint32_t row = 0;
  int precision = 0;  // bits per coordinate

  // Returns the cell's geohash: the bits of its column and row, interleaved.
  [[nodiscard]] std::uint64_t geohash_bits() const {
    return spread_to_even_bits(column) << 1 | spread_to_even_bits(row);
  }
  // Returns the cell at an offset from this one: `east_offset` counts columns, and `north_offset`
  // counts rows. The grid wraps around at its edges.
  [[nodiscard]] Cell neighbor(int east_offset, int north_offset) const {
    const std::uint32_t wraparound_mask = (1U << precision) - 1;
    Cell neighbor_cell = *this;
    if (east_offset != 0)
      neighbor_cell.column = (column + static_cast<std::uint32_t>(east_offset)) & wraparound_mask;
    if (north_offset != 0)
      neighbor_cell.row = (row + static_cast<std::uint32_t>(north_offset)) & wraparound_mask;
    return neighbor_cell;
  }
  [[nodiscard]] DegreeRange longitude_range() const { return degree_range(column, kMaxLongitude); }
  [[nodiscard]] DegreeRange latitude_range() const { return degree_range(row, kMaxLatitude); }
  bool operator==(const Cell&) const = default;

 private:
  // Returns the range of degrees for the row or column at `cell_index`. The axis runs from
  // -max_degrees to max_degrees.
  [[nodiscard]] DegreeRange degree_range(std::uint32_t cell_index, double max_degrees) const {
    const auto cells_per_axis = static_cast<double>(1U << precision);
    const auto degrees_at = [&](double edge_index) {
      return -max_degrees + edge_index / cells_per_axis * (max_degrees + max_degrees);
    };
    return {degrees_at(cell_index), degrees_at(cell_index + 1.0)};
  }
};

// Returns the geohash grid cell that contains `point`, with `precision` bits per coordinate.
inline Cell cell_containing(const GeoPoint& point, int precision,
                            double max_latitude = kMaxLatitude) {
  const auto cells_per_axis = static_cast<double>(1U << precision);
  const auto index_on_axis = [&](double degrees, double max_degrees) {
    return static_cast<std::uint32_t>((degrees + max_degrees) / (max_degrees + max_degrees) *
                                      cells_per_axis);
  };
  return {index_on_axis(point.longitude, kMaxLongitude),
          index_on_axis(point.latitude, max_latitude), precision};
}

// Converts a sorted-set score to its geohash bits. ZADD can store scores that do not fit in a
// uint64_t. Casting those is undefined in C++, so this function imitates an x86 CPU. All replicas
// then get the same result.
inline std::uint64_t score_to_geohash_bits(double score) {
  constexpr double kTwoToThe63 = 9223372036854775808.0;
  if (score >= 0 && score < 2 * kTwoToThe63) return static_cast<std::uint64_t>(score);
  if (score < 0 && score >= -kTwoToThe63) {
    return static_cast<std::uint64_t>(static_cast<std::int64_t>(score));
  }
  return std::uint64_t{1} << 63;
}

inline double latitude_distance_m(double from_latitude, double to_latitude) {
  return kEarthRadiusMeters *
         std::abs(to_latitude * kRadiansPerDegree - from_latitude * kRadiansPerDegree);
}

// Returns the precision (Cell::precision) of a grid whose cells are about as large as the search
// area.
inline int precision_for_radius(double radius_m, double latitude) {
  constexpr double kHalfEquatorMeters = 20037726.37;
  if (radius_m == 0) return kMaxBitsPerCoordinate;
  int precision = -1;
  // NOLINTNEXTLINE(bugprone-float-loop-counter): doubling is exact
  for (; radius_m < kHalfEquatorMeters; radius_m *= 2) ++precision;
  // Use a coarser grid near the poles, where cells are narrower.
  if (std::abs(latitude) > 66) --precision;
  if (std::abs(latitude) > 80) --precision;
  return std::clamp(precision, 1, kMaxBitsPerCoordinate);
}

// The smallest and largest coordinates of an area.
struct BoundingBox {
  DegreeRange longitudes;
  DegreeRange latitudes;
};

inline BoundingBox bounding_box_of(const SearchArea& area) {
  const double half_height_m = area.radius_m.value_or(area.height_m / 2);
  const double half_width_m = area.radius_m.value_or(area.width_m / 2);
  const GeoPoint& center = area.center;
  const double half_height_degrees = half_height_m / kEarthRadiusMeters / kRadiansPerDegree;
  // The area spans the most degrees of longitude at the edge that is nearer to the pole.
  const double poleward_latitude = center.latitude < 0 ? center.latitude - half_height_degrees
                                                       : center.latitude + half_height_degrees;
  const double half_width_degrees = half_width_m / kEarthRadiusMeters /
                                    script::elementary::cos(poleward_latitude * kRadiansPerDegree) /
                                    kRadiansPerDegree;
  return {{center.longitude - half_width_degrees, center.longitude + half_width_degrees},
          {center.latitude - half_height_degrees, center.latitude + half_height_degrees}};
}

inline bool cell_and_neighbors_cover(const Cell& cell, const BoundingBox& bounds) {
  return cell.neighbor(0, 1).latitude_range().max >= bounds.latitudes.max &&
         cell.neighbor(0, -1).latitude_range().min <= bounds.latitudes.min &&
         cell.neighbor(1, 0).longitude_range().max >= bounds.longitudes.max &&
         cell.neighbor(-1, 0).longitude_range().min <= bounds.longitudes.min;
}

// Encodes `point`, which must be valid, as a sorted-set score.
[[nodiscard]] inline double point_to_score(const GeoPoint& point) {
  return static_cast<double>(cell_containing(point, kMaxBitsPerCoordinate).geohash_bits());
}

// Decodes a score: returns the center of its cell in the finest grid.
[[nodiscard]] inline GeoPoint score_to_point(double score) {
  const std::uint64_t bits = score_to_geohash_bits(score);
  const Cell cell{gather_even_bits(bits >> 1), gather_even_bits(bits), kMaxBitsPerCoordinate};
  const DegreeRange longitudes = cell.longitude_range();
  const DegreeRange latitudes = cell.latitude_range();
  return {std::clamp((longitudes.min + longitudes.max) / 2, -kMaxLongitude, kMaxLongitude),
          std::clamp((latitudes.min + latitudes.max) / 2, -kMaxLatitude, kMaxLatitude)};
}

// Returns the standard 11-character geohash string of `point`. Each character encodes 5 bits. Only
// 52 bits are available, so the last character is always 0.
[[nodiscard]] inline std::string geohash_string(const GeoPoint& point) {
  constexpr std::string_view kBase32Digits = "0123456789bcdefghjkmnpqrstuvwxyz";
  constexpr double kPoleLatitude = 90;
  const std::uint64_t bits =
      cell_containing(point, kMaxBitsPerCoordinate, kPoleLatitude).geohash_bits();
  std::string text;
  for (int shift = 47; shift > 0; shift -= 5) text += kBase32Digits[bits >> shift & 31];
  return text + '0';
}

// Returns the great-circle distance between two points, using the haversine formula.
[[nodiscard]] inline double distance_m(const GeoPoint& from, const GeoPoint& to) {
  using script::elementary::asin;
  using script::elementary::cos;
  using script::elementary::sin;
  const double sin_half_longitude_delta =
      sin((to.longitude * kRadiansPerDegree - from.longitude * kRadiansPerDegree) / 2);
  if (sin_half_longitude_delta == 0) return latitude_distance_m(from.latitude, to.latitude);
  const double from_latitude_radians = from.latitude * kRadiansPerDegree;
  const double to_latitude_radians = to.latitude * kRadiansPerDegree;
  const double sin_half_latitude_delta = sin((to_latitude_radians - from_latitude_radians) / 2);
  const double haversine = sin_half_latitude_delta * sin_half_latitude_delta +
                           cos(from_latitude_radians) * cos(to_latitude_radians) *
                               sin_half_longitude_delta * sin_half_longitude_delta;
  return 2.0 * kEarthRadiusMeters * asin(std::sqrt(haversine));
}

inline std::optional<double> SearchArea::distance_if_inside(const GeoPoint& point) const {
  if (!radius_m) {
    if (latitude_distance_m(point.latitude, center.latitude) > height_m / 2 ||
        distance_m(point, {center.longitude, point.latitude}) > width_m / 2) {
      return std::nullopt;
    }
    return distance_m(center, point);
  }
  // Reject distant points early: the north-south distance is a cheap lower bound.
  const double north_south_distance_m = latitude_distance_m(center.latitude, point.latitude);
  constexpr double kRoundingToleranceFactor = 1.000001;
  if (north_south_distance_m > *radius_m * kRoundingToleranceFactor) return std::nullopt;
  const double distance = distance_m(center, point);
  return distance <= *radius_m ? std::optional(distance) : std::nullopt;
}

// Returns the score ranges of the cells (at most 9) that cover `area`. The ranges are in Redis's
// search order, so that unsorted results have the same order as in Redis.
[[nodiscard]] inline std::vector<ScoreRange> covering_score_ranges(const SearchArea& area) {
  const BoundingBox bounds = bounding_box_of(area);
  const double radius_m = area.radius_m.value_or(
      std::sqrt(area.width_m / 2 * (area.width_m / 2) + area.height_m / 2 * (area.height_m / 2)));
  Cell center_cell =
      cell_containing(area.center, precision_for_radius(radius_m, area.center.latitude));
  if (center_cell.precision > 1 && !cell_and_neighbors_cover(center_cell, bounds)) {
    center_cell = cell_containing(area.center, center_cell.precision - 1);
  }
  // Returns whether the search area reaches into the neighboring cell at the given offset.
  const auto area_reaches_neighbor = [&](int east, int north) {
    if (center_cell.precision < 2) return true;
    const DegreeRange longitudes = center_cell.longitude_range();
    const DegreeRange latitudes = center_cell.latitude_range();
    return !(north < 0 && latitudes.min < bounds.latitudes.min) &&
           !(north > 0 && latitudes.max > bounds.latitudes.max) &&
           !(east < 0 && longitudes.min < bounds.longitudes.min) &&
           !(east > 0 && longitudes.max > bounds.longitudes.max);
  };
  struct CellOffset {
    int east;
    int north;
  };
  constexpr std::array<CellOffset, 9> kCellSearchOrder = {
      {{0, 0}, {0, 1}, {0, -1}, {1, 0}, {-1, 0}, {1, 1}, {-1, 1}, {1, -1}, {-1, -1}}};
  std::vector<ScoreRange> ranges;
  // The previous cell, to skip duplicates: in a coarse grid, two neighbors can be the same cell.
  std::optional<Cell> previous_cell;
  for (const auto [east, north] : kCellSearchOrder) {
    const Cell cell = center_cell.neighbor(east, north);
    if (!area_reaches_neighbor(east, north) || cell == previous_cell) continue;
    const int score_bits_within_cell = 2 * (kMaxBitsPerCoordinate - cell.precision);
    ranges.push_back({static_cast<double>(cell.geohash_bits() << score_bits_within_cell),
                      static_cast<double>((cell.geohash_bits() + 1) << score_bits_within_cell)});
    previous_cell = cell;
  }
  return ranges;
}

}  // namespace seshat::geohash

#endif  // SESHAT_ADD_ONS_TYPES_GEOHASH_HPP
