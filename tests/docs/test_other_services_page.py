"""The sample in other-services.md refunds its charge when the Nexus operation is refused."""

import os

import pytest

from tests.docs.pages import run_python, write_files
from tests.rescind.namespaces import new_namespace

SERVICES = """
from contextlib import suppress
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from temporalio import activity
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker
from rescind import RescindPlugin
from rescind.cli import connect, run
from checkout import Checkout

def define(name):
    async def call(order: str, cents: int) -> None:
        print(name, order, cents)
    return activity.defn(name=name)(call)

@service_handler
class Shipping:
    @sync_operation
    async def book(self, ctx: StartOperationContext, order: str) -> None:
        raise ApplicationError("none", type="NoCourier", non_retryable=True)

async def main():
    client, plain = await connect(plugins=[RescindPlugin(sweeping=None)]), await connect()
    spec = {"name": "shipping", "target": {"worker": {"namespace": client.namespace, "task_queue": "payments"}}}
    await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=spec))
    activities = [define(name) for name in ("Charge", "Refund", "FindCharge")]
    async with (
        Worker(client, task_queue="shop", workflows=[Checkout]),
        Worker(plain, task_queue="payments", activities=activities, nexus_service_handlers=[Shipping()]),
    ):
        with suppress(WorkflowFailureError):
            await client.execute_workflow(Checkout.run, "17", id="17", task_queue="shop")
    return 0

run(main())
"""


@pytest.mark.usefixtures("ledger_dsn")
async def test_checkout_sample_refunds_charge_when_nexus_operation_is_rejected(stack_environment, tmp_path):
    write_files("docs/other-services.md", tmp_path)
    namespace = await new_namespace(stack_environment["TEMPORAL_ADDRESS"], "services")
    output = run_python(
        tmp_path, {**os.environ, **stack_environment, "TEMPORAL_NAMESPACE": namespace}, "-c", SERVICES
    )
    assert output.splitlines() == [
        f"{name} 17 4200" for name in ("Charge", "FindCharge", "Refund", "FindCharge")
    ]
