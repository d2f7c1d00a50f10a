"""The name under which people see a tool, as opposed to the one that histories and the ledger store."""

import re

ACTIVITY_TOOL_PREFIX = "activity."

REMOTE_TOOL_PREFIX = "remote."

_PREFIXES = (ACTIVITY_TOOL_PREFIX, REMOTE_TOOL_PREFIX, "function.")
"""What `undoable`, `undoable_remote` and `undoable_tool` put before the name of the application's function."""


def format_tool_name(tool: str) -> str:
    """Return a stored name without the prefix that Rescind added."""
    return tool.partition(".")[2] if tool.startswith(_PREFIXES) else tool


def list_stored_names(name: str) -> list[str]:
    """Return the stored names that a user's input can mean. `ChargeCard` is stored as `activity.charge_card`."""
    spellings = (name.lower(), ".".join(map(to_identifier, name.split("."))), to_identifier(name))
    return list(dict.fromkeys([name, *(prefix + spelling for prefix in _PREFIXES for spelling in spellings)]))


def to_identifier(name: str) -> str:
    """Return a name in snake case. Default tool names are made with it and stored, so its result must not change."""
    return re.sub(r"[^A-Za-z0-9]+|(?<=[a-z0-9])(?=[A-Z])", "_", name).strip("_").lower()
