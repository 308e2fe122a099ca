// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/sandbox.hpp - confines a PostgreSQL process that opens a backup.
//
// PostgreSQL trusts its system catalogs, so a forged backup can make it run any code. In the
// sandbox, that code can still read what PostgreSQL's user can read. But it can't
//
//   change files outside of one directory    landlock(7), since Linux 5.13
//   open a socket, start or kill a process   seccomp(2), on x86-64 and ARM64
//
// A system that lacks one of the two runs the process without it.
//
// Threads: any. Only the child process calls enter().
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_SANDBOX_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_SANDBOX_HPP

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <fstream>
#include <initializer_list>
#include <string>
#include <vector>

#if __has_include(<linux/landlock.h>) && (defined(__x86_64__) || defined(__aarch64__))
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/landlock.h>
#include <linux/seccomp.h>
#include <linux/sockios.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#define SESHAT_HAS_SANDBOX 1
#endif

#include "seshat/add_ons/sql/postgres/directory.hpp"
#include "seshat/base/text.hpp"

namespace seshat::postgres {

#ifdef SESHAT_HAS_SANDBOX

// The limits for one child process.
class Sandbox {
 public:
  // Lets the process write only to `directory`. With `may_start_processes`, its children inherit
  // the limits.
  Sandbox(const Directory& directory, bool may_start_processes) {
    allow_writes_only_to(directory);
    begin_filter();
    // Landlock does not cover the modes of files, and truncate() only since Linux 6.2.
    refuse({SYS_fchmod, SYS_fchmodat, kFchmodat2, SYS_setxattr, SYS_lsetxattr, SYS_fsetxattr,
            kSetxattrat, SYS_truncate, SYS_io_uring_setup});
    // Before Linux 6.2, it also lets O_TRUNC empty a file that is not opened for writing. A filter
    // can't read the flags of openat2().
    refuse({kOpenat2});
    refuse_truncation_by_readers(SYS_openat, 2);
    refuse(
        {SYS_tkill, SYS_tgkill, SYS_rt_sigqueueinfo, SYS_rt_tgsigqueueinfo, SYS_pidfd_send_signal});
    // The owner of a file gets a signal when the file is ready.
    refuse_commands(SYS_fcntl, {F_SETOWN, F_SETOWN_EX, F_SETSIG});
    refuse_commands(SYS_ioctl, {FIOSETOWN, SIOCSPGRP});
    // PostgreSQL looks its own user up, which needs a socket if that user comes from LDAP.
    if (is_local_user(directory.owner_account() ? directory.owner_account()->uid : ::geteuid()))
      refuse({SYS_socket});
    if (!may_start_processes) refuse({SYS_clone, SYS_clone3});
#ifdef __x86_64__
    refuse({SYS_chmod});
    refuse_truncation_by_readers(SYS_open, 1);
    if (!may_start_processes) refuse({SYS_fork, SYS_vfork});
#endif
    // PostgreSQL signals itself when it replays a DROP DATABASE, and waits for that signal.
    own_pid_position_ = allow_only_for_pid_0(SYS_kill);
    allow_only_for_pid_0(SYS_prlimit64);
    filter_.push_back(kPermission);
  }

  [[nodiscard]] static bool is_available() { return landlock_version() > 0; }

  // Confines the calling process for good. It allocates nothing, so it is safe after vfork().
  void enter() {
    ::prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    ::syscall(SYS_landlock_restrict_self, ruleset_.fd(), 0);
    filter_[own_pid_position_].k = static_cast<std::uint32_t>(::syscall(SYS_getpid));
    const sock_fprog program{static_cast<std::uint16_t>(filter_.size()), filter_.data()};
    ::prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program);
  }

 private:
  // Older headers lack these system calls.
  static constexpr int kOpenat2 = 437;
  static constexpr int kFchmodat2 = 452;
  static constexpr int kSetxattrat = 463;
  static constexpr sock_filter kRefusal{BPF_RET | BPF_K, 0, 0, SECCOMP_RET_ERRNO | EPERM};
  static constexpr sock_filter kPermission{BPF_RET | BPF_K, 0, 0, SECCOMP_RET_ALLOW};

