"""What the search reports about one life."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.rescind.worker.search.declarations import Declaration, Shape


class Ending(NamedTuple):
    """How a life ended.

    Attributes:
        disturbances: The number of faults that it met.
        books: `right` or what is wrong after the operator's last command, or `unfinished` after endless retries.
        result: The workflow's saga was `committed`, `undone` or `incomplete`, or is `unfinished`. The prefix `failed-`
            means that the step itself failed.
        alerts: The cause of each notice, and the problem each time that the step was listed.
        was_resolved: An operator went through the books and ran `resolve`.
    """

    disturbances: int
    books: str
    result: str
    alerts: list[str]
    was_resolved: bool


class Life(NamedTuple):
    """One life of a step.

    Attributes:
        declaration: What the step's author declared.
        shape: What the activities do.
        script: The faults and decisions.
        events: What happened outside Rescind, such as `call:timeout`, `find:nothing` and `operator:retry`.
        ending: How the life ended.
        plain_books: The books of a plain saga under the same script.
        twin: How 0.9.0 ends under that script, or None if the recording does not say.
        is_recorded: 0.9.0 reached every entry of the script.
    """

    declaration: Declaration
    shape: Shape
    script: list[str]
    events: list[str]
    ending: Ending
    plain_books: str
    twin: Ending | None
    is_recorded: bool

    @property
    def name(self) -> str:
        return " ".join((str(self.declaration), str(self.shape), *self.script))

    def list_events(self, subject: str) -> list[str]:
        """Return what follows the colon in each event of a subject, such as the answers to `call`."""
        return [event.partition(":")[2] for event in self.events if event.startswith(f"{subject}:")]

    def to_json(self) -> str:
        names = {"declaration": str(self.declaration), "shape": str(self.shape)}
        endings = {"ending": self.ending._asdict(), "twin": self.twin and self.twin._asdict()}
        return json.dumps(self._asdict() | names | endings)


def read_lives(path: Path) -> Iterator[Life]:
    """Read a file of JSON lines."""
    with path.open(encoding="utf-8") as file:
        for fields in map(json.loads, file):
            fields["declaration"] = Declaration.parse(fields["declaration"])
            fields["shape"] = Shape(*fields["shape"].split("/"))
            fields["ending"] = Ending(**fields["ending"])
            fields["twin"] = fields["twin"] and Ending(**fields["twin"])
            yield Life(**fields)
