"""Resolves the tool name that a user typed, for every filter and flag."""

from collections.abc import Collection

from rescind._core.contract._tool_names import format_tool_name, list_stored_names
from rescind._core.ledger._search import SagaSearch
from rescind._operator._errors import ExitCode, Stopped
from rescind.ledger import Ledger
from rescind.parsing import nearest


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


async def resolve_ledger_tool(ledger: Ledger, name: str) -> str:
    """Resolve a name among the tools that a recorded saga has used or a running worker has."""
    known = await SagaSearch(ledger).list_tools(list_stored_names(name))
    return resolve_tool_name(name, known, "Only the tools of recorded sagas and running workers are known.")
