"""Describes what remains of a step that needs an operator, for alerts, the command line and the console."""

from collections.abc import Collection
from typing import Protocol, cast

from pydantic import JsonValue

from rescind._core.contract._models import FrozenModel
from rescind._core.contract._redaction import redact_message
from rescind._core.contract._sensitive import find_secrets, mask_text
from rescind._core.protocol._formatting import (
    format_result,
    quote_text,
    read_sensitive_names,
    summarize_stored_step,
)


class Remains(FrozenModel):
    """What an operator needs to find a step's effect and remove it. Sensitive values are masked.

    Attributes:
        call: The tool and its request.
        result: What the call returned, if anything.
        compensation: The name of the compensation, if it was attempted.
        error: The last error, or why the outcome is unknown.
    """

    call: str
    result: str | None = None
    compensation: str | None = None
    error: str | None = None

    def list_facts(self) -> list[tuple[str, str]]:
        """Return each label with its quoted text, in the order in which every view shows them."""
        return [(label, quote_text(text)) for label, text in self if text]


class StoredEffect(Protocol):
    """The columns of an effect in the ledger that describe it."""

    @property
    def tool(self) -> str: ...
    @property
    def version(self) -> int: ...
    @property
    def request(self) -> JsonValue: ...
    @property
    def result(self) -> JsonValue: ...
    @property
    def origin(self) -> dict[str, JsonValue] | None: ...
    @property
    def undo_try(self) -> int: ...


def get_compensation_name(origin: dict[str, JsonValue] | None) -> str | None:
    """Return what the author called a step's compensation when the step ran, if that is recorded."""
    undo = cast("dict[str, str | None]", (origin or {}).get("undo", {}))
    return undo.get("declared_name") or undo.get("compensate")


def describe_remains(effect: StoredEffect, error: str | None, sensitive: Collection[str] = ()) -> Remains:
    """Describe an effect. `sensitive` adds to the fields that were sensitive when its step ran."""
    names = {*read_sensitive_names(effect.origin), *sensitive}
    # The request, the result and the error may each quote a sensitive value of another.
    secrets = set(find_secrets([effect.request, effect.result], names))
    # After a restore, a step has no version until a worker has recorded which fields of its result are sensitive.
    result = format_result(effect.result, names, secrets) if effect.version else None
    return Remains(
        call=redact_message(
            summarize_stored_step(effect.tool, effect.request, effect.origin, names, secrets)
        ),
        result=result and redact_message(result),
        compensation=get_compensation_name(effect.origin) if effect.undo_try else None,
        error=error and redact_message(mask_text(error, secrets)),
    )
