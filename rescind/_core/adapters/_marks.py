"""What `undoable_tool` and the database steps tell the engine about the functions that they pass to `undoable`.

A mark is an attribute of the function, so `functools.wraps` copies it to a wrapper, and a mock lacks it.
`REFUSALS_MARK` in _declaration.py is one too, whose type this module cannot import.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal


@dataclass(frozen=True)
class Mark[ValueT]:
    """Typed access to one attribute of a function."""

    attribute: str

    def put(self, function: object, value: ValueT) -> None:
        """Mark a function."""
        setattr(function, self.attribute, value)

    def get[DefaultT](self, function: object, default: DefaultT) -> ValueT | DefaultT:
        """Return the mark's value, or the default if the function lacks it."""
        return getattr(function, self.attribute, default)

    def is_on(self, function: object) -> bool:
        """Return whether a function has this mark."""
        return hasattr(function, self.attribute)


SOURCE = Mark[object]("rescind_source")
"""The author's function, on each function in which `undoable_tool` wraps it."""

DECLARED_TYPES = Mark[Mapping[str, Any]]("rescind_declared_types")
"""The types of an agent tool's arguments, with the rules that its activity's signature lacks, such as `WHOLE`."""

PARAMETER_COUNT = Mark[int]("rescind_parameter_count")
"""How many parameters the author's lookup has. Its wrapper has the signature of the agent tool."""

OWN_UNDO = Mark[Literal[True]]("rescind_is_own_undo")
"""On a compensation that wraps the same function as the activity which it undoes."""

TRANSACTIONAL = Mark[Literal[True]]("rescind_is_transactional")
"""On the activity of `undoable_transaction`."""
