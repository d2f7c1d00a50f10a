"""The console keeps one client, whose connection Temporal closes every few minutes."""

from unittest.mock import AsyncMock

import pytest
from temporalio.api.workflowservice.v1 import DescribeNamespaceResponse
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.temporal_reads._namespace import fetch_namespace_id


def fail_once(message):
    client = AsyncMock(namespace="shop")
    client.workflow_service.describe_namespace.side_effect = [
        RPCError(message, RPCStatusCode.CANCELLED, b""),
        DescribeNamespaceResponse(namespace_info={"id": "17"}),
    ]
    return client


async def test_request_on_a_closing_connection_is_repeated():
    assert await fetch_namespace_id(fail_once("operation was canceled")) == "17"


async def test_request_that_timed_out_is_not_repeated():
    with pytest.raises(RPCError):
        await fetch_namespace_id(fail_once("Timeout expired"))
