name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

jobs:
  search:
    runs-on: ubuntu-latest
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v7
      - uses: Swatinem/rust-cache@v2
      - run: bash .ci/nightly
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures
          path: failures
