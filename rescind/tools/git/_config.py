"""Reads remotes and transport settings from git's configuration. Hooks, signing and the rest are ignored."""

import re
import subprocess
from pathlib import Path

from rescind.tools._settings import get_configured_entry, settings
from rescind.tools.git._process import find_git_executable

_URL_WITH_PASSWORD_PATTERN = re.compile(r"\w+://[^/@:]*:[^/@]*@")


def resolve_remote(alias: str) -> tuple[str, list[tuple[str, str]]]:
    """Return a remote's URL and the settings for reaching it. Raise `Refused` if the alias is unknown."""
    config = settings()
    if "git_remotes" in config.model_fields_set:
        url = config.git_remote(alias)
        # The current repository's credentials are not meant for this remote.
        return url, _read_transport_config(url, directory="/")
    names = {name: name for name in _query_git("remote").splitlines()}
    name = get_configured_entry("git remote", "RESCIND_GIT_REMOTES", names, alias)
    url = _query_git("remote", "get-url", "--push", "--", name)
    if _is_local_path(url):
        url = str(Path(_query_git("rev-parse", "--show-toplevel"), Path(url).expanduser()))
    return url, _read_transport_config(url, directory=".")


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
