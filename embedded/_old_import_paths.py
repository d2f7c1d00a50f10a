"""Import paths of 0.1.0, from before the server code moved to `rescind_dev`."""

ALIASES = {
    **{
        f"embedded.{name}": f"rescind_dev.{name}"
        for name in ("http", "ports", "postgres", "processes", "temporal")
    },
    **{
        f"embedded.{old}:{name}": f"rescind_dev.{new}:{name}"
        for old, new, names in (
            ("environment", "isolated", ("BLANK_FILES", "EMPTY_FOLDERS", "is_foreign")),
            ("environment", "isolated", ("FOREIGN", "FOREIGN_PREFIXES", "FOREIGN_SUFFIXES")),
            ("errors", "errors", ("AlreadyRunningError", "StandInFailedError")),
            ("stack", "stack", ("STARTS", "UI_PORT", "left_over_note", "password")),
            ("state", "state", ("FILE", "Identity", "Service")),
        )
        for name in names
    },
    "embedded.stack:PORTS": "embedded.stack:Stack.ports",
}
