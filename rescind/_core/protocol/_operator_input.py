"""The decision of an operator or approver: the argument of its Update, its proof and its author."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import Annotated, TypeAlias, cast

from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, ValidationError
from pydantic_core import PydanticSerializationError, to_json
from temporalio.exceptions import ApplicationError

from rescind._core.contract._errors import format_validation_errors, truncate_text
from rescind._core.contract._models import FrozenModel
from rescind._core.protocol._formatting import quote_text

MAX_OPERATOR_NAME_CHARS = 200
MAX_NOTE_CHARS = 2000
_MAX_STEP_NAME_CHARS = 2500  # no saga accepts a longer step name
_MAX_REASON_CHARS = 10_000

_UNSTORABLE_PATTERN = re.compile("[\0\ud800-\udfff]")


class Action(StrEnum):
    """An operator action on a step. Each value is the name of an Update."""

    RETRY = "retry"
    RESOLVE = "resolve"
    WAIVE = "waive"
    CONFIRM = "confirm"
    ABSENT = "absent"
    HOLD = "hold"
    REOPEN = "reopen"
    LOOK_UP = "look_up"

    def needs_proof(self, *, is_disputed: bool) -> bool:
        """Return whether an operator policy applies. A retry decides nothing, unless its step was closed.

        `is_disputed` must be true for an unrepeated undo too.
        """
        return self is not Action.LOOK_UP and (self is not Action.RETRY or is_disputed)


NOTE_PLACEHOLDERS: Mapping[Action, str] = {
    Action.RESOLVE: "WHAT WAS DONE",
    Action.WAIVE: "REASON",
    Action.REOPEN: "REASON",
}
"""The actions that need a note, and the note in a suggested command, which the operator replaces."""


def _replace_unstorable(value: object) -> object:
    """Replace NUL, which PostgreSQL cannot store, and lone surrogates, which no payload can hold.

    Rejecting them instead would break the replay of a workflow that has accepted such a decision.
    """
    return _UNSTORABLE_PATTERN.sub("\N{REPLACEMENT CHARACTER}", value) if isinstance(value, str) else value


_STORABLE = BeforeValidator(_replace_unstorable)

StepName: TypeAlias = Annotated[str, Field(min_length=1, max_length=_MAX_STEP_NAME_CHARS)]
OperatorText: TypeAlias = Annotated[str, _STORABLE]
OperatorName: TypeAlias = Annotated[
    str, Field(min_length=1, max_length=MAX_OPERATOR_NAME_CHARS, pattern=r"\S"), _STORABLE
]
OperatorNote: TypeAlias = Annotated[
    str, Field(min_length=1, max_length=MAX_NOTE_CHARS, pattern=r"\S"), _STORABLE
]
OperatorReason: TypeAlias = Annotated[
    OperatorText, AfterValidator(lambda text: truncate_text(text, _MAX_REASON_CHARS))
]
"""The reason for an undo. A history may have one of any length, so it is truncated rather than rejected."""


class Proof(FrozenModel, extra="forbid"):
    """Evidence that a person made one decision.

    Attributes:
        statement: The `text` of the decision's `Statement`.
        signature: An SSH signature of that text, or an OpenID Connect ID token with the statement's `nonce`.
    """

    statement: str = Field(min_length=1, max_length=16_000)
    signature: str = Field(min_length=1, max_length=32_000)


class IdentityMethod(StrEnum):
    """How the name in a decision was established. `WORKFLOW` is an undo that the application's workflow requested."""

    UNVERIFIED = "unverified"
    SSH = "ssh"
    LOGIN = "login"
    WORKFLOW = "workflow"


class AcceptedProof(FrozenModel):
    """A proof in the journal. `id` is the statement's nonce, and `use` identifies the request that consumed it."""

    id: str
    use: OperatorText
    statement: OperatorText
    signature: OperatorText


class Identity(FrozenModel):
    """The author of a decision, as the journal records it. `policy` is the digest of the policy that verified them."""

    name: OperatorText
    method: IdentityMethod = IdentityMethod.UNVERIFIED
    proof: AcceptedProof | None = None
    policy: str | None = None


