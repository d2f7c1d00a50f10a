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
    timeout-minutes: 180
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
      - run: sudo systemctl stop docker.socket docker && sudo ip link delete docker0
      - run: sudo env "PATH=$PATH" .ci/release-check
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: test-results
          path: build/test-results

  # The list comes from the files, so a new folder of tests cannot be forgotten.
  list-areas:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      areas: ${{ steps.list.outputs.areas }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          areas=$(git ls-files 'tests/*/test_*.py' | sed -E 's#^tests/(((rescind|system)/)?[^/]+).*#\1#' |
            jq --raw-input --null-input --compact-output '[inputs] | unique')
          echo "areas=$areas" >>"$GITHUB_OUTPUT"

  # The weekly run has the full sizes, and every run has the planted faults. Both scripts draw a new seed, and print it.
  trials:
    needs: list-areas
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        area: ${{ fromJSON(needs.list-areas.outputs.areas) }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # the cost check may count the commit that recorded its limits
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # The tests start their own Docker engines, and refuse to do so beside another.
      - run: sudo systemctl stop docker.socket docker && sudo ip link delete docker0
      # The Docker and file ownership tests need root, and a skipped test fails the run.
      - run: sudo env "PATH=$PATH" ".ci/$SCRIPT" "AREA=$AREA"
        env:
          SCRIPT: ${{ (github.event_name == 'schedule' || matrix.area == 'mutants') && 'soak' || 'trials' }}
          AREA: ${{ matrix.area }}
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: test-results-${{ strategy.job-index }}
          path: build/test-results

  # Rescind reads private names of temporalio, the agent frameworks, Apprise and the providers' clients. Users may
  # install later releases of them, while every other job runs the versions in constraints.txt.
  newest-dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      # Strands cannot share .venv, so its tests install it from this file into an environment of their own.
      - run: sed -i '/strands-agents==/d' constraints.txt
      - run: make venv PYTHON=python
      # One command resolves them together, within the bounds of Rescind's extras and of Temporal's integrations.
      - run: >-
          .venv/bin/python -m pip install --upgrade
          --editable '.[apprise,aws,docker,http,langgraph,openai-agents,pydantic-ai,sqlalchemy,stripe]'
          temporalio temporalio-langgraph temporalio-openai-agents
          langchain langchain-core langgraph langgraph-prebuilt openai-agents 'pydantic-ai-slim[anthropic,google,openai]'
          apprise boto3 botocore s3transfer docker httpx stripe SQLAlchemy
      - run: .venv/bin/python -m pip list
      - run: make --keep-going test test-ci
      # Further tests of the frameworks and of the alert channels are in the later tiers.
      - if: ${{ !cancelled() }}
        run: make release-check trials AREA=rescind/agents
      - if: ${{ !cancelled() }}
        run: make release-check AREA=rescind/alerts
      - if: ${{ !cancelled() }}
        run: .venv/bin/python -m pytest tests/docs/test_agent_activities_page.py -k strands
      # The tests of Docker's client start an engine of their own, as root.
      - if: ${{ !cancelled() }}
        run: |
          sudo systemctl stop docker.socket docker && sudo ip link delete docker0
          sudo .ci/release-check AREA=rescind/tools/test_container.py
