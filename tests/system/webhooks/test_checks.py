"""`check_saga` and `check_tool` pass the recipes, and catch a step that mishandles a pending payment."""

import asyncio
import json

import pytest

from rescind.ledger import install
from rescind.testing import Fault
from tests.docs.pages import replace_text, run_python, write_files
from tests.rescind.namespaces import new_namespace
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

REPORTS_FINISHED = ("payments.py", 'partial=payment["status"] != "paid"', "partial=False")
REPORTS_ABSENT = ("payments.py", "in UNPAID:", 'in (*UNPAID, "pending"):')
REPORTS_UNFINISHED = (
    "by_signal.py",
    'return payment["id"] if',
    "from payments import find_paid\n    return await find_paid(order) if",
)


@pytest.fixture
async def check(tmp_path, stack_environment):
    """Returns the name, success and reason of each check, after an optional edit of the page's files."""
    write_files("docs/webhooks.md", tmp_path)
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    namespace = await new_namespace(stack_environment["TEMPORAL_ADDRESS"], "webhooks")
    ledgers = {"RESCIND_LEDGER_DSN": dsn, "RESCIND_LEDGER_ADMIN_DSN": admin_dsn}
    environment = stack_environment | ledgers | {"TEMPORAL_NAMESPACE": namespace, "NO_PROXY": "*"}

    async def run(*arguments, edit=None):
        if edit:
            replace_text(tmp_path / edit[0], *edit[1:])
        command = ("-m", "tests.system.webhooks.checks", *arguments)
        return json.loads(
            (await asyncio.to_thread(run_python, tmp_path, environment, *command)).splitlines()[-1]
        )

    return run


@pytest.mark.trial
@pytest.mark.parametrize("recipe", ["PayBySignal", "PayByPolling", "PayByCompletion"])
async def test_recipe_passes_check_saga(check, recipe):
    results = await check(recipe, *(fault.name for fault in Fault))
    assert [result for result in results if not result[1]] == []
    assert {"PENDING", "LOST", "KILLED", "TERMINATED"} <= {name for name, _, _ in results}


@pytest.mark.one_case
@pytest.mark.parametrize("step", ["create_payment", "poll_payment"])
async def test_recipe_passes_check_tool(check, step):
    assert [result for result in await check(step) if not result[1]] == []


@pytest.mark.trial
@pytest.mark.parametrize(
    ("subject", "edit"),
    [
        ("PayByPolling", REPORTS_FINISHED),
        ("PayByCompletion", REPORTS_FINISHED),
        ("PayByCompletion", REPORTS_ABSENT),
        ("poll_payment", REPORTS_FINISHED),
        ("poll_payment", REPORTS_ABSENT),
        ("create_payment", REPORTS_UNFINISHED),
    ],
)
async def test_lookup_that_disagrees_with_its_call_about_a_pending_payment_is_caught(check, subject, edit):
    results = await check(subject, "PENDING", edit=edit)
    (why,) = [why for name, is_ok, why in results if not is_ok and name in ("PENDING", "FOUND")]
    assert "partial=True" in why
