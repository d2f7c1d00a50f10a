"""A repair assumes no call for an attempt that a worker remembers as refused. `script.py` has the notation."""

# ruff: noqa: F811  (the fixture `new_script` is imported)

from datetime import timedelta

import pytest

from rescind._core.ledger._restore_calls import RestoredStep
from tests.rescind.worker.test_rules import new_script  # noqa: F401  (a fixture)

pytestmark = pytest.mark.parametrize("new_script", ["plain"], indirect=True)


@pytest.mark.parametrize(("is_remembered", "unproven"), [(True, [1]), (False, [1, 2])])
async def test_refused_attempt_after_a_reset_counts_only_if_no_worker_remembers_it(
    new_script, is_remembered, unproven
):
    script = new_script()
    await script.run("tool -lookup; forward do:lost; reset; wait; forward -> failed RefusedByLedger")
    at, [scheduled] = script._get_address(), script.scheduled.values()
    origin = {"run_id": "new run", "task_queue": "queue", "scheduled_at": scheduled.isoformat()}
    await script.ledger.force_repair(script.namespace, timedelta(hours=1), "anna")

    if is_remembered:
        await script.memory.report(script.ledger, script.namespace, "repair")
    await script.ledger.restore_step(at, RestoredStep(tool="tool", origin=origin, activity_attempts=1))

    assert list((await script.ledger.fetch_step(at)).unproven) == unproven
