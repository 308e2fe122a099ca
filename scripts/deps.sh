#!/usr/bin/env bash
# Installs the packages that Seshat needs. If nothing is missing, it prints nothing and is quick.
set -euo pipefail

usage() {
  cat <<'END'
usage: scripts/deps.sh [--build-only | --run | --test | --check] [--with-sql] [--with-node] [--with-apps]
                       [--with-packaging] [--dry-run]

  --build-only  only what `make` needs: a compiler, asio, RocksDB, zstd, gRPC and toml++; where they are
                packaged, also libmicrohttpd, jemalloc and Lua 5.1, which are optional
  --run         also what `make run` and `make cluster` need: redis-cli and Python
  --test        also what `make test` needs: Catch2 and pytest
  --check       also what `make check` needs: redis-py, hiredis, clang's tools, valgrind (the default)
  --with-sql    also PostgreSQL, for sql.enabled; --check includes it
  --with-node   also Node.js and npm, for the tests of JavaScript clients and of the page; npm is large
  --with-apps   also PHP, Ruby and applications that use Redis, for `make apps-test`; these are many
  --with-packaging  also the tools of `make deb` and `make archive`; --check includes them
  --dry-run     only print what is missing; exit 1 if anything is

On Debian and Ubuntu, apt-get installs missing packages, with sudo unless run by root. On other systems, this
prints what to install and exits with 1, until pkg-config and the compiler find everything that is not optional.
If PKG_CONFIG_PATH points to your own RocksDB, this installs nothing, even on Debian.
In the conda environment of scripts/environment.yml, it adds nanopb and Lua to that environment.
END
}

use_conda="With conda, it builds on any Linux, and without root: see scripts/environment.yml."

# package, or package=command if the command is enough, however it was installed
build_packages=(make=make g++=g++ pkg-config=pkg-config libasio-dev librocksdb-dev libzstd-dev libgrpc++-dev
  libprotobuf-dev libssl-dev libmicrohttpd-dev libtomlplusplus-dev libnanopb-dev nanopb liblua5.1-0-dev libjemalloc-dev)
run_packages=(redis-tools=redis-cli python3=python3)
test_packages=(catch2 python3-pytest python3-pytest-xdist)
check_packages=(redis-tools=redis-benchmark python3 python3-redis python3-yaml python3-psycopg2 clang-22=clang++-22
  clang-format-22=clang-format-22 clang-tidy-22=clang-tidy-22 openssl=openssl iproute2=ip mount=mount e2fsprogs=mkfs.ext4 xz-utils=xz
  curl=curl procps=pgrep groff-base=groff rclone=rclone
  valgrind=valgrind strace=strace libhiredis-dev cmake=cmake prometheus=prometheus
  prometheus-redis-exporter=prometheus-redis-exporter)
sql_packages=(postgresql)
packaging_packages=(binutils=strip dpkg-dev=dpkg-shlibdeps patchelf=patchelf python3=python3)
node_packages=(nodejs=node npm=npm)
# Debian's packages in tests/apps/packages.txt, without their versions
apps_packages() {
  awk '$2 == "debian" { for (i = 3; i <= NF; i++) { sub(/@.*/, "", $i); print $i } }' \
    "$(dirname "${BASH_SOURCE[0]}")/../tests/apps/packages.txt" | sort -u
}

# Each level includes the ones before it.
build=0 run=1 test=2 check=3
level=$check with_sql=no with_node=no with_apps=no with_packaging=no dry_run=no
for arg in "$@"; do
  case $arg in
    --build-only) level=$build ;;
    --run) level=$run ;;
    --test) level=$test ;;
    --check) level=$check ;;
    --with-sql) with_sql=yes ;;
    --with-node) with_node=yes ;;
    --with-apps) with_node=yes with_apps=yes ;;
    --with-packaging) with_packaging=yes ;;
    --dry-run) dry_run=yes ;;
    -h | --help) usage; exit 0 ;;
    *) echo "scripts/deps.sh: unknown option $arg" >&2; usage >&2; exit 2 ;;
  esac
done

