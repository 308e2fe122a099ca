# A new Debian in a folder, with only git, make and GCC 16. scripts/fresh-machine and scripts/arm64-test include this.
#
#   make_fresh_debian    creates it in $dir, and copies this checkout to /root/seshat in it
#   inside COMMAND...    runs a command there
#
# The including script sets these variables first, usually with fresh_debian_option:
release=12 dir= tarball= worktree=no keep=no
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

fresh_debian_usage() {
  cat <<'END'
  --release N     Debian 12 (the default) or 13
  --dir DIR       where the system is made (a new folder in /var/tmp); must be empty
  --tarball FILE  the base system with git, make and g++: unpacked if FILE exists, else written to it
  --worktree      take the files as they are now, instead of a clone of the last commit
  --keep          leave the folder there for a look (chroot DIR)
END
}

die() { echo "${0##*/}: $*" >&2; exit 1; }
say() { echo "==> $* ($((SECONDS / 60)) min $((SECONDS % 60)) s)"; }

# Takes one option, and sets `taken` to the number of its words.
fresh_debian_option() {
  taken=2
  case $1 in
    --worktree) worktree=yes taken=1 ;;
    --keep) keep=yes taken=1 ;;
    --release) release=${2:?$1 needs a value} ;;
    --dir) dir=${2:?$1 needs a value} ;;
    --tarball) tarball=$(realpath -m "${2:?$1 needs a value}") ;;
    *) die "unknown option $1; see --help" ;;
  esac
}

inside() {
  chroot "$dir" /usr/bin/env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8 \
    DEBIAN_FRONTEND=noninteractive "$@"
}

remove_fresh_debian() {
  # A node that was just stopped may still use its files.
  if mountpoint -q "$dir"; then umount --recursive --lazy "$dir"; fi
  if [ $keep = yes ]; then echo "kept: $dir"; else rm -rf --one-file-system "$dir"; fi
}

# The mirror that this machine's apt uses for a label, such as Debian-Security; empty: none.
mirror_of() {
  apt-get indextargets --format '$(REPO_URI)' 'Identifier: Packages' "Label: $1" 2>/dev/null | sed -n 1p
}

bootstrap() {
  local suite=$1 mirror security
  mirror=$(mirror_of Debian) security=$(mirror_of Debian-Security)
  say "debootstrap $suite"
  debootstrap --variant=minbase "$suite" "$dir" ${mirror:+"$mirror"} >"$dir.log" 2>&1 || {
    tail -n 20 "$dir.log"; die "debootstrap failed; its output is in $dir.log"; }
  rm -f "$dir.log"
  if [ -n "$security" ]; then echo "deb $security $suite-security main" >>"$dir/etc/apt/sources.list"; fi
  # How this machine reaches its mirrors (proxies, checks of dates) goes with them.
  apt-config dump Acquire | grep -E '::(Proxy|Check-Valid-Until|Check-Date) ' \
    >"$dir/etc/apt/apt.conf.d/90host" || true
}

mount_system_folders() {
  cp -L /etc/resolv.conf /etc/hosts "$dir/etc/" 2>/dev/null || true
  # Tests that mount disks or make network namespaces need these devices, and / must be a mount point.
  cp -a /dev/loop* /dev/net "$dir/dev/" 2>/dev/null || true
  mount --bind --make-private "$dir" "$dir"
  mount -t proc proc "$dir/proc"
  # Tests with a memory limit need control groups, of version 1 or 2.
  local groups=/sys/fs/cgroup/memory
  [ -d $groups ] || groups=/sys/fs/cgroup
  if [ -e $groups/cgroup.procs ]; then mkdir -p "$dir$groups" && mount --bind --make-private $groups "$dir$groups"; fi
  install -d -m 1777 "$dir/dev/shm"  # for PostgreSQL
  # Terminals, as every machine has them: tests talk to redis-cli as a person would.
  mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts "$dir/dev/pts"
  ln -sfn pts/ptmx "$dir/dev/ptmx"
}

# Debian 12 and 13 lack GCC 16, so it comes from conda-forge. It uses the headers and libraries of the Debian.
# Arguments: conda's name of the target, the folder, and the prefix of the commands.
install_gcc() {
  local tool
  micromamba create --yes --quiet --prefix "$dir$2" --relocate-prefix "$2" -c conda-forge "gxx_impl_$1=16" >/dev/null
  rm -f "$dir$2"/lib/lib{z,zstd}.so*  # they would hide Debian's, and a package can't depend on them
  for tool in gcc:gcc cc:gcc g++:g++ c++:g++; do
    printf '#!/bin/sh\nexec %s/bin/*-conda-linux-gnu-%s --sysroot=/ "$@"\n' "$2" "${tool#*:}" |
      install -m 755 /dev/stdin "$dir/usr/local/bin/${3:-}${tool%:*}"
  done
}

copy_checkout() {
  if [ $worktree = no ]; then git clone -q --no-hardlinks "$root" "$dir/root/seshat"; return; fi
  mkdir -p "$dir/root/seshat"
  git -C "$root" ls-files -z --cached --others --exclude-standard |
    (cd "$root" && tar --null --ignore-failed-read -T - -cf -) | tar -C "$dir/root/seshat" --no-same-owner -xf -
}

make_fresh_debian() {
  local suite
  case $release in
    12 | bookworm) release=12 suite=bookworm ;;
    13 | trixie) release=13 suite=trixie ;;
    *) die "--release takes 12 or 13" ;;
  esac
  [ "$(id -u)" = 0 ] || die "needs root, for debootstrap and chroot"
  command -v debootstrap >/dev/null || die "needs debootstrap: apt-get install debootstrap"
  command -v micromamba >/dev/null || die "needs micromamba, for GCC 16: see https://mamba.readthedocs.io"
  dir=$(realpath -m "${dir:-$(mktemp -d /var/tmp/seshat-fresh.XXXXXX)}")
  mkdir -p "$dir"
  [ -z "$(ls -A "$dir")" ] || die "$dir is not empty"
  chmod 755 "$dir"  # it becomes /, which other users than root must be able to enter
  trap 'before_removal; remove_fresh_debian' EXIT
  trap 'exit 130' INT TERM
  if [ -e "$tarball" ]; then
    say "unpacking $tarball"
    tar -C "$dir" -xf "$tarball"
    grep -q "^$release\\." "$dir/etc/debian_version" || die "$tarball does not contain Debian $release"
    mount_system_folders
  else
    bootstrap $suite
    mount_system_folders
    say "git, make and g++"
    inside apt-get update -qq
    inside apt-get install -y -qq --no-install-recommends git make g++ ca-certificates >/dev/null
    inside apt-get clean
    install_gcc "linux-$(uname -m | sed s/x86_//)" /opt/gcc
    echo /opt/gcc/lib >"$dir/etc/ld.so.conf.d/00-gcc.conf"
    inside ldconfig
    if [ -n "$tarball" ]; then tar -C "$dir" --one-file-system -caf "$tarball" .; fi
  fi
  copy_checkout
}

# The including script may replace this, to stop what it has started.
before_removal() { :; }

# Runs a command in the checkout, and says how long it took. Its output goes to /root/NAME.log.
timed_inside() {
  local log=$dir/root/$1.log command=$2 started=$SECONDS
  say "$command"
  if ! inside bash -c "cd /root/seshat && $command" >"$log" 2>&1 </dev/null; then
    tail -n 60 "$log"
    die "$command failed"
  fi
  tail -n "${3:-1}" "$log" | sed 's/^/    /'
  say "$command: done after $((SECONDS - started)) s"
}
