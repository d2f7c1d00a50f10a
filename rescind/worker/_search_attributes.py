"""Whether a workflow may say in the Web UI's list what its saga is."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import timedelta
from weakref import WeakKeyDictionary

from temporalio.client import Client
from temporalio.common import SearchAttributeKey
from temporalio.service import RPCError, RPCStatusCode

from rescind.protocol._search_attributes import STATE, Shown

_PATIENCE = timedelta(seconds=2)
"""An undo does not wait for a list."""


_BELIEVED_FOR = 30
"""Seconds; in an outage many sagas are undone at once, and Temporal Cloud takes few searches a second."""


_answers: WeakKeyDictionary[Client, tuple[float, bool]] = WeakKeyDictionary()


async def is_shown(client: Client) -> bool:
    """Whether the client's namespace has the search attribute."""
    asked, answer = _answers.get(client, (0.0, False))
    if not asked or time.monotonic() - asked > _BELIEVED_FOR:
        answer = await _has_it(client)
        _answers[client] = time.monotonic(), answer
    return answer


async def _has_it(client: Client) -> bool:
    with suppress(RPCError):
        return await can_search(client, STATE, Shown.WAITS, within=_PATIENCE)
    return False


async def can_search(
    client: Client, attribute: SearchAttributeKey[str], value: str, *, within: timedelta | None = None
) -> bool:
    """Whether a search by the attribute is answered; that takes no right to administrate the namespace.

    Raises:
        temporalio.service.RPCError: The server does not answer.
    """
    try:
        await client.count_workflows(f"{attribute.name} = '{value}'", rpc_timeout=within)
    except RPCError as error:
        if error.status in (RPCStatusCode.UNAVAILABLE, RPCStatusCode.DEADLINE_EXCEEDED):
            raise
        return False
    return True
