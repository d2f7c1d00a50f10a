"""Finds sagas in the ledger by workflow ID or saga ID."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from rescind.cli._exit import ExitCode, Stopped
from rescind.ledger import Ledger, LedgerError, SagaSummary, SagaView
from rescind.ledger._report import build_report_from_ledger, strip_namespace, workflow_id_from_ledger_id
from rescind.protocol._report import SagaReport
from rescind.protocol._states import SagaState

_MAX_SAGAS_SEARCHED = 10_000


@asynccontextmanager
async def open_ledger(dsn: str | None) -> AsyncGenerator[Ledger]:
    """Open the ledger with one connection. Raise `Stopped` if it is unconfigured, unreachable or not installed."""
    if not dsn:
        message = "Cannot read the ledger: no DSN is configured. Run `rescind dev` or set RESCIND_LEDGER_DSN."
        raise Stopped(message, ExitCode.UNREACHABLE)
    try:
        async with Ledger(dsn, connections=1) as ledger:
            yield ledger
    except LedgerError as error:
        raise Stopped(f"Cannot read the ledger: {error}", ExitCode.UNREACHABLE) from None


async def find_saga(ledger: Ledger, identifier: str, namespace_id: str | None) -> SagaView | None:
    """Return the newest saga that matches `identifier`, or None.

    `identifier` is a workflow ID or `[NAMESPACE_ID/]WORKFLOW_ID/FIRST_RUN_ID`. If `namespace_id` is None, all
    namespaces are searched.
    """
    exact_match = await ledger.show(identifier)
    if exact_match is not None:
        return exact_match
    for workflow_id in (identifier, workflow_id_from_ledger_id(f"/{identifier}")):
        for summary in await ledger.sagas_of(workflow_id, _MAX_SAGAS_SEARCHED) if workflow_id else ():
            in_namespace = namespace_id is None or summary.id.startswith(f"{namespace_id}/")
            saga_ids = (workflow_id_from_ledger_id(summary.id), strip_namespace(summary.id))
            if in_namespace and identifier in saga_ids:
                return await ledger.show(summary.id)
    return None


async def load_saga_report(dsn: str | None, named: str) -> SagaReport | None:
    """Return the ledger's report of the newest saga with the workflow ID or saga ID `named`, or None.

    Raises:
        Stopped: The ledger cannot be read.
    """
    async with open_ledger(dsn) as ledger:
        view = await find_saga(ledger, named, None)
    return None if view is None else build_report_from_ledger(view)


def needs_operator(summary: SagaSummary) -> bool:
    """Return True if the saga is unwinding and has outstanding effects."""
    return summary.state is SagaState.UNWINDING and summary.standing > 0
