# Each job calls a target of the Makefile, so you can repeat it on your own machine.
name: CI

on:
  push:
    branches: [main]
    tags: ['v*']
  pull_request:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
    container:
      image: debian:${{ matrix.debian }}
      options: --privileged --init  # for loop devices, namespaces and control groups
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
      - run: make check

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        target: [asan, tsan, sim, sim-mutants, sim-sql, fuzz, upgrade-test]
    container:
      image: debian:12
      options: --privileged --init  # for loop devices, namespaces and control groups
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # upgrade-test builds the last release
      - run: git config --global --add safe.directory "$PWD"
      - run: make deps
      - run: make ${{ matrix.target }}

  packages:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      image: debian:12
      options: --privileged --init  # for loop devices, namespaces and control groups
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
      - run: apt-get install -y --no-install-recommends debootstrap python3 && git config --global safe.directory "$PWD"
      - run: make release
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: build/dist
