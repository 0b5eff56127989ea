name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

jobs:
  search:
    runs-on: ubuntu-latest
    # The tests with real programs need root, network namespaces and the packages of Debian 12.
    container: { image: "rust:bookworm", options: --privileged --init }
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
      - run: rustup component add clippy
      - uses: Swatinem/rust-cache@v2
      - run: bash .ci/nightly
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures
          path: failures
