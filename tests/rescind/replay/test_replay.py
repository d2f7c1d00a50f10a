"""`rescind replay` runs a worker's own program, and names the workflows that its code would stall."""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from temporalio.client import Client, WorkflowFailureError

from rescind.cli import ExitCode
from tests.docs.pages import replace_text
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import until
from tests.support.forked import kill_on_exit, read_until, start

STEPS = """
from temporalio import activity
from rescind import Risk, undoable

@activity.defn
async def charge() -> None: ...

@activity.defn
async def refund() -> None: ...

@activity.defn
async def ship() -> None: ...

undoable(charge, undo=refund, idempotent=True, undo_idempotent=True, creates=True)
undoable(ship, undo=None, risk=Risk.HIGH, idempotent=True)
"""
HERE = Path(__file__).parent


@dataclass
class Shop:
    """A folder with the shop's code, and the servers on which its orders wait."""

    folder: Path
    environment: dict[str, str]

    def run(self, *arguments):
        command = [sys.executable, *arguments]
        return subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, text=True, check=False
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
@pytest.mark.parametrize("program", ["steps.py", "missing.py", "missing"])
def test_program_without_a_worker_is_no_success(shop, program):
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
