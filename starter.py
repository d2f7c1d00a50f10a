"""Starts the example's three workflows. A saga is started like any other Temporal workflow.

    python starter.py provision --name green
    python starter.py start BookTrip --file workflows/paid_trip.json    # any workflow of worker.py
    python starter.py --help        # also lists the operator commands, such as approve, show and undo

`workflow_command` builds the input from the flags, connects, calls the function below it, and then shows the saga's
progress. In your own code, `await handle.result()` instead. The flags and other commands are in `command_line/`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from temporalio.client import Client, WorkflowHandle

from command_line.starter_app import create_app, workflow_command
from command_line.workflow_options import (
    WorkflowOptions,
    parse_order_flags,
    parse_provision_flags,
    parse_trip_flags,
)
from rescind.cli import run

# The workflows import their providers' clients, which is slow, so only the commands that start one import them.
if TYPE_CHECKING:
    from workflows.book_trip import BookTrip
    from workflows.fulfil_order import FulfilOrder
    from workflows.models import Booked, CustomerOrder, Environment, Fulfilled, Provisioned, Trip
    from workflows.provision_environment import ProvisionEnvironment


def _load_workflows() -> tuple[type, ...]:
    """Give the `start` command the worker's workflows, so that a new one needs no code in this file."""
    from worker import WORKFLOWS  # noqa: PLC0415  (slow import)

    return WORKFLOWS


app = create_app(_load_workflows)


@workflow_command(app, "provision", parse_provision_flags)
async def provision(
    client: Client, environment: Environment, options: WorkflowOptions
) -> WorkflowHandle[ProvisionEnvironment, Provisioned]:
    """Provision a branch, bucket, schema and deployment, then notify."""
    from workflows.provision_environment import ProvisionEnvironment  # noqa: PLC0415  (slow import)

    return await client.start_workflow(
        ProvisionEnvironment.run,
        environment,
        id=options.workflow_id,
        task_queue=options.task_queue,
        static_summary=options.summary,
        static_details=options.details,
        rpc_timeout=options.rpc_timeout,
    )


@workflow_command(app, "order", parse_order_flags)
async def fulfil_order(
    client: Client, order: CustomerOrder, options: WorkflowOptions
) -> WorkflowHandle[FulfilOrder, Fulfilled]:
    """Fulfil an order: CRM status, invoice and confirmation email."""
    from workflows.fulfil_order import FulfilOrder  # noqa: PLC0415  (slow import)

    return await client.start_workflow(
        FulfilOrder.run,
        order,
        id=options.workflow_id,
        task_queue=options.task_queue,
        static_summary=options.summary,
        static_details=options.details,
        rpc_timeout=options.rpc_timeout,
    )


@workflow_command(app, "trip", parse_trip_flags)
async def book_trip(client: Client, trip: Trip, options: WorkflowOptions) -> WorkflowHandle[BookTrip, Booked]:
    """Book a trip: flight, hotels and confirmation email."""
    from workflows.book_trip import BookTrip  # noqa: PLC0415  (slow import)

    return await client.start_workflow(
        BookTrip.run,
        trip,
        id=options.workflow_id,
        task_queue=options.task_queue,
        static_summary=options.summary,
        static_details=options.details,
        rpc_timeout=options.rpc_timeout,
    )


if __name__ == "__main__":
    # Unlike app(), run() avoids a rare Temporal SDK crash at interpreter exit.
    run(app)
