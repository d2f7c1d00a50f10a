"""The inputs and results of a tool's activities, and the annotations of their fields."""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Literal,
    TypeAlias,
    TypeAliasType,
    TypeVar,
    get_args,
    get_origin,
)

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    GetCoreSchemaHandler,
    JsonValue,
    ValidationInfo,
)
from pydantic_core import CoreSchema, core_schema

from rescind._core.contract._serialization import parse_stored_model

T = TypeVar("T")

NEW: Mapping[str, bool] = {"rescind_new": True}
"""The Pydantic validation context that marks input as new."""

_READS_BY_REQUEST: dict[int, set[str]] = {}
"""The attributes read so far, by the `id` of each request or call that `record_reads` is watching.

A context variable would miss reads in the tool's own threads. `_record_names.py` derives a stored resource name
from a request's reads.
"""

ALL_FIELDS = "__dict__"
"""The attribute that dumping, copying, formatting or iterating a request reads."""


class FrozenModel(BaseModel):
    """The base of Rescind's immutable models."""

    model_config = ConfigDict(frozen=True)


class Request(FrozenModel, extra="forbid", strict=True):
    """Base class of tool requests. Validation is strict, and unknown fields are rejected.

    Requests are stored in the workflow history and the ledger, in plain text unless encryption is on. Mark personal
    data with `Sensitive[...]`. Do not pass credentials: name a connection, and configure it on the worker.
    """

    if not TYPE_CHECKING:  # type checkers would accept any attribute

        def __getattribute__(self, name: str) -> object:
            if (reads := _READS_BY_REQUEST.get(id(self))) is not None:
                reads.add(name)
            return object.__getattribute__(self, name)


class Result(FrozenModel, extra="forbid", strict=True):
    """Base class of tool results.

    Validation is strict, and unknown fields are rejected.

    Attributes:
        changed: False if the external state already matched the request. Such a step is a no-op, and is undone only
            if an earlier attempt may have taken effect. Return True if such an attempt made the change.
    """

    changed: bool = True


class Call[RequestT: Request](FrozenModel, extra="forbid"):
    """A request with its idempotency keys, which are stable across attempts, replays and resets.

    Attributes:
        request: The tool's request.
        key: The idempotency key of the forward call: at most 40 characters from a-z, 0-9 and '-'.
        undo_key: A separate idempotency key for the compensation, in the same format.
    """

    request: RequestT
    key: str
    undo_key: str

    if not TYPE_CHECKING:  # lets `record_reads` see whether a tool uses its key
        __getattribute__ = Request.__getattribute__


class Receipt[RequestT: Request, ToolResultT: Result](FrozenModel, extra="forbid"):
    """The input of a compensation, always loaded from the ledger.

    Attributes:
        call: The call to undo.
        before: The before-image that the forward activity saved with `remember`, as JSON.
        result: The result of the call.
    """

    call: Call[RequestT]
    before: JsonValue = None
    result: ToolResultT

    def before_as[BeforeImageT: BaseModel](self, model: type[BeforeImageT]) -> BeforeImageT | None:
        """Parse the before-image as `model`, or return None if none was saved.

        Raises:
            pydantic.ValidationError: The stored before-image does not match the model.
        """
        return None if self.before is None else parse_stored_model(model, self.before)


class UndoReason(FrozenModel):
    """Why a step is being undone, as `undo_reason` returns it.

    Attributes:
        kind: `failed` after an error of a step or of workflow code, and `cancelled` after a cancellation.
            `rolled_back` if the workflow asked for the undo, and `requested` if an operator or a chat did. `abandoned`
            if the workflow ended without undoing the saga, as after a termination. `unknown` if nothing is recorded.
        step: The step that failed, such as `charge#1`, if there is one.
        message: The error or the given reason, masked as in the report. It can be empty.
    """

    kind: Literal["failed", "cancelled", "rolled_back", "requested", "abandoned", "unknown"]
    step: str | None = None
    message: str = ""


class _LookupResult(FrozenModel, extra="forbid"):
    observed: dict[str, JsonValue] | None = Field(default=None, exclude=True, repr=False)
    """The present values of result fields, whoever caused them. An undo's preview compares them with the result."""


class Applied[T](_LookupResult):
    """Lookup result: the call took effect.

    Attributes:
        result: The call's result, as far as the lookup can reconstruct it. For an `undoable` activity, this is its
            return value.
        partial: True if the call would not have returned yet: only some of its requests took effect, or it waits for a
            confirmation that is still pending. Either a retry completes the step, or the step fails and is undone.
            An explicit False states that all work is done, so that no alert follows if the activity raised an error.
        why: A description of the partial effect, for operators.
    """

    result: T
    partial: bool = False
    why: str | None = None


class Absent(_LookupResult):
    """Lookup result: the call had no effect. Return it only from a read with read-after-write consistency."""


class Unknown(_LookupResult):
    """Lookup result: the outcome of the call cannot be determined, for the reason in `why`."""

    why: str


