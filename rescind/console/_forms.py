"""What the decision forms offer and submit."""

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal, NamedTuple

from pydantic import BaseModel, Field, JsonValue, model_validator
from pydantic_core import to_json

from rescind._core.ledger._locks import LockEntry
from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga
from rescind._core.ledger._results import OpenGate
from rescind._core.protocol._guidance import get_guidance
from rescind._core.protocol._operator_input import OperatorName, OperatorNote, ResultField
from rescind._core.protocol._payloads import has_lookup
from rescind._core.protocol._remains import get_compensation_name
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.reconciliation._advice import advise_on_step
from rescind._core.recovery._preview_workflow import SagaUndoPreview
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._resume import ResumePreview
from rescind._operator._unresolved import (
    get_step_name,
    suggest_commands,
)
from rescind.approvals import Verdict
from rescind.console._wording import reword_advice, reword_error, reword_message
from rescind.parsing import Unreadable
from rescind.parsing._document import parse_document
from rescind.reconciliation import Action

_EXPLANATIONS: Mapping[Action, str] = {
    Action.CONFIRM: "The step took effect. Undo it with {undo}.",
    Action.ABSENT: "The step had no effect.",
    Action.RETRY: "The cause is fixed. Call {undo} again.",
    Action.RESOLVE: "I undid the step manually.",
    Action.WAIVE: "The effect should stay. The saga is reported as not fully undone.",
}
_UNREPEATED_EXPLANATIONS: Mapping[Action, str] = {
    Action.RESOLVE: "The compensation did all of its work, or I did the rest manually.",
    Action.RETRY: "Call all of {undo} again. What it has already done may happen twice.",
    Action.WAIVE: "The rest should stay. The saga is reported as not fully undone.",
}
_LOOK_UP_AGAIN = "The cause is fixed. Repeat the lookup, and call {undo} if it finds the effect."
_CALL_AGAIN = (
    "Resume only this step, without a preview. A part that took effect is compensated first, and work that was done "
    "manually is done a second time."
)


class _FieldKind(NamedTuple):
    label: str
    rule: str
    types: tuple[type, ...] = ()


_JSON_KIND = _FieldKind("JSON", "valid JSON, with double quotes around text")
_FIELD_KINDS: Mapping[str, _FieldKind] = {
    "integer": _FieldKind("whole number", "a whole number, without a comma or a point", (int,)),
    "number": _FieldKind("number", "a number such as 12.5, without a comma", (int, float)),
    "boolean": _FieldKind("true or false", "true or false", (bool,)),
}


class DecisionForm(BaseModel):
    """A submitted decision.

    Attributes:
        action: The decision.
        saga: The saga's ledger ID.
        step: The step, if the decision is about one.
        lock: The path of the lock to release.
        seen: The fingerprint of what the page showed.
        who: The operator's name. A login replaces whatever the form contains.
        note: The reason.
        result: For `confirm`, the step's result as JSON.
        result_fields: The same as one text per field, by the field's position.
        seconds: For `hold`, its duration.
        is_sure: For `resolve` and `confirm`, that the operator has seen the lookup's disagreement.
        is_forward: For `hold`, that the page was about doing the step manually. It only selects that page again.
        form_id: The form to fill in again if the decision is refused.
    """

    action: Verdict | Action | Literal["undo", "release", "keep", "resume"]
    saga: str = Field(min_length=1)
    step: str | None = None
    lock: str | None = None
    seen: str = ""
    who: OperatorName
    note: OperatorNote | None = None
    result: str | None = None
    result_fields: dict[int, str] = Field(default={})
    seconds: int | None = None
    is_sure: bool = False
    is_forward: bool = False
    form_id: str | None = None

    @model_validator(mode="before")
    @classmethod
    def _collect_result_fields(cls, fields: dict[str, object]) -> dict[str, object]:
        numbered = {
            name.removeprefix("result."): fields[name] for name in fields if name.startswith("result.")
        }
        return {**fields, "result_fields": numbered} if numbered else fields

    def to_fields(self) -> dict[str, str]:
        """Return the values under the names with which a browser submits them."""
        values = self.model_dump(mode="json", exclude_defaults=True, exclude={"result_fields"})
        values |= {f"result.{position}": text for position, text in self.result_fields.items()}
        return {name: str(value) for name, value in values.items()}

    def parse_result(self, effect: OpenEffect) -> JsonValue:
        """Return the result that the operator entered, or None. Raise `Stopped` if a field has the wrong type."""
        values: dict[str, JsonValue] = {}
        for position, field in enumerate(effect.result_fields):
            if field.type == "null" and self.action is Action.CONFIRM:
                return {}
            if text := self.result_fields.get(position):
                values[field.name] = _parse_field(field, text)
        if values:
            return values.get("", values)
        return _parse_field(ResultField(name="", type="JSON"), self.result) if self.result else None


