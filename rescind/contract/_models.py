"""Inputs and results of a tool's forward, compensation and lookup activities."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Generic, TypeVar

from pydantic import BaseModel, ConfigDict, JsonValue

from rescind.contract._request_reads import READS_BY_REQUEST
from rescind.contract._stored_models import parse_stored_model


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
            if (reads := READS_BY_REQUEST.get(id(self))) is not None:
                reads.add(name)
            return object.__getattribute__(self, name)


class Result(FrozenModel, extra="forbid", strict=True):
    """Base class of tool results.

    Attributes:
        changed: False if the external state already matched the request. Such a step is a no-op and is never undone.
    """

    changed: bool = True


RequestT = TypeVar("RequestT", bound=Request)
ToolResultT = TypeVar("ToolResultT", bound=Result)
BeforeImageT = TypeVar("BeforeImageT", bound=BaseModel)


class Call(FrozenModel, Generic[RequestT], extra="forbid"):
    """A request with its idempotency keys, which are stable across attempts, replays and resets.

    Attributes:
        request: The tool's request.
        key: The idempotency key of the forward call: at most 40 characters from a-z, 0-9 and '-'.
        undo_key: A separate idempotency key for the compensation, in the same format.
    """

    request: RequestT
    key: str
    undo_key: str


class Receipt(FrozenModel, Generic[RequestT, ToolResultT], extra="forbid"):
    """The input of a compensation, always loaded from the ledger.

    Attributes:
        call: The call to undo.
        before: The before-image that the forward activity saved with `remember`, as JSON.
        result: The result of the call.
    """

    call: Call[RequestT]
    before: JsonValue = None
    result: ToolResultT

    def before_as(self, model: type[BeforeImageT]) -> BeforeImageT | None:
        """Parse the before-image as `model`, or return None if none was saved.

        Raises:
            pydantic.ValidationError: The stored before-image does not match the model.
        """
        return None if self.before is None else parse_stored_model(model, self.before)


class Applied(FrozenModel, Generic[ToolResultT], extra="forbid"):
    """Lookup result: the call took effect.

    Attributes:
        result: The call's result, as far as the lookup can reconstruct it.
        partial: True if only some of the call's provider requests took effect. Either a retry completes the step, or
            the step fails and is undone.
        why: A description of the partial effect, for operators.
    """

    result: ToolResultT
    partial: bool = False
    why: str | None = None


class Absent(FrozenModel, extra="forbid"):
    """Lookup result: the call had no effect. Return it only from a read with read-after-write consistency."""


class Unknown(FrozenModel, extra="forbid"):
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
