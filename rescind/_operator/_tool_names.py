"""Resolves the tool name that a user typed, for every filter and flag."""

from collections.abc import Collection, Sequence
from contextlib import suppress

from rescind._core.contract._tool_names import format_tool_name, list_stored_names, to_identifier
from rescind._core.ledger._search import SagaFilter, SagaSearch
from rescind._core.protocol._formatting import format_tool_command
from rescind._core.protocol._remains import get_compensation_name
from rescind._operator._cases import CaseGroup, group_cases, list_cases
from rescind._operator._errors import ExitCode, Stopped
from rescind.ledger import Ledger, LedgerKeyUnavailable
from rescind.parsing._suggestions import nearest

_SAMPLE_SIZE = 20


def resolve_tool_name(name: str, known: Collection[str], consequence: str = "Nothing was started.") -> str:
    """Return the stored name for a displayed or stored one. Raise `Stopped` unless it means exactly one known tool."""
    matches = [name] if name in known else [stored for stored in list_stored_names(name) if stored in known]
    if len(matches) == 1:
        return matches[0]
    if matches:
        problem = f"Several tools are called {name!r}. Use {' or '.join(matches)}."
    else:
        problem = (
            f"There is no tool {name!r}.{nearest(format_tool_name(name), set(map(format_tool_name, known)))}"
        )
    raise Stopped(f"{problem} {consequence}", ExitCode.BAD_INPUT)


async def resolve_ledger_tool(ledger: Ledger, name: str, program: str = "", verb: str = "") -> str:
    """Resolve a name among the tools that a recorded saga has used or a running worker has.

    For the name of a compensation, the error names its tool, and the command to run instead of `verb`.
    """
    spellings = list_stored_names(name)
    known = await SagaSearch(ledger).list_tools(spellings)
    if set(known).isdisjoint(spellings):
        groups = group_cases(case for case in await list_cases(ledger) if case.kind != "approval")
        names = {
            tool: tool if len({*list_stored_names(shown)} & {*known, tool}) > 1 else shown
            for tool in await _find_compensated_tools(ledger, name, groups)
            if (shown := format_tool_name(tool))
        }
        commands = [
            format_tool_command(program, each, shown)
            for tool, shown in names.items()
            for each in _choose_verbs(verb, [group for group in groups if group.tool == tool])
        ]
        if names:
            problem = f"{name!r} is the undo of {' and '.join(names.values())}. Nothing was sent."
            advice = "\n  ".join(["Run:", *commands]) if verb else "Name the step's tool instead."
            raise Stopped(f"{problem} {advice}", ExitCode.BAD_INPUT)
    return resolve_tool_name(name, known, "Only the tools of recorded sagas and running workers are known.")


def _choose_verbs(verb: str, groups: Sequence[CaseGroup]) -> list[str]:
    """Return the commands that a tool's cases need. A command that only lists them is always right."""
    if verb not in ("retry", "resume") or not groups:
        return [verb]
    return [*dict.fromkeys(group.verb or "unresolved" for group in groups)]


async def _find_compensated_tools(ledger: Ledger, name: str, groups: Sequence[CaseGroup]) -> list[str]:
    """Return the tools whose steps recorded this compensation, in a sample of the open cases and the newest sagas."""
    sagas = [group.cases[end].saga for group in groups[:_SAMPLE_SIZE] for end in (0, -1)]
    sagas += [saga.id for saga in await SagaSearch(ledger).find(SagaFilter(), _SAMPLE_SIZE)]
    tools: set[str] = set()
    for saga in dict.fromkeys(sagas):
        with suppress(LedgerKeyUnavailable):
            if excerpt := await ledger.browse_saga(saga, _SAMPLE_SIZE):
                origins = [(each.tool, each.origin) for each in excerpt.view.effects]
                if excerpt.unresolved:
                    origins += [(each.tool, each.origin) for each in excerpt.unresolved.effects]
                tools |= {
                    tool
                    for tool, origin in origins
                    if (undo := get_compensation_name(origin)) and to_identifier(undo) == to_identifier(name)
                }
    return sorted(tools)
