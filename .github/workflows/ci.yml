name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A new push cancels the run for the previous one.
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # The chaos tests create network namespaces, and several tests leave processes for init to reap.
      # With 1 GiB free in /dev/shm, the test servers keep their data there, and never wait for the disk.
      options: --privileged --init --shm-size=2g
    steps:
      # The upgrade tests take the last release from the history.
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-node@v6
        with: {node-version: "26"}
      # .ci/run keeps the compiled dependencies in the first folder.
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/redfence
            /usr/local/cargo/registry
          key: gate-rust-1.100-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: .ci/run

  readme:
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04, macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.12"}
      # Only downloads are kept, so that the commands build as they do in a fresh clone.
      - uses: actions/cache@v5
        with:
          path: ~/.cargo/registry
          key: registry-${{ matrix.system }}-${{ hashFiles('Cargo.lock') }}
      - run: rustup default 1.100
      - run: scripts/readme

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: scripts/compose-test
