"""The programs of the pages on agents and plans run in the generated project, and print what the pages show."""

import os
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from temporalio.client import Client

from embedded.scripted_model import Http, calls, scripted_model
from tests.compat.separate_project.test_separate_project import environment_with
from tests.docs.pages import (
    find_blocks,
    replace_text,
    run_pytest,
    run_python,
    text,
    write_files,
    write_project,
)
from tests.docs.test_quick_start_page import is_shown, read_transcript
from tests.install.conftest import wheel
from tests.install.environments import run_command
from tests.rescind.agents.providers import MODELS, OUTCOME, Endpoint, serve_endpoint
from tests.rescind.agents.scenarios import report_outcome
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.polling import wait_until

__all__ = ["wheel"]

PAGE = "docs/agents.md"
FRAMEWORKS_PAGE = "docs/agent-frameworks.md"

# For each framework, the file with its workflow, and the import and the plugin that its worker needs.
FRAMEWORKS = {
    "assistant.py": ("", "PydanticAIPlugin()"),
    "with_openai_agents.py": (
        "from temporalio.openai_agents import OpenAIAgentsPlugin\nfrom model_params import MODEL_PARAMS",
        re.findall(r"`(OpenAIAgentsPlugin\(.*?)`", text(FRAMEWORKS_PAGE))[0],
    ),
    "with_langgraph.py": (
        "from temporalio.langgraph import LangGraphPlugin\nfrom order_graph import graph",
        'LangGraphPlugin(graphs={"orders": graph})',
    ),
}


def apply_diff(path: Path) -> None:
    """Apply the page's diff for this file, in which each removed line precedes the lines that replace it."""
    diff = dict(find_blocks(PAGE, "edit"))[path.name]
    for old, new in re.findall(r"(?m)^-(.+\n)((?:\+.+\n)+)", diff):
        replace_text(path, old, re.sub(r"(?m)^\+", "", new))


def write_agent_project(folder: Path) -> None:
    """Write the project as it is before the agent gives vouchers, with the files of the pages that extend it."""
    write_project(folder)
    apply_diff(folder / "activities.py")
    for page in (PAGE, FRAMEWORKS_PAGE, "docs/sub-agents.md", "docs/chats.md"):
        write_files(page, folder)


def register_voucher(project: Path) -> None:
    """Change the worker as the page tells its reader to."""
    (plugin,) = re.findall(r"`(RescindPlugin\(.+?)`", text(PAGE))
    replace_text(project / "agent_worker.py", "RescindPlugin(TOOLS)", plugin)
    replace_text(project / "agent_worker.py", "from toolbox", "from vouchers import VOUCHER\nfrom toolbox")


def add_receipts(project: Path) -> None:
    """Add the tool of `receipts.py` to `TOOLS`."""
    replace_text(project / "toolbox.py", "TOOLS = [", "from receipts import RECEIPT\nTOOLS = [RECEIPT, ")


@pytest.mark.trial
@pytest.mark.timeout(900)
def test_agent_passes_the_pages_fault_test_without_faults_in_model_requests(tmp_path: Path) -> None:
    write_agent_project(tmp_path)
    apply_diff(tmp_path / "assistant.py")
    process = run_pytest(tmp_path, "test_assistant.py")
    assert process.returncode == 0, process.stdout + process.stderr
    assert "Assistant: 4 steps" in process.stdout
    assert "ok  undo of charge: response lost once" in process.stdout
    assert "ok  undo of issue_voucher: response lost once" in process.stdout


def use_real_model(project: Path) -> None:
    """Change the line that the page tells its reader to change."""
    (line,) = re.findall(r"`(MODEL = .+?)`", text(PAGE))
    replace_text(
        project / "model.py",
        "MODEL = FunctionModel(follow_script)",
        f"from pydantic_ai.models import infer_model\n{line}",
    )


