"""The packages of ready-made tools and the extras that install their clients."""

import importlib
from collections.abc import Generator
from contextlib import contextmanager

from temporalio.workflow import unsafe

from rescind._core.contract._tool import AnyTool, Tool

EXTRAS = {
    "rescind.tools.docker": "docker",
    "rescind.tools.ec2": "aws",
    "rescind.tools.ecs": "aws",
    "rescind.tools.files": "files",
    "rescind.tools.git": "git",
    "rescind.tools.postgres": "postgres",
    "rescind.tools.s3": "aws",
    "rescind.tools.smtp": "smtp",
    "rescind.tools.stripe": "stripe",
    "rescind.tools.webhook": "http",
}


@contextmanager
def guard_imports(package: str) -> Generator[None]:
    """Pass a package's imports through the workflow sandbox, and name its extra if a client is missing."""
    try:
        with unsafe.imports_passed_through():
            yield
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(
            f"Cannot import {package}: {error.name} is not installed. Reinstall Rescind from the same source with an "
            f"extra: `pip install '.[{EXTRAS[package]}]'` in its clone.",
            name=error.name,
        ) from error


def load_packaged_tools() -> tuple[dict[str, AnyTool], list[str]]:
    """Return the usable tools by the statement that imports each, and the packages whose client is missing."""
    tools: dict[str, AnyTool] = {}
    missing: list[str] = []
    for package in EXTRAS:
        try:
            module = importlib.import_module(package)
        except ModuleNotFoundError:
            missing.append(package)
            continue
        for name in module.__all__:
            if isinstance(getattr(module, name), Tool):
                tool: AnyTool = getattr(module, name)
                tools[f"from {package} import {name}, {tool.request_type.__name__}"] = tool
    return tools, missing
