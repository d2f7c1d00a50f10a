"""Runs the scenarios and verifies each by comparing snapshots of the external state."""

import asyncio
import json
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
_ALERT_MARKER = ", alert rsc-"
_OPERATOR = "alice"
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
        run = _SagaRun(context, scenario, workflow_id, console)
        _print_field(console, "Workflow", workflow_id)
        if scenario.command == "agent" and scenario.decision is None:  # a second run has the same plan
            _print_goal_and_plan(context, scenario, console)
        return asyncio.run(run.run_and_verify([*args, *extra_args]))


def _print_goal_and_plan(context: DemoContext, scenario: Scenario, console: Console) -> None:
    _print_field(console, "Goal", scenario.options[0])
    if "--steps" not in scenario.options:
        _print_field(console, "Plan", ", ".join(step["id"] for step in context.model.answers[0]["steps"]))


class _SagaRun:
    """Runs one starter command, decides as its operator, and compares the external state with that at its start."""

    def __init__(self, context: DemoContext, scenario: Scenario, workflow_id: str, console: Console) -> None:
        self._context = context
        self._scenario = scenario
        self._dsn = context.environment["RESCIND_LEDGER_DSN"]
        self._workflow_id = workflow_id
        self._console = console
        self._before, _ = _take_snapshot(context)
        self._shown = self._before  # the state whose resources have been printed
        self._has_waited = False

    async def run_and_verify(self, args: Sequence[str]) -> bool:
        """Return whether the saga and the external state ended as the scenario expects."""
        scenario = self._scenario
        code, output = await self._follow(args)
        report = await load_saga_report(self._dsn, self._workflow_id)
        failure_code = ExitCode.NOT_CLEAN if scenario.decision == "confirm" else ExitCode.UNDONE
        expected = ExitCode.DONE if scenario.fails_at is None else failure_code, scenario.fails_at or ""
        if report is None or (code, report.failed_at or "") != expected:
            return self._report_unexpected(f"starter.py exited with {code}:\n{output}")
        if scenario.fails_at is None:
            return await self._verify_commit(report)
        return await self._verify_rollback(report)

    async def _follow(self, args: Sequence[str]) -> tuple[int, str]:
        """Return the starter's exit code and output. On a terminal, show the saga's steps live."""
        starter = asyncio.create_task(run_starter(self._context.environment, *args))
        with Live(console=self._console, auto_refresh=False, transient=True) as live:
            while not starter.done():
                should_decide = await self._is_waiting_for_approval()
                if self._console.is_terminal and (
                    report := await load_saga_report(self._dsn, self._workflow_id)
                ):
                    live.update(_render_steps(report), refresh=True)
                if should_decide:
                    await self._decide_approval()
                await asyncio.wait({starter}, timeout=POLL_SECONDS)
        return await starter

    async def _is_waiting_for_approval(self) -> bool:
        if self._has_waited or not (self._scenario.rejection_note or self._scenario.decision == "approve"):
            return False
        async with Ledger(self._dsn, connections=1) as ledger:
            return any(f"/{self._workflow_id}/" in f"/{approval.saga}/" for approval in await ledger.gates())

    async def _decide_approval(self) -> None:
        self._has_waited = True
        self._shown, _ = await asyncio.to_thread(_take_snapshot, self._context)
        self._print("Created", _format_new_resources(self._before, self._shown))
        self._print("Waiting", "the last step is irreversible, so it needs approval", "yellow")
        if self._console.is_terminal:
            await asyncio.sleep(READING_PAUSE_SECONDS)
        if note := self._scenario.rejection_note:
            await self._decide("reject", "--note", note)
        else:
            await self._decide("approve")
            self._print("Approved", f"by {_OPERATOR}")

    async def _decide(self, command: str, *args: str) -> None:
        args = (command, self._workflow_id, *args, "--who", _OPERATOR)
        code, output = await run_starter(self._context.environment, *args)
        if code:
            raise StandInError(f"`starter.py {command}` failed for {self._workflow_id}: {output}")

    async def _verify_commit(self, report: SagaReport) -> bool:
        after, _ = await asyncio.to_thread(_take_snapshot, self._context)
        if not self._has_waited:
            self._console.print(_render_steps(report))
        self._print("Committed", _format_new_resources(self._shown, after), "green")
        created = [kind for kind, _ in _list_new_resources(self._before, after)]
        if not created or created != list(self._scenario.creates or created):
            return self._report_unexpected(f"the saga created: {', '.join(created) or 'nothing'}")
        if self._scenario.decision and (
            not self._has_waited or self._shown.messages != self._before.messages
        ):
            return self._report_unexpected("the message did not wait for its approval")
        return True

    async def _verify_rollback(self, report: SagaReport) -> bool:
        self._print("Failed", report.error or "reason unknown", "red")
        self._console.print(_render_steps(report))
        if self._scenario.decision is None and not await self._verify_undo_order(report):
            return False
        after, notices = await asyncio.to_thread(_take_snapshot, self._context)
        notice = next((text for text in notices if f"Saga {report.saga}{NOTICE_MARKER}" in text), None)
        if notice:
            is_agent = self._scenario.command == "agent"  # its notice only repeats the goal
            self._print("Notified", "the operations team" if is_agent else notice.splitlines()[0])
        elif self._scenario.command != "provision":  # the only workflow without notices
            return self._report_unexpected("the operations team was not notified")
        if self._scenario.decision == "confirm":
            if not await self._confirm_booking(report, after):
                return False
            report = await load_saga_report(self._dsn, self._workflow_id) or report
            after, _ = await asyncio.to_thread(_take_snapshot, self._context)
        traces = [step.restoration for step in report.steps if step.restoration and step.restoration.detail]
        for grade in dict.fromkeys(trace.grade for trace in traces):
            details = "\n".join(str(trace.detail) for trace in traces if trace.grade is grade)
            self._print(grade.value.capitalize(), details, "yellow")
        if changes := difference(self._before, after):
            self._print("DIFFERENT", "\n".join(" ".join(change.split()) for change in changes), "bold red")
        else:
            qualifier = "otherwise" if traces or notice else "exactly"
            self._print("Verified", f"external state is {qualifier} as before", "green")
        return not changes

    async def _verify_undo_order(self, report: SagaReport) -> bool:
        """Compare the order in which the ledger's journal saw the compensations begin with that of the steps."""
        async with Ledger(self._dsn, connections=1) as ledger:
            view = await ledger.show((await ledger.sagas_of(self._workflow_id))[0].id)
        bodies = [line.body for line in view.journal if line.event == "undo_begin"] if view else []
        keys = dict.fromkeys(str(body["key"]) for body in bodies if isinstance(body, dict))
        order = [key.removeprefix(f"{report.saga}/") for key in keys]
        if len(order) > 1:
            self._print(
                "Undone", ", ".join(step.partition("#")[0] for step in order) + ", in this order", "cyan"
            )
        expected = [step.step for step in reversed(report.steps) if step.state is RecordState.UNDONE]
        return order == expected or self._report_unexpected("the steps were not undone in reverse order")

    async def _confirm_booking(self, report: SagaReport, current: World) -> bool:
        """Look for the booking at the supplier, as an operator would, and confirm it so that it is cancelled."""
        new = [name for name in current.bookings if name not in self._before.bookings]
        if len(new) != 1 or not new[0].startswith("blind/"):
            return self._report_unexpected(f"the suppliers have these bookings: {', '.join(new) or 'none'}")
        reference, price = new[0].removeprefix("blind/"), current.bookings[new[0]].price
        self._print("Operator", f"{_OPERATOR} finds {reference} at the hotel and runs `confirm`")
        result = {"booking": reference, "hotel": "Grand", "price": price, "currency": "EUR"}
        await self._decide("confirm", report.failed_at or "", "--result", json.dumps(result))
        return True

    def _report_unexpected(self, problem: str) -> bool:
        self._print("UNEXPECTED", problem, "bold red")
        return False

    def _print(self, label: str, value: str, style: str = "") -> None:
        _print_field(self._console, label, value, style)


