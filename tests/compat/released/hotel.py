"""A worker for 0.5.0 and later, whose guests can withdraw after the commit: `python hotel.py QUEUE`."""

import asyncio
import os
import sys
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from depot import charge, log_call, refund
from temporalio import workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, SagaRefused
from rescind.ledger import install
from rescind.reconciliation import Alert
from rescind.recovery import Sweeping


class LogChannel:
    """Logs each finding among the calls of its saga."""

    name = "log"

    async def send(self, alert: Alert) -> None:
        log_call(alert.reference, alert.questions[0].key)


@workflow.defn(name="Deliver", sandboxed=False)
class Stay:
    """The first word of the workflow ID says how it reacts to a withdrawal."""

    is_withdrawn = False

    @workflow.signal
    def withdraw(self) -> None:
        self.is_withdrawn = True
        if workflow.info().workflow_id.startswith("handler"):
            raise ApplicationError("the guest withdrew")

    @workflow.run
    async def run(self, _: dict) -> None:
        name = workflow.info().workflow_id
        with suppress(LookupError):
            async with Saga(key="stay", reference=name) as saga:
                await workflow.execute_activity(charge, name, start_to_close_timeout=timedelta(seconds=30))
                await saga.commit()
                await workflow.wait_condition(lambda: self.is_withdrawn, timeout=timedelta(days=1))
                if name.startswith("rollback"):
                    with suppress(SagaRefused):
                        await saga.rollback("the guest withdrew")
                elif name.startswith("fail"):
                    raise ApplicationError("the guest withdrew")
                elif name.startswith("caught"):
                    raise LookupError


async def run_worker(queue: str) -> None:
    plugin = RescindPlugin(
        ledger=os.environ["RESCIND_LEDGER_DSN"],
        sweeping=Sweeping(every=timedelta(days=365)),
        alerts=[LogChannel()],
    )
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"], namespace=os.environ["TEMPORAL_NAMESPACE"], plugins=[plugin]
    )
    async with Worker(
        client, task_queue=queue, workflows=[Stay], activities=[charge, refund], max_cached_workflows=0
    ):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    if "INSTALL" in os.environ:
        install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(run_worker(sys.argv[1]))
