"""Runs the scenarios and verifies each by comparing snapshots of the external state."""

import asyncio
import secrets
from collections.abc import Mapping, Sequence

from rich.console import Console
from rich.live import Live
from rich.rule import Rule
from rich.table import Table
from rich.text import Text

from demo.processes import run_starter
from demo.scenario import DemoContext, Scenario
from embedded import StandInError
from embedded.world import World, difference, snapshot
from rescind import RecordState, SagaReport
from rescind.cli import ExitCode, load_saga_report
from rescind.ledger import Ledger

RESOURCE_PREFIX = "demo-"  # the Docker engine may also run unrelated containers
NOTICE_MARKER = ", notice rsc-"
MARKS_SCHEMA_PREFIX = "rescind_marks."  # the PostgreSQL tools' bookkeeping tables
READING_PAUSE_SECONDS = 4.0
POLL_SECONDS = 0.3
STATE_STYLES = {RecordState.APPLIED: "green", RecordState.UNDONE: "cyan", RecordState.ABSENT: "red"}


def run_scenarios(context: DemoContext, scenarios: Sequence[Scenario], console: Console) -> list[str]:
    """Run the scenarios in order and return the titles of those that did not end as expected."""
    run_id = secrets.token_hex(2)
    failed: list[str] = []
    for number, scenario in enumerate(scenarios, 1):
        console.print()
        console.print(Rule(Text(f"{number}/{len(scenarios)} {scenario.title}", "bold"), align="left"))
        if not _run_scenario(context, scenario, f"{RESOURCE_PREFIX}{run_id}-{scenario.name}", console):
            failed.append(scenario.title)
    return failed


def _run_scenario(context: DemoContext, scenario: Scenario, name: str, console: Console) -> bool:
    """Return True if the saga completed with effects, or rolled back without any, as the scenario expects."""
    workflow_id = f"{scenario.command}-{name}"
    args = [scenario.command, *scenario.options]
    if scenario.command == "provision":
        args += ["--name", name, "--on", context.stack.containers.name, "--network", "none"]
    with scenario.setup(context, name) as extra_args:
        before, notices_before = _take_snapshot(context)
        _print_field(console, "Workflow", workflow_id)
        if scenario.command == "agent":
            _print_goal_and_plan(context, scenario, console)
        run = _SagaRun(context, workflow_id, before, console)
        code, output = asyncio.run(run.follow([*args, *extra_args], scenario.rejection_note))
        after, notices_after = _take_snapshot(context)
    report = run.report
    expected_code = ExitCode.DONE if scenario.fails_at is None else ExitCode.UNDONE
    if report is None or code != expected_code or (report.failed_at or "") != (scenario.fails_at or ""):
        _print_field(console, "UNEXPECTED", f"starter.py exited with {code}:", "bold red")
        console.print(Text(output), soft_wrap=True)
        return False
    changes = difference(before, after)
    if scenario.fails_at is None:
        console.print(_render_steps(report))
        _print_field(
            console, "Committed", _format_new_resources(before, after), "green" if changes else "bold red"
        )
        return bool(changes)
    _print_rollback(console, report, changes, notified=notices_after > notices_before)
    return not changes


def _print_goal_and_plan(context: DemoContext, scenario: Scenario, console: Console) -> None:
    _print_field(console, "Goal", scenario.options[0])
    if "--steps" not in scenario.options:
        plan = Table.grid(padding=(0, 2))
        for number, step in enumerate(context.model.answers[0]["steps"], 1):
            plan.add_row(f"{number}. {step['id']}", step["tool"])
        console.print(_render_field("Plan", plan))