  [[nodiscard]] static long landlock_version() {
    return ::syscall(SYS_landlock_create_ruleset, nullptr, 0, LANDLOCK_CREATE_RULESET_VERSION);
  }
  [[nodiscard]] static bool is_local_user(uid_t uid) {
    std::ifstream users("/etc/passwd");
    for (std::string line; std::getline(users, line);) {
      const auto fields = split(line, ":");
      if (fields.size() > 2 && fields[2] == std::to_string(uid)) return true;
    }
    return false;
  }
  void allow_writes_only_to(const Directory& directory) {
    constexpr std::uint64_t kReads =
        LANDLOCK_ACCESS_FS_EXECUTE | LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR;
    constexpr std::uint64_t kTruncate = 1U << 14;  // since version 3 of Landlock
    landlock_ruleset_attr rules{};
    rules.handled_access_fs = ((2 * LANDLOCK_ACCESS_FS_MAKE_SYM - 1) & ~kReads) |
                              (landlock_version() >= 3 ? kTruncate : 0);
    ruleset_ = FileHandle(
        static_cast<int>(::syscall(SYS_landlock_create_ruleset, &rules, sizeof rules, 0)));
    // A link would redirect what the restore writes later, outside of the sandbox.
    const landlock_path_beneath_attr exception{
        rules.handled_access_fs & ~LANDLOCK_ACCESS_FS_MAKE_SYM, directory.fd()};
    ::syscall(SYS_landlock_add_rule, ruleset_.fd(), LANDLOCK_RULE_PATH_BENEATH, &exception, 0);
  }
  // Refuses the system calls of other ABIs, which have other numbers, and loads the call's number.
  void begin_filter() {
#ifdef __x86_64__
    constexpr std::uint32_t kArchitecture = AUDIT_ARCH_X86_64;
#else
    constexpr std::uint32_t kArchitecture = AUDIT_ARCH_AARCH64;
#endif
    constexpr std::uint32_t kFirstX32Call = 0x4000'0000;
    filter_ = {{BPF_LD | BPF_W | BPF_ABS, 0, 0, offsetof(seccomp_data, arch)},
               {BPF_JMP | BPF_JEQ | BPF_K, 1, 0, kArchitecture},
               kRefusal,
               {BPF_LD | BPF_W | BPF_ABS, 0, 0, offsetof(seccomp_data, nr)},
               {BPF_JMP | BPF_JGE | BPF_K, 0, 1, kFirstX32Call},
               kRefusal};
  }
  // Refuses the call if the last number that was loaded is one of `numbers`.
  void refuse(std::initializer_list<std::uint32_t> numbers) {
    for (const std::uint32_t number : numbers) {
      filter_.push_back({BPF_JMP | BPF_JEQ | BPF_K, 0, 1, number});
      filter_.push_back(kRefusal);
    }
  }
  // Allows `call` unless its second argument is one of `commands`.
  void refuse_commands(std::uint32_t call, std::initializer_list<std::uint32_t> commands) {
    const auto instruction_count = static_cast<std::uint8_t>(2 + 2 * commands.size());
    filter_.push_back({BPF_JMP | BPF_JEQ | BPF_K, 0, instruction_count, call});
    filter_.push_back({BPF_LD | BPF_W | BPF_ABS, 0, 0, offsetof(seccomp_data, args[1])});
    refuse(commands);
    filter_.push_back(kPermission);
  }
  // Allows `call` unless the flags in its argument `flags_index` have O_TRUNC, and don't ask for
  // writing. Linux has two such access modes: O_RDONLY, and both bits of O_ACCMODE.
  void refuse_truncation_by_readers(std::uint32_t call, std::uint32_t flags_index) {
    const std::uint32_t flags_offset = offsetof(seccomp_data, args) + 8 * flags_index;
    filter_.push_back({BPF_JMP | BPF_JEQ | BPF_K, 0, 7, call});
    filter_.push_back({BPF_LD | BPF_W | BPF_ABS, 0, 0, flags_offset});
    filter_.push_back({BPF_ALU | BPF_AND | BPF_K, 0, 0, O_TRUNC | O_ACCMODE});
    refuse({O_TRUNC | O_RDONLY, O_TRUNC | O_ACCMODE});
    filter_.push_back(kPermission);
  }
  // Allows `call` only if its first argument is 0. Returns the position of the instruction that has this number.
  std::size_t allow_only_for_pid_0(std::uint32_t call) {
    filter_.push_back({BPF_JMP | BPF_JEQ | BPF_K, 0, 4, call});
    filter_.push_back({BPF_LD | BPF_W | BPF_ABS, 0, 0, offsetof(seccomp_data, args)});
    const std::size_t position = filter_.size();
    filter_.push_back({BPF_JMP | BPF_JEQ | BPF_K, 1, 0, 0});
    filter_.push_back(kRefusal);
    filter_.push_back(kPermission);
    return position;
  }

  FileHandle ruleset_;
  std::vector<sock_filter> filter_;
  std::size_t own_pid_position_ = 0;  // where enter() puts the process's id into filter_
};

#else

struct Sandbox {
  Sandbox(const Directory&, bool) {}
  [[nodiscard]] static bool is_available() { return false; }
  void enter() {}
};

#endif

}  // namespace seshat::postgres

#undef SESHAT_HAS_SANDBOX

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_SANDBOX_HPP
