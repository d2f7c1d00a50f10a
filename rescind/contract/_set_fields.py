"""The commonest undo: fields that a call has set are put back if they are still as it left them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

from pydantic import BaseModel, ConfigDict, JsonValue
from pydantic_core import to_jsonable_python

from rescind.contract._models import Absent, Unknown
from rescind.evidence import Conflict


class SetFields(BaseModel):
    """The fields of a thing that a call sets: remember them before the call, and put them back in its undo.

    ```python
    fields = await remember(SetFields.of(order, status="paid"))      # forward
    if fields.changes:
        await write(call.request.order, fields.left)

    back = receipt.before_as(SetFields).back(order)                  # compensation
    if back:
        await write(receipt.call.request.order, back)
    return Restoration.exact()
    ```

    Only these fields are compared, so that somebody who has changed another one since is not in the way. Do not use it
    for counters and balances, which others change rightly: take back what was added.

    Attributes:
        was: What they were before the call.
        left: What the call leaves.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    was: dict[str, JsonValue]
    left: dict[str, JsonValue]

    @classmethod
    def of(cls, thing: BaseModel | Mapping[str, Any], /, **wanted: Any) -> Self:
        """What a thing is now, and what is wanted of it.

        Args:
            thing: The thing as it was read just before the call.
            wanted: The fields that the call sets, with their values.

        Raises:
            KeyError: The thing has no such field.
        """
        now = _plain(thing)
        return cls(was={name: now[name] for name in wanted}, left=_plain(wanted))

    @property
    def changes(self) -> bool:
        """Whether the call has anything to set; where it has not, its result says `changed=False`."""
        return self.was != self.left

    def back(self, thing: BaseModel | Mapping[str, Any]) -> dict[str, JsonValue]:
        """The fields to put back, with their values; none where the thing is as it was before the call.

        Args:
            thing: The thing as it is now.

        Raises:
            Conflict: Somebody has changed one of the fields since; nothing was touched, and a person decides.
        """
        now = _plain(thing)
        theirs = [name for name in self.was if now.get(name) not in (self.was[name], self.left[name])]
        if theirs:
            raise Conflict(
                "; ".join(
                    f"{name} is {now.get(name)!r} by now, and not {self.left[name]!r} as this step has set it"
                    for name in theirs
                )
                + ". Nothing was changed. Decide by hand which one holds"
            )
        return {name: was for name, was in self.was.items() if now[name] != was}

    def missing_from(self, thing: BaseModel | Mapping[str, Any]) -> Absent | Unknown | None:
        """For a lookup: why the call can't be said to have taken effect; None where the thing is as the call leaves it.

        Args:
            thing: The thing as it is now, by a read that sees every write before it.
        """
        now = _plain(thing)
        if all(now.get(name) == left for name, left in self.left.items()):
            return None
        if all(now.get(name) == was for name, was in self.was.items()):
            return Absent()
        return Unknown(
            why="somebody has changed the same fields since, which hides whether this call had set them"
        )


def _plain(thing: BaseModel | Mapping[str, Any]) -> dict[str, JsonValue]:
    """Its fields as JSON, in which they are kept."""
    plain: dict[str, JsonValue] = to_jsonable_python(thing)
    return plain