def _render_steps(report: SagaReport) -> Table:
    steps = Table.grid(padding=(0, 2))
    for step in report.steps:
        state = "failed, no effect" if step.state is RecordState.ABSENT else step.state.describe()
        grade = f" ({step.restoration.grade.value})" if step.restoration else ""
        found = " (found by the lookup)" if step.recovered_by_lookup else ""
        steps.add_row(Text(step.tool), Text(state + grade + found, STATE_STYLES.get(step.state, "yellow")))
    return _render_field("Steps", steps)


def _render_field(label: str, value: Text | Table) -> Table:
    field = Table.grid()
    field.add_column(width=11, style="bold")
    field.add_column(overflow="fold")
    field.add_row(label, value)
    return field


def _print_field(console: Console, label: str, value: str, style: str = "") -> None:
    console.print(_render_field(label, Text(value, style)))


def _take_snapshot(context: DemoContext) -> tuple[World, list[str]]:
    """Return the external state without the operations team's notices and alerts, and the text of those in the chat."""
    state = snapshot(context.environment)
    operations_address = context.environment["RESCIND_OPERATIONS_ADDRESS"]
    containers = {
        name: container for name, container in state.containers.items() if name.startswith(RESOURCE_PREFIX)
    }
    mails = [mail for mail in state.mails if mail.recipients != [operations_address]]
    notices = [
        each.text for each in state.messages if NOTICE_MARKER in each.text or _ALERT_MARKER in each.text
    ]
    messages = [message for message in state.messages if message.text not in notices]
    return state.model_copy(update={"mails": mails, "messages": messages, "containers": containers}), notices


def _format_new_resources(before: World, after: World) -> str:
    return "\n".join(f"{kind} {name}" for kind, name in _list_new_resources(before, after)) or "nothing"


def _list_new_resources(before: World, after: World) -> list[tuple[str, str]]:
    old, new = _list_resources(before), _list_resources(after)
    return [(kind, name) for kind, names in new.items() for name in sorted(names - old[kind])]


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
