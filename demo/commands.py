"""The commands behind `make demo` and `make up`."""

import asyncio
import os
import shlex
import signal
import time
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from types import FrameType
from typing import Annotated

import typer
from rich.console import Console
from rich.rule import Rule
from rich.table import Table
from rich.text import Text

from demo._environment_plan import GOAL, IMAGE, build_plan
from demo._faults import FAULT_NAMES_HELP, format_scheduled_fault, require_known_names
from demo._forked_starter import preload_starter
from embedded import AlreadyRunningError, Description, Stack, StandInError, adopt, environment, running
from embedded._fakes import BROKEN_IMAGE, find_fakes
from embedded._ignored_settings import list_ignored_settings_notes
from embedded.found import use_running
from rescind.cli import ExitCode, Stopped
from rescind.cli._console import DEFAULT_PORT as CONSOLE_PORT
from rescind.ledger import install
from rescind_dev import ports
from rescind_dev.processes import Leashed

LEDGER_LOGIN = "rescind_ledger_worker"
MIN_UPTIME_SECONDS = 5.0  # a worker that keeps exiting sooner than this is in a crash loop
MAX_CONSECUTIVE_CRASHES = 3
COMPARISON_TITLE = "Comparison: a hand-written saga and the same saga with Rescind"
_MAX_PLAN_REQUESTS = 10  # the planner asks again if a name makes the plan invalid, and then reports why
app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)
DirectoryOption = Annotated[
    Path, typer.Option(envvar="RESCIND_DIRECTORY", description="Data directory of the local services.")
]
DEFAULT_DIRECTORY = Path(".rescind")


@app.callback(invoke_without_command=True)
def demo(
    context: typer.Context,
    *,
    directory: DirectoryOption = DEFAULT_DIRECTORY,
    runs: Annotated[int | None, typer.Option(ge=1, description="Run only the first N scenarios.")] = None,
    every: Annotated[bool, typer.Option("--every", description="Run all other scenarios too.")] = False,
) -> None:
    """Run the example sagas with injected failures, then compare Rescind with a hand-written saga."""
    if context.invoked_subcommand is not None:
        return
    with _exit_on_service_error():
        code = _run_demo(Console(highlight=False), directory, runs, every=every)
    raise typer.Exit(code)


@app.command()
def up(
    *,
    directory: DirectoryOption = DEFAULT_DIRECTORY,
    ui_port: Annotated[
        int | None,
        typer.Option(
            description="Web UI port; 0 picks free ports for it and the console. Default: 8233 if free."
        ),
    ] = None,
) -> None:
    """Run the local services, a worker and the console on the demo's data until Ctrl-C."""
    signal.signal(signal.SIGTERM, _raise_keyboard_interrupt)
    console = Console()
    with _exit_on_service_error():
        try:
            _supervise_services(console, directory, ui_port)
        except KeyboardInterrupt:
            console.print("Stopped all services. The data is kept.")


@app.command()
def order(name: str, *, directory: DirectoryOption = DEFAULT_DIRECTORY) -> None:
    """Create an order in the fake services and print the command that fulfils it."""
    from demo.business_scenarios import create_order  # noqa: PLC0415  (slow import)

    with _exit_on_service_error():
        needed = ("RESCIND_CRM_URL", "RESCIND_STRIPE_API_BASE", "RESCIND_STRIPE_API_KEY")
        options = create_order(find_fakes(directory, *needed), name)
    typer.echo(f"The order {name} is on hold. To fulfil it:\n\npython starter.py order {shlex.join(options)}")


@app.command("fault", epilog=FAULT_NAMES_HELP)
def schedule_fault(
    operation: str,
    fault: str,
    *,
    calls: Annotated[int, typer.Option(ge=1, description="How many calls get the fault.")] = 1,
    directory: DirectoryOption = DEFAULT_DIRECTORY,
) -> None:
    """Make the next calls to a fake provider fail, for example `fault hotels.book drop_after`."""
    from demo.business_scenarios import inject_fault  # noqa: PLC0415  (slow import)

    with _exit_on_service_error():
        require_known_names(operation, fault)
        settings = find_fakes(directory, "RESCIND_SANDBOX_ADMIN_URL")
        inject_fault(settings, {"operation": operation, "fault": fault, "calls": calls})
    typer.echo(format_scheduled_fault(operation, fault, calls))


