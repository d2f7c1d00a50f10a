"""The code samples in the README and the guides run and print the documented output."""

import re
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, find_blocks, run_python, text, write_files

TUTORIAL = "docs/tools.md"
PAGES = ["README.md", *sorted(f"docs/{page.name}" for page in ROOT.glob("docs/*.md"))]

RUN_LONG_SAGAS = """
from contextlib import suppress
from uuid import uuid4
from temporalio.client import WorkflowFailureError
from temporalio.worker import Worker
from rescind import RescindPlugin
from rescind.cli import connect, run
from fallback import BookWithFallback
from long_stays import BookGroup, BookInBatches, BookStay, FrontDesk
from rooms import RESERVE_ROOM, open_hotel

async def main():
    client = await connect(plugins=[RescindPlugin([RESERVE_ROOM])])
    workflows = [BookGroup, BookInBatches, BookStay, BookWithFallback, FrontDesk]
    async with Worker(client, task_queue="stays", workflows=workflows):
        for workflow, rooms in (
            (BookGroup, [[1], [2], [3]]),
            (BookInBatches, [[4], [5]]),
            (BookGroup, [[6], [1]]),
            (BookInBatches, [[7], [1]]),
            (BookWithFallback, [8, 1]),
        ):
            with suppress(WorkflowFailureError):
                await client.execute_workflow(workflow.run, rooms, id=str(uuid4()), task_queue="stays")
        desk = await client.start_workflow(FrontDesk.run, id=str(uuid4()), task_queue="stays")
        for room in (9, 10):
            await desk.execute_update(FrontDesk.book, args=[f"b-{room}", [room]])
        await desk.terminate()
    for hotel in ("grand", "plaza"):
        with open_hotel(hotel) as db:
            print([room for (room,) in db.execute("select room from taken order by room")])
    return 0

run(main())
"""


@pytest.mark.parametrize("page", PAGES)
def test_python_blocks_are_run_or_quoted(page: str) -> None:
    """Each block is part of a sample file or matches its source verbatim."""
    quotations = find_blocks(page, "quoted")
    assert not re.search(r"(?m)^(?!<!-- (file|quoted): ).*\n```python\n", text(page))
    for source, code in quotations:
        assert code in text(source)


def test_tutorial_needs_no_checkout(tmp_path: Path) -> None:
    """The samples import only each other, Rescind, its dependencies and the standard library."""
    write_files(TUTORIAL, tmp_path)
    blocks = [(path.name, path.read_text()) for path in tmp_path.glob("*.py")]
    imported = {name for _, code in blocks for name in re.findall(r"(?m)^ *(?:from|import) (\w+)", code)}
    available = {"temporalio", "pydantic", "pytest", *(Path(name).stem for name, _ in blocks)}
    assert imported - available - sys.stdlib_module_names == {"rescind"}


def test_readme_program_prints_documented_output(project: Path, stack_environment: dict[str, str]) -> None:
    write_files("README.md", project)
    expected = text("README.md").partition("$ python order.py\n")[2].partition("```")[0]
    assert run_python(project, stack_environment, "order.py") == expected


@pytest.mark.release
def test_long_sagas(project: Path, stack_environment: dict[str, str]) -> None:
    """The first saga takes room 1, so the others that want it release rooms 6 to 8."""
    for page in ("tools", "long-sagas"):
        write_files(f"docs/{page}.md", project)
    assert run_python(project, stack_environment, "-c", RUN_LONG_SAGAS) == "[1, 2, 3, 4, 5, 9, 10]\n[1]\n"


def test_readmes_excerpt_is_part_of_its_program() -> None:
    excerpt = dict(find_blocks("README.md", "quoted"))["README.md"]
    assert excerpt in dict(find_blocks("README.md", "file"))["order.py"]
