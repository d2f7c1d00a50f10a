"""The agents and the plan from the released manuals run as those told their readers to run them."""

import shutil
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

from embedded.scripted_model import Scripted, calls, scripted_model
from tests.compat.released.test_programs import PROGRAMS, own_environment, server
from tests.docs.pages import replace_text, run_python
from tests.docs.test_agent_activities_page import strands_python, wheel
from tests.docs.test_agent_recipes import USER
from tests.install.environments import run_command
from tests.rescind.agents.scenarios import DONE, report_outcome
from tests.support.forked import kill_on_exit, start

__all__ = ["own_environment", "server", "strands_python", "wheel"]

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

PYDANTIC_AI = ("from pydantic_ai.durable_exec.temporal import PydanticAIPlugin", "PydanticAIPlugin()")
OPENAI = (
    "from temporalio.openai_agents import OpenAIAgentsPlugin\nfrom model_params import MODEL_PARAMS",
    "OpenAIAgentsPlugin(model_params=MODEL_PARAMS)",
)
LANGGRAPH = (
    "from temporalio.langgraph import LangGraphPlugin\nfrom order_graph import graph",
    'LangGraphPlugin(graphs={"orders": graph})',
)
STRANDS = (
    "from strands.models.openai import OpenAIModel\nfrom temporalio.strands_agents import StrandsPlugin",
    'StrandsPlugin(models={"gpt": lambda: OpenAIModel(stream=False, model_id="gpt-5.2")})',
)
AGENTS = {  # The import and the plugin that each workflow's worker needs, and its model's name for the payment.
    "assistant": (PYDANTIC_AI, "activity-charge"),
    "with_openai_agents": (OPENAI, "activity-charge"),
    "with_langgraph": (LANGGRAPH, "activity-charge"),
    "asking": (LANGGRAPH, "activity-charge"),
    "openai_activities": (OPENAI, "charge"),
    "guarded": (OPENAI, "charge"),
    "strands_activities": (STRANDS, "charge"),
}
FAILED = report_outcome(success=False, summary="Sold out.")


@pytest.fixture(params=["agents_0_9", "agents_0_10"])
def folder(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return shutil.copytree(PROGRAMS / request.param, tmp_path / "agents")


def select_agent(folder: Path, module: str, framework: tuple[str, str]) -> None:
    replace_text(folder / "agent_worker.py", "from assistant", f"from {module}")
    for old, new in zip(PYDANTIC_AI, framework, strict=True):
        replace_text(folder / "agent_worker.py", old, new)


@contextmanager
def run_agent(folder: Path, environment: dict[str, str], python: str = sys.executable) -> Generator[Scripted]:
    """Run the worker with a real client, and yield the model that it asks."""
    replace_text(
        folder / "model.py",
        "MODEL = FunctionModel(follow_script)",
        'from pydantic_ai.models import infer_model\nMODEL = infer_model("openai:gpt-5.2")',
    )
    offline = {"OTEL_SDK_DISABLED": "true", "AWS_EC2_METADATA_DISABLED": "true"}
    with scripted_model() as model:
        variables = environment | model.environment() | offline
        with kill_on_exit(start([python, "agent_worker.py"], variables, cwd=folder)):
            yield model


def pay(order: str, tool: str = "activity-charge") -> object:
    return calls((tool, {"order": order, "item": "chair"}))


@pytest.mark.parametrize("module", AGENTS)
def test_agent_keeps_a_payment_only_if_it_reports_success(
    module: str, folder: Path, own_environment: dict[str, str], request: pytest.FixtureRequest
) -> None:
    framework, tool = AGENTS[module]
    select_agent(folder, module, framework)
    if module == "guarded":
        replace_text(folder / "agent_worker.py", "import Assistant", "import Assistant, moderate")
        replace_text(folder / "agent_worker.py", "[Assistant],", "[Assistant], activities=[moderate],")
    python = request.getfixturevalue("strands_python") if framework is STRANDS else sys.executable
    with run_agent(folder, own_environment, python) as model:
        model.answers = [pay("1", tool), DONE, pay("2", tool), FAILED]
        assert run_python(folder, own_environment, "ask.py", "first", "Pay") == "done\n"
        printed = run_command(python, "ask.py", "second", "Pay", cwd=folder, env=own_environment, exit_code=1)
    assert printed.startswith("undone")
    assert model.answers == []
    assert run_python(folder, own_environment, "shop.py") == "order 1 (chair): payment-1\n"


def test_chat_undoes_only_its_failed_turn(folder: Path, own_environment: dict[str, str]) -> None:
    replace_text(folder / "agent_worker.py", "assistant import Assistant", "chat import Chat as Assistant")
    with run_agent(folder, own_environment) as model:
        model.answers = [pay("1"), DONE, pay("2"), FAILED]
        run_python(folder, own_environment, "-c", USER, "assistant", "2")
    assert model.answers == []
    assert run_python(folder, own_environment, "shop.py") == "order 1 (chair): payment-1\n"


def test_failed_sub_agent_is_undone(folder: Path, own_environment: dict[str, str]) -> None:
    select_agent(folder, "with_openai_agents", OPENAI)
    parent = folder / "with_openai_agents.py"
    replace_text(parent, "import TOOLS", "import TOOLS\n    from delegation import delegate_to")
    replace_text(parent, "run(agent,", "run(agent.clone(tools=[delegate_to(agent, saga)]),")
    delegate = calls(("delegate", {"task": "Pay"}))
    with run_agent(folder, own_environment) as model:
        model.answers = [delegate, pay("1"), FAILED, delegate, pay("2"), DONE, DONE]
        assert run_python(folder, own_environment, "ask.py", "parent", "Pay") == "done\n"
    assert run_python(folder, own_environment, "shop.py") == "order 2 (chair): payment-2\n"


def test_own_loop_refunds_a_piano_and_ships_a_chair(folder: Path, own_environment: dict[str, str]) -> None:
    assert "receipt" not in run_python(folder, own_environment, "loop.py", "41", "piano")
    assert run_python(folder, own_environment, "shop.py") == ""
    assert "receipt for order 42" in run_python(folder, own_environment, "loop.py", "42", "chair")
    assert run_python(folder, own_environment, "shop.py").count("order 42") == 2


def test_plan_prints_its_preview_and_rolls_back(folder: Path, own_environment: dict[str, str]) -> None:
    assert run_python(folder, own_environment, "run_plan.py") == (folder / "printed.txt").read_text()
    assert run_python(folder, own_environment, "shop.py") == ""