class Grade(StrEnum):
    """How well a compensation restored external state."""

    EXACT = "exact"
    EQUIVALENT = "equivalent"
    RESIDUE = "residue"
    NOTHING = "nothing"
    UNVERIFIED = "unverified"


class Restoration(FrozenModel, extra="forbid"):
    """The result of a compensation. Create one with a class method such as `Restoration.exact()`.

    Attributes:
        grade: How well external state was restored.
        detail: What differs or remains. Required for `residue`.
    """

    grade: Grade
    detail: str | None = None

    @classmethod
    def exact(cls) -> Restoration:
        """Report that external state is exactly as it was before the call."""
        return cls(grade=Grade.EXACT)

    @classmethod
    def equivalent(cls, difference: str) -> Restoration:
        """Report that external state differs only in a way that nothing depends on."""
        return cls(grade=Grade.EQUIVALENT, detail=difference)

    @classmethod
    def residue(cls, left: str) -> Restoration:
        """Report that part of the effect remains, as described by `left`."""
        return cls(grade=Grade.RESIDUE, detail=left)

    @classmethod
    def unverified(cls, why: str) -> Restoration:
        """Report that the undo succeeded but the resulting state was not checked."""
        return cls(grade=Grade.UNVERIFIED, detail=why)

    @classmethod
    def nothing(cls, why: str | None = None) -> Restoration:
        """Report that there was nothing to undo."""
        return cls(grade=Grade.NOTHING, detail=why)


class Repeat(StrEnum):
    """When a call may be retried while the outcome of an earlier attempt is unknown."""

    DEDUPLICATED = "deduplicated"
    """Immediately. The provider must deduplicate by idempotency key indefinitely; keys that expire are not enough."""
    LOOKED_UP = "looked_up"
    """After a lookup, once the earlier attempt can no longer take effect."""
    NEVER = "never"
    """The call is not retried."""


@contextmanager
def record_reads(request: object, attributes: set[str]) -> Generator[None]:
    """Add the names of the request's attributes that are read in the block to `attributes`."""
    _READS_BY_REQUEST[id(request)] = attributes
    try:
        yield
    finally:
        _READS_BY_REQUEST.pop(id(request), None)


class ResponseOnlyMark:
    """The annotation that `ResponseOnly` adds."""


ResponseOnly: TypeAlias = Annotated[T, ResponseOnlyMark]
"""Marks a result field, as in `message: ResponseOnly[str | None] = None`, that a lookup cannot recover.

The field needs a default, which it has after a lost response. The compensation must work without the field.
"""


def find_response_only_names(model: type[BaseModel]) -> set[str]:
    """Return the names and aliases of a result model's response-only fields."""
    return {
        alias
        for name, field in model.model_fields.items()
        if ResponseOnlyMark in (*field.metadata, *_list_alias_marks(field.annotation))
        for alias in (name, field.serialization_alias)
        if alias
    }


def _list_alias_marks(hint: object) -> tuple[object, ...]:
    """Return the `Annotated` marks behind a `type` statement, which Pydantic leaves out of a field's metadata."""
    alias = get_origin(hint) or hint
    if isinstance(alias, TypeAliasType):
        return _list_alias_marks(alias.__value__)
    if alias is Annotated:
        inner, *marks = get_args(hint)
        return (*marks, *_list_alias_marks(inner))
    return ()


@dataclass(frozen=True)
class WhenNew:
    """A field validator that applies to new input but not to stored requests or workflow inputs.

    Attributes:
        check: Raises `ValueError` if the value is invalid.
        first: Check the raw value, before the field's own validation and conversion.
    """

    check: Callable[[Any], object]
    first: bool = False

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        """Add the check to the field's schema."""
        if self.first:
            return core_schema.with_info_before_validator_function(self._validate_if_new, handler(source))
        return core_schema.with_info_after_validator_function(self._validate_if_new, handler(source))

    def _validate_if_new(self, value: Any, info: ValidationInfo) -> Any:
        if info.context and info.context.get("rescind_new"):
            self.check(value)
        return value


class CertifiedGrade(StrEnum):
    """How well the undo restored external state during the conformance checks, from best to worst.

    - `exact`: The state equals the first snapshot.
    - `equivalent`: It is equal after the `meaning` method has removed irrelevant details.
    - `residue`: It differs, and the compensation reports that.
    - `unverified`: A check failed, or there is no compensation.
    """

    EXACT = "exact"
    EQUIVALENT = "equivalent"
    RESIDUE = "residue"
    UNVERIFIED = "unverified"

    @property
    def sentence(self) -> str:
        """A one-sentence description of the grade."""
        return _GRADE_DESCRIPTIONS[self]


_GRADE_DESCRIPTIONS = {
    CertifiedGrade.EXACT: "The undo restored the external state exactly.",
    CertifiedGrade.EQUIVALENT: "The undo restored an equivalent state; nothing depends on the differences.",
    CertifiedGrade.RESIDUE: "The undo reverses what it can and reports what remains.",
    CertifiedGrade.UNVERIFIED: "No undo was verified.",
}
