"""The `rescind init` command, which creates an example project."""

import json
import os
import re
import shlex
from importlib.metadata import PackageNotFoundError, distribution
from importlib.resources import files
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote, unquote, urlsplit

import typer

from rescind._operator._errors import ExitCode, Stopped

_PROJECT_NAME_PATTERN = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")  # PEP 508
_UNKNOWN_SOURCE_LINE = '# "rescind[dev,testing,web] @ URL",  # Fill in a git+https:// or file:// URL.'


def init(
    folder: Annotated[
        Path,
        typer.Argument(description="Directory to create the project in. Its name becomes the project name."),
    ] = Path(),
) -> None:
    """Create an example project: activities with compensations, a workflow, a worker, a starter and tests."""
    name = folder.resolve().name
    if not _PROJECT_NAME_PATTERN.fullmatch(name) or name.lower() == "rescind":
        raise Stopped(
            f"{name!r} is not a valid project name. Nothing was written. Choose a name other than 'rescind' that "
            "consists of letters, digits, '.', '-' and '_', as in `rescind init orders`.",
            ExitCode.BAD_INPUT,
        )
    templates = {
        template.name.removesuffix(".txt").replace("gitignore", ".gitignore"): template.read_text("utf-8")
        for template in files("rescind.cli").joinpath("project").iterdir()
    }
    if existing := sorted(path for path in templates if os.path.lexists(folder / path)):
        message = f"{folder} already contains {', '.join(existing)}. Nothing was written. Choose an empty directory."
        raise Stopped(message, ExitCode.BAD_INPUT)
    origin = _read_install_origin()
    dependency = (
        f'"rescind[dev,testing,web] @ {_format_requirement_url(origin)}",' if origin else _UNKNOWN_SOURCE_LINE
    )
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for path, template in templates.items():
            text = template.replace("{name}", name).replace("{dependency}", dependency)
            (folder / path).write_text(text, "utf-8")
    except OSError as error:
        message = (
            f"Cannot create the project: {error}. No existing file was changed. Choose a writable directory."
        )
        raise Stopped(message, ExitCode.BAD_INPUT) from None
    cd_prefix = "" if folder.resolve() == Path.cwd() else f"cd {shlex.quote(str(folder))} && "
    typer.echo(f"Created {name}: {', '.join(sorted(templates))}.")
    if problem := _find_install_url_problem(origin):
        typer.echo(
            f"Warning: {problem}. The project runs in this environment. Before you install it, set Rescind's URL "
            "in pyproject.toml.",
            err=True,
        )
    typer.echo(f"Next: {cd_prefix}rescind dev   (see README.md)")


def _read_install_origin() -> dict[str, Any] | None:
    """Return Rescind's `direct_url.json` (PEP 610), or None if the installer left no usable record."""
    try:
        origin: dict[str, Any] = json.loads(distribution("rescind").read_text("direct_url.json") or "")
        return origin if urlsplit(origin["url"]).scheme else None
    except PackageNotFoundError, ValueError, KeyError, TypeError:
        return None


def _format_requirement_url(origin: dict[str, Any]) -> str:
    """Return the requirement URL, without credentials and without the query string, which may hold a token."""
    parts = urlsplit(str(origin["url"]))
    host = parts.netloc.rpartition("@")[2]
    if parts.scheme == "ssh" and parts.username:  # An SSH user name selects the account and is not a secret.
        host = f"{parts.username}@{host}"
    path = quote(parts.path, safe="/%:+")
    url = f"{parts.scheme}://{host}{path}"
    if vcs := origin.get("vcs_info"):
        # Older versions of pip reject a git+file URL without a host.
        url = f"{vcs['vcs']}+{parts.scheme}://{host or 'localhost'}{path}@{vcs['commit_id']}"
    subdirectory = origin.get("subdirectory")
    return f"{url}#subdirectory={quote(subdirectory)}" if subdirectory else url


def _find_install_url_problem(origin: dict[str, Any] | None) -> str | None:
    if origin is None:
        return "the installer did not record where Rescind came from, so the dependency is commented out"
    parts = urlsplit(str(origin["url"]))
    if parts.scheme == "file" and not Path(unquote(parts.path)).exists():
        return f"Rescind was installed from {unquote(parts.path)}, which no longer exists"
    return (
        "the query string of Rescind's URL was left out because it may hold a token" if parts.query else None
    )
