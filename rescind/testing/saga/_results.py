"""What a check of a whole saga has shown, point by point, and whether each is right."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Self

from rescind.contract._errors import RescindError
from rescind.protocol._formatting import in_markdown
from rescind.testing.saga._faults import Fault


class Found(StrEnum):
    """How the world was found after a run; the first three are right."""

    DONE = "all of it is done"
    CLEAN = "nothing is left"
    TOLD = "people are told"
    SILENT = "nobody says so"
    DIFFERENT = "it has completed, and not all is as without trouble"
    RUNNING = "the workflow does not end"
    UNREACHED = "the trouble was never reached: nothing is shown"
    OTHER = "another step has failed by itself: nothing is shown"


_LONGEST = 100
"""Characters of an error's words in a table; `Point.ended` has all of them."""


RIGHT = frozenset({Found.DONE, Found.CLEAN, Found.TOLD})


@dataclass(frozen=True, slots=True)
class Left:
    """Something that is other than before the run, and whose it is.

    Attributes:
        what: What has come, or is gone.
        whose: The step after which it was seen; several where they were under way side by side.
    """

    what: str
    whose: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.what} ({' or '.join(self.whose)})" if self.whose else self.what


@dataclass(frozen=True, slots=True)
class Point:
    """One run with one trouble.

    Attributes:
        step: The step in which it was planted; empty where it is the whole saga.
        fault: What was planted.
        after: Where the step is an undo: the step that had failed before it.
        ended: How the workflow has ended, with its error's words.
        left: What stands, or is missing, afterwards.
        seconds: How long it took.
        found: How the world was found.
        why: More words on it; may be empty.
    """

    step: str
    fault: Fault
    after: str
    ended: str
    left: tuple[Left, ...]
    seconds: float = field(compare=False)
    found: Found = Found.CLEAN
    why: str = ""

    @property
    def is_right(self) -> bool:
        """Whether all is done, nothing is left, or people are told what is left and whose it is."""
        return self.found in RIGHT

    @property
    def trouble(self) -> str:
        """What went wrong, in words."""
        if not self.step:
            return self.fault.value
        return f"{self.step}: {self.fault.value}{f', after {self.after} has failed' if self.after else ''}"

    @property
    def stands(self) -> str:
        """What became of the world, in words."""
        listed = ", ".join(map(str, self.left))
        words = {Found.DONE: "all of it is done", Found.CLEAN: "nothing is left"}
        told = words.get(self.found) or (f"{listed}: {self.found.value}" if listed else self.found.value)
        return f"{told} ({self.why})" if self.why else told

    @property
    def in_words(self) -> tuple[str, str, str]:
        """What went wrong, what became of the world, and how the workflow has ended."""
        ended = self.ended if len(self.ended) <= _LONGEST else f"{self.ended[:_LONGEST]}..."
        return self.trouble, self.stands, ended


@dataclass(frozen=True, slots=True)
class SagaCheck:
    """What became of a saga at every point at which something can go wrong; `print` shows it as a table.

    Attributes:
        workflow: The workflow's name.
        steps: Its steps without trouble, in their order.
        made: What it makes in the world.
        points: Each point.
        seconds: How long the check took.
    """

    workflow: str
    steps: tuple[str, ...]
    made: tuple[Left, ...]
    points: tuple[Point, ...]
    seconds: float = field(compare=False)

    @property
    def wrong(self) -> tuple[Point, ...]:
        """The points at which something is left that nobody speaks of, and those that have shown nothing."""
        return tuple(each for each in self.points if not each.is_right)

    def require(self) -> Self:
        """Answer with the check itself.

        Raises:
            SagaNotWhole: A point is wrong.
        """
        __tracebackhide__ = True  # pytest then ends at the line of the test
        if self.wrong:
            raise SagaNotWhole(self)
        return self

    def __str__(self) -> str:
        return "\n".join([*table(self.points), self._sum])

    def as_markdown(self) -> str:
        """The same as a table for a page."""
        rows = [
            " | ".join(
                ["", "" if each.is_right else "**wrong**", *map(in_markdown, each.in_words), ""]
            ).strip()
            for each in self.points
        ]
        head = ["| | what goes wrong | what stands | the workflow |", "|---|---|---|---|"]
        return "\n".join([*head, *rows, "", self._sum, ""])

    @property
    def _sum(self) -> str:
        right = len(self.points) - len(self.wrong)
        return (
            f"{self.workflow}: {right} of {len(self.points)} points are right, tried in {self.seconds:.0f} s"
        )


def table(points: Sequence[Point]) -> list[str]:
    """One line for each point."""
    width = max((len(each.trouble) for each in points), default=0)
    return [
        f"{'ok ' if each.is_right else 'BAD'} {trouble:{width}} {each.seconds:5.1f} s  {stands}  [{ended}]"
        for each in points
        for trouble, stands, ended in [each.in_words]
    ]


class SagaNotWhole(RescindError, AssertionError):
    """A saga leaves something behind of which nobody speaks. `check` has all points."""

    def __init__(self, check: SagaCheck) -> None:
        listed = "\n".join(table(check.wrong))
        super().__init__(
            f"{check.workflow} is wrong at {len(check.wrong)} of {len(check.points)} points:\n{listed}\n"
            "What these runs have left stands in the world that the check was given"
        )
        self.check = check


class SagaNotTried(RescindError):
    """A saga could not be tried: the run without trouble does not show what it does."""
