"""`StepRow`, the step that a worker settles, undoes or fetches, and the three answers that contain it.

`describe_step` in steps.sql builds the row. A field's name is a key in that JSON, as in `_results.py`. Durations are
in seconds. Lists of steps have rows of their own, such as `OutstandingEffectRow` and `OpenEffect`.
"""

from dataclasses import dataclass
from functools import cached_property
from typing import Annotated

from pydantic import Field

from rescind._core.ledger._results import StoredOrigin
from rescind._core.ledger._values import StoredJson
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._step_facts import StepFacts, StepOrigin, parse_origin


@dataclass(frozen=True, kw_only=True)
class StepRow:
    """A step as the ledger has it.

    Attributes:
        version: The tool's version at the time of the call, or 0 for a rebuilt step that no worker has completed.
        unproven: The forward attempts with an unknown outcome.
        found: A lookup found the effect of one of those attempts.
        has_second_effect: A second effect of the step is recorded.
        unanswered_for: The time since the deadline of the latest attempt whose request may still arrive.
        error: The last recorded error.
        stored_origin: The JSON of `origin`.
        stored_facts: The JSON of `facts`, which also has the members that only SQL reads.
    """

    state: RecordState
    request: StoredJson
    result: StoredJson
    before: StoredJson
    tool: str = ""
    version: int = 0
    unproven: tuple[int, ...] = ()
    found: bool = False
    has_second_effect: Annotated[bool, Field(validation_alias="dirty")] = False
    unanswered_for: float | None = None
    error: str | None = None
    stored_origin: Annotated[StoredOrigin, Field(validation_alias="origin")] = None
    stored_facts: Annotated[dict[str, StoredJson] | None, Field(validation_alias="facts")] = None

    @cached_property
    def origin(self) -> StepOrigin | None:
        """Where and how the step ran, or None if that is not recorded."""
        return parse_origin(self.stored_origin)

    @cached_property
    def facts(self) -> StepFacts:
        """The evidence that the step's attempts have recorded."""
        return StepFacts.model_validate(self.stored_facts or {})


@dataclass(frozen=True, kw_only=True)
class RecordedStep(StepRow):
    """The answer of `fetch_step`. `tries` counts the forward attempts that may have made a call."""

    tries: int


@dataclass(frozen=True, kw_only=True)
class Fenced(StepRow):
    """The answer of `fence`: new attempts are blocked.

    Two members of the row are as the workflow may know them. A step that has failed has no `result`, which is only for
    its compensation. And a step that an operator has waived is `STUCK`, because a workflow that was reset must not
    count it as settled.

    Attributes:
        wait: The time until the in-flight deadline of the earlier attempts passes.
        quiet: The time since that deadline, or None if no attempt has an unknown outcome.
        clock: The ledger's time since the Unix epoch, for `SettleRequest.fenced_at`.
        errors: For each unproven attempt, the type of the step's own error and whether it was final, or None.
        is_pending: The step is partly applied past a pivot, where a later lookup can still change that.
        goes_on: The saga would continue if the lookup found the step's effect.
        goes_forward: The saga is at or past its pivot.
    """

    wait: float
    quiet: float | None = None
    clock: float | None = None
    errors: tuple[tuple[str, bool] | None, ...] = ()
    is_pending: bool = False
    goes_on: bool = False
    goes_forward: bool = False


@dataclass(frozen=True, kw_only=True)
class UndoGo(StepRow):
    """The answer of `undo_begin`: the undo attempt is recorded and may proceed.

    Attributes:
        attempt: The undo attempt's number.
        tries: The number of attempts that may have called the compensation, including this one.
        conflict: The saga with which the undo conflicts. If there is one, report the conflict instead of compensating.
        is_baseline_stale: Another saga has undone the same effect since the step began.
        is_unprotected: Another saga could rely on the effect without the ledger noticing.
        reason: Why the step is undone, if a reason is recorded.
        copy_wait: What remains of a stated provider delay, counted from when the call returned.
    """

    attempt: int
    tries: int = 1
    conflict: str | None = None
    is_baseline_stale: bool = False
    is_unprotected: bool = False
    reason: StoredJson = None
    copy_wait: float = 0
