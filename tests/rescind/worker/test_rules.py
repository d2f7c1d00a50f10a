"""The rules of evidence, as tables of attempts on a real ledger. `script.py` explains the notation."""

import sys
from pathlib import Path

import psycopg
import pytest
import stamina
from temporalio.client import Client

from rescind import Catalogue
from rescind._core._timings import TIMINGS
from rescind._core.ledger._client import Ledger
from rescind._core.worker.runtime._runtime import WorkerRuntime
from tests.rescind.encryption.vault import make_keys
from tests.rescind.ledger.script import check_rule, read_rules
from tests.rescind.recovery.staged import install_ledger
from tests.rescind.worker.script import Clock, WorkerScript

TIMED_MODULES = (
    "forward._forward",
    "forward._forward_state",
    "lookup._lookup",
    "runtime._existing_activities",
    "runtime._runtime",
    "runtime._threads",
    "runtime._tool_values",
    "undo._compensation",
    "undo._undo_calls",
)


async def keep_notice(runtime, _step, text):
    runtime.notices.append(text.key.partition("-")[0])


@pytest.fixture(scope="module", params=["plain", pytest.param("encrypted", marks=pytest.mark.trial)])
async def new_script(stack_environment, request):
    """Scripts alter the journal's times, so they have a database of their own. SQL cannot read encrypted values."""
    admin_dsn, dsn = install_ledger(stack_environment)
    client, clock = await Client.connect(stack_environment["TEMPORAL_ADDRESS"]), Clock()
    unopened = WorkerRuntime(Catalogue([]), dsn, connections=1, threads=1)
    unopened.ledger_options = {"keys": make_keys("rules")} if request.param == "encrypted" else {}
    async with unopened.open_for_worker("") as runtime, Ledger(admin_dsn, connections=1) as admin:
        with (
            psycopg.connect(admin_dsn, autocommit=True, options="-c search_path=rescind") as connection,
            pytest.MonkeyPatch.context() as patch,
            stamina.set_testing(testing=True, attempts=9, cap=True),
        ):
            patch.setattr(TIMINGS, "lookup_retry_seconds", 1800)
            patch.setattr(TIMINGS, "min_lease_seconds", 3600)
            patch.setattr(TIMINGS, "max_lease_seconds", 3600)
            patch.setattr("rescind._core.worker.coordination._step_notices._send", keep_notice)
            for name in TIMED_MODULES:
                patch.setattr(sys.modules[f"rescind._core.worker.{name}"], "time", clock)
            yield lambda: WorkerScript(
                runtime.ledger, admin, connection, runtime=runtime, client=client, clock=clock
            )


@pytest.mark.parametrize("scripts", [*read_rules(Path(__file__).with_name("rules"))])
async def test_rule(new_script, scripts, request):
    if request.node.callspec.params["new_script"] == "encrypted":  # `show` reads the row without the keys
        scripts = [script.partition("; show -> result.")[0] for script in scripts]
    await check_rule(new_script, scripts)
