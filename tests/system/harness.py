"""What the system suites share: setup, workers and the outcomes of sagas."""

import asyncio
import json
import shutil
from collections.abc import AsyncGenerator, Generator, Iterable, Mapping
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import CancelledError, TerminatedError
from temporalio.service import RPCError, RPCStatusCode

from rescind import RescindPlugin, SagaReport
from rescind._core.ledger._views import SagaView
from rescind.ledger import Ledger, install
from tests.rescind.sagas import Handle, until
from tests.rescind.tools.fake_providers import FakeProviders
from tests.support.application import LEDGER_LOGIN
from tests.support.faults.process import Process

STALL_SECONDS = 400
"""A saga that runs for longer counts as stalled."""

_BUSY = (RPCStatusCode.DEADLINE_EXCEEDED, RPCStatusCode.RESOURCE_EXHAUSTED, RPCStatusCode.UNAVAILABLE)
_INTERRUPTIONS = {CancelledError: "CANCELED", TerminatedError: "TERMINATED"}


async def connect(stack: Mapping[str, str], plugin: RescindPlugin | None = None) -> Client:
    """Install the ledger and connect to Temporal. Only a worker's client needs the plugin."""
    install(stack["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    if plugin:
        return await Client.connect(stack["TEMPORAL_ADDRESS"], plugins=[plugin])
    return await Client.connect(stack["TEMPORAL_ADDRESS"], data_converter=pydantic_data_converter)


def create_app_database(stack: Mapping[str, str], name: str) -> tuple[str, str]:
    """Return the superuser's and the application's DSN of a new database, which lasts as long as the stack."""
    admin, application = stack["RESCIND_LEDGER_ADMIN_DSN"], json.loads(stack["RESCIND_DATABASES"])["app"]
    with psycopg.connect(admin, autocommit=True) as connection:
        create = sql.SQL("CREATE DATABASE {} OWNER app TEMPLATE template0")
        connection.execute(create.format(sql.Identifier(name)))
    return make_conninfo(admin, dbname=name), make_conninfo(application, dbname=name)


def copy_repositories(stack: Mapping[str, str], names: Iterable[str], folder: Path) -> dict[str, Path]:
    """Return a copy of the application's bare repository for each name."""
    template = json.loads(stack["RESCIND_GIT_REMOTES"])["app"]
    return {name: shutil.copytree(template, folder / "git" / f"{name}.git") for name in names}


@asynccontextmanager
async def run_example_worker(environment: dict[str, str], queue: str, log: Path) -> AsyncGenerator[Process]:
    """Yield a process of worker.py once it polls, and kill it when the block exits."""
    async with Process(["worker.py", "--task-queue", queue], environment, log) as process:
        await process.line("polls the task queue", within=120)
        yield process


async def wait_for_outcome(handle: Handle, within: float | None = STALL_SECONDS) -> tuple[str, Any]:
    """Return COMPLETED and the result, or a failure's type and first detail, or RUNNING if the time is up."""
    try:
        return "COMPLETED", await asyncio.wait_for(_poll_result(handle), within)
    except TimeoutError:
        return "RUNNING", None
    except WorkflowFailureError as failure:
        cause = failure.cause
        details = getattr(cause, "details", None) or [None]
        return _INTERRUPTIONS.get(type(cause)) or str(getattr(cause, "type", cause)), details[0]


async def _poll_result(handle: Handle) -> Any:
    while True:
        try:
            return await handle.result()
        except RPCError as error:
            if error.status not in _BUSY:  # a server with a thousand long polls drops some of them
                raise


async def wait_for_report(handle: Handle) -> tuple[str, SagaReport | None]:
    """Wait without a time limit, and return the outcome and the report in a failure."""
    outcome, detail = await wait_for_outcome(handle, within=None)
    return outcome, SagaReport.model_validate(detail) if detail and outcome != "COMPLETED" else None


async def wait_until_idle(sandbox: FakeProviders) -> None:
    """Wait until no call to a fake provider can still take effect."""

    async def is_idle() -> bool:
        return not any(call["under_way"] for call in await sandbox.get("/admin/calls"))

    await until(is_idle)


async def fetch_namespace_id(client: Client) -> str:
    """Return the prefix that the ledger adds to the IDs of this client's sagas."""
    request = DescribeNamespaceRequest(namespace=client.namespace)
    return (await client.workflow_service.describe_namespace(request, retry=True)).namespace_info.id


def get_saga_id(handle: Handle) -> str:
    """Return the ID of a workflow's saga within its namespace."""
    return f"{handle.id}/{handle.first_execution_run_id}"


async def fetch_verified_saga(ledger: Ledger, client: Client, handle: Handle) -> SagaView | None:
    """Read a workflow's saga from the ledger, and assert that its rows agree with its journal."""
    view = await ledger.show(f"{await fetch_namespace_id(client)}/{get_saga_id(handle)}")
    differences = (await ledger.verify(view.id)).differences if view else []
    assert not differences, differences
    return view


@contextmanager
def ignore_closed_workflow() -> Generator[None]:
    """Suppress the error of a request to a workflow that has closed first."""
    try:
        yield
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
