"""Decides what operators are told when a saga's own code rolls back past calls that are not steps.

| The call | The alert |
|---|---|
| Has a declaration, but joined no saga, as in a handler | For each saga without a key that rolls back |
| Has no declaration | Shared by each workflow type and call name, if the rollback undoes a step |

A declared call is known to write, whereas an undeclared one may be a read that every declined order passes. Listed
reads, retired declarations and all calls under `undoable_only=False` alert nobody. Neither do the calls that Rescind
only lists, such as a partial refund or a chat's `undo`. `alerts/_notices.py` has the rollbacks that others cause.

The alerts travel in the input of activities that run anyway, so nothing here chooses a command. A savepoint or
`Saga.undo_to` has no such activity, so its alert waits for the saga's commit or rollback.
"""

from collections.abc import Iterable

from temporalio import workflow

from rescind._core.protocol._checkpoint import UnannouncedCalls
from rescind._core.protocol._formatting import format_untracked_calls
from rescind._core.protocol._payloads import Notice, NoticeText

_MAX_CHILDREN = 100


class PassedCalls:
    """The calls of one saga about which a rollback would alert, or has yet to alert.

    Attributes:
        unjoined: The names of the declared calls that ran while the saga was open, but did not join it.
        count: The number of undeclared calls so far, which a `Mark` stores.
    """

    def __init__(self, inherited: UnannouncedCalls | None) -> None:
        inherited = inherited or UnannouncedCalls()
        self.unjoined = set(inherited.unjoined)
        self.count = 0
        self._undeclared = dict.fromkeys(inherited.undeclared, 0)  # by name, `count` after the latest call
        self._due = set(inherited.due)
        self._children = list(inherited.children)

    def add_unjoined(self, names: Iterable[str]) -> None:
        """Note declared calls that joined no saga."""
        self.unjoined.update(names)

    def add_undeclared(self, name: str) -> None:
        """Note a call that has no declaration."""
        self.count += 1
        self._undeclared[name] = self.count

    def add_children(self, children: Iterable[tuple[str, str]]) -> None:
        """Note the type and the execution of child workflows that are no steps. A checkpoint limits their number."""
        self._children = [*self._children, *children][-_MAX_CHILDREN:]

    def list_undeclared(self, *, since: int | None = None) -> list[str]:
        """Return the names of all undeclared calls, or of those that were made since `count` had this value."""
        return [name for name, number in self._undeclared.items() if since is None or number > since]

    def mark_passed(self, names: Iterable[str]) -> None:
        """Note that a rollback has passed these undeclared calls, so that their alerts are due."""
        for name in names:
            self._undeclared.pop(name, None)
            self._due.add(name)

    def take_notices(self, saga: str, reference: str | None) -> tuple[Notice, ...]:
        """Return and forget the alerts that are due."""
        names = sorted(self._due)
        self._due.clear()
        return tuple(_build_notice(saga, reference, name, self._list_executions(name)) for name in names)

    def _list_executions(self, name: str) -> tuple[str, ...]:
        return tuple(execution for child, execution in self._children if child == name)

    def summarize(self) -> UnannouncedCalls | None:
        """Return what the next run or the parent saga must know, if anything."""
        if not (self.unjoined or self._undeclared or self._due):
            return None
        return UnannouncedCalls(
            unjoined=tuple(sorted(self.unjoined)),
            undeclared=tuple(self._undeclared),
            due=tuple(sorted(self._due)),
            children=tuple(self._children),
        )


def _build_notice(saga: str, reference: str | None, name: str, children: tuple[str, ...]) -> Notice:
    info = workflow.info()
    text = NoticeText(
        key=f"undeclared-call/{name}#{info.workflow_type}",
        what=f"{info.workflow_type} has rolled back past a call that may write. {format_untracked_calls([name])}",
        world="any effect of this call remains, although steps were undone",
        to_do=(
            "if the call writes, check these sagas and declare it `undoable`. If it only reads, list it in "
            "`Saga(read_only_calls=[...])`. If its effect may stay, write `Saga(undoable_only=False)`"
        ),
    )
    return Notice(
        saga=saga,
        task_queue=info.task_queue,
        reference=reference,
        untracked_calls=(name,),
        cause=text,
        is_shared=True,
        children=children,
    )
