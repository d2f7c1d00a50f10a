"""Finds sagas in the ledger by workflow ID or saga ID."""

import re
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._keys import escape_saga_key, parse_saga_id
from rescind._core.protocol._report import SagaReport
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._mcp_changes import build_ledger_options, list_change_workflow_ids
from rescind._operator._purged_sagas import reject_purged_saga
from rescind.ledger import Ledger, LedgerError

_MAX_SAGAS_SUGGESTED = 20


@asynccontextmanager
async def open_ledger(dsn: str | None) -> AsyncGenerator[Ledger]:
    """Open the ledger with one connection. Raise `Stopped` if it is unconfigured, unreachable or not installed."""
    if not dsn:
        message = "Cannot read the ledger: no DSN is configured. Run `rescind dev` or set RESCIND_LEDGER_DSN."
        raise Stopped(message, ExitCode.UNREACHABLE)
    try:
        async with Ledger(dsn, connections=1, **build_ledger_options(dsn)) as ledger:
            yield ledger
    except LedgerError as error:
        raise Stopped(f"Cannot read the ledger: {error}", ExitCode.UNREACHABLE) from None


async def find_saga(ledger: Ledger, identifier: str, namespace_id: str | None) -> SagaView | None:
    """Return the newest saga that matches `identifier`, or None.

    `identifier` is `WORKFLOW_ID[~KEY]`, `[NAMESPACE_ID/]SAGA_ID` or the ID of an MCP change. If `namespace_id` is None,
    all namespaces are searched.

    Raises:
        Stopped: `identifier` has no key, and the workflow has several keyed sagas; or the saga was purged.
    """
    for name in (identifier, *list_change_workflow_ids(identifier)):
        view = await _find_stored_saga(ledger, name, namespace_id)
        await reject_purged_saga(ledger, name, namespace_id, view)
        if view:
            return view
    return None


async def _find_stored_saga(ledger: Ledger, identifier: str, namespace_id: str | None) -> SagaView | None:
    search = SagaSearch(ledger)
    sagas = await search.match(namespace_id, identifier, _MAX_SAGAS_SUGGESTED)
    if len(sagas) > 1:  # guessing could undo the wrong saga
        names = ", ".join(map(get_short_name, sagas))
        message = "This workflow has several sagas. Nothing was changed. Name one as WORKFLOW_ID~KEY"
        raise Stopped(f"{message}; the newest: {names}", ExitCode.BAD_INPUT)
    for separator in re.finditer("~(?=.)", identifier):  # both the workflow ID and the key may contain one
        workflow_id = identifier[: separator.start()]
        key = identifier[separator.end() :]
        for escaped in dict.fromkeys((key, escape_saga_key(key))):
            sagas = sagas or await search.list_ids(namespace_id, workflow_id, escaped, 1)
    return await ledger.show(sagas[0]) if sagas else None


async def explain_reference_search(ledger: Ledger) -> str:
    """Say why a search by reference may have found nothing."""
    hint = "A reference matches in full, or by a word of it that contains a digit."
    if await SagaSearch(ledger).has_unreadable_references():
        return f"{hint} This ledger is encrypted, so the search needs RESCIND_KEYS."
    return hint


def get_short_name(ledger_id: str) -> str:
    """Return `WORKFLOW_ID[~KEY]` for a saga's ledger ID."""
    return parse_saga_id(strip_namespace(ledger_id)).short_name


def is_named(ledger_id: str, identifier: str) -> bool:
    """Return whether `identifier` names the saga or its workflow."""
    saga = parse_saga_id(strip_namespace(ledger_id))
    key = identifier.removeprefix(f"{saga.workflow_id}~")
    has_unescaped_key = key not in ("", identifier) and escape_saga_key(key) == saga.key
    return has_unescaped_key or identifier in (ledger_id, str(saga), saga.short_name, saga.workflow_id)


async def load_saga_report(dsn: str | None, named: str) -> SagaReport | None:
    """Return the ledger's report of the newest saga with the workflow ID or saga ID `named`, or None.

    Raises:
        Stopped: The ledger cannot be read.
    """
    async with open_ledger(dsn) as ledger:
        view = await find_saga(ledger, named, None)
    return None if view is None else build_report_from_ledger(view)
