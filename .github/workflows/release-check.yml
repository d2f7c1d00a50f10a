name: Release checks

on:
  schedule:
    - cron: "17 3 * * 1"
  push:
    tags: ["*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release-check:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The Docker and file ownership tests need root, and a skipped test fails the run.
      - run: sudo .ci/run
      - if: ${{ !cancelled() }}
        run: sudo .ci/release-check
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: test-results
          path: build/test-results
