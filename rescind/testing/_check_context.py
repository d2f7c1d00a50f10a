"""The state and assertions that the conformance checks of one tool share."""

import uuid
from collections.abc import Callable, Mapping
from typing import Any, TypeGuard

from pydantic import BaseModel, ValidationError
from pydantic_core import to_json
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.contract._models import (
    CertifiedGrade,
    Grade,
    Request,
    Restoration,
    Result,
)
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import StepResult
from rescind._core.protocol._states import RecordState
from rescind.testing import _world
from rescind.testing._harness import CrashingRuntime, CrashPoint, StepHarness

_ROUND_TRIP_MESSAGE = "changes when serialized to JSON, the form that the workflow, ledger and undo receive"
_MAX_DIFF_CHARS = 300


class CheckFailed(Exception):
    """The tool failed a conformance check."""


class CheckNotApplicable(Exception):
    """The check does not apply to the tool, or the `World` lacks a method that it needs."""


class ToolCheckContext:
    """State and assertions shared by the checks of one tool. Failed assertions raise `CheckFailed`.

    Attributes:
        grade: The grade verified by `check_undo_restores_state`; `unverified` until then.
        residue: What that undo left behind, with run-specific values replaced by placeholders.
        is_snapshot_restored: Whether the snapshot after that undo was equal to the one before the call.
        lookup_lags: How the lookup exceeded its declared delays. None until `check_lookup` has measured both.
    """

    def __init__(
        self, tool: AnyTool, runtime: CrashingRuntime, world: _world.World, request: Callable[[], Request]
    ) -> None:
        self.tool = tool
        self.runtime = runtime
        self.world = world
        self._make_request = request
        self.grade = CertifiedGrade.UNVERIFIED
        self.residue: str | None = None
        self.is_snapshot_restored = False
        self.lookup_lags: list[str] | None = None

    @property
    def has_undo(self) -> bool:
        """Whether the tool can undo this request."""
        return self.tool.compensate is not None and not self.tool.stands(self._make_request())

    def skip_if_no_undo(self) -> None:
        """End a check that needs a compensation as not applicable."""
        if not self.has_undo:
            raise CheckNotApplicable("The tool has no undo.")

    async def reset(self) -> None:
        """Restore the initial external state, if the `World` can."""
        if isinstance(self.world, _world.Resettable):
            await self.world.reset()

    def new_step(self) -> StepHarness:
        """Create a step with a new key, and assert that its request survives a JSON round trip.

        Its resources and effect IDs have their own scope, because the ledger does not learn of a reset.
        """
        request = self._make_request()
        try:
            step = StepHarness(self.tool, self.runtime, request, scope=uuid.uuid4().hex)
        except ValidationError as error:
            raise CheckFailed(f"the request cannot be deserialized from its own JSON: {error}") from error
        # An existing activity's request is encoded by Temporal's converter, and stays JSON until the call.
        if get_adapter(self.tool) is None and step.call.request != request:
            diff = _format_field_diff(request, step.call.request)
            raise CheckFailed(f"the request {_ROUND_TRIP_MESSAGE}: {diff}")
        return step

    async def snapshot(self) -> Any:
        """Return a snapshot of the external state."""
        return await self.world.snapshot()

    async def apply_step(self, step: StepHarness) -> StepResult:
        """Run the step, and assert that it takes effect and that its result survives a JSON round trip."""
        outcome = await step.run_and_settle()
        if outcome.state is not RecordState.APPLIED or not outcome.changed:
            raise CheckFailed(
                f"the call did not take effect: it is {outcome.state.value}, {outcome.why or 'and changed nothing'}"
            )
        returned = self.runtime.last_result
        if isinstance(returned, Result) and get_adapter(self.tool) is None:
            decoded = self.tool.result_type.model_validate_json(to_json(outcome.result))
            if decoded != returned:
                diff = _format_field_diff(returned, decoded)
                raise CheckFailed(f"the result {_ROUND_TRIP_MESSAGE}: {diff}")
        return outcome

    async def apply_and_crash(self, step: StepHarness) -> None:
        """Run the step and crash the worker before the effect is recorded."""
        if not await step.run_with_crash(CrashPoint.AFTER_CALL, step.run_with_retries):
            raise CheckFailed("cannot simulate a crash: the step was never applied")

    async def undo_step(self, step: StepHarness) -> Restoration:
        """Undo the step, and assert that it does not get stuck."""
        try:
            return await step.undo()
        except ApplicationError as error:
            raise CheckFailed(f"the undo failed: {error.message}") from error

    async def try_undo_step(self, step: StepHarness) -> bool:
        """Try to undo a check's effect, in case the `World` has no `reset`. Return whether the undo succeeded."""
        if not self.has_undo:
            return False
        await step.expire_in_flight()
        try:
            await step.undo()
        except ApplicationError:
            return False  # the undo checks report this failure
        return True

    def is_same_state(self, expected: Any, actual: Any) -> bool:
        """Return whether two snapshots are equal, or equivalent if the tool's undo is not exact."""
        if expected == actual:
            return True
        if self.grade is CertifiedGrade.EXACT or not isinstance(self.world, _world.SupportsEquivalence):
            return False
        return bool(self.world.meaning(expected) == self.world.meaning(actual))

    def require_same(self, expected: Any, actual: Any, message: str, advice: str = "") -> None:
        """Fail with `message`, the difference and `advice` unless the snapshots match."""
        if not self.is_same_state(expected, actual):
            problem = f"{message}: {format_snapshot_diff(expected, actual)}"
            raise CheckFailed(f"{problem}. {advice}" if advice else problem)

    def require_restored(self, before: Any, after: Any, restoration: Restoration) -> None:
        """Verify the reported grade, unless `check_undo_restores_state` has already failed."""
        if self.grade is not CertifiedGrade.UNVERIFIED:
            self.verify_grade(before, after, restoration)

    def verify_grade(self, before: Any, after: Any, restoration: Restoration) -> CertifiedGrade:
        """Return the reported grade if the snapshots confirm it, or the observed grade if none was reported."""
        match restoration.grade:
            case Grade.EXACT | Grade.UNVERIFIED if before == after:
                return CertifiedGrade.EXACT
            case Grade.EQUIVALENT | Grade.UNVERIFIED if before == after or self._is_equivalent(before, after):
                return CertifiedGrade.EQUIVALENT
            case Grade.RESIDUE if before != after and restoration.detail:
                return CertifiedGrade.RESIDUE
            case Grade.NOTHING:
                raise CheckFailed("the undo reported nothing to undo, but the call had taken effect")
            case Grade.RESIDUE:
                problem = "did not describe it" if before != after else "the snapshot shows none"
                raise CheckFailed(f"the undo reported residue, but {problem}")
            case grade:
                raise CheckFailed(
                    f"the undo reported {grade.value!r}, but the external state "
                    f"{_explain_grade_mismatch(self, grade)}: {format_snapshot_diff(before, after)}"
                )

    def _is_equivalent(self, before: Any, after: Any) -> bool:
        world = self.world
        return isinstance(world, _world.SupportsEquivalence) and bool(
            world.meaning(before) == world.meaning(after)
        )


def _explain_grade_mismatch(trial: ToolCheckContext, grade: Grade) -> str:
    if grade is Grade.EQUIVALENT and not isinstance(trial.world, _world.SupportsEquivalence):
        return "differs; implement `World.meaning(snapshot)` to ignore irrelevant differences"
    return "was not restored"


def _format_field_diff(before: BaseModel, after: BaseModel) -> str:
    return format_snapshot_diff(dict(before), dict(after))


def format_snapshot_diff(before: object, after: object) -> str:
    """Summarize the differences between two snapshots."""
    if is_mapping(before) and is_mapping(after):
        keys = [key for key in {**before, **after} if before.get(key) != after.get(key)]
        diffs = (f"{key}: {format_snapshot_diff(before.get(key), after.get(key))}" for key in keys)
        return "; ".join(diffs)[:_MAX_DIFF_CHARS]
    return f"{str(before)[:_MAX_DIFF_CHARS]} became {str(after)[:_MAX_DIFF_CHARS]}"


def is_mapping(value: object) -> TypeGuard[Mapping[Any, Any]]:
    """Return whether a value is a mapping."""
    return isinstance(value, Mapping)
