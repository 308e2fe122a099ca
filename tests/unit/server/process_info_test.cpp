// What INFO tells of the process.
#include "seshat/server/stats.hpp"

#include <cstdint>
#include <string>

#include "support/catch.hpp"

namespace seshat::process_info_test {
namespace process_info = seshat::process_info;

TEST_CASE("sizes for people are those of Redis", "[info]") {
  CHECK(process_info::format_human_size(0) == "0B");
  CHECK(process_info::format_human_size(1023) == "1023B");
  CHECK(process_info::format_human_size(1024) == "1.00K");
  CHECK(process_info::format_human_size(1'543'096) == "1.47M");
  CHECK(process_info::format_human_size(25'276'514'304) == "23.54G");
  CHECK(process_info::format_human_size(std::uint64_t{3} << 50) == "3.00P");
  CHECK(process_info::format_human_size(std::uint64_t{1} << 63) == "8192.00P");
}

TEST_CASE("kilobytes have two decimal places", "[info]") {
  CHECK(process_info::format_kilobytes(0) == "0.00");
  CHECK(process_info::format_kilobytes(52) == "0.05");
  CHECK(process_info::format_kilobytes(1536) == "1.50");
}

TEST_CASE("a rate covers the last one or two seconds, and is 0 without samples", "[info]") {
  process_info::RateMeter rate;
  CHECK(rate.rate_per_sec(5, 7) == 0);
  rate.sample(1000, 0);
  CHECK(rate.rate_per_sec(1000, 50) == 0);
  CHECK(rate.rate_per_sec(1500, 50) == 100);
  for (std::uint64_t ms = 1010; ms <= 11'000; ms += 10) rate.sample(ms, ms);  // 1000 a second
  CHECK(rate.rate_per_sec(11'000, 11'000) == 1000);
  for (std::uint64_t ms = 11'010; ms <= 13'000; ms += 10) rate.sample(ms, 11'000);
  CHECK(rate.rate_per_sec(13'000, 11'000) == 0);  // it has been calm for longer than it looks back
  CHECK(rate.rate_per_sec(12'900, 12'000) > 0);
}

TEST_CASE("used memory is part of the resident memory, and never above the peak", "[info]") {
  const seshat::ProcessMemoryUsage now = seshat::process_memory_usage();
  CHECK(now.anonymous_bytes > 0);
  CHECK(now.anonymous_bytes <= now.resident_bytes);
  std::string text;
  process_info::append_memory_section(text, {.peak_bytes = std::uint64_t{1} << 50});
  CHECK_THAT(text, ContainsSubstring("used_memory_peak:1125899906842624\r\n") &&
                       ContainsSubstring("used_memory_peak_human:1.00P\r\n"));
  text.clear();
  process_info::append_memory_section(text, {});
  CHECK_THAT(text, !ContainsSubstring("used_memory_peak:0\r\n"));
}

TEST_CASE("memory whose use is not known counts as fragmentation", "[info]") {
  std::string text;
  process_info::append_memory_section(text, {.storage_memory_bytes = std::uint64_t{1} << 50});
  CHECK_THAT(text, ContainsSubstring("mem_fragmentation_ratio:1.00\r\n") &&
                       ContainsSubstring("mem_fragmentation_bytes:0\r\n") &&
                       ContainsSubstring("used_memory_overhead:0\r\n"));
  text.clear();
  const std::uint64_t half_bytes = seshat::process_memory_usage().anonymous_bytes / 2;
  process_info::append_memory_section(
      text, {.startup_bytes = half_bytes / 2, .client_memory_bytes = half_bytes / 2});
  const std::string field = "mem_fragmentation_ratio:";
  const double ratio = std::stod(text.substr(text.find(field) + field.size()));
  CHECK((ratio > 1.9 && ratio < 2.5));
}

TEST_CASE("CPU time has seconds with six decimal places", "[info]") {
  std::string text;
  process_info::append_cpu_section(text);
  CHECK_THAT(text, StartsWith("used_cpu_sys:"));
  for (std::size_t at = text.find('.'); at != std::string::npos; at = text.find('.', at + 1)) {
    CHECK(text.find("\r\n", at) == at + 7);
  }
}

}  // namespace seshat::process_info_test
