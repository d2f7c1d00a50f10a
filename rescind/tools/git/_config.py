"""Reads remotes and transport settings from git's configuration. Hooks, signing and the rest are ignored."""

import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Annotated, TypeAlias
from urllib.parse import unquote

from rescind.evidence import Refused
from rescind.parsing._aliases import AliasFrom
from rescind.tools._settings import get_configured_entry, settings
from rescind.tools._system_names import format_address, identify_directory
from rescind.tools.git._process import find_git_executable

_URL_WITH_PASSWORD_PATTERN = re.compile(r"\w+://[^/@:]*:[^/@]*@")
_SCP_SEPARATOR_PATTERN = re.compile(r"^((?:\[[^\]]*\]|[^:])+):/?")
"""Matches `user@host:` in git's short form of an SSH address."""


def resolve_remote(alias: str) -> tuple[str, list[tuple[str, str]]]:
    """Return a remote's URL and the settings for reaching it. Raise `Refused` if the alias is unknown."""
    url = _resolve_url(alias)
    # The current repository's credentials are not meant for a remote from Rescind's own setting.
    return url, _read_transport_config(url, directory="/" if _has_configured_remotes() else ".")


def identify_remote(alias: str) -> str:
    """Return a name for the remote's repository that depends on neither the protocol nor the credentials.

    Raises:
        Refused: The alias is unknown, or its local path does not exist.
    """
    url = _resolve_url(alias)
    if url.startswith("file://"):
        return _identify_local_repository(alias, "/" + unquote(url.removeprefix("file://")).partition("/")[2])
    if _is_local_path(url):
        return _identify_local_repository(alias, url)
    address = format_address(url if "://" in url else _SCP_SEPARATOR_PATTERN.sub(r"\1/", url))
    return f"the git repository {address.removesuffix('.git')}"


def _identify_local_repository(alias: str, path: str) -> str:
    path = os.path.expanduser(path)  # noqa: PTH111  (pathlib raises for an unknown user)
    for candidate in (f"{path}/.git", path, f"{path}.git/.git", f"{path}.git"):  # in the order that git tries
        with suppress(OSError):
            return f"the git repository {alias!r} ({identify_directory(candidate)})"
    raise Refused(
        f"the remote {alias!r} does not appear to be a git repository: its path does not exist on this worker. Nothing "
        "was sent. Correct the path, or mount the repository"
    )


def _has_configured_remotes() -> bool:
    return "git_remotes" in settings().model_fields_set


def _list_remotes() -> list[str]:
    return list(settings().git_remotes) if _has_configured_remotes() else _query_git("remote").splitlines()


RemoteAlias: TypeAlias = Annotated[str, AliasFrom(_list_remotes)]


def _resolve_url(alias: str) -> str:
    if _has_configured_remotes():
        return settings().git_remote(alias)
    names = {name: name for name in _list_remotes()}
    name = get_configured_entry("git remote", "RESCIND_GIT_REMOTES", names, alias)
    url = _query_git("remote", "get-url", "--push", "--", name)
    if _is_local_path(url):
        url = str(Path(_query_git("rev-parse", "--show-toplevel"), Path(url).expanduser()))
    return url


def _read_transport_config(url: str, *, directory: str) -> list[tuple[str, str]]:
    if _is_local_path(url):
        return []
    # A credential helper would store a password that is part of the URL.
    sections = "http" if _URL_WITH_PASSWORD_PATTERN.match(url) else "http|credential"
    keys = rf"^({sections})\.|^core\.sshcommand$"
    output = _query_git("-C", directory, "config", "--null", "--get-regexp", keys)
    entries = (entry.partition("\n") for entry in output.split("\0") if entry)
    return [(key, value if has_value else "true") for key, has_value, value in entries]


def _is_local_path(url: str) -> bool:
    return ":" not in url.partition("/")[0]


def _query_git(*arguments: str) -> str:
    """Return the output of a local git command, which is empty outside a repository or without a match."""
    result = subprocess.run(  # noqa: S603  (git from PATH; the only variable argument is a name that git listed)
        [find_git_executable(), *arguments],
        capture_output=True,
        text=True,
        errors="surrogateescape",
        check=False,
    )
    return result.stdout.removesuffix("\n")
