"""Checks whether a search attribute is registered, so that a workflow can set it."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import timedelta
from weakref import WeakKeyDictionary

from temporalio.client import Client
from temporalio.common import SearchAttributeKey
from temporalio.service import RPCError, RPCStatusCode

from rescind.protocol._search_attributes import STATE_ATTRIBUTE

_PROBE_TIMEOUT = timedelta(seconds=2)
"""Kept short so that a slow visibility store does not delay an undo."""

_CACHE_TTL_SECONDS = 30
"""Many sagas unwind at once during an outage, and Temporal Cloud rate-limits visibility queries."""

_availability_cache: WeakKeyDictionary[Client, dict[str, tuple[float, bool]]] = WeakKeyDictionary()


async def has_state_attribute(client: Client) -> bool:
    """Return True if the client's namespace has the `RescindState` search attribute."""
    return await has_attributes(client, STATE_ATTRIBUTE)


async def has_attributes(client: Client, *attributes: SearchAttributeKey[str]) -> bool:
    """Return True if the namespace is known to have all the attributes. Setting a missing one blocks a workflow."""
    cache = _availability_cache.setdefault(client, {})
    for attribute in attributes:
        if attribute.name not in cache or time.monotonic() - cache[attribute.name][0] > _CACHE_TTL_SECONDS:
            available = await _probe_attribute(client, attribute)
            cache[attribute.name] = time.monotonic(), available
        if not cache[attribute.name][1]:
            return False
    return True


async def _probe_attribute(client: Client, attribute: SearchAttributeKey[str]) -> bool:
    with suppress(RPCError):
        return await can_search_by_attribute(client, attribute, "probe", within=_PROBE_TIMEOUT)
    return False


async def can_search_by_attribute(
    client: Client, attribute: SearchAttributeKey[str], value: str, *, within: timedelta | None = None
) -> bool:
    """Return True if a visibility query on the attribute succeeds. This needs no admin permission.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    try:
        await client.count_workflows(f"{attribute.name} = '{value}'", rpc_timeout=within)
    except RPCError as error:
        if error.status in (RPCStatusCode.UNAVAILABLE, RPCStatusCode.DEADLINE_EXCEEDED):
            raise
        return False
    return True