def write_framework_project(project: Path, framework: str) -> None:
    """Write the project with one of `FRAMEWORKS` and a real client."""
    write_agent_project(project)
    use_real_model(project)
    (project / framework).replace(project / "assistant.py")
    imports, plugin = FRAMEWORKS[framework]
    replace_text(project / "agent_worker.py", "PydanticAIPlugin()", plugin)
    replace_text(project / "agent_worker.py", "from assistant", f"{imports}\nfrom assistant")
    for name in ("agent_worker.py", "ask.py"):  # a killed worker's polls must not take the next test's tasks
        replace_text(project / name, '"assistant"', repr(str(project)))


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An interpreter that has the wheel but not the example application."""
    return environment_with(wheel, tmp_path_factory.mktemp("agents") / "venv")


@pytest.mark.release
@pytest.mark.timeout(900)  # the first builds a wheel and an environment
def test_agent_transcript_commits_approved_order_and_undoes_rejected_one(
    python: Path, project: Path, stack_environment: dict[str, str]
) -> None:
    """Each `ask.py` waits until later commands decide on its steps."""
    write_agent_project(project)
    environment = stack_environment | {"PYTHONUNBUFFERED": "1"}

    def to_arguments(command: str) -> list[str]:
        return [str(python), *shlex.split(re.sub("^rescind", "python -m rescind", command))[1:]]

    def run(command: str) -> str:
        return run_command(*to_arguments(command), cwd=project, env=environment)

    def is_waiting(workflow_id: str, step: str) -> bool:
        return f"{workflow_id} {step}" in run("rescind approvals")

    def assert_prints(command: str, shown: str) -> None:
        assert is_shown(shown, output := run(command)), output

    @contextmanager
    def ask(command: str, shown: str) -> Iterator[None]:
        with kill_on_exit(start(to_arguments("python agent_worker.py"), environment, cwd=project)) as worker:
            read_until(worker, "Ctrl-C")
            with kill_on_exit(start(to_arguments(command), environment, cwd=project)) as asking:
                yield
                assert is_shown(shown, printed := asking.stdout.read()), printed
            worker.terminate()  # the polls of a killed worker would take the next one's tasks
            worker.communicate()

    _, table, reject, show, chair, approve_voucher, approve_shipment, replay = read_transcript(text(PAGE))
    with ask(*table):
        wait_until(lambda: is_waiting("agent-31", "ship_express#1"), 300)
        assert_prints(*reject)
    assert_prints(*show)
    assert run("python shop.py") == ""

    apply_diff(project / "assistant.py")
    register_voucher(project)
    with ask(*chair):
        wait_until(lambda: is_waiting("agent-32", "issue_voucher#1"), 300)
        assert "voucher" not in run("python shop.py")
        assert_prints(*approve_voucher)
        wait_until(lambda: is_waiting("agent-32", "ship_express#1"), 300)
        assert_prints(*replay)  # while the workflow is open
        assert_prints(*approve_shipment)
    assert run("python shop.py").splitlines() == [
        "order 32 (chair): reservation-3",
        "order 32 (chair): payment-4",
        "order ada (6000 cents): voucher-5",
        "order 32 (chair): parcel-6",
    ]


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_agent_sample_commits_on_success_and_rolls_back_on_failure(
    framework: str, python: Path, project: Path, stack_environment: dict[str, str]
) -> None:
    """The first run survives a misspelled tool name and commits. A reported failure and a provider error roll back."""
    write_framework_project(project, framework)
    with scripted_model() as model:
        model.answers = [
            calls(("activity_reserve", {"order": "1", "item": "chair"})),
            calls(("activity-reserve", {"order": "1", "item": "chair"})),
            report_outcome(success=True, summary="The chair is yours."),
            calls(("activity-reserve", {"order": "2", "item": "table"})),
            report_outcome(success=False, summary="Only one table is left."),
            calls(("activity-reserve", {"order": "3", "item": "bed"})),
            *[Http(400)] * 3,  # a request beyond the script would get a 500, and be retried for half an hour
        ]
        environment = {"PATH": os.environ["PATH"]} | stack_environment | model.environment()
        with kill_on_exit(start([python, "agent_worker.py"], environment, cwd=project)):
            printed = [
                run_command(
                    python,
                    "ask.py",
                    f"{framework}-{goal}",
                    goal,
                    cwd=project,
                    env=environment,
                    exit_code=code,
                )
                for goal, code in (("chair", 0), ("tables", 1), ("bed", 1))
            ]
    assert [line.partition(":")[0] for line in printed] == ["The chair is yours.\n", "undone", "undone"]
    assert ("400" in printed[2], len(model.asked)) == (True, 7)
    assert run_python(project, stack_environment, "shop.py") == "order 1 (chair): reservation-1\n"
    assert model.heard() == ['{"value":"reservation-3"}']


def reserve_chairs(count: int, project: Path, stack_environment: dict[str, str]) -> Endpoint:
    """Run the project's agent for one turn per chair, and require that it commits them all."""
    with serve_endpoint() as endpoint:
        turns = ([("activity-reserve", {"order": str(order), "item": "chair"})] for order in range(count))
        endpoint.script = [*turns, OUTCOME]
        environment = stack_environment | endpoint.environment()
        with kill_on_exit(start([sys.executable, "agent_worker.py"], environment, cwd=project)):
            assert run_python(project, stack_environment, "ask.py", project.name, "Chairs") == "done\n"
    assert run_python(project, stack_environment, "shop.py").count("chair") == count
    assert endpoint.violations == []
    return endpoint