@app.command("agent")
def _run_agent(
    name: Annotated[str, typer.Argument(description="Environment name. The workflow ID is agent-NAME.")],
    *,
    image: Annotated[
        str, typer.Option(description=f"Image to deploy. {BROKEN_IMAGE} fails to start.")
    ] = IMAGE,
    directory: DirectoryOption = DEFAULT_DIRECTORY,
) -> None:
    """Run `starter.py agent` with a scripted model, which plans the five steps of an environment."""
    from command_line.starter_app import create_app  # noqa: PLC0415  (slow import)
    from embedded.scripted_model import scripted_model  # noqa: PLC0415

    with _exit_on_service_error():
        settings = find_fakes(directory, "RESCIND_S3_ENDPOINT", "RESCIND_ECS_ENDPOINT")
    if services := running(directory):
        settings["RESCIND_WEB_UI_URL"] = services.web_ui
    with scripted_model() as model:
        model.answers = [build_plan(name, image)] * _MAX_PLAN_REQUESTS
        adopt(settings | model.environment())
        typer.main.get_command(create_app())(["agent", GOAL, "--yes", "--workflow-id", f"agent-{name}"])


@app.command("graph")
def _run_graph(
    name: Annotated[
        str | None, typer.Argument(description="Environment name. Omit it to run only the worker.")
    ] = None,
    *,
    directory: DirectoryOption = DEFAULT_DIRECTORY,
) -> None:
    """Provision an environment with a LangGraph agent, whose model is scripted."""
    if not (find_spec("langgraph") and find_spec("temporalio.langgraph")):
        raise Stopped("LangGraph is not installed. Nothing was started. Run `make venv`.", ExitCode.BAD_INPUT)
    with _exit_on_service_error():
        if not (services := use_running(directory, named=None)):
            raise StandInError(
                f"No local services are running in {directory}. Nothing was started. Run `make up`."
            )
    from demo._graph_worker import run_graph_worker  # noqa: PLC0415  (optional extra)

    raise typer.Exit(asyncio.run(run_graph_worker(services, name)))


