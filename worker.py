"""Worker of the example application. With `--embedded` it also starts the local servers and fake services."""

import asyncio
import os
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console
from rich.text import Text
from temporalio.runtime import PrometheusConfig, Runtime, TelemetryConfig

from activities.catalogue import CATALOGUE
from activities.operations import NOTICES, alerts
from activities.settings import ignore_personal_accounts
from embedded import AlreadyRunningError, Description, Stack, StandInError, running
from embedded.found import use, use_running
from rescind import RescindPlugin
from rescind.agents import RunAgent
from rescind.cli import ExitCode, Server, Stopped, connect, format_server_address, profile, run, serve
from rescind.ledger import install
from rescind.plans import ExecutePlan
from rescind.recovery import Sweeping
from workflows.book_trip import BookTrip
from workflows.fulfil_order import FulfilOrder
from workflows.provision_environment import ProvisionEnvironment

WORKFLOWS = (ProvisionEnvironment, FulfilOrder, BookTrip, ExecutePlan, RunAgent)
LEDGER_LOGIN = "rescind_ledger_worker"
app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)


@app.command()
def run_worker(
    *,
    embedded: Annotated[
        bool, typer.Option("--embedded", help="Start local servers and fake services, and use only those.")
    ] = False,
    task_queue: Annotated[str, typer.Option(help="The task queue to poll.")] = "rescind",
    directory: Annotated[
        Path, typer.Option(envvar="RESCIND_DIRECTORY", help="Data directory of the local services.")
    ] = Path(".rescind"),
    quick_steps: Annotated[
        bool,
        typer.Option(
            "--quick-steps",
            envvar="RESCIND_QUICK_STEPS",
            help="Run quick tools as local activities. Enable only once all workers run this version.",
        ),
    ] = False,
    ui_port: Annotated[
        int | None,
        typer.Option(help="Web UI port with --embedded; 0 picks a free port. Default: 8233 if free."),
    ] = None,
    metrics: Annotated[
        str | None,
        typer.Option(
            envvar="RESCIND_METRICS", metavar="IP:PORT", help="Serve Prometheus metrics on this address."
        ),
    ] = None,
) -> None:
    """Run the worker until SIGTERM (exit code 0) or Ctrl-C (130). Running steps finish first.

    Without --embedded, it connects to the server from the environment or Temporal profile, or else to the local
    services running in --directory, or else to localhost:7233.
    """
    console = Console()
    if metrics:
        _serve_metrics(metrics)
    with ExitStack() as stack:
        try:
            services = (
                _start_local_services(stack, directory, ui_port)
                if embedded
                else _find_local_services(directory)
            )
        except StandInError as error:
            raise Stopped(str(error), ExitCode.UNREACHABLE) from None
        for note in services.notes if services else ():
            console.print(Text(note), soft_wrap=True)
        ignore_personal_accounts()
        code = asyncio.run(_connect_and_serve(console, task_queue, services, quick_steps=quick_steps))
    raise typer.Exit(code)


def _serve_metrics(address: str) -> None:
    """Configure Temporal's default runtime, which must happen before any client connects."""
    try:
        Runtime.set_default(
            Runtime(telemetry=TelemetryConfig(metrics=PrometheusConfig(bind_address=address)))
        )
    except (ValueError, RuntimeError) as error:
        raise Stopped(
            f"Cannot serve metrics on {address!r}: {error}. The worker was not started. Give --metrics an IP address "
            "and a free port, such as 127.0.0.1:9464.",
            ExitCode.BAD_INPUT,
        ) from None


def _find_local_services(directory: Path) -> Description | None:
    return use_running(directory, named=profile().address)


def _start_local_services(stack: ExitStack, directory: Path, ui_port: int | None) -> Description:
    """Start the local services for the lifetime of this process, or reuse running ones."""
    try:
        services = stack.enter_context(Stack(directory, ui_port=ui_port)).description
    except AlreadyRunningError:
        existing = running(directory)
        if existing is None:
            raise
        services = existing
    use(services)
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    return services


def _read_sweep_config() -> Sweeping | None:
    """Read the sweep interval from RESCIND_SWEEP_EVERY (default 60 seconds). 0 leaves sweeping to other workers."""
    seconds = os.environ.get("RESCIND_SWEEP_EVERY") or "60"
    try:
        return Sweeping(every=timedelta(seconds=float(seconds))) if float(seconds) else None
    except ValueError:
        raise Stopped(
            f"Cannot start the worker: RESCIND_SWEEP_EVERY is {seconds!r}. Set it to a number of seconds (at least "
            "1), or to 0 to schedule no sweeper.",
            ExitCode.BAD_INPUT,
        ) from None


async def _connect_and_serve(
    console: Console, task_queue: str, services: Description | None, *, quick_steps: bool
) -> ExitCode:
    dsn = os.environ.get("RESCIND_LEDGER_DSN")
    if not dsn:
        raise Stopped(
            "Cannot start the worker: RESCIND_LEDGER_DSN is not set. Set it to the DSN of the ledger's worker role, "
            "or run `python worker.py --embedded` to use a local ledger.",
            ExitCode.UNREACHABLE,
        )
    plugin = RescindPlugin(
        CATALOGUE,
        ledger=dsn,
        sweeping=_read_sweep_config(),
        alerts=alerts(),
        quick_steps=quick_steps,
        strict_sandbox=True,
    )
    client = await connect(plugins=[plugin])
    address = format_server_address(profile()) + (
        f", local services in {services.directory}" if services else ""
    )

    def ready() -> None:
        console.print(Text(f"Temporal: {address}"), soft_wrap=True)
        if services:
            console.print(Text(f"Web UI:   {services.web_ui}"), soft_wrap=True)
        # The demo and the tests wait for "polls the task queue".
        console.print(
            Text(f"Worker:   process {os.getpid()} polls the task queue {task_queue!r}"), soft_wrap=True
        )

    server = Server(client, address)
    return await serve(
        server, WORKFLOWS, activities=NOTICES, task_queue=task_queue, console=console, ready=ready
    )


if __name__ == "__main__":
    run(app)
