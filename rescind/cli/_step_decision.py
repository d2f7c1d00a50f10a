"""Checks, signs and sends an operator's decision about one step, and prints its result."""

import asyncio
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import typer
from pydantic import JsonValue
from rich.console import Console
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._operator_input import returns_nothing
from rescind._core.protocol._report import StepReport
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.reconciliation._payloads import parse_operator_action
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._connection import Server, ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import find_saga, get_short_name, open_ledger
from rescind._operator._formatting import format_headline, format_step_note, format_step_state
from rescind._operator._mcp_changes import run_upstream_worker
from rescind._operator._saga_result import load_ledger_report
from rescind._operator._submit import (
    CONFIRM_WARNING,
    build_decision_rpc_error,
    find_disagreement,
    format_disagreement,
    send_resolution,
)
from rescind._operator._unresolved import (
    get_step_name,
    is_decision_complete,
    is_unrepeated,
    reject_placeholder,
)
from rescind.cli._confirmation import require_confirmation
from rescind.cli._next_commands import build_missing_step_error, format_next_commands
from rescind.cli._options import print_json
from rescind.cli._signing import sign_if_required
from rescind.cli._terminal import Text
from rescind.parsing import Unreadable
from rescind.parsing._string_checks import reject_lone_surrogates
from rescind.reconciliation import Action, Answer, HoldInput, OperatorInput

_HOLD_POLL_SECONDS = 0.5


def require_valid_utf8(decision: Mapping[str, JsonValue]) -> None:
    """Raise `Stopped` if the decision contains text that cannot be encoded as UTF-8."""
    try:
        reject_lone_surrogates(dict(decision))
    except Unreadable as error:
        raise Stopped(f"{error}. Nothing was sent.", ExitCode.BAD_INPUT) from None


def parse_decision(verb: Action, decision: dict[str, JsonValue]) -> OperatorInput:
    """Parse a decision, or raise `Stopped`."""
    require_valid_utf8(decision)
    try:
        return parse_operator_action(verb, decision)
    except ApplicationError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None


async def submit_decision(
    connect: ServerConnector,
    dsn: str | None,
    saga: str,
    verb: Action,
    decision: dict[str, JsonValue],
    *,
    key: Path | None,
    as_json: bool,
    command: str,
    yes: bool,
) -> ExitCode:
    """Validate and submit an operator decision, then print its result. Raise `Stopped` if it is not accepted.

    Return 3 if the step is still unresolved, its lookup disagrees or a hold came too late, and otherwise 0.
    """
    if decision["step"] is None:
        require_valid_utf8({"saga": saga})
        raise await build_missing_step_error(connect, dsn, saga, verb, command)
    parsed = parse_decision(verb, decision)
    server = await connect()
    view, step, has_result = await _require_decidable_step(server, dsn, saga, verb, parsed, command=command)
    # A script's decision is recorded despite the lookup, and the disagreement is then listed and sets the exit code.
    can_ask = not as_json and sys.stdin.isatty() and sys.stdout.isatty()
    if can_ask and (verb is Action.RESOLVE or has_result):
        await _confirm_against_lookup(server, view, verb, parsed)
    if is_repeat := verb is Action.RETRY and is_unrepeated(view, step.step):
        await _warn_of_repeat(step.step, yes=yes)
        decision["repeat"] = True
    if verb.needs_proof(is_disputed=step.is_disputed or is_repeat) and (
        proof := await sign_if_required(dsn, parsed.build_statement(verb, view.id), key)
    ):
        decision["proof"] = proof.model_dump()
    # `retry` and `confirm` run a compensation, so they need the lock.
    async with run_upstream_worker(view.id, lock=verb in (Action.RETRY, Action.CONFIRM)):
        result = await send_resolution(server, view, verb, decision)
    is_done = is_decision_complete(verb, result)
    if isinstance(parsed, HoldInput) and parsed.seconds:
        is_forward = (
            result.hold.is_forward
            if result.hold
            else view.pivot is not None and result.state is not RecordState.STUCK
        )
        result, is_done = await _wait_for_attempt_in_flight(dsn, view.id, result, is_forward=is_forward)
    if result.state is RecordState.UNDONE and await _is_listed_as_unrepeated(dsn, view.id, step.step):
        advice = (
            "The step stays listed: run resolve if the work is done, or retry again to call the compensation"
        )
        result = result.model_copy(update={"words": f"{result.words}. {advice}"})
        is_done = False
    report = await load_ledger_report(dsn, view.id)
    if as_json:
        outcome = {"state": result.state.value, "message": result.words, "disagreement": result.disagreement}
        outcome["status"] = report.status.value if report else None
        print_json({"saga": strip_namespace(view.id), "step": result.step, "action": verb.value, **outcome})
    console = Console(quiet=as_json)
    console.print(Text(f"{result.step}: {result.words}"), soft_wrap=True)
    if result.disagreement:
        console.print(Text(format_disagreement(result)), soft_wrap=True)
    if report:
        console.print(Text(f"{get_short_name(view.id)}: {format_headline(report)}"), soft_wrap=True)
    return ExitCode.DONE if is_done else ExitCode.NOT_CLEAN


async def _is_listed_as_unrepeated(dsn: str | None, saga: str, step: str) -> bool:
    with suppress(Stopped):  # the decision was applied, so its result is printed even if the ledger is down
        async with open_ledger(dsn) as ledger:
            return is_unrepeated(await ledger.show(saga), step)
    return False


