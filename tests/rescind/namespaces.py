"""Namespaces and task queues that are isolated from the workers and sagas of other tests."""

import uuid
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from google.protobuf.duration_pb2 import Duration
from temporalio.api.operatorservice.v1 import ListSearchAttributesRequest
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from rescind.recovery import SWEEP_ID
from tests.rescind.sagas import until


async def new_namespace(address: str, kind: str) -> str:
    """Create a namespace and wait until all server components know it."""
    name = f"{kind}-{uuid.uuid4()}"
    client = await Client.connect(address, namespace=name)
    request = RegisterNamespaceRequest(
        namespace=name, workflow_execution_retention_period=Duration(seconds=86400)
    )
    await client.workflow_service.register_namespace(request)

    async def is_there() -> bool:
        try:
            await client.operator_service.list_search_attributes(ListSearchAttributesRequest(namespace=name))
            return [_ async for _ in client.list_workflows("", limit=1)] == []
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise
            return False

    await until(is_there)
    return name


@asynccontextmanager
async def client_with_sweeper(client: Client) -> AsyncGenerator[Client]:
    """Yield a client whose workers create the sweeper's schedule, which must not outlive the test."""
    try:
        yield client
    finally:
        await client.get_schedule_handle(SWEEP_ID).delete()


def define_task_queue(**options: Any) -> Any:
    """Return a fixture of a task queue whose worker, with these options, serves all the tests of a module."""

    async def task_queue(client: Client) -> AsyncIterator[str]:
        async with Worker(client, task_queue=f"module-{uuid.uuid4()}", **options) as worker:
            yield worker.task_queue

    return pytest.fixture(task_queue, scope="module")
