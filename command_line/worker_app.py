"""Builds the worker's command line: its flags, the local services, start-up checks and graceful shutdown."""

import asyncio
import gc
import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console
from rich.text import Text
from temporalio.runtime import PrometheusConfig, Runtime, TelemetryConfig
from temporalio.worker import Worker

from activities.settings import (
    METRICS_VARIABLE,
    QUICK_STEPS_VARIABLE,
    SWEEP_EVERY_VARIABLE,
    ignore_personal_accounts,
)
from command_line._old_names import add_worker_names
from command_line.connection import DEFAULT_DIRECTORY, format_address
from embedded import AlreadyRunningError, Description, Stack, StandInError, running
from embedded._ignored_settings import list_ignored_settings_notes
from embedded.found import use, use_running
from rescind.cli import ExitCode, Stopped, connect, profile
from rescind.cli._run_worker import configure_logging, run_until_signal
from rescind.identity import OperatorPolicy, PolicyError
from rescind.ledger import install
from rescind.recovery import Sweeping
from rescind_dev.postgres import LEDGER_LOGIN

_PROVIDER_VARIABLES = (
    *("RESCIND_GIT_REMOTES", "RESCIND_DATABASES", "RESCIND_CHAT_WEBHOOKS", "RESCIND_CRM_URL"),
    *(
        "RESCIND_STRIPE_API_KEY",
        "RESCIND_SMTP",
        "RESCIND_FLIGHTS_URL",
        "RESCIND_HOTELS_URL",
        "RESCIND_PAYMENTS_URL",
    ),
)


@dataclass(frozen=True, slots=True)
class WorkerOptions:
    """The worker's settings, from its flags and the environment.

    Attributes:
        task_queue: The task queue to poll.
        ledger_dsn: The DSN of the ledger's worker role.
        sweeping: The sweeper's schedule, or None to leave it to other workers.
        quick_steps: Whether quick tools run as local activities.
        services: The local services, if the worker uses them.
    """

    task_queue: str
    ledger_dsn: str
    sweeping: Sweeping | None
    quick_steps: bool
    services: Description | None


WorkerMain = Callable[[WorkerOptions], Awaitable[ExitCode]]


def add_worker_command(app: typer.Typer, main: WorkerMain) -> Callable[..., None]:
    """Add the command that prepares the environment, calls `main` and exits with its result. Return the command."""

    @app.command()
    def run_worker(
        *,
        embedded: Annotated[
            bool,
            typer.Option("--embedded", help="Start local servers and fake services, and use only those."),
        ] = False,
        task_queue: Annotated[str, typer.Option(help="The task queue to poll.")] = "rescind",
        directory: Annotated[
            Path, typer.Option(envvar="RESCIND_DIRECTORY", help="Data directory of the local services.")
        ] = DEFAULT_DIRECTORY,
        quick_steps: Annotated[
            bool,
            typer.Option(
                "--quick-steps",
                envvar=QUICK_STEPS_VARIABLE,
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
                envvar=METRICS_VARIABLE, metavar="IP:PORT", help="Serve Prometheus metrics on this address."
            ),
        ] = None,
    ) -> None:
        """Run the worker until SIGTERM (exit code 0) or Ctrl-C (130). Running steps finish first.

        Without --embedded, it connects to the server from the environment or Temporal profile, or else to the local
        services running in --directory, or else to localhost:7233.
        """
        _validate_operator_policy()
        sweeping = _read_sweep_config()
        if metrics:
            _serve_metrics(metrics)
        with ExitStack() as stack:
            services = _use_local_services(stack, directory, ui_port, start=embedded)
            ignore_personal_accounts()
            options = WorkerOptions(task_queue, _read_ledger_dsn(), sweeping, quick_steps, services)
            configure_logging()
            code = asyncio.run(_check_server_and_run(main, options))
        raise typer.Exit(code)

    add_worker_names(main, run_worker)
    return run_worker


