"""Decides which proxies share a history.

A change may only be undone against the configuration that made it. Any setting could select a server's data, so each
one counts unless it is known not to. A needless split is harmless: `rescind undo` reaches every history.
"""

import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from rescind.mcp._records import make_upstream_id
from rescind.mcp._sources import SourceIdentity
from rescind.mcp._upstream import UpstreamConfig
from rescind.mcp.declarations import Declaration

_SESSION_VARIABLES = re.compile(
    r"""
    (RESCIND|TEMPORAL|PYTEST|COVERAGE)_.*
    # Shells and logins. The home folder counts separately, because clients set the variable if it is missing.
    | _ | _P9K_.* | SHLVL | PWD | OLDPWD | SHELL | USER | LOGNAME | HOME | HOSTNAME | MAIL | (MAN|INFO)?PATH | TMPDIR
    | LANG | LANGUAGE | PS[1-4] | LS_?COLORS | (LC|SSH|GPG|SHELL_SESSION|STARSHIP|ATUIN|P9K|FNM|DIRENV|__MISE)_.*
    # Terminals
    | TERM.* | COLOR(TERM|FGBG) | (NO|FORCE)_COLOR | COLUMNS | LINES | TMUX.* | STY | WINDOW(ID)? | ZELLIJ.*
    | (ITERM|KITTY|WEZTERM|ALACRITTY|GHOSTTY|KONSOLE|WARP|VTE|WT)_.*
    # Desktops
    | (WAYLAND_)?DISPLAY | XAUTHORITY | SESSION_MANAGER | INVOCATION_ID | JOURNAL_STREAM | MANAGERPID | WSL_INTEROP
    | XDG_(SESSION_.*|SEAT.*|VTNR|ACTIVATION_TOKEN) | (DBUS|DESKTOP|GNOME|GIO|KDE|SYSTEMD|MEMORY_PRESSURE|XPC)_.*
    | __CF.* | SECURITYSESSIONID | LaunchInstanceID
    # MCP clients
    | CLAUDECODE | CLAUDE_(CODE_.*|PID) | AI_AGENT | (VSCODE|ELECTRON)_.* | CURSOR_TRACE_ID | GIT_ASKPASS
    """,
    re.VERBOSE,
)


@dataclass(frozen=True, kw_only=True)
class HistoryOptions:
    """The options that affect which history a proxy uses.

    Attributes:
        name: Separates the histories of servers that are otherwise equal.
        ignored_variables: Variables whose values do not select the data, such as a token that is rotated.
        header_variables: The variable for each HTTP header.
    """

    name: str | None = None
    ignored_variables: Collection[str] = ()
    header_variables: Mapping[str, str] = field(default_factory=dict[str, str])


def identify_upstream(
    server: str,
    config: UpstreamConfig,
    declaration: Declaration | None,
    options: HistoryOptions,
    *,
    is_bundled: bool,
) -> SourceIdentity:
    """Identify the data that a server changes. Only for a bundled declaration is it known which settings select it."""
    declared = {name: config.env.get(name) for name in (declaration.environment if declaration else ())}
    # A shell in the command can pass any variable that it names to the server.
    named = re.findall(r"\$\{?(\w+)", " ".join(config.command))
    variables = {*declared, *named, *options.header_variables.values()}
    variables |= {variable.env for variable in (declaration.file.vars.values() if declaration else ())}
    if not (config.url or is_bundled):
        variables |= _list_settings(config.env)
    settings = [*filter(None, declared.values())]
    needs_cwd = not (config.url or (is_bundled and _has_absolute_location(config.command[1:], settings)))
    target = [config.url, list(config.command), declared]
    label = options.name or (declaration.name if declaration else server)
    upstream_id = make_upstream_id(
        label,
        target,
        dict(options.header_variables),
        _describe_surroundings(variables, {**os.environ, **config.env}, options, needs_cwd=needs_cwd),
        declaration and declaration.name,
    )
    # Servers of one kind can share data whatever their commands are.
    lock = (
        make_upstream_id(declaration.name, config.url, declared)
        if declaration
        else make_upstream_id(label, target)
    )
    return SourceIdentity(upstream_id, lock, frozenset(variables), needs_cwd)


def identify_catalogue(env: Mapping[str, str], options: HistoryOptions) -> SourceIdentity:
    """Identify the data that an application's tools change."""
    name = options.name or "catalogue"
    variables = _list_settings(env)
    upstream_id = make_upstream_id(name, _describe_surroundings(variables, env, options, needs_cwd=True))
    return SourceIdentity(upstream_id, make_upstream_id(name, str(Path.cwd())), frozenset(variables))


def _list_settings(env: Mapping[str, str]) -> set[str]:
    return {name for name in env if not _SESSION_VARIABLES.fullmatch(name)}


def _describe_surroundings(
    variables: Iterable[str], env: Mapping[str, str], options: HistoryOptions, *, needs_cwd: bool
) -> list[object]:
    values = {name: env[name] for name in variables if name in env and name not in options.ignored_variables}
    return [values, str(Path.home()), str(Path.cwd()) if needs_cwd else None]


def _has_absolute_location(arguments: Sequence[str], settings: Sequence[str]) -> bool:
    """Return whether a bundled server is given the absolute path of its data, and no relative path that exists.

    These servers take the path from a variable or their last argument. An earlier directory may be the launcher's.
    """
    values = [argument.rpartition("=")[2] for argument in arguments]
    # Unlike pathlib, os.path does not raise for a long argument.
    directories = [value for value in values[-1:] if os.path.isdir(value)]  # noqa: PTH112  (see above)
    existing = [value for value in values if os.path.exists(value)]  # noqa: PTH110  (see above)
    return bool(directories or settings) and all(path.startswith("/") for path in (*existing, *settings))
