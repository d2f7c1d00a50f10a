"""Starts the example's three workflows. `run_workflow` connects, starts a workflow and awaits its result.

    python starter.py trip --file workflows/paid_trip.json
    python starter.py start BookTrip --file workflows/paid_trip.json    # any workflow of worker.py
    python starter.py --help        # also lists the operator commands, such as approve, show and undo

A saga is started like any other Temporal workflow, so your own code needs only `Client.connect`, `start_workflow` and
`handle.result()`. The helpers from `command_line/` add the flags, the error messages and the display of progress.
"""

from collections.abc import Awaitable, Callable

from command_line.connection import connect_to_server
from command_line.starter_app import add_workflow_command, create_app
from command_line.workflow_options import (
    WorkflowOptions,
    parse_order_flags,
    parse_provision_flags,
    parse_trip_flags,
)
from command_line.workflow_runs import guard_start, wait_for_result
from rescind.cli import ExitCode, run

# These modules import their providers' clients, which is slow, and most commands do not need them.
lazy from worker import WORKFLOWS
lazy from workflows.book_trip import BookTrip
lazy from workflows.fulfil_order import FulfilOrder
lazy from workflows.models import CustomerOrder, Environment, Trip
lazy from workflows.provision_environment import ProvisionEnvironment


async def run_workflow[SelfT, InputT](
    workflow: Callable[[SelfT, InputT], Awaitable[object]], argument: InputT, options: WorkflowOptions
) -> ExitCode:
    """Connect to Temporal, start the workflow and await its result."""
    server = await connect_to_server()  # `Client.connect`, to your server or the local one

    async with guard_start(server, options):  # refuses if no worker runs, or the saga has already committed
        handle = await server.client.start_workflow(
            workflow,
            argument,
            id=options.workflow_id,
            task_queue=options.task_queue,
            static_summary=options.summary,
            static_details=options.details,
            rpc_timeout=options.rpc_timeout,
        )

    return await wait_for_result(server, handle, options)  # `handle.result()`, with each step shown meanwhile


async def book_trip(trip: Trip, options: WorkflowOptions) -> ExitCode:
    """Book a trip: flight, hotels and confirmation email."""
    return await run_workflow(BookTrip.run, trip, options)


async def fulfil_order(order: CustomerOrder, options: WorkflowOptions) -> ExitCode:
    """Fulfil an order: CRM status, invoice and confirmation email."""
    return await run_workflow(FulfilOrder.run, order, options)


async def provision(environment: Environment, options: WorkflowOptions) -> ExitCode:
    """Provision a branch, bucket, schema and deployment, then notify."""
    return await run_workflow(ProvisionEnvironment.run, environment, options)


app = create_app(lambda: WORKFLOWS)  # its command `start` runs any of these, so a new one needs no code here
add_workflow_command(app, "provision", parse_provision_flags, provision)
add_workflow_command(app, "order", parse_order_flags, fulfil_order)
add_workflow_command(app, "trip", parse_trip_flags, book_trip)

if __name__ == "__main__":
    run(app)
