"""Describe the JSON that a command prints for stored sagas."""

import json
from typing import Any

from typer.testing import CliRunner

from rescind.cli._app import app


def run_json_command(*arguments: str, **options: Any) -> dict[str, Any]:
    """Run a `rescind` command in this process, and return its exit code and the paths of its JSON fields."""
    if arguments[0] in ("keep", "resume"):  # the snapshots are filed under commands that had no `--yes`
        arguments = (*arguments, "--yes")
    result = CliRunner().invoke(app, arguments, **options)
    assert result.stdout, (result.exception, result.output)
    exit_code = getattr(result.exception, "code", result.exit_code)
    return {"exit code": int(exit_code), "fields": _describe_json(json.loads(result.stdout))}


def _describe_json(value: Any, path: str = "") -> dict[str, str]:
    if isinstance(value, list):
        children = [(f"{path}[]", item) for item in value]
    elif isinstance(value, dict) and "properties" not in value:  # Tool schemas are among the stored names.
        children = [(f"{path}.{key}", item) for key, item in value.items()]
    else:
        children = []
    if not children:
        return {f"{path}: {type(value).__name__}": "value"}
    return {field: "value" for child_path, child in children for field in _describe_json(child, child_path)}
