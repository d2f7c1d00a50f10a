"""The agent samples run against a scripted model in a project that has only the installed package."""

import os
from pathlib import Path

import pytest

from embedded.scripted_model import Http, calls, scripted_model
from tests.compat.separate_project.test_separate_project import environment_with
from tests.docs.pages import run_python, write_files
from tests.install.conftest import wheel
from tests.install.environments import run_command
from tests.rescind.agents.scenarios import report_outcome

__all__ = ["wheel"]

RUN_GOALS = """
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
        for goal in ("A room for tonight", "Two rooms", "Another room"):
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


@pytest.mark.release
@pytest.mark.timeout(900)  # the first builds a wheel and an environment
@pytest.mark.parametrize("framework", ["with_pydantic_ai", "with_openai_agents", "with_langgraph"])
def test_agent_sample_commits_on_success_and_rolls_back_on_failure(
    framework: str, python: Path, project: Path, stack_environment: dict[str, str]
) -> None:
    """The first run survives a misspelled tool name and commits. A reported failure and a provider error roll back."""
    for page in ("docs/tools.md", "docs/agents.md"):
        write_files(page, project)
    (project / "run.py").write_text(RUN_GOALS, encoding="utf-8")
    with scripted_model() as model:
        model.answers = [
            calls(("hotel_reserve_room", {"hotel": "Ritz", "room": 101})),
            calls(("hotel-reserve_room", {"hotel": "Ritz", "room": 101})),
            report_outcome(success=True, summary="Room 101 is yours."),
            calls(("hotel-reserve_room", {"hotel": "Ritz", "room": 103})),
            report_outcome(success=False, summary="Only one room is free."),
            calls(("hotel-reserve_room", {"hotel": "Ritz", "room": 102})),
            Http(400),
        ]
        environment = {"PATH": os.environ["PATH"]} | stack_environment | model.environment()
        output = run_command(python, "run.py", framework, cwd=project, env=environment)
    printed = [line for line in output.splitlines() if not line.startswith("\x1b")]  # not SDK Core's log
    assert printed == ["Room 101 is yours.", "SagaUndone", "SagaUndone", "[(101,)]"]
    assert model.heard() == ['{"room":102}']


UNDO_A_NOTE = """
import os, uuid
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from rescind import RescindPlugin, Saga
from rescind.agents import AgentCalls
from rescind.cli import run
from notes import ADD_NOTE

@workflow.defn
class TakeNotes:
    @workflow.run
    async def run(self) -> list[str]:
        async with Saga() as saga:
            requests = [("add_note", {"number": number, "text": "new"}) for number in (1, 2)]
            outputs = await AgentCalls(saga, [ADD_NOTE]).call_all(requests)
            await saga.rollback()
        return outputs

async def main():
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[RescindPlugin([ADD_NOTE])])
    name = str(uuid.uuid4())
    async with Worker(client, task_queue=name, workflows=[TakeNotes], workflow_runner=UnsandboxedWorkflowRunner()):
        print(await client.execute_workflow(TakeNotes.run, id=name, task_queue=name))
    return 0

run(main())
"""


def test_wrapped_tool_rollback_removes_new_note_and_keeps_existing(
    project: Path, stack_environment: dict[str, str]
) -> None:
    """The rollback removes the new note, and keeps the one that made a call fail."""
    write_files("docs/agents.md", project)
    (project / "note-2.txt").write_text("old")
    assert "['saved', " in run_python(project, stack_environment, "-c", UNDO_A_NOTE)
    assert {path.name: path.read_text() for path in project.glob("note-*")} == {"note-2.txt": "old"}
