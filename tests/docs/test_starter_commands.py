"""Every `starter.py` command in the manual runs as it is written, and prints what it shows."""

import os
import pty
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import date, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

import embedded
from demo._environment_plan import build_plan
from embedded import isolated
from embedded.scripted_model import calls, scripted_model
from embedded.world import snapshot
from tests.docs.pages import ROOT, text
from tests.support.containers import ENGINE_SETTING, none_stays
from tests.support.forked import kill_on_exit, read_until, run, start
from tests.support.stack_fixture import server_binary_variables

EXIT_CODES = {
    "demo agent red --image": 1,
    "order --order O-1001": 1,
    "trip --trip bern": 3,
    "provision --name blue": 3,
    "undo provision-green": 3,
    "demo graph violet": 1,
}
WAITING = ("demo agent red", "provision --name blue", "provision --name teal", "demo graph violet")
BRANCH = {"remote": "app", "from_ref": "main"}
EXAMPLE = text("docs/example.md") + text("demo/more-stories.md")
OWN_MODEL_SECTION = re.compile(r"(?ms)^## [^\n]*your own model.*?(?=^## )")
OWN_MODEL = "".join(OWN_MODEL_SECTION.findall(EXAMPLE))
(NEW_WORKFLOW,) = re.findall(r"(?ms)^## Add a workflow.*?(?=^## )", EXAMPLE)


def read_page(page: str, *, with_graph: bool) -> str:
    """Omit the sections with their own tests. LangGraph needs packages that the image of Docker Compose lacks."""
    content = EXAMPLE if page == "docs/example.md" else text(page)  # the example includes its further stories
    content = OWN_MODEL_SECTION.sub("", content).replace(NEW_WORKFLOW, "")
    return content if with_graph else re.sub(r"(?ms)^## [^\n]*LangGraph.*?(?=^## )", "", content)


def list_commands(page: str, *, with_graph: bool = True) -> list[list[str]]:
    own_text = re.sub(
        r"<!-- quoted: \S+ -->\n```.*?```", "", read_page(page, with_graph=with_graph), flags=re.DOTALL
    )
    own_text = re.sub(r"(?m)^\$ make world$", "$ python -m embedded world", own_text)
    lines = re.findall(r"^\$ python ((?:starter\.py|-m) .*)$", own_text, re.MULTILINE)
    commands = [shlex.split(line.partition(" # ")[0]) for line in lines]
    return [
        command
        for command in commands
        if command[0] == "starter.py"
        or command[2] in ("put", "take", "world", "order", "fault", "agent", "graph")
    ]


@contextmanager
def make_up(directory: Path) -> Iterator[dict[str, str]]:
    """Run the services and a worker, and yield the environment of a second terminal."""
    settings = {"RESCIND_DIRECTORY": str(directory), "PYTHONUNBUFFERED": "1"}
    environment = isolated(os.environ, directory) | server_binary_variables() | ENGINE_SETTING | settings
    with (
        none_stays(("green", "red", "blue", "teal")),
        kill_on_exit(start(["-m", "demo", "up", "--ui-port", "0"], environment)) as up,
    ):
        read_until(up, "Ctrl-C finishes")
        try:
            yield environment
        finally:
            up.terminate()
            up.stdout.read()


def kill_worker(directory: Path) -> None:
    """Kill the worker of `make up`, and wait until its successor polls."""

    def list_pids() -> list[str]:
        return re.findall(r"process (\d+) polls", (directory / "log" / "worker.log").read_text())

    (killed,) = list_pids()
    os.kill(int(killed), signal.SIGKILL)
    while not set(list_pids()) - {killed}:
        time.sleep(0.2)


def check_exit_code(command: list[str], code: int, output: str) -> None:
    line = " ".join(command[1:])
    expected = next((value for start, value in EXIT_CODES.items() if line.startswith(start)), 0)
    assert code == expected, (line, output)


