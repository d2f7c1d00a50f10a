"""Inputs, results and specs of the approval activities."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict, JsonValue
from temporalio.common import SearchAttributeKey

from rescind.approvals._decisions import Verdict
from rescind.protocol._activity_spec import Errand
from rescind.protocol._messages import EffectOrder
from rescind.protocol._states import GateState

WAITS_FOR = SearchAttributeKey.for_keyword("RescindWaitsFor")
"""Set only if registered in the namespace: an unknown search attribute fails the workflow task indefinitely."""

APPROVAL = "approval"


class AskOrder(EffectOrder):
    """Requests approval of a step by `people` distinct approvers within `seconds`."""

    request: JsonValue
    people: int
    seconds: float


class DecideOrder(EffectOrder):
    """An approver's decision. `word` is its deduplication ID."""

    digest: str
    verdict: Verdict
    who: str
    note: str | None
    word: str


class Standing(BaseModel):
    """The status of an approval request.

    Attributes:
        state: The state in the ledger.
        given: A description of each approval so far.
        why: The reason why the step must not start.
        left: Seconds until the request expires.
        refused: The reason why a decision was not accepted.
        searchable: Whether the namespace has the `RescindWaitsFor` search attribute.
        shown: Whether the namespace has the `RescindState` search attribute.
    """

    model_config = ConfigDict(frozen=True)

    state: GateState
    given: list[str] = []
    why: str | None = None
    left: float = 0
    refused: str | None = None
    searchable: bool = True
    shown: bool = False


ASK = Errand("rescind.ask_for_approval", AskOrder, Standing)
LOOK = Errand("rescind.look_at_approval", AskOrder, Standing)
DECIDE = Errand("rescind.take_approval", DecideOrder, Standing)
