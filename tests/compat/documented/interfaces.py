"""Lists the entries outside the Python API: commands, flags, variables, routes, JSON fields, SQL names and more."""

import ast
import importlib
import re
import tomllib
from collections.abc import Iterator
from functools import cache
from typing import Any

import typer.main

from activities.settings import Settings
from rescind import SagaReport, StepReport
from rescind._core.alerts._url_channels import _JSON_FIELDS
from rescind_dev import _pytest_plugin
from tests.compat.discovery import PACKAGES, PROGRAMS, ROOT, parse_modules
from tests.docs.pages import text

_MODULES_BY_PROGRAM = {
    "rescind": "rescind.cli._app",
    "starter.py": "starter",
    "worker.py": "worker",
    "demo": "demo.__main__",
    "embedded": "embedded.__main__",
}


def _walk_command(command: Any, path: str) -> Iterator[str]:
    yield f"command {path}"
    for parameter in command.params:
        flags = [*parameter.opts, *parameter.secondary_opts]
        yield from (f"flag {path} {flag}" for flag in flags if flag.startswith("-") and not parameter.hidden)
    for name, subcommand in getattr(command, "commands", {}).items():
        if not subcommand.hidden:
            yield from _walk_command(subcommand, f"{path} {name}")


def list_commands() -> Iterator[str]:
    """Yield each command and flag that a program's help shows."""
    for program, module in _MODULES_BY_PROGRAM.items():
        yield from _walk_command(typer.main.get_command(importlib.import_module(module).app), program)


def _read_files(*patterns: str) -> str:
    return "\n".join(file.read_text(encoding="utf-8") for pattern in patterns for file in ROOT.glob(pattern))


def _list_literals(tree: ast.Module) -> list[str]:
    """Return a module's strings, without its docstrings."""
    nodes = list(ast.walk(tree))
    prose = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in prose]


def _list_variables() -> set[str]:
    """Return the variables in the code's strings and the deployment files, and those of the example's settings."""
    texts = [_read_files("docker-compose.yml", "Makefile")]
    for prefix in (b"RESCIND_", b"TEMPORAL_"):
        for tree in parse_modules(*PACKAGES, *PROGRAMS, containing=prefix).values():
            texts += _list_literals(tree)
    variables = re.findall(r"\b(?:RESCIND|TEMPORAL)_[A-Z0-9_]*[A-Z0-9]\b", "\n".join(texts))
    return {*variables, *(f"RESCIND_{name.upper()}" for name in Settings.model_fields)}


@cache
def list_other_names() -> dict[str, set[str]]:
    """Return the remaining names by kind. An identifier is a metric, a role, a query or an MCP tool."""
    source = _read_files("rescind/**/*.py", "rescind/**/*.sql", "rescind_dev/**/*.py")
    words = re.findall(r"""["']([a-z_]+)["']""", source)
    fixtures = {name for name in vars(_pytest_plugin) if name.startswith("rescind_")}
    return {
        "variable": _list_variables(),
        "route": set(re.findall(r'"(/[a-z/]+)"', _read_files("rescind/console/*.py"))),
        "report-field": {*SagaReport.model_fields, *StepReport.model_fields},
        "webhook-field": set(_JSON_FIELDS),
        "sql": {
            f"rescind.{name}" for name in re.findall(r"create or replace (?:view|function) (\w+)", source)
        },
        "identifier": {f"rescind_{word.removeprefix('rescind_')}" for word in words} - fixtures,
        "fixture": fixtures,
        "extra": set(tomllib.loads(text("pyproject.toml"))["project"]["optional-dependencies"]),
    }
