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
          fetch-depth: 0 # the cost check may count the commit that recorded its limits
      # The tests start their own Docker engines, and refuse to do so beside another.
      - run: sudo systemctl stop docker.socket docker && sudo ip link delete docker0
      # The Docker and file ownership tests need root, and a skipped test fails the run.
      - run: sudo .ci/run
      - if: ${{ !cancelled() }}
        run: sudo .ci/release-check
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: test-results
          path: build/test-results

  # Users may install any later temporalio 1.x, while every other job runs the version in constraints.txt.
  newest-temporalio:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make venv PYTHON=python
      # The extras add the newest releases of Temporal's agent integrations that Rescind accepts.
      - run: .venv/bin/python -m pip install --upgrade --editable '.[langgraph,openai-agents]' temporalio temporalio-langgraph temporalio-openai-agents
      - run: .venv/bin/python -m pip show temporalio
      - run: make --keep-going test test-ci
