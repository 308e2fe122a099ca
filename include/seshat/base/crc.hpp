// SPDX-License-Identifier: Apache-2.0
// seshat/base/crc.hpp - the checksums CRC-32C (Castagnoli), as in iSCSI and RocksDB, and CRC-64
// (Jones), as in the RDB files of Redis.
//
//   crc32c("123456789") == 0xe3069283
//   crc64("123456789") == 0xe9c6d914c4b8d9ca
//
// CRC-32C detects every burst error of up to 32 bits, and misses other errors with a probability
// of 1 in 4 billion. Neither checksum detects deliberate changes.
//
// Threads: any. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_BASE_CRC_HPP
#define SESHAT_BASE_CRC_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>

namespace seshat {

// Returns the checksum of `bytes`. For data in several pieces, pass the checksum of the previous
// pieces as `previous_crc`.
[[nodiscard]] std::uint32_t crc32c(std::string_view bytes, std::uint32_t previous_crc = 0);
[[nodiscard]] std::uint64_t crc64(std::string_view bytes, std::uint64_t previous_crc = 0);

// =================================================================================================
// Bodies
// =================================================================================================

namespace crc_detail {

// Lookup tables for processing eight bytes at a time ("slicing by 8"). Table i has the CRC of each
// byte value followed by i zero bytes.
template <class Crc>
using Tables = std::array<std::array<Crc, 256>, 8>;

// Builds the lookup tables for `polynomial`, which is given with its bits reversed.
template <class Crc>
constexpr Tables<Crc> make_tables(Crc polynomial) {
  Tables<Crc> tables{};
  for (std::size_t byte = 0; byte < 256; ++byte) {
    Crc crc = static_cast<Crc>(byte);
    for (int bit = 0; bit < 8; ++bit) crc = crc >> 1 ^ ((crc & 1) != 0 ? polynomial : 0);
    tables[0][byte] = crc;
  }
  for (std::size_t i = 1; i < tables.size(); ++i) {
    for (std::size_t byte = 0; byte < 256; ++byte) {
      const Crc crc = tables[i - 1][byte];
      tables[i][byte] = crc >> 8 ^ tables[0][crc & 0xff];
    }
  }
  return tables;
}

inline constexpr Tables<std::uint32_t> kCrc32cTables = make_tables<std::uint32_t>(0x82f63b78);
inline constexpr Tables<std::uint64_t> kCrc64Tables =
    make_tables<std::uint64_t>(0x95ac9329ac4bc9b5);

template <class Crc>
Crc update_crc(std::string_view bytes, Crc crc, const Tables<Crc>& tables) {
  const auto byte_at = [&](std::size_t i) {
    return std::uint64_t{static_cast<unsigned char>(bytes[i])};
  };
  for (; bytes.size() >= 8; bytes.remove_prefix(8)) {
    const std::uint64_t previous_crc = crc;
    crc = 0;
#pragma GCC unroll 8
    for (std::size_t i = 0; i < 8; ++i) {
      crc ^= tables[7 - i][(previous_crc >> (8 * i) ^ byte_at(i)) & 0xff];
    }
  }
  for (std::size_t i = 0; i < bytes.size(); ++i) {
    crc = crc >> 8 ^ tables[0][(crc ^ byte_at(i)) & 0xff];
  }
  return crc;
}

#if defined(__x86_64__) && defined(__GNUC__)
// Takes all whole words out of `bytes`, with the processor's instruction for CRC-32C.
[[gnu::target("sse4.2")]] inline std::uint32_t take_words(std::string_view& bytes,
                                                          std::uint64_t crc) {
  for (std::uint64_t word = 0; bytes.size() >= sizeof word; bytes.remove_prefix(sizeof word)) {
    std::memcpy(&word, bytes.data(), sizeof word);
    crc = __builtin_ia32_crc32di(crc, word);
  }
  return static_cast<std::uint32_t>(crc);
}
#endif

}  // namespace crc_detail

inline std::uint32_t crc32c(std::string_view bytes, std::uint32_t previous_crc) {
#if defined(__x86_64__) && defined(__GNUC__)
  if (__builtin_cpu_supports("sse4.2"))
    previous_crc = ~crc_detail::take_words(bytes, ~previous_crc);
#endif
  return ~crc_detail::update_crc(bytes, ~previous_crc, crc_detail::kCrc32cTables);
}

inline std::uint64_t crc64(std::string_view bytes, std::uint64_t previous_crc) {
  return crc_detail::update_crc(bytes, previous_crc, crc_detail::kCrc64Tables);
}

}  // namespace seshat

#endif  // SESHAT_BASE_CRC_HPP
