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

  # Rescind reads private names of temporalio, the agent frameworks and the providers' clients. Users may install later
  # releases of them, while every other job runs the versions in constraints.txt.
  newest-dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      # Strands cannot share .venv, so its tests install it from this file into an environment of their own.
      - run: sed -i '/strands-agents==/d' constraints.txt
      - run: make venv PYTHON=python
      # One command resolves them together, within the bounds of Rescind's extras and of Temporal's integrations.
      - run: >-
          .venv/bin/python -m pip install --upgrade
          --editable '.[aws,http,langgraph,openai-agents,pydantic-ai,sqlalchemy,stripe]'
          temporalio temporalio-langgraph temporalio-openai-agents
          langchain langchain-core langgraph langgraph-prebuilt openai-agents 'pydantic-ai-slim[anthropic,google,openai]'
          boto3 botocore s3transfer httpx stripe SQLAlchemy
      - run: .venv/bin/python -m pip list
      - run: make --keep-going test test-ci
      # Most tests of the frameworks are release checks.
      - if: ${{ !cancelled() }}
        run: make release-check AREA=rescind/agents
      - if: ${{ !cancelled() }}
        run: .venv/bin/python -m pytest tests/docs/test_agent_activities_page.py -k strands
