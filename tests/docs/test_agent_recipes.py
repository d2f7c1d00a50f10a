"""The recipes of the pages on agents, in the generated project, with a provider that accepts a second payment."""

import json
import os
import re
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from embedded.scripted_model import Http, Scripted, calls, scripted_model
from tests.docs.pages import replace_text, run_python, text
from tests.docs.test_agents_page import (
    FRAMEWORKS,
    PAGE,
    add_receipts,
    register_voucher,
    use_real_model,
    write_agent_project,
)
from tests.rescind.agents.chat_scenarios import undo
from tests.rescind.agents.scenarios import DONE, report_outcome
from tests.support.forked import kill_on_exit, read_until, start

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

USER = """
import sys
from front_end import say
from rescind.cli import connect, run

async def confirm(summary):
    return "order=3" not in summary

async def main(queue, turns):
    client = await connect()
    chat = await client.start_workflow("Chat", args=[0, []], id=queue, task_queue=queue)
    for _ in range(int(turns)):
        await say(client, queue, "anna", "Please", confirm)
    await chat.terminate()
    return 0

run(main(*sys.argv[1:]))
"""


@pytest.fixture
def queue(project: Path) -> str:
    """Write the project, and return its task queue."""
    write_agent_project(project)
    use_real_model(project)
    replace_text(project / "shop.py", "create unique index", "create index")
    name = str(uuid.uuid4())
    for file in ("agent_worker.py", "ask.py"):
        replace_text(project / file, '"assistant"', repr(name))
    return name


@contextmanager
def run_worker(project: Path, stack_environment: dict[str, str], model: Scripted) -> Iterator:
    environment = (
        {"PATH": os.environ["PATH"], "PYTHONUNBUFFERED": "1"} | stack_environment | model.environment()
    )
    with kill_on_exit(start([sys.executable, "agent_worker.py"], environment, cwd=project)) as worker:
        read_until(worker, "Ctrl-C")
        yield worker


def charge(order: str, tool: str = "charge_once") -> tuple[str, dict[str, str]]:
    return f"activity-{tool}", {"order": order, "item": "chair"}


def test_chat_with_deferred_receipts_user_approval_identity_and_repeats(
    project: Path, queue: str, stack_environment: dict[str, str]
) -> None:
    (deferring,) = re.findall(r"`(SagaToolset\(.+?)`", text(PAGE))
    chat, worker_file = project / "chat.py", project / "agent_worker.py"
    replace_text(chat, "SagaToolset(saga, TOOLS)", f"{deferring}, tools_for(saga, 'mine')")
    replace_text(chat, "import ChatTurn", "import ChatTurn, Limits")
    replace_text(chat, "import TOOLS", "import TOOLS\n    from own_account import tools_for")
    replace_text(
        project / "toolbox.py", "TOOLS = [", "from pay_once import CHARGE_ONCE\nTOOLS = [CHARGE_ONCE, "
    )
    add_receipts(project)
    register_voucher(project)
    replace_text(worker_file, "from assistant import Assistant", "from chat import Chat as Assistant")

    def pay_and_confirm(order: str):
        return calls(("activity-send_receipt", {"order": order}), charge(order))

    turns = [
        [calls(charge("1"), charge("1")), DONE],
        [calls(charge("1")), undo(1), pay_and_confirm("1"), DONE],
        [pay_and_confirm("2"), Http(400)],
        [pay_and_confirm("3"), DONE],  # the user rejects this receipt
        [calls(("give_voucher", {"cents": 42.0})), calls(("give_voucher", {"cents": 4200})), DONE],
    ]
    with scripted_model() as model, run_worker(project, stack_environment, model) as worker:
        model.answers = [answer for turn in turns for answer in turn]
        run_python(project, stack_environment, "-c", USER, queue, str(len(turns)))
        worker.terminate()
        assert re.findall(r"The receipt for order (\d+)", worker.stdout.read()) == ["1"]
    books = run_python(project, stack_environment, "shop.py").splitlines()
    assert books == ["order 1 (chair): payment-2", "order mine (4200 cents): voucher-5"]


def test_parent_recovers_from_failed_sub_agents_with_one_payment(
    project: Path, queue: str, stack_environment: dict[str, str]
) -> None:
    assistant = (project / "with_openai_agents.py").replace(project / "assistant.py")
    imports, plugin = FRAMEWORKS["with_openai_agents.py"]
    replace_text(project / "agent_worker.py", "PydanticAIPlugin()", plugin)
    replace_text(project / "agent_worker.py", "from assistant", f"{imports}\nfrom assistant")
    replace_text(assistant, "import TOOLS", "import TOOLS\n    from delegation import delegate_to")
    replace_text(assistant, "run(agent,", "run(agent.clone(tools=[delegate_to(agent, saga)]),")
    attempt = [calls(("delegate", {"task": "Pay"})), calls(charge("1", "charge"))]
    failed = report_outcome(success=False, summary="Sold out.")
    with scripted_model() as model, run_worker(project, stack_environment, model):
        model.answers = [*attempt, failed, *attempt, Http(400), *attempt, DONE, DONE]
        assert run_python(project, stack_environment, "ask.py", queue, "Pay") == "done\n"
    assert run_python(project, stack_environment, "shop.py") == "order 1 (chair): payment-3\n"


