"""Groups the sweeper's findings into incidents, and tracks when each incident's next alert is due.

Temporal hands a sweep's result to the next sweep, so open findings and reminder times need no other storage.

Each kind of finding has its own incident, because a pager tells nobody about additions to an acknowledged one. An old
sweep's result has one incident that all kinds share. A finding that was reported there stays until it is resolved.

A pass is one reading of all pages of sagas. It takes several sweeps if one runs out of time. A finding is resolved once
a whole pass has not reported it.

An incident is closed when no finding of its kind is left. It tracks at most 100 findings, and its alert lists the
newest 30. Any others are reported once some of those 100 are resolved.

`start_sweep_alert` starts the workflow of `_delivery.py` under an ID that names the incident, by which
`recall_incidents` finds it again. It runs in a workflow, whose recorded histories must replay.

`plugin/_housekeeping.py` uses `SweepAlertState` too, in memory, for the alerts about a worker.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime

from pydantic import Field
from temporalio.client import Client
from temporalio.service import RPCError

from rescind._core.alerts._dispatch import SEND_ALERT_WORKFLOW, SweepAlertInput, start_alert_workflow
from rescind._core.alerts._models import MAX_ALERT_ITEMS, Alert, Pace, Severity, SweepFinding
from rescind._core.contract._models import FrozenModel
from rescind._core.encryption._config import get_workflow_converter
from rescind._core.protocol._keys import provider_key
from rescind._core.sweeper._findings import add_show_command
from rescind._core.temporal_reads._workflow_status import list_runs

_SWEEP_ALERT_WORKFLOW_ID = "rescind-ask"
"""With the kind as a suffix, a fixed ID for each incident, so that only one of its alerts is sent at a time."""

_RECALL_TIMEOUT_SECONDS = 10

_MAX_OPEN_FINDINGS = 100
"""Further findings of a kind are reported once earlier ones are resolved."""


async def start_sweep_alert(params: SweepAlertInput, kind: str = "") -> bool:
    """Start sending a kind's or the shared incident's alert. Return False if it must wait for the previous one."""
    workflow_id = f"{_SWEEP_ALERT_WORKFLOW_ID}-{kind}" if kind else _SWEEP_ALERT_WORKFLOW_ID
    return await start_alert_workflow(params, workflow_id)


async def recall_incidents(client: Client, pace: Pace) -> dict[str, SweepAlertState]:
    """Rebuild each kind's state from its last alert, as far as Temporal can list and the codec can decode those.

    If the previous sweep's result does not record that state, the open incidents would otherwise get no all-clear.
    """
    prefix = f"{_SWEEP_ALERT_WORKFLOW_ID}-"
    incidents = dict[str, SweepAlertState]()
    query = f"WorkflowType = '{SEND_ALERT_WORKFLOW}' AND WorkflowId STARTS_WITH '{prefix}'"
    with suppress(RPCError, TimeoutError):
        async with asyncio.timeout(_RECALL_TIMEOUT_SECONDS):
            workflow_ids = {run.execution.workflow_id async for run in list_runs(client, query)}
            for workflow_id in workflow_ids:
                with suppress(Exception):  # an application's codec can raise anything
                    if state := await _recall_incident(client, workflow_id, pace):
                        incidents[workflow_id.removeprefix(prefix)] = state
    return incidents


async def _recall_incident(client: Client, workflow_id: str, pace: Pace) -> SweepAlertState | None:
    """Return an incident's state from the input of its last alert workflow, or None if that sent the all-clear."""
    start = await anext(client.get_workflow_handle(workflow_id).fetch_history_events())
    payloads = start.workflow_execution_started_event_attributes.input.payloads
    [sent] = await get_workflow_converter(client, workflow_id).decode(payloads, [SweepAlertInput])
    number = sent.alert.number
    if not number:
        return None
    return SweepAlertState(
        open=sent.alert.questions,
        alerts=number,
        next_alert=start.event_time.ToDatetime(UTC) + pace.before_alert(number),
    )


