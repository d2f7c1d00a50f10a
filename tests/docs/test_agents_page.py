"""The agent samples run against a scripted model in a project that has only the installed package."""

import os
import subprocess
from pathlib import Path

import pytest

from embedded.scripted_model import Http, Words, calls, scripted_model
from tests.compat.separate_project.test_separate_project import environment_with, wheel
from tests.docs.pages import write_files

__all__ = ["wheel"]

RUN_TWO_GOALS = """
import importlib, os, sys, uuid
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker
from rescind.cli import run
from rooms import open_hotel

async def main():
    sample = importlib.import_module(sys.argv[1])
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=sample.plugins())
    queue = str(uuid.uuid4())
    async with Worker(client, task_queue=queue, workflows=[sample.Travel]):
        for goal in ("A room for tonight", "Another room"):
            try:
                print(await client.execute_workflow(sample.Travel.run, goal, id=str(uuid.uuid4()), task_queue=queue))
            except WorkflowFailureError as error:
                print(error.cause.type)
    print(open_hotel("Ritz").execute("select room from taken").fetchall())
    return 0

run(main())
"""


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An interpreter that has the wheel but not the example application."""
    return environment_with(wheel, tmp_path_factory.mktemp("agents") / "venv")


@pytest.mark.slow
@pytest.mark.parametrize("framework", ["with_pydantic_ai", "with_openai_agents", "with_langgraph"])
def test_sample(framework: str, python: Path, project: Path, stack_environment: dict[str, str]) -> None:
    """The first run survives a misspelled tool name and commits. The second rolls back on a provider error."""
    for page in ("docs/tutorial.md", "docs/agents.md"):
        write_files(page, project)
    (project / "run.py").write_text(RUN_TWO_GOALS, encoding="utf-8")
    with scripted_model() as model:
        model.answers = [
            calls(("hotel_reserve_room", {"hotel": "Ritz", "room": 101})),
            calls(("hotel-reserve_room", {"hotel": "Ritz", "room": 101})),
            Words("Room 101 is yours."),
            calls(("hotel-reserve_room", {"hotel": "Ritz", "room": 102})),
            *[Http(400)] * 3,
        ]
        process = subprocess.run(
            [str(python), "run.py", framework],
            cwd=project,
            env={"PATH": os.environ["PATH"]} | stack_environment | model.environment(),
            capture_output=True,
            text=True,
            timeout=200,
            check=False,
        )
    assert process.returncode == 0, process.stderr
    printed = [
        line for line in process.stdout.splitlines() if not line.startswith("\x1b")
    ]  # not SDK Core's log
    assert printed == ["Room 101 is yours.", "SagaUndone", "[(101,)]"], process.stderr
    assert model.heard() == ['{"room":102}']
