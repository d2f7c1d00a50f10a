"""Finds a keyed saga that a running workflow has open. The ledger learns of it only with its first step."""

import re
from dataclasses import dataclass

from temporalio.client import WorkflowExecutionDescription, WorkflowExecutionStatus

from rescind._core.encryption._keys import EncryptionError
from rescind._core.protocol._checkpoint import KEYED_SAGAS_HEADER, KeyedSagasHeader
from rescind._core.protocol._keys import SagaId, escape_saga_key, parse_saga_id
from rescind._core.protocol._report import Outcome, SagaReport
from rescind._core.reports._saga_report import get_saga_report
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._core.temporal_reads._run_history import RunHistory, read_run
from rescind._core.temporal_reads._workflow_status import (
    describe_owner_workflow,
    describe_workflow_or_none,
    is_run_open,
)
from rescind._operator._connection import Server
from rescind._operator._saga_result import load_ledger_report, query_report


@dataclass(slots=True)
class OpenBlock:
    """A keyed saga that was seen open, and the number of queries in a row that no worker has answered since."""

    saga: SagaId
    missed_queries: int = 0

    async def is_in_ledger(self, server: Server) -> bool:
        """Return whether the ledger can be read and has the saga."""
        ledger_id = f"{await fetch_namespace_id(server.client)}/{self.saga}"
        return await load_ledger_report(server.ledger, ledger_id) is not None

    async def describe_if_open(self, server: Server) -> WorkflowExecutionDescription | None:
        """Return the workflow's current run, or None once the block is known to have ended."""
        run = (await describe_owner_workflow(server.client, str(self.saga))).run
        if run is None or not is_run_open(run):
            return None
        saga, has_answered = await _find_open_saga(server, run, self.saga.key)
        self.missed_queries = 0 if has_answered else self.missed_queries + 1
        return run if saga == self.saga or not has_answered else None

    async def read_final_report(self, server: Server) -> SagaReport | None:
        """Return the history's report of a block that has ended, or None if its saga was refused."""
        handle = server.client.get_workflow_handle(self.saga.workflow_id, run_id=self.saga.first_run_id)
        report = await get_saga_report(handle, key=self.saga.key)
        return report if report and report.outcome is not Outcome.RUNNING else None


async def find_open_block(server: Server, name: str) -> OpenBlock | None:
    """Return the saga with the name `WORKFLOW_ID~KEY` or this saga ID, if its workflow or history shows it open."""
    if "~" not in name or await describe_workflow_or_none(server.client, name):
        return None
    name = name.removeprefix(f"{await fetch_namespace_id(server.client)}/")
    for separator in re.finditer("(?<=.)~(?=.)", name):  # both the workflow ID and the key may contain one
        if saga := await _find_in_workflow(server, name[: separator.start()], name[separator.end() :]):
            return OpenBlock(saga)
    named = parse_saga_id(name)
    is_saga_id = named.workflow_id and named.key
    if is_saga_id and await _find_in_workflow(server, named.workflow_id, named.key) == named:
        return OpenBlock(named)
    return None


async def _find_in_workflow(server: Server, workflow_id: str, key: str) -> SagaId | None:
    run = await describe_workflow_or_none(server.client, workflow_id)
    if run is None or not is_run_open(run):
        return None
    saga, _ = await _find_open_saga(server, run, key)
    return saga


async def _find_open_saga(
    server: Server, run: WorkflowExecutionDescription, key: str
) -> tuple[SagaId | None, bool]:
    """Return the run's open saga with this key, if any, and whether the workflow's own code has answered."""
    handle = server.client.get_workflow_handle(run.id, run_id=run.run_id)
    report, has_responded = await query_report(handle, key)
    if report is None:
        if saga := await _find_in_history(server, run, key):
            return saga, has_responded
        report, has_responded = await query_report(handle, key)  # it may have entered the block meanwhile
    if report is None:
        return None, has_responded and _can_answer(run)
    if report.outcome is not Outcome.RUNNING:
        return None, True
    return parse_saga_id(report.saga), True


def _can_answer(run: WorkflowExecutionDescription) -> bool:
    """A query also fails while the workflow is paused, or its task keeps failing."""
    is_failing = run.raw_description.pending_workflow_task.attempt > 1
    return run.status is WorkflowExecutionStatus.RUNNING and not is_failing


async def _find_in_history(server: Server, run: WorkflowExecutionDescription, key: str) -> SagaId | None:
    """Return the saga if an activity of it is pending, or if the previous run has passed on its open block."""
    try:
        history = await read_run(server.client, run.id, run.run_id)
    except EncryptionError:
        return None
    keys = (escape_saga_key(key), key)  # saga IDs show the key escaped
    activities = [each for each in history.calls if parse_saga_id(each.saga).key in keys]
    if not activities:
        return _find_inherited_saga(history, keys)
    return next((parse_saga_id(each.saga) for each in activities if each.ending is None), None)


def _find_inherited_saga(history: RunHistory, keys: tuple[str, ...]) -> SagaId | None:
    started = history.first_event.workflow_execution_started_event_attributes
    if KEYED_SAGAS_HEADER not in started.header.fields:
        return None
    try:
        header = KeyedSagasHeader.model_validate_json(started.header.fields[KEYED_SAGAS_HEADER].data)
    except ValueError:  # a codec may cover headers
        return None
    key = next((key for key in keys if key in header.resumable), None)
    if key is None or header.run_id != started.continued_execution_run_id:
        return None
    return SagaId(history.workflow_id, history.first_run_id, header.execution, key)
