"""The worker's flags and start-up checks. They are used before the steps are imported, so this imports no step."""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import Annotated

import typer
from temporalio.runtime import PrometheusConfig, Runtime, TelemetryConfig

from command_line.connection import DEFAULT_DIRECTORY
from rescind.cli import ExitCode, Stopped
from rescind.identity import OperatorPolicy, PolicyError
from rescind.recovery import Sweeping


@dataclass(frozen=True, slots=True)
class WorkerFlags:
    """The values of the flags that `add_command` declares."""

    embedded: bool
    task_queue: str
    directory: Path
    quick_steps: bool
    ui_port: int | None
    metrics: str | None


def add_command(app: typer.Typer, action: Callable[[WorkerFlags], None]) -> Callable[..., None]:
    """Add the command that passes the worker's flags to `action`, and return it."""

    @app.command()
    def run_worker(
        *,
        embedded: Annotated[
            bool,
            typer.Option(
                "--embedded", description="Start local servers and fake services, and use only those."
            ),
        ] = False,
        task_queue: Annotated[str, typer.Option(description="The task queue to poll.")] = "rescind",
        directory: Annotated[
            Path,
            typer.Option(envvar="RESCIND_DIRECTORY", description="Data directory of the local services."),
        ] = DEFAULT_DIRECTORY,
        quick_steps: Annotated[
            bool,
            typer.Option(
                "--quick-steps",
                envvar="RESCIND_QUICK_STEPS",
                description="Run quick tools as local activities. Enable only once all workers run this version.",
            ),
        ] = False,
        ui_port: Annotated[
            int | None,
            typer.Option(
                description="Web UI port with --embedded; 0 picks a free port. Default: 8233 if free."
            ),
        ] = None,
        metrics: Annotated[
            str | None,
            typer.Option(
                envvar="RESCIND_METRICS",
                metavar="IP:PORT",
                description="Serve Prometheus metrics on this address.",
            ),
        ] = None,
    ) -> None:
        """Run the worker until SIGTERM (exit code 0) or Ctrl-C (130). Running steps finish first.

        Without --embedded, it connects to the server from the environment or Temporal profile, or else to the local
        services running in --directory, or else to localhost:7233.
        """
        action(WorkerFlags(embedded, task_queue, directory, quick_steps, ui_port, metrics))

    return run_worker


def parse_flags() -> WorkerFlags | None:
    """Return this process's flags, or None for `--help` or a mistake, which the real command then answers."""
    parsed: list[WorkerFlags] = []
    app = typer.Typer(add_completion=False)
    add_command(app, parsed.append)
    with suppress(Exception):  # the class of a usage error depends on the version of Typer
        typer.main.get_command(app).main(standalone_mode=False, help_option_names=[])
    return parsed[0] if parsed else None


def check_settings(flags: WorkerFlags) -> None:
    """Raise `Stopped` for an invalid setting. Also serve the metrics, since only that shows that their port is free."""
    _validate_operator_policy()
    read_sweep_config()
    if flags.metrics:
        _serve_metrics(flags.metrics)


def _validate_operator_policy() -> None:
    """Report an invalid policy as bad input before any server starts. The plugin loads the policy itself."""
    try:
        OperatorPolicy.load()
    except PolicyError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None


def read_sweep_config() -> Sweeping | None:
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


@cache  # the settings are checked before and after the steps are imported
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
