"""Names that `starter.py` defined up to 0.3.0."""

from command_line import connection, starter_app, workflow_options

_NAMES_BY_MODULE = {
    connection: ("COMMAND", "connect_to_server", "find_local_services", "get_ledger_dsn"),
    starter_app: ("CONFORMANCE_REPORTS",),
    workflow_options: (
        "IRREVERSIBLE_TOOL",
        "InputFileOption",
        "Provider",
        "TaskQueueOption",
        "WorkflowIdOption",
    ),
}

_RENAMED_IN_0_3 = {
    "CERTIFICATES": "CONFORMANCE_REPORTS",
    "DIRECTORY": "DATA_DIRECTORY",
    "GATED": "IRREVERSIBLE_TOOL",
    "ledger": "get_ledger_dsn",
    "server": "connect_to_server",
    "stand_ins": "find_local_services",
}


def get_old_name(name: str) -> object:
    """Return the object that `starter.NAME` was, or raise `AttributeError`."""
    name = _RENAMED_IN_0_3.get(name, name)
    if name == "DATA_DIRECTORY":
        return connection.get_data_directory()
    for module, names in _NAMES_BY_MODULE.items():
        if name in names:
            return getattr(module, name)
    raise AttributeError(f"module 'starter' has no attribute {name!r}")
