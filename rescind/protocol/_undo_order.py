"""Which steps of a saga may be undone concurrently. The ledger's `are_independent` applies the same rule."""

from rescind.contract._models import FrozenModel


class UndoOrder(FrozenModel):
    """What the ledger knows about a step's dependencies. A step without this is undone on its own.

    Attributes:
        concurrent_steps: Steps and child sagas that were still running when the step was scheduled, so that it cannot
            have used their results. The list may be incomplete.
        paths: The hashed paths of the step's resources.
    """

    concurrent_steps: tuple[str, ...]
    paths: tuple[str, ...]

    def is_independent_of(self, earlier_step: str, earlier: "UndoOrder") -> bool:
        """Return whether the step ran concurrently with one that started before it, and shares no resource with it."""
        ran_concurrently = earlier_step in self.concurrent_steps or earlier_step.startswith(
            tuple(f"{step}/" for step in self.concurrent_steps)
        )
        return ran_concurrently and not (
            _has_prefix_in(self.paths, earlier.paths) or _has_prefix_in(earlier.paths, self.paths)
        )


def _has_prefix_in(paths: tuple[str, ...], prefixes: tuple[str, ...]) -> bool:
    # A Python loop over all pairs could reach the time limit of a workflow task.
    return any(path.startswith(prefixes) for path in paths)
