# All that `make run` and `make test` need, on any Linux and without root:
#
#   conda env create --file scripts/environment.yml && conda activate seshat     # or mamba, or micromamba
#
# conda-forge lacks nanopb and Lua 5.1, so the build adds them (scripts/conda-sources).
# For SQL, add the package postgresql.
name: seshat
channels: [conda-forge, nodefaults]
dependencies:
  - gxx=16
  - binutils
  - make
  - pkg-config
  - curl
  - patchelf  # for `make archive`
  - asio
  - rocksdb=11
  - zstd
  - zlib
  - libgrpc
  - tomlplusplus
  - openssl=3
  - libmicrohttpd
  - gnutls
  - jemalloc
  - protobuf=7  # for nanopb's generator
  - redis-server  # for redis-cli
  - catch2=3
  - python
  - pytest
  - pytest-xdist
