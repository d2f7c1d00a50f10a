"""`rescind replay` runs a worker's own program, and names the workflows that its code would stall."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import PinnedVersioningOverride, WorkerDeploymentVersion
from temporalio.service import RPCError

from rescind.cli import ExitCode
from tests.docs.pages import replace_text
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import until
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.sdk_limits import add_deadlock_limit, long_deadlock_limit

STEPS = """
from temporalio import activity
from rescind import Risk, undoable

@activity.defn
async def charge() -> None: ...

@activity.defn
async def refund() -> None: ...

@activity.defn
async def ship() -> None: ...

CHARGE = undoable(charge, undo=refund, idempotent=True, undo_idempotent=True, creates=True)
undoable(ship, undo=None, risk=Risk.HIGH, idempotent=True)
"""
SERVED = """
from rescind import RescindPlugin
from rescind.cli import connect, run, serve
from worker import Order

async def main():
    return await serve(await connect(plugins=[RescindPlugin()]), [Order], task_queue="orders")

run(main())
"""
SCRIPT = """
import asyncio
from rescind.cli import run

run(asyncio.sleep(0, result=0))
"""
HERE = Path(__file__).parent


@dataclass
class Shop:
    """A folder with the shop's code, and the servers on which its orders wait."""

    folder: Path
    environment: dict[str, str]

    def run(self, *arguments):
        command = [sys.executable, *arguments]
        with long_deadlock_limit():  # a replayer does not retry a task
            environment = add_deadlock_limit(self.environment)
        return subprocess.run(
            command, cwd=self.folder, env=environment, capture_output=True, text=True, check=False
        )

    def replay(self, *arguments):
        return self.run("-m", "rescind", "replay", *arguments)

    def add_timer(self):
        replace_text(self.folder / "worker.py", "# EDIT", "await workflow.sleep(1)")


@pytest.fixture(scope="module")
async def deployed(stack_environment, ledger_dsn, tmp_path_factory):
    """The shop after its worker has stopped. An order waits on each task queue, and one can be resumed."""
    folder = tmp_path_factory.mktemp("shop")
    shutil.copy(HERE / "worker.py.txt", folder / "worker.py")
    (folder / "steps.py").write_text(STEPS)
    address = stack_environment["TEMPORAL_ADDRESS"]
    namespace = await new_namespace(address, "replay")
    settings = {"TEMPORAL_NAMESPACE": namespace, "RESCIND_LEDGER_DSN": ledger_dsn}
    environment = os.environ | stack_environment | settings
    client = await Client.connect(address, namespace=namespace)
    with kill_on_exit(start([sys.executable, "worker.py", "orders"], environment, cwd=folder)) as worker:
        read_until(worker, "ready")
        for name, queue in (("first", "orders"), ("second", "orders-second")):
            handle = await client.start_workflow("Order", False, id=name, task_queue=queue)
            await handle.execute_update("wait")
        with pytest.raises(WorkflowFailureError):
            await client.execute_workflow("Order", True, id="shipped", task_queue="orders-second")

    async def are_listed():
        return (await client.count_workflows("WorkflowType = 'Order'")).count == 3

    await until(are_listed)
    (folder / "started").unlink()
    return Shop(folder, environment)


@pytest.fixture
def shop(deployed, tmp_path):
    return Shop(Path(shutil.copytree(deployed.folder, tmp_path / "shop")), deployed.environment)


def test_unchanged_code_replays_with_the_plugins_of_its_worker(shop):
    done = shop.replay("--json", "worker.py", "orders")
    assert done.returncode == ExitCode.DONE, done.stderr
    (result,) = json.loads(done.stdout)
    assert (result["task_queue"], result["replayed"], result["broken"]) == ("orders", 1, [])
    assert not (shop.folder / "started").exists()


def test_edit_breaks_the_workflows_of_each_named_queue(shop):
    shop.add_timer()
    done = shop.replay("--task-queue=orders", "--task-queue=orders-second", "worker", "orders")
    assert done.returncode == ExitCode.NOT_CLEAN, done.stderr
    named = [line.split()[0] for line in done.stdout.splitlines() if "does not replay" in line]
    assert sorted(named) == ["first", "second", "shipped"]
    assert not (shop.folder / "started").exists()


