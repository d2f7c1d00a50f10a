"""Runs the matrix's cells concurrently, between two snapshots of external state."""

import asyncio
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from embedded.world import World, difference, snapshot
from tests.support.exemptions import count_exemptions
from tests.system.harness import connect
from tests.system.matrix.cells import Cell, Trouble
from tests.system.matrix.harness import Ended, run_cell
from tests.system.matrix.judgement import Judgement
from tests.system.matrix.resources import Places, places_of
from tests.system.matrix.verdict import Verdict, judge, normalised

_CONCURRENT_CELLS = 5


async def run_matrix(
    cells: Sequence[Cell], stack: dict[str, str], folder: Path, engine: Path | None
) -> Judgement[Verdict]:
    """Run and judge these cells, and the fault-free ones that they are compared with."""
    references = [Cell(cell.deployment, Trouble.NONE) for cell in cells]
    cells = list(dict.fromkeys([*cells, *references]))
    places = places_of(cells, stack, folder, engine)
    before = snapshot(places.environment)
    ended = await run_cells(cells, places)
    with count_exemptions("matrix cells"):
        return judge_all(ended, before, snapshot(places.environment))


async def run_cells(cells: Sequence[Cell], places: Places) -> list[Ended]:
    """Run each cell once."""
    client, slots = await connect(places.stack), asyncio.Semaphore(_CONCURRENT_CELLS)

    async def run(cell: Cell) -> Ended:
        async with slots:
            try:
                return await run_cell(cell, places, client)
            except Exception as error:  # noqa: BLE001 - a broken cell must not hide the others' verdicts
                return Ended(cell, error=repr(error))

    return await asyncio.gather(*map(run, cells))


def judge_all(ended: Sequence[Ended], before: World, after: World) -> Judgement[Verdict]:
    """Share the differences out among the cells, and judge each."""
    changes = shared_out(difference(before, after), [one.cell for one in ended])
    whole = {
        one.cell.deployment: normalised(changes[one.cell.name], one.cell)
        for one in ended
        if one.cell.trouble is Trouble.NONE
    }
    verdicts = [judge(one, changes[one.cell.name], whole[one.cell.deployment]) for one in ended]
    return Judgement(verdicts, changes[""])


def shared_out(lines: Iterable[str], cells: Iterable[Cell]) -> dict[str, list[str]]:
    """The lines by the name of the cell that they are about; those of no cell under the empty name."""
    found: dict[str, list[str]] = {name: [] for name in ("", *(cell.name for cell in cells))}
    named = re.compile("|".join(sorted((name for name in found if name), key=len, reverse=True)))
    posts: dict[str, str] = {}
    told = list(lines)
    for line in told:
        if (post := re.search(r"messages / \d+", line)) and (match := named.search(line)):
            posts[post.group()] = match.group()
    for line in told:
        post = re.search(r"messages / \d+", line)
        match = named.search(line)
        found[match.group() if match else posts.get(post.group(), "") if post else ""].append(line)
    return found