async def run_until_stopped(worker: Worker, options: WorkerOptions) -> ExitCode:
    """Like `worker.run()`, but report when the worker polls, and let running steps finish on SIGTERM or Ctrl-C."""
    console, address = Console(), format_address(options.services)

    def ready() -> None:
        console.print(Text(f"Temporal: {address}"), soft_wrap=True)
        if options.services:
            console.print(Text(f"Web UI:   {options.services.web_ui}"), soft_wrap=True)
        # The demo and the tests wait for "polls the task queue".
        polling = f"Worker:   process {os.getpid()} polls the task queue {worker.task_queue!r}"
        console.print(Text(polling), soft_wrap=True)

    return await run_until_signal(worker, address=address, console=console, ready=ready)


async def _check_server_and_run(main: WorkerMain, options: WorkerOptions) -> ExitCode:
    await connect()  # reports an unreachable server or a missing namespace within seconds, with the remedy
    return await main(options)


def _validate_operator_policy() -> None:
    """Report an invalid policy as bad input before any server starts. The plugin loads the policy itself."""
    try:
        OperatorPolicy.load()
    except PolicyError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None


def _read_sweep_config() -> Sweeping | None:
    """Read the sweep interval from RESCIND_SWEEP_EVERY (default 60 seconds). 0 leaves sweeping to other workers."""
    seconds = os.environ.get(SWEEP_EVERY_VARIABLE) or "60"
    try:
        return Sweeping(every=timedelta(seconds=float(seconds))) if float(seconds) else None
    except ValueError:
        raise Stopped(
            f"Cannot start the worker: {SWEEP_EVERY_VARIABLE} is {seconds!r}. Set it to a number of seconds (at least "
            "1), or to 0 to schedule no sweeper.",
            ExitCode.BAD_INPUT,
        ) from None


def _read_ledger_dsn() -> str:
    if dsn := os.environ.get("RESCIND_LEDGER_DSN"):
        return dsn
    raise Stopped(
        "Cannot start the worker: RESCIND_LEDGER_DSN is not set. Set it to the DSN of the ledger's worker role, "
        "or run `python worker.py --embedded` to use a local ledger.",
        ExitCode.UNREACHABLE,
    )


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


def _use_local_services(
    stack: ExitStack, directory: Path, ui_port: int | None, *, start: bool
) -> Description | None:
    """Point this process at the local services. Without `start`, only if they run and no server is configured."""
    shell, client_notes = dict(os.environ), _list_early_client_notes()
    try:
        if start:
            services: Description | None = _start_local_services(stack, directory, ui_port)
        else:
            services = use_running(directory, named=profile().address)
    except StandInError as error:
        raise Stopped(str(error), ExitCode.UNREACHABLE) from None
    if services:
        notes = [*services.notes, *list_ignored_settings_notes(shell, os.environ), *client_notes]
    else:
        notes = _list_provider_notes()
    for note in notes:
        Console().print(Text(note), soft_wrap=True)
    return services


def _list_early_client_notes() -> list[str]:
    """Warn if a boto3 client already exists. boto3 keeps no list of its sessions, so this searches the heap."""
    module = sys.modules.get("botocore.client")
    if not module or not any(issubclass(type(each), module.BaseClient) for each in gc.get_objects()):
        return []
    note = (
        "WARNING: a module created a boto3 client when it was imported, before the local services were set up. "
        "That client still uses your own AWS settings. Create it inside a function, or use `make up`."
    )
    return [note]


def _list_provider_notes() -> list[str]:
    configured = {name.upper() for name, value in os.environ.items() if value}
    missing = ", ".join(name for name in _PROVIDER_VARIABLES if name not in configured)
    note = (
        f"These settings are missing, so the example's steps that need them will fail: {missing}. To use the fake "
        "services with your own Temporal server, follow docs/own-systems.md."
    )
    notes = [note] if missing and "RESCIND_LEDGER_DSN" in configured else []  # without it, no worker starts
    channels = sorted(configured & {"RESCIND_OPERATIONS_WEBHOOK", "RESCIND_OPERATIONS_ADDRESS"})
    if channels and "RESCIND_ALERT_URLS" in configured:
        notes.append(f"RESCIND_ALERT_URLS is ignored. To send alerts there, unset {' and '.join(channels)}.")
    return notes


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
