"""What travels between a saga that waits for people and the activities that keep its approvals."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict, JsonValue
from temporalio.common import SearchAttributeKey

from rescind.approvals._decisions import Verdict
from rescind.protocol._activity_spec import Errand
from rescind.protocol._messages import EffectOrder
from rescind.protocol._states import GateState

WAITS_FOR = SearchAttributeKey.for_keyword("RescindWaitsFor")
"""Set only where the namespace has it: with an unknown one Temporal refuses a workflow's task for ever."""


APPROVAL = "approval"


class AskOrder(EffectOrder):
    """Asks people whether a step may be begun; `seconds` is how long they may take."""

    request: JsonValue
    people: int
    seconds: float


class DecideOrder(EffectOrder):
    """A person's word; `word` is its id."""

    digest: str
    verdict: Verdict
    who: str
    note: str | None
    word: str


class Standing(BaseModel):
    """How a question stands.

    Attributes:
        state: Its state.
        given: Who has approved so far, in words.
        why: Why it must not be begun.
        left: Seconds until it expires.
        refused: Why a person's word was not taken.
        searchable: Whether the namespace has the search attribute by which sagas that wait are found.
        shown: Whether it has the one by which the Web UI's list shows that.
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
