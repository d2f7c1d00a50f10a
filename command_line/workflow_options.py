"""The flags of the starter's `provision`, `order` and `trip` commands, and the workflow input that they describe."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from pydantic import BaseModel, JsonValue

from command_line.connection import find_local_services
from rescind._operator._connection import RPC_TIMEOUT
from rescind.cli import (
    Again,
    Stopped,
    read_input,
    refuse_beside_file,
    short_name,
    table_row,
    validate_workflow_input,
)
from rescind.cli._start import format_static_summary

if TYPE_CHECKING:
    from workflows.models import CustomerOrder as OrderInput
    from workflows.models import Environment as EnvironmentInput
    from workflows.models import Trip as TripInput
else:  # Typer evaluates every annotation, and the workflows are too slow to import for each command.
    EnvironmentInput = OrderInput = TripInput = BaseModel


IRREVERSIBLE_TOOL = "chat.notify"

_FIELD_IN_ERROR = re.compile(r"^(  - |The command line: )([\w.]+)", re.MULTILINE)
_ORDER_FLAGS = {
    name: f"--{name}" for name in ("order", "customer", "email", "amount", "currency", "description")
}
_TRIP_FLAGS = {
    "trip": "--trip",
    "email": "--email",
    "flight.flight": "--flight",
    "flight.day": "--day",
    "flight.passenger": "--traveller",
    "hotels.hotel": "--hotel",
    "hotels.guest": "--traveller",
    "hotels.arrival": "--day",
    "hotels.nights": "--nights",
    "blind_hotels.hotel": "--blind-hotel",
    "blind_hotels.guest": "--traveller",
    "blind_hotels.arrival": "--day",
    "blind_hotels.nights": "--nights",
}

TaskQueueOption = Annotated[str, typer.Option(description="The task queue that the workers poll.")]
InputFileOption = Annotated[
    Path | None, typer.Option(description="JSON or YAML input to use instead of options; - is stdin.")
]
WorkflowIdOption = Annotated[
    str | None, typer.Option(description="Workflow ID. Default: COMMAND-NAME, such as provision-blue.")
]


class Provider(StrEnum):
    """The platform that runs a deployment."""

    DOCKER = "docker"
    ECS = "ecs"


@dataclass(frozen=True, slots=True)
class WorkflowOptions:
    """How to start a workflow.

    Attributes:
        workflow_id: The workflow ID.
        task_queue: The task queue to run on.
        summary: A line of Markdown for the Web UI.
        details: The workflow's input as Markdown, for the Web UI.
        again: Whether to start even if the workflow ID has a committed saga.
        rpc_timeout: How long to wait for the server to accept the workflow.
    """

    workflow_id: str
    task_queue: str
    summary: str
    details: str
    again: bool
    rpc_timeout: timedelta = RPC_TIMEOUT


def parse_provision_flags(
    context: typer.Context,
    *,
    name: Annotated[
        str | None, typer.Option(description="Environment name. Other defaults derive from it.")
    ] = None,
    file: InputFileOption = None,
    remote: Annotated[str, typer.Option(description="Git remote, as configured on the worker.")] = "app",
    branch: Annotated[str | None, typer.Option(description="Branch to create.")] = None,
    from_ref: Annotated[str, typer.Option("--from", description="Git ref to branch from.")] = "main",
    bucket: Annotated[str | None, typer.Option(description="Bucket to create.")] = None,
    database: Annotated[str, typer.Option(description="Database, as configured on the worker.")] = "app",
    up: Annotated[str | None, typer.Option(description="SQL that applies the migration.")] = None,
    down: Annotated[str | None, typer.Option(description="SQL that reverts the migration.")] = None,
    on: Annotated[Provider | None, typer.Option(description="Platform to deploy on.")] = None,
    image: Annotated[str, typer.Option(description="Container image to deploy.")] = "rescind-demo:1",
    network: Annotated[str, typer.Option(description="Docker network to attach to.")] = "bridge",
    cluster: Annotated[str, typer.Option(description="ECS cluster to deploy to.")] = "default",
    webhook: Annotated[str, typer.Option(description="Chat webhook, as configured on the worker.")] = "ops",
    text: Annotated[str | None, typer.Option(description="Chat message to send.")] = None,
    pre_approve: Annotated[
        list[str] | None,
        typer.Option(description=f"Irreversible tool that may run without approval: {IRREVERSIBLE_TOOL}."),
    ] = None,
    workflow_id: WorkflowIdOption = None,
    task_queue: TaskQueueOption = "rescind",
    again: Again = False,
) -> tuple[EnvironmentInput, WorkflowOptions]:
    """Return the input and options of `ProvisionEnvironment`."""
    from workflows.models import Environment  # noqa: PLC0415  (slow import)

    if file is not None:
        refuse_beside_file(context, "workflow_id", "task_queue", "again", "pre_approve", "on")
        environment = read_input(file, Environment)
        if on and (on is Provider.DOCKER) == (environment.container is None):
            raise typer.BadParameter(f"{file} does not deploy on {on.value}; remove --on")
        if pre_approve:
            approved: list[JsonValue] = [*environment.pre_approved, *pre_approve]
            data = environment.model_dump(mode="json") | {"pre_approved": approved}
            environment = _validate_flags(data, Environment, {"pre_approved": "--pre-approve"})
    elif name is not None:
        fields: dict[str, JsonValue] = {
            "branch": {"remote": remote, "branch": branch or f"env/{name}", "from_ref": from_ref},
            "bucket": {"bucket": bucket or f"env-{name.lower()}"},
            "migrate": _build_migration(name, database, up, down),
            "notification": {"webhook": webhook, "text": text or f"The environment {name} is ready."},
            "pre_approved": list[JsonValue](pre_approve or ()),
        }
        fields |= _build_deployment(on, name, image, network, cluster)
        environment = _validate_flags(fields, Environment, _get_provision_flags(context))
    else:
        raise typer.BadParameter("pass --name or --file")
    suffix = name or (short_name(file) if file else "")
    summary = f"Provision {environment.branch.branch}: branch, bucket, schema, deployment and notification"
    return _add_options(environment, summary, workflow_id or f"provision-{suffix}", task_queue, again=again)


def parse_order_flags(
    context: typer.Context,
    *,
    order: Annotated[str | None, typer.Option(description="Order ID in the CRM.")] = None,
    customer: Annotated[str | None, typer.Option(description="Stripe customer ID.")] = None,
    email: Annotated[str | None, typer.Option(description="Recipient of the confirmation.")] = None,
    amount: Annotated[
        str | None, typer.Option(description="Amount in minor units (4200) or with a currency ('42.00 EUR').")
    ] = None,
    currency: Annotated[str | None, typer.Option(description="Stripe currency code. Default: eur.")] = None,
    description: Annotated[str, typer.Option(description="Description of the purchase.")] = "Your order",
    file: InputFileOption = None,
    workflow_id: WorkflowIdOption = None,
    task_queue: TaskQueueOption = "rescind",
    again: Again = False,
) -> tuple[OrderInput, WorkflowOptions]:
    """Return the input and options of `FulfilOrder`."""
    from workflows.models import CustomerOrder  # noqa: PLC0415  (slow import)

    if file:
        refuse_beside_file(context, "workflow_id", "task_queue", "again")
        params = read_input(file, CustomerOrder)
    else:
        options = {
            "order": order,
            "customer": customer,
            "email": email,
            "amount": amount,
            "currency": currency,
        }
        data = _drop_unset(options) | {"description": description}
        params = _validate_flags(data, CustomerOrder, _ORDER_FLAGS)
    summary = f"Fulfil {params.order}: CRM status, invoice and email"
    return _add_options(params, summary, workflow_id or f"order-{params.order}", task_queue, again=again)


def parse_trip_flags(
    context: typer.Context,
    *,
    trip: Annotated[str | None, typer.Option(description="Your reference for the trip.")] = None,
    email: Annotated[str | None, typer.Option(description="Recipient of the confirmation.")] = None,
    traveller: Annotated[str | None, typer.Option(description="Name of the traveller.")] = None,
    flight: Annotated[str | None, typer.Option(description="Flight number, such as LH123.")] = None,
    day: Annotated[
        str | None, typer.Option(description="Flight and check-in date, such as 2099-01-10.")
    ] = None,
    hotel: Annotated[list[str] | None, typer.Option(description="Hotel to book. Repeatable.")] = None,
    blind_hotel: Annotated[
        list[str] | None,
        typer.Option(description="Hotel to book at the supplier without a lookup API. Repeatable."),
    ] = None,
    nights: Annotated[int, typer.Option(description="Nights in each hotel.")] = 1,
    file: InputFileOption = None,
    workflow_id: WorkflowIdOption = None,
    task_queue: TaskQueueOption = "rescind",
    again: Again = False,
) -> tuple[TripInput, WorkflowOptions]:
    """Return the input and options of `BookTrip`."""
    from workflows.models import Trip  # noqa: PLC0415  (slow import)

    if file:
        refuse_beside_file(context, "workflow_id", "task_queue", "again")
    stay = _drop_unset({"guest": traveller, "arrival": day, "nights": nights})
    data: dict[str, JsonValue] = {
        **_drop_unset({"trip": trip, "email": email}),
        "flight": _drop_unset({"flight": flight, "day": day, "passenger": traveller}),
        "hotels": [stay | {"hotel": name} for name in hotel or ()],
        "blind_hotels": [stay | {"hotel": name} for name in blind_hotel or ()],
    }
    if not (hotel or blind_hotel):
        data["hotels"] = [stay]  # so that validation reports --hotel as missing
    params = read_input(file, Trip) if file else _validate_flags(data, Trip, _TRIP_FLAGS)
    summary = f"Book {params.trip}: flight, hotels and email"
    return _add_options(params, summary, workflow_id or f"trip-{params.trip}", task_queue, again=again)


def _validate_flags[InputT: BaseModel](
    data: JsonValue, model: type[InputT], flags: Mapping[str, str]
) -> InputT:
    """Validate the input that flags describe. `flags` has the flag of each field's path, without list indexes."""

    def name_flag(match: re.Match[str]) -> str:
        path = re.sub(r"\.\d+", "", match[2])
        return match[1] + flags.get(path, match[2])

    try:
        return validate_workflow_input(data, model, source="The command line")
    except Stopped as stopped:
        lines = _FIELD_IN_ERROR.sub(name_flag, str(stopped)).splitlines()
        raise Stopped(
            "\n".join(dict.fromkeys(lines)), stopped.code
        ) from None  # a flag may fill several fields