def _parse_field(field: ResultField, text: str) -> JsonValue:
    """Return the value of a result's field. A price of 90.00 is no integer, because it probably means 9000."""
    if field.type == "string":
        return text
    kind = _FIELD_KINDS.get(field.type, _JSON_KIND)
    with suppress(Unreadable):
        value = parse_document(text, is_json=True).plain
        if not kind.types or value is None or type(value) in kind.types:
            return value
    subject = f"The result's {field.name}" if field.name else "The result"
    meaning = f" {field.description.rstrip('.')}." if field.description else ""
    raise Stopped(f"{subject} must be {kind.rule}.{meaning} Nothing was sent.", ExitCode.BAD_INPUT)


def get_field_label(field: ResultField) -> str:
    """Return what a form calls the type of a result's field."""
    return "text" if field.type == "string" else _FIELD_KINDS.get(field.type, _JSON_KIND).label


class PendingDecision(BaseModel):
    """A decision that waits for the login that signs `statement`."""

    form: DecisionForm
    statement: str


def compute_fingerprint(subject: OpenGate | OpenEffect | LockEntry | SagaUndoPreview | ResumePreview) -> str:
    """Hash what a decision depends on, to detect a stale page. Other votes and automatic retries do not count."""
    facts: object
    if isinstance(subject, OpenGate):
        # The digest would let a log's reader test guesses at masked fields.
        facts = (subject.key, subject.asked)
    elif isinstance(subject, LockEntry):
        facts = (subject.path, subject.state, subject.since.timestamp())
    elif isinstance(subject, OpenEffect):
        facts = (subject.key, subject.state, subject.how, subject.is_unrepeated)
    elif isinstance(subject, ResumePreview):
        requests = [
            compute_fingerprint(action.subject) if isinstance(action.subject, OpenGate) else action.token
            for action in subject.actions
        ]
        # For example, a hold has come and expired, and its warning is new.
        facts = (
            requests,
            len(subject.lines),
            {step: call.identity for step, call in subject.changes.items()},
        )
    else:
        steps = [
            (step.step, step.state, bool(step.left), step.stays, step.conflict) for step in subject.steps
        ]
        facts = (steps, subject.needs_approval)
    return hashlib.sha256(to_json(facts)).hexdigest()[:32]


@dataclass(frozen=True, slots=True)
class UnresolvedCase:
    """An unresolved step, in the wording of `rescind unresolved`."""

    saga: OpenSaga
    effect: OpenEffect

    @property
    def name(self) -> str:
        """The step ID."""
        return get_step_name(self.saga, self.effect)

    @property
    def cause(self) -> str:
        """Why the step is unresolved."""
        return self.effect.guidance.label

    @property
    def facts(self) -> list[tuple[str, str]]:
        """What an operator needs to find the effect, as labels and texts."""
        remains = self.effect.remains
        return remains.model_copy(update={"error": reword_error(remains.error or "")}).list_facts()

    def format_advice(self, *, is_read_only: bool) -> str:
        """Return the suggested next action. Only a read-only console sends operators to the commands."""
        advice = advise_on_step(self.saga, self.effect).action
        return (advice if is_read_only else reword_advice(advice)).rstrip(".")

    @property
    def actions(self) -> list[tuple[str, str]]:
        """The possible decisions with their explanations. The worker rejects one that the tool does not support."""
        if options := advise_on_step(self.saga, self.effect).options:
            return [
                (option.verb, _CALL_AGAIN if option.verb == "approve" else f"{reword_message(option.text)}.")
                for option in options
                if option.verb != "resume"
            ]
        is_in_doubt = self.effect.state is RecordState.IN_DOUBT and not self.effect.hold
        verbs = get_guidance(self.effect).decisions  # also during a retry, for a form that comes back
        texts = _UNREPEATED_EXPLANATIONS if self.effect.is_unrepeated else _EXPLANATIONS
        if self.effect.state is RecordState.IN_DOUBT:
            texts = {**texts, Action.RETRY: _LOOK_UP_AGAIN if self.may_have_lookup else ""}
        undo = get_compensation_name(self.effect.origin) or "its compensation"
        return [
            (action, text.format(undo=undo))
            for action, text in texts.items()
            if text and (is_in_doubt or action in verbs)
        ]

    @property
    def may_have_lookup(self) -> bool:
        """Whether the step ran with a lookup, or is too old to have recorded that."""
        origin = parse_origin(self.effect.origin)
        return origin is None or has_lookup(origin.undo)

    @property
    def can_resume(self) -> bool:
        """Whether its workflow waits for the decision to call it again."""
        return any(option.verb == "resume" for option in advise_on_step(self.saga, self.effect).options)

    def list_commands(self, command: str) -> list[str]:
        """Return the commands that make the suggested decisions."""
        if self.effect.has_options:
            return advise_on_step(self.saga, self.effect, command).text.split("\n")[1:]
        return suggest_commands(self.saga, self.effect, command)


def describe_unresolved_steps(saga: OpenSaga) -> list[UnresolvedCase]:
    """Return a saga's unresolved steps, newest first."""
    return [UnresolvedCase(saga, effect) for effect in saga.effects]
