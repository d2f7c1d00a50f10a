"""The walkthrough's LangGraph agent runs five tools without an API key, and stops before the last."""

import signal
import uuid
from functools import partial
from pathlib import Path

import pytest

from embedded import Description
from tests.command_line.test_agent import ENVIRONMENT, decide, list_effects
from tests.support.application import Application
from tests.support.commands import long_deadlines
from tests.support.forked import read_until

__all__ = ["long_deadlines"]


@pytest.fixture
def start_graph(idle_application: Application, stack: Description):
    return partial(idle_application.started, "-m", "demo", "graph", "--directory", str(stack.directory))


@pytest.mark.parametrize(
    ("verb", "code", "effects", "notices"),
    [("approve", 0, {*ENVIRONMENT, "message"}, 0), ("reject", 1, set(), 1)],
)
def test_graph_commits_or_rolls_back_as_the_approver_decides(
    idle_application: Application, start_graph, verb: str, code: int, effects: set[str], notices: int
) -> None:
    name = f"g-{uuid.uuid4().hex[:8]}"
    with start_graph(name) as process:
        read_until(process, f"starter.py approve graph-{name}")
        assert list_effects(idle_application, name) == ENVIRONMENT
        decide(idle_application, process, verb, f"graph-{name}", exit_code=code)
    assert list_effects(idle_application, name) == effects
    assert sum(name in mail.subject for mail in idle_application.world().mails) == notices


def test_interrupted_graph_continues_on_the_next_worker(idle_application: Application, start_graph) -> None:
    name = f"g-{uuid.uuid4().hex[:8]}"
    with start_graph(name) as process:
        read_until(process, f"starter.py approve graph-{name}")
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate()
    assert (process.returncode, "python -m demo graph" in output) == (130, True), output
    with start_graph() as worker:
        read_until(worker, "polls the task queue")
        assert idle_application.starter("reject", f"graph-{name}", "--note", "no").code == 0
        assert idle_application.starter("watch", f"graph-{name}").code == 1
        worker.send_signal(signal.SIGINT)
        output, _ = worker.communicate()
    assert (worker.returncode, list_effects(idle_application, name)) == (130, set()), output


def test_graph_without_local_services_exits_4(idle_application: Application, tmp_path: Path) -> None:
    assert idle_application.run("-m", "demo", "graph", "red", "--directory", str(tmp_path)).code == 4