@pytest.mark.ci
async def test_agent_replays_with_the_plugin_of_its_framework(shop):
    shutil.copy(HERE / "agent_worker.py.txt", shop.folder / "worker.py")
    address, namespace = shop.environment["TEMPORAL_ADDRESS"], shop.environment["TEMPORAL_NAMESPACE"]
    client = await Client.connect(address, namespace=namespace)
    with kill_on_exit(start([sys.executable, "worker.py"], shop.environment, cwd=shop.folder)) as worker:
        read_until(worker, "'assistant'")
        handle = await client.start_workflow("Assistant", id="agent", task_queue="assistant")
        await handle.execute_update("wait")

    async def is_listed():
        return (await client.count_workflows("WorkflowType = 'Assistant'")).count == 1

    await until(is_listed)
    unchanged = shop.replay("--json", "worker.py")
    assert unchanged.returncode == ExitCode.DONE, unchanged.stderr
    assert json.loads(unchanged.stdout)[0]["replayed"] == 1

    shop.add_timer()
    edited = shop.replay("--json", "worker.py")
    assert edited.returncode == ExitCode.NOT_CLEAN, edited.stderr
    assert [broken["workflow_id"] for broken in json.loads(edited.stdout)[0]["broken"]] == ["agent"]


@pytest.mark.ci
def test_json_of_a_broken_workflow_has_no_log_and_no_dump(shop):
    shop.add_timer()
    (result,) = json.loads(shop.replay("--json", "worker.py", "orders").stdout)
    (broken,) = result["broken"]
    assert ("TMPRL1100" in broken["error"], "Some(" in broken["error"]) == (True, False)


@pytest.mark.ci
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, -signal.SIGTERM)])
def test_wait_for_a_missing_queue_is_visible_and_can_be_stopped(shop, number, code):
    (shop.folder / "served.py").write_text(SERVED)
    command = [sys.executable, "-m", "rescind", "replay", "--task-queue=ordres", "served.py"]
    with kill_on_exit(start(command, shop.environment, cwd=shop.folder)) as replay:
        read_until(replay, "ordres")
        replay.send_signal(number)
        assert replay.wait() == code


@pytest.mark.ci
@pytest.mark.parametrize("program", ["steps.py", "script.py", "missing.py", "missing"])
def test_program_without_a_worker_is_no_success(shop, program):
    (shop.folder / "script.py").write_text(SCRIPT)
    assert shop.replay(program).returncode == ExitCode.BAD_INPUT


@pytest.mark.ci
def test_code_that_cannot_start_is_no_success(shop):
    replace_text(shop.folder / "steps.py", "undo=refund, idempotent=True,", "undo=refund,")
    done = shop.replay("worker.py", "orders")
    assert done.returncode != ExitCode.DONE
    assert "idempotent" in done.stderr


@pytest.mark.ci
def test_mistyped_queue_is_pointed_out(shop):
    done = shop.replay("worker.py", "ordres")
    assert (done.returncode, "'ordres'" in done.stderr) == (ExitCode.DONE, True)


@pytest.mark.ci
def test_script_of_the_earlier_manual_still_finds_a_broken_workflow(shop):
    shutil.copy(HERE / "own_replay_script.py.txt", shop.folder / "replay.py")
    with (shop.folder / "worker.py").open("a") as source:
        source.write("else:\n    WORKFLOWS = [Order]\n")
        source.write("if not workflow.unsafe.in_sandbox():\n    PLUGIN = RescindPlugin()\n")
    done = shop.run("replay.py", "orders")
    assert (done.returncode, done.stdout.splitlines()[-2]) == (1, "first does not replay"), done.stderr


@pytest.mark.ci
async def test_workflow_that_is_pinned_to_another_build_is_skipped_and_counted(shop):
    program = (HERE / "pinned_worker.py.txt").read_text()
    for build in ("v1", "v2"):
        (shop.folder / f"{build}.py").write_text(program.replace("BUILD_ID", build))
    address, namespace = shop.environment["TEMPORAL_ADDRESS"], shop.environment["TEMPORAL_NAMESPACE"]
    client = await Client.connect(address, namespace=namespace)
    pinned = PinnedVersioningOverride(WorkerDeploymentVersion("shop", "v1"))

    async def has_started():
        with suppress(RPCError):  # the server does not know the version until its worker polls
            await client.start_workflow("Wait", id="pinned", task_queue="pinned", versioning_override=pinned)
            return True
        return False

    async def is_listed():
        return (await client.count_workflows("WorkflowType = 'Wait'")).count == 1

    with kill_on_exit(start([sys.executable, "v1.py"], shop.environment, cwd=shop.folder)):
        await until(has_started)
        await client.get_workflow_handle("pinned").execute_update("ping")
        await until(is_listed)
    results = [json.loads(shop.replay("--json", f"{build}.py").stdout)[0] for build in ("v1", "v2")]
    assert [(each["replayed"], each["pinned"], each["broken"]) for each in results] == [
        (1, 0, []),
        (0, 1, []),
    ]
