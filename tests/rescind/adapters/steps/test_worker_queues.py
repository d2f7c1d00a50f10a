"""A step runs on one worker's own task queue, and that worker has gone when the saga rolls back."""

import asyncio

import pytest
from temporalio import activity

from rescind import idempotency_key, undoable
from rescind._core._timings import TIMINGS
from rescind._core.ledger._report import build_report_from_ledger
from rescind.cli._app import app as rescind
from rescind.recovery import Sweeping
from tests.rescind.adapters.steps.app import SECOND, App, RunBody, call, get_outcome, in_saga, then_pause
from tests.rescind.alerts.pager import Pager
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Sagas, eventually
from tests.support.commands import invoke, point_at

pytestmark = pytest.mark.ci


class Bucket:
    """An object store that every worker can reach."""

    def __init__(self):
        self.objects = set()

    @activity.defn
    async def upload(self) -> str:
        self.objects.add(idempotency_key())
        return idempotency_key()

    async def find(self) -> str | None:
        return idempotency_key() if idempotency_key() in self.objects else None

    @activity.defn
    async def delete(self, key: str) -> None:
        self.objects.discard(key)


@pytest.mark.parametrize("outcome", ["UndoIncomplete", "TerminatedError"])
async def test_undo_alerts_and_is_retried_by_a_new_worker_on_the_steps_queue(
    stack_environment, ledger_dsn, ledger, monkeypatch, outcome
):
    monkeypatch.setattr(TIMINGS, "worker_wait", 2 * SECOND)
    undoable(Bucket.upload, undo=Bucket.delete, lookup=Bucket.find, idempotent=True)
    address, bucket, pager = stack_environment["TEMPORAL_ADDRESS"], Bucket(), Pager()
    namespace = await new_namespace(address, "hosts")
    shared, host = App(address, namespace, ledger_dsn), App(address, namespace, ledger_dsn)
    body = in_saga(then_pause(lambda: call("upload", task_queue=host.queue)), fail=True)

    def list_alerts():  # the sweep also reports the namespaces that other tests have left in the ledger
        return [alert for alert in pager.alerts if str(alert.saga).startswith(f"{handle.id}/")]

    async with shared.serve(bucket.upload, bucket.delete, operations=True, alerts=[pager]):
        async with host.serve(bucket.upload, bucket.delete):
            handle = await shared.start_paused(body)
        await (handle.terminate() if outcome == "TerminatedError" else handle.signal(RunBody.resume))
        assert await get_outcome(handle) == outcome
        await look_once(shared.client, handle.id, Sweeping())
        await eventually(list_alerts)
        assert (len(bucket.objects), [each.step for each in list_alerts()[0].effects]) == (1, ["upload#1"])

        monkeypatch.setattr(TIMINGS, "worker_wait", 60 * SECOND)
        async with host.serve(bucket.upload, bucket.delete):
            with point_at(address, namespace, ledger_dsn):
                retried = await asyncio.to_thread(invoke, rescind, "retry", handle.id, "upload#1")

        assert (retried.code, bucket.objects) == (0, set()), retried.err
        view = await Sagas(shared.client, ledger, shared.queue).view(handle)
        assert build_report_from_ledger(view).is_fully_undone
        await eventually(lambda: list_alerts()[-1].number == 0)