@pytest.mark.trial
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("framework", "turns"), list(zip(FRAMEWORKS, (51, 11, 26), strict=True)))
async def test_long_task_commits_and_gives_the_model_minutes_and_a_deadline(
    framework: str, turns: int, project: Path, stack_environment: dict[str, str]
) -> None:
    """Each task is just too long for its framework's usual limit."""
    write_framework_project(project, framework)
    reserve_chairs(turns, project, stack_environment)
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    history = await client.get_workflow_handle(project.name).fetch_history()
    scheduled = (event.activity_task_scheduled_event_attributes for event in history.events)
    assert {
        (each.start_to_close_timeout.seconds, each.schedule_to_close_timeout.seconds)
        for each in scheduled
        if "model" in each.activity_type.name
    } == {(600, 1800)}


@pytest.mark.trial
@pytest.mark.timeout(900)
@pytest.mark.parametrize("provider", ["anthropic", "gemini", "bedrock"])
def test_pydantic_ai_commits_with_another_provider(provider: str, project: Path, stack_environment) -> None:
    write_framework_project(project, "assistant.py")
    replace_text(project / "model.py", "openai:gpt-5.2", MODELS[provider])
    reserve_chairs(1, project, stack_environment)


@pytest.mark.trial
@pytest.mark.timeout(900)
def test_openai_agents_commits_with_chat_completions(project: Path, stack_environment) -> None:
    write_framework_project(project, "with_openai_agents.py")
    (argument,) = re.findall(r"`(model_provider=.+?)`", text("rescind/agents/openai_agents.py"))
    replace_text(project / "agent_worker.py", "model_params=", f"{argument}, model_params=")
    replace_text(
        project / "agent_worker.py", "from toolbox", "from agents import OpenAIProvider\nfrom toolbox"
    )
    assert "messages" in reserve_chairs(1, project, stack_environment).requests[0]


@pytest.mark.trial
@pytest.mark.timeout(900)
@pytest.mark.parametrize("provider", ["anthropic", "gemini"])
def test_langgraph_asks_another_provider_for_its_outcome(
    provider: str, project: Path, stack_environment
) -> None:
    write_framework_project(project, "with_langgraph.py")
    prefix, _, model = MODELS[provider].partition(":")
    ((client, module),) = re.findall(
        rf"`(Chat{prefix.title()}\w*)`\sfrom\s`(\w+)`", text("rescind/agents/langgraph.py")
    )
    replace_text(
        project / "order_graph.py", "langchain_openai import ChatOpenAI", f"{module} import {client}"
    )
    replace_text(project / "order_graph.py", 'ChatOpenAI(model="gpt-5.2")', f"{client}(model={model!r})")
    assert "calling AgentOutcome" in str(reserve_chairs(1, project, stack_environment).requests[-1])


@pytest.mark.release
def test_plan_prints_preview_and_rolls_back(project: Path, stack_environment: dict[str, str]) -> None:
    """The courier declines, so no payment remains."""
    write_agent_project(project)
    write_files("docs/plans.md", project)
    shown = dict(read_transcript(text("docs/plans.md")))["python run_plan.py"]
    assert run_python(project, stack_environment, "run_plan.py") == shown
    assert run_python(project, stack_environment, "shop.py") == ""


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
    write_files(FRAMEWORKS_PAGE, project)
    (project / "note-2.txt").write_text("old")
    assert "['saved', " in run_python(project, stack_environment, "-c", UNDO_A_NOTE)
    assert {path.name: path.read_text() for path in project.glob("note-*")} == {"note-2.txt": "old"}
