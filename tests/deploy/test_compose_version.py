"""The CI tier runs on the Temporal server that Docker Compose uses."""

import re
from pathlib import Path

import pytest
from temporalio.api.workflowservice.v1 import GetSystemInfoRequest
from temporalio.client import Client

COMPOSE = Path(__file__).parents[2] / "docker-compose.yml"


@pytest.mark.ci
async def test_server_has_the_version_in_the_compose_file(stack_environment: dict[str, str]) -> None:
    """A developer may use any server, so another version is a skip. `.ci/run` fails on that."""
    server, *others = re.findall(r"image: temporalio/(?:server|admin-tools):(\S+)", COMPOSE.read_text())
    assert set(others) == {server}
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    running = (await client.workflow_service.get_system_info(GetSystemInfoRequest())).server_version
    if running.split(".")[:2] != server.split(".")[:2]:
        pytest.skip(
            f"the tests run on Temporal {running}, and Compose on {server}. Run `make compose-temporal`, and set "
            "RESCIND_TEMPORAL_BIN to the absolute path of .venv/compose-temporal/bin/temporal"
        )
