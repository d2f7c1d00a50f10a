"""What Docker is told about a worker."""

import asyncio
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind_dev.ports import any_free
from tests.deploy.conftest import DEPLOY

pytestmark = pytest.mark.release


@workflow.defn
class Wait:
    """A workflow whose completion shows that its worker polls."""

    @workflow.run
    async def run(self) -> None:
        """Returns at once."""


@asynccontextmanager
async def poller(client: Client, task_queue: str) -> AsyncGenerator[None]:
    """Run a worker, whose first poll has reached Temporal on entry."""
    # The sandbox would import this file again, and with it the stand-ins, which it refuses.
    runner = UnsandboxedWorkflowRunner()
    async with Worker(client, task_queue=task_queue, workflows=[Wait], workflow_runner=runner):
        await client.execute_workflow(Wait.run, id=task_queue, task_queue=task_queue)
        yield


async def health(task_queue: str, environment: dict[str, str]) -> tuple[int | None, str]:
    """The exit code of the check and what it printed."""
    command = (sys.executable, str(DEPLOY / "worker_health.py"), task_queue)
    process = await asyncio.create_subprocess_exec(
        *command, env=environment, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    output, _ = await process.communicate()
    return process.returncode, output.decode()


async def test_health_check_passes_for_polling_worker(surroundings: dict[str, str]) -> None:
    client = await Client.connect(surroundings["TEMPORAL_ADDRESS"])
    async with poller(client, "asked"):
        code, said = await health("asked", surroundings)
    assert code == 0, said
    assert said.startswith("last poll of asked: 20")


async def test_no_worker_on_the_task_queue(surroundings: dict[str, str]) -> None:
    """It is not healthy when nobody has asked for work there, as with a wrong task queue."""
    assert await health("nobody", surroundings) == (1, "last poll of nobody: never\n")


async def test_health_check_ignores_worker_on_another_host(surroundings: dict[str, str]) -> None:
    """Another container's worker does not make this one healthy."""
    client = await Client.connect(surroundings["TEMPORAL_ADDRESS"], identity="1@elsewhere")
    async with poller(client, "elsewhere"):
        assert (await health("elsewhere", surroundings))[0] == 1


async def test_health_check_fails_without_traceback_if_temporal_is_unreachable(
    surroundings: dict[str, str],
) -> None:
    """It is not healthy when Temporal does not answer, and says so without a traceback."""
    code, said = await health("asked", surroundings | {"TEMPORAL_ADDRESS": f"127.0.0.1:{any_free()}"})
    assert code == 1
    assert said.startswith("Cannot reach Temporal: ")
    assert "Traceback" not in said