def assign_findings(
    findings: Iterable[SweepFinding], incidents: Mapping[str, SweepAlertState]
) -> dict[str, list[SweepFinding]]:
    """Return each incident's findings. A finding stays where it was reported, and a new one goes to its kind."""
    known = {kind: {each.key for each in state.open} for kind, state in incidents.items()}
    assigned: dict[str, list[SweepFinding]] = {kind: [] for kind in incidents}
    for finding in findings:
        reported_in = [kind for kind, keys in known.items() if finding.key in keys]
        own_kind = finding.key.partition("/")[0]
        for kind in reported_in or [own_kind]:
            assigned.setdefault(kind, []).append(finding)
    return assigned


class SweepAlertState(FrozenModel):
    """The state of one incident, which the schedule carries from one sweep to the next.

    Attributes:
        open: Open findings, oldest first. A finding closes when a full pass over the sagas no longer reports it.
        seen: The keys of the findings reported in the current pass.
        alerts: The number of alerts since the last new finding.
        next_alert: When the next alert is due. None means at the next sweep.
    """

    open: list[SweepFinding] = Field(default=[])
    seen: list[str] = Field(default=[])
    alerts: int = 0
    next_alert: datetime | None = None

    def merge_findings(self, findings: Sequence[SweepFinding], *, is_pass_complete: bool) -> SweepAlertState:
        """Return the state after another sweep. A new finding restarts the alert schedule."""
        known = {finding.key for finding in self.open}
        latest = {finding.key: finding for finding in findings}
        new = [finding for key, finding in latest.items() if key not in known]
        seen = {*self.seen, *latest}
        open_ = [latest.get(finding.key, finding) for finding in self.open] + new
        if is_pass_complete:
            open_ = [finding for finding in open_ if finding.key in seen]
        open_ = open_[:_MAX_OPEN_FINDINGS]
        is_new = any(finding.key not in known for finding in open_)
        return SweepAlertState(
            open=open_,
            seen=[] if is_pass_complete else [finding.key for finding in open_ if finding.key in seen],
            alerts=0 if is_new else self.alerts,
            next_alert=None if is_new else self.next_alert,
        )

    def take_due_alert(
        self, previous: SweepAlertState, sweeper: str, pace: Pace
    ) -> tuple[SweepAlertState, Alert | None]:
        """Return the updated state and the alert that is due, if any. `previous` is the state before this sweep.

        `sweeper` names the sender and becomes the alert's `reference`. `Alert.incident_key` is derived from it, so a
        caller that rewords it can no longer close the incidents that are open.
        """
        now = datetime.now(UTC)
        if not self.open:
            if not previous.open:
                return SweepAlertState(), None
            all_clear = self._build_alert(sweeper, now, number=0, oldest=previous.open[0])
            return SweepAlertState(), all_clear
        if self.next_alert is not None and now < self.next_alert:
            return self, None
        number = self.alerts + 1
        updated = self.model_copy(update={"alerts": number, "next_alert": now + pace.before_alert(number)})
        return updated, self._build_alert(sweeper, now, number=number, oldest=self.open[0])

    def mark_undelivered(self, previous: SweepAlertState) -> SweepAlertState:
        """Return a state that makes the next sweep send the alert again.

        For an all-clear, that is the `previous` state: the next sweep then closes its findings once more.
        """
        state = self if self.open else previous
        return state.model_copy(update={"next_alert": None})

    def _build_alert(self, sweeper: str, now: datetime, number: int, oldest: SweepFinding) -> Alert:
        return Alert(
            key=provider_key(f"{sweeper}/alert/{now.isoformat()}"),
            number=number,
            severity=Severity.HIGH,
            reference=sweeper,
            group_key=f"sweep/{oldest.key.partition('/')[0]}",
            total=len(self.open),
            questions=[
                add_show_command(each, each.key.partition("/")[2]) for each in self.open[-MAX_ALERT_ITEMS:]
            ],
        )
