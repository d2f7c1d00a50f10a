"""Payloads shared by the recovery workflows and their activities."""

from datetime import timedelta

from pydantic import ConfigDict, Field
from temporalio.exceptions import ApplicationError

from rescind._core.contract._models import FrozenModel, Grade
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._operator_input import Identity
from rescind._core.protocol._report import Record, StepCounts
from rescind._core.protocol._system_workflows import UndoSagaInput

UNDO_REFUSED = "UndoRefused"
"""The failure type of an undo that was rejected before it changed anything."""

MAX_PREVIEW_STEPS = 1500
"""About 500 kB, which is within Temporal's payload limit."""


def undo_rejected_error(reason: str) -> ApplicationError:
    """Build the failure for an undo that was rejected before it started."""
    message = f"not undone: {reason}. Nothing was changed"
    return ApplicationError(message, type=UNDO_REFUSED, non_retryable=True)


class ClaimSagaResult(FrozenModel):
    """A claimed saga, or the steps that need approval before it can be claimed.

    Attributes:
        epoch: The claim's epoch, or None if the saga is already closed or approval is pending. It is 0 if the saga's
            own workflow has started the undo without a claim.
        records: The records that this run undoes or that the report lists.
        unlisted_counts: Counts of the remaining records.
        grades: The distinct grades of their compensations.
        steps_to_undo: The IDs of the steps that this run undoes.
        more: Whether steps remain for the next run.
        critical: Summaries of the steps that need a second approver, which are hashed into the approval digest. If
            there are any, nothing was claimed.
        seen: The saga's current epoch, in which that approval is requested. Set only together with `critical`.
        beside: The saga's calls without an undo, as far as the ledger or the history has them.
        interruption: Why the saga is undone, if operators have yet to be told of those calls.
        shown: Whether the `RescindState` search attribute is available.
        min_version: The saga's minimum ledger version.
        requester: Who requested the undo, or None if the undo is automatic.
        let_stand: The irreversible steps in `records` that the requester has named, by their ID or their tool.

    Histories store this result, so a field keeps its stored name, and a new one needs a default. A repair in
    `failover/` restores the claim from `epoch`, `steps_to_undo` and `requester`.
    """

    model_config = ConfigDict(validate_by_name=True, serialize_by_alias=True)

    epoch: int | None
    records: list[Record]
    unlisted_counts: StepCounts = Field(
        default=StepCounts(), validation_alias="beyond", serialization_alias="beyond"
    )
    grades: list[Grade] = Field(default=[])
    steps_to_undo: list[str] = Field(validation_alias="take_back", serialization_alias="take_back")
    more: bool = False
    critical: list[str] = Field(default=[])
    seen: int = 0
    beside: list[str] = Field(default=[])
    interruption: str | None = None
    shown: bool = False
    min_version: int = 0
    requester: Identity | None = None
    let_stand: list[str] = Field(default=[])


CLAIM_SAGA_ACTIVITY = ActivitySpec(
    "rescind.take_over", UndoSagaInput, ClaimSagaResult, start_to_close=timedelta(seconds=30)
)
