"""Lets an application add or retire an `undoable` declaration while its sagas are running.

Calls start out as tracked. Whenever the declarations disagree with the run's current mode for a name, a patch marker
records the switch and the number of the call. A run whose calls are all steps has no markers.
"""

from collections import Counter
from weakref import WeakKeyDictionary

from temporalio import workflow

from rescind.protocol._keys import shorten_id
from rescind.saga._registry import SagaRegistry, ensure_registry

_MAX_NAME_BYTES = 80


class _CallModes:
    def __init__(self) -> None:
        self.calls = Counter[str]()
        self.untracked: set[str] = set()

    def make_marker(self, name: str) -> str:
        mode = "tracked" if name in self.untracked else "untracked"
        return f"rescind-{mode}-{shorten_id(name, _MAX_NAME_BYTES)}-{self.calls[name] + 1}"

    def switch_if_patched(self, name: str) -> None:
        if workflow.patched(self.make_marker(name)):
            self.untracked ^= {name}


_modes_by_run: WeakKeyDictionary[SagaRegistry, _CallModes] = WeakKeyDictionary()


def is_declared_step(name: str, *, is_retired: bool = False) -> bool:
    """Return whether the next call of a declared name is a step. If it is not, call `note_untracked_call`."""
    modes = _modes_by_run.setdefault(ensure_registry(), _CallModes())
    if workflow.unsafe.is_replaying() or (name in modes.untracked) != is_retired:
        modes.switch_if_patched(name)
    if name in modes.untracked:
        return False
    modes.calls[name] += 1
    return True


def is_declared_compensation(name: str) -> bool:
    """Return False if this run called a compensation before it was declared as one."""
    return workflow.patched(f"rescind-compensation-{shorten_id(name, _MAX_NAME_BYTES)}")


def note_untracked_call(name: str) -> None:
    """Record that a call in a saga is not a step, so that it still replays once it is declared."""
    modes = _modes_by_run.setdefault(ensure_registry(), _CallModes())
    if name not in modes.untracked:
        if not workflow.unsafe.is_replaying():
            workflow.deprecate_patch(modes.make_marker(name))  # earlier releases skip a deprecated marker
        modes.switch_if_patched(name)
    modes.calls[name] += 1
