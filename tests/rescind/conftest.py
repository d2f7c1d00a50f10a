"""Workers with the toy tools, on a real Temporal server and ledger."""

import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind.ledger import Ledger
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import WORKFLOWS
from tests.rescind.toy_world import TOOLS, WORLDS, World
from tests.support.app import define_client

NewWorker = Callable[..., AbstractAsyncContextManager[Worker]]


@pytest.fixture(scope="session")
async def ledger(ledger_dsn: str) -> AsyncIterator[Ledger]:
    """A ledger client for inspecting records."""
    async with Ledger(ledger_dsn, connections=2) as opened:
        yield opened


client = define_client(TOOLS, scope="session")
"""A client of the dev server with the plugin and the toy tools."""


@pytest.fixture
def task_queue() -> str:
    """A task queue unique to this test."""
    return f"toy-{uuid.uuid4()}"


@pytest.fixture
def new_worker(client: Client, task_queue: str) -> NewWorker:
    """A factory of toy workers. They have no workflow cache, so that each task replays from the start."""

    @asynccontextmanager
    async def worker(**options: Any) -> AsyncGenerator[Worker]:
        chosen: dict[str, Any] = {"max_cached_workflows": 0, "workflows": WORKFLOWS} | options
        async with Worker(client, task_queue=task_queue, **chosen) as running:
            yield running

    return worker


@pytest.fixture
async def toy_worker(new_worker: NewWorker) -> AsyncIterator[Worker]:
    """A running toy worker."""
    async with new_worker() as running:
        yield running


@pytest.fixture
def world() -> World:
    """External state unique to this test."""
    name = f"world-{uuid.uuid4()}"
    made = WORLDS[name]
    made.name = name
    return made


@pytest.fixture
def sagas(client: Client, ledger: Ledger, task_queue: str) -> Sagas:
    """A helper that starts and inspects toy workflows."""
    return Sagas(client, ledger, task_queue)
