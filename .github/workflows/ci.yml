name: ci

on:
  push:
    branches: [main]
  pull_request:

jobs:
  ci:
    runs-on: ubuntu-latest
    # The tests with real programs need root, network namespaces and the packages of Debian 12.
    container: { image: "rust:bookworm", options: --privileged --init }
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - name: Use the oldest supported Rust
        run: |
          msrv=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal -c clippy,rustfmt --no-self-update "$msrv"
          rustup default "$msrv"
      - uses: Swatinem/rust-cache@v2
      - run: bash .ci/run

  # Too slow for the loop of a change, because each builds all dependencies again.
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: cargo package -p quorate-core -p quorate-runtime -p quorate-tokio -p quorate-smol -p quorate-sim
      - run: cargo check --locked --manifest-path fuzz/Cargo.toml

  # The tests run only on Linux. This keeps the workspace compiling elsewhere.
  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: cargo check --locked --workspace --all-targets