def check_documented_output(page_text: str, printed: str) -> None:
    """The page's output was printed in the same order, apart from its line breaks and omissions."""
    blocks = re.findall(r"^```(?:console|text)\n(.*?)^```", page_text, re.DOTALL | re.MULTILINE)
    remaining = " ".join(printed.split())
    for block in blocks:
        for passage in re.split(r"(?m)^\$ .*|\.\.\.", block):
            if passage := " ".join(passage.split()):
                assert passage in remaining, (passage, printed)
                remaining = remaining.partition(passage)[2]


def follow_example_page(
    launch: Callable[[list[str]], subprocess.Popen[str]],
    restart_worker: Callable[[], None],
    read_world: Callable[[], str],
    *,
    with_graph: bool = False,
) -> None:
    """Run the page's commands with `launch`. One that waits for approval ends after another terminal's decision."""

    def finish(command: list[str], process: subprocess.Popen[str]) -> str:
        output = process.stdout.read()
        check_exit_code(command, process.wait(), output)
        return output

    printed = ""
    with ExitStack() as terminals:
        commands = list_commands("docs/example.md", with_graph=with_graph)
        while commands:
            command = commands.pop(0)
            if command[1:] == ["embedded", "world"]:
                printed += read_world()
                continue
            if command[1] == "confirm":
                reference = re.findall(r'(?:blind/|"reference":")(\w+)', printed)[-1]
                command[-1] = command[-1].replace("BOOKING", reference)
            if command[1:3] == ["approve", "provision-teal"]:
                restart_worker()
            process = terminals.enter_context(kill_on_exit(launch(command)))
            if " ".join(command[1:]) in WAITING:
                waiting = command, process
                read_until(process, "starter.py approve")
                continue
            if "workflows/paid_trip.json" in command:
                waiting = command, process
                read_until(process, "starter.py show")
                continue
            output = finish(command, process)
            printed += output
            if command[1] in ("approve", "reject", "resume"):
                printed += finish(*waiting)
            elif command[1:3] == ["demo", "order"]:
                commands.append(shlex.split(output.splitlines()[-1])[1:])
    check_documented_output(read_page("docs/example.md", with_graph=with_graph), printed)


@pytest.mark.trial
def test_example_page_commands_print_documented_output_and_exit_codes(tmp_path: Path) -> None:
    with make_up(tmp_path) as environment:
        follow_example_page(
            lambda command: start(command, environment),
            lambda: kill_worker(tmp_path),
            lambda: run(["-m", "embedded", "world"], environment).out.replace("│", ""),
            with_graph=True,
        )
        world = run(["-m", "embedded", "world"], environment | {"COLUMNS": "200"}).out
    assert (
        re.findall(r"│ (flights|hotels|blind)/", world) == ["flights"] * 2 + ["hotels"] * 2
    )  # Rome and Oslo
    assert len(re.findall(r"│ ops +│ The environment red is ready\. +│", world)) == 1


@pytest.mark.release
def test_readme_commands_roll_back_each_story(tmp_path: Path) -> None:
    rows = re.findall(r"(?m)^\|.*\(workflows/\w+\.py\).*$", text("README.md"))
    undone = []
    with make_up(tmp_path) as environment:
        services = embedded.environment(embedded.running(tmp_path))
        before = snapshot(services)
        for row in rows:
            *faults, story = (shlex.split(command) for command in re.findall(r"`python (.+?)`", row))
            for fault in faults:
                assert run(fault, environment).code == 0
            result = run(story, environment)
            assert result.code == 1, result.out
            undone.append(list(dict.fromkeys(re.findall(r"↶ +(\w+)#1 +undone", result.out))))
        after = snapshot(services)
    assert undone == [
        ["book_seats"],
        ["create_invoice", "set_status"],
        ["migrate", "create_bucket", "create_branch"],
    ]
    for part in ("git", "buckets", "databases", "orders", "invoices", "bookings"):
        assert getattr(after, part) == getattr(before, part), part


