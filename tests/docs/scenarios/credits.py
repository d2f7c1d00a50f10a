"""A credit waits for approval only above its limit."""

from contextlib import suppress
from uuid import uuid4

import pytest
from credits import GrantCredit, grant_credit, granted, revoke_credit
from temporalio.client import Client, WorkflowFailureError, WorkflowQueryFailedError
from temporalio.worker import Worker

from rescind import RescindPlugin, SagaReport
from tests.rescind.sagas import until

ACTIVITIES = [grant_credit, revoke_credit]


def read_credits(customer):
    return sum(cents for owner, cents in list(granted.values()) if owner == customer)


async def test_small_credit_passes_check_saga(rescind_check_saga, rescind_test_ledger):
    plugins = [RescindPlugin(ledger=rescind_test_ledger, sweeping=None)]
    report = await rescind_check_saga(
        GrantCredit,
        lambda: (uuid4().hex, 10_000),
        lambda arguments: read_credits(arguments[0]),
        activities=ACTIVITIES,
        plugins=plugins,
    )
    report.require()


@pytest.mark.parametrize(("verdict", "cents"), [("approve", 10_001), ("reject", 0)])
async def test_large_credit_waits_for_a_decision(rescind_test_ledger, rescind_test_temporal, verdict, cents):
    plugin = RescindPlugin(ledger=rescind_test_ledger, sweeping=None)
    client, name = await Client.connect(rescind_test_temporal, plugins=[plugin]), uuid4().hex
    async with Worker(client, task_queue=name, workflows=[GrantCredit], activities=ACTIVITIES):
        handle = await client.start_workflow(GrantCredit.run, args=[name, 10_001], id=name, task_queue=name)

        async def is_waiting():
            with suppress(WorkflowQueryFailedError):  # before the block is entered
                report = await handle.query("rescind_report", result_type=SagaReport)
                return any(step.waits for step in report.steps)
            return False

        await until(is_waiting)
        assert read_credits(name) == 0
        await handle.execute_update(verdict, {"step": "grant_credit#1", "who": "anna", "note": "checked"})
        with suppress(WorkflowFailureError):
            await handle.result()
    assert read_credits(name) == cents
