"""The agents that call activities without an adapter run in the sandbox, with the frameworks' real clients."""

import json
import os
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from temporalio.client import Client, WorkflowExecutionStatus

from embedded.scripted_model import Held, Http, Scripted, Words, calls, scripted_model
from rescind import Outcome, get_saga_report
from tests.docs.pages import replace_text, run_python, text, write_files, write_project
from tests.docs.test_agents_page import python, write_agent_project
from tests.docs.test_quick_start_page import is_shown, read_transcript
from tests.install.conftest import wheel
from tests.install.environments import CONSTRAINTS, UV, VirtualEnv, run_command
from tests.rescind.adapters.steps.app import get_outcome
from tests.rescind.agents.scenarios import report_outcome
from tests.rescind.sagas import eventually
from tests.support.forked import kill_on_exit, read_until, start

pytestmark = pytest.mark.release

__all__ = ["python", "wheel"]

PAGE = "docs/agent-frameworks.md"

IMPORTS = {
    "openai": "from temporalio.openai_agents import OpenAIAgentsPlugin\nfrom model_params import MODEL_PARAMS",
    "strands": "from strands.models.openai import OpenAIModel\nfrom temporalio.strands_agents import StrandsPlugin",
}


@pytest.fixture
def loop(project: Path) -> Path:
    write_project(project)
    write_files(PAGE, project)
    return project


def test_loop_skips_receipt_and_refunds_after_returned_error(loop, stack_environment) -> None:
    command, shown = read_transcript(text(PAGE))[-1]
    printed = run_python(loop, stack_environment, *command.split()[1:])
    assert is_shown(shown, printed), printed
    assert "receipt" not in printed
    assert run_python(loop, stack_environment, "shop.py") == ""


def test_loop_commits_and_sends_receipt(loop, stack_environment) -> None:
    assert "receipt for order 42" in run_python(loop, stack_environment, "loop.py", "42", "chair")
    assert run_python(loop, stack_environment, "shop.py").count("order 42") == 2


async def test_loop_stops_once_a_step_is_in_doubt(loop, stack_environment) -> None:
    """The courier never answers about a lamp. If it were asked again, this model would send the receipt."""
    replace_text(loop / "loop.py", 'lookup=f"Find{tool}"', "")  # a lookup would settle the step
    replace_text(loop / "loop.py", "lookup_by_key=True,", "")
    replace_text(loop / "loop.py", '"calls": [],', '"calls": [["SendReceipt", {"order": "43"}]],')
    printed = run_command(
        sys.executable, "loop.py", "43", "lamp", cwd=loop, env=stack_environment, exit_code=1
    )
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    report = await get_saga_report(client.get_workflow_handle("loop-43"))
    assert [step.state for step in report.steps] == ["undone", "in_doubt"]
    assert "receipt" not in printed
    assert run_python(loop, stack_environment, "shop.py") == ""


@pytest.fixture(scope="module")
def strands_python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Temporal's Strands plugin requires version 1 of `mcp`, so it cannot share the environment of the MCP proxy."""
    folder = tmp_path_factory.mktemp("strands")
    interpreter = VirtualEnv(folder).bin / "python"
    (folder / "pins.txt").write_text(re.sub(r"(?m)^mcp==.*", "mcp==1.30.0", CONSTRAINTS.read_text()))
    packages = (f"{wheel}[dev]", "temporalio-strands-agents", "openai")
    run_command(UV, "pip", "install", "--python", interpreter, "--constraint=pins.txt", *packages, cwd=folder)
    return interpreter


@contextmanager
def serve_agent(
    framework: str, interpreter: Path, project: Path, settings: dict[str, str], *edits: tuple[str, str]
) -> Iterator[Scripted]:
    """Run the page's workflow with these edits, on a task queue that is named after the project."""
    write_agent_project(project)
    (project / f"{framework}_activities.py").replace(project / "assistant.py")
    for old, new in edits:
        replace_text(project / "assistant.py", old, new)
    (plugin,) = re.findall(rf"(?i)`({framework}\w*Plugin\(.+?)`", (project / "assistant.py").read_text())
    for old, new in (
        ("from pydantic_ai.durable_exec.temporal import PydanticAIPlugin", IMPORTS[framework]),
        (
            "PydanticAIPlugin()",
            plugin.replace("model_id", "stream=False, model_id"),
        ),  # the scripted model cannot stream
        ('"assistant"', repr(str(project))),
    ):
        replace_text(project / "agent_worker.py", old, new)
    with scripted_model() as model:
        offline = {"OTEL_SDK_DISABLED": "true", "AWS_EC2_METADATA_DISABLED": "true"}
        environment = {"PATH": os.environ["PATH"]} | settings | model.environment() | offline
        with kill_on_exit(start([str(interpreter), "agent_worker.py"], environment, cwd=project)) as worker:
            read_until(worker, "Ctrl-C")
            reader = threading.Thread(target=sys.stdout.writelines, args=[worker.stdout])
            reader.start()  # the worker's tracebacks would fill the pipe
            try:
                yield model
            finally:
                worker.kill()
                reader.join()