def _get_provision_flags(context: typer.Context) -> dict[str, str]:
    """Return the flag of each field of `Environment`."""

    def flag_or_name(option: str) -> str:
        return f"--{option}" if context.params.get(option) else "--name"

    return {
        "branch.remote": "--remote",
        "branch.branch": flag_or_name("branch"),
        "branch.from_ref": "--from",
        "bucket.bucket": flag_or_name("bucket"),
        "migrate.database": "--database",
        "migrate.name": "--name",
        "migrate.up": flag_or_name("up"),
        "migrate.down": flag_or_name("down"),
        "container.service": "--name",
        "container.image": "--image",
        "container.network": "--network",
        "service.service": "--name",
        "service.image": "--image",
        "service.cluster": "--cluster",
        "notification.webhook": "--webhook",
        "notification.text": flag_or_name("text"),
        "pre_approved": "--pre-approve",
    }


def _drop_unset(options: Mapping[str, JsonValue]) -> dict[str, JsonValue]:
    """Drop unset options, so that validation reports them as missing."""
    return {name: value for name, value in options.items() if value is not None}


def _build_migration(name: str, database: str, up: str | None, down: str | None) -> JsonValue:
    """Build the migration request. By default it creates a settings table."""
    table = f'"{name}_settings"'
    return {
        "database": database,
        "name": f"settings of {name}",
        "up": up or f"CREATE TABLE {table} (name text PRIMARY KEY, value text)",
        "down": down or f"DROP TABLE {table}",
        "restores": "equivalent" if up else "exact",
    }


