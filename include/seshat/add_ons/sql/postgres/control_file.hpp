// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/control_file.hpp - what pg_controldata says about sql/data.
//
// Threads: read_control_file() blocks its caller.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_CONTROL_FILE_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_CONTROL_FILE_HPP

#include <map>
#include <string>
#include <string_view>

#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/postgres/subprocess.hpp"

namespace seshat::postgres {

struct ControlFile {
  std::map<std::string, std::string> values_by_label;
  bool is_damaged = false;

  // Returns the limits of the server that wrote the WAL. Its replay needs at least the same.
  [[nodiscard]] MinimumSettings limits() {
    const auto value_of = [&](const char* label) {
      return parse_uint_or_zero(values_by_label[label]);
    };
    return {{"max_connections", value_of("max_connections setting")},
            {"max_locks_per_transaction", value_of("max_locks_per_xact setting")},
            {"max_prepared_transactions", value_of("max_prepared_xacts setting")},
            {"max_worker_processes", value_of("max_worker_processes setting")}};
  }
};

[[nodiscard]] inline ControlFile read_control_file(const PostgresHome& home,
                                                   const std::string& bin_dir) {
  ControlFile file;
  const auto parse_line = [&](std::string_view line) {
    if (line.find("CRC checksum") != line.npos || line.find("global/pg_control") != line.npos)
      file.is_damaged = true;
    const std::size_t colon_offset = line.find(':');
    const std::size_t value_offset = line.find_first_not_of(": ", colon_offset);
    if (value_offset != line.npos)
      file.values_by_label.emplace(line.substr(0, colon_offset), line.substr(value_offset));
  };
  (void)run_program(home,
                    {{bin_dir + "/pg_controldata", home.path_for_subprocess("data")}, parse_line});
  return file;
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_CONTROL_FILE_HPP
