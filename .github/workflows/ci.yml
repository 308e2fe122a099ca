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
      - uses: ./.github/actions/gcc
      - run: make check

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        target: [nightly-test, lint, asan, tsan, sim, sim-mutants, sim-sql, fuzz, upgrade-test]
    container:
      image: debian:12
      options: --privileged --init  # for loop devices, namespaces and control groups
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # upgrade-test builds the last release
      - run: git config --global --add safe.directory "$PWD"
      - uses: ./.github/actions/gcc
      - run: make deps
      - run: make ${{ matrix.target }}

  compose:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: docker compose --file scripts/deploy/compose.yaml up --wait  # it also compiles
      - run: docker compose --file scripts/deploy/compose.yaml exec seshat-1 seshat status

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
      - uses: ./.github/actions/gcc
      - run: |
          grep -qx "appVersion: ${GITHUB_REF_NAME#v}" scripts/deploy/chart/Chart.yaml  # the chart installs this tag's image
      - run: make release
      - run: test -e "build/dist/seshat-${GITHUB_REF_NAME#v}.tar.gz"  # the tag names this version
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: build/dist

  publish:
    needs: packages
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions: {contents: write, packages: write}
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: {name: packages, path: build/dist}
      - name: The images, from the archive
        run: |
          prefix=build/stage/source/build/archive/root/usr/local
          mkdir -p $prefix && tar -C $prefix --strip-components=1 -xf build/dist/seshat-*-linux-*.tar.gz
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          for sql in 0 1; do
            docker build --file scripts/deploy/Dockerfile --build-context build=build/stage --build-arg SQL=$sql --tag "$image" .
            docker run --rm "$image" --check-config
            docker push "$image"
            image+=-sql
          done
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "docs/changelog.md lists the changes." build/dist/*
