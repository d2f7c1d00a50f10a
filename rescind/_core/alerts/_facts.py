"""Adds to an alert, as it is delivered, what only the ledger and the saga's history know."""

import asyncio
from contextlib import suppress
from typing import Any

from temporalio.client import WorkflowHistoryEventFilterType
from temporalio.service import RPCError

from rescind._core.alerts._models import Alert, SweepFinding
from rescind._core.ledger._errors import LedgerError
from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._states import SagaState
from rescind._core.resume._closed_run import describe_stop
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime

_TIMEOUT_SECONDS = 2
"""An outage must not hold up an alert, which is then sent with the facts that were read so far."""


async def add_current_facts(runtime: WorkerRuntime, alert: Alert) -> Alert:
    """Return the alert with its saga's status, reference, deadline and termination."""
    fields: dict[str, Any] = {}
    with suppress(LedgerError, RPCError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            if alert.saga:
                await _read_saga(runtime, alert.saga, fields)
            else:
                await _read_findings(runtime, alert, fields)
    return alert.model_copy(update=fields)


async def _read_saga(runtime: WorkerRuntime, saga: str, fields: dict[str, Any]) -> None:
    """Put each fact into `fields` as soon as it is read, so that a later timeout or error does not lose it."""
    ledger = runtime.ledger
    client = get_client()
    if view := await ledger.show(runtime.ledger_saga_id(saga)):
        report = build_report_from_ledger(view)
        fields.update(status=report.status, grades=report.grades)
        # A reconciliation that the sweeper has started does not know the reference.
        for labeled in await SagaSearch(ledger).describe([view.id]):
            if labeled.reference:
                fields["reference"] = labeled.reference
        requests = await ledger.gates(view.id) if view.state is SagaState.OPEN else ()
        fields["expires_at"] = min((each.until for each in requests if each.saga == view.id), default=None)
    owner = await describe_owner_workflow(client, saga)
    if owner.run and owner.status_text == "terminated":
        events = client.get_workflow_handle(owner.run.id, run_id=owner.run.run_id).fetch_history_events(
            event_filter_type=WorkflowHistoryEventFilterType.CLOSE_EVENT
        )
        fields["termination"] = describe_stop(await anext(events))


async def _read_findings(runtime: WorkerRuntime, alert: Alert, fields: dict[str, Any]) -> None:
    """Add to each finding the reference of its own saga, because the sweeper's alert covers many sagas."""
    # A finding's key is `<kind>/<saga ID>` if it concerns one saga.
    names = [finding.key.partition("/")[2] for finding in alert.questions]
    sagas = await SagaSearch(runtime.ledger).describe(
        [runtime.ledger_saga_id(name) for name in names if name]
    )
    references = {strip_namespace(saga.id): saga.reference for saga in sagas if saga.reference}
    fields["questions"] = [
        _add_reference(finding, references.get(name))
        for name, finding in zip(names, alert.questions, strict=True)
    ]


def _add_reference(finding: SweepFinding, reference: str | None) -> SweepFinding:
    if reference is None:
        return finding
    return finding.model_copy(update={"world": f"{finding.world}. Reference: {reference}"})
