name: CI

on:
  push:
    branches: [main]
    tags: ["*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make test PYTHON=python

  # Installs the programs that the tests need, then runs make check, docs, test and test-ci.
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # The tests start their own Docker engines, and refuse to do so beside another.
      - run: sudo systemctl stop docker.socket docker && sudo ip link delete docker0
      # The Docker and file ownership tests need root, and a skipped test fails the run.
      - run: sudo env "PATH=$PATH" .ci/run
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: test-results
          path: build/test-results

  # Only this job pulls the third-party images. The trial of Compose builds stand-ins for them.
  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: docker compose build
      - run: docker compose up --wait --wait-timeout 600
      - run: docker compose exec -T worker sh -c "$(cat .ci/stories)"
        timeout-minutes: 10
      - if: ${{ failure() }}
        run: docker compose ps --all && docker compose logs --no-color
