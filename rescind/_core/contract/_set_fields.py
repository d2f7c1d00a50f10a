"""A compare-and-restore undo for tools that set fields on a resource."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

from pydantic import BaseModel, JsonValue
from pydantic_core import to_jsonable_python

from rescind._core.contract._models import Absent, FrozenModel, Unknown
from rescind.evidence import Conflict


class SetFields(FrozenModel, extra="forbid"):
    """A before-image of the fields that a call sets, from which the compensation restores them.

    ```python
    fields = await remember(SetFields.of(order, status="paid"))      # forward
    if fields.changes:
        await write(call.request.order, fields.left)

    back = receipt.before_as(SetFields).back(order)                  # compensation
    if back:
        await write(receipt.call.request.order, back)
    return Restoration.exact()
    ```

    Only these fields are compared, so later changes to other fields cause no conflict. Do not use this class for
    counters or balances that other writers also change; subtract the added amount instead.

    Equal values do not prove that no other saga wrote the fields, so the ledger also reports a conflict if a later saga
    set or relied on one of them. It identifies the record by the tool's `acts_on` or, without that, by the request
    fields that the tool reads before `remember`, except those that supply the new values.

    Attributes:
        was: The values before the call.
        left: The values that the call sets.
    """

    was: dict[str, JsonValue]
    left: dict[str, JsonValue]

    @classmethod
    def of(cls, thing: BaseModel | Mapping[str, Any], /, **wanted: Any) -> Self:
        """Capture the current and the new values of some fields.

        Args:
            thing: The resource, read just before the call.
            wanted: The fields to set, with their new values.

        Raises:
            KeyError: The resource has no such field.
        """
        current = _dump_fields(thing)
        return cls(was={name: current[name] for name in wanted}, left=_dump_fields(wanted))

    @property
    def changes(self) -> bool:
        """Whether any value differs. If not, the tool should return `changed=False`."""
        return self.was != self.left

    def back(self, thing: BaseModel | Mapping[str, Any]) -> dict[str, JsonValue]:
        """Return the values to restore, given the resource's current state. Empty if it is already restored.

        Raises:
            Conflict: Another writer has changed one of the fields, so an operator must decide.
        """
        current = _dump_fields(thing)
        conflicts = [name for name in self.was if current.get(name) not in (self.was[name], self.left[name])]
        if conflicts:
            changes = "; ".join(
                f"{name} is now {current.get(name)!r}, but this step set it to {self.left[name]!r}"
                for name in conflicts
            )
            raise Conflict(f"{changes}. Nothing was changed. Decide manually which value to keep")
        return {name: was for name, was in self.was.items() if current[name] != was}

    def missing_from(self, thing: BaseModel | Mapping[str, Any]) -> Absent | Unknown | None:
        """For lookups: return None if the fields have the new values, `Absent` if the old ones, otherwise `Unknown`.

        Args:
            thing: The current resource, read with read-after-write consistency.
        """
        current = _dump_fields(thing)
        if all(current.get(name) == left for name, left in self.left.items()):
            return None
        if all(current.get(name) == was for name, was in self.was.items()):
            return Absent()
        return Unknown(why="another writer changed the same fields, so the outcome of this call is unknown")


def _dump_fields(resource: BaseModel | Mapping[str, Any]) -> dict[str, JsonValue]:
    fields: dict[str, JsonValue] = to_jsonable_python(resource)
    return fields
