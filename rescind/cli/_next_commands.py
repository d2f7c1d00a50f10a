"""Names the commands that suit a saga, after a run that needs an operator, or a decision that did not suit it."""

from contextlib import suppress

from temporalio.service import RPCError

from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._views import SagaExcerpt, SagaView
from rescind._core.protocol._formatting import format_command
from rescind._core.reconciliation._advice import advise_on_step
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._connection import Server, ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import find_saga, get_short_name, open_ledger
from rescind._operator._formatting import format_headline
from rescind._operator._unresolved import format_step_command, get_step_name, suggest_commands
from rescind.ledger import Ledger
from rescind.reconciliation import Action

_MAX_STEPS = 10


async def build_missing_step_error(
    connect: ServerConnector, dsn: str | None, saga: str, verb: Action, command: str
) -> Stopped:
    """Return the usage error of a decision without a step. Even a saga's only step is not assumed to be meant."""
    namespace_id = None
    with suppress(Stopped, RPCError):  # the ledger is readable without Temporal
        namespace_id = await fetch_namespace_id((await connect()).client)
    try:
        async with open_ledger(dsn) as ledger:
            view = await find_saga(ledger, saga, namespace_id)
            advice = (
                await format_next_commands(ledger, view, verb, command)
                if view
                else f"The ledger has no saga {saga!r}. To list the open cases, run:\n  {command} unresolved"
            )
    except Stopped as stopped:
        advice = str(stopped)
    return Stopped(f"{verb} needs a STEP after the saga. Nothing was sent.\n{advice}", ExitCode.BAD_INPUT)


async def format_next_commands(ledger: Ledger, view: SagaView, verb: Action | None, command: str) -> str:
    """Return a saga's status and commands. If `verb` suits a step in a rollback, its other decisions are omitted."""
    name = strip_namespace(view.id)
    report = build_report_from_ledger(view)
    lines = [f"{get_short_name(view.id)}: {format_headline(report)}"]
    steps = [
        effect.key.removeprefix(f"{name}/")
        for effect in view.effects
        if (verb is Action.REOPEN and effect.can_reopen)
        or (verb is Action.HOLD and (effect.can_hold_forward or effect.state == "undoing"))
    ]
    if verb:
        lines += [f"  {format_step_command(command, verb, name, step)}" for step in steps[-_MAX_STEPS:]]
    # Unlike `open_effects`, this also works while a failover has paused the sagas.
    if excerpt := await ledger.browse_saga(view.id, _MAX_STEPS):
        lines += _describe_cases(excerpt, verb, command)
    return "\n".join(
        [*lines, "For all steps and choices, run:", f"  {format_command(command, 'show', name)}"]
    )


async def format_commands_after_run(server: Server, saga: str, command: str) -> str:
    """Return the decisions for each step that a rollback left unresolved, or only `show` without the ledger."""
    lines: list[str] = []
    with suppress(Stopped, RPCError):
        async with open_ledger(server.ledger) as ledger:
            excerpt = await ledger.browse_saga(
                f"{await fetch_namespace_id(server.client)}/{saga}", _MAX_STEPS
            )
        if excerpt and (case := excerpt.unresolved):
            for effect in case.effects:
                lines.append(
                    f"\nNext, for {get_step_name(case, effect)}: {advise_on_step(case, effect, command).text}"
                )
                lines += [f"  {line}" for line in suggest_commands(case, effect, command)]
    return "\n".join(
        [
            *lines,
            "\nFor the saga's current state and choices, run:",
            f"  {format_command(command, 'show', saga)}",
        ]
    )


def _describe_cases(excerpt: SagaExcerpt, verb: Action | None, command: str) -> list[str]:
    lines: list[str] = []
    if saga := excerpt.unresolved:
        for effect in saga.effects:
            advice = advise_on_step(saga, effect, command)
            lines.append(f"{get_step_name(saga, effect)} ({advice.cause}): {advice.text}")
            if not effect.has_options:
                lines += [f"  {line}" for line in suggest_commands(saga, effect, command, preferred=verb)]
    if excerpt.stall:
        lines.append(f"Next action: {excerpt.stall.action}")
    return lines or ["No step is unresolved."]
