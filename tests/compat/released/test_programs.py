"""Released programs run unchanged and print the documented output.

`readme` and `tutorial` are from the documentation of 0.1.0, and `existing_application` from that of 0.3.0. `init` is
what `rescind init orders` of 0.3.0 generates, with a placeholder for Rescind's URL. Later programs name their release.
"""

import os
import re
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import URL
from temporalio.client import Client

from rescind.ledger import install
from rescind.testing import own_temporal
from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER
from tests.compat.released.workers import (
    QUEUE,
    create_environment,
    run_worker,
    start_saga,
    wait_for_approval_request,
)
from tests.docs.conftest import project
from tests.docs.pages import replace_text, run_pytest, run_python
from tests.docs.test_database_samples import CHECK_TENANTS
from tests.docs.test_existing_application_page import CONFTEST, assert_passes
from tests.docs.test_scenarios import assert_scenarios_pass
from tests.docs.test_webhooks_page import assert_responses
from tests.rescind.ledger.postgres import Server, define_server
from tests.rescind.sagas import until
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.polling import wait_until
from tests.support.stack_fixture import server_binary_variables

__all__ = ["project"]

server = define_server("module")

pytestmark = pytest.mark.release

PROGRAMS = Path(__file__).parent / "programs"
RECORD_QUERIES = {
    "init": "select key from records",
    "init_0_4": "select kind || '/' || order_id from records where cancel_key is null",
    "init_0_5": "select kind || '/' || order_id from records where cancel_key is null",
    "init_0_7": "select kind || '/' || order_id from records where cancel_key is null",
}

# The frozen programs exit normally, so the Temporal SDK could crash them during interpreter shutdown.
RUN_AND_EXIT = """
import runpy
runpy.run_path("run.py", run_name="__main__")
from rescind.cli import leave
leave(0)
"""


@pytest.mark.parametrize("program", ["readme", "tutorial", "existing_application", "tutorial_0_4"])
def test_released_program_prints_documented_output(
    program: str, project: Path, stack_environment: dict[str, str]
) -> None:
    """The output is unchanged, except for one message that was reworded in 0.3.0."""
    shutil.copytree(PROGRAMS / program, project, dirs_exist_ok=True)
    released = (project / "printed.txt").read_text()
    expected = released.replace("had taken effect and is undone", "took effect and was undone")
    assert run_python(project, stack_environment, "-c", RUN_AND_EXIT) == expected


@pytest.fixture
def own_environment(server: Server, tmp_path: Path) -> Iterator[dict[str, str]]:
    """Separate servers, because the current manual's programs use the same task queues and IDs."""
    with own_temporal() as address:
        environment = os.environ | create_environment(server, tmp_path.name, address)
        install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
        yield environment


@pytest.mark.parametrize("program", ["readme_0_5", "readme_0_6", "readme_0_7", "readme_0_8"])
def test_first_saga_refunds_its_charge(program: str, own_environment: dict[str, str], tmp_path: Path) -> None:
    shutil.copytree(PROGRAMS / program, tmp_path, dirs_exist_ok=True)
    assert run_python(tmp_path, own_environment, "order.py") == (tmp_path / "printed.txt").read_text()


def test_transfer_goes_forward_past_its_pivot(own_environment: dict[str, str], tmp_path: Path) -> None:
    command, rescind = (
        [sys.executable, "transfer.py"],
        partial(run_python, tmp_path, own_environment, "-m", "rescind"),
    )
    shutil.copytree(PROGRAMS / "pivot_0_6", tmp_path, dirs_exist_ok=True)
    program = start(command, own_environment, err=sys.__stderr__, cwd=tmp_path)
    with program, kill_on_exit(program):
        wait_until(lambda: "transfer-ben" in rescind("unresolved"), 150)
        rescind("approve", "transfer-ben")
        assert program.communicate(timeout=150)[0] == (tmp_path / "printed.txt").read_text()


@pytest.mark.timeout(900)
def test_sales_subscriptions_and_payouts_keep_their_balances(tmp_path: Path) -> None:
    shutil.copytree(PROGRAMS / "pivot_0_7", tmp_path, dirs_exist_ok=True)
    replace_text(tmp_path / "market.py", "days=30", "milliseconds=30")
    assert_scenarios_pass("pivot", tmp_path)


@pytest.mark.parametrize("program", ["tickets_0_7", "tickets_0_8"])
def test_ticket_is_sold_or_refunded(program: str, own_environment: dict[str, str], tmp_path: Path) -> None:
    shutil.copytree(PROGRAMS / program, tmp_path, dirs_exist_ok=True)
    sell = partial(run_python, tmp_path, own_environment, "sell.py")
    with kill_on_exit(start([sys.executable, "ticket_worker.py"], own_environment, cwd=tmp_path)):
        assert sell("51", "opera").startswith("ticket ")
        assert sell("52", "final") == "undone: the final is sold out\n"


@pytest.mark.timeout(600)
def test_tenant_keeps_its_name_until_its_database_is_dropped(tmp_path: Path) -> None:
    """Each compensation gets one attempt, which saves two minutes of retries."""
    code = (PROGRAMS / "tenants_0_8/tenants.py").read_text().replace("import Saga,", "import Retries, Saga,")
    (tmp_path / "tenants.py").write_text(
        code.replace("idempotent=True,", "idempotent=True, undo_retries=Retries(maximum_attempts=1),")
    )
    (tmp_path / "test_tenants.py").write_text(CHECK_TENANTS)
    result = run_pytest(tmp_path, "test_tenants.py", **server_binary_variables())
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("program", ["webhooks_0_6", "webhooks_0_7"])
async def test_orders_wait_for_their_payments(
    program: str, own_environment: dict[str, str], tmp_path: Path
) -> None:
    shutil.copytree(PROGRAMS / program, tmp_path, dirs_exist_ok=True)
    await assert_responses((tmp_path / "printed.txt").read_text(), tmp_path, own_environment)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("program", ["transfer_0_6", "transfer_0_7"])