class _SagaRun:
    """Runs one starter command and, on a terminal, shows its saga's steps live."""

    def __init__(self, context: DemoContext, workflow_id: str, before: World, console: Console) -> None:
        self._context = context
        self._dsn = context.environment["RESCIND_LEDGER_DSN"]
        self._workflow_id = workflow_id
        self._before = before
        self._console = console
        self.report: SagaReport | None = None

    async def follow(self, args: Sequence[str], rejection_note: str | None) -> tuple[int, str]:
        """Return the starter's exit code and output. With `rejection_note`, reject the saga's approval request."""
        starter = asyncio.create_task(run_starter(self._context.environment, *args))
        with Live(console=self._console, auto_refresh=False, transient=True) as live:
            while not starter.done():
                should_reject = bool(rejection_note) and await self._is_waiting_for_approval()
                if self._console.is_terminal and (
                    report := await load_saga_report(self._dsn, self._workflow_id)
                ):
                    live.update(_render_steps(report), refresh=True)
                if rejection_note and should_reject:
                    await self._reject(rejection_note)
                    rejection_note = None
                await asyncio.wait({starter}, timeout=POLL_SECONDS)
        self.report = await load_saga_report(self._dsn, self._workflow_id)
        return await starter

    async def _is_waiting_for_approval(self) -> bool:
        async with Ledger(self._dsn, connections=1) as ledger:
            return any(f"/{self._workflow_id}/" in f"/{approval.saga}/" for approval in await ledger.gates())

    async def _reject(self, note: str) -> None:
        current, _ = await asyncio.to_thread(_take_snapshot, self._context)
        _print_field(self._console, "Created", _format_new_resources(self._before, current))
        _print_field(
            self._console, "Waiting", "the last step is irreversible, so it needs approval", "yellow"
        )
        if self._console.is_terminal:
            await asyncio.sleep(READING_PAUSE_SECONDS)
        args = ("reject", self._workflow_id, "--note", note, "--who", "alice")
        code, output = await run_starter(self._context.environment, *args)
        if code:
            raise StandInError(f"Cannot reject the approval request of {self._workflow_id}: {output}")


def _print_rollback(console: Console, report: SagaReport, changes: Sequence[str], *, notified: bool) -> None:
    _print_field(console, "Failed", report.error or "reason unknown", "red")
    console.print(_render_steps(report))
    residue = [
        step.restoration.detail for step in report.steps if step.restoration and step.restoration.detail
    ]
    if residue:
        _print_field(console, "Residue", "\n".join(residue), "yellow")
    if notified:
        _print_field(console, "Notified", "the operations team")
    if changes:
        _print_field(
            console, "DIFFERENT", "\n".join(" ".join(change.split()) for change in changes), "bold red"
        )
    else:
        qualifier = "otherwise" if residue or notified else "exactly"
        _print_field(console, "Verified", f"external state is {qualifier} as before", "green")


def _render_steps(report: SagaReport) -> Table:
    steps = Table.grid(padding=(0, 2))
    for step in report.steps:
        state = "failed, no effect" if step.state is RecordState.ABSENT else step.state.value
        grade = f" ({step.restoration.grade.value})" if step.restoration else ""
        steps.add_row(Text(step.tool), Text(state + grade, STATE_STYLES.get(step.state, "yellow")))
    return _render_field("Steps", steps)


def _render_field(label: str, value: Text | Table) -> Table:
    field = Table.grid()
    field.add_column(width=11, style="bold")
    field.add_column(overflow="fold")
    field.add_row(label, value)
    return field


def _print_field(console: Console, label: str, value: str, style: str = "") -> None:
    console.print(_render_field(label, Text(value, style)))


def _take_snapshot(context: DemoContext) -> tuple[World, int]:
    """Return the external state without the operations team's failure notices, and the number of those notices."""
    state = snapshot(context.environment)
    operations_address = context.environment["RESCIND_OPERATIONS_ADDRESS"]
    containers = {
        name: container for name, container in state.containers.items() if name.startswith(RESOURCE_PREFIX)
    }
    mails = [mail for mail in state.mails if mail.recipients != [operations_address]]
    messages = [message for message in state.messages if NOTICE_MARKER not in str(message)]
    notices = len(state.mails) - len(mails) + len(state.messages) - len(messages)
    return state.model_copy(update={"mails": mails, "messages": messages, "containers": containers}), notices


def _format_new_resources(before: World, after: World) -> str:
    old, new = _list_resources(before), _list_resources(after)
    added = {kind: sorted(names - old[kind]) for kind, names in new.items()}
    return "\n".join(f"{kind} {name}" for kind, names in added.items() for name in names) or "nothing"


def _list_resources(state: World) -> Mapping[str, set[str]]:
    relations = [name for database in state.databases.values() for name in database.relations]
    return {
        "branch": {
            ref.removeprefix("refs/heads/") for refs in state.git.values() for ref in refs if "/heads/" in ref
        },
        "bucket": set(state.buckets),
        "table": {name for name in relations if not name.startswith(MARKS_SCHEMA_PREFIX)},
        "container": {
            *state.containers,
            *(service for cluster in state.clusters.values() for service in cluster.services),
        },
        "booking": set(state.bookings),
        "invoice": set(state.invoices),
        "email": {f"'{mail.subject}'" for mail in state.mails},
        "message": {f"'{message.text}'" for message in state.messages},
    }
