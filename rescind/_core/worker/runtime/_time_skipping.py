"""Recognizes the time-skipping server, on which applications run their own tests."""

from weakref import WeakSet

from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode, ServiceClient

from rescind._core._timings import TIMINGS

_real_servers: WeakSet[ServiceClient] = WeakSet()


async def is_time_skipping(client: Client) -> bool:
    """Return whether this is the time-skipping server, which is the only one that lacks visibility queries.

    Only the answer "no" is remembered, because a proxy that is restarting may also deny knowing the request.
    """
    if client.service_client not in _real_servers:
        try:
            await client.count_workflows(
                "WorkflowId = 'rescind'", rpc_timeout=TIMINGS.search_attribute_timeout
            )
        except RPCError as error:
            if error.status is RPCStatusCode.UNIMPLEMENTED:
                return True
        _real_servers.add(client.service_client)
    return False