async def order(client: Client, project: Path, model: Scripted, item: str, *responses):
    """Start an agent whose model charges for the item, and then gives these responses."""
    model.answers = [calls(("charge", {"order": item, "item": item})), *responses]
    return await client.start_workflow(
        "Assistant", item, id=f"{project.name}-{item}", task_queue=str(project)
    )


@pytest.mark.timeout(900)
@pytest.mark.parametrize("framework", IMPORTS)
async def test_activity_tools_commit_only_on_success(framework, project, stack_environment, request) -> None:
    interpreter = request.getfixturevalue("strands_python" if framework == "strands" else "python")
    client, free = await Client.connect(stack_environment["TEMPORAL_ADDRESS"]), threading.Event()
    failure = report_outcome(success=False, summary="Sorry.")
    with serve_agent(framework, interpreter, project, stack_environment) as model:
        for item, status, outcome, *responses in (
            ("chair", "COMPLETED", Outcome.COMPLETED, report_outcome(success=True, summary="Paid.")),
            ("table", "FAILED", Outcome.UNDONE, failure),
            (
                "piano",
                "FAILED",
                Outcome.UNDONE,
                calls(("ship", {"order": "piano", "item": "piano"})),
                failure,
            ),
            ("bed", "FAILED", Outcome.UNDONE, Http(400)),
            ("desk", "CANCELED", Outcome.CANCELED, Held(failure, free)),
        ):
            handle = await order(client, project, model, item, *responses)
            if outcome is Outcome.CANCELED:
                await eventually(lambda: not model.answers)
                await handle.cancel()
            await get_outcome(handle)
            report = await get_saga_report(handle)
            assert ((await handle.describe()).status.name, report.outcome, report.beside) == (
                status,
                outcome,
                [],
            )
            assert report.steps[0].state == ("applied" if item == "chair" else "undone")
        free.set()
    assert run_python(project, stack_environment, "shop.py") == "order chair (chair): payment-1\n"


@pytest.mark.timeout(900)
async def test_strands_sends_no_receipt_with_a_call_that_fails(
    strands_python, project, stack_environment
) -> None:
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    edits = [
        ("    from activities", "    from receipts import send_receipt\n    from activities"),
        ("charge, ship)", "charge, ship, send_receipt)"),
        ("Saga()", "Saga(approved=[send_receipt])"),
    ]
    both = calls(("ship", {"order": "piano", "item": "piano"}), ("send_receipt", {"order": "piano"}))
    with serve_agent("strands", strands_python, project, stack_environment, *edits) as model:
        handle = await order(
            client, project, model, "piano", both, report_outcome(success=False, summary="Sorry.")
        )
        assert (await get_outcome(handle), len(model.heard())) == ("SagaUndone", 2)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("framework", IMPORTS)
async def test_turn_limit_rolls_back(framework, project, stack_environment, request) -> None:
    interpreter = request.getfixturevalue("strands_python" if framework == "strands" else "python")
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    edit = ("OPTIONS = {", "MAX_REQUESTS = 1\nOPTIONS = {")
    with serve_agent(framework, interpreter, project, stack_environment, edit) as model:
        assert await get_outcome(await order(client, project, model, "chair")) == "SagaUndone"
    assert (len(model.asked), run_python(project, stack_environment, "shop.py")) == (1, "")


FAULTY_HOOK = """
        def hook(event):
            if goal == "bug" and len(agent.messages) > 1:
                raise KeyError(goal)

        agent.hooks.add_callback(BeforeModelCallEvent, hook)
        async with Saga(undoable_only=True)"""


@pytest.mark.timeout(900)
async def test_strands_model_failure_rolls_back_but_a_bug_pauses(
    strands_python, project, stack_environment
) -> None:
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    imports = "from strands.hooks import BeforeModelCallEvent\nfrom temporalio.common import RetryPolicy\n"
    edits = [
        ("OPTIONS = {", imports + 'OPTIONS = {"retry_policy": RetryPolicy(maximum_attempts=2), '),
        ("**MODEL_OPTIONS", "**OPTIONS"),
        ("        async with Saga()", FAULTY_HOOK),
    ]
    cut_off = {"index": 0, "finish_reason": "length", "message": {"role": "assistant", "content": "I"}}
    with serve_agent("strands", strands_python, project, stack_environment, *edits) as model:
        for item, response in (
            ("bed", Http(400)),
            ("desk", Http(200, json.dumps({"choices": [cut_off]}))),
            ("table", Words("I will not report an outcome.")),
        ):
            handle = await order(client, project, model, item, *[response] * 10)
            await get_outcome(handle)
            assert [step.state for step in (await get_saga_report(handle)).steps] == ["undone"]
        handle = await order(client, project, model, "bug")
        async for event in handle.fetch_history_events(wait_new_event=True):
            if "bug" in event.workflow_task_failed_event_attributes.failure.message:
                break
        assert (await handle.describe()).status is WorkflowExecutionStatus.RUNNING
    await handle.terminate()
    assert run_python(project, stack_environment, "shop.py") == "order bug (bug): payment-4\n"
