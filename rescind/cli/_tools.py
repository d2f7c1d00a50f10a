"""The `tools` command, which lists the catalogue or exports it as LLM tool definitions."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from enum import StrEnum
from typing import Annotated, Any

import typer
from rich.console import Console, Group, RenderableType
from rich.padding import Padding

from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._tool import AnyTool, Risk
from rescind._operator._tool_names import resolve_tool_name
from rescind.cli._options import HelpPanel
from rescind.cli._terminal import Text
from rescind.plans._catalogue_entry import CatalogueEntry, GradeOf, ToolClass, entries, unverified
from rescind.plans._tool_export import anthropic_tools, mcp_tools, openai_tools
from rescind.tools._packages import EXTRAS, load_packaged_tools

ToolLoader = Callable[[], Iterable[AnyTool]]
"""Returns the application's tools. Called lazily because provider clients are slow to import."""

_Binding = tuple[str, str, str | None]
"""A compensation's parameter, the kind of its source, and the step's argument if that is the source."""

_BINDING_FIELDS = ("parameter", "source", "argument")

_Bindings = Mapping[str, Sequence[_Binding]]

_SOURCE_LABELS = {"receipt": "request, result and before-image", "state": "the state before the call"}

_RISK_STYLES = {Risk.LOW: "green", Risk.MEDIUM: "yellow", Risk.HIGH: "red", Risk.CRITICAL: "bold red"}


class ExportFormat(StrEnum):
    """A format for exported tool definitions."""

    OPENAI = "openai"
    ANTHROPIC = "anthropic"
    MCP = "mcp"


_EXPORTERS: dict[ExportFormat, Callable[[Iterable[CatalogueEntry]], list[dict[str, Any]]]] = {
    ExportFormat.OPENAI: openai_tools,
    ExportFormat.ANTHROPIC: anthropic_tools,
    ExportFormat.MCP: mcp_tools,
}


_NamesArgument = Annotated[
    list[str] | None, typer.Argument(metavar="[TOOL]...", description="Tools to show.")
]
_JsonOption = Annotated[bool, typer.Option("--json", description="Print JSON, including schemas.")]
_FormatOption = Annotated[
    ExportFormat | None, typer.Option("--format", description="Export definitions for an API.")
]


def tools_command(app: typer.Typer, tools: ToolLoader, *, grade_of: GradeOf = unverified) -> None:
    """Add the `tools` command, which lists or exports the tools, to an application's command line."""

    @app.command(name="tools", rich_help_panel=HelpPanel.RUN)
    def show(
        names: _NamesArgument = None, *, as_json: _JsonOption = False, form: _FormatOption = None
    ) -> None:
        """List the available tools, their undo and required approvals."""
        loaded = list(tools())
        selected = select_tools(entries(loaded, grade_of), names or ())
        bindings = _list_bindings(loaded)
        if form or as_json:
            _print_definitions(selected, bindings, form)
        else:
            Console().print(_render_catalogue(selected, bindings))


def list_packaged_tools(
    names: _NamesArgument = None, *, as_json: _JsonOption = False, form: _FormatOption = None
) -> None:
    """List the ready-made tools, how to import them, and the extras that add more."""
    tools, missing = load_packaged_tools()
    for package in missing:
        typer.echo(f"Not installed: {package} needs the extra `{EXTRAS[package]}`.", err=True)
    selected = select_tools(entries(tools.values()), names or ())
    bindings = _list_bindings(tools.values())
    if form or as_json:
        _print_definitions(selected, bindings, form)
        return
    imports = {tool.name: statement for statement, tool in tools.items()}
    console = Console()
    for entry in selected:
        console.print(Text(f"{entry.name}  ({entry.tool_class.value}, {entry.risk.value} risk)", "bold"))
        for text in (Text(entry.description, "dim"), *_render_bindings(bindings[entry.name])):
            console.print(Padding(text, (0, 0, 0, 4)))
        console.print(Text(f"    {imports[entry.name]}"), soft_wrap=True)


def _list_bindings(tools: Iterable[AnyTool]) -> _Bindings:
    return {tool.name: get_step_kind(tool).list_undo_bindings(tool) for tool in tools}


def _render_bindings(bindings: Sequence[_Binding]) -> list[Text]:
    text = ", ".join(
        f"{parameter} <- {_SOURCE_LABELS.get(source, source)} {argument or ''}".rstrip()
        for parameter, source, argument in bindings
    )
    return [Text(f"Its undo receives: {text}", "dim")] if bindings else []


def _print_definitions(
    catalogue: Sequence[CatalogueEntry], bindings: _Bindings, form: ExportFormat | None
) -> None:
    definitions = (
        _EXPORTERS[form](catalogue)
        if form
        else [
            entry.model_dump(mode="json", by_alias=True)
            | {
                "undo_bindings": [
                    dict(zip(_BINDING_FIELDS, each, strict=True)) for each in bindings[entry.name]
                ]
            }
            for entry in catalogue
        ]
    )
    typer.echo(json.dumps(definitions, indent=2))


def select_tools(catalogue: Sequence[CatalogueEntry], names: Sequence[str]) -> list[CatalogueEntry]:
    """Return the named tools, or all tools if `names` is empty. Raise `Stopped` for an unknown name."""
    known = {entry.name: entry for entry in catalogue}
    return [known[resolve_tool_name(name, known)] for name in names] if names else list(catalogue)


def resolve_tool_names(tools: Iterable[AnyTool], names: Iterable[str]) -> list[str]:
    """Return the stored names of the named tools. Raise `Stopped` for an unknown name."""
    known = {tool.name for tool in tools}
    return [resolve_tool_name(name, known) for name in names]


def _render_catalogue(catalogue: Sequence[CatalogueEntry], bindings: _Bindings) -> RenderableType:
    """Render one row per tool, with its description and warnings underneath to suit narrow terminals."""
    width = max((len(entry.name) for entry in catalogue), default=0)
    parts: list[RenderableType] = [Text(f"{'tool':<{width}}  class          risk      undo", "bold")]
    for entry in catalogue:
        line = Text(f"{entry.name:<{width}}  {entry.tool_class.value:<13}  ")
        line.append(f"{entry.risk.value:<8}", _RISK_STYLES[entry.risk])
        check = " Checked before the call." if entry.is_checked else ""
        description = Text(f"{entry.description}{check}", "dim")
        warnings = [Text(f"It has {text}.", "yellow") for text in entry.lacks]
        parts.append(line.append(f"  {_format_undo_support(entry)}"))
        parts.extend(
            Padding(text, (0, 0, 0, 4))
            for text in (description, *warnings, *_render_bindings(bindings[entry.name]))
        )
    return Group(*parts)


def _format_undo_support(entry: CatalogueEntry) -> str:
    if entry.tool_class is ToolClass.READ:
        return "not needed"
    if entry.grade is None:
        return f"none; needs {'two approvals' if entry.approvals > 1 else 'approval'}"
    window = f" for {_format_days_or_hours(entry.undo_within)}" if entry.undo_within else ""
    return f"{entry.grade.value}{window}"


def _format_days_or_hours(window: timedelta) -> str:
    return f"{window.days} days" if window.days > 1 else f"{window.total_seconds() / 3600:g} h"
