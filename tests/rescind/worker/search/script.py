"""The choices that make one life differ from the undisturbed one, in which the step succeeds and is rolled back.

    keys/key/keyed one/two/http refund#1:429s failed#1:retry

This name has a declaration, a shape and a script. From its first request on, the refund gets 429s, and the operator
answers the first alert about a failed undo with `retry`. Each entry is `point#visit:choice`. A life ignores an entry
that it never reaches, so any script can run on any version of Rescind, and on a plain saga.
"""

from collections import Counter
from collections.abc import Sequence


class Script:
    """Makes the choices of one life.

    Attributes:
        used: The entries that the life has reached.
        branches: The entries that could follow the script's last one, with at most `depth` disturbances in all.
        disturbances: The number of used entries that are faults, and not decisions.
        is_calm: No further faults are offered.
        is_paused: No choices are offered, because a life is still being set up.
    """

    def __init__(self, entries: Sequence[str], depth: int = 0) -> None:
        self._depth = depth
        self._choices = dict(entry.split(":") for entry in entries)
        self._visits = Counter[str]()
        self.used: list[str] = []
        self.branches: list[str] = []
        self.disturbances = 0
        self.is_calm = self.is_paused = False

    def decide(self, point: str, *choices: str) -> str | None:
        """Return the script's decision, or None for the usual one."""
        return self._choose(point, choices, self.disturbances)

    def disturb(self, point: str, *faults: str, alone: Sequence[str] = ()) -> str | None:
        """Return the script's fault, if any. Those in `alone` are not combined with another disturbance."""
        if self.is_calm:
            return None
        fault = self._choose(point, faults if self.disturbances else (*faults, *alone), self.disturbances + 1)
        self.is_calm = fault in alone
        return fault

    def _choose(self, point: str, choices: Sequence[str], disturbances: int) -> str | None:
        if self.is_paused:
            return None
        self._visits[point] += 1
        visit = f"{point}#{self._visits[point]}"
        choice = self._choices.get(visit)
        if choice in choices:
            self.used.append(f"{visit}:{choice}")
            self.disturbances = disturbances
            return choice
        if len(self.used) == len(self._choices) and disturbances <= self._depth:
            self.branches += [f"{visit}:{other}" for other in choices]
        return None
