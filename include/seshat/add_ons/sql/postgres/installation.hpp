// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/installation.hpp - finds PostgreSQL's programs, and the user to run them as.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_INSTALLATION_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_INSTALLATION_HPP

#include <pwd.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <optional>
#include <sstream>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/sql/postgres/log_line.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"

namespace seshat::postgres {

// The oldest supported major version of PostgreSQL. In older versions, a replica recycles WAL files
// by renaming them. Such a rename could replace a WAL file that Seshat is writing.
inline constexpr std::uint32_t kMinSupportedMajorVersion = 15;

// An installation of PostgreSQL on this machine.
struct Installation {
  std::string bin_dir;  // the directory with PostgreSQL's programs
  std::string version;  // full version, such as "15.8"
  std::uint32_t major_version = 0;
};

// A user account of the operating system.
struct OsAccount {
  uid_t uid = 0;
  gid_t gid = 0;
};

// Returns the contents of a file, or "" if it can't be read.
[[nodiscard]] inline std::string read_file_or_empty(const std::string& path) {
  std::ifstream file(path, std::ios::binary);
  std::ostringstream contents;
  contents << file.rdbuf();
  return contents.str();
}

namespace detail {

// Returns the number at the start of `text` (15 for "15.8", 18 for "18beta1"), or 0 if it has none.
[[nodiscard]] inline std::uint32_t parse_leading_number(std::string_view text) {
  return parse_number<std::uint32_t>(text.substr(0, text.find_first_not_of("0123456789")))
      .value_or(0);
}

// Returns the installation in `bin_dir`, if there is one. Parses the output of
// `postgres --version`, such as "postgres (PostgreSQL) 15.8 (Debian 15.8-1)".
[[nodiscard]] inline std::optional<Installation> detect_installation_in(
    const std::string& bin_dir) {
  if (::access((bin_dir + "/postgres").c_str(), X_OK) != 0 ||
      bin_dir.find('\'') != std::string::npos) {
    return std::nullopt;
  }
  // NOLINTNEXTLINE(bugprone-command-processor): the folder is quoted, and has no quote
  FILE* version_pipe = ::popen(("'" + bin_dir + "/postgres' --version 2>/dev/null").c_str(), "r");
  if (version_pipe == nullptr) return std::nullopt;
  std::array<char, 256> version_output{};
  const std::size_t bytes_read =
      std::fread(version_output.data(), 1, version_output.size(), version_pipe);
  ::pclose(version_pipe);
  const std::vector<std::string_view> words = split({version_output.data(), bytes_read}, " \n");
  if (words.size() < 3 || parse_leading_number(words[2]) == 0) return std::nullopt;
  return Installation{std::filesystem::absolute(bin_dir).string(), std::string(words[2]),
                      parse_leading_number(words[2])};
}

// Returns the directories to search for PostgreSQL: the entries of PATH, and the install locations
// of Debian, Red Hat and Homebrew.
[[nodiscard]] inline std::vector<std::string> candidate_bin_directories() {
  std::vector<std::string> directories;
  const char* path_variable = std::getenv("PATH");
  for (const std::string_view directory :
       split(path_variable != nullptr ? path_variable : "", ":")) {
    if (directory.starts_with('/')) directories.emplace_back(directory);
  }
  for (int major = 40; major >= 10; --major) {
    for (const char* prefix :
         {"/usr/lib/postgresql/", "/usr/pgsql-", "/opt/homebrew/opt/postgresql@"}) {
      directories.push_back(prefix + std::to_string(major) + "/bin");
    }
  }
  return directories;
}

// Returns whether the `postgres` binary contains the warning texts that Seshat looks for in the log
// (sql/postgres/early_commits.hpp). A small file is accepted unchecked, because it is only a
// wrapper for the real binary.
[[nodiscard]] inline bool has_sync_rep_cancel_warnings(const std::string& bin_dir) {
  const std::string binary_contents = read_file_or_empty(bin_dir + "/postgres");
  const auto binary_contains = [&](std::string_view text) {
    return binary_contents.find(text) != std::string::npos;
  };
  return binary_contents.size() < (1 << 20) ||
         std::ranges::all_of(kSyncRepCancelWarnings, binary_contains);
}

// Returns why Seshat can't use the given installation, or "" if the installation is usable. A
// `required_major_version` of 0 accepts any major version.
[[nodiscard]] inline std::string unsupported_reason(const Installation& installation,
                                                    std::uint32_t required_major_version) {
  const std::string installation_description =
      installation.bin_dir + " has PostgreSQL " + installation.version;
  const std::string postgres_dir_hint =
      ", or set sql.postgres_dir to the directory with its programs";
  if (required_major_version != 0 && installation.major_version != required_major_version) {
    const std::string required_version_text =
        "PostgreSQL " + std::to_string(required_major_version);
    return installation_description + ", but the database was made with " + required_version_text +
           ": install " + required_version_text + postgres_dir_hint;
  }
  if (installation.major_version < kMinSupportedMajorVersion) {
    return installation_description + ", which is too old: install " +
           std::to_string(kMinSupportedMajorVersion) + " or newer" + postgres_dir_hint;
  }
  constexpr std::array kRequiredPrograms = {"initdb", "pg_basebackup", "pg_controldata",
                                            "pg_rewind"};
  const auto missing_program = std::ranges::find_if(kRequiredPrograms, [&](const char* program) {
    return ::access((installation.bin_dir + "/" + program).c_str(), X_OK) != 0;
  });
  if (missing_program == kRequiredPrograms.end()) {
    if (has_sync_rep_cancel_warnings(installation.bin_dir)) return {};
    return installation_description +
           ", which reports cancelled commits in a way that Seshat does not know: install a "
           "version from 15 to 18" +
           postgres_dir_hint;
  }
  return installation_description + ", but not its program " + *missing_program + ": install that" +
         postgres_dir_hint;
}

}  // namespace detail

// Returns the major version that created a data directory, or 0 if there is no such directory.
[[nodiscard]] inline std::uint32_t data_directory_major_version(const std::string& directory) {
  return detail::parse_leading_number(read_file_or_empty(directory + "/PG_VERSION"));
}

// Finds a usable PostgreSQL in `bin_dir` (sql.postgres_dir). If `bin_dir` is empty, searches the
// usual directories. A `required_major_version` of 0 accepts any version that is new enough.
[[nodiscard]] inline Result<Installation> find_installation(const std::string& bin_dir,
                                                            std::uint32_t required_major_version) {
  std::string first_unsupported_reason;
  for (const std::string& directory :
       bin_dir.empty() ? detail::candidate_bin_directories() : std::vector{bin_dir}) {
    const std::optional<Installation> installation = detail::detect_installation_in(directory);
    if (!installation) continue;
    const std::string reason = detail::unsupported_reason(*installation, required_major_version);
    if (reason.empty()) return *installation;
    if (first_unsupported_reason.empty()) first_unsupported_reason = reason;
  }
  if (!first_unsupported_reason.empty()) return Error{first_unsupported_reason};
  if (!bin_dir.empty())
    return Error{"sql.postgres_dir " + bin_dir + " has no program `postgres` that runs"};
  return Error{
      "PostgreSQL is not installed: install its server (scripts/deps.sh --run --with-sql does that "
      "on Debian and Ubuntu), or set sql.postgres_dir to the directory with its programs"};
}

// Normalizes a locale name, so that "de_DE.UTF-8" and "de_DE.utf8" compare equal.
[[nodiscard]] inline std::string normalize_locale(std::string_view name) {
  std::string normalized = to_lower(name);
  std::erase(normalized, '-');
  return normalized;
}

// Returns the OS account for running PostgreSQL. `user_name` is the setting sql.user. PostgreSQL
// refuses to run as root. If this process is not root, no other account is needed, and the result
// is nullopt.
[[nodiscard]] inline Result<std::optional<OsAccount>> find_postgres_account(
    const std::string& user_name) {
  if (::geteuid() != 0) return std::optional<OsAccount>();
#ifndef __linux__
  return Error{"on this system, a node with SQL can't run as root: start it as another user"};
#endif
  for (const std::string& candidate_name : user_name.empty()
                                               ? std::vector<std::string>{"postgres", "nobody"}
                                               : std::vector{user_name}) {
    passwd passwd_entry{};
    passwd* found = nullptr;
    std::array<char, 4096> buffer{};
    ::getpwnam_r(candidate_name.c_str(), &passwd_entry, buffer.data(), buffer.size(), &found);
    if (found != nullptr && passwd_entry.pw_uid != 0)
      return std::optional(OsAccount{passwd_entry.pw_uid, passwd_entry.pw_gid});
  }
  return Error{"PostgreSQL can't run as root: set sql.user to the name of another existing user"};
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_INSTALLATION_HPP