def plan_story(request: dict[str, Any]) -> dict[str, Any]:
    """Plan one of the three goals, with the IDs, amounts and recipients that the request states."""

    def find(pattern: str) -> str:
        return re.findall(pattern, prompt)[-1]

    prompt = str(request["messages"])
    if "Set up the environment" in prompt:
        return build_plan(find(r"Set up the environment (\w+)"), find(r"rescind-demo:\w+"))
    if "Mark order" in prompt:
        order, cents = {"order": find(r"Mark order (\S+)")}, int(find(r"([\d.]+) EUR for").replace(".", ""))
        invoice = {
            "customer": find(r"cus_\w+"),
            "amount": cents,
            "currency": "eur",
            "description": "An order",
        }
        requests = {
            "crm.set_status": order | {"status": "confirmed"},
            "billing.create_invoice": order | invoice,
        }
    else:
        name = find(r"Book (\w+) one seat")
        day = str(date.fromisoformat(find(r"(?i)today\D+(\d{4}-\d\d-\d\d)")) + timedelta(days=1))
        requests = {
            "flights.book": {"flight": find(r"on flight (\w+)"), "day": day, "passenger": name},
            "hotels.book": {"hotel": find(r"at the hotel (\w+)"), "guest": name, "arrival": day, "nights": 2},
        }
    requests["email.send"] = {"to": find(r"\w+@example\.com"), "subject": "Confirmed", "text": "Thank you."}
    steps = [
        {"id": tool.partition(".")[0], "tool": tool, "arguments": given} for tool, given in requests.items()
    ]
    for earlier, step in pairwise(steps):
        step["needs"] = [earlier["id"]]
    return {"steps": steps}


@pytest.mark.trial
def test_stories_for_own_model_print_documented_output_and_leave_only_the_trip(tmp_path: Path) -> None:
    with make_up(tmp_path) as environment, scripted_model() as model:
        model.answers = [plan_story] * 3
        lines = re.findall(r"(?m)^\$ python (.*)", OWN_MODEL)
        results = [run(shlex.split(line), environment | model.environment(), timeout=300) for line in lines]
        world = run(["-m", "embedded", "world"], environment | {"COLUMNS": "200"}).out
    printed = "".join(result.out + result.err for result in results)
    assert [result.code for result in results] == [1, 0, 1, 0, 0], printed
    check_documented_output(OWN_MODEL, printed)
    assert set(re.findall(r"(\w+)#1 failed", printed)) == {"deploy", "email"}
    assert re.findall(r"│ (flights|hotels|blind)/", world) == ["flights", "hotels"]
    assert not re.search(r"│ (\S*env.amber|\S*amber_settings|confirmed) +│", world)


@pytest.mark.trial
def test_plans_and_agents(tmp_path: Path) -> None:
    """The plan is confirmed on a terminal, and the agent loop gets the whole catalogue."""
    branch = {"id": "branch", "tool": "git.create_branch", "arguments": BRANCH | {"branch": "env/red"}}
    with make_up(tmp_path) as environment, scripted_model() as model:
        model.answers = [
            {"steps": [branch]},
            calls(("git-create_branch", BRANCH | {"branch": "env/orange"})),
            calls(("finish", {"success": True, "summary": "done"})),
        ]
        keyboard, terminal = pty.openpty()
        with open(keyboard, "w", buffering=1) as typed, open(terminal) as stdin:  # noqa: PTH123  (file descriptors)
            typed.write("y\n")
            for command in [*list_commands("docs/plans.md"), *list_commands("docs/agent-frameworks.md")]:
                result = subprocess.run(
                    [sys.executable, *command],
                    cwd=ROOT,
                    env=environment | model.environment(),
                    stdin=stdin,
                    capture_output=True,
                    text=True,
                    timeout=120,
                    check=False,
                )
                check_exit_code(command, result.returncode, result.stdout + result.stderr)
        world = run(["-m", "embedded", "world"], environment).out
    assert [name for name in ("env/blue", "env/red", "env/orange") if name not in world] == []
    assert "billing-create_invoice" in {tool["function"]["name"] for tool in model.asked[-1]["tools"]}