def _raise_keyboard_interrupt(_number: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt


@contextmanager
def _exit_on_service_error() -> Generator[None]:
    try:
        yield
    except StandInError as error:
        raise Stopped(str(error), ExitCode.UNREACHABLE) from None


def _run_demo(console: Console, directory: Path, runs: int | None, *, every: bool) -> int:
    started_at = time.monotonic()
    console.print("Starting Temporal, PostgreSQL and fake services (S3, Stripe, email, ...).")
    with _start_or_reuse_services(directory) as stack, ExitStack() as cleanup:
        cleanup.enter_context(preload_starter())
        # Provider clients are slow to import, and `up` needs none of them.
        from demo.processes import start_worker, stop_process  # noqa: PLC0415
        from demo.runner import run_scenarios  # noqa: PLC0415
        from demo.scenario import DemoContext  # noqa: PLC0415
        from demo.scenarios import build_scenarios, with_revoked_webhook  # noqa: PLC0415
        from embedded.scripted_model import scripted_model  # noqa: PLC0415

        model = cleanup.enter_context(scripted_model())
        context = DemoContext(stack, environment(stack) | model.environment(), model)
        install(context.environment["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
        console.print(Text(f"Temporal Web UI: {stack.web_ui}"))
        _print_notes(console, stack, environment(stack))
        console.print("Each rollback is verified against a snapshot taken before the saga started.")
        worker = start_worker(stack, with_revoked_webhook(context.environment))
        try:
            failed = run_scenarios(
                context, build_scenarios(stack.containers.name, every=every)[:runs], console
            )
        finally:
            stop_process(worker)
        if not _run_comparison(console, context.environment, stack.directory):
            failed.append(COMPARISON_TITLE)
    _print_verdict(console, failed, seconds=time.monotonic() - started_at)
    return ExitCode.NOT_CLEAN if failed else ExitCode.DONE


def _run_comparison(console: Console, environment: Mapping[str, str], directory: Path) -> bool:
    """Print the comparison and return whether the Rescind saga passed every fault test."""
    from demo.orders.compare import check_both_sagas, render_comparison  # noqa: PLC0415

    console.print()
    console.print(Rule(Text(COMPARISON_TITLE, "bold"), align="left"))
    console.print(
        "Reserve a chair, charge a card, ship. Both use the same activities and lookups:\n"
        "  demo/orders/by_hand.py   plain Temporal with a stack of compensations\n"
        "  demo/orders/workflow.py  a Saga block around the same calls\n"
        "Injecting 4 kinds of fault at each of the 3 steps. A test passes if the order\n"
        "either completes or is fully rolled back.\n"
    )
    checks = check_both_sagas(environment, directory)
    console.print(render_comparison(checks))
    console.print("Test your own saga, with or without Rescind: rescind.testing.check_saga")
    return not checks["with Rescind"].wrong


@contextmanager
def _start_or_reuse_services(directory: Path) -> Generator[Description]:
    """Reuse the services that are running in `directory`, or start them on free ports."""
    try:
        with Stack(directory, ui_port=0) as started:
            yield started.description
    except AlreadyRunningError:
        services = running(directory)
        if services is None:
            raise
        yield services


def _print_notes(console: Console, stack: Description, settings: Mapping[str, str]) -> None:
    for note in (*stack.notes, *list_ignored_settings_notes(os.environ, settings)):
        console.print(Text(note), soft_wrap=True)


def _render_services(stack: Description, worker: Leashed, web_console: Leashed) -> Table:
    table = Table(title=f"Running services (data in {stack.directory})", title_justify="left")
    for heading in ("service", "location", "PID"):
        table.add_column(heading, overflow="fold")
    for name, service in stack.services.items():
        table.add_row(name, service.address, str(service.process.pid))
    table.add_row("git", str(stack.directory / "git" / "app.git"), "")
    table.add_row("containers", f"{stack.containers.name}: {stack.containers.why}", "")
    table.add_row("worker", f"log: {worker.service.log}", str(worker.service.process.pid))
    table.add_row("Temporal Web UI", stack.web_ui, "", style="bold")
    service = web_console.service
    table.add_row("Rescind console", f"http://{service.address}", str(service.process.pid), style="bold")
    return table


def _print_verdict(console: Console, failed: list[str], *, seconds: float) -> None:
    if failed:
        console.print(Text("\n  ".join(["\nUNEXPECTED RESULTS in:", *failed]), "bold red"))
    else:
        console.print(Text(f"\nAll scenarios ended as expected ({seconds:.0f} s).", "green"))
    console.print("To browse these sagas in the console or the Temporal Web UI and start your own:")
    console.print("    make up")


def _supervise_services(console: Console, directory: Path, ui_port: int | None) -> None:
    from demo.processes import start_console, start_worker, stop_process  # noqa: PLC0415

    with Stack(directory, ui_port=ui_port) as started, ExitStack() as cleanup:
        stack = started.description
        port = CONSOLE_PORT if ui_port != 0 and ports.is_free(CONSOLE_PORT) else ports.any_free()
        console_url = f"http://{ports.LOOPBACK}:{port}"
        settings = environment(stack) | {
            "RESCIND_CONSOLE_URL": console_url,
            "RESCIND_APPROVERS_WEBHOOK": "ops",
        }
        install(settings["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
        web_console = start_console(stack, settings, port)
        cleanup.callback(stop_process, web_console)
        worker = start_worker(stack, settings)
        try:
            console.print(_render_services(stack, worker, web_console))
            _print_notes(console, stack, settings)
            console.print("Ctrl-C finishes the running steps, stops all services and keeps the data.")
            console.print("Try this in a second terminal:")
            console.print(
                "    . .venv/bin/activate && python starter.py provision --name green", highlight=False
            )
            crashes = 0
            while True:
                started_at = time.monotonic()
                code = _wait_for_worker_exit(stack, worker)
                crashes = crashes + 1 if time.monotonic() - started_at < MIN_UPTIME_SECONDS else 0
                if crashes >= MAX_CONSECUTIVE_CRASHES:
                    raise StandInError(f"The worker keeps exiting. See {worker.service.log}.")
                old_pid = worker.service.process.pid
                worker = start_worker(stack, settings)
                console.print(
                    f"Worker {old_pid} exited with code {code}; restarted as {worker.service.process.pid}."
                )
        finally:
            stop_process(worker)


def _wait_for_worker_exit(stack: Description, worker: Leashed) -> int:
    """Return the worker's exit code. Raise `StandInError` if a server exits first."""
    while (code := worker.leash.poll()) is None:
        if dead := stack.dead():
            raise StandInError(
                f"{', '.join(dead)} exited unexpectedly. Stopped all services. See {stack.directory}/log."
            )
        time.sleep(0.5)
    return code
