"""The page on agents: its lines run as they stand, in a project that has nothing but the package."""

import os
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from temporalio.client import Client

from embedded.scripted_model import Words, calls, scripted_model
from rescind.ledger import install
from rescind.recovery._sweep_schedule import SWEEP_ID
from tests.compat.separate_project.test_separate_project import environment_with, wheel
from tests.docs.pages import unaccounted, write_files
from tests.docs.test_pages import DIED_AT_EXIT

__all__ = ["wheel"]

PAGE = "docs/agents.md"
RUN = """
import asyncio, importlib, os, sys, uuid
from temporalio.client import Client
from temporalio.worker import Worker
from rooms import register

async def main():
    page = importlib.import_module(sys.argv[1])
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=page.plugins())
    name = str(uuid.uuid4())
    async with Worker(client, task_queue=name, workflows=[page.Travel]):
        print(await client.execute_workflow(page.Travel.run, "A room for tonight", id=name, task_queue=name))
    print(register("Ritz").execute("select room from taken").fetchall())

asyncio.run(main())
"""


def test_every_python_block_is_run() -> None:
    """No code on the page escapes the test below."""
    assert unaccounted(PAGE) == 0


@pytest.fixture(scope="module")
async def no_sweeper_stays(stack_environment: dict[str, str]) -> AsyncIterator[None]:
    """A worker with the plugin's own settings makes a schedule, which would sweep other tests' sagas."""
    yield
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    await client.get_schedule_handle(SWEEP_ID).delete()


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A Python with the package and no module of this application."""
    return environment_with(wheel, tmp_path_factory.mktemp("agents") / "venv")


@pytest.mark.slow
@pytest.mark.usefixtures("no_sweeper_stays")
@pytest.mark.parametrize("framework", ["with_pydantic_ai", "with_openai_agents", "with_langgraph"])
def test_its_lines(framework: str, python: Path, tmp_path: Path, stack_environment: dict[str, str]) -> None:
    """The agent reserves a room, and it stands."""
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
    for page in ("docs/tutorial.md", PAGE):
        write_files(page, tmp_path)
    (tmp_path / "run.py").write_text(RUN, encoding="utf-8")
    with scripted_model() as model:
        plan = [Words("1. Reserve a room.")] if framework == "with_langgraph" else []
        model.answers = [
            *plan,
            calls(("hotel-reserve_room", {"hotel": "Ritz", "room": 101})),
            Words("Room 101 is yours."),
        ]
        ran = subprocess.run(
            [str(python), "run.py", framework],
            cwd=tmp_path,
            env={"PATH": os.environ["PATH"]} | stack_environment | model.environment(),
            capture_output=True,
            text=True,
            timeout=200,
            check=False,
        )
    assert ran.returncode in (0, *DIED_AT_EXIT), ran.stderr
    assert ran.stdout.splitlines() == ["Room 101 is yours.", "[(101,)]"], ran.stderr
    assert model.heard() == ['{"room":101}']
