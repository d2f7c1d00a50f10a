"""The totals of a failure matrix, and the command that writes its report."""

import asyncio
import logging
import sys
import tempfile
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from embedded import Stack, environment
from tests.support.forked import ROOT
from tests.system.matrix.engine import an_engine


@dataclass(frozen=True)
class Judgement[VerdictT]:
    """A verdict for each cell, and the changes to external state that belong to no cell."""

    verdicts: list[VerdictT]
    strays: list[str]

    @property
    def false_clean(self) -> int:
        """The number of cells that were reported clean and are not."""
        return sum(verdict.false_clean for verdict in self.verdicts)

    @property
    def doubles(self) -> int:
        """The number of cells in which an effect happened twice."""
        return sum(verdict.double for verdict in self.verdicts)

    @property
    def problems(self) -> list[str]:
        """Every failed check and unattributed change."""
        failed = [f"{each.cell.name}: {problem}" for each in self.verdicts for problem in each.problems]
        return failed + [f"unattributed change: {stray}" for stray in self.strays]

    def format_totals(self) -> str:
        failed = sum(bool(verdict.problems) for verdict in self.verdicts)
        return (
            f"{self.false_clean} falsely reported clean, {self.doubles} duplicate effects, "
            f"{failed} failed checks, {len(self.strays)} unattributed changes"
        )


def write_report[VerdictT](
    file_name: str,
    list_cells: Callable[..., Sequence[Any]],
    run: Callable[..., Coroutine[Any, Any, Judgement[VerdictT]]],
    format_page: Callable[[Judgement[VerdictT]], str],
) -> int:
    """Run a matrix on a new stack, print and write its report, and return the exit code.

    If the command has arguments, only the cells whose names contain one of them are run, and nothing is written.
    """
    words = sys.argv[1:]
    logging.getLogger("temporalio").setLevel(logging.CRITICAL)  # every fault would log a traceback
    with (
        tempfile.TemporaryDirectory(prefix="matrix-", ignore_cleanup_errors=True) as folder,
        an_engine() as (engine, why_none),
        Stack(Path(folder) / "stack", ui_port=0) as stack,
    ):
        cells = list_cells(engine=engine is not None)
        cells = [cell for cell in cells if not words or any(word in cell.name for word in words)]
        settings = environment(stack.description) | {"RESCIND_SWEEP_EVERY": "0"}
        judged = asyncio.run(run(cells, settings, Path(folder), engine))
    page = format_page(judged)
    if why_none:
        page += f"\nThe Docker container cases were skipped: {why_none}.\n"
    sys.stdout.write("\n".join([page, *judged.problems]) + "\n")
    if not words:
        (ROOT / "docs" / "reports" / file_name).write_text(page)
    return 1 if judged.problems else 0
