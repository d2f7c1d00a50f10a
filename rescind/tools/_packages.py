"""The packages of ready-made tools and the extras that install their clients."""

from collections.abc import Generator
from contextlib import contextmanager

from temporalio.workflow import unsafe

EXTRAS = {
    "rescind.tools.docker": "docker",
    "rescind.tools.ec2": "aws",
    "rescind.tools.ecs": "aws",
    "rescind.tools.files": "files",
    "rescind.tools.git": "git",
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
