"""The plan data model."""

from collections.abc import Iterator
from enum import StrEnum
from typing import Annotated, Literal, TypeAlias

from pydantic import Field, JsonValue, SerializerFunctionWrapHandler, model_serializer

from rescind._core.contract._models import FrozenModel

MAX_STEPS = 1_000
"""This many steps and their undos produce about 8,000 history events. Temporal warns at 10,000."""

MAX_ALTERNATIVES = 5
MAX_PARALLEL = 100
MAX_STEP_TIMEOUT_SECONDS = 3_600.0


StepId: TypeAlias = Annotated[str, Field(pattern=r"^[A-Za-z][A-Za-z0-9_-]{0,63}$")]
"""Step IDs appear in keys and references, so they cannot contain '.', '/' or '#'."""


Arguments: TypeAlias = dict[str, JsonValue]
"""Literals, and references to earlier results: `{"$ref": "step.field"}`, `{"$join": [...]}`, `{"$literal": ...}`."""


ToolName: TypeAlias = Annotated[str, Field(min_length=1, max_length=200)]


class _StrictModel(FrozenModel, extra="forbid", strict=True):
    """Rejects unknown fields and does not coerce values."""


class Retry(_StrictModel):
    """Call the same tool with a complete new set of arguments, as a new step with its own idempotency key."""

    action: Literal["retry"]
    arguments: Arguments


class Substitute(_StrictModel):
    """Call a different tool instead."""

    action: Literal["substitute"]
    tool: ToolName
    arguments: Arguments


class Skip(_StrictModel):
    """Continue without the step. Must be the last fallback, and never applies if the outcome is unknown."""

    action: Literal["skip"]


Alternative: TypeAlias = Annotated[Retry | Substitute | Skip, Field(discriminator="action")]


class Step(_StrictModel):
    """One step of a plan.

    Attributes:
        id: Unique name within the plan.
        tool: Name of a tool in the catalogue.
        arguments: The tool's request.
        needs: Steps that must finish first. Steps referenced in the arguments are included automatically.
        timeout: Timeout for one attempt, in seconds. Overrides the tool's timeout.
        on_failure: Fallbacks to try in order if the step fails with no effect. If all of them fail, or the step
            may have taken effect, the whole plan is undone.
        by_model: Set by the planner if a model chose arguments that may match the tool's `stands_if`. The step then
            needs approval for such a request.
    """

    id: StepId
    tool: ToolName
    arguments: Arguments = Field(default={})
    needs: list[StepId] = Field(default=[], max_length=MAX_STEPS)
    timeout: float | None = Field(default=None, gt=0, le=MAX_STEP_TIMEOUT_SECONDS)
    on_failure: list[Alternative] = Field(default=[], max_length=MAX_ALTERNATIVES)
    by_model: bool = False

    @model_serializer(mode="wrap")
    def _omit_new_default(self, serialize: SerializerFunctionWrapHandler):  # type: ignore[no-untyped-def]  # noqa: ANN202  (a type would replace the JSON Schema)
        """Omit a false `by_model`, because the stored digest of a replan's approval covers its steps without it."""
        return {name: value for name, value in serialize(self).items() if name != "by_model" or value}

    @property
    def can_be_skipped(self) -> bool:
        """Whether the step has a `skip` fallback."""
        return any(isinstance(fallback, Skip) for fallback in self.on_failure)

    def tries(self) -> Iterator[tuple[tuple[str | int, ...], str, Arguments]]:
        """Yield the relative path, tool name and arguments of the original call and of each fallback."""
        yield (), self.tool, self.arguments
        for index, fallback in enumerate(self.on_failure):
            if isinstance(fallback, Retry):
                yield ("on_failure", index), self.tool, fallback.arguments
            elif isinstance(fallback, Substitute):
                yield ("on_failure", index), fallback.tool, fallback.arguments


class PlanOptions(_StrictModel):
    """Plan-level options.

    Attributes:
        goal: The plan's purpose, in natural language.
        parallel: Maximum number of concurrent steps.
        points_of_no_return: Maximum number of irreversible steps that are not retriable. If there are several, one may
            fail after another is applied.
        undo_within: Seconds for which the completed plan must stay undoable. None sets no requirement.
    """

    goal: str = Field(default="", max_length=2_000)
    parallel: int = Field(default=10, ge=1, le=MAX_PARALLEL)
    points_of_no_return: int = Field(default=1, ge=0, le=MAX_STEPS)
    undo_within: float | None = Field(default=None, gt=0)


class Plan(PlanOptions):
    """Steps that run as one saga: all complete, or the completed ones are undone."""

    steps: list[Step] = Field(min_length=1, max_length=MAX_STEPS)


ValuePath: TypeAlias = tuple[str | int, ...]
"""The keys and indexes that lead to a value in a plan."""


class ProblemCode(StrEnum):
    """The machine-readable code of a `Problem`."""

    NOT_A_PLAN = "not_a_plan"
    """The structure is invalid."""
    TOO_LARGE = "too_large"
    """The plan exceeds 1.5 MB of JSON, 32 levels or 1,000 steps."""
    DUPLICATE = "duplicate"
    """An ID is repeated."""
    UNKNOWN_TOOL = "unknown_tool"
    UNKNOWN_STEP = "unknown_step"
    UNKNOWN_FIELD = "unknown_field"
    """A reference names a field that the result lacks. As a warning: a step would ignore a field in its arguments."""
    BAD_ARGUMENTS = "bad_arguments"
    """The tool's request model rejects the arguments. As a warning: a field that takes no `None` is empty."""
    BAD_REFERENCE = "bad_reference"
    WRONG_TYPE = "wrong_type"
    """A reference does not fit its field. As a warning: a decimal such as 1200.0 is read as an integer."""
    MAY_BE_MISSING = "may_be_missing"
    """A reference can be null or missing, and has no `otherwise`."""
    CYCLE = "cycle"
    POINTS_OF_NO_RETURN = "points_of_no_return"
    """The plan has too many irreversible steps."""
    EARLY_POINT_OF_NO_RETURN = "early_point_of_no_return"
    """A warning: an irreversible step has to run before a step that can still fail."""
    NO_ORDER = "no_order"
    """Two steps on the same resource are not ordered."""
    TAKES_UNDO_AWAY = "takes_undo_away"
    """An irreversible step changes an earlier step's resource."""
    UNDO_WINDOW = "undo_window"
    """A tool's undo window is too short."""
    NOT_APPROVED = "not_approved"
    """An irreversible tool is missing from the `pre_approved` of `check`."""
    SAME_STEP = "same_step"
    """A warning: two steps are identical."""
    UNFILLED = "unfilled"
    """Text has a placeholder instead of a reference. Wrap it in `$literal` if it is intended.

    `{{step.field}}` and `${step.field}` are errors. Other lookalikes, such as `<step.field>`, are warnings.
    """


class Problem(FrozenModel):
    """A validation error or warning.

    Attributes:
        fault: The problem code.
        place: The location in the plan, as a JSON pointer (RFC 6901).
        message: What is wrong.
        remedy: How to fix it.
    """

    fault: ProblemCode
    place: str
    message: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.place or '/'}: {self.message}. {self.remedy}"


def make_problem(fault: ProblemCode, path: ValuePath, message: str, remedy: str) -> Problem:
    """Create a `Problem` located at `path`."""
    return Problem(fault=fault, place=to_json_pointer(path), message=message, remedy=remedy)


def to_json_pointer(path: ValuePath) -> str:
    """Format a path as a JSON pointer."""
    return "".join(f"/{str(key).replace('~', '~0').replace('/', '~1')}" for key in path)
