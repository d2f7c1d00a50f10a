"""Describe the public interfaces other than Python names: commands, JSON output, variables, extras and routes."""

import importlib
import json
import re
import tomllib
from typing import Any

import typer
from fastapi import FastAPI
from typer.testing import CliRunner

from activities.settings import Settings
from embedded.sandbox.application import application
from rescind.cli import ExitCode
from tests.compat.discovery import PACKAGES, ROOT, find_strings, parse_modules
from tests.compat.released.inventory import format_default
from tests.compat.released.stored_names import describe_schema

_PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
_PROGRAMS = {
    "rescind": "rescind.cli._app",
    "starter.py": "starter",
    "worker.py": "worker",
    "python -m rescind.ledger": "rescind.ledger.__main__",
    "python -m embedded": "embedded.__main__",
}
_PLAN = {"steps": [{"id": "a", "tool": "s3.create_bucket", "arguments": {"bucket": "example-bucket"}}]}


def _load_app(program: str) -> typer.Typer:
    names = vars(importlib.import_module(_PROGRAMS[program]))
    return names.get("app") or next(value for value in names.values() if isinstance(value, typer.Typer))


def run_json_command(program: str, *arguments: str, **options: Any) -> dict[str, Any]:
    """Run a command in this process, and return its exit code and the paths of its JSON fields."""
    app = _load_app(program)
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


def describe_commands() -> dict[str, Any]:
    """Return the options and arguments of every command. Arguments are identified by position."""
    commands = {}
    for program in _PROGRAMS:
        commands |= _describe_command(typer.main.get_command(_load_app(program)), program)
    return commands


def _describe_command(command: Any, path: str) -> dict[str, Any]:
    entry: dict[str, Any] = {}
    arguments = [parameter for parameter in command.params if parameter.param_type_name != "option"]
    for parameter in command.params:
        names = [f"<{arguments.index(parameter) + 1}>"] if parameter in arguments else parameter.opts
        traits = [trait for trait in ("is_flag", "multiple") if getattr(parameter, trait, False)]
        traits += [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar or []
        for name in [*names, *parameter.secondary_opts]:
            entry[name] = "required" if parameter.required else f"optional{format_default(parameter.default)}"
            if traits:
                entry[f"{name} traits"] = sorted(traits)
    commands = {path: entry}
    for name, subcommand in getattr(command, "commands", {}).items():
        commands |= _describe_command(subcommand, f"{path} {name}")
    return commands


def _describe_routes() -> dict[str, Any]:
    app = next(value for value in vars(application("")).values() if isinstance(value, FastAPI))
    document, routes = app.openapi(), {}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route: dict[str, Any] = {
                f"{parameter['in']} {parameter['name']}": "required" if parameter["required"] else "optional"
                for parameter in operation.get("parameters", ())
                if parameter["in"] != "path"
            }
            for part, body in {"request": operation.get("requestBody", {}), **operation["responses"]}.items():
                if part != "422" and (content := body.get("content", {}).get("application/json")):
                    route[part] = describe_schema(content["schema"], document["components"]["schemas"])
            routes[f"{method.upper()} {re.sub(r'{[^}]*}', '{}', path)}"] = route
    return routes


def _find_variables() -> list[str]:
    strings = find_strings(*parse_modules(*PACKAGES, "starter", "worker").values())
    names = {text for text in strings if re.fullmatch(r"(RESCIND|TEMPORAL)_[A-Z0-9_]+", text)}
    for name, field in Settings.model_fields.items():
        alias = field.validation_alias or f"{Settings.model_config['env_prefix']}{name}"
        names |= {choice.upper() for choice in getattr(alias, "choices", [alias])}
    return sorted(names)


def _find_fixtures() -> list[str]:
    plugin = importlib.import_module(_PROJECT["entry-points"]["pytest11"]["rescind"])
    return [
        name
        for name, value in vars(plugin).items()
        # pytest 8.4 renamed the attribute.
        if hasattr(value, "_fixture_function_marker") or hasattr(value, "_pytestfixturefunction")
    ]


def snapshot_interfaces() -> dict[str, Any]:
    """Describe all interfaces that can be inspected without a server."""
    dry_run = ("starter.py", "plan", "-", "--dry-run", "--json")
    return {
        "commands": describe_commands(),
        "exit codes": {name: code.value for name, code in ExitCode.__members__.items()},
        "json": {
            "tools": run_json_command("starter.py", "tools", "--json"),
            **{
                f"tools for {host}": run_json_command("starter.py", "tools", "--format", host)
                for host in ("openai", "anthropic", "mcp")
            },
            "plan": run_json_command(*dry_run, input=json.dumps(_PLAN)),
            "invalid plan": run_json_command(*dry_run, input='{"steps": [{"id": "a", "tool": "no.such"}]}'),
        },
        "environment variables": dict.fromkeys(_find_variables(), "value"),
        "pytest fixtures": dict.fromkeys(_find_fixtures(), "value"),
        "extras": dict.fromkeys(_PROJECT["optional-dependencies"], "value"),
        "routes": _describe_routes(),
    }
