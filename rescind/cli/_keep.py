"""The `keep` command, which stops a running saga and leaves its effects in place."""

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer
from pydantic import ValidationError

from rescind._core.contract._errors import format_validation_errors
from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._formatting import escape_control_characters
from rescind._core.protocol._pivot_advice import format_past_pivot
from rescind._core.protocol._states import RecordState
from rescind._core.recovery._keep import KeepSagaInput, KeepSagaResult
from rescind._operator._connection import Server, ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import find_saga, get_short_name, open_ledger
from rescind._operator._submit import format_keep_result, send_keep
from rescind.cli._bulk_command import read_namespace_id
from rescind.cli._confirmation import require_confirmation
from rescind.cli._options import HelpPanel, JsonOption, KeyOption, SagaArgument, WhoOption, get_login_name
from rescind.cli._signing import sign_if_required
from rescind.identity import Statement


def add_keep_command(app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None]) -> None:
    """Add the `keep` command to `app`."""

    @app.command(rich_help_panel=HelpPanel.RECOVER)
    def keep(
        saga: SagaArgument,
        *,
        note: Annotated[str, typer.Option(description="Why the effects may remain.")],
        yes: Annotated[
            bool, typer.Option("--yes", description="Skip the confirmation. Required without a terminal.")
        ] = False,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Stop a running or unfinished saga and keep its effects.

        Use this command to finish an order by hand instead of undoing it. It leaves
        every step's effect in place, as `waive` does, and terminates the workflow.
        The saga is reported as "closed, not clean", and can never be resumed or
        undone.

        A saga is unfinished if its block ended after the pivot without a commit. If
        its workflow has moved on to other work, that workflow is not terminated.

        A step that is running can still take effect, so check `show` before you do
        its work yourself. Its resources stay locked until it ends or its deadline
        passes. A step that waits for approval never runs.

        The command changes nothing, and exits with 2, if:

        - the saga has no effects, has finished its steps or is being undone;
        - the saga has a saga key, as in `Saga(key=...)`, and is not unfinished;
        - terminating the workflow would also end another saga; or
        - an operator policy (RESCIND_OPERATORS) does not let you waive every step.

        The workers that ran the saga need not be running. After exit code 4, the
        command may have done only part of its work, so run it again.
        """
        try:
            decision = KeepSagaInput(saga=saga, who=who or get_login_name(), note=note)
        except ValidationError as error:
            problems = "; ".join(format_validation_errors(error, "input"))
            raise Stopped(f"Invalid option {problems}. Nothing was sent.", ExitCode.BAD_INPUT) from None
        view, result = asyncio.run(_keep(connect, ledger(), decision, key, should_confirm=not yes))
        typer.echo(_format_json(view, result) if as_json else _format_text(view, result))


async def _keep(
    connect: ServerConnector,
    dsn: str | None,
    decision: KeepSagaInput,
    key: Path | None,
    *,
    should_confirm: bool,
) -> tuple[SagaView, KeepSagaResult]:
    server = await connect()
    view = await _find_own_saga(server, dsn, decision.saga)
    name = get_short_name(view.id)
    question = escape_control_characters(
        f"{name} is {format_past_pivot(view.pivot)}. Its remaining work will never run. If its workflow is "
        "retrying the same work in a saga without a saga key, it will repeat the pivot. Close the saga, and "
        "keep its effects permanently?"
        if view.pivot
        else f"Terminate {name} and keep its effects permanently?"
    )
    if should_confirm:
        await asyncio.to_thread(require_confirmation, question)
    proof = await sign_if_required(dsn, Statement.for_keep(view.id, note=decision.note), key)
    result = await send_keep(
        server, decision.model_copy(update={"saga": strip_namespace(view.id), "proof": proof})
    )
    async with open_ledger(dsn) as ledger:
        return await ledger.show(view.id) or view, result


async def _find_own_saga(server: Server, dsn: str | None, name: str) -> SagaView:
    """Reject a saga of another namespace, whose workflow ID could name an unrelated workflow here."""
    namespace_id = await read_namespace_id(server)
    async with open_ledger(dsn) as ledger:
        view = await find_saga(ledger, name, namespace_id)
    if view is None or not view.id.startswith(f"{namespace_id}/"):
        message = f"This namespace has no saga {name!r}. Nothing was sent. For a child saga, name its root workflow."
        raise Stopped(message, ExitCode.BAD_INPUT)
    return view


def _list_kept_steps(view: SagaView) -> list[dict[str, str]]:
    return [
        {
            "step": step.step,
            "tool": step.tool,
            "summary": step.summary,
            "detail": step.restoration.detail or "",
        }
        for step in build_report_from_ledger(view).steps
        if step.state is RecordState.RESOLVED and step.restoration
    ]


def _format_json(view: SagaView, result: KeepSagaResult) -> str:
    fields = {
        "saga": strip_namespace(view.id),
        "status": view.status.value,
        "already_kept": result.is_repeat,
        "terminated": result.was_terminated,
        "steps": _list_kept_steps(view),
    }
    return json.dumps(fields, indent=2)


def _format_text(view: SagaView, result: KeepSagaResult) -> str:
    lines = [f"{get_short_name(view.id)}: {format_keep_result(result)}"]
    lines += [f"  {step['step']}: {step['summary']}; {step['detail']}" for step in _list_kept_steps(view)]
    return "\n".join(map(escape_control_characters, lines))
