"""A program's log behaves like a pipe that never fills up, and a program gets its test's limits."""

import os
import sys

import pytest

from tests.support.forked import ROOT, kill_on_exit, start
from tests.support.sdk_limits import long_deadlock_limit

pytestmark = pytest.mark.ci

FAILING_TEST = """
import os, sys, tempfile
from pathlib import Path
from tests.support.forked import start
from tests.support.logs import keep_log

def test_fails(tmp_path):
    start([sys.executable, "-c", "print('of a program')"], os.environ).communicate()
    (tmp_path / "own.log").write_text("of the test")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "server.log").write_text("of a server")
        keep_log(Path(folder, "server.log"))
    assert 1 == 2

def test_passes(): ...
"""
PRINT_DEADLOCK_LIMIT = """
import asyncio, os
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from temporalio import workflow

@workflow.defn
class Idle:
    @workflow.run
    async def run(self) -> None: ...

async def main():
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    worker = Worker(client, task_queue="idle", workflows=[Idle], workflow_runner=UnsandboxedWorkflowRunner())
    print(worker._workflow_worker._deadlock_timeout_seconds, flush=True)
    os._exit(0)

asyncio.run(main())
"""


def test_program_does_not_block_on_output_that_nobody_reads():
    with kill_on_exit(start([sys.executable, "-c", "print('x' * 2**20)"], os.environ)) as process:
        assert process.wait(60) == 0
        assert len(process.stdout.read()) == 2**20 + 1


def test_output_ends_only_when_the_children_of_the_program_have_exited():
    script = 'parent=$$; (while kill -0 "$parent" 2>/dev/null; do sleep 0.05; done; echo child) & echo parent'
    assert start(["sh", "-c", script], os.environ).communicate()[0] == "parent\nchild\n"


def test_failed_test_keeps_its_report_and_logs(tmp_path):
    (tmp_path / "test_it.py").write_text(FAILING_TEST)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.logs", f"--rootdir={tmp_path}"]
    start(command, {"PYTHONPATH": str(ROOT)}, cwd=tmp_path).communicate()
    (folder,) = (tmp_path / "build/test-results/logs").iterdir()
    assert "assert 1 == 2" in (folder / "failure.txt").read_text()
    kept = {log.read_text().strip() for log in folder.glob("*.log")}
    assert kept == {"of a program", "of the test", "of a server"}


@pytest.mark.parametrize("interpreter", [[], [sys.executable]], ids=["forked", "new"])
def test_program_gets_the_deadlock_limit_of_its_test(interpreter, stack_environment, tmp_path):
    (program := tmp_path / "limit.py").write_text(PRINT_DEADLOCK_LIMIT)
    assert start([*interpreter, program], stack_environment).communicate()[0] == "2\n"
    with long_deadlock_limit():
        assert start([*interpreter, program], stack_environment).communicate()[0] == "60\n"
