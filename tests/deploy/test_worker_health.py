"""When a worker is reported as unhealthy. test_compose_services.py waits for healthy ones."""

import asyncio
import sys

import pytest
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import Worker

from tests.deploy.conftest import DEPLOY
from tests.docs.errors.sockets import get_refused_address
from tests.support.forked import run

pytestmark = pytest.mark.release


@workflow.defn(sandboxed=False)
class Wait:
    """A workflow whose completion shows that its worker polls."""

    @workflow.run
    async def run(self) -> None:
        """Returns at once."""


async def health(task_queue: str, environment: dict[str, str]) -> tuple[int, str]:
    """The exit code of the check and what it printed."""
    command = [sys.executable, str(DEPLOY / "worker_health.py"), task_queue]
    result = await asyncio.to_thread(run, command, environment)
    return result.code, result.out + result.err


async def test_no_worker_on_the_task_queue(surroundings: dict[str, str]) -> None:
    """It is not healthy when nobody has asked for work there, as with a wrong task queue."""
    assert await health("nobody", surroundings) == (1, "last poll of nobody: never\n")


async def test_health_check_ignores_worker_on_another_host(surroundings: dict[str, str]) -> None:
    """Another container's worker does not make this one healthy."""
    client = await Client.connect(surroundings["TEMPORAL_ADDRESS"], identity="1@elsewhere")
    async with Worker(client, task_queue="elsewhere", workflows=[Wait]):
        await client.execute_workflow(Wait.run, id="elsewhere", task_queue="elsewhere")
        assert (await health("elsewhere", surroundings))[0] == 1


async def test_health_check_fails_without_traceback_if_temporal_is_unreachable(
    surroundings: dict[str, str],
) -> None:
    """It is not healthy when Temporal does not answer, and says so without a traceback."""
    code, said = await health("asked", surroundings | {"TEMPORAL_ADDRESS": get_refused_address()})
    assert code == 1
    assert said.startswith("Cannot reach Temporal: ")
    assert "Traceback" not in said
