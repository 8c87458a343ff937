name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

# A second run for one tag waits for the first.
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu}
          - {runner: ubuntu-24.04, target: x86_64-unknown-linux-musl}
          - {runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu}
          - {runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl}
          - {runner: macos-15-intel, target: x86_64-apple-darwin}
          - {runner: macos-latest, target: aarch64-apple-darwin}
          - {runner: windows-latest, target: x86_64-pc-windows-msvc}
    runs-on: ${{ matrix.runner }}
    # There is no cache, so that a release is built from its source alone.
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.12"}
      - run: rustup default 1.100 && rustup target add ${{ matrix.target }}
      - run: python scripts/release.py ${TAG:+--tag "$TAG"} --target ${{ matrix.target }}
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
      - if: ${{ !endsWith(matrix.target, 'musl') }}
        run: python python/check_install.py target/dist/*.whl
      - if: ${{ endsWith(matrix.target, 'musl') }}
        run: docker run --rm -v "$PWD:/source" -w /source python:3.12-alpine python python/check_install.py target/dist/*.whl
      - uses: actions/upload-artifact@v6
        with: {name: "${{ matrix.target }}", path: target/dist}

  draft:
    if: ${{ github.event_name == 'push' }}
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with: {merge-multiple: true}
      - run: sha256sum --check ./*.sha256
      - run: gh release create "$GITHUB_REF_NAME" ./* --draft --verify-tag --notes "See CHANGELOG.md."
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
