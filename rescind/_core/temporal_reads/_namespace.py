"""Reads the ID of a client's namespace from Temporal."""

from datetime import timedelta

from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError

_RPC_TIMEOUT = timedelta(seconds=8)


async def fetch_namespace_id(client: Client) -> str:
    """Return the ID of the client's namespace, which prefixes saga IDs in the ledger."""
    request = DescribeNamespaceRequest(namespace=client.namespace)
    try:
        description = await client.workflow_service.describe_namespace(request, timeout=_RPC_TIMEOUT)
    except RPCError as error:
        # Temporal closes each connection after a few minutes. The SDK's retries would also delay the news of an outage.
        if "operation was canceled" not in error.message:
            raise
        description = await client.workflow_service.describe_namespace(request, timeout=_RPC_TIMEOUT)
    return description.namespace_info.id
