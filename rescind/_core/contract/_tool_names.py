"""The name under which people see a tool, as opposed to the one that histories and the ledger store."""

import re

ACTIVITY_TOOL_PREFIX = "activity."

REMOTE_TOOL_PREFIX = "remote."


def format_tool_name(tool: str) -> str:
    """Return a stored name without the prefix that `undoable` or `undoable_remote` added."""
    prefix = ACTIVITY_TOOL_PREFIX if tool.startswith(ACTIVITY_TOOL_PREFIX) else REMOTE_TOOL_PREFIX
    return tool.removeprefix(prefix)


def list_stored_names(name: str) -> list[str]:
    """Return the stored names that a typed one can stand for. `ChargeCard` is stored as `activity.charge_card`."""
    dotted = ".".join(map(to_identifier, name.split(".")))
    activities = (ACTIVITY_TOOL_PREFIX + dotted, ACTIVITY_TOOL_PREFIX + to_identifier(name))
    return list(dict.fromkeys((name, *activities, REMOTE_TOOL_PREFIX + dotted)))


def to_identifier(name: str) -> str:
    """Return a name in snake case, as part of a stored tool name."""
    return re.sub(r"[^A-Za-z0-9]+|(?<=[a-z0-9])(?=[A-Z])", "_", name).strip("_").lower()
