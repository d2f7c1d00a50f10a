"""`worker.client = new_client` renews the certificate of everything that runs beside the worker."""

from contextlib import nullcontext
from datetime import timedelta
from functools import partial

import pytest
from temporalio.client import Client
from temporalio.service import RPCError
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core._timings import TIMINGS
from rescind._core.plugin import _housekeeping
from rescind.reconciliation import Alert
from rescind.recovery import Sweeping
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, Plan
from tests.rescind.toy_world import TOOLS
from tests.support.mutual_tls import run_tls_proxy


class Pager:
    """Collects the references of alerts."""

    name = "pager"

    def __init__(self) -> None:
        self.references: list[str] = []

    async def send(self, alert: Alert) -> None:
        if alert.saga:  # the sweeper also reports the namespaces of other tests, which share the ledger
            self.references.append(alert.reference)


@pytest.mark.parametrize(
    "how",
    [
        pytest.param("replace", marks=pytest.mark.ci),
        pytest.param("replace with a client without the plugin", marks=pytest.mark.release),
        pytest.param("start a second worker", marks=pytest.mark.release),
    ],
)
async def test_steps_recovery_and_alerts_continue_with_a_new_certificate(
    stack_environment, ledger_dsn, ledger, task_queue, world, tmp_path, monkeypatch, how
):
    address, pager, registered = stack_environment["TEMPORAL_ADDRESS"], Pager(), []
    namespace = await new_namespace(address, "certificate")
    plugin = RescindPlugin(
        TOOLS, ledger=ledger_dsn, alerts=[pager], sweeping=Sweeping(every=timedelta(seconds=2))
    )
    starter = await Client.connect(address, namespace=namespace, plugins=[RescindPlugin(ledger=ledger_dsn)])
    sagas, register = Sagas(starter, ledger, task_queue), _housekeeping.require_search_attributes

    async def register_after_renewal(client: Client) -> None:
        assert world.is_released("renewed")
        await register(client)
        registered.append(client)

    monkeypatch.setattr(_housekeeping, "require_search_attributes", register_after_renewal)
    monkeypatch.setattr(TIMINGS, "max_startup_delay_seconds", 0.5)
    async with run_tls_proxy(address, tmp_path) as proxy, client_with_sweeper(starter):
        connect = partial(Client.connect, proxy.address, namespace=namespace)
        old = await connect(tls=proxy.issue("old"), plugins=[plugin])
        new = await connect(tls=proxy.issue("new"), plugins=[] if "without" in how else [plugin])
        # These workers have no activities, so the steps run on a companion.
        async with Worker(old, task_queue=task_queue, workflows=WORKFLOWS) as first:
            waiting = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], wait=1))
            await sagas.until(waiting, "activity_task_completed")
            async with (
                Worker(new, task_queue=task_queue, workflows=WORKFLOWS) if "second" in how else nullcontext()
            ):
                if "second" in how:
                    await first.shutdown()
                else:
                    first.client = new
                proxy.revoke("old")
                world.release("renewed")
                with pytest.raises(RPCError):
                    await old.service_client.check_health()

                await waiting.terminate()
                world.plan["unmake b"] = ["refuse"]
                stuck = await sagas.start(MakeThings.run, Plan(world=world.name, things=["b"], fail=True))
                assert (await sagas.failure(stuck)).type == "UndoIncomplete"
                await eventually(lambda: list(world.things) == ["b"] and pager.references and registered)
    assert pager.references == [stuck.id]