ANSWERING_USER = """
import asyncio, sys
from temporalio.client import WorkflowFailureError
from temporalio.langgraph import LangGraphPlugin
from temporalio.worker import Replayer, Worker
from asking import Assistant
from order_graph import graph
from rescind import RescindPlugin, get_saga_report
from rescind.cli import connect, run
from toolbox import TOOLS

async def main(queue, cache):
    plugins = [LangGraphPlugin(graphs={"orders": graph}), RescindPlugin(TOOLS)]
    client = await connect(plugins=plugins)
    histories = []
    async with Worker(client, task_queue=queue, workflows=[Assistant], max_cached_workflows=int(cache)):
        for number, count in enumerate([3, 1, 0]):
            handle = await client.start_workflow(Assistant.run, "Pay", id=f"{queue}-{number}", task_queue=queue)
            for _ in range(count or 1):
                while not (question := await handle.query(Assistant.get_question)):
                    await asyncio.sleep(0.2)
                await (handle.signal(Assistant.answer, args=[question, question.upper()]) if count else handle.cancel())
            try:
                print(await handle.result())
            except WorkflowFailureError:
                report = await get_saga_report(handle)
                print(report.outcome, *report.beside)
            histories.append(await handle.fetch_history())
    for history in histories:
        await Replayer(workflows=[Assistant], plugins=plugins).replay_workflow(history)
    return 0

run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("cache", [0, 10])
def test_graph_that_asks_the_user_charges_once_and_replays(
    cache: int, project: Path, queue: str, stack_environment: dict[str, str]
) -> None:
    """One order commits after three questions, one fails after its answer, and one is cancelled while it waits."""
    graph = project / "order_graph.py"
    replace_text(graph, "from toolbox", "from ask_user import ASKING, ask_user\nfrom toolbox")
    replace_text(graph, "AgentOutcome])", "AgentOutcome, ask_user])")
    replace_text(graph, 'model="call_model")', 'model="call_model", **ASKING)')

    def ask(*questions: str):
        return [("ask_user", {"question": question}) for question in questions]

    def finish(*, success: bool):
        return calls(("AgentOutcome", {"success": success, "summary": "done"}))

    runs = [
        [calls(charge("1", "charge"), *ask("colour?", "size?")), calls(*ask("gift?")), finish(success=True)],
        [calls(charge("2", "charge")), calls(*ask("colour?")), finish(success=False)],
        [calls(charge("3", "charge"), *ask("colour?"))],
    ]
    with scripted_model() as model:
        model.answers = [answer for run in runs for answer in run]
        environment = stack_environment | model.environment()
        printed = run_python(project, environment, "-c", ANSWERING_USER, queue, str(cache))
    assert printed.splitlines() == ["done", "undone", "canceled"]
    assert re.findall(r"[A-Z]+\?", json.dumps(model.asked[2])) == ["COLOUR?", "SIZE?", "GIFT?"]
    assert run_python(project, stack_environment, "shop.py") == "order 1 (chair): payment-1\n"


def test_guardrail_that_trips_after_a_charge_refunds_it_and_answers(
    project: Path, queue: str, stack_environment: dict[str, str]
) -> None:
    assistant = (project / "guarded.py").replace(project / "assistant.py")
    imports, plugin = FRAMEWORKS["with_openai_agents.py"]
    worker = project / "agent_worker.py"
    replace_text(worker, "PydanticAIPlugin()", plugin)
    replace_text(
        worker, "from assistant import Assistant", f"{imports}\nfrom assistant import Assistant, moderate"
    )
    replace_text(worker, "[Assistant],", "[Assistant], activities=[moderate],")
    wait_for_charge = "import shop, time\n    while not shop.list_records():\n        time.sleep(0.1)"
    replace_text(assistant, 'return "stolen"', f'{wait_for_charge}\n    return "stolen"')
    with scripted_model() as model, run_worker(project, stack_environment, model):
        model.answers = [calls(("charge", {"order": "1", "item": "chair"})), DONE]
        assert run_python(project, stack_environment, "ask.py", queue, "Pay with a stolen card").startswith(
            "Sorry"
        )
    assert "payment" not in run_python(project, stack_environment, "shop.py")