async def _warn_of_repeat(step: str, *, yes: bool) -> None:
    warning = (
        f"Warning: this calls the whole compensation of {step} again. A refund that it has already made may happen "
        "twice, and it may remove what has since been created under the same name."
    )
    Console(stderr=True).print(Text(warning, "yellow"), soft_wrap=True)
    if not yes:
        await asyncio.to_thread(require_confirmation, "Call it again?")


async def _confirm_against_lookup(
    server: Server, view: SagaView, verb: Action, decision: OperatorInput
) -> None:
    async with run_upstream_worker(view.id, lock=False):
        disagreement = await find_disagreement(server, view, decision.step, decision.who, verb)
    if disagreement:
        warning, state = (
            (CONFIRM_WARNING, "done") if verb is Action.CONFIRM else ("Resolving does not undo it", "undone")
        )
        Console().print(Text(f"{decision.step}: {disagreement}. {warning}.", "yellow"))
        await asyncio.to_thread(require_confirmation, f"Record it as {state} anyway?")


async def _wait_for_attempt_in_flight(
    dsn: str | None, saga: str, held: Answer, *, is_forward: bool
) -> tuple[Answer, bool]:
    """Return the step's state once no attempt can take effect any more, and whether the operator may act."""
    has_waited = False
    async with open_ledger(dsn) as ledger:
        while True:
            outline = await ledger.outline(saga, keys=[f"{strip_namespace(saga)}/{held.step}"])
            assert outline is not None  # noqa: S101  (the hold was just recorded)
            [effect] = outline.effects
            if effect.hold is None or effect.hold.in_flight_until is None:
                break
            if not has_waited:
                typer.echo(
                    "Waiting for attempts in flight, which may still take effect. Do not do the work yet."
                    if is_forward
                    else "An undo attempt is still in flight. Waiting for it; do not undo the step yet.",
                    err=True,
                )
            has_waited = True
            await asyncio.sleep(_HOLD_POLL_SECONDS)
    work = "do its work" if is_forward else "undo it"
    words = (
        effect.hold.text
        if effect.hold
        else f"{effect.state.describe()} and no longer held, so do not {work} manually"
    )
    may_act = effect.hold is not None and not effect.hold.may_have_effect
    if is_forward and may_act:
        words += (
            ". It had no effect, and is not called again. Do its work, and then run `confirm` with its result"
        )
    elif is_forward and effect.hold:
        words += ". Run `confirm` once the work is complete, whoever did it"
    return Answer(step=held.step, state=effect.state, words=words), may_act


async def _require_decidable_step(
    server: Server, dsn: str | None, saga: str, verb: Action, decision: OperatorInput, *, command: str
) -> tuple[SagaView, StepReport, bool]:
    """Return the saga, the step, and whether the decision is a `confirm` that needs no result from the lookup."""
    step = decision.step
    async with open_ledger(dsn) as ledger:
        try:
            view = await find_saga(ledger, saga, await fetch_namespace_id(server.client))
        except RPCError as error:
            raise build_decision_rpc_error(server, error) from None
        unresolved = (
            await ledger.open_effects(view.id, with_disputed=True)
            if view
            and (
                view.state is SagaState.OPEN
                or view.pivot
                or any(effect.is_unrepeated for effect in view.effects)
            )
            else None
        )
    if view is None:
        raise Stopped(f"The ledger has no saga {saga!r}. Nothing was sent.", ExitCode.BAD_INPUT)
    steps = build_report_from_ledger(view).steps
    listed = (
        {get_step_name(unresolved, effect): effect for effect in unresolved.effects} if unresolved else {}
    )
    has_result = decision.result is not None
    if verb is Action.CONFIRM and step in listed:
        reject_placeholder(decision, listed[step])
        has_result = has_result or returns_nothing(listed[step].result_fields)
    names = [
        each.step for each in steps if each.state.is_unresolved or each.is_disputed or each.step in listed
    ]
    problem = f"The saga has no step {step!r}"
    advice = ""
    if verb is Action.RETRY and step in listed and listed[step].has_failed:
        problem = f"{step} has failed, and retry repeats only undos and lookups"
    elif step in listed and listed[step].has_failed and not listed[step].goes_forward:
        problem = f"{step} waits before the saga's rollback, which would pass any manual work, so {verb} does not apply"
    elif target := next((report for report in steps if report.step == step), None):
        key = f"{strip_namespace(view.id)}/{step}"
        # A step that was never approved has no effect in the ledger.
        effect = next((effect for effect in view.effects if effect.key == key), None)
        if effect and (step in names or verb in (Action.HOLD, Action.REOPEN)):  # the ledger checks these two
            return view, target, has_result
        detail = f" ({format_step_note(target)})" if format_step_note(target) else ""
        problem = f"{step} needs no decision: it is {format_step_state(target)}{detail}"
        advice = (
            " If that decision was a mistake, run `reopen` first." if effect and effect.can_reopen else ""
        )
        if effect and effect.can_hold_forward:
            advice = " It may still take effect. To do its work manually, run `hold` first."
    message = f"{problem}. Nothing was sent.{advice} Unresolved: {', '.join(names) or 'none'}."
    with suppress(Stopped):
        async with open_ledger(dsn) as ledger:
            message += f"\n{await format_next_commands(ledger, view, verb, command)}"
    raise Stopped(message, ExitCode.BAD_INPUT)
