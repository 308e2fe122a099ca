// Gives a shared RocksDB the processor's instruction for CRC-32C. Debian and conda-forge build it for
// any x86-64, so it uses tables, three times for each byte of a large value.
//
// The dynamic linker prefers a function of the program to that of a library. This one is weak, so a
// static RocksDB keeps its own. It is no header, because a library must not change its user's RocksDB.
#if defined(__x86_64__) && defined(__ELF__)

#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <string>

#include "seshat/base/crc.hpp"

namespace rocksdb::crc32c {

// NOLINTNEXTLINE(readability-identifier-naming): it is RocksDB's name
[[gnu::weak, gnu::used]] std::uint32_t Extend(std::uint32_t previous_crc, const char* bytes,
                                              std::size_t size) {
  return seshat::crc32c({bytes, size}, previous_crc);
}

}  // namespace rocksdb::crc32c

namespace {

// One wrong sum would make all data look damaged. The examples are those of RFC 3720, B.4.
[[gnu::constructor]] void check_known_sums() {
  using rocksdb::crc32c::Extend;
  const std::string zeros(32, '\0');
  const std::string ones(32, '\xff');
  if (Extend(0, zeros.data(), 32) == 0x8a9136aa &&
      Extend(Extend(0, ones.data(), 13), ones.data() + 13, 19) == 0x62a8ab43)
    return;
  std::fputs(
      "seshat: this processor computes wrong checksums, so no data was opened. Check the machine "
      "or its emulator\n",
      stderr);
  std::_Exit(1);
}

}  // namespace

#endif