def _build_deployment(
    on: Provider | None, name: str, image: str, network: str, cluster: str
) -> dict[str, JsonValue]:
    """Build the deployment request for `on`, or else for the local services' platform, or else for ECS."""
    services = find_local_services()
    provider = on or (Provider(services.containers.name) if services else Provider.ECS)
    if provider is Provider.DOCKER:
        return {"container": {"service": name.lower(), "image": image, "network": network}}
    return {"service": {"service": name, "image": image, "cluster": cluster}}


def _add_options[InputT: BaseModel](
    params: InputT, summary: str, workflow_id: str, task_queue: str, *, again: bool
) -> tuple[InputT, WorkflowOptions]:
    details = _format_input_markdown(params)
    return params, WorkflowOptions(workflow_id, task_queue, format_static_summary(summary), details, again)


def _format_input_markdown(params: BaseModel) -> str:
    """Format the workflow input as a Markdown table for the Web UI."""
    steps = params.model_dump(mode="json", exclude_none=True, exclude={"pre_approved", "version"})
    rows = [
        table_row((str(number), name, _format_input_value(step)))
        for number, (name, step) in enumerate(steps.items(), 1)
    ]
    return "\n".join(["Workflow input:", "", "| | field | value |", "|---|---|---|", *rows])


def _format_input_value(value: JsonValue) -> str:
    if isinstance(value, dict):
        value = ", ".join(f"{field}={item}" for field, item in value.items())
    return str(value)
