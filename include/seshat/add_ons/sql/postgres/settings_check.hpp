// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/settings_check.hpp - lets PostgreSQL check sql.settings, on an empty database
// in a temporary folder.
//
// Threads: every function blocks its caller, for about a second.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_SETTINGS_CHECK_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_SETTINGS_CHECK_HPP

#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <string>

#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/installation.hpp"
#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/postgres/subprocess.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"

namespace seshat::postgres {

namespace detail {

// Tries the settings on a new database. Returns PostgreSQL's error message, or "" if the settings
// work. Runs `postgres` twice: first to validate the values, and then to check that a session can
// start.
[[nodiscard]] inline Result<std::string> test_settings_on_new_database(const Config::Sql& config,
                                                                       const PostgresHome& home,
                                                                       const std::string& bin_dir) {
  const std::string data_dir = home.path_for_subprocess("data");
  Result<void> result =
      run_program(home, {{bin_dir + "/initdb", "--no-sync", "--locale=C", "--encoding=UTF8",
                          "--username=" + std::string(kSuperuserName), data_dir}});
  if (result) result = write_config_files(config, home, "data");
  if (!result) return result.error();
  result = run_program(home, {{bin_dir + "/postgres", "-C", "shared_memory_size", "-D", data_dir}});
  if (result) {
    result = run_program(home, {{bin_dir + "/postgres", "--single", "-D", data_dir, "-F", "-B",
                                 "128", "-c", "huge_pages=off", "postgres"}});
  }
  if (result) return std::string();
  const std::string& text = result.error().text;
  return "PostgreSQL refuses sql.settings: " + text.substr(0, text.find(" in file \""));
}

}  // namespace detail

// Returns what is wrong with sql.settings, or "" if they are valid. Fails if the check could not
// run.
[[nodiscard]] inline Result<std::string> find_sql_settings_error(const Config& config) {
  if (!config.sql.enabled || config.sql.settings.empty()) return std::string();
  const auto not_checked_error = [](const Error& cause) {
    return Error{"sql.settings was not checked: " + cause.text};
  };
  const auto installation = find_installation(
      config.sql.postgres_dir, data_directory_major_version(config.node.data_dir + "/sql/data"));
  if (!installation) return not_checked_error(installation.error());
  std::error_code error;
  std::string temp_folder = std::filesystem::temp_directory_path(error) / "seshat-check-XXXXXX";
  if (::mkdtemp(temp_folder.data()) == nullptr)
    return not_checked_error(error_from_errno(temp_folder + " can't be created (set TMPDIR)"));
  const Result<PostgresHome> home = PostgresHome::open(temp_folder, config.sql.user);
  const Result<std::string> settings_error =
      home ? detail::test_settings_on_new_database(config.sql, *home, installation->bin_dir)
           : home.error();
  if (home) home->remove_all("data");
  ::rmdir((temp_folder + "/sql").c_str());
  ::rmdir(temp_folder.c_str());
  return settings_error ? settings_error : not_checked_error(settings_error.error());
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_SETTINGS_CHECK_HPP