wanted=("${build_packages[@]}")
if [ $level -ge $run ]; then wanted+=("${run_packages[@]}"); fi
if [ $level -ge $test ]; then wanted+=("${test_packages[@]}"); fi
if [ $level -ge $check ]; then wanted+=("${check_packages[@]}"); with_sql=yes with_packaging=yes; fi
if [ $with_packaging = yes ]; then wanted+=("${packaging_packages[@]}"); fi
# 15 or newer, however it was installed
have_postgres() {
  local program
  for program in $(command -v postgres) /usr/lib/postgresql/*/bin/postgres /usr/pgsql-*/bin/postgres; do
    if "$program" --version 2>/dev/null | grep -qE '\) (1[5-9]|[2-9][0-9])'; then return 0; fi
  done
  return 1
}
if [ $with_sql = yes ] && ! have_postgres; then wanted+=("${sql_packages[@]}"); fi
if [ $with_node = yes ]; then wanted+=("${node_packages[@]}"); fi
if [ $with_apps = yes ]; then mapfile -t -O ${#wanted[@]} wanted < <(apps_packages); fi

# For `make fuzz`. Where clang brings it along, there is no package of its own.
fuzzer_package=libclang-rt-22-dev
have_fuzzer() { compgen -G "$(clang++-22 -print-resource-dir 2>/dev/null)/lib/*/libclang_rt.fuzzer*" >/dev/null; }

missing_debian_packages() {
  local entry name installed
  installed=$(dpkg-query -W -f '${Package} ${db:Status-Status}\n' "${wanted[@]%%=*}" 2>/dev/null || true)
  for entry in "${wanted[@]}"; do
    name=${entry%%=*}
    if grep -qxF "$name installed" <<<"$installed"; then continue; fi
    if [ "$name" != "$entry" ] && command -v "${entry#*=}" >/dev/null; then continue; fi
    echo "$name"
  done
  if [ $level -ge $check ] && ! have_fuzzer; then echo $fuzzer_package; fi
}

install_debian_packages() {
  local as_root=()
  if [ "$(id -u)" != 0 ]; then
    if ! command -v sudo >/dev/null; then
      echo "not root, and there is no sudo. As root: apt-get install --no-install-recommends $*" >&2
      echo "$use_conda" >&2
      return 1
    fi
    as_root=(sudo)
  fi
  as_root+=(env DEBIAN_FRONTEND=noninteractive)
  # This may fail because of an unrelated package source. The installation shows what is really missing.
  "${as_root[@]}" apt-get update || echo "apt-get update failed; continuing with the existing package lists" >&2
  local package packages=()
  for package in "$@"; do
    if [[ $package == *clang*-22* ]] && ! apt-cache show "$package" >/dev/null 2>&1; then
      echo "this release has no package $package. \`make lint\` and \`make fuzz\` need clang 22: see https://apt.llvm.org" >&2
    else
      packages+=("$package")
    fi
  done
  set -- "${packages[@]}"
  local install=("${as_root[@]}" apt-get -o DPkg::Lock::Timeout=300 install -y --no-install-recommends)
  # The package would create a database and start a server on port 5432, which Seshat needs.
  local no_server=/etc/postgresql-common/createcluster.d/seshat.conf status=0
  if [[ " $* " == *" postgresql "* ]]; then
    "${install[@]}" postgresql-common
    "${as_root[@]}" sh -c "mkdir -p ${no_server%/*} && echo 'create_main_cluster = false' > $no_server"
  fi
  "${install[@]}" "$@" || status=$?
  "${as_root[@]}" rm -f $no_server
  [ $status = 0 ]
  # The tests need only the programs, but these packages also start servers.
  local server
  for server in prometheus prometheus-redis-exporter; do
    if [[ " $* " == *" $server "* ]] && command -v systemctl >/dev/null; then
      "${as_root[@]}" systemctl disable --now $server >/dev/null 2>&1 || true
    fi
  done
}

have_header() {
  # shellcheck disable=SC2086  # the flags are several words
  printf '#if !__has_include(<%s>)\n#error\n#endif\n' "$1" |
    $compiler ${CPPFLAGS:-} ${CXXFLAGS:-} -x c++ -E - >/dev/null 2>&1
}

# Prints, one a line, what neither pkg-config nor the compiler finds. `make` reports optional libraries itself.
missing_elsewhere() {
  local tool package python=${PYTHON:-/usr/bin/python3}
  command -v "$python" >/dev/null || python=${PYTHON:-python3}  # the Makefile runs the tests with this one
  command -v "${PKG_CONFIG:-pkg-config}" >/dev/null || echo pkg-config
  for package in rocksdb libzstd grpc++ openssl; do
    "${PKG_CONFIG:-pkg-config}" --exists $package 2>/dev/null || echo "$package (pkg-config does not find it)"
  done
  compiler=${CXX:-$(command -v g++ || command -v clang++ || true)}
  if [ -z "$compiler" ]; then echo "g++ 16 or clang 22, or newer"; return; fi
  command -v nanopb_generator >/dev/null || command -v nanopb_generator.py >/dev/null || echo "nanopb's generator"
  have_header pb.h || have_header nanopb/pb.h || echo "nanopb (pb.h)"
  have_header asio.hpp || echo "asio (asio.hpp)"
  have_header toml++/toml.h || echo "toml++ (toml++/toml.h)"
  if [ $with_sql = yes ] && ! have_postgres; then echo "the server of PostgreSQL 15 or newer, with dblink (contrib)"; fi
  if [ $level -lt $run ]; then return; fi
  command -v python3 >/dev/null || echo python3
  command -v redis-cli >/dev/null || echo "redis-cli is not installed; any other Redis client works, too" >&2
  if [ $level -lt $test ]; then return; fi
  have_header catch2/catch.hpp || have_header catch2/catch_all.hpp || echo "Catch2 (catch2/)"
  "$python" -c 'import xdist' 2>/dev/null || echo "pytest and pytest-xdist ($python -c 'import xdist')"
  if [ $level -lt $check ]; then return; fi
  for tool in redis-cli redis-benchmark python3 clang++ clang-tidy cmake prometheus; do
    command -v $tool >/dev/null || echo "$tool"
  done
  pkg-config --exists hiredis 2>/dev/null || echo "hiredis (pkg-config hiredis)"
  "$python" -c 'import redis' 2>/dev/null || echo "redis-py ($python -c 'import redis')"
  "$python" -c 'import psycopg2' 2>/dev/null || echo "psycopg 2 ($python -c 'import psycopg2')"
  "$python" -c 'import yaml' 2>/dev/null || echo "PyYAML ($python -c 'import yaml')"
}

names_elsewhere() {
  cat <<'END'

Package names (not tested):
  Fedora    make gcc-c++ pkgconf-pkg-config asio-devel rocksdb-devel libzstd-devel grpc-devel protobuf-devel
            openssl-devel libmicrohttpd-devel tomlplusplus-devel catch-devel nanopb-devel nanopb-generator;
            tests: redis python3-redis python3-pyyaml hiredis-devel clang
            clang-tools-extra compiler-rt valgrind strace golang-github-prometheus
  Arch      base-devel asio rocksdb zstd grpc protobuf openssl libmicrohttpd tomlplusplus catch2 nanopb (AUR);
            tests: redis python-redis python-yaml hiredis clang compiler-rt valgrind strace prometheus
  Homebrew  make pkgconf asio rocksdb zstd grpc protobuf openssl libmicrohttpd tomlplusplus catch2 nanopb;
            tests: redis hiredis llvm prometheus
            (build with `gmake CPPFLAGS=-I$(brew --prefix)/include LDFLAGS=-L$(brew --prefix)/lib`)
The tests also need cmake, and pytest, pytest-xdist and psycopg2 for Python.
Lua scripts (EVAL) also need the source of Lua 5.1.5: unpack it in this folder.
END
}

has_own_libraries() {
  [ -n "${PKG_CONFIG_PATH:-}${PKG_CONFIG_LIBDIR:-}" ] || return 1
  local prefix
  prefix=$("${PKG_CONFIG:-pkg-config}" --variable=prefix rocksdb 2>/dev/null) && [ "$prefix" != /usr ]
}

if [ -n "${CONDA_PREFIX:-}" ] && [ -e "$CONDA_PREFIX/lib/pkgconfig/rocksdb.pc" ]; then
  export PKG_CONFIG_LIBDIR=$CONDA_PREFIX/lib/pkgconfig PYTHON=${PYTHON:-python3}
  [ $dry_run = yes ] || "$(dirname "$0")/conda-sources"
fi

# These releases lack RocksDB 7.
is_too_old() (
  . /etc/os-release
  [[ ${UBUNTU_CODENAME:-${VERSION_CODENAME:-}} =~ ^(bionic|focal|jammy|buster|bullseye)$ ]]
)

if command -v apt-get >/dev/null && command -v dpkg-query >/dev/null && ! has_own_libraries; then
  if is_too_old; then
    echo "The libraries of this system are too old: Seshat needs those of Debian 12 or Ubuntu 24.04. $use_conda" >&2
    exit 1
  fi
  mapfile -t missing < <(missing_debian_packages)
  if [ ${#missing[@]} = 0 ]; then exit 0; fi
  echo "missing: ${missing[*]}"
  if [ $dry_run = yes ]; then exit 1; fi
  echo "installing them with apt-get: this usually takes less than a minute ..."
  install_debian_packages "${missing[@]}"
else
  absent=$(missing_elsewhere)  # not mapfile, which the bash of macOS lacks
  if [ -z "$absent" ]; then exit 0; fi
  echo "Please install:"
  sed 's/^/  /' <<<"$absent"
  names_elsewhere
  [ -n "${CONDA_PREFIX:-}" ] || echo "$use_conda"
  exit 1
fi
