"""The `list` command."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Annotated

import typer
from pydantic import JsonValue
from rich.cells import cell_len, set_cell_size
from rich.console import Console
from temporalio.service import RPCError

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import LabeledSaga, SagaFilter, SagaSearch
from rescind._core.protocol._formatting import escape_control_characters, format_command
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._status import SagaStatus
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._durations import parse_time
from rescind._operator._connection import ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import explain_reference_search, find_saga, get_short_name, open_ledger
from rescind._operator._mcp_changes import describe_mcp_changes
from rescind._operator._tool_names import resolve_ledger_tool
from rescind.cli._options import HelpPanel, JsonOption, parse_option, print_json
from rescind.cli._terminal import Text
from rescind.ledger import Ledger

_MAX_LABEL_CHARS = 32
_OTHER_NAMESPACE_NOTE = (
    "From another namespace or a recreated Temporal server. The sweeper skips it; run `undo` for help."
)


def add_list_command(
    app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None], command: str
) -> None:
    """Add the `list` command to `app`."""

    @app.command(name="list", rich_help_panel=HelpPanel.INSPECT)
    def list_sagas(
        *,
        status: Annotated[
            list[str] | None,
            typer.Option(
                "--status", metavar="STATUS", description=f"Repeatable. One of: {', '.join(SagaStatus)}."
            ),
        ] = None,
        workflow_type: Annotated[
            str | None, typer.Option("--type", "--workflow-type", description="The workflow's type.")
        ] = None,
        tool: Annotated[str | None, typer.Option(description="The tool of any of the saga's steps.")] = None,
        reference: Annotated[
            str | None,
            typer.Option(description="The saga's reference, or a word of it that contains a digit."),
        ] = None,
        since: Annotated[
            str | None,
            typer.Option(description="Started since an age (2h, 7d) or a time (2026-01-31T14:00, UTC)."),
        ] = None,
        until: Annotated[str | None, typer.Option(description="Started before an age or a time.")] = None,
        after: Annotated[
            str | None,
            typer.Option(metavar="SAGA", description="Continue after this saga, the last of a page."),
        ] = None,
        limit: Annotated[int, typer.Option(ge=1, description="Maximum number of sagas, newest first.")] = 20,
        as_json: JsonOption = False,
    ) -> None:
        """List recent sagas, or those that match all of the given filters.

        --reference searches the text that a workflow passes as `Saga(reference=...)`,
        or the workflow ID if there is none. Give the whole text, or one of its first
        three words that contain a digit: 1003 finds "Order 1003". Case is ignored,
        and only the first 200 characters count. If the ledger is encrypted, this
        filter needs RESCIND_KEYS.
        """
        wanted = SagaFilter(
            tuple(map(_parse_status, status or ())),
            *(workflow_type, tool, reference),
            parse_option(parse_time, since or "", "--since"),
            parse_option(parse_time, until or "", "--until"),
        )
        asyncio.run(_print_sagas(connect, ledger(), wanted, after, limit, as_json=as_json, command=command))


def _parse_status(text: str) -> SagaStatus:
    """Accept a status as JSON or as a list prints it."""
    for status in SagaStatus:
        if text.lower() in (status.value, status.label):
            return status
    raise typer.BadParameter(f"expected one of {', '.join(SagaStatus)}", param_hint="--status")


async def _print_sagas(
    connect: ServerConnector,
    dsn: str | None,
    wanted: SagaFilter,
    after: str | None,
    limit: int,
    *,
    as_json: bool,
    command: str,
) -> None:
    async with open_ledger(dsn) as ledger:
        if wanted.tool:
            wanted = replace(wanted, tool=await resolve_ledger_tool(ledger, wanted.tool, command, "list"))
        position = await _find_position(ledger, after) if after else None
        found = await SagaSearch(ledger).find(wanted, limit + 1, after=position)
        changes = await describe_mcp_changes(ledger, (saga.id for saga in found[:limit]))
        hint = f" {await explain_reference_search(ledger)}" if wanted.reference and not found else ""
    sagas = found[:limit]
    namespace = None
    if sagas:
        with suppress(Stopped, RPCError):  # the ledger is readable without Temporal
            namespace = await fetch_namespace_id((await connect()).client)
    if as_json:
        print_json([_dump_saga(saga, namespace) | _dump_change(changes.get(saga.id)) for saga in sagas])
    elif not sagas:
        is_filtered = after or wanted != SagaFilter()
        typer.echo(f"No saga matches.{hint}" if is_filtered else "The ledger has no sagas.")
    else:
        names = _choose_display_ids(sagas, namespace, is_newest=not after and wanted == SagaFilter())
        _print_table(sagas, names, changes)
        if any(_is_in_other_namespace(saga, namespace) for saga in sagas):
            typer.echo(f"\n* {_OTHER_NAMESPACE_NOTE}")
    if len(found) > limit:
        option = format_command("", options=("--after", strip_namespace(sagas[-1].id)))
        typer.echo(escape_control_characters(f"For the next page, add {option}"), err=True)


async def _find_position(ledger: Ledger, name: str) -> tuple[datetime, str]:
    view = await find_saga(ledger, name, None)
    if view is None:
        raise Stopped(f"The ledger has no saga {name!r}. Check --after, or use --until.", ExitCode.BAD_INPUT)
    return view.started, view.id


def _dump_saga(saga: LabeledSaga, namespace: str | None) -> dict[str, JsonValue]:
    return {
        "saga": strip_namespace(saga.id),
        "status": saga.status.value,
        "grades": list(saga.grades),
        "has_possible_duplicate": saga.has_possible_duplicate,
        "has_undone_result": saga.has_undone_result,
        "pivot": saga.pivot,
        "holders": list(saga.holders),
        "workflow_type": saga.workflow_type,
        "reference": saga.reference,
        "started": saga.started.isoformat(),
        "state": saga.state.value,
        "standing": saga.standing,
        "left_standing": saga.left_standing,
        "elsewhere": _is_in_other_namespace(saga, namespace),
    }


def _dump_change(change: tuple[str, list[str]] | None) -> dict[str, JsonValue]:
    return {"tool": change[0], "paths": [*change[1]]} if change else {}


def _print_table(
    sagas: Sequence[LabeledSaga], names: Sequence[str], changes: Mapping[str, tuple[str, list[str]]]
) -> None:
    """Print one line per saga. The ID comes last and is never truncated, so that it can be copied."""
    tools, paths = zip(*(changes.get(saga.id, ("", [])) for saga in sagas), strict=True)
    columns = {
        "started": [f"{saga.started.astimezone():%Y-%m-%d %H:%M:%S}" for saga in sagas],
        "status": [saga.status_text for saga in sagas],
        "held by": [", ".join(map(_format_label, saga.holders)) for saga in sagas],
        "steps": [f"{saga.effects:>5}" for saga in sagas],
        "type": ["" if saga.id in changes else _format_label(saga.workflow_type) for saga in sagas],
        "reference": [_format_label(saga.reference) for saga in sagas],
        "tool": [_format_label(format_tool_name(tool)) for tool in tools],
        "path": [_format_paths(each) for each in paths],
    }
    padded = [_pad([title, *cells]) for title, cells in columns.items() if any(cells)]
    styles = ["bold", *("red" if saga.status.is_alarming else "" for saga in sagas)]
    console = Console()
    for style, *cells in zip(styles, *padded, ["saga", *names], strict=True):
        console.print(Text("  ".join(cells), style), soft_wrap=True)


def _format_label(text: str | None) -> str:
    return truncate_text(escape_control_characters(" ".join((text or "").split())), _MAX_LABEL_CHARS)


def _format_paths(paths: Sequence[str]) -> str:
    more = f" (+{len(paths) - 1})" if len(paths) > 1 else ""
    return escape_control_characters(" ".join(paths[0].split())) + more if paths else ""


def _pad(cells: list[str]) -> list[str]:
    width = max(map(cell_len, cells))
    return [set_cell_size(cell, width) for cell in cells]


def _is_in_other_namespace(saga: LabeledSaga, namespace: str | None) -> bool:
    return namespace is not None and not saga.id.startswith(f"{namespace}/")


def _choose_display_ids(sagas: Sequence[LabeledSaga], namespace: str | None, *, is_newest: bool) -> list[str]:
    """Return the ID that selects each saga in commands.

    A short name selects the newest saga that has it, so it is safe only if the list omits no newer saga.
    """
    names = list[str]()
    seen = set[str]()
    for saga in sagas:
        name = get_short_name(saga.id)
        if _is_in_other_namespace(saga, namespace):
            names.append(f"{name} *")
            continue
        names.append(name if is_newest and name not in seen else strip_namespace(saga.id))
        seen.update((name, parse_saga_id(strip_namespace(saga.id)).workflow_id))
    return names
