"""A compare-and-restore undo for tools that set fields on a resource."""

from collections.abc import Mapping
from typing import Any, Self

from pydantic import BaseModel, JsonValue, field_serializer, field_validator

from rescind._core.contract._field_values import (
    decode_value,
    dump_value,
    encode_value,
    is_same_value,
    read_fields,
)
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

    A field is compared as the type that it has in the resource: `Decimal("12.5")` equals `Decimal("12.50")`, and times
    are equal across zones, but the strings "12.5" and "12.50" differ. Pass each value as the provider will store it,
    for example already rounded. `was`, `left` and `back` give JSON values, or `bytes` for data that is not UTF-8.

    Equal values do not prove that no other saga wrote the fields, so the ledger also reports a conflict if a later saga
    set or relied on one of them. It identifies the record by the tool's `acts_on` or, without that, by the request
    fields that the tool reads before `remember`, except those that supply the new values.

    Attributes:
        was: The values before the call.
        left: The values that the call sets.
    """

    # Before-images store these two names, and `worker/coordination/_isolation.py` recognizes a `SetFields` by them.
    was: dict[str, Any]
    left: dict[str, Any]

    @field_validator("was", "left")
    @classmethod
    def _decode(cls, fields: dict[str, Any]) -> dict[str, Any]:
        return {name: decode_value(dump_value(value)) for name, value in read_fields(fields).items()}

    @field_serializer("was", "left")
    def _encode(self, fields: dict[str, Any]) -> dict[str, JsonValue]:
        return {name: encode_value(value) for name, value in fields.items()}

    @classmethod
    def of(cls, thing: BaseModel | Mapping[str, Any], /, **wanted: Any) -> Self:
        """Capture the current and the new values of some fields.

        Args:
            thing: The resource, read just before the call.
            wanted: The fields to set, with their new values.

        Raises:
            KeyError: The resource has no such field.
        """
        current = read_fields(thing, wanted)
        new = read_fields(wanted)
        was = {name: dump_value(current[name]) for name in wanted}
        left = {name: dump_value(new[name]) for name in wanted}
        # The types are not stored, so equal values get one spelling.
        same = [
            name
            for name in wanted
            if is_same_value(current[name], left[name]) and is_same_value(new[name], was[name])
        ]
        return cls(was=was | {name: left[name] for name in same}, left=left)

    @property
    def changes(self) -> bool:
        """Whether any value differs. If not, the tool should return `changed=False`."""
        return encode_value(self.was) != encode_value(self.left)

    def back(self, thing: BaseModel | Mapping[str, Any]) -> dict[str, Any]:
        """Return the values to restore, given the resource's current state. Empty if it is already restored.

        Raises:
            Conflict: Another writer has changed one of the fields, so an operator must decide.
        """
        current = read_fields(thing, self.was)
        changed = [name for name in self.was if not self._is_restored(name, current.get(name))]
        conflicts = [name for name in changed if not is_same_value(current.get(name), self.left[name])]
        if conflicts:
            changes = "; ".join(
                f"{name} is now {dump_value(current.get(name))!r}, but this step set it to {self.left[name]!r}"
                for name in conflicts
            )
            raise Conflict(f"{changes}. Nothing was changed. Decide manually which value to keep")
        return {name: self.was[name] for name in changed}

    def _is_restored(self, name: str, value: object) -> bool:
        # If the two values differ only in type or spelling, the exact form shows which one this is.
        was = encode_value(self.was[name])
        left = encode_value(self.left[name])
        is_as_left = was != left and encode_value(dump_value(value)) == left
        return is_same_value(value, self.was[name]) and not is_as_left

    def missing_from(self, thing: BaseModel | Mapping[str, Any]) -> Absent | Unknown | None:
        """For lookups: return None if the fields have the new values, `Absent` if the old ones, otherwise `Unknown`.

        Args:
            thing: The current resource, read with read-after-write consistency.
        """
        current = read_fields(thing, self.was)
        if all(is_same_value(current.get(name), left) for name, left in self.left.items()):
            return None
        if all(is_same_value(current.get(name), was) for name, was in self.was.items()):
            return Absent()
        return Unknown(why="another writer changed the same fields, so the outcome of this call is unknown")
