name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The tests mount file systems and boot systemd.
      options: --privileged --init
    env:
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_CODEGEN_UNITS: 1
    steps:
      - uses: actions/checkout@v7
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      - uses: actions/cache@v6
        with:
          path: ~/.cache/kvstore/rocksdb
          key: rocksdb-${{ hashFiles('.cargo/config.toml') }}
      - run: make lint
      - run: make test
        if: ${{ !cancelled() }}
      - run: make test-system
        if: ${{ !cancelled() }}
      # This check is not in `make lint`, because it downloads a database that changes daily.
      - run: target/packages/cargo-deny/bin/cargo-deny --locked check advisories
        if: ${{ !cancelled() }}
