name: GCC 16
description: Installs micromamba and GCC 16 in a Debian container, as scripts/fresh-machine does.
runs:
  using: composite
  steps:
    - shell: bash
      run: apt-get install -y --no-install-recommends g++  # for its headers and its linker
    - uses: mamba-org/setup-micromamba@v2
      with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
    - shell: bash
      run: |
        . scripts/fresh-debian.sh
        install_gcc linux-64 /opt/gcc
        echo /opt/gcc/lib >/etc/ld.so.conf.d/00-gcc.conf
        ldconfig
