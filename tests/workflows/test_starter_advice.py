"""An input error of starter.py names flags, and ends with a command that works against the fake services."""

import re
import shlex

import pytest
from temporalio import workflow

from command_line.starter_app import create_app
from rescind.cli import ExitCode
from starter import app
from tests.support.commands import invoke, invoke_async
from tests.workflows.business import Business


def read_error(command: str) -> str:
    ran = invoke(app, *shlex.split(command))
    assert ran.code == ExitCode.BAD_INPUT, ran
    return ran.err


def read_suggestion(command: str) -> list[str]:
    python, program, *words = shlex.split(read_error(command).splitlines()[-1])
    assert (python, program) == ("python", "starter.py")
    return words


@pytest.mark.parametrize("command", ["provision", "order", "trip", "start", "plan"])
async def test_suggested_command_works_each_time(business: Business, command: str) -> None:
    for _ in range(2):
        ran = await invoke_async(app, *read_suggestion(command), "--task-queue", business.task_queue)
        assert ran.code == ExitCode.DONE, ran


@pytest.mark.usefixtures("sandbox")
@pytest.mark.parametrize(
    "command",
    [
        "provision --name a --on moon",
        "provision --file missing.yaml",
        "order --amount 42.00",
        "order --file missing.yaml --amount 1",
        "trip --nights many",
        "trip --travler Ada",
        "start Unknown",
        "start FulfilOrder --input {}",
        "plan missing.yaml",
        "plan workflows/paid_trip.json --json",
    ],
)
def test_each_kind_of_input_error_ends_with_a_command(command: str) -> None:
    assert read_suggestion(command)[0] == command.split(maxsplit=1)[0]


@pytest.mark.usefixtures("sandbox")
@pytest.mark.parametrize(
    ("command", "flags"),
    [
        ("order", "--order --customer --email --amount"),
        ("trip", "--trip --email --flight --day --traveller --hotel"),
        (
            "trip --trip t --email a@b.org --flight LH1 --day x --traveller Ada --blind-hotel ''",
            "--day --blind-hotel",
        ),
        ("provision --name a --bucket A --from a..b --image ''", "--from --bucket --image"),
    ],
)
def test_each_wrong_flag_is_named_once(command: str, flags: str) -> None:
    assert re.findall(r"^  - ([^\s:]+)", read_error(command), re.MULTILINE) == flags.split()


@pytest.mark.usefixtures("sandbox")
def test_example_values_of_an_order_are_those_of_the_suggested_command() -> None:
    examples = re.findall(r"such as (\S+)", read_error("order"))
    assert examples
    assert set(examples) <= set(read_suggestion("order"))


@workflow.defn
class OnboardTenant:
    """A workflow that a user has added."""

    @workflow.run
    async def run(self, seats: int) -> None: ...


@pytest.mark.usefixtures("sandbox")
def test_input_error_of_a_users_own_workflow_suggests_no_other() -> None:
    ran = invoke(create_app(lambda: [OnboardTenant]), "start", "OnboardTenant", "--input", '"many"')
    assert (ran.code, "BookTrip" in ran.err) == (ExitCode.BAD_INPUT, False)


async def test_refusal_to_repeat_a_workflow_suggests_no_other(business: Business) -> None:
    words = [*read_suggestion("trip"), "--task-queue", business.task_queue]
    await invoke_async(app, *words)
    repeated = await invoke_async(app, *words)
    assert (repeated.code, "--traveller" in repeated.err) == (ExitCode.BAD_INPUT, False)