def test_adopted_transfer_passes_its_own_tests(program: str, tmp_path: Path) -> None:
    shutil.copytree(PROGRAMS / program, tmp_path, dirs_exist_ok=True)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    assert_passes(tmp_path, server_binary_variables() | {"TEMPORAL_VERSION_CHECK_DISABLED": "1"})


@pytest.mark.parametrize("program", ["recipe_0_5", "recipe_0_6", "recipe_0_7"])
def test_recipe_returns_the_payment_and_the_stock(
    program: str, own_environment: dict[str, str], server: Server, tmp_path: Path
) -> None:
    shutil.copytree(PROGRAMS / program, tmp_path, dirs_exist_ok=True)
    command, log = [sys.executable, "-m", "uvicorn", "provider:app", "--port=0"], tmp_path / "uvicorn.log"
    dsn = server.create_database(program)
    with log.open("w") as out, kill_on_exit(subprocess.Popen(command, cwd=tmp_path, stdout=out, stderr=out)):
        wait_until(lambda: "running on" in log.read_text(), 150)
        environment = own_environment | {
            "PAYMENTS_URL": re.findall(r"http://\S+", log.read_text())[0],
            "STOCK_URL": URL.create("postgresql+psycopg", query=conninfo_to_dict(dsn)).render_as_string(),
        }
        run_python(tmp_path, environment, "stock.py")
        assert run_python(tmp_path, environment, "buy.py") == (tmp_path / "printed.txt").read_text()
    with psycopg.connect(dsn) as db:
        assert dict(db.execute("select * from stock").fetchall()) == {"chair": 1, "piano": 1}
    assert re.findall(r"POST (\S+/refund)", log.read_text()) == ["/payments/1/refund"]


@pytest.mark.parametrize(("program", "query"), RECORD_QUERIES.items(), ids=RECORD_QUERIES)
def test_generated_project_commits_rolls_back_and_undoes(
    program: str, query: str, server: Server, tmp_path: Path
) -> None:
    """The commands of its README. It has its own servers, because other tests use the same task queue and IDs."""
    shutil.copytree(PROGRAMS / program, tmp_path, dirs_exist_ok=True)
    with own_temporal() as address:
        environment = os.environ | create_environment(server, program, address)
        environment |= {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}
        install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])

        def run_command(*arguments: str) -> tuple[int, list[str]]:
            """Return the exit code and the kinds of records in the shop."""
            process = start([sys.executable, *arguments], environment, cwd=tmp_path)
            output = process.communicate(timeout=300)[0]
            assert "Traceback" not in output, output
            with closing(sqlite3.connect(tmp_path / "shop.sqlite")) as shop:
                return process.returncode, sorted(
                    "/".join(row[0].split("/")[:2]) for row in shop.execute(query)
                )

        with kill_on_exit(start([sys.executable, "worker.py"], environment, cwd=tmp_path)) as worker:
            read_until(worker, "orders")
            records = ["parcel/17", "payment/17", "reservation/17"]
            assert run_command("starter.py", "17", "chair") == (0, records)
            assert run_command("starter.py", "18", "piano") == (1, records)
            assert run_command("-m", "rescind", "undo", "order-17") == (0, [])


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "program", ["init", "init_0_4", "init_0_5", "init_0_7", "tutorial_0_4", "tickets_0_7", "tickets_0_8"]
)
def test_released_program_passes_its_own_tests(program: str, tmp_path: Path) -> None:
    """The long test of 0.3.0, which injects every fault as that of 0.4.0 does, runs only with `RESCIND_SOAK`."""
    shutil.copytree(PROGRAMS / program, tmp_path, dirs_exist_ok=True)
    is_shortened = program == "init" and not os.environ.get("RESCIND_SOAK")
    selection = ["-k", "test_refund_undoes_charge"] if is_shortened else []
    result = run_pytest(tmp_path, *selection, **server_binary_variables())
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.timeout(600)
def test_workflow_added_to_the_example_passes_its_own_test(tmp_path: Path) -> None:
    for package in ("activities", "workflows"):
        shutil.copytree(ROOT / package, tmp_path / package)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    shutil.copytree(PROGRAMS / "report_0_9", tmp_path, dirs_exist_ok=True)
    result = run_pytest(tmp_path, "test_publish_report.py", **server_binary_variables())
    assert result.returncode == 0, result.stdout + result.stderr


async def test_deploy_check_replays_a_waiting_saga(own_environment: dict[str, str], tmp_path: Path) -> None:
    shutil.copytree(PROGRAMS / "replay_0_9", tmp_path, dirs_exist_ok=True)
    shutil.copy(FOLDER / "warehouse.py", tmp_path)
    (tmp_path / "worker.py").write_text(
        "from warehouse import SHIP, STORE, HandleItems, RescindPlugin\n\n"
        "PLUGIN, WORKFLOWS = RescindPlugin([STORE, SHIP]), [HandleItems]\n"
    )
    client = await Client.connect(own_environment["TEMPORAL_ADDRESS"])
    async with run_worker("warehouse.py", QUEUE, own_environment, ROOT, tmp_path):
        await wait_for_approval_request(await start_saga(client, "waiting", "packed", "shipped"))

    async def is_listed() -> bool:
        return (await client.count_workflows("WorkflowId = 'waiting'")).count == 1

    await until(is_listed)
    assert run_python(tmp_path, own_environment, "replay.py", QUEUE).endswith(": 1, broken: 0\n")
