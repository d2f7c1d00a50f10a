"""Writes down what programs can be written against: `python -m tests.compat.released.inventory > tests/compat/released/0.1.0.json`.

Run it once for each release, on that release; the test compares every later state of the code with it.
"""

import dataclasses
import enum
import importlib
import inspect
import json
import sys
from typing import Any

import click
import typer
from pydantic import BaseModel

MODULES = (
    "rescind",
    "rescind.approvals",
    "rescind.cli",
    "rescind.evidence",
    "rescind.evidence.aws",
    "rescind.evidence.docker",
    "rescind.evidence.http",
    "rescind.evidence.postgres",
    "rescind.evidence.smtp",
    "rescind.evidence.stripe",
    "rescind.ledger",
    "rescind.planner",
    "rescind.plans",
    "rescind.reconciliation",
    "rescind.recovery",
    "rescind.saga",
    "rescind.testing",
    "embedded",
    "activities.catalogue",
)


def parameters(function: Any) -> dict[str, str]:
    """How each parameter can be given: by place, by name, and whether it can be left out."""
    try:
        found = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return {}
    return {
        each.name: f"{each.kind.name}{'' if each.default is each.empty else ' optional'}" for each in found
    }


def members(kind: type) -> dict[str, Any]:
    """A class's public methods with their parameters, and its fields."""
    if issubclass(kind, enum.Enum):
        return {each.name: each.value for each in kind}
    told: dict[str, Any] = {}
    if issubclass(kind, BaseModel):
        told |= {
            name: "required" if field.is_required() else "field" for name, field in kind.model_fields.items()
        }
    elif dataclasses.is_dataclass(kind):
        told |= {field.name: "field" for field in dataclasses.fields(kind)}
    for name, value in inspect.getmembers(kind):
        if name.startswith("_") or getattr(value, "__module__", "rescind").partition(".")[0] in {
            "pydantic",
            "builtins",
        }:
            continue
        if name not in told and not hasattr(BaseModel, name):
            told[name] = parameters(value) if callable(value) else "attribute"
    return told


def described(value: Any) -> Any:
    """What of a public name a program can rely on."""
    if isinstance(value, type):
        return {"made of": parameters(value), "members": members(value)}
    return {"called with": parameters(value)} if callable(value) else "value"


def names(module: str) -> dict[str, Any]:
    """The public names of a module."""
    found = importlib.import_module(module)
    public = getattr(found, "__all__", None) or [
        name
        for name, value in vars(found).items()
        if not name.startswith("_")
        and getattr(value, "__module__", module) == module
        and not inspect.ismodule(value)
    ]
    return {name: described(getattr(found, name)) for name in sorted(public)}


def commands(group: click.Command, path: str = "starter.py") -> dict[str, Any]:
    """Each command with its arguments and options."""
    told = {
        path: {
            option: "required" if parameter.required else "optional"
            for parameter in group.params
            for option in (
                parameter.opts if parameter.param_type_name == "option" else [f"<{parameter.name}>"]
            )
        }
    }
    for name, command in getattr(group, "commands", {}).items():
        told |= commands(command, f"{path} {name}")
    return told


def inventory() -> dict[str, Any]:
    """All of it."""
    starter = importlib.import_module("starter")
    catalogue = importlib.import_module("activities.catalogue")
    tools = {
        tool.name: {
            "request": tool.request_type.model_json_schema(),
            "result": tool.result_type.model_json_schema(),
        }
        for tool in catalogue.CATALOGUE
    }
    app = next(value for value in vars(starter).values() if isinstance(value, typer.Typer))
    return {
        "modules": {module: names(module) for module in MODULES},
        "commands": commands(typer.main.get_command(app)),
        "tools": tools,
    }


if __name__ == "__main__":
    json.dump(inventory(), sys.stdout, indent=1)
