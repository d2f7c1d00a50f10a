"""How every life ended on 0.9.0. Each declaration has a file of JSON lines in `recorded/`, which `xzcat` shows.

Two versions can differ in their attempts and alerts, and so in their scripts. They are therefore compared in both
directions: every recorded script runs on the current code, and every current script has a twin in the recording.
"""

import json
import lzma
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Self

from tests.rescind.worker.search.declarations import Declaration, Shape
from tests.rescind.worker.search.life import Ending, Life

RELEASE_ARCHIVE = Path(__file__).parents[3] / "compat" / "released" / "rescind-0.9.0.zip"


def get_recording_path(declaration: Declaration) -> Path:
    return Path(__file__).with_name("recorded") / f"{str(declaration).replace('/', '_')}.xz"


def write_recording(declaration: Declaration, lives: Iterable[Life]) -> None:
    rows = sorted((life.script, str(life.shape), life.ending) for life in lives)
    text = "".join(json.dumps(row, separators=(",", ":")) + "\n" for row in rows)
    get_recording_path(declaration).write_bytes(lzma.compress(text.encode(), preset=6 | lzma.PRESET_EXTREME))


class Recording:
    """The endings of one declaration, by shape and script."""

    def __init__(self) -> None:
        self._endings = defaultdict[str, dict[tuple[str, ...], Ending]](dict)

    @classmethod
    def read(cls, declaration: Declaration) -> Self:
        """Without a file, no life has a twin, and the judge says so."""
        recording, path = cls(), get_recording_path(declaration)
        lines = lzma.decompress(path.read_bytes()).splitlines() if path.exists() else []
        for script, shape, ending in map(json.loads, lines):
            recording._endings[shape][tuple(script)] = Ending(*ending)
        return recording

    def list_scripts(self, shape: Shape, depth: int) -> list[tuple[str, ...]]:
        return [
            script for script, ending in self._endings[str(shape)].items() if ending.disturbances <= depth
        ]

    def has_script(self, shape: Shape, entries: Sequence[str]) -> bool:
        return tuple(entries) in self._endings[str(shape)]

    def find_twin(self, shape: Shape, entries: Sequence[str]) -> Ending | None:
        """Return how the release ends under a script with no more disturbances than were recorded.

        Its search was exhaustive, so an entry that extends no recorded script is one that it never reaches.
        """
        endings, reached = self._endings[str(shape)], ()
        for entry in entries:
            if (*reached, entry) in endings:
                reached = (*reached, entry)
        return endings.get(reached)
