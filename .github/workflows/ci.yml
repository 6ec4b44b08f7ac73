# `.ci/run --help` describes the stages. This workflow has been checked with actionlint, but has never run.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: '17 5 * * 1' # each Monday, for the advisories and the newest dependencies

permissions:
  contents: read

jobs:
  stage:
    name: ${{ matrix.stage }}
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        stage: [lint, test, compat, long, servers]
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # The limits in benches/peers/counts.txt hold for this compiler.
      image: rust:1.100-trixie
      # The tests create namespaces, and wait until orphaned processes have been reaped.
      # Some keep their files in /dev/shm, for which Docker's default of 64 MiB is too small.
      options: --privileged --init --shm-size=2g
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.stage }}
      - if: matrix.stage == 'compat' || matrix.stage == 'servers'
        uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run --stage ${{ matrix.stage }}

  platform:
    name: ${{ matrix.os }}
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --no-fail-fast

  advisories:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/dependencies advisories

  # A new user gets the newest version of each dependency, not the one in our lock file.
  newest:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 90
    env:
      # Otherwise, cargo avoids the versions that need a newer Rust than our `rust-version`.
      CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS: allow
    steps:
      - uses: actions/checkout@v5
      - run: rustup update stable
      - run: cargo update
      - run: cargo test --no-fail-fast
      # `cargo test` builds no client of a database or cloud. This builds all, and needs no server.
      - run: tests/run --package streamraft-registers --test registers -- a_broken_credential
