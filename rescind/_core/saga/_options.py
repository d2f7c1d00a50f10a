"""The options of `Saga` that its steps and its unwind read. They never change once the `Saga` exists."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Self

from rescind._core.adapters._named_steps import is_retired_call
from rescind._core.protocol._checkpoint import ChildSagaPosition
from rescind._core.protocol._locks import DEFAULT_LOCK_TIMEOUT


@dataclass(frozen=True, slots=True, kw_only=True)
class SagaOptions:
    """What the author has asked for.

    A saga whose block this run does not enter has the defaults, apart from any inherited `read_only_calls`.

    Attributes:
        reference: The business reference for alerts.
        undoable_only: Whether untracked calls are rejected.
        allows_undeclared: Whether `undoable_only=False` accepts them, which differs from omitting that option.
        parallel_undo: Whether steps record what runs concurrently with them.
        read_only_calls: The names of calls that need no undo.
        lock_timeout: The limit of each wait for a lock or an earlier saga.
        undo_within: How long after its commit the saga can be undone.
        ask_before_undo: How long a step that has failed without an effect waits for an operator, if it does.
    """

    reference: str | None = None
    undoable_only: bool = False
    allows_undeclared: bool = False
    parallel_undo: bool = False
    read_only_calls: frozenset[str] = frozenset()
    lock_timeout: timedelta = DEFAULT_LOCK_TIMEOUT
    undo_within: timedelta | None = None
    ask_before_undo: timedelta | None = None

    def inherit_from(self, parent: ChildSagaPosition) -> Self:
        """Return a child saga's options. It cannot turn off what its parent has turned on."""
        return replace(
            self,
            undoable_only=self.undoable_only or parent.undoable_only,
            allows_undeclared=self.allows_undeclared or parent.allows_undeclared,
            parallel_undo=self.parallel_undo or parent.concurrent_steps is not None,
        )

    def select_unaccepted_calls(self, names: Iterable[str]) -> list[str]:
        """Return the untracked calls that neither these options nor a retired declaration accept."""
        if self.allows_undeclared:
            return []
        return [name for name in names if name not in self.read_only_calls and not is_retired_call(name)]


DEFAULT_OPTIONS = SagaOptions()