class Hold(FrozenModel):
    """An operator's claim on a step, during which no attempt starts.

    Attributes:
        who: The operator.
        until: When the hold ends.
        in_flight_until: Set while an attempt that started before the hold may still take effect.
        is_forward: Whether the operator does the step's work, past the pivot, instead of undoing it.
        may_have_effect: Whether such a step is not known to be absent, so that the work might be done twice.
    """

    who: str
    until: datetime
    in_flight_until: datetime | None = None
    is_forward: bool = False
    may_have_effect: bool = False

    @property
    def text(self) -> str:
        """The holder and the end of the hold, as every view shows them."""
        held = f"held by {quote_text(self.who)} until {self.until.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        if self.may_have_effect:
            if self.in_flight_until:
                reason = "an attempt may still take effect"
            else:
                reason = "the step may have taken effect, or be pending, so check with the provider first"
            return f"{held}, but do not do the work yet: {reason}"
        if self.in_flight_until is None:
            return held
        return f"{held}, but an undo attempt may be in flight until {self.in_flight_until.astimezone(UTC):%H:%M:%S}"


def format_hold_refusal(step: str, hold: Hold) -> str:
    """Explain that a hold prevents a decision."""
    return f"{step} is {hold.text}. Agree with the holder, and end the hold first (hold --for 0)"


class ResultField(FrozenModel):
    """A field of the result that an operator can confirm. `name` is empty if the result is a single value.

    `description` is that of the field's schema, and may give its unit.
    """

    name: str
    type: str
    is_required: bool = True
    description: str = ""


def returns_nothing(fields: Sequence[ResultField]) -> bool:
    """Return whether a step is declared to return None. An optional or unannotated result does not count."""
    return [(field.name, field.type) for field in fields] == [("", "null")]


def list_result_options(fields: Sequence[ResultField]) -> tuple[str, ...]:
    """Return the options of a suggested `confirm`."""
    return () if returns_nothing(fields) else ("--result", format_result_template(fields))


def list_decision_options(action: Action, result_fields: Sequence[ResultField] = ()) -> Sequence[str]:
    """Return the options that a decision's command needs. The operator replaces the words in capitals."""
    if action is Action.CONFIRM:
        return list_result_options(result_fields)
    if action is Action.HOLD:
        return ("--for", "30m")
    return ("--note", NOTE_PLACEHOLDERS[action]) if action in NOTE_PLACEHOLDERS else ()


def format_result_template(fields: Sequence[ResultField]) -> str:
    """Return the JSON of a result with its required fields. The operator replaces the words in capitals."""

    def format_placeholder(field: ResultField) -> str:
        placeholder = field.name.upper() or "RESULT"
        # A step that returns nothing takes an empty object, because null means that no result was given.
        return {"string": json.dumps(placeholder), "null": "{}"}.get(field.type, placeholder)

    if len(fields) == 1 and not fields[0].name:
        return format_placeholder(fields[0])
    shown = [field for field in fields if field.is_required] or fields
    members = ", ".join(f"{json.dumps(field.name)}: {format_placeholder(field)}" for field in shown)
    return f"{{{members}}}" if members else "RESULT AS JSON"


def find_result_placeholder(result: object, fields: Sequence[ResultField]) -> str | None:
    """Return a placeholder of `format_result_template` that is still in its place, even if it was put in quotes.

    In `{"id": "ID", "country": "ID"}`, only the first value is one.
    """
    if not isinstance(result, dict):
        return str(result) if result in ("RESULT", "RESULT AS JSON") else None
    members = cast("dict[str, object]", result)
    # A single value may also be given as it is stored, in the member `value`.
    placeholders = {field.name or "value": field.name.upper() or "RESULT" for field in fields}
    return next((text for name, text in placeholders.items() if members.get(name) == text), None)


def format_decision_summary(action: str, who: str, proof: Proof | None) -> str:
    """Label a decision that is not verified yet. The name in a signed one may differ from the verified name."""
    return f"signed {action}" if proof else f"{action} by {who}"


def parse_update_input[UpdateInputT: BaseModel](
    model: type[UpdateInputT], update: str, argument: object, make_error: Callable[[str], ApplicationError]
) -> UpdateInputT:
    """Parse an Update's argument as `model`, or raise `make_error` with a message that lists every problem."""
    try:
        return model.model_validate_json(to_json(argument))
    except ValidationError as error:
        problems = truncate_text("; ".join(format_validation_errors(error, "argument")), MAX_NOTE_CHARS)
    except PydanticSerializationError:
        problems = "argument: it is not valid JSON in UTF-8"
    raise make_error(
        f'{update} takes one JSON object, {{"step": "...", "who": "...", "note": "..."}}; {problems}'
    )
