"""Decides from a resource's state whether its undo may run. The undo and its dry run share this decision."""

from rescind.mcp.declarations._actions import ActionRunner
from rescind.mcp.declarations._models import BeforeImage, Digests

RESTORED_MESSAGE = "the resource is already in its previous state"
UNVERIFIED_MESSAGE = (
    "the declaration has no state, so later changes are not detected and the undo is not verified"
)
UNSEEN_MESSAGE = (
    "the server confirmed the call, but the declared state shows no change. Nothing is undone, and an effect outside "
    "that state remains"
)


def is_unseen(image: BeforeImage, left: Digests | None) -> bool:
    """Return whether a call that counts as a change left the state as it found it."""
    return bool(left) and left == image.digests


def explain_conflict(
    runner: ActionRunner, image: BeforeImage, left: Digests | None, current: Digests
) -> str | None:
    """Return why the undo must not run, or None if the state is as the call `left` it or has been restored."""
    if not runner.state_reads or current == left:
        return None
    if left is None:
        return "the state after this call was not what the declaration expects, so another writer may own it"
    if current == image.digests:
        is_ambiguous = runner.is_state_searched
        return (
            "the resource is no longer found: it was edited or deleted after this call"
            if is_ambiguous
            else None
        )
    changes = (
        read.if_changed or f"`{name}` differs"
        for name, read in runner.state_reads.items()
        if current[name] != left.get(name)
    )
    return f"the resource was changed after this call: {'; '.join(dict.fromkeys(changes))}"
